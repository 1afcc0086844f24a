//! Turns an expression into a tree, and reports the errors that can be found without a response.
//!
//! minijinja parses it, but does not compile it: its compiler folds constants of any size, and its
//! operators accept any operands.

use std::collections::BTreeSet;

use minijinja::Value;
use minijinja::machinery::ast::{
    BinOp, BinOpKind, Call, CallArg, CompareOpKind, Expr, UnaryOpKind,
};
use minijinja::value::ValueKind;

use super::error::EvaluationError;
use super::evaluate::{is_filter, is_test};
use super::{arguments, compare, methods, names};

pub(super) const VARIABLES: [&str; 8] = [
    "status", "headers", "body", "text", "request", "endpoint", "node", "cluster",
];
/// Bounds the stack, because a chain such as `1+1+…` nests without parentheses.
const DEPTH_MAX: usize = 80;

#[derive(Debug)]
pub(super) enum Node {
    Constant(Value),
    Variable(&'static str),
    Apply(Operation, Vec<Node>),
}

#[derive(Debug)]
pub(super) enum Operation {
    And,
    Or,
    Not,
    If,
    /// The comparison between each operand and the next.
    Compare(Vec<&'static str>),
    /// A field or an index.
    Item {
        needs_parent: bool,
    },
    /// An entry of `evaluate::OPERATORS`.
    Operator(&'static str),
    List,
    /// Keys and values alternate.
    Map,
    NamedArguments,
    Filter(String),
    Test(String),
    Method(String),
    Function(String),
}

/// Why an expression is rejected before the run.
#[derive(Debug)]
pub(super) enum ExpressionError {
    UnknownName {
        /// What the name should refer to, such as `method`.
        kind: &'static str,
        name: String,
        known: Vec<&'static str>,
    },
    Other(String),
}

impl<T: Into<String>> From<T> for ExpressionError {
    fn from(message: T) -> Self {
        Self::Other(message.into())
    }
}

impl From<EvaluationError> for ExpressionError {
    fn from(error: EvaluationError) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<arguments::ArgumentError> for ExpressionError {
    fn from(error: arguments::ArgumentError) -> Self {
        Self::Other(error.to_string())
    }
}

/// Parses expressions, and collects the names that they use.
#[derive(Debug, Default)]
pub(super) struct Parser {
    pub(super) variables: BTreeSet<&'static str>,
    /// The names of fields and headers, among other strings.
    pub(super) names: BTreeSet<String>,
    depth: usize,
    is_negated: bool,
}

impl Parser {
    pub(super) fn parse(&mut self, source: &str) -> Result<Node, ExpressionError> {
        let parsed = minijinja::machinery::parse_expr(source).map_err(|error| {
            let detail = error.detail().map_or_else(
                || error.kind().to_string(),
                crate::format::validation::sanitize,
            );
            format!("is not a valid expression: {detail}")
        })?;
        let node = self.node(&parsed)?;
        match node.sample().filter(|it| it.kind() != ValueKind::Bool) {
            _ if self.variables.is_empty() => {
                Err("does not depend on the response; use status, headers, body or text".into())
            }
            Some(value) => Err(compare::not_boolean(&value).into()),
            None => Ok(node),
        }
    }

    fn node(&mut self, expression: &Expr<'_>) -> Result<Node, ExpressionError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err("is nested too deeply; split the check".into());
        }
        let mut node = self.convert(expression)?;
        self.depth -= 1;
        node.validate()?;
        arguments::validate(&node)?;
        names::simplify(&mut node);
        names::validate(&node)?;
        Ok(node)
    }

    fn convert(&mut self, expression: &Expr<'_>) -> Result<Node, ExpressionError> {
        const ITEM: Operation = Operation::Item { needs_parent: true };
        match expression {
            Expr::Const(it) => Ok(self.constant(it.value.clone())),
            Expr::Var(it) => {
                let name = known("variable", it.id, &VARIABLES)?;
                self.variables.insert(name);
                Ok(Node::Variable(name))
            }
            Expr::GetAttr(it) => Ok(Node::Apply(
                ITEM,
                vec![self.node(&it.expr)?, self.constant(it.name.into())],
            )),
            Expr::GetItem(it) => self.apply(ITEM, [&it.expr, &it.subscript_expr]),
            Expr::Slice(it) => {
                let mut operands = vec![self.node(&it.expr)?];
                for bound in [&it.start, &it.stop, &it.step] {
                    operands.push(
                        bound
                            .as_ref()
                            .map_or(Ok(Node::Constant(().into())), |it| self.node(it))?,
                    );
                }
                Ok(Node::Apply(Operation::Operator("a[b:c:d]"), operands))
            }
            Expr::UnaryOp(it) if matches!(it.op, UnaryOpKind::Neg) => {
                self.apply(Operation::Operator("-a"), [&it.expr])
            }
            Expr::UnaryOp(it) => {
                self.is_negated ^= true;
                let node = self.apply(Operation::Not, [&it.expr]);
                self.is_negated ^= true;
                node
            }
            Expr::BinOp(it) => self.apply(binary(it), [&it.left, &it.right]),
            Expr::Compare(it) => {
                let tests = it.ops.iter().map(|it| comparison(&it.op)).collect();
                let operands = [&it.expr]
                    .into_iter()
                    .chain(it.ops.iter().map(|it| &it.expr));
                self.apply(Operation::Compare(tests), operands)
            }
            Expr::IfExpr(it) => {
                let otherwise = it
                    .false_expr
                    .as_ref()
                    .ok_or("has an `if` without `else`; select responses with `when`")?;
                self.apply(Operation::If, [&it.test_expr, &it.true_expr, otherwise])
            }
            Expr::Filter(it) => self.call(
                Operation::Filter(it.name.into()),
                it.expr.as_ref(),
                &it.args,
            ),
            Expr::Test(it) => self.call(Operation::Test(it.name.into()), Some(&it.expr), &it.args),
            Expr::Call(it) => self.method_or_function(it),
            Expr::List(it) => self.apply(Operation::List, &it.items),
            Expr::Tuple(it) => self.apply(Operation::List, &it.items),
            Expr::Map(it) => self.apply(
                Operation::Map,
                it.keys.iter().zip(&it.values).flat_map(<[_; 2]>::from),
            ),
        }
    }

    fn constant(&mut self, value: Value) -> Node {
        self.names.extend(value.as_str().map(str::to_owned));
        Node::Constant(value)
    }

    fn apply<'a>(
        &mut self,
        operation: Operation,
        operands: impl IntoIterator<Item = &'a Expr<'a>>,
    ) -> Result<Node, ExpressionError> {
        let mut nodes = Vec::new();
        for operand in operands {
            nodes.push(self.node(operand)?);
        }
        Ok(Node::Apply(operation, nodes))
    }

    fn method_or_function(&mut self, call: &Call<'_>) -> Result<Node, ExpressionError> {
        match &call.expr {
            Expr::GetAttr(it) => self.call(
                Operation::Method(it.name.into()),
                Some(&it.expr),
                &call.args,
            ),
            Expr::Var(it) if it.id == "len" => {
                Err("has no function `len`; write `VALUE | length`".into())
            }
            Expr::Var(it) if is_filter(it.id) => {
                Err(format!("has no function `{0}`; write `VALUE | {0}`", it.id).into())
            }
            Expr::Var(it) => {
                let name = known("function", it.id, &["range", "dict"])?;
                self.call(Operation::Function(name.into()), None, &call.args)
            }
            _ => Err("calls a value that is not a function".into()),
        }
    }

    fn call(
        &mut self,
        operation: Operation,
        subject: Option<&Expr<'_>>,
        arguments: &[CallArg<'_>],
    ) -> Result<Node, ExpressionError> {
        let mut operands = Vec::new();
        if let Some(subject) = subject {
            operands.push(self.node(subject)?);
        }
        // A test for absence still needs the parents, or a misspelt one would pass it.
        let is_optional = match &operation {
            Operation::Test(name) => {
                name == if self.is_negated {
                    "undefined"
                } else {
                    "defined"
                }
            }
            _ => operation.accepts_missing(),
        };
        let mut path = operands.first_mut().filter(|_| is_optional);
        while let Some(Node::Apply(Operation::Item { needs_parent }, operands)) = path {
            *needs_parent = false;
            path = operands.first_mut();
        }
        let mut named = Vec::new();
        for argument in arguments {
            match argument {
                CallArg::Pos(it) => operands.push(self.node(it)?),
                CallArg::Kwarg(name, it) if !matches!(operation, Operation::Method(_)) => {
                    named.extend([Node::Constant((*name).into()), self.node(it)?]);
                }
                _ => {
                    return Err(
                        "has arguments in an unsupported form; list them by position".into(),
                    );
                }
            }
        }
        operands
            .extend((!named.is_empty()).then_some(Node::Apply(Operation::NamedArguments, named)));
        Ok(Node::Apply(operation, operands))
    }
}

pub(super) fn known(
    kind: &'static str,
    name: &str,
    names: &[&'static str],
) -> Result<&'static str, ExpressionError> {
    let found = names.iter().copied().find(|it| *it == name);
    found.ok_or_else(|| ExpressionError::UnknownName {
        kind,
        name: name.to_owned(),
        known: names.to_vec(),
    })
}

fn binary(operation: &BinOp<'_>) -> Operation {
    let compare = |test| Operation::Compare(vec![test]);
    match operation.op {
        BinOpKind::ScAnd => Operation::And,
        BinOpKind::ScOr => Operation::Or,
        BinOpKind::Eq => compare("=="),
        BinOpKind::Ne => compare("!="),
        BinOpKind::Lt => compare("<"),
        BinOpKind::Lte => compare("<="),
        BinOpKind::Gt => compare(">"),
        BinOpKind::Gte => compare(">="),
        BinOpKind::In => compare("in"),
        BinOpKind::Add => Operation::Operator("a + b"),
        BinOpKind::Sub => Operation::Operator("a - b"),
        BinOpKind::Mul => Operation::Operator("a * b"),
        BinOpKind::Div => Operation::Operator("a / b"),
        BinOpKind::FloorDiv => Operation::Operator("a // b"),
        BinOpKind::Rem => Operation::Operator("a % b"),
        BinOpKind::Pow => Operation::Operator("a ** b"),
        BinOpKind::Concat => Operation::Operator("a ~ b"),
    }
}

fn comparison(kind: &CompareOpKind) -> &'static str {
    match kind {
        CompareOpKind::Eq => "==",
        CompareOpKind::Ne => "!=",
        CompareOpKind::Lt => "<",
        CompareOpKind::Lte => "<=",
        CompareOpKind::Gt => ">",
        CompareOpKind::Gte => ">=",
        CompareOpKind::In => "in",
        CompareOpKind::NotIn => "not in",
    }
}

impl Operation {
    /// Whether its first operand may be missing.
    pub(super) fn accepts_missing(&self) -> bool {
        match self {
            Self::Filter(name) => matches!(name.as_str(), "default" | "d"),
            Self::Test(name) => matches!(name.as_str(), "defined" | "undefined"),
            Self::Item { needs_parent } => !needs_parent,
            _ => false,
        }
    }
}

impl Node {
    /// The node as the user wrote it, if it is a variable with constant fields.
    pub(super) fn path(&self) -> Option<String> {
        match self {
            Self::Variable(name) => Some((*name).to_owned()),
            Self::Apply(Operation::Item { .. }, operands) => match &operands[..] {
                [parent, Self::Constant(key)] => Some(match key.as_str() {
                    Some(name) if name.chars().all(|it| it.is_alphanumeric() || it == '_') => {
                        format!("{}.{name}", parent.path()?)
                    }
                    _ => format!("{}[{key:?}]", parent.path()?),
                }),
                _ => None,
            },
            _ => None,
        }
    }

