//! One node's life, from its enrollment to the removal of its agent, in which the agent dies once at each point at which it can,
//! or its disk fails once at each step: also in what comes after another time. Whatever is left each time must be sound, and the
//! life must come to the same.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, SystemTime};

use protocol::id::OperationId;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::kubernetes::VERSION;
use crate::lab::{CANARY, Lab, NODE};
use crate::machine::{FIRST_ENTRY, IMAGES, KEY_ID};
use crate::trouble::{Trouble, Troubles, lives, seeds};

const PROGRAM: &str = "var/lib/pbx-agent/bin/pbx-agent";
const PREVIOUS: &str = "var/lib/pbx-agent/bin/pbx-agent.prev";
/// A hundredth of a node's: it syncs three times a second.
const TEMPO: &str = "0.01";
const REAL: &str = env!("CARGO_BIN_EXE_pbx-agent");
const SIGKILL: i32 = 9;
/// The timer of an update, as a node without systemd notes it.
const ROLLBACK_TIMER: &str = "run/pbx-agent/units/pbx-agent-rollback.timer";
/// When that fires: long after any update that goes well, however busy the machine is.
const ROLLBACK_AFTER: Duration = Duration::from_secs(60);
/// Where its agent is started.
const ELSEWHERE: &str = "elsewhere";
/// More starts than this are no recovery.
const STARTS_MAX: usize = 1_000;

/// Plays systemd for a node's agent: starts it again whenever it has ended, and its rollback timer where a test says so.
pub(crate) struct Node {
    pub(crate) lab: Lab,
    troubles: Option<Troubles>,
    agent: Option<Child>,
    /// The run of the rollback timer that is under way, and since when.
    timer: Option<(String, Instant)>,
    starts: usize,
}

impl Node {
    pub(crate) fn new(lab: Lab) -> Self {
        fs::create_dir(lab.path(ELSEWHERE)).unwrap();
        lab.write_program(PROGRAM, &lab.program(REAL, TEMPO, "1.4.0", ""));
        lab.install_machine();
        // Of the image, for the first start.
        let first = "var/lib/rancher/k3s/server/manifests/pbx-cert-manager.yaml";
        lab.write(first, "{}");
        Self {
            lab,
            troubles: None,
            agent: None,
            timer: None,
            starts: 0,
        }
    }

