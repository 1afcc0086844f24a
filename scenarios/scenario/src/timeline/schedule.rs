//! Computes the time of every step: resolves relative times and expands `repeat`.
//!
//! A step waits in a work list until the times that it refers to are known. The end of a fault also
//! depends on the steps that clear it, whose times may be relative too. Fault ends are therefore
//! fixed last, the earliest first, and verified against the complete timeline.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::command::AfterCommand;

use crate::fault::RuleDuration;
use crate::fault::rule::Injection;
use crate::format::form::leaf::{Positive, Span, duration_text};
use crate::format::form::time::{Anchor, Edge, EndTime, Relative, StartTime, StepEdge, TimePoint};
use crate::format::form::{Located, Reader, Slot};
use crate::format::raw;
use crate::format::validation::{Origin, PendingError, Suggestion};

/// The maximum number of steps that all `repeat`s together expand to.
const REPEATED_STEPS_MAX: u64 = 10_000;
/// The maximum size of those steps' actions, if they were written out.
const REPEATED_BYTES_MAX: u64 = 8 << 20;
/// How many steps the error about a cycle names.
const CYCLE_NAMES_MAX: usize = 10;
/// The maximum number of faults to whose end other steps refer.
const FAULT_ENDS_MAX: usize = 1_000;

/// A time, and the index of the step in the file, which orders steps with the same time.
type Position = (Duration, usize);

/// The rules that a step removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Removal<'a> {
    Named(&'a str),
    All,
    /// A reset removes the portal's rules, and leaves those of the nodes.
    AtPortal,
}

/// What is known about one step of the file.
#[derive(Debug, Clone, Default)]
struct Step {
    start: Option<Duration>,
    /// The time of each repetition. Empty while unknown.
    times: Vec<Duration>,
    /// The end that other steps were scheduled by, or `Duration::MAX` for a fault whose end is
    /// unknown.
    end: Option<Duration>,
    /// The step that this one waits for.
    blocked_by: Option<usize>,
    /// The deferred error of a step that does not fit into `--duration`.
    overrun: Option<PendingError>,
}

/// The times of a timeline's steps.
pub(crate) struct Schedule<'a> {
    entries: &'a [Located<raw::Entry>],
    /// The duration of the run, if it is valid.
    pub(crate) duration: Option<&'a Located<Duration>>,
    /// Each name's step, and the delay from the step's time to the start of what the name stands
    /// for.
    names: BTreeMap<&'a str, (usize, Duration)>,
    /// Whether all names could be read. If not, an unknown name is a follow-up error.
    has_all_names: bool,
    steps: Vec<Step>,
    removals: BTreeMap<Removal<'a>, BTreeSet<Position>>,
    /// The earliest time of the removals that wait for a condition.
    conditional_removals: BTreeMap<Removal<'a>, Duration>,
    waiting: BTreeMap<(usize, Edge), Vec<usize>>,
    /// The steps to advance next, in reverse order.
    ready: Vec<usize>,
    /// The scheduled faults for whose end a step waits.
    open_faults: BTreeSet<usize>,
    repeated_steps: u64,
    repeated_bytes: u64,
    /// The longest time by which a `repeat.until` counts back from the end of the run.
    pub(crate) final_pause: Option<Duration>,
}

fn action_of(entry: &raw::Entry) -> Option<&raw::Action> {
    entry.action.valid().map(|at| &at.value)
}

fn injection_of(entry: &raw::Entry) -> Option<&Injection> {
    match action_of(entry)? {
        raw::Action::Inject(inject) => Some(&inject.injection),
        _ => None,
    }
}

fn is_command(entry: &raw::Entry) -> bool {
    matches!(action_of(entry), Some(raw::Action::Command(_)))
}

