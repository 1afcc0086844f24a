//! Builds a scenario: parses the file, applies the command-line overrides and checks the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::setup::recorded_header::parse_recorded_headers;
use protocol::client::HttpClient;
use results::RunInfo;

use super::cross_checks::{
    check_cleared, check_convergence, check_keys, check_measurable, deferring_overruns,
};
use super::overrides::{AGENTS, DURATION, SEED, apply_overrides};
use super::{GeneratorLimits, Scenario};
use crate::checks::invariants::InvariantSet;
use crate::checks::response_checks::parse_checks;
use crate::coverage::skip::overruns::{Overrun, Part};
use crate::coverage::skip::processes::Processes;
use crate::coverage::skip::selection::OptionalPart;
use crate::expect::expectation::Expectation;
use crate::expect::written::WrittenExpectation;
use crate::fault::rule::Injection;
use crate::format::form::leaf::{Count, Span, duration_text};
use crate::format::form::{FromToml as _, Located, Reader, Slot, syntax, values};
use crate::format::parameters::Parameters;
use crate::format::raw;
use crate::format::short_forms::LongForm;
use crate::format::validation::{Origin, PendingError, Suggestion, ValidationErrors};
use crate::scenario::client::CLIENT;
use crate::scenario::ramp::{InvalidRamp, RAMP, RampChange};
use crate::scenario::real_pace::{REAL_PACE, RealPace};
use crate::scenario::run_spec::RunSpec;
use crate::scenario::written_times::WrittenTimes;
use crate::setup::population::{
    AGENTS_MAX, AgentCounts, Population, PopulationIndex, check_arrival,
};
use crate::setup::portal::PortalSpec;
use crate::timeline::current_documents::{WrittenStep, complete_steps};
use crate::timeline::entry::TimelineEntry;
use crate::timeline::schedule::Schedule;

/// The maximum size of [`Scenario::text`]. Redaction can make it longer than the file: `a="",`
/// grows from 5 bytes to 13.
const REDACTED_BYTES_MAX: usize = 3 * syntax::BYTES_MAX;

impl Scenario {
    /// The scenario that produced a result, with its secrets redacted.
    ///
    /// # Errors
    /// If this version cannot parse the result's copy of it.
    pub fn of_run(run: &RunInfo) -> Result<Self, ValidationErrors> {
        let number = |option| run.overrides.get(option).and_then(|it| it.parse().ok());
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
        let spec = RunSpec {
            agents: number(AGENTS),
            duration: run.overrides.get(DURATION).cloned(),
            seed: number(SEED),
            ramp,
            real_pace: run.overrides.contains_key(REAL_PACE),
            client,
            ..RunSpec::default()
        };
        let mut scenario = Self::parse_redacted(&run.scenario, &run.scenario_toml, spec)?;
        let adapted = scenario.adapt_as_stored(&run.overrides);
        adapted.map_err(|error| ValidationErrors::of_file(&run.scenario, error))?;
        Ok(scenario)
    }

    /// The scenario of the same text with other options, and with its secrets redacted. `None` if
    /// the text is invalid with those, or if the scenario was built in code.
    pub fn reparsed(&self, spec: RunSpec) -> Option<Self> {
        Self::parse_redacted(&self.name, &self.text, spec).ok()
    }

    /// Parses and validates a scenario, and reports all errors at once. `file` is the name used in
    /// errors.
    pub fn parse(file: &str, text: &str) -> Result<Self, ValidationErrors> {
        Self::parse_with(file, text, RunSpec::default())
    }

    /// Like [`Self::parse`], and applies the options, which are validated too.
    pub fn parse_with(file: &str, text: &str, spec: RunSpec) -> Result<Self, ValidationErrors> {
        Self::parse_within(syntax::BYTES_MAX, file, text, spec, Reader::default())
    }

    /// Like [`Self::parse_with`], and also rejects the expectations that no step can make true. A
    /// run accepts those, because its target may do by itself what the steps do not.
    pub fn parse_strictly(file: &str, text: &str, spec: RunSpec) -> Result<Self, ValidationErrors> {
        let reader = Reader {
            rejects_impossible: true,
            ..Reader::default()
        };
        Self::parse_within(syntax::BYTES_MAX, file, text, spec, reader)
    }

    /// Like [`Self::parse_with`], for an external target. Steps and expectations that do not fit
    /// into `--duration` are accepted, because the run may skip them. Call
    /// [`Skips::check_duration`](crate::coverage::skip::selection::Skips::check_duration) before it starts.
    pub fn parse_for_target(
        file: &str,
        text: &str,
        spec: RunSpec,
    ) -> Result<Self, ValidationErrors> {
        Self::parse_within(syntax::BYTES_MAX, file, text, spec, deferring_reader())
    }

