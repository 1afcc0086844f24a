//! The times of an expectation that count from the end of a command.

use std::time::Duration;

use results::run::CommandEnds;

use super::each_agent::Trigger;
use super::expectation::{Expectation, Expected};
use super::time_range::TimeRange;
use crate::format::form::time::TimePoint;
use crate::format::form::{Reader, Slot};
use crate::format::raw;
use crate::timeline::command::AfterCommand;
use crate::timeline::schedule::Schedule;

/// By key, the times that only the run can resolve.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommandTimes {
    pub(super) after: Option<AfterCommand>,
    pub(super) from: Option<AfterCommand>,
    pub(super) to: Option<AfterCommand>,
    /// Why the expectation cannot fail with the ends that are known so far.
    pub(super) undecidable: Option<String>,
}

impl CommandTimes {
    /// Takes such times out of `raw`, and leaves their earliest values for validation. Any that
    /// stay are reported when they are resolved.
    pub(super) fn take(
        raw: &mut raw::Expect,
        schedule: &Schedule<'_>,
        reader: &mut Reader,
    ) -> Self {
        use raw::Expect as Raw;

        let mut times = Self::default();
        let (from, to) = match raw {
            Raw::Latency(spec) => (&mut spec.from, &mut spec.to),
            // With `per`, the limit depends on the length of the range.
            Raw::Count(spec) if matches!(spec.per, Slot::Absent) => (&mut spec.from, &mut spec.to),
            Raw::Share(spec) => (&mut spec.from, &mut spec.to),
            Raw::Throughput(spec) => (&mut spec.from, &mut spec.to),
            Raw::Staleness(spec) => (&mut spec.from, &mut spec.to),
            Raw::SyncDeficit(spec) => (&mut spec.from, &mut spec.to),
            Raw::Agents(spec) => (&mut spec.from, &mut spec.to),
            Raw::Retries(spec) => (&mut spec.from, &mut spec.to),
            Raw::Peak(spec) => (&mut spec.from, &mut spec.to),
            Raw::EachAgent(spec) => {
                let mut trigger = spec.trigger_time();
                times.after = take_time(&mut trigger, schedule, reader);
                spec.set_trigger_time(trigger);
                (&mut spec.from, &mut spec.to)
            }
            Raw::Recovery(spec) => {
                times.after = take_time(&mut spec.after, schedule, reader);
                return times;
            }
            _ => return times,
        };
        times.from = take_time(from, schedule, reader);
        times.to = take_time(to, schedule, reader);
        times
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &AfterCommand> {
        [&self.after, &self.from, &self.to].into_iter().flatten()
    }

    pub(crate) fn delays_mut(&mut self) -> impl Iterator<Item = &mut Duration> {
        let times = [&mut self.after, &mut self.from, &mut self.to];
        times.into_iter().flatten().map(|time| &mut time.delay)
    }
}

fn take_time<T>(
    slot: &mut Slot<TimePoint<T>>,
    schedule: &Schedule<'_>,
    reader: &mut Reader,
) -> Option<AfterCommand> {
    let Slot::Valid(written) = slot else {
        return None;
    };
    let time = schedule.after_command(&written.value)?;
    if time.delay.subsec_nanos() > 0 {
        reader.report_at(written, "is not a whole second", None);
    }
    written.value.assume_earliest_end();
    Some(time)
}

impl Expectation {
    pub(crate) fn move_command_times(&mut self, ends: &CommandEnds, run_end: Duration) {
        let resolve = |time: &Option<AfterCommand>| {
            let time = time.as_ref()?.time(ends);
            Some(time.map_or(run_end, |it| it.min(run_end)))
        };
        self.command_times.undecidable = None;
        if let Some(range) = self.expected.during_mut() {
            *range = TimeRange {
                from: resolve(&self.command_times.from).or(range.from),
                to: resolve(&self.command_times.to).or(range.to),
            };
        }
        match (&mut self.expected, resolve(&self.command_times.after)) {
            (Expected::Recovery { after, within, .. }, Some(time)) => {
                *after = time;
                let is_cut_short = time + *within > run_end;
                self.command_times.undecidable = is_cut_short
                    .then(|| "its deadline is after the end of the run; run longer".to_owned());
            }
            (Expected::EachAgent(rule), Some(time)) => rule.trigger = Trigger::Time(time),
            _ => {}
        }
        let CommandTimes { after, from, .. } = &self.command_times;
        if let Some(start) = after.iter().chain(from).find(|it| it.time(ends).is_none()) {
            let reason = format!("command `{}` has not finished", start.step);
            self.command_times.undecidable = Some(reason);
        }
    }
}
