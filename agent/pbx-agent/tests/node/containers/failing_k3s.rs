//! A k3s that fails its first start, or keeps crashing, under real systemd.

use serde_json::{Value, json};

use super::{CONTAINER_BINARY, Node};

/// Like the unit that k3s installs. The script stands in for k3s, and fails, hangs or waits while
/// `/broken`, `/hangs` or `/slow` exists.
fn unit(restart: &str) -> String {
    format!(
        "[Unit]\nStartLimitIntervalSec=0\n[Service]\nType=notify\nNotifyAccess=all\nExecStart=/opt/k3s\nTimeoutStartSec=0\n\
         Restart={restart}\nRestartSec=1\n[Install]\nWantedBy=multi-user.target\n"
    )
}

const SCRIPT: &str = r#"#!/bin/sh
echo start >> /starts
while [ -e /slow ]; do sleep 0.1; done
if [ -e /broken ]; then
    echo "level=fatal msg=\"wrong token $(sed -n 's/^token: "\(.*\)"/\1/p' /etc/rancher/k3s/config.yaml)\"" >&2
    exit 1
fi
if [ -e /hangs ]; then
    echo 'level=error msg="no route to etcd"' >&2
    exec sleep infinity
fi
systemd-notify --ready
exec sleep infinity
"#;

impl Node {
    pub(super) fn with_k3s_script(restart: &str, defect: Option<&str>) -> Self {
        let node = Self::with(|lab| {
            lab.write("etc/systemd/system/k3s.service", &unit(restart));
            lab.write_executable("opt/k3s", SCRIPT);
            if let Some(file) = defect {
                lab.write(file, "");
            }
        });
        node.wait_until("the first sync", |node| !node.report().is_null());
        node
    }

    pub(super) fn status(&self) -> Value {
        serde_json::from_str(&self.exec(&[CONTAINER_BINARY, "status"])).unwrap()
    }

    fn k3s_property(&self, name: &str) -> String {
        self.exec(&["systemctl", "show", "--value", "-p", name, "k3s"])
    }

    pub(super) fn wait_for_problem(&self, text: &str) {
        self.wait_until(text, |node| {
            node.report()["problems"].to_string().contains(text)
        });
    }

    /// The second report was observed after the call.
    pub(super) fn problems_now(&self) -> String {
        self.wait_for_report("a report");
        self.wait_for_report("another report");
        self.report()["problems"].to_string()
    }

    pub(super) fn crash_k3s(&self) {
        let crashed = self.k3s_property("InvocationID");
        self.exec(&["kill", "-KILL", &self.k3s_property("MainPID")]);
        self.wait_until("systemd's restart", |node| {
            node.k3s_property("InvocationID") != crashed
                && node.k3s_property("ActiveState") == "active"
        });
    }
}

// rule ENR-13
#[test]
fn failed_first_start_is_reported_and_retried() {
    let node = Node::with_k3s_script("no", Some("broken"));
    node.wait_for_problem("k3s fails to start: wrong token [redacted]");
    node.wait_for_problem("keeps failing; last error: k3s failed to start: wrong token [redacted]");
    let id = node.lab.post("diag.collect", &json!({}));
    node.wait_until("the diagnostics", |node| {
        node.status()["last_operation"]["id"] == json!(id)
    });
    assert_eq!(node.status()["enrolled"], false);
    let text = node.exec(&[CONTAINER_BINARY, "status", "--text"]);
    assert!(
        text.contains("k3s_down: k3s fails to start: wrong token"),
        "{text}"
    );
    assert!(text.contains("(diag.collect) succeeded at"), "{text}");

    node.exec(&["systemctl", "disable", "k3s"]);
    node.wait_for_problem("k3s.service is disabled, so the agent leaves it alone");
    node.exec(&["rm", "/broken"]);
    node.exec(&["systemctl", "restart", "pbx-agent"]);
    node.problems_now();
    assert_eq!(node.k3s_property("UnitFileState"), "disabled");
    assert_ne!(node.k3s_property("ActiveState"), "active");

    node.exec(&["systemctl", "enable", "k3s"]);
    node.wait_until("the enrollment", |node| node.status()["enrolled"] == true);
    assert_eq!(node.k3s_property("ActiveState"), "active");
    assert!(!node.problems_now().contains("k3s"));
}

// rule ENR-13
#[test]
fn enrollment_leaves_a_stopped_k3s_alone() {
    let node = Node::with_k3s_script("always", Some("broken"));
    node.wait_for_problem("k3s failed to start: wrong token [redacted]");
    node.exec(&["systemctl", "stop", "k3s"]);
    node.wait_for_problem("k3s.service is stopped, so the agent leaves it alone");
    node.exec(&["rm", "/broken"]);
    node.exec(&["systemctl", "start", "k3s"]);
    node.wait_until("the enrollment", |node| node.status()["enrolled"] == true);
}

