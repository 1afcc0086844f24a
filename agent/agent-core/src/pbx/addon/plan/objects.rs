//! Selects the objects of an add-on that are applied or deleted next, and records them first.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::id::AddonName;
use protocol::pbx::sync::DesiredState;
use serde_json::{Map, Value};

use super::{Round, record_mut, record_of, spec};
use crate::pbx::addon::chart;
use crate::pbx::addon::object::{Content, NAMESPACE, Object, ObjectId, ObjectKind, labels_of};
use crate::pbx::addon::observed::{ApplyDigest, ObjectRecord};
use crate::pbx::addon::render::{RenderError, render_template};
use crate::pbx::addon::table::Comparison;
use crate::pbx::host::task::DeletionTarget;
use crate::pbx::release::manifest::{ManifestError, check_template_engine};
use crate::pbx::state::shared::Shared;

/// The maximum number of add-on records.
const ADDON_RECORDS_MAX: usize = 128;
/// The maximum number of object records per add-on.
const OBJECT_RECORDS_MAX: usize = 64;
/// Defaults for a HelmChart whose template omits them. With helm-controller's own defaults (1000
/// retries, no timeout) a chart never fails.
const BACK_OFF_LIMIT: u64 = 5;
const TIMEOUT: &str = "10m";

/// Why an add-on's objects must not be applied.
#[derive(Debug, thiserror::Error)]
enum InvalidAddon {
    #[error("the release has no manifest")]
    NoManifest,
    #[error("the release has no such add-on")]
    NotInRelease,
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Render(#[from] RenderError),
    #[error("the template no longer contains {id}; the object is kept")]
    ObjectDropped { id: ObjectId },
    #[error("{id} belongs to add-on {owner}")]
    OtherOwner { id: ObjectId, owner: AddonName },
    #[error("its template moves {id} from API group {old} to {new}; it is kept where it is")]
    ApiGroupChanged {
        id: ObjectId,
        old: String,
        new: String,
    },
    #[error(
        "its template moves the release of {id} from namespace {old} to {new}; it is kept where it is"
    )]
    NamespaceChanged {
        id: ObjectId,
        old: String,
        new: String,
    },
}

impl Round {
    /// Renders an add-on's desired objects and compares them with the cluster.
    pub(super) fn compare(
        &mut self,
        shared: &Shared,
        desired: &DesiredState,
        name: &AddonName,
    ) -> Comparison {
        self.defers_platform = false;
        self.objects = match self.render_objects(shared, desired, name) {
            Ok(objects) => objects,
            Err(error) => return Comparison::Invalid(error.to_string()),
        };
        if self.is_up_to_date(shared, name, &self.objects) {
            return Comparison::Same;
        }
        let has_kind = |kind| self.objects.iter().any(|object| object.id.kind() == kind);
        if has_kind(ObjectKind::Platform) && has_kind(ObjectKind::HelmChart) {
            return self.select_stage(shared, name);
        }
        Comparison::Differs
    }

    /// Selects the objects to apply now, of an add-on that differs and has both charts and a
    /// Platform. Before the charts are deployed, the API server may reject even a dry run of the
    /// Platform, because they can bring or change its definition.
    fn select_stage(&mut self, shared: &Shared, name: &AddonName) -> Comparison {
        let (platforms, others): (Vec<_>, Vec<_>) = std::mem::take(&mut self.objects)
            .into_iter()
            .partition(|object| object.id.kind() == ObjectKind::Platform);
        if !self.is_up_to_date(shared, name, &others) {
            self.defers_platform = !self.is_up_to_date(shared, name, &platforms);
            self.objects = others;
            return Comparison::Differs;
        }
        if self.cluster_state(shared, name).is_installing {
            return Comparison::PlatformWaits;
        }
        self.objects = platforms;
        Comparison::Differs
    }

