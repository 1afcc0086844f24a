//! Whether k3s would run what the portal asked, and what a new enrollment removes.

use agent_core::pbx::task::DropIns;
use protocol::pbx::sync::IngressMode;
use serde_json::Value;

use super::*;
use crate::conditions::Condition;
use crate::host::k3s::review::K3sActivity;
use crate::host::systemd::Launch;

const EARLY: &str = "/etc/rancher/k3s/config.yaml.d/10-own.yaml";
const LATE: &str = "/etc/rancher/k3s/config.yaml.d/70-own.yaml";
const MEMBERSHIP: &str = "/etc/rancher/k3s/config.yaml.d/60-pbx-join.yaml";
const SNAPSHOTS: &str = "/etc/rancher/k3s/config.yaml.d/50-pbx-snapshots.yaml";
const RECORD: &str = "/etc/rancher/k3s/pbx-written-keys.json";
const PENDING_TOKENS: &str = "/var/lib/pbx-agent/portal-tokens.json";
const SECRET: &str = "canary-secret";

fn first() -> Value {
    json!({"cluster-init": true})
}

impl Server {
    /// A new server with the operator's `config.yaml`.
    async fn with_config(own: &str) -> Self {
        let server = Self::unused().await;
        server.write(CONFIG, own);
        server
    }

    /// A first server whose k3s has started.
    async fn started(ingress: IngressMode) -> Self {
        let server = Self::with_config("").await;
        server.enroll(&first()).await;
        server.apply_document(ingress);
        server.node.first_start().start(2).await.unwrap();
        server.store_cluster(TOKEN);
        assert_eq!(server.differences(), [""; 0]);
        server
    }

    async fn enroll(&self, config: &Value) {
        self.accept(config);
        // The step is repeated after a crash.
        for _ in 0..2 {
            self.node.setup().configure_k3s().await.unwrap();
        }
    }

    fn apply_document(&self, ingress: IngressMode) {
        let drop_ins = DropIns {
            snapshot_schedule: "0 */6 * * *".to_owned(),
            snapshot_retention: 14,
            ingress_mode: Some(ingress),
        };
        let k3s = &self.node.0.k3s;
        k3s.write_drop_ins(&drop_ins, Some("earlier")).unwrap();
    }

    fn store_cluster(&self, token: &str) {
        self.write_member("n-1-old", &[]);
        self.write("token", format!("K10ab::server:{token}\n"));
    }

    fn empty(&self) {
        fs::remove_dir_all(self.path("/var/lib/rancher/k3s")).unwrap();
        let _ = fs::remove_file(self.path(RUNNING));
    }

    fn remove(&self, path: &str) {
        fs::remove_file(self.path(path)).unwrap();
    }

    fn set_unit(&self, flags: &str, variables: &[&str]) {
        let words = ["k3s", "server"]
            .into_iter()
            .chain(flags.split_whitespace());
        self.node.0.k3s.set_unit(&Launch {
            command_line: words.map(str::to_owned).collect(),
            environment: variables.iter().map(|it| (*it).to_owned()).collect(),
            environment_files: Vec::new(),
        });
    }

    fn conditions(&self) -> Vec<Condition> {
        self.node.review().conditions(K3sActivity::default())
    }

    /// The messages of the conditions that make the node unhealthy.
    fn differences(&self) -> Vec<String> {
        let mut conditions = self.conditions();
        conditions.retain(|it| !it.is_only_information());
        conditions.into_iter().map(|it| it.message).collect()
    }

    #[track_caller]
    fn assert_differs(&self, parts: &[&str]) {
        let found = self.differences();
        let [message] = &found[..] else {
            panic!("expected one difference with {parts:?}, found {found:#?}");
        };
        assert!(parts.iter().all(|part| message.contains(part)), "{message}");
        assert!(
            !message.contains(SECRET) && !message.contains(TOKEN),
            "{message}"
        );
    }
}

