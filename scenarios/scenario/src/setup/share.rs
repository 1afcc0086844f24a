//! Fractions from 0 to 1, and the deterministic selection of a fraction of a sequence.

use std::fmt;

/// A fraction from 0 to 1. The share of a `crash` or `revoke` step may be limited to one
/// [population](Self::population), and that of an operation to one part of its selection.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub struct Share {
    fraction: f64,
    /// An index into `Scenario::populations`.
    population: Option<u32>,
    part: Option<Part>,
}

/// Compensates for shares such as 0.1, which are inexact in binary.
const ROUNDING_TOLERANCE: f64 = 1e-9;

/// Every `count`th of the selected items, starting with number `index`.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub(crate) struct Part {
    pub(crate) index: u32,
    pub(crate) count: u32,
}

impl Share {
    pub const NONE: Share = Share::of_everything(0.0);
    pub const ALL: Share = Share::of_everything(1.0);

    const fn of_everything(fraction: f64) -> Self {
        Self {
            fraction,
            population: None,
            part: None,
        }
    }

    /// Returns `None` for a number outside 0 to 1.
    pub fn new(share: f64) -> Option<Self> {
        (0.0..=1.0)
            .contains(&share)
            .then_some(Self::of_everything(share))
    }

    pub const fn get(self) -> f64 {
        self.fraction
    }

    /// The index in `Scenario::populations` of the population that this is a share of. `None` means
    /// the whole fleet.
    pub fn population(self) -> Option<usize> {
        usize::try_from(self.population?).ok()
    }

    /// The same fraction of the population with this index.
    pub(crate) fn of_population(self, index: usize) -> Option<Self> {
        Some(Self {
            population: Some(u32::try_from(index).ok()?),
            ..self
        })
    }

    /// `all agents`, `20 % of the agents`.
    pub(crate) fn describe(self, plural: &str) -> String {
        if self.fraction >= 1.0 {
            format!("all {plural}")
        } else {
            format!("{self} of the {plural}")
        }
    }

    pub(crate) fn part(self) -> Option<Part> {
        self.part
    }

    pub(crate) fn with_part(self, part: Part) -> Self {
        Self {
            part: Some(part),
            ..self
        }
    }

    /// Whether the share includes item `index` of a sequence. The selection is evenly spaced and
    /// deterministic, and includes `self.of(n)` of the first `n` items. For example, 0.1 selects 9,
    /// 19, 29 and so on.
    pub fn selects(self, index: u64) -> bool {
        self.of(index + 1) > self.of(index)
    }

    /// The whole number nearest to this share of `count`, but at least one, if there is one.
    pub fn nearest_of(self, count: u64) -> u64 {
        let nearest = (self.fraction * count as f64 + ROUNDING_TOLERANCE).round() as u64;
        nearest.max(1).min(count)
    }

    /// This share of `count`, rounded down.
    pub fn of(self, count: u64) -> u64 {
        let all = (self.fraction * count as f64 + ROUNDING_TOLERANCE).floor() as u64;
        self.part.map_or(all, |part| {
            all.saturating_sub(part.index.into())
                .div_ceil(part.count.into())
        })
    }
}

impl fmt::Debug for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut tuple = f.debug_tuple("Share");
        tuple.field(&self.fraction);
        if let Some(population) = &self.population {
            tuple.field(population);
        }
        if let Some(part) = &self.part {
            tuple.field(part);
        }
        tuple.finish()
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        results::Quantity::Share(self.fraction).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_exact_count_evenly_spaced() {
        let rows = [
            (0.0, 0),
            (0.1, 100),
            (0.25, 250),
            (0.333, 333),
            (0.999, 999),
            (1.0, 1_000),
        ];
        for (share, count) in rows {
            let share = Share::new(share).unwrap();
            assert_eq!(share.of(1_000), count);
            let selected: Vec<u64> = (0..1_000).filter(|i| share.selects(*i)).collect();
            assert_eq!(selected.len() as u64, count, "{share}");
            let widest_gap = selected.windows(2).map(|pair| pair[1] - pair[0]).max();
            let max_gap = (1.0 / share.get().max(1e-9)).ceil() as u64;
            assert!(
                widest_gap.is_none_or(|w| w <= max_gap),
                "{share}: {widest_gap:?}"
            );
        }
        assert_eq!(
            (0..40)
                .filter(|i| Share::of_everything(0.1).selects(*i))
                .collect::<Vec<_>>(),
            [9, 19, 29, 39]
        );
    }

    #[test]
    fn rejects_values_outside_unit_range() {
        for invalid in [-0.1, 1.1, f64::NAN, f64::INFINITY] {
            assert_eq!(Share::new(invalid), None);
        }
    }
}
