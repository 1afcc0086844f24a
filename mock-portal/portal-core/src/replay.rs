//! The replay cache (SIGN-5, KEY-3).
//!
//! A signature is retained until 120 s have passed since it was seen *and* its timestamp can no
//! longer pass the skew check on the portal's clock. Setting the clock back therefore extends
//! retention.
//!
//! Signatures are stored in two generations, and the older one is dropped as a whole once all of
//! its entries have expired. Some entries stay longer than necessary, but none is dropped early,
//! and eviction has no per-request cost. The cache is bounded: when it is full, it reports that and
//! evicts nothing.

use std::collections::HashSet;

use foldhash::fast::FixedState;
use protocol::hash::Sha256Hex;
use protocol::limits::{CLOCK_SKEW_SECONDS_MAX, REPLAY_SECONDS};
use protocol::mutant;
use protocol::sign::SigningPublicKey;
use protocol::time::UnixSeconds;
use serde::{Deserialize, Serialize};

use crate::clock::PortalInstant;

/// Identifies a signature by its verifying key and the signed bytes. A re-encoded signature
/// therefore has the same replay key, and identical requests from two agents do not (KEY-3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplayKey(#[serde(with = "hex")] [u8; 16]);

impl ReplayKey {
    /// The replay key of a signature over `signed`.
    pub(crate) fn of_bytes(key: &SigningPublicKey, signed: &[u8]) -> Self {
        let hash = Sha256Hex::of(&[&key.0, signed].concat());
        let mut replay_key = [0; 16];
        replay_key.copy_from_slice(&hash.as_bytes()[..16]);
        Self(replay_key)
    }

    /// The replay key of a typed request, whose `fingerprint` represents the signed bytes.
    pub(crate) fn of_fingerprint(key: &SigningPublicKey, fingerprint: [u8; 16]) -> Self {
        let mut replay_key = fingerprint;
        for (byte, key) in replay_key.iter_mut().zip(key.0) {
            *byte ^= key;
        }
        Self(replay_key)
    }
}

/// Serializes 16 bytes as hex. Each request persists one replay key, and an array of numbers would
/// be twice as long.
mod hex {
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    pub(super) fn serialize<S: Serializer>(
        bytes: &[u8; 16],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:032x}", u128::from_be_bytes(*bytes)))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<[u8; 16], D::Error> {
        let text = std::borrow::Cow::<str>::deserialize(deserializer)?;
        match u128::from_str_radix(&text, 16) {
            Ok(number) if text.len() == 32 => Ok(number.to_be_bytes()),
            _ => Err(D::Error::custom("expected 16 bytes in hex")),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReplayCache {
    young: Generation,
    old: Generation,
}

/// The result of looking up a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplayStatus {
    /// The signature is new, and the cache has space for it.
    Fresh,
    /// The signature is already in the cache.
    Replayed,
    /// The signature is new, but the cache is full, so a replay of it could not be detected
    /// (KEY-4).
    Full,
}

impl ReplayCache {
    /// Looks up a signature without inserting it.
    pub(crate) fn check(
        &self,
        replay_key: ReplayKey,
        capacity: usize,
        now: PortalInstant,
    ) -> ReplayStatus {
        let is_known = [&self.young, &self.old]
            .into_iter()
            .any(|generation| generation.signatures.contains(&replay_key));
        if is_known && !mutant!("remembers-no-signatures") {
            return ReplayStatus::Replayed;
        }
        let live_count = self.young.live_count(now) + self.old.live_count(now);
        if live_count < capacity {
            ReplayStatus::Fresh
        } else {
            ReplayStatus::Full
        }
    }

