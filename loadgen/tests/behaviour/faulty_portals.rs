//! Tests that a run always reaches a verdict when the portal drops responses, sends invalid ones,
//! loses its data or hangs.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::channel;
use std::sync::{Arc, Barrier, Mutex};
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use protocol::problem::ProblemCode;
use results::Micros;
use results::traffic::Gauge;

use super::external::{DOCUMENT, clusters};
use super::portal::{Message, Portal, Proxy, ProxyAction, call_control, sleep};
use super::program::{
    ENROLLED, TestDir, assert_counters_consistent, scenario_expecting, small_scenario,
};

// An agent whose response was lost retries and keeps its identity.
// See https://github.com/elastic/fleet-server/issues/2254
// The lost responses do not fail the run, because no expectation covers them.
// See https://github.com/SvenskaSpel/locust-plugins/issues/113
#[test]
fn recovers_from_lost_response_on_each_endpoint() {
    let portal = Portal::plain();
    let tokens = portal.tokens(5);
    let control = |method: &str, path: &str, body: &str| {
        let response = call_control(&portal.running.lab_url, method, path, body);
        assert_eq!(response.0, 200, "{path}: {response:?}");
    };
    for cluster in clusters(&tokens) {
        let operations = format!("/clusters/{cluster}/operations");
        control("PUT", &format!("/clusters/{cluster}/desired"), DOCUMENT);
        control(
            "POST",
            &operations,
            r#"{"kind": "snapshot.save", "params": {"name": "nightly"}}"#,
        );
        control(
            "POST",
            &operations,
            r#"{"kind": "agent.rotate_key", "params": {}}"#,
        );
    }
    // Drop each endpoint's first responses, as many as there are agents, and then every seventh
    // sync response.
    let counts = Mutex::new(BTreeMap::<String, u64>::new());
    let proxy = Proxy::start(portal.address(), move |_, request| {
        let endpoint = request.endpoint().to_owned();
        let mut counts = counts.lock().unwrap();
        let count = counts.entry(endpoint).or_default();
        *count += 1;
        match *count <= 5 || count.is_multiple_of(7) && request.endpoint() == "sync" {
            true if request.start_line.starts_with("GET / ") => ProxyAction::Forward,
            true => ProxyAction::DropResponse,
            false => ProxyAction::Forward,
        }
    });
    let expect_all = |kind| {
        format!(
            "[[expect]]\noperations = {{ kind = \"{kind}\", state = \"succeeded\", exactly = \"all\" }}\n"
        )
    };
    let scenario = small_scenario(&format!(
        "[[expect]]\n{ENROLLED}\n[[expect]]\nduplicate_identities = {{ at_most = 0 }}\n{}{}",
        expect_all("snapshot.save"),
        expect_all("agent.rotate_key"),
    ));
    let dir = TestDir::with_scenario(&scenario.replace("\"2s\"", "\"6s\""));
    dir.write("tokens", &tokens);
    dir.write("keys", portal.running.release_keys[0].public.to_string());
    let arguments = [
        "--portal",
        &proxy.url,
        "--tokens",
        "tokens",
        "--release-key",
        "keys",
    ];
    let output = dir.run(&arguments);
    let last = output.assert_verdict(0, "PASS");
    // The lost responses are a large share of so short a run, and qualify the verdict.
    let mut clauses = last.split("; ");
    assert_eq!(clauses.next(), Some("PASS 4 expectations passed"));
    let without_control = "not all content was checked (see the notes)";
    assert_eq!(clauses.next(), Some(without_control));
    assert!(clauses.all(|it| it.contains(" fail")), "{last}");
    let result = dir.result();
    assert_counters_consistent(&result);
    for endpoint in [
        Endpoint::Enroll,
        Endpoint::Sync,
        Endpoint::Events,
        Endpoint::Manifest,
        Endpoint::RotateKey,
    ] {
        let line = result.account.endpoint(endpoint);
        assert!(
            line.ended[Outcome::ClosedEarly] + line.ended[Outcome::StaleConnection] >= 5,
            "{endpoint}: {line:?}"
        );
    }
    let agents = portal.agents();
    assert_eq!(agents.len(), 5);
    for agent in agents {
        assert_eq!(
            (
                agent["applied_generation"].as_u64(),
                agent["state"].as_str()
            ),
            (Some(1), Some("active"))
        );
    }
}

