//! The options that describe an agent build. They have no environment variables, because they run
//! programs.

use std::path::PathBuf;

use clap::Args;
use fleet::process::command::BuildOptions;
use protocol::id::{AgentVersion, InvalidId};

pub(crate) const HEADING: &str = "Agent process";

#[derive(Debug, Clone, Args)]
#[command(group(clap::ArgGroup::new("process").args(["command", "builds"]).multiple(true)))]
pub(crate) struct BuildArgs {
    /// Shell command that runs one agent in the foreground. It gets {url}, {token}, {node}, {dir}
    /// and other settings as placeholders and LAB_ variables (docs/own-agent.md).
    #[arg(long, value_name = "COMMAND", help_heading = HEADING)]
    command: Option<String>,
    /// Run the builds of pbx-agent that `cargo xtask test-agents` wrote to DIR. Supplies --command,
    /// --install, --update and --signing-key.
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    builds: Option<PathBuf>,
    /// Copy FILE to {binary} in each agent's directory, where it can update itself.
    #[arg(long, value_name = "FILE", requires = "process", help_heading = HEADING)]
    install: Option<PathBuf>,
    /// Serve FILE as the binary of this agent version. Repeatable.
    #[arg(long, value_name = "VERSION=FILE", value_parser = parse_update, help_heading = HEADING)]
    update: Vec<(AgentVersion, PathBuf)>,
    /// Sign releases with this key from `pbx-release keygen` or `mock-portal keys make`, for a
    /// build that has its public half compiled in.
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    signing_key: Option<PathBuf>,
    /// Create the agents' directories in DIR, and keep them. Each has the agent's output in
    /// agent.log.
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    keep: Option<PathBuf>,
}

impl BuildArgs {
    pub(crate) fn has_command(&self) -> bool {
        self.command.is_some() || self.builds.is_some()
    }

    pub(crate) fn keeps_directories(&self) -> bool {
        self.keep.is_some()
    }
}

impl From<BuildArgs> for BuildOptions {
    fn from(args: BuildArgs) -> Self {
        Self {
            command: args.command,
            builds: args.builds,
            install: args.install,
            updates: args.update,
            signing_key: args.signing_key,
            keep: args.keep,
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum UpdateError {
    #[error("expected a version and a file, such as 1.5.0=dist/pbx-agent")]
    MissingFile,
    #[error(transparent)]
    Version(#[from] InvalidId),
}

fn parse_update(text: &str) -> Result<(AgentVersion, PathBuf), UpdateError> {
    let (version, path) = text.split_once('=').ok_or(UpdateError::MissingFile)?;
    Ok((AgentVersion::new(version)?, path.into()))
}
