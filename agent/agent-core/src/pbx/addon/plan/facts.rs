//! Gathers the inputs of the decision table from the document, the release and the observed
//! cluster.

use protocol::id::AddonName;
use protocol::pbx::release::AddonTemplate;
use protocol::pbx::sync::{AddonState, DesiredState};

use super::{ActionResult, AddonReconciler, Round, is_enabled, record_of};
use crate::pbx::addon::object::{ObjectKind, PLATFORM_ADDON};
use crate::pbx::addon::observed::{AddonRecord, ObjectRecord, ObservedObject, Release, Status};
use crate::pbx::addon::order::Requirements;
use crate::pbx::addon::table::{
    ClusterState, Comparison, Facts, Platform, RelatedAddon, ReleaseFailure,
};
use crate::pbx::state::shared::Shared;

impl Round {
    pub(super) fn addons(&self) -> &[AddonTemplate] {
        self.manifest
            .as_ref()
            .map_or(&[], |manifest| &manifest.addons)
    }

    pub(super) fn template(&self, name: &AddonName) -> Option<&AddonTemplate> {
        self.addons().iter().find(|addon| addon.name == *name)
    }

    pub(super) fn facts(
        &self,
        shared: &Shared,
        desired: &DesiredState,
        name: &AddonName,
        comparison: Comparison,
    ) -> Facts {
        let template = self.template(name);
        let mut entries = desired.addons.iter().filter(|addon| addon.name == *name);
        let is_enabled = is_enabled(desired, name);
        let related = |name: &AddonName| self.related_addon(shared, desired, name);
        let lists_conflict =
            |addon: &AddonTemplate| addon.name != *name && addon.conflicts.contains(name);
        let conflicts = template
            .into_iter()
            .flat_map(|template| &template.conflicts);
        let conflicts = conflicts.chain(
            self.addons()
                .iter()
                .filter(|it| lists_conflict(it))
                .map(|it| &it.name),
        );
        let requires_it =
            |addon: &&AddonTemplate| addon.name != *name && addon.requires.contains(name);
        Facts {
            is_enabled,
            is_duplicate: entries.nth(1).is_some(),
            is_in_release: template.is_some(),
            cycle: is_enabled
                .then(|| Requirements::new(self.addons()).cycle(name))
                .flatten(),
            requires: template
                .map_or_else(Vec::new, |it| it.requires.iter().map(related).collect()),
            conflicts: conflicts.map(related).collect(),
            required_by: self
                .addons()
                .iter()
                .filter(requires_it)
                .map(|it| related(&it.name))
                .collect(),
            cluster_state: self.cluster_state(shared, name),
            comparison,
            action_error: None,
        }
    }

    /// The facts after an action on the add-on.
    pub(super) fn facts_after(
        &self,
        shared: &Shared,
        desired: &DesiredState,
        name: &AddonName,
        action_result: ActionResult,
    ) -> Facts {
        let mut facts = self.facts(shared, desired, name, Comparison::Differs);
        let cluster_state = &mut facts.cluster_state;
        match action_result {
            ActionResult::Applied => {
                // A failed release stays failed: the apply may have changed nothing, and Helm has
                // not run yet.
                facts.comparison = if self.defers_platform {
                    Comparison::PlatformWaits
                } else {
                    Comparison::Same
                };
                cluster_state.is_installing = true;
                // A health check can pass only in an observation made after the change.
                cluster_state.is_healthy =
                    self.template(name).is_some_and(|it| it.health.is_none());
            }
            ActionResult::Emptied => {
                if let Some(platform) = &mut cluster_state.platform {
                    platform.is_empty = true;
                    platform.is_cleared = false;
                }
            }
            ActionResult::HasApplications(applications) => {
                if let Some(platform) = &mut cluster_state.platform {
                    platform.applications = applications;
                }
            }
            ActionResult::Deleted => cluster_state.has_deletable = false,
            ActionResult::Failed(error) => facts.action_error = Some(error),
        }
        facts
    }

    fn related_addon(
        &self,
        shared: &Shared,
        desired: &DesiredState,
        name: &AddonName,
    ) -> RelatedAddon {
        let state = self.states.iter().find(|state| state.name == *name);
        RelatedAddon {
            name: name.clone(),
            is_enabled: is_enabled(desired, name),
            is_present: self.applied.contains(name) || self.is_present(shared, name),
            is_applied: state.is_some_and(|state| state.state == AddonState::Applied),
        }
    }

