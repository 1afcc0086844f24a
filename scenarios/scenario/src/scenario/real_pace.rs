//! The `--real-pace` option. The file is validated in its own times, and then stretched.

use std::time::Duration;

use results::Micros;

use super::adaptation::StretchError;
use super::validated::{DURATION, Scenario, report_option};
use crate::expect::PeakLimit;
use crate::expect::expectation::Expected;
use crate::format::form::Reader;
use crate::format::raw;
use crate::format::validation::{Origin, PendingError};

pub(super) const REAL_PACE: &str = "--real-pace";

/// Converts between the times of a file and those of a run at the real pace.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct RealPace {
    /// The smallest tempo in the file. Its population slows down most, and so decides how long the
    /// run must be.
    tempo: f64,
    /// Whether another population has a larger one.
    is_mixed: bool,
}

impl RealPace {
    /// `None` if the file already has the real pace.
    pub(super) fn of(scenario: &raw::Scenario) -> Option<Self> {
        let populations = &scenario.population.valid()?.value;
        let tempos: Vec<f64> = populations
            .iter()
            .map(|population| population.value.tempo.valid().map_or(1.0, |at| at.value.0))
            .collect();
        let smallest = tempos.iter().copied().reduce(f64::min)?;
        let is_mixed = tempos.iter().any(|tempo| *tempo != smallest);
        (is_mixed || smallest != 1.0).then_some(Self {
            // Times are never shortened, because their whole seconds could coincide.
            tempo: smallest.min(1.0),
            is_mixed: is_mixed || smallest > 1.0,
        })
    }

    /// The time of the file that becomes `time` in the run. `--duration` and `--ramp` mean times of
    /// the run.
    pub(super) fn as_written(self, time: Duration) -> Duration {
        time.mul_f64(self.tempo)
    }

    /// Adds to the errors about `--duration` that they name the file's times.
    pub(super) fn explain_times<'a>(self, errors: impl IntoIterator<Item = &'a mut PendingError>) {
        let factor = (100.0 / self.tempo).round() / 100.0;
        for error in errors {
            if error.origin == Origin::Option(DURATION) {
                error.message +=
                    &format!(" (before {REAL_PACE} makes these times {factor} times as long)");
            }
        }
    }

    /// Stretches the scenario, or reports why that is impossible.
    pub(super) fn apply(self, scenario: &mut Scenario, reader: &mut Reader) {
        self.explain_times(scenario.overruns.iter_mut().map(|it| &mut it.error));
        if let Err(error) = self.stretch(scenario) {
            report_option(reader, REAL_PACE, error.to_string());
        }
    }

    fn stretch(self, scenario: &mut Scenario) -> Result<(), StretchError> {
        let mut expectations = scenario.expect.iter();
        if self.is_mixed
            && let Some(counting) = expectations.find(|it| counts_requests(&it.expected))
        {
            return Err(StretchError::MixedTempos {
                expectation: counting.text(),
            });
        }
        scenario.stretch_from(self.tempo)?;
        for population in &mut scenario.populations {
            population.tempo = 1.0;
        }
        scenario.spec.real_pace = true;
        Ok(())
    }
}

/// Whether its limit is a number or a rate of requests, which no single factor can adapt to
/// populations with different tempos.
fn counts_requests(expected: &Expected) -> bool {
    matches!(
        expected,
        Expected::Count { .. }
            | Expected::CountPerAgent { .. }
            | Expected::Throughput { .. }
            | Expected::Peak {
                at_most: PeakLimit::OfFleet(_),
                ..
            }
    )
}

