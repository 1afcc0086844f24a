//! What a host owes the engine: whatever it asks of a node comes to the same on a real one and on a simulated one; and where
//! something is destroyed, so does what either shows of it before, after, and where it broke off (OPS-4).
//!
//! One story has every task there is in it; both hosts go through it, and what they say is compared line by line.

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
    Secrets, StopReason, SubjectHash, Task, TaskOutput,
};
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
use protocol::hash::Sha256Hex;
use protocol::id::{EntryName, NodeName, ServerId};
use protocol::pbx::enroll::{BootstrapSecrets, EnrollResponse};
use protocol::pbx::operation::{Role, ServerRejoinParams, Step};
use protocol::pbx::sync::BootReport;
use protocol::seal::{Sealed, seal};
use protocol::time::Timestamp;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use crate::kubernetes::VERSION;
use crate::lab::{Lab, NODE, rest};
use crate::machine::{FIRST_ENTRY, KEY_ID};

const PROGRAM: &str = "var/lib/pbx-agent/bin/pbx-agent";
const REAL: &str = env!("CARGO_BIN_EXE_pbx-agent");
/// Another server of the cluster.
const OTHER: &str = "n-2";

/// The name of a task, and all names: a task that is not in this list does not compile.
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
    WriteDropIns LookAtAddons LetGoOfManifests ApplyAddon EmptyPlatform DeleteAddon SaveSnapshot ConfirmSnapshot
    ResetRestore ForgetStaleNodes PromoteKeys FetchProgram CheckProgram KeepProgram ArmRollback SwapPrograms CommitProgram
    EnsureAccount RequestToken SealKubeconfig ListAccounts DeleteAccounts ListBucket CollectDiagnostics ClearDatastore
    InspectNode FetchImage StageSlot Reboot CheckHealth Commit Cordon Uncordon Drain Evict ConfirmGone DeleteNode
}

/// A place inside a task at which it breaks off.
struct Place<'a> {
    /// How many durable effects it has had, as the simulated node counts them.
    effects: u32,
    /// What the next one needs of a real node: it finds something else there.
    in_the_way: &'a str,
}

/// A node that can do what it is asked for.
trait Host {
    /// Does a task; that the node went down with it is no answer, but an error with these words.
    fn perform(&mut self, task: &Recorded<Task>) -> Result<TaskOutput, String>;

    /// Does a part of a task.
    fn breaks_off(&mut self, task: &Recorded<Task>, place: &Place<'_>);

    fn evidence(&self, task: &Recorded<Task>) -> Evidence<TaskOutput>;

    /// Another server of the cluster is there, or has gone silent.
    fn other_serves(&mut self, serves: bool);
}

const WENT_DOWN: &str = "the node went down";

/// The real one, in a directory.
struct OfLab<'a> {
    lab: &'a Lab,
    folder: &'a StateDir,
    node: Node<'a>,
}

impl<'a> OfLab<'a> {
    fn new(lab: &'a Lab, folder: &'a StateDir) -> Self {
        let node = Self::open(lab, folder);
        Self { lab, folder, node }
    }

    fn open(lab: &Lab, folder: &'a StateDir) -> Node<'a> {
        let (records, remembered) = Records::open(folder).unwrap();
        let config = Config::parse(&lab.read("etc/pbx-agent/config.yaml")).unwrap();
        let downloads = Downloads::new(&Trust::Platform, None).unwrap();
        let version = "1.4.0".parse().unwrap();
        let root = Root::new(lab.path(""));
        let node = Node::open(
            &root,
            folder,
            records,
            remembered.problems,
            &config,
            version,
            downloads,
        );
        lab.runtime.block_on(node).unwrap()
    }
}

impl Host for OfLab<'_> {
    fn perform(&mut self, task: &Recorded<Task>) -> Result<TaskOutput, String> {
        let down = async {
            while !self.lab.goes_down() {
                rest().await;
            }
        };
        let done = self.lab.runtime.block_on(async {
            tokio::select! {
                done = self.node.perform(task, |_| {}) => Some(done),
                () = down => None,
            }
        });
        if let Some(done) = done {
            return done.map_err(|failure| failure.message);
        }
        self.lab.boot();
        self.node = Self::open(self.lab, self.folder);
        Err(WENT_DOWN.to_owned())
    }

