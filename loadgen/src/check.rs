//! `loadgen check`: validates scenarios and reports all their errors at once.

use fleet_cli::Usage;
use fleet_cli::output::{print_diagnostic, print_line};
use fleet_cli::read::{LoadError, LoadedScenario};
use results::{Exit, pluralize};
use scenario::Scenario;
use serde_json::Value;

use crate::cli::{CheckCommand, CheckOptions};
use crate::explain::obstacles;
use crate::suite::sources::{self, Source, Unusable};

pub(crate) fn check(command: &CheckCommand) -> Result<Exit, Usage> {
    let options = &command.check;
    let errors = match command.more.of_suite(&options.scenario)? {
        Some(names) => check_suite(&names, options),
        None => Vec::from_iter(check_one(options).err()),
    };

    if options.json {
        let mut objects = Vec::new();
        for Unusable { file, error } in &errors {
            if let Value::Array(own) = error.to_json(file) {
                objects.extend(own);
            }
        }
        print_line(&Value::Array(objects).to_string());
    }
    match (errors.is_empty(), options.json) {
        (true, _) => Ok(Exit::Passed),
        (false, true) => Ok(Exit::Usage),
        (false, false) => {
            let texts = errors.into_iter().map(|it| Usage::from(it.error).0);
            let texts: Vec<_> = texts.map(|text| text.trim_end().to_owned()).collect();
            Err(Usage(texts.join("\n")))
        }
    }
}

fn check_one(options: &CheckOptions) -> Result<(), Unusable> {
    let loaded = options.loader().strict().load();
    report(options, loaded)
}

fn check_suite(names: &[String], options: &CheckOptions) -> Vec<Unusable> {
    let sources = sources::read_all(names);
    let undeclared = sources::undeclared(&sources, "--set", &options.scenario.set);
    let undeclared = undeclared.into_iter().map(|message| Unusable {
        file: options.scenario.name.clone(),
        error: LoadError::Unreadable(message),
    });

    let check_source = |source: Source| {
        let alone = CheckOptions {
            scenario: source.arguments(&options.scenario),
            ..options.clone()
        };
        let loaded = alone.loader().strict().load_with_notes(&source.text);
        for note in loaded.iter().flat_map(|(_, notes)| notes) {
            print_diagnostic(&format!("{}: {note}", source.file));
        }
        report(&alone, loaded.map(|(loaded, _)| loaded))
    };
    let sources = sources.into_iter();
    let invalid = sources.filter_map(|source| source.and_then(check_source).err());
    undeclared.chain(invalid).collect()
}

/// Describes a valid scenario, and returns the errors of an invalid one.
fn report(
    options: &CheckOptions,
    loaded: Result<LoadedScenario, LoadError>,
) -> Result<(), Unusable> {
    let file = &options.scenario.name;
    let loaded = loaded.map_err(|error| Unusable {
        file: file.clone(),
        error,
    })?;
    if !options.json {
        describe(file, &loaded.scenario);
    }
    Ok(())
}

fn describe(file: &str, scenario: &Scenario) {
    let agents = pluralize(scenario.agents(), "agent");
    let expected = pluralize(
        (scenario.expect.len() + scenario.checks.len()) as u64,
        "expectation",
    );
    print_line(&format!("{file}: valid: {agents}, {expected}"));
    for reason in obstacles(scenario) {
        print_line(&format!("{file}: will end in NO_DATA: {reason}"));
    }

    let mut warnings = scenario.fault_warnings();
    warnings.extend(scenario.unpublished_releases());
    warnings.extend(scenario.unchanged_sites());
    warnings.extend(scenario.tempo_warning());
    for warning in warnings {
        print_line(&format!("{file}: warning: {warning}"));
    }
}
