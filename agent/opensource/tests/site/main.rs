//! The real program on the host of a site: a directory whose programs are scripts, or a container with systemd, nginx and dnsmasq.

#![expect(
    clippy::unwrap_used,
    reason = "a test that unwraps fails with the line that was wrong"
)]

#[cfg(feature = "lab")]
#[path = "../../../../e2e/container/mod.rs"]
mod container;
#[cfg(feature = "lab")]
mod containers;
mod lab;
#[cfg(feature = "lab")]
mod life;
#[cfg(feature = "lab")]
mod mail;
#[cfg(feature = "lab")]
#[path = "../../../../e2e/trouble.rs"]
mod trouble;
#[cfg(feature = "lab")]
mod untidy;

use std::os::unix::fs::MetadataExt as _;

use lab::Lab;
use serde_json::json;

const NGINX: &str = "etc/nginx/nginx.conf";

// rules CHK-1, CHK-4, CHK-9, MGR-1, SVC-3
#[test]
fn a_host_gets_what_its_site_says_and_is_known_there() {
    let lab = Lab::new();
    let done = lab.run();
    assert_eq!(done.code, 0, "{done:?}");
    assert!(lab.read(NGINX).contains("server_name _;"));
    assert!(
        lab.read("var/lib/dnsmasq/hosts")
            .contains("10.0.0.2 pve1.one.internal")
    );
    let told = lab.report();
    assert_eq!(told["nginx"]["lastApply"], "success", "{told}");
    assert_eq!(told["dnsmasq"]["lastApply"], "success");

    let state = |name: &str| lab.read(&format!("var/lib/opensource-agent/{name}"));
    let before = state("state.json");
    assert!(state("snapshot.json").contains("one.internal"));
    let again = lab.run();
    assert_eq!(
        (again.code, &*again.told),
        (0, ""),
        "nothing is worth a line"
    );
    assert_eq!(state("state.json"), before);
}

// rule CHK-9, rule ENV-2, rule ENV-3
#[test]
fn it_says_why_it_cannot() {
    let lab = Lab::new();
    let wrong = lab.run_with(&[("SITE_ID", "12abc"), ("AGENT_SERVICES", "apache")]);
    assert_eq!(wrong.code, 2);
    assert!(
        wrong
            .told
            .starts_with("SITE_ID: \"12abc\" is not a positive integer\nAGENT_SERVICES: "),
        "{wrong:?}"
    );

    let away = lab.run_with(&[("MANAGER_URL", "http://127.0.0.1:1")]);
    assert_eq!(away.code, 1);
    assert!(
        away.told
            .contains("cannot reach the Manager: the connection was refused"),
        "{away:?}"
    );
    // Where nobody has a key, the answer to one is the Manager's.
    let elsewhere = format!("{}/nowhere", lab.portal.manager_url);
    let lost = lab.run_with(&[("MANAGER_URL", &elsewhere)]);
    assert_eq!(lost.code, 1);
    assert!(
        lost.told.contains("the Manager rejected the check-in: 404"),
        "{lost:?}"
    );
}

// rule SVC-11
#[test]
fn svc_11_a_check_shows_the_difference_and_changes_nothing() {
    let lab = Lab::new();
    let new = lab.files();
    assert!(lab.answer(&["check"]).contains("server_name _;"));
    assert_eq!(lab.files(), new);
    let state = lab.path("var/lib/opensource-agent");
    assert!(!state.exists(), "a look leaves nothing");

    assert_eq!(lab.run().code, 0);
    let nothing = lab.answer(&["check"]);
    assert_eq!(
        nothing,
        "nginx: nothing would change\ndnsmasq: nothing would change\n"
    );
    lab.describe(|site| site["gateway"] = "10.0.0.9".into());
    // Another program, which nobody has asked for its build yet.
    lab.install("nginx", &lab.read("usr/sbin/nginx"));
    let before = lab.files();
    let told = lab.answer(&["check"]);
    assert!(
        told.contains("-option:router,10.0.0.1\n+option:router,10.0.0.9\n"),
        "{told}"
    );
    let json: serde_json::Value = serde_json::from_str(&lab.answer(&["check", "--json"])).unwrap();
    assert_eq!(json[1]["files"][0]["path"], "/var/lib/dnsmasq/dhcp-opts");
    assert_eq!(lab.files(), before);
}

