//! The released scenario.
//!
//! Its `set_document` and `set_site` steps have no field for their population, so only its text has
//! that.

use std::collections::BTreeSet;
use std::time::Duration;

use protocol::internal::Unrepresentable;
use record::capacity::Capacity;
use record::micros::Window;
use record::offenders::ViolationRule;
use record::result::RunInfo;
use record::timeline::{Capability, Unavailable};
use record::{Decision, Evaluation, Micros, RunResult};

use super::expect::Expectation;
use super::fault::{Injection, ROUND_TRIP};
use super::timeline::{Action, TimelineEntry};
use crate::checks::invariants::{InvariantId, InvariantSet, PortalKind};
use crate::coverage::skip::Skip;
use crate::fault::periods::FaultPeriod;
use crate::format::draft::Draft;
use crate::format::validation::ValidationErrors;
use crate::internal;
use crate::scenario::{GeneratorLimits, Overrides};
use crate::search::capacity::Outage;
use crate::setup::population::Population;
use crate::setup::portal::PortalSpec;

/// A fully validated scenario.
#[derive(Debug, Clone, PartialEq)]
pub struct Scenario {
    pub name: String,
    /// A one-sentence description, which may be empty.
    pub about: String,
    /// Seed for the random number generator.
    pub seed: u64,
    pub duration: Duration,
    /// The initial period that is excluded from evaluation, except for counts and fleet statistics.
    /// Shorter than `duration`.
    pub warm_up: Duration,
    /// At least one population.
    pub populations: Vec<Population>,
    /// Settings of the embedded portal.
    pub portal: PortalSpec,
    /// The steps, sorted by time.
    pub timeline: Vec<TimelineEntry>,
    /// At least one expectation.
    pub expect: Vec<Expectation>,
    /// The invariants that a run must check.
    pub referees: InvariantSet,
    /// Capabilities that an external target may lack without preventing a PASS.
    pub optional: BTreeSet<Capability>,
    /// Limits on the generator's own performance.
    pub generator: GeneratorLimits,
    /// The source text with its secrets redacted, for storing in a result. It parses to the same
    /// scenario, apart from the secrets.
    pub text: String,
    /// The command-line overrides that were applied.
    pub overrides: Overrides,
}

/// A scenario together with the capabilities that its target lacks.
#[derive(Debug, Clone, Copy)]
pub struct Skips<'a> {
    scenario: &'a Scenario,
    unavailable: &'a Unavailable,
}

#[doc(hidden)]
impl TryFrom<internal::Scenario> for Scenario {
    type Error = ValidationErrors;

    fn try_from(successor: internal::Scenario) -> Result<Self, ValidationErrors> {
        if !successor.checks.is_empty() {
            let message = "this type cannot represent `check`; run the scenario with `loadgen run`";
            return Err(ValidationErrors::of_file(&successor.name, message));
        }
        if successor.go_populations().next().is_some() {
            let message =
                "this type cannot represent `client`; run the scenario with `loadgen run`";
            return Err(ValidationErrors::of_file(&successor.name, message));
        }
        if successor.expect.iter().any(|it| it.metric().is_some()) {
            let message =
                "this type cannot represent `metric`; run the scenario with `loadgen run`";
            return Err(ValidationErrors::of_file(&successor.name, message));
        }
        let failed = |error: Unrepresentable| ValidationErrors::of_file(&successor.name, error);
        let timeline = successor
            .timeline
            .into_iter()
            .map(|it| it.try_into().map_err(failed))
            .collect::<Result<_, _>>()?;
        let expect = successor
            .expect
            .into_iter()
            .map(|it| it.try_into().map_err(failed))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            name: successor.name,
            about: successor.about,
            seed: successor.seed,
            duration: successor.duration,
            warm_up: successor.warm_up,
            populations: successor.populations,
            portal: successor.portal,
            timeline,
            expect,
            referees: successor.referees,
            optional: successor.optional,
            generator: successor.generator,
            text: successor.text,
            overrides: successor.overrides,
        })
    }
}

impl Scenario {
    /// The successor without the populations of documents and sites, for queries that do not depend
    /// on them. It must not be run.
    #[doc(hidden)]
    pub fn outline(&self) -> internal::Scenario {
        let released = self.clone();
        internal::Scenario {
            name: released.name,
            about: released.about,
            seed: released.seed,
            duration: released.duration,
            warm_up: released.warm_up,
            populations: released.populations,
            portal: released.portal,
            timeline: released.timeline.into_iter().map(Into::into).collect(),
            expect: released.expect.into_iter().map(Into::into).collect(),
            referees: released.referees,
            checks: Vec::new(),
            declarations: Default::default(),
            tags: Default::default(),
            processes: Default::default(),
            resolved_times: Default::default(),
            final_pause: None,
            tempo_override: None,
            slowed_from: None,
            real_pace: false,
            skips_memory_check: false,
            ramp: None,
            overruns: Vec::new(),
            clients: Default::default(),
            written_times: Default::default(),
            added_faults: Vec::new(),
            optional: released.optional,
            is_observe_optional: false,
            is_enrollment_optional: false,
            is_observed: false,
            generator: released.generator,
            text: released.text,
            parameters: Default::default(),
            written_load: Default::default(),
            search_scope: None,
            parameter_labels: None,
            overrides: released.overrides,
        }
    }

