//! The findings of a probe, and its verdict.

use results::{Decision, Exit};
use serde::Serialize;

/// The findings of a probe. Its texts contain no secrets.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// Enroll, sync and manifest, evaluated with the proposed dialect if there is one.
    pub steps: Vec<Step>,
    /// The number of agent requests.
    pub requests: usize,
    /// Each setting in which the portal differs from the given dialect.
    pub differences: Vec<String>,
    /// Top-level response fields that correspond to no protocol field.
    pub unmapped: Vec<String>,
    /// Hints about those fields.
    pub notes: Vec<String>,
    /// The lines to add to the dialect file for the fields that a rejection names as missing or
    /// unknown.
    pub dialect_lines: Vec<String>,
    /// The text of a dialect file with the given settings and the differences; none without
    /// differences.
    pub proposal: Option<String>,
}

/// One step of a probe.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Step {
    /// The endpoint.
    pub name: &'static str,
    pub status: Status,
    /// Why it did not pass.
    pub detail: Option<String>,
}

/// The outcome of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Status {
    /// The request was accepted, and the whole response was checked.
    Pass,
    /// The request was rejected, or an agent would reject the response.
    Fail,
    /// The step, or a part of it, could not be checked.
    Untested,
}

impl Status {
    /// The name in the output.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
            Self::Untested => "untested",
        }
    }
}

impl Report {
    /// The verdict. Only a portal that passes every step in the given dialect gets a PASS.
    pub fn decide(&self) -> Decision {
        let names = |status| {
            let steps = self.steps.iter().filter(|it| it.status == status);
            steps.map(|it| it.name).collect::<Vec<_>>().join(", ")
        };
        let failed = names(Status::Fail);
        let untested = names(Status::Untested);
        let exit = if self.proposal.is_some() || !failed.is_empty() {
            Exit::Failed
        } else if untested.is_empty() {
            Exit::Passed
        } else {
            Exit::NoData
        };
        let groups = [
            (names(Status::Pass), "passed"),
            (failed, "failed"),
            (untested, "untested"),
        ];
        let groups = groups.iter().filter(|(names, _)| !names.is_empty());
        let mut reason = groups
            .map(|(names, status)| format!("{names} {status}"))
            .collect::<Vec<_>>()
            .join("; ");
        if self.proposal.is_some() {
            reason = format!("the portal has another dialect; with the proposed one, {reason}");
        }
        if !self.unmapped.is_empty() {
            reason += &format!("; unmapped response fields: {}", self.unmapped.len());
        }
        Decision { exit, reason }
    }
}
