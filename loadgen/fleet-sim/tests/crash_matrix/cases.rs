//! The setup for each kind of operation, and the state that it must leave regardless of crashes.

use portal_core::control::OperationView;
use protocol::hash::Sha256Hex;
use protocol::id::NodeName;
use protocol::pbx::operation::{
    AccessIssueResult, NodeDrainResult, OperationKind, Role, SnapshotSaveResult,
};
use protocol::seal::SealingSecretKey;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::expected::FinalState;
use crate::harness::{AGENT, Harness};

/// One kind of operation with its setup and checks.
#[derive(Debug)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    kind: &'static str,
    /// The number of servers in the cluster.
    pub(crate) servers: u32,
    pub(crate) prepare: fn(&mut Harness),
    pub(crate) params: fn(&Harness) -> Value,
    /// Checks the final state of the node, the cluster and the result.
    pub(crate) check: fn(&Harness, &OperationView),
}

impl Case {
    pub(crate) fn kind(&self) -> OperationKind {
        OperationKind::from(self.kind)
    }
}

fn no_setup(_: &mut Harness) {}

/// One case for every kind of operation, and some that must be undone.
pub(crate) const CASES: &[Case] = &[
    Case {
        name: "snapshot",
        kind: "snapshot.save",
        servers: 1,
        prepare: no_setup,
        params: |_| json!({"name": "nightly"}),
        check: |harness, view| {
            let saved: SnapshotSaveResult = result(view);
            assert!(
                harness
                    .cluster()
                    .lock()
                    .unwrap()
                    .in_bucket(&saved.name)
                    .is_some()
            );
            assert_k3s_serving(harness);
        },
    },
    Case {
        name: "restore after revoked access",
        kind: "cluster.restore",
        servers: 1,
        prepare: |harness| {
            issue(harness, "ann");
            let now = harness.now();
            harness
                .cluster()
                .lock()
                .unwrap()
                .report(&stale_node(), now)
                .unwrap();
            let (_, view) =
                harness.operate(OperationKind::SnapshotSave, json!({"name": "nightly"}));
            let saved: SnapshotSaveResult = result(&view);
            harness.values.insert("snapshot", saved.name.to_string());
            harness.operate(OperationKind::AccessRevoke, json!({"subject": "ann"}));
            issue(harness, "bob");
        },
        params: |harness| json!({"snapshot": harness.values["snapshot"], "source": "local"}),
        check: |harness, view| {
            assert_k3s_serving(harness);
            if FinalState::of(view) != FinalState::Succeeded {
                return;
            }
            let cluster = harness.cluster();
            let cluster = cluster.lock().unwrap();
            assert_eq!(
                cluster.accounts().unwrap(),
                [],
                "ann's account is deleted again, and bob's postdates the snapshot"
            );
            assert_eq!(cluster.valid_token_count(harness.now()), 0);
            assert!(!cluster.nodes().any(|node| *node == stale_node()));
            let result: Value = result(view);
            assert_eq!(result["revoked"].as_array().unwrap().len(), 1, "{result}");
        },
    },
    Case {
        name: "restore after which k3s exits",
        kind: "cluster.restore",
        servers: 1,
        prepare: |harness| prepare_failing_restore(harness, "exits_after_ready"),
        params: |harness| json!({"snapshot": harness.values["snapshot"], "source": "local"}),
        check: assert_restore_undone,
    },
    Case {
        name: "restore after which k3s starts once",
        kind: "cluster.restore",
        servers: 1,
        prepare: |harness| prepare_failing_restore(harness, "fails_at_next_start"),
        params: |harness| json!({"snapshot": harness.values["snapshot"], "source": "local"}),
        check: assert_restore_undone,
    },
    Case {
        name: "rejoin after which k3s starts once",
        kind: "server.rejoin",
        servers: 2,
        prepare: |harness| harness.break_k3s("fails_at_next_start"),
        params: |_| json!({"server_url": "https://10.0.0.2:6443", "token": "canary-join-token"}),
        check: |harness, view| {
            assert_k3s_serving(harness);
            let ending = "joins its cluster again with its previous settings; it is running";
            assert!(final_message(view).ends_with(ending), "{view:#?}");
        },
    },
    Case {
        name: "rejoin of another cluster after which k3s exits",
        kind: "server.rejoin",
        servers: 2,
        prepare: |harness| {
            harness.break_k3s("separate_cluster");
            harness.break_k3s("exits_after_ready");
        },
        params: |_| json!({"server_url": "https://10.0.0.2:6443", "token": "canary-join-token"}),
        check: |harness, view| {
            assert_k3s_serving(harness);
            assert!(
                harness.cluster().lock().unwrap().is_up(),
                "etcd has a quorum"
            );
            assert!(
                final_message(view).contains("previous data again"),
                "{view:#?}"
            );
        },
    },
    Case {
        name: "upgrade",
        kind: "cluster.upgrade",
        servers: 1,
        prepare: |harness| {
            let hash = |text: &str| Sha256Hex::of(text.as_bytes());
            let manifest = json!({
                "version": "2026.11.2", "created_at": "2026-11-30T00:00:00Z", "floor": 12,
                "template_engine": "minijinja", "agent": {"version": "1.4.0", "artifacts": []},
                "image": {"k3s_version": "v1.34.2+k3s1", "artifacts": [{
                    "arch": "amd64", "url": "https://artifacts.invalid/image", "sha256": hash("download"),
                    "size": 512_000_000, "entry": NEW, "image_sha256": hash("booted"),
                }]},
                "addons": [],
            });
            let payload = serde_json::to_vec(&manifest).unwrap();
            harness
                .simulation
                .control()
                .publish_release(&payload)
                .unwrap();
        },
        params: |_| json!({"release": "2026.11.2"}),
        check: |harness, view| {
            assert_k3s_serving(harness);
            let host = harness.simulation.host(AGENT);
            let (all, default, selected) = host.entries();
            let expected_entry = if FinalState::of(view) == FinalState::Succeeded {
                NEW
            } else {
                OLD
            };
            assert_eq!(
                (default.as_str(), selected.as_str()),
                (expected_entry, expected_entry)
            );
            let names: Vec<&str> = all.iter().map(|entry| entry.as_str()).collect();
            match FinalState::of(view) {
                FinalState::Succeeded => assert_eq!(names, [OLD, NEW], "two entries are kept"),
                end if end == FinalState::rolled_back() => {
                    assert_eq!(names, [OLD], "the new entry is removed");
                }
                // The simulated node removes an untried image only at its next boot.
                _ => assert!(names == [OLD, NEW] || names == [OLD], "{names:?}"),
            }
            assert_eq!(host.image_rollback_at(), None, "no image is still on trial");
        },
    },
    Case {
        name: "issue access",
        kind: "access.issue",
        servers: 1,
        prepare: no_setup,
        params: |_| access_params("ann"),
        check: |harness, view| {
            let issued: AccessIssueResult = result(view);
            let kubeconfig = recipient_key().open(&issued.sealed_kubeconfig).unwrap();
            let text = kubeconfig.expose_text().unwrap();
            let token = text.rsplit("token: ").next().unwrap();
            let cluster = harness.cluster();
            let cluster = cluster.lock().unwrap();
            let role = cluster.role_of(&Sha256Hex::of(token.as_bytes()), harness.now());
            assert_eq!(role, Some(Role::Edit));
            assert_eq!(cluster.accounts().unwrap().len(), 1);
        },
    },
    Case {
        name: "revoke access",
        kind: "access.revoke",
        servers: 1,
        prepare: |harness| {
            issue(harness, "ann");
            issue(harness, "bob");
        },
        params: |_| json!({"everyone": true}),
        check: |harness, view| {
            let cluster = harness.cluster();
            let cluster = cluster.lock().unwrap();
            assert_eq!(cluster.accounts().unwrap(), []);
            assert_eq!(cluster.valid_token_count(harness.now()), 0);
            let result: Value = result(view);
            assert_eq!(result["deleted"].as_array().unwrap().len(), 2, "{result}");
        },
    },
    Case {
        name: "rotate keys",
        kind: "agent.rotate_key",
        servers: 1,
        prepare: no_setup,
        params: |_| json!({}),
        check: |harness, view| {
            let durable = harness.durable();
            let identity = durable.identity.as_ref().unwrap();
            let result: Value = result(view);
            let key = identity.active.handle.signing.key_id().to_string();
            assert_eq!(result["active_key_id"], json!(key));
            assert!(identity.other.is_none());
            assert!(
                harness
                    .simulation
                    .host(AGENT)
                    .holds(&identity.active.handle)
            );
        },
    },
    Case {
        name: "verify S3 keys",
        kind: "s3.verify",
        servers: 1,
        prepare: |harness| {
            harness.operate(OperationKind::SnapshotSave, json!({"name": "nightly"}));
        },
        params: |_| {
            json!({"endpoint": "https://fsn1.example", "region": "fsn1", "bucket": "snapshots", "folder": "lab",
                   "access_key": "canary-new-access-key", "secret_key": "canary-new-secret-key"})
        },
        check: |_, view| assert_eq!(result::<Value>(view), json!({"objects_seen": 1})),
    },
    Case {
        name: "diagnostics",
        kind: "diag.collect",
        servers: 1,
        prepare: no_setup,
        params: |_| json!({}),
        // Invariant 9 checks that the bundle contains no token.
        check: |_, view| assert_eq!(result::<Value>(view)["truncated"], json!(false)),
    },
    Case {
        name: "rejoin server",
        kind: "server.rejoin",
        servers: 2,
        prepare: no_setup,
        params: |_| json!({"server_url": "https://10.0.0.2:6443", "token": "canary-join-token"}),
        check: |harness, view| {
            assert_k3s_serving(harness);
            let result: Value = result(view);
            assert_eq!(result["node"], json!(harness.nodes[AGENT]));
            let cluster = harness.cluster();
            let cluster = cluster.lock().unwrap();
            assert!(harness.nodes.iter().all(|node| cluster.is_served_by(node)));
        },
    },
    Case {
        name: "drain node",
        kind: "node.drain",
        servers: 2,
        prepare: no_setup,
        params: |harness| json!({"node": harness.nodes[AGENT]}),
        check: |harness, view| {
            let node = &harness.nodes[AGENT];
            let drained: NodeDrainResult = result(view);
            let pod = |name: &str| format!("default/{name}-{node}");
            assert_eq!(
                drained.evicted,
                [pod("shop"), pod("queue"), pod("database")]
            );
            assert!(drained.left.is_empty());
            let cluster = harness.cluster();
            let mut cluster = cluster.lock().unwrap();
            assert!(cluster.is_cordoned(node));
            assert_eq!(cluster.pods(node), drained.left);
            let other_node_pods = cluster.pods(&harness.nodes[1]);
            assert!(
                drained
                    .evicted
                    .iter()
                    .all(|pod| other_node_pods.contains(pod))
            );
        },
    },
    Case {
        name: "forget node",
        kind: "node.forget",
        servers: 1,
        prepare: |harness| {
            let now = harness.now();
            harness
                .cluster()
                .lock()
                .unwrap()
                .report(&stale_node(), now)
                .unwrap();
        },
        params: |_| json!({"node": stale_node()}),
        check: |harness, view| {
            assert_eq!(result::<Value>(view), json!({"deleted": true}));
            let cluster = harness.cluster();
            let cluster = cluster.lock().unwrap();
            assert_eq!(cluster.nodes().collect::<Vec<_>>(), [&harness.nodes[AGENT]]);
        },
    },
];

