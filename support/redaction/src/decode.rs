//! Reverses the encodings in which programs quote a value, and remembers where each byte came from.
//!
//! Encoders disagree about which characters to escape, so the text is decoded instead of the secret
//! being encoded.

use std::ops::Range;

/// The most layers of escapes that are removed. Three cover a URL in a JSON string in an HTML page.
const NESTING_MAX: usize = 3;

/// The end of an escape such as `&#x10FFFF;` or `\u{10FFFF}` is sought within this many bytes.
const DELIMITED_ESCAPE_BYTES_MAX: usize = 12;

/// A way to write bytes as digits.
#[derive(Clone, Copy)]
struct DigitEncoding {
    /// The value of a digit, or `None` for any other byte.
    digit: fn(u8) -> Option<u32>,
    bits_per_digit: usize,
    /// The fewest digits that encode a whole number of bytes. A run is decoded from each of that
    /// many starts.
    alignments: usize,
}

const HEX: DigitEncoding = DigitEncoding {
    digit: |byte| char::from(byte).to_digit(16),
    bits_per_digit: 4,
    alignments: 2,
};
const BASE64: DigitEncoding = DigitEncoding {
    digit: base64_digit,
    bits_per_digit: 6,
    alignments: 4,
};

const NAMED: [(&[u8], char); 15] = [
    (b"&amp;", '&'),
    (b"&lt;", '<'),
    (b"&gt;", '>'),
    (b"&quot;", '"'),
    (b"&apos;", '\''),
    (br"'\''", '\''),
    (br#"'"'"'"#, '\''),
    (b"''", '\''),
    (br"\a", '\x07'),
    (br"\b", '\x08'),
    (br"\f", '\x0c'),
    (br"\v", '\x0b'),
    (br"\n", '\n'),
    (br"\r", '\r'),
    (br"\t", '\t'),
];

/// The ranges of `text` at which `find` matches, before or after escapes are removed.
pub fn find_unescaped(text: &str, find: impl Fn(&[u8]) -> Vec<Range<usize>>) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    for layer in Decoded::layers(text.as_bytes()) {
        let ranges = find(&layer.bytes).into_iter();
        found.extend(ranges.map(|range| layer.origin(range)));
    }
    found
}

#[derive(Default)]
pub(super) struct Decoded {
    pub(super) bytes: Vec<u8>,
    /// The position of each byte in the original text, and of their end. Empty if nothing was
    /// decoded.
    positions: Vec<usize>,
}

impl Decoded {
    /// The text itself, and the text after each round of removing escapes.
    pub(super) fn layers(text: &[u8]) -> impl Iterator<Item = Self> + use<> {
        let plain = Self {
            bytes: text.into(),
            positions: Vec::new(),
        };
        std::iter::successors(Some(plain), Self::unescaped).take(1 + NESTING_MAX)
    }

    pub(super) fn origin(&self, range: Range<usize>) -> Range<usize> {
        self.position(range.start)..self.position(range.end)
    }

    fn position(&self, at: usize) -> usize {
        self.positions.get(at).copied().unwrap_or(at)
    }

    fn unescaped(&self) -> Option<Self> {
        let has_escape = (0..self.bytes.len()).any(|at| escape(&self.bytes[at..]).is_some());
        if !has_escape {
            return None;
        }
        let mut next = Self::default();
        let mut at = 0;
        while let Some(&byte) = self.bytes.get(at) {
            let position = self.position(at);
            if let Some((bytes, length)) = escape(&self.bytes[at..]) {
                next.bytes.extend(bytes);
                at += length;
            } else {
                next.bytes.push(byte);
                at += 1;
            }
            next.positions.resize(next.bytes.len(), position);
        }
        next.positions.push(self.position(at));
        Some(next)
    }

    /// Each run of base64 or hex digits that can hold `bytes_min`, decoded at every alignment.
    pub(super) fn binary_words(&self, bytes_min: usize) -> impl Iterator<Item = Self> {
        [HEX, BASE64].into_iter().flat_map(move |encoding| {
            let DigitEncoding {
                digit,
                bits_per_digit,
                alignments,
            } = encoding;
            let words = self.bytes.split(move |it| digit(*it).is_none());
            let ranges = words.scan(0, |start, word| {
                let range = *start..*start + word.len();
                *start = range.end + 1;
                Some(range)
            });
            ranges
                .flat_map(move |it| (0..alignments).map(move |skip| it.start + skip..it.end))
                .filter(move |it| it.len() * bits_per_digit >= bytes_min * 8)
                .map(move |it| self.decode_digits(it, digit, bits_per_digit))
        })
    }

