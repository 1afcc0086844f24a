//! The fields of every message, as far as a dialect needs to know them. A test compares this table
//! with the JSON Schemas of the message types.
//!
//! Add a new field both to its message in `pbx` or `checkin` and here, so that dialects translate
//! it.

use self::Kind::{Enum, Hash, Key, List, Object, Optional, Plain, Sealed, Time};
use crate::endpoint::Endpoint;
use crate::id::Arch;
use crate::pbx::operation::{EventState, Reason, Role, SnapshotSource, Step};
use crate::pbx::release::TemplateEngine;
use crate::pbx::sync::{
    AddonState, ApiState, DocumentResult, IngressMode, OperationState, UnitState, Weekday,
};
use crate::problem::ProblemCode;

/// A JSON document that a dialect can translate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Message {
    /// The request to enroll.
    EnrollRequest,
    /// The response to an enrollment.
    EnrollResponse,
    /// A sync report.
    SyncRequest,
    /// The response to a sync, including the document and the operation.
    SyncResponse,
    /// The events of an operation.
    EventsRequest,
    /// The response to events.
    EventsResponse,
    /// The request to rotate keys.
    RotateKeyRequest,
    /// The response to a key rotation.
    RotateKeyResponse,
    /// The DSSE envelope of a manifest.
    ManifestResponse,
    /// The signed payload of that envelope.
    Manifest,
    /// The body of an error response.
    Error,
}

impl Message {
    /// Every message, in the order of the variants.
    pub const ALL: &'static [Self] = &[
        Self::EnrollRequest,
        Self::EnrollResponse,
        Self::SyncRequest,
        Self::SyncResponse,
        Self::EventsRequest,
        Self::EventsResponse,
        Self::RotateKeyRequest,
        Self::RotateKeyResponse,
        Self::ManifestResponse,
        Self::Manifest,
        Self::Error,
    ];

    /// The request body of an endpoint of the portal protocol, if it has one.
    pub const fn request(endpoint: Endpoint) -> Option<Self> {
        match endpoint {
            Endpoint::Enroll => Some(Self::EnrollRequest),
            Endpoint::Sync => Some(Self::SyncRequest),
            Endpoint::Events => Some(Self::EventsRequest),
            Endpoint::RotateKey => Some(Self::RotateKeyRequest),
            Endpoint::Manifest | Endpoint::CheckIn => None,
        }
    }

    /// The successful response of an endpoint of the portal protocol.
    pub const fn response(endpoint: Endpoint) -> Option<Self> {
        match endpoint {
            Endpoint::Enroll => Some(Self::EnrollResponse),
            Endpoint::Sync => Some(Self::SyncResponse),
            Endpoint::Events => Some(Self::EventsResponse),
            Endpoint::RotateKey => Some(Self::RotateKeyResponse),
            Endpoint::Manifest => Some(Self::ManifestResponse),
            Endpoint::CheckIn => None,
        }
    }

    /// The name in a dialect file, as in `[fields.sync_request]`.
    pub const fn name(self) -> &'static str {
        let (name, _) = self.entry();
        name
    }

    /// The canonical path of every field, parents first. `addons[].name` is a field of each item of
    /// a list.
    pub fn field_paths(self) -> Vec<String> {
        let mut paths = Vec::new();
        visit(self.fields(), "", &mut |path, _| {
            paths.push(path.to_owned());
        });
        paths
    }

    /// The paths of the fields that hold a value or a list of values, except sealed and encoded
    /// content.
    pub fn unsealed_value_paths(self) -> Vec<String> {
        let mut paths = Vec::new();
        visit(self.fields(), "", &mut |path, kind| {
            if let Plain | Enum(_) | List(Enum(_)) | Time | Key | Hash | Kind::Signature = kind {
                paths.push(path.to_owned());
            }
        });
        paths
    }

    /// The paths of the fields that hold a sealed box, or a map of them.
    pub fn sealed_paths(self) -> Vec<String> {
        let mut paths = Vec::new();
        visit(self.fields(), "", &mut |path, kind| {
            if let Sealed | Kind::SealedMap = kind {
                paths.push(path.to_owned());
            }
        });
        paths
    }

    pub(super) const fn fields(self) -> Fields {
        let (_, fields) = self.entry();
        fields
    }

    const fn entry(self) -> (&'static str, Fields) {
        match self {
            Self::EnrollRequest => ("enroll_request", ENROLL_REQUEST),
            Self::EnrollResponse => ("enroll_response", ENROLL_RESPONSE),
            Self::SyncRequest => ("sync_request", SYNC_REQUEST),
            Self::SyncResponse => ("sync_response", SYNC_RESPONSE),
            Self::EventsRequest => ("events_request", &[("events", List(&Object(EVENT)))]),
            Self::EventsResponse => ("events_response", &[("accepted_sequence", Plain)]),
            Self::RotateKeyRequest => ("rotate_key_request", ROTATE_KEY_REQUEST),
            Self::RotateKeyResponse => ("rotate_key_response", &[("active_key_id", Plain)]),
            Self::ManifestResponse => ("manifest_response", ENVELOPE),
            Self::Manifest => ("manifest", MANIFEST),
            Self::Error => ("error", ERROR),
        }
    }
}

