use super::*;

// rule OP-12
#[tokio::test]
async fn membership_stays_unless_every_check_passes() {
    type Change = fn(&Server, &K3sServer);
    let rows: [(Change, &str); 4] = [
        (
            |_, other| other.state().stored_token = "new".to_owned(),
            "`token` was rotated",
        ),
        (
            |_, other| other.state().database_bytes = 1 << 60,
            "bytes are free",
        ),
        (
            |server, _| fs::remove_dir_all(server.path("tls")).unwrap(),
            "other certificates",
        ),
        (
            |_, other| other.add_member(3, "n-3-0a", || false),
            "unhealthy cluster",
        ),
    ];
    for (change, expected) in rows {
        let (server, other) = pair().await;
        change(&server, &other);
        assert_fails(server.rejoin(&other, TOKEN).await, expected);
        assert_eq!(server.problem().await, None);
        assert!(names(&other).contains(&"n-1-old".to_owned()));
        server.assert_state("n-1-old", true);
    }
}

// rule OP-14
#[tokio::test]
async fn voter_leaves_before_it_gets_its_data_back() {
    for is_interrupted in [false, true] {
        let (server, other) = failed_joiner().await;
        if is_interrupted {
            let etcd_runs_alone = async {
                while !server.path(ETCD_ONLY).exists() {
                    tokio::task::yield_now().await;
                }
            };
            tokio::select! {
                _ = server.undo() => panic!("the undo needed no etcd"),
                () = etcd_runs_alone => {}
            }
        }
        assert_eq!(server.undo().await.datastore, Reversal::Restored);
        assert_eq!(names(&other), ["n-2-0a"]);
        server.assert_state("n-1-old", true);
        assert_eq!(*server.node.0.k3s.token().unwrap(), TOKEN);
        assert_eq!(server.read("db-rejected-op_1/etcd/name"), "n-1-new");
        assert!(!server.path(ETCD_ONLY).exists());
    }
}

// rule OP-14
#[tokio::test]
async fn removal_of_a_member_survives_a_crash_of_the_other_server() {
    let assert_removed = |other: &K3sServer| {
        assert_eq!(names(other), ["n-2-0a"]);
        let state = other.state();
        assert!(!state.has_volatile_removal && state.values.is_empty());
    };

    let (server, other) = pair().await;
    server.rejoin(&other, TOKEN).await.unwrap();
    assert_removed(&other);

    let (server, other) = failed_joiner().await;
    server.undo().await;
    assert_removed(&other);

    // An earlier attempt has removed the member, and was interrupted.
    let (server, other) = failed_joiner().await;
    other.state().members.truncate(1);
    other.state().has_volatile_removal = true;
    server.undo().await;
    assert_removed(&other);
}

// rule OP-14
#[tokio::test]
async fn voter_leaves_after_a_failed_request_to_start_etcd() {
    for was_running in [false, true] {
        let server = Server::new().await;
        let other = K3sServer::start("other").await;
        if !was_running {
            server.stop_as_operator();
        }
        server.rejoin(&other, "other").await.unwrap();
        server.join(&other, "n-1-new");
        server.keep_exiting();

        let failed = server.undo_with_failing_start().await;
        assert_fails(failed, "cannot record the state of k3s.service");
        server.assert_state("n-1-new", false);

        assert_eq!(server.problem().await, None);
        assert_eq!(names(&other), ["n-2-0a"]);
        server.assert_state("n-1-old", was_running);
    }
}

// rule OP-14
#[tokio::test]
async fn voter_that_cannot_leave_keeps_voting_until_it_can() {
    for other_returns in [true, false] {
        let (server, other) = failed_joiner().await;
        other.state().members[0].is_running = Box::new(|| false);
        let undone = server.undo().await;
        assert_eq!(undone.datastore, Reversal::VotesOnly);
        assert!(undone.remarks[0].ends_with("correct this first: it exits"));
        server.write("cred/passwd", "newer than the datastore");
        assert!(server.problem().await.unwrap().contains("runs only etcd"));
        assert_eq!(
            server.node.restart_k3s().await.unwrap(),
            TaskOutput::RestartDeferred
        );
        assert!(!server.path("cred/passwd").exists());
        assert!((other.state().members[1].is_running)());

        if other_returns {
            other.state().members[0].is_running = Box::new(|| true);
        } else {
            server.write("db/etcd/tombstone", "");
        }
        assert_eq!(server.problem().await, None);
        assert_eq!(other.state().has_quorum(), other_returns);
        server.assert_state("n-1-old", true);
    }
}

#[tokio::test]
async fn undo_removes_only_its_own_unnamed_learner() {
    let server = Server::new().await;
    let other = K3sServer::start(TOKEN).await;
    server.rejoin(&other, TOKEN).await.unwrap();
    server.trust(&other);
    server.write(
        "db/etcd/config",
        "listen-peer-urls: https://127.0.0.1:9,https://127.0.0.1:1",
    );
    other.add_member(3, "", || false);
    other.add_member(1, "", || false);
    assert_eq!(server.undo().await.datastore, Reversal::Restored);
    assert!(other.state().members.iter().map(|it| it.id).eq([2, 3]));
}

// rule OP-14
#[tokio::test]
async fn server_joins_again_and_stays_out_if_that_fails_too() {
    let (mut server, other) = pair().await;
    server.rejoin(&other, TOKEN).await.unwrap();
    server.join(&other, "n-1-new");
    server.keep_exiting();
    assert_eq!(server.undo().await.datastore, Reversal::JoinsAgain);
    server.assert_state("n-1-new", true);

    server.trust(&other);
    server
        .node
        .undo()
        .run_again(&server.operation, &mut |_| {})
        .await
        .unwrap();
    for is_next_rejoin in [false, true] {
        if is_next_rejoin {
            server.operation = "op_2".parse().unwrap();
            server.rejoin(&other, TOKEN).await.unwrap();
            server.join(&other, "n-1-next");
        }
        assert_eq!(server.undo().await.datastore, Reversal::StaysOut);
        assert!(server.problem().await.unwrap().contains("server.rejoin"));
        assert_eq!(
            server.node.restart_k3s().await.unwrap(),
            TaskOutput::RestartDeferred
        );
        assert_eq!(names(&other), ["n-2-0a"]);
        server.assert_state("", false);
    }
    assert_eq!(server.read("db-before-op_1/etcd/name"), "n-1-old");
}

#[tokio::test]
async fn server_that_changes_clusters_leaves_both_their_quorum() {
    let (server, home) = pair().await;
    let other = K3sServer::start("other").await;
    server.write(CONFIG, format!("token: {TOKEN}\nserver: {}", home.url));
    server.rejoin(&other, "other").await.unwrap();
    server.join(&other, "n-1-new");
    server.keep_exiting();
    assert_eq!(server.undo().await.datastore, Reversal::JoinsAgain);
    assert!(home.state().has_quorum() && other.state().has_quorum());
    assert_eq!(server.node.0.k3s.merged().text("server"), Some(home.url));
    server.assert_state("", true);
}

#[tokio::test]
async fn member_that_a_reboot_has_added_leaves_before_its_data_is_cleared() {
    let (server, other) = pair().await;
    let reboot = || {
        fs::rename(server.path("db/etcd"), server.path("db/etcd-backup-1")).unwrap();
        server.join(&other, "n-1-new");
    };
    server.rejoin_with(&other, TOKEN, reboot).await.unwrap();
    assert_eq!(names(&other), ["n-2-0a"]);
    assert!(!server.path(ETCD_ONLY).exists());
}
