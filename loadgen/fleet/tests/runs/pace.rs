//! Runs the shipped scenarios more slowly than they are written, with `--real-pace` and with
//! `--tempo`.

#![expect(
    clippy::unwrap_used,
    reason = "an unwrap in a test reports the failing line"
)]

use std::collections::BTreeMap;

use fleet::virtual_time::{Options, Processors, Progress, simulate_scenario};
use fleet_sim::simulation::Wire;
use results::{RunResult, Verdict};
use scenario::RunSpec;
use scenario::Scenario;

/// Enough for every share and peak in the shipped scenarios.
const AGENTS: u64 = 100;

fn parse(text: &str, real_pace: bool) -> Scenario {
    let overrides = RunSpec {
        agents: Some(AGENTS),
        ..RunSpec::default()
    };
    let spec = RunSpec {
        real_pace,
        ..overrides
    };
    Scenario::parse_with("s", text, spec).unwrap_or_else(|error| panic!("{error}"))
}

fn at_tempo(text: &str, tempo: f64) -> Scenario {
    parse(text, false).with_tempo(Some(tempo.try_into().unwrap()))
}

fn simulate(scenario: &Scenario) -> RunResult {
    let options = Options {
        wire: Wire::Typed,
        processors: Processors::default(),
        trace: None,
        versions: BTreeMap::new(),
        commit: None,
    };
    let outcome = simulate_scenario(scenario, &options, &Progress::default()).unwrap();
    outcome.result
}

/// The texts of the shipped scenarios that `--real-pace` changes, and that a simulation can run.
fn faster_than_real() -> Vec<&'static str> {
    let all = scenario::shipped::shipped()
        .iter()
        .map(|shipped| shipped.text);
    let texts: Vec<_> = all
        .filter(|text| parse(text, true) != parse(text, false))
        .filter(|text| parse(text, false).commands().is_empty())
        .collect();
    assert!(texts.len() > 20);
    texts
}

#[test]
fn every_shipped_scenario_passes_at_the_real_pace() {
    let mut problems = Vec::new();
    for text in faster_than_real() {
        let scenario = parse(text, true);
        assert!(scenario.populations.iter().all(|it| it.tempo == 1.0));
        let result = simulate(&scenario);
        if result.verdict != Verdict::Pass {
            problems.push(format!("{}: {}", scenario.name, result.reason));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn slower_tempo_never_blames_a_healthy_portal() {
    let mut problems = Vec::new();
    for text in faster_than_real() {
        for tempo in [0.4, 1.0] {
            let scenario = at_tempo(text, tempo);
            let result = simulate(&scenario);
            let was_announced =
                result.verdict == Verdict::NoData && scenario.tempo_warning().is_some();
            if result.verdict != Verdict::Pass && !was_announced {
                problems.push(format!("{} at {tempo}: {}", scenario.name, result.reason));
            }
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn slower_tempo_excuses_only_failures_that_it_can_cause() {
    let fleet = scenario::shipped::find("check-in-fleet").unwrap().text;
    assert_eq!(simulate(&at_tempo(fleet, 1.0)).verdict, Verdict::NoData);
    for tempo in [0.1, 0.2] {
        assert_eq!(at_tempo(fleet, tempo).tempo_warning(), None);
    }

    let rejected = fleet.replace("tempo = 0.2", "tempo = 0.2\nwrong_keys = 0.5")
        + "\n[portal]\ncheck_in_keys = true";
    let slow = format!(
        "{fleet}\n[[timeline]]\nat = '0s'\ndo.inject = {{ name = 'slow', fault.delay = '1s' }}"
    );
    for (text, failed) in [(rejected, "end as `not_modified`"), (slow, "250 ms")] {
        let result = simulate(&at_tempo(&text, 1.0));
        assert_eq!(result.verdict, Verdict::Fail, "{}", result.reason);
        let mut failures = result
            .expectations
            .iter()
            .filter(|it| it.verdict == Verdict::Fail);
        assert!(
            failures.any(|it| it.text.contains(failed)),
            "{}",
            result.reason
        );
    }

    let generous = "name = 's'\nduration = '10m'\npopulation = [{ name = 'n', count = 100, tempo = 0.2, wrong_images = 0.5 }]\n\
                    expect = [{ enrolled.exactly = 'all' }]";
    let scenario = at_tempo(generous, 1.0);
    assert_eq!(scenario.tempo_warning(), None);
    assert_eq!(simulate(&scenario).verdict, Verdict::Fail);
}

/// A run of 30 minutes at `--tempo 1`, whose file has tempo 0.2.
fn slowed(steps: &str, expectation: &str) -> Scenario {
    let text = format!(
        "name = 's'\nduration = '30m'\npopulation = [{{ name = 'n', count = 10, tempo = 0.2 }}]\n\
         timeline = [{steps}]\nexpect = [{{ {expectation} }}]"
    );
    let scenario = Scenario::parse("s", &text).unwrap();
    scenario.with_tempo(Some(1.0.try_into().unwrap()))
}

const ALL_OK: &str = "share = { endpoint = 'sync', outcome = 'ok', at_least = 0.999 }";
const DOWN: &str =
    "{ at = '5m', do.inject = { name = 'down', fault = 502, lasts = 'until_cleared' } }";

#[test]
fn slower_tempo_does_not_excuse_a_permanent_outage() {
    for expectation in [
        ALL_OK,
        "retries.at_most = 1.1",
        "sync_deficit.at_most = 0.05",
        "staleness.at_most = '40s'",
        "recovery = { after = '10m', within = '30s' }",
        "throughput = { endpoint = 'sync', at_least = 0.2 }",
    ] {
        let result = simulate(&slowed(DOWN, expectation));
        assert_eq!(result.verdict, Verdict::Fail, "{}", result.reason);
    }

    let earlier = "{ at = '2m', do.inject = { name = 'blip', fault = 503, lasts = '30s' } }";
    for steps in [
        DOWN.replace("'until_cleared'", "'25m'"),
        DOWN.replace("502", "'refuse'"),
        DOWN.replace("502", "502, when.share = 0.5"),
        DOWN.replace("502", "502, when.probability = 0.5"),
        format!("{earlier}, {DOWN}"),
    ] {
        let result = simulate(&slowed(&steps, ALL_OK));
        assert_eq!(result.verdict, Verdict::Fail, "{steps}: {}", result.reason);
    }
}

#[test]
fn slower_tempo_does_not_excuse_a_target_that_stays_down() {
    let deficit = "sync_deficit.at_most = 0.05";
    let mut result = simulate(&slowed(DOWN, deficit));
    // Without its step, the outage is the target's own.
    result.timeline.clear();
    let decision = verdict::evaluate(&slowed("", deficit), &mut result);
    assert_eq!(decision.exit.code(), 1, "{}", decision.reason);
}

#[test]
fn slower_tempo_still_excuses_a_fault_that_agents_get_past() {
    for steps in [
        DOWN.replace("'until_cleared'", "'1m'"),
        DOWN.replace("502", "502, times = 1"),
        format!("{DOWN}, {{ at = '6m', do.clear = 'down' }}"),
    ] {
        let result = simulate(&slowed(&steps, ALL_OK));
        assert_eq!(
            result.verdict,
            Verdict::NoData,
            "{steps}: {}",
            result.reason
        );
    }

    let before_outage = "staleness = { at_most = '10s', to = '4m' }";
    let result = simulate(&slowed(DOWN, before_outage));
    assert_eq!(result.verdict, Verdict::NoData, "{}", result.reason);
}