    fn render_objects(
        &self,
        shared: &Shared,
        desired: &DesiredState,
        name: &AddonName,
    ) -> Result<Vec<Object>, InvalidAddon> {
        let Some(manifest) = &self.manifest else {
            return Err(InvalidAddon::NoManifest);
        };
        // rule WIRE-5: only the add-ons fail, not the whole document.
        check_template_engine(manifest)?;
        let (Some(template), Some(spec)) = (self.template(name), spec(desired, name)) else {
            return Err(InvalidAddon::NotInRelease);
        };
        let cluster = &shared.facts.config.cluster_id;
        let mut objects = render_template(cluster, manifest, template, Some(spec))?;
        for object in &mut objects {
            self.check_ownership(shared, name, object)?;
            self.set_failure_handling(shared, name, object);
        }
        chart::adapt(&mut objects, self.observed.offers_retry);
        let mut owned = self
            .objects_of(shared, name)
            .filter(|(observed, _)| !observed.is_deleting);
        if let Some((dropped, _)) =
            owned.find(|(observed, _)| !objects.iter().any(|it| it.id == observed.id))
        {
            return Err(InvalidAddon::ObjectDropped {
                id: dropped.id.clone(),
            });
        }
        Ok(objects)
    }

    /// Fails if the object belongs to another add-on, or if it would move to another API group or
    /// its release to another namespace.
    fn check_ownership(
        &self,
        shared: &Shared,
        name: &AddonName,
        object: &Object,
    ) -> Result<(), InvalidAddon> {
        let id = &object.id;
        let mut others = shared
            .journal
            .addons
            .iter()
            .filter(|record| record.name != *name);
        let owner = others.find(|other| {
            let mut theirs = self.objects_of(shared, &other.name);
            theirs.any(|(observed, _)| observed.id == *id)
        });
        if let Some(owner) = owner {
            return Err(InvalidAddon::OtherOwner {
                id: id.clone(),
                owner: owner.name.clone(),
            });
        }
        let mut owned = self.objects_of(shared, name);
        let existing = owned.find(|(observed, _)| observed.id == *id);
        if let Some((observed, _)) = existing
            && observed.id.api_group() != id.api_group()
        {
            return Err(InvalidAddon::ApiGroupChanged {
                id: id.clone(),
                old: observed.id.api_group().to_owned(),
                new: id.api_group().to_owned(),
            });
        }
        let old_namespace = existing.and_then(|(_, record)| record.release_namespace.as_deref());
        // An empty `targetNamespace` means the chart's own.
        let old_namespace = old_namespace.map(|it| if it.is_empty() { NAMESPACE } else { it });
        match (old_namespace, object.release_namespace()) {
            (Some(old), Some(new)) if old != new => Err(InvalidAddon::NamespaceChanged {
                id: id.clone(),
                old: old.to_owned(),
                new: new.to_owned(),
            }),
            _ => Ok(()),
        }
    }

    /// Sets a HelmChart's failure handling, so that a failure neither uninstalls a running release
    /// nor retries forever. `reinstall` is used only if helm-controller lacks `retry` and the
    /// release was never deployed.
    fn set_failure_handling(&self, shared: &Shared, name: &AddonName, object: &mut Object) {
        if object.id.kind() != ObjectKind::HelmChart {
            return;
        }
        let mut owned = self.objects_of(shared, name);
        let was_deployed = owned.any(|(observed, record)| {
            observed.id == object.id && (record.was_deployed || observed.status.is_deployed())
        });
        let Content::Spec(spec) = &mut object.content else {
            return;
        };
        let policy = match (self.observed.offers_retry, was_deployed) {
            (true, _) => "retry",
            (false, true) => "abort",
            (false, false) => "reinstall",
        };
        spec.insert("failurePolicy".to_owned(), policy.into());
        spec.entry("backOffLimit").or_insert(BACK_OFF_LIMIT.into());
        spec.entry("timeout").or_insert(TIMEOUT.into());
    }

    /// Whether every object is unchanged since it was applied, and renders the same as it did then.
    fn is_up_to_date(&self, shared: &Shared, name: &AddonName, objects: &[Object]) -> bool {
        let record = record_of(shared, name);
        let deployments = self.template(name).and_then(|it| it.health.as_ref());
        let deployments = deployments.map_or(&[][..], |health| &health.deployments);
        let has_none = objects.is_empty() && deployments.is_empty();
        record.map_or(has_none, |record| record.deployments == deployments)
            && objects.iter().all(|object| {
                let mut owned = self.objects_of(shared, name);
                let Some((observed, record)) = owned.find(|(observed, _)| observed.id == object.id)
                else {
                    return false;
                };
                observed.addon == name.as_str()
                    && record.form
                        == Some(ApplyDigest::of(object, &observed.uid, observed.fingerprint))
            })
    }

