//! The contract between the engine and its host: every task has the same result on a real and a
//! simulated node. For destructive tasks, the evidence before, after and at each interruption also
//! matches (OPS-4).
//!
//! Both hosts run one scenario that contains every task, and their transcripts are compared line by
//! line.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::{Arc, Mutex};

use agent_core::journal::{Journal, Ledger, Recorded, StepRecord, Work};
use agent_core::machine::{Evidence, KeyHandle};
use agent_core::pbx::addon::object::{
    ADDON_LABEL, Content, MANAGED_LABEL, Object, ObjectId, ObjectKind,
};
use agent_core::pbx::addon::observed::AddonQuery;
use agent_core::pbx::boot::Image;
use agent_core::pbx::task::{
    Account, AccountName, Bucket, DeletionTarget, DropIns, KeySlot, Program, RestoreSource,
    Secrets, StopReason, SubjectHash,
};
use agent_core::pbx::{Task, TaskOutput};
use agent_core::port::Host as _;
use agent_core::time::Monotonic;
use agent_drive::files::Root;
use agent_drive::tls::Trust;
use agent_node::config::Config;
use agent_node::host::Node;
use agent_node::host::download::Downloads;
use agent_node::records::Records;
use agent_node::state::StateDir;
use fleet_sim::cluster::SimCluster;
use fleet_sim::faults::NodeFaults;
use fleet_sim::host::{CrashScope, Interruption, Server, SimHost, TaskOutcome};
use mock_portal::kubernetes::VERSION;
use protocol::hash::Sha256Hex;
use protocol::id::{EntryName, NodeName, ServerId};
use protocol::pbx::enroll::{BootstrapSecrets, EnrollResponse};
use protocol::pbx::operation::{Role, ServerRejoinParams, Step};
use protocol::pbx::sync::BootReport;
use protocol::seal::{Sealed, seal};
use protocol::sign::VerifyingKey;
use protocol::time::Timestamp;
use protocol::verified::ReleaseKeys;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use crate::lab::{Lab, NODE, poll_delay};
use crate::machine::{FIRST_ENTRY, KEY_ID};
use crate::supervisor::JOIN_TOKEN;

const AGENT_PATH: &str = "var/lib/pbx-agent/bin/pbx-agent";
const K3S_UNIT: &str = "run/pbx-agent/units/k3s.service";
const REAL_BINARY: &str = env!("CARGO_BIN_EXE_pbx-agent");
/// Another server of the cluster.
const OTHER: &str = "n-2";

/// Defines the names of all tasks. The match is exhaustive, so a missing task is a compile error.
macro_rules! tasks {
    ($($name:ident)*) => {
        const TASKS: &[&str] = &[$(stringify!($name)),*];

        fn name_of(task: &Task) -> &'static str {
            match task {
                $(Task::$name { .. } => stringify!($name),)*
            }
        }
    };
}

tasks! {
    MakeKeys ReadServerId StoreBootstrap DropToken WriteK3sConfig StartK3s StopK3s RestartK3s WaitApi WriteSecrets
    CheckCharts
    WriteDropIns LookAtAddons LetGoOfManifests ApplyAddon EmptyPlatform DeleteAddon SaveSnapshot ConfirmSnapshot
    ResetRestore ForgetStaleNodes PromoteKeys FetchProgram CheckProgram KeepProgram ArmRollback SwapPrograms CommitProgram
    EnsureAccount RequestToken SealKubeconfig ListAccounts DeleteAccounts ListBucket CollectDiagnostics ClearDatastore
    InspectNode FetchImage StageSlot Reboot CheckHealth Commit Cordon Uncordon Drain PreviewDrain ConfirmGone DeleteNode
    CheckK3s StartK3sAgain CommitDatastore UndoDatastore LeaveCluster
}

/// A point at which a task is interrupted.
struct InterruptPoint<'a> {
    /// The number of durable effects applied, as the simulated node counts them.
    effects: u32,
    /// The path that the next effect needs on a real node. The test blocks it with a directory.
    blocked_path: &'a str,
}

/// A real or simulated node under test.
trait Host {
    /// Performs a task. A reboot is reported as the error [`REBOOTED`].
    fn perform(&mut self, task: &Recorded<Task>) -> Result<TaskOutput, String>;

