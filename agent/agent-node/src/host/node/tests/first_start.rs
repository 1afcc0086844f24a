//! When an enrollment that is still unfinished must not start k3s, and how a new server without its
//! join target recovers (ENR-13).

use agent_core::machine::Evidence;
use protocol::seal::Sealed;

use super::*;
use crate::host::k3s::ENCRYPTION;

const IMAGE_CONFIG: &str = "/etc/rancher/k3s/config.yaml.d/10-image.yaml";
const SKIP: &str = "manifests/pbx-ccm.yaml.skip";

impl Server {
    /// A server on which k3s has never run, and whose image names a `server` in `file`. Returns it
    /// after `write_k3s`.
    async fn joining(file: &str, url: &str) -> Self {
        let server = Self::unused().await;
        server.write(file, format!("server: {url}\n"));
        server.accept(&json!({"cluster-init": true}));
        server.node.setup().configure_k3s().await.unwrap();
        server
    }

    /// A server on which k3s has never run.
    pub(super) async fn unused() -> Self {
        let server = Self::new().await;
        for directory in ["db/etcd", "cred", UNITS] {
            fs::remove_dir_all(server.path(directory)).unwrap();
        }
        server
    }

    /// Stores the response to an enrollment, with these settings for k3s.
    pub(super) fn accept(&self, config: &serde_json::Value) {
        let credentials = &self.node.0.credentials;
        let keys = credentials.records().add_keys([1; 32], [2; 32]).unwrap();
        let sealed: Sealed = seal(&keys.sealing, TOKEN.as_bytes(), &mut secure_rng().unwrap());
        let response = json!({
            "agent_id": "agt_1", "portal_time": "2026-11-30T00:00:00Z", "release": "2026.11.1",
            "k3s": {"config": config, "token": sealed, "agent_token": sealed},
            "secrets": {"hcloud_token": sealed, "s3": {
                "endpoint": "https://s3.invalid", "region": "r", "bucket": "b", "folder": "f", "access_key": sealed, "secret_key": sealed,
            }},
            "manifests": [{"name": "pbx-ccm.yaml", "content": ""}],
        });
        credentials
            .store_bootstrap(&serde_json::from_value(response).unwrap())
            .unwrap();
    }

    /// The same, with a `server` that closes every connection.
    async fn without_target(file: &str) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        Self::joining(file, &url).await
    }

    async fn assert_waits_for_target(&self) {
        let started = self.node.first_start().start(2).await;
        let TaskError(message) = started.unwrap_err();
        assert!(
            message.starts_with("cannot join the cluster through https://127.0.0.1")
                && !message.contains("restore")
                && !message.contains("rejoin"),
            "{message}"
        );
        self.assert_not_a_cluster();
    }

    /// k3s is stopped, and would only try to join if systemd started it.
    #[track_caller]
    fn assert_not_a_cluster(&self) {
        assert!(!self.path(RUNNING).exists() && self.node.0.datastore.is_empty());
        assert!(self.node.0.k3s.merged().text("server").is_some());
    }

    fn encryption(&self) -> Option<bool> {
        self.node.0.k3s.merged().switch(ENCRYPTION)
    }
}

// rule ENR-13: after a loss of its state, the engine does not know of the restore.
#[tokio::test]
async fn k3s_is_not_started_until_an_interrupted_restore_is_undone() {
    let server = Server::new().await;
    server.restore().await.unwrap();
    server.node.service().stop_k3s().await.unwrap();
    assert_fails(server.node.first_start().start(2).await, "unfinished");
    assert!(!server.path(RUNNING).exists());

    server.is_ready.store(false, Ordering::Relaxed);
    server.undo().await;
    server.node.first_start().start(3).await.unwrap();
    server.assert_state("n-1-old", true);
}

// rule ENR-13
#[tokio::test]
async fn wait_for_the_api_ends_with_the_reason_for_an_exit() {
    let server = Server::new().await;
    server.keep_exiting();
    server.node.service().stop_k3s().await.unwrap();
    let waited = server.node.first_start().wait_for_api(1).await;
    assert_fails(waited, "k3s failed to start: it exits");
}

// rules ENR-13, FILE-9
#[tokio::test]
async fn server_without_its_join_target_restores() {
    for file in [CONFIG, IMAGE_CONFIG] {
        let server = Server::without_target(file).await;
        server.assert_waits_for_target().await;
        server.restore().await.unwrap();
        server.node.checkpoints().commit_datastore().unwrap();
        server.node.first_start().start(3).await.unwrap();

        server.assert_state("n-1-restored", true);
        let settings = server.node.0.k3s.merged();
        assert_eq!(settings.text("node-name").unwrap(), "n-1");
        assert_eq!(settings.text("server"), None);
    }
}

// rules ENR-13, OP-12
#[tokio::test]
async fn server_without_its_join_target_rejoins_and_keeps_the_new_token() {
    let server = Server::without_target(IMAGE_CONFIG).await;
    server.assert_waits_for_target().await;
    let other = K3sServer::start("other").await;
    fs::remove_dir_all(server.path("db")).unwrap();
    // After a crash, the agent must be able to tell where to resume.
    let evidence = || server.node.0.datastore.join_evidence(&server.operation);
    let after_stop = || assert_eq!(evidence(), Evidence::NotStarted);
    server
        .rejoin_with(&other, "other", after_stop)
        .await
        .unwrap();
    assert_eq!(evidence(), Evidence::Completed(TaskOutput::Plain));
    server.join(&other, "n-1-new");
    server.node.checkpoints().commit_datastore().unwrap();
    server.node.first_start().start(3).await.unwrap();

    server.assert_state("n-1-new", true);
    assert_eq!(*server.node.0.k3s.token().unwrap(), "other");
}

