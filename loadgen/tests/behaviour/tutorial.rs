//! Runs the commands of the tutorial, and compares their output with the page.

use std::path::Path;

use super::program::TestDir;

const OMITTED: &str = "…";

/// A line of `…` stands for any lines, and a `…` at the end of a line for the rest of it.
fn matches(expected: &[&str], actual: &[&str]) -> bool {
    match (expected, actual) {
        ([OMITTED, rest @ ..], _) => {
            (0..=actual.len()).any(|skipped| matches(rest, &actual[skipped..]))
        }
        ([pattern, rest @ ..], [line, later @ ..]) => {
            let is_start = pattern
                .strip_suffix(OMITTED)
                .is_some_and(|start| line.starts_with(start));
            (is_start || pattern == line) && matches(rest, later)
        }
        _ => expected.is_empty() && actual.is_empty(),
    }
}

#[test]
fn only_marked_text_may_be_omitted() {
    assert!(matches(&["a", "…", "d …"], &["a", "b", "c", "d e"]));
    assert!(!matches(&["a", "c"], &["a", "b", "c"]));
    assert!(!matches(&["…", "a"], &["a", "b"]));
    assert!(!matches(&["a …"], &["b c"]));
}

#[test]
fn first_scenario_shows_real_output() {
    let page = include_str!("../../../docs/first-scenario.md");
    let binaries = Path::new(env!("CARGO_BIN_EXE_loadgen")).parent().unwrap();
    let dir = TestDir::new();
    let mut commands = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("sh", script) => commands.push((script, "")),
            ("console", session) => {
                let steps = session.strip_prefix("$ ").unwrap().split("\n$ ");
                commands.extend(steps.map(|step| step.split_once('\n').unwrap_or((step, ""))));
            }
            (language, _) => panic!("a {language} block would not be tested"),
        }
    }
    assert!(commands.len() >= 10);
    for (command, expected) in commands {
        let mut shell = dir.shell(&format!("exec 2>&1; PATH=$BINARIES:$PATH\n{command}"));
        let output = shell.env("BINARIES", binaries).output().unwrap();
        let output = String::from_utf8(output.stdout).unwrap();
        // A slow machine also prints its progress.
        let actual = Vec::from_iter(output.lines().filter(|line| !line.ends_with(" simulated")));
        assert!(
            matches(&Vec::from_iter(expected.lines()), &actual),
            "docs/first-scenario.md is stale for `{command}`, which prints:\n{output}"
        );
    }
}