impl<'a> Schedule<'a> {
    pub(crate) fn new(
        timeline: &'a Slot<Vec<Located<raw::Entry>>>,
        duration: Option<&'a Located<Duration>>,
        reader: &mut Reader,
    ) -> Self {
        let entries = timeline.valid().map_or(&[][..], |at| &at.value);
        let is_unreadable =
            |at: &Located<raw::Entry>| at.value.name.is_invalid() || at.value.action.is_invalid();
        let mut schedule = Self {
            entries,
            duration,
            names: BTreeMap::new(),
            has_all_names: !timeline.is_invalid() && !entries.iter().any(is_unreadable),
            steps: vec![Step::default(); entries.len()],
            removals: BTreeMap::new(),
            conditional_removals: BTreeMap::new(),
            waiting: BTreeMap::new(),
            ready: (0..entries.len()).rev().collect(),
            open_faults: BTreeSet::new(),
            repeated_steps: 0,
            repeated_bytes: 0,
            final_pause: None,
        };
        schedule.collect_names(reader);
        schedule.solve(reader);
        schedule
    }

    /// The times of step `index` of the file. Empty if an error was reported.
    pub(crate) fn times(&self, index: usize) -> &[Duration] {
        &self.steps[index].times
    }

    /// The deferred error of step `index` of the file, if it does not fit into `--duration`.
    pub(crate) fn overrun(&self, index: usize) -> Option<&PendingError> {
        self.steps[index].overrun.as_ref()
    }

    /// Whether every step's name, time and action could be read.
    pub(crate) fn is_readable(&self) -> bool {
        let mut entries = self.entries.iter().map(|at| &at.value);
        self.has_all_names && !entries.any(|it| it.at.is_invalid() || it.repeat.is_invalid())
    }

