//! Reads the state of an etcd member from its directory, while etcd may be down.

use std::path::Path;
use std::{fs, io};

use super::{DATA, Datastore, DatastoreError, io_error};
use crate::host::k3s::etcd::Member;
use crate::host::k3s::files::Settings;
use crate::host::k3s::snapshot::{current_token_hash, members};
use crate::host::support::if_exists;

const CLIENT_URLS: &str = "advertise-client-urls";
const DATABASE: &str = "member/snap/db";
/// k3s writes this file when etcd reports that the member was removed.
pub(super) const TOMBSTONE: &str = "tombstone";
/// Its name during a reset, which k3s would refuse.
pub(super) const HIDDEN_TOMBSTONE: &str = "tombstone-before-reset";

/// The condition of a member's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::host) enum Condition {
    /// The database is damaged, or the member was removed.
    Unusable,
    HasPeers,
    Alone,
}

impl Datastore {
    /// The name and the URLs that k3s has given this server's member. They are empty until it has
    /// done so.
    pub(in crate::host) fn own_member(&self) -> Member {
        let read = |name| fs::read_to_string(self.root.path(DATA).join("etcd").join(name));
        let config = Settings::of_text(&read("config").unwrap_or_default());
        Member {
            name: read("name").unwrap_or_default(),
            peer_urls: config.list("listen-peer-urls"),
            client_urls: config.list(CLIENT_URLS),
            ..Member::default()
        }
    }

    /// `None` if this server has no member. Unlike [`Self::own_member`], fails if that cannot be
    /// read.
    pub(in crate::host) fn client_url(&self) -> Result<Option<String>, DatastoreError> {
        let path = self.root.path(DATA).join("etcd/config");
        let config = if_exists(fs::read_to_string(&path)).map_err(io_error(&path, "reading it"))?;
        Ok(config.and_then(|config| Settings::of_text(&config).list(CLIENT_URLS).pop()))
    }

    /// Whether etcd has run with this datastore, and has not reported its removal.
    pub(in crate::host) fn may_vote(&self) -> bool {
        let directory = self.root.path(DATA).join("etcd");
        directory.join("member/wal").exists() && !directory.join(TOMBSTONE).exists()
    }

    pub(in crate::host) fn stored_members(&self) -> io::Result<Vec<Member>> {
        members(&self.root.path(DATA).join("etcd").join(DATABASE))
    }
}

/// Reads the whole database, to which etcd must not be writing.
pub(in crate::host) fn condition(directory: &Path) -> io::Result<Condition> {
    if [TOMBSTONE, HIDDEN_TOMBSTONE]
        .iter()
        .any(|it| directory.join(it).exists())
    {
        return Ok(Condition::Unusable);
    }
    let file = directory.join(DATABASE);
    match current_token_hash(&file).and_then(|_| members(&file)) {
        Ok(members) if members.len() > 1 => Ok(Condition::HasPeers),
        Ok(_) => Ok(Condition::Alone),
        Err(error) => match error.kind() {
            io::ErrorKind::NotFound => Ok(Condition::Alone),
            io::ErrorKind::InvalidData
            | io::ErrorKind::InvalidInput
            | io::ErrorKind::UnexpectedEof => Ok(Condition::Unusable),
            _ => Err(error),
        },
    }
}
