//! The kinds of live run, and the differences in how they start and report their progress.

use std::path::Path;

use fleet::live::capacity::{Event, Plan, Settings};
use fleet::live::distributed::{PreparedShard, Start, prepare_independent_shard};
use fleet::live::run::{PreparedRun, Run};
use fleet::plan::NotStarted;
use fleet::setup::options::{ExternalOptions, Options};
use protocol::time::Timestamp;
use results::run::REQUESTS_FILE;
use results::snapshot::Snapshot;
use results::traffic::Gauge;
use results::{Micros, ProgressPeriod, ShardId, grouped};
use scenario::Scenario;

use crate::output::{one_line, print_diagnostic};

const RUN_PROGRESS_SECONDS: u64 = 5;
const SEARCH_PROGRESS_SECONDS: u64 = 30;

/// The kind of a live run.
#[derive(Debug, Clone, Copy)]
pub enum Mode {
    /// The whole scenario.
    Whole {
        /// Whether to stop once the run can no longer pass.
        abort_on_failure: bool,
    },
    /// One shard of the scenario, from an agreed start time.
    Shard(ShardId, Timestamp),
    /// A capacity search.
    Capacity(Settings),
}

/// A run that is ready to start.
pub(crate) enum Ready {
    Whole(PreparedRun),
    Shard(PreparedShard, Timestamp),
}
pub type Preparer =
    Box<dyn FnOnce(Scenario, Options, &ExternalOptions) -> Result<PreparedRun, NotStarted> + Send>;

impl Mode {
    /// Prepares the run, and prints its preflight lines.
    pub(crate) fn prepare(
        self,
        preparer: Preparer,
        scenario: Scenario,
        options: Options,
        external: &ExternalOptions,
    ) -> Result<Ready, NotStarted> {
        let (ready, extra_lines) = match self {
            Self::Whole { abort_on_failure } => {
                let prepared = preparer(scenario, options, external)?;
                let prepared = if abort_on_failure {
                    prepared.abort_on_failure()
                } else {
                    prepared
                };
                (Ready::Whole(prepared), Vec::new())
            }
            Self::Shard(id, at) => {
                let prepared = prepare_independent_shard(scenario, options, external, id)?;
                (
                    Ready::Shard(prepared, at),
                    vec![format!("shard {id} starts at {at}")],
                )
            }
            Self::Capacity(settings) => {
                let (plan, scenario, lines) = Plan::for_scenario(scenario, settings)
                    .map_err(|it| NotStarted::Usage(vec![it.to_string()]))?;
                (
                    Ready::Whole(preparer(scenario, options, external)?.search(plan, print_event)),
                    lines,
                )
            }
        };
        let preflight = match &ready {
            Ready::Whole(prepared) => prepared.preflight_messages(),
            Ready::Shard(prepared, _) => prepared.preflight(),
        };
        preflight
            .iter()
            .chain(&extra_lines)
            .for_each(|line| print_diagnostic(line));
        Ok(ready)
    }

    /// The time between two progress lines.
    pub(crate) fn line_interval(self) -> Micros {
        match self {
            Self::Whole { .. } | Self::Shard(..) => Micros::from_seconds(RUN_PROGRESS_SECONDS),
            Self::Capacity(_) => Micros::from_seconds(SEARCH_PROGRESS_SECONDS),
        }
    }

    /// Says that the run can only end as OVERLOADED, and how to end it now.
    pub(crate) fn overload_notice(self, reason: &str) -> String {
        let notice = format!("this run can only end as OVERLOADED, because {reason}");
        if let Self::Whole {
            abort_on_failure: true,
        } = self
        {
            notice
        } else {
            format!(
                "{notice}; press Ctrl-C, or pass --abort-on-failure to stop such a run automatically"
            )
        }
    }

    pub(crate) fn progress_line(self, snapshot: &Snapshot, period: &ProgressPeriod) -> String {
        if !matches!(self, Self::Capacity(_)) {
            return period.line(snapshot);
        }
        let count = |states: &[Gauge]| grouped(states.iter().map(|it| snapshot.gauges[*it]).sum());
        let warning = period
            .generator()
            .warning()
            .map_or_else(String::new, |warning| format!("{warning} | "));
        format!(
            "  {warning}{}: {} healthy, {} enrolling, {} failing",
            snapshot.at.format_whole_seconds(),
            count(&[Gauge::Healthy]),
            count(&[Gauge::Enrolling]),
            count(&[Gauge::BackingOff, Gauge::ToldToWait, Gauge::Idle]),
        )
    }
}

impl Ready {
    /// Makes the run write `requests.csv` into its result directory.
    pub(crate) fn write_requests_into(&mut self, directory: &Path) {
        let path = directory.join(REQUESTS_FILE);
        match self {
            Self::Whole(prepared) => prepared.write_requests_to(path),
            Self::Shard(prepared, _) => prepared.write_requests_to(path),
        }
    }

    pub(crate) fn start(self) -> Result<Run, NotStarted> {
        match self {
            Self::Whole(prepared) => prepared.start(),
            Self::Shard(prepared, at) => prepared.start(Start { at, peers: None }),
        }
    }
}

fn print_event(event: Event<'_>) {
    print_diagnostic(&one_line(&event.to_string()));
}
