//! Merges the reports of a run's parts into one result, counting everything exactly once.

use std::collections::{BTreeMap, BTreeSet};

use agent_drive::secrets::{is_secret_label, redact_known};
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::AgentId;
use protocol::outcome::{Class, Outcome};
use protocol::problem::ProblemCode;
use protocol::text::printable;
use protocol::time::Timestamp;
use redaction::REDACTED;
use results::population::Fleet;
use results::run::{Step, StepStatus, Unavailable};
use results::traffic::{PortalCounters, RequestMetrics};
use results::{Details, Quantity, RunInfo, RunResult, SUSPECT_SHARE, Window};
use scenario::Scenario;

use crate::metrics::GRACE;
use crate::metrics::agent_problems::{AgentProblems, counted};
use crate::metrics::attribution::Attribution;
use crate::metrics::sum::ShardReport;
use crate::usage;

/// The final report of one part of a fleet and its portal.
pub(crate) struct PartReport {
    pub(crate) shard: ShardReport,
    /// Statistics of the operations that the timeline queued for this part.
    pub(crate) operations: Fleet,
    /// The counters of the part's embedded portal.
    pub(crate) portal: Option<PortalCounters>,
    /// The CPU time of that portal in microseconds, if it has its own threads.
    pub(crate) portal_cpu_us: Option<u64>,
    /// The status of each timeline step in this part. Empty if all parts share one timeline.
    pub(crate) timeline: Vec<Step>,
    pub(crate) notes: Vec<String>,
    pub(crate) unchecked_content: bool,
    pub(crate) details: Details,
}

/// How often to check whether all agents have stopped.
pub(crate) const STOP_POLL_INTERVAL_MS: u64 = 20;

/// The note about agents whose last request did not finish within the grace period.
pub(crate) fn no_response_note(agents: u64) -> String {
    format!(
        "no response {} s after the end for {}; their requests count as `timed_out_answer`",
        GRACE.as_secs(),
        counted(agents, "agent", "agents"),
    )
}

/// The timeline before any step has run. Steps that need an unavailable capability are marked as
/// skipped.
pub fn timeline(scenario: &Scenario, unavailable: &Unavailable) -> Vec<Step> {
    let steps = scenario.timeline.iter().zip(scenario.step_texts());
    let steps = steps.map(|(entry, what)| Step {
        due: entry.at.into(),
        what,
        became: if scenario.skips(unavailable).step(&entry.action).is_some() {
            StepStatus::LeftOut
        } else {
            StepStatus::ToCome
        },
    });
    steps.collect()
}

/// The metadata of a run on this machine against the embedded portal.
pub(crate) fn run_info(
    scenario: &Scenario,
    window: Window,
    started_at: Timestamp,
    ended_at: Timestamp,
) -> RunInfo {
    let text = scenario.text_without_labels(is_secret_label);
    RunInfo {
        scenario: scenario.name.clone(),
        scenario_sha256: Sha256Hex::of(text.as_bytes()),
        scenario_toml: text,
        overrides: scenario.stored_overrides(),
        seed: scenario.seed,
        window,
        portal: None,
        versions: BTreeMap::new(),
        commit: None,
        started_at,
        ended_at,
        hosts: [usage::host_info()].into(),
    }
}

/// The tags as a result stores them. Call it after the run, when all secrets are registered.
pub fn redacted_tags(tags: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let redact = |(name, value): (&String, &String)| {
        let value = if is_secret_label(name) {
            REDACTED.to_owned()
        } else {
            // `redact` would take a commit hash for a key.
            printable(&redact_known(value))
        };
        (name.clone(), value)
    };
    tags.iter().map(redact).collect()
}

/// Builds the result of a run from its parts, which may be added in any order.
pub(crate) struct ResultMerger {
    /// Has no metrics or statistics until [`Self::finish`] fills them in.
    pub(crate) result: RunResult,
    recorded: RequestMetrics,
    fleet: Fleet,
    problems: AgentProblems,
    /// The agent IDs in the parts that were added so far.
    identities: BTreeSet<AgentId>,
}

impl ResultMerger {
    /// Starts from a result that has no parts yet.
    pub(crate) fn new(result: RunResult) -> Self {
        Self {
            result,
            recorded: RequestMetrics::default(),
            fleet: Fleet::default(),
            problems: AgentProblems::default(),
            identities: BTreeSet::new(),
        }
    }

