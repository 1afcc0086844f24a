//! Identities that outlive a run: a directory with one file per agent, so that a later run has the
//! same agents, with any seed and without tokens.
//!
//! A file contains the state that a real node would retain: its names, its key seed, its enrollment
//! response and the agent's persisted state. It is replaced whenever that state is written, and
//! read at the start of a run. Cluster state (snapshots, Secrets, data) is not included, and starts
//! fresh in each run.
//!
//! A file is enough to impersonate its agent, so only the owner can read the directory and its
//! files. Errors never quote a file, because it may contain a token.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use agent_core::pbx::durable::Durable;

use agent_core::time::Monotonic;
use agent_drive::files::{self, Durability, Root};
use fleet_sim::faults::NodeFaults;
use fleet_sim::host::{Server, SimHost};
use protocol::hash::Sha256Hex;
use protocol::id::{AgentVersion, ClusterId, EnrollmentToken, EntryName, NodeName, ServerId};
use protocol::pbx::enroll::EnrollResponse;
use protocol::pbx::sync::BootReport;
use scenario::Population;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::panics::lock;
use crate::plan::credentials::{CredentialError, read_at_most};
use crate::plan::population::{AgentSeed, AgentSpec};
use crate::plan::stored_agent::{PreviousState, StoredAgent};

/// The version of the file format.
const SCHEMA: u32 = 1;
/// The size limit of a file. An enrollment response and the persisted state take a few hundred KiB
/// at most.
const BYTES_MAX: usize = 4 << 20;

/// A directory of stored identities.
#[derive(Debug, Clone)]
pub(crate) struct Identities(Root);

/// The contents of one agent's file.
#[derive(Serialize, Deserialize)]
struct IdentityFile {
    schema: u32,
    cluster_id: ClusterId,
    node_name: NodeName,
    server_id: ServerId,
    boot_image_sha256: Sha256Hex,
    token: Option<EnrollmentToken>,
    key_seed: u64,
    bootstrap: Option<Arc<EnrollResponse>>,
    durable: Box<RawValue>,
}

impl Identities {
    /// Opens the directory, creating it if necessary, and checks that it is writable.
    pub(crate) fn open(directory: &Path) -> Result<Self, CredentialError> {
        let to_error = |error: io::Error| CredentialError::new(directory.display(), error);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .map_err(to_error)?;
        let probe = directory.join(".probe");
        File::create(&probe)
            .and_then(|_| fs::remove_file(&probe))
            .map_err(to_error)?;
        Ok(Self(Root::new(directory)))
    }

    /// Locks the directory until the returned file is closed. Two runs that shared it would act as
    /// the same agents.
    ///
    /// # Errors
    /// If another run holds the lock.
    pub(crate) fn lock(directory: &Path) -> Result<File, CredentialError> {
        let to_error = |error: io::Error| CredentialError::new(directory.display(), error);
        let lock_file = File::open(directory).map_err(to_error)?;
        match lock_file.try_lock() {
            Ok(()) => Ok(lock_file),
            Err(TryLockError::WouldBlock) => {
                let reason = "another run is using these identities; wait for it, or \
                              choose another directory";
                Err(CredentialError::new(directory.display(), reason))
            }
            Err(TryLockError::Error(error)) => Err(to_error(error)),
        }
    }

    /// Loads the agent that an earlier run stored. Returns `None` if there is none, or if it gave
    /// up enrolling.
    ///
    /// # Errors
    /// If the file is unreadable or invalid.
    pub(crate) fn load(
        &self,
        seed: u64,
        population: &Population,
        index: u64,
    ) -> Result<Option<AgentSpec>, CredentialError> {
        let file = self.file(population, index);
        let to_error = |reason: String| CredentialError::new(file.display(), reason);
        let bytes = match File::open(&file).and_then(|file| read_at_most(file, BYTES_MAX)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| to_error(error.to_string()))?,
        };
        let contents: IdentityFile = serde_json::from_slice(&bytes).map_err(|error| {
            // serde's message is not used, because it may quote the input.
            to_error(format!(
                "line {}, column {}: not a stored identity",
                error.line(),
                error.column()
            ))
        })?;

