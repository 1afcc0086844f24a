//! Reads, applies and deletes the objects of add-ons.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use agent_core::pbx::TaskOutput;
use agent_core::pbx::addon::object::{
    ADDON_LABEL, Content, MANAGED_LABEL, Object, ObjectId, ObjectKind, PLATFORM_ADDON,
};
use agent_core::pbx::addon::observed::{
    AddonQuery, AppliedObject, ObservedAddons, ObservedObject, Release, Status,
};
use agent_core::pbx::task::DeletionTarget;
use agent_drive::crash_point;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kube::api::DynamicObject;
use kube::{Api, ResourceExt as _};
use protocol::id::AddonName;
use protocol::pbx::release::DeploymentRef;
use protocol::seal::{Sealed, Secret};
use serde_json::json;

use super::health::is_rolled_out;
use super::helm::{Revision, chart_status, release_of};
use super::managed::{applied_at, fingerprint, object_with_id, resource};
use super::platform_removal::{Removal, installs_nothing};
use super::secret_values::{addon_secret_name, values_of_secret};
use super::{ApiError, Cluster, KUBE_SYSTEM, Result, uid};
use crate::host::support::now;
use crate::redact::Redactor;

impl Cluster {
    /// Reads everything that the add-on planner needs.
    pub(in crate::host) async fn inspect_addons(&self, query: &AddonQuery) -> Result<TaskOutput> {
        let mut objects = self.addon_objects().await?;
        let platform = Box::pin(self.inspect_platform()).await;
        objects.extend(platform.platforms);
        let jobs = self.list(&self.namespaced(KUBE_SYSTEM).await?, "").await?;
        let revisions = self.revisions().await?;
        let mut observed: Vec<ObservedObject> = objects
            .iter()
            .map(|(id, object)| {
                let status = match id.kind() {
                    ObjectKind::HelmChartConfig | ObjectKind::Secret => Status::None,
                    ObjectKind::HelmChart => chart_status(object, &jobs, &revisions, now()),
                    ObjectKind::Platform => platform_status(id, object, &objects),
                };
                observed_object(id, object, status)
            })
            .collect();
        observed.sort_by(|a, b| a.id.cmp(&b.id));
        let are_applications_deleting = platform.applications.are_being_deleted();
        let addons = Box::new(ObservedAddons {
            objects: observed,
            unavailable: self.unavailable(&query.deployments).await?,
            releases: self.orphaned(&query.releases, &revisions).await?,
            applications: platform.applications.names,
            offers_retry: self.offers_retry().await?,
        });
        Ok(match platform.failure {
            None if are_applications_deleting => TaskOutput::ApplicationsDeleting(addons),
            None => TaskOutput::AddonsSeen(addons),
            Some(failure) => TaskOutput::AddonsPartlySeen(addons, failure),
        })
    }

    /// Reads only these charts and the query's Deployments, and supervises the charts' Jobs with
    /// the same reads (ADD-12). The second result is that of the supervision.
    pub(in crate::host) async fn check_charts(
        &self,
        charts: &[ObjectId],
        query: &AddonQuery,
    ) -> Result<(ObservedAddons, Result<()>)> {
        let api = self.api_of(ObjectKind::HelmChart).await?;
        let revisions = if charts.is_empty() {
            Vec::new()
        } else {
            self.revisions().await?
        };
        let mut observed = ObservedAddons::default();
        let mut supervision = Ok(());
        for id in charts {
            let Some(chart) = self.find(&api, id.name()).await? else {
                continue;
            };
            let job = self.job_of(&chart).await?;
            let status = chart_status(&chart, job.as_slice(), &revisions, now());
            observed.objects.push(observed_object(id, &chart, status));
            if applied_at(&chart).is_some() {
                let supervised = self.supervise(&chart, job.as_ref(), &revisions).await;
                supervision = supervision.and(supervised);
            }
        }
        self.has_checked_charts.store(true, Relaxed);
        observed.unavailable = self.unavailable(&query.deployments).await?;
        Ok((observed, supervision))
    }

