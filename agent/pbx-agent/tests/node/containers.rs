//! Tests the real binary under systemd, in a container built only from Debian packages: its unit,
//! its timers and power cuts.
//!
//! The test process serves the portal and the other APIs at the container's gateway address.

mod failing_k3s;
mod harmless_events;
mod k3s_settings;
mod watchdog;

use std::collections::BTreeSet;
use std::ops::Deref;

use crate::container::{Container, docker, docker_stdout, image, require_static};
use crate::lab::{CANARY, Lab, NODE};

/// A thirtieth of real time: the rollback timer is twenty seconds, and the agent syncs every
/// second.
const TIME_SCALE: &str = "0.033";
const BINARY: &str = env!("CARGO_BIN_EXE_pbx-agent");
/// The path of the real binary in the container.
const CONTAINER_BINARY: &str = "/opt/pbx-agent";
const LOGIN_SCRIPT: &str = "/etc/profile.d/pbx-agent.sh";
const K3S: &str =
    "[Service]\nType=exec\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n";

/// A container and the services that it uses.
struct Node {
    container: Container,
    lab: Lab,
}

impl Deref for Node {
    type Target = Container;

    fn deref(&self) -> &Container {
        &self.container
    }
}

fn node_image() -> String {
    image(env!("CARGO_MANIFEST_DIR"), &["pbx-node", "bookworm"])
}

impl Node {
    /// Starts a node with the agent installed and its unit enabled.
    fn new() -> Self {
        Self::with(|_| {})
    }

    /// Like [`Node::new`], after `prepare` has changed the node's files.
    fn with(prepare: impl FnOnce(&Lab)) -> Self {
        let container = Container::start(&node_image(), &[]);
        let lab = Lab::secured(container.gateway());
        let unit = include_str!("../../../packaging/pbx-agent.service");
        lab.write("etc/systemd/system/pbx-agent.service", unit);
        lab.write("etc/systemd/system/k3s.service", K3S);
        lab.install_k3s();
        lab.kubernetes.booted(NODE, "first");
        let binary = lab.agent_script(CONTAINER_BINARY, TIME_SCALE, "1.4.0", "");
        lab.write_executable("var/lib/pbx-agent/bin/pbx-agent", &binary);
        prepare(&lab);

        let node = Self { container, lab };
        node.wait_until("systemd is up", |node| node.is_up());
        node.copy(require_static(BINARY), CONTAINER_BINARY);
        node.copy(&format!("{}/.", node.lab.path("").display()), "/");
        node.exec(&["systemctl", "daemon-reload"]);
        node.exec(&["systemctl", "enable", "--now", "pbx-agent.service"]);
        node
    }

    fn wait_until(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        self.lab
            .until_with_log(description, || condition(self), || self.journal());
    }

    /// Waits for a new sync report.
    fn wait_for_report(&self, description: &str) {
        let reports = || self.lab.portal_record()["reports"].as_u64();
        let before = reports();
        self.wait_until(description, |_| reports() > before);
    }

    /// Runs a command in a user's login shell, as `sudo -i` does.
    fn login(&self, user: &str, command: &str) -> String {
        self.exec(&["su", "--login", "--shell=/bin/bash", user, "-c", command])
    }

    fn report(&self) -> serde_json::Value {
        self.lab.portal_record()["last_report"].clone()
    }
}