const OLD: &str = "pbx-2026.11.1-amd64.efi";
const NEW: &str = "pbx-2026.11.2-amd64.efi";

/// A node that sent one heartbeat and disappeared.
fn stale_node() -> NodeName {
    "ghost".parse().unwrap()
}

fn recipient_key() -> SealingSecretKey {
    SealingSecretKey::from_seed([5; 32])
}

fn access_params(subject: &str) -> Value {
    json!({"subject": subject, "role": "edit", "recipient_key": recipient_key().public(), "lifetime_seconds": 86_400})
}

fn issue(harness: &mut Harness, subject: &str) {
    let (_, view) = harness.operate(OperationKind::AccessIssue, access_params(subject));
    assert_eq!(FinalState::of(&view), FinalState::Succeeded, "{view:#?}");
}

fn result<T: DeserializeOwned>(view: &OperationView) -> T {
    let raw = view.result.as_ref();
    let raw = raw.unwrap_or_else(|| panic!("no result: {view:#?}"));
    serde_json::from_str(raw.get()).unwrap()
}

/// Takes a snapshot, and then creates an account that only the previous datastore has.
fn prepare_failing_restore(harness: &mut Harness, fault: &str) {
    let (_, view) = harness.operate(OperationKind::SnapshotSave, json!({"name": "nightly"}));
    let saved: SnapshotSaveResult = result(&view);
    harness.values.insert("snapshot", saved.name.to_string());
    issue(harness, "bob");
    harness.break_k3s(fault);
}

fn assert_restore_undone(harness: &Harness, view: &OperationView) {
    assert_k3s_serving(harness);
    let accounts = harness.cluster().lock().unwrap().accounts().unwrap();
    assert_eq!(accounts.len(), 1);
    // After a power cut, the operation can stop a k3s that is still starting.
    let endings = ["; it is running", "was not ready before either"];
    let message = final_message(view);
    assert!(endings.iter().any(|it| message.ends_with(it)), "{view:#?}");
}

fn final_message(view: &OperationView) -> &str {
    view.events.last().unwrap().message.as_deref().unwrap()
}

/// Asserts that k3s is running and serves the API.
fn assert_k3s_serving(harness: &Harness) {
    let cluster = harness.cluster();
    assert!(cluster.lock().unwrap().is_served_by(&harness.nodes[AGENT]));
}
