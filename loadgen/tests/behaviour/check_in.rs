//! Tests of check-in hosts in virtual time, and of their agreement with live runs.

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::{Exit, RunResult};

use super::live_vs_sim::{assert_same_verdicts, assert_similar_counts, run_live_and_simulated};
use super::pauses::repeat_after_pauses;
use super::portal::Portal;
use super::program::{DOCUMENT, TestDir, assert_counters_consistent};

/// Each shipped check-in scenario, a text in it, and a replacement with which it must fail.
const SHIPPED: [(&str, &str, &str); 6] = [
    (
        "check-in-fleet",
        "services = 10",
        "services = 10\n[[timeline]]\nat = \"50s\"\n\
         do.inject = { name = \"x\", fault = { snapshot = \"flapping_tag\" } }",
    ),
    (
        "config-rollout",
        "[[timeline]]",
        "[[timeline]]\nat = \"45s\"\n\
         do.inject = { name = \"x\", fault = \"refuse\", lasts = \"25s\" }\n[[timeline]]",
    ),
    (
        "bad-config",
        "{ services = 4 }",
        "{ services = 5, broken = true }",
    ),
    ("manager-outage", "lasts = \"15s\"", "lasts = \"35s\""),
    ("flapping-etag", "\"flapping_tag\"", "\"other_site\""),
    (
        "wrong-key-lockout",
        "check_in_keys = true",
        "check_in_keys = true\nprofile = \"faithful\"",
    ),
];

/// The text of each shipped scenario and of its faulty variant, with the expected exit status.
fn variants() -> impl Iterator<Item = (&'static str, String, Exit)> {
    SHIPPED.into_iter().flat_map(|(name, correct, faulty)| {
        let text = scenario::shipped::find(name).unwrap().text;
        let (before, after) = text.rsplit_once(correct).unwrap();
        [
            (name, text.to_owned(), Exit::Passed),
            (name, [before, faulty, after].concat(), Exit::Failed),
        ]
    })
}

fn simulate(scenario: &str, extra: &[&str], exit: Exit) -> RunResult {
    let dir = TestDir::with_scenario(scenario);
    let output = dir.call(&[&["sim", "s.toml", "--out", "out"], extra].concat());
    let code = Some(i32::from(exit.code()));
    assert_eq!(output.status.code(), code, "{scenario}\n{output:#?}");
    let result = dir.result();
    assert_counters_consistent(&result);
    result
}

fn check_ins(result: &RunResult, outcome: Outcome) -> u64 {
    result.account.endpoint(Endpoint::CheckIn).ended[outcome]
}

#[test]
fn shipped_scenarios_pass_and_faulty_variants_fail() {
    for (name, text, exit) in variants() {
        // One host in a hundred has a wrong key.
        let agents = if name == "wrong-key-lockout" {
            "100"
        } else {
            "10"
        };
        simulate(&text, &["--agents", agents], exit);
    }
}

/// Changes that fit the shipped scenarios to three hosts at five times the speed.
const SMALL_AND_FAST: [(&str, &str); 7] = [
    ("tempo = 0.2", "tempo = 0.04"),
    ("p99 = \"250ms\"", "p99 = \"25s\""),
    // Windows start and end at whole seconds.
    ("from = \"46s\"", "from = \"50s\""),
    ("to = \"59s\"", "to = \"55s\""),
    // One host has a wrong key.
    ("wrong_keys = \"1%\"", "wrong_keys = 0.34"),
    ("at_least = \"99%\" }", "at_least = 0.6 }"),
    ("at_least = \"98%\" }", "at_least = 0.6 }"),
];

/// The scenario at five times its speed, with limits that tolerate a busy machine.
fn accelerated(text: &str) -> String {
    let replace = |text: String, (from, to): (&str, &str)| text.replace(from, to);
    let text = SMALL_AND_FAST.into_iter().fold(text.to_owned(), replace);
    let scale = |part: &str| match part.strip_suffix('s').map(str::parse::<u64>) {
        Some(Ok(seconds)) => format!("{}ms", seconds * 200),
        _ => part.to_owned(),
    };
    let text = text.split('"').map(scale).collect::<Vec<_>>().join("\"");
    format!("generator = {{ lateness_p99_at_most = \"30s\", dropped_share_at_most = 1.0 }}\n{text}")
}

