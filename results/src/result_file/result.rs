//! The result file, which holds all data of a run and is the source of every report.
//!
//! Shards of one run merge exactly, in any order. Counters, histograms and agent ranges are added,
//! and the statistics are recomputed. Evaluations are discarded, because only the whole run can be
//! evaluated. The file includes the scenario's text, so a merged or old result can be evaluated and
//! understood without other files.
//!
//! Unknown fields are ignored. An unknown label is an error, because its counts would be lost. This
//! module converts to and from text and does no I/O.
//!
//! Released field names cannot change, and some of them are not the usual terms. The most frequent
//! are:
//!
//! | Name | Meaning |
//! |---|---|
//! | `referees` | Invariant checks |
//! | `figures`, `figure` | Statistics, a measured value |
//! | `account` | Request counters |
//! | `excerpts` | Time windows that are evaluated separately |
//! | `owed` | Required, or expected |
//! | `judged`, `breaches` | The number of checks, and of violations |
//! | `struck` | How often a fault was injected |
//! | `became`, `meant` | A timeline step's status, and the number of its targets |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use protocol::hash::Sha256Hex;
use protocol::time::Timestamp;

use crate::base::micros::Window;
use crate::judging::capacity::Capacity;
use crate::judging::evaluation::Evaluation;
use crate::judging::invariant::UNCHECKED;
use crate::judging::statistics::Statistics;
use crate::judging::verdict::{Decision, Exit, Verdict};
use crate::recording::population::fleet::Fleet;
use crate::recording::run::timeline::{self, Step, Unavailable};
use crate::recording::traffic::counters::{CounterMismatch, PortalCounters, RequestCounters};
use crate::recording::traffic::recorder::RequestMetrics;
use crate::recording::traffic::responses::ErrorCount;
use crate::recording::traffic::samples::{Samples, WindowMetrics};
use crate::recording::traffic::series::Series;
use crate::result_file::consistency::{Contradiction, contradictions};
use crate::result_file::details::Details;
use crate::result_file::shard::ShardInfo;

pub(crate) use crate::judging::invariant::report::InvariantReport;
pub(crate) use crate::recording::population::population_part::{IndexRange, PopulationPart};

/// The version of the file format. Adding a field does not change it.
pub(crate) const SCHEMA: u32 = 1;

/// Maximum number of violation examples stored per invariant. All violations are counted.
pub const VIOLATION_EXAMPLES_MAX: usize = 20;

/// The start of a run in virtual time, in every release. It lies in the past.
pub const VIRTUAL_START: Timestamp = Timestamp::from_unix_ms(1_796_000_523_000);

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunResult {
    /// The version of the file format.
    pub schema: u32,
    /// The overall verdict.
    pub verdict: Verdict,
    /// The exit code.
    pub exit_code: u8,
    /// A one-line reason for the verdict.
    pub reason: String,
    /// Whether the run was interrupted, in which case the result is partial.
    pub interrupted: bool,
    /// The scenario, times and hosts of the run.
    pub run: RunInfo,
    /// The agents in this result.
    pub populations: Vec<PopulationPart>,
    /// The result of each expectation. `measured` has its value, its limit and the worst agent.
    pub expectations: Vec<Evaluation>,
    /// The result of each invariant.
    // A "referee" is the checker of one invariant.
    pub referees: Vec<InvariantReport>,
    /// Response time percentiles, request rates and the time to apply documents, all without the
    /// warm-up.
    // "Figures" are numbers that are computed from the raw data, such as percentiles.
    pub figures: Statistics,
    /// Agents, operations, fault counts (`struck`) and error examples (`responses`).
    pub fleet: Fleet,
    /// The generator's request counters, for the whole run.
    // An "account" as in bookkeeping: every planned request must appear under exactly one outcome.
    pub account: RequestCounters,
    /// The embedded portal's counters; null for an external target.
    pub portal: Option<PortalCounters>,
    /// The generator's resource usage.
    pub generator: Generator,
    /// Histograms of the durations, without the warm-up.
    pub samples: Samples,
    /// Metrics for each time window that an expectation names.
    // An "excerpt" is a part of the run's time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excerpts: Vec<WindowMetrics>,
    /// Values over time. Counts are per second, or coarser in runs above two hours. Latencies have
    /// at most 512 intervals, and are accurate to 6.25 %.
    pub series: Series,
    /// The timeline's steps in order, each with its status in `became`.
    #[serde(default)]
    pub timeline: Vec<Step>,
    /// Capabilities that the external target lacked, each with the remedy.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub unavailable: Unavailable,
    /// Why the run ended before its duration, if that was not an interruption. Such a run cannot
    /// pass.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    /// Present in the result of one shard, which `loadgen merge` evaluates together with the
    /// others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<ShardInfo>,
    /// Present in the result of `loadgen capacity`. The measurement window is then that of its last
    /// step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
    /// Warnings and remarks.
    pub notes: BTreeSet<String>,
    /// Whether some of the portal's content could not be checked. The notes say which.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub unchecked_content: bool,
    // `Self::schema` describes it.
    #[schemars(skip)]
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub details: Details,
}