    /// A value of the node's type, if that is the same for every response.
    fn sample(&self) -> Option<Value> {
        match self {
            Self::Constant(value) => Some(value.clone()),
            Self::Variable("status") => Some(200.into()),
            Self::Variable("text" | "endpoint" | "node" | "cluster") => Some("".into()),
            Self::Variable(_) => None,
            Self::Apply(operation, operands) => match operation {
                Operation::Item { .. } if matches!(operands[0], Self::Variable("headers")) => {
                    Some("".into())
                }
                Operation::Not | Operation::Test(_) | Operation::Compare(_) => Some(true.into()),
                Operation::List => operands.iter().map(Self::sample).collect(),
                Operation::Filter(name) => match name.as_str() {
                    "length" | "count" | "int" | "float" => Some(0.into()),
                    "string" | "lower" | "upper" | "trim" | "join" => Some("".into()),
                    _ => None,
                },
                _ => None,
            },
        }
    }

    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Self::Constant(value) => value.as_str(),
            _ => None,
        }
    }

    fn validate(&self) -> Result<(), ExpressionError> {
        let Self::Apply(operation, operands) = self else {
            return Ok(());
        };
        let exists = |kind: &str, name: Option<&str>, is_known: fn(&str) -> bool| match name {
            Some(name) if !is_known(name) => Err(ExpressionError::from(format!(
                "uses the unknown {kind} `{}`; see docs/response-checks.md",
                crate::format::validation::sanitize(name)
            ))),
            _ => Ok(()),
        };
        let argument = |at: usize| operands.get(at).and_then(Self::text);
        let is_condition = |it: &Self| it.sample().is_some_and(|it| it.kind() == ValueKind::Bool);
        let is_literal = |it: &Self| matches!(it, Self::Constant(_)) && !is_condition(it);

        match (operation, &operands[..]) {
            (Operation::Test(name), _) => exists("test", Some(name), is_test),
            (Operation::Filter(name), _) => match name.as_str() {
                "map" => exists("filter", argument(1), is_filter),
                "select" | "reject" => exists("test", argument(1), is_test),
                "selectattr" | "rejectattr" => exists("test", argument(2), is_test),
                _ => exists("filter", Some(name), is_filter),
            },
            (Operation::Method(name), _) => {
                known("method", name, &methods::ALL.map(|method| method.name))?;
                methods::check_arguments(name, operands.len() - 1)
            }
            (Operation::And | Operation::Or, [left, right])
                if is_literal(left)
                    || (matches!(operation, Operation::Or)
                        && is_condition(left)
                        && is_literal(right)) =>
            {
                Err(
                    "joins a constant with `and` or `or`; repeat the comparison, \
                     or write `VALUE in [A, B]`"
                        .into(),
                )
            }
            (Operation::Compare(tests), _) => {
                for (test, pair) in tests.iter().zip(operands.windows(2)) {
                    if let (Some(left), Some(right)) = (pair[0].sample(), pair[1].sample()) {
                        compare::apply(test, &left, &right).transpose()?;
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