#[test]
fn invalid_responses_fail_run_cleanly() {
    let cases = [
        (
            Message::response(200, "text/html", "<h1>Welcome</h1>"),
            Outcome::BrokenAnswer,
        ),
        (
            Message::response(200, "application/json", "{\"portal_time\": 7}"),
            Outcome::BrokenAnswer,
        ),
        (
            Message::response(502, "text/html", "<h1>Bad gateway</h1>"),
            Outcome::Status5xx,
        ),
        (Message::response(302, "text/html", ""), Outcome::Status3xx),
        (
            Message::response(200, "application/json", &" ".repeat(300_000)),
            Outcome::AnswerTooLarge,
        ),
    ];
    let runs: Vec<_> = cases
        .into_iter()
        .map(|(response, outcome)| {
            let portal = Portal::plain();
            let dir = TestDir::with_scenario(&scenario_expecting(
                "share = { endpoint = \"sync\", outcome = \"ok\", at_least = 0.5 }",
            ));
            dir.write("tokens", portal.tokens(5));
            let proxy = Proxy::start(portal.address(), move |_, request| {
                match request.endpoint() {
                    "sync" => ProxyAction::Respond(response.clone()),
                    _ => ProxyAction::Forward,
                }
            });
            let process = dir.start(&["--portal", &proxy.url, "--tokens", "tokens"]);
            (process, dir, portal, outcome)
        })
        .collect();
    for (process, dir, _portal, outcome) in runs {
        let output = process.wait();
        let last = output.assert_verdict(1, "FAIL");
        let expected =
            "FAIL at least 50 % of sync requests end as `ok`: 0 % (0 s to 2 s), violated first at ";
        assert!(last.starts_with(expected), "{last}");
        let result = dir.result();
        assert_counters_consistent(&result);
        let line = result.account.endpoint(Endpoint::Sync);
        assert_eq!(line.ended[outcome], line.started, "{outcome:?}: {line:?}");
        assert!(line.started >= 5, "{line:?}");
    }
}

#[test]
fn hanging_portal_does_not_hang_run() {
    let portal = Portal::plain();
    let is_hanging = Arc::new(AtomicBool::new(false));
    let has_begun = Arc::clone(&is_hanging);
    let proxy = Proxy::start(portal.address(), move |_, request| {
        // The sixth agent gets its responses, because a run without any is aborted.
        let is_spared = String::from_utf8_lossy(&request.body).contains("\"n-6\"");
        match request.endpoint() {
            "sync" if has_begun.load(SeqCst) && !is_spared => ProxyAction::Hang,
            _ => ProxyAction::Forward,
        }
    });
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", portal.tokens(6));
    let options = ["--portal", &proxy.url, "--identities=kept", "--agents=6"];
    dir.start(&[&options[..], &["--tokens=tokens", "--duration=10m"]].concat())
        .interrupt_once_enrolled(6);

    is_hanging.store(true, SeqCst);
    let output = dir.run(&options);
    output.assert_verdict(0, "PASS");
    let result = dir.result();
    assert_counters_consistent(&result);
    assert_eq!(result.account.total().ended[Outcome::TimedOutAnswer], 5);
    let expected = "no response 10 s after the end for 5 agents; ";
    let is_expected = |note: &String| note.starts_with(expected);
    assert!(result.notes.iter().any(is_expected), "{:?}", result.notes);
    // No fault of the scenario explains these timeouts.
    let is_warning = |note: &String| note.starts_with("this run may be unreliable");
    assert!(result.notes.iter().any(is_warning), "{:?}", result.notes);
}

/// Requests in flight at the end may finish, but their effects do not count toward the run's
/// result.
#[test]
fn enrollment_after_end_does_not_count() {
    let portal = Portal::plain();
    let proxy = Proxy::start(portal.address(), |_, request| match request.endpoint() {
        "enroll" => ProxyAction::Delay(Duration::from_secs(4)),
        _ => ProxyAction::Forward,
    });
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED).replace("[6, 12]", "[]"));
    dir.write("tokens", portal.tokens(5));
    let output = dir.run(&["--portal", &proxy.url, "--tokens", "tokens"]);
    let last = output.assert_verdict(1, "FAIL");
    let expected = "FAIL all agents are enrolled: 0 of 5 (at the end), violated by n-1 in c-1, n-2 in c-2, n-3 in c-3, n-4 in c-4, n-5 in c-5";
    assert_eq!(last, expected);
    let result = dir.result();
    assert_counters_consistent(&result);
    assert_eq!(
        result.account.endpoint(Endpoint::Enroll).ended[Outcome::Ok],
        5
    );
}

