//! Steps that run a command of the user's, and the times that count from the end of one.
//!
//! A scenario has only the command's name. Its end is known only during the run, so validation
//! assumes the earliest end, and a run moves each such time with [`Scenario::with_command_ends`].

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use results::run::{Capability, CommandEnds, Unavailable};

use super::entry::condition::Condition;
use super::entry::{Action, TimelineEntry};
use crate::Scenario;
use crate::format::form::leaf::duration_text;

/// A time such as `deploy.end + 10s`, where `deploy` runs a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AfterCommand {
    /// The name of the step.
    pub step: String,
    pub delay: Duration,
}

impl AfterCommand {
    /// The time since the start of the run, once the command has ended.
    pub fn time(&self, ends: &CommandEnds) -> Option<Duration> {
        Some(*ends.get(&self.step)? + self.delay)
    }
}

impl fmt::Display for AfterCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.end", self.step)?;
        if self.delay.is_zero() {
            return Ok(());
        }
        write!(f, " + {}", duration_text(self.delay))
    }
}

impl TimelineEntry {
    /// The end of a command that the step waits for, if it does.
    pub fn awaited_command(&self) -> Option<&AfterCommand> {
        match self.once.as_ref()? {
            Condition::AfterCommand(time) => Some(time),
            Condition::Fleet(_) => None,
        }
    }
}

impl Scenario {
    /// The names of the commands that its steps run.
    pub fn commands(&self) -> BTreeSet<&str> {
        let names = self.actions().filter_map(|action| match action {
            Action::Command(name) => Some(name.as_str()),
            _ => None,
        });
        names.collect()
    }

    /// What a run lacks that cannot run commands, for this `reason`.
    pub fn without_commands(&self, reason: &str) -> Unavailable {
        let lack = (!self.commands().is_empty()).then(|| (Capability::Command, reason.to_owned()));
        lack.into_iter().collect()
    }

    /// What a run in virtual time lacks.
    pub fn unavailable_in_simulation(&self) -> Unavailable {
        self.without_commands("a simulation cannot run a command; use `loadgen run`")
    }

    /// The times of steps and expectations that count from the end of a command.
    pub fn times_after_commands(&self) -> impl Iterator<Item = &AfterCommand> {
        let of_steps = self
            .timeline
            .iter()
            .filter_map(TimelineEntry::awaited_command);
        of_steps.chain(self.expect.iter().flat_map(|it| it.command_times.iter()))
    }

    /// The scenario in which expectations count from these ends. A command that has not ended
    /// lasts until the end of the run.
    pub fn with_command_ends(&self, ends: &CommandEnds) -> Cow<'_, Self> {
        let mut scenario = Cow::Borrowed(self);
        if self.times_after_commands().next().is_some() {
            for expectation in &mut scenario.to_mut().expect {
                expectation.move_command_times(ends, self.duration);
            }
        }
        scenario
    }
}
