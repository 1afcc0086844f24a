//! The mail section of a snapshot, without its invalid entries.
//!
//! An invalid relay or database is not skipped: mail must not bypass the relay, so the services
//! that need it keep their files.

use std::collections::BTreeMap;

use protocol::checkin::Service;
use protocol::checkin::report::INSECURE_TRANSPORT;
use protocol::checkin::snapshot::{
    DkimKey, Mail, MailDatabase, PlaintextSecret, RawSnapshot, Relayhost, Unsubscribe,
};

use crate::checkin::field::{Field, Skipped};
use crate::checkin::render::RenderError;
use crate::checkin::values::{name, pem};

/// Replaces an invalid message size limit.
const DEFAULT_SIZE_MB: u32 = 25;

/// A key's file name, with the suffixes for staging, must fit into 255 bytes.
const DKIM_DOMAIN_BYTES_MAX: usize = 200;

/// Skipped entries, by the service that reports them.
type Problems = BTreeMap<Service, Skipped>;

/// None on a host without the claim. The result is for rendering only: it has no mailbox IDs.
pub(super) fn read(snapshot: &RawSnapshot) -> Result<Option<(Mail, Problems)>, RenderError> {
    let mail = Field::section(snapshot, "mail");
    if mail.is_null() {
        // Only a status that is known to end the claim may stop the mail services.
        let Err(error) = snapshot.mail_status() else {
            return Ok(None);
        };
        let status = Field::section(snapshot, "mailStatus").text();
        if status.is_ok_and(|status| status == INSECURE_TRANSPORT) {
            return Err(mail.error(
                "the Manager withholds it without TLS, so MANAGER_URL must use https; \
                 this host keeps the claim and its files",
            ));
        }
        return Err(error.into());
    }

    let mut postfix = Skipped::default();
    let mut opendkim = Skipped::default();
    let mut helper = Skipped::default();
    let mut dkim = Vec::new();
    for entry in mail.get("dkim").items()? {
        dkim.extend(opendkim.ok(dkim_key(&entry, &dkim)));
    }
    let size = mail.get("messageSizeLimitMb");
    let size = size.text().and_then(|text| {
        text.trim()
            .parse()
            .map_err(|_| size.error("expected a whole number"))
    });
    let keys = mail.get("unsubscribe").get("keys").items()?;

    let parsed = Mail {
        hostname: mail
            .optional("hostname")
            .and_then(|it| postfix.ok(it.read(name))),
        relayhost: mail
            .optional("relayhost")
            .map(|it| relay(&it))
            .transpose()?
            .filter(|it| !it.host.trim().is_empty()),
        message_size_limit_mb: postfix.ok(size).unwrap_or(DEFAULT_SIZE_MB),
        default_quota_mb: None,
        dkim,
        receive_domains: mail
            .get("receiveDomains")
            .items()?
            .iter()
            .filter_map(|it| postfix.ok(it.read(name)))
            .collect(),
        mailbox_ids: Vec::new(),
        db: database(&mail.get("db"))?,
        unsubscribe: Unsubscribe {
            base_url: None,
            keys: keys.iter().filter_map(|it| helper.ok(it.parse())).collect(),
        },
    };

    let problems = Problems::from([
        (Service::Postfix, postfix),
        (Service::Opendkim, opendkim),
        (Service::MailHelper, helper),
    ]);
    Ok(Some((parsed, problems)))
}

fn dkim_key(entry: &Field<'_>, earlier: &[DkimKey]) -> Result<DkimKey, RenderError> {
    let domain = entry.get("domain").read(name)?;
    if earlier.iter().any(|it| it.domain == domain) {
        return Err(entry.error(format!("{domain} already has a key")));
    }
    if domain.len() > DKIM_DOMAIN_BYTES_MAX {
        let reason = format!("the domain is longer than {DKIM_DOMAIN_BYTES_MAX} characters");
        return Err(entry.error(reason));
    }
    Ok(DkimKey {
        domain,
        selector: entry.get("selector").read(name)?,
        private_key: PlaintextSecret(entry.get("privateKey").read(pem)?),
    })
}

fn optional_text(field: &Field<'_>, name: &str) -> Result<Option<String>, RenderError> {
    field.optional(name).map(|it| it.text()).transpose()
}

fn relay(relay: &Field<'_>) -> Result<Relayhost, RenderError> {
    Ok(Relayhost {
        host: relay.get("host").text()?,
        username: optional_text(relay, "username")?,
        password: optional_text(relay, "password")?.map(PlaintextSecret),
    })
}

fn database(db: &Field<'_>) -> Result<MailDatabase, RenderError> {
    Ok(MailDatabase {
        dialect: db.get("dialect").text()?,
        host: optional_text(db, "host")?,
        port: db.optional("port").map(|it| it.port()).transpose()?,
        database: optional_text(db, "database")?,
        dovecot_user: db.get("dovecotUser").text()?,
        postfix_user: db.get("postfixUser").text()?,
    })
}
