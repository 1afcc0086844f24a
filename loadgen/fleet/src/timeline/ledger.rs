//! The operations that the timeline queued, and their state at the end of the run.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::limits::Limits;
use protocol::id::{ClusterId, OperationId};
use protocol::pbx::operation::OperationKind;
use results::population::{AgentName, Fleet, Kind, OperationEnd};
use results::{Micros, StalledOperations};
use scenario::timeline::ServerSelector;
use scenario::{Population, Scenario};

use super::selection::Selection;
use crate::content::audit::{Audit, StoredResult};
use crate::content::queue::{Queued, Queues, REPLICA_LAG};
use crate::content::{CheckResults, Findings};
use crate::targets::control::{ControlResult, Lookup, NewOperation};

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) queued: Vec<QueuedOperation>,
    /// Whether a lookup has found an operation, so that a later 404 is the portal's and not the
    /// adapter's.
    pub(super) has_lookups: bool,
    /// How many of the first operations the portal was meant to forget.
    expected_lost: usize,
}

/// An operation that the timeline queued.
pub(super) struct QueuedOperation {
    pub(super) id: OperationId,
    pub(super) request: NewOperation,
    pub(super) at: Micros,
}

impl QueuedOperation {
    fn queue_entry(&self, lookup: &ControlResult<Lookup>) -> Queued<'_> {
        Queued {
            id: &self.id,
            kind: self.request.kind.as_str(),
            cluster: &self.request.cluster,
            target: self.request.target.as_ref(),
            at: self.at,
            end: match lookup {
                Ok(Lookup::Found(record, _)) => Some(record.end),
                _ => None,
            },
        }
    }
}

/// Operations from the agents' point of view at the end of the run.
pub(crate) struct AgentView {
    pub accepted: Vec<(OperationId, OperationKind, OperationEnd)>,
    /// The operations that are still running, or only just finished.
    pub active: BTreeSet<OperationId>,
    pub at: Micros,
    pub content: CheckResults,
}

/// The state of the queued operations at the end of the run.
#[derive(Default)]
pub(crate) struct OperationSummary {
    /// Counts of operations and results.
    pub fleet: Fleet,
    /// For each operation that its agent finished, the number of final events that the portal
    /// stored.
    pub finals: Vec<(OperationId, u64)>,
    /// Errors of lookups that failed.
    pub errors: Vec<String>,
    pub stalled: Vec<StalledOperations>,
    /// The results of all content checks.
    pub content: Findings,
}

/// The latest `snapshot.save` whose snapshot `restore` refers to.
pub(super) fn save_for<'a>(
    queued: &'a [QueuedOperation],
    restore: &NewOperation,
) -> Option<&'a OperationId> {
    let name = restore
        .params
        .get("snapshot")
        .filter(|_| restore.kind == OperationKind::ClusterRestore)?;
    let is_save = |save: &NewOperation| {
        save.kind == OperationKind::SnapshotSave
            && save.cluster == restore.cluster
            && save.params.get("name") == Some(name)
    };
    queued
        .iter()
        .rfind(|it| is_save(&it.request))
        .map(|it| &it.id)
}

impl Ledger {
    /// Records that the scenario makes the portal forget the operations queued so far.
    pub(super) fn expect_loss(&mut self) {
        self.expected_lost = self.queued.len();
    }

    /// If a lookup may have come from a replica that lags, the time by which that must have caught
    /// up. `acknowledged` has the operations that ended before `end`.
    pub(super) fn lag_deadline(
        &self,
        index: usize,
        lookup: &ControlResult<Lookup>,
        acknowledged: &BTreeSet<&OperationId>,
        end: Micros,
    ) -> Option<Micros> {
        let queued = self
            .queued
            .get(index)
            .filter(|_| index >= self.expected_lost)?;
        match lookup.as_ref().ok()? {
            Lookup::NotFound(_) => Some(queued.at + REPLICA_LAG),
            Lookup::Found(record, _) => (record.end == OperationEnd::Unfinished
                && acknowledged.contains(&queued.id))
            .then_some(end + REPLICA_LAG),
        }
    }

