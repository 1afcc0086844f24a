//! What `status` and the metrics show about a frozen agent, a rejected document and a failed update.

use mock_portal::internal::kubernetes::VERSION;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::lab::{Agent, Lab};

const BINARY: &str = env!("CARGO_BIN_EXE_pbx-agent");
const INSTALLED: &str = "var/lib/pbx-agent/bin/pbx-agent";
const METRICS: &str = "pbx-agent.prom";

impl Lab {
    fn script(&self, version: &str) -> String {
        let prelude = format!(
            "export PBX_AGENT_WATCHDOG=10s PBX_AGENT_METRICS_DIR={}\n",
            self.path("").display()
        );
        self.agent_script(BINARY, "0.01", version, &prelude)
    }

    fn script_without_keys(&self, version: &str) -> String {
        self.script(version)
            .replace("PBX_RELEASE_KEYS=", "PBX_RELEASE_KEYS= UNUSED=")
    }

    fn start_installed(&self, script: &str) -> Agent {
        self.install_machine();
        self.write_executable(INSTALLED, script);
        let agent = self.start_as(&self.path(INSTALLED));
        self.assert_wait(&["--timeout=2m"], 0, "");
        agent
    }

    fn assert_wait(&self, options: &[&str], code: i32, error: &str) {
        let output = self.run_command(&[&["status", "--wait"], options].concat());
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(error),
            "{output:?}"
        );
    }

    fn wait_for_metric(&self, sample: &str) {
        self.until(sample, |lab| {
            lab.read(METRICS).lines().any(|it| it == sample)
        });
    }

    /// Waits for the swap, and starts the new binary as systemd would.
    fn restart_after_swap(&self, mut agent: Agent, script: &str) -> Agent {
        self.until("the swap", |lab| lab.read(INSTALLED) == script);
        assert!(agent.0.wait().unwrap().success());
        self.start_as(&self.path(INSTALLED))
    }
}

// rules CMD-10, CMD-11
#[test]
fn frozen_agent_is_stale_and_not_ready() {
    let lab = Lab::new();
    let agent = lab.start_installed(&lab.script("1.4.0"));
    kill_process(Pid::from_child(&agent.0), Signal::STOP).unwrap();
    lab.until("a stale status", |lab| lab.status()["stale"] == true);
    lab.assert_wait(&["--timeout=0s"], 5, "has not responded for");
    assert_eq!(lab.status()["leader"], false);
    kill_process(Pid::from_child(&agent.0), Signal::CONT).unwrap();
    lab.assert_wait(&["--timeout=2m"], 0, "");
}

// rules CMD-10, CMD-12
#[test]
fn missing_or_rejected_document_is_not_applied() {
    let lab = Lab::new();
    let _agent = lab.start_installed(&lab.script_without_keys("1.4.0"));
    lab.assert_wait(
        &["--applied", "--timeout=1s"],
        5,
        "the portal has sent none",
    );
    lab.set_document("2026.11.1", "1.4.0");
    lab.assert_wait(
        &["--applied", "--timeout=2m"],
        6,
        "manifest_rejected: no release key",
    );
    lab.assert_wait(&["--timeout=2m"], 0, "");
    lab.wait_for_metric("pbx_agent_ready 1");
    lab.wait_for_metric("pbx_agent_document_applied 0");
    assert_eq!(lab.mode(METRICS), 0o644);
}

// rules UPD-7, CMD-10, CMD-12
#[test]
fn build_without_keys_is_refused_and_its_rebuild_is_installed() {
    let lab = Lab::new();
    let agent = lab.start_installed(&lab.script("1.4.0"));
    lab.publish(
        "2026.12.1",
        "1.5.0",
        lab.script_without_keys("1.5.0"),
        VERSION,
        &[],
    );
    lab.set_document("2026.12.1", "1.5.0");
    lab.problem("trusts no key that signed its release (trusted: none;");
    lab.until("the report", |lab| {
        lab.portal_record()["last_report"]["document"]["result"] == "failed"
    });
    lab.assert_wait(&["--applied", "--timeout=1s"], 5, "trusts no key");
    lab.wait_for_metric("pbx_agent_update_failed 1");
    assert_eq!(lab.read(INSTALLED), lab.script("1.4.0"));

    lab.publish("2026.12.2", "1.5.0", lab.script("1.5.0"), VERSION, &[]);
    lab.set_document("2026.12.2", "1.5.0");
    let _agent = lab.restart_after_swap(agent, &lab.script("1.5.0"));
    lab.assert_wait(&["--applied", "--timeout=2m"], 0, "");
    lab.wait_for_metric("pbx_agent_document_applied 1");
    lab.wait_for_metric("pbx_agent_update_failed 0");
}

// rule UPD-8
#[test]
fn failed_download_after_426_is_named_and_can_be_corrected() {
    let lab = Lab::new();
    let agent = lab.start_installed(&lab.script("1.4.0"));
    let demand = |name: &str, release: &str| {
        let problem = json!({"code": "protocol_too_old", "release": release});
        let rule =
            json!({"name": name, "fault": {"problem": problem}, "when": {"endpoint": "sync"}});
        lab.portal.control().add_fault(&rule).unwrap();
    };
    lab.publish("2026.12.1", "1.5.0", lab.script("1.5.0"), VERSION, &[]);
    lab.remove_served_file("1.5.0");
    demand("wrong", "2026.12.1");
    assert!(lab.problem("update 1.5.0 fetch").contains("404"));
    assert!(lab.status()["update"].to_string().contains("404"));

    lab.publish("2026.12.2", "1.5.1", lab.script("1.5.1"), VERSION, &[]);
    demand("right", "2026.12.2");
    lab.portal.control().clear_fault("wrong").unwrap();
    let _agent = lab.restart_after_swap(agent, &lab.script("1.5.1"));
    lab.portal.control().clear_faults();
    lab.until("the commit", |lab| lab.status()["update"].is_null());
}