// rules SVC-5, CHK-8: what its program does not take never comes into force, and the other service is looked after.
#[test]
fn a_program_that_refuses_its_file_keeps_the_old_one() {
    let lab = Lab::new();
    assert_eq!(lab.run().code, 0);
    let before = lab.read("etc/dnsmasq.conf");
    lab.write("dnsmasq-refuses", "");
    lab.describe(|site| site["dhcp_range"] = "10.0.0.50,10.0.0.60".into());
    let done = lab.run();
    assert_eq!(done.code, 0, "{done:?}");
    assert_eq!(lab.read("etc/dnsmasq.conf"), before);
    let told = lab.report();
    assert_eq!(
        told["dnsmasq"]["detail"], "dnsmasq: bad option at line 9",
        "{told}"
    );
    assert_eq!(told["nginx"]["lastApply"], "success");
}

#[test]
fn nginx_is_asked_for_its_build_when_it_is_another_one() {
    let lab = Lab::new();
    lab.write("nginx-counts", "");
    let asked = || lab.read("nginx-counts").lines().count();
    for _ in 0..2 {
        assert_eq!(lab.run().code, 0);
    }
    assert_eq!(asked(), 1);
    let nginx = lab.read("usr/sbin/nginx");
    lab.install("nginx", &nginx.replace("--with-stream", "--without-it"));
    let service = json!({"type": "tcp", "port": 22, "external_port": 2222});
    let container = json!({"hostname": "c", "ipv4_address": "10.0.0.11", "services": [service]});
    lab.describe(|site| site["nodes"][0]["containers"] = json!([container]));
    assert_eq!(lab.run().code, 0);
    assert_eq!(asked(), 2);
    assert!(!lab.read(NGINX).contains("stream {"));
}

// rule CHK-5
#[test]
fn one_run_at_a_time() {
    let lab = Lab::new();
    lab.write("nginx-waits", "");
    let first = lab.start();
    lab.until("it is at work", |lab| lab.path("nginx-is-asked").exists());
    let second = lab.run();
    assert_eq!(second.code, 1);
    assert!(
        second.told.contains("another opensource-agent runs"),
        "{second:?}"
    );
    std::fs::remove_file(lab.path("nginx-waits")).unwrap();
    assert!(first.wait_with_output().unwrap().status.success());
}

// rule SVC-6: what a run before has left is not taken for this one's, and what somebody has put there meanwhile is theirs.
#[test]
fn svc_6_what_is_put_back_is_what_was_there() {
    let lab = Lab::new();
    lab.write("nginx-waits", "");
    let mut first = lab.start();
    lab.until("it is at work", |lab| lab.path("nginx-is-asked").exists());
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
    let left = format!("{NGINX}.opensource-agent.before");
    lab.write(&left, "a secret of last year");
    let unfinished = format!("{NGINX}.opensource-agent.staged.new");
    lab.write(&unfinished, "half a secret");
    lab.write(&format!("{NGINX}.before"), "somebody's own");
    lab.describe(|site| site["gateway"] = "10.0.0.9".into());
    assert_eq!(lab.run().code, 0);
    assert!(!lab.path(&left).exists() && !lab.path(&unfinished).exists());
    assert_eq!(lab.read(&format!("{NGINX}.before")), "somebody's own");
}

// rule SVC-6
#[test]
fn svc_6_what_the_administrator_had_is_kept_beside() {
    let lab = Lab::new();
    lab.write(NGINX, "by hand");
    assert_eq!(lab.run().code, 0);
    let first = lab.read(NGINX);
    let service = json!({"type": "tcp", "port": 22, "external_port": 2222});
    let container = json!({"hostname": "c", "ipv4_address": "10.0.0.11", "services": [service]});
    lab.describe(|site| site["nodes"][0]["containers"] = json!([container]));
    assert_eq!(lab.run().code, 0);
    assert_ne!(lab.read(NGINX), first);
    assert_eq!(lab.read(&format!("{NGINX}.original")), "by hand");

    // What lies there stays, and nothing is kept twice.
    for _ in 0..2 {
        lab.write(NGINX, "by another hand");
        assert_eq!(lab.run().code, 0);
    }
    assert_eq!(lab.read(&format!("{NGINX}.original")), "by hand");
    assert_eq!(lab.read(&format!("{NGINX}.original-2")), "by another hand");
    assert!(!lab.path(&format!("{NGINX}.original-3")).exists());
}

