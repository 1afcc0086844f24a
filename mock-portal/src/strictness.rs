//! The HTTP checks of the `strict` profile, which run before the protocol's own checks.
//!
//! HTTP allows forms that some portals, proxies and firewalls reject. A client that relies on them
//! would work against a lenient mock and fail behind its first proxy, so the default profile
//! rejects them. These are not protocol rules: the response is 400 `invalid_request`, and the
//! explanation cites the RFC.

use http::header::{
    ACCEPT, CONTENT_ENCODING, CONTENT_LENGTH, EXPECT, HOST, HeaderMap, HeaderName,
    TRANSFER_ENCODING,
};
use http::request::Parts;
use http::{Method, Version};
use portal_core::Explanation;
use scenario::fault::profile::Profile;

/// A requirement on HTTP, with the RFC section that motivates it.
struct Requirement {
    rule: &'static str,
    expected: &'static str,
}

const fn requirement(rule: &'static str, expected: &'static str) -> Requirement {
    Requirement { rule, expected }
}

const VERSION: Requirement = requirement("RFC 9112, 2.3", "HTTP/1.1");
const TARGET: Requirement = requirement("RFC 9112, 3.2.1", "a target that begins with the path");
const ONE_HOST: Requirement = requirement("RFC 9112, 3.2", "exactly one Host");
const ONE_LENGTH: Requirement = requirement("RFC 9112, 6.1", "Content-Length or Transfer-Encoding");
const EMPTY_GET: Requirement = requirement("RFC 9110, 9.3.1", "a GET without a body");
const NO_ENCODING: Requirement = requirement("RFC 9110, 8.4", "a body without Content-Encoding");
const EXPECTATION: Requirement = requirement("RFC 9110, 10.1.1", "no expectation but 100-continue");
const ACCEPTS_JSON: Requirement = requirement(
    "RFC 9110, 12.5.1",
    "no Accept, or one that allows application/json",
);

/// Checked later, when the body is parsed.
const NO_NUL: Requirement = requirement("RFC 8259, 9", "JSON strings without U+0000");

/// Describes the HTTP requirements of a profile, one per line.
pub fn describe(profile: Profile) -> Vec<String> {
    let requirements = [
        VERSION,
        TARGET,
        ONE_HOST,
        ONE_LENGTH,
        EMPTY_GET,
        NO_ENCODING,
        EXPECTATION,
        ACCEPTS_JSON,
        NO_NUL,
    ];
    match profile {
        Profile::Friendly => vec!["accepts the HTTP variations that `strict` rejects".to_owned()],
        Profile::Strict => requirements
            .iter()
            .map(|Requirement { rule, expected }| format!("requires {expected} ({rule})"))
            .collect(),
        // The descriptions of these profiles already say that they are strict.
        Profile::Hostile | Profile::Storm | Profile::Faithful => Vec::new(),
    }
}

/// Returns the first requirement that a request head violates, if any. `content_length_line` says
/// whether the head had a `Content-Length`, even if hyper removed it (see
/// [`crate::wire::Progress::request_begins`]).
pub fn check(request: &Parts, content_length_line: bool) -> Option<Explanation> {
    let headers = &request.headers;
    let chunked = headers.contains_key(TRANSFER_ENCODING);
    let violation = |requirement: Requirement, actual: String| {
        Some(Explanation {
            rule: requirement.rule,
            expected: requirement.expected.to_owned(),
            came: actual,
            signature: None,
        })
    };

    if request.version != Version::HTTP_11 {
        return violation(VERSION, format!("{:?}", request.version));
    }
    if request.uri.authority().is_some() || !request.uri.path().starts_with('/') {
        let actual = format!("the target {}", truncate(&request.uri.to_string()));
        return violation(TARGET, actual);
    }
    match headers.get_all(HOST).iter().count() {
        1 => {}
        count => return violation(ONE_HOST, format!("{count} of them")),
    }

    if chunked && content_length_line {
        let actual = "both, which a proxy and a server may interpret differently".to_owned();
        return violation(ONE_LENGTH, actual);
    }
    let announces_body = chunked
        || headers
            .get(CONTENT_LENGTH)
            .is_some_and(|length| length != "0");
    if request.method == Method::GET && announces_body {
        return violation(EMPTY_GET, "headers that announce a body".to_owned());
    }

    if let Some(coding) =
        values(headers, &CONTENT_ENCODING).find(|coding| !coding.eq_ignore_ascii_case("identity"))
    {
        return violation(
            NO_ENCODING,
            format!("Content-Encoding: {}", truncate(&coding)),
        );
    }
    if let Some(expect) =
        values(headers, &EXPECT).find(|expect| !expect.eq_ignore_ascii_case("100-continue"))
    {
        return violation(EXPECTATION, format!("Expect: {}", truncate(&expect)));
    }
    let mut ranges = values(headers, &ACCEPT).peekable();
    if ranges.peek().is_some() && !ranges.any(|range| accepts_json(&range)) {
        let actual = values(headers, &ACCEPT).collect::<Vec<_>>().join(", ");
        return violation(ACCEPTS_JSON, format!("Accept: {}", truncate(&actual)));
    }
    None
}

