//! Records the values of a scenario's parameters, and checks them against the run's other options.

use super::validated::{AGENTS, DURATION, SEED, Scenario};
use crate::format::parameters::{Parameters, assignment};
use crate::format::validation::ValidationErrors;

const TEMPO: &str = "--tempo";

/// How the user may have given the value of an option.
fn source_of(option: &str, parameters: &Parameters<'_>) -> String {
    match option {
        AGENTS if parameters.agents().is_some() => "the parameter `agents`".to_owned(),
        TEMPO if parameters.tempo().is_some() => "the parameter `tempo`".to_owned(),
        _ => format!("{option} or its environment variable"),
    }
}

impl Scenario {
    /// Records the values with which this scenario was parsed, for its result. A default that an
    /// option has replaced is left out, because the run does not use it.
    ///
    /// # Errors
    /// If an option has replaced an assigned value.
    pub fn with_parameters(
        mut self,
        parameters: &Parameters<'_>,
    ) -> Result<Self, ValidationErrors> {
        let mut errors = Vec::new();
        for (name, value) in parameters.values() {
            let option = self.option_replacing(&name, &parameters.paths_of(&name));
            match (option, parameters.assignment_of(&name)) {
                (None, _) => {
                    self.parameters.insert(name, value);
                }
                (Some(option), Some(assignment)) => errors.push(assignment.error(&format!(
                    "would have no effect, because {} replaces the value; \
                     remove one of the two",
                    source_of(option, parameters)
                ))),
                (Some(_), None) => {}
            }
        }
        if !errors.is_empty() {
            return Err(ValidationErrors::new(parameters.file(), "", errors));
        }
        self.written_load = parameters.written_load(&self.text);
        self.parameter_labels = parameters.label_uses();
        Ok(self)
    }

    /// # Errors
    /// If a parameter is the value of a label whose name `is_secret` selects.
    pub fn check_parameter_labels(
        &self,
        is_secret: impl Fn(&str) -> bool,
    ) -> Result<(), ValidationErrors> {
        let labels = self.parameter_labels.as_ref();
        labels.map_or(Ok(()), |labels| labels.check(is_secret))
    }

    /// The option that replaces a parameter at all of its `paths`.
    fn option_replacing(&self, name: &str, paths: &[&str]) -> Option<&'static str> {
        let options: Option<Vec<_>> = paths.iter().map(|it| self.option_at(name, it)).collect();
        options?.first().copied()
    }

    fn option_at(&self, name: &str, path: &str) -> Option<&'static str> {
        let in_population = path
            .strip_prefix("population[")
            .and_then(|rest| Some(rest.split_once("].")?.1));
        // The counts of several populations still decide their proportions.
        let is_fleet_size = self.populations.len() == 1 || name == assignment::AGENTS;
        match (path, in_population) {
            ("duration", _) if self.spec.duration.is_some() => Some(DURATION),
            ("seed", _) if self.spec.seed.is_some() => Some(SEED),
            (_, Some("count")) if is_fleet_size && self.spec.agents.is_some() => Some(AGENTS),
            (_, Some("tempo")) if self.spec.tempo.is_some() => Some(TEMPO),
            (_, Some("arrival.ramp.over"))
                if self.populations.len() == 1 && self.spec.ramp.is_some() =>
            {
                Some(super::ramp::RAMP)
            }
            _ => None,
        }
    }
}
