//! Gives nginx's master enough open files, and measures whether all of its workers run (SVC-19).

use std::io;
use std::time::Duration;

use agent_core::checkin::ManagedService;
use agent_core::checkin::nginx::{IncompleteReload, MissingWorkers, WorkerCount};
use procfs::process::LimitValue;
use protocol::checkin::Service;
use protocol::pbx::sync::UnitState;
use rustix::process::{Resource, Rlimit, prlimit};
use tokio::time::sleep;

use super::{Host, POLL_INTERVAL, TaskError, Units, ports, remove_if_exists};
use crate::checkin::workers::{NginxProcesses, process, to_pid};
use crate::run_file;

const INCOMPLETE_RELOAD: &str = "/run/opensource-agent/incomplete-reload.json";
/// The master's hard limit is raised to this, if it is lower and the agent has the privilege.
const HARD_FILE_LIMIT_MIN: u64 = 65_535;
/// Workers that are starting, or that replace a crashed one, get six seconds before they count as
/// missing.
const COUNTS_MAX: u32 = 30;
const COUNT_INTERVAL: Duration = Duration::from_millis(200);

/// A process's limits of open files.
pub(super) struct FileLimits {
    soft: u64,
    pub(super) hard: u64,
}

impl Host<'_> {
    /// Makes room for nginx's workers, and returns those that are missing. After a reload,
    /// `workers_before_reload` is the number of old and running workers with which it began.
    ///
    /// An error is only logged, because it must not roll back a configuration that nginx has
    /// loaded. The next run measures again.
    pub(super) async fn check_workers(
        &self,
        workers_before_reload: Option<u64>,
    ) -> Option<MissingWorkers> {
        let units = self.0.units.as_ref().ok()?;
        if !self.0.root.is_system_root() {
            return None;
        }
        let result = self.try_check_workers(units, workers_before_reload).await;
        result.unwrap_or_else(|TaskError(error)| {
            tracing::warn!("cannot check nginx's workers: {error}");
            None
        })
    }

    async fn try_check_workers(
        &self,
        units: &Units,
        workers_before_reload: Option<u64>,
    ) -> Result<Option<MissingWorkers>, TaskError> {
        let unit = ManagedService::of(Service::Nginx).unit;
        if units.state(unit).await? != UnitState::Active {
            return Ok(None);
        }
        let processes = NginxProcesses::find(&self.0.root, units).await?;
        self.raise_file_limit(&processes);

        let Some(count) = self.lasting_shortage(units).await? else {
            self.forget_incomplete_reload()?;
            return Ok(None);
        };
        let Some(workers_before) = workers_before_reload else {
            return Ok(count.missing(self.incomplete_reload()));
        };
        let reload = count.after_reload(workers_before);
        if let Err(error) = run_file::write_json(self.root(), INCOMPLETE_RELOAD, &reload) {
            tracing::warn!("cannot write {INCOMPLETE_RELOAD}: {error}");
        }
        Ok(count.missing(Some(reload)))
    }

    /// `None` as soon as all workers run, or nginx has stopped.
    async fn lasting_shortage(&self, units: &Units) -> Result<Option<WorkerCount>, TaskError> {
        let mut shortage = None;
        for _ in 0..COUNTS_MAX {
            shortage = self
                .count_workers(units)
                .await?
                .filter(|it| !it.is_complete());
            let Some(count) = shortage else {
                break;
            };
            // The task's deadline limits this.
            while self.is_reloading(count.master) {
                sleep(POLL_INTERVAL).await;
            }
            sleep(COUNT_INTERVAL).await;
        }
        Ok(shortage)
    }

    /// `None` without a master.
    pub(super) async fn count_workers(
        &self,
        units: &Units,
    ) -> Result<Option<WorkerCount>, TaskError> {
        let processes = NginxProcesses::find(&self.0.root, units).await?;
        let Some(master) = processes.master else {
            return Ok(None);
        };
        let Some(limits) = self.file_limits(master) else {
            return Ok(None);
        };
        let open_files = ports::open_files(master).map_err(io::Error::other)?;
        Ok(Some(WorkerCount {
            master,
            expected: ports::most_udp_sockets_on_one_address(&open_files)
                .map_err(io::Error::other)?,
            running: processes.workers.len() as u64,
            old: processes.old_workers.len() as u64,
            open_files: open_files.len() as u64,
            file_limit: limits.soft,
        }))
    }

    /// `None` if the process has exited.
    pub(super) fn file_limits(&self, pid: u32) -> Option<FileLimits> {
        let limits = process(&self.0.root, pid)?.limits().ok()?.max_open_files;
        // The kernel allows no unlimited number of files.
        match (limits.soft_limit, limits.hard_limit) {
            (LimitValue::Value(soft), LimitValue::Value(hard)) => Some(FileLimits { soft, hard }),
            _ => None,
        }
    }

    /// Raises the running master's limit to its hard limit, because a restart would drop all
    /// connections. No limit is lowered.
    pub(super) fn raise_file_limit(&self, processes: &NginxProcesses) {
        let Some(master) = processes.master.filter(|_| self.0.root.is_system_root()) else {
            return;
        };
        let Some(limits) = self.file_limits(master) else {
            return;
        };
        // If the limit stays too low, the report of the missing workers shows it.
        for files in [limits.hard.max(HARD_FILE_LIMIT_MIN), limits.hard] {
            let limit = Rlimit {
                current: Some(files),
                maximum: Some(files),
            };
            let raise = |pid| prlimit(Some(pid), Resource::Nofile, limit).is_ok();
            if files == limits.soft || to_pid(master).is_some_and(raise) {
                return;
            }
        }
    }

    /// A damaged record allows one more reload, which replaces it.
    fn incomplete_reload(&self) -> Option<IncompleteReload> {
        run_file::read_json(self.root(), INCOMPLETE_RELOAD).ok()
    }

    /// Allows another reload for missing workers.
    ///
    /// # Errors
    /// Fails if the record of the last reload cannot be removed.
    pub fn forget_incomplete_reload(&self) -> io::Result<()> {
        remove_if_exists(&self.path(INCOMPLETE_RELOAD))
    }
}
