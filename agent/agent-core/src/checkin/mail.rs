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
//! Mail is deferred while the helper or OpenDKIM is down, because a message sent without its
//! signature or unsubscribe link cannot be recalled.

mod certificates;
mod database;
mod entries;
pub mod forwarding;
mod relay;
pub mod relay_outage;

use std::collections::{BTreeMap, BTreeSet};

use protocol::checkin::Service;
use protocol::checkin::snapshot::{Mail, RawSnapshot};
use serde_json::json;

use self::certificates::{Certificates, candidates, chain_path};
use self::database::{Database, SqlTables};
use self::forwarding::{Forwarding, SRS_PORTS, uses_postsrsd};
use self::relay::Relay;
use self::relay_outage::Relays;
use super::facts::BootFacts;
use super::host_task::{HostState, InspectRequest};
use super::local_settings::LocalSettings;
pub use super::mail_settings::{MAIN_CF, MailSettings, QUEUE};
use super::probe::Probe;
use super::render::{DesiredFiles, RenderError, Template};
use super::task::{DirectorySpec, File};
use super::values::{self, name, pem, plain, printable};

static DOVECOT_TEMPLATE: Template =
    Template::new("dovecot.conf", include_str!("templates/dovecot.conf"));
static OPENDKIM_TEMPLATE: Template =
    Template::new("opendkim.conf", include_str!("templates/opendkim.conf"));
static POSTFIX_MAIN_TEMPLATE: Template =
    Template::new("postfix-main.cf", include_str!("templates/postfix-main.cf"));
static POSTFIX_MASTER_TEMPLATE: Template = Template::new(
    "postfix-master.cf",
    include_str!("templates/postfix-master.cf"),
);

/// One of Postfix's SQL lookup tables.
struct AccountTable {
    path: &'static str,
    query: &'static str,
}

/// The tables that Postfix always needs.
const ACCOUNT_TABLES: [AccountTable; 2] = [
    AccountTable {
        path: "/etc/postfix/sql/senders.cf",
        query: "SELECT login FROM mail_senders_v WHERE sender = '%s'",
    },
    AccountTable {
        path: "/etc/postfix/sql/mailboxes.cf",
        query: "SELECT 1 FROM mail_recipients_v WHERE recipient = '%s'",
    },
];

pub(super) const OPENDKIM_CONF: &str = "/etc/opendkim.conf";

/// Renders one mail service's files.
pub(super) type RenderFn = fn(&Mail, &BootFacts, &HostState) -> Result<DesiredFiles, RenderError>;

/// The inputs to inspect for a mail service; `None` on a host without the claim.
pub(super) fn inspect_request(
    snapshot: &RawSnapshot,
    facts: &BootFacts,
    service: Service,
    render: RenderFn,
) -> Result<Option<InspectRequest>, RenderError> {
    let Some((mail, _)) = entries::read(snapshot)? else {
        return Ok(None);
    };
    let desired = render(&mail, facts, &HostState::default())?;
    let files = desired.files.into_iter().map(|file| file.path);
    let directories = desired.folders.into_iter().map(|directory| directory.path);
    let mut request = InspectRequest {
        files: files.chain(directories).collect(),
        certificates: candidates(&names(&mail)?),
        ..InspectRequest::default()
    };
    match service {
        Service::Opendkim => {
            for key in mail.dkim {
                let path = rotated_key_path(facts, &key.selector, &key.domain);
                request.files.push(path);
                request.probes.push(Probe::DkimKey(key.private_key));
            }
        }
        Service::Dovecot => {
            request.probes.push(Probe::Ipv6);
            request.files.push(LocalSettings::Dovecot.path().to_owned());
        }
        Service::Postfix => {
            let tables = SqlTables::new(&mail.db, None)?;
            forwarding::add_inputs(&mut request, &mail, &tables);
            relay::add_inputs(&mut request, &mail, facts);
            request
                .files
                .extend(request.certificates.iter().map(|it| chain_path(it)));
            let local_files = LocalSettings::POSTFIX.map(|it| it.path().to_owned());
            request.files.extend(local_files);
            request
                .probes
                .extend(ACCOUNT_TABLES.map(|table| tables.probe(table.query)));
        }
        _ => {}
    }
    Ok(Some(request))
}

