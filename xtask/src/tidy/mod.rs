//! `cargo xtask tidy`: checks the layers and purity rules of `ARCHITECTURE.md`, and that the manual
//! refers to existing files and rules.
//!
//! Each check is a pure function of the [`Tree`], so its tests can plant violations in a small
//! in-memory tree. A check that inspected nothing fails.

mod code;
mod comments;
mod crates;
pub(crate) mod documents;
mod markdown;
mod modules;
mod purity;
mod rules;
mod subjects;
mod tree;

use std::fmt;
use std::path::Path;

use anyhow::{Result, bail};

use tree::Tree;

/// Every check, in the order in which it is reported.
const CHECKS: &[Check] = &[
    Check {
        name: "layers",
        description: "crates depend only on lower layers",
        run: crates::check_layers,
    },
    Check {
        name: "modules",
        description: "the parts of `agent-node::host` import each other in one direction",
        run: modules::check,
    },
    Check {
        name: "runtimes",
        description: "layers 0 to 3 depend on no runtime, even transitively",
        run: crates::check_runtimes,
    },
    Check {
        name: "purity",
        description: "the state machines use no clock, random source or I/O",
        run: purity::check,
    },
    Check {
        name: "rules",
        description: "every rule ID is defined, and every implemented rule has a test",
        run: rules::check,
    },
    Check {
        name: "documents",
        description: "the code map lists every crate, and documented links and paths exist",
        run: documents::check,
    },
    Check {
        name: "subjects",
        description: "every product directory is the subject of a tier, and every subject exists",
        run: subjects::check,
    },
    Check {
        name: "comments",
        description: "comments fit into 100 columns, except links, tables and code blocks",
        run: comments::check,
    },
];

struct Check {
    name: &'static str,
    description: &'static str,
    run: fn(&Tree) -> Findings,
}

/// The result of one check.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The number of items inspected, such as files, dependencies or table rows.
    pub(crate) inspected: usize,
    pub(crate) violations: Vec<Violation>,
}

impl Findings {
    /// Records a violation. `line` is one-based, or 0 for the whole file.
    pub(crate) fn report(&mut self, path: &str, line: usize, message: impl Into<String>) {
        self.violations.push(Violation {
            path: path.to_owned(),
            line,
            message: message.into(),
        });
    }
}

/// A violation and its location.
#[derive(Debug)]
pub(crate) struct Violation {
    path: String,
    line: usize,
    message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.path, self.message),
            line => write!(f, "{}:{line}: {}", self.path, self.message),
        }
    }
}

/// Runs all checks on the project at `root`, prints a line for each, and returns the number of
/// checks. Fails if any check fails.
pub(crate) fn run(root: &Path, out: &mut dyn std::io::Write) -> Result<usize> {
    let tree = Tree::load(root)?;
    let mut failed = Vec::new();
    for check in CHECKS {
        let findings = (check.run)(&tree);
        let has_passed = findings.violations.is_empty() && findings.inspected > 0;
        let status = if has_passed { "ok" } else { "FAILED" };
        writeln!(
            out,
            "{:<13} {status:<6} {:>5} checked: {}",
            check.name, findings.inspected, check.description
        )?;
        for violation in &findings.violations {
            writeln!(out, "  {violation}")?;
        }
        if !has_passed {
            failed.push(check.name);
        }
    }
    if !failed.is_empty() {
        bail!("tidy checks failed: {}", failed.join(", "));
    }
    Ok(CHECKS.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_check_passes_on_empty_tree() {
        let empty = Tree::in_memory(&[], &[]);
        for check in CHECKS {
            let findings = (check.run)(&empty);
            assert!(
                findings.inspected == 0 || !findings.violations.is_empty(),
                "{}",
                check.name
            );
        }
    }
}
