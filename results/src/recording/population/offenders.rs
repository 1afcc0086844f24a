//! Tracks the agents that violate an expectation, so that a failed expectation can name them.
//!
//! Expectations are aggregates, but the agents with slow or failed requests, or with the longest
//! downtime, are the starting point for debugging. The backend checks each request, and each agent
//! once per second, and stores only the worst offenders.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use protocol::endpoint::Endpoint;

use crate::base::micros::{Micros, Window};
use crate::recording::population::worst::WorstAgents;
use crate::recording::traffic::samples::Sample;
use crate::recording::traffic::series::Gauge;
use protocol::outcome::Outcome;

/// Agent behaviour that an expectation limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Unwanted")]
pub struct ViolationRule {
    /// The endpoint; null for all.
    pub endpoint: Option<Endpoint>,
    /// The kind of violation.
    pub what: ViolationKind,
    /// The period to which the limit applies.
    pub during: Period,
}

/// A kind of violation by a request or an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Wrong")]
pub enum ViolationKind {
    /// The request had this outcome.
    Ended(Outcome),
    /// The request failed.
    Unsuccessful,
    /// The request had this outcome and exceeded this service time.
    Service(Outcome, Micros),
    /// The request had this outcome and exceeded this response time.
    Response(Outcome, Micros),
    /// Establishing the connection took longer than this.
    Connect(Micros),
    /// The agent was in this state at the end of a second.
    Is(Gauge),
    /// The agent was not in this state.
    IsNot(Gauge),
    /// The agent had no successful sync for longer than this.
    WithoutSync(Micros),
    /// The agent had not applied a document this long after it was set.
    WithoutDocument(Micros),
}

/// The period of a run to which a limit applies.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "During")]
pub enum Period {
    /// The whole run.
    Run,
    /// The measurement window. Requests count by their scheduled time.
    Window,
    /// This time window. Requests count by their end time.
    Part(Window),
}

/// Agents that violated a limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Offenders {
    /// The violated limit.
    // The name reads as "offenders of this rule".
    pub of: ViolationRule,
    /// The agents, with the longest durations first.
    pub agents: WorstAgents,
}

impl ViolationRule {
    /// If the request violates the rule, returns its duration, or zero for a rule without a
    /// duration. `window` is the run's measurement window.
    #[inline]
    pub fn check_request(&self, sample: &Sample, window: Window) -> Option<Micros> {
        let duration = self.what.check_request(sample)?;
        self.covers(sample.endpoint, sample.intended, sample.ended, window)
            .then_some(duration)
    }

    /// Whether the rule applies to a request. `window` is the run's measurement window.
    #[inline]
    pub fn covers(&self, endpoint: Endpoint, due: Micros, ended: Micros, window: Window) -> bool {
        let is_in_period = match self.during {
            Period::Run => true,
            Period::Window => window.contains(due),
            Period::Part(part) => part.contains(ended),
        };
        is_in_period && self.endpoint.is_none_or(|it| it == endpoint)
    }

    /// The state to check at the end of a second, and whether being in it is the violation. Returns
    /// `None` if the rule is not about states or does not apply at `at`. `window` is the run's
    /// measurement window.
    pub fn state(&self, at: Micros, window: Window) -> Option<(Gauge, bool)> {
        let is_in_period = match self.during {
            Period::Run => true,
            Period::Window => window.contains(at),
            Period::Part(part) => part.contains(at),
        };
        match self.what {
            ViolationKind::Is(state) if is_in_period => Some((state, true)),
            ViolationKind::IsNot(state) if is_in_period => Some((state, false)),
            _ => None,
        }
    }

    /// Checks a period from `since` to `at` without a successful sync. If it is too long, returns
    /// the start of the violation and the length of the gap.
    pub fn check_sync_gap(
        &self,
        since: Micros,
        at: Micros,
        run: Window,
    ) -> Option<(Micros, Micros)> {
        let ViolationKind::WithoutSync(limit) = self.what else {
            return None;
        };
        let part = match self.during {
            Period::Part(part) => part,
            Period::Run | Period::Window => run,
        };
        let gap = part
            .clamped_duration(since, at)
            .filter(|gap| *gap > limit)?;
        Some(((since + limit).max(part.from), gap))
    }

    /// Checks the wait for a document that was set at `since`. If it is too long, returns the start
    /// of the violation and the length of the wait.
    pub fn check_document_wait(&self, since: Micros, waited: Micros) -> Option<(Micros, Micros)> {
        match self.what {
            ViolationKind::WithoutDocument(limit) if waited > limit => {
                Some((since + limit, waited))
            }
            _ => None,
        }
    }

