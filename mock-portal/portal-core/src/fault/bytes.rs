//! Faults that corrupt the JSON body or the headers of a response.

use std::io;
use std::time::Duration;

use protocol::dialect::{Dialect, Message};
use protocol::endpoint::Endpoint;
use protocol::time::Timestamp;
use scenario::fault::{DateForm, Fault, Json, Redirect, RetryAfter};
use scenario::fault_family;
use serde::Serialize as _;
use serde_json::ser::Formatter;
use serde_json::{Map, Value, json};

use super::date;
use crate::portal::Portal;
use crate::request::PortalNow;
use crate::response::EncodedResponse;

const CONTENT_TYPE: &str = "Content-Type";
const PAGE: &[u8] = b"<!doctype html><html><head><title>Something went wrong</title></head><body><h1>Something went \
                      wrong</h1></body></html>\n";
/// The name of injected unknown fields.
const UNKNOWN_FIELD: &str = "x_unknown";
/// The array nesting depth, which is more than JSON parsers usually accept.
const NESTING_DEPTH: usize = 200;

/// The replacement for the human-readable text of an error response.
const ALTERNATE_TEXT: &str =
    "Etwas ist schiefgegangen \u{1f6a7}: please try again later, or call 555-0100";

/// The circumstances in which a fault is applied.
#[derive(Debug, Clone, Copy)]
pub(super) struct FaultContext<'a> {
    /// The portal's time.
    pub(super) time: Timestamp,
    /// The time in the `Date` header. Other dates in headers are relative to it.
    pub(super) date: Timestamp,
    /// The portal's time when the rule became active.
    pub(super) activated_at: Timestamp,
    /// A random number in `[0, 1)`.
    pub(super) random: f64,
    /// The request target.
    pub(super) target: &'a str,
}

impl FaultContext<'_> {
    /// A random index below `count`.
    fn random_index(&self, count: usize) -> usize {
        (self.random * count as f64) as usize
    }
}

/// Applies a fault to a response in a dialect. Faults that change a field by name work on the
/// canonical form.
pub(super) fn corrupt_in_dialect(
    dialect: &Dialect,
    endpoint: Option<Endpoint>,
    fault: &Fault,
    encoded: &mut EncodedResponse,
    context: &FaultContext<'_>,
) {
    let message = match endpoint {
        Some(endpoint)
            if endpoint == Endpoint::CheckIn
                || dialect.success_statuses(endpoint).contains(&encoded.status) =>
        {
            Message::response(endpoint)
        }
        _ => Some(Message::Error),
    };
    match (
        fault,
        message.filter(|message| dialect.translates(*message)),
    ) {
        (Fault::Json(Json::Milliseconds), Some(_))
            if dialect.body_time_format() == "unix_milliseconds" => {}
        (Fault::Json(json @ (Json::Milliseconds | Json::OtherTexts)), Some(message)) => {
            if let Ok(canonical) = dialect.to_canonical(message, &encoded.body)
                && let changed = corrupt_json(*json, &canonical, context)
                && changed != *canonical
            {
                encoded.body = dialect.to_wire(message, changed);
            }
        }
        _ => corrupt(fault, encoded, context),
    }
}

/// Applies a body or header fault to a response.
fn corrupt(fault: &Fault, encoded: &mut EncodedResponse, context: &FaultContext<'_>) {
    let time = context.time;
    match fault {
        Fault::Page(status) => {
            *encoded = EncodedResponse {
                status: u16::try_from(*status).unwrap_or(encoded.status),
                headers: vec![(CONTENT_TYPE, "text/html; charset=utf-8".to_owned())],
                body: PAGE.to_vec(),
            };
        }
        Fault::Redirect(Redirect { status, to }) => {
            let to = to.as_deref().unwrap_or(context.target).to_owned();
            *encoded = EncodedResponse {
                status: u16::try_from(*status).unwrap_or(encoded.status),
                headers: vec![("Location", to)],
                body: Vec::new(),
            };
        }
        Fault::ContentType(text) if encoded.headers.contains(&(CONTENT_TYPE, text.clone())) => {}
        Fault::ContentType(text) => {
            encoded.headers.retain(|(name, _)| *name != CONTENT_TYPE);
            if !text.is_empty() {
                encoded.headers.push((CONTENT_TYPE, text.clone()));
            }
        }
        Fault::Json(json) => encoded.body = corrupt_json(*json, &encoded.body, context),
        // A date offset fault takes precedence, regardless of rule order.
        Fault::Clock(_) if encoded.has_date() => {}
        Fault::Clock(_) => set_date(encoded, time),
        Fault::DateOffsetMs(_) => set_date(encoded, context.date),
        Fault::Problem(problem) => {
            if problem.empty {
                encoded.body.clear();
                encoded.headers.retain(|(name, _)| *name != CONTENT_TYPE);
            }
            let lines = match &problem.retry_after {
                None => Vec::new(),
                Some(RetryAfter::Lines(lines)) => lines.clone(),
                Some(RetryAfter::Date(form, wait)) => {
                    vec![date::format_date(*form, next_retry_date(context, *wait))]
                }
            };
            let lines = lines.into_iter().map(|line| ("Retry-After", line));
            encoded.headers.extend(lines);
        }
        Fault::Revoke
        | Fault::Pause
        | Fault::Delay(_)
        | fault_family!(connection | content | delivery | node) => {}
    }
}

