//! Self-update, from its trigger (a document or a 426) to its commit or rollback (UPD-1 to UPD-6,
//! ANS-6).

use std::sync::Arc;

use agent_core::log_event::LogEvent;
use agent_core::machine::{Machine as _, TaskFailure, WakeReason};
use agent_core::pbx::durable::{BanReason, SCHEMA, UpdateStep};
use agent_core::pbx::{Task, TaskOutput};
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::Arch;
use protocol::json::RawJson;
use protocol::pbx::call::{Reply, ResponseBody};
use protocol::pbx::release::{AgentArtifact, Manifest};
use protocol::pbx::sync::DocumentResult;
use protocol::problem::ProblemCode;
use protocol::sign::{SigningKey, VerifyingKey};
use protocol::verified::ReleaseKeys;

use crate::operations::save;
use crate::world::{
    World, desired, enrolled, error_response, facts, failure, manifest, release_key, signed,
    signed_by,
};

/// A release with an agent for this architecture and another one.
fn release(version: &str, floor: u64, agent: &str) -> Manifest {
    let mut manifest = manifest(version, floor, agent);
    manifest.agent.artifacts = [Arch::Arm64, Arch::Amd64]
        .map(|arch| AgentArtifact {
            arch,
            url: format!("https://artifacts.example/{agent}-{arch}"),
            sha256: Sha256Hex::of(format!("{agent} {arch}").as_bytes()),
            size: 9_000_000,
        })
        .into();
    manifest
}

/// A document that names another release with another agent.
fn document(generation: u64, release: &str, agent: &str) -> RawJson {
    let mut desired = desired(generation);
    desired.release = release.parse().unwrap();
    desired.agent_version = agent.parse().unwrap();
    desired.to_raw()
}

impl World {
    /// Delivers a document that names agent 1.5.0 of release 2026.12.1, and its manifest.
    fn offer_1_5_0(&mut self) {
        self.sync();
        self.respond_to_sync(Some(&document(2, "2026.12.1", "1.5.0")), None);
        if self.in_flight_endpoint() == Some(Endpoint::Manifest) {
            let signed = signed(&release("2026.12.1", 2, "1.5.0"));
            self.respond(ResponseBody::Manifest(signed));
        }
    }

    /// Restarts the agent as this version.
    fn restart_as(&mut self, version: &str) {
        self.facts.agent_version = version.parse().unwrap();
        self.crash();
    }

    /// Simulates the rollback timer restoring agent 1.4.0.
    fn roll_back(&mut self) {
        self.facts.rolled_back_from = Some("1.5.0".parse().unwrap());
        self.restart_as("1.4.0");
    }

    fn update_step(&self) -> Option<UpdateStep> {
        self.disk.update.as_deref().map(|update| update.step)
    }

    /// Runs for `seconds` with a portal that serves this document.
    fn run_with(&mut self, raw: &RawJson, seconds: u64) {
        let end = self.now.monotonic.plus_ms(seconds * 1_000);
        while self.now.monotonic < end {
            let Some(request) = self.next_call() else {
                break;
            };
            match request.endpoint() {
                Endpoint::Sync => self.respond_to_sync(Some(raw), None),
                _ => self.respond_ok(),
            }
        }
    }
}

/// Whether a task applies a part of the document other than the update.
fn is_document_task(task: &str) -> bool {
    task.starts_with("Write") || task == "LookAtAddons"
}

const SWAP: [&str; 5] = [
    "FetchProgram",
    "CheckProgram",
    "KeepProgram",
    "ArmRollback",
    "SwapPrograms",
];