/// The check that a service must pass once it runs (MAIL-8).
pub fn health_probe(
    service: Service,
    facts: &BootFacts,
    has_local_settings: bool,
) -> Option<Probe> {
    match service {
        Service::Dovecot => Some(Probe::DovecotLookup),
        Service::Postfix => has_local_settings.then_some(Probe::PostfixSettings),
        _ => milter_socket(service, facts).map(Probe::Listens),
    }
}

/// The checks of the other daemons and servers that Postfix depends on with these files.
pub(super) fn probes_after_loading(desired: &[File], host_state: &HostState) -> Vec<Probe> {
    let Some(main) = desired.iter().find(|file| file.path == MAIN_CF) else {
        return Vec::new();
    };
    let restarts_postsrsd =
        uses_postsrsd(&main.content) && !desired.iter().all(|file| host_state.has_file(file));
    let postsrsd = restarts_postsrsd.then_some(Probe::PostsrsdRuns);
    let relay = Relays::of(&main.content).map(|_| Probe::RelayTakesMail);
    postsrsd.into_iter().chain(relay).collect()
}

/// The path of a service's socket, if it is a milter.
pub fn milter_socket(service: Service, facts: &BootFacts) -> Option<String> {
    match service {
        Service::Opendkim => Some(format!("{}/opendkim.sock", facts.mail.opendkim_socket)),
        Service::MailHelper => Some(format!("{}/milter.sock", facts.mail.helper_socket)),
        _ => None,
    }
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
    let mut desired = render(&mail, facts, host_state)?;
    let skipped = skipped.remove(&service).unwrap_or_default();
    desired.lacking.splice(..0, skipped.reasons);
    Ok(desired)
}

/// The warnings about certificates for a service that has TLS ports.
pub(super) fn certificate_warnings(
    service: Service,
    snapshot: &RawSnapshot,
    host_state: &HostState,
) -> Vec<String> {
    let warnings = || {
        let (mail, _) = entries::read(snapshot).ok()??;
        let names = names(&mail).ok()?;
        Some(Certificates::new(mail.hostname.as_deref(), &names, host_state).warnings)
    };
    match service {
        Service::Dovecot | Service::Postfix => warnings().unwrap_or_default(),
        _ => Vec::new(),
    }
}

/// All server names that a TLS client may request.
fn names(mail: &Mail) -> Result<BTreeSet<String>, RenderError> {
    let keys = mail
        .dkim
        .iter()
        .enumerate()
        .map(|(index, key)| name(|| format!("mail.dkim[{index}].domain"), &key.domain));
    let hostname = mail.hostname.iter();
    let hostname = hostname.map(|hostname| name(|| "mail.hostname".to_owned(), hostname));
    let all = keys.chain(receive_domains(mail)).chain(hostname);
    Ok(all.collect::<Result<_, _>>()?)
}

fn receive_domains(mail: &Mail) -> impl Iterator<Item = Result<String, values::InvalidValue>> {
    mail.receive_domains
        .iter()
        .enumerate()
        .map(|(index, domain)| name(|| format!("mail.receiveDomains[{index}]"), domain))
}

/// The file of a domain's key once its selector has changed. A connection that was open during the
/// reload keeps the old table and reads the key for each message, so the old file must stay as it
/// is.
fn rotated_key_path(facts: &BootFacts, selector: &str, domain: &str) -> String {
    let state = &facts.mail.state;
    format!("{state}/mail/dkim/{selector}._domainkey.{domain}.private")
}