impl EncodedResponse {
    /// Adds a `Date` header if the portal's clock has an offset or drift. Otherwise the server
    /// would fill in the system time.
    pub fn date(&mut self, portal: &Portal, now: PortalNow) {
        let clock = *portal.clock();
        if !self.has_date() && (clock.offset_ms, clock.drift_ppm) != (0, 0) {
            set_date(self, clock.instant(now).time);
        }
    }
}

/// The next time that is a whole multiple of `span` after the rule became active, relative to the
/// `Date` header.
fn next_retry_date(context: &FaultContext<'_>, span: Duration) -> Timestamp {
    let time_ms = context.time.unix_ms();
    let activated_ms = context.activated_at.unix_ms();
    let span_ms = i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
    let elapsed_ms = time_ms.saturating_sub(activated_ms).checked_rem(span_ms);
    let remaining_ms = span_ms - elapsed_ms.unwrap_or(0);
    Timestamp::from_unix_ms(context.date.unix_ms().saturating_add(remaining_ms))
}

/// Sets the `Date` header, which stops the server from adding its own.
fn set_date(encoded: &mut EncodedResponse, time: Timestamp) {
    encoded.headers.retain(|(name, _)| *name != "Date");
    let line = date::format_date(DateForm::Imf, time);
    encoded.headers.push(("Date", line));
}

fn corrupt_json(fault: Json, body: &[u8], context: &FaultContext<'_>) -> Vec<u8> {
    match fault {
        Json::ByteOrderMark => ["\u{feff}".as_bytes(), body].concat(),
        Json::Half => body[..body.len() / 2].to_vec(),
        Json::Empty => Vec::new(),
        _ => match serde_json::from_slice(body) {
            Ok(fields) => corrupt_object(fault, body, fields, context),
            // A body that is not a JSON object, such as an HTML page, has no fields to change.
            Err(_) => body.to_vec(),
        },
    }
}

/// Corrupts a body that is a JSON object.
fn corrupt_object(
    fault: Json,
    body: &[u8],
    mut fields: Map<String, Value>,
    context: &FaultContext<'_>,
) -> Vec<u8> {
    let prepend = |field: String| {
        let rest = body.trim_ascii_start().strip_prefix(b"{").unwrap_or(body);
        let comma: &[u8] = match rest.trim_ascii_start().first() {
            Some(b'}') | None => b"",
            Some(_) => b",",
        };
        [b"{", field.as_bytes(), comma, rest].concat()
    };

    match fault {
        Json::ByteOrderMark | Json::Half | Json::Empty => body.to_vec(),
        Json::DoubledMember => match fields.keys().next() {
            Some(name) => prepend(format!("{}:\"another\"", json!(name))),
            None => body.to_vec(),
        },
        Json::Array => {
            let values = fields.into_iter().map(|(_, value)| value);
            Value::Array(values.collect()).to_string().into_bytes()
        }
        Json::UnknownMembers => {
            let nested = r#"{"nothing":null,"number":9007199254740993,"list":[{"text":"ü🚀"}]}"#;
            let fields = [
                format!("\"{UNKNOWN_FIELD}\":{nested}"),
                format!("\"{UNKNOWN_FIELD}_2\":null"),
                format!("\"{UNKNOWN_FIELD}_ü\":18446744073709551615"),
            ];
            prepend(fields[..=context.random_index(fields.len())].join(","))
        }
        Json::LargeNumber => prepend(format!("\"{UNKNOWN_FIELD}\":{}", "1234567890".repeat(4))),
        Json::Nul => prepend(format!("\"{UNKNOWN_FIELD}\":\"a\\u0000b\"")),
        Json::Deep => prepend(format!(
            "\"{UNKNOWN_FIELD}\":{}{}",
            "[".repeat(NESTING_DEPTH),
            "]".repeat(NESTING_DEPTH)
        )),
        Json::Shuffled => {
            let fields = fields
                .into_iter()
                .collect::<Vec<_>>()
                .into_iter()
                .rev()
                .map(|(name, value)| format!("{} : {value:#}", json!(name)));
            let mut fields: Vec<String> = fields.collect();
            let first = context.random_index(fields.len());
            fields.rotate_left(first);
            format!("\n{{ {}\n}}\n", fields.join("\n, ")).into_bytes()
        }
        Json::Escaped => {
            let mut output = Vec::new();
            let mut writer = serde_json::Serializer::with_formatter(&mut output, EscapingFormatter);
            fields
                .serialize(&mut writer)
                .expect("a JSON map always serializes");
            output
        }
        Json::OtherTexts => {
            let mut fields = Value::Object(fields);
            let mut is_changed = false;
            for pointer in ["/error/message", "/title", "/detail"] {
                if let Some(text) = fields.pointer_mut(pointer) {
                    *text = ALTERNATE_TEXT.into();
                    is_changed = true;
                }
            }
            if is_changed {
                fields.to_string().into_bytes()
            } else {
                body.to_vec()
            }
        }
        Json::Milliseconds => {
            let time = fields.get("portal_time").and_then(Value::as_str);
            let Some(time) = time.and_then(|text| text.parse::<Timestamp>().ok()) else {
                return body.to_vec();
            };
            fields.insert("portal_time".to_owned(), time.unix_ms().into());
            Value::Object(fields).to_string().into_bytes()
        }
    }
}

