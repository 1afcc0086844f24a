//! The result of the last run, for `opensource-agent status` and as metrics (CHK-13).
//!
//! Each run writes it to a tmpfs, so that an idle run writes nothing to disk. Reading it needs
//! neither the settings, nor the Manager, nor the lock of the state directory.

mod output;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fmt, io};

use agent_core::checkin::durable::Durable;
use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::log_event::LogEvent;
use agent_core::checkin::mail::health_probe;
use agent_core::checkin::probe::Probe;
use agent_core::checkin::{
    Agent, Duty, DutyFailures, DutyResults, Findings, ManagedService, next_attempt,
};
use agent_drive::files::Root;
use protocol::checkin::snapshot::MailStatus;
use protocol::checkin::{Group, LastApply, Seconds, Service};
use protocol::pbx::sync::UnitState;
use protocol::text::mask_urls;
use protocol::time::Timestamp;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use super::revivals::{Revivals, Sample};
use super::workers::OldWorkers;
use super::{environment, mailboxes, restart_counter};
use crate::conditions::{Condition, consolidate, site as kinds};
use crate::crashes::uptime;
use crate::host::systemd::Units;
use crate::run_file;

const LAST_RUN: &str = "/run/opensource-agent/last-run.json";
/// The unit that performs a run.
pub(super) const AGENT_UNIT: &str = "opensource-agent.service";
const TIMER_UNIT: &str = "opensource-agent.timer";
/// The age from which the last run is overdue: four periods of the timer.
const STALE_SECONDS: i64 = 120;
/// The same while a run is in progress, which may take ten minutes.
const STALE_SECONDS_IN_RUN: i64 = STALE_SECONDS + 600;

const OLD_WORKERS_MAX: usize = 20;

/// The status of the agent on this host.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The version that performed the last run.
    version: Option<String>,
    last_run: Option<Timestamp>,
    last_run_success: bool,
    /// The end of the last successful run since the boot.
    last_check_in: Option<Timestamp>,
    services: BTreeMap<Service, ServiceStatus>,
    failed_volumes: u32,
    nginx_old_workers: OldWorkers,
    problems: Vec<String>,
    warnings: Vec<String>,
    conditions: Vec<Condition>,
    #[serde(skip)]
    history: History,
}

/// What one run passes on to the next.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct History {
    #[serde(flatten)]
    revivals: Revivals,
    duty_failures: DutyFailures,
}

/// What a run has observed, beyond its stored state.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RunFindings {
    /// The probes whose latest result is a failure.
    pub failed_probes: BTreeSet<Probe>,
    pub services: BTreeMap<Service, Findings>,
    /// The units that it found down and started.
    pub revived_units: Vec<&'static str>,
    /// systemd's restart counters before the run's own restarts reset them.
    pub initial_restart_counts: BTreeMap<&'static str, u32>,
    pub duties: DutyResults,
    pub unknown_mailboxes: BTreeSet<String>,
}

