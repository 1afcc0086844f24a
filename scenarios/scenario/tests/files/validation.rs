//! Tests of validation errors: all are reported, each with its location and a suggested fix.

#![expect(clippy::panic, reason = "a panic in a helper fails the calling test")]

use scenario::RunSpec;
use scenario::{BYTES_MAX, Scenario};

/// A valid scenario that uses every section, as the base for invalid variants.
const VALID: &str = r#"# Everything, and right.
name = "right"
duration = "2m"
warm_up = "10s"
referees = [6, 9, 12]

[[population]]
name = "nodes"
count = 10
arrival = { stages = [{ share = 0.5, over = "5s" }, { share = 0.5, over = "0s" }] }
tempo = 0.2
labels = { site = "fsn1" }
node.boot_time = "3s"
node.task_cost = { uniform = ["20ms", "200ms"] }
node.step_cost = { save = "2s" }
node.failure_share = { confirm_s3 = 0.1 }
node.clock_offset_ms = { uniform = [-500, 500] }
node.crash_share = 0.1

[portal]
profile = "strict"

[[timeline]]
at = "30s"
do.operation = { kind = "snapshot.save", params = { name = "nightly" }, share = 0.5, population = "nodes" }

[[timeline]]
at = "40s"
do = "reset_portal"

[[expect]]
latency = { of = "response", endpoint = "sync", percentile = 99, at_most = "250ms" }

[[expect]]
count = { outcome = "replayed", exactly = 0 }

[[expect]]
enrolled = { exactly = "all" }
"#;

/// The validation errors of `text`, or "nothing" if it is valid.
fn errors_of(text: &str) -> String {
    match Scenario::parse("s.toml", text) {
        Ok(_) => "nothing".to_owned(),
        Err(errors) => errors.to_string(),
    }
}

#[test]
fn referees_is_an_alias_of_invariants() {
    let required = |text: &str| Scenario::parse("s.toml", text).unwrap().referees;
    let renamed = VALID.replace("referees", "invariants");
    assert_eq!(required(&renamed), required(VALID));
    assert_ne!(required(&renamed), scenario::InvariantSet::Default);

    let both = VALID.replace("referees", "invariants = [6]\nreferees");
    let errors = errors_of(&both);
    let expected = "6:12: referees: is another name for `invariants`; keep only one of the two";
    assert!(errors.contains(expected), "{errors}");
}

#[test]
fn valid_scenario_has_no_errors() {
    assert_eq!(errors_of(VALID), "nothing");
}

