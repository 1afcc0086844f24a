use std::time::SystemTime;

use super::*;

const FENCE: &str = "db/etcd/pbx-fence";
const RECORD: &str = "db/etcd/pbx-replaced.json";
const DROP_IN: &str = "/etc/systemd/system/k3s.service.d/90-pbx-fence.conf";

impl Server {
    /// The code of the condition that the check of one cycle finds.
    async fn check_fence(&self) -> Option<&'static str> {
        let condition = Box::pin(self.node.fence().check()).await.unwrap()?;
        Some(
            kinds::KINDS
                .iter()
                .find(|kind| condition.is(kind))
                .unwrap()
                .code,
        )
    }

    /// Lets k3s have run for a long time, with the quorum that `voter` has.
    fn serve_with(&self, voter: &K3sServer) {
        self.write(
            "db/etcd/config",
            format!("advertise-client-urls: {}", voter.etcd_url),
        );
        let unit = fs::File::open(self.path(RUNNING)).unwrap();
        unit.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
}

/// Gives the other server a new member that is alone, as a reset does.
fn reset(other: &K3sServer, name: &str) {
    let mut state = other.state();
    state.members.truncate(1);
    name.clone_into(&mut state.members[0].name);
}

fn announce(other: &K3sServer, name: &str) {
    let values = &mut other.state().values;
    values.insert("/pbx-agent/restored-member".to_owned(), name.to_owned());
}

/// A stopped server whose cluster a restore on the other one has replaced.
async fn fenced() -> (Server, K3sServer) {
    let (server, other) = pair().await;
    server.stop_as_operator();
    reset(&other, "n-2-0b");
    announce(&other, "n-2-0b");
    assert_eq!(server.check_fence().await, Some("fenced"));
    (server, other)
}

// rule OP-15
#[tokio::test]
async fn only_a_verified_restore_on_one_of_its_servers_fences_a_stopped_server() {
    type Change = fn(&K3sServer);
    let rows: [Change; 6] = [
        |_| {},
        // The cluster was restored before this server joined it.
        |other| announce(other, "n-2-0a"),
        // This server's member was removed.
        |other| {
            reset(other, "n-2-0a");
            announce(other, "n-2-0a");
        },
        // The restore may still be undone.
        |other| reset(other, "n-2-0b"),
        // Its snapshot has the announcement of an earlier one.
        |other| {
            reset(other, "n-2-0b");
            announce(other, "n-2-0a");
        },
        // The other server has moved to a copy on a new machine.
        |other| {
            reset(other, "n-2-0b");
            other.add_member(9, "staging-0a", || true);
            announce(other, "staging-0a");
        },
    ];
    for change in rows {
        let (server, other) = pair().await;
        server.stop_as_operator();
        change(&other);
        assert_eq!(server.check_fence().await, None);
        assert!(!server.path(FENCE).exists() && !server.path(DROP_IN).exists());
    }
}

// rule OP-15
#[tokio::test]
async fn rejoin_lifts_the_fence_and_its_undo_puts_it_back() {
    for fails in [false, true] {
        let (server, other) = fenced().await;
        let assertion = format!("AssertPathExists=!{}/{FENCE}\n", k3s::SERVER);
        assert!(server.read(DROP_IN).ends_with(&assertion));
        server.rejoin(&other, TOKEN).await.unwrap();
        server.join(&other, "n-1-new");
        assert_eq!(server.check_fence().await, None);
        if fails {
            server.keep_exiting();
            assert_eq!(server.undo().await.datastore, Reversal::Restored);
            server.assert_state("n-1-old", false);
        } else {
            server.node.checkpoints().commit_datastore().unwrap();
        }
        assert_eq!(server.path(FENCE).exists(), fails);
        assert!(server.path(DROP_IN).exists());
        assert_eq!(server.check_fence().await.is_some(), fails);
        assert_eq!(server.path(DROP_IN).exists(), fails);
    }
}

// rule OP-15
#[tokio::test]
async fn fence_stays_after_a_crash_before_its_record() {
    let (server, _other) = fenced().await;
    fs::remove_file(server.path(RECORD)).unwrap();
    assert_eq!(server.check_fence().await, Some("fenced"));
    assert!(server.path(FENCE).exists() && server.path(DROP_IN).exists());
}

// rule OP-15
#[tokio::test]
async fn fence_that_the_operator_has_deleted_returns_only_for_another_restore() {
    let (server, other) = fenced().await;
    fs::remove_file(server.path(FENCE)).unwrap();
    assert_eq!(server.check_fence().await, None);
    server.start_as_operator();
    assert_eq!(server.check_fence().await, Some("cluster_replaced"));
    server.assert_state("n-1-old", true);

    reset(&other, "n-2-0c");
    announce(&other, "n-2-0c");
    assert_eq!(server.check_fence().await, Some("fenced"));
    server.assert_state("n-1-old", false);
}

// rule OP-15
#[tokio::test]
async fn k3s_that_has_kept_serving_is_fenced_only_once_the_operator_stops_it() {
    let (server, other) = pair().await;
    let remembered = serde_json::to_vec(&other.members()).unwrap();
    server.write("/var/lib/pbx-agent/etcd-members.json", remembered);
    // Any etcd that responds at the server's own URL confirms its quorum.
    server.serve_with(&other);
    reset(&other, "n-2-0b");
    announce(&other, "n-2-0b");
    assert_eq!(server.check_fence().await, Some("cluster_replaced"));
    // It restarts.
    server.start_as_operator();
    assert_eq!(server.check_fence().await, Some("cluster_replaced"));
    server.assert_state("n-1-old", true);

    server.stop_as_operator();
    assert_eq!(server.check_fence().await, Some("fenced"));
}

// rule OP-13
#[tokio::test]
async fn verification_restarts_k3s_only_if_the_others_keep_their_quorum() {
    let single = Server::new().await;
    let (joined, _other) = pair().await;
    for (server, expected) in [
        (single, TaskOutput::Plain),
        (joined, TaskOutput::RestartDeferred),
    ] {
        let before = server.read(RUNNING);
        let output = Box::pin(server.node.verification().start_k3s_again(&mut |_| {})).await;
        assert_eq!(
            server.read(RUNNING) != before,
            expected == TaskOutput::Plain
        );
        assert_eq!(output.unwrap(), expected);
    }
}

// rule OP-3
#[tokio::test]
async fn snapshot_from_before_a_rejoin_is_still_local() {
    let (server, other) = pair().await;
    server.rejoin(&other, TOKEN).await.unwrap();
    let name = "nightly".parse().unwrap();
    let file = server
        .node
        .0
        .datastore
        .prepare_snapshot(&name, None, k3s::datastore::Workspace::Restore)
        .await;
    assert_eq!(
        file.unwrap().path,
        server.path("db-before-op_1/snapshots/nightly")
    );
}

// rule OP-15
#[tokio::test]
async fn pods_are_reported_only_while_the_server_is_fenced() {
    let (server, _other) = fenced().await;
    assert_eq!(server.node.fence().check_pods(), None);
    for number in 1..=5 {
        server.write(
            &format!("/proc/{number}/cgroup"),
            format!("0::/kubepods/pod1/c{number}"),
        );
        server.write(
            &format!("/var/log/containers/db-{number}_a_main-c{number}.log"),
            "",
        );
    }
    let message = server.node.fence().check_pods().unwrap().message;
    assert!(
        message.contains("(a/db-1, a/db-2, a/db-3 and 2 more)"),
        "{message}"
    );
    fs::remove_file(server.path(FENCE)).unwrap();
    assert_eq!(server.node.fence().check_pods(), None);
}