    /// Performs a task up to the given point.
    fn interrupt(&mut self, task: &Recorded<Task>, point: &InterruptPoint<'_>);

    fn evidence(&self, task: &Recorded<Task>) -> Evidence<TaskOutput>;

    /// Runs the duties of one cycle.
    fn observe(&mut self);

    /// Adds another server to the cluster, either serving or silent.
    fn add_other_server(&mut self, serves: bool);

    /// `systemctl stop k3s`.
    fn stop_k3s(&mut self);

    /// `systemctl start k3s`.
    fn start_k3s(&mut self);
}

const REBOOTED: &str = "the node went down";

/// The real host, rooted in a temporary directory.
struct RealHost<'a> {
    lab: &'a Lab,
    state_dir: &'a StateDir,
    node: Node<'a>,
}

impl<'a> RealHost<'a> {
    fn new(lab: &'a Lab, state_dir: &'a StateDir) -> Self {
        let node = Self::open(lab, state_dir);
        Self {
            lab,
            state_dir,
            node,
        }
    }

    fn open(lab: &Lab, state_dir: &'a StateDir) -> Node<'a> {
        let (records, stored_state) = Records::open(state_dir).unwrap();
        let config =
            Config::parse(&lab.read("etc/pbx-agent/config.yaml"), &Default::default()).unwrap();
        let downloads = Downloads::new(&Trust::Platform, None).unwrap();
        let version = "1.4.0".parse().unwrap();
        let root = Root::new(lab.path(""));
        let node = Node::open(
            &root,
            state_dir,
            records,
            stored_state.problems,
            &config,
            version,
            downloads,
        );
        lab.runtime.block_on(node).unwrap()
    }
}

impl Host for RealHost<'_> {
    fn perform(&mut self, task: &Recorded<Task>) -> Result<TaskOutput, String> {
        let reboot = async {
            while !self.lab.is_reboot_requested() {
                poll_delay().await;
            }
        };
        let result = self.lab.runtime.block_on(async {
            tokio::select! {
                result = self.node.perform(task, |_| {}) => Some(result),
                () = reboot => None,
            }
        });
        if let Some(result) = result {
            return result.map_err(|failure| failure.message);
        }
        self.lab.boot();
        self.node = Self::open(self.lab, self.state_dir);
        Err(REBOOTED.to_owned())
    }

    fn interrupt(&mut self, task: &Recorded<Task>, point: &InterruptPoint<'_>) {
        let path = self.lab.path(point.blocked_path);
        let aside = self.lab.path("aside");
        let existed = fs::rename(&path, &aside).is_ok();
        fs::create_dir_all(path.join("something")).unwrap();
        let result = self.perform(task);
        assert!(result.is_err(), "{}: {result:?}", point.blocked_path);
        fs::remove_dir_all(&path).unwrap();
        if existed {
            fs::rename(aside, path).unwrap();
        }
    }

    fn evidence(&self, task: &Recorded<Task>) -> Evidence<TaskOutput> {
        self.lab.runtime.block_on(self.node.probe(task))
    }

    fn observe(&mut self) {
        let observation = agent_core::port::Host::observe(&self.node);
        self.lab.runtime.block_on(observation);
    }

    fn add_other_server(&mut self, serves: bool) {
        if !serves {
            self.lab.kubernetes.add_silent_node(OTHER);
        }
    }

    fn stop_k3s(&mut self) {
        let stopped = self.lab.path(&format!("{K3S_UNIT}.stopped"));
        fs::rename(self.lab.path(K3S_UNIT), stopped).unwrap();
    }

    fn start_k3s(&mut self) {
        fs::remove_file(self.lab.path(&format!("{K3S_UNIT}.stopped"))).unwrap();
        self.lab.write(K3S_UNIT, "1");
    }
}

/// The simulated host, in virtual time.
struct SimulatedHost {
    host: SimHost,
    cluster: Arc<Mutex<SimCluster>>,
    now: Monotonic,
}

