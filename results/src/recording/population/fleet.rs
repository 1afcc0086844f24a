//! Fleet-wide counters that merge exactly across shards.
//!
//! The backend that runs the agents fills them in, and [`statistics`](crate::judging::statistics) summarizes
//! them. Request durations are in [`samples`](crate::recording::traffic::samples).

use std::collections::BTreeMap;

use protocol::string_enum;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use protocol::pbx::operation::OperationKind;
use protocol::pbx::sync::OperationState;

use crate::base::histogram::Histogram;
use crate::base::label::ByLabel;
use crate::base::micros::Micros;
use crate::recording::population::agents::AgentName;
use crate::recording::population::offenders::Offenders;
use crate::recording::population::worst::WorstAgents;
use crate::recording::traffic::recorder::RequestMetrics;
use crate::recording::traffic::responses::Responses;
use protocol::label::{Label, as_name};

/// Fleet-wide counters.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Fleet {
    /// Agents in the scenario.
    pub agents: u64,
    /// Agents with a usable identity at the end.
    pub enrolled: u64,
    /// Agents that are not enrolled.
    #[serde(default)]
    pub not_enrolled: WorstAgents,
    /// Agents that were revoked or had given up by the end.
    pub idle: u64,
    /// Agents that crashed and booted again.
    pub crashes: u64,
    /// Sync regularity.
    #[serde(flatten)]
    pub syncs: Syncs,
    /// How fast agents applied new documents.
    pub convergence: Convergence,
    /// Recovery after each point in time that the scenario names.
    #[serde(default)]
    pub recoveries: Vec<Recovery>,
    /// Requests sent before a required wait had passed.
    pub early_retries: u64,
    /// Requests that the portal had seen before (400 `replayed`).
    pub replays: u64,
    /// Agent updates that were started.
    pub update_attempts: u64,
    /// Agents by the version of their last committed update. Includes every attempted version.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub updated: BTreeMap<String, u64>,
    /// Agents that did not reach that version.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub not_updated: BTreeMap<String, WorstAgents>,
    /// Surplus identities per agent, plus surplus agents per identity.
    pub duplicate_identities: u64,
    /// Agents with a duplicate or shared identity.
    // "Doubled" means duplicated. These are the agents behind `duplicate_identities`.
    #[serde(default)]
    pub doubled: WorstAgents,
    /// Assigned operations, by kind and final state.
    pub operations: ByLabel<Kind, ByLabel<OperationEnd, u64>>,
    /// Agents with an unsuccessful operation, by kind and state.
    #[serde(default)]
    pub unsuccessful: ByLabel<Kind, ByLabel<OperationEnd, WorstAgents>>,
    /// Agents that violated an expectation.
    // "Unwanted" is the behaviour that an expectation limits. Each entry has one limit and its
    // violators.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unwanted: Vec<Offenders>,
    /// Results of finished operations, by how often the portal has them.
    pub results: Results,
    /// Agents with a result that the portal does not have, or has more than once.
    // "Not once" means not delivered exactly once.
    #[serde(default)]
    pub not_once: WorstAgents,
    /// Injection counts of node faults, by rule name.
    // A fault rule "strikes" each time that it injects its fault.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub struck: BTreeMap<String, u64>,
    /// Agents that gave up or failed to enroll although the scenario did not intend it.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub lost: u64,
    /// Unfinished operations that were still making progress when the run ended, by kind.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub cut_off: ByLabel<Kind, u64>,
    /// Errors and protocol violations in the responses that agents received.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub responses: Responses,
    /// Separate metrics for each population that an expectation names.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub populations: BTreeMap<String, PopulationMetrics>,
}

/// The metrics of one population.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct PopulationMetrics {
    /// The population's request metrics.
    pub requests: RequestMetrics,
    /// The population's agent counters.
    pub fleet: Fleet,
}

/// Sync regularity over the run or a time window.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Syncs {
    /// Time between successful syncs, including the warm-up.
    pub staleness: Staleness,
    /// Syncs that healthy agents would have made inside the window, in millionths of a sync: each
    /// agent's time since it enrolled or first failed to, over its mean interval. Stops and waits
    /// that the scenario intended are excluded.
    #[serde(rename = "syncs_expected_millionths")]
    pub expected_millionths: u64,
    /// Expected syncs that are missing and not explained by the interval and jitter, in millionths.
    #[serde(default, rename = "syncs_missing_millionths")]
    pub missing_millionths: u64,
    /// Agents with missing syncs, ranked by the time that those represent.
    #[serde(default, rename = "syncs_missing")]
    pub missing: WorstAgents,
}

