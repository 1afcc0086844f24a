//! Mail under changes, a locked database and the operator's decisions.

use serde_json::json;

use super::faults::{assert_works, run, submit};
use super::{HELPER, PSQL, SERVICES, edit_mail, mail_host};
use crate::containers::{AGENT, Host};
use crate::lab::SITE;
use crate::network::kill;

// rules SVC-4, SVC-13, SVC-14, MAIL-3, MAIL-7
// A locked mail table must neither delay volumes nor leave blocked sessions.
// A renewed certificate must not close IMAP sessions.
#[test]
fn mail_sessions_and_operator_decisions_last() {
    let host = mail_host();
    host.sh("systemctl disable --now mariadb");
    host.create_certificate("mail.example.com");
    edit_mail(&host, |_| {});
    let site = serde_json::from_value(crate::lab::site()).unwrap();
    host.portal.manager.put_site(SITE, site).unwrap();
    assert_works(&host);
    sessions_survive_changes(&host);
    locked_table_delays_no_volume(&host);
    helper_follows_postfix(&host);
    suspended_daemons_stay_down(&host);
}

fn hold_sessions(host: &Host, script: &str) {
    let output = host
        .container
        .exec(&["python3", "/srv/mail/held_sessions.py", script]);
    assert_eq!(output, "OK 250", "{}", host.container.journal());
}