/// Returns the elements of a list-valued header, across all its lines.
fn values(headers: &HeaderMap, name: &HeaderName) -> impl Iterator<Item = String> {
    let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let lines: Vec<String> = headers.get_all(name).iter().map(text).collect();
    lines
        .into_iter()
        .flat_map(|line| {
            line.split(',')
                .map(|part| part.trim().to_owned())
                .collect::<Vec<_>>()
        })
        .filter(|part| !part.is_empty())
}

/// Returns whether a media range of `Accept` allows JSON. `;q=0` excludes the range.
fn accepts_json(range: &str) -> bool {
    let mut parts = range.split(';').map(str::trim);
    let media_type = parts.next().unwrap_or_default().to_ascii_lowercase();
    let excluded = parts.any(|part| {
        let weight = part.strip_prefix("q=").or_else(|| part.strip_prefix("Q="));
        weight.and_then(|weight| weight.parse::<f32>().ok()) == Some(0.0)
    });
    !excluded
        && matches!(
            media_type.as_str(),
            "*/*" | "application/*" | "application/json"
        )
}

/// How much of a target or a header an explanation quotes.
const QUOTED_CHARS_MAX: usize = 120;

fn truncate(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn each_violation_cites_its_rfc() {
        /// The method, target, version, headers and the expected violated rule.
        type Row<'a> = (
            &'a str,
            &'a str,
            Version,
            &'a [(&'a str, &'a str)],
            Option<&'a str>,
        );
        let host = ("host", "127.0.0.1:8470");
        let http11 = Version::HTTP_11;
        let sync = "/agent/v1/sync";
        let rows: &[Row<'_>] = &[
            ("POST", sync, http11, &[host, ("content-length", "2")], None),
            (
                "POST",
                sync,
                http11,
                &[host, ("transfer-encoding", "chunked")],
                None,
            ),
            (
                "POST",
                sync,
                http11,
                &[host, ("expect", "100-continue"), ("accept", "*/*")],
                None,
            ),
            (
                "POST",
                sync,
                http11,
                &[host, ("accept", "text/html, application/json;q=0.9")],
                None,
            ),
            (
                "POST",
                sync,
                http11,
                &[host, ("content-encoding", "identity")],
                None,
            ),
            ("GET", sync, http11, &[host, ("content-length", "0")], None),
            (
                "POST",
                sync,
                Version::HTTP_10,
                &[host],
                Some("RFC 9112, 2.3"),
            ),
            (
                "POST",
                "http://127.0.0.1/agent/v1/sync",
                http11,
                &[host],
                Some("RFC 9112, 3.2.1"),
            ),
            ("OPTIONS", "*", http11, &[host], Some("RFC 9112, 3.2.1")),
            ("POST", sync, http11, &[], Some("RFC 9112, 3.2")),
            ("POST", sync, http11, &[host, host], Some("RFC 9112, 3.2")),
            (
                "GET",
                sync,
                http11,
                &[host, ("content-length", "2")],
                Some("RFC 9110, 9.3.1"),
            ),
            (
                "GET",
                sync,
                http11,
                &[host, ("transfer-encoding", "chunked")],
                Some("RFC 9110, 9.3.1"),
            ),
            (
                "POST",
                sync,
                http11,
                &[host, ("content-encoding", "gzip")],
                Some("RFC 9110, 8.4"),
            ),
            (
                "POST",
                sync,
                http11,
                &[host, ("expect", "the-unexpected")],
                Some("RFC 9110, 10.1.1"),
            ),
            (
                "POST",
                sync,
                http11,
                &[host, ("accept", "text/html")],
                Some("RFC 9110, 12.5.1"),
            ),
            (
                "POST",
                sync,
                http11,
                &[host, ("accept", "application/json;q=0")],
                Some("RFC 9110, 12.5.1"),
            ),
        ];
        for (method, target, version, headers, rule) in rows {
            let mut request = Request::builder()
                .method(*method)
                .uri(*target)
                .version(*version);
            for (name, value) in *headers {
                request = request.header(*name, *value);
            }
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let violated = check(&parts, false).map(|explanation| explanation.rule);
            assert_eq!(violated, *rule, "{method} {target} {version:?} {headers:?}");
            let is_described = |rule| {
                describe(Profile::Strict)
                    .join("\n")
                    .contains(&format!("({rule})"))
            };
            assert!(
                rule.is_none_or(is_described),
                "`mock-portal profiles` lists the rule"
            );
        }
    }

    #[test]
    fn rejects_content_length_with_transfer_encoding() {
        let request = Request::post("/agent/v1/sync")
            .header("host", "h")
            .header("transfer-encoding", "chunked");
        let (parts, ()) = request.body(()).unwrap().into_parts();
        assert_eq!(
            check(&parts, true).map(|explanation| explanation.rule),
            Some("RFC 9112, 6.1")
        );
        assert_eq!(check(&parts, false), None);
    }
}
