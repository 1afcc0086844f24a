//! How many agents report each version and each clock offset, over the time of a run.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::micros::Micros;

/// The fleet by version and by clock offset. A finished run omits a property in which its agents
/// never differed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Composition {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    versions: BTreeMap<String, GroupSizes>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    clock_offsets: BTreeMap<ClockOffset, GroupSizes>,
    /// The number of times that an agent reported a clock correction that differs from its previous
    /// one by at least 30 s.
    #[serde(skip_serializing_if = "crate::is_default")]
    clock_corrections: GroupSizes,
}

/// The error of a node's clock against the portal's, according to the correction that its agent
/// reports.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ClockOffset {
    /// By more than five minutes.
    FarBehind,
    Behind,
    /// Within the minute that a portal accepts.
    Accurate,
    Ahead,
    /// By more than five minutes.
    FarAhead,
}

/// The size of a group, as pairs of a second of the run and the change in that second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupSizes(Vec<(u64, i64)>);

/// Further versions are counted together.
const VERSIONS_MAX: usize = 32;
const OTHER_VERSIONS: &str = "other versions";
/// An agent that takes the time from every response changes its correction by a second or two all
/// the time.
const CORRECTION_SECONDS_MIN: u32 = 30;

impl ClockOffset {
    /// `correction` is the number of seconds that an agent adds to its node's clock.
    pub fn of(correction: i32) -> Self {
        match correction {
            301.. => Self::FarBehind,
            61.. => Self::Behind,
            -60.. => Self::Accurate,
            -300.. => Self::Ahead,
            _ => Self::FarAhead,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::FarBehind => ">5 min behind",
            Self::Behind => "1-5 min behind",
            Self::Accurate => "within 1 min",
            Self::Ahead => "1-5 min ahead",
            Self::FarAhead => ">5 min ahead",
        }
    }
}

impl GroupSizes {
    fn change(&mut self, second: u64, by: i64) {
        match self.0.binary_search_by_key(&second, |(second, _)| *second) {
            Ok(index) => {
                let (_, change) = &mut self.0[index];
                if *change == by.saturating_neg() {
                    self.0.remove(index);
                } else {
                    *change = change.saturating_add(by);
                }
            }
            Err(index) => self.0.insert(index, (second, by)),
        }
    }

    fn add(&mut self, other: &Self) {
        for (second, by) in &other.0 {
            self.change(*second, *by);
        }
    }

    /// The size before each of the ascending `times`.
    pub fn before(&self, times: impl IntoIterator<Item = Micros>) -> impl Iterator<Item = u64> {
        let mut changes = self.0.iter().peekable();
        let mut size = 0_i64;
        times.into_iter().map(move |time| {
            while let Some((_, change)) =
                changes.next_if(|(second, _)| (*second as f64) < time.as_seconds())
            {
                size = size.saturating_add(*change);
            }
            size.max(0).unsigned_abs()
        })
    }
}

impl Composition {
    pub fn change_version(&mut self, second: u64, from: Option<&str>, to: &str) {
        if let Some(from) = from {
            self.version_group(from).change(second, -1);
        }
        self.version_group(to).change(second, 1);
    }

    fn version_group(&mut self, version: &str) -> &mut GroupSizes {
        let has_group = self.versions.contains_key(version) || self.versions.len() < VERSIONS_MAX;
        let name = if has_group { version } else { OTHER_VERSIONS };
        self.versions.entry(name.to_owned()).or_default()
    }

    pub fn change_clock(&mut self, second: u64, from: Option<ClockOffset>, to: ClockOffset) {
        if let Some(from) = from {
            self.clock_offsets
                .entry(from)
                .or_default()
                .change(second, -1);
        }
        self.clock_offsets.entry(to).or_default().change(second, 1);
    }

    /// Counts a large change in the number of seconds that an agent adds to its node's clock.
    pub fn correct_clock(&mut self, second: u64, from: i32, to: i32) {
        if from.abs_diff(to) >= CORRECTION_SECONDS_MIN {
            self.clock_corrections.change(second, 1);
        }
    }

