//! The validated scenario. It is built by parsing the file, applying command-line overrides and
//! checking the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use record::internal::{Declarations, HttpClient};
use record::micros::{Micros, Window};
use record::offenders::ViolationRule;
use record::result::{Protocol, RunInfo};
use record::timeline::Capability;

use super::client::{CLIENT, ClientSettings};
use super::ramp::{InvalidRamp, RAMP, Ramp, RampChange};
use super::real_pace::{REAL_PACE, RealPace};
use super::tempo::Tempo;
use crate::expect::expectation::{Expectation, Expected};
use crate::expect::written::WrittenExpectation;
use crate::fault::rule::Injection;
use crate::form::leaf::{Count, DURATION_MAX, Positive, Span, duration_text, read_duration};
use crate::form::time::Relative;
use crate::form::{FromToml, Located, Reader, Slot, syntax};
use crate::internal::Processes;
use crate::invariants::InvariantSet;
use crate::population::{
    AGENTS_MAX, AgentCounts, Population, PopulationIndex, apportion, check_arrival, protocol_of,
};
use crate::portal::PortalSpec;
use crate::raw;
use crate::response_checks::{ResponseCheck, parse_checks};
use crate::share::Share;
use crate::short_forms::LongForm;
use crate::short_forms::schema::with_short_forms;
use crate::skip::overruns::{Overrun, Part};
use crate::timeline::entry::{Action, TimelineEntry};
use crate::timeline::schedule::Schedule;
use crate::validation::{Origin, PendingError, Suggestion, ValidationErrors, describe_invisible};

/// The maximum size of [`Scenario::text`]. Redaction can make it longer than the file: `a="",` grows from 5 bytes to 13.
const REDACTED_BYTES_MAX: usize = 3 * syntax::BYTES_MAX;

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
    pub checks: Vec<ResponseCheck>,
    /// Set from the command line, never from the file.
    pub declarations: Declarations,
    /// The invariants that a run must check.
    pub referees: InvariantSet,
    /// Set from the command line, never from the file.
    pub processes: Processes,
    /// The value of each relative time in the file.
    pub(crate) resolved_times: BTreeMap<Relative, Duration>,
    /// Capabilities that an external target may lack without preventing a PASS.
    pub optional: BTreeSet<Capability>,
    /// Limits on the generator's own performance.
    pub generator: GeneratorLimits,
    /// The source text with its short forms expanded and its secrets redacted, for storing in a result. It parses to the same
    /// scenario, apart from the secrets.
    pub text: String,
    /// The command-line overrides that were applied.
    pub overrides: Overrides,
    /// `--tempo`, for which the released [`Overrides`] has no field.
    pub(crate) tempo_override: Option<Tempo>,
    /// The smallest `tempo` in the file, if `--tempo` is larger.
    pub(crate) slowed_from: Option<f64>,
    /// Whether `--real-pace` has changed the scenario.
    pub(crate) real_pace: bool,
    /// Whether the run starts although it seems not to fit into memory. Set from the command line, never from the file.
    pub skips_memory_check: bool,
    /// `--ramp`, which has no field in [`Overrides`] either.
    pub(crate) ramp: Option<Ramp>,
    /// The parts that do not fit into `--duration`; see [`Self::parse_for_target`].
    pub(crate) overruns: Vec<Overrun>,
    /// See [`Self::client_of`].
    pub(crate) clients: ClientSettings,
}

/// Limits on the generator's own performance. Exceeding one makes the verdict OVERLOADED.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GeneratorLimits {
    /// The limit on the 99th percentile of request start delays in the measurement window.
    pub lateness_p99_at_most: Duration,
    /// The share of the whole run's scheduled requests that may be dropped.
    pub dropped_share_at_most: Share,
}

/// The named scenario gives a capacity search nothing to evaluate.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0}: no expectation applies to every fleet size; add `latency`, `share`, `retries`, `sync_deficit` or `staleness` for syncs, \
     without `from` and `to`"
)]
pub struct NoScalableExpectation(pub(crate) String);

/// Command-line options that override the scenario file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Overrides {
    /// `--agents`: the total over all populations, which keep their proportions.
    pub agents: Option<u64>,
    /// `--duration`, unparsed.
    pub duration: Option<String>,
    /// `--seed`.
    pub seed: Option<u64>,
}