    /// A program of the node's agent, with trouble at each point where there was none yet.
    fn command(&self, program: &str, words: &[&str]) -> Command {
        let log = self.lab.path("agent.log");
        let log = fs::File::options().create(true).append(true).open(log);
        let mut command = Command::new(self.lab.path(program));
        command.arg("--root").arg(self.lab.path("")).args(words);
        // It is nobody's, and stays empty.
        command.current_dir(self.lab.path(ELSEWHERE));
        if let Some(troubles) = &self.troubles {
            troubles.befall(&mut command);
        }
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.unwrap());
        command
    }

    /// Keeps the agent running until something holds.
    pub(crate) fn until(&mut self, what: &str, holds: impl Fn(&Lab) -> bool) {
        while !holds(&self.lab) {
            if self.lab.goes_down() {
                self.power_goes();
            }
            self.play_timer();
            let ended = self.agent.as_mut().map(|agent| agent.try_wait().unwrap());
            match ended {
                Some(None) => self.lab.rest(),
                Some(Some(status)) => {
                    self.agent = None;
                    self.is_sound(status);
                }
                None => {
                    self.starts += 1;
                    let log = || self.lab.read("agent.log");
                    assert!(
                        self.starts < STARTS_MAX,
                        "{what}: never; it says\n{}",
                        log()
                    );
                    self.agent = Some(self.command(PROGRAM, &["run"]).spawn().unwrap());
                }
            }
        }
    }

    /// Ends an update that neither goes well nor badly, as a swap that fails again and again.
    fn play_timer(&mut self) {
        let run = fs::read_to_string(self.lab.path(ROLLBACK_TIMER)).ok();
        self.timer = match (self.timer.take(), run) {
            (Some((before, since)), Some(run)) if before == run => Some((run, since)),
            (_, run) => run.map(|run| (run, Instant::now())),
        };
        if (self.timer.as_ref()).is_some_and(|(_, since)| since.elapsed() > ROLLBACK_AFTER) {
            self.timer = None;
            self.stop();
            self.call(PREVIOUS, &["rollback"]);
        }
    }

    /// Calls a command until it is done.
    fn call(&self, program: &str, words: &[&str]) {
        while !self.command(program, words).status().unwrap().success() {}
    }

    /// And comes back.
    fn power_goes(&mut self) {
        self.stop();
        self.lab.boot();
    }

    /// Keeps it running for so many rests.
    pub(crate) fn run_for(&mut self, rests: usize) {
        let left = std::cell::Cell::new(rests + 1);
        self.until("some time", |_| {
            left.set(left.get() - 1);
            left.get() == 0
        });
    }

    /// It does nothing more, and does not know it.
    pub(crate) fn pause(&self) {
        if let Some(agent) = &self.agent {
            kill_process(Pid::from_child(agent), Signal::STOP).unwrap();
        }
    }

    /// Waits for its end, which it has come to by itself, and does not start it again.
    fn ends(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            self.is_sound(agent.wait().unwrap());
        }
    }

    pub(crate) fn stop(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            agent.kill().unwrap();
            agent.wait().unwrap();
        }
    }

    /// What must be so wherever it died.
    fn is_sound(&self, status: ExitStatus) {
        let lab = &self.lab;
        let troubles = self.troubles.as_ref();
        let point = || {
            troubles
                .and_then(Troubles::visited_last)
                .unwrap_or_default()
        };
        // By itself it ends only to be started as another program.
        let is_killed = status.signal() == Some(SIGKILL);
        let is_well = status.success() || is_killed && self.meets(Trouble::Dies);
        assert!(
            is_well,
            "{status} after {}:\n{}",
            point(),
            lab.read("agent.log")
        );
        // Its owner can start it, and nobody else can change it.
        assert_eq!(lab.mode(PROGRAM) & 0o722, 0o700, "after {}", point());
        assert_eq!(lab.mode("var/lib/pbx-agent"), 0o700, "after {}", point());
        for file in fs::read_dir(lab.path("var/lib/pbx-agent")).unwrap() {
            let file = file.unwrap();
            let mode = file.metadata().unwrap().permissions().mode() & 0o077;
            let is_closed = mode == 0 || file.path().ends_with("bin");
            assert!(is_closed, "{file:?} is open to others after {}", point());
        }
        let elsewhere = fs::read_dir(lab.path(ELSEWHERE)).unwrap();
        assert_eq!(elsewhere.count(), 0, "after {}", point());
        let with_secrets = lab.files_with(CANARY);
        assert!(
            with_secrets.is_empty(),
            "{with_secrets:?} after {}",
            point()
        );
        let told = self
            .command(PROGRAM, &["status"])
            .stdout(Stdio::piped())
            .output()
            .unwrap();
        assert!(told.status.success(), "no status after {}", point());
        assert!(!String::from_utf8(told.stdout).unwrap().contains(CANARY));
    }

    fn meets(&self, trouble: Trouble) -> bool {
        self.troubles.as_ref().is_some_and(|it| it.kind == trouble)
    }

    /// Hands out an operation, and waits for its result. One that a disk has failed is handed out anew; so is one that was given up
    /// for good reason: its agent has died in the middle of what destroys, or too often (OPS-4).
    fn operate(&mut self, kind: &str, params: &Value) -> Value {
        loop {
            let view = self.operated(kind, params);
            assert_eq!(view["different_repeats"], 0, "{kind}: {view}");
            if view["state"] == "succeeded" {
                return view;
            }
            // One that was given up behind its last effect has had it.
            if view.to_string().contains("is already running") {
                return view;
            }
            // What it had given up behind its first effect runs for one boot.
            let is_given_up = ["unclear", "resume_limit"]
                .iter()
                .any(|it| view["reason"] == *it)
                || view.to_string().contains("runs for this boot only");
            assert!(
                is_given_up || self.meets(Trouble::DiskFails),
                "{kind}: {view}"
            );
            // An image that was not kept is gone back from.
            self.power_goes();
        }
    }

    fn operated(&mut self, kind: &str, params: &Value) -> Value {
        let id = self.lab.post(kind, params);
        self.ended(&id)
    }

    pub(crate) fn ended(&mut self, id: &OperationId) -> Value {
        let view = |lab: &Lab| lab.portal.control().operation(id).unwrap();
        self.until("the end of an operation", |lab| {
            view(lab).ended_at.is_some()
        });
        serde_json::to_value(view(&self.lab)).unwrap()
    }

    fn version_at_portal(lab: &Lab) -> Value {
        lab.at_portal()["agent_version"].clone()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop();
    }
}

