//! Translates the canonical requests of the cases into the portal's dialect, keeping the errors
//! that a case put in.

use protocol::dialect::{
    Dialect, HeaderField, HeaderValues, Message, RequestValues, SignedRequest,
};
use protocol::endpoint::Endpoint;
use protocol::limits::BODY_BYTES_MAX;
use protocol::time::{Timestamp, UnixSeconds};

use crate::message::{Keys, Request, Sender, canonical_route};

/// An enrollment in which a case has changed a name has the new name everywhere, unless the dialect
/// omits that field.
fn sender(dialect: &Dialect, request: &Request) -> Sender {
    let original = request.sender.clone();
    if request.message != Some(Message::EnrollRequest) || !dialect.shapes_requests() {
        return original;
    }
    let named = Sender::of_enrollment(&request.body);
    let is_sent = |field| !dialect.omits(Message::EnrollRequest, field);
    Sender {
        cluster_id: named
            .cluster_id
            .filter(|_| is_sent("cluster_id"))
            .or(original.cluster_id),
        node_name: named
            .node_name
            .filter(|_| is_sent("node_name"))
            .or(original.node_name),
        ..original
    }
}

fn values(sender: &Sender) -> RequestValues<'_> {
    RequestValues {
        cluster_id: sender.cluster_id.as_deref(),
        node_name: sender.node_name.as_deref(),
        agent_id: sender.agent_id.as_deref(),
        time: sender.time,
    }
}

/// The path and query. A query that a case has added follows the dialect's.
pub(crate) fn path(dialect: &Dialect, request: &Request) -> String {
    let Some(route) = canonical_route(&request.path) else {
        return format!("{}{}", dialect.base_path(), request.path);
    };
    let target = dialect.request_target(&route, &values(&sender(dialect, request)));
    match request.path.split_once('?') {
        Some((_, query)) if target.contains('?') => format!("{target}&{query}"),
        Some((_, query)) => format!("{target}?{query}"),
        None => target,
    }
}

/// Keeps the whitespace after the opening brace and at the end, and the size of a body that was
/// padded to the limit.
pub(crate) fn body(dialect: &Dialect, request: &Request) -> Vec<u8> {
    let canonical = request.body.as_bytes();
    let message = request.message.filter(|it| dialect.translates(*it));
    let mut endpoints = Endpoint::ALL.iter().copied();
    let (Some(endpoint), Some(fields)) = (
        endpoints.find(|it| message.is_some() && Message::request(*it) == message),
        canonical.strip_prefix(b"{"),
    ) else {
        return canonical.to_vec();
    };
    let (before, rest) = fields.split_at(fields.len() - fields.trim_ascii_start().len());
    let (fields, after) = rest.split_at(rest.trim_ascii_end().len());
    let wire = dialect.request_body(
        endpoint,
        [b"{", fields].concat(),
        &values(&sender(dialect, request)),
    );
    let mut body = [b"{", before, &wire[1..]].concat();
    if canonical.len() >= BODY_BYTES_MAX {
        body.resize(canonical.len().max(body.len()), b' ');
    } else {
        body.extend_from_slice(after);
    }
    body
}

/// The values of the signature headers. A value that is malformed in the canonical form is sent as
/// it is.
pub(crate) fn headers<'a>(dialect: &'a Dialect, request: &Request) -> Vec<(&'a str, String)> {
    let timestamp = request.timestamp.as_deref().unwrap_or_default();
    let timestamp = UnixSeconds::parse(timestamp)
        .map_or_else(|| timestamp.to_owned(), |at| dialect.format_timestamp(at));
    let is_signed = request.agent_id.is_some() || request.timestamp.is_some();
    let mut lines = Vec::new();
    for header in dialect.signature_headers().iter().filter(|_| is_signed) {
        if (header.has(HeaderField::AgentId) && request.agent_id.is_none())
            || (header.has(HeaderField::Timestamp) && request.timestamp.is_none())
        {
            continue;
        }
        let signatures = if header.has(HeaderField::Signature) {
            &request.signatures[..]
        } else {
            &[String::new()]
        };
        for text in signatures {
            let values = HeaderValues {
                agent_id: request.agent_id.as_deref().unwrap_or_default(),
                timestamp: &timestamp,
                signature: &text
                    .parse()
                    .map_or_else(|_| text.clone(), |it| dialect.format_signature(&it)),
                extras: &request.extras,
            };
            lines.push((header.name(), header.write(values).into_owned()));
            if header.is_plain() && request.repeated_header.is_some_and(|it| header.has(it)) {
                lines.extend_from_within(lines.len() - 1..);
            }
        }
    }
    lines
}

pub(crate) fn sign(
    dialect: &Dialect,
    mut request: Request,
    agent_id: &str,
    keys: Keys,
    at: UnixSeconds,
) -> Request {
    let key = keys.signing();
    request.sender.agent_id = Some(agent_id.to_owned());
    request.sender.time = Some(Timestamp::from_unix_ms(
        at.0.cast_signed().saturating_mul(1000),
    ));
    request.extras = with_parts(dialect, &request, agent_id, at, |parts| {
        dialect.signature_extras(parts, &key.public())
    });
    let signature = key.sign(&signed_bytes(dialect, &request, agent_id, at));
    Request {
        agent_id: Some(agent_id.to_owned()),
        timestamp: Some(at.0.to_string()),
        signatures: vec![signature.to_string()],
        ..request
    }
}

/// The bytes that an agent signs for this request at the time `at`.
pub(crate) fn signed_bytes(
    dialect: &Dialect,
    request: &Request,
    agent_id: &str,
    at: UnixSeconds,
) -> Vec<u8> {
    with_parts(dialect, request, agent_id, at, |parts| {
        dialect.signed_bytes_with(parts, &request.extras)
    })
}

fn with_parts<T>(
    dialect: &Dialect,
    request: &Request,
    agent_id: &str,
    at: UnixSeconds,
    read: impl FnOnce(&SignedRequest<'_>) -> T,
) -> T {
    read(&SignedRequest {
        method: request.method.as_str(),
        path: &path(dialect, request),
        agent_id,
        timestamp: &dialect.format_timestamp(at),
        body: &body(dialect, request),
    })
}
