//! The invariants that a scenario requires, and whether it exercises them.
//!
//! All invariants are checked in every run, and any violation fails the run. A required invariant
//! must also be checked at least once, or the verdict is NO_DATA. If the scenario names none, it
//! requires those of [`InvariantId::BY_DEFAULT`] that it exercises.

use std::collections::BTreeSet;

use record::invariant::NAMES;
use record::result::Protocol;
use serde_json::{Value, json};
use toml::de::DeValue;

use crate::expect::expectation::{Expectation, Expected};
use crate::fault::catalog::Fault;
use crate::form::leaf::Count;
use crate::form::{FromToml, Node, Reader};
use crate::scenario::validated::Scenario;
use crate::skip::selection::Skips;
use crate::timeline::entry::Action;

/// The number of an invariant, from 1 to 13.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct InvariantId(u8);

/// The invariants that a run must check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InvariantSet {
    /// Those of [`InvariantId::BY_DEFAULT`] that the scenario exercises.
    Default,
    /// Those that the scenario lists.
    Named(BTreeSet<InvariantId>),
}

/// The kind of portal that a run targets. A scenario's changes to portal state are guaranteed only
/// for the embedded one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortalKind {
    /// The mock portal that the run starts.
    Embedded,
    /// An external portal.
    Foreign,
}

/// The precondition for an invariant to be checked.
enum Precondition {
    /// A feature of the scenario file. At an external portal, agents may already be enrolled.
    Static(Feature),
    /// An event that may or may not occur during the run.
    Runtime(&'static str),
}

/// A scenario feature that an invariant may need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Feature {
    PbxAgents,
    Enrollments,
    Document,
    Operations,
    Rejections,
}

impl Feature {
    const fn text(self) -> &'static str {
        match self {
            Feature::PbxAgents => "`pbx` agents",
            Feature::Enrollments => "agents that enroll, or other steps that agents perform",
            Feature::Document => "a document with secrets",
            Feature::Operations => "an operation in the timeline",
            Feature::Rejections => "a revocation, or a fault that returns 401, in the timeline",
        }
    }

    fn is_present(self, scenario: &Scenario, portal: PortalKind) -> bool {
        let mut steps = scenario.timeline.iter().map(|entry| &entry.action);
        match (self, portal) {
            (Feature::Enrollments, PortalKind::Foreign) => false,
            (Feature::PbxAgents, _) | (Feature::Enrollments, PortalKind::Embedded) => {
                let mut populations = scenario.populations.iter();
                populations.any(|population| population.protocol == Protocol::Pbx)
            }
            (
                Feature::Document | Feature::Operations | Feature::Rejections,
                PortalKind::Foreign,
            ) => false,
            (Feature::Document, PortalKind::Embedded) => {
                scenario.portal.document.is_some()
                    || steps.any(|action| matches!(action, Action::SetDocument { .. }))
            }
            (Feature::Operations, PortalKind::Embedded) => {
                steps.any(|action| matches!(action, Action::Operation(_)))
            }
            (Feature::Rejections, PortalKind::Embedded) => steps.any(|action| match action {
                Action::Revoke { .. } => true,
                Action::Inject(injection) => match &injection.rule.fault {
                    Fault::Revoke => true,
                    Fault::Problem(problem) => problem.code.status() == 401,
                    _ => false,
                },
                _ => false,
            }),
        }
    }
}

impl FromToml for InvariantId {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let DeValue::String(name) = node.value else {
            return Self::new(Count::<1, 13>::read(node, reader)?.get().try_into().ok()?);
        };
        let index = NAMES.iter().position(|known| known == name);
        if index.is_none() {
            reader.report_type_error(node, &format!("one of {}", NAMES.join(", ")));
        }
        Some(Self::ALL[index?])
    }

    fn schema() -> Value {
        json!({"anyOf": [{"type": "string", "enum": NAMES}, Count::<1, 13>::schema()]})
    }
}

impl InvariantId {
    pub const ALL: [InvariantId; 13] = {
        let mut all = [InvariantId(0); 13];
        let mut index = 0;
        while index < all.len() {
            all[index] = InvariantId(index as u8 + 1);
            index += 1;
        }
        all
    };

    /// The defaults for a scenario that names none: sync pacing, secret leaks and unique
    /// signatures.
    pub const BY_DEFAULT: [InvariantId; 3] = [InvariantId(6), InvariantId(9), InvariantId(12)];

    /// Returns `None` if no invariant has this number.
    pub fn new(number: u8) -> Option<Self> {
        (1..=13).contains(&number).then_some(InvariantId(number))
    }

    /// Whether the invariant limits how long an agent takes. A late generator in a live run
    /// inflates those durations.
    pub const fn checks_durations(self) -> bool {
        record::invariant::checks_durations(self.0)
    }

