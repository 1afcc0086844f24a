//! Adapts a scenario to an agent process that has no tempo, or has another version than the
//! scenario names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::timeline::Condition;
use protocol::id::AgentVersion;
use serde_json::{Value, json};

use super::client::CLIENT;
use super::ramp::RAMP;
use super::real_pace::REAL_PACE;
use super::validated::{AGENTS, DURATION, SEED, Scenario};
use crate::expect::PeakLimit;
use crate::expect::expectation::Expected;
use crate::expect::time_range::TimeRange;
use crate::fault::RuleDuration;
use crate::fault::catalog::RetryAfter;
use crate::fault::properties::TimeParameter;
use crate::fault::rule::Injection;
use crate::format::form::leaf::{DURATION_MAX, duration_text, read_duration};
use crate::format::validation::ValidationErrors;
use crate::setup::population::{Arrival, Population};
use crate::setup::share::Share;
use crate::setup::version::VersionRange;
use crate::timeline::entry::Action;

/// The keys among a result's overrides.
const TEMPO: &str = "--tempo";
const REAL_TIME: &str = "real-time";
const AGENT_VERSION: &str = "agent-version";
const CUT_OFF: &str = "dropped-versions";
const ADDED_FAULTS: &str = "added-faults";

/// A selector matches only one of the agent's version and the version that the scenario was written
/// for.
#[derive(Debug, thiserror::Error)]
#[error(
    "the agent has version {actual} instead of {written}, which changes the meaning of the scenario's selector for {selector}; \
     start a build of version {written}, or copy the scenario and change its versions"
)]
struct SelectorChanged {
    actual: AgentVersion,
    written: AgentVersion,
    /// The selector's description.
    selector: String,
}

/// Why a scenario cannot be slowed down to real time.
#[derive(Debug, thiserror::Error)]
pub(super) enum StretchError {
    #[error(
        "in real time, the scenario would take longer than {}; shorten it, or raise its `tempo`",
        duration_text(DURATION_MAX)
    )]
    TooLong,
    /// A fault's parameters are invalid after stretching.
    #[error(transparent)]
    InvalidFault(#[from] ValidationErrors),
    #[error(
        "cannot keep the number of requests, on which \"{expectation}\" depends; give all populations the same `tempo` of at most 1"
    )]
    MixedTempos { expectation: String },
}

impl Scenario {
    /// The version that agents have at the start.
    pub fn first_agent_version(&self) -> AgentVersion {
        match &self.portal.document {
            Some(document) => document.agent_version.clone(),
            None => AgentVersion::new("1.4.0").expect("the version is valid"),
        }
    }

    /// Replaces the first agent version wherever the scenario names it.
    ///
    /// # Errors
    /// If agents are to update to `version` later, or a selector would match them differently.
    pub fn use_agent_version(&mut self, version: &AgentVersion) -> Result<(), String> {
        let first = self.first_agent_version();
        let mut named: Vec<_> = self
            .portal
            .document
            .iter_mut()
            .map(|it| &mut it.agent_version)
            .collect();
        named.extend(
            self.timeline
                .iter_mut()
                .filter_map(|step| match &mut step.action {
                    Action::SetDocument { document, .. } => Some(&mut document.agent_version),
                    Action::Release(release) => Some(&mut release.agent_version),
                    _ => None,
                }),
        );
        named.extend(self.expect.iter_mut().filter_map(
            |expectation| match &mut expectation.expected {
                Expected::Updated { to, .. } => Some(to),
                _ => None,
            },
        ));
        if *version != first && named.iter().any(|it| *it == version) {
            return Err(format!(
                "the agent has version {version}, to which the scenario updates from {first}; start an older build, and pass this one as --update {version}=FILE"
            ));
        }
        for name in named.into_iter().filter(|it| **it == first) {
            name.clone_from(version);
        }
        self.adapt_selectors(&first, version)
            .map_err(|error| error.to_string())?;
        self.processes.agent_version = Some(version.clone());
        Ok(())
    }

