//! Cases for signatures, clock skew and replay.

use http::Method;
use protocol::limits::CLOCK_SKEW_SECONDS_MAX;
use protocol::sign::Signature;
use protocol::time::{Timestamp, UnixSeconds};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::time::Instant;

use super::Basis::{Project, Public};
use super::message::{Request, Response};
use super::session::wire;
use super::{Case, Check, Session, ensure, precondition, untested};

/// The timestamp of the late replay is this far ahead, and so stays valid for 110 s.
const LATE_SKEW: i64 = 50;
const SKEW_PROBES_MAX: usize = 12;
/// The age of a request at its late replay, and the age from which a prepared one is no longer
/// used.
const LATE_REPLAY_SECONDS: u64 = 62;
const PREPARED_SECONDS_MAX: u64 = 100;
/// The position of the last character before the padding of a signature in base64.
const LAST_BASE64_DIGIT: usize = 85;

/// A sync that the portal has accepted, and that can be replayed.
pub(super) struct AcceptedSync {
    request: Request,
    signed_at: Instant,
}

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
        basis: Project,
        rule: "SIGN-4",
        summary: "portal_time is the clock that checks signatures",
        check: |portal| {
            let agent = portal.enrolled()?;
            let response = portal.sync(&agent)?;
            precondition("a valid sync", response.accepted())?;
            ensure_portal_time(portal, &agent.enrollment)?;
            ensure_portal_time(portal, &response.json)
        },
    },
    Case {
        id: "skew-allowed",
        basis: Public,
        rule: "SIGN-4",
        summary: "a clock that is 55 s off is accepted",
        check: |portal| {
            ensure_skew(portal, -55)?;
            ensure_skew(portal, 55)
        },
    },
    Case {
        id: "skew-past",
        basis: Public,
        rule: "SIGN-4",
        summary: "a clock that is 65 s behind gets 409",
        check: |portal| ensure_skew(portal, -65),
    },
    Case {
        id: "skew-future",
        basis: Public,
        rule: "SIGN-4",
        summary: "a clock that is 65 s ahead gets 409",
        check: |portal| ensure_skew(portal, 65),
    },
    Case {
        id: "skew-time",
        basis: Public,
        rule: "SIGN-4",
        summary: "clock_skew reports the portal's time",
        check: |portal| {
            let response = send_skewed_sync(portal, -3_600)?;
            precondition("provoking clock_skew", response.error(409, "clock_skew"))?;
            ensure_portal_time(portal, &response.json)
        },
    },
    Case {
        id: "replay",
        basis: Public,
        rule: "SIGN-5",
        summary: "a replayed request gets 400",
        check: |portal| {
            let accepted = accepted_sync(portal, 25)?;
            replay(portal, &accepted, 25)
        },
    },
    Case {
        id: "replay-late",
        basis: Public,
        rule: "SIGN-5",
        summary: "a request replayed after 62 s gets 400",
        check: |portal| {
            let prepared = portal
                .to_replay
                .take()
                .filter(|it| it.signed_at.elapsed().as_secs() < PREPARED_SECONDS_MAX);
            let replay_late = |portal: &mut Session, accepted: AcceptedSync| {
                let age = accepted.signed_at.elapsed().as_secs();
                portal.wait(LATE_REPLAY_SECONDS.saturating_sub(age));
                replay(portal, &accepted, LATE_SKEW)
            };
            // A failure could come from the model's restarts, and would then not repeat.
            if prepared.is_some_and(|it| replay_late(portal, it).is_ok()) {
                return Ok(());
            }
            let accepted = accepted_sync(portal, LATE_SKEW)?;
            replay_late(portal, accepted)
        },
    },
    Case {
        id: "skew-boundary",
        basis: Project,
        rule: "SIGN-4",
        summary: "a clock may be 60 s off, but not 61 s",
        // A portal that counts fractions of a second finds a timestamp from 60 s ago too old.
        check: |portal| {
            [-61, -59, 60, 61]
                .into_iter()
                .try_for_each(|skew| ensure_skew(portal, skew))
        },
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
            let mut request = accepted_sync(portal, 25)?.request;
            let valid = request.signatures[0].parse().expect("the session wrote it");
            let mut signature = portal.dialect.format_signature(&valid);
            if portal.dialect.signature_encoding() == "hex" {
                signature.make_ascii_uppercase();
            } else {
                let last = char::from(signature.as_bytes()[LAST_BASE64_DIGIT] + 1);
                signature.replace_range(LAST_BASE64_DIGIT..=LAST_BASE64_DIGIT, &last.to_string());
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

/// Signs a sync `skew` seconds from the portal's clock. The outcome is `None` if the request took
/// so long that either response is right.
fn probe_skew(portal: &mut Session, skew: i64) -> Check<Option<Check>> {
    let agent = portal.agent()?;
    let time = |response: &Response| {
        Timestamp::deserialize(&response.json["portal_time"]).map(Timestamp::unix_seconds)
    };
    let started = Instant::now();
    let before = time(&portal.sync(&agent)?)
        .map_err(|_| untested("the sync response has no portal_time"))?;
    let request = Request::post("/sync", portal.report(&agent)).sent_by(&agent.node.token);
    let at = UnixSeconds((before + skew).unsigned_abs());
    let response = portal.send(&wire::sign(
        &portal.dialect,
        request,
        agent.id.as_str(),
        agent.node.keys,
        at,
    ))?;
    let latest = before + started.elapsed().as_secs() as i64 + 1;
    let delay = time(&response).map_or(latest, |it| it.clamp(before, latest)) - before;
    let is_allowed = |skew: i64| skew.unsigned_abs() <= CLOCK_SKEW_SECONDS_MAX;
    let outcome = if is_allowed(skew) {
        response.accepted()
    } else {
        response.error(409, "clock_skew")
    };
    // A portal that counts fractions of a second sees up to one more. Only the boundary excludes
    // that.
    let delay = delay + i64::from(skew.abs() < 60);
    let is_explained = is_allowed(skew - delay) != is_allowed(skew)
        && (response.raw.status == 200 || response.code == "clock_skew");
    Ok((outcome.is_ok() || !is_explained).then_some(outcome))
}

fn ensure_skew(portal: &mut Session, skew: i64) -> Check {
    // The clocks of two instances can show different seconds for a moment, so one failure does not
    // decide.
    let mut failures = 0;
    for _ in 0..SKEW_PROBES_MAX {
        match probe_skew(portal, skew)? {
            Some(Err(_)) if failures < 2 => failures += 1,
            Some(outcome) => return outcome,
            None => {}
        }
    }
    Err(untested(
        "the requests took so long that their timestamps crossed the limit",
    ))
}

/// Sends a sync with a timestamp `skew` seconds ahead, which passes the clock check for that much
/// longer.
fn accepted_sync(portal: &mut Session, skew: i64) -> Check<AcceptedSync> {
    let agent = portal.agent()?;
    let request = portal.signed_sync(&agent, skew);
    let signed_at = Instant::now();
    precondition("the first request", portal.send(&request)?.accepted())?;
    Ok(AcceptedSync { request, signed_at })
}

/// Sends the first request of `replay-late`, so that its wait overlaps with other work. After a
/// failure the case sends its own.
pub(super) fn prepare_late_replay(portal: &mut Session) {
    if portal.is_late_replay_selected {
        portal.to_replay = accepted_sync(portal, LATE_SKEW).ok();
    }
}

fn replay(portal: &mut Session, accepted: &AcceptedSync, skew: i64) -> Check {
    portal.on_every_instance(|portal| {
        let response = portal.send(&accepted.request)?;
        // Half of the allowed skew is left for the error of the session's clock.
        if response.code == "clock_skew"
            && accepted.signed_at.elapsed().as_secs()
                > skew.unsigned_abs() + CLOCK_SKEW_SECONDS_MAX / 2
        {
            portal.is_disturbed.set(true);
            return Err(untested(
                "the replay arrived after its timestamp had expired",
            ));
        }
        response.error(400, "replayed")
    })
}

/// Adds the order of the Ed25519 group to the signature's scalar. Lenient verifiers still accept
/// it.
pub(super) fn add_group_order(request: &mut Request) {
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

fn ensure_portal_time(portal: &Session, response: &Value) -> Check {
    let time = &response["portal_time"];
    let now = portal.now();
    // Requests that take their whole timeout put up to 60 s between the two.
    let is_close = Timestamp::deserialize(time)
        .is_ok_and(|it| it.unix_seconds().abs_diff(now.unix_seconds()) <= 62);
    ensure(
        is_close,
        format!(
            "{} near {now}, by the clock that checks signatures",
            portal.dialect.member_portal_time()
        ),
        format!("{time}; check its time zone"),
    )
}
