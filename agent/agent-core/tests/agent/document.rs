//! Desired-state documents are accepted atomically and then applied (SYNC-2 to SYNC-7, SEAL-2,
//! SEAL-3, UPD-4, UPD-6).

use std::collections::BTreeMap;
use std::sync::Arc;

use agent_core::journal::Work;
use agent_core::machine::WakeReason;
use agent_core::pbx::task::Secrets;
use agent_core::pbx::{Task, TaskOutput};
use protocol::endpoint::Endpoint;
use protocol::id::Generation;
use protocol::json::RawJson;
use protocol::pbx::call::{Reply, Request, ResponseBody};
use protocol::pbx::operation::{Params, SnapshotSaveParams};
use protocol::pbx::release::Manifest;
use protocol::pbx::sync::{DesiredState, DocumentReport, DocumentResult, IngressMode};
use protocol::problem::ProblemCode;
use protocol::sign::SigningKey;
use protocol::verified::{ReleaseKeys, SignedManifest};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::world::{
    SentRequest, World, api_down, desired, document, enrolled, error_response, facts, failure,
    healthy, manifest, offer, secrets, signed, signed_by,
};

fn raw(json: String) -> RawJson {
    RawValue::from_string(json).unwrap().into()
}

fn changed(generation: u64, change: impl FnOnce(&mut DesiredState)) -> RawJson {
    let mut desired = desired(generation);
    change(&mut desired);
    desired.to_raw()
}

impl World {
    /// Offers a document, and serves the manifest if the agent requests it.
    fn offer_document(&mut self, raw: &RawJson, manifest: &Arc<SignedManifest>) {
        self.sync();
        self.respond_to_sync(Some(raw), None);
        if let Some(Endpoint::Manifest) = self.in_flight_endpoint() {
            self.respond(ResponseBody::Manifest(Arc::clone(manifest)));
        }
    }

    fn document_report(&mut self) -> DocumentReport {
        self.sync().report().document.clone()
    }
}

fn report(
    applied: u64,
    seen: u64,
    result: DocumentResult,
    message: Option<&str>,
) -> DocumentReport {
    DocumentReport {
        applied_generation: Generation(applied),
        seen_generation: Generation(seen),
        result,
        message: message.map(str::to_owned),
    }
}

// rules SYNC-2, SYNC-4: the order is manifest, secrets, disk, host and cluster, each exactly once.
#[test]
fn sync_4_document_is_accepted_atomically_then_applied() {
    let mut world = World::enrolled();
    let first = document(1);
    world.sync();
    world.respond_to_sync(Some(&first), None);
    assert_eq!(world.call().endpoint(), Endpoint::Manifest);
    assert!(
        world.disk.document.is_none(),
        "not before the manifest is verified"
    );
    assert_eq!(world.tasks(), [""; 0]);

    world.node.block_on = Some("WriteDropIns");
    world.respond_ok();
    assert_eq!(world.node.decrypted_count, 3);
    let accepted = world.disk.document.clone().unwrap();
    assert_eq!(
        (accepted.generation, accepted.raw.get()),
        (Generation(1), first.get())
    );
    assert!(!world.disk.in_force, "not before the host is configured");
    assert_eq!(
        world.document_report(),
        report(0, 1, DocumentResult::Pending, None)
    );
    world.respond_to_sync(Some(&first), None);
    world.unblock_ok();
    assert_eq!(
        world.tasks(),
        ["WriteDropIns", "WriteSecrets", "LookAtAddons"]
    );
    assert_eq!(
        world.document_report(),
        report(1, 1, DocumentResult::Applied, None)
    );
    world.respond_to_sync(Some(&first), None);
    assert_eq!(
        world.call().endpoint(),
        Endpoint::Sync,
        "an unchanged document causes no work"
    );
    assert_eq!(world.node.decrypted_count, 3);
}

