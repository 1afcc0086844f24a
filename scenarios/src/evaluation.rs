//! Evaluates a whole run. This module collects the findings, and `record` derives the verdict from
//! them.
//!
//! Lateness explains a violation of `single-leader`, which then gives OVERLOADED, if any request started later than
//! `lateness_p99_at_most`, or later than 15 s times the smallest tempo (at least 150 ms).

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::limits::{LEASE_MARGIN_MS, LEASE_TIME_SCALE_MIN};
use record::counters::EndpointCounters;
use record::evaluation::{Evaluation, ViolationDetails, grouped};
use record::internal::{Conclusion, CpuPressure, Details, pluralize};
use record::invariant::{FLOOD, is_about_portal};
use record::label::Label;
use record::latencies::LatencyKind;
use record::micros::{Micros, Window};
use record::outcome::Class;
use record::result::{InvariantReport, RunResult};
use record::timeline::{StepStatus, Unavailable};
use record::verdict::{Decision, Exit, Findings, Verdict, decide};

use crate::expect::Evidence;
use crate::expect::each_agent::Stage;
use crate::expect::expectation::Expectation;
use crate::expect::missing_data::EarlyEnd;
use crate::failed_checks::Outcomes;
use crate::fault::Audit;
use crate::fault::rule::FaultRule;
use crate::invariants::{InvariantId, PortalKind};
use crate::overload::SHORTAGES;
use crate::response_checks::ResponseCheck;
use crate::scenario::validated::Scenario;
use crate::timeline::entry::Action;
use crate::unused_settings::describe_empty_step;
use crate::{diagnosis, failures, worst_failure};

impl Scenario {
    /// Evaluates a run of this scenario, writes each expectation's evaluation and the verdict into
    /// `result`, and returns the verdict. Any earlier evaluation is replaced.
    pub fn evaluate(&self, result: &mut record::internal::RunResult) -> Decision {
        let decision = self.evaluate_run(result, true).0;
        self.add_real_pace(result, decision)
    }

    /// Like [`Self::evaluate`], without the trends and the real pace of a live run. Also returns the clauses that qualify the verdict,
    /// with which its reason ends.
    pub fn evaluate_with_caveats(
        &self,
        result: &mut record::internal::RunResult,
    ) -> (Decision, Vec<String>) {
        self.evaluate_run(result, false)
    }

