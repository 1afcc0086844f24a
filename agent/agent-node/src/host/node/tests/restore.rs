use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::*;

impl Server {
    /// It has the agent token `portals`. In its snapshot, agents have this password.
    async fn with_agent_password_in_snapshot(password: &str) -> Self {
        let server = Self::new().await;
        server.write(CONFIG, server.read(CONFIG) + "agent-token: portals\n");
        let passwd = format!("{TOKEN},server,server,k3s:server\n{password},node,node,k3s:agent\n");
        let files = json!({"PasswdFile": {"Content": BASE64.encode(passwd)}});
        let snapshot = etcd_snapshot::snapshot(&[etcd_snapshot::bootstrap(TOKEN, &files)]);
        server.write("db/snapshots/nightly", snapshot);
        server
    }
}

// rule OP-3
#[tokio::test]
async fn snapshot_without_an_agent_token_clears_the_servers_until_an_undo() {
    let server = Server::with_agent_password_in_snapshot(TOKEN).await;
    let config = server.read(CONFIG);
    server.restore().await.unwrap();
    assert_eq!(*server.node.0.k3s.agent_token(), "");

    server.is_ready.store(false, Ordering::Relaxed);
    assert_eq!(server.undo().await.datastore, Reversal::Restored);
    assert_eq!(server.read(CONFIG), config);
}

// rule OP-3
#[tokio::test]
async fn agent_token_stays_if_the_snapshot_has_one_or_the_operator_set_it() {
    for (password, own, is_restored) in [
        ("portals", "", true),
        ("other", "", false),
        (TOKEN, "agent-token: own", false),
        (TOKEN, "agent-token-file: /own-token", false),
    ] {
        let server = Server::with_agent_password_in_snapshot(password).await;
        server.write("/etc/rancher/k3s/config.yaml.d/10-own.yaml", own);
        server.write("/own-token", "own");
        let config = server.read(CONFIG);
        if is_restored {
            server.restore().await.unwrap();
        } else {
            assert_fails(server.restore().await, "another `agent-token`");
        }
        assert_eq!(server.read(CONFIG), config);
    }
}

// rule OP-14
#[tokio::test]
async fn server_that_was_not_failing_gets_its_data_back() {
    for (was_running, was_ready) in [(true, true), (true, false), (false, false)] {
        let server = Server::new().await;
        server.is_ready.store(was_ready, Ordering::Relaxed);
        if !was_running {
            server.node.service().stop_k3s().await.unwrap();
        }
        server.restore().await.unwrap();
        assert_eq!(server.undo().await.datastore, Reversal::Restored);
        server.assert_state("n-1-old", was_running);
        assert_eq!(server.read("cred/passwd"), "n-1-old");
        assert_eq!(server.read("db/etcd-rejected-op_1/name"), "n-1-restored");
        assert_fails(
            server
                .node
                .checkpoints()
                .ensure_not_failed(&server.operation),
            "it exits",
        );
        assert_eq!(server.problem().await, None);
    }
}

// rule OP-14
#[tokio::test]
async fn server_that_was_failing_keeps_both_sets_of_data() {
    let causes: [fn(&Server); 3] = [
        Server::keep_exiting,
        |it| it.write(DATABASE, [0; 9000]),
        |it| it.write("db/etcd/tombstone", ""),
    ];
    for cause in causes {
        let server = Server::new().await;
        cause(&server);
        server.restore().await.unwrap();
        server.keep_exiting();
        let undone = server.undo().await;
        assert_eq!(undone.datastore, Reversal::KeptNew);
        let previous = Path::new(undone.remarks[1].split_once("kept in ").unwrap().1);
        assert_eq!(fs::read(previous.join("name")).unwrap(), b"n-1-old");
        assert!(server.problem().await.unwrap().contains("cluster.restore"));
        server.is_ready.store(true, Ordering::Relaxed);
        assert_eq!(server.problem().await, None);
        server.assert_state("n-1-restored", true);
    }
}

// k3s would found an empty cluster on the remains.
#[tokio::test]
async fn incomplete_reset_is_undone_with_its_tombstone() {
    let server = Server::new().await;
    server.keep_exiting();
    server.write("db/etcd/tombstone", "");
    server.write("/broken", "");
    assert_fails(server.restore().await, "did not reset");
    assert_eq!(server.undo().await.datastore, Reversal::Restored);
    server.assert_state("n-1-old", true);
    assert!(server.path("db/etcd/tombstone").exists());
}

#[tokio::test]
async fn member_that_only_lacked_a_quorum_gets_its_data_back() {
    let (server, _other) = pair().await;
    server.keep_exiting();
    server.restore().await.unwrap();
    assert_eq!(server.undo().await.datastore, Reversal::Restored);
    server.assert_state("n-1-old", true);
}

#[tokio::test]
async fn restore_that_another_server_has_joined_is_not_undone() {
    let server = Server::new().await;
    server.restore().await.unwrap();
    server.join(&K3sServer::start(TOKEN).await, "n-1-restored");
    assert_eq!(server.undo().await.datastore, Reversal::KeptNew);
    server.assert_state("n-1-restored", true);
}

