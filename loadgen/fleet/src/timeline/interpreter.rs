//! The one implementation of every timeline action.
//!
//! A backend implements [`PortalControl`] and [`FleetControl`]. The futures of the virtual backend
//! are always ready.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::Duration;

use protocol::checkin::EntityTag;
use protocol::id::{AgentId, Generation};
use protocol::time::Timestamp;
use results::Micros;
use results::population::Protocol;
use results::run::StepOutcome;
use scenario::expect::Expectation;
use scenario::fault::Injection;
use scenario::timeline::{Action, OperationSpec, TimelineEntry};
use scenario::{Population, Scenario, SiteSpec};

pub(crate) use super::ledger::{AgentView, OperationSummary};
use super::ledger::{Ledger, QueuedOperation, save_for};
use super::reach::{FaultRemoval, StepNotice, StepPhase};
use super::selection::Selection;
use crate::content::Template;
use crate::plan::names::resolve_for_fleet;
use crate::targets::control::{
    ControlError, ControlResult, DescribeSites, Lookup, PortalControl, Publish, SetClusterDocuments,
};
use crate::worker::WorkerLost;

/// Controls the agents and nodes of one part of a fleet. Nested lists are indexed by population
/// first.
pub(crate) trait FleetControl {
    /// The time since the start of the run, and the wall time.
    fn now(&self) -> (Micros, Timestamp);
    /// Starts measuring convergence on these generations of `template`, one per cluster.
    async fn expect_documents(
        &mut self,
        template: Arc<Template>,
        generations: Vec<Vec<Option<Generation>>>,
    ) -> Result<(), WorkerLost>;
    /// Starts measuring convergence on these snapshots, one per agent.
    async fn expect_snapshots(
        &mut self,
        tags: Vec<Vec<Option<EntityTag>>>,
    ) -> Result<(), WorkerLost>;
    /// Counts a document or snapshot that these agents do not get, so that a later step has the
    /// same number for all agents.
    async fn skip_document(&mut self, agents: Vec<Vec<u64>>) -> Result<(), WorkerLost>;
    /// Marks the enrolled ones among these agents as meant to stop, and returns their identities.
    async fn expect_revocation(
        &mut self,
        agents: Vec<Vec<u64>>,
    ) -> Result<Vec<AgentId>, WorkerLost>;
    /// From now on, the portal must reject these agents.
    async fn confirm_revocation(&mut self, identities: Vec<AgentId>) -> Result<(), WorkerLost>;

    /// Returns how many of the agents had started.
    async fn cut_power(
        &mut self,
        agents: Vec<Vec<u64>>,
        duration: Duration,
    ) -> Result<u64, WorkerLost>;
    async fn inject_at_nodes(&mut self, injection: Injection) -> Result<ControlResult, WorkerLost>;
    /// Clears the named fault rule, or all rules, and returns how many there were.
    async fn clear_at_nodes(&mut self, name: Option<&str>) -> Result<usize, WorkerLost>;
    /// Passes a step to the `each_agent` expectations.
    async fn announce_step(&mut self, notice: StepNotice) -> Result<(), WorkerLost>;
}

/// Performs steps for one part of a fleet.
#[derive(Default)]
pub(crate) struct Interpreter {
    selection: Selection,
    ledger: Ledger,
    /// See [`results::Details::counts_at_repeats`].
    pub counts_at_repeats: BTreeMap<String, Vec<u64>>,
    /// The number of documents that got new secrets.
    documents_set: u64,
    /// By population, the number in the generated secrets of its current document.
    secrets_numbers: BTreeMap<usize, u64>,
    /// Whether this part counts the steps that all parts perform alike, such as adding a fault
    /// rule.
    is_first_part: bool,
}

/// The result of a step in one part of a fleet.
#[derive(Default)]
pub(crate) struct StepResult {
    targets: u64,
    failures: Vec<ControlError>,
}

impl StepResult {
    /// Records that only `count` targets were in the state that the step needs.
    fn reached(&mut self, count: u64, state: &str) {
        self.failures
            .extend((count..self.targets).map(|_| ControlError::too_early(state)));
    }

    /// The result in a part whose worker was lost during the step.
    pub(crate) fn lost(error: WorkerLost) -> Self {
        Self {
            targets: 1,
            failures: vec![ControlError::lost(&error)],
        }
    }

    /// Combines the results of several parts.
    pub(crate) fn combine(at: Micros, parts: &[Self]) -> StepOutcome {
        let failures = parts.iter().flat_map(|part| &part.failures);
        StepOutcome::new(
            at,
            parts.iter().map(|part| part.targets).sum(),
            failures.map(ToString::to_string),
        )
    }

