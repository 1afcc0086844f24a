//! The arguments that make a command act on a suite.

use std::collections::BTreeSet;
use std::path::Path;
use std::str::FromStr;

use clap::{Arg, Args, CommandFactory as _};
use fleet_cli::Usage;
use fleet_cli::options::{SCENARIO, ScenarioArgs, heading};
use scenario::{Assignment, InvalidAssignment};

use super::sources::{has_extension, is_directory};
use crate::cli::{AnyCommand, Cli};

/// The scenarios after the first.
#[derive(Debug, Clone, Args)]
#[command(mut_args = describe_first_scenario)]
pub(crate) struct MoreScenarios {
    /// Further scenarios or directories, for a suite (docs/suites.md).
    #[arg(value_name = "FILE|NAME|DIR", help_heading = None, value_parser = parse_scenario)]
    more: Vec<String>,
}

/// Rejects the value of an unquoted header before clap reports other errors. `command_line`
/// replaces the message, which would repeat the word.
fn parse_scenario(word: &str) -> Result<String, String> {
    let word = word.to_owned();
    if command_line::follows_header_name(&word) {
        reject_split_secret(std::slice::from_ref(&word)).map_err(|Usage(message)| message)?;
    }
    Ok(word)
}

fn describe_first_scenario(argument: Arg) -> Arg {
    if argument.get_id() != SCENARIO {
        return argument;
    }
    argument.help("A scenario file, a shipped scenario, or a directory of *.toml files")
}

impl MoreScenarios {
    /// All scenario arguments, or `None` if the command has only one scenario.
    pub(crate) fn of_suite(&self, first: &ScenarioArgs) -> Result<Option<Vec<String>>, Usage> {
        if self.more.is_empty() && !is_directory(&first.name) {
            return Ok(None);
        }
        self.all(first).map(Some)
    }

    fn all(&self, first: &ScenarioArgs) -> Result<Vec<String>, Usage> {
        let mut all = vec![first.name.clone()];
        all.extend_from_slice(&self.more);
        reject_split_secret(&all)?;
        Ok(all)
    }
}

/// The shell splits `--header NAME: SECRET`, and the secret then arrives as a scenario argument,
/// which errors and rows would repeat.
fn reject_split_secret(arguments: &[String]) -> Result<(), Usage> {
    let program = Cli::<AnyCommand>::command();
    for (option, word) in command_line::words_after_secrets(&program) {
        let is_suspect = command_line::follows_header_name(&word) || !looks_like_scenario(&word);
        if is_suspect && arguments.contains(&word) {
            return Err(Usage(format!(
                "a word after the value of {option} is no scenario, and is not shown because it \
                 may be a secret; put quotes around a value that has spaces, and name the \
                 scenarios before the options"
            )));
        }
    }
    Ok(())
}

/// Another existing file may be the credentials of `--tokens cmd:cat FILE`.
fn looks_like_scenario(word: &str) -> bool {
    let path = Path::new(word);
    scenario::shipped::find(word).is_ok() || path.is_dir() || has_extension(word) && path.exists()
}

/// For `run` and `sim`.
#[derive(Debug, Clone, Args)]
pub(crate) struct SuiteArgs {
    #[command(flatten)]
    scenarios: MoreScenarios,
    /// Make a run for each value of a parameter, such as agents=100,1000. Repeat it for all
    /// combinations, up to 1,000 runs. `agents` and `tempo` need no declaration.
    #[arg(long, value_name = "NAME=VALUE,…", help_heading = heading::SCENARIO)]
    pub each: Vec<Each>,
    /// Keep the runs of the suite in --out that passed, and repeat the others. A run is also
    /// repeated if its scenario or options have changed.
    #[arg(long, requires = "out", help_heading = heading::SCENARIO)]
    pub only_failed: bool,
}

impl SuiteArgs {
    /// All scenario arguments, or `None` if the command is a single run.
    pub(crate) fn of_suite(&self, first: &ScenarioArgs) -> Result<Option<Vec<String>>, Usage> {
        if self.each.is_empty() && !self.only_failed {
            self.scenarios.of_suite(first)
        } else {
            self.scenarios.all(first).map(Some)
        }
    }
}

/// One `--each`: a parameter and its values.
#[derive(Debug, Clone)]
pub(crate) struct Each {
    pub name: String,
    /// Never empty.
    pub values: Vec<Assignment>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum EachError {
    #[error("expected a name and its values, such as agents=100,1000")]
    Syntax,
    #[error("a value is empty; put one comma and no space between two values")]
    EmptyValue,
    #[error("the value `{0}` is given twice")]
    RepeatedValue(String),
    #[error(transparent)]
    Assignment(#[from] InvalidAssignment),
}

impl FromStr for Each {
    type Err = EachError;

    fn from_str(text: &str) -> Result<Self, EachError> {
        let (name, list) = text.split_once('=').ok_or(EachError::Syntax)?;
        let mut seen = BTreeSet::new();
        let mut values = Vec::new();
        for value in list.split(',').map(str::trim) {
            if value.is_empty() {
                return Err(EachError::EmptyValue);
            }
            values.push(Assignment::new(name, value)?.with_option("--each"));
            if !seen.insert(value) {
                return Err(EachError::RepeatedValue(value.to_owned()));
            }
        }
        Ok(Self {
            name: name.to_owned(),
            values,
        })
    }
}

/// An option that a suite cannot use.
pub(super) struct Restriction {
    pub option: &'static str,
    pub is_violated: bool,
    /// Why not, and what to do instead.
    pub reason: &'static str,
}

/// Reports all violated restrictions at once.
pub(super) fn enforce(restrictions: impl IntoIterator<Item = Restriction>) -> Result<(), Usage> {
    let errors: Vec<String> = restrictions
        .into_iter()
        .filter(|restriction| restriction.is_violated)
        .map(|Restriction { option, reason, .. }| {
            format!("{option} cannot be used in a suite: {reason}")
        })
        .collect();
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Usage(errors.join("\n")))
    }
}
