//! What can be written on the command line; every option is also an environment variable.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use command_line::LogFormat;
use mock_portal::agent_api::Profile;
use mock_portal::control_api::LabToken;
use mock_portal::journal::Match;
use protocol::hash::Sha256Hex;
use protocol::id::{ClusterId, NodeName};

/// A control plane to test agents against: strict to the byte, and it says why.
#[derive(Debug, Parser)]
#[command(name = "mock-portal", version, after_help = EXAMPLES)]
pub(super) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
    /// What to log to stderr: a level, or target=level,…
    #[arg(
        long,
        global = true,
        value_name = "FILTER",
        default_value = "info",
        env = "MOCK_PORTAL_LOG"
    )]
    pub log: String,
    /// How to log.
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
  mock-portal token --cluster c1 --node n1 --count 3  three tokens to enroll with
  mock-portal journal --follow                        what agents ask, and why it is refused
  mock-portal keys make test-keys                     a release key and TLS files
  mock-portal fault add down refuse --lasts 30s       half a minute without a portal
  mock-portal openapi agent > agent.json              what agents may ask, in OpenAPI 3.1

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
    /// Make or show keys for tests.
    #[command(subcommand)]
    Keys(Keys),
    /// Order enrollment tokens from a running portal; prints them as JSON lines.
    Token(Token),
    /// Have things go wrong at a running portal, and end it.
    #[command(subcommand, after_help = FAULT_EXAMPLES)]
    Fault(FaultCommand),
    /// Print what each profile does, with the fault rules that it begins with.
    Profiles,
    /// Print what agents asked of a running portal, a line a request, or verify it.
    Journal(Journal),
    /// Print the description of an API in OpenAPI 3.1.
    Openapi(Openapi),
    /// Print what a shell needs to complete commands and options.
    Completions(Completions),
    /// Print the manual page, or write one for each command into a folder.
    Man(ManPages),
}

/// Options of `completions`.
#[derive(Debug, Args)]
#[command(after_help = COMPLETIONS_EXAMPLES)]
pub(super) struct Completions {
    /// Which shell.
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
    /// Where the pages go, one for each command; without, the main one goes to stdout.
    #[arg(value_name = "DIR")]
    pub folder: Option<PathBuf>,
}

const MAN_EXAMPLES: &str = "\
Examples:
  mock-portal man | man -l -
  mock-portal man ~/.local/share/man/man1";