// rule SVC-11: a look shows what a run would refuse.
#[test]
fn svc_11_a_look_says_what_stands_in_the_way() {
    let lab = Lab::new();
    std::fs::remove_file(lab.path("usr/sbin/dnsmasq")).unwrap();
    lab.describe(|site| site["gateway"] = serde_json::Value::Null);
    let told = lab.answer(&["check"]);
    let wants = "dnsmasq: nothing would change\ndnsmasq: dnsmasq is not installed\ndnsmasq: unchanged because the site's network settings are incomplete; set gateway in the Manager\n";
    assert!(told.ends_with(wants), "{told}");
    let elsewhere = lab.command().arg("check").env("SITE_ID", "2").output();
    assert_eq!(
        elsewhere.unwrap().status.code(),
        Some(0),
        "its Manager is beside it"
    );
    assert_eq!(lab.run().code, 0);
    let other = lab.run_with(&[("SITE_ID", "2")]);
    assert!(
        other
            .told
            .contains("the Manager rejected the check-in: unknown site 2"),
        "{other:?}"
    );
}

#[test]
fn a_log_that_nobody_can_write_keeps_nobody_from_working() {
    let lab = Lab::new();
    let full = std::fs::File::create("/dev/full").unwrap();
    let ended = lab.command().stderr(full).status().unwrap();
    assert_eq!(ended.code(), Some(0));
    assert!(lab.read(NGINX).contains("server_name _;"));
}

// rules SVC-11, MAIL-2, ENV-1
#[test]
fn svc_11_nobody_gets_the_mail_for_a_look() {
    let lab = Lab::new();
    for program in ["postfix", "dovecot", "opendkim"] {
        lab.install(program, "#!/bin/sh\n");
    }
    lab.write("opt/opensource-server/mail-helper/config.json", "{}");
    // As systemd gives it to the agent; whoever calls `check` has not set it.
    lab.write("etc/environment", "AGENT_SERVICES=\"nginx,mail\"\n");
    lab.portal.manager.put_mail(Default::default());
    let told = lab.answer(&["check"]);
    assert!(
        told.contains(
            "postfix: this host does not hold the mail claim; only a real run requests it"
        ),
        "{told}"
    );
    assert!(lab.portal.manager.mail().host.is_none());
    lab.run();
    assert!(lab.portal.manager.mail().host.is_some());
}

// rules SVC-11, MAIL-3: neither settings of another shell nor a record that is lost take the claim away.
#[test]
fn svc_11_nobody_loses_the_mail_for_a_look() {
    let lab = Lab::new();
    for program in [
        "postfix", "dovecot", "opendkim", "doveconf", "postmap", "doveadm",
    ] {
        lab.install(program, "#!/bin/sh\n");
    }
    lab.write("opt/opensource-server/mail-helper/config.json", "{}");
    // Only root can give files to other users.
    let own = std::fs::metadata(lab.path("opt")).unwrap();
    let ids = |id| match own.uid() {
        0 => (id, id),
        uid => (uid, own.gid()),
    };
    let (mut users, mut groups) = (String::new(), String::new());
    for (id, name) in (101..).zip(["opendkim", "vmail", "opensource-mail", "postfix"]) {
        let (uid, gid) = ids(id);
        users += &format!("{name}:x:{uid}:{gid}\n");
        groups += &format!("{name}:x:{gid}:\n");
    }
    lab.write("etc/passwd", &users);
    lab.write("etc/group", &groups);
    lab.portal.manager.put_mail(Default::default());
    let with_mail = [("AGENT_SERVICES", "nginx,mail")];
    assert_eq!(lab.run_with(&with_mail).code, 0);
    assert_eq!(lab.report()["postfix"]["lastApply"], "success");

    let told = lab.answer(&["check"]);
    assert!(
        told.contains("postfix: would be stopped because this host lost the mail claim\n"),
        "{told}"
    );
    assert!(lab.portal.manager.mail().host.is_some());

    for file in ["state.json", "snapshot.json"] {
        lab.write(&format!("var/lib/opensource-agent/{file}"), "null");
    }
    let before = lab.files();
    let refused = lab.command().arg("check").output().unwrap();
    let why = String::from_utf8(refused.stderr).unwrap();
    assert!(
        why.contains("cannot tell whether this host holds the mail claim"),
        "{why}"
    );
    assert_eq!(lab.files(), before, "what is broken stays where it is");
    assert!(lab.portal.manager.mail().host.is_some());
}
