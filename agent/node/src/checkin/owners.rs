//! Whose files are: the users and groups of a host, as `/etc/passwd` and `/etc/group` have them (passwd(5), group(5)). The agent's
//! own are called `root`, whoever runs it.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;

use agent_drive::files::Root;
use rustix::fs::{Gid, Uid};
use rustix::process::{getegid, geteuid};

const OWN: &str = "root";

pub(super) struct Owners {
    users: Vec<(String, u32)>,
    groups: Vec<(String, u32)>,
}

/// A name that nobody has here.
#[derive(Debug, thiserror::Error)]
#[error("there is no {kind} {name} on this host; the package that creates it is missing")]
pub(super) struct Nobody {
    kind: &'static str,
    name: String,
}

impl Owners {
    pub(super) fn of(root: &Root) -> Self {
        let listed = |file: &str, own: u32| {
            let text = fs::read_to_string(root.path(file)).unwrap_or_default();
            let others = text.lines().filter_map(|line| {
                let mut fields = line.split(':');
                let name = fields.next()?;
                Some((name.to_owned(), fields.nth(1)?.parse().ok()?))
            });
            let others = others.filter(|(name, _)| name != OWN);
            [(OWN.to_owned(), own)].into_iter().chain(others).collect()
        };
        Self {
            users: listed("/etc/passwd", geteuid().as_raw()),
            groups: listed("/etc/group", getegid().as_raw()),
        }
    }

    /// Whose it is, as `chown` has it.
    pub(super) fn name(&self, about: &Metadata) -> String {
        let name = |all: &[(String, u32)], number: u32| {
            let known = all.iter().find(|(_, it)| *it == number);
            known.map_or_else(|| number.to_string(), |(name, _)| name.clone())
        };
        let (user, group) = (about.uid(), about.gid());
        format!("{}:{}", name(&self.users, user), name(&self.groups, group))
    }

    /// Who that is.
    pub(super) fn numbers(&self, owner: &str) -> Result<(Uid, Gid), Nobody> {
        let number = |kind, all: &[(String, u32)], name: &str| {
            let known = all.iter().find(|(it, _)| it == name);
            known.map(|(_, number)| *number).ok_or_else(|| Nobody {
                kind,
                name: name.to_owned(),
            })
        };
        let (user, group) = owner.split_once(':').unwrap_or((owner, owner));
        Ok((
            Uid::from_raw(number("user", &self.users, user)?),
            Gid::from_raw(number("group", &self.groups, group)?),
        ))
    }
}
