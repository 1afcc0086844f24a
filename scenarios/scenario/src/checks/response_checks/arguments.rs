//! Checks the arguments of filters, tests and functions before the run.
//!
//! minijinja checks them only during a call, and does not publish its signatures. A test compares
//! these tables with its behaviour.

use self::Parameter::{Either, Named, Optional, Required, RequiredEither, Rest};
use super::syntax::{Node, Operation};
use crate::format::validation::sanitize;

/// Why the arguments of a call are rejected. A message continues a sentence about the expression.
#[derive(Debug, thiserror::Error)]
pub(super) enum ArgumentError {
    #[error("gives `map` too few arguments; write `map('FILTER')` or `map(attribute='NAME')`")]
    IncompleteMap,
    #[error("gives `{filter}` named arguments; list them by position")]
    NamedInSelection { filter: String },
    #[error("gives `{name}` {problem}; write `{usage}`")]
    Mismatch {
        /// The filter, test or function.
        name: String,
        problem: Mismatch,
        usage: String,
    },
}

/// How the arguments of a call differ from its parameters.
#[derive(Debug, thiserror::Error)]
pub(super) enum Mismatch {
    #[error("too many arguments")]
    TooMany,
    #[error("too few arguments")]
    TooFew,
    #[error("the unknown named argument `{0}`")]
    UnknownName(String),
    #[error("the argument `{0}` twice")]
    Repeated(&'static str),
    #[error("text as `{0}`, which is a number")]
    TextForNumber(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Parameter {
    /// Required, and passed by position.
    Required(&'static str),
    /// Required, and passed by position or by name.
    RequiredEither(&'static str),
    /// Optional, and passed by position.
    Optional(&'static str),
    /// Optional, and passed by position or by name.
    Either(&'static str),
    /// Optional, and passed by name.
    Named(&'static str),
    /// Any number of further arguments, passed by position.
    Rest,
}

/// The parameters that never accept text.
const NUMERIC: [&str; 9] = [
    "base",
    "count",
    "divisor",
    "maxsplits",
    "precision",
    "start_or_stop",
    "step",
    "stop",
    "width",
];

/// `None` if the filter takes any arguments. Those that call another filter or a test are in
/// [`check_filter`].
fn filter_parameters(name: &str) -> Option<&'static [Parameter]> {
    Some(match name {
        "format" => return None,
        "attr" => &[Required("name")],
        "batch" | "slice" => &[Required("count"), Optional("fill_with")],
        "chain" | "zip" => &[Rest],
        "default" | "d" => &[Optional("value"), Optional("if_false")],
        "dictsort" => &[Named("by"), Named("case_sensitive"), Named("reverse")],
        "float" => &[Either("default")],
        "groupby" => &[
            RequiredEither("attribute"),
            Named("default"),
            Named("case_sensitive"),
        ],
        "indent" => &[Either("width"), Either("first"), Either("blank")],
        "int" => &[Either("default"), Either("base")],
        "join" => &[Either("d"), Either("attribute")],
        "min" | "max" | "unique" => &[Named("attribute"), Named("case_sensitive")],
        "replace" => &[Required("old"), Required("new"), Either("count")],
        "round" => &[Either("precision"), Either("method")],
        "sort" => &[
            Named("attribute"),
            Named("case_sensitive"),
            Named("reverse"),
        ],
        "split" => &[Optional("separator"), Optional("maxsplits")],
        "sum" => &[Either("attribute"), Either("start")],
        "tojson" => &[Either("indent")],
        "trim" => &[Optional("characters")],
        _ => &[],
    })
}

fn test_parameters(name: &str) -> &'static [Parameter] {
    match name {
        "divisibleby" => &[Required("divisor")],
        "startingwith" | "endingwith" => &[Required("text")],
        "in" => &[Required("container")],
        "sameas" | "eq" | "equalto" | "==" | "ne" | "!=" | "lt" | "lessthan" | "<" | "le"
        | "<=" | "gt" | "greaterthan" | ">" | "ge" | ">=" => &[Required("other")],
        _ => &[],
    }
}

/// The arguments of a call, without the value that is filtered or tested.
#[derive(Debug, Clone, Copy)]
struct Arguments<'a> {
    positional: &'a [Node],
    /// Names and values alternate.
    named: &'a [Node],
}

impl<'a> Arguments<'a> {
    fn of(operands: &'a [Node]) -> Self {
        match operands {
            [
                positional @ ..,
                Node::Apply(Operation::NamedArguments, named),
            ] => Self { positional, named },
            positional => Self {
                positional,
                named: &[],
            },
        }
    }

    fn named(self) -> impl Iterator<Item = (&'a str, &'a Node)> {
        let pairs = self.named.chunks_exact(2);
        pairs.filter_map(|pair| Some((pair[0].text()?, &pair[1])))
    }

    /// The first positional argument, and all others.
    fn split_first(self) -> Option<(&'a Node, Self)> {
        let (first, positional) = self.positional.split_first()?;
        Some((first, Self { positional, ..self }))
    }
}

/// The names of filters and tests must have been checked.
pub(super) fn validate(node: &Node) -> Result<(), ArgumentError> {
    match node {
        Node::Apply(Operation::Filter(name), operands) => {
            check_filter(name, Arguments::of(operands.get(1..).unwrap_or_default()))
        }
        Node::Apply(Operation::Test(name), operands) => {
            check(name, test_parameters(name), Arguments::of(&operands[1..]))
        }
        Node::Apply(Operation::Function(name), operands) => {
            check_function(name, Arguments::of(operands))
        }
        _ => Ok(()),
    }
}

fn check_function(name: &str, arguments: Arguments<'_>) -> Result<(), ArgumentError> {
    if name == "range" {
        let parameters = [
            Required("start_or_stop"),
            Optional("stop"),
            Optional("step"),
        ];
        return check(name, &parameters, arguments);
    }
    // `dict` takes any names.
    let positional = Arguments {
        named: &[],
        ..arguments
    };
    check(name, &[Optional("object")], positional)
}

fn check_filter(name: &str, arguments: Arguments<'_>) -> Result<(), ArgumentError> {
    match (name, arguments.split_first()) {
        ("map", Some((filter, rest))) => filter
            .text()
            .map_or(Ok(()), |filter| check_filter(filter, rest)),
        ("map", None) if arguments.named().all(|(name, _)| name != "attribute") => {
            Err(ArgumentError::IncompleteMap)
        }
        ("map", None) => check(name, &[Named("attribute"), Named("default")], arguments),
        ("select" | "reject", _) => check_selection(name, arguments),
        ("selectattr" | "rejectattr", Some((_, rest))) => check_selection(name, rest),
        ("selectattr" | "rejectattr", None) => {
            let parameters = [Required("attribute"), Optional("test"), Rest];
            check(name, &parameters, arguments)
        }
        _ => filter_parameters(name).map_or(Ok(()), |it| check(name, it, arguments)),
    }
}

/// `arguments` are the name of a test and its arguments, or empty.
fn check_selection(filter: &str, arguments: Arguments<'_>) -> Result<(), ArgumentError> {
    match arguments.split_first() {
        Some((test, rest)) => test
            .text()
            .map_or(Ok(()), |test| check(test, test_parameters(test), rest)),
        None if arguments.named.is_empty() => Ok(()),
        None => Err(ArgumentError::NamedInSelection {
            filter: filter.to_owned(),
        }),
    }
}

fn check(
    name: &str,
    parameters: &[Parameter],
    arguments: Arguments<'_>,
) -> Result<(), ArgumentError> {
    match find_problem(parameters, arguments) {
        Some(problem) => Err(ArgumentError::Mismatch {
            name: name.to_owned(),
            problem,
            usage: usage(name, parameters),
        }),
        None => Ok(()),
    }
}

fn find_problem(parameters: &[Parameter], arguments: Arguments<'_>) -> Option<Mismatch> {
    // Positional parameters come first in each table.
    let positions = parameters.iter().filter(|it| !matches!(it, Named(_)));
    if arguments.positional.len() > positions.count() && !parameters.contains(&Rest) {
        return Some(Mismatch::TooMany);
    }
    let mut bound: Vec<(Parameter, &Node)> = parameters
        .iter()
        .copied()
        .zip(arguments.positional)
        .collect();
    for (name, value) in arguments.named() {
        let Some(parameter) = parameters.iter().find(|it| it.accepts_name(name)) else {
            return Some(Mismatch::UnknownName(sanitize(name)));
        };
        if bound.iter().any(|(other, _)| other == parameter) {
            return Some(Mismatch::Repeated(parameter.name()));
        }
        bound.push((*parameter, value));
    }
    let is_missing = |parameter: &Parameter| {
        matches!(parameter, Required(_) | RequiredEither(_))
            && bound.iter().all(|(other, _)| other != parameter)
    };
    if parameters.iter().any(is_missing) {
        return Some(Mismatch::TooFew);
    }
    let (parameter, _) = bound
        .iter()
        .find(|(parameter, value)| NUMERIC.contains(&parameter.name()) && value.text().is_some())?;
    Some(Mismatch::TextForNumber(parameter.name()))
}

/// Such as `replace(old, new, [count])`.
fn usage(name: &str, parameters: &[Parameter]) -> String {
    if parameters.is_empty() {
        return name.to_owned();
    }
    let describe = |parameter: &Parameter| match parameter {
        Required(_) | RequiredEither(_) | Rest => parameter.name().to_owned(),
        Optional(name) | Either(name) => format!("[{name}]"),
        Named(name) => format!("[{name}=…]"),
    };
    let parameters: Vec<_> = parameters.iter().map(describe).collect();
    format!("{name}({})", parameters.join(", "))
}

impl Parameter {
    fn name(self) -> &'static str {
        match self {
            Required(name) | RequiredEither(name) | Optional(name) | Either(name) | Named(name) => {
                name
            }
            Rest => "…",
        }
    }

    fn accepts_name(self, name: &str) -> bool {
        matches!(self, RequiredEither(_) | Either(_) | Named(_)) && self.name() == name
    }
}

#[cfg(test)]
mod tests {
    use minijinja::value::Kwargs;
    use minijinja::{Environment, Error, State, Value};

    use super::*;

    /// All of minijinja's, except those that take any arguments or call another.
    const FILTERS: &str = "safe escape e lower upper title capitalize replace length count dictsort items reverse trim join \
        split lines default d round abs int float attr first last min max sort list string bool batch slice sum indent groupby \
        unique chain zip pprint tojson";
    const TESTS: &str = "undefined defined none safe escaped boolean odd even divisibleby number integer int float string \
        sequence iterable mapping startingwith endingwith lower upper sameas eq equalto == ne != lt lessthan < le <= gt \
        greaterthan > ge >= in true false filter test";

    /// Whether minijinja accepts some call with this many positional arguments, followed by
    /// `named`.
    fn has_valid_call(
        count: usize,
        named: Option<&str>,
        call: impl Fn(&mut State<'_, '_>, &[Value]) -> Result<(), Error>,
    ) -> bool {
        let object = Value::from_pairs([("a", 1)]);
        let subjects = [
            Value::from("1"),
            Value::from(1),
            Value::from(Vec::<Value>::new()),
            object,
        ];
        let fillers = [Value::from(()), Value::from(2), Value::from("a")];
        let environment = Environment::new();
        subjects.iter().any(|subject| {
            fillers.iter().any(|filler| {
                let mut operands = vec![subject.clone()];
                operands.resize(1 + count, filler.clone());
                fillers.iter().any(|value| {
                    let named =
                        named.map(|name| [(name, value.clone())].into_iter().collect::<Kwargs>());
                    let mut operands = operands.clone();
                    operands.extend(named.map(Value::from));
                    call(&mut environment.empty_state(), &operands).is_ok()
                })
            })
        })
    }

    fn is_accepted(parameters: &[Parameter], count: usize) -> bool {
        let positional: Vec<_> = (0..count).map(|_| Node::Constant(1.into())).collect();
        find_problem(parameters, Arguments::of(&positional)).is_none()
    }

    #[test]
    fn filter_signatures_match_minijinja() {
        let mut wrong = Vec::new();
        for name in FILTERS.split_whitespace() {
            let call = |state: &mut State<'_, '_>, operands: &[Value]| {
                state.apply_filter(name, operands).map(drop)
            };
            let parameters = filter_parameters(name).unwrap();
            for count in 0..6 {
                if is_accepted(parameters, count) != has_valid_call(count, None, call) {
                    wrong.push(format!("{name} with {count} arguments"));
                }
            }
            for parameter in parameters.iter().filter(|it| it.accepts_name(it.name())) {
                if !(0..3).any(|count| has_valid_call(count, Some(parameter.name()), call)) {
                    wrong.push(format!("{name} with {parameter:?}"));
                }
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn test_signatures_match_minijinja() {
        for name in TESTS.split_whitespace() {
            let call = |state: &mut State<'_, '_>, operands: &[Value]| {
                state.perform_test(name, operands).map(drop)
            };
            for count in 0..4 {
                assert_eq!(
                    is_accepted(test_parameters(name), count),
                    has_valid_call(count, None, call),
                    "{name} with {count} arguments"
                );
            }
        }
    }
}