    /// Records the names of the objects that are about to be applied.
    pub(super) fn record_intent(
        &self,
        shared: &mut Shared,
        desired: &DesiredState,
        name: &AddonName,
    ) {
        let deployments = self.template(name).and_then(|it| it.health.as_ref());
        let deployments = deployments.map_or_else(Vec::new, |health| health.deployments.clone());
        let deployed: Vec<ObjectId> = self
            .objects_of(shared, name)
            .filter(|(observed, _)| observed.status.is_deployed())
            .map(|(observed, _)| observed.id.clone())
            .collect();
        let existing: Vec<ObjectId> = self
            .objects_of(shared, name)
            .map(|(observed, _)| observed.id.clone())
            .collect();

        self.evict_old_record(shared, desired, name);
        let record = record_mut(shared, name);
        record.deployments = deployments;
        for object in &self.objects {
            let index = record
                .objects
                .iter()
                .position(|record| record.id == object.id);
            let mut entry = match index {
                Some(index) => record.objects.remove(index),
                None => ObjectRecord {
                    id: object.id.clone(),
                    form: None,
                    release_namespace: None,
                    was_deployed: false,
                },
            };
            entry.release_namespace = object.release_namespace().map(str::to_owned);
            entry.was_deployed |= deployed.contains(&entry.id);
            record.objects.push(entry);
        }

        // Evict the oldest records, which come first, of objects that no longer exist.
        while record.objects.len() > OBJECT_RECORDS_MAX {
            let is_obsolete = |record: &ObjectRecord| {
                !existing.contains(&record.id) && !self.objects.iter().any(|it| it.id == record.id)
            };
            match record.objects.iter().position(is_obsolete) {
                Some(index) => drop(record.objects.remove(index)),
                None => break,
            }
        }
        record.objects.shrink_to_fit();
    }

    /// Enforces the limit on add-on records by evicting the oldest that is in neither the document
    /// nor the cluster.
    fn evict_old_record(&self, shared: &mut Shared, desired: &DesiredState, name: &AddonName) {
        let addons = &shared.journal.addons;
        if addons.len() < ADDON_RECORDS_MAX || record_of(shared, name).is_some() {
            return;
        }
        let obsolete = addons.iter().position(|record| {
            spec(desired, &record.name).is_none() && !self.is_present(shared, &record.name)
        });
        if let Some(index) = obsolete {
            Arc::make_mut(&mut shared.journal.change().addons).remove(index);
        }
    }

    /// Returns a version of the cluster's Platform that installs nothing (ADD-15).
    pub(super) fn empty_platform(&self, shared: &Shared, name: &AddonName) -> Option<Object> {
        let mut owned = self.objects_of(shared, name);
        let (platform, _) =
            owned.find(|(observed, _)| observed.id.kind() == ObjectKind::Platform)?;
        let mut spec = Map::new();
        spec.insert("components".to_owned(), Value::Array(Vec::new()));
        Some(Object {
            id: platform.id.clone(),
            labels: labels_of(name).into(),
            annotations: BTreeMap::new(),
            content: Content::Spec(spec),
        })
    }

    /// The add-on's objects to delete now, each with its observed UID: those of the last kind in
    /// the order of installation.
    pub(super) fn deletion_targets<'a>(
        &'a self,
        shared: &'a Shared,
        name: &'a AddonName,
    ) -> impl Iterator<Item = DeletionTarget> + 'a {
        let last_kind = self
            .objects_of(shared, name)
            .map(|(observed, _)| observed.id.kind())
            .max_by_key(|kind| kind.install_order());
        let owned = self.objects_of(shared, name).filter(move |(observed, _)| {
            !observed.is_deleting && Some(observed.id.kind()) == last_kind
        });
        owned.map(|(observed, _)| DeletionTarget {
            id: observed.id.clone(),
            uid: observed.uid.clone(),
        })
    }
}