/// Writes JSON with a `\u` escape for the first character of each string.
struct EscapingFormatter;

impl Formatter for EscapingFormatter {
    fn write_string_fragment<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        let first = fragment.chars().next().map_or(0, char::len_utf8);
        for unit in fragment[..first].encode_utf16() {
            write!(writer, "\\u{unit:04x}")?;
        }
        writer.write_all(&fragment.as_bytes()[first..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(random: f64) -> FaultContext<'static> {
        let time = "2026-11-30T01:02:03Z".parse().unwrap();
        FaultContext {
            time,
            date: "2026-11-30T00:02:03Z".parse().unwrap(),
            activated_at: time,
            random,
            target: "/agent/v1/sync",
        }
    }

    const BODY: &[u8] = br#"{"portal_time":"2026-11-30T01:02:03Z","desired":null}"#;

    #[test]
    fn json_faults_corrupt_body_as_documented() {
        for fault in Json::ALL {
            let corrupted = corrupt_json(*fault, BODY, &context(0.0));
            let text = String::from_utf8_lossy(&corrupted);
            let is_expected = match fault {
                Json::ByteOrderMark => corrupted.starts_with(b"\xef\xbb\xbf{"),
                Json::DoubledMember => text.matches("\"desired\"").count() == 2,
                Json::Array => text.starts_with('['),
                Json::UnknownMembers => {
                    serde_json::from_slice::<Value>(&corrupted).is_ok_and(|parsed| {
                        parsed[UNKNOWN_FIELD]["number"] == 9_007_199_254_740_993_u64
                    })
                }
                Json::LargeNumber => text.contains(&"1234567890".repeat(4)),
                Json::Nul => serde_json::from_slice::<Value>(&corrupted)
                    .is_ok_and(|parsed| parsed[UNKNOWN_FIELD] == "a\0b"),
                Json::Deep => text.matches('[').count() == NESTING_DEPTH,
                Json::Shuffled => {
                    let parsed = serde_json::from_slice::<Value>(&corrupted).unwrap();
                    parsed == serde_json::from_slice::<Value>(BODY).unwrap()
                        && text.find("portal_time") < text.find("desired")
                }
                Json::Escaped => {
                    let parsed = serde_json::from_slice::<Value>(&corrupted).unwrap();
                    parsed == serde_json::from_slice::<Value>(BODY).unwrap()
                        && text.contains(r#""\u0070ortal_time":"\u0032026-11-30T"#)
                }
                // It needs an error response; see `alternate_text_preserves_error_code`.
                Json::OtherTexts => continue,
                Json::Half => corrupted == BODY[..BODY.len() / 2],
                Json::Empty => corrupted.is_empty(),
                Json::Milliseconds => text.contains("\"portal_time\":1796000523000"),
            };
            assert!(is_expected, "{fault:?}: {text}");
            if !matches!(
                fault,
                Json::Half | Json::Empty | Json::Array | Json::Escaped
            ) {
                assert!(text.contains("desired"), "{fault:?} keeps the rest: {text}");
            }
        }
    }

    #[test]
    fn field_faults_ignore_non_object_bodies() {
        for body in [PAGE, b"", b"[1]"] {
            for fault in [Json::UnknownMembers, Json::Shuffled, Json::Nul, Json::Array] {
                assert_eq!(corrupt_json(fault, body, &context(0.0)), body, "{fault:?}");
            }
        }
        assert_eq!(corrupt_json(Json::Half, b"[1]", &context(0.0)), b"[");
    }

    #[test]
    fn header_faults_set_expected_headers() {
        let parse_fault = |fault: &str| {
            let text = format!("name = \"x\"\nfault = {fault}");
            scenario::fault::Injection::parse("rule", &text)
                .unwrap()
                .rule
                .fault
        };
        let cases: &[(&str, &[(&str, &str)])] = &[
            (
                "{ content_type = \"text/plain\" }",
                &[(CONTENT_TYPE, "text/plain")],
            ),
            ("{ content_type = \"\" }", &[]),
            (
                "{ date_offset_ms = -3_600_000 }",
                &[
                    (CONTENT_TYPE, "application/json"),
                    ("Date", "Mon, 30 Nov 2026 00:02:03 GMT"),
                ],
            ),
            (
                "{ redirect = { status = 307 } }",
                &[("Location", "/agent/v1/sync")],
            ),
            (
                "{ redirect = { status = 301, to = \"https://b.example/\" } }",
                &[("Location", "https://b.example/")],
            ),
            (
                "{ problem = { code = \"internal\", empty = true, retry_after = \"2\" } }",
                &[("Retry-After", "2")],
            ),
            (
                "{ problem = { code = \"too_many_requests\", retry_after = [\"5\", \"+7\"] } }",
                &[
                    (CONTENT_TYPE, "application/json"),
                    ("Retry-After", "5"),
                    ("Retry-After", "+7"),
                ],
            ),
            (
                "{ problem = { code = \"internal\", retry_after = { rfc850_date = \"1m\" } } }",
                &[
                    (CONTENT_TYPE, "application/json"),
                    ("Retry-After", "Monday, 30-Nov-26 00:03:03 GMT"),
                ],
            ),
        ];
        for (fault, headers) in cases {
            let mut encoded = EncodedResponse {
                status: 200,
                headers: vec![(CONTENT_TYPE, "application/json".to_owned())],
                body: BODY.to_vec(),
            };
            corrupt(&parse_fault(fault), &mut encoded, &context(0.0));
            let actual: Vec<_> = encoded
                .headers
                .iter()
                .map(|(n, v)| (*n, v.as_str()))
                .collect();
            assert_eq!(actual, *headers, "{fault}");
        }
    }

    #[test]
    fn random_value_varies_the_output() {
        let corrupt_body = |fault, random| corrupt_json(fault, BODY, &context(random));
        let unknown = |random| {
            let corrupted = corrupt_body(Json::UnknownMembers, random);
            let corrupted: Map<String, Value> = serde_json::from_slice(&corrupted).unwrap();
            corrupted.len() - 2
        };
        assert_eq!([0.0, 0.5, 0.99].map(unknown), [1, 2, 3]);
        assert_ne!(
            corrupt_body(Json::Shuffled, 0.0),
            corrupt_body(Json::Shuffled, 0.6)
        );
    }

    #[test]
    fn alternate_text_preserves_error_code() {
        for (body, code, text) in [
            (
                r#"{"code":"internal","detail":"x","title":"y"}"#,
                "/code",
                "/detail",
            ),
            (
                r#"{"error":{"code":"x","message":"y"}}"#,
                "/error/code",
                "/error/message",
            ),
        ] {
            let corrupted = corrupt_json(Json::OtherTexts, body.as_bytes(), &context(0.0));
            let corrupted: Value = serde_json::from_slice(&corrupted).unwrap();
            let before: Value = serde_json::from_str(body).unwrap();
            assert_eq!(corrupted.pointer(code), before.pointer(code));
            assert_eq!(corrupted.pointer(text), Some(&json!(ALTERNATE_TEXT)));
        }
    }

    #[test]
    fn retry_after_date_stays_in_the_future() {
        let activated_at: Timestamp = "2026-11-30T01:02:00Z".parse().unwrap();
        for (age_ms, until_ms) in [
            (0, 30_000),
            (29_999, 30_000),
            (30_000, 60_000),
            (95_000, 120_000),
        ] {
            let at = |ms| Timestamp::from_unix_ms(activated_at.unix_ms() + ms);
            let context = FaultContext {
                time: at(age_ms),
                date: at(age_ms - 3_600_000),
                activated_at,
                ..context(0.0)
            };
            assert_eq!(
                next_retry_date(&context, Duration::from_secs(30)),
                at(until_ms - 3_600_000),
                "{age_ms}"
            );
        }
    }
}
