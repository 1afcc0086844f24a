//! Tests of the simulated host.

use agent_core::machine::Evidence;
use agent_core::pbx::boot::Image;
use agent_core::pbx::task::DropIns;
use agent_core::pbx::task::{Account, AccountName, SubjectHash};
use agent_core::pbx::task::{KeySlot, Secrets};
use agent_core::pbx::task::{RestoreSource, StopReason};
use agent_core::pbx::{Task, TaskOutput};
use protocol::hash::Sha256Hex;
use protocol::pbx::operation::ServerRejoinParams;
use protocol::pbx::operation::{Role, Step};
use protocol::pbx::sync::ApiState;
use protocol::seal::{SealingSecretKey, seal};
use protocol::sign::rotation_proof_bytes;
use protocol::time::Timestamp;
use rand_chacha::ChaCha8Rng;

use super::outcome::TaskOutcome;
use super::*;
use crate::cluster::ApiDown;

const SECOND: u64 = 1000;

struct Fixture {
    host: SimHost,
    cluster: Arc<Mutex<SimCluster>>,
    now: Monotonic,
}

impl Fixture {
    fn new() -> Self {
        Self::in_cluster(Arc::default(), "fsn1-server-1")
    }

    fn in_cluster(cluster: Arc<Mutex<SimCluster>>, node: &str) -> Self {
        let server = Server {
            node: node.parse().unwrap(),
            cluster: "clu_1".parse().unwrap(),
            faults: NodeFaults::default(),
            id: ServerId(42),
            boot: BootReport {
                image_sha256: Sha256Hex::of(b"image"),
                entry: "pbx-2026.11.1-amd64.efi".parse().unwrap(),
            },
            k3s_version: "v1.34.1+k3s1".to_owned(),
            costs: Arc::new(Costs::default()),
            key_seed: 7,
            agent_version: "1.4.0".parse().unwrap(),
            quirks: Arc::default(),
        };
        Self {
            host: SimHost::new(server, Arc::clone(&cluster)),
            cluster,
            now: Monotonic::from_ms(SECOND),
        }
    }

    /// An enrolled server with keys, a bootstrap file and a running k3s.
    fn enrolled() -> Self {
        let mut fixture = Self::new();
        fixture.enroll();
        fixture
    }

    fn enroll(&mut self) {
        let keys = self.keys(KeySlot::First);
        let sealed = self.secrets(&keys);
        self.run(Task::StoreBootstrap(Arc::new(bootstrap(sealed))))
            .unwrap();
        for task in [Task::WriteK3sConfig, Task::StartK3s, Task::WaitApi] {
            self.run(task).unwrap();
        }
    }

    fn run(&mut self, task: Task) -> Result<TaskOutput, String> {
        let record = record(&task);
        self.now = self
            .now
            .plus_ms(self.host.begin_task(&record, &task, self.now));
        match self.host.finish_task(&record, &task, self.now) {
            TaskOutcome::Told(result) => result.map_err(|failure| failure.message),
            TaskOutcome::WentDown => Err("the node went down".to_owned()),
        }
    }

    fn crash_in(&mut self, task: &Task, effects: u32, scope: CrashScope) {
        let record = record(task);
        self.host.begin_task(&record, task, self.now);
        let interruption = Interruption {
            effects,
            fall: scope,
        };
        self.host
            .interrupt_task(&record, task, interruption, self.now);
    }

    fn keys(&mut self, slot: KeySlot) -> KeyHandle {
        match self.run(Task::MakeKeys(slot)).unwrap() {
            TaskOutput::Keys { handle, .. } => handle,
            other => panic!("{other:?}"),
        }
    }

    fn secrets(&self, keys: &KeyHandle) -> BootstrapSecrets {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut seal_text =
            |text: &str| -> Sealed { seal(&keys.sealing, text.as_bytes(), &mut rng) };
        let json = serde_json::json!({
            "hcloud_token": seal_text("hcloud"),
            "s3": {"endpoint": "https://fsn1.example", "region": "fsn1", "bucket": "b", "folder": "f",
                   "access_key": seal_text("access"), "secret_key": seal_text("secret")},
        });
        serde_json::from_value(json).unwrap()
    }

