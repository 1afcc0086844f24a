//! The settings of a check-in host that live and virtual runs have in common.

use std::time::Duration;

use agent_core::checkin::facts::BootFacts;
use protocol::checkin::{Group, SiteId};

use crate::plan::population::seed::Purpose;
use crate::plan::population::{AgentSeed, PopulationConfig};

/// The timer's `AccuracySec`.
const ACCURACY: Duration = Duration::from_secs(1);

/// An API key that no Manager has issued.
const WRONG_KEY: &str = "nobody-has-made-this-key";

/// The settings that each run of a host's agent starts with.
pub(crate) fn host_facts(site: SiteId) -> BootFacts {
    BootFacts {
        site,
        groups: vec![Group::Nginx, Group::Dnsmasq],
        is_with_manager: false,
        ca_file: None,
        mail: Default::default(),
    }
}

impl PopulationConfig {
    /// The API key that host `index` sends if the Manager has issued `valid`.
    pub fn api_key<'a>(&self, index: u64, valid: Option<&'a str>) -> Option<&'a str> {
        if self.population.wrong_keys.selects(index) {
            Some(WRONG_KEY)
        } else {
            valid
        }
    }

    /// The time from the start of a run to the start of the next. systemd adds up to a second.
    pub(crate) fn run_interval(&self, agent_seed: &AgentSeed, run: u32) -> Duration {
        let jitter = agent_seed.derive(Purpose::Timer(run)).fraction();
        Duration::from_millis(self.limits.sync_interval_ms)
            + ACCURACY.mul_f64(jitter * self.population.tempo)
    }
}
