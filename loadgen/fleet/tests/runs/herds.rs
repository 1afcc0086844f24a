//! Thundering herds: the load on a portal in the seconds after all agents were locked out at once.
//!
//! The scenarios in `scenarios/herds/` set limits for 100,000 agents, where random variation is
//! negligible. `PBX_LAB_HERD=outage-1h` runs that scenario at full size. By default the test runs
//! all of them with a hundredth of the agents.

#![expect(
    clippy::unwrap_used,
    reason = "an unwrap in a test reports the failing line"
)]

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use fleet::virtual_time::outcome::SimulationOutcome;
use fleet::virtual_time::{Options, Processors, Progress, simulate_scenario};
use fleet_sim::simulation::Wire;
use results::{Bound, Exit, Quantity};
use scenario::RunSpec;
use scenario::Scenario;
use scenario::expect::{Expected, PeakLimit};
use serde_json::json;

/// The fleet size for a default test run.
const SMALL_FLEET: u64 = 1_000;

/// The name of the scenario to run at full size, which `cargo xtask prove` sets.
#[expect(
    clippy::disallowed_methods,
    reason = "a test has no command line, so the environment selects its size"
)]
fn full_size_scenario() -> Option<String> {
    std::env::var("PBX_LAB_HERD").ok()
}

/// The herd scenarios, sorted by name.
fn herds(agents: Option<u64>) -> Vec<Scenario> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios/herds");
    let files = fs::read_dir(directory).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    let read = |file: &std::path::PathBuf| {
        let text = fs::read_to_string(file).unwrap();
        let overrides = RunSpec {
            agents,
            ..RunSpec::default()
        };
        let scenario = Scenario::parse_with(&file.to_string_lossy(), &text, overrides);
        scenario.unwrap_or_else(|errors| panic!("{errors}"))
    };
    files.iter().map(read).collect()
}

// Neither an outage nor waits that end at the same time cause a significant load spike.
// See https://github.com/fleetdm/fleet/issues/42848
#[test]
fn agents_spread_their_retries_after_outage() {
    let herds = match full_size_scenario() {
        None => herds(Some(SMALL_FLEET)),
        Some(name) => {
            let mut herds = herds(None);
            herds.retain(|herd| herd.name == name);
            herds
        }
    };
    assert!(
        !herds.is_empty(),
        "PBX_LAB_HERD must name a scenario in scenarios/herds/"
    );
    let options = Options {
        wire: Wire::Typed,
        processors: Processors::others(),
        trace: None,
        versions: BTreeMap::new(),
        commit: None,
    };
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for scenario in herds {
        let run = simulate_scenario(&scenario, &options, &Progress::default());
        let SimulationOutcome {
            result, decision, ..
        } = run.unwrap_or_else(|error| panic!("{error:?}"));
        let evaluations: Vec<_> = result
            .expectations
            .iter()
            .map(ToString::to_string)
            .collect();
        println!("{}: {}", scenario.name, result.series.sparkline(100));
        println!("{evaluations:#?}");
        assert_eq!(
            decision.exit,
            Exit::Passed,
            "{}: {evaluations:#?}",
            scenario.name
        );
        if full_size_scenario().is_some() {
            for (expectation, evaluation) in scenario.expect.iter().zip(&result.expectations) {
                let limit = match &expectation.expected {
                    Expected::Peak {
                        at_most: PeakLimit::Times(times, _),
                        ..
                    } => Quantity::Ratio(*times),
                    _ => continue,
                };
                let measured = evaluation.figure.unwrap();
                assert!(Bound::AtMost(limit).holds(measured), "{evaluation}");
            }
        }
        *counts.entry("agents".to_owned()).or_default() += result.fleet.agents;
        *counts.entry("requests".to_owned()).or_default() += result.account.total().started;
        *counts.entry("scenarios".to_owned()).or_default() += 1;
    }
    // Writes to stdout directly, to bypass the test harness's output capture.
    let line = json!({ "what": "herds", "counts": counts });
    writeln!(io::stdout().lock(), "\nproved {line}").unwrap();
}
