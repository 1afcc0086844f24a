//! The parts of a dialect that only requests have: added and omitted fields, the sender's names in
//! a path, and a query.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::Value;

use super::additions::Additions;
use super::file::{DialectError, DialectFile};
use super::omissions::{self, Omissions};
use super::tables::{ENDPOINTS, Section, endpoint_key};
use super::target::{PathTemplate, Query};
use super::template::{Context, Placeholder, RequestValues, Template};
use super::{Dialect, Message};
use crate::endpoint::{Endpoint, Route};
use crate::json::JsonError;

/// How the requests to one endpoint differ, beyond the names and formats of their fields.
#[derive(Debug)]
pub(super) struct RequestShape {
    endpoint: Endpoint,
    /// Set if the path names the sender.
    path: Option<PathTemplate>,
    query: Query,
    additions: Additions,
    omissions: Omissions,
}

/// A part of a received request that is not as the dialect says. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}; got {received}")]
pub struct RequestMismatch {
    pub expected: String,
    pub received: String,
}

impl RequestMismatch {
    pub(super) fn of_value(expected: String, is_present: bool) -> Self {
        let received = if is_present { "another value" } else { "none" };
        Self {
            expected,
            received: received.to_owned(),
        }
    }
}

/// A label that a template cannot use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    #[error(
        "the dialect uses {{labels.{0}}}, which has no value; set {0} under [labels] in the dialect file"
    )]
    Missing(String),
    #[error("the dialect needs the label {name} to be {expected}; correct its value")]
    Invalid {
        name: String,
        expected: &'static str,
    },
    #[error(
        "with the label {name}, the dialect adds more than {bytes_max} bytes to {part}; shorten the label, or use it less often"
    )]
    TooLong {
        name: String,
        part: &'static str,
        bytes_max: usize,
    },
}

/// A string or a number in `[add]` or `[query]`.
#[derive(Debug)]
#[non_exhaustive]
pub struct AddedValue<'a> {
    /// The keys that lead to it from its table.
    pub keys: Vec<&'a str>,
    /// Whether it has no placeholders.
    pub is_constant: bool,
    /// The text between its placeholders.
    pub literals: Vec<String>,
    /// The names of the labels that it contains.
    pub labels: Vec<String>,
}

/// Checks that the labels among `placeholders` leave a `part` of a request within its limit. `size`
/// renders that part.
pub(super) fn check_size<'a>(
    part: &'static str,
    bytes_max: usize,
    placeholders: impl Iterator<Item = &'a Placeholder>,
    context: Context<'_>,
    size: impl FnOnce() -> usize,
) -> Result<(), LabelError> {
    let mut bytes_by_label = BTreeMap::<&str, usize>::new();
    for name in placeholders.filter_map(Placeholder::label) {
        *bytes_by_label.entry(name).or_default() += context.labels.get(name).map_or(0, String::len);
    }
    // The sum comes first, so that a huge value is never rendered.
    let label_bytes: usize = bytes_by_label.values().sum();
    match bytes_by_label.into_iter().max_by_key(|(_, bytes)| *bytes) {
        Some((name, _)) if label_bytes > bytes_max || size() > bytes_max => {
            Err(LabelError::TooLong {
                name: name.to_owned(),
                part,
                bytes_max,
            })
        }
        _ => Ok(()),
    }
}

/// The shape of each endpoint that has one.
pub(super) fn compile(file: &DialectFile) -> Result<Vec<RequestShape>, DialectError> {
    Section::Add.check(&file.add)?;
    Section::Query.check(&file.query)?;
    omissions::check(file)?;
    let mut shapes = Vec::new();
    for endpoint in ENDPOINTS {
        let path = PathTemplate::parse(file, endpoint)
            .map_err(|error| DialectError::new(&["paths", &endpoint_key(endpoint)], error))?;
        let omissions = Message::request(endpoint)
            .map(|message| Omissions::compile(file, message))
            .unwrap_or_default();
        let shape = RequestShape {
            endpoint,
            path: Some(path).filter(|it| it.placeholders().next().is_some()),
            query: Query::compile(file, endpoint)?,
            additions: Additions::compile(file, endpoint, &omissions)?,
            omissions,
        };
        if shape.path.is_some() || !shape.query.is_empty() || shape.changes_body() {
            shapes.push(shape);
        }
    }
    Ok(shapes)
}

impl RequestShape {
    pub(super) fn changes_body(&self) -> bool {
        !self.additions.is_empty() || !self.omissions.is_empty()
    }

    pub(super) fn has_query(&self) -> bool {
        !self.query.is_empty()
    }

    fn placeholders(&self) -> impl Iterator<Item = &Placeholder> {
        self.path_placeholders()
            .chain(self.query.placeholders())
            .chain(self.additions.placeholders())
    }

