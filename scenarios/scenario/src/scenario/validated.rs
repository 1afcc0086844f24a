//! The validated scenario, and what a run needs to know about it.

mod cross_checks;
mod duration;
pub(crate) mod overrides;
mod parse;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use results::population::{Protocol, ViolationRule};
use results::run::Capability;
use results::{Micros, Window};

pub(super) use self::overrides::{AGENTS, DURATION, SEED, from_option, report_option};
use super::run_spec::RunSpec;
use super::written_times::WrittenTimes;
use crate::checks::invariants::InvariantSet;
use crate::checks::response_checks::ResponseCheck;
use crate::coverage::skip::overruns::Overrun;
use crate::coverage::skip::processes::Processes;
use crate::expect::expectation::{Expectation, Expected};
use crate::fault::rule::Injection;
use crate::format::form::leaf::Positive;
use crate::format::form::time::Relative;
use crate::format::form::{FromToml as _, table};
use crate::format::parameters::errors::LabelUses;
use crate::format::parameters::schema::with_parameters;
use crate::format::raw;
use crate::format::short_forms::schema::with_short_forms;
use crate::scenario::search_scope::SearchScope;
use crate::setup::node::Cost;
use crate::setup::population::Population;
use crate::setup::portal::PortalSpec;
use crate::setup::share::Share;
use crate::timeline::entry::{Action, TimelineEntry};

/// A fully validated scenario.
#[derive(Debug, Clone, PartialEq)]
pub struct Scenario {
    pub name: String,
    /// A one-sentence description, which may be empty.
    pub about: String,
    /// Seed for the random number generator.
    pub seed: u64,
    pub duration: Duration,
    /// The initial period that is excluded from evaluation, except for counts and fleet statistics.
    /// Shorter than `duration`.
    pub warm_up: Duration,
    /// At least one population.
    pub populations: Vec<Population>,
    /// Settings of the embedded portal.
    pub portal: PortalSpec,
    /// The steps, sorted by time.
    pub timeline: Vec<TimelineEntry>,
    /// At least one expectation.
    pub expect: Vec<Expectation>,
    pub checks: Vec<ResponseCheck>,
    /// The response headers for `requests.csv`, in lower case.
    pub record_headers: Vec<String>,
    /// The invariants that a run must check.
    pub referees: InvariantSet,
    /// Set from the command line, never from the file.
    pub processes: Processes,
    /// The value of each relative time in the file.
    pub resolved_times: BTreeMap<Relative, Duration>,
    /// The longest time by which a `repeat.until` counts back from the end.
    pub(crate) final_pause: Option<Duration>,
    /// Capabilities that an external target may lack without preventing a PASS.
    pub optional: BTreeSet<Capability>,
    /// Whether `optional` lists `observe`, which is no [`Capability`] of a target.
    pub(crate) is_observe_optional: bool,
    /// Whether `optional` lists `enrollment`.
    pub is_enrollment_optional: bool,
    /// Limits on the generator's own performance.
    pub generator: GeneratorLimits,
    /// The source text with its short forms expanded and its secrets redacted, for storing in a
    /// result. It parses to the same scenario, apart from the secrets.
    pub text: String,
    /// The value of each parameter, for the result. [`Self::with_parameters`] sets them; `text` has
    /// them filled in.
    pub parameters: BTreeMap<String, String>,
    /// See [`Details::written_load`](results::Details::written_load).
    pub written_load: BTreeMap<String, String>,
    /// Set by [`Self::for_capacity`].
    pub search_scope: Option<SearchScope>,
    pub(crate) parameter_labels: Option<LabelUses>,
    /// The options with which the text was read.
    pub spec: RunSpec,
    /// The smallest `tempo` in the file, if `--tempo` is larger.
    pub(crate) slowed_from: Option<f64>,
    /// The parts that do not fit into `--duration`; see [`Self::parse_for_target`].
    pub(crate) overruns: Vec<Overrun>,
    pub(crate) written_times: WrittenTimes,
    /// The names of the faults that were added by hand, in that order. Their steps are part of
    /// `text`.
    pub added_faults: Vec<String>,
}

table! {
    /// Limits on how far `loadgen` itself may fall behind its schedule. Exceeding a limit makes the
    /// verdict OVERLOADED.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct GeneratorLimits {
        /// 99 % of the requests must start within this time of their scheduled start. Default
        /// 100ms.
        lateness_p99_at_most: Duration as Positive, or(Self::default().lateness_p99_at_most);
        /// The share of the scheduled requests that `loadgen` may leave unsent. Default 0.001.
        dropped_share_at_most: Share as Share, or(Self::default().dropped_share_at_most);
    }
}

/// The named scenario gives a capacity search nothing to evaluate.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0}: no expectation applies to every fleet size; add `latency`, `share`, `count`, `retries`, `sync_deficit` or \
     `staleness` for syncs, without `from` and `to`"
)]
pub struct NoScalableExpectation(pub(crate) String);

impl Default for GeneratorLimits {
    fn default() -> Self {
        GeneratorLimits {
            lateness_p99_at_most: Duration::from_millis(100),
            dropped_share_at_most: Share::new(0.001).unwrap_or(Share::NONE),
        }
    }
}

