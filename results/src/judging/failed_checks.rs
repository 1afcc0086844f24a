//! The checks that failed in a run, and the exchanges that explain them.
//!
//! Shards collect a bounded [`ExchangePool`], because only the merged result shows which checks
//! failed. The evaluation moves the exchanges that it needs into each [`FailedCheck`], keeps those
//! of the errors that no fault explains, and discards the rest.

use std::collections::BTreeMap;

use protocol::endpoint::Endpoint;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::micros::Micros;
use crate::base::text::grouped;
use crate::recording::population::agents::AgentName;
use crate::recording::population::offenders::Period;
use crate::recording::traffic::har::RecordedExchange;

/// The number of groups of one topic.
pub const GROUPS_PER_TOPIC: usize = 3;
/// The number of groups of failed requests, and of agents.
pub const GROUPS_PER_KIND: usize = 18;
/// The name of the HAR file with the errors that no fault explains.
pub const ERRORS_FILE: &str = "errors.har";
/// The length to which a check's name is cut in the name of its file.
const FILE_NAME_BYTES_MAX: usize = 50;

/// A failed invariant, protocol rule, expectation or user-defined check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailedCheck {
    /// The name by which `--declarations` refers to it.
    pub name: String,
    pub message: String,
    /// The declared reason, if the failure is expected. The rest of the result then omits the
    /// check, or lists it as skipped.
    pub expected: Option<String>,
    pub exchanges: Vec<RecordedExchange>,
}

impl FailedCheck {
    /// The name of the HAR file of the check at `index`. A result can come from anywhere, so its
    /// text must not choose a path.
    pub fn file_name(&self, index: usize) -> String {
        let words = self.name.split(|c: char| !c.is_ascii_alphanumeric());
        let mut name = words
            .filter(|it| !it.is_empty())
            .collect::<Vec<_>>()
            .join("-");
        name.truncate(FILE_NAME_BYTES_MAX);
        format!("failed-{}-{}.har", index + 1, name.trim_end_matches('-'))
    }

    /// Whether [`Self::file_name`] could have given this name.
    pub fn is_file_name(name: &str) -> bool {
        let parts = name
            .strip_prefix("failed-")
            .and_then(|it| it.split_once('-'));
        parts
            .is_some_and(|(number, rest)| number.parse::<usize>().is_ok() && rest.ends_with(".har"))
    }
}

/// The reason for keeping a group of exchanges.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// An exchange that violated the named check, after earlier ones of the same agent.
    Check(String),
    /// A failed request, with its status if a response arrived.
    Failed(Endpoint, Option<u16>),
    /// One of the slowest successes.
    Slow(Endpoint),
    /// One of the slowest successes in the period of a latency expectation. Only shards of 0.5.0
    /// and earlier have it.
    SlowDuring(Endpoint, Period),
    /// The last exchanges of an agent that an expectation may name.
    Agent(AgentName),
    /// One of the slowest requests above the limit of the latency expectation with this index.
    OverLimit(usize),
}

/// Exchanges of one agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExchangeGroup {
    pub topic: Topic,
    /// Groups with a lower rank are preferred.
    pub rank: (u64, String),
    pub exchanges: Vec<RecordedExchange>,
}

/// The exchanges that a failed check may need, in the order of their rank.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExchangePool(Vec<ExchangeGroup>);

impl ExchangePool {
    pub fn new(mut groups: Vec<ExchangeGroup>) -> Self {
        groups.sort_by(|a, b| (&a.rank, &a.topic).cmp(&(&b.rank, &b.topic)));
        let mut by_topic = BTreeMap::new();
        let mut failed = 0;
        let mut agents = 0;
        groups.retain(|group| {
            let count = by_topic.entry(group.topic.clone()).or_insert(0);
            *count += 1;
            let of_kind = match group.topic {
                _ if *count > GROUPS_PER_TOPIC => return false,
                Topic::Check(_) | Topic::Slow(_) | Topic::SlowDuring(..) | Topic::OverLimit(_) => {
                    return true;
                }
                Topic::Failed(..) => &mut failed,
                Topic::Agent(_) => &mut agents,
            };
            *of_kind += 1;
            *of_kind <= GROUPS_PER_KIND
        });
        Self(groups)
    }

    pub fn add(&mut self, mut other: Self) {
        other.0.append(&mut self.0);
        *self = Self::new(other.0);
    }

