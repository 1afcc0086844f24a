//! The command-line options that override a scenario file.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use results::traffic::HttpClient;

use crate::format::form::leaf::{Count, DURATION_MAX, Positive, read_duration};
use crate::format::form::{Located, Reader, Slot};
use crate::format::parameters::assignment::Assignment;
use crate::format::raw;
use crate::format::validation::{Origin, PendingError, Suggestion, describe_invisible};
use crate::scenario::ramp::Ramp;
use crate::setup::population::{AGENTS_MAX, apportion};
use crate::setup::share::Share;

pub(crate) const AGENTS: &str = "--agents";

pub(crate) const DURATION: &str = "--duration";

pub(crate) const SEED: &str = "--seed";

/// Command-line options that override the scenario file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Overrides {
    /// `--agents`: the total over all populations, which keep their proportions.
    pub agents: Option<u64>,
    /// `--duration`, unparsed.
    pub duration: Option<String>,
    /// `--seed`.
    pub seed: Option<u64>,
}

impl Overrides {
    /// The overrides by option name, as stored in a result.
    pub fn to_map(&self) -> BTreeMap<String, String> {
        let agents = self.agents.map(|agents| (AGENTS, agents.to_string()));
        let duration = self.duration.clone().map(|duration| (DURATION, duration));
        let seed = self.seed.map(|seed| (SEED, seed.to_string()));
        [agents, duration, seed]
            .into_iter()
            .flatten()
            .map(|(option, value)| (option.to_owned(), value))
            .collect()
    }
}

/// The options that change how a scenario's text is read. The successor of [`Overrides`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Adjustments {
    #[serde(flatten)]
    pub overrides: Overrides,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ramp: Option<Ramp>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub real_pace: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<HttpClient>,
    /// Other processes get the text with these values filled in. The caller applies those of
    /// `agents` and `tempo`, unless the scenario declares them.
    #[serde(skip)]
    pub assignments: Vec<Assignment>,
}

impl Adjustments {
    pub fn new(overrides: Overrides, ramp: Option<Ramp>) -> Self {
        Self {
            overrides,
            ramp,
            real_pace: false,
            client: None,
            assignments: Vec::new(),
        }
    }

    /// Sets `--set`.
    #[must_use]
    pub fn with_assignments(self, assignments: Vec<Assignment>) -> Self {
        Self {
            assignments,
            ..self
        }
    }

    /// Sets `--client`.
    #[must_use]
    pub fn with_client(self, client: Option<HttpClient>) -> Self {
        Self { client, ..self }
    }

    /// Sets `--real-pace`.
    #[must_use]
    pub fn with_real_pace(self, real_pace: bool) -> Self {
        Self { real_pace, ..self }
    }
}

impl From<Overrides> for Adjustments {
    fn from(overrides: Overrides) -> Self {
        Self::new(overrides, None)
    }
}

/// Applies the overrides, and reports their errors under the option's name. `as_written` converts a
/// time of the run to one of the file.
pub(super) fn apply_overrides(
    raw: &mut raw::Scenario,
    overrides: &Overrides,
    as_written: impl Fn(Duration) -> Duration,
    reader: &mut Reader,
) {
    if let Some(seed) = overrides.seed {
        match i64::try_from(seed) {
            Ok(seed) => raw.seed = from_option(SEED, Count(seed)),
            Err(_) => report_option(reader, SEED, format!("{seed} is more than {}", i64::MAX)),
        }
    }
    if let Some(text) = &overrides.duration {
        match read_duration(text) {
            Ok(Duration::ZERO) => {
                report_option(reader, DURATION, "must be longer than zero".to_owned());
            }
            Ok(duration) if duration > DURATION_MAX => {
                report_option(reader, DURATION, "is longer than 31 days".to_owned());
            }
            Ok(duration) => raw.duration = from_option(DURATION, Positive(as_written(duration))),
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
    if let Some(agents) = overrides.agents {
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
