//! The request checks of SIGN-6, in order: method, size, content type, headers, signature,
//! revocation, clock skew, replay, and then the body's syntax, protocol version and shape.
//! [`crate::portal`] calls them in that order and applies the rate limit before the body checks.
//!
//! Endpoint-specific checks follow in [`crate::enroll`], [`crate::identities`],
//! [`crate::operations`] and [`crate::releases`]. In this module, only [`admit`] needs the agent's
//! state.

use std::sync::Arc;

use protocol::dialect::{Dialect, HeaderField, RequestMismatch, RequestValues, SignatureExtras};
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

use crate::clock::PortalInstant;
use crate::identities::KeyPair;
use crate::portal::Settings;
use crate::replay::{ReplayKey, ReplayStatus};
use crate::request::{Body, RawRequest};
use crate::response::Rejection;
use crate::state::{Change, Transaction};

/// The length of a present-day Unix time in milliseconds.
const UNIX_MS_DIGITS: usize = 13;
const QUOTED_CHARS_MAX: usize = 80;

/// A request with a known route, an acceptable body size and the right content type.
pub(crate) struct RoutedRequest<'a> {
    pub(crate) route: Route,
    /// The path and query.
    pub(crate) target: &'a str,
    pub(crate) body: &'a [u8],
}

/// Checks the route (404), method (405), size (413) and content type (415). The error includes the
/// endpoint if it is known.
pub(crate) fn check_route<'a>(
    dialect: &Dialect,
    request: &RawRequest<'a>,
) -> Result<RoutedRequest<'a>, (Option<Endpoint>, Box<Rejection>)> {
    let route = match route(dialect, request.method, request.target) {
        Ok(route) if route.endpoint != Endpoint::CheckIn => route,
        Ok(_) | Err(RouteError::NotFound) => {
            let expected = format!("a protocol path under {}", dialect.base_path());
            return Err((
                None,
                Rejection::new(
                    ProblemCode::NotFound,
                    "SIGN-6",
                    expected,
                    quote_truncated(request.target),
                ),
            ));
        }
        Err(RouteError::MethodNotAllowed { allow }) => {
            let mut rejection = Rejection::new(
                ProblemCode::MethodNotAllowed,
                "SIGN-6",
                allow,
                quote_truncated(request.method),
            );
            rejection.allow = Some(allow);
            return Err((None, rejection));
        }
    };

    let endpoint = Some(route.endpoint);
    let body = match request.body {
        Body::Complete(body) if body.len() <= BODY_BYTES_MAX => body,
        Body::Complete(_) | Body::TooLarge => {
            let expected = format!("a body of at most {BODY_BYTES_MAX} bytes");
            return Err((
                endpoint,
                Rejection::new(
                    ProblemCode::BodyTooLarge,
                    "WIRE-2",
                    expected,
                    "a larger one",
                ),
            ));
        }
    };

    if request.method == "POST" {
        check_content_type(request).map_err(|rejection| (endpoint, rejection))?;
    }

    Ok(RoutedRequest {
        route,
        target: request.target,
        body,
    })
}

