//! `cluster.upgrade`, from its offer to its commit or rollback (OP-5, OP-6, UPD-4, UPD-6).

use std::sync::Arc;

use agent_core::machine::{Evidence, WakeReason};
use agent_core::pbx::boot::{BootId, Booted};
use agent_core::pbx::{Task, TaskOutput};
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::Arch;
use protocol::pbx::call::{Request, ResponseBody};
use protocol::pbx::operation::{
    ClusterUpgradeParams, EventState, OperationEvent, OperationOffer, Params, Reason, Step,
};
use protocol::pbx::release::{ImageArtifact, Manifest};
use protocol::problem::ProblemCode;
use protocol::sign::SigningKey;
use protocol::verified::ReleaseKeys;

use crate::world::{World, document, enrolled, facts, failure, manifest, offer, signed, signed_by};

const RELEASE: &str = "2026.12.1";

fn upgrade() -> OperationOffer {
    let release = RELEASE.parse().unwrap();
    offer(
        "op_1",
        &Params::ClusterUpgrade(ClusterUpgradeParams { release }),
    )
}

/// A release with an image for this node.
fn release() -> Manifest {
    let mut manifest = manifest(RELEASE, 1, "1.5.0");
    manifest.image.artifacts = vec![ImageArtifact {
        arch: Arch::Amd64,
        url: "https://artifacts.invalid/image".into(),
        sha256: Sha256Hex::of(b"download"),
        size: 1_000,
        entry: format!("pbx-{RELEASE}-amd64.efi").parse().unwrap(),
        image_sha256: Sha256Hex::of(b"booted"),
    }];
    manifest
}

fn booted(number: u32, entry: &str) -> Booted {
    Booted {
        boot_id: BootId(format!("boot-{number}")),
        entry: entry.parse().unwrap(),
    }
}

fn new_image() -> Booted {
    booted(2, "pbx-2026.12.1-amd64.efi")
}

fn old_image() -> Booted {
    booted(3, "pbx-2026.11.1-amd64.efi")
}

/// A world in which an upgrade was offered and the request for its manifest is in flight.
fn awaiting_manifest() -> World {
    let mut world = World::enrolled();
    world.offer(&upgrade());
    let request = world.call_of(Endpoint::Manifest);
    let Request::Manifest(release) = request.call.request else {
        panic!("{request:?}")
    };
    assert_eq!(release.as_str(), RELEASE);
    assert_eq!(
        world.tasks(),
        [""; 0],
        "nothing before the manifest was verified"
    );
    world
}

/// Runs an upgrade up to the reboot, after which the node is running `into`.
fn rebooted(into: Booted) -> World {
    let mut world = awaiting_manifest();
    world.node.block_on = Some("Reboot");
    world.respond(ResponseBody::Manifest(signed(&release())));
    world.settle();
    assert_eq!(
        world.tasks(),
        [
            "InspectNode",
            "SaveSnapshot",
            "ConfirmSnapshot",
            "FetchImage",
            "StageSlot"
        ]
    );
    assert!(world.node.blocked.is_some());
    world.node.block_on = None;
    world.node.booted = into.clone();
    world.node.evidence = Some(Evidence::Completed(TaskOutput::Booted(into)));
    world.crash();
    world
}

fn outcome(events: &[OperationEvent]) -> Outcome {
    let last = events.last().unwrap();
    let step = events.iter().rev().find_map(|event| event.step);
    Outcome {
        state: last.state,
        reason: last.reason.clone(),
        step,
    }
}

/// The state and reason of an operation's final event, and its last step.
#[derive(Debug, PartialEq)]
struct Outcome {
    state: EventState,
    reason: Option<Reason>,
    step: Option<Step>,
}

