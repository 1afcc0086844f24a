//! Commands for the content checks.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::content::{CheckResults, Template};
use crate::metrics::collector::lock;
use crate::plan::roster::by_agent;
use crate::worker::Command;
use protocol::id::{AgentId, Generation};
use results::Micros;
use serde::{Deserialize, Serialize};

use super::Shard;

/// Announces the content of a document that the portal has accepted.
#[derive(Serialize, Deserialize)]
pub(crate) struct ExpectContent {
    pub(crate) template: Arc<Template>,
    /// By population and cluster; none where the control call failed.
    pub(crate) generations: Vec<Vec<Option<Generation>>>,
}

impl Command<Shard> for ExpectContent {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        for collector in &shard.collectors {
            lock(collector).content.add_template(&self.template);
        }
        let generations = by_agent(&shard.clusters, &self.generations);
        for (slot, generation) in shard.slots.iter().flatten().zip(generations) {
            if let Some(generation) = generation {
                let mut collector = lock(&shard.collectors[slot.collector]);
                collector.content.document_set(slot.index, generation);
            }
        }
    }
}

/// Ends the content checks and returns their results.
#[derive(Serialize, Deserialize)]
pub(crate) struct CollectContent;

impl Command<Shard> for CollectContent {
    type Response = CheckResults;

    async fn run(self, shard: &mut Shard) -> CheckResults {
        let mut results = CheckResults::default();
        for collector in &shard.collectors {
            let mut collector = lock(collector);
            results.reports.extend(collector.sent_reports());
            collector.content.finish(&mut results);
        }
        shard
            .offending_captures
            .extend(results.findings.offences.captures());
        results
    }
}

/// Announces revocations that the portal had confirmed by this time.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConfirmRevocation {
    pub(crate) identities: BTreeSet<AgentId>,
    pub(crate) at: Micros,
}

impl Command<Shard> for ConfirmRevocation {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        for collector in &shard.collectors {
            lock(collector).revoked(&self.identities, self.at);
        }
    }
}
