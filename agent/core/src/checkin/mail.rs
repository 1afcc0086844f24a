//! Renders the configuration of OpenDKIM, Dovecot, Postfix and the mail helper on the host that
//! holds the mail claim (MAIL-1).
//!
//! ```text
//! users ─────────► Postfix (587, 465) ─► helper ─► OpenDKIM ─┬─► other servers
//! other servers ─► Postfix (25) ─────────────────────────────┴─► Dovecot: a mailbox
//! ```
//!
//! Postfix and Dovecot query the Manager's database for accounts and passwords on every lookup. The
//! helper adds the unsubscribe information to a message. It runs before OpenDKIM so that the
//! signature covers this information.
//!
//! Mail is deferred while the helper or OpenDKIM is down, because a message sent without its signature or unsubscribe link
//! cannot be recalled.

mod entries;

use std::collections::BTreeSet;

use protocol::checkin::snapshot::{Mail, MailDatabase};
use protocol::checkin::{RawSnapshot, Service};
use serde::Serialize;
use serde_json::json;

use super::facts::BootFacts;
pub use super::mail_settings::{MailSettings, QUEUE};
use super::render::{DesiredFiles, RenderError, render_template};
use super::task::{DirectorySpec, File, HostState, InspectRequest};
use super::values::{self, name, one_of, pem, plain, printable, relay};

/// The fallback certificate and key for names without a certificate.
const FALLBACK_CERTIFICATE: (&str, &str) = (
    "/etc/ssl/certs/ssl-cert-snakeoil.pem",
    "/etc/ssl/private/ssl-cert-snakeoil.key",
);

/// Renders one mail service's files.
pub(super) type RenderFn = fn(&Mail, &BootFacts, &HostState) -> Result<DesiredFiles, RenderError>;

/// The inputs to inspect for a mail service; `None` on a host without the claim.
pub(super) fn inspect_request(
    snapshot: &RawSnapshot,
    facts: &BootFacts,
    render: RenderFn,
) -> Result<Option<InspectRequest>, RenderError> {
    let Some((mail, _)) = entries::read(snapshot)? else {
        return Ok(None);
    };
    let desired = render(&mail, facts, &HostState::default())?;
    let files = desired.files.into_iter().map(|file| file.path);
    let directories = desired.folders.into_iter().map(|directory| directory.path);
    Ok(Some(InspectRequest {
        files: files.chain(directories).collect(),
        certificates: names(&mail)?,
        ..InspectRequest::default()
    }))
}

/// A mail service's files; empty on a host without the claim.
pub(super) fn desired_files(
    snapshot: &RawSnapshot,
    facts: &BootFacts,
    host_state: &HostState,
    service: Service,
    render: RenderFn,
) -> Result<DesiredFiles, RenderError> {
    let Some((mail, mut skipped)) = entries::read(snapshot)? else {
        return Ok(DesiredFiles::default());
    };
    Ok(DesiredFiles {
        lacking: skipped.remove(&service).unwrap_or_default().0,
        ..render(&mail, facts, host_state)?
    })
}

/// All server names that a TLS client may request.
fn names(mail: &Mail) -> Result<BTreeSet<String>, RenderError> {
    let keys = mail.dkim.iter().enumerate();
    let keys = keys.map(|(index, key)| name(|| format!("mail.dkim[{index}].domain"), &key.domain));
    let hostname = mail.hostname.iter();
    let hostname = hostname.map(|hostname| name(|| "mail.hostname".to_owned(), hostname));
    let all = keys.chain(receive_domains(mail)).chain(hostname);
    Ok(all.collect::<Result<_, _>>()?)
}

fn receive_domains(mail: &Mail) -> impl Iterator<Item = Result<String, values::InvalidValue>> {
    let domains = mail.receive_domains.iter().enumerate();
    domains.map(|(index, domain)| name(|| format!("mail.receiveDomains[{index}]"), domain))
}

/// The available certificates: the host's default, and one per name.
#[derive(Serialize)]
struct Certificates {
    own: Certificate,
    others: Vec<Certificate>,
}

#[derive(Serialize)]
struct Certificate {
    name: String,
    file: String,
    key: String,
    /// A fingerprint that changes with each renewal.
    mark: String,
}

impl Certificates {
    fn new(mail: &Mail, host_state: &HostState) -> Result<Self, RenderError> {
        let names = names(mail)?;
        let usable = |name: &String| {
            let (file, key) = host_state.certificate_files(name);
            let mark = host_state.certificates.get(name)?.clone();
            Some(Certificate {
                name: name.clone(),
                file,
                key,
                mark,
            })
        };
        let default_certificate = mail
            .hostname
            .as_ref()
            .map(|default_certificate| default_certificate.to_ascii_lowercase());
        let default_certificate = default_certificate.as_ref().and_then(usable);
        Ok(Self {
            own: default_certificate.unwrap_or_else(|| Certificate {
                name: String::new(),
                file: FALLBACK_CERTIFICATE.0.to_owned(),
                key: FALLBACK_CERTIFICATE.1.to_owned(),
                mark: String::new(),
            }),
            others: names.iter().filter_map(usable).collect(),
        })
    }
}

