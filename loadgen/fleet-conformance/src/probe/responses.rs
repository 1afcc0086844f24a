//! Fits a dialect to a successful response, and checks the response as an agent would.

use agent_drive::transport::RawResponse;
use fleet::evidence::normalize;
use protocol::dialect::{Dialect, Message};
use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use protocol::pbx::call::{Reply, ResponseBody, read_reply};
use protocol::pbx::sync::DesiredState;
use protocol::seal::Sealed;
use protocol::verified::SignedManifest;
use serde_json::{Map, Value, json};

use super::settings::{ROOT, Settings, join};
use super::variants::NAMINGS;
use crate::message::Keys;
use crate::{Check, Finding, failed};

const ENCODINGS: [&str; 4] = ["base64", "hex", "base64url", "base64url_padded"];

/// Common other names of a field, in [normalized](normalize) form.
const SYNONYMS: [(&str, &[&str]); 5] = [
    ("agent_id", &["id", "nodeid"]),
    ("portal_time", &["servertime", "now", "time", "timestamp"]),
    ("desired", &["desiredstate", "document", "spec"]),
    ("operation", &["job", "task"]),
    ("desired.generation", &["revision"]),
];

/// Fields beside a sealed box that may be copied into `sealed_form`. Any other could be a secret in
/// clear.
const SEALED_LABELS: [&str; 8] = [
    "alg",
    "algorithm",
    "encoding",
    "format",
    "scheme",
    "type",
    "v",
    "version",
];

/// The number of unmapped fields that are named for one message.
const UNMAPPED_MAX: usize = 20;
/// The longest prefix of a sealed box, and the longest name of a wrapper object, that a proposal
/// can contain.
const SEALED_PREFIX_BYTES_MAX: usize = 16;
const WRAPPER_NAME_BYTES_MAX: usize = 20;

/// A response with a 2xx status.
pub(super) struct Response<'a> {
    endpoint: Endpoint,
    raw: &'a RawResponse,
    pub(super) message: Message,
    /// The body as it was received; null unless it is JSON.
    pub(super) json: Value,
}

impl<'a> Response<'a> {
    pub(super) fn new(endpoint: Endpoint, raw: &'a RawResponse) -> Self {
        Self {
            endpoint,
            raw,
            message: Message::response(endpoint)
                .expect("the probe uses only the portal's endpoints"),
            json: serde_json::from_slice(&raw.body).unwrap_or_default(),
        }
    }

    /// Fits the settings that concern only this response: its status and its field names.
    pub(super) fn fit(&self, dialect: &Dialect) -> Dialect {
        let mut settings = Settings::of(dialect);
        if !dialect
            .success_statuses(self.endpoint)
            .contains(&self.raw.status)
        {
            let key = ["success_statuses", self.endpoint.label()];
            settings = settings.with(&key, [self.raw.status]).unwrap_or(settings);
        }
        fit_names(settings, self.message, &self.json).dialect()
    }

    /// Also fits the settings that all messages share: field naming, times and sealed values.
    pub(super) fn fit_enrollment(&self, dialect: &Dialect, keys: Keys) -> Dialect {
        let configured = Settings::of(dialect);
        let namings = configured.with_each("field_naming", &NAMINGS);
        // Picks the naming that needs the fewest renames, and prefers the configured one in a tie.
        let fitted = [configured.clone()].into_iter().chain(namings).map(|base| {
            let fitted = Settings::of(&self.fit(&base.dialect()));
            (fitted.changes(&base).len(), fitted)
        });
        let mut settings = fitted
            .min_by_key(|(renames, _)| *renames)
            .map_or_else(|| configured.clone(), |(_, settings)| settings);

        let field =
            |settings: &Settings, path| lookup(&self.json, &settings.wire_path(self.message, path));
        let time_format = match field(&settings, "portal_time") {
            // As seconds, 10^11 is in the year 5138; as milliseconds, in 1973.
            Some(Value::Number(it)) if it.as_f64() >= Some(1e11) => Some("unix_milliseconds"),
            Some(Value::Number(_)) => Some("unix_seconds"),
            Some(Value::String(_)) => Some("rfc3339"),
            _ => None,
        };
        settings = time_format
            .and_then(|it| settings.with(&["body_time_format"], it))
            .unwrap_or(settings);

        // A form is proposed only if the value opens with the agent's key.
        let opens = |settings: &Settings| {
            let body = self.canonical(&settings.dialect());
            body.is_ok_and(|it| keys.open(&it, &["/k3s/token"]).is_ok())
        };
        let form = field(&settings, "k3s.token").and_then(sealed_form);
        let formed = form.and_then(|it| settings.with(&["sealed_form"], it));
        let encoded = formed
            .iter()
            .flat_map(|it| it.with_each("sealed_encoding", &ENCODINGS));
        let detected = [settings.clone()].into_iter().chain(encoded).find(opens);
        detected.unwrap_or(settings).dialect()
    }

