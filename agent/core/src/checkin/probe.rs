//! Checks that a renderer asks the host to perform during an inspection.
//!
//! [`InspectRequest`] and [`HostState`] are released structs that cannot get new fields. A probe and
//! its result therefore travel in their `files`, under a key that is not a path. A host that does
//! not know a probe returns no result for it.

use serde::{Deserialize, Serialize};

use super::task::{FileState, HostState, InspectRequest};

const KEY_PREFIX: &str = "probe:";

/// A check that either passes or fails with a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Probe {
    /// A supported postsrsd is installed, and no other program uses its ports.
    PostsrsdUsable,
    /// postsrsd is running.
    PostsrsdRuns,
    /// The SASL mechanisms for password logins are installed.
    SaslModules,
    /// Postfix can query an SQL table. The failure message is that of `postmap`.
    SqlLookup {
        /// `pgsql` or `mysql`.
        driver: String,
        /// The table's configuration file, without the password, which the host adds.
        table: String,
    },
}

impl Probe {
    /// The entry for [`InspectRequest::files`].
    pub(super) fn key(&self) -> String {
        let json = serde_json::to_string(self).expect("a probe always serializes to JSON");
        format!("{KEY_PREFIX}{json}")
    }
}

impl InspectRequest {
    /// The entries of `files` that are paths.
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.files.iter().filter(|it| !it.starts_with(KEY_PREFIX))
    }

    /// The entries of `files` that are probes.
    pub fn probes(&self) -> impl Iterator<Item = Probe> {
        let keys = self.files.iter();
        keys.filter_map(|key| serde_json::from_str(key.strip_prefix(KEY_PREFIX)?).ok())
    }
}

impl HostState {
    pub fn set_probe_result(&mut self, probe: &Probe, result: Result<(), String>) {
        let state = FileState {
            content: result.err().map(String::into_bytes),
            mode: 0,
            owner: String::new(),
        };
        self.files.insert(probe.key(), state);
    }

    pub(super) fn probe_result(&self, probe: &Probe) -> Option<Result<(), String>> {
        Some(match &self.files.get(&probe.key())?.content {
            None => Ok(()),
            Some(message) => Err(String::from_utf8_lossy(message).into_owned()),
        })
    }
}