    fn path_placeholders(&self) -> impl Iterator<Item = &Placeholder> {
        self.path.iter().flat_map(PathTemplate::placeholders)
    }

    /// Reads a received body, whose other fields `translate` turns into the canonical form.
    pub(super) fn read(
        &self,
        wire: &[u8],
        translate: impl FnOnce(&[u8]) -> Result<Option<Vec<u8>>, JsonError>,
    ) -> Result<Option<Vec<u8>>, JsonError> {
        let stripped = self.additions.remove(wire);
        let translated = translate(stripped.as_deref().unwrap_or(wire))?.or(stripped);
        let restored = self
            .omissions
            .restore(translated.as_deref().unwrap_or(wire))?;
        Ok(restored.or(translated))
    }
}

/// Sending requests.
impl Dialect {
    fn shape(&self, endpoint: Endpoint) -> Option<&RequestShape> {
        self.0.shapes.iter().find(|it| it.endpoint == endpoint)
    }

    pub(super) fn body_shape(&self, message: Message) -> Option<&RequestShape> {
        self.0
            .shapes
            .iter()
            .find(|it| Message::request(it.endpoint) == Some(message) && it.changes_body())
    }

    fn context<'a>(&'a self, values: &'a RequestValues<'a>) -> Context<'a> {
        Context {
            values,
            labels: &self.0.file.labels,
        }
    }

    /// Whether any request has added or omitted fields, the sender's names in its path, or a query.
    pub fn shapes_requests(&self) -> bool {
        !self.0.shapes.is_empty()
    }

    /// Whether a request to this endpoint contains the sender's cluster or node name through a
    /// placeholder.
    pub fn names_node(&self, endpoint: Endpoint) -> bool {
        let mut placeholders = self
            .shape(endpoint)
            .into_iter()
            .flat_map(RequestShape::placeholders);
        placeholders.any(|it| matches!(it, Placeholder::ClusterId | Placeholder::NodeName))
    }

    /// The dialect for agents with these labels, which override those of the file.
    ///
    /// # Errors
    /// If a label that a template uses is missing, or does not fit its place.
    pub fn with_labels(&self, labels: &BTreeMap<String, String>) -> Result<Self, LabelError> {
        let mut used = BTreeMap::new();
        for shape in &self.0.shapes {
            for placeholder in shape.placeholders() {
                let Placeholder::Label { name, kind } = placeholder else {
                    continue;
                };
                let value = labels.get(name).or(self.0.file.labels.get(name));
                let value = value.ok_or_else(|| LabelError::Missing(name.clone()))?;
                let invalid = |expected| LabelError::Invalid {
                    name: name.clone(),
                    expected,
                };
                if kind.convert(value).is_none() {
                    return Err(invalid(kind.description()));
                }
                let is_in_path = shape.path_placeholders().any(|it| it == placeholder);
                if is_in_path && ["", ".", ".."].contains(&value.as_str()) {
                    return Err(invalid("a part of a path, which is not empty, . or .."));
                }
                used.insert(name.clone(), value.clone());
            }
        }
        if used.is_empty() {
            return Ok(self.clone());
        }
        let mut file = self.0.file.clone();
        file.labels.extend(used);
        let context = Context {
            values: &RequestValues::default(),
            labels: &file.labels,
        };
        for shape in &self.0.shapes {
            shape.additions.check_labels(context)?;
            shape.query.check_labels(context)?;
        }
        Ok(Self::compile(file, &self.0.url_prefix).expect("labels do not affect the validity"))
    }

    /// The path and query to request and sign, relative to the base URL (SIGN-2).
    pub fn request_target(&self, route: &Route, values: &RequestValues<'_>) -> String {
        let Some(shape) = self.shape(route.endpoint) else {
            return route.path(self);
        };
        let context = self.context(values);
        let mut target = match &shape.path {
            Some(path) => {
                let mut target = self.base_path().to_owned();
                path.write(route.parameter(), context, &mut target);
                target
            }
            None => route.path(self),
        };
        shape.query.write(context, &mut target);
        target
    }

    /// The body to send and sign: [`Self::request_to_wire`] with the added fields.
    pub fn request_body(
        &self,
        endpoint: Endpoint,
        canonical: Vec<u8>,
        values: &RequestValues<'_>,
    ) -> Vec<u8> {
        let wire = self.request_to_wire(endpoint, canonical);
        match self.shape(endpoint) {
            Some(shape) => shape.additions.insert(wire, self.context(values)),
            None => wire,
        }
    }

    /// Whether the field at a canonical path is not sent, because it or its parent is omitted.
    pub fn omits(&self, message: Message, path: &str) -> bool {
        self.body_shape(message)
            .is_some_and(|it| it.omissions.covers(path))
    }

    /// The canonical paths that `[omit]` lists for a message.
    pub fn omitted_fields(&self, message: Message) -> &[String] {
        let paths = self.0.file.omit.get(message.name());
        paths.map_or(&[], Vec::as_slice)
    }

    /// A canonical body without the omitted fields.
    pub fn without_omitted(&self, message: Message, canonical: Vec<u8>) -> Vec<u8> {
        match self.body_shape(message) {
            Some(shape) => shape.omissions.remove(canonical),
            None => canonical,
        }
    }

    /// The default dialect, except that it omits the same fields as this one.
    #[must_use]
    pub fn only_omissions(&self) -> Self {
        let file = DialectFile {
            omit: self.0.file.omit.clone(),
            ..DialectFile::default()
        };
        Self::compile(file, "").expect("these omissions have been compiled before")
    }

    /// The values of `[labels]`.
    pub fn labels(&self) -> &BTreeMap<String, String> {
        &self.0.file.labels
    }

    /// Each string and number in `[add]` and `[query]`.
    pub fn added_values(&self) -> Vec<AddedValue<'_>> {
        let file = &self.0.file;
        let tables = file.add.values().chain(file.query.values());
        let mut pending: Vec<_> = tables.map(|table| (Vec::new(), &table.0)).collect();
        let mut values = Vec::new();
        while let Some((keys, value)) = pending.pop() {
            let template = match value {
                // A value that every endpoint overrides has not been validated.
                Value::String(text) => Template::parse(text, file.body_time_format)
                    .unwrap_or_else(|_| Template::literal(text.clone())),
                Value::Number(number) => Template::literal(number.to_string()),
                Value::Array(items) => {
                    pending.extend(items.iter().map(|it| (keys.clone(), it)));
                    continue;
                }
                Value::Object(fields) => {
                    for (name, field) in fields {
                        pending.push(([&keys[..], &[name.as_str()]].concat(), field));
                    }
                    continue;
                }
                Value::Null | Value::Bool(_) => continue,
            };
            let labels = template.placeholders().filter_map(Placeholder::label);
            values.push(AddedValue {
                keys,
                is_constant: template.placeholders().next().is_none(),
                literals: template.literals().map(str::to_owned).collect(),
                labels: labels.map(str::to_owned).collect(),
            });
        }
        values
    }
}

