//! The add-ons of a simulated cluster: Kubernetes objects with UIDs, the charts that
//! helm-controller installs asynchronously, and the Platform that Flux reconciles.
//!
//! There are no background controllers. Their progress is computed from the elapsed time whenever
//! the cluster is observed. As with Helm, a release's data, volumes and CRDs remain after it is
//! uninstalled.

use std::collections::BTreeSet;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher as _};
use std::sync::Arc;

use agent_core::pbx::addon::object::{
    ADDON_LABEL, Content, MANAGED_LABEL, NAMESPACE, Object, ObjectId, ObjectKind, SecretTextError,
};
use agent_core::pbx::addon::observed::{
    AddonQuery, AppliedObject, Fingerprint, ObservedAddons, ObservedObject, Release, Status,
};
use agent_core::pbx::task::{DeletionTarget, Uid};
use agent_core::time::Monotonic;
use litemap::LiteMap;
use protocol::hash::Sha256Hex;
use protocol::id::AddonName;
use protocol::pbx::release::DeploymentRef;
use protocol::seal::{Sealed, Secret};

/// The durations of add-on operations, in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddonCosts {
    /// The interval at which k3s scans its manifests.
    pub manifests_pass_ms: u64,
    /// A Helm job that installs or upgrades a chart.
    pub install_ms: u64,
    /// A Helm job that uninstalls a chart.
    pub uninstall_ms: u64,
    /// From the end of the installation until the chart's Deployments are available.
    pub rollout_ms: u64,
    /// The time that Flux takes to install or remove the Platform's components.
    pub flux_ms: u64,
}

impl Default for AddonCosts {
    /// Typical values for a small cluster.
    fn default() -> Self {
        Self {
            manifests_pass_ms: 15_000,
            install_ms: 12_000,
            uninstall_ms: 9_000,
            rollout_ms: 8_000,
            flux_ms: 20_000,
        }
    }
}

/// The add-on state in etcd.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Addons {
    objects: LiteMap<ObjectId, SimObject>,
    /// Every release that was ever installed, since its data, volumes and CRDs remain.
    releases: LiteMap<Release, Installed>,
    /// The `SaaSApplication` objects, as `namespace/name`.
    applications: BTreeSet<String>,
}

/// Add-on failures that a test can inject into a cluster.
#[derive(Debug, Clone, Default)]
pub struct Obstacles {
    /// Charts whose jobs fail.
    pub broken_charts: BTreeSet<String>,
    /// If set, the Platform rejects its removal with this message.
    pub platform_refuses: Option<String>,
    /// The namespace and name of each Deployment that never becomes available.
    pub unavailable: BTreeSet<(String, String)>,
    /// Whether the helm-controller lacks the `retry` failure policy and `forceConflicts`.
    pub is_old_controller: bool,
}

/// The state of a Helm release. The variant names are part of a snapshot's hash (see
/// [`Data`](crate::cluster::Data)), so renaming one changes the digest of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Installed {
    /// Helm's release Secret exists.
    There,
    /// As `There`, and its `pre-delete` hook fails.
    HookFails,
    /// The hook has failed. The HelmChart is gone, the workloads run, and nothing retries.
    Uninstalling,
    Gone,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct SimObject {
    uid: u64,
    is_managed: bool,
    addon: String,
    /// Whether an agent has applied the object.
    is_applied: bool,
    fingerprint: Fingerprint,
    changed_at: Monotonic,
    deleting_since: Option<Monotonic>,
    body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Body {
    Plain,
    Chart { release: Release, chart: String },
    Platform { is_empty: bool },
}

/// The fields of a HelmChart's `spec` that the API server knows. Strict validation rejects any
/// other.
const CHART_SPEC_FIELDS: [&str; 29] = [
    "authPassCredentials",
    "authSecret",
    "backOffLimit",
    "bootstrap",
    "chart",
    "chartContent",
    "createNamespace",
    "dockerRegistrySecret",
    "driver",
    "failurePolicy",
    "forceConflicts",
    "helmVersion",
    "insecureSkipTLSVerify",
    "jobImage",
    "plainHTTP",
    "podSecurityContext",
    "repo",
    "repoCA",
    "repoCAConfigMap",
    "securityContext",
    "serverSide",
    "set",
    "takeOwnership",
    "targetNamespace",
    "timeout",
    "values",
    "valuesContent",
    "valuesSecrets",
    "version",
];

/// The add-on part of the Kubernetes API.
#[derive(Debug)]
pub struct AddonsApi<'a> {
    pub(crate) addons: &'a mut Addons,
    pub(crate) obstacles: &'a Obstacles,
    pub(crate) uids: &'a mut u64,
}

