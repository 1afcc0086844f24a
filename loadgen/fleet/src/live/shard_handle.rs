//! A shard together with its target and its timeline interpreter.

use std::sync::Arc;

use crate::content::findings::RESPONSE_INVARIANTS;
use crate::content::queue::REPLICA_LAG;
use crate::content::{Findings, NO_SECRET_LEAK, violated_by_faults};
use crate::metrics::report::PartReport;
use crate::targets::embedded::EmbeddedPortal;
use crate::targets::embedded::counters::{Count, CpuTime};
use crate::targets::external::cancellation::Cancellation;
use crate::timeline::interpreter::{AgentView, Interpreter, OperationSummary, StepResult};
use crate::usage::ProcessUsage;
use crate::worker::WorkerLost;
use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use results::invariant::Invariant;
use results::population::{AgentName, visit_rankings};
use results::run::Capability;
use results::traffic::PortalCounters;
use results::{Details, GROUPS_PER_KIND, Micros};
use scenario::Scenario;
use scenario::timeline::Action;
use tokio::sync::Mutex;

use super::backend::{Backend, External};
use super::shard::{
    AttachHistories, CollectContent, CollectDetails, CollectExchanges, CollectReactions,
    CollectSent, Shard,
};
use super::shared_worker::SharedWorker;
use crate::live::shard::result_queries::{ActiveOperations, CountOperations, Taken};
use crate::metrics::sum::Report;

/// The pause before a value that a lagging replica may have returned is read again.
const REPLICA_POLL_MS: u64 = 1_000;
/// The pause between two readings of the embedded portal's counters, and how often they are
/// compared.
const COUNTER_POLL_MS: u64 = 100;
const COUNTER_POLLS_MAX: u32 = 50;
/// How many of the first agents in a ranking have their exchanges collected.
const NAMED_PER_RANKING: usize = 2;

/// A shard and its target.
pub(super) struct ShardHandle {
    /// Its number on this machine.
    pub(super) number: usize,
    pub(super) agents: SharedWorker<Shard>,
    pub(super) target: Target,
    pub(super) interpreter: Arc<Mutex<Interpreter>>,
}

/// A portal that serves only this shard, or an external target that all shards share.
pub(super) enum Target {
    Embedded(SharedWorker<EmbeddedPortal>),
    External(External),
}

impl ShardHandle {
    /// A second handle, for a timeline step. Its calls to a control adapter obey `cancellation`.
    pub(super) fn cancellable(&self, cancellation: &Cancellation) -> Self {
        Self {
            number: self.number,
            agents: self.agents.clone(),
            target: match &self.target {
                Target::Embedded(portal) => Target::Embedded(portal.clone()),
                Target::External(portal) => Target::External(portal.cancellable(cancellation)),
            },
            interpreter: Arc::clone(&self.interpreter),
        }
    }

    pub(super) async fn perform(
        &self,
        scenario: &Scenario,
        action: &Action,
        number: Option<usize>,
        clock: SystemClock,
    ) -> Result<StepResult, WorkerLost> {
        let mut interpreter = self.interpreter.lock().await;
        interpreter
            .perform(scenario, action, number, &mut self.backend(clock))
            .await
    }

