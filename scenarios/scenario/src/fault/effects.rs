//! What each fault can do to a request, so that the target is not blamed for it.

use std::time::Duration;

use protocol::limits::REQUEST_SECONDS_MAX;
use protocol::outcome::{Class, Outcome};
use protocol::problem::ProblemCode;

use super::catalog::Fault;
use crate::setup::node::Cost;

const TIMEOUT: Duration = Duration::from_secs(REQUEST_SECONDS_MAX);
/// A shorter delay does not explain a timeout.
const LONG_DELAY: Duration = Duration::from_secs(1);
pub const TIMEOUTS: [Outcome; 2] = [Outcome::TimedOutAnswer, Outcome::TimedOutConnect];

#[derive(Debug, Default)]
pub struct Effects {
    /// The failures that it can cause.
    pub outcomes: Vec<Outcome>,
    /// The only HTTP status of those failures, if it has one.
    pub status: Option<u16>,
    /// The longest time that it usually adds.
    pub delay: Duration,
    /// Whether the target itself sends those failures, as its correct response.
    pub is_indirect: bool,
    /// Whether the failures go on after it.
    pub is_permanent: bool,
}

impl Effects {
    pub fn failing(outcomes: &[Outcome]) -> Self {
        Self {
            outcomes: outcomes.to_vec(),
            ..Self::default()
        }
    }

    /// No fault exhausts the generator's resources or breaks name resolution.
    pub fn breaking_connections(others: &[Outcome]) -> Self {
        let mut effects = Self::failing(others);
        effects
            .outcomes
            .extend(Outcome::ALL.iter().filter(|outcome| {
                outcome.class() == Class::Transport
                    && !matches!(
                        outcome,
                        Outcome::ClientPorts | Outcome::ClientFiles | Outcome::Dns
                    )
            }));
        effects
    }

    /// Like [`Self::breaking_connections`], for a fault that needs a connection to have been
    /// accepted.
    fn breaking_open_connections(others: &[Outcome]) -> Self {
        let mut effects = Self::breaking_connections(others);
        effects.outcomes.retain(|it| *it != Outcome::ConnectRefused);
        effects
    }

    fn responding(status: u16, outcomes: &[Outcome]) -> Self {
        Self {
            status: Some(status),
            ..Self::failing(outcomes)
        }
    }

    pub fn rejecting_for_good(codes: &[ProblemCode]) -> Self {
        Self {
            outcomes: codes.iter().copied().map(Outcome::Problem).collect(),
            status: None,
            delay: Duration::ZERO,
            is_indirect: true,
            is_permanent: true,
        }
    }

    fn delaying(delay: Duration) -> Self {
        let outcomes: &[_] = if delay >= LONG_DELAY { &TIMEOUTS } else { &[] };
        Self {
            delay,
            ..Self::failing(outcomes)
        }
    }
}

/// How a fault can leave a request without a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Silence {
    /// No wait would be long enough.
    Drops,
    /// The response comes too late.
    Delays,
}

/// The effect of a fault as an agent experiences it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Symptom {
    /// No request fails or waits.
    None,
    /// The node is down for a while. No request fails or waits.
    NodeDown,
    /// The agent cannot connect.
    Unreachable,
    FailedHandshake,
    /// The connection ends before the response does, usually with this outcome.
    Disconnected(Outcome),
    /// The response stops, and the connection stays open.
    Stalled,
    /// The response's bytes are damaged.
    Corrupted,
    /// The response comes when the rule ends.
    Withheld,
    /// The response comes in small pieces.
    Trickled,
    Delayed(Cost),
    /// An injected protocol error.
    Problem(ProblemCode),
    /// An HTML page with this status.
    Page(u64),
    Redirected,
    /// The response arrives intact, and the agent may reject its content.
    InvalidResponse,
    /// The portal correctly rejects the agent from now on.
    Revoked,
    /// The portal may correctly reject the time of a request.
    ClockSkew,
}