/// The options that change how a scenario's text is read. The successor of [`Overrides`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Adjustments {
    #[serde(flatten)]
    pub overrides: Overrides,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ramp: Option<Ramp>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub real_pace: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<HttpClient>,
}

impl Adjustments {
    pub fn new(overrides: Overrides, ramp: Option<Ramp>) -> Self {
        Self {
            overrides,
            ramp,
            real_pace: false,
            client: None,
        }
    }

    /// Sets `--client`.
    #[must_use]
    pub fn with_client(self, client: Option<HttpClient>) -> Self {
        Self { client, ..self }
    }

    /// Sets `--real-pace`.
    #[must_use]
    pub fn with_real_pace(self, real_pace: bool) -> Self {
        Self { real_pace, ..self }
    }
}

impl From<Overrides> for Adjustments {
    fn from(overrides: Overrides) -> Self {
        Self::new(overrides, None)
    }
}

impl Default for GeneratorLimits {
    fn default() -> Self {
        GeneratorLimits {
            lateness_p99_at_most: Duration::from_millis(100),
            dropped_share_at_most: Share::new(0.001).unwrap_or(Share::NONE),
        }
    }
}

impl Overrides {
    /// The overrides by option name, as stored in a result.
    pub fn to_map(&self) -> BTreeMap<String, String> {
        let agents = self.agents.map(|agents| (AGENTS, agents.to_string()));
        let duration = self.duration.clone().map(|duration| (DURATION, duration));
        let seed = self.seed.map(|seed| (SEED, seed.to_string()));
        [agents, duration, seed]
            .into_iter()
            .flatten()
            .map(|(option, value)| (option.to_owned(), value))
            .collect()
    }
}

impl Scenario {
    /// The options with which the scenario's text was read.
    pub fn adjustments(&self) -> Adjustments {
        Adjustments::new(self.overrides.clone(), self.ramp)
            .with_real_pace(self.real_pace)
            .with_client(self.clients.option)
    }

    /// The scenario that produced a result, with its secrets redacted.
    ///
    /// # Errors
    /// If this version cannot parse the result's copy of it.
    pub fn of_run(run: &RunInfo) -> Result<Self, ValidationErrors> {
        let number = |option| run.overrides.get(option).and_then(|it| it.parse().ok());
        let overrides = Overrides {
            agents: number(AGENTS),
            duration: run.overrides.get(DURATION).cloned(),
            seed: number(SEED),
        };
        let ramp = run.overrides.get(RAMP).map(|text| text.parse()).transpose();
        let ramp = ramp.map_err(|error: InvalidRamp| {
            ValidationErrors::of_file(&run.scenario, format!("{RAMP}: {error}"))
        })?;
        let client = run
            .overrides
            .get(CLIENT)
            .map(|text| text.parse::<HttpClient>());
        let client = client.transpose().map_err(|error| {
            ValidationErrors::of_file(&run.scenario, format!("{CLIENT}: {error}"))
        })?;
        let mut scenario = Self::parse_redacted(
            &run.scenario,
            &run.scenario_toml,
            Adjustments::new(overrides, ramp)
                .with_real_pace(run.overrides.contains_key(REAL_PACE))
                .with_client(client),
        )?;
        let adapted = scenario.adapt_as_stored(&run.overrides);
        adapted.map_err(|error| ValidationErrors::of_file(&run.scenario, error))?;
        Ok(scenario)
    }
}

const AGENTS: &str = "--agents";
pub(super) const DURATION: &str = "--duration";
const SEED: &str = "--seed";

/// The JSON Schema of a scenario file, for editors.
pub fn schema() -> Value {
    let mut schema = with_short_forms(raw::Scenario::schema());
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    schema["title"] = "Scenario".into();
    schema
}

impl Scenario {
    /// Parses and validates a scenario, and reports all errors at once. `file` is the name used in
    /// errors.
    pub fn parse(file: &str, text: &str) -> Result<Self, ValidationErrors> {
        Self::parse_with(file, text, Overrides::default())
    }

    /// Like [`Self::parse`], and applies command-line overrides, which are validated too.
    pub fn parse_with(
        file: &str,
        text: &str,
        overrides: impl Into<Adjustments>,
    ) -> Result<Self, ValidationErrors> {
        Self::parse_within(syntax::BYTES_MAX, file, text, overrides, Reader::default())
    }

