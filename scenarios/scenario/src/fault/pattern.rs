//! The patterns by which a rule selects nodes and clusters.

use serde_json::Value;
use toml::de::DeValue;

use crate::format::form::{FromToml, Located, Node, Reader, values};
use crate::format::validation::sanitize;

/// One or more name patterns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamePatterns(pub(super) Vec<Pattern>);

impl NamePatterns {
    /// Whether any pattern matches `name`.
    pub fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| pattern.matches(name))
    }

    /// The number of names, if no pattern has a wildcard.
    pub(super) fn count(&self) -> Option<u64> {
        let is_exact = |pattern: &Pattern| matches!(pattern, Pattern::Exact(_));
        self.0.iter().all(is_exact).then_some(self.0.len() as u64)
    }
}

impl FromToml for NamePatterns {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let DeValue::Array(_) = node.value else {
            return Pattern::read(node, reader).map(|pattern| Self(vec![pattern]));
        };
        let patterns = Vec::<Located<Pattern>>::read(node, reader)?;
        if patterns.is_empty() {
            reader.report(node, "is empty: the rule would never trigger", None);
            return None;
        }
        Some(Self(values(patterns)))
    }

    fn schema() -> Value {
        serde_json::json!({ "oneOf": [Pattern::schema(), Vec::<Located<Pattern>>::schema()] })
    }
}

/// An exact name or a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Pattern {
    Exact(String),
    /// A prefix followed by anything (`*`).
    Prefix(String),
    /// A prefix followed by a number (`#`).
    Numbered(String),
}

impl Pattern {
    pub(super) fn text(&self) -> String {
        match self {
            Self::Exact(name) => name.clone(),
            Self::Prefix(prefix) => format!("{prefix}*"),
            Self::Numbered(prefix) => format!("{prefix}#"),
        }
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        match self {
            Self::Exact(exact) => name == exact,
            Self::Prefix(prefix) => name.starts_with(prefix),
            Self::Numbered(prefix) => name.strip_prefix(prefix.as_str()).is_some_and(|number| {
                !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
            }),
        }
    }
}

impl FromToml for Pattern {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let text = String::read(node, reader)?;
        let (prefix, pattern) = match (text.strip_suffix('*'), text.strip_suffix('#')) {
            (Some(prefix), _) => (prefix, Self::Prefix(prefix.to_owned())),
            (None, Some(prefix)) => (prefix, Self::Numbered(prefix.to_owned())),
            (None, None) => (text.as_str(), Self::Exact(text.clone())),
        };
        if prefix.contains(['*', '#']) || text.is_empty() {
            let text = sanitize(&text);
            let message =
                format!("`{text}` is not a valid name: * or # is allowed only at the end");
            reader.report(node, message, None);
            return None;
        }
        Some(pattern)
    }

    fn schema() -> Value {
        serde_json::json!({ "type": "string", "pattern": r"^([^*#]+[*#]?|[*#])$" })
    }
}
