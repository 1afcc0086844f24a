//! `POST /sync`: sends a status report, and returns the desired state and at most one operation.
//! This module defines only the message types.
//!
//! The response is parsed in two stages. [`SyncResponse`] holds `desired` as raw text, and
//! [`DesiredState::read`] parses it on demand. As a result, a rejected document still has a
//! generation to report, the operation in the same response still runs, and an unchanged document
//! is not parsed at all.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::ProtocolVersion;
use super::enroll::BootstrapSecrets;
use super::operation::{OperationKind, OperationOffer, Step};
use crate::hash::Sha256Hex;
use crate::id::{
    AddonName, AgentVersion, Arch, EntryName, Generation, NodeName, OperationId, ReleaseVersion,
};
use crate::json::{self, JsonError, RawJson};
use crate::seal::{Sealed, SecretPaths, find_unsealed_secret};
use crate::string_enum::{schema, serde_as_string};
use crate::time::Timestamp;

/// An agent's status report. A retry after a 400 is byte-identical.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct SyncReport {
    /// The agent's protocol version.
    pub protocol: ProtocolVersion,
    /// Counts the reports since this start of the program, from 1; a restart can repeat one
    /// (ANS-3).
    pub sequence: u64,
    /// The running agent version.
    pub agent_version: AgentVersion,
    /// The CPU architecture.
    pub arch: Arch,
    /// The node's name.
    pub node_name: NodeName,
    /// The booted image.
    pub boot: BootReport,
    /// The state of k3s.
    pub k3s: K3sReport,
    /// Whether this agent is the leader (SYNC-6).
    pub leader: bool,
    /// The status of the desired state.
    pub document: DocumentReport,
    /// The add-on states (ADD-7).
    pub addons: Arc<[AddonReport]>,
    /// The running operation, or one whose result is not delivered yet.
    pub operation: Option<OperationReport>,
    /// The status of the agent's own update.
    pub update: UpdateReport,
    /// A drop-in waits for the maintenance window (SYNC-5).
    pub restart_pending: bool,
    /// The portal's time minus the node's raw clock, in milliseconds (ANS-5).
    pub clock_offset_ms: i64,
    /// The creation time of the agent's keys (OP-9).
    pub keys_created_at: Timestamp,
    /// The last error, after repeated rejections (ANS-2).
    pub last_error: Option<LastError>,
    /// Problems of the node, such as a full disk or a damaged state file (FAIL-7, FILE-13, OPS-9).
    pub problems: Vec<String>,
}

/// The booted image.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct BootReport {
    /// The hash of the image.
    pub image_sha256: Sha256Hex,
    /// The boot entry.
    pub entry: EntryName,
}

/// The state of k3s.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct K3sReport {
    /// The k3s version; null if unknown.
    pub version: Option<String>,
    /// The state of its systemd unit.
    pub unit: UnitState,
    /// Whether the Kubernetes API responds.
    pub api: ApiState,
}

crate::string_enum! {
    /// A systemd unit's `ActiveState` (org.freedesktop.systemd1).
    pub enum UnitState ("unit state") {
        /// Running.
        Active = "active",
        /// Running and reloading its configuration.
        Reloading = "reloading",
        /// Not running.
        Inactive = "inactive",
        /// Not running, because it failed.
        Failed = "failed",
        /// Starting.
        Activating = "activating",
        /// Stopping.
        Deactivating = "deactivating",
        /// Stopped for maintenance.
        Maintenance = "maintenance",
        /// Running and refreshing its mounts.
        Refreshing = "refreshing",
    }
}

crate::string_enum! {
    /// Whether the Kubernetes API responds (FAIL-2).
    pub enum ApiState ("API state") {
        Up = "up",
        Down = "down",
    }
}

/// The status of the desired state. Initially both generations are 0 and the result is `applied`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct DocumentReport {
    /// The applied generation.
    pub applied_generation: Generation,
    /// The last document received.
    pub seen_generation: Generation,
    /// The result for the last document received.
    pub result: DocumentResult,
    /// The reason.
    pub message: Option<String>,
}

crate::string_enum! {
    /// The result of applying a document.
    pub enum DocumentResult ("document result") {
        Applied = "applied",
        /// Being applied.
        Pending = "pending",
        /// The release manifest failed verification (SYNC-4, UPD-6).
        ManifestRejected = "manifest_rejected",
        /// The document contains a plaintext secret (SEAL-2).
        UnsealedSecret = "unsealed_secret",
        /// The document contains a secret that cannot be decrypted (SEAL-3).
        UnopenableSecret = "unopenable_secret",
        /// The document is older than the applied one (SYNC-7).
        StaleDocument = "stale_document",
        /// Any other failure.
        Failed = "failed",
    }
}

/// An add-on's state (ADD-7).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct AddonReport {
    /// The add-on's name.
    pub name: AddonName,
    /// The add-on's state.
    pub state: AddonState,
    /// The reason.
    pub message: Option<String>,
}

