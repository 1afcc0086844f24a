//! The crash matrix: crashes every kind of operation at every point of every step, in two ways, and
//! again during recovery.
//!
//! Each case ([`cases`]) first runs without a crash to collect its crash opportunities: each write
//! of the agent's state, each host task with its durable effects, and each call. It then runs once
//! per *cell*. A cell is a point in an opportunity (before it, between two of its effects, or after
//! it but before the agent has the result) combined with a scope (a process crash or a power cut).
//! [`expected`] lists the allowed outcomes for each step of each kind.
//!
//! Each cell also runs with a second crash at one point of its recovery. `PBX_LAB_MATRIX=all` tries
//! every such point, and `PBX_LAB_MATRIX=<cell number>` does so for that cell only.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod cases;
mod expected;
mod harness;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::num::NonZero;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use fleet_sim::host::{CrashScope, Interruption};
use fleet_sim::simulation::{CrashOpportunity, PlannedCrash, Site};
use protocol::pbx::operation::{Kind, OperationKind, Step};
use serde_json::json;

use cases::{CASES, Case};
use expected::{CrashLocation, FinalState};
use harness::{Harness, RunResult};

/// One point at which an operation is crashed.
#[derive(Debug, Clone, Copy)]
struct Cell {
    case: &'static Case,
    location: CrashLocation,
    planned: PlannedCrash,
}

/// All crash points in the opportunities from index `from` on.
fn points(opportunities: &[CrashOpportunity], from: usize) -> Vec<(PlannedCrash, CrashLocation)> {
    let mut points = Vec::new();
    for (number, opportunity) in opportunities.iter().enumerate().skip(from) {
        let Some(step) = opportunity.step else {
            continue;
        };
        let is_task_of_step = |earlier: &CrashOpportunity| {
            earlier.site == Site::Task && earlier.step == Some(step) && earlier.effects > 0
        };
        let after_task = opportunities[..number].iter().any(is_task_of_step);
        for scope in [CrashScope::Program, CrashScope::Power] {
            for effects in 0..=opportunity.effects {
                let interruption = Interruption {
                    effects,
                    fall: scope,
                };
                let planned = PlannedCrash {
                    occasion: number,
                    leftover: interruption,
                };
                let location = CrashLocation {
                    site: opportunity.site,
                    step,
                    effects,
                    total_effects: opportunity.effects,
                    scope,
                    after_task,
                    is_first: number == 0,
                };
                points.push((planned, location));
            }
        }
    }
    points
}

/// Runs a case with these crashes and checks its outcome.
fn run(case: &'static Case, crashes: &[(PlannedCrash, CrashLocation)]) -> RunResult {
    let planned = crashes.iter().map(|(planned, _)| *planned);
    let (harness, result) = Harness::run(case, planned);
    let locations: Vec<CrashLocation> = crashes.iter().map(|(_, location)| *location).collect();
    let allowed = if harness.breaks_k3s {
        expected::outcomes_of_undo(&case.kind(), &locations)
    } else {
        expected::allowed_outcomes(&case.kind(), &locations)
    };
    let outcome = FinalState::of(&result.view);
    assert!(
        allowed.contains(&outcome),
        "{outcome:?}, expected one of {allowed:?}, after {locations:#?}: {:#?}",
        result.view
    );
    harness.verify(case, &result);
    result
}

/// Runs `test` for each item on all processors, and panics with the names of those that fail.
fn for_each<T: Sync, R: Send>(
    items: &[T],
    name: impl Fn(&T) -> String + Sync,
    test: fn(&T) -> R,
) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut results = Vec::new();
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
            let result = catch_unwind(std::panic::AssertUnwindSafe(|| test(item)));
            results.push((name(item), result.ok()));
        }
        results
    };
    let results: Vec<_> = thread::scope(|scope| {
        let processors = thread::available_parallelism().map_or(1, NonZero::get);
        let workers: Vec<_> = (0..processors).map(|_| scope.spawn(work)).collect();
        let joined = workers.into_iter().map(|worker| worker.join().unwrap());
        joined.flatten().collect()
    });
    let failed: Vec<&String> = results
        .iter()
        .filter(|(_, result)| result.is_none())
        .map(|(name, _)| name)
        .collect();
    assert!(failed.is_empty(), "{} fail: {failed:#?}", failed.len());
    results
        .into_iter()
        .filter_map(|(_, result)| result)
        .collect()
}