    fn snapshot(&mut self) -> SnapshotName {
        match self
            .run(Task::SaveSnapshot {
                name: "nightly".parse().unwrap(),
            })
            .unwrap()
        {
            TaskOutput::SnapshotSaved { name } => name,
            other => panic!("{other:?}"),
        }
    }
}

fn bootstrap(secrets: BootstrapSecrets) -> EnrollResponse {
    let token = serde_json::to_value(&secrets.hcloud_token).unwrap();
    let json = serde_json::json!({
        "agent_id": "agt_1", "portal_time": "2026-11-30T01:02:03Z", "release": "2026.11.1",
        "k3s": {"config": {"cluster-init": true}, "token": token, "agent_token": token},
        "secrets": secrets, "manifests": [],
    });
    serde_json::from_value(json).unwrap()
}

fn record(task: &Task) -> StepRecord {
    let step = match task {
        Task::ResetRestore { .. } => Step::ResetRestore,
        Task::ClearDatastore(_) => Step::ClearDatastore,
        Task::Reboot { .. } => Step::Reboot,
        _ => Step::Save,
    };
    StepRecord {
        work: Work::Operation {
            operation: "op_1".parse().unwrap(),
            step,
        },
        attempt: 1,
    }
}

fn stop(snapshot: &SnapshotName) -> Task {
    Task::StopK3s(StopReason::Restore {
        snapshot: snapshot.clone(),
        source: RestoreSource::Local,
        token_hash: None,
    })
}

#[test]
fn tasks_fail_unless_node_state_allows_them() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture.run(Task::WriteK3sConfig),
        Err(NO_BOOTSTRAP.to_owned())
    );
    assert!(
        fixture
            .run(Task::StartK3s)
            .unwrap_err()
            .contains("config.yaml")
    );
    assert_eq!(fixture.run(Task::WaitApi), Err(ApiDown.to_string()));

    let mut fixture = Fixture::enrolled();
    assert_eq!(
        fixture.run(Task::WriteSecrets(Secrets::Bootstrap)),
        Ok(TaskOutput::Plain)
    );
    assert!(
        fixture
            .cluster
            .lock()
            .unwrap()
            .secret("kube-system/pbx-etcd-s3")
            .is_some()
    );
    let snapshot = fixture.snapshot();
    fixture.run(stop(&snapshot)).unwrap();
    assert_eq!(
        fixture.run(Task::WriteSecrets(Secrets::Bootstrap)),
        Err(ApiDown.to_string())
    );
    let observation = fixture.host.observe(fixture.now);
    assert_eq!(
        (observation.k3s.unit, observation.k3s.api),
        (UnitState::Inactive, ApiState::Down)
    );
}

// rule SEAL-3: the previous key of a rotation works until the new keys are promoted.
#[test]
fn secrets_open_with_either_key_until_promotion() {
    let mut fixture = Fixture::new();
    let first = fixture.keys(KeySlot::First);
    assert_eq!(
        fixture.keys(KeySlot::First),
        first,
        "generating the first keys is idempotent"
    );
    let next = fixture.keys(KeySlot::Next { old: first.signing });
    let old_box = fixture.secrets(&first).hcloud_token;
    let new_box = fixture.secrets(&next).hcloud_token;
    let field = FieldPath("secrets.hcloud_token".to_owned());
    let opens = |host: &mut SimHost, sealed: &Sealed| host.open(&[(field.clone(), sealed.clone())]);
    assert_eq!(opens(&mut fixture.host, &old_box), Ok(()));
    assert_eq!(opens(&mut fixture.host, &new_box), Ok(()));
    let stored_values = Vec::new();
    fixture
        .run(Task::PromoteKeys {
            new: next,
            taken: stored_values,
        })
        .unwrap();
    assert_eq!(
        opens(&mut fixture.host, &old_box),
        Err(Unopenable {
            field: field.clone()
        })
    );
    assert_eq!(fixture.host.sign(&first, b"x"), None);
}