// rule OP-3
#[tokio::test]
async fn restore_is_refused_only_while_others_have_a_quorum() {
    for source in ["database", "memory", "setting", "setting without a CA"] {
        let (server, other) = pair().await;
        other.add_member(3, "n-3-0a", || true);
        match source {
            "database" => {}
            "memory" => {
                server.write(
                    "db/etcd/config",
                    format!("advertise-client-urls: {}", other.etcd_url),
                );
                server.node.verification().watch_cluster().await;
                server.write("db/etcd/config", "");
            }
            _ => server.write(CONFIG, format!("token: {TOKEN}\nserver: {}", other.url)),
        }
        if source != "database" {
            server.write(DATABASE, "corrupt");
        }
        if source == "setting without a CA" {
            fs::remove_dir_all(server.path("tls")).unwrap();
        }
        server.keep_exiting();
        assert_fails(server.restore().await, "k3s still runs on n-2");
        server.assert_state("n-1-old", true);

        other.state().members[2].is_running = Box::new(|| false);
        server.restore().await.unwrap();
    }
}

#[tokio::test]
async fn other_cluster_at_a_known_address_does_not_block_a_restore() {
    let (server, _other) = pair().await;
    server.trust(&K3sServer::start(TOKEN).await);
    server.restore().await.unwrap();
    server.assert_state("n-1-restored", true);
}

#[tokio::test]
async fn restore_is_refused_if_it_cannot_be_checked_or_undone() {
    for (file, text, expected) in [
        (
            "/var/lib/pbx-agent/etcd-members.json",
            "[",
            "cannot read the cluster's servers",
        ),
        (
            "/etc/rancher/k3s/config.yaml.d/a.yaml",
            "data-dir: /data",
            "`data-dir`",
        ),
    ] {
        let server = Server::new().await;
        server.write(file, text);
        assert_fails(server.restore().await, expected);
        server.assert_state("n-1-old", true);
    }
}

#[tokio::test]
async fn operation_that_was_lost_is_undone_unless_k3s_works() {
    for (works, member) in [(true, "n-1-restored"), (false, "n-1-old")] {
        let server = Server::new().await;
        server.restore().await.unwrap();
        server.is_ready.store(works, Ordering::Relaxed);
        assert_eq!(server.problem().await, None);
        server.assert_state(member, true);
        assert!(server.node.checkpoints().stored().unwrap().is_none());
    }
}

// rule OP-13
#[tokio::test]
async fn only_components_with_an_election_need_a_lease() {
    let server = Server::new().await;
    let tainted =
        json!({"spec": {"taints": [{"key": "node.cloudprovider.kubernetes.io/uninitialized"}]}});
    for (config, node, expected) in [
        ("", json!({}), "kube-controller-manager kube-scheduler"),
        (
            "disable-scheduler: true",
            json!({}),
            "kube-controller-manager",
        ),
        (
            "kube-controller-manager-arg: [--leader-elect=false]",
            json!({}),
            "kube-scheduler",
        ),
        ("", tainted.clone(), "kube-controller-manager"),
        (
            "disable-cloud-controller: true",
            tainted,
            "kube-controller-manager kube-scheduler",
        ),
    ] {
        server.write(CONFIG, config);
        server.api.put("/api/v1/nodes/n-1", node);
        let Ok(TaskOutput::K3sChecked(status)) = server
            .node
            .verification()
            .check_k3s(&server.operation)
            .await
        else {
            panic!("no status")
        };
        let leases = status.cluster.unwrap().leases;
        assert!(leases.iter().all(|it| it.1.is_some()));
        assert_eq!(
            leases
                .iter()
                .map(|(component, _)| *component)
                .collect::<Vec<_>>()
                .join(" "),
            expected
        );
    }
}

// rule OP-13
#[tokio::test]
async fn commit_reports_the_parts_that_do_not_work_until_they_do() {
    let server = Server::new().await;
    let client = json!({"service": {"namespace": "a", "name": "b"}});
    let webhook = |policy| json!({"name": policy, "failurePolicy": policy, "clientConfig": client});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/it";
    server.api.put(
        path,
        json!({"webhooks": [webhook("Fail"), webhook("Ignore")]}),
    );
    server.restore().await.unwrap();
    let findings = ["Node n-1 is not Ready", "webhook Fail has no backend"].map(str::to_owned);
    assert_eq!(
        server
            .node
            .verification()
            .commit_and_report(&server.operation)
            .await
            .unwrap(),
        TaskOutput::Committed(findings.to_vec())
    );

    server.api.booted("n-1", "boot");
    server.node.verification().watch_cluster().await;
    let problems = server.node.0.problems.current();
    let expected = format!("the cluster does not fully work yet: {}", findings[1]);
    assert_eq!(
        problems
            .into_iter()
            .map(|it| it.message)
            .collect::<Vec<_>>(),
        [expected]
    );
    let slice =
        json!({"metadata": {"labels": {"kubernetes.io/service-name": "b"}}, "endpoints": [{}]});
    server.api.put(
        "/apis/discovery.k8s.io/v1/namespaces/a/endpointslices/b",
        slice,
    );
    server.node.verification().watch_cluster().await;
    assert!(server.node.0.problems.current().is_empty());
}

// rule OP-14
#[tokio::test]
async fn undo_is_complete_only_after_a_successful_request_to_start_k3s() {
    let server = Server::new().await;
    server.restore().await.unwrap();
    server.keep_exiting();

    let failed = server.undo_with_failing_start().await;
    assert_fails(failed, "cannot record the state of k3s.service");
    server.assert_state("n-1-old", false);

    assert_eq!(server.undo().await.datastore, Reversal::Restored);
    server.assert_state("n-1-old", true);
}
