//! Faults that the user adds by hand.
//!
//! Each becomes a step in the scenario's text, which is then parsed again. Validation, workers,
//! reports and `compare` therefore treat it like a step of the file. The user's times are times of
//! the run.

use std::time::Duration;

use serde_json::{Value, json};

use super::validated::Scenario;
use crate::fault::RuleDuration;
use crate::fault::arguments::{FaultOption, InvalidArguments};
use crate::format::draft::{Draft, duration_value};
use crate::format::form::leaf::{duration_text, read_duration};
use crate::format::validation::{ValidationError, ValidationErrors, sanitize};
use crate::timeline::entry::{Action, TimelineEntry};

const FAULT: &str = "--fault";
/// How long a fleet runs undisturbed before a fault without `at`.
const DEFAULT_WAIT: Duration = Duration::from_secs(10);
/// One sync interval at the real pace.
const DEFAULT_LASTS: Duration = Duration::from_secs(30);

/// Why a step cannot be added to a scenario.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidChange {
    #[error(transparent)]
    Arguments(#[from] InvalidArguments),
    #[error("{}", without_locations(.0))]
    Scenario(#[from] ValidationErrors),
    #[error("cannot edit the scenario: {0}")]
    Text(#[from] toml::de::Error),
    #[error("the step would not start before the end of the run, {}", duration_text(*.0))]
    AfterEnd(Duration),
    #[error("no step can start within a --ramp that the scenario itself does not have")]
    WithinRamp,
    #[error("that time has passed; remove `at` to start now")]
    InThePast,
    #[error("no fault that was added by hand is active")]
    NothingToEnd,
    #[error("the run is ending")]
    RunEnded,
}

/// The locations are in generated text, which the user never sees.
fn without_locations(errors: &ValidationErrors) -> String {
    let messages = errors.iter().map(|error| ValidationError {
        key: match error.key.rsplit('.').next() {
            None | Some("do" | "inject") => String::new(),
            Some(key) => key.to_owned(),
        },
        ..error.clone()
    });
    let messages: Vec<_> = messages.map(|it| it.to_string()).collect();
    messages.join("; ")
}

impl Scenario {
    /// Adds a step for each value of `--fault`.
    ///
    /// # Errors
    /// If a value is not a fault, or does not suit the scenario.
    pub fn with_faults(mut self, values: &[String]) -> Result<Self, ValidationErrors> {
        for value in values {
            self.add_fault(value, self.default_start())
                .map_err(|error| {
                    let message = format!("`{}`: {error}", sanitize(value));
                    ValidationErrors::of_option(&self.name, FAULT, message)
                })?;
        }
        Ok(self)
    }

    /// Shortly after the fleet has started and the warm-up has ended, so that the run measures the
    /// time before the fault too.
    fn default_start(&self) -> Duration {
        let arrivals = self.populations.iter().map(|it| it.arrival.length());
        let ready = arrivals
            .filter(|it| *it < self.duration)
            .fold(self.warm_up, Duration::max);
        ready + DEFAULT_WAIT.min(round_down((self.duration - ready) / 4))
    }

    pub(super) fn add_fault(
        &mut self,
        value: &str,
        default_start: Duration,
    ) -> Result<(), InvalidChange> {
        let option = FaultOption::split(value)?;
        let start = option.at.map_or(Ok(default_start), read_duration);
        // Half of the remaining time is left for the recovery.
        let remaining = self.duration.saturating_sub(start.unwrap_or_default());
        let default_lasts =
            round_down(remaining / 2).clamp(Duration::from_millis(1), DEFAULT_LASTS);

        let mut injection =
            option.to_injection(&self.unused_name(), &duration_text(default_lasts))?;
        if let RuleDuration::For(lasts) = injection.rule.lasts {
            injection.written["lasts"] = duration_value(self.written_times.length(lasts));
        }
        let at = match start {
            Ok(start) => self.written_start(start)?,
            // The parser resolves a relative time, and explains any other text.
            Err(_) => option.at.into(),
        };
        self.add_step(json!({ "at": at, "do": { "inject": injection.written } }))?;
        self.added_faults.push(injection.rule.name);
        Ok(())
    }

    fn unused_name(&self) -> String {
        let mut names = (1..).map(|number| format!("manual-{number}"));
        let is_unused = |name: &String| {
            let mut steps = self.timeline.iter();
            steps.all(|it| it.name.as_ref() != Some(name) && fault_name(&it.action) != Some(name))
        };
        names.find(is_unused).unwrap_or_default()
    }

    /// The `at` of a step that starts at this time of the run.
    pub(super) fn written_start(&self, start: Duration) -> Result<Value, InvalidChange> {
        if start >= self.duration {
            return Err(InvalidChange::AfterEnd(self.duration));
        }
        let written = self.written_times.time(start);
        Ok(duration_value(written.ok_or(InvalidChange::WithinRamp)?))
    }

    /// Appends a step that injects or clears a fault.
    pub(super) fn add_step(&mut self, step: Value) -> Result<(), InvalidChange> {
        let mut draft = Draft::of_text(&self.text)?;
        draft.push("timeline", step);
        let mut parsed = Self::parse_redacted(&self.name, &draft.to_string(), self.spec.clone())?;
        if parsed.overruns.len() > self.overruns.len() {
            return Err(InvalidChange::AfterEnd(self.duration));
        }

        // The text lacks the secrets of documents and operations.
        let is_other = |step: &TimelineEntry| fault_name(&step.action).is_none();
        let originals = self.timeline.iter().filter(|it| is_other(it));
        let copies = parsed.timeline.iter_mut().filter(|it| is_other(it));
        for (copy, original) in copies.zip(originals) {
            copy.action.clone_from(&original.action);
        }
        self.timeline = parsed.timeline;
        self.resolved_times = parsed.resolved_times;
        self.text = parsed.text;
        Ok(())
    }

    /// The time and the description of each step that was added by hand.
    pub fn added_step_texts(&self) -> Vec<String> {
        let steps = self.timeline.iter().zip(self.step_texts());
        steps
            .filter(|(step, _)| self.is_added(&step.action))
            .map(|(step, text)| format!("at {}, {text}", duration_text(step.at)))
            .collect()
    }

    /// Whether the action injects or clears a fault that was added by hand.
    pub(crate) fn is_added(&self, action: &Action) -> bool {
        fault_name(action).is_some_and(|name| self.added_faults.contains(name))
    }
}

/// The fault that an action injects or clears.
pub(super) fn fault_name(action: &Action) -> Option<&String> {
    match action {
        Action::Inject(injection) => Some(&injection.rule.name),
        Action::Clear(name) => name.as_ref(),
        _ => None,
    }
}

/// Rounds down to whole seconds, unless none would be left.
fn round_down(time: Duration) -> Duration {
    match time.as_secs() {
        0 => Duration::from_millis(time.subsec_millis().into()),
        seconds => Duration::from_secs(seconds),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::run_spec::RunSpec;

    fn steady(ramp: Option<&str>, real_pace: bool) -> Scenario {
        let ramp = ramp.map(|it| it.parse().unwrap());
        let spec = RunSpec {
            ramp,
            real_pace,
            ..RunSpec::default()
        };
        Scenario::parse_with(
            "s",
            crate::shipped::current::find("steady").unwrap().text,
            spec,
        )
        .unwrap()
    }

    fn add(scenario: Scenario, values: &[&str]) -> Result<Scenario, ValidationErrors> {
        let values: Vec<_> = values.iter().copied().map(str::to_owned).collect();
        scenario.with_faults(&values)
    }

    /// The name, the start and the duration of each fault, in seconds.
    fn faults(scenario: &Scenario) -> Vec<(&str, f64, f64)> {
        let mut faults = Vec::new();
        for step in &scenario.timeline {
            if let Action::Inject(injection) = &step.action
                && let RuleDuration::For(lasts) = injection.rule.lasts
            {
                let name = injection.rule.name.as_str();
                faults.push((name, step.at.as_secs_f64(), lasts.as_secs_f64()));
            }
        }
        faults
    }

    #[test]
    fn times_and_names_have_defaults() {
        let values = [
            "503",
            "429,at=100s,name=manual-2",
            "refuse,at=manual-1.end+5s,lasts=1s",
        ];
        assert_eq!(
            faults(&add(steady(None, false), &values).unwrap()),
            [
                ("manual-1", 35.0, 30.0),
                ("manual-3", 70.0, 1.0),
                ("manual-2", 100.0, 10.0)
            ]
        );
    }

    #[test]
    fn times_are_those_of_the_run() {
        for ramp in [None, Some("7s"), Some("3m")] {
            for real_pace in [false, true] {
                let values = ["503,at=5s,lasts=2s", "429,at=41s,lasts=7s"];
                let scenario = add(steady(ramp, real_pace), &values).unwrap();
                let stored = Scenario::parse_redacted("s", &scenario.text, scenario.spec.clone());
                for scenario in [&scenario, &stored.unwrap()] {
                    let rounded = faults(scenario)
                        .into_iter()
                        .map(|(_, at, lasts)| [at, lasts].map(|it| (it * 100.0).round() / 100.0));
                    let rounded: Vec<_> = rounded.collect();
                    assert_eq!(rounded, [[5.0, 2.0], [41.0, 7.0]], "{ramp:?} {real_pace}");
                }
            }
        }
    }

    #[test]
    fn other_steps_keep_their_secrets_and_the_text_has_none() {
        let text = "name = 's'\nduration = '1m'\npopulation = [{ name = 'a', count = 1 }]\n\
                    expect = [{ enrolled.exactly = 'all' }]\n[[timeline]]\nat = '50s'\n\
                    do.set_document = { release = '2026.11.1', agent_version = '1.4.0', secrets = { hcloud_token = 'hunter2', s3 = { \
                    endpoint = 'https://s3.example', region = 'r', bucket = 'b', folder = 'f', access_key = 'a', secret_key = 's' } } }";
        let original = Scenario::parse("s", text).unwrap();
        let changed = add(original.clone(), &["503"]).unwrap();
        assert_eq!(changed.timeline[1..], original.timeline);
        assert!(!changed.text.contains("hunter2"), "{}", changed.text);
    }

    #[test]
    fn every_shipped_scenario_takes_a_fault_and_keeps_its_invariants() {
        for shipped in crate::shipped::current::shipped() {
            let original = Scenario::parse(shipped.name, shipped.text).unwrap();
            assert_eq!(add(original.clone(), &[]).unwrap(), original);
            let changed = add(original, &["503"]).unwrap();
            assert!(!changed.has_own_invariants(), "{}", shipped.name);
        }
    }

    #[test]
    fn errors_name_the_value_and_the_remedy() {
        for (values, expected) in [
            (&[""][..], "expected one fault"),
            (&["503,10s"], "examples: 503,at=40s,lasts=10s"),
            (&["refused"], "write refuse,lasts=30s"),
            (&["503,shar=30%"], "did you mean `share`?"),
            (&["503,start=40s"], "write at=40s"),
            (&["503,begin=40s"], "write at=40s"),
            (&["503,from=40s"], "write at=40s"),
            (&["503,after=40s"], "write at=40s"),
            (&["503,end=40s"], "write lasts=30s"),
            (&["503,to=40s"], "write lasts=30s"),
            (&["reboot"], "write crash=before"),
            (&["refuse,share=30%"], "write partition"),
            (&["503,lasts=1s,lasts=2s"], "`lasts` is given twice"),
            (&["503,times=often"], "times: "),
            (&["503,at=40"], "at: "),
            (&["503,at=2m"], "before the end of the run, 2m"),
            (&["503,at=nothing.end"], "`nothing`"),
            (&["503,population=node"], "did you mean `nodes`?"),
            (&["503,name=a", "429,name=a"], "there are two faults `a`"),
        ] {
            let error = add(steady(None, false), values).unwrap_err().to_string();
            let start = format!("--fault: `{}`: ", values[values.len() - 1]);
            assert!(error.starts_with(&start), "{error}");
            assert!(error.contains(expected), "{error}");
        }
    }
}
