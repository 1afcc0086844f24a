//! Display names of agent states and request outcomes, and the status classes of the charts.

use record::label::Label as _;
use record::series::Gauge;
use record::{Class, Outcome};

use crate::text::with_spaces;

pub(crate) fn state(state: Gauge) -> String {
    match state {
        Gauge::ToldToWait => "rate limited".to_owned(),
        _ => with_spaces(state.label()),
    }
}

/// A protocol error has its HTTP status and its code, such as `426 protocol_too_old`.
pub(crate) fn outcome(outcome: Outcome) -> String {
    match outcome {
        Outcome::Problem(code) => format!("{} {}", code.status(), outcome.label()),
        Outcome::BrokenAnswer => "invalid response".to_owned(),
        Outcome::AnswerTooLarge => "response too large".to_owned(),
        Outcome::TimedOutAnswer => "response timeout".to_owned(),
        Outcome::TimedOutConnect => "connect timeout".to_owned(),
        _ => with_spaces(outcome.label()),
    }
}

/// A group of outcomes that shares a line in the chart of requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Ok,
    ClientError,
    ServerError,
    /// A connection error or a timeout.
    Network,
    Other,
}

impl Status {
    pub(crate) fn of(outcome: Outcome) -> Self {
        match outcome {
            _ if outcome.is_success() => Status::Ok,
            Outcome::Problem(code) if code.status() >= 500 => Status::ServerError,
            Outcome::Problem(_) | Outcome::Status4xx => Status::ClientError,
            Outcome::Status5xx => Status::ServerError,
            _ => match outcome.class() {
                Class::Transport | Class::TimedOut => Status::Network,
                Class::Answered | Class::Aborted => Status::Other,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_outcomes() {
        for (label, status) in [
            ("not_modified", Status::Ok),
            ("protocol_too_old", Status::ClientError),
            ("other_4xx", Status::ClientError),
            ("internal", Status::ServerError),
            ("other_5xx", Status::ServerError),
            ("reset", Status::Network),
            ("timed_out_answer", Status::Network),
            ("broken_answer", Status::Other),
        ] {
            assert_eq!(Status::of(Outcome::from_label(label).unwrap()), status);
        }
    }
}
