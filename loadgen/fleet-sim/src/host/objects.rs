//! Managed Kubernetes objects: add-ons and the cluster's Secrets.

use std::sync::Arc;

use agent_core::pbx::TaskOutput;
use agent_core::pbx::addon::object::Object;
use agent_core::pbx::addon::observed::AddonQuery;
use agent_core::pbx::task::DeletionTarget;
use agent_core::time::Monotonic;
use protocol::hash::Sha256Hex;
use protocol::id::AddonName;
use protocol::pbx::enroll::BootstrapSecrets;
use protocol::seal::Sealed;
use sha2::{Digest as _, Sha256};

use super::SimHost;
use super::effects::{EffectCounter, TaskError};
use crate::addons::{self, InvalidObject};

impl SimHost {
    pub(super) fn skip_manifests(
        &mut self,
        addons: &[AddonName],
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        for addon in addons {
            if self.has_first_manifest(addon) && !self.skipped_manifests.contains(addon) {
                effects.next()?;
                self.skipped_manifests.insert(addon.clone());
            }
        }
        Ok(TaskOutput::Plain)
    }

    pub(super) fn read_addons(
        &mut self,
        request: &AddonQuery,
        now: Monotonic,
    ) -> Result<TaskOutput, TaskError> {
        let costs = Arc::clone(&self.server.costs);
        let observed = self
            .cluster()
            .addons()?
            .observe(request, now, &costs.addons);
        Ok(TaskOutput::AddonsSeen(Box::new(observed)))
    }

    pub(super) fn apply_addon(
        &mut self,
        objects: &[Object],
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        // Validate all objects before applying any.
        let open = |sealed: &Sealed| self.open_one(sealed);
        let fingerprints: Result<Vec<_>, InvalidObject> = objects
            .iter()
            .map(|it| addons::validate(it, open))
            .collect();
        let mut applied = Vec::with_capacity(objects.len());
        for (object, fingerprint) in objects.iter().zip(fingerprints?) {
            effects.next()?;
            let mut cluster = self.cluster();
            applied.push(cluster.addons()?.apply(object, fingerprint, now));
        }
        Ok(TaskOutput::AddonApplied(applied))
    }

    pub(super) fn empty_platform(
        &mut self,
        platform: &Object,
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let mut cluster = self.cluster();
        let applications = cluster.addons()?.applications();
        if applications.is_empty() {
            let fingerprint = addons::validate(platform, |_| None)?;
            effects.next()?;
            cluster.addons()?.apply(platform, fingerprint, now);
        }
        Ok(TaskOutput::Applications(applications))
    }

    pub(super) fn delete_addon(
        &mut self,
        objects: &[DeletionTarget],
        now: Monotonic,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        for target in objects {
            effects.next()?;
            self.cluster().addons()?.delete(target, now);
        }
        Ok(TaskOutput::Plain)
    }

    pub(super) fn write_secrets(
        &mut self,
        secrets: &BootstrapSecrets,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let hcloud = [&secrets.hcloud_token];
        let s3 = [&secrets.s3.access_key, &secrets.s3.secret_key];
        // The agent writes the same values again at each reapply.
        self.open_new(hcloud.into_iter().chain(s3));
        let hcloud = self.secret_hash(&hcloud)?;
        let s3 = self.secret_hash(&s3)?;
        let mut cluster = self.cluster();
        for (name, content) in [
            ("kube-system/hcloud", hcloud),
            ("kube-system/pbx-etcd-s3", s3),
        ] {
            effects.next()?;
            cluster.write_secret(name, content)?;
        }
        Ok(TaskOutput::Plain)
    }

    /// The hash of a Secret that consists of these values.
    pub(super) fn secret_hash(&self, sealed: &[&Sealed]) -> Result<Sha256Hex, TaskError> {
        let mut hash = Sha256::new();
        for sealed in sealed {
            let secret = self
                .open_one(sealed)
                .ok_or("a cluster secret cannot be decrypted")?;
            hash.update(secret.expose());
        }
        Ok(Sha256Hex::of(&hash.finalize()))
    }

    /// Whether an add-on has a first-start manifest: `pbx-<name>.yaml`.
    pub(super) fn has_first_manifest(&self, addon: &AddonName) -> bool {
        let mut manifests = self.bootstrap.iter().flat_map(|it| &it.manifests);
        manifests.any(|(name, _)| name == addon)
    }
}
