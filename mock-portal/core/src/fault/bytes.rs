//! Answers whose bytes are wrong: JSON that is another one, headers that say something else.

use std::io;
use std::time::Duration;

use protocol::dialect::{Dialect, Message};
use protocol::endpoint::Endpoint;
use protocol::time::Timestamp;
use scenario::fault::Fault;
use scenario::fault::kind::{DateForm, Json, Redirect, RetryAfter};
use serde::Serialize as _;
use serde_json::ser::Formatter;
use serde_json::{Map, Value, json};

use super::date;
use crate::answer::Encoded;
use crate::portal::Portal;
use crate::request::PortalNow;

const CONTENT_TYPE: &str = "Content-Type";
const PAGE: &[u8] = b"<!doctype html><html><head><title>Something went wrong</title></head><body><h1>Something went \
                      wrong</h1></body></html>\n";
/// What the member is called that nobody knows.
const UNKNOWN: &str = "x_unknown";
/// How many arrays lie in each other: more than a reader of JSON usually takes.
const DEEP: usize = 200;

/// What a refusal tells people where its texts are other ones.
const OTHER_TEXT: &str =
    "Etwas ist schiefgegangen \u{1f6a7}: please try again later, or call 555-0100";

/// When and where a fault strikes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Occasion<'a> {
    /// What the portal's clock shows.
    pub(super) time: Timestamp,
    /// What the header `Date` says, and whatever a header counts from it.
    pub(super) date: Timestamp,
    /// What it showed when the rule came into force.
    pub(super) began: Timestamp,
    /// What is left to chance: a number from 0 to 1, below 1.
    pub(super) draw: f64,
    /// The target that was asked.
    pub(super) target: &'a str,
}

impl Occasion<'_> {
    /// A number below `count`, by chance.
    fn one_of(&self, count: usize) -> usize {
        (self.draw * count as f64) as usize
    }
}

/// Applies a fault to a response in a dialect. Faults that change a field by name work on the canonical form.
pub(super) fn garble_in(
    dialect: &Dialect,
    endpoint: Option<Endpoint>,
    fault: &Fault,
    encoded: &mut Encoded,
    occasion: &Occasion<'_>,
) {
    let message = match endpoint {
        Some(it)
            if it == Endpoint::CheckIn
                || dialect.success_statuses(it).contains(&encoded.status) =>
        {
            Message::response(it)
        }
        _ => Some(Message::Error),
    };
    match (fault, message.filter(|it| dialect.translates(*it))) {
        (Fault::Json(Json::Milliseconds), Some(_))
            if dialect.body_time_format() == "unix_milliseconds" => {}
        (Fault::Json(json @ (Json::Milliseconds | Json::OtherTexts)), Some(message)) => {
            if let Ok(canonical) = dialect.to_canonical(message, &encoded.body)
                && let changed = other_json(*json, &canonical, occasion)
                && changed != *canonical
            {
                encoded.body = dialect.to_wire(message, changed);
            }
        }
        _ => garble(fault, encoded, occasion),
    }
}

