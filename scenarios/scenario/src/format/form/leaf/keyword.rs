//! Values of the scenario format that are one of a fixed set of strings.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use toml::de::DeValue;

use protocol::StringEnum;
use protocol::client::HttpClient;
use protocol::endpoint::Endpoint;
use protocol::label::Label;
use protocol::outcome::Outcome;
use protocol::pbx::operation::{OperationKind, Step};
use protocol::pbx::sync::{IngressMode, Weekday};
use protocol::problem::ProblemCode;
use results::population::{OperationEnd, Protocol};
use results::traffic::Gauge;

use crate::format::form::{FromToml, Node, Reader, table_fields};
use crate::format::validation::{Suggestion, sanitize};
use crate::timeline::ServerSelector;

/// An enum that is written as one of a fixed set of strings.
pub(crate) trait Keyword: Sized + Clone {
    /// The name of the set in error messages.
    const DESCRIPTION: &'static str;

    /// All keywords with their values.
    fn keywords() -> Vec<(&'static str, Self)>;
}

/// A table whose keys are keywords.
#[derive(Debug, Clone)]
pub(crate) struct ByKeyword<K, V>(pub(crate) BTreeMap<K, V>);

impl<K: Keyword + Ord, V: FromToml> FromToml for ByKeyword<K, V> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let keywords = K::keywords();
        let DeValue::Table(table) = node.value else {
            reader.report_type_error(node, &format!("a table keyed by {}", K::DESCRIPTION));
            return None;
        };
        let mut entries = Vec::new();
        for (key, (span, value)) in table_fields(table) {
            let field = node.field(key, value);
            let Some((_, keyword)) = keywords.iter().find(|(keyword, _)| *keyword == key) else {
                let key_node = Node { span, ..field };
                let message = format!("unknown {}", K::DESCRIPTION);
                let suggestion = reader.suggest(key, keywords.iter().map(|(keyword, _)| *keyword));
                reader.report(&key_node, message, suggestion);
                entries.push(None);
                continue;
            };
            entries.push(V::read(&field, reader).map(|value| (keyword.clone(), value)));
        }
        entries.into_iter().collect::<Option<_>>().map(ByKeyword)
    }

    fn schema() -> Value {
        json!({
            "type": "object",
            "propertyNames": keywords_schema::<K>(),
            "additionalProperties": V::schema(),
        })
    }
}

/// Implements [`Keyword`] and [`FromToml`] for an enum. The documentation of one of this crate's
/// string enums becomes its help.
macro_rules! impl_keyword {
    ($Type:ty) => {
        impl $Type {
            /// The keyword in a scenario file.
            pub const fn word(self) -> &'static str {
                self.as_str()
            }

            /// The help text.
            pub fn help(self) -> &'static str {
                <Self as protocol::StringEnum>::DESCRIPTIONS[self as usize]
            }
        }

        impl_keyword!(
            $Type,
            <Self as protocol::StringEnum>::NOUN,
            $crate::format::form::leaf::labels(),
            $crate::format::form::leaf::documented_keywords_schema::<Self>
        );
    };
    ($Type:ty, $description:expr, $keywords:expr) => {
        impl_keyword!(
            $Type,
            $description,
            $keywords,
            $crate::format::form::leaf::keywords_schema::<Self>
        );
    };
    ($Type:ty, $description:expr, $keywords:expr, $schema:expr) => {
        impl $crate::format::form::leaf::Keyword for $Type {
            const DESCRIPTION: &'static str = $description;

            fn keywords() -> Vec<(&'static str, Self)> {
                $keywords
            }
        }

        impl $crate::format::form::FromToml for $Type {
            fn read(
                node: &$crate::format::form::Node<'_>,
                reader: &mut $crate::format::form::Reader,
            ) -> Option<Self> {
                $crate::format::form::leaf::read_keyword(node, reader)
            }

            fn schema() -> serde_json::Value {
                $schema()
            }
        }
    };
}
pub(crate) use impl_keyword;

