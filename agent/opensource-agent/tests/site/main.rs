//! Tests of the real binary on a site host, which is either a directory with fake services or a
//! container with systemd, nginx and dnsmasq.

#![expect(
    clippy::unwrap_used,
    reason = "a failed unwrap shows the line at which the test failed"
)]

#[cfg(feature = "lab")]
mod auth_servers;
#[cfg(feature = "lab")]
#[path = "../../../../e2e/container/mod.rs"]
mod container;
#[cfg(feature = "lab")]
mod containers;
mod edits;
mod environment;
#[cfg(feature = "lab")]
mod failed_starts;
#[cfg(feature = "lab")]
#[path = "../../../../e2e/fault_injection.rs"]
mod fault_injection;
#[cfg(feature = "lab")]
mod harmless_events;
#[cfg(feature = "lab")]
mod https_backends;
#[cfg(feature = "lab")]
mod invalid_entries;
mod lab;
mod last_use;
#[cfg(feature = "lab")]
mod lifecycle;
mod local_settings;
#[cfg(feature = "lab")]
mod mail;
#[cfg(feature = "lab")]
mod network;
#[cfg(feature = "lab")]
mod nginx_settings;
#[cfg(feature = "lab")]
mod operations;
#[cfg(feature = "lab")]
mod plain_nginx;
mod status;
mod task_failures;
#[cfg(feature = "lab")]
mod udp;
#[cfg(feature = "lab")]
mod unit_results;
mod upgrade;
#[cfg(feature = "lab")]
mod web;
#[cfg(feature = "lab")]
mod workers;

use lab::Lab;
use serde_json::json;

const NGINX: &str = "etc/nginx/nginx.conf";

// rules CHK-1, CHK-4, CHK-9, MGR-1, SVC-3
#[test]
fn host_applies_and_reports_site_configuration() {
    let lab = Lab::new();
    let output = lab.run();
    assert_eq!(output.code, 0, "{output:?}");
    assert!(lab.read(NGINX).contains("server_name _;"));
    assert!(
        lab.read("var/lib/dnsmasq/hosts")
            .contains("10.0.0.2 pve1.one.internal")
    );
    let report = lab.report();
    assert_eq!(report["nginx"]["lastApply"], "success", "{report}");
    assert_eq!(report["dnsmasq"]["lastApply"], "success");

    let state = |name: &str| lab.read(&format!("var/lib/opensource-agent/{name}"));
    let before = state("state.json");
    assert!(state("snapshot.json").contains("one.internal"));
    let second = lab.run();
    assert_eq!(
        (second.code, &*second.stderr),
        (0, ""),
        "an unchanged run logs nothing"
    );
    assert_eq!(state("state.json"), before);
}

// rule CHK-9, rule ENV-2, rule ENV-3
#[test]
fn reports_invalid_settings_and_check_in_failures() {
    let lab = Lab::new();
    let invalid = lab.run_with(&[("SITE_ID", "12abc"), ("AGENT_SERVICES", "apache")]);
    assert_eq!(invalid.code, 2);
    assert!(
        invalid
            .stderr
            .starts_with("SITE_ID: \"12abc\" is not a positive integer\nAGENT_SERVICES: "),
        "{invalid:?}"
    );

    let unreachable = lab.run_with(&[("MANAGER_URL", "http://127.0.0.1:1")]);
    assert_eq!(unreachable.code, 1);
    assert!(
        unreachable
            .stderr
            .contains("cannot reach the Manager: the connection was refused"),
        "{unreachable:?}"
    );
    // A wrong path gets an error response from the Manager.
    let elsewhere = format!("{}/nowhere", lab.portal.manager_url);
    let not_found = lab.run_with(&[("MANAGER_URL", &elsewhere)]);
    assert_eq!(not_found.code, 1);
    assert!(
        not_found
            .stderr
            .contains("the Manager rejected the check-in: 404"),
        "{not_found:?}"
    );
}

// rule SVC-11
#[test]
fn svc_11_check_shows_diff_and_changes_nothing() {
    let lab = Lab::new();
    let initial = lab.files();
    assert!(lab.stdout_of(&["check"]).contains("server_name _;"));
    assert_eq!(lab.files(), initial);
    let state = lab.path("var/lib/opensource-agent");
    assert!(!state.exists(), "a check leaves no files behind");

    assert_eq!(lab.run().code, 0);
    let no_changes = lab.stdout_of(&["check"]);
    assert_eq!(
        no_changes,
        "nginx: nothing would change\ndnsmasq: nothing would change\n"
    );
    lab.configure_site(|site| site["gateway"] = "10.0.0.9".into());
    // Reinstall nginx, so that its build information is not cached.
    lab.install("nginx", &lab.read("usr/sbin/nginx"));
    let before = lab.files();
    let stdout = lab.stdout_of(&["check"]);
    assert!(
        stdout.contains("-option:router,10.0.0.1\n+option:router,10.0.0.9\n"),
        "{stdout}"
    );
    let json: serde_json::Value =
        serde_json::from_str(&lab.stdout_of(&["check", "--json"])).unwrap();
    assert_eq!(json[1]["files"][0]["path"], "/var/lib/dnsmasq/dhcp-opts");
    assert_eq!(lab.files(), before);
}

