//! The verdict on an `each_agent` expectation, its sentence, and the histories of the agents that
//! failed.

use results::population::{AgentHistory, HistoryEvent, HistoryEventKind, Reactions};
use results::{
    Bound, Details, Evaluation, Micros, Quantity, RunResult, Verdict, ViolationDetails, grouped,
    pluralize,
};

use super::{EachAgent, Timing};
use crate::expect::expectation::Expectation;
use crate::scenario::validated::Scenario;

/// How far the run has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Running,
    CutShort,
    Finished,
}

impl Scenario {
    /// Evaluates the expectation at `index`, if it is an `each_agent`. Before the planned end, only
    /// a certain failure is one.
    pub fn evaluate_each_agent(
        &self,
        index: usize,
        details: &Details,
        stage: Stage,
    ) -> Option<Evaluation> {
        let expectation = self.expect.get(index)?;
        let rule = expectation.each_agent()?;
        let none = Reactions::default();
        let reactions = details.reactions_of(index).unwrap_or(&none);
        let triggered = reactions.triggered();
        let failed = reactions.failed.agents();

        // More agents may still meet the trigger, which would allow more failures.
        let most_agents = match stage {
            Stage::Running | Stage::CutShort => self.agents_in_scope(expectation),
            Stage::Finished => triggered,
        };
        let verdict = if failed > rule.failures_allowed(most_agents) {
            Verdict::Fail
        } else if stage == Stage::Running {
            Verdict::SoFar
        } else if triggered > 0 && failed + reactions.undecided <= rule.failures_allowed(triggered)
        {
            Verdict::Pass
        } else {
            Verdict::NoData
        };

        let has_value = triggered > 0 && verdict != Verdict::NoData;
        let place = match (verdict, stage) {
            (Verdict::NoData, Stage::CutShort) => "the run ended early".to_owned(),
            (Verdict::NoData, _) => self.undecided_text(expectation, rule, reactions),
            (Verdict::SoFar, _) if triggered == 0 => "no agent has met the trigger yet".to_owned(),
            (Verdict::SoFar, _) => remark(reactions).unwrap_or_else(|| "so far".to_owned()),
            _ => remark(reactions).unwrap_or_else(|| "whole run".to_owned()),
        };
        let names = (reactions.failed.names_to_show(), failed);
        let violation = ViolationDetails::new(reactions.first_failure, names)
            .filter(|_| verdict == Verdict::Fail)
            .map(|it| it.with_cause(cause(reactions)));
        Some(Evaluation {
            text: expectation.text(),
            verdict,
            figure: has_value.then(|| Quantity::Count(rule.value(reactions))),
            of: has_value.then_some(triggered),
            bound: rule.bound(triggered),
            place,
            broke: violation,
            measured: None,
        })
    }

    pub(super) fn agents_in_scope(&self, expectation: &Expectation) -> u64 {
        let selected = self.populations.iter().filter(|it| expectation.covers(it));
        selected.map(|it| it.count).sum()
    }

    /// Moves the histories of the failed agents into their evaluations. A shard keeps them for the
    /// merge.
    pub fn explain_reactions(
        &self,
        result: &RunResult,
        details: &mut Details,
        evaluations: &mut [&mut Evaluation],
    ) {
        for reactions in &mut details.reactions {
            let index = reactions.expectation;
            let recorded = if result.shard.is_some() {
                reactions.failed.clone().take_histories()
            } else {
                reactions.failed.take_histories()
            };
            let rule = self.expect.get(index).and_then(Expectation::each_agent);
            let evaluation = evaluations
                .get_mut(index)
                .filter(|it| it.verdict == Verdict::Fail);
            let (Some(rule), Some(evaluation)) = (rule, evaluation) else {
                continue;
            };
            let from_trigger = |history: AgentHistory| {
                let trigger = reactions.failed.start_of(&history.agent)?;
                Some(rule.history_from(trigger, self.with_steps(history, result)))
            };
            let mut histories: Vec<_> = recorded.into_iter().filter_map(from_trigger).collect();
            // An earlier evaluation has taken them.
            if histories.is_empty()
                && let Some(earlier) = result.expectations.get(index)
            {
                histories = earlier.histories().to_vec();
            }
            evaluation.broke = ViolationDetails::with_histories(evaluation.broke.take(), histories);
        }
    }

    /// Stores the sentence of each evaluation that has agents to count.
    pub fn word_reactions(&self, details: &mut Details, evaluations: &[Evaluation]) {
        for reactions in &mut details.reactions {
            let index = reactions.expectation;
            let evaluated = self.expect.get(index).zip(evaluations.get(index));
            reactions.sentence = evaluated
                .and_then(|(expectation, evaluation)| sentence(expectation, reactions, evaluation));
        }
    }
}

impl EachAgent {
    fn failures_allowed(&self, agents: u64) -> u64 {
        // The epsilon compensates for shares such as 0.9 that are inexact in binary.
        let required = (self.share.get() * agents as f64 - 1e-9).ceil() as u64;
        agents.saturating_sub(required)
    }

