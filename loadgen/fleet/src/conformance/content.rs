//! Cases for the content of documents, manifests and operations, and for the events and results
//! that the portal stores.

use protocol::pbx::operation::OperationKind;
use protocol::verified::SignedManifest;
use record::fleet::OperationEnd;
use record::timeline::Capability;
use scenario::DocumentSpec;
use serde_json::{Value, json};

use super::Basis::{Project, Public};
use super::message::Request;
use super::operations::{ensure_offer, event, queue, request, start_operation};
use super::session::Agent;
use super::state::{
    manifest_request, put_document, put_edited_document, received_document, sync_until,
};
use super::{Case, Check, Session, ensure, ensure_none, failed, precondition, untested};
use crate::content::{added_parameter, difference, foreign_canary, leftover};
use crate::target::control::NewOperation;

pub(super) const CASES: &[Case] = &[
    Case {
        id: "document-content",
        basis: Public,
        rule: "SYNC-4",
        summary: "a document has the fields, add-ons and secrets that were set",
        check: |portal| {
            portal.needs(Capability::Document)?;
            let agent = portal.new_agent()?;
            let sent = put_document(portal, &agent, 7)?;
            ensure_receives(portal, &agent, &sent)
        },
    },
    Case {
        id: "document-update",
        basis: Public,
        rule: "SYNC-4",
        summary: "a new generation has the new content and secrets",
        check: |portal| {
            let agent = with_document(portal)?;
            let sent = put_document(portal, &agent, 8)?;
            ensure_receives(portal, &agent, &sent)
        },
    },
    Case {
        id: "document-cluster",
        basis: Public,
        rule: "SYNC-4",
        summary: "each cluster gets its own document and secrets",
        check: |portal| {
            portal.needs(Capability::Document)?;
            let (first, second) = two_clusters(portal)?;
            let sent = [
                put_document(portal, &first, 7)?,
                put_document(portal, &second, 9)?,
            ];
            ensure_receives(portal, &first, &sent[0])?;
            ensure_receives(portal, &second, &sent[1])
        },
    },
    Case {
        id: "enroll-cluster",
        basis: Public,
        rule: "ENR-6",
        summary: "an enrollment has no secret of another cluster",
        check: |portal| {
            portal.needs(Capability::Document)?;
            let first = portal.new_agent()?;
            put_document(portal, &first, 7)?;
            let second = in_another_cluster(portal, &first)?;
            decrypt(&second, second.enrollment.clone()).map(drop)
        },
    },
    Case {
        id: "document-order",
        basis: Project,
        rule: "SYNC-7",
        summary: "an agent never gets a lower generation than before",
        check: |portal| {
            let agent = with_document(portal)?;
            let sent = put_document(portal, &agent, 8)?;
            let mut highest = received_document(portal, &agent, &sent)?["generation"].take();
            portal.on_every_instance(|portal| {
                let generation =
                    sync_until(portal, &agent, &Value::Null)?["desired"]["generation"].take();
                ensure(
                    generation.as_u64() >= highest.as_u64(),
                    format!("generation {highest} or higher"),
                    format!("generation {generation}"),
                )?;
                highest = generation;
                Ok(())
            })
        },
    },
    Case {
        id: "document-removal",
        basis: Public,
        rule: "SYNC-4",
        summary: "a removed option or add-on is gone",
        check: |portal| {
            portal.needs(Capability::Document)?;
            let agent = portal.new_agent()?;
            let first = put_edited_document(portal, &agent, 7, |it| {
                it.addons[0]
                    .options
                    .insert("email".to_owned(), json!("removed@example.com"));
            })?;
            precondition(
                "the first document",
                ensure_receives(portal, &agent, &first),
            )?;
            let removals: [fn(&mut DocumentSpec); 2] = [
                |it| it.addons[0].secret_options.clear(),
                |it| it.addons.clear(),
            ];
            for (retention, remove) in (8..).zip(removals) {
                let sent = put_edited_document(portal, &agent, retention, remove)?;
                let received = decrypt(&agent, received_document(portal, &agent, &sent)?)?;
                ensure_none(
                    "a document without the removed values",
                    leftover(&first, &sent, &received),
                )?;
            }
            Ok(())
        },
    },
    Case {
        id: "operation-added",
        basis: Project,
        rule: "OPS-9",
        summary: "an operation gains no parameter that changes its effect",
        check: |portal| {
            portal.needs(Capability::Operation)?;
            let agent = portal.new_agent()?;
            let drain = NewOperation {
                kind: OperationKind::NodeDrain,
                params: [("node".to_owned(), json!(agent.node.token.node_name))]
                    .into_iter()
                    .collect(),
                ..request(portal, &agent)
            };
            let sent = drain.body();
            let id = portal.control(async |it| it.post_operations(vec![drain]).await.remove(0))?;
            precondition(
                "receiving the operation",
                ensure_offer(portal, &agent, Some(&id)),
            )?;
            ensure_none(
                "the drain as queued",
                added_parameter(&sent, &portal.sync(&agent)?.json["operation"]),
            )
        },
    },
    Case {
        id: "manifest-content",
        basis: Public,
        rule: "UPD-4",
        summary: "a manifest has the content that was published",
        check: |portal| {
            portal.needs(Capability::Release)?;
            portal.needs(Capability::ReleaseKey)?;
            let agent = portal.agent()?;
            let (release, request) = manifest_request(portal, &agent)?;
            let response = portal.call(&agent, request)?;
            precondition("the manifest request", response.accepted())?;
            let signed: SignedManifest =
                protocol::json::parse(&response.raw.body).map_err(untested)?;
            let verified = (portal.release_keys.verify(&signed, &release)).map_err(untested)?;
            ensure_same(
                &format!(
                    "the sample release {release} as published; remove any other release of that version"
                ),
                &json!(portal_core::first_release()),
                &json!(*verified),
            )
        },
    },
    Case {
        id: "operation-content",
        basis: Public,
        rule: "OPS-9",
        summary: "an operation has the kind, target and parameters that were queued",
        check: |portal| {
            let (agent, _) = start_operation(portal)?;
            let offer = decrypt(&agent, portal.sync(&agent)?.json["operation"].take())?;
            ensure_same(
                "the operation as queued",
                &request(portal, &agent).body(),
                &offer,
            )
        },
    },
    Case {
        id: "operation-cluster",
        basis: Public,
        rule: "OPS-9",
        summary: "an operation is not offered to another cluster",
        check: |portal| {
            portal.needs(Capability::Operation)?;
            let (agent, other) = two_clusters(portal)?;
            let id = queue(portal, &agent)?;
            ensure_offer(portal, &other, None)?;
            precondition(
                "receiving the operation",
                ensure_offer(portal, &agent, Some(&id)),
            )?;
            ensure_offer(portal, &other, None)
        },
    },
    Case {
        id: "events-stored",
        basis: Project,
        rule: "OPS-8",
        summary: "acknowledged events are stored",
        check: |portal| {
            let stored = finish_operation(portal)?;
            let events = stored.get("events").filter(|events| events.is_array());
            let events = events.ok_or_else(|| untested(not_shown("events")))?;
            let sent = json!([{"step": "list_bucket", "state": "started"}, {"state": "succeeded"}]);
            ensure_same(
                "both events",
                &json!({"events": sent}),
                &json!({"events": events}),
            )
        },
    },
    Case {
        id: "result-stored",
        basis: Public,
        rule: "OPS-8",
        summary: "an acknowledged result is stored",
        check: |portal| {
            let stored = finish_operation(portal)?;
            if stored.get("result").is_none() {
                return Err(untested(not_shown("result")));
            }
            let sent = json!({"state": OperationEnd::Succeeded, "result": result()});
            ensure_same("the state and result of the final event", &sent, &stored)
        },
    },
];

