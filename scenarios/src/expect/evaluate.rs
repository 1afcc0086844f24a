//! The verdict on one expectation, during and after a run.

use record::evaluation::{Bound, Evaluation, Quantity, grouped};
use record::fleet::{Kind, OperationEnd, PopulationMetrics};
use record::micros::Micros;
use record::verdict::Verdict;

use super::{Evidence, Expectation, Expected, Limit, PeakLimit};
use crate::share::Share;

impl Expectation {
    /// Describes the expectation, including its population.
    pub fn text(&self) -> String {
        match &self.population {
            None => self.expected.text(),
            Some(name) => format!("population `{name}`: {}", self.expected.text()),
        }
    }

    /// Returns `pass`, `fail` or `no_data`, regardless of `allow_empty`. A failure is `no_data` if chance explains it in a
    /// reduced fleet, or if operations cut off by the end of the run could have prevented it.
    pub fn judge(&self, evidence: &Evidence<'_>) -> Evaluation {
        self.within_population(evidence, |evidence| self.evaluate(evidence))
    }

    /// Calls `read` with the evidence of the expectation's population, or of the whole fleet if it names none.
    pub(super) fn within_population<T>(
        &self,
        evidence: &Evidence<'_>,
        read: impl FnOnce(&Evidence<'_>) -> T,
    ) -> T {
        let Some(name) = &self.population else {
            return read(evidence);
        };
        let empty = PopulationMetrics::default();
        let PopulationMetrics { requests, fleet } =
            evidence.fleet.populations.get(name).unwrap_or(&empty);
        read(&Evidence {
            window: evidence.window,
            agents: fleet.agents,
            updatable: fleet.agents,
            account: &requests.account,
            samples: &requests.samples,
            excerpts: &requests.excerpts,
            series: &requests.series,
            fleet,
        })
    }

    fn evaluate(&self, evidence: &Evidence<'_>) -> Evaluation {
        let mut figure = self.expected.figure(evidence);
        let mut place = self.expected.place(evidence);
        let bound = self.expected.bound(evidence);
        if let Some(unfinished) = self.expected.undecided_operations(&bound, evidence) {
            figure = None;
            place = format!(
                "{} unfinished when the run ended; run longer",
                grouped(unfinished)
            );
        }
        let may_be_chance = |it| self.expected.may_be_chance(it, evidence, self.agents);
        let verdict = match bound.verdict(figure) {
            Verdict::Fail if figure.is_some_and(may_be_chance) => Verdict::NoData,
            verdict => verdict,
        };
        Evaluation {
            text: self.text(),
            verdict,
            figure,
            of: figure.and_then(|_| self.expected.whole(evidence)),
            bound,
            place,
            broke: match verdict {
                Verdict::Fail => self.expected.broke(&bound, evidence),
                _ => None,
            },
        }
    }

    /// Judges it over a run that has ended before its time: what the rest of it could have fulfilled has not failed.
    pub fn judge_cut_short(&self, evidence: &Evidence<'_>) -> Evaluation {
        let judgement = self.judge(evidence);
        let now = evidence.window.until;
        let is_open =
            self.expected.is_open(now) && !self.expected.is_failure_final(&judgement, now);
        match judgement.verdict {
            Verdict::Fail if is_open => Evaluation {
                verdict: Verdict::NoData,
                figure: None,
                of: None,
                broke: None,
                ..judgement
            },
            _ => judgement,
        }
    }

    /// Evaluates it during the run. The verdict is `fail` only once the expectation can no longer pass.
    pub fn judge_so_far(&self, evidence: &Evidence<'_>) -> Evaluation {
        let mut judgement = self.judge(evidence);
        let now = evidence.window.until;
        let is_open = match judgement.verdict {
            Verdict::Fail => !self.expected.is_failure_final(&judgement, now),
            _ => self.expected.is_open(now),
        };
        if is_open {
            judgement.verdict = Verdict::SoFar;
            judgement.broke = None;
        }
        if !self.expected.is_of_a_part() {
            judgement.place = "so far".to_owned();
        }
        judgement
    }
}

impl Expected {
    /// The number of cut-off operations, if they alone keep the expectation from passing.
    fn undecided_operations(&self, bound: &Bound, evidence: &Evidence<'_>) -> Option<u64> {
        let (Expected::Operations { kind, state, .. }, Quantity::Count(due)) =
            (self, bound.limit())
        else {
            return None;
        };
        let ended = evidence.fleet.operations[Kind::from(kind)][*state];
        let cut_off = evidence.fleet.cut_off[Kind::from(kind)];
        let is_short = !bound.holds(Quantity::Count(ended)) && ended < due;
        (*state != OperationEnd::Unfinished && is_short && ended + cut_off >= due)
            .then_some(cut_off)
    }

    /// Whether a failure at `now` stays one, whatever the rest of the run brings.
    fn is_failure_final(&self, failed: &Evaluation, now: Micros) -> bool {
        let is_over =
            |to: Option<std::time::Duration>| to.is_some_and(|to| Micros::from(to) <= now);
        let is_exceeded = failed
            .figure
            .is_some_and(|figure| !Bound::AtMost(failed.bound.limit()).holds(figure));
        match self {
            Expected::Peak {
                at_most: PeakLimit::Times(_, steady),
                ..
            } => is_over(steady.to),
            _ if is_over(self.during().to) => true,
            Expected::Count { .. } => is_exceeded,
            Expected::Operations { state, .. } => is_exceeded && *state != OperationEnd::Unfinished,
            Expected::Latency { percentile, .. } | Expected::Staleness { percentile, .. } => {
                *percentile >= 100.0
            }
            Expected::Share { limit, .. } => {
                [Limit::AtLeast(Share::ALL), Limit::AtMost(Share::NONE)].contains(limit)
            }
            Expected::Recovery { .. } => !self.is_open(now),
            Expected::Agents { .. }
            | Expected::Peak { .. }
            | Expected::DuplicateIdentities { .. } => true,
            Expected::Throughput { .. }
            | Expected::Enrolled { .. }
            | Expected::Convergence { .. }
            | Expected::SyncDeficit { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
            | Expected::Retries { .. } => false,
        }
    }

    /// Whether what has not come until `now` may still come: it is no failure before, nor does it hold.
    fn is_open(&self, now: Micros) -> bool {
        let begins = self.during().from.map(Micros::from);
        if begins.is_some_and(|begins| now <= begins) {
            return true;
        }
        match self {
            Expected::Enrolled { .. } | Expected::Convergence { .. } | Expected::Results { .. } => {
                true
            }
            Expected::Recovery { after, within, .. } => now < Micros::from(*after + *within),
            Expected::Count { limit, during, .. } => {
                let is_over = during.to.is_some_and(|to| Micros::from(to) <= now);
                !matches!(limit, Limit::AtMost(_)) && !is_over
            }
            Expected::Operations { limit, .. } | Expected::Updated { limit, .. } => {
                !matches!(limit, Limit::AtMost(_))
            }
            Expected::Latency { .. }
            | Expected::Share { .. }
            | Expected::Throughput { .. }
            | Expected::Staleness { .. }
            | Expected::SyncDeficit { .. }
            | Expected::Agents { .. }
            | Expected::Retries { .. }
            | Expected::Peak { .. }
            | Expected::DuplicateIdentities { .. } => false,
        }
    }
}
