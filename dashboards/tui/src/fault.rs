//! Injected faults, as the dashboard displays them.
//!
//! Snapshots do not describe faults, so the caller derives them from its scenario and passes them
//! to [`Screen::set_faults`](crate::Screen::set_faults).

use results::snapshot::Snapshot;
use results::{Micros, Window, pluralize};

/// The period of a fault rule, or the instant of an event such as a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fault {
    pub name: String,
    /// It may end in the future, and is empty for an instant.
    pub window: Window,
    /// A short description, such as `HTTP 426 protocol_too_old on sync requests`.
    pub effect: String,
    /// The effect without its selection, such as `HTTP 426 protocol_too_old`. Faults with the same
    /// one share a band.
    pub summary: String,
    /// The number of agents that the fault selects, if known.
    pub agents: Option<u64>,
    /// Whether `agents` is the expected size of a random selection.
    pub is_estimate: bool,
    /// Whether it is a command that still runs, whose `window` lasts to the end of the run.
    pub has_unknown_end: bool,
    /// The index of the timeline step that injected the fault.
    pub step: Option<usize>,
}

impl Fault {
    /// A fault without details.
    pub fn new(name: String, window: Window) -> Self {
        Self {
            name,
            window,
            effect: String::new(),
            summary: String::new(),
            agents: None,
            is_estimate: false,
            has_unknown_end: false,
            step: None,
        }
    }

    /// The shortest text that says what the fault does.
    pub(crate) fn label(&self) -> &str {
        [&self.summary, &self.effect]
            .into_iter()
            .find(|it| !it.is_empty())
            .unwrap_or(&self.name)
    }

    pub(crate) fn is_active(&self, at: Micros) -> bool {
        self.window.contains(at)
    }

    /// Such as `25 s left`.
    pub(crate) fn time_left(&self, now: &Snapshot) -> String {
        if self.has_unknown_end {
            "running".to_owned()
        } else if self.window.until >= now.duration {
            "until the end".to_owned()
        } else {
            format!("{} left", countdown(self.window.until, now.at))
        }
    }

    /// Such as `~300 agents`.
    pub(crate) fn agent_count(&self) -> Option<String> {
        let sign = if self.is_estimate { "~" } else { "" };
        Some(format!("{sign}{}", pluralize(self.agents?, "agent")))
    }
}

/// The time from `now` to a later instant, in whole seconds and at least one.
pub(crate) fn countdown(to: Micros, now: Micros) -> Micros {
    Micros::from_seconds((to.since(now).as_seconds().round() as u64).max(1))
}
