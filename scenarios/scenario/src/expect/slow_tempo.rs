//! Finds the expectations for which `--tempo` may leave too little time. It slows the agents down
//! and keeps the scenario's times, so a healthy target can miss them.
//!
//! The fleet is busy for a while after its start and after each step. An expectation is at risk if
//! it measures during such a period, and that activity can change its value. The periods are
//! generous, because a failure must not be blamed on the target in error.
//!
//! A fault that lasts until the end is no such period, because more time would not help.

use std::time::Duration;

use protocol::endpoint::Endpoint;
use results::population::AgentName;
use results::{Evaluation, Micros, Verdict, pluralize};

use super::each_agent::{Timing, Trigger};
use super::expectation::{Expectation, Expected};
use super::measure::{completed, successes};
use super::{Evidence, Limit, PeakLimit, from_start, withdraw_value};
use crate::fault::RuleDuration;
use crate::fault::effects::Symptom;
use crate::fault::rule::FaultRule;
use crate::scenario::validated::Scenario;
use crate::setup::share::Share;
use crate::timeline::entry::{Action, TimelineEntry};

// These are times at the real pace.
/// From an agent's boot until it has enrolled.
const START_TIME: Duration = Duration::from_secs(60);
/// From a new document until an agent has applied and reported it.
const DOCUMENT_TIME: Duration = Duration::from_secs(120);
/// The longest regular gap between two syncs.
const SYNC_GAP: Duration = Duration::from_secs(45);
/// From the end of a fault until an agent works again: the longest backoff, and a restart.
const RECOVERY_TIME: Duration = Duration::from_mins(7);
/// The longest operation or update, with its reboots.
const OPERATION_TIME: Duration = Duration::from_mins(30);

/// The endpoints that a working agent calls regularly.
const PERIODIC: [Endpoint; 2] = [Endpoint::Sync, Endpoint::CheckIn];

/// What keeps agents from syncing steadily.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activity {
    Start,
    Document,
    Operation,
    Fault,
}

const ANY: &[Activity] = &[
    Activity::Start,
    Activity::Document,
    Activity::Operation,
    Activity::Fault,
];

struct BusyPeriod {
    activity: Activity,
    from: Micros,
    until: Micros,
}

/// A time from which agents cannot sync for the rest of the run.
struct Outage<'a> {
    from: Micros,
    /// The names of the affected populations.
    populations: Vec<&'a str>,
}

impl FaultRule {
    /// Whether an agent gets past the rule while it is still active. A slower agent does so later.
    fn can_be_overcome(&self) -> bool {
        self.times.is_some()
            || self.when.to.is_some()
            || self.when.agent_version.is_some()
            || self.fault.clock().is_some()
    }

    /// Whether it fails every sync or check-in of the agents that it selects.
    fn blocks_syncs(&self) -> bool {
        let is_blocking = match self.fault.properties().symptom {
            Symptom::Withheld => true,
            Symptom::Revoked => false,
            _ => self.fault.fails_requests(),
        };
        is_blocking
            && self.when.probability.is_none_or(|it| it == Share::ALL)
            && self.when.every.is_none_or(|it| it == 1)
            && PERIODIC.into_iter().any(|it| self.affects(Some(it)))
    }
}

/// The busy periods of a run at the tempo of `--tempo`.
struct Outlook<'a> {
    scenario: &'a Scenario,
    tempo: f64,
    periods: Vec<BusyPeriod>,
    outages: Vec<Outage<'a>>,
}

impl<'a> Outlook<'a> {
    /// `None` unless `--tempo` slows agents down.
    fn of(scenario: &'a Scenario) -> Option<Self> {
        scenario.slowed_from?;
        let mut outlook = Self {
            scenario,
            tempo: scenario.populations.first()?.tempo,
            periods: Vec::new(),
            outages: Vec::new(),
        };
        for population in &scenario.populations {
            let arrival = population.arrival.length();
            let start = population.node.boot_time.at(1.0) + START_TIME;
            outlook.add(Activity::Start, Duration::ZERO, arrival, start);
            outlook.add(
                Activity::Document,
                Duration::ZERO,
                arrival,
                start + DOCUMENT_TIME,
            );
            if population.node.crash_share != Share::NONE {
                outlook.add_fault(Duration::ZERO, scenario.duration);
            }
        }
        let portal = &scenario.portal;
        for injection in portal.profile.initial_rules(portal.chance) {
            outlook.add_rule(&injection.rule, Duration::ZERO, scenario.duration);
        }
        for step in &scenario.timeline {
            outlook.add_step(step);
        }
        Some(outlook)
    }

