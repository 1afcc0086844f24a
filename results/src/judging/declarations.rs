//! Expected failures and shared secrets that the user declared, and their effect on a verdict.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::judging::verdict::Verdict;

/// The content of the `--declarations` file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Declarations {
    /// Conformance cases that are expected to fail.
    pub cases: Vec<Declaration>,
    /// Checks of a run that are expected to fail.
    pub checks: Vec<Declaration>,
    /// Fields whose secret several clusters may receive.
    pub shared_secrets: Vec<Declaration>,
}

/// One declared case, check or field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Declaration {
    pub name: String,
    pub reason: String,
}

impl Declarations {
    /// The declaration that covers a field such as `addons.registry.secret_options.token`.
    pub fn shared_secret(&self, field: &str) -> Option<&Declaration> {
        self.shared_secrets.iter().find(|declaration| {
            let pattern = declaration.name.split('.');
            let field = field.split('.');
            pattern.clone().count() == field.clone().count()
                && pattern.zip(field).all(|(a, b)| a == "*" || a == b)
        })
    }
}

/// Compares the outcomes of cases or checks with the failures that were declared.
#[derive(Debug, Clone)]
pub struct ExpectedFailures<'a>(Vec<(&'a Declaration, Option<Verdict>)>);

impl<'a> ExpectedFailures<'a> {
    pub fn new(declared: &'a [Declaration]) -> Self {
        Self(declared.iter().map(|it| (it, None)).collect())
    }

    /// Records an outcome, and returns the declaration of that name. Of several outcomes under one
    /// name, a failure counts.
    pub fn record(&mut self, name: &str, verdict: Verdict) -> Option<&'a Declaration> {
        let (declaration, outcome) = self
            .0
            .iter_mut()
            .find(|(declared, _)| declared.name == name)?;
        if verdict == Verdict::Fail || (verdict == Verdict::Pass && outcome.is_none()) {
            *outcome = Some(verdict);
        }
        Some(declaration)
    }

    /// The declarations whose outcome was `Fail`, `Pass`, or with `None` neither.
    pub fn with_outcome(&self, outcome: Option<Verdict>) -> Vec<&'a Declaration> {
        let matching = self.0.iter().filter(|(_, recorded)| *recorded == outcome);
        matching.map(|(declaration, _)| *declaration).collect()
    }

    /// Clauses for the reason of a verdict, such as `2 expected failures (a, b)`.
    pub fn clauses(&self) -> Vec<String> {
        let clause = |outcome| expected_failures_clause(&self.with_outcome(Some(outcome)), outcome);
        let outcomes = [Verdict::Fail, Verdict::Pass];
        outcomes.into_iter().filter_map(clause).collect()
    }

    /// One line for each declaration that failed or passed, with its reason.
    pub fn notes(&self) -> Vec<String> {
        let note = |(Declaration { name, reason }, outcome): &(&Declaration, Option<Verdict>)| {
            Some(match (*outcome)? {
                Verdict::Fail => format!("`{name}` failed as expected: {reason}"),
                _ => format!(
                    "`{name}` passed, but is declared as an expected failure ({reason}); remove the declaration"
                ),
            })
        };
        self.0.iter().filter_map(note).collect()
    }
}

/// A clause for the reason of a verdict, which counts the `declared` failures with one `outcome`.
pub fn expected_failures_clause(declared: &[&Declaration], outcome: Verdict) -> Option<String> {
    let suffix = if outcome == Verdict::Pass {
        " passed"
    } else {
        ""
    };
    count_and_name(declared, "expected failure", suffix)
}

/// A clause for the reason of a verdict, which counts the shared secrets that were `used`.
pub fn shared_secrets_clause(used: &[&Declaration]) -> Option<String> {
    count_and_name(used, "declared shared secret", "")
}

fn count_and_name(declarations: &[&Declaration], noun: &str, suffix: &str) -> Option<String> {
    const NAMES_MAX: usize = 3;
    let mut names: Vec<_> = declarations
        .iter()
        .take(NAMES_MAX)
        .map(|it| &*it.name)
        .collect();
    if declarations.len() > NAMES_MAX {
        names.push("…");
    }
    match declarations.len() {
        0 => None,
        1 => Some(format!("1 {noun}{suffix} ({})", names[0])),
        count => Some(format!("{count} {noun}s{suffix} ({})", names.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(names: &[&str]) -> Vec<Declaration> {
        let declare = |name: &&str| Declaration {
            name: (*name).to_owned(),
            reason: "known".to_owned(),
        };
        names.iter().map(declare).collect()
    }

    #[test]
    fn counts_expected_failures_and_reports_those_that_pass() {
        let declared = declared(&["a", "b", "c", "d"]);
        let mut expected = ExpectedFailures::new(&declared);
        for (name, verdict) in [
            ("a", Verdict::Fail),
            ("a", Verdict::Pass),
            ("b", Verdict::Pass),
            ("b", Verdict::Fail),
            ("c", Verdict::Pass),
            ("d", Verdict::NoData),
        ] {
            assert_eq!(expected.record(name, verdict).unwrap().name, name);
        }
        assert_eq!(expected.record("e", Verdict::Fail), None);
        assert_eq!(
            expected.clauses(),
            [
                "2 expected failures (a, b)",
                "1 expected failure passed (c)"
            ]
        );
        assert_eq!(expected.with_outcome(None), [&declared[3]]);
        assert!(expected.notes()[2].starts_with("`c` passed, but"));
    }

    #[test]
    fn asterisk_matches_one_part_of_a_field() {
        let declarations = Declarations {
            shared_secrets: declared(&["addons.registry.secret_options.*"]),
            ..Declarations::default()
        };
        for (field, is_shared) in [
            ("addons.registry.secret_options.token", true),
            ("addons.other.secret_options.token", false),
            ("addons.registry.secret_options", false),
        ] {
            assert_eq!(declarations.shared_secret(field).is_some(), is_shared);
        }
    }
}
