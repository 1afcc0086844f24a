//! The typed value of a parameter.

use std::fmt;

use toml::de::DeValue;

use super::assignment::check_text;
use crate::format::draft::quoted;
use crate::format::form::{Node, Reader};

pub(super) const VALUE_BYTES_MAX: usize = 1_000;

/// `Display` writes it as `--set` takes it.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    Text(String),
    Integer(i64),
    /// Finite.
    Float(f64),
    Boolean(bool),
}

/// An assigned value does not have the type of the default, which each variant holds.
#[derive(Debug, thiserror::Error)]
pub(super) enum TypeMismatch {
    #[error("expected a whole number, because the parameter's default is {0}")]
    Integer(i64),
    #[error(
        "expected a whole number, because the parameter's default is {0}; if the key takes fractions, make the default {0}.0"
    )]
    Fraction(i64),
    #[error("expected a number, because the parameter's default is {0:?}")]
    Float(f64),
    #[error(
        "expected a number, because the parameter's default is {0}; to use percentages, make it one, such as \"10%\""
    )]
    Percentage(Value),
    #[error("expected true or false, because the parameter's default is {0}")]
    Boolean(bool),
}

impl Value {
    /// Reads a default.
    pub(super) fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let value = match node.value {
            DeValue::String(text) => {
                if let Err(error) = check_text(text) {
                    reader.report(node, error.to_string(), None);
                    return None;
                }
                Some(Self::Text(text.clone().into_owned()))
            }
            DeValue::Integer(integer) => i64::from_str_radix(integer.as_str(), integer.radix())
                .ok()
                .map(Self::Integer),
            DeValue::Float(float) => finite(float.as_str()).map(Self::Float),
            DeValue::Boolean(boolean) => Some(Self::Boolean(*boolean)),
            DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => None,
        };
        if value.is_none() {
            reader.report_type_error(node, "a string, a finite 64-bit number, true or false");
        }
        value
    }

    /// Parses the text of an assignment as the type of this default.
    pub(super) fn parse_same_type(&self, text: &str) -> Result<Self, TypeMismatch> {
        let is_percentage = text.ends_with('%');
        match *self {
            Self::Text(_) => Ok(Self::Text(text.to_owned())),
            Self::Integer(_) | Self::Float(_) if is_percentage => {
                Err(TypeMismatch::Percentage(self.clone()))
            }
            Self::Integer(default) => text.parse().map(Self::Integer).map_err(|_| {
                if finite(text).is_some_and(|number| number.fract() != 0.0) {
                    TypeMismatch::Fraction(default)
                } else {
                    TypeMismatch::Integer(default)
                }
            }),
            Self::Float(default) => finite(text)
                .map(Self::Float)
                .ok_or(TypeMismatch::Float(default)),
            Self::Boolean(default) => text
                .parse()
                .map(Self::Boolean)
                .map_err(|_| TypeMismatch::Boolean(default)),
        }
    }

    /// The value in TOML.
    pub(super) fn literal(&self) -> String {
        match self {
            Self::Text(text) => quoted(text),
            // Unlike `Display`, this always has a decimal point or an exponent.
            Self::Float(float) => format!("{float:?}"),
            Self::Integer(_) | Self::Boolean(_) => self.to_string(),
        }
    }
}

fn finite(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::Integer(integer) => integer.fmt(f),
            Self::Float(float) => float.fmt(f),
            Self::Boolean(boolean) => boolean.fmt(f),
        }
    }
}
