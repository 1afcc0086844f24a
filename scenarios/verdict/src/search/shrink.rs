//! Shrinks a failing scenario to one from which no agent or step can be removed.
//!
//! This module chooses the candidates, and the caller runs them ([`Runner`]). The result depends
//! only on which candidates fail, not on how many run in parallel.
//!
//! An invariant holds in any scenario, so any edit is allowed. An expectation can be made to fail
//! trivially, for example by removing the step that it waits for or by ending the run early. For
//! those, deadlines stay as they are, faults never get stronger or longer, and a scenario that
//! passed without its faults, or without the defects of its releases, must still do so.

mod edit;
mod names;
mod time;

use std::collections::BTreeSet;
use std::time::Duration;

use results::invariant;
use results::invariant::Invariant;
use serde_json::{Value, json};

use self::edit::Edit;
use crate::search::finding::{Check, Failure};
use scenario::draft::{Draft, duration_value};

/// The invariant that, like an expectation, depends on a reachable goal and a deadline.
const CONVERGENCE: u8 = Invariant::Convergence.number();
const MARGIN: Duration = Duration::from_secs(15);

/// Runs scenarios for [`shrink`].
pub trait Runner: Sync {
    /// The failures of a scenario. `None` if it is invalid or did not run to its end.
    fn run(&self, draft: &Draft) -> Option<Vec<Failure>>;

    /// The lowest index below `count` for which `test` returns a value. Tests may run in parallel.
    fn first<T: Send>(
        &self,
        count: usize,
        test: impl Fn(usize) -> Option<T> + Sync,
    ) -> Option<(usize, T)> {
        (0..count).find_map(|index| Some((index, test(index)?)))
    }

    /// Reports a smaller scenario that still fails.
    fn progress(&self, _draft: &Draft) {}
}

/// A scenario and its failure.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Case {
    pub draft: Draft,
    pub failure: Failure,
}

impl Case {
    pub fn new(draft: Draft, failure: Failure) -> Self {
        Self { draft, failure }
    }

    /// A short name for the failed check, suitable for a file.
    pub fn name(&self) -> &str {
        match self.failure.check {
            Check::Panic(_) => "panic",
            Check::RequestCounters => "request-counters",
            Check::Identities => "identities",
            Check::Protocol(_) => "protocol",
            Check::Invariant(number) => invariant::name(number),
            Check::Expectation(index) => {
                let expectation = self.draft.list("expect").get(index);
                let kind = expectation.and_then(|it| it.as_object()?.keys().next());
                kind.map_or("expectation", String::as_str)
            }
        }
    }
}

/// Returns the smallest scenario found in which the same check fails. If the runner stops running
/// scenarios, this is the smallest one so far.
pub fn shrink(case: Case, runner: &impl Runner) -> Case {
    let (isolated, check) = isolate(&case);
    let Some(failure) = failure_of(runner, &isolated, &check) else {
        return case;
    };
    let has_deadline = has_deadline(&check);
    let mut controls: Vec<Control> = vec![edit::without_faults, edit::without_defects];
    controls.retain(|control| has_deadline && passes(runner, &control(&isolated), &check));
    let mut shrinker = Shrinker {
        runner,
        has_deadline,
        controls,
        best: Case::new(isolated, failure),
        rejected: BTreeSet::new(),
    };
    loop {
        let before = shrinker.best.draft.clone();
        while shrinker.apply(edit::fewer_agents) {}
        let mut length = shrinker.best.draft.steps();
        while length > 0 {
            shrinker.apply(|draft| edit::fewer_steps(draft, length));
            length /= 2;
        }
        shrinker.apply(|draft| edit::fewer_settings(draft, has_deadline));
        shrinker.apply(|draft| time::shorter(draft, has_deadline));
        if shrinker.best.draft == before {
            return with_margin(shrinker.best, case.draft.duration(), runner);
        }
    }
}

/// Lets the run continue a little after the failure, up to `longest`, because the timing of a live
/// run or of a corrected agent differs.
fn with_margin(case: Case, longest: Duration, runner: &impl Runner) -> Case {
    if has_deadline(&case.failure.check) {
        return case;
    }
    let mut draft = case.draft.clone();
    let duration = (draft.duration() + MARGIN).min(longest);
    draft.set("duration", duration_value(duration));
    match failure_of(runner, &draft, &case.failure.check) {
        Some(failure) => Case::new(draft, failure),
        None => case,
    }
}

/// Whether the check could be made to fail trivially.
fn has_deadline(check: &Check) -> bool {
    matches!(check, Check::Expectation(_) | Check::Invariant(CONVERGENCE))
}

/// Removes the other checks from a scenario. Returns it with the check's new identity.
fn isolate(case: &Case) -> (Draft, Check) {
    let mut draft = case.draft.clone();
    let mut check = case.failure.check.clone();
    time::make_absolute(&mut draft);
    let mut required: Vec<Value> = Vec::new();
    if let Check::Expectation(failed) = check {
        draft.retain("expect", |index, _| index == failed);
        check = Check::Expectation(0);
    } else {
        // A scenario needs an expectation, and this one holds in every run.
        draft.set("expect", json!([{"duplicate_identities": {"at_most": 0}}]));
        draft.remove("/warm_up");
    }
    // A live run cannot check convergence.
    if let Check::Invariant(number) = check
        && number != CONVERGENCE
    {
        required.push(invariant::name(number).into());
    }
    draft.remove("/referees");
    draft.remove("/about");
    draft.set("invariants", required.into());
    (draft, check)
}

