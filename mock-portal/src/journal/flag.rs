//! What is odd about requests that the portal takes all the same: members that it does not know, and agents that are a burden.
//!
//! [`Habits`] is told of each request that an agent made, and by which moments; it reads no clock. An agent that keeps to the
//! protocol is never flagged, whatever happens to it: whoever tells of a request says whether it went wrong.

use std::collections::HashMap;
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

/// An anomaly of an accepted request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Flag {
    /// It has unknown fields; the agent may be newer.
    UnknownMembers,
    /// It arrived before the previous request was answered.
    Overlapping,
    /// Its agent syncs more often than every 20 s.
    TooOften,
    /// Its agent syncs without jitter, so a fleet would send in bursts.
    NoJitter,
}

impl Flag {
    /// All there are.
    pub const ALL: [Self; 4] = [
        Self::UnknownMembers,
        Self::Overlapping,
        Self::TooOften,
        Self::NoJitter,
    ];

    /// Its word.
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

    fn from_str(word: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|flag| flag.as_str() == word);
        let known = || Self::ALL.map(Self::as_str).join(", ");
        found.ok_or_else(|| format!("{word:?} is not a flag: it must be one of {}", known()))
    }
}

impl<'de> Deserialize<'de> for Flag {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let word = String::deserialize(deserializer)?;
        word.parse().map_err(D::Error::custom)
    }
}

/// Between two syncs at least: what the protocol leaves to chance begins above it.
const SYNC_INTERVAL_MIN: Duration = Duration::from_secs(20);
/// Intervals in a row that are compared.
const INTERVALS: u32 = 10;
/// How far the shortest and the longest of them lie apart at least. Of right agents one in 10¹⁰ rows is closer.
const SPREAD_MIN: Duration = Duration::from_millis(500);

/// A request that an agent made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Made {
    /// Where it went.
    pub endpoint: Endpoint,
    /// When its head was there, by a clock that never goes back.
    pub began: Duration,
    /// When its answer was.
    pub ended: Duration,
    /// Whether nothing can be said by it: it was refused, a fault has struck it, or its agent has just started.
    pub excused: bool,
}

/// How each agent has asked since something went wrong last.
#[derive(Debug)]
pub struct Habits {
    tempo: f64,
    agents: HashMap<AgentId, Habit>,
}

#[derive(Debug, Default)]
struct Habit {
    /// When the last answer was there.
    ended: Duration,
    last_sync: Option<Duration>,
    /// Up to when its syncs suffice: each does for the shortest interval.
    suffices: Duration,
    /// Intervals that differ too little, the shortest and the longest of them.
    alike: u32,
    shortest: Duration,
    longest: Duration,
}

impl Habits {
    /// Of agents that live at this tempo; 1 is a node's, below it is faster.
    pub fn at_tempo(tempo: f64) -> Self {
        Self {
            tempo,
            agents: HashMap::default(),
        }
    }

    /// Forgets all agents.
    pub fn clear(&mut self) {
        self.agents.clear();
    }

    /// What is odd about a request, by those before it; to be told in the order in which they ended.
    pub fn judge(&mut self, agent: &AgentId, made: Made) -> Vec<Flag> {
        if made.excused {
            self.agents.remove(agent);
            return Vec::new();
        }
        let tempo = self.tempo;
        let habit = match self.agents.get_mut(agent) {
            Some(habit) => habit,
            None => self.agents.entry(agent.clone()).or_default(),
        };
        let is_overlapping = made.began < habit.ended;
        habit.ended = habit.ended.max(made.ended);
        let (is_too_often, has_no_jitter) = match made.endpoint {
            Endpoint::Sync => habit.syncs(made.began, tempo),
            _ => (false, false),
        };
        let flags = [
            (Flag::Overlapping, is_overlapping),
            (Flag::TooOften, is_too_often),
            (Flag::NoJitter, has_no_jitter),
        ];
        let flags = flags.into_iter().filter(|(_, is_so)| *is_so);
        flags.map(|(flag, _)| flag).collect()
    }
}

impl Habit {
    /// Whether it syncs too often, and without jitter.
    fn syncs(&mut self, now: Duration, tempo: f64) -> (bool, bool) {
        let interval_min = SYNC_INTERVAL_MIN.mul_f64(tempo);
        // One may come early: the one before was late, or its answer was lost on the way.
        let is_too_often = self.suffices > now + interval_min;
        self.suffices = self.suffices.max(now) + interval_min;
        if let Some(interval) = self.last_sync.map(|last| now.saturating_sub(last)) {
            let (shortest, longest) = (self.shortest.min(interval), self.longest.max(interval));
            let is_alike = self.alike > 0 && longest - shortest < SPREAD_MIN.mul_f64(tempo);
            (self.alike, self.shortest, self.longest) = match is_alike {
                true => (self.alike + 1, shortest, longest),
                false => (1, interval, interval),
            };
        }
        self.last_sync = Some(now);
        (is_too_often, self.alike >= INTERVALS)
    }
}

/// What is told of unknown members at most: so many, so long.
const MEMBERS_MAX: usize = 10;
const MEMBER_BYTES_MAX: usize = 100;

/// What only the members of a body tell.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// The paths of those that this portal does not know, the first ten.
    pub(crate) unknown: Vec<String>,
    /// Whether it is the first report since its agent was started.
    pub(crate) is_first: bool,
}

