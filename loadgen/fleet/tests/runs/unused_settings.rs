//! A setting either changes the run or prevents a PASS. This is the counterpart of `worse_faults`
//! for settings.
//!
//! Give each new scenario setting an example here.

use std::collections::BTreeSet;

use protocol::pbx::operation::Step;
use results::Exit;
use results::run::Unavailable;
use scenario::RunSpec;
use scenario::{PortalKind, Scenario};

use super::worse_faults::simulate;

/// Examples for each key of a population, with large and small values.
const POPULATION: &[(&str, &[&str])] = &[
    ("arrival", &[".ramp.over = '1m'"]),
    ("servers_per_cluster", &[" = 2"]),
    ("tempo", &[" = 0.5"]),
    ("wrong_images", &[" = 0.1", " = 1"]),
    ("wrong_keys", &[" = 0.1", " = 1"]),
    ("node.boot_time", &[" = '1s'"]),
    ("node.clock_drift_ppm", &[" = 100000"]),
    ("node.clock_offset_ms", &[" = 600000"]),
    ("node.crash_share", &[" = 0.1", " = 1"]),
    ("node.failure_share", &[".generate = 0.0001"]),
    ("node.step_cost", &[".generate = '1m'"]),
    ("node.task_cost", &[" = '3s'"]),
];

/// Examples for each key of `portal`.
const PORTAL: &[(&str, &[&str])] = &[
    (
        "document",
        &[" = { release = '2026.11.1', agent_version = '1.4.0' }"],
    ),
    ("site", &[".broken = true"]),
    ("profile", &[" = 'storm'"]),
];

/// These describe the fleet or what the portal accepts, so that a correct agent need not notice
/// them.
const DESCRIPTIVE: [&str; 8] = [
    // Only a live run has a client. `loadgen/tests/behaviour/go_client.rs` tests the note in
    // virtual time.
    "client",
    "name",
    "count",
    "protocol",
    "labels",
    "node",
    "chance",
    "check_in_keys",
];

/// A population, and the steps for it.
const FLEETS: [(&str, &str); 4] = [
    ("count = 1", ""),
    (
        "count = 3",
        "{ at = '1m', do.operation.kind = 'agent.rotate_key' },
         { at = '1m', do.operation = { kind = 'snapshot.save', params.name = 'a' } },",
    ),
    (
        "count = 3",
        "{ at = '299s', do.operation.kind = 'agent.rotate_key' },",
    ),
    ("count = 3, protocol = 'check-in'", ""),
];

fn text(population: &str, steps: &str, top: &str) -> String {
    format!(
        "name = 'settings'
        duration = '5m'
        population = [{{ name = 'a', {population} }}]
        timeline = [{steps}]
        expect = [{{ count = {{ outcome = 'reset', at_most = 1000 }} }}]
        {top}"
    )
}

fn examples(table: &[(&str, &[&str])]) -> Vec<String> {
    let settings = table
        .iter()
        .flat_map(|(key, values)| values.iter().map(move |value| format!("{key}{value}")));
    settings.collect()
}

fn obstacles(scenario: &Scenario) -> String {
    let obstacles = scenario.obstacles(PortalKind::Embedded, &Unavailable::new());
    obstacles.reasons().join("\n")
}

#[test]
fn every_setting_has_an_example() {
    let schema = scenario::schema();
    let population = &schema["properties"]["population"]["items"];
    let mut keys = BTreeSet::new();
    for (prefix, table) in [
        ("", population),
        ("node.", &population["properties"]["node"]),
        ("", &schema["properties"]["portal"]),
    ] {
        let names = table["properties"].as_object().unwrap().keys();
        keys.extend(names.map(|name| format!("{prefix}{name}")));
    }
    let with_examples = POPULATION.iter().chain(PORTAL).map(|(key, _)| *key);
    let covered = with_examples.chain(DESCRIPTIVE).map(str::to_owned);
    assert_eq!(keys, covered.collect());
}