/// Time between successful syncs.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Staleness {
    /// Gaps between an agent's successful syncs, and from its last one to the end.
    gaps: Histogram,
    /// The longest gap, to the microsecond.
    longest: Micros,
}

/// How fast agents applied new documents. Each agent of a cluster must apply each document once.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Convergence {
    /// Expected applications: one per agent and document.
    // "Owed" means expected. It is the total with which the count of `reached` is compared.
    pub owed: u64,
    /// Time from setting a document until an agent reports it, or a later one, as applied.
    pub reached: Histogram,
    /// The same for each document, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    documents: Vec<DocumentConvergence>,
    /// Agents that an external target never sent a document. They count against the first document
    /// of the others.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub without_document: u64,
}

/// Convergence on one document.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Followed")]
struct DocumentConvergence {
    // The number of agents that were expected to apply this document.
    owed: u64,
    reached: Histogram,
    /// How long the agents that never applied it had waited when the run ended or they became idle.
    #[serde(default, skip_serializing_if = "Histogram::is_empty")]
    waited: Histogram,
}

impl DocumentConvergence {
    /// The share of agents that applied the document within `limit`. Returns `None` if no agent
    /// applied it or waited that long.
    fn share_within(&self, limit: Micros, unserved: u64) -> Option<f64> {
        let expected = self.expected_within(limit, unserved);
        (expected > 0).then(|| self.reached.count_within(limit) as f64 / expected as f64)
    }

    fn expected_within(&self, limit: Micros, unserved: u64) -> u64 {
        self.owed.saturating_sub(self.waited.count_below(limit)) + unserved
    }
}

/// How long the slowest of the agents that must meet a deadline took.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimeTaken {
    /// If not, `time` is how long they had waited when the run ended.
    pub is_unfinished: bool,
    pub time: Micros,
}

/// The number of agents that make up `share` of `total`, and at least one.
fn rank_of(share: f64, total: u64) -> u64 {
    // The epsilon compensates for shares such as 0.9 that are inexact in binary.
    ((share * total as f64 - 1e-9).ceil() as u64).max(1)
}

/// Recovery after a point in time, such as the end of an outage. Each agent must complete one sync
/// after it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Recovery {
    /// The point in time, since the start of the run.
    pub after: Micros,
    /// Agents that had started by then, except those that the scenario meant to stop.
    // "Owed" means expected: each of these agents has to sync again.
    pub owed: u64,
    /// Time from then to each agent's first successful sync.
    // An agent is "back" when it has recovered.
    pub back: Histogram,
    /// The agents that took longest or never recovered.
    pub worst: WorstAgents,
}

/// Results of finished operations, by how often the portal has them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Results {
    /// Delivered exactly once.
    pub once: u64,
    /// Finished at the agent, unknown at the portal.
    pub missing: u64,
    /// More than once, or with another content.
    pub repeated: u64,
}

string_enum! {
    /// The state of an operation at the end of a run.
    pub enum OperationEnd ("operation state") {
        Succeeded = "succeeded",
        /// A step failed.
        Failed = "failed",
        /// The agent declined to start the operation.
        Refused = "refused",
        /// The agent does not know the operation's kind.
        Unsupported = "unsupported",
        /// The portal has no final event.
        Unfinished = "unfinished",
    }
}

impl From<OperationState> for OperationEnd {
    fn from(state: OperationState) -> Self {
        match state {
            OperationState::Running => OperationEnd::Unfinished,
            OperationState::Succeeded => OperationEnd::Succeeded,
            OperationState::Failed => OperationEnd::Failed,
            OperationState::Unsupported => OperationEnd::Unsupported,
            OperationState::Refused => OperationEnd::Refused,
        }
    }
}

/// An operation kind as a label. All kinds that the protocol does not define share the label
/// `unknown`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Kind(u8);