    /// The complete successor.
    ///
    /// # Errors
    /// If the scenario was changed after parsing, so that the population of a step is unknown.
    #[doc(hidden)]
    pub fn successor(&self) -> Result<internal::Scenario, ValidationErrors> {
        let mut successor = self.outline();
        let sets_state = |step: &TimelineEntry| {
            matches!(step.action, Action::SetDocument(_) | Action::SetSite(_))
        };
        // A scenario that was built in code has no text.
        if self.text.is_empty() || !self.timeline.iter().any(sets_state) {
            return Ok(successor);
        }
        let written =
            internal::Scenario::parse_redacted(&self.name, &self.text, self.overrides.clone())?;
        let is_expressible = |step: &internal::TimelineEntry| {
            step.action.population().is_none() && step.action.changed_keys().is_empty()
        };
        if written.timeline.iter().all(is_expressible) {
            return Ok(successor);
        }
        let layout = |scenario: &internal::Scenario| {
            let steps = scenario
                .timeline
                .iter()
                .map(|it| (it.at, it.action.capability()));
            let names = scenario.populations.iter().map(|it| it.name.clone());
            (steps.collect::<Vec<_>>(), names.collect::<Vec<_>>())
        };
        if layout(&written) != layout(&successor) {
            let message = "its steps or populations were changed after parsing, and `Action` cannot express the `population` of \
                           `set_document` or `set_site`, or a `change_document`; change the text and parse it again";
            return Err(ValidationErrors::of_file(&self.name, message));
        }
        for (step, written) in successor.timeline.iter_mut().zip(&written.timeline) {
            if let internal::Action::SetDocument { population, .. }
            | internal::Action::SetSite { population, .. } = &mut step.action
            {
                *population = written.action.population();
            }
            if let internal::Action::SetDocument { changed_keys, .. } = &mut step.action {
                *changed_keys = written.action.changed_keys().to_vec();
            }
        }
        Ok(successor)
    }

    /// The successor for descriptions, which name the population of a step if it is known.
    fn described(&self) -> internal::Scenario {
        self.successor().unwrap_or_else(|_| self.outline())
    }

    /// The scenario that produced a result, with its secrets redacted.
    ///
    /// # Errors
    /// If this version cannot parse the result's copy of it.
    pub fn of_run(run: &RunInfo) -> Result<Self, ValidationErrors> {
        internal::Scenario::of_run(run)?.try_into()
    }

    /// Parses and validates a scenario, and reports all errors at once. `file` is the name used in
    /// errors.
    pub fn parse(file: &str, text: &str) -> Result<Self, ValidationErrors> {
        internal::Scenario::parse(file, text)?.try_into()
    }

    /// Like [`Self::parse`], and applies command-line overrides, which are validated too.
    pub fn parse_with(
        file: &str,
        text: &str,
        overrides: Overrides,
    ) -> Result<Self, ValidationErrors> {
        internal::Scenario::parse_with(file, text, overrides)?.try_into()
    }

    /// For each step of the timeline, the index of the population to which its `set_document` or
    /// `set_site` is limited. If such a scenario's steps were added, removed or moved after
    /// parsing, none is known, and it cannot be run.
    pub fn step_populations(&self) -> Vec<Option<usize>> {
        self.described()
            .timeline
            .iter()
            .map(|it| it.action.population())
            .collect()
    }

    /// A human-readable description of each step of the timeline.
    pub fn step_texts(&self) -> Vec<String> {
        self.described().step_texts()
    }

    /// Evaluates a run of this scenario, writes each expectation's evaluation and the verdict into
    /// `result`, and returns the verdict. Any earlier evaluation is replaced.
    pub fn evaluate(&self, result: &mut RunResult) -> Decision {
        let mut successor = result.clone().into();
        let decision = self.described().evaluate(&mut successor);
        *result = successor.released;
        decision
    }

    /// The total number of agents.
    pub fn agents(&self) -> u64 {
        self.outline().agents()
    }

