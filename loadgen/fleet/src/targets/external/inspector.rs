//! Checks an external target's responses before any fault changes them, so that every finding is
//! the target's.

use std::collections::BTreeMap;

use agent_drive::transport::RawResponse;
use http::header::ETAG;
use protocol::checkin::EntityTag;
use protocol::dialect::{Dialect, InvalidParts};
use protocol::endpoint::{Endpoint, Route};
use protocol::hash::Sha256Hex;
use protocol::id::{Generation, ReleaseVersion};
use protocol::json::{self, JsonError};
use protocol::pbx::call::{BrokenBody, Reply, read_reply};
use protocol::pbx::operation::{OperationOffer, ParamsError};
use protocol::pbx::sync::{DesiredState, DocumentError};
use protocol::verified::{ReleaseKeys, SignedManifest};
use results::traffic::Violation;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use twox_hash::XxHash3_128;

use crate::content::release_summary;

/// An observation about a response.
#[derive(Debug)]
pub(super) enum Finding {
    Document(Option<Generation>),
    Snapshot(Option<EntityTag>),
    UnknownField(String),
    /// The new parts of a response, to be searched for secrets.
    Text(Value),
    /// An error response, whose whole body is to be searched for secrets.
    Error(Endpoint),
    Release(ReleaseVersion, Value),
    Violation(Violation, String),
}

/// Inspects the responses to one agent.
#[derive(Debug, Default)]
pub(super) struct Inspector {
    /// Most syncs repeat the previous document, which need not be parsed again.
    last_document: Option<(Sha256Hex, Option<JsonError>)>,
    /// The previous sync response, if it had no findings.
    routine_sync: Option<Fingerprint>,
}

/// Identifies a response apart from its `portal_time`.
#[derive(Debug)]
struct Fingerprint {
    bytes_before_time: usize,
    bytes_after_time: usize,
    hash_before_time: u128,
    hash_after_time: u128,
}

impl Fingerprint {
    /// `time` must be borrowed from `body`.
    fn new(body: &[u8], time: &RawValue) -> Option<Self> {
        let time = time.get().as_bytes();
        let start = body.element_offset(time.first()?)?;
        let before = &body[..start];
        let after = &body[start + time.len()..];
        Some(Self {
            bytes_before_time: before.len(),
            bytes_after_time: after.len(),
            hash_before_time: XxHash3_128::oneshot(before),
            hash_after_time: XxHash3_128::oneshot(after),
        })
    }

    fn matches(&self, body: &[u8]) -> bool {
        let start = self.bytes_before_time;
        let end = body.len().saturating_sub(self.bytes_after_time);
        body.get(start..end)
            .is_some_and(|time| serde_json::from_slice::<&RawValue>(time).is_ok())
            && XxHash3_128::oneshot(&body[..start]) == self.hash_before_time
            && XxHash3_128::oneshot(&body[end..]) == self.hash_after_time
    }
}

impl Inspector {
    pub(super) fn inspect(
        &mut self,
        route: &Route,
        response: &RawResponse,
        invalid: &InvalidParts,
        keys: &ReleaseKeys,
    ) -> Vec<Finding> {
        let known: &[&str] = match route.endpoint {
            Endpoint::CheckIn if response.status != 200 => return Vec::new(),
            _ if response.status != 200 => return vec![Finding::Error(route.endpoint)],
            Endpoint::CheckIn => {
                return vec![Finding::Snapshot(
                    response
                        .headers
                        .get(ETAG)
                        .and_then(|tag| tag.to_str().ok()?.parse().ok()),
                )];
            }
            Endpoint::Enroll => &[
                "agent_id",
                "portal_time",
                "release",
                "k3s",
                "secrets",
                "manifests",
                "host",
            ],
            Endpoint::Sync => &["portal_time", "desired", "operation"],
            Endpoint::Events => &["accepted_sequence"],
            Endpoint::Manifest => &["payload", "payloadType", "signatures"],
            Endpoint::RotateKey => &["active_key_id"],
        };

        let is_sync = route.endpoint == Endpoint::Sync;
        let is_translated = invalid.document.is_none();
        if is_sync {
            self.routine_sync
                .take_if(|it| !is_translated || !it.matches(&response.body));
            if self.routine_sync.is_some() {
                return Vec::new();
            }
        }

        // Anything but a JSON object, such as a proxy's page, is counted as a failed request.
        let Ok(fields) =
            serde_json::from_slice::<BTreeMap<String, Option<&RawValue>>>(&response.body)
        else {
            return Vec::new();
        };
        let unknown = fields.keys().filter(|name| !known.contains(&name.as_str()));
        let mut findings: Vec<Finding> = unknown
            .map(|name| Finding::UnknownField(format!("{}.{name}", route.endpoint)))
            .collect();

        let field = |name: &str| fields.get(name).copied().flatten();
        match route.endpoint {
            Endpoint::Enroll => findings.extend(enrollment(&response.body)),
            Endpoint::Sync => {
                if let Some(raw) = field("desired") {
                    findings.extend(self.document(raw, invalid.document.clone()));
                }
                findings.extend(field("operation").and_then(operation));
            }
            Endpoint::Manifest => findings.extend(manifest(route, &response.body, keys)),
            _ => {}
        }

        let has_new_document = findings.iter().any(|it| matches!(it, Finding::Document(_)));
        let is_searched = |name: &str| match name {
            "desired" => has_new_document,
            "portal_time" | "accepted_sequence" | "payload" => false,
            _ => true,
        };
        let parts = fields.iter().filter(|(name, _)| is_searched(name));
        let parts: Map<_, _> = parts
            .filter_map(|(name, raw)| {
                Some((name.clone(), serde_json::from_str((*raw)?.get()).ok()?))
            })
            .collect();
        if !parts.is_empty() {
            findings.push(Finding::Text(json!({route.endpoint.label(): parts})));
        }

        if is_sync && is_translated && findings.is_empty() {
            self.routine_sync =
                field("portal_time").and_then(|time| Fingerprint::new(&response.body, time));
        }
        findings
    }