impl Kind {
    const COUNT: usize = protocol::pbx::operation::Kind::ALL.len() + 1;

    const ALL: [Kind; Self::COUNT] = {
        let mut all = [Kind(0); Self::COUNT];
        let mut index = 0;
        while index < Self::COUNT {
            all[index] = Kind(index as u8);
            index += 1;
        }
        all
    };
}

impl From<&OperationKind> for Kind {
    fn from(kind: &OperationKind) -> Self {
        let known = protocol::pbx::operation::Kind::of(kind).map(|kind| kind as usize);
        Self::ALL[known.unwrap_or(protocol::pbx::operation::Kind::ALL.len())]
    }
}

impl Label for Kind {
    const NOUN: &'static str = "operation kind";

    fn all() -> &'static [Self] {
        &Self::ALL
    }

    fn index(self) -> usize {
        usize::from(self.0)
    }

    fn label(self) -> &'static str {
        protocol::pbx::operation::Kind::ALL
            .get(self.index())
            .map_or("unknown", protocol::pbx::operation::Kind::as_str)
    }
}

impl Serialize for Kind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        as_name::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Kind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        as_name::deserialize(deserializer)
    }
}

impl JsonSchema for Kind {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Kind".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let labels: Vec<&str> = Self::ALL.iter().map(|kind| kind.label()).collect();
        json_schema!({ "enum": labels })
    }
}

impl Fleet {
    /// Counts an assigned operation by its final state.
    pub fn operation(&mut self, kind: &OperationKind, end: OperationEnd) {
        self.operations[Kind::from(kind)][end] += 1;
    }

    /// Applies `count` to the whole fleet and, if it has separate metrics, to `population`.
    pub fn count_for(&mut self, population: Option<&str>, count: impl Fn(&mut Fleet)) {
        count(self);
        if let Some(name) = population {
            count(&mut self.populations.entry(name.to_owned()).or_default().fleet);
        }
    }

    /// Merges another shard's counters.
    pub fn add(&mut self, other: &Fleet) {
        // The pattern names every field, so that a new one cannot be forgotten.
        let Fleet {
            agents,
            enrolled,
            not_enrolled,
            idle,
            crashes,
            syncs,
            convergence,
            recoveries,
            early_retries,
            replays,
            update_attempts,
            updated,
            not_updated,
            duplicate_identities,
            doubled,
            operations,
            unsuccessful,
            unwanted,
            results,
            not_once,
            struck,
            lost,
            cut_off,
            responses,
            populations,
        } = other;

        self.lost += lost;
        self.cut_off.add(cut_off);
        self.responses.add(responses);
        for (name, theirs) in populations {
            let ours = self.populations.entry(name.clone()).or_default();
            ours.requests.add(&theirs.requests);
            ours.fleet.add(&theirs.fleet);
        }

        self.agents += agents;
        self.enrolled += enrolled;
        self.not_enrolled.add(not_enrolled);
        self.idle += idle;
        self.crashes += crashes;

        self.syncs.add(syncs);
        self.convergence.add(convergence);
        for theirs in recoveries {
            let mut ours = self.recoveries.iter_mut();
            match ours.find(|ours| ours.after == theirs.after) {
                Some(ours) => ours.add(theirs),
                None => self.recoveries.push(theirs.clone()),
            }
        }

        self.early_retries += early_retries;
        self.replays += replays;
        self.update_attempts += update_attempts;
        self.duplicate_identities += duplicate_identities;
        self.doubled.add(doubled);

        self.operations.add_with(operations, ByLabel::add);
        for (kind, states) in unsuccessful.iter() {
            self.unsuccessful[kind].add_with(states, WorstAgents::add);
        }
        Offenders::add_all(&mut self.unwanted, unwanted);
        self.results.add(results);
        self.not_once.add(not_once);

        for (version, theirs) in not_updated {
            let ours = self.not_updated.entry(version.clone()).or_default();
            ours.add(theirs);
        }
        add_counts(&mut self.updated, updated);
        add_counts(&mut self.struck, struck);
    }
}

fn add_counts(ours: &mut BTreeMap<String, u64>, theirs: &BTreeMap<String, u64>) {
    for (name, count) in theirs {
        *ours.entry(name.clone()).or_default() += count;
    }
}