    fn evaluate_run(
        &self,
        result: &mut record::internal::RunResult,
        is_live: bool,
    ) -> (Decision, Vec<String>) {
        let unchecked_content = result.unchecked_content;
        let details = &mut result.details;
        let result = &mut result.released;
        let declarations = details.declarations.clone();
        let mut outcomes = Outcomes::new(&declarations, details);
        let expected_to_fail = outcomes.record_invariants(result);
        let mut audit = self.audit_faults(Some(&*result));
        self.count_injections(result, &audit);
        let unavailable = self.unavailable_in(result);
        let skips = self.skips(&unavailable);
        let mut coarse_peaks = Vec::new();
        let mut omissions = Vec::new();
        let mut short_of_time = Vec::new();
        let mut evaluations: Vec<_> = {
            let evidence = Evidence::from(&*result);
            let is_cut_short =
                evidence.window.until < self.window().until || result.stopped.is_some();
            let early_end = if result.stopped.is_some() {
                Some(EarlyEnd::Stopped)
            } else {
                is_cut_short.then_some(EarlyEnd::Interrupted)
            };
            let evaluate = if is_cut_short {
                Expectation::evaluate_cut_short
            } else {
                Expectation::evaluate
            };
            let stage = if is_cut_short {
                Stage::CutShort
            } else {
                Stage::Finished
            };
            let evaluate = |(index, expectation): (usize, &Expectation)| {
                if let Some(mut evaluation) = self.evaluate_each_agent(index, details, stage) {
                    if self.excuse_slow_tempo(expectation, &evidence, &mut evaluation) {
                        short_of_time.push(index);
                    }
                    return evaluation;
                }
                let evidence = self.evidence_for(index, &evidence, &details.cohorts);
                let mut evaluation = evaluate(expectation, &evidence);
                if !is_cut_short {
                    coarse_peaks.extend(expectation.decide_sparse_peak(&evidence, &mut evaluation));
                }
                if evaluation.verdict != Verdict::Fail
                    && expectation.selected_nobody(&evidence)
                    && let Some(reason) = self.unmatched_selector(expectation)
                {
                    evaluation.verdict = Verdict::NoData;
                    evaluation.figure = None;
                    evaluation.place = reason;
                } else {
                    self.explain_missing_data(expectation, &evidence, early_end, &mut evaluation);
                }
                if self.excuse_slow_tempo(expectation, &evidence, &mut evaluation) {
                    short_of_time.push(index);
                }
                omissions.extend(
                    expectation
                        .omission(&evidence, &evaluation)
                        .map(|it| (index, it)),
                );
                evaluation
            };
            self.expect.iter().enumerate().map(evaluate).collect()
        };
        self.explain_reactions(result, details, &mut evaluations);
        self.explain_failures(result, &mut details.cohorts, &mut evaluations);
        self.copy_shared_cohorts(&mut details.cohorts);
        if result.shard.is_none() {
            details.composition.retain_varying();
        }
        self.explain_stalled_operations(&details.stalled_operations, &mut evaluations);
        result
            .notes
            .extend(details.stalled_operations.iter().map(ToString::to_string));
        let required_steps = self
            .skips(&result.unavailable)
            .steps()
            .filter(|(_, skip)| !skip.is_optional);
        let mut step_problems: Vec<String> = required_steps.map(|(text, _)| text).collect();
        step_problems.extend(self.untested_clock_changes());
        step_problems.extend(self.premature_jumps(result));
        step_problems.extend(self.ineffective_steps(result, details, &audit));
        step_problems.extend(self.unused_settings(
            portal_kind_of(result),
            result,
            &details.node_effects,
        ));
        audit
            .warnings
            .extend(self.split_repetitions(result, &details.counts_at_repeats));
        let stopped = result
            .stopped
            .as_ref()
            .map(|reason| format!("stopped early: {reason}"));
        step_problems.splice(..0, stopped);
        let unchecked =
            self.require_invariants(result, portal_kind_of(result), skips, &expected_to_fail);
        let mut findings = Findings {
            interrupted: interrupted(result),
            preflight: never_responded(&result.account.total()),
            broken: self.invariant_violations(result),
            overloaded: [panics(details), self.overloaded(result, details)].concat(),
            no_data: step_problems.clone(),
            ..Findings::default()
        };
        findings.no_data.extend(self.too_few_agents());
        findings.no_data.extend(unchecked.problems);
        let has_documents = result.fleet.responses.agents_with_document > 0;
        let mut skipped = 0;
        for (index, (expectation, evaluation)) in
            self.expect.iter().zip(&mut evaluations).enumerate()
        {
            if let Some(skip) = skips.expectation(expectation, has_documents) {
                skip.apply(evaluation);
                skipped += 1;
                if !skip.is_optional || skipped == self.expect.len() {
                    findings.no_data.push(evaluation.to_string());
                }
                continue;
            }
            // One reason below covers all of these.
            if short_of_time.contains(&index) {
                continue;
            }
            if !outcomes.record_expectation(expectation, evaluation, index) {
                // Only an external target can supply a version that the scenario lacks.
                let can_match =
                    result.run.portal.is_some() || self.unmatched_selector(expectation).is_none();
                let is_undecided = details
                    .reactions_of(index)
                    .is_some_and(|it| it.triggered() > 0);
                count(
                    evaluation,
                    expectation.allow_empty && can_match && !is_undecided,
                    &mut findings,
                );
            }
        }
        evaluations.extend(self.evaluate_checks(&mut outcomes, details, &mut findings));
        findings.no_data.extend(outcomes.untested_fleet(result));
        short_of_time.retain(|index| evaluations[*index].verdict != Verdict::Skipped);
        let too_short = self.describe_excused(short_of_time.len());
        findings.no_data.splice(..0, too_short.clone());
        omissions.retain(|(index, _)| evaluations[*index].verdict == Verdict::Pass);
        let mut decision = decide(&findings);
        let mut clauses = Vec::new();
        if decision.exit == Exit::Held {
            clauses.extend(
                omissions
                    .iter()
                    .map(|(index, omission)| format!("{}: {omission}", evaluations[*index].text)),
            );
            clauses.extend(caveats(result, skipped, unchecked_content));
            clauses.extend(failures::describe(result));
            clauses.extend(failures::describe_failed_parts(&details.node_effects));
            clauses.extend(self.waived_settings());
            clauses.extend(coarse_peaks);
            clauses.extend(unchecked.caveats);
            clauses.extend(audit.warnings.first().cloned());
            if audit.warnings.len() > 1 {
                clauses.push("the notes have more warnings about faults".to_owned());
            }
        }
        if findings.overloaded.is_empty() {
            result.notes.extend(self.late_warm_up(result));
        }
        result.notes.extend(audit.warnings);
        // Without this note, a reader would assume that the whole timeline took effect.
        if let (Exit::NotHeld, Some(first)) = (decision.exit, step_problems.first()) {
            let more = match step_problems.len() - 1 {
                0 => String::new(),
                more => format!(" (and {more} more)"),
            };
            clauses.push(format!("also, {first}{more}"));
        }
        if decision.exit == Exit::NotHeld {
            clauses.extend(too_short.map(|it| format!("also, {it}")));
        }
        if decision.exit == Exit::NothingToJudge {
            clauses.extend(self.remedy_for_incomplete_run(result).map(str::to_owned));
        }
        // A panic may have caused a violation.
        if decision.exit == Exit::Broken {
            clauses.extend(details.panics.first().map(|panic| format!("also, {panic}")));
        }
        clauses.extend(outcomes.finish(result, details));
        let explanations = self.add_findings(result, &evaluations, details, is_live);
        details.conclusion = Some(match decision.exit {
            Exit::Held => {
                clauses.extend(diagnosis::slowdown(details));
                let mut conclusion = Conclusion::of_pass(&decision.reason, &clauses);
                if let Some((_, omission)) = omissions.first() {
                    conclusion.add_note(Exit::Held, &omission.brief());
                }
                conclusion
            }
            exit => {
                let failed =
                    self.failure_wordings(&evaluations, result.run.window, details, &explanations);
                let problems = self.problem_wordings(exit, &findings, &evaluations, failed);
                let mut conclusion = Conclusion::of_failures(exit, &problems, &clauses);
                // A shorter form has more room for the cause. The whole message is then in a remark.
                if let Some([whole]) = problems.first().map(Vec::as_slice)
                    && conclusion.sentence != *whole
                    && let Some(short) = self.short_form(whole, result, details)
                {
                    conclusion.sentence = Conclusion::new(exit, &[short]).sentence;
                }
                conclusion
            }
        });
        decision
            .reason
            .extend(clauses.iter().flat_map(|it| ["; ", it]));
        if decision.exit == Exit::Overloaded {
            evaluations.iter_mut().for_each(Evaluation::withdraw_blame);
        }
        self.word_reactions(details, &evaluations);
        result.expectations = evaluations;
        result.set_decision(&decision);
        (decision, clauses)
    }