/// Options that `serve` and `proxy` share.
#[derive(Debug, Args)]
pub(super) struct Listening {
    /// Where agents connect; port 0 picks a free one.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:8470", value_parser = address,
          env = "MOCK_PORTAL_LISTEN")]
    pub listen: SocketAddr,
    /// Where the control API listens; an address that is not loopback needs --lab-token.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:8471", value_parser = address,
          env = "MOCK_PORTAL_LAB")]
    pub lab: SocketAddr,
    /// Ask every control call for `Authorization: Bearer TOKEN`. Better given by its variable: other users see arguments.
    #[arg(
        long,
        value_name = "TOKEN",
        env = "MOCK_PORTAL_LAB_TOKEN",
        hide_env_values = true
    )]
    pub lab_token: Option<LabToken>,
    /// TLS for agents: PEM files of a certificate chain and its key, or `self-signed` for one made for this run.
    #[arg(long, value_name = "CERT,KEY|self-signed", env = "MOCK_PORTAL_TLS")]
    pub tls: Option<Tls>,
    /// How the portal treats its agents; `mock-portal profiles` tells what each does.
    #[arg(long, value_name = "NAME", default_value = "strict", value_parser = profiles(), env = "MOCK_PORTAL_PROFILE")]
    pub profile: Profile,
    /// Leave out what the profile would leave to chance.
    #[arg(long, env = "MOCK_PORTAL_NO_CHANCE")]
    pub no_chance: bool,
    /// Names that this portal chooses otherwise (headers, base path, members of a problem): a TOML file.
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
    #[command(flatten)]
    pub listening: Listening,
    /// Seed for the random choices of fault rules.
    #[arg(long, value_name = "N", default_value_t = 1, env = "MOCK_PORTAL_SEED")]
    pub seed: u64,
    /// Header to add to upstream requests, or @FILE with one header per line. Repeatable.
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
    /// PEM file with a client certificate for the upstream.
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
    pub listening: Listening,
    /// Keep what the portal knows in this file, and begin with what is in it. It holds secrets in clear (mode 0600).
    ///
    /// Clusters, agents and their keys, documents, operations, releases, the clock, seen signatures and the release key
    /// outlive the portal, even a kill; journal, counters and fault rules do not, nor what a Manager knows of sites, mail and
    /// API keys. One portal at a time owns the file. With --tls self-signed the certificate is another one after a restart:
    /// name one with --tls CERT,KEY.
    #[arg(long, value_name = "FILE", env = "MOCK_PORTAL_DATA")]
    pub data: Option<PathBuf>,
    /// With --data: KiB of changes after which the whole memory is written down in their place. Less starts sooner and
    /// writes more.
    #[arg(long, value_name = "KIB", default_value_t = 32 * 1024, requires = "data", env = "MOCK_PORTAL_DATA_CHECKPOINT")]
    pub data_checkpoint: u64,
    /// How many requests the journal keeps; the oldest make room, and are counted.
    #[arg(long, value_name = "ENTRIES", default_value_t = 10_000, env = "MOCK_PORTAL_JOURNAL",
          value_parser = clap::value_parser!(u32).range(1..))]
    pub journal: u32,
    /// Make IDs, tokens and the release key the same in every run (with --data, in every first start). For tests only:
    /// whoever knows the seed knows them.
    #[arg(
        long,
        value_name = "N",
        allow_negative_numbers = true,
        env = "MOCK_PORTAL_SEED"
    )]
    pub seed: Option<u64>,
    /// The private key that signs releases, as `keys make` writes it; otherwise the data file's, or one made for this run.
    #[arg(long, value_name = "FILE", env = "MOCK_PORTAL_RELEASE_KEY")]
    pub release_key: Option<PathBuf>,
}

const SERVE_EXAMPLES: &str = "\
Examples:
  mock-portal serve --tls self-signed
  mock-portal serve --listen 127.0.0.1:0 --lab 127.0.0.1:0 --seed 7 > ready.json &
  MOCK_PORTAL_LAB_TOKEN=correct-horse mock-portal serve --lab 0.0.0.0:8471
  mock-portal serve --data portal.data       goes on where it was, whatever ended it

With lab set to the ready line's lab_url:
  curl -s $lab                               all control calls, with their bodies
  curl -s $lab/tokens --json '{\"cluster_id\": \"c1\", \"node_name\": \"n1\"}'
  curl -s \"$lab/journal?code=refused&limit=5\"   what was refused, and why
  curl -s -X POST $lab/reset                 forget all but keys and addresses";

/// The profiles as words of the command line, each with what it means.
fn profiles() -> impl TypedValueParser<Value = Profile> {
    let words = Profile::ALL
        .iter()
        .map(|it| PossibleValue::new(it.word()).help(it.help()));
    PossibleValuesParser::new(words).try_map(|word| {
        let profile = Profile::ALL.iter().find(|it| it.word() == word);
        profile.copied().ok_or("no profile")
    })
}

/// Where the certificate comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Tls {
    /// Made for this run.
    SelfSigned,
    /// From files.
    Files {
        /// The chain, PEM, the server's own certificate first.
        chain: PathBuf,
        /// Its private key, PEM.
        key: PathBuf,
    },
}