// A document is unchanged if it has the same text in another buffer, or the same content in other
// formatting.
#[test]
fn unchanged_document_is_recognized_regardless_of_formatting() {
    let mut world = World::enrolled();
    world.apply_document(&document(1));
    world.tasks();
    let stores = world.stores;
    let fields: BTreeMap<String, Value> = serde_json::from_str(document(1).get()).unwrap();
    let fields: Vec<String> = fields
        .iter()
        .rev()
        .map(|(name, value)| format!("\"{name}\" : {value:#}"))
        .collect();
    let reformatted =
        format!("{{ {} }}", fields.join(",\n")).replace("\"release", "\"\\u0072elease");
    for same in [document(1), raw(reformatted)] {
        world.sync();
        world.respond_to_sync(Some(&same), None);
        assert_eq!(world.call().endpoint(), Endpoint::Sync);
        assert_eq!((world.tasks(), world.stores), (vec![], stores), "{same:?}");
    }
}

fn forged(manifest: &Manifest) -> Arc<SignedManifest> {
    signed_by(&SigningKey::from_seed([66; 32]), manifest)
}

// rules SYNC-4, FAIL-4, UPD-6: an invalid manifest is rejected and reported, and changes nothing. A
// valid one is then accepted.
// An expired signature stopped every start: https://github.com/fleetdm/fleet/issues/22740
#[test]
fn upd_6_invalid_manifest_changes_nothing() {
    let valid = manifest("2026.11.1", 5, "1.4.0");
    let rows = [
        ("fail_4: another key", forged(&valid), "no signature"),
        (
            "upd_6: another release",
            signed(&manifest("2026.10.1", 5, "1.4.0")),
            "names release 2026.10.1",
        ),
        (
            "upd_6: below the floor",
            signed(&manifest("2026.11.1", 4, "1.4.0")),
            "floor 4 is below 5",
        ),
        (
            "upd_6: another agent",
            signed(&manifest("2026.11.1", 5, "1.5.0")),
            "agent 1.5.0",
        ),
    ];
    for (case, invalid, expected) in rows {
        let mut durable = enrolled();
        durable.floor = 5;
        let mut world = World::with(durable, 1);
        world.offer_document(&document(1), &invalid);
        let reported = world.document_report();
        assert_eq!(reported.result, DocumentResult::ManifestRejected, "{case}");
        assert!(
            reported.message.as_deref().unwrap().contains(expected),
            "{case}: {reported:?}"
        );
        assert_eq!(
            (reported.applied_generation.0, reported.seen_generation.0),
            (0, 1),
            "{case}"
        );
        assert_eq!(world.tasks(), [""; 0], "{case}");
        assert_eq!(world.node.decrypted_count, 0, "{case}");
        assert!(world.disk.document.is_none(), "{case}");

        world.respond_to_sync(Some(&document(1)), None);
        world.respond(ResponseBody::Manifest(signed(&valid)));
        assert_eq!(
            world.document_report().result,
            DocumentResult::Applied,
            "{case}"
        );
    }
}

// rule UPD-6: the highest floor is stored and never decreases.
#[test]
fn upd_6_floor_is_persisted() {
    let mut world = World::enrolled();
    world.offer_document(&document(1), &signed(&manifest("2026.11.1", 7, "1.4.0")));
    world.settle();
    assert_eq!(world.disk.floor, 7);
    world.crash();
    let next = changed(2, |desired| desired.release = "2026.11.2".parse().unwrap());
    world.offer_document(&next, &signed(&manifest("2026.11.2", 6, "1.4.0")));
    assert_eq!(
        world.document_report().result,
        DocumentResult::ManifestRejected
    );
}

// rule UPD-4: without release keys, every manifest is rejected without being requested.
#[test]
fn upd_4_rejects_every_manifest_without_release_keys() {
    let mut facts = facts();
    facts.release_keys = Arc::new(ReleaseKeys::none());
    let mut world = World::with_facts(enrolled(), facts, 1);
    world.sync();
    world.respond_to_sync(Some(&document(1)), None);
    let next = world.call();
    assert_eq!(next.endpoint(), Endpoint::Sync);
    assert_eq!(
        next.report().document.result,
        DocumentResult::ManifestRejected
    );
}

