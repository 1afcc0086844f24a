//! Finds the failed requests that the scenario's own faults explain, so that notes do not blame the
//! target or the generator.
//!
//! In front of an external target, every injected failure is marked. The embedded portal's failures
//! are not, so they count as injected if they ended while a fault that can cause their outcome was
//! active.

use std::collections::BTreeSet;

use protocol::endpoint::Endpoint;
use protocol::outcome::{Class, Outcome};
use results::diagnosis::Cause;
use results::{Micros, RunResult, Window};
use scenario::Scenario;

/// How long after a fault's end a request that it affected can still time out (WIRE-7).
const TIMEOUT_LAG: Micros = Micros::from_seconds(30);
/// The same for any other failure.
const FAILURE_LAG: Micros = Micros::from_seconds(2);
/// Longer lists of causes are abbreviated.
const NAMES_MAX: usize = 3;

/// The faults of a finished run.
pub(super) struct Attribution<'a> {
    result: &'a RunResult,
    /// Sorted by start time.
    causes: Vec<Cause>,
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
        let mut causes = Scenario::of_run(&result.run)
            .map(|scenario| verdict::causes(&scenario, result))
            .unwrap_or_default();
        causes.retain(|it| !it.is_marked);
        Self { result, causes }
    }

    /// Counts the requests of the whole run that `is_selected` accepts.
    pub(super) fn failures(&self, is_selected: impl Fn(Endpoint, Outcome) -> bool) -> Failures {
        let mut failures = Failures::default();
        for (endpoint, counters) in self.result.account.by_endpoint() {
            let ended = counters.ended.counted();
            for (outcome, count) in ended.filter(|(outcome, _)| is_selected(endpoint, *outcome)) {
                let marked: u64 = self
                    .result
                    .fleet
                    .responses
                    .errors
                    .iter()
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
        let mut total = 0;
        let mut counted_until = Micros::ZERO;
        let possible_causes = self.causes.iter().filter(|cause| {
            cause.endpoint.is_none_or(|only| only == endpoint) && cause.outcomes.contains(&outcome)
        });
        for cause in possible_causes {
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
