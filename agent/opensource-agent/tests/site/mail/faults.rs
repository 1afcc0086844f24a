//! A mail host reports `success` only while mail works.

use mock_portal::{Config, Server};
use portal_core::Settings;
use portal_core::manager::KeyInput;
use serde_json::json;

use super::{HELPER, PSQL, edit_mail, mail_host, reported_statuses, send};
use crate::containers::Host;
use crate::lab::{SITE, site};

pub(super) fn run(host: &Host) {
    // The test restarts units faster than systemd's limit allows.
    host.sh("systemctl reset-failed");
    host.run();
}

#[track_caller]
pub(super) fn assert_fails(host: &Host, service: &str, cause: &str) {
    run(host);
    let status = host.reported_status(service);
    assert!(
        status.starts_with("failure") && status.contains(cause),
        "{status}"
    );
}

pub(super) fn submit(host: &Host) -> String {
    send(host, 587, "ann@example.com", "bob@example.com")
}

#[track_caller]
pub(super) fn assert_works(host: &Host) {
    run(host);
    assert_eq!(reported_statuses(host), ["success"; 5]);
    assert_eq!(submit(host), "250", "{}", host.container.journal());
}

/// Runs `test` while journald reads what `unit` logs only after the unit has failed, as on a busy
/// host. The line with `cause` then has no invocation ID.
pub(super) fn with_late_journal(host: &Host, unit: &str, cause: &str, test: impl FnOnce()) {
    host.write(
        "/etc/systemd/system/resume-journal.service",
        "[Unit]\nStartLimitIntervalSec=0\n\
         [Service]\nExecStart=systemctl kill --signal=CONT systemd-journald\n",
    );
    host.write(
        "/srv/late-journal.conf",
        "[Unit]\nOnFailure=resume-journal.service\n\
         [Service]\nRestart=no\nExecStartPre=+systemctl kill --signal=STOP systemd-journald\n",
    );
    host.sh(&format!(
        "systemctl edit --stdin {unit} < /srv/late-journal.conf"
    ));
    test();
    host.sh(&format!("systemctl revert {unit}"));

    let journal = host.sh(&format!("journalctl --unit={unit} --output=json"));
    let line = journal.lines().rfind(|it| it.contains(cause));
    assert!(
        line.is_some_and(|it| !it.contains("INVOCATION_ID")),
        "{journal}"
    );
}

fn sql(host: &Host, statement: &str) {
    host.sh(&format!("{PSQL} <<'END'\n{statement}\nEND"));
}

// rules MAIL-3, MAIL-8, MAIL-9
#[test]
fn mail_faults_are_reported_with_their_cause() {
    let host = mail_host();
    // Postfix has never run, so the directory of Dovecot's sockets is missing.
    host.sh("systemctl stop mariadb dovecot postfix; rm -r /var/spool/postfix/private");
    host.disable_ipv6("dovecot postfix opensource-agent");
    host.configure_site(&[], &[]);
    edit_mail(&host, |_| {});
    assert_works(&host);
    database_access_is_probed(&host);
    damaged_dkim_key_is_not_installed(&host);
    certificates_are_chosen_by_name(&host);
    mail_runs_on_while_its_section_is_withheld(&host);
    host.sh(&format!(
        "echo 'import signal; signal.pause()' > {HELPER}/helper.py; \
         systemctl restart opensource-mail-helper"
    ));
    assert_fails(&host, "opensource-mail-helper", "nothing listens on");
    host.sh(&format!(
        "echo 'import missing' > {HELPER}/helper.py; systemctl restart opensource-mail-helper"
    ));
    let (unit, cause) = ("opensource-mail-helper", "No module named 'missing'");
    assert_fails(&host, unit, cause);
    with_late_journal(&host, unit, cause, || assert_fails(&host, unit, cause));
}

fn database_access_is_probed(host: &Host) {
    for (view, service) in [
        ("accounts", "dovecot"),
        ("senders", "postfix"),
        ("recipients", "postfix"),
    ] {
        sql(
            host,
            &format!("REVOKE SELECT ON mail_{view}_v FROM mail_{service}"),
        );
        assert_fails(
            host,
            service,
            &format!("permission denied for view mail_{view}_v"),
        );
        sql(
            host,
            &format!("GRANT SELECT ON mail_{view}_v TO mail_{service}"),
        );
    }
    let password = r#"<a #b $ENV:c %d %{e} \f "g""#;
    for service in ["dovecot", "postfix"] {
        sql(
            host,
            &format!("ALTER USER mail_{service} PASSWORD '{password}'"),
        );
    }
    host.sh("systemctl restart dovecot");
    assert_fails(host, "dovecot", "password authentication failed");
    host.sh(&format!(
        "cat >> /etc/environment \
         <<'END'\nMAIL_DOVECOT_DB_PASSWORD='{password}'\nMAIL_POSTFIX_DB_PASSWORD='{password}'\nEND"
    ));
    assert_works(host);
}

