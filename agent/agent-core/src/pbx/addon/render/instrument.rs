//! Copies a template's syntax tree, and passes the value of each expression through the filter
//! [`CHECK`].

use minijinja::machinery::ast::{self, CallArg, Expr, Spanned, Stmt, UnaryOpKind};

/// Templates cannot write this name.
pub(super) const CHECK: &str = "<check>";

/// A node with the position of `original`.
fn at_span<T>(original: &Spanned<T>, node: T) -> Spanned<T> {
    Spanned::new(node, original.span())
}

fn statements<'a>(body: &[Stmt<'a>]) -> Vec<Stmt<'a>> {
    body.iter().map(statement).collect()
}

pub(super) fn statement<'a>(original: &Stmt<'a>) -> Stmt<'a> {
    match original {
        Stmt::Template(node) => {
            let children = statements(&node.children);
            Stmt::Template(at_span(node, ast::Template { children }))
        }
        Stmt::EmitExpr(node) => {
            let expr = checked(&node.expr);
            Stmt::EmitExpr(at_span(node, ast::EmitExpr { expr }))
        }
        Stmt::EmitRaw(node) => Stmt::EmitRaw(at_span(node, ast::EmitRaw { raw: node.raw })),
        Stmt::ForLoop(node) => {
            let copy = ast::ForLoop {
                target: target(&node.target),
                iter: checked(&node.iter),
                filter_expr: node.filter_expr.as_ref().map(checked),
                recursive: node.recursive,
                body: statements(&node.body),
                else_body: statements(&node.else_body),
            };
            Stmt::ForLoop(at_span(node, copy))
        }
        Stmt::IfCond(node) => {
            let copy = ast::IfCond {
                expr: unchecked(&node.expr),
                true_body: statements(&node.true_body),
                false_body: statements(&node.false_body),
            };
            Stmt::IfCond(at_span(node, copy))
        }
        Stmt::WithBlock(node) => {
            let assignments = node.assignments.iter();
            let copy = ast::WithBlock {
                assignments: assignments
                    .map(|(name, value)| (target(name), checked(value)))
                    .collect(),
                body: statements(&node.body),
            };
            Stmt::WithBlock(at_span(node, copy))
        }
        Stmt::Set(node) => {
            let copy = ast::Set {
                target: target(&node.target),
                expr: checked(&node.expr),
            };
            Stmt::Set(at_span(node, copy))
        }
        Stmt::SetBlock(node) => {
            let copy = ast::SetBlock {
                target: target(&node.target),
                filter: node.filter.as_ref().map(checked),
                body: statements(&node.body),
            };
            Stmt::SetBlock(at_span(node, copy))
        }
        Stmt::AutoEscape(node) => {
            let copy = ast::AutoEscape {
                enabled: checked(&node.enabled),
                body: statements(&node.body),
            };
            Stmt::AutoEscape(at_span(node, copy))
        }
        Stmt::FilterBlock(node) => {
            let copy = ast::FilterBlock {
                filter: checked(&node.filter),
                filter_span: node.filter_span,
                body: statements(&node.body),
            };
            Stmt::FilterBlock(at_span(node, copy))
        }
        Stmt::Macro(node) => Stmt::Macro(declaration(node)),
        Stmt::CallBlock(node) => {
            let copy = ast::CallBlock {
                call: call(&node.call),
                call_expr_span: node.call_expr_span,
                macro_decl: declaration(&node.macro_decl),
            };
            Stmt::CallBlock(at_span(node, copy))
        }
        Stmt::Do(node) => Stmt::Do(at_span(
            node,
            ast::Do {
                call: call(&node.call),
            },
        )),
    }
}

fn declaration<'a>(node: &Spanned<ast::Macro<'a>>) -> Spanned<ast::Macro<'a>> {
    let copy = ast::Macro {
        name: node.name,
        args: node.args.iter().map(target).collect(),
        defaults: all_checked(&node.defaults),
        body: statements(&node.body),
    };
    at_span(node, copy)
}

/// The left side of an assignment, which has no value.
fn target<'a>(original: &Expr<'a>) -> Expr<'a> {
    let targets = |items: &[Expr<'a>]| items.iter().map(target).collect();
    match original {
        Expr::List(node) => Expr::List(at_span(
            node,
            ast::List {
                items: targets(&node.items),
            },
        )),
        Expr::Tuple(node) => Expr::Tuple(at_span(
            node,
            ast::Tuple {
                items: targets(&node.items),
            },
        )),
        _ => unchecked(original),
    }
}