// rules OP-5, OP-6: the order is manifest, snapshot, image, slot, reboot, three health checks 10 s
// apart, and commit.
#[test]
fn op_5_upgrades_node() {
    let mut world = awaiting_manifest();
    world.node.block_on = Some("Reboot");
    world.respond(ResponseBody::Manifest(signed(&release())));
    world.settle();
    let Task::SaveSnapshot { name } = &*world.node.performed[1] else {
        panic!("{:?}", world.node.performed)
    };
    assert_eq!(name.as_str(), "pbx-pre-upgrade-2026.12.1");
    let Task::StageSlot { image, keep } = &*world.node.performed[4] else {
        panic!("{:?}", world.node.performed)
    };
    assert_eq!(
        (image.entry.as_str(), keep.as_str()),
        ("pbx-2026.12.1-amd64.efi", "pbx-2026.11.1-amd64.efi")
    );
    let Task::Reboot {
        return_after_ms, ..
    } = &*world.node.blocked.as_ref().unwrap().task
    else {
        panic!("{:?}", world.node.blocked)
    };
    assert_eq!(*return_after_ms, 1_200_000);

    let mut world = rebooted(new_image());
    let mut timed_tasks = Vec::new();
    loop {
        world.settle();
        timed_tasks.extend(
            world
                .tasks()
                .into_iter()
                .map(|task| (task, world.now.monotonic)),
        );
        if world.disk.operation.is_none() {
            break;
        }
        match world.wake() {
            Some(wake) if wake.why == WakeReason::LooksAgain => world.wait_for(wake),
            _ => {
                world.call();
                world.respond_ok();
            }
        }
    }
    let names: Vec<&str> = timed_tasks.iter().map(|(task, _)| *task).collect();
    assert_eq!(
        names,
        ["CheckHealth", "CheckHealth", "CheckHealth", "Commit"]
    );
    for pair in timed_tasks[..3].windows(2) {
        assert!(
            pair[1].1.since(pair[0].1).as_secs() >= 10,
            "{timed_tasks:?}"
        );
    }
    let events = world.run_operation();
    let result = events.last().unwrap().result.clone().unwrap();
    assert_eq!(
        result.get(),
        r#"{"release":"2026.12.1","entry":"pbx-2026.12.1-amd64.efi","k3s_version":"v1.34.1+k3s1"}"#
    );
}

// rule OP-6: the node rolls back automatically. The agent detects this, fails the upgrade and does
// not retry it.
#[test]
fn op_6_rollback_fails_upgrade_permanently() {
    // The new entry never booted.
    let mut world = rebooted(old_image());
    let returned = |step| Outcome {
        state: EventState::Failed,
        reason: Some(Reason::Returned),
        step: Some(step),
    };
    let events = world.run_operation();
    assert_eq!(outcome(&events), returned(Step::Reboot));
    let message = events.last().unwrap().message.clone().unwrap();
    assert!(message.contains("did not start"), "{message}");
    assert_eq!(world.tasks(), [""; 0]);

    // The new entry booted but stayed unhealthy, so the timer rolled it back.
    let mut world = rebooted(new_image());
    world.node.is_healthy = false;
    for _ in 0..5 {
        world.call();
        world.respond_ok();
    }
    assert!(world.tasks().iter().all(|task| *task == "CheckHealth"));
    assert!(world.disk.operation.is_some());
    world.node.booted = old_image();
    world.crash();
    let events = world.run_operation();
    assert_eq!(outcome(&events), returned(Step::HealthGate));
    let message = events.last().unwrap().message.clone().unwrap();
    assert!(message.contains("API is not ready"), "{message}");
    world.tasks();
    world.crash();
    world.offer(&upgrade());
    world.call();
    assert_eq!(
        world.tasks(),
        [""; 0],
        "a repeated offer gets the recorded result and does not run"
    );
}

// rule OP-6
#[test]
fn op_6_health_check_that_times_out_does_not_end_the_upgrade() {
    let after_timeouts = |count| {
        let mut world = rebooted(new_image());
        let timeout = || {
            (
                "CheckHealth",
                failure("the task timed out and was cancelled"),
            )
        };
        world.node.failures.extend((0..count).map(|_| timeout()));
        world
    };

    let mut world = after_timeouts(1);
    let events = world.run_operation();
    assert_eq!(outcome(&events).state, EventState::Succeeded);
    assert!(world.node.failures.is_empty());

    let mut world = after_timeouts(1_000);
    for _ in 0..5 {
        world.call();
        world.respond_ok();
    }
    assert!(world.tasks().iter().all(|task| *task == "CheckHealth"));
    world.node.failures.clear();
    world.node.booted = old_image();
    world.crash();
    let events = world.run_operation();
    assert_eq!(outcome(&events).reason, Some(Reason::Returned));
    let message = events.last().unwrap().message.clone().unwrap();
    assert!(message.contains("health: the task timed out"), "{message}");
}