    fn breaks_off(&mut self, task: &Recorded<Task>, place: &Place<'_>) {
        let (path, aside) = (self.lab.path(place.in_the_way), self.lab.path("aside"));
        let was_there = fs::rename(&path, &aside).is_ok();
        fs::create_dir_all(path.join("something")).unwrap();
        let done = self.perform(task);
        assert!(done.is_err(), "{}: {done:?}", place.in_the_way);
        fs::remove_dir_all(&path).unwrap();
        if was_there {
            fs::rename(aside, path).unwrap();
        }
    }

    fn evidence(&self, task: &Recorded<Task>) -> Evidence<TaskOutput> {
        self.lab.runtime.block_on(self.node.probe(task))
    }

    fn other_serves(&mut self, serves: bool) {
        if !serves {
            self.lab.kubernetes.add_silent_node(OTHER);
        }
    }
}

/// The simulated one, on a clock that jumps.
struct Simulated {
    host: SimHost,
    cluster: Arc<Mutex<SimCluster>>,
    now: Monotonic,
}

impl Simulated {
    fn new() -> Self {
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
        Self {
            host: SimHost::new(server, Arc::clone(&cluster)),
            cluster,
            now: Monotonic::from_ms(1_000),
        }
    }
}

impl Host for Simulated {
    fn perform(&mut self, task: &Recorded<Task>) -> Result<TaskOutput, String> {
        let cost_ms = self.host.begin(task.record(), task, self.now);
        self.now = self.now.plus_ms(cost_ms);
        match self.host.finish(task.record(), task, self.now) {
            TaskOutcome::Told(told) => told.map_err(|failure| failure.message),
            TaskOutcome::WentDown => Err(WENT_DOWN.to_owned()),
        }
    }

    fn breaks_off(&mut self, task: &Recorded<Task>, place: &Place<'_>) {
        self.host.begin(task.record(), task, self.now);
        let leftover = Interruption {
            effects: place.effects,
            fall: CrashScope::Program,
        };
        let had = self.host.interrupt(task.record(), task, leftover, self.now);
        assert_eq!(had, place.effects, "{}", place.in_the_way);
    }

    fn evidence(&self, task: &Recorded<Task>) -> Evidence<TaskOutput> {
        self.host.probe(task.record(), task)
    }

    fn other_serves(&mut self, serves: bool) {
        let other: NodeName = OTHER.parse().unwrap();
        let mut cluster = self.cluster.lock().unwrap();
        match serves {
            true => cluster.serve(&other, self.now),
            false => {
                cluster.serve(&other, self.now);
                cluster.withdraw(&other);
            }
        }
        self.now = self.now.plus_ms(1_000);
    }
}

/// Whatever is to be done is recorded already.
#[derive(Clone)]
struct AllRecorded;

impl Ledger for AllRecorded {
    type Work = Work;

    fn holds(&self, _: &StepRecord) -> bool {
        true
    }
}

/// The story of a host so far.
struct Story<'a, H> {
    host: &'a mut H,
    operations: u32,
    told: Vec<(&'static str, String)>,
}

