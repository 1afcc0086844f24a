//! When one symptom occurred at one endpoint, and to which agents.
//!
//! A *spell* is a run of adjacent time buckets that all have the symptom. An incident consists of
//! whole spells. Sets of agents would grow with the fleet, so a spell only counts its agents, and
//! how many of them it shares with each earlier spell as their previous one. That gives the exact
//! number of different agents in any range of spells. Shards have different agents, so their counts
//! add up.

use std::cmp::Reverse;
use std::ops::Range;

use protocol::endpoint::Endpoint;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Origin;
use super::symptom::Symptom;
use crate::base::micros::Micros;

/// The `LIMIT` first of a set of names, the shortest first, so that `n-9` precedes `n-10`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub(crate) struct Names<const LIMIT: usize>(Vec<String>);

impl<const LIMIT: usize> Names<LIMIT> {
    pub(super) fn insert(&mut self, name: &str) {
        let position = self
            .0
            .binary_search_by(|it| (it.len(), it.as_str()).cmp(&(name.len(), name)));
        if let Err(index) = position
            && index < LIMIT
        {
            self.0.insert(index, name.to_owned());
            self.0.truncate(LIMIT);
        }
    }

    fn add(&mut self, other: &Self) {
        for name in &other.0 {
            self.insert(name);
        }
    }

    pub(crate) fn first(&self) -> &[String] {
        &self.0
    }

    /// `None` if some may have been left out.
    pub(crate) fn all(&self) -> Option<&[String]> {
        (self.0.len() < LIMIT).then_some(&self.0)
    }
}

/// The first names of everything that a spell concerns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct SpellNames {
    pub(crate) agents: Names<11>,
    pub(crate) clusters: Names<4>,
    pub(crate) populations: Names<9>,
    /// The codes of errors, or what was wrong with documents. An error without a code adds the
    /// empty string.
    pub(crate) details: Names<2>,
}

impl SpellNames {
    pub(crate) fn add(&mut self, other: &Self) {
        self.agents.add(&other.agents);
        self.clusters.add(&other.clusters);
        self.populations.add(&other.populations);
        self.details.add(&other.details);
    }
}

/// The agents of a spell whose previous request with the symptom was in one earlier spell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Repeat {
    /// A bucket of the earlier spell: its first, except while requests are being recorded.
    pub(crate) from: usize,
    pub(crate) agents: u64,
    /// Those that had no normal request in between.
    pub(crate) unrecovered: u64,
}

/// Adjacent buckets that all have requests with one symptom.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Spell {
    /// The first bucket.
    pub(crate) start: usize,
    /// The affected requests in each bucket.
    pub(crate) counts: Vec<u64>,
    /// When the first affected request was sent, in microseconds.
    pub(crate) first: Micros,
    /// When the last one was sent.
    pub(crate) last: Micros,
    /// The number of different agents.
    pub(crate) agents: u64,
    /// Sorted by `from`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) repeats: Vec<Repeat>,
    /// The latest end of a normal request that directly followed an agent's affected one.
    pub(crate) recovered_by: Micros,
    /// The agents whose last affected request of the run is in this spell, and was not followed by
    /// a normal one.
    pub(crate) unrecovered: u64,
    pub(crate) names: SpellNames,
}

impl Spell {
    pub(crate) fn buckets(&self) -> Range<usize> {
        self.start..self.start.saturating_add(self.counts.len())
    }

    pub(super) fn add_repeat(&mut self, new: Repeat) {
        match self.repeats.binary_search_by_key(&new.from, |it| it.from) {
            Ok(index) => {
                let known = &mut self.repeats[index];
                known.agents = known.agents.saturating_add(new.agents);
                known.unrecovered = known.unrecovered.saturating_add(new.unrecovered);
            }
            Err(index) => self.repeats.insert(index, new),
        }
    }

    /// Adds a spell that starts within this one, or directly after it.
    fn absorb(&mut self, later: Self) {
        let offset = later.start - self.start;
        let len = self.counts.len().max(offset + later.counts.len());
        self.counts.resize(len, 0);
        for (ours, theirs) in self.counts[offset..].iter_mut().zip(later.counts) {
            *ours = ours.saturating_add(theirs);
        }
        self.first = self.first.min(later.first);
        self.last = self.last.max(later.last);
        self.agents = self.agents.saturating_add(later.agents);
        for repeat in later.repeats {
            if repeat.from >= self.start {
                self.agents = self.agents.saturating_sub(repeat.agents);
            } else {
                self.add_repeat(repeat);
            }
        }
        self.recovered_by = self.recovered_by.max(later.recovered_by);
        self.unrecovered = self.unrecovered.saturating_add(later.unrecovered);
        self.names.add(&later.names);
    }

