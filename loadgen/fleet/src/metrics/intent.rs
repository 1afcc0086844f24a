//! The reasons for which a scenario intends its agents to stop. An agent that stops for any other
//! reason counts against every fleet statistic.

use std::sync::Arc;

use protocol::outcome::Outcome;
use protocol::problem::ProblemCode;
use scenario::Scenario;
use scenario::fault::{Drops, Fault};

/// The stops and waits that a scenario's fault rules are meant to cause.
#[derive(Debug, Clone, Default)]
pub(super) struct Intent {
    rejections: Vec<Outcome>,
    /// Whether a rule makes agents wait with `Retry-After`.
    pub(super) waits: bool,
    pub(super) drops: Option<Arc<Drops>>,
}

impl Intent {
    pub(super) fn from_scenario(scenario: &Scenario) -> Self {
        use ProblemCode::{
            ImageMismatch, InvalidToken, Revoked, ServerMismatch, TokenExpired, TokenUsed,
            TooManyRequests,
        };
        let mut intent = Self {
            drops: Drops::of(scenario).map(Arc::new),
            ..Self::default()
        };
        for injection in scenario.fault_rules() {
            match &injection.rule.fault {
                Fault::Revoke => intent.rejections.push(Outcome::Problem(Revoked)),
                Fault::Problem(problem) => {
                    intent.waits |=
                        problem.code == TooManyRequests || problem.retry_after.is_some();
                    // These codes deliberately reject an agent. Others, such as `bad_signature`,
                    // model a malfunction.
                    if matches!(
                        problem.code,
                        Revoked
                            | InvalidToken
                            | TokenUsed
                            | TokenExpired
                            | ServerMismatch
                            | ImageMismatch
                    ) {
                        intent.rejections.push(Outcome::Problem(problem.code));
                    }
                }
                _ => {}
            }
        }
        intent
    }

    /// Whether an injected response with this outcome is meant to stop its agent.
    pub(super) fn stops(&self, outcome: Outcome) -> bool {
        self.rejections.contains(&outcome)
    }
}
