//! Turns a portal's complaints about fields into the lines of a dialect file.
//!
//! A complaint counts only if it fits the request: an unknown field must have been sent, and a
//! missing one must not, although the object that lacks it must.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use fleet::evidence::normalize;
use protocol::dialect::{Dialect, Message};
use protocol::endpoint::Endpoint;
use serde_json::{Value, json};

use super::complaints::{self, Complaint, ITEM, Naming, Part, Problem};
use super::settings::{Settings, camel_case, dotted};

/// The value of a field whose meaning only the portal's developer knows.
const VALUE: &str = "\"VALUE\"  # replace it with a value of the type that the portal expects";

/// The normalized names of fields whose value a placeholder supplies.
const PLACEHOLDERS: [(&str, &str); 4] = [
    ("nodename", "{node_name}"),
    ("hostname", "{node_name}"),
    ("clusterid", "{cluster_id}"),
    ("agentid", "{agent_id}"),
];

/// What one rejection says about the fields of its request.
pub(super) struct Advice {
    endpoint: Endpoint,
    dialect: Dialect,
    /// The portal's paths of the fields that it requires, and how it named them.
    missing: Vec<(String, Naming)>,
    /// The names of required fields that could belong to any of the request's objects.
    unlocated: Vec<String>,
    /// The portal's paths of the fields that it rejects.
    unknown: Vec<String>,
    /// A path that was sent, and the portal's spelling of it.
    respelled: Vec<(String, String)>,
    /// An unknown name that the request has in several places, and those places.
    ambiguous: Vec<(String, Vec<String>)>,
    missing_parameters: Vec<String>,
    unknown_parameters: Vec<String>,
    /// Whether the first unknown field precedes every field that shows the naming. A portal that
    /// stops at its first error has then not accepted this naming yet.
    is_naming_unconfirmed: bool,
}

fn join(steps: &[String]) -> String {
    steps.join(".").replace(".[]", ITEM)
}

fn last_name(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or(path)
}

/// Whether a field is spelled differently in the other naming.
fn shows_naming(path: &str) -> bool {
    last_name(path).contains(|it: char| it == '_' || it.is_uppercase())
}

fn has_nested_fields(paths: &[String]) -> bool {
    paths.iter().any(|path| path.contains('.'))
}

