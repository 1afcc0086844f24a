//! Checks a portal against its obligations in `docs/rules.md`, with one [`Case`] each.
//!
//! The listed cases send fixed requests, and those of `model` compare sequences of actions with
//! `portal-core`. Cases use only identities that they enrolled. A case whose preconditions fail is
//! untested, which is never a pass.
//!
//! To add a check, give its rule a row in `docs/rules.md`, and a test that names the ID. A check of
//! requests in the mock portal goes into `portal-core::checks`, in the order of SIGN-6. If
//! `conformance portal` misses a bug, extend `model` so that its search finds the bug; do not add a
//! fixed case. A rule that an agent must always follow goes into `fleet::process::monitor`, with a
//! case in `agent` that provokes it and a defect in `e2e/reference_agent` that breaks it.

#[cfg(feature = "portal")]
mod agent;
mod concurrency;
mod enrollment;
mod exchanges;
mod http_rules;
mod locked;
mod message;
mod model;
mod operations;
mod outcome;
mod owners;
pub mod probe;
#[cfg(feature = "portal")]
mod process_run;
mod revocation;
mod rotation;
mod session;
mod signatures;
mod state;
mod text;

use results::{Decision, Exit};
use serde::Serialize;

use self::outcome::Reproduction;
#[cfg(feature = "portal")]
pub use self::process_run::{check_populations, prepare_processes};
pub use self::session::Session;
#[cfg(feature = "portal")]
pub use crate::agent::{AgentSuite, SuiteEvent, SuiteOptions, agent_cases, not_covered};
pub use crate::model::step::Steps;
pub use crate::model::{Coverage, ModelOptions};
pub use crate::outcome::CaseOutcome;
pub use crate::session::MAX_LAG;

/// Obligations that a client cannot check.
pub const NOT_COVERED: &str =
    "the Hetzner lookup, rate limits, a full replay cache, and key lifetimes";

/// The source of a requirement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Basis {
    /// The public protocol description.
    Public,
    /// A choice of this project, where that description is silent.
    Project,
}

/// One obligation of a portal.
#[derive(Debug, Serialize)]
pub struct Case {
    /// A stable name.
    pub id: &'static str,
    /// The source of the requirement.
    pub basis: Basis,
    /// Its ID in `docs/rules.md`.
    pub rule: &'static str,
    /// The requirement.
    pub summary: &'static str,
    #[serde(skip)]
    check: fn(&mut Session) -> Check,
}

/// Why a case did not pass.
#[derive(Debug, Clone, Serialize)]
#[serde(untagged)]
pub enum Finding {
    /// The portal violated the requirement.
    Failed {
        /// The required behaviour.
        expected: String,
        /// The portal's behaviour, without secrets.
        received: String,
    },
    /// The requirement could not be checked.
    Untested {
        /// The cause.
        reason: String,
        /// Whether the cause is a failed step of the case's preparation.
        #[serde(skip)]
        preparation_failed: bool,
    },
}

/// The outcome of a case or of one of its steps.
pub type Check<T = ()> = Result<T, Finding>;

/// All cases in the order in which they run.
pub fn cases() -> Vec<&'static Case> {
    let mut cases: Vec<_> = [
        enrollment::CASES,
        state::CASES,
        revocation::CASES,
        operations::CASES,
        rotation::CASES,
        owners::CASES,
        text::CASES,
        concurrency::CASES,
        http_rules::CASES,
        model::CASES,
        signatures::CASES,
    ]
    .into_iter()
    .flatten()
    .collect();
    cases.sort_by_key(|case| case.basis == Basis::Project);
    cases
}

/// The verdict on a set of outcomes.
pub fn decide(outcomes: &[Check]) -> Decision {
    let passed = outcomes.iter().flatten().count();
    let failed = outcomes
        .iter()
        .filter(|it| matches!(it, Err(Finding::Failed { .. })))
        .count();
    let untested = outcomes.len() - passed - failed;
    let exit = match (passed, failed, untested) {
        (_, 1.., _) => Exit::Failed,
        (1.., _, 0) => Exit::Passed,
        _ => Exit::NoData,
    };
    Decision {
        exit,
        reason: format!("{passed} passed, {failed} failed, {untested} untested"),
    }
}

fn failed(expected: impl ToString, received: impl ToString) -> Finding {
    Finding::Failed {
        expected: expected.to_string(),
        received: received.to_string(),
    }
}

fn untested(reason: impl ToString) -> Finding {
    Finding::Untested {
        reason: reason.to_string(),
        preparation_failed: false,
    }
}

fn ensure(condition: bool, expected: impl ToString, received: impl ToString) -> Check {
    if condition {
        Ok(())
    } else {
        Err(failed(expected, received))
    }
}

/// Leaves the case untested unless `condition` is true.
fn require(condition: bool, reason: impl ToString) -> Check {
    if condition {
        Ok(())
    } else {
        Err(untested(reason))
    }
}

fn ensure_none(expected: &str, violation: Option<String>) -> Check {
    violation.map_or(Ok(()), |it| Err(failed(expected, it)))
}

/// Marks a step as preparation: its failure is the subject of another case.
fn precondition<T>(step: &str, outcome: Check<T>) -> Check<T> {
    outcome.map_err(|finding| match finding {
        Finding::Failed { received, .. } => Finding::Untested {
            reason: format!("{step} failed: {received}"),
            preparation_failed: true,
        },
        untested => untested,
    })
}
