//! Finds the missing and unknown fields that an error response names, whichever framework wrote it.
//!
//! An error has a location, a message or both. The location comes from the JSON around the message:
//! a key such as `loc` or `pointer`, or the keys of a map from fields to messages. `wording` reads
//! the message. Nothing is reported without a field's name.

#[cfg(test)]
mod tests;
mod wording;

use fleet::evidence::normalize;
use serde_json::{Map, Value};

/// Bounds the work and the output for a hostile or broken response.
const COMPLAINTS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 64;
const PATH_STEPS_MAX: usize = 12;

/// In a path, the step from a list to its items.
pub(super) const ITEM: &str = "[]";

/// The normalized keys under which an item of a list of errors gives its location.
const LOCATION_KEYS: &str = "loc instancepath datapath pointer path field fieldname property propertypath param name attr location source";

/// The normalized keys that hold errors, and are not the names of fields.
const CONTAINER_KEYS: &str = "detail details error errors fielderrors formerrors nonfielderrors message messages issues \
                              invalidparams violations validation validationerrors fields extensions \
                              reasons causes hints";

/// The containers in which a key with a single message is a field. In others, it can be `hint` or
/// `status`.
const FIELD_MAP_KEYS: &str = "errors fielderrors fields validationerrors";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Problem {
    Missing,
    Unknown,
}

/// The part of a request that a complaint is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Body,
    Query,
    /// A header, a cookie or the path.
    Other,
}

/// How precisely a response names a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Naming {
    /// By its path from the top of the body.
    Path,
    /// By the keys around the message. Some of them may belong to the response's own structure, as
    /// zod's `properties` does.
    Keys,
    /// By its own name, at any depth.
    Name,
    /// By the names of Go's struct fields, from which the JSON names can differ.
    GoStruct,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Complaint {
    pub(super) problem: Problem,
    pub(super) part: Part,
    pub(super) path: Vec<String>,
    pub(super) naming: Naming,
}

/// The place in a request at which an error was found.
#[derive(Debug, Clone)]
struct Location {
    part: Part,
    path: Vec<String>,
    naming: Naming,
}

impl Location {
    /// A first step such as `body` or `query` is the part of the request.
    fn of(steps: impl IntoIterator<Item = String>) -> Self {
        let mut path: Vec<String> = steps
            .into_iter()
            .filter(|step| !["", "#", "$"].contains(&step.as_str()))
            .map(|step| {
                if step.bytes().all(|it| it.is_ascii_digit()) {
                    ITEM.to_owned()
                } else {
                    step
                }
            })
            .collect();
        let part = path.first().and_then(|it| part_named(it));
        if part.is_some() {
            path.remove(0);
        }
        Self {
            part: part.unwrap_or(Part::Body),
            path,
            naming: Naming::Path,
        }
    }

    /// Parses a JSON pointer, a JSONPath or a dotted path.
    fn parse(text: &str) -> Self {
        Self::of(text.split(['/', '.', '[', ']']).map(str::to_owned))
    }

    fn read(value: &Value) -> Option<Self> {
        let step = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        match value {
            Value::String(text) => Some(Self::parse(text)),
            Value::Array(steps) => Some(Self::of(steps.iter().map(step))),
            // JSON:API has `"source": {"pointer": …}`.
            Value::Object(fields) => Self::read(fields.get("pointer")?),
            Value::Null | Value::Bool(_) | Value::Number(_) => None,
        }
    }
}

fn part_named(name: &str) -> Option<Part> {
    match name {
        "body" | "json" => Some(Part::Body),
        "query" | "querystring" => Some(Part::Query),
        "header" | "headers" | "cookie" | "cookies" | "path" | "params" => Some(Part::Other),
        _ => None,
    }
}

fn is_one_of(list: &str, key: &str) -> bool {
    let key = normalize(key);
    list.split_whitespace().any(|it| it == key)
}

/// Whether text from a response can be printed as a field's name.
fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text
            .chars()
            .all(|it| it.is_alphanumeric() || "_-$@".contains(it))
}

/// The complaints in the body of an error response, in their order and without repetitions.
pub(super) fn read(body: &[u8]) -> Vec<Complaint> {
    let mut reader = Reader::default();
    match serde_json::from_slice(body) {
        Ok(json) => reader.value(&json, &Context::default()),
        Err(_) => reader.message(&String::from_utf8_lossy(body), None),
    }
    reader.complaints
}

/// The JSON around a value of the response.
#[derive(Clone, Default)]
struct Context {
    /// The keys that lead to it, without those of containers.
    keys: Vec<String>,
    is_in_field_map: bool,
    is_item: bool,
}