impl SimulatedHost {
    fn new(lab: &Lab) -> Self {
        let cluster = Arc::default();
        let server = Server {
            node: NODE.parse().unwrap(),
            cluster: "c-1".parse().unwrap(),
            faults: NodeFaults::default(),
            id: ServerId(42),
            boot: BootReport {
                image_sha256: Sha256Hex::of(b"image"),
                entry: FIRST_ENTRY.parse().unwrap(),
            },
            k3s_version: VERSION.to_owned(),
            costs: Arc::default(),
            key_seed: 7,
            agent_version: "1.4.0".parse().unwrap(),
            quirks: Arc::default(),
        };
        let mut host = SimHost::new(server, Arc::clone(&cluster));
        let key = VerifyingKey::parse(&lab.portal.control().release_keys()[0].public).unwrap();
        let binary = Sha256Hex::of(
            lab.agent_script(REAL_BINARY, "0.01", "1.5.0", "")
                .as_bytes(),
        );
        let keys = Arc::new(ReleaseKeys::new([key]).unwrap());
        host.set_program_keys(Arc::new([(binary, keys)].into()));
        Self {
            host,
            cluster,
            now: Monotonic::from_ms(1_000),
        }
    }
}

impl Host for SimulatedHost {
    fn perform(&mut self, task: &Recorded<Task>) -> Result<TaskOutput, String> {
        let cost_ms = self.host.begin_task(task.record(), task, self.now);
        self.now = self.now.plus_ms(cost_ms);
        match self.host.finish_task(task.record(), task, self.now) {
            TaskOutcome::Told(result) => result.map_err(|failure| failure.message),
            TaskOutcome::WentDown => Err(REBOOTED.to_owned()),
        }
    }

    fn interrupt(&mut self, task: &Recorded<Task>, point: &InterruptPoint<'_>) {
        self.host.begin_task(task.record(), task, self.now);
        let interruption = Interruption {
            effects: point.effects,
            fall: CrashScope::Program,
        };
        let applied = self
            .host
            .interrupt_task(task.record(), task, interruption, self.now);
        assert_eq!(applied, point.effects, "{}", point.blocked_path);
    }

    fn evidence(&self, task: &Recorded<Task>) -> Evidence<TaskOutput> {
        self.host.probe_task(task.record(), task)
    }

    fn observe(&mut self) {
        self.host.observe(self.now);
    }

    fn add_other_server(&mut self, serves: bool) {
        let other: NodeName = OTHER.parse().unwrap();
        let mut cluster = self.cluster.lock().unwrap();
        cluster.serve(&other, self.now);
        if !serves {
            cluster.withdraw(&other);
        }
        self.now = self.now.plus_ms(1_000);
    }

    fn stop_k3s(&mut self) {
        self.host.stop_k3s_as_operator();
    }

    fn start_k3s(&mut self) {
        self.host.start_k3s_as_operator(self.now);
    }
}

/// A ledger that reports every step as recorded.
#[derive(Clone)]
struct AllRecorded;

impl Ledger for AllRecorded {
    type Work = Work;

    fn holds(&self, _: &StepRecord) -> bool {
        true
    }
}

/// Runs tasks on a host and records a transcript.
struct Scenario<'a, H> {
    host: &'a mut H,
    operations: u32,
    transcript: Vec<(&'static str, String)>,
}

impl<H: Host> Scenario<'_, H> {
    /// Wraps a task in a new operation.
    fn recorded(&mut self, task: Task) -> Recorded<Task> {
        self.operations += 1;
        let step = match &task {
            Task::ResetRestore { .. } => Step::ResetRestore,
            Task::ClearDatastore(_) => Step::ClearDatastore,
            Task::Reboot { .. } => Step::Reboot,
            _ => Step::Save,
        };
        let operation = self.operation();
        let work = Work::Operation { operation, step };
        let record = StepRecord { work, attempt: 1 };
        let journal = Journal::boot(Arc::new(AllRecorded));
        journal.recorded(record, task).unwrap()
    }

    fn operation(&self) -> protocol::id::OperationId {
        format!("op_{}", self.operations).parse().unwrap()
    }

    fn record_line(&mut self, task: &Task, line: String) {
        self.transcript.push((name_of(task), line));
    }

    fn attempt(&mut self, task: Task) -> Result<TaskOutput, String> {
        let task = self.recorded(task);
        let before = describe_evidence(&self.host.evidence(&task));
        let result = self.host.perform(&task);
        let after = describe_evidence(&self.host.evidence(&task));
        let outcome = match &result {
            Ok(output) => comparable(output),
            Err(error) if error == REBOOTED => error.clone(),
            // Error messages differ between the hosts.
            Err(_) => "refused".to_owned(),
        };
        self.record_line(&task, format!("{before}, {outcome}, {after}"));
        result
    }

    /// Runs a task in the operation of the previous one.
    fn continue_with(&mut self, task: Task) -> Result<TaskOutput, String> {
        self.operations -= 1;
        self.attempt(task)
    }

    fn expect_ok(&mut self, task: Task) -> TaskOutput {
        let name = name_of(&task);
        self.attempt(task)
            .unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    fn expect_err(&mut self, task: Task) {
        let name = name_of(&task);
        let result = self.attempt(task);
        assert!(
            result.as_ref().is_err_and(|error| error != REBOOTED),
            "{name}: {result:?}"
        );
    }

    /// Interrupts a task and asserts the evidence that it leaves.
    fn interrupt(&mut self, task: &Task, effects: u32, blocked_path: &str, expected: &str) {
        let task = self.recorded(task.clone());
        let blocked_path = &blocked_path.replace("OPERATION", self.operation().as_str());
        self.host.interrupt(
            &task,
            &InterruptPoint {
                effects,
                blocked_path,
            },
        );
        let evidence = describe_evidence(&self.host.evidence(&task));
        assert_eq!(evidence, expected, "{}: {blocked_path}", name_of(&task));
        self.record_line(&task, format!("broken off at {blocked_path}: {evidence}"));
    }
}

