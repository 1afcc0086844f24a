//! Mail flows without sender rewriting while postsrsd cannot start.

use super::faults::{assert_works, with_late_journal};
use super::{edit_mail, mail_host, message_count, send};
use crate::containers::Host;
use crate::lab::{SITE, site};
use crate::network::kill;

const BOUNCE: &str = "SRS0=abcd=AB=example.org=x@mail.example.com";

fn rewrites_senders(host: &Host) -> bool {
    !host.sh("postconf -h sender_canonical_maps").is_empty()
}

#[track_caller]
fn assert_mail_flows_without_postsrsd(host: &Host) {
    host.run();
    for service in ["postfix", "postsrsd"] {
        let report = host.reported_status(service);
        assert!(report.starts_with("failure"), "{report}");
    }
    assert!(host.reported_status("postfix").contains("postsrsd"));
    assert!(!rewrites_senders(host));

    host.sh("rm -rf /var/vmail/b2");
    assert_eq!(send(host, 25, "x@example.net", "bob@example.com"), "250");
    host.wait_until("the message arrives", |host| {
        message_count(host, "b2") == "1"
    });
    assert_eq!(send(host, 25, "", BOUNCE), "450");

    // The further attempts to start postsrsd leave Postfix alone.
    let main_cf = "stat -c '%i %z' /etc/postfix/main.cf";
    let before = host.sh(main_cf);
    host.run();
    assert_eq!(host.sh(main_cf), before);
}

fn assert_recovers(host: &Host) {
    host.run();
    host.forget_crashes();
    assert_works(host);
    assert!(rewrites_senders(host));
}

// rule MAIL-7
#[test]
fn mail_7_mail_flows_while_postsrsd_cannot_start() {
    let host = mail_host();
    host.sh("systemctl stop mariadb");
    let site = serde_json::from_value(site()).unwrap();
    host.portal.manager.put_site(SITE, site).unwrap();
    edit_mail(&host, |_| {});

    // A new host, on which postsrsd runs until the agent restarts it.
    host.sh("systemctl is-active postsrsd && mv /etc/postsrsd.secret /srv/");
    assert_mail_flows_without_postsrsd(&host);
    let cause = "/etc/postsrsd.secret";
    let assert_names_cause = || {
        let report = host.reported_status("postfix");
        assert!(report.contains(cause), "{report}");
    };
    assert_names_cause();
    with_late_journal(&host, "postsrsd", cause, || {
        host.run();
        assert_names_cause();
    });
    host.sh("mv /srv/postsrsd.secret /etc/");
    assert_recovers(&host);

    // A single crash does not change Postfix.
    host.sh(r"printf '[Service]\nRestart=no\n' | systemctl edit --stdin postsrsd");
    let before = host.sh("stat -c '%i %z' /etc/postfix/main.cf");
    kill(&host, "postsrsd");
    host.run();
    assert_works(&host);
    assert_eq!(host.sh("stat -c '%i %z' /etc/postfix/main.cf"), before);

    host.sh(
        r"printf '[Service]\nRestart=no\nExecStartPre=false\n' | systemctl edit --stdin postsrsd",
    );
    kill(&host, "postsrsd");
    assert_mail_flows_without_postsrsd(&host);
    host.sh("systemctl revert postsrsd");
    assert_recovers(&host);
}
