//! Merges the results of shards into one, and evaluates it.

use std::collections::{BTreeMap, BTreeSet};

use results::capacity::Capacity;
use results::run::{Step, StepStatus};
use results::{Decision, Evaluation, Micros, RunResult, ShardId};
use scenario::{Scenario, ValidationErrors};

/// Results cannot be merged.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    #[error("there are no results to merge")]
    Empty,
    #[error("only results of shards can be merged; see `loadgen run --shard`")]
    NotAShard,
    #[error("shard {0} is given twice")]
    Duplicate(ShardId),
    #[error("not parts of one run: the number of shards differs")]
    ShardCount,
    #[error(
        "not parts of one run: the shards started {0} apart; give all of them the same --start-at"
    )]
    StartSkew(Micros),
    #[error("not parts of one run: only some shards ran a capacity search")]
    PartialSearch,
    #[error("not parts of one run: the shards had different --declarations")]
    Declarations,
    #[error(transparent)]
    Mismatch(#[from] results::MergeError),
    #[error("cannot read the results' scenario: {0}")]
    Scenario(ValidationErrors),
}

/// Shards that started further apart did not load the target together.
const START_SKEW_MS_MAX: u64 = 1_000;

/// Adds up the counters and histograms of shards exactly, and evaluates the sum. With a shard
/// missing, it cannot pass.
///
/// # Errors
/// If the results are not shards of one run, or one is given twice.
pub fn merge_shards(mut shards: Vec<RunResult>) -> Result<(RunResult, Decision), MergeError> {
    let mut notes = BTreeMap::<String, BTreeSet<u64>>::new();
    let mut indexes = BTreeSet::new();
    let mut counts = BTreeSet::new();
    let mut identities = BTreeSet::new();
    let mut shared = 0;
    for result in &mut shards {
        let Some(shard) = result.shard.take() else {
            return Err(MergeError::NotAShard);
        };
        if !indexes.insert(shard.id.index) {
            return Err(MergeError::Duplicate(shard.id));
        }
        counts.insert(shard.id.count);
        // A shard has already counted the duplicates among its own agents.
        for identity in shard.identities.into_iter().collect::<BTreeSet<_>>() {
            shared += u64::from(!identities.insert(identity));
        }
        for note in std::mem::take(&mut result.notes) {
            notes.entry(note).or_default().insert(shard.id.index);
        }
    }
    let search = take_search(&mut shards)?;
    let tags = merge_tags(&shards);
    let starts = shards.iter().map(|it| it.run.started_at.unix_ms());
    let skew_ms = starts
        .clone()
        .max()
        .zip(starts.min())
        .map_or(0, |(last, first)| last.abs_diff(first));
    let mut shards = shards.into_iter();
    let mut merged = shards.next().ok_or(MergeError::Empty)?;
    let counts: Vec<u64> = counts.into_iter().collect();
    let [count] = counts[..] else {
        return Err(MergeError::ShardCount);
    };
    for shard in shards {
        if shard.details.declarations != merged.details.declarations {
            return Err(MergeError::Declarations);
        }
        merged.merge(shard)?;
    }
    if skew_ms > START_SKEW_MS_MAX {
        return Err(MergeError::StartSkew(Micros::from_ms(skew_ms)));
    }

    merged.details.tags = tags;
    merged.details.request_file = None;
    merged.fleet.duplicate_identities += shared;
    mark_partial_steps(&mut merged.timeline, &merged.details.cancelled_steps);
    let routine = std::mem::take(&mut merged.details.routine_notes);
    for (note, shards) in notes {
        let text = match shards.len() {
            1 => format!("shard {}: {note}", list(shards)),
            all if all == indexes.len() => format!("each shard: {note}"),
            _ => format!("each of the shards {}: {note}", list(shards)),
        };
        if routine.contains(&note) {
            merged.add_routine_note(text);
        } else {
            merged.notes.insert(text);
        }
    }
    let missing: Vec<u64> = (0..count).filter(|it| !indexes.contains(it)).collect();
    if !missing.is_empty() {
        merged
            .notes
            .insert(format!("missing shards: {}", list(missing)));
    }
    let scenario = Scenario::of_run(&merged.run).map_err(MergeError::Scenario)?;
    let decision = match search {
        None => verdict::evaluate(&scenario, &mut merged),
        Some((capacity, evaluations)) => {
            verdict::capacity::evaluate_search(&scenario, &mut merged, capacity, evaluations)
        }
    };
    Ok((merged, decision))
}

/// A tag that differs between the shards, such as a machine's name, gets all its values.
fn merge_tags(shards: &[RunResult]) -> BTreeMap<String, String> {
    let mut values = BTreeMap::<&String, BTreeSet<&str>>::new();
    for (name, value) in shards.iter().flat_map(|shard| &shard.details.tags) {
        values.entry(name).or_default().insert(value);
    }
    values
        .into_iter()
        .map(|(name, values)| (name.clone(), Vec::from_iter(values).join(", ")))
        .collect()
}

/// Counts a missed target for each step that some shards completed and another had to cancel before
/// its start.
fn mark_partial_steps(timeline: &mut [Step], cancelled: &BTreeSet<usize>) {
    for (number, step) in timeline.iter_mut().enumerate() {
        if let StepStatus::Done(outcome) = &mut step.became
            && outcome.refused == 0
            && cancelled.contains(&number)
        {
            outcome.meant += 1;
            outcome.refused = 1;
            outcome
                .why
                .insert("a shard's run ended before this step".to_owned());
        }
    }
}

/// The capacity search that the shards ran, if any, as far as all of them got. Each has the
/// measurements of the whole fleet.
fn take_search(
    shards: &mut [RunResult],
) -> Result<Option<(Capacity, Vec<Evaluation>)>, MergeError> {
    let searches = shards
        .iter_mut()
        .filter_map(|it| Some((it.capacity.take()?, std::mem::take(&mut it.expectations))));
    let searches: Vec<_> = searches.collect();
    if (1..shards.len()).contains(&searches.len()) {
        return Err(MergeError::PartialSearch);
    }
    let search = searches.into_iter().min_by_key(|(it, _)| it.steps.len());
    // Shards that are stopped each end with an empty window at a time of their own.
    if search
        .as_ref()
        .is_some_and(|(it, _)| it.limited_by.is_none())
        && let Some(window) = shards
            .iter()
            .map(|it| it.run.window)
            .min_by_key(|it| it.length())
    {
        for shard in shards.iter_mut().filter(|it| it.run.window != window) {
            shard.run.window = window;
            shard.samples = Default::default();
            shard.fleet.syncs = Default::default();
            shard.fleet.recoveries.clear();
        }
    }
    Ok(search)
}

fn list(indexes: impl IntoIterator<Item = u64>) -> String {
    indexes
        .into_iter()
        .map(|it| it.to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use results::run::StepOutcome;

    use super::*;

    #[test]
    fn step_that_one_shard_cancelled_is_not_complete() {
        let done = Step {
            due: Micros::ZERO,
            what: "a step".to_owned(),
            became: StepStatus::Done(StepOutcome::new(Micros::ZERO, 4, [])),
        };
        let mut timeline = [done.clone(), done.clone()];
        mark_partial_steps(&mut timeline, &[1].into());
        assert_eq!(timeline[0], done);
        assert_eq!(timeline[1].outcome_at(Micros::ZERO).unwrap().refused, 1);
    }
}
