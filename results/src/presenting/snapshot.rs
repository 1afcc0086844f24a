//! The current state of a run, for the live dashboard and the progress line.
//!
//! The backend builds one snapshot per second from its workers' counts. Percentiles cover only the
//! last second and are for display. Expectations are evaluated on the samples instead.

use std::fmt::Write as _;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use protocol::endpoint::Endpoint;

use crate::base::label::ByLabel;
use crate::base::micros::Micros;
use crate::base::text::grouped;
use crate::judging::evaluation::Evaluation;
use crate::judging::verdict::Verdict;
use crate::recording::population::agents::AgentPage;
use crate::recording::run::timeline::Step;
use crate::recording::traffic::counters::RequestCounters;
use crate::recording::traffic::error_statuses::{ErrorStatuses, RequestError};
use crate::recording::traffic::latencies::CompactBins;
use crate::recording::traffic::series::Gauge;
use protocol::label::Label;

pub use crate::recording::traffic::recent::{Percentiles, Rate, RecentMetrics};

/// The state of a run at one second.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Snapshot {
    /// The elapsed time.
    pub at: Micros,
    /// The planned length of the run.
    pub duration: Micros,
    /// Agents in the scenario.
    pub agents: u64,
    /// The current agent counts.
    pub gauges: ByLabel<Gauge, u64>,
    /// The request counters so far.
    pub account: RequestCounters,
    /// The last second, by endpoint.
    pub last_second: ByLabel<Endpoint, Rate>,
    /// The generator's lateness in the last second; `None` without requests.
    pub lateness: Option<Percentiles>,
    /// The time when `judgements` and `last_sync` were last updated, which happens every few
    /// seconds. `None` before the first update.
    #[serde(default)]
    pub judged_at: Option<Micros>,
    /// The time since the agents' last syncs; `None` until an agent has synced.
    pub last_sync: Option<LastSync>,
    /// The generator's resource usage; `None` in a replay.
    pub generator: Option<GeneratorUsage>,
    /// The evaluated expectations as of `judged_at`.
    // A "judgement" is the evaluation of one expectation.
    pub judgements: Vec<Evaluation>,
    /// The timeline. A step counts as done only from its completion time on.
    #[serde(default)]
    pub timeline: Arc<[Step]>,
    /// Whether new agents are still starting.
    #[serde(default)]
    pub arrivals: Arrivals,
    /// A page of the agent list, if one was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agents_shown: Option<AgentPage>,
    /// The final verdict; `None` while the run is in progress.
    #[serde(default)]
    pub end: Option<RunEnd>,
}

/// Whether new agents are still starting. Running agents are not affected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Arrivals {
    /// More agents will start.
    #[default]
    GoOn,
    /// More agents are waiting, but the user has paused arrivals.
    Held,
    /// All agents have started.
    Over,
}

/// The final verdict of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunEnd {
    pub verdict: Verdict,
    /// A one-line reason for the verdict.
    pub reason: String,
}

/// The time since each agent's last sync. It covers all agents that have ever synced, including
/// those that are revoked or down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastSync {
    /// Agents whose last sync is more than two intervals ago.
    pub behind: u64,
    /// The distribution of the time since the last sync.
    pub ago: Percentiles,
    /// The longest time since a last sync.
    pub longest: Micros,
}

/// The generator's current resource usage, including the embedded portal in its process.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct GeneratorUsage {
    pub processes: u64,
    /// CPU usage in the last second, in cores. For example, 1.5 is one and a half cores.
    pub cpu_share: f64,
    /// Resident memory.
    pub rss_bytes: u64,
    /// Open files, counted every few seconds.
    pub files: u64,
    /// The open file limit.
    pub files_limit: u64,
}

impl Snapshot {
    /// Serializes the snapshot as JSON.
    pub fn to_text(&self) -> String {
        serde_json::to_string(self).expect("a snapshot always serializes to JSON")
    }
}

/// Accumulates the time since each agent's last sync, for merging across shards.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct LastSyncs {
    behind: u64,
    ago: CompactBins,
    longest: Micros,
}

impl LastSyncs {
    /// Records an agent that syncs every `interval` and last synced `ago`.
    pub fn record(&mut self, ago: Micros, interval: Micros) {
        self.behind += u64::from(ago > interval + interval);
        self.longest = self.longest.max(ago);
        self.ago.record(ago);
    }

    /// Merges another shard's data.
    pub fn add(&mut self, other: &Self) {
        self.behind += other.behind;
        self.longest = self.longest.max(other.longest);
        self.ago.add_all(&other.ago);
    }

