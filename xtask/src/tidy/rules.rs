//! Checks `docs/rules.md` against the sources: every rule ID in use is defined there, every module
//! it names exists, and every implemented rule has a test that names it.
//!
//! This cannot tell whether a test would fail without its rule; disable the rule to check that.

use std::collections::{BTreeMap, BTreeSet};

use super::markdown::{code_spans, row};
use super::tree::File;
use super::{Findings, Tree};

const TABLE: &str = "docs/rules.md";

/// A row of the table.
struct Rule<'a> {
    line: usize,
    location: &'a str,
}

pub(super) fn check(tree: &Tree) -> Findings {
    let mut findings = Findings::default();
    let Some(table) = tree.file(TABLE) else {
        findings.report(TABLE, 0, "is missing");
        return findings;
    };
    let rules = parse_table(table, &mut findings);
    let families: BTreeSet<&str> = rules.keys().filter_map(|id| id.split('-').next()).collect();

    let mut tested = BTreeSet::new();
    // Rule IDs in xtask are examples, not tests of those rules.
    for file in tree
        .files
        .iter()
        .filter(|f| f.path != TABLE && !f.path.starts_with("xtask/"))
    {
        for (line, text) in file.lines() {
            for id in ids(text, &families) {
                if !rules.contains_key(id.as_str()) {
                    findings.report(&file.path, line, format!("{id} is not defined in {TABLE}"));
                } else if file.is_test_line(line) {
                    tested.insert(id);
                }
            }
        }
    }

    for (id, rule) in &rules {
        findings.inspected += 1;
        if rule.location == "later" || rule.location.starts_with("later: ") {
            continue;
        }
        let modules: Vec<&str> = code_spans(rule.location).collect();
        if modules.is_empty() {
            findings.report(
                TABLE,
                rule.line,
                format!("{id} names neither a module nor `later`"),
            );
        }
        for module in modules.iter().filter(|m| !module_exists(tree, m)) {
            findings.report(
                TABLE,
                rule.line,
                format!("{id} refers to {module}, which does not exist"),
            );
        }
        if !id.starts_with("referee") && !tested.contains(*id) {
            findings.report(
                TABLE,
                rule.line,
                format!("{id} is implemented, but no test names it"),
            );
        }
    }
    findings
}

/// Parses the rows `| ID | rule | where |`. Skips the rows of invariants, whose IDs are plain
/// numbers.
fn parse_table<'a>(table: &'a File, findings: &mut Findings) -> BTreeMap<&'a str, Rule<'a>> {
    let mut rules = BTreeMap::new();
    for (line, text) in table.lines() {
        let Some(cells) = row(text) else { continue };
        let [id, rule, location] = cells[..] else {
            findings.report(TABLE, line, "a row must have three cells: ID, rule, where");
            continue;
        };
        let is_id = id.split_once('-').is_some_and(|(family, number)| {
            family.chars().all(|c| c.is_ascii_uppercase()) && number.parse::<u16>().is_ok()
        });
        if is_id {
            if rule.is_empty() {
                findings.report(TABLE, line, format!("{id} has no text"));
            }
            if rules.insert(id, Rule { line, location }).is_some() {
                findings.report(TABLE, line, format!("{id} is defined twice"));
            }
        }
    }
    rules
}

/// Rule IDs of known families in a line: `SIGN-3` as a word, or `sign_3` in a function's name.
fn ids(text: &str, families: &BTreeSet<&str>) -> Vec<String> {
    let mut matches = Vec::new();
    let is_word_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let has_function = text.contains("fn ");
    for token in text.split(|c: char| !is_word_char(c)) {
        let mut parts = token.split('-');
        if let (Some(family), Some(number), None) = (parts.next(), parts.next(), parts.next())
            && families.contains(family)
            && number.chars().all(|c| c.is_ascii_digit())
            && !number.is_empty()
        {
            matches.push(token.to_owned());
        }
        // In a test's name: `fn sign_3_headers`, `fn rule_sign_3`.
        let names: Vec<&str> = if has_function {
            token.split('_').collect()
        } else {
            Vec::new()
        };
        for (family, number) in names.iter().zip(names.iter().skip(1)) {
            let family = family.to_ascii_uppercase();
            let is_number = !number.is_empty() && number.chars().all(|c| c.is_ascii_digit());
            if families.contains(family.as_str()) && is_number {
                matches.push(format!("{family}-{number}"));
            }
        }
    }
    matches
}