    /// Like [`Self::parse_with`], and also rejects the expectations that no step can make true. A run accepts those, because its
    /// target may do by itself what the steps do not.
    pub fn parse_strictly(
        file: &str,
        text: &str,
        overrides: impl Into<Adjustments>,
    ) -> Result<Self, ValidationErrors> {
        let reader = Reader {
            rejects_impossible: true,
            ..Reader::default()
        };
        Self::parse_within(syntax::BYTES_MAX, file, text, overrides, reader)
    }

    /// Like [`Self::parse_with`], for an external target. Steps and expectations that do not fit into `--duration` are accepted,
    /// because the run may skip them. Call [`Skips::check_duration`](crate::internal::Skips::check_duration) before it starts.
    pub fn parse_for_target(
        file: &str,
        text: &str,
        overrides: impl Into<Adjustments>,
    ) -> Result<Self, ValidationErrors> {
        Self::parse_within(syntax::BYTES_MAX, file, text, overrides, deferring_reader())
    }

    /// Parses the [`text`](Self::text) of a scenario, as stored in a result or sent to a worker.
    pub fn parse_redacted(
        name: &str,
        text: &str,
        overrides: impl Into<Adjustments>,
    ) -> Result<Self, ValidationErrors> {
        Self::parse_within(
            REDACTED_BYTES_MAX,
            name,
            text,
            overrides,
            Reader {
                is_stored: true,
                ..deferring_reader()
            },
        )
    }

    fn parse_within(
        bytes_max: usize,
        file: &str,
        text: &str,
        adjustments: impl Into<Adjustments>,
        mut reader: Reader,
    ) -> Result<Self, ValidationErrors> {
        let Adjustments {
            overrides,
            ramp,
            real_pace,
            client,
        } = adjustments.into();
        let long = LongForm::of_scenario(text, bytes_max);
        let scenario = syntax::with_tree(long.text(), bytes_max, &mut reader, |node, reader| {
            let mut raw = raw::Scenario::read(node, reader)?;
            let counts = counts_of(&raw);
            let pace = real_pace.then(|| RealPace::of(&raw)).flatten();
            let as_written = |time| pace.map_or(time, |pace| pace.as_written(time));
            reader.ramp_change =
                ramp.map(|ramp| RampChange::apply(as_written(ramp.length()), &mut raw));
            apply_overrides(&mut raw, &overrides, as_written, reader);
            let expectations = raw.expect.valid().into_iter().flat_map(|list| &list.value);
            let locations: Vec<_> = expectations.map(Located::location).collect();
            let earlier_errors = reader.errors.len();
            let mut scenario = Scenario::from_raw(raw, &counts, reader);
            if let Some(pace) = pace {
                pace.explain_times(&mut reader.errors[earlier_errors..]);
                pace.apply(scenario.as_mut()?, reader);
            }
            let scenario = scenario?;
            for (expectation, location) in scenario.expect.iter().zip(&locations) {
                if let Some(error) = scenario.reaction_error(expectation) {
                    reader.report_at(location, error, None);
                } else if reader.rejects_impossible
                    && let Some(reason) = scenario.impossibility(expectation)
                {
                    reader.report_at(location, format!("cannot pass: {reason}"), None);
                }
            }
            Some(scenario)
        });
        match scenario {
            Some(mut scenario) if reader.errors.is_empty() => {
                scenario.text = redact_secrets(long.text(), reader.secrets);
                scenario.overrides = overrides;
                scenario.ramp = ramp;
                scenario.clients.option = client;
                Ok(scenario)
            }
            _ => {
                if reader.errors.is_empty() {
                    reader.errors.push(PendingError {
                        origin: Origin::File(0..0),
                        key: String::new(),
                        message: "is invalid for an unknown reason; please report this as a bug"
                            .to_owned(),
                        suggestion: None,
                    });
                }
                Err(long.errors(file, reader.errors))
            }
        }
    }

    /// A human-readable description of each step of the timeline.
    pub fn step_texts(&self) -> Vec<String> {
        self.timeline
            .iter()
            .map(|step| step.text_in(&self.populations))
            .collect()
    }

    /// The total number of agents.
    pub fn agents(&self) -> u64 {
        self.populations
            .iter()
            .map(|population| population.count)
            .sum()
    }

