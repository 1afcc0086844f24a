//! Cases for syncs, documents and manifests.

use std::sync::Arc;

use fleet::content::Template;
use fleet::targets::control::SetClusterDocuments;
use protocol::endpoint::Endpoint;
use protocol::id::ReleaseVersion;
use protocol::pbx::sync::DesiredState;
use protocol::verified::SignedManifest;
use results::run::Capability;
use scenario::DocumentSpec;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::Basis::{Project, Public};
use super::message::{Request, SECRETS};
use super::session::Agent;
use super::{Case, Check, Session, ensure, failed, precondition, untested};

pub(super) const CASES: &[Case] = &[
    Case {
        id: "sync",
        basis: Public,
        rule: "SIGN-1",
        summary: "a signed sync is accepted",
        check: |portal| {
            let agent = portal.enrolled()?;
            portal.sync(&agent)?.accepted()
        },
    },
    Case {
        id: "document-sealed",
        basis: Public,
        rule: "SEAL-1",
        summary: "document secrets are sealed to the agent's key",
        check: |portal| {
            let agent = portal.new_agent()?;
            let document = document(portal, &agent)?;
            agent.node.keys.open(&document, &SECRETS)?;
            for addon in document["addons"].as_array().into_iter().flatten() {
                for name in addon["secret_options"]
                    .as_object()
                    .into_iter()
                    .flat_map(|it| it.keys())
                {
                    let escaped = name.replace('~', "~0").replace('/', "~1");
                    let pointer = format!("/secret_options/{escaped}");
                    agent.node.keys.open(addon, &[&pointer])?;
                }
            }
            Ok(())
        },
    },
    Case {
        id: "manifest",
        basis: Public,
        rule: "UPD-4",
        summary: "a release key signs the manifest of the requested release",
        check: |portal| {
            portal.needs(Capability::ReleaseKey)?;
            let agent = portal.agent()?;
            let (release, request) = manifest_request(portal, &agent)?;
            let response = portal.call(&agent, request)?;
            response.accepted()?;
            let signed: SignedManifest = protocol::json::parse(&response.raw.body)
                .map_err(|error| failed("a DSSE envelope", error))?;
            portal
                .release_keys
                .verify(&signed, &release)
                .map(drop)
                .map_err(|error| failed("a manifest that verifies with --release-key", error))
        },
    },
    Case {
        id: "manifest-signature",
        basis: Public,
        rule: "SIGN-1",
        summary: "manifest requests need the agent's signature",
        check: |portal| {
            let agent = portal.agent()?;
            let (_, request) = manifest_request(portal, &agent)?;
            precondition(
                "a valid request",
                portal.call(&agent, request.clone())?.accepted(),
            )?;
            portal.send(&request)?.rejected()?;
            portal.call(&agent.with_other_keys(), request)?.rejected()
        },
    },
    Case {
        id: "document-shape",
        basis: Project,
        rule: "WIRE-6",
        summary: "agents can parse the sync response and its document",
        check: |portal| {
            let agent = portal.new_agent()?;
            let raw =
                serde_json::value::to_raw_value(&document(portal, &agent)?).map_err(untested)?;
            portal.sync(&agent)?.readable(Endpoint::Sync)?;
            DesiredState::read(&raw)
                .map(drop)
                .map_err(|error| failed("a document that agents can parse", error))
        },
    },
    Case {
        id: "document-order",
        basis: Project,
        rule: "SYNC-7",
        summary: "an agent never gets a lower generation than before",
        check: |portal| {
            portal.needs(Capability::Document)?;
            let agent = portal.new_agent()?;
            precondition("the first document", document(portal, &agent))?;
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
        id: "manifest-unknown",
        basis: Project,
        rule: "SIGN-6",
        summary: "an unknown release gets 404",
        check: |portal| {
            let agent = portal.agent()?;
            portal
                .call(&agent, Request::get("/releases/1999.1.1/manifest"))?
                .error(404, "not_found")
        },
    },
];

/// The agent's document: a new one if the adapter can set it, otherwise the one that its cluster
/// has.
fn document(portal: &mut Session, agent: &Agent) -> Check<Value> {
    if portal.needs(Capability::Document).is_ok() {
        let sent = put_document(portal, agent, 7)?;
        return received_document(portal, agent, &sent);
    }
    Some(portal.sync(agent)?.json["desired"].clone())
        .filter(Value::is_object)
        .ok_or_else(|| untested("needs --control, or tokens for clusters that have a document"))
}

pub(super) fn agent_with_document(portal: &mut Session) -> Check<Agent> {
    let agent = portal.new_agent()?;
    precondition("receiving a document", document(portal, &agent))?;
    Ok(agent)
}

/// Sets the document of the agent's cluster. Returns it with its generation, and with its secrets
/// as plain text.
pub(super) fn put_document(portal: &Session, agent: &Agent, retention: u32) -> Check<Value> {
    put_edited_document(portal, agent, retention, |_| {})
}

pub(super) fn put_edited_document(
    portal: &Session,
    agent: &Agent,
    retention: u32,
    edit: impl FnOnce(&mut DocumentSpec),
) -> Check<Value> {
    let mut document = portal
        .scenario
        .portal
        .document
        .clone()
        .expect("the conformance scenario has a document");
    let (release, _) = manifest_request(portal, agent)?;
    document.release = release;
    document.host.snapshot_retention = retention;
    edit(&mut document);
    let cluster = &agent.node.token.cluster_id;
    let request = SetClusterDocuments {
        clusters: vec![cluster.clone()],
        template: Arc::new(Template::new(&document, retention.into())),
    };
    let mut sent = request.template.for_cluster(cluster);
    sent["generation"] =
        json!(portal.control(async |it| it.set_documents(request).await.remove(0))?);
    Ok(sent)
}

/// The first sync response that has the generation of `sent`, or the last one if none has it in
/// time.
pub(super) fn sync_until(portal: &mut Session, agent: &Agent, sent: &Value) -> Check<Value> {
    let sync = |portal: &mut Session| {
        let response = portal.sync(agent)?;
        response.accepted().map(|()| response.json)
    };
    portal.allowing_lag(sync, |it| {
        it["desired"]["generation"].as_u64() >= sent["generation"].as_u64()
    })
}

fn received_document(portal: &mut Session, agent: &Agent, sent: &Value) -> Check<Value> {
    Some(sync_until(portal, agent, sent)?["desired"].take())
        .filter(Value::is_object)
        .ok_or_else(|| failed("the document in `desired`", "no document"))
}

/// A request for the sample release if the adapter can publish it, otherwise for the release of the
/// enrollment.
pub(super) fn manifest_request(
    portal: &Session,
    agent: &Agent,
) -> Check<(ReleaseVersion, Request)> {
    let release = match portal.needs(Capability::Release) {
        Ok(()) => {
            let sample = portal_core::first_release();
            portal.control(async |it| it.publish(&sample).await)?;
            sample.version
        }
        Err(_) => ReleaseVersion::deserialize(&agent.enrollment["release"])
            .map_err(|_| untested("the enrollment names no valid release"))?,
    };
    let request = Request::get(&format!("/releases/{release}/manifest"));
    Ok((release, request))
}
