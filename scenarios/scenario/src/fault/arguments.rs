//! A fault rule as it is typed in a shell: in the arguments of `mock-portal fault add`, or in the
//! one value of `loadgen --fault`.
//!
//! The words are assembled into TOML, so that the parser of scenario files decides what they mean.

use serde_json::{Value, json};

use super::rule::Injection;
use crate::format::short_forms::notation::Notation;
use crate::format::validation::{Suggestion, ValidationError, ValidationErrors, sanitize};

const OPTION_EXAMPLES: &str = "examples: 503,at=40s,lasts=10s or delay=2s,endpoint=sync,share=30% or \
                               problem.code=429,problem.retry_after=30s";

/// The parts of a rule, as they were typed.
#[derive(Debug)]
pub struct RuleArguments<'a> {
    pub name: &'a str,
    /// Such as `503` or `delay=2s`.
    pub fault: &'a str,
    /// Such as `endpoint=sync,share=30%`.
    pub when: &'a str,
    pub times: Option<Value>,
    pub lasts: &'a str,
}

/// Why typed words are not a rule.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidArguments {
    #[error(
        "expected KEY=VALUE in the fault and in --when, with commas between several; {}",
        RuleArguments::EXAMPLES
    )]
    Syntax,
    #[error("expected one fault and then KEY=VALUE, with commas between them; {OPTION_EXAMPLES}")]
    OptionSyntax,
    #[error("`{0}` is given twice")]
    Repeated(String),
    #[error("{}", describe(errors, examples))]
    Rule {
        errors: ValidationErrors,
        examples: &'static str,
    },
}

/// The examples follow only an error that suggests no particular fix.
fn describe(errors: &ValidationErrors, examples: &str) -> String {
    let mut messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let is_vague =
        |it: &ValidationError| matches!(it.suggestion, None | Some(Suggestion::OneOf(_)));
    if errors.iter().any(is_vague) {
        messages.push(examples.to_owned());
    }
    messages.join("; ")
}

impl RuleArguments<'_> {
    /// The forms that `mock-portal fault add` takes.
    pub const EXAMPLES: &'static str = "examples: 503, refuse, delay=2s, problem.code=429,problem.retry_after=30s, --when endpoint=sync,share=30%; see `mock-portal fault kinds`";

    /// Parses the arguments of `mock-portal fault add`.
    ///
    /// # Errors
    /// If they are not a valid rule.
    pub fn parse(&self) -> Result<Injection, InvalidArguments> {
        self.parse_in(Notation::CommandLine)
    }

    fn parse_in(&self, notation: Notation) -> Result<Injection, InvalidArguments> {
        let parse = |fault: &str, when: &str| {
            let fault = if fault.contains('=') {
                inline_table(fault)
            } else {
                json!(fault.trim().trim_matches('"')).to_string()
            };
            let times = self.times.as_ref().map(|it| format!("times = {it}\n"));
            let text = format!(
                "name = {}\nfault = {fault}\nwhen = {}\nlasts = {}\n{}",
                json!(self.name),
                inline_table(when),
                json!(self.lasts),
                times.unwrap_or_default(),
            );
            Injection::parse_in(notation, "rule", &text)
        };
        let (syntax_error, examples) = if notation == Notation::FaultOption {
            (InvalidArguments::OptionSyntax, OPTION_EXAMPLES)
        } else {
            (InvalidArguments::Syntax, Self::EXAMPLES)
        };

        parse(self.fault, self.when)
            .or_else(|_| parse(&quote_values(self.fault), &quote_values(self.when)))
            .map_err(|errors| {
                // A syntax error describes the assembled text. The error type marks it
                // only by its message.
                if errors.iter().any(|it| it.what.starts_with("not TOML")) {
                    syntax_error
                } else {
                    InvalidArguments::Rule { errors, examples }
                }
            })
    }
}

/// A value of `--fault`, such as `503,share=30%,at=40s`, divided into its parts.
#[derive(Debug, Default)]
pub(crate) struct FaultOption<'a> {
    pub(crate) at: Option<&'a str>,
    name: Option<&'a str>,
    lasts: Option<&'a str>,
    times: Option<&'a str>,
    fault: Vec<&'a str>,
    when: Vec<&'a str>,
}

impl<'a> FaultOption<'a> {
    pub(crate) fn split(text: &'a str) -> Result<Self, InvalidArguments> {
        let first_word = |item: &'a str| item.split(['.', '=', ' ']).next();
        let mut option = Self::default();
        for item in split_at_commas(text) {
            let (key, value) = item.split_once('=').unwrap_or((item, ""));
            let setting = match key.trim() {
                "at" => &mut option.at,
                "name" => &mut option.name,
                "lasts" | "duration" | "for" => &mut option.lasts,
                "times" => &mut option.times,
                _ => {
                    // A fault can have several items, as in
                    // `problem.code=429,problem.retry_after=30s`.
                    let first = option.fault.first().copied();
                    if first.is_none_or(|first| first_word(first) == first_word(item)) {
                        option.fault.push(item);
                    } else {
                        option.when.push(item.trim_start_matches("when."));
                    }
                    continue;
                }
            };
            let value = value.trim().trim_matches(['"', '\'']);
            if setting.replace(value).is_some() {
                return Err(InvalidArguments::Repeated(sanitize(key.trim())));
            }
        }
        if option.fault.is_empty() {
            return Err(InvalidArguments::OptionSyntax);
        }
        Ok(option)
    }