// rules CMD-1, CMD-6, CMD-7, CMD-8, FILE-2, RM-1, RM-2, UPD-1, UPD-2, UPD-3, UPD-5 The updater was
// killed with its service: https://github.com/tailscale/tailscale/issues/10229 A rolled-back update
// was retried at once: https://github.com/bottlerocket-os/bottlerocket-update-operator/issues/123 A
// timer was lost in a reboot: https://github.com/systemd/systemd/issues/13485
#[test]
fn full_lifecycle_under_systemd() {
    let node = Node::new();
    node.wait_until("the first sync", |node| !node.report().is_null());
    assert_eq!(
        node.exec(&["systemctl", "is-active", "k3s.service"]),
        "active"
    );
    assert_eq!(node.report()["k3s"]["unit"], "active");
    assert_eq!(
        node.exec(&["systemctl", "is-enabled", "k3s.service"]),
        "enabled"
    );

    let listening = node.exec(&[
        "ss",
        "--no-header",
        "--listening",
        "--tcp",
        "--udp",
        "--processes",
    ]);
    assert!(!listening.contains("pbx-agent"), "{listening}");
    assert!(
        node.exec(&["ldd", CONTAINER_BINARY])
            .contains("statically linked")
    );

    node.exec(&["systemctl", "kill", "--signal=KILL", "pbx-agent.service"]);
    node.wait_for_report("killed");
    node.exec(&["systemctl", "restart", "pbx-agent.service"]);
    node.wait_for_report("restarted");
    docker_stdout(&["network", "disconnect", "bridge", &node.id]);
    node.wait_until("the disconnection is logged", |node| {
        node.journal().contains("sync failed")
    });
    docker_stdout(&["network", "connect", "bridge", &node.id]);
    node.wait_for_report("the network is back");

    let timer = "pbx-agent-rollback.timer";
    node.lab
        .release(CONTAINER_BINARY, TIME_SCALE, "2026.12.1", "1.5.0", "");
    node.wait_until("the update", |node| {
        node.report()["agent_version"] == "1.5.0"
    });
    node.wait_until("the update is committed", |node| {
        node.status_of(&["systemctl", "is-active", timer]) != Some(0)
    });

    assert_restore_survives_agent_kill(&node);

    // Two updates that fail to run. The power is cut during the second one's trial.
    for (release, version, cut_power) in
        [("2026.12.2", "1.6.0", false), ("2026.12.3", "1.7.0", true)]
    {
        let failing_prelude = "[ \"$1\" = run ] && exit 1\n";
        node.lab.release(
            CONTAINER_BINARY,
            TIME_SCALE,
            release,
            version,
            failing_prelude,
        );
        node.wait_until("the bad update", |node| {
            node.exec(&["cat", "/var/lib/pbx-agent/bin/pbx-agent"])
                .contains(version)
        });
        assert_eq!(node.exec(&["systemctl", "is-active", timer]), "active");
        if cut_power {
            node.cut_power();
            node.wait_until("systemd is up again", |node| node.is_up());
            assert_eq!(node.exec(&["systemctl", "is-active", timer]), "active");
        }
        node.wait_until("the timer restores the previous binary", |node| {
            node.report()["update"]["rolled_back_from"] == version
        });
        assert_eq!(node.report()["agent_version"], "1.5.0");
    }

    let binary = "/var/lib/pbx-agent/bin/pbx-agent";
    let status = node.exec(&[binary, "status"]);
    assert!(
        status.contains("1.7.0 was rolled back") && !status.contains(CANARY),
        "{status}"
    );
    assert!(!node.journal().contains(CANARY));
    let unprivileged = docker(&[
        "exec",
        "--user",
        "nobody",
        &node.id,
        CONTAINER_BINARY,
        "status",
    ]);
    assert_eq!(unprivileged.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&unprivileged.stderr).contains("needs root"),
        "{unprivileged:?}"
    );

    let listed = node.exec(&[binary, "uninstall"]);
    assert!(
        listed.contains("/etc/systemd/system/pbx-agent.service"),
        "{listed}"
    );
    node.exec(&[binary, "uninstall", "--yes"]);
    assert_ne!(
        node.status_of(&["systemctl", "cat", "pbx-agent.service"]),
        Some(0)
    );
    assert_ne!(node.status_of(&["ls", "/var/lib/pbx-agent"]), Some(0));
    assert_eq!(
        node.exec(&["systemctl", "is-active", "k3s.service"]),
        "active"
    );
}

/// The reset runs in its own unit and continues when the agent is killed. The restarted agent waits
/// for it and does not start another.
fn assert_restore_survives_agent_kill(node: &Node) {
    node.lab
        .prepare_snapshot(&node.exec(&["cat", "/etc/rancher/k3s/config.yaml"]));
    node.exec(&["touch", "/hold"]);
    let restore = serde_json::json!({"snapshot": "snapshot", "source": "s3"});
    let id = node.lab.post("cluster.restore", &restore);
    let unit = format!("pbx-restore-{id}.service");
    let state =
        |node: &Node| node.exec(&["systemctl", "show", "--value", "-p", "ActiveState", &unit]);
    node.wait_until("the reset", |node| state(node) == "activating");
    node.exec(&["systemctl", "kill", "--signal=KILL", "pbx-agent.service"]);
    node.wait_for_report("killed in a reset");
    assert_eq!(state(node), "activating");
    node.exec(&["rm", "/hold"]);
    let view = || node.lab.portal.control().operation(&id).unwrap();
    node.wait_until("the end of the restore", |_| view().ended_at.is_some());
    let view = serde_json::to_value(view()).unwrap();
    assert_eq!(view["state"], "succeeded", "{view}");
    let log = node.exec(&["cat", &format!("/var/lib/pbx-agent/restore/{id}.log")]);
    assert_eq!(log.matches("has been reset").count(), 1, "{log}");
    node.wait_until("the removal of the reset's unit", |node| {
        node.status_of(&["systemctl", "cat", &unit]) != Some(0)
    });
}

