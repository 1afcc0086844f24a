//! A relay gets the password only if its certificate is verified, and its outage is reported.

use serde_json::json;

use super::faults::{assert_fails, run};
use super::{edit_mail, mail_host, relayed, send, start_relay};
use crate::containers::Host;

const FAR: &str = "far@example.net";

fn set_relay(host: &Host, relay: &str) {
    edit_mail(host, |mail| mail["relay"]["host"] = json!(relay));
    run(host);
}

#[track_caller]
fn assert_relays(host: &Host) {
    assert_eq!(relayed(host, 587, "ann@example.com", FAR).1, FAR);
    run(host);
    assert_eq!(host.reported_status("postfix"), "success");
}

/// Replaces the queue with one message that Postfix has tried once.
fn defer_message(host: &Host, reason: &str) {
    host.sh("postsuper -d ALL; : > /srv/logins; : > /srv/relayed");
    assert_eq!(send(host, 587, "ann@example.com", FAR), "250");
    host.wait_until(reason, |host| {
        let queue = host.sh("postqueue -j");
        queue.contains("\"deferred\"") && queue.contains(reason)
    });
}

/// Dates the failed attempt as if Postfix had made it five minutes after the message arrived.
fn delay_attempt(host: &Host) {
    host.sh("find /var/spool/postfix/defer -type f -exec touch -d '5 minutes' {} +");
}

#[track_caller]
fn assert_outage(host: &Host, reason: &str) {
    defer_message(host, reason);
    delay_attempt(host);
    assert_fails(host, "postfix", reason);
    assert_eq!(host.sh("cat /srv/logins"), "");
}

fn wait_until_queue_is_relayed(host: &Host) {
    host.wait_until("the waiting message is relayed", |host| {
        host.sh("cat /srv/relayed").contains(FAR) && host.sh("postqueue -j").is_empty()
    });
    run(host);
    assert_eq!(host.reported_status("postfix"), "success");
}

// rule MAIL-8
#[test]
fn mail_8_relay_is_verified_and_its_outage_is_reported() {
    let host = mail_host();
    host.sh("systemctl stop mariadb");
    let site = serde_json::from_value(crate::lab::site()).unwrap();
    host.portal
        .manager
        .put_site(crate::lab::SITE, site)
        .unwrap();
    start_relay(&host);
    host.sh(
        "echo 10.9.0.9 relay.test other.test | tee -a /etc/hosts >> /var/spool/postfix/etc/hosts
        mkdir -p /etc/opensource-agent
        echo 'smtp_host_lookup = native' > /etc/opensource-agent/postfix-main.cf",
    );
    for relay in [
        "[10.9.0.9]:588",
        "[relay.test]:465",
        "[10.9.0.9]:25, [relay.test]:588",
    ] {
        set_relay(&host, relay);
        assert_relays(&host);
    }
    assert_eq!(host.sh("sort -u /srv/server-names"), "None\nrelay.test");

    set_relay(&host, "[other.test]:588");
    assert_outage(&host, "Server certificate not verified");
    set_relay(&host, "[relay.test]:587");
    assert_outage(&host, "TLS is required, but was not offered");
    private_certificate_needs_the_ca_file(&host);
    dead_relay_changes_nothing_but_the_report(&host);
    relay_without_a_password_is_not_verified(&host);
}

fn private_certificate_needs_the_ca_file(host: &Host) {
    set_relay(host, "[relay.test]:589");
    assert_outage(host, "Server certificate not verified");
    assert!(
        host.reported_status("postfix")
            .ends_with("set AGENT_CA_FILE")
    );

    host.sh("echo AGENT_CA_FILE=/srv/ca.pem >> /etc/environment");
    assert_fails(host, "postfix", "cannot use /srv/ca.pem");
    host.sh("cp /srv/private.crt /srv/ca.pem");
    run(host);
    wait_until_queue_is_relayed(host);

    // The system's CAs still count.
    set_relay(host, "[relay.test]:588");
    assert_relays(host);
}

fn dead_relay_changes_nothing_but_the_report(host: &Host) {
    let postfix = "cat /var/spool/postfix/pid/master.pid; stat -c %i /etc/postfix/main.cf";
    let before = host.sh(postfix);
    host.sh("systemctl stop relay");
    defer_message(host, "Connection refused");
    run(host);
    assert_eq!(host.reported_status("postfix"), "success");

    delay_attempt(host);
    assert_fails(host, "postfix", "mail has been waiting for the relay since");
    assert_eq!(host.alerting(), ["service_down postfix"]);
    assert_eq!(host.sh(postfix), before);

    super::run_relay(host);
    host.sh("postqueue -f");
    wait_until_queue_is_relayed(host);
}

fn relay_without_a_password_is_not_verified(host: &Host) {
    for relay in ["[other.test]:465", "[other.test]:589"] {
        edit_mail(host, |mail| mail["relay"] = json!({"host": relay}));
        run(host);
        let (_, to) = relayed(host, 587, "ann@example.com", "open@example.net");
        assert_eq!(to, "open@example.net");
    }
}
