//! Tests on a real mail host: Debian 13 with Postfix, postsrsd, Dovecot, OpenDKIM, PostgreSQL and
//! MariaDB. Only the helper is a stub.

mod continuity;
mod faults;
mod postsrsd;
mod relay;
mod settings;

use serde_json::{Value, json};

use crate::containers::{AGENT, Host};
use crate::lab::SITE;

const PACKAGES: &str = "ssl-cert,openssl,curl,postfix,postfix-pgsql,postfix-mysql,postsrsd,libsasl2-modules,dovecot-imapd,dovecot-lmtpd,dovecot-pgsql,dovecot-mysql,opendkim,opendkim-tools,postgresql,mariadb-server,python3-milter,python3-aiosmtpd";
/// Mailboxes without an account are removed after a second instead of a month.
const SETTINGS: &str = "AGENT_SERVICES=mail
MAIL_POSTFIX_DB_PASSWORD=postfixes
MAIL_DOVECOT_DB_PASSWORD=dovecots
GC_RETENTION_MS=1000
";
const SERVICES: [&str; 5] = [
    "opendkim",
    "dovecot",
    "postsrsd",
    "postfix",
    "opensource-mail-helper",
];
const PSQL: &str = "su postgres -c 'psql --set ON_ERROR_STOP=1 accounts'";
const HELPER: &str = "/opt/opensource-server/mail-helper";

/// Starts a host with everything that the mail packages install.
pub(crate) fn mail_host() -> Host {
    let host = Host::new(&["mail-host", "trixie", PACKAGES], SETTINGS);
    let here = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/site/mail");
    host.sh(&format!(
        "useradd --system --home-dir /var/vmail vmail && useradd --system opensource-mail && mkdir -p {HELPER} && echo '{{}}' > {HELPER}/config.json"
    ));
    host.container.copy(&format!("{here}/helper.py"), HELPER);
    let unit = "opensource-mail-helper.service";
    host.container
        .copy(&format!("{here}/{unit}"), "/etc/systemd/system/");
    host.container.copy(here, "/srv/mail");
    host.wait_until("the database is up", |host| {
        host.container
            .status_of(&["su", "postgres", "-c", "psql -c 'SELECT 1'"])
            == Some(0)
    });
    host.sh(&format!(
        r#"su postgres -c "psql -c 'CREATE DATABASE accounts'" &&
        echo "CREATE USER mail_dovecot PASSWORD 'dovecots'; CREATE USER mail_postfix PASSWORD 'postfixes';" |
        cat - /srv/mail/accounts.sql | {PSQL}"#
    ));
    host.container.exec(&["systemctl", "daemon-reload"]);
    host
}

fn configure_mail(host: &Host, accounts: &[&str]) {
    edit_mail(host, |mail| mail["accounts"] = json!(accounts));
}

fn edit_mail(host: &Host, edit: impl FnOnce(&mut Value)) {
    let key =
        host.sh("test -e /srv/key || openssl genrsa 2048 > /srv/key 2> /dev/null; cat /srv/key");
    let mut mail = json!({
        "hostname": "mail.example.com",
        "domains": [{"name": "example.com", "selector": "s1", "private_key": key}],
        "accounts": ["a1", "b2", "c3", "f4"],
        "database": {"host": "127.0.0.1", "name": "accounts"},
        "relay": {"host": "[10.9.0.9]:465", "username": "site", "password": "relay secret"},
    });
    edit(&mut mail);
    let mail = serde_json::from_value(mail).unwrap();
    host.portal.manager.set_mail(mail);
}

