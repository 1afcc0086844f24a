//! Finds the directives in an operator's nginx file. nginx rejects most duplicates, so the template
//! omits these.

/// The words of each simple directive outside all blocks.
pub fn top_level_directives(text: &str) -> Vec<Vec<String>> {
    let (mut directives, mut words, mut word) = (Vec::new(), Vec::new(), String::new());
    let (mut depth, mut quote, mut chars) = (0_usize, None, text.chars());
    while let Some(c) = chars.next() {
        match c {
            '\\' => word.extend(chars.next()),
            _ if quote == Some(c) => quote = None,
            _ if quote.is_some() => word.push(c),
            '"' | '\'' if word.is_empty() => quote = Some(c),
            '#' if word.is_empty() => _ = chars.find(|c| *c == '\n'),
            '}' if word.is_empty() => depth = depth.saturating_sub(1),
            '{' if !word.ends_with('$') => {
                depth += 1;
                word.clear();
                words.clear();
            }
            ' ' | '\t' | '\r' | '\n' | ';' => {
                words.extend((!word.is_empty()).then(|| std::mem::take(&mut word)));
                if c == ';' {
                    directives.extend(Some(std::mem::take(&mut words)).filter(|_| depth == 0));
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
