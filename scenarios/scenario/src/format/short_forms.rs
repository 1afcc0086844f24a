//! Expands the short forms in a scenario or a fault rule, such as `fault = 426`, `p99 = "200ms"`
//! and `"95%"`.
//!
//! The text is rewritten before it is parsed. The parser, results, workers and portals therefore
//! see only the long forms, which every release understands. Errors are moved back to their
//! positions in the written text.
//!
//! - `walk`: follows the JSON Schema through the text, and expands percentages and spellings.
//! - `faults` and `percentiles`: the other short forms.
//! - `vocabulary`: the terms of other tools. They stay errors, which show our form in the user's
//!   `notation`.
//! - `schema`: adds the short forms to the published JSON Schemas.

mod faults;
pub(crate) mod notation;
mod percentiles;
pub(crate) mod schema;
mod vocabulary;
mod walk;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::LazyLock;

use serde_json::Value;
use toml::de::{DeTable, DeValue};

use self::notation::Notation;
use self::walk::Walk;
use crate::fault::rule::FaultRule;
use crate::format::form::{FromToml as _, Node, syntax};
use crate::format::raw;
use crate::format::validation::{Origin, PendingError, Suggestion, ValidationErrors};

/// A short form can expand to another one, and a key that several dotted keys repeat is respelled
/// in one of them per round.
const ROUNDS_MAX: usize = 12;

static SCENARIO_SCHEMA: LazyLock<Value> = LazyLock::new(raw::Scenario::schema);
static RULE_SCHEMA: LazyLock<Value> = LazyLock::new(FaultRule::schema);

/// Replaces a range of the text. An empty range is an insertion.
#[derive(Debug)]
pub(super) struct Edit {
    pub(super) span: Range<usize>,
    pub(super) replacement: String,
}

/// An error that shows the working form. It is only reported in place of errors of the parser, so
/// it cannot reject valid text.
struct Advice {
    error: PendingError,
    /// The keys whose errors it replaces, including those of nested keys.
    replaces: Vec<String>,
}

/// The result of one round.
#[derive(Default)]
struct Findings {
    edits: Vec<Edit>,
    advice: Vec<Advice>,
    /// A working example by key, for errors at or below that key that have no suggestion.
    examples: BTreeMap<String, String>,
}

/// A text with its short forms expanded.
pub(crate) struct LongForm<'a> {
    written: &'a str,
    expanded: Cow<'a, str>,
    bytes_max: usize,
    /// The edits of each round, sorted by position.
    rounds: Vec<Vec<Edit>>,
    /// The findings in `expanded`.
    findings: Findings,
}

impl<'a> LongForm<'a> {
    pub(crate) fn of_scenario(written: &'a str, bytes_max: usize) -> Self {
        Self::new(written, bytes_max, &SCENARIO_SCHEMA, Notation::Toml)
    }

    pub(crate) fn of_rule(written: &'a str, notation: Notation) -> Self {
        Self::new(written, syntax::BYTES_MAX, &RULE_SCHEMA, notation)
    }

    fn new(written: &'a str, bytes_max: usize, schema: &Value, notation: Notation) -> Self {
        let mut long = Self {
            written,
            expanded: Cow::Borrowed(written),
            bytes_max,
            rounds: Vec::new(),
            findings: Findings::default(),
        };
        while long.rounds.len() < ROUNDS_MAX && long.expanded.len() <= bytes_max {
            let mut findings = find(&long.expanded, schema, notation);
            if findings.edits.is_empty() {
                long.findings = findings;
                break;
            }
            findings
                .edits
                .sort_by_key(|edit| (edit.span.start, edit.span.end));
            long.expanded = Cow::Owned(apply(&long.expanded, &findings.edits));
            long.rounds.push(findings.edits);
        }
        long
    }

    pub(crate) fn text(&self) -> &str {
        &self.expanded
    }

    /// Converts the parser's errors in [`Self::text`] to errors in the written text.
    pub(crate) fn errors(self, file: &str, errors: Vec<PendingError>) -> ValidationErrors {
        ValidationErrors::new(file, self.written, self.written_errors(errors))
    }

