//! Makes and validates a run for each scenario and each combination of its `--each` values.

use std::collections::{BTreeMap, BTreeSet};

use fleet_cli::Usage;
use fleet_cli::options::ScenarioArgs;
use results::SEED_PARAMETER;
use results::grouped;
use scenario::{Assignment, Scenario};

use super::arguments::Each;
use super::names::{Directories, Identity, run_names};
use super::sources::{self, Source, Unusable};
use crate::cli::Seeds;

/// The help of `--each` and the manual state this number.
const RUNS_MAX: u64 = 1_000;
pub(super) const NOTHING_RAN: &str = "nothing was run";

/// A valid scenario, with the lines that a single run would print before it starts.
pub(super) struct Loaded {
    pub scenario: Scenario,
    pub notes: Vec<String>,
}

pub(super) struct PlannedRun {
    /// The arguments that select this run alone.
    pub arguments: ScenarioArgs,
    pub scenario: Scenario,
    pub notes: Vec<String>,
    pub name: String,
    /// The values that the suite lists: the parameters, and the seed of `--seeds`.
    pub values: BTreeMap<String, String>,
    /// Within the suite's directory.
    pub directory: String,
}

/// Plans the runs of the scenario arguments `names`. `load` validates a scenario's text.
///
/// # Errors
/// The errors of all runs.
pub(super) fn plan(
    names: &[String],
    common: &ScenarioArgs,
    each: &[Each],
    seeds: Option<Seeds>,
    load: impl Fn(&ScenarioArgs, &str) -> Result<Loaded, Usage>,
) -> Result<Vec<PlannedRun>, Usage> {
    reject_repeated_names(&common.set, each)?;
    let sources = sources::read_all(names);
    reject_too_many(&sources, each, seeds)?;

    let mut errors = sources::undeclared(&sources, "--set", &common.set);
    let first_values = each.iter().filter_map(|each| each.values.first());
    errors.extend(sources::undeclared(&sources, "--each", first_values));

    let mut scenario_counts = ScenarioCounts::default();
    let mut runs = Vec::new();
    let mut directories = Directories::default();
    for source in sources {
        let source = match source {
            Ok(source) => source,
            Err(Unusable { file, error }) => {
                if !sources::is_directory(&file) {
                    scenario_counts.add(false);
                }
                errors.push(Usage::from(error).0);
                continue;
            }
        };
        let combinations = combinations(&source, each);
        let mut failures = Vec::new();
        for values in &combinations {
            let mut arguments = source.arguments(common);
            arguments.set.extend_from_slice(values);
            match load(&arguments, &source.text) {
                Ok(loaded) => runs.extend(with_seeds(&loaded, &arguments, seeds, |seed| {
                    directories.assign(&loaded.scenario.name, values, seed)
                })),
                Err(Usage(errors)) => failures.extend(errors.lines().map(|error| Failure {
                    values,
                    error: error.to_owned(),
                })),
            }
        }
        scenario_counts.add(failures.is_empty());
        errors.extend(describe(&failures, combinations.len()));
    }
    if !errors.is_empty() {
        // An error in an option is the same for every scenario.
        let mut seen = BTreeSet::new();
        errors.retain(|error| seen.insert(error.clone()));
        return Err(scenario_counts.into_error(&errors));
    }

    make_names_unique(&mut runs);
    Ok(runs)
}

/// A run for each seed, or one with the scenario's own. `directory` names the directory of each.
fn with_seeds(
    loaded: &Loaded,
    arguments: &ScenarioArgs,
    seeds: Option<Seeds>,
    mut directory: impl FnMut(Option<u64>) -> String,
) -> Vec<PlannedRun> {
    let seeds = seeds.map_or(vec![None], |it| (it.first..=it.last).map(Some).collect());
    let run = |seed: Option<u64>| {
        let mut scenario = loaded.scenario.clone();
        let mut values = scenario.parameters.clone();
        if let Some(seed) = seed {
            scenario.seed = seed;
            scenario.spec.seed = Some(seed);
            values.insert(SEED_PARAMETER.to_owned(), seed.to_string());
        }
        PlannedRun {
            name: scenario.name.clone(),
            directory: directory(seed),
            arguments: arguments.clone(),
            notes: loaded.notes.clone(),
            values,
            scenario,
        }
    };
    seeds.into_iter().map(run).collect()
}