/// Requires exactly one `Content-Type` of `application/json`, with no parameter except
/// `charset=utf-8`. Fails with 415.
fn check_content_type(request: &RawRequest<'_>) -> Result<(), Box<Rejection>> {
    let reject = |actual: String| {
        let expected = "exactly one Content-Type of application/json (charset=utf-8 is allowed)";
        Err(Rejection::new(
            ProblemCode::UnsupportedMediaType,
            "SIGN-6",
            expected,
            actual,
        ))
    };
    let mut lines = request.header_values("content-type");
    let first = lines.next();
    let extra_count = lines.count();
    match first {
        None => reject("no Content-Type".to_owned()),
        Some(_) if extra_count > 0 => reject(format!("{} Content-Type headers", extra_count + 1)),
        Some(line) if is_json(line) => Ok(()),
        Some(line) => reject(quote_truncated(&String::from_utf8_lossy(line))),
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

/// The values of the signature headers (SIGN-3).
pub(crate) struct SignatureHeaders<'a> {
    pub(crate) agent: AgentId,
    /// The timestamp as it was sent and signed.
    pub(crate) timestamp: &'a str,
    pub(crate) at: UnixSeconds,
    pub(crate) signature: Signature,
    pub(crate) extras: SignatureExtras,
}

/// Parses the signature headers. Each must be well-formed and occur exactly once (SIGN-3,
/// KEY-2).
pub(crate) fn parse_signature_headers<'a>(
    dialect: &Dialect,
    request: &RawRequest<'a>,
) -> Result<SignatureHeaders<'a>, Box<Rejection>> {
    let field = |field| match dialect.header_with(field) {
        None => Ok(""),
        Some(header) => header
            .read(field, single_header(request, header.name())?)
            .ok_or_else(|| malformed(header.name(), header.template(), "another form".to_owned())),
    };
    let agent = field(HeaderField::AgentId)?;
    let timestamp = field(HeaderField::Timestamp)?;
    let signature = field(HeaderField::Signature)?;
    let extras = SignatureExtras {
        nonce: field(HeaderField::Nonce)?.to_owned(),
        key_id: field(HeaderField::KeyId)?.to_owned(),
        body_hash: field(HeaderField::BodyHash)?.to_owned(),
    };

    let agent = AgentId::new(agent).map_err(|_| {
        malformed(
            dialect.header_agent_id(),
            "1 to 64 of A-Z a-z 0-9 _ -",
            quote_truncated(agent),
        )
    })?;
    let at = dialect
        .parse_timestamp(timestamp)
        .ok_or_else(|| malformed_timestamp(dialect, timestamp))?;
    let signature = dialect.parse_signature(signature).ok_or_else(|| {
        let actual = format!("{} characters in another format", signature.len());
        malformed(
            dialect.header_signature(),
            &match dialect.signature_encoding() {
                "base64" => "64 bytes in standard base64, padded and canonical".to_owned(),
                "hex" => "64 bytes in lower-case hex".to_owned(),
                other => format!("64 bytes in canonical {other}"),
            },
            actual,
        )
    })?;

    Ok(SignatureHeaders {
        agent,
        timestamp,
        at,
        signature,
        extras,
    })
}

fn malformed_timestamp(dialect: &Dialect, text: &str) -> Box<Rejection> {
    let format = dialect.header_time_format();
    if format != "unix_seconds" {
        return malformed(
            dialect.header_timestamp(),
            &format!("a time in {format}"),
            quote_truncated(text),
        );
    }

    let looks_like_ms = text.len() == UNIX_MS_DIGITS && text.bytes().all(|b| b.is_ascii_digit());
    let hint = if looks_like_ms {
        ", which looks like milliseconds"
    } else {
        ""
    };
    let actual = format!("{}{hint}", quote_truncated(text));
    malformed(
        dialect.header_timestamp(),
        "Unix seconds in 1 to 10 digits, no sign, no leading zero",
        actual,
    )
}

/// Checks the key ID and the digest that a dialect's headers state.
pub(crate) fn check_extras(
    expected: &SignatureExtras,
    sent: &SignatureExtras,
) -> Result<(), Box<Rejection>> {
    for (name, expected, sent) in [
        ("the key ID", &expected.key_id, &sent.key_id),
        ("the body's digest", &expected.body_hash, &sent.body_hash),
    ] {
        if expected != sent {
            return Err(malformed(name, expected, quote_truncated(sent)));
        }
    }
    Ok(())
}

fn single_header<'a>(request: &RawRequest<'a>, name: &str) -> Result<&'a str, Box<Rejection>> {
    let mut lines = request.header_values(name);
    match (lines.next(), lines.count()) {
        (Some(line), 0) => std::str::from_utf8(line)
            .map_err(|_| malformed(name, "ASCII", "non-text bytes".to_owned())),
        (None, _) => Err(malformed(name, "exactly one header", "none".to_owned())),
        (Some(_), extra_count) => Err(malformed(
            name,
            "exactly one header",
            format!("{}", extra_count + 1),
        )),
    }
}

fn malformed(name: &str, expected: &str, actual: String) -> Box<Rejection> {
    Rejection::new(
        ProblemCode::BadSignature,
        "SIGN-3",
        format!("{name}: {expected}"),
        actual,
    )
}

/// A request with a valid signature. [`crate::Portal::respond`] verifies raw requests; for a typed
/// call, the caller guarantees the signature.
pub(crate) struct VerifiedRequest {
    pub(crate) agent: AgentId,
    pub(crate) key: SigningPublicKey,
    pub(crate) at: UnixSeconds,
    pub(crate) replay_key: ReplayKey,
}

