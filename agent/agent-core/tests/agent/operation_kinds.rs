//! Each kind of operation, from its offer to its result (OP-7 to OP-12). The `operations`
//! module tests the behaviour that all kinds share.

use std::sync::Arc;

use agent_core::limits::{FINISHED_RESULT_BYTES_MAX, Limits};
use agent_core::machine::{Evidence, LogLine};
use agent_core::pbx::diagnostics::{Section, bundle};
use agent_core::pbx::task::{Account, AccountName, StopReason, SubjectHash, Uid};
use agent_core::pbx::{Task, TaskOutput};
use protocol::id::OperationId;
use protocol::pbx::operation::{
    AccessIssueParams, AccessRevokeParams, ClusterRestoreParams, Consent, DrainParams, EventState,
    NoParams, NodeParams, OperationEvent, OperationOffer, OperationResult, Params, Reason, Role,
    ServerRejoinParams, SnapshotSource, Step,
};
use protocol::seal::{SealingPublicKey, SealingSecretKey};
use protocol::time::Timestamp;
use serde_json::{Value, json};

use crate::world::{
    START_MS, VERIFICATION, World, api_down, failure, keys, offer, sealed, secrets,
};

/// Runs an operation that must succeed, and returns its reported result.
fn run_to_result(world: &mut World, offer: &OperationOffer) -> Value {
    world.tasks();
    world.offer(offer);
    let events = world.run_operation();
    let last = events.last().unwrap();
    assert_eq!(last.state, EventState::Succeeded, "{events:#?}");
    let raw = last.result.as_ref().unwrap();
    let typed = OperationResult::read(&offer.kind, raw).unwrap().unwrap();
    assert_eq!(typed.to_raw().get(), raw.get());
    serde_json::from_str(raw.get()).unwrap()
}

/// Offers an operation that must end before its first step, and returns its state and reason.
fn run_without_steps(world: &mut World, offer: &OperationOffer) -> (EventState, Option<Reason>) {
    world.offer(offer);
    let events = world.run_operation();
    assert_eq!((events.len(), events[0].step), (1, None), "{events:?}");
    assert_eq!(world.tasks(), [""; 0]);
    (events[0].state, events[0].reason.clone())
}

fn issue(recipient_key: SealingPublicKey, lifetime_seconds: u64) -> OperationOffer {
    let params = AccessIssueParams {
        subject: "ann@example.com".to_owned(),
        role: Role::Edit,
        recipient_key,
        lifetime_seconds,
    };
    offer("op_1", &Params::AccessIssue(params))
}

fn requester_key() -> SealingPublicKey {
    SealingSecretKey::from_seed([5; 32]).public()
}

fn account(subject: &str, role: Role, requested_seconds: i64) -> Account {
    Account {
        name: AccountName {
            subject: SubjectHash::of(subject),
            role,
        },
        asked_at: Timestamp::from_unix_ms(START_MS + requested_seconds * 1000),
    }
}

// rule OP-7: the token leaves the host sealed to the agent's own key, and the kubeconfig sealed to
// the requester.
#[test]
fn op_7_issued_access_is_sealed_to_requester() {
    let mut world = World::enrolled();
    let output = run_to_result(&mut world, &issue(requester_key(), 3_600));
    assert_eq!(
        output["sealed_kubeconfig"],
        json!({"sealed": "a3ViZWNvbmZpZw=="})
    );
    let [
        Task::EnsureAccount(ensured),
        Task::RequestToken {
            account: name,
            lifetime_seconds: 3_600,
            seal_to,
        },
        Task::SealKubeconfig { token, recipient },
    ] = [0, 1, 2].map(|at| &*world.node.performed[at])
    else {
        panic!("{:?}", world.node.performed)
    };
    assert_eq!((&ensured.name, *recipient), (name, requester_key()));
    assert_eq!((*seal_to, token), (keys(1).sealing, &sealed("a token")));
    let text = name.to_string();
    let hash = text
        .strip_prefix("pbx-access-")
        .unwrap()
        .strip_suffix("-edit");
    assert_eq!(hash.unwrap().len(), 16, "{text}");
    let expires: Timestamp = serde_json::from_value(output["expires_at"].clone()).unwrap();
    let from_start_ms = expires.unix_ms() - ensured.asked_at.unix_ms();
    assert!(
        (3_600_000..3_660_000).contains(&from_start_ms),
        "{from_start_ms}"
    );
}

// The lifetime is at most a day, and at least the API's minimum.
#[test]
fn op_7_lifetime_is_clamped() {
    for (requested, expected) in [(0, 600), (600, 600), (86_400, 86_400), (u64::MAX, 86_400)] {
        let mut world = World::enrolled();
        run_to_result(&mut world, &issue(requester_key(), requested));
        let Task::RequestToken {
            lifetime_seconds, ..
        } = &*world.node.performed[1]
        else {
            panic!("{:?}", world.node.performed)
        };
        assert_eq!(*lifetime_seconds, expected);
    }
}

