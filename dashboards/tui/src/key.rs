//! Decodes terminal input into keys and pastes.
//!
//! Only the escape sequences that the dashboard uses are recognized, and others are ignored. Ctrl-C
//! is not a key: it still raises SIGINT.

use crate::paste::Paste;

/// A key that the dashboard recognizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    Char(char),
    Tab,
    /// Shift-Tab.
    BackTab,
    Escape,
    Enter,
    Backspace,
    Up,
    Down,
    Left,
    Right,
    Home,
    End,
    PageUp,
    PageDown,
}

/// What the user entered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    Key(Key),
    Paste(Paste),
}

impl Input {
    const fn key(&self) -> Option<Key> {
        match self {
            Self::Key(key) => Some(*key),
            Self::Paste(_) => None,
        }
    }
}

/// The recognized escape sequences.
const SEQUENCES: [(&[u8], Key); 17] = [
    (b"\x1b[Z", Key::BackTab),
    (b"\x1b[A", Key::Up),
    (b"\x1b[B", Key::Down),
    (b"\x1bOA", Key::Up),
    (b"\x1bOB", Key::Down),
    (b"\x1b[C", Key::Right),
    (b"\x1b[D", Key::Left),
    (b"\x1bOC", Key::Right),
    (b"\x1bOD", Key::Left),
    (b"\x1b[H", Key::Home),
    (b"\x1b[F", Key::End),
    (b"\x1bOH", Key::Home),
    (b"\x1bOF", Key::End),
    (b"\x1b[1~", Key::Home),
    (b"\x1b[4~", Key::End),
    (b"\x1b[5~", Key::PageUp),
    (b"\x1b[6~", Key::PageDown),
];

/// The markers around pasted text in bracketed paste mode.
const PASTE_START: &[u8] = b"\x1b[200~";
const PASTE_END: &[u8] = b"\x1b[201~";

/// An unterminated escape sequence is discarded once it exceeds this length.
const SEQUENCE_MAX: usize = 32;
/// The bytes that end a control sequence.
const FINAL_BYTES: std::ops::RangeInclusive<u8> = 0x40..=0x7e;

const BACKSPACE: u8 = 0x08;
const ESCAPE: u8 = 0x1b;
const DELETE: u8 = 0x7f;

/// Decodes keys from input that may arrive in fragments. Pasted text never becomes keys, so that it
/// cannot trigger commands.
#[derive(Debug, Default)]
pub struct KeyDecoder {
    /// The bracketed paste in progress.
    paste: Option<Paste>,
    /// The start of an incomplete escape sequence.
    pending: Vec<u8>,
}

impl KeyDecoder {
    /// Decodes the bytes of one read, and ignores pastes.
    pub fn read(&mut self, bytes: &[u8]) -> Vec<Key> {
        self.read_input(bytes)
            .iter()
            .filter_map(Input::key)
            .collect()
    }

    /// Like [`Self::read`], with pastes.
    pub fn read_input(&mut self, bytes: &[u8]) -> Vec<Input> {
        let mut input = std::mem::take(&mut self.pending);
        input.extend(bytes);
        let mut bytes = input.as_slice();
        let mut inputs = Vec::new();
        while let Some((first, rest)) = bytes.split_first() {
            if let Some(paste) = self.paste.take() {
                bytes = self.continue_paste(paste, bytes, &mut inputs);
                continue;
            }
            if let Some(pasted) = bytes.strip_prefix(PASTE_START) {
                self.paste = Some(Paste::default());
                bytes = pasted;
                continue;
            }
            let known = SEQUENCES
                .iter()
                .find_map(|(sequence, key)| Some((*key, bytes.strip_prefix(*sequence)?)));
            let (key, remaining) = match (known, *first) {
                (Some((key, remaining)), _) => (Some(key), remaining),
                (None, b'\t') => (Some(Key::Tab), rest),
                (None, b'\r' | b'\n') => (Some(Key::Enter), rest),
                (None, BACKSPACE | DELETE) => (Some(Key::Backspace), rest),
                (None, ESCAPE) if rest.is_empty() => (Some(Key::Escape), rest),
                (None, ESCAPE) => (None, self.skip_unknown_sequence(bytes)),
                (None, b' '..=b'~') => (Some(Key::Char(char::from(*first))), rest),
                (None, _) => (None, rest),
            };
            inputs.extend(key.map(Input::Key));
            bytes = remaining;
        }
        inputs
    }

