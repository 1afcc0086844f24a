//! Writes managed objects so that no manual change survives (SYNC-3).
//!
//! Server-side apply resets only the fields that the agent sets. A replace then removes the fields
//! that others added, and a Secret that cannot be updated is recreated. Finalizers and the labels
//! and annotations of controllers stay.

use std::collections::BTreeMap;

use agent_core::pbx::addon::object::{ObjectId, ObjectKind};
use agent_core::pbx::addon::observed::Fingerprint;
use agent_core::pbx::k3s::{SecretSpec, Value as SecretValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use protocol::hash::Sha256Hex;
use protocol::seal::{Sealed, Secret};
use serde_json::json;

use super::{ApiError, Cluster, FIELD_MANAGER, Result, apply_params, post_params, uid};

/// How often a replace is retried when a controller updates the object at the same time.
const CONFLICTS_MAX: u32 = 5;

impl Cluster {
    pub(super) async fn api_of(&self, kind: ObjectKind) -> Result<Api<DynamicObject>> {
        let client = self.client().await?;
        Ok(match kind.namespace() {
            Some(namespace) => Api::namespaced_with(client, namespace, &resource(kind)),
            None => Api::all_with(client, &resource(kind)),
        })
    }

    /// The API through which to write or delete `object`.
    pub(super) async fn api_to_change(
        &self,
        kind: ObjectKind,
        object: &DynamicObject,
    ) -> Result<Api<DynamicObject>> {
        match kind {
            ObjectKind::Platform => Box::pin(self.platform_api(object)).await,
            ObjectKind::HelmChart | ObjectKind::HelmChartConfig | ObjectKind::Secret => {
                self.api_of(kind).await
            }
        }
    }

    /// Writes one of the cluster's own Secrets (FILE-17).
    pub(in crate::host) async fn write_secret(
        &self,
        secret: &SecretSpec<'_>,
        open: impl Fn(&Sealed) -> Option<Secret>,
    ) -> Result<()> {
        let mut data = BTreeMap::new();
        for (key, value) in &secret.keys {
            let encoded = match value {
                SecretValue::Clear(text) => BASE64.encode(text),
                SecretValue::Sealed(sealed) => {
                    let plaintext = open(sealed).ok_or_else(|| {
                        ApiError::Undecryptable(format!("{key} of {}", secret.name))
                    })?;
                    BASE64.encode(plaintext.expose())
                }
            };
            data.insert(key, encoded);
        }
        // `data`, because applying `stringData` gives no ownership of the resulting fields.
        let mut desired = empty_object(ObjectKind::Secret, secret.name)
            .data(json!({"type": secret.kind, "data": data}));
        let (label, value) = secret.label;
        desired
            .labels_mut()
            .insert(label.to_owned(), value.to_owned());
        let written = self.overwrite(ObjectKind::Secret, &desired).await;
        self.redact_error(&desired, written).await.map(drop)
    }

    /// The text values of a Secret in `kube-system`. Empty if it does not exist.
    pub(in crate::host) async fn read_secret(
        &self,
        name: &str,
        keys: &[&'static str],
    ) -> Result<BTreeMap<&'static str, String>> {
        let secret = self
            .find(&self.api_of(ObjectKind::Secret).await?, name)
            .await?;
        let text = |key: &str| {
            let bytes = BASE64.decode(secret.as_ref()?.data["data"][key].as_str()?);
            String::from_utf8(bytes.ok()?).ok()
        };
        Ok(keys
            .iter()
            .filter_map(|key| Some((*key, text(key)?)))
            .collect())
    }

    /// Changes or removes one value of a Secret in `kube-system`.
    pub(in crate::host) async fn patch_secret(
        &self,
        name: &str,
        key: &str,
        text: Option<&str>,
    ) -> Result<()> {
        let change = empty_object(ObjectKind::Secret, name)
            .data(json!({"data": {key: text.map(|text| BASE64.encode(text))}}));
        let api = self.api_of(ObjectKind::Secret).await?;
        let patched = self.merge_patch(&api, name, &change.data).await;
        self.redact_error(&change, patched).await.map(drop)
    }

    /// Checks with a dry run that the API server accepts an object.
    pub(super) async fn validate(&self, kind: ObjectKind, desired: &DynamicObject) -> Result<()> {
        let mut trial = desired.clone();
        if self.frozen_secret(kind, desired).await?.is_some() {
            trial.metadata.name = Some("pbx-dry-run".to_owned());
        }
        let api = self.api_to_change(kind, desired).await?;
        match self.checked(
            api.patch(
                &trial.name_any(),
                &apply_params().dry_run(),
                &Patch::Apply(&trial),
            )
            .await,
        ) {
            Err(ApiError::Status { code: 404, .. }) if kind != ObjectKind::Secret => {
                let ApiResource { plural, group, .. } = resource_of(desired);
                Err(ApiError::MissingCrd(format!("{plural}.{group}")))
            }
            result => result.map(drop),
        }
    }

    /// Makes an object equal to `desired`, and returns it as stored.
    pub(super) async fn overwrite(
        &self,
        kind: ObjectKind,
        desired: &DynamicObject,
    ) -> Result<DynamicObject> {
        let api = self.api_to_change(kind, desired).await?;
        let name = desired.name_any();
        if let Some(frozen) = self.frozen_secret(kind, desired).await? {
            self.validate(kind, desired).await?;
            let unblock = Patch::Merge(json!({"metadata": {"finalizers": null}}));
            self.checked(api.patch(&name, &PatchParams::default(), &unblock).await)?;
            self.delete(&api, &name, &uid(&frozen)).await?;
            self.wait_until_gone(&api, &frozen).await?;
        }
        let mut conflicts = 0;
        loop {
            let live = self.apply(&api, desired).await?;
            if fingerprint(&live) == fingerprint(desired) {
                return Ok(live);
            }
            match self.checked(
                api.replace(&name, &post_params(), &without_additions(&live, desired))
                    .await,
            ) {
                Err(ApiError::Status { code: 409, .. }) if conflicts < CONFLICTS_MAX => {
                    conflicts += 1;
                }
                result => return result,
            }
        }
    }

    /// The stored Secret, if it is immutable or has another type.
    async fn frozen_secret(
        &self,
        kind: ObjectKind,
        desired: &DynamicObject,
    ) -> Result<Option<DynamicObject>> {
        if kind != ObjectKind::Secret {
            return Ok(None);
        }
        let live = self
            .find(&self.api_of(kind).await?, &desired.name_any())
            .await?;
        Ok(live.filter(|live| {
            live.data["type"] != desired.data["type"] || live.data["immutable"] == true
        }))
    }
}

pub(super) fn resource(kind: ObjectKind) -> ApiResource {
    guess_resource(kind.api_version(), kind.name())
}

pub(super) fn resource_of(object: &DynamicObject) -> ApiResource {
    let types = object.types.clone().unwrap_or_default();
    guess_resource(&types.api_version, &types.kind)
}

/// Derives the plural from the kind.
fn guess_resource(api_version: &str, kind: &str) -> ApiResource {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind))
}