    /// Like [`Self::errors`], for a text that is itself generated.
    pub(crate) fn written_errors(&self, errors: Vec<PendingError>) -> Vec<PendingError> {
        if self.written.len() <= self.bytes_max && self.expanded.len() > self.bytes_max {
            let message = format!(
                "is {} bytes long with its short forms expanded; a scenario has at most {}",
                self.expanded.len(),
                self.bytes_max
            );
            return vec![PendingError::of_file(message)];
        }
        let mut errors = self.findings.improve(errors);
        let spans = errors
            .iter_mut()
            .filter_map(|error| match &mut error.origin {
                Origin::File(span) | Origin::Syntax(span) => Some(span),
                Origin::Option(_) => None,
            });
        self.move_back(spans);
        errors
    }

    /// Converts spans in [`Self::text`] to spans in the written text.
    pub(crate) fn move_back<'s>(&self, spans: impl Iterator<Item = &'s mut Range<usize>>) {
        let rounds = self.rounds.iter().rev();
        let rounds: Vec<_> = rounds.map(|edits| Positions::new(edits)).collect();
        for span in spans {
            for positions in &rounds {
                *span = positions.before(span.start)..positions.before(span.end);
            }
        }
    }
}

fn find(text: &str, schema: &Value, notation: Notation) -> Findings {
    let (tree, errors) = DeTable::parse_recoverable(text);
    if !errors.iter().all(syntax::is_duplicate_key) {
        return Findings::default();
    }
    let root = Node {
        value: &DeValue::Table(tree.into_inner()),
        span: 0..0,
        path: String::new(),
    };
    Walk::run(text, &root, schema, notation)
}

pub(super) fn apply(text: &str, edits: &[Edit]) -> String {
    let mut edited = String::new();
    let mut copied = 0;
    for edit in edits {
        edited += text.get(copied..edit.span.start).unwrap_or_default();
        edited += &edit.replacement;
        copied = copied.max(edit.span.end);
    }
    edited + &text[copied..]
}

impl Findings {
    /// Applies the advice and the examples to the parser's errors.
    fn improve(&self, errors: Vec<PendingError>) -> Vec<PendingError> {
        let mut advice_by_key: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, advice) in self.advice.iter().enumerate() {
            for key in &advice.replaces {
                advice_by_key.entry(key).or_default().push(index);
            }
        }
        let mut used = BTreeSet::<usize>::new();
        let mut improved = Vec::new();
        for mut error in errors {
            if let Some(indices) = innermost(&advice_by_key, &error.key) {
                used.extend(indices);
                continue;
            }
            if error.suggestion.is_none()
                && let Some(example) = innermost(&self.examples, &error.key)
            {
                error.suggestion = Some(Suggestion::Write(format!("it like {example}")));
            }
            improved.push(error);
        }
        improved.extend(used.iter().map(|index| self.advice[*index].error.clone()));
        improved
    }
}

/// The entry for `path`, or for the nearest key that contains it.
fn innermost<'m, K, V>(by_key: &'m BTreeMap<K, V>, mut path: &str) -> Option<&'m V>
where
    K: Ord + std::borrow::Borrow<str>,
{
    loop {
        if let Some(value) = by_key.get(path) {
            return Some(value);
        }
        path = &path[..path.rfind(['.', '['])?];
    }
}

/// Maps offsets in an edited text back to the text before the edits.
pub(super) struct Positions(Vec<MovedRange>);

struct MovedRange {
    before: Range<usize>,
    after: Range<usize>,
}

impl Positions {
    pub(super) fn new(edits: &[Edit]) -> Self {
        let mut ranges: Vec<MovedRange> = Vec::new();
        for edit in edits {
            let start = ranges.last().map_or(edit.span.start, |previous| {
                previous.after.end + edit.span.start.saturating_sub(previous.before.end)
            });
            ranges.push(MovedRange {
                before: edit.span.clone(),
                after: start..start + edit.replacement.len(),
            });
        }
        Self(ranges)
    }

    /// An offset inside a replacement becomes the start of the text that it replaced.
    pub(super) fn before(&self, offset: usize) -> usize {
        let started = self.0.partition_point(|it| it.after.start <= offset);
        match self.0[..started].last() {
            None => offset,
            Some(range) if offset < range.after.end => range.before.start,
            Some(range) => range.before.end + (offset - range.after.end),
        }
    }
}
