//! The option `--step-command`.

use std::collections::BTreeMap;

use clap::Args;
use fleet::plan::NotStarted;
use fleet::setup::step_commands::StepCommands;

use super::heading::{self, EndHeading as _};

/// For live runs.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::SCENARIO, end_heading())]
pub struct StepCommandArgs {
    /// Shell command for the scenario's steps with `do.command = "NAME"`, such as
    /// deploy=./deploy.sh. Repeatable. It and its children stop with the run (docs/deploy.md).
    #[arg(
        long = "step-command",
        value_name = "NAME=COMMAND",
        env = "LOADGEN_STEP_COMMAND",
        hide_env_values = true
    )]
    pub step_commands: Vec<String>,
}

impl StepCommandArgs {
    /// An error does not repeat a command, which may contain a credential.
    pub fn parse(&self) -> Result<StepCommands, NotStarted> {
        let is_name = |name: &str| {
            let is_allowed = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-';
            !name.is_empty() && name.chars().all(is_allowed)
        };
        let mut commands = BTreeMap::new();
        for value in self.step_commands.iter().filter(|it| !it.is_empty()) {
            let error = match value
                .split_once('=')
                .map(|(name, command)| (name.trim(), command))
            {
                Some((name, command)) if is_name(name) && command.trim().is_empty() => {
                    format!("the command for `{name}` is empty")
                }
                Some((name, command)) if is_name(name) => {
                    if commands
                        .insert(name.to_owned(), command.to_owned())
                        .is_none()
                    {
                        continue;
                    }
                    format!("`{name}` is given twice")
                }
                _ => "expected NAME=COMMAND, such as 'deploy=./deploy.sh', with the name from the \
                      scenario's `do.command`"
                    .to_owned(),
            };
            return Err(NotStarted::Usage(vec![format!("--step-command: {error}")]));
        }
        Ok(StepCommands::Given(commands))
    }
}
