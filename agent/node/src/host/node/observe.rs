//! Observes the node before each sync, and cleans up after earlier operations.

use agent_core::pbx::facts::Observation;
use protocol::pbx::sync::{ApiState, K3sReport, UnitState};

use super::{Node, NodeInner};
use crate::conditions::{Condition, node as kinds};
use crate::host::k3s;
use crate::host::k3s::service::RESTART_DEFERRED;
use crate::host::problems::HostDuty;
use crate::host::task::TaskError;
use crate::host::updates::slots;
use crate::process_file;

impl Node<'_> {
    pub(super) async fn observation(&self) -> Observation {
        let NodeInner {
            units,
            k3s,
            cluster,
            state_dir,
            ..
        } = &*self.0;
        let mut conditions = Box::pin(self.clean_up()).await;
        let unit = units.state(k3s::UNIT).await;
        let invocation = self.service().k3s_invocation().await.unwrap_or_default();
        let unit = unit.unwrap_or_else(|error| {
            conditions.push(kinds::K3S_DOWN.with(error.to_string()));
            UnitState::Inactive
        });
        let restart_pending = k3s.needs_restart(invocation.as_deref());
        let version = cluster.version().await;
        match (unit, &version) {
            (UnitState::Active, Err(error)) => {
                conditions.push(kinds::K3S_DOWN.with(error.summary()));
            }
            // Check again: during the request, the drop-ins may have changed and the restart Lease
            // may have been taken.
            (UnitState::Active, Ok(_)) if !k3s.needs_restart(invocation.as_deref()) => {
                let released = cluster.end_restart_turn(&self.0.name).await;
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
        let version = version.ok();
        if version.is_some()
            && let Err(TaskError(cause)) = self.checkpoints().note_running_config().await
        {
            let message = format!("cannot note the configuration of k3s: {cause}");
            conditions.push(kinds::HOUSEKEEPING_FAILED.with(message));
        }
        if !restart_pending {
            self.0
                .problems
                .set(&kinds::RESTART_WAITING, RESTART_DEFERRED, None);
        }
        conditions.extend(self.restart_counter().check().await);
        self.monitor()
            .update_problems(restart_pending, version.is_some())
            .await;
        if version.is_some() {
            cluster.watch_new_helm_jobs().await;
            self.verification().watch_cluster().await;
        }
        conditions.extend(Box::pin(self.cleanup().check(version.is_some())).await);
        conditions.extend(self.0.problems.current());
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
        Observation {
            boot: self.0.slots.report(),
            k3s: K3sReport {
                unit,
                api: match version {
                    Some(_) => ApiState::Up,
                    None => ApiState::Down,
                },
                version,
            },
            // k3s may have been restarted during the requests.
            restart_pending: k3s.needs_restart(invocation.as_deref())
                && self.service().k3s_invocation().await.unwrap_or_default() == invocation,
            problems: conditions.into_iter().map(|it| it.message).collect(),
        }
    }

    /// Cleans up after earlier operations, and returns the conditions that do not depend on the state of k3s.
    async fn clean_up(&self) -> Vec<Condition> {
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
        if let Err(error) = slots::save_etc(&self.0.root) {
            let message = format!("cannot save /etc for the next image: {error}");
            conditions.push(kinds::HOUSEKEEPING_FAILED.with(message));
        }
        conditions
    }
}