    /// Whether the adapter lacks the call: the portal hands out operations, but no lookup ever
    /// finds one.
    fn lacks_lookups(&self, at_portal: &[ControlResult<Lookup>], audit: &Audit) -> bool {
        !self.has_lookups
            && !at_portal
                .iter()
                .any(|it| matches!(it, Ok(Lookup::Found(..))))
            && self.queued[self.expected_lost..]
                .iter()
                .any(|it| audit.was_received(&it.id))
    }

    /// Compares the portal's view of each queued operation with its agent's.
    pub(super) fn summarize(
        &self,
        scenario: &Scenario,
        selection: &Selection,
        at_portal: Vec<ControlResult<Lookup>>,
        mut agents: AgentView,
    ) -> OperationSummary {
        let mut audit = Audit::new(std::mem::take(&mut agents.content));
        let progress = AgentProgress::new(&agents, &self.queued);
        let lacks_lookups = self.lacks_lookups(&at_portal, &audit);
        let clusters: BTreeMap<_, _> = scenario
            .populations
            .iter()
            .zip(&selection.clusters)
            .flat_map(|(population, clusters)| {
                clusters
                    .iter()
                    .map(move |servers| (&servers.cluster, (population, servers)))
            })
            .collect();

        let mut summary = OperationSummary::default();
        for (index, (operation, lookup)) in self.queued.iter().zip(at_portal).enumerate() {
            let QueuedOperation { id, request, .. } = operation;
            let (population, servers) = clusters[&request.cluster];
            let first_server = servers.node(ServerSelector::First);
            let target = request.target.as_ref().unwrap_or(first_server);

            audit.check_queue(&operation.queue_entry(&lookup));
            let at_agent = progress.accepted.get(id).copied();
            let was_offered = audit.was_received(id) || at_agent.is_some();
            let needs_more_time = progress.needs_more_time(operation, population, &audit.queues);
            let mut audit = audit.operation(id, &request.cluster);
            audit.check_delivery(&request.body());

            let mut state = FinalState::without_record(at_agent);
            match lookup {
                Ok(Lookup::Found(record, stored)) => {
                    state.end = record.end;
                    state.finals = record.finals;
                    state.conflicts = record.conflicting_repeats;
                    state.is_cut_off = record.end == OperationEnd::Unfinished && needs_more_time;
                    if !state.is_cut_off {
                        state.result = audit.check_stored(record.end, &stored);
                        if state.has_agent_finished() {
                            summary.finals.push((id.clone(), record.finals));
                        }
                    }
                }
                Ok(Lookup::NotFound(_)) if !lacks_lookups => {
                    if index >= self.expected_lost {
                        audit.record_forgotten(target);
                    }
                }
                Ok(Lookup::NotFound(error)) | Err(error) => {
                    summary.errors.push(error.to_string());
                    continue;
                }
            }

            if state.end == OperationEnd::Unfinished && !state.is_cut_off {
                let stalled = StalledOperations {
                    kind: request.kind.as_str().to_owned(),
                    population: population.name.clone(),
                    were_offered: was_offered,
                    count: 1,
                    example: format!("{id} in {}", request.cluster),
                };
                stalled.add_to(&mut summary.stalled);
            }
            let server = || AgentName {
                cluster: request.cluster.to_string(),
                node: target.to_string(),
            };
            let count = |fleet: &mut Fleet| state.count_in(fleet, &request.kind, server);
            summary
                .fleet
                .count_for(scenario.metrics_scope(population), count);
        }

        summary.content = audit.finish();
        summary
    }
}

/// An [`AgentView`], indexed by operation and by cluster.
struct AgentProgress<'a> {
    view: &'a AgentView,
    accepted: BTreeMap<&'a OperationId, OperationEnd>,
    /// The clusters that have an active operation.
    busy: BTreeSet<&'a ClusterId>,
}

