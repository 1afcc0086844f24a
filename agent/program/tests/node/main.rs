//! The real program on a node that is a directory: what it leaves there, what the portal sees, what it says of itself.

#![expect(
    clippy::unwrap_used,
    reason = "a test that unwraps fails with the line that was wrong"
)]

#[cfg(feature = "lab")]
#[path = "../../../../e2e/container/mod.rs"]
mod container;
#[cfg(feature = "lab")]
mod containers;
#[cfg(feature = "lab")]
mod contract;
#[cfg(feature = "lab")]
mod hostile;
mod kubernetes;
mod lab;
#[cfg(feature = "lab")]
mod life;
#[cfg(feature = "lab")]
mod machine;
#[cfg(feature = "lab")]
mod power;
#[cfg(feature = "lab")]
mod releases;
#[cfg(feature = "lab")]
#[path = "../../../../e2e/trouble.rs"]
mod trouble;

use lab::{CANARY, Lab, NODE};

/// A node whose agent is enrolled, has synced and runs.
fn enrolled() -> (Lab, lab::Agent) {
    let lab = Lab::new();
    let agent = lab.start();
    lab.until("the first sync", |lab| {
        lab.status()["last_sync"].is_string()
    });
    (lab, agent)
}

// rules ENR-1, ENR-2, ENR-5, ENR-6, FILE-1, FILE-5, FILE-7, FILE-9, FILE-17
#[test]
fn a_new_node_enrolls_configures_k3s_and_syncs() {
    let (lab, agent) = enrolled();
    let config = lab.read("etc/pbx-agent/config.yaml");
    assert!(config.starts_with("# of the lab\nportal:"), "{config}");
    assert!(!config.contains("enrollment_token"), "{config}");
    for (file, mode) in [
        ("var/lib/pbx-agent", 0o700),
        ("var/lib/pbx-agent/identity.json", 0o600),
        ("var/lib/pbx-agent/state.json", 0o600),
        ("var/lib/pbx-agent/bootstrap.json", 0o600),
        ("etc/pbx-agent/config.yaml", 0o600),
        ("etc/rancher/k3s/config.yaml", 0o600),
    ] {
        assert_eq!(lab.mode(file), mode, "{file}");
    }
    let k3s = lab.read("etc/rancher/k3s/config.yaml");
    assert!(
        k3s.contains("\netcd-s3-config-secret: pbx-etcd-s3\n"),
        "{k3s}"
    );
    for secret in ["hcloud", "pbx-etcd-s3"] {
        let path = format!("/api/v1/namespaces/kube-system/secrets/{secret}");
        assert!(lab.kubernetes.object(&path).is_some(), "{secret}");
    }
    assert_eq!(agent.stop(), Some(0));
}

#[test]
fn the_agent_speaks_the_dialect_that_it_is_given() {
    let dialect = serde_json::json!({"base_path": "/v2", "header_signature": "X-Sig"});
    let lab = Lab::with_dialect(serde_json::from_value(dialect).unwrap());
    lab.write(
        "dialect.toml",
        "base_path = '/v2'\nheader_signature = 'X-Sig'\n",
    );
    let agent = lab.start();
    lab.until("the first sync", |lab| {
        lab.status()["last_sync"].is_string()
    });
    assert_eq!(agent.stop(), Some(0));
}

/// Only a lab build can be given a release key.
#[cfg(feature = "lab")]
#[test]
fn a_manifest_in_a_dialect_is_verified_before_and_after_a_restart() {
    let text = include_str!("../../../../e2e/reference_portal/all-different.toml");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let lab = Lab::with_dialect(agent_drive::client::read_dialect(file.path()).unwrap());
    lab.write("dialect.toml", text);
    lab.install_machine();
    let real = env!("CARGO_BIN_EXE_pbx-agent");
    lab.write_program("agent", &lab.program(real, "0.01", "1.4.0", ""));
    lab.release(real, "0.01", "2026.12.1", "1.4.0", "");
    for generation in [1, 2] {
        let agent = lab.start_as(&lab.path("agent"));
        lab.until("the document to be applied", |lab| {
            let document = &lab.status()["document"];
            document["applied_generation"] == generation && document["result"] == "applied"
        });
        assert_eq!(agent.stop(), Some(0));
        assert!(!lab.read("agent.log").contains("not a manifest"));
        lab.set_document_with("2026.12.1", "1.4.0", false);
    }
}

// rule ENR-5: whoever keeps the configuration elsewhere has it there without the token.
#[test]
fn enr_5_the_token_goes_behind_a_link_as_well() {
    let lab = Lab::new();
    let config = lab.path("etc/pbx-agent/config.yaml");
    std::fs::rename(&config, lab.path("etc/pbx-agent/node.yaml")).unwrap();
    std::os::unix::fs::symlink("node.yaml", &config).unwrap();
    let agent = lab.start();
    lab.until("the first sync", |lab| {
        lab.status()["last_sync"].is_string()
    });
    assert!(config.is_symlink());
    let real = lab.read("etc/pbx-agent/node.yaml");
    assert!(!real.contains("enrollment_token"), "{real}");
    assert_eq!(agent.stop(), Some(0));
}

