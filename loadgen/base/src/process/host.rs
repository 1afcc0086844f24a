//! The stand-in for a pbx node: k3s, the kubelet, and the part of systemd that `pbx-agent --root` cannot play itself (FILE-14).

mod etcd_snapshot;

use std::path::Path;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use mock_portal::internal::node_services::K3S;
use serde_json::json;
use tokio::time::Instant;

use super::Supervisor;
use super::node::Node;

const BOOT_ID: &str = "boot-1";
const K3S_CONFIG: &str = "etc/rancher/k3s/config.yaml";
/// Has a file for each active unit.
const ACTIVE_UNITS: &str = "run/pbx-agent/units";
const UNIT_FILES: &str = "etc/systemd/system";
const ROLLBACK_TIMER: &str = "pbx-agent-rollback.timer";
/// The command of the timer's service (UPD-2).
const ROLLBACK: &str = r#""$LAB_BINARY.prev" --root "$LAB_DIR" rollback"#;

#[derive(Default)]
pub struct Host {
    has_datastore: bool,
    /// Identifies the latest start of the rollback timer.
    timer_started: Option<SystemTime>,
    rollback_at: Option<Instant>,
}

/// Whether the agent has started k3s inside its directory, and so treats that as its node.
pub fn has_started_k3s(root: &Path) -> bool {
    root.join(ACTIVE_UNITS).join("k3s.service").exists()
}

impl Host {
    pub fn install(node: &Node) -> io::Result<Self> {
        node.write("usr/local/bin/k3s", 0o755, K3S)?;
        node.write("exact-names", 0o644, "")?;
        node.write("proc/sys/kernel/random/boot_id", 0o644, BOOT_ID)?;
        node.spec
            .kubernetes
            .booted(node.spec.name.as_str(), BOOT_ID);
        Ok(Self::default())
    }

    /// Reacts to the units that the agent has started or stopped.
    pub fn update(&mut self, agent: &mut Supervisor) -> io::Result<()> {
        let root = agent.node.directory();
        if !self.has_datastore && has_started_k3s(root) {
            let token = setting(&root.join(K3S_CONFIG), "token: ")?;
            let bootstrap = etcd_snapshot::bootstrap(token.trim_matches(['"', '\'']), &json!({}));
            agent
                .node
                .write("snapshot", 0o600, etcd_snapshot::snapshot(&[bootstrap]))?;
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
        let delay = setting(&root.join(UNIT_FILES).join(ROLLBACK_TIMER), "OnStartupSec=");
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

fn setting(file: &Path, prefix: &str) -> io::Result<String> {
    let value = fs::read_to_string(file).and_then(|text| {
        let value = text.lines().find_map(|it| it.strip_prefix(prefix));
        value
            .map(str::to_owned)
            .ok_or_else(|| io::Error::other(format!("no line starts with `{prefix}`")))
    });
    value.map_err(|error| io::Error::other(format!("{}: {error}", file.display())))
}