    /// An add-on's objects: those that have its label or were applied by an agent, and whose name
    /// was recorded before they were applied (ADD-5).
    pub(super) fn objects_of<'a>(
        &'a self,
        shared: &'a Shared,
        name: &'a AddonName,
    ) -> impl Iterator<Item = (&'a ObservedObject, &'a ObjectRecord)> {
        let record = record_of(shared, name);
        let record = record.map_or(&[][..], |record| &record.objects);
        // Editing the labels manually does not change an object's owner. The names of add-on
        // Secrets are reserved.
        let is_relabelled = move |observed: &ObservedObject| {
            let others = shared.journal.addons.iter().filter(|it| it.name != *name);
            (observed.is_applied || observed.id.kind() == ObjectKind::Secret)
                && !others
                    .flat_map(|it| &it.objects)
                    .any(|it| it.id == observed.id)
        };
        let owned = self
            .observed
            .objects
            .iter()
            .filter(move |observed| observed.addon == name.as_str() || is_relabelled(observed));
        owned.filter_map(|observed| {
            Some((
                observed,
                record.iter().find(|record| record.id == observed.id)?,
            ))
        })
    }

    /// An add-on's releases that exist without a HelmChart.
    fn orphans_of(&self, shared: &Shared, name: &AddonName) -> impl Iterator<Item = Release> {
        let recorded = shared
            .journal
            .addons
            .iter()
            .filter(move |record| record.name == *name)
            .flat_map(AddonRecord::releases);
        let unrecorded = self
            .unrecorded
            .iter()
            .filter(move |(addon, _)| addon == name);
        recorded
            .chain(unrecorded.map(|(_, release)| release.clone()))
            .filter(|release| self.observed.releases.contains(release))
    }

    /// helm-controller removes a HelmChart when the uninstall Job completes, which it does even if
    /// Helm fails.
    pub(super) fn release_without_chart(
        &self,
        shared: &Shared,
        name: &AddonName,
    ) -> Option<Release> {
        let has_chart = |release: &Release| {
            let mut ids = self.observed.objects.iter().map(|it| &it.id);
            ids.any(|id| id.kind() == ObjectKind::HelmChart && id.name() == release.name)
        };
        self.orphans_of(shared, name).find(|it| !has_chart(it))
    }

    /// An unavailable API group can hide a Platform only if the recorded one is in that group. That
    /// of metrics-server is often unavailable.
    pub(super) fn may_miss_platform(&self, shared: &Shared, reconciler: &AddonReconciler) -> bool {
        let name = self
            .names
            .iter()
            .find(|name| name.as_str() == PLATFORM_ADDON);
        let (Some(failure), Some(name)) = (&self.lookup_failure, name) else {
            return false;
        };
        let is_in_unavailable_group = |object: &ObjectRecord| {
            let mut groups = failure.unavailable_groups.iter();
            object.id.kind() == ObjectKind::Platform && groups.any(|it| it == object.id.api_group())
        };
        let is_hidden = record_of(shared, name)
            .is_some_and(|record| record.objects.iter().any(is_in_unavailable_group));
        (failure.may_hide_platform || is_hidden) && !reconciler.found_nothing_of(name)
    }

    pub(super) fn is_present(&self, shared: &Shared, name: &AddonName) -> bool {
        (self.assumes_platform && name.as_str() == PLATFORM_ADDON)
            || self.objects_of(shared, name).next().is_some()
            || self.orphans_of(shared, name).next().is_some()
    }

    pub(super) fn cluster_state(&self, shared: &Shared, name: &AddonName) -> ClusterState {
        let mut cluster_state = ClusterState {
            is_present: self.is_present(shared, name),
            has_deletable: self.deletion_targets(shared, name).next().is_some(),
            is_healthy: self.is_healthy(shared, name),
            ..ClusterState::default()
        };
        if name.as_str() == PLATFORM_ADDON {
            cluster_state.lookup_error = self.lookup_failure.as_ref().map(|it| it.cause.clone());
            cluster_state.platform = Some(Platform {
                applications: self.observed.applications.clone(),
                are_applications_deleting: self.are_applications_deleting,
                removal_blocker: None,
                is_empty: true,
                is_cleared: true,
            });
        }

        if let Some(Release { name, namespace }) = self.release_without_chart(shared, name) {
            let cause = format!(
                "it remains after its HelmChart was deleted, for example because a pre-delete \
                 hook failed; switch the add-on on and off to try again, or run \
                 `helm uninstall --no-hooks -n {namespace} {name}`"
            );
            cluster_state.failed_uninstall = Some(ReleaseFailure {
                release: name,
                cause,
            });
        }

        for (observed, _) in self.objects_of(shared, name) {
            if observed.is_deleting {
                cluster_state.deleting = Some(observed.id.to_string());
            }
            cluster_state.is_installing |= observed.status.is_installing();
            match (&observed.status, &mut cluster_state.platform) {
                (
                    Status::Chart {
                        failed: Some(cause),
                        ..
                    },
                    _,
                ) => {
                    let failure = Some(ReleaseFailure {
                        release: observed.id.name().to_owned(),
                        cause: cause.clone(),
                    });
                    if observed.is_deleting {
                        cluster_state.failed_uninstall = failure;
                    } else {
                        cluster_state.failed_release = failure;
                    }
                }
                (
                    Status::Platform {
                        is_empty,
                        is_cleared,
                        refuses,
                    },
                    Some(platform),
                ) => {
                    platform.removal_blocker.clone_from(refuses);
                    platform.is_empty = *is_empty;
                    platform.is_cleared = *is_cleared;
                }
                _ => {}
            }
        }

        cluster_state
    }

    /// Whether an add-on's health check passes: the current version of each chart is deployed, and
    /// its Deployments were queried and are available.
    fn is_healthy(&self, shared: &Shared, name: &AddonName) -> bool {
        let Some(health) = self.template(name).and_then(|it| it.health.as_ref()) else {
            return true;
        };
        let record = record_of(shared, name);
        let were_queried = record.is_some_and(|record| record.deployments == health.deployments);
        let mut unavailable = health.deployments.iter();
        were_queried
            && !unavailable.any(|deployment| self.observed.unavailable.contains(deployment))
            && self
                .objects_of(shared, name)
                .all(|(observed, _)| !observed.status.is_installing())
    }
}
