//! Commands for the captured exchanges and the scenario's own checks.

use std::sync::Arc;

use protocol::dialect::Dialect;
use record::agents::AgentName;
use record::internal::ExchangePool;
use scenario::internal::CompiledChecks;
use serde::{Deserialize, Serialize};

use super::Shard;
use crate::evidence::{Offences, Recording, Redactor, build_pool};
use crate::metrics::collector::lock;
use crate::worker::Command;

impl Shard {
    /// Makes the agents capture their exchanges with the shard's current transport.
    pub(super) fn start_recording(&self, dialect: &Dialect) {
        let recording = Arc::new(Recording {
            redactor: Redactor::new(&self.transport, dialect),
            checks: CompiledChecks::new(&self.scenario.checks),
        });
        for collector in &self.collectors {
            lock(collector).evidence.recording = Some(Arc::clone(&recording));
        }
    }
}

/// Returns the redacted exchanges that a failed check may need, and why a changed header file was not applied.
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
        let (mut owners, mut shared) = (Vec::new(), None);
        for collector in &shard.collectors {
            let collector = lock(collector);
            captures.extend(collector.evidence.captures());
            self.offences.add(&collector.evidence.offences);
            owners.push(collector.content.owners().clone());
            shared = (collector.evidence.recording.clone()).map(|it| (it, collector.secrets()));
        }
        let pool = shared.map(|(recording, secrets)| {
            let has_secret = |text: &str| owners.iter().any(|it| it.has_secret(text));
            build_pool(captures, &self.offences, &self.agents, |capture, sender| {
                let secrets = secrets
                    .iter()
                    .map(String::as_str)
                    .chain(shard.address.api_key.as_deref());
                recording
                    .redactor
                    .record_hiding(capture, sender, secrets, &has_secret)
            })
        });
        (
            pool.unwrap_or_default(),
            shard.transport.header_file_error(),
        )
    }
}

/// Returns the names of the scenario's own checks that have failed at least once.
#[derive(Serialize, Deserialize)]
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
                .filter(|it| it.1.failed > 0);
            names.extend(failed.map(|it| it.0.clone()));
        }
        names
    }
}