    fn add_step(&mut self, step: &TimelineEntry) {
        let whole_run = self.scenario.duration;
        // A step with a condition can happen at any later time.
        let wait = step.once.as_ref().map_or(Duration::ZERO, |_| whole_run);
        match &step.action {
            Action::SetDocument { document, .. }
                if document.agent_version != self.scenario.first_agent_version() =>
            {
                self.add(Activity::Operation, step.at, wait, OPERATION_TIME);
            }
            Action::SetDocument { .. } | Action::SetSite { .. } => {
                self.add(Activity::Document, step.at, wait, DOCUMENT_TIME);
            }
            // Agents fail from their update until their rollback.
            Action::Release(release) if release.defect.is_some() => {
                self.add_fault(step.at, whole_run);
            }
            Action::Operation(_) | Action::Release(_) => {
                self.add(Activity::Operation, step.at, wait, OPERATION_TIME);
            }
            Action::Inject(injection) => self.add_rule(&injection.rule, step.at, wait),
            Action::Crash { share, lasts } if step.at + *lasts >= whole_run => {
                let populations = self.scenario.populations.iter().enumerate();
                let crashed = populations
                    .filter(|(index, _)| share.population().is_none_or(|it| it == *index));
                self.outages.push(Outage {
                    from: step.at.into(),
                    populations: crashed.map(|(_, it)| it.name.as_str()).collect(),
                });
            }
            Action::Crash { lasts, .. } => self.add_fault(step.at, wait + *lasts),
            Action::Revoke { .. }
            | Action::ResetPortal
            | Action::RestartPortal { .. }
            | Action::Command(_) => {
                self.add_fault(step.at, wait);
            }
            Action::Clear(_) => {}
        }
    }

    /// Adds a rule that starts at `at`, or up to `wait` later.
    fn add_rule(&mut self, rule: &FaultRule, at: Duration, wait: Duration) {
        let scenario = self.scenario;
        let lasts = match rule.lasts {
            RuleDuration::For(lasts) => lasts,
            RuleDuration::UntilCleared => scenario.duration,
        };
        let may_end_it = |step: &TimelineEntry| {
            let ends_it = match &step.action {
                Action::Clear(name) => name.as_ref().is_none_or(|it| *it == rule.name),
                action => *action == Action::ResetPortal,
            };
            ends_it && (step.at >= at || step.once.is_some())
        };
        let may_end = at + lasts < scenario.duration || scenario.timeline.iter().any(may_end_it);

        if may_end || rule.can_be_overcome() {
            self.add_fault(at, wait + lasts);
        } else if rule.blocks_syncs() {
            let names = scenario.populations.iter().map(|it| it.name.as_str());
            let is_selected = |name: &&str| {
                let first = AgentName {
                    cluster: format!("clu_{name}-1"),
                    node: format!("{name}-1"),
                };
                scenario.may_select(rule, &first)
            };
            self.outages.push(Outage {
                from: (at + rule.when.after).into(),
                populations: names.filter(is_selected).collect(),
            });
        }
    }

    fn add_fault(&mut self, from: Duration, lasts: Duration) {
        self.add(Activity::Fault, from, lasts, RECOVERY_TIME);
    }

    /// Adds a period that `lasts` a time of the scenario, and then the `reaction` of an agent.
    fn add(&mut self, activity: Activity, from: Duration, lasts: Duration, reaction: Duration) {
        self.periods.push(BusyPeriod {
            activity,
            from: from.into(),
            until: (from + lasts + reaction.mul_f64(self.tempo)).into(),
        });
    }

    fn is_busy(&self, activities: &[Activity], from: Micros, until: Micros) -> bool {
        self.periods.iter().any(|period| {
            activities.contains(&period.activity) && period.from < until && period.until > from
        })
    }

