//! The command line of `pbx-agent`. Every option except `uninstall --yes` also has an environment
//! variable.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use command_line::LogFormat;
use fleet_cli::options::{EXIT_CODES, WorkerOptions, yes_or_no};
use fleet_cli::read::shipped_names;
use protocol::pbx::operation::SnapshotSource;

const EXAMPLES: &str = "\
Examples:
  sudo pbx-agent status              print the node's status as JSON
  sudo pbx-agent status --wait       wait until the node is enrolled and has synced
  sudo pbx-agent snapshot list       list the snapshots on this node and in the bucket
  pbx-agent version                  print the version and trusted release keys
  sudo pbx-agent uninstall           list the files that --yes removes
  pbx-agent simulate --help          load-test a portal with simulated agents

Exit codes:
  0 done   1 failed   2 wrong usage   3 refused for safety, or another pbx-agent runs";

const CHECK: &str = "\
Exit codes:
  0 it can start   1 failed   2 wrong usage   3 it cannot start";

const STATUS: &str = "\
Exit codes with --wait:
  0 ready   1 failed   2 wrong usage   4 idle until an operator acts   5 timed out
  6 the desired state was rejected (only with --applied or --healthy)
Without --wait, the exit code is 0 in every state of the agent.";

const SNAPSHOT_LIST: &str = "\
JSON fields:
  snapshots  each with name, source, location, size in bytes and taken_at (or null)
  unusable   files that a restore cannot use, each with location and reason
  errors     why the list is incomplete

Exit codes:
  0 listed   1 failed, or the list is incomplete   2 wrong usage";

const SNAPSHOT_CHECK: &str = "\
A snapshot from the bucket, or a compressed one, needs a temporary copy. It has no
name, is gone when the command ends, and is refused if it would fill the disk.
The file system of /var/lib/pbx-agent must support O_TMPFILE.

JSON fields:
  snapshot, source  the copy that was checked
  result            restorable, rejected or not_checked
  reason            why it is not restorable
  running_server    a server to stop before the restore, or null; the check still passes

Exit codes:
  0 it passes   1 it could not be checked   2 wrong usage   3 a restore would fail";

const SHARDS_HELP: &str =
    "Number of worker processes [default: as many as the open-file limit requires]";

/// A shorter timeout would restart a healthy agent on a busy node.
const WATCHDOG_TIMEOUT_MIN: Duration = Duration::from_secs(10);

const SIMULATE: &str = "\
Examples:
  pbx-agent simulate enrollment-storm --agents 100 \\
    --portal http://127.0.0.1:8470 --tokens tokens.jsonl
  pbx-agent simulate my.toml --i-own-this-target \\
    --portal https://portal.example --tokens tokens.jsonl --release-key key

Faults are injected between the agents and the portal. Steps that change the
portal's state need --control, and agents reject every document without
--release-key.";

/// Enroll a k3s server with its portal, keep it in the desired state, and run operations
#[derive(Debug, Parser)]
#[command(name = "pbx-agent", after_help = EXAMPLES)]
pub(crate) struct Cli {
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
    /// Log filter: a level, or target=level,… [default: info; error for simulated agents]
    #[arg(long, global = true, value_name = "FILTER", env = "PBX_AGENT_LOG")]
    pub log: Option<String>,
    /// Log format.
    #[arg(
        long,
        global = true,
        value_enum,
        default_value_t,
        env = "PBX_AGENT_LOG_FORMAT"
    )]
    pub log_format: LogFormat,
    /// Use DIR as the file system root, and leave systemd alone.
    #[arg(
        long,
        global = true,
        value_name = "DIR",
        default_value = "/",
        env = "PBX_AGENT_ROOT"
    )]
    pub root: PathBuf,
}

/// Subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Agent(AgentCommand),
    /// Load-test a portal with simulated agents, without changing this machine.
    #[command(
        defer(with_simulate_help),
        mut_arg("portal", |portal| portal.required(true).help("Base URL of the portal")),
        mut_arg("manager", |manager| manager.hide(true)),
        mut_arg("api_key_file", |file| file.hide(true)),
        mut_arg("out", |out| out.help("Directory for result.json [default: write no files]")),
        mut_arg("shards", |shards| shards.help(SHARDS_HELP))
    )]
    Simulate(Box<crate::simulate::Options>),
    /// Internal: run one shard of a simulation.
    #[command(hide = true)]
    Worker(WorkerOptions),
}

/// Parses every shipped scenario, so it must not run when the agent starts on a node.
fn with_simulate_help(command: clap::Command) -> clap::Command {
    let names = shipped_names();
    command.after_help(format!(
        "{SIMULATE}\n\nShipped scenarios:\n  {names}\n\n{EXIT_CODES}"
    ))
}

