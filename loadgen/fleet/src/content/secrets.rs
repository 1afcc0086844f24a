//! Decrypts the new content of a response, with the keys of the agent that received it.

use std::sync::Arc;

use protocol::id::{ClusterId, Generation, OperationId};
use protocol::json::RawJson;
use protocol::pbx::call::ResponseBody;
use protocol::pbx::operation::OperationOffer;
use protocol::pbx::sync::DesiredState;
use protocol::seal::{Sealed, Secret};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::NewContent;
use super::compare::field_path;
use super::template::canary_owner;

/// Opens sealed values with an agent's keys. A value that is sealed to another key gives none.
pub(crate) type Opener<'a> = &'a mut dyn FnMut(&[Sealed]) -> Vec<Option<Arc<Secret>>>;

/// The paths and plain texts of a message's secrets; none for one that does not open.
pub(crate) type Secrets = Vec<(String, Option<String>)>;

/// The decrypted new content of a response.
#[derive(Default)]
pub(crate) struct Opened {
    pub(super) enrollment: Option<Secrets>,
    pub(super) document: Option<OpenedDocument>,
    pub(super) operation: Option<OpenedOffer>,
}

pub(super) struct OpenedDocument {
    pub(super) raw: RawJson,
    pub(super) generation: Generation,
    /// The fields that the protocol defines, with secrets as plain text.
    pub(super) content: Value,
    pub(super) secrets: Secrets,
}

pub(super) struct OpenedOffer {
    pub(super) id: OperationId,
    /// Its kind, target, consent and parameters, with secrets as plain text.
    pub(super) content: Value,
    pub(super) secrets: Secrets,
}

impl NewContent {
    /// Decrypts these parts of `body`. It is separate from the check so that it can run outside the collector's lock.
    pub(crate) fn open(self, body: &ResponseBody, opener: Opener<'_>) -> Opened {
        match body {
            ResponseBody::Enroll(answer) => {
                let values = answer.sealed_values().into_iter();
                let (paths, sealed): (Vec<_>, Vec<_>) =
                    values.map(|(path, sealed)| (path, sealed.clone())).unzip();
                Opened {
                    enrollment: Some(paths.into_iter().zip(texts(&sealed, opener)).collect()),
                    ..Opened::default()
                }
            }
            ResponseBody::Sync(sync) => Opened {
                enrollment: None,
                document: (sync.desired.as_ref().filter(|_| self.document))
                    .and_then(|raw| document(raw, opener)),
                operation: (sync.operation.as_ref().filter(|_| self.operation))
                    .map(|offer| operation(offer, opener)),
            },
            _ => Opened::default(),
        }
    }
}

impl Opened {
    /// The first field of the document that is sealed to another key.
    pub(crate) fn unopenable(&self) -> Option<&str> {
        let mut secrets = self.document.iter().flat_map(|it| &it.secrets);
        let (field, _) = secrets.find(|(_, text)| text.is_none())?;
        Some(field)
    }
}

/// None for a document that agents cannot read, which is a protocol violation of its own.
fn document(raw: &RawJson, opener: Opener<'_>) -> Option<OpenedDocument> {
    let desired = DesiredState::read(raw).ok()?;
    let mut content = json!(desired);
    Some(OpenedDocument {
        secrets: unseal(&mut content, opener),
        raw: raw.clone(),
        generation: desired.generation,
        content,
    })
}

fn operation(offer: &OperationOffer, opener: Opener<'_>) -> OpenedOffer {
    let params: Value = serde_json::from_str(offer.params.get()).unwrap_or_default();
    let mut content = json!({
        "kind": offer.kind, "target": offer.target, "params": params, "consent": offer.consent,
    });
    OpenedOffer {
        secrets: unseal(&mut content, opener),
        id: offer.id.clone(),
        content,
    }
}

/// Replaces each sealed value by its plain text. One that does not open stays sealed.
pub(crate) fn unseal(message: &mut Value, opener: Opener<'_>) -> Secrets {
    let mut found = Vec::new();
    find_sealed(message, "", &mut found);
    let sealed: Vec<Sealed> = found.iter().map(|(_, sealed, _)| sealed.clone()).collect();
    let opened = found.into_iter().zip(texts(&sealed, opener));
    opened
        .map(|((path, _, value), text)| {
            if let Some(text) = &text {
                *value = text.as_str().into();
            }
            (path, text)
        })
        .collect()
}

fn find_sealed<'a>(
    value: &'a mut Value,
    path: &str,
    found: &mut Vec<(String, Sealed, &'a mut Value)>,
) {
    if value.get("sealed").is_some()
        && let Ok(sealed) = Sealed::deserialize(&*value)
    {
        return found.push((path.to_owned(), sealed, value));
    }
    match value {
        // An add-on's options are the user's data, whatever they look like.
        Value::Object(fields) => {
            for (name, value) in fields {
                if name != "options" && (value.is_object() || value.is_array()) {
                    find_sealed(value, &field_path(path, name), found);
                }
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                find_sealed(item, &format!("{path}[{index}]"), found);
            }
        }
        _ => {}
    }
}

fn texts(sealed: &[Sealed], opener: Opener<'_>) -> impl Iterator<Item = Option<String>> + use<> {
    let text = |secret: Arc<Secret>| String::from_utf8_lossy(secret.expose()).into_owned();
    opener(sealed).into_iter().map(move |it| it.map(text))
}

/// The first secret that was generated for another cluster than `own`, with that cluster.
pub(crate) fn foreign_canary(secrets: &Secrets, own: &ClusterId) -> Option<(String, ClusterId)> {
    secrets.iter().find_map(|(field, text)| {
        let owner = canary_owner(text.as_deref()?).filter(|owner| owner != own)?;
        Some((field.clone(), owner))
    })
}