// rules SEAL-2, FAIL-5: an unsealed secret rejects the whole document, but an operation in the same
// response still runs.
#[test]
fn seal_2_unsealed_secret_rejects_document() {
    for plaintext in [
        "\"AKIA\"",
        r#"{"sealed": "AA==", "x": 1}"#,
        "null",
        r#"["AA=="]"#,
    ] {
        let sealed = serde_json::to_string(&desired(1).secrets.s3.access_key).unwrap();
        let json = document(1).get().replace(&sealed, plaintext);
        let mut world = World::enrolled();
        let save = Params::SnapshotSave(SnapshotSaveParams {
            name: "nightly".parse().unwrap(),
        });
        world.sync();
        world.respond_to_sync(Some(&raw(json)), Some(offer("op_1", &save)));
        let request = world.sync();
        let reported = &request.report().document;
        assert_eq!(
            reported.result,
            DocumentResult::UnsealedSecret,
            "{plaintext}"
        );
        assert_eq!(reported.seen_generation, Generation(1));
        let message = reported.message.as_deref().unwrap();
        assert!(
            message.contains("secrets.s3.access_key") && !message.contains("AKIA"),
            "{message}"
        );
        assert_eq!(
            world.tasks(),
            ["SaveSnapshot", "ConfirmSnapshot"],
            "only the operation"
        );
        assert!(world.disk.document.is_none());
    }
}

// rule SEAL-3: a secret that cannot be decrypted rejects the whole document before any task runs.
#[test]
fn seal_3_undecryptable_secret_rejects_document() {
    let mut world = World::enrolled();
    world.node.undecryptable = Some("secrets.hcloud_token");
    world.offer_document(&document(1), &signed(&manifest("2026.11.1", 1, "1.4.0")));
    let reported = world.document_report();
    assert_eq!(
        reported,
        report(
            0,
            1,
            DocumentResult::UnopenableSecret,
            Some("secrets.hcloud_token cannot be decrypted")
        )
    );
    assert_eq!(world.tasks(), [""; 0]);
    assert!(world.disk.document.is_none());

    world.node.undecryptable = None;
    world.respond_to_sync(Some(&document(1)), None);
    world.respond_ok();
    assert_eq!(world.document_report().result, DocumentResult::Applied);
}

// rule SYNC-7
#[test]
fn sync_7_rejects_older_document() {
    let mut world = World::enrolled();
    world.apply_document(&document(5));
    world.tasks();
    world.sync();
    world.respond_to_sync(Some(&document(4)), None);
    let reported = world.document_report();
    assert_eq!(
        reported,
        report(
            5,
            4,
            DocumentResult::StaleDocument,
            Some("generation 5 was already accepted")
        )
    );
    assert_eq!(world.tasks(), [""; 0]);
    world.respond_to_sync(Some(&document(5)), None);
    assert_eq!(
        world.document_report(),
        report(5, 5, DocumentResult::Applied, None)
    );
}

// rule SYNC-7: the comparison is with the accepted generation, even if it is not applied yet. A
// lower one shows that the portal has lost data.
#[test]
fn sync_7_rejects_document_older_than_pending_one() {
    let mut world = World::enrolled();
    world.apply_document(&document(3));
    world.node.observation = api_down();
    world.sync();
    world.respond_to_sync(Some(&document(5)), None);
    world.settle();
    assert!(!world.disk.in_force, "5 waits for the API");
    world.sync();
    world.respond_to_sync(Some(&document(4)), None);
    let reported = world.document_report();
    assert_eq!(
        (reported.applied_generation, reported.result),
        (Generation(3), DocumentResult::StaleDocument)
    );
}

// rule FAIL-2
#[test]
fn document_whose_task_loses_the_api_is_pending_and_not_failed() {
    let mut world = World::enrolled();
    world.apply_document(&document(3));
    world.node.block_on = Some("WriteSecrets");
    world.sync();
    world.respond_to_sync(Some(&document(4)), None);
    world.settle();
    world.node.observation = api_down();
    world.unblock(Ok(TaskOutput::ApiDown(failure("connection refused"))));
    assert_eq!(world.document_report().result, DocumentResult::Pending);

    world.node.observation = healthy();
    world.respond_ok();
    world.sync();
    world.respond_ok();
    assert_eq!(world.document_report().result, DocumentResult::Applied);
}

#[test]
fn malformed_document_is_rejected_with_its_generation() {
    let mut world = World::enrolled();
    world.sync();
    world.respond_to_sync(
        Some(&raw(document(3).get().replace(
            "\"snapshot_retention\":14",
            "\"snapshot_retention\":[]",
        ))),
        None,
    );
    let reported = world.document_report();
    assert_eq!(
        (reported.result, reported.seen_generation),
        (DocumentResult::Failed, Generation(3))
    );
    assert!(reported.message.unwrap().contains("snapshot_retention"));
}

