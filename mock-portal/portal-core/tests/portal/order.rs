//! Tests of the check order: if a request has two defects, the response reports the one that is
//! checked first.

use std::sync::Arc;

use crate::lab::*;
use portal_core::{RateLimit, RateLimits};
use protocol::id::{OperationId, ReleaseVersion};
use protocol::pbx::call::Request;
use protocol::pbx::operation::OperationEvents;
use protocol::sign::Signature;
use serde_json::{Value, json};

/// The possible defects of a signed request, in the order of SIGN-6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Route,
    Method,
    Size,
    ContentType,
    Headers,
    WrongSignature,
    Revoked,
    Skew,
    Replay,
    Rate,
    Query,
    Syntax,
    Protocol,
    Shape,
    NotFound,
}

use Fault::*;

/// Each defect in the order of SIGN-6, with the expected outcome and the rule that its explanation
/// names.
const FAULTS: [(Fault, &str, &str); 15] = [
    (Route, "404 not_found", "SIGN-6"),
    (Method, "405 method_not_allowed", "SIGN-6"),
    (Size, "413 body_too_large", "WIRE-2"),
    (ContentType, "415 unsupported_media_type", "SIGN-6"),
    (Headers, "401 bad_signature", "SIGN-3"),
    (WrongSignature, "401 bad_signature", "SIGN-2"),
    (Revoked, "401 revoked", "SIGN-6"),
    (Skew, "409 clock_skew", "SIGN-4"),
    (Replay, "400 replayed", "SIGN-5"),
    (Rate, "429 too_many_requests", "ANS-7"),
    (Query, "400 invalid_request", "SIGN-2"),
    (Syntax, "400 invalid_request", "KEY-2"),
    (Protocol, "426 protocol_too_old", "SIGN-6"),
    (Shape, "400 invalid_request", "SIGN-6"),
    (NotFound, "404 not_found", "SIGN-6"),
];

/// Sends a sync with these defects, or events of an unknown operation for `NotFound`. Returns the
/// outcome and the rule.
fn outcome_with(faults: &[Fault]) -> (String, &'static str) {
    let has = |fault: Fault| faults.contains(&fault);
    let mut lab = Lab::with(|settings| {
        if has(Rate) {
            let limit = RateLimit {
                requests: 1,
                seconds: 3600,
            };
            settings.rate_limits = RateLimits {
                per_agent: Some(limit),
                enroll: None,
            };
        }
    });
    let mut agent = lab.agent("clu_a", "node-a", 1);
    if has(Rate) && !has(Replay) {
        lab.sync_ok(&mut agent);
    }

    let request = if has(NotFound) {
        let body = Arc::new(OperationEvents::new(Vec::new()).unwrap());
        Request::Events {
            operation: OperationId::new("op_unknown").unwrap(),
            body,
        }
    } else {
        Request::Sync(Arc::new(agent.report()))
    };
    let mut raw = TestRequest::unsigned(request);
    let mut body: Value = serde_json::from_slice(&raw.body).unwrap();
    if has(Protocol) {
        body["protocol"] = json!(0);
    }
    if has(Shape) {
        body.as_object_mut()
            .unwrap()
            .retain(|name, _| name == "protocol");
    }
    raw.body = body.to_string().into_bytes();
    if has(Syntax) {
        raw.body = [&raw.body, b" 1".as_slice()].concat();
    }
    if has(Query) {
        raw.target += "?";
    }
    if has(ContentType) {
        raw.set("Content-Type", "text/plain");
    }
    raw.too_large = has(Size);
    if has(Method) {
        raw.method = "PUT".to_owned();
    }
    if has(Route) {
        raw.target = raw.target.replace("/agent/", "/nowhere/");
    }
    raw.sign(&agent, lab.seconds());
    if has(Replay) {
        lab.send(&raw);
    }
    if has(Skew) {
        lab.advance_secs(61);
    }
    if has(WrongSignature) {
        raw.set("Pbx-Signature", &Signature([1; 64]).to_string());
    }
    if has(Headers) {
        let timestamp = raw.header("Pbx-Timestamp");
        raw.set("Pbx-Timestamp", &format!("+{timestamp}"));
    }
    if has(Revoked) {
        lab.revoke(&agent);
    }
    let response = lab.send(&raw);
    (outcome(&response), explanation(&response).rule)
}