/// Fails every request for this long.
fn outage(world: &mut World, minutes: u64) {
    let end = world.now.monotonic.plus_ms(minutes * 60_000);
    while world.call().at.monotonic < end {
        world.unreachable();
    }
}

// rule OP-6: the sync that brought the offer came from the old image, and does not count.
#[test]
fn op_6_image_that_cannot_reach_the_portal_is_not_committed() {
    for is_healthy in [true, false] {
        let mut world = rebooted(new_image());
        world.node.is_healthy = is_healthy;
        outage(&mut world, 20);
        let tasks = world.tasks();
        assert!(
            tasks.len() > 100 && tasks.iter().all(|it| *it == "CheckHealth"),
            "{tasks:?}"
        );
        world.node.booted = old_image();
        world.crash();
        let events = world.run_operation();
        assert_eq!(
            outcome(&events),
            Outcome {
                state: EventState::Failed,
                reason: Some(Reason::Returned),
                step: Some(Step::HealthGate)
            }
        );
        let message = events.last().unwrap().message.clone().unwrap();
        assert!(
            message.ends_with("has not synced with the portal (connection refused)"),
            "{message}"
        );
        assert_eq!(
            message.contains("API is not ready"),
            !is_healthy,
            "{message}"
        );
    }
}

// rule OP-6: stored passes, such as an earlier release's, prove no sync. Nor does an error
// response.
#[test]
fn op_6_commit_follows_the_first_sync_after_an_outage() {
    let mut world = rebooted(new_image());
    outage(&mut world, 5);
    world.crash();
    for _ in 0..3 {
        world.call();
        world.reject(ProblemCode::Internal);
    }
    world.call();
    assert!(!world.tasks().contains(&"Commit"));
    assert_eq!(outcome(&world.run_operation()).state, EventState::Succeeded);
    assert_eq!(world.tasks().last(), Some(&"Commit"));
}

/// An upgrade whose image is staged after the portal has been unreachable for two minutes.
fn staged_in_an_outage() -> World {
    let mut world = awaiting_manifest();
    world.node.block_on = Some("StageSlot");
    world.respond(ResponseBody::Manifest(signed(&release())));
    outage(&mut world, 2);
    world.unblock_ok_and_block(Some("Reboot"));
    outage(&mut world, 5);
    assert!(world.node.blocked.is_none() && world.disk.operation.is_some());
    world
}

// rule OP-6: a trial during an outage could only return.
#[test]
fn op_6_reboot_waits_for_the_portal() {
    let mut world = staged_in_an_outage();
    world.sync();
    world.respond_ok();
    let task = &world.node.blocked.as_ref().unwrap().task;
    assert!(matches!(**task, Task::Reboot { .. }), "{task:?}");
    // A reboot that logind delays is not given up.
    outage(&mut world, 60);
    assert!(world.disk.operation.is_some());
}

// rule OP-6
#[test]
fn op_6_long_outage_fails_the_upgrade_before_its_reboot() {
    let mut world = staged_in_an_outage();
    outage(&mut world, 60);
    assert!(world.node.blocked.is_none() && world.disk.operation.is_none());
    let events = world.run_operation();
    assert_eq!(
        outcome(&events),
        Outcome {
            state: EventState::Failed,
            reason: None,
            step: Some(Step::Reboot)
        }
    );
    let message = events.last().unwrap().message.clone().unwrap();
    assert!(message.contains("was not rebooted"), "{message}");
}

// rule OP-5
#[test]
fn op_5_preflight_warns_of_an_image_without_a_deadline() {
    for obstacle in [None, Some("its initrd does not run systemd")] {
        let mut world = awaiting_manifest();
        world.node.deadline_obstacle = obstacle.map(str::to_owned);
        world
            .node
            .failures
            .push(("FetchImage", failure("no space")));
        world.respond(ResponseBody::Manifest(signed(&release())));
        let mut events = world.run_operation();
        assert_eq!(outcome(&events).step, Some(Step::FetchImage));
        events.retain(|it| it.state != EventState::Failed && it.message.is_some());
        assert_eq!(events.len(), usize::from(obstacle.is_some()), "{events:?}");
        for (event, obstacle) in events.iter().zip(obstacle) {
            assert_eq!(
                (event.step, event.state),
                (Some(Step::Preflight), EventState::Succeeded)
            );
            assert!(
                event.message.as_ref().unwrap().contains(obstacle),
                "{event:?}"
            );
        }
    }
}

