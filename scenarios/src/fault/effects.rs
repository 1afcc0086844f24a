//! What each fault can do to a request, so that the target is not blamed for it.

use std::time::Duration;

use protocol::limits::REQUEST_SECONDS_MAX;
use protocol::problem::ProblemCode;
use record::{Class, Outcome};

use super::catalog::Fault;
use crate::setup::node::Cost;

const TIMEOUT: Duration = Duration::from_secs(REQUEST_SECONDS_MAX);
/// A shorter delay does not explain a timeout.
const LONG_DELAY: Duration = Duration::from_secs(1);
pub(crate) const TIMEOUTS: [Outcome; 2] = [Outcome::TimedOutAnswer, Outcome::TimedOutConnect];

#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The failures that it can cause.
    pub(crate) outcomes: Vec<Outcome>,
    /// The only HTTP status of those failures, if it has one.
    pub(crate) status: Option<u16>,
    /// The longest time that it usually adds.
    pub(crate) delay: Duration,
    /// Whether the target itself sends those failures, as its correct response.
    pub(crate) is_indirect: bool,
    /// Whether the failures go on after it.
    pub(crate) is_permanent: bool,
}

impl Effects {
    pub(crate) fn failing(outcomes: &[Outcome]) -> Self {
        Self {
            outcomes: outcomes.to_vec(),
            ..Self::default()
        }
    }

    /// No fault exhausts the generator's resources or breaks name resolution.
    pub(crate) fn breaking_connections(others: &[Outcome]) -> Self {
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

    /// Like [`Self::breaking_connections`], for a fault that needs a connection to have been accepted.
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

    pub(crate) fn rejecting_for_good(codes: &[ProblemCode]) -> Self {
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

impl Fault {
    pub(crate) fn silence(&self) -> Option<Silence> {
        match self {
            Self::Refuse
            | Self::Partition
            | Self::Framing(_)
            | Self::FlipBit(_)
            | Self::Reset(_)
            | Self::Close(_)
            | Self::Tls(_)
            | Self::Hang(_) => Some(Silence::Drops),
            Self::Pause | Self::Slow(_) | Self::Delay(_) => Some(Silence::Delays),
            Self::Problem(_)
            | Self::Page(_)
            | Self::Redirect(_)
            | Self::ContentType(_)
            | Self::Json(_)
            | Self::Document(_)
            | Self::Operation(_)
            | Self::Manifest(_)
            | Self::Snapshot(_)
            | Self::Revoke
            | Self::Clock(_)
            | Self::NodeClock(_)
            | Self::Http(_)
            | Self::DateOffsetMs(_)
            | Self::ApiDown
            | Self::Unhealthy
            | Self::Task(_)
            | Self::Crash(_)
            | Self::Fetch(_)
            | Self::Disk(_)
            | Self::BootDelay(_)
            | Self::K3s(_) => None,
        }
    }

    pub(crate) fn effects(&self) -> Effects {
        use Outcome::{BrokenAnswer, Status3xx, StatusOther, TimedOutAnswer, TimedOutConnect};
        match self {
            Self::Refuse | Self::Partition => Effects::breaking_connections(&TIMEOUTS),
            Self::Framing(_) | Self::FlipBit(_) => Effects::breaking_open_connections(&[
                TimedOutAnswer,
                TimedOutConnect,
                BrokenAnswer,
                Status3xx,
                StatusOther,
            ]),
            Self::Reset(_) | Self::Close(_) | Self::Tls(_) => {
                Effects::breaking_open_connections(&[BrokenAnswer])
            }
            Self::Pause => Effects::delaying(TIMEOUT),
            // The end of the rule closes the connection.
            Self::Hang(_) | Self::Slow(_) => Effects {
                delay: TIMEOUT,
                ..Effects::failing(&[
                    TimedOutAnswer,
                    TimedOutConnect,
                    Outcome::ClosedEarly,
                    Outcome::StaleConnection,
                ])
            },
            Self::Delay(Cost::Fixed(longest) | Cost::Uniform { to: longest, .. }) => {
                Effects::delaying(*longest)
            }
            Self::Delay(Cost::Normal(times) | Cost::LogNormal(times)) => {
                Effects::delaying(times.p99)
            }
            Self::Problem(problem) => Effects::responding(
                problem.code.status(),
                &[
                    Outcome::Problem(problem.code),
                    Outcome::of_status(problem.code.status()),
                ],
            ),
            Self::Page(200 | 304) => Effects::failing(&[BrokenAnswer, Status3xx]),
            Self::Page(status) => {
                let status = *status as u16;
                Effects::responding(status, &[Outcome::of_check_in_status(status)])
            }
            Self::Redirect(_) => Effects::failing(&[Status3xx]),
            Self::ContentType(_)
            | Self::Json(_)
            | Self::Document(_)
            | Self::Operation(_)
            | Self::Manifest(_)
            | Self::Snapshot(_) => Effects::failing(&[BrokenAnswer]),
            Self::Revoke => Effects::rejecting_for_good(&[ProblemCode::Revoked]),
            Self::Clock(_) | Self::NodeClock(_) => Effects {
                is_indirect: true,
                ..Effects::failing(&[Outcome::Problem(ProblemCode::ClockSkew)])
            },
            Self::Http(_)
            | Self::DateOffsetMs(_)
            | Self::ApiDown
            | Self::Unhealthy
            | Self::Task(_)
            | Self::Crash(_)
            | Self::Fetch(_)
            | Self::Disk(_)
            | Self::BootDelay(_)
            | Self::K3s(_) => Effects::default(),
        }
    }
}