/// Whether one request can have both defects. An events request has no `protocol` field.
fn can_combine(first: Fault, second: Fault) -> bool {
    (first, second) != (Protocol, NotFound)
}

// rule SIGN-6: each defect alone produces the outcome in the table.
#[test]
fn sign_6_reports_each_single_fault() {
    for (fault, expected, rule) in FAULTS {
        assert_eq!(
            outcome_with(&[fault]),
            (expected.to_owned(), rule),
            "{fault:?}"
        );
    }
}

// rule SIGN-6: covers all pairs, not only adjacent ones.
#[test]
fn sign_6_reports_earlier_of_two_faults() {
    for (index, (earlier, expected, rule)) in FAULTS.iter().enumerate() {
        for (later, ..) in FAULTS[index + 1..]
            .iter()
            .filter(|(later, ..)| can_combine(*earlier, *later))
        {
            assert_eq!(
                outcome_with(&[*earlier, *later]),
                (expected.to_string(), *rule),
                "{earlier:?} and {later:?}"
            );
        }
    }
}

// rule SIGN-6: starts with all defects and fixes them one at a time.
#[test]
fn sign_6_reports_first_of_all_remaining_faults() {
    for index in 0..FAULTS.len() {
        let faults: Vec<Fault> = FAULTS[index..]
            .iter()
            .map(|(fault, ..)| *fault)
            .filter(|fault| *fault != NotFound)
            .collect();
        if let Some(first) = faults.first() {
            let (_, expected, rule) = FAULTS[index];
            assert_eq!(
                outcome_with(&faults),
                (expected.to_owned(), rule),
                "from {first:?} on"
            );
        }
    }
}

// rule SIGN-6: the signature of an unknown agent is not checked.
#[test]
fn sign_6_distinguishes_unknown_agent_from_bad_signature() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let request = Request::Sync(Arc::new(agent.report()));
    for id in ["agt_unknown", "agt_00ZZZZZZZZZZZZZZZZ", "-"] {
        let mut raw = lab.sign(&agent, &request);
        raw.set("Pbx-Agent-Id", id);
        assert_eq!(outcome(&lab.send(&raw)), "401 unknown_agent", "{id}");
    }
}

// rule SIGN-6: endpoints without a `protocol` field never return 426.
#[test]
fn sign_6_only_enroll_and_sync_check_protocol_version() {
    let mut lab = Lab::with(|settings| settings.minimum_protocol = 2);
    let token = lab.token("clu_a", "node-a");
    let response = lab.enroll(&Agent::new(&token, 1).enrollment(&token.token));
    assert_eq!(outcome(&response), "426 protocol_too_old");

    // This agent enrolled while protocol 1 was still supported.
    let mut old = Lab::new();
    let mut agent = old.agent("clu_a", "node-a", 1);
    for changes in &old.changes {
        lab.portal.restore(changes);
    }
    let response = lab.sync(&mut agent);
    assert_eq!(outcome(&response), "426 protocol_too_old");
    let problem = &response.rejection().unwrap().problem;
    assert_eq!(
        problem.release.as_ref().map(ReleaseVersion::as_str),
        Some("2026.11.1")
    );
    assert!(
        problem
            .headers()
            .contains(&("Upgrade", "pbx-agent/2".to_owned()))
    );

    let unknown = OperationId::new("op_unknown").unwrap();
    assert_eq!(
        outcome(&lab.events(&agent, &unknown, vec![])),
        "404 not_found"
    );
    let release = ReleaseVersion::new("2026.11.1").unwrap();
    assert_eq!(
        outcome(&lab.call(&agent, &Request::Manifest(release))),
        "200"
    );
    // On this endpoint, `protocol` is just an unknown field.
    let rotation = agent.rotation_to(&agent.with_keys(2));
    let mut raw = TestRequest::unsigned(Request::RotateKey(Arc::new(rotation)));
    raw.body.pop();
    raw.body.extend_from_slice(b",\"protocol\":0}");
    raw.sign(&agent, lab.seconds());
    assert_eq!(outcome(&lab.send(&raw)), "200");
}

