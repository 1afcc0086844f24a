//! Presents the status as metrics and as the text of `opensource-agent status`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use agent_drive::files::Root;
use protocol::text::escape_controls;
use protocol::time::Timestamp;

use super::Status;
use crate::checkin::workers::OldWorkers;
use crate::conditions::{Condition, add_gauges};
use crate::textfile::{Textfile, record_location};

/// The package's scripts look for the path of the metrics here, because they do not know
/// `STATE_DIRECTORY`.
const PACKAGE_STATE: &str = "/var/lib/opensource-agent";
const MEBIBYTE: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub(super) enum MetricsError {
    #[error("METRICS_DIR is not an absolute path, so no metrics are written")]
    RelativeDirectory,
    #[error("cannot write {}: {error}; check METRICS_DIR", .file.display())]
    Write { file: PathBuf, error: io::Error },
}

impl Status {
    pub(super) fn write_metrics(&self, root: &Root, directory: &Path) -> Result<(), MetricsError> {
        if directory.is_relative() {
            return Err(MetricsError::RelativeDirectory);
        }
        let file = directory.join("opensource-agent.prom");
        if let Err(error) = self.metrics().write(&root.path(&file)) {
            return Err(MetricsError::Write { file, error });
        }
        record_location(&root.path(PACKAGE_STATE), &file);
        Ok(())
    }

    fn metrics(&self) -> Textfile {
        let mut file = Textfile::default();
        let version = [("version", self.version.as_deref().unwrap_or_default())];
        file.gauge("opensource_agent_info", "The agent's version.", &version, 1);
        file.gauge(
            "opensource_agent_last_run_timestamp_seconds",
            "When the last run ended.",
            &[],
            self.last_run.map_or(0, Timestamp::unix_seconds),
        );
        file.gauge(
            "opensource_agent_last_run_success",
            "Whether the last run's check-in worked.",
            &[],
            self.last_run_success,
        );
        for (service, status) in &self.services {
            file.gauge(
                "opensource_agent_service_ok",
                "Whether the service is applied, and runs if it is needed.",
                &[("service", service.as_str())],
                status.ok,
            );
        }
        file.gauge(
            "opensource_agent_failed_volumes",
            "Volumes that could not be set up.",
            &[],
            self.failed_volumes,
        );
        file.gauge(
            "opensource_agent_nginx_old_workers",
            "nginx workers that serve connections from before a reload.",
            &[],
            self.nginx_old_workers.pids.len() as u64,
        );
        add_gauges(
            &mut file,
            "opensource_agent_condition",
            "opensource_agent_conditions",
            &self.conditions,
        );
        file
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut row =
            |name: &str, value: &str| writeln!(f, "{name:<23} {}", escape_controls(value));

        let health = if self.is_healthy() {
            "healthy"
        } else {
            "unhealthy"
        };
        row("status", health)?;
        for (name, time) in [
            ("last run", self.last_run),
            ("last check-in", self.last_check_in),
        ] {
            let time = time.map(|it| it.to_string());
            row(name, time.as_deref().unwrap_or("none since the boot"))?;
        }

        for (service, status) in &self.services {
            let state = status.state.map_or("unknown", |it| it.as_str());
            let mut text = format!("{state}, last apply: {}", status.last_apply);
            if let Some(attempt) = &status.next_attempt {
                text += &format!(", next attempt {attempt}");
            }
            row(service.as_str(), &text)?;
        }

        let OldWorkers { pids, memory_bytes } = &self.nginx_old_workers;
        if !pids.is_empty() {
            let pids: Vec<_> = pids.iter().map(u32::to_string).collect();
            let count = pids.len();
            let mebibytes = memory_bytes.div_ceil(MEBIBYTE);
            row(
                "old nginx workers",
                &format!(
                    "{count}, using up to {mebibytes} MiB; PIDs {}",
                    pids.join(" ")
                ),
            )?;
        }

        self.problems.iter().try_for_each(|it| row("problem", it))?;
        self.warnings.iter().try_for_each(|it| row("warning", it))?;
        let remedies: BTreeSet<_> = self
            .conditions
            .iter()
            .filter_map(Condition::remedy)
            .collect();
        remedies.into_iter().try_for_each(|it| row("remedy", it))
    }
}
