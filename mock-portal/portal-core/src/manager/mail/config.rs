//! The mail configuration, as the control API accepts and shows it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{MailDomainInput, MailHost, RelayInput};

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

/// The database of mail accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DatabaseInput {
    /// Its server.
    pub host: Option<String>,
    /// Its port.
    pub port: Option<u16>,
    /// Its name.
    pub name: String,
    /// Its type.
    pub dialect: DatabaseDialect,
}

impl Default for DatabaseInput {
    fn default() -> Self {
        Self {
            host: None,
            port: None,
            dialect: DatabaseDialect::Postgres,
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

/// A type of database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseDialect {
    Postgres,
    Mysql,
    Mariadb,
}
