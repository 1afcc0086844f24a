//! Anomalies of accepted requests: unknown fields, and timing that puts unnecessary load on a
//! portal.
//!
//! [`AnomalyDetector`] receives each request with its timestamps and reads no clock. A conforming
//! agent is never flagged, even under faults, because the caller marks the requests that went wrong
//! as excused.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::str::FromStr;
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use protocol::pbx::enroll::EnrollRequest;
use protocol::pbx::operation::OperationEvents;
use protocol::pbx::rotate::RotateKeyRequest;
use protocol::pbx::sync::SyncReport;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::check_in::CheckInReport;

/// An anomaly of an accepted request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Flag {
    /// It has unknown fields; the agent may be newer.
    UnknownMembers,
    /// It arrived before the previous request was answered.
    Overlapping,
    /// Its agent syncs more often than every 20 s, or retries after a 429 or 5xx without backing
    /// off.
    TooOften,
    /// Its agent syncs without jitter, so a fleet would send in bursts.
    NoJitter,
}

impl Flag {
    pub const ALL: [Self; 4] = [
        Self::UnknownMembers,
        Self::Overlapping,
        Self::TooOften,
        Self::NoJitter,
    ];

    /// Returns the serialized name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::UnknownMembers => "unknown_members",
            Self::Overlapping => "overlapping",
            Self::TooOften => "too_often",
            Self::NoJitter => "no_jitter",
        }
    }
}

impl FromStr for Flag {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let flag = Self::ALL
            .into_iter()
            .find(|candidate| candidate.as_str() == name);
        let known = || Self::ALL.map(Self::as_str).join(", ");
        flag.ok_or_else(|| format!("{name:?} is not a flag: it must be one of {}", known()))
    }
}

impl<'de> Deserialize<'de> for Flag {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        name.parse().map_err(D::Error::custom)
    }
}

/// The minimum interval between syncs. The protocol's jitter range lies above it.
const SYNC_INTERVAL_MIN: Duration = Duration::from_secs(20);
/// Half the shortest backoff (ANS-8).
const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(2_500);
/// The early retries in a row that restarts or a short `Retry-After` can explain.
const EARLY_RETRIES_MAX: u32 = 9;

/// The number of consecutive intervals that are compared to detect missing jitter.
const JITTER_WINDOW: u32 = 10;
/// The minimum difference between the shortest and the longest of those intervals. A conforming
/// agent falls below it in one of 10¹⁰ sequences.
const SPREAD_MIN: Duration = Duration::from_millis(500);

/// The timing of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestTiming {
    pub endpoint: Endpoint,
    /// The monotonic time at which the head arrived.
    pub began: Duration,
    /// The monotonic time at which the response was ready.
    pub ended: Duration,
    /// Whether the timing is meaningless because the request was rejected, triggered a fault or
    /// came from an agent that has just started.
    pub excused: bool,
}

/// Tracks each agent's request timing since its last excused request.
#[derive(Debug)]
pub(super) struct AnomalyDetector {
    time_scale: f64,
    agents: HashMap<AgentId, AgentHistory>,
    failures: HashMap<AgentId, FailureHistory>,
}

/// An agent's requests that got a 429 or 5xx.
#[derive(Debug, Default)]
struct FailureHistory {
    last_at: Duration,
    /// The number of consecutive retries that came before the backoff had passed.
    early_retries: u32,
}

#[derive(Debug, Default)]
struct AgentHistory {
    /// The time of the latest response.
    ended: Duration,
    /// The [`report_hash`] of the latest report, if it had no unknown fields.
    known_report: Option<u64>,
    last_sync: Option<Duration>,
    /// The time up to which past syncs have used the rate budget. Each sync uses one minimum
    /// interval.
    budget_used_until: Duration,
    /// The number of consecutive, nearly equal intervals. `shortest` and `longest` are their
    /// extremes.
    similar_count: u32,
    shortest: Duration,
    longest: Duration,
}

impl AnomalyDetector {
    /// Creates a detector for agents at the given time scale: 1 is real time, and smaller values
    /// are faster.
    pub(super) fn with_time_scale(time_scale: f64) -> Self {
        Self {
            time_scale,
            agents: HashMap::default(),
            failures: HashMap::default(),
        }
    }

    pub(super) fn clear(&mut self) {
        self.agents.clear();
        self.failures.clear();
    }

    /// Records a request that got a 429 or 5xx, and returns whether the agent keeps retrying early.
    pub(super) fn lacks_backoff(&mut self, agent: &AgentId, now: Duration) -> bool {
        let failures = self.failures.entry(agent.clone()).or_default();
        if now < failures.last_at + RETRY_INTERVAL_MIN.mul_f64(self.time_scale) {
            failures.early_retries = failures.early_retries.saturating_add(1);
        } else {
            failures.early_retries = 0;
        }
        failures.last_at = now;
        failures.early_retries > EARLY_RETRIES_MAX
    }

