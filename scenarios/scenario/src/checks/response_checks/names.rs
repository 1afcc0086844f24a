//! Finds comparisons with the names of endpoints and headers that could never match, and so would
//! decide a check by themselves.

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;

use super::evaluate::is_true;
use super::syntax::{ExpressionError, Node, Operation, known};
use crate::format::validation::sanitize;

/// Turns `NAME in headers.keys()` into `NAME in headers`, which ignores case.
pub(super) fn simplify(node: &mut Node) {
    let Node::Apply(operation, operands) = node else {
        return;
    };
    let is_membership = match operation {
        Operation::Compare(tests) => matches!(tests[..], ["in" | "not in"]),
        Operation::Test(name) => name == "in",
        _ => false,
    };
    if is_membership
        && let [_, container] = &mut operands[..]
        && is_all_header_names(container)
    {
        *container = Node::Variable("headers");
    }
}

pub(super) fn validate(node: &Node) -> Result<(), ExpressionError> {
    let Node::Apply(operation, operands) = node else {
        return Ok(());
    };
    check_endpoints(node, operation, operands)?;
    check_headers(operation, operands)
}

fn check_endpoints(
    node: &Node,
    operation: &Operation,
    operands: &[Node],
) -> Result<(), ExpressionError> {
    let labels: Vec<_> = Endpoint::ALL
        .iter()
        .map(|endpoint| endpoint.label())
        .collect();
    let test = match operation {
        Operation::Compare(tests) => tests[0],
        Operation::Test(name) | Operation::Method(name) => name,
        _ => return Ok(()),
    };
    let names = match (test, operands) {
        (
            "==" | "!=" | "eq" | "ne" | "equalto",
            [Node::Variable("endpoint"), name] | [name, Node::Variable("endpoint")],
        ) => texts(name),
        (
            "in" | "not in",
            [
                Node::Variable("endpoint"),
                list @ Node::Apply(Operation::List, _),
            ],
        ) => texts(list),
        _ => Vec::new(),
    };
    for name in &names {
        known("endpoint", name, &labels)?;
    }

    if !names.is_empty() || !depends_only_on_endpoint(node) {
        return Ok(());
    }
    let outcome =
        |label: &&str| is_true(node, &BTreeMap::from([("endpoint", (*label).into())])).ok();
    let outcomes: Vec<_> = labels.iter().map(outcome).collect();
    match outcomes[0] {
        Some(first) if outcomes.iter().all(|other| *other == Some(first)) => Err(format!(
            "has a test that is {first} for every endpoint; their names are {}",
            labels.join(", ")
        )
        .into()),
        _ => Ok(()),
    }
}

fn depends_only_on_endpoint(node: &Node) -> bool {
    fn variables(node: &Node) -> Vec<&'static str> {
        match node {
            Node::Constant(_) => Vec::new(),
            Node::Variable(name) => vec![name],
            Node::Apply(_, operands) => operands.iter().flat_map(variables).collect(),
        }
    }
    let variables = variables(node);
    !variables.is_empty() && variables.iter().all(|name| *name == "endpoint")
}

/// Listed header names are in lower case, so other text never equals one of them.
fn check_headers(operation: &Operation, operands: &[Node]) -> Result<(), ExpressionError> {
    let compared = match (operation, operands) {
        (Operation::Filter(name), [subject, arguments @ ..])
            if matches!(name.as_str(), "select" | "reject") && has_header_names(subject, true) =>
        {
            arguments.iter().skip(1).flat_map(texts).collect()
        }
        (Operation::Filter(name), [subject, Node::Constant(position), arguments @ ..])
            if matches!(name.as_str(), "selectattr" | "rejectattr")
                && is_header_pairs(subject)
                && position.to_string() == "0" =>
        {
            arguments.iter().skip(1).flat_map(texts).collect()
        }
        (
            Operation::Compare(_) | Operation::Test(_),
            [Node::Apply(Operation::List, pair), pairs],
        ) if is_header_pairs(pairs) => pair.iter().take(1).flat_map(texts).collect(),
        (Operation::Compare(_) | Operation::Test(_) | Operation::Method(_), _)
            if operands
                .iter()
                .any(|operand| has_header_names(operand, false)) =>
        {
            operands.iter().flat_map(texts).collect()
        }
        _ => Vec::new(),
    };
    match compared
        .iter()
        .find(|text| text.contains(|letter: char| letter.is_ascii_uppercase()))
    {
        Some(name) => Err(format!(
            "compares `{}` with header names, which are listed in lower case",
            sanitize(name)
        )
        .into()),
        None => Ok(()),
    }
}

fn is_all_header_names(node: &Node) -> bool {
    match node {
        Node::Apply(Operation::Method(name) | Operation::Filter(name), operands)
            if matches!(name.as_str(), "keys" | "list" | "sort") =>
        {
            matches!(operands[0], Node::Variable("headers")) || is_all_header_names(&operands[0])
        }
        _ => false,
    }
}

/// Whether the value consists of header names in their own case. `headers` itself does only where
/// it `is_iterated`.
fn has_header_names(node: &Node, is_iterated: bool) -> bool {
    const KEEP_CASE: [&str; 10] = [
        "keys", "list", "sort", "unique", "reverse", "select", "reject", "join", "first", "last",
    ];
    match node {
        Node::Variable(name) => is_iterated && *name == "headers",
        Node::Apply(Operation::Method(name) | Operation::Filter(name), operands) => {
            KEEP_CASE.contains(&name.as_str()) && has_header_names(&operands[0], true)
        }
        Node::Apply(Operation::Item { .. }, operands) => has_header_names(&operands[0], false),
        _ => false,
    }
}

fn is_header_pairs(node: &Node) -> bool {
    match node {
        Node::Apply(Operation::Method(name) | Operation::Filter(name), operands) => {
            match name.as_str() {
                "items" | "dictsort" => matches!(operands[0], Node::Variable("headers")),
                "list" => is_header_pairs(&operands[0]),
                _ => false,
            }
        }
        _ => false,
    }
}

/// The text of a constant, or that of the constants in a list.
fn texts(node: &Node) -> Vec<&str> {
    match node {
        Node::Constant(value) => value.as_str().into_iter().collect(),
        Node::Apply(Operation::List, items) => items.iter().flat_map(texts).collect(),
        _ => Vec::new(),
    }
}
