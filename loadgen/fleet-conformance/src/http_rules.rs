//! Cases for size limits, JSON and error responses.

use protocol::dialect::Message;
use protocol::id::ReleaseVersion;
use serde::Deserialize as _;

use super::Basis::{Project, Public};
use super::message::{Request, Response};
use super::{Case, Check, Session, ensure, failed};

pub(super) const CASES: &[Case] = &[
    Case {
        id: "size-allowed",
        basis: Public,
        rule: "WIRE-2",
        summary: "a body of 256 KiB is accepted",
        check: |portal| send_padded_sync(portal, LIMIT)?.accepted(),
    },
    Case {
        id: "size-limit",
        basis: Project,
        rule: "WIRE-2",
        summary: "a body above 256 KiB is rejected",
        check: |portal| send_padded_sync(portal, LIMIT + 1)?.rejected(),
    },
    Case {
        id: "size-error",
        basis: Project,
        rule: "WIRE-2",
        summary: "an oversized body gets 413 body_too_large",
        check: |portal| send_padded_sync(portal, LIMIT + 1)?.error(413, "body_too_large"),
    },
    Case {
        id: "error-shape",
        basis: Project,
        rule: "WIRE-4",
        summary: "errors are application/problem+json with a code",
        check: |portal| {
            let response = send_altered_sync(portal, |it| it.body = "{".to_owned())?;
            response.error(400, "invalid_request")?;
            let kind = response.content_type();
            let expected = portal.dialect.error_content_type();
            ensure(
                kind.to_ascii_lowercase().starts_with(expected),
                expected,
                kind,
            )
        },
    },
    Case {
        id: "unknown-path",
        basis: Project,
        rule: "SIGN-6",
        summary: "an unknown path gets 404",
        check: |portal| {
            send_altered_sync(portal, |it| it.path = "/conformance-unknown".to_owned())?
                .error(404, "not_found")
        },
    },
    Case {
        id: "method",
        basis: Project,
        rule: "SIGN-6",
        summary: "a wrong method gets 405",
        check: |portal| {
            send_altered_sync(portal, |it| *it = Request::get("/sync"))?
                .error(405, "method_not_allowed")
        },
    },
    Case {
        id: "content-type",
        basis: Project,
        rule: "SIGN-6",
        summary: "only JSON is accepted, with or without a charset",
        check: |portal| {
            send_altered_sync(portal, |it| {
                it.content_type = "application/json; charset=utf-8";
            })?
            .accepted()?;
            send_altered_sync(portal, |it| it.content_type = "text/plain")?
                .error(415, "unsupported_media_type")
        },
    },
    Case {
        id: "query",
        basis: Project,
        rule: "SIGN-2",
        summary: "a query string gets 400",
        check: |portal| {
            send_altered_sync(portal, |it| it.path += "?a=1")?.error(400, "invalid_request")
        },
    },
    Case {
        id: "unknown-field",
        basis: Project,
        rule: "WIRE-5",
        summary: "unknown fields are ignored",
        check: |portal| {
            send_altered_sync(portal, |it| it.body.insert_str(1, r#""added_later":1,"#))?.accepted()
        },
    },
    Case {
        id: "duplicate-field",
        basis: Project,
        rule: "KEY-2",
        summary: "duplicate fields get 400",
        check: |portal| {
            portal.needs_field(Message::SyncRequest, "leader")?;
            send_altered_sync(portal, |it| it.body.insert_str(1, r#""leader":false,"#))?
                .error(400, "invalid_request")
        },
    },
    Case {
        id: "json-depth",
        basis: Project,
        rule: "KEY-2",
        summary: "nesting deeper than 32 gets 400",
        check: |portal| {
            let deep = format!("\"deep\":{}{},", "[".repeat(32), "]".repeat(32));
            send_altered_sync(portal, |it| it.body.insert_str(1, &deep))?
                .error(400, "invalid_request")
        },
    },
    Case {
        id: "report-shape",
        basis: Project,
        rule: "SIGN-6",
        summary: "an incomplete report or an array gets 400",
        check: |portal| {
            for body in [r#"{"protocol":1}"#, "[]"] {
                send_altered_sync(portal, |it| it.body = body.to_owned())?
                    .error(400, "invalid_request")?;
            }
            Ok(())
        },
    },
    Case {
        id: "old-protocol",
        basis: Project,
        rule: "SIGN-6",
        summary: "an old protocol version gets 426 with a release",
        check: |portal| {
            portal.needs_field(Message::SyncRequest, "protocol")?;
            let response = send_altered_sync(portal, |it| {
                it.body = it.body.replace(r#""protocol":1"#, r#""protocol":0"#);
            })?;
            response.error(426, "protocol_too_old")?;
            ReleaseVersion::deserialize(&response.json["release"])
                .map(drop)
                .map_err(|error| failed("a release to update to", error))
        },
    },
];

const LIMIT: usize = 256 * 1024;

/// Changes a sync, and then signs it correctly.
pub(super) fn send_altered_sync(
    portal: &mut Session,
    change: impl FnOnce(&mut Request),
) -> Check<Response> {
    let agent = portal.agent()?;
    let mut request = Request::post("/sync", portal.report(&agent));
    change(&mut request);
    portal.call(&agent, request)
}

fn send_padded_sync(portal: &mut Session, bytes: usize) -> Check<Response> {
    send_altered_sync(portal, |it| it.body += &" ".repeat(bytes - it.body.len()))
}
