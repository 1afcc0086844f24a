//! The methods of text and objects, as in Python.

use minijinja::value::{ValueKind, from_args};
use minijinja::{Error, ErrorKind, State, Value};

use super::syntax::ExpressionError;

/// A method and the number of arguments that it accepts.
pub(super) struct Method {
    pub(super) name: &'static str,
    arguments_min: usize,
    arguments_max: usize,
}

impl Method {
    const fn new(name: &'static str, arguments_min: usize, arguments_max: usize) -> Self {
        Self {
            name,
            arguments_min,
            arguments_max,
        }
    }
}

pub(super) const ALL: [Method; 29] = [
    Method::new("startswith", 1, 1),
    Method::new("endswith", 1, 1),
    Method::new("lower", 0, 0),
    Method::new("upper", 0, 0),
    Method::new("title", 0, 0),
    Method::new("capitalize", 0, 0),
    Method::new("strip", 0, 1),
    Method::new("lstrip", 0, 1),
    Method::new("rstrip", 0, 1),
    Method::new("removeprefix", 1, 1),
    Method::new("removesuffix", 1, 1),
    Method::new("split", 0, 2),
    Method::new("splitlines", 0, 0),
    Method::new("join", 1, 1),
    Method::new("replace", 2, 3),
    Method::new("find", 1, 1),
    Method::new("rfind", 1, 1),
    Method::new("count", 1, 1),
    Method::new("isdigit", 0, 0),
    Method::new("isnumeric", 0, 0),
    Method::new("isalpha", 0, 0),
    Method::new("isalnum", 0, 0),
    Method::new("isspace", 0, 0),
    Method::new("islower", 0, 0),
    Method::new("isupper", 0, 0),
    Method::new("get", 2, 2),
    Method::new("keys", 0, 0),
    Method::new("values", 0, 0),
    Method::new("items", 0, 0),
];

/// Checks the number of arguments of a known method.
pub(super) fn check_arguments(name: &str, count: usize) -> Result<(), ExpressionError> {
    let Some(method) = ALL.iter().find(|method| method.name == name) else {
        return Ok(());
    };
    let expected = count.clamp(method.arguments_min, method.arguments_max);
    if count == expected {
        Ok(())
    } else if name == "get" {
        Err(ExpressionError::from(
            "calls `get` without a default; write `.get(NAME, DEFAULT)` or `[NAME] is defined`",
        ))
    } else {
        Err(format!("gives `{name}` {count} arguments instead of {expected}").into())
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
            let fits = |affix: &str| {
                if name == "startswith" {
                    text.starts_with(affix)
                } else {
                    text.ends_with(affix)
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
