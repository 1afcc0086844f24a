//! Finds the values of a message that may be shown: those in fields that the protocol defines as
//! public.
//!
//! A portal can put a secret into any other field, so all other values are hidden unless one of the
//! user's checks reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use agent_drive::secrets::is_sensitive_name;
use protocol::dialect::{Dialect, Message};
use protocol::time::Timestamp;
use serde_json::Value;

/// Plain fields that hold credentials or the user's own data.
const PRIVATE: [&str; 7] = [
    "token",
    "token_hash",
    "config",
    "options",
    "content",
    "template",
    "log_tail",
];

/// The ends of the names of fields whose values look like secrets, but are identifiers, hashes or
/// public keys.
const IDENTIFIERS: [&str; 8] = [
    "id",
    "_key",
    "sha256",
    "proof",
    "target",
    "node",
    "node_name",
    "folder",
];

/// The public fields of the check-in protocol, which has no table of fields.
const CHECK_IN: [&str; 6] = ["siteId", "hostname", "version", "code", "message", "status"];

/// The fields in which gateways and frameworks explain their own errors.
const GATEWAY_ERROR: [&str; 4] = ["message", "error", "error.message", "title"];

/// The wrappers in which the control adapter's bodies contain protocol fields.
const CONTROL_WRAPPERS: [&str; 2] = ["tokens[].", "last_report."];

/// The normalized names of the public fields in an unknown dialect.
const FOREIGN_PUBLIC: &str = "agentid agentversion arch code days detail error id ingressmode k3sversion keyid kind loc message msg name \
                              nodeid payloadtype reason release snapshotschedule start status target templateengine timezone title \
                              type version";

/// In an unknown dialect, everything below another field whose normalized name contains one of
/// these is a secret.
const FOREIGN_SECRET: &str = "config credential key options params password sealed secret token";

static PUBLIC_FIELDS: LazyLock<BTreeMap<Message, Vec<String>>> = LazyLock::new(|| {
    let public = |message: &Message| {
        let mut paths = message.unsealed_value_paths();
        paths.retain(|path| !PRIVATE.contains(&path.rsplit('.').next().unwrap_or(path)));
        (*message, paths)
    };
    Message::ALL.iter().map(public).collect()
});

/// The kind of a body.
#[derive(Clone, Copy)]
pub(super) enum Body {
    Of(Message),
    CheckIn,
    Control,
    /// Of a portal whose dialect is not known yet, so that a field's name is the only evidence.
    Foreign,
    Unknown,
}

/// The strings and numbers of one body. Numbers are in their JSON form.
#[derive(Default)]
pub struct Values {
    /// Public values that are not searched for words that look like keys.
    pub(super) identifiers: BTreeSet<String>,
    pub public: BTreeSet<String>,
    /// The strings in all other fields. Public text must not quote them.
    pub private: BTreeSet<String>,
    /// In an unknown dialect, those of `private` whose field suggests a secret.
    pub secret: BTreeSet<String>,
}

impl Values {
    /// Sorts the values of `wire`, which is in `dialect`.
    pub(super) fn of(
        body: Body,
        dialect: &Dialect,
        checked: &BTreeSet<String>,
        wire: &[u8],
    ) -> Self {
        let mut values = Self::default();
        let canonical = match body {
            Body::Of(Message::SyncResponse) => dialect
                .sync_response_to_canonical(wire)
                .map(|(body, _)| body),
            Body::Of(message) => dialect.to_canonical(message, wire),
            _ => Ok(wire.into()),
        };
        let parsed = serde_json::from_slice(canonical.as_deref().unwrap_or(wire));
        let mut json = parsed.unwrap_or_default();
        values.sort(body, checked, "", &mut json);
        // The dialect may spell the public values differently.
        if let Body::Of(message) = body
            && dialect.translates(message)
        {
            let translated = dialect.to_wire(message, json.to_string().into_bytes());
            values.add_translated(&serde_json::from_slice(&translated).unwrap_or_default());
        }
        values
    }