    /// The message of a violated invariant without the invariant's description, or that of an overload without its remedy.
    fn short_form(&self, message: &str, result: &RunResult, details: &Details) -> Option<String> {
        let mut reports = result.referees.iter();
        if let Some(report) = reports.find(|it| describe_violations(it) == message) {
            return Some(format!(
                "invariant {} had {}: {}",
                record::invariant::name(report.number),
                pluralize(report.breaches, "violation"),
                report.broken.first()?
            ));
        }
        let cause = CpuPressure::worst(&details.cpu_pressure)?.brief_cause();
        let whole = self.overloaded(result, details);
        let index = whole.iter().position(|it| it == message)?;
        self.overload_messages(result, &cause)
            .into_iter()
            .nth(index)
    }

    /// The wordings of everything that kept the run from passing, the worst first. `failed` has those of the failed expectations.
    fn problem_wordings(
        &self,
        exit: Exit,
        findings: &Findings,
        evaluations: &[Evaluation],
        failed: Vec<Vec<String>>,
    ) -> Vec<Vec<String>> {
        match exit {
            Exit::NotHeld => failed,
            Exit::Broken if findings.overloaded.is_empty() => {
                [Conclusion::wordings(findings, exit), failed].concat()
            }
            _ => {
                let mut problems = Conclusion::wordings(findings, exit);
                if let Some(first) = problems.first_mut() {
                    let evaluation = evaluations.iter().find(|it| first.contains(&it.message()));
                    first.extend(evaluation.and_then(worst_failure::undecided_wording));
                    let expectation = self
                        .expect
                        .iter()
                        .zip(evaluations)
                        .find(|(_, it)| Some(*it) == evaluation);
                    first.extend(expectation.and_then(|(it, _)| self.unmatched_selector(it)));
                }
                problems
            }
        }
    }

