//! `opensource-agent status` and the metrics.

use std::fs;
use std::process::Output;

use serde_json::{Value, json};

use crate::lab::Lab;

const METRICS: &str = "metrics/opensource-agent.prom";
const LAST_RUN: &str = "run/opensource-agent/last-run.json";

fn run_status(lab: &Lab) -> Output {
    lab.command().env_clear().arg("status").output().unwrap()
}

#[track_caller]
fn assert_healthy(lab: &Lab) {
    let output = run_status(lab);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
}

#[track_caller]
fn assert_status(lab: &Lab, code: i32, text: &str) {
    let output = run_status(lab);
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.code() == Some(code) && stdout.contains(text),
        "{output:?}"
    );
}

#[track_caller]
fn assert_metric(lab: &Lab, sample: &str) {
    let metrics = lab.read(METRICS);
    assert!(
        metrics.contains(&format!("\nopensource_agent_{sample}\n")),
        "{metrics}"
    );
}

/// A site that writes metrics.
fn lab_after_first_run() -> Lab {
    let lab = Lab::new();
    lab.write("etc/environment", "METRICS_DIR=/metrics\n");
    fs::create_dir(lab.path("metrics")).unwrap();
    assert_eq!(lab.run().code, 0);
    lab
}

// rule CHK-13
#[test]
fn status_is_unhealthy_before_the_first_run() {
    assert_status(&Lab::new(), 3, "no run has finished since the boot");
}

// rule CHK-13
#[test]
fn missing_metrics_directory_does_not_fail_the_run() {
    let lab = Lab::new();
    lab.write("etc/environment", "METRICS_DIR=/metrics\n");
    let output = lab.run();
    assert!(
        output.code == 0 && output.stderr.contains("check METRICS_DIR"),
        "{output:?}"
    );
}

// rule CHK-13
#[test]
fn status_and_metrics_follow_the_last_run() {
    let lab = lab_after_first_run();
    for (setting, cause) in [
        (("SITE_ID", "x"), "not a positive integer"),
        (("SITE_ID", "2"), "the Manager rejected the check-in"),
    ] {
        lab.run_with(&[setting]);
        assert_status(&lab, 3, cause);
        assert_metric(&lab, "last_run_success 0");
        lab.run();
        assert_status(&lab, 0, "active, last apply: success");
        assert_metric(&lab, "last_run_success 1");
    }
}

// rule CHK-13
#[test]
fn neither_a_run_in_progress_nor_a_second_one_changes_the_status() {
    let lab = lab_after_first_run();
    let before = lab.files();
    let lock = fs::File::open(lab.path("var/lib/opensource-agent")).unwrap();
    lock.lock().unwrap();
    assert_eq!(lab.run().code, 1);
    let status: Value = serde_json::from_str(&lab.stdout_of(&["status", "--json"])).unwrap();
    let nginx = json!({"ok": true, "state": "active", "last_apply": "success"});
    assert_eq!(status["services"]["nginx"], nginx);
    assert_eq!(lab.files(), before);
}

// rule CHK-13
#[test]
fn status_is_unhealthy_if_the_last_run_is_old() {
    let lab = lab_after_first_run();
    let mut stored: Value = serde_json::from_str(&lab.read(LAST_RUN)).unwrap();
    stored["uptime_seconds"] = json!(stored["uptime_seconds"].as_i64().unwrap() - 180);
    lab.write(LAST_RUN, &stored.to_string());
    assert_status(&lab, 3, "minutes; the timer is stopped");
    lab.write("run/pbx-agent/units/opensource-agent.timer", "");
    assert_status(
        &lab,
        3,
        "no run has finished for 3 minutes; see `systemctl status",
    );
}

// rule CHK-13
#[test]
fn damaged_status_is_an_error_until_the_next_run() {
    let lab = lab_after_first_run();
    lab.write(LAST_RUN, "{");
    let output = run_status(&lab);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(1) && stderr.contains(&format!("cannot read /{LAST_RUN}")),
        "{output:?}"
    );

    lab.run();
    assert_healthy(&lab);
}

// rule CHK-13
#[test]
fn status_and_metrics_name_a_failed_change_and_its_next_attempt() {
    let lab = lab_after_first_run();
    lab.write("dnsmasq-refuses", "");
    lab.configure_site(|site| site["dhcp_range"] = json!("10.0.0.100,10.0.0.150"));
    lab.run();
    assert_status(&lab, 3, "dnsmasq: bad option");
    assert_status(&lab, 3, "last apply: failure, next attempt in the next run");
    lab.run();
    assert_status(&lab, 3, "last apply: failure, next attempt at 2");
    assert_metric(&lab, "service_ok{service=\"dnsmasq\"} 0");
    assert_metric(&lab, "service_ok{service=\"nginx\"} 1");
}