impl RunFindings {
    /// Adds the findings of an engine that has finished its run.
    pub fn add_engine(&mut self, agent: &Agent) {
        self.services.clone_from(agent.findings());
        self.unknown_mailboxes.clone_from(agent.unknown_mailboxes());
        self.duties.extend(agent.duty_results().clone());
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct ServiceStatus {
    ok: bool,
    state: Option<UnitState>,
    last_apply: LastApply,
    /// Only after a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next_attempt: Option<NextAttempt>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum NextAttempt {
    NextRun,
    /// When the operator has started the daemon.
    AfterStart,
    #[serde(untagged)]
    At(Timestamp),
}

impl fmt::Display for NextAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NextRun => f.write_str("in the next run"),
            Self::AfterStart => f.write_str("when the daemon runs again"),
            Self::At(time) => write!(f, "at {time}"),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Stored<S, H> {
    /// Unlike the time of day, this cannot jump.
    uptime_seconds: i64,
    status: S,
    #[serde(flatten)]
    history: H,
}

impl Status {
    /// The status at the end of a run, without its services.
    pub fn of_run(root: &Root, version: &str, now: Timestamp, error: Option<&str>) -> Self {
        let previous = load(root).ok();
        let mut status = Self {
            version: Some(version.to_owned()),
            last_run: Some(now),
            last_run_success: error.is_none(),
            last_check_in: match error {
                None => Some(now),
                Some(_) => previous.as_ref().and_then(|it| it.status.last_check_in),
            },
            history: previous.map(|it| it.history).unwrap_or_default(),
            ..Self::default()
        };
        for line in error.into_iter().flat_map(str::lines) {
            let message = format!("the last run failed: {}", mask_urls(line));
            status.add(kinds::CHECK_IN_FAILED.with(message));
        }
        status
    }

    /// Adds a condition, and its message to the older lists.
    fn add(&mut self, condition: Condition) {
        if condition.is_problem {
            self.problems.push(condition.message.clone());
        } else if condition.is(&kinds::NOTICE) {
            self.warnings.push(condition.message.clone());
        }
        self.conditions.push(condition);
        consolidate(&mut self.conditions, kinds::KINDS);
    }

    /// Adds the results of the services and volumes, and the conditions that only `run` knows.
    pub async fn add_findings(
        &mut self,
        root: &Root,
        facts: &BootFacts,
        durable: &Durable,
        run: &RunFindings,
    ) {
        for service in facts.services() {
            let last_apply = durable
                .services
                .get(&service)
                .map_or(LastApply::Unknown, |it| it.last);
            let status = ServiceStatus {
                ok: last_apply == LastApply::Success,
                state: None,
                last_apply,
                next_attempt: self.next_attempt(service, durable, run),
            };
            self.services.insert(service, status);
        }

        let mut restart_counts = BTreeMap::new();
        let mut active = BTreeSet::new();
        if let Ok(units) = Units::of(root).await {
            self.observe(root, &units).await;
            restart_counts = restart_counter::read_all(&units, facts, durable).await;
            for &unit in restart_counts.keys() {
                if matches!(units.state(unit).await, Ok(UnitState::Active)) {
                    active.insert(unit);
                }
            }
        }

        for service in facts.services() {
            self.add_service_conditions(service, facts, durable, run);
        }

        let expired: BTreeMap<_, _> = run
            .services
            .values()
            .flat_map(|it| &it.expired_certificates)
            .collect();
        for (file, message) in expired {
            self.add(kinds::CERTIFICATE_EXPIRED.about(file, message));
        }
        for message in run.services.values().flat_map(|it| &it.udp_limit) {
            self.add(kinds::UDP_LIMIT_REACHED.with(message));
        }

        self.add_revivals(&Sample {
            restart_counts: vec![&run.initial_restart_counts, &restart_counts],
            revived: &run.revived_units,
            active,
        });
        for (duty, result) in &run.duties {
            self.history.duty_failures.record(*duty, result);
        }

        for (id, volume) in durable
            .volumes
            .iter()
            .filter(|(_, volume)| !volume.result.applied)
        {
            let reason = volume.result.message.as_deref().unwrap_or("not applied");
            self.add(kinds::VOLUME_FAILED.about(id, format!("volume {id}: {reason}")));
            self.failed_volumes += 1;
        }
        if facts.groups.contains(&Group::Mail)
            && let Some(Ok(Some(status))) = durable.snapshot.as_ref().map(|it| it.mail_status())
            && status != MailStatus::Holder
        {
            self.add(kinds::NOTICE.with(LogEvent::NoMail { status }.to_string()));
        }
        if let Some(warning) = mailboxes::unknown_warning(&facts.mail, &run.unknown_mailboxes) {
            self.add(kinds::NOTICE.with(warning));
        }
    }

    fn add_service_conditions(
        &mut self,
        service: Service,
        facts: &BootFacts,
        durable: &Durable,
        run: &RunFindings,
    ) {
        let status = &self.services[&service];
        let findings = run.services.get(&service).cloned().unwrap_or_default();
        let is_broken = status.state.is_some_and(is_down)
            || status.state == Some(UnitState::Deactivating)
            || health_probe(service, facts, true)
                .is_some_and(|probe| run.failed_probes.contains(&probe))
            || service == Service::Postfix && run.failed_probes.contains(&Probe::RelayTakesMail)
            || findings.lacks_workers;
        let outage = findings.problems_while_waiting.filter(|_| is_broken);
        let kind = match status.last_apply {
            LastApply::Success => &kinds::NOTICE,
            LastApply::Failure if is_broken && outage.is_none() => &kinds::SERVICE_DOWN,
            LastApply::Failure if findings.is_otherwise_applied => return,
            LastApply::Failure => &kinds::CHANGE_NOT_APPLIED,
            LastApply::Unknown => &kinds::NOT_APPLIED_YET,
        };

        let detail = durable
            .services
            .get(&service)
            .and_then(|it| it.detail.as_deref());
        let detail = detail.or((!status.ok).then_some("not applied yet"));
        if let Some(outage) = outage {
            self.add(kinds::SERVICE_DOWN.about(service, format!("{service}: {outage}")));
        }
        if let Some(detail) = detail {
            self.add(kind.about(service, format!("{service}: {detail}")));
        }
    }

    fn next_attempt(
        &self,
        service: Service,
        durable: &Durable,
        run: &RunFindings,
    ) -> Option<NextAttempt> {
        let retry = durable.services.get(&service)?.retry?;
        if run.services.get(&service).is_some_and(|it| it.awaits_start) {
            return Some(NextAttempt::AfterStart);
        }
        let now = Seconds(self.last_run?.unix_seconds().try_into().ok()?);
        Some(next_attempt(retry, now).map_or(NextAttempt::NextRun, NextAttempt::At))
    }

    fn add_revivals(&mut self, sample: &Sample<'_>) {
        let now = uptime();
        self.history.revivals.add(sample, now);
        for (unit, problem) in self.history.revivals.problems(now) {
            let daemon = unit.trim_end_matches(".service");
            let message = format!("{daemon}: {problem}");
            self.add(kinds::SERVICE_RESTARTING.about(daemon, message));
        }
    }

    /// The stored status, with the current state of the daemons.
    ///
    /// # Errors
    /// Fails if the stored status exists but cannot be read.
    pub async fn read(root: &Root) -> io::Result<Self> {
        let mut status = Self::read_last_run(root).await?;
        for warning in environment::exposed_secrets(root) {
            status.add(kinds::NOTICE.with(warning));
        }
        Ok(status)
    }

    async fn read_last_run(root: &Root) -> io::Result<Self> {
        const REMEDY: &str =
            "see `systemctl status opensource-agent.timer opensource-agent.service`";
        let (mut status, age) = match load(root) {
            Ok(stored) => (
                stored.status,
                uptime_seconds().saturating_sub(stored.uptime_seconds),
            ),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let mut status = Self::default();
                status.add(
                    kinds::NOT_RUNNING
                        .with(format!("no run has finished since the boot; {REMEDY}")),
                );
                return Ok(status);
            }
            Err(error) => {
                let remedy = match error.kind() {
                    io::ErrorKind::PermissionDenied => "run this as root",
                    _ => "the next run replaces it",
                };
                return Err(io::Error::other(format!(
                    "cannot read {LAST_RUN}: {error}; {remedy}"
                )));
            }
        };

        let mut age_max = STALE_SECONDS;
        let mut remedy = REMEDY;
        match Units::of(root).await {
            Ok(units) => {
                status.observe(root, &units).await;
                if matches!(units.state(AGENT_UNIT).await, Ok(UnitState::Activating)) {
                    age_max = STALE_SECONDS_IN_RUN;
                }
                if matches!(units.state(TIMER_UNIT).await, Ok(UnitState::Inactive)) {
                    remedy = "the timer is stopped, so the agent neither checks in nor changes files; \
                              to resume, run `systemctl start opensource-agent.timer`";
                }
            }
            Err(error) => status
                .add(kinds::DAEMONS_UNKNOWN.with(format!("cannot query the daemons: {error}"))),
        }

        if age > age_max {
            let minutes = age / 60;
            status.add(kinds::NOT_RUNNING.with(format!(
                "no run has finished for {minutes} minutes; {remedy}"
            )));
            // This problem is listed first, because it explains the others.
            status.problems.rotate_right(1);
        }
        Ok(status)
    }

    /// A run reports a daemon that it needs and cannot start, so only one that has gone down since
    /// is a new problem.
    async fn observe(&mut self, root: &Root, units: &Units) {
        let mut conditions = Vec::new();
        for (service, status) in &mut self.services {
            let unit = ManagedService::of(*service).unit;
            let was_up = status.state.is_some_and(|it| !is_down(it));
            status.state = units.state(unit).await.ok();
            if was_up && status.state.is_some_and(is_down) {
                status.ok = false;
                let message = format!("{service}: not running; see `systemctl status {unit}`");
                conditions.push(kinds::SERVICE_DOWN.about(service, message));
            }
        }
        if self.services.contains_key(&Service::Nginx) {
            self.nginx_old_workers = OldWorkers::find(root, units).await;
        }
        self.conditions
            .retain(|it| !it.is(&kinds::OLD_NGINX_WORKERS));
        let count = self.nginx_old_workers.pids.len();
        if count > OLD_WORKERS_MAX {
            conditions
                .push(kinds::OLD_NGINX_WORKERS.with(format!("nginx has {count} old workers")));
        }
        for condition in conditions {
            self.add(condition);
        }
    }

    pub fn is_healthy(&self) -> bool {
        self.problems.is_empty()
    }

    /// Adds the duties that keep failing, writes the metrics, and stores the status for
    /// [`Status::read`]. A failure is only logged.
    pub fn publish(&mut self, root: &Root, metrics_directory: Option<&Path>) {
        // Metrics that were written do not say that they cannot be written.
        self.add_failing_duties(|duty| duty != Duty::WriteMetrics);
        let result = metrics_directory.map_or(Ok(()), |it| self.write_metrics(root, it));
        let result = result.map_err(|error| error.to_string());
        if let Err(error) = &result {
            tracing::warn!("{error}");
        }
        self.history
            .duty_failures
            .record(Duty::WriteMetrics, &result);
        self.add_failing_duties(|duty| duty == Duty::WriteMetrics);
        if let Err(error) = self.store(root) {
            tracing::warn!("cannot write {LAST_RUN}: {error}");
        }
    }

    fn add_failing_duties(&mut self, is_selected: impl Fn(Duty) -> bool) {
        for (duty, message) in self.history.duty_failures.persistent() {
            if is_selected(duty) {
                self.add(kinds::DUTY_FAILING.about(duty.subject(), message));
            }
        }
    }

    fn store(&self, root: &Root) -> io::Result<()> {
        let stored = Stored {
            uptime_seconds: uptime_seconds(),
            status: self,
            history: &self.history,
        };
        run_file::write_json(root, LAST_RUN, &stored)
    }
}

/// The duties that failed up to the last run. A damaged record starts their counts again.
pub fn duty_failures(root: &Root) -> DutyFailures {
    let stored = load(root).ok();
    stored
        .map(|it| it.history.duty_failures)
        .unwrap_or_default()
}

/// The crashes up to the last run. A damaged record starts their counts again.
pub(super) fn revivals(root: &Root) -> Revivals {
    load(root).map(|it| it.history.revivals).unwrap_or_default()
}

fn is_down(state: UnitState) -> bool {
    matches!(state, UnitState::Inactive | UnitState::Failed)
}

fn load(root: &Root) -> io::Result<Stored<Status, History>> {
    run_file::read_json(root, LAST_RUN)
}

pub(super) fn uptime_seconds() -> i64 {
    clock_gettime(ClockId::Monotonic).tv_sec
}