    /// Evaluates the scenario's own checks, and adds their outcomes to `findings`.
    pub(crate) fn evaluate_checks(
        &self,
        outcomes: &mut Outcomes<'_>,
        details: &Details,
        findings: &mut Findings,
    ) -> Vec<Evaluation> {
        let evaluate = |check: &ResponseCheck| {
            let (evaluation, is_expected) = outcomes.record_check(check, details);
            if !is_expected {
                count(&evaluation, check.allow_empty, findings);
            }
            evaluation
        };
        self.checks.iter().map(evaluate).collect()
    }

    /// The capabilities that an external target lacked at preflight, and those whose control calls failed later.
    fn unavailable_in(&self, result: &RunResult) -> Unavailable {
        let mut unavailable = result.unavailable.clone();
        for (entry, step) in self.timeline.iter().zip(&result.timeline) {
            if let (PortalKind::Foreign, Some(capability), StepStatus::Done(execution)) = (
                portal_kind_of(result),
                entry.action.capability(),
                &step.became,
            ) && execution.refused > 0
            {
                unavailable.insert(
                    capability,
                    format!("a `{capability}` control call failed or was not made"),
                );
            }
        }
        unavailable
    }

    /// The remedy for a `NO_DATA` whose cause is a message of Kubernetes, of a shard or of the user's control adapter.
    fn remedy_for_incomplete_run(&self, result: &RunResult) -> Option<&'static str> {
        if result.stopped.is_some() {
            return Some(
                "remedy: remove the cause of the early stop and repeat the run, because a partial run cannot pass",
            );
        }
        let mut steps = self.timeline.iter().zip(&result.timeline);
        let has_failed_call = steps.any(|(entry, step)| {
            entry.action.capability().is_some()
                && matches!(&step.became, StepStatus::Done(execution) if execution.refused > 0)
        });
        (has_failed_call && portal_kind_of(result) == PortalKind::Foreign).then_some(
            "remedy: for an error from --control, read your adapter's log and fix that call (docs/target-reference.md)",
        )
    }

    /// Writes each fault rule's injection count into its timeline step.
    fn count_injections(&self, result: &mut RunResult, audit: &Audit) {
        let with_refusals = self.periods_with_refusals(result);
        let at_portal = result.portal.as_ref().map(|portal| portal.struck.clone());
        let at_nodes = &result.fleet.struck;
        for (entry, step) in self.timeline.iter().zip(&mut result.timeline) {
            if let (Action::Inject(injection), StepStatus::Done(execution)) =
                (&entry.action, &mut step.became)
            {
                let name = &injection.rule.name;
                let is_never_active = audit.never_active.contains_key(name);
                execution.struck = if !injection.rule.fault.is_counted() {
                    let has_missed = !with_refusals.contains(name);
                    (is_never_active || has_missed).then_some(0)
                } else if is_never_active && audit.shared_names.contains(name) {
                    Some(0)
                } else {
                    let at_portal = at_portal.as_ref().and_then(|counts| counts.get(name));
                    Some(at_portal.unwrap_or(&0) + at_nodes.get(name).unwrap_or(&0))
                };
            }
        }
    }

    /// Divides the count of each repeated fault among its steps, and warns of repetitions that never triggered.
    fn split_repetitions(
        &self,
        result: &mut RunResult,
        counts_at_repeats: &BTreeMap<String, Vec<u64>>,
    ) -> Vec<String> {
        let mut repetitions = BTreeMap::<&str, Repetitions>::new();
        for (entry, step) in self.timeline.iter().zip(&mut result.timeline) {
            if let (Action::Inject(injection), StepStatus::Done(outcome)) =
                (&entry.action, &mut step.became)
                && let (Some(counts), Some(total @ 1..)) =
                    (counts_at_repeats.get(&injection.rule.name), outcome.struck)
            {
                let earlier = repetitions.entry(&injection.rule.name).or_default();
                let after = |repetition: usize| counts.get(repetition).copied().unwrap_or(total);
                let before = earlier.all.checked_sub(1).map_or(0, after);
                let count = after(earlier.all).saturating_sub(before);
                outcome.struck = Some(count);
                earlier.all += 1;
                earlier.triggered += usize::from(count > 0);
            }
        }
        repetitions
            .into_iter()
            .filter(|(_, it)| it.triggered < it.all)
            .map(|(name, Repetitions { all, triggered })| {
                format!("fault `{name}` triggered in only {triggered} of its {all} repetitions")
            })
            .collect()
    }

    /// The most likely reason why a rule never triggered.
    fn no_trigger_reason(&self, rule: &FaultRule, audit: &Audit, result: &RunResult) -> String {
        if let Some(reason) = audit.never_active.get(&rule.name) {
            format!("{reason}; start it earlier, or end it later")
        } else if let Some(other) = audit.hidden_by.get(&rule.name) {
            format!("fault `{other}` hides it; separate them by time, node or endpoint")
        } else if let Some(endpoint) = self.unused_endpoint(rule, result) {
            format!("no agent sent a request to `{endpoint}` while it was active; change its time")
        } else if rule.may_never_trigger(self.agents()) {
            "it is random and may have missed; try more `--agents` or another `--seed`".to_owned()
        } else {
            "it found nothing to change while it was active; check its time and its `when`"
                .to_owned()
        }
    }

    /// The only endpoint that the rule affects, if no request went there while it was active.
    fn unused_endpoint(&self, rule: &FaultRule, result: &RunResult) -> Option<Endpoint> {
        let endpoint = rule.only_endpoint()?;
        let mut periods = self
            .fault_periods(result)
            .into_iter()
            .filter(|period| period.name == rule.name);
        let width = Micros::from_seconds(result.series.width_seconds());
        let is_unused = periods.all(|period| {
            let buckets = Window {
                from: period.window.from.since(width),
                until: period.window.until + width,
            };
            result.series.ended_during(buckets, Some(endpoint)).total() == 0
        });
        is_unused.then_some(endpoint)
    }

    /// Describes the timeline steps that had no effect: their condition was never met, they were
    /// rejected or cancelled, or their fault never triggered.
    fn ineffective_steps(
        &self,
        result: &RunResult,
        details: &Details,
        audit: &Audit,
    ) -> Vec<String> {
        let steps = self.timeline.iter().zip(&result.timeline).enumerate().map(
            |(number, (entry, step))| (entry, step, details.cancelled_steps.contains(&number)),
        );
        let ineffective = steps.filter(|(entry, step, is_cancelled)| {
            // Rejected control calls and agents that are not there yet leave part of the fleet untested.
            let is_partial = (result.run.portal.is_some()
                || matches!(entry.action, Action::Crash { .. } | Action::Revoke { .. }))
                && matches!(&step.became, StepStatus::Done(execution) if execution.refused > 0);
            let ended_early = result.interrupted || result.stopped.is_some();
            let had_no_effect = step.became.had_no_effect() && !self.is_cut_off(&entry.action);
            (had_no_effect || is_partial || *is_cancelled) && !ended_early
        });
        let messages = ineffective.map(|(entry, step, is_cancelled)| match &step.became {
            _ if is_cancelled => format!(
                "the run ended before a timeline step had finished: {}; \
                 move it earlier, or run longer",
                step.what
            ),
            StepStatus::Done(execution) if execution.refused > 0 => {
                let remedy = match entry.action {
                    Action::Crash { .. } | Action::Revoke { .. } if result.run.portal.is_none() => {
                        "; move it later"
                    }
                    _ => "",
                };
                format!("timeline: {}: {execution}{remedy}", step.what)
            }
            StepStatus::Done(execution) if execution.meant == 0 => describe_empty_step(&step.what),
            StepStatus::Done(_) => {
                let reason = match &entry.action {
                    Action::Inject(it) => {
                        format!(": {}", self.no_trigger_reason(&it.rule, audit, result))
                    }
                    _ => String::new(),
                };
                format!("a fault never triggered: {}{reason}", step.what)
            }
            _ => format!(
                "a timeline step was never reached: {}; relax its `once`, or run longer",
                step.what
            ),
        });
        messages.collect()
    }

    /// Warns that the whole run's latencies are not the portal's. Lateness in the warm-up does not affect the verdict.
    fn late_warm_up(&self, result: &RunResult) -> Option<String> {
        let warm_up = Window {
            from: Micros::ZERO,
            until: result.run.window.from,
        };
        let latencies = result.series.latencies();
        let lateness = latencies.quantile(LatencyKind::Lateness, warm_up, 0.99)?;
        (lateness > Micros::from(self.generator.lateness_p99_at_most)).then(|| {
            format!(
                "the generator could not keep up during the warm-up: 99 % of its requests started at most {lateness} late, and the \
                 whole run's latencies include that; use those after the warm-up, or start the agents more slowly"
            )
        })
    }

    /// Describes the signs that the generator, not the portal, was the bottleneck.
    pub(crate) fn overloaded(&self, result: &RunResult, details: &Details) -> Vec<String> {
        let advice = CpuPressure::worst(&details.cpu_pressure)
            .map_or_else(|| OVERLOAD_ADVICE.to_owned(), ToString::to_string);
        self.overload_messages(result, &advice)
    }

    /// `advice` follows each sign of lateness.
    fn overload_messages(&self, result: &RunResult, advice: &str) -> Vec<String> {
        let mut messages = Vec::new();
        let limit = Micros::from(self.generator.lateness_p99_at_most);
        if let Some(lateness) = result.samples.lateness.quantile(0.99)
            && lateness > limit
        {
            messages.push(format!(
                "the generator could not keep up: 99 % of requests started at most {lateness} late, {limit} is allowed; \
                 {advice}"
            ));
        }
        let total = result.account.total();
        let allowed = self.generator.dropped_share_at_most;
        if total.dropped as f64 > allowed.get() * total.planned as f64 {
            messages.push(format!(
                "the generator could not keep up: it dropped {} of {} requests, {allowed} is allowed; {advice}",
                grouped(total.dropped),
                grouped(total.planned)
            ));
        }
        for report in result.referees.iter().filter(|it| it.breaches > 0) {
            if let Some(max_lateness) = self.explaining_lateness(report, result) {
                messages.push(format!(
                    "the generator was up to {max_lateness} late, so invariant {} could not be evaluated; {advice}",
                    record::invariant::name(report.number)
                ));
            }
        }
        for (outcome, resource) in SHORTAGES {
            let count = total.ended[outcome];
            if count > 0 {
                messages.push(format!(
                    "the generator ran out of {resource}: {} requests were not sent",
                    grouped(count)
                ));
            }
        }
        for population in result
            .populations
            .iter()
            .filter(|population| population.agent_count() < population.count)
        {
            let missing = population.count - population.agent_count();
            messages.push(format!(
                "{} of {} agents of `{}` are missing from this result, so it cannot be evaluated",
                grouped(missing),
                grouped(population.count),
                population.name
            ));
        }
        messages
    }

    /// Describes violations of the invariants that apply to every run.
    pub(crate) fn invariant_violations(&self, result: &RunResult) -> Vec<String> {
        let counter_errors = result.counter_errors();
        let mut messages: Vec<String> = counter_errors
            .iter()
            .map(|error| format!("request counters are inconsistent: {error}"))
            .collect();
        let mut reports: Vec<_> = result
            .referees
            .iter()
            .filter(|report| {
                report.breaches > 0 && self.explaining_lateness(report, result).is_none()
            })
            .collect();
        // Wrong content from an external portal can make a correct agent violate an invariant too.
        reports.sort_by_key(|it| !(result.run.portal.is_some() && is_about_portal(it.number)));
        reports.sort_by_key(|it| it.number != FLOOD);

        if result.fleet.duplicate_identities > 0 {
            let offenders = ViolationDetails::from_agents(&result.fleet.doubled);
            let offenders =
                offenders.map_or_else(String::new, |offenders| format!(", violated {offenders}"));
            messages.push(describe_duplicates(result) + &offenders);
        }
        // Causes come before their effects: an agent with a shared identity cannot open its secrets.
        messages.extend(record::summary::violations(result));
        messages.extend(reports.into_iter().map(describe_violations));
        messages
    }

    /// The generator's maximum lateness, if it is large enough to have caused the violations in
    /// `report`.
    fn explaining_lateness(&self, report: &InvariantReport, result: &RunResult) -> Option<Micros> {
        let checks_durations =
            InvariantId::new(report.number).is_some_and(InvariantId::checks_durations);
        let max_lateness = result.samples.lateness.max()?;
        // A scenario may allow more lateness than a Lease does. The change itself needs a part of the margin.
        let tempo = self
            .populations
            .iter()
            .map(|it| it.tempo)
            .fold(1.0, f64::min);
        let tolerated = Duration::from_millis(LEASE_MARGIN_MS / 2);
        let tolerated = tolerated.mul_f64(tempo.max(LEASE_TIME_SCALE_MIN));
        let limit = Micros::from(self.generator.lateness_p99_at_most.min(tolerated));
        (checks_durations && max_lateness > limit).then_some(max_lateness)
    }
}

