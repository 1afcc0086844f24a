//! The `--ramp` option. It changes the time in which the agents start, and moves the rest of the
//! scenario along.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::format::form::time::TimePoint;
use serde::{Deserialize, Serialize};

use super::validated::from_option;
use crate::format::form::leaf::{DURATION_MAX, Positive, Span, duration_text, read_duration};
use crate::format::form::{Located, Slot};
use crate::format::raw;

pub(super) const RAMP: &str = "--ramp";

/// The time until all agents have started, in whole seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ramp(u64);

/// A value is not a [`Ramp`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidRamp {
    #[error("{0}; expected a duration such as 90s or 10m")]
    NotADuration(&'static str),
    #[error("expected whole seconds, from 1s to 31d")]
    OutOfRange,
}

impl Ramp {
    pub(super) fn length(self) -> Duration {
        Duration::from_secs(self.0)
    }
}

impl TryFrom<Duration> for Ramp {
    type Error = InvalidRamp;

    fn try_from(length: Duration) -> Result<Self, InvalidRamp> {
        if length.is_zero() || length.subsec_nanos() != 0 || length > DURATION_MAX {
            return Err(InvalidRamp::OutOfRange);
        }
        Ok(Self(length.as_secs()))
    }
}

impl FromStr for Ramp {
    type Err = InvalidRamp;

    fn from_str(text: &str) -> Result<Self, InvalidRamp> {
        read_duration(text)
            .map_err(InvalidRamp::NotADuration)?
            .try_into()
    }
}

impl fmt::Display for Ramp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&duration_text(self.length()))
    }
}

/// Converts the times of a file to those of a run with another ramp.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct RampChange {
    written: Duration,
    wanted: Duration,
}

impl RampChange {
    /// Changes the arrivals and the duration. The caller passes the other times through
    /// [`Self::time`].
    pub(super) fn apply(wanted: Duration, scenario: &mut raw::Scenario) -> Self {
        let mut arrivals = match &mut scenario.population {
            Slot::Valid(populations) => populations
                .value
                .iter_mut()
                .map(|at| &mut at.value.arrival)
                .collect::<Vec<_>>(),
            Slot::Absent | Slot::Invalid => Vec::new(),
        };
        let lengths = arrivals
            .iter_mut()
            .map(|arrival| periods(arrival).into_iter().map(|period| *period).sum());
        let change = Self {
            written: lengths.max().unwrap_or_default(),
            wanted,
        };
        for arrival in arrivals {
            change.stretch(arrival);
        }
        if let Slot::Valid(duration) = &mut scenario.duration
            && let TimePoint::Absolute(Positive(duration)) = &mut duration.value
        {
            *duration = change.time(*duration);
        }
        change
    }

    /// A time within the ramp keeps its share of it, and a later one its distance from the end.
    /// Whole seconds stay whole, as time ranges require.
    pub(crate) fn time(self, time: Duration) -> Duration {
        if time.is_zero() {
            return time;
        }
        let moved = match time.checked_sub(self.written) {
            Some(after_ramp) => self.wanted + after_ramp,
            None => self.scale(time),
        };
        if time.subsec_nanos() == 0 {
            Duration::from_secs(moved.as_secs_f64().ceil() as u64).min(DURATION_MAX)
        } else {
            moved.min(DURATION_MAX)
        }
    }

    /// The inverse of [`Self::time`]. A file without a ramp has no time within the ramp that the
    /// option adds.
    pub(super) fn as_written(self, time: Duration) -> Option<Duration> {
        let inverse = Self {
            written: self.wanted,
            wanted: self.written,
        };
        let written = match time.checked_sub(self.wanted) {
            Some(after_ramp) => self.written + after_ramp,
            None => inverse.scale(time),
        };
        (time.is_zero() || !written.is_zero()).then_some(written)
    }

    /// Rounds down to microseconds, so that the stages together never exceed the ramp.
    fn scale(self, period: Duration) -> Duration {
        let micros = period.as_micros() * self.wanted.as_micros() / self.written.as_micros().max(1);
        Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
    }

    /// Populations that start all at once keep doing so, unless none has a ramp.
    fn stretch(self, arrival: &mut Slot<raw::Arrival>) {
        if self.written.is_zero() && !arrival.is_invalid() {
            let over = from_option(RAMP, Positive(self.wanted));
            *arrival = from_option(RAMP, raw::Arrival::Ramp(raw::Ramp { over }));
            return;
        }
        for period in periods(arrival) {
            *period = self.scale(*period);
        }
    }
}