    /// Returns `None` if no agent has synced.
    pub fn summary(self) -> Option<LastSync> {
        let ago = self.ago.percentiles()?;
        // Percentiles are accurate only to 6.25 %, so cap them at the exact maximum.
        let at_most = |value: Micros| value.min(self.longest);
        Some(LastSync {
            behind: self.behind,
            ago: Percentiles {
                p50: at_most(ago.p50),
                p95: at_most(ago.p95),
                p99: at_most(ago.p99),
            },
            longest: self.longest,
        })
    }
}

/// The maximum width of a progress line.
const COLUMNS_MAX: usize = 120;
/// The number of unsuccessful outcomes that a progress line names. The others are added up.
const OUTCOMES_NAMED_MAX: usize = 2;

/// Formats a snapshot as one line of at most 120 columns, without control characters: `30 s of 2
/// min: 1,000/1,000 enrolled | ok 1,930 | expectations: 3 passed, 6 pending | 33/s done | sync p50
/// 1.2 ms p99 4.1 ms`.
pub fn progress_line(snapshot: &Snapshot) -> String {
    let rates = &snapshot.last_second;
    let per_second = successes(rates.values()).map(|count| count as f64);
    format_line(
        snapshot,
        per_second,
        rates,
        snapshot.lateness,
        &RecentMetrics::default(),
        None,
    )
}

/// Formats a snapshot's totals, followed by the throughput and the times of some period that ends
/// with it. A `warning` comes first. It replaces the times, which lateness distorts, but never the
/// errors, so the line may then be wider.
pub(crate) fn format_line(
    snapshot: &Snapshot,
    successes_per_second: Option<f64>,
    rates: &ByLabel<Endpoint, Rate>,
    lateness: Option<Percentiles>,
    recent: &RecentMetrics,
    warning: Option<String>,
) -> String {
    let RecentMetrics {
        waiting,
        wrong_responses,
        error_statuses,
        ..
    } = recent;

    let mut parts = vec![
        (Part::Fleet, format_fleet(snapshot)),
        (Part::Outcomes, format_outcomes(snapshot, error_statuses)),
    ];
    if !wrong_responses.is_empty() {
        parts.push((Part::WrongResponses, wrong_responses.to_string()));
    }
    if !waiting.is_empty() {
        parts.push((Part::Waiting, waiting.to_string()));
    }

    if !snapshot.judgements.is_empty() {
        let has_failed = snapshot
            .judgements
            .iter()
            .any(|it| it.verdict == Verdict::Fail);
        let part = if has_failed {
            Part::Failures
        } else {
            Part::Verdicts
        };
        parts.push((
            part,
            format!(
                "expectations: {}",
                verdict_counts(&snapshot.judgements).join(", ")
            ),
        ));
    }

    parts.push((Part::Throughput, format_throughput(successes_per_second)));
    if let Some(sync) = rates[Endpoint::Sync].response {
        parts.push((
            Part::Times,
            format!("sync p50 {} p99 {}", sync.p50, sync.p99),
        ));
    }
    if let Some(late) = lateness {
        parts.push((Part::Lateness, format!("late p99 {}", late.p99)));
    }

    let Some(warning) = warning else {
        return join_to_fit(parts);
    };
    parts.retain(|(part, _)| *part <= Part::Failures);
    format!("{warning} | {}", join_to_fit(parts))
}

/// The parts of a progress line, the most important first. Errors make a line long just when its
/// response times matter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Fleet,
    Outcomes,
    WrongResponses,
    Waiting,
    Failures,
    Times,
    Verdicts,
    Throughput,
    Lateness,
}

/// Sums the successful requests. Returns `None` if no rate has a known count.
pub fn successes<'a>(rates: impl Iterator<Item = &'a Rate>) -> Option<u64> {
    rates
        .filter_map(|rate| rate.successes)
        .reduce(u64::saturating_add)
}

/// Formats the elapsed time and the agents by state.
fn format_fleet(snapshot: &Snapshot) -> String {
    let mut line = format!(
        "{} of {}: {}/{} enrolled",
        snapshot.at.format_whole_seconds(),
        snapshot.duration.format_elapsed(),
        grouped(snapshot.gauges[Gauge::Enrolled]),
        grouped(snapshot.agents),
    );
    for (gauge, label) in [
        (Gauge::BackingOff, "backing off"),
        (Gauge::ToldToWait, "rate limited"),
        (Gauge::Idle, "idle"),
        (Gauge::Down, "down"),
    ] {
        if snapshot.gauges[gauge] > 0 {
            let _ = write!(line, ", {} {label}", grouped(snapshot.gauges[gauge]));
        }
    }
    line
}

fn format_throughput(per_second: Option<f64>) -> String {
    match per_second {
        Some(rate @ ..10.0) => format!("{}/s done", (rate * 10.0).round() / 10.0),
        Some(rate) => format!("{}/s done", grouped(rate.round() as u64)),
        None => "-/s done".to_owned(),
    }
}

