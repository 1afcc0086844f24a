//! The k3s service: configuration, start, stop and restart.

use std::sync::PoisonError;

use agent_core::pbx::k3s::DropIn;
use agent_core::pbx::task::{DropIns, TaskOutput};
use agent_core::time::Monotonic;
use protocol::pbx::sync::ApiState;
use scenario::fault::FaultSite;

use super::effects::{Effects, Undone};
use super::{K3s, NO_BOOTSTRAP, NO_CONFIG, SimHost};
use crate::faults::Doing;

impl SimHost {
    pub(super) fn configure_k3s(&mut self, effects: &mut Effects) -> Result<TaskOutput, Undone> {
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
        self.k3s_configured = true;
        Ok(TaskOutput::Plain)
    }

    pub(super) fn enable_k3s(
        &mut self,
        now: Monotonic,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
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
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        if !self.k3s_configured {
            return Err(NO_CONFIG.into());
        }
        // `begin` leaves k3s running unless it gets the restart Lease.
        if matches!(self.k3s, K3s::Up { .. }) && self.k3s != K3s::RESTARTING {
            return Ok(TaskOutput::RestartDeferred);
        }
        effects.next()?;
        self.start_k3s(now);
        Ok(TaskOutput::Plain)
    }

    pub(super) fn write_drop_ins(
        &mut self,
        wanted: &DropIns,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        for DropIn { name, content } in wanted.files() {
            if self.drop_ins.get(name) == Some(&content) {
                continue;
            }
            effects.next()?;
            self.drop_ins.insert(name, content);
            // k3s reads its configuration when it starts, so a running one has the old one until then.
            self.restart_pending |= self.k3s != K3s::Stopped;
        }
        Ok(TaskOutput::DropIns {
            restart_pending: self.restart_pending,
        })
    }

    pub(super) fn start_k3s(&mut self, now: Monotonic) {
        self.restart_pending = false;
        self.owes_manifests = true;
        if self.joins.is_some() && !self.has_datastore {
            self.k3s = K3s::Joining;
            self.pass_time(now);
        } else {
            self.has_datastore = true;
            self.k3s = self.coming_up(now);
        }
    }

    pub(super) fn stop_k3s(&mut self) {
        self.k3s = K3s::Stopped;
        self.cluster().withdraw(&self.server.node);
    }

    pub(super) fn coming_up(&self, now: Monotonic) -> K3s {
        K3s::Up {
            api_at: now.plus_ms(self.server.costs.api_ready_ms),
        }
    }

    /// What happens by itself: a k3s that was started serves once it is ready, and its kubelet reports.
    pub(super) fn pass_time(&mut self, now: Monotonic) -> ApiState {
        let coming_up = self.coming_up(now);
        let is_api_down = self.struck(FaultSite::Api, Doing::default(), now).is_some();
        let mut cluster = self.cluster.lock().unwrap_or_else(PoisonError::into_inner);
        cluster.pass_time(now);
        if is_api_down {
            cluster.pause(now.plus_ms(1));
        }
        match self.k3s {
            K3s::Up { api_at } if api_at <= now => {
                cluster.serve(&self.server.node, now);
                if self.owes_manifests
                    && let (Some(bootstrap), Ok(mut addons)) = (&self.bootstrap, cluster.addons())
                {
                    // At each start all that it has not let go of, whatever has become of them.
                    let first = bootstrap.manifests.iter();
                    for (addon, content) in first.filter(|(it, _)| !self.let_go.contains(it)) {
                        addons.apply_first_manifest(addon, *content, now);
                    }
                }
                self.owes_manifests = false;
            }
            K3s::Joining if cluster.is_served_beside(&self.server.node) => {
                self.has_datastore = true;
                self.k3s = coming_up;
            }
            K3s::Up { .. } | K3s::Joining | K3s::Stopped => {}
        }
        if cluster.is_up() {
            ApiState::Up
        } else {
            ApiState::Down
        }
    }
}
