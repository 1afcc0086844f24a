//! What mail clients need, and the operator's own settings.

use super::faults::{assert_fails, assert_works, run, submit};
use super::{edit_mail, mail_host, send};
use crate::containers::Host;
use crate::network::kill;

const FILES: &str = "cat /etc/postfix/main.cf /etc/postfix/master.cf /etc/dovecot/dovecot.conf";

fn set(host: &Host, file: &str, text: &str) {
    host.write(&format!("/etc/opensource-agent/{file}"), text);
}

// rules MAIL-10, SVC-15
#[test]
fn clients_and_own_settings_work() {
    let host = mail_host();
    host.sh("systemctl stop mariadb; mkdir /etc/opensource-agent");
    host.configure_site(&[], &[]);
    edit_mail(&host, |_| {});
    assert_works(&host);
    host.sh("python3 /srv/mail/clients.py");
    host.wait_until("the queue is empty", |host| {
        host.sh("postqueue -j | grep -v deferred; true").is_empty()
    });
    let delivered = host.sh("grep -rl 'Subject: Grüße' /var/vmail/b2/Maildir/new | wc -l");
    assert_eq!(delivered, "5", "{}", host.container.journal());

    let defaults = host.sh(FILES);
    own_settings_take_effect(&host);
    only_own_settings_cause_a_restart(&host);
    idle_runs_leave_no_log_lines(&host);
    mistakes_are_rolled_back(&host);
    failed_restart_is_repeated_rarely(&host);
    for (setting, cause) in [
        ("smtpd_baner = x", "unknown parameter smtpd_baner"),
        (
            "smtpd_client_restrictions = check_client_access hash:/etc/postfix/missing",
            "451 4.3.5",
        ),
    ] {
        set(&host, "postfix-main.cf", setting);
        assert_fails(&host, "postfix", cause);
    }
    // A rejection by policy is no failure.
    set(
        &host,
        "postfix-main.cf",
        "smtpd_client_restrictions = permit_sasl_authenticated, defer",
    );
    assert_works(&host);
    host.sh("rm -r /etc/opensource-agent");
    assert_works(&host);
    assert_eq!(host.sh(FILES), defaults);
}

fn own_settings_take_effect(host: &Host) {
    set(
        host,
        "postfix-main.cf",
        "smtpd_banner = $myhostname\r\n  ESMTP own banner",
    );
    set(
        host,
        "postfix-master.cf",
        "2525 inet n - y - - smtpd\nsubmissions inet n - y - 7 smtpd\n  -o smtpd_tls_wrappermode=yes",
    );
    set(
        host,
        "dovecot.conf",
        "\u{feff}login_greeting = own greeting\r\nservice imap {\r\n  process_limit = 77\r\n}",
    );
    assert_works(host);
    assert_eq!(
        host.sh("opensource-agent 2>&1 | grep -v volume; postconf -n 2>&1 > /dev/null"),
        ""
    );
    assert_eq!(send(host, 2525, "x@example.net", "bob@example.com"), "250");
    let seen = host.sh(
        "curl -sv smtp://127.0.0.1 imap://127.0.0.1 2>&1; doveconf -n; postconf -F submissions",
    );
    for text in [
        "own banner",
        "] own greeting",
        "process_limit = 77",
        "command = smtpd -o smtpd_tls_wrappermode=yes",
    ] {
        assert!(seen.contains(text), "{text}: {seen}");
    }
}