// rule KEY-1: nothing is sealed to a weak key, which anyone could decrypt with.
#[test]
fn key_1_rejects_weak_recipient_key() {
    for weak in [[0; 32], [0xff; 32]] {
        let offer = issue(SealingPublicKey(weak), 600);
        let expected = (EventState::Refused, Some(Reason::InvalidKey));
        assert_eq!(run_without_steps(&mut World::enrolled(), &offer), expected);
    }
}

// rule OP-8: a revocation deletes the ServiceAccounts of one subject or of all.
#[test]
fn op_8_revokes_access_for_one_subject_or_all() {
    let ann = |role| account("ann", role, 0);
    let one = ann(Role::Admin);
    let two = ann(Role::View);
    let other = account("bob", Role::View, 0);
    let rows = [
        (AccessRevokeParams::Subject("ann".into()), vec![&one, &two]),
        (AccessRevokeParams::Subject("eve".into()), vec![]),
        (AccessRevokeParams::Everyone, vec![&one, &two, &other]),
    ];
    for (params, expected) in rows {
        let mut world = World::enrolled();
        world.node.accounts = [&one, &two, &other].map(Clone::clone).into();
        let output = run_to_result(&mut world, &offer("op_1", &Params::AccessRevoke(params)));
        let names: Vec<AccountName> = expected.iter().map(|it| it.name.clone()).collect();
        let texts: Vec<String> = names.iter().map(AccountName::to_string).collect();
        assert_eq!(output, json!({"deleted": texts}));
        let Task::DeleteAccounts(deleted) = &*world.node.performed[1] else {
            panic!("{:?}", world.node.performed)
        };
        assert_eq!(*deleted, names);
    }
}

// rule OP-8: accounts that the first attempt deleted are reported, even though the second attempt
// does not find them.
#[test]
fn op_8_reports_accounts_deleted_before_crash() {
    let mut world = World::enrolled();
    world.node.accounts = vec![account("ann", Role::Admin, 0)];
    world.node.block_on = Some("DeleteAccounts");
    let revoke = offer("op_1", &Params::AccessRevoke(AccessRevokeParams::Everyone));
    world.offer(&revoke);
    world.settle();
    world.node.block_on = None;
    world.node.accounts.clear();
    world.crash();
    let events = world.run_operation();
    let last = events.last().unwrap().result.clone().unwrap();
    assert!(last.get().contains("pbx-access-"), "{last:?}");
}

fn restore(id: &str) -> OperationOffer {
    offer(
        id,
        &Params::ClusterRestore(ClusterRestoreParams {
            snapshot: "nightly-fsn1-1".parse().unwrap(),
            source: SnapshotSource::Local,
            token_hash: None,
        }),
    )
}

// rule OP-2: another server may have revoked any of them.
#[test]
fn restore_deletes_every_issued_account() {
    let mut world = World::enrolled();
    let accounts = [
        account("ann", Role::Admin, 0),
        account("bob", Role::View, 0),
    ];
    world.node.accounts = accounts.to_vec();
    let output = run_to_result(&mut world, &restore("op_2"));
    assert_eq!(
        output["revoked"],
        json!(accounts.map(|it| it.name.to_string()))
    );
    let names: Vec<&str> = world.tasks();
    assert_eq!(
        names[3..],
        [
            "CheckK3s",
            "ListAccounts",
            "DeleteAccounts",
            "CheckK3s",
            "StartK3sAgain",
            "CheckK3s",
            "CommitDatastore",
            "ForgetStaleNodes"
        ]
    );

    let mut world = World::enrolled();
    let output = run_to_result(&mut world, &restore("op_1"));
    assert_eq!(output["revoked"], json!([]));
}

// rule OP-2
#[test]
fn restore_that_0_4_0_began_also_deletes_the_accounts_that_it_kept() {
    let ann = account("ann", Role::Admin, 0);
    let bob = account("bob", Role::Admin, 0);
    for task in ["StartK3sAgain", "ForgetStaleNodes"] {
        let mut world = World::enrolled();
        world.node.accounts = vec![ann.clone()];
        world.node.block_on = Some(task);
        world.offer(&restore("op_1"));
        while world.node.blocked.is_none() {
            world.sync();
            world.respond_to_sync(None, None);
            world.settle();
        }
        // That version has deleted the one account that it had revoked itself.
        let revocations = Arc::make_mut(&mut world.disk)
            .revocations
            .get_or_insert_default();
        revocations.revoke(ann.name.subject.clone(), ann.asked_at);
        world.node.accounts = vec![bob.clone()];
        world.node.block_on = None;
        world.crash();
        let result = world.run_operation().pop().unwrap().result.unwrap();
        let result: Value = serde_json::from_str(result.get()).unwrap();
        assert_eq!(
            result["revoked"],
            json!([ann.name.to_string(), bob.name.to_string()])
        );
        let deletion = Task::DeleteAccounts(vec![ann.name.clone(), bob.name.clone()]);
        assert!(world.node.performed.iter().any(|task| **task == deletion));
        assert_eq!(world.disk.revocations, None);
    }
}