    /// Inserts a signature and drops expired generations.
    pub(crate) fn insert(&mut self, replay_key: ReplayKey, at: UnixSeconds, now: PortalInstant) {
        if !self.old.is_live(now) {
            self.old = Generation::default();
        }
        if !self.young.is_live(now) {
            self.young = Generation::default();
        }
        if self.old.signatures.is_empty() && self.young.age_ms(now) >= GENERATION_MS {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(replay_key, at, now);
    }

    /// The monotonic time of the latest insertion.
    pub(crate) fn until_monotonic_ms(&self) -> u64 {
        self.young
            .until_monotonic_ms
            .max(self.old.until_monotonic_ms)
    }

    /// The number of stored signatures, including expired ones that have not been dropped yet.
    pub(crate) fn len(&self) -> usize {
        self.young.signatures.len() + self.old.signatures.len()
    }
}

/// How long a generation accepts new signatures, provided that the previous generation has been
/// dropped by then.
const GENERATION_MS: u64 = REPLAY_SECONDS * 1000;

/// Signatures that expire together.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Generation {
    signatures: HashSet<ReplayKey, FixedState>,
    /// The latest signature timestamp.
    latest_at: u64,
    /// The time of the first insertion.
    since_monotonic_ms: u64,
    /// The time of the last insertion.
    until_monotonic_ms: u64,
}

impl Generation {
    fn insert(&mut self, replay_key: ReplayKey, at: UnixSeconds, now: PortalInstant) {
        if self.signatures.is_empty() {
            self.since_monotonic_ms = now.monotonic_ms;
        }
        self.signatures.insert(replay_key);
        self.latest_at = self.latest_at.max(at.0);
        self.until_monotonic_ms = self.until_monotonic_ms.max(now.monotonic_ms);
    }

    /// Whether any entry was inserted within the last 120 s or could still pass the skew check.
    fn is_live(&self, now: PortalInstant) -> bool {
        let idle_ms = now.monotonic_ms.saturating_sub(self.until_monotonic_ms);
        let could_pass = now.seconds_ahead(UnixSeconds(self.latest_at)) >= -i64::from(SKEW_SECONDS);
        !self.signatures.is_empty() && (idle_ms <= REPLAY_SECONDS * 1000 || could_pass)
    }

    fn live_count(&self, now: PortalInstant) -> usize {
        if self.is_live(now) {
            self.signatures.len()
        } else {
            0
        }
    }

    fn age_ms(&self, now: PortalInstant) -> u64 {
        now.monotonic_ms.saturating_sub(self.since_monotonic_ms)
    }
}

const SKEW_SECONDS: u32 = CLOCK_SKEW_SECONDS_MAX as u32;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use protocol::time::Timestamp;

    use super::*;

    fn instant(second: i64, monotonic_s: u64) -> PortalInstant {
        PortalInstant {
            time: Timestamp::from_unix_ms(second * 1000),
            monotonic_ms: monotonic_s * 1000,
        }
    }

    fn test_key(n: u8) -> ReplayKey {
        ReplayKey([n; 16])
    }

    // rule SIGN-5: a signature is retained while its timestamp could still pass, and for at least
    // 120 s.
    #[test]
    fn sign_5_retains_signature_until_timestamp_expires() {
        // Seconds that the timestamp is ahead of the portal, seconds until the replay, and whether
        // the replay is detected.
        for (ahead, later, is_retained) in [
            (0, 0, true),
            (0, 120, true),
            (0, 122, false),
            (60, 120, true),  // the last second in which the timestamp passes
            (60, 121, false), // the first whole second past the limit
            (-60, 1, true),
            (-60, 120, true), // outside the skew window, but seen within 120 s
        ] {
            let mut cache = ReplayCache::default();
            let first = instant(1_000_000, 0);
            cache.insert(test_key(1), UnixSeconds((1_000_000 + ahead) as u64), first);
            let then = instant(1_000_000 + later, later as u64);
            cache.insert(test_key(2), UnixSeconds(1_000_000), then);
            let status = cache.check(test_key(1), 10, then);
            assert_eq!(
                status == ReplayStatus::Replayed,
                is_retained,
                "{ahead} {later}"
            );
        }
    }

    // rule SIGN-5: after the portal's clock is set back by an hour, the timestamp can pass for
    // another hour.
    #[test]
    fn sign_5_setting_clock_back_extends_retention() {
        let mut cache = ReplayCache::default();
        cache.insert(test_key(1), UnixSeconds(1_000_000), instant(1_000_000, 0));
        for elapsed in [0, 121, 3000, 3660] {
            let back = instant(1_000_000 - 3600 + elapsed, 1 + elapsed as u64);
            cache.insert(
                test_key(2),
                UnixSeconds(back.time.unix_seconds() as u64),
                back,
            );
            assert_eq!(
                cache.check(test_key(1), 10, back),
                ReplayStatus::Replayed,
                "{elapsed} s after it was set back"
            );
        }
    }