// rule CMD-14
#[test]
fn check_and_restore_agree_on_a_link_that_the_unit_hides() {
    const SNAPSHOTS: &str = "/var/lib/rancher/k3s/server/db/snapshots";
    let node = Node::new();
    node.wait_until("the first sync", |node| !node.report().is_null());
    node.lab
        .prepare_snapshot(&node.exec(&["cat", "/etc/rancher/k3s/config.yaml"]));
    node.exec(&["mkdir", "-p", SNAPSHOTS]);
    node.copy(&node.lab.path("snapshot").display().to_string(), "/");
    let link_into = |directory: &str| {
        node.exec(&["cp", "/snapshot", directory]);
        node.exec(&["ln", "-sf", &format!("{directory}/snapshot"), SNAPSHOTS]);
    };
    let check = || {
        let command = "/var/lib/pbx-agent/bin/pbx-agent snapshot check snapshot --json || true";
        serde_json::from_str::<serde_json::Value>(&node.exec(&["sh", "-c", command])).unwrap()
    };

    for directory in ["/root", "/var/tmp"] {
        link_into(directory);
        let report = check();
        assert_eq!(report["result"], "rejected", "{report}");
        let params = serde_json::json!({"snapshot": "snapshot", "source": "local"});
        let id = node.lab.post("cluster.restore", &params);
        let view = || node.lab.portal.control().operation(&id).unwrap();
        node.wait_until("the end of the restore", |_| view().ended_at.is_some());
        let message = view().events.pop().unwrap().message.unwrap();
        assert_eq!(report["reason"], message);
        assert!(
            message.contains("replace the link with a copy"),
            "{message}"
        );
    }

    link_into("/var/lib");
    assert_eq!(check()["result"], "restorable");
}

// rule OP-3
#[test]
fn failed_reset_and_failed_start_show_the_reason_of_k3s() {
    let node = Node::new();
    node.wait_until("the first sync", |node| !node.report().is_null());
    node.lab
        .prepare_snapshot(&node.exec(&["cat", "/etc/rancher/k3s/config.yaml"]));
    let snapshots = "/var/lib/rancher/k3s/server/db/snapshots";
    node.exec(&["mkdir", "-p", snapshots]);
    node.copy(&node.lab.path("snapshot").display().to_string(), snapshots);
    let restore = || {
        let params = serde_json::json!({"snapshot": "snapshot", "source": "local"});
        let id = node.lab.post("cluster.restore", &params);
        let view = || node.lab.portal.control().operation(&id).unwrap();
        node.wait_until("the end of the restore", |_| view().ended_at.is_some());
        serde_json::json!(view()).to_string()
    };
    let failing = r#"#!/bin/sh
echo "level=fatal msg=\"wrong token $(sed -n 's/^token: "\(.*\)"/\1/p' /etc/rancher/k3s/config.yaml)\"" >&2
exit 1
"#;
    node.lab.write_executable("failing", failing);
    node.copy(&node.lab.path("failing").display().to_string(), "/failing");

    node.exec(&["cp", "/usr/local/bin/k3s", "/working"]);
    node.exec(&["cp", "/failing", "/usr/local/bin/k3s"]);
    let view = restore();
    let expected = "wrong token [redacted]; k3s keeps its previous data; it is running";
    assert!(view.contains(expected), "{view}");
    assert_eq!(node.exec(&["systemctl", "is-active", "k3s"]), "active");
    node.wait_until("the removal of the failed unit", |node| {
        !node
            .exec(&["systemctl", "list-units", "--all"])
            .contains("pbx-restore-")
    });

    node.exec(&["cp", "/working", "/usr/local/bin/k3s"]);
    let change = r"s|Type=exec|Type=notify\nRestart=always\nRestartSec=5|; s|/bin/sleep|/failing|";
    node.exec(&["sed", "-i", change, "/etc/systemd/system/k3s.service"]);
    let view = restore();
    // The unit is broken with the previous data too.
    let expected = "k3s failed to start: wrong token [redacted]; k3s has its previous data again; it does not work, because k3s \
                    keeps exiting: wrong token [redacted]";
    assert!(view.contains(expected), "{view}");
    node.wait_until("the problem", |node| {
        let problems = node.report()["problems"].to_string();
        problems.contains("k3s fails to start: wrong token [redacted]")
    });
    let id = node.lab.post("diag.collect", &serde_json::json!({}));
    let view = || serde_json::json!(node.lab.portal.control().operation(&id).unwrap());
    node.wait_until("the diagnostics", |_| view()["state"] == "succeeded");
    let unpack = r#"echo "$0" | base64 -d | tar -xzO k3s.log"#;
    let log = node.exec(&[
        "sh",
        "-c",
        unpack,
        view()["result"]["bundle"].as_str().unwrap(),
    ]);
    assert!(log.contains("wrong token [redacted]"), "{log}");
}