fn describe_evidence(evidence: &Evidence<TaskOutput>) -> String {
    match evidence {
        Evidence::NotStarted => "not started".to_owned(),
        Evidence::Completed(output) => format!("completed: {}", comparable(output)),
        Evidence::Unclear(_) => "unclear".to_owned(),
    }
}

/// The part of a task's output that must match on both hosts. The rest varies by run or by cluster.
fn comparable(output: &TaskOutput) -> String {
    match output {
        TaskOutput::ServerId(_)
        | TaskOutput::DropIns { .. }
        | TaskOutput::Evicted { .. }
        | TaskOutput::Accounts(_)
        | TaskOutput::Applications(_)
        | TaskOutput::ProgramKeys(_)
        | TaskOutput::NodesForgotten(_) => format!("{output:?}"),
        TaskOutput::Undone(it) => format!("{}: {:?}", it.cause, it.datastore),
        TaskOutput::K3sChecked(it) => {
            let kubelet = it
                .cluster
                .as_ref()
                .map(|it| it.kubelet.map(|it| it.is_ready));
            format!("{} {kubelet:?} {:?}", it.is_running, it.failure)
        }
        TaskOutput::Booted(booted) => format!("booted {}", booted.entry),
        TaskOutput::Gone { uid } => format!("gone, was there: {}", uid.is_some()),
        TaskOutput::AddonApplied(objects) => format!("{} objects applied", objects.len()),
        TaskOutput::AddonsSeen(observed) => {
            let observed = observed.objects.iter().map(|it| (&it.id, it.is_applied));
            format!("{:?}", observed.collect::<Vec<_>>())
        }
        TaskOutput::Health(health) => format!(
            "{} {} {} {:?}",
            health.booted.entry, health.api_ready, health.node_ready, health.kubelet_version
        ),
        TaskOutput::Inspected { facts, .. } => format!(
            "{} {} {} {} {}",
            facts.booted.entry,
            facts.default_entry,
            facts.k3s_version,
            facts.variables_persist,
            facts.knows_one_shot
        ),
        other => other.name().to_owned(),
    }
}

/// Seals to a node's own key.
fn seal_to(keys: &KeyHandle, text: &str) -> Sealed {
    seal(
        &keys.sealing,
        text.as_bytes(),
        &mut StdRng::from_seed([7; 32]),
    )
}

fn secrets(lab: &Lab, keys: &KeyHandle) -> BootstrapSecrets {
    let json = json!({
        "hcloud_token": seal_to(keys, "hcloud"),
        "s3": {
            "endpoint": lab.bucket, "region": "fsn1", "bucket": "b", "folder": "f",
            "access_key": seal_to(keys, KEY_ID), "secret_key": seal_to(keys, "secret"),
        },
    });
    serde_json::from_value(json).unwrap()
}

fn bootstrap(secrets: &BootstrapSecrets, keys: &KeyHandle) -> EnrollResponse {
    let json = json!({
        "agent_id": "agt_1", "portal_time": "2026-11-30T01:02:03Z", "release": "2026.11.1",
        "k3s": {"config": {"cluster-init": true}, "token": seal_to(keys, "a"), "agent_token": seal_to(keys, "b")},
        "secrets": secrets,
        "manifests": [{"name": "pbx-cert-manager.yaml", "content": "{}"}],
    });
    serde_json::from_value(json).unwrap()
}

