//! Reconstructs the per-second snapshots of a finished run from its result, for replay in the
//! dashboard.
//!
//! Data that the result does not store is left empty. Evaluations and the verdict appear only in
//! the last snapshot. Last-sync times and the generator's per-second resource usage are absent.
//! Latencies have the resolution of `latencies`, and if the series has buckets
//! of several seconds, there is one snapshot per bucket.

use std::sync::Arc;

use protocol::endpoint::Endpoint;

use crate::base::label::ByLabel;
use crate::base::micros::Micros;
use crate::presenting::snapshot::{Arrivals, RunEnd, Snapshot};
use crate::recording::run::timeline::Step;
use crate::recording::traffic::counters::RequestCounters;
use crate::recording::traffic::recent::Rate;
use crate::recording::traffic::series::{BUCKETS_MAX, Gauge, Series};
use crate::result_file::result::RunResult;

/// Returns one snapshot per time bucket, the last of which is the end of the run. For an older
/// result without end times, returns only the last one.
pub fn snapshots(result: &RunResult) -> Vec<Snapshot> {
    let series = &result.series;
    let until = result.run.window.until;
    let agents = result.fleet.agents;
    let timeline: Arc<[Step]> = result.timeline.clone().into();

    let mut counters = RequestCounters::default();
    let mut gauges = ByLabel::default();
    let mut snapshots = Vec::new();
    for bucket in 0..series.len().clamp(1, BUCKETS_MAX) {
        let start = series.bucket_start(bucket);
        let end = series.bucket_start(bucket + 1).min(until);
        counters.add(&series.counters_in(bucket));

        // A reading is taken at the end of a second, so it is stored in the next bucket. Wider
        // buckets use their own mean.
        let reading_bucket = match series.width_seconds() {
            1 => bucket + 1,
            _ => bucket,
        };
        gauges = readings(series, reading_bucket, agents).unwrap_or(gauges);

        snapshots.push(Snapshot {
            at: end,
            duration: until,
            agents,
            gauges: gauges.clone(),
            account: counters.clone(),
            last_second: rates(series, bucket, start, end),
            lateness: series.latencies().lateness(start),
            timeline: Arc::clone(&timeline),
            arrivals: arrivals(&gauges),
            ..Snapshot::default()
        });
        if end == until {
            break;
        }
    }

    if !series.has_end_times() {
        snapshots.drain(..snapshots.len() - 1);
    }
    if let Some(last) = snapshots.last_mut() {
        set_final_state(last, result);
    }
    snapshots
}

/// Makes a snapshot show the totals, the evaluations and the verdict of the whole run.
fn set_final_state(last: &mut Snapshot, result: &RunResult) {
    last.at = result.run.window.until;
    last.account = result.account.clone();
    last.gauges[Gauge::Enrolled] = result.fleet.enrolled;
    last.judged_at = Some(last.at);
    last.judgements.clone_from(&result.expectations);
    last.end = Some(RunEnd {
        verdict: result.verdict,
        reason: if result.figures.suspect {
            format!(
                "{}; many requests failed to connect or timed out, see the notes",
                result.reason
            )
        } else {
            result.reason.clone()
        },
    });
}

/// Whether agents were still waiting to start. The result does not record when arrivals were paused
/// manually.
fn arrivals(gauges: &ByLabel<Gauge, u64>) -> Arrivals {
    match gauges[Gauge::Waiting] {
        0 => Arrivals::Over,
        _ => Arrivals::GoOn,
    }
}

/// The mean gauge values in a bucket, or `None` if it has no readings. The number of readings is
/// derived from the state gauges, which sum to the fleet size in each reading.
fn readings(series: &Series, bucket: usize, agents: u64) -> Option<ByLabel<Gauge, u64>> {
    let total: f64 = Gauge::STATES
        .iter()
        .map(|state| series.gauge_in(bucket, *state))
        .sum();
    (total > 0.0).then(|| {
        let scale = agents as f64 / total;
        ByLabel::from_fn(|gauge| (series.gauge_in(bucket, gauge) * scale).round() as u64)
    })
}

