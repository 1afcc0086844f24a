//! Reloads nginx, and finds out whether it accepted the configuration.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

use super::{Host, POLL_INTERVAL, POLLS_MAX, TaskError, Units, wait};

/// The log in which nginx explains a rejected configuration, and the limit for reading it.
const ERROR_LOG: &str = "/var/log/nginx/error.log";
const LOG_BYTES_MAX: u64 = 64 * 1024;

impl Host<'_> {
    /// Signals the master process. The unit's reload command sends the same signal, but first parses
    /// the whole configuration once more.
    pub(super) async fn reload_nginx(&self, units: &Units, unit: &str) -> Result<(), TaskError> {
        let log = self.path(ERROR_LOG);
        let offset = fs::metadata(&log).map_or(0, |it| it.len());
        let old_processes = units.processes(unit).await?;
        units.hang_up(unit).await?;
        for _ in 0..POLLS_MAX {
            // The task's deadline limits this.
            while self.is_reloading(&old_processes) {
                wait(POLL_INTERVAL).await;
            }
            if !units.processes(unit).await?.is_subset(&old_processes) {
                return Ok(());
            }
            wait(POLL_INTERVAL).await;
        }
        let reason = rejection_since(&log, offset).map(|it| self.secrets().redact(&it));
        let reason = reason.unwrap_or_else(|| format!("see {ERROR_LOG}"));
        Err(TaskError(format!(
            "{unit} rejected its new configuration and still uses the old one: {reason}"
        )))
    }

    /// The master process blocks its signals, except while it waits for one. SIGHUP is bit 0 (proc_pid_status(5)).
    fn is_reloading(&self, processes: &BTreeSet<u32>) -> bool {
        let blocks_sighup = || {
            let master = fs::read_to_string(self.path("/run/nginx.pid")).ok()?;
            let master = master
                .trim()
                .parse()
                .ok()
                .filter(|it| processes.contains(it))?;
            let status = fs::read_to_string(self.path(&format!("/proc/{master}/status"))).ok()?;
            let mask = status.lines().find_map(|it| it.strip_prefix("SigBlk:"))?;
            Some(u64::from_str_radix(mask.trim(), 16).ok()? & 1 == 1)
        };
        blocks_sighup() == Some(true)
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