    async fn unavailable(&self, deployments: &[DeploymentRef]) -> Result<Vec<DeploymentRef>> {
        let mut unavailable = Vec::new();
        for deployment in deployments {
            let api = self.namespaced(&deployment.namespace).await?;
            let current = self.find(&api, &deployment.name).await?;
            if !current.as_ref().is_some_and(is_rolled_out) {
                unavailable.push(deployment.clone());
            }
        }
        Ok(unavailable)
    }

    /// Uses no label selector, so that an object is still found after its labels were removed by
    /// hand.
    async fn addon_objects(&self) -> Result<Vec<(ObjectId, DynamicObject)>> {
        let mut objects = Vec::new();
        for kind in [
            ObjectKind::HelmChart,
            ObjectKind::HelmChartConfig,
            ObjectKind::Secret,
        ] {
            let api = self.api_of(kind).await?;
            if kind == ObjectKind::Secret {
                let names = self
                    .list_metadata(&api, "")
                    .await?
                    .into_iter()
                    .filter_map(|it| it.name);
                for id in names.filter_map(|name| ObjectId::new(kind, &name).ok()) {
                    objects.extend(self.find(&api, id.name()).await?.map(|secret| (id, secret)));
                }
                continue;
            }
            for object in self.list(&api, "").await? {
                let (key, value) = MANAGED_LABEL;
                let is_labelled = object.labels().get(key).is_some_and(|it| it == value);
                if (is_labelled || applied_at(&object).is_some())
                    && let Ok(id) = ObjectId::new(kind, &object.name_any())
                {
                    objects.push((id, object));
                }
            }
        }
        Ok(objects)
    }

    /// The installed releases without a HelmChart that are among `queried`, or whose uninstall did
    /// not finish.
    async fn orphaned(&self, queried: &[Release], revisions: &[Revision]) -> Result<Vec<Release>> {
        let mut installed: BTreeSet<Release> = revisions
            .iter()
            .filter(|it| it.status == "uninstalling" || queried.contains(&it.release))
            .map(|it| it.release.clone())
            .collect();
        if !installed.is_empty() {
            let charts = self
                .list(
                    &Api::all_with(self.client().await?, &resource(ObjectKind::HelmChart)),
                    "",
                )
                .await?;
            installed.retain(|release| !charts.iter().any(|chart| release_of(chart) == *release));
        }
        Ok(installed.into_iter().collect())
    }

    /// Applies an add-on's objects after a dry run of all of them, so that a rejected object
    /// changes nothing (ADD-4).
    pub(in crate::host) async fn apply_addon(
        &self,
        objects: &[Object],
        open: impl Fn(&Sealed) -> Option<Secret>,
    ) -> Result<Vec<AppliedObject>> {
        let mut desired = Vec::new();
        for object in objects {
            let kind = object.id.kind();
            let mut dynamic = to_dynamic(object, &open)?;
            // A new leader cannot know that a failing release once ran, and `reinstall` would
            // uninstall it.
            if dynamic.data["spec"]["failurePolicy"] == "reinstall"
                && self
                    .revisions()
                    .await?
                    .iter()
                    .any(|it| it.release.name == object.id.name() && it.status == "deployed")
            {
                dynamic.data["spec"]["failurePolicy"] = "abort".into();
            }
            self.redact_error(&dynamic, self.validate(kind, &dynamic).await)
                .await?;
            desired.push((kind, dynamic));
        }
        // A chart that precedes its values would be installed without them, and then upgraded.
        let mut order: Vec<_> = desired.iter().enumerate().collect();
        order.sort_by_key(|(_, (kind, _))| kind.install_order());
        let mut applied = BTreeMap::new();
        for (index, (kind, object)) in order {
            let object = self
                .redact_error(object, self.overwrite(*kind, object).await)
                .await?;
            crash_point!("addon.applied");
            if *kind == ObjectKind::HelmChart {
                self.chart_applied_at.store(now().as_second(), Relaxed);
            }
            let uid = uid(&object);
            let fingerprint = fingerprint(&object);
            applied.insert(index, AppliedObject { uid, fingerprint });
        }
        Ok(applied.into_values().collect())
    }

