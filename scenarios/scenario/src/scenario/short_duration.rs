//! Advice for a `--duration` that is too short: the shortest one that works.
//!
//! Validation accepts a duration as soon as every step starts within the run. Such a run would
//! often end in `NO_DATA`, because its last steps have not finished. The advice therefore adds the
//! time that agents need for each step. It never exceeds the scenario's own duration, which its
//! author chose to be long enough.

use std::time::Duration;

use protocol::pbx::operation::Kind;
use results::run::Unavailable;

use super::validated::{DURATION, Scenario};
use crate::expect::expectation::Expected;
use crate::fault::RuleDuration;
use crate::format::form::leaf::{duration_text, read_duration};
use crate::format::validation::{SourceLocation, ValidationError, ValidationErrors};
use crate::scenario::run_spec::RunSpec;
use crate::shipped::current as shipped;
use crate::timeline::entry::Action;

/// The shortest shipped scenario.
const SMOKE: &str = "smoke";
/// The shipped scenario that takes any long duration.
const OVERNIGHT: &str = "overnight";
/// A scenario that is longer than this is an endurance test, which [`OVERNIGHT`] can replace.
const ENDURANCE_TIME: Duration = Duration::from_hours(24);

// How long agents may take at the real pace. Each time includes the wait for the next sync, which
// is up to 35 s.

/// Two syncs, so that there is something to measure.
const SYNCS_TIME: Duration = Duration::from_secs(75);
/// An operation that restarts nothing.
const OPERATION_TIME: Duration = Duration::from_secs(110);
const RESTORE_TIME: Duration = Duration::from_secs(230);
/// Anything that can involve an update, a reboot or the longest backoff.
const RECOVERY_TIME: Duration = Duration::from_secs(900);

/// A scenario's text, with everything that decides how long its run must be.
#[derive(Debug, Clone, Copy)]
pub struct DurationAdvice<'a> {
    pub text: &'a str,
    pub spec: &'a RunSpec,
    /// The capabilities that the target lacks. The steps that need them take no time.
    pub unavailable: &'a Unavailable,
}

/// The shortest durations, in seconds.
struct Shortest {
    accepted: u64,
    /// Includes the time that the agents need to finish.
    working: u64,
}

