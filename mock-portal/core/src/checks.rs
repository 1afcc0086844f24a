//! The checks of SIGN-6, in their order: method, size, content type, headers, signature, revocation, skew, replay, and then
//! the body's syntax, protocol and shape. [`crate::portal`] calls them in that order, with the rate between the two halves.
//!
//! What comes after the shape is the endpoint's: [`crate::enroll`], [`crate::identities`], [`crate::operations`],
//! [`crate::releases`]. The checks that need no state take none; [`admit`] is the one that needs the agent's.

use std::sync::Arc;

use protocol::dialect::Dialect;
use protocol::endpoint::{Endpoint, Route, RouteError, route};
use protocol::id::AgentId;
use protocol::json::{JsonError, nuls, parse, scan};
use protocol::limits::{BODY_BYTES_MAX, CLOCK_SKEW_SECONDS_MAX};
use protocol::mutant;
use protocol::pbx::call::Request;
use protocol::pbx::sync::SyncReport;
use protocol::problem::ProblemCode;
use protocol::sign::{Signature, SigningPublicKey};
use protocol::time::UnixSeconds;

use crate::answer::Refused;
use crate::clock::Moment;
use crate::identities::KeyPair;
use crate::portal::Settings;
use crate::replay::{Seen, Verdict};
use crate::request::{Body, RawRequest};
use crate::state::{Change, Work};

/// A request that has a route, a body of a size that is read, and the right content type.
pub(crate) struct Routed<'a> {
    pub(crate) route: Route,
    pub(crate) body: &'a [u8],
}

/// Route 404, method 405, size 413, content type 415. A refusal tells the endpoint, where there is one.
pub(crate) fn route_of<'a>(
    dialect: &Dialect,
    request: &RawRequest<'a>,
) -> Result<Routed<'a>, (Option<Endpoint>, Box<Refused>)> {
    let route = match route(dialect, request.method, request.target) {
        Ok(route) if route.endpoint != Endpoint::CheckIn => route,
        Ok(_) | Err(RouteError::NotFound) => {
            let expected = format!("a protocol path under {}", dialect.base_path());
            return Err((
                None,
                Refused::new(
                    ProblemCode::NotFound,
                    "SIGN-6",
                    expected,
                    shown(request.target),
                ),
            ));
        }
        Err(RouteError::MethodNotAllowed { allow }) => {
            let mut refused = Refused::new(
                ProblemCode::MethodNotAllowed,
                "SIGN-6",
                allow,
                shown(request.method),
            );
            refused.allow = Some(allow);
            return Err((None, refused));
        }
    };
    let endpoint = Some(route.endpoint);
    let body = match request.body {
        Body::Complete(body) if body.len() <= BODY_BYTES_MAX => body,
        Body::Complete(_) | Body::TooLarge => {
            let expected = format!("a body of at most {BODY_BYTES_MAX} bytes");
            return Err((
                endpoint,
                Refused::new(
                    ProblemCode::BodyTooLarge,
                    "WIRE-2",
                    expected,
                    "a larger one",
                ),
            ));
        }
    };
    if request.method == "POST" {
        content_type(request).map_err(|refused| (endpoint, refused))?;
    }
    Ok(Routed { route, body })
}

/// 415: exactly one `Content-Type`, `application/json`, with no parameter but `charset=utf-8`.
fn content_type(request: &RawRequest<'_>) -> Result<(), Box<Refused>> {
    let refused = |came: String| {
        let expected = "exactly one Content-Type of application/json (charset=utf-8 is allowed)";
        Err(Refused::new(
            ProblemCode::UnsupportedMediaType,
            "SIGN-6",
            expected,
            came,
        ))
    };
    let mut lines = header(request, "content-type");
    let (first, more) = (lines.next(), lines.count());
    match first {
        None => refused("no Content-Type".to_owned()),
        Some(_) if more > 0 => refused(format!("{} Content-Type headers", more + 1)),
        Some(line) if is_json(line) => Ok(()),
        Some(line) => refused(shown(&String::from_utf8_lossy(line))),
    }
}

