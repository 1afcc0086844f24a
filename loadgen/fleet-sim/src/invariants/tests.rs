//! Feeds each invariant checker a scripted run that violates it and one that does not.

use agent_core::journal::{StepRecord, Work};
use agent_core::machine::{Call, KeyHandle, Stamp, WakeReason};
use agent_core::pbx::durable::{
    AcceptedDocument, IdleReason, RunningOperation, StepData, UpdateStep,
};
use agent_core::pbx::task::DocumentStep;
use agent_core::time::{Monotonic, Wall};
use protocol::hash::Sha256Hex;
use protocol::id::{Generation, OperationId};
use protocol::pbx::call::{ErrorResponse, Request, ResponseBody, RetryAfter};
use protocol::pbx::operation::{EventsResponse, OperationEvents, OperationOffer, Step};
use protocol::pbx::sync::SyncResponse;
use protocol::problem::ProblemCode;
use protocol::seal::SealingPublicKey;
use protocol::sign::{SigningKey, SigningPublicKey};
use protocol::time::{Timestamp, UnixSeconds};
use protocol::verified::{SignedManifest, sign_manifest};

use super::*;
use crate::trace::StartedTask;

const CANARY: &str = "canary-4711";

/// A scripted run of two agents in one cluster. Times are in seconds.
struct Run {
    checkers: InvariantCheckers,
    now_ms: u64,
}

impl Run {
    fn new() -> Self {
        let key = release_key();
        let keys = ReleaseKeys::new(vec![
            protocol::sign::VerifyingKey::parse(&key.public()).unwrap(),
        ])
        .unwrap();
        let mut checkers = InvariantCheckers::new(Context {
            release_keys: Arc::new(keys),
            canaries: Arc::from([CANARY.to_owned()]),
        });
        for node in ["n1", "n2"] {
            checkers.admit(node.parse().unwrap(), 0, Arc::new(Limits::REAL));
        }
        Self {
            checkers,
            now_ms: 0,
        }
    }

    fn at(&mut self, seconds: u64) -> &mut Self {
        self.now_ms = seconds * 1000;
        self
    }

    fn emit(&mut self, event: Event) -> &mut Self {
        self.emit_for(0, event)
    }

    fn emit_for(&mut self, agent: usize, event: Event) -> &mut Self {
        let now = self.now();
        self.checkers.observe(agent, now, &event);
        self
    }

    fn now(&self) -> Now {
        Now {
            monotonic: Monotonic::from_ms(self.now_ms),
            wall: Wall::from_unix_ms(1_796_000_000_000 + self.now_ms as i64),
        }
    }

    fn wait(&mut self, until_seconds: u64, reason: WakeReason) -> &mut Self {
        self.emit(Event::Waits(Some(Wake {
            at: Monotonic::from_ms(until_seconds * 1000),
            why: reason,
        })))
    }

    /// Sends a call that succeeds immediately.
    fn succeed(&mut self, request: &Request) -> &mut Self {
        let call = self.call(request);
        let body = ResponseBody::Sync(Arc::new(SyncResponse {
            portal_time: Timestamp::from_unix_ms(0),
            desired: None,
            operation: None,
        }));
        self.emit(Event::Sent(call.clone()))
            .emit(Event::Answered { call, body })
    }

    /// Sends a call that is rejected immediately.
    fn reject(&mut self, request: &Request, error: ErrorResponse) -> &mut Self {
        let call = self.call(request);
        self.emit(Event::Sent(call.clone())).emit(Event::Refused {
            call,
            refusal: error,
        })
    }

    fn call(&self, request: &Request) -> Call<Request> {
        let signing = SigningPublicKey([1; 32]);
        let key = KeyHandle {
            signing,
            sealing: SealingPublicKey([2; 32]),
        };
        let stamp = Stamp {
            agent: "agt_1".parse().unwrap(),
            key,
            at: UnixSeconds(self.now_ms / 1000),
        };
        Call {
            request: request.clone(),
            stamp: (request.endpoint() != protocol::endpoint::Endpoint::Enroll).then_some(stamp),
            intended: Monotonic::from_ms(self.now_ms),
        }
    }

