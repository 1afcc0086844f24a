//! Tokenizes Rust source for the checks, to find the paths it uses and the lines that are test
//! code.
//!
//! Comments are dropped and string literals are opaque, so neither can cause a false match. Checks
//! of comments and documents read the raw text instead.

use std::ops::RangeInclusive;
use std::str::FromStr;

use proc_macro2::{Delimiter, LexError, Punct, Spacing, TokenStream, TokenTree};

/// A tokenized Rust file.
#[derive(Debug, Default)]
pub(crate) struct Code {
    tokens: Vec<Token>,
    test_lines: Vec<RangeInclusive<usize>>,
}

/// One token outside documentation comments. Groups are flattened into their brackets.
#[derive(Debug)]
struct Token {
    text: String,
    kind: Kind,
    /// One-based line number.
    line: usize,
    /// Whether the token is in test code.
    test: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Ident,
    Literal,
    Punct,
    Bracket,
}

/// A path in the source, with `use` trees expanded: `use std::{fs, time::Instant}` gives `std::fs`
/// and `std::time::Instant`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SourcePath {
    pub(crate) segments: Vec<String>,
    pub(crate) line: usize,
    pub(crate) test: bool,
    /// The name under which `use` imports it.
    pub(crate) binding: Option<String>,
    /// The `mod name { … }` blocks around it, outermost first.
    pub(crate) inline_modules: Vec<String>,
}

impl SourcePath {
    /// A path at the position of `token`.
    fn at(token: &Token, segments: Vec<String>) -> Self {
        Self {
            segments,
            line: token.line,
            test: token.test,
            ..Self::default()
        }
    }

    /// Whether the path contains `part` (such as `std::fs` or `Instant::now`) as whole segments.
    pub(crate) fn contains(&self, part: &str) -> bool {
        let part: Vec<&str> = part.split("::").collect();
        self.segments
            .windows(part.len())
            .any(|w| w.iter().eq(part.iter()))
    }
}

impl Code {
    /// Tokenizes a file. `all_test` marks the whole file as test code.
    pub(crate) fn parse(text: &str, all_test: bool) -> Result<Self, LexError> {
        let stream = TokenStream::from_str(text)?;
        let mut code = Self::default();
        if all_test {
            code.test_lines.push(1..=usize::MAX);
        }
        code.flatten(stream, all_test);
        Ok(code)
    }

    /// Whether a line belongs to test code, comments included.
    pub(crate) fn is_test_line(&self, line: usize) -> bool {
        self.test_lines.iter().any(|range| range.contains(&line))
    }

    /// Every path of two or more segments, and every single name imported by `use`.
    pub(crate) fn paths(&self) -> Vec<SourcePath> {
        let mut paths = Vec::new();
        let mut at = 0;
        // For each open brace, the name of the module that it begins.
        let mut blocks: Vec<Option<&String>> = Vec::new();
        while at < self.tokens.len() {
            let known = paths.len();
            // `use<…>` lists the captures of an `impl Trait`.
            if self.is(at, Kind::Ident, "use")
                && !self.is_before(at, "::")
                && !self.is(at + 1, Kind::Punct, "<")
            {
                at = self.use_tree(at + 1, &mut Vec::new(), &mut paths);
            } else if self.tokens[at].kind == Kind::Ident {
                let (path, next) = self.path(at);
                if path.segments.len() > 1 {
                    paths.push(path);
                }
                at = next;
            } else {
                if self.is(at, Kind::Bracket, "{") {
                    let is_module = self.is_before(at.saturating_sub(1), "mod");
                    blocks.push(is_module.then(|| &self.tokens[at - 1].text));
                } else if self.is(at, Kind::Bracket, "}") {
                    blocks.pop();
                }
                at += 1;
            }
            for path in &mut paths[known..] {
                path.inline_modules = blocks.iter().flatten().copied().cloned().collect();
            }
        }
        paths
    }

    /// Reads `a::b::c` from `at` on; generics end it, which is enough for rules about names.
    fn path(&self, at: usize) -> (SourcePath, usize) {
        let first = &self.tokens[at];
        let mut path = SourcePath::at(first, vec![first.text.clone()]);
        let mut next = at + 1;
        while self.is(next, Kind::Punct, "::") && self.kind(next + 1) == Some(Kind::Ident) {
            path.segments.push(self.tokens[next + 1].text.clone());
            next += 2;
        }
        (path, next)
    }

