//! Nothing in the project names the machine it was made on or the host of a package registry: it must build and
//! read the same anywhere.

use super::{Findings, Tree};

/// Fragments that name a place. They are put together here so that this file does not name one either.
const PLACES: &[(&str, &str)] = &[
    (concat!("/wo", "rk/"), "a machine-specific path"),
    (concat!("/ro", "ot/"), "a machine-specific path"),
    (concat!("/ho", "me/"), "a machine-specific path"),
    (concat!("/Use", "rs/"), "a machine-specific path"),
    (concat!("/tmp/", "tgt"), "a machine-specific path"),
    (concat!("../", "shared"), OUTSIDE),
    (concat!("index.", "crates.io"), "a package registry host"),
    (concat!("static.", "crates.io"), "a package registry host"),
    (concat!("py", "pi.org"), "a package registry host"),
    (concat!("python", "hosted.org"), "a package registry host"),
    (concat!("registry.", "npmjs.org"), "a package registry host"),
    (concat!("proxy.", "golang.org"), "a package registry host"),
    (concat!("deb.", "debian.org"), "a package registry host"),
    (concat!("arti", "factory"), "a package registry host"),
];

const OUTSIDE: &str = "a directory outside the project";
/// It may hand a test such a folder, and nothing else may know of it.
const HANDS_ON: &str = ".ci/run";

pub(super) fn check(tree: &Tree) -> Findings {
    let mut findings = Findings::default();
    for file in &tree.files {
        findings.looked_at += 1;
        for (line, text) in file.lines() {
            for (place, what) in PLACES {
                if *what == OUTSIDE && file.path == HANDS_ON {
                    continue;
                }
                let at_a_word = |at: usize| {
                    text[..at]
                        .chars()
                        .next_back()
                        .is_none_or(|c| !c.is_alphanumeric() && c != '.')
                };
                if text.match_indices(place).any(|(at, _)| at_a_word(at)) {
                    findings.broken(&file.path, line, format!("names {what}: `{place}`"));
                }
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_found_in_any_file() {
        for (place, _) in PLACES {
            let text = format!("see {place}x for more\n");
            let tree = Tree::of(&[("docs/a.md", &text)], &[]);
            assert_eq!(check(&tree).violations.len(), 1, "{place}");
        }
    }

    #[test]
    fn a_path_inside_another_is_no_place() {
        let text = format!("src{}config and net{}x\n", PLACES[1].0, PLACES[2].0);
        assert!(
            check(&Tree::of(&[("docs/a.md", &text)], &[]))
                .violations
                .is_empty()
        );
    }
}
