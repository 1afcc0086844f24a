//! The requests that one progress line covers.

use crate::base::micros::Micros;
use crate::presenting::snapshot::{Snapshot, format_line, successes};
use crate::recording::run::generator_status::GeneratorStatus;
use crate::recording::traffic::recent::RecentMetrics;

/// The requests since the previous progress line.
#[derive(Debug, Clone, Default)]
pub struct ProgressPeriod {
    from: Micros,
    until: Micros,
    requests: RecentMetrics,
    generator: GeneratorStatus,
}

impl ProgressPeriod {
    /// Adds the requests of the sample that was taken at `at`.
    pub fn extend_to(&mut self, at: Micros, requests: &RecentMetrics) {
        self.until = at;
        self.requests.add(requests);
        self.requests.waiting = requests.waiting;
        self.requests.wrong_responses = requests.wrong_responses;
        self.requests.error_statuses = requests.error_statuses.clone();
    }

    /// Adds the generator's status in the latest sample.
    pub fn observe_generator(&mut self, status: &GeneratorStatus) {
        self.generator.extend(status);
    }

    /// The generator's worst status in this period.
    pub fn generator(&self) -> &GeneratorStatus {
        &self.generator
    }

    /// Returns the period so far, and starts the next one at its end.
    #[must_use]
    pub fn take(&mut self) -> Self {
        let next = Self {
            from: self.until,
            until: self.until,
            ..Self::default()
        };
        std::mem::replace(self, next)
    }

    /// Like [`progress_line`](crate::presenting::snapshot::progress_line), with the rate and the times of the whole
    /// period.
    pub fn line(&self, snapshot: &Snapshot) -> String {
        let rates = self.requests.rates();
        let seconds = self.until.since(self.from).as_seconds();
        let per_second = successes(rates.values())
            .filter(|_| seconds > 0.0)
            .map(|count| count as f64 / seconds);
        format_line(
            snapshot,
            per_second,
            &rates,
            self.requests.lateness(),
            &self.requests,
            self.generator.warning(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::micros::Window;
    use crate::recording::traffic::recorder::Recorder;
    use crate::recording::traffic::samples::Sample;
    use protocol::endpoint::Endpoint;
    use protocol::outcome::Outcome;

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
    fn line_starts_with_the_worst_lateness_and_its_cause() {
        use crate::recording::run::cpu_pressure::{CpuPressure, CpuUsage};

        let status = |ms: Option<u64>, generator| {
            let usage = CpuUsage {
                available: 200,
                generator,
                ..CpuUsage::default()
            };
            GeneratorStatus {
                lateness: ms.map(Micros::from_ms),
                pressure: Some(CpuPressure::new(None, 0, usage)),
                overload: None,
            }
        };
        let mut period = ProgressPeriod::default();
        for second in [
            status(Some(300), 150),
            status(Some(2_300), 194),
            status(None, 20),
        ] {
            period.observe_generator(&second);
        }
        let line = period.take().line(&Snapshot::default());
        assert!(
            line.starts_with("LATE by 2.3 s: the generator uses 1.94 of 2 cores | 0 s of 0 s: "),
            "{line}"
        );
        assert!(
            period
                .line(&Snapshot::default())
                .starts_with("0 s of 0 s: ")
        );
    }

    #[test]
    fn line_has_the_real_status() {
        use crate::recording::traffic::error_statuses::ErrorStatuses;
        use crate::recording::traffic::responses::{ErrorKind, Occurrences, Responses};

        let mut snapshot = Snapshot::default();
        let mut responses = Responses::default();
        for status in [502, 504, 502] {
            let kind = ErrorKind {
                injected: false,
                endpoint: Endpoint::Sync,
                outcome: Outcome::Status5xx,
                status: Some(status),
                code: None,
            };
            snapshot.account.ended(kind.endpoint, kind.outcome);
            responses.error(kind, &Occurrences::one(None));
        }
        let mut requests = RecentMetrics::default();
        requests.error_statuses = ErrorStatuses::of_responses(&responses);

        let mut period = ProgressPeriod::default();
        period.extend_to(Micros::from_seconds(1), &requests);
        let line = period.line(&snapshot);
        assert!(line.contains("ok 0, HTTP 502: 2, HTTP 504: 1"), "{line}");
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
