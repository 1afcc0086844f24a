//! The real program on a node with systemd: a container, made of Debian's packages alone. Its unit starts it, its timers fire, and
//! its power goes.
//!
//! What it talks to is this process, on the address that containers have their machine at.

use std::collections::BTreeSet;
use std::ops::Deref;

use crate::container::{Container, docker, image, is_static, told};
use crate::lab::{CANARY, Lab};

/// A thirtieth of a node's: a new program has twenty seconds, and it syncs every second.
const TEMPO: &str = "0.033";
const PROGRAM: &str = env!("CARGO_BIN_EXE_pbx-agent");
/// Where the real one lies in a container.
const REAL: &str = "/opt/pbx-agent";
const K3S: &str =
    "[Service]\nType=exec\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n";

/// A node, and what it talks to.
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
    /// A node that has started, with the agent's files on it and its unit enabled.
    fn new() -> Self {
        let container = Container::start(&node_image(), |it| it);
        let lab = Lab::secured(container.gateway());
        let unit = include_str!("../../../packaging/pbx-agent.service");
        lab.write("etc/systemd/system/pbx-agent.service", unit);
        lab.write("etc/systemd/system/k3s.service", K3S);
        lab.install_k3s();
        let program = lab.program(REAL, TEMPO, "1.4.0", "");
        lab.write_program("var/lib/pbx-agent/bin/pbx-agent", &program);

        let node = Self { container, lab };
        node.until("systemd is up", |node| node.is_up());
        node.copy(is_static(PROGRAM), REAL);
        node.copy(&format!("{}/.", node.lab.path("").display()), "/");
        node.exec(&["systemctl", "daemon-reload"]);
        node.exec(&["systemctl", "enable", "--now", "pbx-agent.service"]);
        node
    }

    fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        self.lab.until_told(what, || holds(self), || self.journal());
    }

    /// Waits for a report that comes from now on.
    fn reports_again(&self, what: &str) {
        let reports = || self.lab.at_portal()["reports"].as_u64();
        let before = reports();
        self.until(what, |_| reports() > before);
    }

    fn report(&self) -> serde_json::Value {
        self.lab.at_portal()["last_report"].clone()
    }
}

// rules CMD-1, CMD-6, CMD-7, CMD-8, FILE-2, RM-1, RM-2, UPD-1, UPD-2, UPD-3, UPD-5
// case T39, T41, T47
#[test]
fn a_node_with_systemd_lives() {
    let node = Node::new();
    node.until("the first sync", |node| !node.report().is_null());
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
    assert!(node.exec(&["ldd", REAL]).contains("statically linked"));

    node.exec(&["systemctl", "kill", "--signal=KILL", "pbx-agent.service"]);
    node.reports_again("killed");
    node.exec(&["systemctl", "restart", "pbx-agent.service"]);
    node.reports_again("restarted");
    told(&["network", "disconnect", "bridge", &node.id]);
    node.until("the cut is noticed", |node| {
        node.journal().contains("sync failed")
    });
    told(&["network", "connect", "bridge", &node.id]);
    node.reports_again("the network is back");

    let timer = "pbx-agent-rollback.timer";
    node.lab.release(REAL, TEMPO, "2026.12.1", "1.5.0", "");
    node.until("the update", |node| {
        node.report()["agent_version"] == "1.5.0"
    });
    node.until("it stays", |node| {
        node.status_of(&["systemctl", "is-active", timer]) != Some(0)
    });

    is_restored_without_its_agent(&node);

    // One that does not run at all, and one in whose trial the power goes.
    for (release, version, is_cut) in [("2026.12.2", "1.6.0", false), ("2026.12.3", "1.7.0", true)]
    {
        let ends = "[ \"$1\" = run ] && exit 1\n";
        node.lab.release(REAL, TEMPO, release, version, ends);
        node.until("the bad update", |node| {
            node.exec(&["cat", "/var/lib/pbx-agent/bin/pbx-agent"])
                .contains(version)
        });
        assert_eq!(node.exec(&["systemctl", "is-active", timer]), "active");
        if is_cut {
            node.cut_power();
            node.until("systemd is up again", |node| node.is_up());
            assert_eq!(node.exec(&["systemctl", "is-active", timer]), "active");
        }
        node.until("the timer puts the one before back", |node| {
            node.report()["update"]["rolled_back_from"] == version
        });
        assert_eq!(node.report()["agent_version"], "1.5.0");
    }

    let program = "/var/lib/pbx-agent/bin/pbx-agent";
    let status = node.exec(&[program, "status"]);
    assert!(
        status.contains("1.7.0 was put back") && !status.contains(CANARY),
        "{status}"
    );
    assert!(!node.journal().contains(CANARY));
    let nobody = docker(&["exec", "--user", "nobody", &node.id, REAL, "status"]);
    assert_eq!(nobody.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&nobody.stderr).contains("needs root"),
        "{nobody:?}"
    );

    let listed = node.exec(&[program, "uninstall"]);
    assert!(
        listed.contains("/etc/systemd/system/pbx-agent.service"),
        "{listed}"
    );
    node.exec(&[program, "uninstall", "--yes"]);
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