/// The per-second rates in a bucket.
fn rates(series: &Series, bucket: usize, start: Micros, end: Micros) -> ByLabel<Endpoint, Rate> {
    let seconds = end.since(start).as_seconds().max(1.0);
    let per_second = |count: u64| (count as f64 / seconds).round() as u64;
    let latencies = series.latencies();
    let counters = series.counters_in(bucket);
    ByLabel::from_fn(|endpoint| {
        let endpoint_counters = counters.endpoint(endpoint);
        Rate {
            planned: per_second(endpoint_counters.planned),
            started: per_second(endpoint_counters.started),
            successes: series
                .has_end_times()
                .then(|| per_second(endpoint_counters.successes())),
            response: latencies.response(endpoint, start),
            service: latencies.service(endpoint, start),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::micros::Window;
    use crate::judging::verdict::Verdict;
    use crate::recording::run::timeline::{StepOutcome, StepStatus};
    use crate::recording::traffic::recorder::Recorder;
    use crate::recording::traffic::samples::Sample;
    use crate::result_file::result::tests::shard_result;
    use protocol::outcome::Outcome;

    /// A run of ten agents with ten syncs per second, one of which is reset.
    fn run_of(seconds: u64) -> RunResult {
        let mut result = shard_result(0, 10, &[]);
        let window = Window {
            from: Micros::ZERO,
            until: Micros::from_seconds(seconds),
        };
        let mut recorder = Recorder::new(window);
        for second in 0..seconds {
            let at = Micros::from_seconds(second);
            if second > 0 {
                recorder.gauge(Gauge::Waiting, at, 3);
                recorder.gauge(Gauge::Healthy, at, 7);
            }
            for agent in 0..10 {
                let sample = Sample {
                    endpoint: Endpoint::Sync,
                    outcome: if agent == 0 {
                        Outcome::Reset
                    } else {
                        Outcome::Ok
                    },
                    intended: at,
                    started: at + Micros::from_ms(1),
                    first_byte_out: Some(at + Micros::from_ms(2)),
                    ended: at + Micros::from_ms(10),
                    connect: None,
                };
                recorder.planned(sample.endpoint, sample.intended);
                recorder.started(sample.endpoint, sample.started);
                recorder.ended(&sample);
            }
        }
        result.run.window = window;
        let fleet = result.fleet.clone();
        result.fill(recorder.metrics().clone(), fleet);
        result.fleet.agents = 10;
        result.fleet.enrolled = 9;
        result
    }

    #[test]
    fn snapshot_has_cumulative_counts() {
        let run = run_of(30);
        let seconds = snapshots(&run);
        assert_eq!(seconds.len(), 30);
        let third = &seconds[2];
        assert_eq!(third.at, Micros::from_seconds(3));
        assert_eq!(third.account.total().ended[Outcome::Reset], 3);
        assert_eq!(
            (third.gauges[Gauge::Waiting], third.gauges[Gauge::Healthy]),
            (3, 7)
        );
        let sync = third.last_second[Endpoint::Sync];
        assert_eq!((sync.planned, sync.successes), (10, Some(9)));
        let response = sync.response.unwrap().p50.0;
        assert!(response.abs_diff(10_000) <= 10_000 / 16, "{response}");
        assert!(third.lateness.is_some());
        // The result does not store these.
        assert_eq!((third.last_sync, third.generator), (None, None));
        assert!(third.judgements.is_empty() && third.end.is_none());
    }

    #[test]
    fn timeline_step_is_done_from_its_completion_time() {
        let mut run = run_of(30);
        let outcome = StepOutcome::new(Micros::from_ms(10_300), 5, []);
        run.timeline = vec![Step {
            due: Micros::from_seconds(10),
            what: "it happens".to_owned(),
            became: StepStatus::Done(outcome.clone()),
        }];
        let text = run.to_text();
        let run = RunResult::read(text.as_bytes()).unwrap();
        let seconds = snapshots(&run);
        for (second, expected) in [(9, None), (10, Some(&outcome)), (29, Some(&outcome))] {
            let second = &seconds[second];
            let actual = second.timeline[0].outcome_at(second.at);
            assert_eq!(actual, expected, "{:?}", second.at);
        }
        // Older results have no timeline.
        let mut file: serde_json::Value = serde_json::from_str(&text).unwrap();
        file.as_object_mut().unwrap().remove("timeline");
        let old = RunResult::read(file.to_string().as_bytes()).unwrap();
        assert!(snapshots(&old)[0].timeline.is_empty());
    }

    #[test]
    fn last_snapshot_has_final_evaluation() {
        let mut run = run_of(30);
        run.verdict = Verdict::Fail;
        run.expectations = shard_result(0, 10, &[]).expectations;
        let last = snapshots(&run).pop().unwrap();
        assert_eq!(last.at, last.duration);
        assert_eq!(last.account, run.account);
        assert_eq!(last.judgements, run.expectations);
        assert_eq!(last.judged_at, Some(last.at));
        assert_eq!(last.gauges[Gauge::Enrolled], 9);
        let end = last.end.unwrap();
        assert_eq!(end.verdict, Verdict::Fail);
        // One sync in ten was reset.
        assert!(
            end.reason
                .ends_with("; many requests failed to connect or timed out, see the notes")
        );
    }

    #[test]
    fn long_run_has_wider_buckets_with_same_rates() {
        let seconds = snapshots(&run_of(9_000));
        assert_eq!(seconds.len(), 4_500);
        for second in [&seconds[0], &seconds[2_000], &seconds[4_499]] {
            assert_eq!(second.last_second[Endpoint::Sync].planned, 10);
            assert_eq!(second.gauges[Gauge::Healthy], 7);
        }
    }

    #[test]
    fn last_snapshot_may_cover_partial_second() {
        let mut run = run_of(3);
        run.run.window.until = Micros::from_ms(2_400);
        let seconds = snapshots(&run);
        assert_eq!(seconds.len(), 3);
        assert_eq!(seconds[2].at, Micros::from_ms(2_400));
        run.run.window.until = Micros::ZERO;
        assert_eq!(snapshots(&run).len(), 1);
    }

    #[test]
    fn result_without_end_times_has_only_final_snapshot() {
        let run = run_of(3);
        let mut file: serde_json::Value = serde_json::from_str(&run.to_text()).unwrap();
        for field in ["ended", "latencies"] {
            file["series"].as_object_mut().unwrap().remove(field);
        }
        let old = RunResult::read(file.to_string().as_bytes()).unwrap();
        let seconds = snapshots(&old);
        assert_eq!(seconds.len(), 1);
        assert_eq!(seconds[0].account, run.account);
        let sync = seconds[0].last_second[Endpoint::Sync];
        assert_eq!(
            (sync.planned, sync.successes, sync.response),
            (10, None, None)
        );
    }
}
