//! Finds known secrets in text, in any of the encodings that `decode` reverses.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::decode::Decoded;
use super::patterns::Patterns;

/// The usual replacement of a secret.
pub const REDACTED: &str = "[redacted]";

/// A shorter value that may not be a credential at all, such as the `1` of a debug header, would
/// match ordinary text.
pub const VALUE_BYTES_MIN: usize = 6;

/// The shortest part of a longer secret that [`SecretSet::with_fragments`] recognizes on its own.
const FRAGMENT_BYTES: usize = 8;

/// A set of secrets, of which it stores only hashes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SecretSet {
    long: Patterns,
    /// Those below `bytes_min`, which count only as whole words.
    short: Patterns,
    bytes_min: usize,
    has_fragments: bool,
}

impl Default for SecretSet {
    fn default() -> Self {
        Self::new(VALUE_BYTES_MIN)
    }
}

/// Leaves out values that are short enough to match ordinary text.
impl<'a> Extend<&'a str> for SecretSet {
    fn extend<I: IntoIterator<Item = &'a str>>(&mut self, values: I) {
        for value in values {
            if value.trim().len() >= self.bytes_min {
                self.insert(value);
            }
        }
    }
}

impl SecretSet {
    /// An empty set. It finds a secret of fewer than `bytes_min` bytes only as a whole word, and
    /// not in base64 or as numbers.
    pub fn new(bytes_min: usize) -> Self {
        Self {
            long: Patterns::new(bytes_min),
            short: Patterns::new(1),
            bytes_min,
            has_fragments: false,
        }
    }

    /// Like [`Self::new`], for programs that shorten a value or change its case: any eight
    /// consecutive bytes match, in either case.
    pub fn with_fragments(bytes_min: usize) -> Self {
        Self {
            has_fragments: true,
            ..Self::new(bytes_min)
        }
    }

    /// Adds a secret of any length, without the spaces around it.
    pub fn insert(&mut self, secret: &str) {
        let secret = secret.trim();
        if secret != REDACTED.trim_matches(['[', ']']) {
            self.insert_bytes(secret.as_bytes());
        }
    }

    /// Adds a secret as it is.
    pub fn insert_bytes(&mut self, secret: &[u8]) {
        // Decoding a text also decodes whatever looks like an escape inside the secret.
        for layer in Decoded::layers(secret) {
            let bytes = self.fold(&layer.bytes);
            if bytes.len() < self.bytes_min {
                self.short.insert(&bytes);
            } else if self.has_fragments {
                for fragment in bytes.windows(FRAGMENT_BYTES.min(bytes.len())) {
                    self.long.insert(fragment);
                }
            } else {
                self.long.insert(&bytes);
            }
        }
    }

    /// Both sets must have been created in the same way.
    pub fn merge(&mut self, other: Self) {
        self.long.merge(other.long);
        self.short.merge(other.short);
    }

    /// The number of stored hashes, which determines the memory.
    pub fn hashes(&self) -> usize {
        self.long.count() + self.short.count()
    }

    /// Replaces each secret by `[redacted]`.
    pub fn redact(&self, text: &str) -> String {
        self.replace(text, REDACTED)
    }

    /// Replaces each secret by `replacement`.
    pub fn replace(&self, text: &str, replacement: &str) -> String {
        replace_ranges(text, self.find(text), replacement)
    }

    /// The ranges of all secrets. They may overlap.
    pub fn find(&self, text: &str) -> Vec<Range<usize>> {
        self.find_before_cut(text, text.len())
    }

    /// Like [`Self::find`], for a text that will be cut at `cut`. The end of a secret that crosses
    /// the cut may be missing, so its start is enough.
    pub fn find_before_cut(&self, text: &str, cut: usize) -> Vec<Range<usize>> {
        let mut found = Vec::new();
        if self.hashes() == 0 {
            return found;
        }
        let mut layers = Decoded::layers(text.as_bytes()).peekable();
        while let Some(layer) = layers.next() {
            let bytes = self.fold(&layer.bytes);
            found.extend(self.find_long(&layer, &bytes, cut));
            found.extend(self.find_short(&layer, &bytes));
            if layers.peek().is_none() {
                found.extend(self.find_encoded(&layer, cut));
            }
        }
        found
    }

    fn find_encoded(&self, text: &Decoded, cut: usize) -> Vec<Range<usize>> {
        let mut found = Vec::new();
        let mut search = |decoded: &Decoded| {
            found.extend(self.find_long(decoded, &self.fold(&decoded.bytes), cut));
        };
        for word in text.binary_words(self.bytes_min) {
            search(&word);
            // A Kubernetes Secret encodes its data in base64, even if that is base64 already.
            for inner in word.binary_words(self.bytes_min) {
                search(&inner);
            }
        }
        text.byte_lists(self.bytes_min).iter().for_each(search);
        found
    }

    /// `bytes` are the folded ones of `text`.
    fn find_long(&self, text: &Decoded, bytes: &[u8], cut: usize) -> Vec<Range<usize>> {
        let ranges = self.long.candidates(bytes).filter_map(|range| {
            let origin = text.origin(range.start..range.end.min(bytes.len()));
            (origin.end > cut || self.long.is_at(bytes, &range)).then_some(origin)
        });
        ranges.collect()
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

    fn fold(&self, bytes: &[u8]) -> Vec<u8> {
        let fold = |&byte: &u8| match byte {
            // A form encodes a space as `+`.
            b'+' => b' ',
            _ if self.has_fragments => byte.to_ascii_lowercase(),
            _ => byte,
        };
        bytes.iter().map(fold).collect()
    }
}

/// Ranges that overlap get one replacement.
pub fn replace_ranges(text: &str, mut ranges: Vec<Range<usize>>, with: &str) -> String {
    ranges.sort_by_key(|it| it.start);
    let mut output = String::with_capacity(text.len());
    let mut copied = 0;
    for range in ranges {
        if let Some(before) = text.get(copied..text.floor_char_boundary(range.start)) {
            output.extend([before, with]);
        }
        copied = copied.max(text.ceil_char_boundary(range.end));
    }
    output + &text[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redact(mut set: SecretSet, text: &str) -> String {
        set.insert("Hunter-2000");
        set.redact(text)
    }

    #[test]
    fn finds_a_secret_in_nested_base64_and_in_lists_of_bytes() {
        for encoded in [
            "SHVudGVyLTIwMDA=",
            "U0hWdWRHVnlMVEl3TURBPQ==",
            "72 117 110 116 101 114 45 50 48 48 48",
            "72,117,110,116,101,114,45,50,48,48,48",
            "0x48, 0x75, 0x6e, 0x74, 0x65, 0x72, 0x2d, 0x32, 0x30, 0x30, 0x30",
        ] {
            let redacted = redact(SecretSet::default(), &format!("got <{encoded}>"));
            assert_eq!(redacted, "got <[redacted]>");
        }
    }

    #[test]
    fn other_numbers_stay() {
        let text = "1 2 3 4 5 6 7, 300, 0x, 72 117 110 116 101 114, 12a 0xfff 9";
        assert_eq!(redact(SecretSet::default(), text), text);
    }

    #[test]
    fn only_a_set_with_fragments_finds_a_part_or_another_case() {
        let text = "HUNTER-2000 unter-20";
        assert_eq!(redact(SecretSet::default(), text), text);
        assert_eq!(
            redact(SecretSet::with_fragments(4), text),
            "[redacted] [redacted]"
        );
    }
}
