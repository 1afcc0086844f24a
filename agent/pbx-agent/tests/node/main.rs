//! Tests the real binary on a node rooted in a directory: the files that it writes, the portal's
//! view and its status output.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[cfg(feature = "lab")]
#[path = "../../../../e2e/boot_image.rs"]
mod boot_image;
#[cfg(feature = "lab")]
#[path = "../../../../e2e/container/mod.rs"]
mod container;
#[cfg(feature = "lab")]
mod containers;
#[cfg(feature = "lab")]
mod contract;
#[cfg(feature = "lab")]
#[path = "../../../../e2e/fault_injection.rs"]
mod fault_injection;
#[cfg(feature = "lab")]
mod first_day;
#[cfg(feature = "lab")]
mod hostile;
mod lab;
#[cfg(feature = "lab")]
mod lifecycle;
#[cfg(feature = "lab")]
mod machine;
#[cfg(feature = "lab")]
mod monitoring;
#[cfg(feature = "lab")]
mod power;
#[cfg(feature = "lab")]
mod releases;
#[cfg(feature = "lab")]
mod supervisor;

use lab::{CANARY, Lab, NODE};

/// A node with a running agent that has enrolled and synced.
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
fn new_node_enrolls_configures_k3s_and_syncs() {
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

// rule FILE-9
#[test]
fn enrollment_keeps_own_k3s_settings_and_logs_the_changed_keys() {
    const CONFIG: &str = "etc/rancher/k3s/config.yaml";
    let lab = Lab::new();
    let own = "# Ours\ntls-san: [k3s.example]\ncluster-cidr: 10.50.0.0/16\n";
    let original = format!("{own}etcd-s3-secret-key: {CANARY}\n");
    lab.write(CONFIG, &original);
    let agent = lab.start();
    lab.until("the enrollment", |lab| lab.status()["enrolled"] == true);
    assert_eq!(agent.stop(), Some(0));

    let config = lab.read(CONFIG);
    assert!(
        config.starts_with(own) && !config.contains(CANARY),
        "{config}"
    );
    let copy = format!("{CONFIG}.before-enrollment-1");
    assert_eq!(lab.read(&copy), original);
    assert_eq!((lab.mode(CONFIG), lab.mode(&copy)), (0o600, 0o600));
    let log = lab.read("agent.log");
    assert!(log.contains("; removing etcd-s3-secret-key;"), "{log}");
    assert!(log.contains(&copy) && !log.contains(CANARY), "{log}");
}

// rules ENR-2, ENR-12, FILE-15
#[test]
fn configured_server_id_replaces_the_metadata_service() {
    let lab = Lab::new();
    let path = "etc/pbx-agent/config.yaml";
    let metadata = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    metadata.set_nonblocking(true).unwrap();
    let configure = |id: &str| {
        let config = lab.read(path);
        let address = metadata.local_addr().unwrap();
        let (others, _) = config.split_once("metadata_url").unwrap();
        lab.write(
            path,
            &format!("{others}metadata_url: http://{address}/\nserver_id: {id}\n"),
        );
    };
    for invalid in ["", "-1", "1.5", "i-0abc", "[42]", "18446744073709551616"] {
        configure(invalid);
        let problems = lab.status()["problems"].to_string();
        assert!(
            problems.contains("invalid `server_id`"),
            "{invalid}: {problems}"
        );
    }
    let run_until = |id: &str, condition: fn(&Lab) -> bool| {
        configure(id);
        let agent = lab.start();
        lab.until(id, condition);
        assert_eq!(agent.stop(), Some(0));
    };
    // The token is bound to server 42.
    run_until("7", |lab| lab.path("run/pbx-agent/failure").exists());
    run_until("42", |lab| lab.status()["enrolled"] == true);
    run_until("43", |lab| lab.status()["idle_code"] == "cloned_disk");
    run_until("'42'", |lab| lab.status()["idle_code"].is_null());
    assert!(
        metadata.accept().is_err(),
        "the metadata service was contacted"
    );
}

#[test]
fn agent_uses_configured_dialect() {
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
fn dialect_manifest_verifies_before_and_after_restart() {
    let text = include_str!("../../../../e2e/reference_portal/all-different.toml");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let lab = Lab::with_dialect(agent_drive::client::read_dialect(file.path()).unwrap());
    lab.write("dialect.toml", text);
    lab.install_machine();
    let real = env!("CARGO_BIN_EXE_pbx-agent");
    lab.write_executable("agent", &lab.agent_script(real, "0.01", "1.4.0", ""));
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

// rule WIRE-10
#[test]
fn dialect_adds_fields_and_needs_every_label() {
    let text = include_str!("../../../../e2e/reference_portal/other-fields.toml");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let lab = Lab::with_dialect(agent_drive::client::read_dialect(file.path()).unwrap());
    lab.write("dialect.toml", text.split("[labels]").next().unwrap());
    let agent = lab.start();
    lab.until("the error", |lab| {
        lab.read("agent.log").contains("set region under [labels]")
    });
    drop(agent);

    lab.write("dialect.toml", text);
    let agent = lab.start();
    lab.until("the first sync", |lab| {
        lab.status()["last_sync"].is_string()
    });
    assert_eq!(agent.stop(), Some(0));
}

// rule ENR-5: if the configuration is a symlink, the token is removed from its target.
#[test]
fn enr_5_token_is_removed_through_symlink() {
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

// rule UPD-4: this binary was built without release keys.
#[cfg(feature = "lab")]
#[test]
fn upd_4_agent_without_release_keys_applies_nothing() {
    let (lab, agent) = enrolled();
    lab.set_document("2026.11.1", "1.4.0");
    let document = |lab: &Lab| lab.portal_record()["last_report"]["document"].clone();
    lab.until("the manifest to be rejected", |lab| {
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

// rule CMD-2: the status of a running and a stopped agent.
#[test]
fn cmd_2_status_shows_node_state_without_secrets() {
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
    let assert_status = |is_running: bool| {
        let status = lab.status();
        assert_eq!(status["enrolled"], true, "{status}");
        assert_eq!(status["node_name"], NODE);
        assert!(status["agent_id"].is_string() && status["keys_created_at"].is_string());
        assert_eq!(status["idle_reason"], serde_json::Value::Null);
        assert!(!status.to_string().contains(CANARY));
        let problems = status["problems"].to_string();
        assert_eq!(problems.contains("the agent is not running"), !is_running);
    };
    assert_status(true);
    let second = lab.run_command(&["run"]);
    assert_eq!(second.status.code(), Some(3), "{second:?}");
    assert!(String::from_utf8_lossy(&second.stderr).contains("another pbx-agent runs"));
    assert_eq!(agent.stop(), Some(0));
    assert_status(false);
}

// rules CMD-3, CMD-9, RM-1, RM-2, RM-3
#[test]
fn uninstall_keeps_k3s() {
    let (lab, agent) = enrolled();
    assert_eq!(
        lab.run_command(&["uninstall", "--yes"]).status.code(),
        Some(3),
        "the agent is still running"
    );
    agent.stop();
    let listed = String::from_utf8(lab.run_command(&["uninstall"]).stdout).unwrap();
    assert!(
        listed.contains("/var/lib/pbx-agent/\n") && listed.contains("/etc/pbx-agent/\n"),
        "{listed}"
    );
    let removed = lab.run_command(&["uninstall", "--yes"]);
    assert!(removed.status.success(), "{removed:?}");
    assert!(!lab.path("var/lib/pbx-agent").exists() && !lab.path("etc/pbx-agent").exists());
    assert!(lab.path("etc/rancher/k3s/config.yaml").exists());
    let again = lab.run_command(&["uninstall", "--yes"]);
    assert_eq!(
        String::from_utf8_lossy(&again.stdout),
        "pbx-agent is not installed on this node\n"
    );
}

// rule FILE-1: a configuration error is one line that names the file and the key but quotes no
// value.
#[test]
fn invalid_configuration_is_reported_in_one_line() {
    let lab = Lab::new();
    lab.write(
        "etc/pbx-agent/config.yaml",
        "portal: https://a.example\nenrolment_token: canary\n",
    );
    let output = lab.run_command(&["run"]);
    assert_eq!(output.status.code(), Some(1));
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
    assert!(
        stderr.contains("config.yaml: unknown key `enrolment_token`"),
        "{stderr}"
    );
    assert!(
        lab.files_with(CANARY).len() == 1,
        "the secret is only in the configuration file"
    );
}

#[test]
fn state_written_by_63906f7_loads() {
    assert_state_loads("63906f7");
}

#[test]
fn state_written_by_542f69a_loads() {
    assert_state_loads("542f69a");
}

#[test]
fn state_written_by_8a8ea4d9_loads() {
    assert_state_loads("8a8ea4d9");
}

#[test]
fn state_written_by_0_8_0_loads() {
    assert_state_loads("0.8.0");
}

#[test]
fn state_written_by_0_9_0_loads() {
    assert_state_loads("0.9.0");
}

fn assert_state_loads(release: &str) {
    let lab = Lab::new();
    let fixture = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(format!("tests/fixtures/state-{release}"));
    let read = |name: &str| std::fs::read_to_string(fixture.join(name)).unwrap();
    for name in ["bootstrap.json", "identity.json", "state.json"] {
        lab.write(&format!("var/lib/pbx-agent/{name}"), &read(name));
    }
    let before: serde_json::Value = serde_json::from_str(&read("expected-status.json")).unwrap();
    let status = lab.status();
    for (field, value) in before.as_object().unwrap() {
        assert_eq!(status[field], *value, "{field}");
    }
    // This portal never enrolled that identity, so a signed sync is rejected.
    let _agent = lab.start();
    lab.until("a sync with the stored identity", |lab| {
        lab.read("agent.log").contains("unknown_agent")
    });
    assert_eq!(lab.status()["agent_id"], before["agent_id"]);
}