#[test]
fn reports_all_errors_with_location_and_suggestion() {
    let text = r#"# Five mistakes.
name = "five"
duration = 120
warm_up = "25s"

[[population]]
name = "nodes"
cuont = 1000
count = -5

[[expect]]
share = { endpoint = "synk", outcome = "ok", at_least = 1.5 }
"#;
    insta::assert_snapshot!(errors_of(text), @r#"
    s.toml:3:12: duration: expected a duration with its unit (us, ms, s, m, h, d), found the number 120; write "120s"
    s.toml:8:1: population[0].cuont: unknown key; did you mean `count`?
    s.toml:9:9: population[0].count: expected a whole number from 1 to 1000000, found the number -5
    s.toml:12:22: expect[0].share.endpoint: unknown endpoint `synk`; did you mean `sync`?
    s.toml:12:57: expect[0].share.at_least: expected a share from 0 to 1, found the number 1.5
    "#);
}

/// Each case replaces the first text with the second, and expects the third as the only error.
const SINGLE_ERROR_CASES: &[(&str, &str, &str)] = &[
    // Durations.
    (
        "duration = \"2m\"",
        "duration = \"0s\"",
        "3:12: duration: must be longer than zero",
    ),
    (
        "duration = \"2m\"",
        "duration = \"32d\"",
        "3:12: duration: `32d` is longer than 31 days",
    ),
    (
        "duration = \"2m\"",
        "duration = \"-5s\"",
        "3:12: duration: `-5s` is not a duration: it is negative",
    ),
    (
        "duration = \"2m\"",
        "duration = \"90\"",
        "3:12: duration: `90` is not a duration: it has no unit (us, ms, s, m, h, d); write \"90s\"",
    ),
    (
        "duration = \"2m\"",
        "duration = -7",
        "3:12: duration: expected a duration with its unit (us, ms, s, m, h, d), found the number -7",
    ),
    (
        "duration = \"2m\"",
        "duration = \"2 min\"",
        "3:12: duration: `2 min` is not a duration: the unit must be one of us, ms, s, m, h, d",
    ),
    (
        "duration = \"2m\"",
        "duration = true",
        "3:12: duration: expected a duration with its unit (us, ms, s, m, h, d), found true",
    ),
    ("duration = \"2m\"\n", "", "1:1: duration: is missing"),
    (
        "warm_up = \"10s\"",
        "warm_up = \"2m\"",
        "4:11: warm_up: leaves nothing to evaluate: the warm-up is 2m, the run 2m",
    ),
    // Keys and types.
    (
        "referees = [6",
        "refere = [6",
        "5:1: refere: unknown key; did you mean `referees`?",
    ),
    (
        "tempo = 0.2",
        "colour = \"red\"",
        "11:1: population[0].colour: unknown key; expected one of name, protocol, count, servers_per_cluster, labels, arrival, tempo, wrong_keys, wrong_images, node, client",
    ),
    (
        "count = 10",
        "count = \"10\"",
        "9:9: population[0].count: expected a whole number from 1 to 1000000, found a string",
    ),
    (
        "count = 10",
        "count = 1000001",
        "9:9: population[0].count: expected a whole number from 1 to 1000000, found the number 1000001",
    ),
    (
        "count = 10",
        "count = 10\nprotocol = \"check-out\"",
        "10:12: population[0].protocol: unknown protocol `check-out`; did you mean `check-in`?",
    ),
    (
        "name = \"nodes\"",
        "name = \"No des\"",
        "8:8: population[0].name: `No des` is not a valid name: use 1 to 40 of a-z 0-9 -, not beginning with -",
    ),
    (
        "tempo = 0.2",
        "tempo = 0",
        "11:9: population[0].tempo: expected a number from 0.001 to 1000, found the number 0",
    ),
    (
        "tempo = 0.2",
        "tempo = nan",
        "11:9: population[0].tempo: expected a number from 0.001 to 1000, found the number nan",
    ),
    (
        "[portal]",
        "[portal]\nport = 1",
        "21:1: portal.port: unknown key; expected one of profile, chance, document, site, check_in_keys",
    ),
    (
        "referees = [6, 9, 12]",
        "referees = [6, 99]",
        "5:16: referees[1]: expected a whole number from 1 to 25, found the number 99",
    ),
    (
        "profile = \"strict\"",
        "profile = \"kind\"",
        "21:11: portal.profile: unknown profile `kind`; expected one of strict, friendly, hostile, storm, faithful",
    ),
    // Populations and arrival.
    (
        "[[timeline]]\nat = \"30s\"",
        "[[population]]\nname = \"nodes\"\ncount = 1\n\n[[timeline]]\nat = \"30s\"",
        "24:8: population[1].name: there are two populations `nodes`",
    ),
    (
        "over = \"5s\"",
        "over = \"121s\"",
        "10:11: population[0].arrival: takes 2m1s, the run ends after 2m",
    ),
    (
        "share = 0.5, over = \"0s\"",
        "share = 0.4, over = \"0s\"",
        "7:1: population[0].arrival.stages: has shares that add up to 0.9, not to 1",
    ),
    (
        "{ share = 0.5, over = \"5s\" }, { share = 0.5, over = \"0s\" }",
        "{ count = 4, over = \"5s\" }, { count = 5, over = \"0s\" }",
        "7:1: population[0].arrival.stages: adds up to 9 agents, the population has 10; write `share` in place of `count`, which works for any fleet size",
    ),
    (
        "{ share = 0.5, over = \"0s\" }",
        "{ count = 5, over = \"0s\" }",
        "7:1: population[0].arrival.stages: mixes `count` and `share`; use the same key in all stages",
    ),
    (
        "{ share = 0.5, over = \"0s\" }",
        "{ over = \"0s\" }",
        "10:53: population[0].arrival.stages[1]: needs `count` or `share`",
    ),
    (
        "{ share = 0.5, over = \"0s\" }",
        "{ share = 0.5, count = 5, over = \"0s\" }",
        "10:53: population[0].arrival.stages[1]: has both `count` and `share`; only one is allowed",
    ),
    (
        "arrival = { stages",
        "arrival = { ramp = { over = \"1s\" }, stages",
        "10:11: population[0].arrival: has ramp and stages; only one is allowed",
    ),
    (
        "arrival = { stages = [{ share = 0.5, over = \"5s\" }, { share = 0.5, over = \"0s\" }] }",
        "arrival = \"ramp\"",
        "10:11: population[0].arrival: `ramp` needs parameters; write { ramp = … }",
    ),
    (
        "arrival = { stages = [{ share = 0.5, over = \"5s\" }, { share = 0.5, over = \"0s\" }] }",
        "arrival = { all_at_once = {} }",
        "10:13: population[0].arrival.all_at_once: takes no parameters; write \"all_at_once\" in place of the table",
    ),
    (
        "arrival = { stages = [{ share = 0.5, over = \"5s\" }, { share = 0.5, over = \"0s\" }] }",
        "arrival = \"all_at_one\"",
        "10:11: population[0].arrival: unknown value `all_at_one`; did you mean `all_at_once`?",
    ),
    // Nodes.
    (
        "[\"20ms\", \"200ms\"]",
        "[\"200ms\", \"20ms\"]",
        "14:18: population[0].node.task_cost: begins with the longer duration; write [\"20ms\", \"200ms\"]",
    ),
    (
        "[\"20ms\", \"200ms\"]",
        "[\"20ms\"]",
        "14:30: population[0].node.task_cost.uniform: has 1 values, expected two",
    ),
    (
        "[-500, 500]",
        "[500, -500]",
        "17:24: population[0].node.clock_offset_ms: begins with the higher number; write [-500, 500]",
    ),
    (
        "node.crash_share = 0.1",
        "node.clock_drift_ppm = { uniform = [-1000000, 0] }",
        "18:24: population[0].node.clock_drift_ppm: would stop or reverse the clock; it must be above -1000000",
    ),
    // A number beyond TOML's range gets an error that states the maximum.
    (
        "exactly = 0 }",
        "exactly = 9223372036854775808 }",
        "35:43: expect[1].count.exactly: expected a whole number from 0 to 9223372036854775807, found the number \
         9223372036854775808",
    ),
    (
        "exactly = 0 }",
        "exactly = -1 }",
        "35:43: expect[1].count.exactly: expected a whole number from 0, found the number -1",
    ),
    (
        "{ save = \"2s\" }",
        "{ safe = \"2s\" }",
        "15:20: population[0].node.step_cost.safe: unknown step; did you mean `save`?",
    ),
    (
        "confirm_s3 = 0.1",
        "confirm_s3 = -0.1",
        "16:37: population[0].node.failure_share.confirm_s3: expected a share from 0 to 1, found the number -0.1",
    ),
    // Timeline.
    (
        "at = \"30s\"",
        "at = \"2m\"",
        "24:6: timeline[0].at: 2m is not before the end of the run, 2m",
    ),
    (
        "kind = \"snapshot.save\"",
        "kind = \"snapshot.safe\"",
        "25:25: timeline[0].do.operation.kind: unknown operation kind `snapshot.safe`; did you mean `snapshot.save`?",
    ),
    (
        "params = { name = \"nightly\" }",
        "params = { name = 7 }",
        "25:60: timeline[0].do.operation.params.name: does not fit `snapshot.save`: invalid type: integer `7`, expected snapshot \
         name",
    ),
    (
        "params = { name = \"nightly\" }",
        "params = { name = \"nightly\", nmae = 1 }",
        "25:78: timeline[0].do.operation.params.nmae: is not a parameter of `snapshot.save`, or has no effect with the others; did you mean `name`?",
    ),
    (
        "population = \"nodes\"",
        "population = \"node\"",
        "25:99: timeline[0].do.operation.population: there is no population `node`; did you mean `nodes`?",
    ),
    (
        "do = \"reset_portal\"",
        "do = \"reset_portl\"",
        "29:6: timeline[1].do: unknown value `reset_portl`; did you mean `reset_portal`?",
    ),
    // Settings that cannot be met, have no effect or can never fail.
    (
        "percentile = 99",
        "percentile = 0.99",
        "32:62: expect[0].latency.percentile: 0.99 looks like a share; expected a percentile; write 99",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "enrolled = { exactly = 11 }",
        "38:24: expect[2].enrolled.exactly: there are 10 agents; write \"all\"",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "enrolled = { at_least = 0 }",
        "37:1: expect[2]: can never fail",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "sync_deficit = { at_most = 1.0 }",
        "38:28: expect[2].sync_deficit.at_most: can never fail",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "throughput = { endpoint = \"check-in\", at_least = 1 }",
        "38:27: expect[2].throughput.endpoint: applies to `check-in` agents, and there are none",
    ),
    (
        "do = \"reset_portal\"",
        "do.clear = \"strom\"\n\n[[timeline]]\nat = \"50s\"\ndo.inject = { name = \"storm\", fault = \"revoke\" }",
        "29:1: timeline[1].do: there is no fault `strom`; did you mean `storm`?",
    ),
    (
        "do = \"reset_portal\"",
        "do.set_site = { services = 1 }",
        "29:1: timeline[1].do: applies to `check-in` agents, and there are none",
    ),
    (
        "do = \"reset_portal\"",
        "do.inject = { name = \"x\", fault = { snapshot = \"no_nginx\" } }",
        "29:1: timeline[1].do: applies to `check-in` agents, and there are none",
    ),
    (
        "tempo = 0.2",
        "wrong_keys = 0.5",
        "11:14: population[0].wrong_keys: does not apply to `pbx` agents",
    ),
    // Expectations.
    (
        "outcome = \"replayed\"",
        "outcome = \"replay\"",
        "35:21: expect[1].count.outcome: unknown outcome `replay`; did you mean `replayed`?",
    ),
    (
        "percentile = 99",
        "percentile = 0",
        "32:62: expect[0].latency.percentile: expected a percentile above 1 and at most 100, found the number 0",
    ),
    (
        "percentile = 99",
        "percentile = 100.1",
        "32:62: expect[0].latency.percentile: expected a percentile above 1 and at most 100, found the number 100.1",
    ),
    (
        "of = \"response\"",
        "of = \"lateness\"",
        "32:41: expect[0].latency.endpoint: does not apply: lateness and connect time are not measured per endpoint",
    ),
    (
        ", exactly = 0 }",
        " }",
        "34:1: expect[1]: has no limit: expected `at_least`, `at_most` or `exactly`",
    ),
    // The error lists only the limit keys that the expectation has.
    (
        "enrolled = { exactly = \"all\" }",
        "enrolled = {}",
        "37:1: expect[2]: has no limit: expected `at_least` or `exactly`",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "share = { endpoint = \"sync\", outcome = \"ok\" }",
        "37:1: expect[2]: has no limit: expected `at_least` or `at_most`",
    ),
    (
        ", exactly = 0 }",
        ", exactly = 0, at_most = 2 }",
        "34:1: expect[1]: has several limits: write an expectation for each",
    ),
    (
        "exactly = \"all\"",
        "exactly = \"every\"",
        "38:24: expect[2].enrolled.exactly: unknown value `every`; expected one of all",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "enroled = { exactly = \"all\" }",
        "38:1: expect[2].enroled: unknown key; did you mean `enrolled`?",
    ),
    // Time ranges, recovery and peaks.
    (
        "enrolled = { exactly = \"all\" }",
        "share = { endpoint = \"sync\", outcome = \"ok\", at_least = 1.0, from = \"3m\" }",
        "38:69: expect[2].share.from: 3m is not before the end of the run, 2m",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "share = { endpoint = \"sync\", outcome = \"ok\", at_least = 1.0, to = \"3m\" }",
        "38:67: expect[2].share.to: 3m is after the end of the run, 2m",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "share = { endpoint = \"sync\", outcome = \"ok\", at_least = 1.0, from = \"1m\", to = \"30s\" }",
        "38:80: expect[2].share.to: leaves nothing to evaluate: it begins at 1m and ends at 30s; write from = \"30s\", to = \"1m\"",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "share = { endpoint = \"sync\", outcome = \"ok\", at_least = 1.0, from = \"1m\", to = \"1m\" }",
        "38:80: expect[2].share.to: leaves nothing to evaluate: it begins at 1m and ends at 1m",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "share = { endpoint = \"sync\", outcome = \"ok\", at_least = 1.0, form = \"1m\" }",
        "38:62: expect[2].share.form: unknown key; did you mean `from`?",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "recovery = { after = \"2m\", within = \"10s\" }",
        "38:22: expect[2].recovery.after: 2m is not before the end of the run, 2m",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "recovery = { after = \"1m\", within = \"330s\" }",
        "38:37: expect[2].recovery.within: ends 6m30s after the start, but the run ends after 2m; write \"1m\", or run longer",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "peak = { from = \"1m\" }",
        "37:1: expect[2]: has no limit: expected `at_most` or `at_most_of_fleet`",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "peak = { at_most = 3, at_most_of_fleet = 0.1 }",
        "37:1: expect[2]: has several limits: write an expectation for each",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "peak = { at_most_of_fleet = 0.1, steady = { to = \"1m\" } }",
        "38:43: expect[2].peak.steady: cannot be combined with `at_most_of_fleet`, which needs no baseline",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "peak = { at_most = 3, steady = { from = \"2m\" } }",
        "38:41: expect[2].peak.steady.from: 2m is not before the end of the run, 2m",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "results = { once = \"every\" }",
        "38:20: expect[2].results.once: unknown value `every`; expected one of all",
    ),
    (
        "enrolled = { exactly = \"all\" }",
        "retrys = { at_most = 2 }",
        "38:1: expect[2].retrys: unknown key; did you mean `retries`?",
    ),
];

#[test]
fn each_error_is_reported_once_at_its_location() {
    let mut mismatches = Vec::new();
    for (valid, invalid, line) in SINGLE_ERROR_CASES {
        assert!(VALID.contains(valid), "{valid}");
        let output = errors_of(&VALID.replacen(valid, invalid, 1));
        if output != format!("s.toml:{line}") {
            mismatches.push(format!(
                "{invalid}\n  expected s.toml:{line}\n  actual   {output}"
            ));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// Errors that depend on the timeline.
#[test]
fn reports_timeline_errors() {
    let fault = "[[timeline]]\nat = \"50s\"\ndo.inject = { name = \"x\", fault = \"refuse\", lasts = \"5s\" }\n";
    let twice = format!("{VALID}\n{fault}{fault}");
    let duplicate_errors = errors_of(&twice);
    assert!(
        duplicate_errors.contains("there are two faults `x`; write a unique name"),
        "{duplicate_errors}"
    );
    let late = "[[timeline]]\nat = \"100s\"\ndo.set_document = { release = \"2026.11.1\", agent_version = \"1.4.0\" }\n\
                [[expect]]\nconvergence = { share = 1.0, within = \"30s\" }\n";
    let late_errors = errors_of(&format!("{VALID}\n{late}"));
    let message =
        "convergence.within: the last document is set 20s before the end of the run; write \"20s\"";
    assert!(late_errors.contains(message), "{late_errors}");
    for ineffective in [
        "fault = { delay = \"0s\" }",
        "fault = { clock = {} }",
        "fault = { problem = { code = \"internal\", release = \"2026.11.1\" } }",
        "fault = { page = 502 }, when = { share = 0 }",
        "fault = { page = 502 }, when = { probability = 0 }",
    ] {
        let rule =
            format!("[[timeline]]\nat = \"50s\"\ndo.inject = {{ name = \"x\", {ineffective} }}\n");
        assert!(
            errors_of(&format!("{VALID}\n{rule}")).contains("timeline[2].do.inject"),
            "{ineffective}"
        );
    }
}

#[test]
fn rejects_per_second_expectations_in_long_runs() {
    for expected in [
        "agents = { state = \"down\", at_most = 0.5, from = \"59m\", to = \"61m\" }",
        "peak = { at_most = 3 }",
    ] {
        let errors_for = |duration| {
            let text = VALID.replacen("\"2m\"", duration, 1);
            errors_of(&format!("{text}\n[[expect]]\n{expected}\n"))
        };
        assert_eq!(errors_for("\"2h\""), "nothing");
        let output = errors_for("\"3h\"");
        let message = "expect[3]: needs per-second data, which is stored only for runs of up to 2h";
        assert!(output.contains(message), "{output}");
    }
}

#[test]
fn reports_errors_in_different_sections_together() {
    let independent: Vec<_> = SINGLE_ERROR_CASES
        .iter()
        .filter(|(valid, _, _)| {
            ["tempo", "referees = [6,", "outcome", "kind", "percentile"]
                .iter()
                .any(|part| valid.starts_with(part))
        })
        .collect();
    let mut text = VALID.to_owned();
    let mut kinds = 0;
    for (valid, invalid, _) in independent {
        if text.contains(valid) {
            text = text.replacen(valid, invalid, 1);
            kinds += 1;
        }
    }
    assert_eq!(kinds, 5);
    assert_eq!(errors_of(&text).lines().count(), 5, "{}", errors_of(&text));
}

#[test]
fn non_scenario_file_gets_single_error() {
    let rows = [
        ("", "is empty: a scenario needs"),
        ("# only a comment\n\n", "is empty: a scenario needs"),
        ("\u{feff}", "is empty"),
        ("name = ", "not TOML: "),
        ("just words", "not TOML: "),
    ];
    for (text, fragment) in rows {
        let output = errors_of(text);
        assert_eq!(output.lines().count(), 1, "{text:?}: {output}");
        assert!(output.contains(fragment), "{text:?}: {output}");
    }
    let large = format!("# {}\n", "x".repeat(BYTES_MAX));
    assert!(
        errors_of(&large).contains("bytes long; a scenario has at most"),
        "{}",
        errors_of(&large)
    );
}

#[test]
fn reports_all_syntax_errors_and_continues_after_duplicate_keys() {
    let broken = "name = \"a\"\nduration = \"20s\nwarm_up = \n[population\nx = 1\n";
    insta::assert_snapshot!(errors_of(broken), @r#"
    s.toml:2:16: not TOML: invalid basic string, expected `"`
    s.toml:3:11: not TOML: string values must be quoted, expected literal string
    s.toml:4:12: not TOML: unclosed table, expected `]`
    "#);
    let duplicated = VALID
        .replacen("tempo = 0.2", "tempo = 0.2\ntempo = 0.3", 1)
        .replacen("percentile = 99", "percentile = 101", 1);
    insta::assert_snapshot!(errors_of(&duplicated), @r"
    s.toml:12:1: not TOML: duplicate key
    s.toml:33:62: expect[0].latency.percentile: expected a percentile above 1 and at most 100, found the number 101
    ");
}

#[test]
fn validates_command_line_overrides() {
    let overrides = |agents, duration: Option<&str>, seed| RunSpec {
        agents,
        duration: duration.map(ToOwned::to_owned),
        seed,
        ..RunSpec::default()
    };
    let rows = [
        (
            overrides(Some(0), None, None),
            "--agents: 0 is not from 1 to 1000000",
        ),
        (
            overrides(Some(1_000_001), None, None),
            "--agents: 1000001 is not from 1 to 1000000",
        ),
        (
            overrides(None, Some("0s"), None),
            "--duration: must be longer than zero",
        ),
        (
            overrides(None, Some("90"), None),
            "--duration: `90` is not a duration: it has no unit (us, ms, s, m, h, d); write it with a unit, such as 90s or 1h30m",
        ),
        (
            overrides(None, None, Some(u64::MAX)),
            "--seed: 18446744073709551615 is more than 9223372036854775807",
        ),
    ];
    for (overrides, line) in rows {
        let errors = Scenario::parse_with("s.toml", VALID, overrides).unwrap_err();
        assert_eq!(errors.to_string(), line);
    }
    // If `--duration` shortens the run, the errors point to the option and name the affected keys.
    let short = Scenario::parse_with("s.toml", VALID, overrides(None, Some("4s"), None));
    insta::assert_snapshot!(short.unwrap_err().to_string(), @r"
    --duration: timeline[0].at: 30s is not before the end of the run, 4s
    --duration: timeline[1].at: 40s is not before the end of the run, 4s
    --duration: leaves nothing to evaluate: the warm-up is 10s, the run 4s
    --duration: population[0].arrival: takes 5s, the run ends after 4s
    ");
}

#[test]
fn reports_all_parameter_errors_at_once() {
    let rows: &[(&str, &str, &[&str])] = &[
        (
            "cluster.restore",
            r#"snapshot = 7, sorce = "local", token_hash = 8"#,
            &[
                "params.source: does not fit `cluster.restore`: missing field `source`",
                "params.snapshot: does not fit `cluster.restore`: invalid type: integer `7`, expected snapshot name",
                "params.sorce: is not a parameter of `cluster.restore`",
                "params.token_hash: does not fit `cluster.restore`: invalid type: integer `8`",
            ],
        ),
        (
            "access.issue",
            r#"role = "king", lifetime_seconds = "long", recipient_key = "k""#,
            &[
                "missing field `subject`",
                "params.role: ",
                "params.lifetime_seconds: ",
                "params.recipient_key: ",
            ],
        ),
        (
            "server.rejoin",
            "token = 5, url = 6",
            &[
                "missing field `server_url`",
                "params.token: ",
                "params.url: ",
            ],
        ),
        (
            "s3.verify",
            r#"access_key = "a", bucket = 5"#,
            &[
                "missing field `endpoint`",
                "missing field `region`",
                "missing field `folder`",
                "missing field `secret_key`",
                "params.bucket: ",
            ],
        ),
        (
            "cluster.upgrade",
            "release = 7, to = 8",
            &["params.release: ", "params.to: "],
        ),
        (
            "node.drain",
            "nodes = 8",
            &["missing field `node`", "params.nodes: "],
        ),
        (
            "access.revoke",
            "subject = 8, all = true",
            &["params.subject: ", "params.all: "],
        ),
        (
            "access.revoke",
            "",
            &["either subject, or everyone with the value true"],
        ),
    ];
    for (kind, params, fragments) in rows {
        let text = VALID.replacen(
            r#"kind = "snapshot.save", params = { name = "nightly" }"#,
            &format!("kind = \"{kind}\", params = {{ {params} }}"),
            1,
        );
        let output = errors_of(&text);
        for part in *fragments {
            assert!(output.contains(part), "{kind}: {part} is not in {output}");
        }
        assert_eq!(output.lines().count(), fragments.len(), "{kind}: {output}");
    }
}

#[test]
fn errors_are_available_as_json() {
    let text = VALID.replacen("count = 10", "cuont = 10", 1);
    let errors = Scenario::parse("s.toml", &text).unwrap_err();
    assert_eq!(errors.len(), 2);
    assert_eq!(
        errors.to_json()[1],
        serde_json::json!({
            "file": "s.toml",
            "line": 9,
            "column": 1,
            "key": "population[0].cuont",
            "what": "unknown key",
            "suggestion": { "did_you_mean": "count" },
        })
    );
    let overrides = RunSpec {
        agents: Some(0),
        ..RunSpec::default()
    };
    let errors = Scenario::parse_with("s.toml", VALID, overrides).unwrap_err();
    assert_eq!(errors.to_json()[0]["option"], "--agents");
}

#[test]
fn secrets_are_absent_from_errors_and_stored_text() {
    let with_rejoin = VALID.replacen(
        "do = \"reset_portal\"",
        "do.operation = { kind = \"server.rejoin\", params = { server_url = \"https://a\", token = \"canary-1\" } }",
        1,
    );
    let scenario = Scenario::parse("s.toml", &with_rejoin).unwrap_or_else(|e| panic!("{e}"));
    assert!(!scenario.text.contains("canary-1"), "{}", scenario.text);
    let reparsed = Scenario::parse("s.toml", &scenario.text).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(reparsed.populations, scenario.populations);

    let invalid = with_rejoin.replacen(
        "server_url = \"https://a\"",
        "server_url = 7, other = \"canary-2\"",
        1,
    );
    assert!(
        !errors_of(&invalid).contains("canary"),
        "{}",
        errors_of(&invalid)
    );
}

#[test]
fn mutated_input_never_panics_and_locations_are_in_range() {
    let lines = VALID.lines().count();
    let check = |text: &str| {
        let Err(errors) = Scenario::parse("s.toml", text) else {
            return;
        };
        for error in errors.iter() {
            if let scenario::SourceLocation::File { line, column } = error.place {
                assert!(
                    (1..=lines + 2).contains(&line),
                    "{error} at {line}:{column}"
                );
                assert!((1..=200).contains(&column), "{error} at {line}:{column}");
            }
        }
    };
    for (offset, _) in VALID.char_indices() {
        // Truncate the text, delete one character, or insert one.
        check(&VALID[..offset]);
        check(&format!("{}{}", &VALID[..offset], &VALID[offset + 1..]));
        for inserted in ["\"", "[", "{", "=", "\0", "ß", "\n"] {
            check(&format!(
                "{}{inserted}{}",
                &VALID[..offset],
                &VALID[offset..]
            ));
        }
    }
}
