//! Turns the readings of a counter into rates for an upper limit, without losing any increase.
//!
//! A counter that falls has begun again at zero. The reader makes a read at each edge of the time
//! range, so that no rate reaches beyond it. Where the reads allow both a pass and a violation, the
//! result is a [`Doubt`].

use results::run::Doubt;
use results::{Micros, Window};

use super::series::Reading;

/// A read that starts within this time of an edge of the range counts as made at that edge.
const EDGE_TOLERANCE: Micros = Micros::from_ms(250);
/// The usual time between two reads.
const USUAL_PERIOD: Micros = Micros::from_seconds(2);
/// In a shorter period, one event would look like a high rate.
const PERIOD_MIN: Micros = Micros::from_ms(1_500);

/// A counter's increase since the reading at which its next rate begins.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Increase {
    baseline: Option<Reading>,
    latest: f64,
    /// Whether the process may have changed since the latest reading.
    has_restarted: bool,
    certain: f64,
    /// Higher than `certain` if the counter was no lower after a restart.
    possible: f64,
}

/// What a reading adds to the verdict.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Step {
    Nothing,
    Rate(f64),
    Doubt(Doubt),
}

impl Increase {
    pub(super) fn note_restart(&mut self) {
        self.has_restarted = true;
    }

    /// The next rate begins at this reading.
    pub(super) fn start_at(&mut self, reading: Reading) {
        *self = Self {
            baseline: Some(reading),
            latest: reading.value,
            ..Self::default()
        };
    }

    /// Takes any reading up to the first one after `range`.
    pub(super) fn add(&mut self, reading: Reading, range: Window, limit: f64) -> Step {
        let is_at_start = reading.sent_at() < range.from + EDGE_TOLERANCE;
        let Some(baseline) = self.baseline.filter(|_| !is_at_start) else {
            self.start_at(reading);
            // All earlier reads have failed, so the whole count may be from the range.
            let may_exceed = reading.value / USUAL_PERIOD.as_seconds() > limit;
            return if may_exceed && !is_at_start && reading.read > 1 {
                Step::Doubt(Doubt::RiseNearEdgeAt(reading.at))
            } else {
                Step::Nothing
            };
        };
        self.count(reading.value);

        let is_last = reading.sent_at() >= range.until;
        let exceeds_range = baseline.sent_at() + EDGE_TOLERANCE < range.from
            || reading.sent_at() > range.until + EDGE_TOLERANCE;
        let mut period = reading.at.since(baseline.at);
        if period < PERIOD_MIN || reading.rate_since(baseline).is_none() {
            if !is_last && !exceeds_range {
                return Step::Nothing;
            }
            // No later reading can lengthen the period, so the rate is a lower bound.
            period = USUAL_PERIOD.max(period + baseline.uncertainty + reading.uncertainty);
        }

        let [certain, possible] = [self.certain, self.possible].map(|it| it / period.as_seconds());
        self.start_at(reading);
        if certain > limit && exceeds_range {
            Step::Doubt(Doubt::RiseNearEdgeAt(reading.at))
        } else if certain <= limit && possible > limit {
            Step::Doubt(Doubt::RiseAcrossRestartAt(reading.at))
        } else {
            Step::Rate(certain)
        }
    }

    fn count(&mut self, value: f64) {
        let previous = std::mem::replace(&mut self.latest, value);
        let has_restarted = std::mem::take(&mut self.has_restarted);
        let rise = if value < previous {
            value
        } else {
            value - previous
        };
        self.certain += rise;
        // A counter that comes from a database survives a restart.
        self.possible += if has_restarted { value } else { rise };
    }
}
