//! The `pbx-agent` binary: arguments, wiring and exit codes (CMD-9). Its logic is in `agent-core`, and its host access in
//! `agent-node`.

mod build;
mod cli;
mod run;
mod simulate;

use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;

use agent_drive::files::Root;
use agent_node::config::{self, Config};
use agent_node::host::binaries::AgentBinaries;
use agent_node::host::slots;
use agent_node::host::systemd::Units;
use agent_node::state::StateError;
use agent_node::status::Status;
use agent_node::uninstall::{self, UninstallError};
use anyhow::{Context as _, anyhow};
use clap::CommandFactory as _;
use command_line::LogFormat;
use protocol::dialect::Dialect;
use protocol::text::{escape_controls_in_lines, mask_urls};

use cli::{AgentCommand, Cli, Command};

/// How a command can end badly.
enum Failure {
    /// Exit code 1.
    Failed(anyhow::Error),
    /// Exit code 2.
    Usage(anyhow::Error),
    /// Exit code 3.
    Unsafe(anyhow::Error),
}

const FAILED: u8 = 1;
const USAGE: u8 = 2;
const UNSAFE: u8 = 3;

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

impl From<StateError> for Failure {
    fn from(unusable: StateError) -> Self {
        match unusable {
            StateError::AnotherRuns { .. } => Self::Unsafe(unusable.into()),
            StateError::NotAllowed { .. } | StateError::Io { .. } => Self::Failed(unusable.into()),
        }
    }
}

fn main() -> ExitCode {
    let cli: Cli = match command_line::parse(FAILED) {
        Ok(cli) => cli,
        Err(exit) => return exit,
    };
    let filter = match (&cli.log, &cli.command) {
        (Some(filter), _) => filter,
        (None, Command::Agent(_)) => "info",
        (None, Command::Simulate(_) | Command::Worker(_)) => console::options::LOG,
    };
    let ended = log(filter, cli.log_format).and_then(|()| match cli.command {
        Command::Simulate(options) => Ok(simulate::simulate(*options, filter, cli.log_format)),
        Command::Worker(options) => Ok(simulate::work(options)),
        Command::Agent(command) => done(command, &Root::new(&cli.root)).map(|()| ExitCode::SUCCESS),
    });
    let (error, exit) = match ended {
        Ok(exit) => return exit,
        Err(Failure::Failed(error)) => (error, FAILED),
        Err(Failure::Usage(error)) => (error, USAGE),
        Err(Failure::Unsafe(error)) => (error, UNSAFE),
    };
    // Nothing is left to tell when stderr is gone.
    let _ = writeln!(
        io::stderr(),
        "pbx-agent: {}",
        escape_controls_in_lines(&mask_urls(&format!("{error:#}")))
    );
    ExitCode::from(exit)
}

fn done(command: AgentCommand, root: &Root) -> Result<(), Failure> {
    // Whatever is made from here on is root's alone, unless it says otherwise.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    match command {
        AgentCommand::Run { dialect } => {
            needs_root("run", root)?;
            run::run(root, dialect.as_deref())
        }
        AgentCommand::Status => {
            needs_root("status", root)?;
            let config = read_config(root, &Dialect::default());
            let trust = (config.as_ref().ok()).and_then(|config| run::trust(root, config).err());
            let config = config.map_err(|error| format!("{error:#}"));
            let mut status = Status::of(root, build::version(), config)?;
            // It would not start.
            status.problems.extend(trust.map(|why| format!("{why:#}")));
            let text =
                serde_json::to_string_pretty(&status).context("cannot serialize the status")?;
            // JSON itself escapes only the ASCII control characters.
            answer(&escape_controls_in_lines(&text))
        }
        AgentCommand::Uninstall { yes } => {
            needs_root("uninstall", root)?;
            uninstall(root, yes)
        }
        AgentCommand::Version { json: false } => answer(&build::told()?),
        AgentCommand::Version { json: true } => answer(&build::told_as_json()?.to_string()),
        AgentCommand::Rollback => {
            needs_root("rollback", root)?;
            let done = runtime()?.block_on(async {
                let units = Units::of(root).await.map_err(anyhow::Error::from)?;
                let rolled_back = AgentBinaries::of(root).roll_back(root, &units).await;
                rolled_back.map_err(anyhow::Error::from)
            })?;
            match done {
                true => {
                    tracing::warn!(
                        "the new pbx-agent did not sync in time; restored the previous version"
                    );
                }
                false => tracing::info!("the update was already committed"),
            }
            Ok(())
        }
        AgentCommand::Return => {
            needs_root("return", root)?;
            let goes = runtime()?.block_on(async {
                // Before connecting to D-Bus, which does not run in emergency mode.
                if slots::reboot_if_uncommitted(root).await? {
                    return Ok(true);
                }
                let units = Units::of(root).await.map_err(anyhow::Error::from)?;
                let goes = slots::handle_trial_deadline(root, &units).await;
                goes.map_err(anyhow::Error::from)
            })?;
            match goes {
                true => tracing::warn!(
                    "new image was not committed in time; rebooting into the previous image"
                ),
                false => tracing::info!("no upgrade is pending; keeping the running image"),
            }
            Ok(())
        }
        AgentCommand::Completions { shell } => {
            let script = command_line::completions(shell, Cli::command());
            answer(String::from_utf8_lossy(&script).trim_end())
        }
        AgentCommand::Man => {
            let page = command_line::page(Cli::command());
            answer(String::from_utf8_lossy(&page).trim_end())
        }
    }
}

