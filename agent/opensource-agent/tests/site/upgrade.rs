//! Hosts that had the Node agent or an earlier release of this agent.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};

use crate::NGINX;
use crate::lab::{Lab, SITE};

const ALL_SERVICES: (&str, &str) = ("AGENT_SERVICES", "nginx,dnsmasq,mail");

// rule CHK-4: the release held the mail claim, had a failed service and an undelivered volume
// result, and was killed while it tested nginx.
#[test]
fn state_of_release_56cd946_opens() {
    assert_opens(include_str!("../fixtures/state-56cd946/state.json"));
}

// rule CHK-4: the same host after runs of the next release, which kept the snapshot unchanged.
#[test]
fn state_of_release_bf4ae28_opens() {
    assert_opens(include_str!("../fixtures/state-bf4ae28/state.json"));
}

// rule CHK-4: the same host after runs of 0.6.0.
#[test]
fn state_of_release_542f69a_opens() {
    assert_opens(include_str!("../fixtures/state-542f69a/state.json"));
}

// rule CHK-4: the same host after runs of 0.7.0.
#[test]
fn state_of_release_8a8ea4d9_opens() {
    assert_opens(include_str!("../fixtures/state-8a8ea4d9/state.json"));
}

// rule CHK-4: the same host after runs of 0.8.0.
#[test]
fn state_of_release_0_8_0_opens() {
    assert_opens(include_str!("../fixtures/state-0.8.0/state.json"));
}

// rule CHK-4: the same host after runs of 0.9.0.
#[test]
fn state_of_release_0_9_0_opens() {
    assert_opens(include_str!("../fixtures/state-0.9.0/state.json"));
}

fn assert_opens(stored: &str) {
    let lab = Lab::new();
    lab.install_mail();

    let snapshot = include_str!("../fixtures/state-56cd946/snapshot.json");
    let main_cf = include_str!("../fixtures/state-56cd946/main.cf");
    lab.write("var/lib/opensource-agent/state.json", stored);
    lab.write("var/lib/opensource-agent/snapshot.json", snapshot);
    lab.write("etc/postfix/main.cf", main_cf);
    lab.write("proc/self/mountinfo", "1 0 0:1 / / rw - ext4 a rw\n");

    let offline = lab.run_with(&[ALL_SERVICES, ("MANAGER_URL", "http://127.0.0.1:1")]);
    assert!(
        offline
            .stderr
            .contains("nginx: the last run was interrupted")
            && !offline.stderr.contains("empty state"),
        "{offline:?}"
    );
    assert!(lab.read("etc/dnsmasq.conf").contains("stored.internal"));
    assert_ne!(lab.read("etc/postfix/main.cf"), main_cf);
    assert!(
        !lab.path("etc/postfix/main.cf.original").exists(),
        "the release's file is recognized as the agent's"
    );
    let [before, after] = [stored, &lab.read("var/lib/opensource-agent/state.json")]
        .map(|text| serde_json::from_str::<Value>(text).unwrap());
    for field in ["/record/seen", "/record/enabled", "/record/undelivered"] {
        assert_eq!(
            before.pointer(field).unwrap(),
            after.pointer(field).unwrap()
        );
    }

    // Without postsrsd the host keeps the claim, forwards mail and reports what is missing.
    let mail = serde_json::from_value(json!({"hostname": "mail.example.com"})).unwrap();
    lab.portal.manager.set_mail(mail);
    let output = lab.run_with(&[ALL_SERVICES]);
    assert!(!output.stderr.contains("stopped"), "{output:?}");
    let host = lab.portal.manager.site(SITE).unwrap().agents.remove(0);
    assert!(host.mail_host_since.is_some());
    assert_eq!(
        host.services["postfix"]["detail"],
        "forwarded mail keeps its sender and may fail SPF: postsrsd is not installed"
    );
    assert!(
        lab.read("etc/postfix/main.cf")
            .contains("virtual_alias_maps")
    );

    lab.install("postsrsd", "#!/bin/sh\n");
    lab.run_with(&[ALL_SERVICES]);
    for service in ["postsrsd", "postfix"] {
        let expected = json!({"state": "active", "lastApply": "success"});
        assert_eq!(lab.report()[service], expected);
    }
}

// rule SVC-11
#[test]
fn svc_11_check_shows_no_secret_of_an_old_file() {
    let lab = Lab::new();
    let old = "http {\n  js_var $osaas_api_key \"canary-former\";\n  set $a canary-current;\n  server_name gone.example.com;\n}\n";
    lab.write(NGINX, old);
    for mode in [0o600, 0o644] {
        fs::set_permissions(lab.path(NGINX), Permissions::from_mode(mode)).unwrap();
        for arguments in [&["check"][..], &["check", "--json"]] {
            let mut command = lab.command();
            let output = command.args(arguments).env("API_KEY", "canary-current");
            let output = output.output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(
                output.status.success() && !text.contains("canary"),
                "{text}"
            );
            assert!(text.contains("-  server_name gone.example.com;"), "{text}");
        }
    }
}

#[test]
fn error_output_of_a_program_shows_no_secret() {
    let lab = Lab::new();
    lab.install_mail();
    lab.install(
        "doveconf",
        "#!/bin/sh\ngrep 'password =' \"$3\" >&2; exit 1\n",
    );
    lab.portal.manager.set_mail(Default::default());
    let output = lab.run_with(&[ALL_SERVICES, ("MAIL_DOVECOT_DB_PASSWORD", "canary")]);
    assert_eq!(
        lab.report()["dovecot"]["detail"],
        "password = \"(not shown)\"; the next run tries again"
    );
    assert!(!output.stderr.contains("canary"), "{output:?}");
}
