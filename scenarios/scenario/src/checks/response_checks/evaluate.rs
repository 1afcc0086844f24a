//! Evaluates an expression strictly and in bounded memory. minijinja supplies arithmetic, filters
//! and tests.
//!
//! An error never quotes the response.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use minijinja::value::{Kwargs, ValueKind};
use minijinja::{Environment, Error, ErrorKind, Expression, State, UndefinedBehavior, Value};

use super::compare::{self, is_list, type_name};
use super::error::EvaluationError;
use super::methods;
use super::syntax::{Node, Operation};

/// minijinja's budget for one evaluation. A unit pays for [`BYTES_PER_FUEL`].
const FUEL: u64 = 20_000;
const BYTES_PER_FUEL: usize = 64;
/// The total size of all computed values. Fuel counts a repeated item once, although printing it
/// makes copies.
const BYTES_MAX: usize = 8 << 20;
const ITEM_BYTES: usize = 32;
const INDENT_MAX: usize = 8;

static ENVIRONMENT: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_fuel(Some(FUEL));
    environment
});

static OPERATORS: LazyLock<BTreeMap<&str, Expression<'static, 'static>>> = LazyLock::new(|| {
    let sources = [
        "-a", "a + b", "a - b", "a * b", "a / b", "a // b", "a % b", "a ** b", "a ~ b", "a[b:c:d]",
    ];
    let compile = |source| {
        LazyLock::force(&ENVIRONMENT)
            .compile_expression(source)
            .expect("the operators are valid")
    };
    sources.map(|it| (it, compile(it))).into()
});

pub(super) fn is_filter(name: &str) -> bool {
    minijinja::tests::is_filter(&ENVIRONMENT.empty_state(), name)
}

pub(super) fn is_test(name: &str) -> bool {
    minijinja::tests::is_test(&ENVIRONMENT.empty_state(), name)
}

pub(super) fn is_true(
    node: &Node,
    variables: &BTreeMap<&str, Value>,
) -> Result<bool, EvaluationError> {
    let mut evaluator = Evaluator {
        variables,
        state: None,
        bytes_left: BYTES_MAX,
    };
    match evaluator.required(node)? {
        value if value.kind() == ValueKind::Bool => Ok(value.is_true()),
        value => Err(compare::not_boolean(&value)),
    }
}

fn inapplicable(name: &str, operands: &[Value]) -> EvaluationError {
    EvaluationError::Inapplicable {
        name: name.to_owned(),
        operand_types: operands.iter().map(type_name).collect(),
    }
}

/// Replaces an error of minijinja, whose message could quote the response.
fn classify(error: &Error, name: &str, operands: &[Value]) -> EvaluationError {
    match error.kind() {
        ErrorKind::UndefinedError => EvaluationError::Missing { path: None },
        ErrorKind::OutOfFuel => EvaluationError::TooCostly,
        _ => inapplicable(name, operands),
    }
}

/// Follows a path such as `a.0.b`.
fn attribute(item: &Value, path: &str) -> Value {
    path.trim().split('.').fold(item.clone(), |value, name| {
        let key = name
            .parse::<usize>()
            .map_or_else(|_| name.into(), Value::from);
        value.get_item(&key).unwrap_or_default()
    })
}

/// The argument of this name, or else the one at `position`.
fn argument(operands: &[Value], name: &str, position: Option<usize>) -> Option<Value> {
    let named = operands
        .last()
        .filter(|it| it.is_kwargs())
        .and_then(|it| it.get_attr(name).ok());
    let positional = || {
        operands
            .get(position?)
            .filter(|it| !it.is_kwargs())
            .cloned()
    };
    named.filter(|it| !it.is_undefined()).or_else(positional)
}

struct Evaluator<'a> {
    variables: &'a BTreeMap<&'a str, Value>,
    /// Created on first use, because most checks only compare values and never call minijinja.
    state: Option<State<'static, 'static>>,
    bytes_left: usize,
}

