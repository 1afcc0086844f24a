//! The operations that the timeline queued, and their state at the end of the run.

use std::collections::{BTreeMap, BTreeSet};

use protocol::id::OperationId;
use protocol::pbx::operation::OperationKind;
use record::agents::AgentName;
use record::fleet::{Kind, OperationEnd};
use record::internal::StalledOperations;
use record::{Fleet, Micros};
use scenario::ServerSelector;
use scenario::internal::Scenario;

use super::selection::Selection;
use crate::content::audit::{Audit, StoredResult};
use crate::content::queue::{Queued, REPLICA_LAG};
use crate::content::{CheckResults, Findings};
use crate::targets::control::{ControlResult, Lookup, NewOperation};

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) queued: Vec<QueuedOperation>,
    /// Whether a lookup has found an operation, so that a later 404 is the portal's and not the adapter's.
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

/// Operations from the agents' point of view at the end of the run.
pub struct AgentView {
    pub accepted: Vec<(OperationId, OperationKind, OperationEnd)>,
    /// The operations that are still running, or only just finished.
    pub active: BTreeSet<OperationId>,
    pub at: Micros,
    pub content: CheckResults,
}

/// The state of the queued operations at the end of the run.
#[derive(Default)]
pub struct OperationSummary {
    /// Counts of operations and results.
    pub fleet: Fleet,
    /// For each operation that its agent finished, the number of final events that the portal stored.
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

    /// If a lookup may have come from a replica that lags, the time by which that must have caught up. `acknowledged` has the
    /// operations that ended before `end`.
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

    /// Compares the portal's view of each queued operation with its agent's.
    pub(super) fn settle(
        &self,
        scenario: &Scenario,
        selection: &Selection,
        at_portal: Vec<ControlResult<Lookup>>,
        agents: AgentView,
    ) -> OperationSummary {
        let queued = &self.queued;
        let mut audit = Audit::new(agents.content);
        let accepted: BTreeMap<_, _> = agents
            .accepted
            .iter()
            .map(|(id, _, end)| (id, *end))
            .collect();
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
        let busy: BTreeSet<_> = queued
            .iter()
            .filter(|it| agents.active.contains(&it.id))
            .map(|it| &it.request.cluster)
            .collect();
        // If the portal hands out operations but no lookup ever finds one, the adapter lacks the call.
        let lacks_lookups = !self.has_lookups
            && !at_portal
                .iter()
                .any(|it| matches!(it, Ok(Lookup::Found(..))))
            && queued[self.expected_lost..]
                .iter()
                .any(|it| audit.was_received(&it.id));
        let mut summary = OperationSummary::default();
        for (index, (QueuedOperation { id, request, at }, lookup)) in
            queued.iter().zip(at_portal).enumerate()
        {
            let (population, servers) = clusters[&request.cluster];
            audit.check_queue(&Queued {
                id,
                kind: request.kind.as_str(),
                cluster: &request.cluster,
                target: request.target.as_ref(),
                at: *at,
                end: match &lookup {
                    Ok(Lookup::Found(record, _)) => Some(record.end),
                    _ => None,
                },
            });
            let was_offered = audit.was_received(id) || accepted.contains_key(id);
            // Agents back off after an error, so a few errors can keep a correct portal from offering it.
            let had_no_sync = agents.at.since(*at) <= REPLICA_LAG
                && audit.queues.has_had_no_sync(&request.cluster, *at);
            let mut audit = audit.operation(id, &request.cluster);
            audit.check_delivery(&request.body());
            let (record, stored) = match lookup {
                Ok(Lookup::Found(record, stored)) => (Some(record), Some(stored)),
                Ok(Lookup::NotFound(_)) if !lacks_lookups => {
                    if index >= self.expected_lost {
                        audit.record_forgotten(
                            request
                                .target
                                .as_ref()
                                .unwrap_or(servers.node(ServerSelector::First)),
                        );
                    }
                    (None, None)
                }
                Ok(Lookup::NotFound(error)) | Err(error) => {
                    summary.errors.push(error.to_string());
                    continue;
                }
            };
            let at_agent = accepted.get(id).copied();
            let finished = at_agent.filter(|end| *end != OperationEnd::Unfinished);
            let end = record
                .as_ref()
                .map(|record| record.end)
                .or(finished)
                .unwrap_or(OperationEnd::Unfinished);
            let pickup = Micros::from_ms(
                2 * agent_core::limits::Limits::REAL
                    .scaled(population.tempo)
                    .sync_interval_ms,
            );
            let is_cut_off = end == OperationEnd::Unfinished
                && record.is_some()
                && match at_agent {
                    Some(_) => agents.active.contains(id),
                    None => {
                        busy.contains(&request.cluster)
                            || agents.at.since(*at) <= pickup
                            || had_no_sync
                    }
                };
            if end == OperationEnd::Unfinished && !is_cut_off {
                let stalled = StalledOperations {
                    kind: request.kind.as_str().to_owned(),
                    population: population.name.clone(),
                    were_offered: was_offered,
                    count: 1,
                    example: format!("{id} in {}", request.cluster),
                };
                stalled.add_to(&mut summary.stalled);
            }
            let (finals, conflicts) = record
                .as_ref()
                .map_or((0, 0), |record| (record.finals, record.different_repeats));
            if finished.is_some() && record.is_some() && !is_cut_off {
                summary.finals.push((id.clone(), finals));
            }
            let result = match stored {
                Some(stored) if !is_cut_off => audit.check_stored(end, &stored),
                _ => StoredResult::Intact,
            };
            let kind = Kind::from(&request.kind);
            let server = || AgentName {
                cluster: request.cluster.to_string(),
                node: servers.node(ServerSelector::First).to_string(),
            };
            summary
                .fleet
                .count_for(scenario.metrics_scope(population), |fleet| {
                    fleet.operation(&request.kind, end);
                    fleet.cut_off[kind] += u64::from(is_cut_off);
                    // The collector has already named an agent that knows of its own failure.
                    if end != OperationEnd::Succeeded
                        && at_agent.is_none_or(|end| end == OperationEnd::Succeeded)
                    {
                        fleet.unsuccessful[kind][end].record(Micros::ZERO, server);
                    }
                    match (finals, conflicts, result) {
                        (0, ..) => {
                            fleet.results.missing += u64::from(finished.is_some() && !is_cut_off);
                            // The collector names an agent that finished it.
                            if finished.is_none() && !is_cut_off {
                                fleet.not_once.record(Micros::ZERO, server);
                            }
                        }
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
                });
        }
        summary.content = audit.finish();
        summary
    }
}