    /// The first failed requests of each endpoint and status.
    pub fn failed_requests(&self) -> impl Iterator<Item = (Endpoint, &RecordedExchange)> {
        self.0.iter().filter_map(|group| match group.topic {
            Topic::Failed(endpoint, _) => Some((endpoint, group.exchanges.first()?)),
            _ => None,
        })
    }

    /// The exchanges of the first groups whose topic `is_wanted` accepts, each once and in the
    /// order in which they were sent.
    pub fn select(&self, is_wanted: impl Fn(&Topic) -> bool) -> Vec<RecordedExchange> {
        self.select_dyn(&is_wanted)
    }

    /// Not generic, so that the sort is compiled once.
    fn select_dyn(&self, is_wanted: &dyn Fn(&Topic) -> bool) -> Vec<RecordedExchange> {
        let groups = self.0.iter().filter(|it| is_wanted(&it.topic));
        let groups = groups.take(2 * GROUPS_PER_TOPIC);
        let mut exchanges: Vec<_> = groups.flat_map(|it| it.exchanges.iter().cloned()).collect();
        // The copy that describes a problem comes first, and stays.
        exchanges
            .sort_by(|a, b| (a.key(), a.problem.is_none()).cmp(&(b.key(), b.problem.is_none())));
        exchanges.dedup_by(|a, b| a.key() == b.key());
        exchanges
    }
}

/// The outcomes of one user-defined check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CheckCounts {
    pub passed: u64,
    pub failed: u64,
    /// The time, agent and cause of the first failure.
    pub first_failure: Option<(Micros, AgentName, String)>,
}

impl CheckCounts {
    pub fn add(&mut self, other: Self) {
        self.passed = self.passed.saturating_add(other.passed);
        self.failed = self.failed.saturating_add(other.failed);
        let firsts = self.first_failure.take().into_iter();
        self.first_failure = firsts.chain(other.first_failure).min();
    }
}

/// Queued operations of one kind that stalled.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct StalledOperations {
    pub kind: String,
    pub population: String,
    /// Whether an agent received them.
    pub were_offered: bool,
    pub count: u64,
    /// One of them, with its cluster.
    pub example: String,
}

impl StalledOperations {
    /// Adds `self` to a sorted list with one entry for each kind, population and delivery state.
    pub fn add_to(self, list: &mut Vec<Self>) {
        let key = |it: &Self| (it.kind.clone(), it.population.clone(), it.were_offered);
        match list.binary_search_by_key(&key(&self), key) {
            Ok(index) => {
                let known = &mut list[index];
                known.count = known.count.saturating_add(self.count);
                known.example = self.example.min(std::mem::take(&mut known.example));
            }
            Err(index) => list.insert(index, self),
        }
    }
}

impl std::fmt::Display for StalledOperations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (subject, such_as) = match self.count {
            1 => ("operation was", ""),
            _ => ("operations were", "such as "),
        };
        let state = if self.were_offered {
            "offered, but never ended"
        } else {
            "queued, but never offered"
        };
        let count = grouped(self.count);
        let kind = &self.kind;
        let example = &self.example;
        write!(f, "{count} `{kind}` {subject} {state} ({such_as}{example})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_is_bounded_in_any_merge_order() {
        let pool = |number: u16| {
            let topics = [
                Topic::Check("a".to_owned()),
                Topic::Failed(Endpoint::Sync, Some(number)),
            ];
            let group = |topic| ExchangeGroup {
                topic,
                rank: (number.into(), String::new()),
                exchanges: Vec::new(),
            };
            ExchangePool::new(topics.map(group).into())
        };
        let mut forwards = ExchangePool::default();
        let mut backwards = ExchangePool::default();
        for number in 0..100 {
            forwards.add(pool(number));
            backwards.add(pool(99 - number));
        }
        assert_eq!(forwards, backwards);
        assert_eq!(forwards.0.len(), GROUPS_PER_TOPIC + GROUPS_PER_KIND);
    }

    #[test]
    fn file_name_cannot_leave_the_directory() {
        let check = FailedCheck {
            name: "../../99 % of `sync`".to_owned(),
            message: String::new(),
            expected: None,
            exchanges: Vec::new(),
        };
        assert_eq!(check.file_name(0), "failed-1-99-of-sync.har");
        assert!(FailedCheck::is_file_name(&check.file_name(0)));
        assert!(!FailedCheck::is_file_name("failed-login-flow.har"));
    }
}
