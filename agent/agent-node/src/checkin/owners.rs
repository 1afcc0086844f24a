//! Maps between names and IDs using the host's `/etc/passwd` and `/etc/group` (passwd(5),
//! group(5)). The name `root` always means the agent's own effective user and group.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;

use agent_core::checkin::OwnerAliases;
use agent_drive::files::Root;
use rustix::fs::{Gid, Uid};
use rustix::process::{getegid, geteuid};

const OWN_NAME: &str = "root";

pub(super) struct Owners {
    users: Vec<(String, u32)>,
    groups: Vec<(String, u32)>,
}

/// A user or group that does not exist on this host.
#[derive(Debug, thiserror::Error)]
#[error("there is no {kind} {name} on this host; the package that creates it is missing")]
pub(super) struct UnknownOwner {
    kind: &'static str,
    name: String,
}

impl Owners {
    pub(super) fn of(root: &Root) -> Self {
        let read_entries = |file: &str, own_id: u32| {
            let text = fs::read_to_string(root.path(file)).unwrap_or_default();
            let others = text.lines().filter_map(|line| {
                let mut fields = line.split(':');
                let name = fields.next()?;
                Some((name.to_owned(), fields.nth(1)?.parse().ok()?))
            });
            let others = others.filter(|(name, _)| name != OWN_NAME);
            [(OWN_NAME.to_owned(), own_id)]
                .into_iter()
                .chain(others)
                .collect()
        };
        Self {
            users: read_entries("/etc/passwd", geteuid().as_raw()),
            groups: read_entries("/etc/group", getegid().as_raw()),
        }
    }

    /// The names that [`Self::name`] never returns, because an earlier entry has the same ID.
    pub(super) fn aliases(&self) -> OwnerAliases {
        OwnerAliases {
            users: aliases(&self.users),
            groups: aliases(&self.groups),
        }
    }

    /// A file's owner as `user:group`, with the first name of each ID.
    pub(super) fn name(&self, metadata: &Metadata) -> String {
        let name = |entries: &[(String, u32)], id: u32| {
            let entry = entries.iter().find(|(_, it)| *it == id);
            entry.map_or_else(|| id.to_string(), |(name, _)| name.clone())
        };
        let user = metadata.uid();
        let group = metadata.gid();
        format!("{}:{}", name(&self.users, user), name(&self.groups, group))
    }

    /// Resolves `user:group`, or a single name that stands for both.
    pub(super) fn ids(&self, owner: &str) -> Result<(Uid, Gid), UnknownOwner> {
        let lookup = |kind, entries: &[(String, u32)], name: &str| {
            let entry = entries.iter().find(|(it, _)| it == name);
            entry.map(|(_, id)| *id).ok_or_else(|| UnknownOwner {
                kind,
                name: name.to_owned(),
            })
        };
        let (user, group) = owner.split_once(':').unwrap_or((owner, owner));
        Ok((
            Uid::from_raw(lookup("user", &self.users, user)?),
            Gid::from_raw(lookup("group", &self.groups, group)?),
        ))
    }
}

fn aliases(entries: &[(String, u32)]) -> BTreeMap<String, String> {
    let mut first_names = BTreeMap::new();
    let mut aliases = BTreeMap::new();
    for (name, id) in entries {
        let first_name = *first_names.entry(id).or_insert(name);
        aliases.entry(name).or_insert(first_name);
    }
    aliases
        .into_iter()
        .filter(|(name, first_name)| name != first_name)
        .map(|(name, first_name)| (name.clone(), first_name.clone()))
        .collect()
}
