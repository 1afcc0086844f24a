//! A portal that rejects every enrollment gets to say why, and the credentials of a dialect reach
//! the portal but no output.

use std::fs;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use crate::portal::{Message, Portal, Proxy, ProxyAction};
use crate::program::{ENROLLED, ProcessOutput, TestDir, scenario_expecting};

const DJANGO: &str = r#"{"tenant": ["This field is required."]}"#;
const SYNCS: &str = r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.99 }"#;

/// Every credential contains `Zq7x`, except one that is too short to be found in finished output.
const DIALECT: &str = r#"
headers.X-Api-Key = "Zq7x-header"
query.all.access_token = "Zq7x-query"
add.all = { api_key = "{labels.api_key}", auth = "Bearer {labels.customer}", site = "{labels.site}", pin = "{labels.password}" }
"#;
const LABELS: &str = r#"labels = { api_key = "Zq7x-label", customer = "Zq7x-customer", password = "plugh", site = "ordinary-site" }"#;

fn respond(status: u16, body: &str) -> ProxyAction {
    ProxyAction::Respond(Message::response(status, "application/json", body))
}

fn with_tokens(portal: &Portal, scenario: &str) -> TestDir {
    let dir = TestDir::with_scenario(scenario);
    dir.write("tokens", portal.tokens(5));
    dir
}

fn with_labels(scenario: &str) -> String {
    scenario.replace("count = 5", &format!("count = 5\n{LABELS}"))
}

/// The terminal's text and every file in `out`, without the histograms, whose base64 can spell a
/// short word by chance.
fn everything(dir: &TestDir, output: &ProcessOutput) -> String {
    let mut text = format!("{}{}", output.stdout, output.stderr);
    for entry in fs::read_dir(dir.path("out")).unwrap() {
        text += &fs::read_to_string(entry.unwrap().path()).unwrap();
    }
    text.split_inclusive('"')
        .filter(|part| !part.starts_with("HISTF"))
        .collect()
}

#[track_caller]
fn assert_absent(text: &str, secrets: &[&str]) {
    for secret in secrets {
        let context = text
            .find(secret)
            .map(|at| &text[text.floor_char_boundary(at.saturating_sub(200))..at]);
        assert_eq!(context, None, "{secret}");
    }
}

#[test]
fn verdict_and_probe_show_why_no_agent_enrolled() {
    let portal = Portal::plain();
    let django = Proxy::start(portal.address(), |_, _| respond(400, DJANGO));
    let target = ["--portal", &django.url, "--tokens=tokens"];
    for (expected, code, verdict) in [
        (format!("{ENROLLED}\n[[expect]]\n{SYNCS}"), 1, "FAIL"),
        (SYNCS.to_owned(), 5, "NO_DATA"),
    ] {
        let dir = with_tokens(&portal, &scenario_expecting(&expected));
        let output = dir.run(&target);
        let reason = output.assert_verdict(code, verdict);
        assert_eq!(reason.matches(DJANGO).count(), 1, "{reason}");
        let last = format!("{verdict} no agent enrolled: HTTP 400: {DJANGO}");
        assert_eq!(output.stdout.lines().last(), Some(&*last));
        let next = format!("next: `loadgen probe --portal {}", django.url);
        assert!(output.stdout.contains(&next), "{output:#?}");
        assert_eq!(
            dir.result().expectations.last().unwrap().place,
            "no agent enrolled"
        );
    }

    let dir = with_tokens(&portal, "");
    let output = dir.call(&[&["probe"], &target[..]].concat());
    assert!(
        output.stdout.contains(&format!("< {DJANGO}")),
        "{output:#?}"
    );
}

#[test]
fn verdict_is_unchanged_if_an_agent_enrolled_or_the_rejection_is_intended() {
    let portal = Portal::plain();
    let partly = Proxy::start(portal.address(), |_, request| {
        if request.endpoint() == "enroll"
            && String::from_utf8_lossy(&request.body).contains("\"n-1\"")
        {
            respond(400, DJANGO)
        } else {
            ProxyAction::Forward
        }
    });
    let django = Proxy::start(portal.address(), |_, _| respond(400, DJANGO));
    for (url, expected, code, verdict) in [
        (&partly.url, ENROLLED.to_owned(), 1, "FAIL"),
        (
            &django.url,
            format!("enrolled.exactly = 0\n[[expect]]\n{SYNCS}"),
            5,
            "NO_DATA",
        ),
    ] {
        let dir = with_tokens(&portal, &scenario_expecting(&expected));
        let output = dir.run(&["--portal", url, "--tokens=tokens"]);
        let reason = output.assert_verdict(code, verdict);
        assert!(!reason.contains("no agent enrolled: "), "{reason}");
    }
}

#[test]
fn injected_rejection_is_not_blamed_on_the_portal() {
    // A first request can precede the fault. It must neither succeed nor get a real rejection.
    let portal = Portal::plain();
    let silent = Proxy::start(portal.address(), |_, request| match request.endpoint() {
        "enroll" => ProxyAction::DropResponse,
        _ => ProxyAction::Forward,
    });
    let fault = "[[timeline]]\nat = '0s'\ndo.inject = { name = 'f', fault.page = 400 }";
    let dir = with_tokens(&portal, &(scenario_expecting(ENROLLED) + fault));
    let output = dir.run(&["--portal", &silent.url, "--tokens=tokens"]);

    let reason = output.assert_verdict(1, "FAIL");
    assert!(!reason.contains("no agent enrolled: "), "{reason}");
    let errors = dir.result().fleet.responses.errors;
    assert!(
        errors
            .iter()
            .any(|it| it.kind.injected && it.kind.status == Some(400)),
        "{errors:#?}"
    );
}