/// The JSON Schema of a scenario file, for editors.
pub fn schema() -> Value {
    let mut schema = with_parameters(with_short_forms(raw::Scenario::schema()));
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    schema["title"] = "Scenario".into();
    schema
}

impl Scenario {
    /// A human-readable description of each step of the timeline.
    pub fn step_texts(&self) -> Vec<String> {
        self.timeline
            .iter()
            .map(|step| step.text_in(&self.populations))
            .collect()
    }

    /// The total number of agents.
    pub fn agents(&self) -> u64 {
        self.populations
            .iter()
            .map(|population| population.count)
            .sum()
    }

    /// The tempo of the slowest population.
    pub(crate) fn largest_tempo(&self) -> f64 {
        let tempos = self.populations.iter().map(|it| it.tempo);
        tempos.fold(0.0, f64::max)
    }

    /// How long nodes take from power-on to their agent's start, such as `10 s to 30 s`. A
    /// distribution is described by its 1st and 99th percentile.
    pub fn boot_time_text(&self) -> String {
        let at = |rank: f64| {
            self.populations.iter().map(move |it| {
                let rank = match it.node.boot_time {
                    Cost::Fixed(_) | Cost::Uniform { .. } => rank.round(),
                    Cost::Normal(_) | Cost::LogNormal(_) => rank,
                };
                Micros::from(it.node.boot_time.at(rank).mul_f64(it.tempo))
            })
        };
        let shortest = at(0.01).min().unwrap_or_default();
        let longest = at(0.99).max().unwrap_or_default();
        if shortest == longest {
            shortest.to_string()
        } else {
            format!("{shortest} to {longest}")
        }
    }

    pub fn has_protocol(&self, protocol: Protocol) -> bool {
        self.populations.iter().any(|it| it.protocol == protocol)
    }

    /// The action of each step of the timeline.
    pub(crate) fn actions(&self) -> impl Iterator<Item = &Action> {
        self.timeline.iter().map(|step| &step.action)
    }

    /// Whether agents of `pbx-agent` get a document, at the start or from a step.
    pub(crate) fn sets_document(&self) -> bool {
        let is_document = |action: &Action| matches!(action, Action::SetDocument { .. });
        self.portal.document.is_some() || self.actions().any(is_document)
    }

    /// The name under which `population` has separate metrics, if an expectation names it.
    pub fn metrics_scope<'a>(&self, population: &'a Population) -> Option<&'a str> {
        let name = Some(population.name.as_str());
        name.filter(|_| {
            self.expect
                .iter()
                .any(|it| it.population.as_deref() == name)
        })
    }

    /// Every fault rule of the scenario: those of the profile, then those of the timeline.
    pub fn fault_rules(&self) -> Vec<Injection> {
        let mut rules = self.portal.profile.initial_rules(self.portal.chance);
        for step in &self.timeline {
            if let Action::Inject(injection) = &step.action {
                rules.push(Injection::clone(injection));
            }
        }
        rules
    }

    /// Whether an expectation needs agents that accept the portal's manifests.
    pub fn needs_manifests(&self) -> bool {
        self.expect.iter().any(Expectation::needs_manifests)
    }

    /// The measurement window.
    pub fn window(&self) -> Window {
        Window {
            from: Micros::from(self.warm_up),
            until: Micros::from(self.duration),
        }
    }

    /// The time from which `convergence` counts in a [scope](Self::metrics_scope). The warm-up is
    /// left out, unless it contains all documents: then they are what the expectation is about.
    pub fn convergence_from(&self, scope: Option<&str>) -> Micros {
        let is_later_document = |step: &TimelineEntry| match step.action {
            Action::SetDocument { population, .. } | Action::SetSite { population, .. } => {
                (step.at >= self.warm_up || step.once.is_some())
                    && population
                        .zip(scope)
                        .is_none_or(|(index, name)| self.populations[index].name == name)
            }
            _ => false,
        };
        if self.timeline.iter().any(is_later_document) {
            self.warm_up.into()
        } else {
            Micros::ZERO
        }
    }

    /// The time ranges for which expectations need separate samples.
    pub fn excerpts(&self) -> BTreeSet<Window> {
        self.expect
            .iter()
            .filter(|expectation| !expectation.needs_cohort())
            .filter_map(|expectation| expectation.expected.excerpt(self.window()))
            .collect()
    }

    /// The points in time from which recovery is measured.
    pub fn recoveries(&self) -> BTreeSet<Micros> {
        self.expect
            .iter()
            .flat_map(Expectation::repetitions)
            .filter_map(|expectation| match expectation.expected {
                Expected::Recovery { after, .. } => Some(Micros::from(after)),
                _ => None,
            })
            .collect()
    }

    /// The per-agent behaviours that violate an expectation. They are tracked so that a failure can
    /// name the agents.
    pub fn violation_criteria(&self) -> Vec<ViolationRule> {
        let without_cohort = self
            .expect
            .iter()
            .filter(|expectation| !expectation.needs_cohort());
        let expected = without_cohort.map(|expectation| &expectation.expected);
        let mut criteria: Vec<ViolationRule> = Vec::new();
        for criterion in expected.filter_map(|expected| expected.violation_criterion(self.window()))
        {
            if !criteria.contains(&criterion) {
                criteria.push(criterion);
            }
        }
        criteria
    }
}
