//! Mixed fleets: fifty agents in clusters of one to three servers run every kind of operation for
//! six hours under random faults. Every invariant must be checked at least once and never violated.

use std::collections::BTreeMap;

use agent_core::time::Monotonic;
use fleet_sim::invariants::NAMES;
use fleet_sim::simulation::{Nodes, RandomFaults, Settings, Wire};
use protocol::pbx::operation::OperationKind;
use serde_json::json;

use crate::lab::{Lab, MINUTE_MS};
use crate::property::{check, fault_counts, restore_params, start_recovery};
use crate::seeds::{checks_key, for_each_seed, print_counts, seeds};

/// Faults stop after this minute.
const FAULT_MINUTES: u64 = 330;
/// Six hours, plus the five minutes for which an agent can be frozen.
const END_MINUTES: u64 = 365;
/// Extra time for operations that could only start late.
const BACKLOG_MINUTES: u64 = 120;
/// The interval at which every cluster gets a new document or operation.
const ROUND_MINUTES: u64 = 15;

fn populations(seed: u64) -> [Nodes; 3] {
    let population = |name, count, servers_per_cluster| Nodes {
        name,
        servers_per_cluster,
        arrival_ms: 10 * MINUTE_MS,
        clock_offset_ms_max: [0, 50_000, 7_200_000][usize::try_from(seed % 3).unwrap()],
        clock_drift_ppm_max: 200,
        ..Nodes::new(count)
    };
    [
        population("one", 20, 1),
        population("two", 18, 2),
        population("three", 12, 3),
    ]
}

fn run_seed(seed: u64) -> Lab {
    let settings = Settings {
        wire: Wire::Typed,
        random_faults: RandomFaults::from_seed(seed, Monotonic::from_ms(FAULT_MINUTES * MINUTE_MS)),
        ..Settings::new(seed)
    };
    let mut lab = Lab::new(settings, &populations(seed));
    let rounds = (FAULT_MINUTES - 2 * ROUND_MINUTES) / ROUND_MINUTES;
    for round in 0..rounds {
        lab.run_until_minute((round + 1) * ROUND_MINUTES).unwrap();
        // Each seed starts at a different point of the same cycle.
        match (seed + round) % 5 {
            0 => lab.set_document(),
            1 => lab.operate(OperationKind::SnapshotSave, |_, _| {
                Some(json!({"name": "nightly"}))
            }),
            2 => lab.operate(OperationKind::AgentRotateKey, |_, _| Some(json!({}))),
            3 => lab.operate(OperationKind::ClusterRestore, restore_params),
            _ => lab.operate_other_kinds(seed + 2 * (round / 5)),
        }
    }
    lab.run_until_minute(FAULT_MINUTES).unwrap();
    start_recovery(&mut lab);
    lab.run_until_minute(END_MINUTES).unwrap();
    // A cluster whose only agent was idle for hours still has a backlog of operations.
    let has_operation = |lab: &Lab| {
        let mut agents = 0..lab.simulation.agent_count();
        agents.any(|agent| lab.simulation.durable(agent).operation.is_some())
    };
    let mut minute = END_MINUTES;
    while has_operation(&lab) && minute < END_MINUTES + BACKLOG_MINUTES {
        minute += 10;
        lab.run_until_minute(minute).unwrap();
    }
    lab
}

#[test]
fn mixed_fleet_survives_six_hours_of_faults() {
    let name = "mixed_fleet_survives_six_hours_of_faults";
    let results = for_each_seed(seeds(50), name, |seed| {
        let lab = run_seed(seed);
        let end_states = check(&lab);
        let mut counts = BTreeMap::from([
            ("seeds".to_owned(), 1),
            ("agents".to_owned(), lab.simulation.agent_count() as u64),
            (
                "agents that end healthy".to_owned(),
                u64::from(end_states.healthy),
            ),
            ("operations".to_owned(), lab.operations.len() as u64),
            ("faults".to_owned(), fault_counts(&lab).values().sum()),
        ]);
        for report in lab.reports() {
            counts.insert(checks_key(report.number), report.judged);
        }
        counts
    });
    let runs = results.len();
    let mut sums = BTreeMap::new();
    for (name, count) in results.into_iter().flatten() {
        *sums.entry(name).or_insert(0) += count;
    }
    print_counts("fifty agents of mixed clusters, six hours", &sums);
    for (number, name) in NAMES.iter().filter(|_| runs >= 50) {
        let checks = sums.get(&checks_key(*number)).copied().unwrap_or(0);
        assert!(checks > 0, "invariant {number} was never checked: {name}");
    }
}
