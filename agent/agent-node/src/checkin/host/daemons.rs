//! Starts, reloads and stops the daemons, and leaves down those that the operator has suspended
//! (SVC-4).
//!
//! systemd does not record who stopped a unit, so the agent marks its own actions with empty files
//! in the state directory's `units`. Earlier releases and the Node agent wrote no markers, so until
//! that directory exists, their state shows which mail units they have enabled.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::MutexGuard;
use std::{fs, io};

use agent_core::checkin::mail::forwarding::POSTSRSD_UNIT;
use agent_core::checkin::nginx::LIMITS;
use agent_core::checkin::task::Load;
use agent_core::checkin::{
    Activity, Enablement, MANAGED, ManagedService, Suspension, TaskOutput, UnitStatus,
};
use agent_core::port::Clock as _;
use agent_drive::files::{Durability, rename, replace, temp_path};
use agent_drive::{NodeClock, crash_point};
use protocol::checkin::Service;
use protocol::pbx::sync::UnitState;
use tokio::time::sleep;

use super::start_failure::with_reason;
use super::{Host, POLL_INTERVAL, POLLS_MAX, TaskError, lock, remove_if_exists};
use crate::host::systemd::JobKind;

/// The wait for the mail helper's restart, which comes to half a minute.
const HELPER_POLLS_MAX: u32 = 5 * POLLS_MAX;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Marker {
    /// The agent has enabled this mail unit, so a later stop is the operator's.
    Enabled,
    /// The agent has stopped the unit, and has yet to start it again.
    Paused,
}

impl Marker {
    fn file_name(self, unit: &str) -> String {
        match self {
            Self::Enabled => format!("{unit}.enabled"),
            Self::Paused => format!("{unit}.paused"),
        }
    }
}

/// Whether this run has had to start a unit that should have been running.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Revival {
    NotNeeded,
    Needed,
    Done,
}

pub(super) fn is_switched(unit: &str) -> bool {
    unit == POSTSRSD_UNIT || MANAGED.iter().any(|it| it.unit == unit && it.is_switched)
}