/// The scenario, times and hosts of the run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunInfo {
    /// The scenario's name.
    pub scenario: String,
    /// The scenario's TOML text, with the short forms of percentages, percentiles and faults
    /// expanded to their long forms.
    pub scenario_toml: String,
    /// SHA-256 of that text.
    #[schemars(with = "String")]
    pub scenario_sha256: Sha256Hex,
    /// Command-line overrides, such as `{"--agents": "100"}`.
    pub overrides: BTreeMap<String, String>,
    /// Seed for the random number generator.
    pub seed: u64,
    /// The measurement window.
    pub window: Window,
    /// The base URL of the portal; none for the embedded one.
    pub portal: Option<String>,
    /// Versions by program, with the build ID after a plus sign:
    /// `{"loadgen": "0.2.0+3fa9c2d1e07b"}`.
    pub versions: BTreeMap<String, String>,
    /// The commit that the program was built from, if known.
    pub commit: Option<String>,
    /// The wall-clock start time.
    #[schemars(with = "String")]
    pub started_at: Timestamp,
    /// The wall-clock end time.
    #[schemars(with = "String")]
    pub ended_at: Timestamp,
    /// The machines that ran the load.
    pub hosts: BTreeSet<HostInfo>,
}

/// A machine that ran part of the load.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct HostInfo {
    /// Processors that the program could use.
    pub cpus: u32,
    /// Main memory.
    pub memory_bytes: u64,
    /// The open file limit.
    pub files_limit: u64,
    /// The kernel's name and release.
    pub kernel: String,
}

/// The generator's resource usage, summed over its processes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Generator {
    /// Processes.
    pub processes: u64,
    /// Total CPU time, in microseconds.
    pub cpu_us: u64,
    /// The sum of each process's peak resident memory.
    pub rss_bytes_peak: u64,
    /// The sum of each process's peak number of open files.
    pub files_peak: u64,
}

/// The reason that two results cannot be merged.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MergeError {
    /// The results differ in a property that all shards of a run share.
    #[error("not parts of one run: {what} is {mine} in one and {theirs} in the other")]
    Differs {
        /// The name of the property.
        what: &'static str,
        /// The value in the first result.
        mine: String,
        /// The value in the second result.
        theirs: String,
    },
    /// Both results contain the same agents.
    #[error(
        "population `{population}`: agents {first} to {last} are in both results and would count twice"
    )]
    Overlap {
        population: String,
        /// The index of the first overlapping agent.
        first: u64,
        /// The index of the last overlapping agent.
        last: u64,
    },
}

/// The reason that a result file cannot be read.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The file is not JSON or has the wrong shape. The error names the field.
    #[error("not a result file: {0}")]
    Shape(#[from] serde_path_to_error::Error<serde_json::Error>),
    /// More than one JSON value.
    #[error("not a result file: {0}")]
    Syntax(#[from] serde_json::Error),
    /// The file has a different format version.
    #[error(
        "result file of schema {found}, this version reads {SCHEMA}: use the version that wrote it"
    )]
    Schema {
        /// The file's format version.
        found: u64,
    },
    /// The data is inconsistent, so no run can have produced it.
    #[error("the result is inconsistent; it was edited or damaged after the run:{}", format_contradictions(.0))]
    Contradictory(Vec<Contradiction>),
}

