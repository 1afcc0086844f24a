//! Applies `--agents`, `--duration` and `--seed` to a scenario file.

use std::time::Duration;

use crate::format::form::leaf::{Count, DURATION_MAX, Positive, read_duration};
use crate::format::form::time::TimePoint;
use crate::format::form::{Located, Reader, Slot};
use crate::format::raw;
use crate::format::validation::{Origin, PendingError, Suggestion, describe_invisible};
use crate::scenario::run_spec::RunSpec;
use crate::setup::population::{AGENTS_MAX, apportion};
use crate::setup::share::Share;

pub(crate) const AGENTS: &str = "--agents";

pub(crate) const DURATION: &str = "--duration";

pub(crate) const SEED: &str = "--seed";

/// Applies the overrides, and reports their errors under the option's name. `as_written` converts a
/// time of the run to one of the file.
pub(super) fn apply_overrides(
    raw: &mut raw::Scenario,
    spec: &RunSpec,
    as_written: impl Fn(Duration) -> Duration,
    reader: &mut Reader,
) {
    if let Some(seed) = spec.seed {
        match i64::try_from(seed) {
            Ok(seed) => raw.seed = from_option(SEED, Count(seed)),
            Err(_) => report_option(reader, SEED, format!("{seed} is more than {}", i64::MAX)),
        }
    }
    if let Some(text) = &spec.duration {
        match read_duration(text) {
            Ok(Duration::ZERO) => {
                report_option(reader, DURATION, "must be longer than zero".to_owned());
            }
            Ok(duration) if duration > DURATION_MAX => {
                report_option(reader, DURATION, "is longer than 31 days".to_owned());
            }
            Ok(duration) => {
                raw.duration = from_option(
                    DURATION,
                    TimePoint::Absolute(Positive(as_written(duration))),
                );
            }
            Err(reason) => {
                let reason = match describe_invisible(text) {
                    Some(character) => format!("it contains the invisible character {character}"),
                    None => reason.to_owned(),
                };
                let text = crate::format::validation::sanitize(text);
                reader.errors.push(PendingError {
                    origin: Origin::Option(DURATION),
                    key: String::new(),
                    message: format!("`{text}` is not a duration: {reason}"),
                    suggestion: Some(Suggestion::Write(
                        "it with a unit, such as 90s or 1h30m".to_owned(),
                    )),
                });
            }
        }
    }
    if let Some(agents) = spec.agents {
        apply_agents(raw, agents, reader);
    }
}

fn apply_agents(raw: &mut raw::Scenario, agents: u64, reader: &mut Reader) {
    if agents == 0 || agents > AGENTS_MAX {
        let message = format!("{agents} is not from 1 to {AGENTS_MAX}");
        return report_option(reader, AGENTS, message);
    }
    let Slot::Valid(populations) = &mut raw.population else {
        return;
    };
    let counts: Option<Vec<u64>> = populations
        .value
        .iter()
        .map(|population| Some(population.value.count.valid()?.value.get()))
        .collect();
    // An invalid count leaves no proportions to scale.
    let Some(counts) = counts else {
        return;
    };
    if agents < counts.len() as u64 {
        let message = format!(
            "{agents} agents are too few for {} populations",
            counts.len()
        );
        return report_option(reader, AGENTS, message);
    }
    let total: u64 = counts.iter().sum();
    let shares: Vec<Share> = counts
        .iter()
        .map(|count| Share::new(*count as f64 / total as f64).unwrap_or(Share::ALL))
        .collect();
    // Each population keeps at least one agent, so that scaling does not change the scenario's
    // structure.
    let extra = apportion(&shares, agents - counts.len() as u64);
    for (population, extra) in populations.value.iter_mut().zip(extra) {
        let count = i64::try_from(extra + 1).unwrap_or(i64::MAX);
        population.value.count = from_option(AGENTS, Count(count));
    }
}

pub(crate) fn from_option<T>(option: &'static str, value: T) -> Slot<T> {
    Slot::Valid(Located {
        value,
        path: String::new(),
        origin: Origin::Option(option),
    })
}

pub(crate) fn report_option(reader: &mut Reader, option: &'static str, message: String) {
    let error = PendingError::new(Origin::Option(option), message);
    reader.errors.push(error);
}