    /// Limits the rule's time window to the part up to `now`.
    #[must_use]
    pub fn truncated_at(mut self, now: Micros) -> Self {
        if let Period::Part(part) = &mut self.during {
            *part = part.truncated_at(now);
        }
        self
    }
}

impl ViolationKind {
    #[inline]
    fn check_request(self, sample: &Sample) -> Option<Micros> {
        let (is_violation, duration) = match self {
            ViolationKind::Ended(outcome) => (sample.outcome == outcome, Micros::ZERO),
            ViolationKind::Unsuccessful => {
                let is_violation =
                    !sample.outcome.is_success() && sample.outcome != Outcome::Aborted;
                (is_violation, Micros::ZERO)
            }
            ViolationKind::Service(outcome, limit) => {
                let duration = sample.ended.since(sample.first_byte_out?);
                (sample.outcome == outcome && duration > limit, duration)
            }
            ViolationKind::Response(outcome, limit) => {
                let duration = sample.ended.since(sample.intended);
                (sample.outcome == outcome && duration > limit, duration)
            }
            ViolationKind::Connect(limit) => {
                let duration = sample.connect?.total;
                (duration > limit, duration)
            }
            ViolationKind::Is(_)
            | ViolationKind::IsNot(_)
            | ViolationKind::WithoutSync(_)
            | ViolationKind::WithoutDocument(_) => {
                return None;
            }
        };
        is_violation.then_some(duration)
    }
}

impl Offenders {
    /// Creates an empty list for `rule`.
    pub fn of(rule: ViolationRule) -> Self {
        Self {
            of: rule,
            agents: WorstAgents::default(),
        }
    }

    /// Merges another shard's offenders.
    pub(crate) fn add_all(ours: &mut Vec<Offenders>, theirs: &[Offenders]) {
        for offenders in theirs {
            match ours.iter_mut().find(|ours| ours.of == offenders.of) {
                Some(ours) => ours.agents.add(&offenders.agents),
                None => ours.push(offenders.clone()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording::traffic::samples::ConnectTimes;

    #[test]
    fn check_request_applies_kind_period_and_endpoint() {
        use Outcome::{Ok, Reset};

        let s = Micros::from_seconds;
        let window = Window {
            from: s(10),
            until: s(60),
        };
        // Scheduled at 9 s, started at 11 s, finished at 14 s.
        let sample = Sample {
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
            ..sample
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
            Period::Part(Window {
                from: s(from),
                until: s(until),
            })
        };
        let rows = [
            (ViolationKind::Ended(Ok), Period::Run, sample, Some(0)),
            (ViolationKind::Ended(Ok), Period::Window, sample, None),
            (ViolationKind::Ended(Ok), part(14, 15), sample, Some(0)),
            (ViolationKind::Ended(Ok), part(9, 14), sample, None),
            (ViolationKind::Ended(Reset), Period::Run, sample, None),
            (ViolationKind::Unsuccessful, Period::Run, sample, None),
            (ViolationKind::Unsuccessful, Period::Window, reset, Some(0)),
            (ViolationKind::Service(Ok, s(3)), Period::Run, sample, None),
            (
                ViolationKind::Service(Ok, s(2)),
                Period::Run,
                sample,
                Some(3),
            ),
            (ViolationKind::Response(Ok, s(5)), Period::Run, sample, None),
            (
                ViolationKind::Response(Ok, s(4)),
                Period::Run,
                sample,
                Some(5),
            ),
            (ViolationKind::Response(Ok, s(1)), Period::Run, reset, None),
            (ViolationKind::Connect(s(1)), Period::Run, sample, None),
            (
                ViolationKind::Connect(s(1)),
                Period::Run,
                connected,
                Some(2),
            ),
            (ViolationKind::Connect(s(2)), Period::Run, connected, None),
        ];
        for (kind, period, sample, seconds) in rows {
            for (endpoint, applies) in [
                (None, true),
                (Some(Endpoint::Sync), true),
                (Some(Endpoint::Events), false),
            ] {
                let rule = ViolationRule {
                    endpoint,
                    what: kind,
                    during: period,
                };
                let expected = seconds.filter(|_| applies).map(s);
                assert_eq!(rule.check_request(&sample, window), expected, "{rule:?}");
            }
        }
    }
}