impl Evaluator<'_> {
    fn required(&mut self, node: &Node) -> Result<Value, EvaluationError> {
        let value = self.optional(node)?;
        if value.is_undefined() {
            return Err(EvaluationError::Missing { path: node.path() });
        }
        Ok(value)
    }

    fn optional(&mut self, node: &Node) -> Result<Value, EvaluationError> {
        let (operation, nodes) = match node {
            Node::Constant(value) => return Ok(value.clone()),
            Node::Variable(name) => return Ok(self.variables[name].clone()),
            Node::Apply(operation, nodes) => (operation, nodes),
        };
        // These choose among their operands, so `default(other.field)` needs that field only if it
        // is used.
        let chosen_operand = match operation {
            Operation::And | Operation::Or => match self.required(&nodes[0])? {
                left if left.is_true() == matches!(operation, Operation::Or) => return Ok(left),
                _ => 1,
            },
            Operation::If => {
                let condition = self.required(&nodes[0])?;
                if condition.is_true() { 1 } else { 2 }
            }
            Operation::Filter(_) if operation.accepts_missing() && nodes.len() == 2 => {
                match self.optional(&nodes[0])? {
                    value if value.is_undefined() => 1,
                    value => return Ok(value),
                }
            }
            _ => {
                let mut operands = Vec::with_capacity(nodes.len());
                for node in nodes {
                    let may_be_missing = operands.is_empty() && operation.accepts_missing();
                    let operand = if may_be_missing {
                        self.optional(node)?
                    } else {
                        self.required(node)?
                    };
                    operands.push(operand);
                }
                return self.apply(operation, &operands);
            }
        };
        self.optional(&nodes[chosen_operand])
    }

    fn apply(
        &mut self,
        operation: &Operation,
        operands: &[Value],
    ) -> Result<Value, EvaluationError> {
        let pairs = || operands.chunks(2).map(|it| (it[0].clone(), it[1].clone()));
        let value = match operation {
            Operation::And | Operation::Or | Operation::If => {
                unreachable!("they choose an operand")
            }
            Operation::Item { .. } => {
                return Ok(operands[0].get_item(&operands[1]).unwrap_or_default());
            }
            Operation::Not => (!operands[0].is_true()).into(),
            Operation::Compare(tests) => {
                let mut results = tests
                    .iter()
                    .zip(operands.windows(2))
                    .map(|(test, pair)| self.test(test, pair));
                results
                    .find(|it| *it != Ok(true))
                    .unwrap_or(Ok(true))?
                    .into()
            }
            Operation::List => operands.to_vec().into(),
            Operation::Map => Value::from_pairs(pairs()),
            Operation::NamedArguments => {
                let arguments: Kwargs = pairs()
                    .map(|(name, value)| (name.to_string(), value))
                    .collect();
                arguments.into()
            }
            Operation::Operator(source) => {
                let context = Value::from_pairs(
                    ["a", "b", "c", "d"]
                        .into_iter()
                        .zip(operands.iter().cloned()),
                );
                OPERATORS[source]
                    .eval(context)
                    .map_err(|error| classify(&error, source, operands))?
            }
            Operation::Test(name) => self.test(name, operands)?.into(),
            Operation::Filter(name) => self.filter(name, operands)?,
            Operation::Method(name) => {
                self.call(name, operands, |state| methods::call(state, name, operands))?
            }
            Operation::Function(name) => self.call(name, operands, |state| {
                state.lookup(name).unwrap_or_default().call(state, operands)
            })?,
        };
        self.charge_value(&value, 0)?;
        Ok(value)
    }

    /// Calls minijinja, after paying for the text that it gets.
    fn call<T>(
        &mut self,
        name: &str,
        operands: &[Value],
        call: impl FnOnce(&mut State<'static, 'static>) -> Result<T, Error>,
    ) -> Result<T, EvaluationError> {
        let state = self
            .state
            .get_or_insert_with(|| LazyLock::force(&ENVIRONMENT).empty_state());
        let bytes: usize = operands
            .iter()
            .filter_map(Value::as_str)
            .map(str::len)
            .sum();
        let paid = state.consume_fuel((1 + bytes / BYTES_PER_FUEL) as u64);
        paid.and_then(|()| call(state))
            .map_err(|error| classify(&error, name, operands))
    }

    fn charge(&mut self, bytes: usize) -> Result<(), EvaluationError> {
        self.bytes_left = self
            .bytes_left
            .checked_sub(bytes)
            .ok_or(EvaluationError::TooCostly)?;
        Ok(())
    }

    /// Pays for about the size of the value when it is printed.
    fn charge_value(&mut self, value: &Value, depth: usize) -> Result<(), EvaluationError> {
        self.charge(ITEM_BYTES + depth * INDENT_MAX + value.as_str().map_or(0, str::len))?;
        let is_map = value.kind() == ValueKind::Map;
        if is_map || is_list(value) {
            for item in value.try_iter().into_iter().flatten() {
                self.charge_value(&item, depth + 1)?;
                if is_map {
                    self.charge_value(&value.get_item(&item).unwrap_or_default(), depth + 1)?;
                }
            }
        }
        Ok(())
    }

    fn test(&mut self, name: &str, operands: &[Value]) -> Result<bool, EvaluationError> {
        if let [left, right] = operands
            && let Some(result) = compare::apply(name, left, right)
        {
            return result;
        }
        let all_are = |kind| operands.iter().all(|it| it.kind() == kind);
        let is_applicable = match name {
            "defined" | "undefined" => true,
            _ if operands[0].is_undefined() => return Err(EvaluationError::Missing { path: None }),
            // minijinja counts booleans as numbers.
            "number" => return Ok(all_are(ValueKind::Number)),
            "odd" | "even" | "divisibleby" => all_are(ValueKind::Number),
            "startingwith" | "endingwith" | "lower" | "upper" => all_are(ValueKind::String),
            "true" | "false" => all_are(ValueKind::Bool) || all_are(ValueKind::None),
            _ => true,
        };
        if is_applicable {
            self.call(name, operands, |state| state.perform_test(name, operands))
        } else {
            Err(inapplicable(name, operands))
        }
    }

    fn filter(&mut self, name: &str, operands: &[Value]) -> Result<Value, EvaluationError> {
        let subject = &operands[0];
        let items = || {
            subject
                .try_iter()
                .map_err(|_| inapplicable(name, &operands[..1]))
        };

        match name {
            "default" | "d" => {}
            _ if subject.is_undefined() => return Err(EvaluationError::Missing { path: None }),
            // minijinja would convert even the text `false` to true.
            "bool" if subject.as_str().is_some() => {
                return Err(EvaluationError::TextAsBoolean);
            }
            "tojson"
                if argument(operands, "indent", Some(1)).and_then(|it| it.as_usize())
                    > Some(INDENT_MAX) =>
            {
                return Err(EvaluationError::TooCostly);
            }
            "bool" | "string" | "tojson" | "pprint" => {}
            "int" | "float" if argument(operands, "default", Some(1)).is_some() => {}
            // Null would become 0, `None` or an empty list.
            _ if subject.is_none() => {
                return Err(EvaluationError::FilterOnNull {
                    filter: name.to_owned(),
                });
            }
            "select" | "reject" | "selectattr" | "rejectattr" => {
                return self.select(name, items()?, &operands[1..]);
            }
            "map" => {
                if let Some(filter) = operands.get(1).and_then(Value::as_str) {
                    let filter = Operation::Filter(filter.to_owned());
                    return items()?
                        .map(|it| self.apply(&filter, &[&[it], &operands[2..]].concat()))
                        .collect();
                }
            }
            "format" => self.charge_format(operands)?,
            "sort" | "min" | "max" if is_list(subject) => {
                self.require_items(name, items()?, operands)?;
                let paths = argument(operands, "attribute", None);
                match paths.as_ref().and_then(Value::as_str) {
                    None => compare::check_sortable(items()?)?,
                    Some(paths) => {
                        for path in paths.split(',') {
                            compare::check_sortable(items()?.map(|item| attribute(&item, path)))?;
                        }
                    }
                }
            }
            _ if is_list(subject) => self.require_items(name, items()?, operands)?,
            _ => {}
        }

        self.call(name, operands, |state| state.apply_filter(name, operands))
    }

    /// minijinja skips missing items and attributes, or treats them as equal.
    fn require_items(
        &mut self,
        name: &str,
        items: impl Iterator<Item = Value>,
        operands: &[Value],
    ) -> Result<(), EvaluationError> {
        let position = match name {
            "sum" | "groupby" => Some(1),
            "join" => Some(2),
            _ => None,
        };
        let paths = argument(operands, "attribute", position);
        let has_default = argument(operands, "default", None).is_some();
        for item in items {
            let mut is_missing = item.is_undefined();
            for path in paths
                .iter()
                .filter_map(Value::as_str)
                .flat_map(|it| it.split(','))
            {
                let value = attribute(&item, path);
                self.charge_value(&value, 0)?;
                is_missing |= value.is_undefined() && !has_default;
            }
            if is_missing {
                return Err(EvaluationError::Missing { path: None });
            }
        }
        Ok(())
    }

    /// Filters a list with the strict tests.
    fn select(
        &mut self,
        name: &str,
        items: impl Iterator<Item = Value>,
        arguments: &[Value],
    ) -> Result<Value, EvaluationError> {
        let text = |at: usize| {
            arguments
                .get(at)
                .and_then(Value::as_str)
                .ok_or_else(|| inapplicable(name, arguments))
        };
        let path = name.ends_with("attr").then(|| text(0)).transpose()?;
        let test_at = usize::from(path.is_some());
        let mut selected = Vec::new();
        for item in items {
            arguments
                .iter()
                .try_for_each(|it| self.charge_value(it, 0))?;
            self.charge(ITEM_BYTES)?;
            let value = path.map_or_else(|| item.clone(), |it| attribute(&item, it));
            let passes = match arguments.get(test_at + 1..) {
                Some(rest) => self.test(text(test_at)?, &[&[value], rest].concat())?,
                None if value.is_undefined() => {
                    return Err(EvaluationError::Missing { path: None });
                }
                None => value.is_true(),
            };
            if passes == name.starts_with("select") {
                selected.push(item);
            }
        }
        Ok(selected.into())
    }

    /// Pays in advance, because each specifier can repeat an argument and pad it to any width.
    fn charge_format(&mut self, operands: &[Value]) -> Result<(), EvaluationError> {
        for rest in operands[0].to_string().split('%').skip(1) {
            // The width follows the `%`, or the name in parentheses.
            let specifiers = rest
                .split(')')
                .filter_map(|it| it.split(char::is_alphabetic).next());
            for digits in specifiers.flat_map(|it| it.split(|it: char| !it.is_ascii_digit())) {
                self.charge(digits.parse().unwrap_or(0))?;
            }
            operands[1..]
                .iter()
                .try_for_each(|it| self.charge_value(it, 0))?;
        }
        Ok(())
    }
}