    /// Parses the [`text`](Self::text) of a scenario, as stored in a result or sent to a worker.
    pub fn parse_redacted(name: &str, text: &str, spec: RunSpec) -> Result<Self, ValidationErrors> {
        let reader = Reader {
            is_stored: true,
            ..deferring_reader()
        };
        Self::parse_within(REDACTED_BYTES_MAX, name, text, spec, reader)
    }

    fn parse_within(
        bytes_max: usize,
        file: &str,
        text: &str,
        spec: RunSpec,
        mut reader: Reader,
    ) -> Result<Self, ValidationErrors> {
        let parameters = Parameters::resolve(file, text, &spec.assignments)?;
        let long = LongForm::of_scenario(parameters.text(), bytes_max);
        let scenario = Self::read(long.text(), bytes_max, &spec, &mut reader);

        let errors = if scenario.is_some() {
            Vec::new()
        } else {
            long.written_errors(reader.errors)
        };
        long.move_back(reader.secrets.iter_mut());
        let errors = parameters.explain(errors, &reader.secrets, || {
            let defaults = RunSpec {
                assignments: Vec::new(),
                ..spec.clone()
            };
            let reader = Reader {
                defers_overruns: reader.defers_overruns,
                rejects_impossible: reader.rejects_impossible,
                is_stored: reader.is_stored,
                ..Reader::default()
            };
            Self::parse_within(bytes_max, file, text, defaults, reader).is_ok()
        });

        match scenario {
            Some(scenario) if errors.is_empty() => Ok(scenario),
            _ => {
                let mut errors = ValidationErrors::new(file, text, errors);
                let fleet_size = spec.assignments.iter().find(|it| it.sets_agents());
                if let Some(assignment) = fleet_size {
                    errors.attribute(AGENTS, assignment);
                }
                Err(errors)
            }
        }
    }

    /// Reads a text without parameters and short forms. Returns `None` only with errors in
    /// `reader`.
    fn read(text: &str, bytes_max: usize, spec: &RunSpec, reader: &mut Reader) -> Option<Self> {
        let scenario = syntax::with_tree(text, bytes_max, reader, |node, reader| {
            let mut raw = raw::Scenario::read(node, reader)?;
            super::duration::resolve(&mut raw, reader);
            let counts = counts_of(&raw);
            let pace = spec.real_pace.then(|| RealPace::of(&raw)).flatten();
            let as_written = |time| pace.map_or(time, |pace| pace.as_written(time));
            reader.ramp_change = spec
                .ramp
                .map(|ramp| RampChange::apply(as_written(ramp.length()), &mut raw));
            apply_overrides(&mut raw, spec, as_written, reader);

            let expectations = raw.expect.valid().into_iter().flat_map(|list| &list.value);
            let locations: Vec<_> = expectations.map(Located::location).collect();
            let earlier_errors = reader.errors.len();
            let mut scenario = Scenario::from_raw(raw, &counts, reader);
            if let Some(pace) = pace {
                pace.explain_times(&mut reader.errors[earlier_errors..]);
                pace.apply(scenario.as_mut()?, reader);
            }
            let mut scenario = scenario?;
            scenario.written_times = WrittenTimes {
                pace,
                ramp: reader.ramp_change,
            };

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
                scenario.text = redact_secrets(text, reader.secrets.clone());
                scenario.spec = RunSpec {
                    real_pace: scenario.spec.real_pace,
                    assignments: Vec::new(),
                    ..spec.clone()
                };
                Some(scenario.with_tempo(spec.tempo))
            }
            _ => {
                if reader.errors.is_empty() {
                    let message = "is invalid for an unknown reason; please report this as a bug";
                    reader.errors.push(PendingError::of_file(message));
                }
                None
            }
        }
    }