    /// Keeps each `agent_version` selector true to its meaning when agents start with `actual`
    /// instead of `written`.
    fn adapt_selectors(
        &mut self,
        written: &AgentVersion,
        actual: &AgentVersion,
    ) -> Result<(), SelectorChanged> {
        let adapt = |range: &mut VersionRange| {
            if matches!(range, VersionRange::Exactly(_)) && range.contains(written) {
                *range = VersionRange::Exactly(actual.clone());
            }
            if range.contains(written) == range.contains(actual) {
                return Ok(());
            }
            Err(SelectorChanged {
                actual: actual.clone(),
                written: written.clone(),
                selector: range.to_string(),
            })
        };
        for step in &mut self.timeline {
            if let Action::Inject(injection) = &mut step.action
                && let Some(range) = &mut injection.rule.when.agent_version
            {
                adapt(range)?;
                if let VersionRange::Exactly(version) = range {
                    injection.written["when"]["agent_version"] = version.as_str().into();
                }
            }
        }
        for expectation in &mut self.expect {
            expectation.agent_version.iter_mut().try_for_each(adapt)?;
            if let Expected::EachAgent(rule) = &mut expectation.expected {
                let mut ranges = rule
                    .patterns_mut()
                    .filter_map(|it| it.agent_version.as_mut());
                ranges.try_for_each(adapt)?;
            }
        }
        Ok(())
    }

    /// Slows the whole scenario down until its slowest population has a tempo of 1. Network delays
    /// and latency limits stay.
    ///
    /// # Errors
    /// If the run would be too long.
    pub fn use_real_time(&mut self) -> Result<(), String> {
        let tempo = self.largest_tempo();
        self.stretch_from(tempo)
            .map_err(|error| error.to_string())?;
        self.processes.written_tempo = Some(tempo);
        Ok(())
    }

    /// Divides the scenario's times, and each population's tempo, by `tempo`.
    pub(super) fn stretch_from(&mut self, tempo: f64) -> Result<(), StretchError> {
        if self.duration.as_secs_f64() / tempo > DURATION_MAX.as_secs_f64() {
            return Err(StretchError::TooLong);
        }

        let stretch = Stretch { tempo };
        stretch.time(&mut self.duration);
        stretch.time(&mut self.warm_up);
        self.final_pause.iter_mut().for_each(|it| stretch.time(it));
        self.resolved_times
            .values_mut()
            .for_each(|it| stretch.time(it));

        for population in &mut self.populations {
            population.tempo /= tempo;
            match &mut population.arrival {
                Arrival::AllAtOnce => {}
                Arrival::Ramp { over } => stretch.time(over),
                Arrival::Stages(stages) => {
                    stages.iter_mut().for_each(|it| stretch.time(&mut it.over));
                }
            }
        }

        let mut previous = Duration::ZERO;
        for step in &mut self.timeline {
            stretch.time(&mut step.at);
            // Rounding to a whole second must not change the order.
            step.at = step.at.max(previous);
            previous = step.at;
            if let Some(Condition::AfterCommand(time)) = &mut step.once {
                stretch.time(&mut time.delay);
            }
            match &mut step.action {
                Action::Crash { lasts, .. } => stretch.time(lasts),
                Action::Inject(injection) => stretch.injection(injection)?,
                Action::SetDocument { .. }
                | Action::SetSite { .. }
                | Action::Operation(_)
                | Action::Revoke { .. }
                | Action::ResetPortal
                | Action::Command(_)
                | Action::RestartPortal { .. }
                | Action::Release(_)
                | Action::Clear(_) => {}
            }
        }

        for expectation in &mut self.expect {
            expectation.each.iter_mut().for_each(|it| stretch.time(it));
            stretch.expected(&mut expectation.expected);
            let delays = expectation.command_times.delays_mut();
            delays.for_each(|it| stretch.time(it));
        }
        Ok(())
    }

