//! Finds out from a snapshot's content whether this node can run the cluster in it (OP-3).
//!
//! k3s notices a wrong token only after it has replaced the datastore, and never notices a missing
//! encryption key.

mod bolt;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::num::NonZeroU32;
use std::path::Path;

use agent_core::pbx::k3s::token_hash;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost::Message as _;
use ring::{aead, pbkdf2};
use zeroize::Zeroizing;

use self::bolt::Database;
use super::compatibility::{Passwords, foreign_pod_range};
use super::encryption::{KEY_FILE, Keys};
use super::etcd::Member;
use super::files::{Settings, Token};

const PBKDF2_ROUNDS: NonZeroU32 = NonZeroU32::new(4096).expect("it is not zero");

#[derive(Debug, thiserror::Error)]
pub(in crate::host) enum SnapshotError {
    #[error("the snapshot is damaged: {0}")]
    Unreadable(#[from] io::Error),
    #[error(
        "the snapshot was taken with another token than this node's; choose a snapshot of this cluster, or, after \
         `k3s token rotate`, set `token` in k3s's configuration to the one that was valid when the snapshot was taken"
    )]
    ForeignToken,
    #[error(
        "the snapshot's cluster has another `agent-token` than this node, and k3s would not start; set it in k3s's configuration \
         to that of the server that took the snapshot, or remove it if that server had none"
    )]
    ForeignAgentToken,
    #[error(
        "the pod range {range} of the snapshot's Node {node} is outside this node's `cluster-cidr`, and k3s would exit; set it in \
         k3s's configuration to that of the server that took the snapshot"
    )]
    ForeignPodRange { node: String, range: String },
    #[error("the snapshot is damaged: its certificates and keys cannot be decrypted")]
    Undecryptable,
    #[error(
        "the key of {count} Secret(s) in the snapshot, such as {example}, is not in the snapshot, and k3s would not start; {remedy}"
    )]
    MissingKey {
        count: usize,
        example: String,
        remedy: String,
    },
}

/// The fields of etcd's `mvccpb.KeyValue` that are needed here.
#[derive(prost::Message)]
struct Revision {
    #[prost(bytes, tag = 1)]
    key: Vec<u8>,
    #[prost(bytes, tag = 5)]
    value: Vec<u8>,
}

/// A stored Kubernetes object (`runtime.Unknown`), read as a Node.
#[derive(prost::Message)]
struct StoredNode {
    #[prost(message, optional, tag = 2)]
    node: Option<NodeObject>,
}

#[derive(prost::Message)]
struct NodeObject {
    #[prost(message, optional, tag = 2)]
    spec: Option<NodeSpec>,
}

#[derive(prost::Message)]
struct NodeSpec {
    #[prost(string, repeated, tag = 7)]
    pod_ranges: Vec<String>,
}

/// The parts of a node that must fit a snapshot.
#[derive(Default)]
pub(in crate::host) struct Restorer {
    pub(in crate::host) token: Zeroizing<String>,
    pub(in crate::host) agent_token: Zeroizing<String>,
    pub(in crate::host) can_clear_agent_token: bool,
    pub(in crate::host) keys: Keys,
    pub(in crate::host) settings: Settings,
}

/// The settings with which a node can run the cluster in a snapshot.
pub(in crate::host) struct Requirements {
    pub(in crate::host) encrypts_secrets: bool,
    /// The node has an agent token, but the cluster has none, as after k3s's install script.
    pub(in crate::host) clears_agent_token: bool,
}

/// Checks a snapshot against a node.
pub(in crate::host) fn requirements(
    file: File,
    own: &Restorer,
) -> Result<Requirements, SnapshotError> {
    let database = Database::of(file)?;
    let token = own.token.as_str();
    let key = format!("/bootstrap/{}", token_hash(token));
    let bootstrap = current_values(&database, &key, <[u8]>::to_vec)?.remove(&b""[..]);
    let bootstrap = bootstrap.ok_or(SnapshotError::ForeignToken)?;
    let (stored_keys, passwords) = decrypt(Token::parse(token).password, &bootstrap)
        .and_then(|data| {
            Keys::of_bootstrap(&data)
                .ok()
                .zip(Passwords::of_bootstrap(&data).ok())
        })
        .ok_or(SnapshotError::Undecryptable)?;
    let has_other_agent_token = passwords.rejects_agent_token(token, &own.agent_token);
    let works_without = own.can_clear_agent_token && !passwords.rejects_agent_token(token, "");
    if has_other_agent_token && !works_without {
        return Err(SnapshotError::ForeignAgentToken);
    }
    for (node, ranges) in current_values(&database, "/registry/minions/", pod_ranges)? {
        if let Some(range) = foreign_pod_range(&own.settings, ranges.as_deref().unwrap_or(&[])) {
            return Err(SnapshotError::ForeignPodRange {
                node: String::from_utf8_lossy(&node).into_owned(),
                range: range.to_owned(),
            });
        }
    }

    // A reset installs the snapshot's keys. If it has none, the node keeps its own.
    let keys = stored_keys.as_ref().unwrap_or(&own.keys);
    let secrets = current_values(&database, "/registry/secrets/", |it| keys.can_decrypt(it))?;
    let mut lost = secrets.iter().filter(|(_, it)| **it == Some(false));
    if let Some((name, _)) = lost.next() {
        return Err(SnapshotError::MissingKey {
            count: lost.count() + 1,
            example: String::from_utf8_lossy(name).into_owned(),
            remedy: match stored_keys {
                Some(_) => "choose another snapshot".to_owned(),
                None => format!(
                    "stop k3s, keep a copy of {KEY_FILE}, and replace it with the one from the server that took the snapshot"
                ),
            },
        });
    }
    Ok(Requirements {
        encrypts_secrets: stored_keys.is_some() || secrets.values().any(Option::is_some),
        clears_agent_token: has_other_agent_token,
    })
}