fn count(evaluation: &Evaluation, allow_empty: bool, findings: &mut Findings) {
    match evaluation.verdict {
        Verdict::Pass => findings.held += 1,
        // `allow_empty` does not cover a failure that was attributed to random variation.
        Verdict::NoData if allow_empty && evaluation.figure.is_none() => findings.held += 1,
        Verdict::NoData | Verdict::SoFar | Verdict::Skipped => {
            findings.no_data.push(evaluation.message());
        }
        Verdict::Fail | Verdict::Overloaded | Verdict::Aborted => {
            findings.not_held.push(evaluation.message());
        }
    }
}

/// The steps that inject one repeated fault.
#[derive(Default)]
struct Repetitions {
    all: usize,
    /// Those whose fault affected something.
    triggered: usize,
}

/// Advice for an overloaded generator whose result has no measurement of the cause.
const OVERLOAD_ADVICE: &str = "try fewer `--agents` or an idle machine";

/// Whether the run used the embedded or an external portal.
fn portal_kind_of(result: &RunResult) -> PortalKind {
    match result.run.portal {
        None => PortalKind::Embedded,
        Some(_) => PortalKind::Foreign,
    }
}

/// Describes the generator's panics. Like an overload, they make the measurements unreliable.
pub(crate) fn panics(details: &Details) -> Vec<String> {
    details.panics.iter().map(ToString::to_string).collect()
}