#[derive(Default)]
struct Reader {
    complaints: Vec<Complaint>,
}

impl Reader {
    fn add(&mut self, complaint: Complaint) {
        let path = &complaint.path;
        let is_printable = path.last().is_some_and(|it| it != ITEM)
            && path.len() <= PATH_STEPS_MAX
            && path.iter().all(|step| step == ITEM || is_name(step));
        if is_printable
            && self.complaints.len() < COMPLAINTS_MAX
            && !self.complaints.contains(&complaint)
        {
            self.complaints.push(complaint);
        }
    }

    fn value(&mut self, value: &Value, context: &Context) {
        match value {
            Value::String(text) => {
                // Elsewhere, a key such as `hint` or `status` is not a field of the request.
                let is_field =
                    !context.keys.is_empty() && (context.is_item || context.is_in_field_map);
                let location = is_field.then(|| Location {
                    naming: Naming::Keys,
                    ..Location::parse(&context.keys.join("."))
                });
                let is_own_text = context
                    .keys
                    .last()
                    .is_some_and(|it| wording::is_text_key(it));
                self.message(
                    text,
                    location
                        .filter(|_| context.is_item || !is_own_text)
                        .as_ref(),
                );
            }
            Value::Array(items) => {
                for item in items {
                    let mut inner = Context {
                        is_item: true,
                        ..context.clone()
                    };
                    if item.is_object() && !inner.keys.is_empty() {
                        inner.keys.push("0".to_owned());
                    }
                    self.value(item, &inner);
                }
            }
            Value::Object(fields) => match location_in(fields, context.is_item) {
                Some(location) => self.located(fields, &location),
                None => {
                    for (key, value) in fields {
                        let mut inner = Context {
                            is_item: false,
                            ..context.clone()
                        };
                        if is_one_of(CONTAINER_KEYS, key) {
                            inner.is_in_field_map = is_one_of(FIELD_MAP_KEYS, key);
                        } else {
                            inner.keys.push(key.clone());
                        }
                        self.value(value, &inner);
                    }
                }
            },
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    /// Reads one error that has a location. Its other values, such as pydantic's `input`, may
    /// repeat the request.
    fn located(&mut self, fields: &Map<String, Value>, location: &Location) {
        // ajv's message for an unknown field does not name it.
        let additional = fields.get("params").map(|it| &it["additionalProperty"]);
        if let Some(name) = additional.and_then(Value::as_str) {
            self.add(Complaint {
                problem: Problem::Unknown,
                part: location.part,
                path: [&location.path[..], &[name.to_owned()]].concat(),
                naming: Naming::Path,
            });
        }
        let texts: Vec<&str> = fields
            .iter()
            .filter(|(key, _)| wording::is_text_key(key))
            .filter_map(|(_, value)| value.as_str())
            .collect();
        // If one text names the field, the location is that of its object.
        self.message(&texts.join("\n"), Some(location));
    }

    fn message(&mut self, text: &str, location: Option<&Location>) {
        let named = wording::named_fields(text);
        if let Some(location) = location.filter(|_| named.is_empty())
            && let Some(problem) = wording::problem_at_location(text)
            && (location.naming != Naming::Keys
                || !wording::is_about_other_field(text, &location.path))
        {
            self.add(Complaint {
                problem,
                part: location.part,
                path: location.path.clone(),
                naming: location.naming,
            });
        }
        for mut complaint in named {
            if let Some(location) = location.filter(|_| complaint.naming != Naming::GoStruct) {
                complaint.part = location.part;
                complaint.naming = location.naming;
                complaint.path = if location.path.ends_with(&complaint.path) {
                    location.path.clone()
                } else {
                    [&location.path[..], &complaint.path].concat()
                };
            }
            self.add(complaint);
        }
    }
}

/// Outside a list, a key such as `path` or `name` describes the request or the exception, so only
/// `field` counts.
fn location_in(fields: &Map<String, Value>, is_item: bool) -> Option<Location> {
    let keys = if is_item { LOCATION_KEYS } else { "field" };
    let is_message_list = |key: &str, value: &Value| {
        // Django REST framework's errors for a list's items can have a field called `name`.
        value.is_array() && !["loc", "path"].contains(&key)
    };
    let mut location = keys.split(' ').find_map(|wanted| {
        let (key, value) = fields.iter().find(|(key, _)| normalize(key) == wanted)?;
        Location::read(value).filter(|_| !is_message_list(key, value))
    })?;
    let mut parts = ["in", "location"].into_iter();
    if let Some(part) = parts.find_map(|key| part_named(fields.get(key)?.as_str()?)) {
        location.part = part;
    }
    Some(location)
}
