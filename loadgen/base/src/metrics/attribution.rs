//! Finds the failed requests that the scenario's own faults explain, so that notes do not blame the target or the generator.
//!
//! In front of an external target, every injected failure is marked. The embedded portal's failures are not, so they count as
//! injected if they ended while a fault that can cause their outcome was active.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::problem::ProblemCode;
use record::micros::Window;
use record::outcome::Class;
use record::{Micros, Outcome, RunResult};
use scenario::internal::{Action, Fault, Scenario};
use scenario::node::Cost;

/// How long after a fault's end a request that it affected can still time out (WIRE-7).
const TIMEOUT_LAG: Micros = Micros::from_seconds(30);
/// The same for any other failure.
const FAILURE_LAG: Micros = Micros::from_seconds(2);
/// A shorter delay does not explain a timeout.
const LONG_DELAY: Duration = Duration::from_secs(1);
/// Longer lists of causes are abbreviated.
const NAMES_MAX: usize = 3;

/// The faults of a finished run.
pub(super) struct Attribution<'a> {
    result: &'a RunResult,
    /// Sorted by start time.
    causes: Vec<Cause>,
}

struct Cause {
    name: String,
    window: Window,
    kind: CauseKind,
}

enum CauseKind {
    Rule(Fault, Option<Endpoint>),
    Restart,
    DataLoss,
}

/// A number of failed requests, and how many of them the scenario caused.
#[derive(Default)]
pub(super) struct Failures {
    pub(super) injected: u64,
    pub(super) unexplained: u64,
    causes: BTreeSet<String>,
}

impl Failures {
    /// Names the scenario's faults, if they explain all the failures.
    pub(super) fn cause(&self) -> Option<String> {
        (self.injected > 0 && self.unexplained == 0).then(|| self.causes())
    }

    /// Names the faults behind the injected failures.
    pub(super) fn causes(&self) -> String {
        let names: Vec<_> = self.causes.iter().take(NAMES_MAX).cloned().collect();
        match self.causes.len() - names.len() {
            0 if names.is_empty() => "injected faults".to_owned(),
            0 => format!("injected faults ({})", names.join(", ")),
            more => format!("injected faults ({} and {more} more)", names.join(", ")),
        }
    }
}

impl<'a> Attribution<'a> {
    pub(super) fn of(result: &'a RunResult) -> Self {
        let mut causes = (Scenario::of_run(&result.run))
            .map(|scenario| causes(&scenario, result))
            .unwrap_or_default();
        causes.sort_by_key(|it| it.window.from);
        Self { result, causes }
    }

    /// Counts the requests of the whole run that `is_selected` accepts.
    pub(super) fn failures(&self, is_selected: impl Fn(Endpoint, Outcome) -> bool) -> Failures {
        let mut failures = Failures::default();
        for (endpoint, counters) in self.result.account.by_endpoint() {
            let ended = counters.ended.counted();
            for (outcome, count) in ended.filter(|it| is_selected(endpoint, it.0)) {
                let errors = self.result.fleet.responses.errors.iter();
                let marked: u64 = errors
                    .filter(|it| it.kind.injected)
                    .filter(|it| (it.kind.endpoint, it.kind.outcome) == (endpoint, outcome))
                    .map(|it| it.occurrences.count)
                    .sum();
                let coinciding = self.during_faults(endpoint, outcome, &mut failures.causes);
                let injected = marked.max(coinciding).min(count);
                failures.injected += injected;
                failures.unexplained += count - injected;
            }
        }
        failures
    }

