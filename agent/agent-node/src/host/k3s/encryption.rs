//! The keys with which k3s encrypts Secrets at rest.
//!
//! k3s copies its key file into the datastore when it creates a cluster, but not at later starts.
//! If `secrets-encryption` is switched on afterwards, the key exists only on that node, and no
//! other machine can restore the cluster or join it.

use std::path::PathBuf;
use std::{fs, io};

use aes::Aes256;
use aes::cipher::{BlockDecrypt as _, KeyInit as _};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use crypto_secretbox::{AeadInPlace as _, XSalsa20Poly1305};
use serde_json::Value;
use zeroize::Zeroizing;

use super::files::K3sFiles;
use crate::host::support::{hash_file, items};
use crate::host::task::{TaskError, file_error};

pub(in crate::host) const KEY_FILE: &str =
    "/var/lib/rancher/k3s/server/cred/encryption-config.json";
/// The stage of the last key rotation, and the hash of the key file.
const KEY_STATE: &str = "/var/lib/rancher/k3s/server/cred/encryption-state.json";

/// How far the end of a key's name is searched for in an encrypted value.
const NAME_SUFFIX_BYTES_MAX: usize = 40;
const AES_BLOCK_BYTES: usize = 16;
const SECRETBOX_NONCE_BYTES: usize = 24;
const SECRETBOX_TAG_BYTES: usize = 16;

/// Whether a key decrypts some data. `None` if either is too short.
type Decrypts = fn(&[u8], &[u8]) -> Option<bool>;

/// The keys of an `EncryptionConfiguration`. k3s reuses their names, so only the bytes identify
/// them.
#[derive(Default)]
pub(in crate::host) struct Keys(Zeroizing<Vec<Vec<u8>>>);

impl Keys {
    /// The node's keys. There are none if k3s has never run with encryption.
    pub(in crate::host) fn of_node(k3s: &K3sFiles) -> Result<Self, TaskError> {
        let path = k3s.data_path(KEY_FILE);
        match fs::read(&path).and_then(|text| Self::parse(&Zeroizing::new(text))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            keys => keys.map_err(|error| file_error(&path, &error)),
        }
    }

    /// The keys in k3s's bootstrap data, which holds the files that all servers share. `None` if it
    /// has no key file.
    pub(super) fn of_bootstrap(data: &[u8]) -> io::Result<Option<Self>> {
        let file = bootstrap_file(data, "EncryptionConfig")?;
        file.map(|it| Self::parse(&it)).transpose()
    }

    fn parse(text: &[u8]) -> io::Result<Self> {
        // k3s replaces an empty file.
        if text.is_empty() {
            return Ok(Self::default());
        }
        let config: Value = serde_json::from_slice(text)?;
        let keys = items(&config["resources"])
            .flat_map(|resource| items(&resource["providers"]))
            .flat_map(|it| items(&it["aescbc"]["keys"]).chain(items(&it["secretbox"]["keys"])))
            .map(|key| decode(key["secret"].as_str().unwrap_or_default()));
        Ok(Self(Zeroizing::new(keys.collect::<io::Result<_>>()?)))
    }

    pub(in crate::host) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::host) fn contains_all(&self, other: &Self) -> bool {
        other.0.iter().all(|key| self.0.contains(key))
    }

    /// Whether one of the keys decrypts a value in etcd. `None` if k3s did not encrypt it: an
    /// operator's own provider has other key names.
    pub(in crate::host) fn can_decrypt(&self, stored: &[u8]) -> Option<bool> {
        let (name, decrypts): (_, Decrypts) =
            match stored.strip_prefix(b"k8s:enc:aescbc:v1:aescbckey") {
                Some(rest) => (rest, decrypts_aescbc),
                None => (
                    stored.strip_prefix(b"k8s:enc:secretbox:v1:secretboxkey")?,
                    decrypts_secretbox,
                ),
            };
        // The name of a rotated key ends with a time, which has colons too.
        let separators = memchr::memchr_iter(b':', &name[..name.len().min(NAME_SUFFIX_BYTES_MAX)]);
        let mut candidates = separators.map(|at| &name[at + 1..]);
        Some(candidates.any(|data| self.0.iter().any(|key| decrypts(key, data) == Some(true))))
    }
}

/// One file of k3s's bootstrap data.
pub(super) fn bootstrap_file(data: &[u8], name: &str) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    let files: serde_json::Map<String, Value> = serde_json::from_slice(data)?;
    // Old releases stored the content without a timestamp around it.
    let content = files
        .get(name)
        .and_then(|it| it.get("Content").unwrap_or(it).as_str());
    content.map(|it| decode(it).map(Zeroizing::new)).transpose()
}

/// The state file, if it describes another key file than the present one. k3s then refuses to
/// rotate its keys. It creates a missing state file at its start, but never corrects one.
pub(in crate::host) fn stale_key_state(k3s: &K3sFiles) -> Option<PathBuf> {
    let file = k3s.data_path(KEY_STATE);
    let hash = hash_file(&k3s.data_path(KEY_FILE)).ok()?;
    let state = fs::read_to_string(&file).ok()?;
    (!state.contains(&hash.to_string())).then_some(file)
}

/// CBC is not authenticated, so this checks that the first block is the start of a Kubernetes
/// object.
fn decrypts_aescbc(key: &[u8], data: &[u8]) -> Option<bool> {
    let (vector, blocks) = data.split_first_chunk::<AES_BLOCK_BYTES>()?;
    let mut block = (*blocks.first_chunk::<AES_BLOCK_BYTES>()?).into();
    Aes256::new_from_slice(key).ok()?.decrypt_block(&mut block);
    let start: Vec<u8> = block.iter().zip(vector).map(|(a, b)| a ^ b).collect();
    Some(start.starts_with(b"k8s\0") || start.starts_with(b"{\"kind\""))
}

fn decrypts_secretbox(key: &[u8], data: &[u8]) -> Option<bool> {
    let (nonce, rest) = data.split_first_chunk::<SECRETBOX_NONCE_BYTES>()?;
    let (tag, ciphertext) = rest.split_first_chunk::<SECRETBOX_TAG_BYTES>()?;
    let mut buffer = Zeroizing::new(ciphertext.to_vec());
    let cipher = XSalsa20Poly1305::new_from_slice(key).ok()?;
    let opened = cipher.decrypt_in_place_detached(nonce.into(), b"", &mut buffer, tag.into());
    Some(opened.is_ok())
}

fn decode(base64: &str) -> io::Result<Vec<u8>> {
    let invalid = |_| io::Error::new(io::ErrorKind::InvalidData, "a key is not in base64");
    BASE64.decode(base64).map_err(invalid)
}
