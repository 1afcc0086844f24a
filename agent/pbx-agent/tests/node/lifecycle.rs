//! Runs a node's lifecycle from enrollment to uninstallation, with a crash at every crash point or
//! a disk failure at every step, including during recovery. The node must be consistent after each
//! fault and reach the same final state.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, SystemTime};

use mock_portal::kubernetes::VERSION;
use protocol::id::OperationId;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::fault_injection::{FaultInjector, FaultKind, run_lifecycles, seeds};
use crate::lab::{CANARY, Lab, NODE};
use crate::machine::{FIRST_ENTRY, IMAGES, KEY_ID};

const AGENT_PATH: &str = "var/lib/pbx-agent/bin/pbx-agent";
const PREVIOUS_PATH: &str = "var/lib/pbx-agent/bin/pbx-agent.prev";
/// A hundredth of real time: the agent syncs three times per second.
const TIME_SCALE: &str = "0.01";
const REAL_BINARY: &str = env!("CARGO_BIN_EXE_pbx-agent");
const SIGKILL: i32 = 9;
/// The file that represents the rollback timer on a node without systemd.
const ROLLBACK_TIMER: &str = "run/pbx-agent/units/pbx-agent-rollback.timer";
/// The timer's delay. It is far longer than a successful update takes, even on a busy machine.
const ROLLBACK_AFTER: Duration = Duration::from_secs(60);
/// The agent's working directory.
const WORKING_DIR: &str = "elsewhere";
/// More starts than this indicate a crash loop.
const STARTS_MAX: usize = 1_000;

/// Emulates systemd for an agent: restarts it whenever it exits, and fires its rollback timer.
pub(crate) struct Node {
    pub(crate) lab: Lab,
    faults: Option<FaultInjector>,
    agent: Option<Child>,
    /// The current activation of the rollback timer, and when it was first seen.
    timer: Option<(String, Instant)>,
    starts: usize,
}

impl Node {
    pub(crate) fn new(lab: Lab) -> Self {
        fs::create_dir(lab.path(WORKING_DIR)).unwrap();
        lab.write_executable(
            AGENT_PATH,
            &lab.agent_script(REAL_BINARY, TIME_SCALE, "1.4.0", ""),
        );
        lab.install_machine();
        // The image's first-start manifest.
        let first = "var/lib/rancher/k3s/server/manifests/pbx-cert-manager.yaml";
        lab.write(first, "{}");
        Self {
            lab,
            faults: None,
            agent: None,
            timer: None,
            starts: 0,
        }
    }