/// Maximum number of contradictions in the error message. One wrong total often causes many.
const LISTED_CONTRADICTIONS_MAX: usize = 20;

fn format_contradictions(contradictions: &[Contradiction]) -> String {
    let listed = contradictions.iter().take(LISTED_CONTRADICTIONS_MAX);
    let mut lines: Vec<String> = listed
        .map(|contradiction| format!("\n  {contradiction}"))
        .collect();
    if let more @ 1.. = contradictions
        .len()
        .saturating_sub(LISTED_CONTRADICTIONS_MAX)
    {
        lines.push(format!("\n  and {more} more"));
    }
    lines.concat()
}

impl RunResult {
    /// Creates an empty result.
    pub fn new(run: RunInfo, populations: Vec<PopulationPart>) -> Self {
        RunResult {
            schema: SCHEMA,
            verdict: Verdict::NoData,
            exit_code: Exit::NoData.code(),
            reason: NOT_EVALUATED.to_owned(),
            interrupted: false,
            run,
            populations,
            expectations: Vec::new(),
            referees: Vec::new(),
            figures: Statistics::default(),
            fleet: Fleet::default(),
            account: RequestCounters::default(),
            portal: None,
            generator: Generator::default(),
            samples: Samples::default(),
            excerpts: Vec::new(),
            series: Series::default(),
            timeline: Vec::new(),
            unavailable: Unavailable::new(),
            stopped: None,
            shard: None,
            capacity: None,
            notes: BTreeSet::new(),
            unchecked_content: false,
            details: Details::default(),
        }
    }

    /// The JSON Schema of a result file.
    pub fn schema() -> Schema {
        let mut schema = schemars::schema_for!(Self);
        let inlined = SchemaSettings::default().with(|it| it.inline_subschemas = true);
        schema.ensure_object()["properties"]["details"] =
            inlined.into_generator().subschema_for::<Details>().into();
        schema
    }

    /// Results up to version 0.7.0 show virtual time only by their start.
    pub fn is_virtual(&self) -> bool {
        self.details
            .virtual_time
            .unwrap_or(self.run.started_at == VIRTUAL_START)
    }

    /// The failed requests by kind. The example of a 4xx response of up to 1 KiB is all of it.
    pub fn errors_with_whole_responses(&self) -> Vec<ErrorCount> {
        let responses = &self.fleet.responses;
        self.details.whole_responses.errors_of(responses)
    }

    /// Adds a note that is no news about this run.
    pub fn add_routine_note(&mut self, note: String) {
        self.details.routine_notes.insert(note.clone());
        self.notes.insert(note);
    }

    /// Stores the workers' metrics and the fleet's counters, and computes the statistics.
    pub fn fill(&mut self, metrics: RequestMetrics, fleet: Fleet) {
        self.account = metrics.account;
        self.series = metrics.series;
        self.samples = metrics.samples;
        self.excerpts = metrics.excerpts;
        self.fleet = fleet;
        self.update_statistics();
    }

    /// Stores the verdict, exit code and reason. A decision without a verdict means that nothing
    /// ran, and is ignored.
    pub fn set_decision(&mut self, decision: &Decision) {
        if let Some(verdict) = decision.verdict() {
            self.verdict = verdict;
            self.exit_code = decision.exit.code();
            self.reason.clone_from(&decision.reason);
        }
    }

    /// Inconsistencies within the request counters, and between them and the embedded portal's.
    pub fn counter_errors(&self) -> Vec<CounterMismatch> {
        let mut errors = self.account.check();
        if let Some(portal) = &self.portal {
            errors.extend(self.account.check_against(portal));
        }
        errors
    }

