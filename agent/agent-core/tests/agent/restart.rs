//! Restarting k3s to load changed drop-ins (SYNC-5, SYNC-8).

use std::sync::Arc;

use agent_core::machine::WakeReason;
use agent_core::time::Monotonic;
use protocol::json::RawJson;
use protocol::pbx::call::ResponseBody;
use protocol::pbx::sync::{DocumentResult, SyncResponse};
use protocol::time::Timestamp;

use crate::operations::save;
use crate::world::{World, api_down, desired, failure, healthy};

/// A document whose window opens on Mondays at this time in UTC, for an hour. Every world begins on
/// a Monday at midnight.
fn document(opens: &str) -> RawJson {
    let mut desired = desired(1);
    desired.maintenance_window.days = vec![protocol::pbx::sync::Weekday::Monday];
    desired.maintenance_window.start = opens.parse().unwrap();
    desired.maintenance_window.duration_minutes = 60;
    desired.maintenance_window.time_zone = "UTC".into();
    desired.to_raw()
}

/// A world in which this document is applied and its drop-in needs a restart.
fn with_pending_restart(opens: &str) -> World {
    let mut world = World::enrolled();
    world.node.observation.restart_pending = true;
    world.apply_document(&document(opens));
    world
}

impl World {
    fn minute(&self) -> i64 {
        (self.now.wall.unix_ms() - crate::world::START_MS) / 60_000
    }

    /// Syncs until this minute of the day, and returns the tasks that were performed.
    fn sync_until(&mut self, minute: i64) -> Vec<&'static str> {
        while self.minute() < minute {
            self.sync();
            self.respond_to_sync(None, None);
        }
        self.tasks()
    }
}

// rule SYNC-5: the drop-in is written immediately. The restart is reported as pending until the
// window opens.
#[test]
fn sync_5_restarts_k3s_once_inside_window() {
    let mut world = with_pending_restart("00:30");
    assert_eq!(
        world.tasks(),
        ["WriteDropIns", "WriteSecrets", "LookAtAddons"],
        "the drop-ins are written immediately"
    );
    assert!(world.sync().report().restart_pending);
    world.respond_to_sync(None, None);
    assert!(
        !world.sync_until(29).contains(&"RestartK3s"),
        "not before the window"
    );
    world.node.block_on = Some("RestartK3s");
    world.sync_until(31);
    let task = &world.node.blocked.as_ref().expect("a restart").task;
    assert_eq!(task.record().attempt, 1);
    let opens = Monotonic::from_ms(1_000 + 30 * 60_000);
    assert!(
        world.now.monotonic.since(opens).as_secs() < 95,
        "the restart did not start when the window opened"
    );
    world.unblock_ok();
    assert!(!world.sync().report().restart_pending);
    world.respond_to_sync(None, None);
    assert_eq!(
        world
            .sync_until(89)
            .iter()
            .filter(|task| **task == "RestartK3s")
            .count(),
        1
    );
}

// rules SYNC-5, CMD-2
#[test]
fn sync_5_wait_for_the_window_is_known_until_it_opens() {
    let at_minute = |minute: i64| Timestamp::from_unix_ms(crate::world::START_MS + minute * 60_000);
    let mut world = with_pending_restart("00:30");
    assert_eq!(world.agent.restart_waits_until(), Some(at_minute(30)));
    world.node.block_on = Some("RestartK3s");
    world.sync_until(31);
    assert_eq!(world.agent.restart_waits_until(), None);

    // After a day without the portal's time, a window passes unused.
    let mut desired = desired(1);
    desired.maintenance_window.days = vec![protocol::pbx::sync::Weekday::Wednesday];
    desired.maintenance_window.start = "00:00".parse().unwrap();
    desired.maintenance_window.duration_minutes = 60;
    desired.maintenance_window.time_zone = "UTC".into();
    let mut world = World::enrolled();
    world.node.observation.restart_pending = true;
    world.apply_document(&desired.to_raw());
    while world.minute() < 50 * 60 {
        world.call();
        world.unreachable();
    }
    let next_week = at_minute(9 * 24 * 60);
    assert_eq!(world.agent.restart_waits_until(), Some(next_week));

    // The operator has restarted k3s.
    world.node.observation.restart_pending = false;
    for _ in 0..2 {
        world.sync();
        world.respond_to_sync(None, None);
    }
    assert_eq!(world.agent.restart_waits_until(), None);
}

// rule SYNC-5: the agent wakes for the window regardless of its other timers.
#[test]
fn sync_5_wakes_when_window_opens() {
    let mut world = with_pending_restart("00:30");
    world.sync();
    world.unreachable();
    let mut wakes = std::iter::from_fn(|| {
        let wake = world.wake()?;
        world.wait_for(wake);
        if world.in_flight_endpoint().is_some() {
            world.unreachable();
        }
        Some((wake, world.minute()))
    });
    let opens = wakes.find(|(wake, _)| wake.why == WakeReason::WindowOpens);
    assert_eq!(opens.map(|(_, minute)| minute), Some(30));
    assert_eq!(
        world.tasks().last(),
        Some(&"RestartK3s"),
        "also while the portal is unreachable"
    );
}

