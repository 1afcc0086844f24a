//! `suite.json`: the list of the runs of a suite.
//!
//! Only the runs in this list belong to the suite. Its directory can also hold the results of an
//! earlier suite.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::text::pluralize;
use crate::judging::verdict::{Decision, Exit, PRECEDENCE};

/// The name of the file in a suite's directory.
pub const SUITE_FILE: &str = "suite.json";

/// The name under which the seeds of `--seeds` are listed among the parameters of a run.
pub const SEED_PARAMETER: &str = "seed";

/// The reason names this many runs of each outcome.
const NAMES_MAX: usize = 3;

/// Every planned run of a suite, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suite {
    pub runs: Vec<SuiteRun>,
}

/// One run of a suite, which may not have started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuiteRun {
    /// The name of the run's scenario, which no other scenario of the suite has.
    pub name: String,
    /// As in [`Details::parameters`](crate::result_file::details::Details::parameters).
    #[serde(default)]
    pub parameters: BTreeMap<String, String>,
    /// `Interrupted` until the run has ended, so that a killed suite is no PASS.
    pub exit: Exit,
    /// The text after the verdict in the run's row.
    pub reason: String,
    /// Whether the run passed with qualifications.
    #[serde(default)]
    pub is_qualified: bool,
    /// Whether `--only-failed` has kept this result of an earlier attempt.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_earlier: bool,
    /// The subdirectory with the run's `result.json` and `report.html`, if it stored a result.
    #[serde(default)]
    pub directory: Option<String>,
}

impl Suite {
    /// The worst exit status of the runs. The reason counts and names those that did not pass,
    /// worst first, as in `1 of 3 runs failed: storm`.
    pub fn decision(&self) -> Decision {
        let mut outcomes: Vec<(&str, Vec<String>)> = Vec::new();
        for exit in PRECEDENCE {
            for run in self.runs.iter().filter(|run| run.exit == exit) {
                let outcome = describe(exit);
                match outcomes.iter_mut().find(|(known, _)| *known == outcome) {
                    Some((_, labels)) => labels.push(run.label()),
                    None => outcomes.push((outcome, vec![run.label()])),
                }
            }
        }

        let all = pluralize(self.runs.len() as u64, "run");
        let mut clauses = Vec::new();
        for (outcome, labels) in outcomes {
            let count = labels.len();
            let mut names = labels[..count.min(NAMES_MAX)].join(", ");
            if count > NAMES_MAX {
                names += &format!(" and {} more", count - NAMES_MAX);
            }
            clauses.push(if clauses.is_empty() {
                format!("{count} of {all} {outcome}: {names}")
            } else {
                format!("{count} {outcome}: {names}")
            });
        }

        let qualified = self.runs.iter().filter(|run| run.is_qualified).count();
        let mut reason = match qualified {
            _ if !clauses.is_empty() => clauses.join("; "),
            0 => format!("{all} passed"),
            _ if qualified == self.runs.len() => format!("{all} passed with qualifications"),
            _ => format!("{all} passed, {qualified} of them with qualifications"),
        };
        if let earlier @ 1.. = self.runs.iter().filter(|run| run.is_earlier).count() {
            reason += &format!("; {earlier} passed in an earlier attempt");
        }
        Decision {
            exit: Exit::worst(self.runs.iter().map(|run| run.exit)),
            reason,
        }
    }
}

/// The predicate for the runs with this status, which fits one run and several.
fn describe(exit: Exit) -> &'static str {
    match exit {
        Exit::Passed => "passed",
        Exit::Failed | Exit::Broken => "failed",
        Exit::Usage | Exit::Preflight => "aborted",
        Exit::Overloaded => "overloaded the generator",
        Exit::NoData => "had no data",
        Exit::Interrupted => "did not finish",
    }
}

impl SuiteRun {
    /// The name with the parameters, such as `skew by=1m`.
    pub fn label(&self) -> String {
        let mut label = self.name.clone();
        for (name, value) in &self.parameters {
            label += &format!(" {name}={value}");
        }
        label
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(exits: &[Exit]) -> String {
        let run = |(name, &exit): (char, &Exit)| SuiteRun {
            name: name.to_string(),
            parameters: BTreeMap::new(),
            exit,
            reason: String::new(),
            is_qualified: false,
            is_earlier: false,
            directory: None,
        };
        let runs = ('a'..).zip(exits).map(run).collect();
        Suite { runs }.decision().line().unwrap()
    }

    #[test]
    fn reason_counts_each_outcome_worst_first() {
        use Exit::{Broken, Failed, Interrupted, NoData, Passed};
        assert_eq!(line(&[Passed, Passed]), "PASS 2 runs passed");
        assert_eq!(
            line(&[Passed, Passed, Failed]),
            "FAIL 1 of 3 runs failed: c"
        );
        assert_eq!(
            line(&[NoData, Failed, Broken, Interrupted]),
            "ABORTED 1 of 4 runs did not finish: d; 2 failed: c, b; 1 had no data: a"
        );
        assert_eq!(
            line(&[Failed; 5]),
            "FAIL 5 of 5 runs failed: a, b, c and 2 more"
        );
    }
}
