//! The dialect of a shard's agents.

use std::sync::Arc;

use crate::metrics::collector::lock;
use crate::plan::secrets::register_credentials;
use crate::worker::Command;
use agent_drive::DialectHeaders;
use protocol::dialect::Dialect;
use protocol::verified::ReleaseKeys;
use scenario::Population;
use serde::{Deserialize, Serialize};

use super::Shard;

/// Sets the dialect that the agents use with an embedded portal. Must precede
/// [`Begin`](crate::live::shard::lifecycle::Begin).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct UseDialect(pub Dialect);

impl Command<Shard> for UseDialect {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        shard.use_dialect(&self.0);
    }
}

impl Shard {
    /// Applies a dialect to the agents and to their checks. The transport must be set first.
    pub(super) fn use_dialect(&mut self, dialect: &Dialect) {
        register_credentials(dialect, &self.scenario);
        self.start_recording(dialect);
        self.dialect = self.transport.base().locate(dialect);
        self.release_keys = Arc::new(ReleaseKeys::clone(&self.release_keys).with_dialect(dialect));
        for collector in &self.collectors {
            let mut collector = lock(collector);
            collector.content.use_dialect(dialect);
            collector.use_release_keys(&self.release_keys);
        }
    }

    pub(super) fn dialect_headers_for(&self, population: &Population) -> DialectHeaders {
        // The labels were checked before the run, except those of check-in hosts, which use no
        // dialect.
        let labeled = self.dialect.with_labels(&population.labels);
        DialectHeaders::new(labeled.unwrap_or_else(|_| self.dialect.clone()))
    }
}
