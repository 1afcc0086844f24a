//! Escapes text from scenarios and portals for each output format.

use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, Value};

/// Replaces characters that XML forbids, that control a terminal or that reverse the text
/// direction.
fn replace_unsafe_characters(text: &str) -> String {
    let is_unsafe = |c: char| match c {
        '\n' | '\t' => false,
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}' => true,
        _ => c.is_control(),
    };
    text.replace("\r\n", "\n").replace(is_unsafe, "\u{fffd}")
}

/// Like [`replace_unsafe_characters`], with spaces instead of line feeds and tabs.
pub(crate) fn one_line(text: &str) -> String {
    replace_unsafe_characters(text).replace(['\n', '\t'], " ")
}

/// Splits a message at its backticks, so that every second part is code. A message with an unpaired
/// backtick stays whole.
fn spans(text: &str) -> Vec<&str> {
    let parts: Vec<_> = text.split('`').collect();
    if parts.len() % 2 == 1 {
        parts
    } else {
        vec![text]
    }
}

/// Renders an HTML or XML template with every value escaped.
pub(crate) fn markup(template: &str, values: &serde_json::Value) -> String {
    let mut environment = Environment::new();
    environment.set_auto_escape_callback(|_| AutoEscape::Html);
    environment.add_global(
        "style",
        Value::from_safe_string(include_str!("style.css").to_owned()),
    );
    environment.add_filter("spans", |text: String| Value::from(Serde(&spans(&text))));
    replace_unsafe_characters(
        &environment
            .render_str(template, Value::from(Serde(values)))
            .expect("the built-in templates are valid"),
    ) + "\n"
}

/// Escapes all markup, except backticks around a plain name. Nothing in the text becomes a link.
pub(crate) fn markdown(text: &str) -> String {
    let text = one_line(text);
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-.*".contains(c);
    spans(&text)
        .into_iter()
        .enumerate()
        .map(|(index, part)| match index % 2 {
            0 => escape_markdown(part),
            _ if !part.is_empty() && part.chars().all(is_plain) => format!("`{part}`"),
            _ if may_become_link(part) && !part.contains('|') => format!("`{part}`"),
            _ => escape_markdown(&format!("`{part}`")),
        })
        .collect()
}

/// The first row has the headings.
pub(crate) fn markdown_table(rows: &[Vec<String>]) -> String {
    let mut table = String::new();
    for (index, row) in rows.iter().enumerate() {
        let cells: Vec<_> = row.iter().map(|cell| markdown(cell)).collect();
        table += &format!("| {} |\n", cells.join(" | "));
        if index == 0 {
            table += &format!("|{}\n", "---|".repeat(cells.len()));
        }
    }
    table
}

/// Whether GitHub could find a URL, a mail address, a user or an issue in the text.
fn may_become_link(text: &str) -> bool {
    let mut after_hashes = text.split('#').skip(1);
    text.contains("://")
        || text.contains('@')
        || text.to_ascii_lowercase().contains("www.")
        || after_hashes.any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

/// A backslash does not prevent a link, so a word that could be one becomes code.
fn escape_markdown(text: &str) -> String {
    // Code can contain neither a backtick nor, in a table, a bar.
    const SEPARATORS: [char; 3] = [' ', '`', '|'];
    let escape_word = |piece: &str| {
        let word = piece.trim_end_matches(SEPARATORS);
        if !may_become_link(word) {
            return escape_characters(piece);
        }
        let word = word.trim_end_matches(['.', ',', ';', ':']);
        format!("`{word}`{}", escape_characters(&piece[word.len()..]))
    };
    text.split_inclusive(SEPARATORS).map(escape_word).collect()
}

fn escape_characters(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if r"\`*_[]<>|&~#$@".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

/// A leading apostrophe keeps a spreadsheet from evaluating the cell. A negative number is no
/// formula.
pub(crate) fn cell(text: &str) -> String {
    let text = one_line(text);
    let is_number = text.starts_with('-') && text.parse().is_ok_and(f64::is_finite);
    if text.trim_start().starts_with(['=', '+', '-', '@']) && !is_number {
        format!("'{text}")
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negative_number_stays_a_number() {
        for number in ["-5", "-0.25", "-1e3"] {
            assert_eq!(cell(number), number);
        }
        for formula in ["-5+A1", "-inf", "--5", " -5", "+49301234"] {
            assert_eq!(cell(formula), format!("'{formula}"));
        }
    }

    #[test]
    fn nothing_becomes_a_link() {
        for (text, expected) in [
            (
                "at https://a.invalid/b_c, or",
                "at `https://a.invalid/b_c`, or",
            ),
            ("WWW.a.invalid.", "`WWW.a.invalid`."),
            ("me@a.invalid #12", "`me@a.invalid` `#12`"),
            ("[a](ftp://b)", "`[a](ftp://b)`"),
            ("`http://a`", "`http://a`"),
            ("http://a|www.b`<i>", r"`http://a`\|`www.b`\`\<i\>"),
        ] {
            assert_eq!(markdown(text), expected);
        }
    }

    #[test]
    fn only_paired_backticks_mark_code() {
        assert_eq!(spans("fault `a` ends"), ["fault ", "a", " ends"]);
        assert_eq!(spans("it`s `a`"), ["it`s `a`"]);
        assert_eq!(markdown("a_b `a_b` `|<b>`"), r"a\_b `a_b` \`\|\<b\>\`");
    }
}