impl<H: Host> Story<'_, H> {
    /// A task of an operation that nothing was done for yet.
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

    fn tell(&mut self, task: &Task, what: String) {
        self.told.push((name_of(task), what));
    }

    fn try_to(&mut self, task: Task) -> Result<TaskOutput, String> {
        let task = self.recorded(task);
        let before = shown(&self.host.evidence(&task));
        let done = self.host.perform(&task);
        let after = shown(&self.host.evidence(&task));
        let came_to = match &done {
            Ok(done) => comparable(done),
            Err(why) if why == WENT_DOWN => why.clone(),
            // In words of its own.
            Err(_) => "refused".to_owned(),
        };
        self.tell(&task, format!("{before}, {came_to}, {after}"));
        done
    }

    fn does(&mut self, task: Task) -> TaskOutput {
        let name = name_of(&task);
        self.try_to(task)
            .unwrap_or_else(|why| panic!("{name}: {why}"))
    }

    fn refuses(&mut self, task: Task) {
        let name = name_of(&task);
        let done = self.try_to(task);
        assert!(
            done.as_ref().is_err_and(|why| why != WENT_DOWN),
            "{name}: {done:?}"
        );
    }

    /// A task that breaks off there shows this, and may break off.
    fn breaks_off(&mut self, task: &Task, effects: u32, in_the_way: &str, shows: &str) {
        let task = self.recorded(task.clone());
        let in_the_way = &in_the_way.replace("OPERATION", self.operation().as_str());
        self.host.breaks_off(
            &task,
            &Place {
                effects,
                in_the_way,
            },
        );
        let evidence = shown(&self.host.evidence(&task));
        assert_eq!(evidence, shows, "{}: {in_the_way}", name_of(&task));
        self.tell(&task, format!("broken off at {in_the_way}: {evidence}"));
    }
}

fn shown(evidence: &Evidence<TaskOutput>) -> String {
    match evidence {
        Evidence::NotStarted => "not started".to_owned(),
        Evidence::Completed(done) => format!("completed: {}", comparable(done)),
        Evidence::Unclear(_) => "unclear".to_owned(),
    }
}