impl Fault {
    pub(crate) fn silence(&self) -> Option<Silence> {
        match self.properties().symptom {
            Symptom::Unreachable
            | Symptom::FailedHandshake
            | Symptom::Disconnected(_)
            | Symptom::Stalled
            | Symptom::Corrupted => Some(Silence::Drops),
            Symptom::Withheld | Symptom::Trickled | Symptom::Delayed(_) => Some(Silence::Delays),
            Symptom::None
            | Symptom::NodeDown
            | Symptom::Problem(_)
            | Symptom::Page(_)
            | Symptom::Redirected
            | Symptom::InvalidResponse
            | Symptom::Revoked
            | Symptom::ClockSkew => None,
        }
    }

    /// Whether the outcome of a request shows that this fault affected it.
    pub(crate) fn fails_requests(&self) -> bool {
        match self.properties().symptom {
            Symptom::Unreachable
            | Symptom::FailedHandshake
            | Symptom::Disconnected(_)
            | Symptom::Stalled
            | Symptom::Corrupted
            | Symptom::Problem(_)
            | Symptom::Page(_)
            | Symptom::Redirected
            | Symptom::Revoked => true,
            Symptom::None
            | Symptom::NodeDown
            | Symptom::Withheld
            | Symptom::Trickled
            | Symptom::Delayed(_)
            | Symptom::InvalidResponse
            | Symptom::ClockSkew => false,
        }
    }

    /// The outcome at the agent, if the fault destroys a response on its way there.
    pub fn loss(&self) -> Option<Outcome> {
        match self.properties().symptom {
            Symptom::Disconnected(outcome) => Some(outcome),
            Symptom::Stalled => Some(Outcome::TimedOutAnswer),
            Symptom::Corrupted => Some(Outcome::BrokenAnswer),
            _ => None,
        }
    }

    pub fn effects(&self) -> Effects {
        use Outcome::{BrokenAnswer, Status3xx, StatusOther, TimedOutAnswer, TimedOutConnect};
        match self.properties().symptom {
            Symptom::Unreachable => Effects::breaking_connections(&TIMEOUTS),
            Symptom::Corrupted => Effects::breaking_open_connections(&[
                TimedOutAnswer,
                TimedOutConnect,
                BrokenAnswer,
                Status3xx,
                StatusOther,
            ]),
            Symptom::Disconnected(_) | Symptom::FailedHandshake => {
                Effects::breaking_open_connections(&[BrokenAnswer])
            }
            Symptom::Withheld => Effects::delaying(TIMEOUT),
            // The end of the rule closes the connection.
            Symptom::Stalled | Symptom::Trickled => Effects {
                delay: TIMEOUT,
                ..Effects::failing(&[
                    TimedOutAnswer,
                    TimedOutConnect,
                    Outcome::ClosedEarly,
                    Outcome::StaleConnection,
                ])
            },
            Symptom::Delayed(Cost::Fixed(longest) | Cost::Uniform { to: longest, .. }) => {
                Effects::delaying(longest)
            }
            Symptom::Delayed(Cost::Normal(times) | Cost::LogNormal(times)) => {
                Effects::delaying(times.p99)
            }
            Symptom::Problem(code) => Effects::responding(
                code.status(),
                &[Outcome::Problem(code), Outcome::of_status(code.status())],
            ),
            Symptom::Page(200 | 304) => Effects::failing(&[BrokenAnswer, Status3xx]),
            Symptom::Page(status) => {
                let status = status as u16;
                Effects::responding(status, &[Outcome::of_check_in_status(status)])
            }
            Symptom::Redirected => Effects::failing(&[Status3xx]),
            Symptom::InvalidResponse => Effects::failing(&[BrokenAnswer]),
            Symptom::Revoked => Effects::rejecting_for_good(&[ProblemCode::Revoked]),
            Symptom::ClockSkew => Effects {
                is_indirect: true,
                ..Effects::failing(&[Outcome::Problem(ProblemCode::ClockSkew)])
            },
            Symptom::None | Symptom::NodeDown => Effects::default(),
        }
    }
}