pub(super) fn object_with_id(id: &ObjectId) -> DynamicObject {
    let mut object = empty_object(id.kind(), id.name());
    id.api_version()
        .clone_into(&mut object.types.get_or_insert_default().api_version);
    object
}

pub(super) fn empty_object(kind: ObjectKind, name: &str) -> DynamicObject {
    let mut object = DynamicObject::new(name, &resource(kind));
    object.metadata.namespace = kind.namespace().map(str::to_owned);
    object
}

/// The API server's record of the agents' applies.
pub(super) fn own_apply(object: &DynamicObject) -> Option<&ManagedFieldsEntry> {
    object.managed_fields().iter().find(|entry| {
        entry.manager.as_deref() == Some(FIELD_MANAGER)
            && entry.operation.as_deref() == Some("Apply")
    })
}

/// When an agent last changed the object, if one has applied it.
pub(super) fn applied_at(object: &DynamicObject) -> Option<Timestamp> {
    let ours = own_apply(object)?;
    Some(ours.time.as_ref().map(|time| time.0).unwrap_or_default())
}

/// Whether a label or annotation belongs to k3s, to the supervision of Helm Jobs, or to the
/// controller that writes the object's status.
fn is_from_controller(object: &DynamicObject, key: &str, value: &str) -> bool {
    let entries = object.managed_fields();
    let controllers = entries.iter().filter(|entry| {
        entry
            .manager
            .as_ref()
            .is_some_and(|name| !name.starts_with("kubectl"))
            && entries.iter().any(|other| {
                other.manager == entry.manager && other.subresource.as_deref() == Some("status")
            })
    });
    let mut owned = controllers.filter_map(|entry| entry.fields_v1.as_ref()?.0.get("f:metadata"));
    key.starts_with("objectset.rio.cattle.io/")
        || key == super::helm_jobs::ATTEMPTS
        || (key, value) == ("helmcharts.cattle.io/managed-by", "helm-controller")
        || owned.any(|fields| {
            ["f:labels", "f:annotations"]
                .iter()
                .any(|map| fields[map].get(format!("f:{key}")).is_some())
        })
}

fn without_additions(live: &DynamicObject, desired: &DynamicObject) -> DynamicObject {
    let mut clean = live.clone().data(desired.data.clone());
    if let Some(status) = live.data.get("status") {
        clean.data["status"] = status.clone();
    }
    clean.labels_mut().retain(|key, value| {
        desired.labels().contains_key(key) || is_from_controller(live, key, value)
    });
    clean.annotations_mut().retain(|key, value| {
        desired.annotations().contains_key(key) || is_from_controller(live, key, value)
    });
    clean
}

/// A hash of everything that [`Cluster::overwrite`] resets.
pub(super) fn fingerprint(object: &DynamicObject) -> Fingerprint {
    let metadata = [object.labels(), object.annotations()].map(|map| {
        map.iter()
            .filter(|(key, value)| !is_from_controller(object, key, value))
            .collect::<Vec<_>>()
    });
    let content = ["spec", "type", "data", "immutable"].map(|key| &object.data[key]);
    let hash = Sha256Hex::of(json!([metadata, content]).to_string().as_bytes());
    let prefix = hash
        .as_bytes()
        .first_chunk()
        .expect("a hash is longer than a u64");
    Fingerprint(u64::from_be_bytes(*prefix))
}