/// Sends a message and returns the server's SMTP status code.
fn send(host: &Host, port: u16, from: &str, to: &str) -> String {
    let auth_options = match port {
        587 => "--ssl-reqd --insecure --user ann@example.com:secret",
        _ => "",
    };
    let sender = match from {
        "" => String::new(),
        from => format!("--mail-from {from}"),
    };
    let script = format!(
        "printf 'From: {from}\\r\\nTo: {to}\\r\\nSubject: hello\\r\\n\\r\\nhello\\r\\n' > /tmp/sent; \
         curl --silent --max-time 30 {auth_options} --url smtp://127.0.0.1:{port} {sender} --mail-rcpt {to} \
         --upload-file /tmp/sent --write-out '%{{response_code}}' || true"
    );
    host.sh(&script)
}

fn reported_statuses(host: &Host) -> Vec<String> {
    SERVICES.map(|service| host.reported_status(service)).into()
}

// rules SVC-1, MAIL-1, MAIL-2, MAIL-3, MAIL-4, MAIL-5, MAIL-6, MAIL-7
#[test]
fn mail_host_delivers_signs_and_stores_mail() {
    let host = mail_host();
    host.configure_site(&[], &[]);
    // nginx accepts a certificate and its key in one file, so Postfix must too.
    host.create_certificate("mail.example.com");
    host.sh("cat /etc/ssl/private/mail.example.com.key >> /etc/ssl/certs/mail.example.com.crt");
    configure_mail(&host, &["a1", "b2", "c3", "f4"]);
    host.run();
    assert_eq!(
        reported_statuses(&host),
        ["success"; 5],
        "{}",
        host.container.journal()
    );

    let status = send(&host, 587, "ann@example.com", "bob@example.com");
    assert_eq!(status, "250", "{}", host.container.journal());
    let read_mailbox = "cat /var/vmail/b2/Maildir/new/* 2> /dev/null || true";
    host.wait_until("the message arrives", |host| {
        !host.sh(read_mailbox).is_empty()
    });
    let message = host.sh(read_mailbox);

    let link = format!("List-Unsubscribe: <{}/u/k1>", host.portal.manager_url);
    assert!(message.contains(&link), "{message}");
    // The signature is valid for the domain and covers the header that the helper added.
    let verify = "cat /var/vmail/b2/Maildir/new/* > /tmp/message
        echo \"s1._domainkey.example.com v=DKIM1; k=rsa; p=$(openssl rsa -in /srv/key -pubout 2> /dev/null | grep -v ^- | tr -d '\\n')\" > /tmp/dns
        printf 'Mode v\\nTestDNSData /tmp/dns\\n' > /tmp/verify.conf
        opendkim -x /tmp/verify.conf -t /tmp/message 2>&1
        sed -i 's,/u/k1,/u/k2,' /tmp/message; opendkim -x /tmp/verify.conf -t /tmp/message 2>&1";
    let verified = host.sh(verify);
    let verified: Vec<&str> = verified.lines().collect();
    assert!(
        verified.len() == 2 && verified[0].ends_with("succeeded") && verified[1].contains("failed"),
        "{verified:?}"
    );

    // A forged sender and a recipient without an account are rejected.
    assert_eq!(
        send(&host, 587, "bob@example.com", "ann@example.com"),
        "553"
    );
    assert_eq!(
        send(&host, 25, "x@example.net", "nobody@example.com"),
        "550"
    );
    assert_eq!(send(&host, 25, "x@example.net", "ann@example.com"), "250");

    for options in ["", "-servername mail.example.com"] {
        let handshake = format!("openssl s_client -connect 127.0.0.1:465 {options} 2>&1");
        assert!(host.sh(&handshake).contains("subject=CN=mail.example.com"));
    }
    many_imap_clients_connect(&host);
    start_relay(&host);
    // So far the Manager had no forwarding view, so mail stays in the mailbox until that is full.
    assert_eq!(send(&host, 25, "x@example.net", "fwd@example.com"), "250");
    host.wait_until("the message arrives", |host| {
        message_count(host, "f4") == "1"
    });
    assert_eq!(send(&host, 25, "x@example.net", "fwd@example.com"), "554");
    host.sh(&format!("cat /srv/mail/forwards.sql | {PSQL}"));
    host.run();
    assert_eq!(reported_statuses(&host), ["success"; 5]);
    mail_is_forwarded_and_its_bounce_returns(&host);
    missing_parts_are_repaired_or_reported(&host);
    mail_services_follow_the_claim(&host);
    mail_works_with_mariadb(&host);
    deleted_account_mailbox_is_removed(&host);
}