        if contents.schema > SCHEMA {
            return Err(to_error(format!(
                "it has schema {}, but this version reads up to {SCHEMA}; use the version that wrote it",
                contents.schema
            )));
        }
        let durable = Durable::read(contents.durable.get().as_bytes())
            .map_err(|error| to_error(error.to_string()))?;
        if durable.identity.is_none() && durable.idle.is_some() {
            // The agent never enrolled and its token is useless, so it starts over.
            return Ok(None);
        }

        let stored = StoredAgent {
            file: file.clone(),
            bootstrap: Mutex::new(contents.bootstrap.clone()),
            previous: Some(PreviousState {
                durable: Arc::new(durable),
                bootstrap: contents.bootstrap.clone(),
            }),
        };
        // A trial restore on a scratch node reports a corrupt file before the run starts.
        stored
            .replay_tasks(&mut contents.scratch_node(), Monotonic::from_ms(0))
            .map_err(|error| to_error(error.to_string()))?;

        Ok(Some(AgentSpec {
            lineage: AgentSeed::new(seed, &population.name, index),
            index,
            cluster: contents.cluster_id,
            node: contents.node_name,
            server_id: contents.server_id,
            boot_image: contents.boot_image_sha256,
            token: contents.token,
            key_seed: contents.key_seed,
            kept: Some(Arc::new(stored)),
        }))
    }

    /// Makes a new agent save its identity here, starting with its first state write.
    #[must_use]
    pub(crate) fn persist(&self, spec: AgentSpec, population: &Population) -> AgentSpec {
        let stored = StoredAgent {
            file: self.file(population, spec.index),
            previous: None,
            bootstrap: Mutex::default(),
        };
        AgentSpec {
            kept: Some(Arc::new(stored)),
            ..spec
        }
    }

    fn file(&self, population: &Population, index: u64) -> PathBuf {
        self.0.path(format!("{}-{index}.json", population.name))
    }
}

impl StoredAgent {
    /// Saves the agent's current state. The file is small and not synced, so the write is fast
    /// enough for a shared runtime thread. A power failure loses at most one run's progress.
    pub fn write(&self, spec: &AgentSpec, durable: &Durable) {
        let bootstrap = lock(&self.bootstrap);
        let contents = IdentityFile {
            schema: SCHEMA,
            cluster_id: spec.cluster.clone(),
            node_name: spec.node.clone(),
            server_id: spec.server_id,
            boot_image_sha256: spec.boot_image,
            token: match durable.identity {
                Some(_) => None,
                None => spec.token.clone(),
            },
            key_seed: spec.key_seed,
            bootstrap: bootstrap.clone(),
            durable: to_raw_value(durable)
                .expect("persisted state has only string keys and raw JSON"),
        };
        let written = serde_json::to_vec(&contents)
            .map_err(io::Error::from)
            .and_then(|contents| {
                files::replace(&self.file, 0o600, &contents, Durability::ProgramEnd)
            });
        if let Err(error) = written {
            tracing::error!(file = %self.file.display(), %error, "an identity could not be saved");
        }
    }
}

impl IdentityFile {
    /// A scratch node for validating this file.
    fn scratch_node(&self) -> SimHost {
        let server = Server {
            node: self.node_name.clone(),
            cluster: self.cluster_id.clone(),
            faults: NodeFaults::default(),
            id: self.server_id,
            boot: BootReport {
                image_sha256: self.boot_image_sha256,
                entry: EntryName::new("trial.efi").expect("the entry name is valid"),
            },
            k3s_version: crate::plan::population::K3S_VERSION.to_owned(),
            costs: Arc::default(),
            key_seed: self.key_seed,
            agent_version: AgentVersion::new("1.4.0").expect("the version is valid"),
            quirks: Arc::default(),
        };
        SimHost::new(server, Arc::default())
    }
}

