//! The mail: OpenDKIM, Dovecot, Postfix and the helper, on the one host that holds the claim (MAIL-1).
//!
//! ```text
//! people ────────► Postfix (587, 465) ─► helper ─► OpenDKIM ─┬─► other servers
//! other servers ─► Postfix (25) ─────────────────────────────┴─► Dovecot: a mailbox
//! ```
//!
//! Who has an account, and with which password, Postfix and Dovecot ask the Manager's database at every turn. The helper adds what a
//! message needs so that people can unsubscribe; it comes before OpenDKIM, whose signature covers that.
//!
//! Mail is deferred while the helper or OpenDKIM is down, because a message sent without its signature or unsubscribe link
//! cannot be recalled.

mod entries;

use std::collections::BTreeSet;

use protocol::checkin::snapshot::{Mail, MailDatabase, PlaintextSecret};
use protocol::checkin::{RawSnapshot, Service};
use serde::Serialize;
use serde_json::json;

use super::facts::BootFacts;
use super::services::{Cannot, Wanted, rendered};
use super::task::{File, Folder, Look, Seen};
use super::values::{self, name, pem, plain, printable, relay, word};

/// Postfix's queue, which is all of the file system that it sees: sockets that it uses are in it.
pub const QUEUE: &str = "/var/spool/postfix";
/// Shown to whoever asks for a name that has no certificate.
const NO_CERTIFICATE: (&str, &str) = (
    "/etc/ssl/certs/ssl-cert-snakeoil.pem",
    "/etc/ssl/private/ssl-cert-snakeoil.key",
);

/// Where the mail's things are on a host, and what its settings say besides (ENV-1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MailSettings {
    /// The agent's state directory, which has OpenDKIM's tables and keys in it.
    pub state: String,
    /// The Manager: links of unsubscription lead there (MAIL-6).
    pub manager: String,
    /// The helper's own folder.
    pub helper: String,
    /// The folder of its socket.
    pub helper_socket: String,
    /// The folder of OpenDKIM's socket.
    pub opendkim_socket: String,
    /// The folder of the mailboxes.
    pub mailboxes: String,
    /// The file that says how long mailboxes have been without an account.
    pub unclaimed: String,
    /// How long they are kept then, in seconds.
    pub retention: u64,
    /// What Postfix shows the database; the host's own knows it without.
    pub postfix_password: Option<PlaintextSecret>,
    /// What Dovecot shows it.
    pub dovecot_password: Option<PlaintextSecret>,
}

impl Default for MailSettings {
    /// As the packages have it.
    fn default() -> Self {
        Self {
            state: "/var/lib/opensource-agent".to_owned(),
            manager: String::new(),
            helper: "/opt/opensource-server/mail-helper".to_owned(),
            helper_socket: format!("{QUEUE}/mail-helper"),
            opendkim_socket: format!("{QUEUE}/opendkim"),
            mailboxes: "/var/vmail".to_owned(),
            unclaimed: "/var/vmail/.gc-state.json".to_owned(),
            retention: 30 * 24 * 60 * 60,
            postfix_password: None,
            dovecot_password: None,
        }
    }
}

/// What stands in a service's files on the mail host.
pub(super) type Makes = fn(&Mail, &BootFacts, &Seen) -> Result<Wanted, Cannot>;

/// What a service's files depend on; nothing on a host that does not hold the claim.
pub(super) fn looks(
    snapshot: &RawSnapshot,
    facts: &BootFacts,
    makes: Makes,
) -> Result<Option<Look>, Cannot> {
    let Some((mail, _)) = entries::read(snapshot)? else {
        return Ok(None);
    };
    let wanted = makes(&mail, facts, &Seen::default())?;
    let files = wanted.files.into_iter().map(|file| file.path);
    let folders = wanted.folders.into_iter().map(|folder| folder.path);
    Ok(Some(Look {
        files: files.chain(folders).collect(),
        certificates: names(&mail)?,
        ..Look::default()
    }))
}

/// What stands in a service's files; nothing on a host that does not hold the claim.
pub(super) fn wants(
    snapshot: &RawSnapshot,
    facts: &BootFacts,
    seen: &Seen,
    service: Service,
    makes: Makes,
) -> Result<Wanted, Cannot> {
    let Some((mail, mut skipped)) = entries::read(snapshot)? else {
        return Ok(Wanted::default());
    };
    Ok(Wanted {
        lacking: skipped.remove(&service).unwrap_or_default().0,
        ..makes(&mail, facts, seen)?
    })
}

