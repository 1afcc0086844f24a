//! Tests of timeline steps that wait for a slow control adapter.

use std::fs;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, OnceLock};

use results::run::StepStatus;
use results::{Micros, RunResult};

use super::portal::{Portal, Proxy, ProxyAction, address};
use super::program::{ENROLLED, RunningProcess, TestDir, small_scenario};

const AGENTS: u64 = 20;
/// The calls that a shard has in flight.
const CONCURRENCY: u64 = 8;
const STEPS: &str = r#"
[[timeline]]
at = "1s"
do.operation = { kind = "snapshot.save", params = { name = "nightly" } }
[[timeline]]
at = "2s"
do = "clear_faults"
"#;

/// A run whose adapter holds back each call that queues an operation, until it is released.
struct SlowRun {
    process: RunningProcess,
    dir: TestDir,
    held_calls: Receiver<()>,
    released: Arc<OnceLock<()>>,
    _portal: Portal,
}

impl SlowRun {
    fn start(duration: &str, expected: &str, options: &[&str]) -> Self {
        let scenario = small_scenario(&format!("{STEPS}[[expect]]\n{expected}\n"))
            .replacen("\"2s\"", &format!("\"{duration}\""), 1)
            .replace("count = 5", &format!("count = {AGENTS}"));
        let dir = TestDir::with_scenario(&scenario);
        let portal = Portal::plain();
        let released = Arc::new(OnceLock::new());
        let gate = Arc::clone(&released);
        let (sender, held_calls) = channel();
        let adapter = Proxy::start(address(&portal.running.lab_url), move |_, request| {
            if request.endpoint() == "operations" {
                let _ = sender.send(());
                gate.wait();
            }
            ProxyAction::Forward
        });
        let control = format!("{}/_lab/v1", adapter.url);
        let target = [
            "--portal",
            &portal.running.agents_url,
            "--control",
            &control,
        ];
        Self {
            process: dir.start(&[&target, options].concat()),
            dir,
            held_calls,
            released,
            _portal: portal,
        }
    }
}

fn read_result(dir: &TestDir) -> RunResult {
    RunResult::read(&fs::read(dir.path("out/result.json")).unwrap()).unwrap()
}

/// The number of targets that the first step reached.
fn queued(result: &RunResult) -> u64 {
    let StepStatus::Done(outcome) = &result.timeline[0].became else {
        panic!("{:?}", result.timeline)
    };
    assert_eq!(outcome.meant, AGENTS);
    outcome.meant - outcome.refused
}

#[test]
fn progress_continues_during_a_slow_step_and_later_steps_wait_0() {
    let mut run = SlowRun::start("12s", ENROLLED, &["--shards", "2"]);
    run.process.wait_for_line(" of 12 s: 20/20 enrolled");
    run.released.set(()).unwrap();
    run.process.wait().assert_verdict(0, "PASS");
    let result = read_result(&run.dir);
    assert_eq!(queued(&result), AGENTS);
    assert!(result.details.cancelled_steps.is_empty());
    let [first, second] = result.details.step_spans[..] else {
        panic!("{:?}", result.details.step_spans)
    };
    let line_at = Micros::from_seconds(5);
    assert!(first.from < line_at && line_at <= first.until, "{first:?}");
    assert!(first.until <= second.from, "{first:?} {second:?}");
}

#[test]
fn interrupt_queues_no_further_operation_130() {
    let mut run = SlowRun::start("10m", ENROLLED, &[]);
    run.process.wait_for_line(": 20/20 enrolled");
    run.process.signal("-INT");
    run.process.wait_for_line("interrupted: waiting");
    run.released.set(()).unwrap();
    run.process.wait().assert_verdict(130, "ABORTED");
    assert_eq!(run.held_calls.try_iter().count() as u64, CONCURRENCY);
    let result = read_result(&run.dir);
    assert_eq!(queued(&result), CONCURRENCY);
    assert_eq!(result.timeline[1].became, StepStatus::ToCome);
    assert_eq!(result.details.cancelled_steps, [0, 1].into());
}

#[test]
fn step_that_outlasts_the_run_prevents_a_pass_5() {
    let run = SlowRun::start("4s", ENROLLED, &[]);
    let output = run.process.wait();
    let last = output.assert_verdict(5, "NO_DATA");
    assert!(
        last.contains("the run ended before a timeline step had finished"),
        "{last}"
    );
    assert_eq!(run.held_calls.try_iter().count() as u64, CONCURRENCY);
    let result = read_result(&run.dir);
    assert_eq!(queued(&result), 0);
    let timeline = format!("{:?}", result.timeline);
    assert!(
        timeline.contains("the call may have taken effect"),
        "{timeline}"
    );
    assert!(timeline.contains("not sent"), "{timeline}");
}

#[test]
fn abort_on_failure_cancels_a_slow_step_1() {
    let impossible = r#"count = { endpoint = "sync", outcome = "ok", exactly = 1 }"#;
    let run = SlowRun::start("10m", impossible, &["--abort-on-failure"]);
    let output = run.process.wait();
    let last = output.assert_verdict(1, "FAIL");
    assert!(last.contains("stopped early: --abort-on-failure"), "{last}");
    assert_eq!(run.held_calls.try_iter().count() as u64, CONCURRENCY);
    assert_eq!(read_result(&run.dir).details.cancelled_steps, [0, 1].into());
}

#[test]
fn candidate_whose_steps_never_finish_is_a_regression_1() {
    let saved = r#"operations = { kind = "snapshot.save", state = "succeeded", at_least = 1 }"#;
    let healthy = SlowRun::start("6s", saved, &[]);
    healthy.released.set(()).unwrap();
    healthy.process.wait().assert_verdict(0, "PASS");
    let slow = SlowRun::start("6s", saved, &[]);
    slow.process.wait().assert_verdict(5, "NO_DATA");
    let slow_result = slow.dir.path("out");
    let slow_result = slow_result.to_str().unwrap();

    // No response time exceeds this threshold.
    let compare = |files: &[&str]| {
        healthy
            .dir
            .call(&[&["compare", "--threshold=1000000"], files].concat())
    };
    let output = compare(&["out", slow_result]);
    let last = output.assert_verdict(1, "FAIL");
    assert!(
        last.contains("2 timeline steps finished in the baseline, but not in the candidate"),
        "{last}"
    );
    compare(&[slow_result, "out"]).assert_verdict(0, "PASS");
}
