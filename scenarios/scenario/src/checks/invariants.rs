//! The invariants that a scenario requires, and whether it exercises them.
//!
//! A run checks every invariant that it can, and any violation fails it. A required invariant
//! must also be checked at least once, or the verdict is NO_DATA. If the scenario names none, it
//! requires those of [`InvariantId::BY_DEFAULT`] that it exercises.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use results::RunResult;
use results::invariant::{Invariant, Precondition};
use results::population::Protocol;
use results::run::Capability;
use serde_json::{Value, json};
use toml::de::DeValue;

use crate::coverage::skip::selection::Skips;
use crate::expect::expectation::{Expectation, Expected};
use crate::fault::effects::Symptom;
use crate::format::form::leaf::Count;
use crate::format::form::{FromToml, Node, Reader};
use crate::scenario::run_spec::RunSpec;
use crate::scenario::validated::Scenario;
use crate::shipped::current as shipped;
use crate::timeline::entry::Action;

type Number = Count<1, { Invariant::ALL.len() as i64 }>;

/// One of the invariants that `docs/rules.md` lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct InvariantId(pub Invariant);

/// The invariants that a run must check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InvariantSet {
    /// Those of `InvariantId::BY_DEFAULT` that the scenario exercises.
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

impl FromToml for InvariantId {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let DeValue::String(name) = node.value else {
            return Self::new(Number::read(node, reader)?.get().try_into().ok()?);
        };
        let invariant = Invariant::from_name(name);
        if invariant.is_none() {
            let names = Invariant::ALL.map(Invariant::name).join(", ");
            reader.report_type_error(node, &format!("one of {names}"));
        }
        invariant.map(Self)
    }

    fn schema() -> Value {
        let names = Vec::from(Invariant::ALL.map(Invariant::name));
        json!({"anyOf": [{"type": "string", "enum": names}, Number::schema()]})
    }
}
impl From<Invariant> for InvariantId {
    fn from(invariant: Invariant) -> Self {
        Self(invariant)
    }
}

impl InvariantId {
    /// Invariants 1 to 13. [`Self::new`] also accepts the others.
    pub const ALL: [InvariantId; 13] = {
        let mut all = [InvariantId(Invariant::ALL[0]); 13];
        let mut index = 0;
        while index < all.len() {
            all[index] = InvariantId(Invariant::ALL[index]);
            index += 1;
        }
        all
    };

    /// The defaults for a scenario that names none: sync pacing, secret leaks and unique
    /// signatures.
    pub(crate) const BY_DEFAULT: [InvariantId; 3] = [
        InvariantId(Invariant::Pacing),
        InvariantId(Invariant::NoSecretLeak),
        InvariantId(Invariant::UniqueSignatures),
    ];

    /// Returns `None` if no invariant has this number.
    pub fn new(number: u8) -> Option<Self> {
        Invariant::from_number(number).map(Self)
    }

    /// Whether the invariant limits how long an agent takes. A late generator in a live run
    /// inflates those durations.
    pub const fn checks_durations(self) -> bool {
        results::invariant::checks_durations(self.get())
    }

    pub const fn get(self) -> u8 {
        self.0.number()
    }

    /// Describes the precondition for the invariant to be checked.
    pub fn needs(self) -> &'static str {
        self.0.definition().needs.text()
    }
}

impl Scenario {
    /// The invariants that a run of this scenario must check.
    pub fn required_invariants(&self, portal: PortalKind) -> BTreeSet<InvariantId> {
        match &self.referees {
            InvariantSet::Named(named) => named.clone(),
            InvariantSet::Default => InvariantId::BY_DEFAULT
                .into_iter()
                .filter(|invariant| self.exercises(*invariant, portal) == Some(true))
                .collect(),
        }
    }

    /// Whether the scenario exercises an invariant, or `None` if only the run can show that.
    pub fn exercises(&self, invariant: InvariantId, portal: PortalKind) -> Option<bool> {
        let mut steps = self.actions();
        Some(match (invariant.0.definition().needs, portal) {
            (Precondition::Event(..), _) => return None,
            (Precondition::PbxAgents, _) | (Precondition::Enrollments, PortalKind::Embedded) => {
                self.has_protocol(Protocol::Pbx)
            }
            // Agents may already be enrolled there, and steps may be skipped.
            (_, PortalKind::Foreign) => false,
            (Precondition::Secrets, _) => self.sets_document(),
            (Precondition::Operations, _) => {
                steps.any(|action| matches!(action, Action::Operation(_)))
            }
            (Precondition::Rejections, _) => steps.any(|action| match action {
                Action::Revoke { .. } => true,
                Action::Inject(injection) => match injection.rule.fault.properties().symptom {
                    Symptom::Revoked => true,
                    Symptom::Problem(code) => code.status() == 401,
                    _ => false,
                },
                _ => false,
            }),
        })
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
                    self.remedy(*invariant, None, &[])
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
            .map(|expectation| {
                let expected = expectation.expected.text();
                format!(
                    "only the embedded portal can show whether {expected}; \
                    remove this, or set `allow_empty = true`"
                )
            })
            .collect()
    }

