//! The reasons why an expression cannot be evaluated.

/// Why an expression has no result. A message continues a sentence about the expression, and never
/// quotes the response.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum EvaluationError {
    #[error(
        "uses a missing field or header{}; test it with `is defined`, or add `| default(…)`",
        .path.as_ref().map(|path| format!(", `{path}`")).unwrap_or_default()
    )]
    Missing { path: Option<String> },
    #[error(
        "cannot be evaluated: `{name}` does not accept the {} that it got ({}); test or convert the value first",
        if .operand_types.len() == 1 { "value" } else { "values" },
        .operand_types.join(" and ")
    )]
    Inapplicable {
        /// The operator, filter, test, method or function.
        name: String,
        operand_types: Vec<&'static str>,
    },
    #[error("exceeds its cost limit")]
    TooCostly,
    #[error("gives {actual_type} instead of true or false; compare it, or add `is defined`")]
    NotBoolean { actual_type: &'static str },
    #[error("compares {left_type} with {right_type}; {remedy}")]
    TypeMismatch {
        left_type: &'static str,
        right_type: &'static str,
        remedy: &'static str,
    },
    #[error(
        "orders numbers as text; convert both with `| float`, or write a version with three parts"
    )]
    OrderedAsText,
    #[error(
        "sorts numbers or versions as text; convert numbers with `| map('float')`, or compare versions with `| select('gt', VERSION)`"
    )]
    SortedAsText,
    #[error("converts text to a boolean; compare it, as in `== 'true'`")]
    TextAsBoolean,
    #[error("applies `{filter}` to null; test it with `is not none` first")]
    FilterOnNull { filter: String },
}