/// Requests from an agent.
impl AddonsApi<'_> {
    /// Returns the current state of the managed objects and of the requested releases and
    /// Deployments.
    pub fn observe(
        &mut self,
        request: &AddonQuery,
        now: Monotonic,
        costs: &AddonCosts,
    ) -> ObservedAddons {
        let Self {
            addons, obstacles, ..
        } = self;
        let obstacles = *obstacles;
        addons.advance(now, costs, obstacles);

        let objects = addons
            .objects
            .iter()
            .filter(|(id, it)| it.is_managed || it.is_applied || id.kind() == ObjectKind::Secret);
        let to_observed = |(id, object): (&ObjectId, &SimObject)| ObservedObject {
            id: id.clone(),
            addon: object.addon.clone(),
            is_applied: object.is_applied,
            uid: uid(object.uid),
            fingerprint: object.fingerprint,
            is_deleting: object.deleting_since.is_some(),
            status: status(object, now, costs, obstacles),
        };

        let has_chart = |release: &Release| {
            addons.objects.values().any(|object| match &object.body {
                Body::Chart {
                    release: installed, ..
                } => installed.name == release.name,
                Body::Plain | Body::Platform { .. } => false,
            })
        };
        let orphaned = addons.releases.iter().filter(|(release, installed)| {
            let is_listed = match installed {
                Installed::There | Installed::HookFails => request.releases.contains(release),
                Installed::Uninstalling => true,
                Installed::Gone => false,
            };
            is_listed && !has_chart(release)
        });

        let is_down = |it: &&DeploymentRef| !addons.is_available(it, now, costs, obstacles);
        ObservedAddons {
            objects: objects.map(to_observed).collect(),
            releases: orphaned.map(|(release, _)| release.clone()).collect(),
            unavailable: request
                .deployments
                .iter()
                .filter(is_down)
                .cloned()
                .collect(),
            applications: addons.applications.iter().cloned().collect(),
            offers_retry: !obstacles.is_old_controller,
        }
    }

    /// The `SaaSApplication` objects.
    pub fn applications(&self) -> Vec<String> {
        self.addons.applications.iter().cloned().collect()
    }

    /// Applies an object that passed validation.
    pub fn apply(
        &mut self,
        object: &Object,
        fingerprint: Fingerprint,
        now: Monotonic,
    ) -> AppliedObject {
        let label = |key: &str| object.labels.get(key).map(String::as_str);
        let (managed_key, managed_value) = MANAGED_LABEL;
        let is_managed = label(managed_key) == Some(managed_value);
        let addon = label(ADDON_LABEL).unwrap_or_default().to_owned();
        let stored = self.write(&object.id, fingerprint, body(object), now);
        stored.is_managed = is_managed;
        stored.addon = addon;
        stored.is_applied = true;
        AppliedObject {
            uid: uid(stored.uid),
            fingerprint,
        }
    }

    /// Applies a first-start manifest as k3s does: resets the add-on's HelmChart to its initial
    /// content and keeps labels set by others.
    pub(crate) fn apply_first_manifest(
        &mut self,
        addon: &AddonName,
        content: Fingerprint,
        now: Monotonic,
    ) {
        let Ok(id) = ObjectId::new(ObjectKind::HelmChart, addon.as_str()) else {
            return;
        };
        let name = addon.to_string();
        let body = Body::Chart {
            release: Release {
                name: name.clone(),
                namespace: NAMESPACE.to_owned(),
            },
            chart: name,
        };
        self.write(&id, content, body, now).is_managed = true;
    }

    /// Creates or updates an object. Writing identical content changes nothing.
    fn write(
        &mut self,
        id: &ObjectId,
        fingerprint: Fingerprint,
        body: Body,
        now: Monotonic,
    ) -> &mut SimObject {
        if let Body::Chart { release, .. } = &body {
            self.addons
                .releases
                .insert(release.clone(), Installed::There);
        }
        let uids = &mut *self.uids;
        let stored = self.addons.objects.entry(id.clone()).or_insert_with(|| {
            *uids += 1;
            SimObject {
                uid: *uids,
                is_managed: false,
                addon: String::new(),
                is_applied: false,
                fingerprint,
                changed_at: now,
                deleting_since: None,
                body: body.clone(),
            }
        });
        if stored.fingerprint != fingerprint {
            stored.fingerprint = fingerprint;
            stored.body = body;
            stored.changed_at = now;
        }
        stored
    }

    /// Deletes an object if its UID still matches. A HelmChart remains until its controller has
    /// finished uninstalling.
    pub fn delete(&mut self, target: &DeletionTarget, now: Monotonic) {
        let objects = &mut self.addons.objects;
        let Some(object) = objects
            .get_mut(&target.id)
            .filter(|it| uid(it.uid) == target.uid)
        else {
            return;
        };
        match object.body {
            Body::Chart { .. } => {
                object.deleting_since.get_or_insert(now);
            }
            Body::Plain | Body::Platform { .. } => {
                objects.remove(&target.id);
            }
        }
    }
}

