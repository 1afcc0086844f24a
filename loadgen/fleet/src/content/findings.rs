//! The results of the content checks, which a run reports as invariants and notes.

use std::collections::{BTreeMap, BTreeSet};

use results::invariant::{Invariant, InvariantReport, UNCHECKED};
pub(crate) use results::traffic::ContentKind;
use results::{ContentViolations, KindCount, VIOLATION_EXAMPLES_MAX};
use serde::{Deserialize, Serialize};

use crate::evidence::offences::{Offences, Source};

/// The invariants that a changed response can violate.
pub(crate) const RESPONSE_INVARIANTS: [Invariant; 5] = [
    Invariant::DocumentContent,
    Invariant::GenerationOrder,
    Invariant::OperationContent,
    Invariant::AcknowledgedStored,
    Invariant::SecretOwners,
];

/// The kind of a violation, and a description that contains no secret.
pub(crate) type Violation = (ContentKind, String);

/// Content that a run could not check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Unchecked {
    DocumentNotSet,
    GenerationNotSet,
    SharedDocument,
    OperationNotQueued,
    EventsNotShown,
    ResultNotShown,
    AlteredResponses,
    FaultsInPortal,
    SharedCredentials,
    TooManySecrets,
    ReportsNotShown,
}

impl Unchecked {
    fn text(self) -> &'static str {
        match self {
            Self::DocumentNotSet => {
                "whether documents have the right content, because this run did not set them; that needs --control and a \
                 document in the scenario"
            }
            Self::GenerationNotSet => {
                "documents that the portal changed on its own, under generations that this run did not set"
            }
            Self::SharedDocument => {
                "whether each cluster gets its own document, because the scenario gives all of them the same `secrets`; omit \
                 that table to get distinct ones"
            }
            Self::OperationNotQueued => {
                "the parameters and stored results of operations that this run did not queue through --control"
            }
            Self::EventsNotShown => {
                "whether each event is stored exactly once, because the adapter's GET /operations/{id} has no `events`"
            }
            Self::ResultNotShown => {
                "whether results are stored, because the adapter's GET /operations/{id} has no `result`"
            }
            Self::SharedCredentials => {
                "the owner of credentials that several clusters received, because this run did not set them"
            }
            Self::TooManySecrets => {
                "the owners of some secrets, because there are too many to track"
            }
            Self::ReportsNotShown => {
                "whether sync reports are stored, because the adapter's GET /agents/{id} failed or has no `last_report`"
            }
            Self::AlteredResponses => "the content of responses that a fault changed",
            Self::FaultsInPortal => {
                "content that fault rules in the embedded portal may have changed"
            }
        }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Counts {
    checks: u64,
    violations: u64,
    /// The examples that sort first, so that the merge order does not matter.
    examples: BTreeSet<String>,
}

/// Counts of checks and violations, with examples that contain no secret.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Findings {
    counts: BTreeMap<Invariant, Counts>,
    pub by_kind: ContentViolations,
    unchecked: BTreeSet<Unchecked>,
    /// The exchange that [`Self::check`] cites.
    #[serde(skip)]
    pub(super) source: Option<Source>,
    pub offences: Offences,
    /// The declared shared secrets that agents received.
    pub shared_secrets: BTreeSet<String>,
    /// Whether a response had a known secret in clear.
    pub has_clear_secret: bool,
}

impl Findings {
    /// Counts one check, which failed if there is a `violation`.
    pub fn check(&mut self, invariant: Invariant, violation: Option<Violation>) {
        let source = self.source.take();
        self.check_at(invariant, violation, source.as_ref());
        self.source = source;
    }

    /// Like [`Self::check`], for an earlier exchange.
    pub(crate) fn check_at(
        &mut self,
        invariant: Invariant,
        violation: Option<Violation>,
        source: Option<&Source>,
    ) {
        let mut counts = Counts {
            checks: 1,
            ..Counts::default()
        };
        if let Some((kind, mut text)) = violation {
            if let Some(source) = source {
                text = source.cite(text);
                self.offences
                    .record(invariant.name(), Some(kind), &text, source);
            }
            self.by_kind.record(KindCount {
                kind,
                invariant: invariant.number(),
                count: 1,
                example: text.clone(),
            });
            counts.violations = 1;
            counts.examples.insert(text);
        }
        self.count(invariant, counts);
    }

    /// The number of violations so far.
    pub(super) fn violations(&self) -> u64 {
        self.counts.values().map(|it| it.violations).sum()
    }

    pub fn unchecked(&mut self, reason: Unchecked) {
        self.unchecked.insert(reason);
    }

    pub(crate) fn add(&mut self, other: Self) {
        for (invariant, counts) in other.counts {
            self.count(invariant, counts);
        }
        self.by_kind.add(other.by_kind);
        self.unchecked.extend(other.unchecked);
        self.offences.add(&other.offences);
        self.shared_secrets.extend(other.shared_secrets);
        self.has_clear_secret |= other.has_clear_secret;
    }

    fn count(&mut self, invariant: Invariant, more: Counts) {
        let counts = self.counts.entry(invariant).or_default();
        counts.checks += more.checks;
        counts.violations += more.violations;
        counts.examples.extend(more.examples);
        while counts.examples.len() > VIOLATION_EXAMPLES_MAX {
            counts.examples.pop_last();
        }
    }

    /// Drops the checks of invariants that the embedded portal's fault rules may violate.
    pub fn discard(&mut self, invariants: &[Invariant]) {
        for invariant in invariants {
            self.by_kind.remove(invariant.number());
            if self.counts.remove(invariant).is_some() {
                self.unchecked(Unchecked::FaultsInPortal);
            }
        }
        if !invariants.is_empty() {
            self.unchecked.remove(&Unchecked::GenerationNotSet);
            self.unchecked.remove(&Unchecked::DocumentNotSet);
            self.unchecked.remove(&Unchecked::SharedCredentials);
            self.unchecked.remove(&Unchecked::OperationNotQueued);
        }
    }

    /// A report for each invariant that was checked.
    pub fn reports(&self) -> impl Iterator<Item = InvariantReport> {
        self.counts
            .iter()
            .map(|(invariant, counts)| InvariantReport {
                judged: counts.checks,
                breaches: counts.violations,
                broken: counts.examples.clone(),
                ..invariant.empty_report()
            })
    }

    pub(crate) fn has_unchecked(&self) -> bool {
        !self.unchecked.is_empty()
    }

    pub fn notes(&self) -> impl Iterator<Item = String> {
        self.unchecked
            .iter()
            .map(|reason| format!("{UNCHECKED}{}", reason.text()))
    }
}
