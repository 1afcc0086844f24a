//! Parses the limit of an expectation. Exactly one limit must be set, and it must be able to fail.

use serde_json::{Value, json};
use toml::de::DeValue;

use super::Limit;
use crate::expect::limit::Headcount;
use crate::format::form::leaf::Rate;
use crate::format::form::{FromToml, Located, Node, Reader, Slot, join_alternatives};
use crate::format::raw;
use crate::format::validation::{Suggestion, sanitize, suggest};
use crate::setup::share::Share;

/// The keys with which a kind of expectation can set its limit, each with its value.
type LimitKeys<T> = Vec<(&'static str, Slot<Limit<T>>)>;

/// Returns the single limit that is set.
pub(super) fn parse_limit<T: Bounded>(
    location: &Located<()>,
    keys: LimitKeys<T>,
    reader: &mut Reader,
) -> Option<Limit<T>> {
    let limit = exactly_one(location, keys, reader)?;
    let always_passes = match &limit {
        Limit::AtLeast(min) => min.is_min(),
        Limit::AtMost(max) => max.is_max(),
        Limit::Exactly(_) => false,
    };
    check_can_fail(always_passes, location, reader);
    Some(limit)
}

/// The keys `at_least` and `at_most`.
pub(super) fn min_or_max<T>(at_least: Slot<T>, at_most: Slot<T>) -> LimitKeys<T> {
    vec![
        ("at_least", at_least.map(Limit::AtLeast)),
        ("at_most", at_most.map(Limit::AtMost)),
    ]
}

/// The keys `at_least`, `at_most` and `exactly`.
pub(super) fn any_limit<T>(at_least: Slot<T>, at_most: Slot<T>, exactly: Slot<T>) -> LimitKeys<T> {
    let mut keys = min_or_max(at_least, at_most);
    keys.push(("exactly", exactly.map(Limit::Exactly)));
    keys
}

/// Reports a minimum share of zero.
pub(super) fn check_nonzero_share(share: &Slot<Share>, reader: &mut Reader) {
    if let Some(share) = share.valid() {
        check_can_fail(share.value.is_min(), share, reader);
    }
}

/// Reports a limit that can never fail.
pub(super) fn check_can_fail<T>(always_passes: bool, at: &Located<T>, reader: &mut Reader) {
    if always_passes {
        reader.report_at(at, "can never fail", None);
    }
}

/// A numeric type with a minimum or a maximum value.
pub(super) trait Bounded {
    fn is_min(&self) -> bool;

    fn is_max(&self) -> bool {
        false
    }
}

impl Bounded for raw::Number {
    fn is_min(&self) -> bool {
        self.get() == 0
    }
}

impl Bounded for Rate {
    fn is_min(&self) -> bool {
        false
    }
}

impl Bounded for Share {
    fn is_min(&self) -> bool {
        *self == Share::NONE
    }

    fn is_max(&self) -> bool {
        *self == Share::ALL
    }
}

impl Bounded for Headcount {
    fn is_min(&self) -> bool {
        *self == Headcount::Count(0)
    }

    fn is_max(&self) -> bool {
        *self == Headcount::All
    }
}

/// Returns the value of the one key that is set, and reports an error unless there is exactly one.
pub(super) fn exactly_one<T>(
    location: &Located<()>,
    keys: Vec<(&str, Slot<T>)>,
    reader: &mut Reader,
) -> Option<T> {
    if keys.iter().any(|(_, slot)| slot.is_invalid()) {
        return None;
    }
    let expected_keys: Vec<&str> = keys.iter().map(|(key, _)| *key).collect();
    let mut raw = keys.into_iter().filter_map(|(_, slot)| slot.value());
    match (raw.next(), raw.next()) {
        (Some(limit), None) => Some(limit),
        (None, _) => {
            let message = format!(
                "has no limit: expected {}",
                join_alternatives(&expected_keys)
            );
            reader.report_at(location, message, None);
            None
        }
        (Some(_), Some(_)) => {
            let message = "has several limits: write an expectation for each";
            reader.report_at(location, message, None);
            None
        }
    }
}

impl FromToml for Headcount {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text == "all" => Some(Headcount::All),
            DeValue::String(text) if text.ends_with('%') => {
                let suggestion = Suggestion::Write("a whole number, or \"all\"".to_owned());
                reader.report(node, "is a count, not a share", Some(suggestion));
                None
            }
            DeValue::String(text) => {
                let message = format!("unknown value `{}`", sanitize(text));
                reader.report(node, message, Some(suggest(text, ["all"])));
                None
            }
            _ => raw::Number::read(node, reader).map(|count| Headcount::Count(count.get())),
        }
    }

    fn schema() -> Value {
        json!({ "oneOf": [raw::Number::schema(), { "const": "all" }] })
    }
}