    fn halve(&mut self) {
        if self.start % 2 == 1 {
            self.counts.insert(0, 0);
        }
        self.start /= 2;
        let pairs = self.counts.chunks(2);
        self.counts = pairs
            .map(|pair| pair.iter().copied().fold(0, u64::saturating_add))
            .collect();
        for repeat in &mut self.repeats {
            repeat.from /= 2;
        }
    }
}

/// One agent's requests with one symptom, in the whole run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct AgentCount {
    pub(crate) agent: String,
    pub(crate) count: u64,
    /// When the first of them was sent, in microseconds.
    pub(crate) first: Micros,
    /// When the last one was sent.
    pub(crate) last: Micros,
}

/// How a symptom's requests are spread over the agents. Shards have different agents, so their
/// rankings merge exactly.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Ranking {
    /// Up to 11 agents, the most affected first.
    pub(crate) most: Vec<AgentCount>,
    /// The lowest count of any affected agent.
    pub(crate) fewest: Option<u64>,
}

impl Ranking {
    pub(crate) const LEN_MAX: usize = 11;

    pub(super) fn insert(&mut self, new: AgentCount) {
        self.fewest = Some(self.fewest.map_or(new.count, |it| it.min(new.count)));

        fn rank(it: &AgentCount) -> impl Ord + '_ {
            (Reverse(it.count), it.agent.len(), &it.agent)
        }
        let index = self.most.partition_point(|it| rank(it) < rank(&new));
        self.most.insert(index, new);
        self.most.truncate(Self::LEN_MAX);
    }

    pub(super) fn add(&mut self, other: Self) {
        other.most.into_iter().for_each(|it| self.insert(it));
        self.fewest = self.fewest.into_iter().chain(other.fewest).min();
    }
}

/// All requests to one endpoint with one symptom and origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Track {
    pub(crate) endpoint: Endpoint,
    pub(crate) origin: Origin,
    pub(crate) symptom: Symptom,
    /// Sorted, with at least one bucket between any two.
    pub(crate) spells: Vec<Spell>,
    /// Empty in the results of 0.6.0.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) ranking: Ranking,
}

impl Track {
    pub(super) fn key(&self) -> (Endpoint, Origin, &Symptom) {
        (self.endpoint, self.origin, &self.symptom)
    }

    /// The affected requests in each of the first `len` buckets.
    pub(crate) fn by_bucket(&self, len: usize) -> Vec<u64> {
        let mut counts = vec![0; len];
        for spell in &self.spells {
            for (total, count) in counts.iter_mut().skip(spell.start).zip(&spell.counts) {
                *total = *count;
            }
        }
        counts
    }

    /// Counts a request that was sent at `at`, in `bucket`. Returns the index of its spell.
    pub(super) fn count(&mut self, bucket: usize, at: Micros) -> usize {
        let index = self.spells.partition_point(|it| it.buckets().end < bucket);
        if self.spells.get(index).is_none_or(|it| it.start > bucket) {
            let spell = Spell {
                start: bucket,
                first: at,
                ..Spell::default()
            };
            self.spells.insert(index, spell);
        }
        let spell = &mut self.spells[index];
        let offset = bucket - spell.start;
        if offset == spell.counts.len() {
            spell.counts.push(0);
        }
        spell.counts[offset] += 1;
        spell.first = spell.first.min(at);
        spell.last = spell.last.max(at);
        let end = spell.buckets().end;
        if self.spells.get(index + 1).is_some_and(|it| it.start == end) {
            let next = self.spells.remove(index + 1);
            self.spells[index].absorb(next);
        }
        index
    }

    /// The index of the spell with this bucket, which must have an affected request.
    pub(super) fn spell_of(&self, bucket: usize) -> usize {
        self.spells.partition_point(|it| it.buckets().end <= bucket)
    }

    /// Merges each pair of adjacent buckets.
    pub(super) fn halve(&mut self) {
        self.spells.iter_mut().for_each(Spell::halve);
        self.normalize();
    }

    /// Joins the spells that touch, so that the result does not depend on the order in which
    /// requests and shards were added.
    pub(super) fn normalize(&mut self) {
        let mut spells = std::mem::take(&mut self.spells);
        spells.sort_by_key(|it| it.start);
        for mut spell in spells {
            for repeat in std::mem::take(&mut spell.repeats) {
                let earlier = self.spells.get(self.spell_of(repeat.from));
                let from = earlier.map_or(repeat.from, |it| it.start);
                spell.add_repeat(Repeat { from, ..repeat });
            }
            match self.spells.last_mut() {
                Some(previous) if spell.start <= previous.buckets().end => previous.absorb(spell),
                _ => self.spells.push(spell),
            }
        }
    }
}