/// Every name that somebody may ask for.
fn names(mail: &Mail) -> Result<BTreeSet<String>, Cannot> {
    let keys = mail.dkim.iter().enumerate();
    let keys = keys.map(|(at, key)| name(|| format!("mail.dkim[{at}].domain"), &key.domain));
    let own = mail.hostname.iter();
    let own = own.map(|own| name(|| "mail.hostname".to_owned(), own));
    let all = keys.chain(received(mail)).chain(own);
    Ok(all.collect::<Result<_, _>>()?)
}

fn received(mail: &Mail) -> impl Iterator<Item = Result<String, values::Unfit>> {
    let domains = mail.receive_domains.iter().enumerate();
    domains.map(|(at, domain)| name(|| format!("mail.receiveDomains[{at}]"), domain))
}

/// The certificates that there are: of the host itself, and of each name.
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
    /// Another one with each renewal.
    mark: String,
}

impl Certificates {
    fn of(mail: &Mail, seen: &Seen) -> Result<Self, Cannot> {
        let names = names(mail)?;
        let usable = |name: &String| {
            let (file, key) = seen.certificate_files(name);
            let mark = seen.certificates.get(name)?.clone();
            Some(Certificate {
                name: name.clone(),
                file,
                key,
                mark,
            })
        };
        let own = mail.hostname.as_ref().map(|own| own.to_ascii_lowercase());
        let own = own.as_ref().and_then(usable);
        Ok(Self {
            own: own.unwrap_or_else(|| Certificate {
                name: String::new(),
                file: NO_CERTIFICATE.0.to_owned(),
                key: NO_CERTIFICATE.1.to_owned(),
                mark: String::new(),
            }),
            others: names.iter().filter_map(usable).collect(),
        })
    }
}

/// The database, every value checked.
#[derive(Serialize)]
struct Database {
    /// Its server and its port, if it is another host.
    server: Option<(String, u16)>,
    name: String,
}