impl DurationAdvice<'_> {
    /// Adds the advice to `errors`, if `--duration` is too short and a longer one would be
    /// accepted.
    pub fn add_to(self, mut errors: ValidationErrors) -> ValidationErrors {
        let place = SourceLocation::Option(DURATION);
        if errors.iter().any(|error| error.place == place)
            && let Some(what) = self.message()
        {
            errors.push(ValidationError {
                place,
                key: String::new(),
                what,
                suggestion: None,
            });
        }
        errors
    }

    fn message(self) -> Option<String> {
        let requested = read_duration(self.spec.duration.as_ref()?).ok()?;
        let written = self.parse(None)?;
        let Shortest { accepted, working } = self.shortest(&written, requested)?;

        let mut message = format!("the shortest that works is {}", seconds_text(working));
        if accepted < working {
            message += &format!(
                " ({} is accepted, but may end before the agents have finished)",
                seconds_text(accepted)
            );
        }
        if written.duration > ENDURANCE_TIME && written.name != OVERNIGHT {
            message += &format!("; the scenario `{OVERNIGHT}` takes any duration from 10m to 7d");
        }
        if written.name != SMOKE {
            let smoke = Scenario::parse(SMOKE, shipped::find(SMOKE).ok()?.text).ok()?;
            message += &format!(
                "; for a quick check, the scenario `{SMOKE}` takes {}",
                duration_text(smoke.duration)
            );
        }
        Some(message)
    }

    /// Returns `wanted` if the scenario accepts this number of whole seconds, and otherwise the
    /// shortest duration that works.
    pub(super) fn at_least(self, wanted: Duration) -> Option<Duration> {
        if self.accepts(wanted.as_secs()) {
            return Some(wanted);
        }
        let shortest = self.shortest(&self.parse(None)?, wanted)?;
        Some(Duration::from_secs(shortest.working))
    }

    fn shortest(self, written: &Scenario, rejected: Duration) -> Option<Shortest> {
        let longest = whole_seconds(written.duration);
        if rejected.is_zero() || rejected >= written.duration || !self.accepts(longest) {
            return None;
        }
        let accepted = self.first_accepted(rejected.as_secs(), longest);
        let needed = match written.final_pause {
            // A shorter run has fewer repetitions.
            Some(_) => self.time_needed(&self.parse(Some(accepted))?),
            None => self.time_needed(written),
        };
        let needed = whole_seconds(needed).clamp(accepted, longest);
        // A repeated step can make a longer duration invalid again.
        let working = if self.accepts(needed) {
            needed
        } else {
            longest
        };
        Some(Shortest { accepted, working })
    }

    /// The scenario with a duration of `seconds`, or with its own.
    fn parse(self, seconds: Option<u64>) -> Option<Scenario> {
        let mut spec = self.spec.clone();
        spec.duration = seconds.map(seconds_text);
        Scenario::parse_redacted("", self.text, spec).ok()
    }

    fn accepts(self, seconds: u64) -> bool {
        self.parse(Some(seconds))
            .is_some_and(|scenario| scenario.skips(self.unavailable).overruns().is_empty())
    }

    /// Bisects between a rejected and an accepted number of seconds.
    fn first_accepted(self, mut rejected: u64, mut accepted: u64) -> u64 {
        while accepted - rejected > 1 {
            let middle = rejected.midpoint(accepted);
            if self.accepts(middle) {
                accepted = middle;
            } else {
                rejected = middle;
            }
        }
        accepted
    }

    /// The time at which all steps that the target performs have finished, and all deadlines have
    /// passed.
    fn time_needed(self, scenario: &Scenario) -> Duration {
        let skips = scenario.skips(self.unavailable);
        let tempo = scenario.largest_tempo();
        let arrivals = scenario.populations.iter().map(|it| it.arrival.length());
        let all_started = arrivals.max().unwrap_or_default();

        let steps = scenario
            .timeline
            .iter()
            .filter(|step| skips.step(&step.action).is_none())
            .map(|step| match step.once {
                // Only the run shows when the condition holds.
                Some(_) => scenario.duration,
                None => {
                    let end = step.at.max(all_started) + length(&step.action);
                    // With a final pause, the author has said how long the steps need.
                    let estimate = reaction_time(&step.action).mul_f64(tempo);
                    end + scenario.final_pause.map_or(estimate, |it| it.min(estimate))
                }
            });
        let deadlines = scenario
            .expect
            .iter()
            .filter(|expectation| skips.expectation(expectation, false).is_none())
            .map(|expectation| match expectation.expected {
                Expected::Recovery { after, within, .. } => after + within,
                Expected::Convergence { within, .. } => all_started + within,
                _ => expectation.expected.during().from.unwrap_or_default() + syncs_time(tempo),
            });
        let measured = all_started.max(scenario.warm_up) + syncs_time(tempo);
        steps.chain(deadlines).fold(measured, Duration::max)
    }
}

fn syncs_time(tempo: f64) -> Duration {
    SYNCS_TIME.mul_f64(tempo)
}

/// How long a step lasts. A fault without an end counts until the step that clears it.
fn length(action: &Action) -> Duration {
    match action {
        Action::Crash { lasts, .. } => *lasts,
        Action::Inject(injection) => match injection.rule.lasts {
            RuleDuration::For(lasts) => injection.rule.when.after + lasts,
            RuleDuration::UntilCleared => injection.rule.when.after,
        },
        Action::SetDocument { .. }
        | Action::SetSite { .. }
        | Action::Operation(_)
        | Action::Revoke { .. }
        | Action::ResetPortal
        | Action::Command(_)
        | Action::RestartPortal { .. }
        | Action::Release(_)
        | Action::Clear(_) => Duration::ZERO,
    }
}

