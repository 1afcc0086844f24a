//! What an `each_agent` expectation needs from its scenario, and the agents that it is about.

use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;
use protocol::pbx::operation::OperationKind;

use super::{EachAgent, RequestPattern, Trigger};
use crate::expect::expectation::{Expectation, Expected};
use crate::population::Population;
use crate::scenario::validated::Scenario;
use crate::timeline::entry::{Action, TimelineEntry};
use crate::version::VersionRange;

impl Expectation {
    pub fn each_agent(&self) -> Option<&EachAgent> {
        match &self.expected {
            Expected::EachAgent(rule) => Some(rule),
            _ => None,
        }
    }

    /// Whether it is about the agents of this population. An `each_agent` leaves out those that cannot send its requests.
    pub fn covers(&self, population: &Population) -> bool {
        let patterns = self.each_agent().into_iter().flat_map(EachAgent::patterns);
        let mut protocols = patterns.filter_map(RequestPattern::protocol);
        self.population
            .as_ref()
            .is_none_or(|name| *name == population.name)
            && protocols.all(|it| it == population.protocol)
    }
}

impl EachAgent {
    pub fn is_triggered_by(&self, step: &TimelineEntry) -> bool {
        step.trigger_name()
            .is_some_and(|name| self.trigger.name() == Some(name))
    }

    /// Whether the time runs from the beginning of this action instead of its end. The control calls of a large fleet take a while,
    /// and the first agents may react before the last call, never to repeat it.
    pub fn counts_from_beginning(&self, action: &Action) -> bool {
        self.requires_reaction() && matches!(action, Action::Operation(_) | Action::Revoke { .. })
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

    /// Why no step can give an agent a version that an `each_agent` expectation names, with the remedy.
    pub(crate) fn missing_reaction_version(&self, expectation: &Expectation) -> Option<String> {
        let patterns = expectation.each_agent()?.patterns();
        let mut ranges = patterns.filter_map(|it| it.agent_version.as_ref());
        let range = ranges.find(|it| !self.has_version_in(it))?;
        Some(format!(
            "there are never any {range}; publish such a version with a `release` step"
        ))
    }

    fn has_version_in(&self, range: &VersionRange) -> bool {
        let first = self.processes.agent_version.clone();
        range.contains(&first.unwrap_or_else(|| self.first_agent_version()))
            || self.releases().any(|it| range.contains(&it.agent_version))
    }

    /// An operation triggers the server that must run it, which the portal would choose only later.
    fn ambiguous_operation(&self, rule: &EachAgent) -> Option<String> {
        let Trigger::Step(name) = &rule.trigger else {
            return None;
        };
        let step = self.timeline.iter().find(|it| rule.is_triggered_by(it))?;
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
