//! The command-line interface. Options can also be set through environment variables.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use command_line::LogFormat;
use mock_portal::control_api::LabToken;
use mock_portal::journal::Match;
use protocol::hash::Sha256Hex;
use protocol::id::{ClusterId, NodeName};
use scenario::fault::profile::Profile;

use super::node::NodeOptions;
use super::resources::{DocumentCommand, OperationCommand, ReleaseCommand};

/// A strict mock portal and Manager for testing agents, with fault injection.
#[derive(Debug, Parser)]
#[command(name = "mock-portal", version = env!("BUILD_VERSION"), after_help = EXAMPLES)]
pub(super) struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
    /// Log filter: a level, or target=level,…
    #[arg(
        long,
        global = true,
        value_name = "FILTER",
        default_value = "info",
        env = "MOCK_PORTAL_LOG"
    )]
    pub log: String,
    /// Log format.
    #[arg(
        long,
        global = true,
        value_enum,
        default_value_t,
        env = "MOCK_PORTAL_LOG_FORMAT"
    )]
    pub log_format: LogFormat,
}

const EXAMPLES: &str = "\
Examples:
  mock-portal serve                                   agents on 127.0.0.1:8470, control API on :8471
  mock-portal serve --listen 127.0.0.1:0 --tls self-signed
  mock-portal node node1                              try the real pbx-agent against a running portal
  mock-portal token --cluster c1 --node n1 --count 3  create three enrollment tokens
  mock-portal document set c1 document.json           set a cluster's desired state
  mock-portal journal --follow                        watch requests and rejections
  mock-portal keys make test-keys                     a release key and TLS files
  mock-portal fault add down refuse --lasts 30s       inject a 30 s outage
  mock-portal openapi agent > agent.json              export the agent API

Exit codes:
  0  done
  1  failed
  2  wrong usage";

/// A command.
#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run the portal until SIGTERM or Ctrl-C. When it is ready it prints one JSON line on stdout.
    Serve(Serve),
    /// Forward agents to your own portal or Manager, and inject faults on the way.
    Proxy(Proxy),
    /// Prepare a directory in which the real pbx-agent runs without root, and serve its stand-ins
    /// until Ctrl-C.
    Node(NodeOptions),
    /// Create or inspect test keys.
    #[command(subcommand)]
    Keys(Keys),
    /// Create enrollment tokens in a running portal and print them as JSON Lines.
    Token(Token),
    /// Set or show a cluster's desired state in a running portal.
    #[command(subcommand)]
    Document(DocumentCommand),
    /// Queue or show an operation in a running portal.
    #[command(subcommand)]
    Operation(OperationCommand),
    /// Publish or list the releases of a running portal.
    #[command(subcommand)]
    Release(ReleaseCommand),
    /// Add, list or clear the fault rules of a running portal.
    #[command(subcommand, after_help = FAULT_EXAMPLES)]
    Fault(FaultCommand),
    /// Describe each profile and its initial fault rules.
    Profiles,
    /// Print or verify the requests that a running portal received.
    Journal(Journal),
    /// Print an OpenAPI 3.1 document.
    Openapi(Openapi),
    /// Print a shell completion script.
    Completions(Completions),
    /// Print the manual page, or write one per command into a directory.
    Man(ManPages),
}

/// Options of `completions`.
#[derive(Debug, Args)]
#[command(after_help = COMPLETIONS_EXAMPLES)]
pub(super) struct Completions {
    /// The shell.
    #[arg(value_enum)]
    pub shell: Shell,
}

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  mock-portal completions bash > ~/.local/share/bash-completion/completions/mock-portal
  mock-portal completions zsh > ~/.zfunc/_mock-portal
  mock-portal completions fish > ~/.config/fish/completions/mock-portal.fish";

/// Options of `man`.
#[derive(Debug, Args)]
#[command(after_help = MAN_EXAMPLES)]
pub(super) struct ManPages {
    /// Output directory [default: print the main page to stdout].
    #[arg(value_name = "DIR")]
    pub folder: Option<PathBuf>,
}

const MAN_EXAMPLES: &str = "\
Examples:
  mock-portal man | man -l -
  mock-portal man ~/.local/share/man/man1";

