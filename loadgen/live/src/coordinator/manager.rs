//! The parts of a run that are specific to an external Manager: source addresses and missing sites.

use fleet_base::metrics::sites::{SiteCounts, must_stop};
use fleet_base::setup::host_addresses::ManagerAccess;
use protocol::endpoint::Endpoint;
use record::internal::RunResult;

use super::Coordinator;
use crate::shard::{CountSites, UseHostAddresses};

impl Coordinator {
    /// Tells the shards how their hosts reach the Manager.
    pub(crate) async fn use_manager(&mut self, access: ManagerAccess) {
        let command = UseHostAddresses(access.addresses());
        self.broadcast(async |shard| shard.agents.send(command.clone()).await)
            .await;
        self.manager = Some(access);
    }

    /// The counts of each population. They are empty unless the target is an external Manager.
    pub(super) async fn count_sites(&mut self) -> Vec<SiteCounts> {
        if self.manager.is_none() {
            return Vec::new();
        }
        let mut populations = vec![SiteCounts::default(); self.scenario.populations.len()];
        let shards = self
            .broadcast(async |shard| shard.agents.send(CountSites).await)
            .await;
        for shard in shards {
            for (sum, counts) in populations.iter_mut().zip(&shard) {
                sum.add(counts);
            }
        }
        populations
    }

    /// Stops the run if the Manager lacks sites that the run needs. A capacity search needs all of them.
    pub(super) async fn stop_if_sites_are_missing(&mut self) {
        let populations = self.count_sites().await;
        let total = SiteCounts::total(&populations);
        let should_stop = if self.is_searching {
            total.has_confirmed_missing()
        } else {
            let skips = self.scenario.skips(&self.unavailable);
            must_stop(&self.scenario, skips, &populations)
        };
        if should_stop
            && self.stop_reason.is_none()
            && let Some(reason) = total.describe_missing(self.scenario.agents())
        {
            self.stop(reason);
        }
    }

    /// Adds notes on the ways in which the simulated hosts differed from real ones.
    pub(super) fn add_manager_notes(&self, sites: SiteCounts, result: &mut RunResult) {
        let Some(access) = &self.manager else {
            return;
        };
        result.add_routine_note(access.announcement());
        let check_ins = &result.account.endpoint(Endpoint::CheckIn).ended;
        let check_ins = check_ins.counted().map(|(_, count)| count).sum();
        let rate_limit = access.rate_limit_note(&result.fleet.responses, check_ins, sites.active);
        result.notes.extend(rate_limit);
        result
            .notes
            .extend(sites.describe_missing(self.scenario.agents()));
        if sites.found > 0 {
            result.notes.extend(access.cost_note());
        }
    }
}
