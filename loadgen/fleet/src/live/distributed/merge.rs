//! Merges the results of shards into one, and evaluates it.

use std::collections::{BTreeMap, BTreeSet};

use record::{Decision, Micros, RunResult};
use scenario::Scenario;

/// Shards that started further apart did not load the target together.
const START_SKEW_MS_MAX: u64 = 1_000;

/// Adds up the counters and histograms of shards exactly, and evaluates the sum. With a shard missing, it cannot pass.
///
/// # Errors
/// If the results are not shards of one run, or one is given twice.
pub fn merge(mut shards: Vec<RunResult>) -> Result<(RunResult, Decision), String> {
    let mut notes = BTreeMap::<String, BTreeSet<u64>>::new();
    let (mut indexes, mut counts) = (BTreeSet::new(), BTreeSet::new());
    let (mut identities, mut shared) = (BTreeSet::new(), 0);
    for result in &mut shards {
        let Some(shard) = result.shard.take() else {
            return Err(
                "only results of shards can be merged; see `loadgen run --shard`".to_owned(),
            );
        };
        if !indexes.insert(shard.id.index) {
            return Err(format!("shard {} is given twice", shard.id));
        }
        counts.insert(shard.id.count);
        // A shard has already counted the duplicates among its own agents.
        for identity in BTreeSet::from_iter(shard.identities) {
            shared += u64::from(!identities.insert(identity));
        }
        for note in std::mem::take(&mut result.notes) {
            notes.entry(note).or_default().insert(shard.id.index);
        }
    }
    let starts = shards.iter().map(|it| it.run.started_at.unix_ms());
    let skew_ms = starts
        .clone()
        .max()
        .zip(starts.min())
        .map_or(0, |(last, first)| last.abs_diff(first));
    let mut shards = shards.into_iter();
    let mut merged = shards.next().ok_or("there are no results to merge")?;
    let &[count] = Vec::from_iter(counts).as_slice() else {
        return Err("not parts of one run: the number of shards differs".to_owned());
    };
    for shard in shards {
        merged.merge(shard).map_err(|it| it.to_string())?;
    }
    if skew_ms > START_SKEW_MS_MAX {
        return Err(format!(
            "not parts of one run: the shards started {} apart; give all of them the same --start-at",
            Micros::from_ms(skew_ms)
        ));
    }

    merged.fleet.duplicate_identities += shared;
    merged
        .notes
        .extend(notes.into_iter().map(|(note, shards)| match shards.len() {
            1 => format!("shard {}: {note}", list(shards)),
            all if all == indexes.len() => format!("each shard: {note}"),
            _ => format!("each of the shards {}: {note}", list(shards)),
        }));
    let missing: Vec<u64> = (0..count).filter(|it| !indexes.contains(it)).collect();
    if !missing.is_empty() {
        merged
            .notes
            .insert(format!("missing shards: {}", list(missing)));
    }
    let scenario = Scenario::of_run(&merged.run)
        .map_err(|it| format!("cannot read the results' scenario: {it}"))?;
    let decision = scenario.evaluate(&mut merged);
    Ok((merged, decision))
}

fn list(indexes: impl IntoIterator<Item = u64>) -> String {
    Vec::from_iter(indexes.into_iter().map(|it| it.to_string())).join(", ")
}
