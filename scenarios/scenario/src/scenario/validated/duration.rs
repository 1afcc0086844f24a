//! Resolves a `duration` that is relative to the timeline, such as `"outage.end + 10m"`.
//!
//! The timeline can in turn refer to the end of the run. So the duration is computed for two
//! different ends, and is valid only if both agree.

use std::time::Duration;

use crate::format::form::leaf::{DURATION_MAX, Positive, duration_text};
use crate::format::form::time::TimePoint;
use crate::format::form::{Located, Reader, Slot};
use crate::format::raw;
use crate::format::validation::Suggestion;
use crate::timeline::schedule::Schedule;

/// Replaces a relative duration by its value, or by an invalid one.
pub(super) fn resolve(raw: &mut raw::Scenario, reader: &mut Reader) {
    let Slot::Valid(
        written @ Located {
            value: TimePoint::Relative(_),
            ..
        },
    ) = &raw.duration
    else {
        return;
    };
    let Some((_, step)) = written.value.relative_to_step() else {
        let fix = Suggestion::Write("it like \"10m\" or \"outage.end + 10m\"".to_owned());
        reader.report_at(
            written,
            "cannot be relative to the end of the run",
            Some(fix),
        );
        raw.duration = Slot::Invalid;
        return;
    };

    // The errors of the steps themselves are reported when the timeline is built.
    let with_end = |end: Duration, reader: &mut Reader| {
        let end = written.with_value(end);
        let schedule = Schedule::new(&raw.timeline, Some(&end), &mut Reader::default());
        let resolved = schedule.end_time(raw.duration.clone(), reader);
        resolved.value().map(|it| it.0)
    };
    let known_errors = reader.errors.len();
    let first = with_end(2 * DURATION_MAX, reader);
    let second = with_end(3 * DURATION_MAX, &mut Reader::default());

    let problem = match first {
        None if reader.errors.len() > known_errors || has_invalid_steps(raw) => None,
        Some(duration) if first == second && duration <= DURATION_MAX => {
            raw.duration = Slot::Valid(written.with_value(TimePoint::Absolute(Positive(duration))));
            return;
        }
        Some(duration) if first == second => Some(format!(
            "{} is longer than 31 days",
            duration_text(duration)
        )),
        _ => Some(format!(
            "the time of `{}` depends on the end of the run; give that step a fixed time and a fixed number of repetitions, or write a fixed duration",
            step.name
        )),
    };
    if let Some(problem) = problem {
        reader.report_at(written, problem, None);
    }
    raw.duration = Slot::Invalid;
}

fn has_invalid_steps(raw: &raw::Scenario) -> bool {
    let mut reader = Reader::default();
    let schedule = Schedule::new(&raw.timeline, None, &mut reader);
    !reader.errors.is_empty() || !schedule.is_readable()
}

impl raw::Scenario {
    /// The duration, once [`resolve`] has run.
    pub(crate) fn fixed_duration(&self) -> Option<Located<Duration>> {
        let written = self.duration.valid()?;
        match written.value {
            TimePoint::Absolute(Positive(duration)) => Some(written.with_value(duration)),
            TimePoint::Relative(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{RunSpec, Scenario};

    fn parse(duration: &str, steps: &str, option: Option<&str>) -> Result<u64, String> {
        let text = format!(
            "name = 'PBX-1234 slow restore'\nduration = '{duration}'\npopulation = [{{ name = 'a', count = 1 }}]\n\
             timeline = [{steps}]\nexpect = [{{ enrolled.exactly = 'all' }}]"
        );
        let spec = RunSpec {
            duration: option.map(str::to_owned),
            ..RunSpec::default()
        };
        let parsed = Scenario::parse_with("a", &text, spec);
        parsed
            .map(|it| it.duration.as_secs() / 60)
            .map_err(|it| it.to_string())
    }

    const OUTAGE: &str = "{ at = '2m', do.inject = { name = 'down', fault = 503, lasts = '20m' } }";

    #[test]
    fn follows_the_timeline_unless_the_option_overrides_it() {
        assert_eq!(parse("down.end + 10m", OUTAGE, None), Ok(32));
        assert_eq!(parse("down.start + 1m", OUTAGE, None), Ok(3));
        assert_eq!(parse("down.end + 10m", OUTAGE, Some("1h")), Ok(60));

        let with_others = format!("{OUTAGE}, {{ at = 'end - 1m', do = 'clear_faults' }}");
        assert_eq!(parse("down.end + 10m", &with_others, None), Ok(32));
    }

    #[test]
    fn time_that_is_not_known_names_its_step() {
        let inject = "do.inject = { name = 'down', fault = 503, lasts = '1m' }";
        let endless = "{ at = '1m', do.inject = { name = 'down', fault = 503 } }";
        for (steps, expected) in [
            (
                format!("{{ at = 'end - 5m', {inject} }}"),
                "`down` depends on the end of the run",
            ),
            (
                format!("{{ at = '1m', repeat.every = '2m', {inject} }}"),
                "`down` depends on the end of the run",
            ),
            (
                format!("{endless}, {{ at = 'end - 1m', do.clear = 'down' }}"),
                "`down` depends on the end of the run",
            ),
            (
                format!("{{ once.agents = {{ state = 'healthy', at_least = 1 }}, {inject} }}"),
                "`down` is not known in advance",
            ),
            (String::new(), "there is no step or fault `down`"),
        ] {
            let error = parse("down.end + 10m", &steps, None).unwrap_err();
            assert!(error.contains(expected), "{steps}: {error}");
        }
        assert!(
            parse("end - 1m", OUTAGE, None)
                .unwrap_err()
                .contains("cannot be relative")
        );
    }
}
