//! Finds the directives in an operator's nginx file. nginx rejects most duplicates, so the template
//! omits these.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{ACCESS_LOG_OFF, BACKEND_NAME_OFF, BACKEND_VERIFY_ON};

/// A directive outside all blocks.
pub(super) struct Directive {
    pub(super) words: Vec<String>,
    /// From the end of the previous directive to its own end.
    pub(super) range: Range<usize>,
    /// The text between its braces, if it has a block.
    pub(super) body: Option<Range<usize>>,
}

/// The words of each simple directive outside all blocks.
pub fn top_level_directives(text: &str) -> Vec<Vec<String>> {
    let simple = top_level(text).into_iter().filter(|it| it.body.is_none());
    simple.map(|it| it.words).collect()
}

/// The names of these directives, and the whole directive where its value affects the template.
pub fn setting_names(directives: &[Vec<String>]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for words in directives {
        let whole = words.join(" ").to_ascii_lowercase();
        if [ACCESS_LOG_OFF, BACKEND_NAME_OFF, BACKEND_VERIFY_ON].contains(&whole.as_str()) {
            names.insert(whole);
        }
        names.extend(words.first().cloned());
    }
    names
}

/// An unfinished directive is left out.
pub(super) fn top_level(text: &str) -> Vec<Directive> {
    let mut directives = Vec::new();
    let mut words = Vec::new();
    let mut word = String::new();
    let mut start = 0;
    let mut body_start = 0;
    let mut depth = 0_usize;
    let mut quote = None;

    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => word.extend(chars.next().map(|(_, escaped)| escaped)),
            _ if quote == Some(c) => quote = None,
            _ if quote.is_some() => word.push(c),
            '"' | '\'' if word.is_empty() => quote = Some(c),
            '#' if word.is_empty() => _ = chars.find(|(_, c)| *c == '\n'),
            '}' if !word.is_empty() => word.push(c),
            '{' if word.ends_with('$') => word.push(c),
            ' ' | '\t' | '\r' | '\n' | ';' | '{' | '}' => {
                let finished = std::mem::take(&mut word);
                words.extend((depth == 0 && !finished.is_empty()).then_some(finished));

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
                    start = at + 1;
                }

                match c {
                    '{' => depth += 1,
                    '}' => depth = depth.saturating_sub(1),
                    _ => {}
                }
            }
            _ => word.push(c),
        }
    }

    directives
}

#[cfg(test)]
mod tests {
    #[test]
    fn comments_quotes_and_blocks_are_skipped() {
        let text = "# gzip on;\r\nserver{ sendfile off; return 200 '};'; root /${a}; }server_tokens\n on; include \"a b\";";
        assert_eq!(
            super::top_level_directives(text),
            [["server_tokens", "on"], ["include", "a b"]]
        );
    }
}
