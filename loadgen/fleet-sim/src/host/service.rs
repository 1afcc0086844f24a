//! The k3s service: configuration, start, stop and restart.

use std::sync::PoisonError;

use agent_core::pbx::TaskOutput;
use agent_core::pbx::k3s::DropIn;
use agent_core::pbx::task::DropIns;
use agent_core::time::Monotonic;
use protocol::mutant;
use protocol::pbx::sync::ApiState;
use scenario::fault::{FaultSite, K3s as K3sFault};

use super::effects::{EffectCounter, TaskError};
use super::{K3s, NO_BOOTSTRAP, NO_CONFIG, SimHost};
use crate::cluster::etcd::Member;
use crate::cluster::stopped::StoppedServer;
use crate::faults::Activity;

impl SimHost {
    /// Does what `systemctl stop k3s` does.
    pub fn stop_k3s_as_operator(&mut self) {
        self.stop_k3s();
    }

    /// Does what `systemctl start k3s` does.
    pub fn start_k3s_as_operator(&mut self, now: Monotonic) {
        if self.k3s == K3s::Stopped {
            self.start_k3s(now);
        }
    }

    pub(super) fn configure_k3s(
        &mut self,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let bootstrap = self.bootstrap.as_ref().ok_or(NO_BOOTSTRAP)?;
        for (name, token) in [
            ("token", &bootstrap.token),
            ("agent_token", &bootstrap.agent_token),
        ] {
            self.open_one(token)
                .ok_or_else(|| format!("k3s.{name} in bootstrap.json cannot be decrypted"))?;
        }
        effects.next()?;
        for DropIn { name, content } in bootstrap.drop_ins.iter().flat_map(|it| it.files()) {
            self.drop_ins.insert(name, content);
        }
        if bootstrap.joins {
            self.skip_all_manifests();
        }
        self.k3s_configured = true;
        Ok(TaskOutput::Plain)
    }

    /// Only the operator or an operation starts a k3s that was stopped after its first start
    /// (ENR-13).
    pub(super) fn start_for_enrollment(
        &mut self,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        if self.is_fenced() {
            return Ok(TaskOutput::Fenced);
        }
        if self.k3s == K3s::Stopped && self.invocation > 0 {
            return Err("k3s.service is stopped, so the agent leaves it alone".into());
        }
        self.enable_k3s(now, effects)
    }

    pub(super) fn enable_k3s(
        &mut self,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        if !self.k3s_configured {
            return Err(NO_CONFIG.into());
        }
        effects.next()?;
        self.k3s_enabled = true;
        if self.k3s == K3s::Stopped {
            self.start_k3s(now);
        }
        Ok(TaskOutput::Plain)
    }

    pub(super) fn restart_k3s(
        &mut self,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        if !self.k3s_configured {
            return Err(NO_CONFIG.into());
        }
        // `begin` leaves k3s running unless it gets the restart Lease. Only the operator or an
        // operation starts a stopped one.
        let is_stopped = self.k3s == K3s::Stopped && !mutant!("starts-a-stopped-k3s");
        if is_stopped || matches!(self.k3s, K3s::Up { .. }) && self.k3s != K3s::RESTARTING {
            return Ok(TaskOutput::RestartDeferred);
        }
        effects.next()?;
        self.start_k3s(now);
        Ok(TaskOutput::Plain)
    }

    pub(super) fn write_drop_ins(
        &mut self,
        desired: &DropIns,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        for DropIn { name, content } in desired.files() {
            if self.drop_ins.get(name) == Some(&content) {
                continue;
            }
            effects.next()?;
            self.drop_ins.insert(name, content);
            // k3s reads its configuration only at startup. systemd remembers the last start of a
            // stopped unit that is enabled.
            self.restart_pending |= self.k3s != K3s::Stopped || self.k3s_enabled;
        }
        Ok(TaskOutput::DropIns {
            restart_pending: self.restart_pending,
        })
    }