/// Options that `serve` and `proxy` share.
#[derive(Debug, Args)]
pub(super) struct ListenOptions {
    /// Address of the agent API; port 0 picks a free port.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:8470", value_parser = address,
          env = "MOCK_PORTAL_LISTEN")]
    pub listen: SocketAddr,
    /// Address of the control API; a non-loopback address needs --lab-token.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:8471", value_parser = address,
          env = "MOCK_PORTAL_LAB")]
    pub lab: SocketAddr,
    /// Require `Authorization: Bearer TOKEN` for control calls. Prefer the environment variable,
    /// since other users can see arguments.
    #[arg(
        long,
        value_name = "TOKEN",
        env = "MOCK_PORTAL_LAB_TOKEN",
        hide_env_values = true
    )]
    pub lab_token: Option<LabToken>,
    /// Serve agents over TLS, with a PEM certificate chain and key, or a new `self-signed`
    /// certificate.
    #[arg(long, value_name = "CERT,KEY|self-signed", env = "MOCK_PORTAL_TLS")]
    pub tls: Option<Tls>,
    /// Behaviour profile; see `mock-portal profiles`.
    #[arg(long, value_name = "NAME", default_value = "strict", value_parser = profiles(), env = "MOCK_PORTAL_PROFILE")]
    pub profile: Profile,
    /// Disable the profile's random faults.
    #[arg(long, env = "MOCK_PORTAL_NO_CHANCE")]
    pub no_chance: bool,
    /// TOML file that describes how the portal's wire format differs from the default
    /// (docs/dialect.md).
    #[arg(long, value_name = "FILE", env = "MOCK_PORTAL_DIALECT")]
    pub dialect: Option<PathBuf>,
}

/// Options of `proxy`.
#[derive(Debug, Args)]
#[command(after_help = PROXY_EXAMPLES)]
pub(super) struct Proxy {
    /// Base URL of the portal or Manager to forward to.
    #[arg(long, value_name = "URL", env = "MOCK_PORTAL_UPSTREAM")]
    pub upstream: String,
    /// Number of requests that the journal stores; older ones are evicted.
    #[arg(long, value_name = "ENTRIES", default_value_t = 10_000, env = "MOCK_PORTAL_JOURNAL",
          value_parser = clap::value_parser!(u32).range(1..))]
    pub journal: u32,
    #[command(flatten)]
    pub listening: ListenOptions,
    /// Seed for the random choices of fault rules.
    #[arg(long, value_name = "N", default_value_t = 1, env = "MOCK_PORTAL_SEED")]
    pub seed: u64,
    /// Header to add to requests on the agents' routes, or @FILE with one header per line.
    /// Repeatable.
    #[arg(
        long,
        value_name = "NAME: VALUE",
        env = "MOCK_PORTAL_HEADER",
        hide_env_values = true
    )]
    pub header: Vec<String>,
    /// PEM file with the upstream's CA or self-signed certificate.
    #[arg(long, value_name = "FILE", env = "MOCK_PORTAL_CA_FILE")]
    pub ca_file: Option<PathBuf>,
    /// PEM file with a client certificate for the agents' routes of the upstream.
    #[arg(long, value_name = "FILE", env = "MOCK_PORTAL_CLIENT_CERT")]
    pub client_cert: Option<PathBuf>,
    /// PEM file with the private key, if --client-cert does not contain it.
    #[arg(
        long,
        value_name = "FILE",
        requires = "client_cert",
        env = "MOCK_PORTAL_CLIENT_KEY"
    )]
    pub client_key: Option<PathBuf>,
}

const PROXY_EXAMPLES: &str = "\
Examples:
  mock-portal proxy --upstream https://staging.example --tls cert.pem,key.pem
  mock-portal fault add down refuse --lasts 30s    a 30 s outage for its agents";

