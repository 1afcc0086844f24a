//! The verdict on a whole run: everything that was found, weighed by `record`.

use std::collections::BTreeSet;

use record::counters::EndpointCounters;
use record::evaluation::{ViolationDetails, grouped};
use record::invariant::UNCHECKED;
use record::label::Label;
use record::micros::Micros;
use record::outcome::{Class, Outcome};
use record::result::{InvariantReport, RunResult};
use record::timeline::{StepStatus, Unavailable};
use record::verdict::{Decision, Exit, Findings, Verdict, decide};

use crate::expect::{Evidence, Expectation};
use crate::referees::{Host, RefereeNumber, Referees};
use crate::scenario::Scenario;
use crate::timeline::Action;
use crate::{failures, slowdown};

impl Scenario {
    /// Judges a run of this scenario: writes every expectation's judgement and the verdict into the result, and gives the
    /// verdict. A result that was judged before is judged anew.
    pub fn judge(&self, result: &mut RunResult) -> Decision {
        self.count_strikes(result);
        let unavailable = self.unavailable_in(result);
        let skips = self.skips(&unavailable);
        let mut judgements: Vec<_> = {
            let evidence = Evidence::from(&*result);
            let is_cut_short =
                evidence.window.until < self.window().until || result.stopped.is_some();
            let judge = match is_cut_short {
                true => Expectation::judge_cut_short,
                false => Expectation::judge,
            };
            self.expect.iter().map(|e| judge(e, &evidence)).collect()
        };
        let required_steps = self
            .skips(&result.unavailable)
            .steps()
            .filter(|(_, skip)| !skip.is_optional);
        let mut came_to_nothing: Vec<String> = required_steps.map(|(text, _)| text).collect();
        came_to_nothing.extend(self.came_to_nothing(result));
        let stopped = result
            .stopped
            .as_ref()
            .map(|why| format!("stopped early: {why}"));
        came_to_nothing.splice(..0, stopped);
        let mut owed = self.owed(host_of(result));
        owed.retain(|referee| skips.referee(*referee).is_none());
        let mut findings = Findings {
            interrupted: interrupted(result),
            preflight: never_answered(&result.account.total()),
            broken: self.broken(result),
            overloaded: self.overloaded(result),
            no_data: came_to_nothing.clone(),
            ..Findings::default()
        };
        findings.no_data.extend(self.not_refereed(&owed, result));
        let has_documents = result.fleet.responses.agents_with_document > 0;
        let mut skipped = 0;
        for (expectation, judgement) in self.expect.iter().zip(&mut judgements) {
            if let Some(skip) = skips.expectation(expectation, has_documents) {
                skip.apply(judgement);
                skipped += 1;
                if !skip.is_optional || skipped == self.expect.len() {
                    findings.no_data.push(judgement.to_string());
                }
                continue;
            }
            let told = judgement.to_string();
            let told = told
                .split_once(' ')
                .map_or(told.as_str(), |(_, rest)| rest.trim_start());
            match judgement.verdict {
                Verdict::Pass => findings.held += 1,
                // What chance may have broken is not empty.
                Verdict::NoData if expectation.allow_empty && judgement.figure.is_none() => {
                    findings.held += 1;
                }
                Verdict::NoData | Verdict::SoFar | Verdict::Skipped => {
                    findings.no_data.push(told.to_owned());
                }
                Verdict::Fail | Verdict::Overloaded | Verdict::Aborted => {
                    findings.not_held.push(told.to_owned());
                }
            }
        }
        let mut decision = decide(&findings);
        let slowdown = slowdown::in_run(result, &self.fault_periods(result))
            .filter(|_| findings.overloaded.is_empty());
        if decision.exit == Exit::Held {
            decision.reason.push_str(&caveats(result, skipped));
            for clause in failures::describe(result).iter().chain(&slowdown) {
                decision.reason.push_str(&format!("; {clause}"));
            }
        }
        result.notes.extend(slowdown);
        // Whoever reads why it failed believes that all of the time line was part of it.
        if let (Exit::NotHeld, Some(first)) = (decision.exit, came_to_nothing.first()) {
            let more = match came_to_nothing.len() - 1 {
                0 => String::new(),
                more => format!(" (and {more} more)"),
            };
            decision.reason.push_str(&format!("; also, {first}{more}"));
        }
        result.expectations = judgements;
        for report in &mut result.referees {
            let owed = owed.iter().any(|referee| referee.get() == report.number);
            report.owed = owed;
        }
        result.set_decision(&decision);
        decision
    }

