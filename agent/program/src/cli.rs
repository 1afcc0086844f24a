//! The command line of `pbx-agent`. Every option is also an environment variable, but for the one that removes the agent.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use clap_complete::Shell;
use command_line::LogFormat;
use console::options::{EXIT_CODES, RunOptions, WorkerOptions, yes_or_no};
use console::read::shipped_names;

const EXAMPLES: &str = "\
Examples:
  sudo pbx-agent status              where this node stands, as JSON
  pbx-agent version                  the version, and whose releases it believes
  sudo pbx-agent uninstall           what would go; with --yes it goes, and k3s stays
  pbx-agent simulate --help          agents that load a portal of yours; no node is needed

Exit codes:
  0 done   1 failed   2 wrong usage   3 refused for safety, or another pbx-agent runs";

const SIMULATE: &str = "\
Examples:
  pbx-agent simulate enrollment-storm --agents 100 \\
    --portal http://127.0.0.1:8470 --tokens tokens.jsonl
  pbx-agent simulate my.toml --i-own-this-target \\
    --portal https://portal.example --tokens tokens.jsonl --release-key key

Faults are injected between the agents and the portal. Steps that change the
portal's state need --control, and agents reject every document without
--release-key.";

/// The agent of a node: enrolls it, keeps it as its portal wants it, and runs operations
#[derive(Debug, Parser)]
#[command(name = "pbx-agent", after_help = EXAMPLES)]
pub(crate) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
    /// What to log to stderr: a level, or target=level,… [default: info; of simulated agents errors only]
    #[arg(long, global = true, value_name = "FILTER", env = "PBX_AGENT_LOG")]
    pub log: Option<String>,
    /// How to log.
    #[arg(
        long,
        global = true,
        value_enum,
        default_value_t,
        env = "PBX_AGENT_LOG_FORMAT"
    )]
    pub log_format: LogFormat,
    /// A directory in the place of the node's file system: the agent touches nothing outside of it, and no unit.
    #[arg(
        long,
        global = true,
        value_name = "DIR",
        default_value = "/",
        env = "PBX_AGENT_ROOT"
    )]
    pub root: PathBuf,
}

/// What the program can be called for.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Agent(AgentCommand),
    /// Load a portal of yours with simulated agents, as a scenario says; nothing on this machine is touched.
    #[command(
        after_help = format!("{SIMULATE}\n\nShipped scenarios:\n  {}\n\n{EXIT_CODES}", shipped_names()),
        mut_arg("portal", |portal| portal.required(true).help("Base URL of the portal")),
        mut_arg("manager", |manager| manager.hide(true)),
        mut_arg("api_key_file", |file| file.hide(true)),
        mut_arg("out", |out| out.help("Where result.json goes; without, nowhere")),
        mut_arg("shards", |shards| shards.help("Processes that the agents are split into; without, as many as their \
            connections need"))
    )]
    Simulate(Box<RunOptions>),
    /// Be a part of a simulation that is split into processes; it starts them.
    #[command(hide = true)]
    Worker(WorkerOptions),
}

/// What the program does as the agent of this node, and what it says of itself.
#[derive(Debug, Subcommand)]
pub(crate) enum AgentCommand {
    /// Be the agent of this node, for ever; what its systemd unit calls.
    Run {
        /// TOML file with the portal's header names, base path and error fields, where they differ from the defaults.
        #[arg(long, value_name = "FILE", env = "PBX_AGENT_DIALECT")]
        dialect: Option<PathBuf>,
    },
    /// Print where this node stands, as JSON without a secret.
    Status,
    /// Print what would be removed of the agent, or remove it; k3s and its cluster stay.
    Uninstall {
        /// Remove it.
        #[arg(long)]
        yes: bool,
    },
    /// Print the version, and the IDs of the release keys built in.
    Version {
        /// The answer as JSON.
        #[arg(long, env = "PBX_AGENT_JSON", value_parser = yes_or_no())]
        json: bool,
    },
    /// Put the previous program back, unless the new one has done well; what the rollback timer starts.
    #[command(hide = true)]
    Rollback,
    /// Start the node anew from the image before, unless the new one was kept; what the timer of an upgrade starts.
    #[command(hide = true)]
    Return,
    /// Print what a shell needs to complete commands and options.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print the manual page.
    Man,
}