// rules SVC-5, CHK-8: a file that fails the service's test is never applied, and the other service
// is unaffected.
#[test]
fn rejected_file_keeps_old_configuration() {
    let lab = Lab::new();
    assert_eq!(lab.run().code, 0);
    let before = lab.read("etc/dnsmasq.conf");
    lab.write("dnsmasq-refuses", "");
    lab.configure_site(|site| site["dhcp_range"] = "10.0.0.50,10.0.0.60".into());
    let output = lab.run();
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(lab.read("etc/dnsmasq.conf"), before);
    let report = lab.report();
    assert_eq!(
        report["dnsmasq"]["detail"], "dnsmasq: bad option at line 9; the next run tries again",
        "{report}"
    );
    assert_eq!(report["nginx"]["lastApply"], "success");
}

#[test]
fn nginx_build_is_queried_only_when_binary_changes() {
    let lab = Lab::new();
    lab.write("nginx-counts", "");
    let query_count = || lab.read("nginx-counts").lines().count();
    for _ in 0..2 {
        assert_eq!(lab.run().code, 0);
    }
    assert_eq!(query_count(), 1);
    let nginx = lab.read("usr/sbin/nginx");
    lab.install("nginx", &nginx.replace("--with-stream", "--without-it"));
    let service = json!({"type": "tcp", "port": 22, "external_port": 2222});
    let container = json!({"hostname": "c", "ipv4_address": "10.0.0.11", "services": [service]});
    lab.configure_site(|site| site["nodes"][0]["containers"] = json!([container]));
    assert_eq!(lab.run().code, 0);
    assert_eq!(query_count(), 2);
    assert!(!lab.read(NGINX).contains("stream {"));
}

// rule CHK-5
#[test]
fn one_run_at_a_time() {
    let lab = Lab::new();
    lab.write("nginx-waits", "");
    let first = lab.start();
    lab.wait_until("the first run is testing nginx", |lab| {
        lab.path("nginx-is-asked").exists()
    });
    let second = lab.run();
    assert_eq!(second.code, 1);
    assert!(
        second.stderr.contains("another opensource-agent runs"),
        "{second:?}"
    );
    std::fs::remove_file(lab.path("nginx-waits")).unwrap();
    assert!(first.wait_with_output().unwrap().status.success());
}

// rule SVC-6: an earlier run's leftovers are not mistaken for this run's, and files that the
// operator wrote meanwhile are preserved.
#[test]
fn svc_6_rollback_restores_current_files_and_removes_leftovers() {
    let lab = Lab::new();
    lab.write("nginx-waits", "");
    let mut first = lab.start();
    lab.wait_until("the first run is testing nginx", |lab| {
        lab.path("nginx-is-asked").exists()
    });
    first.kill().unwrap();
    first.wait().unwrap();
    std::fs::remove_file(lab.path("nginx-waits")).unwrap();
    lab.write(NGINX, "by hand");
    lab.write("nginx-refuses", "");
    assert_eq!(lab.run().code, 0);
    assert_eq!(lab.read(NGINX), "by hand");
    assert!(!lab.path(&format!("{NGINX}.original")).exists());

    std::fs::remove_file(lab.path("nginx-refuses")).unwrap();
    assert_eq!(lab.run_with(&[("AGENT_SERVICES", "dnsmasq")]).code, 0);
    let leftover = format!("{NGINX}.opensource-agent.before");
    lab.write(&leftover, "a secret of last year");
    let unfinished = format!("{NGINX}.opensource-agent.staged.new");
    lab.write(&unfinished, "half a secret");
    lab.write(&format!("{NGINX}.before"), "somebody's own");
    lab.configure_site(|site| site["gateway"] = "10.0.0.9".into());
    assert_eq!(lab.run().code, 0);
    assert!(!lab.path(&leftover).exists() && !lab.path(&unfinished).exists());
    assert_eq!(lab.read(&format!("{NGINX}.before")), "somebody's own");
}

// rule SVC-6
#[test]
fn svc_6_administrator_files_are_backed_up() {
    let lab = Lab::new();
    lab.write(NGINX, "by hand");
    assert_eq!(lab.run().code, 0);
    let first = lab.read(NGINX);
    let service = json!({"type": "tcp", "port": 22, "external_port": 2222});
    let container = json!({"hostname": "c", "ipv4_address": "10.0.0.11", "services": [service]});
    lab.configure_site(|site| site["nodes"][0]["containers"] = json!([container]));
    assert_eq!(lab.run().code, 0);
    assert_ne!(lab.read(NGINX), first);
    assert_eq!(lab.read(&format!("{NGINX}.original")), "by hand");

    // An existing backup is not overwritten, and the same content is not backed up twice.
    for _ in 0..2 {
        lab.write(NGINX, "by another hand");
        assert_eq!(lab.run().code, 0);
    }
    assert_eq!(lab.read(&format!("{NGINX}.original")), "by hand");
    assert_eq!(lab.read(&format!("{NGINX}.original-2")), "by another hand");
    assert!(!lab.path(&format!("{NGINX}.original-3")).exists());
}