    /// The capabilities that an external target lacked at preflight, and those whose control calls failed later.
    fn unavailable_in(&self, result: &RunResult) -> Unavailable {
        let mut unavailable = result.unavailable.clone();
        for (entry, step) in self.timeline.iter().zip(&result.timeline) {
            if let (Host::Foreign, Some(capability), StepStatus::Done(done)) =
                (host_of(result), entry.action.capability(), &step.became)
                && done.refused > 0
            {
                unavailable.insert(capability, format!("a `{capability}` control call failed"));
            }
        }
        unavailable
    }

    /// Writes into the time line how often each of its fault rules has struck.
    fn count_strikes(&self, result: &mut RunResult) {
        let at_portal = result.portal.as_ref().map(|portal| &portal.struck);
        let (at_portal, at_nodes) = (at_portal.cloned(), &result.fleet.struck);
        for (entry, step) in self.timeline.iter().zip(&mut result.timeline) {
            if let (Action::Inject(injection), StepStatus::Done(done)) =
                (&entry.action, &mut step.became)
                && injection.rule.fault.is_counted()
            {
                let name = &injection.rule.name;
                let at_portal = at_portal.as_ref().and_then(|struck| struck.get(name));
                let at_nodes = at_nodes.get(name);
                done.struck = Some(at_portal.unwrap_or(&0) + at_nodes.unwrap_or(&0));
            }
        }
    }

    /// Steps of the time line that showed nothing: their condition was never met, they were refused, or the fault struck nobody. Where it is left
    /// to chance whom it strikes, a small fleet may be spared.
    fn came_to_nothing(&self, result: &RunResult) -> Vec<String> {
        let steps = self.timeline.iter().zip(&result.timeline);
        let nothing = steps.filter(|(entry, step)| {
            let is_of_chance = match &entry.action {
                Action::Inject(injection) => injection.rule.may_spare(self.agents()),
                _ => false,
            };
            // A control adapter that rejects some of its calls leaves part of the fleet untested.
            let is_partial = result.run.portal.is_some()
                && matches!(&step.became, StepStatus::Done(done) if done.refused > 0);
            let ended_early = result.interrupted || result.stopped.is_some();
            (step.became.had_no_effect() || is_partial) && !ended_early && !is_of_chance
        });
        let told = nothing.map(|(_, step)| match &step.became {
            StepStatus::Done(done) if done.refused > 0 => {
                format!("timeline: {}: {done}", step.what)
            }
            StepStatus::Done(done) if done.meant == 0 => {
                format!("a timeline step selected no agents: {}", step.what)
            }
            StepStatus::Done(_) => format!("a fault never triggered: {}", step.what),
            _ => format!("a timeline step was never reached: {}", step.what),
        });
        told.collect()
    }

    /// Where the generator, and not the portal, was the limit.
    fn overloaded(&self, result: &RunResult) -> Vec<String> {
        let mut told = Vec::new();
        let limit = Micros::from(self.generator.lateness_p99_at_most);
        if let Some(late) = result.samples.lateness.quantile(0.99)
            && late > limit
        {
            told.push(format!(
                "the generator could not keep up: 99 % of requests started at most {late} late, {limit} is allowed; \
                 {LESS}"
            ));
        }
        let total = result.account.total();
        let allowed = self.generator.dropped_share_at_most;
        if total.dropped as f64 > allowed.get() * total.planned as f64 {
            told.push(format!(
                "the generator could not keep up: it dropped {} of {} requests, {allowed} is allowed; {LESS}",
                grouped(total.dropped),
                grouped(total.planned)
            ));
        }
        for report in result.referees.iter().filter(|it| it.breaches > 0) {
            if let Some(latest) = self.too_late_for(report, result) {
                told.push(format!(
                    "the generator was up to {latest} late, which may have caused this: {}; {LESS}",
                    breaches(report)
                ));
            }
        }
        for (outcome, what) in [
            (Outcome::ClientPorts, "source ports"),
            (Outcome::ClientFiles, "file descriptors"),
        ] {
            let count = total.ended[outcome];
            if count > 0 {
                told.push(format!(
                    "the generator ran out of {what}: {} requests were not sent",
                    grouped(count)
                ));
            }
        }
        for part in result
            .populations
            .iter()
            .filter(|part| part.agent_count() < part.count)
        {
            let missing = part.count - part.agent_count();
            told.push(format!(
                "{} of {} agents of `{}` are missing from this result, so it cannot be evaluated",
                grouped(missing),
                grouped(part.count),
                part.name
            ));
        }
        told
    }