fn sessions_survive_changes(host: &Host) {
    host.create_certificate("mail.example.com");
    let key = host.sh("mv /srv/key /srv/old-key; openssl genrsa 2048 | tee /srv/key");
    edit_mail(host, |mail| {
        mail["domains"] = json!([{"name": "example.com", "selector": "s2", "private_key": key}]);
    });
    host.sh("rm -r /var/vmail/b2; echo >> /etc/default/postsrsd");
    // Dovecot would close its sessions within a few seconds.
    hold_sessions(host, &format!("systemctl start {AGENT}; sleep 3"));
    assert_works(host);
    let renewed = host.sh("sed -n 5p /etc/ssl/certs/mail.example.com.crt");
    for port in [465, 993] {
        let handshake = host.sh(&format!("openssl s_client -connect 127.0.0.1:{port} 2>&1"));
        assert!(handshake.contains(&renewed), "{handshake}");
    }

    // The held message has a valid signature of the old key, and the next one of the new key.
    host.wait_until("both messages arrive", |host| {
        super::message_count(host, "b2") == "2"
    });
    let verified = host.sh(r#"for pair in s1:old-key s2:key; do
            echo "${pair%:*}._domainkey.example.com v=DKIM1; p=$(openssl rsa -in /srv/${pair#*:} -pubout | grep -v ^- | tr -d '\n')"
        done > /tmp/dns
        printf 'Mode v\nTestDNSData /tmp/dns\n' > /tmp/verify.conf
        for message in /var/vmail/b2/Maildir/new/*; do cat $message > /tmp/message; opendkim -x /tmp/verify.conf -t /tmp/message 2>&1; done"#);
    assert!(
        verified.matches("succeeded").count() == 2
            && verified.contains("s=s1")
            && verified.contains("s=s2"),
        "{verified}"
    );

    // The helper's restart waits for the submission.
    let settings = format!("{HELPER}/config.local.json");
    hold_sessions(
        host,
        &format!(
            "chmod 640 {settings}; systemctl start --no-block {AGENT}
        until [ $(stat -c %a {settings}) = 600 ]; do sleep 0.1; done; sleep 1"
        ),
    );
    assert_works(host);
}

/// Runs the agent while `client` holds a lock, and waits until no query of the mail daemons is
/// left.
fn run_with_lock(host: &Host, client: &str, lock: &str, count_locks: &str, count_queries: &str) {
    host.write(
        "/srv/lock.sh",
        &format!("(echo '{lock}'; sleep infinity) | {client}"),
    );
    host.sh("systemd-run --unit=lock sh /srv/lock.sh");
    let count = |query: &str| host.sh(&format!("{client} <<'END'\n{query}\nEND"));
    host.wait_until("the table is locked", |_| count(count_locks) != "0");
    run(host);
    for service in ["dovecot", "postfix"] {
        let status = host.reported_status(service);
        assert!(status.starts_with("failure cannot"), "{status}");
    }
    host.wait_until("no query is left", |_| count(count_queries) == "0");
    assert_ne!(count(count_locks), "0");
    host.sh("systemctl stop lock");
    host.wait_until("the table is unlocked", |_| count(count_locks) == "0");
    assert_works(host);
}

fn locked_table_delays_no_volume(host: &Host) {
    host.configure_site(&[], &[]);
    host.sh("journalctl --rotate --vacuum-time=1us");
    run_with_lock(
        host,
        &PSQL.replace("psql", "psql -At"),
        "BEGIN; LOCK accounts;",
        "SELECT count(*) FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND relation = 'accounts'::regclass",
        "SELECT count(*) FROM pg_stat_activity WHERE usename LIKE 'mail%' AND state = 'active'",
    );
    let log = host.sh(&format!("journalctl -u {AGENT} -o cat"));
    let position = |text: &str| log.find(text).expect(&log);
    assert!(
        position("volume 43") < position("statement timeout"),
        "{log}"
    );
    let volumes = serde_json::to_value(host.portal.manager.site(SITE).unwrap().volumes).unwrap();
    assert_eq!(volumes["42"]["status"], "ready", "{volumes}");
}

pub(super) fn locked_mariadb_keeps_no_session(host: &Host) {
    run_with_lock(
        host,
        "mariadb -N accounts",
        "LOCK TABLES accounts WRITE;",
        "SELECT count(*) FROM information_schema.processlist WHERE user = 'root' AND command = 'Sleep'",
        "SELECT count(*) FROM information_schema.processlist WHERE user LIKE 'mail%' AND command = 'Query'",
    );
}

fn helper_follows_postfix(host: &Host) {
    const UNIT: &str = "opensource-mail-helper";
    host.sh("systemctl reset-failed; systemctl stop postfix");
    host.assert_suspended(UNIT, "was stopped");
    host.sh("systemctl start postfix");
    assert_works(host);

    host.sh(&format!(
        "systemctl disable {UNIT}; systemctl stop postfix; systemctl start postfix"
    ));
    host.assert_suspended(UNIT, "is disabled");
    host.sh(&format!("systemctl enable {UNIT}"));
    assert_works(host);
    assert_eq!(host.alerting(), [""; 0]);
}

fn suspended_daemons_stay_down(host: &Host) {
    let all = SERVICES.join(" ");
    host.sh("systemctl stop postsrsd");
    host.assert_suspended("postsrsd", "was stopped");
    assert_eq!(submit(host), "250");
    host.sh("systemctl reset-failed; systemctl start postsrsd");
    assert_works(host);

    // The helper's unit wants Postfix, which was stopped with its own command.
    host.sh("printf '[Unit]\\nWants=postfix.service\\n' | \
         systemctl edit --stdin opensource-mail-helper; postfix stop");
    kill(host, "opensource-mail-helper");
    kill(host, "dovecot");
    host.assert_suspended("postfix", "was stopped");
    for service in ["opensource-mail-helper", "dovecot"] {
        assert_eq!(host.reported_status(service), "success");
    }

    let files = format!(
        "/etc/opendkim.conf /etc/dovecot/dovecot.conf /etc/postfix/vdomains /etc/default/postsrsd {HELPER}/config.local.json"
    );
    host.sh(&format!(
        "systemctl disable --now {all}; systemctl mask opendkim; rm {files}"
    ));
    // The state of a release that wrote no markers.
    host.sh("rm -r /var/lib/opensource-agent/units");
    host.reboot();
    for service in SERVICES {
        let reason = if service == "opendkim" {
            "is masked"
        } else {
            "is disabled"
        };
        host.assert_suspended(service, reason);
    }
    host.sh(&format!("ls {files}"));

    // The decision outlasts the claim.
    host.sh("AGENT_SERVICES=, opensource-agent");
    host.assert_suspended("dovecot", "is disabled");
    host.sh(&format!(
        "systemctl unmask opendkim; systemctl enable --now {all}"
    ));
    assert_works(host);
}
