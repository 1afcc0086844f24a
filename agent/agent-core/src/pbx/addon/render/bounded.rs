//! Runs a template in bounded time, memory and stack.
//!
//! minijinja's fuel counts an item that occurs many times once, although printing or comparing it
//! repeats the work. As in response checks, each value therefore also pays for its printed size.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use minijinja::machinery::{self, CodeGenerator, Token};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, ValueKind};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};

use super::instrument::{self, CHECK};

/// One unit pays for about one instruction, or 64 bytes of memory. The checks of values use up to
/// three quarters.
const FUEL: u64 = 200_000;
/// The printed size of one value.
const VALUE_BYTES_MAX: usize = 4 << 20;
const ITEM_BYTES: usize = 32;
const INDENT_MAX: usize = 16;
const VALUE_DEPTH_MAX: usize = 64;
/// The items of all values together, which bounds the time of the checks.
const ITEMS_MAX: usize = 2_000_000;
/// The parser and the compiler recurse for each link of a chain such as `1 + 1 + …` or `elif`.
const CHAIN_MAX: usize = 256;

pub(super) fn render(name: &str, source: &str, context: Value) -> Result<String, Error> {
    if longest_chain(source) > CHAIN_MAX {
        return Err(limit(format!(
            "an expression or `elif` is nested more than {CHAIN_MAX} times; split it with `set`"
        )));
    }
    let template = machinery::parse(source, name, SyntaxConfig::default())?;
    let mut generator = CodeGenerator::new(name, source);
    generator.compile_stmt(&instrument::statement(&template));
    let (instructions, blocks) = generator.finish();
    let environment = environment();
    let mut text = String::new();
    let mut output = machinery::make_string_output(&mut text);
    machinery::eval(
        &environment,
        &instructions,
        context,
        &blocks,
        &mut output,
        AutoEscape::None,
    )?;
    Ok(text)
}

fn environment<'a>() -> Environment<'a> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_fuel(Some(FUEL));
    // Errors then name the undefined variable.
    environment.set_debug(true);
    let items = AtomicUsize::new(0);
    environment.add_filter(CHECK, move |value: Value| {
        charge(&value, 0, &mut 0, &items).map(|()| value)
    });
    environment.add_filter("tojson", to_json);
    environment
}

