//! A run keeps the exchanges of the portal's own errors, and shows its 4xx responses whole.

use std::fs;

use serde_json::{Value, json};

use crate::portal::{Message, Portal, Proxy, ProxyAction};
use crate::program::{ENROLLED, TestDir, scenario_expecting};

/// Responds to every request to `endpoint`, and forwards the others.
fn responding(portal: &Portal, endpoint: &'static str, status: u16, body: String) -> Proxy {
    Proxy::start(portal.address(), move |_, request| {
        if request.endpoint() == endpoint {
            ProxyAction::Respond(Message::response(status, "application/json", &body))
        } else {
            ProxyAction::Forward
        }
    })
}

/// A scenario that passes as long as its agents enroll.
fn tolerant(portal: &Portal) -> TestDir {
    let scenario = scenario_expecting(ENROLLED).replace("referees = [6, 12]", "referees = []");
    let dir = TestDir::with_scenario(&scenario);
    dir.write("tokens", portal.tokens(5));
    dir
}

fn read(dir: &TestDir, name: &str) -> String {
    fs::read_to_string(dir.path(name)).unwrap()
}

fn entries(har: &str) -> Vec<Value> {
    let log: Value = serde_json::from_str(har).unwrap();
    log["log"]["entries"].as_array().unwrap().clone()
}

#[track_caller]
fn assert_no_exchanges(dir: &TestDir) {
    assert!(!dir.path("out/errors.har").exists());
    let result = read(dir, "out/result.json");
    assert!(!result.contains("unexplained_errors") && !result.contains("whole_responses"));
}

#[test]
fn passing_run_keeps_the_first_exchanges_of_an_error() {
    for (status, shards) in [
        (500, "--shards=1"),
        (500, "--shards=2"),
        (200, "--shards=1"),
    ] {
        let portal = Portal::plain();
        let body = json!({"detail": "database is locked", "password": "hunter2"});
        let proxy = responding(&portal, "sync", status, body.to_string());
        let dir = tolerant(&portal);
        let output = dir.run(&["--portal", &proxy.url, "--tokens=tokens", shards]);
        output.assert_verdict(0, "PASS");
        assert!(output.stderr.contains("evidence: out/errors.har"));

        let har = read(&dir, "out/errors.har");
        let kept = entries(&har);
        assert_eq!(kept.len(), 3, "{har}");
        assert!(kept.iter().all(|it| it["response"]["status"] == status));
        let combined = dir.call(&["report", "out", "--format=har"]).stdout;
        assert_eq!(entries(&combined), kept);

        let html = read(&dir, "out/report.html");
        assert!(html.contains("href=\"errors.har\"") && html.contains("href=\"#evidence\""));
        assert!(!har.contains("hunter2") && !html.contains("hunter2"));
        if status == 500 {
            assert!(har.contains("database is locked"));
            let (_, chart) = html.split_once("Errors per second").unwrap();
            let (chart, _) = chart.split_once("Agents by state").unwrap();
            assert!(chart.contains("HTTP 500") && !html.contains("other_5xx"));
        }

        // The next run is healthy, and must not appear to have these errors.
        dir.run(&[]).assert_verdict(0, "PASS");
        assert_no_exchanges(&dir);
    }
}

#[test]
fn injected_errors_keep_no_exchanges() {
    let portal = Portal::plain();
    let external = ["--portal", &portal.running.agents_url, "--tokens=tokens"];
    for target in [&external[..], &[]] {
        let dir = tolerant(&portal);
        let fault = "--fault=500,endpoint=sync,at=0s,lasts=1s";
        dir.run(&[target, &[fault]].concat());
        assert!(!dir.result().fleet.responses.errors.is_empty());
        assert_no_exchanges(&dir);
    }
}

#[test]
fn long_rejection_is_whole_except_in_the_compact_summary() {
    let mut fields = json!({"signing_key": ["Expected 64 hexadecimal digits."]});
    for number in 0..20 {
        fields[format!("field_{number}")] = json!(["This field is required."]);
    }
    fields["zone"] = json!(["Last message."]);
    let with_message = json!({"detail": "Validation failed", "errors": fields});

    for (endpoint, body) in [("enroll", fields), ("sync", with_message)] {
        let portal = Portal::plain();
        let proxy = responding(&portal, endpoint, 400, body.to_string());
        let dir = tolerant(&portal);
        // A failed check keeps the exchanges of three agents. A fourth could be the first to fail,
        // and its exchange would then be in `errors.har`.
        let target = [
            "--portal",
            &proxy.url,
            "--tokens=tokens",
            "--shards=2",
            "--agents=3",
        ];
        let full = dir.run(&target).stdout;
        assert!(full.contains(&body.to_string()), "{full}");
        // The failed check of the first case has the exchanges already.
        assert_eq!(dir.path("out/errors.har").exists(), endpoint == "sync");
        for format in ["markdown", "junit", "csv", "html"] {
            let report = dir.call(&["report", "out", "--format", format]).stdout;
            for message in ["Expected 64 hexadecimal digits.", "Last message."] {
                assert!(report.contains(message), "{format}: {report}");
            }
        }

        dir.write("tokens", portal.tokens(5));
        let compact = dir.run(&[&target[..], &["--summary=compact", "--seed=2"]].concat());
        assert!(compact.stdout.contains("HTTP 400"), "{compact:#?}");
        assert!(!compact.stdout.contains("Last message."), "{compact:#?}");
    }
}
