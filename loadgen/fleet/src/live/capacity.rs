//! Plans a capacity search. [`PreparedRun::search`](super::run::PreparedRun::search) runs it.

use std::fmt;
use std::time::Duration;

use crate::plan::forecast::sync_interval;
use crate::plan::population::split;
use agent_core::limits::Limits;
use results::capacity::{Measurement, Purpose};
use results::{Micros, ShardId, pluralize};
use scenario::expect::LIMIT_RANGE_MIN;
use scenario::{NoScalableExpectation, Scenario};
use serde::{Deserialize, Serialize};
use verdict::capacity::{Outage, Search};

use super::agent::Size;

/// A capacity search cannot be planned.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error("{option}: at most 24h is allowed")]
    TooLong { option: &'static str },
    #[error("{option}: at least {minimum} is needed, because agents sync every {interval}")]
    TooShort {
        option: &'static str,
        minimum: Micros,
        interval: Micros,
    },
    #[error(transparent)]
    Scenario(#[from] NoScalableExpectation),
}

/// The longest duration that an option may name.
const DURATION_MAX: Duration = Duration::from_hours(24);

/// The options of a search. Durations default to multiples of the scenario's sync interval.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Settings {
    /// The first fleet size.
    pub start: u64,
    /// The fraction by which the limit may exceed the result.
    pub precision: f64,
    /// The wait between a healthy fleet and its measurement.
    pub settle: Option<Duration>,
    /// The length of a measurement.
    pub measure: Option<Duration>,
    /// The length of an outage before each measurement.
    pub outage: Option<Duration>,
}

/// A validated search.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    pub(super) search: Search,
    pub(super) outage: Option<Outage>,
    /// The longest sync interval among the populations, rounded up.
    pub(super) interval_seconds: u64,
    pub(super) settle_seconds: u64,
    measure_seconds: u64,
}

/// The progress of a search.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// The fleet is being resized to this number of agents.
    Started(u64, Purpose),
    /// A size has been measured.
    Measured(&'a Measurement),
}

impl fmt::Display for Event<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started(agents, purpose) => {
                write!(f, "measuring {} ({purpose})", pluralize(*agents, "agent"))
            }
            Self::Measured(step) => {
                let [_, _, rate, errors, _, p99, _, result] = step.cells();
                write!(f, "  {rate}, p99 {p99}, errors {errors}: {result}")
            }
        }
    }
}

impl Plan {
    /// Returns the plan, the part of the scenario that it uses, and lines that describe both.
    ///
    /// # Errors
    /// If an option is out of range, or no expectation applies.
    pub fn for_scenario(
        scenario: Scenario,
        settings: Settings,
    ) -> Result<(Self, Scenario, Vec<String>), PlanError> {
        let intervals = scenario.populations.iter().map(sync_interval);
        let interval = intervals.max().unwrap_or_default();
        let whole_seconds = |it: Duration| (it.as_secs_f64().ceil() as u64).max(1);
        let seconds = |option: &'static str,
                       value: Option<Duration>,
                       minimum: Duration,
                       default: Duration| match value.unwrap_or(default) {
            duration if duration > DURATION_MAX => Err(PlanError::TooLong { option }),
            duration if duration < minimum => Err(PlanError::TooShort {
                option,
                minimum: minimum.into(),
                interval: interval.into(),
            }),
            duration => Ok(whole_seconds(duration)),
        };

        let outage = match settings.outage {
            None => None,
            Some(duration) => {
                let duration = Duration::from_secs(seconds(
                    "--outage",
                    Some(duration),
                    interval / 30,
                    duration,
                )?);
                // A correct agent waits this long at most before it tries again.
                let backoff =
                    Limits::REAL.backoff_ms_max as f64 / Limits::REAL.sync_interval_ms as f64;
                Some(verdict::capacity::outage(
                    &scenario,
                    duration,
                    interval.mul_f64(backoff + 1.0),
                ))
            }
        };

        let mut plan = Self {
            search: Search {
                start: settings.start,
                maximum: scenario.agents(),
                precision: settings.precision,
            },
            outage,
            interval_seconds: whole_seconds(interval),
            settle_seconds: seconds("--settle", settings.settle, Duration::ZERO, 2 * interval)?,
            measure_seconds: seconds("--measure", settings.measure, 2 * interval, 3 * interval)?,
        };

        let (scenario, mut lines) = scenario.for_capacity(outage.is_some())?;
        if !scenario.expected_metrics().is_empty() {
            // One read may fail.
            let needed = whole_seconds(LIMIT_RANGE_MIN.into()) + 2;
            plan.measure_seconds = plan.measure_seconds.max(needed);
        }
        lines.extend(
            scenario
                .expect
                .iter()
                .filter(|it| !it.covers_whole_search())
                .map(|it| format!("expected at each size: {}", it.text())),
        );
        if let Some(outage) = outage {
            let duration = Micros::from(outage.lasts);
            let within = Micros::from(outage.within);
            lines.push(format!(
                "expected at each size: {} of the agents recover within {within} of a {duration} \
                 outage",
                outage.share
            ));
        }
        if scenario.populations.iter().any(|it| it.tempo != 1.0) {
            lines.push(
                "warning: with a tempo, the request rate is that of another number of agents than \
                 are enrolled and connected"
                    .to_owned(),
            );
        }
        Ok((plan, scenario, lines))
    }

