//! A scenario's document, and the variant of it that each cluster gets.

use protocol::id::ClusterId;
use scenario::DocumentSpec;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::removals::{leftover, secret_options};

/// The secrets that differ between clusters, unless the scenario spells them out.
const CANARIES: [&str; 3] = [
    "/secrets/hcloud_token",
    "/secrets/s3/access_key",
    "/secrets/s3/secret_key",
];

/// The starts of the default secrets.
pub(super) const CANARY_PREFIXES: [&str; 3] = [
    "canary-hcloud-token.",
    "canary-s3-access-key.",
    "canary-s3-secret-key.",
];
/// More than the longest number and cluster ID need.
const CANARY_BYTES_MAX: usize = 256;

/// A document with its secrets as plain text.
#[derive(Clone, Serialize, Deserialize)]
pub struct Template {
    document: Value,
    /// Its position among the run's documents, from 1; none if all clusters get it as written.
    number: Option<u64>,
}

impl Template {
    /// The `number`th document of a run.
    pub fn new(document: &DocumentSpec, number: u64) -> Self {
        Self {
            document: serde_json::to_value(document).expect("a document has only string keys"),
            number: document.has_default_secrets().then_some(number),
        }
    }

    pub(super) fn has_secret_option(&self, secret: &Value) -> bool {
        secret_options(&self.document).any(|(_, it)| it == secret)
    }

    /// An add-on or option of this document that `current` has dropped, but `received` still has.
    /// Add-ons are the same for every cluster.
    pub(super) fn leftover(&self, current: &Value, received: &Value) -> Option<String> {
        leftover(&self.document, current, received)
    }

    pub(super) fn is_per_cluster(&self) -> bool {
        self.number.is_some()
    }

    /// The body of `PUT /clusters/{id}/desired`.
    ///
    /// Default secrets get the suffix `.NUMBER.CLUSTER`. Any shard can read the owner from it, and
    /// the check for leaked secrets still finds the common prefix.
    pub fn for_cluster(&self, cluster: &ClusterId) -> Value {
        let mut document = self.document.clone();
        if let Some(number) = self.number {
            for pointer in CANARIES {
                if let Some(Value::String(secret)) = document.pointer_mut(pointer) {
                    *secret = format!("{secret}.{number}.{cluster}");
                }
            }
            document["secrets"]["s3"]["folder"] = cluster.as_str().into();
        }
        document
    }
}

impl std::fmt::Debug for Template {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Template").finish_non_exhaustive()
    }
}

/// The cluster that a secret was generated for; none for any other secret.
pub(super) fn canary_owner(secret: &str) -> Option<ClusterId> {
    let suffix = CANARY_PREFIXES
        .iter()
        .find_map(|prefix| secret.strip_prefix(prefix))?;
    let (number, cluster) = suffix.split_once('.')?;
    number.parse::<u64>().ok()?;
    cluster.parse().ok()
}

/// The owner of the default secret with which `text` starts.
pub(super) fn canary_at(text: &[u8]) -> Option<ClusterId> {
    let word = text[..text.len().min(CANARY_BYTES_MAX)]
        .split(|it| !it.is_ascii_alphanumeric() && !b"._-".contains(it))
        .next()?;
    canary_owner(str::from_utf8(word).ok()?.trim_end_matches('.'))
}

/// The owner of the first default secret anywhere in `text`.
pub(super) fn canary_in(text: &str) -> Option<ClusterId> {
    text.match_indices("canary-")
        .find_map(|(start, _)| canary_at(&text.as_bytes()[start..]))
}