    /// The [`report_hash`] that was last stored for an agent.
    pub(super) fn known_report(&mut self, agent: &AgentId) -> Option<&mut Option<u64>> {
        Some(&mut self.agents.get_mut(agent)?.known_report)
    }

    /// Returns the anomalies of a request, given the agent's earlier ones. Requests must be passed
    /// in the order in which they ended.
    pub(super) fn evaluate(&mut self, agent: &AgentId, timing: RequestTiming) -> Vec<Flag> {
        if timing.excused {
            self.agents.remove(agent);
            return Vec::new();
        }
        let time_scale = self.time_scale;
        let history = match self.agents.get_mut(agent) {
            Some(history) => history,
            None => self.agents.entry(agent.clone()).or_default(),
        };

        let mut flags = Vec::new();
        if timing.began < history.ended {
            flags.push(Flag::Overlapping);
        }
        history.ended = history.ended.max(timing.ended);
        if timing.endpoint == Endpoint::Sync {
            history.record_sync(timing.began, time_scale, &mut flags);
        }
        flags
    }
}

impl AgentHistory {
    /// Adds the anomalies of the sync to `flags`.
    fn record_sync(&mut self, now: Duration, time_scale: f64, flags: &mut Vec<Flag>) {
        let interval_min = SYNC_INTERVAL_MIN.mul_f64(time_scale);
        // One early sync is allowed: the previous one may have been late, or its response lost.
        if self.budget_used_until > now + interval_min {
            flags.push(Flag::TooOften);
        }
        self.budget_used_until = self.budget_used_until.max(now) + interval_min;
        if let Some(interval) = self.last_sync.map(|last| now.saturating_sub(last)) {
            let shortest = self.shortest.min(interval);
            let longest = self.longest.max(interval);
            let is_similar =
                self.similar_count > 0 && longest - shortest < SPREAD_MIN.mul_f64(time_scale);
            if is_similar {
                self.similar_count += 1;
                self.shortest = shortest;
                self.longest = longest;
            } else {
                self.similar_count = 1;
                self.shortest = interval;
                self.longest = interval;
            }
        }
        self.last_sync = Some(now);
        if self.similar_count >= JITTER_WINDOW {
            flags.push(Flag::NoJitter);
        }
    }
}

/// Limits on the number and length of reported unknown field paths.
const UNKNOWN_FIELDS_MAX: usize = 10;
const FIELD_PATH_BYTES_MAX: usize = 100;

/// Hashes a report without its sequence number, which is all that changes between most syncs.
/// Returns `None` for an agent's first report, and for a layout other than ours.
pub(super) fn report_hash(body: &[u8]) -> Option<u64> {
    let text = body.strip_prefix(br#"{"protocol":1,"sequence":"#)?;
    let (digits, rest) = text.split_at(text.iter().position(|byte| !byte.is_ascii_digit())?);
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    (!matches!(digits, b"0" | b"1")).then(|| hasher.hash_one(rest))
}

/// The results of inspecting the fields of a request body.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct BodyFields {
    /// The paths of the first ten unknown fields.
    pub(crate) unknown: Vec<String>,
    /// Whether it is the first report since its agent was started.
    pub(crate) is_first: bool,
}

impl BodyFields {
    /// Inspects the body of an accepted request.
    pub(crate) fn inspect(endpoint: Endpoint, body: &[u8]) -> Self {
        match endpoint {
            Endpoint::Enroll => Self::read::<EnrollRequest>(body).0,
            Endpoint::Events => Self::read::<OperationEvents>(body).0,
            Endpoint::RotateKey => Self::read::<RotateKeyRequest>(body).0,
            Endpoint::Sync => {
                let (fields, report) = Self::read::<SyncReport>(body);
                Self {
                    is_first: report.is_some_and(|report| report.sequence <= 1),
                    ..fields
                }
            }
            Endpoint::CheckIn => Self::read::<CheckInReport>(body).0,
            Endpoint::Manifest => Self::default(),
        }
    }