#[test]
fn shipped_scenarios_and_faulty_variants_match_live_runs() {
    // One half at a time, because a starved live run misses check-ins.
    for half in [Exit::Passed, Exit::Failed] {
        std::thread::scope(|scope| {
            for (name, text, exit) in variants().filter(|(_, _, exit)| *exit == half) {
                scope.spawn(move || {
                    repeat_after_pauses(|| {
                        let (live, simulated) =
                            run_live_and_simulated(&accelerated(&text), &["--agents", "3"], exit);
                        assert_same_verdicts(name, &live, &simulated);
                        assert_similar_counts(name, &live, &simulated);
                    });
                });
            }
        });
    }
}

#[test]
fn unknown_site_is_listed_among_the_errors() {
    let portal = Portal::plain();
    let dir = TestDir::with_scenario(
        r#"
name = "unknown"
duration = "2s"
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }
[[population]]
name = "hosts"
protocol = "check-in"
count = 1
tempo = 0.02
[[expect]]
enrolled = { exactly = "all" }
"#,
    );
    let output = dir.run(&["--manager", &portal.running.manager_url]);
    output.assert_verdict(1, "FAIL");
    let listed = output
        .stdout
        .lines()
        .find(|line| line.contains("HTTP 200 unknown_site"));
    assert!(
        listed.is_some_and(|it| it.contains("unknown site 1")),
        "{output:#?}"
    );
}

// Only the first of three partitions would have a host with a wrong key.
#[test]
fn limit_per_address_applies_to_whole_fleet() {
    let scenario = r#"
name = "lockout"
duration = "4m"
[[population]]
name = "wrong"
protocol = "check-in"
count = 20
wrong_keys = 1.0
[[population]]
name = "right"
protocol = "check-in"
count = 280
[portal]
check_in_keys = true
profile = "faithful"
[[expect]]
share = { endpoint = "check-in", outcome = "too_many_requests", at_least = 1.0, from = "2m" }
"#;
    let result = simulate(scenario, &[], Exit::Passed);
    assert_eq!(check_ins(&result, Outcome::Status4xx), 10);
}

#[test]
fn clearing_faults_releases_delayed_check_ins_that_would_hang() {
    let scenario = r#"
name = "cleared"
duration = "1m"
[[population]]
name = "hosts"
protocol = "check-in"
count = 5
node = { boot_time = "1s" }
[[timeline]]
at = "0s"
do.inject = { name = "late", fault = { delay = "10s" } }
[[timeline]]
at = "0s"
do.inject = { name = "silent", fault = { hang = "after" } }
[[timeline]]
at = "5s"
do = "clear_faults"
[[expect]]
enrolled = { exactly = "all" }
"#;
    let result = simulate(scenario, &[], Exit::Passed);
    assert_eq!(check_ins(&result, Outcome::ClosedEarly), 5);
    assert_eq!(check_ins(&result, Outcome::TimedOutAnswer), 0);
}

/// Both protocols, with a power cut, a restart, a delay and lost responses.
const MIXED: &str = r#"
name = "mixed"
duration = "12s"
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }
referees = []

[[population]]
name = "hosts"
protocol = "check-in"
count = 10
tempo = 0.02
node = { boot_time = "1s" }

[[population]]
name = "nodes"
count = 10
tempo = 0.02
node = { boot_time = "1s" }

[[timeline]]
at = "2s"
do.crash = { share = 1.0, lasts = "1s" }
[[timeline]]
at = "4s"
do.inject = { name = "lost", fault = { reset = "after" }, when = { endpoint = "check-in" }, times = 1 }
[[timeline]]
at = "5s"
do.inject = { name = "late", fault = { delay = "200ms" }, when = { endpoint = "check-in" }, times = 1 }
[[timeline]]
at = "6s"
do.restart_portal = { with_data = true }
[[timeline]]
at = "6500ms"
do.set_site = { services = 5 }