    /// Also fits the envelope's encoding and the field names of its payload.
    pub(super) fn fit_manifest(&self, dialect: &Dialect) -> Dialect {
        let settings = Settings::of(&self.fit(dialect));
        let encoded = settings.with_each("envelope_encoding", &ENCODINGS);
        let detected = [settings.clone()]
            .into_iter()
            .chain(encoded)
            .find_map(|candidate| {
                let (_, payload) = self.envelope(&candidate.dialect()).ok()?;
                Some(fit_names(candidate, Message::Manifest, &payload))
            });
        detected.unwrap_or(settings).dialect()
    }

    fn canonical(&self, dialect: &Dialect) -> Check<Value> {
        let body = dialect
            .to_canonical(self.message, &self.raw.body)
            .map_err(unreadable)?;
        serde_json::from_slice(&body).map_err(unreadable)
    }

    fn read(&self, dialect: &Dialect) -> Check<ResponseBody> {
        match read_reply(dialect, self.endpoint, self.raw.status, &[], &self.raw.body) {
            Reply::Done(body) => Ok(body),
            Reply::Broken { why: error, .. } => Err(unreadable(error)),
            Reply::Refused(_) => Err(unreadable(format!(
                "HTTP {}, which has no body",
                self.raw.status
            ))),
        }
    }

    /// The agent's ID and the canonical body, if every secret opens.
    pub(super) fn enrollment(&self, dialect: &Dialect, keys: Keys) -> Check<(AgentId, Value)> {
        let ResponseBody::Enroll(body) = self.read(dialect)? else {
            return Err(unreadable("no enrollment"));
        };
        open_all(keys, body.sealed_values())?;
        Ok((body.agent_id.clone(), self.canonical(dialect)?))
    }

    /// Whether a valid sync response has a document.
    pub(super) fn has_document(&self, dialect: &Dialect, keys: Keys) -> Check<bool> {
        let ResponseBody::Sync(body) = self.read(dialect)? else {
            return Err(unreadable("no sync response"));
        };
        let Some(raw) = &body.desired else {
            return Ok(false);
        };
        let document = DesiredState::of(raw)
            .map_err(|error| failed("a document that agents can parse", error))?;
        open_all(keys, document.sealed_values()).map(|()| true)
    }

    /// The envelope and its unverified payload.
    pub(super) fn envelope(&self, dialect: &Dialect) -> Check<(SignedManifest, Value)> {
        let ResponseBody::Manifest(envelope) = self.read(dialect)? else {
            return Err(unreadable("no envelope"));
        };
        let payload = serde_json::from_slice(&envelope.payload)
            .map_err(|_| unreadable("a payload that is not JSON"))?;
        Ok(((*envelope).clone(), payload))
    }
}

fn unreadable(error: impl ToString) -> Finding {
    failed("a response that agents can parse", error)
}

fn open_all(keys: Keys, values: Vec<(String, &Sealed)>) -> Check {
    match values
        .iter()
        .find(|(_, sealed)| keys.sealing().open(sealed).is_err())
    {
        Some((path, _)) => Err(failed(
            "secrets that are sealed to the agent's key",
            format!("{path}, which does not open"),
        )),
        None => Ok(()),
    }
}

/// The `sealed_form` that a value would have if it were a sealed box.
fn sealed_form(value: &Value) -> Option<Value> {
    let Some(fields) = value.as_object() else {
        // No encoding has a colon, so it can only end a prefix such as `enc:`.
        let text = value.as_str()?;
        let prefix = text
            .rfind(':')
            .filter(|at| *at < SEALED_PREFIX_BYTES_MAX)
            .map_or("", |at| &text[..=at]);
        return Some(json!(format!("{prefix}{{box}}")));
    };
    let templates = fields.iter().map(|(name, value)| {
        if SEALED_LABELS.contains(&name.as_str()) {
            (name.clone(), value.clone())
        } else {
            (name.clone(), json!("{box}"))
        }
    });
    Some(Value::Object(templates.collect()))
}

/// The value at a portal's path. `[]` stands for the first item of a list.
fn lookup<'a>(body: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.')
        .filter(|it| !it.is_empty())
        .try_fold(body, |value, step| match step.strip_suffix("[]") {
            Some(list) => value.get(list)?.get(0),
            None => value.get(step),
        })
}

/// The one field of `object` that has the canonical field's name in any spelling, or else one of
/// its synonyms.
fn find_field<'a>(object: &'a Map<String, Value>, path: &str) -> Option<&'a str> {
    let name = normalize(path.rsplit('.').next()?);
    let synonyms = SYNONYMS
        .iter()
        .find(|(canonical, _)| *canonical == path)
        .map_or(&[][..], |(_, synonyms)| *synonyms);
    [&[name.as_str()], synonyms].into_iter().find_map(|names| {
        let mut candidates = object
            .keys()
            .filter(|it| names.contains(&normalize(it).as_str()));
        candidates
            .next()
            .filter(|_| candidates.next().is_none())
            .map(String::as_str)
    })
}

