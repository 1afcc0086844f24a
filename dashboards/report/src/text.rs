//! Escapes text from scenarios and portals for each output format.

use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, Value};

/// Replaces characters that XML forbids, that control a terminal or that reverse the text direction.
fn printable(text: &str) -> String {
    let is_unsafe = |c: char| match c {
        '\n' | '\t' => false,
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}' => true,
        _ => c.is_control(),
    };
    text.replace("\r\n", "\n").replace(is_unsafe, "\u{fffd}")
}

/// Renders an HTML or XML template with every value escaped.
pub(crate) fn markup(template: &str, values: &serde_json::Value) -> String {
    let mut environment = Environment::new();
    environment.set_auto_escape_callback(|_| AutoEscape::Html);
    printable(
        &environment
            .render_str(template, Value::from(Serde(values)))
            .expect("the built-in templates are valid"),
    ) + "\n"
}

pub(crate) fn markdown(text: &str) -> String {
    let mut escaped = String::new();
    for c in printable(text).replace(['\n', '\t'], " ").chars() {
        if r"\`*_[]<>|&~#$@".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

/// A leading apostrophe keeps a spreadsheet from evaluating the cell.
pub(crate) fn cell(text: &str) -> String {
    let text = printable(text).replace(['\n', '\t'], " ");
    if text.trim_start().starts_with(['=', '+', '-', '@']) {
        format!("'{text}")
    } else {
        text
    }
}