/// Options of `serve`.
#[derive(Debug, Args)]
#[command(after_help = SERVE_EXAMPLES)]
pub(super) struct Serve {
    #[command(flatten)]
    pub listening: ListenOptions,
    /// Persist the portal's state in this file, which contains plaintext secrets (mode 0600).
    ///
    /// Clusters, agents, keys, documents, operations, releases, the clock, the replay cache and the
    /// release key survive restarts and crashes. The journal, counters, fault rules and Manager
    /// state do not. Only one portal can use the file at a time. For a stable certificate, use
    /// --tls CERT,KEY.
    #[arg(long, value_name = "FILE", env = "MOCK_PORTAL_DATA")]
    pub data: Option<PathBuf>,
    /// With --data, write a checkpoint after this many KiB of changes. Smaller values start faster
    /// and write more.
    #[arg(long, value_name = "KIB", default_value_t = 32 * 1024, requires = "data", env = "MOCK_PORTAL_DATA_CHECKPOINT")]
    pub data_checkpoint: u64,
    /// Number of requests that the journal stores; older ones are evicted.
    #[arg(long, value_name = "ENTRIES", default_value_t = 10_000, env = "MOCK_PORTAL_JOURNAL",
          value_parser = clap::value_parser!(u32).range(1..))]
    pub journal: u32,
    /// Seed for IDs, tokens and the release key (with --data, at the first start only). For tests
    /// only: the seed reveals them.
    #[arg(
        long,
        value_name = "N",
        allow_negative_numbers = true,
        env = "MOCK_PORTAL_SEED"
    )]
    pub seed: Option<u64>,
    /// Private release key from `keys make` or `pbx-release keygen`
    /// [default: the data file's, or a new one].
    #[arg(
        long,
        visible_alias = "signing-key",
        value_name = "FILE",
        env = "MOCK_PORTAL_RELEASE_KEY"
    )]
    pub release_key: Option<PathBuf>,
}

const SERVE_EXAMPLES: &str = "\
Examples:
  mock-portal serve --tls self-signed
  mock-portal serve --listen 127.0.0.1:0 --lab 127.0.0.1:0 --seed 7 > ready.json &
  MOCK_PORTAL_LAB_TOKEN=correct-horse mock-portal serve --lab 0.0.0.0:8471
  mock-portal serve --data portal.data       keep state across restarts

With lab set to the ready line's lab_url:
  curl -s $lab                               all control calls, with their bodies
  curl -s $lab/tokens --json '{\"cluster_id\": \"c1\", \"node_name\": \"n1\"}'
  curl -s \"$lab/journal?code=refused&limit=5\"   list rejected requests
  curl -s -X POST $lab/reset                 clear the state";

/// Returns a parser for profile names, with help text for each.
fn profiles() -> impl TypedValueParser<Value = Profile> {
    let values = Profile::ALL
        .iter()
        .map(|it| PossibleValue::new(it.word()).help(it.help()));
    PossibleValuesParser::new(values).try_map(|name| {
        let profile = Profile::ALL.iter().find(|it| it.word() == name);
        profile.copied().ok_or("unknown profile")
    })
}

/// The source of the TLS certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Tls {
    /// Generated at startup.
    SelfSigned,
    Files {
        /// The PEM certificate chain, leaf first.
        chain: PathBuf,
        /// The PEM private key.
        key: PathBuf,
    },
}

#[derive(Debug, thiserror::Error)]
#[error("expected CERT,KEY (two PEM files, separated by a comma) or self-signed")]
pub(super) struct InvalidTls;

impl FromStr for Tls {
    type Err = InvalidTls;

