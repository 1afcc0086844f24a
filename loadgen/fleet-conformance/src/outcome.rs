//! The outcome of a case, with its evidence.

use std::collections::BTreeSet;

use results::traffic::RecordedExchange;

use super::Check;
use super::model::Steps;
use crate::Finding;
use crate::exchanges::ExchangeLog;

pub struct CaseOutcome {
    pub check: Check,
    /// The last exchanges of a failed case, without secrets.
    pub exchanges: Vec<RecordedExchange>,
    pub reproduction: Option<Reproduction>,
    /// The declared shared secrets that kept the case from failing.
    pub shared_secrets: BTreeSet<String>,
    /// The other differences of a failed model case.
    pub others: Vec<CaseOutcome>,
}

/// The steps that lead to a difference from the model.
pub struct Reproduction {
    /// One for each action, including those that a step depends on.
    pub descriptions: Vec<String>,
    /// Only steps that have shown the difference alone.
    pub steps: Option<Steps>,
    /// Why the steps are missing or unreliable.
    pub note: Option<&'static str>,
}

/// A difference from the model, with its evidence before redaction.
pub(crate) struct ModelFailure {
    pub(crate) finding: Finding,
    pub(crate) log: ExchangeLog,
    pub(crate) reproduction: Reproduction,
}

impl From<Check> for CaseOutcome {
    fn from(check: Check) -> Self {
        Self {
            check,
            exchanges: Vec::new(),
            reproduction: None,
            shared_secrets: BTreeSet::new(),
            others: Vec::new(),
        }
    }
}
