//! The changes that the dashboard makes to a running scenario, and the file that repeats such a
//! run.

use std::time::Duration;

use results::run::Unavailable;
use results::{Micros, RunInfo};
use serde_json::json;

use super::added_faults::{InvalidChange, fault_name};
use super::short_duration::DurationAdvice;
use super::validated::Scenario;
use crate::fault::lifetime::lifetimes;
use crate::format::draft::{Draft, duration_of, duration_value};
use crate::timeline::entry::TimelineEntry;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultChange {
    /// Adds a fault, in the syntax of `--fault`.
    Add(String),
    /// Ends the active faults that were added by hand.
    EndAll,
}

/// A scenario file that repeats a run, given the run's options other than `--duration`.
#[derive(Debug)]
#[non_exhaustive]
pub struct Repetition {
    /// Its secrets are masked, because it comes from the result.
    pub draft: Draft,
    pub duration: Duration,
    /// Whether it lasts longer than the run, because the scenario would be invalid otherwise.
    pub is_extended: bool,
}

impl Scenario {
    /// The scenario with a change that takes effect in the second after `now`. The steps up to
    /// `now` keep their indexes.
    ///
    /// # Errors
    /// If the change is invalid, or has no effect.
    pub fn changed_by(&self, change: &FaultChange, now: Duration) -> Result<Self, InvalidChange> {
        let next_second = Duration::from_secs(now.as_secs()) + SECOND;
        let mut changed = self.clone();
        match change {
            FaultChange::Add(value) => changed.add_fault(value, next_second)?,
            FaultChange::EndAll => {
                let ends = self.ends_of_added_faults(next_second);
                if ends.is_empty() {
                    return Err(InvalidChange::NothingToEnd);
                }
                for (name, at) in ends {
                    let at = self.written_start(at)?;
                    changed.add_step(json!({ "at": at, "do": { "clear": name } }))?;
                }
            }
        }

        let due = |scenario: &Self| scenario.timeline.partition_point(|it| it.at <= now);
        if due(&changed) != due(self) {
            return Err(InvalidChange::InThePast);
        }
        Ok(changed)
    }

    /// The added faults that would still be active after `from`, each with the time at which to
    /// clear it.
    fn ends_of_added_faults(&self, from: Duration) -> Vec<(String, Duration)> {
        let timed = self.timeline.iter().filter(|it| it.once.is_none());
        let steps: Vec<_> = timed.map(|it| (it.at.into(), &it.action)).collect();
        let mut ends = Vec::new();
        for lifetime in lifetimes(&[], &steps, self.duration.into()) {
            let name = &lifetime.rule().name;
            let added_at = Duration::from(lifetime.added_at);
            // A fault that ends at its own start would count as a mistake in the scenario.
            let at = if added_at == from {
                from + SECOND
            } else {
                from
            };
            if self.added_faults.contains(name)
                && added_at <= from
                && Micros::from(at) < lifetime.window.until
            {
                ends.push((name.clone(), at));
            }
        }
        ends
    }

    /// The step of the fault that was added last.
    pub fn latest_added_fault(&self) -> Option<&TimelineEntry> {
        let name = self.added_faults.last()?;
        let mut steps = self.timeline.iter();
        steps.find(|it| fault_name(&it.action) == Some(name))
    }
}

impl Repetition {
    /// # Errors
    /// If this version cannot parse the run's scenario.
    pub fn of_run(run: &RunInfo) -> Result<Self, InvalidChange> {
        let scenario = Scenario::of_run(run)?;
        let written = |time| scenario.written_times.time(time).unwrap_or_default();
        let round_up = |time: Duration| Duration::from_secs(time.as_secs_f64().ceil() as u64);
        let end = round_up(run.window.until.into());
        let mut draft = Draft::of_text(&scenario.text)?;

        // The added steps that the run did not reach would only make the file longer.
        draft.retain("timeline", |_, step| {
            let mut names = [&step["do"]["inject"]["name"], &step["do"]["clear"]].into_iter();
            let is_added = names.any(|name| scenario.added_faults.iter().any(|it| name == it));
            !is_added || duration_of(&step["at"]) < Some(written(end))
        });
        // A shipped list adapts to an external target, but in this file it would count as the
        // user's own.
        if run.portal.is_some() && !scenario.has_own_invariants() {
            draft.remove("/invariants");
        }

        // Every scenario must cover its ramp and its warm-up.
        let ramps = scenario.populations.iter().map(|it| it.arrival.length());
        let shortest = round_up(ramps.fold(scenario.warm_up + SECOND, Duration::max)).max(end);
        let longest = draft.duration().max(written(shortest));
        draft.set("duration", duration_value(longest));
        let advice = DurationAdvice {
            text: &draft.to_string(),
            spec: &scenario.spec,
            unavailable: &Unavailable::new(),
        };
        let duration = advice.at_least(shortest).unwrap_or(scenario.duration);
        draft.set("duration", duration_value(written(duration)));
        Ok(Self {
            draft,
            duration,
            is_extended: duration > end,
        })
    }
}

#[cfg(test)]
mod tests {
    use protocol::hash::Sha256Hex;
    use protocol::time::Timestamp;
    use results::Window;

    use super::*;
    use crate::scenario::run_spec::RunSpec;

