//! The requests that one progress line covers.

use crate::micros::Micros;
use crate::snapshot::{RecentMetrics, Snapshot, format_line, successes};

/// The requests since the previous progress line.
#[derive(Debug, Clone, Default)]
pub struct ProgressPeriod {
    from: Micros,
    until: Micros,
    requests: RecentMetrics,
}

impl ProgressPeriod {
    /// Adds the requests of the sample that was taken at `at`.
    pub fn extend_to(&mut self, at: Micros, requests: &RecentMetrics) {
        self.until = at;
        self.requests.add(requests);
    }

    /// Returns the period so far, and starts the next one at its end.
    #[must_use]
    pub fn take(&mut self) -> Self {
        let next = Self {
            from: self.until,
            until: self.until,
            requests: RecentMetrics::default(),
        };
        std::mem::replace(self, next)
    }

    /// Like [`progress_line`](crate::progress_line), with the rate and the times of the whole period.
    pub fn line(&self, snapshot: &Snapshot) -> String {
        let rates = self.requests.rates();
        let seconds = self.until.since(self.from).as_seconds();
        let per_second = successes(rates.values())
            .filter(|_| seconds > 0.0)
            .map(|count| count as f64 / seconds);
        format_line(snapshot, per_second, &rates, self.requests.lateness())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::micros::Window;
    use crate::{Endpoint, Outcome, Recorder, Sample};

    /// The metrics of successful syncs with these response times.
    fn syncs(response_ms: &[u64]) -> RecentMetrics {
        let mut recorder = Recorder::new(Window {
            from: Micros::ZERO,
            until: Micros::from_seconds(60),
        });
        for ms in response_ms {
            recorder.ended(&Sample {
                endpoint: Endpoint::Sync,
                outcome: Outcome::Ok,
                intended: Micros::ZERO,
                started: Micros::ZERO,
                first_byte_out: None,
                ended: Micros::from_ms(*ms),
                connect: None,
            });
        }
        recorder.recent()
    }

    #[test]
    fn line_shows_a_stall_in_any_of_its_seconds_and_only_once() {
        let mut period = ProgressPeriod::default();
        let seconds: [&[u64]; 5] = [&[4; 20], &[], &[2_000; 10], &[4; 20], &[4; 20]];
        for (second, response_ms) in (1..).zip(seconds) {
            period.extend_to(Micros::from_seconds(second), &syncs(response_ms));
        }
        let line = period.take().line(&Snapshot::default());
        assert!(
            line.contains("| 14/s done | sync p50 3.97 ms p99 2.03 s |"),
            "{line}"
        );

        period.extend_to(Micros::from_seconds(10), &syncs(&[4, 4]));
        let line = period.take().line(&Snapshot::default());
        assert!(
            line.contains("| 0.4/s done | sync p50 3.97 ms p99 3.97 ms |"),
            "{line}"
        );
        assert!(period.line(&Snapshot::default()).ends_with("| -/s done"));
    }
}
