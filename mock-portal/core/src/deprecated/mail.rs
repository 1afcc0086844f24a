//! The released mail configuration, which has no database type.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::internal;
use crate::manager::Manager;
use crate::manager::mail::{MailDomainInput, MailHost, RelayInput};

/// The mail configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MailInput {
    /// The mail host's public name, such as `mail.example.com`.
    pub hostname: Option<String>,
    /// The domains that have mail.
    pub domains: Vec<MailDomainInput>,
    /// The IDs of all accounts.
    pub accounts: Vec<String>,
    /// The account database. Default: on the mail host.
    pub database: DatabaseInput,
    /// The relay for outgoing mail.
    pub relay: Option<RelayInput>,
}

/// The PostgreSQL database of mail accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DatabaseInput {
    /// Its server.
    pub host: Option<String>,
    /// Its port.
    pub port: Option<u16>,
    /// Its name.
    pub name: String,
}

impl Default for DatabaseInput {
    fn default() -> Self {
        Self {
            host: None,
            port: None,
            name: "cluster_manager".to_owned(),
        }
    }
}

/// The mail configuration without secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct MailView {
    /// The configuration; null until it is set.
    pub mail: Option<MailInput>,
    /// The host that holds the mail claim.
    pub host: Option<MailHost>,
}

fn released(view: internal::MailView) -> MailView {
    let mail = view.mail.map(|input| {
        let internal::DatabaseInput {
            host, port, name, ..
        } = input.database;
        MailInput {
            hostname: input.hostname,
            domains: input.domains,
            accounts: input.accounts,
            database: DatabaseInput { host, port, name },
            relay: input.relay,
        }
    });
    MailView {
        mail,
        host: view.host,
    }
}

impl Manager {
    /// Replaces the mail configuration. The current holder keeps the claim.
    pub fn put_mail(&self, input: MailInput) -> MailView {
        let DatabaseInput { host, port, name } = input.database;
        released(self.set_mail(internal::MailInput {
            hostname: input.hostname,
            domains: input.domains,
            accounts: input.accounts,
            database: internal::DatabaseInput {
                host,
                port,
                name,
                ..Default::default()
            },
            relay: input.relay,
        }))
    }

    pub fn mail(&self) -> MailView {
        released(self.mail_config())
    }

    /// Releases the mail claim. The next eligible host to check in takes it.
    pub fn release_mail(&self) -> MailView {
        released(self.release_mail_claim())
    }
}
