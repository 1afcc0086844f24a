//! The options that all live runs share.

use super::step_command::StepCommandArgs;
use clap::Args;
use fleet::plan::NotStarted;
use fleet::plan::credentials::TokenCommand;
use fleet::setup::options::{ExternalOptions, Options};

use super::connection::{ClientArgs, ConnectionArgs};
use super::output::OutputArgs;
use super::processes::{PreflightArgs, ProcessArgs};
use super::scenario::{DeclarationsArgs, PaceArgs, ScenarioArgs};
use super::target::{ControlArgs, DialectArgs, TargetArgs};

/// For `loadgen run`, `capacity`, `kubernetes` and `pbx-agent simulate`. `--help` lists the
/// headings, and the options under each, in the order of these fields.
#[derive(Debug, Clone, Default, Args)]
pub struct LiveArgs {
    #[command(flatten)]
    pub scenario: ScenarioArgs,
    #[command(flatten)]
    pub target: TargetArgs,
    #[command(flatten)]
    pub processes: ProcessArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub control: ControlArgs,
    #[command(flatten)]
    pub connection: ConnectionArgs,
    #[command(flatten)]
    pub dialect: DialectArgs,
    #[command(flatten)]
    pub declarations: DeclarationsArgs,
    #[command(flatten)]
    pub preflight: PreflightArgs,
    #[command(flatten)]
    pub pace: PaceArgs,
    #[command(flatten)]
    pub step_commands: StepCommandArgs,
    #[command(flatten)]
    pub client: ClientArgs,
}

impl LiveArgs {
    /// Adds the target and the number of processes to the result of
    /// [`fleet_options`](super::fleet_options).
    pub fn into_options(
        self,
        mut options: Options,
        token_command: TokenCommand,
    ) -> Result<(Options, ExternalOptions), NotStarted> {
        options.step_commands = self.step_commands.parse()?;
        options.owns_target = self.target.i_own_this_target;
        options.portal = self.target.into_portal(token_command);
        if let Some(shards) = &mut options.shards {
            shards.count = self.processes.shards;
        }

        let user_agent = options
            .versions
            .iter()
            .map(|(name, version)| format!("{name}/{version}"))
            .collect();
        let external = self
            .connection
            .into_options(self.control, self.dialect, user_agent);
        Ok((options, external))
    }
}