    fn report(&self, number: u8) -> InvariantReport {
        let reports = self.checkers.reports(&BTreeSet::new());
        reports
            .into_iter()
            .find(|report| report.number == number)
            .unwrap()
    }

    /// Asserts that the invariant was checked and never violated.
    #[track_caller]
    fn assert_passed(&self, number: u8) {
        let report = self.report(number);
        assert!(report.judged > 0 && report.breaches == 0, "{report:?}");
    }

    /// Asserts that there is exactly one violation and that its message contains `expected`.
    #[track_caller]
    fn assert_violated(&self, number: u8, expected: &str) {
        let report = self.report(number);
        assert_eq!(report.breaches, 1, "{report:?}");
        assert!(
            report.broken.iter().any(|text| text.contains(expected)),
            "{report:?}"
        );
    }
}

fn release_key() -> SigningKey {
    SigningKey::from_seed([9; 32])
}

fn operation(id: &str) -> OperationId {
    id.parse().unwrap()
}

fn started_task(id: &str, step: Step) -> StartedTask {
    let record = StepRecord {
        work: Work::Operation {
            operation: operation(id),
            step,
        },
        attempt: 1,
    };
    StartedTask {
        record,
        moves_k3s: matches!(step, Step::StopK3s | Step::StartK3s),
        changes_cluster: false,
    }
}

fn recorded(id: &str, step: Step) -> Event {
    let offer: OperationOffer = serde_json::from_value(serde_json::json!({
        "id": id, "kind": "cluster.restore", "target": "n1", "params": {"snapshot": "s", "source": "local"},
        "consent": null,
    }))
    .unwrap();
    let running = RunningOperation {
        offer,
        step,
        attempt: 1,
        resumes: 0,
        next_sequence: 1,
        data: StepData::ClusterRestore {
            revoked: None,
            forgotten_nodes: None,
        },
    };
    Event::Stored(Arc::new(Durable {
        operation: Some(Box::new(running)),
        ..Durable::default()
    }))
}

fn manifest_request() -> Request {
    Request::Manifest("2026.11.1".parse().unwrap())
}

fn sync_request(sequence: u64) -> Request {
    let report = serde_json::from_value(serde_json::json!({
        "protocol": 1, "sequence": sequence, "agent_version": "1.4.0", "arch": "amd64", "node_name": "n1",
        "boot": {"image_sha256": "0".repeat(64), "entry": "pbx-2026.11.1-amd64.efi"},
        "k3s": {"version": "v1.34.1+k3s1", "unit": "active", "api": "up"}, "leader": true,
        "document": {"applied_generation": 0, "seen_generation": 0, "result": "applied", "message": null},
        "addons": [], "operation": null, "update": {"running": "1.4.0", "rolled_back_from": null},
        "restart_pending": false, "clock_offset_ms": 0, "keys_created_at": "2026-09-01T00:00:00Z",
        "last_error": null, "problems": [],
    }))
    .unwrap();
    Request::Sync(Arc::new(report))
}

fn enroll() -> Request {
    let request = serde_json::from_value(serde_json::json!({
        "protocol": 1, "token": "pbxe_x", "cluster_id": "clu_1", "node_name": "n1", "server_id": 1,
        "signing_key": "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=",
        "sealing_key": "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=",
        "boot_image_sha256": "0".repeat(64), "agent_version": "1.4.0", "arch": "amd64",
    }))
    .unwrap();
    Request::Enroll(Arc::new(request))
}

fn error_response(status: u16, code: ProblemCode) -> ErrorResponse {
    ErrorResponse {
        status,
        code: Some(code),
        raw_code: Some(code.as_str().to_owned()),
        portal_time: None,
        release: None,
        retry_after: RetryAfter::Absent,
        date: None,
        has_age: false,
        is_json: true,
        is_empty: false,
        detail: None,
    }
}

#[test]
fn invariant_1_requires_record_before_task() {
    let mut run = Run::new();
    run.emit(recorded("op_1", Step::StopK3s))
        .emit(Event::Began(started_task("op_1", Step::StopK3s)));
    run.assert_passed(1);
    run.emit(Event::Began(started_task("op_1", Step::ResetRestore)));
    run.assert_violated(1, "began before it was recorded");
}

