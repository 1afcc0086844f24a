//! The real start and end of a live run's timeline steps.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::micros::Micros;

/// The time in which a timeline step was being performed, from the start of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StepSpan {
    /// The step's index in the timeline.
    pub step: usize,
    /// Later than the step's scheduled time if it waited for its condition or for an earlier step.
    pub from: Micros,
    pub until: Micros,
}

/// Adds the spans of another shard. A step lasts from its first start to its last end, and the
/// result is sorted by step.
pub(crate) fn add(ours: &mut Vec<StepSpan>, theirs: Vec<StepSpan>) {
    ours.extend(theirs);
    ours.sort_by_key(|span| (span.step, span.from));
    ours.dedup_by(|later, first| {
        let is_same_step = later.step == first.step;
        if is_same_step {
            first.until = first.until.max(later.until);
        }
        is_same_step
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_span_covers_all_shards() {
        let span = |step, from, until| StepSpan {
            step,
            from: Micros(from),
            until: Micros(until),
        };
        let mut spans = vec![span(2, 9, 9), span(0, 2, 7)];
        add(&mut spans, vec![span(0, 1, 3), span(1, 4, 5)]);
        assert_eq!(spans, [span(0, 1, 7), span(1, 4, 5), span(2, 9, 9)]);
    }
}