fn failure_of(runner: &impl Runner, draft: &Draft, check: &Check) -> Option<Failure> {
    runner.run(draft)?.into_iter().find(|it| it.check == *check)
}

/// Removes a possible cause from a scenario.
type Control = fn(&Draft) -> Draft;

fn passes(runner: &impl Runner, draft: &Draft, check: &Check) -> bool {
    runner
        .run(draft)
        .is_some_and(|failures| failures.iter().all(|it| it.check != *check))
}

struct Shrinker<'a, R> {
    runner: &'a R,
    has_deadline: bool,
    /// The controls with which the original scenario passes the check.
    controls: Vec<Control>,
    best: Case,
    /// The edits that were tried in vain on the current scenario.
    rejected: BTreeSet<Edit>,
}

impl<R: Runner> Shrinker<'_, R> {
    /// Tries each edit in turn, and keeps those that preserve the failure. Returns whether any did.
    fn apply(&mut self, edits_of: impl Fn(&Draft) -> Vec<Edit>) -> bool {
        let mut position = 0;
        let mut has_shrunk = false;
        loop {
            let edits = edits_of(&self.best.draft);
            let edits = edits.get(position..).unwrap_or_default();
            let Some((index, case)) = self.runner.first(edits.len(), |it| self.test(&edits[it]))
            else {
                self.rejected.extend(edits.iter().cloned());
                return has_shrunk;
            };
            self.runner.progress(&case.draft);
            self.rejected.clear();
            self.best = case;
            has_shrunk = true;
            position += index;
        }
    }

    /// The edited scenario, if it still fails in the same way.
    fn test(&self, edit: &Edit) -> Option<Case> {
        if self.rejected.contains(edit) {
            return None;
        }
        let before = &self.best.draft;
        let check = &self.best.failure.check;
        let draft = edit.apply(before);
        if draft == *before || self.has_deadline && !edit::keeps_goal_reachable(before, &draft) {
            return None;
        }
        let failure = failure_of(self.runner, &draft, check)?;
        if !self
            .controls
            .iter()
            .all(|control| passes(self.runner, &control(&draft), check))
        {
            return None;
        }
        Some(Case::new(draft, failure))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scenario::Scenario;

    const SOURCE: &str = r#"
        name = "t"
        duration = "1h"
        population = [{ name = "a", count = 500 }, { name = "b", count = 70, tempo = 0.5 }]
        expect = [{ enrolled = { exactly = "all" } }, { recovery = { after = "30m", within = "5m" } }]
        timeline = [
            { at = "1m", do.operation = { kind = "agent.rotate_key" } },
            { at = "5m", do.inject = { name = "other", fault = "api_down" } },
            { at = "6m", do.clear = "other" },
            { at = "10m", do.inject = { name = "cause", fault = "partition", lasts = "until_cleared" } },
            { at = "20m", do.clear = "cause" },
        ]
    "#;

    /// A runner in which `check` fails in the valid scenarios that satisfy a predicate.
    struct Model<F>(Check, F);

    impl<F: Fn(&Draft, &str) -> bool + Sync> Runner for Model<F> {
        fn run(&self, draft: &Draft) -> Option<Vec<Failure>> {
            draft.to_scenario().ok()?;
            let failure = Failure {
                check: self.0.clone(),
                message: String::new(),
            };
            let fails = self.1(draft, &draft.to_string());
            Some(fails.then_some(failure).into_iter().collect())
        }
    }

    fn case(check: Check) -> Case {
        let draft = Draft::from_source(&Scenario::parse("t", SOURCE).unwrap(), SOURCE).unwrap();
        let message = String::new();
        Case::new(draft, Failure { check, message })
    }

    #[test]
    fn invariant_shrinks_to_fewest_agents_steps_and_seconds() {
        let model = Model(Check::Invariant(6), |draft: &Draft, text: &str| {
            draft.agents() >= 37 && text.contains("partition") && draft.duration().as_secs() >= 90
        });
        let draft = shrink(case(Check::Invariant(6)), &model).draft;
        assert_eq!((draft.agents(), draft.steps()), (37, 1), "{draft}");
        // Periods before a step shrink by at least four seconds at a time.
        let seconds = (draft.duration() - MARGIN).as_secs();
        assert!((90..94).contains(&seconds), "{draft}");
        assert!(draft.to_string().contains("invariants = [\"pacing\"]"));
    }

    #[test]
    fn expectation_keeps_its_deadline_and_its_cause() {
        // Without the operation, the expectation would fail for another reason.
        let model = Model(Check::Expectation(0), |_: &Draft, text: &str| {
            text.contains("partition") || !text.contains("rotate_key")
        });
        let shrunk = shrink(case(Check::Expectation(1)), &model);
        let draft = &shrunk.draft;
        assert_eq!(shrunk.name(), "recovery");
        assert_eq!((draft.agents(), draft.steps()), (1, 3), "{draft}");
        let time = |pointer| scenario::draft::duration_of(draft.get(pointer).unwrap()).unwrap();
        let cleared = time("/timeline/2/at");
        let after = time("/expect/0/recovery/after");
        assert!(cleared < Duration::from_secs(10), "{draft}");
        assert_eq!((after - cleared).as_secs(), 600);
        assert_eq!((draft.duration() - after).as_secs(), 1_800);
    }

    #[test]
    fn scenario_is_unchanged_if_nothing_runs() {
        let model = Model(Check::Identities, |_: &Draft, _: &str| false);
        let original = case(Check::Identities);
        assert_eq!(shrink(original.clone(), &model), original);
    }
}
