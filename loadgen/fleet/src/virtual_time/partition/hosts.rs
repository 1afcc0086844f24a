//! The check-in hosts of a partition, and their Manager.

use std::sync::Arc;

use agent_core::time::Monotonic;
use fleet_sim::simulation::{HostSpec, RunTimer};
use portal_core::manager::{KeyInput, ManagerSettings};
use protocol::checkin::SiteId;

use super::{Partition, SeededBoots, ms};
use crate::plan::check_in::host_facts;
use crate::plan::population::{AgentSpec, PopulationConfig};

impl RunTimer for SeededBoots {
    fn interval_ms(&self, run: u32) -> u64 {
        ms(self.config.run_interval(&self.agent_seed, run))
    }
}

impl Partition<'_> {
    /// Configures the Manager as the scenario asks, and returns the API key for its hosts.
    pub(super) fn start_manager(&mut self) -> String {
        let portal = &self.scenario.portal;
        self.simulation.set_manager(ManagerSettings {
            trusts_own_machine: !portal.check_in_keys,
            ..ManagerSettings::of(portal.profile)
        });
        let manager = self.simulation.manager();
        manager.make_key(KeyInput { admin: true }).key
    }

    pub(super) fn add_host(
        &mut self,
        config: &Arc<PopulationConfig>,
        spec: &AgentSpec,
        site: SiteId,
        api_key: &str,
        starts_at: Monotonic,
    ) {
        let mut host = HostSpec::new(
            host_facts(site),
            config.site_host(spec),
            self.node_clock(config, spec),
            Arc::new(SeededBoots::new(config, spec)),
        );
        host.starts_at = starts_at;
        host.api_key = config.api_key(spec.index, Some(api_key)).map(str::to_owned);
        host.tempo = config.population.tempo;
        let number = self.simulation.add_host(host);
        let up_at = starts_at.plus_ms(ms(config.boot_time(&spec.lineage, 0)));
        self.plan_crash(number, config, spec, up_at);
    }
}
