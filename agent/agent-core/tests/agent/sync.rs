//! Sync scheduling (SYNC-1, SYNC-9, SYNC-10) and the content of reports.

use std::sync::Arc;

use agent_core::limits::Limits;
use agent_core::machine::{Input, WakeReason};
use protocol::endpoint::Endpoint;
use protocol::pbx::operation::{Params, SnapshotSaveParams};
use protocol::pbx::sync::{ApiState, DocumentResult};

use crate::world::{World, api_down, enrolled, facts, offer};

// rule SYNC-1: the interval between due times is uniform in 25 to 35 s.
#[test]
fn sync_1_interval_is_uniform_in_25_to_35_s() {
    let mut world = World::enrolled();
    let mut last = world.sync().call.intended;
    let mut gaps = Vec::new();
    for _ in 0..400 {
        world.advance_ms(700); // Response latency.
        world.respond_ok();
        assert_eq!(world.wake().unwrap().why, WakeReason::SyncDue);
        let next = world.sync().call.intended;
        gaps.push(u64::try_from(next.since(last).as_millis()).unwrap());
        last = next;
    }
    assert!(
        gaps.iter().all(|gap| (25_000..=35_000).contains(gap)),
        "{gaps:?}"
    );
    let share = |low: u64, high: u64| gaps.iter().filter(|gap| (low..high).contains(gap)).count();
    for (low, high) in [
        (25_000, 27_500),
        (27_500, 30_000),
        (30_000, 32_500),
        (32_500, 35_001),
    ] {
        assert!(
            (70..=130).contains(&share(low, high)),
            "{low}: {}",
            share(low, high)
        );
    }
}

// rule SYNC-9: a cycle that takes longer than the interval delays the next one, without a burst
// afterwards.
#[test]
fn sync_9_long_cycle_delays_next_without_overlap() {
    let mut world = World::enrolled();
    world.sync();
    world.advance_ms(100_000);
    world.send_input(Input::Tick);
    let ended_at = world.now.monotonic;
    world.respond_ok();
    let second = world.sync();
    assert_eq!(second.call.intended, ended_at, "the next sync is immediate");
    world.respond_ok();
    let third = world.sync();
    assert!(
        third.call.intended.since(second.call.intended).as_secs() >= 25,
        "only one sync is immediate"
    );
}

// rule SYNC-10: the first sync after a start is spread over 0 to 30 s, and no other request
// precedes it.
#[test]
fn sync_10_first_sync_waits_up_to_30_s() {
    let mut durable = enrolled();
    let save = Params::SnapshotSave(SnapshotSaveParams {
        name: "nightly".parse().unwrap(),
    });
    let mut world = World::with(durable.clone(), 1);
    world.offer(&offer("op_1", &save));
    world.settle();
    durable = (*world.disk).clone();
    assert!(!durable.outbox.is_empty());

    let mut waits = Vec::new();
    for seed in 1..=300 {
        let mut world = World::with(durable.clone(), seed);
        let started = world.now.monotonic;
        assert_eq!(
            world.wake().map(|wake| wake.why),
            Some(WakeReason::FirstSync)
        );
        let first = world.call();
        assert_eq!(first.endpoint(), Endpoint::Sync, "the events wait, too");
        waits.push(first.at.monotonic.since(started).as_millis());
    }
    assert!(waits.iter().all(|wait| *wait <= 30_000));
    for third in 0..3 {
        let share = waits
            .iter()
            .filter(|wait| (third * 10_000..(third + 1) * 10_000).contains(*wait))
            .count();
        assert!((60..=140).contains(&share), "{third}: {share}");
    }
}

#[test]
fn time_scale_shortens_sync_interval() {
    let mut facts = facts();
    facts.limits = Arc::new(Limits::REAL.scaled(0.2));
    let mut world = World::with_facts(enrolled(), facts, 1);
    let first = world.sync();
    world.respond_ok();
    let second = world.sync();
    let gap = second.call.intended.since(first.call.intended).as_millis();
    assert!((5_000..=7_000).contains(&gap), "{gap}");
}

// rule FAIL-2, SYNC-11: the report shows that the API is down, along with the node's other
// observations.
#[test]
fn fail_2_report_reflects_node_state() {
    let mut world = World::enrolled();
    let first = world.sync();
    let report = first.report();
    assert_eq!(
        (report.sequence, report.leader, report.k3s.api),
        (1, true, ApiState::Up)
    );
    assert_eq!(
        (
            report.document.applied_generation.0,
            report.document.seen_generation.0
        ),
        (0, 0)
    );
    assert_eq!(report.document.result, DocumentResult::Applied);
    assert_eq!(report.operation, None);
    world.respond_ok();

    world.node.observation = api_down();
    world.node.observation.problems = vec!["disk_full: /var".to_owned()];
    let second = world.sync();
    let report = second.report();
    assert_eq!(
        (report.sequence, report.leader, report.k3s.api),
        (2, false, ApiState::Down)
    );
    assert_eq!(report.problems, ["disk_full: /var"]);
}

// rule FAIL-7: a failed write is reported and retried, and does not block work that needs no write.
#[test]
fn fail_7_reports_full_disk_and_recovers() {
    let mut world = World::enrolled();
    world.disk_is_full = true;
    world.offer(&offer(
        "op_1",
        &Params::SnapshotSave(SnapshotSaveParams {
            name: "nightly".parse().unwrap(),
        }),
    ));
    assert!(
        world
            .wake()
            .is_some_and(|wake| matches!(wake.why, WakeReason::StoreRetry { failures: 1 }))
    );
    let next = world.sync();
    assert!(
        next.report().problems[0].starts_with("state_unwritable: state.json"),
        "{:?}",
        next.report().problems
    );
    assert_eq!(
        world.tasks(),
        [""; 0],
        "no step runs before its record is stored"
    );
    world.respond_ok();

    world.disk_is_full = false;
    world.sync();
    world.respond_ok();
    while world.node.performed.is_empty() {
        world.call();
        world.respond_ok();
    }
    assert!(world.sync().report().problems.is_empty());
}