#[test]
fn invariant_2_requires_probe_before_repeating_destructive_step() {
    let begins = || Event::Began(started_task("op_1", Step::ResetRestore));
    let probed = |not_started| Event::Probed {
        record: started_task("op_1", Step::ResetRestore).record,
        not_started,
    };
    let mut run = Run::new();
    run.emit(begins()).emit(probed(true)).emit(begins());
    run.assert_passed(2);
    run.emit(probed(false)).emit(begins());
    run.assert_violated(2, "without evidence");
}

#[test]
fn invariant_3_allows_one_operation_per_cluster() {
    let mut run = Run::new();
    run.emit_for(0, Event::Began(started_task("op_1", Step::Save)));
    run.emit_for(0, Event::OperationEnded(operation("op_1")));
    run.emit_for(1, Event::Began(started_task("op_2", Step::Save)));
    run.assert_passed(3);
    run.emit_for(0, Event::Began(started_task("op_3", Step::Save)));
    run.assert_violated(3, "op_3 runs in the same cluster as op_2");
}

#[test]
fn invariant_4_counts_rejections_of_same_request() {
    let rejection = || error_response(400, ProblemCode::InvalidRequest);
    let mut run = Run::new();
    for second in [0, 60, 120] {
        run.at(second).reject(&manifest_request(), rejection());
    }
    run.assert_passed(4);
    run.at(600).reject(&manifest_request(), rejection());
    run.assert_violated(4, "refused with 400 3 times");
}

#[test]
fn invariant_4_allows_manifest_retry_after_another_release_is_named() {
    let rejection = || error_response(400, ProblemCode::InvalidRequest);
    let naming_release = |release: &str| ErrorResponse {
        release: Some(release.parse().unwrap()),
        ..error_response(426, ProblemCode::ProtocolTooOld)
    };
    let Request::Manifest(same) = manifest_request() else {
        panic!("expected a manifest request");
    };
    for (release, passes) in [("2031.1.1", true), (same.as_str(), false)] {
        let mut run = Run::new();
        for second in [0, 60, 120] {
            run.at(second).reject(&manifest_request(), rejection());
        }
        run.at(180)
            .reject(&sync_request(1), naming_release(release));
        run.at(600).reject(&manifest_request(), rejection());
        if passes {
            run.assert_passed(4);
        } else {
            run.assert_violated(4, "refused with 400 3 times");
        }
    }
}

#[test]
fn invariant_4_remembers_request_while_others_are_sent() {
    let rejection = || error_response(400, ProblemCode::InvalidRequest);
    let mut run = Run::new();
    for second in [0, 60, 120] {
        run.at(second).reject(&sync_request(1), rejection());
    }
    run.at(180).reject(&sync_request(2), rejection());
    run.at(240).succeed(&sync_request(3));
    run.assert_passed(4);
    run.at(300).reject(&sync_request(1), rejection());
    run.assert_violated(4, "refused with 400 3 times");
}

#[test]
fn invariant_5_allows_revoked_agent_one_probe_per_boot() {
    let revoked = || error_response(401, ProblemCode::Revoked);
    let mut run = Run::new();
    run.emit(Event::Booted(Arc::default()))
        .at(10)
        .reject(&manifest_request(), revoked());
    run.at(900)
        .emit(Event::Booted(Arc::default()))
        .at(930)
        .reject(&manifest_request(), revoked());
    run.assert_passed(5);
    let call = run.at(960).call(&manifest_request());
    run.emit(Event::Sent(call));
    run.assert_violated(5, "revoked agent");
}

#[test]
fn invariant_5_treats_clock_skew_as_end_of_revocation() {
    let mut run = Run::new();
    run.at(10).reject(
        &manifest_request(),
        error_response(401, ProblemCode::Revoked),
    );
    run.at(900).emit(Event::Booted(Arc::default())).reject(
        &manifest_request(),
        error_response(409, ProblemCode::ClockSkew),
    );
    let call = run.at(960).call(&manifest_request());
    run.emit(Event::Sent(call));
    run.assert_passed(5);
}