    /// The name under which `population` has separate metrics, if an expectation names it.
    pub fn metrics_scope<'a>(&self, population: &'a Population) -> Option<&'a str> {
        let name = Some(population.name.as_str());
        name.filter(|_| {
            self.expect
                .iter()
                .any(|it| it.population.as_deref() == name)
        })
    }

    /// Every fault rule of the scenario: those of the profile, then those of the timeline.
    pub fn fault_rules(&self) -> Vec<Injection> {
        let mut rules = self.portal.profile.initial_rules(self.portal.chance);
        for step in &self.timeline {
            if let Action::Inject(injection) = &step.action {
                rules.push(Injection::clone(injection));
            }
        }
        rules
    }

    /// Whether an expectation needs agents that accept the portal's manifests.
    pub fn needs_manifests(&self) -> bool {
        self.expect.iter().any(Expectation::needs_manifests)
    }

    /// The measurement window.
    pub fn window(&self) -> Window {
        Window {
            from: Micros::from(self.warm_up),
            until: Micros::from(self.duration),
        }
    }

    /// The time from which `convergence` counts in a [scope](Self::metrics_scope). The warm-up is left out, unless it contains all
    /// documents: then they are what the expectation is about.
    pub fn convergence_from(&self, scope: Option<&str>) -> Micros {
        let is_later_document = |step: &TimelineEntry| match step.action {
            Action::SetDocument { population, .. } | Action::SetSite { population, .. } => {
                (step.at >= self.warm_up || step.once.is_some())
                    && population
                        .zip(scope)
                        .is_none_or(|(index, name)| self.populations[index].name == name)
            }
            _ => false,
        };
        if self.timeline.iter().any(is_later_document) {
            self.warm_up.into()
        } else {
            Micros::ZERO
        }
    }

    /// The time ranges for which expectations need separate samples.
    pub fn excerpts(&self) -> BTreeSet<Window> {
        self.expect
            .iter()
            .filter(|expectation| !expectation.needs_cohort())
            .filter_map(|expectation| expectation.expected.excerpt(self.window()))
            .collect()
    }

    /// The points in time from which recovery is measured.
    pub fn recoveries(&self) -> BTreeSet<Micros> {
        self.expect
            .iter()
            .flat_map(Expectation::repetitions)
            .filter_map(|expectation| match expectation.expected {
                Expected::Recovery { after, .. } => Some(Micros::from(after)),
                _ => None,
            })
            .collect()
    }

    /// The per-agent behaviours that violate an expectation. They are tracked so that a failure can
    /// name the agents.
    pub fn violation_criteria(&self) -> Vec<ViolationRule> {
        let without_cohort = self
            .expect
            .iter()
            .filter(|expectation| !expectation.needs_cohort());
        let expected = without_cohort.map(|expectation| &expectation.expected);
        let mut criteria: Vec<ViolationRule> = Vec::new();
        for criterion in expected.filter_map(|expected| expected.violation_criterion(self.window()))
        {
            if !criteria.contains(&criterion) {
                criteria.push(criterion);
            }
        }
        criteria
    }

    /// Validates a parsed scenario. `counts` has the population sizes before `--agents` was
    /// applied.
    fn from_raw(raw: raw::Scenario, counts: &AgentCounts, reader: &mut Reader) -> Option<Self> {
        let duration = raw.duration.valid().map(|at| Located {
            value: at.value.0,
            path: at.path.clone(),
            origin: at.origin.clone(),
        });
        check_keys(&raw, reader);
        let clients = ClientSettings::of(&raw);
        let schedule = Schedule::new(&raw.timeline, duration.as_ref(), reader);
        let warm_up = schedule.start_time(raw.warm_up, reader);
        if let (Some(warm_up), Some(duration)) = (warm_up.valid(), raw.duration.valid())
            && warm_up.value.0 >= duration.value.0
        {
            // Point to `--duration` if it overrode the file.
            let location = match duration.origin {
                Origin::Option(_) => duration.location(),
                Origin::File(_) | Origin::Syntax(_) => warm_up.location(),
            };
            let message = format!(
                "leaves nothing to evaluate: the warm-up is {}, the run {}",
                duration_text(warm_up.value.0),
                duration_text(duration.value.0)
            );
            reader.report_at(&location, message, None);
        }

        let populations = parse_populations(raw.population, duration.as_ref(), reader);
        let index = PopulationIndex::new(populations.as_deref().unwrap_or_default());
        let portal = match raw.portal.optional() {
            Some(None) => Some(PortalSpec::default()),
            Some(Some(portal)) => PortalSpec::from_raw(portal),
            None => None,
        };
        let timeline = match raw.timeline.clone().optional() {
            Some(entries) => {
                let entries = entries.unwrap_or_default();
                let profile = portal.as_ref().map(|portal| portal.profile);
                let initial_rules =
                    profile.map_or_else(Vec::new, |profile| profile.initial_rules(true));
                parse_timeline(entries, &schedule, &index, &initial_rules, reader)
            }
            None => None,
        };
        if let (Some(duration), Some(timeline)) = (&duration, &timeline) {
            check_convergence(&raw.expect, timeline, duration, reader);
        }
        if populations.is_some() {
            check_measurable(&raw.expect, &index, reader);
        }
        let expect = parse_expectations(raw.expect, &schedule, counts, reader);
        let checks = parse_checks(raw.check, reader);
        let listed = match (raw.invariants, raw.referees) {
            (listed, Slot::Absent) | (Slot::Absent, listed) => listed,
            (_, Slot::Valid(alias)) => {
                let message = "is another name for `invariants`; keep only one of the two";
                reader.report_at(&alias, message, None);
                Slot::Invalid
            }
            (_, Slot::Invalid) => Slot::Invalid,
        };
        let invariants = match listed.optional() {
            Some(None) => Some(InvariantSet::Default),
            Some(Some(numbers)) => Some(InvariantSet::Named(
                numbers.into_iter().map(|at| at.value).collect(),
            )),
            None => None,
        };
        let generator = match raw.generator.optional() {
            Some(None) => Some(GeneratorLimits::default()),
            Some(Some(limits)) => parse_generator(limits),
            None => None,
        };

        Some(Scenario {
            name: raw.name.value()?.0,
            about: raw.about.or(String::new())?,
            seed: raw.seed.or(Count(1))?.get(),
            duration: duration?.value,
            warm_up: warm_up.or(Span(Duration::ZERO))?.0,
            populations: populations?,
            portal: portal?,
            timeline: timeline?,
            expect: expect?,
            checks: checks?,
            declarations: Declarations::default(),
            referees: invariants?,
            processes: Processes::default(),
            resolved_times: std::mem::take(&mut reader.resolved_times),
            optional: raw
                .optional
                .or(Vec::new())?
                .into_iter()
                .map(|at| at.value)
                .collect(),
            generator: generator?,
            text: String::new(),
            overrides: Overrides::default(),
            tempo_override: None,
            slowed_from: None,
            real_pace: false,
            skips_memory_check: false,
            ramp: None,
            overruns: std::mem::take(&mut reader.overruns),
            clients,
        })
    }
}

