//! Tests the value that an expectation reports, and the last lines that depend on it.

use std::fs;

use super::program::{ProcessOutput, TestDir};

const OUTAGE: &str = "name = 'PBX-1234 slow restore'
duration = 'down.end + 10m'
parameters.down = '2m'
population = [{ name = 'nodes', count = 20 }]
timeline = [{ at = '2m', do.inject = { name = 'down', fault = 502, lasts = '${down}' } }]
expect = [{ recovery = { after = 'down.end', within = '6m' } }]";

fn call(dir: &TestDir, line: &str) -> ProcessOutput {
    dir.call(&line.split(' ').collect::<Vec<_>>())
}

fn fleet_with(timeline: &str, expected: &str) -> TestDir {
    TestDir::with_scenario(&format!(
        "name = 's'\nduration = '10m'\npopulation = [{{ name = 'nodes', count = 20 }}]
        timeline = [{timeline}]\nexpect = [{{ {expected} }}]"
    ))
}

#[test]
fn recovery_time_is_in_the_line_the_table_junit_and_compare() {
    let dir = TestDir::with_scenario(OUTAGE);
    let output = call(&dir, "sim s.toml --out out");
    output.assert_verdict(0, "PASS");
    let result = dir.result();
    assert_eq!(
        result.run.window.until,
        results::Micros::from_seconds(14 * 60)
    );
    let time = result.expectations[0]
        .measured
        .as_ref()
        .unwrap()
        .value
        .to_string();
    let line = format!("after 4 min, all agents recover within 6 min: the slowest took {time}");
    assert!(output.stdout.contains(&line), "{output:#?}");
    let junit = fs::read_to_string(dir.path("out/junit.xml")).unwrap();
    assert!(junit.contains("<property name=\"measured."), "{junit}");

    call(&dir, "sim s.toml --seed 2 --out other");
    let comparison = call(&dir, "compare out other --format markdown").stdout;
    let has_time =
        |row: &str| row.starts_with('|') && row.contains("recovery") && row.contains(&time);
    assert!(comparison.lines().any(has_time), "{comparison}");

    call(&dir, "sim s.toml --each down=10s,2m,10m --out suite");
    let table = call(&dir, "view suite").stdout;
    assert!(
        table.contains("recovery") && table.contains(&time),
        "{table}"
    );
    assert!(table.lines().all(|it| it.chars().count() <= 120), "{table}");
}

#[test]
fn share_of_a_fault_selects_the_same_number_with_every_seed() {
    let fault =
        "{ at = '2m', do.inject = { name = 'f', fault = 503, when.share = '10%', times = 1 } }";
    let dir = fleet_with(fault, "count = { outcome = 503, exactly = 2 }");
    call(&dir, "sim s.toml --seeds 1..8").assert_verdict(0, "PASS");
}

#[test]
fn failed_operations_name_their_step() {
    let steps =
        "{ at = '1m', do.inject = { name = 'f', fault.task = 'fails', when.step = 'save' } },
        { at = '2m', do.operation = { kind = 'snapshot.save', params.name = 'n' } }";
    let expected = "operations = { kind = 'snapshot.save', state = 'succeeded', exactly = 'all' }";
    let output = call(&fleet_with(steps, expected), "sim s.toml --out out");
    let last = output.assert_verdict(1, "FAIL");
    assert!(
        last.contains("20 operations ended as `failed` in step `save`"),
        "{last}"
    );
}

#[test]
fn passing_run_shows_what_one_affected_agent_did() {
    let dir = TestDir::new();
    call(&dir, "sim clock-skew --agents 20 --out out");
    let affected = dir.result().details.affected_agent.unwrap().history;
    assert!(
        affected
            .events
            .iter()
            .any(|it| it.text.contains("adopts the portal's time"))
    );
    call(
        &dir,
        "sim clock-skew --agents 20 --history nodes-7 --out out",
    );
    let chosen = dir.result().details.affected_agent.unwrap().history;
    assert_eq!(chosen.agent.node, "nodes-7");
}

#[test]
fn injected_incident_starts_no_earlier_than_its_fault() {
    let dir = TestDir::new();
    call(&dir, "sim steady --fault 503,at=40s,lasts=30s --out out");
    let incidents = dir.result().details.incidents;
    assert!(
        incidents[0].when.starts_with("40 s to"),
        "{}",
        incidents[0].when
    );
}