#[test]
fn echo_of_the_request_shows_no_private_value() {
    for (field, shards) in [("input", "--shards=1"), ("detail", "--shards=2")] {
        let portal = Portal::plain();
        let received = Arc::new(Mutex::new(Vec::new()));
        let bodies = Arc::clone(&received);
        let echo = Proxy::start(portal.address(), move |_, request| {
            let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
            let values = ["api_key", "auth", "pin", "site", "token"]
                .map(|it| body[it].as_str().unwrap_or_default());
            let text = format!(
                "denied {} Zq7x-header {}",
                values.join(" "),
                request.start_line
            );
            bodies.lock().unwrap().push(body);
            respond(422, &json!({field: text}).to_string())
        });
        let dir = with_tokens(&portal, &with_labels(&scenario_expecting(ENROLLED)));
        dir.write("dialect.toml", DIALECT);
        let output = dir.run(&[
            "--portal",
            &echo.url,
            "--tokens=tokens",
            "--dialect=dialect.toml",
            shards,
        ]);

        assert!(
            output
                .assert_verdict(1, "FAIL")
                .contains("denied [redacted] "),
            "{output:#?}"
        );
        assert_absent(&everything(&dir, &output), &["Zq7x", "plugh", "pbxe_"]);
        assert_absent(&output.stdout, &["ordinary-site"]);
        let sent = received.lock().unwrap().pop().unwrap();
        assert_eq!(
            [&sent["api_key"], &sent["auth"], &sent["pin"]],
            ["Zq7x-label", "Bearer Zq7x-customer", "plugh"]
        );
    }
}

#[test]
fn report_of_a_passing_run_has_only_the_ordinary_labels() {
    let dir = TestDir::with_scenario(&with_labels(&scenario_expecting(ENROLLED)));
    dir.write("dialect.toml", DIALECT);
    let output = dir.run(&["--dialect=dialect.toml", "--shards=2"]);
    output.assert_verdict(0, "PASS");
    assert_absent(&everything(&dir, &output), &["Zq7x", "plugh"]);
    assert!(dir.result().run.scenario_toml.contains("ordinary-site"));
}

#[test]
fn result_with_hidden_labels_is_comparable_with_one_that_has_them() {
    let text = "name = 's'\nduration = '10m'\nexpect = [{ enrolled.exactly = 'all' }]\n\
        population = [{ name = 'a', count = 9, labels.api_key = 'plugh' }, { name = 'b', count = 9, labels.api_key = 'Zq7x-label' }]\n\
        timeline = [{ at = '1m', do.inject = { name = 'f', fault = 503, when.label.api_key = 'Zq7x-label', lasts = '1m' } }]";
    let dir = TestDir::with_scenario(text);
    let output = dir.call(&["sim", "s.toml", "--out=out"]);
    output.assert_verdict(0, "PASS");
    assert_absent(&everything(&dir, &output), &["Zq7x", "plugh"]);

    let mut earlier: Value =
        serde_json::from_slice(&fs::read(dir.path("out/result.json")).unwrap()).unwrap();
    earlier["run"]["scenario_toml"] = text.into();
    dir.write("earlier.json", earlier.to_string());
    let output = dir.call(&[
        "compare",
        "--threshold=50",
        "earlier.json",
        "out/result.json",
    ]);
    assert!(output.status.success(), "{output:#?}");
}

#[test]
fn skipped_expectation_names_the_same_needs_at_the_start_and_the_end() {
    let portal = Portal::plain();
    let rest = "convergence = { share = 1.0, within = '1s' }\n[portal.document]\nrelease = '2026.11.1'\nagent_version = '1.4.0'";
    let scenario = scenario_expecting(&format!("{ENROLLED}\n[[expect]]\n{rest}"));
    let dir = with_tokens(
        &portal,
        &format!("optional = ['document', 'release_key']\n{scenario}"),
    );
    let output = dir.run(&["--portal", &portal.running.agents_url, "--tokens=tokens"]);
    let needs = "needs --control and --release-key";
    assert!(
        output.stderr.contains(&format!("within 1 s ({needs})")),
        "{output:#?}"
    );
    assert_eq!(dir.result().expectations[1].place, needs);
}

#[test]
fn token_row_that_is_taken_for_a_comment_is_reported() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let rows =
        "note,token,cluster_id,node_name\n#1 in the rack,first-token,c,n1\n,second-token,c,n2";
    dir.write("tokens", rows);
    let portal = Portal::plain();
    let output = dir.run(&["--portal", &portal.running.manager_url, "--tokens=tokens"]);
    assert!(
        output.stderr.contains("line 2 is skipped as a comment"),
        "{output:#?}"
    );
    assert_absent(&output.stderr, &["first-token"]);
}
