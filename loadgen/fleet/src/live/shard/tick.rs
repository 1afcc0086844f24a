//! Chooses the tick at which a shard's timers fire.
//!
//! At the real pace, a thread sleeps between two syncs. Waking it, with cold caches, costs more
//! than the sync itself, so a large fleet's timers fire in small batches.

use crate::plan::forecast::sync_rate;
use results::population::IndexRange;
use scenario::Population;

/// A fleet that is below both has CPU time to spare, and keeps exact timers.
const SYNCS_PER_SECOND_MIN: f64 = 200.0;
const AGENTS_MIN: u64 = 2_000;
/// Larger batches save little more, and would reach the portal as bursts.
const SYNCS_PER_TICK: f64 = 10.0;
const TICK_MS_MAX: f64 = 20.0;
/// A tick adds to the duration of each task, so it must stay short in the agents' own time.
const AGENT_MS_MAX: f64 = 100.0;

/// The fractional part of the golden ratio. Its multiples spread the batches of any number of
/// shards over the tick.
const GOLDEN_FRACTION: f64 = 0.618_034;

/// Timers fire at multiples of `period_ms`, plus `phase_ms`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Tick {
    pub(super) period_ms: u16,
    pub(super) phase_ms: u16,
}

/// The tick for a shard with these agents of each population.
pub(super) fn timer_tick(populations: &[Population], ranges: &[IndexRange]) -> Tick {
    let parts = || {
        populations
            .iter()
            .zip(ranges)
            .filter(|(_, range)| range.count > 0)
    };
    let rate: f64 = parts()
        .map(|(population, range)| sync_rate(population, range.count))
        .sum();
    let agents: u64 = ranges.iter().map(|range| range.count).sum();
    if rate < SYNCS_PER_SECOND_MIN && agents < AGENTS_MIN {
        return Tick {
            period_ms: 1,
            phase_ms: 0,
        };
    }
    let limits = parts().map(|(population, _)| AGENT_MS_MAX * population.tempo);
    let tick = limits
        .fold(TICK_MS_MAX.min(1e3 * SYNCS_PER_TICK / rate), f64::min)
        .max(1.0)
        .floor();
    let largest = ranges.iter().max_by_key(|range| range.count);
    let shard = largest.map_or(0.0, |range| {
        (range.first as f64 / range.count as f64).round()
    });
    Tick {
        period_ms: tick as u16,
        phase_ms: ((shard * GOLDEN_FRACTION).fract() * tick) as u16,
    }
}

#[cfg(test)]
mod tests {
    use scenario::Scenario;

    use super::*;

    fn tick(tempo: f64, first: u64, count: u64) -> Tick {
        let text = format!(
            "name = 's'\nduration = '1m'\npopulation = [{{ name = 'a', count = 1000000, tempo = {tempo:?} }}]\n\
             expect = [{{ enrolled = {{ exactly = 'all' }} }}]"
        );
        timer_tick(
            &Scenario::parse("s", &text).unwrap().populations,
            &[IndexRange { first, count }],
        )
    }

    #[test]
    fn only_large_fleets_at_a_slow_pace_have_a_tick() {
        for (tempo, agents, expected) in [
            (1.0, 1_999, 1),
            (1.0, 2_000, 20),
            (0.2, 1_000, 1),
            (1.0, 9_000, 20),
            (1.0, 60_000, 5),
            (0.02, 200, 2),
            (0.002, 1_000, 1),
        ] {
            assert_eq!(
                tick(tempo, 0, agents),
                Tick {
                    period_ms: expected,
                    phase_ms: 0
                },
                "{agents} agents at tempo {tempo}"
            );
        }
    }

    #[test]
    fn shards_have_different_phases() {
        let phases = [0, 1, 2, 3, 4, 5].map(|shard| tick(1.0, shard * 9_000, 9_000).phase_ms);
        assert_eq!(phases, [0, 12, 4, 17, 9, 1]);
    }
}
