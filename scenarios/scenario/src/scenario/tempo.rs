//! The `--tempo` option, and the fleet that a run equals at the real pace.

use std::fmt;
use std::str::FromStr;

use results::pluralize;
use results::population::Protocol;
use serde::{Deserialize, Serialize};

use super::validated::Scenario;
use crate::format::validation::ValidationErrors;

/// The smallest `tempo` of a population.
const TEMPO_MIN: f64 = 0.001;

/// A time scale for all populations, which is at most the real pace.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "f64")]
pub struct Tempo(f64);

/// A value is not a [`Tempo`].
#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
pub enum InvalidTempo {
    #[error("expected a number from {TEMPO_MIN} to 1, such as 0.1 for ten times the real pace")]
    OutOfRange,
    #[error(
        "the tempo multiplies the agents' intervals, so this would slow them down; for {0} times the real pace, use {faster}",
        faster = (1e4 / .0).round() / 1e4
    )]
    Slower(f64),
}

impl Tempo {
    /// Checks that this tempo, which `option` has set for the scenario `file`, agrees with
    /// `--real-pace`.
    ///
    /// # Errors
    /// If it is not 1.
    pub fn check_real_pace(self, file: &str, option: &str) -> Result<(), ValidationErrors> {
        if self.0 == 1.0 {
            return Ok(());
        }
        let message = format!(
            "the real pace is tempo 1, but {option} is {self}; remove one of the two options"
        );
        Err(ValidationErrors::of_file(file, message))
    }
}

impl TryFrom<f64> for Tempo {
    type Error = InvalidTempo;

    fn try_from(value: f64) -> Result<Self, InvalidTempo> {
        if (TEMPO_MIN..=1.0).contains(&value) {
            Ok(Self(value))
        } else if (TEMPO_MIN..=1.0).contains(&value.recip()) {
            Err(InvalidTempo::Slower(value))
        } else {
            Err(InvalidTempo::OutOfRange)
        }
    }
}

impl FromStr for Tempo {
    type Err = InvalidTempo;

    fn from_str(text: &str) -> Result<Self, InvalidTempo> {
        let value: f64 = text.parse().map_err(|_| InvalidTempo::OutOfRange)?;
        value.try_into()
    }
}

impl fmt::Display for Tempo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Scenario {
    /// Applies `--tempo`, if it was given: it replaces each population's `tempo`. The scenario's
    /// own times stay as written.
    #[must_use]
    pub fn with_tempo(mut self, tempo: Option<Tempo>) -> Self {
        if let Some(tempo) = tempo {
            self.set_tempo(tempo);
        }
        self
    }

    pub(super) fn set_tempo(&mut self, tempo: Tempo) {
        let written = self.populations.iter().map(|it| it.tempo).reduce(f64::min);
        self.slowed_from = written.filter(|written| *written < tempo.0);
        for population in &mut self.populations {
            population.tempo = tempo.0;
        }
        self.spec.tempo = Some(tempo);
    }

    /// Names the fleet that a live run equals at the real pace, or the pace of its processes.
    pub fn pace_clause(&self) -> Option<String> {
        self.real_pace_clause(self.agents())
            .or_else(|| self.timers_clause())
    }

    /// Says whether pbx agent processes ran with their real timers.
    fn timers_clause(&self) -> Option<String> {
        let processes = self.populations.iter().filter(|population| {
            population.protocol == Protocol::Pbx
                && self.processes.populations.contains(&population.name)
        });
        let tempo = processes
            .map(|population| population.tempo)
            .reduce(f64::min)?;
        Some(if tempo == 1.0 {
            "the agent processes ran with their real timers".to_owned()
        } else {
            format!("the agent processes ran with timers scaled to tempo {tempo}")
        })
    }

    /// Names the real fleet that syncs as often as `agents` of this one, unless both are equal. A
    /// run of agent processes tests those, and not the portal.
    pub fn real_pace_clause(&self, agents: u64) -> Option<String> {
        let whole: f64 = self
            .populations
            .iter()
            .map(|it| it.count as f64 / it.tempo)
            .sum();
        let real = (whole * agents as f64 / self.agents() as f64).round() as u64;
        (real != agents && self.processes.populations.is_empty()).then(|| {
            format!(
                "at the real pace, this is the request rate of {}",
                pluralize(real, "agent")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shipped::current::find;

    #[test]
    fn invalid_values_name_the_remedy() {
        for text in ["0", "-1", "0.0009", "1001", "nan", "inf", "10x", ""] {
            assert_eq!(
                text.parse::<Tempo>(),
                Err(InvalidTempo::OutOfRange),
                "{text}"
            );
        }
        let error = "10".parse::<Tempo>().unwrap_err().to_string();
        assert!(
            error.ends_with("for 10 times the real pace, use 0.1"),
            "{error}"
        );
        for text in ["0.001", "0.25", "1"] {
            assert_eq!(text.parse::<Tempo>().unwrap().to_string(), text);
        }
        assert!(serde_json::from_str::<Tempo>("0").is_err());
    }

    #[test]
    fn real_fleet_follows_the_tempo() {
        let steady = Scenario::parse("steady", find("steady").unwrap().text).unwrap();
        let clause = |tempo: Option<f64>, agents| {
            let scenario = steady.clone().with_tempo(tempo.map(Tempo));
            scenario.real_pace_clause(agents)
        };
        assert_eq!(
            clause(None, 1_000).unwrap(),
            "at the real pace, this is the request rate of 5,000 agents"
        );
        assert!(clause(Some(0.1), 55).unwrap().ends_with(" 550 agents"));
        assert_eq!(clause(Some(1.0), 1_000), None);
    }
}