#[test]
fn invariant_5_ignores_401_from_proxy() {
    let mut proxy = error_response(401, ProblemCode::Revoked);
    proxy.code = None;
    proxy.raw_code = None;
    proxy.is_json = false;
    let mut run = Run::new();
    run.at(10)
        .reject(&manifest_request(), proxy.clone())
        .at(30)
        .reject(&manifest_request(), proxy);
    assert_eq!(run.report(5).judged, 0);
}

#[test]
fn invariant_5_forbids_token_after_third_rejection_across_restarts() {
    let rejection = || error_response(401, ProblemCode::TokenExpired);
    let mut run = Run::new();
    for second in [0, 60, 120] {
        run.at(second).reject(&enroll(), rejection());
    }
    run.assert_passed(5);
    let recorded = Durable {
        idle: Some(IdleReason::TokenRefused { code: None }),
        ..Durable::default()
    };
    let call = run
        .at(900)
        .emit(Event::Booted(Arc::new(recorded)))
        .call(&enroll());
    run.emit(Event::Sent(call));
    run.assert_violated(5, "token");
}

// rule ENR-11
#[test]
fn invariant_5_allows_one_token_rejection_lost_in_crash() {
    let rejection = || error_response(401, ProblemCode::TokenExpired);
    let mut run = Run::new();
    for second in [0, 60, 120] {
        run.at(second).reject(&enroll(), rejection());
    }
    run.at(900)
        .emit(Event::Booted(Arc::default()))
        .reject(&enroll(), rejection());
    run.assert_passed(5);
    run.at(1_800)
        .emit(Event::Booted(Arc::default()))
        .reject(&enroll(), rejection());
    run.assert_violated(5, "token");
}

#[test]
fn invariant_6_checks_bounds_of_every_wait() {
    // The agent boots at 0 s and fails at 100 s. Rows: wake reason, wake time, whether that is
    // within bounds.
    let rows = [
        (WakeReason::FirstSync, 30, true),
        (WakeReason::FirstSync, 31, false),
        (WakeReason::Backoff { failures: 1 }, 105, true),
        (WakeReason::Backoff { failures: 1 }, 104, false),
        (WakeReason::Backoff { failures: 1 }, 111, false),
        (WakeReason::Backoff { failures: 7 }, 400, true),
        (WakeReason::Backoff { failures: 7 }, 401, false),
    ];
    for (reason, until, is_valid) in rows {
        let mut run = Run::new();
        run.emit(Event::Booted(Arc::default()));
        let call = run.call(&manifest_request());
        run.at(100)
            .emit(Event::Unanswered { call })
            .at(0)
            .wait(until, reason);
        if is_valid {
            run.assert_passed(6);
        } else {
            run.assert_violated(6, "which is not");
        }
    }
}

#[test]
fn invariant_6_requires_syncs_25_to_35_seconds_apart() {
    for (until, is_valid) in [(25, true), (35, true), (24, false), (36, false)] {
        let mut run = Run::new();
        run.succeed(&sync_request(1))
            .wait(until, WakeReason::SyncDue);
        if is_valid {
            run.assert_passed(6);
        } else {
            run.assert_violated(6, "which is not");
        }
    }
    // The send time is checked regardless of the announced wake-up.
    let mut run = Run::new();
    run.succeed(&sync_request(1));
    run.at(25).succeed(&sync_request(2));
    run.assert_passed(6);
    run.at(49).succeed(&sync_request(3));
    run.assert_violated(6, "a sync is sent 1 s before one may be due");
}

#[test]
fn invariant_6_enforces_retry_after() {
    let mut busy = error_response(429, ProblemCode::TooManyRequests);
    busy.retry_after = RetryAfter::Seconds(60);
    let mut run = Run::new();
    run.at(100)
        .reject(&manifest_request(), busy)
        .wait(175, WakeReason::PortalsWord { seconds: 60 });
    run.assert_passed(6);
    let call = run.at(159).call(&manifest_request());
    run.emit(Event::Sent(call));
    run.assert_violated(6, "1 s before its wait is over");
}

