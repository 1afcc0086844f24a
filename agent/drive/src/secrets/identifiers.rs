//! Distinguishes the identifiers that explain an error from keys, although both are long words with letters and digits.
//!
//! Only UUIDs and names with underscores qualify. Words joined by hyphens are also the shape of a passphrase or a licence key.

use std::ops::Range;

use super::recognize::is_sensitive_name;

const UUID_BYTES: usize = 36;
const UUID_GROUPS: [usize; 5] = [8, 4, 4, 4, 12];
/// Django adds 8 hexadecimal digits to the name of a constraint, and Rails 10. A migration's timestamp has 14.
const HASH_BYTES_MAX: usize = 14;
const WORD_BYTES_MAX: usize = 23;
const WORD_DIGITS_MAX: usize = 4;
const ABBREVIATION_BYTES_MAX: usize = 3;
const NAME_WORDS_MIN: usize = 3;
/// How far before a UUID a word such as `token` marks it as a credential.
const CONTEXT_BYTES: usize = 96;
const CONTEXT_WORDS: usize = 4;
/// The abbreviations with which services mark their keys.
const KEY_PREFIXES: [&str; 4] = ["api", "pat", "sk", "tok"];
/// In a database's message, a key is a column or an index.
const DATABASE_KEYS: [&str; 4] = ["key (", "duplicate key", "foreign key", "primary key"];

/// Whether `word`, which follows `before`, may be shown. `is_secret` recognizes the known secrets.
pub(super) fn is_identifier(before: &str, word: &str, is_secret: &dyn Fn(&str) -> bool) -> bool {
    let Some((prefix, uuid)) = split_uuid(word) else {
        // MySQL names an index with `for key`.
        let previous = words_before(before).into_iter().next();
        return is_name(word) && previous.is_none_or(|it| it == "key" || !is_sensitive_name(&it));
    };
    !is_secret_uuid(uuid, is_secret)
        && !KEY_PREFIXES.contains(&prefix)
        && !is_sensitive_name(prefix)
        && !words_before(before).iter().any(|it| is_sensitive_name(it))
}

/// The UUIDs in `text` that are known secrets in any spelling.
pub(super) fn secret_uuids(text: &str, is_secret: &dyn Fn(&str) -> bool) -> Vec<Range<usize>> {
    text.match_indices('-')
        .filter_map(|(hyphen, _)| hyphen.checked_sub(UUID_GROUPS[0]))
        .map(|start| start..start + UUID_BYTES)
        .filter(|range| {
            text.get(range.clone())
                .is_some_and(|it| is_uuid(it) && is_secret_uuid(it, is_secret))
        })
        .collect()
}

/// A portal that parses a token as a UUID quotes it in its own spelling.
fn is_secret_uuid(uuid: &str, is_secret: &dyn Fn(&str) -> bool) -> bool {
    [uuid.to_ascii_lowercase(), uuid.to_ascii_uppercase()]
        .iter()
        .any(|it| is_secret(it) || is_secret(&it.replace('-', "")))
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq(UUID_GROUPS) && text.split('-').all(is_hex)
}

/// Splits a word such as `agt_UUID` into its prefix, which may be empty, and its UUID.
fn split_uuid(word: &str) -> Option<(&str, &str)> {
    let (prefix, uuid) = word.split_at_checked(word.len().checked_sub(UUID_BYTES)?)?;
    let prefix = prefix.trim_end_matches(['_', '-']);
    (is_uuid(uuid) && is_word(prefix)).then_some((prefix, uuid))
}

/// Several words with underscores between them, and at most one short hash.
fn is_name(name: &str) -> bool {
    let (words, others): (Vec<_>, Vec<_>) = name.split('_').partition(|it| is_word(it));
    let has_letters = |word: &&&str| word.starts_with(char::is_alphabetic);
    words.iter().filter(has_letters).count() >= NAME_WORDS_MIN
        && others.len() <= 1
        && others
            .iter()
            .all(|it| it.len() <= HASH_BYTES_MAX && is_hex(it))
}

/// Accepts `node`, `NODE`, `NodeId`, `sha256`, `k3s` and `2026`.
fn is_word(word: &str) -> bool {
    let digits = word.bytes().filter(u8::is_ascii_digit).count();
    let is_lower_case = |text: &str| {
        let stem = text.trim_end_matches(|it: char| it.is_ascii_digit());
        stem.bytes().all(|it| it.is_ascii_lowercase())
    };
    let capitals = word.bytes().filter(u8::is_ascii_uppercase).count();
    let is_camel_case =
        word.split(char::is_uppercase).all(is_lower_case) && capitals <= word.len().div_ceil(4);
    let is_upper_case =
        capitals + digits == word.len() && is_lower_case(&word.to_ascii_lowercase());
    let is_abbreviation = word.len() <= ABBREVIATION_BYTES_MAX;
    word.len() <= WORD_BYTES_MAX
        && digits <= WORD_DIGITS_MAX
        && (is_camel_case || is_upper_case || is_abbreviation)
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|it| it.is_ascii_hexdigit())
}

/// The last words of `text` in lower case, the nearest first.
fn words_before(text: &str) -> Vec<String> {
    let start = text.floor_char_boundary(text.len().saturating_sub(CONTEXT_BYTES));
    let mut context = text[start..].to_ascii_lowercase();
    // Without a list of columns, as in `invalid key (UUID)`, it is not PostgreSQL's message.
    let has_columns = context.contains(")=(");
    for phrase in DATABASE_KEYS {
        if has_columns || !phrase.ends_with('(') {
            context = context.replace(phrase, " ");
        }
    }
    context
        .replace("tokens", "token")
        .replace("keys", "key")
        .rsplit(|it: char| !it.is_ascii_alphanumeric() && !"_-".contains(it))
        .filter(|it| !it.is_empty())
        .take(CONTEXT_WORDS)
        .map(str::to_owned)
        .collect()
}