// rules UPD-1, SYNC-2: the steps run in this order, before the host is configured, and then the
// agent exits.
#[test]
fn upd_1_installs_binary_named_by_document() {
    let mut world = World::enrolled();
    world.offer_1_5_0();
    assert!(world.has_exited);
    assert!(world.agent.poll_action().is_none() && world.agent.poll_wake().is_none());
    for task in &world.node.performed {
        match &**task {
            Task::FetchProgram(program) => {
                assert_eq!(
                    program.sha256,
                    Sha256Hex::of(b"1.5.0 amd64"),
                    "for its architecture"
                );
            }
            Task::ArmRollback { version, after_ms } => {
                assert_eq!((version.as_str(), *after_ms), ("1.5.0", 600_000));
            }
            _ => {}
        }
    }
    assert_eq!(world.tasks(), SWAP, "before the rest of the document");
    assert_eq!(world.update_step(), Some(UpdateStep::Trial));
    assert!(!world.disk.in_force);

    // rules SYNC-10, UPD-2: the first sync is immediate, and the first successful one commits the
    // update.
    world.restart_as("1.5.0");
    let started_at = world.now.monotonic;
    let first = world.sync();
    assert_eq!(first.at.monotonic, started_at);
    assert_eq!(first.report().update.running.as_str(), "1.5.0");
    assert!(
        !world.tasks().contains(&"CommitProgram"),
        "not before the portal responded"
    );
    world.respond_to_sync(Some(&document(2, "2026.12.1", "1.5.0")), None);
    assert!(world.tasks().contains(&"CommitProgram"));
    assert_eq!(world.update_step(), None);
    assert!(world.disk.in_force);
    let reported = world.sync();
    assert_eq!(reported.report().document.result, DocumentResult::Applied);
    assert_eq!(reported.report().update.rolled_back_from, None);
}

// rules UPD-2, ANS-6: only a successful sync commits a binary on trial, and a 426 starts no other
// update. A failed report rolled back a committed update:
// https://github.com/mendersoftware/mender/issues/823
#[test]
fn upd_2_only_successful_sync_commits_trial() {
    let mut world = World::enrolled();
    world.offer_1_5_0();
    world.restart_as("1.5.0");
    for _ in 0..3 {
        let mut too_old = error_response(ProblemCode::ProtocolTooOld);
        too_old.release = Some("2027.1.1".parse().unwrap());
        for reply in [
            Reply::Refused(too_old),
            Reply::Refused(error_response(ProblemCode::Internal)),
            crate::world::broken_reply(),
        ] {
            world.sync();
            world.reply(Ok(reply));
        }
        world.sync();
        world.unreachable();
    }
    assert_eq!(world.update_step(), Some(UpdateStep::Trial));
    assert!(!world.tasks().contains(&"CommitProgram"));
    // A crash does not end the trial either.
    world.crash();
    assert_eq!(world.update_step(), Some(UpdateStep::Trial));
    world.sync();
    world.respond_to_sync(None, None);
    assert!(world.tasks().contains(&"CommitProgram"));
}

// rule UPD-3: the rollback is reported, the rest of the document is applied, and the version is
// banned for six hours.
#[test]
fn upd_3_rolled_back_version_is_banned_for_six_hours() {
    let mut world = World::enrolled();
    world.offer_1_5_0();
    world.tasks();
    world.restart_as("1.5.0");
    world.settle();
    world.roll_back();
    let raw = document(2, "2026.12.1", "1.5.0");
    let first = world.sync();
    let reported = first.report().update.clone();
    assert_eq!(reported.running.as_str(), "1.4.0");
    assert_eq!(
        reported.rolled_back_from.unwrap().as_str(),
        "1.5.0",
        "in the first report"
    );
    world.respond_to_sync(Some(&raw), None);
    let reported = world.sync().report().document.clone();
    world.respond_to_sync(Some(&raw), None);
    assert_eq!(
        (reported.result, reported.applied_generation.0),
        (DocumentResult::Failed, 2)
    );
    assert!(
        reported
            .message
            .unwrap()
            .contains("1.5.0: it was rolled back")
    );
    // Neither restarts nor clock changes shorten the ban.
    for _ in 0..5 {
        world.run_with(&raw, 3_600);
        world.shift_wall_clock(86_400_000 * 30);
        world.crash();
        world.shift_wall_clock(-86_400_000 * 30);
    }
    world.run_with(&raw, 3_000);
    let tasks = world.tasks();
    assert!(tasks.contains(&"WriteDropIns"), "{tasks:?}");
    assert!(!tasks.contains(&"FetchProgram"), "{tasks:?}");
    for _ in 0..60 {
        if world.has_exited {
            break;
        }
        world.sync();
        world.respond_to_sync(Some(&raw), None);
    }
    assert!(world.has_exited, "after six hours it is tried again");
    assert_eq!(world.tasks().first(), Some(&"FetchProgram"));
}

