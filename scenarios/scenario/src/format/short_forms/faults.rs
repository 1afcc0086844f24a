//! The short forms of a fault, and the errors for one that is unknown or incomplete.

use std::ops::RangeInclusive;

use protocol::problem::ProblemCode;
use serde_json::Value;
use toml::de::DeValue;

use super::vocabulary::{FAULTS, find_term};
use super::walk::{Field, Forms, Walk, is_same_name};
use crate::fault::catalog::Offset;
use crate::format::form::leaf::read_duration;
use crate::format::form::{FromToml as _, Node, Reader};
use crate::format::validation::{Suggestion, sanitize, suggest};

pub(super) const STATUSES: RangeInclusive<u16> = 200..=599;

const LIST_COMMAND: &str = "`mock-portal fault kinds` lists all";

/// A value for each fault whose schema has no keywords.
const SAMPLE_VALUES: &[(&str, &str)] = &[
    ("delay", r#""200ms""#),
    ("boot_delay", r#""30s""#),
    ("slow", r#"{ bytes = 100, every = "1s" }"#),
    ("problem", r#"{ code = 429, retry_after = "30s" }"#),
    ("page", "502"),
    ("redirect", "302"),
    ("content_type", r#""text/html""#),
    ("clock", r#""5m""#),
    ("node_clock", r#""-5m""#),
    ("date_offset", r#""5m""#),
    ("date_offset_ms", "300000"),
];

/// The fault that an HTTP status stands for.
pub(super) enum StatusFault {
    Problem(ProblemCode),
    /// The status has several codes, to which agents react differently.
    Ambiguous(Vec<ProblemCode>),
    Redirect,
    Page,
}

impl StatusFault {
    pub(super) fn of(status: u16) -> Self {
        let codes: Vec<_> = ProblemCode::ALL
            .iter()
            .copied()
            .filter(|code| code.status() == status)
            .collect();
        // These only repeat the name of their status.
        let general = [ProblemCode::InvalidRequest, ProblemCode::Conflict];
        match codes[..] {
            [] if status / 100 == 3 && status != 304 => Self::Redirect,
            [] => Self::Page,
            [only] => Self::Problem(only),
            _ => match general.into_iter().find(|code| codes.contains(code)) {
                Some(code) => Self::Problem(code),
                None => Self::Ambiguous(codes),
            },
        }
    }
}

/// The value as an HTTP status, whether it is a number or text.
fn status_of(value: &DeValue<'_>) -> Option<u16> {
    let digits = match value {
        DeValue::Integer(number) if number.radix() == 10 => number.as_str(),
        DeValue::String(text) => text,
        _ => return None,
    };
    digits.parse().ok().filter(|it| STATUSES.contains(it))
}

fn code_named(name: &str) -> Option<ProblemCode> {
    ProblemCode::ALL
        .iter()
        .copied()
        .find(|code| is_same_name(code.as_str(), name))
}

/// Whether a delay is meant to vary, but is not written as a distribution: `"1s..3s"`,
/// `["1s", "3s"]` or `{ min = "1s", max = "3s" }`.
fn is_malformed_range(value: &DeValue<'_>, schema: &Value) -> bool {
    match value {
        DeValue::String(text) => ["..", "s-", "±", "+", "~"]
            .iter()
            .any(|it| text.contains(it)),
        DeValue::Array(_) => true,
        DeValue::Table(table) => {
            let distributions = Forms::of(schema).keys();
            let is_known = |key: &str| distributions.iter().any(|(it, _)| is_same_name(it, key));
            table.keys().any(|key| !is_known(key.get_ref()))
        }
        DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => {
            false
        }
    }
}

fn long_problem(code: ProblemCode) -> String {
    format!("{{ problem = {{ code = \"{code}\" }} }}")
}

/// A working rule with the fault of this name, in TOML.
fn example_of(name: &str, faults: &Forms<'_>) -> Option<String> {
    if let Some(word) = faults.keywords().find(|word| is_same_name(word, name)) {
        return Some(format!("fault = \"{word}\""));
    }
    let (key, schema) = faults
        .keys()
        .into_iter()
        .find(|(key, _)| is_same_name(key, name))?;
    let value = match SAMPLE_VALUES.iter().find(|(fault, _)| *fault == key) {
        Some((_, value)) => (*value).to_owned(),
        None => format!("\"{}\"", Forms::of(schema).keywords().next()?),
    };
    Some(format!("fault = {{ {key} = {value} }}"))
}

impl Walk<'_> {
    /// Visits the `fault` of a rule.
    pub(super) fn fault(&mut self, node: &Node<'_>, schema: &Value) {
        let faults = Forms::of(schema);
        if let Some(status) = status_of(node.value) {
            match StatusFault::of(status) {
                StatusFault::Problem(code) => self.replace(&node.span, long_problem(code)),
                StatusFault::Ambiguous(codes) => self.list_codes(node, status, &codes),
                StatusFault::Redirect => {
                    self.replace(&node.span, format!("{{ redirect = {status} }}"));
                }
                StatusFault::Page => self.replace(&node.span, format!("{{ page = {status} }}")),
            }
            return;
        }

        match node.value {
            DeValue::String(text) => {
                let name = text.to_ascii_lowercase();
                if faults.keywords().any(|word| is_same_name(word, &name)) {
                    self.value(node, schema);
                } else if let Some(code) = code_named(&name) {
                    self.replace(&node.span, long_problem(code));
                } else {
                    let (message, suggestion) = self.explain_fault(text, None, &faults);
                    self.advise(node, &message, suggestion);
                }
            }
            // As in Toxiproxy, where `type` names the fault and the other keys are its parameters.
            DeValue::Table(table) if table.contains_key("type") => {
                let name = table.get("type").and_then(|it| it.get_ref().as_str());
                let (_, suggestion) = self.explain_fault(name.unwrap_or_default(), None, &faults);
                self.advise(node, "has no key `type`", suggestion);
            }
            DeValue::Table(table) if !table.is_empty() => {
                for field in Field::all(table, node) {
                    self.fault_with_value(&field, &faults);
                }
            }
            _ => {
                let message = format!(
                    "expected one fault ({LIST_COMMAND}), or an HTTP status from 200 to 599"
                );
                self.advise(node, &message, self.like("fault = 503"));
            }
        }
    }

    fn fault_with_value(&mut self, field: &Field<'_>, faults: &Forms<'_>) {
        let node = &field.node;
        let status = status_of(node.value);
        match (field.key, status) {
            ("status", Some(status)) => match StatusFault::of(status) {
                StatusFault::Problem(_) => self.replace(&field.key_span, "problem".to_owned()),
                StatusFault::Ambiguous(codes) => self.list_codes(node, status, &codes),
                StatusFault::Redirect => self.replace(&field.key_span, "redirect".to_owned()),
                StatusFault::Page => self.replace(&field.key_span, "page".to_owned()),
            },
            ("latency", _) => self.replace(&field.key_span, "delay".to_owned()),
            ("http", Some(status)) => {
                let example = self.like(&format!("fault = {status}"));
                self.advise(node, "takes no status", example);
            }
            _ => match self.respell_key(field, &faults.keys()) {
                Some(schema) => {
                    if let Some(example) = example_of(field.key, faults) {
                        let example = self.notation.show(&example);
                        self.findings.examples.insert(node.path.clone(), example);
                    }
                    self.parameters(field, schema);
                }
                None => self.unknown_fault_key(field, faults),
            },
        }
    }

    fn unknown_fault_key(&mut self, field: &Field<'_>, faults: &Forms<'_>) {
        let Some(word) = faults.keywords().find(|word| is_same_name(word, field.key)) else {
            let (message, suggestion) =
                self.explain_fault(field.key, status_of(field.node.value), faults);
            return self.advise(&field.at_key(), &message, suggestion);
        };
        let lasts = field
            .node
            .value
            .as_str()
            .filter(|text| read_duration(text).is_ok());
        let rule = match lasts {
            Some(lasts) => format!("fault = \"{word}\", lasts = \"{}\"", sanitize(lasts)),
            None => format!("fault = \"{word}\""),
        };
        let suggestion = Suggestion::Write(self.notation.show(&rule));
        self.advise(&field.at_key(), "takes no parameters", suggestion);
    }

    /// Visits the value of a known fault.
    fn parameters(&mut self, field: &Field<'_>, schema: &Value) {
        let node = &field.node;
        match (field.key, node.value, status_of(node.value)) {
            ("problem", DeValue::Integer(_) | DeValue::String(_), _) => {
                self.replace(
                    &node.span,
                    format!("{{ code = {} }}", self.written(&node.span)),
                );
            }
            ("problem", DeValue::Table(table), _) => {
                if let Some(code) = table.get("code") {
                    self.problem_code(&node.field("code", code));
                }
                self.value(node, schema);
            }
            ("redirect", _, Some(status)) => {
                self.replace(&node.span, format!("{{ status = {status} }}"));
            }
            ("page", DeValue::String(_), Some(status)) => {
                self.replace(&node.span, status.to_string());
            }
            ("clock" | "node_clock", DeValue::String(_) | DeValue::Integer(_), _) => {
                self.clock(field);
            }
            ("delay" | "boot_delay", DeValue::Integer(number), _) => {
                let amount = number.as_str().parse::<u32>().unwrap_or(200);
                let example = self.like(&format!("fault = {{ {} = \"{amount}ms\" }}", field.key));
                self.advise(node, "has a number without a unit", example);
            }
            ("reset" | "close" | "hang", DeValue::String(text), _) if text.ends_with('%') => {
                let key = field.key;
                let cut = self
                    .notation
                    .show(&format!("fault = {{ {key} = {{ share = \"50%\" }} }}"));
                let some = self.notation.show(&format!(
                    "fault = {{ {key} = \"before\" }}, when = {{ probability = \"50%\" }}"
                ));
                let remedy = format!(
                    "{cut} to cut each response in half, or {some} for half of the requests"
                );
                self.advise(
                    node,
                    "has an ambiguous percentage",
                    Suggestion::Write(remedy),
                );
            }
            ("delay" | "boot_delay", value, _) if is_malformed_range(value, schema) => {
                let range = r#"{ uniform = ["100ms", "300ms"] }"#;
                let example = self.like(&format!("fault = {{ {} = {range} }}", field.key));
                let message =
                    "expected one duration, or a range as `uniform`, `normal` or `log_normal`";
                self.advise(node, message, example);
            }
            _ => self.value(node, schema),
        }
    }

    fn problem_code(&mut self, node: &Node<'_>) {
        let Some(status) = status_of(node.value) else {
            return;
        };
        match StatusFault::of(status) {
            StatusFault::Problem(code) => self.replace(&node.span, format!("\"{code}\"")),
            StatusFault::Ambiguous(codes) => self.list_codes(node, status, &codes),
            StatusFault::Redirect | StatusFault::Page => {
                let message = format!("no error code of the portal has the status {status}");
                let rule = self.notation.show(&format!("fault = {status}"));
                let suggestion = Suggestion::Write(format!("{rule} for a proxy's response"));
                self.advise(node, &message, suggestion);
            }
        }
    }

    fn clock(&mut self, field: &Field<'_>) {
        let node = &field.node;
        // A number could be seconds or milliseconds.
        let offset = Offset::read(node, &mut Reader::default()).filter(|_| node.value.is_str());
        match offset.map(i64::from) {
            Some(offset_ms) => self.replace(&node.span, format!("{{ offset_ms = {offset_ms} }}")),
            None => {
                let example = self.like(&format!("fault = {{ {} = \"-5m\" }}", field.key));
                let message =
                    "expected an offset with its unit (ms, s, m, h, d), of at most 100 years";
                self.advise(node, message, example);
            }
        }
    }

    fn list_codes(&mut self, node: &Node<'_>, status: u16, codes: &[ProblemCode]) {
        let names: Vec<_> = codes.iter().map(|code| format!("\"{code}\"")).collect();
        let page = self
            .notation
            .show(&format!("fault = {{ page = {status} }}"));
        let remedy = format!("{}, or {page} for a proxy's response", names.join(" or "));
        let message = format!("the portal has several errors with the status {status}");
        self.advise(node, &message, Suggestion::Write(remedy));
    }

    /// The error for a name that is not a complete fault. `status` is the value that came with it.
    pub(super) fn explain_fault(
        &self,
        written: &str,
        status: Option<u16>,
        faults: &Forms<'_>,
    ) -> (String, Suggestion) {
        let is_in_name = |it: char| it.is_ascii_alphanumeric() || it == '_' || it == '-';
        let name = written
            .trim()
            .split(|it| !is_in_name(it))
            .next()
            .unwrap_or_default();
        let name = name.to_ascii_lowercase();
        let subject = format!("unknown fault `{}`", sanitize(written));
        let unknown = format!("{subject} ({LIST_COMMAND})");
        let mut numbers = written.split(|it: char| !it.is_ascii_digit());
        let status = status
            .or_else(|| numbers.find_map(|it| it.parse().ok().filter(|it| STATUSES.contains(it))));

        if let Some(example) = example_of(&name, faults) {
            let is_key = faults
                .keys()
                .iter()
                .any(|(key, _)| is_same_name(key, written));
            let message = if is_key {
                format!("`{name}` needs a value")
            } else {
                unknown
            };
            return (message, self.like(&example));
        }
        if let Some(term) = find_term(FAULTS, &name) {
            // The 504 of `error=504` is a status, but that of `timeout=504` is not.
            if let Some(status) = status.filter(|_| term.is_status()) {
                return (unknown, self.like(&format!("fault = {status}")));
            }
            return (unknown, term.suggestion(self.notation));
        }
        if let Some(code) = code_named(&name) {
            let message = format!("`{code}` is a code of the fault `problem`");
            let example = format!("fault = {}", long_problem(code));
            return (message, self.like(&example));
        }
        // The value of a fault in place of its name, such as `expired` for `tls`.
        for (key, schema) in faults.keys() {
            if let Some(value) = Forms::of(schema)
                .keywords()
                .find(|it| is_same_name(it, &name))
            {
                return (
                    unknown,
                    self.like(&format!("fault = {{ {key} = \"{value}\" }}")),
                );
            }
        }
        let keys = faults.keys().into_iter().map(|(key, _)| key);
        let codes = ProblemCode::ALL.iter().map(|code| code.as_str());
        match (
            suggest(&name, codes.chain(faults.keywords()).chain(keys)),
            status,
        ) {
            (Suggestion::DidYouMean(nearest), _) => {
                let example = example_of(&nearest, faults)
                    .unwrap_or_else(|| format!("fault = \"{nearest}\""));
                let example = self.notation.show(&example);
                let message = format!("{subject} (a valid one is {example}; {LIST_COMMAND})");
                (message, Suggestion::DidYouMean(nearest))
            }
            (_, Some(status)) => (unknown, self.like(&format!("fault = {status}"))),
            (_, None) => {
                let common = [
                    "fault = 503",
                    "fault = \"refuse\"",
                    "fault = { delay = \"200ms\" }",
                ];
                let common = common.map(|it| self.notation.show(it)).join(" or ");
                (unknown, Suggestion::Write(format!("it like {common}")))
            }
        }
    }

    /// Suggests an example, which is given as keys of a rule in TOML.
    fn like(&self, keys: &str) -> Suggestion {
        Suggestion::Write(format!("it like {}", self.notation.show(keys)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::catalog::Fault;
    use crate::fault::rule::Injection;

    #[test]
    fn every_fault_has_a_working_example() {
        let schema = Fault::schema();
        let faults = Forms::of(&schema);
        let keys = faults.keys().into_iter().map(|(key, _)| key);
        for name in keys.chain(faults.keywords()) {
            let example = example_of(name, &faults).expect(name);
            Injection::parse("rule", &format!("name = 'r'\n{example}")).expect(name);
        }
    }
}
