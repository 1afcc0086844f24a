//! Decides whether two reads of one URL came from the same process, so that their counters may be
//! subtracted.
//!
//! The workers of a server such as gunicorn share one socket, start within milliseconds, and each
//! have counters of their own. Any of them may respond to a read.

use results::Micros;
use results::run::SeveralProcesses;

use super::exposition::named_lines;

/// A client may put a namespace before this name.
const PROCESS_START: &str = "process_start_time_seconds";
/// The suffix of the time at which a counter was created.
const CREATED: &str = "_created";
/// A time in 2001. A lower value of a name that ends in [`CREATED`] is a count, such as that of
/// threads.
const UNIX_TIME_MIN: f64 = 1e9;
const EARLIER_PROCESSES_MAX: usize = 256;

/// The values of a page that tell its process from others.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Identity {
    start: Option<f64>,
    /// Tells apart the workers that started in one clock tick, or that export no start time. Equal
    /// values prove nothing, because a forked worker inherits them.
    first_created: Option<f64>,
    last_created: Option<f64>,
}

/// How the selected counters differ from those of the last successful read.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CounterChanges {
    pub(super) has_fallen: bool,
    pub(super) has_cpu_time_fallen: bool,
    pub(super) has_vanished: bool,
}

/// The process of a read, compared with that of the last successful one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Process {
    Same,
    /// The page has another [`Identity`].
    Other,
    /// The page has the same [`Identity`], if any, but its counters suggest another process.
    Doubtful,
}

/// The processes that have responded at one URL.
#[derive(Debug, Clone, Default)]
pub(super) struct Processes {
    latest: Identity,
    earlier: Vec<Identity>,
    /// A first fall may be a restart that a page without a start time cannot show.
    has_unexplained_fall: bool,
    pub(super) several: Option<SeveralProcesses>,
}

impl Identity {
    pub(super) fn of(text: &str) -> Self {
        let mut identity = Self::default();
        for (name, line) in named_lines(text) {
            let earliest = |known: Option<f64>, time: f64| known.map_or(time, |it| it.min(time));
            if name.ends_with(PROCESS_START) {
                if let Some(time) = value_of(name, line).filter(|it| it.is_finite()) {
                    identity.start = Some(earliest(identity.start, time));
                }
            } else if name.ends_with(CREATED)
                && let Some(time) = value_of(name, line)
                && time > UNIX_TIME_MIN
                && time.fract() > 0.0
            {
                identity.first_created = Some(earliest(identity.first_created, time));
                identity.last_created = Some(identity.last_created.map_or(time, |it| it.max(time)));
            }
        }
        identity
    }

    fn has_same_times(self, other: Self) -> bool {
        self.start == other.start && self.first_created == other.first_created
    }

    /// Whether one process cannot have served `previous` and then this page. It can remove its
    /// oldest counter, but it cannot get an older one.
    fn contradicts(self, previous: Self) -> bool {
        let is_before = |a: Option<f64>, b: Option<f64>| a.zip(b).is_some_and(|(a, b)| a < b);
        let has_restarted = match self.start.zip(previous.start) {
            Some((start, previous_start)) => start != previous_start,
            None => is_before(previous.last_created, self.first_created),
        };
        has_restarted || is_before(self.first_created, previous.first_created)
    }

    /// Clients derive the start time from the boot time, which can move back and forth by a second
    /// when the clock is adjusted.
    fn may_be_clock_adjustment(self, other: Self) -> bool {
        let is_one_second_apart = |(a, b): (f64, f64)| ((a - b).abs() - 1.0).abs() < 1e-3;
        self.first_created == other.first_created
            && self.start.zip(other.start).is_some_and(is_one_second_apart)
    }
}

/// The value in a sample line without an exemplar. A page can have thousands of creation times,
/// which the full parser reads too slowly.
fn value_of(name: &str, line: &str) -> Option<f64> {
    let (_, rest) = line.rsplit_once('}').or_else(|| line.split_once(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

impl Processes {
    /// Whether the page differs from the last one only as it does after the clock was adjusted.
    pub(super) fn is_clock_adjustment(&self, page: Identity, changes: CounterChanges) -> bool {
        page.may_be_clock_adjustment(self.latest) && !changes.has_fallen
    }

    /// Takes note of a successful read.
    pub(super) fn update(
        &mut self,
        page: Identity,
        changes: CounterChanges,
        at: Micros,
    ) -> Process {
        let previous = std::mem::replace(&mut self.latest, page);
        let has_returned = self.earlier.iter().any(|it| it.has_same_times(page));
        if !page.has_same_times(previous) {
            if self.earlier.len() == EARLIER_PROCESSES_MAX {
                self.earlier.remove(0);
            }
            self.earlier.push(previous);
        }
        if page.contradicts(previous) {
            if has_returned && !page.may_be_clock_adjustment(previous) {
                self.several
                    .get_or_insert(SeveralProcesses::StartTimeReturnedAt(at));
            }
            return Process::Other;
        }

        // A running process may reset or remove any counter, except its CPU time.
        if page.start.is_some() {
            if !changes.has_cpu_time_fallen {
                return Process::Same;
            }
            self.several
                .get_or_insert(SeveralProcesses::CpuTimeFellAt(at));
            return Process::Doubtful;
        }

        if changes.has_fallen && std::mem::replace(&mut self.has_unexplained_fall, true) {
            self.several
                .get_or_insert(SeveralProcesses::CountersFellAgainAt(at));
        }
        if changes.has_fallen || changes.has_vanished {
            Process::Doubtful
        } else {
            Process::Same
        }
    }
}