// rule FILE-20
#[tokio::test]
async fn own_settings_that_defeat_nothing_are_silent() {
    let server = Server::started(IngressMode::Bundled).await;
    fs::create_dir_all(server.path("/backups")).unwrap();
    for (file, own) in [
        (
            LATE,
            "tls-san: [\"own.example\"]# ours\ncluster-cidr: 10.9.0.0/16\n",
        ),
        (
            LATE,
            "disable: [servicelb, metrics-server]\nwrite-kubeconfig-mode: 0644\n",
        ),
        (
            LATE,
            "etcd-disable-snapshots: no\netcd-s3-retention: 3\netcd-s3-bucket: ''\n",
        ),
        (
            LATE,
            "etcd-snapshot-schedule-cron: 0  */6 * * *\netcd-snapshot-retention: '14'\n",
        ),
        (
            LATE,
            "node-name: N-1\ndata-dir: /var/lib/rancher/k3s/\netcd-snapshot-dir: /backups\n",
        ),
        (
            LATE,
            "write-kubeconfig: /etc/rancher/k3s/k3s.yaml\nserver: https://own:6443\n",
        ),
        (
            EARLY,
            "etcd-snapshot-schedule-cron: '@daily'\netcd-snapshot-retention: 1\n",
        ),
        (&format!("{LATE}.bak"), "etcd-disable-snapshots: true\n"),
        (&format!("{LATE}/a.yaml"), "etcd-disable-snapshots: true\n"),
    ] {
        server.write(file, own);
        assert_eq!(server.conditions(), [], "{own}");
        server.remove(file);
    }

    server.set_unit(
        "--disable servicelb --etcd-disable-snapshots=false",
        &["K3S_NODE_NAME=other"],
    );
    assert_eq!(server.conditions(), []);
}

// rule FILE-20
#[tokio::test]
async fn snapshot_settings_are_free_while_the_portal_asks_for_none() {
    let own =
        "etcd-disable-snapshots: true\netcd-snapshot-schedule-cron: never\ndisable: traefik\n";
    let server = Server::with_config(own).await;
    server.enroll(&first()).await;
    assert_eq!(server.conditions(), []);
}

// rule FILE-20
#[tokio::test]
async fn setting_that_defeats_the_portal_is_named_with_its_file() {
    let server = Server::started(IngressMode::Bundled).await;
    for (file, own, expected) in [
        (
            EARLY,
            "etcd-disable-snapshots: Yes",
            "`etcd-disable-snapshots`",
        ),
        (
            LATE,
            "etcd-snapshot-schedule-cron: '@daily'",
            "is `@daily`, but the portal asked for `0 */6 * * *`",
        ),
        (
            LATE,
            "etcd-snapshot-retention: 1",
            "`etcd-snapshot-retention`",
        ),
        (EARLY, "disable: 'coredns, traefik'", "turns off Traefik"),
        (EARLY, "disable-helm-controller: true", "turns off Traefik"),
        (EARLY, "node-name: other", "names the Node other"),
        (EARLY, "with-node-id: true", "`with-node-id`"),
        (EARLY, "o: /root/.kube/config", "`write-kubeconfig`"),
        (EARLY, "etcd-snapshot-dir: /absent", "finds no directory"),
        (EARLY, "etcd-s3: false", "no snapshot reaches"),
        (
            EARLY,
            &format!("etcd-s3-secret-key: {SECRET}"),
            "`etcd-s3-secret-key`",
        ),
        (EARLY, "data-dir: /home/k3s", "`data-dir`"),
        (
            EARLY,
            &format!("a: 1\ntoken: {SECRET}: b"),
            "line 2 is not valid YAML",
        ),
    ] {
        server.write(file, own);
        server.assert_differs(&[expected, file]);
        server.remove(file);
        assert_eq!(server.conditions(), [], "{own}");
    }

    std::os::unix::fs::symlink("/absent/own.yaml", server.path(EARLY)).unwrap();
    server.assert_differs(&[EARLY, "target is missing"]);
}

