//! Tests `do.command` and `--step-command`.

use std::fs;
use std::path::Path;

use results::run::{CommandRun, CommandStatus, StepStatus};
use results::{Micros, RunResult, Verdict};

use super::program::{ENROLLED, TestDir, small_scenario};

const DEPLOY: &str = "at = '1s', do.command = 'deploy'";
const RECOVERS: &str = "recovery = { after = 'deploy.end', within = '2s' }";

fn scenario(duration: &str, steps: &[&str], expectations: &[&str]) -> TestDir {
    let list = |items: &[&str]| format!("[{{ {} }}]", items.join(" }, { "));
    let lists = format!(
        "timeline = {}\nexpect = {}",
        list(steps),
        list(expectations)
    );
    let text = small_scenario("");
    let text = text.replace(
        "duration = \"2s\"",
        &format!("duration = '{duration}'\n{lists}"),
    );
    TestDir::with_scenario(&text)
}

fn command(result: &RunResult) -> &CommandRun {
    CommandRun::all_in(&result.timeline).next().unwrap()
}

fn assert_has_ended(dir: &TestDir, pid_file: &str) {
    let pid = fs::read_to_string(dir.path(pid_file)).unwrap();
    let status = fs::read_to_string(Path::new("/proc").join(pid.trim()).join("status"));
    assert!(
        status.is_err() || status.unwrap().contains("zombie"),
        "{pid_file}"
    );
}

#[test]
fn expectations_and_later_steps_count_from_the_end_0() {
    let steps = [
        DEPLOY,
        "at = 'deploy.end + 1s', do.inject = { name = 'late', fault = 503, times = 1 }",
    ];
    let expectations = [
        RECOVERS,
        "count = { outcome = 'error', at_most = 0, from = 'deploy.start', to = 'deploy.end' }",
        "count = { outcome = 503, exactly = 5, from = 'deploy.end' }",
        "count = { outcome = 'error', exactly = 5, from = 'deploy.start' }",
        "each_agent = { after = 'deploy.end', then = 'sync', within = '2s' }",
    ];
    for shards in ["1", "2"] {
        let dir = scenario("9s", &steps, &expectations);
        let output = dir.run(&[
            "--step-command",
            "deploy=sleep 2; echo done",
            "--shards",
            shards,
        ]);
        output.assert_verdict(0, "PASS");

        let result = dir.result();
        let command = command(&result);
        assert_eq!(command.status, CommandStatus::Exited(0));
        assert_eq!(command.output, ["done"]);
        let end = Micros::from(command.end().unwrap());
        assert!(end > Micros::from_seconds(3), "{command:?}");
        let StepStatus::Done(late) = &result.timeline[1].became else {
            panic!("{:?}", result.timeline)
        };
        assert!(late.at >= end + Micros::from_seconds(1), "{late:?}");
        // The name of a test case does not depend on how long the command took.
        let name = &result.expectations[0].text;
        assert_eq!(name, "after `deploy.end`, all agents recover within 2 s");
        assert!(
            result.expectations[0]
                .place
                .starts_with(&end.format_elapsed())
        );
        let report = fs::read_to_string(dir.path("out/report.html")).unwrap();
        assert!(report.contains("exit code 0") && report.contains("<pre>done</pre>"));
    }
}

#[test]
fn range_that_ends_with_the_command_keeps_its_earlier_failures_1() {
    let fault = "at = '2s', do.inject = { name = 'early', fault = 503, times = 1 }";
    let limit =
        "count = { outcome = 'error', at_most = 0, from = 'deploy.start', to = 'deploy.end' }";
    let dir = scenario("7s", &[DEPLOY, fault], &[limit]);
    dir.run(&["--step-command", "deploy=sleep 3"])
        .assert_verdict(1, "FAIL");
    let failed = &dir.result().expectations[0];
    assert_eq!(failed.figure, Some(results::Quantity::Count(5)));
    assert_eq!(failed.broke.as_ref().unwrap().agents().len(), 5);
}

#[test]
fn failed_command_prevents_a_pass_and_its_output_is_redacted_5() {
    let dir = scenario("3s", &[DEPLOY], &[ENROLLED]);
    let line =
        "deploy=DB_PASSWORD=canary-hunter22; echo \"cannot log in: $DB_PASSWORD\" >&2; exit 3";
    let output = dir.run(&["--step-command", line]);
    let last = output.assert_verdict(5, "NO_DATA");
    let expected =
        "command `deploy` failed (exit code 3); its last output: cannot log in: [redacted]";
    assert!(last.contains(expected), "{last}");
    for file in ["out/result.json", "out/report.html", "out/junit.xml"] {
        let text = fs::read_to_string(dir.path(file)).unwrap();
        assert!(!text.contains("canary-hunter22"), "{file}");
    }
}

#[test]
fn long_command_and_its_children_stop_with_the_run_0() {
    let dir = scenario("3s", &[DEPLOY], &[ENROLLED]);
    let line = "deploy=setsid sleep 600 & echo $! > detached; sleep 600 & echo $! > child; wait";
    dir.run(&["--step-command", line]).assert_verdict(0, "PASS");
    assert_eq!(command(&dir.result()).status, CommandStatus::Stopped);
    assert_has_ended(&dir, "child");
    assert_has_ended(&dir, "detached");
}

