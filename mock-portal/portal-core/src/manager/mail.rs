//! The mail configuration, which all sites share, and the single host that serves it (MGR-5).
//!
//! The first host that has mail enabled and no missing programs takes the claim and keeps it. The
//! mailboxes are on its disk, so no other host may take over automatically, even if a program later
//! goes missing on the holder.

pub(crate) mod config;

use protocol::checkin::snapshot::{
    DkimKey, Mail, MailDatabase, MailStatus, PlaintextSecret, Relayhost, Unsubscribe,
    UnsubscribeKey,
};
use protocol::checkin::{Group, SiteId};
use protocol::hash::Sha256Hex;
use protocol::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::config::DatabaseDialect;
use super::{Manager, ManagerState};
use crate::secret::{not_redacted, redacted};

/// The original's message size limit, in MiB.
const MESSAGE_MB: u32 = 25;
/// The original's account quota, in MiB.
const QUOTA_MB: u32 = 1024;

/// A domain that has mail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MailDomainInput {
    /// Its name.
    pub name: String,
    /// The DKIM selector.
    pub selector: String,
    /// Its key, in PEM.
    #[serde(serialize_with = "redacted", deserialize_with = "not_redacted")]
    pub private_key: String,
}

/// A relay for outgoing mail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RelayInput {
    /// `[relay.example.net]:587`.
    pub host: String,
    /// The user name.
    #[serde(default)]
    pub username: Option<String>,
    /// The password.
    #[serde(default, skip_serializing)]
    pub password: Option<String>,
}

/// The host that holds the mail claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct MailHost {
    /// Its site.
    pub site: u64,
    /// Its name.
    pub hostname: String,
    /// The start time.
    pub since: Timestamp,
}

impl config::MailInput {
    fn section(&self, seed: &[u8]) -> Mail {
        let keys = self.domains.iter().map(|domain| DkimKey {
            domain: domain.name.clone(),
            selector: domain.selector.clone(),
            private_key: PlaintextSecret(domain.private_key.clone()),
        });
        let relay = self.relay.as_ref().map(|relay| Relayhost {
            host: relay.host.clone(),
            username: relay.username.clone(),
            password: relay.password.clone().map(PlaintextSecret),
        });

        Mail {
            hostname: self.hostname.clone(),
            relayhost: relay,
            message_size_limit_mb: MESSAGE_MB,
            default_quota_mb: Some(QUOTA_MB),
            dkim: keys.collect(),
            receive_domains: self.domains.iter().map(|it| it.name.clone()).collect(),
            mailbox_ids: self.accounts.clone(),
            db: MailDatabase {
                dialect: match self.database.dialect {
                    DatabaseDialect::Postgres => "postgres",
                    DatabaseDialect::Mysql => "mysql",
                    DatabaseDialect::Mariadb => "mariadb",
                }
                .to_owned(),
                host: self.database.host.clone(),
                port: self.database.port,
                database: Some(self.database.name.clone()),
                dovecot_user: "mail_dovecot".to_owned(),
                postfix_user: "mail_postfix".to_owned(),
            },
            unsubscribe: Unsubscribe {
                base_url: None,
                keys: vec![UnsubscribeKey {
                    kid: "k1".to_owned(),
                    secret: PlaintextSecret(Sha256Hex::of(seed).to_string()),
                    active: true,
                }],
            },
        }
    }
}

impl Manager {
    /// Replaces the mail configuration. The current holder keeps the claim.
    pub fn set_mail(&self, input: config::MailInput) -> config::MailView {
        let Mail {
            relayhost,
            dkim,
            unsubscribe,
            ..
        } = input.section(&self.seed);
        let password = relayhost.and_then(|relay| relay.password);
        let secrets = dkim
            .into_iter()
            .map(|key| key.private_key)
            .chain(unsubscribe.keys.into_iter().map(|key| key.secret))
            .chain(password);
        for PlaintextSecret(secret) in secrets {
            self.known_secrets.record_text(&secret);
            // A leaked PEM key may lack its delimiters or its final newline, so record each line
            // too.
            let lines = secret.lines().filter(|line| !line.starts_with("-----"));
            lines.for_each(|line| self.known_secrets.record_text(line));
        }
        let mut state = self.state();
        state.mail = Some(input);
        state.mail_view()
    }
    pub fn mail_config(&self) -> config::MailView {
        self.state().mail_view()
    }

    /// Releases the mail claim. The next eligible host to check in takes it.
    pub fn release_mail_claim(&self) -> config::MailView {
        let mut state = self.state();
        for host in state.agents.values_mut() {
            host.mail_host_since = None;
        }
        state.mail_view()
    }

    /// The mail status and configuration for a host that has just checked in.
    pub(super) fn mail_for(
        &self,
        state: &mut ManagerState,
        host: &(SiteId, String),
        now: Timestamp,
    ) -> Option<(MailStatus, Option<Mail>)> {
        let is_unclaimed = state.agents.values().all(|it| it.mail_host_since.is_none());
        let mail = state.mail.as_ref().map(|mail| mail.section(&self.seed));
        let host = state.agents.get_mut(host)?;
        let mut enabled = host.enabled_services.iter().flatten();
        if !enabled.any(|it| it == Group::Mail.as_str()) {
            host.mail_host_since = None;
            return None;
        }
        let Some(mail) = mail else {
            return Some((MailStatus::Unsupported, None));
        };
        if host.missing_binaries.iter().flatten().next().is_some() {
            return Some((MailStatus::MissingPackages, None));
        }
        if is_unclaimed {
            host.mail_host_since = Some(now);
        }
        Some(match host.mail_host_since {
            Some(_) => (MailStatus::Holder, Some(mail)),
            None => (MailStatus::Conflict, None),
        })
    }
}

impl ManagerState {
    fn mail_view(&self) -> config::MailView {
        let host = self.agents.values().find_map(|host| {
            Some(MailHost {
                site: host.site_id,
                hostname: host.hostname.clone(),
                since: host.mail_host_since?,
            })
        });
        config::MailView {
            mail: self.mail.clone(),
            host,
        }
    }
}
