//! Suggestions for keys that a user might guess, but that do not resemble the right one.

use super::{Node, Reader};
use crate::format::validation::Suggestion;

/// Calls `read`, and corrects the suggestion for each unknown key of `node` that is a synonym.
/// `synonyms` lists them by the right key.
pub(crate) fn with_synonyms<T>(
    node: &Node<'_>,
    synonyms: &[(&str, &[&str])],
    reader: &mut Reader,
    read: impl FnOnce(&mut Reader) -> T,
) -> T {
    let known_errors = reader.errors.len();
    let value = read(reader);
    for error in &mut reader.errors[known_errors..] {
        let is_synonym = |word: &&str| node.field_at(word, 0..0).path == error.key;
        let mut synonyms = synonyms.iter();
        if let Some((key, _)) = synonyms.find(|(_, words)| words.iter().any(is_synonym)) {
            error.suggestion = Some(Suggestion::DidYouMean((*key).to_owned()));
        }
    }
    value
}