    pub const fn get(self) -> u8 {
        self.0
    }

    /// Describes the precondition for the invariant to be checked.
    pub fn needs(self) -> &'static str {
        match self.precondition() {
            Precondition::Static(feature) => feature.text(),
            Precondition::Runtime(description) => description,
        }
    }

    fn precondition(self) -> Precondition {
        match self.0 {
            1 => Precondition::Static(Feature::Enrollments),
            3 | 11 => Precondition::Static(Feature::Operations),
            5 => Precondition::Static(Feature::Rejections),
            6 | 12 => Precondition::Static(Feature::PbxAgents),
            9 => Precondition::Static(Feature::Document),
            2 => Precondition::Runtime("a destructive operation, such as `cluster.restore`"),
            4 => Precondition::Runtime("requests that are refused with 400"),
            7 => Precondition::Runtime("a document that agents apply"),
            8 => Precondition::Runtime("a k3s that is stopped or started"),
            10 => {
                Precondition::Runtime("the time of the last fault, which only a simulation knows")
            }
            _ => Precondition::Runtime("a change to a cluster's configuration"),
        }
    }
}

impl Scenario {
    /// The invariants that a run of this scenario must check.
    pub fn required_invariants(&self, portal: PortalKind) -> BTreeSet<InvariantId> {
        match &self.referees {
            InvariantSet::Named(named) => named.clone(),
            InvariantSet::Default => {
                let all = InvariantId::BY_DEFAULT.into_iter();
                all.filter(|invariant| self.exercises(*invariant, portal) == Some(true))
                    .collect()
            }
        }
    }

    /// Whether the scenario exercises an invariant, or `None` if only the run can show that.
    pub fn exercises(&self, invariant: InvariantId, portal: PortalKind) -> Option<bool> {
        match invariant.precondition() {
            Precondition::Static(feature) => Some(feature.is_present(self, portal)),
            Precondition::Runtime(_) => None,
        }
    }

    /// The reasons, known in advance, why a run will end as NO_DATA, such as a named invariant that
    /// is not exercised.
    pub fn no_data_warnings(&self, portal: PortalKind) -> Vec<String> {
        let mut warnings = self.embedded_only_warnings(portal);
        warnings.extend(self.never_active_faults());
        warnings.extend(
            self.invariant_warnings(|invariant| self.exercises(invariant, portal) == Some(false)),
        );
        warnings
    }

    /// Warns of named invariants that the scenario does not exercise, apart from those that are
    /// skipped.
    pub(crate) fn unexercised_invariants(&self, skips: Skips<'_, '_>) -> Vec<String> {
        self.invariant_warnings(|invariant| {
            skips.invariant(invariant).is_none()
                && self.exercises(invariant, PortalKind::Embedded) == Some(false)
        })
    }

    fn invariant_warnings(&self, is_unexercised: impl Fn(InvariantId) -> bool) -> Vec<String> {
        let InvariantSet::Named(named) = &self.referees else {
            return Vec::new();
        };
        named
            .iter()
            .filter(|invariant| is_unexercised(**invariant))
            .map(|invariant| {
                format!(
                    "invariant {} cannot be checked, but the scenario requires it: {}",
                    invariant.0,
                    self.remedy(*invariant)
                )
            })
            .collect()
    }

    /// Warns of expectations that need data that only the embedded portal provides.
    fn embedded_only_warnings(&self, portal: PortalKind) -> Vec<String> {
        let is_unavailable = |it: &&Expectation| {
            let is_embedded_only = matches!(
                it.expected,
                Expected::Convergence { .. } | Expected::Results { .. }
            );
            portal == PortalKind::Foreign && is_embedded_only && !it.allow_empty
        };
        let unavailable = self.expect.iter().filter(is_unavailable);
        unavailable
            .map(|it| {
                let expected = it.expected.text();
                format!("only the embedded portal can show whether {expected}; remove this, or set `allow_empty = true`")
            })
            .collect()
    }

    /// Advice for a required invariant that has nothing to check.
    pub(crate) fn remedy(&self, invariant: InvariantId) -> String {
        let time = match self.exercises(invariant, PortalKind::Embedded) {
            Some(false) => "",
            _ => ", and time for it",
        };
        let needs = format!("{}{time}", invariant.needs());
        let rest: Vec<String> = self
            .required_invariants(PortalKind::Embedded)
            .iter()
            .filter(|required| **required != invariant)
            .map(|required| required.0.to_string())
            .collect();
        let rest = rest.join(", ");
        match self.referees {
            InvariantSet::Named(_) => {
                format!("it needs {needs}; or leave it out: `invariants = [{rest}]`")
            }
            InvariantSet::Default => {
                format!("it needs {needs}; or name the others: `invariants = [{rest}]`")
            }
        }
    }
}