#[test]
fn cache_of_secrets_is_bounded_and_ends_with_their_key() {
    let mut fixture = Fixture::enrolled();
    let first = fixture.keys(KeySlot::First);
    let enrolled = fixture.secrets(&first).hcloud_token;
    let opened = fixture.host.open_new([&enrolled]).remove(0).unwrap();
    let second = fixture.keys(KeySlot::Next { old: first.signing });
    let mut rng = ChaCha8Rng::seed_from_u64(2);
    let values = [(); 30].map(|()| seal(&second.sealing, b"x", &mut rng));
    for message in values.chunks(3) {
        assert!(fixture.host.reveal(message).iter().all(Option::is_some));
    }
    assert_eq!(fixture.host.decrypted.len(), 1 + 8 + 3);

    let new = fixture.keys(KeySlot::Next {
        old: second.signing,
    });
    fixture
        .run(Task::PromoteKeys {
            new,
            taken: Default::default(),
        })
        .unwrap();
    assert!(Arc::ptr_eq(
        &opened,
        &fixture.host.open_one(&enrolled).unwrap()
    ));
    assert!(
        fixture.host.open_new([&enrolled])[0].is_none(),
        "its key is retired"
    );
    assert!(
        fixture.host.open_one(&values[29]).is_none(),
        "its key is deleted"
    );
}

// rules OP-9, FAIL-4: the enrollment response and the latest document must stay decryptable.
#[test]
fn keys_remain_while_values_are_sealed_to_them() {
    let mut fixture = Fixture::enrolled();
    let mut keys = vec![fixture.keys(KeySlot::First)];
    for _ in 0..3 {
        let old = keys.last().unwrap().signing;
        let new = fixture.keys(KeySlot::Next { old });
        let stored_values = keys
            .get(1)
            .map(|second| fixture.secrets(second).hcloud_token);
        let stored_values = stored_values.into_iter().collect();
        fixture
            .run(Task::PromoteKeys {
                new,
                taken: stored_values,
            })
            .unwrap();
        keys.push(new);
    }
    let can_sign = keys
        .iter()
        .map(|keys| fixture.host.sign(keys, b"x").is_some());
    assert_eq!(can_sign.collect::<Vec<_>>(), [true, true, false, true]);
    // New values must be sealed to the latest key.
    let opens = keys.iter().map(|keys| {
        let sealed = fixture.secrets(keys).hcloud_token;
        let field = FieldPath("secrets.hcloud_token".to_owned());
        fixture.host.open(&[(field, sealed)]).is_ok()
    });
    assert_eq!(opens.collect::<Vec<_>>(), [false, false, false, true]);
}

#[test]
fn new_key_comes_with_proof_of_possession() {
    let mut fixture = Fixture::new();
    let old = fixture.keys(KeySlot::First).signing;
    let TaskOutput::Keys { handle, proof } =
        fixture.run(Task::MakeKeys(KeySlot::Next { old })).unwrap()
    else {
        panic!("expected keys");
    };
    let key = protocol::sign::VerifyingKey::parse(&handle.signing).unwrap();
    assert!(key.verify(
        &rotation_proof_bytes(&old, &handle.signing),
        &proof.unwrap()
    ));
}

