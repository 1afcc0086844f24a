//! Copies of the edits by hand that a run replaces.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::json;

use crate::NGINX;
use crate::lab::{Lab, RunOutput};

const HOSTS: &str = "var/lib/dnsmasq/hosts";
const SASL_PASSWD: &str = "etc/postfix/sasl_passwd";

fn run(lab: &Lab) -> RunOutput {
    let output = lab.run_with(&[("AGENT_SERVICES", "nginx,dnsmasq,mail")]);
    assert_eq!(output.code, 0, "{output:?}");
    output
}

/// Changes files of nginx, dnsmasq and Postfix in the Manager.
fn configure(lab: &Lab, number: u8) {
    let service = json!({"type": "tcp", "port": 22, "external_port": 2222});
    let address = format!("10.0.0.{number}");
    let container = json!({"hostname": "c", "ipv4_address": address, "services": [service]});
    lab.configure_site(|site| site["nodes"][0]["containers"] = json!([container]));
    let password = format!("secret {number}");
    let relay = json!({"host": "[relay.example.net]", "username": "site", "password": password});
    let mail = serde_json::from_value(json!({"relay": relay})).unwrap();
    lab.portal.manager.set_mail(mail);
}

fn new_host() -> Lab {
    let lab = Lab::new();
    lab.install_mail();
    configure(&lab, 11);
    lab
}

/// Appends a line, and returns the file's new content.
fn edit(lab: &Lab, path: &str, line: &str) -> String {
    let content = format!("{}{line}\n", lab.read(path));
    lab.write(path, &content);
    content
}

/// The content of all copies, by path.
fn copies(lab: &Lab) -> BTreeMap<String, String> {
    let files = lab.files().into_iter().map(|(path, content)| {
        let path = path
            .strip_prefix(lab.path(""))
            .unwrap()
            .display()
            .to_string();
        (path, String::from_utf8_lossy(&content).into_owned())
    });
    files
        .filter(|(path, _)| path.contains(".edited-") || path.contains(".original"))
        .collect()
}

// rule SVC-6
#[test]
fn svc_6_replaced_edit_leaves_a_private_copy() {
    let lab = new_host();
    run(&lab);
    let helper = "opt/opensource-server/mail-helper/config.local.json";
    let edits = [NGINX, HOSTS, SASL_PASSWD, helper]
        .map(|path| (format!("{path}.edited-1"), edit(&lab, path, "# canary")));
    configure(&lab, 12);
    let log = run(&lab).stderr;

    assert_eq!(copies(&lab), edits.clone().into());
    for (copy, _) in edits {
        let mode = fs::metadata(lab.path(&copy)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{copy}");
        assert!(log.contains(&format!("saved the edit as /{copy}")), "{log}");
    }
    assert!(!log.contains("canary") && !lab.read(NGINX).contains("canary"));
}

// rule SVC-6
#[test]
fn svc_6_own_changes_leave_no_copy() {
    let lab = new_host();
    run(&lab);
    configure(&lab, 12);
    fs::set_permissions(lab.path(HOSTS), fs::Permissions::from_mode(0o600)).unwrap();
    run(&lab);

    // A change that is rolled back, and the next one.
    lab.install("postfix", "#!/bin/sh\nexit 1\n");
    configure(&lab, 13);
    run(&lab);
    assert!(lab.read(SASL_PASSWD).contains("secret 12"));
    lab.install("postfix", "#!/bin/sh\n");
    configure(&lab, 14);
    run(&lab);

    // Files that an earlier release wrote, without a record of their hashes.
    fs::remove_file(lab.path("var/lib/opensource-agent/state.json")).unwrap();
    configure(&lab, 15);
    run(&lab);
    assert!(lab.read(SASL_PASSWD).contains("secret 15"));
    assert_eq!(copies(&lab), BTreeMap::new());
}

// rule SVC-6
#[test]
fn svc_6_only_the_latest_edits_are_kept() {
    let lab = new_host();
    run(&lab);
    for number in 1..=12 {
        // The same edit is saved once.
        for _ in 0..2 {
            edit(&lab, HOSTS, &format!("# edit {number}"));
            run(&lab);
        }
    }
    let copies = copies(&lab);
    assert_eq!(copies.len(), 10, "{copies:?}");
    for number in 3..=12 {
        let copy = &copies[&format!("{HOSTS}.edited-{number}")];
        assert!(copy.ends_with(&format!("# edit {number}\n")), "{copy}");
    }
}

// rule SVC-6
#[test]
fn svc_6_edit_stays_in_place_if_it_cannot_be_copied() {
    let lab = new_host();
    run(&lab);
    let edited = edit(&lab, NGINX, "# by hand");
    fs::create_dir(lab.path(&format!("{NGINX}.edited-1.new"))).unwrap();
    run(&lab);
    assert_eq!(lab.read(NGINX), edited);
    assert_eq!(lab.report()["nginx"]["lastApply"], "failure");
}

// rule SVC-6
#[test]
fn svc_6_edit_of_a_file_that_is_rolled_back_leaves_a_copy() {
    let lab = new_host();
    run(&lab);
    let file = lab.path(SASL_PASSWD).display().to_string();
    lab.install(
        "postfix",
        &format!("#!/bin/sh\n! sed -i 's/secret 12/by hand/' '{file}'\n"),
    );
    configure(&lab, 12);
    run(&lab);
    assert!(lab.read(SASL_PASSWD).contains("secret 11"));
    assert!(
        lab.read(&format!("{SASL_PASSWD}.edited-1"))
            .contains("by hand")
    );
}

// rule SVC-6
#[test]
fn svc_6_files_of_an_earlier_mail_server_leave_copies() {
    let lab = new_host();
    lab.write("etc/postfix/main.cf", "relayhost = old\n");
    lab.write(SASL_PASSWD, "old user:password\n");
    run(&lab);
    let expected = [
        ("etc/postfix/main.cf.original", "relayhost = old\n"),
        ("etc/postfix/sasl_passwd.edited-1", "old user:password\n"),
    ];
    assert_eq!(
        copies(&lab),
        expected.map(|(a, b)| (a.to_owned(), b.to_owned())).into()
    );
}
