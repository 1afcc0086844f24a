//! The verdict on one expectation, during and after a run.

use protocol::endpoint::Endpoint;
use protocol::limits::REQUEST_SECONDS_MAX;
use results::population::{Fleet, Kind, OperationEnd, PopulationMetrics};
use results::{Bound, Evaluation, Micros, Quantity, Verdict, grouped};

use super::expectation::{Expectation, Expected};
use super::{Evidence, Limit, PeakLimit};
use crate::setup::share::Share;

impl Expectation {
    /// Describes the expectation, including its title and its population.
    pub fn text(&self) -> String {
        self.with_title(self.qualify(self.expected.text_with(&self.command_times)))
    }

    /// Like [`Self::text`], for a summary. `None` if that text needs no correction. A repeated
    /// expectation is described by its `worst` repetition.
    pub fn shown_requirement(&self, worst: Option<&Self>) -> Option<String> {
        let measured = worst.unwrap_or(self);
        let text = measured.qualify(measured.expected.text_with_minimum(&self.command_times)?);
        Some(self.with_title(text) + &self.repetition_suffix())
    }

    fn with_title(&self, measured: String) -> String {
        match &self.title {
            Some(title) => format!("{title} [{measured}]"),
            None => measured,
        }
    }

    /// The texts by which a declarations file may name the expectation.
    pub fn names(&self) -> Vec<String> {
        let mut names = vec![
            self.text(),
            self.qualify(self.expected.text_with(&self.command_times)),
        ];
        if let Some(shown) = self.expected.text_with_minimum(&self.command_times) {
            let shown = self.qualify(shown);
            names.extend([self.with_title(shown.clone()), shown]);
        }
        names.extend(self.title.clone());
        names
    }

    fn qualify(&self, text: String) -> String {
        let text = match self.each.len() {
            0 => text,
            count => format!("{text}, and likewise in all {count} repetitions"),
        };
        match (&self.population, &self.agent_version) {
            (None, None) => text,
            (None, Some(versions)) => format!("{versions}: {text}"),
            (Some(name), None) => format!("population `{name}`: {text}"),
            (Some(name), Some(versions)) => format!("population `{name}`, {versions}: {text}"),
        }
    }

    /// Returns `pass`, `fail` or `no_data`, regardless of `allow_empty`. A failure is `no_data` if
    /// random variation explains it in a reduced fleet, or if operations cut off by the end of the
    /// run could have prevented it.
    pub fn evaluate(&self, evidence: &Evidence<'_>) -> Evaluation {
        if let Some(worst) = self.worst_repetition(|it| it.evaluate(evidence)) {
            return worst;
        }
        self.within_population(evidence, |scoped| {
            self.evaluate_in_scope(scoped, evidence.fleet)
        })
    }