    /// Counts the failures that coincide with a possible cause, and adds those causes to `names`.
    fn during_faults(
        &self,
        endpoint: Endpoint,
        outcome: Outcome,
        names: &mut BTreeSet<String>,
    ) -> u64 {
        let series = &self.result.series;
        let count = |window: Window| series.ended_during(window, Some(endpoint))[outcome];
        let width = Micros::from_seconds(series.width_seconds()).0;
        let lag = match outcome.class() {
            Class::TimedOut => TIMEOUT_LAG,
            _ => FAILURE_LAG,
        };
        let (mut total, mut counted_until) = (0, Micros::ZERO);
        for cause in self
            .causes
            .iter()
            .filter(|it| it.kind.can_cause(endpoint, outcome))
        {
            // The series counts only whole buckets.
            let from = Micros(cause.window.from.0 / width * width);
            let until = Micros(
                (cause.window.until + lag)
                    .0
                    .div_ceil(width)
                    .saturating_mul(width),
            );
            if count(Window { from, until }) > 0 {
                names.insert(cause.name.clone());
                total += count(Window {
                    from: from.max(counted_until),
                    until,
                });
                counted_until = counted_until.max(until);
            }
        }
        total
    }
}

fn causes(scenario: &Scenario, result: &RunResult) -> Vec<Cause> {
    let mut causes = Vec::new();
    if result.run.portal.is_none() {
        let mut rules = BTreeMap::<String, Vec<_>>::new();
        for injection in scenario.fault_rules() {
            let effect = (injection.rule.fault.clone(), injection.rule.when.endpoint);
            let effects = rules.entry(injection.rule.name.clone()).or_default();
            if !effects.contains(&effect) {
                effects.push(effect);
            }
        }
        for period in scenario.fault_periods(result) {
            let effects = rules.get(&period.name).into_iter().flatten();
            causes.extend(effects.map(|(fault, endpoint)| Cause {
                name: format!("`{}`", period.name),
                window: period.window,
                kind: CauseKind::Rule(fault.clone(), *endpoint),
            }));
        }
    }
    let end = result.run.window.until;
    for (entry, step) in scenario.timeline.iter().zip(&result.timeline) {
        let Some(from) = step
            .outcome_at(end)
            .filter(|it| it.refused == 0)
            .map(|it| it.at)
        else {
            continue;
        };
        let (name, loses_data) = match entry.action {
            Action::ResetPortal => ("portal reset", true),
            Action::RestartPortal { with_data } => ("portal restart", !with_data),
            _ => continue,
        };
        let cause = |until, kind| Cause {
            name: name.to_owned(),
            window: Window { from, until },
            kind,
        };
        causes.push(cause(from, CauseKind::Restart));
        causes.extend(loses_data.then(|| cause(end, CauseKind::DataLoss)));
    }
    causes
}

impl CauseKind {
    fn can_cause(&self, endpoint: Endpoint, outcome: Outcome) -> bool {
        // No fault exhausts the generator's resources or breaks name resolution.
        let is_local = matches!(
            outcome,
            Outcome::ClientPorts | Outcome::ClientFiles | Outcome::Dns
        );
        let is_broken = outcome.class() == Class::Transport && !is_local;
        let is_timeout = outcome.class() == Class::TimedOut;
        match self {
            Self::Restart => is_broken,
            Self::DataLoss => outcome == Outcome::Problem(ProblemCode::UnknownAgent),
            Self::Rule(_, Some(only)) if *only != endpoint => false,
            Self::Rule(fault, _) => match fault {
                Fault::Refuse | Fault::Partition | Fault::Framing(_) | Fault::FlipBit(_) => {
                    is_broken || is_timeout
                }
                Fault::Reset(_) | Fault::Close(_) | Fault::Tls(_) => is_broken,
                Fault::Pause | Fault::Hang(_) | Fault::Slow(_) => is_timeout,
                Fault::Delay(cost) => is_timeout && longest(*cost) >= LONG_DELAY,
                Fault::Problem(problem) => outcome == Outcome::Problem(problem.code),
                _ => false,
            },
        }
    }
}

fn longest(cost: Cost) -> Duration {
    match cost {
        Cost::Fixed(longest) | Cost::Uniform { to: longest, .. } => longest,
        Cost::Normal(quantiles) | Cost::LogNormal(quantiles) => quantiles.p99,
    }
}
