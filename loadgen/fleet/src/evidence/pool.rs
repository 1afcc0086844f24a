//! Chooses and redacts the exchanges that go into a shard's result.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use results::population::AgentName;
use results::traffic::RecordedExchange;
use results::{ExchangeGroup, ExchangePool, GROUPS_PER_TOPIC, Micros, Topic};

use super::Capture;
use crate::evidence::latency_limit::Excess;
use crate::evidence::offences::Offences;
use crate::evidence::store::StoredCapture;

/// The number of exchanges of one agent in a group.
const GROUP_LENGTH: usize = 6;

/// Groups `captures` by the `offences`, by the `agents` that an expectation may name, and as
/// samples of failed and slow requests. `over_limit` has the candidates for the latency
/// expectations.
pub(crate) fn build_pool(
    mut captures: Vec<Arc<StoredCapture>>,
    over_limit: &[(Excess, Arc<StoredCapture>)],
    offences: &Offences,
    agents: &[AgentName],
    redact: impl Fn(&Capture, &str) -> RecordedExchange,
) -> ExchangePool {
    // Of two copies, the one that is marked as unreadable comes first, and stays.
    captures.sort_by_key(|it| (it.number, Arc::as_ptr(&it.spec), !it.is_unreadable));
    captures.dedup_by_key(|it| (it.number, Arc::as_ptr(&it.spec)));

    let record = |stored: &StoredCapture, problem: Option<String>| RecordedExchange {
        problem,
        ..redact(&stored.capture, &stored.agent().to_string())
    };

    let of_agent = |agent: &AgentName, offence: Option<(u64, &str)>| {
        let until = offence.map_or(u64::MAX, |(number, _)| number);
        let own = captures
            .iter()
            .rev()
            .filter(|it| it.number <= until && it.is_of(agent));
        let problem = |number| {
            offence
                .filter(|(offending, _)| *offending == number)
                .map(|(_, message)| message.trim().to_owned())
        };
        let records = own
            .take(GROUP_LENGTH)
            .map(|it| record(it, problem(it.number)));
        records.collect::<Vec<_>>()
    };

    let mut groups = Vec::new();
    for offences in &offences.0 {
        let severity = offences.kind.map_or(0, |kind| kind as u64);
        for (position, (message, source)) in offences.by_message.iter().enumerate() {
            // The first violation of each kind ranks before any second one.
            let is_repeat = offences.kind.is_some() && position > 0;
            groups.push(ExchangeGroup {
                topic: Topic::Check(offences.check.clone()),
                rank: ((u64::from(is_repeat) << 8) | severity, message.clone()),
                exchanges: of_agent(
                    &source.agent,
                    source.number.map(|it| (it, message.as_str())),
                ),
            });
        }
    }

    groups.extend((0..).zip(agents).map(|(position, agent)| ExchangeGroup {
        topic: Topic::Agent(agent.clone()),
        rank: (position, String::new()),
        exchanges: of_agent(agent, None),
    }));

    groups.extend(over_limit.iter().map(|(excess, stored)| {
        let problem = format!("the {} request had {excess}", stored.endpoint);
        ExchangeGroup {
            topic: Topic::OverLimit(excess.expectation),
            rank: (
                slowest_first(excess.measured),
                stored.capture.at.to_string(),
            ),
            exchanges: vec![record(stored, Some(problem))],
        }
    }));
    groups.extend(sample_groups(&captures, record));

    groups.retain(|it| !it.exchanges.is_empty());
    ExchangePool::new(groups)
}

/// One group for each of the first failed and the slowest requests of each topic.
fn sample_groups(
    captures: &[Arc<StoredCapture>],
    record: impl Fn(&StoredCapture, Option<String>) -> RecordedExchange,
) -> Vec<ExchangeGroup> {
    let mut samples = BTreeMap::<Topic, Vec<&StoredCapture>>::new();
    for stored in captures {
        let topic = if stored.has_failed() {
            Topic::Failed(stored.endpoint, stored.status())
        } else {
            Topic::Slow(stored.endpoint)
        };
        samples.entry(topic).or_default().push(stored);
    }

    let mut groups = Vec::new();
    for (topic, mut samples) in samples {
        match topic {
            Topic::Slow(_) => samples.sort_by_key(|it| Reverse(it.capture.duration)),
            _ => samples.sort_by_key(|it| it.capture.at),
        }
        for (position, stored) in (0..).zip(samples).take(GROUPS_PER_TOPIC) {
            let duration = stored.capture.duration;
            // The first failure of each kind ranks before any second one.
            let (rank, problem) = match (&topic, stored.status()) {
                (Topic::Slow(_), _) => (slowest_first(duration), format!("took {duration}")),
                _ if stored.is_unreadable => (position, "got an invalid response".to_owned()),
                (_, Some(status)) => (position, format!("failed with HTTP {status}")),
                (_, None) => (position, "got no response".to_owned()),
            };
            let problem = format!("the {} request {problem}", stored.endpoint);
            groups.push(ExchangeGroup {
                topic: topic.clone(),
                rank: (rank, stored.capture.at.to_string()),
                exchanges: vec![record(stored, Some(problem))],
            });
        }
    }
    groups
}

/// The rank of a request with this duration.
fn slowest_first(duration: Micros) -> u64 {
    u64::from(u32::MAX).saturating_sub(duration.0)
}