    /// The name under which `population` has separate metrics, if an expectation names it.
    pub fn metrics_scope<'a>(&self, population: &'a Population) -> Option<&'a str> {
        self.outline().metrics_scope(population)
    }

    /// The measurement window.
    pub fn window(&self) -> Window {
        self.outline().window()
    }

    /// The time ranges for which expectations need separate samples.
    pub fn excerpts(&self) -> BTreeSet<Window> {
        self.outline().excerpts()
    }

    /// The points in time from which recovery is measured.
    pub fn recoveries(&self) -> BTreeSet<Micros> {
        self.outline().recoveries()
    }

    /// The per-agent behaviours that violate an expectation. They are tracked so that a failure can
    /// name the agents.
    pub fn violation_criteria(&self) -> Vec<ViolationRule> {
        self.outline().violation_criteria()
    }

    /// The outage of a search. The scenario's first `recovery` expectation sets its limits; by
    /// default all agents must recover within `within`.
    pub fn outage(&self, lasts: Duration, within: Duration) -> Outage {
        self.outline().outage(lasts, within)
    }

    /// Writes the search, the last step's `evaluations` and the verdict into `result`.
    pub fn evaluate_capacity(
        &self,
        result: &mut RunResult,
        capacity: Capacity,
        evaluations: Vec<Evaluation>,
    ) -> Decision {
        self.outline()
            .evaluate_capacity(result, capacity, evaluations)
    }

    /// Describes the faults that will end earlier than the timeline suggests, or that hide each
    /// other. Steps that wait for a condition are ignored; the notes of a run include them.
    pub fn fault_warnings(&self) -> Vec<String> {
        self.outline().fault_warnings()
    }

    /// The invariants that a run of this scenario must check.
    pub fn required_invariants(&self, portal: PortalKind) -> BTreeSet<InvariantId> {
        self.outline().required_invariants(portal)
    }

    /// Whether the scenario exercises an invariant, or `None` if only the run can show that.
    pub fn exercises(&self, invariant: InvariantId, portal: PortalKind) -> Option<bool> {
        self.outline().exercises(invariant, portal)
    }

    /// The reasons, known in advance, why a run will end as NO_DATA, such as a named invariant that
    /// is not exercised.
    pub fn no_data_warnings(&self, portal: PortalKind) -> Vec<String> {
        self.outline().no_data_warnings(portal)
    }

    /// The fault periods of a run. The result has the time of each step, and the scenario has the
    /// faults' durations.
    pub fn fault_periods(&self, result: &RunResult) -> Vec<FaultPeriod> {
        self.outline().fault_periods(result)
    }

    /// Every fault rule of the scenario: those of the profile, then those of the timeline.
    pub fn fault_rules(&self) -> Vec<Injection> {
        self.outline()
            .fault_rules()
            .into_iter()
            .map(|it| it.try_into().expect(ROUND_TRIP))
            .collect()
    }

    /// Removes the parts of the scenario that a capacity search does not use, and returns a warning
    /// for each.
    ///
    /// # Errors
    /// If no expectation can be evaluated at each fleet size.
    pub fn for_capacity(self, has_outage: bool) -> Result<(Self, Vec<String>), String> {
        let (scenario, notes) = self
            .outline()
            .for_capacity(has_outage)
            .map_err(|it| it.to_string())?;
        Ok((scenario.try_into().expect(ROUND_TRIP), notes))
    }

    /// Determines which parts are skipped at a target that lacks these capabilities.
    pub fn skips<'a>(&'a self, unavailable: &'a Unavailable) -> Skips<'a> {
        Skips {
            scenario: self,
            unavailable,
        }
    }
}

impl<'a> Skips<'a> {
    /// Why a timeline action is skipped, if it is.
    pub fn step(self, action: &Action) -> Option<Skip<'a>> {
        self.scenario
            .outline()
            .skips(self.unavailable)
            .step(&action.clone().into())
    }

    /// Why an expectation is skipped, if it is. `has_documents` is false if no agent received a
    /// document.
    pub fn expectation(self, expectation: &Expectation, has_documents: bool) -> Option<Skip<'a>> {
        self.scenario
            .outline()
            .skips(self.unavailable)
            .expectation(&expectation.clone().into(), has_documents)
    }

    /// The lines to print at preflight.
    pub fn preflight(self) -> Vec<String> {
        self.scenario
            .described()
            .skips(self.unavailable)
            .preflight()
    }
}

impl Draft {
    /// The draft of `scenario`, which was parsed from `source`, with its overrides written out.
    ///
    /// # Errors
    /// If `source` is not TOML.
    pub fn new(scenario: &Scenario, source: &str) -> Result<Self, String> {
        Self::from_source(&scenario.outline(), source).map_err(|it| it.to_string())
    }

    /// Validates the draft.
    ///
    /// # Errors
    /// If it is not a valid scenario.
    pub fn parse(&self) -> Result<Scenario, ValidationErrors> {
        self.to_scenario()?.try_into()
    }
}