// rule SIGN-6: only an integer below the minimum yields 426. Any other invalid `protocol` is a
// shape error.
#[test]
fn sign_6_only_lower_integer_protocol_is_too_old() {
    for (protocol, expected) in [
        (json!(0), "426 protocol_too_old"),
        (json!(-7), "426 protocol_too_old"),
        (json!(1), "200"),
        (json!(2), "400 invalid_request"),
        (json!(0.5), "400 invalid_request"),
        (json!("0"), "400 invalid_request"),
        (json!(null), "400 invalid_request"),
        (json!([0]), "400 invalid_request"),
    ] {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        let mut report = agent.report_json();
        report["protocol"] = protocol.clone();
        let mut raw = TestRequest::unsigned(Request::Sync(Arc::new(agent.report())));
        raw.body = report.to_string().into_bytes();
        raw.sign(&agent, lab.seconds());
        assert_eq!(outcome(&lab.send(&raw)), expected, "{protocol}");
    }
}

// rule SIGN-6: the accepted values of `Content-Type`.
#[test]
fn sign_6_accepts_only_json_content_type() {
    for (lines, expected) in [
        (&["application/json"][..], "200"),
        (&["application/json; charset=utf-8"], "200"),
        (&["APPLICATION/JSON;charset=UTF-8"], "200"),
        (&["application/json; charset=\"utf-8\""], "200"),
        (&[], "415 unsupported_media_type"),
        (
            &["application/json", "application/json"],
            "415 unsupported_media_type",
        ),
        (
            &["application/json, application/json"],
            "415 unsupported_media_type",
        ),
        (
            &["application/json; charset=latin1"],
            "415 unsupported_media_type",
        ),
        (
            &["application/json; version=1"],
            "415 unsupported_media_type",
        ),
        (&["application/problem+json"], "415 unsupported_media_type"),
        (&["text/json"], "415 unsupported_media_type"),
        (&[""], "415 unsupported_media_type"),
        (&["application/jsonx"], "415 unsupported_media_type"),
    ] {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        let mut raw = lab.sign(&agent.clone(), &Request::Sync(Arc::new(agent.report())));
        raw.remove("content-type");
        for line in lines {
            raw.add("Content-Type", line);
        }
        assert_eq!(outcome(&lab.send(&raw)), expected, "{lines:?}");
    }
}

// rule SIGN-6, rule SIGN-2: paths are matched as received, without decoding or normalization.
#[test]
fn sign_6_matches_routes_exactly() {
    for (method, target, expected) in [
        ("POST", "/agent/v1/sync/", "404 not_found"),
        ("POST", "//agent/v1/sync", "404 not_found"),
        ("POST", "/AGENT/v1/sync", "404 not_found"),
        ("POST", "/agent/v1/%73ync", "404 not_found"),
        ("POST", "http://host/agent/v1/sync", "404 not_found"),
        ("POST", "/agent/v1", "404 not_found"),
        ("POST", "", "404 not_found"),
        ("POST", "*", "404 not_found"),
        ("POST", "/api/v1/agents", "404 not_found"),
        ("GET", "/agent/v1/sync", "405 method_not_allowed"),
        ("post", "/agent/v1/sync", "405 method_not_allowed"),
        (
            "POST",
            "/agent/v1/releases/2026.11.1/manifest",
            "405 method_not_allowed",
        ),
        (
            "HEAD",
            "/agent/v1/releases/2026.11.1/manifest",
            "405 method_not_allowed",
        ),
        ("GET", "/agent/v1/releases/../manifest", "404 not_found"),
        (
            "GET",
            "/agent/v1/releases/2026.11.1/manifest",
            "401 bad_signature",
        ),
        ("POST", "/agent/v1/sync?x=1", "415 unsupported_media_type"),
    ] {
        let mut lab = Lab::new();
        let raw = TestRequest {
            method: method.to_owned(),
            target: target.to_owned(),
            headers: vec![],
            body: vec![],
            too_large: false,
        };
        let response = lab.send(&raw);
        assert_eq!(outcome(&response), expected, "{method} {target}");
        if response.status() == 405 {
            let headers = response
                .encode(&protocol::dialect::Dialect::default())
                .headers;
            let allowed = if target.contains("manifest") {
                "GET"
            } else {
                "POST"
            };
            assert!(
                headers.contains(&("Allow", allowed.to_owned())),
                "{headers:?}"
            );
        }
    }
}

// rule WIRE-2: exactly 256 KiB is accepted. The core enforces this even if the server does not.
#[test]
fn wire_2_body_limit_is_exactly_256_kib() {
    for (length, expected) in [(256 * 1024, "200"), (256 * 1024 + 1, "413 body_too_large")] {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        let mut raw = TestRequest::unsigned(Request::Sync(Arc::new(agent.report())));
        raw.body.resize(length, b' ');
        raw.sign(&agent, lab.seconds());
        assert_eq!(outcome(&lab.send(&raw)), expected, "{length}");
    }
}