#[test]
fn a_setting_changes_the_run_or_prevents_a_pass() {
    let mut in_population = examples(POPULATION);
    for step in Step::ALL {
        in_population.push(format!("node.failure_share.{step} = 1"));
        in_population.push(format!("node.step_cost.{step} = '7s'"));
    }
    let mut problems = Vec::new();
    for (population, steps) in FLEETS {
        let plain = simulate(&Scenario::parse("s", &text(population, steps, "")).unwrap());
        assert_eq!(
            plain.decision.exit,
            Exit::Passed,
            "{}",
            plain.decision.reason
        );
        let with_population = in_population
            .iter()
            // A ramp starts its first agent at once.
            .filter(|setting| population != "count = 1" || !setting.starts_with("arrival"))
            .map(|setting| text(&format!("{population}, {setting}"), steps, ""));
        let with_portal = examples(PORTAL)
            .into_iter()
            .map(|setting| text(population, steps, &format!("portal.{setting}")));
        for text in with_population.chain(with_portal) {
            let scenario = match Scenario::parse("s", &text) {
                Ok(scenario) => scenario,
                Err(errors) => {
                    let errors = errors.to_string();
                    let is_refused =
                        errors.contains("does not apply") || errors.contains("has no effect");
                    assert!(is_refused, "{errors}");
                    continue;
                }
            };
            let outcome = simulate(&scenario);
            let passes = outcome.decision.exit == Exit::Passed;
            if passes && outcome.digest == plain.digest {
                problems.push(format!("passes although nothing changed:\n{text}"));
            }
            if passes && !obstacles(&scenario).is_empty() {
                problems.push(format!("passes although `check` says it cannot:\n{text}"));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn an_unused_setting_is_named_with_its_remedy() {
    let (three, operations) = FLEETS[1];
    let defect = "{ at = '1m', do.release = { version = '2026.12.1', agent_version = '1.5.0', defect = 'never_syncs' } },";
    let too_late = format!(
        "{defect} {{ at = '299s', do.set_document = {{ release = '2026.12.1', agent_version = '1.5.0' }} }},"
    );
    let never_installed = too_late.replace("299s", "2m")
        + "{ at = '1m', do.inject = { name = 'f', fault.fetch = 'other_hash' } },";
    for (setting, steps, is_known_before, expected) in [
        (
            "node.crash_share = 0.1",
            "",
            true,
            "`crash_share` of population `a` has no effect: 10 % of 3 agents is none; raise it, or give the population at least 10 agents",
        ),
        (
            "node.failure_share.register = 1",
            operations,
            true,
            "inject a fault at the endpoint `rotate-key` instead",
        ),
        (
            "node.step_cost.evict = '1s'",
            operations,
            true,
            "add an `operation` step",
        ),
        (
            "node.failure_share.generate = 0.0001",
            operations,
            false,
            "none of 3 attempts failed; raise it",
        ),
        (
            "node.failure_share = { generate = 1, confirm = 1 }",
            operations,
            false,
            "`failure_share.confirm` of population `a` has no effect: no operation reached that step",
        ),
        ("tempo = 1", defect, true, "nothing makes agents update"),
        ("tempo = 1", &too_late, false, "no agent tried to update"),
        ("tempo = 1", &never_installed, false, "no agent installed"),
        (
            "tempo = 1",
            "{ at = '2m', do.operation = { kind = 'agent.rotate_key', share = 0.1 } },",
            true,
            "raise its `share`",
        ),
    ] {
        let text = text(&format!("{three}, {setting}"), steps, "");
        let scenario = Scenario::parse("s", &text).unwrap();
        let decision = simulate(&scenario).decision;
        assert_eq!(decision.exit.code(), 5, "{text}: {}", decision.reason);
        assert!(decision.reason.contains(expected), "{}", decision.reason);
        assert_eq!(
            obstacles(&scenario).contains(expected),
            is_known_before,
            "{text}"
        );
    }
}

#[test]
fn a_setting_that_takes_effect_or_is_zero_passes() {
    let (three, operations) = FLEETS[1];
    for setting in [
        "node.failure_share = { generate = 1, register = 0, evict = 0 }",
        "node.step_cost.confirm = '1s'",
        "node.crash_share = 0.34",
        "node.crash_share = 0",
    ] {
        let text = text(&format!("{three}, {setting}"), operations, "");
        let scenario = Scenario::parse_strictly("s", &text, RunSpec::default()).unwrap();
        let decision = simulate(&scenario).decision;
        assert_eq!(decision.exit, Exit::Passed, "{}", decision.reason);
    }
}

#[test]
fn check_rejects_a_setting_for_a_step_that_does_no_work() {
    for setting in ["failure_share.register = 1", "step_cost.report = '1s'"] {
        let text = text(&format!("count = 1, node.{setting}"), FLEETS[1].1, "");
        let errors = Scenario::parse_strictly("s", &text, RunSpec::default()).unwrap_err();
        assert!(errors.to_string().contains("has no effect"), "{errors}");
    }
}

#[test]
fn fewer_agents_only_qualify_a_pass_if_the_setting_works_at_the_files_size() {
    let shipped = scenario::shipped::find("wrong-key-lockout").unwrap();
    let renamed = |name| shipped.text.replace("wrong-key-lockout", name);
    let too_rare = shipped.text.replace("\"1%\"", "\"0.001%\"");
    for (text, code) in [
        (renamed("wrong-key-lockout"), 0),
        (renamed("own"), 0),
        (renamed("smoke"), 0),
        (too_rare, 5),
    ] {
        let overrides = RunSpec {
            agents: Some(6),
            ..RunSpec::default()
        };
        let decision = simulate(&Scenario::parse_with("s", &text, overrides).unwrap()).decision;
        assert_eq!(decision.exit.code(), code, "{}", decision.reason);
        assert!(decision.reason.contains("% of 6 agents is none"));
    }
}
