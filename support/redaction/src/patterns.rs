//! Finds any of many byte strings in one pass over a text.
//!
//! An automaton such as Aho-Corasick would need the strings themselves, and a rebuild after each
//! new one. This index grows by insertion and stores only hashes. Every pattern has a minimum
//! length, so each occurrence covers one of the samples that the search takes at a fixed stride. A
//! bit filter rejects most samples, and only the positions around the others are compared.

use std::collections::{BTreeSet, HashSet};
use std::hash::BuildHasher as _;
use std::ops::Range;

use foldhash::fast::FixedState;
use serde::{Deserialize, Serialize};

/// With at least this many bits of the filter for each sample, at most 3 % of other samples pass
/// it.
const FILTER_BITS_PER_SAMPLE: usize = 32;
const FILTER_WORDS_MIN: usize = 64;
/// 2^64 divided by the golden ratio.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A set of byte strings, of which it stores only hashes.
#[derive(Clone, Serialize, Deserialize)]
pub struct Patterns {
    bytes_min: usize,
    hashes: HashSet<u64, FixedState>,
    /// The hash of the first `bytes_min` bytes of each pattern, and its length.
    lengths: BTreeSet<(u64, usize)>,
    /// The hashes of all samples within those bytes.
    samples: HashSet<u32, FixedState>,
    /// One bit for each of `samples`. Its length is a power of two, or zero.
    filter: Vec<u64>,
}

impl Patterns {
    /// An empty set for patterns of at least `bytes_min` bytes. A higher minimum makes the search
    /// faster.
    pub fn new(bytes_min: usize) -> Self {
        Self {
            bytes_min: bytes_min.max(1),
            hashes: HashSet::default(),
            lengths: BTreeSet::new(),
            samples: HashSet::default(),
            filter: Vec::new(),
        }
    }

    /// Ignores a pattern below the minimum length.
    pub fn insert(&mut self, pattern: &[u8]) {
        let Some(start) = pattern.get(..self.bytes_min) else {
            return;
        };
        if !self.hashes.insert(hash(pattern)) {
            return;
        }
        self.lengths.insert((hash(start), pattern.len()));
        for offset in 0..self.stride() {
            self.insert_sample(sample(start, offset, self.sample_mask()));
        }
    }

    /// Both sets must have the same minimum length.
    pub(super) fn merge(&mut self, other: Self) {
        self.hashes.extend(other.hashes);
        self.lengths.extend(other.lengths);
        for sample in other.samples {
            self.insert_sample(sample);
        }
    }

    pub(super) fn count(&self) -> usize {
        self.hashes.len()
    }

    /// The ranges of all patterns, in the order of their starts. They may overlap.
    pub fn find(&self, text: &[u8]) -> Vec<Range<usize>> {
        self.candidates(text)
            .filter(|range| self.is_at(text, range))
            .collect()
    }

    /// The ranges whose first bytes are those of a pattern. They may reach beyond the end of
    /// `text`.
    pub(super) fn candidates(&self, text: &[u8]) -> impl Iterator<Item = Range<usize>> {
        let stride = self.stride();
        let mask = self.sample_mask();
        let first = self.next_hit(text, stride - 1);
        std::iter::successors(first, move |at| self.next_hit(text, at + stride))
            .flat_map(move |at| at + 1 - stride..=at)
            .filter(move |start| has_bit(&self.filter, sample(text, *start, mask)))
            .filter_map(move |start| Some((start, hash(text.get(start..start + self.bytes_min)?))))
            .flat_map(move |(start, prefix)| {
                let lengths = self.lengths.range((prefix, 0)..=(prefix, usize::MAX));
                lengths.map(move |(_, length)| start..start + length)
            })
    }

    pub(super) fn is_at(&self, text: &[u8], range: &Range<usize>) -> bool {
        text.get(range.clone())
            .is_some_and(|bytes| self.hashes.contains(&hash(bytes)))
    }