// rule WIRE-5, rule KEY-2: unknown fields are ignored if the syntax is valid, and an array never
// substitutes for an object.
#[test]
fn wire_5_key_2_validates_body_syntax_and_shape() {
    let change = |change: fn(&mut Value)| {
        move |body: &[u8]| {
            let mut report: Value = serde_json::from_slice(body).unwrap();
            change(&mut report);
            report.to_string().into_bytes()
        }
    };
    let nested = |depth: usize| {
        move |body: &[u8]| {
            let value = format!("{}{}", "[".repeat(depth), "]".repeat(depth));
            [
                &body[..body.len() - 1],
                format!(",\"x\":{value}}}").as_bytes(),
            ]
            .concat()
        }
    };
    type Change = Box<dyn Fn(&[u8]) -> Vec<u8>>;
    let cases: Vec<(&str, Change, &str)> = vec![
        (
            "an unknown field",
            Box::new(change(|report| report["new"] = json!({"a": [1.5e300]}))),
            "200",
        ),
        (
            "an unknown nested field",
            Box::new(change(|report| report["k3s"]["new"] = json!(null))),
            "200",
        ),
        (
            "an unknown add-on state",
            Box::new(change(|report| {
                report["addons"] = json!([{"name": "x", "state": "levitating"}]);
            })),
            "200",
        ),
        (
            "a missing nullable field",
            Box::new(change(|report| {
                report.as_object_mut().unwrap().remove("last_error");
            })),
            "200",
        ),
        (
            "a missing required field",
            Box::new(change(|report| {
                report.as_object_mut().unwrap().remove("leader");
            })),
            "400 invalid_request",
        ),
        (
            "an array for the report",
            Box::new(|body: &[u8]| [b"[", body, b"]"].concat()),
            "400 invalid_request",
        ),
        (
            "an array for a nested object",
            Box::new(change(|report| report["boot"] = json!(["00", "x"]))),
            "400 invalid_request",
        ),
        (
            "a float for an integer",
            Box::new(change(|report| report["sequence"] = json!(1.0))),
            "400 invalid_request",
        ),
        (
            "a duplicate field",
            Box::new(|body: &[u8]| [&body[..body.len() - 1], b",\"leader\":true}"].concat()),
            "400 invalid_request",
        ),
        (
            "a duplicate unknown field",
            Box::new(|body: &[u8]| [&body[..body.len() - 1], b",\"x\":1,\"x\":1}"].concat()),
            "400 invalid_request",
        ),
        ("31 levels below the first", Box::new(nested(31)), "200"),
        (
            "32 levels below the first",
            Box::new(nested(32)),
            "400 invalid_request",
        ),
        (
            "a byte order mark",
            Box::new(|body: &[u8]| [b"\xef\xbb\xbf", body].concat()),
            "400 invalid_request",
        ),
        (
            "trailing data",
            Box::new(|body: &[u8]| [body, b"x"].concat()),
            "400 invalid_request",
        ),
        (
            "a trailing newline",
            Box::new(|body: &[u8]| [body, b"\n"].concat()),
            "200",
        ),
        (
            "invalid UTF-8",
            Box::new(|body: &[u8]| [&body[..body.len() - 1], b",\"x\":\"\xff\"}"].concat()),
            "400 invalid_request",
        ),
        (
            "a string with U+0000",
            Box::new(change(|report| report["problems"] = json!(["\\\0"]))),
            "400 invalid_request",
        ),
        (
            "a string that only resembles an escaped U+0000",
            Box::new(change(|report| report["problems"] = json!([r"\u0000"]))),
            "200",
        ),
        (
            "an empty body",
            Box::new(|_: &[u8]| Vec::new()),
            "400 invalid_request",
        ),
    ];
    for (label, change, expected) in cases {
        let mut lab = Lab::new();
        let mut agent = lab.agent("clu_a", "node-a", 1);
        let mut raw = TestRequest::unsigned(Request::Sync(Arc::new(agent.report())));
        raw.body = change(&raw.body);
        raw.sign(&agent, lab.seconds());
        assert_eq!(outcome(&lab.send(&raw)), expected, "{label}");
    }
}
