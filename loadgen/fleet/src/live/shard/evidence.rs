//! Commands for the captured exchanges and the scenario's own checks.

use std::sync::Arc;

use crate::evidence::Redactor;
use crate::evidence::latency_limit::LatencyLimit;
use crate::evidence::offences::Offences;
use crate::evidence::pool::build_pool;
use crate::evidence::store::Recording;
use crate::metrics::collector::lock;
use crate::worker::Command;
use agent_drive::secrets;
use protocol::dialect::Dialect;
use redaction::SecretSet;
use results::ExchangePool;
use results::population::AgentName;
use scenario::CompiledChecks;
use serde::{Deserialize, Serialize};

use super::Shard;

impl Shard {
    /// Makes the agents capture their exchanges with the shard's current transport.
    pub(super) fn start_recording(&self, dialect: &Dialect) {
        if let Some(key) = &self.address.api_key {
            secrets::add_credential(key);
        }
        let checks = CompiledChecks::new(&self.scenario.checks);
        let latency_limits = LatencyLimit::all(&self.scenario);
        // A fault can delay exactly those agents that a sample lacks.
        let may_miss_slow_agents =
            !latency_limits.is_empty() && !self.scenario.fault_rules().is_empty();
        let recording = Arc::new(Recording {
            covers_all_agents: !checks.is_empty() || may_miss_slow_agents,
            latency_limits,
            redactor: Redactor::new(&self.transport, dialect).showing(checks.names()),
            checks,
        });
        for collector in &self.collectors {
            lock(collector).evidence.recording = Some(Arc::clone(&recording));
        }
    }
}

/// Gives a shard the secrets that only the coordinator has read.
#[derive(Serialize, Deserialize)]
pub(crate) struct ShareSecrets(pub(crate) SecretSet);

impl Command<Shard> for ShareSecrets {
    type Response = ();

    async fn run(self, _: &mut Shard) {
        secrets::import(self.0);
    }
}

/// Returns the redacted exchanges that a failed check may need, and why a changed header file was
/// not applied.
#[derive(Serialize, Deserialize)]
pub(crate) struct CollectExchanges {
    /// The violations that the content checks found.
    pub(crate) offences: Offences,
    /// The agents that a failed expectation may name.
    pub(crate) agents: Vec<AgentName>,
}

impl Command<Shard> for CollectExchanges {
    type Response = (ExchangePool, Option<String>);

    async fn run(mut self, shard: &mut Shard) -> Self::Response {
        let mut captures = std::mem::take(&mut shard.offending_captures);
        let mut over_limit = Vec::new();
        let mut shared = None;
        for collector in &shard.collectors {
            let collector = lock(collector);
            captures.extend(collector.evidence.captures());
            over_limit.extend(collector.evidence.over_limit());
            self.offences.add(&collector.evidence.offences);
            shared.clone_from(&collector.evidence.recording);
        }
        let pool = shared.map(|recording| {
            build_pool(
                captures,
                &over_limit,
                &self.offences,
                &self.agents,
                |capture, sender| recording.redactor.record(capture, sender),
            )
        });
        (
            pool.unwrap_or_default(),
            shard.transport.header_file_error(),
        )
    }
}

/// Returns the names of the scenario's own checks that have failed at least once.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct FailedChecks;

impl Command<Shard> for FailedChecks {
    type Response = Vec<String>;

    async fn run(self, shard: &mut Shard) -> Vec<String> {
        let mut names = Vec::new();
        for collector in &shard.collectors {
            let collector = lock(collector);
            let failed = collector
                .evidence
                .checks
                .iter()
                .filter(|(_, counts)| counts.failed > 0);
            names.extend(failed.map(|(name, _)| name.clone()));
        }
        names
    }
}
