use agent_core::pbx::task::DropIns;

use super::*;

impl Server {
    async fn change_drop_ins(&self) {
        let drop_ins = DropIns {
            snapshot_schedule: "0 3 * * *".to_owned(),
            snapshot_retention: 7,
            ingress_mode: None,
        };
        let invocation = self.node.service().k3s_invocation().await.unwrap();
        let k3s = &self.node.0.k3s;
        k3s.write_drop_ins(&drop_ins, invocation.as_deref())
            .unwrap();
    }

    /// Whether a restart is reported as pending, and whether a problem says that k3s is stopped.
    async fn reported_restart(&self) -> (bool, bool) {
        let observation = Box::pin(self.node.observation()).await;
        let expected = "the k3s restart is waiting: k3s.service is stopped";
        let mut problems = observation.problems.iter();
        (
            observation.restart_pending,
            problems.any(|it| it.starts_with(expected)),
        )
    }

    async fn assert_restart_is_deferred(&self) {
        let output = self.node.restart_k3s().await.unwrap();
        assert_eq!(output, TaskOutput::RestartDeferred);
        assert!(!self.path(RUNNING).exists());
    }
}

// rule SYNC-5
#[tokio::test]
async fn restart_stays_pending_until_the_operator_starts_k3s() {
    for stops_first in [true, false] {
        let server = Server::new().await;
        if stops_first {
            server.stop_as_operator();
            server.change_drop_ins().await;
        } else {
            server.change_drop_ins().await;
            server.stop_as_operator();
        }
        for _ in 0..2 {
            server.assert_restart_is_deferred().await;
            assert_eq!(server.reported_restart().await, (true, true));
        }
        server.start_as_operator();
        assert_eq!(server.reported_restart().await, (false, false));
    }
}

// rule SYNC-5
#[tokio::test]
async fn k3s_that_keeps_exiting_is_restarted() {
    let server = Server::new().await;
    server.change_drop_ins().await;
    server.keep_exiting();
    assert_eq!(server.node.restart_k3s().await.unwrap(), TaskOutput::Plain);
    assert_eq!(server.reported_restart().await, (false, false));
}

// rules OP-2, OP-12
#[tokio::test]
async fn restore_and_rejoin_start_a_k3s_that_the_operator_stopped() {
    for is_rejoin in [false, true] {
        let server = Server::new().await;
        let other = K3sServer::start(TOKEN).await;
        server.change_drop_ins().await;
        server.stop_as_operator();
        server.assert_restart_is_deferred().await;
        if is_rejoin {
            server.rejoin(&other, TOKEN).await.unwrap();
        } else {
            server.restore().await.unwrap();
        }
        let first = server.node.service().k3s_invocation().await.unwrap();
        assert!(server.path(RUNNING).exists());
        server
            .node
            .verification()
            .start_k3s_again(&mut |_| {})
            .await
            .unwrap();
        assert_ne!(server.node.service().k3s_invocation().await.unwrap(), first);
    }
}

// rule OP-14
#[tokio::test]
async fn operation_that_was_lost_starts_k3s_only_if_the_agent_stopped_it() {
    for was_running in [true, false] {
        let server = Server::new().await;
        if !was_running {
            server.stop_as_operator();
        }
        let checkpoints = server.node.checkpoints();
        checkpoints.record(&server.operation).await.unwrap();
        server.node.service().stop_k3s().await.unwrap();
        assert_eq!(server.problem().await, None);
        server.assert_state("n-1-old", was_running);
    }
}

// rule OP-14
#[tokio::test]
async fn postponed_undo_waits_while_the_operator_has_stopped_k3s() {
    let (server, other) = failed_joiner().await;
    other.state().members[0].is_running = Box::new(|| false);
    assert_eq!(server.undo().await.datastore, Reversal::VotesOnly);
    server.stop_as_operator();
    server.write("db/etcd/tombstone", "");
    let problem = server.problem().await.unwrap();
    assert!(problem.contains("k3s.service is stopped"), "{problem}");
    server.assert_state("n-1-new", false);

    server.start_as_operator();
    assert_eq!(server.problem().await, None);
    server.assert_state("n-1-old", true);
}
