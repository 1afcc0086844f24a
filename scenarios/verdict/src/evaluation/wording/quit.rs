//! The last lines of a run that the user stopped on the dashboard. They are only printed: the
//! result stores the same verdict as for a signal.

use results::run::StepStatus;
use results::{Conclusion, Micros, RunResult, Verdict, pluralize};

use super::changed_by_hand;
use scenario::Scenario;

/// Says when the run was stopped, what it had shown by then, and what it did not evaluate. The
/// remarks of `stored` name the problems, so they stay.
pub fn conclusion_after_quit(
    scenario: &Scenario,
    result: &RunResult,
    stored: Conclusion,
) -> Conclusion {
    let count = |verdicts: &[Verdict]| {
        let evaluations = result.expectations.iter();
        evaluations
            .filter(|it| verdicts.contains(&it.verdict))
            .count() as u64
    };
    let end = result.run.window.until;

    let mut omitted = Vec::new();
    let remaining = Micros::from(scenario.duration).since(end);
    if remaining >= Micros::from_seconds(1) {
        let remaining = remaining.format_whole_seconds();
        omitted.push(format!("the remaining {remaining} of the scenario"));
    }
    let steps = result.timeline.iter();
    let steps = steps.filter(|it| it.became == StepStatus::ToCome);
    if let steps @ 1.. = steps.count() as u64 {
        omitted.push(format!("{} of the timeline", pluralize(steps, "step")));
    }
    if let undecided @ 1.. = count(&[Verdict::NoData, Verdict::SoFar, Verdict::Skipped]) {
        omitted.push(pluralize(undecided, "expectation"));
    }
    let mut remarks = Vec::new();
    if !omitted.is_empty() {
        remarks.push(format!("not evaluated: {}", omitted.join(", ")));
    }
    remarks.extend(stored.remarks);

    let mut sentence = format!(
        "you stopped the run at {}; until then, {} passed",
        end.format_whole_seconds(),
        pluralize(count(&[Verdict::Pass]), "expectation")
    );
    if let failed @ 1.. = count(&[Verdict::Fail, Verdict::Overloaded]) {
        sentence += &format!(" and {failed} did not");
    }
    if result.referees.iter().any(|report| report.breaches > 0) {
        sentence += ", but an invariant was violated";
    }
    sentence += &changed_by_hand(scenario).unwrap_or_default();
    Conclusion {
        sentence,
        remarks,
        ..stored
    }
}
