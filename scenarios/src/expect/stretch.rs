//! A part of a run that an expectation names: from one moment to another, told by the second.

use std::fmt;
use std::time::Duration;

use record::micros::{Micros, Window};

use crate::form::leaf::{Positive, Span, duration_text};
use crate::form::{At, Reader, Slot};
use crate::mistake::Suggestion;

/// A part of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stretch {
    /// Its first moment, from the start of the run; without one it begins where it does when nothing is named.
    pub from: Option<Duration>,
    /// The first moment behind it; without one it ends with the run.
    pub to: Option<Duration>,
}

impl Stretch {
    /// Whether it is all that there is, since nothing is named.
    pub fn is_all(&self) -> bool {
        *self == Stretch::default()
    }

    /// This part of a window; what is not named is the window's.
    pub(super) fn of(&self, window: Window) -> Window {
        let from = self.from.map_or(window.from, Micros::from);
        let to = self.to.map_or(window.until, Micros::from);
        Window {
            from,
            until: to.min(window.until).max(from),
        }
    }

    /// Reads one; tells what is not inside of the run, and what leaves nothing.
    pub(super) fn from_written(
        from: Slot<Span>,
        to: Slot<Positive>,
        duration: Option<&At<Duration>>,
        reader: &mut Reader,
    ) -> Option<Self> {
        if let (Some(from), Some(duration)) = (from.good(), duration)
            && from.value.0 >= duration.value
        {
            tell_after_end(&from.place(), from.value.0, duration, reader);
        }
        if let (Some(to), Some(duration)) = (to.good(), duration)
            && to.value.0 > duration.value
        {
            let what = format!(
                "{} is after the end of the run, {}",
                duration_text(to.value.0),
                duration_text(duration.value)
            );
            reader.unfit(&to.set_with(duration), what, None);
        }
        let named = [
            from.good().map(|at| (at.place(), at.value.0)),
            to.good().map(|at| (at.place(), at.value.0)),
        ];
        for (place, moment) in named.into_iter().flatten() {
            if moment.subsec_nanos() > 0 {
                reader.unfit(&place, "is not a whole second", None);
            }
        }
        if let (Some(from), Some(to)) = (from.good(), to.good())
            && from.value.0 >= to.value.0
        {
            let (first, last) = (duration_text(from.value.0), duration_text(to.value.0));
            let swapped = format!("from = \"{last}\", to = \"{first}\"");
            let swapped = (first != last).then_some(Suggestion::Write(swapped));
            let what =
                format!("leaves nothing to evaluate: it begins at {first} and ends at {last}");
            reader.unfit(to, what, swapped);
        }
        Some(Stretch {
            from: from.optional()?.map(|from| from.0),
            to: to.optional()?.map(|to| to.0),
        })
    }
}

/// Tells a moment that is not before the end of the run.
pub(super) fn tell_after_end(
    place: &At<()>,
    moment: Duration,
    duration: &At<Duration>,
    reader: &mut Reader,
) {
    let what = format!(
        "{} is not before the end of the run, {}",
        duration_text(moment),
        duration_text(duration.value)
    );
    reader.unfit(&place.set_with(duration), what, None);
}

impl fmt::Display for Stretch {
    /// As a person would begin a sentence: `from 60 s to 3 min `; nothing where nothing is named.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let moment = |at: Duration| Micros::from(at).format_elapsed();
        match (self.from.map(moment), self.to.map(moment)) {
            (None, None) => Ok(()),
            (Some(from), None) => write!(f, "from {from} on "),
            (None, Some(to)) => write!(f, "until {to} "),
            (Some(from), Some(to)) => write!(f, "from {from} to {to} "),
        }
    }
}
