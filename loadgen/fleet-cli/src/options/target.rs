//! The options under "Your portal or Manager".

use std::path::PathBuf;

use clap::Args;
use fleet::plan::credentials::{TokenCommand, TokenSource};
use fleet::setup::options::ExternalPortal;
use fleet::targets::external::adapter::ControlSource;

use super::heading::{self, EndHeading as _};
use super::yes_or_no;

/// For live runs.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::TARGET, end_heading())]
pub struct TargetArgs {
    /// Base URL of an external portal [default: start a mock portal]. Faults are injected between
    /// the agents and the portal; steps that change its state need --control.
    #[arg(long, value_name = "URL", group = "target", env = "LOADGEN_PORTAL")]
    pub portal: Option<String>,
    /// Base URL of an external Manager for check-in scenarios, such as http://192.168.1.10:3000.
    #[arg(long, value_name = "URL", group = "target", env = "LOADGEN_MANAGER")]
    pub manager: Option<String>,
    /// File with the Manager's API key. A Manager on this machine needs none.
    #[arg(
        long,
        value_name = "FILE",
        requires = "manager",
        env = "LOADGEN_API_KEY_FILE"
    )]
    pub api_key_file: Option<PathBuf>,
    /// Enrollment tokens: JSON Lines, a JSON array or CSV, from a file, cmd:COMMAND or a URL. A
    /// command gets no stdin or terminal and is stopped with the run.
    #[arg(
        long,
        value_name = "FILE|cmd:…|http:…",
        requires = "portal",
        env = "LOADGEN_TOKENS",
        hide_env_values = true
    )]
    pub tokens: Option<TokenSource>,
    /// Directory that stores agent identities for reuse. An agent with a stored identity needs no
    /// token and ignores the seed. The files contain private keys.
    #[arg(
        long,
        value_name = "DIR",
        requires = "portal",
        env = "LOADGEN_IDENTITIES"
    )]
    pub identities: Option<PathBuf>,
    /// Public keys that sign the portal's releases: one or two base64 lines, a PEM or DER file, or
    /// a mock portal's ready line. Without them, agents reject every document.
    #[arg(
        long,
        value_name = "FILE",
        requires = "portal",
        env = "LOADGEN_RELEASE_KEY"
    )]
    pub release_key: Option<PathBuf>,
    /// Confirm that you may load-test a target that is not on this machine.
    #[arg(
        long,
        requires = "target",
        env = "LOADGEN_I_OWN_THIS_TARGET",
        value_parser = yes_or_no()
    )]
    pub i_own_this_target: bool,
}

impl TargetArgs {
    pub(crate) fn is_external(&self) -> bool {
        self.portal.is_some() || self.manager.is_some()
    }

    /// Returns `None` if the run starts its own mock portal.
    pub(crate) fn into_portal(self, token_command: TokenCommand) -> Option<ExternalPortal> {
        let is_manager = self.manager.is_some();
        self.portal.or(self.manager).map(|url| ExternalPortal {
            url,
            is_manager,
            api_key: self.api_key_file,
            tokens: self.tokens,
            token_command,
            identities: self.identities,
            release_key: self.release_key,
        })
    }
}

/// For every command that contacts a portal.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::TARGET, end_heading())]
pub struct ControlArgs {
    /// Adapter that changes the portal's state: a URL such as a mock portal's
    /// http://127.0.0.1:8471, or cmd:COMMAND. It creates tokens, sets documents, queues operations,
    /// publishes releases and revokes agents. Without it, such steps are skipped.
    #[arg(
        long,
        value_name = "URL|cmd:…",
        requires = "target",
        env = "LOADGEN_CONTROL",
        hide_env_values = true
    )]
    pub control: Option<ControlSource>,
    /// Header for requests to --control, or @FILE with one header per line, reread when it changes.
    /// Repeatable.
    #[arg(
        long,
        value_name = "NAME: VALUE",
        requires = "control",
        env = "LOADGEN_CONTROL_HEADER",
        hide_env_values = true
    )]
    pub control_header: Vec<String>,
    /// Let --control replace documents, releases and sites that the lab did not write, and use
    /// clusters that have other servers.
    #[arg(long, requires = "control", env = "LOADGEN_OVERWRITE", value_parser = yes_or_no())]
    pub overwrite: bool,
}

/// For every command that contacts a portal.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::TARGET, end_heading())]
pub struct DialectArgs {
    /// TOML file that describes how the portal's wire format differs from the default
    /// (docs/dialect.md).
    #[arg(long, value_name = "FILE", env = "LOADGEN_DIALECT")]
    pub dialect: Option<PathBuf>,
}
