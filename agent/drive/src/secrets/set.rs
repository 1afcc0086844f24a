//! Finds known secrets in text, in any of the encodings that `decode` reverses.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::decode::Decoded;
use super::{Patterns, REDACTED, VALUE_BYTES_MIN};

/// A set of secrets, of which it stores only hashes.
#[derive(Clone, Serialize, Deserialize)]
pub struct SecretSet {
    long: Patterns,
    /// Those below [`VALUE_BYTES_MIN`], which count only as whole words.
    short: Patterns,
}

impl Default for SecretSet {
    fn default() -> Self {
        Self {
            long: Patterns::new(VALUE_BYTES_MIN),
            short: Patterns::new(1),
        }
    }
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
            if bytes.len() >= VALUE_BYTES_MIN {
                self.long.insert(&fold(&bytes));
            } else {
                self.short.insert(&fold(&bytes));
            }
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.long.merge(other.long);
        self.short.merge(other.short);
    }

    pub(super) fn hashes(&self) -> usize {
        self.long.count() + self.short.count()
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
        self.find_before_cut(text, text.len())
    }

    /// Like [`Self::find`], for a text that will be cut at `cut`. The end of a secret that crosses the cut may be missing, so
    /// its start is enough.
    pub(super) fn find_before_cut(&self, text: &str, cut: usize) -> Vec<Range<usize>> {
        let mut found = Vec::new();
        if self.hashes() == 0 {
            return found;
        }
        let mut layers = Decoded::layers(text).peekable();
        while let Some(layer) = layers.next() {
            let bytes = fold(&layer.bytes);
            found.extend(self.find_long(&layer, &bytes, cut));
            found.extend(self.find_short(&layer, &bytes));
            if layers.peek().is_none() {
                for word in layer.binary_words(VALUE_BYTES_MIN) {
                    found.extend(self.find_long(&word, &fold(&word.bytes), cut));
                }
            }
        }
        found
    }

    /// `bytes` are the folded ones of `text`.
    fn find_long(&self, text: &Decoded, bytes: &[u8], cut: usize) -> Vec<Range<usize>> {
        let places = self.long.candidates(bytes).filter_map(|range| {
            let origin = text.origin(range.start..range.end.min(bytes.len()));
            (origin.end > cut || self.long.is_at(bytes, &range)).then_some(origin)
        });
        places.collect()
    }

    fn find_short(&self, text: &Decoded, bytes: &[u8]) -> Vec<Range<usize>> {
        let is_in_word = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_alphanumeric);
        self.short
            .find(bytes)
            .into_iter()
            .filter(|it| !is_in_word(it.start.wrapping_sub(1)) && !is_in_word(it.end))
            .map(|it| text.origin(it))
            .collect()
    }
}

/// A form encodes a space as `+`.
fn fold(bytes: &[u8]) -> Vec<u8> {
    let fold = |&byte| if byte == b'+' { b' ' } else { byte };
    bytes.iter().map(fold).collect()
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
