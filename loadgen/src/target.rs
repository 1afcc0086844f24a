//! The target options that `conformance` and `probe` share.

use std::path::PathBuf;

use clap::Args;
use fleet::plan::credentials::{TokenCommand, TokenSource};
use fleet::setup::options::{ExternalOptions, ExternalPortal, Options};
use fleet_cli::options::heading::{self, EndHeading as _};
use fleet_cli::options::{
    ConnectionArgs, ControlArgs, DeclarationsArgs, DialectArgs, PreflightArgs, in_process_options,
    yes_or_no,
};

use crate::version::VERSION;

#[derive(Debug, Args)]
#[command(next_help_heading = heading::TARGET, end_heading())]
pub(crate) struct PortalArgs {
    /// Base URL of the portal.
    #[arg(long, value_name = "URL", group = "target", env = "LOADGEN_PORTAL")]
    pub(crate) portal: Option<String>,
    /// 80 unused enrollment tokens, in the formats of `run` [default: create them with --control].
    #[arg(
        long,
        value_name = "FILE|cmd:…|http:…",
        env = "LOADGEN_TOKENS",
        hide_env_values = true
    )]
    tokens: Option<TokenSource>,
    /// Public keys that sign the portal's releases: one or two base64 lines, a PEM or DER file, or
    /// a mock portal's ready line.
    #[arg(long, value_name = "FILE", env = "LOADGEN_RELEASE_KEY")]
    release_key: Option<PathBuf>,
    /// Confirm that you may test a portal that is not on this machine.
    #[arg(long, env = "LOADGEN_I_OWN_THIS_TARGET", value_parser = yes_or_no())]
    i_own_this_target: bool,
}

/// The options that these commands share with a live run.
#[derive(Debug, Args)]
pub(crate) struct SharedArgs {
    #[command(flatten)]
    control: ControlArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(flatten)]
    dialect: DialectArgs,
    #[command(flatten)]
    pub(crate) declarations: DeclarationsArgs,
    #[command(flatten)]
    preflight: PreflightArgs,
}

impl PortalArgs {
    pub(crate) fn into_options(
        self,
        shared: SharedArgs,
        token_command: TokenCommand,
    ) -> (Options, ExternalOptions) {
        let portal = self.portal.map(|url| ExternalPortal {
            url,
            is_manager: false,
            api_key: None,
            tokens: self.tokens,
            token_command,
            identities: None,
            release_key: self.release_key,
        });
        let options = Options {
            portal,
            owns_target: self.i_own_this_target,
            ..in_process_options(VERSION)
        };
        let (name, version) = VERSION;
        let user_agent = format!("{name}/{version}");
        let external = shared
            .connection
            .into_options(shared.control, shared.dialect, user_agent);
        (options, external)
    }
}
