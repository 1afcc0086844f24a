//! Writes the events of a virtual run: all of them as JSON Lines, or one agent's as text.

mod entry;
mod machines;

use std::fmt::{self, Debug};
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use agent_core::time::Monotonic;
use protocol::id::NodeName;
use protocol::text::printable;
use scenario::Scenario;
use serde::Serialize;

pub(super) use self::entry::Entry;
use crate::panics::lock;
use crate::plan::names::{name_prefix, scenario_names};

#[derive(Debug, thiserror::Error)]
#[error("the run has no agent {node:?}; its agents are {}", ranges.join(", "))]
pub struct UnknownAgent {
    node: String,
    ranges: Vec<String>,
}

/// Receives the events of a run. Each is written before it is handled, so after a panic the last
/// line shows the cause.
#[derive(Clone)]
pub struct Trace {
    /// The agent whose history is written, or `None` for all events as JSON Lines.
    agent: Option<Arc<str>>,
    output: Arc<Mutex<Output>>,
}

struct Output {
    writer: Box<dyn Write + Send>,
    /// The first write error. Nothing is written after it.
    error: Option<io::Error>,
}

#[derive(Serialize)]
struct JsonLine<'a> {
    at_ms: u64,
    agent: &'a NodeName,
    #[serde(flatten)]
    entry: &'a Entry,
}

impl Trace {
    /// Writes all events as JSON Lines. The caller is responsible for buffering.
    pub fn to(writer: impl Write + Send + 'static) -> Self {
        Self {
            agent: None,
            output: Arc::new(Mutex::new(Output {
                writer: Box::new(writer),
                error: None,
            })),
        }
    }

    /// Writes the history of the agent on `node` as text, without timers and routine I/O.
    ///
    /// # Errors
    /// If the scenario has no such node. The message lists the names that it has.
    pub fn for_node(
        scenario: &Scenario,
        node: &str,
        writer: impl Write + Send + 'static,
    ) -> Result<Self, UnknownAgent> {
        let number = node.rsplit('-').next().and_then(|it| it.parse().ok());
        let mut ranges = Vec::new();
        for population in scenario.populations.iter().filter(|it| it.count > 0) {
            let prefix = name_prefix(&population.name);
            let count = population.count;
            let number = number.filter(|number| (1..=count).contains(number));
            let names = number.map(|number| scenario_names(population, number - 1));
            if names.is_some_and(|(_, name)| name == node) {
                return Ok(Self {
                    agent: Some(node.into()),
                    ..Self::to(writer)
                });
            }
            ranges.push(format!("{prefix}-1 to {prefix}-{count}"));
        }
        Err(UnknownAgent {
            node: node.to_owned(),
            ranges,
        })
    }

    /// The node whose history is written.
    pub(super) fn node(&self) -> Option<&str> {
        self.agent.as_deref()
    }

    pub(super) fn is_history(&self) -> bool {
        self.agent.is_some()
    }

    /// Writes an event of `agent`. `entry` is called only if the agent is traced.
    pub(super) fn write(&self, at: Monotonic, agent: &NodeName, entry: impl FnOnce() -> Entry) {
        if self.agent.as_deref().is_some_and(|it| it != agent.as_str()) {
            return;
        }
        let at_ms = at.as_ms();
        let entry = &entry();
        let line = match self.agent {
            Some(_) if entry.is_routine => return,
            // The text can quote the portal.
            Some(_) => Ok(format!("{}  {}", clock(at_ms), printable(&entry.what))),
            None => serde_json::to_string(&JsonLine {
                at_ms,
                agent,
                entry,
            }),
        };
        let mut output = lock(&self.output);
        if output.error.is_none() {
            let line = line.map_err(io::Error::from);
            output.error = line.and_then(|it| writeln!(output.writer, "{it}")).err();
        }
    }

    /// Flushes the writer.
    ///
    /// # Errors
    /// Returns the first error that occurred while writing the trace.
    pub fn finish(&self) -> io::Result<()> {
        let mut output = lock(&self.output);
        match output.error.take() {
            Some(error) => Err(error),
            None => output.writer.flush(),
        }
    }
}

impl Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace").finish_non_exhaustive()
    }
}

/// Formats a time since the start of the run as `H:MM:SS.mmm`.
fn clock(ms: u64) -> String {
    let seconds = ms / 1_000;
    let hours = seconds / 3_600;
    let minutes = seconds / 60 % 60;
    format!("{hours}:{minutes:02}:{:02}.{:03}", seconds % 60, ms % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_carries_into_hours() {
        assert_eq!(clock(7), "0:00:00.007");
        assert_eq!(clock(90_061_500), "25:01:01.500");
    }
}