fn is_json(line: &[u8]) -> bool {
    let Ok(line) = std::str::from_utf8(line) else {
        return false;
    };
    let mut parts = line.split(';').map(str::trim);
    let media_type = parts.next().unwrap_or_default();
    let is_utf8 = |parameter: &str| {
        let charset = parameter
            .split_once('=')
            .filter(|(name, _)| name.eq_ignore_ascii_case("charset"));
        charset.is_some_and(|(_, value)| {
            value.eq_ignore_ascii_case("utf-8") || value.eq_ignore_ascii_case("\"utf-8\"")
        })
    };
    media_type.eq_ignore_ascii_case("application/json") && parts.all(is_utf8)
}

/// What the three headers say (SIGN-3).
pub(crate) struct Claim<'a> {
    pub(crate) agent: AgentId,
    /// The timestamp as it was sent and signed.
    pub(crate) timestamp: &'a str,
    pub(crate) at: UnixSeconds,
    pub(crate) signature: Signature,
}

/// The three headers, each exactly once and well-formed (SIGN-3, KEY-2).
pub(crate) fn claim<'a>(
    dialect: &Dialect,
    request: &RawRequest<'a>,
) -> Result<Claim<'a>, Box<Refused>> {
    let agent = one_header(request, dialect.header_agent_id())?;
    let at = one_header(request, dialect.header_timestamp())?;
    let signature = one_header(request, dialect.header_signature())?;
    let agent = AgentId::new(agent).map_err(|_| {
        malformed(
            dialect.header_agent_id(),
            "1 to 64 of A-Z a-z 0-9 _ -",
            shown(agent),
        )
    })?;
    let timestamp = at;
    let at = dialect.parse_timestamp(at).ok_or_else(|| {
        let format = dialect.header_time_format();
        if format != "unix_seconds" {
            return malformed(
                dialect.header_timestamp(),
                &format!("a time in {format}"),
                shown(at),
            );
        }
        let looks_like_ms = at.len() == 13 && at.bytes().all(|b| b.is_ascii_digit());
        let came = format!(
            "{}{}",
            shown(at),
            if looks_like_ms {
                ", which looks like milliseconds"
            } else {
                ""
            }
        );
        malformed(
            dialect.header_timestamp(),
            "Unix seconds in 1 to 10 digits, no sign, no leading zero",
            came,
        )
    })?;
    let signature = dialect.parse_signature(signature).ok_or_else(|| {
        let came = format!("{} characters in another format", signature.len());
        malformed(
            dialect.header_signature(),
            &match dialect.signature_encoding() {
                "base64" => "64 bytes in standard base64, padded and canonical".to_owned(),
                "hex" => "64 bytes in lower-case hex".to_owned(),
                other => format!("64 bytes in canonical {other}"),
            },
            came,
        )
    })?;
    Ok(Claim {
        agent,
        timestamp,
        at,
        signature,
    })
}

fn one_header<'a>(request: &RawRequest<'a>, name: &str) -> Result<&'a str, Box<Refused>> {
    let mut lines = header(request, name);
    match (lines.next(), lines.count()) {
        (Some(line), 0) => std::str::from_utf8(line)
            .map_err(|_| malformed(name, "ASCII", "non-text bytes".to_owned())),
        (None, _) => Err(malformed(name, "exactly one header", "none".to_owned())),
        (Some(_), more) => Err(malformed(
            name,
            "exactly one header",
            format!("{}", more + 1),
        )),
    }
}

fn malformed(name: &str, expected: &str, came: String) -> Box<Refused> {
    Refused::new(
        ProblemCode::BadSignature,
        "SIGN-3",
        format!("{name}: {expected}"),
        came,
    )
}

fn header<'a>(request: &RawRequest<'a>, name: &str) -> impl Iterator<Item = &'a [u8]> {
    request
        .headers
        .iter()
        .filter(move |(header, _)| header.eq_ignore_ascii_case(name))
        .map(|(_, value)| *value)
}

/// A request whose signature was found right by somebody: by [`crate::Portal::answer`] over its bytes, or by whoever
/// vouches for a typed call.
pub(crate) struct Proven {
    pub(crate) agent: AgentId,
    pub(crate) key: SigningPublicKey,
    pub(crate) at: UnixSeconds,
    pub(crate) seen: Seen,
}

