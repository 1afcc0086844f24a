//! Parses test counts and build artifacts from tool output, without I/O.

use anyhow::{Result, ensure};
use serde_json::Value;

/// The number of tests that a tier reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Count {
    pub(super) passed: usize,
    pub(super) failed: usize,
    /// Describes the counted items in the summary.
    pub(super) description: String,
}

/// Sums the `test result:` lines of `cargo test` by kind of target.
///
/// # Errors
/// Fails if a test was ignored, because every test must run in some tier.
pub(super) fn cargo_test(text: &str) -> Result<Count> {
    let mut unit = 0;
    let mut behaviour = 0;
    let mut doc = 0;
    let mut failed = 0;
    let mut ignored = 0;
    let mut kind = &mut unit;
    for line in text.lines().map(str::trim) {
        if line.starts_with("Running unittests ") {
            kind = &mut unit;
        } else if line.starts_with("Running ") {
            kind = &mut behaviour;
        } else if line.starts_with("Doc-tests ") {
            kind = &mut doc;
        } else if let Some(result) = line.strip_prefix("test result: ") {
            *kind += number_before(result, "passed");
            failed += number_before(result, "failed");
            ignored += number_before(result, "ignored");
        }
    }
    ensure!(ignored == 0, "{ignored} tests were ignored");
    let description = format!("{unit} unit, {behaviour} behaviour, {doc} documentation");
    Ok(Count {
        passed: unit + behaviour + doc,
        failed,
        description,
    })
}

/// The names in pytest's summary of failures. A CI log may keep only its last lines, so the summary
/// of the tiers repeats them.
pub(super) fn failed_tests(text: &str) -> Vec<&str> {
    text.lines()
        .filter_map(|line| line.strip_prefix("FAILED ").or(line.strip_prefix("ERROR ")))
        .filter_map(|line| line.split_once("::"))
        .map(|(_, test)| test.split_once(" - ").map_or(test, |(name, _)| name))
        .collect()
}

/// Reads the closing line `N passed, N failed` of a checker.
pub(super) fn summary_line(text: &str) -> Option<Count> {
    let line = text
        .lines()
        .rev()
        .find(|l| l.contains(" passed, ") && l.contains(" failed"))?;
    let line = line.trim();
    Some(Count {
        passed: number_before(line, "passed"),
        failed: number_before(line, "failed"),
        description: line.to_owned(),
    })
}

/// Counts the artifacts in cargo's JSON messages that belong to crates under `root` and include a
/// file ending in `suffix`.
pub(super) fn own_artifacts(json: &str, root: &str, suffix: &str) -> usize {
    let has_suffix = |message: &Value| {
        let files = message["filenames"]
            .as_array()
            .map_or(&[][..], Vec::as_slice);
        files
            .iter()
            .any(|f| f.as_str().is_some_and(|f| f.ends_with(suffix)))
    };
    messages(json)
        .filter(|m| m["reason"] == "compiler-artifact")
        .filter(|message| {
            message["manifest_path"]
                .as_str()
                .is_some_and(|path| path.starts_with(root))
        })
        .filter(|m| m["target"]["kind"][0] != "custom-build" && has_suffix(m))
        .count()
}

/// Extracts the compiler's rendered diagnostics from cargo's JSON messages.
pub(crate) fn diagnostics(json: &str) -> String {
    messages(json)
        .filter_map(|m| m["message"]["rendered"].as_str().map(str::to_owned))
        .collect()
}

/// Extracts the executables, as (name, path), from cargo's JSON messages.
pub(crate) fn executables(json: &str) -> Vec<(String, String)> {
    messages(json)
        .filter_map(|message| {
            Some((
                message["target"]["name"].as_str()?.to_owned(),
                message["executable"].as_str()?.to_owned(),
            ))
        })
        .collect()
}

fn messages(json: &str) -> impl Iterator<Item = Value> {
    json.lines()
        .filter(|l| l.starts_with('{'))
        .filter_map(|l| serde_json::from_str(l).ok())
}

/// The number right before a word: 12 in `ok. 12 passed;`.
pub(super) fn number_before(text: &str, word: &str) -> usize {
    let words: Vec<&str> = text
        .split([' ', ';', ',', '.'])
        .filter(|w| !w.is_empty())
        .collect();
    let mut pairs = words.iter().zip(words.iter().skip(1));
    let number = pairs
        .find(|(_, next)| **next == word)
        .and_then(|(number, _)| number.parse().ok());
    number.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_failed_pytest_tests() {
        let text = "FAILED a/test_b.py::test_c[d] - AssertionError: x::y - z\n\
                    assert 1 == 0\n\
                    ERROR a/test_b.py::test_e\n\
                    1 failed, 2 passed in 3s";
        assert_eq!(failed_tests(text), ["test_c[d]", "test_e"]);
    }

    #[test]
    fn cargo_tests_are_counted_by_kind() {
        let text = "     Running unittests src/lib.rs (target/debug/deps/a-1)\n\
                    test result: ok. 12 passed; 0 failed; 0 ignored; 0 measured; 3 filtered out; finished in 0.1s\n\
                    \x20    Running tests/order.rs (target/debug/deps/order-2)\n\
                    test result: FAILED. 5 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.1s\n\
                    \x20  Doc-tests protocol\n\
                    test result: ok. 3 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.1s\n";
        let count = cargo_test(text).unwrap();
        assert_eq!((count.passed, count.failed), (20, 2));
        assert_eq!(count.description, "12 unit, 5 behaviour, 3 documentation");
    }

    #[test]
    fn ignored_test_is_an_error() {
        let text = "test result: ok. 12 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out\n";
        let error = cargo_test(text).unwrap_err();
        assert_eq!(error.to_string(), "1 tests were ignored");
    }

    #[test]
    fn output_without_results_counts_nothing() {
        assert_eq!(cargo_test("error: could not compile\n").unwrap().passed, 0);
        assert_eq!(summary_line("Traceback\n"), None);
    }

    #[test]
    fn parses_checker_summary_line() {
        let count = summary_line("sign ok\nvectors: 61 passed, 1 failed\n").unwrap();
        assert_eq!((count.passed, count.failed), (61, 1));
    }

    #[test]
    fn counts_only_workspace_artifacts() {
        let json = r#"{"reason":"compiler-artifact","manifest_path":"/p/a/Cargo.toml","target":{"kind":["lib"],"name":"a"},"filenames":["/t/doc/a/index.html"]}
{"reason":"compiler-artifact","manifest_path":"/p/b/Cargo.toml","target":{"kind":["bin"],"name":"b"},"executable":"/t/b","filenames":["/t/b.rmeta"]}
{"reason":"compiler-artifact","manifest_path":"/q/c/Cargo.toml","target":{"kind":["lib"],"name":"c"},"filenames":["/t/c.rmeta"]}
{"reason":"compiler-message","message":{"rendered":"warning: x\n"}}
not json"#;
        assert_eq!(own_artifacts(json, "/p", ""), 2);
        assert_eq!(own_artifacts(json, "/p", ".html"), 1);
        assert_eq!(diagnostics(json), "warning: x\n");
        assert_eq!(executables(json), [("b".to_owned(), "/t/b".to_owned())]);
    }
}
