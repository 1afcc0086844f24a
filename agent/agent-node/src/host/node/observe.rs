//! Observes the node before each sync, and cleans up after earlier operations.

use std::sync::MutexGuard;

use agent_core::pbx::facts::Observation;
use protocol::pbx::sync::{ApiState, K3sReport, UnitState};

use super::{Node, NodeInner};
use crate::conditions::{Condition, node as kinds};
use crate::host::k3s;
use crate::host::k3s::review::K3sActivity;
use crate::host::k3s::service::RESTART_DEFERRED;
use crate::host::problems::HostDuty;
use crate::host::support::lock;
use crate::host::systemd::{UnitError, Units};
use crate::host::task::TaskError;
use crate::host::updates::slots;
use crate::process_file;

/// The part of an observation that needs systemd. The latest is repeated while systemd is
/// unreachable (FAIL-10).
#[derive(Clone)]
pub(super) struct K3sFindings {
    unit: UnitState,
    invocation: Option<String>,
    /// `None` if the API does not respond.
    version: Option<String>,
    conditions: Vec<Condition>,
    /// Whether systemd was unreachable at the latest observation.
    pub(super) is_outdated: bool,
}

impl K3sFindings {
    pub(super) async fn of_unit(units: &Units) -> Result<Self, UnitError> {
        Ok(Self {
            unit: units.state(k3s::UNIT).await?,
            invocation: units.invocation_id(k3s::UNIT).await?,
            version: None,
            conditions: Vec::new(),
            is_outdated: false,
        })
    }
}