    /// The names of all steps and faults.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'a str> {
        self.names.keys().copied()
    }

    /// The action of the step or fault with this name. Reports an unknown name.
    pub(crate) fn action_named<T>(
        &self,
        name: &str,
        at: &Located<T>,
        reader: &mut Reader,
    ) -> Option<&'a raw::Action> {
        let step = self.names.get(name);
        if step.is_none() && self.has_all_names {
            reader.report_unknown(at, "step or fault", name, self.names());
        }
        action_of(&self.entries[step?.0].value)
    }

    /// `time`, if it is at or after the end of a command.
    pub(crate) fn after_command<T>(&self, time: &TimePoint<T>) -> Option<AfterCommand> {
        let (relative, step) = time.relative_to_step()?;
        let (index, _) = self.names.get(step.name.as_str())?;
        let is_later = !relative.is_before || relative.offset.is_zero();
        let is_end = step.edge == Edge::End && is_command(&self.entries[*index].value);
        (is_end && is_later).then(|| AfterCommand {
            step: step.name.clone(),
            delay: relative.offset,
        })
    }

    /// Whether only the run shows the step's time.
    fn is_conditional(&self, entry: &raw::Entry) -> bool {
        !matches!(entry.once, Slot::Absent) || self.awaits_command(entry)
    }

    fn awaits_command(&self, entry: &raw::Entry) -> bool {
        let at = entry.at.valid();
        at.is_some_and(|at| self.after_command(&at.value).is_some())
    }

    /// Resolves a time outside the timeline.
    pub(crate) fn start_time(&self, time: Slot<StartTime>, reader: &mut Reader) -> Slot<Span> {
        time.and_then(|at| self.resolve(at, reader).map(Span))
    }

    /// Like [`Self::start_time`], for a time that must be after the start of the run.
    pub(crate) fn end_time(&self, time: Slot<EndTime>, reader: &mut Reader) -> Slot<Positive> {
        time.and_then(|at| {
            let time = self.resolve(at, reader)?;
            if time.is_zero() {
                reader.report_at(
                    at,
                    "is the start of the run, which leaves nothing to evaluate",
                    None,
                );
                return None;
            }
            Some(Positive(time))
        })
    }

    /// The value of a relative time in each repetition of its step.
    pub(crate) fn each_time(
        &self,
        at: &Located<StartTime>,
        reader: &mut Reader,
    ) -> Option<Vec<Duration>> {
        let Some((relative, step)) = at.value.relative_to_step() else {
            let fix = Suggestion::Write("it like \"outage.end\"".to_owned());
            reader.report_at(
                at,
                "`each` needs the start or the end of a repeated step",
                Some(fix),
            );
            return None;
        };
        let (index, delay) = self.look_up(step, at, reader)?;
        if self.times(index).len() > FAULT_ENDS_MAX {
            reader.report_at(
                at,
                format!("`each` is limited to {FAULT_ENDS_MAX} repetitions"),
                None,
            );
            return None;
        }
        let time = |start: &Duration| {
            let base = match step.edge {
                Edge::Start => *start + delay,
                Edge::EarliestEnd => earliest_end(*start),
                Edge::End => self
                    .end_from(index, *start)?
                    .map_err(|reason| report_no_end(step, reason, at, reader))
                    .ok()?,
            };
            shift(base, relative, at, reader)
        };
        self.times(index).iter().map(time).collect()
    }

    fn resolve<T: Copy + Into<Duration>>(
        &self,
        at: &Located<TimePoint<T>>,
        reader: &mut Reader,
    ) -> Option<Duration> {
        let relative = match &at.value {
            TimePoint::Absolute(time) => {
                let written = (*time).into();
                return Some(
                    reader
                        .ramp_change
                        .map_or(written, |change| change.time(written)),
                );
            }
            TimePoint::Relative(relative) => relative,
        };
        let Anchor::Step(step) = &relative.anchor else {
            let duration = self.duration?;
            let at = at.location_with(duration);
            return shift(duration.value, relative, &at, reader);
        };

        let (index, delay) = self.look_up(step, at, reader)?;
        let base = match step.edge {
            Edge::Start => self.steps[index].start? + delay,
            Edge::EarliestEnd => earliest_end(self.steps[index].start?),
            Edge::End => self
                .end_of(index)?
                .map_err(|reason| report_no_end(step, reason, at, reader))
                .ok()?,
        };
        shift(base, relative, at, reader)
    }

    fn collect_names(&mut self, reader: &mut Reader) {
        let entries = self.entries;
        for (index, at) in entries.iter().enumerate() {
            if let Some(Injection { rule, .. }) = injection_of(&at.value) {
                self.names
                    .entry(&rule.name)
                    .or_insert((index, rule.when.after));
            }
        }
        for (index, at) in entries.iter().enumerate() {
            if let Some(name) = at.value.name_or_command()
                && self
                    .names
                    .entry(name.value)
                    .or_insert((index, Duration::ZERO))
                    .0
                    != index
            {
                let message = format!("another step or fault is named `{}`", name.value);
                reader.report_at(
                    &name,
                    message,
                    Some(Suggestion::Write("a unique name".to_owned())),
                );
            }
        }
    }

    /// Finds the step that a time refers to. Reports unknown names, and times that depend on the
    /// run.
    fn look_up<T>(
        &self,
        step: &StepEdge,
        at: &Located<T>,
        reader: &mut Reader,
    ) -> Option<(usize, Duration)> {
        let name = &step.name;
        let Some(&(index, delay)) = self.names.get(name.as_str()) else {
            if self.has_all_names {
                reader.report_unknown(at, "step or fault", name, self.names.keys().copied());
            }
            return None;
        };
        let entry = &self.entries[index].value;
        if step.edge == Edge::EarliestEnd {
            return Some((index, delay));
        }
        if step.edge == Edge::End && is_command(entry) {
            let message = format!(
                "the end of `{name}` is not known in advance, because it depends on the command"
            );
            let fix = format!(
                "`{name}.start` with an offset; `{name}.end`, or a time after it, works as a step's \
                 `at`, and as an expectation's `after`, `from` or `to`, except with `metric` or `per`"
            );
            reader.report_at(at, message, Some(Suggestion::Write(fix)));
            return None;
        }
        if self.awaits_command(entry) {
            let message = format!(
                "the time of `{name}` is not known in advance, because it waits for a command"
            );
            let fix = "the end of that command with an offset".to_owned();
            reader.report_at(at, message, Some(Suggestion::Write(fix)));
            return None;
        }
        if self.is_conditional(entry) {
            let message = format!(
                "the time of `{name}` is not known in advance, because it waits for a condition"
            );
            let fix = format!(
                "`at` in place of `once` in `{name}`, or a time since the start of the run"
            );
            reader.report_at(at, message, Some(Suggestion::Write(fix)));
            return None;
        }
        let runs_on_agents = matches!(
            action_of(entry)?,
            raw::Action::Operation(_)
                | raw::Action::SetDocument(_)
                | raw::Action::ChangeDocument(_)
                | raw::Action::SetSite(_)
                | raw::Action::Release(_)
        );
        if step.edge == Edge::End && runs_on_agents {
            let message = format!(
                "the end of `{name}` is not known in advance, because it depends on the agents"
            );
            reader.report_at(
                at,
                message,
                Some(Suggestion::Write(format!("`{name}.start` with an offset"))),
            );
            return None;
        }
        Some((index, delay))
    }

    /// The end of a step's last repetition, given the removals that are scheduled so far. `None` if
    /// the step has no time yet.
    fn end_of(&self, index: usize) -> Option<Result<Duration, &'static str>> {
        self.end_from(index, *self.steps[index].times.last()?)
    }

    /// Like [`Self::end_of`], for the repetition that starts at `last`.
    fn end_from(&self, index: usize, last: Duration) -> Option<Result<Duration, &'static str>> {
        let entry = &self.entries[index].value;
        let rule = match action_of(entry)? {
            raw::Action::Inject(inject) => &inject.injection.rule,
            raw::Action::Crash(crash) => {
                return Some(Ok(
                    last + crash.lasts.valid().map_or(Duration::ZERO, |it| it.value.0)
                ));
            }
            _ => return Some(Ok(last)),
        };
        let is_open_ended = self.is_open_ended(index);
        let expiry = match rule.lasts {
            RuleDuration::For(lasts) => Some(last + lasts),
            RuleDuration::UntilCleared => None,
        };
        let cleared = self.cleared_from(index, last);
        // A rule without `lasts` that a later step clears lasts until that step.
        let expiry = expiry.filter(|_| !(is_open_ended && cleared.is_some()));
        let at_portal = (!rule.fault.site().is_at_node()).then_some(Removal::AtPortal);
        let reset = at_portal.and_then(|removal| self.next_removal(removal, (last, index)));
        let end = [expiry, cleared, reset].into_iter().flatten().min();
        let removals = [Removal::Named(&rule.name), Removal::All]
            .into_iter()
            .chain(at_portal);
        let conditional = removals
            .filter_map(|it| self.conditional_removals.get(&it).copied())
            .min();
        let may_be_extended = is_open_ended && cleared.is_none();
        if conditional
            .is_some_and(|earliest| may_be_extended || end.is_none_or(|end| earliest < end))
        {
            return Some(Err("a step with `once` may clear it"));
        }
        Some(end.ok_or("it lasts until it is cleared, and no later step clears it"))
    }

    /// Whether a fault has no duration of its own.
    fn is_open_ended(&self, index: usize) -> bool {
        injection_of(&self.entries[index].value).is_some_and(|injection| {
            injection.rule.lasts == RuleDuration::UntilCleared
                || injection.written["lasts"].is_null()
        })
    }

    /// The time of the first step that clears the last repetition of a fault.
    fn cleared_at(&self, index: usize) -> Option<Duration> {
        self.cleared_from(index, *self.steps[index].times.last()?)
    }

    fn cleared_from(&self, index: usize, start: Duration) -> Option<Duration> {
        let entries = self.entries;
        let name = &injection_of(&entries[index].value)?.rule.name;
        let after = (start, index);
        [Removal::Named(name), Removal::All]
            .into_iter()
            .filter_map(|removal| self.next_removal(removal, after))
            .min()
    }

    fn next_removal(&self, removal: Removal<'a>, after: Position) -> Option<Duration> {
        Some(self.removals.get(&removal)?.range(after..).next()?.0)
    }

    fn solve(&mut self, reader: &mut Reader) {
        let mut fixed = Vec::new();
        loop {
            while let Some(index) = self.ready.pop() {
                self.advance(index, reader);
            }
            if fixed.len() + self.open_faults.len() > FAULT_ENDS_MAX {
                let message = format!(
                    "steps refer to the ends of more than {FAULT_ENDS_MAX} faults; use `repeat`"
                );
                return reader.report_at(&self.entries[0], message, None);
            }

            // The step that clears an open-ended fault may still be waiting for another fault's
            // end.
            let urgency = |index: &usize| {
                let may_be_extended =
                    self.is_open_ended(*index) && self.cleared_at(*index).is_none();
                (
                    may_be_extended,
                    self.end_of(*index)
                        .and_then(Result::ok)
                        .unwrap_or(Duration::MAX),
                )
            };
            let Some(index) = self.open_faults.iter().copied().min_by_key(urgency) else {
                break;
            };
            self.open_faults.remove(&index);
            let end = self.end_of(index).and_then(Result::ok);
            self.steps[index].end = Some(end.unwrap_or(Duration::MAX));
            fixed.push(index);
            self.wake(index, Edge::End);
        }

        for index in fixed {
            let end = self.steps[index].end.filter(|end| *end != Duration::MAX);
            if end.is_some() && self.end_of(index).and_then(Result::ok) != end {
                let message = "other steps refer to the end of this fault, but the step that clears it depends on that end \
                               or has `once`";
                let fix = "a `lasts` that ends before that step, or a fixed time for that step";
                reader.report_at(
                    &self.entries[index],
                    message,
                    Some(Suggestion::Write(fix.to_owned())),
                );
            }
        }

        self.report_cycles(reader);
    }

    fn wake(&mut self, index: usize, edge: Edge) {
        self.ready
            .extend(self.waiting.remove(&(index, edge)).unwrap_or_default());
    }

    /// Computes a step's times. Returns `None` if it must wait for another step, or has an error.
    fn advance(&mut self, index: usize, reader: &mut Reader) -> Option<()> {
        let entries = self.entries;
        let entry = &entries[index].value;
        self.steps[index].blocked_by = None;
        let start = match (self.steps[index].start, &entry.at) {
            (Some(start), _) => start,
            (None, Slot::Invalid) => return None,
            (None, Slot::Absent) => Duration::ZERO,
            (None, Slot::Valid(at)) => {
                let mut earliest = at.clone();
                if self.awaits_command(entry) {
                    earliest.value.assume_earliest_end();
                    if !matches!((&entry.once, &entry.repeat), (Slot::Absent, Slot::Absent)) {
                        let message =
                            "waits for a command, so the step cannot have `once` or `repeat`";
                        reader.report_at(at, message, None);
                        return None;
                    }
                }
                let start = self.resolve_or_wait(index, &earliest, reader)?;
                self.check_in_run(index, start, "", at, reader)?;
                start
            }
        };
        self.steps[index].start = Some(start);
        self.wake(index, Edge::Start);

        let times = match &entry.repeat {
            Slot::Invalid => return None,
            Slot::Absent => vec![start],
            Slot::Valid(repeat) => self.repetitions(index, start, repeat, reader)?,
        };

        let removal = match action_of(entry) {
            Some(raw::Action::Clear(name)) => Some(Removal::Named(&name.0)),
            Some(raw::Action::ClearFaults) => Some(Removal::All),
            Some(raw::Action::ResetPortal) => Some(Removal::AtPortal),
            _ => None,
        };
        match removal {
            Some(removal) if self.is_conditional(entry) => {
                let earliest = self.conditional_removals.entry(removal).or_insert(start);
                *earliest = start.min(*earliest);
            }
            Some(removal) => {
                let positions = times.iter().map(|time| (*time, index));
                self.removals.entry(removal).or_default().extend(positions);
            }
            None => {}
        }

        self.steps[index].times = times;
        if injection_of(entry).is_none() {
            self.steps[index].end = self.end_of(index).and_then(Result::ok);
        }
        self.wake(index, Edge::End);
        Some(())
    }

    /// Resolves a time of step `waiter`, or queues the step until the time is known.
    fn resolve_or_wait<T: Copy + Into<Duration>>(
        &mut self,
        waiter: usize,
        at: &Located<TimePoint<T>>,
        reader: &mut Reader,
    ) -> Option<Duration> {
        if let Some((relative, named)) = at.value.relative_to_step() {
            let (index, _) = self.look_up(named, at, reader)?;
            let step = &self.steps[index];
            let (known, edge) = match named.edge {
                Edge::Start | Edge::EarliestEnd => (step.start, Edge::Start),
                Edge::End => (step.end, Edge::End),
            };
            if known.is_none() {
                if named.edge == Edge::End && !step.times.is_empty() {
                    self.open_faults.insert(index);
                }
                self.steps[waiter].blocked_by = Some(index);
                self.waiting.entry((index, edge)).or_default().push(waiter);
                return None;
            }
            if let (Edge::End, Some(end)) = (named.edge, known.filter(|end| *end != Duration::MAX))
            {
                return shift(end, relative, at, reader);
            }
        }
        self.resolve(at, reader)
    }

    /// Reports a step that is not before the end of the run. `subject` precedes its time in the
    /// message.
    fn check_in_run<T>(
        &mut self,
        index: usize,
        time: Duration,
        subject: &str,
        at: &Located<T>,
        reader: &mut Reader,
    ) -> Option<()> {
        let Some(duration) = self.duration.filter(|duration| time >= duration.value) else {
            return Some(());
        };
        let time = duration_text(time);
        let end = duration_text(duration.value);
        let message = format!("{subject}{time} is not before the end of the run, {end}");
        self.report_overrun(index, message, at, reader)
    }

    /// Reports a step that does not fit into the run. Returns `Some` if the error is deferred.
    fn report_overrun<T>(
        &mut self,
        index: usize,
        message: String,
        at: &Located<T>,
        reader: &mut Reader,
    ) -> Option<()> {
        let duration = self.duration?;
        if reader.defers_overruns && matches!(duration.origin, Origin::Option(_)) {
            self.steps[index].overrun.get_or_insert(PendingError {
                origin: duration.origin.clone(),
                key: at.path.clone(),
                message,
                suggestion: None,
            });
            return Some(());
        }
        reader.report_at(&at.location_with(duration), message, None);
        None
    }

    fn repetitions(
        &mut self,
        index: usize,
        start: Duration,
        repeat: &Located<raw::Repeat>,
        reader: &mut Reader,
    ) -> Option<Vec<Duration>> {
        let entries = self.entries;
        let entry = &entries[index].value;
        let every = repeat.value.every.valid()?.value.0;
        if let Some(reason) = repeat_conflict(entry, &repeat.value, every) {
            reader.report_at(repeat, reason, None);
            return None;
        }

        let count_before = |end: Duration| {
            let count = end
                .saturating_sub(start)
                .as_micros()
                .div_ceil(every.as_micros());
            u64::try_from(count).unwrap_or(u64::MAX)
        };
        let (count, location) = match (&repeat.value.times, &repeat.value.until) {
            (Slot::Invalid, _) | (_, Slot::Invalid) => return None,
            (Slot::Valid(times), _) => (times.value.get(), repeat.location()),
            (_, Slot::Valid(until)) if let Some(pause) = until.value.before_end_of_run() => {
                self.final_pause = self.final_pause.max(Some(pause));
                let duration = self.duration?;
                let end = duration.value.saturating_sub(pause);
                if end > start {
                    self.resolve(until, reader)?;
                } else {
                    let message = format!(
                        "a run of {} leaves no time between the step's first time, {}, and the last {}",
                        duration_text(duration.value),
                        duration_text(start),
                        duration_text(pause)
                    );
                    self.report_overrun(index, message, until, reader)?;
                }
                (count_before(end).max(1), repeat.location_with(duration))
            }
            (_, Slot::Valid(until)) => {
                let end = self.resolve_or_wait(index, until, reader)?;
                if end <= start {
                    let end = duration_text(end);
                    let start = duration_text(start);
                    reader.report_at(
                        until,
                        format!("{end} is not after the step's first time, {start}"),
                        None,
                    );
                    return None;
                }
                (count_before(end), repeat.location())
            }
            // A step that starts after the end keeps its first time.
            _ => (
                count_before(self.duration?.value).max(1),
                repeat.location_with(self.duration?),
            ),
        };

        let bytes = entry.action_bytes;
        let steps = self.repeated_steps.saturating_add(count);
        let bytes = self
            .repeated_bytes
            .saturating_add(bytes.saturating_mul(count));
        if steps > REPEATED_STEPS_MAX || bytes > REPEATED_BYTES_MAX {
            let message = format!(
                "expands to {count} steps; all repeated steps together are limited to {REPEATED_STEPS_MAX} steps and {} MiB",
                REPEATED_BYTES_MAX >> 20
            );
            let fix = "a longer `every`, or end it earlier with `times` or `until`";
            reader.report_at(&location, message, Some(Suggestion::Write(fix.to_owned())));
            return None;
        }
        self.repeated_steps = steps;
        self.repeated_bytes = bytes;

        let count = u32::try_from(count).ok()?;
        let times: Vec<Duration> = (0..count).map(|number| start + every * number).collect();
        self.check_in_run(
            index,
            *times.last()?,
            "the last repetition at ",
            repeat,
            reader,
        )?;
        Some(times)
    }

    /// Reports each cycle among the steps that still wait. The others wait for a step with an
    /// error.
    fn report_cycles(&self, reader: &mut Reader) {
        let name_of = |index: usize| {
            let entry = &self.entries[index].value;
            let name = entry.name_or_command().map(|name| name.value);
            let name = name.or(injection_of(entry).map(|it| it.rule.name.as_str()));
            format!("`{}`", name.unwrap_or_default())
        };
        let mut is_visited = vec![false; self.steps.len()];
        for first in 0..self.steps.len() {
            let mut path = Vec::new();
            let mut next = Some(first);
            while let Some(index) = next.filter(|index| !is_visited[*index]) {
                is_visited[index] = true;
                path.push(index);
                next = self.steps[index].blocked_by;
            }
            if let Some(entry) = path.iter().position(|index| Some(*index) == next) {
                let mut names: Vec<String> = path[entry..]
                    .iter()
                    .take(CYCLE_NAMES_MAX)
                    .map(|index| name_of(*index))
                    .collect();
                if path.len() - entry > names.len() {
                    names.push("…".to_owned());
                }
                names.push(name_of(path[entry]));
                let message = format!("its time depends on itself: {}", names.join(" -> "));
                let fix = "a time since the start of the run for one of these steps";
                reader.report_at(
                    &self.entries[path[entry]],
                    message,
                    Some(Suggestion::Write(fix.to_owned())),
                );
            }
        }
    }
}