    /// Whether a deadline may be too short for a reaction that takes the `usual` time, unless an
    /// operation or a fault delays it.
    fn is_tight(&self, deadline: Duration, usual: Duration) -> bool {
        let end = self.scenario.window().until;
        let needed = if self.is_busy(&[Activity::Operation], Micros::ZERO, end) {
            OPERATION_TIME
        } else if self.is_busy(&[Activity::Fault], Micros::ZERO, end) {
            RECOVERY_TIME
        } else {
            usual
        };
        deadline.as_secs_f64() < needed.max(usual).as_secs_f64() * self.tempo
    }

    fn is_at_risk(&self, expectation: &Expectation) -> bool {
        let expected = &expectation.expected;
        let end = self.scenario.window().until;
        let window = expected.window(self.scenario.window());
        let measures =
            |activities: &[Activity]| self.is_busy(activities, window.from, window.until);
        let ends_during = |activities: &[Activity]| self.is_busy(activities, end, end);
        let has_faults = self.is_busy(&[Activity::Fault], Micros::ZERO, end);

        let is_at_risk = match expected {
            Expected::Latency { .. }
            | Expected::DuplicateIdentities { .. }
            | Expected::Metric(_) => false,
            Expected::Enrolled { .. } => ends_during(&[Activity::Start, Activity::Fault]),
            // A fault that lasts as long as before meets another phase of the work.
            Expected::Operations { .. } | Expected::Updated { .. } | Expected::Results { .. } => {
                has_faults || ends_during(ANY)
            }
            Expected::Convergence { within, .. } => {
                self.is_tight(*within, START_TIME + DOCUMENT_TIME) || ends_during(ANY)
            }
            Expected::Recovery { after, within, .. } => {
                self.is_tight(*within, SYNC_GAP)
                    || self.is_busy(&[Activity::Start], (*after).into(), end)
            }
            Expected::EachAgent(rule) => match (rule.timing, &rule.trigger) {
                (Timing::Within(deadline), _) => {
                    let usual = (START_TIME + DOCUMENT_TIME)
                        .saturating_mul(u32::try_from(rule.count).unwrap_or(u32::MAX));
                    self.is_tight(deadline, usual)
                }
                // A slower agent meets a fault later, and so may be asked to wait less.
                (Timing::NotFor(_), Trigger::Request(_) | Trigger::FaultyRequest(_)) => has_faults,
                (Timing::Never, Trigger::Request(_) | Trigger::FaultyRequest(_)) => false,
                (_, Trigger::Step(_) | Trigger::FaultStart(_) | Trigger::Time(_)) => {
                    self.is_busy(ANY, Micros::ZERO, end)
                }
            },
            Expected::Staleness { at_most, .. } => self.is_tight(*at_most, SYNC_GAP),
            // A host's first check-in ends as `ok`, and its later ones as `not_modified`.
            Expected::Share {
                endpoint: Some(Endpoint::CheckIn),
                outcome,
                ..
            } if outcome.is_success() => measures(ANY),
            Expected::Share { .. } | Expected::Retries { .. } => measures(&[Activity::Fault]),
            Expected::Count {
                outcome,
                limit: Limit::AtMost(_) | Limit::Exactly(0),
                ..
            }
            | Expected::CountPerAgent { outcome, .. } => {
                measures(&[Activity::Fault]) || (outcome.includes_successes() && measures(ANY))
            }
            Expected::Throughput {
                limit: Limit::AtMost(_),
                ..
            } => measures(ANY),
            // Slower agents send fewer requests.
            Expected::Count { .. } | Expected::Throughput { .. } => true,
            Expected::Peak {
                at_most: PeakLimit::Times(_, steady),
                ..
            } => {
                let steady = steady.resolve(self.scenario.window());
                measures(ANY) || self.is_busy(ANY, steady.from, steady.until)
            }
            Expected::Peak { .. } | Expected::SyncDeficit { .. } | Expected::Agents { .. } => {
                measures(ANY)
            }
        };
        is_at_risk
            && !self.scenario.is_declared(expectation)
            && !self.meets_injected_outage(expectation)
    }

