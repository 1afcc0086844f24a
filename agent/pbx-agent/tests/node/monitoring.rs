//! What `status` and the metrics show about a frozen agent, a rejected document and a failed
//! update.

use mock_portal::kubernetes::VERSION;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::lab::{Agent, Lab};

const BINARY: &str = env!("CARGO_BIN_EXE_pbx-agent");
const INSTALLED: &str = "var/lib/pbx-agent/bin/pbx-agent";
const CONFIG: &str = "etc/pbx-agent/config.yaml";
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

    /// Waits until exactly these conditions are more than information.
    fn wait_for_alerts(&self, expected: &[&str]) {
        let are_present = || {
            let status = self.status();
            status["conditions"]
                .as_array()
                .unwrap()
                .iter()
                .filter(|it| it["severity"] != "info")
                .map(|it| &it["code"])
                .eq(expected)
        };
        self.until_with_log("the alerts", are_present, || {
            self.status()["conditions"].to_string()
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

// rules CMD-2, CMD-13
#[test]
fn stopped_agent_keeps_its_conditions() {
    let codes = |lab: &Lab| -> Vec<String> {
        let status = lab.status();
        let conditions = status["conditions"].as_array().unwrap().iter();
        conditions
            .map(|it| it["code"].as_str().unwrap().to_owned())
            .collect()
    };
    for has_outage in [false, true] {
        let lab = Lab::new();
        lab.set_document("2026.11.1", "1.4.0");
        lab.write_executable(INSTALLED, &lab.script_without_keys("1.4.0"));
        let agent = lab.start_as(&lab.path(INSTALLED));
        lab.assert_wait(&["--applied", "--timeout=2m"], 6, "manifest_rejected");
        let mut expected = vec![
            "image_unidentified",
            "not_running",
            "no_release_keys",
            "document_rejected",
        ];
        if has_outage {
            let problem = json!({"code": 429, "retry_after": "1h"});
            let rule = json!({"name": "busy", "fault": {"problem": problem}});
            lab.portal.control().add_fault(&rule).unwrap();
            lab.problem("failed 429");
            expected.insert(1, "request_failed");
        }
        let running = codes(&lab);
        assert_eq!(agent.stop(), Some(0));

        assert_eq!(codes(&lab), expected);
        expected.retain(|code| *code != "not_running");
        assert_eq!(running, expected);
        lab.wait_for_alerts(&["not_running"]);
        let status = lab.status();
        assert_eq!(status["document"]["result"], "manifest_rejected");
        assert!(status["release_keys"].is_null());
        assert!(!status.to_string().contains("next attempt"), "{status}");
    }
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

// rules CMD-12, RM-1
#[test]
fn uninstall_removes_only_its_own_metrics() {
    let lab = Lab::new();
    lab.write("other.prom", "other 1\n");
    let agent = lab.start_installed(&lab.script("1.4.0"));
    lab.wait_for_metric("pbx_agent_ready 1");
    drop(agent);
    let output = lab.run_command(&["uninstall", "--yes"]);
    assert!(output.status.success(), "{output:?}");
    assert!(!lab.path(METRICS).exists() && lab.path("other.prom").exists());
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
    lab.wait_for_metric(
        r#"pbx_agent_condition{code="update_failed",severity="warning",subject=""} 1"#,
    );

    lab.publish("2026.12.2", "1.5.1", lab.script("1.5.1"), VERSION, &[]);
    demand("right", "2026.12.2");
    lab.portal.control().clear_fault("wrong").unwrap();
    let _agent = lab.restart_after_swap(agent, &lab.script("1.5.1"));
    lab.portal.control().clear_faults();
    lab.until("the commit", |lab| lab.status()["update"].is_null());
}

// rule CMD-13
#[test]
fn failed_add_on_is_the_only_alert_until_it_is_corrected() {
    let lab = Lab::new();
    let _agent = lab.start_installed(&lab.script("1.4.0"));
    lab.publish("2026.12.1", "1.4.0", lab.script("1.4.0"), VERSION, &[]);
    let mut document = lab.document("2026.12.1", "1.4.0", true);
    document["addons"][0]["options"]["misspell"] = json!(true);
    lab.set_desired(document);
    lab.problem("add-on cert-manager: failed");
    lab.assert_wait(
        &["--applied", "--timeout=1s"],
        5,
        "`options.chrat` is undefined",
    );
    lab.assert_wait(&["--timeout=2m"], 0, "");
    lab.wait_for_metric(
        r#"pbx_agent_condition{code="addon_failed",severity="warning",subject="cert-manager"} 1"#,
    );
    lab.wait_for_alerts(&["addon_failed"]);
    assert_eq!(lab.status()["release_keys"].as_array().unwrap().len(), 1);

    lab.set_document_with("2026.12.1", "1.4.0", false);
    lab.assert_wait(&["--applied", "--timeout=2m"], 0, "");
    lab.wait_for_alerts(&[]);
}

// rule CMD-10
#[test]
fn only_healthy_waits_for_a_warning_to_end() {
    let lab = Lab::new();
    let _agent = lab.start_installed(&lab.script("1.4.0"));
    lab.set_document_with("2026.11.1", "1.4.0", false);
    lab.assert_wait(&["--healthy", "--timeout=2m"], 0, "");

    let config = lab.read(CONFIG);
    lab.write(CONFIG, &format!("{config}http_proxy: http://127.0.0.1:1\n"));
    lab.wait_for_alerts(&["invalid_config"]);
    lab.assert_wait(&["--healthy", "--timeout=1s"], 5, "not healthy after 1 s");
    lab.assert_wait(&["--applied", "--timeout=2m"], 0, "");

    lab.write(CONFIG, &config);
    lab.assert_wait(&["--healthy", "--timeout=2m"], 0, "");
}

// rule UPD-8
#[test]
fn status_names_the_version_that_is_being_downloaded() {
    let lab = Lab::new();
    let _agent = lab.start_installed(&lab.script("1.4.0"));
    // It accepts the connection, and sends nothing.
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/agent", server.local_addr().unwrap());
    lab.publish_at(
        "2026.12.1",
        "1.5.0",
        &url,
        &lab.script("1.5.0"),
        VERSION,
        &[],
    );
    lab.set_document("2026.12.1", "1.5.0");
    lab.until("the download", |lab| {
        lab.status()["update"] == "downloading 1.5.0"
    });
    // At this tempo, a duty counts as hanging after six seconds.
    let reports = || lab.portal_record()["reports"].as_u64().unwrap();
    let before = reports();
    lab.until("30 syncs", |_| reports() > before + 30);
    lab.wait_for_alerts(&["document_not_applied"]);

    drop(server);
    lab.wait_for_metric("pbx_agent_update_failed 1");
}

// rule CMD-13
#[test]
fn crashes_raise_an_alert_and_orderly_restarts_do_not() {
    let lab = Lab::new();
    lab.set_document_with("2026.11.1", "1.4.0", false);
    let mut agent = lab.start_installed(&lab.script("1.4.0"));
    for (signal, expected) in [(Signal::TERM, &[][..]), (Signal::KILL, &["restarting"])] {
        for _ in 0..3 {
            kill_process(Pid::from_child(&agent.0), signal).unwrap();
            agent.0.wait().unwrap();
            lab.wait_for_alerts(&["not_running"]);
            agent = lab.start_as(&lab.path(INSTALLED));
            lab.assert_wait(&["--timeout=2m"], 0, "");
        }
        lab.wait_for_alerts(expected);
    }
}

// rule UPD-9
#[test]
fn update_waits_while_the_agent_could_not_start_again() {
    let lab = Lab::new();
    let mut agent = lab.start_installed(&lab.script("1.4.0"));
    let config = lab.read(CONFIG);
    // An earlier release rejects the command.
    let without_check = lab
        .script("1.6.0")
        .replacen('\n', "\n[ \"$3\" != check ] || exit 2\n", 1);
    for (release, version, script) in [
        ("2026.12.1", "1.5.0", lab.script("1.5.0")),
        ("2026.12.2", "1.6.0", without_check),
    ] {
        let installed = lab.read(INSTALLED);
        lab.write(CONFIG, &format!("{config}http_proxy: http://127.0.0.1:1\n"));
        assert_eq!(lab.run_command(&["check"]).status.code(), Some(3));
        lab.publish(release, version, script.clone(), VERSION, &[]);
        lab.set_document_with(release, version, false);
        assert!(lab.problem("the update waits").contains("http_proxy"));
        lab.wait_for_alerts(&["invalid_config", "update_failed", "document_not_applied"]);
        assert_eq!(lab.read(INSTALLED), installed);

        lab.write(CONFIG, &config);
        assert!(lab.run_command(&["check"]).status.success());
        agent = lab.restart_after_swap(agent, &script);
        lab.assert_wait(&["--applied", "--timeout=2m"], 0, "");
    }
}

// rule UPD-3
#[test]
fn rollback_is_shown_only_while_its_version_is_required() {
    let lab = Lab::new();
    let mut agent = lab.start_installed(&lab.script("1.4.0"));
    lab.publish("2026.12.1", "1.5.0", lab.script("1.5.0"), VERSION, &[]);
    lab.set_document_with("2026.12.1", "1.5.0", false);
    assert!(agent.0.wait().unwrap().success());
    assert!(lab.run_command(&["rollback"]).status.success());
    assert_eq!(lab.status()["update"], "1.5.0 was rolled back");
    let _agent = lab.start_as(&lab.path(INSTALLED));
    lab.wait_for_alerts(&["update_failed", "document_not_applied"]);
    assert_eq!(lab.status()["update"], "1.5.0 was rolled back");

    lab.publish("2026.12.2", "1.4.0", lab.script("1.4.0"), VERSION, &[]);
    lab.set_document_with("2026.12.2", "1.4.0", false);
    lab.assert_wait(&["--applied", "--timeout=2m"], 0, "");
    lab.until("no update", |lab| lab.status()["update"].is_null());

    lab.publish("2026.12.3", "1.5.1", lab.script("1.5.1"), VERSION, &[]);
    lab.remove_served_file("1.5.1");
    lab.set_document_with("2026.12.3", "1.5.1", false);
    lab.until("the 404", |lab| {
        lab.status()["update"].to_string().contains("404")
    });
}
