//! Cases for signatures, clock skew and replay.

use http::Method;
use protocol::sign::Signature;
use protocol::time::Timestamp;
use serde::Deserialize as _;

use super::Basis::{Project, Public};
use super::message::{Request, Response};
use super::{Case, Check, Session, ensure, precondition};

pub(super) const CASES: &[Case] = &[
    Case {
        id: "signature-missing",
        basis: Public,
        rule: "SIGN-1",
        summary: "a request without a signature is rejected",
        check: |portal| send_tampered_sync(portal, 0, |it| it.signatures.clear())?.rejected(),
    },
    Case {
        id: "signature-key",
        basis: Public,
        rule: "SIGN-1",
        summary: "another agent's signature is rejected",
        check: |portal| {
            let other = portal.enrolled()?;
            send_tampered_sync(portal, 0, |it| it.agent_id = Some(other.id.to_string()))?.rejected()
        },
    },
    Case {
        id: "signature-body",
        basis: Public,
        rule: "SIGN-2",
        summary: "the signature covers the exact body",
        check: |portal| {
            send_tampered_sync(portal, 0, |it| it.body.push(' '))?.rejected()?;
            super::http_rules::send_altered_sync(portal, |it| it.body.insert_str(1, "\n "))?
                .accepted()
        },
    },
    Case {
        id: "signature-route",
        basis: Public,
        rule: "SIGN-2",
        summary: "the signature covers method and path",
        check: |portal| {
            let agent = portal.agent()?;
            for (method, path) in [(Method::PUT, "/sync"), (Method::POST, "/rotate-key")] {
                let request = Request {
                    method,
                    path: path.to_owned(),
                    ..Request::post("/sync", portal.report(&agent))
                };
                let signed = portal.sign(&agent, request, 0);
                portal
                    .send(&Request {
                        method: Method::POST,
                        path: "/sync".to_owned(),
                        ..signed
                    })?
                    .rejected()?;
            }
            Ok(())
        },
    },
    Case {
        id: "signature-time",
        basis: Public,
        rule: "SIGN-2",
        summary: "the signature covers the timestamp",
        check: |portal| {
            portal.agent()?;
            let now = portal.now().unix_seconds();
            send_tampered_sync(portal, 20, |it| it.timestamp = Some(now.to_string()))?.rejected()
        },
    },
    Case {
        id: "portal-time",
        basis: Public,
        rule: "SIGN-4",
        summary: "portal_time is the clock that checks signatures",
        check: |portal| {
            let agent = portal.enrolled()?;
            let response = portal.sync(&agent)?;
            precondition("a valid sync", response.accepted())?;
            ensure_portal_time(portal, &response)
        },
    },
    Case {
        id: "skew-allowed",
        basis: Public,
        rule: "SIGN-4",
        summary: "a clock that is 55 s off is accepted",
        check: |portal| {
            send_skewed_sync(portal, -55)?.accepted()?;
            send_skewed_sync(portal, 55)?.accepted()
        },
    },
    Case {
        id: "skew-past",
        basis: Public,
        rule: "SIGN-4",
        summary: "a clock that is 65 s behind gets 409",
        check: |portal| send_skewed_sync(portal, -65)?.error(409, "clock_skew"),
    },
    Case {
        id: "skew-future",
        basis: Public,
        rule: "SIGN-4",
        summary: "a clock that is 65 s ahead gets 409",
        check: |portal| send_skewed_sync(portal, 65)?.error(409, "clock_skew"),
    },
    Case {
        id: "skew-time",
        basis: Public,
        rule: "SIGN-4",
        summary: "clock_skew reports the portal's time",
        check: |portal| {
            let response = send_skewed_sync(portal, -3_600)?;
            precondition("provoking clock_skew", response.error(409, "clock_skew"))?;
            ensure_portal_time(portal, &response)
        },
    },
    Case {
        id: "replay",
        basis: Public,
        rule: "SIGN-5",
        summary: "a replayed request gets 400",
        check: |portal| replay(portal, 0),
    },
    Case {
        id: "replay-late",
        basis: Public,
        rule: "SIGN-5",
        summary: "a request replayed after 62 s gets 400",
        check: |portal| replay(portal, 62),
    },
    Case {
        id: "signature-headers",
        basis: Project,
        rule: "SIGN-3",
        summary: "missing, duplicate or malformed headers get 401",
        check: |portal| {
            let changes: [fn(&mut Request); 6] = [
                |it| it.agent_id = None,
                |it| it.timestamp = None,
                |it| it.timestamp = it.timestamp.take().map(|time| format!("+{time}")),
                |it| it.signatures.clear(),
                |it| it.signatures.extend_from_within(..),
                |it| it.signatures[0] = "not base64".to_owned(),
            ];
            changes.into_iter().try_for_each(|change| {
                send_tampered_sync(portal, 0, change)?.error(401, "bad_signature")
            })
        },
    },
    Case {
        id: "signature-strict",
        basis: Project,
        rule: "SIGN-7",
        summary: "a signature with an unreduced scalar is rejected",
        check: |portal| send_tampered_sync(portal, 0, add_group_order)?.error(401, "bad_signature"),
    },
    Case {
        id: "signature-order",
        basis: Project,
        rule: "SIGN-6",
        summary: "the signature is checked before clock and replay",
        check: |portal| {
            send_tampered_sync(portal, 3_600, |it| it.body.push(' '))?
                .error(401, "bad_signature")?;
            let agent = portal.agent()?;
            let request = portal.signed_sync(&agent, 0);
            portal
                .send(&Request {
                    body: "{}".to_owned(),
                    ..request.clone()
                })?
                .error(401, "bad_signature")?;
            portal.send(&request)?.accepted()
        },
    },
    Case {
        id: "unknown-agent",
        basis: Project,
        rule: "SIGN-6",
        summary: "an unknown agent ID gets 401",
        check: |portal| {
            send_tampered_sync(portal, 0, |it| {
                it.agent_id = Some("agt_conformance_unknown".to_owned());
            })?
            .error(401, "unknown_agent")
        },
    },
    Case {
        id: "skew-epoch",
        basis: Project,
        rule: "KEY-2",
        summary: "a clock in 1970 gets 409, not 401",
        check: |portal| {
            portal.agent()?;
            send_skewed_sync(portal, 1_000 - portal.now().unix_seconds())?.error(409, "clock_skew")
        },
    },
    Case {
        id: "replay-spelling",
        basis: Project,
        rule: "KEY-3",
        summary: "another base64 spelling does not allow a replay",
        check: |portal| {
            let mut request = accepted_sync(portal)?;
            let valid = request.signatures[0].parse().expect("the session wrote it");
            let mut signature = portal.dialect.format_signature(&valid);
            if portal.dialect.signature_encoding() == "hex" {
                signature.make_ascii_uppercase();
            } else {
                let last = char::from(signature.as_bytes()[85] + 1);
                signature.replace_range(85..86, &last.to_string());
            }
            request.signatures[0] = signature;
            portal.send(&request)?.rejected()
        },
    },
];

