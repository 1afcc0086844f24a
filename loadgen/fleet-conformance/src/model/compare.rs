//! Compares the content of the portal's responses with the model's, and allows what the protocol
//! leaves open.
//!
//! Descriptions quote no string from a response, because any string may be a secret.

use std::collections::BTreeSet;

use fleet::content::{
    TEXT_FIELDS, added_parameter, difference, differences, leftover, report_difference,
};
use protocol::json::RawJson;
use protocol::pbx::operation::OperationOffer;
use protocol::pbx::sync::{DesiredState, DocumentError};
use serde_json::{Value, json};

use super::alteration::Tolerance;
use super::oracle::Expected;
use super::topic::Topic;
use super::values::{SECRET_PREFIX, tags};
use crate::message::{Keys, Response};

/// With more changed fields, a message is probably another one, which is a single difference.
const FIELDS_MAX: usize = 4;

/// What a difference means for the rest of its sequence.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Effect {
    /// The portal and the model still have the same state.
    None,
    /// A replica may still catch up.
    Late,
    Diverged,
}

#[derive(Debug, Clone)]
pub(super) struct Difference {
    pub(super) topic: Topic,
    pub(super) effect: Effect,
    pub(super) expected: String,
    pub(super) received: String,
    /// The same for the differences of a topic that are reported as one.
    pub(super) kind: String,
    /// An outage could cause it too, so it counts only if it repeats.
    pub(super) is_server_error: bool,
}

impl Difference {
    pub(super) fn key(&self) -> (Topic, String) {
        (self.topic, self.kind.clone())
    }

    pub(super) fn of_kind(self, kind: impl ToString) -> Self {
        Self {
            kind: kind.to_string(),
            ..self
        }
    }
}

/// A description without the numbers and names that vary between occurrences of one difference.
pub(super) fn generalized(description: &str) -> String {
    let words = description
        .split(' ')
        .filter(|it| !it.starts_with('(') && !matches!(*it, "true" | "false"));
    let words = words.map(|word| match word.split('.').collect::<Vec<_>>()[..] {
        ["addons", _, field, ..] => format!("addons.{field}"),
        ["addons", _] => "addons".to_owned(),
        _ => word.replace(|it: char| it.is_ascii_digit() || it == '-', ""),
    });
    words.collect::<Vec<_>>().join(" ")
}

impl Topic {
    pub(super) fn differs(
        self,
        effect: Effect,
        expected: impl ToString,
        received: impl ToString,
    ) -> Difference {
        Difference {
            topic: self,
            effect,
            expected: expected.to_string(),
            received: received.to_string(),
            kind: generalized(&received.to_string()),
            is_server_error: false,
        }
    }

    /// A difference for each changed field of a message.
    pub(super) fn differs_in(
        self,
        effect: Effect,
        expected: &str,
        mut changes: Vec<String>,
    ) -> Vec<Difference> {
        let mut seen = BTreeSet::new();
        changes.retain(|it| seen.insert(generalized(it)));
        if changes.len() > FIELDS_MAX {
            let received = format!("{} fields differ: {}", changes.len(), changes.join("; "));
            return vec![
                self.differs(effect, expected, received)
                    .of_kind("many fields"),
            ];
        }
        changes
            .iter()
            .map(|it| self.differs(effect, expected, it))
            .collect()
    }
}

/// Whether the protocol allows the portal's status and error code.
pub(super) fn is_allowed(expected: &Expected, response: &Response, tolerance: Tolerance) -> bool {
    let status = response.raw.status;
    let code = response.code.as_str();
    match (expected.status, tolerance) {
        (200, _) => response.accepted().is_ok(),
        (_, Tolerance::AnyRejection) => (400..500).contains(&status),
        (_, Tolerance::Codes(codes)) if codes.contains(&code) => status == expected.status,
        _ => status == expected.status && expected.json["code"] == code,
    }
}

/// The path of the first string that `is_wrong` selects.
fn find_string(path: &str, value: &Value, is_wrong: &dyn Fn(&str) -> bool) -> Option<String> {
    match value {
        Value::String(text) => is_wrong(text).then(|| path.trim_start_matches('.').to_owned()),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .find_map(|(index, item)| find_string(&format!("{path}[{index}]"), item, is_wrong)),
        Value::Object(fields) => fields
            .iter()
            .find_map(|(name, value)| find_string(&format!("{path}.{name}"), value, is_wrong)),
        _ => None,
    }
}

pub(super) fn secret_in_clear(response: &Value) -> Option<Difference> {
    let path = find_string("", response, &|text| text.contains(SECRET_PREFIX))?;
    Some(unsealed(format!("{path} has a secret in clear text")))
}