/// The valid lengths of an arrival's ramp or stages.
fn periods(arrival: &mut Slot<raw::Arrival>) -> Vec<&mut Duration> {
    let Slot::Valid(arrival) = arrival else {
        return Vec::new();
    };
    match &mut arrival.value {
        raw::Arrival::Ramp(raw::Ramp {
            over:
                Slot::Valid(Located {
                    value: Positive(over),
                    ..
                }),
        }) => vec![over],
        raw::Arrival::AllAtOnce | raw::Arrival::Ramp(_) => Vec::new(),
        raw::Arrival::Stages(stages) => {
            let periods = stages
                .iter_mut()
                .filter_map(|stage| match &mut stage.value.over {
                    Slot::Valid(Located {
                        value: Span(over), ..
                    }) => Some(over),
                    Slot::Absent | Slot::Invalid => None,
                });
            periods.collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::validation::ValidationErrors;
    use crate::scenario::run_spec::RunSpec;
    use crate::scenario::validated::Scenario;

    fn with_ramp(
        text: &str,
        ramp: &str,
        duration: Option<&str>,
    ) -> Result<Scenario, ValidationErrors> {
        let overrides = RunSpec {
            duration: duration.map(str::to_owned),
            ..RunSpec::default()
        };
        let spec = RunSpec {
            ramp: Some(ramp.parse().unwrap()),
            ..overrides
        };
        Scenario::parse_with("s", text, spec)
    }

    fn large_fleet() -> &'static str {
        crate::shipped::current::find("large-fleet").unwrap().text
    }

    /// The ramp, the warm-up and the duration, in seconds.
    fn times(scenario: &Scenario) -> [u64; 3] {
        let ramps = scenario
            .populations
            .iter()
            .map(|population| population.arrival.length());
        [ramps.max().unwrap(), scenario.warm_up, scenario.duration]
            .map(|time| time.as_secs_f64().round() as u64)
    }

    #[test]
    fn later_times_keep_their_distance_from_the_ramp() {
        assert_eq!(
            times(&with_ramp(large_fleet(), "12m", None).unwrap()),
            [720, 780, 900]
        );
        assert_eq!(
            times(&with_ramp(large_fleet(), "7s", None).unwrap()),
            [7, 67, 187]
        );
    }

    #[test]
    fn stages_keep_their_shares() {
        let scenario = with_ramp(large_fleet(), "10m", None).unwrap();
        assert_eq!(
            scenario.populations[0].start_of(31_000),
            Duration::from_mins(2)
        );
    }

    #[test]
    fn duration_is_that_of_the_whole_run() {
        assert_eq!(
            times(&with_ramp(large_fleet(), "10s", Some("80s")).unwrap()),
            [10, 70, 80]
        );
        assert!(
            with_ramp(large_fleet(), "12m", Some("10m"))
                .unwrap_err()
                .to_string()
                .contains("--duration")
        );
    }

    #[test]
    fn a_fleet_without_a_ramp_gets_one() {
        let text = r#"name = "s"
            duration = "60s"
            population = [{ name = "a", count = 10 }]
            timeline = [
                { at = "0s", do.inject = { name = "first", fault = "refuse", lasts = "5s" } },
                { at = "30s", do.inject = { name = "second", fault = "refuse", lasts = "5s" } },
                { at = "second.end + 1s", do.crash = { share = 1.0 } },
            ]
            expect = [{ enrolled = { exactly = "all" } }]"#;
        let scenario = with_ramp(text, "20s", None).unwrap();
        assert_eq!(times(&scenario), [20, 0, 80]);
        assert_eq!(
            scenario
                .timeline
                .iter()
                .map(|step| step.at.as_secs())
                .collect::<Vec<_>>(),
            [0, 50, 56]
        );
    }

    #[test]
    fn every_shipped_scenario_takes_a_longer_ramp_and_stores_it() {
        for shipped in crate::shipped::current::shipped() {
            let scenario = with_ramp(shipped.text, "30m", None)
                .unwrap_or_else(|error| panic!("{}: {error}", shipped.name));
            assert_eq!(times(&scenario)[0], 1800, "{}", shipped.name);
            assert_eq!(scenario.stored_overrides()[RAMP], "30m");
            let copy =
                Scenario::parse_redacted("s", &scenario.text, scenario.spec.clone()).unwrap();
            assert_eq!(
                (copy.duration, copy.expect),
                (scenario.duration, scenario.expect)
            );
        }
    }

    #[test]
    fn only_whole_seconds_are_a_ramp() {
        for text in ["0s", "1500ms", "32d"] {
            assert_eq!(text.parse::<Ramp>(), Err(InvalidRamp::OutOfRange));
        }
        assert!(matches!(
            "10".parse::<Ramp>(),
            Err(InvalidRamp::NotADuration(_))
        ));
    }
}