/// Signs a sync, and then changes it.
fn send_tampered_sync(
    portal: &mut Session,
    skew: i64,
    change: impl FnOnce(&mut Request),
) -> Check<Response> {
    let agent = portal.agent()?;
    let mut request = portal.signed_sync(&agent, skew);
    change(&mut request);
    portal.send(&request)
}

fn send_skewed_sync(portal: &mut Session, skew: i64) -> Check<Response> {
    send_tampered_sync(portal, skew, |_| {})
}

/// Sends a sync with a timestamp 25 s ahead, which passes the clock check for 85 s.
fn accepted_sync(portal: &mut Session) -> Check<Request> {
    let agent = portal.agent()?;
    let request = portal.signed_sync(&agent, 25);
    precondition("the first request", portal.send(&request)?.accepted()).map(|()| request)
}

fn replay(portal: &mut Session, after_seconds: u64) -> Check {
    let request = accepted_sync(portal)?;
    portal.wait(after_seconds);
    portal.on_every_instance(|portal| portal.send(&request)?.error(400, "replayed"))
}

/// Adds the order of the Ed25519 group to the signature's scalar. Lenient verifiers still accept it.
fn add_group_order(request: &mut Request) {
    let mut signature: Signature = request.signatures[0].parse().expect("the session wrote it");
    let order = [0x14de_f9de_a2f7_9cd6_5812_631a_5cf5_d3ed_u128, 1 << 124]
        .map(u128::to_le_bytes)
        .concat();
    let mut carry = false;
    for (byte, term) in signature.0[32..].iter_mut().zip(order) {
        (*byte, carry) = byte.carrying_add(term, carry);
    }
    request.signatures[0] = signature.to_string();
}

fn ensure_portal_time(portal: &Session, response: &Response) -> Check {
    let time = &response.json["portal_time"];
    let is_close = Timestamp::deserialize(time)
        .is_ok_and(|it| it.unix_seconds().abs_diff(portal.now().unix_seconds()) < 30);
    ensure(
        is_close,
        format!(
            "{} near {}",
            portal.dialect.member_portal_time(),
            portal.now()
        ),
        time,
    )
}