#[test]
fn invariant_6_forbids_shrinking_backoff() {
    let mut run = Run::new();
    let call = run.call(&manifest_request());
    run.at(100)
        .emit(Event::Unanswered { call: call.clone() })
        .wait(130, WakeReason::Backoff { failures: 3 });
    run.at(140)
        .emit(Event::Unanswered { call })
        .wait(150, WakeReason::Backoff { failures: 1 });
    run.assert_violated(6, "previous count was 3");
}

#[test]
fn invariant_7_requires_verified_manifest_before_document_task() {
    let payload = br#"{"version": "2026.11.1", "created_at": "2026-11-30T01:02:03Z", "floor": 1,
        "template_engine": "minijinja", "agent": {"version": "1.4.0", "artifacts": []},
        "image": {"k3s_version": "v1.34.1+k3s1", "artifacts": []}, "addons": []}"#;
    let stored_document = |manifest: SignedManifest| {
        let document = AcceptedDocument {
            generation: Generation(1),
            release: "2026.11.1".parse().unwrap(),
            raw: protocol::json::RawJson::of(&serde_json::json!({})),
            manifest: Arc::new(manifest),
        };
        Event::Stored(Arc::new(Durable {
            document: Some(Arc::new(document)),
            ..Durable::default()
        }))
    };
    let task = || {
        let work = Work::Document {
            generation: Generation(1),
            step: DocumentStep::WriteDropIns,
        };
        Event::Began(StartedTask {
            record: StepRecord { work, attempt: 1 },
            moves_k3s: false,
            changes_cluster: false,
        })
    };
    let mut run = Run::new();
    run.emit(stored_document(sign_manifest(&release_key(), &payload[..])))
        .emit(task());
    run.assert_passed(7);
    run.emit(stored_document(sign_manifest(
        &SigningKey::from_seed([8; 32]),
        &payload[..],
    )))
    .emit(task());
    run.assert_violated(7, "no key verifies the manifest of 2026.11.1");
}

#[test]
fn invariant_7_requires_verified_manifest_before_binary_download() {
    let binary_hash = || Sha256Hex::of(b"a program");
    let payload = || {
        serde_json::to_vec(&serde_json::json!({
            "version": "2026.11.1", "created_at": "2026-11-30T01:02:03Z", "floor": 1, "template_engine": "minijinja",
            "agent": {"version": "1.5.0", "artifacts": [
                {"arch": "amd64", "url": "https://artifacts.invalid/agent", "sha256": binary_hash(), "size": 1},
            ]},
            "image": {"k3s_version": "v1.34.1+k3s1", "artifacts": []}, "addons": [],
        }))
        .unwrap()
    };
    let update = || {
        let update = serde_json::from_value(serde_json::json!({
            "release": "2026.11.1", "from": "1.4.0", "step": "fetch", "attempt": 1,
            "program": {"version": "1.5.0", "url": "https://artifacts.invalid/agent", "sha256": binary_hash(), "size": 1},
        }));
        Arc::new(Durable {
            update: Some(Box::new(update.unwrap())),
            ..Durable::default()
        })
    };
    let fetch = || {
        let record = StepRecord {
            work: Work::Update {
                version: "1.5.0".parse().unwrap(),
                step: UpdateStep::Fetch,
            },
            attempt: 1,
        };
        Event::Began(StartedTask {
            record,
            moves_k3s: false,
            changes_cluster: false,
        })
    };
    // Rows: the key that signed the manifest, the stored state at boot, whether the binary may be
    // fetched.
    let rows = [
        (release_key(), Arc::default(), true),
        (SigningKey::from_seed([8; 32]), Arc::default(), false),
        (SigningKey::from_seed([8; 32]), update(), true),
    ];
    for (key, on_disk, is_allowed) in rows {
        let mut run = Run::new();
        let call = run.call(&manifest_request());
        let body = ResponseBody::Manifest(Arc::new(sign_manifest(&key, payload())));
        run.emit(Event::Booted(on_disk))
            .emit(Event::Answered { call, body })
            .emit(Event::Stored(update()))
            .emit(fetch());
        if is_allowed {
            run.assert_passed(7);
        } else {
            run.assert_violated(7, "no verified manifest has it");
        }
    }
}