fn deferring_reader() -> Reader {
    Reader {
        defers_overruns: true,
        ..Reader::default()
    }
}

/// Runs `check` on expectation `index`, and defers the errors that are due to `--duration`, if the reader does that.
fn deferring_overruns<T>(
    index: usize,
    reader: &mut Reader,
    check: impl FnOnce(&mut Reader) -> T,
) -> T {
    let known = reader.errors.len();
    let checked = check(reader);
    if reader.defers_overruns {
        let is_overrun = |error: &mut PendingError| error.origin == Origin::Option(DURATION);
        let errors = reader.errors.extract_if(known.., is_overrun);
        reader.overruns.extend(errors.map(|error| Overrun {
            part: Part::Expectation(index),
            error,
        }));
    }
    checked
}

/// The name and size of each population in the file, before `--agents` scales it.
fn counts_of(raw: &raw::Scenario) -> AgentCounts {
    let populations = raw.population.valid().map_or(&[][..], |at| &at.value);
    let by_population: BTreeMap<String, u64> = populations
        .iter()
        .filter_map(|at| {
            let count = at.value.count.valid().map_or(0, |count| count.value.get());
            Some((at.value.name.valid()?.value.0.clone(), count))
        })
        .collect();
    AgentCounts {
        total: by_population.values().sum(),
        by_population,
    }
}

