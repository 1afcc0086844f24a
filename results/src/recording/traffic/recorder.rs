//! Records each request once into the counters, the series and the samples, so that they cannot
//! disagree.
//!
//! Each worker has one recorder, and their data merges exactly. The counters and the series cover
//! the whole run, because they must match the portal's counts. The samples cover only requests
//! scheduled inside the measurement window, so the warm-up affects no evaluated statistic. Time
//! windows that are evaluated separately have their own samples.

use serde::{Deserialize, Serialize};

use protocol::endpoint::Endpoint;

use crate::base::micros::{Micros, Window};
use crate::recording::traffic::bucket::Bucket;
use crate::recording::traffic::counters::RequestCounters;
use crate::recording::traffic::recent::RecentMetrics;
use crate::recording::traffic::samples::{Sample, Samples, WindowMetrics};
use crate::recording::traffic::series::{Gauge, Series};
use protocol::outcome::Class;

/// Records the requests of one worker.
#[derive(Debug, Clone)]
pub struct Recorder {
    window: Window,
    bucket: Bucket,
    /// Excludes the counts that are still in `bucket`.
    metrics: RequestMetrics,
    /// Counts since the last call to [`Recorder::recent`], excluding those still in `bucket`.
    recent: RecentMetrics,
}

/// Request metrics.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[schemars(rename = "Recorded")]
pub struct RequestMetrics {
    /// Counters for the whole run.
    // An "account" as in bookkeeping: every planned request must appear under exactly one outcome.
    pub account: RequestCounters,
    /// Time series for the whole run.
    pub series: Series,
    /// Requests scheduled inside the window.
    pub samples: Samples,
    /// Time windows that are evaluated separately.
    // An "excerpt" is a part of the run's time.
    pub excerpts: Vec<WindowMetrics>,
}

impl Recorder {
    /// Creates a recorder that samples the requests scheduled inside `window`.
    pub fn new(window: Window) -> Self {
        Recorder {
            window,
            bucket: Bucket::default(),
            metrics: RequestMetrics::default(),
            recent: RecentMetrics::default(),
        }
    }

    /// Also records separate samples for each of these time windows.
    #[must_use]
    pub fn with_windows(mut self, windows: impl IntoIterator<Item = Window>) -> Self {
        self.metrics.excerpts = windows.into_iter().map(WindowMetrics::new).collect();
        self
    }

    /// Replaces the separate time windows. Each continues with the samples of the present window at
    /// the given position.
    pub fn replace_windows(&mut self, windows: &[(Window, usize)]) {
        let continued = windows.iter().map(|&(window, position)| WindowMetrics {
            window,
            ..self.metrics.excerpts[position].clone()
        });
        self.metrics.excerpts = continued.collect();
    }

    /// Discards the samples, and records those of requests that are due in `window` from now on.
    pub fn restart_window(&mut self, window: Window) {
        self.window = window;
        let earlier = std::mem::take(&mut self.metrics.samples);
        for (endpoint, warm_up) in self.metrics.samples.warm_up.iter_mut() {
            *warm_up = earlier.all_successes(endpoint);
        }
    }

    /// Moves the end of the measurement window.
    pub fn end_window(&mut self, until: Micros) {
        self.window.until = until;
    }

    /// Counts a request scheduled for `intended`. Call this when it becomes due, before it is
    /// started or dropped.
    pub fn planned(&mut self, endpoint: Endpoint, intended: Micros) {
        if self.bucket.contains(intended) {
            self.bucket.planned(endpoint);
        } else {
            // The request belongs to another bucket. Adding it directly is cheaper than switching
            // buckets twice.
            self.metrics.account.planned(endpoint);
            self.metrics.series.planned(endpoint, intended);
            self.recent.planned(endpoint);
        }
    }

    /// Counts a scheduled request that will not be started.
    pub fn dropped(&mut self, endpoint: Endpoint) {
        self.metrics.account.dropped(endpoint);
    }

    /// Counts a started request.
    #[inline]
    pub fn started(&mut self, endpoint: Endpoint, at: Micros) {
        self.bucket_of(at).started(endpoint);
    }

    /// Records a finished request.
    #[inline]
    pub fn ended(&mut self, sample: &Sample) {
        self.ended_without_wait(sample);
        let is_unanswered = sample.outcome.class() != Class::Answered;
        if is_unanswered && self.window.contains(sample.intended) {
            self.metrics.samples.unanswered.record(sample, sample.ended);
        }
        for WindowMetrics {
            window, samples, ..
        } in &mut self.metrics.excerpts
        {
            if sample.intended < window.until && window.until <= sample.ended {
                samples.unanswered.record(sample, window.until);
            } else if is_unanswered && window.contains(sample.ended) {
                samples.unanswered.record(sample, sample.ended);
            }
        }
    }

    /// Like [`Self::ended`], but a missing response does not count as a slow one.
    #[inline]
    pub fn ended_without_wait(&mut self, sample: &Sample) {
        self.bucket_of(sample.ended).ended(sample);
        self.record_sample(sample, Samples::record);
        if !self.window.contains(sample.intended) && sample.outcome.is_success() {
            let warm_up = &mut self.metrics.samples.warm_up[sample.endpoint];
            warm_up.record(sample.ended.since(sample.intended));
        }
    }

    /// Counts a request whose outcome an injected fault produced. Its latency is not recorded.
    pub fn ended_injected(&mut self, sample: &Sample) {
        self.bucket_of(sample.ended).count_end(sample);
        self.record_sample(sample, Samples::record_injected);
    }

    /// Records a connection that a request opened and then had to replace. `sample` is that request
    /// with this connection's times.
    pub fn replaced_connection(&mut self, sample: &Sample) {
        if self.window.contains(sample.intended) {
            self.metrics.samples.record_connection(sample);
        }
        for window_metrics in &mut self.metrics.excerpts {
            if window_metrics.window.contains(sample.ended) {
                window_metrics.samples.record_connection(sample);
            }
        }
    }

