//! What an expectation does not want of single agents, so that whoever did it can be told by name once it breaks.
//!
//! A request that is slow or fails is one of many, and so is an agent that is down; whose requests are, and who is down the
//! longest, is a place to look. Who runs a fleet looks at each request, and each second at each agent, and keeps no more than
//! that.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use protocol::endpoint::Endpoint;

use crate::micros::{Micros, Window};
use crate::outcome::Outcome;
use crate::samples::Sample;
use crate::series::Gauge;
use crate::worst::Worst;

/// Agent behaviour that an expectation limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unwanted {
    /// The endpoint; null for all.
    pub endpoint: Option<Endpoint>,
    /// The kind of violation.
    pub what: Wrong,
    /// The part of the run that it belongs to.
    pub during: During,
}

/// A kind of violation by a request or an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Wrong {
    /// The request had this outcome.
    Ended(Outcome),
    /// The request failed.
    Unsuccessful,
    /// The request had this outcome and exceeded this service time.
    Service(Outcome, Micros),
    /// The request had this outcome and exceeded this response time.
    Response(Outcome, Micros),
    /// Its connection took longer than this to make.
    Connect(Micros),
    /// The agent was in this state at the end of a second.
    Is(Gauge),
    /// The agent was not in this state.
    IsNot(Gauge),
    /// It was without a successful sync for longer than this.
    WithoutSync(Micros),
    /// It was without a document for longer than this after that was set.
    WithoutDocument(Micros),
}

/// Which requests and seconds belong to a part of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum During {
    /// All of them.
    Run,
    /// Requests that were due inside the window, and its seconds.
    Window,
    /// Requests that ended in this part, and its seconds.
    Part(Window),
}

/// Agents that violated a limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Offenders {
    /// A description.
    pub of: Unwanted,
    /// The agents, with the longest durations first.
    pub agents: Worst,
}

impl Unwanted {
    /// Whether a request is one, in a run that judges `window`; then by how long it took, which is zero where that is not the
    /// question.
    #[inline]
    pub fn weigh(&self, call: &Sample, window: Window) -> Option<Micros> {
        let took = self.what.weigh(call)?;
        let is_in_time = match self.during {
            During::Run => true,
            During::Window => window.holds(call.intended),
            During::Part(part) => part.holds(call.ended),
        };
        let is_there = self
            .endpoint
            .is_none_or(|endpoint| endpoint == call.endpoint);
        (is_in_time && is_there).then_some(took)
    }

    /// The state that is looked at when a second is over, and whether it is wrong to be in it; none where it is about something
    /// else, or another part of a run that judges `window`.
    pub fn state(&self, at: Micros, window: Window) -> Option<(Gauge, bool)> {
        let is_in_time = match self.during {
            During::Run => true,
            During::Window => window.holds(at),
            During::Part(part) => part.holds(at),
        };
        match self.what {
            Wrong::Is(state) if is_in_time => Some((state, true)),
            Wrong::IsNot(state) if is_in_time => Some((state, false)),
            _ => None,
        }
    }

    /// Since when an agent was without a successful sync for too long, and for how long in all, that had none from `since` to `at`
    /// in this run; none where that was in time.
    pub fn gap(&self, since: Micros, at: Micros, run: Window) -> Option<(Micros, Micros)> {
        let Wrong::WithoutSync(limit) = self.what else {
            return None;
        };
        let part = match self.during {
            During::Part(part) => part,
            During::Run | During::Window => run,
        };
        let gap = part.lasted(since, at).filter(|gap| *gap > limit)?;
        Some(((since + limit).max(part.from), gap))
    }

    /// The same of one that was without a document for so long after that was set.
    pub fn wait(&self, since: Micros, waited: Micros) -> Option<(Micros, Micros)> {
        match self.what {
            Wrong::WithoutDocument(limit) if waited > limit => Some((since + limit, waited)),
            _ => None,
        }
    }

    /// The same in a run that has come no further than `now`.
    #[must_use]
    pub fn by(mut self, now: Micros) -> Self {
        if let During::Part(part) = &mut self.during {
            *part = part.by(now);
        }
        self
    }
}