// rule UPD-3: the ban does not affect other versions.
#[test]
fn upd_3_installs_other_version_during_ban() {
    let mut world = World::enrolled();
    world.offer_1_5_0();
    world.roll_back();
    world.sync();
    world.respond_to_sync(Some(&document(3, "2026.12.2", "1.5.1")), None);
    let signed = signed(&release("2026.12.2", 3, "1.5.1"));
    world.respond(ResponseBody::Manifest(signed));
    assert!(world.has_exited);
}

// rules OPS-9, UPD-1: an update waits for a running operation, and an operation waits for the end
// of a trial.
#[test]
fn ops_9_update_and_operation_wait_for_each_other() {
    let mut world = World::enrolled();
    world.node.block_on = Some("SaveSnapshot");
    world.offer(&save("op_1"));
    world.offer_1_5_0();
    world.run_with(&document(2, "2026.12.1", "1.5.0"), 300);
    assert_eq!(world.tasks(), [""; 0]);
    world.unblock_ok();
    assert!(world.has_exited);
    let mut tasks = world.tasks();
    tasks.retain(|task| !is_document_task(task));
    let expected = ["SaveSnapshot", "ConfirmSnapshot"].into_iter().chain(SWAP);
    assert_eq!(tasks, expected.collect::<Vec<_>>());

    world.restart_as("1.5.0");
    world.offer(&save("op_2"));
    assert!(
        !world.tasks().contains(&"SaveSnapshot"),
        "not while it is on trial"
    );
    world.offer(&save("op_2"));
    assert!(world.tasks().contains(&"SaveSnapshot"));

    // An operation that arrives during the download runs before the rest of the update.
    let mut world = World::enrolled();
    world.node.block_on = Some("FetchProgram");
    world.offer_1_5_0();
    world.offer(&save("op_3"));
    world.unblock_ok();
    let mut tasks = world.tasks();
    tasks.retain(|task| !is_document_task(task));
    let expected = ["FetchProgram", "SaveSnapshot", "ConfirmSnapshot"];
    assert_eq!(tasks[..3], expected);

    // An operation that arrives just before the timer is armed does not cause a deadlock.
    let mut world = World::enrolled();
    world.node.block_on = Some("KeepProgram");
    world.offer_1_5_0();
    world.offer(&save("op_4"));
    world.unblock_ok();
    world.run_with(&document(2, "2026.12.1", "1.5.0"), 120);
    let mut tasks = world.tasks();
    tasks.retain(|task| !is_document_task(task));
    let saved = ["SaveSnapshot", "ConfirmSnapshot"].into_iter();
    let expected = SWAP[..3]
        .iter()
        .copied()
        .chain(saved)
        .chain(SWAP[2..].iter().copied());
    assert_eq!(tasks, expected.collect::<Vec<_>>());
    assert!(world.has_exited);
}

// A failure before the swap is retried and blocks nothing else.
#[test]
fn failed_download_blocks_nothing() {
    let mut world = World::enrolled();
    world
        .node
        .failures
        .extend(vec![("FetchProgram", failure("404 Not Found")); 3]);
    world.offer_1_5_0();
    world.settle();
    assert_eq!(
        world.tasks(),
        [
            "FetchProgram",
            "WriteDropIns",
            "WriteSecrets",
            "LookAtAddons"
        ]
    );
    let reported = world.sync().report().document.clone();
    assert_eq!(reported.result, DocumentResult::Failed);
    assert!(reported.message.unwrap().contains("1.5.0: 404 Not Found"));
    world.run_with(&document(2, "2026.12.1", "1.5.0"), 1_200);
    assert!(world.has_exited);
}