/// Applies the overrides, and reports their errors under the option's name. `as_written` converts a time of the run to one of the file.
fn apply_overrides(
    raw: &mut raw::Scenario,
    overrides: &Overrides,
    as_written: impl Fn(Duration) -> Duration,
    reader: &mut Reader,
) {
    if let Some(seed) = overrides.seed {
        match i64::try_from(seed) {
            Ok(seed) => raw.seed = from_option(SEED, Count(seed)),
            Err(_) => report_option(reader, SEED, format!("{seed} is more than {}", i64::MAX)),
        }
    }
    if let Some(text) = &overrides.duration {
        match read_duration(text) {
            Ok(Duration::ZERO) => {
                report_option(reader, DURATION, "must be longer than zero".to_owned());
            }
            Ok(duration) if duration > DURATION_MAX => {
                report_option(reader, DURATION, "is longer than 31 days".to_owned());
            }
            Ok(duration) => raw.duration = from_option(DURATION, Positive(as_written(duration))),
            Err(reason) => {
                let reason = match describe_invisible(text) {
                    Some(character) => format!("it contains the invisible character {character}"),
                    None => reason.to_owned(),
                };
                let text = crate::validation::sanitize(text);
                reader.errors.push(PendingError {
                    origin: Origin::Option(DURATION),
                    key: String::new(),
                    message: format!("`{text}` is not a duration: {reason}"),
                    suggestion: Some(Suggestion::Write(
                        "it with a unit, such as 90s or 1h30m".to_owned(),
                    )),
                });
            }
        }
    }
    if let Some(agents) = overrides.agents {
        apply_agents(raw, agents, reader);
    }
}

fn apply_agents(raw: &mut raw::Scenario, agents: u64, reader: &mut Reader) {
    if agents == 0 || agents > AGENTS_MAX {
        let message = format!("{agents} is not from 1 to {AGENTS_MAX}");
        return report_option(reader, AGENTS, message);
    }
    let Slot::Valid(populations) = &mut raw.population else {
        return;
    };
    let counts: Option<Vec<u64>> = populations
        .value
        .iter()
        .map(|population| Some(population.value.count.valid()?.value.get()))
        .collect();
    // An invalid count leaves no proportions to scale.
    let Some(counts) = counts else {
        return;
    };
    if agents < counts.len() as u64 {
        let message = format!(
            "{agents} agents are too few for {} populations",
            counts.len()
        );
        return report_option(reader, AGENTS, message);
    }
    let total: u64 = counts.iter().sum();
    let shares: Vec<Share> = counts
        .iter()
        .map(|count| Share::new(*count as f64 / total as f64).unwrap_or(Share::ALL))
        .collect();
    // Each population keeps at least one agent, so that scaling does not change the scenario's
    // structure.
    let extra = apportion(&shares, agents - counts.len() as u64);
    for (population, extra) in populations.value.iter_mut().zip(extra) {
        let count = i64::try_from(extra + 1).unwrap_or(i64::MAX);
        population.value.count = from_option(AGENTS, Count(count));
    }
}

fn from_option<T>(option: &'static str, value: T) -> Slot<T> {
    Slot::Valid(Located {
        value,
        path: String::new(),
        origin: Origin::Option(option),
    })
}

pub(super) fn report_option(reader: &mut Reader, option: &'static str, message: String) {
    reader.errors.push(PendingError {
        origin: Origin::Option(option),
        key: String::new(),
        message,
        suggestion: None,
    });
}

fn parse_populations(
    raw: Slot<Vec<Located<raw::Population>>>,
    duration: Option<&Located<Duration>>,
    reader: &mut Reader,
) -> Option<Vec<Population>> {
    let Slot::Valid(raw) = raw else {
        return None;
    };
    if raw.value.is_empty() {
        reader.report_at(&raw.location(), "is empty: a scenario needs agents", None);
        return None;
    }
    let mut names = BTreeSet::new();
    let mut total = 0;
    let mut populations = Some(Vec::new());
    for at in raw.value {
        let location = at.location();
        let arrival = at
            .value
            .arrival
            .valid()
            .map_or_else(|| location.clone(), Located::location);
        if let Some(name) = at.value.name.valid()
            && !names.insert(name.value.clone())
        {
            let message = format!("there are two populations `{}`", name.value.0);
            reader.report_at(name, message, None);
        }
        match (
            Population::from_raw(at.value, &location, reader),
            &mut populations,
        ) {
            (Some(population), Some(populations)) => {
                if let Some(duration) = duration {
                    check_arrival(&population, duration, &arrival, reader);
                }
                let before = total;
                total += population.count;
                if total > AGENTS_MAX && before <= AGENTS_MAX {
                    let message =
                        format!("brings the total to {total} agents, more than {AGENTS_MAX}");
                    reader.report_at(&location, message, None);
                }
                populations.push(population);
            }
            (None, _) => populations = None,
            (Some(_), None) => {}
        }
    }
    populations
}

