//! Plans a capacity search. [`PreparedRun::search`](super::run::PreparedRun::search) runs it.

use std::time::Duration;

use agent_core::limits::Limits;
use record::capacity::{Measurement, Purpose};
use scenario::Scenario;
use scenario::capacity::{Outage, Search};

use super::agent::Size;
use crate::plan::forecast::sync_interval;

/// The longest duration that an option may name.
const DURATION_MAX: Duration = Duration::from_hours(24);

/// The options of a search. Durations default to multiples of the scenario's sync interval.
#[derive(Debug, Clone, Copy)]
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

impl Plan {
    /// Returns the plan, the part of the scenario that it uses, and lines that describe both.
    ///
    /// # Errors
    /// If an option is out of range, or no expectation applies.
    pub fn new(
        scenario: Scenario,
        settings: Settings,
    ) -> Result<(Self, Scenario, Vec<String>), String> {
        let intervals = scenario.populations.iter().map(sync_interval);
        let interval = intervals.max().unwrap_or_default();
        let whole_seconds = |it: Duration| (it.as_secs_f64().ceil() as u64).max(1);
        let seconds = |option: &str,
                       value: Option<Duration>,
                       minimum: Duration,
                       default: Duration| match value.unwrap_or(default) {
            it if it > DURATION_MAX => Err(format!("{option}: at most 24h is allowed")),
            it if it < minimum => Err(format!(
                "{option}: at least {} is needed, because agents sync every {}",
                record::Micros::from(minimum),
                record::Micros::from(interval)
            )),
            it => Ok(whole_seconds(it)),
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
                Some(scenario.outage(duration, interval.mul_f64(backoff + 1.0)))
            }
        };
        let plan = Self {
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
        lines.extend(
            scenario
                .expect
                .iter()
                .map(|it| format!("expected at each size: {}", it.text())),
        );
        lines.extend(outage.map(|it| {
            let [duration, within] = [it.lasts, it.within].map(record::Micros::from);
            format!("expected at each size: {} of the agents recover within {within} of a {duration} outage", it.share)
        }));
        if scenario.populations.iter().any(|it| it.tempo != 1.0) {
            lines.push(
                "warning: with `tempo`, an agent does not make a real agent's load; remove it, or compare request rates".to_owned(),
            );
        }
        Ok((plan, scenario, lines))
    }

    /// A confirmation is twice as long as other measurements.
    pub(super) fn window_seconds(&self, purpose: Purpose) -> u64 {
        self.measure_seconds * if purpose == Purpose::Confirm { 2 } else { 1 }
    }

    /// The time over which the fleet grows from `running` to `agents`. An enrollment costs several syncs, so agents beyond the
    /// `enrolled` ones start at a quarter of the new size's sync rate.
    pub(super) fn ramp_seconds(&self, running: u64, enrolled: u64, agents: u64) -> u64 {
        let intervals = agents.saturating_sub(running) + 3 * agents.saturating_sub(enrolled);
        (self.interval_seconds * intervals).div_ceil(agents.max(1))
    }

    /// The size of each population in a fleet that changes from `previous` to `agents`.
    pub(super) fn sizes(
        scenario: &Scenario,
        previous: u64,
        agents: u64,
        at: Duration,
        ramp: Duration,
    ) -> Vec<Size> {
        let counts: Vec<u64> = scenario.populations.iter().map(|it| it.count).collect();
        let sizes = apportion(&counts, previous)
            .into_iter()
            .zip(apportion(&counts, agents));
        sizes
            .map(|(previous, agents)| Size {
                agents,
                previous,
                at,
                ramp,
            })
            .collect()
    }
}

/// Splits `agents` in the proportions of `counts`.
fn apportion(counts: &[u64], mut agents: u64) -> Vec<u64> {
    let mut total: u64 = counts.iter().sum();
    let part = |count: &u64| {
        let part = (agents * count).div_ceil(total.max(1));
        (agents, total) = (agents - part, total - count);
        part
    };
    counts.iter().map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
