//! What the parts of a run come to: one result, in which each thing that was counted in a part is counted once.

use std::collections::{BTreeMap, BTreeSet};

use agent_drive::transport::NO_KEEP_ALIVE;
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::AgentId;
use protocol::problem::ProblemCode;
use protocol::time::Timestamp;
use record::evaluation::Quantity;
use record::micros::Window;
use record::responses::Responses;
use record::result::RunInfo;
use record::statistics::SUSPECT_SHARE;
use record::timeline::{Step, StepStatus, Unavailable};
use record::{
    Fleet, Outcome, PortalCounters, RequestCounters, RequestMetrics, RunResult, Statistics,
};
use scenario::Scenario;

use crate::metrics::GRACE;
use crate::metrics::complaint::Complaints;
use crate::metrics::sum::Reported;
use crate::usage;

/// What is left of a part of a fleet and its portal.
pub(crate) struct PartReported {
    pub(crate) shard: Reported,
    /// The operations that the time line gave it.
    pub(crate) operations: Fleet,
    /// What its own portal has counted.
    pub(crate) portal: Option<PortalCounters>,
    /// Processor time of that portal, where it has threads of its own, in microseconds.
    pub(crate) portal_cpu_us: Option<u64>,
    /// What became of the time line there; empty where all parts have one in common.
    pub(crate) timeline: Vec<Step>,
    /// What no figure says.
    pub(crate) notes: Vec<String>,
}

/// How often it is looked whether all have ended.
pub(crate) const ENDED_EVERY_MS: u64 = 20;

/// What a result says of agents whose last call has not ended in time.
pub(crate) fn unanswered(agents: u64) -> String {
    format!(
        "no response {} s after the end for {agents} agents; their requests count as `timed_out_answer`",
        GRACE.as_secs(),
    )
}

/// What is to happen when, before anything has. Steps that need an unavailable capability are marked as skipped.
pub(crate) fn timeline(scenario: &Scenario, unavailable: &Unavailable) -> Vec<Step> {
    let steps = scenario.timeline.iter().map(|entry| Step {
        due: entry.at.into(),
        what: entry.text(),
        became: match scenario.skips(unavailable).step(&entry.action).is_some() {
            true => StepStatus::LeftOut,
            false => StepStatus::ToCome,
        },
    });
    steps.collect()
}

/// What ran and when, here and at the run's own portal.
pub(crate) fn run_info(
    scenario: &Scenario,
    window: Window,
    started_at: Timestamp,
    ended_at: Timestamp,
) -> RunInfo {
    RunInfo {
        scenario: scenario.name.clone(),
        scenario_toml: scenario.text.clone(),
        scenario_sha256: Sha256Hex::of(scenario.text.as_bytes()),
        overrides: scenario.overrides.to_map(),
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

/// The result of a run, to which its parts are added as they come, in any order.
pub(crate) struct Merged {
    /// It has no figures yet, and nothing that they follow from.
    pub(crate) result: RunResult,
    recorded: RequestMetrics,
    fleet: Fleet,
    complaints: Complaints,
    /// The identities that agents of the parts hold so far.
    identities: BTreeSet<AgentId>,
}

impl Merged {
    /// Into a result that has no part yet.
    pub(crate) fn into(result: RunResult) -> Self {
        Self {
            result,
            recorded: RequestMetrics::default(),
            fleet: Fleet::default(),
            complaints: Complaints::default(),
            identities: BTreeSet::new(),
        }
    }

    /// Adds another part.
    pub(crate) fn add(&mut self, part: PartReported) {
        let PartReported {
            shard,
            operations,
            portal,
            portal_cpu_us: _,
            timeline,
            notes,
        } = part;
        let mut part = RunResult::new(self.result.run.clone(), shard.populations);
        let mut fleet = shard.fleet;
        fleet.add(&operations);
        // Those that several agents of one part hold, it has counted itself.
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
        self.complaints.add(shard.complaints);
        self.result
            .merge(part)
            .expect("they are disjoint parts of one run");
    }

    /// The result, once all parts are in it.
    pub(crate) fn whole(mut self) -> RunResult {
        self.result.fill(self.recorded, self.fleet);
        let notes = &mut self.result.notes;
        notes.extend(suspect(&self.result.figures));
        notes.extend(self.complaints.lines());
        notes.extend(known_from_before(&self.result.account));
        notes.extend(not_known(&self.result.account));
        let responses = &self.result.fleet.responses;
        if self.result.run.portal.is_some() {
            notes.extend(idle_timeout(responses));
        }
        if self.result.run.portal.is_some() && responses.agents_with_document == 0 {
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

/// What all other figures are to be read with.
fn suspect(figures: &Statistics) -> Option<String> {
    figures.suspect.then(|| {
        format!(
            "this run may be unreliable: more than {} of its requests failed to connect or timed out",
            Quantity::Share(SUSPECT_SHARE)
        )
    })
}

/// Explains `stale_connection` errors of an external target that announces no idle timeout.
fn idle_timeout(responses: &Responses) -> Option<String> {
    let errors = responses.errors.iter().map(|error| &error.occurrences);
    let count: u64 = errors
        .filter(|it| (it.example.as_ref()).is_some_and(|text| text.ends_with(NO_KEEP_ALIVE)))
        .map(|it| it.count)
        .sum();
    (count > 0).then(|| {
        format!(
            "{count} requests ended as `stale_connection`: the likely cause is the idle timeout of the target or its proxy; \
             announce it in a `Keep-Alive: timeout=SECONDS` response header, or raise it well above the sync interval"
        )
    })
}

/// What is behind `unknown_agent`: nobody has revoked these.
fn not_known(account: &RequestCounters) -> Option<String> {
    let unknown = Outcome::Problem(ProblemCode::UnknownAgent);
    let count = account.total().ended[unknown];
    (count > 0).then(|| {
        format!(
            "{count} requests were refused with `unknown_agent`: the portal has forgotten these agents, or those of --identities are \
             another portal's; agents without an identity take a token"
        )
    })
}

/// Explains `conflict` responses to enrollments.
fn known_from_before(account: &RequestCounters) -> Option<String> {
    let conflict = Outcome::Problem(ProblemCode::Conflict);
    let count = account.endpoint(Endpoint::Enroll).ended[conflict];
    (count > 0).then(|| {
        format!(
            "{count} enrollments were refused with `conflict`: the portal may already know these nodes or keys; use fresh \
             tokens, or the --identities of the earlier run"
        )
    })
}
