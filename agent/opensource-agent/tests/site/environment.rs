//! The two environment files in a run by hand.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use crate::lab::Lab;

const SHARED: &str = "etc/environment";
const PRIVATE: &str = "etc/opensource-agent/environment";

// rule ENV-2
#[test]
fn private_file_overrides_the_shared_one_and_its_copy_in_a_login() {
    let lab = Lab::new();
    lab.write(SHARED, "LOG_LEVEL=shared\n");
    assert!(lab.run().stderr.contains("\"shared\""));
    lab.write(
        PRIVATE,
        "\u{feff}export LOG_LEVEL='private'\r\n#LOG_LEVEL=old",
    );
    assert!(lab.run().stderr.contains("\"private\""));
    for (of_process, expected) in [("shared", "\"private\""), ("own", "\"own\"")] {
        let output = lab.run_with(&[("LOG_LEVEL", of_process)]);
        assert!(output.stderr.contains(expected), "{output:?}");
    }
}

// rule ENV-2
#[test]
fn files_override_the_environment_of_a_container_but_not_a_value_set_by_hand() {
    let lab = Lab::new();
    let assert_level = |of_process: &str, expected: &str| {
        let output = lab.run_with(&[("LOG_LEVEL", of_process)]);
        assert!(
            output.stderr.contains(&format!("{expected:?}")),
            "{output:?}"
        );
    };
    lab.write("proc/1/environ", "HOME=/\0LOG_LEVEL=image\0");
    assert_level("image", "image");
    lab.write(SHARED, "LOG_LEVEL=shared\n");
    assert_level("image", "shared");
    lab.write(PRIVATE, "LOG_LEVEL=private\n");
    assert_level("image", "private");
    assert_level("own", "own");
}

// rule ENV-2
#[test]
fn variable_of_an_older_login_is_ignored_by_retry_and_named_by_a_plain_run() {
    let lab = Lab::new();
    let run = |arguments: &[&str], services: &str| {
        let mut command = lab.command();
        command.args(arguments).env("AGENT_SERVICES", services);
        let output = command.env("LOG_LEVEL", "error").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let manages_dnsmasq = || lab.report().get("dnsmasq").is_some();
    // Without files, the process's variables are the only settings.
    assert_eq!(run(&["retry"], "nginx"), "");
    assert!(!manages_dnsmasq());

    let site = format!("SITE_ID=1\nMANAGER_URL={}\n", lab.portal.manager_url);
    for settings in ["", "AGENT_SERVICES=nginx,dnsmasq\n"] {
        lab.write(PRIVATE, &format!("{site}{settings}"));
        assert!(!run(&["retry"], "nginx").contains("overrides"));
        assert!(manages_dnsmasq());
    }

    assert_eq!(run(&[], "nginx,dnsmasq"), "");
    for arguments in [&["check"][..], &[]] {
        assert_eq!(
            run(arguments, "nginx"),
            "opensource-agent: AGENT_SERVICES from this shell overrides the value in \
             /etc/opensource-agent/environment; to use the file's, run `unset AGENT_SERVICES`\n"
        );
    }
    assert!(!manages_dnsmasq());
}

// rule ENV-2
#[test]
fn unreadable_private_file_prevents_the_run() {
    let lab = Lab::new();
    let assert_rejected = || {
        let output = lab.run();
        assert!(
            output.code == 2 && output.stderr.contains(PRIVATE),
            "{output:?}"
        );
    };
    lab.write(PRIVATE, "A\0=\0b\0");
    assert_rejected();
    fs::remove_file(lab.path(PRIVATE)).unwrap();
    symlink(lab.path("missing"), lab.path(PRIVATE)).unwrap();
    assert_rejected();
}

// rule ENV-2
#[test]
fn status_names_exposed_secrets_without_their_values() {
    let lab = Lab::new();
    lab.run();
    for (file, mode, is_exposed) in [
        (SHARED, 0o600, true),
        (PRIVATE, 0o644, true),
        (PRIVATE, 0o600, false),
    ] {
        for name in [
            "API_KEY",
            "MAIL_POSTFIX_DB_PASSWORD",
            "MAIL_DOVECOT_DB_PASSWORD",
        ] {
            lab.write(file, &format!("{name}=canary\n"));
            fs::set_permissions(lab.path(file), Permissions::from_mode(mode)).unwrap();
            let status = lab.stdout_of(&["status"]);
            assert_eq!(status.contains(name), is_exposed, "{status}");
            assert!(!status.contains("canary"), "{status}");
        }
        lab.write(file, "API_KEY=\n# API_KEY=canary\n");
    }
}
