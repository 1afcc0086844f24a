//! Tests for response parsing (`pbx::call::read_reply`).

#![expect(
    clippy::unwrap_used,
    reason = "a failed unwrap reports the offending line"
)]

use std::sync::Arc;

use proptest::prelude::*;
use protocol::dialect::Dialect;
use protocol::endpoint::Endpoint;
use protocol::limits::BODY_BYTES_MAX;
use protocol::pbx::cache::ReplyReader;
use protocol::pbx::call::{BrokenBody, ErrorResponse, Reply, ResponseBody, RetryAfter, read_reply};
use protocol::pbx::operation::EventsResponse;
use protocol::problem::{Problem, ProblemCode};
use protocol::time::Timestamp;

type Headers<'a> = &'a [(&'a str, &'a [u8])];

const JSON: (&str, &[u8]) = ("Content-Type", b"application/problem+json");

fn parse_error(status: u16, headers: Headers<'_>, body: &[u8]) -> ErrorResponse {
    match read_reply(&Dialect::default(), Endpoint::Sync, status, headers, body) {
        Reply::Refused(response) => response,
        other => panic!("{other:?}"),
    }
}

fn time(text: &str) -> Timestamp {
    text.parse().unwrap()
}

/// Every problem round-trips in every dialect, and matches the direct conversion that skips
/// serialization.
// rule WIRE-4
#[test]
fn problem_round_trips_wire_4() {
    let other = r#"{"member_code": "err", "member_portal_time": "now", "member_retry_after_seconds": "wait"}"#;
    for dialect in [Dialect::default(), serde_json::from_str(other).unwrap()] {
        for code in ProblemCode::ALL {
            let problem = Problem {
                portal_time: Some(time("2026-11-30T01:02:03Z")),
                release: Some("2026.11.1".parse().unwrap()),
                retry_after_seconds: Some(7),
                ..Problem::new(*code, "the reason")
            };
            let headers = problem.headers();
            let mut headers: Vec<_> = headers
                .iter()
                .map(|(name, value)| (*name, value.as_bytes()))
                .collect();
            headers.push(JSON);
            let reply = read_reply(
                &dialect,
                Endpoint::Sync,
                problem.status,
                &headers,
                &problem.encode(&dialect),
            );
            assert_eq!(reply, Reply::Refused(ErrorResponse::from(&problem)));
        }
    }
}