    /// Sorts the values of a body whose dialect is unknown.
    pub fn of_foreign(body: &Value) -> Self {
        let mut values = Self::default();
        values.sort(Body::Foreign, &BTreeSet::new(), "", &mut body.clone());
        values
    }

    /// Also replaces the private values with null.
    fn sort(&mut self, body: Body, checked: &BTreeSet<String>, path: &str, value: &mut Value) {
        let text = match value {
            Value::Object(fields) => {
                for (name, field) in fields.iter_mut() {
                    // Otherwise a field named `host.ingress_mode` would count as a known one.
                    let name = name.replace('.', " ");
                    let path = format!("{path}.{name}");
                    self.sort(body, checked, path.trim_start_matches('.'), field);
                }
                return;
            }
            Value::Array(items) => {
                for item in items.iter_mut() {
                    if item.is_object() {
                        self.sort(body, checked, &format!("{path}[]"), item);
                    } else {
                        self.sort(body, checked, path, item);
                    }
                }
                return;
            }
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            Value::Null | Value::Bool(_) => return,
        };
        let is_foreign = matches!(body, Body::Foreign);
        let is_harmless = is_foreign && (value.is_number() || text.parse::<Timestamp>().is_ok());
        if is_foreign && is_foreign_secret(path) {
            self.secret.extend(value.is_string().then(|| text.clone()));
            self.private.extend(value.is_string().then_some(text));
        } else if is_harmless || (!body.is_public(path) && is_checked(path, checked)) {
            self.public.insert(text);
        } else if !body.is_public(path) {
            self.private
                .extend(value.take().is_string().then_some(text));
        } else if IDENTIFIERS.iter().any(|it| path.ends_with(it)) {
            self.identifiers.insert(text);
        } else {
            self.public.insert(text);
        }
    }

    fn add_translated(&mut self, value: &Value) {
        match value {
            Value::Object(fields) => fields.values().for_each(|it| self.add_translated(it)),
            Value::Array(items) => items.iter().for_each(|it| self.add_translated(it)),
            Value::String(text) => drop(self.public.insert(text.clone())),
            Value::Number(number) => drop(self.public.insert(number.to_string())),
            Value::Null | Value::Bool(_) => {}
        }
    }
}

/// A name without its case and separators, so that it is the same in most dialects.
pub fn normalize(name: &str) -> String {
    name.to_lowercase()
        .replace(|it: char| !it.is_alphanumeric(), "")
}

fn is_foreign_public(name: &str) -> bool {
    let name = normalize(name);
    FOREIGN_PUBLIC.split(' ').any(|public| public == name)
}

fn is_foreign_secret(path: &str) -> bool {
    let others = path.split('.').filter(|name| !is_foreign_public(name));
    others
        .map(normalize)
        .any(|name| FOREIGN_SECRET.split(' ').any(|word| name.contains(word)))
}

/// Whether the checks name every part of the path, and none suggests a secret.
fn is_checked(path: &str, checked: &BTreeSet<String>) -> bool {
    path.split('.').all(|name| {
        let name = name.trim_end_matches("[]");
        let is_private = PRIVATE.contains(&name) || ["", "sealed", "params"].contains(&name);
        checked.contains(&normalize(name)) && !is_private && !is_sensitive_name(name)
    })
}

impl Body {
    fn is_public(self, path: &str) -> bool {
        match self {
            Self::Of(Message::Error) if GATEWAY_ERROR.contains(&path) => true,
            Self::Of(message) => PUBLIC_FIELDS[&message].iter().any(|it| it == path),
            Self::CheckIn => CHECK_IN.contains(&path.trim_start_matches("error.")),
            // The adapter's bodies are parts of the protocol's messages.
            Self::Control => {
                let inner = CONTROL_WRAPPERS.iter().find_map(|it| path.strip_prefix(it));
                let path = inner.unwrap_or(path);
                PUBLIC_FIELDS.values().flatten().any(|it| {
                    it.strip_suffix(path)
                        .is_some_and(|parent| parent.is_empty() || parent.ends_with('.'))
                })
            }
            Self::Foreign => path.rsplit('.').next().is_some_and(is_foreign_public),
            Self::Unknown => false,
        }
    }
}
