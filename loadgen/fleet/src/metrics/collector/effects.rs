//! Follows whether a population's step settings, a release's defect, a forged manifest and a
//! planned rejection take effect, and which parts of a document or site fail.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::journal::Work;
use agent_core::machine::{Action, Input, Ticket};
use agent_core::pbx::Agent;
use protocol::endpoint::Endpoint;
use protocol::id::{AgentVersion, ReleaseVersion};
use protocol::outcome::Outcome;
use protocol::pbx::operation::Step;
use protocol::pbx::operation::{OperationKind, Reason};
use protocol::pbx::sync::OperationState;
use protocol::pbx::sync::{AddonState, SyncReport};
use protocol::problem::ProblemCode;
use results::ByLabel;
use results::population::FailedOperations;
use results::population::{NodeEffects, StepTasks};
use scenario::Scenario;
use scenario::fault::Fault;
use scenario::timeline::Defect;

use super::MetricsCollector;
use super::updates::Updates;

/// An agent process chooses the names in its reports, so their number needs a limit.
const ADDONS_MAX: usize = 16;

#[derive(Debug, Clone, Default)]
pub(super) struct EffectsRecorder {
    /// By population, the steps that have a setting.
    step_tasks: BTreeMap<String, BTreeMap<Step, StepTasks>>,
    /// The agents of those populations, by index.
    watched: BTreeMap<usize, WatchedAgent>,
    /// See [`NodeEffects::installed`].
    installed: BTreeMap<String, bool>,
    /// By add-on, the indices of the agents that reported it as failed.
    failed_addons: BTreeMap<String, BTreeSet<usize>>,
    hosts_with_failed_service: BTreeSet<usize>,
    /// The agent version of each release. Empty unless a fault forges manifests.
    releases: BTreeMap<ReleaseVersion, AgentVersion>,
    /// By index, all agents if there are such releases.
    manifest_readers: BTreeMap<usize, ManifestReader>,
    /// See [`NodeEffects::received_manifests`].
    received_manifests: BTreeMap<String, BTreeSet<String>>,
    /// By agent, the step of its current operation that failed first.
    failed_steps: BTreeMap<usize, Step>,
    failed_operations: Vec<FailedOperations>,
}

#[derive(Debug, Clone)]
struct ManifestReader {
    population: String,
    /// The agent version in the manifest that it has requested last.
    requested: Option<AgentVersion>,
}

#[derive(Debug, Clone)]
struct WatchedAgent {
    population: String,
    /// Its latest task of a step that has a setting.
    task: Option<(Ticket, Step)>,
}

impl MetricsCollector {
    pub(super) fn node_effects(&self) -> NodeEffects {
        let mut planned_rejections = ByLabel::<Outcome, u64>::default();
        let exempt = self.agents.iter().filter(|agent| agent.is_exempt());
        for agent in exempt.filter(|agent| agent.last_sync.is_none()) {
            // An agent with a wrong image is exempt even if it fails for another reason.
            if let Some((Endpoint::Enroll, outcome)) = agent.last_call
                && (self.intent.stops(outcome)
                    || outcome == Outcome::Problem(ProblemCode::ImageMismatch))
            {
                planned_rejections[outcome] += 1;
            }
        }
        self.effects.counts(planned_rejections)
    }

    /// Records why the agent's operation did not succeed, if it did not.
    pub(super) fn record_operation_end(
        &mut self,
        index: usize,
        kind: &OperationKind,
        state: OperationState,
        reason: Option<&Reason>,
        message: Option<&str>,
    ) {
        let step = self.effects.failed_steps.remove(&index);
        if matches!(state, OperationState::Running | OperationState::Succeeded) {
            return;
        }
        let operation = FailedOperations {
            population: self.scope.clone(),
            kind: kind.to_string(),
            state: state.to_string(),
            step: step.map(|it| it.to_string()),
            reason: reason.map(|it| self.redact_secrets(index, it.as_str())),
            message: message.map(|it| self.redact_secrets(index, it)),
            count: 1,
        };
        operation.add_to(&mut self.effects.failed_operations);
    }
}

impl EffectsRecorder {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let mut recorder = Self::default();
        for population in &scenario.populations {
            let model = &population.node;
            for step in model.step_cost.keys().chain(model.failure_share.keys()) {
                let steps = recorder.step_tasks.entry(population.name.clone());
                steps.or_default().insert(*step, StepTasks::default());
            }
        }
        for release in scenario.releases() {
            if matches!(
                release.defect,
                Some(Defect::NeverSyncs | Defect::DiesAtStart)
            ) {
                recorder
                    .installed
                    .insert(release.agent_version.to_string(), false);
            }
        }

