//! Selects a test's seeds, runs them on all processors and reports the counts.
//!
//! `PBX_LAB_SEEDS` sets the number of seeds and `PBX_LAB_FIRST_SEED` the first. `PBX_LAB_SEED` runs
//! a single one. A failing seed is printed with the command that reproduces it.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::iter::from_fn;
use std::num::NonZero;
use std::ops::Range;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use serde_json::json;

#[expect(
    clippy::disallowed_methods,
    reason = "a test has no command line options, so it reads the environment"
)]
fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a number")),
    )
}

pub(crate) fn seeds(default: u64) -> Range<u64> {
    match env_number("PBX_LAB_SEED") {
        Some(seed) => seed..seed + 1,
        None => {
            let first = env_number("PBX_LAB_FIRST_SEED").unwrap_or(0);
            first..first + env_number("PBX_LAB_SEEDS").unwrap_or(default)
        }
    }
}

/// Runs `run_seed` for each seed on all processors and returns the results in seed order. If any
/// fail, panics with the command that reproduces the first.
pub(crate) fn for_each_seed<T: Send>(
    seeds: Range<u64>,
    test: &str,
    run_seed: fn(u64) -> T,
) -> Vec<T> {
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let take = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| *seed < seeds.end);
        let run = |seed| (seed, catch_unwind(|| run_seed(seed)).ok());
        from_fn(take).map(run).collect::<Vec<_>>()
    };
    let mut results = thread::scope(|scope| {
        let processors = thread::available_parallelism().map_or(1, NonZero::get);
        let workers: Vec<_> = (0..processors).map(|_| scope.spawn(work)).collect();
        let joined = workers.into_iter().map(|worker| worker.join().unwrap());
        joined.flatten().collect::<Vec<_>>()
    });
    results.sort_by_key(|(seed, _)| *seed);
    let failed: Vec<u64> = results
        .iter()
        .filter_map(|(seed, result)| result.is_none().then_some(*seed))
        .collect();
    if let Some(first) = failed.first() {
        panic!(
            "seeds {failed:?} fail; again: \
             PBX_LAB_SEED={first} cargo test --workspace --test simulation {test}"
        );
    }
    results
        .into_iter()
        .filter_map(|(_, result)| result)
        .collect()
}

/// Prints a test's counts as the line that `cargo xtask prove` parses. Writes to stdout directly,
/// because the harness captures `println!`.
pub(crate) fn print_counts(description: &str, counts: &BTreeMap<String, u64>) {
    let line = json!({"what": description, "counts": counts});
    let mut out = io::stdout().lock();
    writeln!(out, "\nproved {line}").unwrap();
}

/// The key under which an invariant's checks are counted.
pub(crate) fn checks_key(invariant: u8) -> String {
    format!("checks of invariant {invariant}")
}