    /// The number of agents that did what the reaction describes.
    fn value(&self, reactions: &Reactions) -> u64 {
        if self.requires_reaction() {
            reactions.complied
        } else {
            reactions.failed.agents()
        }
    }

    /// The limit on [`Self::value`].
    pub(crate) fn bound(&self, triggered: u64) -> Bound {
        let allowed = self.failures_allowed(triggered);
        if self.requires_reaction() {
            Bound::AtLeast(Quantity::Count(triggered - allowed))
        } else {
            Bound::AtMost(Quantity::Count(allowed))
        }
    }

    /// The part of a history from the `trigger` on, with a mark at the trigger and at the deadline.
    fn history_from(&self, trigger: Micros, history: AgentHistory) -> AgentHistory {
        // A history has whole milliseconds.
        let start = Micros::from_ms(trigger.0 / 1_000);
        let mark = |at, text| {
            let mut event = HistoryEvent::new(at, HistoryEventKind::Timeline, text);
            event.milestone = true;
            event
        };
        let mut events = vec![mark(
            start,
            format!("the trigger: {}", self.trigger_phrase("its")),
        )];
        events.extend(history.events.into_iter().filter(|it| it.until >= start));
        if let Timing::Within(limit) = self.timing {
            events.push(mark(trigger + limit.into(), "the deadline".to_owned()));
        }
        AgentHistory::new(history.agent, events, history.omitted)
    }
}

/// What qualifies the count of a decided expectation.
fn remark(reactions: &Reactions) -> Option<String> {
    // An agent that never reacted is slower than any that did.
    let is_slowest_known = reactions.failed.agents() == reactions.late;
    let slowest = reactions.slowest.filter(|_| is_slowest_known);
    let slowest = slowest.map(|it| format!("slowest: {it}"));
    let shortest = reactions.shortest_wait.as_ref();
    let shortest = shortest.map(|(time, _)| format!("shortest wait: {time}"));
    let undecided =
        (reactions.undecided > 0).then(|| format!("{} undecided", grouped(reactions.undecided)));
    let late = (reactions.late_triggers > 0).then(|| {
        let triggers = pluralize(reactions.late_triggers, "trigger");
        format!("{triggers} came too late to judge")
    });
    let left_out = (reactions.left_out > 0).then(|| {
        let agents = pluralize(reactions.left_out, "revoked or rejected agent");
        format!("{agents} left out")
    });
    [slowest, shortest, undecided, late, left_out]
        .into_iter()
        .fold(None, join)
}

/// Why agents have failed to react, as far as that is known.
fn cause(reactions: &Reactions) -> Option<String> {
    let late = (reactions.late > 0).then(|| format!("{} reacted late", grouped(reactions.late)));
    let stopped =
        (reactions.stopped > 0).then(|| format!("{} had stopped", grouped(reactions.stopped)));
    join(late, stopped)
}

fn join(first: Option<String>, second: Option<String>) -> Option<String> {
    first
        .into_iter()
        .chain(second)
        .reduce(|first, second| format!("{first}, {second}"))
}

/// Such as `997 of 1,000 agents synced within 10 s of a 426; not nodes-7, nodes-12, nodes-90`.
fn sentence(
    expectation: &Expectation,
    reactions: &Reactions,
    evaluation: &Evaluation,
) -> Option<String> {
    let rule = expectation.each_agent()?;
    let triggered = reactions.triggered();
    if triggered == 0 || evaluation.verdict == Verdict::Skipped {
        return None;
    }

    let heading = evaluation
        .violated_duty()
        .or(expectation.shown_title())
        .map_or_else(String::new, |it| format!("{it}: "));
    let population = expectation.population.as_ref();
    let count = match rule.value(reactions) {
        // Beside the name of a population, a number is easier to read.
        0 if !rule.requires_reaction() && population.is_none() => "none".to_owned(),
        count => grouped(count),
    };
    let mut text = format!(
        "{heading}{count} of {}{} {}",
        pluralize(triggered, "agent"),
        population.map_or_else(String::new, |name| format!(" in `{name}`")),
        rule.result_phrase(triggered == 1)
    );
    if !rule.during.is_unbounded() {
        text += &format!(" {}", rule.during.to_string().trim_end());
    }
    if evaluation.verdict == Verdict::NoData {
        return Some(format!("{text}, but {}", evaluation.place));
    }

    let remark = join(evaluation.cause().map(str::to_owned), remark(reactions));
    let named = evaluation.broke.as_ref().map_or(&[][..], |it| it.agents());
    if !named.is_empty() {
        let names: Vec<String> = named.iter().map(ToString::to_string).collect();
        text += if rule.requires_reaction() {
            "; not "
        } else {
            ": "
        };
        text += &names.join(", ");
        if let more @ 1.. = reactions.failed.agents() - named.len() as u64 {
            text += &format!(" and {} more", grouped(more));
        }
    }
    if let Some(remark) = remark {
        text += &format!(" ({remark})");
    }
    Some(text)
}