crate::string_enum! {
    /// The state of an add-on (ADD-7). An unknown state fails only that add-on (WIRE-5).
    pub enum AddonState ("add-on state") {
        /// Applied and healthy (ADD-13).
        Applied = "applied",
        /// Not yet applied or not yet healthy (ADD-10, ADD-11, ADD-12).
        Pending = "pending",
        /// Failed. Its objects are left in place (ADD-6, ADD-8, ADD-9, ADD-14).
        Failed = "failed",
        /// Disabled, and its objects are deleted (ADD-5).
        Removed = "removed",
        ..
    }
}

/// The current operation.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct OperationReport {
    /// The operation's ID.
    pub id: OperationId,
    /// The type of operation.
    pub kind: OperationKind,
    /// The current step.
    pub step: Option<Step>,
    /// The operation's state.
    pub state: OperationState,
}

crate::string_enum! {
    /// The state of an operation in a sync report.
    pub enum OperationState ("operation state") {
        Running = "running",
        /// Succeeded, but the portal has not yet stored the final event.
        Succeeded = "succeeded",
        /// Failed, but the portal has not yet stored the final event.
        Failed = "failed",
        /// The agent does not know the kind (OPS-5).
        Unsupported = "unsupported",
        /// The agent declined to start the operation (OPS-6, OPS-10).
        Refused = "refused",
    }
}

/// The status of the agent's own update.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct UpdateReport {
    /// The running version.
    pub running: AgentVersion,
    /// The version that was rolled back (UPD-3).
    pub rolled_back_from: Option<AgentVersion>,
}

/// A repeated rejection (ANS-2).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct LastError {
    /// The error code, or the HTTP status if the response had no code.
    pub code: String,
    /// The count.
    pub count: u32,
}

/// The sync response. `desired` is parsed separately.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SyncAnswer")]
#[serde(expecting = "struct SyncAnswer")]
pub struct SyncResponse {
    /// The portal's time.
    pub portal_time: Timestamp,
    /// The document as raw text; none until one is set.
    #[schemars(with = "Option<DesiredState>")]
    pub desired: Option<RawJson>,
    /// The operation that this agent is to run (OPS-9).
    pub operation: Option<OperationOffer>,
}

/// A cluster's desired state, also called its document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DesiredState {
    /// The document's version. Older ones are rejected (SYNC-7).
    pub generation: Generation,
    /// The release whose manifest applies to this document (SYNC-4).
    pub release: ReleaseVersion,
    /// The agent version to run; must match the manifest (UPD-6).
    pub agent_version: AgentVersion,
    /// The host's configuration.
    pub host: HostConfig,
    /// When k3s may be restarted (SYNC-5).
    pub maintenance_window: MaintenanceWindow,
    /// The cluster's secrets.
    pub secrets: BootstrapSecrets,
    /// The add-ons.
    pub addons: Vec<AddonSpec>,
}

/// The host's configuration (FILE-16).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct HostConfig {
    /// The snapshot schedule, as a cron expression.
    pub snapshot_schedule: String,
    /// The number of snapshots to keep.
    pub snapshot_retention: u32,
    /// The ingress provider.
    pub ingress_mode: IngressMode,
}

crate::string_enum! {
    /// The ingress provider (FILE-16). An unknown value fails only this setting (WIRE-5).
    pub enum IngressMode ("ingress mode") {
        /// The ingress controller bundled with k3s.
        Bundled = "bundled",
        /// An add-on. The bundled controller is disabled.
        Addon = "addon",
        ..
    }
}

/// When k3s may be restarted (SYNC-8).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceWindow {
    /// The days on which the window opens.
    pub days: Vec<Weekday>,
    /// The local start time.
    pub start: TimeOfDay,
    /// The duration in minutes.
    pub duration_minutes: u32,
    /// The IANA time zone name.
    pub time_zone: String,
}

crate::string_enum! {
    /// A day of the week.
    pub enum Weekday ("weekday") {
        Monday = "mon",
        Tuesday = "tue",
        Wednesday = "wed",
        Thursday = "thu",
        Friday = "fri",
        Saturday = "sat",
        Sunday = "sun",
    }
}

/// A time of day, `00:00` to `23:59`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimeOfDay {
    minutes: u16,
}

/// A string that is not a valid time of day.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a time of day: it must be HH:MM, 00:00 to 23:59")]
pub struct InvalidTimeOfDay(pub String);

impl TimeOfDay {
    /// The hour, 0 to 23.
    pub const fn hour(self) -> u8 {
        (self.minutes / 60) as u8
    }

    /// The minute, 0 to 59.
    pub const fn minute(self) -> u8 {
        (self.minutes % 60) as u8
    }
}

impl FromStr for TimeOfDay {
    type Err = InvalidTimeOfDay;

