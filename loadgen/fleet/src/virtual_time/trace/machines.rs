//! Describes each agent's messages and steps. Fields are chosen one by one, so that no token or
//! secret enters a trace.

use std::fmt::Write as _;

use agent_core::checkin;
use protocol::pbx::call::{Reply, Request, ResponseBody, RetryAfter};
use serde_json::{Value, json};

use super::entry::Traced;

impl Traced for agent_core::pbx::Agent {
    fn stored_state(state: &Self::Durable) -> Value {
        json!({
            "agent_id": state.identity.as_ref().map(|identity| &identity.agent_id),
            "applied_generation": state.applied_generation,
            "idle": state.idle.as_ref().map(ToString::to_string),
        })
    }

    fn request(request: &Request) -> (String, Value) {
        let (details, mut fields) = match request {
            Request::Enroll(request) => (
                format!(": agent {}", request.agent_version),
                json!({"agent_version": request.agent_version}),
            ),
            Request::Sync(report) => (
                format!(
                    ": agent {}, document {} applied",
                    report.agent_version, report.document.applied_generation
                ),
                json!({
                    "sequence": report.sequence,
                    "agent_version": report.agent_version,
                    "k3s": report.k3s,
                    "leader": report.leader,
                    "document": report.document,
                    "operation": report.operation,
                }),
            ),
            Request::Events { operation, body } => {
                let events = body.events().iter();
                let texts = events.clone().map(|event| match event.step {
                    Some(step) => format!("{step} {}", event.state),
                    None => event.state.to_string(),
                });
                let events = events
                    .map(|it| json!({"sequence": it.sequence, "step": it.step, "state": it.state}));
                (
                    format!(" of {operation}: {}", texts.collect::<Vec<_>>().join(", ")),
                    json!({"operation_id": operation, "events": events.collect::<Value>()}),
                )
            }
            Request::Manifest(release) => (
                format!(" of release {release}"),
                json!({"release": release}),
            ),
            Request::RotateKey(_) => (String::new(), json!({})),
        };

        let endpoint = request.endpoint().label();
        fields["endpoint"] = endpoint.into();
        (format!("{endpoint}{details}"), fields)
    }

    fn response(reply: &Reply) -> (String, Value) {
        match reply {
            Reply::Done(body) => {
                let (details, mut fields) = success(body);
                fields["ok"] = true.into();
                (format!("ok{details}"), fields)
            }
            Reply::Refused(response) => {
                let code = response.code.map(|code| code.as_str());
                let code = code.or(response.raw_code.as_deref());
                let retry_after = match response.retry_after {
                    RetryAfter::Seconds(seconds) | RetryAfter::Longer { seconds, .. } => {
                        Some(seconds)
                    }
                    _ => None,
                };
                let (mut what, mut fields) = error(response.status, code);
                if let Some(release) = &response.release {
                    let _ = write!(what, ", update to release {release}");
                }
                if let Some(seconds) = retry_after {
                    let _ = write!(what, ", retry after {seconds} s");
                }
                fields["release"] = json!(response.release);
                fields["retry_after_seconds"] = json!(retry_after);
                (what, fields)
            }
            Reply::Broken { status, why } => (
                format!("HTTP {status} with an unreadable body: {why}"),
                json!({"ok": false, "status": status, "error": why.to_string()}),
            ),
        }
    }

    fn step(work: &Self::Work) -> Option<String> {
        Some(work.to_string())
    }
}

fn success(body: &ResponseBody) -> (String, Value) {
    match body {
        ResponseBody::Enroll(response) => (
            format!(": enrolled as {}", response.agent_id),
            json!({"agent_id": response.agent_id, "release": response.release}),
        ),
        ResponseBody::Sync(response) => {
            let document = response.desired.as_ref();
            let document: Value = document
                .and_then(|raw| serde_json::from_str(raw.get()).ok())
                .unwrap_or_default();
            let generation = document["generation"].as_u64();
            let mut details = generation.map_or(String::new(), |it| format!(", document {it}"));
            let operation = response.operation.as_ref().map(|offer| {
                let _ = write!(details, ", operation {} ({})", offer.id, offer.kind);
                json!({"id": offer.id, "kind": offer.kind})
            });
            (
                details,
                json!({"generation": generation, "operation": operation}),
            )
        }
        ResponseBody::Events(response) => (
            format!(", accepted up to event {}", response.accepted_sequence),
            json!({"accepted_sequence": response.accepted_sequence}),
        ),
        ResponseBody::Manifest(_) | ResponseBody::RotateKey(_) => (String::new(), json!({})),
    }
}

fn error(status: u16, code: Option<&str>) -> (String, Value) {
    let what = format!("HTTP {status} {}", code.unwrap_or_default());
    let fields = json!({"ok": false, "status": status, "code": code});
    (what.trim_end().to_owned(), fields)
}

impl Traced for checkin::Agent {
    fn stored_state(_: &Self::Durable) -> Value {
        json!({})
    }

    fn request(request: &Self::Request) -> (String, Value) {
        let endpoint = protocol::endpoint::Endpoint::CheckIn.label();
        let etag = request.tag.as_ref().map(|tag| tag.as_str());
        (
            endpoint.to_owned(),
            json!({"endpoint": endpoint, "etag": etag}),
        )
    }

    fn response(reply: &Self::Reply) -> (String, Value) {
        use protocol::checkin::Reply;
        match reply {
            Reply::NotModified => (
                "ok, not modified".to_owned(),
                json!({"ok": true, "status": 304}),
            ),
            Reply::Snapshot { tag, .. } => (
                "ok, snapshot".to_owned(),
                json!({"ok": true, "status": 200, "etag": tag.as_ref().map(|tag| tag.as_str())}),
            ),
            Reply::Refused(response) => error(response.status, response.code.as_deref()),
        }
    }

    fn step(work: &Self::Work) -> Option<String> {
        use checkin::durable::Work;
        match work {
            Work::Anytime => None,
            Work::Apply(service) => Some(format!("apply {service}")),
            Work::Clear(service) => Some(format!("clean up {service}")),
            Work::Enable(service) => Some(format!("enable {service}")),
        }
    }
}