    /// Merges another shard of the same run. The result is exact and independent of the order.
    /// Evaluations are discarded.
    ///
    /// # Errors
    /// Fails, leaving `self` unchanged, if the results are from different runs or share an agent.
    pub fn merge(&mut self, other: RunResult) -> Result<(), MergeError> {
        self.run.check_same_run(&other.run)?;
        let populations = merge_populations(&self.populations, &other.populations)?;
        let invariants = merge_invariants(&self.referees, &other.referees)?;

        self.populations = populations;
        self.referees = invariants;
        self.run.add(other.run);
        self.interrupted |= other.interrupted;
        self.stopped = self.stopped.take().into_iter().chain(other.stopped).min();
        self.shard = None;
        self.fleet.add(&other.fleet);
        self.account.add(&other.account);
        self.generator.add(&other.generator);
        self.samples.add(&other.samples);
        WindowMetrics::add_all(&mut self.excerpts, &other.excerpts);
        self.series.add(&other.series);
        timeline::add(&mut self.timeline, other.timeline);
        self.notes.extend(other.notes);
        self.unavailable.extend(other.unavailable);
        self.unchecked_content |= other.unchecked_content;
        self.details.add(other.details);
        match (&mut self.portal, other.portal) {
            (Some(ours), Some(theirs)) => ours.add(&theirs),
            (ours @ None, theirs) => *ours = theirs,
            (Some(_), None) => {}
        }
        self.verdict = Verdict::NoData;
        self.exit_code = Exit::NoData.code();
        self.reason = NOT_EVALUATED.to_owned();
        self.expectations.clear();
        self.update_statistics();
        Ok(())
    }

    /// Parses and validates a result file.
    ///
    /// # Errors
    /// Fails if the file is malformed, has another format version or is inconsistent.
    pub fn read(text: &[u8]) -> Result<Self, ReadError> {
        #[derive(Deserialize)]
        struct Version {
            schema: u64,
        }
        fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, ReadError> {
            let mut json = serde_json::Deserializer::from_slice(text);
            let value = serde_path_to_error::deserialize(&mut json)?;
            json.end()?;
            Ok(value)
        }
        let Version { schema } = parse(text)?;
        if schema != u64::from(SCHEMA) {
            return Err(ReadError::Schema { found: schema });
        }
        parse::<Self>(text)?.validated()
    }

    /// Whether [`Self::read`] accepts the file. This does not locate an error, because the code for
    /// that would add 0.5 MB to `pbx-agent`.
    pub fn is_readable(text: &[u8]) -> bool {
        serde_json::from_slice::<Self>(text)
            .is_ok_and(|result| result.schema == SCHEMA && result.validated().is_ok())
    }

    fn validated(mut self) -> Result<Self, ReadError> {
        // Version 0.2.0 recorded unchecked content only in the notes.
        self.unchecked_content |= self.notes.iter().any(|it| it.contains(UNCHECKED));
        match contradictions(&self) {
            errors if errors.is_empty() => Ok(self),
            errors => Err(ReadError::Contradictory(errors)),
        }
    }

    /// Whether the result has not been evaluated, as with a shard or a fresh merge.
    pub(crate) fn is_unevaluated(&self) -> bool {
        self.reason == NOT_EVALUATED
    }

    /// Serializes the result deterministically.
    pub fn to_text(&self) -> String {
        serde_json::to_string(self).expect("a result always serializes to JSON")
    }

    fn update_statistics(&mut self) {
        self.figures = Statistics::of(self.run.window, &self.series, &self.samples, &self.fleet);
    }
}

const NOT_EVALUATED: &str = "not evaluated yet";

impl RunInfo {
    fn check_same_run(&self, other: &RunInfo) -> Result<(), MergeError> {
        fn check_equal<T: PartialEq + fmt::Debug>(
            property: &'static str,
            ours: &T,
            theirs: &T,
        ) -> Result<(), MergeError> {
            if ours == theirs {
                Ok(())
            } else {
                Err(MergeError::Differs {
                    what: property,
                    mine: format!("{ours:?}"),
                    theirs: format!("{theirs:?}"),
                })
            }
        }

        check_equal("the scenario", &self.scenario, &other.scenario)?;
        check_equal(
            "the scenario's hash",
            &self.scenario_sha256,
            &other.scenario_sha256,
        )?;
        check_equal(
            "the scenario's text",
            &self.scenario_toml,
            &other.scenario_toml,
        )?;
        check_equal("the command line", &self.overrides, &other.overrides)?;
        check_equal("the seed", &self.seed, &other.seed)?;
        check_equal(
            "the start of the window",
            &self.window.from,
            &other.window.from,
        )?;
        check_equal("the portal", &self.portal, &other.portal)?;
        check_equal("the versions", &self.versions, &other.versions)?;

        // Equal build IDs mean equal sources, even if one build had no git history.
        if self.versions.values().any(|version| version.contains('+')) {
            return Ok(());
        }
        check_equal("the commit", &self.commit, &other.commit)
    }