// A broken binary was downloaded every 30 s: https://github.com/fleetdm/fleet/issues/14176
#[test]
fn binary_that_does_not_run_is_never_installed() {
    let mut world = World::enrolled();
    world
        .node
        .failures
        .push(("CheckProgram", failure("exec format error")));
    world.offer_1_5_0();
    world.settle();
    assert_eq!(
        world.tasks(),
        [
            "FetchProgram",
            "CheckProgram",
            "WriteDropIns",
            "WriteSecrets",
            "LookAtAddons"
        ]
    );
    assert_eq!(world.disk.bans[0].reason, BanReason::DoesNotRun);
    assert_eq!(
        world.sync().report().update.rolled_back_from,
        None,
        "it never ran"
    );
}

// rule UPD-1: without a binary for this architecture, there is no update.
#[test]
fn upd_1_missing_binary_for_architecture_fails_only_update() {
    let mut world = World::enrolled();
    let mut release = release("2026.12.1", 2, "1.5.0");
    release.agent.artifacts.truncate(1);
    world.sync();
    world.respond_to_sync(Some(&document(2, "2026.12.1", "1.5.0")), None);
    world.respond(ResponseBody::Manifest(signed(&release)));
    assert_eq!(
        world.tasks(),
        ["WriteDropIns", "WriteSecrets", "LookAtAddons"]
    );
    let reported = world.sync().report().document.clone();
    assert_eq!(reported.result, DocumentResult::Failed);
    assert!(
        reported
            .message
            .unwrap()
            .contains("no agent 1.5.0 for amd64")
    );
}

// rule UPD-5: the timer is armed again before the swap is repeated. After the swap, the running
// version decides.
#[test]
fn upd_5_resumes_interrupted_update() {
    let interrupted_at = |step: &'static str| {
        let mut world = World::enrolled();
        world.node.block_on = Some(step);
        world.offer_1_5_0();
        world.tasks();
        world.node.block_on = None;
        world
    };
    // Columns: the interrupted task, the version that starts, and the tasks expected after the
    // first sync.
    let rows: [(&str, &str, &[&str]); 4] = [
        ("FetchProgram", "1.4.0", &SWAP),
        ("ArmRollback", "1.4.0", &SWAP[2..]),
        ("SwapPrograms", "1.4.0", &SWAP[2..]),
        ("SwapPrograms", "1.5.0", &["CommitProgram"]),
    ];
    for (step, version, expected) in rows {
        let mut world = interrupted_at(step);
        world.restart_as(version);
        world.sync();
        world.respond_to_sync(None, None);
        let mut tasks = world.tasks();
        tasks.retain(|task| !is_document_task(task));
        assert_eq!(tasks, expected, "{step}, {version} starts");
    }
    // The timer fired before the swap. The new binary never ran, but is still banned.
    let mut world = interrupted_at("SwapPrograms");
    world.roll_back();
    world.settle();
    assert_eq!(world.disk.bans[0].reason, BanReason::RolledBack);
    // A rollback that the host reports before the timer was armed belongs to an earlier attempt,
    // six hours ago.
    let mut world = interrupted_at("ArmRollback");
    world.roll_back();
    world.sync();
    world.respond_to_sync(None, None);
    assert!(world.has_exited && world.disk.bans.is_empty());
}

// rule UPD-2: stopping the timer precedes all other work, in particular a k3s restart that may take
// half an hour.
#[test]
fn upd_2_commit_precedes_all_other_work() {
    let mut world = World::enrolled();
    world.offer_1_5_0();
    world.tasks();
    world.restart_as("1.5.0");
    world.sync();
    assert_eq!(world.tasks(), [""; 0], "no work starts during the trial");
    world.respond_to_sync(None, None);
    assert_eq!(world.tasks()[..2], ["CommitProgram", "WriteDropIns"]);
}

// rules UPD-1, OPS-9: if the timer cannot be armed, other work does not wait for it.
#[test]
fn failure_to_arm_timer_blocks_nothing() {
    let mut world = World::enrolled();
    let failures = vec![("ArmRollback", failure("systemd does not answer")); 9];
    world.node.failures.extend(failures);
    world.offer_1_5_0();
    world.settle();
    let tasks = world.tasks();
    assert!(tasks.contains(&"WriteDropIns"), "{tasks:?}");
    world.offer(&save("op_1"));
    assert!(world.tasks().contains(&"SaveSnapshot"));
    world.run_with(&document(2, "2026.12.1", "1.5.0"), 3_600);
    assert!(world.has_exited, "it is tried again");
}

