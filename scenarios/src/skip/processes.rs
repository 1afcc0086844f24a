//! What a run cannot do or see when agents are real processes instead of engines on simulated nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use protocol::id::AgentVersion;
use protocol::pbx::operation::OperationKind;
use record::series::Gauge;
use record::{Outcome, invariant};

use crate::expect::Time;
use crate::expect::expectation::{Expectation, Expected};
use crate::fault::RuleDuration;
use crate::fault::catalog::Fault;
use crate::invariants::InvariantId;
use crate::timeline::entry::{Action, TimelineEntry};

const NEEDS_NODE: &str = "needs a simulated node";
const NOT_VISIBLE: &str = "needs a simulated node, because the portal cannot see it";
const NEEDS_BINARY: &str = "needs the new agent's binary: pass --update VERSION=FILE";
const NEEDS_KEY: &str = "the agent rejects the portal's manifests: pass the secret half of its release key as --signing-key";
/// The invariants that requests cannot show.
const HIDDEN_INVARIANTS: [u8; 6] = [1, 2, 3, 8, 10, 13];

/// The populations whose agents are processes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Processes {
    pub populations: BTreeSet<String>,
    /// The versions that the processes can update to.
    pub versions: BTreeSet<AgentVersion>,
    /// Whether the processes distrust the portal's release key.
    pub rejects_manifests: bool,
    /// Their version, if it has replaced the scenario's first.
    pub agent_version: Option<AgentVersion>,
    /// The scenario's own tempo, if it has been slowed down to real time.
    pub(crate) written_tempo: Option<f64>,
}

impl Processes {
    /// Whether this population, or else the fleet, has processes.
    fn are_in(&self, population: Option<&String>) -> bool {
        population.map_or(!self.populations.is_empty(), |it| {
            self.populations.contains(it)
        })
    }

    /// Why a step cannot be performed.
    pub(crate) fn step(&self, action: &Action) -> Option<&'static str> {
        use OperationKind::{AccessIssue, AccessRevoke, AgentRotateKey, DiagCollect};

        let (needs_node, population) = match action {
            // The portal can shift its own clock instead of the node's.
            Action::Inject(it) => (
                it.rule.fault.site().is_at_node() && !matches!(it.rule.fault, Fault::NodeClock(_)),
                &it.rule.when.population,
            ),
            Action::Operation(it) => (
                !it.kind.steps().is_empty()
                    && ![AccessIssue, AccessRevoke, AgentRotateKey, DiagCollect].contains(&it.kind),
                &it.population,
            ),
            Action::Release(release) => (release.defect.is_some(), &None),
            _ => return None,
        };
        (needs_node && self.are_in(population.as_ref())).then_some(NEEDS_NODE)
    }

    /// Why an expectation cannot be evaluated.
    pub(crate) fn expectation(
        &self,
        expectation: &Expectation,
        timeline: &[TimelineEntry],
    ) -> Option<&'static str> {
        if self.populations.is_empty() {
            return None;
        }
        let (expected, has_processes) = (
            &expectation.expected,
            self.are_in(expectation.population.as_ref()),
        );
        if has_processes && is_client_side(expected) {
            return Some(NOT_VISIBLE);
        }
        if has_processes && self.rejects_manifests && expectation.needs_manifests() {
            return Some(NEEDS_KEY);
        }
        let during = expected.during();
        let mut earlier = timeline
            .iter()
            .filter(|step| during.to.is_none_or(|to| step.at < to));
        earlier.find_map(|step| match &step.action {
            Action::Inject(_) if self.step(&step.action).is_some() => Some(NEEDS_NODE),
            Action::Inject(it)
                if has_processes
                    && matches!(it.rule.fault, Fault::Refuse | Fault::Tls(_))
                    && counts_failures(expected) =>
            {
                let end = match (it.rule.lasts, step.once) {
                    (RuleDuration::For(lasts), None) => step.at + lasts,
                    _ => Duration::MAX,
                };
                (during.from.unwrap_or_default() < end).then_some(NOT_VISIBLE)
            }
            Action::Release(it) if has_processes && expectation.needs_manifests() => {
                (!self.versions.contains(&it.agent_version)).then_some(NEEDS_BINARY)
            }
            _ => None,
        })
    }

    /// Why an invariant is not checked.
    pub(crate) fn invariant(&self, invariant: InvariantId) -> Option<&'static str> {
        (self.are_in(None) && HIDDEN_INVARIANTS.contains(&invariant.get())).then_some(NOT_VISIBLE)
    }

    /// Names the required invariants that are not checked.
    pub(crate) fn untested(&self, required: &BTreeSet<InvariantId>) -> Option<String> {
        let hidden = required.iter().filter(|it| self.invariant(**it).is_some());
        let names: Vec<_> = hidden.map(|it| invariant::name(it.get())).collect();
        (!names.is_empty()).then(|| format!("untested for processes: {}", names.join(", ")))
    }
}

/// Whether only the agent's side of a connection can measure it.
fn is_client_side(expected: &Expected) -> bool {
    match expected {
        Expected::Latency { of, outcome, .. } => {
            matches!(of, Time::Lateness | Time::Connect) || !outcome.is_portal_response()
        }
        Expected::Count { outcome, .. } | Expected::Share { outcome, .. } => {
            outcome.class() != record::outcome::Class::Answered
                && !matches!(outcome, Outcome::Reset | Outcome::ClosedEarly)
        }
        Expected::Agents { state, .. } => matches!(state, Gauge::Connected | Gauge::InFlight),
        _ => false,
    }
}

/// Whether connections that never reach the portal change the figure.
fn counts_failures(expected: &Expected) -> bool {
    matches!(
        expected,
        Expected::Share { .. }
            | Expected::Retries { .. }
            | Expected::Peak { .. }
            | Expected::Agents {
                state: Gauge::Healthy | Gauge::BackingOff,
                ..
            }
    )
}
