//! Pasted text, and the single line that a text field takes from it.
//!
//! A paste is never a sequence of keys: its letters would run commands, and its line break would
//! confirm a dialog.

use crate::screen::strip_controls;

/// The longest paste that is stored. It is far more than a text field takes.
pub(crate) const PASTE_BYTES_MAX: usize = 4_096;
/// The longest text of a field. It exceeds any fault, and leaves room for an error in the dialog.
pub(crate) const FIELD_CHARS_MAX: usize = 200;

/// Text that the terminal has marked as pasted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Paste {
    bytes: Vec<u8>,
    is_truncated: bool,
}

/// Why a text field rejects a paste.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PasteError {
    Empty,
    Lines(usize),
    TooLong,
}

impl std::fmt::Display for PasteError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Empty => write!(f, "the paste has no text"),
            Self::Lines(count) => write!(f, "the paste has {count} lines; paste one at a time"),
            Self::TooLong => write!(
                f,
                "the paste is too long; the field takes {FIELD_CHARS_MAX} characters"
            ),
        }
    }
}

impl Paste {
    pub(crate) fn extend(&mut self, bytes: &[u8]) {
        let room = PASTE_BYTES_MAX - self.bytes.len();
        self.is_truncated |= bytes.len() > room;
        self.bytes.extend(&bytes[..bytes.len().min(room)]);
    }

    /// The text without control characters. A line break is removed if a comma or a backslash
    /// shows that the line continues.
    pub(crate) fn line(&self) -> Result<String, PasteError> {
        if self.is_truncated {
            return Err(PasteError::TooLong);
        }

        let mut lines: Vec<String> = Vec::new();
        for row in String::from_utf8_lossy(&self.bytes).split(['\r', '\n']) {
            let row = strip_controls(row);
            let row = row.trim();
            match lines.last_mut() {
                _ if row.is_empty() => {}
                Some(last) if last.ends_with([',', '\\']) || row.starts_with(',') => {
                    *last = format!("{}{row}", last.trim_end_matches('\\'));
                }
                _ => lines.push(row.to_owned()),
            }
        }

        match lines.len() {
            0 => Err(PasteError::Empty),
            1 => Ok(lines.remove(0)),
            count => Err(PasteError::Lines(count)),
        }
    }
}

/// Appends `text` to a field, unless it does not fit.
pub(crate) fn append(field: &mut String, text: &str) -> Result<(), PasteError> {
    if field.chars().count() + text.chars().count() > FIELD_CHARS_MAX {
        return Err(PasteError::TooLong);
    }
    field.push_str(text);
    Ok(())
}
