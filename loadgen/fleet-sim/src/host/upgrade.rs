//! Image upgrades and their health checks.

use agent_core::journal::StepRecord;
use agent_core::pbx::TaskOutput;
use agent_core::pbx::boot::Image;
use agent_core::pbx::boot::{Health, NodeFacts, Rollout};
use agent_core::time::Monotonic;
use protocol::id::EntryName;
use scenario::fault::FaultSite;

use super::effects::{CrashScope, EffectCounter, TaskError};
use super::{K3s, KUBE_SYSTEM, SimHost, operation};
use crate::faults::Activity;

impl SimHost {
    pub(super) fn inspect(&mut self, now: Monotonic) -> Result<TaskOutput, TaskError> {
        // The real check writes, reads and deletes an EFI variable, so it has no durable effect.
        let deployments = self.rollouts(now);
        let cluster = self.cluster();
        let is_up = cluster.is_served_by(&self.server.node);
        Ok(TaskOutput::Inspected {
            deadline_obstacle: None,
            facts: Box::new(NodeFacts {
                booted: self.slots.booted(),
                default_entry: self.slots.default().clone(),
                k3s_version: self.slots.k3s_version().to_owned(),
                variables_persist: !self.server.quirks.forgets_variables,
                knows_one_shot: true,
                boot_bytes_free: self.slots.bytes_free(),
                helm_jobs: Vec::new(),
                node_ready: is_up,
                deployments,
            }),
        })
    }

    pub(super) fn fetch_image(
        &mut self,
        image: &Image,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        if !self.slots.has_fetched(image) {
            // A partial download is restarted or resumed.
            effects.next()?;
            effects.next()?;
            self.slots.fetch(image);
        }
        Ok(TaskOutput::Plain)
    }

    pub(super) fn stage_image(
        &mut self,
        image: &Image,
        keep: &EntryName,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        if !self.slots.has_fetched(image) {
            return Err("the image is not there".into());
        }
        effects.next()?;
        self.slots.set_default(keep);
        if !self.slots.has_staged(image) {
            // The loader cannot see the copy until it is complete.
            effects.next()?;
            effects.next()?;
            self.slots.stage(image);
        }
        effects.next()?;
        self.slots.retain([keep, &image.entry]);
        Ok(TaskOutput::Plain)
    }

    pub(super) fn reboot(
        &mut self,
        entry: &EntryName,
        return_after_ms: u64,
        record: &StepRecord,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let operation = operation(record).ok_or("only an operation reboots a node")?;
        effects.next()?;
        self.slots.arm(entry, return_after_ms);
        effects.next()?;
        self.slots.issue(operation);
        effects.next()?;
        self.slots.set_one_shot(entry);
        effects.next()?;
        self.crash(CrashScope::Power, now);
        Err(TaskError::Rebooted)
    }

    pub(super) fn check_health(&mut self, now: Monotonic) -> Result<TaskOutput, TaskError> {
        let deployments = self.rollouts(now);
        let booted = self.slots.booted();
        let is_up = self.cluster().is_served_by(&self.server.node);
        Ok(TaskOutput::Health(Box::new(Health {
            api_ready: is_up,
            node_ready: is_up,
            node_boot_id: is_up.then(|| booted.boot_id.clone()),
            kubelet_version: is_up.then(|| self.slots.k3s_version().to_owned()),
            etcd_healthy: is_up,
            booted,
            deployments: is_up.then_some(deployments),
        })))
    }

    pub(super) fn commit_image(
        &mut self,
        entry: &EntryName,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let booted = self.slots.booted();
        if booted.entry == *entry {
            effects.next()?;
            self.slots.set_default(entry);
            effects.next()?;
            self.slots.disarm();
        }
        Ok(TaskOutput::Booted(booted))
    }

    /// The current state of the Deployments in `kube-system`.
    pub(super) fn rollouts(&self, now: Monotonic) -> Vec<Rollout> {
        let is_unhealthy = self.server.quirks.sick.contains(&self.slots.booted().entry)
            || self.slots.is_on_trial()
                && self
                    .trigger_fault(FaultSite::Pods, Activity::default(), now)
                    .is_some();
        let is_rolled_out = match self.k3s {
            K3s::Up { api_at } => api_at.plus_ms(self.server.costs.rollout_ms) <= now,
            K3s::Joining | K3s::Replaced | K3s::Exited { .. } | K3s::Stopped => false,
        };
        let rollout = |name: &str| Rollout {
            name: name.to_owned(),
            helm_release: None,
            available: is_rolled_out && !is_unhealthy,
            of_this_boot: is_rolled_out,
        };
        KUBE_SYSTEM.map(rollout).into()
    }
}