#[test]
fn invariant_8_reserves_k3s_for_running_operation() {
    let enrollment = || {
        let work = Work::Enrollment {
            step: agent_core::pbx::durable::EnrollStep::StartK3s,
        };
        Event::Began(StartedTask {
            record: StepRecord { work, attempt: 1 },
            moves_k3s: true,
            changes_cluster: false,
        })
    };
    let mut run = Run::new();
    run.emit(Event::Began(started_task("op_1", Step::StopK3s)));
    // Another node joins the cluster meanwhile.
    run.emit_for(1, enrollment());
    run.assert_passed(8);
    run.emit_for(0, enrollment());
    run.assert_violated(8, "while op_1 runs");
}

#[test]
fn invariant_8_allows_drop_in_restart_only_in_window() {
    let desired = serde_json::json!({
        "generation": 1, "release": "2026.11.1", "agent_version": "1.4.0",
        "host": {"snapshot_schedule": "0 0 * * *", "snapshot_retention": 1, "ingress_mode": "bundled"},
        // Mondays from 02:00 to 03:00 in Berlin, which is 01:00 to 02:00 UTC in winter.
        "maintenance_window": {"days": ["mon"], "start": "02:00", "duration_minutes": 60, "time_zone": "Europe/Berlin"},
        "secrets": {"hcloud_token": {"sealed": "AA=="}, "s3": {"endpoint": "e", "region": "r", "bucket": "b",
            "folder": "f", "access_key": {"sealed": "AA=="}, "secret_key": {"sealed": "AA=="}}},
        "addons": [],
    });
    let document = AcceptedDocument {
        generation: Generation(1),
        release: "2026.11.1".parse().unwrap(),
        raw: protocol::json::RawJson::of(&desired),
        manifest: Arc::new(sign_manifest(&release_key(), &b"{}"[..])),
    };
    let stored_document = Event::Stored(Arc::new(Durable {
        document: Some(Arc::new(document)),
        ..Durable::default()
    }));
    let restart = || {
        let work = Work::Document {
            generation: Generation(1),
            step: DocumentStep::RestartK3s,
        };
        Event::Began(StartedTask {
            record: StepRecord { work, attempt: 1 },
            moves_k3s: true,
            changes_cluster: false,
        })
    };
    // Rows: the portal's time at the restart, and whether that is inside the window.
    let rows = [
        ("2026-11-30T00:59:59Z", false),
        ("2026-11-30T01:00:00Z", true),
        ("2026-11-30T01:59:59Z", true),
        ("2026-11-30T02:00:00Z", false),
        ("2026-12-01T01:30:00Z", false),
    ];
    for (begins, is_valid) in rows {
        let begins: Timestamp = begins.parse().unwrap();
        let mut run = Run::new();
        let call = run.call(&manifest_request());
        // The node's clock is wrong, and the last portal response was ten minutes ago.
        let portal_time = Timestamp::from_unix_ms(begins.unix_ms() - 600_000);
        let body = ResponseBody::Sync(Arc::new(SyncResponse {
            portal_time,
            desired: None,
            operation: None,
        }));
        run.at(100)
            .emit(stored_document.clone())
            .emit(Event::Answered { call, body })
            .at(700)
            .emit(restart());
        if is_valid {
            run.assert_passed(8);
        } else {
            run.assert_violated(8, "outside");
        }
    }
    let mut run = Run::new();
    run.emit(stored_document).emit(restart());
    run.assert_violated(8, "by a clock that the portal has not set");
}