    fn read<'a, T: Deserialize<'a>>(body: &'a [u8]) -> (Self, Option<T>) {
        let mut unknown = Vec::new();
        let mut json = serde_json::Deserializer::from_slice(body);
        let parsed = serde_ignored::deserialize(&mut json, |path| {
            if unknown.len() < UNKNOWN_FIELDS_MAX {
                // An `Option` does not add a path segment.
                let mut path = path.to_string().replace(".?", "");
                path.truncate(path.floor_char_boundary(FIELD_PATH_BYTES_MAX));
                unknown.push(path);
            }
        });
        let fields = Self {
            unknown,
            is_first: false,
        };
        (fields, parsed.ok())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the flags of one agent's requests, given as endpoint, start and duration in seconds.
    fn flags(requests: impl IntoIterator<Item = (Endpoint, f64, f64)>) -> Vec<Vec<Flag>> {
        let agent = "agt_1".parse().unwrap();
        let mut detector = AnomalyDetector::with_time_scale(1.0);
        let requests = requests
            .into_iter()
            .map(|(endpoint, began, duration)| RequestTiming {
                endpoint,
                began: Duration::from_secs_f64(began),
                ended: Duration::from_secs_f64(began + duration),
                excused: false,
            });
        requests
            .map(|timing| detector.evaluate(&agent, timing))
            .collect()
    }

    fn syncs(at: impl IntoIterator<Item = f64>) -> Vec<Vec<Flag>> {
        flags(at.into_iter().map(|at| (Endpoint::Sync, at, 0.1)))
    }

    #[test]
    fn retries_without_backoff_are_too_often() {
        for (seconds, flagged) in [(1, 54), (5, 0)] {
            let mut detector = AnomalyDetector::with_time_scale(1.0);
            let agent = "a".parse().unwrap();
            let times = (100..164).map(|it| Duration::from_secs(it * seconds));
            assert_eq!(
                times
                    .filter(|at| detector.lacks_backoff(&agent, *at))
                    .count(),
                flagged
            );
        }
    }

    #[test]
    fn misspelled_check_in_fields_are_named() {
        let body = br#"{"siteId": 1, "hostname": "h", "servcies": {}}"#;
        assert_eq!(
            BodyFields::inspect(Endpoint::CheckIn, body).unknown,
            ["servcies"]
        );
    }

    #[test]
    fn flags_overlapping_requests() {
        let sync = Endpoint::Sync;
        let events = Endpoint::Events;
        let sequential = flags([(sync, 0.0, 2.0), (events, 2.0, 1.0), (events, 3.1, 1.0)]);
        assert_eq!(sequential.concat(), []);
        // The longer request is recorded later.
        let overlapping = flags([(events, 1.0, 1.0), (sync, 0.0, 5.0), (events, 6.0, 1.0)]);
        assert_eq!(overlapping, [vec![], vec![Flag::Overlapping], vec![]]);
    }

    #[test]
    fn flags_frequent_syncs_but_allows_one_early() {
        assert_eq!(syncs([0.0, 27.0, 33.0, 61.0, 90.0, 97.0]).concat(), []);
        let frequent = syncs([0.0, 10.0, 20.0, 30.0, 40.0]);
        let flagged = vec![Flag::TooOften];
        assert_eq!(frequent[..3].concat(), []);
        assert_eq!(frequent[3..], [flagged.clone(), flagged]);
    }

    #[test]
    fn flags_missing_jitter_after_ten_intervals() {
        let regular = syncs((0..12).map(|cycle| f64::from(cycle) * 30.01));
        assert_eq!(regular[..10].concat(), []);
        assert_eq!(regular[10..], [vec![Flag::NoJitter], vec![Flag::NoJitter]]);
        let with_jitter = syncs((0..40).map(|cycle| f64::from(cycle * 30 + cycle % 2)));
        assert_eq!(with_jitter.concat(), []);
    }

    // Covers retries, syncs with a corrected clock and the first sync after a restart.
    #[test]
    fn request_after_excused_one_is_not_flagged() {
        let agent = "agt_1".parse().unwrap();
        let mut detector = AnomalyDetector::with_time_scale(1.0);
        for second in 0..60 {
            let timing = RequestTiming {
                endpoint: Endpoint::Sync,
                began: Duration::from_secs(second),
                ended: Duration::from_secs(second + 2),
                excused: second % 2 == 0,
            };
            assert_eq!(detector.evaluate(&agent, timing), [], "second {second}");
        }
    }

    #[test]
    fn reports_unknown_fields_by_path() {
        let events = json!({"events": [{"sequence": 1, "at": "2026-11-30T01:02:03Z", "step": null, "state": "succeeded",
            "message": null, "log_tail": null, "reason": null, "result": {"any": 1}, "mood": "good"}], "new": {"a": 1}});
        let fields = BodyFields::inspect(Endpoint::Events, events.to_string().as_bytes());
        assert_eq!(fields.unknown, ["events.0.mood", "new"]);
        let many: String = (0..99)
            .map(|at| format!("\"{at}{}\":1,", "x".repeat(999)))
            .collect();
        let many = BodyFields::inspect(Endpoint::Sync, format!("{{{many}\"x\":1}}").as_bytes());
        assert!(many.unknown.len() == 10 && many.unknown.iter().all(|name| name.len() == 100));
    }

    #[test]
    fn report_hash_ignores_only_the_sequence_number() {
        let hash = |sequence: u32, rest: &str| {
            report_hash(format!(r#"{{"protocol":1,"sequence":{sequence},{rest}}}"#).as_bytes())
        };
        assert!(hash(2, r#""a":1"#).is_some());
        assert_eq!(hash(2, r#""a":1"#), hash(100, r#""a":1"#));
        assert_ne!(hash(2, r#""a":1"#), hash(2, r#""b":1"#));
        assert_eq!(hash(1, r#""a":1"#), None);
    }

    #[test]
    fn flag_names_match_in_json_and_from_str() {
        for flag in Flag::ALL {
            assert_eq!(json!(flag), flag.as_str());
            assert_eq!(flag.as_str().parse(), Ok(flag));
        }
    }
}