/// Manual changes, as made by a cluster administrator.
impl AddonsApi<'_> {
    /// Modifies an object if it exists.
    pub fn edit(&mut self, id: &ObjectId, now: Monotonic) {
        if let Some(object) = self.addons.objects.get_mut(id) {
            object.fingerprint.0 = !object.fingerprint.0;
            object.changed_at = now;
        }
    }

    pub fn delete_by_hand(&mut self, id: &ObjectId, now: Monotonic) {
        if let Some(uid) = self.addons.objects.get(id).map(|object| uid(object.uid)) {
            self.delete(
                &DeletionTarget {
                    id: id.clone(),
                    uid,
                },
                now,
            );
        }
    }

    /// Creates an object that has an add-on's labels but appears in no template.
    pub fn create_by_hand(&mut self, id: &ObjectId, addon: &AddonName, now: Monotonic) {
        let stored = self.write(id, Fingerprint(0), Body::Plain, now);
        stored.is_managed = true;
        stored.addon = addon.to_string();
    }

    /// Makes the `pre-delete` hook of an installed release fail, until its chart is applied again.
    pub fn break_pre_delete_hook(&mut self, release: &Release) {
        if let Some(installed @ Installed::There) = self.addons.releases.get_mut(release) {
            *installed = Installed::HookFails;
        }
    }

    /// Creates an application on the Platform.
    pub fn create_application(&mut self, name: &str) {
        self.addons.applications.insert(name.to_owned());
    }

    pub fn delete_application(&mut self, name: &str) {
        self.addons.applications.remove(name);
    }

    pub fn objects(&self) -> impl Iterator<Item = &ObjectId> {
        self.addons.objects.keys()
    }
}

impl Addons {
    /// Applies the controllers' progress up to `now`.
    fn advance(&mut self, now: Monotonic, costs: &AddonCosts, obstacles: &Obstacles) {
        let releases = &mut self.releases;
        self.objects.retain(|_, object| {
            let Some(since) = object.deleting_since else {
                return true;
            };
            let Body::Chart { release, chart } = &object.body else {
                return false;
            };
            if obstacles.broken_charts.contains(chart) {
                return true;
            }
            let is_job_complete = since.plus_ms(costs.uninstall_ms) <= now;
            // The Job completes even if Helm fails.
            if is_job_complete && let Some(installed) = releases.get_mut(release) {
                *installed = match installed {
                    Installed::HookFails | Installed::Uninstalling => Installed::Uninstalling,
                    Installed::There | Installed::Gone => Installed::Gone,
                };
            }
            !is_job_complete
        });
    }

    fn is_available(
        &self,
        deployment: &DeploymentRef,
        now: Monotonic,
        costs: &AddonCosts,
        obstacles: &Obstacles,
    ) -> bool {
        let DeploymentRef { namespace, name } = deployment;
        let key = (namespace.clone(), name.clone());
        let is_rolled_out = |object: &SimObject| match &object.body {
            Body::Chart { release, .. } => {
                let is_deployed = matches!(
                    status(object, now, costs, obstacles),
                    Status::Chart {
                        is_deployed: true,
                        ..
                    }
                );
                let rolled_out = costs.install_ms + costs.rollout_ms;
                release.namespace == *namespace
                    && is_deployed
                    && object.changed_at.plus_ms(rolled_out) <= now
            }
            Body::Plain | Body::Platform { .. } => false,
        };
        !obstacles.unavailable.contains(&key) && self.objects.values().any(is_rolled_out)
    }
}

fn uid(number: u64) -> Uid {
    Uid(format!("uid-{number}"))
}

