//! What a run cannot do or see when agents are real processes instead of engines on simulated
//! nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use protocol::id::AgentVersion;
use protocol::outcome::Outcome;
use protocol::pbx::operation::OperationKind;
use results::invariant::Scope;
use results::traffic::Gauge;

use crate::checks::invariants::InvariantId;
use crate::expect::Time;
use crate::expect::expectation::{Expectation, Expected, Outcomes};
use crate::fault::RuleDuration;
use crate::fault::catalog::Fault;
use crate::timeline::entry::{Action, TimelineEntry};
use crate::timeline::{Defect, OperationSpec, ReleaseSpec};

macro_rules! test_builds {
    () => {
        "for pbx-agent, run `cargo xtask test-agents` and pass `--builds target/test-agents` instead of --command"
    };
}

/// How to get agents that lack nothing.
pub const TEST_BUILDS: &str = test_builds!();
const NEEDS_NODE: &str = "needs a simulated node, because the stand-in node has no such fault: run it without --command or --builds";
const NEEDS_PEERS: &str = "needs a simulated node, because stand-in nodes form no etcd cluster: run it without --command or --builds";
const NEEDS_BOOT: &str = "needs a simulated node, because the stand-in node boots no image: run it without --command or --builds";
pub(super) const NEEDS_ROOT: &str = "could reset a real cluster on this machine, so it needs an agent that starts k3s inside {dir}, as `pbx-agent --root {dir}` does";
pub(super) const NEEDS_API: &str =
    "needs an agent that uses the Kubernetes API in {dir}/etc/rancher/k3s/k3s.yaml";
const NEEDS_K3S: &str =
    "the agent reported a trial snapshot as failed: give it a k3s, or see its output with --keep";
const NEEDS_TRIAL_BUILD: &str = "needs a build of that release: pass --update VERSION=FILE, or else --install FILE and run {binary}";
const NEEDS_BUCKET: &str = "needs a bucket: add a `portal.document` to the scenario";
const NEEDS_OWN_BUCKET: &str =
    "needs a simulated node, because stand-in nodes share one bucket: restore from `local`";
const NEEDS_INSTALL: &str =
    "needs a binary that can be replaced: pass --install FILE and run {binary}";
const NOT_VISIBLE: &str = "needs a simulated node, because the portal cannot see it";
const NEEDS_BINARY: &str = "needs the new agent's binary: pass --update VERSION=FILE";
const NEEDS_KEY: &str = concat!(
    "the agent rejects the portal's manifests: it needs a build that trusts the key in --signing-key; ",
    test_builds!()
);

/// How much of the stand-in node an agent uses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeUse {
    #[default]
    None,
    /// Its Kubernetes API.
    Api,
    /// Also its k3s and its units.
    Whole,
}

/// The populations whose agents are processes.
#[expect(clippy::struct_excessive_bools, reason = "independent findings")]
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Processes {
    pub populations: BTreeSet<String>,
    /// The versions that the processes can update to.
    pub versions: BTreeSet<AgentVersion>,
    /// Whether the processes distrust the portal's release key.
    pub rejects_manifests: bool,
    pub node_use: NodeUse,
    /// Whether a trial snapshot without the stand-in k3s failed.
    pub fails_snapshots: bool,
    /// The versions whose syncs the portal drops, in place of a binary that never syncs.
    pub cut_off: BTreeSet<AgentVersion>,
    /// Whether each has a binary that it can replace.
    pub is_installed: bool,
    /// Whether a document names the stand-in bucket from the start.
    pub has_bucket: bool,
    /// Whether libfaketime is installed.
    pub has_faketime: bool,
    /// Whether the run can move their wall clocks.
    pub has_own_clock: bool,
    /// The populations with several servers in a cluster.
    pub with_peers: BTreeSet<String>,
    /// Their version, if it has replaced the scenario's first.
    pub agent_version: Option<AgentVersion>,
    /// The scenario's own tempo, if it has been slowed down to real time.
    pub(crate) written_tempo: Option<f64>,
}

impl Processes {
    /// Whether this population, or else the fleet, has processes.
    pub(super) fn are_in(&self, population: Option<&String>) -> bool {
        population.map_or(!self.populations.is_empty(), |name| {
            self.populations.contains(name)
        })
    }

