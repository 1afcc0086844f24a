//! Display names of agent states and request outcomes.

use protocol::label::Label as _;
use protocol::outcome::Outcome;
use results::traffic::{Gauge, RequestError};

use crate::screen::strip_controls;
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

/// Such as `426 protocol_too_old`, `HTTP 502` or `reset`. `code` is the one in the responses, which
/// the protocol may not define.
pub(crate) fn error(error: RequestError, code: Option<&str>) -> String {
    match (error.status, error.outcome, code) {
        (Some(status), Outcome::Problem(_), _) => format!("{status} {}", error.outcome.label()),
        (Some(status), _, Some(code)) => format!("{status} {}", strip_controls(code)),
        (Some(status), _, None) => format!("HTTP {status}"),
        (None, _, _) => outcome(error.outcome),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_named_by_status_and_code() {
        for (label, status, code, name) in [
            ("protocol_too_old", None, None, "426 protocol_too_old"),
            ("internal", Some(500), Some("internal"), "500 internal"),
            ("other_5xx", Some(502), None, "HTTP 502"),
            ("other_4xx", Some(403), Some("\u{1b}[2Jno"), "403 no"),
            ("other_5xx", None, None, "other 5xx"),
            ("broken_answer", Some(200), None, "invalid response"),
            ("timed_out_answer", None, None, "response timeout"),
        ] {
            let outcome = Outcome::from_label(label).unwrap();
            assert_eq!(error(RequestError::new(outcome, status), code), name);
        }
    }
}
