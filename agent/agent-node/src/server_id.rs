//! Detects a state directory that was copied to another server (ENR-2).
//!
//! The provider's server ID is stored at enrollment and compared at each start. A state directory
//! from version 0.1.0 has no stored ID and adopts the first one that it reads.

use agent_core::pbx::durable::Durable;
use agent_drive::files::Root;
use protocol::id::ServerId;
use serde::{Deserialize, Serialize};

use crate::state::{self, StateDir, StateError};

const FILE: &str = "server.json";

/// The server that a state directory belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    pub(crate) enrolled: ServerId,
    /// Stored so that a clone stays idle while the metadata service is down.
    pub(crate) last_seen: ServerId,
}

impl Binding {
    /// The stored binding, if there is one.
    pub fn read(root: &Root) -> Option<Self> {
        serde_json::from_str(state::peek(root, FILE)?.get()).ok()
    }

    /// The stored binding, unless the enrollment has yet to read the server ID, as after a new
    /// token (ENR-12).
    pub fn of(root: &Root, durable: &Durable) -> Option<Self> {
        let enrollment = durable.enrollment.as_deref();
        Self::read(root).filter(|_| enrollment.is_none_or(|it| it.server_id.is_some()))
    }

    pub(crate) fn write(self, state_dir: &StateDir) -> Result<(), StateError> {
        let (mut file, _) = state_dir.record(FILE)?;
        let record = serde_json::value::to_raw_value(&self).expect("server IDs serialize to JSON");
        file.write(&record)
    }

    /// Why the agent must not run on this server, if it is a clone.
    pub fn mismatch(self) -> Option<String> {
        let ServerId(enrolled) = self.enrolled;
        let ServerId(current) = self.last_seen;
        if enrolled == current {
            return None;
        }
        Some(format!(
            "this disk was cloned: it enrolled on server {enrolled} and now runs on server {current}; \
             run `pbx-agent uninstall --yes` and enroll with a new token"
        ))
    }
}