    /// Returns the input after the end of a paste, which is empty if the paste continues.
    fn continue_paste<'a>(
        &mut self,
        mut paste: Paste,
        pasted: &'a [u8],
        inputs: &mut Vec<Input>,
    ) -> &'a [u8] {
        let mut windows = pasted.windows(PASTE_END.len());
        if let Some(end) = windows.position(|window| window == PASTE_END) {
            paste.extend(&pasted[..end]);
            inputs.push(Input::Paste(paste));
            return &pasted[end + PASTE_END.len()..];
        }

        let prefix_length = (1..PASTE_END.len())
            .rev()
            .find(|length| pasted.ends_with(&PASTE_END[..*length]));
        let (text, prefix) = pasted.split_at(pasted.len() - prefix_length.unwrap_or(0));
        paste.extend(text);
        self.paste = Some(paste);
        self.pending = prefix.to_vec();
        &[]
    }

    /// Returns the input after an unknown escape sequence, whose letters must not become keys. An
    /// incomplete sequence is buffered.
    fn skip_unknown_sequence<'a>(&mut self, sequence: &'a [u8]) -> &'a [u8] {
        let last = match sequence.get(1) {
            Some(b'[' | b'O') => sequence
                .iter()
                .skip(2)
                .position(|byte| FINAL_BYTES.contains(byte))
                .map(|at| at + 2),
            _ => Some(1),
        };
        match last {
            Some(last) => &sequence[last + 1..],
            None => {
                if sequence.len() <= SEQUENCE_MAX {
                    self.pending = sequence.to_vec();
                }
                &[]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_key_sequences() {
        let rows: &[(&[u8], &[Key])] = &[
            (b"q", &[Key::Char('q')]),
            (b"1?Q", &[Key::Char('1'), Key::Char('?'), Key::Char('Q')]),
            (b"\t\x1b[Z", &[Key::Tab, Key::BackTab]),
            (b"\x1b", &[Key::Escape]),
            (
                b"/a\x7f\r",
                &[Key::Char('/'), Key::Char('a'), Key::Backspace, Key::Enter],
            ),
            (b"\x1b[A\x1bOBf", &[Key::Up, Key::Down, Key::Char('f')]),
            (b"\x1b[5~\x1b[6~", &[Key::PageUp, Key::PageDown]),
            (b"\x1b[D\x1bOC ", &[Key::Left, Key::Right, Key::Char(' ')]),
            (b"\x1b[H\x1bOH\x1b[1~", &[Key::Home, Key::Home, Key::Home]),
            (b"\x1b[F\x1bOF\x1b[4~", &[Key::End, Key::End, Key::End]),
            // F5, Alt-q, a mouse click, an incomplete sequence, a non-ASCII letter and Ctrl-A are
            // ignored.
            (b"\x1b[15~s", &[Key::Char('s')]),
            (b"\x1bqs", &[Key::Char('s')]),
            (b"\x1b[<0;3;4M", &[]),
            (b"\x1b[1", &[]),
            ("ü\u{1}".as_bytes(), &[]),
        ];
        for (bytes, expected) in rows {
            assert_eq!(KeyDecoder::default().read(bytes), *expected, "{bytes:?}");
        }
    }

    #[test]
    fn ignores_pasted_text_at_any_fragmentation() {
        let sent = b"f\x1b[200~qQ\r\x1b[A\x1b[20q\x1b[201~s\x1b[5~\x1b[200~p\x1b[201~\x1b[15~1";
        let expected = [Key::Char('f'), Key::Char('s'), Key::PageUp, Key::Char('1')];
        // Do not split after ESC, because a trailing ESC is decoded as the Escape key.
        let cuts = (0..sent.len()).filter(|at| *at == 0 || sent[at - 1] != 0x1b);
        for (first, second) in cuts
            .clone()
            .flat_map(|at| cuts.clone().map(move |b| (at, b)))
        {
            let (first, second) = (first.min(second), first.max(second));
            let mut decoder = KeyDecoder::default();
            let pieces = [&sent[..first], &sent[first..second], &sent[second..]];
            let pressed: Vec<Key> = pieces
                .iter()
                .flat_map(|piece| decoder.read(piece))
                .collect();
            assert_eq!(pressed, expected, "{first} {second}");
        }
        let mut decoder = KeyDecoder::default();
        assert_eq!(decoder.read(PASTE_START), []);
        let pressed = b"q\x1b\x1b[201~s"
            .chunks(1)
            .flat_map(|byte| decoder.read(byte));
        assert_eq!(pressed.collect::<Vec<_>>(), [Key::Char('s')]);
    }

    #[test]
    fn unterminated_sequences_use_bounded_memory() {
        let mut decoder = KeyDecoder::default();
        assert_eq!(decoder.read(b"\x1b[200~"), []);
        for _ in 0..1_000 {
            assert_eq!(decoder.read(b"q\x1b[20"), []);
            assert!(decoder.pending.len() < PASTE_END.len());
        }
        let mut decoder = KeyDecoder::default();
        for _ in 0..1_000 {
            decoder.read(b"\x1b[1;1");
            assert!(decoder.pending.len() <= SEQUENCE_MAX);
        }
    }
}
