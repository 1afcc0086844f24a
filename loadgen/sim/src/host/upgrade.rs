//! Image upgrades and their health checks.

use agent_core::journal::StepRecord;
use agent_core::pbx::boot::Image;
use agent_core::pbx::boot::{Health, NodeFacts, Rollout};
use agent_core::pbx::task::TaskOutput;
use agent_core::time::Monotonic;
use protocol::id::EntryName;
use scenario::fault::FaultSite;

use super::effects::{Effects, Fall, Undone};
use super::{K3s, KUBE_SYSTEM, SimHost, operation};
use crate::faults::Doing;

impl SimHost {
    pub(super) fn inspect(&mut self, now: Monotonic) -> Result<TaskOutput, Undone> {
        // A variable of the agent's own is written, read back and deleted: that leaves nothing.
        let healthy = self.rollouts(now);
        let cluster = self.cluster();
        let is_up = cluster.is_served_by(&self.server.node);
        Ok(TaskOutput::Inspected(Box::new(NodeFacts {
            booted: self.slots.booted(),
            default_entry: self.slots.default().clone(),
            k3s_version: self.slots.k3s_version().to_owned(),
            variables_persist: !self.server.quirks.forgets_variables,
            knows_one_shot: true,
            boot_bytes_free: self.slots.bytes_free(),
            helm_jobs: Vec::new(),
            node_ready: is_up,
            deployments: healthy,
        })))
    }

    pub(super) fn fetch_image(
        &mut self,
        image: &Image,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        if !self.slots.has_fetched(image) {
            // What is fetched in part is fetched again, or on from there.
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
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        if !self.slots.has_fetched(image) {
            return Err("the image is not there".into());
        }
        effects.next()?;
        self.slots.set_default(keep);
        if !self.slots.has_staged(image) {
            // The copy lies where no loader looks until it is whole.
            effects.next()?;
            effects.next()?;
            self.slots.stage(image);
        }
        effects.next()?;
        self.slots.keep([keep, &image.entry]);
        Ok(TaskOutput::Plain)
    }

    pub(super) fn reboot(
        &mut self,
        entry: &EntryName,
        return_after_ms: u64,
        record: &StepRecord,
        now: Monotonic,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        let operation = operation(record).ok_or("only an operation reboots a node")?;
        effects.next()?;
        self.slots.arm(entry, return_after_ms);
        effects.next()?;
        self.slots.issue(operation);
        effects.next()?;
        self.slots.set_one_shot(entry);
        effects.next()?;
        self.fall(Fall::Power, now);
        Err(Undone::WentDown)
    }

    pub(super) fn check_health(&mut self, now: Monotonic) -> Result<TaskOutput, Undone> {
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
            deployments,
        })))
    }

    pub(super) fn commit_image(
        &mut self,
        entry: &EntryName,
        effects: &mut Effects,
    ) -> Result<TaskOutput, Undone> {
        let booted = self.slots.booted();
        if booted.entry == *entry {
            effects.next()?;
            self.slots.set_default(entry);
            effects.next()?;
            self.slots.disarm();
        }
        Ok(TaskOutput::Booted(booted))
    }

    /// The Deployments of `kube-system`, as they are now.
    pub(super) fn rollouts(&self, now: Monotonic) -> Vec<Rollout> {
        let is_sick = self.server.quirks.sick.contains(&self.slots.booted().entry)
            || self.slots.is_on_trial()
                && self
                    .struck(FaultSite::Pods, Doing::default(), now)
                    .is_some();
        let is_over = match self.k3s {
            K3s::Up { api_at } => api_at.plus_ms(self.server.costs.rollout_ms) <= now,
            K3s::Joining | K3s::Stopped => false,
        };
        let rollout = |name: &str| Rollout {
            name: name.to_owned(),
            available: is_over && !is_sick,
            of_this_boot: is_over,
        };
        KUBE_SYSTEM.map(rollout).into()
    }
}