    fn count<T>(&mut self, result: ControlResult<T>) -> Option<T> {
        self.targets += 1;
        result.map_err(|error| self.failures.push(error)).ok()
    }

    /// Counts `results`, and groups their values like the items that they are for.
    fn count_grouped<T, U>(
        &mut self,
        results: Vec<ControlResult<T>>,
        items: &[Vec<U>],
    ) -> Vec<Vec<Option<T>>> {
        let mut values = results.into_iter().map(|result| self.count(result));
        items
            .iter()
            .map(|group| values.by_ref().take(group.len()).collect())
            .collect()
    }
}

/// The actions that set the state which a scenario starts with.
pub(crate) fn initial_actions(scenario: &Scenario) -> impl Iterator<Item = Action> + use<> {
    let document = scenario
        .portal
        .document
        .clone()
        .map(|document| Action::SetDocument {
            document: Box::new(document),
            population: None,
            changed_keys: Vec::new(),
        });
    document.into_iter().chain([Action::SetSite {
        site: scenario.portal.site,
        population: None,
    }])
}

/// Revokes the enrolled ones among `agents`, which are listed by population.
async fn revoke(
    populations: &[Population],
    agents: &[Vec<u64>],
    backend: &mut (impl PortalControl + FleetControl),
) -> Result<StepResult, WorkerLost> {
    let pbx = populations
        .iter()
        .zip(agents)
        .filter(|(it, _)| it.protocol == Protocol::Pbx);
    let mut step = StepResult {
        targets: pbx.map(|(_, it)| it.len() as u64).sum(),
        failures: Vec::new(),
    };
    let identities = backend.expect_revocation(agents.to_vec()).await?;
    step.reached(identities.len() as u64, "enrolled");

    let failures = backend.revoke(identities.clone()).await?;
    if failures.is_empty() {
        backend.confirm_revocation(identities).await?;
    }
    step.failures.extend(failures);
    Ok(step)
}

impl Interpreter {
    pub(crate) fn new(selection: Selection, part: usize) -> Self {
        Self {
            selection,
            is_first_part: part == 0,
            ..Self::default()
        }
    }

    pub(crate) fn has_queued_operations(&self) -> bool {
        !self.ledger.queued.is_empty()
    }

    /// Performs an action. `number` is its index in the timeline, if it is a step.
    pub(crate) async fn perform(
        &mut self,
        scenario: &Scenario,
        action: &Action,
        number: Option<usize>,
        backend: &mut (impl PortalControl + FleetControl),
    ) -> Result<StepResult, WorkerLost> {
        let populations = &scenario.populations;
        let mut step = StepResult::default();
        let agents = match action {
            Action::Revoke { share } | Action::Crash { share, .. } => {
                self.selection.next_share(populations, *share)
            }
            _ => Vec::new(),
        };
        let entry = number.map(|number| &scenario.timeline[number]);
        if let Some(entry) = entry {
            self.announce(scenario, entry, StepPhase::Beginning, &agents, backend)
                .await?;
        }

        let is_first_part = self.is_first_part;
        let mut count_once = |result: ControlResult| {
            if is_first_part || result.is_err() {
                step.count(result);
            }
        };
        match action {
            Action::SetDocument {
                document,
                population,
                changed_keys,
            } => {
                let keeps_secrets = !changed_keys.is_empty();
                let number = self.secrets_number(populations, *population, keeps_secrets);
                let template = Arc::new(Template::new(document, number));
                step = self
                    .set_document(populations, template, *population, backend)
                    .await?;
            }
            Action::SetSite { site, population } => {
                step = self
                    .set_site(populations, *site, *population, backend)
                    .await?;
            }
            Action::Operation(operation) => {
                let earlier = self.ledger.queued.len();
                step = self.queue(scenario, operation, backend).await?;
                let queued = &self.ledger.queued[earlier..];
                if let Some(notice) = entry.and_then(|it| StepNotice::queued(scenario, it, queued))
                {
                    backend.announce_step(notice).await?;
                }
            }
            Action::Revoke { .. } => step = revoke(populations, &agents, backend).await?,
            Action::Crash {
                lasts: duration, ..
            } => {
                step.targets = agents.iter().map(|it| it.len() as u64).sum();
                step.reached(
                    backend.cut_power(agents.clone(), *duration).await?,
                    "started",
                );
            }
            Action::ResetPortal => {
                self.ledger.expect_loss();
                count_once(backend.reset().await?);
            }
            Action::RestartPortal { with_data } => {
                if !with_data {
                    self.ledger.expect_loss();
                }
                count_once(backend.restart(*with_data).await?);
            }
            Action::Release(release) => {
                let (_, now) = backend.now();
                count_once(backend.publish(Publish::of(release, now)).await?);
            }
            Action::Inject(injection) => {
                let injection = resolve_for_fleet(injection, scenario);
                count_once(self.inject(injection, backend).await?);
            }
            // The coordinator runs the command itself, once for the whole fleet.
            Action::Command(_) => count_once(Ok(())),
            Action::Clear(name) => {
                let at_nodes = backend.clear_at_nodes(name.as_deref()).await?;
                let at_portal = backend.clear(name.as_deref()).await?;
                count_once(if at_nodes > 0 { Ok(()) } else { at_portal });
            }
        }

        if let Some(entry) = entry {
            self.announce(scenario, entry, StepPhase::End, &agents, backend)
                .await?;
        }
        Ok(step)
    }