    /// The number of corrections since the start of the run.
    pub fn clock_corrections(&self) -> &GroupSizes {
        &self.clock_corrections
    }

    pub fn add(&mut self, other: &Self) {
        self.clock_corrections.add(&other.clock_corrections);
        add_groups(&mut self.versions, &other.versions);
        add_groups(&mut self.clock_offsets, &other.clock_offsets);
    }

    pub fn retain_varying(&mut self) {
        if self.versions.len() < 2 {
            self.versions.clear();
        }
        if self.clock_offsets.len() < 2 {
            self.clock_offsets.clear();
        }
    }

    /// The version, if no agent has reported another.
    pub fn only_version(&self) -> Option<&str> {
        let first = self.versions.keys().next()?;
        (self.versions.len() == 1).then_some(first)
    }

    /// The agents by version, in the order of first appearance. Empty unless the version varies.
    pub fn versions(&self) -> Vec<(&str, &GroupSizes)> {
        let mut versions: Vec<_> = self
            .versions
            .iter()
            .filter(|_| self.versions.len() > 1)
            .map(|(name, sizes)| (name.as_str(), sizes))
            .collect();
        // A version keeps its colour when a later one appears.
        versions.sort_by_key(|(_, sizes)| sizes.0.first().map_or(u64::MAX, |(second, _)| *second));
        versions
    }

    /// The agents by clock offset, from behind to ahead. Empty unless the offset varies.
    pub fn clock_offsets(&self) -> Vec<(&str, &GroupSizes)> {
        self.clock_offsets
            .iter()
            .filter(|_| self.clock_offsets.len() > 1)
            .map(|(offset, sizes)| (offset.label(), sizes))
            .collect()
    }

    /// The title and the groups of each property that varies.
    pub fn charts(&self) -> Vec<(&'static str, Vec<(&str, &GroupSizes)>)> {
        let charts = [
            ("Agents by version", self.versions()),
            ("Agents by reported clock offset", self.clock_offsets()),
        ];
        charts
            .into_iter()
            .filter(|(_, groups)| !groups.is_empty())
            .collect()
    }
}

fn add_groups<K: Ord + Clone>(
    ours: &mut BTreeMap<K, GroupSizes>,
    theirs: &BTreeMap<K, GroupSizes>,
) {
    for (key, sizes) in theirs {
        ours.entry(key.clone()).or_default().add(sizes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_changes_count_as_clock_corrections() {
        let mut shard = Composition::default();
        for (second, from, to) in [(1, 0, 2), (2, 2, -88), (3, -88, -60), (4, -60, 0)] {
            shard.correct_clock(second, from, to);
        }
        let mut fleet = shard.clone();
        fleet.add(&shard);
        let times = [2, 3, 4, 5].map(Micros::from_seconds);
        let totals: Vec<u64> = fleet.clock_corrections().before(times).collect();
        assert_eq!(totals, [0, 2, 2, 4]);
    }

    #[test]
    fn shards_add_up_and_only_varying_properties_have_a_chart() {
        let mut shard = Composition::default();
        shard.change_version(0, None, "1.9.0");
        shard.change_clock(0, None, ClockOffset::of(60));
        let mut fleet = shard.clone();
        assert!(fleet.charts().is_empty());
        shard.change_version(5, Some("1.9.0"), "1.10.0");
        fleet.add(&shard);

        let charts = fleet.charts();
        let sizes = |(name, sizes): &(&str, &GroupSizes)| {
            (
                (*name).to_owned(),
                sizes
                    .before([0, 5, 6].map(Micros::from_seconds))
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(charts.len(), 1);
        assert_eq!(
            charts[0].1.iter().map(sizes).collect::<Vec<_>>(),
            [
                ("1.9.0".to_owned(), vec![0, 2, 1]),
                ("1.10.0".to_owned(), vec![0, 0, 1])
            ]
        );
    }
}
