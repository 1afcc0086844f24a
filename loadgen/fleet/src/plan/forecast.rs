//! Predicts a scenario's arrivals and request rates before it runs.
//! [`preflight`](crate::plan::preflight) estimates its resource needs.
//!
//! The forecast depends only on the scenario and the agents' limits. It omits everything that
//! depends on the portal: response times, and the requests that report an operation's steps.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_core::limits::Limits;
use scenario::{Population, Scenario};
use serde::Serialize;

/// The requests of a starting agent: an enrollment and a sync.
const FIRST_CALLS: f64 = 2.0;
/// Each agent fetches a document's manifest once.
const MANIFEST_CALLS: f64 = 1.0;

/// Its multiples spread evenly from 0 to 1, like random boot times but without a seed.
const GOLDEN_RATIO: f64 = 1.618_033_988_749_895;

/// The predicted load of a scenario.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Forecast {
    /// The total number of agents.
    pub agents: u64,
    /// The total number of clusters.
    pub clusters: u64,
    pub populations: Vec<PopulationForecast>,
    pub arrival: ArrivalForecast,
    /// Syncs per second once all agents have started, in the absence of faults.
    pub syncs_per_second: f64,
    /// Requests in the busiest second of the arrival phase: the syncs of running agents plus the
    /// first requests of those whose nodes have just booted.
    pub arrival_calls_per_second: f64,
}

/// The forecast for one population.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PopulationForecast {
    pub name: String,
    pub agents: u64,
    /// Servers in a cluster; the last one may have fewer.
    pub servers_per_cluster: u64,
    pub clusters: u64,
    /// The mean time between two syncs of an agent, in seconds.
    pub sync_interval_seconds: f64,
    /// The time until all of its agents have started, in seconds.
    pub arrival_seconds: f64,
}

/// The arrival pattern of all populations together.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ArrivalForecast {
    /// The time until all agents have started, in seconds.
    pub seconds: f64,
    /// The largest number of agents that start in one second.
    pub peak_per_second: u64,
    /// The first second with that number of starts.
    pub peak_at_second: u64,
}

impl Forecast {
    pub fn for_scenario(scenario: &Scenario) -> Self {
        let mut power_ons = BTreeMap::<u64, u64>::new();
        let mut starts: BTreeMap<u64, StartsInSecond> = BTreeMap::new();
        for population in &scenario.populations {
            let syncs = sync_rate(population, 1);
            for index in 0..population.count {
                let power_on = population.start_of(index);
                *power_ons.entry(power_on.as_secs()).or_default() += 1;

                let rank = ((index + 1) as f64 * GOLDEN_RATIO).fract();
                let boot_time = population.node.boot_time.at(rank).mul_f64(population.tempo);
                let second = starts.entry((power_on + boot_time).as_secs()).or_default();
                second.agents += 1;
                second.syncs += syncs;
            }
        }

        let manifest = match scenario.portal.document {
            Some(_) => MANIFEST_CALLS,
            None => 0.0,
        };
        let mut syncing = 0.0;
        let mut arrival = ArrivalForecast {
            seconds: arrival_duration(scenario).as_secs_f64(),
            peak_per_second: 0,
            peak_at_second: 0,
        };
        for (at, agents) in power_ons {
            if agents > arrival.peak_per_second {
                arrival.peak_per_second = agents;
                arrival.peak_at_second = at;
            }
        }
        let mut arrival_calls_per_second = 0.0;
        for second in starts.values() {
            let first = second.agents as f64 * (FIRST_CALLS + manifest);
            arrival_calls_per_second = f64::max(arrival_calls_per_second, syncing + first);
            syncing += second.syncs;
        }

        Forecast {
            agents: scenario.agents(),
            clusters: scenario.populations.iter().map(Population::clusters).sum(),
            populations: scenario
                .populations
                .iter()
                .map(population_forecast)
                .collect(),
            arrival,
            syncs_per_second: syncing,
            arrival_calls_per_second,
        }
    }
}

/// The agents that start in one second.
#[derive(Debug, Default)]
struct StartsInSecond {
    agents: u64,
    /// The syncs per second that these agents add.
    syncs: f64,
}

