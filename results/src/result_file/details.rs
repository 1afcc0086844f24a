//! The object `details` of a result file.

use std::collections::{BTreeMap, BTreeSet};

use crate::recording::population::{AffectedAgent, ProcessEvidence};
use protocol::endpoint::Endpoint;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::label::ByLabel;
use crate::diagnosis::{Finding, Incident};
use crate::judging::caption::Caption;
use crate::judging::conclusion::Conclusion;
use crate::judging::content_violations::ContentViolations;
use crate::judging::declarations::Declarations;
use crate::judging::failed_checks::{CheckCounts, ExchangePool, FailedCheck, StalledOperations};
use crate::recording::population::composition::Composition;
use crate::recording::population::effects::NodeEffects;
use crate::recording::population::fleet::PopulationMetrics;
use crate::recording::population::reactions::Reactions;
use crate::recording::run::cpu_pressure::CpuPressure;
use crate::recording::run::observed::ObservedMetrics;
use crate::recording::run::panic::Panic;
use crate::recording::run::request_file::RequestFile;
use crate::recording::run::step_span::{self, StepSpan};
use crate::recording::traffic::breakdown::Breakdown;
use crate::recording::traffic::clients::Clients;
use crate::recording::traffic::har::RecordedExchange;
use crate::recording::traffic::request_log::RequestLog;
use crate::recording::traffic::sent::Origin;
use crate::recording::traffic::sent::SentRequests;
use crate::recording::traffic::whole_responses::WholeResponses;

/// Optional parts, such as `findings`, `incidents`, `parameters` and `tags`. Each is omitted if it
/// is empty, and older results may lack it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Details {
    /// For each repeated fault, how often it had triggered at the start of its second, third and
    /// later repetitions.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub counts_at_repeats: BTreeMap<String, Vec<u64>>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub traffic: Traffic,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub requests: RequestLog,
    /// The rows that `--requests` wrote beside this result, and those that it lost. A merged result
    /// has no such file.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub request_file: Option<RequestFile>,
    /// The outcomes of the scenario's own checks, by name.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub checks: BTreeMap<String, CheckCounts>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub stalled_operations: Vec<StalledOperations>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub node_effects: NodeEffects,
    /// The agent whose request failed first, unless a failed expectation has histories.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub affected_agent: Option<AffectedAgent>,
    /// In a run that did not pass, up to three agent processes, those that failed first.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub processes: Vec<ProcessEvidence>,
    /// By population, the agents that `--identities` restored as already enrolled.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub stored_agents: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub declarations: Declarations,
    /// The declared shared secrets that agents received.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub shared_secrets: BTreeSet<String>,
    /// The violations of the content invariants by kind, the worst first.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub content_violations: ContentViolations,
    /// Only in the result of a shard, which has not been evaluated.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub exchanges: ExchangePool,
    /// Every failed check with its exchanges; the expected failures come last.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub failures: Vec<FailedCheck>,
    /// The first exchanges of each error that no fault explains, except those in `failures`.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub unexplained_errors: Vec<RecordedExchange>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub whole_responses: WholeResponses,
    /// One entry for each machine of a live run.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub cpu_pressure: Vec<CpuPressure>,
    /// When each timeline step of a live run began and ended, sorted by step.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub step_spans: Vec<StepSpan>,
    /// The indexes of the timeline steps that were due, but had not finished when the run ended.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub cancelled_steps: BTreeSet<usize>,
    /// The first panic at each source location of the load generator.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub panics: Vec<Panic>,
    /// The deliberate defect that `--mutant` enabled.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub mutant: Option<String>,
    /// Response times of an external target by address, population, phase and `Server-Timing` name.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub breakdown: Breakdown,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub sent: SentRequests,
    /// Up to 200 incidents: first those that explain a failed expectation, and then the most
    /// harmful. Version 0.5.0 stored five.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub incidents: Vec<Incident>,
    /// The number of further incidents.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub omitted_incidents: u64,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub conclusion: Option<Conclusion>,
    /// Clearer words for some of the expectations.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub captions: Vec<Caption>,
    /// The notes that every run of this kind has, and that the compact summary leaves out.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub routine_notes: BTreeSet<String>,
    /// The incidents as text, followed by patterns in the portal's response times.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub findings: Vec<Finding>,
    /// The metrics of the expectations that select versions or statuses or limit each agent, by the
    /// index of the first that uses them. Each further expectation that selects versions has a
    /// copy. One that selects a status has all requests with it under one outcome.
    #[serde(skip_serializing_if = "crate::is_default", with = "as_pairs")]
    #[schemars(schema_with = "as_pairs::schema")]
    pub cohorts: BTreeMap<usize, PopulationMetrics>,
    /// The agents that met the trigger of each `each_agent` expectation.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub reactions: Vec<Reactions>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub composition: Composition,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub observed: ObservedMetrics,
    /// The HTTP clients of the simulated agents in a live run, and the protocols that they
    /// negotiated.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub clients: Clients,
    /// Whether the run was in virtual time. Results up to version 0.7.0 lack this field.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub virtual_time: Option<bool>,
    /// The value of each parameter that the scenario declares, and of `agents` and `tempo` if
    /// `--set` or `--each` gave them.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub parameters: BTreeMap<String, String>,
    /// For a scenario with parameters, a hash of each part of its load as it is written, before
    /// they are filled in. Results up to version 0.8.0 lack this field.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub written_load: BTreeMap<String, String>,
    /// The parts of the scenario that a capacity search did not test.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub left_out_of_search: Vec<String>,
    /// With `--jobs`, the most runs that shared the process, including this one.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub jobs: Option<u64>,
    /// What the run tested, as given with `--tag`.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub tags: BTreeMap<String, String>,
}