#[test]
fn invariant_13_forbids_changes_while_another_agent_may_lead() {
    let secrets = || {
        let work = Work::Document {
            generation: Generation(1),
            step: DocumentStep::WriteSecrets,
        };
        StartedTask {
            record: StepRecord { work, attempt: 1 },
            moves_k3s: false,
            changes_cluster: true,
        }
    };
    let began = || Event::Began(secrets());
    let ended = || Event::Ended {
        began: secrets(),
        succeeded: true,
    };
    let lead = |run: &mut Run, agent: usize| {
        run.emit_for(agent, Event::LeaseAsked { writes: true });
        run.emit_for(agent, Event::LeaseWritten);
    };
    // The first agent leads and stops. The second takes over at this second and makes a change.
    for (second, is_valid) in [(137, true), (136, false)] {
        let mut run = Run::new();
        lead(&mut run, 0);
        run.emit_for(0, began());
        run.emit_for(0, ended());
        run.at(second);
        lead(&mut run, 1);
        run.emit_for(1, began());
        if is_valid {
            run.assert_passed(13);
        } else {
            run.assert_violated(13, "while another agent holds the Lease");
        }
    }
    // A leader is frozen during a change and finishes after another has taken over.
    let mut run = Run::new();
    lead(&mut run, 0);
    run.emit_for(0, began());
    run.at(137);
    lead(&mut run, 1);
    run.emit_for(0, ended());
    run.assert_violated(13, "the end of its own Lease");
    // One agent starts a change too late, and one never acquired the Lease.
    let mut run = Run::new();
    lead(&mut run, 0);
    run.at(107).emit_for(0, began());
    run.assert_violated(13, "after the Lease renewal deadline");
    let mut run = Run::new();
    run.emit_for(0, began());
    run.assert_violated(13, "does not hold the Lease");
}

#[test]
fn invariant_9_detects_secret_without_quoting_it() {
    let text = |text: &str| Event::Text {
        place: "a log line",
        text: text.to_owned(),
    };
    let mut run = Run::new();
    run.emit(text("nothing to see"));
    run.assert_passed(9);
    run.emit(text(&format!("the token is {CANARY}")));
    run.assert_violated(9, "canary 0 is in a log line");
    assert!(!format!("{:?}", run.report(9)).contains(CANARY));
}

fn applied(generation: u64) -> Event {
    Event::Stored(Arc::new(Durable {
        in_force: true,
        applied_generation: Generation(generation),
        ..Durable::default()
    }))
}

/// Generation 2 is desired from second 100, and the node needs 20 s for it, so the deadline is 450.
fn check_convergence(run: &mut Run) -> &mut Run {
    let target = ConvergenceTarget {
        since: Monotonic::from_ms(100_000),
        wanted: Generation(2),
        modelled_ms: 20_000,
    };
    let now = run.now();
    run.checkers.check_convergence(0, now, &target);
    run
}

#[test]
fn invariant_10_allows_longest_backoff_plus_one_interval() {
    // Rows: when generation 2 is applied, when the run ends, and the expected violation.
    let rows = [
        (Some(450), 500, Some("")),
        (Some(451), 500, Some("generation 2 was reached at 451000")),
        (None, 450, None),
        (None, 451, Some("generation 2 is not reached")),
    ];
    for (reached, end, expected_violation) in rows {
        let mut run = Run::new();
        run.at(50).emit(applied(1));
        if let Some(second) = reached {
            run.at(second)
                .emit(applied(2))
                .at(second + 9)
                .emit(applied(2));
        }
        check_convergence(run.at(end));
        match expected_violation {
            None => assert_eq!(run.report(10).judged, 0, "the deadline has not passed"),
            Some("") => run.assert_passed(10),
            Some(expected) => run.assert_violated(10, expected),
        }
    }
}

#[test]
fn invariant_10_exempts_retry_after_and_idle_agents() {
    let mut run = Run::new();
    run.at(90)
        .wait(200, WakeReason::PortalsWord { seconds: 100 })
        .at(550)
        .emit(applied(2));
    check_convergence(&mut run);
    run.assert_passed(10);

    let mut run = Run::new();
    let idle = Durable {
        idle: Some(IdleReason::ImageMismatch),
        ..Durable::default()
    };
    run.emit(Event::Stored(Arc::new(idle)));
    check_convergence(run.at(9_000));
    assert_eq!(run.report(10).judged, 0);
}

