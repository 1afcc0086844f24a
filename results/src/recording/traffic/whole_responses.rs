//! The 4xx responses that say more than the short example of their error.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::recording::traffic::responses::{ErrorCount, ErrorKind, KINDS_MAX, Responses};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
struct WholeResponse {
    kind: ErrorKind,
    /// The redacted body, after its message if it has a short one.
    text: String,
}

/// One response of up to 1 KiB for each kind of error whose example omits a part of it, sorted by
/// kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WholeResponses(Vec<WholeResponse>);

impl WholeResponses {
    /// Keeps the kinds and the texts that sort first, so that the order of merging does not matter.
    pub fn record(&mut self, kind: ErrorKind, text: String) {
        match self.0.binary_search_by(|known| known.kind.cmp(&kind)) {
            Ok(index) if text < self.0[index].text => self.0[index].text = text,
            Ok(_) => {}
            Err(index) => {
                self.0.insert(index, WholeResponse { kind, text });
                self.0.truncate(KINDS_MAX);
            }
        }
    }

    pub fn add(&mut self, other: Self) {
        for WholeResponse { kind, text } in other.0 {
            self.record(kind, text);
        }
    }

    /// The errors of `responses`, each with its whole response in place of a shorter example.
    pub fn errors_of(&self, responses: &Responses) -> Vec<ErrorCount> {
        let mut errors = responses.errors.clone();
        for error in &mut errors {
            if let Some(whole) = self.0.iter().find(|whole| whole.kind == error.kind) {
                error.occurrences.example = Some(whole.text.clone());
            }
        }
        errors
    }
}

#[cfg(test)]
mod tests {
    use protocol::endpoint::Endpoint;

    use super::*;
    use protocol::outcome::Outcome;

    #[test]
    fn is_bounded_in_any_merge_order() {
        let one = |number: usize| {
            let kind = ErrorKind {
                injected: false,
                endpoint: Endpoint::Sync,
                outcome: Outcome::Status4xx,
                status: Some(400),
                code: Some((number % 100).to_string()),
            };
            let mut responses = WholeResponses::default();
            responses.record(kind, number.to_string());
            responses
        };
        let mut forwards = WholeResponses::default();
        let mut backwards = WholeResponses::default();
        for number in 0..300 {
            forwards.add(one(number));
            backwards.add(one(299 - number));
        }
        assert_eq!(forwards, backwards);
        assert_eq!(forwards.0.len(), KINDS_MAX);
    }
}
