//! The methods of text and objects, as in Python.

use minijinja::value::{ValueKind, from_args};
use minijinja::{Error, ErrorKind, State, Value};

/// Each method, with its least and greatest number of arguments.
pub(super) const ALL: [(&str, usize, usize); 29] = [
    ("startswith", 1, 1),
    ("endswith", 1, 1),
    ("lower", 0, 0),
    ("upper", 0, 0),
    ("title", 0, 0),
    ("capitalize", 0, 0),
    ("strip", 0, 1),
    ("lstrip", 0, 1),
    ("rstrip", 0, 1),
    ("removeprefix", 1, 1),
    ("removesuffix", 1, 1),
    ("split", 0, 2),
    ("splitlines", 0, 0),
    ("join", 1, 1),
    ("replace", 2, 3),
    ("find", 1, 1),
    ("rfind", 1, 1),
    ("count", 1, 1),
    ("isdigit", 0, 0),
    ("isnumeric", 0, 0),
    ("isalpha", 0, 0),
    ("isalnum", 0, 0),
    ("isspace", 0, 0),
    ("islower", 0, 0),
    ("isupper", 0, 0),
    ("get", 2, 2),
    ("keys", 0, 0),
    ("values", 0, 0),
    ("items", 0, 0),
];

pub(super) fn check_arguments(name: &str, count: usize) -> Result<(), String> {
    match ALL
        .iter()
        .find(|it| it.0 == name && !(it.1..=it.2).contains(&count))
    {
        None => Ok(()),
        Some(("get", ..)) => Err(
            "calls `get` without a default; write `.get(NAME, DEFAULT)` or `[NAME] is defined`"
                .to_owned(),
        ),
        Some((_, least, most)) => Err(format!(
            "gives `{name}` {count} arguments instead of {}",
            count.clamp(*least, *most)
        )),
    }
}

/// The first operand is the receiver. The number of the others has been checked.
pub(super) fn call(
    state: &mut State<'_, '_>,
    name: &str,
    operands: &[Value],
) -> Result<Value, Error> {
    let receiver = &operands[0];
    let arguments = &operands[1..];
    let invalid = || Error::from(ErrorKind::InvalidOperation);
    if receiver.kind() == ValueKind::Map {
        return match (name, arguments) {
            ("get", [key, default]) => {
                state.apply_filter("default", &[receiver.get_item(key)?, default.clone()])
            }
            ("keys", _) => state.apply_filter("list", operands),
            ("values", _) => receiver
                .try_iter()?
                .map(|key| receiver.get_item(&key))
                .collect(),
            ("items", _) => state.apply_filter("items", operands),
            _ => Err(invalid()),
        };
    }
    let text = receiver.as_str().ok_or_else(invalid)?;
    let part = || arguments[0].as_str().ok_or_else(invalid);
    let all = |test: fn(char) -> bool| Value::from(!text.is_empty() && text.chars().all(test));
    let position =
        |at: Option<usize>| at.map_or(Value::from(-1), |at| text[..at].chars().count().into());
    Ok(match name {
        "lower" | "upper" | "title" | "capitalize" | "split" | "replace" => {
            state.apply_filter(name, operands)?
        }
        "strip" => state.apply_filter("trim", operands)?,
        "splitlines" => state.apply_filter("lines", operands)?,
        "join" => state.apply_filter("join", &[arguments[0].clone(), receiver.clone()])?,
        "islower" => state.perform_test("lower", operands)?.into(),
        "isupper" => state.perform_test("upper", operands)?.into(),
        "startswith" | "endswith" => {
            let choices = if super::compare::is_list(&arguments[0]) {
                arguments[0].try_iter()?.collect()
            } else {
                arguments.to_vec()
            };
            let choices: Option<Vec<_>> = choices.iter().map(Value::as_str).collect();
            let fits = |it: &str| {
                if name == "startswith" {
                    text.starts_with(it)
                } else {
                    text.ends_with(it)
                }
            };
            choices.ok_or_else(invalid)?.into_iter().any(fits).into()
        }
        "lstrip" | "rstrip" => {
            let (set,): (Option<&str>,) = from_args(arguments)?;
            let is_stripped = |char: char| set.map_or(char.is_whitespace(), |it| it.contains(char));
            match name {
                "lstrip" => text.trim_start_matches(is_stripped).into(),
                _ => text.trim_end_matches(is_stripped).into(),
            }
        }
        "removeprefix" => text.strip_prefix(part()?).unwrap_or(text).into(),
        "removesuffix" => text.strip_suffix(part()?).unwrap_or(text).into(),
        "find" => position(text.find(part()?)),
        "rfind" => position(text.rfind(part()?)),
        "count" => text.matches(part()?).count().into(),
        "isdigit" => all(|it| it.is_ascii_digit()),
        "isnumeric" => all(char::is_numeric),
        "isalpha" => all(char::is_alphabetic),
        "isalnum" => all(char::is_alphanumeric),
        "isspace" => all(char::is_whitespace),
        _ => return Err(invalid()),
    })
}