#[test]
fn cloud_init_installs_with_read_only_usr_and_resolves_without_nss() {
    let container = Container::start(&node_image(), &[]);
    let lab = Lab::secured(container.gateway());
    for file in ["etc/pbx-agent/config.yaml", "etc/rancher/k3s/k3s.yaml"] {
        lab.write(
            file,
            &lab.read(file).replace(
                &format!("http://{}", container.gateway()),
                "http://lab.test",
            ),
        );
    }
    lab.write("etc/systemd/system/k3s.service", K3S);
    lab.write(
        "srv/usr/lib/pbx-agent/pbx-agent.service",
        include_str!("../../../packaging/pbx-agent.service"),
    );
    let key = lab.portal.control().release_keys().remove(0).public;
    lab.write(
        "etc/systemd/system/pbx-agent.service.d/lab.conf",
        &format!("[Service]\nEnvironment=PBX_RELEASE_KEYS={key} PBX_AGENT_VERSION=1.4.0 PBX_AGENT_TEMPO={TIME_SCALE}\n"),
    );
    let mut document = lab.document("2026.11.1", "1.4.0", false);
    document["addons"] = serde_json::json!([]);
    lab.set_desired(document);
    lab.write_executable(
        "srv/usr/lib/pbx-agent/install",
        include_str!("../../../packaging/install"),
    );
    let node = Node { container, lab };
    node.wait_until("systemd is up", |node| node.is_up());
    node.enable_myhostname();
    node.copy(&format!("{}/.", node.lab.path("").display()), "/");
    node.copy(require_static(BINARY), "/srv/usr/lib/pbx-agent/pbx-agent");
    let pack = "tar -c -C /srv usr | gzip -1 | tee /run/pbx-agent.tar.gz | sha256sum";
    let hash = node.exec(&["sh", "-c", pack]);
    node.exec(&["mount", "--bind", "-o", "ro", "/usr", "/usr"]);
    assert_eq!(node.status_of(&["touch", "/usr/lib/probe"]), Some(1));

    let (_, script) = include_str!("../../../packaging/cloud-init.yaml")
        .split_once("  - |\n")
        .unwrap();
    let (script, _) = script.split_once("write_files:").unwrap();
    let script = script.replace("@SHA256_AMD64@", &hash[..64]);
    let script = script.replace("@SHA256_ARM64@", &hash[..64]);
    // The test of the fleet guide covers the download.
    let curl = "curl() { cp /run/pbx-agent.tar.gz .; }";
    node.exec(&["sh", "-c", &format!("{curl}\n{script}")]);
    node.wait_until("the document", |node| {
        node.report()["document"]["applied_generation"] == 1
    });

    assert!(node.login("root", "pbx-agent status").contains(NODE));
    assert!(!node.login("nobody", "echo $PATH").contains("pbx-agent"));
    let modes = ["stat", "-c%a", "/var/lib/pbx-agent", LOGIN_SCRIPT];
    assert_eq!(node.exec(&modes), "700\n644");

    // A self-update runs no installer, and an image may empty /etc.
    node.exec(&["rm", LOGIN_SCRIPT]);
    node.exec(&["systemctl", "restart", "pbx-agent.service"]);
    node.wait_until("the login script", |node| {
        node.status_of(&["test", "-e", LOGIN_SCRIPT]) == Some(0)
    });
    node.login("root", "pbx-agent uninstall --yes");
    let find = ["find", "/etc", "/var/lib", "-name", "*pbx-agent*"];
    assert_eq!(node.exec(&find), "");
}

