//! The stand-in for a pbx node: k3s, the kubelet, and the part of systemd that `pbx-agent --root`
//! cannot play itself (FILE-14).

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use mock_portal::node_services::layout::{
    ACTIVE_UNITS, BOOT_ID, DATASTORE, EXACT_NAMES, K3S_FILES, has_started_k3s, new_datastore,
    read_setting,
};
use tokio::time::Instant;

use super::Supervisor;
use super::node::Node;

const UNIT_FILES: &str = "etc/systemd/system";
const ROLLBACK_TIMER: &str = "pbx-agent-rollback.timer";
/// The command of the timer's service (UPD-2).
const ROLLBACK: &str = r#""$LAB_BINARY.prev" --root "$LAB_DIR" rollback"#;

#[derive(Default)]
pub(crate) struct Host {
    has_datastore: bool,
    /// Identifies the latest start of the rollback timer.
    timer_started: Option<SystemTime>,
    rollback_at: Option<Instant>,
}

impl Host {
    pub(crate) fn install(node: &Node) -> io::Result<Self> {
        for file in K3S_FILES {
            node.write(file.path, file.mode, file.content)?;
        }
        node.write(EXACT_NAMES, 0o644, "")?;
        node.spec
            .kubernetes
            .booted(node.spec.name.as_str(), BOOT_ID);
        Ok(Self::default())
    }

    /// Reacts to the units that the agent has started or stopped.
    pub(crate) fn update(&mut self, agent: &mut Supervisor) -> io::Result<()> {
        let root = agent.node.directory();
        if !self.has_datastore && has_started_k3s(root) {
            agent.node.write(DATASTORE, 0o600, new_datastore(root)?)?;
            self.has_datastore = true;
        }
        self.follow_timer(root)?;
        if self
            .rollback_at
            .take_if(|it| *it <= Instant::now())
            .is_some()
        {
            agent.restart_after(ROLLBACK);
        }
        Ok(())
    }

    fn follow_timer(&mut self, root: &Path) -> io::Result<()> {
        let state = root.join(ACTIVE_UNITS).join(ROLLBACK_TIMER);
        let started = state.metadata().and_then(|it| it.modified()).ok();
        if std::mem::replace(&mut self.timer_started, started) == started {
            return Ok(());
        }
        // Without systemd, the agent counts from the timer's start.
        let delay = read_setting(&root.join(UNIT_FILES).join(ROLLBACK_TIMER), "OnStartupSec=");
        self.rollback_at = None;
        if state.exists() {
            let seconds: u32 = delay?
                .trim_end_matches('s')
                .parse()
                .map_err(io::Error::other)?;
            self.rollback_at = Some(Instant::now() + Duration::from_secs(seconds.into()));
        }
        Ok(())
    }
}