// rule FILE-20
#[tokio::test]
async fn flag_or_variable_that_defeats_the_portal_is_named() {
    let server = Server::started(IngressMode::Bundled).await;
    let key = format!("AWS_SECRET_ACCESS_KEY={SECRET}");
    for (flags, variables, expected) in [
        (
            "--etcd-disable-snapshots",
            &[][..],
            "`etcd-disable-snapshots` in the command line",
        ),
        (
            "$MORE",
            &[r"MORE=--etcd-snapshot-schedule-cron='0 \* * * *'"],
            r"is `0 \* * * *`",
        ),
        (
            "--disable traefik --disable coredns",
            &[],
            "`disable` in the command line",
        ),
        (
            "",
            &["K3S_KUBECONFIG_OUTPUT=/root/config"],
            "the variable K3S_KUBECONFIG_OUTPUT",
        ),
        ("", &[&key], "the variable AWS_SECRET_ACCESS_KEY"),
        (
            "--config /etc/own.yaml",
            &[],
            "makes k3s read /etc/own.yaml",
        ),
    ] {
        server.set_unit(flags, variables);
        server.assert_differs(&[expected, "k3s.service"]);
    }
}

// rule FILE-20
#[tokio::test]
async fn ingress_add_on_needs_the_bundled_one_disabled_except_during_a_join() {
    let server = Server::started(IngressMode::Addon).await;
    server.write(LATE, "disable+: [coredns]");
    assert_eq!(server.conditions(), []);
    server.write(LATE, "disable: [traefik]");
    server.assert_differs(&[LATE, "k3s runs servicelb", "`disable+`"]);

    server.remove(LATE);
    server.node.0.k3s.adopt_servicelb(false).unwrap();
    assert_eq!(server.conditions(), []);
}

// rule FILE-20
#[tokio::test]
async fn kubeconfig_may_move_once_k3s_has_linked_to_it() {
    let server = Server::started(IngressMode::Bundled).await;
    server.write(EARLY, "write-kubeconfig: /etc/kubeconfig");
    server.assert_differs(&["/etc/kubeconfig"]);
    fs::rename(server.path(KUBECONFIG), server.path("/etc/kubeconfig")).unwrap();
    std::os::unix::fs::symlink(server.path("/etc/kubeconfig"), server.path(KUBECONFIG)).unwrap();
    assert_eq!(server.conditions(), []);
}

// rule FILE-20
#[tokio::test]
async fn host_name_counts_for_a_datastore_without_a_node_name() {
    let server = Server::with_config("").await;
    server.store_cluster(TOKEN);
    server.enroll(&first()).await;
    server.write("/proc/sys/kernel/hostname", "N-1\n");
    assert_eq!(server.conditions(), []);
    server.write("/proc/sys/kernel/hostname", "debian\n");
    server.assert_differs(&["`node-name` is not set", "debian"]);
}

// rules FILE-11, FILE-20
#[tokio::test]
async fn custom_data_directory_is_named_and_used_but_healthy() {
    let server = Server::with_config("data-dir: /data/k3s\n").await;
    server.enroll(&first()).await;
    server.apply_document(IngressMode::Bundled);
    server.node.first_start().start(2).await.unwrap();
    assert!(
        server
            .path("/data/k3s/server/manifests/pbx-ccm.yaml")
            .exists()
    );
    assert!(!server.path("manifests").exists());
    let [condition] = &server.conditions()[..] else {
        panic!("{:?}", server.conditions());
    };
    assert!(condition.is(&kinds::CUSTOM_DATA_DIR) && condition.is_only_information());

    let name = "manual-n-1-1800000000";
    server.write(&format!("/data/k3s/server/db/snapshots/{name}"), "");
    let datastore = &server.node.0.datastore;
    datastore.local_snapshot(&name.parse().unwrap()).unwrap();
    assert_fails(server.node.service().check_overrides(&[]).await, "data-dir");
}

