//! The steps, expectations and invariants that a run skips because its external target lacks a
//! capability, or because its agents are processes.

use std::collections::BTreeMap;

use protocol::pbx::operation::OperationKind;
use results::run::{Capability, ObservedMetrics, Unavailable};
use results::{Evaluation, Verdict};

use crate::checks::invariants::InvariantId;
use crate::checks::invariants::PortalKind;
use crate::expect::expectation::{Expectation, Expected};
use crate::expect::metric::NEEDS_OBSERVE;
use crate::expect::withdraw_value;
use crate::format::form::leaf::{duration_text, impl_keyword, labels};
use crate::scenario::validated::Scenario;
use crate::timeline::entry::Action;

/// An entry of a scenario's `optional`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OptionalPart {
    Capability(Capability),
    Observe,
    Enrollment,
}

impl_keyword!(OptionalPart, "capability", {
    // A run that skips a command never passes.
    let capabilities = labels()
        .into_iter()
        .filter(|(_, it)| *it != Capability::Command);
    let parts = capabilities.map(|(word, it)| (word, Self::Capability(it)));
    let others = [("observe", Self::Observe), ("enrollment", Self::Enrollment)];
    parts.chain(others).collect()
});

impl OptionalPart {
    pub(crate) fn capability(self) -> Option<Capability> {
        match self {
            Self::Capability(capability) => Some(capability),
            Self::Observe | Self::Enrollment => None,
        }
    }
}

/// A scenario together with the capabilities that its target lacks.
#[derive(Debug, Clone, Copy)]
pub struct Skips<'s, 'a> {
    pub(super) scenario: &'s Scenario,
    pub(super) unavailable: &'a Unavailable,
    is_observed: bool,
}

/// The reason why a step, expectation or invariant is skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Skip<'a> {
    /// The cause and the remedy.
    pub reason: &'a str,
    /// Whether the run can pass without it.
    pub is_optional: bool,
}

impl Scenario {
    /// Determines which parts are skipped at a target that lacks these capabilities.
    pub fn skips<'a>(&self, unavailable: &'a Unavailable) -> Skips<'_, 'a> {
        Skips {
            scenario: self,
            unavailable,
            is_observed: self.spec.is_observed,
        }
    }
}

impl Action {
    /// The capability that this action needs, or `None` for faults.
    pub fn capability(&self) -> Option<Capability> {
        match self {
            Action::SetDocument { .. } => Some(Capability::Document),
            Action::SetSite { .. } => Some(Capability::Site),
            Action::Operation(_) => Some(Capability::Operation),
            Action::Revoke { .. } => Some(Capability::Revoke),
            Action::ResetPortal | Action::RestartPortal { .. } => Some(Capability::Restart),
            Action::Release(_) => Some(Capability::Release),
            Action::Command(_) => Some(Capability::Command),
            Action::Inject(_) | Action::Clear(_) | Action::Crash { .. } => None,
        }
    }

    /// The release whose manifest agents need in order to follow this action.
    fn needed_release(&self) -> Option<&str> {
        match self {
            Action::SetDocument { document, .. } => Some(document.release.as_str()),
            Action::Operation(operation) if operation.kind == OperationKind::ClusterUpgrade => {
                operation.params.get("release")?.as_str()
            }
            _ => None,
        }
    }
}

