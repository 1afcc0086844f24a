//! Scenarios whose verdict, warning or shrunk form is easy to get wrong.

use std::fs;

use serde_json::Value;

use super::program::TestDir;

const DOCUMENT: &str = r#"{ release = "2026.11.1", agent_version = "1.4.0" }"#;
const ENROLLED: &str = r#"enrolled = { exactly = "all" }"#;

fn text(steps: &[&str], expect: &str) -> String {
    let steps: String = steps.iter().map(|it| format!("{{ {it} }},")).collect();
    format!(
        r#"
        name = "s"
        duration = "20m"
        warm_up = "3m"
        invariants = []
        generator.lateness_p99_at_most = "10s"
        population = [{{ name = "n", count = 10 }}]
        portal.document = {DOCUMENT}
        timeline = [{steps}]
        expect = [{{ {expect} }}]
        "#
    )
}

#[track_caller]
fn run(text: &str, command: &[&str], code: i32, expected: &str) -> TestDir {
    let dir = TestDir::with_scenario(text);
    let output = dir.call(&[command, &["s.toml"]].concat());
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(
        output.stdout.contains(expected) || output.stderr.contains(expected),
        "{output:?}"
    );
    dir
}

#[test]
fn injected_cuts_are_not_stale_connections() {
    for (fault, outcome) in [("reset", "reset"), ("close", "closed_early")] {
        let step = format!(
            r#"at = "4m", do.inject = {{ name = "cut", fault = {{ {fault} = "after" }}, times = 1 }}"#
        );
        let text = text(
            &[&step],
            &format!(r#"count = {{ outcome = "{outcome}", exactly = 10 }}"#),
        );
        run(&text, &["sim"], 0, "PASS");
        let short = text
            .replace("20m", "5s")
            .replace("3m", "0s")
            .replace("4m", "2s")
            .replace("count = 10", "count = 10, tempo = 0.01");
        run(&short, &["run"], 0, "PASS");
    }
}

#[test]
fn agent_that_reports_failed_is_not_converged() {
    let expect = r#"agents = { state = "converged", at_least = 1 }"#;
    run(&text(&[], expect), &["sim"], 0, "PASS");
    let step =
        r#"at = "4m", do.inject = { name = "f", fault = { task = "fails" }, lasts = "15m" }"#;
    run(&text(&[step], expect), &["sim"], 1, "`converged`");
}

#[test]
fn step_that_misses_agents_during_the_ramp_does_not_pass() {
    for (action, cause) in [("crash", "had not started"), ("revoke", "had not enrolled")] {
        let step = format!(r#"at = "1m", do.{action} = {{ share = 1 }}"#);
        let text = text(&[&step], "duplicate_identities = { at_most = 0 }");
        run(
            &text.replace("count = 10", r#"count = 10, arrival.ramp.over = "10m""#),
            &["sim"],
            5,
            &format!("1 of 10: the agent {cause}"),
        );
    }
}

#[test]
fn convergence_leaves_out_the_warm_up_and_names_its_document() {
    let step = format!(r#"at = "5m", do.set_document = {DOCUMENT}"#);
    let text = text(&[&step], r#"convergence = { share = 1, within = "75s" }"#)
        .replace("count = 10", r#"count = 10, node.boot_time = "60s""#);
    run(&text, &["sim"], 0, "PASS");
    run(
        &text.replace("75s", "20s"),
        &["sim"],
        1,
        "the document set at 5 min",
    );
    run(
        &text.replace("3m", "0s"),
        &["sim"],
        1,
        "the initial document",
    );
}

const FLAP: &str = r#"at = "4m", repeat = { every = "4m", times = 3 }, do.inject = { name = "flap", fault = { page = 503 }, times = 1, lasts = "1m" }"#;
const CUT: &str = r#"at = "7m", do.inject = { name = "cut", fault = "partition", lasts = "3m" }"#;

#[test]
fn each_repetition_has_its_own_count() {
    let dir = run(
        &text(&[FLAP, CUT], ENROLLED),
        &["sim", "--out=."],
        0,
        "only 2 of its 3 repetitions",
    );
    let result: Value =
        serde_json::from_slice(&fs::read(dir.path("result.json")).unwrap()).unwrap();
    let count = |step: usize| {
        result["timeline"][step]["became"]["done"]["struck"]
            .as_u64()
            .unwrap()
    };
    assert_eq!([count(0), count(2)], [10, 0]);
    assert!((1..=10).contains(&count(3)));
}

#[test]
fn recovery_can_be_required_after_each_repetition() {
    let expect = r#"recovery = { after = "flap.end", each = true, within = "50s" }"#;
    run(
        &text(&[FLAP], expect),
        &["sim"],
        0,
        "the worst of 3 repetitions",
    );
    run(&text(&[FLAP, CUT], expect), &["sim"], 1, "after 9 min");
    run(
        &text(&[FLAP], &expect.replace("flap.end", "5m")),
        &["check"],
        2,
        "`each` needs",
    );
}

#[test]
fn check_warns_of_a_repeated_fault_that_never_stops() {
    let endless = FLAP.replace(r#", times = 1, lasts = "1m""#, "");
    run(
        &text(&[&endless], ENROLLED),
        &["check"],
        0,
        "repeats without `lasts`",
    );
}

#[test]
fn agents_can_follow_a_426_without_an_endpoint() {
    let release = r#"at = "1m", do.release = { version = "2026.12.1", agent_version = "1.5.0" }"#;
    let too_old = r#"at = "4m", do.inject = { name = "old", fault = 426, lasts = "5m" }"#;
    let updated = r#"updated = { to = "1.5.0", exactly = "all" }"#;
    run(&text(&[release, too_old], updated), &["sim"], 0, "PASS");

    let manifest = r#"at = "4m", do.inject = { name = "also", fault = 426, when.endpoint = "manifest", lasts = "until_cleared" }"#;
    let dir = run(
        &text(&[release, too_old, manifest], updated),
        &["sim"],
        1,
        "FAIL",
    );
    let checked = dir.call(&["check", "s.toml"]);
    assert!(!format!("{checked:?}").contains("hides"), "{checked:?}");
}

#[test]
fn trace_names_a_partition() {
    let dir = run(
        &text(&[CUT], ENROLLED),
        &["sim", "--trace=trace.jsonl"],
        0,
        "PASS",
    );
    let trace = fs::read_to_string(dir.path("trace.jsonl")).unwrap();
    assert!(
        trace
            .lines()
            .any(|line| line.contains(r#""cut""#) && line.contains("n-10"))
    );
}

#[test]
fn shrink_keeps_a_bad_release_and_the_way_to_it() {
    let steps = [
        r#"name = "publish", at = "1m", do.release = { version = "2026.12.1", agent_version = "1.5.0", defect = "dies_at_start" }"#,
        r#"at = "publish.start + 1m", do.inject = { name = "storm", fault.problem.code = "protocol_too_old", when.endpoint = "sync", lasts = "2m" }"#,
        CUT,
    ];
    let dir = run(
        &text(&steps, r#"updated = { to = "1.5.0", exactly = "all" }"#),
        &["shrink", "--out=."],
        1,
        "to 1 agent, 2 steps",
    );
    let shrunk = fs::read_to_string(dir.path("updated.toml")).unwrap();
    assert!(
        shrunk.contains("dies_at_start") && shrunk.contains("protocol_too_old"),
        "{shrunk}"
    );
}

#[test]
fn shrink_sees_through_node_names_and_relative_times() {
    let cut = CUT
        .replace("7m", "flap.start + 3m")
        .replace("lasts", r#"when.node = "n-9", lasts"#);
    run(
        &text(
            &[FLAP, &cut],
            r#"recovery = { after = "cut.start + 1s", within = "2m" }"#,
        ),
        &["shrink", "--out=."],
        1,
        "to 1 agent, 1 step",
    );
}

/// A scenario that requires one cluster of two servers to converge.
fn two_servers(steps: &[&str]) -> String {
    text(steps, "duplicate_identities.at_most = 0")
        .replace("20m", "2h")
        .replace("count = 10", "count = 2, servers_per_cluster = 2")
        .replace("invariants = []", r#"invariants = ["convergence"]"#)
}

#[test]
fn convergence_is_not_due_while_an_idle_agents_server_costs_the_quorum() {
    let corrupt = r#"at = "3m", do.inject = { name = "corrupt", fault.k3s = "corrupt_datastore", when.node = "n-1", lasts = "5m" }"#;
    let restore = r#"at = "4m", do.operation = { kind = "cluster.restore", params = { snapshot = "none", source = "local" } }"#;
    let reject = r#"at = "6m", do.inject = { name = "reject", fault.problem.code = "bad_signature", when.node = "n-1", lasts = "1m" }"#;
    let document = format!(r#"at = "9m", do.set_document = {DOCUMENT}"#);
    for (steps, code, expected) in [
        (
            &[corrupt, restore, reject, &document][..],
            5,
            "convergence was never checked",
        ),
        (&[corrupt, restore, &document], 0, "PASS"),
        (&[reject, &document], 0, "PASS"),
    ] {
        run(&two_servers(steps), &["sim"], code, expected);
    }
}

#[test]
fn convergence_is_due_if_an_active_agent_leaves_the_api_down() {
    let scenario = two_servers(&[
        r#"at = "3m", do.inject = { name = "fails", fault.k3s = "fails_at_next_start", lasts = "5m" }"#,
        r#"at = "4m", do.operation = { kind = "server.rejoin", params = { server_url = "https://10.0.0.2:6443", token = "join-token" } }"#,
        &format!(r#"at = "30m", do.set_document = {DOCUMENT}"#),
    ]);
    run(&scenario, &["sim"], 0, "PASS");
    let without_undo = ["sim", "--mutant=skips-the-undo"];
    run(&scenario, &without_undo, 6, "FAIL invariant convergence");
}

#[test]
fn k3s_that_the_operator_stops_is_not_blamed_on_an_earlier_operation() {
    let dir = TestDir::with_scenario(
        r#"
        name = "stopped"
        duration = "14s"
        invariants = ["k3s-survives"]
        generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }
        population = [{ name = "pairs", count = 8, servers_per_cluster = 2, tempo = 0.02 }]
        portal.document = { release = "2026.11.1", agent_version = "1.4.0" }
        expect = [{ enrolled = { exactly = "all" } }]
        timeline = [
            { at = "1s", do.inject = { name = "stop", fault = { k3s = "others_stopped" }, lasts = "until_cleared" } },
            { at = "3s", do.operation = { kind = "agent.rotate_key", target = "last" } },
            { at = "6s", do.operation = { kind = "cluster.restore", target = "first", params = { snapshot = "missing", source = "local" } } },
        ]
        "#,
    );
    for command in ["sim", "run"] {
        dir.call(&[command, "s.toml"]).assert_verdict(0, "PASS");
    }
}

#[test]
fn earlier_document_with_the_same_generation_is_not_convergence() {
    let converges = r#"convergence = { share = 1, within = "2m" }"#;
    let document = format!(r#"at = "6m", do.set_document = {DOCUMENT}"#);
    let rejected = r#"at = "6m", do.inject = { name = "clear", fault.document = "clear_secret", lasts = "20m" }"#;
    // With the second and third, agents have not reported the wrong generation yet when the
    // document is set.
    for (at, lasts) in [("4m", "40s"), ("5m20s", "40s"), ("4m", "2m")] {
        let ahead = format!(
            r#"at = "{at}", do.inject = {{ name = "ahead", fault.document = "ahead", lasts = "{lasts}" }}"#
        );
        let failing = text(&[&ahead, rejected, &document], converges);
        run(&failing, &["sim"], 1, "FAIL 0 of 10 agents");
        run(&text(&[&ahead, &document], converges), &["sim"], 0, "PASS");
    }
}

#[test]
fn retries_without_a_success_are_reported() {
    let down = r#"at = "4m", do.inject = { name = "down", fault = "refuse", lasts = "20m" }"#;
    let limit = |from| format!(r#"retries = {{ at_most = 1.1, from = "{from}" }}"#);
    let none = "FAIL no request succeeded in ";
    run(&text(&[down], &limit("5m")), &["sim"], 1, none);
    run(
        &text(&[down], &limit("3m")),
        &["sim"],
        1,
        "FAIL there were ",
    );
}

#[test]
fn last_line_of_a_small_fleet_is_a_whole_sentence() {
    let dir = TestDir::new();
    let output = dir.call(&["sim", "portal-outage", "--agents=5"]);
    output.assert_verdict(5, "NO_DATA");
    let expected = "NO_DATA too few agents to judge the `peak` expectation: with 5 agents, any peak could be random; pass --agents 10 or more";
    assert_eq!(output.stdout.lines().last(), Some(expected));
    let more = dir.call(&["sim", "portal-outage", "--agents=10"]);
    more.assert_verdict(0, "PASS");

    // A fault's `share` cannot miss a small fleet.
    dir.call(&["sim", "api-down", "--agents=5"])
        .assert_verdict(0, "PASS");
}

#[test]
fn limit_per_period_grows_with_the_run() {
    let dir = TestDir::new();
    for (duration, limit) in [("60s", 66), ("80s", 66), ("81s", 132), ("15m", 990)] {
        dir.call(&[
            "sim",
            "flapping-etag",
            "--agents=2",
            "--out=out",
            "--duration",
            duration,
        ])
        .assert_verdict(0, "PASS");
        let expectation = &dir.result().expectations[1];
        assert!(
            expectation.text.contains(&format!("at most {limit} ")),
            "{expectation}"
        );
    }

    let limit = "count = { at_most = 5, per = '1m' }";
    TestDir::with_scenario(&text(&[], limit))
        .call(&["check", "s.toml"])
        .assert_usage_error(&["applies only to `at_most_per_agent`"]);
}

#[test]
fn failed_count_notes_if_duration_has_lengthened_its_range() {
    for (keys, has_note) in [
        ("at_most_per_agent = 66", true),
        ("at_most_per_agent = 1, per = '1m'", false),
    ] {
        let limit = format!("count = {{ endpoint = 'sync', outcome = 'ok', {keys} }}");
        let dir = TestDir::with_scenario(&text(&[], &limit));
        let output = dir.call(&["sim", "s.toml", "--duration=2h"]);
        output.assert_verdict(1, "FAIL");
        assert_eq!(
            output.stdout.contains("has no `to`"),
            has_note,
            "{output:#?}"
        );
    }

    let limit = r#"count = { endpoint = "sync", outcome = "ok", at_most = 5 }"#;
    let dir = TestDir::with_scenario(&text(&[], limit));
    for options in [&[][..], &["--duration=10m"]] {
        let output = dir.call(&[&["sim", "s.toml"], options].concat());
        output.assert_verdict(1, "FAIL");
        assert!(!output.stdout.contains("has no `to`"), "{output:#?}");
    }
}