    #[inline]
    fn record_sample(&mut self, sample: &Sample, record: impl Fn(&mut Samples, &Sample)) {
        if self.window.contains(sample.intended) {
            record(&mut self.metrics.samples, sample);
        }
        for window_metrics in &mut self.metrics.excerpts {
            if window_metrics.window.contains(sample.ended) {
                record(&mut window_metrics.samples, sample);
            } else {
                window_metrics
                    .samples
                    .unanswered
                    .count_later_failure(sample, window_metrics.window);
            }
        }
    }

    /// Records this second's reading of a gauge. Only one worker per shard may do so.
    pub fn gauge(&mut self, gauge: Gauge, at: Micros, reading: u64) {
        self.metrics.series.gauge(gauge, at, reading);
    }

    /// The separately evaluated windows, so that the caller can add data that does not come from
    /// requests.
    pub fn windows_mut(&mut self) -> &mut [WindowMetrics] {
        &mut self.metrics.excerpts
    }

    /// All metrics so far.
    pub fn metrics(&mut self) -> &RequestMetrics {
        self.flush();
        &self.metrics
    }

    /// Takes the counts since the previous call.
    pub fn recent(&mut self) -> RecentMetrics {
        self.flush();
        std::mem::take(&mut self.recent)
    }

    #[inline]
    fn bucket_of(&mut self, at: Micros) -> &mut Bucket {
        if !self.bucket.contains(at) {
            self.switch_bucket(at);
        }
        &mut self.bucket
    }

    #[cold]
    fn switch_bucket(&mut self, at: Micros) {
        self.flush();
        self.bucket.reset_to(at, self.metrics.series.width());
    }

    /// Moves the current bucket's counts into the stored metrics.
    fn flush(&mut self) {
        if self.bucket.is_empty() {
            return;
        }
        self.metrics.account.add_bucket(&self.bucket);
        self.metrics.series.add_bucket(&self.bucket);
        self.recent.add_bucket(&self.bucket);
        self.bucket.clear();
    }
}

impl RequestMetrics {
    /// Merges another worker's metrics exactly.
    pub fn add(&mut self, other: &RequestMetrics) {
        self.account.add(&other.account);
        self.series.add(&other.series);
        self.samples.add(&other.samples);
        WindowMetrics::add_all(&mut self.excerpts, &other.excerpts);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::label::ByLabel;
    use crate::recording::traffic::samples::tests::any_sample;
    use protocol::outcome::Outcome;

    fn window() -> Window {
        Window {
            from: Micros::from_seconds(10),
            until: Micros::from_seconds(3_000),
        }
    }

    fn record(recorder: &mut Recorder, sample: &Sample) {
        recorder.planned(sample.endpoint, sample.intended);
        recorder.started(sample.endpoint, sample.started);
        recorder.ended(sample);
    }

    #[test]
    fn warm_up_is_counted_but_not_sampled() {
        let sample_at = |second| Sample {
            endpoint: Endpoint::Sync,
            outcome: Outcome::Ok,
            intended: Micros::from_seconds(second),
            started: Micros::from_seconds(second),
            first_byte_out: None,
            ended: Micros::from_seconds(second + 1),
            connect: None,
        };
        let first_seconds = Window {
            from: Micros::ZERO,
            until: Micros::from_seconds(11),
        };
        let mut recorder = Recorder::new(window()).with_windows([first_seconds]);
        for second in [9, 10, 2_999, 3_000] {
            record(&mut recorder, &sample_at(second));
        }
        let metrics = recorder.metrics();
        let early_samples = &metrics.excerpts[0].samples;
        assert_eq!(early_samples.count(Endpoint::Sync, Outcome::Ok), 1);
        assert_eq!(metrics.account.total().started, 4);
        assert_eq!(metrics.samples.count(Endpoint::Sync, Outcome::Ok), 2);
        assert_eq!(metrics.series.ended_in(10, Endpoint::Sync, Outcome::Ok), 1);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        // Each request is counted once, regardless of its duration and its worker.
        // See https://github.com/scylladb/scylla-bench/issues/46
        // See https://github.com/artilleryio/artillery/issues/415
        #[test]
        fn counters_series_and_samples_agree(
            rows in prop::collection::vec((any_sample(), any::<bool>()), 0..60),
        ) {
            let half = Window { from: window().from, until: Micros::from_seconds(1_500) };
            let mut whole = Recorder::new(window()).with_windows([half]);
            let mut halves = [whole.clone(), whole.clone()];
            for (sample, half) in &rows {
                record(&mut whole, sample);
                record(&mut halves[usize::from(*half)], sample);
            }
            let whole = whole.metrics();
            let [mut one, mut other] = halves;
            let mut sum = one.metrics().clone();
            sum.add(other.metrics());
            prop_assert_eq!(&sum, whole);
            prop_assert_eq!(whole.account.check(), []);

            // The buckets of the series add up to the counters.
            let mut by_second = RequestCounters::default();
            (0..whole.series.len()).for_each(|bucket| by_second.add(&whole.series.counters_in(bucket)));
            prop_assert_eq!(&by_second, &whole.account);

            let mut sampled: ByLabel<Endpoint, u64> = ByLabel::default();
            whole.samples.cells().for_each(|(endpoint, _, cell)| sampled[endpoint] += cell.count);
            let expected = rows.iter().filter(|(s, _)| window().contains(s.intended)).count();
            prop_assert_eq!(sampled.total(), expected as u64);
            prop_assert_eq!(whole.samples.lateness.count(), expected as u64);
        }
    }
}