// rules SYNC-6, FAIL-2: only the leader changes the cluster, and only while the API is up.
#[test]
fn sync_6_only_leader_changes_cluster() {
    let mut world = crate::leadership::with_real_timing();
    world.node.another_leads();
    world.apply_document(&document(1));
    assert_eq!(world.tasks(), ["WriteDropIns"]);
    assert_eq!(world.document_report().result, DocumentResult::Applied);
    world.respond_to_sync(Some(&document(1)), None);
    world.node.remove_other_servers();
    for _ in 0..2 {
        world.sync();
        world.respond_to_sync(Some(&document(1)), None);
    }
    assert_eq!(
        world.tasks(),
        ["WriteSecrets", "LookAtAddons"],
        "as soon as it leads"
    );

    let mut world = World::enrolled();
    world.node.observation = api_down();
    world.offer_document(&document(1), &signed(&manifest("2026.11.1", 1, "1.4.0")));
    let reported = world.document_report();
    assert_eq!(
        (reported.result, reported.applied_generation.0),
        (DocumentResult::Pending, 0)
    );
    assert!(reported.message.unwrap().contains("API is down"));
    assert_eq!(world.tasks(), ["WriteDropIns"]);
    world.respond_to_sync(Some(&document(1)), None);
    world.node.observation = healthy();
    world.sync();
    assert_eq!(world.tasks(), ["WriteSecrets", "LookAtAddons"]);
    world.respond_to_sync(Some(&document(1)), None);
    assert_eq!(world.document_report().result, DocumentResult::Applied);
}

// rule SYNC-3: the configuration is reapplied even without changes, and while the portal is
// unreachable (FAIL-1).
#[test]
fn sync_3_reapplies_cluster_configuration_every_10_minutes() {
    let mut world = World::enrolled();
    world.apply_document(&document(1));
    world.tasks();
    let applied = world.now.monotonic;
    let mut last = applied;
    for _ in 0..3 {
        while world.node.performed.is_empty() {
            world.sync();
            world.unreachable();
            while let Some(wake) = world.wake() {
                if wake.why == WakeReason::Reapply {
                    world.wait_for(wake);
                    break;
                }
                if matches!(wake.why, WakeReason::Backoff { .. }) {
                    break;
                }
            }
        }
        let same = world.node.performed.last().unwrap();
        assert!(
            matches!(&**same, Task::WriteSecrets(Secrets::Document(written)) if **written == secrets("document"))
        );
        assert_eq!(world.tasks(), ["WriteSecrets"]);
        let gap = world.now.monotonic.since(last).as_secs();
        assert!((600..=601).contains(&gap), "{gap}");
        last = world.now.monotonic;
    }
}

// A failed task is retried without repeating completed ones. The document is reported as failed in
// the meantime.
#[test]
fn failed_task_fails_document_until_it_succeeds() {
    let mut world = World::enrolled();
    world
        .node
        .failures
        .push(("WriteSecrets", failure("the API answered 500")));
    world.offer_document(&document(1), &signed(&manifest("2026.11.1", 1, "1.4.0")));
    assert_eq!(
        world.wake().unwrap().why,
        WakeReason::TaskRetry { failures: 1 }
    );
    assert!(!world.disk.in_force);
    assert_eq!(
        world.document_report().result,
        DocumentResult::Applied,
        "after the second attempt"
    );
    assert_eq!(
        world.tasks(),
        [
            "WriteDropIns",
            "WriteSecrets",
            "WriteSecrets",
            "LookAtAddons"
        ]
    );
}

