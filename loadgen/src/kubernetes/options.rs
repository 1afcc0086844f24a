//! The options of `loadgen kubernetes`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use fleet_cli::options::{EXIT_CODES, LiveArgs, heading, yes_or_no};
use fleet_kubernetes::{JobOptions, Limits, thousandths};
use results::SHARDS_MAX;

use crate::capacity::{self, SearchArgs};
use crate::observe::ObserveCommand as _;
use crate::version::VERSION_WITH_BUILD;

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen kubernetes run large-fleet --shards 8 --image IMAGE \\
    --portal https://portal.example --tokens tokens.jsonl --i-own-this-target
  loadgen kubernetes capacity large-fleet --shards 8 --image IMAGE --start 20000 \\
    --portal https://portal.example --tokens tokens.jsonl --i-own-this-target
  loadgen kubernetes run steady --shards 2 --image IMAGE --name test --print \\
    | kubectl create -f -
  loadgen kubernetes collect test";

const KUBERNETES: &str = "Kubernetes";

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Create an Indexed Job, print the verdict of all its shards, and delete it.
    #[command(after_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"))]
    Run(Box<RunCommand>),
    /// Find the largest fleet that a portal serves, with the load spread over the pods of an
    /// Indexed Job.
    #[command(after_help = format!("{EXAMPLES}\n\n{}", capacity::EXIT_CODES))]
    Capacity(Box<CapacityCommand>),
    /// Wait for an existing run and print its verdict, without deleting it.
    #[command(after_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"))]
    Collect(CollectOptions),
}

#[derive(Debug, Args)]
pub(super) struct RunCommand {
    #[command(flatten)]
    pub(super) common: RunOptions,
    /// Stop as soon as the run can no longer pass.
    #[arg(long, env = "LOADGEN_ABORT_ON_FAILURE", value_parser = yes_or_no(), help_heading = heading::SCENARIO)]
    pub(super) abort_on_failure: bool,
}

#[derive(Debug, Args)]
#[command(mut_args = capacity::adapt_option)]
pub(super) struct CapacityCommand {
    #[command(flatten)]
    pub(super) common: RunOptions,
    #[command(flatten)]
    pub(super) search: SearchArgs,
}

#[derive(Debug, Args)]
#[command(
    mut_arg("shards", |option| option
        .required(true)
        .value_parser(clap::value_parser!(u64).range(1..=SHARDS_MAX))
        .help("Number of pods. Clusters are never split. Without --portal, each pod gets its own mock portal")),
    mut_arg("requests", |option| option.hide(true)),
    mut_arg("identities", |option| option.hide(true)),
    mut_arg("source_address", |option| option.hide(true)),
    reject_observe("the pods do not read the target's metrics; use the cluster's own monitoring, or `loadgen run --shard`")
)]
pub(super) struct RunOptions {
    #[command(flatten)]
    pub(super) live: LiveArgs,
    #[command(flatten)]
    pub(super) job: JobArgs,
    /// Print the objects as YAML for `kubectl create` instead of creating them. They contain tokens
    /// and credentials.
    #[arg(long, help_heading = KUBERNETES)]
    pub(super) print: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Debug, Args)]
pub(super) struct JobArgs {
    /// Container image with this version of loadgen; see the project's Containerfile.
    #[arg(long, value_name = "IMAGE", env = "LOADGEN_IMAGE", help_heading = KUBERNETES)]
    image: String,
    /// Secret for pulling the image. Repeatable.
    #[arg(long, value_name = "NAME", env = "LOADGEN_IMAGE_PULL_SECRET", help_heading = KUBERNETES)]
    image_pull_secret: Vec<String>,
    /// Name of the Job [default: the scenario's, with a random suffix].
    #[arg(long, value_name = "NAME", value_parser = name, env = "LOADGEN_NAME", help_heading = KUBERNETES)]
    name: Option<String>,
    /// CPU request of each pod.
    #[arg(long, value_name = "QUANTITY", default_value = "1", value_parser = quantity, env = "LOADGEN_CPU", help_heading = KUBERNETES)]
    cpu: String,
    /// Memory request of each pod [default: estimated from its agents].
    #[arg(long, value_name = "QUANTITY", value_parser = quantity, env = "LOADGEN_MEMORY", help_heading = KUBERNETES)]
    memory: Option<String>,
    /// CPU limit of each pod, for namespaces that require one. Throttling makes requests late
    /// [default: none].
    #[arg(long, value_name = "QUANTITY", value_parser = quantity, env = "LOADGEN_CPU_LIMIT", help_heading = KUBERNETES)]
    cpu_limit: Option<String>,
    /// Memory limit of each pod [default: none].
    #[arg(long, value_name = "QUANTITY", value_parser = quantity, env = "LOADGEN_MEMORY_LIMIT", help_heading = KUBERNETES)]
    memory_limit: Option<String>,
    /// Labels that a pod's node must have, separated by commas.
    #[arg(long, value_name = "KEY=VALUE", value_parser = label, value_delimiter = ',', env = "LOADGEN_NODE_SELECTOR", help_heading = KUBERNETES)]
    node_selector: Vec<(String, String)>,
    /// How long the pods may take to be scheduled and ready.
    #[arg(long, value_name = "D", default_value = "5m", value_parser = timeout, env = "LOADGEN_START_TIMEOUT", help_heading = KUBERNETES)]
    start_timeout: Duration,
}