// rule UPD-1: a swap that keeps failing does not rearm the timer forever. The running timer then
// rolls the update back.
#[test]
fn upd_1_repeatedly_failing_swap_is_left_to_timer() {
    let mut world = World::enrolled();
    let missing_binary = || ("SwapPrograms", failure("there is no pbx-agent.new"));
    world
        .node
        .failures
        .extend([missing_binary(), missing_binary(), missing_binary()]);
    world.offer_1_5_0();
    world.run_with(&document(2, "2026.12.1", "1.5.0"), 1_200);
    let mut tasks = world.tasks();
    tasks.retain(|task| matches!(*task, "ArmRollback" | "SwapPrograms"));
    assert_eq!(tasks, ["ArmRollback", "SwapPrograms"].repeat(3));
    let reported = world.sync().report().document.clone();
    assert_eq!(
        reported.result,
        DocumentResult::Pending,
        "no other work starts"
    );
    world.respond_ok();
    world.roll_back();
    world.settle();
    assert_eq!(world.disk.bans[0].reason, BanReason::RolledBack);
    assert!(world.disk.update.is_none());
}

// A trial starts only after a recent response from the portal.
// An outage rolled back a good update: https://github.com/elastic/elastic-agent/issues/1927
#[test]
fn no_swap_while_portal_is_unreachable() {
    let mut world = World::enrolled();
    world.node.block_on = Some("FetchProgram");
    world.offer_1_5_0();
    for _ in 0..6 {
        world.call();
        world.unreachable();
    }
    world.unblock_ok();
    assert_eq!(world.tasks(), SWAP[..2]);
    world.call();
    world.unreachable();
    assert_eq!(world.tasks(), [""; 0]);
    world.sync();
    world.reject(ProblemCode::Internal);
    assert_eq!(world.tasks(), SWAP[2..]);
}

// Until its update is committed, the new version writes records that the previous one can read.
#[test]
fn binary_on_trial_writes_previous_schema() {
    let mut world = World::enrolled();
    world.offer_1_5_0();
    let mut durable = agent_core::pbx::durable::Durable::clone(&world.disk);
    durable.schema = SCHEMA - 1;
    world.disk = Arc::new(durable.clone());
    world.restart_as("1.5.0");
    world.sync();
    world.unreachable();
    assert_eq!(world.disk.schema, SCHEMA - 1, "on trial");
    world.sync();
    world.respond_to_sync(None, None);
    assert_eq!(world.disk.schema, SCHEMA, "committed");

    durable.update = None;
    let mut world = World::with(durable, 1);
    world.settle();
    assert_eq!(world.disk.schema, SCHEMA, "without an update");
}

fn reject_as_too_old(world: &mut World, release: Option<&str>) {
    world.sync();
    let mut error = error_response(ProblemCode::ProtocolTooOld);
    error.release = release.map(|release| release.parse().unwrap());
    world.reply(Ok(Reply::Refused(error)));
}

// rule ANS-6: the agent updates to the release that the 426 names, regardless of the document, and
// does not downgrade again.
#[test]
fn ans_6_426_updates_to_named_release() {
    let mut world = World::enrolled();
    world.apply_document(&crate::world::document(1));
    world.tasks();
    reject_as_too_old(&mut world, Some("2026.12.1"));
    let request = world.call();
    assert_eq!(
        request.endpoint(),
        Endpoint::Manifest,
        "before the next sync"
    );
    world.respond(ResponseBody::Manifest(signed(&release(
        "2026.12.1",
        2,
        "1.5.0",
    ))));
    assert!(world.has_exited);
    assert_eq!(world.tasks(), SWAP);
    world.restart_as("1.5.0");
    let raw = crate::world::document(1);
    world.run_with(&raw, 600);
    assert!(
        !world.has_exited,
        "the document's agent is the one that is too old"
    );
    assert_eq!(world.disk.bans[0].reason, BanReason::TooOld);
}