    /// A confirmation is twice as long as other measurements.
    pub(super) fn window_seconds(&self, purpose: Purpose) -> u64 {
        self.measure_seconds * if purpose == Purpose::Confirm { 2 } else { 1 }
    }

    /// The time over which the fleet grows from `running` to `agents`. An enrollment costs several
    /// syncs, so agents beyond the `enrolled` ones start at a quarter of the new size's sync rate.
    pub(super) fn ramp_seconds(&self, running: u64, enrolled: u64, agents: u64) -> u64 {
        let intervals = agents.saturating_sub(running) + 3 * agents.saturating_sub(enrolled);
        (self.interval_seconds * intervals).div_ceil(agents.max(1))
    }

    /// The size of each population on `shard`, in a fleet that changes from `previous` to `agents`.
    pub(super) fn sizes(
        scenario: &Scenario,
        shard: ShardId,
        previous: u64,
        agents: u64,
        at: Duration,
        ramp: Duration,
    ) -> Vec<Size> {
        let ranges = split(&scenario.populations, shard.index, shard.count);
        let counts = running_on(scenario, shard, previous)
            .into_iter()
            .zip(running_on(scenario, shard, agents));
        counts
            .zip(ranges)
            .map(|((previous, agents), range)| Size {
                agents: range.first + agents,
                previous: range.first + previous,
                at,
                ramp,
            })
            .collect()
    }
}

/// The agents that run on `shard` in a fleet of `agents`, by population. Each population is spread
/// over its shards in whole clusters, so that all shards carry a part of the load at every size.
pub(super) fn running_on(scenario: &Scenario, shard: ShardId, agents: u64) -> Vec<u64> {
    let populations = &scenario.populations;
    let counts: Vec<u64> = populations.iter().map(|it| it.count).collect();
    let ranges: Vec<_> = (0..shard.count)
        .map(|it| split(populations, it, shard.count))
        .collect();
    apportion(&counts, agents)
        .into_iter()
        .enumerate()
        .map(|(population, agents)| {
            let servers = populations[population].servers_per_cluster;
            let clusters = ranges
                .iter()
                .map(|it| it[population].count.div_ceil(servers));
            let clusters: Vec<u64> = clusters.collect();
            let own = |all| apportion(&clusters, all)[shard.index as usize];
            let whole = own(agents / servers);
            let begun = own(agents.div_ceil(servers));
            whole * servers + (begun - whole) * (agents % servers)
        })
        .collect()
}

/// Splits `agents` in the proportions of `counts`.
fn apportion(counts: &[u64], mut agents: u64) -> Vec<u64> {
    let mut total: u64 = counts.iter().sum();
    let part = |count: &u64| {
        let part = (agents * count).div_ceil(total.max(1));
        agents -= part;
        total -= count;
        part
    };
    counts.iter().map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_size_is_spread_over_the_shards_without_moving_agents() {
        let text = r#"
            name = "spread"
            duration = "1m"
            population = [{ name = "a", count = 31, servers_per_cluster = 3 }, { name = "b", count = 9 }]
            expect = [{ enrolled = { exactly = "all" } }]
        "#;
        let scenario = Scenario::parse("spread", text).unwrap();
        let shards = [0, 1, 2, 3].map(|index| ShardId { index, count: 4 });
        let at = |agents| shards.map(|it| running_on(&scenario, it, agents)).concat();
        for agents in 1..=40 {
            assert_eq!(at(agents).iter().sum::<u64>(), agents);
            let mut pairs = at(agents).into_iter().zip(at(agents - 1));
            assert!(pairs.all(|(now, before)| now >= before), "{agents}");
        }
        assert_eq!(at(20), [9, 0, 7, 0, 0, 2, 0, 2]);
        let whole = shards.map(|it| split(&scenario.populations, it.index, it.count));
        assert_eq!(
            at(40),
            whole.concat().iter().map(|it| it.count).collect::<Vec<_>>()
        );
    }

    #[test]
    fn apportion_is_proportional_and_monotonic() {
        let counts = [70, 1, 29];
        assert_eq!(apportion(&counts, 10), [7, 1, 2]);
        let mut previous = vec![0; 3];
        for agents in 0..=100 {
            let parts = apportion(&counts, agents);
            assert_eq!(parts.iter().sum::<u64>(), agents);
            assert!(
                parts
                    .iter()
                    .zip(&previous)
                    .all(|(now, before)| now >= before),
                "{parts:?}"
            );
            previous = parts;
        }
        assert_eq!(previous, counts);
    }
}