/// All points that stand in the code.
fn points_in(folder: &Path, points: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        // Another agent's, whose own life comes to them.
        if path.ends_with("checkin") {
            continue;
        }
        if path.is_dir() {
            points_in(&path, points);
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let named = text.split("crash_point!(\"").skip(1);
        points.extend(named.map(|behind| behind.split('"').next().unwrap().to_owned()));
    }
}

// rules ENR-11, FILE-4, FILE-5, FILE-8, FILE-10, FILE-12, OPS-2, OPS-8, UPD-1, UPD-2, UPD-3, RM-1
// case T1, T2, T5, T7, T10, T19, T36, T37, T43
#[test]
fn a_node_lives_through_the_death_of_its_agent_at_every_point() {
    let mut points = BTreeSet::new();
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    points_in(&crates.join("node/src"), &mut points);
    points_in(&crates.join("drive/src"), &mut points);
    // With a seed it may be the power that restarts k3s, and not the agent.
    for visited in lives(|seed| life(Trouble::Dies, seed))
        .into_iter()
        .filter(|_| seeds() == [None])
    {
        let visited = visited.iter().map(|it| it.split(' ').next().unwrap());
        let visited: BTreeSet<&str> = visited.collect();
        let missed = points.iter().filter(|it| !visited.contains(it.as_str()));
        let missed: Vec<&String> = missed.collect();
        assert!(missed.is_empty(), "no life comes to {missed:?}");
    }
}

// rules FAIL-7, FILE-12
#[test]
fn a_node_lives_through_a_failure_of_its_disk_at_every_step() {
    for visited in lives(|seed| life(Trouble::DiskFails, seed)) {
        for file in ["identity.json", "state.json", "bootstrap.json", "pbx-agent"] {
            for step in ["make", "write", "sync", "rename"] {
                let point = format!("{step} {file}");
                assert!(visited.contains(&point), "{point} in {visited:?}");
            }
        }
    }
}

// rules OP-5, OP-6, OP-10
// case T44
#[test]
fn an_image_that_does_not_do_well_is_gone_back_from() {
    let mut node = at_rest();
    let bucket = json!({
        "endpoint": node.lab.bucket, "region": "fsn1", "bucket": "b", "folder": "f",
        "access_key": "another", "secret_key": "key",
    });
    let refused = node.operated("s3.verify", &bucket);
    assert!(
        refused["events"].to_string().contains("InvalidAccessKeyId"),
        "{refused}"
    );

    // The kubelet will say that it is not of this image.
    let entry = node.lab.release_image("2026.11.50", "v1.36.4+k3s1");
    let upgrade = node
        .lab
        .post("cluster.upgrade", &json!({"release": "2026.11.50"}));
    node.until("the new image", |lab| lab.runs() == entry);
    let reports = node.lab.at_portal()["reports"].as_u64();
    node.until("it is looked at", |lab| {
        lab.at_portal()["reports"].as_u64() > reports.map(|it| it + 3)
    });
    node.call(PROGRAM, &["return"]);
    let returned = node.ended(&upgrade);
    assert_eq!(
        (&returned["state"], &returned["reason"]),
        (&json!("failed"), &json!("returned")),
        "{returned}"
    );
    assert_eq!(node.lab.runs(), FIRST_ENTRY);
    node.until("the failed image is removed", |lab| {
        lab.images() == [FIRST_ENTRY]
    });
    // Another time it finds nothing on trial, and takes itself away.
    node.call(PROGRAM, &["return"]);
    assert!(!node.lab.goes_down());
    assert!(
        !node
            .lab
            .path("etc/systemd/system/pbx-upgrade-return.timer")
            .exists()
    );
}

#[test]
fn a_sync_with_nothing_to_do_writes_nothing_to_the_disk() {
    let mut node = at_rest();
    let mut after = |count| {
        let wanted = reports(&node.lab).map(|it| it + count);
        node.until("more reports", |lab| reports(lab) >= wanted);
        written(&node.lab)
    };
    // What the document brought about is over with the next of them.
    let before = after(3);
    assert_eq!(after(5), before);
}

