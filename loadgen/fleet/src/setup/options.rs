//! The options of a live run or a portal check.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::step_commands::StepCommands;
use agent_drive::client::ClientOptions;

use crate::plan::credentials::{TokenCommand, TokenSource};
use crate::targets::external::adapter::ControlSource;
use crate::targets::external::clusters::RunClusters;
use crate::worker::Program;

/// The options of a live run that are not part of its scenario.
#[derive(Debug, Clone)]
pub struct Options {
    /// The portal to run against; none for the embedded one.
    pub portal: Option<ExternalPortal>,
    /// Whether the user confirmed that they own a target on another machine.
    pub owns_target: bool,
    /// How long to wait for the portal's first response before the run starts.
    pub reach_within: Duration,
    /// The version of each binary, for the result.
    pub versions: BTreeMap<String, String>,
    /// The commit that the binary was built from, for the result.
    pub commit: Option<String>,
    /// How to start worker processes. With `None`, the fleet always runs in this process.
    pub shards: Option<Sharding>,
    pub step_commands: StepCommands,
}

/// How a fleet is split into processes.
#[derive(Debug, Clone)]
pub struct Sharding {
    /// The number of shards. With `None`, it is derived from the number of connections.
    pub count: Option<u64>,
    /// The binary to run as a worker.
    pub program: Program,
}

/// A portal or Manager that the run does not start itself.
#[derive(Debug, Clone)]
pub struct ExternalPortal {
    /// The base URL.
    pub url: String,
    /// Whether the target is a Manager, which serves check-in agents.
    pub is_manager: bool,
    /// A file with the API key for the Manager.
    pub api_key: Option<PathBuf>,
    /// Tokens to enroll with.
    pub tokens: Option<TokenSource>,
    /// The running token command, if any. Canceling the run during preflight stops it.
    pub token_command: TokenCommand,
    /// A directory of stored identities. Existing ones are reused, and new ones are saved there.
    pub identities: Option<PathBuf>,
    /// A file with the public keys that its releases are signed with.
    pub release_key: Option<PathBuf>,
}

/// How to reach and control an external target.
#[derive(Debug, Clone, Default)]
pub struct ExternalOptions {
    /// Headers, certificates, proxy, source addresses and dialect.
    pub client: ClientOptions,
    /// The adapter that changes the target's state.
    pub control: Option<ControlSource>,
    /// Headers for an HTTP adapter: `Name: value`, or `@FILE`.
    pub control_headers: Vec<String>,
    /// Whether the run may change clusters, releases and sites that are not the lab's.
    pub overwrite: bool,
    /// Receives the clusters that the run creates.
    pub clusters: RunClusters,
}
