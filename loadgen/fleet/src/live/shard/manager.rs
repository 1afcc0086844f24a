//! Commands for a shard whose hosts check in with an external Manager.

use std::sync::Arc;

use crate::metrics::collector::lock;
use crate::metrics::sites::SiteCounts;
use crate::plan::population::site_of;
use crate::setup::host_addresses::HostAddresses;
use crate::worker::Command;
use serde::{Deserialize, Serialize};

use super::Shard;

/// Sets the hosts' source addresses. Must follow [`UseExternal`](crate::live::shard::external::UseExternal) and precede
/// [`Begin`](crate::live::shard::lifecycle::Begin).
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct UseHostAddresses(pub(crate) HostAddresses);

impl Command<Shard> for UseHostAddresses {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        let external = shard.external.as_mut().and_then(Arc::get_mut);
        let external = external.expect("the target is external, and no agent has started");
        external.host_addresses = Some(self.0);
    }
}

/// Counts the hosts of each population by the status of their site.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CountSites;

impl Command<Shard> for CountSites {
    type Response = Vec<SiteCounts>;

    async fn run(self, shard: &mut Shard) -> Vec<SiteCounts> {
        let mut populations = Vec::new();
        for (population, (roster, slots)) in shard.rosters.iter().zip(&shard.slots).enumerate() {
            let mut counts = SiteCounts::default();
            for (index, slot) in (roster.first..).zip(slots) {
                let site = site_of(&shard.scenario.populations, population, index);
                counts.add(&lock(&shard.collectors[slot.collector]).site_counts(slot.index, site));
            }
            populations.push(counts);
        }
        populations
    }
}