/// Validated database settings.
#[derive(Serialize)]
struct Database {
    /// The host and port of a remote server.
    server: Option<(String, u16)>,
    name: String,
}

impl Database {
    fn read(database: &MailDatabase) -> Result<Self, RenderError> {
        let field = |key_name: &str| format!("mail.db.{key_name}");
        let expected = "database type; only postgres is supported";
        one_of(
            || field("dialect"),
            &database.dialect,
            &["postgres"],
            expected,
        )?;
        let server = database.host.as_deref().filter(|host| !host.is_empty());
        let server = server
            .map(|host| name(|| field("host"), host))
            .transpose()?;
        let port = database.port.unwrap_or(5432);
        Ok(Self {
            server: server.map(|server| (server, port)),
            name: plain(
                || field("database"),
                database.database.as_deref().unwrap_or_default(),
            )?,
        })
    }
}

/// Renders OpenDKIM's configuration and one key per domain.
pub(super) fn opendkim(
    mail: &Mail,
    facts: &BootFacts,
    _: &HostState,
) -> Result<DesiredFiles, RenderError> {
    let directory = format!("{}/mail", facts.mail.state);
    let (mut keys, mut table, mut signed) = (Vec::new(), String::new(), String::new());
    for (index, key) in mail.dkim.iter().enumerate() {
        let field = |key_name: &str| format!("mail.dkim[{index}].{key_name}");
        let domain = name(|| field("domain"), &key.domain)?;
        let selector = name(|| field("selector"), &key.selector)?;
        let path = format!("{directory}/dkim/{domain}.private");
        let public = format!("{selector}._domainkey.{domain}");
        table.push_str(&format!("{public} {domain}:{selector}:{path}\n"));
        signed.push_str(&format!("*@{domain} {public}\n"));
        keys.push(File {
            mode: 0o600,
            owner: "opendkim:opendkim",
            ..File::world_readable(path, pem(|| field("privateKey"), &key.private_key.0)?)
        });
    }
    let context = json!({"socket": facts.mail.opendkim_socket, "folder": directory});
    let main = render_template(
        "opendkim.conf",
        include_str!("templates/opendkim.conf"),
        &context,
    )?;
    let files = [
        File::world_readable("/etc/opendkim.conf", main),
        File::world_readable(format!("{directory}/opendkim-keytable"), table),
        File::world_readable(format!("{directory}/opendkim-signingtable"), signed),
    ];
    let socket = DirectorySpec {
        path: facts.mail.opendkim_socket.clone(),
        mode: SOCKET_DIR_MODE,
        owner: "opendkim:postfix",
    };
    Ok(DesiredFiles {
        files: files.into_iter().chain(keys).collect(),
        folders: vec![
            DirectorySpec::world_readable(directory.clone()),
            DirectorySpec::world_readable(format!("{directory}/dkim")),
            socket,
        ],
        ..DesiredFiles::default()
    })
}

/// The mode of socket directories. The setgid bit gives a new socket the directory's group, so that
/// only Postfix can use it.
const SOCKET_DIR_MODE: u32 = 0o2750;

/// Renders Dovecot's configuration for mailboxes and authentication.
pub(super) fn dovecot(
    mail: &Mail,
    facts: &BootFacts,
    host_state: &HostState,
) -> Result<DesiredFiles, RenderError> {
    let context = json!({
        "certificates": Certificates::new(mail, host_state)?,
        "database": Database::read(&mail.db)?,
        "user": plain(|| "mail.db.dovecotUser".to_owned(), &mail.db.dovecot_user)?,
        "password": facts.mail.dovecot_password,
        "queue": QUEUE,
    });
    let main = File {
        mode: 0o600,
        ..File::world_readable(
            "/etc/dovecot/dovecot.conf",
            render_template(
                "dovecot.conf",
                include_str!("templates/dovecot.conf"),
                &context,
            )?,
        )
    };
    let mailboxes = DirectorySpec {
        path: facts.mail.mailboxes.clone(),
        mode: 0o750,
        owner: "vmail:vmail",
    };
    Ok(DesiredFiles {
        files: vec![main],
        folders: vec![mailboxes],
        ..DesiredFiles::default()
    })
}