// rules ENR-13, FAIL-9
#[test]
fn first_start_that_hangs_is_repaired_by_a_restore() {
    let node = Node::with_k3s_script("always", Some("hangs"));
    node.wait_for_problem("k3s has not finished starting; its last error was");
    node.lab
        .prepare_snapshot(&node.exec(&["cat", "/etc/rancher/k3s/config.yaml"]));
    let snapshots = "/var/lib/rancher/k3s/server/db/snapshots";
    node.exec(&["mkdir", "-p", snapshots]);
    node.copy(&node.lab.path("snapshot").display().to_string(), snapshots);
    node.exec(&["touch", "/hold"]);
    let id = node.lab.post(
        "cluster.restore",
        &json!({"snapshot": "snapshot", "source": "local"}),
    );
    let reset = format!("pbx-restore-{id}.service");
    node.wait_until("the reset", |node| {
        node.exec(&["systemctl", "show", "--value", "-p", "ActiveState", &reset]) == "activating"
    });
    node.exec(&["rm", "/hangs"]);
    node.exec(&["systemctl", "restart", "pbx-agent"]);
    node.problems_now();
    assert_eq!(node.k3s_property("MainPID"), "0");
    // A reboot must not start k3s while it has no data.
    assert_eq!(node.k3s_property("UnitFileState"), "disabled");

    node.exec(&["rm", "/hold"]);
    node.wait_until("the enrollment", |node| node.status()["enrolled"] == true);
    assert_eq!(node.status()["last_operation"]["state"], "succeeded");
    assert_eq!(node.k3s_property("UnitFileState"), "enabled");
    let problems = node.problems_now();
    assert!(
        !problems.contains("duty_failing") && !problems.contains("restarted"),
        "{problems}"
    );
}

// rule OPS-6
#[test]
fn operation_during_a_boot_waits_for_a_starting_k3s_but_not_for_a_stopped_one() {
    const KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";
    let node = Node::with(|lab| {
        lab.write("etc/systemd/system/k3s.service", &unit("always"));
        lab.write_executable("opt/k3s", SCRIPT);
        // The five minutes take one, which leaves room for a busy machine.
        let agent = lab.agent_script(CONTAINER_BINARY, "0.2", "1.4.0", "");
        lab.write_executable("var/lib/pbx-agent/bin/pbx-agent", &agent);
    });
    node.wait_until("the first sync", |node| !node.report().is_null());
    let operation = |id| json!(node.lab.portal.control().operation(id).unwrap());
    let everyone = json!({"everyone": true});

    // The API's stand-in does not stop with k3s, so the agent loses its kubeconfig instead.
    node.exec(&["systemctl", "stop", "pbx-agent", "k3s"]);
    node.exec(&["mv", KUBECONFIG, "/kubeconfig"]);
    let refused = node.lab.post("access.revoke", &everyone);
    node.exec(&["systemctl", "start", "pbx-agent"]);
    node.wait_until("the refusal", |_| {
        operation(&refused)["reason"] == "api_down"
    });

    node.exec(&["systemctl", "stop", "pbx-agent"]);
    node.exec(&["touch", "/slow"]);
    node.exec(&["systemctl", "start", "--no-block", "k3s"]);
    let waiting = node.lab.post("access.revoke", &everyone);
    node.exec(&["systemctl", "start", "pbx-agent"]);
    node.problems_now();
    assert_eq!(node.report()["k3s"]["unit"], "activating");
    assert_eq!(operation(&waiting)["ended_at"], Value::Null);

    node.exec(&["mv", "/kubeconfig", KUBECONFIG]);
    node.exec(&["rm", "/slow"]);
    node.wait_until("the operation", |_| {
        !operation(&waiting)["ended_at"].is_null()
    });
    assert_eq!(operation(&waiting)["state"], "succeeded");
}

// rule FAIL-9: https://github.com/k3s-io/k3s/issues/2615
#[test]
fn crashes_of_k3s_are_a_condition_and_requested_restarts_are_not() {
    const PROBLEM: &str = "systemd restarted k3s.service at least three times";
    let node = Node::with_k3s_script("always", None);
    for _ in 0..3 {
        node.exec(&["systemctl", "restart", "k3s"]);
        assert!(!node.problems_now().contains(PROBLEM));
    }
    for _ in 0..2 {
        node.crash_k3s();
        assert!(!node.problems_now().contains(PROBLEM));
    }
    // Neither restart makes the agent forget.
    node.exec(&["systemctl", "restart", "k3s", "pbx-agent"]);
    node.problems_now();
    node.crash_k3s();
    node.wait_for_problem(PROBLEM);
    let status = node.status();
    let condition = status["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["code"] == "unit_restarting")
        .unwrap();
    assert_eq!(condition["subject"], "k3s.service");
    assert!(
        condition["message"].to_string().contains("status=9/KILL"),
        "{condition}"
    );
}