    /// Why a step cannot be performed.
    pub(crate) fn step(&self, action: &Action) -> Option<&'static str> {
        let (reason, population) = match action {
            Action::Inject(it) => (self.fault(&it.rule.fault), &it.rule.when.population),
            Action::Operation(it) => (self.operation(it), &it.population),
            Action::Release(it) => (self.release(it), &None),
            _ => return None,
        };
        reason.filter(|_| self.are_in(population.as_ref()))
    }

    /// Whether the step is an operation that is skipped only because it could harm a real cluster.
    pub(super) fn withholds(&self, action: &Action) -> bool {
        matches!(action, Action::Operation(_))
            && matches!(self.step(action), Some(NEEDS_ROOT | NEEDS_API))
    }

    fn release(&self, release: &ReleaseSpec) -> Option<&'static str> {
        if self.is_installed || self.cut_off.contains(&release.agent_version) {
            return None;
        }
        match release.defect? {
            Defect::OtherHash => None,
            Defect::NeverSyncs
                if self.node_use != NodeUse::Whole
                    && !self.versions.contains(&release.agent_version) =>
            {
                Some(NEEDS_TRIAL_BUILD)
            }
            Defect::NeverSyncs | Defect::DiesAtStart | Defect::DoesNotRun => Some(NEEDS_INSTALL),
        }
    }

    fn lacks_api(&self) -> Option<&'static str> {
        (self.node_use < NodeUse::Api).then_some(NEEDS_API)
    }

    fn fault(&self, fault: &Fault) -> Option<&'static str> {
        match fault {
            // At worst, the portal shifts its own clock instead.
            Fault::NodeClock(_) => None,
            Fault::ApiDown => self.lacks_api(),
            _ => fault.site().is_at_node().then_some(NEEDS_NODE),
        }
    }

    fn operation(&self, operation: &OperationSpec) -> Option<&'static str> {
        use OperationKind::{
            AccessIssue, AccessRevoke, AgentRotateKey, ClusterRestore, ClusterUpgrade, DiagCollect,
            NodeDrain, NodeForget, S3Verify, ServerRejoin, SnapshotSave, Unknown,
        };

        let has_peers = operation
            .population
            .as_ref()
            .map_or(!self.with_peers.is_empty(), |name| {
                self.with_peers.contains(name)
            });
        match &operation.kind {
            kind if kind.steps().is_empty() => None,
            AccessIssue | AccessRevoke | AgentRotateKey | DiagCollect | S3Verify => None,
            ClusterUpgrade => Some(NEEDS_BOOT),
            ClusterRestore if has_peers => Some(NEEDS_PEERS),
            ClusterRestore
                if operation
                    .params
                    .get("source")
                    .is_none_or(|it| it != "local") =>
            {
                Some(NEEDS_OWN_BUCKET)
            }
            SnapshotSave if !self.has_bucket => Some(NEEDS_BUCKET),
            SnapshotSave => self.fails_snapshots.then_some(NEEDS_K3S),
            ClusterRestore => (self.node_use != NodeUse::Whole).then_some(NEEDS_ROOT),
            NodeDrain => self.lacks_api(),
            NodeForget | ServerRejoin | Unknown(_) => Some(NEEDS_PEERS),
        }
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
        let expected = &expectation.expected;
        let has_processes = self.are_in(expectation.population.as_ref());
        if has_processes && is_client_side(expected) {
            return Some(NOT_VISIBLE);
        }
        if has_processes && self.rejects_manifests && expectation.needs_manifests() {
            return Some(NEEDS_KEY);
        }
        let mut during = expected.during();
        // A reaction may come after the time range.
        during.to.take_if(|_| expectation.each_agent().is_some());
        let mut earlier = timeline
            .iter()
            .filter(|step| during.to.is_none_or(|to| step.at < to));
        earlier.find_map(|step| match &step.action {
            Action::Inject(_) if self.step(&step.action).is_some() => self.step(&step.action),
            Action::Inject(it)
                if has_processes
                    && matches!(it.rule.fault, Fault::Tls(_))
                    && counts_failures(expected) =>
            {
                let end = match (it.rule.lasts, &step.once) {
                    (RuleDuration::For(lasts), None) => step.at + lasts,
                    _ => Duration::MAX,
                };
                (during.from.unwrap_or_default() < end).then_some(NOT_VISIBLE)
            }
            Action::Release(it) if has_processes && expectation.needs_manifests() => {
                (it.defect.is_none() && !self.versions.contains(&it.agent_version))
                    .then_some(NEEDS_BINARY)
            }
            _ => None,
        })
    }

    /// Why an invariant is not checked.
    pub(crate) fn invariant(&self, invariant: InvariantId) -> Option<&'static str> {
        (self.are_in(None) && invariant.0.definition().scope == Scope::Node).then_some(NOT_VISIBLE)
    }

    /// Names the required invariants that are not checked.
    pub fn untested(&self, required: &BTreeSet<InvariantId>) -> Option<String> {
        let hidden = required.iter().filter(|it| self.invariant(**it).is_some());
        let names: Vec<_> = hidden.map(|it| it.0.name()).collect();
        (!names.is_empty()).then(|| format!("untested for processes: {}", names.join(", ")))
    }
}

/// Whether only the agent's side of a connection can measure it.
fn is_client_side(expected: &Expected) -> bool {
    match expected {
        Expected::Latency { of, outcome, .. } => {
            matches!(of, Time::Lateness | Time::Connect)
                || matches!(outcome, Some(Outcomes::Only(it)) if !it.is_portal_response())
        }
        Expected::EachAgent(rule) => rule
            .patterns()
            .filter_map(|it| it.outcome)
            .any(is_invisible),
        Expected::Agents { state, .. } => matches!(state, Gauge::Connected | Gauge::InFlight),
        _ => expected.outcomes().is_some_and(is_invisible),
    }
}

/// Whether the portal cannot see that a request ended like this.
fn is_invisible(outcomes: Outcomes) -> bool {
    let Outcomes::Only(outcome) = outcomes else {
        return false;
    };
    outcome.class() != protocol::outcome::Class::Answered
        && !matches!(
            outcome,
            Outcome::Reset | Outcome::ClosedEarly | Outcome::ConnectRefused
        )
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
            | Expected::EachAgent(_)
    ) || matches!(expected.outcomes(), Some(Outcomes::Errors | Outcomes::All))
}