impl Node<'_> {
    pub(super) async fn observation(&self) -> Observation {
        let NodeInner {
            k3s,
            cluster,
            state_dir,
            problems,
            ..
        } = &*self.0;
        let mut conditions = self.clean_up_files();
        let mut findings = match Box::pin(self.observe_k3s()).await {
            Ok(findings) => {
                self.last_findings().clone_from(&findings);
                findings
            }
            Err(error) => self.outdated_findings(&error).await,
        };
        conditions.append(&mut findings.conditions);

        let invocation = findings.invocation.as_deref();
        let api_is_up = findings.version.is_some();
        if !k3s.needs_restart(invocation) {
            problems.set(&kinds::RESTART_WAITING, RESTART_DEFERRED, None);
        }
        self.monitor().update_problems(invocation, api_is_up).await;
        if api_is_up {
            cluster.watch_new_helm_jobs().await;
        }
        conditions.extend(problems.current());

        if !state_dir.reserve_space() {
            let path = state_dir.path().display();
            let message = format!("{path}: no space to save the state; free some disk space");
            conditions.push(kinds::DISK_FULL.with(message));
        }
        // Only observations identify the image, so that the health gate has its hash to compare.
        if let Err(cause) = self.0.slots.identify() {
            let message = format!("cannot identify the booted image: {cause}");
            conditions.push(kinds::IMAGE_UNIDENTIFIED.with(message));
        }
        process_file::write(&self.0.root, kinds::HOST_CONDITIONS, &conditions);

        let restart_pending =
            k3s.needs_restart(invocation) && !self.has_restarted_since(&findings).await;
        Observation {
            boot: self.0.slots.report(),
            k3s: K3sReport {
                unit: findings.unit,
                api: if api_is_up {
                    ApiState::Up
                } else {
                    ApiState::Down
                },
                version: findings.version,
            },
            restart_pending,
            problems: conditions.into_iter().map(|it| it.message).collect(),
        }
    }

    pub(super) fn last_findings(&self) -> MutexGuard<'_, K3sFindings> {
        lock(&self.0.last_findings)
    }

    /// The last findings, with the API's current state.
    async fn outdated_findings(&self, error: &UnitError) -> K3sFindings {
        self.last_findings().is_outdated = true;
        let mut findings = self.last_findings().clone();
        findings.version = self.0.cluster.version().await.ok();
        if findings.version.is_some() {
            findings.conditions.retain(|it| !it.is(&kinds::K3S_DOWN));
        }
        findings
            .conditions
            .push(kinds::HOUSEKEEPING_FAILED.with(format!(
            "cannot read the state of {}, which was last {}: {error}; see `systemctl status dbus`",
            k3s::UNIT,
            findings.unit
        )));
        findings
    }

    /// Whether k3s was restarted during the requests of an observation.
    async fn has_restarted_since(&self, findings: &K3sFindings) -> bool {
        !findings.is_outdated
            && matches!(self.service().k3s_invocation().await, Ok(current) if current != findings.invocation)
    }

    async fn observe_k3s(&self) -> Result<K3sFindings, UnitError> {
        let NodeInner {
            units,
            k3s,
            cluster,
            ..
        } = &*self.0;
        // Otherwise each of the following requests would delay the sync, and report the same
        // failure.
        units.ping().await?;
        k3s.read_unit(units).await?;
        let mut conditions = Box::pin(self.clean_up_operations()).await;

        let findings = K3sFindings::of_unit(units).await?;
        let unit = findings.unit;
        let version = cluster.version().await;
        match (unit, &version) {
            (UnitState::Active, Err(error)) => {
                conditions.push(kinds::K3S_DOWN.with(error.summary()));
            }
            // Check only now: during the request, the drop-ins may have changed and the restart
            // Lease may have been taken.
            (UnitState::Active, Ok(_)) if !k3s.needs_restart(findings.invocation.as_deref()) => {
                let released = cluster.release_restart_lease(&self.0.name).await;
                let released = released.map_err(|error| TaskError(error.summary()));
                self.0.problems.record(HostDuty::RestartLease, released);
            }
            (UnitState::Activating | UnitState::Failed, _) => {
                // A unit that stays failed logs nothing more.
                let reason = match self.k3s_log().recent_exit_reason().await {
                    None => self.service().final_exit_reason().await,
                    recent => recent,
                };
                let message = reason.map(|reason| format!("k3s fails to start: {reason}"));
                conditions.extend(message.map(|message| kinds::K3S_DOWN.with(message)));
            }
            _ => {}
        }

        // Enabling k3s is the wrong advice for a server that has yet to rejoin.
        let awaits_rejoin = [&kinds::CLUSTER_REPLACED, &kinds::FENCED]
            .iter()
            .any(|kind| conditions.iter().any(|it| it.is(kind)));
        if unit == UnitState::Active && !awaits_rejoin && !k3s.is_etcd_only() {
            conditions.extend(self.service().check_enablement().await);
        }
        conditions.extend(self.review().conditions(K3sActivity {
            is_running: unit == UnitState::Active,
            is_recovering: self.checkpoints().is_recovery_unfinished().unwrap_or(true),
        }));
        conditions.extend(self.restart_counter().check().await);
        if matches!(unit, UnitState::Active | UnitState::Activating)
            && let Some(invocation) = &findings.invocation
        {
            Box::pin(self.track_snapshot_schedule(invocation)).await;
        }

        let version = version.ok();
        if version.is_some() {
            if let Err(TaskError(cause)) = self.checkpoints().record_running_config().await {
                let message = format!("cannot note the configuration of k3s: {cause}");
                conditions.push(kinds::HOUSEKEEPING_FAILED.with(message));
            }
            self.verification().watch_cluster().await;
        }
        conditions.extend(Box::pin(self.cleanup().check(version.is_some())).await);
        Ok(K3sFindings {
            version,
            conditions,
            ..findings
        })
    }

    async fn track_snapshot_schedule(&self, invocation: &str) {
        let tracker = &self.0.monitor_state.schedule;
        let service = self.service();
        if let Err(TaskError(cause)) = tracker.observe(&self.0.root, &service, invocation).await {
            tracing::warn!("cannot record the snapshot schedule that k3s is running: {cause}");
        }
    }

    /// Cleans up after a restore or a rejoin, on this server or another.
    async fn clean_up_operations(&self) -> Vec<Condition> {
        let mut conditions = Vec::new();
        let leftover = self.undo().clean_up_after_operations().await;
        let leftover = leftover.unwrap_or_else(|TaskError(cause)| {
            Some(format!(
                "cannot clean up after a restore or rejoin: {cause}"
            ))
        });
        conditions.extend(leftover.map(|message| kinds::RECOVERY_INCOMPLETE.with(message)));

        let fence = Box::pin(self.fence().check()).await;
        conditions.extend(self.fence().check_pods());
        conditions.extend(fence.unwrap_or_else(|TaskError(cause)| {
            let message =
                format!("cannot check whether a restore has replaced the cluster: {cause}");
            Some(kinds::HOUSEKEEPING_FAILED.with(message))
        }));
        conditions
    }

    /// Cleans up after an upgrade, and returns the conditions that do not depend on the state of
    /// k3s.
    fn clean_up_files(&self) -> Vec<Condition> {
        let mut conditions: Vec<_> = self
            .0
            .startup_problems
            .iter()
            .map(|it| kinds::START_PROBLEM.with(it))
            .collect();
        let ca_problem = self.0.private_ca.as_ref().and_then(|ca| ca.problem());
        conditions.extend(ca_problem.map(|message| kinds::INVALID_CONFIG.with(message)));

        if let Err(error) = slots::remove_failed_image(&self.0.root) {
            let message = format!("cannot clean up after an upgrade: {error}");
            conditions.push(kinds::HOUSEKEEPING_FAILED.with(message));
        }
        if let Err(error) = slots::save_etc(&self.0.root) {
            let message = format!("cannot save /etc for the next image: {error}");
            conditions.push(kinds::HOUSEKEEPING_FAILED.with(message));
        }
        conditions
    }
}
