//! The same scenario, live and in virtual time: one verdict, expectation by expectation, and the same calls.
//!
//! The agents of both draw the same waits. What is left between the two is the wall clock: live calls take what the machine
//! lets them take, each moves those behind it, and at the end of a run one more or less has begun.

use std::collections::BTreeSet;

use protocol::endpoint::Endpoint;
use record::{Exit, RunResult, Verdict};

use super::program::{DOCUMENT, Place, adds_up, small};

/// What is done and expected, and how the run ends.
const SCENARIOS: [(&str, &str, Exit); 6] = [
    (
        "calm",
        r#"
[[expect]]
share = { endpoint = "sync", outcome = "ok", at_least = 1.0 }
[[expect]]
convergence = { share = 1.0, within = "3s" }
[[expect]]
count = { endpoint = "sync", outcome = "ok", at_least = 100 }
"#,
        Exit::Held,
    ),
    (
        "operations",
        r#"
[[timeline]]
at = "1500ms"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }
[[timeline]]
at = "2s"
do.operation = { kind = "agent.rotate_key" }
[[expect]]
operations = { kind = "snapshot.save", state = "succeeded", exactly = "all" }
[[expect]]
results = { once = "all" }
"#,
        Exit::Held,
    ),
    (
        "outage",
        r#"
[[timeline]]
at = "1500ms"
do.inject = { name = "gone", fault = "refuse", lasts = "500ms" }
[[expect]]
count = { endpoint = "sync", outcome = "connect_refused", at_least = 10 }
[[expect]]
recovery = { after = "2s", share = 1.0, within = "1900ms" }
"#,
        Exit::Held,
    ),
    (
        "refusals",
        r#"
[[timeline]]
at = "1s"
do.inject = { name = "some", fault = { problem = { code = "internal" } }, when = { endpoint = "sync", every = 4 } }
[[expect]]
share = { endpoint = "sync", outcome = "ok", at_least = 0.99 }
[[expect]]
retries = { endpoint = "sync", at_most = 2 }
"#,
        Exit::NotHeld,
    ),
    (
        "wires",
        r#"
[[timeline]]
at = "500ms"
do.inject = { name = "in-chunks", fault = { http = "chunked" }, when = { endpoint = "sync", every = 2 } }
[[timeline]]
at = "500ms"
do.inject = { name = "bit", fault = { flip_bit = "anywhere" }, when = { endpoint = "sync", probability = 0.3 } }
[[timeline]]
at = "500ms"
do.inject = { name = "cut", fault = { close = { byte = 150 } }, when = { endpoint = "sync", probability = 0.2 } }
[[timeline]]
at = "500ms"
do.inject = { name = "behind-the-end", fault = { reset = { byte = 1_000_000 } }, when = { endpoint = "sync" } }
[[expect]]
count = { endpoint = "sync", outcome = "closed_early", at_least = 5 }
[[expect]]
count = { endpoint = "sync", outcome = "broken_answer", at_least = 5 }
"#,
        // One of them strikes nobody.
        Exit::NothingToJudge,
    ),
    (
        "nobody",
        r#"
[[expect]]
count = { endpoint = "manifest", outcome = "not_found", exactly = 0 }
[[expect]]
staleness = { at_most = "1ms" }
"#,
        Exit::NotHeld,
    ),
];

/// Whether two counts of the same calls differ by no more than the wall clock explains.
fn is_near(one: u64, other: u64) -> bool {
    let more = one.max(other);
    more - one.min(other) <= 5 + more / 5
}

#[test]
fn live_and_virtual_runs_come_to_the_same() {
    let both = |more: &str, exit: Exit| {
        let place = Place::with(&small(&format!("{DOCUMENT}{more}")));
        let run = |command: &str| -> RunResult {
            let size = ["--agents", "20", "--duration", "4s", "--out", "out"];
            let done = place.call(&[&[command, "s.toml"], &size[..]].concat());
            assert_eq!(
                done.status.code(),
                Some(i32::from(exit.code())),
                "{done:#?}"
            );
            let result = place.result();
            adds_up(&result);
            result
        };
        (run("run"), run("sim"))
    };
    std::thread::scope(|scope| {
        for (name, more, exit) in SCENARIOS {
            scope.spawn(move || {
                let (live, simulated) = both(more, exit);
                let verdicts = |result: &RunResult| -> Vec<(String, Verdict)> {
                    let judged = result.expectations.iter();
                    judged.map(|it| (it.text.clone(), it.verdict)).collect()
                };
                assert_eq!(verdicts(&live), verdicts(&simulated), "{name}");
                assert_eq!(live.fleet.enrolled, simulated.fleet.enrolled, "{name}");
                let struck = |result: &RunResult| result.portal.clone().unwrap().struck;
                let simulated_struck = struck(&simulated);
                for (rule, times) in struck(&live) {
                    let theirs = simulated_struck[&rule];
                    assert!(
                        is_near(times, theirs) && (times == 0) == (theirs == 0),
                        "{name}: `{rule}` strikes {times} times live, {theirs} times in virtual time"
                    );
                }
                for endpoint in Endpoint::ALL {
                    let ended = |result: &RunResult| result.account.endpoint(*endpoint).ended.clone();
                    let (live, simulated) = (ended(&live), ended(&simulated));
                    for (outcome, count) in live.iter() {
                        let theirs = simulated[outcome];
                        assert!(
                            is_near(*count, theirs),
                            "{name}: {count} {endpoint} requests end `{outcome}` live, {theirs} in virtual time"
                        );
                    }
                }
            });
        }
    });
}

/// Nobody has time for a second connection here.
const DOORS: &str = r#"
name = "doors"
seed = 1
duration = "4s"
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }

[[population]]
name = "nodes"
count = 12
node = { boot_time = "1s", task_cost = "1ms" }

[[timeline]]
at = "0s"
do.inject = { name = "door", fault = { tls = "closed" }, when = { probability = 0.3 } }

[[expect]]
enrolled = { at_least = 1 }
"#;

// TLS fails before anybody knows whose a connection is.
#[test]
fn a_node_alone_and_among_others_meets_the_same_faults_of_tls() {
    let place = Place::with(DOORS);
    let shut_out = |command: &str, agents: &str| -> BTreeSet<String> {
        place.call(&[command, "s.toml", "--agents", agents, "--out", "out"]);
        let agents = place.result().fleet.not_enrolled.names().into_iter();
        agents.map(|agent| agent.node).collect()
    };
    let among = shut_out("run", "12");
    assert!(
        among.contains("nodes-1") && (2..5).contains(&among.len()),
        "{among:?}"
    );
    assert_eq!(shut_out("sim", "12"), among);
    for command in ["run", "sim"] {
        let alone = shut_out(command, "1");
        assert_eq!(alone, ["nodes-1".to_owned()].into(), "{command}");
    }
}