    /// Reads one `use` tree below `prefix`; returns where it ends.
    fn use_tree(
        &self,
        mut at: usize,
        prefix: &mut Vec<String>,
        paths: &mut Vec<SourcePath>,
    ) -> usize {
        let depth = prefix.len();
        while let Some(token) = self.tokens.get(at) {
            match (token.kind, token.text.as_str()) {
                (Kind::Ident, "as") => {
                    if let Some(path) = paths.last_mut() {
                        path.binding = self.tokens.get(at + 1).map(|alias| alias.text.clone());
                    }
                    at += 2;
                    continue;
                }
                (Kind::Ident, name) => {
                    prefix.push(name.to_owned());
                    if !self.is(at + 1, Kind::Punct, "::") {
                        paths.push(SourcePath {
                            binding: prefix.iter().rfind(|it| *it != "self").cloned(),
                            ..SourcePath::at(token, prefix.clone())
                        });
                    }
                }
                (Kind::Punct, "*") => {
                    prefix.push("*".to_owned());
                    paths.push(SourcePath::at(token, prefix.clone()));
                }
                (Kind::Punct, ",") => prefix.truncate(depth),
                (Kind::Bracket, "{") => {
                    at = self.use_tree(at + 1, prefix, paths);
                    continue;
                }
                (Kind::Bracket, _) | (Kind::Punct, ";") => {
                    prefix.truncate(depth);
                    return at + 1;
                }
                _ => {}
            }
            at += 1;
        }
        at
    }

    fn flatten(&mut self, stream: TokenStream, test: bool) {
        let trees: Vec<TokenTree> = stream.into_iter().collect();
        let mut at = 0;
        let mut test_item = None;
        while at < trees.len() {
            if let Some(Attribute {
                is_inner,
                body,
                width,
            }) = attribute(&trees[at..])
            {
                let line = trees[at].span().start().line;
                if marks_test(&body) {
                    if is_inner {
                        // `#![cfg(test)]`: everything that follows in this scope.
                        self.test_lines.push(line..=usize::MAX);
                        return self.flatten(trees[at + width..].iter().cloned().collect(), true);
                    }
                    test_item.get_or_insert(line);
                }
                if !is_doc(&body) {
                    let in_test = test || test_item.is_some();
                    self.push("[", Kind::Bracket, line, in_test);
                    self.flatten(body, in_test);
                    self.push("]", Kind::Bracket, line, in_test);
                }
                at += width;
                continue;
            }

            let tree = &trees[at];
            let in_test = test || test_item.is_some();
            let mut ends_item = false;
            let line = tree.span().start().line;
            let end = tree.span().end().line;
            match tree {
                TokenTree::Group(group) => {
                    let (open, close) = brackets(group.delimiter());
                    self.push(open, Kind::Bracket, line, in_test);
                    self.flatten(group.stream(), in_test);
                    self.push(close, Kind::Bracket, end, in_test);
                    ends_item = group.delimiter() == Delimiter::Brace;
                }
                TokenTree::Punct(punct)
                    if is_colon(punct) && trees.get(at + 1).is_some_and(is_second_colon) =>
                {
                    self.push("::", Kind::Punct, line, in_test);
                    at += 1; // the second colon
                }
                TokenTree::Punct(punct) => {
                    self.push(&punct.as_char().to_string(), Kind::Punct, line, in_test);
                    ends_item = punct.as_char() == ';';
                }
                TokenTree::Ident(ident) => {
                    self.push(&ident.to_string(), Kind::Ident, line, in_test);
                }
                TokenTree::Literal(literal) => {
                    self.push(&literal.to_string(), Kind::Literal, line, in_test);
                }
            }

            if let Some(start) = test_item.filter(|_| ends_item) {
                self.test_lines.push(start..=end);
                test_item = None;
            }
            at += 1;
        }
    }

    fn push(&mut self, text: &str, kind: Kind, line: usize, test: bool) {
        self.tokens.push(Token {
            text: text.to_owned(),
            kind,
            line,
            test,
        });
    }

    fn kind(&self, at: usize) -> Option<Kind> {
        self.tokens.get(at).map(|t| t.kind)
    }

    fn is(&self, at: usize, kind: Kind, text: &str) -> bool {
        self.tokens
            .get(at)
            .is_some_and(|t| t.kind == kind && t.text == text)
    }

    fn is_before(&self, at: usize, text: &str) -> bool {
        at > 0 && self.tokens[at - 1].text == text
    }
}

/// A `#[…]` or `#![…]`.
struct Attribute {
    is_inner: bool,
    body: TokenStream,
    /// Its length in token trees.
    width: usize,
}

/// Parses the attribute at the start of `trees`, if there is one.
fn attribute(trees: &[TokenTree]) -> Option<Attribute> {
    let is_punct = |tree: &TokenTree, wanted: char| matches!(tree, TokenTree::Punct(punct) if punct.as_char() == wanted);
    if !is_punct(trees.first()?, '#') {
        return None;
    }
    let is_inner = is_punct(trees.get(1)?, '!');
    let width = if is_inner { 3 } else { 2 };
    match trees.get(width - 1)? {
        TokenTree::Group(group) if group.delimiter() == Delimiter::Bracket => Some(Attribute {
            is_inner,
            body: group.stream(),
            width,
        }),
        _ => None,
    }
}