/// How long agents may take after the end of a step, at the real pace.
fn reaction_time(action: &Action) -> Duration {
    match action {
        Action::Operation(operation) => match Kind::of(&operation.kind) {
            Some(
                Kind::SnapshotSave
                | Kind::AccessIssue
                | Kind::AccessRevoke
                | Kind::AgentRotateKey
                | Kind::S3Verify
                | Kind::DiagCollect,
            )
            | None => OPERATION_TIME,
            Some(Kind::ClusterRestore) => RESTORE_TIME,
            Some(
                Kind::ClusterUpgrade | Kind::ServerRejoin | Kind::NodeDrain | Kind::NodeForget,
            ) => RECOVERY_TIME,
        },
        Action::SetDocument { .. }
        | Action::SetSite { .. }
        | Action::Revoke { .. }
        | Action::ResetPortal
        | Action::Command(_)
        | Action::RestartPortal { .. }
        | Action::Release(_)
        | Action::Inject(_)
        | Action::Clear(_)
        | Action::Crash { .. } => RECOVERY_TIME,
    }
}

fn whole_seconds(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}

fn seconds_text(seconds: u64) -> String {
    duration_text(Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use results::run::Capability;

    use super::*;
    use crate::scenario::run_spec::RunSpec;

    fn lasting(duration: &str) -> RunSpec {
        RunSpec {
            duration: Some(duration.to_owned()),
            ..RunSpec::default()
        }
    }

    fn advice(text: &str, spec: &RunSpec, lacking: &[Capability]) -> Option<String> {
        let unavailable = lacking.iter().map(|it| (*it, String::new())).collect();
        let advice = DurationAdvice {
            text,
            spec,
            unavailable: &unavailable,
        };
        advice.message()
    }

    fn steady() -> &'static str {
        shipped::find("steady").unwrap().text
    }

    #[test]
    fn names_the_shortest_duration_and_smoke() {
        assert_eq!(
            advice(steady(), &lasting("60s"), &[]).unwrap(),
            "the shortest that works is 1m46s (1m11s is accepted, but may end before the agents have finished); \
             for a quick check, the scenario `smoke` takes 20s"
        );
        let smoke = shipped::find(SMOKE).unwrap().text;
        assert!(!advice(smoke, &lasting("1s"), &[]).unwrap().contains(SMOKE));
    }

    #[test]
    fn an_endurance_test_points_to_overnight() {
        let text = |name| shipped::find(name).unwrap().text;
        let soak = advice(text("soak"), &lasting("8h"), &[]).unwrap();
        assert!(
            soak.contains("`overnight` takes any duration from 10m to 7d"),
            "{soak}"
        );

        assert_eq!(
            advice(text(OVERNIGHT), &lasting("5m"), &[]).unwrap(),
            "the shortest that works is 9m31s; for a quick check, the scenario `smoke` takes 20s"
        );
    }

    #[test]
    fn follows_the_target_and_the_other_options() {
        let tokens_alone = [Capability::Operation, Capability::Document];
        let rows = [
            (lasting("10s"), &tokens_alone[..], "40s (26s "),
            (
                RunSpec {
                    real_pace: true,
                    ..lasting("60s")
                },
                &[],
                "8m50s (5m51s ",
            ),
            (
                RunSpec {
                    ramp: Some("80s".parse().unwrap()),
                    ..lasting("60s")
                },
                &[],
                "2m46s (2m11s ",
            ),
        ];
        for (spec, lacking, expected) in rows {
            let advice = advice(steady(), &spec, lacking).unwrap();
            assert!(advice.contains(expected), "{advice}");
        }
    }

    #[test]
    fn other_errors_get_no_advice() {
        for duration in ["0s", "90", "40d"] {
            assert_eq!(advice(steady(), &lasting(duration), &[]), None);
        }
        let mistyped = steady().replace("tempo", "tmepo");
        assert_eq!(advice(&mistyped, &lasting("60s"), &[]), None);
    }
}
