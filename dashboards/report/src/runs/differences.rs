//! Finds the differences between runs that no column shows. The properties are those of `compare`.
//!
//! A table has no baseline, so a run is compared with the most frequent value among its peers. One
//! odd run in a year of results then gets one note.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use protocol::endpoint::Endpoint;
use results::RunResult;

use super::Parsers;
use super::columns::{AGENTS, TEMPO};
use super::run::{Run, Stored};
use crate::compare::{LoadComparison, setup};

const AGENTS_OPTION: &str = "--agents";
const DURATION_OPTION: &str = "--duration";
pub(super) const TEMPO_OPTION: &str = "--tempo";
/// The overrides that do not change the load, or whose effect is compared instead of their text.
const INDIRECT_OVERRIDES: [&str; 4] = ["--seed", AGENTS_OPTION, DURATION_OPTION, "added-faults"];
/// A remark lists at most this many values.
const VALUES_SHOWN: usize = 3;

/// The properties of one run, as text.
#[derive(Clone)]
pub(super) struct Setup {
    pub(super) agents: String,
    /// `None` if the run did not measure until a planned end.
    duration: Option<String>,
    time: String,
    skipped_steps: String,
    added_steps: String,
    target: String,
    generator_cpus: String,
    generator_version: String,
}

impl Setup {
    pub(super) fn of(result: &RunResult, added_steps: &[String]) -> Self {
        let has_planned_end =
            !result.interrupted && result.stopped.is_none() && result.capacity.is_none();
        Self {
            agents: setup::agents(result),
            duration: has_planned_end.then(|| setup::duration(result)),
            time: setup::time(result),
            skipped_steps: setup::skipped_steps(result),
            added_steps: if added_steps.is_empty() {
                "none".to_owned()
            } else {
                format!("({})", added_steps.join("; "))
            },
            target: setup::target(result),
            generator_cpus: setup::generator_cpus(result),
            generator_version: setup::generator_version(result),
        }
    }
}

/// The runs that should agree in a property.
#[derive(Clone, Copy)]
enum Peers {
    All,
    SameScenario,
    /// Also without a different value of a declared parameter, which may explain the difference.
    SameParameters,
}

impl Peers {
    fn include(self, run: &Run, other: &Run) -> bool {
        // Unless the scenario declares them, `agents` and `tempo` are options and leave its text.
        let is_option = |run: &Run, name: &str| {
            let option = match name {
                AGENTS => AGENTS_OPTION,
                TEMPO => TEMPO_OPTION,
                _ => return false,
            };
            let stored = run.stored.as_ref();
            stored.is_some_and(|it| it.info.overrides.contains_key(option))
        };
        let agrees = |(name, value): (&String, &String)| {
            is_option(run, name) || other.parameters.get(name).is_none_or(|it| it == value)
        };
        match self {
            Self::All => true,
            Self::SameScenario => run.scenario == other.scenario,
            Self::SameParameters => {
                run.scenario == other.scenario && run.parameters.iter().all(agrees)
            }
        }
    }
}

/// For each run, the notes on how its load differs.
pub(super) fn in_load(runs: &[Run], parsers: Parsers) -> Vec<Vec<String>> {
    let stored = || runs.iter().filter_map(|run| run.stored.as_ref());
    let options: BTreeSet<&str> = stored()
        .flat_map(|stored| stored.info.overrides.keys().map(String::as_str))
        .collect();
    let is_column = |name: &str| runs.iter().any(|run| run.parameters.contains_key(name));
    // An option replaces the scenario's value, so no parameter explains its effect.
    let peers_for = |option: &str| {
        if options.contains(option) {
            Peers::SameScenario
        } else {
            Peers::SameParameters
        }
    };

    let mut notes = Notes {
        runs,
        by_run: vec![Vec::new(); runs.len()],
    };
    notes.compare("time", Peers::All, |it| Some(&it.setup.time));
    notes.compare("target", Peers::All, |it| match it.info.portal {
        Some(_) => Some("an external portal"),
        None => Some("the mock portal"),
    });
    if !is_column(AGENTS) {
        notes.compare("agents", peers_for(AGENTS_OPTION), |it| {
            Some(&it.setup.agents)
        });
    }
    notes.compare("duration", peers_for(DURATION_OPTION), |it| {
        it.setup.duration.as_deref()
    });
    for &option in &options {
        let is_shown = option == TEMPO_OPTION && is_column(TEMPO);
        if !is_shown && !INDIRECT_OVERRIDES.contains(&option) {
            notes.compare(option, Peers::All, |it| {
                let value = it.info.overrides.get(option);
                Some(value.map_or("the default", String::as_str))
            });
        }
    }
    notes.compare("added faults", Peers::SameScenario, |it| {
        Some(&it.setup.added_steps)
    });
    notes.compare("skipped steps", Peers::SameParameters, |it| {
        Some(&it.setup.skipped_steps)
    });
    notes.compare_scenarios(parsers);
    notes.compare_endpoints();
    notes.by_run
}

struct Notes<'a> {
    runs: &'a [Run],
    by_run: Vec<Vec<String>>,
}

