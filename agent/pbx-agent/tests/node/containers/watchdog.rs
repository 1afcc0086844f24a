//! systemd's watchdog, with today's unit and with that of an older release.

use std::time::Duration;

use tokio::time::Instant;

use super::{CONTAINER_BINARY, Node};

const UNIT: &str = "/etc/systemd/system/pbx-agent.service";
const DROP_IN: &str = "/run/systemd/system/pbx-agent.service.d/00-watchdog.conf";
const INSTALLED: &str = "/var/lib/pbx-agent/bin/pbx-agent";
const TIMEOUT: &str = "20s";
const LONGER_THAN_TIMEOUT: Duration = Duration::from_secs(25);

impl Node {
    /// A node with a short timeout, and a unit that was edited with this sed script.
    fn with_watchdog(script: &str) -> Self {
        let node = Self::new();
        node.wait_until("the first sync", |node| !node.report().is_null());
        node.wait_for_watchdog("3min");
        let setting = format!("/^Type=/a Environment=PBX_AGENT_WATCHDOG={TIMEOUT}");
        node.exec(&["sed", "-i", "-e", script, "-e", &setting, UNIT]);
        node.exec(&["systemctl", "daemon-reload"]);
        node.exec(&["systemctl", "restart", "pbx-agent"]);
        node.wait_for_watchdog(TIMEOUT);
        node
    }

    fn property(&self, name: &str) -> String {
        self.exec(&["systemctl", "show", "--value", "-p", name, "pbx-agent"])
    }

    fn wait_for_watchdog(&self, timeout: &str) {
        self.wait_until(timeout, |node| node.property("WatchdogUSec") == timeout);
    }

    fn signal(&self, signal: &str) {
        self.exec(&["kill", signal, &self.property("MainPID")]);
    }

    fn assert_keeps_running(&self, situation: &str) {
        let process = self.property("MainPID");
        let started = Instant::now();
        assert_ne!(process, "0", "{situation}");
        self.wait_until(situation, |_| started.elapsed() > LONGER_THAN_TIMEOUT);
        assert_eq!(
            self.property("MainPID"),
            process,
            "{situation}: {}",
            self.journal()
        );
    }

    fn assert_restarts_when_frozen(&self) {
        let frozen = self.property("MainPID");
        self.signal("-STOP");
        // A reload must not make systemd forget the timeout.
        self.exec(&["systemctl", "daemon-reload"]);
        self.wait_until("the restart", |node| {
            !["0", &frozen].contains(&&*node.property("MainPID"))
        });
        assert!(
            self.exec(&["journalctl", "-u", "pbx-agent"])
                .contains("Watchdog timeout")
        );
    }
}

// rule CMD-11
#[test]
fn spares_an_outage_a_restore_and_an_older_binary() {
    let node = Node::with_watchdog("");
    assert_eq!(node.status_of(&["test", "-e", DROP_IN]), Some(1));
    let outage = serde_json::json!({"name": "outage", "fault": {"problem": {"code": "internal"}}});
    node.lab.portal.control().add_fault(&outage).unwrap();
    node.assert_keeps_running("a portal outage");
    node.lab.portal.control().clear_faults();

    node.lab
        .prepare_snapshot(&node.exec(&["cat", "/etc/rancher/k3s/config.yaml"]));
    node.exec(&["touch", "/hold"]);
    node.lab.post(
        "cluster.restore",
        &serde_json::json!({"snapshot": "snapshot", "source": "s3"}),
    );
    node.wait_for_watchdog("30min");
    node.signal("-STOP");
    node.assert_keeps_running("a restore that blocks the loop");
    node.signal("-CONT");
    node.exec(&["rm", "/hold"]);
    node.wait_for_watchdog(TIMEOUT);

    // Like a released binary, the next process never notifies systemd.
    node.exec(&["sed", "-i", "1a exec sleep infinity", INSTALLED]);
    node.assert_restarts_when_frozen();
    node.assert_keeps_running("an older binary");
}

// rules CMD-11, RM-1
#[test]
fn restarts_a_frozen_agent_under_an_older_unit() {
    let node = Node::with_watchdog("/^NotifyAccess=/d; /^Watchdog/d");
    node.assert_restarts_when_frozen();
    node.wait_for_report("a sync after the restart");
    node.wait_for_watchdog(TIMEOUT);
    assert!(
        node.exec(&[CONTAINER_BINARY, "uninstall", "--yes"])
            .contains(DROP_IN)
    );
    assert_eq!(node.status_of(&["test", "-e", DROP_IN]), Some(1));
}