#[test]
fn invariant_10_exempts_only_a_document_whose_manifest_was_rejected_three_times() {
    for (rejections, release, is_exempt) in [
        (3, "2026.11.1", true),
        (2, "2026.11.1", false),
        (3, "2026.12.1", false),
    ] {
        let mut run = Run::new();
        for second in 0..rejections {
            run.at(second * 20).reject(
                &manifest_request(),
                error_response(400, ProblemCode::Replayed),
            );
        }
        let sealed = serde_json::json!(<protocol::seal::Sealed>::from_bytes(vec![0; 64]));
        let document = serde_json::json!({
            "generation": 2, "release": release, "agent_version": "1.4.0", "addons": [],
            "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "bundled"},
            "maintenance_window": {"days": ["sun"], "start": "02:00", "duration_minutes": 120, "time_zone": "UTC"},
            "secrets": {"hcloud_token": sealed, "s3": {
                "endpoint": "https://s3.example", "region": "r", "bucket": "b", "folder": "f",
                "access_key": sealed, "secret_key": sealed,
            }},
        });
        let body = ResponseBody::Sync(Arc::new(SyncResponse {
            portal_time: Timestamp::from_unix_ms(0),
            desired: Some(protocol::json::RawJson::of(&document)),
            operation: None,
        }));
        let call = run.at(980).call(&sync_request(1));
        check_convergence(run.emit(Event::Answered { call, body }).at(1_000));
        if is_exempt {
            assert_eq!(run.report(10).judged, 0);
        } else {
            run.assert_violated(10, "generation 2 is not reached");
        }
    }
}

#[test]
fn invariant_10_forbids_return_to_older_document() {
    let mut run = Run::new();
    run.emit(applied(1)).emit(applied(3)).emit(applied(3));
    assert_eq!(run.report(10).breaches, 0);
    run.emit(applied(2));
    run.assert_violated(10, "generation 2 was applied after 3");
    // A node that lost its stored state starts over.
    let mut run = Run::new();
    run.emit(applied(3)).emit(Event::Booted(Arc::default()));
    run.emit(applied(1));
    assert_eq!(run.report(10).breaches, 0);
}

#[test]
fn invariant_11_requires_each_result_exactly_once() {
    let body: OperationEvents = serde_json::from_value(serde_json::json!({"events": [{
        "sequence": 3, "at": "2026-11-30T01:02:03Z", "state": "succeeded", "result": {},
    }]}))
    .unwrap();
    let request = Request::Events {
        operation: operation("op_1"),
        body: Arc::new(body),
    };
    let mut run = Run::new();
    let call = run.call(&request);
    let response = |accepted_sequence| ResponseBody::Events(EventsResponse { accepted_sequence });
    run.emit(Event::OperationEnded(operation("op_1")));
    run.emit(Event::Answered {
        call: call.clone(),
        body: response(2),
    });
    assert_eq!(
        run.report(11).judged,
        0,
        "the last event is not acknowledged"
    );
    run.emit(Event::Answered {
        call,
        body: response(3),
    });
    run.assert_passed(11);
    let now = run.now();
    run.checkers.stored_at_portal(now, &operation("op_1"), 1);
    run.assert_passed(11);
    run.checkers.stored_at_portal(now, &operation("op_1"), 2);
    run.assert_violated(11, "the portal has 2 results of op_1");
}

#[test]
fn summary_keeps_results_and_only_agents_with_pending_ones() {
    let mut run = Run::new();
    let now = run.now();
    run.checkers.stored_at_portal(now, &operation("op_1"), 2);
    run.emit_for(1, Event::OperationEnded(operation("op_2")));
    let expected = run.checkers.reports(&BTreeSet::new());
    let mut summary = run.checkers.summary();
    assert_eq!(summary.agents.len(), 1);
    // The portal cannot have an undelivered result yet, so this is no violation.
    summary.stored_at_portal(now, &operation("op_2"), 0);
    assert_eq!(summary.reports(&BTreeSet::new()), expected);
    assert_eq!(run.report(11).breaches, 1);
}

#[test]
fn invariant_12_detects_reused_signature() {
    let mut run = Run::new();
    let first = run.at(7).call(&manifest_request());
    let next_second = run.at(8).call(&manifest_request());
    run.emit(Event::Sent(first.clone()))
        .emit(Event::Sent(next_second));
    run.assert_passed(12);
    run.emit(Event::Booted(Arc::default()))
        .emit(Event::Sent(first.clone()));
    run.assert_passed(12);
    run.emit(Event::Sent(first));
    run.assert_violated(12, "a second time");
}