// k3s is not stopped for a restore that cannot succeed.
#[test]
fn k3s_stops_only_for_existing_snapshot_with_matching_token() {
    let mut fixture = Fixture::enrolled();
    let snapshot = fixture.snapshot();
    let stop_with = |hash: &str| {
        Task::StopK3s(StopReason::Restore {
            snapshot: snapshot.clone(),
            source: RestoreSource::Local,
            token_hash: Some(hash.to_owned()),
        })
    };
    let missing: SnapshotName = "weekly".parse().unwrap();
    let correct_hash = Sha256Hex::of(b"hcloud").to_string();
    let rejected = [
        (stop(&missing), "no snapshot weekly"),
        (stop_with("0123456789ab"), "another token"),
        (stop_with(&correct_hash[..11]), "another token"),
    ];
    for (task, expected) in rejected {
        let error = fixture.run(task).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert_eq!(
            fixture.host.observe(fixture.now).k3s.unit,
            UnitState::Active
        );
    }
    fixture.run(stop_with(&correct_hash[..12])).unwrap();
    assert_eq!(
        fixture.host.observe(fixture.now).k3s.unit,
        UnitState::Inactive
    );
}

#[test]
fn restore_resets_data_and_stops_k3s_started_by_reboot() {
    let mut fixture = Fixture::enrolled();
    let snapshot = fixture.snapshot();
    fixture.run(Task::WriteSecrets(Secrets::Bootstrap)).unwrap();
    let restore = |name: &SnapshotName| Task::ResetRestore {
        snapshot: name.clone(),
        source: RestoreSource::Local,
    };
    let missing: SnapshotName = "weekly".parse().unwrap();
    let error = fixture.run(restore(&missing)).unwrap_err();
    assert!(error.contains("no snapshot weekly"), "{error}");
    let record = record(&restore(&missing));
    let evidence = fixture.host.probe_task(&record, &restore(&missing));
    assert_eq!(evidence, Evidence::NotStarted);
    fixture.run(stop(&snapshot)).unwrap();
    fixture.host.crash(CrashScope::Power, fixture.now);
    assert_eq!(
        fixture.host.observe(fixture.now).k3s.unit,
        UnitState::Active
    );
    fixture.run(restore(&snapshot)).unwrap();
    assert_eq!(
        fixture.host.observe(fixture.now).k3s.unit,
        UnitState::Inactive
    );
    fixture.run(Task::StartK3s).unwrap();
    fixture.run(Task::WaitApi).unwrap();
    let secret = fixture.cluster.lock().unwrap().secret("kube-system/hcloud");
    assert_eq!(secret, None, "the snapshot predates the Secrets");
}

#[test]
fn probe_reports_evidence_after_crash_during_restore() {
    let unclear = Evidence::Unclear("the reset unit ran but left no result".to_owned());
    let rows = [
        (0, Evidence::NotStarted),
        (1, unclear),
        (2, Evidence::Completed(TaskOutput::Plain)),
    ];
    for ((effects, expected), scope) in
        rows.into_iter()
            .zip([CrashScope::Program, CrashScope::Power, CrashScope::Power])
    {
        let mut fixture = Fixture::enrolled();
        let snapshot = fixture.snapshot();
        fixture.run(stop(&snapshot)).unwrap();
        let restore = Task::ResetRestore {
            snapshot,
            source: RestoreSource::Local,
        };
        fixture.crash_in(&restore, effects, scope);
        assert_eq!(
            fixture.host.probe_task(&record(&restore), &restore),
            expected
        );
    }
}

/// Two servers of one cluster, and the parameters for the first to rejoin the second.
fn two_servers() -> (Fixture, Fixture, Box<ServerRejoinParams>) {
    let mut one = Fixture::enrolled();
    let keys = one.keys(KeySlot::First);
    let mut other = Fixture::in_cluster(Arc::clone(&one.cluster), "fsn1-server-2");
    other.enroll();
    let token = one.secrets(&keys).hcloud_token;
    let server_url = "https://10.0.0.2:6443".to_owned();
    (
        one,
        other,
        Box::new(ServerRejoinParams { server_url, token }),
    )
}