// rules ANS-6, UPD-3, UPD-4, UPD-6: an unusable release is reported, causes a backoff, and is
// requested once every six hours.
#[test]
fn ans_6_unusable_426_release_backs_off_for_six_hours() {
    let forged = signed_by(
        &SigningKey::from_seed([66; 32]),
        &release("2026.12.1", 9, "1.5.0"),
    );
    let rows = [
        (
            "the running version",
            signed(&release("2026.12.1", 9, "1.4.0")),
            "which is already running",
        ),
        (
            "below the floor",
            signed(&release("2026.12.1", 4, "1.5.0")),
            "below 5",
        ),
        ("not verified", forged, "no signature"),
        (
            "banned",
            signed(&release("2026.12.1", 9, "1.4.9")),
            "not be retried",
        ),
        (
            "another release",
            signed(&release("2026.11.9", 9, "1.5.0")),
            "names release",
        ),
    ];
    for (case, manifest, expected) in rows {
        let mut durable = enrolled();
        durable.floor = 5;
        durable.bans.push(agent_core::pbx::durable::Ban {
            version: "1.4.9".parse().unwrap(),
            reason: BanReason::RolledBack,
            until: None,
        });
        let mut world = World::with(durable, 1);
        world.sync();
        world.respond_to_sync(None, None);
        reject_as_too_old(&mut world, Some("2026.12.1"));
        assert_eq!(world.call().endpoint(), Endpoint::Manifest, "{case}");
        world.respond(ResponseBody::Manifest(manifest));
        let rejection = world.log_events.iter().find_map(|event| match event {
            LogEvent::UpdateRefused { why: reason, .. } => Some(reason.clone()),
            _ => None,
        });
        assert!(
            rejection
                .as_deref()
                .is_some_and(|reason| reason.contains(expected)),
            "{case}: {rejection:?}"
        );
        assert_eq!(world.tasks(), [""; 0], "{case}");
        for turn in 0..5 {
            if turn == 3 {
                world.crash();
            }
            reject_as_too_old(&mut world, Some("2026.12.1"));
            let wake = world.wake().unwrap();
            assert!(
                matches!(wake.why, WakeReason::Backoff { .. }),
                "{case}: {wake:?}"
            );
        }
        assert_eq!(world.call().endpoint(), Endpoint::Sync, "{case}");
    }
    // A 426 without a release, and an agent without release keys.
    let mut world = World::enrolled();
    reject_as_too_old(&mut world, None);
    assert_eq!(world.call().endpoint(), Endpoint::Sync);
    let mut facts = facts();
    facts.release_keys = Arc::new(ReleaseKeys::none());
    let mut world = World::with_facts(enrolled(), facts, 1);
    reject_as_too_old(&mut world, Some("2026.12.1"));
    assert_eq!(world.call().endpoint(), Endpoint::Sync, "rule UPD-4");
}

// rule ANS-6
#[test]
fn ans_6_requests_release_again_after_six_hours() {
    let mut world = World::enrolled();
    reject_as_too_old(&mut world, Some("2026.12.1"));
    world.call();
    world.reject(ProblemCode::NotFound);
    reject_as_too_old(&mut world, Some("2026.12.1"));
    assert_eq!(world.call().endpoint(), Endpoint::Sync, "once");
    world.respond_to_sync(None, None);
    world.advance_ms(6 * 3_600_000 + 1_000);
    world.sync();
    world.respond_to_sync(None, None);
    reject_as_too_old(&mut world, Some("2026.12.1"));
    assert_eq!(world.call().endpoint(), Endpoint::Manifest);
}

/// Responds with a 426 that names a release, and then with its manifest.
fn demand(world: &mut World, name: &str, agent: &str) {
    reject_as_too_old(world, Some(name));
    assert_eq!(world.call().endpoint(), Endpoint::Manifest);
    world.respond(ResponseBody::Manifest(signed(&release(name, 2, agent))));
}