        let rules = scenario.fault_rules();
        if rules
            .iter()
            .any(|it| matches!(it.rule.fault, Fault::Manifest(_)))
        {
            recorder.releases = scenario
                .releases()
                .map(|release| (release.version.clone(), release.agent_version.clone()))
                .collect();
        }
        recorder
    }

    pub(super) fn set_population(&mut self, index: usize, population: &str) {
        if !self.releases.is_empty() {
            let reader = ManifestReader {
                population: population.to_owned(),
                requested: None,
            };
            self.manifest_readers.insert(index, reader);
        }
        if self.step_tasks.contains_key(population) {
            let agent = WatchedAgent {
                population: population.to_owned(),
                task: None,
            };
            self.watched.insert(index, agent);
        }
    }

    pub(super) fn on_action(&mut self, index: usize, action: &Action<Agent>) {
        if let Action::Perform(ticket, task, _) = action
            && let Work::Operation { step, .. } = &task.record().work
            && let Some(agent) = self.watched.get_mut(&index)
            && let Some(steps) = self.step_tasks.get_mut(&agent.population)
            && let Some(tasks) = steps.get_mut(step)
        {
            tasks.started += 1;
            agent.task = Some((*ticket, *step));
        }
    }

    pub(super) fn on_input(&mut self, index: usize, input: &Input<Agent>) {
        if let Input::Performed(ticket, Err(_)) = input
            && let Some(agent) = self.watched.get_mut(&index)
            && let Some((_, step)) = agent.task.take_if(|(started, _)| started == ticket)
            && let Some(steps) = self.step_tasks.get_mut(&agent.population)
            && let Some(tasks) = steps.get_mut(&step)
        {
            tasks.failed += 1;
        }
    }

    pub(super) fn on_failed_step(&mut self, index: usize, step: Step) {
        self.failed_steps.entry(index).or_insert(step);
    }

    pub(super) fn on_report(&mut self, index: usize, report: &SyncReport) {
        let addons = report.addons.iter();
        for addon in addons.filter(|it| it.state == AddonState::Failed) {
            let name = addon.name.as_str();
            if let Some(agents) = self.failed_addons.get_mut(name) {
                agents.insert(index);
            } else if self.failed_addons.len() < ADDONS_MAX {
                self.failed_addons.insert(name.to_owned(), [index].into());
            }
        }
    }

    pub(super) fn on_update(&mut self, updates: &Updates) {
        if let Some(version) = updates.on_trial()
            && let Some(is_installed) = self.installed.get_mut(version.as_str())
        {
            *is_installed = true;
        }
    }

    pub(super) fn on_manifest_request(&mut self, index: usize, release: &ReleaseVersion) {
        if let Some(reader) = self.manifest_readers.get_mut(&index) {
            reader.requested = self.releases.get(release).cloned();
        }
    }

    pub(super) fn on_manifest(&mut self, index: usize) {
        if let Some(reader) = self.manifest_readers.get_mut(&index)
            && let Some(version) = reader.requested.take()
        {
            let populations = self.received_manifests.entry(version.to_string());
            populations.or_default().insert(reader.population.clone());
        }
    }

    pub(super) fn on_failed_service(&mut self, index: usize) {
        self.hosts_with_failed_service.insert(index);
    }

    fn counts(&self, planned_rejections: ByLabel<Outcome, u64>) -> NodeEffects {
        let by_name = |steps: &BTreeMap<Step, StepTasks>| {
            steps
                .iter()
                .map(|(step, tasks)| (step.to_string(), *tasks))
                .collect()
        };
        let step_tasks = self.step_tasks.iter();
        let failed_addons = self.failed_addons.iter();
        NodeEffects {
            step_tasks: step_tasks
                .map(|(population, steps)| (population.clone(), by_name(steps)))
                .collect(),
            installed: self.installed.clone(),
            failed_addons: failed_addons
                .map(|(name, agents)| (name.clone(), agents.len() as u64))
                .collect(),
            hosts_with_failed_service: self.hosts_with_failed_service.len() as u64,
            planned_rejections,
            received_manifests: self.received_manifests.clone(),
            failed_operations: self.failed_operations.clone(),
        }
    }
}
