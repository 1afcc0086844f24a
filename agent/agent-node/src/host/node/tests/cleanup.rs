//! The cleanup after a restore (OP-16). The `cluster` tier tests it beside real webhooks.

use std::time::Duration;

use super::*;

const ACCOUNT: &str =
    "/api/v1/namespaces/pbx-system/serviceaccounts/pbx-access-0123456789abcdef-admin";

impl Server {
    /// A restore that is not verified yet, of data with an issued account.
    async fn restoring() -> Self {
        let server = Self::new().await;
        let name = ACCOUNT.rsplit('/').next();
        server.api.put(ACCOUNT, json!({"metadata": {"name": name}}));
        server.restore().await.unwrap();
        server
    }

    /// The message of the cleanup's condition after one cycle.
    async fn clean_up_once(&self, is_api_up: bool) -> Option<String> {
        let condition = Box::pin(self.node.cleanup().check(is_api_up)).await?;
        assert!(
            condition.is(&kinds::RESTORE_CLEANUP_INCOMPLETE),
            "{condition:?}"
        );
        Some(condition.message)
    }

    async fn list_restored(&self) {
        let cleanup = self.node.cleanup();
        let accounts = Box::pin(cleanup.list_accounts(Some(&self.operation))).await;
        assert_eq!(accounts.unwrap().len(), 1);
    }

    fn has_account(&self) -> bool {
        self.api.object(ACCOUNT).is_some()
    }
}

// The mock API keeps its objects, as the previous data has the same ones.
#[tokio::test]
async fn restore_that_is_undone_deletes_nothing() {
    let server = Server::restoring().await;
    server.list_restored().await;
    assert_eq!(server.clean_up_once(true).await, None);
    assert_eq!(server.undo().await.datastore, Reversal::Restored);
    assert_eq!(server.problem().await, None);
    assert_eq!(server.clean_up_once(true).await, None);
    assert!(server.has_account());
}

#[tokio::test]
async fn restore_whose_operation_was_lost_is_cleaned_up() {
    let server = Server::restoring().await;
    assert_eq!(server.problem().await, None);
    let problem = server.clean_up_once(false).await.unwrap();
    assert!(problem.starts_with("the data was restored"), "{problem}");
    assert!(server.has_account());
    assert_eq!(server.clean_up_once(true).await, None);
    assert!(!server.has_account());
    assert_eq!(server.clean_up_once(false).await, None);
}

#[tokio::test]
async fn undo_of_a_second_restore_returns_to_the_cleanup_of_the_first() {
    let mut server = Server::restoring().await;
    server.node.checkpoints().commit_datastore().unwrap();
    server.operation = "op_2".parse().unwrap();
    server.restore().await.unwrap();
    assert_eq!(server.undo().await.datastore, Reversal::Restored);
    assert_eq!(server.clean_up_once(true).await, None);
    assert!(!server.has_account());
}

#[tokio::test]
async fn damaged_record_is_reported_and_deletes_nothing() {
    let server = Server::restoring().await;
    server.node.checkpoints().commit_datastore().unwrap();
    server.write("db/etcd/pbx-cleanup.json", "{");
    assert!(
        server
            .clean_up_once(true)
            .await
            .unwrap()
            .contains("is damaged")
    );
    assert!(server.has_account());
}

// rule OP-4
#[tokio::test]
async fn node_stays_after_any_sign_of_its_return() {
    let server = Server::restoring().await;
    for node in ["n-2", "posting", "renewing", "stale"] {
        server.api.add_silent_node(node);
    }
    server.list_restored().await;
    // n-2 is a member of this etcd, and its kubelet has not started yet.
    let etcd = K3sServer::start(TOKEN).await;
    server.trust(&etcd);
    server.write(
        "db/etcd/config",
        format!("advertise-client-urls: {}", etcd.etcd_url),
    );
    let time = "2026-12-02T00:00:00.000000Z";
    let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": time});
    let node = json!({"metadata": {"name": "posting"}, "status": {"conditions": [ready]}});
    server.api.put("/api/v1/nodes/posting", node);
    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/renewing";
    server.api.put(lease, json!({"spec": {"renewTime": time}}));

    let cleanup = server.node.cleanup();
    let forget = || Box::pin(cleanup.forget_stale_nodes(Some(&server.operation), Duration::ZERO));
    etcd.add_member(3, "", || true);
    assert_fails(forget().await, "stale Node stale: a server is joining etcd");
    etcd.state().members.pop();
    assert_eq!(
        forget().await.unwrap(),
        ["stale".parse::<NodeName>().unwrap()]
    );
    assert!(server.api.object("/api/v1/nodes/stale").is_none());
}

#[tokio::test]
async fn cycle_gives_nodes_their_time_to_report() {
    let server = Server::restoring().await;
    server.api.add_silent_node("slow");
    server.node.checkpoints().commit_datastore().unwrap();
    let problem = server.clean_up_once(true).await.unwrap();
    assert!(problem.ends_with("still have time to report"), "{problem}");
    assert!(!server.has_account());
    assert!(server.api.object("/api/v1/nodes/slow").is_some());
}