/// The configuration of a node.
fn read_config(root: &Root, dialect: &Dialect) -> anyhow::Result<Config> {
    let path = root.path(config::PATH);
    let told = || path.display().to_string();
    let about = fs::metadata(&path).with_context(|| match path.try_exists() {
        Ok(false) => format!("{}: no configuration; cloud-init writes it", told()),
        _ => told(),
    })?;
    // Anything else may have no end.
    anyhow::ensure!(about.is_file(), "{}: not a regular file", told());
    let text = fs::read_to_string(&path).with_context(told)?;
    Config::parse_for(&text, dialect).with_context(told)
}

fn uninstall(root: &Root, yes: bool) -> Result<(), Failure> {
    let leftovers = match yes {
        false => uninstall::leftovers(root),
        true => runtime()?.block_on(async {
            let units = Units::of(root).await.map_err(anyhow::Error::from)?;
            let gone = uninstall::uninstall(root, &units).await;
            gone.map_err(|refused| match refused {
                UninstallError::Operates(_) => Failure::Unsafe(refused.into()),
                UninstallError::State(unusable) => unusable.into(),
                UninstallError::Unit(_) | UninstallError::Io { .. } => {
                    Failure::Failed(refused.into())
                }
            })
        })?,
    };
    let listed: Vec<String> = leftovers.iter().map(ToString::to_string).collect();
    if listed.is_empty() {
        return answer("pbx-agent is not installed on this node");
    }
    let told = match yes {
        true => "removed:",
        false => "to be removed with `pbx-agent uninstall --yes`; k3s and its cluster stay:",
    };
    answer(&format!("{told}\n{}", listed.join("\n")))
}

/// What changes a node, or reads its secrets, needs its root (CMD-8). A directory in a node's place is its owner's.
fn needs_root(command: &str, root: &Root) -> Result<(), Failure> {
    match root.is_system_root() && !rustix::process::geteuid().is_root() {
        true => Err(Failure::Failed(anyhow!(
            "`{command}` needs root; run it with sudo"
        ))),
        false => Ok(()),
    }
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.context("cannot start the async runtime")
}

/// Standard output holds answers only.
fn answer(text: &str) -> Result<(), Failure> {
    command_line::print(format!("{text}\n").as_bytes())
        .map_err(|error| Failure::Failed(anyhow!("{}", command_line::StdoutError(&error))))
}

/// Logs go to stderr. systemd's journal has its own time, so only a terminal is told one.
fn log(filter: &str, format: LogFormat) -> Result<(), Failure> {
    // What the Kubernetes API does not answer is told by whoever has asked, once.
    let all = format!("kube_client=off,{filter}");
    let filter = command_line::log_filter(&all).map_err(|error| {
        let why = format!("invalid --log {filter:?}: {error}; use a level such as info");
        Failure::Usage(anyhow!(why))
    })?;
    let log = tracing_subscriber::fmt()
        // It would panic where nobody can be told.
        .log_internal_errors(false)
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_target(false);
    match (format, io::stderr().is_terminal()) {
        (LogFormat::Json, _) => log.json().init(),
        (LogFormat::Text, true) => log.init(),
        (LogFormat::Text, false) => log.without_time().with_ansi(false).init(),
    }
    Ok(())
}