impl JobArgs {
    pub(super) fn limits(&self) -> Limits {
        let mut limits = Limits::default();
        limits.cpu.clone_from(&self.cpu_limit);
        limits.memory.clone_from(&self.memory_limit);
        limits
    }

    pub(super) fn into_options(self, default_name: impl FnOnce() -> String) -> JobOptions {
        JobOptions {
            name: self.name.unwrap_or_else(default_name),
            version: VERSION_WITH_BUILD.to_owned(),
            image: self.image,
            pull_secrets: self.image_pull_secret,
            cpu: self.cpu,
            memory: self.memory,
            node_selector: self.node_selector.into_iter().collect(),
            start_timeout: self.start_timeout,
        }
    }
}

#[derive(Debug, Args)]
pub(super) struct ClusterArgs {
    /// Context in the kubeconfig, which KUBECONFIG names as for kubectl [default: the current one].
    #[arg(long, value_name = "NAME", env = "LOADGEN_CONTEXT", help_heading = KUBERNETES)]
    pub(super) context: Option<String>,
    /// Namespace [default: the context's].
    #[arg(long, short, value_name = "NAME", value_parser = namespace, env = "LOADGEN_NAMESPACE", help_heading = KUBERNETES)]
    pub(super) namespace: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct CollectOptions {
    /// Name of the run's Job.
    #[arg(value_parser = name)]
    pub(super) name: String,
    /// Directory for the results [default: a new one under loadgen-results].
    #[arg(long, value_name = "DIR", env = "LOADGEN_OUT")]
    pub(super) out: Option<PathBuf>,
    /// Print a JSON object with verdict, exit_code, reason and result.
    #[arg(long, env = "LOADGEN_JSON", value_parser = yes_or_no())]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PodOptions {
    /// Name of the run's Job.
    pub(super) run: String,
    /// Index of the shard.
    #[arg(long, env = "JOB_COMPLETION_INDEX")]
    pub(super) index: usize,
    /// Name of this pod.
    #[arg(long, env = "POD_NAME")]
    pub(super) pod: String,
}

const DNS_LABEL_LENGTH_MAX: usize = 63;
/// This leaves room for the index and the suffix in a pod's name.
const JOB_NAME_LENGTH_MAX: usize = 52;

#[derive(Debug, thiserror::Error)]
#[error("expected at most {length_max} lowercase letters, digits and inner hyphens")]
struct InvalidLabel {
    length_max: usize,
}

fn dns_label(text: &str, length_max: usize) -> Result<String, InvalidLabel> {
    let has_valid_characters = text
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    if has_valid_characters
        && (1..=length_max).contains(&text.len())
        && text.trim_matches('-') == text
    {
        Ok(text.to_owned())
    } else {
        Err(InvalidLabel { length_max })
    }
}

fn name(text: &str) -> Result<String, InvalidLabel> {
    dns_label(text, JOB_NAME_LENGTH_MAX)
}

fn namespace(text: &str) -> Result<String, InvalidLabel> {
    dns_label(text, DNS_LABEL_LENGTH_MAX)
}

fn quantity(text: &str) -> Result<String, &'static str> {
    let quantity = thousandths(text).map(|_| text.to_owned());
    quantity.ok_or("expected a Kubernetes quantity, such as 2, 500m or 4Gi")
}

fn label(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

fn timeout(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(1)..=Duration::from_hours(24);
    Some(scenario::read_duration(text)?)
        .filter(|timeout| allowed.contains(timeout))
        .ok_or("expected 1s to 24h")
}
