//! The HTTP client of each population.

use protocol::client::HttpClient;

use super::validated::Scenario;
use crate::setup::population::Population;

pub(super) const CLIENT: &str = "--client";

impl Scenario {
    /// The client that the population's simulated agents use in a live run.
    pub fn client_of(&self, population: &Population) -> HttpClient {
        self.spec.client.unwrap_or(population.client)
    }

    /// Each population's client according to the file, whatever `--client` says.
    pub(super) fn written_clients(&self) -> impl Iterator<Item = HttpClient> {
        self.populations.iter().map(|it| it.client)
    }

    /// The populations whose simulated agents use Go's client.
    pub fn go_populations(&self) -> impl Iterator<Item = &Population> {
        self.populations
            .iter()
            .filter(|it| self.client_of(it) == HttpClient::Go)
    }

    /// The option or key that selects Go's client, as a message names it.
    pub(crate) fn go_client_setting(&self) -> &'static str {
        match self.spec.client {
            Some(_) => "`--client go`",
            None => "`client = \"go\"`",
        }
    }

    /// The note for a run in virtual time, if the scenario selects Go's client.
    pub fn unused_client_note(&self) -> Option<String> {
        self.go_populations().next()?;
        Some(format!(
            "{} has no effect in virtual time, which has no HTTP or TLS; use `loadgen run`",
            self.go_client_setting()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::run_spec::RunSpec;

    const TEXT: &str = "name = 's'\nduration = '1m'\nexpect = [{ enrolled.exactly = 'all' }]\n\
                        population = [{ name = 'a', count = 1 }, { name = 'b', count = 1, client = 'go' }]";

    fn clients(scenario: &Scenario) -> Vec<HttpClient> {
        scenario
            .populations
            .iter()
            .map(|it| scenario.client_of(it))
            .collect()
    }

    #[test]
    fn option_replaces_the_settings_and_reaches_workers() {
        use HttpClient::{Default, Go};
        for (option, expected) in [
            (None, [Default, Go]),
            (Some(Go), [Go, Go]),
            (Some(Default), [Default, Default]),
        ] {
            let spec = RunSpec {
                client: option,
                ..RunSpec::default()
            };
            let scenario = Scenario::parse_with("s", TEXT, spec).unwrap();
            assert_eq!(clients(&scenario), expected);
            let copy = Scenario::parse_redacted("s", &scenario.text, scenario.spec.clone());
            assert_eq!(clients(&copy.unwrap()), expected);
            let stored = scenario.stored_overrides().remove(CLIENT);
            assert_eq!(stored, option.map(|it| it.to_string()));
            assert_eq!(
                scenario.unused_client_note().is_some(),
                expected.contains(&Go)
            );
        }
    }

    #[test]
    fn unknown_client_is_rejected() {
        let errors = Scenario::parse("s", &TEXT.replace("'go'", "'curl'")).unwrap_err();
        let message = errors.to_string();
        assert!(
            message.contains("population[1].client") && message.contains("default, go"),
            "{message}"
        );
    }
}