fn object(kind: ObjectKind, name: &str, spec: Value) -> Object {
    let Value::Object(spec) = spec else {
        panic!("a spec is an object");
    };
    let (managed, managed_value) = MANAGED_LABEL;
    let labels = [(managed, managed_value), (ADDON_LABEL, "cert-manager")];
    Object {
        id: ObjectId::new(kind, name).unwrap(),
        labels: labels
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
        annotations: BTreeMap::new(),
        content: Content::Spec(spec),
    }
}

/// Runs the tasks of a server's whole lifecycle and returns the transcript.
fn run_scenario<H: Host>(host: &mut H, lab: &Lab) -> Vec<(&'static str, String)> {
    let mut scenario = Scenario {
        host,
        operations: 0,
        transcript: Vec::new(),
    };
    let keys = enroll(&mut scenario, lab);
    let secrets = secrets(lab, &keys);
    lab.prepare_snapshot(&lab.read("etc/rancher/k3s/config.yaml"));
    configure(&mut scenario, &secrets);
    configure_stopped_k3s(&mut scenario);
    grant_access(&mut scenario, &keys, &secrets);
    remove_server(&mut scenario);
    restore(&mut scenario, &secrets);
    upgrade_image(&mut scenario, lab);
    update_agent(&mut scenario, lab);
    rotate_keys(&mut scenario, &keys);
    rejoin(&mut scenario, lab, &keys);
    scenario.transcript
}

fn enroll<H: Host>(scenario: &mut Scenario<'_, H>, lab: &Lab) -> KeyHandle {
    let TaskOutput::Keys { handle, .. } = scenario.expect_ok(Task::MakeKeys(KeySlot::First)) else {
        panic!("expected keys");
    };
    let again = scenario.expect_ok(Task::MakeKeys(KeySlot::First));
    assert!(matches!(again, TaskOutput::Keys { handle: same, .. } if same == handle));
    scenario.expect_ok(Task::ReadServerId);
    scenario.expect_err(Task::WriteK3sConfig);
    scenario.expect_err(Task::StartK3s);
    let response = bootstrap(&secrets(lab, &handle), &handle);
    scenario.expect_ok(Task::StoreBootstrap(Arc::new(response)));
    for task in [
        Task::DropToken,
        Task::WriteK3sConfig,
        Task::StartK3s,
        Task::WaitApi,
    ] {
        scenario.expect_ok(task);
    }
    handle
}

// rule SYNC-5
fn configure_stopped_k3s<H: Host>(scenario: &mut Scenario<'_, H>) {
    let drop_ins = Task::WriteDropIns(DropIns {
        snapshot_schedule: "0 3 * * *".to_owned(),
        snapshot_retention: 14,
        ingress_mode: None,
    });
    let pending = |restart_pending| TaskOutput::DropIns { restart_pending };
    scenario.host.stop_k3s();
    for _ in 0..2 {
        assert_eq!(scenario.expect_ok(drop_ins.clone()), pending(true));
        assert_eq!(
            scenario.expect_ok(Task::RestartK3s),
            TaskOutput::RestartDeferred
        );
    }
    scenario.host.start_k3s();
    assert_eq!(scenario.expect_ok(drop_ins), pending(false));
    scenario.expect_ok(Task::WaitApi);
}