// rule SVC-11: a check shows the problems that a run would have.
#[test]
fn svc_11_check_reports_blockers() {
    let lab = Lab::new();
    std::fs::remove_file(lab.path("usr/sbin/dnsmasq")).unwrap();
    lab.configure_site(|site| site["dhcp_range"] = serde_json::Value::Null);
    let stdout = lab.stdout_of(&["check"]);
    let expected = "dnsmasq: nothing would change\ndnsmasq: dnsmasq is not installed\ndnsmasq: unchanged because the site's network settings are incomplete; set dhcpRange in the Manager\n";
    assert!(stdout.ends_with(expected), "{stdout}");
    let elsewhere = lab.command().arg("check").env("SITE_ID", "2").output();
    assert_eq!(
        elsewhere.unwrap().status.code(),
        Some(0),
        "the Manager is on this host, so an unknown site is allowed"
    );
    assert_eq!(lab.run().code, 0);
    let other = lab.run_with(&[("SITE_ID", "2")]);
    assert!(
        other
            .stderr
            .contains("the Manager rejected the check-in: unknown site 2"),
        "{other:?}"
    );
}

#[test]
fn unwritable_log_does_not_fail_the_run() {
    let lab = Lab::new();
    let full = std::fs::File::create("/dev/full").unwrap();
    let status = lab.command().stderr(full).status().unwrap();
    assert_eq!(status.code(), Some(0));
    assert!(lab.read(NGINX).contains("server_name _;"));
}

// rules SVC-11, MAIL-2, ENV-1
#[test]
fn svc_11_check_does_not_acquire_mail_claim() {
    let lab = Lab::new();
    for binary in ["postfix", "dovecot", "opendkim"] {
        lab.install(binary, "#!/bin/sh\n");
    }
    lab.write("opt/opensource-server/mail-helper/config.json", "{}");
    // systemd passes this setting to the agent, but the shell that runs `check` does not have it.
    lab.write("etc/environment", "AGENT_SERVICES=\"nginx,mail\"\n");
    lab.portal.manager.set_mail(Default::default());
    let stdout = lab.stdout_of(&["check"]);
    assert!(
        stdout.contains(
            "postfix: this host does not hold the mail claim; only a real run requests it"
        ),
        "{stdout}"
    );
    assert!(lab.portal.manager.mail_config().host.is_none());
    lab.run();
    assert!(lab.portal.manager.mail_config().host.is_some());
}

// `useradd --non-unique` and `groupadd --non-unique` give an ID a second name.
#[test]
fn owner_whose_id_has_an_earlier_name_causes_no_change() {
    let lab = Lab::new();
    lab.install_mail();
    for file in ["etc/passwd", "etc/group"] {
        let entries = lab.read(file);
        let earlier = entries.lines().map(|entry| format!("earlier-{entry}\n"));
        lab.write(file, &(earlier.collect::<String>() + &entries));
    }
    lab.portal.manager.set_mail(Default::default());
    let with_mail = [("AGENT_SERVICES", "mail")];
    assert_eq!(lab.run_with(&with_mail).code, 0);
    assert_eq!(lab.report()["postfix"]["lastApply"], "success");

    assert_eq!(lab.run_with(&with_mail).stderr, "");
    let check = lab.command().envs(with_mail).arg("check").output().unwrap();
    let stdout = String::from_utf8(check.stdout).unwrap();
    assert!(stdout.contains("postfix: nothing would change"), "{stdout}");
    assert!(!stdout.contains("would be corrected"), "{stdout}");
}

// rules SVC-11, MAIL-3: neither another shell's settings nor lost state make a check release the
// claim.
#[test]
fn svc_11_check_does_not_release_mail_claim() {
    let lab = Lab::new();
    lab.install_mail();
    lab.portal.manager.set_mail(Default::default());
    let with_mail = [("AGENT_SERVICES", "nginx,mail")];
    assert_eq!(lab.run_with(&with_mail).code, 0);
    assert_eq!(lab.report()["postfix"]["lastApply"], "success");

    let stdout = lab.stdout_of(&["check"]);
    assert!(
        stdout.contains("postfix: would be stopped because this host lost the mail claim\n"),
        "{stdout}"
    );
    assert!(lab.portal.manager.mail_config().host.is_some());

    for file in ["state.json", "snapshot.json"] {
        lab.write(&format!("var/lib/opensource-agent/{file}"), "null");
    }
    let before = lab.files();
    let output = lab.command().arg("check").output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(
        stderr.contains("cannot tell whether this host holds the mail claim"),
        "{stderr}"
    );
    assert_eq!(lab.files(), before, "a check does not move damaged files");
    assert!(lab.portal.manager.mail_config().host.is_some());
}
