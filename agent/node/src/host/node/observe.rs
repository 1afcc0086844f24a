//! Observes the node before each sync, and cleans up after earlier operations.

use agent_core::pbx::facts::Observation;
use protocol::pbx::sync::{ApiState, K3sReport, UnitState};

use super::{Node, NodeInner};
use crate::host::k3s;
use crate::host::k3s::service::RESTART_DEFERRED;
use crate::host::task::TaskError;
use crate::host::updates::slots;

impl Node<'_> {
    pub(super) async fn observation(&self) -> Observation {
        let NodeInner {
            units,
            k3s,
            cluster,
            state_dir,
            ..
        } = &*self.0;
        let mut problems = self.0.startup_problems.clone();
        problems.extend(self.0.private_ca.as_ref().and_then(|ca| ca.problem()));
        if let Err(error) = slots::remove_failed_image(&self.0.root) {
            problems.push(format!("cannot clean up after an upgrade: {error}"));
        }
        match Box::pin(self.undo().clean_up_after_operations()).await {
            Ok(problem) => problems.extend(problem),
            Err(TaskError(cause)) => problems.push(format!(
                "cannot clean up after a restore or rejoin: {cause}"
            )),
        }
        if let Err(error) = slots::save_etc(&self.0.root) {
            problems.push(format!("cannot save /etc for the next image: {error}"));
        }
        let unit = units.state(k3s::UNIT).await;
        let invocation = self.service().k3s_invocation().await.unwrap_or_default();
        let unit = unit.unwrap_or_else(|error| {
            problems.push(error.to_string());
            UnitState::Inactive
        });
        let restart_pending = k3s.needs_restart(invocation.as_deref());
        let version = cluster.version().await;
        match (unit, &version) {
            (UnitState::Active, Err(error)) => problems.push(error.summary()),
            // Check again: during the request, the drop-ins may have changed and the restart Lease
            // may have been taken.
            (UnitState::Active, Ok(_)) if !k3s.needs_restart(invocation.as_deref()) => {
                cluster.end_restart_turn(&self.0.name).await;
            }
            (UnitState::Activating | UnitState::Failed, _) => {
                let reason = self.k3s_log().recent_exit_reason().await;
                problems.extend(reason.map(|reason| format!("k3s fails to start: {reason}")));
            }
            _ => {}
        }
        let version = version.ok();
        if version.is_some()
            && let Err(TaskError(cause)) = self.checkpoints().note_running_config().await
        {
            problems.push(format!("cannot note the configuration of k3s: {cause}"));
        }
        if !restart_pending {
            self.0.problems.set(RESTART_DEFERRED, None);
        }
        self.monitor().update_problems(restart_pending).await;
        if version.is_some() {
            cluster.watch_new_helm_jobs().await;
            self.verification().watch_cluster().await;
        }
        problems.extend(
            self.0
                .problems
                .current()
                .iter()
                .map(|(problem, cause)| format!("{problem}: {cause}")),
        );
        if !state_dir.reserve_space() {
            let path = state_dir.path().display();
            problems.push(format!(
                "{path}: no space to save the state; free some disk space"
            ));
        }
        // Only observations identify the image, so that the health gate has its hash to compare.
        problems.extend(self.0.slots.identify().err());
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
            problems,
        }
    }
}
