//! The HTML report of a conformance check.

use results::Verdict;
use results::traffic::RecordedExchange;
use serde_json::json;

use crate::tables::Table;
use crate::{evidence, text};

/// The outcome of one case.
pub struct CaseReport<'a> {
    pub id: &'a str,
    pub requirement: String,
    pub status: &'a str,
    /// The lines that explain the status.
    pub details: Vec<String>,
    /// The name of its HAR file and its exchanges, if it failed.
    pub evidence: Option<(String, &'a [RecordedExchange])>,
}

/// A self-contained page with every case, and the exchanges of the failed ones.
pub fn html(verdict: Verdict, reason: &str, about: &str, cases: &[CaseReport<'_>]) -> String {
    let table = |title, has_passed| {
        let selected = cases
            .iter()
            .filter(|it| (it.status == "pass") == has_passed);
        let rows = selected.map(|case| {
            let mut requirement = case.requirement.clone();
            if case.evidence.is_none() {
                requirement.extend(case.details.iter().map(|line| format!("; {line}")));
            }
            [case.status.to_owned(), case.id.to_owned(), requirement]
        });
        Table::new(title, ["Result", "Case", "Requirement"], rows).with_toned_results()
    };

    let failures = cases
        .iter()
        .filter_map(|case| Some((case, case.evidence.as_ref()?)));
    let mut evidence = Vec::new();
    for (index, (case, (file, all))) in failures.enumerate() {
        let exchanges: Vec<_> = all
            .iter()
            .map(|it| evidence::exchange(it, index == 0 && it.problem.is_some()))
            .collect();
        evidence.push(json!({
            "name": case.id,
            "file": file,
            "details": case.details.join("\n"),
            "exchanges": exchanges,
        }));
    }

    text::markup(
        include_str!("report.html"),
        &json!({
            "scenario": "conformance",
            "verdict": verdict,
            "reason": reason,
            "about": about,
            "problems": table("Cases that did not pass", false),
            "evidence": evidence,
            "tables": [table("Passed cases", true)],
        }),
    )
}
