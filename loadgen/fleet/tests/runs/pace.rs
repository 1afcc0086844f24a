//! Runs the shipped scenarios more slowly than they are written, with `--real-pace` and with `--tempo`.

#![expect(
    clippy::unwrap_used,
    reason = "an unwrap in a test reports the failing line"
)]

use std::collections::BTreeMap;

use fleet::virtual_time::{Options, Processors, Progress, Wire, simulate_scenario};
use record::{RunResult, Verdict};
use scenario::Overrides;
use scenario::internal::{Adjustments, Scenario, shipped};

/// Enough for every share and peak in the shipped scenarios.
const AGENTS: u64 = 100;

fn parse(text: &str, real_pace: bool) -> Scenario {
    let overrides = Overrides {
        agents: Some(AGENTS),
        ..Overrides::default()
    };
    let adjustments = Adjustments::from(overrides).with_real_pace(real_pace);
    Scenario::parse_with("s", text, adjustments).unwrap_or_else(|error| panic!("{error}"))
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
    outcome.result.released
}

/// The texts of the shipped scenarios that `--real-pace` changes.
fn faster_than_real() -> Vec<&'static str> {
    let all = shipped::shipped().iter().map(|shipped| shipped.text);
    let texts: Vec<_> = all
        .filter(|text| parse(text, true) != parse(text, false))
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
fn slower_tempo_excuses_only_what_it_can_cause() {
    let fleet = shipped::find("check-in-fleet").unwrap().text;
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
