//! The compact summary, as a terminal shows it.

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
    Vec::from_iter(lines.iter().flat_map(|it| it.split_whitespace())).join(" ")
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
            "PASS 9 expectations passed"
        ]
    );
    let full = screen(&TestDir::new(), "sim steady --agents 30 --summary full");
    assert!(words(&full).contains("after the warm-up of 25 s: "));
}

#[test]
fn end_of_a_failure_says_what_failed_when_and_with_which_error() {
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
        let failed = dir.result().account.total().ended[record::Outcome::Status5xx];
        assert!(end.contains("were sent: 3 min"), "{end}");
        assert!(
            end.contains(&format!(
                "All {failed} {endpoint}s got HTTP 502. Injected by fault `x`. Every affected agent had"
            )),
            "{end}"
        );
        let verdict = lines.last().unwrap();
        assert!(
            verdict.starts_with("FAIL at least 99 %") && !verdict.contains("nodes-"),
            "{verdict}"
        );
    }
}

#[test]
fn qualified_pass_says_that_it_is_one() {
    let lines = screen(
        &with_fault("pbx", "fault.page = 502", ENROLLED),
        "sim s.toml",
    );
    let [.., first, second, verdict] = &lines[..] else {
        panic!("{lines:?}")
    };
    assert_eq!(verdict, "PASS 1 expectation passed, with 2 qualifications");
    assert!(
        first.starts_with("qualification: ") && first.contains("sync requests failed"),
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
        let result = record::internal::RunResult::read(&text).unwrap();
        let sent = &result.details.sent;
        let steps = sent.steps(record::micros::Window {
            from: record::Micros::ZERO,
            until: record::Micros(u64::MAX),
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
    assert!(text.contains("Injected by fault `x`."), "{text}");
}

#[test]
fn few_agents_are_named_in_the_order_in_which_they_failed() {
    let later = "[[timeline]]\nat = '8m'\ndo.inject = { name = 'y', fault.hang = 'before', when.node = 'nodes-2', lasts = '2m' }";
    let expected =
        format!("share = {{ endpoint = 'sync', outcome = 'ok', at_least = 1.0 }}\n{later}");
    let dir = with_fault("pbx", "fault.page = 502, when.node = 'nodes-9'", &expected);
    let verdict = screen(&dir, "sim s.toml").pop().unwrap();
    assert!(verdict.ends_with("by nodes-9, nodes-2"), "{verdict}");
}
