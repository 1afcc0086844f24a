//! Herds: what a fleet asks of its portal in the seconds after everybody was kept away from it at once.
//!
//! The scenarios of `scenarios/herds/` say what is allowed of a hundred thousand agents, whom chance adds nothing to speak of.
//! `PBX_LAB_HERD=outage-1h` runs that one as it is; by itself the test runs them all, with a hundredth of the agents.

#![expect(
    clippy::unwrap_used,
    reason = "a test that unwraps fails with the line that was wrong"
)]

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use fleet::virtual_time::{Options, Processors, Progress, Simulated, Wire, simulate};
use record::Exit;
use record::evaluation::{Bound, Quantity};
use scenario::expect::{Expected, PeakLimit};
use scenario::{Overrides, Scenario};
use serde_json::json;

/// Agents of a fleet that a test has time for.
const FEW: u64 = 1_000;

/// The herd that is run as it is, as `cargo xtask prove` does.
#[expect(
    clippy::disallowed_methods,
    reason = "a test has no command line of its own to say how long it may take"
)]
fn whole() -> Option<String> {
    std::env::var("PBX_LAB_HERD").ok()
}

/// The herds, in the order of their names.
fn herds(agents: Option<u64>) -> Vec<Scenario> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios/herds");
    let files = fs::read_dir(folder).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    let read = |file: &std::path::PathBuf| {
        let text = fs::read_to_string(file).unwrap();
        let overrides = Overrides {
            agents,
            ..Overrides::default()
        };
        let scenario = Scenario::parse_with(&file.to_string_lossy(), &text, overrides);
        scenario.unwrap_or_else(|mistakes| panic!("{mistakes}"))
    };
    files.iter().map(read).collect()
}

// case L38: neither an outage nor a common end of all waits brings a herd that a portal would feel.
#[test]
fn whoever_was_kept_away_comes_back_in_its_own_time() {
    let herds = match whole() {
        None => herds(Some(FEW)),
        Some(name) => {
            let mut herds = herds(None);
            herds.retain(|herd| herd.name == name);
            herds
        }
    };
    assert!(
        !herds.is_empty(),
        "PBX_LAB_HERD names one of scenarios/herds/"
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
        let run = simulate(&scenario, &options, &Progress::default());
        let Simulated {
            result, decision, ..
        } = run.unwrap_or_else(|why| panic!("{why:?}"));
        let told: Vec<_> = (result.expectations.iter())
            .map(ToString::to_string)
            .collect();
        println!("{}: {}", scenario.name, result.series.sparkline(100));
        println!("{told:#?}");
        assert_eq!(decision.exit, Exit::Held, "{}: {told:#?}", scenario.name);
        if whole().is_some() {
            for (owed, came) in scenario.expect.iter().zip(&result.expectations) {
                let limit = match &owed.expected {
                    Expected::Peak {
                        at_most: PeakLimit::Times(times, _),
                        ..
                    } => Quantity::Ratio(*times),
                    _ => continue,
                };
                let figure = came.figure.unwrap();
                assert!(Bound::AtMost(limit).holds(figure), "{came}");
            }
        }
        *counts.entry("agents".to_owned()).or_default() += result.fleet.agents;
        *counts.entry("requests".to_owned()).or_default() += result.account.total().started;
        *counts.entry("herds".to_owned()).or_default() += 1;
    }
    // Past the test harness, which would keep it for itself.
    let line = json!({ "what": "herds", "counts": counts });
    writeln!(io::stdout().lock(), "\nproved {line}").unwrap();
}