impl Host<'_> {
    fn revivals(&self) -> MutexGuard<'_, BTreeMap<&'static str, Revival>> {
        lock(&self.0.revivals)
    }

    /// The units that this run has found down and started.
    pub fn revived_units(&self) -> Vec<&'static str> {
        let revivals = self.revivals();
        revivals
            .iter()
            .filter(|(_, it)| **it == Revival::Done)
            .map(|(unit, _)| *unit)
            .collect()
    }

    /// Only the status before a run's first job shows a crash. A later failure is the result of
    /// that job.
    async fn status_before_job(&self, unit: &'static str) -> Result<UnitStatus, TaskError> {
        let status = self.unit_status(unit).await?;
        let is_expected = status.activity == Activity::Running || status.awaits_agent;
        let revival = if is_expected {
            Revival::NotNeeded
        } else {
            Revival::Needed
        };
        self.revivals().entry(unit).or_insert(revival);
        Ok(status)
    }

    fn marker_directory(&self) -> PathBuf {
        self.path(&self.0.facts.mail.state).join("units")
    }

    /// The mail units that an agent without markers has enabled.
    fn inherited_units(&self) -> Vec<&'static str> {
        let services = self.records().previously_enabled.clone();
        let has_postsrsd = services.contains(&Service::Postfix) && self.needs_postsrsd();
        let units = services.into_iter().map(|it| ManagedService::of(it).unit);
        units.chain(has_postsrsd.then_some(POSTSRSD_UNIT)).collect()
    }

    /// Creates the directory atomically with the inherited markers. This must precede any change of
    /// the mail claim or of Postfix's files.
    pub(super) fn create_marker_directory(&self) -> Result<(), TaskError> {
        let directory = self.marker_directory();
        let create = || -> io::Result<()> {
            if directory.try_exists()? {
                return Ok(());
            }
            let staged = temp_path(&directory);
            if staged.try_exists()? {
                fs::remove_dir_all(&staged)?;
            }
            fs::create_dir_all(&staged)?;
            for unit in self.inherited_units() {
                let marker = staged.join(Marker::Enabled.file_name(unit));
                replace(&marker, 0o600, b"", Durability::PowerLoss)?;
            }
            rename(&staged, &directory, Durability::PowerLoss)
        };
        create().map_err(|error| TaskError(format!("{}: {error}", directory.display())))
    }

    fn is_marked(&self, unit: &str, marker: Marker) -> io::Result<bool> {
        let directory = self.marker_directory();
        if directory.try_exists()? {
            directory.join(marker.file_name(unit)).try_exists()
        } else {
            Ok(marker == Marker::Enabled && self.inherited_units().contains(&unit))
        }
    }

    pub(super) fn mark(&self, unit: &str, marker: Marker) -> Result<(), TaskError> {
        self.create_marker_directory()?;
        let path = self.marker_directory().join(marker.file_name(unit));
        replace(&path, 0o600, b"", Durability::PowerLoss)
            .map_err(|error| TaskError(format!("{}: {error}", path.display())))
    }

    pub(super) fn unmark(&self, unit: &str, marker: Marker) -> Result<(), TaskError> {
        let path = self.marker_directory().join(marker.file_name(unit));
        Ok(remove_if_exists(&path)?)
    }

    pub(super) async fn unit_status(&self, unit: &str) -> Result<UnitStatus, TaskError> {
        let (activity, enablement) = self.units(unit)?.activity(unit).await?;
        let awaits_agent = if is_switched(unit) {
            !self.is_marked(unit, Marker::Enabled)?
        } else {
            // The agent does not disable a unit that it pauses.
            enablement == Enablement::Enabled && self.is_marked(unit, Marker::Paused)?
        };
        let status = UnitStatus {
            activity,
            enablement,
            awaits_agent,
        };
        if unit == ManagedService::of(Service::MailHelper).unit {
            let postfix = ManagedService::of(Service::Postfix).unit;
            let (leader, _) = self.units(postfix)?.activity(postfix).await?;
            return Ok(status.following(leader));
        }
        Ok(status)
    }

    pub(super) async fn suspension(
        &self,
        unit: &'static str,
    ) -> Result<Option<Suspension>, TaskError> {
        Ok(self.unit_status(unit).await?.suspension(unit))
    }

    /// Whether systemd would start a suspended daemon as a dependency of `unit`.
    async fn needs_suspended_unit(&self, unit: &str) -> Result<bool, TaskError> {
        let daemons = MANAGED.iter().map(|it| it.unit).chain([POSTSRSD_UNIT]);
        let others: Vec<&str> = daemons.filter(|other| *other != unit).collect();
        for other in others {
            if self.suspension(other).await?.is_some()
                && self.units(unit)?.dependents(other).await?.contains(unit)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Runs a job after which `unit` is running, and no suspended daemon is. The error has the
    /// daemon's own reason, if it logged one.
    pub(super) async fn bring_up(&self, job: JobKind, unit: &str) -> Result<(), TaskError> {
        let previous = self.invocation(unit).await;
        let began_at = NodeClock::start().now().wall.unix_ms();
        let Err(TaskError(error)) = self.run_job(job, unit).await else {
            return Ok(());
        };
        let reason = self.job_failure(unit, began_at, previous).await;
        Err(TaskError(with_reason(reason, error)))
    }

    async fn run_job(&self, job: JobKind, unit: &str) -> Result<(), TaskError> {
        let units = self.units(unit)?;
        if self.needs_suspended_unit(unit).await? {
            units.job_alone(job, unit).await?;
        } else {
            units.job(job, unit).await?;
        }
        self.unmark(unit, Marker::Paused)?;
        // A start also succeeds if a condition of the unit is not met.
        if units.state(unit).await? == UnitState::Inactive {
            return Err(TaskError(format!(
                "{unit} did not start; see `systemctl status {unit}`"
            )));
        }
        if let Some(revival @ Revival::Needed) = self.revivals().get_mut(unit) {
            *revival = Revival::Done;
        }
        Ok(())
    }

    async fn restart(&self, unit: &str) -> Result<(), TaskError> {
        // A rollback follows failed starts, which may have used up systemd's start limit.
        self.units(unit)?.reset_failed(unit).await?;
        let result = self.bring_up(JobKind::Restart, unit).await;
        if unit == ManagedService::of(Service::Postfix).unit {
            self.wait_for_mail_helper().await?;
        }
        result
    }

    /// systemd restarts the helper with Postfix. Until that is done, its health check would find
    /// the old process's socket.
    async fn wait_for_mail_helper(&self) -> Result<(), TaskError> {
        let unit = ManagedService::of(Service::MailHelper).unit;
        // A helper that hangs must not cause a rollback of Postfix's files.
        for _ in 0..HELPER_POLLS_MAX {
            if !self.units(unit)?.has_job(unit).await? {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Starts a mail unit, and enables it if the agent has not done so for this claim.
    pub(super) async fn switch_on(
        &self,
        job: JobKind,
        unit: &'static str,
    ) -> Result<TaskOutput, TaskError> {
        let status = self.status_before_job(unit).await?;
        if let Some(suspension) = status.suspension(unit) {
            return Ok(TaskOutput::Suspended(suspension));
        }
        if status.awaits_agent && status.enablement != Enablement::Masked {
            self.units(unit)?.enable(unit).await?;
        }
        if unit == POSTSRSD_UNIT && status.activity == Activity::Failed {
            // Its `Restart=always` uses up the start limit at once, which would hide the cause.
            self.units(unit)?.reset_failed(unit).await?;
        }
        let started = self.bring_up(job, unit).await;
        // The operator may also disable a unit because it fails.
        if status.awaits_agent && self.units(unit)?.state(unit).await? != UnitState::Inactive {
            self.mark(unit, Marker::Enabled)?;
        }
        started.map(|()| TaskOutput::Plain)
    }

    /// Stops and disables a mail unit. If the operator had disabled it, it stays so with the next
    /// claim.
    pub(super) async fn switch_off(&self, unit: &str) -> Result<(), TaskError> {
        self.create_marker_directory()?;
        if self.unit_status(unit).await?.enablement != Enablement::Disabled {
            self.unmark(unit, Marker::Enabled)?;
        }
        let units = self.units(unit)?;
        units.stop(unit).await?;
        Ok(units.disable(unit).await?)
    }

    pub(super) async fn load(
        &self,
        service: Service,
        method: Load,
    ) -> Result<TaskOutput, TaskError> {
        let managed = ManagedService::of(service);
        let unit = managed.unit;
        let units = self.units(unit)?;
        match service {
            // The drop-in may be new, and applies from the next start.
            Service::Nginx if self.path(LIMITS).exists() => units.reload().await?,
            Service::Postfix => {
                self.test_postfix_values().await?;
                self.load_postsrsd(JobKind::Restart).await;
            }
            _ if method == Load::Restart => self.drain_milter(service).await,
            _ => {}
        }
        let status = self.status_before_job(unit).await?;
        if let Some(suspension) = status.suspension(unit) {
            return Ok(TaskOutput::Suspended(suspension));
        }
        // A unit that is still starting may have no process to signal.
        let is_active =
            status.activity == Activity::Running && units.state(unit).await? == UnitState::Active;
        let mut missing_workers = None;
        match method {
            Load::Hangup if is_active => units.hang_up(unit).await?,
            Load::Reload if is_active => missing_workers = self.reload_nginx(units, unit).await?,
            Load::Restart => self.restart(unit).await?,
            Load::Hangup | Load::Reload | Load::Command => {
                self.bring_up(JobKind::Reload, unit).await?;
                if service == Service::Nginx {
                    missing_workers = self.check_workers(None).await;
                }
            }
        }
        if service == Service::Postfix {
            self.retry_waiting_mail().await;
        }
        if let Some(command) = managed.after {
            let command: Vec<String> = command.iter().map(|it| (*it).to_owned()).collect();
            // The service may not be up yet, in which case it has no cache to flush.
            let _ = tokio::time::timeout(super::probes::DEADLINE, self.run(&command)).await;
        }
        crash_point!("site.loaded");
        Ok(missing_workers.map_or(TaskOutput::Plain, TaskOutput::MissingWorkers))
    }
}