    /// Each list of at least `bytes_min` bytes that is written as numbers, such as Go's `104 105`
    /// and `0x68, 0x69`.
    pub(super) fn byte_lists(&self, bytes_min: usize) -> Vec<Self> {
        let mut lists = Vec::new();
        let mut at = 0;
        while at < self.bytes.len() {
            let mut list = Self::default();
            let mut end = at;
            while let Some((byte, length)) = byte_literal(&self.bytes[at..]) {
                list.bytes.push(byte);
                list.positions.push(self.position(at));
                end = at + length;
                let separator = self.bytes[end..].iter().take(2);
                at = end + separator.take_while(|byte| b", ".contains(byte)).count();
            }
            at += word_length(&self.bytes[at..]).max(1);
            if list.bytes.len() >= bytes_min {
                list.positions.push(self.position(end));
                lists.push(list);
            }
        }
        lists
    }

    fn decode_digits(
        &self,
        range: Range<usize>,
        digit: fn(u8) -> Option<u32>,
        bits: usize,
    ) -> Self {
        let mut word = Self::default();
        let mut buffer = 0_u32;
        let mut filled = 0;
        for digit in self.bytes[range.clone()].iter().filter_map(|it| digit(*it)) {
            buffer = (buffer << bits) | digit;
            filled += bits;
            if filled >= 8 {
                filled -= 8;
                let at = range.start + word.bytes.len() * 8 / bits;
                word.positions.push(self.position(at));
                word.bytes.push((buffer >> filled).to_le_bytes()[0]);
            }
        }
        // The padding belongs to the last byte. It would reveal a part of the length.
        let padding = self.bytes[range.end..].iter().take(2);
        let padding = padding.take_while(|byte| **byte == b'=').count();
        word.positions.push(self.position(range.end + padding));
        word
    }
}

fn word_length(text: &[u8]) -> usize {
    let word = text.iter().take_while(|byte| byte.is_ascii_alphanumeric());
    word.count()
}

/// The value and the length of the word at the start of `text`, if it is a byte in decimal or
/// hexadecimal.
fn byte_literal(text: &[u8]) -> Option<(u8, usize)> {
    if !text.first()?.is_ascii_digit() {
        return None;
    }
    let word = str::from_utf8(&text[..word_length(text)]).ok()?;
    let byte = match word.strip_prefix("0x") {
        Some(digits) => u8::from_str_radix(digits, 16),
        None => word.parse(),
    };
    Some((byte.ok()?, word.len()))
}

/// Accepts the standard and the URL alphabet.
fn base64_digit(byte: u8) -> Option<u32> {
    Some(u32::from(match byte {
        b'A'..=b'Z' => byte - b'A',
        b'a'..=b'z' => byte - b'a' + 26,
        b'0'..=b'9' => byte - b'0' + 52,
        b'+' | b'-' => 62,
        b'/' | b'_' => 63,
        _ => return None,
    }))
}

/// The meaning and the length of the URL, string, HTML, YAML or shell escape at the start of
/// `text`.
fn escape(text: &[u8]) -> Option<(Vec<u8>, usize)> {
    let number = |digits: Range<usize>, radix| {
        u32::from_str_radix(str::from_utf8(text.get(digits)?).ok()?, radix).ok()
    };
    let byte = |at: usize| Some((vec![number(at..at + 2, 16)?.try_into().ok()?], at + 2));
    let delimited = |start: usize, radix, last: u8| {
        let end = text
            .iter()
            .take(DELIMITED_ESCAPE_BYTES_MAX)
            .position(|it| *it == last)?;
        Some((char::from_u32(number(start..end, radix)?)?, end + 1))
    };
    let (char, length) = match text {
        [b'%', ..] => return byte(1),
        [b'\\', b'x', ..] => return byte(2),
        [b'\\', b'u', b'{', ..] => delimited(3, 16, b'}')?,
        [b'\\', b'u', ..] => {
            let units = [2..6, 8..12]
                .into_iter()
                .map_while(|it| u16::try_from(number(it, 16)?).ok());
            let char = char::decode_utf16(units).next()?.ok()?;
            (char, 6 * char.len_utf16())
        }
        [b'\\', next, ..] if next.is_ascii_punctuation() || *next == b' ' => (char::from(*next), 2),
        [b'&', b'#', b'x' | b'X', ..] => delimited(3, 16, b';')?,
        [b'&', b'#', ..] => delimited(2, 10, b';')?,
        [b'&' | b'\'' | b'\\', ..] => {
            let (name, char) = NAMED.iter().find(|(name, _)| text.starts_with(name))?;
            (*char, name.len())
        }
        _ => return None,
    };
    Some((char.to_string().into_bytes(), length))
}