/// Known agent and its key in force, revoked 401, skew 409, replay 400. What passes is remembered, and the first use of a
/// new key ends the old one's time, whatever comes after. Returns the pair that verified the request.
pub(crate) fn admit(
    work: &mut Work<'_>,
    proven: &Proven,
    replay_capacity: usize,
    moment: Moment,
) -> Result<KeyPair, Box<Refused>> {
    let agent = work
        .agent(&proven.agent)
        .ok_or_else(|| unknown_agent(&proven.agent))?;
    let Some(pair) = agent.keys.pair(&proven.key, moment).cloned() else {
        return Err(wrong_signature(
            "a signature by an active key of the agent",
            "a signature by another key",
        ));
    };
    if let Some(revoked_at) = agent
        .revoked_at
        .filter(|_| !mutant!("lets-revoked-agents-in"))
    {
        let came = format!("an agent that was revoked at {revoked_at}");
        return Err(Refused::new(
            ProblemCode::Revoked,
            "SIGN-6",
            "an agent that is not revoked",
            came,
        ));
    }
    let ahead = moment.seconds_ahead(proven.at);
    let skew_max = CLOCK_SKEW_SECONDS_MAX
        / if mutant!("refuses-half-a-minute") {
            2
        } else {
            1
        };
    if ahead.unsigned_abs() > skew_max && !mutant!("takes-any-clock") {
        let expected = format!(
            "a timestamp within {CLOCK_SKEW_SECONDS_MAX} s of {}",
            moment.time.unix_seconds()
        );
        let came = format!(
            "{}, {} s {}",
            proven.at,
            ahead.unsigned_abs(),
            if ahead > 0 { "ahead" } else { "behind" }
        );
        let mut refused = Refused::new(ProblemCode::ClockSkew, "SIGN-4", expected, came);
        refused.problem.portal_time =
            Some(moment.time).filter(|_| !mutant!("keeps-its-time-to-itself"));
        return Err(refused);
    }
    match work
        .state()
        .replay
        .verdict(proven.seen, replay_capacity, moment)
    {
        Verdict::Fresh => {}
        Verdict::Replayed => {
            let expected = "a signature that was not seen before; sign again with the next second";
            return Err(Refused::new(
                ProblemCode::Replayed,
                "SIGN-5",
                expected,
                "a replayed signature",
            ));
        }
        Verdict::Full => {
            let expected =
                format!("space in the replay cache, which holds {replay_capacity} signatures");
            return Err(Refused::new(
                ProblemCode::Internal,
                "SIGN-5",
                expected,
                "a full cache; try again later",
            ));
        }
    }
    let is_next = agent.keys.next() == Some(&pair);
    work.change(Change::SignatureSeen {
        agent: proven.agent.clone(),
        seen: proven.seen,
        at: proven.at.0,
        time: moment.time,
        monotonic_ms: moment.monotonic_ms,
    });
    if is_next {
        work.change(Change::KeysSwitched {
            agent: proven.agent.clone(),
        });
    }
    Ok(pair)
}

/// 401 `unknown_agent`.
pub(crate) fn unknown_agent(agent: &AgentId) -> Box<Refused> {
    Refused::new(
        ProblemCode::UnknownAgent,
        "SIGN-6",
        "the ID of an agent that enrolled here",
        format!("{agent}"),
    )
}

/// 401 `bad_signature`, of a signature that is well-formed.
pub(crate) fn wrong_signature(expected: &str, came: &str) -> Box<Refused> {
    Refused::new(ProblemCode::BadSignature, "SIGN-2", expected, came)
}

/// 429 with the seconds to wait.
pub(crate) fn too_many(wait_seconds: u64) -> Box<Refused> {
    let expected = format!("the next request in {wait_seconds} s");
    let mut refused = Refused::new(
        ProblemCode::TooManyRequests,
        "ANS-7",
        expected,
        "an earlier request",
    );
    refused.problem.retry_after_seconds = Some(wait_seconds);
    refused
}

/// A body that was not read: why, but for the release that a 426 names, which depends on whose request it is.
pub(crate) enum Unread {
    Refused(Box<Refused>),
    ProtocolTooOld(Box<Refused>),
}

