//! Checks that links and paths in the documentation exist, and that the code map in
//! `ARCHITECTURE.md` lists every crate.

use super::markdown::code_spans;
use super::{Findings, Tree};

const MAP: &str = "ARCHITECTURE.md";

pub(super) fn check(tree: &Tree) -> Findings {
    let mut findings = Findings::default();
    match tree.file(MAP) {
        None => findings.report(MAP, 0, "is missing"),
        Some(map) => {
            for krate in &tree.crates {
                findings.inspected += 1;
                let dir = format!("{}/", krate.name);
                if !map.text.contains(&dir) {
                    findings.report(MAP, 0, format!("the code map does not name `{dir}`"));
                }
            }
        }
    }

    for file in tree.files.iter().filter(|f| f.path.ends_with(".md")) {
        for (line, text) in file.lines() {
            for target in links(text) {
                findings.inspected += 1;
                let path = resolve_link(&file.path, target);
                if !exists(tree, &path) {
                    findings.report(
                        &file.path,
                        line,
                        format!("links to `{target}`, which does not exist"),
                    );
                }
            }
            for path in code_spans(text).filter(|t| is_path(tree, t)) {
                findings.inspected += 1;
                if !exists(tree, path.trim_end_matches('/')) {
                    findings.report(
                        &file.path,
                        line,
                        format!("names `{path}`, which does not exist"),
                    );
                }
            }
        }
    }
    findings
}

/// Relative targets of `[text](target)` in a line, without their anchors.
pub(crate) fn links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|rest| {
        let target = rest.split(')').next()?.split('#').next()?;
        (!target.is_empty() && !target.contains("://")).then_some(target)
    })
}

/// Whether a code span is a path from the repository root: it starts with a top-level directory and
/// has no space, pattern or placeholder.
fn is_path(tree: &Tree, span: &str) -> bool {
    let plain = span
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || matches!(c, '/' | '.' | '_' | '-'));
    let top = span.split('/').next().unwrap_or_default();
    plain
        && span.contains('/')
        && tree
            .files
            .iter()
            .any(|f| f.path.split_once('/').is_some_and(|(t, _)| t == top))
}

/// Resolves `target` relative to the directory of the file `from`.
pub(crate) fn resolve_link(from: &str, target: &str) -> String {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in target.trim_end_matches('/').split('/') {
        match part {
            "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// Whether `path` is a file, or a directory that contains one.
fn exists(tree: &Tree, path: &str) -> bool {
    let is_within = |f: &str| {
        f.strip_prefix(path)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    tree.files.iter().any(|f| is_within(&f.path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_missing_crates_paths_and_link_targets() {
        let rows: &[(&str, &str)] = &[
            (
                "`protocol/` is layer 0; see [rules](docs/rules.md#sign) and `protocol/src/sign.rs`.",
                "",
            ),
            (
                "`protocol/`, `target/dist/`, `agents/v1/x`, [out](https://example.org/a)",
                "",
            ),
            ("nothing of it", "does not name `protocol/`"),
            (
                "`protocol/` and `protocol/src/gone.rs`",
                "names `protocol/src/gone.rs`",
            ),
            (
                "`protocol/` and [more](docs/gone.md)",
                "links to `docs/gone.md`",
            ),
        ];
        for (text, expected) in rows {
            let files = [
                (MAP, *text),
                ("protocol/src/sign.rs", ""),
                ("docs/rules.md", ""),
            ];
            let violations =
                check(&Tree::in_memory(&files, &[("protocol", "protocol", &[])])).violations;
            match *expected {
                "" => assert!(violations.is_empty(), "{text}: {violations:?}"),
                part => assert!(
                    violations.len() == 1 && violations[0].message.contains(part),
                    "{text}: {violations:?}"
                ),
            }
        }
    }

    #[test]
    fn links_resolve_relative_to_their_file() {
        assert_eq!(
            resolve_link("docs/a.md", "../ARCHITECTURE.md"),
            "ARCHITECTURE.md"
        );
        assert_eq!(resolve_link("README.md", "docs/"), "docs");
    }
}