impl FromStr for Tls {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(',') {
            None if text == "self-signed" => Ok(Self::SelfSigned),
            Some((chain, key)) if !chain.is_empty() && !key.is_empty() => Ok(Self::Files {
                chain: chain.into(),
                key: key.into(),
            }),
            _ => Err(
                "expected CERT,KEY (two PEM files, separated by a comma) or self-signed".to_owned(),
            ),
        }
    }
}

fn address(text: &str) -> Result<SocketAddr, String> {
    let text = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.to_owned(),
    };
    text.parse()
        .map_err(|_| "expected an IP address and a port, as 127.0.0.1:8470 or [::1]:0".to_owned())
}

/// Commands of `keys`.
#[derive(Debug, Subcommand)]
pub(super) enum Keys {
    /// Write a release key and TLS files into a folder; files that are there already are left alone and refused.
    ///
    /// release.key (secret: for `serve --release-key`), release.json (its public half, for agents), ca.pem (for
    /// agents), tls-cert.pem and tls-key.pem (for `serve --tls`).
    Make {
        /// The folder; made when it is not there.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
    /// Show the ID and the public half of a release key.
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
    /// Which API: the agents' side, or the control API.
    #[arg(value_enum, value_name = "API", env = "MOCK_PORTAL_OPENAPI")]
    pub api: ApiName,
    /// The names that the portal chooses otherwise, as `serve --dialect` takes them; for `agent` only.
    #[arg(long, value_name = "FILE", env = "MOCK_PORTAL_DIALECT")]
    pub dialect: Option<PathBuf>,
}

const OPENAPI_EXAMPLES: &str = "\
Examples:
  mock-portal openapi agent > agent.json
  mock-portal openapi lab | jq '.paths | keys'
  curl -s \"$lab/openapi.json?api=agent\"     the same from a running portal";

/// [`mock_portal::openapi::Api`] as a word of the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum ApiName {
    /// What agents ask of the portal.
    Agent,
    /// The control API.
    Lab,
}

/// Options of `journal`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, after_help = JOURNAL_EXAMPLES)]
pub(super) struct Journal {
    #[command(subcommand)]
    pub command: Option<JournalCommand>,
    #[command(flatten)]
    pub lab: Lab,
    #[command(flatten)]
    pub matching: Match,
    /// The newest so many.
    #[arg(long, value_name = "N", default_value_t = 100, env = "MOCK_PORTAL_JOURNAL_LIMIT",
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub limit: u32,
    /// Go on with those that come, until Ctrl-C.
    #[arg(long, env = "MOCK_PORTAL_JOURNAL_FOLLOW")]
    pub follow: bool,
    /// A JSON object a line, as the control API shows an entry.
    #[arg(long, env = "MOCK_PORTAL_JOURNAL_JSON")]
    pub json: bool,
}

const JOURNAL_EXAMPLES: &str = "\
Examples:
  mock-portal journal --follow --code refused
  mock-portal journal --node n1 --json | jq .explanation
  mock-portal journal verify --node n1 --endpoint rotate-key --exactly 1
  curl -s \"$lab/journal/export?format=har\" > journal.har     for browsers' tools";

/// Commands of `journal`.
#[derive(Debug, Subcommand)]
pub(super) enum JournalCommand {
    /// Say whether so many requests match; without a number, at least one.
    Verify(Verify),
}

/// Options of `journal verify`.
#[derive(Debug, Args)]
#[command(after_help = VERIFY_EXAMPLES)]
pub(super) struct Verify {
    #[command(flatten)]
    pub lab: Lab,
    #[command(flatten)]
    pub matching: Match,
    /// So many, not more and not fewer.
    #[arg(long, value_name = "N", conflicts_with_all = ["at_least", "at_most"], env = "MOCK_PORTAL_JOURNAL_EXACTLY")]
    pub exactly: Option<u64>,
    /// Not fewer.
    #[arg(long, value_name = "N", env = "MOCK_PORTAL_JOURNAL_AT_LEAST")]
    pub at_least: Option<u64>,
    /// Not more.
    #[arg(long, value_name = "N", env = "MOCK_PORTAL_JOURNAL_AT_MOST")]
    pub at_most: Option<u64>,
    /// Print the control API's answer, whatever it is.
    #[arg(long, env = "MOCK_PORTAL_JOURNAL_JSON")]
    pub json: bool,
}

