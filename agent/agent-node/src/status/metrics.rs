//! The status as metrics for node_exporter's textfile collector (CMD-12).

use std::io;
use std::path::Path;

use agent_core::port::Clock as _;
use agent_drive::NodeClock;
use agent_drive::files::Root;
use protocol::time::Timestamp;

use super::Health;
use crate::conditions::{add_gauges, node as kinds};
use crate::state;
use crate::textfile::{Textfile, record_location};

const FILE: &str = "pbx-agent.prom";

impl Health {
    /// Like [`Health::write_metrics`], and lets `uninstall` find the file.
    pub fn publish_metrics(&self, root: &Root, directory: &Path) -> io::Result<()> {
        self.write_metrics(directory)?;
        record_location(&root.path(state::PATH), &directory.join(FILE));
        Ok(())
    }

    /// Replaces `pbx-agent.prom` in `directory`.
    ///
    /// # Errors
    /// Fails if the directory is missing or cannot be written.
    pub fn write_metrics(&self, directory: &Path) -> io::Result<()> {
        let status = &self.status;
        let count = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        let is_applied = self.message_of(&kinds::DOCUMENT_NOT_APPLIED).is_none()
            && self.message_of(&kinds::DOCUMENT_REJECTED).is_none();

        let mut file = Textfile::default();
        file.gauge(
            "pbx_agent_info",
            "The running version.",
            &[("version", status.version.as_str())],
            1,
        );
        for (name, help, value) in [
            (
                "pbx_agent_heartbeat_timestamp_seconds",
                "When the agent last wrote these metrics.",
                NodeClock::start().now().wall.unix_ms() / 1_000,
            ),
            (
                "pbx_agent_last_sync_timestamp_seconds",
                "The last successful sync since boot, or 0.",
                status.last_sync.map_or(0, Timestamp::unix_seconds),
            ),
            (
                "pbx_agent_last_snapshot_timestamp_seconds",
                "When the newest snapshot on this node was taken, or 0.",
                self.last_snapshot.map_or(0, Timestamp::unix_seconds),
            ),
            (
                "pbx_agent_ready",
                "Whether the latest sync succeeded with the Kubernetes API up.",
                self.is_ready().into(),
            ),
            (
                "pbx_agent_idle",
                "Whether the agent sends nothing until an operator acts.",
                status.idle_code.is_some().into(),
            ),
            (
                "pbx_agent_document_applied",
                "Whether the newest desired state is applied.",
                is_applied.into(),
            ),
            (
                "pbx_agent_update_failed",
                "Whether the required self-update has failed.",
                self.message_of(&kinds::UPDATE_FAILED).is_some().into(),
            ),
            (
                "pbx_agent_problems",
                "The number of problems in the status.",
                count(status.problems.len()),
            ),
        ] {
            file.gauge(name, help, &[], value);
        }

        for key in self.release_keys.iter().flatten() {
            let help = "A release key that the running agent trusts.";
            file.gauge(
                "pbx_agent_release_key_info",
                help,
                &[("key_id", &key.to_string())],
                1,
            );
        }
        add_gauges(
            &mut file,
            "pbx_agent_condition",
            "pbx_agent_conditions",
            &self.conditions,
        );

        file.write(&directory.join(FILE))
    }
}