// rule UPD-4: this program was built without release keys.
#[cfg(feature = "lab")]
#[test]
fn upd_4_an_agent_without_release_keys_puts_nothing_into_force() {
    let (lab, agent) = enrolled();
    lab.set_document("2026.11.1", "1.4.0");
    let document = |lab: &Lab| lab.at_portal()["last_report"]["document"].clone();
    lab.until("the refusal", |lab| {
        document(lab)["result"] == "manifest_rejected"
    });
    assert!(
        document(&lab)["message"]
            .to_string()
            .contains("release key")
    );
    assert!(!lab.path("etc/rancher/k3s/config.yaml.d").exists());
    agent.stop();
}

// rule CMD-2: what is told of a running agent, and of one that does not run.
#[test]
fn cmd_2_the_status_says_where_a_node_stands_and_no_secret() {
    let lab = Lab::new();
    let before = lab.status();
    assert_eq!(
        (&before["enrolled"], &before["agent_id"]),
        (&false.into(), &().into())
    );
    let agent = lab.start();
    lab.until("the first sync", |lab| {
        lab.status()["last_sync"].is_string()
    });
    let stands = |runs: bool| {
        let status = lab.status();
        assert_eq!(status["enrolled"], true, "{status}");
        assert_eq!(status["node_name"], NODE);
        assert!(status["agent_id"].is_string() && status["keys_created_at"].is_string());
        assert_eq!(status["idle_reason"], serde_json::Value::Null);
        assert!(!status.to_string().contains(CANARY));
        let problems = status["problems"].to_string();
        assert_eq!(problems.contains("the agent is not running"), !runs);
    };
    stands(true);
    let second = lab.answer(&["run"]);
    assert_eq!(second.status.code(), Some(3), "{second:?}");
    assert!(String::from_utf8_lossy(&second.stderr).contains("another pbx-agent runs"));
    assert_eq!(agent.stop(), Some(0));
    stands(false);
}

// rules CMD-3, CMD-9, RM-1, RM-2, RM-3
#[test]
fn an_uninstalled_node_keeps_its_k3s() {
    let (lab, agent) = enrolled();
    assert_eq!(
        lab.answer(&["uninstall", "--yes"]).status.code(),
        Some(3),
        "it runs"
    );
    agent.stop();
    let listed = String::from_utf8(lab.answer(&["uninstall"]).stdout).unwrap();
    assert!(
        listed.contains("/var/lib/pbx-agent/\n") && listed.contains("/etc/pbx-agent/\n"),
        "{listed}"
    );
    let gone = lab.answer(&["uninstall", "--yes"]);
    assert!(gone.status.success(), "{gone:?}");
    assert!(!lab.path("var/lib/pbx-agent").exists() && !lab.path("etc/pbx-agent").exists());
    assert!(lab.path("etc/rancher/k3s/config.yaml").exists());
    let again = lab.answer(&["uninstall", "--yes"]);
    assert_eq!(
        String::from_utf8_lossy(&again.stdout),
        "pbx-agent is not installed on this node\n"
    );
}

// rule FILE-1: a mistake in the configuration is one line that names the file and the key, and nothing that stands in it.
#[test]
fn a_wrong_configuration_is_told_in_one_line() {
    let lab = Lab::new();
    lab.write(
        "etc/pbx-agent/config.yaml",
        "portal: https://a.example\nenrolment_token: canary\n",
    );
    let output = lab.answer(&["run"]);
    assert_eq!(output.status.code(), Some(1));
    let told = String::from_utf8(output.stderr).unwrap();
    assert_eq!(told.lines().count(), 1, "{told}");
    assert!(
        told.contains("config.yaml: unknown key `enrolment_token`"),
        "{told}"
    );
    assert!(
        lab.files_with(CANARY).len() == 1,
        "only where it was written"
    );
}

#[test]
fn state_written_by_63906f7_loads() {
    let lab = Lab::new();
    let fixture =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/state-63906f7");
    let read = |name: &str| std::fs::read_to_string(fixture.join(name)).unwrap();
    for name in ["bootstrap.json", "identity.json", "state.json"] {
        lab.write(&format!("var/lib/pbx-agent/{name}"), &read(name));
    }
    let before: serde_json::Value = serde_json::from_str(&read("expected-status.json")).unwrap();
    let status = lab.status();
    for field in [
        "agent_id",
        "enrolled",
        "document",
        "keys_created_at",
        "operation",
        "undelivered_events",
    ] {
        assert_eq!(status[field], before[field], "{field}");
    }
    // This portal never enrolled that identity, so a signed sync is rejected.
    let _agent = lab.start();
    lab.until("a sync with the stored identity", |lab| {
        lab.read("agent.log").contains("unknown_agent")
    });
    assert_eq!(lab.status()["agent_id"], before["agent_id"]);
}