/// Checks that the agent is known and its key is active, then checks revocation (401), clock skew
/// (409) and replay (400). Returns the key pair that verified the request.
///
/// An admitted signature is added to the replay cache, and the first use of a new key retires the
/// old one, even if a later check fails.
pub(crate) fn admit(
    tx: &mut Transaction<'_>,
    verified: &VerifiedRequest,
    replay_capacity: usize,
    now: PortalInstant,
) -> Result<KeyPair, Box<Rejection>> {
    let agent = tx
        .agent(&verified.agent)
        .ok_or_else(|| unknown_agent(&verified.agent))?;
    let Some(pair) = agent.keys.pair(&verified.key, now).cloned() else {
        return Err(wrong_signature(
            "a signature by an active key of the agent",
            "a signature by another key",
        ));
    };

    if let Some(revoked_at) = agent
        .revoked_at
        .filter(|_| !mutant!("lets-revoked-agents-in"))
    {
        let actual = format!("an agent that was revoked at {revoked_at}");
        return Err(Rejection::new(
            ProblemCode::Revoked,
            "SIGN-6",
            "an agent that is not revoked",
            actual,
        ));
    }

    let ahead = now.seconds_ahead(verified.at);
    let skew_max = if mutant!("refuses-half-a-minute") {
        CLOCK_SKEW_SECONDS_MAX / 2
    } else {
        CLOCK_SKEW_SECONDS_MAX
    };
    if ahead.unsigned_abs() > skew_max && !mutant!("takes-any-clock") {
        let expected =
            format!("a timestamp within {CLOCK_SKEW_SECONDS_MAX} s of the portal's time");
        let actual = format!(
            "one that is {}",
            results::describe_offset(ahead.saturating_mul(1_000))
        );
        let mut rejection = Rejection::new(ProblemCode::ClockSkew, "SIGN-4", expected, actual);
        rejection.problem.portal_time =
            Some(now.time).filter(|_| !mutant!("keeps-its-time-to-itself"));
        return Err(rejection);
    }

    match tx
        .state()
        .replay
        .check(verified.replay_key, replay_capacity, now)
    {
        ReplayStatus::Fresh => {}
        ReplayStatus::Replayed => {
            let expected = "a signature that was not seen before; sign again with the next second";
            return Err(Rejection::new(
                ProblemCode::Replayed,
                "SIGN-5",
                expected,
                "a replayed signature",
            ));
        }
        ReplayStatus::Full => {
            let expected =
                format!("space in the replay cache, which holds {replay_capacity} signatures");
            return Err(Rejection::new(
                ProblemCode::Internal,
                "SIGN-5",
                expected,
                "a full cache; try again later",
            ));
        }
    }

    let is_next = agent.keys.next() == Some(&pair);
    tx.apply(Change::SignatureSeen {
        agent: verified.agent.clone(),
        seen: verified.replay_key,
        at: verified.at.0,
        time: now.time,
        monotonic_ms: now.monotonic_ms,
    });
    if is_next {
        tx.apply(Change::KeysSwitched {
            agent: verified.agent.clone(),
        });
    }
    Ok(pair)
}

/// 401 `unknown_agent`.
pub(crate) fn unknown_agent(agent: &AgentId) -> Box<Rejection> {
    Rejection::new(
        ProblemCode::UnknownAgent,
        "SIGN-6",
        "the ID of an agent that enrolled here",
        format!("{agent}"),
    )
}

/// 401 `bad_signature`, for a well-formed signature that does not verify.
pub(crate) fn wrong_signature(expected: &str, actual: &str) -> Box<Rejection> {
    Rejection::new(ProblemCode::BadSignature, "SIGN-2", expected, actual)
}

/// 429 with the seconds to wait.
pub(crate) fn too_many_requests(wait_seconds: u64) -> Box<Rejection> {
    let expected = format!("the next request in {wait_seconds} s");
    let mut rejection = Rejection::new(
        ProblemCode::TooManyRequests,
        "ANS-7",
        expected,
        "an earlier request",
    );
    rejection.problem.retry_after_seconds = Some(wait_seconds);
    rejection
}

/// The reason why a body was rejected. A 426 does not name its release yet, because the release
/// depends on the sender.
pub(crate) enum BodyError {
    Rejected(Box<Rejection>),
    ProtocolTooOld(Box<Rejection>),
}

