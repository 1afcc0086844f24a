//! The settings of a `change_document` step, and how they change a document.

use protocol::id::{AgentVersion, ReleaseVersion};
use protocol::pbx::sync::{IngressMode, TimeOfDay, Weekday};
use serde_json::Value;

use crate::format::form::leaf::Count;
use crate::format::form::{FromToml, Located, Node, Reader, Slot, form, values};
use crate::format::raw;
use crate::format::validation::Suggestion;
use crate::setup::portal::{AddonSpec, ClearText, DocumentSpec};

pub(super) const RELEASE_KEY: &str = "release";
/// The number of keys in `secrets`.
const SECRET_KEYS: usize = 7;

form! {
    /// The settings to change. A list replaces the whole current list.
    pub(crate) struct DocumentChange {
        /// The release that the nodes are to run.
        release: ReleaseVersion, optional;
        /// The version of the agent binary in that release.
        agent_version: AgentVersion, optional;
        /// The settings of k3s on each node.
        host: HostChange, optional;
        /// When the agent may restart k3s.
        maintenance_window: WindowChange, optional;
        /// The cluster's secrets, as plain text. If the current document has generated secrets,
        /// give all keys.
        secrets: SecretsChange, optional;
        /// All add-ons.
        addons: Vec<Located<AddonSpec>>, optional;
    }
}

form! {
    /// The settings of the host to change.
    pub(crate) struct HostChange {
        /// The snapshot schedule, as a cron expression.
        snapshot_schedule: String, optional;
        /// How many snapshots are kept.
        snapshot_retention: Count<1, 1_000>, optional;
        /// The ingress provider.
        ingress_mode: IngressMode, optional;
    }
}

form! {
    /// The settings of the maintenance window to change.
    pub(crate) struct WindowChange {
        /// The days on which the window begins.
        days: Vec<Located<Weekday>>, optional;
        /// The time at which the window begins, as HH:MM.
        start: TimeOfDay, optional;
        /// The length of the window, in minutes.
        duration_minutes: Count<1, 1_440>, optional;
        /// The IANA time zone of `start`, such as "Europe/Berlin".
        time_zone: String, optional;
    }
}

form! {
    /// The secrets to change.
    pub(crate) struct SecretsChange {
        /// The API token for Hetzner Cloud.
        hcloud_token: ClearText, optional;
        /// The bucket for snapshots.
        s3: S3Change, optional;
    }
}

form! {
    /// The settings of the bucket to change.
    pub(crate) struct S3Change {
        /// The endpoint URL.
        endpoint: String, optional;
        /// The bucket's region.
        region: String, optional;
        /// The bucket's name.
        bucket: String, optional;
        /// The key prefix within the bucket.
        folder: String, optional;
        /// The access key.
        access_key: ClearText, optional;
        /// The secret key.
        secret_key: ClearText, optional;
    }
}

/// Why a change cannot be applied to a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InvalidChange {
    /// One of its values has an error, which has been reported.
    Reported,
    Empty,
    /// Generated secrets differ between clusters, so they cannot be mixed with written ones.
    PartOfGeneratedSecrets,
}

/// The keys that a change has set so far.
#[derive(Default)]
struct ChangedKeys(Vec<&'static str>);

impl ChangedKeys {
    fn set<T>(
        &mut self,
        key: &'static str,
        setting: &mut T,
        value: Slot<T>,
    ) -> Result<(), InvalidChange> {
        if let Some(value) = given(value)? {
            *setting = value;
            self.0.push(key);
        }
        Ok(())
    }
}

fn given<T>(slot: Slot<T>) -> Result<Option<T>, InvalidChange> {
    slot.optional().ok_or(InvalidChange::Reported)
}

impl DocumentChange {
    /// Changes `document`, and returns the keys that were set.
    pub(super) fn apply(
        self,
        document: &mut DocumentSpec,
    ) -> Result<Vec<&'static str>, InvalidChange> {
        let mut keys = ChangedKeys::default();
        keys.set(RELEASE_KEY, &mut document.release, self.release)?;
        keys.set(
            "agent_version",
            &mut document.agent_version,
            self.agent_version,
        )?;

        if let Some(change) = given(self.host)? {
            let host = &mut document.host;
            let retention = change.snapshot_retention.map(|count| count.get() as u32);
            keys.set(
                "host.snapshot_schedule",
                &mut host.snapshot_schedule,
                change.snapshot_schedule,
            )?;
            keys.set(
                "host.snapshot_retention",
                &mut host.snapshot_retention,
                retention,
            )?;
            keys.set(
                "host.ingress_mode",
                &mut host.ingress_mode,
                change.ingress_mode,
            )?;
        }

        if let Some(change) = given(self.maintenance_window)? {
            let window = &mut document.maintenance_window;
            let minutes = change.duration_minutes.map(|count| count.get() as u32);
            keys.set(
                "maintenance_window.days",
                &mut window.days,
                change.days.map(values),
            )?;
            keys.set("maintenance_window.start", &mut window.start, change.start)?;
            keys.set(
                "maintenance_window.duration_minutes",
                &mut window.duration_minutes,
                minutes,
            )?;
            keys.set(
                "maintenance_window.time_zone",
                &mut window.time_zone,
                change.time_zone,
            )?;
        }

        if let Some(change) = given(self.secrets)? {
            let were_generated = document.has_default_secrets();
            match change.apply(document)? {
                0 => {}
                1..SECRET_KEYS if were_generated => {
                    return Err(InvalidChange::PartOfGeneratedSecrets);
                }
                _ => keys.0.push("secrets"),
            }
        }

        keys.set("addons", &mut document.addons, self.addons.map(values))?;
        if keys.0.is_empty() {
            return Err(InvalidChange::Empty);
        }
        Ok(keys.0)
    }
}

impl SecretsChange {
    /// Returns the number of keys that were set.
    fn apply(self, document: &mut DocumentSpec) -> Result<usize, InvalidChange> {
        let mut keys = ChangedKeys::default();
        let secrets = &mut document.secrets;
        keys.set("hcloud_token", &mut secrets.hcloud_token, self.hcloud_token)?;
        if let Some(change) = given(self.s3)? {
            let s3 = &mut secrets.s3;
            keys.set("endpoint", &mut s3.endpoint, change.endpoint)?;
            keys.set("region", &mut s3.region, change.region)?;
            keys.set("bucket", &mut s3.bucket, change.bucket)?;
            keys.set("folder", &mut s3.folder, change.folder)?;
            keys.set("access_key", &mut s3.access_key, change.access_key)?;
            keys.set("secret_key", &mut s3.secret_key, change.secret_key)?;
        }
        Ok(keys.0.len())
    }
}

/// The document of a `set_document` step. If it only lacks keys, its first error points to
/// `change_document`.
#[derive(Debug, Clone)]
pub(crate) struct WholeDocument(pub(crate) raw::Document);

impl FromToml for WholeDocument {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let earlier_errors = reader.errors.len();
        let document = raw::Document::read(node, reader);
        if let Some(error) = reader.errors.get_mut(earlier_errors)
            && is_valid_change(node)
        {
            let remedy =
                "it, or `change_document` in place of `set_document` to keep the other settings";
            error.suggestion = Some(Suggestion::Write(remedy.to_owned()));
        }
        document.map(Self)
    }

    fn schema() -> Value {
        raw::Document::schema()
    }
}

fn is_valid_change(node: &Node<'_>) -> bool {
    let mut trial = Reader::default();
    let has_keys = node.value.as_table().is_some_and(|table| !table.is_empty());
    has_keys && DocumentChange::read(node, &mut trial).is_some() && trial.errors.is_empty()
}