/// Receiving requests.
impl Dialect {
    /// The names of an endpoint's query parameters.
    pub fn query_names(&self, endpoint: Endpoint) -> Vec<&str> {
        let shape = self.shape(endpoint);
        shape.into_iter().flat_map(|it| it.query.names()).collect()
    }

    /// Whether an endpoint's path has a placeholder for its sender.
    pub(crate) fn has_sender_in_path(&self, endpoint: Endpoint) -> bool {
        self.shape(endpoint).is_some_and(|it| it.path.is_some())
    }

    /// The endpoint's own parameter, if `path` matches an endpoint that
    /// [has its sender](Self::has_sender_in_path) in it.
    pub(crate) fn parameter_in<'t>(&self, endpoint: Endpoint, path: &'t str) -> Option<&'t str> {
        self.shape(endpoint)?.path.as_ref()?.parameter_in(path)
    }

    /// Checks the names in the path of a routed request, and its query.
    ///
    /// # Errors
    /// If the path names another sender than `values`, or the query is not the dialect's.
    pub fn check_target(
        &self,
        endpoint: Endpoint,
        target: &str,
        values: &RequestValues<'_>,
    ) -> Result<(), RequestMismatch> {
        let (path, query) = match target.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (target, None),
        };
        let Some(shape) = self.shape(endpoint) else {
            return Query::default().check(query, values);
        };
        if let Some(template) = &shape.path {
            template.check(path.strip_prefix(self.base_path()).unwrap_or(path), values)?;
        }
        shape.query.check(query, values)
    }

    /// Checks the added fields of a body as it was received.
    ///
    /// # Errors
    /// If one is missing, or has a value that a sender with `values` would not have written.
    pub fn check_added_fields(
        &self,
        endpoint: Endpoint,
        wire: &[u8],
        values: &RequestValues<'_>,
    ) -> Result<(), RequestMismatch> {
        self.shape(endpoint)
            .map_or(Ok(()), |it| it.additions.check(wire, values))
    }

    /// A canonical request body as a receiver reads it, with substitutes for the omitted fields.
    pub fn as_received<'a>(&self, message: Message, canonical: &'a [u8]) -> Cow<'a, [u8]> {
        let restored = self.body_shape(message).and_then(|shape| {
            let sent = shape.omissions.remove(canonical.to_vec());
            shape.omissions.restore(&sent).ok()?
        });
        restored.map_or(canonical.into(), Cow::Owned)
    }
}