/// Whether an attribute marks test code: `cfg(test)`, `cfg(any(test, …))`, `test` or `tokio::test`,
/// but not `cfg(not(test))`.
fn marks_test(body: &TokenStream) -> bool {
    let words = words(body.clone());
    let last = words.iter().position(|w| w == "(").unwrap_or(words.len());
    let named = words[..last].last().is_some_and(|w| w == "test");
    let cfg = words.first().is_some_and(|w| w == "cfg");
    named || cfg && words.iter().any(|w| w == "test") && !words.iter().any(|w| w == "not")
}

/// The first half of `::`.
fn is_colon(punct: &Punct) -> bool {
    punct.as_char() == ':' && punct.spacing() == Spacing::Joint
}

fn is_second_colon(tree: &TokenTree) -> bool {
    matches!(tree, TokenTree::Punct(p) if p.as_char() == ':')
}

fn is_doc(body: &TokenStream) -> bool {
    words(body.clone()).first().is_some_and(|w| w == "doc")
}

/// Identifiers, with `(` where a group begins.
fn words(stream: TokenStream) -> Vec<String> {
    let mut identifiers = Vec::new();
    for tree in stream {
        match tree {
            TokenTree::Ident(ident) => identifiers.push(ident.to_string()),
            TokenTree::Group(group) => {
                identifiers.push("(".to_owned());
                identifiers.extend(words(group.stream()));
            }
            TokenTree::Punct(_) | TokenTree::Literal(_) => {}
        }
    }
    identifiers
}

fn brackets(delimiter: Delimiter) -> (&'static str, &'static str) {
    match delimiter {
        Delimiter::Parenthesis => ("(", ")"),
        Delimiter::Brace => ("{", "}"),
        Delimiter::Bracket => ("[", "]"),
        Delimiter::None => ("", ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths_in(text: &str) -> Vec<String> {
        let code = Code::parse(text, false).unwrap();
        code.paths().iter().map(|p| p.segments.join("::")).collect()
    }

    #[test]
    fn parses_paths_and_use_trees() {
        let rows: &[(&str, &[&str])] = &[
            ("fn f() { std::fs::read(p) }", &["std::fs::read"]),
            (
                "use std::{fs, time::{Duration, Instant as I}};",
                &["std::fs", "std::time::Duration", "std::time::Instant"],
            ),
            (
                "use std::collections::*; use axum;",
                &["std::collections::*", "axum"],
            ),
            (
                "use a::{b::{c, d}, e}; fn f() { x::y() }",
                &["a::b::c", "a::b::d", "a::e", "x::y"],
            ),
            ("// std::fs\n/// std::fs\nconst T: &str = \"std::fs\";", &[]),
            ("#[tokio::main] fn f() {}", &["tokio::main"]),
            ("fn f(a:&A, b: ::std::fs::File) {}", &["std::fs::File"]),
            ("fn f() { assert!(Instant::now() > t) }", &["Instant::now"]),
        ];
        for (text, paths) in rows {
            assert_eq!(paths_in(text), *paths, "{text}");
        }
    }

    #[test]
    fn path_matches_whole_segments_only() {
        let path = SourcePath {
            segments: vec!["std".into(), "fs".into(), "read".into()],
            ..SourcePath::default()
        };
        assert!(path.contains("std::fs") && path.contains("fs::read") && path.contains("std"));
        assert!(!path.contains("std::f") && !path.contains("std::read"));
    }

    #[test]
    fn distinguishes_test_code() {
        let text = "fn real() { a::b() }\n\
                    #[cfg(test)]\n\
                    mod tests {\n\
                      // rule SIGN-3\n\
                      #[test]\n\
                      fn t() { a::b() }\n\
                    }\n\
                    #[cfg(not(test))]\n\
                    fn also_real() { a::b() }\n\
                    #[tokio::test(start_paused = true)]\n\
                    async fn t() { a::b() }\n\
                    fn last() { a::b() }\n";
        let code = Code::parse(text, false).unwrap();
        let tests: Vec<(usize, bool)> = code
            .paths()
            .iter()
            .filter(|p| p.contains("a::b"))
            .map(|p| (p.line, p.test))
            .collect();
        assert_eq!(
            tests,
            [(1, false), (6, true), (9, false), (11, true), (12, false)]
        );
        assert!(code.is_test_line(4) && !code.is_test_line(1) && !code.is_test_line(12));
    }

    #[test]
    fn inner_attribute_marks_rest_of_file_as_test_code() {
        let code = Code::parse("#![cfg(test)]\nfn helper() { a::b() }", false).unwrap();
        assert!(code.paths()[0].test && code.is_test_line(2));
    }
}