    /// Applies a Platform that installs nothing, unless applications exist. Returns those (ADD-15).
    pub(in crate::host) async fn empty_platform(&self, platform: &Object) -> Result<Vec<String>> {
        let applications = self.applications(&self.discover().await?).await?.names;
        if applications.is_empty() {
            self.overwrite(platform.id.kind(), &to_dynamic(platform, |_| None)?)
                .await?;
        }
        Ok(applications)
    }

    /// Deletes an add-on's objects, except those that have been replaced (ADD-5).
    pub(in crate::host) async fn delete_addon(
        &self,
        addon: &AddonName,
        targets: &[DeletionTarget],
    ) -> Result<()> {
        if addon.as_str() == PLATFORM_ADDON {
            Box::pin(self.ensure_platform_is_removable(targets)).await?;
        }
        for DeletionTarget { id, uid } in targets {
            let object = object_with_id(id);
            let api = self.api_to_change(id.kind(), &object).await?;
            self.redact_error(&object, self.delete(&api, id.name(), uid).await)
                .await?;
            crash_point!("addon.deleted");
        }
        Ok(())
    }
}

fn observed_object(id: &ObjectId, object: &DynamicObject, status: Status) -> ObservedObject {
    let addon = object.labels().get(ADDON_LABEL);
    ObservedObject {
        id: id.clone(),
        addon: addon.cloned().unwrap_or_default(),
        is_applied: applied_at(object).is_some(),
        uid: uid(object),
        fingerprint: fingerprint(object),
        is_deleting: object.metadata.deletion_timestamp.is_some(),
        status,
    }
}

fn to_dynamic(object: &Object, open: impl Fn(&Sealed) -> Option<Secret>) -> Result<DynamicObject> {
    let content = match &object.content {
        Content::Spec(spec) => json!({"spec": spec}),
        Content::Secret { kind, data } => {
            let mut content = json!({"type": kind});
            for (key, text) in data {
                let plaintext = text.open(&open).map_err(|reason| {
                    ApiError::Undecryptable(format!("{key} of {}: {reason}", object.id))
                })?;
                content["data"][key] = BASE64.encode(plaintext.expose()).into();
            }
            content
        }
    };
    let mut dynamic = object_with_id(&object.id).data(content);
    dynamic.labels_mut().clone_from(&object.labels);
    dynamic.annotations_mut().clone_from(&object.annotations);
    Ok(dynamic)
}

/// The message of a custom resource's condition, if it has this status.
pub(super) fn condition(object: &DynamicObject, kind: &str, status: &str) -> Option<String> {
    let conditions = object.data["status"]["conditions"].as_array()?;
    let matching = conditions
        .iter()
        .find(|it| it["type"] == kind && it["status"] == status)?;
    Some(matching["message"].as_str().unwrap_or_default().to_owned())
}

fn platform_status(
    id: &ObjectId,
    platform: &DynamicObject,
    objects: &[(ObjectId, DynamicObject)],
) -> Status {
    let own_secret = addon_secret_name(platform);
    let secrets = objects.iter().filter(|(id, _)| {
        id.kind() == ObjectKind::Secret && Some(id.name()) == own_secret.as_deref()
    });
    let values = secrets.flat_map(|(_, secret)| values_of_secret(secret));
    let removal = Removal::of(platform);
    Status::Platform {
        is_empty: installs_nothing(platform),
        is_cleared: removal == Removal::Cleared,
        refuses: removal.obstacle(id, |message| Redactor::new(values).redact(message)),
    }
}