fn limit(message: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

/// Adds about the size of `value` when it is printed to `bytes`.
fn charge(
    value: &Value,
    depth: usize,
    bytes: &mut usize,
    items: &AtomicUsize,
) -> Result<(), Error> {
    *bytes += ITEM_BYTES + depth * INDENT_MAX + value.as_str().map_or(0, str::len);
    if *bytes > VALUE_BYTES_MAX {
        return Err(limit(format!(
            "a value is larger than {VALUE_BYTES_MAX} bytes"
        )));
    }
    if depth > VALUE_DEPTH_MAX {
        return Err(limit(format!(
            "a value is nested more than {VALUE_DEPTH_MAX} times"
        )));
    }
    if items.fetch_add(1, Relaxed) > ITEMS_MAX {
        return Err(limit("it computes too many values".to_owned()));
    }
    let kind = value.kind();
    if matches!(kind, ValueKind::Seq | ValueKind::Iterable | ValueKind::Map) {
        for item in value.try_iter().into_iter().flatten() {
            charge(&item, depth + 1, bytes, items)?;
            if kind == ValueKind::Map {
                charge(
                    &value.get_item(&item).unwrap_or_default(),
                    depth + 1,
                    bytes,
                    items,
                )?;
            }
        }
    }
    Ok(())
}

/// The built-in filter pays for its indentation only after it has allocated it.
fn to_json(value: &Value, indent: Option<Value>, named: Kwargs) -> Result<Value, Error> {
    let named_indent: Option<Value> = named.peek("indent")?;
    if indent
        .iter()
        .chain(&named_indent)
        .any(|it| it.as_usize() > Some(INDENT_MAX))
    {
        return Err(limit(format!(
            "the indent of `tojson` is more than {INDENT_MAX}"
        )));
    }
    minijinja::filters::tojson(value, indent, named)
}

/// An upper bound of the depth of the syntax tree, without the blocks, which the parser limits
/// itself.
fn longest_chain(source: &str) -> usize {
    /// An open bracket, with the depth at its start and that of its deepest item.
    struct Bracket {
        start: usize,
        deepest: usize,
    }

    let mut brackets: Vec<Bracket> = Vec::new();
    // The depth before each open `if`.
    let mut conditions = Vec::new();
    let mut branches = 0;
    let mut depth = 0;
    let mut longest = 0;
    let mut is_keyword = false;

    for (token, _) in
        machinery::tokenize(source, false, SyntaxConfig::default()).map_while(Result::ok)
    {
        let starts_block = matches!(token, Token::BlockStart);
        match token {
            Token::BlockStart | Token::VariableStart => depth = branches,
            Token::Ident("if") if is_keyword => conditions.push(branches),
            Token::Ident("elif") if is_keyword => branches += 1,
            Token::Ident("endif") if is_keyword => branches = conditions.pop().unwrap_or(0),
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => {
                depth += 1;
                brackets.push(Bracket {
                    start: depth,
                    deepest: depth,
                });
            }
            Token::Comma => {
                if let Some(bracket) = brackets.last_mut() {
                    bracket.deepest = bracket.deepest.max(depth);
                    depth = bracket.start;
                }
            }
            Token::ParenClose | Token::BracketClose | Token::BraceClose => {
                depth = depth.max(brackets.pop().map_or(0, |bracket| bracket.deepest));
            }
            // Of the names, only keywords link expressions.
            Token::Ident(name) => {
                depth += usize::from(matches!(name, "and" | "or" | "not" | "if" | "is" | "in"));
            }
            Token::Str(_) | Token::String(_) | Token::Int(_) | Token::Float(_) => {}
            _ => depth += 1,
        }

        is_keyword = starts_block;
        longest = longest.max(depth);
    }
    longest
}

#[cfg(test)]
mod tests {
    use minijinja::value::Serde;
    use serde_json::json;

    use super::*;

    // rule ADD-1
    #[test]
    fn output_is_that_of_plain_minijinja() {
        let context = json!({"o": {"n": 2, "s": "a b", "list": [{"k": 2}, {"k": 1}], "map": {"x": [1, [2]]}}});
        let context = Value::from(Serde(&context));
        let mut plain = Environment::new();
        plain.set_undefined_behavior(UndefinedBehavior::Strict);
        let long_list = format!("{{{{ [{}] | length }}}}", "o.n + 1, ".repeat(1_000));
        let many_conditions = "{% if false %}{% elif true %}x{% endif %}".repeat(500);
        let longest_chain = format!("{{{{ 1{} }}}}", " + o.n".repeat(120));
        for template in [
            "{{ o.missing | default(1) }} {{ o.missing is defined }} {{ [] | first | d('x') }} {{ 1 if false }}\n",
            "{{ -o.n ** 2 }} {{ not o.n }} {{ 1 < o.n <= 2 }} {{ 3 not in [1] }} {{ o.s[1:] }} {{ o.s[::-1] }} {{ o['s'] ~ 1 }}",
            "{{ o.map | tojson }} {{ o.map | tojson(2) }} {{ o.map | tojson(indent=true) }} {{ (1, 2) }} {{ {'a': o.n} }}",
            "{% for a in o.list | sort(attribute='k') if a.k %}{{ loop.index }}{{ loop.cycle('x', 'y') }}{{ a }}{% else %}-{% endfor %}",
            "{% for a in o.map.x recursive %}{{ loop(a) if a is sequence else a }}{% endfor %}{% for k, v in o | items %}{{ k }}{% endfor %}",
            "{% for a in [[[]]] recursive %}({{ loop(a) }}){% endfor %}{% for a in 'ab' %}{{ [loop] | length }}{{ a }}{% endfor %}",
            "{% set n = namespace(sum=0) %}{% for i in range(2000) %}{% set n.sum = n.sum + i %}{% endfor %}{{ n.sum }}",
            "{% macro m(a, b=o.n) %}{{ a }}{{ b }}{{ caller(3) if caller is defined }}{% endmacro %}{{ m(*[1], **{'b': 5}) }}{% call(c) m(1) %}{{ c }}{% endcall %}",
            "{% set a, b = 1, 2 %}{% with c = a %}{{ c }}{% endwith %}{% set t | upper %}x{% endset %}{{ t }}{% do range(1) %}",
            "{% filter indent(2) | upper %}a\nb{% endfilter %}{% autoescape true %}{{ '<' }}{{ '<' | safe }}{% endautoescape %}{{ '<' }}",
            "{% if o.n is eq(1) %}a{% elif o.n and o.s or x %}b{% else %}c{% endif %}{% raw %}{{{% endraw %}",
            &long_list,
            &many_conditions,
            &longest_chain,
        ] {
            let expected = plain.render_str(template, context.clone()).unwrap();
            assert_eq!(
                render("t", template, context.clone()).unwrap(),
                expected,
                "{template}"
            );
        }
    }
}
