//! Deterministic randomness. The boot seed is split into one stream per purpose, so that an extra
//! draw for one purpose does not affect the others.
//!
//! The values only add jitter and are not cryptographically secure. Keys and sealing get their
//! randomness from the host.

/// The seed of all random streams. The driver must pass a new one at each boot, or the jitter
/// repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Seed(pub u64);

/// Selects an independent random stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// The delay of the first sync after startup (SYNC-10).
    FirstSync,
    /// The jitter of the sync interval (SYNC-1).
    SyncJitter,
    /// The jitter of the request backoff (ANS-8).
    BackoffJitter,
    /// The jitter added to a `Retry-After` delay (ANS-7).
    RetryAfterSpread,
    /// The jitter of host task retries.
    TaskRetryJitter,
    /// The jitter of write retries.
    StoreRetryJitter,
    /// The first ticket number of a boot.
    Tickets,
    /// The jitter of self-update retries.
    UpdateRetryJitter,
    /// The ID that distinguishes this process from others as a lease holder (SYNC-6).
    Life,
}

impl Seed {
    /// A single stream, for callers that need no separate purposes, such as a simulator.
    pub fn stream(self) -> SeededRng {
        SeededRng(self.0)
    }

    /// The stream for a purpose.
    pub fn child(self, purpose: Purpose) -> SeededRng {
        let mut rng = SeededRng(self.0 ^ (purpose as u64 + 1).wrapping_mul(0xd6e8_feb8_6659_fd93));
        SeededRng(rng.draw())
    }
}

/// A SplitMix64 generator (Steele, Lea, Flood 2014). Its state is only eight bytes, and its quality
/// is sufficient for jitter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeededRng(u64);

impl SeededRng {
    /// The next 64 bits.
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A uniform number in `low..=high`, or `low` if `high` is smaller.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        let width = u128::from(high.saturating_sub(low)) + 1;
        let offset = (u128::from(self.draw()) * width) >> 64;
        low + u64::try_from(offset).expect("the offset is below the width")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_independent() {
        let mut alone = Seed(7).child(Purpose::SyncJitter);
        let mut disturbed = Seed(7).child(Purpose::SyncJitter);
        let mut other = Seed(7).child(Purpose::BackoffJitter);
        let draws: Vec<_> = (0..8).map(|_| alone.draw()).collect();
        let interleaved: Vec<_> = (0..8)
            .map(|_| {
                other.draw();
                disturbed.draw()
            })
            .collect();
        assert_eq!(draws, interleaved);
        assert_ne!(draws[0], Seed(7).child(Purpose::BackoffJitter).draw());
        assert_ne!(draws[0], Seed(8).child(Purpose::SyncJitter).draw());
    }

    #[test]
    fn between_is_uniform_and_inclusive() {
        let mut rng = Seed(1).child(Purpose::FirstSync);
        let mut counts = [0_u32; 5];
        for _ in 0..10_000 {
            counts[usize::try_from(rng.between(10, 14)).unwrap() - 10] += 1;
        }
        assert!(
            counts.iter().all(|count| (1_800..2_200).contains(count)),
            "{counts:?}"
        );
        assert_eq!(rng.between(9, 9), 9);
        assert_eq!(rng.between(9, 3), 9);
        assert!(rng.between(0, u64::MAX) > 0);
    }
}