impl Members {
    /// Those of a request that the portal has taken.
    pub(crate) fn of(endpoint: Endpoint, body: &[u8]) -> Self {
        match endpoint {
            Endpoint::Enroll => Self::read::<EnrollRequest>(body).0,
            Endpoint::Events => Self::read::<OperationEvents>(body).0,
            Endpoint::RotateKey => Self::read::<RotateKeyRequest>(body).0,
            Endpoint::Sync => {
                let (members, report) = Self::read::<SyncReport>(body);
                Self {
                    is_first: report.is_some_and(|report| report.sequence <= 1),
                    ..members
                }
            }
            Endpoint::Manifest | Endpoint::CheckIn => Self::default(),
        }
    }

    fn read<'a, T: Deserialize<'a>>(body: &'a [u8]) -> (Self, Option<T>) {
        let mut unknown = Vec::new();
        let mut json = serde_json::Deserializer::from_slice(body);
        let read = serde_ignored::deserialize(&mut json, |path| {
            if unknown.len() < MEMBERS_MAX {
                let mut path = path.to_string().replace(".?", ""); // a value that may be null is no level
                path.truncate(path.floor_char_boundary(MEMBER_BYTES_MAX));
                unknown.push(path);
            }
        });
        let members = Self {
            unknown,
            is_first: false,
        };
        (members, read.ok())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Flags of requests of one agent, each with the second in which it began and how many it took.
    fn flags(made: impl IntoIterator<Item = (Endpoint, f64, f64)>) -> Vec<Vec<Flag>> {
        let agent = "agt_1".parse().unwrap();
        let mut habits = Habits::at_tempo(1.0);
        let made = made.into_iter().map(|(endpoint, began, took)| Made {
            endpoint,
            began: Duration::from_secs_f64(began),
            ended: Duration::from_secs_f64(began + took),
            excused: false,
        });
        made.map(|made| habits.judge(&agent, made)).collect()
    }

    fn syncs(at: impl IntoIterator<Item = f64>) -> Vec<Vec<Flag>> {
        flags(at.into_iter().map(|at| (Endpoint::Sync, at, 0.1)))
    }

    #[test]
    fn one_request_at_a_time() {
        let (sync, events) = (Endpoint::Sync, Endpoint::Events);
        let polite = flags([(sync, 0.0, 2.0), (events, 2.0, 1.0), (events, 3.1, 1.0)]);
        assert_eq!(polite.concat(), []);
        // The longer one is told later.
        let hasty = flags([(events, 1.0, 1.0), (sync, 0.0, 5.0), (events, 6.0, 1.0)]);
        assert_eq!(hasty, [vec![], vec![Flag::Overlapping], vec![]]);
    }

    #[test]
    fn a_sync_every_20_seconds_and_one_may_be_early() {
        assert_eq!(syncs([0.0, 27.0, 33.0, 61.0, 90.0, 97.0]).concat(), []);
        let hasty = syncs([0.0, 10.0, 20.0, 30.0, 40.0]);
        let flagged = vec![Flag::TooOften];
        assert_eq!(hasty[..3].concat(), []);
        assert_eq!(hasty[3..], [flagged.clone(), flagged]);
    }

    #[test]
    fn intervals_that_do_not_differ_are_told_after_ten() {
        let clockwork = syncs((0..12).map(|cycle| f64::from(cycle) * 30.01));
        assert_eq!(clockwork[..10].concat(), []);
        assert_eq!(
            clockwork[10..],
            [vec![Flag::NoJitter], vec![Flag::NoJitter]]
        );
        let with_jitter = syncs((0..40).map(|cycle| f64::from(cycle * 30 + cycle % 2)));
        assert_eq!(with_jitter.concat(), []);
    }

    // A retry, a sync with a corrected clock, the first one after a restart.
    #[test]
    fn whatever_follows_something_that_went_wrong_is_right() {
        let agent = "agt_1".parse().unwrap();
        let mut habits = Habits::at_tempo(1.0);
        for second in 0..60 {
            let made = Made {
                endpoint: Endpoint::Sync,
                began: Duration::from_secs(second),
                ended: Duration::from_secs(second + 2),
                excused: second % 2 == 0,
            };
            assert_eq!(habits.judge(&agent, made), [], "second {second}");
        }
    }

    #[test]
    fn members_are_told_by_their_paths() {
        let events = json!({"events": [{"sequence": 1, "at": "2026-11-30T01:02:03Z", "step": null, "state": "succeeded",
            "message": null, "log_tail": null, "reason": null, "result": {"any": 1}, "mood": "good"}], "new": {"a": 1}});
        let members = Members::of(Endpoint::Events, events.to_string().as_bytes());
        assert_eq!(members.unknown, ["events.0.mood", "new"]);
        let many: String = (0..99)
            .map(|at| format!("\"{at}{}\":1,", "x".repeat(999)))
            .collect();
        let many = Members::of(Endpoint::Sync, format!("{{{many}\"x\":1}}").as_bytes());
        assert!(many.unknown.len() == 10 && many.unknown.iter().all(|name| name.len() == 100));
    }

    #[test]
    fn a_flag_is_one_word_everywhere() {
        for flag in Flag::ALL {
            assert_eq!(json!(flag), flag.as_str());
            assert_eq!(flag.as_str().parse(), Ok(flag));
        }
    }
}