// rule UPD-7
#[test]
fn upd_7_new_binary_must_trust_a_signer() {
    let keys = [release_key(), SigningKey::from_seed([66; 32])];
    let manifest = release("2026.12.1", 2, "1.5.0");
    // Columns: how many of the keys the running binary trusts, the keys of the new one, and the key
    // that made a second signature, whose hint names key 1.
    for (own, trusted, second_signer, is_installed) in [
        (1, &[][..], None, false),
        (1, &[1], None, false),
        (2, &[1], None, false),
        (2, &[1], Some(0), false),
        (1, &[0], None, true),
        (1, &[1, 0], None, true),
        (2, &[1], Some(1), true),
        (1, &[1], Some(1), true),
    ] {
        let mut envelope = Arc::unwrap_or_clone(signed(&manifest));
        envelope.signatures[0].keyid = None;
        envelope
            .signatures
            .extend(second_signer.map(|signer: usize| {
                let mut signature = signed_by(&keys[signer], &manifest).signatures[0].clone();
                signature.keyid = Some(keys[1].public().key_id().to_string());
                signature
            }));
        let mut facts = facts();
        let own_keys = keys[..own]
            .iter()
            .map(|it| VerifyingKey::parse(&it.public()).unwrap());
        facts.release_keys = Arc::new(ReleaseKeys::new(own_keys).unwrap());
        let mut world = World::with_facts(enrolled(), facts, 1);
        world.node.block_on = Some("CheckProgram");
        world.sync();
        world.respond_to_sync(Some(&document(2, "2026.12.1", "1.5.0")), None);
        world.respond(ResponseBody::Manifest(Arc::new(envelope)));
        let ids = trusted.iter().map(|it: &usize| keys[*it].public().key_id());
        world.unblock(Ok(TaskOutput::ProgramKeys(ids.collect())));
        assert_eq!(
            world.has_exited, is_installed,
            "{own} {trusted:?} {second_signer:?}"
        );
    }
}

// rule UPD-7: a released agent installs such a binary without a check.
#[test]
fn upd_7_binary_that_rejects_its_release_does_not_commit() {
    let foreign = || VerifyingKey::parse(&SigningKey::from_seed([66; 32]).public()).unwrap();
    for (by_document, keys) in [(true, None), (true, Some(foreign())), (false, None)] {
        let mut world = World::enrolled();
        if by_document {
            world.offer_1_5_0();
        } else {
            demand(&mut world, "2026.12.1", "1.5.0");
        }
        world.facts.release_keys = Arc::new(ReleaseKeys::new(keys).unwrap());
        world.restart_as("1.5.0");
        world.sync();
        world.respond_to_sync(None, None);
        assert_eq!(world.update_step(), Some(UpdateStep::Trial));
    }
}

// rule UPD-8: the result of the first download must not count for the second binary.
#[test]
fn upd_8_newest_instruction_wins() {
    let instruct = |world: &mut World, by_document, generation, name, agent| {
        if by_document {
            world.sync();
            world.respond_to_sync(Some(&document(generation, name, agent)), None);
            world.respond(ResponseBody::Manifest(signed(&release(name, 2, agent))));
        } else {
            demand(world, name, agent);
        }
    };
    for (first, second) in [(true, true), (true, false), (false, true), (false, false)] {
        for result in [
            Ok(TaskOutput::Plain),
            Ok(TaskOutput::Downloading),
            Err(failure("404 Not Found")),
        ] {
            let mut world = World::enrolled();
            world.node.block_on = Some("FetchProgram");
            instruct(&mut world, first, 2, "2026.12.1", "1.5.0");
            instruct(&mut world, second, 3, "2026.12.2", "1.5.1");
            world.unblock(result);
            assert!(world.tasks().ends_with(&SWAP), "{first} {second}");
            let update = world.disk.update.as_deref().unwrap();
            assert_eq!(update.program.version.as_str(), "1.5.1");
        }
    }
}

// rule UPD-8
#[test]
fn upd_8_successful_sync_ends_only_a_failing_426_update() {
    let mut world = World::enrolled();
    world.node.block_on = Some("FetchProgram");
    demand(&mut world, "2026.12.1", "1.5.0");
    reject_as_too_old(&mut world, Some("2026.12.1"));
    assert_eq!(world.call().endpoint(), Endpoint::Sync);
    world.respond_to_sync(None, None);
    assert_eq!(world.update_step(), Some(UpdateStep::Fetch));
    world.sync();
    world.unblock(Err(failure("404 Not Found")));
    world.respond_to_sync(None, None);
    assert_eq!(world.update_step(), None);
}

