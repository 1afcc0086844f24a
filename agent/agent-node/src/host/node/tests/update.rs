//! Operations that commit 56b8330 began, and checkpoints that it must read after a rollback.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::*;

const RECORD: &str = "/var/lib/pbx-agent/checkpoint.json";

/// The stored format of that release.
#[derive(Serialize, Deserialize)]
struct Checkpoint {
    operation: String,
    was_running: bool,
    data: BTreeMap<String, Option<u64>>,
    join: Option<BTreeMap<String, Option<bool>>>,
    left_etcd: bool,
    was_ready: bool,
    invocation: Option<String>,
    servers: Vec<String>,
    undo: Option<Progress>,
}

#[derive(Serialize, Deserialize)]
struct Progress {
    cause: String,
    plan: Option<Plan>,
    is_reverted: bool,
    is_complete: bool,
}

#[derive(Serialize, Deserialize)]
struct Plan {
    reversal: String,
    is_untouched: bool,
    server: Option<String>,
    clears_datastore: bool,
    remarks: Vec<String>,
}

pub(super) fn assert_release_reads_checkpoint(server: &Server) {
    let checkpoint: Checkpoint = serde_json::from_str(&server.read(RECORD)).unwrap();
    let reversal = checkpoint.undo.unwrap().plan.unwrap().reversal;
    assert!(["unchanged", "restored", "joins_again"].contains(&&*reversal));
}

/// The release's undo: not begun, begun, and with the plan to put the data back.
fn stages() -> [serde_json::Value; 3] {
    let plan = json!({"reversal": "restored", "is_untouched": false, "server": null, "clears_datastore": false, "remarks": []});
    let undo = |plan| json!({"cause": "earlier cause", "plan": plan, "is_reverted": false, "is_complete": false});
    [json!(null), undo(json!(null)), undo(plan)]
}

fn store_as_release(server: &Server, undo: serde_json::Value) {
    let mut checkpoint: Checkpoint = serde_json::from_str(&server.read(RECORD)).unwrap();
    checkpoint.undo = serde_json::from_value(undo).unwrap();
    server.write(RECORD, serde_json::to_vec(&checkpoint).unwrap());
}

// rule OP-14
#[tokio::test]
async fn its_rejoin_leaves_the_other_server_a_quorum() {
    for stage in stages() {
        let (server, other) = failed_joiner().await;
        store_as_release(&server, stage);
        assert_eq!(server.undo().await.datastore, Reversal::Restored);
        assert_eq!(names(&other), ["n-2-0a"]);
        server.assert_state("n-1-old", true);
    }
}

// rule OP-14
#[tokio::test]
async fn its_restore_is_undone_unless_the_previous_data_is_corrupt() {
    for (is_corrupt, member) in [(false, "n-1-old"), (true, "n-1-restored")] {
        for stage in stages() {
            let server = Server::new().await;
            if is_corrupt {
                server.write(DATABASE, "corrupt");
            }
            server.restore().await.unwrap();
            store_as_release(&server, stage);
            server.undo().await;
            server.assert_state(member, true);
        }
    }
}

#[tokio::test]
async fn its_undo_is_completed_once_files_have_moved() {
    let server = Server::new().await;
    server.write("tls/server-ca.crt", "previous");
    server.keep_exiting();
    server.restore().await.unwrap();
    let [.., planned] = stages();
    store_as_release(&server, planned);
    fs::rename(server.path("tls"), server.path("tls-rejected-op_1")).unwrap();
    assert_eq!(server.undo().await.cause, "earlier cause");
    assert_eq!(server.read("tls/server-ca.crt"), "previous");
    server.assert_state("n-1-old", true);
}

// rule OP-3
#[tokio::test]
async fn its_restore_does_not_reset_beside_running_servers() {
    let (server, other) = pair().await;
    other.add_member(3, "n-3-0a", || true);
    server
        .node
        .checkpoints()
        .record(&server.operation)
        .await
        .unwrap();
    store_as_release(&server, json!(null));
    let name = "nightly".parse().unwrap();
    let log = &mut |_: &str| {};
    assert_fails(
        server
            .node
            .restore()
            .reset(&server.operation, &name, &RestoreSource::Local, log)
            .await,
        "still runs on n-2",
    );
    assert_eq!(server.undo().await.datastore, Reversal::Unchanged);
    server.assert_state("n-1-old", true);
}