/// The reason why a step cannot repeat as written, if there is one.
fn repeat_conflict(entry: &raw::Entry, repeat: &raw::Repeat, every: Duration) -> Option<String> {
    if !matches!(entry.once, Slot::Absent) {
        return Some(
            "cannot be combined with `once`, whose time is not known in advance; use `at` alone"
                .to_owned(),
        );
    }
    if repeat.times.valid().is_some() && repeat.until.valid().is_some() {
        return Some("has both `times` and `until`; only one is allowed".to_owned());
    }
    if repeat.split.valid().is_some_and(|it| it.value)
        && !matches!(action_of(entry)?, raw::Action::Operation(_))
    {
        return Some("has `split`, which applies only to `operation`; remove it".to_owned());
    }
    let (key, length) = match action_of(entry)? {
        raw::Action::Release(_) => {
            return Some("does not apply to `release`: a version is published once".to_owned());
        }
        raw::Action::Command(_) => {
            return Some("does not apply to `command`; write a loop in the command".to_owned());
        }
        raw::Action::Inject(inject) => match inject.injection.rule.lasts {
            RuleDuration::For(lasts) if !inject.injection.written["lasts"].is_null() => {
                ("lasts", lasts)
            }
            _ => ("when.after", inject.injection.rule.when.after),
        },
        _ => return None,
    };
    (length >= every).then(|| {
        let length = duration_text(length);
        let every = duration_text(every);
        format!("`every` is {every}, but the fault's `{key}` is {length}; `every` must be longer")
    })
}

fn earliest_end(start: Duration) -> Duration {
    Duration::from_secs(start.as_secs() + 1)
}

fn report_no_end<T>(step: &StepEdge, reason: &str, at: &Located<T>, reader: &mut Reader) {
    let message = format!(
        "the end of `{}` is not known in advance: {reason}",
        step.name
    );
    let fix = "a `clear` step with a fixed time, or `lasts`";
    reader.report_at(at, message, Some(Suggestion::Write(fix.to_owned())));
}

/// Applies the offset of `relative` to `base`.
fn shift<T>(
    base: Duration,
    relative: &Relative,
    at: &Located<T>,
    reader: &mut Reader,
) -> Option<Duration> {
    if relative.is_before && relative.offset > base {
        let message = format!(
            "is {} before the start of the run",
            duration_text(relative.offset - base)
        );
        reader.report_at(at, message, None);
    }
    let time = if relative.is_before {
        base.checked_sub(relative.offset)?
    } else {
        base + relative.offset
    };
    reader.resolved_times.insert(relative.clone(), time);
    Some(time)
}