/// The path of every field in a body.
fn field_paths(value: &Value, path: &[String], paths: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            for (name, inner) in fields {
                let path = [path, std::slice::from_ref(name)].concat();
                if !paths.contains(&join(&path)) {
                    paths.push(join(&path));
                }
                field_paths(inner, &path, paths);
            }
        }
        Value::Array(items) => {
            let path = [path, &[ITEM.to_owned()]].concat();
            items.iter().for_each(|it| field_paths(it, &path, paths));
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// `TenantID` becomes `tenant_id`, and `HTTPPort` becomes `http_port`.
fn snake_case(name: &str) -> String {
    let letters: Vec<char> = name.chars().collect();
    let mut snake = String::new();
    for (index, letter) in letters.iter().enumerate() {
        let starts_word = index > 0
            && letter.is_uppercase()
            && letters[index - 1] != '_'
            && (!letters[index - 1].is_uppercase()
                || letters.get(index + 1).is_some_and(|it| it.is_lowercase()));
        if starts_word {
            snake.push('_');
        }
        snake.extend(letter.to_lowercase());
    }
    snake
}

impl Advice {
    /// Reads the response to a request with the body `sent`. Only a 400 or a 422 is about fields.
    pub(super) fn new(
        endpoint: Endpoint,
        dialect: &Dialect,
        sent: &[u8],
        status: u16,
        response: &[u8],
    ) -> Self {
        let mut advice = Self {
            endpoint,
            dialect: dialect.clone(),
            missing: Vec::new(),
            unlocated: Vec::new(),
            unknown: Vec::new(),
            respelled: Vec::new(),
            ambiguous: Vec::new(),
            missing_parameters: Vec::new(),
            unknown_parameters: Vec::new(),
            is_naming_unconfirmed: false,
        };
        if !matches!(status, 400 | 422) {
            return advice;
        }

        let mut paths = Vec::new();
        field_paths(
            &serde_json::from_slice(sent).unwrap_or_default(),
            &[],
            &mut paths,
        );
        for complaint in complaints::read(response) {
            match (complaint.part, complaint.problem) {
                (Part::Query, _) => advice.add_parameter(&complaint),
                (Part::Body, _) if paths.is_empty() => {}
                (Part::Body, Problem::Missing) => advice.add_missing(&complaint, &paths),
                (Part::Body, Problem::Unknown) => advice.add_unknown(&complaint, &paths),
                (Part::Other, _) => {}
            }
        }
        let respelled = &advice.respelled;
        advice
            .unknown
            .retain(|path| respelled.iter().all(|it| it.0 != *path));

        let sent = String::from_utf8_lossy(sent);
        let offset = |path: &String| sent.find(&format!("\"{}\":", last_name(path)));
        let first_unknown = advice.unknown.iter().filter_map(offset).min();
        let first_named = paths
            .iter()
            .filter(|it| shows_naming(it))
            .filter_map(offset)
            .min();
        advice.is_naming_unconfirmed = first_unknown
            .zip(first_named)
            .is_some_and(|(unknown, named)| unknown <= named);
        advice
    }

    fn add_parameter(&mut self, complaint: &Complaint) {
        let name = join(&complaint.path);
        let was_sent = self
            .dialect
            .query_names(self.endpoint)
            .contains(&name.as_str());
        match (complaint.problem, was_sent) {
            // A longer path starts with a name of the portal's own.
            (Problem::Missing, false) if complaint.path.len() > 1 => {}
            (Problem::Missing, false) => self.missing_parameters.push(name),
            (Problem::Unknown, true) => self.unknown_parameters.push(name),
            (Problem::Missing, true) | (Problem::Unknown, false) => {}
        }
    }

    fn add_missing(&mut self, complaint: &Complaint, sent: &[String]) {
        let path = match complaint.naming {
            Naming::GoStruct => self.json_path_of_go_field(&complaint.path),
            Naming::Path | Naming::Keys | Naming::Name => join(&complaint.path),
        };
        // A validator reports a missing object, and not its fields. So a parent that was not sent
        // is a name of the portal's own, such as that of a view's parameter.
        if let Some((parent, _)) = path.rsplit_once('.')
            && sent.iter().all(|it| normalize(it) != normalize(parent))
        {
            return;
        }
        if sent.contains(&path) || self.missing.iter().any(|it| it.0 == path) {
            return;
        }
        match sent.iter().find(|it| normalize(it) == normalize(&path)) {
            // Go's `required` also rejects a zero value that was sent.
            Some(_) if complaint.naming == Naming::GoStruct => {}
            Some(other) => self.respelled.push((other.clone(), path)),
            None if complaint.naming == Naming::Name && has_nested_fields(sent) => {
                self.unlocated.push(path);
            }
            None => self.missing.push((path, complaint.naming)),
        }
    }

    fn json_path_of_go_field(&self, steps: &[String]) -> String {
        let is_camel_case = Settings::of(&self.dialect).is_camel_case();
        let spell = |step: &String| match snake_case(step) {
            name if is_camel_case => camel_case(&name),
            name => name,
        };
        join(&steps.iter().map(spell).collect::<Vec<_>>())
    }

    fn add_unknown(&mut self, complaint: &Complaint, sent: &[String]) {
        let path = join(&complaint.path);
        let is_named = |it: &&String| match complaint.naming {
            Naming::Path | Naming::Keys => **it == path,
            Naming::Name | Naming::GoStruct => last_name(it) == path,
        };
        let candidates: Vec<String> = sent.iter().filter(is_named).cloned().collect();
        match candidates.as_slice() {
            [] => {}
            [candidate] if self.unknown.contains(candidate) => {}
            [candidate] => self.unknown.push(candidate.clone()),
            _ => self.ambiguous.push((path, candidates)),
        }
    }

    fn count(&self) -> usize {
        self.missing.len()
            + self.unlocated.len()
            + self.unknown.len()
            + self.respelled.len()
            + self.ambiguous.len()
            + self.missing_parameters.len()
            + self.unknown_parameters.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count() == 0
    }

    /// The advice for the naming that came closest to being accepted, if any rejection named a
    /// field.
    pub(super) fn best(all: Vec<Self>) -> Option<Self> {
        let naming = |it: &Self| Settings::of(&it.dialect).is_camel_case();
        let (silent, named): (Vec<Self>, Vec<Self>) = all.into_iter().partition(Self::is_empty);
        let rank = |it: &&Self| (it.respelled.len(), it.count(), it.is_naming_unconfirmed);
        let closest = naming(named.iter().min_by_key(rank)?);
        // The variants with one naming differ in the encoding of keys, which is no reason for a
        // field to be missing or unknown.
        let mut best = named.into_iter().find(|it| naming(it) == closest)?;
        // If the other naming met no such complaint, the portal may only spell these fields
        // differently.
        if silent.iter().any(|it| naming(it) != naming(&best)) {
            if !best.respelled.is_empty() {
                return None;
            }
            best.unknown.retain(|path| !shows_naming(path));
        }
        (!best.is_empty()).then_some(best)
    }

    /// The lines to add to the `configured` dialect. Where the response leaves a choice, they are
    /// comments.
    pub(super) fn lines(&self, configured: &Dialect) -> Vec<String> {
        let settings = Settings::of(&self.dialect);
        let mut lines = Lines {
            top: settings.changes(&Settings::of(configured)),
            ..Lines::default()
        };
        if let Some(message) = Message::request(self.endpoint) {
            self.describe_body(message, &settings, &mut lines);
        }
        let table = format!("query.{}", self.endpoint.label().replace('-', "_"));
        for name in &self.missing_parameters {
            lines.set(&table, name, &self.value_for(name));
        }
        for name in &self.unknown_parameters {
            lines.comment(format!(
                "The portal rejects the parameter {name}; remove it from [query]."
            ));
        }
        lines.into_text()
    }

    fn describe_body(&self, message: Message, settings: &Settings, lines: &mut Lines) {
        let name = message.name();
        let canonical = |wire: &str| {
            message
                .field_paths()
                .into_iter()
                .find(|path| settings.wire_path(message, path) == wire)
        };
        let can_omit = |path: &String| settings.with(&["omit", name], json!([path])).is_some();

        let unknown = self.unknown.iter().filter_map(|it| canonical(it));
        if unknown.clone().any(|path| !can_omit(&path)) {
            // Omitting and adding would not help if the portal lays the message out differently.
            let missing = self.missing.iter().map(|it| &it.0).chain(&self.unlocated);
            let missing: Vec<&str> = missing.map(String::as_str).collect();
            lines.comment(format!(
                "The portal does not know: {}.",
                self.unknown.join(", ")
            ));
            if !missing.is_empty() {
                lines.comment(format!("It requires: {}.", missing.join(", ")));
            }
            return lines.comment(format!(
                "It cannot work without some of these, so give their names or their wrapper in [fields.{name}]."
            ));
        }

        for (sent, wanted) in &self.respelled {
            match canonical(sent) {
                Some(path) => {
                    lines.set(&format!("fields.{name}"), &path, &json!(wanted).to_string());
                }
                None => lines.comment(format!(
                    "The portal spells {sent} as {wanted}; correct it in the dialect."
                )),
            }
        }

        let mut omitted = self.dialect.omitted_fields(message).to_vec();
        let omitted_before = omitted.len();
        for wire in &self.unknown {
            match canonical(wire).filter(|path| !self.dialect.omits(message, path)) {
                Some(path) => omitted.push(path),
                None => lines.comment(format!(
                    "The portal rejects {wire}, which the dialect adds; remove it from [add] or [fields.{name}]."
                )),
            }
        }
        if omitted.len() > omitted_before {
            let quoted: Vec<String> = omitted.iter().map(|it| json!(it).to_string()).collect();
            lines.set("omit", name, &format!("[{}]", quoted.join(", ")));
        }

        for (unknown, candidates) in &self.ambiguous {
            let candidates: Vec<String> = candidates
                .iter()
                .map(|it| canonical(it).unwrap_or(it.clone()))
                .collect();
            lines.comment(format!(
                "The portal rejects a field {unknown}, but does not say which; list one of {} in omit.{name}.",
                candidates.join(", ")
            ));
        }

        for field in &self.unlocated {
            lines.comment(format!(
                "The portal requires a field {field}, but does not say where; give its whole path in [add.{name}], or remove it from omit.{name} if it is there."
            ));
        }

        for (wire, naming) in &self.missing {
            if let Some(path) = canonical(wire).filter(|path| self.dialect.omits(message, path)) {
                lines.comment(format!(
                    "The portal requires {path}; remove it from omit.{name}."
                ));
                continue;
            }
            if *naming == Naming::GoStruct {
                lines.comment(format!(
                    "The response names a field of a Go struct; check that its json tag is {wire}."
                ));
            }
            lines.set(&format!("add.{name}"), wire, &self.value_for(wire));
        }
    }

    fn value_for(&self, path: &str) -> String {
        let name = normalize(last_name(path));
        match PLACEHOLDERS.iter().find(|it| it.0 == name) {
            Some((_, "{agent_id}")) if self.endpoint == Endpoint::Enroll => VALUE.to_owned(),
            Some((_, placeholder)) => format!("\"{placeholder}\""),
            None => VALUE.to_owned(),
        }
    }
}

/// A part of a dialect file.
#[derive(Default)]
struct Lines {
    /// Comments, and the keys that come before the first table.
    top: Vec<String>,
    tables: BTreeMap<String, Vec<String>>,
}

impl Lines {
    fn comment(&mut self, text: String) {
        self.top.push(format!("# {text}"));
    }

    fn set(&mut self, table: &str, key: &str, value: &str) {
        let line = format!("{} = {value}", dotted(&[key]));
        self.tables.entry(table.to_owned()).or_default().push(line);
    }

    fn into_text(self) -> Vec<String> {
        let mut lines = self.top;
        for (table, keys) in self.tables {
            lines.push(format!("[{table}]"));
            lines.extend(keys);
        }
        lines
    }
}