/// Formats the successes so far, followed by the other outcomes, the most frequent first.
fn format_outcomes(snapshot: &Snapshot, statuses: &ErrorStatuses) -> String {
    let total = snapshot.account.total();
    let mut text = format!("ok {}", grouped(total.successes()));
    let mut others: Vec<_> = statuses.divide(&total.ended).into_iter().collect();
    others.sort_by_key(|(error, count)| (std::cmp::Reverse(*count), error.outcome.index()));
    for (error, count) in others.iter().take(OUTCOMES_NAMED_MAX) {
        let count = grouped(*count);
        let RequestError { outcome, status } = error;
        let _ = match status {
            Some(status) if outcome.is_status_class() => write!(text, ", HTTP {status}: {count}"),
            Some(status) => write!(text, ", {status} {outcome}: {count}"),
            None => write!(text, ", {outcome} {count}"),
        };
    }
    let rest: u64 = others
        .iter()
        .skip(OUTCOMES_NAMED_MAX)
        .map(|(_, count)| count)
        .sum();
    if rest > 0 {
        let _ = write!(text, ", other {}", grouped(rest));
    }
    text
}

fn verdict_counts(evaluations: &[Evaluation]) -> Vec<String> {
    let count = |verdict: Verdict| evaluations.iter().filter(|j| j.verdict == verdict).count();
    let mut parts = Vec::new();
    for (verdict, label) in [
        (Verdict::Fail, "FAILED"),
        (Verdict::Pass, "passed"),
        (Verdict::SoFar, "pending"),
        (Verdict::NoData, "no data"),
        (Verdict::Skipped, "skipped"),
    ] {
        if count(verdict) > 0 {
            parts.push(format!("{} {label}", count(verdict)));
        }
    }
    parts
}

/// Joins the parts with bars, and omits the least important ones until the line fits.
fn join_to_fit(mut parts: Vec<(Part, String)>) -> String {
    loop {
        let line = parts
            .iter()
            .map(|(_, text)| text.as_str())
            .collect::<Vec<_>>()
            .join(" | ");
        let least_important = parts.iter().map(|(part, _)| *part).max();
        // The waiting requests stay even if the line is too long, because no other part shows that
        // the portal hangs.
        if line.chars().count() <= COLUMNS_MAX || least_important == Some(Part::Waiting) {
            return line;
        }
        parts.retain(|(part, _)| Some(*part) != least_important);
    }
}

#[cfg(test)]
mod tests {
    use protocol::problem::ProblemCode;

    use super::*;
    use crate::base::micros::Window;
    use crate::judging::evaluation::{Bound, Quantity};
    use crate::recording::traffic::recorder::Recorder;
    use crate::recording::traffic::samples::Sample;
    use protocol::outcome::Outcome;

    fn sample(outcome: Outcome, started_ms: u64, ended_ms: u64) -> Sample {
        Sample {
            endpoint: Endpoint::Sync,
            outcome,
            intended: Micros::ZERO,
            started: Micros::from_ms(started_ms),
            first_byte_out: None,
            ended: Micros::from_ms(ended_ms),
            connect: None,
        }
    }

    fn evaluation(verdict: Verdict) -> Evaluation {
        Evaluation {
            text: String::new(),
            verdict,
            figure: None,
            of: None,
            bound: Bound::AtMost(Quantity::Count(0)),
            place: String::new(),
            broke: None,
            measured: None,
        }
    }

    /// The 30th second of a mostly successful run.
    fn snapshot() -> Snapshot {
        let mut snapshot = Snapshot {
            at: Micros(30_700_000),
            duration: Micros::from_seconds(120),
            agents: 1_000,
            ..Snapshot::default()
        };
        snapshot.gauges[Gauge::Enrolled] = 998;
        snapshot.gauges[Gauge::BackingOff] = 2;
        for (outcome, count) in [
            (Outcome::Ok, 1_930),
            (Outcome::Problem(ProblemCode::Replayed), 3),
            (Outcome::Reset, 2),
            (Outcome::Dns, 1),
        ] {
            for _ in 0..count {
                snapshot.account.planned(Endpoint::Sync);
                snapshot.account.started(Endpoint::Sync);
                snapshot.account.ended(Endpoint::Sync, outcome);
            }
        }
        let recent = recent_from(&[sample(Outcome::Ok, 1, 4); 33]);
        snapshot.last_second = recent.rates();
        snapshot.lateness = recent.lateness();
        snapshot.judgements = vec![evaluation(Verdict::Pass), evaluation(Verdict::NoData)];
        snapshot
    }

