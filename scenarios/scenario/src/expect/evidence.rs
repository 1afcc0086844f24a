//! The recorded metrics of a run, as the input of an evaluation.

use results::population::{Fleet, PopulationMetrics, Protocol};
use results::traffic::{RequestCounters, Samples, Series, WindowMetrics};
use results::{RunResult, Window};

/// The metrics on which expectations are evaluated.
#[derive(Debug, Clone, Copy)]
pub struct Evidence<'a> {
    /// The measurement window.
    pub window: Window,
    /// The number of agents in the scenario, including those of a lost shard.
    pub agents: u64,
    /// The number of agents that can update themselves, which excludes check-in hosts.
    pub updatable: u64,
    pub account: &'a RequestCounters,
    /// The latencies in the measurement window.
    pub samples: &'a Samples,
    /// Separate samples for each time range that an expectation names.
    pub excerpts: &'a [WindowMetrics],
    pub series: &'a Series,
    pub fleet: &'a Fleet,
}

impl<'a> Evidence<'a> {
    /// The evidence of a part of the fleet, in the same window.
    pub(super) fn of_part<'b>(&self, part: &'b PopulationMetrics) -> Evidence<'b> {
        let PopulationMetrics { requests, fleet } = part;
        Evidence {
            window: self.window,
            agents: fleet.agents,
            updatable: fleet.agents,
            account: &requests.account,
            samples: &requests.samples,
            excerpts: &requests.excerpts,
            series: &requests.series,
            fleet,
        }
    }
}

impl<'a> From<&'a RunResult> for Evidence<'a> {
    fn from(result: &'a RunResult) -> Self {
        Evidence {
            window: result.run.window,
            agents: result.populations.iter().map(|part| part.count).sum(),
            updatable: result
                .populations
                .iter()
                .filter(|part| part.protocol == Protocol::Pbx)
                .map(|part| part.count)
                .sum(),
            account: &result.account,
            samples: &result.samples,
            excerpts: &result.excerpts,
            series: &result.series,
            fleet: &result.fleet,
        }
    }
}