// rule CMD-13
#[test]
fn outage_is_another_condition_than_a_change_that_was_not_applied() {
    let lab = Lab::new();
    lab.write("etc/environment", "METRICS_DIR=/metrics\n");
    fs::create_dir(lab.path("metrics")).unwrap();
    let alerting = || {
        lab.run();
        let metrics = lab.read(METRICS);
        let samples = metrics
            .lines()
            .filter_map(|it| it.strip_prefix("opensource_agent_condition{"));
        samples
            .filter(|it| !it.contains("\"info\""))
            .collect::<String>()
    };
    assert_eq!(alerting(), "");

    lab.write("dnsmasq-refuses", "");
    lab.configure_site(|site| site["dhcp_range"] = json!("10.0.0.100,10.0.0.150"));
    assert_eq!(
        alerting(),
        r#"code="change_not_applied",severity="warning",subject="dnsmasq"} 1"#
    );
    fs::remove_file(lab.path("run/pbx-agent/units/dnsmasq.service")).unwrap();
    let output = lab.command().args(["status", "--json"]).output().unwrap();
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    let serious = status["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|it| it["severity"] != "info");
    assert!(
        serious
            .map(|it| &it["code"])
            .eq(["change_not_applied", "service_down"]),
        "{status}"
    );

    fs::remove_file(lab.path("dnsmasq-refuses")).unwrap();
    lab.configure_site(|site| site["dhcp_range"] = json!("10.0.0.100,10.0.0.160"));
    assert_eq!(alerting(), "");
}

// rule CHK-14
#[test]
fn duty_that_keeps_failing_is_reported_until_it_works() {
    let lab = Lab::new();
    // The log cannot be emptied, and the directory for the metrics is missing.
    let log = lab.path("var/log/nginx/last-use.log");
    fs::create_dir_all(&log).unwrap();
    lab.write("etc/environment", "METRICS_DIR=/metrics\n");
    for _ in 0..2 {
        lab.run();
        assert_healthy(&lab);
    }
    lab.run();
    assert_status(&lab, 3, "check METRICS_DIR");
    let message =
        "cannot report the last use of services: /var/log/nginx/last-use.log: Is a directory";
    assert_status(&lab, 3, message);

    fs::create_dir(lab.path("metrics")).unwrap();
    lab.run();
    assert_metric(&lab, "conditions 1");
    assert_metric(
        &lab,
        r#"condition{code="duty_failing",severity="warning",subject="last_use"} 1"#,
    );
    let report = lab.report();
    assert_eq!(report["nginx"]["lastApply"], "failure");
    assert!(report["nginx"]["detail"].to_string().contains(message));
    assert_eq!(report["dnsmasq"]["lastApply"], "success");

    fs::remove_dir(&log).unwrap();
    lab.run();
    assert_healthy(&lab);
    lab.run();
    assert_eq!(lab.report()["nginx"]["lastApply"], "success");
}

// rule SVC-18
#[test]
fn udp_limit_is_reported_for_15_minutes() {
    let lab = Lab::new();
    let service = json!({"type": "udp", "port": 53, "external_port": 5353});
    let container = json!({"hostname": "c", "ipv4_address": "10.0.0.11", "services": [service]});
    lab.configure_site(|site| site["nodes"][0]["containers"] = json!([container]));
    let log = "var/log/nginx/udp-limit.log";
    // The second line is from before the limit was raised.
    lab.write(log, "5353 8192\n5354 100\nnonsense\n");
    for _ in 0..2 {
        lab.run();
        assert_status(&lab, 3, "on UDP port 5353 at its limit (8192 sessions");
        assert_eq!(lab.report()["nginx"]["lastApply"], "failure");
        assert_eq!(lab.read(log), "");
    }
    let record = "run/opensource-agent/udp-drops.json";
    let mut drops: Value = serde_json::from_str(&lab.read(record)).unwrap();
    drops[0][1] = json!(drops[0][1].as_i64().unwrap() - 901);
    lab.write(record, &drops.to_string());
    lab.run();
    assert_healthy(&lab);
    assert_eq!(lab.report()["nginx"]["lastApply"], "success");
}
