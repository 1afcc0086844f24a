//! The simulation's randomness. Each agent and purpose has its own stream derived from one seed, so
//! an extra draw in one does not shift the others. Agents have their own generators, seeded from
//! here at each boot.

use agent_core::seed::{self, Seed};
use protocol::hash::Sha256Hex;

/// An inclusive range for uniform sampling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UniformRange {
    /// The minimum.
    pub least: u64,
    /// The maximum. A value below `least` is treated as `least`.
    pub most: u64,
}

impl UniformRange {
    /// A range with a single value.
    pub const fn fixed(number: u64) -> Self {
        Self::new(number, number)
    }

    pub const fn new(least: u64, most: u64) -> Self {
        Self { least, most }
    }
}

/// The purpose of a random stream. The variant names are hashed into the seeds, so renaming one
/// changes every run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The seed of each boot of the agent.
    Boots,
    /// The time from power-on to the agent's start.
    BootTime,
    /// The latency of calls.
    Latency,
    /// The choice and parameters of random faults.
    Trouble,
    /// The effect of a crash on work in flight.
    Leftovers,
    /// A node's fixed properties: keys, ID, image, clock and arrival time.
    Node,
    /// The set of enabled faults and their rates.
    Profile,
}

#[derive(Debug, Clone)]
pub(super) struct SeededRng(seed::SeededRng);

impl SeededRng {
    /// The stream for one agent and purpose.
    pub(super) fn new(seed: u64, agent: u64, purpose: Purpose) -> Self {
        let text = format!("simulation\n{seed}\n{agent}\n{purpose:?}\n");
        let derived = Sha256Hex::of(text.as_bytes());
        let first_eight = std::array::from_fn(|index| derived.as_bytes()[index]);
        Self(Seed(u64::from_be_bytes(first_eight)).stream())
    }

    /// Returns 64 random bits.
    pub(super) fn draw(&mut self) -> u64 {
        self.0.draw()
    }

    /// A number below `count`, or 0 if `count` is 0.
    pub(super) fn below(&mut self, count: u64) -> u64 {
        self.0.between(0, count.saturating_sub(1))
    }

    /// A number in the range.
    pub(super) fn within(&mut self, range: UniformRange) -> u64 {
        self.0.between(range.least, range.most)
    }

    /// Picks one element uniformly.
    pub(super) fn pick<T: Copy, const N: usize>(&mut self, choices: [T; N]) -> T {
        let index = self.below(N as u64);
        choices[usize::try_from(index).unwrap_or(0)]
    }

    /// Returns `true` with a probability of `count` percent.
    pub(super) fn percent(&mut self, count: u64) -> bool {
        self.below(100) < count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_seed_agent_and_purpose_has_its_own_stream() {
        let first = |seed, agent, purpose| SeededRng::new(seed, agent, purpose).draw();
        let one = first(1, 1, Purpose::Latency);
        assert_eq!(one, first(1, 1, Purpose::Latency));
        for other in [
            first(2, 1, Purpose::Latency),
            first(1, 2, Purpose::Latency),
            first(1, 1, Purpose::Trouble),
        ] {
            assert_ne!(one, other);
        }
    }

    #[test]
    fn range_is_sampled_uniformly_including_both_ends() {
        let mut rng = SeededRng::new(1, 1, Purpose::Latency);
        let mut histogram = [0_u32; 5];
        for _ in 0..10_000 {
            let value = rng.within(UniformRange::new(10, 14));
            histogram[usize::try_from(value - 10).unwrap()] += 1;
        }
        assert!(histogram.iter().all(|count| (1_800..2_200).contains(count)));
        assert_eq!(rng.within(UniformRange::fixed(7)), 7);
        assert_eq!(rng.within(UniformRange::new(7, 3)), 7);
    }
}
