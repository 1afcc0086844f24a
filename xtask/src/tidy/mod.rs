//! `cargo xtask tidy`: checks the layers and purity rules of `ARCHITECTURE.md`, and that the manual refers to existing files and rules.
//!
//! Each check is a pure function of the [`Tree`], so its tests can plant violations in a small in-memory tree. A check that
//! inspected nothing fails.

mod code;
mod crates;
mod documents;
mod purity;
mod rules;
mod table;
mod tree;

use std::fmt;
use std::path::Path;

use anyhow::{Result, bail};

use tree::Tree;

/// Every check, in the order in which it is reported.
const CHECKS: &[Check] = &[
    Check {
        name: "layers",
        why: "crates depend only on lower layers",
        run: crates::floors,
    },
    Check {
        name: "runtimes",
        why: "layers 0 to 2 depend on no runtime, even transitively",
        run: crates::runtimes,
    },
    Check {
        name: "purity",
        why: "the state machines use no clock, random source or I/O",
        run: purity::check,
    },
    Check {
        name: "rules",
        why: "every rule ID is defined, and every implemented rule has a test",
        run: rules::check,
    },
    Check {
        name: "documents",
        why: "the code map lists every crate, and documented links and paths exist",
        run: documents::check,
    },
];

struct Check {
    name: &'static str,
    why: &'static str,
    run: fn(&Tree) -> Findings,
}

/// What a check saw.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// How many things it judged: files, edges, rows.
    pub(crate) looked_at: usize,
    pub(crate) violations: Vec<Violation>,
}

impl Findings {
    /// Notes a violation in a line of a file, counted from 1; 0 for the file as a whole.
    pub(crate) fn broken(&mut self, path: &str, line: usize, what: impl Into<String>) {
        self.violations.push(Violation {
            path: path.to_owned(),
            line,
            what: what.into(),
        });
    }
}

/// One place that breaks a check, with what to do about it.
#[derive(Debug)]
pub(crate) struct Violation {
    path: String,
    line: usize,
    what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.path, self.what),
            line => write!(f, "{}:{line}: {}", self.path, self.what),
        }
    }
}

/// Runs all checks over the project at `root` and reports each on a line; returns how many there were.
///
/// # Errors
/// When the project cannot be read, or when a check is broken.
pub(crate) fn run(root: &Path, out: &mut dyn std::io::Write) -> Result<usize> {
    let tree = Tree::load(root)?;
    let mut broken = Vec::new();
    for check in CHECKS {
        let findings = (check.run)(&tree);
        let word = if findings.violations.is_empty() && findings.looked_at > 0 {
            "ok"
        } else {
            "FAILED"
        };
        writeln!(
            out,
            "{:<13} {word:<6} {:>5} checked: {}",
            check.name, findings.looked_at, check.why
        )?;
        for violation in &findings.violations {
            writeln!(out, "  {violation}")?;
        }
        if word != "ok" {
            broken.push(check.name);
        }
    }
    if !broken.is_empty() {
        bail!("tidy checks failed: {}", broken.join(", "));
    }
    Ok(CHECKS.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_to_look_at_is_a_failure() {
        let empty = Tree::of(&[], &[]);
        for check in CHECKS {
            let findings = (check.run)(&empty);
            assert!(
                findings.looked_at == 0 || !findings.violations.is_empty(),
                "{}",
                check.name
            );
        }
    }
}
