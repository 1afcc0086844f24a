//! Splits nginx's configuration syntax into directives.

use std::ops::Range;

/// The blocks that nginx allows once, at the top level.
pub(super) const BLOCKS: [&str; 3] = ["events", "http", "stream"];

/// A directive outside all blocks.
pub(super) struct Directive {
    pub(super) words: Vec<String>,
    /// From its first word to its end.
    pub(super) range: Range<usize>,
    /// The text between its braces, if it has a block.
    pub(super) body: Option<Range<usize>>,
}

impl Directive {
    pub(super) fn name(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    pub(super) fn included_pattern(&self) -> Option<&str> {
        match &self.words[..] {
            [name, pattern] if name == "include" && self.body.is_none() => Some(pattern),
            _ => None,
        }
    }

    /// The name and the body, if this is one of [`BLOCKS`].
    pub(super) fn main_block(&self) -> Option<(&'static str, Range<usize>)> {
        let name = BLOCKS.into_iter().find(|name| self.words == [*name]);
        name.zip(self.body.clone())
    }
}

/// An unfinished directive is left out.
pub(super) fn top_level(text: &str) -> Vec<Directive> {
    let mut directives = Vec::new();
    let mut words = Vec::new();
    // A word in quotes may be empty.
    let mut word: Option<String> = None;
    let mut start = 0;
    let mut body_start = 0;
    let mut depth = 0_usize;
    let mut quote = None;

    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        if depth == 0 && words.is_empty() && word.is_none() {
            start = at;
        }
        match (c, &mut word) {
            ('\\', word) => {
                let escaped = chars.next().map(|(_, escaped)| unescape(escaped));
                word.get_or_insert_default().extend(escaped);
            }
            _ if quote == Some(c) => quote = None,
            (_, Some(word)) if quote.is_some() => word.push(c),
            ('"' | '\'', None) => {
                quote = Some(c);
                word = Some(String::new());
            }
            ('#', None) => _ = chars.find(|(_, c)| *c == '\n'),
            ('}', Some(word)) => word.push(c),
            ('{', Some(word)) if word.ends_with('$') && text[..at].ends_with('$') => word.push(c),
            (' ' | '\t' | '\r' | '\n' | ';' | '{' | '}', word) => {
                words.extend(word.take().filter(|_| depth == 0));

                if (c, depth) == ('{', 0) {
                    body_start = at + 1;
                }
                // nginx rejects a stray brace, so it must stay in the text.
                if matches!((c, depth), (';' | '}', 0) | ('}', 1)) {
                    directives.push(Directive {
                        words: std::mem::take(&mut words),
                        range: start..at + 1,
                        body: (depth == 1).then_some(body_start..at),
                    });
                }

                match c {
                    '{' => depth += 1,
                    '}' => depth = depth.saturating_sub(1),
                    _ => {}
                }
            }
            (_, word) => word.get_or_insert_default().push(c),
        }
    }

    directives
}

/// nginx keeps the backslash before most characters, for regular expressions and file patterns.
fn unescape(escaped: char) -> String {
    match escaped {
        '"' | '\'' | '\\' => escaped.into(),
        't' => '\t'.into(),
        'r' => '\r'.into(),
        'n' => '\n'.into(),
        _ => format!("\\{escaped}"),
    }
}

/// Removes the top-level directives that `is_selected` accepts from the text, and returns each with
/// its own text.
pub(super) fn take(
    text: &mut String,
    is_selected: impl Fn(&Directive) -> bool,
) -> Vec<(Directive, String)> {
    let mut taken = Vec::new();
    for directive in top_level(text).into_iter().rev().filter(is_selected) {
        let own_text = text.drain(directive.range.clone()).collect();
        taken.push((directive, own_text));
    }
    taken.reverse();
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_quotes_and_blocks_are_read_as_nginx_does() {
        let text = "# gzip on;\r\nserver{ sendfile off; return 200 '};'; root /${a}; }server_tokens\n on; \
            include \"a b\"; # c\n set '' a\\*\\\"; if \"$\"{ a; } last";
        let directives = top_level(text);
        let words: Vec<_> = directives.iter().map(|it| it.words.join("|")).collect();
        let expected = [
            "server",
            "server_tokens|on",
            "include|a b",
            "set||a\\*\"",
            "if|$",
        ];
        assert_eq!(words, expected);
        assert_eq!(&text[directives[3].range.clone()], "set '' a\\*\\\";");
    }
}