// rules UPD-4, UPD-6, FAIL-4: an invalid manifest fails the upgrade before the node is changed.
#[test]
fn upd_6_upgrade_rejects_invalid_manifest() {
    let unknown_key = SigningKey::from_seed([8; 32]);
    let mut other_entry = release();
    other_entry.image.artifacts[0].entry = "pbx-2026.12.2-amd64.efi".parse().unwrap();
    let mut other_arch = release();
    other_arch.image.artifacts[0].arch = Arch::Arm64;
    let manifests = [
        signed_by(&unknown_key, &release()),
        signed(&manifest("2026.12.2", 1, "1.5.0")),
        signed(&other_entry),
        signed(&other_arch),
    ];
    let expected = Outcome {
        state: EventState::Failed,
        reason: Some(Reason::ManifestRejected),
        step: Some(Step::Preflight),
    };
    for manifest in manifests {
        let mut world = awaiting_manifest();
        world.respond(ResponseBody::Manifest(Arc::clone(&manifest)));
        assert_eq!(outcome(&world.run_operation()), expected);
        assert_eq!(world.tasks(), [""; 0]);
    }
    // A manifest whose floor is below the stored one.
    let mut durable = enrolled();
    durable.floor = 2;
    let mut world = World::with(durable, 1);
    world.offer(&upgrade());
    world.call_of(Endpoint::Manifest);
    world.respond(ResponseBody::Manifest(signed(&release())));
    assert_eq!(outcome(&world.run_operation()), expected);
}

// rule UPD-6: the floor of a verified manifest applies from then on.
#[test]
fn upd_6_upgrade_raises_floor() {
    let mut world = awaiting_manifest();
    let mut high = release();
    high.floor = 7;
    world.respond(ResponseBody::Manifest(signed(&high)));
    world.settle();
    assert_eq!(world.disk.floor, 7);
}

// rule UPD-4: an agent without release keys never upgrades its node.
#[test]
fn upd_4_rejects_upgrade_without_release_keys() {
    let mut facts = facts();
    facts.release_keys = Arc::new(ReleaseKeys::none());
    let mut world = World::with_facts(enrolled(), facts, 1);
    world.offer(&upgrade());
    let events = world.run_operation();
    let expected = Outcome {
        state: EventState::Refused,
        reason: Some(Reason::ManifestRejected),
        step: None,
    };
    assert_eq!(outcome(&events), expected);
}

// rule ANS-2: three 400s or one 404 fail the operation. A document that names the release does not
// request it again either.
#[test]
fn ans_2_rejected_manifest_request_fails_upgrade() {
    for code in [ProblemCode::InvalidRequest, ProblemCode::NotFound] {
        let mut world = awaiting_manifest();
        let times = if code == ProblemCode::NotFound { 1 } else { 3 };
        for time in 1..=times {
            world.reject(code);
            if time < times {
                world.call_of(Endpoint::Manifest);
            }
        }
        let expected = Outcome {
            state: EventState::Failed,
            reason: Some(Reason::ManifestRejected),
            step: Some(Step::Preflight),
        };
        let events = world.run_operation();
        assert_eq!(outcome(&events), expected, "{code}");
        let message = events.last().unwrap().message.clone().unwrap();
        assert!(message.ends_with(code.as_str()), "{message}");
        assert_eq!(world.tasks(), [""; 0]);
    }
}

// Any other failure to fetch the manifest is retried.
#[test]
fn upgrade_waits_for_unreachable_portal() {
    let mut world = awaiting_manifest();
    world.unreachable();
    world.call_of(Endpoint::Manifest);
    world.respond(ResponseBody::Manifest(signed(&release())));
    world.settle();
    assert_eq!(world.tasks()[0], "InspectNode");
    world.apply_document(&document(1));
}