impl<'a> Notes<'a> {
    fn stored_peers(
        runs: &'a [Run],
        run: &'a Run,
        peers: Peers,
    ) -> impl Iterator<Item = &'a Stored> {
        let peers = runs.iter().filter(move |other| peers.include(run, other));
        peers.filter_map(|other| other.stored.as_ref())
    }

    fn compare(&mut self, name: &str, peers: Peers, value: impl Fn(&'a Stored) -> Option<&'a str>) {
        let all = self.runs.iter().filter_map(|run| run.stored.as_ref());
        if all.filter_map(&value).collect::<BTreeSet<_>>().len() < 2 {
            return;
        }
        for (run, notes) in self.runs.iter().zip(&mut self.by_run) {
            let values = Self::stored_peers(self.runs, run, peers).filter_map(&value);
            if let Some(own) = run.stored.as_ref().and_then(&value)
                && let Some(usual) = most_frequent(values, |value| *value)
                && own != usual
            {
                notes.push(format!("{name}: {own} instead of {usual}"));
            }
        }
    }

    fn compare_scenarios(&mut self, parsers: Parsers) {
        for (run, notes) in self.runs.iter().zip(&mut self.by_run) {
            let Some(own) = &run.stored else { continue };
            // Added faults are part of the text, and have their own note.
            let peers = |peers| {
                Self::stored_peers(self.runs, run, peers)
                    .filter(|peer| peer.setup.added_steps == own.setup.added_steps)
            };
            let note = load_note(own, peers(Peers::SameParameters), parsers)
                .or_else(|| edit_note(own, peers(Peers::SameScenario), parsers));
            notes.extend(note);
        }
    }

    /// The headings name syncs if any run has them.
    fn compare_endpoints(&mut self) {
        let has_syncs = self
            .runs
            .iter()
            .any(|run| run.endpoint() == Some(Endpoint::Sync));
        for (run, notes) in self.runs.iter().zip(&mut self.by_run) {
            if has_syncs && run.endpoint() == Some(Endpoint::CheckIn) {
                notes.push("check-ins instead of syncs".to_owned());
            }
        }
    }
}

/// Compares a run's load with that of `peers` which have the same values of its parameters.
fn load_note<'a>(
    own: &Stored,
    peers: impl Iterator<Item = &'a Stored>,
    parsers: Parsers,
) -> Option<String> {
    let usual = most_frequent(peers, |peer| peer.info.scenario_sha256)
        .filter(|usual| usual.info.scenario_sha256 != own.info.scenario_sha256)?;
    match (parsers.compare_load)(&usual.info, &own.info) {
        LoadComparison::Differences(parts) => describe_parts(&parts),
        LoadComparison::Unknown(_) => {
            Some("scenario: different text, which this version cannot compare".to_owned())
        }
    }
}

/// Compares it with `peers` that may have other values. A part counts only if it is also written
/// differently, because otherwise a parameter has changed it.
fn edit_note<'a>(
    own: &Stored,
    peers: impl Iterator<Item = &'a Stored>,
    parsers: Parsers,
) -> Option<String> {
    let peers = peers.filter(|peer| !peer.written_load.is_empty());
    let usual = most_frequent(peers, |&peer| &peer.written_load)
        .filter(|usual| !own.written_load.is_empty() && usual.written_load != own.written_load)?;
    let LoadComparison::Differences(mut parts) = (parsers.compare_load)(&usual.info, &own.info)
    else {
        return None;
    };
    parts.retain(|part| usual.written_load.get(*part) != own.written_load.get(*part));
    describe_parts(&parts)
}

fn describe_parts(parts: &[&str]) -> Option<String> {
    (!parts.is_empty()).then(|| format!("scenario: different {}", parts.join(", ")))
}

/// The first item with the most frequent key.
fn most_frequent<T, K: Ord>(items: impl Iterator<Item = T>, key: impl Fn(&T) -> K) -> Option<T> {
    struct Group<T> {
        count: usize,
        position: usize,
        first: T,
    }
    let mut groups = BTreeMap::new();
    for (position, item) in items.enumerate() {
        let group = groups.entry(key(&item)).or_insert(Group {
            count: 0,
            position,
            first: item,
        });
        group.count += 1;
    }
    let groups = groups.into_values();
    let largest = groups.max_by_key(|group| (group.count, Reverse(group.position)))?;
    Some(largest.first)
}

/// A sentence for each difference that leaves the load the same.
pub(super) fn in_environment<'a>(runs: impl Iterator<Item = &'a Run>) -> Vec<String> {
    let stored: Vec<&Stored> = runs.filter_map(|run| run.stored.as_ref()).collect();
    let describe = |name: &str, value: fn(&Setup) -> &str| {
        let values: BTreeSet<&str> = stored.iter().map(|it| value(&it.setup)).collect();
        match values.len() {
            0 | 1 => None,
            2..=VALUES_SHOWN => Some(format!(
                "The {name} differs: {}.",
                Vec::from_iter(values).join(", ")
            )),
            count => Some(format!("The {name} has {count} different values.")),
        }
    };
    let remarks = [
        describe("target", |it| &it.target),
        describe("generator's CPU count", |it| &it.generator_cpus),
        describe("generator's version", |it| &it.generator_version),
    ];
    remarks.into_iter().flatten().collect()
}