    /// Validates a parsed scenario. `counts` has the population sizes before `--agents` was
    /// applied.
    fn from_raw(raw: raw::Scenario, counts: &AgentCounts, reader: &mut Reader) -> Option<Self> {
        let duration = raw.fixed_duration();
        check_keys(&raw, reader);
        let schedule = Schedule::new(&raw.timeline, duration.as_ref(), reader);
        let warm_up = schedule.start_time(raw.warm_up, reader);
        if let (Some(warm_up), Some(duration)) = (warm_up.valid(), &duration)
            && warm_up.value.0 >= duration.value
        {
            // Point to `--duration` if it overrode the file.
            let location = match duration.origin {
                Origin::Option(_) => duration.location(),
                Origin::File(_) | Origin::Syntax(_) => warm_up.location(),
            };
            let message = format!(
                "leaves nothing to evaluate: the warm-up is {}, the run {}",
                duration_text(warm_up.value.0),
                duration_text(duration.value)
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
        let timeline = raw.timeline.clone().or(Vec::new()).and_then(|entries| {
            let profile = portal.as_ref().map(|portal| portal.profile);
            let initial_rules =
                profile.map_or_else(Vec::new, |profile| profile.initial_rules(true));
            let steps = parse_steps(entries, &schedule, &index, &initial_rules, reader)?;
            complete_timeline(steps, portal.as_ref(), &schedule, &index, reader)
        });
        if let (Some(duration), Some(timeline)) = (&duration, &timeline) {
            check_convergence(&raw.expect, timeline, duration, reader);
        }
        if populations.is_some() {
            check_measurable(&raw.expect, &index, reader);
        }
        let expect = parse_expectations(raw.expect, &schedule, counts, reader);
        let checks = parse_checks(raw.check, reader);
        let record_headers = parse_recorded_headers(raw.record_headers, reader);
        let listed = match (raw.invariants, raw.referees) {
            (listed, Slot::Absent) | (Slot::Absent, listed) => listed,
            (_, Slot::Valid(alias)) => {
                let message = "is another name for `invariants`; keep only one of the two";
                reader.report_at(&alias, message, None);
                Slot::Invalid
            }
            (_, Slot::Invalid) => Slot::Invalid,
        };
        let invariants = listed.map(|list| InvariantSet::Named(BTreeSet::from_iter(values(list))));
        let optional = values(raw.optional.or(Vec::new())?);

        Some(Scenario {
            name: raw.name.value()?.0,
            about: raw.about.or(String::new())?,
            seed: raw.seed.or(Count(1))?.get(),
            duration: duration.as_ref()?.value,
            warm_up: warm_up.or(Span(Duration::ZERO))?.0,
            populations: populations?,
            portal: portal?,
            timeline: timeline?,
            expect: expect?,
            checks: checks?,
            record_headers: record_headers?,
            referees: invariants.or(InvariantSet::Default)?,
            processes: Processes::default(),
            resolved_times: std::mem::take(&mut reader.resolved_times),
            final_pause: schedule.final_pause,
            optional: optional.iter().filter_map(|it| it.capability()).collect(),
            is_observe_optional: optional.contains(&OptionalPart::Observe),
            is_enrollment_optional: optional.contains(&OptionalPart::Enrollment),
            generator: raw.generator.or(GeneratorLimits::default())?,
            text: String::new(),
            parameters: BTreeMap::new(),
            written_load: BTreeMap::new(),
            search_scope: None,
            parameter_labels: None,
            spec: RunSpec::default(),
            slowed_from: None,
            overruns: std::mem::take(&mut reader.overruns),
            written_times: WrittenTimes::default(),
            added_faults: Vec::new(),
        })
    }
}

fn deferring_reader() -> Reader {
    Reader {
        defers_overruns: true,
        ..Reader::default()
    }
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

fn parse_steps(
    raw: Vec<Located<raw::Entry>>,
    schedule: &Schedule<'_>,
    populations: &PopulationIndex<'_>,
    initial_rules: &[Injection],
    reader: &mut Reader,
) -> Option<Vec<WrittenStep>> {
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
            WrittenStep::from_raw(index, at.value, schedule, populations, reader),
            &mut entries,
        ) {
            (Some(steps), Some(entries)) => entries.extend(steps),
            (None, _) => entries = None,
            (Some(_), None) => {}
        }
    }
    entries
}

/// Orders the steps, and fills in what depends on other steps. `portal` is `None` if it is invalid.
fn complete_timeline(
    mut steps: Vec<WrittenStep>,
    portal: Option<&PortalSpec>,
    schedule: &Schedule<'_>,
    populations: &PopulationIndex<'_>,
    reader: &mut Reader,
) -> Option<Vec<TimelineEntry>> {
    // The sort is stable, so steps with the same time keep their file order.
    steps.sort_by_key(|step| step.at);
    // Without a valid portal, a missing document would be a follow-up error.
    let populations = portal.map_or(&[][..], |_| populations.all());
    let first_document = portal.and_then(|portal| portal.document.as_ref());
    let entries = complete_steps(steps, first_document, populations, reader)?;

    let mut overruns = BTreeMap::new();
    for (index, entry) in &entries {
        if let Some(error) = schedule.overrun(*index) {
            overruns.entry(*index).or_insert_with(|| Overrun {
                part: Part::Step(Box::new(entry.action.clone())),
                error: error.clone(),
            });
        }
    }
    reader.overruns.extend(overruns.into_values());

    let mut entries: Vec<_> = entries.into_iter().map(|(_, entry)| entry).collect();
    crate::fault::lifetime::extend_until_cleared(&mut entries);
    Some(entries)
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
    let mut expectations = Vec::new();
    for (index, at) in raw.value.into_iter().enumerate() {
        let location = at.location();
        let expectation = deferring_overruns(index, reader, |reader| {
            Expectation::from_raw(at.value, &location, schedule, counts, reader)
        });
        expectations.push(expectation);
    }
    expectations.into_iter().collect()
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
        copy.extend(["\"", crate::scenario::secret_labels::MASKED_SECRET, "\""]);
        offset = span.end;
    }
    copy.push_str(&text[offset..]);
    copy
}