    /// The position of the first sample from `at` on that is part of a pattern's start.
    fn next_hit(&self, text: &[u8], mut at: usize) -> Option<usize> {
        let filter = self.filter.as_slice();
        if filter.is_empty() {
            return None;
        }
        let stride = self.stride();
        let mask = self.sample_mask();
        while at < text.len() {
            let sample = sample(text, at, mask);
            if has_bit(filter, sample) && self.samples.contains(&sample) {
                return Some(at);
            }
            at += stride;
        }
        None
    }

    fn insert_sample(&mut self, sample: u32) {
        self.samples.insert(sample);
        let words = (self.samples.len() * FILTER_BITS_PER_SAMPLE).div_ceil(64);
        if words > self.filter.len() {
            self.filter = vec![0; words.next_power_of_two().max(FILTER_WORDS_MIN)];
            for sample in &self.samples {
                set_bit(&mut self.filter, *sample);
            }
        } else {
            set_bit(&mut self.filter, sample);
        }
    }

    /// Longer samples match less text by chance, and shorter ones allow a longer stride.
    fn sample_bytes(&self) -> usize {
        (2 * self.bytes_min).div_ceil(3).min(8)
    }

    fn sample_mask(&self) -> u64 {
        u64::MAX >> (64 - 8 * self.sample_bytes())
    }

    fn stride(&self) -> usize {
        self.bytes_min - self.sample_bytes() + 1
    }
}

impl std::fmt::Debug for Patterns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Patterns").finish_non_exhaustive()
    }
}

fn set_bit(filter: &mut [u64], sample: u32) {
    filter[(sample as usize >> 6) & (filter.len() - 1)] |= 1 << (sample & 63);
}

#[inline]
fn has_bit(filter: &[u64], sample: u32) -> bool {
    filter[(sample as usize >> 6) & (filter.len() - 1)] & (1 << (sample & 63)) != 0
}

/// The hash of the bytes at `at` that `mask` selects.
#[inline]
fn sample(text: &[u8], at: usize, mask: u64) -> u32 {
    let rest = &text[at..];
    let word = match rest.first_chunk() {
        Some(word) => *word,
        None => {
            let mut word = [0; 8];
            word[..rest.len()].copy_from_slice(rest);
            word
        }
    };
    let word = u64::from_le_bytes(word) & mask;
    ((word ^ (word >> 29)).wrapping_mul(MULTIPLIER) >> 32) as u32
}

fn hash(bytes: &[u8]) -> u64 {
    FixedState::default().hash_one(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has only three letters, so that patterns overlap and share their starts.
    fn text(seed: u64, length: usize) -> Vec<u8> {
        let digit = |at: usize| b'a' + (hash(format!("{seed} {at}").as_bytes()) % 3) as u8;
        (0..length).map(digit).collect()
    }

    #[test]
    fn finds_the_same_places_as_a_comparison_at_each_position() {
        for bytes_min in [1, 6, 12] {
            let haystack = text(0, 600);
            let present = (0..60).map(|it| haystack[it * 9..][..bytes_min + it % 7].to_vec());
            let random = (1..400).map(|it| text(it, bytes_min + 5));
            let last = haystack[haystack.len() - bytes_min..].to_vec();
            let all: BTreeSet<_> = present.chain(random).chain([last]).collect();

            let mut halves = [Patterns::new(bytes_min), Patterns::new(bytes_min)];
            for (number, pattern) in all.iter().enumerate() {
                halves[number % 2].insert(pattern);
            }
            let [mut patterns, other] = halves;
            patterns.merge(other);

            let places = (0..haystack.len())
                .flat_map(|start| (bytes_min..bytes_min + 7).map(move |it| start..start + it));
            let expected =
                places.filter(|it| haystack.get(it.clone()).is_some_and(|it| all.contains(it)));
            assert_eq!(
                patterns.find(&haystack),
                expected.into_iter().collect::<Vec<_>>()
            );
        }
    }

    #[test]
    fn short_pattern_and_short_text_match_nothing() {
        let mut patterns = Patterns::new(6);
        patterns.insert(b"short");
        assert!(patterns.find(b"a short text").is_empty());
        patterns.insert(b"longer");
        assert!(patterns.find(b"longe").is_empty());
        assert!(patterns.find(b"").is_empty());
    }
}