    /// The number in the generated secrets of the next document for all populations, or for `only`.
    /// With `keeps_secrets`, these populations have the same current document.
    fn secrets_number(
        &mut self,
        populations: &[Population],
        only: Option<usize>,
        keeps_secrets: bool,
    ) -> u64 {
        let selected = (0..populations.len()).filter(|index| {
            populations[*index].protocol == Protocol::Pbx && only.is_none_or(|only| only == *index)
        });
        let current = selected
            .clone()
            .find_map(|index| self.secrets_numbers.get(&index));
        if keeps_secrets && let Some(current) = current {
            return *current;
        }
        self.documents_set += 1;
        self.secrets_numbers
            .extend(selected.map(|index| (index, self.documents_set)));
        self.documents_set
    }

    /// Sets the document of all clusters, or of those in the population `only`.
    async fn set_document(
        &self,
        populations: &[Population],
        template: Arc<Template>,
        only: Option<usize>,
        backend: &mut (impl PortalControl + FleetControl),
    ) -> Result<StepResult, WorkerLost> {
        let clusters = self.selection.cluster_ids(only);
        let request = SetClusterDocuments {
            clusters: clusters.concat(),
            template: Arc::clone(&template),
        };
        let results = backend.set_documents(request).await?;

        let mut step = StepResult::default();
        let generations = step.count_grouped(results, &clusters);
        backend.expect_documents(template, generations).await?;
        if let Some(only) = only {
            backend
                .skip_document(self.selection.others(populations, only))
                .await?;
        }
        Ok(step)
    }

    /// Describes all sites, or those of the population `only`.
    async fn set_site(
        &self,
        populations: &[Population],
        spec: SiteSpec,
        only: Option<usize>,
        backend: &mut (impl PortalControl + FleetControl),
    ) -> Result<StepResult, WorkerLost> {
        let mut sites = self.selection.sites(populations);
        for (index, sites) in sites.iter_mut().enumerate() {
            sites.retain(|_| only.is_none_or(|only| only == index));
        }
        let request = DescribeSites {
            sites: sites.concat(),
            spec,
        };
        let results = backend.describe_sites(request).await?;

        let mut step = StepResult::default();
        let tags = step.count_grouped(results, &sites);
        backend.expect_snapshots(tags).await?;
        if let Some(only) = only {
            backend
                .skip_document(self.selection.others(populations, only))
                .await?;
        }
        Ok(step)
    }

    /// Adds a fault rule, at the nodes or at the portal.
    async fn inject(
        &mut self,
        injection: Injection,
        backend: &mut (impl PortalControl + FleetControl),
    ) -> Result<ControlResult, WorkerLost> {
        let name = injection.rule.name.as_str();
        match self.counts_at_repeats.entry(name.to_owned()) {
            Entry::Vacant(first) => _ = first.insert(Vec::new()),
            Entry::Occupied(counts) => counts.into_mut().push(backend.injection_count(name).await?),
        }

        // A rule replaces any rule of its name, including one on the other side.
        if injection.rule.fault.site().is_at_node() {
            let _unknown_name = backend.clear(Some(name)).await?;
            backend.inject_at_nodes(injection).await
        } else {
            backend.clear_at_nodes(Some(name)).await?;
            backend.inject(injection).await
        }
    }

