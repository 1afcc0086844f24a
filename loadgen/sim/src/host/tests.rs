//! Tests of the simulated host.

use agent_core::pbx::boot::Image;
use agent_core::pbx::task::DropIns;
use agent_core::pbx::task::{Account, AccountName, SubjectHash};
use agent_core::pbx::task::{RestoreSource, StopReason};
use protocol::hash::Sha256Hex;
use protocol::pbx::operation::ServerRejoinParams;
use protocol::pbx::operation::{Role, Step};
use protocol::pbx::sync::ApiState;
use protocol::seal::seal;
use protocol::sign::rotation_proof_bytes;
use protocol::time::Timestamp;
use rand_chacha::ChaCha8Rng;

use super::*;

const SECOND: u64 = 1000;

struct Lab {
    host: SimHost,
    cluster: Arc<Mutex<SimCluster>>,
    now: Monotonic,
}

impl Lab {
    fn new() -> Self {
        Self::of(Arc::default(), "fsn1-server-1")
    }

    fn of(cluster: Arc<Mutex<SimCluster>>, node: &str) -> Self {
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

    /// A server that was enrolled: keys, bootstrap, k3s that answers.
    fn enrolled() -> Self {
        let mut lab = Self::new();
        lab.enroll();
        lab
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
        self.now = self.now.plus_ms(self.host.begin(&record, &task, self.now));
        match self.host.finish(&record, &task, self.now) {
            Ended::Told(told) => told.map_err(|failure| failure.message),
            Ended::WentDown => Err("the node went down".to_owned()),
        }
    }

    fn crash_in(&mut self, task: &Task, effects: u32, fall: Fall) {
        let record = record(task);
        self.host.begin(&record, task, self.now);
        let leftover = Leftover { effects, fall };
        self.host.interrupt(&record, task, leftover, self.now);
    }

    fn keys(&mut self, slot: KeySlot) -> KeyHandle {
        match self.run(Task::MakeKeys(slot)).unwrap() {
            TaskOutput::Keys { handle, .. } => handle,
            other => panic!("{other:?}"),
        }
    }

    fn secrets(&self, keys: &KeyHandle) -> BootstrapSecrets {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut one = |text: &str| -> Sealed { seal(&keys.sealing, text.as_bytes(), &mut rng) };
        let json = serde_json::json!({
            "hcloud_token": one("hcloud"),
            "s3": {"endpoint": "https://fsn1.example", "region": "fsn1", "bucket": "b", "folder": "f",
                   "access_key": one("access"), "secret_key": one("secret")},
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
fn a_task_can_do_only_what_the_node_allows() {
    let mut lab = Lab::new();
    assert_eq!(lab.run(Task::WriteK3sConfig), Err(NO_BOOTSTRAP.to_owned()));
    assert!(lab.run(Task::StartK3s).unwrap_err().contains("config.yaml"));
    assert_eq!(lab.run(Task::WaitApi), Err(ApiDown.to_string()));

    let mut lab = Lab::enrolled();
    assert_eq!(
        lab.run(Task::WriteSecrets(Secrets::Bootstrap)),
        Ok(TaskOutput::Plain)
    );
    assert!(
        lab.cluster
            .lock()
            .unwrap()
            .secret("kube-system/pbx-etcd-s3")
            .is_some()
    );
    let snapshot = lab.snapshot();
    lab.run(stop(&snapshot)).unwrap();
    assert_eq!(
        lab.run(Task::WriteSecrets(Secrets::Bootstrap)),
        Err(ApiDown.to_string())
    );
    let seen = lab.host.observe(lab.now);
    assert_eq!(
        (seen.k3s.unit, seen.k3s.api),
        (UnitState::Inactive, ApiState::Down)
    );
}

// rule SEAL-3: the previous key of a rotation, until the new ones are promoted
#[test]
fn secrets_open_with_either_key_of_a_rotation_and_with_no_other() {
    let mut lab = Lab::new();
    let first = lab.keys(KeySlot::First);
    assert_eq!(
        lab.keys(KeySlot::First),
        first,
        "made again, they are the same"
    );
    let next = lab.keys(KeySlot::Next { old: first.signing });
    let old_box = lab.secrets(&first).hcloud_token;
    let new_box = lab.secrets(&next).hcloud_token;
    let field = FieldPath("secrets.hcloud_token".to_owned());
    let opens = |host: &mut SimHost, sealed: &Sealed| host.open(&[(field.clone(), sealed.clone())]);
    assert_eq!(opens(&mut lab.host, &old_box), Ok(()));
    assert_eq!(opens(&mut lab.host, &new_box), Ok(()));
    let taken = Vec::new();
    lab.run(Task::PromoteKeys { new: next, taken }).unwrap();
    assert_eq!(
        opens(&mut lab.host, &old_box),
        Err(Unopenable {
            field: field.clone()
        })
    );
    assert_eq!(lab.host.sign(&first, b"x"), None);
}

// rules OP-9, FAIL-4: the answer to the enrollment stays of use, and a document that no later one has followed.
#[test]
fn keys_are_kept_as_long_as_something_is_sealed_to_them() {
    let mut lab = Lab::enrolled();
    let mut keys = vec![lab.keys(KeySlot::First)];
    for _ in 0..3 {
        let old = keys.last().unwrap().signing;
        let new = lab.keys(KeySlot::Next { old });
        let taken = keys.get(1).map(|second| lab.secrets(second).hcloud_token);
        let taken = taken.into_iter().collect();
        lab.run(Task::PromoteKeys { new, taken }).unwrap();
        keys.push(new);
    }
    let are_kept = keys.iter().map(|keys| lab.host.sign(keys, b"x").is_some());
    assert_eq!(are_kept.collect::<Vec<_>>(), [true, true, false, true]);
    // What comes now must be sealed to the last.
    let opens = keys.iter().map(|keys| {
        let sealed = lab.secrets(keys).hcloud_token;
        let field = FieldPath("secrets.hcloud_token".to_owned());
        lab.host.open(&[(field, sealed)]).is_ok()
    });
    assert_eq!(opens.collect::<Vec<_>>(), [false, false, false, true]);
}

#[test]
fn a_new_key_proves_that_it_is_held() {
    let mut lab = Lab::new();
    let old = lab.keys(KeySlot::First).signing;
    let TaskOutput::Keys { handle, proof } =
        lab.run(Task::MakeKeys(KeySlot::Next { old })).unwrap()
    else {
        panic!("other keys");
    };
    let key = protocol::sign::VerifyingKey::parse(&handle.signing).unwrap();
    assert!(key.verify(
        &rotation_proof_bytes(&old, &handle.signing),
        &proof.unwrap()
    ));
}

// R37: nothing is stopped for a restore that cannot be.
#[test]
fn k3s_is_stopped_only_for_a_snapshot_that_is_there_and_of_this_token() {
    let mut lab = Lab::enrolled();
    let snapshot = lab.snapshot();
    let stop_with = |hash: &str| {
        Task::StopK3s(StopReason::Restore {
            snapshot: snapshot.clone(),
            source: RestoreSource::Local,
            token_hash: Some(hash.to_owned()),
        })
    };
    let missing: SnapshotName = "weekly".parse().unwrap();
    let right = Sha256Hex::of(b"hcloud").to_string();
    let refused = [
        (stop(&missing), "no snapshot weekly"),
        (stop_with("0123456789ab"), "another token"),
        (stop_with(&right[..11]), "another token"),
    ];
    for (task, expected) in refused {
        let why = lab.run(task).unwrap_err();
        assert!(why.contains(expected), "{why}");
        assert_eq!(lab.host.observe(lab.now).k3s.unit, UnitState::Active);
    }
    lab.run(stop_with(&right[..12])).unwrap();
    assert_eq!(lab.host.observe(lab.now).k3s.unit, UnitState::Inactive);
}

#[test]
fn a_restore_sets_the_data_back_and_stops_a_k3s_that_a_reboot_has_started() {
    let mut lab = Lab::enrolled();
    let snapshot = lab.snapshot();
    lab.run(Task::WriteSecrets(Secrets::Bootstrap)).unwrap();
    let restore = |name: &SnapshotName| Task::ResetRestore {
        snapshot: name.clone(),
        source: RestoreSource::Local,
    };
    let missing: SnapshotName = "weekly".parse().unwrap();
    let why = lab.run(restore(&missing)).unwrap_err();
    assert!(why.contains("no snapshot weekly"), "{why}");
    let record = record(&restore(&missing));
    let evidence = lab.host.probe(&record, &restore(&missing));
    assert_eq!(evidence, Evidence::NotStarted);
    lab.run(stop(&snapshot)).unwrap();
    lab.host.fall(Fall::Power, lab.now);
    assert_eq!(lab.host.observe(lab.now).k3s.unit, UnitState::Active);
    lab.run(restore(&snapshot)).unwrap();
    assert_eq!(lab.host.observe(lab.now).k3s.unit, UnitState::Inactive);
    lab.run(Task::StartK3s).unwrap();
    lab.run(Task::WaitApi).unwrap();
    let secret = lab.cluster.lock().unwrap().secret("kube-system/hcloud");
    assert_eq!(
        secret, None,
        "the data are those of the snapshot, from before the Secrets"
    );
}

#[test]
fn a_crash_inside_a_restore_leaves_what_a_probe_can_tell() {
    let unclear = Evidence::Unclear("the reset unit ran but left no result".to_owned());
    let rows = [
        (0, Evidence::NotStarted),
        (1, unclear),
        (2, Evidence::Completed(TaskOutput::Plain)),
    ];
    for ((effects, expected), fall) in
        rows.into_iter()
            .zip([Fall::Program, Fall::Power, Fall::Power])
    {
        let mut lab = Lab::enrolled();
        let snapshot = lab.snapshot();
        lab.run(stop(&snapshot)).unwrap();
        let restore = Task::ResetRestore {
            snapshot,
            source: RestoreSource::Local,
        };
        lab.crash_in(&restore, effects, fall);
        assert_eq!(lab.host.probe(&record(&restore), &restore), expected);
    }
}

/// Two servers of a cluster, and what the first needs to join the second again.
fn two_servers() -> (Lab, Lab, Box<ServerRejoinParams>) {
    let mut one = Lab::enrolled();
    let keys = one.keys(KeySlot::First);
    let mut other = Lab::of(Arc::clone(&one.cluster), "fsn1-server-2");
    other.enroll();
    let token = one.secrets(&keys).hcloud_token;
    let server_url = "https://10.0.0.2:6443".to_owned();
    (
        one,
        other,
        Box::new(ServerRejoinParams { server_url, token }),
    )
}

// rules OP-12, OPS-4: the joining is configured before the datastore goes, and what was set aside is the evidence.
#[test]
fn a_crash_inside_a_clearing_founds_no_cluster_and_leaves_what_a_probe_can_tell() {
    let rows = [
        (0, Evidence::NotStarted),
        (1, Evidence::NotStarted),
        (2, Evidence::Completed(TaskOutput::Plain)),
    ];
    for (effects, expected) in rows {
        let (mut lab, mut other, params) = two_servers();
        lab.run(Task::StopK3s(StopReason::Rejoin(params.clone())))
            .unwrap();
        let clear = Task::ClearDatastore(params);
        lab.crash_in(&clear, effects, Fall::Power);
        // The power cut has started k3s, beside a server that stands.
        assert_eq!(lab.host.probe(&record(&clear), &clear), expected);
        lab.host.fall(Fall::Power, lab.now);
        other.host.fall(Fall::Power, lab.now);
        let is_joining = lab.host.observe(lab.now).k3s.unit == UnitState::Activating;
        assert!(
            !is_joining,
            "it has a datastore by now, its own or the other's"
        );
    }
    let (mut lab, _, params) = two_servers();
    let clear = Task::ClearDatastore(params);
    lab.host.has_datastore = false;
    let evidence = lab.host.probe(&record(&clear), &clear);
    assert!(matches!(evidence, Evidence::Unclear(_)), "{evidence:?}");
}

#[test]
fn a_server_stops_for_a_rejoin_only_while_another_one_stands_and_then_waits_for_it() {
    let (mut lab, mut other, params) = two_servers();
    lab.run(Task::StopK3s(StopReason::Rejoin(params.clone())))
        .unwrap();
    lab.run(Task::ClearDatastore(params.clone())).unwrap();
    other.host.stop_k3s();
    lab.run(Task::StartK3s).unwrap();
    assert_eq!(lab.host.observe(lab.now).k3s.unit, UnitState::Activating);
    assert!(lab.run(Task::WaitApi).is_err());
    other.run(Task::StartK3s).unwrap();
    other.run(Task::WaitApi).unwrap();
    lab.now = other.now;
    assert_eq!(lab.host.observe(lab.now).k3s.unit, UnitState::Active);
    lab.run(Task::WaitApi).unwrap();

    let mut alone = Lab::enrolled();
    let why = alone
        .run(Task::StopK3s(StopReason::Rejoin(params)))
        .unwrap_err();
    assert!(
        why.contains("open") || why.contains("cannot reach"),
        "{why}"
    );
    assert_eq!(alone.host.observe(alone.now).k3s.unit, UnitState::Active);
}

// rule OP-7: a token leaves the host sealed, works while its account is there, and ends with it or with its time.
#[test]
fn a_token_ends_with_its_account_even_if_one_of_the_same_name_comes_back() {
    let mut lab = Lab::enrolled();
    let keys = lab.keys(KeySlot::First);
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
        lab.run(request.clone())
            .unwrap_err()
            .contains("no ServiceAccount")
    );
    let ensure = Task::EnsureAccount(account.clone());
    lab.run(ensure.clone()).unwrap();
    let TaskOutput::TokenIssued { token, .. } = lab.run(request).unwrap() else {
        panic!("another answer");
    };
    let works = |lab: &Lab, after_seconds: u64| {
        let cluster = lab.cluster.lock().unwrap();
        cluster.tokens_that_work(lab.now.plus_ms(after_seconds * SECOND))
    };
    assert_eq!((works(&lab, 599), works(&lab, 600)), (1, 0));

    let asker = SealingSecretKey::from_seed([5; 32]);
    let seal = Task::SealKubeconfig {
        token,
        recipient: asker.public(),
    };
    let TaskOutput::KubeconfigSealed(sealed) = lab.run(seal).unwrap() else {
        panic!("another answer");
    };
    let kubeconfig = asker.open(&sealed).unwrap();
    assert!(kubeconfig.expose_text().unwrap().contains(TOKEN_MARK));

    let deletes = Task::DeleteAccounts(vec![account.name]);
    lab.run(deletes.clone()).unwrap();
    assert_eq!(works(&lab, 0), 0);
    lab.run(deletes).unwrap();
    lab.run(ensure).unwrap();
    assert_eq!(works(&lab, 0), 0, "the new account has another UID");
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

const RETURN_MS: u64 = 1_200 * SECOND;

/// A server that has staged an image, and its reboot into it.
fn staged() -> (Lab, Task) {
    let mut lab = Lab::enrolled();
    let (_, keep, _) = lab.host.entries();
    let entry = image().entry;
    let stage = Task::StageSlot {
        image: image(),
        keep,
    };
    assert!(lab.run(stage.clone()).unwrap_err().contains("not there"));
    lab.run(Task::FetchImage(image())).unwrap();
    lab.run(stage).unwrap();
    let reboot = Task::Reboot {
        entry,
        return_after_ms: RETURN_MS,
    };
    (lab, reboot)
}

// rules OP-5, OP-6: the new entry runs for one boot, and for good once it is committed.
#[test]
fn an_entry_is_tried_for_one_boot_and_kept_once_it_is_committed() {
    let (mut lab, reboot) = staged();
    let (all, old, _) = lab.host.entries();
    let new = image().entry;
    assert_eq!(all, [old.clone(), new.clone()]);
    assert!(lab.run(reboot).unwrap_err().contains("went down"));
    assert_eq!(lab.host.entries(), (all.clone(), old.clone(), new.clone()));
    let seen = lab.host.observe(lab.now);
    assert_eq!(seen.boot.image_sha256, image().image_sha256);
    assert_eq!(seen.k3s.version.as_deref(), Some("v1.35.0+k3s1"));
    let back_at = lab.now.plus_ms(RETURN_MS);
    assert_eq!(lab.host.goes_back_at(), Some(back_at));
    lab.host.fall(Fall::Power, lab.now);
    assert_eq!(lab.host.entries().2, old, "it was for one boot");
    assert_eq!(lab.host.entries().0, [old], "the failed image is removed");
    assert_eq!(
        lab.host.goes_back_at(),
        None,
        "there is nothing to go back from"
    );

    let (mut lab, reboot) = staged();
    let _ = lab.run(reboot);
    let commit = Task::Commit { entry: new.clone() };
    lab.run(commit).unwrap();
    assert_eq!(lab.host.goes_back_at(), None);
    lab.host.fall(Fall::Power, lab.now);
    assert_eq!(lab.host.entries(), (all, new.clone(), new));
}

// rule OPS-4: what a crash at each point of a reboot leaves, and what a look tells of it.
// case T50
#[test]
fn a_crash_inside_a_reboot_leaves_what_a_probe_can_tell() {
    let new = Some(image().entry);
    let old = Some(staged().0.host.entries().1);
    let rows = [
        (0, Fall::Program, "not started", None),
        (1, Fall::Program, "not started", None),
        (2, Fall::Program, "unclear", None),
        (3, Fall::Program, "not started", None),
        (4, Fall::Program, "booted", new.clone()),
        (0, Fall::Power, "not started", None),
        (1, Fall::Power, "not started", None),
        (2, Fall::Power, "booted", old),
        (3, Fall::Power, "booted", new.clone()),
        (4, Fall::Power, "booted", new),
    ];
    for (effects, fall, expected, entry) in rows {
        let (mut lab, reboot) = staged();
        lab.crash_in(&reboot, effects, fall);
        let came = match lab.host.probe(&record(&reboot), &reboot) {
            Evidence::NotStarted => ("not started", None),
            Evidence::Completed(TaskOutput::Booted(booted)) => ("booted", Some(booted.entry)),
            Evidence::Unclear(_) => ("unclear", None),
            other @ Evidence::Completed(_) => panic!("{other:?}"),
        };
        assert_eq!(came, (expected, entry), "{effects}, {fall:?}");
    }
}

// rule OP-5: two entries are kept, the one that runs and the one it goes to.
#[test]
fn of_three_entries_the_oldest_goes() {
    let (mut lab, reboot) = staged();
    let _ = lab.run(reboot);
    let first = image().entry;
    lab.run(Task::Commit {
        entry: first.clone(),
    })
    .unwrap();
    let mut next = image();
    next.entry = "pbx-2027.1.1-amd64.efi".parse().unwrap();
    next.sha256 = Sha256Hex::of(b"another download");
    lab.run(Task::FetchImage(next.clone())).unwrap();
    let stage = Task::StageSlot {
        image: next.clone(),
        keep: first.clone(),
    };
    lab.run(stage).unwrap();
    assert_eq!(lab.host.entries().0, [first, next.entry]);
}

// rule OP-11: k3s has said its token, and the bundle does not.
#[test]
fn a_bundle_of_a_node_holds_no_token() {
    let mut lab = Lab::enrolled();
    let TaskOutput::Collected(collected) = lab.run(Task::CollectDiagnostics).unwrap() else {
        panic!("another answer");
    };
    let text = crate::trace::text_of(&collected.bundle);
    assert!(text.contains("k3s v1.34.1+k3s1"), "{text}");
    assert!(!text.contains(TOKEN_MARK), "{text}");
}

#[test]
fn k3s_comes_back_after_a_crash_and_takes_its_time() {
    let mut lab = Lab::enrolled();
    let snapshot = Task::SaveSnapshot {
        name: "nightly".parse().unwrap(),
    };
    lab.crash_in(&snapshot, 0, Fall::Program);
    assert_eq!(lab.host.observe(lab.now).k3s.api, ApiState::Up);
    lab.crash_in(&snapshot, 0, Fall::Power);
    assert_eq!(lab.host.observe(lab.now).k3s.api, ApiState::Down);
    let later = lab.now.plus_ms(Costs::default().api_ready_ms);
    assert_eq!(lab.host.observe(later).k3s.api, ApiState::Up);
}

#[test]
fn a_drop_in_that_differs_waits_for_a_restart() {
    let mut lab = Lab::enrolled();
    let drop_ins = |retention| DropIns {
        snapshot_schedule: "0 */6 * * *".to_owned(),
        snapshot_retention: retention,
        ingress_mode: None,
    };
    let snapshot = lab.snapshot();
    lab.run(stop(&snapshot)).unwrap();
    lab.run(Task::WriteDropIns(drop_ins(14))).unwrap();
    assert!(
        !lab.host.observe(lab.now).restart_pending,
        "k3s reads it when it starts"
    );
    lab.run(Task::StartK3s).unwrap();
    lab.run(Task::WriteDropIns(drop_ins(14))).unwrap();
    assert!(
        !lab.host.observe(lab.now).restart_pending,
        "nothing changed"
    );
    assert_eq!(
        lab.run(Task::WriteDropIns(drop_ins(7))),
        Ok(TaskOutput::DropIns {
            restart_pending: true
        })
    );
    assert!(lab.host.observe(lab.now).restart_pending);
}

#[test]
fn a_restart_of_k3s_takes_its_api_down_for_a_while_and_a_crash_inside_it_starts_k3s() {
    let costs = Costs::default();
    let mut lab = Lab::enrolled();
    let begins = lab.now;
    let cost_ms = lab
        .host
        .begin(&record(&Task::RestartK3s), &Task::RestartK3s, begins);
    let inside = begins.plus_ms(cost_ms / 2);
    assert_eq!(lab.host.observe(inside).k3s.api, ApiState::Down);
    let ends = begins.plus_ms(cost_ms);
    let done = lab
        .host
        .finish(&record(&Task::RestartK3s), &Task::RestartK3s, ends);
    assert_eq!(done, Ended::Told(Ok(TaskOutput::Plain)));
    assert_eq!(lab.host.observe(ends).k3s.api, ApiState::Down);
    let ready = ends.plus_ms(costs.api_ready_ms);
    assert_eq!(lab.host.observe(ready).k3s.api, ApiState::Up);

    for (effects, fall) in [(0, Fall::Program), (0, Fall::Power), (1, Fall::Program)] {
        let mut lab = Lab::enrolled();
        lab.crash_in(&Task::RestartK3s, effects, fall);
        let ready = lab.now.plus_ms(costs.api_ready_ms);
        let seen = lab.host.observe(ready);
        assert_eq!((seen.k3s.api, seen.restart_pending), (ApiState::Up, false));
    }
}

#[test]
fn a_drain_evicts_the_other_pods_and_names_the_protected_one() {
    let mut lab = Lab::enrolled();
    let node = lab.host.server.node.clone();
    let pods = lab.cluster.lock().unwrap().pods(&node);
    assert!(pods.len() > 1, "{pods:?}");
    lab.cluster.lock().unwrap().guard_pod(&node, &pods[0]);
    let left = vec![pods[0].clone()];
    assert_eq!(lab.run(Task::Evict(node)), Ok(TaskOutput::Evicted { left }));
}

#[test]
fn a_dry_run_of_a_drain_changes_nothing() {
    let mut lab = Lab::enrolled();
    let node = lab.host.server.node.clone();
    let pods = lab.cluster.lock().unwrap().pods(&node);
    let options = protocol::pbx::operation::DrainOptions {
        uncordon: true,
        ..Default::default()
    };
    let dry_run = Task::Drain(node.clone(), options);
    assert_eq!(
        lab.run(dry_run.clone()),
        Ok(TaskOutput::Cordoned { pods: pods.clone() })
    );
    lab.cluster.lock().unwrap().guard_pod(&node, &pods[0]);
    assert_eq!(
        lab.run(dry_run),
        Ok(TaskOutput::Evicted {
            left: pods[..1].to_vec()
        })
    );
    let mut cluster = lab.cluster.lock().unwrap();
    assert_eq!(
        (cluster.pods(&node), cluster.is_cordoned(&node)),
        (pods, false)
    );
}
