//! The commands that a run's `command` steps start.

use std::collections::BTreeMap;
use std::fmt;

use results::run::Unavailable;
use scenario::Scenario;

use crate::plan::NotStarted;

/// The shell commands of `--step-command`.
#[derive(Clone)]
pub enum StepCommands {
    /// By name.
    Given(BTreeMap<String, String>),
    /// The run is one shard of several, none of which can time a command for the others.
    Distributed,
}

impl Default for StepCommands {
    fn default() -> Self {
        Self::Given(BTreeMap::new())
    }
}

/// Omits the commands, which can contain credentials.
impl fmt::Debug for StepCommands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StepCommands").finish_non_exhaustive()
    }
}

impl StepCommands {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        match self {
            Self::Given(commands) => commands.get(name).map(String::as_str),
            Self::Distributed => None,
        }
    }

    /// Returns what the run must skip, and registers the credentials in the commands.
    ///
    /// # Errors
    /// If the scenario runs a command that was not given.
    pub fn check(&self, scenario: &Scenario) -> Result<Unavailable, NotStarted> {
        let Self::Given(commands) = self else {
            let reason = "a run on several machines cannot run a command; use `loadgen run`";
            return Ok(scenario.without_commands(reason));
        };
        let mut missing = Vec::new();
        for name in scenario.commands() {
            match commands.get(name) {
                Some(command) => agent_drive::secrets::add_command(command),
                None => missing.push(format!(
                    "{}: a step runs the command `{name}`; supply it with \
                     --step-command '{name}=COMMAND'",
                    scenario.name
                )),
            }
        }
        if missing.is_empty() {
            Ok(Unavailable::new())
        } else {
            Err(NotStarted::Usage(missing))
        }
    }
}