    /// Gives one cluster to each operation that `--agents` has left without any, and describes
    /// that.
    pub fn widen_empty_operations(&mut self) -> BTreeSet<String> {
        let mut messages = BTreeSet::new();
        if self.spec.agents.is_none() {
            return messages;
        }
        for step in &mut self.timeline {
            let Action::Operation(operation) = &mut step.action else {
                continue;
            };
            let eligible = self.populations.iter().filter(|it| operation.is_for(it));
            let share = operation.share;
            let clusters = eligible.map(Population::clusters).sum();
            if share.get() > 0.0
                && share.part().is_none()
                && share.of(clusters) == 0
                && let Some(one) = Share::new(1.0 / clusters as f64)
            {
                operation.share = one;
                messages.insert(format!(
                    "`{}` goes to one cluster, because {share} of {clusters} is none",
                    operation.kind
                ));
            }
        }
        messages
    }

    /// The overrides and adaptations, as stored in a result.
    pub fn stored_overrides(&self) -> BTreeMap<String, String> {
        let mut map = BTreeMap::new();
        if let Some(agents) = self.spec.agents {
            map.insert(AGENTS.to_owned(), agents.to_string());
        }
        if let Some(duration) = &self.spec.duration {
            map.insert(DURATION.to_owned(), duration.clone());
        }
        if let Some(seed) = self.spec.seed {
            map.insert(SEED.to_owned(), seed.to_string());
        }
        if let Some(ramp) = self.spec.ramp {
            map.insert(RAMP.to_owned(), ramp.to_string());
        }
        if let Some(tempo) = self.spec.tempo {
            map.insert(TEMPO.to_owned(), tempo.to_string());
        }
        if let Some(client) = self.spec.client {
            map.insert(CLIENT.to_owned(), client.to_string());
        }
        if self.spec.real_pace {
            map.insert(REAL_PACE.to_owned(), true.to_string());
        }
        if !self.added_faults.is_empty() {
            map.insert(ADDED_FAULTS.to_owned(), self.added_faults.join(" "));
        }
        let processes = &self.processes;
        if let Some(tempo) = processes.written_tempo {
            map.insert(REAL_TIME.to_owned(), format!("instead of tempo {tempo}"));
        }
        if let Some(version) = &processes.agent_version {
            map.insert(AGENT_VERSION.to_owned(), version.to_string());
        }
        let cut_off: Vec<_> = processes.cut_off.iter().map(AgentVersion::as_str).collect();
        if !cut_off.is_empty() {
            map.insert(CUT_OFF.to_owned(), cut_off.join(" "));
        }
        map
    }

    /// Repeats the adaptations among [`Self::stored_overrides`].
    pub(super) fn adapt_as_stored(
        &mut self,
        overrides: &BTreeMap<String, String>,
    ) -> Result<(), String> {
        if let Some(tempo) = overrides.get(TEMPO) {
            self.set_tempo(tempo.parse().map_err(|error| format!("{TEMPO}: {error}"))?);
        }
        if let Some(names) = overrides.get(ADDED_FAULTS) {
            self.added_faults = names.split(' ').map(str::to_owned).collect();
        }
        if let Some(version) = overrides.get(AGENT_VERSION) {
            self.use_agent_version(&AgentVersion::new(version).map_err(|it| it.to_string())?)?;
        }
        for version in overrides
            .get(CUT_OFF)
            .into_iter()
            .flat_map(|it| it.split(' '))
        {
            self.cut_off(&AgentVersion::new(version).map_err(|it| it.to_string())?)?;
        }
        if overrides.contains_key(REAL_TIME) {
            self.use_real_time()?;
        }
        Ok(())
    }
}

/// Converts from a tempo to real time.
struct Stretch {
    tempo: f64,
}

impl Stretch {
    /// Whole seconds stay whole, as time ranges require.
    fn time(&self, time: &mut Duration) {
        let unit_ms = if time.subsec_nanos() == 0 {
            1000.0
        } else {
            1.0
        };
        let units = (time.as_secs_f64() / self.tempo * 1000.0 / unit_ms).round();
        *time = Duration::from_millis((units * unit_ms) as u64).min(DURATION_MAX);
    }

