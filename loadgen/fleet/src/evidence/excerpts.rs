//! Chooses the parts of a long JSON body that fit into a record: its start, and the fields that the
//! user's checks read.

use std::collections::BTreeSet;

use results::traffic::RECORDED_BODY_BYTES_MAX;

use super::public_values::normalize;

/// The start leaves half of a record to the fields.
const START_BYTES: usize = RECORDED_BODY_BYTES_MAX / 2;
const FIELD_BYTES: usize = 512;

/// Collects redacted JSON text, and replaces the parts that do not fit by `…`.
pub(super) struct Excerpts<'a> {
    /// The normalized names of the fields at which a new part starts.
    wanted: Option<&'a BTreeSet<String>>,
    /// The wanted fields so far, with their depth. Each item of a list has the same ones.
    seen: BTreeSet<(String, usize)>,
    depth: usize,
    text: String,
    /// The length of `text` at which the current part ends.
    limit: usize,
}

impl<'a> Excerpts<'a> {
    pub(super) fn start_only() -> Self {
        Self::new(None, RECORDED_BODY_BYTES_MAX)
    }

    pub(super) fn around(wanted: &'a BTreeSet<String>) -> Self {
        Self::new(Some(wanted), START_BYTES)
    }

    fn new(wanted: Option<&'a BTreeSet<String>>, limit: usize) -> Self {
        Self {
            wanted,
            seen: BTreeSet::new(),
            depth: 0,
            text: String::new(),
            limit,
        }
    }

    /// Whether the current part has ended.
    pub(super) fn is_skipping(&self) -> bool {
        self.text.len() > self.limit
    }

    /// Whether no further part can follow.
    pub(super) fn is_complete(&self) -> bool {
        self.is_skipping() && (self.wanted.is_none() || self.limit >= RECORDED_BODY_BYTES_MAX)
    }

    /// Announces the field whose name is pushed next.
    pub(super) fn enter_field(&mut self, name: &str) {
        let Some(wanted) = self.wanted else {
            return;
        };
        let name = normalize(name);
        if wanted.contains(&name) && self.seen.insert((name, self.depth)) {
            self.limit = self.limit.max(self.text.len() + FIELD_BYTES);
        }
    }

    /// Adds the text between two strings or numbers.
    pub(super) fn push_structure(&mut self, text: &str) {
        let opened = text.matches(['{', '[']).count();
        self.depth = (self.depth + opened).saturating_sub(text.matches(['}', ']']).count());
        self.push(text);
    }

    pub(super) fn push(&mut self, text: &str) {
        let Some(room) = self.limit.checked_sub(self.text.len()) else {
            return;
        };
        self.text.push_str(&text[..text.floor_char_boundary(room)]);
        if text.len() > room {
            self.text.push('…');
            // The cut may have moved back to the start of a character.
            self.limit = self.limit.min(self.text.len() - 1);
        }
    }

    pub(super) fn finish(self) -> String {
        self.text
    }
}
