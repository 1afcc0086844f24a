//! Gives `check` and the `snapshot` commands the running agent's view of the file system, so that
//! they agree with its next start and its restore.
//!
//! The agent's unit hides some directories. A snapshot, its directory, a token file or k3s itself
//! can be in one of them, or behind a link into one. With the same view, none of these needs a rule
//! of its own, and an operator's changes to the unit count too.

use std::fs::File;
use std::os::unix::fs::chroot;
use std::{env, fs, io};

use agent_drive::files::Root;

use crate::process_file;
use crate::state::StateDir;
use crate::status::HEARTBEAT;

/// Keeps the agent's view of the file system alive, also if the agent exits.
#[derive(Debug)]
pub struct AgentView {
    _namespace: Option<File>,
}

impl AgentView {
    /// Makes this process see only the files that the agent sees, whose unit hides directories such
    /// as `/root` and `/tmp`. Returns `None` if the agent is not running. The agent of an
    /// alternative root has no unit.
    ///
    /// # Errors
    /// Fails if this process may not inspect the agent's, or may not change its own root directory.
    pub fn enter(root: &Root) -> io::Result<Option<Self>> {
        let unchanged = Some(Self { _namespace: None });
        if !root.is_system_root() {
            return Ok(unchanged);
        }
        // The ID of an agent that has ended can belong to another process by now.
        let is_running = StateDir::is_locked(root) == Some(true);
        let Some(agent) = process_file::writer(root, HEARTBEAT).filter(|_| is_running) else {
            return Ok(None);
        };
        if fs::read_link(agent.join("ns/mnt"))? == fs::read_link("/proc/self/ns/mnt")? {
            return Ok(unchanged);
        }

        let namespace = File::open(agent.join("ns/mnt"))?;
        chroot(agent.join("root"))?;
        env::set_current_dir("/")?;
        Ok(Some(Self {
            _namespace: Some(namespace),
        }))
    }
}
