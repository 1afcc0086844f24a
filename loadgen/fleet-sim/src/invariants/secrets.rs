//! Invariant 9: none of the run's secrets appears in any text.

use super::CheckRecorder;
use crate::trace::Event;
use results::invariant::Invariant;

pub(super) fn observe(event: &Event, canaries: &[String], recorder: &mut CheckRecorder<'_>) {
    let Event::Text {
        place: source,
        text,
    } = event
    else {
        return;
    };
    if canaries.is_empty() {
        return;
    }
    // The message omits the secret, because violations are displayed and stored.
    let leaked = canaries
        .iter()
        .position(|canary| text.contains(canary.as_str()));
    recorder.record(
        Invariant::NoSecretLeak,
        leaked.map(|number| format!("canary {number} is in {source}")),
    );
}
