//! The options of `--observe`.

use clap::builder::Resettable;
use clap::{Arg, ArgGroup, Args, Command};
use fleet::live::{ObserveOptions, Observer};
use fleet_cli::Usage;
use fleet_cli::options::TargetArgs;
use scenario::Scenario;

const HEADING: &str = "The target's metrics";
/// The options that can name another machine.
const REMOTE: &str = "remote";

#[derive(Debug, Args)]
pub(crate) struct ObserveArgs {
    /// Read Prometheus metrics from this URL every 2 s, and draw the process's CPU, memory and open
    /// files in the report. Only a scenario's `metric` expectations make them count in the verdict.
    /// Repeatable.
    #[arg(long, value_name = "URL", env = "LOADGEN_OBSERVE", help_heading = HEADING, hide_env_values = true)]
    observe: Vec<String>,
    /// Another metric to draw, such as db_connections or 'http_requests_total{code="503"}'.
    /// Counters are drawn as rates. Repeatable.
    #[arg(long, value_name = "SERIES", requires = "observe", env = "LOADGEN_OBSERVE_SERIES", help_heading = HEADING)]
    observe_series: Vec<String>,
    /// Header for requests to every --observe URL, or @FILE with one header per line. Repeatable.
    #[arg(long, value_name = "NAME: VALUE", requires = "observe", env = "LOADGEN_OBSERVE_HEADER", help_heading = HEADING, hide_env_values = true)]
    pub observe_header: Vec<String>,
}

impl ObserveArgs {
    pub(crate) fn observer(&self, target: &TargetArgs) -> Result<Observer, Usage> {
        let options = ObserveOptions {
            urls: &self.observe,
            series: &self.observe_series,
            headers: &self.observe_header,
            owns_target: target.i_own_this_target,
        };
        Observer::new(options).map_err(|error| Usage(error.to_string()))
    }
}

/// Records whether the scenario's `metric` expectations get reads. A shard cannot know that,
/// because one other shard with `--observe` is enough.
pub(crate) fn mark_observed(scenario: &mut Scenario, is_observing: bool, is_shard: bool) {
    scenario.spec.is_observed = is_observing || is_shard;
    if is_shard && !is_observing && !scenario.expected_metrics().is_empty() {
        fleet_cli::output::print_diagnostic(
            "note: the `metric` expectations are judged only if one other shard has --observe",
        );
    }
}

/// Adapts a command's derived options to `--observe`.
pub(crate) trait ObserveCommand {
    /// Lets `--i-own-this-target` confirm an observed URL in a run without `--portal`.
    fn confirm_observed_urls(self) -> Self;
    /// Makes `--observe` an error that gives this reason.
    fn reject_observe(self, reason: &'static str) -> Self;
}

impl ObserveCommand for Command {
    fn confirm_observed_urls(self) -> Self {
        let remote = ArgGroup::new(REMOTE).args(["portal", "manager", "observe"]);
        self.group(remote.multiple(true))
            .mut_args(|option| match option.get_id().as_str() {
                "i_own_this_target" => option.requires(Resettable::Reset).requires(REMOTE),
                _ => option,
            })
    }

    fn reject_observe(self, reason: &'static str) -> Self {
        let option = Arg::new("observe")
            .long("observe")
            .value_name("URL")
            .hide(true)
            // This also keeps the URL out of the error.
            .hide_env_values(true)
            .value_parser(move |_: &str| Err::<String, _>(reason));
        self.arg(option)
    }
}