    // rule SIGN-5, rule KEY-4: a full cache evicts nothing, and accepts signatures again once
    // entries expire.
    #[test]
    fn sign_5_full_cache_reports_full_and_evicts_nothing() {
        let mut cache = ReplayCache::default();
        for n in 0..5 {
            assert_eq!(
                cache.check(test_key(n), 5, instant(1_000_000, 0)),
                ReplayStatus::Fresh
            );
            cache.insert(test_key(n), UnixSeconds(1_000_000), instant(1_000_000, 0));
        }
        let last = instant(1_000_120, 120);
        assert_eq!(cache.check(test_key(9), 5, last), ReplayStatus::Full);
        assert!((0..5).all(|n| cache.check(test_key(n), 5, last) == ReplayStatus::Replayed));
        assert_eq!(
            cache.check(test_key(9), 5, instant(1_000_121, 121)),
            ReplayStatus::Fresh
        );
    }

    // rule KEY-3
    #[test]
    fn key_3_replay_key_depends_on_key_and_signed_bytes() {
        let one = SigningPublicKey([1; 32]);
        let other = SigningPublicKey([2; 32]);
        assert_eq!(
            ReplayKey::of_bytes(&one, b"x"),
            ReplayKey::of_bytes(&one, b"x")
        );
        assert_ne!(
            ReplayKey::of_bytes(&one, b"x"),
            ReplayKey::of_bytes(&other, b"x")
        );
        assert_ne!(
            ReplayKey::of_bytes(&one, b"x"),
            ReplayKey::of_bytes(&one, b"y")
        );
        assert_ne!(
            ReplayKey::of_fingerprint(&one, [0; 16]),
            ReplayKey::of_fingerprint(&other, [0; 16])
        );
        assert_ne!(
            ReplayKey::of_fingerprint(&one, [0; 16]),
            ReplayKey::of_fingerprint(&one, [1; 16])
        );
    }

    #[test]
    fn cache_size_is_bounded_by_three_generations() {
        let mut cache = ReplayCache::default();
        for second in 0..10_000_u64 {
            let now = instant(1_000_000 + second as i64, second);
            let replay_key = ReplayKey::of_fingerprint(
                &SigningPublicKey([0; 32]),
                u128::from(second).to_le_bytes(),
            );
            cache.insert(replay_key, UnixSeconds(1_000_000 + second), now);
            assert!(
                cache.len() <= 3 * 121 + 2,
                "{} signatures stored at {second} s",
                cache.len()
            );
        }
    }

    /// A naive reference cache. Each entry has its replay key, its timestamp, its insertion time
    /// and whether it has ever expired.
    #[derive(Default)]
    struct Model(Vec<(ReplayKey, u64, u64, bool)>);

    impl Model {
        fn advance(&mut self, now: PortalInstant) {
            for (_, at, inserted_ms, is_expired) in &mut self.0 {
                let recent = now.monotonic_ms - *inserted_ms <= 120_000;
                *is_expired |= !recent && now.seconds_ahead(UnixSeconds(*at)) < -60;
            }
        }

        /// Whether the signature must be rejected, and whether it may be.
        fn expected_rejection(&self, replay_key: ReplayKey) -> (bool, bool) {
            let contains = |must: bool| {
                self.0
                    .iter()
                    .any(|(s, _, _, is_expired)| *s == replay_key && !(must && *is_expired))
            };
            (contains(true), contains(false))
        }
    }

    proptest! {
        // rule SIGN-5: compares the cache with the model while the portal's clock jumps.
        #[test]
        fn sign_5_cache_matches_reference_model(
            steps in prop::collection::vec((0_u64..90, -200_i64..200, 0_u8..40, -60_i64..=60), 1..200),
            jumps in any::<bool>(),
        ) {
            let mut cache = ReplayCache::default();
            let mut model = Model::default();
            let mut monotonic_s = 0;
            let mut second = 1_000_000_i64;
            for (elapsed, jump, n, ahead) in steps {
                monotonic_s += elapsed;
                second += elapsed as i64 + if jumps && jump % 7 == 0 { jump } else { 0 };
                let now = instant(second, monotonic_s);
                model.advance(now);
                let (must, may) = model.expected_rejection(test_key(n));
                match cache.check(test_key(n), 1000, now) {
                    ReplayStatus::Fresh => {
                        prop_assert!(!must, "evicted too early");
                        let at = (second + ahead) as u64;
                        cache.insert(test_key(n), UnixSeconds(at), now);
                        model.0.push((test_key(n), at, now.monotonic_ms, false));
                    }
                    ReplayStatus::Replayed => prop_assert!(may, "rejected a signature that was never inserted"),
                    ReplayStatus::Full => prop_assert!(false, "full"),
                }
            }
        }
    }
}