fn damaged_dkim_key_is_not_installed(host: &Host) {
    for (damage, selector, effect) in [
        (
            "3y/abcdefghijkl/bcdefghijkla/",
            "s1",
            "the previous key stays",
        ),
        ("5d", "s2", "its mail is not signed"),
    ] {
        let key = host.sh(&format!("sed {damage} /srv/key"));
        edit_mail(host, |mail| {
            mail["domains"] =
                json!([{"name": "example.com", "selector": selector, "private_key": key}]);
        });
        assert_fails(host, "opendkim", effect);
        assert_eq!(submit(host), "250");
    }
    host.sh("openssl genrsa -traditional 1024 > /srv/key");
    edit_mail(host, |_| {});
    assert_works(host);
}

fn certificates_are_chosen_by_name(host: &Host) {
    const EXPIRED: &str = "-not_before 20200101000000Z -not_after 20200201000000Z";
    let create = |file: &str, name: &str, dates: &str| {
        host.sh(&format!("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes {dates} -subj /CN={file} \
             -addext 'subjectAltName=DNS:{name}' -keyout /etc/ssl/private/{file}.key -out /etc/ssl/certs/{file}.crt"));
    };
    let serves = |name: &str, file: &str| {
        for port in ["465", "993", "587 -starttls smtp"] {
            let handshake =
                format!("openssl s_client -servername {name} -connect 127.0.0.1:{port} 2>&1; true");
            host.wait_until(&format!("{handshake} shows {file}"), |host| {
                host.sh(&handshake).contains(&format!("subject=CN={file}"))
            });
        }
    };
    create("example.com", "*.example.com", EXPIRED);
    assert_fails(host, "postfix", "example.com.crt expired at 2020-02-01");
    assert_eq!(
        host.alerting(),
        ["certificate_expired /etc/ssl/certs/example.com.crt"]
    );
    assert_eq!(submit(host), "250");
    serves("mail.example.com", "example.com");

    create("example.com", "*.example.com", "");
    for (dates, file) in [(EXPIRED, "example.com"), ("", "mail.example.com")] {
        create("mail.example.com", "mail.example.com", dates);
        assert_works(host);
        serves("mail.example.com", file);
        serves("imap.example.com", "example.com");
    }

    create("example.com", "*.example.com", EXPIRED);
    run(host);
    for service in ["dovecot", "postfix"] {
        let status = host.reported_status(service);
        assert!(
            status.starts_with("success /etc/ssl/certs/example.com.crt has expired"),
            "{status}"
        );
    }
    assert_eq!(host.alerting(), [""; 0]);
    serves("imap.example.com", "mail.example.com");
    serves("example.com", "mail.example.com");

    host.sh("rm /etc/ssl/private/example.com.key");
    for service in ["dovecot", "postfix"] {
        assert_fails(host, service, "example.com.key: No such file");
    }
    host.create_certificate("example.com");
}

fn mail_runs_on_while_its_section_is_withheld(host: &Host) {
    let mut config = Config::new(Settings::of_seed(2));
    config.agents = (host.backend.ip(), 0).into();
    let plain = host.runtime.block_on(Server::start(config)).unwrap();
    plain
        .manager
        .put_site(SITE, serde_json::from_value(site()).unwrap())
        .unwrap();
    plain.manager.set_mail(Default::default());
    let key = plain.manager.make_key(KeyInput { admin: true }).key;
    crate::network::kill(host, "dovecot");
    for command in ["", "check"] {
        let output = host.sh(&format!(
            "MANAGER_URL={} API_KEY={key} opensource-agent {command} 2>&1",
            plain.manager_url
        ));
        assert!(
            output.contains("MANAGER_URL must use https")
                && !output.contains("lost the mail claim"),
            "{output}"
        );
        let reported = plain.manager.site(SITE).unwrap().agents.remove(0);
        assert!(reported.mail_host_since.is_some());
        assert_eq!(reported.services["postfix"]["lastApply"], "failure");
    }
    assert_eq!(submit(host), "250");
    assert_works(host);
}