    /// An agent command with fault injection enabled, if the node has it.
    fn command(&self, binary: &str, args: &[&str]) -> Command {
        let log = self.lab.path("agent.log");
        let log = fs::File::options().create(true).append(true).open(log);
        let mut command = Command::new(self.lab.path(binary));
        command.arg("--root").arg(self.lab.path("")).args(args);
        // The agent must leave its working directory empty.
        command.current_dir(self.lab.path(WORKING_DIR));
        if let Some(faults) = &self.faults {
            faults.apply_to(&mut command);
        }
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.unwrap());
        command
    }

    /// Keeps the agent running until `condition` is true.
    pub(crate) fn until(&mut self, description: &str, condition: impl Fn(&Lab) -> bool) {
        while !condition(&self.lab) {
            if self.lab.is_reboot_requested() {
                self.reboot();
            }
            self.poll_rollback_timer();
            let exit_status = self.agent.as_mut().map(|agent| agent.try_wait().unwrap());
            match exit_status {
                Some(None) => self.lab.poll_delay(),
                Some(Some(status)) => {
                    self.agent = None;
                    self.assert_consistent(status);
                }
                None => {
                    self.starts += 1;
                    let log = || self.lab.read("agent.log");
                    assert!(
                        self.starts < STARTS_MAX,
                        "{description}: too many restarts; log:\n{}",
                        log()
                    );
                    self.agent = Some(self.command(AGENT_PATH, &["run"]).spawn().unwrap());
                }
            }
        }
    }

    /// Fires the rollback timer when it is due. This ends a stuck update, such as a swap that keeps
    /// failing.
    fn poll_rollback_timer(&mut self) {
        let run = fs::read_to_string(self.lab.path(ROLLBACK_TIMER)).ok();
        self.timer = match (self.timer.take(), run) {
            (Some((before, since)), Some(run)) if before == run => Some((run, since)),
            (_, run) => run.map(|run| (run, Instant::now())),
        };
        if let Some((_, since)) = &self.timer
            && since.elapsed() > ROLLBACK_AFTER
        {
            self.timer = None;
            self.stop();
            self.run_until_success(PREVIOUS_PATH, &["rollback"]);
        }
    }

    /// Repeats a command until it succeeds.
    fn run_until_success(&self, binary: &str, args: &[&str]) {
        while !self.command(binary, args).status().unwrap().success() {}
    }

    /// Kills the agent and reboots the node.
    fn reboot(&mut self) {
        self.stop();
        self.lab.boot();
    }

    /// Keeps the agent running for this many polling intervals.
    pub(crate) fn run_for(&mut self, intervals: usize) {
        let remaining = std::cell::Cell::new(intervals + 1);
        self.until("some time", |_| {
            remaining.set(remaining.get() - 1);
            remaining.get() == 0
        });
    }

    /// Suspends the agent with SIGSTOP.
    pub(crate) fn pause(&self) {
        if let Some(agent) = &self.agent {
            kill_process(Pid::from_child(agent), Signal::STOP).unwrap();
        }
    }

    /// Waits for the agent to exit, without restarting it.
    fn wait_for_exit(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            self.assert_consistent(agent.wait().unwrap());
        }
    }

    pub(crate) fn stop(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            agent.kill().unwrap();
            agent.wait().unwrap();
        }
    }

    /// Asserts the conditions that must hold after an exit at any point.
    fn assert_consistent(&self, status: ExitStatus) {
        let lab = &self.lab;
        let faults = self.faults.as_ref();
        let point = || {
            faults
                .and_then(FaultInjector::visited_last)
                .unwrap_or_default()
        };
        // The agent exits voluntarily only to restart as a new binary.
        let is_killed = status.signal() == Some(SIGKILL);
        let is_expected = status.success() || is_killed && self.injects(FaultKind::Crash);
        assert!(
            is_expected,
            "{status} after {}:\n{}",
            point(),
            lab.read("agent.log")
        );
        // The binary is executable by its owner and not writable by others.
        assert_eq!(lab.mode(AGENT_PATH) & 0o722, 0o700, "after {}", point());
        assert_eq!(lab.mode("var/lib/pbx-agent"), 0o700, "after {}", point());
        for file in fs::read_dir(lab.path("var/lib/pbx-agent")).unwrap() {
            let file = file.unwrap();
            let mode = file.metadata().unwrap().permissions().mode() & 0o077;
            let is_private = mode == 0 || file.path().ends_with("bin");
            assert!(is_private, "{file:?} is open to others after {}", point());
        }
        let working_dir = fs::read_dir(lab.path(WORKING_DIR)).unwrap();
        assert_eq!(working_dir.count(), 0, "after {}", point());
        let with_secrets = lab.files_with(CANARY);
        assert!(
            with_secrets.is_empty(),
            "{with_secrets:?} after {}",
            point()
        );
        let output = self
            .command(AGENT_PATH, &["status"])
            .stdout(Stdio::piped())
            .output()
            .unwrap();
        assert!(output.status.success(), "no status after {}", point());
        assert!(!String::from_utf8(output.stdout).unwrap().contains(CANARY));
    }

    fn injects(&self, kind: FaultKind) -> bool {
        self.faults.as_ref().is_some_and(|it| it.kind == kind)
    }

    /// Runs an operation until it succeeds. Reposts it after a disk failure, or if the agent
    /// rightly gave up because it crashed during a destructive step or too often (OPS-4).
    fn operate(&mut self, kind: &str, params: &Value) -> Value {
        loop {
            let view = self.run_operation(kind, params);
            assert_eq!(view["different_repeats"], 0, "{kind}: {view}");
            if view["state"] == "succeeded" {
                return view;
            }
            // An attempt that was abandoned after its last effect has already succeeded.
            if view.to_string().contains("is already running") {
                return view;
            }
            // An upgrade that was abandoned after its first effect leaves the image running for one
            // boot.
            let is_given_up = ["unclear", "resume_limit"]
                .iter()
                .any(|it| view["reason"] == *it)
                || view.to_string().contains("runs for this boot only");
            assert!(
                is_given_up || self.injects(FaultKind::DiskFailure),
                "{kind}: {view}"
            );
            // A reboot rolls back an uncommitted image.
            self.reboot();
        }
    }

    fn run_operation(&mut self, kind: &str, params: &Value) -> Value {
        let id = self.lab.post(kind, params);
        self.wait_for_operation(&id)
    }

    pub(crate) fn wait_for_operation(&mut self, id: &OperationId) -> Value {
        let view = |lab: &Lab| lab.portal.control().operation(id).unwrap();
        self.until("the end of an operation", |lab| {
            view(lab).ended_at.is_some()
        });
        serde_json::to_value(view(&self.lab)).unwrap()
    }

    fn version_at_portal(lab: &Lab) -> Value {
        lab.portal_record()["agent_version"].clone()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Collects the names of all crash points in the source code.
fn collect_crash_points(dir: &Path, points: &mut BTreeSet<String>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        // The check-in agent's own lifecycle test covers the first. A single server is never
        // fenced, so the fence's unit tests cover the second.
        if path.ends_with("checkin") || path.ends_with("datastore/fence.rs") {
            continue;
        }
        if path.is_dir() {
            collect_crash_points(&path, points);
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let named = text.split("crash_point!(\"").skip(1);
        points.extend(named.map(|rest| rest.split('"').next().unwrap().to_owned()));
    }
}

// rules ENR-11, FILE-4, FILE-5, FILE-8, FILE-10, FILE-12, OPS-2, OPS-8, UPD-1, UPD-2, UPD-3, RM-1
// Cleanup removed the rolled-back binary: https://github.com/elastic/elastic-agent/issues/14699
// A half-written marker prevented startup: https://github.com/elastic/elastic-agent/issues/14194
// Cleanup could remove every binary: https://github.com/elastic/elastic-agent/issues/4283
// A truncated download was trusted: https://github.com/elastic/elastic-agent/issues/693
// A key was deleted before its replacement existed: https://github.com/fleetdm/fleet/issues/47650
// A lock path depended on the working directory: https://github.com/rancher/system-agent
// A stale lock file blocked updates: https://github.com/balena-os/balena-supervisor/issues/1758
// A power cut damaged a boot file: https://github.com/balena-os/meta-balena/issues/1983
// An unknown boot entry prevented startup: https://github.com/coreos/zincati/issues/859
#[test]
fn lifecycle_survives_crash_at_every_point() {
    let mut points = BTreeSet::new();
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    collect_crash_points(&crates.join("agent-node/src"), &mut points);
    collect_crash_points(&crates.join("agent-drive/src"), &mut points);
    // With a seed, a power cut may restart k3s instead of the agent, so some points are skipped.
    for visited in run_lifecycles(|seed| run_lifecycle(FaultKind::Crash, seed))
        .into_iter()
        .filter(|_| seeds() == [None])
    {
        let visited = visited.iter().map(|it| it.split(' ').next().unwrap());
        let visited: BTreeSet<&str> = visited.collect();
        let missed = points.iter().filter(|it| !visited.contains(it.as_str()));
        let missed: Vec<&String> = missed.collect();
        assert!(missed.is_empty(), "crash points never reached: {missed:?}");
    }
}

// rules FAIL-7, FILE-12
#[test]
fn lifecycle_survives_disk_failure_at_every_step() {
    for visited in run_lifecycles(|seed| run_lifecycle(FaultKind::DiskFailure, seed)) {
        for file in ["identity.json", "state.json", "bootstrap.json", "pbx-agent"] {
            for step in ["make", "write", "sync", "rename"] {
                let point = format!("{step} {file}");
                assert!(visited.contains(&point), "{point} in {visited:?}");
            }
        }
    }
}

// rules OP-5, OP-6, OP-10
// An old timer ended the next update: https://github.com/coreos/bugs/issues/2334
#[test]
fn unhealthy_image_is_rolled_back() {
    let mut node = converged_node();
    let bucket = json!({
        "endpoint": node.lab.bucket, "region": "fsn1", "bucket": "b", "folder": "f",
        "access_key": "another", "secret_key": "key",
    });
    let rejected = node.run_operation("s3.verify", &bucket);
    assert!(
        rejected["events"]
            .to_string()
            .contains("InvalidAccessKeyId"),
        "{rejected}"
    );

    // The kubelet will report a version that does not match this image.
    let entry = node.lab.release_image("2026.11.50", "v1.36.4+k3s1");
    let upgrade = node
        .lab
        .post("cluster.upgrade", &json!({"release": "2026.11.50"}));
    node.until("the new image", |lab| lab.running_entry() == entry);
    let reports = node.lab.portal_record()["reports"].as_u64();
    node.until("several health checks", |lab| {
        lab.portal_record()["reports"].as_u64() > reports.map(|it| it + 3)
    });
    node.run_until_success(AGENT_PATH, &["return"]);
    let returned = node.wait_for_operation(&upgrade);
    assert_eq!(
        (&returned["state"], &returned["reason"]),
        (&json!("failed"), &json!("returned")),
        "{returned}"
    );
    assert_eq!(node.lab.running_entry(), FIRST_ENTRY);
    node.until("the failed image is removed", |lab| {
        lab.images() == [FIRST_ENTRY]
    });
    // A second call finds no image on trial and removes its timer.
    node.run_until_success(AGENT_PATH, &["return"]);
    assert!(!node.lab.is_reboot_requested());
    assert!(
        !node
            .lab
            .path("etc/systemd/system/pbx-upgrade-return.timer")
            .exists()
    );
}

#[test]
fn idle_sync_writes_nothing_to_disk() {
    let mut node = converged_node();
    let mut after = |count| {
        let target = reports(&node.lab).map(|it| it + count);
        node.until("more reports", |lab| reports(lab) >= target);
        modification_times(&node.lab)
    };
    // Wait a few syncs for the document's own writes to finish.
    let before = after(3);
    assert_eq!(after(5), before);
}

/// A node that has applied its document, without fault injection.
fn converged_node() -> Node {
    let mut node = Node::new(Lab::new());
    node.until("the first sync", |lab| {
        !lab.portal_record()["last_report"].is_null()
    });
    node.lab.set_document("2026.11.1", "1.4.0");
    node.until("the document", is_applied);
    node.lab
        .prepare_snapshot(&node.lab.read("etc/rancher/k3s/config.yaml"));
    node
}

/// Whether the document and its add-on are applied.
fn is_applied(lab: &Lab) -> bool {
    let report = &lab.portal_record()["last_report"];
    report["document"]["result"] == "applied" && report["addons"][0]["state"] == "applied"
}

/// The number of sync reports that the portal has received.
pub(crate) fn reports(lab: &Lab) -> Option<u64> {
    lab.portal_record()["reports"].as_u64()
}

/// The modification time of each persistent file. Excludes `/run`.
fn modification_times(lab: &Lab) -> BTreeMap<PathBuf, SystemTime> {
    let mut times = BTreeMap::new();
    for part in ["etc", "var", "efi", "sys"] {
        let mut dirs = vec![lab.path(part)];
        while let Some(dir) = dirs.pop() {
            for file in fs::read_dir(dir).unwrap() {
                let file = file.unwrap();
                if file.file_type().unwrap().is_dir() {
                    dirs.push(file.path());
                } else {
                    let modified = file.metadata().unwrap().modified().unwrap();
                    times.insert(file.path(), modified);
                }
            }
        }
    }
    times
}

/// Runs a node from enrollment to uninstallation. Returns the points visited and the number of
/// agent starts.
fn run_lifecycle(kind: FaultKind, seed: Option<u64>) -> (BTreeSet<String>, usize) {
    let mut node = Node::new(Lab::new());
    let visit_dir = node.lab.path("marks");
    node.faults = Some(FaultInjector::new(kind, seed, visit_dir));
    node.until("the first sync", |lab| {
        !lab.portal_record()["last_report"].is_null()
    });

    node.lab.set_document("2026.11.1", "1.4.0");
    node.until("the document", is_applied);
    let drop_in = node
        .lab
        .read("etc/rancher/k3s/config.yaml.d/50-pbx-snapshots.yaml");
    assert!(drop_in.contains("etcd-snapshot-retention: 14"), "{drop_in}");

    let key = node.lab.portal_record()["keys"][0]["id"].clone();
    node.operate("agent.rotate_key", &json!({}));
    let detail = node.lab.portal_record();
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

    // The agent abandons an update after more than ten crashes or three failed swaps. The next
    // version gets further.
    let good = (0..).find_map(|number| {
        let version = format!("1.5.{number}");
        node.lab.release(
            REAL_BINARY,
            TIME_SCALE,
            &format!("2026.12.{number}"),
            &version,
            "",
        );
        let is_given_up = |lab: &Lab| {
            let document = &lab.portal_record()["last_report"]["document"];
            let message = document["message"].to_string();
            ["does not run", "was rolled back"]
                .iter()
                .any(|reason| message.contains(&format!("{version}: it {reason}")))
        };
        let is_running = |lab: &Lab| Node::version_at_portal(lab) == *version;
        node.until("the update", |lab| is_running(lab) || is_given_up(lab));
        is_running(&node.lab).then(|| (format!("2026.12.{number}"), version))
    });
    let (release, version) = good.unwrap();
    node.until("the update is committed", |lab| {
        lab.status()["update"].is_null()
    });

    let document = node.lab.portal_record()["last_report"]["document"]["seen_generation"].clone();
    node.lab.set_document_with(&release, &version, false);
    node.until("the add-on is gone", |lab| {
        let report = &lab.portal_record()["last_report"];
        report["document"]["seen_generation"] != document
            && report["addons"][0]["state"] == "removed"
    });

    // This binary prints its version but fails to run.
    node.lab.release(
        REAL_BINARY,
        TIME_SCALE,
        "2026.12.100",
        "1.6.0",
        "[ \"$3\" = run ] && exit 1\n",
    );
    let is_swapped = |lab: &Lab| lab.read(AGENT_PATH).contains("1.6.0");
    node.until("the bad update", is_swapped);
    // Killing the agent here could skip the last crash point of the swap.
    node.wait_for_exit();
    let bad = node.command(AGENT_PATH, &["run"]).status().unwrap();
    assert_eq!(bad.code(), Some(1), "the defective binary must fail");
    node.run_until_success(PREVIOUS_PATH, &["rollback"]);
    node.until("the rollback", |lab| {
        lab.portal_record()["last_report"]["update"]["rolled_back_from"] == "1.6.0"
    });
    assert_eq!(Node::version_at_portal(&node.lab), version);
    let update_status = node.lab.status()["update"].to_string();
    assert!(
        update_status.contains("1.6.0 was rolled back"),
        "{update_status}"
    );

    node.stop();
    // The binary is removed last, so its absence means that uninstallation is complete.
    while node.lab.path(AGENT_PATH).exists()
        && !node
            .command(AGENT_PATH, &["uninstall", "--yes"])
            .status()
            .unwrap()
            .success()
    {}
    assert!(!node.lab.path("var/lib/pbx-agent").exists());
    assert!(!node.lab.path("etc/pbx-agent").exists());

    let faults = node.faults.as_ref();
    (faults.unwrap().visited(), node.starts)
}

/// A reset that fails halfway is undone, wherever the agent crashes or its disk fails.
fn fail_to_restore(node: &mut Node, params: &Value) {
    let files =
        ["db/etcd/data", "cred/passwd"].map(|it| format!("var/lib/rancher/k3s/server/{it}"));
    files.iter().for_each(|it| node.lab.write(it, "previous"));
    node.lab.write("broken", "");
    loop {
        let view = node.run_operation("cluster.restore", params);
        assert_eq!(view["state"], "failed", "{view}");
        node.until("the end of the undo", |lab| {
            !lab.path("var/lib/pbx-agent/checkpoint.json").exists()
        });
        assert_eq!(
            files.each_ref().map(|it| node.lab.read(it)),
            ["previous"; 2],
            "{view}"
        );
        assert!(
            node.lab.path("run/pbx-agent/units/k3s.service").exists(),
            "{view}"
        );
        if view
            .to_string()
            .contains("k3s has its previous data again; it is running")
        {
            break;
        }
    }
    fs::remove_file(node.lab.path("broken")).unwrap();
}

/// Runs a snapshot, a restore, an image upgrade and a rejoin.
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
    let verified = node.operate("s3.verify", &bucket);
    assert!(
        verified["result"]["objects_seen"].as_u64() > Some(0),
        "{verified}"
    );

    let restore = json!({"snapshot": snapshot, "source": "s3"});
    fail_to_restore(node, &restore);
    node.operate("cluster.restore", &restore);

    // A foreign boot entry must be preserved, and the running entry's file must never be rewritten.
    node.lab.write(&format!("{IMAGES}/debian.efi"), "another's");
    let first = node.lab.path(&format!("{IMAGES}/{FIRST_ENTRY}"));
    let first_inode = fs::metadata(&first).unwrap().ino();
    let entry = node.lab.release_image("2026.11.50", VERSION);
    node.operate("cluster.upgrade", &json!({"release": "2026.11.50"}));
    let images = ["debian.efi", FIRST_ENTRY, &entry].map(str::to_owned);
    assert_eq!(
        (node.lab.running_entry(), node.lab.images()),
        (entry.clone(), images.into())
    );
    assert_eq!(fs::metadata(&first).unwrap().ino(), first_inode);
    // Fire a leftover timer, as a disk failure could leave one.
    node.run_until_success(AGENT_PATH, &["return"]);
    assert!(
        !node.lab.is_reboot_requested(),
        "the new image was committed"
    );
    node.reboot();
    assert_eq!(
        node.lab.running_entry(),
        entry,
        "the new image is the default"
    );

    let server = node.lab.serve_other_server();
    node.operate(
        "server.rejoin",
        &json!({"server_url": server, "token": crate::supervisor::JOIN_TOKEN}),
    );
    let data = node.lab.path("var/lib/rancher/k3s/server/db");
    assert!(!data.exists(), "k3s would continue with its old cluster");
}