/// A map with numbers as its keys, which serde cannot read back from an object inside a flattened
/// struct.
mod as_pairs {
    use super::{BTreeMap, Deserialize, PopulationMetrics};

    type Cohorts = BTreeMap<usize, PopulationMetrics>;

    /// Refers to the result's own definition, because the schema of the details has none.
    pub(super) fn schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "array",
            "items": {
                "type": "array",
                "prefixItems": [{ "type": "integer" }, { "$ref": "#/$defs/PopulationMetrics" }],
            },
        })
    }

    pub(super) fn serialize<S: serde::Serializer>(
        cohorts: &Cohorts,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(cohorts)
    }

    pub(super) fn deserialize<'de, D: serde::Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Cohorts, D::Error> {
        Vec::<(usize, PopulationMetrics)>::deserialize(deserializer).map(Cohorts::from_iter)
    }
}

/// The body bytes of the requests that got a response, in a live run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Traffic {
    /// Request bodies.
    pub sent: ByLabel<Endpoint, u64>,
    /// Response bodies, before any decompression.
    pub received: ByLabel<Endpoint, u64>,
}

impl Details {
    /// Whether requests failed, and the scenario explains every one of them.
    pub fn are_all_failures_injected(&self) -> bool {
        let incidents = self.incidents.iter();
        let mut failures = incidents.filter(|it| it.failures() > 0).peekable();
        self.omitted_incidents == 0
            && failures.peek().is_some()
            && failures.all(|incident| incident.origin == Origin::Injected)
    }

    /// The reactions for the expectation at `index`.
    pub fn reactions_of(&self, index: usize) -> Option<&Reactions> {
        self.reactions.iter().find(|it| it.expectation == index)
    }

    /// The result of the expectation at `index` as one sentence, if it has one.
    pub fn sentence_of(&self, index: usize) -> Option<&str> {
        match self.reactions_of(index) {
            Some(reactions) => reactions.sentence.as_deref(),
            None => {
                let caption = self.captions.iter().find(|it| it.expectation == index)?;
                caption.sentence.as_deref()
            }
        }
    }