[[expect]]
enrolled = { exactly = "all" }
[[expect]]
convergence = { share = 1.0, within = "5s" }
[[expect]]
count = { endpoint = "check-in", outcome = "not_modified", at_least = 50 }
[[expect]]
count = { endpoint = "sync", outcome = "ok", at_least = 50 }
"#;

#[test]
fn mixed_fleet_matches_live_run() {
    let (live, simulated) =
        run_live_and_simulated(&format!("{MIXED}{DOCUMENT}"), &[], Exit::Passed);
    assert_same_verdicts("mixed", &live, &simulated);
    for result in [live, simulated] {
        assert_eq!(result.fleet.crashes, 20);
        let injections = result.portal.unwrap().struck;
        assert_eq!((injections["lost"], injections["late"]), (10, 10));
    }
}

#[test]
fn digest_depends_on_seed_but_not_on_wire_or_trace() {
    let hosts_only = scenario::shipped::find("manager-outage").unwrap().text;
    for scenario in [hosts_only, &format!("{MIXED}{DOCUMENT}")] {
        let digest = |extra: &[&str]| {
            let result = simulate(
                scenario,
                &[&["--agents", "20"], extra].concat(),
                Exit::Passed,
            );
            result
                .notes
                .iter()
                .find(|it| it.starts_with("digest: "))
                .unwrap()
                .clone()
        };
        let first = digest(&[]);
        for same in [["--wire", "json"], ["--wire", "signed"], ["--trace", "t"]] {
            assert_eq!(digest(&same), first, "{same:?}");
        }
        assert_ne!(digest(&["--seed", "77"]), first);
    }
}

const CANARIES: &str = r#"
name = "canaries"
duration = "7s"
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }
invariants = []
population = [
    { name = "hosts", protocol = "check-in", count = 5, tempo = 0.02, node = { boot_time = "0s", crash_share = 0.4 } },
    { name = "early-hosts", protocol = "check-in", count = 2, tempo = 0.02, node = { boot_time = "0s" } },
    { name = "nodes", count = 4, tempo = 0.01, node = { boot_time = "0s" } },
    { name = "early-nodes", count = 3, tempo = 0.01, node = { boot_time = "0s" } },
]
timeline = [
    { at = "2s", do.set_site = { population = "early-hosts", services = 5 } },
    { at = "2s", do.set_document = { population = "early-nodes", release = "2026.11.1", agent_version = "1.4.0" } },
    { at = "3s", do.set_site = { services = 6 } },
    { at = "3s", do.set_document = { release = "2026.11.1", agent_version = "1.4.0" } },
]
expect = [{ convergence = { share = 1.0, within = "4s" } }]
"#;

#[test]
fn documents_and_sites_reach_one_population_and_hosts_crash() {
    let (live, simulated) =
        run_live_and_simulated(&format!("{CANARIES}{DOCUMENT}"), &[], Exit::Passed);
    for result in [live, simulated] {
        let targets: Vec<u64> = result
            .timeline
            .iter()
            .map(|it| it.outcome_at(results::Micros(u64::MAX)).unwrap().meant)
            .collect();
        assert_eq!(targets, [2, 3, 7, 7]);
        assert!(
            result.timeline[1]
                .what
                .starts_with("every cluster of `early-nodes` gets")
        );
        let convergence = serde_json::json!(result.fleet.convergence);
        let documents = convergence["documents"].as_array().unwrap().iter();
        assert_eq!(
            documents.map(|it| it["owed"].clone()).collect::<Vec<_>>(),
            [14, 5, 14]
        );
        assert_eq!(result.fleet.crashes, 2);
    }
}

#[test]
fn embedded_manager_serves_snapshots_larger_than_a_portal_response() {
    let dir = TestDir::with_scenario(
        r#"
        name = "large-site"
        duration = "3s"
        generator = { lateness_p99_at_most = "30s" }
        population = [{ name = "hosts", protocol = "check-in", count = 1, node = { boot_time = "0s" } }]
        portal.site.services = 3000
        expect = [{ share = { endpoint = "check-in", outcome = "answer_too_large", at_most = 0.0 } }]
        "#,
    );
    dir.run(&[]).assert_verdict(0, "PASS");
    assert!(check_ins(&dir.result(), Outcome::Ok) > 0);
}
