//! Finds known secrets in text, in any of the encodings that `decode` reverses.

use std::collections::{BTreeSet, HashSet};
use std::hash::BuildHasher as _;
use std::ops::Range;

use foldhash::fast::FixedState;
use serde::{Deserialize, Serialize};

use super::decode::Decoded;
use super::{REDACTED, VALUE_BYTES_MIN};

/// A set of secrets, of which it stores only hashes.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct SecretSet {
    secrets: HashSet<u64, FixedState>,
    /// The first [`VALUE_BYTES_MIN`] bytes of each secret, so that most positions cost one lookup.
    prefixes: HashSet<u64, FixedState>,
    lengths: BTreeSet<usize>,
}

/// Leaves out values that are short enough to match ordinary text.
impl<'a> Extend<&'a str> for SecretSet {
    fn extend<I: IntoIterator<Item = &'a str>>(&mut self, values: I) {
        for value in values {
            if value.trim().len() >= VALUE_BYTES_MIN {
                self.insert(value);
            }
        }
    }
}

impl SecretSet {
    pub(super) fn insert(&mut self, secret: &str) {
        let secret = secret.trim();
        if secret.is_empty() || secret == REDACTED.trim_matches(['[', ']']) {
            return;
        }
        // Decoding a text also decodes whatever looks like an escape inside the secret.
        for Decoded { bytes, .. } in Decoded::layers(secret) {
            let bytes = fold(&bytes);
            self.secrets.insert(hash(&bytes));
            self.prefixes.extend(bytes.get(..VALUE_BYTES_MIN).map(hash));
            self.lengths.insert(bytes.len());
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.secrets.extend(other.secrets);
        self.prefixes.extend(other.prefixes);
        self.lengths.extend(other.lengths);
    }

    pub(super) fn hashes(&self) -> usize {
        self.secrets.len()
    }

    /// Replaces each secret by `[redacted]`.
    pub fn redact(&self, text: &str) -> String {
        self.replace(text, REDACTED)
    }

    pub(super) fn replace(&self, text: &str, replacement: &str) -> String {
        replace_ranges(text, self.find(text), replacement)
    }

    /// The places of all secrets. They may overlap.
    pub(super) fn find(&self, text: &str) -> Vec<Range<usize>> {
        let mut found = Vec::new();
        let Some(&shortest) = self.lengths.first() else {
            return found;
        };
        let mut layers = Decoded::layers(text).peekable();
        while let Some(layer) = layers.next() {
            self.search(&layer, shortest < VALUE_BYTES_MIN, &mut found);
            if layers.peek().is_none() {
                for word in layer.binary_words(shortest.max(VALUE_BYTES_MIN)) {
                    self.search(&word, false, &mut found);
                }
            }
        }
        found
    }

    /// A short secret counts only as a whole word.
    fn search(&self, text: &Decoded, with_short: bool, found: &mut Vec<Range<usize>>) {
        let bytes = fold(&text.bytes);
        let is_in_word = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_alphanumeric);
        for start in 0..bytes.len() {
            let is_in = |set: &HashSet<u64, FixedState>, length: usize| {
                (bytes.get(start..start + length)).is_some_and(|it| set.contains(&hash(it)))
            };
            let length_max = match is_in(&self.prefixes, VALUE_BYTES_MIN) {
                true => bytes.len() - start,
                false if with_short => VALUE_BYTES_MIN - 1,
                false => continue,
            };
            let longest = self.lengths.range(..=length_max).rfind(|&&length| {
                let is_word = !is_in_word(start.wrapping_sub(1)) && !is_in_word(start + length);
                (length >= VALUE_BYTES_MIN || is_word) && is_in(&self.secrets, length)
            });
            found.extend(longest.map(|length| text.origin(start..start + length)));
        }
    }
}

/// A form encodes a space as `+`.
fn fold(bytes: &[u8]) -> Vec<u8> {
    let fold = |&byte| if byte == b'+' { b' ' } else { byte };
    bytes.iter().map(fold).collect()
}

fn hash(bytes: &[u8]) -> u64 {
    FixedState::default().hash_one(bytes)
}

/// Ranges that overlap get one replacement.
pub(super) fn replace_ranges(text: &str, mut ranges: Vec<Range<usize>>, with: &str) -> String {
    ranges.sort_by_key(|it| it.start);
    let (mut output, mut copied) = (String::with_capacity(text.len()), 0);
    for range in ranges {
        if let Some(before) = text.get(copied..text.floor_char_boundary(range.start)) {
            output.extend([before, with]);
        }
        copied = copied.max(text.ceil_char_boundary(range.end));
    }
    output + &text[copied..]
}
