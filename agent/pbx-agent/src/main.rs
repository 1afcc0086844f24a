//! The `pbx-agent` binary: arguments, wiring and exit codes (CMD-9). Its logic is in `agent-core`,
//! and its host access in `agent-node`.

mod build;
mod check;
mod cli;
mod monitoring;
mod run;
mod simulate;
mod snapshot;
mod status;

use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;

use agent_drive::files::Root;
use agent_node::config::{self, Config};
use agent_node::host::binaries::AgentBinaries;
use agent_node::host::slots;
use agent_node::host::systemd::Units;
use agent_node::state::StateError;
use agent_node::uninstall::{self, UninstallError};
use anyhow::{Context as _, anyhow};
use clap::CommandFactory as _;
use command_line::LogFormat;
use protocol::dialect::Dialect;
use protocol::text::{escape_controls_in_lines, mask_urls};
use tracing_subscriber::prelude::*;

use cli::{AgentCommand, Cli, Command};

/// A failed command, by exit code.
enum Failure {
    /// Exit code 1.
    Failed(anyhow::Error),
    /// Exit code 2.
    Usage(anyhow::Error),
    /// Exit code 3.
    Unsafe(anyhow::Error),
    /// Exit code 4.
    Idle(anyhow::Error),
    /// Exit code 5.
    TimedOut(anyhow::Error),
    /// Exit code 6.
    Rejected(anyhow::Error),
}

const FAILED: u8 = 1;
const USAGE: u8 = 2;
const UNSAFE: u8 = 3;
const IDLE: u8 = 4;
const TIMED_OUT: u8 = 5;
const REJECTED: u8 = 6;

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

impl From<StateError> for Failure {
    fn from(error: StateError) -> Self {
        match error {
            StateError::AnotherRuns { .. } => Self::Unsafe(error.into()),
            StateError::NotAllowed { .. } | StateError::Io { .. } => Self::Failed(error.into()),
        }
    }
}

fn main() -> ExitCode {
    #[cfg(all(feature = "lab", debug_assertions))]
    build::choose_mutant();
    let cli: Cli = match command_line::parse(FAILED) {
        Ok(cli) => cli,
        Err(exit) => return exit,
    };
    let filter = match (&cli.log, &cli.command) {
        (Some(filter), _) => filter,
        (None, Command::Agent(_)) => "info",
        (None, Command::Simulate(_) | Command::Worker(_)) => fleet_cli::options::LOG,
    };
    let result = init_logging(filter, cli.log_format).and_then(|()| match cli.command {
        Command::Simulate(options) => Ok(simulate::simulate(*options, filter, cli.log_format)),
        Command::Worker(options) => Ok(simulate::run_worker(options)),
        Command::Agent(command) => {
            run_command(command, &Root::new(&cli.root)).map(|()| ExitCode::SUCCESS)
        }
    });
    let (error, exit) = match result {
        Ok(exit) => return exit,
        Err(Failure::Failed(error)) => (error, FAILED),
        Err(Failure::Usage(error)) => (error, USAGE),
        Err(Failure::Unsafe(error)) => (error, UNSAFE),
        Err(Failure::Idle(error)) => (error, IDLE),
        Err(Failure::TimedOut(error)) => (error, TIMED_OUT),
        Err(Failure::Rejected(error)) => (error, REJECTED),
    };
    // A failure to write to stderr cannot be reported.
    let _ = writeln!(
        io::stderr(),
        "pbx-agent: {}",
        escape_controls_in_lines(&mask_urls(&format!("{error:#}")))
    );
    ExitCode::from(exit)
}

fn run_command(command: AgentCommand, root: &Root) -> Result<(), Failure> {
    // Make new files private to their owner by default.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));

    match command {
        AgentCommand::Run {
            dialect,
            monitoring,
        } => {
            require_root("run", root)?;
            run::run(root, dialect.as_deref(), &monitoring)
        }
        AgentCommand::Check { dialect } => {
            require_root("check", root)?;
            let result =
                runtime()?.block_on(async { check::check_as_agent(root, dialect.as_deref()) });
            result.map_err(Failure::Unsafe)?;
            print_line("pbx-agent can start on this node")
        }
        AgentCommand::Status {
            wait,
            applied,
            healthy,
            timeout,
            text,
            json,
        } => {
            require_root("status", root)?;
            // A script that asks for JSON must get it even if PBX_AGENT_TEXT is set.
            let as_text = text && !json;
            if wait {
                let goal = if healthy {
                    status::Goal::Healthy
                } else if applied {
                    status::Goal::Applied
                } else {
                    status::Goal::Ready
                };
                status::wait(root, goal, timeout, as_text)
            } else {
                status::show(root, as_text)
            }
        }
        AgentCommand::Snapshot(command) => {
            require_root("snapshot", root)?;
            snapshot::run(root, command)
        }
        AgentCommand::Uninstall { yes } => {
            require_root("uninstall", root)?;
            uninstall(root, yes)
        }
        AgentCommand::Version { json: false } => print_line(&build::version_text()?),
        AgentCommand::Version { json: true } => print_line(&build::version_json()?.to_string()),
        AgentCommand::Rollback => {
            require_root("rollback", root)?;
            roll_back(root)
        }
        AgentCommand::Return => {
            require_root("return", root)?;
            return_to_previous_image(root)
        }
        AgentCommand::Completions { shell } => {
            let script = command_line::completions(shell, Cli::command());
            print_line(String::from_utf8_lossy(&script).trim_end())
        }
        AgentCommand::Man => {
            let page = command_line::page(Cli::command());
            print_line(String::from_utf8_lossy(&page).trim_end())
        }
    }
}

