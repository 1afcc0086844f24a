//! When an enrollment that is still unfinished must not start k3s (ENR-13).

use super::*;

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