/// Subcommands that act on this node.
#[derive(Debug, Subcommand)]
pub(crate) enum AgentCommand {
    /// Run the agent. The systemd unit uses this command.
    Run {
        /// TOML file that describes how the portal's wire format differs from the default
        /// (docs/dialect.md).
        #[arg(long, value_name = "FILE", env = "PBX_AGENT_DIALECT")]
        dialect: Option<PathBuf>,
        #[command(flatten)]
        monitoring: Monitoring,
    },
    /// Check that this binary can start with the node's configuration and state. Changes nothing.
    #[command(after_help = CHECK)]
    Check {
        /// The dialect file that `run` gets.
        #[arg(long, value_name = "FILE", env = "PBX_AGENT_DIALECT")]
        dialect: Option<PathBuf>,
    },
    /// Print the agent's status as JSON, without secrets.
    #[command(after_help = STATUS)]
    Status {
        /// First wait until the agent is enrolled and has synced with k3s running, or is idle.
        #[arg(long, env = "PBX_AGENT_WAIT", value_parser = yes_or_no())]
        wait: bool,
        /// Also wait for the next sync, and until its desired state is applied or rejected.
        #[arg(long, requires = "wait", env = "PBX_AGENT_APPLIED", value_parser = yes_or_no())]
        applied: bool,
        /// Like --applied, and also wait until no warning is left, such as an add-on that is
        /// starting.
        #[arg(long, requires = "wait", env = "PBX_AGENT_HEALTHY", value_parser = yes_or_no())]
        healthy: bool,
        /// Longest wait, such as 90s or 1h30m; 0s checks once.
        #[arg(
            long,
            value_name = "DURATION",
            default_value = "10m",
            requires = "wait",
            allow_hyphen_values = true,
            env = "PBX_AGENT_TIMEOUT",
            value_parser = scenario::read_duration
        )]
        timeout: Duration,
        /// Print a summary to read, instead of JSON.
        #[arg(long, env = "PBX_AGENT_TEXT", value_parser = yes_or_no())]
        text: bool,
        /// Print JSON, which is the default. Overrides --text.
        #[arg(long)]
        json: bool,
    },
    /// List snapshots, or check one before a restore. Changes nothing.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// List the agent's files, or remove them with --yes. k3s and the cluster are not changed.
    Uninstall {
        /// Remove the files.
        #[arg(long)]
        yes: bool,
    },
    /// Print the version and the IDs of the trusted release keys.
    Version {
        /// Print JSON.
        #[arg(long, env = "PBX_AGENT_JSON", value_parser = yes_or_no())]
        json: bool,
    },
    /// Internal: restore the previous binary unless the update was committed.
    #[command(hide = true)]
    Rollback,
    /// Internal: reboot into the previous image unless the upgrade was committed.
    #[command(hide = true)]
    Return,
    /// Print a shell completion script.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print the manual page.
    Man,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// List the snapshots on this node and in the bucket, newest first.
    #[command(after_help = SNAPSHOT_LIST)]
    List {
        /// List only this node's snapshots, or only the bucket's.
        #[arg(long, env = "PBX_AGENT_SOURCE", value_parser = snapshot_source())]
        source: Option<SnapshotSource>,
        /// Print JSON.
        #[arg(long, env = "PBX_AGENT_JSON", value_parser = yes_or_no())]
        json: bool,
    },
    /// Run the checks of cluster.restore on a snapshot, while k3s and the agent keep running.
    #[command(after_help = SNAPSHOT_CHECK)]
    Check {
        /// The snapshot's name, as `snapshot list` prints it.
        name: String,
        /// The copy to check [default: local if this node has one, or else s3]
        #[arg(long, env = "PBX_AGENT_SOURCE", value_parser = snapshot_source())]
        source: Option<SnapshotSource>,
        /// Print JSON.
        #[arg(long, env = "PBX_AGENT_JSON", value_parser = yes_or_no())]
        json: bool,
    },
}

fn snapshot_source() -> impl TypedValueParser<Value = SnapshotSource> {
    let names = SnapshotSource::ALL.iter().map(|source| source.as_str());
    PossibleValuesParser::new(names).try_map(|name| name.parse::<SnapshotSource>())
}

#[derive(Debug, Args)]
pub(crate) struct Monitoring {
    /// Write pbx-agent.prom to DIR, for node_exporter's textfile collector.
    #[arg(long, value_name = "DIR", env = "PBX_AGENT_METRICS_DIR")]
    pub metrics_dir: Option<PathBuf>,
    /// Have systemd restart the agent if it is frozen for this long; 0s turns that off.
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "3m",
        allow_hyphen_values = true,
        env = "PBX_AGENT_WATCHDOG",
        value_parser = watchdog_timeout
    )]
    pub watchdog: Duration,
}

fn watchdog_timeout(text: &str) -> Result<Duration, Box<dyn std::error::Error + Send + Sync>> {
    let timeout = scenario::read_duration(text)?;
    if timeout.is_zero() || timeout >= WATCHDOG_TIMEOUT_MIN {
        Ok(timeout)
    } else {
        Err("use at least 10s, or 0s for no watchdog".into())
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn only_simulate_reads_the_shipped_scenarios() {
        let lists_scenarios = |arguments: &[&str]| {
            let mut program = Cli::command();
            drop(program.try_get_matches_from_mut(arguments));
            let help = program
                .find_subcommand("simulate")
                .unwrap()
                .get_after_help();
            help.is_some_and(|it| it.to_string().contains("steady"))
        };
        assert!(!lists_scenarios(&["pbx-agent", "run"]));
        assert!(lists_scenarios(&["pbx-agent", "simulate", "--help"]));
    }
}