    fn document(&mut self, raw: &RawValue, error: Option<JsonError>) -> Vec<Finding> {
        let current = (Sha256Hex::of(raw.get().as_bytes()), error.clone());
        if self.last_document.replace(current.clone()) == Some(current) {
            return Vec::new();
        }
        let error = match DesiredState::read_translated(raw, error.map_or(Ok(()), Err)) {
            Ok(document) => return vec![Finding::Document(Some(document.generation))],
            Err(error) => error,
        };
        vec![
            Finding::Document(error.generation()),
            match error {
                DocumentError::UnsealedSecret { field, .. } => {
                    Finding::Violation(Violation::ClearSecret, format!("sync.desired.{field}"))
                }
                DocumentError::Shape { why: reason, .. } => {
                    Finding::Violation(Violation::UnreadableDocument, reason.to_string())
                }
            },
        ]
    }
}

fn enrollment(body: &[u8]) -> Option<Finding> {
    match read_reply(&Dialect::default(), Endpoint::Enroll, 200, &[], body) {
        Reply::Broken {
            why: BrokenBody::UnsealedSecret { field },
            ..
        } => Some(Finding::Violation(
            Violation::ClearSecret,
            format!("enroll.{field}"),
        )),
        _ => None,
    }
}

fn operation(raw: &RawValue) -> Option<Finding> {
    match protocol::pbx::operation::Params::of(
        &serde_json::from_str::<OperationOffer>(raw.get()).ok()?,
    ) {
        Err(ParamsError::UnsealedSecret { field }) => Some(Finding::Violation(
            Violation::ClearSecret,
            format!("sync.operation.params.{field}"),
        )),
        _ => None,
    }
}

fn manifest(route: &Route, body: &[u8], keys: &ReleaseKeys) -> Option<Finding> {
    let release = route.release.as_ref().filter(|_| !keys.is_empty())?;
    let reason = match json::parse::<SignedManifest>(body) {
        Ok(signed) => match keys.verify(&signed, release) {
            Ok(manifest) => {
                return Some(Finding::Release(
                    release.clone(),
                    release_summary(&manifest),
                ));
            }
            Err(protocol::verified::ManifestRejected::Signature) => {
                "no signature matches --release-key".to_owned()
            }
            Err(error) => error.to_string(),
        },
        Err(error) => error.to_string(),
    };
    Some(Finding::Violation(
        Violation::BadManifest,
        format!("release {release}: {reason}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A body, and whether its document has a translation error.
    type Response<'a> = (&'a str, bool);

    const ROUTINE: &str =
        r#"{"desired": {"portal_time": 1}, "portal_time": "T", "operation": null}"#;

    fn inspect(inspector: &mut Inspector, (body, is_invalid): Response<'_>) -> String {
        let response = RawResponse {
            status: 200,
            headers: http::HeaderMap::new(),
            body: body.to_owned().into(),
        };
        let invalid = InvalidParts {
            document: json::parse::<Value>(b"").err().filter(|_| is_invalid),
            ..InvalidParts::default()
        };
        let route = Route::plain(Endpoint::Sync);
        format!(
            "{:?}",
            inspector.inspect(&route, &response, &invalid, &ReleaseKeys::none())
        )
    }

    #[test]
    fn response_with_only_a_new_time_is_recognized() {
        let mut inspector = Inspector::default();
        assert_ne!(inspect(&mut inspector, (ROUTINE, false)), "[]");
        assert_eq!(inspect(&mut inspector, (ROUTINE, false)), "[]");
        let fingerprint = inspector.routine_sync.unwrap();
        assert!(fingerprint.matches(ROUTINE.replace('T', "later").as_bytes()));
    }

    #[test]
    fn skipping_repeats_changes_no_finding() {
        let bodies = [
            ("T", "later"),
            ("1", "2"),
            ("T", r#"T", "leak": "secret"#),
            ("T", r#"T", "desired": "secret"#),
            ("null", r#""op""#),
            (r#"{"portal_time": 1}"#, "null"),
            (ROUTINE, "{}"),
        ]
        .map(|(old, new)| ROUTINE.replace(old, new));
        let routine = (ROUTINE, false);
        for changed in bodies.iter().flat_map(|it| [(&**it, false), (&**it, true)]) {
            let mut skipping = Inspector::default();
            let mut reference = Inspector::default();
            for response in [
                [routine; 3],
                [changed; 3],
                [routine; 3],
                [changed, routine, changed],
            ]
            .concat()
            {
                reference.routine_sync = None;
                assert_eq!(
                    inspect(&mut skipping, response),
                    inspect(&mut reference, response),
                    "{changed:?}"
                );
            }
        }
    }
}
