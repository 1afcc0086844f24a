//! The optional `from` and `to` of an expectation, in whole seconds.

use std::fmt;
use std::time::Duration;

use super::command_times::CommandTimes;
use crate::timeline::command::AfterCommand;
use results::{Micros, Window};

use crate::format::form::leaf::duration_text;
use crate::format::form::time::{EndTime, StartTime};
use crate::format::form::{Located, Reader, Slot};
use crate::format::validation::Suggestion;
use crate::timeline::schedule::Schedule;

/// A time range, relative to the start of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TimeRange {
    /// The inclusive start. `None` selects the expectation's default start.
    pub from: Option<Duration>,
    /// The exclusive end. `None` means the end of the run.
    pub to: Option<Duration>,
}

impl TimeRange {
    /// Whether neither `from` nor `to` is set.
    pub(crate) fn is_unbounded(&self) -> bool {
        *self == TimeRange::default()
    }

    /// Converts the range to a window. `window` supplies the missing bounds and caps the end.
    pub(super) fn resolve(&self, window: Window) -> Window {
        let from = self.from.map_or(window.from, Micros::from);
        let to = self.to.map_or(window.until, Micros::from);
        Window {
            from,
            until: to.min(window.until).max(from),
        }
    }

    /// Validates a range. Reports bounds outside the run, fractional seconds and an empty range.
    pub(super) fn from_raw(
        from: Slot<StartTime>,
        to: Slot<EndTime>,
        schedule: &Schedule<'_>,
        reader: &mut Reader,
    ) -> Option<Self> {
        let from = schedule.start_time(from, reader);
        let to = schedule.end_time(to, reader);
        let duration = schedule.duration;

        if let (Some(from), Some(duration)) = (from.valid(), duration)
            && from.value.0 >= duration.value
        {
            report_after_end(&from.location(), from.value.0, duration, reader);
        }
        if let (Some(to), Some(duration)) = (to.valid(), duration)
            && to.value.0 > duration.value
        {
            let message = format!(
                "{} is after the end of the run, {}",
                duration_text(to.value.0),
                duration_text(duration.value)
            );
            reader.report_at(&to.location_with(duration), message, None);
        }

        let bounds = [
            from.valid().map(|at| (at.location(), at.value.0)),
            to.valid().map(|at| (at.location(), at.value.0)),
        ];
        for (location, time) in bounds.into_iter().flatten() {
            if time.subsec_nanos() > 0 {
                reader.report_at(&location, "is not a whole second", None);
            }
        }

        if let (Some(from), Some(to)) = (from.valid(), to.valid())
            && from.value.0 >= to.value.0
        {
            let first = duration_text(from.value.0);
            let last = duration_text(to.value.0);
            let swapped = format!("from = \"{last}\", to = \"{first}\"");
            let swapped = (first != last).then_some(Suggestion::Write(swapped));
            let message =
                format!("leaves nothing to evaluate: it begins at {first} and ends at {last}");
            reader.report_at(to, message, swapped);
        }

        Some(TimeRange {
            from: from.optional()?.map(|from| from.0),
            to: to.optional()?.map(|to| to.0),
        })
    }
}

/// The window from the start of the run, including the warm-up.
pub fn from_start(until: Micros) -> Window {
    Window {
        from: Micros::ZERO,
        until,
    }
}

/// Reports a time that is not before the end of the run.
pub(super) fn report_after_end(
    location: &Located<()>,
    time: Duration,
    duration: &Located<Duration>,
    reader: &mut Reader,
) {
    let message = format!(
        "{} is not before the end of the run, {}",
        duration_text(time),
        duration_text(duration.value)
    );
    reader.report_at(&location.location_with(duration), message, None);
}

impl TimeRange {
    /// The range as a sentence prefix, such as `from 60 s to 3 min `, with `times` as they are
    /// written. An unbounded range is empty.
    pub(super) fn text_with(&self, times: &CommandTimes) -> String {
        let text = |at: Option<Duration>, written: &Option<AfterCommand>| match written {
            Some(time) => Some(format!("`{time}`")),
            None => Some(Micros::from(at?).format_elapsed()),
        };
        match (text(self.from, &times.from), text(self.to, &times.to)) {
            (None, None) => String::new(),
            (Some(from), None) => format!("from {from} on "),
            (None, Some(to)) => format!("until {to} "),
            (Some(from), Some(to)) => format!("from {from} to {to} "),
        }
    }
}

impl fmt::Display for TimeRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text_with(&CommandTimes::default()))
    }
}