// rules OP-12, OPS-4: the join is configured before the datastore is moved, and the moved datastore
// is the evidence.
#[test]
fn crash_while_clearing_datastore_leaves_evidence_and_no_new_cluster() {
    let rows = [
        (0, Evidence::NotStarted),
        (1, Evidence::NotStarted),
        (2, Evidence::Completed(TaskOutput::Plain)),
    ];
    for (effects, expected) in rows {
        let (mut fixture, mut other, params) = two_servers();
        fixture
            .run(Task::StopK3s(StopReason::Rejoin(params.clone())))
            .unwrap();
        let clear = Task::ClearDatastore(params);
        fixture.crash_in(&clear, effects, CrashScope::Power);
        // The power cut has started k3s while the other server is up.
        assert_eq!(fixture.host.probe_task(&record(&clear), &clear), expected);
        fixture.host.crash(CrashScope::Power, fixture.now);
        other.host.crash(CrashScope::Power, fixture.now);
        let is_joining = fixture.host.observe(fixture.now).k3s.unit == UnitState::Activating;
        assert!(
            !is_joining,
            "the node has its own or the joined datastore by now"
        );
    }
    let (mut fixture, _, params) = two_servers();
    let clear = Task::ClearDatastore(params);
    fixture.host.has_datastore = false;
    let evidence = fixture.host.probe_task(&record(&clear), &clear);
    assert!(matches!(evidence, Evidence::Unclear(_)), "{evidence:?}");
}

// rule OP-12
#[test]
fn undo_starts_k3s_only_if_it_was_running() {
    for (was_running, expected) in [(true, UnitState::Active), (false, UnitState::Inactive)] {
        let (mut fixture, _other, mut params) = two_servers();
        if !was_running {
            fixture.host.stop_k3s();
        }
        let stop = Task::StopK3s(StopReason::Rejoin(params.clone()));
        fixture.run(stop).unwrap();
        params.token = Sealed::from_bytes(vec![0; 64]);
        let cause = fixture.run(Task::ClearDatastore(params)).unwrap_err();
        fixture.run(Task::UndoDatastore { cause }).unwrap();
        let later = fixture.now.plus_ms(600_000);
        assert_eq!(fixture.host.observe(later).k3s.unit, expected);
    }
}

#[test]
fn rejoin_requires_and_waits_for_another_server() {
    let (mut fixture, mut other, params) = two_servers();
    fixture
        .run(Task::StopK3s(StopReason::Rejoin(params.clone())))
        .unwrap();
    fixture.run(Task::ClearDatastore(params.clone())).unwrap();
    other.host.stop_k3s();
    fixture.run(Task::StartK3s).unwrap();
    assert_eq!(
        fixture.host.observe(fixture.now).k3s.unit,
        UnitState::Activating
    );
    assert!(fixture.run(Task::WaitApi).is_err());
    other.run(Task::StartK3s).unwrap();
    other.run(Task::WaitApi).unwrap();
    fixture.now = other.now;
    assert_eq!(
        fixture.host.observe(fixture.now).k3s.unit,
        UnitState::Active
    );
    fixture.run(Task::WaitApi).unwrap();

    let mut alone = Fixture::enrolled();
    let error = alone
        .run(Task::StopK3s(StopReason::Rejoin(params)))
        .unwrap_err();
    assert!(
        error.contains("open") || error.contains("cannot reach"),
        "{error}"
    );
    assert_eq!(alone.host.observe(alone.now).k3s.unit, UnitState::Active);
}