    fn text(&self, mut time: Duration) -> Value {
        self.time(&mut time);
        duration_text(time).into()
    }

    /// Stretches every duration within a value of the file.
    fn texts(&self, value: &mut Value) {
        match value {
            Value::String(text) => {
                if let Ok(time) = read_duration(text) {
                    *value = self.text(time);
                }
            }
            Value::Array(items) => items.iter_mut().for_each(|it| self.texts(it)),
            Value::Object(fields) => fields.values_mut().for_each(|it| self.texts(it)),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    fn range(&self, range: &mut TimeRange) {
        range
            .from
            .iter_mut()
            .chain(&mut range.to)
            .for_each(|it| self.time(it));
    }

    fn injection(
        &self,
        Injection { rule, written }: &mut Injection,
    ) -> Result<(), ValidationErrors> {
        if let RuleDuration::For(lasts) = &mut rule.lasts {
            written["lasts"] = self.text(*lasts);
            self.time(lasts);
        }
        if !rule.when.after.is_zero() {
            written["when"]["after"] = self.text(rule.when.after);
            self.time(&mut rule.when.after);
        }
        let Some(fields) = written["fault"]
            .as_object_mut()
            .and_then(|it| it.values_mut().next())
        else {
            return Ok(());
        };
        match rule.fault.properties().time {
            TimeParameter::RetryAfter(retry_after) => {
                let seconds = |line: &String| match line.parse::<u32>() {
                    Ok(seconds) => (f64::from(seconds) / self.tempo).round().to_string(),
                    Err(_) => line.clone(),
                };
                fields["retry_after"] = match retry_after {
                    Some(RetryAfter::Lines(lines)) => lines.iter().map(seconds).collect(),
                    Some(RetryAfter::Date(form, period)) => {
                        json!({form.word(): self.text(*period)})
                    }
                    None => return Ok(()),
                };
            }
            TimeParameter::Clock(clock) => {
                fields["drift_ppm"] = json!((clock.drift_ppm as f64 * self.tempo).round() as i64);
                if let Some(period) = clock.drifts_for {
                    fields["drifts_for"] = self.text(period);
                }
            }
            TimeParameter::NodeDelay(_) => self.texts(fields),
            TimeParameter::None | TimeParameter::Latency(_) => return Ok(()),
        }
        let stretched =
            Injection::from_json(&json!({"name": rule.name, "fault": written["fault"]}));
        rule.fault = stretched?.rule.fault;
        Ok(())
    }

    fn expected(&self, expected: &mut Expected) {
        match expected {
            Expected::Latency { during, .. }
            | Expected::Count { during, .. }
            | Expected::CountPerAgent { during, .. }
            | Expected::Share { during, .. }
            | Expected::SyncDeficit { during, .. }
            | Expected::Agents { during, .. }
            | Expected::Retries { during, .. } => self.range(during),
            Expected::Throughput { limit, during, .. } => {
                *limit = limit.map(|it| it * self.tempo);
                self.range(during);
            }
            Expected::Staleness {
                at_most, during, ..
            } => {
                self.time(at_most);
                self.range(during);
            }
            Expected::Peak { at_most, during } => {
                match at_most {
                    PeakLimit::Times(_, steady) => self.range(steady),
                    PeakLimit::OfFleet(share) => {
                        *share = Share::new(share.get() * self.tempo).unwrap_or(*share);
                    }
                }
                self.range(during);
            }
            Expected::EachAgent(rule) => rule.times_mut().for_each(|it| self.time(it)),
            // Whether the series is a rate, and whether agents cause it, is unknown.
            Expected::Metric(metric) => self.range(&mut metric.during),
            Expected::Convergence { within, .. } => self.time(within),
            Expected::Recovery { after, within, .. } => {
                self.time(after);
                self.time(within);
            }
            Expected::Enrolled { .. }
            | Expected::Operations { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
            | Expected::DuplicateIdentities { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shipped::current::SHIPPED;

    /// A scenario whose times are `n` times those at a tempo of 0.2.
    fn scenario(n: u32, version: &str) -> Scenario {
        let tempo = f64::from(n) / 5.0;
        let drift = 5000 / n;
        let rate = 10 / n;
        let [t1, t2, t3, t9] = [10, 20, 30, 90].map(|it| it * n);
        let text = format!(
            r#"
            name = "s"
            duration = "{t9}s"
            warm_up = "{t1}s"
            portal.document = {{ release = "2026.11.1", agent_version = "{version}" }}
            population = [{{ name = "a", count = 9, tempo = {tempo:?}, arrival.ramp.over = "{t1}s" }}]
            timeline = [
                {{ at = "{t1}s", do.inject = {{ name = "a", fault.problem = {{ code = "too_many_requests", retry_after = ["{t1}"] }}, when.after = "{n}s", lasts = "{t1}s" }} }},
                {{ at = "{t2}s", do.inject = {{ name = "b", fault.node_clock = {{ drift_ppm = {drift} }}, lasts = "{t1}s" }} }},
                {{ at = "{t2}s", do.inject = {{ name = "c", fault.boot_delay.uniform = ["{n}s", "{t1}s"], lasts = "{t1}s" }} }},
                {{ at = "{t2}s", do.crash = {{ share = 1, lasts = "{n}s" }} }},
                {{ at = "{t3}s", do.release = {{ version = "2026.12.1", agent_version = "1.5.0" }} }},
                {{ at = "{t3}s", do.set_document = {{ release = "2026.11.1", agent_version = "{version}" }} }},
            ]
            expect = [
                {{ recovery = {{ after = "{t2}s", within = "{t1}s" }} }},
                {{ throughput = {{ endpoint = "sync", at_least = {rate}, from = "{t1}s", to = "{t3}s" }} }},
                {{ latency = {{ of = "response", percentile = 99, at_most = "1s", from = "{t2}s" }} }},
            ]"#
        );
        Scenario::parse("s", &text).unwrap()
    }

    #[test]
    fn an_adapted_scenario_equals_one_written_for_the_agent() {
        let mut adapted = scenario(1, "1.4.0");
        let mut expected = scenario(5, "0.2.0");
        adapted
            .use_agent_version(&"0.2.0".parse().unwrap())
            .unwrap();
        adapted.use_real_time().unwrap();
        assert_eq!(adapted.step_texts(), expected.step_texts());
        for (adapted, expected) in adapted.fault_rules().iter().zip(expected.fault_rules()) {
            assert_eq!(adapted.rule, expected.rule);
            assert_eq!(
                Injection::from_json(&adapted.written).unwrap().rule,
                expected.rule
            );
        }
        (expected.timeline, expected.text, expected.processes) = (
            adapted.timeline.clone(),
            adapted.text.clone(),
            adapted.processes.clone(),
        );
        assert_eq!(adapted, expected);

        let mut stored = scenario(1, "1.4.0");
        stored.adapt_as_stored(&adapted.stored_overrides()).unwrap();
        assert_eq!(stored, adapted);
    }

    #[test]
    fn an_agent_cannot_start_with_the_version_of_an_update() {
        let error = scenario(1, "1.4.0").use_agent_version(&"1.5.0".parse().unwrap());
        assert!(error.unwrap_err().contains("--update 1.5.0=FILE"));
    }

    #[test]
    fn every_shipped_scenario_can_run_in_real_time() {
        for shipped in SHIPPED {
            let mut scenario = Scenario::parse(shipped.name, shipped.text).unwrap();
            scenario.use_real_time().unwrap();
            assert!(
                scenario.populations.iter().all(|it| it.tempo == 1.0),
                "{}",
                shipped.name
            );
        }
    }
}
