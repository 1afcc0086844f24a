//! Tests of `loadgen sim`, which runs a scenario in virtual time.

use std::fs;

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use serde_json::Value;

use super::program::{
    DOCUMENT, ENROLLED, ProcessOutput, RunningProcess, TestDir, assert_counters_consistent,
    scenario_expecting, small_scenario,
};

/// The digest that a run printed.
fn digest(output: &ProcessOutput) -> &str {
    let mut digests = output
        .stderr
        .lines()
        .filter_map(|line| line.strip_prefix("note: digest: "));
    digests.next().unwrap()
}

fn json_lines(text: &str) -> Vec<Value> {
    let values = text.lines().map(serde_json::from_str);
    values.collect::<Result<_, _>>().unwrap()
}

/// The shipped scenarios that can be run in virtual time.
fn shipped(dir: &TestDir) -> Vec<String> {
    let list = dir.call(&["list", "--json"]);
    let list: Value = serde_json::from_str(&list.stdout).unwrap();
    let scenarios = list
        .as_array()
        .unwrap()
        .iter()
        .filter(|it| it["virtual_time"] == true);
    scenarios
        .map(|it| it["name"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn every_shipped_scenario_passes() {
    let dir = TestDir::new();
    for name in &shipped(&dir) {
        // `soak` simulates a month, so a few agents take as long as an hour of the other scenarios.
        let agents = if name == "soak" { 4 } else { 60 };
        let count = agents.to_string();
        let output = dir.call(&["sim", name, "--agents", &count, "--out", "out"]);
        output.assert_verdict(0, "PASS");
        let result = dir.result();
        assert_counters_consistent(&result);
        assert_eq!(result.fleet.agents, agents, "{name}");
        assert_eq!(result.samples.connections.total(), 0, "{name}");
    }
}

#[test]
fn every_shipped_scenario_passes_in_the_shortest_duration_that_its_error_names() {
    let dir = TestDir::new();
    for name in &shipped(&dir) {
        let agents = if name == "soak" { "4" } else { "60" };
        let sim = |duration: &str| {
            dir.call(&[
                "sim",
                name,
                "--agents",
                agents,
                "--duration",
                duration,
                "--out",
                "out",
            ])
        };
        let rejected = sim("1s");
        // Without a ramp, a warm-up or steps, any duration is accepted.
        if name == "enrollment-storm" {
            assert_ne!(rejected.status.code(), Some(2), "{rejected:#?}");
            continue;
        }
        assert_eq!(rejected.status.code(), Some(2), "{rejected:#?}");
        let advice = rejected.stderr.lines().last().unwrap();
        let advice = advice
            .strip_prefix("--duration: the shortest that works is ")
            .unwrap();
        assert_eq!(advice.contains("`smoke`"), name != "smoke", "{advice}");
        let shortest = advice.split([' ', ';']).next().unwrap();
        sim(shortest).assert_verdict(0, "PASS");
    }
}

#[test]
fn overnight_passes_when_the_last_step_has_the_least_time() {
    let dir = TestDir::new();
    // After the first, each ends 3m1s after another of the four steps.
    for (duration, agents, snapshots) in [
        ("10m", 200, 1),
        ("14m31s", 200, 1),
        ("19m31s", 200, 1),
        ("1h6m1s", 60, 2),
        ("3h8m1s", 20, 4),
        ("7d", 1, 168),
    ] {
        let count = agents.to_string();
        let output = dir.call(&[
            "sim",
            "overnight",
            "--agents",
            &count,
            "--duration",
            duration,
        ]);
        output.assert_verdict(0, "PASS");
        let saved = format!(
            "`snapshot.save` operations end as `succeeded`: {0} of {0}",
            agents * snapshots
        );
        assert!(output.stdout.contains(&saved), "{duration}: {output:#?}");
        let skipped = "qualification: skipped as optional: 2 expectations\n";
        assert!(output.stdout.contains(skipped), "{duration}: {output:#?}");
    }
}

#[test]
fn smoke_uses_all_five_endpoints() {
    let dir = TestDir::new();
    for (options, agents) in [(&[][..], 100), (&["--agents=10"], 10)] {
        let output = dir.call(&[&["sim", "smoke", "--out=out"], options].concat());
        output.assert_verdict(0, "PASS");
        let account = dir.result().account;
        for endpoint in [
            Endpoint::Enroll,
            Endpoint::Sync,
            Endpoint::Events,
            Endpoint::Manifest,
            Endpoint::RotateKey,
        ] {
            assert!(account.endpoint(endpoint).started >= agents, "{endpoint:?}");
        }
    }
}

#[cfg(debug_assertions)]
#[test]
fn result_names_the_mutant() {
    let dir = TestDir::new();
    dir.call(&[
        "sim",
        "steady",
        "--agents=1",
        "--mutant=skips-a-step",
        "--out=out",
    ]);
    assert!(
        dir.result()
            .notes
            .iter()
            .any(|it| it.ends_with("--mutant skips-a-step"))
    );
}

// Random variation is larger in small fleets.
#[test]
fn shipped_scenarios_do_not_fail_with_few_agents() {
    let dir = TestDir::new();
    for name in shipped(&dir).iter().filter(|name| *name != "soak") {
        for agents in ["1", "3", "10"] {
            let output = dir.call(&["sim", name, "--agents", agents, "--seeds", "1..5"]);
            assert_ne!(
                output.status.code(),
                Some(1),
                "{name} of {agents}: {output:#?}"
            );
        }
    }
}

#[test]
fn same_seed_reproduces_run() {
    let dir = TestDir::new();
    for scenario in [
        "steady",
        "two-servers",
        "hostile-portal",
        "restore-and-upgrade",
    ] {
        let run = |extra: &[&str]| {
            let arguments = ["sim", scenario, "--agents", "10", "--out", "out"];
            let output = dir.call(&[&arguments, extra].concat());
            output.assert_verdict(0, "PASS");
            (digest(&output).to_owned(), dir.result().account)
        };
        let first = run(&[]);
        assert_eq!(run(&[]), first, "{scenario}");
        assert_eq!(run(&["--wire", "json"]), first, "{scenario}");
        assert_eq!(run(&["--wire", "signed"]), first, "{scenario}");
        assert_ne!(run(&["--seed", "2"]).0, first.0, "{scenario}");
    }
}

#[test]
fn live_only_measurements_are_zero_or_no_data() {
    for (expected, code, verdict) in [
        (
            r#"latency = { of = "lateness", percentile = 99, at_most = "1us" }"#,
            0,
            "PASS",
        ),
        (
            r#"latency = { of = "connect", percentile = 99, at_most = "30s" }"#,
            5,
            "NO_DATA",
        ),
        (
            r#"agents = { state = "connected", at_least = 0.1 }"#,
            5,
            "NO_DATA",
        ),
    ] {
        let dir = TestDir::with_scenario(&scenario_expecting(expected));
        dir.call(&["sim", "s.toml"]).assert_verdict(code, verdict);
    }
}

/// Timeline steps for the actions that affect a portal.
const STEPS: &str = r#"
[[timeline]]
at = "500ms"
do.release = { version = "2026.12.1", agent_version = "1.5.0", floor = 1, addons = [] }
[[timeline]]
at = "600ms"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }
[[timeline]]
at = "700ms"
do.restart_portal = { with_data = true }
[[timeline]]
at = "1200ms"
do.revoke = { share = 0.4 }
[[timeline]]
at = "1500ms"
do.restart_portal = { with_data = false }
[[timeline]]
at = "1600ms"
do = "reset_portal"
[[timeline]]
at = "1700ms"
do.operation = { kind = "agent.rotate_key" }

[[expect]]
enrolled = { exactly = "all" }
[[expect]]
operations = { kind = "snapshot.save", state = "succeeded", at_least = 1, allow_empty = true }
"#;

#[test]
fn timeline_steps_match_live_run() {
    let dir = TestDir::with_scenario(&small_scenario(&format!("{DOCUMENT}{STEPS}")));
    let describe_steps = |result: results::RunResult| {
        assert_counters_consistent(&result);
        let steps = result.timeline.into_iter().map(|step| match step.became {
            results::run::StepStatus::Done(details) => format!("{}: {details}", step.what),
            other => format!("{}: {other:?}", step.what),
        });
        steps.collect::<Vec<_>>()
    };
    dir.call(&["sim", "s.toml", "--out", "out"]);
    let simulated = describe_steps(dir.result());
    dir.run(&[]);
    assert_eq!(simulated, describe_steps(dir.result()));
    assert_eq!(simulated.len(), 7);
}

/// A ten-minute scenario with twenty agents at five times the normal rate.
fn fault_scenario(steps_and_expectations: &str) -> String {
    format!(
        "name = \"bad-day\"\nduration = \"10m\"\nreferees = []\n[[population]]\nname = \"n\"\ncount = 20\n\
         tempo = 0.2\n{DOCUMENT}{steps_and_expectations}"
    )
}

// Every summary of a run explains a high share of failed connections.
// See https://github.com/Apicurio/apicurio-registry/issues/10078
#[test]
fn notes_attribute_injected_failures_to_their_fault() {
    let inject =
        |rule: &str| format!("at = \"2m\"\ndo.inject = {{ name = \"x\", lasts = \"2m\", {rule} }}");
    let problem = |code: &str| inject(&format!("fault.problem.code = \"{code}\""));
    let outage = "requests got no response during injected faults (`x`)";
    let rows = [
        (inject("fault = \"refuse\""), outage),
        (inject("fault = \"partition\""), outage),
        (inject("fault.hang = \"after\""), outage),
        (
            problem("bad_signature"),
            "20 agents have stopped on `bad_signature` because of injected faults (`x`)",
        ),
        (
            problem("unknown_agent"),
            "refused with `unknown_agent` because of injected faults (`x`)",
        ),
        (
            "at = \"2m\"\ndo = \"reset_portal\"".to_owned(),
            "refused with `unknown_agent` because of injected faults (portal reset)",
        ),
    ];
    for (step, note) in rows {
        let dir = TestDir::with_scenario(&fault_scenario(&format!(
            "[[timeline]]\n{step}\n[[expect]]\n{ENROLLED}\n"
        )));
        let output = dir.call(&["sim", "s.toml", "--out", "out"]);
        let viewed = dir.call(&["view", "out"]);
        for text in [output.stderr, viewed.stdout] {
            assert!(text.contains(note), "{text}");
            let blame = ["unreliable", "--dialect", "--identities"];
            assert!(!blame.iter().any(|it| text.contains(it)), "{text}");
        }
    }
}

const UPDATES: &str = r#"
[[timeline]]
at = "1m"
do.release = { version = "2026.12.1", agent_version = "1.5.0" }
[[timeline]]
at = "61s"
do.set_document = { release = "2026.12.1", agent_version = "1.5.0" }
[[timeline]]
at = "4m"
do.set_document = { release = "2026.11.1", agent_version = "1.4.0" }
"#;

const HANG_STEP: &str = r#"
[[timeline]]
at = "2m"
do.inject = { name = "silence", fault = { hang = "after" }, lasts = "4s" }
"#;

const EXPECT_QUICK_RECOVERY: &str = r#"
[[expect]]
count = { outcome = "timed_out_answer", exactly = 0 }
[[expect]]
recovery = { after = "125s", within = "15s" }
"#;

#[test]
fn verdict_reflects_timeline_effects() {
    let cases = [
        // Restarting the portal or clearing the fault releases the hanging requests.
        (
            format!(
                "{HANG_STEP}[[timeline]]\nat = \"125s\"\ndo.restart_portal = {{ with_data = true }}\n{EXPECT_QUICK_RECOVERY}"
            ),
            0,
        ),
        (
            format!("{HANG_STEP}[[timeline]]\nat = \"125s\"\ndo.clear = \"silence\"\n{EXPECT_QUICK_RECOVERY}").replace("4s", "9m"),
            0,
        ),
        // A restart closes the connections, so the new ones hit the TLS fault.
        (
            "[[timeline]]\nat = \"2m\"\ndo.inject = { name = \"x\", fault = { tls = \"expired\" }, lasts = \"15s\" }\n\
             [[timeline]]\nat = \"121s\"\ndo.restart_portal = { with_data = true }\n\
             [[expect]]\ncount = { endpoint = \"sync\", outcome = \"ok\", exactly = 0, from = \"123s\", to = \"134s\" }\n\
             [[expect]]\ncount = { outcome = \"tls\", at_least = 20 }\n"
                .to_owned(),
            0,
        ),
        // A short power cut during a long one does not end the long one.
        (
            "[[timeline]]\nat = \"2m\"\ndo.crash = { share = 1.0, lasts = \"3m\" }\n\
             [[timeline]]\nat = \"3m\"\ndo.crash = { share = 1.0, lasts = \"1s\" }\n\
             [[expect]]\nagents = { state = \"down\", at_least = 1.0, from = \"121s\", to = \"5m\" }\n"
                .to_owned(),
            0,
        ),
        // An agent that has moved on to another version no longer counts for the previous one.
        (
            format!(
                "{UPDATES}[[expect]]\nupdated = {{ to = \"1.4.0\", exactly = \"all\" }}\n\
                 [[expect]]\nupdated = {{ to = \"1.5.0\", exactly = 0 }}\n"
            ),
            0,
        ),
        // If no update was requested, the expectation fails instead of having no data.
        (
            "[[expect]]\nupdated = { to = \"1.5.0\", exactly = \"all\" }\n".to_owned(),
            1,
        ),
        // After a reset, no agent is enrolled.
        (
            format!("[[timeline]]\nat = \"2m\"\ndo = \"reset_portal\"\n[[expect]]\n{ENROLLED}\n"),
            1,
        ),
        // 1 % of twenty agents selects no agent, which is a validation error.
        (
            format!("[[timeline]]\nat = \"2m\"\ndo.revoke = {{ share = 0.01 }}\n[[expect]]\n{ENROLLED}\n"),
            2,
        ),
    ];
    for (extra, code) in cases {
        let dir = TestDir::with_scenario(&fault_scenario(&extra));
        let output = dir.call(&["sim", "s.toml"]);
        assert_eq!(output.status.code(), Some(code), "{extra}\n{output:#?}");
    }
}

#[test]
fn failing_seeds_print_command_to_reproduce() {
    let dir = TestDir::with_scenario(&scenario_expecting("enrolled = { exactly = 3 }"));
    let run = |extra: &[&str]| {
        let arguments = ["sim", "s.toml", "--agents", "4", "--out", "out"];
        dir.call(&[&arguments, extra].concat())
    };
    let output = run(&["--seeds", "7..9"]);
    let reason = dir.result().reason;
    let failure = "exactly 3 agents are enrolled: 4 of 4 (at the end), violated by nodes-";
    assert!(reason.starts_with(failure), "{reason}");
    let last = output.assert_verdict(1, "FAIL");
    let sentence = dir.result().details.conclusion.unwrap().sentence;
    assert_eq!(
        last,
        format!("FAIL seed 7: {sentence} (and 2 more such runs)")
    );
    let lines: Vec<&str> = output.stdout.lines().collect();
    for (line, seed) in lines.iter().zip(7..=9) {
        let command = format!("loadgen sim s.toml --seed {seed} --agents 4");
        assert!(
            line.starts_with(&format!(
                "seed {seed}: FAIL 4 of 4 agents were enrolled (expected exactly 3)"
            )),
            "{line}"
        );
        assert!(line.ends_with(&format!("; again: {command}")), "{line}");
    }
    assert_eq!(lines[3..], [last]);
    let first = dir.result();
    assert_eq!(first.run.seed, 7);
    // Running the seed again gives the same result.
    run(&["--seed", "7"]).assert_verdict(1, "FAIL");
    let repeated = dir.result();
    assert_eq!(
        (&repeated.account, &repeated.notes),
        (&first.account, &first.notes)
    );

    let output = run(&["--seeds", "7..8", "--json"]);
    let seeds = json_lines(&output.stdout);
    let actual: Vec<_> = seeds
        .iter()
        .map(|seed| (seed["seed"].as_u64(), seed["exit_code"].as_u64()))
        .collect();
    assert_eq!(actual, [(Some(7), Some(1)), (Some(8), Some(1))]);
    let has_result = seeds.iter().map(|seed| seed["result"].is_string());
    assert_eq!(has_result.collect::<Vec<_>>(), [true, false], "{output:#?}");
    assert_eq!(output.status.code(), Some(1));

    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let output = dir.call(&["sim", "s.toml", "--trace", "./s.toml"]);
    output.assert_usage_error(&[
        "--trace ./s.toml: this would overwrite the scenario; choose another file",
    ]);
    let output = dir.call(&["sim", "s.toml", "--seeds", "1..20"]);
    assert_eq!(output.stdout, "PASS 20 seeds passed\n");
    assert!(dir.entries().iter().all(|name| !name.contains("result")));
}

#[test]
fn trace_lists_all_events_in_time_order() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let run = |file: &str| {
        let output = dir.call(&["sim", "s.toml", "--trace", file]);
        output.assert_verdict(0, "PASS");
        (
            digest(&output).to_owned(),
            fs::read_to_string(dir.path(file)).unwrap(),
        )
    };
    let (first_digest, first) = run("first");
    assert_eq!(run("second"), (first_digest.clone(), first.clone()));
    let plain = dir.call(&["sim", "s.toml"]);
    assert_eq!(digest(&plain), first_digest);
    let events = json_lines(&first);
    let times: Vec<u64> = events
        .iter()
        .map(|event| event["at_ms"].as_u64().unwrap())
        .collect();
    assert!(times.is_sorted());
    for kind in ["starts", "hears", "wants", "waits"] {
        let mut agents: Vec<&str> = events
            .iter()
            .filter(|event| event["kind"] == kind && event["what"].is_string())
            .map(|event| event["agent"].as_str().unwrap())
            .collect();
        agents.sort_unstable();
        agents.dedup();
        assert_eq!(agents.len(), 5, "{kind}");
    }
}

#[test]
fn interrupted_simulation_writes_partial_result() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let arguments = ["sim", "s.toml", "--duration", "24h", "--out", "out"];
    let mut process = RunningProcess::start(&mut dir.loadgen(&arguments));
    process.wait_for_line(" of 24 h simulated");
    process.signal("-INT");
    process.wait().assert_verdict(130, "ABORTED");
    let result = dir.result();
    assert_counters_consistent(&result);
    let total = result.account.total();
    assert!(total.ended[Outcome::Ok] > 0);
    assert!(result.interrupted);
}