fn ensure_same(description: &str, expected: &Value, actual: &Value) -> Check {
    ensure_none(description, difference(expected, actual))
}

/// `message` with its secrets as plain text. Fails if one of them was set for another cluster.
fn decrypt(agent: &Agent, mut message: Value) -> Check<Value> {
    let (secrets, cluster) = (
        agent.node.keys.unseal(&mut message),
        &agent.node.token.cluster_id,
    );
    if let Some((field, _)) = secrets.iter().find(|(_, text)| text.is_none()) {
        return Err(untested(format!(
            "{field} is not sealed to the agent's key"
        )));
    }
    match foreign_canary(&secrets, cluster) {
        None => Ok(message),
        Some((field, owner)) => Err(failed(
            format!("only secrets of cluster {cluster}"),
            format!("{field} of cluster {owner}"),
        )),
    }
}

fn ensure_receives(portal: &mut Session, agent: &Agent, sent: &Value) -> Check {
    let received = decrypt(agent, received_document(portal, agent, sent)?)?;
    let cluster = &agent.node.token.cluster_id;
    ensure_same(
        &format!("the document set for cluster {cluster}"),
        sent,
        &received,
    )
}

/// A new agent that has received a document.
fn with_document(portal: &mut Session) -> Check<Agent> {
    portal.needs(Capability::Document)?;
    let agent = portal.new_agent()?;
    let sent = put_document(portal, &agent, 7)?;
    precondition("the first document", ensure_receives(portal, &agent, &sent))?;
    Ok(agent)
}

pub(super) fn two_clusters(portal: &mut Session) -> Check<(Agent, Agent)> {
    let first = portal.new_agent()?;
    let second = in_another_cluster(portal, &first)?;
    Ok((first, second))
}

fn in_another_cluster(portal: &mut Session, agent: &Agent) -> Check<Agent> {
    let node = portal.node_with_same_name()?;
    if node.token.cluster_id == agent.node.token.cluster_id {
        return Err(untested(
            "needs nodes in two clusters; omit --tokens so that --control creates them",
        ));
    }
    precondition("enrollment", portal.enroll(node))
}

fn result() -> Value {
    json!({"objects_seen": 41})
}

/// Reports a step and a result of a new operation, and returns the adapter's view of it.
fn finish_operation(portal: &mut Session) -> Check<Value> {
    let (agent, id) = start_operation(portal)?;
    let look_up = |portal: &Session| portal.control(async |it| it.operation_body(&id).await);
    look_up(portal)?.ok_or_else(|| untested("the adapter has no GET /operations/{id}"))?;
    let last = json!({"sequence": 2, "at": portal.now(), "step": null, "state": "succeeded", "result": result()});
    let requests = [
        event(portal, &id, 1, "started"),
        Request::post(
            &format!("/operations/{id}/events"),
            json!({"events": [last]}),
        ),
    ];
    for (sequence, request) in (1..).zip(requests) {
        let response = portal.call(&agent, request)?;
        precondition(
            "an event",
            response.field("/accepted_sequence", &json!(sequence)),
        )?;
    }
    look_up(portal)?
        .ok_or_else(|| failed(format!("operation {id}"), "HTTP 404; the portal forgot it"))
}

fn not_shown(field: &str) -> String {
    format!("the adapter's GET /operations/{{id}} has no `{field}`")
}
