//! Tests of panics during a live run.

use std::collections::BTreeMap;
use std::time::Duration;

use results::Exit;

use super::*;

fn prepare_small_run(duration: &str) -> PreparedRun {
    let text = format!(
        r#"
        name = "small"
        duration = "{duration}"
        referees = []
        generator = {{ lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }}
        population = [{{ name = "nodes", count = 2, tempo = 0.01, node = {{ boot_time = "0s" }} }}]
        expect = [{{ enrolled = {{ exactly = "all" }} }}]
        "#
    );
    let options = Options {
        portal: None,
        owns_target: false,
        reach_within: Duration::from_secs(60),
        step_commands: crate::setup::step_commands::StepCommands::default(),
        versions: BTreeMap::new(),
        commit: None,
        shards: None,
    };
    let scenario = Scenario::parse("small.toml", &text).expect("the test scenario is valid");
    prepare_run(scenario, options, &ExternalOptions::default()).expect("the test scenario is valid")
}

#[test]
fn panic_in_a_detached_task_is_named_and_affects_only_its_own_run() {
    let broken = prepare_small_run("3s");
    let healthy = prepare_small_run("3s");
    drop(broken.runtime.spawn(async { panic!("planted") }));
    let broken = broken.start().unwrap();
    let healthy = healthy.start().unwrap();
    assert!(std::panic::catch_unwind(|| panic!("in the caller")).is_err());

    let (result, decision) = broken.wait_for_result();
    assert_eq!(decision.exit, Exit::Overloaded, "{decision:?}");
    let expected = format!("its thread `agents` panicked at {}:", file!());
    assert!(decision.reason.contains(&expected), "{decision:?}");
    let stored = RunResult::read(result.to_text().as_bytes()).unwrap();
    assert_eq!(stored.details.panics.len(), 1);
    assert_eq!(stored.details.panics[0].message, "planted");

    let (_, decision) = healthy.wait_for_result();
    assert_eq!(decision.exit, Exit::Passed, "{decision:?}");
}

#[test]
fn panic_in_a_blocking_task_ends_a_run_that_aborts_on_failure() {
    let prepared = prepare_small_run("10m").abort_on_failure();
    drop(prepared.runtime.spawn_blocking(|| panic!("planted")));
    let (result, decision) = prepared.start().unwrap().wait_for_result();
    assert_eq!(decision.exit, Exit::Overloaded, "{decision:?}");
    assert!(result.stopped.is_some());
}