/// Parses the body. Rejects an unexpected query or invalid JSON syntax (400), then an old
/// `protocol` (426), then a wrong shape (400). Sync reports are parsed by `parse_report`.
pub(crate) fn parse_body(
    routed: &RoutedRequest<'_>,
    settings: &Settings,
    parse_report: impl FnOnce(&[u8]) -> Result<Arc<SyncReport>, JsonError>,
) -> Result<Request, BodyError> {
    let invalid = |rule, expected: &str, actual: String| {
        BodyError::Rejected(Rejection::new(
            ProblemCode::InvalidRequest,
            rule,
            expected,
            actual,
        ))
    };

    let route = &routed.route;
    if route.has_query || settings.dialect.shapes_requests() {
        settings
            .dialect
            .check_target(route.endpoint, routed.target, &RequestValues::default())
            .map_err(|mismatch| BodyError::of_mismatch("SIGN-2", mismatch))?;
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
    let canonical = settings
        .dialect
        .request_to_canonical(route.endpoint, routed.body);
    let body = canonical.as_deref().unwrap_or(routed.body);
    let to_body_error = |error: JsonError| match error {
        JsonError::Syntax(syntax) => invalid(
            "KEY-2",
            "JSON: UTF-8, no duplicate field, at most 32 levels",
            syntax.to_string(),
        ),
        // An older protocol version may have different fields, so 426 takes precedence.
        JsonError::Shape { .. }
            if matches!(route.endpoint, Endpoint::Enroll | Endpoint::Sync)
                && scan(body).is_ok_and(|json| json.protocol_below(minimum_protocol)) =>
        {
            BodyError::ProtocolTooOld(protocol_too_old(minimum_protocol))
        }
        shape => invalid(
            "SIGN-6",
            "the request's fields with their documented types",
            shape.to_string(),
        ),
    };
    canonical
        .as_ref()
        .map_err(|error| to_body_error(error.clone()))?;

    let request = match (route.endpoint, &route.operation) {
        (Endpoint::Enroll, _) => Request::Enroll(Arc::new(parse(body).map_err(to_body_error)?)),
        (Endpoint::Sync, _) => Request::Sync(parse_report(body).map_err(to_body_error)?),
        (Endpoint::RotateKey, _) => {
            Request::RotateKey(Arc::new(parse(body).map_err(to_body_error)?))
        }
        (Endpoint::Events, Some(operation)) => Request::Events {
            operation: operation.clone(),
            body: Arc::new(parse(body).map_err(to_body_error)?),
        },
        (Endpoint::Events | Endpoint::Manifest | Endpoint::CheckIn, _) => {
            let rejection = Rejection::new(
                ProblemCode::NotFound,
                "SIGN-6",
                "a path of the protocol",
                "another",
            );
            return Err(BodyError::Rejected(rejection));
        }
    };
    check_protocol(request, minimum_protocol)
}

/// Checks the protocol version of a parsed or typed request.
pub(crate) fn check_protocol(
    request: Request,
    minimum_protocol: u32,
) -> Result<Request, BodyError> {
    let protocol = match &request {
        Request::Enroll(request) => Some(request.protocol),
        Request::Sync(report) => Some(report.protocol),
        Request::Events { .. } | Request::Manifest(_) | Request::RotateKey(_) => None,
    };
    match protocol {
        Some(protocol) if protocol.number() < minimum_protocol => Err(BodyError::ProtocolTooOld(
            protocol_too_old(minimum_protocol),
        )),
        _ => Ok(request),
    }
}

fn protocol_too_old(minimum_protocol: u32) -> Box<Rejection> {
    let expected = format!("protocol {minimum_protocol} or later");
    Rejection::new(
        ProblemCode::ProtocolTooOld,
        "SIGN-6",
        expected,
        "an earlier version",
    )
}

impl BodyError {
    pub(crate) fn of_mismatch(rule: &'static str, mismatch: RequestMismatch) -> Self {
        Self::Rejected(Rejection::new(
            ProblemCode::InvalidRequest,
            rule,
            mismatch.expected,
            mismatch.received,
        ))
    }

    /// Converts the error to a rejection. For a 426, `release` supplies the release to upgrade to.
    pub(crate) fn into_rejection(
        self,
        release: impl FnOnce() -> protocol::id::ReleaseVersion,
    ) -> Box<Rejection> {
        match self {
            Self::Rejected(rejection) => rejection,
            Self::ProtocolTooOld(mut rejection) => {
                rejection.problem.release = Some(release());
                rejection
            }
        }
    }
}

/// Quotes the start of client input for an error message.
fn quote_truncated(text: &str) -> String {
    format!(
        "{:?}",
        text.chars().take(QUOTED_CHARS_MAX).collect::<String>()
    )
}