    fn from_str(text: &str) -> Result<Self, InvalidTimeOfDay> {
        let digit = |b: u8| b.is_ascii_digit().then(|| u16::from(b - b'0'));
        let minutes = match text.as_bytes() {
            [h1, h2, b':', m1, m2] => (|| {
                let hour = digit(*h1)? * 10 + digit(*h2)?;
                let minute = digit(*m1)? * 10 + digit(*m2)?;
                (hour < 24 && minute < 60).then_some(hour * 60 + minute)
            })(),
            _ => None,
        };
        minutes
            .map(|minutes| Self { minutes })
            .ok_or_else(|| InvalidTimeOfDay(crate::id::truncate_for_error(text).to_owned()))
    }
}

impl fmt::Display for TimeOfDay {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:02}:{:02}", self.hour(), self.minute())
    }
}

serde_as_string!(TimeOfDay, "a time of day as HH:MM");
schema!(
    TimeOfDay,
    schemars::json_schema!({
        "description": "A time of day.", "type": "string", "pattern": "^([01][0-9]|2[0-3]):[0-5][0-9]$",
    })
);

/// An add-on's desired state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddonSpec {
    /// The add-on's name.
    pub name: AddonName,
    /// Whether the add-on is enabled.
    pub enabled: bool,
    /// Options for the template (ADD-1).
    pub options: Map<String, Value>,
    /// Secret options, used only in the add-on's Secret (ADD-4).
    pub secret_options: BTreeMap<String, Sealed>,
}

/// The reason that a whole document was rejected. No part of it is applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DocumentError {
    /// A secret was sent in plaintext. Reported as `unsealed_secret` (SEAL-2).
    #[error("{field} is a secret that is not sealed")]
    UnsealedSecret {
        /// The path of the secret's field, such as `secrets.s3.access_key`.
        field: String,
        /// The document's generation, if it could be parsed.
        generation: Option<Generation>,
    },
    /// The document is malformed. Reported as `failed`.
    #[error("invalid document: {why}")]
    Shape {
        why: JsonError,
        /// The document's generation, if it could be parsed.
        generation: Option<Generation>,
    },
}

impl DocumentError {
    /// The generation to report, if it could be parsed.
    pub fn generation(&self) -> Option<Generation> {
        match self {
            Self::UnsealedSecret { generation, .. } | Self::Shape { generation, .. } => *generation,
        }
    }

    /// The result to report.
    pub fn result(&self) -> DocumentResult {
        match self {
            Self::UnsealedSecret { .. } => DocumentResult::UnsealedSecret,
            Self::Shape { .. } => DocumentResult::Failed,
        }
    }
}

impl DesiredState {
    pub(crate) const SECRETS: SecretPaths = &[
        &["secrets", "hcloud_token"],
        &["secrets", "s3", "access_key"],
        &["secrets", "s3", "secret_key"],
        &["addons", "*", "secret_options", "*"],
    ];

    /// Parses the raw document from a sync response. A plaintext secret takes precedence over any
    /// other error (SEAL-2).
    pub fn read(raw: &RawValue) -> Result<Self, DocumentError> {
        Self::read_translated(raw, Ok(()))
    }

    /// Like [`Self::read`], but names the field of a document that does not fit the dialect.
    pub fn of(raw: &RawJson) -> Result<Self, DocumentError> {
        let (text, translation) = raw.translation();
        Self::read_translated(text, translation)
    }

    /// Like [`Self::read`], with the outcome of the document's translation.
    pub fn read_translated(
        raw: &RawValue,
        translation: Result<(), JsonError>,
    ) -> Result<Self, DocumentError> {
        translation
            .and_then(|()| json::parse(raw.get().as_bytes()))
            .map_err(|error| Self::classify_error(raw, error))
    }

    fn classify_error(raw: &RawValue, error: JsonError) -> DocumentError {
        let document: Value = serde_json::from_str(raw.get()).unwrap_or_default();
        let generation = document
            .get("generation")
            .and_then(Value::as_u64)
            .map(Generation);
        match find_unsealed_secret(&document, Self::SECRETS) {
            Some(field) => DocumentError::UnsealedSecret { field, generation },
            None => DocumentError::Shape {
                why: error,
                generation,
            },
        }
    }

    /// Serializes the document for a sync response.
    pub fn to_raw(&self) -> RawJson {
        RawJson::of(self)
    }

    /// Lists every secret with its field path, so that the caller can check that all of them
    /// decrypt before it applies anything (SEAL-3).
    pub fn sealed_values(&self) -> Vec<(String, &Sealed)> {
        let mut sealed = Vec::with_capacity(3);
        self.secrets.collect_sealed("secrets", &mut sealed);
        for (index, addon) in self.addons.iter().enumerate() {
            for (name, value) in &addon.secret_options {
                let mut path = String::from("addons");
                json::push_index(&mut path, index);
                json::push_field(&mut path, "secret_options");
                json::push_field(&mut path, name);
                sealed.push((path, value));
            }
        }
        sealed
    }
}