fn unsealed(received: impl ToString) -> Difference {
    Topic::Sealed.differs(Effect::None, "every secret in a sealed box", received)
}

/// A generated value in `actual` that is not among those of `own`.
pub(super) fn stray_value(own: &Value, actual: &Value) -> Option<String> {
    let own = own.to_string();
    let path = find_string("", actual, &|text| tags(text).any(|tag| !own.contains(tag)))?;
    Some(format!(
        "{path} has a value that was removed, or set for something else"
    ))
}

/// Opens the secrets of `message`, and returns the first defined one that is sealed to another key.
pub(super) fn open(keys: Keys, message: &mut Value) -> Option<Difference> {
    let is_defined = |path: &str| {
        let last = path.rsplit('.').next().unwrap_or_default();
        [
            "hcloud_token",
            "access_key",
            "secret_key",
            "token",
            "agent_token",
        ]
        .contains(&last)
            || path.contains(".secret_options.")
    };
    let secrets = keys.unseal(message);
    let (path, _) = secrets
        .iter()
        .find(|(path, text)| text.is_none() && is_defined(path))?;
    let received = format!("{path} is sealed to another key");
    Some(
        Topic::Sealed
            .differs(
                Effect::None,
                "secrets sealed to the key of the request's sender",
                received,
            )
            .of_kind("another key"),
    )
}

/// Like [`differences`], which would take any sealed box for the expected text.
fn plain_differences(expected: &Value, actual: &Value) -> Vec<String> {
    let renamed = actual.to_string().replace("{\"sealed\":", "{\"box\":");
    differences(
        expected,
        &serde_json::from_str(&renamed).unwrap_or_default(),
    )
}

/// Compares a received document with `expected`, which has plain secrets. `earlier` is the
/// cluster's document before that one.
pub(super) fn document(
    keys: Keys,
    earlier: Option<&Value>,
    expected: Option<&Value>,
    received: &Value,
) -> Vec<Difference> {
    let differs = |changes| {
        Topic::Documents.differs_in(
            Effect::None,
            "the document that was set for the cluster",
            changes,
        )
    };
    match DesiredState::read(&RawJson::of(received)) {
        Ok(_) => {}
        Err(error @ DocumentError::UnsealedSecret { .. }) => return vec![unsealed(error)],
        Err(error) => return differs(vec![error.to_string()]),
    }
    let mut actual = received.clone();
    if let Some(difference) = open(keys, &mut actual) {
        return vec![difference];
    }
    let expected = expected.unwrap_or(&Value::Null);
    let mut changes = plain_differences(expected, &actual);
    changes.extend(earlier.and_then(|it| leftover(it, expected, &actual)));
    // A portal may keep the options of an add-on that is off.
    if let Some(addons) = actual["addons"].as_array_mut() {
        for addon in addons.iter_mut().filter(|addon| addon["enabled"] == false) {
            *addon = Value::Null;
        }
    }
    differs(or_stray_value(changes, expected, &actual))
}

fn or_stray_value(mut changes: Vec<String>, expected: &Value, actual: &Value) -> Vec<String> {
    if changes.is_empty() {
        changes.extend(stray_value(expected, actual));
    }
    changes
}

/// Compares the fields of a report that the adapter shows.
pub(super) fn stored_report(expected: &Value, stored: &Value) -> Vec<String> {
    let mut shown = stored.as_object().cloned().unwrap_or_default();
    shown.retain(|name, _| expected.get(name).is_some());
    let changes = report_difference(expected, stored).map_or_else(Vec::new, |first| {
        // `arch` keeps a field that is never compared from counting as a missing report.
        let alone = |(name, value): (&String, &Value)| {
            report_difference(expected, &json!({"arch": expected["arch"], name: value}))
        };
        std::iter::once(first)
            .chain(shown.iter().filter_map(alone))
            .collect()
    });
    or_stray_value(changes, expected, &shown.into())
}