/// Renders OpenDKIM's configuration and one key per domain.
pub(super) fn opendkim(
    mail: &Mail,
    facts: &BootFacts,
    host_state: &HostState,
) -> Result<DesiredFiles, RenderError> {
    let mut problems = Vec::new();
    let directory = format!("{}/mail", facts.mail.state);
    let mut keys = Vec::new();
    let mut table = String::new();
    let mut signed = String::new();
    let current_table = host_state.text(&format!("{directory}/opendkim-keytable"));

    for (index, key) in mail.dkim.iter().enumerate() {
        let field = |key_name: &str| format!("mail.dkim[{index}].{key_name}");
        let domain = name(|| field("domain"), &key.domain)?;
        let selector = name(|| field("selector"), &key.selector)?;
        let mut path = format!("{directory}/dkim/{domain}.private");
        if current_table.contains(&format!(" {domain}:"))
            && !current_table.contains(&format!(" {domain}:{selector}:{path}\n"))
        {
            path = rotated_key_path(facts, &selector, &domain);
        }
        let public = format!("{selector}._domainkey.{domain}");
        let line = format!("{public} {domain}:{selector}:{path}\n");

        let mut content = pem(|| field("privateKey"), &key.private_key.0)?;
        if let Some(Err(error)) = host_state.probe_result(&Probe::DkimKey(key.private_key.clone()))
        {
            let previous = host_state.text(&path);
            let has_previous =
                !previous.is_empty() && previous != content && current_table.contains(&line);
            let effect = if has_previous {
                "the previous key stays in use"
            } else {
                "its mail is not signed"
            };
            problems.push(format!(
                "the DKIM key of {domain} is unusable, so {effect}: {error}"
            ));
            if !has_previous {
                continue;
            }
            content = previous.into_owned();
        }

        table.push_str(&line);
        signed.push_str(&format!("*@{domain} {public}\n"));
        keys.push(File {
            mode: 0o600,
            owner: "opendkim:opendkim",
            ..File::world_readable(path, content)
        });
    }

    let context = json!({"socket": facts.mail.opendkim_socket, "folder": directory});
    let main = OPENDKIM_TEMPLATE.render(&context)?;
    let files = [
        File::world_readable(OPENDKIM_CONF, main),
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
        lacking: problems,
        ..DesiredFiles::default()
    })
}

/// The mode of socket directories. The setgid bit gives a new socket the directory's group, so that
/// only Postfix can use it.
const SOCKET_DIR_MODE: u32 = 0o2750;

/// Escapes a value for double quotes in Dovecot 2.4, where `%{` starts a variable.
pub fn dovecot_escape(text: &str) -> String {
    text.replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace("%{", "%%{")
}

/// Renders Dovecot's configuration for mailboxes and authentication.
pub(super) fn dovecot(
    mail: &Mail,
    facts: &BootFacts,
    host_state: &HostState,
) -> Result<DesiredFiles, RenderError> {
    let password = facts
        .mail
        .dovecot_password
        .as_ref()
        .map(|it| printable(|| "MAIL_DOVECOT_DB_PASSWORD".to_owned(), &it.0));
    let certificates = Certificates::new(mail.hostname.as_deref(), &names(mail)?, host_state);
    let context = json!({
        "certificates": certificates,
        "database": Database::read(&mail.db)?,
        "user": plain(|| "mail.db.dovecotUser".to_owned(), &mail.db.dovecot_user)?,
        "password": password.transpose()?.as_deref().map(dovecot_escape),
        "has_ipv6": host_state.has_ipv6(),
        "queue": QUEUE,
    });
    let main = DOVECOT_TEMPLATE.render(&context)?;
    let main = LocalSettings::Dovecot.merge(main, host_state)?;
    let main = File {
        mode: 0o600,
        ..File::world_readable("/etc/dovecot/dovecot.conf", main)
    };
    let mailboxes = DirectorySpec {
        path: facts.mail.mailboxes.clone(),
        mode: 0o750,
        owner: "vmail:vmail",
    };
    // Dovecot cannot start without it, and Postfix creates it only at its own first start.
    let sockets = DirectorySpec {
        path: format!("{QUEUE}/private"),
        mode: 0o700,
        owner: "postfix:postfix",
    };
    Ok(DesiredFiles {
        files: vec![main],
        folders: vec![mailboxes, sockets],
        lacking: certificates.problems,
        ..DesiredFiles::default()
    })
}