impl Syncs {
    /// The share of expected syncs that is missing. One agent's surplus does not offset another's
    /// deficit. Returns `None` if no sync was expected.
    pub fn deficit(&self) -> Option<f64> {
        (self.expected_millionths > 0)
            .then(|| self.missing_millionths as f64 / self.expected_millionths as f64)
    }

    /// Merges another shard's counters.
    pub(crate) fn add(&mut self, other: &Syncs) {
        self.staleness.add(&other.staleness);
        self.expected_millionths += other.expected_millionths;
        self.missing_millionths += other.missing_millionths;
        self.missing.add(&other.missing);
    }
}

impl Staleness {
    /// Records the time between two successful syncs of an agent, or from its last one to the end
    /// of the run.
    pub fn gap(&mut self, gap: Micros) {
        self.gaps.record(gap);
        self.longest = self.longest.max(gap);
    }

    /// The gap at `quantile` (0 to 1). Returns `None` without samples.
    pub fn quantile(&self, quantile: f64) -> Option<Micros> {
        // The histogram rounds up, but the longest gap is known exactly.
        match self.gaps.quantile(quantile) {
            Some(gap) if quantile < 1.0 => Some(gap.min(self.longest)),
            Some(_) => Some(self.longest),
            None => None,
        }
    }

    /// The number of recorded gaps.
    pub fn count(&self) -> u64 {
        self.gaps.count()
    }

    fn add(&mut self, other: &Staleness) {
        self.gaps.add(&other.gaps);
        self.longest = self.longest.max(other.longest);
    }
}

impl Convergence {
    /// Records that an agent must apply a document. Documents are numbered from 0, in the order in
    /// which they were set.
    pub fn record_expected(&mut self, document: usize) {
        self.owed += 1;
        self.document_mut(document).owed += 1;
    }

    /// Exempts an agent that became idle after it had waited `waited` for a document.
    pub fn record_exempt(&mut self, document: usize, waited: Micros) {
        self.owed -= 1;
        self.record_unapplied(document, waited);
    }

    /// Records that an agent stopped waiting for a document after `waited`, without having applied
    /// it.
    pub fn record_unapplied(&mut self, document: usize, waited: Micros) {
        self.document_mut(document).waited.record(waited);
    }

    /// Records that an agent reported a document as applied, `elapsed` after it was set.
    pub fn record_applied(&mut self, document: usize, elapsed: Micros) {
        self.reached.record(elapsed);
        self.document_mut(document).reached.record(elapsed);
    }

    fn document_mut(&mut self, document: usize) -> &mut DocumentConvergence {
        if self.documents.len() <= document {
            self.documents
                .resize(document + 1, DocumentConvergence::default());
        }
        &mut self.documents[document]
    }

    /// The lowest share, over all documents, of agents that applied the document within `limit`.
    /// Returns `None` if no application was expected.
    pub fn share_within(&self, limit: Micros) -> Option<f64> {
        if self.documents.is_empty() {
            // Older results have no per-document data, only one overall share.
            return (self.owed > 0)
                .then(|| self.reached.count_within(limit) as f64 / self.owed as f64);
        }
        self.worst_document(limit).map(|(_, share)| share)
    }

    /// The number of the first document with the lowest share within `limit`, and that share.
    pub fn worst_document(&self, limit: Micros) -> Option<(usize, f64)> {
        let shares = self
            .documents
            .iter()
            .enumerate()
            .filter_map(|(index, document)| {
                Some((index, document.share_within(limit, self.unserved(index))?))
            });
        shares.min_by(|(_, one), (_, other)| one.total_cmp(other))
    }

    /// The number of agents that had to apply that document within `limit`. If none was late, it is
    /// that of the document with the most agents.
    pub fn worst_expected(&self, limit: Micros) -> Option<u64> {
        let expected =
            |index: usize| self.documents[index].expected_within(limit, self.unserved(index));
        match self.worst_document(limit)? {
            (_, 1.0..) => (0..self.documents.len()).map(expected).max(),
            (index, _) => Some(expected(index)),
        }
    }