    #[test]
    fn formats_progress_line() {
        let mut enrolled = snapshot();
        enrolled.gauges[Gauge::BackingOff] = 0;
        assert_eq!(
            progress_line(&enrolled),
            "30 s of 2 min: 998/1,000 enrolled | ok 1,930, 400 replayed: 3, reset 2, other 1 | sync p50 3.97 ms p99 3.97 ms"
        );
        assert_eq!(
            progress_line(&Snapshot::default()),
            "0 s of 0 s: 0/0 enrolled | ok 0 | -/s done"
        );
        let short = Snapshot {
            at: Micros::from_seconds(3),
            duration: Micros::from_seconds(9),
            account: RequestCounters::default(),
            ..snapshot()
        };
        assert!(
            progress_line(&short).ends_with(
                "| ok 0 | expectations: 1 passed, 1 no data | sync p50 3.97 ms p99 3.97 ms"
            ),
            "{}",
            progress_line(&short)
        );
    }

    // The line contains nothing that could garble a log.
    // See https://github.com/grafana/k6/issues/1580
    #[test]
    fn progress_line_is_short_and_printable_for_any_fleet() {
        let mut huge = snapshot();
        huge.agents = u64::MAX;
        huge.at = Micros(u64::MAX);
        for gauge in Gauge::ALL {
            huge.gauges[*gauge] = u64::MAX;
        }
        for line in [progress_line(&huge), progress_line(&snapshot())] {
            assert!(line.chars().count() <= COLUMNS_MAX, "{line}");
            assert!(!line.chars().any(char::is_control), "{line:?}");
        }
    }

    #[test]
    fn agent_that_missed_a_sync_is_behind() {
        let seconds = Micros::from_seconds;
        let parts = [[(1, 6), (12, 6)], [(13, 6), (40, 30)]];
        let mut all = LastSyncs::default();
        for part in parts {
            let mut last = LastSyncs::default();
            for (ago, interval) in part {
                last.record(seconds(ago), seconds(interval));
            }
            all.add(&round_trip(&last));
        }
        let last = all.summary().unwrap();
        assert_eq!((last.behind, last.longest), (1, seconds(40)));
        assert_eq!(last.ago.p50.as_seconds().round(), 12.0);
        assert_eq!(LastSyncs::default().summary(), None);
    }

    fn recorder() -> Recorder {
        Recorder::new(Window {
            from: Micros::ZERO,
            until: Micros::from_seconds(60),
        })
    }

    fn recent_from(samples: &[Sample]) -> RecentMetrics {
        let mut recorder = recorder();
        samples.iter().for_each(|sample| recorder.ended(sample));
        recorder.recent()
    }

    /// Serializes and parses a value, as when it is sent to another process.
    fn round_trip<T: Serialize + serde::de::DeserializeOwned + PartialEq + std::fmt::Debug>(
        value: &T,
    ) -> T {
        let parsed = serde_json::from_str(&serde_json::to_string(value).unwrap()).unwrap();
        assert_eq!(&parsed, value);
        parsed
    }

    #[test]
    fn service_starts_at_first_byte_and_response_at_schedule() {
        let recent = recent_from(&[Sample {
            first_byte_out: Some(Micros::from_ms(90)),
            ..sample(Outcome::Ok, 80, 100)
        }]);
        let sync = recent.rates()[Endpoint::Sync];
        let p50 = |times: Option<Percentiles>| times.unwrap().p50.to_string();
        assert_eq!(
            (p50(sync.response), p50(sync.service)),
            ("102 ms".to_owned(), "9.73 ms".to_owned())
        );
    }

    // Endpoints, gauges and newer fields that are absent from the JSON get their default values.
    #[test]
    fn snapshot_round_trips() {
        let text = snapshot().to_text();
        assert_eq!(serde_json::from_str::<Snapshot>(&text).unwrap(), snapshot());
    }

    #[test]
    fn recent_covers_only_requests_since_previous_call() {
        let mut recorder = recorder();
        let timed_out = sample(Outcome::TimedOutAnswer, 0, 30_000);
        recorder.planned(Endpoint::Sync, timed_out.intended);
        recorder.started(Endpoint::Sync, timed_out.started);
        recorder.ended(&timed_out);
        // This request is reported after its scheduled second has ended.
        recorder.planned(Endpoint::Sync, timed_out.intended);
        let recent = recorder.recent();
        let mut sum = RecentMetrics::default();
        sum.add(&recent);
        sum.add(&round_trip(&recent));
        let sync = sum.rates()[Endpoint::Sync];
        assert_eq!(
            (sync.planned, sync.started, sync.successes),
            (4, 2, Some(0))
        );
        assert_eq!(sync.response, None);
        assert!(sum.lateness().is_some());
        assert_eq!(recorder.recent(), RecentMetrics::default());
        assert_eq!(recorder.metrics().account.total().planned, 2);
    }
}
