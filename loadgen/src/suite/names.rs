//! Gives the runs of a suite names and directories that tell them apart.

use std::collections::{BTreeMap, BTreeSet};

use scenario::Assignment;

/// Leaves room for a number within every file system's limit.
const DIRECTORY_CHARS_MAX: usize = 100;

/// What distinguishes a run from the others.
pub(super) struct Identity<'a> {
    pub file: &'a str,
    /// The scenario's own `name`.
    pub name: &'a str,
    pub parameters: &'a BTreeMap<String, String>,
}

/// The name of each run. Scenarios that share a name are named by their files instead, and a
/// repetition of the same run gets a number.
pub(super) fn run_names(runs: &[Identity<'_>]) -> Vec<String> {
    let mut files = BTreeMap::<_, BTreeSet<_>>::new();
    for run in runs {
        files.entry(run.name).or_default().insert(run.file);
    }

    let mut repetitions = BTreeMap::<_, u64>::new();
    let name_of = |run: &Identity<'_>| {
        let is_shared = files[run.name].len() > 1;
        let name = if is_shared { run.file } else { run.name };
        let key = (name.to_owned(), run.parameters.clone());
        let count = repetitions.entry(key).or_default();
        *count += 1;
        match count {
            1 => name.to_owned(),
            _ => format!("{name} #{count}"),
        }
    };
    runs.iter().map(name_of).collect()
}

/// Hands out the names of subdirectories. They differ even if the file system ignores case.
#[derive(Default)]
pub(super) struct Directories {
    used: BTreeSet<String>,
}

impl Directories {
    /// The name does not depend on the run's position, so that `compare` finds the same run in
    /// two suites.
    pub(super) fn assign(
        &mut self,
        scenario: &str,
        values: &[Assignment],
        seed: Option<u64>,
    ) -> String {
        // Without a dot, the name is neither `..` nor one of the suite's own files.
        let mut stem = portable(scenario).replace('.', "_");
        for value in values {
            stem += &format!("-{}={}", portable(value.name()), portable(value.value()));
        }
        stem.truncate(DIRECTORY_CHARS_MAX);
        stem.extend(seed.map(|seed| format!("-seed={seed}")));

        let mut directory = stem.clone();
        let mut number = 1;
        while !self.used.insert(directory.to_ascii_lowercase()) {
            number += 1;
            directory = format!("{stem}-{number}");
        }
        directory
    }
}

/// Replaces each character that would need quoting in a shell or a URL.
fn portable(text: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '.');
    text.replace(|char| !is_plain(char), "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ambiguous_runs_are_renamed() {
        let none = BTreeMap::new();
        let one = BTreeMap::from([("by".to_owned(), "1m".to_owned())]);
        let runs = [
            ("a.toml", "same", &none),
            ("b.toml", "same", &none),
            ("c.toml", "own", &none),
            ("c.toml", "own", &one),
            ("c.toml", "own", &one),
        ];
        let runs = runs.map(|(file, name, parameters)| Identity {
            file,
            name,
            parameters,
        });
        assert_eq!(
            run_names(&runs),
            ["a.toml", "b.toml", "own", "own", "own #2"]
        );
    }

    #[test]
    fn directories_are_plain_short_and_distinct() {
        let mut directories = Directories::default();
        let mut assign = |name: &str, values: &[&str]| {
            let values = values.iter().map(|it| Assignment::new("by", it).unwrap());
            directories.assign(name, &values.collect::<Vec<_>>(), None)
        };
        assert_eq!(assign("skew", &["0.5"]), "skew-by=0.5");
        assert_eq!(assign("skew", &["../ü x"]), "skew-by=..___x");
        assert_eq!(assign("..", &[]), "__");
        assert_eq!(assign("junit.xml", &[]), "junit_xml");
        assert_eq!(assign("a", &[]), "a");
        assert_eq!(assign("A", &[]), "A-2");
        assert_eq!(assign("a-2", &[]), "a-2-2");

        let long = "x".repeat(300);
        let first = assign("long", &[&format!("{long}1")]);
        assert_eq!(first.len(), DIRECTORY_CHARS_MAX);
        assert_eq!(assign("long", &[&format!("{long}2")]), format!("{first}-2"));
    }
}
