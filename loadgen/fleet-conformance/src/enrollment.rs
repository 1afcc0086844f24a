//! Cases for enrollment and tokens.

use protocol::dialect::Message;
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use serde_json::{Value, json};

use super::Basis::{Project, Public};
use super::message::{Request, Response, SECRETS};
use super::{Case, Check, Session, untested};

pub(super) const CASES: &[Case] = &[
    Case {
        id: "enroll",
        basis: Public,
        rule: "ENR-4",
        summary: "a valid token enrolls",
        check: |portal| {
            let node = portal.node()?;
            portal.enroll(node).map(drop)
        },
    },
    Case {
        id: "enroll-repeat",
        basis: Public,
        rule: "ENR-10",
        summary: "a repeated enrollment returns the same identity",
        check: |portal| {
            let agent = portal.enrolled()?;
            portal
                .send(&Request::post("/enroll", agent.node.enrollment()))?
                .field("/agent_id", &json!(agent.id))
        },
    },
    Case {
        id: "enroll-sealed",
        basis: Public,
        rule: "SEAL-1",
        summary: "enrollment secrets are sealed to the agent's key",
        check: |portal| {
            let agent = portal.enrolled()?;
            agent
                .node
                .keys
                .open(&agent.enrollment, &["/k3s/token", "/k3s/agent_token"])?;
            agent.node.keys.open(&agent.enrollment, &SECRETS)
        },
    },
    Case {
        id: "token-unknown",
        basis: Public,
        rule: "ENR-4",
        summary: "an unknown token is rejected",
        check: |portal| {
            let agent = portal.agent()?;
            let mut body = agent.with_other_keys().node.enrollment();
            let token = agent.node.token.token.expose();
            let last = if token.ends_with("AAAA") {
                "QQQQ"
            } else {
                "AAAA"
            };
            body["token"] = json!(format!(
                "{}{last}",
                &token[..token.floor_char_boundary(token.len().saturating_sub(4))]
            ));
            token_rejected(&portal.send(&Request::post("/enroll", body))?)
        },
    },
    Case {
        id: "token-reuse",
        basis: Public,
        rule: "ENR-10",
        summary: "a used token is rejected with another key or server",
        check: |portal| {
            let agent = portal.enrolled()?;
            let mut other = agent.with_other_keys().node.enrollment();
            other["server_id"] = json!(other["server_id"].as_u64().map(|id| id ^ 1));
            for field in ["signing_key", "sealing_key", "server_id"] {
                if portal.dialect.omits(Message::EnrollRequest, field) {
                    continue;
                }
                let mut body = agent.node.enrollment();
                body[field] = other[field].clone();
                token_rejected(&portal.send(&Request::post("/enroll", body))?)?;
            }
            Ok(())
        },
    },
    Case {
        id: "token-cluster",
        basis: Public,
        rule: "ENR-4",
        summary: "a token is bound to its cluster",
        check: |portal| ensure_token_bound_to(portal, "cluster_id"),
    },
    Case {
        id: "token-node",
        basis: Public,
        rule: "ENR-4",
        summary: "a token is bound to its node name",
        check: |portal| ensure_token_bound_to(portal, "node_name"),
    },
    Case {
        id: "token-image",
        basis: Public,
        rule: "ENR-4",
        summary: "another boot image is rejected",
        check: |portal| {
            portal.needs_field(Message::EnrollRequest, "boot_image_sha256")?;
            let node = portal.node()?;
            node.token
                .boot_image_sha256
                .ok_or_else(|| untested("needs a token with boot_image_sha256"))?;
            let mut body = node.enrollment();
            body["boot_image_sha256"] = json!(Sha256Hex::of(b"another image"));
            portal.use_token(&body)?.error(409, "image_mismatch")
        },
    },
    Case {
        id: "enroll-shape",
        basis: Project,
        rule: "WIRE-6",
        summary: "agents can parse the enrollment response",
        check: |portal| {
            let node = portal.node()?;
            portal
                .use_token(&node.enrollment())?
                .readable(Endpoint::Enroll)
        },
    },
    Case {
        id: "weak-signing-key",
        basis: Project,
        rule: "KEY-1",
        summary: "a signing key of small order is rejected",
        check: |portal| {
            enroll_with_field(portal, "signing_key", json!(WEAK_KEY))?.error(400, "invalid_key")
        },
    },
    Case {
        id: "weak-sealing-key",
        basis: Project,
        rule: "KEY-1",
        summary: "a sealing key of small order is rejected",
        check: |portal| {
            enroll_with_field(portal, "sealing_key", json!(WEAK_KEY))?.error(400, "invalid_key")
        },
    },
    Case {
        id: "key-conflict",
        basis: Project,
        rule: "SIGN-6",
        summary: "another agent's signing key is rejected",
        check: |portal| {
            let agent = portal.enrolled()?;
            let mut body = portal.node()?.enrollment();
            body["signing_key"] = json!(agent.node.keys.signing().public());
            let request = Request {
                provokes_conflict: true,
                ..Request::post("/enroll", body)
            };
            portal.send(&request)?.error(409, "conflict")
        },
    },
];

/// The encoding of 1, which has small order in both Ed25519 and X25519.
pub(super) const WEAK_KEY: &str = "AQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

/// Enrolls with a fresh token and one changed field.
fn enroll_with_field(portal: &mut Session, field: &str, value: Value) -> Check<Response> {
    portal.needs_field(Message::EnrollRequest, field)?;
    portal.agent()?;
    let mut body = portal.node()?.enrollment();
    body[field] = value;
    portal.use_token(&body)
}

fn ensure_token_bound_to(portal: &mut Session, field: &str) -> Check {
    token_rejected(&enroll_with_field(
        portal,
        field,
        json!("conformance-other"),
    )?)
}

/// The public description lists these codes, but does not say which cause gets which.
/// `model-requests` checks that.
fn token_rejected(response: &Response) -> Check {
    const CODES: [&str; 4] = [
        "invalid_token",
        "token_used",
        "token_expired",
        "server_mismatch",
    ];
    response.expect(
        response.raw.status == 401 && CODES.contains(&response.code.as_str()),
        &format!("HTTP 401 with one of {}", CODES.join(", ")),
    )
}