/// What must be the same on both; the rest is another one each time, or another cluster's.
fn comparable(done: &TaskOutput) -> String {
    match done {
        TaskOutput::ServerId(_)
        | TaskOutput::DropIns { .. }
        | TaskOutput::Evicted { .. }
        | TaskOutput::Accounts(_)
        | TaskOutput::Applications(_)
        | TaskOutput::NodesForgotten(_) => format!("{done:?}"),
        TaskOutput::Booted(booted) => format!("booted {}", booted.entry),
        TaskOutput::Gone { uid } => format!("gone, was there: {}", uid.is_some()),
        TaskOutput::AddonApplied(objects) => format!("{} objects applied", objects.len()),
        TaskOutput::AddonsSeen(seen) => {
            let seen = seen.objects.iter().map(|it| (&it.id, it.is_applied));
            format!("{:?}", seen.collect::<Vec<_>>())
        }
        TaskOutput::Health(health) => format!(
            "{} {} {} {:?}",
            health.booted.entry, health.api_ready, health.node_ready, health.kubelet_version
        ),
        TaskOutput::Inspected(facts) => format!(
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
fn to(keys: &KeyHandle, text: &str) -> Sealed {
    seal(
        &keys.sealing,
        text.as_bytes(),
        &mut StdRng::from_seed([7; 32]),
    )
}

fn secrets(lab: &Lab, keys: &KeyHandle) -> BootstrapSecrets {
    let json = json!({
        "hcloud_token": to(keys, "hcloud"),
        "s3": {
            "endpoint": lab.bucket, "region": "fsn1", "bucket": "b", "folder": "f",
            "access_key": to(keys, KEY_ID), "secret_key": to(keys, "secret"),
        },
    });
    serde_json::from_value(json).unwrap()
}

fn bootstrap(secrets: &BootstrapSecrets, keys: &KeyHandle) -> EnrollResponse {
    let json = json!({
        "agent_id": "agt_1", "portal_time": "2026-11-30T01:02:03Z", "release": "2026.11.1",
        "k3s": {"config": {"cluster-init": true}, "token": to(keys, "a"), "agent_token": to(keys, "b")},
        "secrets": secrets,
        "manifests": [{"name": "pbx-cert-manager.yaml", "content": "{}"}],
    });
    serde_json::from_value(json).unwrap()
}

fn object(kind: ObjectKind, name: &str, spec: Value) -> Object {
    let Value::Object(spec) = spec else {
        panic!("a spec is an object");
    };
    let (managed, yes) = MANAGED_LABEL;
    let labels = [(managed, yes), (ADDON_LABEL, "cert-manager")];
    Object {
        id: ObjectId::new(kind, name).unwrap(),
        labels: labels
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
        annotations: BTreeMap::new(),
        content: Content::Spec(spec),
    }
}

/// A server's whole life, as its tasks.
fn story<H: Host>(host: &mut H, lab: &Lab) -> Vec<(&'static str, String)> {
    let mut story = Story {
        host,
        operations: 0,
        told: Vec::new(),
    };
    let keys = enrolls(&mut story, lab);
    let secrets = secrets(lab, &keys);
    lab.prepare_snapshot(&lab.read("etc/rancher/k3s/config.yaml"));
    configures(&mut story, &secrets);
    gives_access(&mut story, &keys, &secrets);
    loses_a_server(&mut story);
    restores(&mut story, &secrets);
    boots_another_image(&mut story, lab);
    updates_its_agent(&mut story, lab);
    joins_another(&mut story, lab, &keys);
    rotates_its_keys(&mut story, &keys);
    story.told
}

fn enrolls<H: Host>(story: &mut Story<'_, H>, lab: &Lab) -> KeyHandle {
    let TaskOutput::Keys { handle, .. } = story.does(Task::MakeKeys(KeySlot::First)) else {
        panic!("it makes keys");
    };
    let again = story.does(Task::MakeKeys(KeySlot::First));
    assert!(matches!(again, TaskOutput::Keys { handle: same, .. } if same == handle));
    story.does(Task::ReadServerId);
    story.refuses(Task::WriteK3sConfig);
    story.refuses(Task::StartK3s);
    let answer = bootstrap(&secrets(lab, &handle), &handle);
    story.does(Task::StoreBootstrap(Arc::new(answer)));
    for task in [
        Task::DropToken,
        Task::WriteK3sConfig,
        Task::StartK3s,
        Task::WaitApi,
    ] {
        story.does(task);
    }
    handle
}

fn configures<H: Host>(story: &mut Story<'_, H>, secrets: &BootstrapSecrets) {
    story.does(Task::WriteSecrets(Secrets::Bootstrap));
    story.does(Task::WriteSecrets(Secrets::Document(Box::new(
        secrets.clone(),
    ))));
    let drop_ins = Task::WriteDropIns(DropIns {
        snapshot_schedule: "0 */6 * * *".to_owned(),
        snapshot_retention: 14,
        ingress_mode: None,
    });
    for task in [drop_ins.clone(), Task::RestartK3s, drop_ins, Task::WaitApi] {
        story.does(task);
    }
    let addon = "cert-manager".parse().unwrap();
    story.does(Task::LetGoOfManifests(vec![addon]));

    let addon: protocol::id::AddonName = "cert-manager".parse().unwrap();
    let spec =
        json!({"chart": "cert-manager", "version": "1.0.0", "targetNamespace": "cert-manager"});
    let chart = object(ObjectKind::HelmChart, "cert-manager", spec);
    let id = chart.id.clone();
    let objects = vec![chart];
    let applied = story.does(Task::ApplyAddon {
        addon: addon.clone(),
        objects,
    });
    let TaskOutput::AddonApplied(applied) = applied else {
        panic!("it applies add-ons");
    };
    story.does(Task::LookAtAddons(AddonQuery::default()));
    let objects = vec![DeletionTarget {
        id,
        uid: applied[0].uid.clone(),
    }];
    story.does(Task::DeleteAddon { addon, objects });
    let platform = object(ObjectKind::Platform, "c-1", json!({"components": {}}));
    story.does(Task::EmptyPlatform(Box::new(platform)));
}

fn gives_access<H: Host>(story: &mut Story<'_, H>, keys: &KeyHandle, secrets: &BootstrapSecrets) {
    let name = AccountName {
        subject: SubjectHash::of("ada"),
        role: Role::View,
    };
    let account = Account {
        name: name.clone(),
        asked_at: Timestamp::from_unix_ms(1_796_000_000_000),
    };
    story.does(Task::EnsureAccount(account));
    story.does(Task::ListAccounts);
    let token = story.does(Task::RequestToken {
        account: name.clone(),
        lifetime_seconds: 3_600,
        seal_to: keys.sealing,
    });
    let TaskOutput::TokenIssued { token, .. } = token else {
        panic!("it issues tokens");
    };
    let recipient = keys.sealing;
    story.does(Task::SealKubeconfig { token, recipient });
    story.does(Task::DeleteAccounts(vec![name]));
    story.does(Task::ListAccounts);
    story.does(Task::ListBucket(Box::new(secrets.s3.clone())));
    story.does(Task::CollectDiagnostics);
}

fn loses_a_server<H: Host>(story: &mut Story<'_, H>) {
    let own: NodeName = NODE.parse().unwrap();
    let dry_run = protocol::pbx::operation::DrainOptions {
        uncordon: true,
        ..Default::default()
    };
    story.does(Task::Drain(own.clone(), dry_run));
    story.refuses(Task::Drain(OTHER.parse().unwrap(), dry_run));
    story.does(Task::Cordon(own.clone()));
    story.does(Task::Evict(own.clone()));
    story.does(Task::Drain(own.clone(), Default::default()));
    story.does(Task::Uncordon(own));
    story.refuses(Task::Uncordon(OTHER.parse().unwrap()));
    story.refuses(Task::Cordon(OTHER.parse().unwrap()));
    story.host.other_serves(false);
    let node: NodeName = OTHER.parse().unwrap();
    let silent = Task::ConfirmGone {
        node: node.clone(),
        silent_ms: 10,
    };
    let TaskOutput::Gone { uid: Some(uid) } = story.does(silent.clone()) else {
        panic!("there was one");
    };
    story.does(Task::DeleteNode { node, uid });
    story.does(silent);
    story.does(Task::ForgetStaleNodes { grace_ms: 10 });
}

fn restores<H: Host>(story: &mut Story<'_, H>, secrets: &BootstrapSecrets) {
    let name = "nightly".parse().unwrap();
    let TaskOutput::SnapshotSaved { name } = story.does(Task::SaveSnapshot { name }) else {
        panic!("it saves snapshots");
    };
    let s3 = Bucket::Document(Box::new(secrets.s3.clone()));
    let confirm = |name| Task::ConfirmSnapshot {
        name,
        s3: s3.clone(),
    };
    story.does(confirm(name.clone()));
    story.refuses(confirm("another".parse().unwrap()));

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
    story.refuses(stop("another".parse().unwrap(), None));
    story.refuses(stop(name.clone(), Some("000000000000")));
    story.does(stop(name.clone(), None));
    let reset = Task::ResetRestore {
        snapshot: name,
        source,
    };
    let unit = "etc/systemd/system/pbx-restore-OPERATION.service";
    story.breaks_off(&reset, 0, unit, "not started");
    story.breaks_off(&reset, 1, "usr/local/bin/k3s", "unclear");
    story.does(reset);
    story.does(Task::StartK3s);
    story.does(Task::WaitApi);
}

fn boots_another_image<H: Host>(story: &mut Story<'_, H>, lab: &Lab) {
    let content = "another image";
    let entry: EntryName = "pbx-2026.12.1-amd64.efi".parse().unwrap();
    let image = Box::new(Image {
        entry: entry.clone(),
        url: lab.serves("image", content.to_owned()),
        sha256: Sha256Hex::of(content.as_bytes()),
        size: content.len() as u64,
        image_sha256: Sha256Hex::of(content.as_bytes()),
        k3s_version: VERSION.to_owned(),
    });
    let stage = Task::StageSlot {
        image: image.clone(),
        keep: FIRST_ENTRY.parse().unwrap(),
    };
    story.refuses(stage.clone());
    story.does(Task::FetchImage(image));
    story.does(stage);
    story.does(Task::InspectNode);
    let reboot = Task::Reboot {
        entry: entry.clone(),
        return_after_ms: 900_000,
    };
    let unit = "etc/systemd/system/pbx-upgrade-return.service";
    story.breaks_off(&reboot, 0, unit, "not started");
    let one_shot = lab.variable("LoaderEntryOneShot");
    let one_shot = one_shot.strip_prefix(lab.path("")).unwrap();
    story.breaks_off(&reboot, 2, one_shot.to_str().unwrap(), "unclear");
    assert_eq!(story.try_to(reboot), Err(WENT_DOWN.to_owned()));
    story.does(Task::WaitApi);
    story.does(Task::CheckHealth);
    story.does(Task::Commit { entry });
}

fn updates_its_agent<H: Host>(story: &mut Story<'_, H>, lab: &Lab) {
    let version: protocol::id::AgentVersion = "1.5.0".parse().unwrap();
    let content = lab.program(REAL, "0.01", version.as_str(), "");
    let program = Program {
        version: version.clone(),
        sha256: Sha256Hex::of(content.as_bytes()),
        size: content.len() as u64,
        url: lab.serves("program", content),
    };
    let sha256 = program.sha256;
    story.refuses(Task::CommitProgram);
    story.refuses(Task::SwapPrograms(sha256));
    story.does(Task::FetchProgram(Box::new(program)));
    story.refuses(Task::CheckProgram("1.6.0".parse().unwrap()));
    story.does(Task::CheckProgram(version.clone()));
    story.does(Task::KeepProgram);
    story.does(Task::ArmRollback {
        version,
        after_ms: 900_000,
    });
    story.does(Task::SwapPrograms(sha256));
    story.does(Task::SwapPrograms(sha256));
    story.does(Task::CommitProgram);
}

fn joins_another<H: Host>(story: &mut Story<'_, H>, lab: &Lab, keys: &KeyHandle) {
    story.host.other_serves(true);
    let params = Box::new(ServerRejoinParams {
        server_url: lab.portal.agents_url.to_string(),
        token: to(keys, "a shared one"),
    });
    story.does(Task::StopK3s(StopReason::Rejoin(params.clone())));
    let clear = Task::ClearDatastore(params);
    let join = "etc/rancher/k3s/config.yaml.d/60-pbx-join.yaml";
    story.breaks_off(&clear, 0, join, "not started");
    let aside = "var/lib/rancher/k3s/server/db-before-OPERATION";
    story.breaks_off(&clear, 1, aside, "not started");
    story.does(clear.clone());
    // For another operation there is nothing left, and nothing that it has set aside.
    let again = story.recorded(clear);
    assert_eq!(shown(&story.host.evidence(&again)), "unclear");
}

fn rotates_its_keys<H: Host>(story: &mut Story<'_, H>, keys: &KeyHandle) {
    let mut rotate = |old: &KeyHandle| {
        let next = Task::MakeKeys(KeySlot::Next { old: old.signing });
        let TaskOutput::Keys { handle, proof } = story.does(next) else {
            panic!("it makes keys");
        };
        assert!(proof.is_some());
        let taken = Vec::new();
        story.does(Task::PromoteKeys { new: handle, taken });
        handle
    };
    let second = rotate(keys);
    rotate(&second);
    // The answer to the enrollment is sealed to the first ones, and nothing to the second.
    story.does(Task::WriteK3sConfig);
    story.refuses(Task::MakeKeys(KeySlot::Next {
        old: second.signing,
    }));
}

// rule OPS-4
#[test]
fn whatever_is_asked_of_a_node_comes_to_the_same_on_a_simulated_one() {
    let lab = Lab::new();
    lab.write_program(PROGRAM, &lab.program(REAL, "0.01", "1.4.0", ""));
    lab.install_machine();
    let folder = StateDir::open(&Root::new(lab.path(""))).unwrap();
    let real = story(&mut OfLab::new(&lab, &folder), &lab);
    let simulated = story(&mut Simulated::new(), &lab);
    let both = real.iter().zip(&simulated);
    let other: Vec<_> = both.filter(|(real, simulated)| real != simulated).collect();
    assert!(
        other.is_empty(),
        "the real one, and the simulated one: {other:#?}"
    );
    assert_eq!(real.len(), simulated.len());
    let played: BTreeSet<&str> = real.iter().map(|(task, _)| *task).collect();
    let missing = TASKS.iter().filter(|task| !played.contains(**task));
    assert_eq!(missing.collect::<Vec<_>>(), [] as [&&str; 0]);
}