impl Database {
    fn read(database: &MailDatabase) -> Result<Self, Cannot> {
        let field = |member: &str| format!("mail.db.{member}");
        let known = "database type; only postgres is supported";
        word(|| field("dialect"), &database.dialect, &["postgres"], known)?;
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

/// OpenDKIM: a key for each domain.
pub(super) fn opendkim(mail: &Mail, facts: &BootFacts, _: &Seen) -> Result<Wanted, Cannot> {
    let folder = format!("{}/mail", facts.mail.state);
    let (mut keys, mut table, mut signed) = (Vec::new(), String::new(), String::new());
    for (at, key) in mail.dkim.iter().enumerate() {
        let field = |member: &str| format!("mail.dkim[{at}].{member}");
        let domain = name(|| field("domain"), &key.domain)?;
        let selector = name(|| field("selector"), &key.selector)?;
        let path = format!("{folder}/dkim/{domain}.private");
        let public = format!("{selector}._domainkey.{domain}");
        table.push_str(&format!("{public} {domain}:{selector}:{path}\n"));
        signed.push_str(&format!("*@{domain} {public}\n"));
        keys.push(File {
            mode: 0o600,
            owner: "opendkim:opendkim",
            ..File::open(path, pem(|| field("privateKey"), &key.private_key.0)?)
        });
    }
    let page = json!({"socket": facts.mail.opendkim_socket, "folder": folder});
    let main = rendered(
        "opendkim.conf",
        include_str!("templates/opendkim.conf"),
        &page,
    )?;
    let files = [
        File::open("/etc/opendkim.conf", main),
        File::open(format!("{folder}/opendkim-keytable"), table),
        File::open(format!("{folder}/opendkim-signingtable"), signed),
    ];
    let socket = Folder {
        path: facts.mail.opendkim_socket.clone(),
        mode: SOCKETS,
        owner: "opendkim:postfix",
    };
    Ok(Wanted {
        files: files.into_iter().chain(keys).collect(),
        folders: vec![
            Folder::open(folder.clone()),
            Folder::open(format!("{folder}/dkim")),
            socket,
        ],
        ..Wanted::default()
    })
}

/// What is made in such a folder belongs to the folder's group: Postfix may use a socket there, and nobody else.
const SOCKETS: u32 = 0o2750;

/// Dovecot: mailboxes, and who may read them.
pub(super) fn dovecot(mail: &Mail, facts: &BootFacts, seen: &Seen) -> Result<Wanted, Cannot> {
    let page = json!({
        "certificates": Certificates::of(mail, seen)?,
        "database": Database::read(&mail.db)?,
        "user": plain(|| "mail.db.dovecotUser".to_owned(), &mail.db.dovecot_user)?,
        "password": facts.mail.dovecot_password,
        "queue": QUEUE,
    });
    let main = File {
        mode: 0o600,
        ..File::open(
            "/etc/dovecot/dovecot.conf",
            rendered(
                "dovecot.conf",
                include_str!("templates/dovecot.conf"),
                &page,
            )?,
        )
    };
    let mailboxes = Folder {
        path: facts.mail.mailboxes.clone(),
        mode: 0o750,
        owner: "vmail:vmail",
    };
    Ok(Wanted {
        files: vec![main],
        folders: vec![mailboxes],
        ..Wanted::default()
    })
}

/// Postfix: who may send, and where what comes in goes.
pub(super) fn postfix(mail: &Mail, facts: &BootFacts, seen: &Seen) -> Result<Wanted, Cannot> {
    let certificates = Certificates::of(mail, seen)?;
    let own = mail.hostname.as_ref();
    let own = own.map(|own| name(|| "mail.hostname".to_owned(), own));
    let (relay, account) = relayhost(mail)?;
    let in_queue = |folder: &str| {
        let below = folder.strip_prefix(QUEUE).unwrap_or(folder);
        below.trim_start_matches('/').to_owned()
    };
    let page = json!({
        "hostname": own.transpose()?,
        "bytes_max": u64::from(mail.message_size_limit_mb) * 1024 * 1024,
        "certificates": certificates,
        "relay": relay,
        "relay_asks": !account.is_empty(),
        "helper": in_queue(&facts.mail.helper_socket),
        "opendkim": in_queue(&facts.mail.opendkim_socket),
    });
    let main = rendered(
        "postfix-main.cf",
        include_str!("templates/postfix-main.cf"),
        &page,
    )?;
    let domains: Result<String, _> = received(mail)
        .map(|domain| Ok::<_, values::Unfit>(domain? + " ok\n"))
        .collect();
    let by_name = certificates.others.iter();
    let by_name = by_name.map(|it| format!("# {}\n{} {} {}\n", it.mark, it.name, it.key, it.file));
    let secret = |path: &str, content: String| File {
        mode: 0o600,
        ..File::open(path, content)
    };
    let database = Database::read(&mail.db)?;
    let user = plain(|| "mail.db.postfixUser".to_owned(), &mail.db.postfix_user)?;
    let asks = |name: &str, query: &str| {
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
            ..File::open(format!("/etc/postfix/sql/{name}.cf"), content)
        }
    };
    Ok(Wanted {
        files: vec![
            File::open("/etc/postfix/main.cf", main),
            File::open(
                "/etc/postfix/master.cf",
                include_str!("templates/postfix-master.cf").to_owned(),
            ),
            File::open("/etc/postfix/vdomains", domains?),
            secret("/etc/postfix/sni_map", by_name.collect()),
            secret("/etc/postfix/sasl_passwd", account),
            asks(
                "senders",
                "SELECT login FROM mail_senders_v WHERE sender = '%s'",
            ),
            asks(
                "mailboxes",
                "SELECT 1 FROM mail_recipients_v WHERE recipient = '%s'",
            ),
        ],
        ..Wanted::default()
    })
}

/// Where all mail for elsewhere goes, and what that server is shown: a line of `sasl_passwd`, or nothing.
fn relayhost(mail: &Mail) -> Result<(Option<String>, String), Cannot> {
    let Some(told) = &mail.relayhost else {
        return Ok((None, String::new()));
    };
    let field = |member: &str| format!("mail.relayhost.{member}");
    let host = relay(|| field("host"), &told.host)?;
    let Some(user) = told.username.as_deref().filter(|user| !user.is_empty()) else {
        return Ok((Some(host), String::new()));
    };
    let user = values::login(|| field("username"), user)?;
    let password = told
        .password
        .as_ref()
        .map_or("", |password| password.0.trim_end());
    // A refusal would show it.
    let password = printable(|| field("password"), password)?;
    let account = host
        .split(", ")
        .map(|relay| format!("{relay} {user}:{password}\n"))
        .collect();
    Ok((Some(host), account))
}

/// The helper: JSON that it lays over its own settings.
pub(super) fn helper(mail: &Mail, facts: &BootFacts, _: &Seen) -> Result<Wanted, Cannot> {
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
    // It runs with Postfix's group and not with its own, so only a user can be told apart.
    let local = File {
        mode: 0o600,
        owner: "opensource-mail:opensource-mail",
        ..File::open(
            format!("{}/config.local.json", facts.mail.helper),
            format!("{settings:#}\n"),
        )
    };
    let socket = Folder {
        path: facts.mail.helper_socket.clone(),
        mode: SOCKETS,
        owner: "opensource-mail:postfix",
    };
    Ok(Wanted {
        files: vec![local],
        folders: vec![socket],
        ..Wanted::default()
    })
}
