//! Checks that a change to any part of the product selects a tier that was written for it.

use std::collections::BTreeMap;

use super::Findings;
use super::tree::Tree;
use crate::test::{is_a_subject, unmatched_subjects};

const SUBJECTS: &str = "xtask/src/test/subjects.rs";
/// Directories with these names are not part of the product.
const OTHER: [&str; 6] = ["benches", "docs", "e2e", "examples", "tests", "xtask"];

pub(super) fn check(tree: &Tree) -> Findings {
    let files: Vec<_> = tree.files.iter().map(|it| it.path.as_str()).collect();
    let mut findings = check_directories(&files);
    for (tier, pattern) in unmatched_subjects(&files) {
        findings.report(
            SUBJECTS,
            0,
            format!("`{pattern}` of the tier {tier} matches no file"),
        );
    }
    findings
}

fn check_directories(files: &[&str]) -> Findings {
    let mut directories = BTreeMap::new();
    for file in files {
        if let Some((directory, _)) = file.rsplit_once('/')
            && !directory
                .split('/')
                .any(|it| it.starts_with('.') || OTHER.contains(&it))
        {
            *directories.entry(directory).or_insert(false) |= is_a_subject(file);
        }
    }
    let mut findings = Findings {
        inspected: directories.len(),
        ..Findings::default()
    };
    for (directory, is_covered) in directories {
        if !is_covered {
            findings.report(
                directory,
                0,
                format!("it is the subject of no tier; add it to one in {SUBJECTS}"),
            );
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiers_for_all_code_do_not_cover_a_new_directory() {
        let findings = check_directories(&[
            "loadgen/new/src/lib.rs",
            "loadgen/new/tests/all.rs",
            "protocol/src/new/mod.rs",
            ".github/release",
        ]);
        let reported: Vec<_> = findings.violations.iter().map(|it| &it.path).collect();
        assert_eq!(reported, ["loadgen/new/src"]);
    }
}
