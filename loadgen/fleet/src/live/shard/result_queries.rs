//! Queries for the final result.

use std::collections::{BTreeMap, BTreeSet};

use crate::metrics::collector::lock;
use crate::plan::roster::populations;
use crate::usage::{self, ThreadGroup};
use crate::worker::Command;
use agent_core::port::Clock as _;
use protocol::id::OperationId;
use protocol::pbx::operation::OperationKind;
use results::population::{Fleet, OperationEnd, Reactions};
use results::traffic::SentRequests;
use results::{Details, Generator, Micros};
use serde::{Deserialize, Serialize};

use super::Shard;
use crate::metrics::sum::{Report, ShardReport};

/// Returns the operations that the shard's agents accepted, with their state at the agent.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Taken;

impl Command<Shard> for Taken {
    type Response = Vec<(OperationId, OperationKind, OperationEnd)>;

    async fn run(self, shard: &mut Shard) -> Self::Response {
        let mut accepted = Vec::new();
        for collector in &shard.collectors {
            accepted.extend(lock(collector).accepted_operations());
        }
        accepted
    }
}

/// Returns the operations whose results the agents have not delivered yet.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct OnTheirWay;

impl Command<Shard> for OnTheirWay {
    type Response = BTreeSet<OperationId>;

    async fn run(self, shard: &mut Shard) -> Self::Response {
        let mut undelivered = BTreeSet::new();
        for collector in &shard.collectors {
            let collector = lock(collector);
            let accepted = collector.accepted_operations().map(|(id, ..)| id);
            undelivered.extend(accepted.filter(|id| collector.referees.is_result_pending(id)));
        }
        undelivered
    }
}

impl Command<Shard> for Report {
    type Response = ShardReport;

    async fn run(self, shard: &mut Shard) -> ShardReport {
        let collectors = shard
            .collectors
            .iter()
            .map(|collector| lock(collector).for_report());
        let populations = populations(&shard.scenario, &shard.rosters);
        let mut report = self.build(collectors.collect(), shard.clock.now(), populations);
        // Read last, so that the peak includes building the report.
        report.generator = Generator {
            processes: 1,
            cpu_us: usage::cpu_us(ThreadGroup::Agents),
            rss_bytes_peak: usage::rss_bytes_peak(),
            files_peak: shard.files_peak.max(usage::open_files()),
        };
        report.fleet.struck = shard.injection_counts();
        report
    }
}

/// The operations that are still running at this time, or only just finished.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ActiveOperations(pub Micros);

impl Command<Shard> for ActiveOperations {
    type Response = BTreeSet<OperationId>;

    async fn run(self, shard: &mut Shard) -> Self::Response {
        let mut active = BTreeSet::new();
        for collector in &shard.collectors {
            active.extend(lock(collector).active_operations(self.0).cloned());
        }
        active
    }
}

/// Counts the operations that agents have received by this time.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct CountOperations(pub Micros);

impl Command<Shard> for CountOperations {
    type Response = Fleet;

    async fn run(self, shard: &mut Shard) -> Fleet {
        let mut fleet = Fleet::default();
        for collector in &shard.collectors {
            lock(collector).count_operations(self.0, &mut fleet);
        }
        fleet
    }
}

/// Adds the histories of the agents that these operation statistics name.
#[derive(Serialize, Deserialize)]
pub(crate) struct AttachHistories(pub(crate) Fleet);

impl Command<Shard> for AttachHistories {
    type Response = Fleet;

    async fn run(mut self, shard: &mut Shard) -> Fleet {
        for collector in &shard.collectors {
            lock(collector).attach_histories_to(&mut self.0);
        }
        self.0
    }
}

/// Returns how often the named rule has triggered in the shard.
#[derive(Serialize, Deserialize)]
pub(crate) struct CountInjections(pub(crate) String);

impl Command<Shard> for CountInjections {
    type Response = u64;

    async fn run(self, shard: &mut Shard) -> u64 {
        shard.injection_counts().remove(&self.0).unwrap_or(0)
    }
}

/// Returns the shard's part of the result's details.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CollectDetails;

impl Command<Shard> for CollectDetails {
    type Response = Details;

    async fn run(self, shard: &mut Shard) -> Details {
        let mut details = Details::default();
        for collector in &shard.collectors {
            let collector = lock(collector);
            details.add(collector.version_details());
            details.traffic.add(&collector.traffic);
            details.clients.add(&collector.clients);
            details.breakdown.add(&collector.breakdown());
            let mut log = collector.request_log.clone();
            for request in log.failed.iter_mut().chain(&mut log.slowest) {
                let id = &mut request.trace.portal_request_id;
                *id = id.as_deref().map(agent_drive::secrets::redact_known);
            }
            details.requests.add(log);
            let responses = collector.evidence.whole_responses.clone();
            details.whole_responses.add(responses);
            for (name, counts) in collector.evidence.checks.clone() {
                details.checks.entry(name).or_default().add(counts);
            }
        }
        details
    }
}

/// Returns the reactions to the triggers of the `each_agent` expectations.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct CollectReactions {
    /// The time since the start of the run.
    pub(crate) at: Micros,
    /// Whether all agents have stopped.
    pub(crate) is_final: bool,
}

impl Command<Shard> for CollectReactions {
    type Response = Vec<Reactions>;

    async fn run(self, shard: &mut Shard) -> Vec<Reactions> {
        let mut all = Vec::new();
        for collector in &shard.collectors {
            for reactions in lock(collector).reactions(self.at, self.is_final) {
                reactions.add_to(&mut all);
            }
        }
        all
    }
}

/// Returns all requests of a run that ended at this time.
#[derive(Serialize, Deserialize)]
pub(crate) struct CollectSent(pub(crate) Micros);

impl Command<Shard> for CollectSent {
    type Response = SentRequests;

    async fn run(self, shard: &mut Shard) -> SentRequests {
        let mut sent = SentRequests::default();
        for collector in &shard.collectors {
            sent.add(lock(collector).sent_requests(self.0));
        }
        sent
    }
}

impl Shard {
    fn injection_counts(&self) -> BTreeMap<String, u64> {
        let mut counts = self.faults.injection_counts();
        counts.extend(
            self.relay_rules()
                .into_iter()
                .flat_map(|rules| rules.injection_counts()),
        );
        counts
    }
}
