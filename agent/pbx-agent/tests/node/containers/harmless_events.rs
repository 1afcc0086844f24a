//! Ordinary events on a node, after which the agent must finish its work and report nothing.

use serde_json::{Value, json};

use super::{CONTAINER_BINARY, Node, TIME_SCALE};

struct Event {
    command: &'static [&'static str],
    /// How often the event makes systemd start k3s once more.
    extra_starts: usize,
}

const KILL_K3S_IF_RUNNING: &str =
    "pid=$(systemctl show --value -p MainPID k3s) && { [ $pid = 0 ] || kill -KILL $pid; }";

const EVENTS: [Event; 4] = [
    // https://github.com/kubernetes/kubernetes/issues/100328
    Event {
        command: &["systemctl", "restart", "dbus"],
        extra_starts: 0,
    },
    Event {
        command: &["systemctl", "restart", "systemd-journald"],
        extra_starts: 0,
    },
    Event {
        command: &["systemctl", "daemon-reexec"],
        extra_starts: 0,
    },
    // During the reset of a restore, k3s has no process.
    Event {
        command: &["sh", "-c", KILL_K3S_IF_RUNNING],
        extra_starts: 1,
    },
];

impl Node {
    /// A node that has applied its first document.
    fn settled() -> Self {
        let node = Self::with_k3s_script("always", None);
        node.change_k3s_settings(1);
        node.wait_until_clean("the first document", 1);
        node
    }

    /// Sets a document that needs a restart of k3s. Its generation is the number of the call.
    fn change_k3s_settings(&self, generation: u64) {
        let mut document = self.lab.document("2026.11.1", "1.4.0", false);
        // With an add-on, the agent would first wait for k3s to rescan its manifests.
        document["addons"] = json!([]);
        document["host"]["snapshot_retention"] = json!(20 + generation);
        self.lab.set_desired(document);
    }

    /// The codes of the conditions that raise an alert if they last.
    fn warnings(&self) -> Vec<Value> {
        let status = self.status();
        let conditions = status["conditions"].as_array().unwrap().iter();
        let warnings = conditions.filter(|it| it["severity"] != "info");
        warnings.map(|it| it["code"].clone()).collect()
    }

    fn wait_until_clean(&self, description: &str, generation: u64) {
        self.problems_now();
        let is_clean = || {
            let report = self.report();
            report["document"]["applied_generation"] == generation
                && report["restart_pending"] == false
                && report["k3s"]["unit"] == "active"
                && self.warnings().is_empty()
        };
        let log = || format!("{:#}\n{}", self.status(), self.journal());
        self.lab.until_with_log(description, is_clean, log);
    }

    fn k3s_starts(&self) -> usize {
        self.exec(&["cat", "/starts"]).lines().count()
    }

    /// Runs `begin`, and causes the event while the next start of k3s waits to become ready.
    fn during_start(&self, event: &Event, begin: impl FnOnce()) {
        let before = self.k3s_starts();
        self.exec(&["touch", "/slow"]);
        begin();
        self.wait_until("the start", |node| node.k3s_starts() > before);
        self.exec(event.command);
        self.exec(&["rm", "/slow"]);
    }

    fn begin_held_restore(&self) -> protocol::id::OperationId {
        self.lab
            .prepare_snapshot(&self.exec(&["cat", "/etc/rancher/k3s/config.yaml"]));
        self.exec(&["touch", "/hold"]);
        let params = json!({"snapshot": "snapshot", "source": "s3"});
        let id = self.lab.post("cluster.restore", &params);
        let unit = format!("pbx-restore-{id}.service");
        self.wait_until("the reset", |node| {
            node.exec(&["systemctl", "show", "--value", "-p", "ActiveState", &unit]) == "activating"
        });
        id
    }