/// A node that has all that its document wants, and no trouble.
fn at_rest() -> Node {
    let mut node = Node::new(Lab::new());
    node.until("the first sync", |lab| {
        !lab.at_portal()["last_report"].is_null()
    });
    node.lab.set_document("2026.11.1", "1.4.0");
    node.until("the document", is_in_force);
    node.lab
        .prepare_snapshot(&node.lab.read("etc/rancher/k3s/config.yaml"));
    node
}

/// Whether the document and its add-on are.
fn is_in_force(lab: &Lab) -> bool {
    let report = &lab.at_portal()["last_report"];
    report["document"]["result"] == "applied" && report["addons"][0]["state"] == "applied"
}

/// How many reports the portal has had of a node.
pub(crate) fn reports(lab: &Lab) -> Option<u64> {
    lab.at_portal()["reports"].as_u64()
}

/// When each file of a node's disk was written. What goes with the power is not on it.
fn written(lab: &Lab) -> BTreeMap<PathBuf, SystemTime> {
    let mut written = BTreeMap::new();
    for part in ["etc", "var", "efi", "sys"] {
        let mut folders = vec![lab.path(part)];
        while let Some(folder) = folders.pop() {
            for file in fs::read_dir(folder).unwrap() {
                let file = file.unwrap();
                match file.file_type().unwrap().is_dir() {
                    true => folders.push(file.path()),
                    false => {
                        let at = file.metadata().unwrap().modified().unwrap();
                        written.insert(file.path(), at);
                    }
                }
            }
        }
    }
    written
}

/// From the enrollment of a node to the removal of its agent: the points that it comes to, and how often that was started.
fn life(trouble: Trouble, seed: Option<u64>) -> (BTreeSet<String>, usize) {
    let mut node = Node::new(Lab::new());
    let marks = node.lab.path("marks");
    node.troubles = Some(Troubles::new(trouble, seed, marks));
    node.until("the first sync", |lab| {
        !lab.at_portal()["last_report"].is_null()
    });

    node.lab.set_document("2026.11.1", "1.4.0");
    node.until("the document", is_in_force);
    let drop_in = node
        .lab
        .read("etc/rancher/k3s/config.yaml.d/50-pbx-snapshots.yaml");
    assert!(drop_in.contains("etcd-snapshot-retention: 14"), "{drop_in}");

    let key = node.lab.at_portal()["keys"][0]["id"].clone();
    node.operate("agent.rotate_key", &json!({}));
    let detail = node.lab.at_portal();
    assert_ne!(detail["keys"][0]["id"], key, "{detail}");
    node.operate("diag.collect", &json!({}));
    let recipient = detail["keys"][0]["sealing_key"].clone();
    node.operate(
        "access.issue",
        &json!({
            "subject": "ada@example.org", "role": "view", "lifetime_seconds": 3600, "recipient_key": recipient,
        }),
    );
    let revoked = node.operate("access.revoke", &json!({"everyone": true}));
    assert_eq!(
        revoked["result"]["deleted"].as_array().unwrap().len(),
        1,
        "{revoked}"
    );

    node.operate("node.drain", &json!({"node": NODE}));
    node.lab.kubernetes.add_silent_node("n-2");
    let forgotten = node.operate("node.forget", &json!({"node": "n-2"}));
    assert_eq!(forgotten["result"]["deleted"], true, "{forgotten}");

    operate_on_the_cluster(&mut node);

    // One that dies more than ten times on the way, or whose swap fails three times, is given up; the next gets further.
    let good = (0..).find_map(|number| {
        let version = format!("1.5.{number}");
        node.lab
            .release(REAL, TEMPO, &format!("2026.12.{number}"), &version, "");
        let is_given_up = |lab: &Lab| {
            let document = &lab.at_portal()["last_report"]["document"];
            let message = document["message"].to_string();
            ["does not run", "was rolled back"]
                .iter()
                .any(|why| message.contains(&format!("{version}: it {why}")))
        };
        let is_there = |lab: &Lab| Node::version_at_portal(lab) == *version;
        node.until("the update", |lab| is_there(lab) || is_given_up(lab));
        is_there(&node.lab).then(|| (format!("2026.12.{number}"), version))
    });
    let (release, version) = good.unwrap();
    node.until("the update is kept", |lab| lab.status()["update"].is_null());

    let document = node.lab.at_portal()["last_report"]["document"]["seen_generation"].clone();
    node.lab.set_document_with(&release, &version, false);
    node.until("the add-on is gone", |lab| {
        let report = &lab.at_portal()["last_report"];
        report["document"]["seen_generation"] != document
            && report["addons"][0]["state"] == "removed"
    });

    // It says its version, and does nothing else.
    node.lab.release(
        REAL,
        TEMPO,
        "2026.12.100",
        "1.6.0",
        "[ \"$3\" = run ] && exit 1\n",
    );
    let is_swapped = |lab: &Lab| lab.read(PROGRAM).contains("1.6.0");
    node.until("the bad update", is_swapped);
    // Killed here, it might not come to the last point of a swap.
    node.ends();
    let bad = node.command(PROGRAM, &["run"]).status().unwrap();
    assert_eq!(bad.code(), Some(1), "it does run");
    node.call(PREVIOUS, &["rollback"]);
    node.until("the way back", |lab| {
        lab.at_portal()["last_report"]["update"]["rolled_back_from"] == "1.6.0"
    });
    assert_eq!(Node::version_at_portal(&node.lab), version);
    let told = node.lab.status()["update"].to_string();
    assert!(told.contains("1.6.0 was put back"), "{told}");

    node.stop();
    // The program goes last; without it nothing is left to be called again.
    while node.lab.path(PROGRAM).exists()
        && !node
            .command(PROGRAM, &["uninstall", "--yes"])
            .status()
            .unwrap()
            .success()
    {}
    assert!(!node.lab.path("var/lib/pbx-agent").exists());
    assert!(!node.lab.path("etc/pbx-agent").exists());

    let troubles = node.troubles.as_ref();
    (troubles.unwrap().visited(), node.starts)
}