/// Whether `crate::a::b` exists as a file or as a directory with `mod.rs`.
fn module_exists(tree: &Tree, module: &str) -> bool {
    let mut parts = module.split("::");
    let Some(krate) = parts
        .next()
        .and_then(|name| tree.crates.iter().find(|c| c.name == name))
    else {
        return false;
    };
    let path = parts.fold(format!("{}/src", krate.dir), |path, part| {
        format!("{path}/{part}")
    });
    let is_file = |p: String| tree.file(&p).is_some();
    if path.ends_with("/src") {
        return is_file(format!("{path}/lib.rs")) || is_file(format!("{path}/main.rs"));
    }
    is_file(format!("{path}.rs")) || is_file(format!("{path}/mod.rs"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: &str = "| ID | Rule | Where |\n|---|---|---|\n\
                        | SIGN-3 | Headers. | `protocol::sign` |\n\
                        | RM-2 | k3s stays. | later |\n\
                        | RM-3 | A list. | later: `agent-node::uninstall` |\n";
    const TEST: &str =
        "#[cfg(test)]\nmod tests {\n  // rule SIGN-3\n  #[test]\n  fn headers() {}\n}\n";

    fn violations(files: &[(&str, &str)]) -> Vec<String> {
        let tree = Tree::in_memory(files, &[("protocol", "protocol", &[])]);
        check(&tree)
            .violations
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn ids_match_whole_words_and_test_names() {
        let families = BTreeSet::from(["SIGN", "KEY"]);
        let rows: &[(&str, &[&str])] = &[
            ("// rule SIGN-3, KEY-2", &["SIGN-3", "KEY-2"]),
            ("fn rule_sign_6_order() {}", &["SIGN-6"]),
            ("fn sign_3_then_key_2() {}", &["SIGN-3", "KEY-2"]),
            ("SHA-256, UTF-8, MY-KEY-2, SIGN-", &[]),
            ("key_1 and sign_2 are names", &[]),
        ];
        for (text, expected) in rows {
            assert_eq!(ids(text, &families), *expected, "{text}");
        }
    }

    #[test]
    fn accepts_table_that_matches_sources() {
        assert_eq!(
            violations(&[(TABLE, ROWS), ("protocol/src/sign.rs", TEST)]),
            [""; 0]
        );
        let by_name = "#[test]\nfn rule_sign_3() {}\n";
        assert_eq!(
            violations(&[
                (TABLE, ROWS),
                ("protocol/src/sign.rs", ""),
                ("e2e/tests/a.rs", by_name)
            ]),
            [""; 0]
        );
        let python = "def check():  # rule SIGN-3\n    pass\n";
        assert_eq!(
            violations(&[
                (TABLE, ROWS),
                ("protocol/src/sign.rs", ""),
                ("protocol/vectors/check.py", python)
            ]),
            [""; 0]
        );
    }

    #[test]
    fn reports_mismatches_between_table_and_sources() {
        let outside = "// rule SIGN-3\nfn f() {}\n";
        let unknown = "#[cfg(test)]\nmod tests {\n  // rule SIGN-3, SIGN-99\n}\n";
        let twice = format!("{ROWS}| SIGN-3 | Again. | later |\n");
        let rows: &[(&[(&str, &str)], &str)] = &[
            (&[("protocol/src/sign.rs", TEST)], "is missing"),
            (
                &[(TABLE, ROWS), ("protocol/src/sign.rs", outside)],
                "no test names it",
            ),
            (
                &[(TABLE, ROWS), ("protocol/src/sign.rs", unknown)],
                "SIGN-99 is not defined",
            ),
            (
                &[(TABLE, ROWS), ("protocol/src/other.rs", TEST)],
                "which does not exist",
            ),
            (
                &[(TABLE, &twice), ("protocol/src/sign.rs", TEST)],
                "is defined twice",
            ),
        ];
        for (files, expected) in rows {
            let messages = violations(files);
            assert!(
                messages.iter().any(|f| f.contains(expected)),
                "{expected}: {messages:?}"
            );
        }
    }
}