// rule OP-7: a token leaves the host sealed, and is valid until it expires or its account is
// deleted.
#[test]
fn token_stays_invalid_when_account_is_recreated() {
    let mut fixture = Fixture::enrolled();
    let keys = fixture.keys(KeySlot::First);
    let account = Account {
        name: AccountName {
            subject: SubjectHash::of("ann@example.com"),
            role: Role::Edit,
        },
        asked_at: Timestamp::from_unix_ms(1),
    };
    let request = Task::RequestToken {
        account: account.name.clone(),
        lifetime_seconds: 600,
        seal_to: keys.sealing,
    };
    assert!(
        fixture
            .run(request.clone())
            .unwrap_err()
            .contains("no ServiceAccount")
    );
    let ensure = Task::EnsureAccount(account.clone());
    fixture.run(ensure.clone()).unwrap();
    let TaskOutput::TokenIssued { token, .. } = fixture.run(request).unwrap() else {
        panic!("unexpected task output");
    };
    let valid_tokens = |fixture: &Fixture, after_seconds: u64| {
        let cluster = fixture.cluster.lock().unwrap();
        cluster.valid_token_count(fixture.now.plus_ms(after_seconds * SECOND))
    };
    assert_eq!(
        (valid_tokens(&fixture, 599), valid_tokens(&fixture, 600)),
        (1, 0)
    );

    let recipient = SealingSecretKey::from_seed([5; 32]);
    let seal = Task::SealKubeconfig {
        token,
        recipient: recipient.public(),
    };
    let TaskOutput::KubeconfigSealed(sealed) = fixture.run(seal).unwrap() else {
        panic!("unexpected task output");
    };
    let kubeconfig = recipient.open(&sealed).unwrap();
    assert!(kubeconfig.expose_text().unwrap().contains(TOKEN_MARK));

    let delete = Task::DeleteAccounts(vec![account.name]);
    fixture.run(delete.clone()).unwrap();
    assert_eq!(valid_tokens(&fixture, 0), 0);
    fixture.run(delete).unwrap();
    fixture.run(ensure).unwrap();
    assert_eq!(
        valid_tokens(&fixture, 0),
        0,
        "the new account has another UID"
    );
}

fn image() -> Box<Image> {
    Box::new(Image {
        entry: "pbx-2026.12.1-amd64.efi".parse().unwrap(),
        url: "https://artifacts.invalid/image".to_owned(),
        sha256: Sha256Hex::of(b"download"),
        size: 500_000_000,
        image_sha256: Sha256Hex::of(b"booted"),
        k3s_version: "v1.35.0+k3s1".to_owned(),
    })
}

const ROLLBACK_MS: u64 = 1_200 * SECOND;

/// A server with a staged image, and the task that reboots into it.
fn staged() -> (Fixture, Task) {
    let mut fixture = Fixture::enrolled();
    let (_, keep, _) = fixture.host.entries();
    let entry = image().entry;
    let stage = Task::StageSlot {
        image: image(),
        keep,
    };
    assert!(
        fixture
            .run(stage.clone())
            .unwrap_err()
            .contains("not there")
    );
    fixture.run(Task::FetchImage(image())).unwrap();
    fixture.run(stage).unwrap();
    let reboot = Task::Reboot {
        entry,
        return_after_ms: ROLLBACK_MS,
    };
    (fixture, reboot)
}

// rules OP-5, OP-6: the new entry runs for one boot, and becomes the default once it is committed.
#[test]
fn boot_entry_is_one_shot_until_committed() {
    let (mut fixture, reboot) = staged();
    let (all, old, _) = fixture.host.entries();
    let new = image().entry;
    assert_eq!(all, [old.clone(), new.clone()]);
    assert!(fixture.run(reboot).unwrap_err().contains("went down"));
    assert_eq!(
        fixture.host.entries(),
        (all.clone(), old.clone(), new.clone())
    );
    let observation = fixture.host.observe(fixture.now);
    assert_eq!(observation.boot.image_sha256, image().image_sha256);
    assert_eq!(observation.k3s.version.as_deref(), Some("v1.35.0+k3s1"));
    let rollback_at = fixture.now.plus_ms(ROLLBACK_MS);
    assert_eq!(fixture.host.image_rollback_at(), Some(rollback_at));
    fixture.host.crash(CrashScope::Power, fixture.now);
    let (entries, _, running) = fixture.host.entries();
    assert_eq!(running, old, "the new entry was one-shot");
    assert_eq!(entries, [old], "the failed image is removed");
    assert_eq!(
        fixture.host.image_rollback_at(),
        None,
        "there is nothing to roll back"
    );

    let (mut fixture, reboot) = staged();
    let _ = fixture.run(reboot);
    let commit = Task::Commit { entry: new.clone() };
    fixture.run(commit).unwrap();
    assert_eq!(fixture.host.image_rollback_at(), None);
    fixture.host.crash(CrashScope::Power, fixture.now);
    assert_eq!(fixture.host.entries(), (all, new.clone(), new));
}