impl<'a> AgentProgress<'a> {
    fn new(view: &'a AgentView, queued: &'a [QueuedOperation]) -> Self {
        let accepted = view.accepted.iter().map(|(id, _, end)| (id, *end));
        let active = queued.iter().filter(|it| view.active.contains(&it.id));
        Self {
            view,
            accepted: accepted.collect(),
            busy: active.map(|it| &it.request.cluster).collect(),
        }
    }

    /// Whether the end of the run explains that an operation is unfinished: it is still active, or
    /// its agent has had no chance to accept it.
    fn needs_more_time(
        &self,
        operation: &QueuedOperation,
        population: &Population,
        queues: &Queues,
    ) -> bool {
        if self.accepted.contains_key(&operation.id) {
            return self.view.active.contains(&operation.id);
        }

        let cluster = &operation.request.cluster;
        let waited = self.view.at.since(operation.at);
        let limits = Limits::REAL.scaled(population.tempo);
        // Agents back off after an error, so a few errors can keep a correct portal from offering
        // it.
        let had_no_sync = waited <= REPLICA_LAG && queues.has_had_no_sync(cluster, operation.at);
        self.busy.contains(cluster)
            || waited <= Micros::from_ms(2 * limits.sync_interval_ms)
            || had_no_sync
    }
}

/// The state of one queued operation at the end of the run.
struct FinalState {
    /// Its state at the portal, or at its agent if the portal has forgotten it.
    end: OperationEnd,
    /// `None` if no agent accepted it.
    at_agent: Option<OperationEnd>,
    /// Whether it is unfinished only because the run ended.
    is_cut_off: bool,
    /// The number of final events that the portal stored.
    finals: u64,
    /// The number of events that were sent again with another outcome.
    conflicts: u64,
    result: StoredResult,
}

impl FinalState {
    /// The state of an operation that the portal has no record of.
    fn without_record(at_agent: Option<OperationEnd>) -> Self {
        Self {
            end: at_agent.unwrap_or(OperationEnd::Unfinished),
            at_agent,
            is_cut_off: false,
            finals: 0,
            conflicts: 0,
            result: StoredResult::Intact,
        }
    }

    fn has_agent_finished(&self) -> bool {
        self.at_agent
            .is_some_and(|end| end != OperationEnd::Unfinished)
    }

    /// Counts the operation and its result. The rankings name `server` for it.
    fn count_in(
        &self,
        fleet: &mut Fleet,
        kind: &OperationKind,
        server: impl Fn() -> AgentName + Copy,
    ) {
        fleet.operation(kind, self.end);
        let kind = Kind::from(kind);
        fleet.cut_off[kind] += u64::from(self.is_cut_off);
        // The collector has already named an agent that knows of its own failure.
        if self.end != OperationEnd::Succeeded
            && self
                .at_agent
                .is_none_or(|end| end == OperationEnd::Succeeded)
        {
            fleet.unsuccessful[kind][self.end].record(Micros::ZERO, server);
        }

        match (self.finals, self.conflicts, self.result) {
            (0, ..) if self.is_cut_off => {}
            // The collector names an agent that finished it.
            (0, ..) if self.has_agent_finished() => fleet.results.missing += 1,
            (0, ..) => fleet.not_once.record(Micros::ZERO, server),
            (1, 0, StoredResult::Intact) => fleet.results.once += 1,
            (1, 0, StoredResult::NotShown) => {}
            (1, 0, StoredResult::Lost) => {
                fleet.results.missing += 1;
                fleet.not_once.record(Micros::ZERO, server);
            }
            (1, ..) => {
                fleet.results.repeated += 1;
                fleet.not_once.record(Micros::ZERO, server);
            }
            _ => fleet.results.repeated += 1,
        }
    }
}