fn only_own_settings_cause_a_restart(host: &Host) {
    let invocations = || {
        ["postfix", "dovecot"]
            .map(|unit| host.sh(&format!("systemctl show -p InvocationID {unit}")))
    };
    let invocations_before = invocations();
    let files_before = host.sh(FILES);
    host.sh("printf '\\n# comment\\n' | tee -a /etc/opensource-agent/*");
    edit_mail(host, |mail| mail["relay"]["host"] = "[10.9.0.9]:587".into());
    assert_works(host);
    assert_ne!(host.sh(FILES), files_before);
    assert_eq!(invocations(), invocations_before);
    edit_mail(host, |_| {});

    // A reload would keep the IPv6 sockets.
    host.sh("echo 'inet_protocols = ipv4' >> /etc/opensource-agent/postfix-main.cf");
    assert_works(host);
    assert_eq!(
        host.sh("grep -c ':0019 0*:0000 0A' /proc/net/tcp6; true"),
        "0"
    );
    let [postfix, dovecot] = invocations();
    let [postfix_before, dovecot_before] = invocations_before;
    assert_ne!(postfix, postfix_before);
    assert_eq!(dovecot, dovecot_before);

    host.sh(
        "systemctl stop dovecot; echo 'mail_max_userip_connections = 9' >> \
         /etc/opensource-agent/dovecot.conf",
    );
    assert_fails(host, "dovecot", "stopped");
    assert_eq!(host.sh("systemctl is-active dovecot; true"), "inactive");
    host.sh("systemctl start dovecot");
    assert_works(host);
}

fn idle_runs_leave_no_log_lines(host: &Host) {
    let checks = || {
        host.sh("journalctl --sync; journalctl")
            .matches("probe@opensource-agent.invalid")
            .count()
    };
    let before = checks();
    run(host);
    run(host);
    assert_eq!(checks(), before);
    host.sh("touch /etc/postfix/table");
    run(host);
    host.wait_until("Postfix has logged the check", |_| checks() > before);
}

fn failed_restart_is_repeated_rarely(host: &Host) {
    let invocation = || host.sh("systemctl show -p InvocationID postfix");
    let assert_rejected = || assert_fails(host, "postfix", "`opensource-agent retry`");
    let working = host.sh(FILES);
    host.sh("systemd-run --unit=occupant --socket-property=ListenStream=0.0.0.0:2527 true");
    set(host, "postfix-master.cf", "2527 inet n - y - - smtpd");
    assert_fails(host, "postfix", "Address already in use");
    // The delay grows to four minutes.
    for _ in 0..4 {
        host.sh("systemctl reset-failed; opensource-agent retry");
    }
    let before = invocation();
    assert_rejected();
    assert_eq!(invocation(), before);
    assert_eq!(host.alerting(), ["change_not_applied postfix"]);

    kill(host, "postfix");
    host.run();
    assert_eq!(submit(host), "250");
    host.sh("systemctl stop postfix");
    assert_rejected();
    assert!(
        host.sh("opensource-agent status; true")
            .contains("postfix.service was stopped")
    );
    assert_eq!(host.sh(FILES), working);

    host.sh("systemctl start postfix && systemctl stop occupant.socket && opensource-agent retry");
    assert_works(host);
    assert_eq!(send(host, 2527, "x@example.net", "bob@example.com"), "250");
}

fn mistakes_are_rolled_back(host: &Host) {
    let working = host.sh(FILES);
    for (service, file, mistake, cause) in [
        ("dovecot", "dovecot.conf", "no_such = 1", "no_such"),
        // doveconf accepts this, but dovecot-pop3d is not installed.
        (
            "dovecot",
            "dovecot.conf",
            "protocols = imap lmtp pop3",
            "/usr/lib/dovecot/pop3",
        ),
        (
            "postfix",
            "postfix-main.cf",
            "maximal_queue_lifetime = long",
            "bad time value",
        ),
        (
            "postfix",
            "postfix-master.cf",
            "2526 inet n",
            "bad field count",
        ),
        // Dovecot has this port.
        (
            "postfix",
            "postfix-master.cf",
            "993 inet n - y - - smtpd",
            "postfix.service: restart ended as `failed`",
        ),
    ] {
        let before = host.sh(&format!("cat /etc/opensource-agent/{file}"));
        set(host, file, mistake);
        assert_fails(host, service, cause);
        assert_eq!(host.sh(FILES), working);
        assert_eq!(submit(host), "250", "{}", host.container.journal());
        set(host, file, &before);
    }
    assert_works(host);
}