/// Reads the node's configuration file.
fn read_config(root: &Root, dialect: &Dialect) -> anyhow::Result<Config> {
    let path = root.path(config::PATH);
    let display_path = || path.display().to_string();
    let metadata = fs::metadata(&path).with_context(|| match path.try_exists() {
        Ok(false) => format!("{}: no configuration; cloud-init writes it", display_path()),
        _ => display_path(),
    })?;
    // A FIFO or device could be read forever.
    anyhow::ensure!(metadata.is_file(), "{}: not a regular file", display_path());
    let text = fs::read_to_string(&path).with_context(display_path)?;
    Config::parse(&text, dialect).with_context(display_path)
}

fn roll_back(root: &Root) -> Result<(), Failure> {
    let was_rolled_back = runtime()?.block_on(async {
        let units = Units::of(root).await.map_err(anyhow::Error::from)?;
        let rolled_back = AgentBinaries::of(root).roll_back(root, &units).await;
        rolled_back.map_err(anyhow::Error::from)
    })?;
    if was_rolled_back {
        tracing::warn!("the new pbx-agent did not sync in time; restored the previous version");
    } else {
        tracing::info!("no update is on trial; keeping the installed binary");
    }
    Ok(())
}

fn return_to_previous_image(root: &Root) -> Result<(), Failure> {
    let is_rebooting = runtime()?.block_on(async {
        // Before connecting to D-Bus, which does not run in emergency mode.
        if slots::reboot_if_uncommitted(root).await? {
            return Ok(true);
        }
        let units = Units::of(root).await.map_err(anyhow::Error::from)?;
        let is_rebooting = slots::handle_trial_deadline(root, &units).await;
        is_rebooting.map_err(anyhow::Error::from)
    })?;
    if !is_rebooting {
        tracing::info!("no upgrade is pending; keeping the running image");
    }
    Ok(())
}

fn uninstall(root: &Root, yes: bool) -> Result<(), Failure> {
    let leftovers = if yes {
        runtime()?.block_on(async {
            let units = Units::of(root).await.map_err(anyhow::Error::from)?;
            let removed = uninstall::uninstall(root, &units).await;
            removed.map_err(|uninstall_error| match uninstall_error {
                UninstallError::Operates(_) => Failure::Unsafe(uninstall_error.into()),
                UninstallError::State(error) => error.into(),
                UninstallError::Unit(_) | UninstallError::Io { .. } => {
                    Failure::Failed(uninstall_error.into())
                }
            })
        })?
    } else {
        uninstall::leftovers(root)
    };
    let paths: Vec<String> = leftovers.iter().map(ToString::to_string).collect();
    if paths.is_empty() {
        return print_line("pbx-agent is not installed on this node");
    }
    let heading = if yes {
        "removed:"
    } else {
        "to be removed with `pbx-agent uninstall --yes`; k3s and its cluster stay:"
    };
    print_line(&format!("{heading}\n{}", paths.join("\n")))
}

/// Commands that change a node or read its secrets require root (CMD-8). With `--root DIR`, file
/// permissions apply instead.
fn require_root(command: &str, root: &Root) -> Result<(), Failure> {
    if root.is_system_root() && !rustix::process::geteuid().is_root() {
        Err(Failure::Failed(anyhow!(
            "`{command}` needs root; run it with sudo"
        )))
    } else {
        Ok(())
    }
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.context("cannot start the async runtime")
}

/// Prints a command's result. Nothing else goes to standard output.
fn print_line(text: &str) -> Result<(), Failure> {
    command_line::print(format!("{text}\n").as_bytes())
        .map_err(|error| Failure::Failed(anyhow!("{}", command_line::StdoutError(&error))))
}

/// Sets up logging to stderr. Text logs have timestamps only on a terminal, because systemd's
/// journal adds its own.
fn init_logging(filter: &str, format: LogFormat) -> Result<(), Failure> {
    // Callers log Kubernetes API errors and rejected certificates, so silence the libraries'
    // duplicates.
    let directives = format!("kube_client=off,rustls_platform_verifier=off,{filter}");
    let filter = command_line::log_filter(&directives).map_err(|error| {
        let message = format!("invalid --log {filter:?}: {error}; use a level such as info");
        Failure::Usage(anyhow!(message))
    })?;
    let subscriber = tracing_subscriber::registry().with(filter);
    let lines = tracing_subscriber::fmt::layer()
        // Reporting an internal error would panic if stderr is closed.
        .log_internal_errors(false)
        .with_writer(io::stderr)
        .with_target(false);
    match (format, io::stderr().is_terminal()) {
        (LogFormat::Json, _) => subscriber.with(lines.json()).init(),
        (LogFormat::Text, true) => subscriber.with(lines).init(),
        (LogFormat::Text, false) => subscriber
            .with(lines.without_time().with_ansi(false))
            .init(),
    }
    Ok(())
}