#[cfg(test)]
mod tests {
    use agent_core::machine::KeyHandle;
    use agent_core::pbx::durable::{EnrollStep, Identity, KeyPairs};
    use agent_core::pbx::task::KeySlot;
    use protocol::time::Timestamp;

    use super::*;
    use crate::plan::stored_agent::NodeRestorer;

    #[test]
    fn second_run_cannot_lock_directory() {
        let directory = tempfile::tempdir().unwrap();
        let lock_file = Identities::lock(directory.path()).unwrap();
        let error = Identities::lock(directory.path()).unwrap_err().to_string();
        assert!(
            error.contains("another run is using these identities"),
            "{error}"
        );
        // After closing it, a child that another test is starting could still hold the lock.
        lock_file.unlock().unwrap();
        Identities::lock(directory.path()).unwrap();
    }

    fn node() -> SimHost {
        let contents = IdentityFile {
            schema: SCHEMA,
            cluster_id: "clu_1".parse().unwrap(),
            node_name: "n-1".parse().unwrap(),
            server_id: ServerId(1),
            boot_image_sha256: Sha256Hex::of(b"image"),
            token: None,
            key_seed: 7,
            bootstrap: None,
            durable: to_raw_value(&Durable::default()).unwrap(),
        };
        contents.scratch_node()
    }

    /// The first four keys that a node with this seed generates.
    fn keys() -> [KeyHandle; 4] {
        let mut host = node();
        let mut node = NodeRestorer {
            host: &mut host,
            now: Monotonic::from_ms(0),
        };
        let mut last = node.generate_keys(KeySlot::First).unwrap();
        std::array::from_fn(|_| {
            let current = last;
            last = node
                .generate_keys(KeySlot::Next {
                    old: current.signing,
                })
                .unwrap();
            current
        })
    }

    fn restore_node(active: KeyHandle, other: Option<KeyHandle>) -> Result<SimHost, String> {
        let pairs = |handle| KeyPairs {
            handle,
            created_at: Timestamp::from_unix_ms(0),
        };
        let durable = Durable {
            identity: Some(Identity {
                agent_id: "agt_1".parse().unwrap(),
                active: pairs(active),
                other: other.map(|other| Box::new(pairs(other))),
            }),
            enrollment: Some(Box::new(agent_core::pbx::durable::Enrollment {
                step: EnrollStep::StoreAnswer,
                attempt: 1,
                keys: Some(pairs(active)),
                server_id: Some(ServerId(1)),
                refusals: 0,
            })),
            ..Durable::default()
        };
        let stored = StoredAgent {
            file: PathBuf::new(),
            bootstrap: Mutex::default(),
            previous: Some(PreviousState {
                durable: Arc::new(durable),
                bootstrap: None,
            }),
        };
        let mut host = node();
        stored
            .restore(&mut host, Monotonic::from_ms(0))
            .map(|()| host)
    }

    #[test]
    fn restores_exactly_the_keys_in_persisted_state() {
        let keys = keys();
        // The active key and the other key: before, during and after a rotation, and after a
        // rotation that was started several times.
        for (active, other) in [
            (0, None),
            (0, Some(1)),
            (1, Some(0)),
            (1, None),
            (0, Some(3)),
            (3, Some(0)),
            (1, Some(3)),
            (3, None),
        ] {
            let host = restore_node(keys[active], other.map(|at: usize| keys[at])).unwrap();
            for (at, key) in keys.iter().enumerate() {
                let expected = at == active || Some(at) == other;
                let has_key = host.sign(key, b"x").is_some();
                assert_eq!(has_key, expected, "{active} {other:?}: key {at}");
            }
        }
    }

    #[test]
    fn rejects_keys_from_another_seed() {
        let unrelated_key = protocol::sign::SigningKey::from_seed([9; 32]).public();
        let corrupt = KeyHandle {
            signing: unrelated_key,
            ..keys()[0]
        };
        let error = restore_node(corrupt, None).map(drop).unwrap_err();
        assert!(error.contains("do not match the stored seed"), "{error}");
    }
}