fn status(object: &SimObject, now: Monotonic, costs: &AddonCosts, obstacles: &Obstacles) -> Status {
    match &object.body {
        Body::Plain => Status::None,
        Body::Chart { chart, release } => {
            let job_finished = object.changed_at.plus_ms(costs.install_ms) <= now;
            let is_broken = obstacles.broken_charts.contains(chart);
            Status::Chart {
                is_deployed: job_finished && !is_broken,
                // The uninstall Job of a broken chart does not fail.
                failed: (job_finished && is_broken && object.deleting_since.is_none())
                    .then(|| format!("the job of {chart} failed")),
                namespace: release.namespace.clone(),
            }
        }
        Body::Platform { is_empty } => {
            let is_reconciled = object.changed_at.plus_ms(costs.flux_ms) <= now;
            let rejection = obstacles.platform_refuses.clone();
            Status::Platform {
                is_empty: *is_empty,
                is_cleared: *is_empty && is_reconciled && rejection.is_none(),
                refuses: rejection,
            }
        }
    }
}

/// Why an object cannot be applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidObject {
    /// The message is that of the API server.
    #[error("{id}: .spec.{field}: field not declared in schema")]
    UnknownField { id: ObjectId, field: String },
    #[error("{id}: {key}: {error}")]
    Secret {
        id: ObjectId,
        key: String,
        error: SecretTextError,
    },
}

/// Validates an object strictly, decrypts its secrets and returns the fingerprint of the content.
pub(crate) fn validate(
    object: &Object,
    mut open: impl FnMut(&Sealed) -> Option<Arc<Secret>>,
) -> Result<Fingerprint, InvalidObject> {
    let content = match &object.content {
        Content::Spec(spec) => {
            let is_chart = object.id.kind() == ObjectKind::HelmChart;
            let is_unknown = |field: &&String| !CHART_SPEC_FIELDS.contains(&field.as_str());
            if is_chart && let Some(field) = spec.keys().find(is_unknown) {
                return Err(InvalidObject::UnknownField {
                    id: object.id.clone(),
                    field: field.clone(),
                });
            }
            serde_json::to_vec(spec).unwrap_or_default()
        }
        Content::Secret { kind, data } => {
            let mut content = kind.clone().into_bytes();
            for (key, text) in data {
                let text = text.open(&mut open);
                let text = text.map_err(|error| InvalidObject::Secret {
                    id: object.id.clone(),
                    key: key.clone(),
                    error,
                })?;
                content.extend_from_slice(key.as_bytes());
                content.extend_from_slice(Sha256Hex::of(text.expose()).as_bytes());
            }
            content
        }
    };
    Ok(fingerprint_of(&(
        &object.labels,
        &object.annotations,
        content,
    )))
}

fn body(object: &Object) -> Body {
    let Content::Spec(spec) = &object.content else {
        return Body::Plain;
    };
    let text = |field: &str| spec.get(field).and_then(|value| value.as_str());
    match object.id.kind() {
        ObjectKind::HelmChart => Body::Chart {
            release: Release {
                name: object.id.name().to_owned(),
                namespace: object.release_namespace().unwrap_or_default().to_owned(),
            },
            chart: text("chart").unwrap_or_default().to_owned(),
        },
        ObjectKind::Platform => Body::Platform {
            is_empty: spec
                .get("components")
                .and_then(|it| it.as_array())
                .is_none_or(|components| components.is_empty()),
        },
        ObjectKind::HelmChartConfig | ObjectKind::Secret => Body::Plain,
    }
}

pub(crate) fn fingerprint_of(value: &impl Hash) -> Fingerprint {
    let mut hash = DefaultHasher::new();
    value.hash(&mut hash);
    Fingerprint(hash.finish())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn release_outlives_its_chart_only_if_the_pre_delete_hook_fails() {
        let chart = Object {
            id: "HelmChart/web".parse().unwrap(),
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            content: Content::Spec(serde_json::Map::new()),
        };
        let release = Release {
            name: "web".to_owned(),
            namespace: NAMESPACE.to_owned(),
        };
        let costs = AddonCosts::default();
        let start = Monotonic::default();
        for hook_fails in [false, true] {
            let mut api = AddonsApi {
                addons: &mut Addons::default(),
                obstacles: &Obstacles::default(),
                uids: &mut 0,
            };
            api.apply(&chart, Fingerprint(1), start);
            if hook_fails {
                api.break_pre_delete_hook(&release);
            }
            api.delete_by_hand(&chart.id, start);
            let observed = api.observe(
                &AddonQuery::default(),
                start.plus_ms(costs.uninstall_ms),
                &costs,
            );
            assert_eq!(observed.objects, []);
            assert_eq!(observed.releases.contains(&release), hook_fails);
        }
    }
}