fn configure<H: Host>(scenario: &mut Scenario<'_, H>, secrets: &BootstrapSecrets) {
    scenario.expect_ok(Task::WriteSecrets(Secrets::Bootstrap));
    scenario.expect_ok(Task::WriteSecrets(Secrets::Document(Box::new(
        secrets.clone(),
    ))));
    let drop_ins = Task::WriteDropIns(DropIns {
        snapshot_schedule: "0 */6 * * *".to_owned(),
        snapshot_retention: 14,
        ingress_mode: None,
    });
    for task in [drop_ins.clone(), Task::RestartK3s, drop_ins, Task::WaitApi] {
        scenario.expect_ok(task);
    }
    let addon = "cert-manager".parse().unwrap();
    scenario.expect_ok(Task::LetGoOfManifests(vec![addon]));

    let addon: protocol::id::AddonName = "cert-manager".parse().unwrap();
    let spec =
        json!({"chart": "cert-manager", "version": "1.0.0", "targetNamespace": "cert-manager"});
    let chart = object(ObjectKind::HelmChart, "cert-manager", spec);
    let id = chart.id.clone();
    let objects = vec![chart];
    let applied = scenario.expect_ok(Task::ApplyAddon {
        addon: addon.clone(),
        objects,
    });
    let TaskOutput::AddonApplied(applied) = applied else {
        panic!("expected applied objects");
    };
    scenario.expect_ok(Task::LookAtAddons(AddonQuery::default()));
    let checked = scenario.expect_ok(Task::CheckCharts {
        charts: vec![id.clone()],
        query: AddonQuery::default(),
    });
    assert!(matches!(checked, TaskOutput::AddonsSeen(seen) if seen.objects[0].id == id));
    let objects = vec![DeletionTarget {
        id,
        uid: applied[0].uid.clone(),
    }];
    scenario.expect_ok(Task::DeleteAddon { addon, objects });
    let platform = object(ObjectKind::Platform, "c-1", json!({"components": {}}));
    scenario.expect_ok(Task::EmptyPlatform(Box::new(platform)));
}

fn grant_access<H: Host>(
    scenario: &mut Scenario<'_, H>,
    keys: &KeyHandle,
    secrets: &BootstrapSecrets,
) {
    let name = AccountName {
        subject: SubjectHash::of("ada"),
        role: Role::View,
    };
    let account = Account {
        name: name.clone(),
        asked_at: Timestamp::from_unix_ms(1_796_000_000_000),
    };
    scenario.expect_ok(Task::EnsureAccount(account));
    scenario.expect_ok(Task::ListAccounts);
    let token = scenario.expect_ok(Task::RequestToken {
        account: name.clone(),
        lifetime_seconds: 3_600,
        seal_to: keys.sealing,
    });
    let TaskOutput::TokenIssued { token, .. } = token else {
        panic!("expected a token");
    };
    let recipient = keys.sealing;
    scenario.expect_ok(Task::SealKubeconfig { token, recipient });
    scenario.expect_ok(Task::DeleteAccounts(vec![name]));
    scenario.expect_ok(Task::ListAccounts);
    scenario.expect_ok(Task::ListBucket(Box::new(secrets.s3.clone())));
    scenario.expect_ok(Task::CollectDiagnostics);
}

fn remove_server<H: Host>(scenario: &mut Scenario<'_, H>) {
    let own: NodeName = NODE.parse().unwrap();
    scenario.expect_ok(Task::PreviewDrain(own.clone(), Default::default()));
    scenario.expect_err(Task::PreviewDrain(
        OTHER.parse().unwrap(),
        Default::default(),
    ));
    scenario.expect_ok(Task::Cordon(own.clone()));
    scenario.expect_ok(Task::Drain {
        node: own.clone(),
        options: Default::default(),
        grace_period_seconds: None,
    });
    scenario.expect_ok(Task::Uncordon(own));
    scenario.expect_err(Task::Uncordon(OTHER.parse().unwrap()));
    scenario.expect_err(Task::Cordon(OTHER.parse().unwrap()));
    scenario.host.add_other_server(false);
    let node: NodeName = OTHER.parse().unwrap();
    let silent = Task::ConfirmGone {
        node: node.clone(),
        silent_ms: 10,
    };
    let TaskOutput::Gone { uid: Some(uid) } = scenario.expect_ok(silent.clone()) else {
        panic!("expected the Node to exist");
    };
    scenario.expect_ok(Task::DeleteNode { node, uid });
    scenario.expect_ok(silent);
    scenario.expect_ok(Task::ForgetStaleNodes { grace_ms: 10 });
}

