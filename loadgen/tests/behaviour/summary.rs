//! The compact summary, as a terminal shows it.

use results::RunResult;
use results::diagnosis::Incident;
use results::traffic::Origin;

use crate::program::{ENROLLED, TestDir};

/// Both streams of a command, in their order.
fn screen(dir: &TestDir, arguments: &str) -> Vec<String> {
    let line = format!(
        "'{}' {arguments} --out out 2>&1",
        env!("CARGO_BIN_EXE_loadgen")
    );
    let output = dir
        .shell(&line)
        .env_remove("LOADGEN_SUMMARY")
        .output()
        .unwrap();
    String::from_utf8(output.stdout)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect()
}

fn with_fault(protocol: &str, fault: &str, expected: &str) -> TestDir {
    TestDir::with_scenario(&format!(
        "name = 's'\nduration = '15m'\npopulation = [{{ name = 'nodes', protocol = '{protocol}', count = 30 }}]\n\
         [[timeline]]\nat = '3m'\ndo.inject = {{ name = 'x', {fault}, lasts = '2m' }}\n[[expect]]\n{expected}\n"
    ))
}

fn words(lines: &[String]) -> String {
    lines
        .iter()
        .flat_map(|it| it.split_whitespace())
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn passing_steady_fits_one_screen() {
    let lines = screen(&TestDir::new(), "sim steady --agents 30");
    let table = lines
        .iter()
        .position(|it| it.starts_with("endpoint "))
        .unwrap();
    let summary = &lines[table..];
    assert!(
        summary.len() < 24 && summary.iter().all(|it| it.chars().count() <= 100),
        "{summary:#?}"
    );
    assert_eq!(
        summary.iter().filter(|it| it.starts_with("sync ")).count(),
        1
    );
    assert_eq!(
        summary[summary.len() - 3..],
        [
            "report: out/report.html",
            "result: out/result.json",
            "PASS 10 expectations passed"
        ]
    );
    let full = screen(&TestDir::new(), "sim steady --agents 30 --summary full");
    assert!(words(&full).contains("after the warm-up of 25 s: "));
}

#[test]
fn end_of_a_failure_names_the_expectation_time_and_error() {
    for (protocol, outcome, endpoint) in [
        ("pbx", "ok", "sync"),
        ("check-in", "not_modified", "check-in"),
    ] {
        let dir = with_fault(
            protocol,
            "fault.page = 502",
            &format!(
                "share = {{ endpoint = '{endpoint}', outcome = '{outcome}', at_least = 0.99 }}"
            ),
        );
        let lines = screen(&dir, "sim s.toml");
        let end = words(&lines[lines.len().saturating_sub(24)..]);
        let failed = dir.result().account.total().ended[protocol::outcome::Outcome::Status5xx];
        assert!(end.contains("agents 3 min"), "{end}");
        let row = format!("{endpoint} HTTP 502 {failed} of {failed} all 30 Caused by ");
        assert!(end.contains(&row), "{end}");
        assert!(end.contains("Caused by fault `x`. Each affected"), "{end}");
        let verdict = lines.last().unwrap();
        assert!(
            verdict.starts_with("FAIL only ")
                && verdict.contains(" (expected 99 %): HTTP 502 from 3 min")
                && verdict.contains(" (injected); worst: nodes-"),
            "{verdict}"
        );
    }
}

#[test]
fn titled_expectation_has_its_formula_only_in_the_details() {
    let dir = with_fault(
        "pbx",
        "fault.page = 502",
        "title = 'no twins'\nduplicate_identities.at_most = 0\n\
         [[expect]]\ntitle = 'few errors'\ncount = { outcome = 'other_5xx', at_most = 3 }",
    );
    let lines = screen(&dir, "sim s.toml");
    let errors = dir.result().account.total().ended[protocol::outcome::Outcome::Status5xx];
    let failure = format!(
        "fail  few errors: {errors} requests ended as `other_5xx` (expected at most 3; whole run)"
    );
    assert!(
        lines
            .iter()
            .any(|it| it == "pass  no twins: the fleet had 0 duplicate IDs (at most 0)")
            && lines.iter().any(|it| it.starts_with(&failure)),
        "{lines:#?}"
    );
    let text = "no twins [no agent has a duplicate identity]";
    assert!(words(&screen(&dir, "sim s.toml --summary full")).contains(text));
    let junit = std::fs::read_to_string(dir.path("out/junit.xml")).unwrap();
    assert!(junit.contains(&format!("name=\"{text}\"")), "{junit}");
}

#[test]
fn qualified_pass_is_marked_as_qualified() {
    let lines = screen(
        &with_fault("pbx", "fault.page = 502", ENROLLED),
        "sim s.toml",
    );
    let [.., first, second, verdict] = &lines[..] else {
        panic!("{lines:?}")
    };
    assert_eq!(verdict, "PASS 1 expectation passed, with 2 qualifications");
    assert!(
        first.starts_with("qualification: ")
            && first.ends_with(
                "sync requests failed (most often HTTP 502), all because of injected faults"
            ),
        "{first}"
    );
    assert!(
        second.starts_with("qualification: agents were failing"),
        "{second}"
    );
}

#[test]
fn every_request_is_counted_once_by_its_start() {
    for scenario in [
        "hostile-portal",
        "operations-under-faults",
        "manager-outage",
    ] {
        let dir = TestDir::new();
        screen(&dir, &format!("sim {scenario} --agents 30"));
        let text = std::fs::read(dir.path("out/result.json")).unwrap();
        let result = RunResult::read(&text).unwrap();
        let sent = &result.details.sent;
        let steps = sent.steps(results::Window {
            from: results::Micros::ZERO,
            until: results::Micros(u64::MAX),
        });
        let outcomes = sent.counts_by_outcome(&steps);
        for (index, step) in steps.iter().enumerate() {
            let count: u64 = outcomes.iter().map(|(_, counts)| counts[index]).sum();
            assert_eq!(
                count,
                result.series.started_during(*step),
                "{scenario} {step:?}"
            );
        }
    }
}

#[test]
fn progress_line_shows_hanging_requests_before_they_time_out() {
    let dir = TestDir::with_scenario(
        "name = 's'\nduration = '8s'\ngenerator.lateness_p99_at_most = '5s'\n\
         population = [{ name = 'nodes', count = 4, tempo = 0.02, node = { boot_time = '0s', task_cost = '1ms' } }]\n\
         timeline = [{ at = '1s', do.inject = { name = 'x', fault = 'pause', lasts = '6s' } }]\n\
         expect = [{ enrolled = { exactly = 'all' } }]",
    );
    let text = words(&screen(&dir, "run s.toml --shards 2"));
    assert!(text.contains("| 4 requests WAITING for up to "), "{text}");
    assert!(text.contains(" × slow response on "), "{text}");
}

#[test]
fn few_agents_are_named_in_the_order_in_which_they_failed() {
    let later = "[[timeline]]\nat = '8m'\ndo.inject = { name = 'y', fault.hang = 'before', when.node = 'nodes-2', lasts = '2m' }";
    let expected =
        format!("share = {{ endpoint = 'sync', outcome = 'ok', at_least = 1.0 }}\n{later}");
    let dir = with_fault("pbx", "fault.page = 502, when.node = 'nodes-9'", &expected);
    let lines = screen(&dir, "sim s.toml");
    let failure = lines.iter().find(|it| it.starts_with("fail ")).unwrap();
    assert!(failure.ends_with("by nodes-9, nodes-2"), "{failure}");
    let verdict = lines.last().unwrap();
    assert!(
        verdict.contains(": HTTP 502 on nodes-9 from ")
            && verdict.ends_with(", among other incidents; worst: nodes-9"),
        "{verdict}"
    );
}

/// The incidents of a simulation, in their order.
fn incidents(dir: &TestDir, arguments: &str) -> Vec<Incident> {
    screen(dir, arguments);
    let text = std::fs::read(dir.path("out/result.json")).unwrap();
    RunResult::read(&text).unwrap().details.incidents
}

#[test]
fn indirect_effects_of_the_scenario_are_labelled() {
    let storm = incidents(&TestDir::new(), "sim storm-426 --agents 30");
    assert!(storm[0].brief.contains("HTTP 426"), "{storm:#?}");
    assert!(storm.iter().any(|it| it.brief.contains("HTTP 404")));
    let clocks = incidents(&TestDir::new(), "sim clock-skew --agents 30");
    let cause = "the scenario's wrong node clocks";
    assert!(clocks.iter().any(|it| it.text.contains(cause)));
    for incident in storm.iter().chain(&clocks) {
        assert_eq!(incident.origin, Origin::Injected, "{incident:#?}");
    }
}

#[test]
fn fault_that_outlasts_the_run_is_not_a_failure_to_recover() {
    for probability in [0.05, 1.0] {
        let dir = TestDir::with_scenario(&format!(
            "name = 's'\nduration = '8m'\npopulation = [{{ name = 'nodes', count = 30 }}]\n\
             [[timeline]]\nat = '2m'\n\
             do.inject = {{ name = 'x', fault.page = 502, when.probability = {probability}, lasts = '20m' }}\n\
             [[expect]]\n{ENROLLED}\n"
        ));
        let text = &incidents(&dir, "sim s.toml")[0].text;
        assert!(text.ends_with("the fault was still active."), "{text}");
    }
}

#[test]
fn verdict_cites_no_incident_that_does_not_explain_it() {
    for expected in [
        "latency = { of = 'response', percentile = 99, at_most = '20ms' }",
        "share = { endpoint = 'sync', outcome = 'other_5xx', at_least = 0.9 }",
        "count = { endpoint = 'enroll', outcome = 'ok', at_most = 1 }",
    ] {
        let dir = with_fault("pbx", "fault.page = 502", expected);
        let verdict = screen(&dir, "sim s.toml").pop().unwrap();
        assert!(
            verdict.contains(" (expected ") && !verdict.contains("502"),
            "{verdict}"
        );
    }
}

#[test]
fn wrong_responses_show_in_progress_lines_incidents_and_the_first_chart() {
    let dir = TestDir::with_scenario(
        "name = 's'\nduration = '7s'\ngenerator.lateness_p99_at_most = '5s'\n\
         population = [{ name = 'nodes', count = 4, tempo = 0.02, node = { boot_time = '0s', task_cost = '1ms' } }]\n\
         portal.document = { release = '2026.11.1', agent_version = '1.4.0' }\n\
         timeline = [{ at = '2s', do.inject = { name = 'x', fault.document = 'stale', lasts = '2s' } }]\n\
         check = [{ name = 'etag', that = 'headers.etag is defined' }]\n\
         expect = [{ enrolled = { exactly = 'all' } }]",
    );
    let lines = screen(&dir, "run s.toml --shards 2");
    let text = words(&lines);
    assert!(text.contains(" STALE documents, "), "{text}");
    assert!(text.contains(" FAILED checks"), "{text}");
    let report = std::fs::read_to_string(dir.path("out/report.html")).unwrap();
    for name in [">stale document: ", "failed check", " UTC."] {
        assert!(report.contains(name), "{name}: {text}");
    }
    let verdict = lines.last().unwrap();
    assert!(
        verdict.contains(" responses passed check `etag` (expected all)"),
        "{verdict}"
    );
}

#[test]
fn incidents_of_the_previous_format_are_still_shown() {
    let dir = TestDir::new();
    let text = include_str!("../fixtures/result-aff4621.json");
    std::fs::write(dir.path("result.json"), text).unwrap();
    for command in [
        "view .",
        "report . --format html",
        "report . --format markdown",
    ] {
        let line = format!("'{}' {command}", env!("CARGO_BIN_EXE_loadgen"));
        let output = dir.shell(&line).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(
            text.contains("62 s to 88 s") && text.contains("All 5 syncs got HTTP 502."),
            "{command}: {text}"
        );
    }
}

#[test]
fn result_of_0_6_is_shown_with_its_incident_and_its_reactions() {
    let dir = TestDir::new();
    dir.write(
        "result.json",
        include_str!("../fixtures/result-542f69a.json"),
    );
    for command in [
        &["view", "."][..],
        &["report", ".", "--format=html"],
        &["report", ".", "--format=markdown"],
    ] {
        let output = dir.call(command);
        for part in ["HTTP 502", "2 of 2", "99.9 %"] {
            assert!(output.stdout.contains(part), "{part}: {output:#?}");
        }
    }
}