// rule OPS-4: the evidence that a probe finds after a crash at each point of a reboot. A fast
// reboot went unnoticed: https://github.com/kubernetes-sigs/kernel-module-management/issues/1062
#[test]
fn probe_reports_evidence_after_crash_during_reboot() {
    let new = Some(image().entry);
    let (fixture, _) = staged();
    let (_, default_entry, _) = fixture.host.entries();
    let old = Some(default_entry);
    let rows = [
        (0, CrashScope::Program, "not started", None),
        (1, CrashScope::Program, "not started", None),
        (2, CrashScope::Program, "unclear", None),
        (3, CrashScope::Program, "not started", None),
        (4, CrashScope::Program, "booted", new.clone()),
        (0, CrashScope::Power, "not started", None),
        (1, CrashScope::Power, "not started", None),
        (2, CrashScope::Power, "booted", old),
        (3, CrashScope::Power, "booted", new.clone()),
        (4, CrashScope::Power, "booted", new),
    ];
    for (effects, scope, expected, entry) in rows {
        let (mut fixture, reboot) = staged();
        fixture.crash_in(&reboot, effects, scope);
        let actual = match fixture.host.probe_task(&record(&reboot), &reboot) {
            Evidence::NotStarted => ("not started", None),
            Evidence::Completed(TaskOutput::Booted(booted)) => ("booted", Some(booted.entry)),
            Evidence::Unclear(_) => ("unclear", None),
            other @ Evidence::Completed(_) => panic!("{other:?}"),
        };
        assert_eq!(actual, (expected, entry), "{effects}, {scope:?}");
    }
}

// rule OP-5: only the running entry and the staged entry are kept.
#[test]
fn staging_third_entry_removes_oldest() {
    let (mut fixture, reboot) = staged();
    let _ = fixture.run(reboot);
    let first = image().entry;
    fixture
        .run(Task::Commit {
            entry: first.clone(),
        })
        .unwrap();
    let mut next = image();
    next.entry = "pbx-2027.1.1-amd64.efi".parse().unwrap();
    next.sha256 = Sha256Hex::of(b"another download");
    fixture.run(Task::FetchImage(next.clone())).unwrap();
    let stage = Task::StageSlot {
        image: next.clone(),
        keep: first.clone(),
    };
    fixture.run(stage).unwrap();
    let (entries, ..) = fixture.host.entries();
    assert_eq!(entries, [first, next.entry]);
}

// rule OP-11: the k3s log contains a token, but the bundle does not.
#[test]
fn diagnostic_bundle_contains_no_token() {
    let mut fixture = Fixture::enrolled();
    let TaskOutput::Collected(collected) = fixture.run(Task::CollectDiagnostics).unwrap() else {
        panic!("unexpected task output");
    };
    let text = crate::trace::text_of(&collected.bundle);
    assert!(text.contains("k3s v1.34.1+k3s1"), "{text}");
    assert!(!text.contains(TOKEN_MARK), "{text}");
}

#[test]
fn api_recovers_after_power_cut_with_delay() {
    let mut fixture = Fixture::enrolled();
    let snapshot = Task::SaveSnapshot {
        name: "nightly".parse().unwrap(),
    };
    fixture.crash_in(&snapshot, 0, CrashScope::Program);
    assert_eq!(fixture.host.observe(fixture.now).k3s.api, ApiState::Up);
    fixture.crash_in(&snapshot, 0, CrashScope::Power);
    assert_eq!(fixture.host.observe(fixture.now).k3s.api, ApiState::Down);
    let later = fixture.now.plus_ms(Costs::default().api_ready_ms);
    assert_eq!(fixture.host.observe(later).k3s.api, ApiState::Up);
}