    /// The longest time that any document needed to reach `share` of its agents. Agents that had
    /// waited for less than `limit` when the run ended do not count.
    pub fn time_for(&self, share: f64, limit: Micros) -> Option<TimeTaken> {
        let of_document = |(index, document): (usize, &DocumentConvergence)| {
            let expected = document.expected_within(limit, self.unserved(index));
            let time = document.reached.at_rank(rank_of(share, expected));
            (expected > 0).then(|| TimeTaken {
                is_unfinished: time.is_none(),
                time: time.or(document.waited.max()).unwrap_or(limit),
            })
        };
        self.documents
            .iter()
            .enumerate()
            .filter_map(of_document)
            .max()
    }

    /// The agents without any document count against the first one.
    fn unserved(&self, document: usize) -> u64 {
        if document == 0 {
            self.without_document
        } else {
            0
        }
    }

    /// The time until the share `quantile` (0 to 1) of the expected applications was complete.
    /// Returns `None` if that never happened.
    pub(crate) fn time_to(&self, quantile: f64) -> Option<Micros> {
        let rank = (quantile.clamp(0.0, 1.0) * self.owed as f64).ceil() as u64;
        self.reached.at_rank(rank.max(1))
    }

    fn add(&mut self, other: &Convergence) {
        self.owed += other.owed;
        self.reached.add(&other.reached);
        self.without_document += other.without_document;
        for (index, theirs) in other.documents.iter().enumerate() {
            let ours = self.document_mut(index);
            ours.owed += theirs.owed;
            ours.reached.add(&theirs.reached);
            ours.waited.add(&theirs.waited);
        }
    }
}

impl Recovery {
    /// Starts tracking recovery after `time`.
    pub fn after(time: Micros) -> Self {
        Recovery {
            after: time,
            ..Recovery::default()
        }
    }

    /// Records an agent's first successful sync, `elapsed` after the starting time.
    pub fn record(&mut self, agent: impl FnOnce() -> AgentName, elapsed: Micros) {
        self.back.record(elapsed);
        self.worst.record(elapsed, agent);
    }

    /// The share of agents that recovered within `limit`. Returns `None` if no agent had to
    /// recover.
    pub fn share_within(&self, limit: Micros) -> Option<f64> {
        (self.owed > 0).then(|| self.back.count_within(limit) as f64 / self.owed as f64)
    }

    /// The time until `share` of the agents had recovered. The run ended at `end`.
    pub fn time_for(&self, share: f64, end: Micros) -> TimeTaken {
        let rank = rank_of(share, self.owed);
        // The histogram rounds up, but the ranking has the exact time of the slowest.
        let slowest = self.worst.worst().map(|(_, time)| time);
        let time = self.back.at_rank(rank).map(|time| match slowest {
            Some(slowest) if rank == self.owed => slowest,
            _ => time,
        });
        TimeTaken {
            is_unfinished: time.is_none(),
            time: time.unwrap_or_else(|| end.since(self.after)),
        }
    }

    /// The agents that did not recover within `limit`: the names of the slowest, and the total
    /// count.
    pub fn slower_than(&self, limit: Micros) -> (Vec<AgentName>, u64) {
        let within = self.back.count_within(limit);
        (
            self.worst.exceeding(limit),
            self.owed.saturating_sub(within),
        )
    }

    fn add(&mut self, other: &Recovery) {
        self.owed += other.owed;
        self.back.add(&other.back);
        self.worst.add(&other.worst);
    }
}

impl Results {
    pub fn total(&self) -> u64 {
        self.once + self.missing + self.repeated
    }