// rule SYNC-5
#[test]
fn sync_5_k3s_is_not_restarted_during_operation() {
    let mut world = with_pending_restart("00:10");
    world.sync_until(5);
    world.node.block_on = Some("SaveSnapshot");
    world.offer(&save("op_1"));
    assert_eq!(world.sync_until(20), [""; 0], "an operation runs");
    world.unblock_ok();
    let mut tasks = world.tasks();
    tasks.retain(|task| *task != "WriteSecrets");
    assert_eq!(tasks, ["SaveSnapshot", "ConfirmSnapshot", "RestartK3s"]);
}

// rules SYNC-5, OPS-9: an operation that is offered during the restart does not start. The portal
// offers it again.
#[test]
fn sync_5_operation_waits_for_k3s_restart() {
    let mut world = with_pending_restart("00:10");
    world.node.block_on = Some("RestartK3s");
    world.sync_until(11);
    world.offer(&save("op_1"));
    assert!(world.disk.operation.is_none());
    // After the restart, the API is expected to be down for a while, so the operation waits instead
    // of being rejected.
    world.node.observation = api_down();
    world.unblock_ok();
    world.tasks();
    world.offer(&save("op_1"));
    assert_eq!(world.tasks(), [""; 0]);
    world.node.observation = healthy();
    world.sync();
    assert!(world.tasks().contains(&"SaveSnapshot"));
}

// rule SYNC-5: a successful restart clears the failure of earlier attempts, even on a follower.
#[test]
fn sync_5_successful_restart_clears_failure() {
    let mut world = crate::leadership::with_real_polling();
    world.node.another_leads();
    world.node.observation.restart_pending = true;
    world.apply_document(&document("00:10"));
    let failures = vec![("RestartK3s", failure("it was cut off")); 6];
    world.node.failures.extend(failures);
    let mut results = Vec::new();
    while world.minute() < 20 {
        results.push(world.sync().report().document.result);
        world.respond_to_sync(None, None);
    }
    results.dedup();
    use DocumentResult::{Applied, Failed};
    assert_eq!(results, [Applied, Failed, Applied]);
}

// rule SYNC-5: the window follows the portal's clock, not the node's. There is no restart while the
// portal's time is unknown.
#[test]
fn sync_5_window_uses_portal_time() {
    let mut world = World::enrolled();
    world.node.observation.restart_pending = true;
    // By the node's clock it is 00:00, by the portal's 12:00.
    let response = |world: &World, desired: Option<&RawJson>| {
        let portal_time = Timestamp::from_unix_ms(world.now.wall.unix_ms() + 12 * 3_600_000);
        ResponseBody::Sync(Arc::new(SyncResponse {
            portal_time,
            desired: desired.cloned(),
            operation: None,
        }))
    };
    let document = document("12:30");
    world.sync();
    world.respond(response(&world, Some(&document)));
    world.respond_ok();
    assert_eq!(
        world.tasks(),
        ["WriteDropIns", "WriteSecrets", "LookAtAddons"]
    );
    // The node's clock jumps and the portal becomes unreachable.
    world.shift_wall_clock(-5 * 3_600_000);
    let before = world.now.monotonic;
    while world.now.monotonic.since(before).as_secs() < 31 * 60 {
        world.call();
        world.unreachable();
    }
    assert!(world.tasks().contains(&"RestartK3s"));

    let mut world = with_pending_restart("00:30");
    world.tasks();
    world.crash();
    // The agent has had no response from the portal since it restarted.
    for _ in 0..40 {
        world.call();
        world.unreachable();
    }
    assert!(world.minute() > 60, "the window was open meanwhile");
    assert_eq!(
        world
            .tasks()
            .iter()
            .filter(|task| **task == "RestartK3s")
            .count(),
        0
    );
}

#[test]
fn failed_restart_is_retried_only_inside_window() {
    let mut world = with_pending_restart("00:30");
    world
        .node
        .failures
        .extend(vec![("RestartK3s", failure("the unit failed")); 100]);
    let attempts = |tasks: &[&str]| tasks.iter().filter(|task| **task == "RestartK3s").count();
    let inside = world.sync_until(89);
    assert!(attempts(&inside) > 5, "{inside:?}");
    world.sync_until(91);
    assert_eq!(attempts(&world.sync_until(150)), 0, "the window is closed");
}

// rule SYNC-8: an invalid window fails only its own part of the document, and k3s is never
// restarted.
#[test]
fn sync_8_unknown_time_zone_fails_only_its_part() {
    let mut desired = desired(1);
    desired.maintenance_window.time_zone = "Europe/Atlantis".into();
    let mut world = World::enrolled();
    world.node.observation.restart_pending = true;
    world.apply_document(&desired.to_raw());
    assert_eq!(
        world.tasks(),
        ["WriteDropIns", "WriteSecrets", "LookAtAddons"]
    );
    let report = world.sync().report().document.clone();
    assert_eq!(report.result, DocumentResult::Failed);
    assert_eq!(report.applied_generation.0, 1);
    assert_eq!(world.agent.restart_waits_until(), None);
    let message = report.message.unwrap();
    assert!(
        message.contains("Europe/Atlantis") && message.contains("not restarted"),
        "{message}"
    );
}