    /// Invariants that hold in every run.
    pub(crate) fn broken(&self, result: &RunResult) -> Vec<String> {
        let account = result.counter_errors();
        let mut told: Vec<String> = account
            .iter()
            .map(|error| format!("request counters are inconsistent: {error}"))
            .collect();
        let of_agents = result
            .referees
            .iter()
            .filter(|report| report.breaches > 0 && self.too_late_for(report, result).is_none());

        if result.fleet.duplicate_identities > 0 {
            let who = ViolationDetails::from_agents(&result.fleet.doubled);
            let who = who.map_or_else(String::new, |who| format!(", broken {who}"));
            told.push(format!(
                "{} identities are duplicated or shared between agents{who}",
                grouped(result.fleet.duplicate_identities)
            ));
        }
        // Causes come before their effects: an agent with a shared identity cannot open its secrets.
        told.extend(record::summary::violations(result));
        told.extend(of_agents.map(breaches));
        told
    }

    /// How late the generator was at most, if so late that it can have broken itself what this referee judges.
    fn too_late_for(&self, report: &InvariantReport, result: &RunResult) -> Option<Micros> {
        let judges_durations =
            RefereeNumber::new(report.number).is_some_and(RefereeNumber::judges_durations);
        let latest = result.samples.lateness.max()?;
        let limit = Micros::from(self.generator.lateness_p99_at_most);
        (judges_durations && latest > limit).then_some(latest)
    }

    /// Referees that are owed and judged nothing.
    fn not_refereed(&self, owed: &BTreeSet<RefereeNumber>, result: &RunResult) -> Vec<String> {
        let judged = |number| {
            let report = result
                .referees
                .iter()
                .find(|report| report.number == number);
            report.is_some_and(|report| report.judged > 0)
        };
        let why = match self.referees {
            Referees::Named(_) => "`referees` requires it",
            Referees::Default => "this scenario requires it by default",
        };
        owed.iter()
            .copied()
            .filter(|referee| !judged(referee.get()))
            .map(|referee| {
                format!(
                    "invariant {} was never checked, but {why}: {}",
                    referee.get(),
                    self.remedy(referee)
                )
            })
            .collect()
    }
}

/// What helps a generator that could not keep up.
const LESS: &str = "try fewer `--agents` or an idle machine";

/// Whose portal the run was at.
fn host_of(result: &RunResult) -> Host {
    match result.run.portal {
        None => Host::Embedded,
        Some(_) => Host::Foreign,
    }
}

pub(crate) fn interrupted(result: &RunResult) -> Vec<String> {
    match result.interrupted {
        true => vec!["interrupted; the report is partial".to_owned()],
        false => Vec::new(),
    }
}

/// A portal that did not answer a single request is not there, whatever was expected of it.
pub(crate) fn never_answered(total: &EndpointCounters) -> Vec<String> {
    if total.started == 0 || total.of(Class::Answered) > 0 {
        return Vec::new();
    }
    let most = total
        .ended
        .iter()
        .filter(|(_, count)| **count > 0)
        .max_by_key(|(outcome, count)| (**count, std::cmp::Reverse(outcome.index())));
    let most = most.map_or_else(String::new, |(outcome, count)| {
        format!(", most often `{outcome}` ({})", grouped(*count))
    });
    vec![format!(
        "the portal never responded: {} requests were sent{most}",
        grouped(total.started)
    )]
}

/// What a referee has seen.
fn breaches(report: &InvariantReport) -> String {
    let count = match report.breaches {
        1 => "1 violation".to_owned(),
        more => format!("{} violations", grouped(more)),
    };
    let first = report.broken.first();
    format!(
        "invariant {} ({}) had {count}: {}",
        report.number,
        report.name,
        first.map_or("no details", String::as_str)
    )
}

/// Facts that qualify a PASS, each starting with a separator.
fn caveats(result: &RunResult, skipped: usize) -> String {
    let mut text = String::new();
    let steps = result
        .timeline
        .iter()
        .filter(|step| step.became == StepStatus::LeftOut)
        .count();
    if skipped + steps > 0 {
        text.push_str(&format!(
            "; skipped as optional: {skipped} of the expectations, {steps} of the steps"
        ));
    }
    let fleet = &result.fleet;
    if fleet.lost > 0 {
        text.push_str(&format!(
            "; {} of {} agents gave up or never enrolled",
            grouped(fleet.lost),
            grouped(fleet.agents)
        ));
    }
    if result.run.portal.is_some() && fleet.responses.agents_with_document == 0 {
        text.push_str("; no agent received a document");
    }
    if result.run.portal.is_some() && result.notes.iter().any(|it| it.starts_with(UNCHECKED)) {
        text.push_str("; not all content was checked (see the notes)");
    }
    text
}
