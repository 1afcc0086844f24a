//! Tests of repeated steps, relative times, `population` in steps, and errors in large or pasted
//! files.

#![expect(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the calling test"
)]

use std::time::Duration;

use scenario::RunSpec;
use scenario::expect::Expected;
use scenario::timeline::Action;
use scenario::{Scenario, ValidationErrors};

fn text(steps: &str, expect: &str) -> String {
    format!(
        r#"name = "s"
duration = "30m"
population = [{{ name = "core", count = 90 }}, {{ name = "edge", count = 10 }}, {{ name = "hosts", count = 5, protocol = "{}" }}]
timeline = [{steps}]
expect = [{{ {expect} }}]
"#,
        results::population::Protocol::CheckIn
    )
}

fn parse(steps: &str, overrides: RunSpec) -> Result<Scenario, ValidationErrors> {
    Scenario::parse_with(
        "s.toml",
        &text(steps, "enrolled = { at_least = 1 }"),
        overrides,
    )
}

fn times(steps: &str, overrides: RunSpec) -> Vec<u64> {
    let timeline = parse(steps, overrides).unwrap().timeline;
    timeline.iter().map(|step| step.at.as_secs()).collect()
}

/// A step that injects the fault `name`. `keys` and `rule` are further keys of the step and of its
/// rule.
fn fault(name: &str, keys: &str, rule: &str) -> String {
    format!(r#"{{ {keys}, do.inject = {{ name = "{name}", fault.reset = "before", {rule} }} }},"#)
}

fn crash(keys: &str) -> String {
    format!(r#"{{ {keys}, do.crash = {{ share = 0.1, lasts = "5s" }} }},"#)
}

#[test]
fn repeat_ends_by_count_by_time_or_with_the_run() {
    let rows: [(&str, &[u64]); 4] = [
        (r#"every = "30s", times = 3"#, &[60, 90, 120]),
        (r#"every = "30s", until = "2m""#, &[60, 90]),
        (r#"every = "30s", until = "c.start + 61s""#, &[60, 90, 120]),
        (r#"every = "10m""#, &[60, 660, 1260]),
    ];
    for (repeat, expected) in rows {
        let step = crash(&format!(
            r#"name = "c", at = "1m", repeat = {{ {repeat} }}"#
        ));
        assert_eq!(times(&step, RunSpec::default()), expected, "{repeat}");
    }
    let shorter = RunSpec {
        duration: Some("11m".to_owned()),
        ..RunSpec::default()
    };
    assert_eq!(
        times(&crash(r#"at = "1m", repeat.every = "5m""#), shorter),
        [60, 360]
    );
}

#[test]
fn end_of_a_fault_is_its_expiry_or_its_removal() {
    let at = r#"at = "1m""#;
    let clear = r#"{ at = "15m", do.clear = "a" },"#;
    let rows = [
        (fault("a", at, r#"lasts = "2m""#), 180),
        (fault("a", at, ""), 660),
        (fault("a", at, "") + clear, 900),
        (fault("a", at, r#"lasts = "20m""#) + clear, 900),
        (fault("a", at, r#"lasts = "2m""#) + clear, 180),
        (
            fault("a", at, r#"lasts = "until_cleared""#)
                + r#"{ at = "a.start + 1m", do = "clear_faults" },"#,
            120,
        ),
        (
            fault("a", at, "") + r#"{ at = "3m", do = "reset_portal" },"#,
            180,
        ),
        (
            fault("a", at, r#"lasts = "2m""#) + r#"{ at = "a.end + 1m", do = "clear_faults" },"#,
            180,
        ),
        (
            fault("a", at, "")
                + &fault("b", at, r#"lasts = "19m""#)
                + r#"{ at = "b.end", do.clear = "a" },"#,
            1200,
        ),
        (
            fault(
                "a",
                r#"at = "1m", repeat = { every = "30s", times = 3 }"#,
                r#"lasts = "10s""#,
            ),
            130,
        ),
        (crash(r#"name = "a", at = "1m""#), 65),
    ];
    for (steps, end) in rows {
        let steps = format!(r#"{{ at = "a.end - 1s", do.revoke.share = 0.1 }}, {steps}"#);
        let text = text(&steps, r#"recovery = { after = "a.end", within = "1m" }"#);
        let scenario = Scenario::parse("s.toml", &text).unwrap();
        let revoke = scenario
            .timeline
            .iter()
            .find(|it| matches!(it.action, Action::Revoke { .. }));
        assert_eq!(revoke.unwrap().at.as_secs(), end - 1, "{steps}");
        assert_eq!(
            scenario.recoveries(),
            [results::Micros::from_seconds(end)].into(),
            "{steps}"
        );
    }
}

#[test]
fn windows_and_warm_up_can_be_relative_and_match_the_schema() {
    let steps = fault(
        "426-storm",
        r#"at = "1m", repeat = { every = "1m", times = 1 }"#,
        r#"lasts = "30s", when = { after = "5s", population = "edge" }"#,
    );
    let count = r#"count = { outcome = "ok", at_least = 1, from = "426-storm.start", to = "426-storm.end+1.5m" }"#;
    let text = format!("warm_up = \"426-storm.start-10s\"\n{}", text(&steps, count));
    let scenario = Scenario::parse("s.toml", &text).unwrap();
    assert_eq!(scenario.warm_up.as_secs(), 55);
    let seconds = |seconds| Some(Duration::from_secs(seconds));
    assert!(matches!(
        scenario.expect[0].expected,
        Expected::Count { during, .. } if (during.from, during.to) == (seconds(65), seconds(180))
    ));
    let json: serde_json::Value = toml::from_str(&text).unwrap();
    assert!(jsonschema::is_valid(&scenario::schema(), &json));
}

#[test]
fn population_limits_faults_crashes_and_revocations() {
    let steps = fault("a", r#"at = "1s""#, r#"when.population = "edge""#)
        + r#"{ at = "2s", do.inject = { name = "b", fault = "api_down", when.population = "edge" } },
             { at = "3s", do.crash = { share = 0.5, population = "edge" } },
             { at = "4s", do.revoke = { share = 0.5, population = "core" } }"#;
    let scenario = parse(&steps, RunSpec::default()).unwrap();
    let rules = scenario.fault_rules();
    let rules: Vec<_> = rules
        .into_iter()
        .map(|it| it.resolve_population())
        .collect();
    let when = |name: &str| {
        &rules
            .iter()
            .find(|it| it.rule.name == name)
            .unwrap()
            .rule
            .when
    };
    let nodes = when("a").node.as_ref().unwrap();
    assert!(nodes.matches("edge-10") && !nodes.matches("core-1") && !nodes.matches("edge-2-1"));
    assert!(when("b").cluster.as_ref().unwrap().matches("clu_edge-1"));
    let describe = |index: usize| scenario.timeline[index].text_in(&scenario.populations);
    assert!(describe(2).ends_with("of the nodes of `edge` lose power briefly"));
    assert!(describe(3).ends_with("of the agents of `core` are revoked"));

    let few = RunSpec {
        agents: Some(4),
        ..RunSpec::default()
    };
    let errors = parse(&steps, few).unwrap_err().to_string();
    assert!(
        errors.contains("crash.share: selects no agent out of 1"),
        "{errors}"
    );
}

#[test]
fn times_count_back_from_the_end_of_the_run() {
    let seconds = |steps: &str, duration: &str| {
        let overrides = RunSpec {
            duration: Some(duration.to_owned()),
            ..RunSpec::default()
        };
        let timeline = parse(steps, overrides).unwrap().timeline;
        Vec::from_iter(timeline.iter().map(|step| step.at.as_secs()))
    };

    let repeated = crash(r#"at = "1m", repeat = { every = "2m", until = "end - 3m" }"#);
    assert_eq!(seconds(&repeated, "4m1s"), [60]);
    assert_eq!(seconds(&repeated, "8m"), [60, 180]);
    assert_eq!(seconds(&repeated, "8m1s"), [60, 180, 300]);
    assert_eq!(seconds(&crash(r#"at = "end-1.5m""#), "1h"), [3510]);

    let named = crash(r#"name = "end", at = "1m""#)
        + &crash(r#"name = "end-5m", at = "end.start + 1m""#)
        + &crash(r#"at = "end-5m.start + 1m""#);
    assert_eq!(seconds(&named, "1h"), [60, 120, 180]);
}

#[test]
fn each_invalid_time_gets_one_error() {
    let at = r#"at = "1m""#;
    let once = r#"once.agents = { state = "healthy", share = 1 }"#;
    let after_a = crash(r#"at = "a.end""#);
    let rows = [
        (
            fault("outage", at, "") + &crash(r#"at = "outgae.end""#),
            "no step or fault `outgae`; did you mean `outage`?",
        ),
        (crash(r#"at = "a.ends""#), "`a.ends` is not a time"),
        (crash(r#"at = "a.end 5s""#), "expected + or -"),
        (
            crash(r#"at = "end + 5s""#),
            "it is after the end of the run",
        ),
        (crash(r#"at = "end""#), "is not before the end of the run"),
        (
            crash(r#"at = "end - 31m""#),
            "1m before the start of the run",
        ),
        (crash(r#"at = "-5m""#), r#""end - 5m" to count back"#),
        (crash(r#"at = "ending""#), "`ending` is not a time"),
        (
            crash(r#"at = "25m", repeat = { every = "1m", until = "end - 5m" }"#),
            "a run of 30m leaves no time between the step's first time, 25m, and the last 5m",
        ),
        (
            crash(r#"name = "a", at = "b.end""#)
                + &crash(r#"name = "b", at = "a.start""#)
                + &after_a,
            "depends on itself: `a` -> `b` -> `a`",
        ),
        (
            fault("a", at, "") + r#"{ at = "a.end + 1s", do.clear = "a" }"#,
            "the step that clears it depends on that end",
        ),
        (
            fault("a", once, "") + &after_a,
            "the time of `a` is not known in advance",
        ),
        (
            fault("a", at, r#"lasts = "until_cleared""#) + &after_a,
            "no later step clears it",
        ),
        (
            fault("a", at, "") + &after_a + &format!(r#"{{ {once}, do.clear = "a" }}"#),
            "a step with `once` may clear it",
        ),
        (
            format!(r#"{{ name = "a", {at}, do.set_site = {{}} }}, {after_a}"#),
            "depends on the agents",
        ),
        (
            fault("a", at, "") + &crash(r#"at = "a.start - 2m""#),
            "is 1m before the start of the run",
        ),
        (
            fault("a", at, "") + &crash(r#"at = "a.end + 20m""#),
            "31m is not before the end of the run",
        ),
        (
            fault("a", at, "") + &crash(r#"name = "a", at = "1s""#),
            "another step or fault is named `a`",
        ),
        (
            crash(r#"at = "0s", repeat.every = "1us""#),
            "expands to 1800000000 steps",
        ),
        (
            crash(r#"at = "0s", repeat = { every = "10m", times = 4 }"#),
            "the last repetition at 30m is not before",
        ),
        (
            crash(r#"at = "1m", repeat = { every = "1s", until = "1m" }"#),
            "1m is not after the step's first time",
        ),
        (
            crash(r#"at = "0s", repeat = { every = "1s", times = 2, until = "1m" }"#),
            "both `times` and `until`",
        ),
        (
            crash(&format!(r#"{once}, repeat.every = "1m""#)),
            "cannot be combined with `once`",
        ),
        (
            fault("a", r#"at = "1m", repeat.every = "1m""#, r#"lasts = "2m""#),
            "`every` must be longer",
        ),
        (
            fault("a", at, r#"when.population = "egde""#),
            "no population `egde`; did you mean `edge`?",
        ),
        (
            fault("a", at, r#"when = { population = "edge", node = "x" }"#),
            "names nodes twice",
        ),
        (
            format!(
                r#"{{ {at}, do.inject = {{ name = "a", fault = "refuse", when.population = "edge" }} }}"#
            ),
            "does not apply to `refuse`",
        ),
        (
            format!(r#"{{ {at}, do.revoke = {{ share = 1, population = "hosts" }} }}"#),
            "applies to `pbx` agents, but `hosts`",
        ),
        (
            format!(r#"{{ {at}, do.set_site.population = "core" }}"#),
            "the step applies to `check-in` agents, but `core` has `pbx` agents",
        ),
        (
            format!(
                r#"{{ {at}, do.restart_portal = {{ with_data = true, population = "hosts" }} }}"#
            ),
            "can select a population",
        ),
    ];
    for (steps, expected) in rows {
        let errors = parse(&steps, RunSpec::default()).unwrap_err();
        assert!(
            errors.len() == 1 && errors.to_string().contains(expected),
            "{steps}\n{errors}"
        );
    }
}

#[test]
fn errors_name_invisible_characters() {
    let valid = text(
        &fault("a", r#"at = "1m""#, r#"when.node = "edge-1""#),
        "enrolled = { at_least = 1 }",
    );
    for (character, name) in [
        ('\u{a0}', "U+00A0 (no-break space)"),
        ('\u{200b}', "U+200B (zero-width space)"),
    ] {
        for before in [
            "duration",
            "duration =",
            "\"30m\"",
            "\"30m",
            "\"core",
            "\"1m",
            "edge-1",
        ] {
            let text = valid.replacen(before, &format!("{before}{character}"), 1);
            let errors = Scenario::parse("s.toml", &text).unwrap_err().to_string();
            assert!(errors.contains(name), "{before}: {errors}");
        }
    }
    let errors = Scenario::parse("s.toml", "\u{feff}name = ")
        .unwrap_err()
        .to_string();
    assert!(!errors.contains("invisible"), "{errors}");
}

#[test]
fn every_error_of_a_long_line_has_its_column() {
    let keys: String = (0..50_000)
        .map(|number| format!("k{number:05}=1,"))
        .collect();
    let text = format!(
        "portal={{{keys}}}\n{}",
        text("", "enrolled = { at_least = 1 }")
    );
    let errors = Scenario::parse("s.toml", &text).unwrap_err();
    assert_eq!(errors.len(), 50_000);
    let last = scenario::SourceLocation::File {
        line: 1,
        column: 9 * 50_000,
    };
    assert_eq!(errors.iter().last().unwrap().place, last);
}