/// `None` if the Node is stored in another form than Kubernetes's default.
fn pod_ranges(stored: &[u8]) -> Option<Vec<String>> {
    let stored = StoredNode::decode(stored.strip_prefix(b"k8s\0")?).ok()?;
    Some(stored.node?.spec?.pod_ranges)
}

/// The hash of the token that last encrypted the bootstrap data in a datastore, which etcd may be
/// writing to.
pub(super) fn current_token_hash(file: &Path) -> io::Result<Option<String>> {
    let mut newest = None;
    // etcd soon reuses the pages of its newest revisions, so those are read first.
    Database::open(file)?
        .last_pages_first()
        .for_each(b"key", &mut |number, encoded| {
            if memchr::memmem::find(encoded, b"/bootstrap/").is_some()
                && let Some(hash) = Revision::decode(encoded)?.key.strip_prefix(b"/bootstrap/")
                && !is_deletion(number)
            {
                newest = newest.take().max(Some((number.to_vec(), hash.to_vec())));
            }
            Ok(())
        })?;
    Ok(newest.map(|(_, hash)| String::from_utf8_lossy(&hash).into_owned()))
}

/// The etcd members that a datastore lists.
pub(in crate::host) fn members(file: &Path) -> io::Result<Vec<Member>> {
    let mut members = Vec::new();
    Database::open(file)?.for_each(b"members", &mut |_, member| {
        members.push(serde_json::from_slice(member)?);
        Ok(())
    })?;
    Ok(members)
}

/// Summarizes the value of each key that starts with `prefix`, by the rest of the key. A snapshot
/// also holds earlier values and deleted keys, which are left out.
fn current_values<T>(
    database: &Database,
    prefix: &str,
    summarize: impl Fn(&[u8]) -> T,
) -> io::Result<BTreeMap<Vec<u8>, T>> {
    let mut values = BTreeMap::new();
    database.for_each(b"key", &mut |number, encoded| {
        let revision = Revision::decode(encoded)?;
        if let Some(name) = revision.key.strip_prefix(prefix.as_bytes()) {
            if is_deletion(number) {
                values.remove(name);
            } else {
                values.insert(name.to_vec(), summarize(&revision.value));
            }
        }
        Ok(())
    })?;
    Ok(values)
}

/// The keys of etcd's bucket `key` are revision numbers. That of a deletion is followed by a `t`.
fn is_deletion(revision_number: &[u8]) -> bool {
    const REVISION_NUMBER_BYTES: usize = 17;
    revision_number.get(REVISION_NUMBER_BYTES) == Some(&b't')
}

/// Decrypts k3s's bootstrap data: `SALT:BASE64(nonce, ciphertext)`, in AES-GCM with a key derived
/// from the password.
fn decrypt(password: &str, stored: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (salt, sealed) = str::from_utf8(stored).ok()?.split_once(':')?;
    let mut key = Zeroizing::new([0; 32]);
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA1,
        PBKDF2_ROUNDS,
        salt.as_bytes(),
        password.as_bytes(),
        &mut *key,
    );
    let key = aead::LessSafeKey::new(aead::UnboundKey::new(&aead::AES_256_GCM, &*key).ok()?);
    let mut sealed = Zeroizing::new(BASE64.decode(sealed).ok()?);
    let (nonce, ciphertext) = sealed.split_first_chunk_mut()?;
    let nonce = aead::Nonce::assume_unique_for_key(*nonce);
    let data = key.open_in_place(nonce, aead::Aad::empty(), ciphertext);
    Some(Zeroizing::new(data.ok()?.to_vec()))
}

#[cfg(test)]
mod tests;