    /// Empty if the stored text and value of the expectation at `index` are shown as they are.
    pub fn caption_of(&self, index: usize) -> Caption {
        let mut captions = self.captions.iter();
        let caption = captions.find(|caption| caption.expectation == index);
        caption.cloned().unwrap_or_default()
    }

    /// All such sentences, by the index of their expectation.
    pub fn sentences(&self) -> BTreeMap<usize, String> {
        let sentence = |it: &Reactions| Some((it.expectation, it.sentence.clone()?));
        let captioned = |it: &Caption| Some((it.expectation, it.sentence.clone()?));
        let of_reactions = self.reactions.iter().filter_map(sentence);
        of_reactions
            .chain(self.captions.iter().filter_map(captioned))
            .collect()
    }

    pub fn add(&mut self, other: Self) {
        self.traffic.add(&other.traffic);
        self.clients.add(&other.clients);
        self.requests.add(other.requests);
        self.composition.add(&other.composition);
        self.observed.add(other.observed);

        for (index, theirs) in other.cohorts {
            let ours = self.cohorts.entry(index).or_default();
            ours.requests.add(&theirs.requests);
            ours.fleet.add(&theirs.fleet);
        }
        for reactions in other.reactions {
            reactions.add_to(&mut self.reactions);
        }

        self.sent.add(other.sent);
        self.routine_notes.extend(other.routine_notes);
        self.breakdown.add(&other.breakdown);
        self.mutant = self.mutant.take().or(other.mutant);
        self.virtual_time = self.virtual_time.or(other.virtual_time);
        self.parameters.extend(other.parameters);
        self.written_load.extend(other.written_load);
        self.tags.extend(other.tags);
        if self.left_out_of_search.is_empty() {
            self.left_out_of_search = other.left_out_of_search;
        }

        for (name, counts) in other.checks {
            self.checks.entry(name).or_default().add(counts);
        }
        for stalled in other.stalled_operations {
            stalled.add_to(&mut self.stalled_operations);
        }
        self.node_effects.add(other.node_effects);
        let affected = self
            .affected_agent
            .take()
            .into_iter()
            .chain(other.affected_agent);
        self.affected_agent = affected.min_by_key(|it| (it.since, it.history.agent.clone()));
        self.processes.extend(other.processes);
        for (population, theirs) in other.stored_agents {
            let ours = self.stored_agents.entry(population).or_default();
            *ours = ours.saturating_add(theirs);
        }
        self.shared_secrets.extend(other.shared_secrets);
        self.content_violations.add(other.content_violations);

        self.cpu_pressure.extend(other.cpu_pressure);
        self.cpu_pressure.sort_by_key(|it| it.shard);
        self.exchanges.add(other.exchanges);
        self.whole_responses.add(other.whole_responses);
        step_span::add(&mut self.step_spans, other.step_spans);
        self.cancelled_steps.extend(other.cancelled_steps);
        for panic in other.panics {
            if self.panics.iter().all(|it| it.location != panic.location) {
                self.panics.push(panic);
            }
        }

        for (name, theirs) in other
            .counts_at_repeats
            .into_iter()
            .filter(|(_, it)| !it.is_empty())
        {
            let ours = self.counts_at_repeats.entry(name).or_default();
            ours.resize(ours.len().max(theirs.len()), 0);
            ours.iter_mut()
                .zip(theirs)
                .for_each(|(ours, theirs)| *ours = ours.saturating_add(theirs));
        }
    }
}

impl Traffic {
    pub fn record(&mut self, endpoint: Endpoint, sent: usize, received: usize) {
        self.sent[endpoint] += sent as u64;
        self.received[endpoint] += received as u64;
    }

    pub fn add(&mut self, other: &Self) {
        self.sent.add(&other.sent);
        self.received.add(&other.received);
    }
}