    fn from_str(text: &str) -> Result<Self, InvalidTls> {
        match text.split_once(',') {
            None if text == "self-signed" => Ok(Self::SelfSigned),
            Some((chain, key)) if !chain.is_empty() && !key.is_empty() => Ok(Self::Files {
                chain: chain.into(),
                key: key.into(),
            }),
            _ => Err(InvalidTls),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("expected an IP address and a port, such as 127.0.0.1:8470 or [::1]:0")]
struct InvalidAddress;

fn address(text: &str) -> Result<SocketAddr, InvalidAddress> {
    let text = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.to_owned(),
    };
    text.parse().map_err(|_| InvalidAddress)
}

/// Commands of `keys`.
#[derive(Debug, Subcommand)]
pub(super) enum Keys {
    /// Write a release key and TLS files into a directory, without overwriting any.
    ///
    /// The files are release.key (secret, for `serve --signing-key`), release.json and ca.pem (for
    /// agents), and tls-cert.pem and tls-key.pem (for `serve --tls`).
    Make {
        /// The directory; created if missing.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
    /// Print the ID and public key of a release key.
    Show {
        /// The file, as `keys make` writes it.
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

/// Options of `openapi`.
#[derive(Debug, Args)]
#[command(after_help = OPENAPI_EXAMPLES)]
pub(super) struct Openapi {
    /// The API to describe.
    #[arg(value_enum, value_name = "API", env = "MOCK_PORTAL_OPENAPI")]
    pub api: ApiName,
    /// Dialect file, as for `serve --dialect`; applies to `agent` only.
    #[arg(long, value_name = "FILE", env = "MOCK_PORTAL_DIALECT")]
    pub dialect: Option<PathBuf>,
}

const OPENAPI_EXAMPLES: &str = "\
Examples:
  mock-portal openapi agent > agent.json
  mock-portal openapi lab | jq '.paths | keys'
  curl -s \"$lab/openapi.json?api=agent\"     the same from a running portal";

/// The API to describe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum ApiName {
    /// The agent API.
    Agent,
    /// The control API.
    Lab,
    /// The calls of a control adapter for `loadgen --control`.
    Adapter,
}

/// Options of `journal`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, after_help = JOURNAL_EXAMPLES)]
pub(super) struct Journal {
    #[command(subcommand)]
    pub command: Option<JournalCommand>,
    #[command(flatten)]
    pub lab: LabOptions,
    #[command(flatten)]
    pub matching: Match,
    /// Number of most recent entries to print.
    #[arg(long, value_name = "N", default_value_t = 100, env = "MOCK_PORTAL_JOURNAL_LIMIT",
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub limit: u32,
    /// Keep printing new entries until Ctrl-C.
    #[arg(long, env = "MOCK_PORTAL_JOURNAL_FOLLOW")]
    pub follow: bool,
    /// Print one JSON object per entry.
    #[arg(long, env = "MOCK_PORTAL_JOURNAL_JSON")]
    pub json: bool,
}

const JOURNAL_EXAMPLES: &str = "\
Examples:
  mock-portal journal --follow --code refused
  mock-portal journal --node n1 --json | jq .explanation
  mock-portal journal verify --node n1 --endpoint rotate-key --exactly 1
  curl -s \"$lab/journal/export?format=har\" > journal.har     export as HAR";

/// Commands of `journal`.
#[derive(Debug, Subcommand)]
pub(super) enum JournalCommand {
    /// Check the number of matching requests [default: at least one].
    Verify(Verify),
}

/// Options of `journal verify`.
#[derive(Debug, Args)]
#[command(after_help = VERIFY_EXAMPLES)]
pub(super) struct Verify {
    #[command(flatten)]
    pub lab: LabOptions,
    #[command(flatten)]
    pub matching: Match,
    /// The exact number of matches.
    #[arg(long, value_name = "N", conflicts_with_all = ["at_least", "at_most"], env = "MOCK_PORTAL_JOURNAL_EXACTLY")]
    pub exactly: Option<u64>,
    /// The minimum number of matches.
    #[arg(long, value_name = "N", env = "MOCK_PORTAL_JOURNAL_AT_LEAST")]
    pub at_least: Option<u64>,
    /// The maximum number of matches.
    #[arg(long, value_name = "N", env = "MOCK_PORTAL_JOURNAL_AT_MOST")]
    pub at_most: Option<u64>,
    /// Print the control API's JSON response.
    #[arg(long, env = "MOCK_PORTAL_JOURNAL_JSON")]
    pub json: bool,
}

const VERIFY_EXAMPLES: &str = "\
Examples:
  mock-portal journal verify --node n1 --endpoint rotate-key --exactly 1
  mock-portal journal verify --code bad_signature --at-most 0

Exit codes:
  0  the count matches
  1  it does not, or entries were evicted; the nearest matches are printed
  2  wrong usage";

/// Options for connecting to a running portal's control API.
#[derive(Debug, Args)]
pub(super) struct LabOptions {
    /// The control API of a running portal: the ready line's lab_url, with or without /_lab/v1.
    #[arg(
        long,
        visible_alias = "control",
        value_name = "URL",
        default_value = "http://127.0.0.1:8471/_lab/v1",
        env = "MOCK_PORTAL_LAB_URL"
    )]
    pub lab_url: String,
    /// The control API's token.
    #[arg(
        long,
        value_name = "TOKEN",
        env = "MOCK_PORTAL_LAB_TOKEN",
        hide_env_values = true
    )]
    pub lab_token: Option<LabToken>,
}

