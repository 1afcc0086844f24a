//! Checks the manual's pictures of the dashboard, which show recorded live runs of shipped
//! scenarios.
//!
//! A picture is of the moment at which the key `s` saved a snapshot. The run's result supplies the
//! seconds before it. `cargo xtask pictures` draws the pictures again, and with `--record` it first
//! repeats the runs.

#![expect(
    clippy::disallowed_methods,
    reason = "xtask regenerates the files by running this test, which cannot take options"
)]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use results::snapshot::Snapshot;
use results::{Caption, Dashboard, RunResult, replay};
use scenario::Scenario;
use tui::{FaultRequest, KeyDecoder, Screen, Theme, screenshot};

use super::injection;
use crate::faults::{self, FaultTracker};

/// If this environment variable is set, the test overwrites the pictures.
const REGENERATE_VARIABLE: &str = "DRAW_PICTURES";

struct Picture {
    name: &'static str,
    /// The file with the run's result.
    result: &'static str,
    /// The file with the snapshot.
    snapshot: &'static str,
    /// The keys that open the view.
    keys: &'static str,
    columns: u16,
    rows: u16,
}

const PICTURES: [Picture; 5] = [
    Picture {
        name: "steady.svg",
        result: "steady.json",
        snapshot: "during-steady.json",
        keys: "1",
        columns: 100,
        rows: 35,
    },
    Picture {
        name: "inject.svg",
        result: "playground.json",
        snapshot: "before-faults.json",
        keys: "i\t,share=30%",
        columns: 80,
        rows: 24,
    },
    Picture {
        name: "overview.svg",
        result: "example.json",
        snapshot: "during-storm.json",
        keys: "1",
        columns: 140,
        rows: 37,
    },
    Picture {
        name: "overview-80x24.svg",
        result: "playground.json",
        snapshot: "three-faults.json",
        keys: "1",
        columns: 80,
        rows: 24,
    },
    // This view has totals, which the result stores only for the whole run.
    Picture {
        name: "endpoints.svg",
        result: "example.json",
        snapshot: "near-end.json",
        keys: "2",
        columns: 80,
        rows: 33,
    },
];

fn path_of(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs/pictures")
        .join(name)
}

fn recorded_run(file: &str) -> RunResult {
    RunResult::read(&fs::read(path_of(file)).unwrap()).unwrap()
}

/// The sentences of the `each_agent` expectations at the time of `now`.
///
/// Only the final sentences are stored. If the counts were the same at that time, only the remark
/// in parentheses differed.
fn sentences_at(result: &RunResult, now: &Snapshot) -> BTreeMap<usize, String> {
    let mut sentences = BTreeMap::new();
    for (index, sentence) in result.details.sentences() {
        let current = &now.judgements[index];
        let last = &result.expectations[index];
        assert!(
            current.figure == last.figure && current.of == last.of,
            "the counts of `{sentence}` changed after the snapshot; take it later"
        );
        let counts = sentence.split(" (").next().unwrap();
        sentences.insert(index, format!("{counts} ({})", current.place));
    }
    sentences
}

/// The captions at the time of `now`. A stored count applies only if the value was the same then.
fn captions_at(result: &RunResult, now: &Snapshot) -> Vec<Caption> {
    let mut captions = result.details.captions.clone();
    for caption in &mut captions {
        let index = caption.expectation;
        if now.judgements[index].figure != result.expectations[index].figure {
            caption.value = None;
        }
    }
    captions
}

/// The screen of the live run at the time of `now`.
fn live_screen(result: &RunResult, now: Snapshot) -> Screen {
    let scenario = Arc::new(Scenario::of_run(&result.run).unwrap());
    let mut screen = Screen::new(Theme {
        color: true,
        ascii: false,
    });
    screen.set_outline(faults::outline(&scenario));
    screen.set_faults(FaultTracker::new(scenario).update(&now.timeline).unwrap());

    let mut details = Dashboard::of_result(result);
    details.sentences = sentences_at(result, &now);
    details.captions = captions_at(result, &now);
    screen.set_details(details);

    let current_second = now.at.as_seconds().floor();
    for earlier in replay::snapshots(result) {
        if earlier.at.as_seconds() < current_second {
            screen.update(earlier);
        }
    }
    screen.update(now);
    screen
}

#[test]
fn recorded_runs_are_of_the_shipped_scenarios() {
    for picture in PICTURES {
        let run = recorded_run(picture.result).run;
        let file = scenario::shipped::find(&run.scenario).unwrap();
        let scenario = Scenario::parse(file.name, file.text).unwrap();
        let is_current = if run.scenario == "playground" {
            // The faults that were added by hand have changed its text.
            let recorded = Scenario::of_run(&run).unwrap();
            recorded.populations == scenario.populations
                && recorded.portal == scenario.portal
                && recorded.expect == scenario.expect
        } else {
            // A result stores the parsed scenario's text, in which the short forms are expanded.
            run.scenario_toml == scenario.text
        };
        assert!(
            is_current,
            "{} has changed since it was recorded; run `cargo xtask pictures --record`",
            file.name
        );
    }
}

#[test]
fn screenshots_are_up_to_date() {
    for picture in PICTURES {
        let result = recorded_run(picture.result);
        let scenario = Scenario::of_run(&result.run).unwrap();
        let snapshot = fs::read(path_of(picture.snapshot)).unwrap();
        let now: Snapshot = serde_json::from_slice(&snapshot).unwrap();
        let at = now.at;
        let mut screen = live_screen(&result, now);
        screen.offer_faults(Ok(injection::choices(&scenario)));
        for key in KeyDecoder::default().read(picture.keys.as_bytes()) {
            screen.press(key);
        }
        if let Some(FaultRequest::Preview(text)) = screen.take_fault_request() {
            screen.describe_fault(Ok(injection::preview(&scenario, text, at).unwrap()));
        }
        let svg = screenshot::svg(&screen, picture.columns, picture.rows);
        let is_cut_off = svg.contains('…') || svg.contains("more row");
        assert!(!is_cut_off, "{} needs a larger screen", picture.name);
        let file = path_of(picture.name);
        if std::env::var_os(REGENERATE_VARIABLE).is_some() {
            fs::write(&file, svg).unwrap();
        } else {
            assert!(
                fs::read_to_string(&file).unwrap_or_default() == svg,
                "{} is out of date; run `cargo xtask pictures`",
                file.display()
            );
        }
    }
}