    /// Whether the user chose the required invariants. The default and the list of a shipped
    /// scenario serve every target and kind of agent, so they apply only as far as those allow.
    pub(crate) fn has_own_invariants(&self) -> bool {
        matches!(&self.referees, InvariantSet::Named(named) if !named.is_empty())
            && !self.has_shipped_invariants()
    }

    /// Whether the list came with the timeline from a shipped scenario. The list alone does not
    /// show that, because a user may choose the same invariants.
    fn has_shipped_invariants(&self) -> bool {
        let Some(mut written) = self.reparsed(RunSpec::default()) else {
            return false;
        };
        written.timeline.retain(|it| !self.is_added(&it.action));
        shipped::SHIPPED
            .iter()
            .filter_map(|it| Scenario::parse(it.name, it.text).ok())
            .filter(|original| original.referees == self.referees)
            // Both timelines must have their secrets redacted.
            .filter_map(|original| original.reparsed(RunSpec::default()))
            .any(|original| original.has_same_timeline(&written))
    }

    /// Marks the required invariants in `result`, apart from those that failed as declared, and
    /// returns the unchecked ones.
    pub fn require_invariants(
        &self,
        result: &mut RunResult,
        portal: PortalKind,
        skips: Skips<'_, '_>,
        expected_to_fail: &[u8],
    ) -> UncheckedInvariants {
        let mut required = self.required_invariants(portal);
        let mut unchecked = UncheckedInvariants::default();
        required.retain(|it| !expected_to_fail.contains(&it.get()));

        // This parses the shipped scenarios, and most runs skip nothing.
        let is_own = LazyCell::new(|| self.has_own_invariants());
        let reports = &mut result.referees;
        for report in reports.iter_mut() {
            report.owed = false;
        }

        for id @ InvariantId(invariant) in required {
            let index = reports.iter().position(|it| it.number == id.get());
            let index = index.unwrap_or_else(|| {
                reports.push(invariant.empty_report());
                reports.len() - 1
            });
            let report = &mut reports[index];
            // The search for secrets that no agent received proves nothing.
            if invariant == Invariant::NoSecretLeak
                && report.breaches == 0
                && result.unavailable.contains_key(&Capability::Document)
            {
                report.judged = 0;
            }

            let skip = skips.invariant(id);
            report.owed = skip.is_none_or(|it| !it.is_optional && *is_own);
            if report.judged == 0 && report.owed {
                unchecked.required.push(UncheckedInvariant {
                    id,
                    is_default: self.referees == InvariantSet::Default,
                    skip_reason: skip.map(|skip| skip.reason.to_owned()),
                });
            } else if report.judged == 0 && self.processes.invariant(id).is_none() {
                unchecked.waived.push(invariant);
            }
        }
        unchecked
    }

    /// The cause and the remedy for a required invariant that has nothing to check. `checked` are
    /// the required invariants that the run did check.
    pub fn remedy(
        &self,
        invariant: InvariantId,
        skip_reason: Option<&str>,
        checked: &[&str],
    ) -> String {
        let cause = match (skip_reason, self.exercises(invariant, PortalKind::Embedded)) {
            (Some(reason), _) => reason.to_owned(),
            (None, Some(true)) => format!("it needs {}, and a long enough run", invariant.needs()),
            (None, _) => format!("it needs {}", invariant.needs()),
        };
        if self.referees != InvariantSet::Default {
            return format!("{cause}; otherwise remove it from `invariants`");
        }
        format!("{cause}; otherwise set `invariants = {checked:?}`")
    }
}

/// The invariants of a scenario that a run did not check.
#[derive(Default)]
pub struct UncheckedInvariants {
    /// Those that prevent a PASS.
    pub required: Vec<UncheckedInvariant>,
    /// Those that the target does not allow to check, and that the user did not insist on.
    pub waived: Vec<Invariant>,
}

#[derive(Debug, Clone)]
pub struct UncheckedInvariant {
    pub id: InvariantId,
    /// Whether it is required only because the scenario has no list of invariants.
    pub is_default: bool,
    /// Why the step that it needs was skipped, if it was.
    pub skip_reason: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_own(text: &str) -> bool {
        let overrides = RunSpec {
            agents: Some(6),
            ..RunSpec::default()
        };
        let scenario = Scenario::parse_with("s", text, overrides).unwrap();
        scenario.has_own_invariants()
    }

    #[test]
    fn list_of_a_shipped_scenario_is_recognized_under_any_name() {
        for original in shipped::SHIPPED
            .iter()
            .chain(crate::shipped::current::SHIPPED)
        {
            let name = format!("name = \"{}\"", original.name);
            let copy = original.text.replacen(&name, "name = \"copy\"", 1);
            assert_ne!(copy, original.text);
            assert!(!is_own(&copy), "{}", original.name);
        }
    }

    #[test]
    fn list_is_the_users_own_with_other_invariants_or_another_timeline() {
        let original = shipped::find("portal-outage").unwrap().text;
        assert!(is_own(&original.replace("\"pacing\", ", "")));
        assert!(is_own(&original.replace("\"refuse\"", "503")));
        assert!(!is_own(&original.replace("99.9%", "99%")));
    }
}