/// Closing a large fleet's connections takes seconds, which must not add to the latency of its last
/// requests.
#[test]
fn idle_agents_stay_connected_and_silent_until_last_response() {
    for shards in [&[][..], &["--shards=2"]] {
        let portal = Portal::plain();
        let barrier = Arc::new(Barrier::new(2));
        let held = Arc::clone(&barrier);
        let (arrived, arrival) = channel();
        let proxy = Proxy::start(portal.address(), move |_, request| {
            let body = String::from_utf8_lossy(&request.body);
            // This agent is certain to be idle at the end. The others may be finishing a request,
            // and then stop.
            if body.contains("\"n-2\"") {
                let wait =
                    Message::response(429, "text/plain", "").with_header("retry-after", "600");
                return ProxyAction::Respond(wait);
            }
            if request.endpoint() == "enroll" && body.contains("\"n-1\"") {
                arrived.send(()).unwrap();
                held.wait();
            }
            ProxyAction::Forward
        });
        let dir = TestDir::with_scenario(&scenario_expecting("enrolled = { exactly = 3 }"));
        dir.write("tokens", portal.tokens(5));
        let process =
            dir.start(&[&["--portal", &proxy.url, "--tokens", "tokens"], shards].concat());
        arrival.recv_timeout(Duration::from_secs(60)).unwrap();
        // The run lasts two seconds. Then nothing must happen, so there is no event to wait for.
        sleep(Duration::from_secs(4));
        let after_end = portal.counters();
        sleep(Duration::from_secs(1));
        assert_eq!(portal.counters(), after_end);
        assert!(proxy.connections() - proxy.closed_connections() >= 2);
        barrier.wait();
        process.wait().assert_verdict(0, "PASS");
        assert_eq!(
            dir.result().account.endpoint(Endpoint::Enroll).ended[Outcome::Ok],
            4
        );
    }
}

/// A hanging request extends the run by the grace period, which must not count toward any agent's
/// staleness.
#[test]
fn staleness_stops_growing_at_end_of_run() {
    let portal = Portal::plain();
    let proxy = Proxy::start(portal.address(), |count, request| {
        if request.endpoint() == "sync" && count >= 20 {
            ProxyAction::Hang
        } else {
            ProxyAction::Forward
        }
    });
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.write("tokens", portal.tokens(5));
    let output = dir.run(&["--portal", &proxy.url, "--tokens", "tokens"]);
    output.assert_verdict(0, "PASS");
    let result = dir.result();
    assert_counters_consistent(&result);
    assert!(result.account.total().ended[Outcome::TimedOutAnswer] > 0);
    let longest = result.fleet.syncs.staleness.quantile(1.0).unwrap();
    assert!(longest <= Micros::from_seconds(2), "{longest}");
}

/// A scenario in which `action` makes the embedded portal lose its data in the middle of the run.
fn data_loss_scenario(action: &str) -> String {
    small_scenario(&format!(
        "[[timeline]]\nat = \"2s\"\n{action}\n[[expect]]\nenrolled = {{ exactly = 0 }}\n[[expect]]\n\
         count = {{ endpoint = \"sync\", outcome = \"unknown_agent\", at_least = 5 }}\n"
    ))
    .replace("\"2s\"\nreferees", "\"4s\"\nreferees")
}

// Each agent's first TLS handshake is a full one, because agents share no sessions.
// See https://github.com/oxidezap/whatsapp-rust/issues/1245
#[test]
fn embedded_portal_restart_with_data_keeps_agents() {
    let scenario = small_scenario(&format!(
        "[[timeline]]\nat = \"2s\"\ndo.restart_portal = {{ with_data = true }}\n[[expect]]\n{ENROLLED}\n"
    ))
    .replace("\"2s\"\nreferees", "\"4s\"\nreferees");
    let dir = TestDir::with_scenario(&scenario);
    dir.run(&[]).assert_verdict(0, "PASS");
    let result = dir.result();
    assert_counters_consistent(&result);
    assert_eq!(result.fleet.idle, 0);
    assert_eq!(
        result.account.endpoint(Endpoint::Enroll).ended[Outcome::Ok],
        5
    );
    let connections = &result.samples.connections;
    assert!(
        connections.tls_full.count() >= 5 && connections.total() >= 10,
        "{connections:?}"
    );
}