#[test]
fn changed_drop_in_marks_restart_pending() {
    let mut fixture = Fixture::enrolled();
    let drop_ins = |retention| DropIns {
        snapshot_schedule: "0 */6 * * *".to_owned(),
        snapshot_retention: retention,
        ingress_mode: None,
    };
    let snapshot = fixture.snapshot();
    fixture.run(stop(&snapshot)).unwrap();
    fixture.run(Task::WriteDropIns(drop_ins(14))).unwrap();
    assert!(
        fixture.host.observe(fixture.now).restart_pending,
        "k3s has yet to read the drop-in"
    );
    fixture.run(Task::StartK3s).unwrap();
    fixture.run(Task::WriteDropIns(drop_ins(14))).unwrap();
    assert!(
        !fixture.host.observe(fixture.now).restart_pending,
        "nothing changed"
    );
    assert_eq!(
        fixture.run(Task::WriteDropIns(drop_ins(7))),
        Ok(TaskOutput::DropIns {
            restart_pending: true
        })
    );
    assert!(fixture.host.observe(fixture.now).restart_pending);
}

#[test]
fn k3s_restart_takes_api_down_and_completes_after_crash() {
    let costs = Costs::default();
    let mut fixture = Fixture::enrolled();
    let started_at = fixture.now;
    let cost_ms =
        fixture
            .host
            .begin_task(&record(&Task::RestartK3s), &Task::RestartK3s, started_at);
    let midway = started_at.plus_ms(cost_ms / 2);
    assert_eq!(fixture.host.observe(midway).k3s.api, ApiState::Down);
    let finished_at = started_at.plus_ms(cost_ms);
    let outcome =
        fixture
            .host
            .finish_task(&record(&Task::RestartK3s), &Task::RestartK3s, finished_at);
    assert_eq!(outcome, TaskOutcome::Told(Ok(TaskOutput::Plain)));
    assert_eq!(fixture.host.observe(finished_at).k3s.api, ApiState::Down);
    let ready = finished_at.plus_ms(costs.api_ready_ms);
    assert_eq!(fixture.host.observe(ready).k3s.api, ApiState::Up);

    for (effects, scope) in [
        (0, CrashScope::Program),
        (0, CrashScope::Power),
        (1, CrashScope::Program),
    ] {
        let mut fixture = Fixture::enrolled();
        fixture.crash_in(&Task::RestartK3s, effects, scope);
        let ready = fixture.now.plus_ms(costs.api_ready_ms);
        let observation = fixture.host.observe(ready);
        assert_eq!(
            (observation.k3s.api, observation.restart_pending),
            (ApiState::Up, false)
        );
    }
}

#[test]
fn drain_evicts_other_pods_and_reports_protected_pod() {
    let mut fixture = Fixture::enrolled();
    let node = fixture.host.server.node.clone();
    let pods = fixture.cluster.lock().unwrap().pods(&node);
    assert!(pods.len() > 1, "{pods:?}");
    fixture.cluster.lock().unwrap().guard_pod(&node, &pods[0]);
    let left = vec![pods[0].clone()];
    assert_eq!(
        fixture.run(Task::Drain {
            node,
            options: Default::default(),
            grace_period_seconds: None
        }),
        Ok(TaskOutput::Evicted { left })
    );
}

#[test]
fn drain_dry_run_changes_nothing() {
    let mut fixture = Fixture::enrolled();
    let node = fixture.host.server.node.clone();
    let pods = fixture.cluster.lock().unwrap().pods(&node);
    let dry_run = Task::PreviewDrain(node.clone(), Default::default());
    assert_eq!(
        fixture.run(dry_run.clone()),
        Ok(TaskOutput::Cordoned { pods: pods.clone() })
    );
    fixture.cluster.lock().unwrap().guard_pod(&node, &pods[0]);
    assert_eq!(
        fixture.run(dry_run),
        Ok(TaskOutput::Evicted {
            left: pods[..1].to_vec()
        })
    );
    let mut cluster = fixture.cluster.lock().unwrap();
    assert_eq!(
        (cluster.pods(&node), cluster.is_cordoned(&node)),
        (pods, false)
    );
}