// rule WIRE-4, ANS-4
#[test]
fn code_is_read_only_from_json_wire_4_ans_4() {
    let body = br#"{"code": "revoked"}"#;
    let html = b"<html>Please log in</html>";
    for (label, content_type, body, is_json, is_empty, code) in [
        (
            "problem+json",
            Some("application/problem+json"),
            &body[..],
            true,
            false,
            Some(ProblemCode::Revoked),
        ),
        (
            "plain JSON",
            Some("application/json"),
            body,
            true,
            false,
            Some(ProblemCode::Revoked),
        ),
        (
            "a parameter",
            Some("Application/JSON ; charset=utf-8"),
            body,
            true,
            false,
            Some(ProblemCode::Revoked),
        ),
        (
            "no content type",
            None,
            body,
            true,
            false,
            Some(ProblemCode::Revoked),
        ),
        (
            "JSON labelled as HTML",
            Some("text/html"),
            body,
            false,
            false,
            None,
        ),
        (
            "another JSON type",
            Some("application/jsonp"),
            body,
            false,
            false,
            None,
        ),
        ("HTML", Some("text/html"), html, false, false, None),
        (
            "HTML labelled as JSON",
            Some("application/json"),
            html,
            false,
            false,
            None,
        ),
        ("empty", None, b"", false, true, None),
        (
            "empty, JSON",
            Some("application/json"),
            b"",
            false,
            true,
            None,
        ),
        (
            "an array",
            Some("application/json"),
            br#"[{"code": "revoked"}]"#,
            false,
            false,
            None,
        ),
        (
            "a string",
            Some("application/json"),
            br#""revoked""#,
            false,
            false,
            None,
        ),
        (
            "a byte order mark",
            Some("application/json"),
            b"\xef\xbb\xbf{\"code\": \"revoked\"}",
            false,
            false,
            None,
        ),
        (
            "a duplicate field",
            Some("application/json"),
            br#"{"code": "revoked", "code": "revoked"}"#,
            false,
            false,
            None,
        ),
        (
            "an unknown code",
            Some("application/json"),
            br#"{"code": "tired"}"#,
            true,
            false,
            None,
        ),
        (
            "no code",
            Some("application/json"),
            b"{}",
            true,
            false,
            None,
        ),
        (
            "a code that is a number",
            Some("application/json"),
            br#"{"code": 401}"#,
            true,
            false,
            None,
        ),
    ] {
        let headers: Vec<_> = content_type
            .iter()
            .map(|value| ("content-type", value.as_bytes()))
            .collect();
        let response = parse_error(401, &headers, body);
        assert_eq!(
            (response.is_json, response.is_empty, response.code),
            (is_json, is_empty, code),
            "{label}"
        );
    }
    let two = [
        ("Content-Type", &b"application/json"[..]),
        ("Content-Type", b"text/html"),
    ];
    assert!(
        !parse_error(401, &two, body).is_json,
        "two content types that disagree"
    );
    assert_eq!(
        parse_error(401, &[], br#"{"code": "tired"}"#)
            .raw_code
            .as_deref(),
        Some("tired")
    );
    let large = format!(
        r#"{{"code": "revoked", "x": "{}"}}"#,
        "x".repeat(BODY_BYTES_MAX)
    );
    assert!(
        !parse_error(401, &[], large.as_bytes()).is_json,
        "the body exceeds the size limit"
    );
}

#[test]
fn malformed_field_does_not_affect_others() {
    let body = br#"{"code": ["x"], "portal_time": "yesterday", "release": "../x", "retry_after_seconds": "7", "detail": "d"}"#;
    let response = parse_error(409, &[JSON], body);
    assert_eq!(
        (response.code, response.portal_time, &response.release),
        (None, None, &None)
    );
    assert_eq!(response.retry_after, RetryAfter::Unreadable("\"7\"".into()));
    assert_eq!(response.detail.as_deref(), Some("d"));
    let body = br#"{"code": "clock_skew", "portal_time": "2026-11-30T01:02:03Z", "release": 7}"#;
    let response = parse_error(409, &[JSON], body);
    assert_eq!(response.code, Some(ProblemCode::ClockSkew));
    assert_eq!(response.portal_time, Some(time("2026-11-30T01:02:03Z")));
}

// rule ANS-7
#[test]
fn retry_delays_are_parsed_and_merged_ans_7() {
    const DATE: &str = "Mon, 30 Nov 2026 01:02:03 GMT";
    let date = time("2026-11-30T01:02:03Z");
    let seconds = RetryAfter::Seconds;
    let unreadable = |raw: &str| RetryAfter::Unreadable(raw.into());
    for (lines, field, expected) in [
        (&[][..], None, RetryAfter::Absent),
        (&["120"], None, seconds(120)),
        (&[" 120 "], None, seconds(120)),
        (&["0"], None, seconds(0)),
        (&["99999999999999999999999999"], None, seconds(u64::MAX)),
        (&[DATE], None, RetryAfter::At(date)),
        (
            &["Monday, 30-Nov-26 01:02:03 GMT"],
            None,
            RetryAfter::At(date),
        ),
        (&["Mon Nov 30 01:02:03 2026"], None, RetryAfter::At(date)),
        (&["1.5"], None, seconds(2)),
        (&["30, 120"], None, seconds(120)),
        (&["120,soon,30"], None, seconds(120)),
        (&["1.5.0"], None, unreadable("1.5.0")),
        (&["+5"], None, unreadable("+5")),
        (&["-5"], None, unreadable("-5")),
        (&["5s"], None, unreadable("5s")),
        (&["soon"], None, unreadable("soon")),
        (&[""], None, unreadable("")),
        (&["1, 2"], None, seconds(2)),
        (
            &["2026-11-30T01:02:03Z"],
            None,
            unreadable("2026-11-30T01:02:03Z"),
        ),
        // With two headers, or a header and the field, the longer delay applies.
        (&["5", "9"], None, seconds(9)),
        (&["9", "5"], None, seconds(9)),
        (&["5"], Some("9"), seconds(9)),
        (&["9"], Some("5"), seconds(9)),
        (&["soon", "5"], None, seconds(5)),
        (&["soon"], Some("5"), seconds(5)),
        (&["5"], Some("-1"), seconds(5)),
        (
            &[DATE, "Mon, 30 Nov 2026 01:02:02 GMT"],
            None,
            RetryAfter::At(date),
        ),
        (
            &[DATE],
            Some("5"),
            RetryAfter::Longer {
                seconds: 5,
                until: date,
            },
        ),
        // Only the field is present. Fractions round up.
        (&[], Some("5"), seconds(5)),
        (&[], Some("1.5"), seconds(2)),
        (&[], Some("0.0001"), seconds(1)),
        (&[], Some("2e1"), seconds(20)),
        (&[], Some("1e400"), seconds(u64::MAX)),
        (&[], Some("-5"), unreadable("-5")),
        (&[], Some("-0"), unreadable("-0")),
        (&[], Some("null"), unreadable("null")),
        (&[], Some("\"5\""), unreadable("\"5\"")),
        (&[], Some("[5]"), unreadable("[5]")),
    ] {
        let mut headers: Vec<_> = lines
            .iter()
            .map(|line| ("Retry-After", line.as_bytes()))
            .collect();
        headers.push(JSON);
        let field = field.map_or(String::new(), |raw| {
            format!(r#", "retry_after_seconds": {raw}"#)
        });
        let body = format!(r#"{{"code": "too_many_requests"{field}}}"#);
        assert_eq!(
            parse_error(429, &headers, body.as_bytes()).retry_after,
            expected,
            "{lines:?} {field}"
        );
    }
    let not_text = [("retry-after", &b"\xff5"[..])];
    assert!(matches!(
        parse_error(429, &not_text, b"").retry_after,
        RetryAfter::Unreadable(_)
    ));
}

// rule ANS-7
#[test]
fn retry_delay_has_minimum_but_no_cap_ans_7() {
    let now = time("2026-11-30T01:02:03Z");
    let until = |text: &str| RetryAfter::At(time(text));
    for (retry_after, wait) in [
        (RetryAfter::Absent, None),
        (RetryAfter::Unreadable("soon".into()), None),
        (RetryAfter::Seconds(0), Some(1)),
        (RetryAfter::Seconds(7), Some(7)),
        (RetryAfter::Seconds(u64::MAX), Some(u64::MAX)),
        (until("2026-11-30T01:02:10Z"), Some(7)),
        (until("2026-11-30T01:02:03.001Z"), Some(1)),
        (until("2026-11-30T01:02:04.001Z"), Some(2)),
        (until("2020-01-01T00:00:00Z"), Some(1)),
        (
            RetryAfter::Longer {
                seconds: 5,
                until: time("2026-11-30T01:02:10Z"),
            },
            Some(7),
        ),
        (
            RetryAfter::Longer {
                seconds: 9,
                until: time("2026-11-30T01:02:10Z"),
            },
            Some(9),
        ),
    ] {
        assert_eq!(retry_after.wait_seconds(now), wait, "{retry_after:?}");
    }
}

// rule ANS-5
#[test]
fn parses_date_and_age_headers_ans_5() {
    let headers = [("date", &b"Mon, 30 Nov 2026 01:02:03 GMT"[..])];
    let response = parse_error(409, &headers, b"");
    assert_eq!(
        (response.date, response.has_age),
        (Some(time("2026-11-30T01:02:03Z")), false)
    );
    let headers = [("Date", &b"yesterday"[..]), ("AGE", b"0")];
    let response = parse_error(409, &headers, b"");
    assert_eq!((response.date, response.has_age), (None, true));
}

// rule ANS-9
#[test]
fn success_requires_200_with_valid_body_ans_9() {
    let read = |status: u16, endpoint: Endpoint, body: &[u8]| {
        read_reply(&Dialect::default(), endpoint, status, &[], body)
    };
    let valid = br#"{"accepted_sequence": 7}"#;
    let success = Reply::Done(ResponseBody::Events(EventsResponse {
        accepted_sequence: 7,
    }));
    assert_eq!(read(200, Endpoint::Events, valid), success);
    for status in [
        100,
        101,
        201,
        202,
        204,
        206,
        301,
        302,
        304,
        307,
        308,
        400,
        418,
        500,
        599,
        0,
        u16::MAX,
    ] {
        assert!(
            matches!(read(status, Endpoint::Events, valid), Reply::Refused(_)),
            "{status}"
        );
    }
    for body in [
        &b""[..],
        b"<html></html>",
        b"{\"accepted_sequence\": 7",
        b"{\"accepted_sequence\": 7}{}",
        b"[7]",
        b"{\"accepted_sequence\": 7, \"accepted_sequence\": 8}",
        b"\xef\xbb\xbf{\"accepted_sequence\": 7}",
        b"{\"accepted_sequence\": -7}",
        b"{}",
        b"null",
    ] {
        let reply = read(200, Endpoint::Events, body);
        assert!(
            matches!(reply, Reply::Broken { status: 200, .. }),
            "{reply:?}"
        );
    }
    // Exactly 256 KiB is accepted, and one more byte is rejected (WIRE-2).
    let padded = |length: usize| {
        let mut body = valid.to_vec();
        body.resize(length, b' ');
        body
    };
    assert_eq!(
        read(200, Endpoint::Events, &padded(BODY_BYTES_MAX)),
        success
    );
    let error = BrokenBody::TooLarge(BODY_BYTES_MAX + 1);
    assert_eq!(
        read(200, Endpoint::Events, &padded(BODY_BYTES_MAX + 1)),
        Reply::Broken {
            status: 200,
            why: error
        }
    );
    // The body is valid only for the events endpoint.
    for endpoint in Endpoint::ALL
        .iter()
        .filter(|endpoint| **endpoint != Endpoint::Events)
    {
        assert!(
            matches!(read(200, *endpoint, valid), Reply::Broken { .. }),
            "{endpoint}"
        );
    }
}

#[test]
fn document_stays_raw_and_may_be_invalid() {
    let body = br#"{"portal_time": "2026-11-30T01:02:03Z", "desired": { "generation" : 19, "secrets": "in clear" }}"#;
    let Reply::Done(ResponseBody::Sync(response)) =
        read_reply(&Dialect::default(), Endpoint::Sync, 200, &[], body)
    else {
        panic!("an invalid document must not invalidate the response");
    };
    assert_eq!(
        response.desired.as_ref().unwrap().get(),
        r#"{ "generation" : 19, "secrets": "in clear" }"#
    );
    assert!(response.operation.is_none());
    // The response round-trips.
    let reserialized = ResponseBody::Sync(Arc::clone(&response)).to_json();
    let reply = read_reply(&Dialect::default(), Endpoint::Sync, 200, &[], &reserialized);
    assert_eq!(reply, Reply::Done(ResponseBody::Sync(response)));
    // The syntax step still checks the raw document.
    let duplicated =
        br#"{"portal_time": "2026-11-30T01:02:03Z", "desired": {"a": {"b": 1, "b": 2}}}"#;
    let reply = read_reply(&Dialect::default(), Endpoint::Sync, 200, &[], duplicated);
    assert!(matches!(reply, Reply::Broken { .. }), "{reply:?}");
}

#[test]
fn cached_reader_matches_uncached_parser() {
    const TIME: &str = r#""portal_time": "2026-11-30T01:02:03Z""#;
    let document = |generation: u32| format!(r#"{{"generation": {generation}, "addons": []}}"#);
    let known = document(19);
    let other = document(20);
    let operation = |params: &str| {
        format!(
            r#""operation": {{"id": "op_1", "kind": "diag.collect", "target": "n1", "params": {params}}}"#
        )
    };
    let mut reader = ReplyReader::default();
    let mut read = |body: &str| {
        let dialect = Dialect::default();
        let body = body.as_bytes();
        let expected = read_reply(&dialect, Endpoint::Sync, 200, &[], body);
        let reply = reader.read(&dialect, Endpoint::Sync, 200, &[], body);
        assert_eq!(reply, expected, "{}", String::from_utf8_lossy(body));
        match reply {
            Reply::Done(ResponseBody::Sync(response)) => response.desired.clone(),
            _ => None,
        }
    };
    let response_with = |document: &str| format!(r#"{{{TIME}, "desired":{document}}}"#);
    let first = read(&response_with(&known)).unwrap();
    // (response, whether the cached document is reused)
    for (body, is_reused) in [
        (response_with(&known), true),
        (response_with(&format!(" {known}")), true),
        (response_with(&format!("\u{c}{known}")), false),
        (format!(r#"{{"desired":{known}, {TIME}}}"#), true),
        (
            format!(r#"{{{TIME}, {}, "desired":{known}}}"#, operation("{}")),
            true,
        ),
        // The document is nested, duplicated or only a prefix, or another field is duplicated or
        // missing.
        (format!(r#"{{{TIME}, "x": {{"desired":{known}}}}}"#), false),
        (
            format!(r#"{{{TIME}, "x": {{"desired":{known}}}, "desired":"-"}}"#),
            false,
        ),
        (
            format!(r#"{{{TIME}, {}}}"#, operation(&response_with(&known))),
            false,
        ),
        (
            format!(r#"{{{TIME}, "desired":{known}, "desired":{known}}}"#),
            false,
        ),
        (format!(r#"{{{TIME}, "desired":{known}{known}}}"#), false),
        (
            format!(r#"{{{TIME}, "desired":{known}, "x": {{"a": 1, "a": 2}}}}"#),
            false,
        ),
        (format!(r#"{{"desired":{known}}}"#), false),
    ] {
        let received = read(&body);
        assert_eq!(
            received.is_some_and(|it| it.is_same_as(&first)),
            is_reused,
            "{body}"
        );
        // The reader caches only the latest document, so restore it.
        read(&response_with(&known));
    }
    assert_eq!(read(&response_with(&other)).unwrap().get(), other);
    assert_eq!(read(&response_with("12")).unwrap().get(), "12");
    assert_eq!(read(&response_with("12.5")).unwrap().get(), "12.5");
    assert_eq!(read(&response_with("null")), None);
}

// rule FILE-8
#[test]
fn path_in_operation_id_invalidates_response_file_8() {
    let body = |id: &str| {
        format!(
            r#"{{"portal_time": "2026-11-30T01:02:03Z", "operation": {{"id": "{id}", "kind": "diag.collect",
                "target": "n1", "params": {{}}}}}}"#
        )
    };
    let read = |id: &str| {
        read_reply(
            &Dialect::default(),
            Endpoint::Sync,
            200,
            &[],
            body(id).as_bytes(),
        )
    };
    assert!(matches!(read("op_1"), Reply::Done(_)));
    assert!(matches!(read("../../etc/x"), Reply::Broken { .. }));
}

// rule SEAL-2
#[test]
fn enrollment_error_names_plaintext_secret_seal_2() {
    let sealed = r#"{"sealed":"AAAA"}"#;
    let body = |agent_token: &str, release: &str| {
        format!(
            r#"{{"agent_id":"agt_1","portal_time":"2026-11-30T01:02:03Z","release":"{release}",
                "k3s":{{"config":{{}},"token":{sealed},"agent_token":{agent_token}}},
                "secrets":{{"hcloud_token":{sealed},"s3":{{"endpoint":"e","region":"r","bucket":"b","folder":"f",
                "access_key":{sealed},"secret_key":{sealed}}}}},"manifests":[]}}"#
        )
    };
    let read = |body: String| {
        read_reply(
            &Dialect::default(),
            Endpoint::Enroll,
            200,
            &[],
            body.as_bytes(),
        )
    };
    let Reply::Done(ResponseBody::Enroll(response)) = read(body(sealed, "1")) else {
        panic!("a response with only sealed secrets must parse")
    };
    assert_eq!(response.sealed_values().len(), 5);
    for release in ["1", "../1"] {
        let error = BrokenBody::UnsealedSecret {
            field: "k3s.agent_token".into(),
        };
        assert_eq!(
            read(body("\"canary\"", release)),
            Reply::Broken {
                status: 200,
                why: error
            }
        );
    }
}

/// Generates random bytes, or random sequences of response fragments.
fn any_body() -> impl Strategy<Value = Vec<u8>> {
    let pieces: &[&[u8]] = &[
        b"{",
        b"}",
        b"[",
        b"]",
        b",",
        b":",
        b"\"",
        b"\"code\"",
        b"\"retry_after_seconds\"",
        b"\"revoked\"",
        b"\\u00",
        b"1e9",
        b"\xff",
        b"\xef\xbb\xbf",
        b"\"desired\"",
        b"\"portal_time\"",
        b"\"2026-11-30T01:02:03Z\"",
        b"null",
        b" ",
        b"<html>",
    ];
    prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..256),
        proptest::collection::vec(proptest::sample::select(pieces), 0..40)
            .prop_map(|pieces| pieces.concat()),
    ]
}

proptest! {
    #[test]
    fn arbitrary_responses_do_not_panic(
        status in prop_oneof![Just(200), any::<u16>()],
        endpoint in proptest::sample::select(Endpoint::ALL),
        headers in proptest::collection::vec(
            (
                proptest::sample::select(&["Retry-After", "content-type", "Date", "Age", "x"][..]),
                prop_oneof![
                    proptest::collection::vec(any::<u8>(), 0..24),
                    Just(b"application/json".to_vec()),
                    Just(b"99999999999999999999".to_vec()),
                    Just(b"Fri, 31 Dec 9999 23:59:59 GMT".to_vec()),
                ],
            ),
            0..4,
        ),
        body in any_body(),
    ) {
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_slice())).collect();
        let reply = read_reply(&Dialect::default(), endpoint, status, &headers, &body);
        prop_assert_eq!(matches!(reply, Reply::Refused(_)), status != 200);
        if let Reply::Refused(response) = reply {
            prop_assert_eq!(response.is_empty, body.is_empty());
            let _ = response.retry_after.wait_seconds(Timestamp::MAX);
            let _ = response.retry_after.wait_seconds(Timestamp::MIN);
        }
    }
}

#[test]
fn deep_nesting_does_not_overflow_stack() {
    for piece in ["[", "{\"a\":", "[{\"a\":"] {
        let body = piece.repeat(BODY_BYTES_MAX / piece.len());
        for status in [200, 400] {
            let reply = read_reply(
                &Dialect::default(),
                Endpoint::Sync,
                status,
                &[],
                body.as_bytes(),
            );
            assert!(!matches!(reply, Reply::Done(_)));
        }
    }
}