fn parse_timeline(
    raw: Vec<Located<raw::Entry>>,
    schedule: &Schedule<'_>,
    populations: &PopulationIndex<'_>,
    initial_rules: &[Injection],
    reader: &mut Reader,
) -> Option<Vec<TimelineEntry>> {
    check_cleared(&raw, initial_rules, reader);
    let mut entries = Some(Vec::new());
    let mut faults = BTreeSet::new();
    for (index, at) in raw.into_iter().enumerate() {
        TimelineEntry::check(&at.value, populations, reader);
        if let Some(action) = at.value.action.valid()
            && let raw::Action::Inject(inject) = &action.value
            && !faults.insert(inject.injection.rule.name.clone())
        {
            let message = format!("there are two faults `{}`", inject.injection.rule.name);
            let fix = "a unique name; injections are counted by name";
            reader.report_at(action, message, Some(Suggestion::Write(fix.to_owned())));
        }
        match (
            TimelineEntry::from_raw(at.value, schedule.times(index), populations, reader),
            &mut entries,
        ) {
            (Some(steps), Some(entries)) => {
                let overrun = steps.first().zip(schedule.overrun(index));
                reader.overruns.extend(overrun.map(|(step, error)| Overrun {
                    part: Part::Step(Box::new(step.action.clone())),
                    error: error.clone(),
                }));
                entries.extend(steps);
            }
            (None, _) => entries = None,
            (Some(_), None) => {}
        }
    }
    let mut entries = entries?;
    // The sort is stable, so steps with the same time keep their file order.
    entries.sort_by_key(|entry| entry.at);
    crate::fault::lifetime::extend_until_cleared(&mut entries);
    Some(entries)
}

/// Reports `wrong_keys` if the Manager does not require keys.
fn check_keys(raw: &raw::Scenario, reader: &mut Reader) {
    let requires_keys = |portal: &Located<raw::Portal>| {
        portal
            .value
            .check_in_keys
            .valid()
            .is_some_and(|flag| flag.value)
    };
    if raw.portal.valid().is_some_and(requires_keys) {
        return;
    }
    for population in raw.population.valid().map_or(&[][..], |at| &at.value) {
        let protocol = population.value.protocol.valid();
        let is_host = protocol.is_some_and(|it| it.value == Protocol::CheckIn);
        if is_host && let Some(wrong_keys) = population.value.wrong_keys.valid() {
            let message = "has no effect unless the Manager requires keys";
            let fix = "`portal.check_in_keys = true` as well";
            reader.report_at(wrong_keys, message, Some(Suggestion::Write(fix.to_owned())));
        }
    }
}

/// Reports `clear` steps for faults that are never injected.
fn check_cleared(raw: &[Located<raw::Entry>], initial_rules: &[Injection], reader: &mut Reader) {
    let actions = || raw.iter().filter_map(|at| at.value.action.valid());
    let injected = actions().filter_map(|action| match &action.value {
        raw::Action::Inject(inject) => Some(&inject.injection),
        _ => None,
    });
    let known: BTreeSet<&str> = initial_rules
        .iter()
        .chain(injected)
        .map(|injection| injection.rule.name.as_str())
        .collect();
    for action in actions() {
        if let raw::Action::Clear(name) = &action.value
            && !known.contains(name.0.as_str())
        {
            reader.report_unknown(action, "fault", &name.0, known.iter().copied());
        }
    }
}

