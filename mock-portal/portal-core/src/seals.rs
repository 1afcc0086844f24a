//! Seals secrets and caches the results: a document is sealed once per key and generation, and an
//! operation's secrets once per key (SEAL-1).
//!
//! A sync with no changes therefore neither seals nor serializes the document again. The caches are
//! derived from the state and are not persisted. The shard's random number generator lives here
//! too, because both sealing and ID generation need it.

use std::collections::HashMap;

use foldhash::fast::FixedState;
use protocol::id::{AgentId, ClusterId, EnrollmentToken, Generation, OperationId};
use protocol::json::RawJson;
use protocol::mutant;
use protocol::pbx::enroll::BootstrapSecrets;
use protocol::seal::{Sealed, SealingPublicKey};
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng as _;
use sha2::{Digest as _, Sha256};

use crate::documents::{Document, S3Input, SecretsInput};
use crate::enroll::hash_token;
use crate::operations::Operation;
use crate::portal::{Seal, Settings};
use crate::secret::ClearOrSealed;
use crate::shard;
use crate::state::{ClusterSecrets, ShardState};

/// A shard's random number generator and its caches of sealed JSON.
pub(crate) struct Sealer {
    rng: ChaCha20Rng,
    seal: Seal,
    shard: usize,
    documents: AgentCache<Generation>,
    operations: AgentCache<OperationId>,
    /// The number of boxes sealed so far.
    seal_count: u64,
}

/// Uses a fast hasher, because every sync does a lookup.
type AgentCache<K> = HashMap<AgentId, CacheEntries<K>, FixedState>;

/// The most recently sealed item for each of an agent's active keys, so at most two.
type CacheEntries<K> = Vec<CacheEntry<K>>;

struct CacheEntry<K> {
    recipient: SealingPublicKey,
    /// The generation of the document, or the ID of the operation.
    version: K,
    sealed: RawJson,
}

/// The maximum number of active keys per agent.
const KEYS_MAX: usize = 2;

impl Sealer {
    /// Derives the shard's random seed from the portal's seed and the shard number.
    pub(crate) fn new(settings: &Settings, shard: usize) -> Self {
        let seed_hash = Sha256::new()
            .chain_update(b"portal-core shard")
            .chain_update(settings.seed)
            .chain_update(shard.to_le_bytes());
        Self {
            rng: ChaCha20Rng::from_seed(seed_hash.finalize().into()),
            seal: settings.seal,
            shard,
            documents: HashMap::default(),
            operations: HashMap::default(),
            seal_count: 0,
        }
    }

    /// Clears the caches. The generator is not reset, so that IDs do not repeat.
    pub(crate) fn clear(&mut self) {
        self.documents.clear();
        self.operations.clear();
    }

    pub(crate) fn seal_count(&self) -> u64 {
        self.seal_count
    }

    /// Seals a plaintext secret. An already sealed one is passed through.
    pub(crate) fn seal(&mut self, recipient: &SealingPublicKey, secret: &ClearOrSealed) -> Sealed {
        match secret {
            ClearOrSealed::Clear(secret) => {
                self.seal_count += 1;
                (self.seal)(recipient, secret.expose().as_bytes(), &mut self.rng)
            }
            ClearOrSealed::Sealed(sealed) => sealed.clone(),
        }
    }

    /// A document as raw JSON, with its secrets sealed to `recipient`.
    pub(crate) fn document(
        &mut self,
        agent: &AgentId,
        recipient: &SealingPublicKey,
        document: &Document,
    ) -> RawJson {
        if let Some(raw) = cache_get(&self.documents, agent, recipient, &document.generation) {
            return raw;
        }
        let (raw, _secrets) = self.seal_document(agent, recipient, document);
        raw
    }

