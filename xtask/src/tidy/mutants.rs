//! Mutants: each that the code names has its row in the matrix, each row stands in the code once, in the crate that decides for
//! whoever is wrong.

use std::collections::BTreeMap;

use super::{Findings, Tree};
use crate::mutants::MUTANTS;

const TABLE: &str = "xtask/src/mutants/table.rs";

pub(super) fn check(tree: &Tree) -> Findings {
    let rows = MUTANTS
        .iter()
        .map(|mutant| (mutant.name, mutant.whose.krate()));
    compare(tree, &rows.collect::<Vec<_>>())
}

fn compare(tree: &Tree, rows: &[(&str, &str)]) -> Findings {
    let mut findings = Findings::default();
    let mut named: BTreeMap<&str, usize> = BTreeMap::new();
    for (krate, file, code) in tree.sources() {
        for call in code.tokens().windows(4) {
            let [word, bang, _, name] = call else {
                continue;
            };
            if (word.text.as_str(), bang.text.as_str()) != ("mutant", "!") {
                continue;
            }
            findings.looked_at += 1;
            let name = name.text.trim_matches('"');
            *named.entry(name).or_default() += 1;
            match rows.iter().find(|(row, _)| *row == name) {
                None => findings.broken(
                    &file.path,
                    word.line,
                    format!("{name} has no row in {TABLE}"),
                ),
                Some((_, decides)) if *decides != krate.name => {
                    let what = format!("{TABLE} expects {name} in the crate {decides}");
                    findings.broken(&file.path, word.line, what);
                }
                Some(_) => {}
            }
        }
    }
    for (name, _) in rows {
        match named.get(name) {
            Some(1) => {}
            times => {
                let what = format!(
                    "{name} appears {} times in the code, expected once",
                    times.unwrap_or(&0)
                );
                findings.broken(TABLE, 0, what);
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_and_table_have_the_same_mutants() {
        let rows = [("waits-never", "agent-core")];
        let once = "fn f() { if mutant!(\"waits-never\") {} }";
        for (text, clean) in [
            (once.to_owned(), true),
            (format!("/// `mutant!(\"x\")`\n{once}"), true),
            ("fn f() {}".to_owned(), false),
            (format!("{once}{once}"), false),
            (
                format!("{once} fn g() {{ mutant!(\"waits-always\"); }}"),
                false,
            ),
        ] {
            let tree = Tree::of(
                &[("agent/core/src/lib.rs", &text)],
                &[("agent-core", "agent/core", &[])],
            );
            assert_eq!(compare(&tree, &rows).violations.is_empty(), clean, "{text}");
        }
        let elsewhere = Tree::of(
            &[("mock-portal/core/src/lib.rs", once)],
            &[("portal-core", "mock-portal/core", &[])],
        );
        assert_eq!(compare(&elsewhere, &rows).violations.len(), 1);
    }
}
