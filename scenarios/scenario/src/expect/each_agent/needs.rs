//! What an `each_agent` expectation needs from its scenario, and the agents that it is about.

use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;
use protocol::outcome::Outcome;
use protocol::pbx::operation::OperationKind;
use protocol::problem::ProblemCode;

use super::{EachAgent, Subject, Trigger};
use crate::expect::each_agent::pattern::RequestPattern;
use crate::expect::expectation::{Expectation, Expected};
use crate::fault::effects::Symptom;
use crate::scenario::validated::Scenario;
use crate::setup::population::Population;
use crate::setup::version::VersionRange;
use crate::timeline::entry::{Action, ReleaseSpec, TimelineEntry};

impl Expectation {
    pub fn each_agent(&self) -> Option<&EachAgent> {
        match &self.expected {
            Expected::EachAgent(rule) => Some(rule),
            _ => None,
        }
    }

    /// Whether it is about the agents of this population. An `each_agent` leaves out those that
    /// cannot send its requests.
    pub fn covers(&self, population: &Population) -> bool {
        let patterns = self.each_agent().into_iter().flat_map(EachAgent::patterns);
        let mut protocols = patterns.filter_map(RequestPattern::protocol);
        self.includes(&population.name) && protocols.all(|it| it == population.protocol)
    }
}

impl EachAgent {
    pub fn is_triggered_by(&self, step: &TimelineEntry) -> bool {
        step.trigger_name()
            .is_some_and(|name| self.trigger.name() == Some(name))
    }

    /// Whether the time runs from the beginning of this action instead of its end. The control
    /// calls of a large fleet take a while, and the first agents may react before the last call,
    /// never to repeat it.
    pub fn counts_from_beginning(&self, action: &Action) -> bool {
        self.subject == Some(Subject::Operation)
            || (self.requires_reaction()
                && matches!(action, Action::Operation(_) | Action::Revoke { .. }))
    }

    pub(crate) fn measures_documents(&self) -> bool {
        self.patterns().any(|it| it.document.is_some())
    }

    pub(crate) fn measures_updates(&self) -> bool {
        self.reaction.agent_version.is_some()
            || self
                .patterns()
                .any(|it| it.endpoint == Some(Endpoint::Manifest))
    }

    pub(crate) fn measures_operation(&self, queued: &OperationKind) -> bool {
        self.patterns()
            .any(|pattern| match (&pattern.operation, pattern.endpoint) {
                (Some(operation), _) => operation.kind.as_ref().is_none_or(|kind| kind == queued),
                (None, Some(Endpoint::Events)) => true,
                (None, Some(Endpoint::RotateKey)) => *queued == OperationKind::AgentRotateKey,
                (None, _) => false,
            })
    }

    /// Whether agents must report this version.
    pub(crate) fn requires_version(&self, version: &AgentVersion) -> bool {
        let range = self.reaction.agent_version.as_ref();
        self.requires_reaction() && range.is_some_and(|it| it.contains(version))
    }
}

impl TimelineEntry {
    /// The name by which a trigger refers to it. A fault goes by its own name.
    pub fn trigger_name(&self) -> Option<&str> {
        match &self.action {
            Action::Inject(injection) => Some(&injection.rule.name),
            _ => self.name.as_deref(),
        }
    }
}

impl Scenario {
    /// The first repetition of the step or fault that is the trigger.
    pub fn trigger_step(&self, rule: &EachAgent) -> Option<&TimelineEntry> {
        self.timeline.iter().find(|it| rule.is_triggered_by(it))
    }

    /// Whether the expectation is about a revocation or its 401, so that revoked agents are judged
    /// on it.
    pub fn is_about_revocation(&self, rule: &EachAgent) -> bool {
        let revokes = |action: &Action| match action {
            Action::Revoke { .. } => true,
            Action::Inject(injection) => {
                let outcomes = injection.rule.fault.effects().outcomes;
                outcomes.contains(&Outcome::Problem(ProblemCode::Revoked))
            }
            _ => false,
        };
        rule.trigger
            .pattern()
            .is_some_and(RequestPattern::names_revocation)
            || (rule.requires_reaction() && rule.reaction.names_revocation())
            || self.trigger_actions(rule).any(revokes)
    }

    /// Whether the trigger itself takes nodes down.
    pub fn is_about_power_cut(&self, rule: &EachAgent) -> bool {
        self.trigger_actions(rule).any(|action| match action {
            Action::Crash { .. } => true,
            Action::Inject(injection) => {
                injection.rule.fault.properties().symptom == Symptom::NodeDown
            }
            _ => false,
        })
    }

    /// The actions whose effect the expectation tests: its step, or for a `never` the steps at its
    /// time, as in `after = "cut.start"`.
    fn trigger_actions<'a>(&'a self, rule: &'a EachAgent) -> impl Iterator<Item = &'a Action> {
        let is_trigger = move |step: &&TimelineEntry| {
            rule.is_triggered_by(step)
                || (!rule.requires_reaction() && rule.trigger == Trigger::Time(step.at))
        };
        self.timeline.iter().filter(is_trigger).map(|it| &it.action)
    }

    /// Why an `each_agent` expectation does not fit the populations or its step, with the remedy.
    pub(crate) fn reaction_error(&self, expectation: &Expectation) -> Option<String> {
        let rule = expectation.each_agent()?;
        let exists = |name: &String| self.populations.iter().any(|it| it.name == *name);
        if let Some(name) = expectation.population.as_ref().filter(|it| exists(it))
            && !self.populations.iter().any(|it| expectation.covers(it))
        {
            return Some(format!(
                "the agents of `{name}` cannot send such requests; name a population of the other protocol"
            ));
        }
        self.ambiguous_operation(rule)
    }

    /// Why no step can give an agent a version that an `each_agent` expectation names, with the
    /// remedy.
    pub fn missing_reaction_version(&self, expectation: &Expectation) -> Option<String> {
        let patterns = expectation.each_agent()?.patterns();
        let mut ranges = patterns.filter_map(|it| it.agent_version.as_ref());
        let range = ranges.find(|it| !self.has_version_in(it))?;
        let is_named = |release: &&ReleaseSpec| matches!(range, VersionRange::Exactly(it) if it.as_str() == release.version.as_str());
        let remedy = match self.releases().find(is_named) {
            Some(release) => format!(
                "that is a release, so write its `agent_version`, {}",
                release.agent_version
            ),
            None => "publish such a version with a `release` step".to_owned(),
        };
        Some(format!("there are never any {range}; {remedy}"))
    }

    /// The version with which the agents start, which may be that of an agent process.
    pub(crate) fn starting_version(&self) -> AgentVersion {
        let of_processes = self.processes.agent_version.clone();
        of_processes.unwrap_or_else(|| self.first_agent_version())
    }

    /// Whether agents start with a version in the range, or a release has one.
    pub(crate) fn has_version_in(&self, range: &VersionRange) -> bool {
        range.contains(&self.starting_version())
            || self.releases().any(|it| range.contains(&it.agent_version))
    }

    /// An operation triggers the server that must run it, which the portal would choose only later.
    fn ambiguous_operation(&self, rule: &EachAgent) -> Option<String> {
        let Trigger::Step(name) = &rule.trigger else {
            return None;
        };
        let step = self.trigger_step(rule)?;
        let Action::Operation(operation) = &step.action else {
            return None;
        };
        let has_peers = self
            .populations
            .iter()
            .any(|it| operation.is_for(it) && it.servers_per_cluster > 1);
        (has_peers && operation.target.is_none()).then(|| {
            format!(
                "any server of a cluster may get the operation of step `{name}`; give it a `target`"
            )
        })
    }
}
