//! The command-line options of a run. Each is also available as an environment variable.
//!
//! Each heading of `--help` has a module. A heading has several structs if commands take different
//! parts of it, and each struct says which commands it is for.

pub(crate) mod connection;
pub mod heading;
pub(crate) mod live;
pub(crate) mod output;
pub(crate) mod processes;
pub(crate) mod scenario;
mod step_command;
pub(crate) mod target;

use std::time::Duration;

use clap::builder::FalseyValueParser;
use clap::{Args, ValueEnum};
use fleet::setup::options::{Options, Sharding};
use fleet::setup::step_commands::StepCommands;
use fleet::worker::Program;

pub use self::connection::{ClientArgs, ConnectionArgs};
pub use self::live::LiveArgs;
pub use self::output::OutputArgs;
pub use self::processes::PreflightArgs;
pub use self::scenario::{DeclarationsArgs, PaceArgs, ScenarioArgs};
pub use self::target::{ControlArgs, DialectArgs, TargetArgs};

/// The argument that names a scenario.
pub const SCENARIO: &str = "scenario";

/// The default log filter. Agents' events are off, because they are counted instead, and so are the
/// Kubernetes client's, which repeat the errors that are reported anyway. The platform
/// verifier's warnings are on, because they are the only explanation if the system's trust store is
/// unreadable. So are those about skipped rows of a token file.
pub const LOG: &str =
    "error,agent_drive=off,kube_client=off,rustls_platform_verifier=warn,tokens=warn";

/// The exit codes, for a binary's help text.
pub const EXIT_CODES: &str = "Exit codes:
  0    all expectations passed
  1    an expectation failed
  2    usage or scenario error
  3    the generator was overloaded; nothing was evaluated
  4    a preflight check failed, or the portal never responded
  5    no data to evaluate, or part of the scenario was skipped
  6    an invariant was violated, request counters disagree, an identity is
       duplicated, or the portal violated the protocol
  130  interrupted; a partial report was written
If several apply, the precedence is 130, 2, 4, 6, 3, 1, 5.";

/// How long to wait for the portal's first response before the run starts.
const REACHABILITY_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of a run that starts `program` as its workers, and records this version and commit.
pub fn fleet_options(version: (&str, &str), commit: Option<&str>, program: Program) -> Options {
    Options {
        commit: commit.map(str::to_owned),
        shards: Some(Sharding {
            count: None,
            program,
        }),
        ..in_process_options(version)
    }
}

/// The options of a run that starts no workers, and records this version.
pub fn in_process_options((name, version): (&str, &str)) -> Options {
    Options {
        portal: None,
        owns_target: false,
        reach_within: REACHABILITY_TIMEOUT,
        versions: [(name.to_owned(), version.to_owned())].into(),
        commit: None,
        shards: None,
        step_commands: StepCommands::default(),
    }
}

/// Parses a flag's environment variable. `0`, `no`, `false`, `off` and the empty string are false,
/// and other values are true.
pub fn yes_or_no() -> FalseyValueParser {
    FalseyValueParser::new()
}

/// Options of a worker process.
#[derive(Debug, Args)]
pub struct WorkerOptions {
    /// The part to run.
    #[arg(value_enum)]
    pub part: WorkerPart,
}

/// The part of a run that a worker process executes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum WorkerPart {
    /// The agents of a shard.
    Agents,
    /// The portal of a shard.
    Portal,
}