/// Does to an answer what a fault of its bytes says.
fn garble(fault: &Fault, encoded: &mut Encoded, occasion: &Occasion<'_>) {
    let time = occasion.time;
    match fault {
        Fault::Page(status) => {
            *encoded = Encoded {
                status: u16::try_from(*status).unwrap_or(encoded.status),
                headers: vec![(CONTENT_TYPE, "text/html; charset=utf-8".to_owned())],
                body: PAGE.to_vec(),
            };
        }
        Fault::Redirect(Redirect { status, to }) => {
            let to = to.as_deref().unwrap_or(occasion.target).to_owned();
            *encoded = Encoded {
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
        Fault::Json(json) => encoded.body = other_json(*json, &encoded.body, occasion),
        // Another rule may have the header say something else again, whichever came first.
        Fault::Clock(_) if encoded.has_date() => {}
        Fault::Clock(_) => dated(encoded, time),
        Fault::DateOffsetMs(_) => dated(encoded, occasion.date),
        Fault::Problem(problem) => {
            if problem.empty {
                encoded.body.clear();
                encoded.headers.retain(|(name, _)| *name != CONTENT_TYPE);
            }
            let lines = match &problem.retry_after {
                None => Vec::new(),
                Some(RetryAfter::Lines(lines)) => lines.clone(),
                Some(RetryAfter::Date(form, wait)) => {
                    vec![date::written(*form, next(occasion, *wait))]
                }
            };
            let lines = lines.into_iter().map(|line| ("Retry-After", line));
            encoded.headers.extend(lines);
        }
        _ => {}
    }
}

impl Encoded {
    /// Says when it was answered where the portal's clock was set or drifts: whoever sends it writes the machine's time
    /// into a `Date` that is not there.
    pub fn date(&mut self, portal: &Portal, now: PortalNow) {
        let clock = *portal.clock();
        if !self.has_date() && (clock.offset_ms, clock.drift_ppm) != (0, 0) {
            dated(self, clock.moment(now).time);
        }
    }
}

/// The next moment that lies a whole number of spans after the rule came into force, by the clock of the headers.
fn next(occasion: &Occasion<'_>, span: Duration) -> Timestamp {
    let (time_ms, began_ms) = (occasion.time.unix_ms(), occasion.began.unix_ms());
    let span_ms = i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
    let over_ms = time_ms.saturating_sub(began_ms).checked_rem(span_ms);
    let left_ms = span_ms - over_ms.unwrap_or(0);
    Timestamp::from_unix_ms(occasion.date.unix_ms().saturating_add(left_ms))
}

/// Says when it was answered; whatever sends it adds no `Date` of its own then.
fn dated(encoded: &mut Encoded, time: Timestamp) {
    encoded.headers.retain(|(name, _)| *name != "Date");
    let line = date::written(DateForm::Imf, time);
    encoded.headers.push(("Date", line));
}

fn other_json(fault: Json, body: &[u8], occasion: &Occasion<'_>) -> Vec<u8> {
    match fault {
        Json::ByteOrderMark => ["\u{feff}".as_bytes(), body].concat(),
        Json::Half => body[..body.len() / 2].to_vec(),
        Json::Empty => Vec::new(),
        _ => match serde_json::from_slice(body) {
            Ok(members) => other_members(fault, body, members, occasion),
            // What is no object, as a page of HTML, has no members.
            Err(_) => body.to_vec(),
        },
    }
}

/// The same for a body that is an object.
fn other_members(
    fault: Json,
    body: &[u8],
    mut members: Map<String, Value>,
    occasion: &Occasion<'_>,
) -> Vec<u8> {
    let with = |member: String| {
        let rest = body.trim_ascii_start().strip_prefix(b"{").unwrap_or(body);
        let comma: &[u8] = match rest.trim_ascii_start().first() {
            Some(b'}') | None => b"",
            Some(_) => b",",
        };
        [b"{", member.as_bytes(), comma, rest].concat()
    };
    match fault {
        Json::ByteOrderMark | Json::Half | Json::Empty => body.to_vec(),
        Json::DoubledMember => match members.keys().next() {
            Some(name) => with(format!("{}:\"another\"", json!(name))),
            None => body.to_vec(),
        },
        Json::Array => {
            let values = members.into_iter().map(|(_, value)| value);
            Value::Array(values.collect()).to_string().into_bytes()
        }
        Json::UnknownMembers => {
            let nested = r#"{"nothing":null,"number":9007199254740993,"list":[{"text":"ü🚀"}]}"#;
            let members = [
                format!("\"{UNKNOWN}\":{nested}"),
                format!("\"{UNKNOWN}_2\":null"),
                format!("\"{UNKNOWN}_ü\":18446744073709551615"),
            ];
            with(members[..=occasion.one_of(members.len())].join(","))
        }
        Json::LargeNumber => with(format!("\"{UNKNOWN}\":{}", "1234567890".repeat(4))),
        Json::Nul => with(format!("\"{UNKNOWN}\":\"a\\u0000b\"")),
        Json::Deep => with(format!(
            "\"{UNKNOWN}\":{}{}",
            "[".repeat(DEEP),
            "]".repeat(DEEP)
        )),
        Json::Shuffled => {
            let backwards = members.into_iter().collect::<Vec<_>>().into_iter().rev();
            let members = backwards.map(|(name, value)| format!("{} : {value:#}", json!(name)));
            let mut members: Vec<String> = members.collect();
            let first = occasion.one_of(members.len());
            members.rotate_left(first);
            format!("\n{{ {}\n}}\n", members.join("\n, ")).into_bytes()
        }
        Json::Escaped => {
            let mut written = Vec::new();
            let mut writer = serde_json::Serializer::with_formatter(&mut written, Escaping);
            members
                .serialize(&mut writer)
                .expect("a map of JSON encodes");
            written
        }
        Json::OtherTexts => {
            let mut members = Value::Object(members);
            let mut is_told = false;
            for place in ["/error/message", "/title", "/detail"] {
                if let Some(text) = members.pointer_mut(place) {
                    *text = OTHER_TEXT.into();
                    is_told = true;
                }
            }
            match is_told {
                true => members.to_string().into_bytes(),
                false => body.to_vec(),
            }
        }
        Json::Milliseconds => {
            let time = members.get("portal_time").and_then(Value::as_str);
            let Some(time) = time.and_then(|text| text.parse::<Timestamp>().ok()) else {
                return body.to_vec();
            };
            members.insert("portal_time".to_owned(), time.unix_ms().into());
            Value::Object(members).to_string().into_bytes()
        }
    }
}

/// Writes JSON with a `\u` escape for the first character of each text.
struct Escaping;

impl Formatter for Escaping {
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

    fn occasion(draw: f64) -> Occasion<'static> {
        let time = "2026-11-30T01:02:03Z".parse().unwrap();
        Occasion {
            time,
            date: "2026-11-30T00:02:03Z".parse().unwrap(),
            began: time,
            draw,
            target: "/agent/v1/sync",
        }
    }

    const BODY: &[u8] = br#"{"portal_time":"2026-11-30T01:02:03Z","desired":null}"#;

    #[test]
    fn every_fault_of_json_is_what_it_says() {
        for fault in Json::ALL {
            let made = other_json(*fault, BODY, &occasion(0.0));
            let text = String::from_utf8_lossy(&made);
            let is_right = match fault {
                Json::ByteOrderMark => made.starts_with(b"\xef\xbb\xbf{"),
                Json::DoubledMember => text.matches("\"desired\"").count() == 2,
                Json::Array => text.starts_with('['),
                Json::UnknownMembers => serde_json::from_slice::<Value>(&made)
                    .is_ok_and(|read| read[UNKNOWN]["number"] == 9_007_199_254_740_993_u64),
                Json::LargeNumber => text.contains(&"1234567890".repeat(4)),
                Json::Nul => {
                    serde_json::from_slice::<Value>(&made).is_ok_and(|read| read[UNKNOWN] == "a\0b")
                }
                Json::Deep => text.matches('[').count() == DEEP,
                Json::Shuffled => {
                    let same = serde_json::from_slice::<Value>(&made).unwrap();
                    same == serde_json::from_slice::<Value>(BODY).unwrap()
                        && text.find("portal_time") < text.find("desired")
                }
                Json::Escaped => {
                    let same = serde_json::from_slice::<Value>(&made).unwrap();
                    same == serde_json::from_slice::<Value>(BODY).unwrap()
                        && text.contains(r#""\u0070ortal_time":"\u0032026-11-30T"#)
                }
                Json::OtherTexts => made == other_json(*fault, &made, &occasion(0.0)),
                Json::Half => made == BODY[..BODY.len() / 2],
                Json::Empty => made.is_empty(),
                Json::Milliseconds => text.contains("\"portal_time\":1796000523000"),
            };
            assert!(is_right, "{fault:?}: {text}");
            if !matches!(
                fault,
                Json::Half | Json::Empty | Json::Array | Json::Escaped
            ) {
                assert!(text.contains("desired"), "{fault:?} keeps the rest: {text}");
            }
        }
    }

    #[test]
    fn what_has_no_members_stays_as_it_is() {
        for body in [PAGE, b"", b"[1]"] {
            for fault in [Json::UnknownMembers, Json::Shuffled, Json::Nul, Json::Array] {
                assert_eq!(other_json(fault, body, &occasion(0.0)), body, "{fault:?}");
            }
        }
        assert_eq!(other_json(Json::Half, b"[1]", &occasion(0.0)), b"[");
    }

    #[test]
    fn headers_are_as_the_fault_says() {
        let rule = |fault: &str| {
            let text = format!("name = \"x\"\nfault = {fault}");
            scenario::fault::Injection::parse("rule", &text)
                .unwrap()
                .rule
                .fault
        };
        let rows: &[(&str, &[(&str, &str)])] = &[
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
        for (fault, headers) in rows {
            let mut encoded = Encoded {
                status: 200,
                headers: vec![(CONTENT_TYPE, "application/json".to_owned())],
                body: BODY.to_vec(),
            };
            garble(&rule(fault), &mut encoded, &occasion(0.0));
            let found: Vec<_> = encoded
                .headers
                .iter()
                .map(|(n, v)| (*n, v.as_str()))
                .collect();
            assert_eq!(found, *headers, "{fault}");
        }
    }

    #[test]
    fn what_is_left_to_chance_differs() {
        let made = |fault, draw| other_json(fault, BODY, &occasion(draw));
        let unknown = |draw| {
            let made = made(Json::UnknownMembers, draw);
            let made: Map<String, Value> = serde_json::from_slice(&made).unwrap();
            made.len() - 2
        };
        assert_eq!([0.0, 0.5, 0.99].map(unknown), [1, 2, 3]);
        assert_ne!(made(Json::Shuffled, 0.0), made(Json::Shuffled, 0.6));
    }

    #[test]
    fn a_refusal_keeps_its_code_whatever_it_tells_people() {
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
            let made = other_json(Json::OtherTexts, body.as_bytes(), &occasion(0.0));
            let made: Value = serde_json::from_slice(&made).unwrap();
            let before: Value = serde_json::from_str(body).unwrap();
            assert_eq!(made.pointer(code), before.pointer(code));
            assert_eq!(made.pointer(text), Some(&json!(OTHER_TEXT)));
        }
    }

    #[test]
    fn a_date_to_wait_for_lies_ahead_however_old_the_rule_is() {
        let began: Timestamp = "2026-11-30T01:02:00Z".parse().unwrap();
        for (age_ms, until_ms) in [
            (0, 30_000),
            (29_999, 30_000),
            (30_000, 60_000),
            (95_000, 120_000),
        ] {
            let at = |ms| Timestamp::from_unix_ms(began.unix_ms() + ms);
            let occasion = Occasion {
                time: at(age_ms),
                date: at(age_ms - 3_600_000),
                began,
                ..occasion(0.0)
            };
            assert_eq!(
                next(&occasion, Duration::from_secs(30)),
                at(until_ms - 3_600_000),
                "{age_ms}"
            );
        }
    }
}
