//! The options of a live run, and the requests that a user can make while it runs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use agent_drive::client::ClientOptions;
use record::agents::AgentQuery;

use crate::plan::credentials::{TokenCommand, TokenSource};
use crate::target::external::adapter::ControlSource;
use crate::worker::Program;

/// What a run is given beside its scenario.
#[derive(Debug, Clone)]
pub struct Options {
    /// The portal to run against; none for the embedded one.
    pub portal: Option<ForeignPortal>,
    /// Whether the user confirmed that they own a target on another machine.
    pub owns_target: bool,
    /// How long the portal may take to answer at all before the run starts.
    pub reach_within: Duration,
    /// Versions by program, for the result.
    pub versions: BTreeMap<String, String>,
    /// The commit that the program was built from, for the result.
    pub commit: Option<String>,
    /// How processes are started that the fleet can be split into; none if it is never split.
    pub shards: Option<Sharding>,
}

/// How a fleet is split into processes.
#[derive(Debug, Clone)]
pub struct Sharding {
    /// Into how many; without, as the connections need.
    pub count: Option<u64>,
    /// What they are.
    pub program: Program,
}

/// A portal that somebody else runs.
#[derive(Debug, Clone)]
pub struct ForeignPortal {
    /// Its base URL.
    pub url: String,
    /// Whether it is a Manager, whose agents check in.
    pub is_manager: bool,
    /// A file with the key that these show.
    pub api_key: Option<PathBuf>,
    /// Tokens to enroll with.
    pub tokens: Option<TokenSource>,
    /// The running token command, if any. Canceling the run during preflight stops it.
    pub token_command: TokenCommand,
    /// A folder of identities: those in it are taken up again, those that are new are put there.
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
}

/// How a run is ended from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interrupt {
    /// It is not.
    No,
    /// Calls under way may end; then it reports.
    Gently,
    /// It reports at once.
    AtOnce,
}

/// A request from the dashboard or console to a run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Wanted {
    /// Single agents that its snapshots are to show.
    pub agents: Option<AgentQuery>,
    /// Whether arrivals are to be held: agents that have arrived go on.
    pub held: bool,
}