    /// Announces a step to the expectations whose trigger it is or ends. `share` has the agents of
    /// a crash or a revocation.
    async fn announce(
        &self,
        scenario: &Scenario,
        step: &TimelineEntry,
        phase: StepPhase,
        share: &[Vec<u64>],
        fleet: &mut impl FleetControl,
    ) -> Result<(), WorkerLost> {
        let rules = || scenario.expect.iter().filter_map(Expectation::each_agent);
        if let (StepPhase::End, Some(removal)) = (phase, FaultRemoval::of(&step.action))
            && rules().any(|it| it.trigger.name().is_some())
        {
            fleet.announce_step(StepNotice::Removed(removal)).await?;
        }
        if let Some(name) = step.trigger_name()
            && rules()
                .any(|it| it.is_triggered_by(step) && StepPhase::of(it, &step.action) == phase)
        {
            let notice = StepNotice::Reached {
                name: name.to_owned(),
                phase,
                agents: self.selection.reached_by(scenario, &step.action, share),
            };
            fleet.announce_step(notice).await?;
        }
        Ok(())
    }

    async fn queue(
        &mut self,
        scenario: &Scenario,
        operation: &OperationSpec,
        backend: &mut (impl PortalControl + FleetControl),
    ) -> Result<StepResult, WorkerLost> {
        let mut step = StepResult::default();
        let (_, now) = backend.now();
        let mut requests = self.selection.operations(scenario, operation, now);
        // k3s appends the node and the time to a snapshot's name, so a restore takes the name from
        // the result of the save.
        let (saves, restores): (Vec<_>, Vec<_>) = requests
            .iter_mut()
            .filter_map(|request| Some((save_for(&self.ledger.queued, request)?.clone(), request)))
            .unzip();
        for (restore, save) in restores
            .into_iter()
            .zip(backend.look_up_operations(saves).await?)
        {
            let save = save
                .map_err(|error| step.failures.push(error))
                .ok()
                .and_then(Lookup::found);
            if let Some(name) = save.and_then(|save| save.result?.get("name").cloned()) {
                restore.params.insert("snapshot".to_owned(), name);
            }
        }
        let results = backend.post_operations(requests.clone()).await?;
        let (at, _) = backend.now();
        for (request, result) in requests.into_iter().zip(results) {
            let queued = step
                .count(result)
                .map(|id| QueuedOperation { id, request, at });
            self.ledger.queued.extend(queued);
        }
        if let Some(latest) = self.ledger.queued.last()
            && !self.ledger.has_lookups
        {
            let lookups = backend.look_up_operations(vec![latest.id.clone()]).await?;
            self.ledger.has_lookups = matches!(lookups[..], [Ok(Lookup::Found(..))]);
        }
        Ok(step)
    }

    /// Looks up every queued operation at the end of the run. `wait_for_replicas` waits a moment
    /// and returns true, unless the given time has passed.
    pub(crate) async fn settle(
        &self,
        scenario: &Scenario,
        agents: AgentView,
        portal: &mut impl PortalControl,
        wait_for_replicas: impl AsyncFn(Micros) -> bool,
    ) -> Result<OperationSummary, WorkerLost> {
        let id = |index: usize| self.ledger.queued[index].id.clone();
        let mut at_portal = if self.has_queued_operations() {
            portal
                .look_up_operations((0..self.ledger.queued.len()).map(id).collect())
                .await?
        } else {
            Vec::new()
        };
        let acknowledged = agents.content.acknowledged_operations();
        loop {
            let deadlines = at_portal.iter().enumerate().filter_map(|(index, lookup)| {
                let deadline = self
                    .ledger
                    .lag_deadline(index, lookup, &acknowledged, agents.at)?;
                (deadline > agents.at).then_some((index, deadline))
            });
            let (lagging, deadlines): (Vec<_>, Vec<_>) = deadlines.unzip();
            match deadlines.into_iter().max() {
                Some(deadline) if wait_for_replicas(deadline).await => {}
                _ => break,
            }
            let lookups = portal
                .look_up_operations(lagging.iter().copied().map(id).collect())
                .await?;
            for (index, lookup) in lagging.into_iter().zip(lookups) {
                at_portal[index] = lookup;
            }
        }
        Ok(self
            .ledger
            .summarize(scenario, &self.selection, at_portal, agents))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_keeps_the_generated_secrets_of_its_population() {
        let text = "name = 's'\nduration = '1m'\nexpect = [{ enrolled.exactly = 'all' }]
            population = [{ name = 'a', count = 1 }, { name = 'b', count = 1 }]";
        let populations = Scenario::parse("s", text).unwrap().populations;
        let mut interpreter = Interpreter::default();
        for (only, keeps_secrets, expected) in [
            (None, false, 1),
            (None, true, 1),
            (Some(1), false, 2),
            (Some(0), true, 1),
            (Some(1), true, 2),
            (None, false, 3),
        ] {
            assert_eq!(
                interpreter.secrets_number(&populations, only, keeps_secrets),
                expected
            );
        }
    }
}