/// Renders Postfix's configuration for permitted senders and for delivery.
pub(super) fn postfix(
    mail: &Mail,
    facts: &BootFacts,
    host_state: &HostState,
) -> Result<DesiredFiles, RenderError> {
    let certificates = Certificates::new(mail, host_state)?;
    let hostname = mail.hostname.as_ref();
    let hostname = hostname.map(|hostname| name(|| "mail.hostname".to_owned(), hostname));
    let (relay, credentials) = relayhost(mail)?;
    let in_queue = |directory: &str| {
        let relative = directory.strip_prefix(QUEUE).unwrap_or(directory);
        relative.trim_start_matches('/').to_owned()
    };
    let context = json!({
        "hostname": hostname.transpose()?,
        "bytes_max": u64::from(mail.message_size_limit_mb) * 1024 * 1024,
        "certificates": certificates,
        "relay": relay,
        "relay_asks": !credentials.is_empty(),
        "helper": in_queue(&facts.mail.helper_socket),
        "opendkim": in_queue(&facts.mail.opendkim_socket),
    });
    let main = render_template(
        "postfix-main.cf",
        include_str!("templates/postfix-main.cf"),
        &context,
    )?;
    let domains: Result<String, _> = receive_domains(mail)
        .map(|domain| Ok::<_, values::InvalidValue>(domain? + " ok\n"))
        .collect();
    let by_name = certificates.others.iter();
    let by_name = by_name.map(|it| format!("# {}\n{} {} {}\n", it.mark, it.name, it.key, it.file));
    let secret = |path: &str, content: String| File {
        mode: 0o600,
        ..File::world_readable(path, content)
    };
    let database = Database::read(&mail.db)?;
    let user = plain(|| "mail.db.postfixUser".to_owned(), &mail.db.postfix_user)?;
    let sql_map = |name: &str, query: &str| {
        let server = match &database.server {
            Some((server, port)) => format!("{server}:{port}"),
            None => "unix:/var/run/postgresql".to_owned(),
        };
        let password = facts.mail.postfix_password.as_ref();
        let password = password.map(|password| format!("password = {}\n", password.0));
        let content = format!(
            "hosts = {server}\ndbname = {}\nuser = {user}\n{}query = {query}\n",
            database.name,
            password.unwrap_or_default(),
        );
        File {
            mode: 0o640,
            owner: "root:postfix",
            ..File::world_readable(format!("/etc/postfix/sql/{name}.cf"), content)
        }
    };
    Ok(DesiredFiles {
        files: vec![
            File::world_readable("/etc/postfix/main.cf", main),
            File::world_readable(
                "/etc/postfix/master.cf",
                include_str!("templates/postfix-master.cf").to_owned(),
            ),
            File::world_readable("/etc/postfix/vdomains", domains?),
            secret("/etc/postfix/sni_map", by_name.collect()),
            secret("/etc/postfix/sasl_passwd", credentials),
            sql_map(
                "senders",
                "SELECT login FROM mail_senders_v WHERE sender = '%s'",
            ),
            sql_map(
                "mailboxes",
                "SELECT 1 FROM mail_recipients_v WHERE recipient = '%s'",
            ),
        ],
        ..DesiredFiles::default()
    })
}

/// Returns the relay for outgoing mail, and its credentials as the content of `sasl_passwd` (empty
/// if there are none).
fn relayhost(mail: &Mail) -> Result<(Option<String>, String), RenderError> {
    let Some(settings) = &mail.relayhost else {
        return Ok((None, String::new()));
    };
    let field = |key_name: &str| format!("mail.relayhost.{key_name}");
    let host = relay(|| field("host"), &settings.host)?;
    let Some(user) = settings.username.as_deref().filter(|user| !user.is_empty()) else {
        return Ok((Some(host), String::new()));
    };
    let user = values::login(|| field("username"), user)?;
    let password = settings
        .password
        .as_ref()
        .map_or("", |password| password.0.trim_end());
    // This validator keeps the password out of its error message.
    let password = printable(|| field("password"), password)?;
    let credentials = host
        .split(", ")
        .map(|relay| format!("{relay} {user}:{password}\n"))
        .collect();
    Ok((Some(host), credentials))
}

/// Renders the JSON file that overrides the helper's default settings.
pub(super) fn helper(
    mail: &Mail,
    facts: &BootFacts,
    _: &HostState,
) -> Result<DesiredFiles, RenderError> {
    let settings = json!({
        "socket": format!("{}/milter.sock", facts.mail.helper_socket),
        "db": {
            "dialect": mail.db.dialect,
            "host": mail.db.host,
            "port": mail.db.port,
            "database": mail.db.database,
            "user": mail.db.postfix_user,
            "password": facts.mail.postfix_password,
        },
        "unsubscribe": {"baseUrl": facts.mail.manager, "keys": mail.unsubscribe.keys},
    });
    // The helper runs with Postfix's group instead of its own, so access must be restricted by
    // user.
    let local = File {
        mode: 0o600,
        owner: "opensource-mail:opensource-mail",
        ..File::world_readable(
            format!("{}/config.local.json", facts.mail.helper),
            format!("{settings:#}\n"),
        )
    };
    let socket = DirectorySpec {
        path: facts.mail.helper_socket.clone(),
        mode: SOCKET_DIR_MODE,
        owner: "opensource-mail:postfix",
    };
    Ok(DesiredFiles {
        files: vec![local],
        folders: vec![socket],
        ..DesiredFiles::default()
    })
}
