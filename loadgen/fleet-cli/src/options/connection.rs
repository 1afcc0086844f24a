//! The options under "Connection".

use std::net::IpAddr;
use std::path::PathBuf;

use agent_drive::client::ClientOptions;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use fleet::setup::options::ExternalOptions;
use protocol::client::HttpClient;

use super::heading::{self, EndHeading as _};
use super::target::{ControlArgs, DialectArgs};

/// For every command that contacts a portal.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::CONNECTION, end_heading())]
pub struct ConnectionArgs {
    /// Header for every agent request, or @FILE with one header per line, reread when it changes.
    /// Repeatable. In a run, {request_id} or {traceparent} in a value gives each request an ID, and
    /// the report lists the failed and slowest ones.
    #[arg(
        long,
        value_name = "NAME: VALUE",
        requires = "target",
        env = "LOADGEN_HEADER",
        hide_env_values = true
    )]
    pub header: Vec<String>,
    /// User-Agent of agent requests. The default is this program's name and version.
    #[arg(
        long,
        value_name = "TEXT",
        requires = "target",
        env = "LOADGEN_USER_AGENT"
    )]
    pub user_agent: Option<String>,
    /// PEM file with CA or self-signed certificates to trust in addition to the system's.
    #[arg(
        long,
        value_name = "FILE",
        requires = "target",
        env = "LOADGEN_CA_FILE"
    )]
    pub ca_file: Option<PathBuf>,
    /// PEM file with a client certificate that all agents present.
    #[arg(
        long,
        value_name = "FILE",
        requires = "target",
        env = "LOADGEN_CLIENT_CERT"
    )]
    pub client_cert: Option<PathBuf>,
    /// PEM file with the private key, if --client-cert does not contain it.
    #[arg(
        long,
        value_name = "FILE",
        requires = "client_cert",
        env = "LOADGEN_CLIENT_KEY"
    )]
    pub client_key: Option<PathBuf>,
    /// HTTP CONNECT proxy for an https target.
    #[arg(
        long,
        value_name = "URL",
        requires = "target",
        env = "LOADGEN_PROXY",
        hide_env_values = true
    )]
    pub proxy: Option<String>,
    /// Local addresses to connect from, separated by commas. Agents are spread over them.
    #[arg(
        long,
        value_name = "IP",
        requires = "target",
        env = "LOADGEN_SOURCE_ADDRESS",
        value_delimiter = ','
    )]
    pub source_address: Vec<IpAddr>,
}

impl ConnectionArgs {
    /// Converts the arguments for the `fleet` crate.
    pub fn into_options(
        self,
        control: ControlArgs,
        dialect: DialectArgs,
        default_user_agent: String,
    ) -> ExternalOptions {
        ExternalOptions {
            client: ClientOptions {
                headers: self.header,
                user_agent: Some(self.user_agent.unwrap_or(default_user_agent)),
                ca_file: self.ca_file,
                client_cert: self.client_cert,
                client_key: self.client_key,
                proxy: self.proxy,
                source_addresses: self.source_address,
                dialect: dialect.dialect,
            },
            control: control.control,
            control_headers: control.control_header,
            overwrite: control.overwrite,
            ..ExternalOptions::default()
        }
    }
}

/// For the commands with [`PaceArgs`](super::scenario::PaceArgs). Unlike [`ConnectionArgs`], it
/// changes the scenario, and needs no external target.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = heading::CONNECTION, end_heading())]
pub struct ClientArgs {
    /// HTTP client of the simulated agents. `go` behaves like Go's default client: HTTP/2 if the
    /// server offers it, gzip, and no TLS resumption. It replaces each population's `client`, and
    /// has no effect in virtual time or on agent processes.
    #[arg(long, value_name = "NAME", env = "LOADGEN_CLIENT", value_parser = client_parser())]
    pub client: Option<HttpClient>,
}

pub(crate) fn client_parser() -> impl TypedValueParser<Value = HttpClient> {
    PossibleValuesParser::new(HttpClient::ALL.iter().map(HttpClient::as_str))
        .try_map(|name| name.parse::<HttpClient>())
}
