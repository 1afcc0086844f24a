//! What a passed expectation left out, if that would have made it fail.

use std::fmt;

use results::population::{Kind, OperationEnd};
use results::{Evaluation, Quantity, Verdict, grouped};

use super::expectation::{Expectation, Expected, Outcomes};
use super::{Evidence, Limit};

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Omission {
    /// The rate including the failed requests.
    FailedRequests(Quantity),
    UnfinishedOperations(u64),
}

impl Omission {
    /// For the last line of a run.
    pub fn brief(self) -> String {
        match self {
            Self::FailedRequests(rate) => {
                format!(
                    "{rate} including failed requests exceeds a limit on successes: add `outcome = \"all\"`"
                )
            }
            Self::UnfinishedOperations(_) => {
                "unfinished operations do not count as failed".to_owned()
            }
        }
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FailedRequests(rate) => write!(
                f,
                "including failed requests, the rate is {rate}, which exceeds the limit; add `outcome = \"all\"` to count them"
            ),
            Self::UnfinishedOperations(count) => write!(
                f,
                "{} did not finish; limit that with `state = \"unfinished\"`",
                grouped(*count)
            ),
        }
    }
}

impl Expectation {
    pub fn omission(&self, evidence: &Evidence<'_>, evaluation: &Evaluation) -> Option<Omission> {
        self.within_population(evidence, |evidence| self.expected.omission(evidence))
            .filter(|_| evaluation.verdict == Verdict::Pass)
    }
}

impl Expected {
    pub(super) fn omission(&self, evidence: &Evidence<'_>) -> Option<Omission> {
        let is_exceeded = |value| !self.bound(evidence).holds(value);
        match *self {
            Expected::Throughput {
                endpoint,
                outcomes: Outcomes::Successes,
                limit: limit @ Limit::AtMost(_),
                during,
            } => {
                let all = Expected::Throughput {
                    endpoint,
                    outcomes: Outcomes::All,
                    limit,
                    during,
                };
                let rate = all.measure(evidence)?;
                is_exceeded(rate).then_some(Omission::FailedRequests(rate))
            }
            Expected::Operations {
                ref kind,
                state:
                    state @ (OperationEnd::Failed | OperationEnd::Refused | OperationEnd::Unsupported),
                ..
            } => {
                let states = &evidence.fleet.operations[Kind::from(kind)];
                let unfinished = states[OperationEnd::Unfinished];
                is_exceeded(Quantity::Count(states[state] + unfinished))
                    .then_some(Omission::UnfinishedOperations(unfinished))
            }
            _ => None,
        }
    }
}