// rule ANS-6
#[test]
fn ans_6_blocks_end_without_a_successful_sync() {
    let mut world = World::enrolled();
    demand(&mut world, "2026.12.1", "1.5.0");
    world.roll_back();
    demand(&mut world, "2026.12.1", "1.5.0");
    world.advance_ms(5 * 3_600_000);
    reject_as_too_old(&mut world, Some("2026.12.1"));
    assert_eq!(world.call().endpoint(), Endpoint::Sync);
    world.unreachable();
    world.advance_ms(3_600_000);
    demand(&mut world, "2026.12.1", "1.5.0");
    assert!(world.has_exited);
}

// rule UPD-9
#[test]
fn upd_9_slow_check_is_retried_and_bans_nothing() {
    let mut world = World::enrolled();
    world.node.block_on = Some("CheckProgram");
    world.offer_1_5_0();
    world.advance_ms(world.facts.limits.program_check_ms_max);
    world.unblock(Err(failure("the task timed out and was cancelled")));
    world.settle();
    assert_eq!(world.disk.bans, []);
    assert_eq!(world.update_step(), Some(UpdateStep::Check));
    world.run_with(&document(2, "2026.12.1", "1.5.0"), 120);
    assert!(world.has_exited);
}

// rule UPD-9
#[test]
fn upd_9_failed_rehearsal_waits_through_restarts_and_bans_nothing() {
    let mut world = World::enrolled();
    let obstacle = || ("KeepProgram", failure("unknown key `http_proxy`"));
    world.node.failures.extend((0..1_000).map(|_| obstacle()));
    world.offer_1_5_0();
    for _ in 0..15 {
        world.crash();
        world.run_with(&document(2, "2026.12.1", "1.5.0"), 120);
    }
    let reported = world.sync().report().document.clone();
    assert!(reported.message.unwrap().contains("http_proxy"));
    assert_eq!(world.disk.bans, []);
    assert!(!world.tasks().contains(&"ArmRollback"));

    world.respond_to_sync(None, None);
    world.node.failures.clear();
    world.run_with(&document(2, "2026.12.1", "1.5.0"), 1_200);
    assert!(world.has_exited);
}

// rule UPD-8
#[test]
fn upd_8_unfinished_download_yields_to_an_operation() {
    let mut world = World::enrolled();
    world.node.block_on = Some("FetchProgram");
    world.offer_1_5_0();
    world.offer(&save("op_1"));
    world.unblock(Ok(TaskOutput::Downloading));
    world.run_with(&document(2, "2026.12.1", "1.5.0"), 120);
    let mut tasks = world.tasks();
    tasks.retain(|task| !is_document_task(task));
    assert_eq!(
        tasks[..3],
        ["FetchProgram", "SaveSnapshot", "ConfirmSnapshot"]
    );
    assert_eq!(tasks[3..], SWAP);
}

// rules UPD-8, FAIL-8
#[test]
fn upd_8_slow_download_fails_only_when_it_stalls() {
    let mut world = World::enrolled();
    world.node.block_on = Some("FetchProgram");
    world.offer_1_5_0();
    let mut problems_after = |result: Result<TaskOutput, TaskFailure>| {
        while world.node.blocked.is_none() {
            world.sync();
            world.respond_to_sync(None, None);
        }
        world.unblock_and_block(Some("FetchProgram"), result);
        let problems = world.sync().report().problems.clone();
        world.respond_to_sync(None, None);
        problems
    };

    // An hour of syncs.
    for _ in 0..120 {
        assert_eq!(problems_after(Ok(TaskOutput::Downloading)), [""; 0]);
    }
    let mut problems = Vec::new();
    for _ in 0..3 {
        problems_after(Ok(TaskOutput::Downloading));
        problems = problems_after(Err(failure("operation timed out")));
    }
    assert!(
        problems.concat().contains("operation timed out"),
        "{problems:?}"
    );
}