    /// Whether the expectation measures after `from`, when an outage starts that lasts until the
    /// end.
    fn meets_outage(&self, expectation: &Expectation, from: Micros) -> bool {
        match &expectation.expected {
            // An agent can react correctly to an outage, and needs its time for that.
            Expected::EachAgent(_) => false,
            Expected::Recovery { after, within, .. } => {
                let last = expectation.each.last().unwrap_or(after);
                from < Micros::from(*last + *within)
            }
            other => from < other.window(self.scenario.window()).until,
        }
    }

    fn meets_injected_outage(&self, expectation: &Expectation) -> bool {
        let population = expectation.population.as_deref();
        self.outages.iter().any(|outage| {
            population.is_none_or(|name| outage.populations.contains(&name))
                && self.meets_outage(expectation, outage.from)
        })
    }

    /// Whether the target itself stopped serving the agents for good: since their last success,
    /// they failed once each on average, and no passing fault can have caused that.
    fn meets_observed_outage(&self, expectation: &Expectation, evidence: &Evidence<'_>) -> bool {
        expectation.within_population(evidence, |evidence| {
            let run = from_start(evidence.window.until);
            let mut from = run.from;
            let mut failures = 0;
            for step in evidence.series.steps(run) {
                let counts = PERIODIC.map(|it| evidence.series.ended_during(step, Some(it)));
                if counts.iter().any(|it| successes(it) > 0) {
                    from = step.until;
                    failures = 0;
                } else {
                    failures += counts.iter().map(completed).sum::<u64>();
                }
            }
            failures >= evidence.agents.max(2)
                && !self.is_busy(&[Activity::Fault], run.until, run.until)
                && self.meets_outage(expectation, from)
        })
    }

    /// Whether failed requests alone violate a minimum share of successes, although no fault can
    /// have caused them.
    fn fails_by_errors(&self, expectation: &Expectation, evidence: &Evidence<'_>) -> bool {
        let expected = &expectation.expected;
        let Expected::Share {
            outcome,
            limit: Limit::AtLeast(minimum) | Limit::Exactly(minimum),
            ..
        } = expected
        else {
            return false;
        };
        let window = expected.window(self.scenario.window());
        if !outcome.is_success() || self.is_busy(&[Activity::Fault], window.from, window.until) {
            return false;
        }
        let counts = expectation.within_population(evidence, |it| expected.outcome_counts(it));
        counts.is_some_and(|it| (successes(&it) as f64) < minimum.get() * completed(&it) as f64)
    }
}

impl Scenario {
    /// Warns before a run that `--tempo` may leave too little time for some expectations.
    pub fn tempo_warning(&self) -> Option<String> {
        let outlook = Outlook::of(self)?;
        let at_risk = self.expect.iter().filter(|it| outlook.is_at_risk(it));
        let count = at_risk.count() as u64;
        let written = self.slowed_from?;
        let tempo = self.spec.tempo?;
        (count > 0).then(|| {
            format!(
                "the scenario's times are written for tempo {written}, and at --tempo {tempo} they may be too short for {}; missing such \
                 an expectation gives NO_DATA instead of FAIL. Use --real-pace instead of --tempo to stretch the times",
                pluralize(count, "expectation")
            )
        })
    }

    /// Withdraws a failure that `--tempo` may have caused. Returns whether the expectation is
    /// undecided for that reason.
    pub fn excuse_slow_tempo(
        &self,
        expectation: &Expectation,
        evidence: &Evidence<'_>,
        evaluation: &mut Evaluation,
    ) -> bool {
        let is_undecided = evaluation.verdict == Verdict::NoData && !expectation.allow_empty;
        if evaluation.verdict != Verdict::Fail && !is_undecided {
            return false;
        }
        let Some(outlook) = Outlook::of(self) else {
            return false;
        };
        if !outlook.is_at_risk(expectation)
            || outlook.fails_by_errors(expectation, evidence)
            || outlook.meets_observed_outage(expectation, evidence)
        {
            return false;
        }
        let measured = evaluation.formatted_value();
        let measured = measured.map_or_else(String::new, |value| format!("measured {value}, "));
        evaluation.place = format!(
            "{measured}{}; the scenario may be too short at this tempo",
            evaluation.place
        );
        withdraw_value(evaluation, Verdict::NoData);
        true
    }
}
