//! Validates the parameters of a step's operation.

use std::collections::BTreeSet;

use protocol::pbx::operation::{Kind, OperationKind, OperationOffer, Params, ParamsError};
use serde_json::{Map, Value, json};

use protocol::id::{NodeName, OperationId};
use protocol::json::JsonError;
use protocol::seal::Sealed;

use crate::format::form::{Located, Reader};
use crate::format::validation::{Origin, PendingError, Suggestion, describe_invisible, sanitize};

/// Validates the parameters by parsing them as an agent would. Plaintext secrets are replaced with
/// a placeholder for the box that the portal will seal. Keys that the parser ignores are reported
/// as unknown.
pub(super) fn check_params(
    kind: &OperationKind,
    params: &Located<Map<String, Value>>,
    reader: &mut Reader,
) {
    let mut sealed = Value::Object(params.value.clone());
    for segments in kind.secrets() {
        let pointer: String = segments.iter().map(|name| format!("/{name}")).collect();
        let dotted = format!("{}.{}", params.path, segments.join("."));
        if let Some(value) = sealed.pointer_mut(&pointer)
            && value.is_string()
        {
            reader.secrets.extend(reader.spans.get(&dotted).cloned());
            *value = placeholder_box();
        }
    }

    // Each parse reports only one error. Substitute a valid value and parse again to find the next.
    let examples = example_params(kind);
    let mut reported = BTreeSet::new();
    let known = loop {
        match read_params(kind, &sealed) {
            Ok(known) => break known,
            // An error about the whole object may be caused by the substitutions.
            Err(ParamError { path, .. }) if path.is_empty() && !reported.is_empty() => return,
            Err(ParamError { path, message }) => {
                report_param(params, &path, message, None, reader);
                // Attribute a nested error to its top-level parameter.
                let name = path.split(['.', '[']).next().unwrap_or_default().to_owned();
                if !reported.insert(name.clone()) {
                    return;
                }
                let Some(object) = sealed.as_object_mut() else {
                    return;
                };
                match examples.get(&name) {
                    Some(example) => object.insert(name, example.clone()),
                    None => object.remove(&name),
                };
            }
        }
    };

    let unknown = params.value.keys().filter(|name| !reported.contains(*name));
    for name in unknown.filter(|name| !known.contains_key(*name)) {
        let message = format!("is not a parameter of `{kind}`, or has no effect with the others");
        let message = match describe_invisible(name) {
            Some(character) => {
                format!("{message}; its name contains the invisible character {character}")
            }
            None => message,
        };
        let suggestion = if known.is_empty() {
            Some(Suggestion::Write("`params = {}`: it has none".to_owned()))
        } else {
            reader.suggest(name, known.keys().map(String::as_str))
        };
        report_param(params, &sanitize(name), message, suggestion, reader);
    }
}

/// The first invalid field of an operation's parameters.
struct ParamError {
    /// Empty if the error is about the whole object.
    path: String,
    message: String,
}

/// Parses parameters as an agent would.
fn read_params(kind: &OperationKind, params: &Value) -> Result<Map<String, Value>, ParamError> {
    let raw = serde_json::value::to_raw_value(params).expect("a JSON value is serializable");
    let offer = OperationOffer {
        id: OperationId::new("check").expect("the literal is a valid ID"),
        kind: kind.clone(),
        target: NodeName::new("check").expect("the literal is a valid name"),
        params: raw.into(),
        consent: None,
    };
    match Params::of(&offer) {
        Ok(parsed) => {
            Ok(serde_json::from_str(parsed.to_raw().get())
                .expect("parameters serialize to an object"))
        }
        Err(ParamsError::UnsealedSecret { field }) => Err(ParamError {
            path: field,
            message: "is a secret: a string, or a box as {sealed = \"…\"}".to_owned(),
        }),
        Err(ParamsError::Shape {
            why: JsonError::Shape { path, why: reason },
        }) => {
            let message = format!("does not fit `{kind}`: {reason}");
            // The error path of a missing field does not include the field.
            let missing = reason.strip_prefix("missing field `");
            let path = match missing.and_then(|rest| rest.split('`').next()) {
                Some(field) if path.is_empty() => field.to_owned(),
                _ => path,
            };
            Err(ParamError { path, message })
        }
        Err(other) => Err(ParamError {
            path: String::new(),
            message: other.to_string(),
        }),
    }
}

/// Valid example values for the required parameters of `kind`.
fn example_params(kind: &OperationKind) -> Map<String, Value> {
    let Some(kind) = Kind::of(kind) else {
        return Map::new();
    };
    let params = match kind {
        Kind::SnapshotSave => json!({ "name": "a" }),
        Kind::ClusterRestore => json!({ "snapshot": "a", "source": "local" }),
        Kind::ClusterUpgrade => json!({ "release": "2026.1.1" }),
        Kind::AccessIssue => json!({
            "subject": "a",
            "role": "view",
            "recipient_key": "CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
            "lifetime_seconds": 60,
        }),
        Kind::S3Verify => json!({
            "endpoint": "https://s3.example",
            "region": "r",
            "bucket": "b",
            "folder": "f",
            "access_key": placeholder_box(),
            "secret_key": placeholder_box(),
        }),
        Kind::ServerRejoin => {
            json!({ "server_url": "https://a", "token": placeholder_box() })
        }
        Kind::NodeDrain | Kind::NodeForget => json!({ "node": "a" }),
        Kind::AccessRevoke => json!({ "subject": "a" }),
        Kind::AgentRotateKey | Kind::DiagCollect => {
            json!({})
        }
    };
    match params {
        Value::Object(params) => params,
        _ => Map::new(),
    }
}

/// A well-formed sealed box that no key opens.
fn placeholder_box() -> Value {
    let sealed: Sealed = Sealed::from_bytes(vec![0; 64]);
    serde_json::to_value(&sealed).expect("a sealed box is serializable")
}

/// Reports an error at a parameter, or at its nearest ancestor that is present in the file.
fn report_param(
    params: &Located<Map<String, Value>>,
    path: &str,
    message: String,
    suggestion: Option<Suggestion>,
    reader: &mut Reader,
) {
    let key = if path.is_empty() {
        params.path.clone()
    } else {
        format!("{}.{path}", params.path)
    };
    let mut ancestor = key.as_str();
    let origin = loop {
        if let Some(span) = reader.spans.get(ancestor) {
            break Origin::File(span.clone());
        }
        match ancestor.rsplit_once('.') {
            Some((outer, _)) if outer.len() >= params.path.len() => ancestor = outer,
            _ => break params.origin.clone(),
        }
    };
    reader.errors.push(PendingError {
        origin,
        key,
        message,
        suggestion,
    });
}
