//! Remembers the portal's tokens from an enrollment until k3s's datastore is seen with one of them
//! (FILE-21). After that, a rotation is the operator's decision, and nothing is compared.

use std::fs;
use std::path::PathBuf;

use agent_core::pbx::k3s::token_hash;
use agent_drive::files::Root;
use protocol::pbx::enroll::K3sBootstrap;
use serde::{Deserialize, Serialize};

use crate::host::credentials::SecretSource;
use crate::host::support::if_exists;
use crate::host::task::{TaskError, file_error, task_error, write_private};

const RECORD: &str = "/var/lib/pbx-agent/portal-tokens.json";

/// The hashes by which k3s identifies tokens.
#[derive(Serialize, Deserialize)]
pub(in crate::host) struct PortalTokens {
    /// The enrollment's, and those of later rejoins.
    tokens: Vec<String>,
    agent_token: String,
}

impl PortalTokens {
    pub(super) fn of_enrollment(
        enrollment: &K3sBootstrap,
        secrets: &dyn SecretSource,
    ) -> Result<Self, TaskError> {
        let hash = |sealed| {
            let secret = secrets.open_sealed(sealed);
            let secret =
                secret.ok_or_else(|| task_error("the portal's token cannot be decrypted"))?;
            Ok::<_, TaskError>(token_hash(secret.expose_text().unwrap_or_default().trim()))
        };
        Ok(Self {
            tokens: vec![hash(&enrollment.token)?],
            agent_token: hash(&enrollment.agent_token)?,
        })
    }

    /// `None` once the tokens have agreed.
    pub(super) fn pending(root: &Root) -> Result<Option<Self>, TaskError> {
        let path = path(root);
        let read = fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        if_exists(read).map_err(|error| file_error(&path, &error))
    }

    pub(super) fn store(&self, root: &Root) -> Result<(), TaskError> {
        write_private(&path(root), &serde_json::to_vec(self)?)
    }

    pub(super) fn forget(root: &Root) -> Result<(), TaskError> {
        let path = path(root);
        if_exists(fs::remove_file(&path)).map_err(|error| file_error(&path, &error))?;
        Ok(())
    }

    /// The portal also knows the token that it sends with a rejoin.
    pub(in crate::host) fn add_if_pending(root: &Root, token: &str) -> Result<(), TaskError> {
        match Self::pending(root)? {
            Some(mut pending) if !pending.has_token(token) => {
                pending.tokens.push(token_hash(token));
                pending.store(root)
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn has_token(&self, token: &str) -> bool {
        self.tokens.contains(&token_hash(token))
    }

    pub(super) fn has_agent_token(&self, token: &str) -> bool {
        self.agent_token == token_hash(token)
    }
}

fn path(root: &Root) -> PathBuf {
    root.path(RECORD)
}