/// The run stores its requests in intervals of about two minutes, so the last 100 s cannot show a
/// recovery on their own.
#[test]
fn incident_that_ends_just_before_a_long_run_does_is_not_called_lasting() {
    let dir = TestDir::with_scenario(
        r#"name = "late-recovery"
duration = "24h"
population = [{ name = "nodes", count = 10 }]
timeline = [{ at = "23h", do.inject = { name = "slow", fault.delay = "3s", lasts = "3500s" } }]
expect = [{ latency = { of = "response", endpoint = "sync", percentile = 100, at_most = "200ms", from = "86310s" } }]"#,
    );
    dir.call(&["sim", "s.toml", "--out", "out"])
        .assert_verdict(0, "PASS");
    let result = fs::read_to_string(dir.path("out/result.json")).unwrap();
    assert!(result.contains("23 h 0 min 1 s to 23 h 58 min 20 s"));
    assert!(!result.contains("not_recovered"));
}

#[test]
fn only_old_results_are_recognized_as_virtual_by_their_start() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let result_of = |command: &str| -> Value {
        dir.call(&[command, "s.toml", "--out", "out"]);
        serde_json::from_slice(&fs::read(dir.path("out/result.json")).unwrap()).unwrap()
    };
    let is_reported_as_virtual = |result: &Value| {
        dir.write("edited.json", result.to_string());
        let report = dir.call(&["report", "edited.json", "--format", "markdown"]);
        assert!(report.status.success(), "{report:#?}");
        report.stdout.contains(", in virtual time, seed")
    };
    let mut simulated = result_of("sim");
    let mut live = result_of("run");

    std::mem::swap(
        &mut simulated["run"]["started_at"],
        &mut live["run"]["started_at"],
    );
    assert!(is_reported_as_virtual(&simulated));
    assert!(!is_reported_as_virtual(&live));

    for result in [&mut simulated, &mut live] {
        let details = result["details"].as_object_mut().unwrap();
        details.remove("virtual_time").unwrap();
    }
    assert!(!is_reported_as_virtual(&simulated));
    assert!(is_reported_as_virtual(&live));
}