    pub(crate) fn add(&mut self, part: PartReport) {
        let PartReport {
            shard,
            operations,
            portal,
            portal_cpu_us: _,
            timeline,
            notes,
            unchecked_content,
            details,
        } = part;
        let mut part = RunResult::new(self.result.run.clone(), shard.populations);
        let mut fleet = shard.fleet;
        fleet.add(&operations);
        // A part has already counted the duplicates among its own agents.
        for identity in shard.identities.into_iter().collect::<BTreeSet<_>>() {
            fleet.duplicate_identities += u64::from(!self.identities.insert(identity));
        }
        self.recorded.add(&shard.recorded);
        self.fleet.add(&fleet);
        part.referees = shard.referees;
        part.generator = shard.generator;
        part.portal = portal;
        part.timeline = timeline;
        part.notes.extend(notes);
        part.unchecked_content = unchecked_content;
        part.details = details;
        self.problems.add(shard.complaints);
        self.result
            .merge(part)
            .expect("they are disjoint parts of one run");
    }

    /// Completes the result, after all parts have been added.
    pub(crate) fn finish(mut self) -> RunResult {
        self.result.fill(self.recorded, self.fleet);
        let attribution = Attribution::of(&self.result);
        let mut found: Vec<_> = self.problems.notes(Some(&attribution)).collect();
        found.extend(transport_note(&self.result, &attribution));
        found.extend(enrollment_conflict_note(&attribution));
        found.extend(unknown_agent_note(&attribution));
        let result = &mut self.result;
        let notes = &mut result.notes;
        notes.extend(found);
        let responses = &result.fleet.responses;
        if result.run.portal.is_some() && responses.agents_with_document == 0 {
            notes.insert(
                "no agent ever received a document, so this run did not test applying one"
                    .to_owned(),
            );
        }
        if !responses.unknown_fields.is_empty() {
            let names: Vec<&str> = responses
                .unknown_fields
                .iter()
                .map(String::as_str)
                .collect();
            notes.insert(format!(
                "agents ignored unknown response fields: {}",
                names.join(", ")
            ));
        }
        self.result
    }
}

/// Explains a high share of requests that failed to connect or timed out. Unless the scenario
/// caused them, they make the other statistics unreliable.
fn transport_note(result: &RunResult, attribution: &Attribution<'_>) -> Option<String> {
    if !result.figures.suspect {
        return None;
    }
    let failures = attribution
        .failures(|_, outcome| matches!(outcome.class(), Class::Transport | Class::TimedOut));
    let measured: u64 = result.figures.endpoints.values().map(|it| it.ended).sum();
    Some(
        if failures.unexplained as f64 > SUSPECT_SHARE * measured as f64 {
            format!(
                "this run may be unreliable: more than {} of its requests failed to connect or timed out{}",
                Quantity::Share(SUSPECT_SHARE),
                if failures.injected > 0 {
                    ", not counting injected faults"
                } else {
                    ""
                }
            )
        } else {
            format!(
                "{} got no response during {}",
                counted(failures.injected, "request", "requests"),
                failures.causes()
            )
        },
    )
}

/// Explains `unknown_agent` responses that neither a revocation nor the scenario caused.
fn unknown_agent_note(attribution: &Attribution<'_>) -> Option<String> {
    let unknown = Outcome::Problem(ProblemCode::UnknownAgent);
    let failures = attribution.failures(|_, outcome| outcome == unknown);
    let rejected = |count| counted(count, "request was", "requests were");
    match (failures.unexplained, failures.cause()) {
        (_, Some(cause)) => Some(format!(
            "{} refused with `unknown_agent` because of {cause}",
            rejected(failures.injected)
        )),
        (0, None) => None,
        (count, None) => Some(format!(
            "{} refused with `unknown_agent`: the portal has forgotten these agents, or those of --identities are \
             another portal's; agents without an identity take a token",
            rejected(count)
        )),
    }
}

/// Explains `conflict` responses to enrollments that the scenario did not inject.
fn enrollment_conflict_note(attribution: &Attribution<'_>) -> Option<String> {
    let conflict = (Endpoint::Enroll, Outcome::Problem(ProblemCode::Conflict));
    let count = attribution
        .failures(|endpoint, outcome| (endpoint, outcome) == conflict)
        .unexplained;
    (count > 0).then(|| {
        format!(
            "{} refused with `conflict`: the portal may already know these nodes or keys; use fresh \
             tokens, or the --identities of the earlier run",
            counted(count, "enrollment was", "enrollments were")
        )
    })
}