/// The body: no query (in the place of the syntax), JSON syntax 400, `protocol` 426, shape 400. A report is read by `report`.
pub(crate) fn read(
    routed: &Routed<'_>,
    settings: &Settings,
    report: impl FnOnce(&[u8]) -> Result<Arc<SyncReport>, JsonError>,
) -> Result<Request, Unread> {
    let invalid = |rule, expected: &str, came: String| {
        Unread::Refused(Refused::new(
            ProblemCode::InvalidRequest,
            rule,
            expected,
            came,
        ))
    };
    let route = &routed.route;
    if route.has_query {
        return Err(invalid(
            "SIGN-2",
            "a path without a query",
            "one with a query".to_owned(),
        ));
    }
    if let (Endpoint::Manifest, Some(release)) = (route.endpoint, &route.release) {
        if !routed.body.is_empty() {
            return Err(invalid(
                "SIGN-6",
                "no body",
                format!("{} bytes", routed.body.len()),
            ));
        }
        return Ok(Request::Manifest(release.clone()));
    }
    if !settings.takes_nul && nuls(routed.body).next().is_some() {
        return Err(invalid(
            "RFC 8259, 9",
            "strings without U+0000, which some databases cannot store",
            "a string with U+0000 (the profile `friendly` allows it)".to_owned(),
        ));
    }
    let minimum_protocol = settings.minimum_protocol;
    let canonical = (settings.dialect).request_to_canonical(route.endpoint, routed.body);
    let body = canonical.as_deref().unwrap_or(routed.body);
    let refused = |why: JsonError| match why {
        JsonError::Syntax(syntax) => invalid(
            "KEY-2",
            "JSON: UTF-8, no duplicate field, at most 32 levels",
            syntax.to_string(),
        ),
        // A protocol that is too old can have other members.
        JsonError::Shape { .. }
            if matches!(route.endpoint, Endpoint::Enroll | Endpoint::Sync)
                && scan(body).is_ok_and(|json| json.protocol_below(minimum_protocol)) =>
        {
            Unread::ProtocolTooOld(protocol_too_old(minimum_protocol))
        }
        shape => invalid(
            "SIGN-6",
            "the request's fields with their documented types",
            shape.to_string(),
        ),
    };
    canonical.as_ref().map_err(|why| refused(why.clone()))?;
    let request = match (route.endpoint, &route.operation) {
        (Endpoint::Enroll, _) => Request::Enroll(Arc::new(parse(body).map_err(refused)?)),
        (Endpoint::Sync, _) => Request::Sync(report(body).map_err(refused)?),
        (Endpoint::RotateKey, _) => Request::RotateKey(Arc::new(parse(body).map_err(refused)?)),
        (Endpoint::Events, Some(operation)) => Request::Events {
            operation: operation.clone(),
            body: Arc::new(parse(body).map_err(refused)?),
        },
        (Endpoint::Events | Endpoint::Manifest | Endpoint::CheckIn, _) => {
            let refused = Refused::new(
                ProblemCode::NotFound,
                "SIGN-6",
                "a path of the protocol",
                "another",
            );
            return Err(Unread::Refused(refused));
        }
    };
    read_typed(request, minimum_protocol)
}

/// What is left to check of a request that has been read, or has no bytes: its protocol.
pub(crate) fn read_typed(request: Request, minimum_protocol: u32) -> Result<Request, Unread> {
    let protocol = match &request {
        Request::Enroll(request) => Some(request.protocol),
        Request::Sync(report) => Some(report.protocol),
        Request::Events { .. } | Request::Manifest(_) | Request::RotateKey(_) => None,
    };
    match protocol {
        Some(protocol) if protocol.number() < minimum_protocol => {
            Err(Unread::ProtocolTooOld(protocol_too_old(minimum_protocol)))
        }
        _ => Ok(request),
    }
}

fn protocol_too_old(minimum_protocol: u32) -> Box<Refused> {
    let expected = format!("protocol {minimum_protocol} or later");
    Refused::new(
        ProblemCode::ProtocolTooOld,
        "SIGN-6",
        expected,
        "an earlier version",
    )
}

impl Unread {
    /// The refusal; a 426 names the release to go to.
    pub(crate) fn refused(
        self,
        release: impl FnOnce() -> protocol::id::ReleaseVersion,
    ) -> Box<Refused> {
        match self {
            Self::Refused(refused) => refused,
            Self::ProtocolTooOld(mut refused) => {
                refused.problem.release = Some(release());
                refused
            }
        }
    }
}

/// At most 80 characters of something that came, for a text.
fn shown(text: &str) -> String {
    format!("{:?}", text.chars().take(80).collect::<String>())
}
