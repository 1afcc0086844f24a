//! Daemons that fail to start or keep crashing, under the real systemd.

use crate::containers::{Host, IMAGE};
use crate::lab::{SITE, site};
use crate::network::{add_client_network, kill, lease};

fn set_range(host: &Host, range: &str) {
    let mut site = site();
    site["dhcp_range"] = range.into();
    let site = serde_json::from_value(site).unwrap();
    host.portal.manager.put_site(SITE, site).unwrap();
}

/// Runs the agent, and returns what the Manager then shows for a service.
fn run(host: &Host, service: &str) -> String {
    // The tests restart units faster than systemd's limit allows.
    host.sh("systemctl reset-failed");
    host.run();
    host.reported_status(service)
}

// rules CHK-6, SVC-17
// None of these failures may reject the Manager's content for good.
#[test]
fn dhcp_arrives_after_a_failed_start() {
    let host = Host::new(&IMAGE, "AGENT_SERVICES=dnsmasq\n");
    add_client_network(&host);
    host.sh("systemd-run --unit=previous --socket-property=ListenDatagram=0.0.0.0:67 true");
    set_range(&host, "10.0.0.100,10.0.0.100");
    let report = run(&host, "dnsmasq");
    assert!(
        report.starts_with(
            "failure failed to bind DHCP server socket: Address already in use (UDP port 67); "
        ) && report.ends_with("; the next run tries again"),
        "{report}"
    );
    host.sh("systemctl stop previous.socket");
    assert_eq!(run(&host, "dnsmasq"), "success");
    assert_eq!(lease(&host, "02:00:00:00:00:0a"), "10.0.0.100");

    host.write(
        "/srv/die-once",
        "if rm /srv/die 2> /dev/null; then kill -KILL $$; fi",
    );
    host.sh(r"touch /srv/die; printf '[Service]\nExecStartPre=sh /srv/die-once\n' | systemctl edit --stdin dnsmasq");
    set_range(&host, "10.0.0.101,10.0.0.101");
    let report = run(&host, "dnsmasq");
    assert!(
        report.contains("code=killed, status=9/KILL")
            && !report.contains("SIGTERM")
            && !report.contains("in use"),
        "{report}"
    );
    assert_eq!(run(&host, "dnsmasq"), "success");
    assert_eq!(lease(&host, "02:00:00:00:00:0b"), "10.0.0.101");
    assert_eq!(host.alerting(), [""; 0]);
}

// rule SVC-17
#[test]
fn reason_omits_the_previous_process_although_the_journal_is_late() {
    let host = Host::new(&IMAGE, "AGENT_SERVICES=dnsmasq\n");
    set_range(&host, "10.0.0.100,10.0.0.100");
    assert_eq!(run(&host, "dnsmasq"), "success");

    // journald remembers a process for five seconds after a message, and looks up its unit's
    // invocation ID again after one. So the last message of dnsmasq gets the ID of the next start.
    let journald = "$(systemctl show --value -p MainPID systemd-journald)";
    host.write(
        "/srv/pause-journal",
        &format!("kill -USR1 $MAINPID; sleep 1.5; kill -STOP {journald}"),
    );
    host.write(
        "/srv/resume-journal",
        &format!("kill -CONT {journald}; journalctl --sync; echo last words; kill -KILL $$"),
    );
    host.sh(r"printf '[Service]\nExecStop=sh /srv/pause-journal\nExecStartPre=sh /srv/resume-journal\n' | systemctl edit --stdin dnsmasq");

    set_range(&host, "10.0.0.101,10.0.0.101");
    let report = run(&host, "dnsmasq");
    let (of_restart, _) = report.split_once("restart ended").expect(&report);
    assert!(
        of_restart.contains("status=9/KILL; last words; ") && !report.contains("SIGTERM"),
        "{report}"
    );
}

// rule SVC-17
#[test]
fn failed_start_has_the_reason_of_that_start_without_secrets() {
    let host = Host::new(&IMAGE, "AGENT_SERVICES=nginx\n");
    set_range(&host, "10.0.0.100,10.0.0.200");
    assert_eq!(run(&host, "nginx"), "success");
    kill(&host, "nginx");
    for (directive, shown) in [("first", "first"), ("$API_KEY", "(not shown)")] {
        host.sh(&format!(
            r#". /etc/environment; echo "{directive};" > /etc/nginx/conf.d/own.conf"#
        ));
        host.run();
        let expected =
            format!("not running: unknown directive \"{shown}\" in /etc/nginx/conf.d/own.conf:1; ");
        let report = host.reported_status("nginx");
        assert!(report.contains(&expected), "{report}");
        let status = host.sh("opensource-agent status; true");
        assert!(status.contains(&expected), "{status}");
    }
}

// rule CHK-13
#[test]
fn only_automatic_restarts_raise_a_condition() {
    let host = Host::new(&IMAGE, "AGENT_SERVICES=dnsmasq\n");
    host.sh(r"printf '[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestart=always\n' | systemctl edit --stdin dnsmasq");
    let crash = || {
        let show = "systemctl show dnsmasq -p NRestarts";
        let before = host.sh(show);
        host.sh("systemctl kill --signal=KILL dnsmasq");
        host.wait_until("systemd has restarted dnsmasq", |host| {
            host.sh(show) != before && host.sh("systemctl is-active dnsmasq; true") == "active"
        });
    };
    for end in 200..204 {
        set_range(&host, &format!("10.0.0.100,10.0.0.{end}"));
        host.sh("systemctl restart dnsmasq");
        host.run();
    }

    // An outage with ten starts is one crash, although two runs see some of them.
    for _ in 0..2 {
        (0..5).for_each(|_| crash());
        host.run();
    }
    host.run();
    crash();
    host.run();
    assert_eq!(host.reported_status("dnsmasq"), "success");
    assert_eq!(host.alerting(), [""; 0]);

    // The restart for this change resets systemd's counter.
    crash();
    set_range(&host, "10.0.0.100,10.0.0.210");
    for _ in 0..2 {
        host.run();
        assert_eq!(host.alerting(), ["service_restarting dnsmasq"]);
        assert_eq!(
            host.reported_status("dnsmasq"),
            "failure was down and had to be started three times within an hour; see `journalctl -u dnsmasq.service`"
        );
    }
}