/// Renders Postfix's configuration for permitted senders and for delivery.
pub(super) fn postfix(
    mail: &Mail,
    facts: &BootFacts,
    host_state: &HostState,
) -> Result<DesiredFiles, RenderError> {
    let certificates = Certificates::new(mail.hostname.as_deref(), &names(mail)?, host_state);
    let hostname = mail.hostname.as_ref();
    let hostname = hostname.map(|hostname| name(|| "mail.hostname".to_owned(), hostname));
    let hostname = hostname.transpose()?;
    let relay = Relay::read(mail, host_state)?;
    let tables = SqlTables::new(&mail.db, facts.mail.postfix_password.as_ref())?;
    let forwarding = Forwarding::plan(hostname.as_deref(), &names(mail)?, &tables, host_state)?;

    let in_queue = |directory: &str| {
        let relative = directory.strip_prefix(QUEUE).unwrap_or(directory);
        relative.trim_start_matches('/').to_owned()
    };
    let context = json!({
        "hostname": hostname,
        "bytes_max": u64::from(mail.message_size_limit_mb) * 1024 * 1024,
        "certificate_files": certificates.own.postfix_files(host_state),
        "driver": tables.database.driver,
        "forwards": forwarding.is_enabled,
        "srs_ports": forwarding.srs_domain.map(|_| SRS_PORTS),
        "postsrsd_is_down": forwarding.postsrsd_is_down,
        "relay": relay.parameters,
        "helper": in_queue(&facts.mail.helper_socket),
        "opendkim": in_queue(&facts.mail.opendkim_socket),
    });
    let main = POSTFIX_MAIN_TEMPLATE.render(&context)?;
    let main = LocalSettings::PostfixMain.merge(main, host_state)?;
    let master = POSTFIX_MASTER_TEMPLATE.render(&context)?;
    let master = LocalSettings::PostfixMaster.merge(master, host_state)?;

    let mut domains = receive_domains(mail).collect::<Result<BTreeSet<_>, _>>()?;
    // Bounces are addressed to the rewritten sender.
    domains.extend(forwarding.srs_domain.map(str::to_owned));
    let domains = domains.into_iter().map(|domain| domain + " ok\n");
    let by_name = certificates.others.iter().map(|certificate| {
        let files = certificate.postfix_files(host_state);
        format!(
            "# {}\n{} {files}\n",
            certificate.mark,
            certificate.name.trim_start_matches('*')
        )
    });
    let chains = certificates
        .others
        .iter()
        .filter_map(|it| it.chain(host_state));
    let chains: BTreeMap<_, _> = chains.map(|it| (it.path.clone(), it)).collect();

    let secret = |path: &str, content: String| File {
        mode: 0o600,
        ..File::world_readable(path, content)
    };
    let files = [
        File::world_readable(MAIN_CF, main),
        File::world_readable("/etc/postfix/master.cf", master),
        File::world_readable("/etc/postfix/vdomains", domains.collect()),
        secret("/etc/postfix/sni_map", by_name.collect()),
        secret("/etc/postfix/sasl_passwd", relay.credentials),
    ];

    let mut problems = [certificates.problems, relay.problems, forwarding.problems].concat();
    for table in ACCOUNT_TABLES {
        if let Some(Err(error)) = host_state.probe_result(&tables.probe(table.query)) {
            problems.push(format!("cannot query the mail database: {error}"));
        }
    }
    problems.dedup();

    Ok(DesiredFiles {
        files: files
            .into_iter()
            .chain(ACCOUNT_TABLES.map(|table| tables.file(table.path, table.query)))
            .chain(forwarding.files)
            .chain(relay.ca_copy)
            .chain(chains.into_values())
            .collect(),
        lacking: problems,
        ..DesiredFiles::default()
    })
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
            "dialect": database::dialect(&mail.db),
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
