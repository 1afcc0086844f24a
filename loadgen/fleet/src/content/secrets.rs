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

/// The paths and plain texts of a message's secrets. The text is `None` if decryption failed.
pub type Secrets = Vec<(String, Option<String>)>;

/// The decrypted new content of a response.
#[derive(Default)]
pub(crate) struct DecryptedContent {
    pub(super) enrollment: Option<Secrets>,
    pub(super) document: Option<DecryptedDocument>,
    pub(super) operation: Option<DecryptedOffer>,
}

pub(super) struct DecryptedDocument {
    pub(super) raw: RawJson,
    pub(super) generation: Generation,
    /// The fields that the protocol defines, with secrets as plain text.
    pub(super) content: Value,
    pub(super) secrets: Secrets,
    /// The secrets in fields that the protocol does not define.
    pub(super) extra_secrets: Secrets,
}

pub(super) struct DecryptedOffer {
    pub(super) id: OperationId,
    /// Its kind, target, consent and parameters, with secrets as plain text.
    pub(super) content: Value,
    pub(super) secrets: Secrets,
}

impl NewContent {
    /// Decrypts these parts of `body`. It is separate from the check so that it can run outside the
    /// collector's lock.
    pub(crate) fn open(self, body: &ResponseBody, opener: Opener<'_>) -> DecryptedContent {
        match body {
            ResponseBody::Enroll(response) => {
                let values = response.sealed_values().into_iter();
                let (paths, sealed): (Vec<_>, Vec<_>) =
                    values.map(|(path, sealed)| (path, sealed.clone())).unzip();
                DecryptedContent {
                    enrollment: Some(paths.into_iter().zip(texts(&sealed, opener)).collect()),
                    ..DecryptedContent::default()
                }
            }
            ResponseBody::Sync(sync) => DecryptedContent {
                enrollment: None,
                document: sync
                    .desired
                    .as_ref()
                    .filter(|_| self.document)
                    .and_then(|raw| document(raw, opener)),
                operation: sync
                    .operation
                    .as_ref()
                    .filter(|_| self.operation)
                    .map(|offer| operation(offer, opener)),
            },
            _ => DecryptedContent::default(),
        }
    }
}

impl DecryptedContent {
    pub(crate) fn has_document(&self) -> bool {
        self.document.is_some()
    }

    /// The first field of the document that is sealed to another key.
    pub(crate) fn unopenable(&self) -> Option<&str> {
        let mut secrets = self.document.iter().flat_map(|it| &it.secrets);
        let (field, _) = secrets.find(|(_, text)| text.is_none())?;
        Some(field)
    }
}

/// Returns `None` for a document that agents cannot parse, which is reported as a separate protocol
/// violation.
fn document(raw: &RawJson, opener: Opener<'_>) -> Option<DecryptedDocument> {
    let desired = DesiredState::read(raw).ok()?;
    let mut content = json!(desired);
    let secrets = unseal(&mut content, opener);
    let mut extra_secrets = Secrets::new();
    if raw.get().matches("\"sealed\"").count() > secrets.len() {
        extra_secrets = unseal(&mut serde_json::from_str(raw.get()).ok()?, opener);
        extra_secrets.retain(|it| !secrets.contains(it));
    }
    Some(DecryptedDocument {
        secrets,
        extra_secrets,
        raw: raw.clone(),
        generation: desired.generation,
        content,
    })
}

fn operation(offer: &OperationOffer, opener: Opener<'_>) -> DecryptedOffer {
    let params: Value = serde_json::from_str(offer.params.get()).unwrap_or_default();
    let mut content = json!({
        "kind": offer.kind, "target": offer.target, "params": params, "consent": offer.consent,
    });
    DecryptedOffer {
        secrets: unseal(&mut content, opener),
        id: offer.id.clone(),
        content,
    }
}

/// Replaces each sealed value with its plain text. A value that cannot be decrypted stays sealed.
pub fn unseal(message: &mut Value, opener: Opener<'_>) -> Secrets {
    let mut boxes = Vec::new();
    find_sealed(message, "", &mut boxes);
    let sealed: Vec<Sealed> = boxes.iter().map(|(_, sealed, _)| sealed.clone()).collect();
    let decrypted = boxes.into_iter().zip(texts(&sealed, opener));
    decrypted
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
    boxes: &mut Vec<(String, Sealed, &'a mut Value)>,
) {
    if value.get("sealed").is_some()
        && let Ok(sealed) = Sealed::deserialize(&*value)
    {
        return boxes.push((path.to_owned(), sealed, value));
    }
    match value {
        // An add-on's options are user data, even if they resemble a sealed box.
        Value::Object(fields) => {
            for (name, value) in fields {
                if name != "options" && (value.is_object() || value.is_array()) {
                    find_sealed(value, &field_path(path, name), boxes);
                }
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                // A portal may reorder add-ons, so only the name identifies one.
                let path = match item["name"].as_str() {
                    Some(name) if path.ends_with("addons") => field_path(path, name),
                    _ => format!("{path}[{index}]"),
                };
                find_sealed(item, &path, boxes);
            }
        }
        _ => {}
    }
}

fn texts(sealed: &[Sealed], opener: Opener<'_>) -> impl Iterator<Item = Option<String>> + use<> {
    let text = |secret: Arc<Secret>| String::from_utf8_lossy(secret.expose()).into_owned();
    opener(sealed).into_iter().map(move |it| it.map(text))
}

/// The first secret that was generated for a cluster other than `own`, with that cluster.
pub fn foreign_canary(secrets: &Secrets, own: &ClusterId) -> Option<(String, ClusterId)> {
    secrets.iter().find_map(|(field, text)| {
        let owner = canary_owner(text.as_deref()?).filter(|owner| owner != own)?;
        Some((field.clone(), owner))
    })
}