    /// Calls `read` with the evidence of the expectation's population, or of the whole fleet if it
    /// names none.
    pub(super) fn within_population<T>(
        &self,
        evidence: &Evidence<'_>,
        read: impl FnOnce(&Evidence<'_>) -> T,
    ) -> T {
        // The metrics of a cohort cover only its population already.
        let Some(name) = self.population.as_ref().filter(|_| !self.needs_cohort()) else {
            return read(evidence);
        };
        let empty = PopulationMetrics::default();
        read(&evidence.of_part(evidence.fleet.populations.get(name).unwrap_or(&empty)))
    }

    fn evaluate_in_scope(&self, evidence: &Evidence<'_>, whole_fleet: &Fleet) -> Evaluation {
        let mut measured = self.expected.measure(evidence);
        if measured.is_none() && self.expected.is_control_group(evidence, whole_fleet) {
            measured = Some(Quantity::Count(0));
        }
        let mut period = self.expected.period_text(evidence);
        let bound = self.expected.bound(evidence);
        if let Some(unfinished) = self.expected.undecided_operations(&bound, evidence) {
            measured = None;
            period = format!(
                "{} unfinished when the run ended; run longer",
                grouped(unfinished)
            );
        }
        if bound.verdict(measured) != Verdict::Pass
            && let Some(reason) = &self.command_times.undecidable
        {
            measured = None;
            period.clone_from(reason);
        }
        if bound.verdict(measured) == Verdict::Pass
            && let Some(reason) = self.untested(evidence)
        {
            measured = None;
            reason.clone_into(&mut period);
        }

        let may_be_random = |it| self.expected.may_be_random(it, evidence, self.agents);
        let verdict = match bound.verdict(measured) {
            Verdict::Fail if measured.is_some_and(may_be_random) => Verdict::NoData,
            verdict => verdict,
        };
        if verdict == Verdict::Pass {
            period.extend(self.expected.explain_allowance(measured, bound));
            period.extend(self.expected.omission(evidence).map(|it| format!("; {it}")));
        } else if measured.is_some() {
            period.extend(self.expected.explain_value(evidence));
            period.extend(self.explain_selection(evidence));
        }

        Evaluation {
            text: self.text(),
            verdict,
            figure: measured,
            of: measured.and_then(|_| self.expected.total(evidence)),
            bound,
            place: period,
            broke: match verdict {
                Verdict::Fail => self.expected.locate_violation(&bound, evidence),
                _ => None,
            },
            measured: None,
        }
    }

    /// Why a value within the limit shows nothing.
    fn untested(&self, evidence: &Evidence<'_>) -> Option<&'static str> {
        if let Expected::Operations {
            kind,
            state: OperationEnd::Failed | OperationEnd::Refused | OperationEnd::Unsupported,
            ..
        } = &self.expected
        {
            let states = &evidence.fleet.operations[Kind::from(kind)];
            // More time helps only an operation that the end of the run cut off.
            let reason = match evidence.fleet.cut_off[Kind::from(kind)] {
                0 => "none of them finished; expect `succeeded`, or remove what stalls them",
                _ => "none of them finished; run longer, or expect `succeeded`",
            };
            return (states[OperationEnd::Unfinished] == states.total()).then_some(reason);
        }
        let syncs = [Endpoint::Sync, Endpoint::CheckIn].into_iter();
        let mut syncs = syncs.map(|endpoint| evidence.account.endpoint(endpoint).successes());
        if matches!(self.expected, Expected::Staleness { .. })
            && !self.selected_no_agent(evidence)
            && syncs.all(|count| count == 0)
        {
            return Some(
                "no sync succeeded, so there is no gap between syncs; let the agents sync, or remove this",
            );
        }
        (self.selected_no_agent(evidence) && !self.expects_absence())
            .then_some("no agent reported such a version; make agents update to it earlier, or change `agent_version`")
    }

    /// Evaluates a run that ended early. A failure is `no_data` if the rest of the run could have
    /// turned it into a pass.
    pub fn evaluate_cut_short(&self, evidence: &Evidence<'_>) -> Evaluation {
        if let Some(worst) = self.worst_repetition(|it| it.evaluate_cut_short(evidence)) {
            return worst;
        }
        let mut evaluation = self.evaluate(evidence);
        let now = evidence.window.until;
        let is_pending =
            self.expected.is_pending(now) && !self.expected.is_failure_final(&evaluation, now);
        if evaluation.verdict == Verdict::Fail && is_pending {
            withdraw_value(&mut evaluation, Verdict::NoData);
        }
        evaluation
    }

    /// Evaluates a running test. The verdict is `fail` only once the expectation can no longer
    /// pass.
    pub fn evaluate_so_far(&self, evidence: &Evidence<'_>) -> Evaluation {
        if let Some(worst) = self.worst_repetition(|it| it.evaluate_so_far(evidence)) {
            return worst;
        }
        let mut evaluation = self.evaluate(evidence);
        let now = evidence.window.until;
        let is_pending = match evaluation.verdict {
            Verdict::Fail => !self.expected.is_failure_final(&evaluation, now),
            Verdict::Pass if !matches!(self.expected, Expected::Recovery { .. }) => {
                // A request that outlasts the range is recorded only when it ends.
                let counts_later_ends = self.expected.limits_failures()
                    || matches!(self.expected, Expected::Latency { outcome: None, .. });
                let lag = Micros::from_seconds(if counts_later_ends {
                    REQUEST_SECONDS_MAX
                } else {
                    0
                });
                self.expected
                    .during()
                    .to
                    .is_none_or(|to| now < Micros::from(to) + lag)
            }
            // The warm-up has not ended yet.
            _ if self.expected.covers_partial_run()
                && now <= self.expected.window(evidence.window).from =>
            {
                true
            }
            _ => self.expected.is_pending(now),
        };
        if is_pending {
            evaluation.verdict = Verdict::SoFar;
            evaluation.broke = None;
        }
        if !self.expected.covers_partial_run() {
            evaluation.place = "so far".to_owned();
        }
        evaluation
    }
}

/// Gives an evaluation a verdict that has no measured value and no violation.
pub fn withdraw_value(evaluation: &mut Evaluation, verdict: Verdict) {
    evaluation.verdict = verdict;
    evaluation.figure = None;
    evaluation.of = None;
    evaluation.broke = None;
    evaluation.measured = None;
}

impl Expected {
    /// The number of cut-off operations, if they alone keep the expectation from passing.
    fn undecided_operations(&self, bound: &Bound, evidence: &Evidence<'_>) -> Option<u64> {
        let Quantity::Count(required) = bound.limit() else {
            return None;
        };
        let fleet = evidence.fleet;
        let (ended, cut_off) = match self {
            Expected::Operations { kind, state, .. } if *state != OperationEnd::Unfinished => {
                let kind = Kind::from(kind);
                (fleet.operations[kind][*state], fleet.cut_off[kind])
            }
            Expected::Results { .. } => (fleet.results.once, fleet.cut_off.total()),
            _ => return None,
        };
        let is_short = !bound.holds(Quantity::Count(ended)) && ended < required;
        (is_short && ended + cut_off >= required).then_some(cut_off)
    }

    /// Whether these agents kept working without an update that others completed. That shows that
    /// they could have updated too.
    fn is_control_group(&self, evidence: &Evidence<'_>, whole_fleet: &Fleet) -> bool {
        let Expected::Updated { to, .. } = self else {
            return false;
        };
        let updated = whole_fleet.updated.get(to.as_str());
        evidence.fleet.enrolled > 0 && updated.is_some_and(|count| *count > 0)
    }

    /// Whether a failure at `now` is certain to remain one for the rest of the run.
    fn is_failure_final(&self, failed: &Evaluation, now: Micros) -> bool {
        let is_over =
            |to: Option<std::time::Duration>| to.is_some_and(|to| Micros::from(to) <= now);
        let is_exceeded = failed
            .figure
            .is_some_and(|measured| !Bound::AtMost(failed.bound.limit()).holds(measured));
        match self {
            Expected::Peak {
                at_most: PeakLimit::Times(_, steady),
                ..
            } => is_over(steady.to),
            _ if is_over(self.during().to) => true,
            Expected::Count { .. } | Expected::CountPerAgent { .. } => is_exceeded,
            Expected::Operations { state, .. } => is_exceeded && *state != OperationEnd::Unfinished,
            Expected::Latency { percentile, .. } | Expected::Staleness { percentile, .. } => {
                *percentile >= 100.0
            }
            Expected::Share { limit, .. } => {
                [Limit::AtLeast(Share::ALL), Limit::AtMost(Share::NONE)].contains(limit)
            }
            Expected::Recovery { .. } => !self.is_pending(now),
            Expected::Agents { .. }
            | Expected::Peak { .. }
            | Expected::DuplicateIdentities { .. } => true,
            Expected::Throughput { .. }
            | Expected::Enrolled { .. }
            | Expected::Convergence { .. }
            | Expected::SyncDeficit { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
            | Expected::Retries { .. }
            | Expected::Metric(_)
            | Expected::EachAgent(_) => false,
        }
    }

    /// Whether the expected events may still occur after `now`, so that neither a pass nor a
    /// failure is certain.
    fn is_pending(&self, now: Micros) -> bool {
        let start = self.during().from.map(Micros::from);
        if start.is_some_and(|start| now <= start) {
            return true;
        }
        match self {
            Expected::Enrolled { .. }
            | Expected::Convergence { .. }
            | Expected::Results { .. }
            | Expected::Metric(_)
            | Expected::EachAgent(_) => true,
            Expected::Recovery { after, within, .. } => now < Micros::from(*after + *within),
            Expected::Count { limit, during, .. } => {
                let is_over = during.to.is_some_and(|to| Micros::from(to) <= now);
                !matches!(limit, Limit::AtMost(_)) && !is_over
            }
            Expected::Operations { limit, .. } | Expected::Updated { limit, .. } => {
                !matches!(limit, Limit::AtMost(_))
            }
            Expected::Latency { .. }
            | Expected::CountPerAgent { .. }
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