/// Counts the scenarios of a suite that does not start.
#[derive(Default)]
struct ScenarioCounts {
    scenarios: usize,
    invalid: usize,
}

impl ScenarioCounts {
    fn add(&mut self, is_valid: bool) {
        self.scenarios += 1;
        self.invalid += usize::from(!is_valid);
    }

    /// Ends with a line which says that the valid scenarios did not run either.
    fn into_error(self, errors: &[String]) -> Usage {
        let Self { scenarios, invalid } = self;
        let mut lines: Vec<&str> = errors.iter().map(|error| error.trim_end()).collect();
        let verb = if invalid == 1 { "is" } else { "are" };
        let summary =
            format!("{NOTHING_RAN}, because {invalid} of {scenarios} scenarios {verb} invalid");
        // If all scenarios fail, the cause may be an option.
        if (1..scenarios).contains(&invalid) {
            lines.push(&summary);
        } else if scenarios > 0 {
            lines.push(NOTHING_RAN);
        }
        Usage(lines.join("\n"))
    }
}

fn reject_repeated_names(set: &[Assignment], each: &[Each]) -> Result<(), Usage> {
    let mut seen: BTreeSet<&str> = set.iter().map(Assignment::name).collect();
    match each.iter().find(|each| !seen.insert(&each.name)) {
        None => Ok(()),
        Some(Each { name, .. }) => Err(Usage(format!(
            "--each {name}: another --each or --set also gives this parameter; list all its \
             values in one --each"
        ))),
    }
}

/// Counts the runs without making them.
fn reject_too_many(
    sources: &[Result<Source, Unusable>],
    each: &[Each],
    seeds: Option<Seeds>,
) -> Result<(), Usage> {
    let seeds = seeds.map_or(1, |it| it.last - it.first + 1);
    let runs_of = |source| {
        let counts = varied(source, each).map(|each| each.values.len() as u64);
        counts.fold(seeds, u64::saturating_mul)
    };
    let counts = sources.iter().flatten().map(runs_of);
    let runs = counts.fold(0, u64::saturating_add);
    if runs <= RUNS_MAX {
        return Ok(());
    }
    let count = match runs {
        u64::MAX => "far more".to_owned(),
        _ => grouped(runs),
    };
    Err(Usage(format!(
        "a suite can have at most {} runs, and this one would have {count}; use fewer scenarios, \
         --each values or seeds",
        grouped(RUNS_MAX)
    )))
}

/// The `--each` options that apply to a scenario.
fn varied<'a>(source: &'a Source, each: &'a [Each]) -> impl Iterator<Item = &'a Each> {
    let applies = |each: &&Each| each.values.first().is_some_and(|it| source.accepts(it));
    each.iter().filter(applies)
}

/// The values of each run of a scenario. The last `--each` changes fastest.
fn combinations(source: &Source, each: &[Each]) -> Vec<Vec<Assignment>> {
    let mut combinations = vec![Vec::new()];
    for each in varied(source, each) {
        let mut longer = Vec::new();
        for combination in &combinations {
            for value in &each.values {
                longer.push([combination, std::slice::from_ref(value)].concat());
            }
        }
        combinations = longer;
    }
    combinations
}

/// One error that a scenario has with a combination of values.
struct Failure<'a> {
    values: &'a [Assignment],
    error: String,
}

/// Each distinct error of a scenario that has this number of `runs`. An error that only some of
/// them have names the first of those.
fn describe(failures: &[Failure<'_>], runs: usize) -> Vec<String> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for failure in failures {
        *counts.entry(&failure.error).or_default() += 1;
    }

    let mut errors = Vec::new();
    for Failure { values, error } in failures {
        let values: Vec<String> = values.iter().map(ToString::to_string).collect();
        let in_run = format!("{error}\n  in the run with {}", values.join(" "));
        errors.extend(counts.remove(error.as_str()).map(|count| match count {
            _ if count >= runs => error.clone(),
            1 => in_run,
            _ => format!("{in_run}, and in {} more", count - 1),
        }));
    }
    errors
}

fn make_names_unique(runs: &mut [PlannedRun]) {
    let identities: Vec<Identity<'_>> = runs
        .iter()
        .map(|run| Identity {
            file: &run.arguments.name,
            name: &run.name,
            parameters: &run.values,
        })
        .collect();
    let names = run_names(&identities);
    for (run, name) in runs.iter_mut().zip(names) {
        run.name = name;
    }
}