/// A snapshot, a restore of it, another image, and the joining of another server.
fn operate_on_the_cluster(node: &mut Node) {
    node.lab
        .prepare_snapshot(&node.lab.read("etc/rancher/k3s/config.yaml"));
    let saved = node.operate("snapshot.save", &json!({"name": "nightly"}));
    let snapshot = &saved["result"]["name"];
    assert_eq!(
        saved["result"]["location"],
        format!("s3://b/f/{}", snapshot.as_str().unwrap())
    );
    let bucket = json!({
        "endpoint": node.lab.bucket, "region": "fsn1", "bucket": "b", "folder": "f",
        "access_key": KEY_ID, "secret_key": format!("{CANARY}-key"),
    });
    let tried = node.operate("s3.verify", &bucket);
    assert!(
        tried["result"]["objects_seen"].as_u64() > Some(0),
        "{tried}"
    );

    let restore = json!({"snapshot": snapshot, "source": "s3"});
    node.operate("cluster.restore", &restore);

    // Somebody else's entry, and the one that runs, whose file is never written again.
    node.lab.write(&format!("{IMAGES}/debian.efi"), "another's");
    let first = node.lab.path(&format!("{IMAGES}/{FIRST_ENTRY}"));
    let file_of_first = fs::metadata(&first).unwrap().ino();
    let entry = node.lab.release_image("2026.11.50", VERSION);
    node.operate("cluster.upgrade", &json!({"release": "2026.11.50"}));
    let images = ["debian.efi", FIRST_ENTRY, &entry].map(str::to_owned);
    assert_eq!(
        (node.lab.runs(), node.lab.images()),
        (entry.clone(), images.into())
    );
    assert_eq!(fs::metadata(&first).unwrap().ino(), file_of_first);
    // A timer that was left, as by a disk that failed, fires.
    node.call(PROGRAM, &["return"]);
    assert!(!node.lab.goes_down(), "the new image was kept");
    node.power_goes();
    assert_eq!(node.lab.runs(), entry, "it is the default now");

    let server = node.lab.portal.agents_url.to_string();
    node.operate(
        "server.rejoin",
        &json!({"server_url": server, "token": "a shared one"}),
    );
    let data = node.lab.path("var/lib/rancher/k3s/server/db");
    assert!(!data.exists(), "k3s would go on with its own cluster");
}
