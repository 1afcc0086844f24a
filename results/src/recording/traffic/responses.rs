//! Problems in the responses that agents received: errors by exact status and code, and protocol
//! violations.
//!
//! The target chooses these texts, so their number and length are bounded. Callers redact secrets
//! first.

use std::collections::{BTreeMap, BTreeSet};

use protocol::endpoint::Endpoint;
use protocol::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use protocol::outcome::Outcome;

/// Error kinds and unknown fields that are kept by name. Further errors are grouped by status and
/// outcome.
pub(crate) const KINDS_MAX: usize = 64;

/// Characters of an example.
pub const EXAMPLE_CHARS_MAX: usize = 240;

/// Characters of an unknown field's name.
const FIELD_NAME_CHARS_MAX: usize = 80;

/// Problems in the responses of a whole run, warm-up included.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Responses {
    /// Failed requests, sorted by kind.
    pub errors: Vec<ErrorCount>,
    /// Protocol violations of an external portal, found before any fault was applied. Each one
    /// fails the run.
    pub violations: BTreeMap<Violation, Occurrences>,
    /// Top-level response fields that the protocol does not define, as `sync.desired_state`.
    pub unknown_fields: BTreeSet<String>,
    /// Agents that received a document, or a site's snapshot, from an external target.
    pub agents_with_document: u64,
}

/// Failed requests of one kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorCount {
    #[serde(flatten)]
    pub kind: ErrorKind,
    #[serde(flatten)]
    pub occurrences: Occurrences,
}

/// The properties by which failed requests are grouped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ErrorKind {
    /// Whether a fault in front of an external target caused the failure.
    pub injected: bool,
    /// The endpoint.
    pub endpoint: Endpoint,
    /// The outcome that expectations refer to.
    pub outcome: Outcome,
    /// The HTTP status, if a response arrived.
    pub status: Option<u16>,
    /// The error code in the response, whether or not the protocol defines it.
    pub code: Option<String>,
}

/// A count with one example.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Occurrences {
    /// The count.
    pub count: u64,
    /// The target's message, the offending field or the network error.
    pub example: Option<String>,
}

string_enum! {
    /// A response that a correct portal never sends.
    pub enum Violation ("violation") {
        /// A secret was not sealed.
        ClearSecret = "clear_secret",
        /// A secret was sealed to the wrong key.
        UnopenableSecret = "unopenable_secret",
        /// A manifest did not verify.
        BadManifest = "bad_manifest",
        /// A document did not have the protocol's shape.
        UnreadableDocument = "unreadable_document",
    }
}

impl Violation {
    /// Describes the violation for a verdict.
    pub const fn text(self) -> &'static str {
        match self {
            Self::ClearSecret => "the portal sent a secret in clear text",
            Self::UnopenableSecret => "the portal sent a secret that the agent cannot decrypt",
            Self::BadManifest => "the portal sent a manifest that does not verify",
            Self::UnreadableDocument => "the portal sent an unreadable document",
        }
    }
}

impl Occurrences {
    /// One occurrence. A long example is truncated.
    pub fn one(example: Option<&str>) -> Self {
        Self {
            count: 1,
            example: example.map(|text| text.chars().take(EXAMPLE_CHARS_MAX).collect()),
        }
    }

    /// Keeps the example that sorts first, so that the order of merging does not matter.
    fn add(&mut self, other: &Self) {
        self.count += other.count;
        if other.example.is_some() && (self.example.is_none() || other.example < self.example) {
            self.example.clone_from(&other.example);
        }
    }
}

impl Responses {
    /// Counts failed requests.
    pub fn error(&mut self, mut kind: ErrorKind, occurrences: &Occurrences) {
        let find = |kind: &ErrorKind| self.errors.binary_search_by(|error| error.kind.cmp(kind));
        if self.errors.len() >= KINDS_MAX && find(&kind).is_err() {
            kind.code = None;
        }
        match find(&kind) {
            Ok(index) => self.errors[index].occurrences.add(occurrences),
            Err(index) => self.errors.insert(
                index,
                ErrorCount {
                    kind,
                    occurrences: occurrences.clone(),
                },
            ),
        }
    }

    /// Counts protocol violations.
    pub fn violation(&mut self, violation: Violation, occurrences: &Occurrences) {
        self.violations
            .entry(violation)
            .or_default()
            .add(occurrences);
    }

    /// Records the name of an unknown field.
    pub fn unknown_field(&mut self, name: &str) {
        self.unknown_fields
            .insert(name.chars().take(FIELD_NAME_CHARS_MAX).collect());
        if self.unknown_fields.len() > KINDS_MAX {
            self.unknown_fields.pop_last();
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for error in &other.errors {
            self.error(error.kind.clone(), &error.occurrences);
        }
        for (violation, occurrences) in &other.violations {
            self.violation(*violation, occurrences);
        }
        for name in &other.unknown_fields {
            self.unknown_field(name);
        }
        self.agents_with_document += other.agents_with_document;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unique_error_codes_are_counted_in_bounded_memory() {
        let mut responses = Responses::default();
        for number in 0..1_000 {
            let kind = ErrorKind {
                injected: false,
                endpoint: Endpoint::Sync,
                outcome: Outcome::Status5xx,
                status: Some(500),
                code: Some(format!("trace-{number}")),
            };
            responses.error(kind, &Occurrences::one(Some(&"ü".repeat(1_000))));
            responses.unknown_field(&number.to_string());
        }
        assert_eq!(responses.errors.len(), KINDS_MAX + 1);
        assert_eq!(responses.unknown_fields.len(), KINDS_MAX);
        let counts = responses.errors.iter().map(|error| error.occurrences.count);
        assert_eq!(counts.sum::<u64>(), 1_000);
        assert_eq!(
            responses.errors[0].occurrences.example,
            Some("ü".repeat(EXAMPLE_CHARS_MAX))
        );
    }
}