    pub(super) fn start_k3s(&mut self, now: Monotonic) {
        if self.start_replaced_k3s() {
            return;
        }
        self.restart_pending = false;
        self.manifests_pending = true;
        self.invocation += 1;
        let fails_to_restart = self.k3s_fault.is_some_and(|fault| {
            fault.kind == K3sFault::FailsAtNextStart && fault.first_invocation < self.invocation
        });
        if self.is_corrupt() || fails_to_restart {
            self.exit_k3s(now);
        } else if self.join_url.is_some() && !self.has_datastore {
            self.k3s = K3s::Joining;
            self.advance(now);
        } else {
            self.has_datastore = true;
            if !self.is_separate {
                self.cluster().etcd.add(&self.server.node);
            }
            self.k3s = self.starting_state(now);
        }
    }

    /// The first-start manifests must not overwrite the objects of a cluster that the server joins
    /// or restores.
    pub(super) fn skip_all_manifests(&mut self) {
        let manifests = self.bootstrap.iter().flat_map(|it| &it.manifests);
        self.skipped_manifests
            .extend(manifests.map(|(addon, _)| addon.clone()));
    }

    pub(super) fn exit_k3s(&mut self, now: Monotonic) {
        let member = if self.is_corrupt() {
            Member::Lost
        } else {
            Member::Exited
        };
        self.set_member(member);
        self.stop_k3s();
        let costs = &self.server.costs;
        self.k3s = K3s::Exited {
            restart_at: now.plus_ms(costs.restart_ms + costs.k3s_start_ms),
        };
    }

    /// Lets a k3s with a fault exit, and systemd start it again.
    fn advance_fault(&mut self, now: Monotonic) {
        if let K3s::Up { api_at } = self.k3s
            && self.has_k3s_fault(K3sFault::ExitsAfterReady)
            && api_at.plus_ms(self.server.costs.api_ready_ms) <= now
        {
            // Observations are far apart, so the exit counts from this one. Otherwise they could
            // all miss it.
            self.exit_k3s(now);
        } else if matches!(self.k3s, K3s::Exited { restart_at } if restart_at <= now) {
            self.start_k3s(now);
        }
    }

    pub(super) fn stop_k3s(&mut self) {
        self.k3s = K3s::Stopped;
        self.cluster().withdraw(&self.server.node);
    }

    pub(super) fn starting_state(&self, now: Monotonic) -> K3s {
        K3s::Up {
            api_at: now.plus_ms(self.server.costs.api_ready_ms),
        }
    }

    /// Applies the passage of time: a started k3s begins to serve once it is ready, and its kubelet
    /// sends a heartbeat.
    pub(super) fn advance(&mut self, now: Monotonic) -> ApiState {
        if self.damage.is_some() {
            self.repair_damage(now);
        }
        if self.k3s_fault.is_some() {
            self.advance_fault(now);
        }

        let starting_state = self.starting_state(now);
        let is_api_down = self
            .trigger_fault(FaultSite::Api, Activity::default(), now)
            .is_some();

        let mut cluster = self.cluster.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(StoppedServer::Requested(rule)) = cluster.stopped.get_mut(&self.server.node) {
            let rule = std::mem::take(rule);
            drop(cluster);
            self.follow_operator(rule);
            cluster = self.cluster.lock().unwrap_or_else(PoisonError::into_inner);
        }

        cluster.advance(now);
        if is_api_down {
            cluster.pause(now.plus_ms(1));
        }

        match self.k3s {
            K3s::Up { api_at } if api_at <= now => {
                cluster.serve(&self.server.node, now);
                if self.manifests_pending
                    && let (Some(bootstrap), Ok(mut addons)) = (&self.bootstrap, cluster.addons())
                {
                    // At each start, k3s reapplies every manifest that is not skipped, overwriting
                    // later changes.
                    let first = bootstrap.manifests.iter();
                    for (addon, content) in
                        first.filter(|(it, _)| !self.skipped_manifests.contains(it))
                    {
                        addons.apply_first_manifest(addon, *content, now);
                    }
                }
                self.manifests_pending = false;
            }
            K3s::Joining
                if cluster.is_served_by_other(&self.server.node) && cluster.etcd.has_quorum() =>
            {
                cluster.etcd.add(&self.server.node);
                self.has_datastore = true;
                self.k3s = starting_state;
            }
            K3s::Up { .. } | K3s::Joining | K3s::Replaced | K3s::Exited { .. } | K3s::Stopped => {}
        }

        if cluster.is_up() {
            ApiState::Up
        } else {
            ApiState::Down
        }
    }
}
