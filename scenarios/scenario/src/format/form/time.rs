//! A point in time as written: `"90s"` since the start of the run, `"outage.end + 30s"`, or
//! `"end - 5m"`.

use std::time::Duration;

use serde_json::{Value, json};
use toml::de::DeValue;

use super::leaf::{DURATION_MAX, Name, Positive, Span, read_duration};
use super::{FromToml, Node, Reader};
use crate::format::validation::{Suggestion, sanitize};

const PATTERN: &str = r"^(([0-9]+(\.[0-9]+)?(d|h|m|s|ms|us))+|(end|[a-z0-9][a-z0-9-]{0,39}\.(start|end))( *[+-] *([0-9]+(\.[0-9]+)?(d|h|m|s|ms|us))+)?)$";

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

/// A time relative to a named step or fault, or to the end of the run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Relative {
    pub(crate) anchor: Anchor,
    pub(crate) is_before: bool,
    pub(crate) offset: Duration,
}

/// The time from which a relative time is counted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Anchor {
    Step(StepEdge),
    EndOfRun,
}

/// A named step or fault, with `.start` or `.end`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StepEdge {
    pub(crate) name: String,
    pub(crate) edge: Edge,
}

/// The start or the end of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Edge {
    Start,
    End,
    /// The first whole second after the start. It stands in for the end of a command, and cannot be
    /// written.
    EarliestEnd,
}

impl Anchor {
    /// Reads the anchor at the start of `text`, and returns it with the rest of the text.
    fn parse(text: &str) -> Result<(Self, &str), &'static str> {
        const EDGE: &str = "expected a duration, `end`, or a step's name with `.start` or `.end`";

        // A step may be named `end`, or `end-of-day`.
        if !names_a_step(text)
            && let ("end", rest) = first_word(text)
        {
            return Ok((Self::EndOfRun, rest));
        }

        let (name, rest) = text.split_once('.').ok_or(EDGE)?;
        let Name(name) = Name::new(name.to_owned()).map_err(|_| "a name has only a-z 0-9 -")?;
        let (edge, rest) = match first_word(rest) {
            ("start", rest) => (Edge::Start, rest),
            ("end", rest) => (Edge::End, rest),
            _ => return Err(EDGE),
        };
        Ok((Self::Step(StepEdge { name, edge }), rest))
    }
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_at(text.find([' ', '+', '-']).unwrap_or(text.len()))
}

fn names_a_step(text: &str) -> bool {
    text.contains(".start") || text.contains(".end")
}

impl Relative {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (anchor, rest) = Anchor::parse(text)?;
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
        if anchor == Anchor::EndOfRun && !is_before && !offset.is_zero() {
            return Err("it is after the end of the run");
        }
        Ok(Self {
            anchor,
            is_before,
            offset,
        })
    }
}

impl<T> TimePoint<T> {
    /// The time and the step that it names, if it names one.
    pub(crate) fn relative_to_step(&self) -> Option<(&Relative, &StepEdge)> {
        match self {
            Self::Relative(relative) => match &relative.anchor {
                Anchor::Step(step) => Some((relative, step)),
                Anchor::EndOfRun => None,
            },
            Self::Absolute(_) => None,
        }
    }

    /// Makes a time that names the end of a command resolvable before the run.
    pub(crate) fn assume_earliest_end(&mut self) {
        if let Self::Relative(Relative {
            anchor: Anchor::Step(step),
            ..
        }) = self
        {
            step.edge = Edge::EarliestEnd;
        }
    }

    /// The offset of a time that counts back from the end of the run.
    pub(crate) fn before_end_of_run(&self) -> Option<Duration> {
        match self {
            Self::Relative(relative) if relative.anchor == Anchor::EndOfRun => {
                Some(relative.offset)
            }
            Self::Relative(_) | Self::Absolute(_) => None,
        }
    }
}

impl<T: FromToml> FromToml for TimePoint<T> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let is_relative = |text: &str| text.starts_with(char::is_alphabetic) || names_a_step(text);
        match node.value {
            DeValue::String(text)
                if let Some(offset) = text.strip_prefix('-').map(str::trim)
                    && read_duration(offset).is_ok()
                    // The run's own duration cannot count back from its end.
                    && node.path != "duration" =>
            {
                let message = format!("`{}` is before the start of the run", sanitize(text));
                let fix = format!("\"end - {offset}\" to count back from the end of the run");
                reader.report(node, message, Some(Suggestion::Write(fix)));
                None
            }
            DeValue::String(text) if is_relative(text) => match Relative::parse(text) {
                Ok(relative) => Some(Self::Relative(relative)),
                Err(reason) => {
                    let message = format!("`{}` is not a time: {reason}", sanitize(text));
                    let examples =
                        "it like \"90s\", \"outage.start\", \"outage.end + 30s\" or \"end - 5m\"";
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