// rules ENR-14, FILE-9
#[tokio::test]
async fn enrollment_changes_nothing_while_it_cannot_see_the_settings_or_the_data() {
    for (own, cause) in [("a: b: c", EARLY), ("data-dir: /home/k3s", "`data-dir`")] {
        let server = Server::with_config("token: own\n").await;
        server.write(EARLY, own);
        server.accept(&first());
        assert_fails(server.node.setup().configure_k3s().await, cause);
        assert_eq!(server.read(CONFIG), "token: own\n");
    }
}

// rule ENR-14
#[tokio::test]
async fn first_start_waits_only_for_irreversible_settings() {
    for (own, waits_for) in [
        (format!("token: {SECRET}"), Some("`token` in")),
        (format!("agent-token: {SECRET}"), Some("`agent-token` in")),
        ("token-file: /absent".to_owned(), Some("`token-file` in")),
        ("node-name: other".to_owned(), Some("`node-name` in")),
        (format!("token: K10::server:{TOKEN}"), None),
        (
            "etcd-disable-snapshots: true\no: /root/config\netcd-s3: false".to_owned(),
            None,
        ),
    ] {
        let server = Server::with_config("").await;
        server.write("/proc/sys/kernel/hostname", "debian");
        server.write(EARLY, &own);
        server.enroll(&first()).await;
        server.apply_document(IngressMode::Bundled);
        if let Some(key) = waits_for {
            assert_fails(server.node.first_start().start(2).await, key);
            assert!(!server.path(RUNNING).exists());
            server.assert_differs(&[key, EARLY]);
            server.remove(EARLY);
        }
        server.node.first_start().start(3).await.unwrap();
        assert!(server.path(RUNNING).exists(), "{own}");
    }
}

// rule ENR-14
#[tokio::test]
async fn joining_server_may_use_the_rotated_token_of_its_cluster() {
    let other = K3sServer::start("rotated").await;
    let server = Server::with_config("").await;
    let own = format!("server: {}\ntoken: rotated\nagent-token: ''\n", other.url);
    server.write(EARLY, own);
    server.enroll(&first()).await;
    server.node.first_start().start(2).await.unwrap();
}

// rule FILE-21
#[tokio::test]
async fn token_of_an_older_datastore_is_named_until_it_is_the_portals() {
    let server = Server::with_config("").await;
    server.write("db/state.db", "");
    server.write("token", format!("K10ab::server:{SECRET}\n"));
    server.enroll(&first()).await;
    server.node.first_start().start(2).await.unwrap();
    server.assert_differs(&["datastore is not the portal's", "k3s token rotate"]);
    assert!(server.read("token").contains(SECRET) && !server.read(CONFIG).contains("token"));

    server.write("token", "K10ab::server:third\n");
    server.assert_differs(&["datastore is not the portal's"]);
    server.write("token", format!("K10ab::server:{TOKEN}\n"));
    assert_eq!(server.conditions(), []);
    server.write("token", "K10ab::server:rotated-later\n");
    assert_eq!(server.conditions(), []);
}

// rule FILE-21
#[tokio::test]
async fn token_of_a_rejoin_is_the_portals_once_it_cannot_be_undone() {
    let server = Server::new().await;
    server.write("token", SECRET);
    server.enroll(&first()).await;
    server.assert_differs(&["datastore is not the portal's"]);

    let other = K3sServer::start("other").await;
    server.rejoin(&other, "other").await.unwrap();
    server.store_cluster("other");
    let recovering = K3sActivity {
        is_running: true,
        is_recovering: true,
    };
    assert_eq!(server.node.review().conditions(recovering), []);
    assert!(server.path(PENDING_TOKENS).exists());
    assert_eq!(server.conditions(), []);
    assert!(!server.path(PENDING_TOKENS).exists());
}