    fn add(&mut self, other: RunInfo) {
        // An interrupted shard ends its window early, but the later counts of the other shards
        // remain valid.
        self.window.until = self.window.until.max(other.window.until);
        self.started_at = self.started_at.min(other.started_at);
        self.ended_at = self.ended_at.max(other.ended_at);
        self.hosts.extend(other.hosts);
    }
}

impl Generator {
    fn add(&mut self, other: &Generator) {
        self.processes += other.processes;
        self.cpu_us += other.cpu_us;
        self.rss_bytes_peak += other.rss_bytes_peak;
        self.files_peak += other.files_peak;
    }
}

fn merge_populations(
    ours: &[PopulationPart],
    theirs: &[PopulationPart],
) -> Result<Vec<PopulationPart>, MergeError> {
    let mut merged: BTreeMap<String, PopulationPart> = BTreeMap::new();
    for part in ours.iter().chain(theirs) {
        match merged.get_mut(&part.name) {
            None => {
                let mut part = part.clone();
                part.ranges = join_ranges(&part.name, part.ranges)?;
                merged.insert(part.name.clone(), part);
            }
            Some(existing) => {
                let describe = |p: &PopulationPart| format!("{} agents of {}", p.count, p.protocol);
                if describe(existing) != describe(part) {
                    return Err(MergeError::Differs {
                        what: "a population",
                        mine: describe(existing),
                        theirs: describe(part),
                    });
                }
                let both = existing
                    .ranges
                    .iter()
                    .chain(&part.ranges)
                    .copied()
                    .collect();
                existing.ranges = join_ranges(&part.name, both)?;
            }
        }
    }
    Ok(merged.into_values().collect())
}

/// Sorts the ranges and joins adjacent ones. Fails if any overlap.
fn join_ranges(
    population: &str,
    mut ranges: Vec<IndexRange>,
) -> Result<Vec<IndexRange>, MergeError> {
    ranges.retain(|range| range.count > 0);
    ranges.sort_unstable();
    let mut joined: Vec<IndexRange> = Vec::new();
    for range in ranges {
        match joined.last_mut() {
            Some(last) if range.first < last.end() => {
                return Err(MergeError::Overlap {
                    population: population.to_owned(),
                    first: range.first,
                    last: last.end().min(range.end()) - 1,
                });
            }
            Some(last) if range.first == last.end() => last.count += range.count,
            _ => joined.push(range),
        }
    }
    Ok(joined)
}

