//! The fixed lists of request formats to try, and the interpretation of their rejections.

use agent_drive::transport::RawResponse;
use protocol::dialect::{Dialect, Message};
use protocol::endpoint::Endpoint;
use serde_json::Value;

use super::settings::Settings;
use crate::{Finding, failed, untested};

pub(super) const NAMINGS: [&str; 2] = ["snake_case", "camelCase"];

const ENCODINGS: [&str; 3] = ["base64", "hex", "base64url"];

/// Each of these is tried on its own, with each encoding of the signature.
const SIGNING: [(&str, &str); 7] = [
    (
        "signed_string",
        "{method}\n{endpoint_path}\n{timestamp}\n{body_sha256}",
    ),
    (
        "signed_string",
        "{timestamp}\n{method}\n{path}\n{body_sha256}",
    ),
    ("signed_string", "{method}\n{path}\n{timestamp}\n{body}"),
    ("signed_string", "{method}|{path}|{timestamp}|{body_sha256}"),
    ("body_hash_encoding", "base64"),
    ("header_time_format", "unix_milliseconds"),
    ("header_time_format", "rfc3339"),
];

/// The configured dialect, then each field naming with each encoding of the keys.
pub(super) fn for_enrollment(configured: &Dialect) -> Vec<Dialect> {
    let settings = Settings::of(configured);
    let bases = ENCODINGS.map(|it| settings.with(&["key_encoding"], it));
    combine(configured, bases, "field_naming", &NAMINGS)
}

/// The configured dialect, then its signed string and each of [`SIGNING`] with each encoding of the
/// signature.
pub(super) fn for_signature(configured: &Dialect) -> Vec<Dialect> {
    let settings = Settings::of(configured);
    let bases = SIGNING.map(|(key, value)| settings.with(&[key], value));
    combine(
        configured,
        [Some(settings)].into_iter().chain(bases),
        "signature_encoding",
        &ENCODINGS,
    )
}

fn combine(
    configured: &Dialect,
    bases: impl IntoIterator<Item = Option<Settings>>,
    key: &str,
    values: &[&str],
) -> Vec<Dialect> {
    let mut dialects = vec![configured.clone()];
    for base in bases.into_iter().flatten() {
        for dialect in base.with_each(key, values).iter().map(Settings::dialect) {
            if !dialects.contains(&dialect) {
                dialects.push(dialect);
            }
        }
    }
    dialects
}

/// How much of a portal's error code is quoted.
const CODE_CHARS_MAX: usize = 80;

/// An error response to one variant.
pub(super) struct Rejection {
    status: u16,
    code: String,
    /// The settings of the variant; empty for the configured dialect.
    changes: String,
}

impl Rejection {
    pub(super) fn new(dialect: &Dialect, raw: &RawResponse, changes: String) -> Self {
        let body = dialect
            .to_canonical(Message::Error, &raw.body)
            .unwrap_or_default();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        Self {
            status: raw.status,
            code: body["code"]
                .as_str()
                .unwrap_or_default()
                .chars()
                .take(CODE_CHARS_MAX)
                .collect(),
            changes,
        }
    }

    /// Whether no other variant can help.
    pub(super) fn is_final(&self) -> bool {
        matches!(self.status, ..400 | 404 | 405 | 429 | 502..=504)
            || matches!(
                self.code.as_str(),
                "invalid_token" | "token_used" | "token_expired" | "revoked"
            )
    }

    fn response(&self) -> String {
        format!("HTTP {} {}", self.status, self.code)
            .trim_end()
            .to_owned()
    }
}

/// The finding for a request whose variants were all rejected. `has_advice` is whether the report
/// has lines for the dialect.
pub(super) fn explain(endpoint: Endpoint, rejections: &[Rejection], has_advice: bool) -> Finding {
    // A response that differs from the others may mean that its variant got further.
    let mut kinds: Vec<&Rejection> = Vec::new();
    for rejection in rejections {
        if kinds.iter().all(|it| it.response() != rejection.response()) {
            kinds.push(rejection);
        }
    }
    let responses = kinds
        .iter()
        .map(|rejection| match rejection.changes.as_str() {
            "" => rejection.response(),
            changes => format!("{} with {changes}", rejection.response()),
        });
    let responses = responses.collect::<Vec<_>>().join(", then ");

    let last = rejections.last().map(|it| (it.status, it.code.as_str()));
    let remedy = match (last.unwrap_or_default(), endpoint) {
        ((429, _), _) => {
            return untested(format!("{responses}; lift the rate limit for the probe"));
        }
        ((502..=504, _), _) => return untested(format!("{responses}; the portal is unavailable")),
        ((_, "token_used" | "token_expired"), _) => {
            return untested(format!("{responses}; each probe needs a fresh token"));
        }
        _ if has_advice => "change the dialect as shown, and probe again",
        ((_, "invalid_token"), _) => {
            "check the token, and its field name in [fields.enroll_request]"
        }
        ((_, "revoked"), _) => {
            "the portal revoked the agent, perhaps because of the rejected signatures"
        }
        ((..400, _), _) => "agents follow no redirect; correct --portal, base_path or [paths]",
        ((404 | 405, _), Endpoint::Manifest) => {
            "publish the release, or set paths.manifest in a --dialect file"
        }
        ((404 | 405, _), _) => "set base_path or [paths] in a --dialect file",
        ((400 | 422, ""), _) | ((400 | 422, _), Endpoint::Enroll) => {
            "the portal's reason is in its responses above"
        }
        (_, Endpoint::Enroll) => {
            "compare the request with the portal's code, and set [fields.enroll_request] in a --dialect file"
        }
        _ => {
            "compare the request with the portal's code, and set the header names, signed_string or [fields.sync_request] in a --dialect file"
        }
    };

    let attempts = match rejections.len() {
        1 => String::new(),
        count => format!(" in {count} attempts"),
    };
    failed("a success", format!("{responses}{attempts}; {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variants_are_valid_and_start_with_configured_dialect() {
        let configured = Dialect::default();
        for (variants, count) in [
            (for_enrollment(&configured), 6),
            (for_signature(&configured), 24),
        ] {
            assert_eq!((variants.len(), &variants[0]), (count, &configured));
        }
        let configured: Dialect = toml::from_str(
            "signature_encoding = 'base64url_padded'\nkey_encoding = 'base64url_padded'",
        )
        .unwrap();
        assert_eq!(
            (
                for_enrollment(&configured).len(),
                for_signature(&configured).len()
            ),
            (7, 25)
        );
    }
}