fn population_forecast(population: &Population) -> PopulationForecast {
    PopulationForecast {
        name: population.name.clone(),
        agents: population.count,
        servers_per_cluster: population.servers_per_cluster,
        clusters: population.clusters(),
        sync_interval_seconds: sync_interval(population).as_secs_f64(),
        arrival_seconds: population.arrival.length().as_secs_f64(),
    }
}

/// The mean sync interval. The jitter is symmetric, so it does not affect the mean.
pub fn sync_interval(population: &Population) -> Duration {
    let limits = Limits::REAL.scaled(population.tempo);
    Duration::from_millis(limits.sync_interval_ms)
}

/// Syncs per second of these populations, once all agents have started.
pub fn syncs_per_second(populations: &[Population]) -> f64 {
    populations.iter().map(|it| sync_rate(it, it.count)).sum()
}
pub(crate) fn sync_rate(population: &Population, agents: u64) -> f64 {
    let interval = sync_interval(population).max(Duration::from_millis(1));
    agents as f64 / interval.as_secs_f64()
}

/// The time until all agents have started.
pub(crate) fn arrival_duration(scenario: &Scenario) -> Duration {
    let lengths = scenario.populations.iter().map(|p| p.arrival.length());
    lengths.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forecast(arrival: &str, document: bool) -> Forecast {
        let document = if document {
            include_str!("../../../../scenarios/two-servers.toml")
                .split_once("[portal.document]")
                .and_then(|(_, rest)| rest.split_once("[[timeline]]"))
                .map(|(document, _)| format!("[portal.document]{document}"))
                .unwrap()
        } else {
            String::new()
        };
        let text = format!(
            "name = \"some\"\nduration = \"60s\"\n\
             [[population]]\nname = \"fast\"\ncount = 300\ntempo = 0.1\nservers_per_cluster = 2\nnode.boot_time = \"0s\"\n{arrival}\n\
             [[population]]\nname = \"slow\"\ncount = 60\nnode.boot_time = \"0s\"\n\
             {document}\n[[expect]]\nenrolled = {{ exactly = \"all\" }}\n"
        );
        Forecast::for_scenario(&Scenario::parse("some", &text).unwrap_or_else(|e| panic!("{e}")))
    }

    #[test]
    fn sync_rate_follows_from_agents_and_intervals() {
        let forecast = forecast("", false);
        assert_eq!((forecast.agents, forecast.clusters), (360, 150 + 60));
        // 300 every 3 s, 60 every 30 s.
        assert_eq!(forecast.syncs_per_second.round(), 102.0);
        assert_eq!(forecast.populations[0].sync_interval_seconds, 3.0);
    }

    #[test]
    fn boot_times_spread_the_first_requests() {
        let text = "name = 'a'\nduration = '1m'\npopulation = [{ name = 'a', count = 50 }]\nexpect = [{ enrolled.exactly = 'all' }]";
        let forecast = Forecast::for_scenario(&Scenario::parse("a", text).unwrap());
        assert_eq!(forecast.arrival.peak_per_second, 50);
        assert!((6.0..12.0).contains(&forecast.arrival_calls_per_second));
    }

    #[test]
    fn finds_busiest_second_of_arrivals() {
        // Columns: the first population's arrival, the peak starts per second, the second of that
        // peak, and the peak request rate.
        let rows = [
            ("", 360, 0, 720.0),
            ("arrival = { ramp = { over = \"30s\" } }", 70, 0, 140.0),
            (
                "arrival = { stages = [{ count = 100, over = \"10s\" }, { count = 200, over = \"2s\" }] }",
                100,
                10,
                // The request rate peaks one second later, when the first 200 agents are already
                // syncing.
                269.0,
            ),
        ];
        for (arrival, peak, at, calls) in rows {
            let forecast = forecast(arrival, false);
            let actual = &forecast.arrival;
            assert_eq!(
                (actual.peak_per_second, actual.peak_at_second),
                (peak, at),
                "{arrival}"
            );
            assert_eq!(
                forecast.arrival_calls_per_second.round(),
                calls,
                "{arrival}"
            );
        }
        assert_eq!(forecast("", true).arrival_calls_per_second, 3.0 * 360.0);
    }
}