#[test]
fn what_a_command_has_started_lasts_until_the_run_ends_0() {
    let check = "at = 'deploy.end + 1s', do.command = 'check'";
    let dir = scenario("6s", &[DEPLOY, check], &[ENROLLED]);
    let deploy = "deploy=sleep 600 & echo $! > child";
    let output = dir.run(&[
        "--step-command",
        deploy,
        "--step-command",
        "check=kill -0 $(cat child)",
    ]);
    output.assert_verdict(0, "PASS");
    assert_has_ended(&dir, "child");
}

#[test]
fn interrupt_stops_the_command_130() {
    let dir = scenario("10m", &[DEPLOY], &[ENROLLED]);
    let mut process = dir.start(&["--step-command", "deploy=echo $$ > shell; exec sleep 600"]);
    process.wait_for_line(" 5/5 enrolled");
    process.signal("-INT");
    process.wait().assert_verdict(130, "ABORTED");
    assert_has_ended(&dir, "shell");
}

#[test]
fn command_whose_end_is_needed_must_finish_5() {
    let dir = scenario("4s", &[DEPLOY], &[RECOVERS]);
    let output = dir.run(&["--step-command", "deploy=sleep 600"]);
    let last = output.assert_verdict(5, "NO_DATA");
    assert!(last.contains("command `deploy` never finished"), "{last}");
}

#[test]
fn recovery_that_the_run_cuts_short_does_not_fail_5() {
    let outage = "at = '1s', do.inject = { name = 'down', fault = 503 }";
    let recovers = "recovery = { after = 'deploy.end', within = '4s' }";
    let dir = scenario("6s", &[DEPLOY, outage], &[recovers]);
    dir.run(&["--step-command", "deploy=sleep 2"])
        .assert_verdict(5, "NO_DATA");
}

#[test]
fn missing_or_malformed_command_is_an_error_before_the_run_2() {
    let dir = scenario("3s", &[DEPLOY], &[ENROLLED]);
    for (options, message) in [
        (&[][..], "supply it with --step-command 'deploy=COMMAND'"),
        (
            &["--step-command", "delpoy=true"],
            "--step-command 'deploy=COMMAND'",
        ),
        (&["--step-command", "./deploy.sh"], "expected NAME=COMMAND"),
        (
            &["--step-command", "deploy= "],
            "the command for `deploy` is empty",
        ),
        (
            &["--step-command=deploy=a", "--step-command=deploy=b"],
            "is given twice",
        ),
    ] {
        dir.run(options).assert_usage_error(&[message]);
    }
}

#[test]
fn simulation_skips_the_step_and_never_passes_5() {
    let dir = scenario("9s", &[DEPLOY], &[RECOVERS]);
    let output = dir.call(&["sim", "s.toml", "--out", "out"]);
    let last = output.assert_verdict(5, "NO_DATA");
    assert!(last.contains("a simulation cannot run a command"), "{last}");
    assert_eq!(dir.result().expectations[0].verdict, Verdict::Skipped);
}

#[test]
fn times_that_a_run_cannot_move_are_errors_2() {
    let unknown = "the end of `deploy` is not known in advance";
    for (step, expected, message) in [
        (
            "",
            "count = { at_least = 1, to = 'deploy.end - 1s' }",
            unknown,
        ),
        (
            "",
            "metric = { name = 'up', at_least = 1, from = 'deploy.end' }",
            unknown,
        ),
        (
            "at = '2s', do.command = 'deploy'",
            ENROLLED,
            "another step or fault is named `deploy`",
        ),
        (
            "at = 'deploy.end', repeat.every = '1s', do = 'clear_faults'",
            ENROLLED,
            "cannot have `once` or `repeat`",
        ),
        (
            "name = 'next', at = 'deploy.end', do = 'reset_portal'",
            "count = { at_least = 1, from = 'next.start' }",
            "because it waits for a command",
        ),
    ] {
        let steps: Vec<_> = [DEPLOY, step]
            .into_iter()
            .filter(|it| !it.is_empty())
            .collect();
        let dir = scenario("9m", &steps, &[expected]);
        dir.call(&["check", "s.toml"])
            .assert_usage_error(&[message]);
    }
}

#[test]
fn recorded_headers_are_columns_0() {
    let dir = scenario("2s", &["at = '1s', do = 'clear_faults'"], &[ENROLLED]);
    let text = fs::read_to_string(dir.path("s.toml")).unwrap();
    dir.write(
        "s.toml",
        format!("record_headers = ['Content-Type', 'status']\n{text}"),
    );
    dir.run(&["--requests"]).assert_verdict(0, "PASS");
    let rows = fs::read_to_string(dir.path("out/requests.csv")).unwrap();
    let mut rows = rows.lines();
    assert!(
        rows.next()
            .unwrap()
            .ends_with(",\"fault\",content-type,header_status")
    );
    assert!(rows.next().unwrap().ends_with(",\"application/json\",none"));
}