    fn assert_restored_once(&self, id: &protocol::id::OperationId) {
        let view = || self.lab.portal.control().operation(id).unwrap();
        self.wait_until("the end of the restore", |_| view().ended_at.is_some());
        let view = json!(view());
        assert_eq!(view["state"], "succeeded", "{view}");
        let log = self.exec(&["cat", &format!("/var/lib/pbx-agent/restore/{id}.log")]);
        assert_eq!(log.matches("has been reset").count(), 1, "{log}");
    }
}

// rules FAIL-9, FAIL-10
#[test]
fn work_is_done_and_nothing_is_reported() {
    for event in &EVENTS {
        let name = event.command.join(" ");
        let node = Node::settled();
        let agent = || node.exec(&["systemctl", "show", "--value", "-p", "MainPID", "pbx-agent"]);
        let first_agent = agent();

        let starts = node.k3s_starts();
        node.exec(event.command);
        node.wait_until_clean(&format!("{name}, while idle"), 1);
        assert_eq!(node.k3s_starts(), starts + event.extra_starts, "{name}");

        let starts = node.k3s_starts();
        node.during_start(event, || node.change_k3s_settings(2));
        node.wait_until_clean(&format!("{name}, during a restart"), 2);
        assert_eq!(node.k3s_starts(), starts + 1 + event.extra_starts, "{name}");

        let id = node.begin_held_restore();
        node.exec(event.command);
        node.during_start(event, || drop(node.exec(&["rm", "/hold"])));
        node.assert_restored_once(&id);
        node.wait_until_clean(&format!("{name}, during a restore"), 2);
        assert_eq!(agent(), first_agent, "{name}");
    }
}

// rule FAIL-10
#[test]
fn without_dbus_the_last_state_is_reported_and_the_work_waits() {
    const DBUS: [&str; 2] = ["dbus.socket", "dbus.service"];
    let node = Node::settled();
    let dbus = |verb| node.exec(&[&["systemctl", verb], &DBUS[..]].concat());
    let starts = node.k3s_starts();

    dbus("stop");
    node.wait_for_problem("cannot read the state of k3s.service, which was last active");
    assert_eq!(node.report()["k3s"]["unit"], "active");
    assert_eq!(node.report()["k3s"]["api"], "up");
    assert_eq!(node.warnings(), ["housekeeping_failed"]);
    node.change_k3s_settings(2);
    node.problems_now();
    assert_eq!(node.k3s_starts(), starts);
    dbus("start");
    node.wait_until_clean("the document", 2);

    // The reset ends while its signal cannot reach the agent.
    let id = node.begin_held_restore();
    dbus("stop");
    node.exec(&["rm", "/hold"]);
    node.wait_for_problem("cannot read the state of k3s.service");
    dbus("start");
    node.assert_restored_once(&id);

    node.lab
        .release(CONTAINER_BINARY, TIME_SCALE, "2026.12.1", "1.5.0", "");
    node.wait_until("the update", |node| {
        node.report()["agent_version"] == "1.5.0"
    });
}

// rule FAIL-9: https://github.com/k3s-io/k3s/issues/662
#[test]
fn short_outage_of_k3s_is_one_crash() {
    let node = Node::settled();
    let starts = node.k3s_starts();
    node.exec(&["touch", "/broken"]);
    node.exec(&["systemctl", "kill", "--signal=KILL", "k3s"]);
    node.wait_until("six restarts", |node| node.k3s_starts() >= starts + 6);
    node.exec(&["rm", "/broken"]);
    node.wait_until_clean("the recovery", 1);
}

// rule FAIL-9
#[test]
fn restore_clears_the_crashes_of_k3s() {
    let node = Node::settled();
    for _ in 0..3 {
        node.crash_k3s();
        node.problems_now();
    }
    assert_eq!(node.warnings(), ["unit_restarting"]);
    let id = node.begin_held_restore();
    node.exec(&["rm", "/hold"]);
    node.assert_restored_once(&id);
    node.wait_until_clean("the restore", 1);
}