/// Dovecot's default limit is 100 TLS connections.
fn many_imap_clients_connect(host: &Host) {
    let script = "import imaplib; clients = [imaplib.IMAP4_SSL('127.0.0.1', timeout=30) for _ in range(110)]; print(len([it.noop() for it in clients]))";
    assert_eq!(host.container.exec(&["python3", "-c", script]), "110");
}

/// The relay has its own network namespace, because Postfix listens on port 465 too.
fn start_relay(host: &Host) {
    host.sh("ip netns add relay && ip link add relay type veth peer name eth0 netns relay &&
        ip address add 10.9.0.2/24 dev relay && ip link set relay up &&
        ip -n relay address add 10.9.0.9/24 dev eth0 && ip -n relay link set eth0 up && ip -n relay link set lo up");
    // Only the first certificate is among the system's CAs.
    host.sh("for name in public private; do
            openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$name \
                -addext subjectAltName=DNS:relay.test,IP:10.9.0.9 -keyout /srv/$name.key -out /srv/$name.crt || exit
        done
        cp /srv/public.crt /usr/local/share/ca-certificates/ && update-ca-certificates");
    run_relay(host);
}

fn run_relay(host: &Host) {
    host.sh("systemd-run --quiet --unit=relay ip netns exec relay python3 /srv/mail/relay.py");
    host.wait_until("the relay listens", |host| {
        host.sh("ip netns exec relay ss -Hltn").contains(":589 ")
    });
}

/// Sends a message and returns the sender and the recipient with which it reaches the relay.
fn relayed(host: &Host, port: u16, from: &str, to: &str) -> (String, String) {
    host.sh(": > /srv/relayed");
    let status = send(host, port, from, to);
    assert_eq!(status, "250", "{}", host.container.journal());
    let envelope = || host.sh("cat /srv/relayed");
    host.wait_until("the relay gets the message", |_| !envelope().is_empty());
    let envelope = envelope();
    let (from, to) = envelope.split_once(' ').unwrap();
    (from.to_owned(), to.to_owned())
}

fn mail_is_forwarded_and_its_bounce_returns(host: &Host) {
    let (rewritten, to) = relayed(host, 25, "x@example.org", "fwd@example.com");
    assert_eq!(to, "far@example.net");
    assert!(
        rewritten.starts_with("SRS0=") && rewritten.ends_with("=example.org=x@mail.example.com"),
        "{rewritten}"
    );
    assert_eq!(
        relayed(host, 25, "", &rewritten),
        ("<>".into(), "x@example.org".into())
    );
    let forged = rewritten.replace("=x@", "=y@");
    assert_eq!(send(host, 25, "", &forged), "550");

    // The site's own senders are not rewritten.
    host.sh("rm -rf /var/vmail/c3");
    assert_eq!(
        relayed(host, 587, "ann@example.com", "copy@example.com"),
        ("ann@example.com".into(), "far@example.net".into())
    );
    host.wait_until("the copy arrives", |host| message_count(host, "c3") == "1");
    assert_eq!(message_count(host, "f4"), "1");
}

fn message_count(host: &Host, account: &str) -> String {
    host.sh(&format!(
        "ls /var/vmail/{account}/Maildir/new 2> /dev/null | wc -l"
    ))
}

fn missing_parts_are_repaired_or_reported(host: &Host) {
    host.sh("mv /usr/lib/*/sasl2/libplain.so /srv/");
    host.run();
    assert_eq!(
        host.reported_status("postfix"),
        "failure cannot log in to the relay, so mail is deferred: libsasl2-modules is not installed"
    );
    host.sh("mv /srv/libplain.so /usr/lib/*/sasl2/");

    // A database error is not mistaken for a missing view.
    let output = host.sh("MAIL_POSTFIX_DB_PASSWORD=canary opensource-agent check");
    assert!(
        output.contains("cannot query the mail database")
            && output.contains("password authentication failed")
            && !output.contains("/etc/postfix/main.cf")
            && !output.contains("canary"),
        "{output}"
    );
}

fn mail_works_with_mariadb(host: &Host) {
    host.sh(r#"systemctl stop postgresql &&
        mariadb -e "CREATE DATABASE accounts; CREATE USER mail_dovecot IDENTIFIED BY 'dovecots', mail_postfix IDENTIFIED BY 'postfixes'" &&
        mariadb accounts < /srv/mail/accounts.sql"#);
    let apply = |dialect: &str, server: Option<&str>| {
        edit_mail(host, |mail| {
            mail["database"] = json!({"dialect": dialect, "host": server, "name": "accounts"});
        });
        host.run();
        assert_eq!(reported_statuses(host), ["success"; 5]);
    };
    apply("mysql", Some("127.0.0.1"));
    let (_, to) = relayed(host, 587, "ann@example.com", "far@example.net");
    assert_eq!(to, "far@example.net");

    host.sh("mariadb accounts < /srv/mail/forwards.sql");
    apply("mariadb", None);
    mail_is_forwarded_and_its_bounce_returns(host);
    let helper = host.sh(&format!("cat {HELPER}/config.local.json"));
    assert!(helper.contains(r#""dialect": "mysql""#), "{helper}");

    continuity::locked_mariadb_keeps_no_session(host);
    host.sh("mariadb accounts -e 'REVOKE SELECT ON mail_accounts_v FROM mail_dovecot'");
    faults::assert_fails(host, "dovecot", "denied");
    host.sh("systemctl start postgresql");
}

fn mail_services_follow_the_claim(host: &Host) {
    let other = r#"{"siteId": 1, "hostname": "other", "services": {}, "enabledServices": ["mail"], "missingBinaries": []}"#;
    let other = format!(
        ". /etc/environment; curl --silent --fail --header \"Authorization: Bearer $API_KEY\" --json '{other}' $MANAGER_URL/api/v1/agents"
    );
    host.portal.manager.release_mail_claim();
    assert!(host.sh(&other).contains("\"holder\""));
    host.run();
    let states = |host: &Host| {
        let unit = |service: &&str| {
            host.sh(&format!(
                "systemctl is-active {service}; systemctl is-enabled {service}; true"
            ))
        };
        SERVICES.iter().map(unit).collect::<Vec<_>>()
    };
    assert_eq!(states(host), ["inactive\ndisabled"; 5]);
    assert_eq!(reported_statuses(host), ["success"; 5]);

    host.portal.manager.release_mail_claim();
    host.run();
    assert_eq!(states(host), ["active\nenabled"; 5]);
    let read = "curl --silent --insecure --user bob@example.com:secret 'imaps://127.0.0.1/INBOX;MAILINDEX=1'";
    assert!(
        host.sh(read).contains("Subject: hello"),
        "the mailbox is intact"
    );
}

fn deleted_account_mailbox_is_removed(host: &Host) {
    host.sh("mkdir -p /var/vmail/archive/Maildir");
    configure_mail(host, &["a1"]);
    host.wait_until("the mailbox is removed", |host| {
        host.container.exec(&["systemctl", "start", AGENT]);
        host.sh("ls /var/vmail") == "a1\narchive"
    });
    let status = host.sh("opensource-agent status; true");
    assert!(status.contains("never removes them: archive\n"), "{status}");
    assert_eq!(host.portal.manager.site(SITE).unwrap().agents.len(), 2);
}
