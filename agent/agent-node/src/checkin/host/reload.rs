//! Reloads nginx, and finds out whether it accepted the configuration.

use std::fs;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::time::Duration;

use agent_core::checkin::nginx::MissingWorkers;
use rustix::process::{Signal, kill_process};
use tokio::time::sleep;

use super::{Host, POLL_INTERVAL, POLLS_MAX, TaskError, Units};
use crate::checkin::workers::{NginxProcesses, process, to_pid};

/// The log in which nginx explains a rejected configuration, and the limit for reading it.
const ERROR_LOG: &str = "/var/log/nginx/error.log";
const LOG_BYTES_MAX: u64 = 64 * 1024;
/// An old worker changes its title before it closes its listeners and its idle connections.
const CLOSING_TIME: Duration = Duration::from_millis(100);

impl Host<'_> {
    /// Signals the master process. The unit's reload command sends the same signal, but first
    /// parses the whole configuration once more.
    pub(super) async fn reload_nginx(
        &self,
        units: &Units,
        unit: &str,
    ) -> Result<Option<MissingWorkers>, TaskError> {
        let mut before = NginxProcesses::find(&self.0.root, units).await?;
        // The new master may have read the previous file. The task's deadline limits this.
        while before.is_upgrading {
            sleep(POLL_INTERVAL).await;
            before = NginxProcesses::find(&self.0.root, units).await?;
        }
        self.raise_file_limit(&before);
        self.signal_master(units, unit, before.master).await?;

        // Until the previous workers have handled the master's signal, they would count as running.
        for _ in 0..POLLS_MAX {
            let now = NginxProcesses::find(&self.0.root, units).await?;
            if !now.workers.iter().any(|pid| before.workers.contains(pid)) {
                if !now.old_workers.is_empty() {
                    sleep(CLOSING_TIME).await;
                }
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        let workers_before = before.workers.len() + before.old_workers.len();
        Ok(self.check_workers(Some(workers_before as u64)).await)
    }

    /// Succeeds once the master has accepted its configuration.
    async fn signal_master(
        &self,
        units: &Units,
        unit: &str,
        master: Option<u32>,
    ) -> Result<(), TaskError> {
        let log = self.path(ERROR_LOG);
        let offset = fs::metadata(&log).map_or(0, |it| it.len());
        let old_processes = units.processes(unit).await?;
        match master
            .filter(|_| self.0.root.is_system_root())
            .and_then(to_pid)
        {
            Some(pid) => kill_process(pid, Signal::HUP)
                .map_err(|error| TaskError(format!("cannot reload {unit}: {error}")))?,
            // The operator may have moved the PID file.
            None => units.hang_up(unit).await?,
        }
        for _ in 0..POLLS_MAX {
            // The task's deadline limits this.
            while master.is_some_and(|pid| self.is_reloading(pid)) {
                sleep(POLL_INTERVAL).await;
            }
            if !units.processes(unit).await?.is_subset(&old_processes) {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }

        let reason = rejection_since(&log, offset).map(|it| self.secrets().redact(&it));
        // A rejection leaves the workers running, so this master has ended them and could start
        // none.
        let count = self.count_workers(units).await?;
        if reason.is_none() && count.is_some_and(|it| it.running == 0 && !it.is_complete()) {
            return Ok(());
        }
        let reason = reason.unwrap_or_else(|| format!("see {ERROR_LOG}"));
        Err(TaskError(format!(
            "{unit} rejected its new configuration and still uses the old one: {reason}"
        )))
    }

    /// The master process blocks its signals, except while it waits for one. SIGHUP is bit 0
    /// (proc_pid_status(5)).
    pub(super) fn is_reloading(&self, master: u32) -> bool {
        let status = process(&self.0.root, master).and_then(|it| it.status().ok());
        status.is_some_and(|it| it.sigblk & 1 == 1)
    }
}

/// The first `[emerg]` message in nginx's log after `offset`. Later messages only repeat the
/// failure.
fn rejection_since(log: &Path, offset: u64) -> Option<String> {
    let mut log = fs::File::open(log).ok()?;
    log.seek(SeekFrom::Start(offset)).ok()?;
    let mut appended = Vec::new();
    log.take(LOG_BYTES_MAX).read_to_end(&mut appended).ok()?;
    let appended = String::from_utf8_lossy(&appended);
    // `2026/12/21 11:05:40 [emerg] 85#85: bind() to 0.0.0.0:53 failed (98: Address already in use)`
    let (_, reason) = appended.split_once("[emerg] ")?;
    let (_, reason) = reason.lines().next()?.split_once(": ")?;
    Some(reason.to_owned())
}