/// Calls `each` with the path and kind of every field, parents first.
pub(super) fn visit(fields: Fields, prefix: &str, each: &mut impl FnMut(&str, Kind)) {
    for &(name, kind) in fields {
        let path = format!("{prefix}{name}");
        each(&path, kind);
        match kind {
            Object(inner) | Optional(inner) => visit(inner, &format!("{path}."), each),
            List(Object(inner)) => visit(inner, &format!("{path}[]."), each),
            _ => {}
        }
    }
}

pub(super) type Fields = &'static [(&'static str, Kind)];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Copied unchanged. This includes user-defined maps.
    Plain,
    Object(Fields),
    /// An object that may be null or absent.
    Optional(Fields),
    List(&'static Kind),
    /// A value of the enum with this name in [`enums`].
    Enum(&'static str),
    Time,
    Key,
    Signature,
    Hash,
    /// Bytes in a manifest's envelope.
    Envelope,
    Bundle,
    Sealed,
    /// A user-defined map whose values are sealed.
    SealedMap,
}

/// The name of each enum in a dialect file, with its canonical values.
pub(super) fn enums() -> Vec<(&'static str, Vec<String>)> {
    fn values(all: &[impl ToString]) -> Vec<String> {
        all.iter().map(ToString::to_string).collect()
    }
    vec![
        ("addon_state", values(AddonState::KNOWN)),
        ("api_state", values(ApiState::ALL)),
        ("arch", values(Arch::ALL)),
        ("document_result", values(DocumentResult::ALL)),
        ("error_code", values(ProblemCode::ALL)),
        ("event_state", values(EventState::ALL)),
        ("ingress_mode", values(IngressMode::KNOWN)),
        (
            "operation_kind",
            values(crate::pbx::operation::kind::Kind::ALL),
        ),
        ("operation_state", values(OperationState::ALL)),
        ("reason", values(Reason::KNOWN)),
        ("role", values(Role::ALL)),
        ("snapshot_source", values(SnapshotSource::ALL)),
        ("step", values(Step::ALL)),
        ("template_engine", values(TemplateEngine::KNOWN)),
        ("unit_state", values(UnitState::ALL)),
        ("weekday", values(Weekday::ALL)),
    ]
}

/// Field tables in which a bare name stands for a [`Plain`] field.
macro_rules! tables {
    (@kind) => { Plain };
    (@kind $kind:expr) => { $kind };
    ($($(#[$about:meta])* $TABLE:ident { $($name:ident $(: $kind:expr)?),+ $(,)? })+) => {
        $($(#[$about])* const $TABLE: Fields = &[$((stringify!($name), tables!(@kind $($kind)?))),+];)+
    };
}

tables! {
    ENROLL_REQUEST {
        protocol, token, cluster_id, node_name, server_id, signing_key: Key, sealing_key: Key, boot_image_sha256: Hash,
        agent_version, arch: Enum("arch"),
    }
    ENROLL_RESPONSE {
        agent_id, portal_time: Time, release, k3s: Object(K3S_BOOTSTRAP), secrets: Object(SECRETS),
        manifests: List(&Object(FIRST_MANIFEST)), host: Optional(HOST),
    }
    K3S_BOOTSTRAP { config, token: Sealed, agent_token: Sealed }
    SECRETS { hcloud_token: Sealed, hcloud_network, s3: Object(S3) }
    S3 { endpoint, region, bucket, folder, access_key: Sealed, secret_key: Sealed }
    FIRST_MANIFEST { name, content }
    HOST { snapshot_schedule, snapshot_retention, ingress_mode: Enum("ingress_mode") }

    SYNC_REQUEST {
        protocol, sequence, agent_version, arch: Enum("arch"), node_name, boot: Object(BOOT), k3s: Object(K3S), leader,
        document: Object(DOCUMENT_REPORT), addons: List(&Object(ADDON_REPORT)), operation: Optional(OPERATION_REPORT),
        update: Object(UPDATE), restart_pending, clock_offset_ms, keys_created_at: Time, last_error: Optional(LAST_ERROR),
        problems,
    }
    BOOT { image_sha256: Hash, entry }
    K3S { version, unit: Enum("unit_state"), api: Enum("api_state") }
    DOCUMENT_REPORT { applied_generation, seen_generation, result: Enum("document_result"), message }
    ADDON_REPORT { name, state: Enum("addon_state"), message }
    OPERATION_REPORT { id, kind: Enum("operation_kind"), step: Enum("step"), state: Enum("operation_state") }
    UPDATE { running, rolled_back_from }
    LAST_ERROR { code: Enum("error_code"), count }

    SYNC_RESPONSE { portal_time: Time, desired: Optional(DESIRED), operation: Optional(OFFER) }
    DESIRED {
        generation, release, agent_version, host: Object(HOST), maintenance_window: Object(WINDOW), secrets: Object(SECRETS),
        addons: List(&Object(ADDON)),
    }
    WINDOW { days: List(&Enum("weekday")), start, duration_minutes, time_zone }
    ADDON { name, enabled, options, secret_options: Kind::SealedMap }
    OFFER { id, kind: Enum("operation_kind"), target, params: Object(PARAMS), consent: Optional(CONSENT) }
    CONSENT { by, at: Time, text }
    /// The parameters of all operation kinds. A name has the same type in every kind.
    PARAMS {
        name, snapshot, source: Enum("snapshot_source"), token_hash, release, subject, role: Enum("role"), recipient_key: Key,
        lifetime_seconds, everyone, endpoint, region, bucket, folder, access_key: Sealed, secret_key: Sealed, server_url,
        token: Sealed, node, force, delete_emptydir_data, timeout_seconds, uncordon, dry_run, grace_period_seconds,
    }

    EVENT {
        sequence, at: Time, step: Enum("step"), state: Enum("event_state"), message, log_tail, reason: Enum("reason"),
        result: Optional(RESULT),
    }
    /// The results of all operation kinds.
    RESULT {
        name, size, sha256: Hash, location, snapshot, forgotten_nodes, revoked, release, entry, k3s_version,
        sealed_kubeconfig: Sealed, expires_at: Time, deleted, active_key_id, objects_seen, bundle: Kind::Bundle, truncated, node,
        evicted, left,
    }

    ROTATE_KEY_REQUEST { signing_key: Key, sealing_key: Key, proof: Kind::Signature }

    ENVELOPE { payload: Kind::Envelope, payloadType, signatures: List(&Object(ENVELOPE_SIGNATURE)) }
    ENVELOPE_SIGNATURE { keyid, sig: Kind::Envelope }
    MANIFEST {
        version, created_at: Time, floor, template_engine: Enum("template_engine"), agent: Object(AGENT), image: Object(IMAGE),
        addons: List(&Object(TEMPLATE)),
    }
    AGENT { version, artifacts: List(&Object(AGENT_ARTIFACT)) }
    AGENT_ARTIFACT { arch: Enum("arch"), url, sha256: Hash, size }
    IMAGE { k3s_version, artifacts: List(&Object(IMAGE_ARTIFACT)) }
    IMAGE_ARTIFACT { arch: Enum("arch"), url, sha256: Hash, size, entry, image_sha256: Hash }
    TEMPLATE { name, requires, conflicts, template, health: Optional(HEALTH) }
    HEALTH { deployments: List(&Object(DEPLOYMENT)) }
    DEPLOYMENT { namespace, name }

    ERROR { type, title, status, detail, code: Enum("error_code"), portal_time: Time, release, retry_after_seconds }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use schemars::JsonSchema;
    use serde_json::Value;

    use super::*;
    use crate::pbx::{enroll, operation as op, release, rotate, sync};

    type Types = BTreeMap<String, String>;

    /// The type of every field of `T`, according to its JSON Schema.
    fn types<T: JsonSchema>(prefix: &str) -> Types {
        fn walk(root: &Value, schema: &Value, path: &str, types: &mut Types) {
            let schema = schema.pointer("/anyOf/0").unwrap_or(schema);
            let name = schema["$ref"].as_str().and_then(|it| it.rsplit('/').next());
            let schema = name.map_or(schema, |name| &root["$defs"][name]);
            let values = schema.get("enum").or(schema.get("examples"));
            let type_name = match name {
                Some("Sealed") => "Sealed",
                Some("Timestamp") => "Time",
                Some("SigningPublicKey" | "SealingPublicKey") => "Key",
                Some("Signature") => "Signature",
                Some("Sha256Hex") => "Hash",
                Some("Bundle") => "Bundle",
                _ if values.is_some() => &values.unwrap().to_string(),
                _ if schema["pattern"] == crate::string_enum::BASE64_PATTERN => "Envelope",
                _ if schema.pointer("/additionalProperties/$ref").is_some() => "SealedMap",
                _ => {
                    types.insert(path.to_owned(), "Plain".to_owned());
                    for (field, inner) in schema["properties"].as_object().into_iter().flatten() {
                        walk(root, inner, &format!("{path}.{field}"), types);
                    }
                    if let Some(item) = schema.get("items") {
                        walk(root, item, &format!("{path}[]"), types);
                    }
                    return;
                }
            };
            types.insert(path.to_owned(), type_name.to_owned());
        }
        let root = schemars::schema_for!(T).to_value();
        let mut types = Types::new();
        walk(&root, &root, prefix, &mut types);
        types.retain(|path, type_name| {
            !(path.is_empty() || path.ends_with("[]") && type_name == "Plain")
        });
        types
    }

    fn table(message: Message) -> Types {
        let values = |name| {
            let (_, values) = enums().into_iter().find(|it| it.0 == name).unwrap();
            Value::from(values).to_string()
        };
        let mut types = Types::new();
        visit(message.fields(), ".", &mut |path, kind| {
            if let List(Enum(name)) = kind {
                types.insert(format!("{path}[]"), values(*name));
            }
            let type_name = match kind {
                Object(_) | Optional(_) | List(_) => "Plain".to_owned(),
                // Agents report unknown codes too, so its Rust type is a string.
                Enum(_) if path == ".last_error.code" => "Plain".to_owned(),
                Enum(name) => values(name),
                other => format!("{other:?}"),
            };
            types.insert(path.to_owned(), type_name);
        });
        types
    }

    #[test]
    fn table_matches_message_types() {
        macro_rules! with {
            ($Outer:ty, $at:literal, $($Inner:ty),+) => {{
                let mut all = types::<$Outer>("");
                for (path, found) in [$(types::<$Inner>($at)),+].into_iter().flatten() {
                    assert!(all.insert(path, found.clone()).is_none_or(|other| other == found));
                }
                all
            }};
        }
        let sync_response = with!(
            sync::SyncResponse,
            ".operation.params",
            op::SnapshotSaveParams,
            op::ClusterRestoreParams,
            op::ClusterUpgradeParams,
            op::AccessIssueParams,
            op::AccessRevokeParams,
            enroll::S3Access,
            op::ServerRejoinParams,
            op::NodeParams,
            op::DrainOptions,
            op::EvictionOptions
        );
        let events = with!(
            op::OperationEvents,
            ".events[].result",
            op::SnapshotSaveResult,
            op::ClusterRestoreResult,
            op::ClusterUpgradeResult,
            op::AccessIssueResult,
            op::AccessRevokeResult,
            op::AgentRotateKeyResult,
            op::S3VerifyResult,
            op::DiagCollectResult,
            op::ServerRejoinResult,
            op::NodeDrainResult,
            op::NodeForgetResult
        );
        let expected = [
            types::<enroll::EnrollRequest>(""),
            types::<enroll::EnrollResponse>(""),
            types::<sync::SyncReport>(""),
            sync_response,
            events,
            types::<op::EventsResponse>(""),
            types::<rotate::RotateKeyRequest>(""),
            types::<rotate::RotateKeyResponse>(""),
            types::<crate::verified::SignedManifest>(""),
            types::<release::Manifest>(""),
        ];
        for (message, expected) in Message::ALL.iter().zip(expected) {
            assert_eq!(table(*message), expected, "{message:?}");
        }
    }
}