    fn add(&mut self, other: &Results) {
        self.once += other.once;
        self.missing += other.missing;
        self.repeated += other.repeated;
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn seconds(s: u64) -> Micros {
        Micros::from_seconds(s)
    }

    /// The name of an agent in `some_fleet(seed)`.
    fn name(seed: u64, agent: u64) -> impl Fn() -> AgentName {
        move || AgentName {
            cluster: format!("c-{seed}"),
            node: format!("n-{agent}"),
        }
    }

    /// A fleet in which every counter has a different value, derived from `seed`.
    pub(crate) fn some_fleet(seed: u64) -> Fleet {
        let mut fleet = Fleet {
            agents: seed + 1,
            enrolled: seed,
            idle: seed + 2,
            crashes: seed + 3,
            early_retries: seed + 4,
            replays: seed + 5,
            update_attempts: seed + 6,
            duplicate_identities: seed + 7,
            results: Results {
                once: seed,
                missing: seed + 8,
                repeated: seed + 9,
            },
            ..Fleet::default()
        };
        fleet.syncs.expected_millionths = seed * 1_000;
        fleet.syncs.missing_millionths = seed * 100;
        let mut recovery = Recovery::after(seconds(60));
        recovery.owed = seed + 1;
        for span in 0..seed {
            fleet.syncs.staleness.gap(seconds(span));
            fleet.convergence.reached.record(seconds(span));
            recovery.record(name(seed, span), seconds(span));
        }
        fleet.recoveries.push(recovery);
        fleet.not_enrolled.record(Micros::ZERO, name(seed, 0));
        fleet.doubled.record(Micros::ZERO, name(seed, 1));
        fleet.not_once.record(Micros::ZERO, name(seed, 2));
        fleet.syncs.missing.record(seconds(seed), name(seed, 3));
        let kind = Kind::from(&OperationKind::SnapshotSave);
        fleet.unsuccessful[kind][OperationEnd::Failed].record(Micros::ZERO, name(seed, 4));
        let not_updated = fleet.not_updated.entry("1.5.0".to_owned()).or_default();
        not_updated.record(Micros::ZERO, name(seed, 5));
        fleet.convergence.owed = seed;
        fleet.operation(&OperationKind::SnapshotSave, OperationEnd::Succeeded);
        fleet
    }

    #[test]
    fn merge_adds_every_field() {
        let mut sum = some_fleet(10);
        sum.add(&some_fleet(20));
        let mut reversed = some_fleet(20);
        reversed.add(&some_fleet(10));

        assert_eq!(sum, reversed);
        assert_eq!(
            (sum.agents, sum.enrolled, sum.idle, sum.crashes),
            (32, 30, 34, 36)
        );
        assert_eq!(
            (sum.early_retries, sum.replays, sum.update_attempts),
            (38, 40, 42)
        );
        assert_eq!(sum.duplicate_identities, 44);
        assert_eq!(sum.syncs.expected_millionths, 30_000);
        assert_eq!(sum.syncs.missing_millionths, 3_000);
        assert_eq!(
            (sum.results.once, sum.results.missing, sum.results.repeated),
            (30, 46, 48)
        );
        assert_eq!(
            (sum.convergence.owed, sum.convergence.reached.count()),
            (30, 30)
        );
        assert_eq!(sum.syncs.staleness.count(), 30);

        let kind = Kind::from(&OperationKind::SnapshotSave);
        assert_eq!(sum.operations[kind][OperationEnd::Succeeded], 2);
        let rankings = [
            &sum.not_enrolled,
            &sum.doubled,
            &sum.not_once,
            &sum.syncs.missing,
            &sum.unsuccessful[kind][OperationEnd::Failed],
            &sum.not_updated["1.5.0"],
        ];
        assert_eq!(rankings.map(WorstAgents::agents), [2; 6]);

        let [recovery] = &sum.recoveries[..] else {
            panic!("{:?}", sum.recoveries);
        };
        assert_eq!((recovery.owed, recovery.back.count()), (32, 30));
        // No agent of the smaller fleet is among the worst.
        let worst: Vec<_> = (15..20).rev().map(|agent| name(20, agent)()).collect();
        assert_eq!(recovery.slower_than(seconds(14)), (worst, 7));
    }

    // Full convergence on the first document must not hide a failure on a later one.
    #[test]
    fn convergence_is_measured_per_document() {
        let mut convergence = Convergence::default();
        for _ in 0..4 {
            (0..3).for_each(|document| convergence.record_expected(document));
            convergence.record_applied(0, seconds(1));
            convergence.record_applied(2, seconds(3));
        }
        assert_eq!(convergence.share_within(seconds(10)), Some(0.0));
        (0..3).for_each(|_| convergence.record_applied(1, seconds(20)));
        assert_eq!(convergence.share_within(seconds(20)), Some(0.75));
        let mut sum = Convergence::default();
        sum.record_expected(0);
        sum.add(&convergence);
        assert_eq!(sum.share_within(seconds(20)), Some(0.75));
        assert_eq!(sum.share_within(seconds(2)), Some(0.0));
        assert_eq!((sum.owed, sum.reached.count()), (13, 11));
    }

    // An agent that is revoked, or whose run ends, counts as late only if it had already waited for
    // the whole limit.
    #[test]
    fn interrupted_wait_does_not_count_as_late() {
        let mut convergence = Convergence::default();
        (0..4).for_each(|_| convergence.record_expected(0));
        convergence.record_applied(0, seconds(5));
        convergence.record_exempt(0, seconds(10));
        convergence.record_unapplied(0, seconds(20));
        convergence.record_unapplied(0, seconds(40));
        let within = |limit| convergence.share_within(seconds(limit));
        let shares = [5, 10, 20, 30, 40].map(within);
        assert_eq!(shares, [0.25, 0.25, 1.0 / 3.0, 0.5, 0.5].map(Some));
        assert_eq!(convergence.owed, 3);
        let mut no_waiters = Convergence::default();
        no_waiters.record_expected(0);
        no_waiters.record_unapplied(0, seconds(10));
        assert_eq!(no_waiters.share_within(seconds(30)), None);
    }

    // Long runs test outages that last for hours.
    #[test]
    fn distinguishes_durations_of_hours() {
        let hours = |hours: u64| seconds(hours * 3_600);
        let mut recovery = Recovery::after(seconds(60));
        recovery.owed = 1;
        recovery.record(name(1, 0), hours(6));
        let mut convergence = Convergence::default();
        convergence.record_expected(0);
        convergence.record_applied(0, hours(6));
        let mut staleness = Staleness::default();
        staleness.gap(hours(6));
        staleness.gap(hours(9));
        for (limit, share) in [(1, 0.0), (2, 0.0), (7, 1.0)] {
            assert_eq!(recovery.share_within(hours(limit)), Some(share));
            assert_eq!(convergence.share_within(hours(limit)), Some(share));
        }
        let median = staleness.quantile(0.5).unwrap().as_seconds();
        assert!((median - 21_600.0).abs() < 21.6, "{median}");
    }

    #[test]
    fn recovery_names_late_agents() {
        let mut recovery = Recovery::after(seconds(60));
        assert_eq!(recovery.share_within(seconds(1)), None);
        recovery.owed = 4;
        for (agent, elapsed) in [(0, 5), (1, 30), (2, 31)] {
            recovery.record(name(1, agent), seconds(elapsed));
        }
        // One agent has not recovered when the run ends 100 s later.
        recovery.worst.record(seconds(100), name(1, 3));
        assert_eq!(recovery.share_within(seconds(30)), Some(0.5));
        let (names, count) = recovery.slower_than(seconds(30));
        assert_eq!((names, count), (vec![name(1, 3)(), name(1, 2)()], 2));
    }

    #[test]
    fn longest_gap_is_exact() {
        let mut staleness = Staleness::default();
        assert_eq!(staleness.quantile(1.0), None);
        staleness.gap(seconds(30));
        staleness.gap(seconds(86_399));
        assert_eq!(staleness.quantile(1.0), Some(seconds(86_399)));
        let median = staleness.quantile(0.5).unwrap().as_seconds();
        assert!((median - 30.0).abs() < 0.1, "{median}");
    }

    #[test]
    fn convergence_counts_agents_that_never_applied() {
        let mut convergence = Convergence {
            owed: 4,
            ..Convergence::default()
        };
        assert_eq!(Convergence::default().share_within(seconds(1)), None);
        for s in [1, 2, 30] {
            convergence.reached.record(seconds(s));
        }
        assert_eq!(convergence.share_within(seconds(10)), Some(0.5));
        assert_eq!(convergence.share_within(seconds(60)), Some(0.75));
        let median = convergence.time_to(0.5).unwrap().as_seconds();
        assert!((median - 2.0).abs() < 0.01, "{median}");
        assert_eq!(convergence.time_to(1.0), None);
    }

    #[test]
    fn unknown_operation_kinds_share_one_label() {
        let unknown = Kind::from(&OperationKind::Unknown("disk.wipe".to_owned()));
        assert_eq!(unknown.label(), "unknown");
        for kind in Kind::ALL {
            assert_eq!(Kind::from_label(kind.label()), Some(kind));
            assert_eq!(Kind::ALL[kind.index()], kind);
        }
    }
}