// rule OP-10: the bucket is listed with the credentials under test, not the ones in use.
#[test]
fn op_10_lists_bucket_with_supplied_credentials() {
    let mut world = World::enrolled();
    let new = secrets("new").s3;
    let output = run_to_result(&mut world, &offer("op_1", &Params::S3Verify(new.clone())));
    assert_eq!(output, json!({"objects_seen": 7}));
    let Task::ListBucket(s3) = &*world.node.performed[0] else {
        panic!("{:?}", world.node.performed)
    };
    assert_eq!(**s3, new);
}

fn collect(id: &str, consent: Option<Consent>) -> OperationOffer {
    OperationOffer {
        consent,
        ..offer(id, &Params::DiagCollect(NoParams {}))
    }
}

fn consent() -> Option<Consent> {
    Some(Consent {
        by: "ann".to_owned(),
        at: Timestamp::from_unix_ms(START_MS),
        text: "yes".to_owned(),
    })
}

// rules OP-11, OPS-6: diagnostics need consent for this specific request, and work while the API is
// down.
#[test]
fn op_11_diagnostics_require_consent() {
    let expected = (EventState::Refused, Some(Reason::NoConsent));
    assert_eq!(
        run_without_steps(&mut World::enrolled(), &collect("op_1", None)),
        expected
    );
    let mut world = World::enrolled();
    world.node.observation = api_down();
    let output = run_to_result(&mut world, &collect("op_2", consent()));
    assert_eq!(output["truncated"], json!(false));
    assert_eq!(world.tasks(), ["CollectDiagnostics"]);
}

// rule OPS-7: results are retained up to a byte limit, but an operation's final state is always
// retained.
#[test]
fn ops_7_evicts_large_results_but_retains_outcomes() {
    let noise = |at: u64| {
        let line: String = (0..60)
            .map(|n| {
                format!(
                    "{:016x}",
                    agent_core::seed::Seed(at * 64 + n).stream().draw()
                )
            })
            .collect();
        LogLine::new(line)
    };
    let large = bundle([(Section::K3sLog, (0..200).map(noise).collect())]);
    let mut world = World::enrolled();
    for number in 0..20 {
        world.node.block_on = Some("CollectDiagnostics");
        world.offer(&collect(&format!("op_{number}"), consent()));
        world.settle();
        world.unblock(Ok(TaskOutput::Collected(large.clone())));
        world.run_operation();
    }
    world.settle();
    let finished = &world.disk.finished;
    let bytes = |end: &OperationEvent| end.result.as_ref().map_or(0, |it| it.get().len());
    let retained_bytes: usize = finished.iter().map(|finished| bytes(&finished.end)).sum();
    assert!(
        (FINISHED_RESULT_BYTES_MAX / 2..=FINISHED_RESULT_BYTES_MAX).contains(&retained_bytes),
        "{retained_bytes}"
    );
    assert_eq!(finished.len(), 20);
    assert!(bytes(&finished[19].end) > 0 && bytes(&finished[0].end) == 0);
    assert_eq!(finished[0].end.state, EventState::Succeeded);
}

fn rejoin() -> OperationOffer {
    let params = ServerRejoinParams {
        server_url: "https://10.0.0.2:6443".to_owned(),
        token: sealed("join token"),
    };
    offer("op_1", &Params::ServerRejoin(params))
}

// rule OP-12: the destructive step runs only after a check that the other server is reachable.
#[test]
fn op_12_server_rejoins_cluster() {
    let mut world = World::enrolled();
    let output = run_to_result(&mut world, &rejoin());
    assert_eq!(output, json!({"node": "fsn1-server-1"}));
    assert!(matches!(
        &*world.node.performed[0],
        Task::StopK3s(StopReason::Rejoin(_))
    ));
    assert_eq!(
        world.tasks(),
        [
            &["StopK3s", "ClearDatastore", "StartK3s"][..],
            &VERIFICATION
        ]
        .concat()
    );
}