fn checked<'a>(original: &Expr<'a>) -> Expr<'a> {
    let copy = unchecked(original);
    // These are no larger than their text.
    if matches!(original, Expr::Const(_) | Expr::Compare(_) | Expr::Test(_)) {
        return copy;
    }
    let filter = ast::Filter {
        name: CHECK,
        expr: Some(copy),
        args: Vec::new(),
    };
    Expr::Filter(Spanned::new(filter, original.span()))
}

fn all_checked<'a>(items: &[Expr<'a>]) -> Vec<Expr<'a>> {
    items.iter().map(checked).collect()
}

/// Checks only the operands. That is enough where the value is neither stored, printed nor
/// compared.
fn unchecked<'a>(original: &Expr<'a>) -> Expr<'a> {
    match original {
        Expr::Var(node) => Expr::Var(at_span(node, ast::Var { id: node.id })),
        Expr::Const(node) => Expr::Const(at_span(
            node,
            ast::Const {
                value: node.value.clone(),
            },
        )),
        Expr::Slice(node) => {
            let copy = ast::Slice {
                expr: checked(&node.expr),
                start: node.start.as_ref().map(checked),
                stop: node.stop.as_ref().map(checked),
                step: node.step.as_ref().map(checked),
            };
            Expr::Slice(at_span(node, copy))
        }
        Expr::UnaryOp(node) => {
            let is_negation = matches!(node.op, UnaryOpKind::Neg);
            let op = if is_negation {
                UnaryOpKind::Neg
            } else {
                UnaryOpKind::Not
            };
            Expr::UnaryOp(at_span(
                node,
                ast::UnaryOp {
                    op,
                    expr: checked(&node.expr),
                },
            ))
        }
        Expr::BinOp(node) => {
            let copy = ast::BinOp {
                op: node.op,
                left: checked(&node.left),
                right: checked(&node.right),
            };
            Expr::BinOp(at_span(node, copy))
        }
        Expr::Compare(node) => {
            let operand = |next: &ast::CompareOp<'a>| ast::CompareOp {
                op: next.op,
                expr: checked(&next.expr),
            };
            let copy = ast::Compare {
                expr: checked(&node.expr),
                ops: node.ops.iter().map(operand).collect(),
            };
            Expr::Compare(at_span(node, copy))
        }
        Expr::IfExpr(node) => {
            let copy = ast::IfExpr {
                test_expr: unchecked(&node.test_expr),
                true_expr: unchecked(&node.true_expr),
                false_expr: node.false_expr.as_ref().map(unchecked),
            };
            Expr::IfExpr(at_span(node, copy))
        }
        Expr::Filter(node) => {
            let copy = ast::Filter {
                name: node.name,
                expr: node.expr.as_ref().map(checked),
                args: arguments(&node.args),
            };
            Expr::Filter(at_span(node, copy))
        }
        Expr::Test(node) => {
            let copy = ast::Test {
                name: node.name,
                expr: checked(&node.expr),
                args: arguments(&node.args),
            };
            Expr::Test(at_span(node, copy))
        }
        Expr::GetAttr(node) => {
            let copy = ast::GetAttr {
                expr: unchecked(&node.expr),
                name: node.name,
            };
            Expr::GetAttr(at_span(node, copy))
        }
        Expr::GetItem(node) => {
            let copy = ast::GetItem {
                expr: unchecked(&node.expr),
                subscript_expr: checked(&node.subscript_expr),
            };
            Expr::GetItem(at_span(node, copy))
        }
        Expr::Call(node) => Expr::Call(call(node)),
        Expr::List(node) => Expr::List(at_span(
            node,
            ast::List {
                items: all_checked(&node.items),
            },
        )),
        Expr::Tuple(node) => Expr::Tuple(at_span(
            node,
            ast::Tuple {
                items: all_checked(&node.items),
            },
        )),
        Expr::Map(node) => {
            let copy = ast::Map {
                keys: all_checked(&node.keys),
                values: all_checked(&node.values),
            };
            Expr::Map(at_span(node, copy))
        }
    }
}

fn call<'a>(node: &Spanned<ast::Call<'a>>) -> Spanned<ast::Call<'a>> {
    let copy = ast::Call {
        expr: unchecked(&node.expr),
        args: arguments(&node.args),
    };
    at_span(node, copy)
}

fn arguments<'a>(originals: &[CallArg<'a>]) -> Vec<CallArg<'a>> {
    let argument = |original: &CallArg<'a>| match original {
        CallArg::Pos(value) => CallArg::Pos(checked(value)),
        CallArg::Kwarg(name, value) => CallArg::Kwarg(name, checked(value)),
        CallArg::PosSplat(value) => CallArg::PosSplat(checked(value)),
        CallArg::KwargSplat(value) => CallArg::KwargSplat(checked(value)),
    };
    originals.iter().map(argument).collect()
}