impl<'a> Skips<'_, 'a> {
    /// For a result with these metrics. The scenario of a merged result does not know whether the
    /// shards had `--observe`.
    pub fn with_metrics(mut self, observed: &ObservedMetrics) -> Self {
        self.is_observed |= !observed.targets.is_empty();
        self
    }

    fn lacks(self, capability: Capability) -> Option<Skip<'a>> {
        Some(Skip {
            reason: self.unavailable.get(&capability)?,
            is_optional: self.scenario.optional.contains(&capability),
        })
    }

    /// Why a timeline action is skipped, if it is.
    pub fn step(self, action: &Action) -> Option<Skip<'a>> {
        self.step_needs(action).into_iter().next()
    }

    fn step_needs(self, action: &Action) -> Vec<Skip<'a>> {
        if let Some(reason) = self.scenario.processes.step(action) {
            let is_optional = self.scenario.processes.withholds(action)
                && self.scenario.optional.contains(&Capability::Operation);
            return vec![Skip {
                reason,
                is_optional,
            }];
        }
        let mut needs: Vec<_> = action.capability().into_iter().collect();
        if let Some(needed) = action.needed_release() {
            let mut releases = self.scenario.releases();
            let is_new = releases.any(|release| release.version.as_str() == needed);
            needs.extend(is_new.then_some(Capability::Release));
            needs.push(Capability::ReleaseKey);
        }
        needs.into_iter().filter_map(|it| self.lacks(it)).collect()
    }

    /// Why an expectation is skipped, if it is. `has_documents` is false if no agent received a
    /// document.
    pub fn expectation(self, expectation: &Expectation, has_documents: bool) -> Option<Skip<'a>> {
        let needs = self.expectation_needs(expectation, has_documents, |action| {
            self.step(action).into_iter().collect()
        });
        let skip = needs.into_iter().min_by_key(|skip| skip.is_optional)?;
        Some(Skip {
            is_optional: skip.is_optional || expectation.allow_empty,
            ..skip
        })
    }

    /// Marks the `evaluation` of an expectation that is skipped, and names everything that it
    /// needs.
    pub fn mark_skipped(self, expectation: &Expectation, evaluation: &mut Evaluation) {
        Skip::required(&self.describe_needs(expectation)).apply(evaluation);
    }

    /// It does not depend on what happens in the run, so the start and the end agree.
    fn describe_needs(self, expectation: &Expectation) -> String {
        join_reasons(&self.expectation_needs(expectation, false, |action| self.step_needs(action)))
    }

    fn expectation_needs(
        self,
        expectation: &Expectation,
        has_documents: bool,
        of_step: impl Fn(&Action) -> Vec<Skip<'a>>,
    ) -> Vec<Skip<'a>> {
        let steps = self
            .scenario
            .timeline
            .iter()
            .filter(|step| expectation.depends_on(step));
        // The portal's own documents can take its place, but not beyond the end of the run.
        let lacks_first_document = self.scenario.portal.document.is_some()
            && (!has_documents || self.is_overrun(expectation));
        let needs = [
            (
                Capability::Document,
                lacks_first_document && expectation.measures_convergence(),
            ),
            (Capability::ReleaseKey, expectation.needs_manifests()),
            (
                Capability::Operation,
                matches!(expectation.expected, Expected::Results { .. }),
            ),
        ];
        let direct = needs
            .into_iter()
            .filter(|(_, is_needed)| *is_needed)
            .filter_map(|(capability, _)| self.lacks(capability));
        let is_unobserved = expectation.metric().is_some() && !self.is_observed;
        let observe = (is_unobserved && self.scenario.is_observe_optional).then_some(Skip {
            reason: NEEDS_OBSERVE,
            is_optional: true,
        });
        let Scenario {
            processes,
            timeline,
            ..
        } = self.scenario;
        steps
            .flat_map(|step| of_step(&step.action))
            .chain(direct)
            .chain(observe)
            .chain(
                processes
                    .expectation(expectation, timeline)
                    .map(Skip::required),
            )
            .collect()
    }

    /// Why an invariant checker will have no events to check, if a skipped step is the cause.
    pub(crate) fn invariant(self, invariant: InvariantId) -> Option<Skip<'a>> {
        if let Some(reason) = self.scenario.processes.invariant(invariant) {
            return Some(Skip::required(reason));
        }
        let step = |capability| {
            let actions = self.scenario.actions();
            actions
                .filter(|action| action.capability() == Some(capability))
                .find_map(|action| self.step(action))
        };
        let document = || {
            self.lacks(Capability::Document)
                .or_else(|| self.lacks(Capability::ReleaseKey))
        };
        match invariant.0.definition().needs.capability()? {
            Capability::Document if self.scenario.portal.document.is_some() => document(),
            capability => step(capability),
        }
    }

    /// Describes each skipped step, and a repeated one only once.
    pub fn steps(self) -> impl Iterator<Item = (String, Skip<'a>)> {
        let steps = self
            .scenario
            .timeline
            .iter()
            .zip(self.scenario.step_texts());
        let mut repetitions = BTreeMap::<_, Vec<_>>::new();
        for (index, (step, text)) in steps.enumerate() {
            if let Some(skip) = self.step(&step.action) {
                repetitions
                    .entry(text)
                    .or_default()
                    .push((index, step.at, skip));
            }
        }
        let mut repetitions: Vec<_> = repetitions.into_iter().collect();
        repetitions.sort_by_key(|(_, steps)| steps[0].0);
        repetitions.into_iter().map(move |(text, mut steps)| {
            let (index, at, skip) = steps.remove(0);
            let later = match &steps[..] {
                [] => String::new(),
                [(_, second_at, _)] => format!(" and {}", duration_text(*second_at)),
                [.., (_, last_at, _)] => format!(
                    " and {} more times until {}",
                    steps.len(),
                    duration_text(*last_at)
                ),
            };
            (
                format!(
                    "skipped step at {}{later}: {text} ({})",
                    duration_text(at),
                    join_reasons(&self.step_needs(&self.scenario.timeline[index].action))
                ),
                skip,
            )
        })
    }

    /// Describes each skipped step and expectation.
    fn parts(self) -> impl Iterator<Item = (String, Skip<'a>)> {
        let expectations = self.scenario.expect.iter().filter_map(move |expectation| {
            let skip = self.expectation(expectation, true)?;
            Some((
                format!(
                    "skipped expectation: {} ({})",
                    expectation.text(),
                    self.describe_needs(expectation)
                ),
                skip,
            ))
        });
        self.steps().chain(expectations)
    }

    /// The invariants that processes cannot show, and whether the scenario cannot pass without
    /// them.
    fn untested_invariants(self) -> Option<(String, bool)> {
        let Scenario {
            processes,
            populations,
            ..
        } = self.scenario;
        let untested =
            processes.untested(&self.scenario.required_invariants(PortalKind::Embedded))?;
        let has_only_processes = processes.populations.len() == populations.len();
        Some((
            untested,
            has_only_processes && self.scenario.has_own_invariants(),
        ))
    }

    /// Describes the omissions that prevent a PASS.
    pub(crate) fn required(self) -> Vec<String> {
        let parts = self.parts().filter(|(_, skip)| !skip.is_optional);
        let mut lines: Vec<_> = parts.map(|(text, _)| text).collect();
        lines.extend(self.scenario.untested_clock_changes());
        if let Some((untested, true)) = self.untested_invariants() {
            lines.push(format!("{untested}; remove these from `invariants`"));
        }
        lines
    }

    /// Describes the omissions and substitutions with which the run can still pass.
    pub fn notices(self) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(
            self.scenario
                .tempo_warning()
                .map(|it| format!("warning: {it}")),
        );
        if let (Some(_), Some(skip)) = (
            &self.scenario.portal.document,
            self.lacks(Capability::Document),
        ) {
            lines.push(format!("the scenario's first document is not set ({}); agents follow the portal's own documents", skip.reason));
        }
        let parts = self.parts().filter(|(_, skip)| skip.is_optional);
        lines.extend(parts.map(|(text, _)| text));
        lines.extend(self.scenario.substitutions());
        lines.extend(self.scenario.rollback_notices());
        if let Some((untested, false)) = self.untested_invariants() {
            lines.push(untested);
        }
        lines
    }

    /// The lines to print at preflight, for an external target.
    pub fn preflight(self) -> Vec<String> {
        let obstacles = self
            .scenario
            .obstacles(PortalKind::Foreign, self.unavailable);
        [obstacles.announcement(), self.notices()].concat()
    }
}

impl<'a> Skip<'a> {
    fn required(reason: &'a str) -> Self {
        Self {
            reason,
            is_optional: false,
        }
    }

    /// Replaces the verdict of `evaluation` with `skipped`.
    pub fn apply(self, evaluation: &mut Evaluation) {
        withdraw_value(evaluation, Verdict::Skipped);
        self.reason.clone_into(&mut evaluation.place);
    }
}

/// The distinct reasons, as in "needs --control and --release-key". A result stores each of them
/// only as text.
fn join_reasons(skips: &[Skip<'_>]) -> String {
    let mut needs = Vec::new();
    let mut others = Vec::new();
    for skip in skips {
        let (list, text) = match skip.reason.strip_prefix("needs ") {
            Some(need) => (&mut needs, need),
            None => (&mut others, skip.reason),
        };
        if !list.contains(&text) {
            list.push(text);
        }
    }
    let needs = (!needs.is_empty()).then(|| format!("needs {}", needs.join(" and ")));
    others.extend(needs.as_deref());
    others.join("; ")
}