// rules FILE-16, WIRE-5: an unknown mode fails only its own part of the document.
#[test]
fn wire_5_unknown_ingress_mode_fails_only_its_part() {
    let mut world = World::enrolled();
    let unknown_mode = changed(1, |desired| {
        desired.host.ingress_mode = IngressMode::Unknown("mesh".into());
    });
    world.offer_document(&unknown_mode, &signed(&manifest("2026.11.1", 1, "1.4.0")));
    world.settle();
    let Task::WriteDropIns(drop_ins) = &*world.node.performed[0] else {
        panic!("expected the drop-ins first")
    };
    assert_eq!(
        (drop_ins.snapshot_retention, &drop_ins.ingress_mode),
        (14, &None)
    );
    assert_eq!(
        world.tasks(),
        ["WriteDropIns", "WriteSecrets", "LookAtAddons"]
    );
    let reported = world.document_report();
    assert_eq!(
        (reported.applied_generation.0, reported.result),
        (1, DocumentResult::Failed)
    );
    assert!(reported.message.as_deref().unwrap().contains("mesh"));

    // The failure is still reported after a restart, and after another document was rejected.
    world.crash();
    assert_eq!(world.document_report(), reported);
    let malformed = RawJson::of(&serde_json::json!({"generation": 2}));
    world.respond_to_sync(Some(&malformed), None);
    assert_ne!(world.document_report(), reported);
    world.respond_to_sync(Some(&unknown_mode), None);
    assert_eq!(world.document_report(), reported);
}

// A resealed document of the same generation is decrypted and stored, without fetching its manifest
// again.
#[test]
fn resealed_document_is_decrypted_and_stored() {
    let mut world = World::enrolled();
    world.apply_document(&document(1));
    world.tasks();
    let resealed = changed(1, |desired| desired.secrets = secrets("resealed"));
    world.sync();
    world.respond_to_sync(Some(&resealed), None);
    assert_eq!(world.call().endpoint(), Endpoint::Sync);
    assert_eq!(world.node.decrypted_count, 6);
    assert_eq!(
        world.disk.document.as_ref().unwrap().raw.get(),
        resealed.get()
    );
    assert!(world.disk.in_force);
    let last = world.node.performed.last().unwrap();
    assert!(
        matches!(&**last, Task::WriteSecrets(Secrets::Document(written)) if **written == secrets("resealed"))
    );
}

/// A world in which the request for a document's manifest was rejected three times.
fn with_rejected_manifest() -> World {
    let mut world = World::enrolled();
    world.sync();
    world.respond_to_sync(Some(&document(1)), None);
    for _ in 0..3 {
        assert_eq!(world.call().endpoint(), Endpoint::Manifest);
        world.reject(ProblemCode::InvalidRequest);
    }
    world
}

// rule ANS-2 for a manifest: after three rejections, the agent reports the code and stops
// requesting it until another release is named.
#[test]
fn ans_2_rejected_manifest_is_not_requested_again() {
    let mut world = with_rejected_manifest();
    for generation in [1, 1, 2] {
        let request = world.call();
        assert_eq!(request.endpoint(), Endpoint::Sync);
        let reported = &request.report().document;
        assert_eq!(reported.result, DocumentResult::ManifestRejected);
        assert!(
            reported
                .message
                .as_deref()
                .unwrap()
                .contains("invalid_request")
        );
        world.respond_to_sync(Some(&document(generation)), None);
    }
    world.sync();
    let other = changed(3, |desired| desired.release = "2026.12.1".parse().unwrap());
    world.respond_to_sync(Some(&other), None);
    assert_eq!(world.call().endpoint(), Endpoint::Manifest);

    world.crash();
    world.sync();
    world.respond_to_sync(Some(&document(2)), None);
    assert_eq!(
        world.call().endpoint(),
        Endpoint::Manifest,
        "it is requested again after a restart"
    );
}

// rule ANS-2 for a manifest: a 426 that names another release also allows a new request.
#[test]
fn ans_2_rejected_manifest_is_retried_after_426_names_another() {
    let mut world = with_rejected_manifest();
    let requests_again = |world: &mut World, named: &str| {
        world.sync();
        let mut too_old = error_response(ProblemCode::ProtocolTooOld);
        too_old.release = Some(named.parse().unwrap());
        world.reply(Ok(Reply::Refused(too_old)));
        let is_request_for = |request: &SentRequest, release: &str| match &request.call.request {
            Request::Manifest(requested) => requested.as_str() == release,
            _ => false,
        };
        let mut request = world.call();
        if is_request_for(&request, "2027.1.1") {
            world.reject(ProblemCode::NotFound);
            request = world.call();
        }
        assert_eq!(request.endpoint(), Endpoint::Sync);
        world.respond_to_sync(Some(&document(1)), None);
        is_request_for(&world.call(), "2026.11.1")
    };
    assert!(!requests_again(&mut world, "2026.11.1"), "the same release");
    world.respond_to_sync(Some(&document(1)), None);
    assert!(requests_again(&mut world, "2027.1.1"), "another release");
}

