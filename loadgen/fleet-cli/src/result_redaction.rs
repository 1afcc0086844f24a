//! Removes the user's credentials from the text of a result, and keeps it readable.
//!
//! Text from other programs is already redacted. A credential can still be in the scenario, or
//! equal a name such as a node's, whose type does not allow the usual marker.

use std::collections::BTreeMap;
use std::ops::Range;

use agent_drive::secrets::scrub;
use redaction::REDACTED;
use results::RunResult;

/// Replaces the marker in a name or an ID.
const REDACTED_NAME: &str = "redacted";

/// The ways to replace a string, in order of preference. Each gets the scrubbed string and the
/// original one. The last three fit a version, a hash and a timestamp.
const SUBSTITUTES: [fn(&str, &str) -> String; 6] = [
    |scrubbed, _| scrubbed.to_owned(),
    |scrubbed, _| scrubbed.replace(REDACTED, REDACTED_NAME),
    |_, _| REDACTED_NAME.to_owned(),
    |_, _| "0.0.0".to_owned(),
    |_, original| "0".repeat(original.len()),
    |_, _| "1970-01-01T00:00:00Z".to_owned(),
];

/// A JSON string that contains a credential.
struct Occurrence {
    /// Its place in the text, without the quotes.
    range: Range<usize>,
    scrubbed: String,
    replacement: Option<String>,
}

/// Gives each field the first substitute with which the result can be read. Only a word of the file
/// format itself, such as a field name, can fit none, and it reveals nothing.
pub(crate) fn without_credentials(text: String) -> String {
    let scrubbed = scrub(&text);
    if scrubbed == text || RunResult::is_readable(scrubbed.as_bytes()) {
        return scrubbed;
    }

    let mut occurrences = Vec::new();
    let mut by_field = BTreeMap::<_, Vec<usize>>::new();
    let mut field = "";
    for range in strings(&text) {
        let original = &text[range.clone()];
        let is_key = text[range.end..].starts_with("\":");
        if is_key {
            field = original;
        }
        let scrubbed = scrub(original);
        if scrubbed != original {
            let indices = by_field.entry((field, is_key)).or_default();
            indices.push(occurrences.len());
            occurrences.push(Occurrence {
                range,
                scrubbed,
                replacement: None,
            });
        }
    }

    for indices in by_field.values() {
        // Fields of different types can have the same name.
        if !substitute(&text, &mut occurrences, indices) {
            for index in indices {
                substitute(&text, &mut occurrences, &[*index]);
            }
        }
    }
    with_replacements(&text, &occurrences)
}

/// Replaces the occurrences at `indices` alike, and returns whether any substitute fits them all.
fn substitute(text: &str, occurrences: &mut [Occurrence], indices: &[usize]) -> bool {
    for substitute in SUBSTITUTES {
        for index in indices {
            let it = &mut occurrences[*index];
            it.replacement = Some(substitute(&it.scrubbed, &text[it.range.clone()]));
        }
        if RunResult::is_readable(with_replacements(text, occurrences).as_bytes()) {
            return true;
        }
    }
    for index in indices {
        occurrences[*index].replacement = None;
    }
    false
}

fn with_replacements(text: &str, occurrences: &[Occurrence]) -> String {
    let mut output = String::with_capacity(text.len());
    let mut copied = 0;
    for occurrence in occurrences {
        if let Some(replacement) = &occurrence.replacement {
            output.extend([&text[copied..occurrence.range.start], replacement]);
            copied = occurrence.range.end;
        }
    }
    output + &text[copied..]
}

/// The places of the strings in valid JSON. A parsed value would not keep the order of the fields
/// or the last digit of a number.
fn strings(json: &str) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    let mut start = None;
    let mut bytes = json.bytes().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => match start.take() {
                Some(start) => ranges.push(start..at),
                None => start = Some(at + 1),
            },
            _ => {}
        }
    }
    ranges
}
