//! Tracks the secrets that agents receive from this portal, so that they can be redacted from the
//! agents' output.
//!
//! A leaked secret can appear in the messages and logs of any agent, even after its document was
//! replaced. Secrets are therefore tracked for the lifetime of the portal. Only their hashes are
//! stored.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use protocol::pbx::operation::OperationKind;
use protocol::seal::{OVERHEAD_BYTES, Sealed};
use redaction::SecretSet;

use crate::documents::Document;
use crate::operations::ClearParams;
use crate::secret::{ClearOrSealed, REDACTED};
use crate::state::{Change, ClusterSecrets, ShardState};

/// The hashes of all secrets that agents may have received.
#[derive(Debug)]
pub struct KnownSecrets(Mutex<SecretSet>);

/// Shorter secrets are not redacted, because they could match ordinary words.
const BYTES_MIN: usize = 8;

impl Default for KnownSecrets {
    fn default() -> Self {
        Self(Mutex::new(SecretSet::new(BYTES_MIN)))
    }
}

impl KnownSecrets {
    /// Replaces each known secret in `text` with a placeholder, also where it is escaped or
    /// encoded.
    pub fn redact(&self, text: &str) -> String {
        self.redact_with(text, Vec::new())
    }

    /// Like [`Self::redact`], and also replaces `places`, which may overlap a secret.
    pub fn redact_with(&self, text: &str, mut places: Vec<Range<usize>>) -> String {
        places.extend(self.lock().find(text));
        redaction::replace_ranges(text, places, REDACTED)
    }

    /// Records the secrets in a change.
    pub(crate) fn record(&self, change: &Change) {
        match change {
            Change::ClusterMade { secrets, .. } => self.record_cluster(secrets),
            Change::DocumentSet { document, .. } => self.record_document(document),
            Change::OperationMade { kind, params, .. } => self.record_params(kind, params),
            _ => {}
        }
    }

    /// Records the secrets in existing state.
    pub(crate) fn record_all(&self, state: &ShardState) {
        for cluster in state.clusters.values() {
            self.record_cluster(&cluster.secrets);
            if let Some(document) = &cluster.document {
                self.record_document(document);
            }
        }
        for operation in state.operations.values() {
            self.record_params(&operation.kind, &operation.params);
        }
    }

    fn record_cluster(&self, secrets: &ClusterSecrets) {
        let ClusterSecrets {
            k3s_token,
            k3s_agent_token,
            bootstrap,
        } = secrets;
        self.add(k3s_token);
        self.add(k3s_agent_token);
        bootstrap.seal(&mut |secret| self.add(secret));
    }

    fn record_document(&self, document: &Document) {
        let Document {
            generation, input, ..
        } = document;
        input.seal(*generation, &mut |secret| self.add(secret));
    }

    fn record_params(&self, kind: &OperationKind, params: &ClearParams) {
        if !kind.secrets().is_empty() {
            params.seal(kind, &mut |secret| self.add(secret));
        }
    }

    /// Records a secret and returns a dummy box. Passing this as the `seal` callback visits every
    /// secret.
    fn add(&self, secret: &ClearOrSealed) -> Sealed {
        if let ClearOrSealed::Clear(secret) = secret {
            self.record_text(secret.expose());
        }
        Sealed::from_bytes([0; OVERHEAD_BYTES])
    }

    pub(crate) fn record_text(&self, secret: &str) {
        self.lock().extend([secret]);
    }

    fn lock(&self) -> MutexGuard<'_, SecretSet> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_inside_a_token_leaves_no_part_of_the_token() {
        let secrets = KnownSecrets::default();
        secrets.record_text("Hunter2000");
        let text = "pbxe_headHunter2000tail, pbxe_other, Hunter2000.";
        assert_eq!(
            secrets.redact_with(text, vec![0..23, 25..35]),
            "(redacted), (redacted), (redacted)."
        );
    }
}