impl Scenario {
    /// Says how long the scenario takes, if `--real-pace` has changed it.
    pub fn real_pace_note(&self) -> Option<String> {
        self.spec.real_pace.then(|| {
            format!(
                "note: at the real pace, the scenario takes {}",
                Micros::from(self.duration)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::validation::ValidationErrors;
    use crate::scenario::run_spec::RunSpec;

    fn parse(
        text: &str,
        duration: Option<&str>,
        ramp: Option<&str>,
    ) -> Result<Scenario, ValidationErrors> {
        let overrides = RunSpec {
            duration: duration.map(str::to_owned),
            ..RunSpec::default()
        };
        let spec = RunSpec {
            ramp: ramp.map(|it| it.parse().unwrap()),
            real_pace: true,
            ..overrides
        };
        Scenario::parse_with("s", text, spec)
    }

    fn text_of(name: &str) -> &'static str {
        crate::shipped::current::find(name).unwrap().text
    }

    /// The ramp, the warm-up and the duration, in seconds.
    fn times(scenario: &Scenario) -> [f64; 3] {
        let ramp = scenario.populations[0].arrival.length();
        [ramp, scenario.warm_up, scenario.duration].map(|time| time.as_secs_f64())
    }

    fn with_tempos(tempos: [f64; 2], expectation: &str) -> String {
        let [a, b] = tempos;
        format!(
            "name = 's'\nduration = '1m'\nexpect = [{{ {expectation} }}]\n\
             population = [{{ name = 'a', count = 1, tempo = {a:?} }}, {{ name = 'b', count = 1, tempo = {b:?} }}]"
        )
    }

    #[test]
    fn options_are_times_of_the_run() {
        let text = text_of("check-in-fleet");
        for (duration, ramp, expected) in [
            (None, None, [100.0, 175.0, 450.0]),
            (Some("301s"), None, [100.0, 175.0, 301.0]),
            (None, Some("30s"), [30.0, 105.0, 380.0]),
            (Some("150s"), Some("7s"), [7.0, 85.0, 150.0]),
        ] {
            let scenario = parse(text, duration, ramp).unwrap();
            assert_eq!(times(&scenario), expected);
            assert_eq!(scenario.populations[0].tempo, 1.0);
            assert_eq!(scenario.stored_overrides()[REAL_PACE], "true");
            let copy = Scenario::parse_redacted("s", &scenario.text, scenario.spec.clone());
            assert_eq!(copy.unwrap(), scenario);
        }
    }

    #[test]
    fn duration_must_cover_the_stretched_times() {
        let error = parse(text_of("steady"), Some("3m"), None)
            .unwrap_err()
            .to_string();
        assert!(error.contains("--real-pace"), "{error}");
        let error = parse(text_of("check-in-fleet"), Some("2m"), None)
            .unwrap_err()
            .to_string();
        assert!(error.contains("--real-pace"), "{error}");
        let error = parse(text_of("steady"), Some("soon"), None)
            .unwrap_err()
            .to_string();
        assert!(!error.contains("--real-pace"), "{error}");
        let long = text_of("check-in-fleet").replace("\"90s\"", "\"30d\"");
        assert!(
            parse(&long, None, None)
                .unwrap_err()
                .to_string()
                .contains("longer than")
        );
    }

    #[test]
    fn scenario_at_the_real_pace_is_unchanged() {
        let text = text_of("large-fleet");
        assert_eq!(
            parse(text, None, None).unwrap(),
            Scenario::parse("s", text).unwrap()
        );
    }

    #[test]
    fn smallest_tempo_decides_unless_requests_are_counted() {
        for (tempos, seconds) in [([0.5, 0.1], 600), ([2.0, 2.0], 60)] {
            let text = with_tempos(tempos, "enrolled.exactly = 'all'");
            let scenario = parse(&text, None, None).unwrap();
            assert_eq!(scenario.duration.as_secs(), seconds);
            assert!(scenario.populations.iter().all(|it| it.tempo == 1.0));
            let text = with_tempos(tempos, "count = { outcome = 'ok', at_most = 40 }");
            let error = parse(&text, None, None).unwrap_err().to_string();
            assert!(error.contains("the same `tempo`"), "{error}");
        }
    }
}