const FAULT_EXAMPLES: &str = "\
Examples:
  mock-portal fault kinds                     print the fault reference
  mock-portal fault add down refuse --lasts 30s
  mock-portal fault add too-old 426 --when endpoint=sync,share=30%
  mock-portal fault add skew clock=5m
  mock-portal fault add storm problem.code=429,problem.retry_after=30s
  mock-portal fault list                      show rules and injection counts
  mock-portal fault clear                     remove all rules";

/// Commands of `fault`.
#[derive(Debug, Subcommand)]
pub(super) enum FaultCommand {
    /// List the fault rules and their injection counts.
    List {
        #[command(flatten)]
        lab: LabOptions,
        /// Print JSON.
        #[arg(long, env = "MOCK_PORTAL_JSON")]
        json: bool,
    },
    /// Add a fault rule, replacing any with the same name.
    Add(AddFault),
    /// Remove one fault rule, or all.
    #[command(visible_alias = "remove")]
    Clear {
        /// The rule's name or number [default: all rules].
        // The name becomes part of a URL, so special characters are rejected.
        #[arg(value_name = "NAME", value_parser = scenario::fault::name)]
        name: Option<String>,
        #[command(flatten)]
        lab: LabOptions,
    },
    /// Print the fault reference.
    Kinds,
}

/// Options of `fault add`.
#[derive(Debug, Args)]
pub(super) struct AddFault {
    /// The rule's name.
    #[arg(value_name = "NAME")]
    pub name: String,
    /// The fault, such as `503`, `refuse`, `delay=2s`, `clock=5m` or `reset=before`; see
    /// `fault kinds`.
    #[arg(value_name = "FAULT[=VALUE]")]
    pub fault: String,
    /// Further words, as in `delay 2s`. They only get an error that shows the working form.
    #[arg(hide = true)]
    pub surplus: Vec<String>,
    /// Affected requests, such as `endpoint=sync,share=30%`. Repeatable [default: all].
    #[arg(long, value_name = "WHEN")]
    pub when: Vec<String>,
    /// Maximum number of injections per agent.
    #[arg(long, value_name = "N")]
    pub times: Option<u64>,
    /// Duration, such as 30s or 2m, or until_cleared.
    #[arg(
        long,
        visible_alias = "duration",
        value_name = "DURATION",
        default_value = "10m"
    )]
    pub lasts: String,
    #[command(flatten)]
    pub lab: LabOptions,
}

/// Options of `token`.
#[derive(Debug, Args)]
pub(super) struct Token {
    #[command(flatten)]
    pub lab: LabOptions,
    /// The cluster; with --servers-per-cluster the clusters are ID-1, ID-2 …
    #[arg(long, value_name = "ID", env = "MOCK_PORTAL_CLUSTER")]
    pub cluster: ClusterId,
    /// The node; with --count the nodes are NAME-1, NAME-2 …
    #[arg(long, value_name = "NAME", env = "MOCK_PORTAL_NODE")]
    pub node: NodeName,
    /// Bind the token to this server; otherwise to the one that uses it first.
    #[arg(long, value_name = "N", env = "MOCK_PORTAL_SERVER_ID")]
    pub server_id: Option<u64>,
    /// Bind the token to this boot image; otherwise any is accepted.
    #[arg(long, value_name = "SHA256", env = "MOCK_PORTAL_BOOT_IMAGE")]
    pub boot_image: Option<Sha256Hex>,
    /// Seconds until the token expires.
    #[arg(long, value_name = "SECONDS", env = "MOCK_PORTAL_EXPIRES_IN")]
    pub expires_in: Option<u64>,
    /// Number of tokens.
    #[arg(long, value_name = "N", env = "MOCK_PORTAL_COUNT")]
    pub count: Option<u32>,
    /// First node number, for creating tokens in batches.
    #[arg(long, value_name = "N", requires = "count", env = "MOCK_PORTAL_FIRST")]
    pub first: Option<u32>,
    /// Number of nodes per cluster.
    #[arg(long, value_name = "N", env = "MOCK_PORTAL_SERVERS_PER_CLUSTER")]
    pub servers_per_cluster: Option<u32>,
}