impl Wrong {
    #[inline]
    fn weigh(self, call: &Sample) -> Option<Micros> {
        let (is, took) = match self {
            Wrong::Ended(outcome) => (call.outcome == outcome, Micros::ZERO),
            Wrong::Unsuccessful => {
                let is = !call.outcome.is_success() && call.outcome != Outcome::Aborted;
                (is, Micros::ZERO)
            }
            Wrong::Service(outcome, limit) => {
                let took = call.ended.since(call.first_byte_out?);
                (call.outcome == outcome && took > limit, took)
            }
            Wrong::Response(outcome, limit) => {
                let took = call.ended.since(call.intended);
                (call.outcome == outcome && took > limit, took)
            }
            Wrong::Connect(limit) => {
                let took = call.connect?.total;
                (took > limit, took)
            }
            Wrong::Is(_) | Wrong::IsNot(_) | Wrong::WithoutSync(_) | Wrong::WithoutDocument(_) => {
                return None;
            }
        };
        is.then_some(took)
    }
}

impl Offenders {
    /// Nobody has done it yet.
    pub fn of(unwanted: Unwanted) -> Self {
        Self {
            of: unwanted,
            agents: Worst::default(),
        }
    }

    /// Adds those of another part of the fleet.
    pub(crate) fn add_all(mine: &mut Vec<Offenders>, theirs: &[Offenders]) {
        for offenders in theirs {
            match mine.iter_mut().find(|mine| mine.of == offenders.of) {
                Some(mine) => mine.agents.add(&offenders.agents),
                None => mine.push(offenders.clone()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::ConnectTimes;

    #[test]
    fn a_request_is_weighed_by_what_is_asked_of_it() {
        use Outcome::{Ok, Reset};

        let s = Micros::from_seconds;
        let window = Window {
            from: s(10),
            until: s(60),
        };
        // Due at 9 s, started at 11 s, ended at 14 s.
        let call = Sample {
            endpoint: Endpoint::Sync,
            outcome: Ok,
            intended: s(9),
            started: s(11),
            first_byte_out: Some(s(11)),
            ended: s(14),
            connect: None,
        };
        let reset = Sample {
            outcome: Reset,
            intended: s(10),
            ..call
        };
        let connected = Sample {
            connect: Some(ConnectTimes {
                total: s(2),
                dns: None,
                tcp: None,
                tls: None,
            }),
            ..reset
        };
        let part = |from, until| {
            During::Part(Window {
                from: s(from),
                until: s(until),
            })
        };
        let rows = [
            (Wrong::Ended(Ok), During::Run, call, Some(0)),
            (Wrong::Ended(Ok), During::Window, call, None),
            (Wrong::Ended(Ok), part(14, 15), call, Some(0)),
            (Wrong::Ended(Ok), part(9, 14), call, None),
            (Wrong::Ended(Reset), During::Run, call, None),
            (Wrong::Unsuccessful, During::Run, call, None),
            (Wrong::Unsuccessful, During::Window, reset, Some(0)),
            (Wrong::Service(Ok, s(3)), During::Run, call, None),
            (Wrong::Service(Ok, s(2)), During::Run, call, Some(3)),
            (Wrong::Response(Ok, s(5)), During::Run, call, None),
            (Wrong::Response(Ok, s(4)), During::Run, call, Some(5)),
            (Wrong::Response(Ok, s(1)), During::Run, reset, None),
            (Wrong::Connect(s(1)), During::Run, call, None),
            (Wrong::Connect(s(1)), During::Run, connected, Some(2)),
            (Wrong::Connect(s(2)), During::Run, connected, None),
        ];
        for (what, during, call, weight) in rows {
            for (endpoint, is_it) in [
                (None, true),
                (Some(Endpoint::Sync), true),
                (Some(Endpoint::Events), false),
            ] {
                let unwanted = Unwanted {
                    endpoint,
                    what,
                    during,
                };
                let due = weight.filter(|_| is_it).map(s);
                assert_eq!(unwanted.weigh(&call, window), due, "{unwanted:?}");
            }
        }
    }
}
