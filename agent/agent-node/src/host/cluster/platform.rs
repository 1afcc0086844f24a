//! Finds the Platform and its applications in any API group, and guards each change to the Platform
//! (ADD-15, ADD-17).
//!
//! Other products also have a kind named `Platform`, so only one with the add-on's labels is ever
//! changed.

use agent_core::pbx::PlatformLookupFailure;
use agent_core::pbx::addon::object::{
    ADDON_LABEL, MANAGED_LABEL, ObjectId, ObjectKind, PLATFORM_ADDON,
};
use agent_core::pbx::task::DeletionTarget;
use kube::api::{ApiResource, DynamicObject, ListParams};
use kube::{Api, ResourceExt as _};

use super::discovery::Discovery;
use super::managed::{own_apply, resource_of};
use super::platform_removal::Removal;
use super::{ApiError, Cluster, Result, qualified_name, with_probe_timeout};

const PLATFORM: &str = ObjectKind::Platform.name();
const APPLICATION: &str = "SaaSApplication";

#[derive(Default)]
pub(super) struct PlatformState {
    /// Those that have the add-on's labels, or that an agent has applied.
    pub(super) platforms: Vec<(ObjectId, DynamicObject)>,
    pub(super) applications: Applications,
    pub(super) failure: Option<PlatformLookupFailure>,
}

#[derive(Default)]
pub(super) struct Applications {
    /// As `namespace/name`.
    pub(super) names: Vec<String>,
    /// How many of them wait for their finalizers.
    deleting: usize,
}

impl Applications {
    pub(super) fn are_being_deleted(&self) -> bool {
        self.deleting > 0 && self.deleting == self.names.len()
    }
}

impl Cluster {
    /// A failure is part of the result, because it must not hold up other add-ons.
    pub(super) async fn inspect_platform(&self) -> PlatformState {
        let mut state = PlatformState::default();
        let mut may_hide_platform = true;
        let mut unavailable_groups = Vec::new();
        let read: Result<()> = async {
            let discovery = self.discover().await?;
            unavailable_groups = discovery.unavailable_groups();
            state.platforms = self.platforms(&discovery).await?;
            may_hide_platform = false;
            state.applications = self.applications(&discovery).await?;
            Ok(())
        }
        .await;
        state.failure = read.err().map(|error| PlatformLookupFailure {
            cause: error.summary(),
            may_hide_platform,
            unavailable_groups,
        });
        state
    }

    async fn platforms(&self, discovery: &Discovery) -> Result<Vec<(ObjectId, DynamicObject)>> {
        let mut platforms: Vec<(ObjectId, DynamicObject)> = Vec::new();
        let kinds = discovery.preferred_versions(PLATFORM);
        for kind in kinds.into_iter().filter(|kind| !kind.is_namespaced) {
            for listed in self.list_everywhere(&kind.resource).await? {
                let applied = own_apply(&listed).and_then(|entry| entry.api_version.as_ref());
                if applied.is_none() && !has_own_labels(&listed) {
                    continue;
                }
                // Another version can have another schema than the template's.
                let version = discovery
                    .all_versions(PLATFORM)
                    .into_iter()
                    .find(|it| Some(&it.resource.api_version) == applied);
                let resource = &version.unwrap_or(kind).resource;
                let Some(id) = ObjectId::platform(&resource.api_version, &listed.name_any()) else {
                    continue;
                };
                if platforms.iter().any(|(other, _)| *other == id) {
                    return Err(ApiError::AmbiguousPlatform(listed.name_any()));
                }
                let api = Api::all_with(self.client().await?, resource);
                let object = with_probe_timeout(self.find(&api, id.name())).await?;
                platforms.extend(object.map(|object| (id, object)));
            }
        }
        Ok(platforms)
    }

    /// The applications of every API group. Fails unless the list is complete.
    pub(super) async fn applications(&self, discovery: &Discovery) -> Result<Applications> {
        if !discovery.unavailable.is_empty() {
            return Err(ApiError::Undiscovered(discovery.unavailable.join(", ")));
        }
        let mut applications = Applications::default();
        for kind in discovery.preferred_versions(APPLICATION) {
            for application in self.list_everywhere(&kind.resource).await? {
                applications.deleting +=
                    usize::from(application.metadata.deletion_timestamp.is_some());
                applications.names.push(if kind.is_namespaced {
                    qualified_name(&application)
                } else {
                    application.name_any()
                });
            }
        }
        Ok(applications)
    }

    /// Unlike `list`, fails on a 404: the objects may have moved to another version since the
    /// discovery.
    async fn list_everywhere(&self, resource: &ApiResource) -> Result<Vec<DynamicObject>> {
        let api = Api::<DynamicObject>::all_with(self.client().await?, resource);
        // A broken conversion webhook, even of an unrelated kind, would otherwise use up the time
        // of all add-ons.
        let list =
            with_probe_timeout(async { self.checked(api.list(&ListParams::default()).await) })
                .await;
        list.map(|list| list.items)
            .map_err(|error| ApiError::Unlisted {
                resource: format!("{}.{}", resource.plural, resource.group),
                cause: error.summary(),
            })
    }

    /// The API through which to write or delete `platform`. Fails if one of its name exists without
    /// the add-on's labels.
    pub(super) async fn platform_api(
        &self,
        platform: &DynamicObject,
    ) -> Result<Api<DynamicObject>> {
        let mut resource = resource_of(platform);
        let discovery = self.discover().await?;
        let mut versions = discovery.all_versions(PLATFORM);
        versions.retain(|it| it.resource.group == resource.group);
        match versions
            .iter()
            .find(|it| it.resource.version == resource.version && !it.is_namespaced)
        {
            Some(served) => resource.plural.clone_from(&served.resource.plural),
            // The request shows whether the definition is missing, or only too new for the
            // discovery.
            None if versions.is_empty() => {}
            None => return Err(ApiError::UnservedPlatform(resource.api_version)),
        }
        let api = Api::all_with(self.client().await?, &resource);
        match self.find(&api, &platform.name_any()).await? {
            Some(live) if !has_own_labels(&live) => Err(ApiError::ForeignPlatform(live.name_any())),
            _ => Ok(api),
        }
    }

    /// Checks once more, directly before the add-on's objects are deleted, that nothing depends on
    /// them. The uninstall of a chart can delete the Platform's definition, and with it a Platform
    /// that is not among the `targets`.
    pub(super) async fn ensure_platform_is_removable(
        &self,
        targets: &[DeletionTarget],
    ) -> Result<()> {
        let discovery = self.discover().await?;
        if let Some(application) = self.applications(&discovery).await?.names.pop() {
            return Err(ApiError::ApplicationExists(application));
        }
        for (id, live) in self.platforms(&discovery).await? {
            if !has_own_labels(&live) {
                return Err(ApiError::ForeignPlatform(id.name().to_owned()));
            }
            let is_target = targets.iter().any(|target| target.id == id);
            if !is_target || Removal::of(&live) != Removal::Cleared {
                return Err(ApiError::PlatformRemains(id.name().to_owned()));
            }
        }
        Ok(())
    }
}

fn has_own_labels(platform: &DynamicObject) -> bool {
    [MANAGED_LABEL, (ADDON_LABEL, PLATFORM_ADDON)]
        .into_iter()
        .all(|(key, value)| platform.labels().get(key).is_some_and(|it| it == value))
}