/// The reset is a unit of its own: it goes on when the agent dies, which waits for it afterwards and has no other.
fn is_restored_without_its_agent(node: &Node) {
    node.lab
        .prepare_snapshot(&node.exec(&["cat", "/etc/rancher/k3s/config.yaml"]));
    node.exec(&["touch", "/hold"]);
    let restore = serde_json::json!({"snapshot": "snapshot", "source": "s3"});
    let id = node.lab.post("cluster.restore", &restore);
    let unit = format!("pbx-restore-{id}.service");
    let state =
        |node: &Node| node.exec(&["systemctl", "show", "--value", "-p", "ActiveState", &unit]);
    node.until("the reset", |node| state(node) == "activating");
    node.exec(&["systemctl", "kill", "--signal=KILL", "pbx-agent.service"]);
    node.reports_again("killed in a reset");
    assert_eq!(state(node), "activating");
    node.exec(&["rm", "/hold"]);
    let view = || node.lab.portal.control().operation(&id).unwrap();
    node.until("the end of the restore", |_| view().ended_at.is_some());
    let view = serde_json::to_value(view()).unwrap();
    assert_eq!(view["state"], "succeeded", "{view}");
    let log = node.exec(&["cat", &format!("/var/lib/pbx-agent/restore/{id}.log")]);
    assert_eq!(log.matches("has been reset").count(), 1, "{log}");
}

#[test]
fn cloud_init_installs_with_a_read_only_usr_and_names_resolve_without_nss() {
    let container = Container::start(&node_image(), |it| it);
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
    lab.write_program(
        "srv/usr/lib/pbx-agent/install",
        include_str!("../../../packaging/install"),
    );
    let node = Node { container, lab };
    node.until("systemd is up", |node| node.is_up());
    node.enable_myhostname();
    node.copy(&format!("{}/.", node.lab.path("").display()), "/");
    node.copy(is_static(PROGRAM), "/srv/usr/lib/pbx-agent/pbx-agent");
    let pack = "tar -c -C /srv usr | gzip -1 | tee /run/pbx-agent.tar.gz | sha256sum";
    let hash = node.exec(&["sh", "-c", pack]);
    node.exec(&["mount", "--bind", "-o", "ro", "/usr", "/usr"]);
    assert_eq!(node.status_of(&["touch", "/usr/lib/probe"]), Some(1));

    let (_, script) = include_str!("../../../packaging/cloud-init.yaml")
        .split_once("  - |\n")
        .unwrap();
    node.exec(&["sh", "-c", &script.replace("REPLACE", &hash[..64])]);
    node.until("the first sync", |node| node.report()["k3s"]["api"] == "up");
}

// rule SYNC-5
#[test]
fn a_hanging_restart_does_not_block_a_restore() {
    let node = Node::new();
    node.until("the first sync", |node| !node.report().is_null());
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
    node.lab.desire(document);
    node.until("the restart hangs", |node| {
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
    node.until("the restore", |node| {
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

[[population]]
name = "nodes"
count = 20
tempo = 0.05

[[expect]]
enrolled = { exactly = "all" }
"#;

// rules CMD-5, CMD-8, CMD-9
#[test]
fn simulated_agents_load_a_portal_and_touch_nothing_of_their_machine() {
    let lab = Lab::new();
    let input = serde_json::json!({"cluster_id": "c", "node_name": "n", "count": 20});
    let input = serde_json::from_value(input).unwrap();
    let (made, _) = lab.portal.control().make_tokens(&input).unwrap();
    let made = serde_json::to_value(made).unwrap();
    let tokens = made["tokens"].as_array().unwrap().iter();
    let tokens: String = tokens.map(|token| format!("{token}\n")).collect();

    let image = node_image();
    let mut create = vec!["create", "--network", "host", "--user", "nobody"];
    create.extend(["--entrypoint", REAL, image.as_str(), "simulate"]);
    create.extend(["/opt/scenario.toml", "--tokens", "/opt/tokens", "--portal"]);
    create.push(lab.portal.agents_url.as_str());
    let id = told(&create);
    for (name, text) in [("scenario.toml", SCENARIO), ("tokens", &tokens)] {
        lab.write(name, text);
        let file = lab.path(name).display().to_string();
        told(&["cp", &file, &format!("{id}:/opt/{name}")]);
    }
    told(&["cp", is_static(PROGRAM), &format!("{id}:{REAL}")]);
    let on_disk = || {
        let changes = told(&["diff", &id]);
        changes.lines().map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let before = on_disk();
    let ran = docker(&["start", "--attach", &id]);
    let after = on_disk();
    docker(&["rm", "--volumes", &id]);
    let verdict = String::from_utf8_lossy(&ran.stdout);
    let last = verdict.trim().lines().last().unwrap_or_default();
    assert!(ran.status.success() && last.starts_with("PASS"), "{ran:?}");
    assert_eq!(after, before, "nothing else on the disk is another");
    let agents = lab.portal.control().agents(&Default::default()).unwrap();
    assert_eq!(agents.agents.len(), 20);
}
