//! Tests on a real mail host: Debian 13 with Postfix, Dovecot, OpenDKIM and the account database.
//! Only the helper is a stub.

use serde_json::json;

use crate::containers::{AGENT, Host};
use crate::lab::SITE;

const PACKAGES: &str = "ssl-cert,openssl,curl,postfix,postfix-pgsql,dovecot-imapd,dovecot-lmtpd,dovecot-pgsql,opendkim,opendkim-tools,postgresql,python3-milter";
/// Mailboxes without an account are removed after a second instead of a month.
const SETTINGS: &str = "AGENT_SERVICES=mail
MAIL_POSTFIX_DB_PASSWORD=postfixes
MAIL_DOVECOT_DB_PASSWORD=dovecots
GC_RETENTION_MS=1000
";
const SERVICES: [&str; 4] = ["opendkim", "dovecot", "postfix", "opensource-mail-helper"];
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
    host.container
        .copy(&format!("{here}/accounts.sql"), "/srv/accounts.sql");
    host.wait_until("the database is up", |host| {
        host.container
            .status_of(&["su", "postgres", "-c", "psql -c 'SELECT 1'"])
            == Some(0)
    });
    host.sh("su postgres -c 'psql --quiet --file /srv/accounts.sql'");
    host.container.exec(&["systemctl", "daemon-reload"]);
    host
}

fn configure_mail(host: &Host, accounts: &[&str]) {
    let key =
        host.sh("test -e /srv/key || openssl genrsa 2048 > /srv/key 2> /dev/null; cat /srv/key");
    let mail = json!({
        "hostname": "mail.example.com",
        "domains": [{"name": "example.com", "selector": "s1", "private_key": key}],
        "accounts": accounts,
        "database": {"host": "127.0.0.1", "name": "accounts"},
    });
    let mail = serde_json::from_value(mail).unwrap();
    host.portal.manager.put_mail(mail);
}

/// Sends a message and returns the server's SMTP status code.
fn send(host: &Host, port: u16, from: &str, to: &str) -> String {
    let auth_options = match port {
        587 => "--ssl-reqd --insecure --user ann@example.com:secret",
        _ => "",
    };
    let script = format!(
        "printf 'From: {from}\\r\\nTo: {to}\\r\\nSubject: hello\\r\\n\\r\\nhello\\r\\n' > /tmp/sent; \
         curl --silent --max-time 30 {auth_options} --url smtp://127.0.0.1:{port} --mail-from {from} --mail-rcpt {to} \
         --upload-file /tmp/sent --write-out '%{{response_code}}' || true"
    );
    host.sh(&script)
}

fn reported_statuses(host: &Host) -> Vec<String> {
    SERVICES.map(|service| host.reported_status(service)).into()
}

// rules SVC-1, MAIL-1, MAIL-2, MAIL-3, MAIL-4, MAIL-5, MAIL-6
#[test]
fn mail_host_delivers_signs_and_stores_mail() {
    let host = mail_host();
    host.configure_site(&[], &[]);
    configure_mail(&host, &["a1", "b2"]);
    host.run();
    assert_eq!(
        reported_statuses(&host),
        ["success"; 4],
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
    let port = host.portal.manager_url.rsplit(':').next().unwrap();
    let link = format!("List-Unsubscribe: <http://lab.test:{port}/u/k1>");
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

    mail_services_follow_the_claim(&host);
    deleted_account_mailbox_is_removed(&host);
}

fn mail_services_follow_the_claim(host: &Host) {
    let other = r#"{"siteId": 1, "hostname": "other", "services": {}, "enabledServices": ["mail"], "missingBinaries": []}"#;
    let other = format!(
        ". /etc/environment; curl --silent --fail --header \"Authorization: Bearer $API_KEY\" --json '{other}' $MANAGER_URL/api/v1/agents"
    );
    host.portal.manager.release_mail();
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
    assert_eq!(states(host), ["inactive\ndisabled"; 4]);
    assert_eq!(reported_statuses(host), ["success"; 4]);

    host.portal.manager.release_mail();
    host.run();
    assert_eq!(states(host), ["active\nenabled"; 4]);
    let read = "curl --silent --insecure --user bob@example.com:secret 'imaps://127.0.0.1/INBOX;MAILINDEX=1'";
    assert!(
        host.sh(read).contains("Subject: hello"),
        "the mailbox is intact"
    );
}

fn deleted_account_mailbox_is_removed(host: &Host) {
    configure_mail(host, &["a1"]);
    host.wait_until("the mailbox is removed", |host| {
        host.container.exec(&["systemctl", "start", AGENT]);
        host.sh("ls /var/vmail") == "a1"
    });
    assert_eq!(host.portal.manager.site(SITE).unwrap().agents.len(), 2);
}