    fn backend(&self, clock: SystemClock) -> Backend<'_> {
        Backend {
            agents: &self.agents,
            target: &self.target,
            clock,
        }
    }

    /// Stops its workers.
    pub(super) async fn end(self) {
        self.agents.end().await;
        if let Target::Embedded(portal) = self.target {
            portal.end().await;
        }
    }

    /// The resource usage of its worker processes.
    pub(super) async fn processes(
        &mut self,
        count_files: bool,
    ) -> Result<Vec<ProcessUsage>, WorkerLost> {
        let agents = self.agents.usage(count_files).await?;
        let portal = match &mut self.target {
            Target::Embedded(portal) => portal.usage(count_files).await?,
            Target::External(_) => None,
        };
        Ok(agents.into_iter().chain(portal).collect())
    }

    /// Its final metrics, and the control errors that show only at the end. An interrupted run does
    /// not wait for replicas.
    pub(super) async fn report(
        &self,
        scenario: &Scenario,
        at: Micros,
        clock: SystemClock,
        is_interrupted: bool,
    ) -> Result<(PartReport, Vec<(Capability, String)>), WorkerLost> {
        let Self { agents, target, .. } = self;
        let mut interpreter = self.interpreter.lock().await;
        let mut view = AgentView {
            accepted: agents.send(Taken).await?,
            active: agents.send(ActiveOperations(at)).await?,
            at,
            content: agents.send(CollectContent).await?,
        };

        let is_external = matches!(target, Target::External(_));
        let wait_for_replicas = async |deadline: Micros| {
            let now = clock.now().monotonic;
            let has_time =
                is_external && !is_interrupted && Micros::from_ms(now.as_ms()) < deadline;
            if has_time {
                clock.sleep_until(now.plus_ms(REPLICA_POLL_MS)).await;
            }
            has_time
        };

        let mut late_errors = Vec::new();
        if let Target::External(portal) = target {
            portal
                .check_reports(&mut view.content, async || {
                    wait_for_replicas(at + REPLICA_LAG).await
                })
                .await;
            let conflicts = portal.release_conflicts(&view.content);
            late_errors.extend(conflicts.into_iter().map(|it| (Capability::Release, it)));
        }

        let OperationSummary {
            fleet: mut operations,
            finals,
            errors,
            stalled,
            mut content,
        } = interpreter
            .settle(scenario, view, &mut self.backend(clock), wait_for_replicas)
            .await?;
        // The user may have queued operations by other means.
        if is_external && !interpreter.has_queued_operations() {
            operations = agents.send(CountOperations(at)).await?;
        }

        let mut report = PartReport {
            shard: agents.send(Report { at, finals }).await?,
            operations: agents.send(AttachHistories(operations)).await?,
            portal: None,
            portal_cpu_us: None,
            timeline: Vec::new(),
            notes: Vec::new(),
            unchecked_content: false,
            details: Details {
                counts_at_repeats: std::mem::take(&mut interpreter.counts_at_repeats),
                stalled_operations: stalled,
                shared_secrets: std::mem::take(&mut content.shared_secrets),
                sent: agents.send(CollectSent(at)).await?,
                reactions: agents.send(CollectReactions { at, is_final: true }).await?,
                ..agents.send(CollectDetails).await?
            },
        };

        if let Target::Embedded(portal) = target {
            let counters = stable_counters(portal, clock).await?;
            content.discard(&violated_on_purpose(scenario, &counters));
            report.portal = Some(counters);
            report.portal_cpu_us = Some(portal.send(CpuTime).await?);
        }

        let request = CollectExchanges {
            offences: std::mem::take(&mut content.offences),
            agents: named_agents(&mut report),
        };
        let (exchanges, header_error) = agents.send(request).await?;
        report.details.exchanges = exchanges;
        report
            .notes
            .extend(header_error.map(|it| format!("{it}; the previous headers were kept")));

        add_content_findings(&mut report, &content);
        late_errors.extend(errors.into_iter().map(|it| (Capability::Operation, it)));
        Ok((report, late_errors))
    }
}

/// The invariants that the embedded portal may have violated because of a fault rule.
fn violated_on_purpose(scenario: &Scenario, counters: &PortalCounters) -> Vec<Invariant> {
    // A rule that the user added during the run can be of any kind.
    let rules = scenario.fault_rules();
    let is_known = |name: &String| rules.iter().any(|it| it.rule.name == *name);
    if counters.struck.keys().all(is_known) {
        violated_by_faults(scenario)
    } else {
        RESPONSE_INVARIANTS.to_vec()
    }
}

fn add_content_findings(report: &mut PartReport, content: &Findings) {
    // Agents store a document as they received it, so they cannot be blamed for a secret that it
    // has in clear.
    if content.has_clear_secret {
        let invariants = report.shard.referees.iter_mut();
        for leaks in invariants.filter(|it| it.number == NO_SECRET_LEAK) {
            leaks.breaches = 0;
            leaks.broken.clear();
        }
    }

    report.shard.referees.extend(content.reports());
    report.details.content_violations = content.by_kind.clone();
    report.notes.extend(content.notes());
    report.unchecked_content = content.has_unchecked();
}

/// The first agents of each ranking, among which a failed expectation chooses those that it names.
fn named_agents(report: &mut PartReport) -> Vec<AgentName> {
    let mut ranked = Vec::new();
    let mut add_first = |names: Vec<AgentName>| {
        ranked.extend(names.into_iter().take(NAMED_PER_RANKING).enumerate());
    };
    let cohorts = report
        .details
        .cohorts
        .values_mut()
        .map(|cohort| &mut cohort.fleet);
    for fleet in [&mut report.operations, &mut report.shard.fleet]
        .into_iter()
        .chain(cohorts)
    {
        visit_rankings(fleet, &mut [], &mut |ranking| add_first(ranking.names()));
    }
    for reactions in &report.details.reactions {
        add_first(reactions.failed.names());
    }
    ranked.sort_by_key(|(position, _)| *position);
    let mut agents = Vec::new();
    for (_, agent) in ranked {
        if agents.len() < GROUPS_PER_KIND && !agents.contains(&agent) {
            agents.push(agent);
        }
    }
    agents
}

/// Polls the portal's counters until they stop changing, because aborted requests may still be in
/// transit.
async fn stable_counters(
    portal: &SharedWorker<EmbeddedPortal>,
    clock: SystemClock,
) -> Result<PortalCounters, WorkerLost> {
    let mut previous = portal.send(Count).await?;
    for _ in 0..COUNTER_POLLS_MAX {
        clock
            .sleep_until(clock.now().monotonic.plus_ms(COUNTER_POLL_MS))
            .await;
        let current = portal.send(Count).await?;
        if current == previous {
            break;
        }
        previous = current;
    }
    Ok(previous)
}