// rule ANS-2 for a manifest: another document with the same release needs the same manifest, so the
// count of rejections continues.
#[test]
fn ans_2_manifest_rejections_are_counted_per_release() {
    let mut world = World::enrolled();
    let request_manifest = |world: &mut World, generation| {
        world.sync();
        world.respond_to_sync(Some(&document(generation)), None);
        assert_eq!(world.call().endpoint(), Endpoint::Manifest);
    };
    request_manifest(&mut world, 1);
    world.reject(ProblemCode::InvalidRequest);
    assert_eq!(world.call().endpoint(), Endpoint::Manifest);
    world.reject(ProblemCode::NotFound);
    request_manifest(&mut world, 2);
    world.reject(ProblemCode::InvalidRequest);
    assert_eq!(world.call().endpoint(), Endpoint::Manifest);
    world.reject(ProblemCode::InvalidRequest);
    for _ in 0..3 {
        assert_eq!(world.call().endpoint(), Endpoint::Sync);
        world.respond_to_sync(Some(&document(2)), None);
    }
}

// A missing manifest is requested once per sync rather than in a loop, and the document stays
// pending.
#[test]
fn missing_manifest_is_requested_once_per_sync() {
    let mut world = World::enrolled();
    world.sync();
    world.respond_to_sync(Some(&document(1)), None);
    for _ in 0..3 {
        assert_eq!(world.call().endpoint(), Endpoint::Manifest);
        world.reject(ProblemCode::NotFound);
        let request = world.call();
        assert_eq!(request.endpoint(), Endpoint::Sync);
        let reported = &request.report().document;
        assert_eq!(reported.result, DocumentResult::Pending);
        assert!(reported.message.as_deref().unwrap().contains("not_found"));
        world.respond_to_sync(Some(&document(1)), None);
    }
    world.respond_ok();
    assert_eq!(world.document_report().result, DocumentResult::Applied);
}

// rule SYNC-4: after a crash during any write, the document is eventually applied in full.
#[test]
fn sync_4_document_is_applied_despite_crash_in_any_write() {
    let mut crashes = 0;
    for (at, is_persisted) in (1..=8).flat_map(|at| [(at, true), (at, false)]) {
        let mut world = World::enrolled();
        world.crash_in_store = Some((at, is_persisted));
        for _ in 0..4 {
            match world.next_call() {
                Some(request) if request.endpoint() == Endpoint::Sync => {
                    world.respond_to_sync(Some(&document(1)), None);
                }
                Some(_) => world.respond_ok(),
                None => break,
            }
        }
        if world.has_crashed() {
            crashes += 1;
            let is_accepted = world.disk.document.is_some();
            assert!(
                is_accepted || world.tasks().is_empty(),
                "the host was touched for a document that is not on disk"
            );
            world.crash();
        }
        world.sync();
        world.respond_to_sync(Some(&document(1)), None);
        if world.call().endpoint() == Endpoint::Manifest {
            world.respond_ok();
        }
        assert_eq!(
            world.document_report(),
            report(1, 1, DocumentResult::Applied, None),
            "write {at}, {is_persisted}"
        );
    }
    assert!(crashes >= 6, "{crashes}");
}

// A newer document replaces one that is still being accepted or applied.
#[test]
fn newer_document_restarts_plan() {
    let mut world = World::enrolled();
    world.node.block_on = Some("WriteDropIns");
    world.offer_document(&document(1), &signed(&manifest("2026.11.1", 1, "1.4.0")));
    world.sync();
    world.respond_to_sync(Some(&document(2)), None);
    assert_eq!(
        world.disk.document.as_ref().unwrap().generation,
        Generation(2)
    );
    world.unblock_ok();
    assert_eq!(
        world.document_report(),
        report(2, 2, DocumentResult::Applied, None)
    );
    let work_items: Vec<_> = world
        .node
        .performed
        .iter()
        .map(|task| task.record().work.clone())
        .collect();
    assert_eq!(work_items.len(), 4, "{work_items:?}");
    assert!(
        matches!(
            work_items[1],
            Work::Document {
                generation: Generation(2),
                ..
            }
        ),
        "the plan restarts at its first step"
    );
}