// rules FILE-19, FILE-21
#[tokio::test]
async fn server_of_an_earlier_release_is_named_only_with_a_conflict() {
    const BUCKET: &str = "etcd-s3: true\netcd-s3-config-secret: pbx-etcd-s3\n";
    let joining = json!({"server": "https://a:6443"});
    for (portal, config, token, expected) in [
        (
            first(),
            "cluster-init: true\ntoken: rotated\n",
            "rotated",
            None,
        ),
        (
            joining,
            "server: https://a:6443\ntoken: rotated\n",
            "rotated",
            None,
        ),
        (first(), "cluster-init: true\n", TOKEN, None),
        (
            first(),
            "cluster-init: true\n",
            SECRET,
            Some("is not the portal's"),
        ),
        (
            first(),
            "server: https://a\ncluster-init: true\ntoken: a\n",
            "a",
            Some("`server`"),
        ),
    ] {
        let server = Server::with_config(&[config, BUCKET].concat()).await;
        server.accept(&portal);
        server.store_cluster(token);
        match expected {
            Some(part) => server.assert_differs(&[part]),
            None => assert_eq!(server.conditions(), [], "{config}"),
        }

        server.write(
            MEMBERSHIP,
            "server: https://b\ncluster-init: false\ntoken: b\n",
        );
        assert_eq!(server.conditions(), [], "after a rejoin: {config}");
    }
}

// rule FILE-19
#[tokio::test]
async fn emptied_server_loses_the_unchanged_keys_of_its_earlier_enrollment() {
    let other = K3sServer::start(TOKEN).await;
    let server = Server::with_config("# Ours\ndebug: true\nselinux: true\n").await;
    let earlier = json!({
        "server": other.url, "tls-san": ["old"], "node-ip": "10.0.0.1", "selinux": true,
        "vpn-auth": SECRET,
    });
    server.enroll(&earlier).await;
    server.apply_document(IngressMode::Addon);
    server.node.first_start().start(2).await.unwrap();
    assert!(server.read(CONFIG).contains("secrets-encryption: false"));
    server.write(CONFIG, server.read(CONFIG).replace("10.0.0.1", "10.0.0.2"));
    server.write(MEMBERSHIP, "server: https://b\n");
    server.write(LATE, "tls-san+: own\n");
    let record = server.read(RECORD);
    assert!(
        !record.contains(SECRET) && !record.contains("token"),
        "{record}"
    );

    server.empty();
    server.enroll(&first()).await;
    let settings = server.node.0.k3s.effective();
    for key in ["server", "vpn-auth", "disable"] {
        assert!(!settings.is_set(key), "{key}");
    }
    for key in ["debug", "selinux", "cluster-init", "secrets-encryption"] {
        assert!(settings.is_on(key), "{key}");
    }
    assert_eq!(settings.text("node-ip").unwrap(), "10.0.0.2");
    assert_eq!(settings.list("tls-san"), ["own"]);
    assert!(server.read(CONFIG).starts_with("# Ours\n") && !server.path(SNAPSHOTS).exists());
    let copy = server.read(&format!("{MEMBERSHIP}.before-enrollment-1"));
    assert_eq!(copy, "server: https://b\n");
    assert_eq!(server.conditions(), []);

    let size = server.read(RECORD).len();
    for _ in 0..3 {
        server.enroll(&first()).await;
    }
    assert_eq!(server.read(RECORD).len(), size);
}

// rule FILE-19
#[tokio::test]
async fn server_with_data_keeps_the_keys_of_its_earlier_enrollment() {
    let server = Server::with_config("").await;
    server.enroll(&json!({"server": "https://a:6443"})).await;
    server.store_cluster(TOKEN);
    server.enroll(&first()).await;
    server.assert_differs(&["`server`", "https://a:6443"]);

    server.empty();
    server.enroll(&first()).await;
    assert!(!server.node.0.k3s.effective().is_set("server"));
}