// rule UPD-9
#[test]
fn check_notices_a_file_that_the_unit_hides() {
    let node = Node::new();
    node.wait_until("the first sync", |node| !node.report().is_null());
    let check_with_ca_in = |directory: &str| {
        let script = format!(
            "mkdir -p {directory} && cp /etc/pbx-agent/ca.pem {directory} && \
             sed -i 's|^ca_file:.*|ca_file: {directory}/ca.pem|' /etc/pbx-agent/config.yaml && \
             /var/lib/pbx-agent/bin/pbx-agent check 2>&1; echo exit $?"
        );
        node.exec(&["sh", "-c", &script])
    };

    for directory in ["/root", "/var/tmp"] {
        let output = check_with_ca_in(directory);
        assert!(output.contains("hides a file"), "{output}");
        assert!(output.contains(&format!("{directory}/ca.pem")), "{output}");
        assert!(output.ends_with("exit 3"), "{output}");
    }
    let passed = "pbx-agent can start on this node\nexit 0";
    assert_eq!(check_with_ca_in("/srv/ca"), passed);
    let relative =
        "cd /srv && touch d.toml && /var/lib/pbx-agent/bin/pbx-agent check --dialect d.toml";
    node.exec(&["sh", "-c", relative]);

    node.exec(&["systemctl", "stop", "pbx-agent.service"]);
    let output = check_with_ca_in("/root");
    assert!(output.contains("pbx-agent is not running"), "{output}");
    assert!(output.ends_with(passed), "{output}");
}

// rule SYNC-5
#[test]
fn hanging_restart_does_not_block_restore() {
    let node = Node::new();
    node.wait_until("the first sync", |node| !node.report().is_null());
    node.lab
        .prepare_snapshot(&node.exec(&["cat", "/etc/rancher/k3s/config.yaml"]));
    node.exec(&[
        "sed",
        "-i",
        "s/Type=exec/Type=notify\\nTimeoutStartSec=0/",
        "/etc/systemd/system/k3s.service",
    ]);
    node.exec(&["systemctl", "daemon-reload"]);
    // With an add-on, the agent would first wait for k3s to rescan its manifests.
    let mut document = node.lab.document("2026.11.1", "1.4.0", false);
    document["addons"] = serde_json::json!([]);
    node.lab.set_desired(document);
    node.wait_until("the restart hangs", |node| {
        node.report()["k3s"]["unit"] == "activating"
    });
    node.exec(&[
        "sed",
        "-i",
        "s/Type=notify/Type=exec/",
        "/etc/systemd/system/k3s.service",
    ]);
    let id = node.lab.post(
        "cluster.restore",
        &serde_json::json!({"snapshot": "snapshot", "source": "s3"}),
    );
    node.wait_until("the restore", |node| {
        serde_json::json!(node.lab.portal.control().operation(&id).unwrap())["state"] == "succeeded"
    });
    assert!(
        !node
            .exec(&["journalctl", "-u", "pbx-agent"])
            .contains("the task timed out")
    );
}

const SCENARIO: &str = r#"
name = "touches-nothing"
duration = "30s"
warm_up = "5s"
# Other tiers share the machine, and this test measures no time.
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }

[[population]]
name = "nodes"
count = 20
tempo = 0.05

[[expect]]
enrolled = { exactly = "all" }
"#;

// rules CMD-5, CMD-8, CMD-9
#[test]
fn simulate_loads_portal_without_changing_files() {
    let lab = Lab::new();
    let input = serde_json::json!({"cluster_id": "c", "node_name": "n", "count": 20});
    let input = serde_json::from_value(input).unwrap();
    let (issued, _) = lab.portal.control().make_tokens(&input).unwrap();
    let issued = serde_json::to_value(issued).unwrap();
    let tokens: String = issued["tokens"]
        .as_array()
        .unwrap()
        .iter()
        .map(|token| format!("{token}\n"))
        .collect();

    let image = node_image();
    let mut create = vec!["create", "--network", "host", "--user", "nobody"];
    create.extend(["--entrypoint", CONTAINER_BINARY, image.as_str(), "simulate"]);
    create.extend(["/opt/scenario.toml", "--tokens", "/opt/tokens", "--portal"]);
    create.push(lab.portal.agents_url.as_str());
    let id = docker_stdout(&create);
    for (name, text) in [("scenario.toml", SCENARIO), ("tokens", &tokens)] {
        lab.write(name, text);
        let file = lab.path(name).display().to_string();
        docker_stdout(&["cp", &file, &format!("{id}:/opt/{name}")]);
    }
    docker_stdout(&[
        "cp",
        require_static(BINARY),
        &format!("{id}:{CONTAINER_BINARY}"),
    ]);
    let on_disk = || {
        let changes = docker_stdout(&["diff", &id]);
        changes.lines().map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let before = on_disk();
    let output = docker(&["start", "--attach", &id]);
    let after = on_disk();
    docker(&["rm", "--volumes", &id]);
    let verdict = String::from_utf8_lossy(&output.stdout);
    let last = verdict.trim().lines().last().unwrap_or_default();
    assert!(
        output.status.success() && last.starts_with("PASS"),
        "{output:?}"
    );
    assert_eq!(after, before, "no file was changed");
    let agents = lab.portal.control().agents(&Default::default()).unwrap();
    assert_eq!(agents.agents.len(), 20);
}
