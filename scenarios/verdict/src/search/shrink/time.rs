//! Shortens a scenario by removing time between its events, which keep their order.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::edit::Edit;
use scenario::Relative;
use scenario::draft::{Draft, duration_of, duration_value};

/// Shortens each period between two events, the last one first. With a deadline, only the periods
/// before both the last step and the first evaluated time.
pub(super) fn shorter(draft: &Draft, has_deadline: bool) -> Vec<Edit> {
    let steps = draft
        .list("timeline")
        .iter()
        .flat_map(|step| [duration_of(&step["at"]), fault_end(step)]);
    let mut events: BTreeSet<Duration> = steps.flatten().collect();
    let mut limit = draft.duration();
    if has_deadline {
        let mut steps = draft.list("timeline").iter();
        // A rule without `lasts` ends at a time that would not move with the other events.
        let has_default_end =
            steps.any(|it| it["do"]["inject"].is_object() && it["do"]["inject"]["lasts"].is_null());
        let last_step = events.range(..limit).next_back().copied();
        let evaluated = expectation_times(draft)
            .into_iter()
            .filter_map(|pointer| duration_of(draft.get(&pointer)?));
        limit = evaluated.fold(last_step.unwrap_or_default(), Duration::min);
        if has_default_end {
            limit = limit.min(events.first().copied().unwrap_or_default());
        }
    }
    events.extend([Duration::ZERO, limit]);
    let events: Vec<Duration> = events.range(..=limit).copied().collect();
    let mut edits = Vec::new();
    for period in events.windows(2).rev() {
        let end = period[1];
        let seconds = period[1].saturating_sub(period[0]).as_secs();
        let lengths = [seconds.saturating_sub(1), seconds / 2, seconds / 8, 1];
        let lengths = BTreeSet::from(lengths).into_iter().rev();
        // Single seconds are only worth their runs at the end of the scenario.
        let least = if end == draft.duration() { 1 } else { 4 };
        let lengths = lengths.filter(|it| *it < seconds && *it >= least.min(seconds - 1).max(1));
        edits.extend(lengths.map(|length| Edit::RemoveTime {
            end,
            length: Duration::from_secs(length),
        }));
    }
    edits
}

/// Moves everything from `end` on earlier by `length`.
pub(super) fn remove(draft: &mut Draft, end: Duration, length: Duration) {
    let mut pointers = expectation_times(draft);
    pointers.extend(["/duration", "/warm_up"].map(str::to_owned));
    pointers.extend(step_times(draft));
    pointers.retain(|it| draft.get(it).and_then(duration_of) >= Some(end));
    for (index, step) in draft.list("timeline").iter().enumerate() {
        if duration_of(&step["at"]) < Some(end) && fault_end(step) >= Some(end) {
            pointers.push(format!("/timeline/{index}/do/inject/lasts"));
        }
    }
    for pointer in pointers {
        if let Some(value) = draft.value_mut(&pointer)
            && let Some(time) = duration_of(value)
        {
            *value = duration_value(time.saturating_sub(length));
        }
    }
}

fn fault_end(step: &Value) -> Option<Duration> {
    Some(duration_of(&step["at"])? + duration_of(&step["do"]["inject"]["lasts"])?)
}

/// The JSON pointers at which steps may name a time of the run.
fn step_times(draft: &Draft) -> impl Iterator<Item = String> {
    (0..draft.steps())
        .flat_map(|index| ["at", "repeat/until"].map(|key| format!("/timeline/{index}/{key}")))
}

/// The JSON pointers at which expectations may name a time of the run.
fn expectation_times(draft: &Draft) -> Vec<String> {
    let mut pointers = Vec::new();
    for (index, expectation) in draft.list("expect").iter().enumerate() {
        for (kind, _) in expectation.as_object().into_iter().flatten() {
            let keys = ["from", "to", "after", "steady/from", "steady/to"];
            pointers.extend(keys.map(|key| format!("/expect/{index}/{kind}/{key}")));
        }
    }
    pointers
}

/// Replaces relative times by their values, so that the steps that they name can be moved and
/// removed.
pub(super) fn make_absolute(draft: &mut Draft) {
    let Ok(scenario) = draft.to_scenario() else {
        return;
    };
    let mut pointers = expectation_times(draft);
    // With `each`, one time stands for several.
    pointers.retain(|it| draft.get(&it.replace("/after", "/each")) != Some(&Value::Bool(true)));
    pointers.push("/warm_up".to_owned());
    pointers.extend(step_times(draft));
    for pointer in pointers {
        if let Some(value) = draft.value_mut(&pointer)
            && let Some(Ok(relative)) = value.as_str().map(Relative::parse)
            && let Some(time) = scenario.resolved_times.get(&relative)
        {
            *value = duration_value(*time);
        }
    }
}