    pub(crate) fn to_injection(
        &self,
        default_name: &str,
        default_lasts: &str,
    ) -> Result<Injection, InvalidArguments> {
        let number = |text: &str| {
            text.parse::<i64>()
                .map_or_else(|_| text.into(), Value::from)
        };
        let arguments = RuleArguments {
            name: self.name.unwrap_or(default_name),
            fault: &self.fault.join(","),
            when: &self.when.join(","),
            times: self.times.map(number),
            lasts: self.lasts.unwrap_or(default_lasts),
        };
        arguments.parse_in(Notation::FaultOption)
    }
}

/// The items between the commas that are outside of brackets and strings.
fn split_at_commas(text: &str) -> Vec<&str> {
    let mut items = Vec::new();
    let mut depth = 0;
    let mut start = 0;
    let mut offset = 0;
    while let Some(first) = text[offset..].chars().next() {
        let mut length = first.len_utf8();
        match first {
            '"' | '\'' => length = string_length(&text[offset..], first).unwrap_or(length),
            '{' | '[' => depth += 1,
            '}' | ']' => depth -= 1,
            ',' if depth == 0 => {
                items.push(text[start..offset].trim());
                start = offset + length;
            }
            _ => {}
        }
        offset += length;
    }
    items.push(text[start..].trim());
    items.retain(|item| !item.is_empty());
    items
}

/// Adds the braces, unless they were copied from a scenario file.
fn inline_table(keys: &str) -> String {
    if keys.trim_start().starts_with('{') {
        keys.to_owned()
    } else {
        format!("{{ {keys} }}")
    }
}

/// Quotes each bare value in TOML that is neither a number nor a boolean. A shell removes the
/// quotes of `delay="2s"`.
fn quote_values(mut text: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || "=,{}[]\"'".contains(c);
    let mut quoted = String::new();
    let mut follows_key = false;
    while let Some(first) = text.chars().next() {
        let length = match first {
            '"' | '\'' => string_length(text, first),
            _ if is_separator(first) => Some(first.len_utf8()),
            _ => text.find(is_separator),
        };
        let (token, rest) = text.split_at(length.unwrap_or(text.len()));
        follows_key |= first == '=';
        let ends_value = matches!(
            rest.trim_start().chars().next(),
            None | Some(',' | '}' | ']')
        );
        let is_literal = token.parse::<bool>().is_ok()
            || token.replace('_', "").parse().is_ok_and(f64::is_finite);
        if follows_key && ends_value && !is_separator(first) && !is_literal {
            quoted += &json!(token).to_string();
        } else {
            quoted += token;
        }
        text = rest;
    }
    quoted
}

/// The length of the string at the start of `text`, with both quotes.
fn string_length(text: &str, quote: char) -> Option<usize> {
    let mut characters = text.char_indices().skip(1);
    loop {
        match characters.next()? {
            (_, '\\') if quote == '"' => characters.next()?,
            (end, character) if character == quote => return Some(end + 1),
            _ => continue,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_means_the_same_as_the_arguments() {
        for (option, fault, when) in [
            ("503,at=40s", "503", ""),
            (" at = 1s , refuse ,", "refuse", ""),
            (
                "problem.code=429,share=30%,problem.retry_after=30s,when.endpoint=sync",
                "problem.code=429,problem.retry_after=30s",
                "share=30%,endpoint=sync",
            ),
            (
                "delay.uniform=[1s,2s],node=[a-1,b-*]",
                "delay.uniform=[1s,2s]",
                "node=[a-1,b-*]",
            ),
            (
                r#"content_type="a,at=1s",agent_version={below=1.5.0}"#,
                r#"content_type="a,at=1s""#,
                "agent_version.below=1.5.0",
            ),
        ] {
            let arguments = RuleArguments {
                name: "x",
                fault,
                when,
                times: None,
                lasts: "5s",
            };
            let injection = FaultOption::split(option).unwrap().to_injection("x", "5s");
            assert_eq!(injection.unwrap(), arguments.parse().unwrap(), "{option}");
        }
    }

    #[test]
    fn quotes_only_bare_text_values() {
        for (text, expected) in [
            ("delay=2s", r#"delay="2s""#),
            (
                "delay.uniform = [1s, 1.5s]",
                r#"delay.uniform = ["1s", "1.5s"]"#,
            ),
            (
                "problem={code=internal,empty=true}",
                r#"problem={code="internal",empty=true}"#,
            ),
            (
                "node=é-*,share=0.3,agent_version=1.4.0",
                r#"node="é-*",share=0.3,agent_version="1.4.0""#,
            ),
        ] {
            assert_eq!(quote_values(text), expected);
        }
        for unchanged in [
            "refuse",
            "clock.offset_ms=-90_000",
            r#"a="b\"=c,d", e='f=g,\'"#,
            "a=\"open",
            "",
        ] {
            assert_eq!(quote_values(unchanged), unchanged);
        }
    }
}