const VERIFY_EXAMPLES: &str = "\
Examples:
  mock-portal journal verify --node n1 --endpoint rotate-key --exactly 1
  mock-portal journal verify --code bad_signature --at-most 0

Exit codes:
  0  it is so
  1  it is not so, or nobody can say; the requests that come nearest are printed
  2  wrong usage";

/// Where a running portal is asked.
#[derive(Debug, Args)]
pub(super) struct Lab {
    /// The control API of a running portal: the ready line's lab_url.
    #[arg(
        long,
        value_name = "URL",
        default_value = "http://127.0.0.1:8471/_lab/v1",
        env = "MOCK_PORTAL_LAB_URL"
    )]
    pub lab_url: String,
    /// The token that the control API asks for.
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
  mock-portal fault kinds                     everything that can go wrong, and how it is written
  mock-portal fault add down refuse --lasts 30s
  mock-portal fault add storm 'problem = { code = \"too_many_requests\", retry_after = \"30\" }' \\
      --when 'endpoint = \"sync\", share = 0.3'
  mock-portal fault list                      with how often each has struck
  mock-portal fault clear                     ends every storm";

/// Commands of `fault`.
#[derive(Debug, Subcommand)]
pub(super) enum FaultCommand {
    /// List the fault rules, with how often each has struck.
    List {
        #[command(flatten)]
        lab: Lab,
        /// As one JSON object.
        #[arg(long, env = "MOCK_PORTAL_JSON")]
        json: bool,
    },
    /// Bring a fault rule into force; one of the same name gives way to it.
    Add(AddFault),
    /// Take a fault rule back, or all of them.
    Clear {
        /// Its name or number; without, all.
        // It becomes a part of an address, where other signs would mean something.
        #[arg(value_name = "NAME", value_parser = scenario::fault::name)]
        name: Option<String>,
        #[command(flatten)]
        lab: Lab,
    },
    /// Print everything that can go wrong, and how it is written.
    Kinds,
}

/// Options of `fault add`.
#[derive(Debug, Args)]
pub(super) struct AddFault {
    /// What the rule is called.
    #[arg(value_name = "NAME")]
    pub name: String,
    /// What goes wrong: a word as `refuse`, or a key with its value as `reset = "before"`; see `fault kinds`.
    #[arg(value_name = "FAULT")]
    pub fault: String,
    /// Whom it strikes, as `endpoint = "sync", share = 0.3`. Default everybody.
    #[arg(
        long,
        value_name = "WHEN",
        default_value = "",
        hide_default_value = true
    )]
    pub when: String,
    /// How often it strikes each agent at most.
    #[arg(long, value_name = "N")]
    pub times: Option<u64>,
    /// How long it is in force, as 30s or 2m, or until_cleared.
    #[arg(long, value_name = "DURATION", default_value = "10m")]
    pub lasts: String,
    #[command(flatten)]
    pub lab: Lab,
}

/// Options of `token`.
#[derive(Debug, Args)]
pub(super) struct Token {
    #[command(flatten)]
    pub lab: Lab,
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
    /// How many tokens.
    #[arg(long, value_name = "N", env = "MOCK_PORTAL_COUNT")]
    pub count: Option<u32>,
    /// The number of the first of them, where others were made before.
    #[arg(long, value_name = "N", requires = "count", env = "MOCK_PORTAL_FIRST")]
    pub first: Option<u32>,
    /// How many of them go to one cluster.
    #[arg(long, value_name = "N", env = "MOCK_PORTAL_SERVERS_PER_CLUSTER")]
    pub servers_per_cluster: Option<u32>,
}