// rules ENR-13, OP-14
#[tokio::test]
async fn failed_restore_leaves_a_new_server_waiting_for_its_join_target() {
    let server = Server::without_target(IMAGE_CONFIG).await;
    server.write("/broken", "");
    assert_fails(server.restore().await, "did not reset");
    assert_fails(server.node.first_start().start(2).await, "unfinished");
    server.undo().await;
    server.assert_waits_for_target().await;
    assert_eq!(server.encryption(), None);
}

// rule OP-14: a reboot can start k3s at any point of the undo.
#[tokio::test]
async fn undo_keeps_the_restored_data_until_the_join_target_is_configured_again() {
    let server = Server::without_target(IMAGE_CONFIG).await;
    server.restore().await.unwrap();
    // The undo cannot write this file back.
    fs::remove_file(server.path(CONFIG)).unwrap();
    fs::create_dir(server.path(CONFIG)).unwrap();
    let log = &mut |_: &str| {};
    let undone = Box::pin(server.node.undo().run(&server.operation, "it exits", log)).await;
    assert_fails(undone, "config.yaml");
    server.assert_state("n-1-restored", false);

    fs::remove_dir(server.path(CONFIG)).unwrap();
    server.undo().await;
    server.assert_not_a_cluster();
}

// rule FILE-9
#[tokio::test]
async fn first_start_adopts_the_encryption_of_a_target_that_responds_late() {
    let server = Server::without_target(IMAGE_CONFIG).await;
    // systemd has started k3s, which could not join.
    server.write("db/etcd/name", "n-1-0a");
    server.assert_waits_for_target().await;

    let other = K3sServer::start(TOKEN).await;
    server.write(IMAGE_CONFIG, format!("server: {}\n", other.url));
    server.node.first_start().start(3).await.unwrap();
    assert_eq!(server.encryption(), Some(false));
    assert!(server.path(RUNNING).exists() && server.path(SKIP).exists());
}

// rules FILE-9, FILE-11
#[tokio::test]
async fn server_creates_a_cluster_only_if_the_operator_removes_its_join_target() {
    let server = Server::without_target(IMAGE_CONFIG).await;
    let config = server.read(CONFIG);
    let invalid = format!("{config}[");
    server.write(CONFIG, &invalid);
    assert_fails(server.node.first_start().start(2).await, "not valid YAML");
    assert_eq!(server.read(CONFIG), invalid);
    assert!(!server.path(RUNNING).exists() && server.path(SKIP).exists());

    server.write(CONFIG, config);
    server.write(IMAGE_CONFIG, "server: ''\n");
    server.node.first_start().start(3).await.unwrap();
    assert_eq!(server.encryption(), Some(true));
    assert!(server.path(RUNNING).exists() && !server.path(SKIP).exists());
}

// rules FILE-11, FILE-19
#[tokio::test]
async fn leftover_server_skips_the_manifests_only_if_it_is_joined() {
    let other = K3sServer::start(TOKEN).await;
    for url in ["''", other.url.as_str()] {
        let server = Server::without_target(CONFIG).await;
        server.write(CONFIG, server.read(CONFIG) + "secrets-encryption: true\n");
        server.assert_waits_for_target().await;
        // systemd can start k3s as soon as the operator has removed the key.
        assert!(!server.path(SKIP).exists());

        server.write(IMAGE_CONFIG, format!("server: {url}\n"));
        server.node.first_start().start(3).await.unwrap();
        assert_eq!(server.path(SKIP).exists(), url == other.url);
    }
}

// rule FILE-11
#[tokio::test]
async fn server_with_its_own_encryption_setting_starts_before_its_join_target_responds() {
    let server = Server::without_target(IMAGE_CONFIG).await;
    server.write(CONFIG, server.read(CONFIG) + "secrets-encryption: true\n");
    server.node.first_start().start(2).await.unwrap();
    assert!(server.path(RUNNING).exists() && server.path(SKIP).exists());
}

// rule FILE-9
#[tokio::test]
async fn enrollment_replaces_tokens_only_until_k3s_has_stored_a_cluster() {
    for (own, file, expected) in [
        ("", "db/etcd/name", TOKEN),
        ("", "db/etcd/member/snap/db", "old"),
        ("", "db/state.db", "old"),
        ("data-dir: /srv/k3s\n", "/srv/k3s/other", TOKEN),
        ("data-dir: /srv/k3s\n", "/srv/k3s/server/token", "old"),
        ("datastore-endpoint: postgres://db\n", "token", "old"),
    ] {
        let server = Server::joining(CONFIG, "''").await;
        server.write(CONFIG, format!("{own}token: old\n"));
        server.write(file, "");
        server.node.setup().configure_k3s().await.unwrap();
        server.node.setup().prepare_first_start().await.unwrap();

        assert_eq!(*server.node.0.k3s.token().unwrap(), expected, "{file}");
        let encryption = (expected == TOKEN).then_some(true);
        assert_eq!(server.encryption(), encryption, "{file}");
    }
}

// rule FILE-9
#[tokio::test]
async fn enrollment_leaves_an_invalid_configuration_alone() {
    let server = Server::joining(CONFIG, "''").await;
    for (content, cause) in [
        (
            &b"debug: true\ntoken: a: b\n"[..],
            "line 2 is not valid YAML",
        ),
        (b"# caf\xe9\ndebug: true\n", "not UTF-8"),
    ] {
        server.write(CONFIG, content);
        assert_fails(server.node.setup().configure_k3s().await, cause);
        assert_eq!(fs::read(server.path(CONFIG)).unwrap(), content);
    }
}