// rule FILE-19
#[tokio::test]
async fn without_a_record_a_server_beside_cluster_init_is_named_and_stays() {
    for (file, record, enrollments) in [
        (CONFIG, None, 2),
        (CONFIG, Some("{"), 1),
        (MEMBERSHIP, None, 1),
    ] {
        let server = Server::with_config("").await;
        let own = format!("server: https://a:{SECRET}@old:6443\nsecrets-encryption: true\n");
        server.write(file, &own);
        if let Some(damaged) = record {
            server.write(RECORD, damaged);
        }
        for _ in 0..enrollments {
            server.enroll(&first()).await;
            assert!(server.read(file).starts_with(&own), "{file}");
            server.assert_differs(&["`server`", file, "old:6443", "`cluster-init`"]);
        }

        server.write(EARLY, &own);
        server.write(file, server.read(file).replace(&own, ""));
        assert_eq!(server.conditions(), []);
    }
}

// rule FILE-19
#[tokio::test]
async fn server_that_the_operator_adds_later_is_silent_and_stays() {
    let server = Server::started(IngressMode::Bundled).await;
    server.write(CONFIG, server.read(CONFIG) + "server: https://own:6443\n");
    assert_eq!(server.conditions(), []);

    server.empty();
    server.enroll(&first()).await;
    assert!(server.read(CONFIG).contains("server: https://own:6443\n"));
    assert_eq!(server.conditions(), []);
}

// rule SYNC-5
#[tokio::test]
async fn restart_waits_while_k3s_would_reject_a_file() {
    let server = Server::new().await;
    server.write(EARLY, "a: b: c");
    let invocation = server.read(RUNNING);
    let output = server.node.restart_k3s().await.unwrap();
    assert_eq!(output, TaskOutput::RestartDeferred);
    assert_eq!(server.read(RUNNING), invocation);

    // k3s can follow a link that the agent's unit hides.
    server.remove(EARLY);
    std::os::unix::fs::symlink("/absent/own.yaml", server.path(EARLY)).unwrap();
    assert_eq!(server.node.restart_k3s().await.unwrap(), TaskOutput::Plain);
}

// rule FILE-20
#[tokio::test]
async fn snapshots_are_overdue_by_the_portals_schedule_for_any_cause() {
    for (own, datastore) in [
        (
            r"etcd-snapshot-schedule-cron: 0 \* \* \* \*",
            "db/etcd/name",
        ),
        ("etcd-disable-snapshots: true", "db/etcd/name"),
        ("cluster-init: false", "db/state.db"),
        ("data-dir: /data", "/data/server/db/etcd/name"),
    ] {
        let server = Server::with_config("").await;
        server.enroll(&first()).await;
        server.apply_document(IngressMode::Bundled);
        server.write(LATE, own);
        server.write(datastore, "");
        let drop_in = fs::File::open(server.path(SNAPSHOTS)).unwrap();
        drop_in.set_modified(std::time::UNIX_EPOCH).unwrap();
        server.node.service().start_k3s().await.unwrap();

        let problems = Box::pin(server.node.observation()).await.problems;
        let is_overdue = |it: &String| it.contains("no scheduled snapshots: none since 1970");
        assert!(problems.iter().any(is_overdue), "{own}: {problems:#?}");
    }
}

// rule OP-1
#[tokio::test]
async fn on_demand_snapshot_cannot_have_a_name_that_k3s_prunes() {
    let server = Server::new().await;
    server.write(EARLY, "etcd-snapshot-name: auto");
    for (name, is_pruned) in [
        ("auto", true),
        ("automatic", true),
        ("etcd-snapshot", false),
        ("aut", false),
    ] {
        let name = name.parse().unwrap();
        let saved = server
            .node
            .backups()
            .save_snapshot(&name, &mut |_| {})
            .await;
        let is_refused = saved.is_err_and(|error| error.0.contains("would prune"));
        assert_eq!(is_refused, is_pruned, "{name}");
    }
}
