//! Tracks the secrets that agents receive from this portal, so that they can be redacted from the
//! agents' output.
//!
//! A leaked secret can appear in the messages and logs of any agent, even after its document was
//! replaced. Secrets are therefore tracked for the lifetime of the portal. Only their hashes are
//! stored.

use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasher as _;
use std::sync::{Mutex, MutexGuard, PoisonError};

use foldhash::fast::FixedState;
use protocol::pbx::operation::OperationKind;
use protocol::seal::{OVERHEAD_BYTES, Sealed};
use serde_json::Value;

use crate::documents::Document;
use crate::operations::ClearParams;
use crate::secret::{ClearOrSealed, REDACTED};
use crate::state::{Change, ClusterSecrets, ShardState};

/// The hashes of all secrets that agents may have received, grouped by the secret's length.
#[derive(Debug, Default)]
pub struct KnownSecrets(Mutex<HashesByLength>);

type HashesByLength = BTreeMap<usize, HashSet<u64, FixedState>>;

/// Shorter secrets are not redacted, because they could match ordinary words.
const BYTES_MIN: usize = 8;

impl KnownSecrets {
    /// Replaces each known secret in `text` with a placeholder.
    pub fn redact(&self, text: &str) -> String {
        let secrets = self.lock();
        let mut output = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(next) = rest.chars().next() {
            let is_prefix = |(length, hashes): &(&usize, &HashSet<u64, _>)| {
                let prefix = rest.get(..**length);
                prefix.is_some_and(|prefix| hashes.contains(&hash(prefix)))
            };
            // Try the longest first, because one secret may be a prefix of another.
            let (replacement, length) = match secrets.iter().rev().find(is_prefix) {
                Some((length, _)) => (REDACTED, *length),
                None => (&rest[..next.len_utf8()], next.len_utf8()),
            };
            output.push_str(replacement);
            rest = &rest[length..];
        }
        output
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

    /// Records a secret in both its raw and its JSON-escaped form.
    pub(crate) fn record_text(&self, secret: &str) {
        let json = Value::from(secret).to_string();
        for form in [secret, &json[1..json.len() - 1]] {
            if form.len() >= BYTES_MIN {
                let mut hashes = self.lock();
                hashes.entry(form.len()).or_default().insert(hash(form));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashesByLength> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn hash(text: &str) -> u64 {
    FixedState::default().hash_one(text)
}
