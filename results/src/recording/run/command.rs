//! The user's own command that a timeline step ran.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::timeline::{Step, StepStatus};
use crate::base::micros::{Micros, Window};

/// The time that workers get to learn of a command's end, before the measurements that count from
/// it begin.
const NOTICE: Micros = Micros::from_ms(100);

/// By the name of its step, the value of `.end` for each command that has ended by itself.
pub type CommandEnds = BTreeMap<String, Duration>;

/// A command that a step has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CommandRun {
    /// The name of its step.
    pub name: String,
    /// Its start and its end. While it runs, the end is that of the run.
    pub window: Window,
    pub status: CommandStatus,
    /// The last lines of its standard output and standard error, redacted.
    pub output: Vec<String>,
}

/// How a command ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CommandStatus {
    Running,
    /// It exited with this code.
    Exited(i32),
    /// This signal, which the run did not send, ended it.
    Killed(i32),
    /// The end of the run stopped it.
    Stopped,
    /// The operating system could not run it, for this reason.
    Error(String),
}

impl CommandRun {
    pub fn has_failed(&self) -> bool {
        match self.status {
            CommandStatus::Exited(code) => code != 0,
            CommandStatus::Killed(_) | CommandStatus::Error(_) => true,
            CommandStatus::Running | CommandStatus::Stopped => false,
        }
    }

    /// The value of the step's `.end`: a whole second, as time ranges require. `None` unless the
    /// command has ended by itself.
    pub fn end(&self) -> Option<Duration> {
        let has_ended = !matches!(self.status, CommandStatus::Running | CommandStatus::Stopped);
        let seconds = (self.window.until + NOTICE).0.div_ceil(1_000_000);
        has_ended.then_some(Duration::from_secs(seconds))
    }

    /// The commands that these steps have started.
    pub fn all_in(timeline: &[Step]) -> impl Iterator<Item = &Self> {
        timeline.iter().filter_map(|step| match &step.became {
            StepStatus::Done(outcome) => outcome.command.as_deref(),
            StepStatus::ToCome | StepStatus::LeftOut => None,
        })
    }

    pub fn ends_in(timeline: &[Step]) -> CommandEnds {
        let end = |command: &Self| Some((command.name.clone(), command.end()?));
        Self::all_in(timeline).filter_map(end).collect()
    }

    /// Such as `60 s to 74 s, exit code 0`.
    pub fn describe(&self) -> String {
        let whole_seconds = |at: Micros| Micros::from_seconds(at.as_seconds().round() as u64);
        let from = whole_seconds(self.window.from).format_elapsed();
        let until = whole_seconds(self.window.until).format_elapsed();
        match self.status {
            CommandStatus::Running => format!("running since {from}"),
            _ => format!("{from} to {until}, {}", self.status),
        }
    }

    /// Why it prevents a pass, if it has failed.
    pub fn describe_failure(&self) -> Option<String> {
        let output = self.output.last();
        let output = output.map_or_else(String::new, |it| format!("; its last output: {it}"));
        self.has_failed()
            .then(|| format!("command `{}` failed ({}){output}", self.name, self.status))
    }
}

impl fmt::Display for CommandRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command `{}`: {}", self.name, self.describe())
    }
}

impl fmt::Display for CommandStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Running => f.write_str("running"),
            Self::Exited(code) => write!(f, "exit code {code}"),
            Self::Killed(signal) => write!(f, "killed by signal {signal}"),
            Self::Stopped => f.write_str("stopped by the end of the run"),
            Self::Error(reason) => write!(f, "could not run: {reason}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ending(until_ms: u64, status: CommandStatus) -> CommandRun {
        CommandRun {
            name: "deploy".to_owned(),
            window: Window {
                from: Micros::from_ms(60_002),
                until: Micros::from_ms(until_ms),
            },
            status,
            output: Vec::new(),
        }
    }

    #[test]
    fn end_is_a_whole_second_that_workers_can_still_wait_for() {
        for (until_ms, seconds) in [(60_005, 61), (73_900, 74), (73_901, 75)] {
            let end = ending(until_ms, CommandStatus::Exited(1)).end();
            assert_eq!(end, Some(Duration::from_secs(seconds)));
        }
    }

    #[test]
    fn stopped_command_has_neither_failed_nor_ended() {
        let stopped = ending(90_000, CommandStatus::Stopped);
        assert_eq!((stopped.end(), stopped.describe_failure()), (None, None));
    }
}
