//! A point in time as written: `"90s"` since the start of the run, or `"outage.end + 30s"`.

use std::time::Duration;

use serde_json::{Value, json};
use toml::de::DeValue;

use super::leaf::{DURATION_MAX, Name, Positive, Span, read_duration};
use super::{FromToml, Node, Reader};
use crate::format::validation::{Suggestion, sanitize};

const PATTERN: &str = r"^(([0-9]+(\.[0-9]+)?(d|h|m|s|ms|us))+|[a-z0-9][a-z0-9-]{0,39}\.(start|end)( *[+-] *([0-9]+(\.[0-9]+)?(d|h|m|s|ms|us))+)?)$";

/// A point in time. `T` is the form of a time since the start of the run.
#[derive(Debug, Clone)]
pub(crate) enum TimePoint<T> {
    Absolute(T),
    Relative(Relative),
}

/// A time that may be the start of the run.
pub(crate) type StartTime = TimePoint<Span>;

/// A time after the start of the run.
pub(crate) type EndTime = TimePoint<Positive>;

/// A time relative to a named step or fault.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Relative {
    pub(crate) name: String,
    pub(crate) edge: Edge,
    pub(crate) is_before: bool,
    pub(crate) offset: Duration,
}

/// The start or the end of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Edge {
    Start,
    End,
}

impl Relative {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        const EDGE: &str = "expected a duration, or a step's name with `.start` or `.end`";
        let (name, rest) = text.split_once('.').ok_or(EDGE)?;
        let name = Name::new(name.to_owned()).map_err(|_| "a name has only a-z 0-9 -")?;
        let (edge, rest) = rest.split_at(rest.find([' ', '+', '-']).unwrap_or(rest.len()));
        let edge = match edge {
            "start" => Edge::Start,
            "end" => Edge::End,
            _ => return Err(EDGE),
        };
        let (is_before, offset) = match rest.trim_matches(' ').split_at_checked(1) {
            Some((sign @ ("+" | "-"), offset)) => {
                (sign == "-", read_duration(offset.trim_matches(' '))?)
            }
            _ if rest.is_empty() => (false, Duration::ZERO),
            _ => return Err("expected + or - before the offset"),
        };
        if offset > DURATION_MAX {
            return Err("the offset is longer than 31 days");
        }
        Ok(Self {
            name: name.0,
            edge,
            is_before,
            offset,
        })
    }
}

impl<T: FromToml> FromToml for TimePoint<T> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let is_relative = |text: &str| {
            text.starts_with(char::is_alphabetic)
                || text.contains(".start")
                || text.contains(".end")
        };
        match node.value {
            DeValue::String(text) if is_relative(text) => match Relative::parse(text) {
                Ok(relative) => Some(Self::Relative(relative)),
                Err(reason) => {
                    let message = format!("`{}` is not a time: {reason}", sanitize(text));
                    let examples = "it like \"90s\", \"outage.start\" or \"outage.end + 30s\"";
                    reader.report(node, message, Some(Suggestion::Write(examples.to_owned())));
                    None
                }
            },
            _ => T::read(node, reader).map(Self::Absolute),
        }
    }

    fn schema() -> Value {
        json!({ "type": "string", "pattern": PATTERN })
    }
}