fn merge_invariants(
    ours: &[InvariantReport],
    theirs: &[InvariantReport],
) -> Result<Vec<InvariantReport>, MergeError> {
    let mut merged: BTreeMap<u8, InvariantReport> = BTreeMap::new();
    for report in ours.iter().chain(theirs) {
        match merged.get_mut(&report.number) {
            None => {
                merged.insert(report.number, report.clone());
            }
            Some(existing) => {
                if (&existing.name, existing.owed) != (&report.name, report.owed) {
                    let describe = |it: &InvariantReport| {
                        format!("{} {} (required: {})", it.number, it.name, it.owed)
                    };
                    return Err(MergeError::Differs {
                        what: "an invariant",
                        mine: describe(existing),
                        theirs: describe(report),
                    });
                }
                existing.judged += report.judged;
                existing.breaches += report.breaches;
                existing.broken.extend(report.broken.iter().cloned());
            }
        }
    }
    for report in merged.values_mut() {
        while report.broken.len() > VIOLATION_EXAMPLES_MAX {
            report.broken.pop_last();
        }
    }
    Ok(merged.into_values().collect())
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use protocol::endpoint::Endpoint;

    use super::*;
    use crate::base::micros::Micros;
    use crate::judging::evaluation::{Bound, Quantity};
    use crate::recording::population::fleet::tests::some_fleet;
    use crate::recording::population::population_part::Protocol;
    use crate::recording::traffic::samples::Sample;
    use crate::recording::traffic::samples::tests::any_sample;
    use protocol::outcome::Outcome;

    const WINDOW: Window = Window {
        from: Micros::from_seconds(10),
        until: Micros::from_seconds(3_000),
    };

    /// A shard of a run of 1,000 agents, starting at index `first`, with these requests.
    pub(crate) fn shard_result(first: u64, count: u64, samples: &[Sample]) -> RunResult {
        let run = RunInfo {
            scenario: "steady".to_owned(),
            scenario_toml: "name = \"steady\"".to_owned(),
            scenario_sha256: Sha256Hex::of(b"name = \"steady\""),
            overrides: BTreeMap::new(),
            seed: 7,
            window: WINDOW,
            portal: None,
            versions: BTreeMap::from([("loadgen".to_owned(), "0.1.0".to_owned())]),
            commit: None,
            started_at: Timestamp::from_unix_ms(1_000 * first as i64),
            ended_at: Timestamp::from_unix_ms(90_000 + first as i64),
            hosts: BTreeSet::from([HostInfo {
                cpus: 2,
                memory_bytes: first,
                files_limit: 20_000,
                kernel: "Linux 6".to_owned(),
            }]),
        };
        let mut result = RunResult::new(
            run,
            vec![PopulationPart {
                name: "nodes".to_owned(),
                protocol: Protocol::Pbx,
                count: 1_000,
                ranges: vec![IndexRange { first, count }],
            }],
        );

        let mut recorder = crate::recording::traffic::recorder::Recorder::new(WINDOW);
        for sample in samples {
            recorder.planned(sample.endpoint, sample.intended);
            recorder.started(sample.endpoint, sample.started);
            recorder.ended(sample);
        }
        result.fill(recorder.metrics().clone(), some_fleet(count));

        result.generator = Generator {
            processes: 1,
            cpu_us: count,
            rss_bytes_peak: 1 << 20,
            files_peak: count + 3,
        };
        result.referees = vec![InvariantReport {
            number: 6,
            name: "pace".to_owned(),
            owed: true,
            judged: count.max(15),
            breaches: count.max(15),
            broken: (0..15)
                .map(|n| format!("agent {}: early", first + n))
                .collect(),
        }];
        result.expectations = vec![Evaluation {
            text: "all enrolled".to_owned(),
            verdict: Verdict::Pass,
            figure: Some(Quantity::Count(1)),
            of: None,
            bound: Bound::Exactly(Quantity::Count(1)),
            place: "whole run".to_owned(),
            broke: None,
            measured: None,
        }];
        result.notes.insert(format!("part {first}"));
        result
    }

    /// A passing, evaluated run of ten agents with eight successful syncs.
    pub(crate) fn passing_result() -> RunResult {
        let index = Micros::from_seconds(11);
        let sync = Sample {
            endpoint: Endpoint::Sync,
            outcome: Outcome::Ok,
            intended: index,
            started: index + Micros::from_ms(2),
            first_byte_out: Some(index + Micros::from_ms(3)),
            ended: index + Micros::from_ms(9),
            connect: None,
        };
        let mut result = shard_result(0, 10, &[sync; 8]);
        result.fleet.duplicate_identities = 0;
        result.referees[0].breaches = 0;
        result.referees[0].broken.clear();
        result.expectations[0].figure = Some(Quantity::Count(10));
        result.expectations[0].bound = Bound::Exactly(Quantity::Count(10));
        result.set_decision(&Decision {
            exit: Exit::Passed,
            reason: "1 expectation passed".to_owned(),
        });
        result
    }

    fn merge_all(parts: &[RunResult]) -> RunResult {
        let mut parts = parts.iter().cloned();
        let mut sum = parts.next().unwrap();
        parts.for_each(|part| sum.merge(part).unwrap());
        sum
    }

    #[test]
    fn merge_combines_shards_and_discards_evaluations() {
        let sum = merge_all(&[
            shard_result(500, 500, &[]),
            shard_result(0, 200, &[]),
            shard_result(200, 300, &[]),
        ]);
        assert_eq!(
            sum.populations[0].ranges,
            [IndexRange {
                first: 0,
                count: 1_000
            }]
        );
        assert_eq!(sum.populations[0].agent_count(), 1_000);
        assert_eq!(sum.run.started_at, Timestamp::from_unix_ms(0));
        assert_eq!(sum.run.ended_at, Timestamp::from_unix_ms(90_500));
        assert_eq!((sum.run.hosts.len(), sum.notes.len()), (3, 3));
        assert_eq!((sum.generator.processes, sum.generator.cpu_us), (3, 1_000));
        assert_eq!(
            (sum.referees[0].judged, sum.referees[0].breaches),
            (1_000, 1_000)
        );
        assert_eq!(sum.referees[0].broken.len(), VIOLATION_EXAMPLES_MAX);
        assert_eq!(
            (sum.verdict, sum.exit_code, sum.expectations.len()),
            (Verdict::NoData, 5, 0)
        );
    }

    #[test]
    fn merge_rejects_other_runs_without_changes() {
        type Change = fn(&mut RunResult);
        let rows: &[(Change, &str)] = &[
            (|r| r.run.scenario = "storm".to_owned(), "the scenario is"),
            (
                |r| r.run.scenario_sha256 = Sha256Hex::of(b"other"),
                "the scenario's hash is",
            ),
            (
                |r| r.run.seed = 8,
                "the seed is 7 in one and 8 in the other",
            ),
            (
                |r| r.run.window.from = Micros::ZERO,
                "the start of the window is",
            ),
            (
                |r| r.run.portal = Some("https://portal.example".to_owned()),
                "the portal is",
            ),
            (|r| r.run.versions.clear(), "the versions is"),
            (
                |r| r.populations[0].count = 7,
                "a population is 1000 agents",
            ),
            (|r| r.referees[0].owed = false, "an invariant is 6 pace"),
            (
                |r| r.populations[0].ranges[0].first = 499,
                "population `nodes`: agents 499 to 499 are in both",
            ),
        ];
        for (change, text) in rows {
            let mut sum = shard_result(0, 500, &[]);
            let original = sum.clone();
            let mut other = shard_result(500, 500, &[]);
            change(&mut other);
            let error = sum.merge(other).unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
            assert_eq!(sum, original);
        }
    }

    #[test]
    fn merge_compares_build_ids_rather_than_commits() {
        let merge = |version: &str| {
            let mut sum = shard_result(0, 500, &[]);
            let mut other = shard_result(500, 500, &[]);
            sum.run.versions.insert("loadgen".into(), "0.2.0+aa".into());
            sum.run.commit = Some("9e975f1".into());
            other.run.versions.insert("loadgen".into(), version.into());
            sum.merge(other)
        };
        merge("0.2.0+aa").unwrap();
        let error = merge("0.2.0+bb").unwrap_err().to_string();
        assert!(error.contains("0.2.0+bb"), "{error}");
    }

    #[test]
    fn merge_adds_portal_counters() {
        let counters = |n| {
            let mut counters = PortalCounters::default();
            counters.received[Endpoint::Sync] = n;
            counters.answered[Endpoint::Sync][Outcome::Ok] = n;
            Some(counters)
        };
        let with_portal = |first, portal| RunResult {
            portal,
            ..shard_result(first, 10, &[])
        };
        let rows = [
            (counters(3), counters(4), counters(7)),
            (None, counters(4), counters(4)),
            (counters(3), None, counters(3)),
            (None, None, None),
        ];
        for (ours, theirs, sum) in rows {
            assert_eq!(
                merge_all(&[with_portal(0, ours), with_portal(10, theirs)]).portal,
                sum
            );
        }
    }

    #[test]
    fn reports_inconsistent_counters() {
        let mut result = shard_result(0, 10, &[]);
        assert_eq!(result.counter_errors(), []);
        result.account.planned(Endpoint::Sync);
        result.portal = Some(PortalCounters {
            received: [(Endpoint::Sync, 1)].into_iter().collect(),
            ..PortalCounters::default()
        });
        assert_eq!(result.counter_errors().len(), 2);
    }

    #[test]
    fn rejects_other_schema_and_unknown_labels() {
        let text = shard_result(0, 10, &[]).to_text();
        let newer = text.replacen("\"schema\":1", "\"schema\":2", 1);
        let error = RunResult::read(newer.as_bytes()).unwrap_err().to_string();
        assert_eq!(
            error,
            "result file of schema 2, this version reads 1: use the version that wrote it"
        );
        assert!(RunResult::is_readable(text.as_bytes()));
        assert!(!RunResult::is_readable(newer.as_bytes()));
        let unknown_field = text.replacen("\"notes\":", "\"moods\":[1],\"notes\":", 1);
        assert!(RunResult::read(unknown_field.as_bytes()).is_ok());
        let endpoint = text.replacen("\"account\":{", "\"account\":{\"teleport\":{}", 1);
        let error = RunResult::read(endpoint.as_bytes())
            .unwrap_err()
            .to_string();
        assert!(error.contains("unknown endpoint `teleport`"), "{error}");
        let typed = text.replacen("\"agents\":", "\"agents\":\"ten\",\"x\":", 1);
        let error = RunResult::read(typed.as_bytes()).unwrap_err().to_string();
        assert!(
            error.starts_with(
                "not a result file: fleet.agents: invalid type: string \"ten\", expected u64"
            ),
            "{error}"
        );
        assert!(RunResult::read(format!("{text}\n").as_bytes()).is_ok());
        assert!(RunResult::read(format!("{text}}}").as_bytes()).is_err());
        for broken in ["", "[]", "{}", "{\"schema\":1}", "\u{feff}{}"] {
            assert!(RunResult::read(broken.as_bytes()).is_err(), "{broken}");
            assert!(!RunResult::is_readable(broken.as_bytes()), "{broken}");
        }
    }

    #[test]
    fn schema_describes_every_field() {
        let schema = RunResult::schema();
        let properties = schema.get("properties").unwrap().as_object().unwrap();
        let text = shard_result(0, 10, &[]).to_text();
        let serialized: serde_json::Value = serde_json::from_str(&text).unwrap();
        for field in serialized.as_object().unwrap().keys() {
            assert!(properties.contains_key(field), "{field}");
        }
    }

    /// Compares two results field by field first, to keep the failure output short.
    fn assert_same(one: &RunResult, other: &RunResult) -> Result<(), TestCaseError> {
        let fields = |result: &RunResult| -> serde_json::Map<String, serde_json::Value> {
            serde_json::from_str(&result.to_text()).unwrap()
        };
        let one_fields = fields(one);
        let other_fields = fields(other);
        for (name, value) in &one_fields {
            prop_assert_eq!(Some(value), other_fields.get(name), "{}", name);
        }
        prop_assert!(one.to_text() == other.to_text());
        Ok(())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        // Sixteen shards merged in any order equal the unsharded run.
        // See https://github.com/locustio/locust/issues/2708
        // See https://github.com/artilleryio/artillery/issues/415
        #[test]
        fn shards_merge_exactly_in_any_order(
            rows in prop::collection::vec((any_sample(), 0..16_usize), 0..80),
            order in Just((0..16_usize).collect::<Vec<_>>()).prop_shuffle(),
        ) {
            let samples_of = |shard: Option<usize>| -> Vec<Sample> {
                let selected = rows.iter().filter(|(_, s)| shard.is_none_or(|shard| *s == shard));
                selected.map(|(sample, _)| *sample).collect()
            };
            let shards: Vec<RunResult> = (0..16)
                .map(|shard| shard_result(shard as u64 * 10, 10, &samples_of(Some(shard))))
                .collect();
            let shuffled: Vec<RunResult> = order.iter().map(|index| shards[*index].clone()).collect();
            let sum = merge_all(&shuffled);
            assert_same(&sum, &merge_all(&shards))?;

            let whole = shard_result(0, 160, &samples_of(None));
            prop_assert_eq!(&sum.account, &whole.account);
            prop_assert_eq!(&sum.series, &whole.series);
            prop_assert_eq!(&sum.samples, &whole.samples);
            prop_assert_eq!(&sum.figures.endpoints, &whole.figures.endpoints);
            prop_assert_eq!(&sum.figures.peak, &whole.figures.peak);
            prop_assert_eq!(&sum.populations, &whole.populations);

            let parsed = RunResult::read(sum.to_text().as_bytes()).unwrap();
            assert_same(&parsed, &sum)?;
        }
    }
}
