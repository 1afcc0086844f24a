//! Shows a part of a fault rule as the user would type it.

use serde_json::{Map, Value};

/// The syntax in which a fault rule was written. Its errors show their examples in the same one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Notation {
    /// A scenario file.
    #[default]
    Toml,
    /// A body of the control API.
    Json,
    /// The arguments of `mock-portal fault add`.
    CommandLine,
    /// The value of `loadgen --fault`.
    FaultOption,
}

impl Notation {
    /// Converts keys of a rule from TOML, such as `fault = "refuse", lasts = "30s"`.
    pub(crate) fn show(self, keys: &str) -> String {
        let converted = match self {
            Self::Toml => None,
            Self::Json => parse(keys).map(|rule| {
                let fields = rule
                    .iter()
                    .map(|(key, value)| format!("\"{key}\": {value}"));
                fields.collect::<Vec<_>>().join(", ")
            }),
            Self::CommandLine => parse(keys).map(|rule| {
                let arguments = rule.iter().map(|(key, value)| argument(key, value));
                arguments.collect::<Vec<_>>().join(" ")
            }),
            Self::FaultOption => parse(keys).map(|rule| {
                let items = rule.iter().flat_map(|(key, value)| match key.as_str() {
                    "fault" | "when" => assignments("", value),
                    _ => assignments(key, value),
                });
                items.collect::<Vec<_>>().join(",")
            }),
        };
        converted.unwrap_or_else(|| keys.to_owned())
    }
}

fn parse(keys: &str) -> Option<Map<String, Value>> {
    let mut document: Map<String, Value> = toml::from_str(&format!("rule = {{ {keys} }}")).ok()?;
    document.remove("rule")?.as_object().cloned()
}

fn argument(key: &str, value: &Value) -> String {
    let mut text = assignments("", value).join(",");
    // A shell would expand these.
    if text.contains(['[', '*']) {
        text = format!("'{text}'");
    }
    if key == "fault" {
        text
    } else {
        format!("--{key} {text}")
    }
}

/// Each value below `path`, as `dotted.key=value`.
fn assignments(path: &str, value: &Value) -> Vec<String> {
    let bare = value.to_string().replace('"', "");
    match value {
        Value::Object(table) => table
            .iter()
            .flat_map(|(key, value)| {
                assignments(format!("{path}.{key}").trim_start_matches('.'), value)
            })
            .collect(),
        _ if path.is_empty() => vec![bare],
        _ => vec![format!("{path}={bare}")],
    }
}