    fn parse(name: &str, spec: RunSpec) -> Scenario {
        Scenario::parse_with(
            name,
            crate::shipped::current::find(name).unwrap().text,
            spec,
        )
        .unwrap()
    }

    fn add(scenario: &Scenario, value: &str, ms: u64) -> Result<Scenario, InvalidChange> {
        scenario.changed_by(&FaultChange::Add(value.into()), Duration::from_millis(ms))
    }

    fn end(scenario: &Scenario, ms: u64) -> Result<Scenario, InvalidChange> {
        scenario.changed_by(&FaultChange::EndAll, Duration::from_millis(ms))
    }

    /// The seconds at which the added steps start.
    fn added(scenario: &Scenario) -> Vec<u64> {
        let steps = scenario.timeline.iter();
        let added = steps.filter(|it| scenario.is_added(&it.action));
        added.map(|it| it.at.as_secs()).collect()
    }

    fn repeat(scenario: &Scenario, quit_ms: u64) -> (Repetition, Scenario) {
        let run = RunInfo {
            scenario: scenario.name.clone(),
            scenario_toml: scenario.text.clone(),
            scenario_sha256: Sha256Hex::of(b""),
            overrides: scenario.stored_overrides(),
            seed: scenario.seed,
            window: Window {
                from: Micros::ZERO,
                until: Micros::from_ms(quit_ms),
            },
            portal: None,
            versions: Default::default(),
            commit: None,
            started_at: Timestamp::MIN,
            ended_at: Timestamp::MIN,
            hosts: Default::default(),
        };
        let repetition = Repetition::of_run(&run).unwrap();
        let mut spec = scenario.spec.clone();
        spec.duration = None;
        let mut repeated = Scenario::parse_with("s", &repetition.draft.to_string(), spec).unwrap();
        repeated.added_faults.clone_from(&scenario.added_faults);
        (repetition, repeated)
    }

    #[test]
    fn only_active_added_faults_are_ended() {
        let storm = parse("storm-426", RunSpec::default());
        assert!(matches!(
            end(&storm, 70_000),
            Err(InvalidChange::NothingToEnd)
        ));

        let mut changed = storm;
        for value in ["503,lasts=2s", "429", "refuse,at=200s"] {
            changed = add(&changed, value, 64_500).unwrap();
        }
        let ended = end(&changed, 70_000).unwrap();
        assert_eq!(added(&ended), [65, 65, 71, 200]);
        assert!(matches!(
            end(&ended, 70_500),
            Err(InvalidChange::NothingToEnd)
        ));
        assert_eq!(
            added(&end(&changed, 64_600).unwrap()),
            [65, 65, 66, 66, 200]
        );
    }

    #[test]
    fn steps_outside_the_remaining_run_are_rejected() {
        let steady = parse("steady", RunSpec::default());
        let past = add(&steady, "503,at=40s", 40_000);
        assert!(matches!(past, Err(InvalidChange::InThePast)));
        let late = add(&steady, "503", 119_500);
        assert!(matches!(late, Err(InvalidChange::AfterEnd(_))));
    }

    #[test]
    fn repetition_has_the_length_and_the_steps_of_the_run() {
        let longer = RunSpec {
            duration: Some("2h".to_owned()),
            ..RunSpec::default()
        };
        for (spec, start) in [
            (RunSpec::default(), 0),
            (longer, 3_600),
            (
                RunSpec {
                    real_pace: true,
                    ..RunSpec::default()
                },
                60,
            ),
            (
                RunSpec {
                    ramp: "1m".parse().ok(),
                    ..RunSpec::default()
                },
                30,
            ),
        ] {
            let ms = |offset: u64| start * 1_000 + offset;
            let changed = add(&parse("playground", spec), "503", ms(20_100)).unwrap();
            let changed = end(&changed, ms(26_900)).unwrap();
            let changed = add(&changed, "429", ms(35_000)).unwrap();
            // The run ends before this step.
            let changed = add(&changed, "refuse", ms(41_100)).unwrap();

            let (repetition, repeated) = repeat(&changed, ms(41_300));
            assert!(!repetition.is_extended);
            assert_eq!(repeated.duration.as_secs(), start + 42);
            assert_eq!(added(&repeated), [21, 27, 36].map(|it| start + it));
        }
    }

    #[test]
    fn repetition_of_a_run_that_ended_in_its_ramp_ends_with_the_ramp() {
        let changed = add(&parse("playground", RunSpec::default()), "503", 2_000).unwrap();
        let (repetition, repeated) = repeat(&changed, 6_000);
        assert!(repetition.is_extended);
        assert_eq!(repeated.duration.as_secs(), 10);
    }

    #[test]
    fn repetition_keeps_the_later_steps_of_every_scenario() {
        for shipped in crate::shipped::current::shipped() {
            let changed = add(&parse(shipped.name, RunSpec::default()), "503", 0).unwrap();
            let (repetition, repeated) = repeat(&changed, 1_500);
            assert_eq!(repetition.duration, repeated.duration, "{}", shipped.name);
            assert_eq!(repetition.is_extended, repeated.duration.as_secs() > 2);
            assert_eq!(added(&repeated), [1], "{}", shipped.name);
            assert_eq!(repeated.expect.len(), changed.expect.len());
        }
    }
}