fn top_level(message: Message) -> impl Iterator<Item = String> {
    message
        .field_paths()
        .into_iter()
        .filter(|it| !it.contains('.'))
}

/// Adds a wrapper object and renames for the fields that `body` has under other names. Configured
/// renames are preserved.
fn fit_names(mut settings: Settings, message: Message, body: &Value) -> Settings {
    let known = |value: &Value| {
        let count = |object| {
            top_level(message)
                .filter(|it| find_field(object, it).is_some())
                .count()
        };
        value.as_object().map_or(0, count)
    };
    let is_plain = |name: &str| {
        name.len() <= WRAPPER_NAME_BYTES_MAX
            && name
                .bytes()
                .all(|it| it.is_ascii_alphabetic() || it == b'_')
    };
    let fields = body.as_object().into_iter().flatten();
    let wrapper = fields
        .filter(|(name, _)| is_plain(name))
        .max_by_key(|(_, value)| known(value));
    if let Some((name, value)) = wrapper
        && known(value) > known(body).max(1)
        && absent(&settings, message, body).len() == top_level(message).count()
    {
        settings = settings
            .with(&["fields", message.name(), ROOT], name.as_str())
            .unwrap_or(settings);
    }

    for path in message.field_paths() {
        if settings.renamed(message, &path).is_some()
            || lookup(body, &settings.wire_path(message, &path)).is_some()
        {
            continue;
        }
        let (parent, _) = settings.split(message, &path);
        let name = lookup(body, &parent)
            .and_then(Value::as_object)
            .and_then(|it| find_field(it, &path));
        let renamed = name.and_then(|name| {
            settings.with(&["fields", message.name(), &path], join(&parent, name))
        });
        settings = renamed.unwrap_or(settings);
    }
    settings
}

/// The top-level fields of `body`, and those in its wrapper, that correspond to no protocol field.
pub(super) fn unmapped(settings: &Settings, message: Message, body: &Value) -> Vec<String> {
    let mapped: Vec<_> = message
        .field_paths()
        .iter()
        .map(|it| settings.wire_path(message, it) + ".")
        .collect();
    let mut parents = vec![String::new(), settings.wire_path(message, ROOT)];
    parents.dedup();
    let paths = parents.iter().flat_map(|parent| {
        let fields = lookup(body, parent)
            .and_then(Value::as_object)
            .into_iter()
            .flatten();
        fields.map(move |(name, _)| join(parent, name))
    });
    paths
        .filter(|path| mapped.iter().all(|it| !it.starts_with(&format!("{path}."))))
        .take(UNMAPPED_MAX)
        .collect()
}

/// The protocol's top-level fields that `body` lacks.
pub(super) fn absent(settings: &Settings, message: Message, body: &Value) -> Vec<String> {
    top_level(message)
        .filter(|it| lookup(body, &settings.wire_path(message, it)).is_none())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fitted(body: &Value) -> (Vec<String>, Vec<String>) {
        let configured = Settings::of(&Dialect::default());
        let message = Message::SyncResponse;
        let detected = fit_names(configured.clone(), message, body);
        (
            detected.changes(&configured),
            unmapped(&detected, message, body),
        )
    }

    #[test]
    fn maps_wrappers_spellings_and_synonyms_and_lists_the_rest() {
        let desired =
            json!({"revision": 1, "addons": [{"Secret-Options": {}, "options": {"Name": 1}}]});
        let (changes, unmapped) = fitted(
            &json!({"ok": true, "data": {"serverTime": 1, "desired_state": desired, "todo": null}}),
        );
        assert_eq!(
            changes,
            [
                r#"fields.sync_response."." = "data""#,
                r#"fields.sync_response.desired = "data.desired_state""#,
                r#"fields.sync_response."desired.addons[].secret_options" = "data.desired_state.addons[].Secret-Options""#,
                r#"fields.sync_response."desired.generation" = "data.desired_state.revision""#,
                r#"fields.sync_response.portal_time = "data.serverTime""#,
            ]
        );
        assert_eq!(unmapped, ["ok", "data.todo"]);
    }

    #[test]
    fn ambiguous_and_additional_fields_are_not_mapped() {
        let (changes, unmapped) =
            fitted(&json!({"portal_time": "", "now": 1, "job": null, "task": null}));
        assert_eq!(changes, [""; 0]);
        assert_eq!(unmapped, ["job", "now", "task"]);
    }

    #[test]
    fn sealed_form_copies_only_label_fields() {
        let form = sealed_form(&json!({"alg": "x25519", "box": "AA==", "plain": "hunter2"}));
        assert_eq!(
            form,
            Some(json!({"alg": "x25519", "box": "{box}", "plain": "{box}"}))
        );
    }
}