/// The second crashes to try: one per cell, all, or all for one numbered cell.
enum SecondCrashes {
    OneEach,
    All,
    Cell(usize),
}

#[expect(
    clippy::disallowed_methods,
    reason = "a test has no command line options, so it reads the environment"
)]
fn second_crashes() -> SecondCrashes {
    match std::env::var("PBX_LAB_MATRIX").as_deref() {
        Err(_) => SecondCrashes::OneEach,
        Ok("all") => SecondCrashes::All,
        Ok(number) => SecondCrashes::Cell(
            number
                .parse()
                .expect("PBX_LAB_MATRIX is all, or a cell's number"),
        ),
    }
}

/// The numbered cells of all cases. The number also selects a cell's second crash.
fn cells() -> Vec<(usize, Cell)> {
    let cells = CASES.iter().flat_map(|case| {
        let result = run(case, &[]);
        points(&result.opportunities, 0)
            .into_iter()
            .map(move |(planned, location)| Cell {
                case,
                location,
                planned,
            })
    });
    cells.enumerate().collect()
}

/// Runs a cell, then reruns it with second crashes and returns their number.
fn run_cell((number, cell): &(usize, Cell)) -> u64 {
    let first = (cell.planned, cell.location);
    let result = run(cell.case, &[first]);
    // A crash at an earlier opportunity would prevent the first one, and has a cell of its own.
    let from = result.recovery_from.unwrap_or(cell.planned.occasion + 1);
    let recovery = points(&result.opportunities, from);
    let chosen: Vec<_> = match second_crashes() {
        SecondCrashes::All | SecondCrashes::Cell(_) => recovery,
        // Multiply by a prime to spread the choice over all kinds of points.
        SecondCrashes::OneEach => {
            let index = number * 7 % recovery.len().max(1);
            recovery.get(index).copied().into_iter().collect()
        }
    };
    for second in &chosen {
        run(cell.case, &[first, *second]);
    }
    chosen.len() as u64
}

// rules OPS-2, OPS-4, OPS-7, OPS-8
#[test]
fn every_operation_survives_every_crash_and_second_crash_in_recovery() {
    let cells = cells();
    // Every step must have a cell before and after it, and a destructive step also one inside it.
    let mut coverage: BTreeMap<(OperationKind, Step), BTreeSet<&str>> = BTreeMap::new();
    for (_, cell) in &cells {
        let timings = coverage
            .entry((cell.case.kind(), cell.location.step))
            .or_default();
        timings.insert(match (cell.location.effects, cell.location.total_effects) {
            (0, _) => "before",
            (applied, all) if applied == all => "after",
            _ => "inside",
        });
    }
    for kind in Kind::ALL {
        for step in kind.steps() {
            let timings = coverage.get(&(kind.as_str().into(), *step));
            let timings = timings.unwrap_or_else(|| panic!("{kind} {step} has no cell"));
            let mut required = vec!["before", "after"];
            required.extend(step.is_destructive().then_some("inside"));
            assert!(
                required.iter().all(|it| timings.contains(it)),
                "{kind} {step}: {timings:?}"
            );
        }
    }
    let name = |(number, cell): &(usize, Cell)| {
        format!(
            "{number} {} {:?} {:?}",
            cell.case.name, cell.location, cell.planned
        )
    };
    if let SecondCrashes::Cell(number) = second_crashes() {
        run_cell(&cells[number]);
        return;
    }
    let recoveries: u64 = for_each(&cells, name, run_cell).into_iter().sum();
    let counts = json!({"first crashes": cells.len(), "crashes while recovering": recoveries});
    let mut out = io::stdout().lock();
    writeln!(
        out,
        "\ncrash matrix: {} cells, {recoveries} recovery crashes, all passed",
        cells.len()
    )
    .unwrap();
    let line = json!({"what": "operations crashed at every point", "counts": counts});
    writeln!(out, "proved {line}").unwrap();
}