fn restore<H: Host>(scenario: &mut Scenario<'_, H>, secrets: &BootstrapSecrets) {
    let account = |subject, asked_at_ms| Account {
        name: AccountName {
            subject: SubjectHash::of(subject),
            role: Role::Admin,
        },
        asked_at: Timestamp::from_unix_ms(asked_at_ms),
    };
    for subject in ["ada", "bob"] {
        scenario.expect_ok(Task::EnsureAccount(account(subject, 1)));
    }
    let name = "nightly".parse().unwrap();
    let TaskOutput::SnapshotSaved { name } = scenario.expect_ok(Task::SaveSnapshot { name }) else {
        panic!("expected a saved snapshot");
    };
    let s3 = Bucket::Document(Box::new(secrets.s3.clone()));
    let confirm = |name| Task::ConfirmSnapshot {
        name,
        s3: s3.clone(),
    };
    scenario.expect_ok(confirm(name.clone()));
    scenario.expect_err(confirm("another".parse().unwrap()));

    let source = RestoreSource::S3(s3.clone());
    let stop = |snapshot, token_hash: Option<&str>| {
        let token_hash = token_hash.map(str::to_owned);
        let source = source.clone();
        Task::StopK3s(StopReason::Restore {
            snapshot,
            source,
            token_hash,
        })
    };
    scenario.expect_err(stop("another".parse().unwrap(), None));
    scenario.expect_err(stop(name.clone(), Some("000000000000")));
    scenario.expect_ok(stop(name.clone(), None));
    let reset = Task::ResetRestore {
        snapshot: name,
        source,
    };
    let unit = "etc/systemd/system/pbx-restore-OPERATION.service";
    scenario.interrupt(&reset, 0, unit, "not started");
    scenario.interrupt(&reset, 1, "usr/local/bin/k3s", "unclear");
    let undo = || Task::UndoDatastore {
        cause: "a test".to_owned(),
    };
    scenario.expect_ok(reset.clone());
    scenario.continue_with(Task::StartK3s).unwrap();
    for _ in 0..2 {
        scenario.continue_with(undo()).unwrap();
    }
    // The operation's other tasks now fail, even after a restart of the agent.
    scenario.continue_with(Task::WaitApi).unwrap_err();
    // Another operation had stopped k3s, so the undo left it stopped.
    scenario.expect_ok(Task::StartK3s);
    scenario.expect_ok(Task::WaitApi);
    // rule OP-16: a restore that was undone deletes nothing.
    scenario.host.observe();
    let accounts = scenario.expect_ok(Task::ListAccounts);
    assert!(matches!(accounts, TaskOutput::Accounts(it) if it.len() == 2));

    scenario.expect_ok(reset);
    for task in [Task::StartK3s, Task::StartK3sAgain] {
        scenario.continue_with(task).unwrap();
    }
    scenario.continue_with(Task::WaitApi).unwrap();
    for task in [Task::CheckK3s, Task::CommitDatastore, undo()] {
        scenario.continue_with(task).unwrap();
    }
    // rule OP-16: the restore has not deleted its accounts, so a cycle does, and spares the one
    // that is issued again.
    scenario.expect_ok(Task::EnsureAccount(account("ada", 2)));
    scenario.host.observe();
    assert_eq!(
        scenario.expect_ok(Task::ListAccounts),
        TaskOutput::Accounts(vec![account("ada", 2)])
    );
}

fn upgrade_image<H: Host>(scenario: &mut Scenario<'_, H>, lab: &Lab) {
    let content = crate::boot_image::boot_image("another image");
    let entry: EntryName = "pbx-2026.12.1-amd64.efi".parse().unwrap();
    let image = Box::new(Image {
        entry: entry.clone(),
        url: lab.serve_file("image", content.clone()),
        sha256: Sha256Hex::of(&content),
        size: content.len() as u64,
        image_sha256: Sha256Hex::of(&content),
        k3s_version: VERSION.to_owned(),
    });
    let stage = Task::StageSlot {
        image: image.clone(),
        keep: FIRST_ENTRY.parse().unwrap(),
    };
    scenario.expect_err(stage.clone());
    scenario.expect_ok(Task::FetchImage(image));
    scenario.expect_ok(stage);
    scenario.expect_ok(Task::InspectNode);
    let reboot = Task::Reboot {
        entry: entry.clone(),
        return_after_ms: 900_000,
    };
    let unit = "etc/systemd/system/pbx-upgrade-return.service";
    scenario.interrupt(&reboot, 0, unit, "not started");
    let one_shot = lab.efi_variable_path("LoaderEntryOneShot");
    let one_shot = one_shot.strip_prefix(lab.path("")).unwrap();
    scenario.interrupt(&reboot, 2, one_shot.to_str().unwrap(), "unclear");
    assert_eq!(scenario.attempt(reboot), Err(REBOOTED.to_owned()));
    scenario.expect_ok(Task::WaitApi);
    scenario.expect_ok(Task::CheckHealth);
    scenario.expect_ok(Task::Commit { entry });
}

