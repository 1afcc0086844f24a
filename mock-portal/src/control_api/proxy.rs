//! The control calls that `mock-portal proxy` accepts.

use protocol::limits::CLOCK_SKEW_SECONDS_MAX;
use scenario::fault::{Fault, Injection};

use crate::control_api::error::ControlApiError;

/// Rejects calls that need the upstream's state, and faults that need the agents' keys.
pub(super) fn allow(path: &str, body: &[u8]) -> Result<(), ControlApiError> {
    if path.starts_with("/journal") || path == "/reset" {
        return Ok(());
    }
    if !path.starts_with("/faults") {
        return Err(ControlApiError::invalid(
            "a proxy serves only the /faults calls, the /journal calls and /reset",
            "send this call to the upstream portal",
        ));
    }
    let injection = serde_json::from_slice(body)
        .ok()
        .and_then(|json| Injection::from_json(&json).ok());
    match injection.map(|it| it.rule.fault) {
        Some(Fault::Clock(clock))
            if clock.offset_ms.unsigned_abs() > CLOCK_SKEW_SECONDS_MAX * 1_000 =>
        {
            Err(ControlApiError::invalid(
                "a proxy cannot shift the clock beyond the permitted skew, because it cannot sign requests again",
                format!(
                    "use problem = {{ code = \"clock_skew\", portal_time_offset_ms = {} }} with times = 1",
                    clock.offset_ms
                ),
            ))
        }
        _ => Ok(()),
    }
}