pub(crate) fn interrupted(result: &RunResult) -> Vec<String> {
    if result.interrupted {
        vec!["interrupted; the report is partial".to_owned()]
    } else {
        Vec::new()
    }
}

/// Reports a portal that responded to no request. It counts as unreachable, regardless of the
/// expectations.
pub(crate) fn never_responded(total: &EndpointCounters) -> Vec<String> {
    if total.started == 0 || total.of(Class::Answered) > 0 {
        return Vec::new();
    }
    let most_frequent = total
        .ended
        .iter()
        .filter(|(_, count)| **count > 0)
        .max_by_key(|(outcome, count)| (**count, std::cmp::Reverse(outcome.index())));
    let most_frequent = most_frequent.map_or_else(String::new, |(outcome, count)| {
        format!(", most often `{outcome}` ({})", grouped(*count))
    });
    vec![format!(
        "the portal never responded: {} requests were sent{most_frequent}",
        grouped(total.started)
    )]
}

pub(crate) fn describe_duplicates(result: &RunResult) -> String {
    let subject = match result.fleet.duplicate_identities {
        1 => "1 identity is".to_owned(),
        count => format!("{} identities are", grouped(count)),
    };
    format!("{subject} duplicated or shared between agents")
}

/// Describes the violations of one invariant.
pub(crate) fn describe_violations(report: &InvariantReport) -> String {
    let count = pluralize(report.breaches, "violation");
    let first = report.broken.first();
    format!(
        "invariant {} ({}) had {count}: {}",
        record::invariant::name(report.number),
        report.name,
        first.map_or("no details", String::as_str)
    )
}

/// Facts that qualify a PASS.
fn caveats(result: &RunResult, skipped: usize, unchecked_content: bool) -> Vec<String> {
    let mut clauses = Vec::new();
    let steps = result
        .timeline
        .iter()
        .filter(|step| step.became == StepStatus::LeftOut)
        .count();
    if skipped + steps > 0 {
        clauses.push(format!(
            "skipped as optional: {} and {}",
            pluralize(skipped as u64, "expectation"),
            pluralize(steps as u64, "step")
        ));
    }
    let fleet = &result.fleet;
    if fleet.lost > 0 {
        clauses.push(format!(
            "{} of {} agents gave up or never enrolled",
            grouped(fleet.lost),
            grouped(fleet.agents)
        ));
    }
    if result.run.portal.is_some() && fleet.responses.agents_with_document == 0 {
        clauses.push("no agent received a document".to_owned());
    }
    if result.run.portal.is_some() && unchecked_content {
        clauses.push("not all content was checked (see the notes)".to_owned());
    }
    clauses
}