/// Compares two offers of the same operation, both with sealed secrets.
pub(super) fn offer(keys: Keys, expected: &Value, received: &Value) -> Vec<Difference> {
    let mut expected = expected.clone();
    let mut actual = received.clone();
    keys.unseal(&mut expected);
    expected["id"] = Value::Null;
    let mut found: Vec<_> = open(keys, &mut actual).into_iter().collect();
    let given = &expected["consent"];
    let consent = &actual["consent"];
    if !consent.is_null() {
        let changed = match given {
            Value::Null => Some("a consent, although none was given for it".to_owned()),
            _ => difference(&json!({"consent": given}), &json!({"consent": consent})),
        };
        let own = "the consent that the operation was queued with, or none";
        found.extend(changed.map(|it| Topic::Consent.differs(Effect::None, own, it)));
    }
    if found.is_empty() && secret_in_clear(received).is_none() {
        let unreadable = || {
            let offer: OperationOffer =
                protocol::json::parse(received.to_string().as_bytes()).ok()?;
            let error = offer.ignored_params().err()?;
            protocol::pbx::operation::Kind::of(&offer.kind).map(|_| error.to_string())
        };
        let mut changes = plain_differences(&expected, &actual);
        changes.extend(added_parameter(&expected, &actual));
        let mut changes = or_stray_value(changes, &expected, &actual);
        if changes.is_empty() {
            changes.extend(unreadable());
        }
        found.extend(Topic::Operations.differs_in(
            Effect::None,
            "the operation as it was queued",
            changes,
        ));
    }
    found
}

/// Compares the adapter's view of an operation with the model's. It may omit `result`, `events`,
/// and an event's text.
pub(super) fn stored_operation(expected: &Value, stored: &Value) -> Vec<String> {
    let state = expected["state"].as_str().unwrap_or_default();
    // The protocol does not say when an unfinished operation changes its state.
    let allowed: &[&str] = match state {
        "queued" => &["queued", "handed_out"],
        "handed_out" => &["queued", "handed_out", "running"],
        "running" => &["handed_out", "running"],
        _ => &[state],
    };
    if !allowed.iter().any(|it| stored["state"] == *it) {
        return vec![format!("state is not {state}")];
    }

    let mut wanted = json!({"kind": expected["kind"]});
    let mut shown =
        json!({"kind": stored["kind"], "result": stored["result"], "events": stored["events"]});
    if let Some(result) = stored.get("result") {
        if expected["result"].is_null() && !result.is_null() && *result != json!({}) {
            return vec!["result is set, although none was sent".to_owned()];
        }
        wanted["result"] = expected["result"].clone();
    }

    if let Some(events) = shown["events"].as_array_mut() {
        events.sort_by_key(|it| it["sequence"].as_u64());
        let sent = expected["events"]
            .as_array()
            .into_iter()
            .flatten()
            .enumerate();
        let shown_fields = |(index, event): (usize, &Value)| {
            let texts = TEXT_FIELDS
                .into_iter()
                .filter(|name| events.get(index).is_some_and(|it| it.get(name).is_some()));
            let names = ["sequence", "step", "state"].into_iter().chain(texts);
            Value::Object(
                names
                    .map(|name| (name.to_owned(), event[name].clone()))
                    .collect(),
            )
        };
        wanted["events"] = sent.map(shown_fields).collect();
    }

    or_stray_value(differences(&wanted, &shown), expected, &shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_operation_may_omit_fields_but_not_change_them() {
        let event = json!({"sequence": 1, "step": null, "state": "failed", "message": "a & b"});
        let expected =
            json!({"kind": "s3.verify", "state": "failed", "result": null, "events": [event]});
        for (field, value, cause) in [
            ("extra", json!(1), None),
            ("events", json!([{"sequence": 1, "state": "failed"}]), None),
            (
                "events",
                json!([event, event]),
                Some("events has 2 items instead of 1"),
            ),
            (
                "events",
                json!([{"sequence": 1, "state": "failed", "message": "a &amp; b"}]),
                Some("events[0].message has another value"),
            ),
            ("state", json!("running"), Some("state is not failed")),
            (
                "result",
                json!({"a": 1}),
                Some("result is set, although none was sent"),
            ),
        ] {
            let mut stored = json!({"kind": "s3.verify", "state": "failed"});
            stored[field] = value;
            assert_eq!(
                stored_operation(&expected, &stored)
                    .first()
                    .map(String::as_str),
                cause,
                "{stored}"
            );
        }
    }

    #[test]
    fn offer_may_gain_fields_but_no_consent() {
        let queued = json!({"id": "op_1", "kind": "diag.collect", "target": "n1", "params": {}, "consent": null});
        let topics = |field: &str, value| {
            let mut received = queued.clone();
            received[field] = value;
            offer(Keys([1; 32]), &queued, &received)
                .iter()
                .map(|it| it.topic)
                .collect::<Vec<_>>()
        };
        assert_eq!(topics("priority", json!(3)), []);
        assert_eq!(topics("id", json!("17")), []);
        assert_eq!(topics("target", json!("n2")), [Topic::Operations]);
        let consent = json!({"by": "ann", "at": "2026-11-30T01:02:03Z", "text": "Yes."});
        assert_eq!(topics("consent", consent), [Topic::Consent]);
    }
}
