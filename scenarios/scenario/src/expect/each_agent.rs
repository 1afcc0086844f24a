//! The `each_agent` expectation: after a trigger, each agent does something within a time, or does
//! not do it for a time.
//!
//! - `pattern`: the requests that are a trigger or a reaction.
//! - `parse`: the form in a scenario file.
//! - `monitor`: one agent's progress, in constant memory. The metrics collector feeds it.
//! - `subject`: the operation or document of a step that is the trigger.
//! - `standing`: the result for one agent.
//! - `faults`: the agents and the requests that a fault reaches.
//! - `describe`: the wording.
//! - `evaluate`: the verdict on the sum of all agents.
//! - `advice`: what to change if there is no verdict.
//! - `needs`: what the scenario must provide.
//! - `deadline`: a deadline that no correct agent can meet.

mod advice;
mod deadline;
mod describe;
mod evaluate;
mod faults;
mod monitor;
mod needs;
pub(crate) mod parse;
pub(crate) mod pattern;
mod standing;
mod subject;

use std::time::Duration;

use results::Micros;

pub use self::evaluate::Stage;
pub use self::monitor::{AgentMonitor, Reaction, StopCause};
pub use self::pattern::{EndedRequest, RequestContent, RequestPattern};
pub use self::standing::{Observation, Standing};
pub use self::subject::{DocumentStatus, StepDocument, Subject};
use crate::expect::time_range::TimeRange;
use crate::setup::share::Share;

/// An expectation about each agent that meets a trigger.
#[derive(Debug, Clone, PartialEq)]
pub struct EachAgent {
    pub trigger: Trigger,
    /// Only this occurrence of the trigger counts for each agent, starting at 1. `None` means all
    /// of them.
    pub nth: Option<u64>,
    pub reaction: RequestPattern,
    /// Set if the reaction counts only for the operation or document of the step that is the
    /// trigger.
    pub subject: Option<Subject>,
    /// The number of matching requests that make up the reaction.
    pub count: u64,
    pub timing: Timing,
    /// The share of the triggered agents that must comply.
    pub share: Share,
    /// The period in which triggers count. A reaction may come later.
    pub during: TimeRange,
}

/// The event from which an agent's time runs.
#[derive(Debug, Clone, PartialEq)]
pub enum Trigger {
    /// One of the agent's requests.
    Request(RequestPattern),
    /// The timeline step with this name, for the agents that it selects.
    Step(String),
    /// A request that the fault with this name affects.
    FaultyRequest(String),
    /// The start of the fault with this name, for the agents that it selects.
    FaultStart(String),
    /// This time since the start of the run.
    Time(Duration),
}

/// Whether the reaction is required or forbidden, and for how long after the trigger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timing {
    Within(Duration),
    NotFor(Duration),
    /// Forbidden for the rest of the run.
    Never,
}

impl Timing {
    fn limit(self) -> Option<Micros> {
        match self {
            Self::Within(limit) | Self::NotFor(limit) => Some(limit.into()),
            Self::Never => None,
        }
    }
}

impl Trigger {
    fn is_request(&self) -> bool {
        matches!(self, Self::Request(_) | Self::FaultyRequest(_))
    }

    /// The name of its step or fault.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Step(name) | Self::FaultyRequest(name) | Self::FaultStart(name) => Some(name),
            Self::Request(_) | Self::Time(_) => None,
        }
    }

    pub fn pattern(&self) -> Option<&RequestPattern> {
        match self {
            Self::Request(pattern) => Some(pattern),
            Self::Step(_) | Self::FaultyRequest(_) | Self::FaultStart(_) | Self::Time(_) => None,
        }
    }
}

impl EachAgent {
    /// The reaction, and the trigger if it is a request.
    pub fn patterns(&self) -> impl Iterator<Item = &RequestPattern> {
        self.trigger.pattern().into_iter().chain([&self.reaction])
    }

    pub(crate) fn patterns_mut(&mut self) -> impl Iterator<Item = &mut RequestPattern> {
        let trigger = match &mut self.trigger {
            Trigger::Request(pattern) => Some(pattern),
            _ => None,
        };
        trigger.into_iter().chain([&mut self.reaction])
    }

    /// All of its times and durations, so that they can be scaled.
    pub(crate) fn times_mut(&mut self) -> impl Iterator<Item = &mut Duration> {
        let trigger = match &mut self.trigger {
            Trigger::Time(time) => Some(time),
            _ => None,
        };
        let limit = match &mut self.timing {
            Timing::Within(limit) | Timing::NotFor(limit) => Some(limit),
            Timing::Never => None,
        };
        let times = [
            trigger,
            limit,
            self.during.from.as_mut(),
            self.during.to.as_mut(),
        ];
        times.into_iter().flatten()
    }

    pub fn requires_reaction(&self) -> bool {
        matches!(self.timing, Timing::Within(_))
    }

    /// Whether a step or a time triggers an agent that started at `started_at`, or has not started
    /// yet.
    pub fn reaches(&self, trigger: Micros, started_at: Option<Micros>) -> bool {
        if self.trigger != Trigger::Time(Duration::ZERO) {
            return started_at.is_some_and(|it| it <= trigger);
        }
        // No agent runs before the start of the run, so that time stands for the whole fleet.
        let runs_in_period = |start: Micros| self.timing.limit().is_none_or(|limit| start < limit);
        self.requires_reaction() || started_at.is_some_and(runs_in_period)
    }

    /// Whether a request that matches both the trigger and, `delay` later, the reaction leaves the
    /// agent nothing to do. That is so if the reaction is a state that the agent must reach, and
    /// not if it is a further request.
    fn is_satisfied_by_trigger(&self, request: &EndedRequest, delay: Micros) -> bool {
        let reaction = &self.reaction;
        let is_state = self.count == 1 && reaction.attempt.is_none() && reaction.is_about_report();
        // Otherwise no agent could fail.
        let is_news = self
            .trigger
            .pattern()
            .is_none_or(|it| !it.implies_report(reaction));
        // The next report repeats a state, but an event that the portal did not accept is still
        // owed.
        let is_delivered = reaction.operation.is_none() || request.outcome.is_success();
        let is_in_time = matches!(self.timing, Timing::Within(limit) if delay <= limit.into());
        is_state && is_news && is_delivered && is_in_time
    }
}