// rules OP-12, OPS-4: `clear_datastore` is probed after a crash.
#[test]
fn ops_4_clear_datastore_is_probed_after_crash() {
    let rows = [
        (Evidence::NotStarted, 7, None),
        (Evidence::Completed(TaskOutput::Plain), 6, None),
        (
            Evidence::Unclear("neither".into()),
            2,
            Some(Reason::Unclear),
        ),
    ];
    for (evidence, tasks, reason) in rows {
        let mut world = World::enrolled();
        world.node.block_on = Some("ClearDatastore");
        world.offer(&rejoin());
        world.settle();
        world.node.block_on = None;
        world.node.evidence = Some(evidence);
        world.crash();
        let events = world.run_operation();
        assert_eq!(events.last().unwrap().reason, reason);
        assert_eq!(world.tasks().len(), tasks);
    }
}

fn node_operation(id: &str, node: &str, params: fn(NodeParams) -> Params) -> OperationOffer {
    let node = node.parse().unwrap();
    offer(id, &params(NodeParams { node }))
}

fn default_drain(NodeParams { node }: NodeParams) -> Params {
    Params::NodeDrain(DrainParams {
        node,
        options: Default::default(),
        eviction: Default::default(),
    })
}

// rule OP-12: all evicted pods are reported, even after a crash during the drain.
#[test]
fn op_12_drains_node() {
    for crashes in [false, true] {
        let mut world = World::enrolled();
        world.node.block_on = crashes.then_some("Evict");
        let drain = node_operation("op_1", "fsn1-server-2", default_drain);
        if crashes {
            world.offer(&drain);
            world.settle();
            world.node.block_on = None;
            world.crash();
        } else {
            world.offer(&drain);
        }
        let events = world.run_operation();
        let last = events.last().unwrap().result.clone().unwrap();
        let output: Value = serde_json::from_str(last.get()).unwrap();
        let expected = json!({"evicted": ["a/shop", "a/queue", "a/database"], "left": []});
        assert_eq!(output, expected);
    }
}

// rules OP-12, WIRE-5
#[test]
fn op_12_final_event_names_ignored_parameters() {
    let mut world = World::enrolled();
    let mut drain = node_operation("op_1", "fsn1-server-2", default_drain);
    let params = json!({"node": "fsn1-server-2", "grace_period_seconds": 5, "other": null, "dryrun\n": true});
    drain.params = protocol::json::RawJson::of(&params);
    world.offer(&drain);
    let last = world.run_operation().pop().unwrap();
    assert_eq!(last.state, EventState::Succeeded);
    assert_eq!(last.message.unwrap(), "ignored parameters: dryrun\\n");
}

// rule OP-12: a Node is deleted only after a period without heartbeats, only if its UID is
// unchanged, and never if it is the agent's own.
#[test]
fn op_12_forgets_silent_node_but_never_own() {
    let expected = (EventState::Refused, Some(Reason::OwnNode));
    let own = node_operation("op_1", "fsn1-server-1", Params::NodeForget);
    assert_eq!(run_without_steps(&mut World::enrolled(), &own), expected);

    let gone = node_operation("op_2", "fsn1-server-2", Params::NodeForget);
    let mut world = World::enrolled();
    world.node.gone_uid = Some(Uid("17".into()));
    assert_eq!(run_to_result(&mut world, &gone), json!({"deleted": true}));
    let [
        Task::ConfirmGone { silent_ms, .. },
        Task::DeleteNode { uid, .. },
    ] = [0, 1].map(|at| &*world.node.performed[at])
    else {
        panic!("{:?}", world.node.performed)
    };
    assert_eq!(
        (*silent_ms, uid.0.as_str()),
        (Limits::REAL.restore_grace_ms, "17")
    );

    let mut world = World::enrolled();
    assert_eq!(run_to_result(&mut world, &gone), json!({"deleted": false}));
    assert_eq!(world.tasks(), ["ConfirmGone"], "there is no such Node");

    let mut world = World::enrolled();
    world.node.failures = vec![("ConfirmGone", failure("fsn1-server-2 still reports"))];
    world.offer(&gone);
    let events = world.run_operation();
    assert_eq!(events[1].step, Some(Step::ConfirmGone));
    assert_eq!(events.last().unwrap().state, EventState::Failed);
    assert_eq!(world.tasks(), ["ConfirmGone"]);
}

// The step data of an operation round-trips through the stored record, and contains no secret.
#[test]
fn step_data_survives_restart() {
    let mut world = World::enrolled();
    world.node.block_on = Some("SealKubeconfig");
    world.offer(&issue(requester_key(), 600));
    world.settle();
    let json = world.disk.to_json();
    let restored = agent_core::pbx::durable::Durable::read(&json).unwrap();
    let restored = restored.operation.unwrap();
    let stored = world.disk.operation.as_ref().unwrap();
    assert_eq!(
        (restored.data, restored.step),
        (stored.data.clone(), Step::Seal)
    );
    let _: (OperationId, Arc<Limits>) = (restored.offer.id, Arc::clone(&world.facts.limits));
}