    /// Seals and caches a document. Also returns its cluster secrets, which an enrollment response
    /// repeats: sharing those boxes saves both sides a third of their X25519 operations.
    pub(crate) fn seal_document(
        &mut self,
        agent: &AgentId,
        recipient: &SealingPublicKey,
        document: &Document,
    ) -> (RawJson, BootstrapSecrets) {
        let sealed = document.input.seal(document.generation, &mut |secret| {
            self.seal(recipient, secret)
        });
        let raw = cache_insert(
            &mut self.documents,
            agent,
            recipient,
            document.generation,
            sealed.to_raw(),
        );
        (raw, sealed.secrets)
    }

    /// An operation's parameters as raw JSON, with their secrets sealed to `recipient`.
    pub(crate) fn params(
        &mut self,
        agent: &AgentId,
        recipient: &SealingPublicKey,
        id: &OperationId,
        operation: &Operation,
    ) -> RawJson {
        if operation.kind.secrets().is_empty() {
            return operation.params.raw();
        }
        if let Some(raw) = cache_get(&self.operations, agent, recipient, id) {
            return raw;
        }
        let sealed = operation
            .params
            .seal(&operation.kind, &mut |secret| self.seal(recipient, secret));
        cache_insert(&mut self.operations, agent, recipient, id.clone(), sealed)
    }

    pub(crate) fn mint_agent(&mut self, state: &ShardState) -> AgentId {
        self.mint(shard::mint_agent, |id| state.agents.contains_key(id))
    }

    pub(crate) fn mint_operation(&mut self, state: &ShardState) -> OperationId {
        self.mint(shard::mint_operation, |id| {
            state.operations.contains_key(id)
        })
    }

    pub(crate) fn mint_token(&mut self, state: &ShardState) -> EnrollmentToken {
        self.mint(shard::mint_token, |token| {
            state.tokens.contains_key(&hash_token(token))
        })
    }

    /// Generates values until one is unused. Collisions occur when a portal is restored with its
    /// previous seed.
    fn mint<T>(
        &mut self,
        mint: impl Fn(usize, &mut ChaCha20Rng) -> T,
        is_taken: impl Fn(&T) -> bool,
    ) -> T {
        loop {
            let id = mint(self.shard, &mut self.rng);
            if !is_taken(&id) {
                return id;
            }
        }
    }

    /// Generates random secrets for a new cluster. They apply until a document supplies others.
    pub(crate) fn cluster_secrets(&mut self, cluster: &ClusterId) -> ClusterSecrets {
        let mut secret = || ClearOrSealed::Clear(shard::mint_secret(&mut self.rng).into());
        ClusterSecrets {
            k3s_token: secret(),
            k3s_agent_token: secret(),
            bootstrap: SecretsInput {
                hcloud_token: secret(),
                hcloud_network: None,
                s3: S3Input {
                    endpoint: "https://s3.invalid".to_owned(),
                    region: "fsn1".to_owned(),
                    bucket: "pbx-snapshots".to_owned(),
                    folder: cluster.to_string(),
                    access_key: secret(),
                    secret_key: secret(),
                },
            },
        }
    }
}

fn cache_get<K: PartialEq>(
    cache: &AgentCache<K>,
    agent: &AgentId,
    recipient: &SealingPublicKey,
    version: &K,
) -> Option<RawJson> {
    let entry = cache.get(agent)?.iter().find(|entry| {
        entry.recipient == *recipient
            && (entry.version == *version || mutant!("seals-a-document-once"))
    })?;
    Some(entry.sealed.clone())
}

fn cache_insert<K>(
    cache: &mut AgentCache<K>,
    agent: &AgentId,
    recipient: &SealingPublicKey,
    version: K,
    raw: RawJson,
) -> RawJson {
    let entries = cache.entry(agent.clone()).or_default();
    entries.retain(|entry| entry.recipient != *recipient);
    entries.truncate(KEYS_MAX - 1);
    let entry = CacheEntry {
        recipient: *recipient,
        version,
        sealed: raw.clone(),
    };
    entries.insert(0, entry);
    raw
}