#[test]
fn embedded_portal_data_loss_ends_in_verdict() {
    let cases = [
        "do = \"reset_portal\"",
        "do.restart_portal = { with_data = false }",
    ];
    let runs = cases.map(|action| {
        let dir = TestDir::with_scenario(&data_loss_scenario(action));
        (dir.start(&[]), dir, action)
    });
    for (process, dir, action) in runs {
        let output = process.wait();
        output.assert_verdict(0, "PASS");
        let result = dir.result();
        // The portal's counters from before and after the data loss together match the generator's.
        assert_counters_consistent(&result);
        assert!(result.portal.is_some());
        // The five unknown agents appear as a count, not as five error lines.
        assert!(!output.stderr.contains("ERROR"), "{output:#?}");
        assert_eq!(
            result.fleet.idle, 5,
            "{action}: unknown agents stop sending requests"
        );
    }
}

#[test]
fn external_portal_data_loss_ends_in_verdict() {
    let runs = [false, true].map(|restarted| {
        let portal = Portal::plain();
        let (reached, under_load) = channel();
        let proxy = Proxy::start(portal.address(), move |count, _| {
            if count == 30 {
                let _ = reached.send(());
            }
            ProxyAction::Forward
        });
        // The test resets the portal itself, so the scenario has no such step.
        let dir = TestDir::with_scenario(
            &data_loss_scenario("").replace("[[timeline]]\nat = \"2s\"\n", ""),
        );
        dir.write("tokens", portal.tokens(5));
        let process = dir.start(&["--portal", &proxy.url, "--tokens", "tokens"]);
        (process, dir, portal, under_load, restarted)
    });
    let runs = runs.map(|(process, dir, mut portal, under_load, restarted)| {
        under_load.recv().unwrap();
        if restarted {
            portal.restart();
        } else {
            assert_eq!(portal.control("POST", "/reset").0, 200);
        }
        (process, dir, portal, restarted)
    });
    for (process, dir, _portal, restarted) in runs {
        let output = process.wait();
        output.assert_verdict(0, "PASS");

        let result = dir.result();
        assert_counters_consistent(&result);
        assert_eq!(result.fleet.idle, 5, "restarted: {restarted}");
        let unknown = Outcome::Problem(ProblemCode::UnknownAgent);
        assert!(result.account.endpoint(Endpoint::Sync).ended[unknown] >= 5);
    }
}

/// The per-second gauges distinguish agents that obey `Retry-After` from agents that back off.
#[test]
fn retry_after_and_backoff_have_separate_gauges() {
    let retry_after = "text/plain\r\nretry-after: 60";
    let cases = [
        (Message::response(429, retry_after, ""), Gauge::ToldToWait),
        (Message::response(500, "text/plain", ""), Gauge::BackingOff),
    ];
    for (response, expected_gauge) in cases {
        let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
        let portal = Portal::plain();
        dir.write("tokens", portal.tokens(5));
        let proxy = Proxy::start(portal.address(), move |_, request| {
            match request.endpoint() {
                "sync" => ProxyAction::Respond(response.clone()),
                _ => ProxyAction::Forward,
            }
        });
        dir.run(&["--portal", &proxy.url, "--tokens", "tokens"]);
        let series = dir.result().series;
        for gauge in [Gauge::ToldToWait, Gauge::BackingOff] {
            let agents = (0..series.len()).map(|second| series.gauge_in(second, gauge));
            let peak = agents.fold(0.0, f64::max);
            assert_eq!(peak > 0.0, gauge == expected_gauge, "{gauge}: {peak}");
        }
    }
}

// Applies all faults of the `hostile` profile. Each check-in is a new run of the host's agent,
// which fetches again any data that was lost or corrupt.
#[test]
fn hosts_converge_despite_hostile_manager() {
    let dir = TestDir::with_scenario(
        r#"
name = "hostile-manager"
duration = "12s"
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }

[[population]]
name = "hosts"
protocol = "check-in"
count = 20
tempo = 0.02
node = { boot_time = "0s" }

[portal]
profile = "hostile"

[portal.site]
services = 10

[[timeline]]
at = "8s"
do = "clear_faults"

[[expect]]
enrolled = { exactly = "all" }
[[expect]]
convergence = { share = 1.0, within = "11s" }
[[expect]]
recovery = { after = "8s", share = 1.0, within = "3s" }
"#,
    );
    dir.run(&[]).assert_verdict(0, "PASS");
    let result = dir.result();
    assert_counters_consistent(&result);
    let injections = result.portal.unwrap().struck;
    assert!(
        injections["odd-tag"] > 0 && injections["cut-off"] > 0,
        "{injections:?}"
    );
}
