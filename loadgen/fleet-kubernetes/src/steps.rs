//! A shard's progress through the timeline, in a form that stays small for any number of steps.

use std::collections::{BTreeMap, BTreeSet};

use fleet::live::distributed::{Peers, Progress};
use protocol::label::Label as _;
use scenario::Scenario;
use scenario::timeline::FleetCondition;
use serde::{Deserialize, Serialize};

use crate::parts;

const PERFORMED: u8 = 1;
const MET: u8 = 2;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Steps {
    /// The counts that waiting steps depend on, by [`counter`].
    counts: BTreeMap<String, u64>,
    /// On shard 0, a byte of flags for each step, compressed.
    flags: Vec<String>,
}

/// Names what a step's condition counts. Many steps share one counter.
fn counter(scenario: &Scenario, step: usize) -> Option<String> {
    Some(match scenario.timeline[step].once.as_ref()?.on_fleet()? {
        FleetCondition::Agents(it) => it.state.label().to_owned(),
        FleetCondition::Requests(it) => {
            format!("{}/{}", it.endpoint.map_or("", |it| it.label()), it.outcome)
        }
    })
}

impl Steps {
    /// For any shard but shard 0.
    pub(crate) fn report(scenario: &Scenario, progress: &Progress) -> Self {
        let counts = progress
            .waiting
            .iter()
            .filter_map(|(step, count)| Some((counter(scenario, *step)?, *count)));
        Self {
            counts: counts.collect(),
            flags: Vec::new(),
        }
    }

    /// On shard 0, evaluates the waiting conditions with the reports of the `others`.
    pub(crate) fn decide<'a>(
        scenario: &Scenario,
        progress: &mut Progress,
        others: impl Iterator<Item = &'a Self>,
    ) -> Self {
        let mut sums = BTreeMap::<_, u64>::new();
        for (name, count) in others.flat_map(|it| &it.counts) {
            *sums.entry(name).or_default() += count;
        }
        let waiting = progress
            .waiting
            .keys()
            .filter_map(|step| Some((*step, *sums.get(&counter(scenario, *step)?)?)));
        let others = Progress {
            waiting: waiting.collect(),
            ..Progress::default()
        };
        progress.decide_conditions(scenario, &[&others]);
        let mut flags = vec![0; scenario.timeline.len()];
        for (steps, flag) in [(&progress.performed, PERFORMED), (&progress.met, MET)] {
            steps.iter().for_each(|step| flags[*step] |= flag);
        }
        Self {
            counts: BTreeMap::new(),
            flags: parts::split(&flags),
        }
    }

    /// The decisions of shard 0.
    pub(crate) fn peers(&self, stop: Option<String>) -> Peers {
        let flags = if self.flags.is_empty() {
            Ok(Vec::new())
        } else {
            parts::join(&self.flags)
        };
        let with = |flag: u8| -> BTreeSet<usize> {
            flags
                .iter()
                .flatten()
                .enumerate()
                .filter(|(_, it)| *it & flag != 0)
                .map(|(step, _)| step)
                .collect()
        };
        Peers {
            met: with(MET),
            performed: with(PERFORMED),
            stop: stop.or(flags
                .err()
                .map(|it| format!("cannot read the status of shard 0: {it}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_thousand_steps_take_few_bytes() {
        let text = "name = 's'\nduration = '1m'\npopulation = [{ name = 'n', count = 3 }]\nexpect = [{ enrolled = { exactly = 'all' } }]
            timeline = [{ once = { requests = { count = 9 } }, do.crash.share = 1.0 }, { once = { requests = { count = 10 } }, do.crash.share = 1.0 }]";
        let mut scenario = Scenario::parse("s", text).unwrap();
        scenario.timeline = scenario
            .timeline
            .iter()
            .cycle()
            .take(5_000)
            .cloned()
            .collect();
        let mut progress = Progress {
            performed: (0..1_000).collect(),
            waiting: (1_000..5_000).map(|step| (step, 3)).collect(),
            ..Progress::default()
        };
        let report = Steps::report(&scenario, &progress);
        let decision = Steps::decide(&scenario, &mut progress, [&report; 2].into_iter());
        assert_eq!(
            decision.peers(None),
            Peers {
                met: (1_000..5_000).step_by(2).collect(),
                performed: progress.performed,
                stop: None
            }
        );
        assert!(serde_json::to_string(&[report, decision]).unwrap().len() < 250);
    }
}