fn update_agent<H: Host>(scenario: &mut Scenario<'_, H>, lab: &Lab) {
    let version: protocol::id::AgentVersion = "1.5.0".parse().unwrap();
    let content = lab.agent_script(REAL_BINARY, "0.01", version.as_str(), "");
    let binary = Program {
        version: version.clone(),
        sha256: Sha256Hex::of(content.as_bytes()),
        size: content.len() as u64,
        url: lab.serve_file("program", content),
    };
    let sha256 = binary.sha256;
    scenario.expect_err(Task::CommitProgram);
    scenario.expect_err(Task::SwapPrograms(sha256));
    scenario.expect_ok(Task::FetchProgram(Box::new(binary)));
    scenario.expect_err(Task::CheckProgram("1.6.0".parse().unwrap()));
    scenario.expect_ok(Task::CheckProgram(version.clone()));
    scenario.expect_ok(Task::KeepProgram);
    scenario.expect_ok(Task::ArmRollback {
        version,
        after_ms: 900_000,
    });
    scenario.expect_ok(Task::SwapPrograms(sha256));
    scenario.expect_ok(Task::SwapPrograms(sha256));
    scenario.expect_ok(Task::CommitProgram);
}

fn rejoin<H: Host>(scenario: &mut Scenario<'_, H>, lab: &Lab, keys: &KeyHandle) {
    scenario.host.add_other_server(true);
    let params = Box::new(ServerRejoinParams {
        server_url: lab.serve_other_server(),
        token: seal_to(keys, JOIN_TOKEN),
    });
    scenario.expect_ok(Task::StopK3s(StopReason::Rejoin(params.clone())));
    // Only a failed operation leaves its cluster.
    assert_eq!(
        scenario.continue_with(Task::LeaveCluster),
        Ok(TaskOutput::Plain)
    );
    let clear = Task::ClearDatastore(params);
    let join = "etc/rancher/k3s/config.yaml.d/60-pbx-join.yaml";
    scenario.interrupt(&clear, 0, join, "not started");
    let aside = "var/lib/rancher/k3s/server/db-before-OPERATION";
    scenario.interrupt(&clear, 1, aside, "not started");
    scenario.expect_ok(clear.clone());
    // Another operation finds neither a datastore nor one that it moved aside.
    let again = scenario.recorded(clear);
    assert_eq!(
        describe_evidence(&scenario.host.evidence(&again)),
        "unclear"
    );
}

fn rotate_keys<H: Host>(scenario: &mut Scenario<'_, H>, keys: &KeyHandle) {
    let mut rotate = |old: &KeyHandle| {
        let next = Task::MakeKeys(KeySlot::Next { old: old.signing });
        let TaskOutput::Keys { handle, proof } = scenario.expect_ok(next) else {
            panic!("expected keys");
        };
        assert!(proof.is_some());
        let stored_values = Vec::new();
        scenario.expect_ok(Task::PromoteKeys {
            new: handle,
            taken: stored_values,
        });
        handle
    };
    let second = rotate(keys);
    rotate(&second);
    // The enrollment response is sealed to the first keys, and nothing is sealed to the second.
    scenario.expect_ok(Task::WriteK3sConfig);
    scenario.expect_err(Task::MakeKeys(KeySlot::Next {
        old: second.signing,
    }));
}

// rule OPS-4
#[test]
fn simulated_host_matches_real_host_for_every_task() {
    let lab = Lab::new();
    lab.write_executable(
        AGENT_PATH,
        &lab.agent_script(REAL_BINARY, "0.01", "1.4.0", ""),
    );
    lab.install_machine();
    let state_dir = StateDir::open(&Root::new(lab.path(""))).unwrap();
    let real = run_scenario(&mut RealHost::new(&lab, &state_dir), &lab);
    let simulated = run_scenario(&mut SimulatedHost::new(&lab), &lab);
    let both = real.iter().zip(&simulated);
    let differences: Vec<_> = both.filter(|(real, simulated)| real != simulated).collect();
    assert!(
        differences.is_empty(),
        "differences as (real, simulated): {differences:#?}"
    );
    assert_eq!(real.len(), simulated.len());
    let covered: BTreeSet<&str> = real.iter().map(|(task, _)| *task).collect();
    let missing = TASKS.iter().filter(|task| !covered.contains(**task));
    assert_eq!(missing.collect::<Vec<_>>(), [] as [&&str; 0]);
}