/// Reports a convergence deadline that falls after the end of the run, which could not be
/// evaluated.
fn check_convergence(
    raw: &Slot<Vec<Located<WrittenExpectation>>>,
    timeline: &[TimelineEntry],
    duration: &Located<Duration>,
    reader: &mut Reader,
) {
    let sets_document = |entry: &&TimelineEntry| {
        matches!(
            entry.action,
            Action::SetDocument { .. } | Action::SetSite { .. }
        )
    };
    let Some(last) = timeline.iter().rfind(sets_document) else {
        return;
    };
    let remaining = duration.value.saturating_sub(last.at);
    let expectations = raw.valid().map_or(&[][..], |at| &at.value);
    for (index, at) in expectations.iter().enumerate() {
        if let raw::Expect::Convergence(convergence) = &at.value.kind
            && let Some(within) = convergence.within.valid()
            && within.value.0 > remaining
        {
            let message = format!(
                "the last document is set {} before the end of the run",
                duration_text(remaining)
            );
            let suggestion = format!("\"{}\", or run longer", duration_text(remaining));
            let location = within.location_with(duration);
            deferring_overruns(index, reader, |reader| {
                reader.report_at(&location, message, Some(Suggestion::Write(suggestion)));
            });
        }
    }
}

/// Reports expectations about a protocol that no agent uses, or about more agents than exist.
fn check_measurable(
    raw: &Slot<Vec<Located<WrittenExpectation>>>,
    populations: &PopulationIndex<'_>,
    reader: &mut Reader,
) {
    use raw::Expect as Raw;
    let agents = populations.agents;
    for at in raw.valid().map_or(&[][..], |at| &at.value) {
        let endpoint = match &at.value.kind {
            Raw::Latency(spec) => spec.endpoint.valid(),
            Raw::Count(spec) => spec.endpoint.valid(),
            Raw::Share(spec) => spec.endpoint.valid(),
            Raw::Throughput(spec) => spec.endpoint.valid(),
            Raw::Retries(spec) => spec.endpoint.valid(),
            Raw::EachAgent(spec) => {
                spec.check_protocols(populations, reader);
                None
            }
            Raw::Operations(_) | Raw::Results(_) | Raw::Updated(_) => {
                populations.check_protocol_used(Protocol::Pbx, at, reader);
                None
            }
            Raw::Enrolled(spec) => {
                for limit in [&spec.at_least, &spec.exactly] {
                    if let Some(limit) = limit.valid()
                        && limit.value.of(agents) > agents
                    {
                        let message = format!("there are {agents} agents");
                        let all = Suggestion::Write("\"all\"".to_owned());
                        reader.report_at(limit, message, Some(all));
                    }
                }
                None
            }
            _ => None,
        };
        if let Some(endpoint) = endpoint {
            populations.check_protocol_used(protocol_of(endpoint.value), endpoint, reader);
        }
    }
}

fn parse_expectations(
    raw: Slot<Vec<Located<WrittenExpectation>>>,
    schedule: &Schedule<'_>,
    counts: &AgentCounts,
    reader: &mut Reader,
) -> Option<Vec<Expectation>> {
    let Slot::Valid(raw) = raw else {
        return None;
    };
    if raw.value.is_empty() {
        let message = "is empty: at least one expectation is required";
        reader.report_at(&raw.location(), message, None);
        return None;
    }
    let mut expectations = Some(Vec::new());
    for (index, at) in raw.value.into_iter().enumerate() {
        let location = at.location();
        let expectation = deferring_overruns(index, reader, |reader| {
            Expectation::from_raw(at.value, &location, schedule, counts, reader)
        });
        match (expectation, &mut expectations) {
            (Some(expectation), Some(expectations)) => expectations.push(expectation),
            (None, _) => expectations = None,
            (Some(_), None) => {}
        }
    }
    expectations
}

fn parse_generator(raw: raw::Generator) -> Option<GeneratorLimits> {
    let defaults = GeneratorLimits::default();
    Some(GeneratorLimits {
        lateness_p99_at_most: raw
            .lateness_p99_at_most
            .or(Positive(defaults.lateness_p99_at_most))?
            .0,
        dropped_share_at_most: raw
            .dropped_share_at_most
            .or(defaults.dropped_share_at_most)?,
    })
}

/// Replaces every secret with a placeholder string, so that the text still parses.
fn redact_secrets(text: &str, mut secrets: Vec<std::ops::Range<usize>>) -> String {
    secrets.sort_by_key(|span| span.start);
    let mut copy = String::with_capacity(text.len());
    let mut offset = 0;
    for span in secrets {
        if span.start < offset {
            continue;
        }
        copy.push_str(&text[offset..span.start]);
        copy.push_str("\"redacted\"");
        offset = span.end;
    }
    copy.push_str(&text[offset..]);
    copy
}