impl_keyword!(Endpoint, <Endpoint as Label>::NOUN, labels());
impl_keyword!(ProblemCode, "problem code", labels());
impl_keyword!(OperationEnd, <OperationEnd as Label>::NOUN, labels());
impl_keyword!(HttpClient, <HttpClient as Label>::NOUN, labels());
impl_keyword!(Gauge, "state", labels());
impl_keyword!(Protocol, <Protocol as Label>::NOUN, labels());
impl_keyword!(ServerSelector, "server", ServerSelector::ALL.to_vec());
impl_keyword!(Step, "step", labels());
impl_keyword!(Weekday, "weekday", labels());
impl_keyword!(
    OperationKind,
    "operation kind",
    protocol::pbx::operation::Kind::ALL
        .iter()
        .map(|kind| (kind.as_str(), kind.as_str().into()))
        .collect()
);
impl_keyword!(
    IngressMode,
    "ingress mode",
    IngressMode::KNOWN
        .iter()
        .map(|m| (m.as_str(), m.clone()))
        .collect()
);

pub(crate) fn keywords_schema<K: Keyword>() -> Value {
    let keywords: Vec<&str> = K::keywords().iter().map(|(keyword, _)| *keyword).collect();
    json!({ "enum": keywords })
}

pub(crate) fn documented_keywords_schema<K: StringEnum>() -> Value {
    let keywords = K::NAMES.iter().zip(K::DESCRIPTIONS);
    let keywords = keywords.map(|(keyword, help)| json!({"const": keyword, "description": help}));
    json!({"description": K::ABOUT, "oneOf": keywords.collect::<Vec<_>>()})
}

pub(crate) fn labels<L: Label>() -> Vec<(&'static str, L)> {
    L::all().iter().map(|l| (l.label(), *l)).collect()
}

pub(crate) fn read_keyword<W: Keyword>(node: &Node<'_>, reader: &mut Reader) -> Option<W> {
    let keywords = W::keywords();
    if let Some(status) = http_status(node)
        && let Some(suggestion) = names_of_status(status, |name| {
            keywords.iter().any(|(keyword, _)| *keyword == name)
        })
    {
        let message = format!(
            "{status} is an HTTP status, and not the name of the {}",
            W::DESCRIPTION
        );
        reader.report(node, message, Some(suggestion));
        return None;
    }
    let DeValue::String(text) = node.value else {
        reader.report_type_error(node, &format!("a string that names the {}", W::DESCRIPTION));
        return None;
    };
    let entry = keywords
        .iter()
        .find(|(keyword, _)| *keyword == text.as_ref());
    if entry.is_none() {
        let message = format!("unknown {} `{}`", W::DESCRIPTION, sanitize(text));
        let suggestion = reader.suggest(text, keywords.iter().map(|(keyword, _)| *keyword));
        reader.report(node, message, suggestion);
    }
    entry.map(|(_, value)| value.clone())
}

/// The value as an HTTP status, whether it is a number or text.
fn http_status(node: &Node<'_>) -> Option<u16> {
    let digits = match node.value {
        DeValue::Integer(number) => number.as_str(),
        DeValue::String(text) => text,
        _ => return None,
    };
    digits
        .parse()
        .ok()
        .filter(|status| (100..600).contains(status))
}

/// Suggests the known error codes and outcomes that have this status. `None` if the keywords are of
/// neither kind.
fn names_of_status(status: u16, is_known: impl Fn(&str) -> bool) -> Option<Suggestion> {
    if !ProblemCode::ALL.iter().all(|code| is_known(code.as_str())) {
        return None;
    }
    let codes = ProblemCode::ALL
        .iter()
        .filter(|code| code.status() == status);
    let names = codes
        .map(|code| code.as_str())
        .chain([Outcome::of_status(status).label()]);
    let names: Vec<_> = names
        .filter(|name| is_known(name))
        .map(|name| format!("\"{name}\""))
        .collect();
    Some(Suggestion::Write(if names.is_empty() {
        format!("the fault {{ page = {status} }}, because no code has this status")
    } else {
        names.join(" or ")
    }))
}
