//! The ways in which a request can go wrong.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::micros::Micros;
use crate::base::text::pluralize;
use crate::recording::traffic::content_kind::ContentKind;
use crate::recording::traffic::error_statuses::RequestError;
use protocol::outcome::{Class, Outcome};

/// The durations from which a response can count as slow. Which one applies is known only at the
/// end of the run, so a response is recorded under each that it reaches. Each is the start of a
/// histogram bin.
pub(crate) const SLOW_LEVELS: [Micros; 6] = [
    Micros(163_840),
    Micros(294_912),
    Micros(589_824),
    Micros(1_179_648),
    Micros(2_359_296),
    Micros(4_718_592),
];
/// A request that the end of the run or a crash aborts after this long counts as having no
/// response.
pub(crate) const ABORTED_WAIT_MIN: Micros = SLOW_LEVELS[SLOW_LEVELS.len() - 1];

/// What went wrong with a request. One request can have several symptoms.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Symptom {
    /// It timed out, or was aborted after a long wait.
    NoResponse,
    /// It failed in another way.
    Error {
        outcome: Outcome,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<u16>,
    },
    /// It succeeded after at least this many microseconds.
    Slow { at_least: Micros },
    /// It needed a new connection, although the target had not announced the end of the previous
    /// one.
    Reconnect,
    /// Its response had a wrong or stale document.
    Document { kind: ContentKind },
    /// Its response failed one of the scenario's own checks.
    FailedCheck { name: String },
}

impl Symptom {
    /// The symptom of a request that did not succeed.
    pub(crate) fn of_failure(outcome: Outcome, status: Option<u16>) -> Self {
        match outcome.class() {
            Class::TimedOut | Class::Aborted => Self::NoResponse,
            _ => Self::Error { outcome, status },
        }
    }

    pub(crate) fn is_failure(&self) -> bool {
        matches!(self, Self::NoResponse | Self::Error { .. })
    }

    pub(crate) fn is_stale_document(&self) -> bool {
        matches!(
            self,
            Self::Document {
                kind: ContentKind::OldDocument | ContentKind::DecreasingGeneration
            }
        )
    }

    /// Whether both are the same, apart from the threshold of a slow response.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self == other || matches!((self, other), (Self::Slow { .. }, Self::Slow { .. }))
    }

    /// A short name, such as `HTTP 502` or `slow response`.
    pub(crate) fn label(&self) -> String {
        match self {
            Self::NoResponse => "no response".to_owned(),
            Self::Error { outcome, status } => match RequestError::new(*outcome, *status).status {
                Some(status) => format!("HTTP {status}"),
                None => format!("`{outcome}`"),
            },
            Self::Slow { .. } => "slow response".to_owned(),
            Self::Reconnect => "new connection".to_owned(),
            Self::Document { .. } if self.is_stale_document() => "stale document".to_owned(),
            Self::Document { .. } => "wrong document".to_owned(),
            Self::FailedCheck { name } => format!("failed check `{name}`"),
        }
    }

    /// The name of a chart's line, if the symptom is about a response's content.
    pub(crate) fn content_label(&self) -> Option<&'static str> {
        match self {
            Self::Document { .. } if self.is_stale_document() => Some("stale document"),
            Self::Document { .. } => Some("wrong document"),
            Self::FailedCheck { .. } => Some("failed check"),
            Self::NoResponse | Self::Error { .. } | Self::Slow { .. } | Self::Reconnect => None,
        }
    }
}

/// The responses with wrong content since the start of a run, for its progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongResponses {
    wrong_documents: u64,
    stale_documents: u64,
    failed_checks: u64,
}

impl WrongResponses {
    pub(super) fn count(&mut self, symptom: &Symptom, responses: u64) {
        let total = match symptom {
            Symptom::Document { .. } if symptom.is_stale_document() => &mut self.stale_documents,
            Symptom::Document { .. } => &mut self.wrong_documents,
            Symptom::FailedCheck { .. } => &mut self.failed_checks,
            Symptom::NoResponse
            | Symptom::Error { .. }
            | Symptom::Slow { .. }
            | Symptom::Reconnect => return,
        };
        *total = total.saturating_add(responses);
    }

    pub fn add(&mut self, other: Self) {
        self.wrong_documents += other.wrong_documents;
        self.stale_documents += other.stale_documents;
        self.failed_checks += other.failed_checks;
    }

    pub fn is_empty(self) -> bool {
        self == Self::default()
    }
}

/// Such as `200 WRONG documents, 1 FAILED check`.
impl fmt::Display for WrongResponses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            (self.wrong_documents, "WRONG document"),
            (self.stale_documents, "STALE document"),
            (self.failed_checks, "FAILED check"),
        ];
        let parts: Vec<_> = counts
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, noun)| pluralize(count, noun))
            .collect();
        f.write_str(&parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording::traffic::latencies::are_distinguishable;

    #[test]
    fn each_slow_level_starts_a_histogram_bin() {
        for level in SLOW_LEVELS {
            assert!(are_distinguishable(level, Micros(level.0 - 1)), "{level}");
        }
    }
}
