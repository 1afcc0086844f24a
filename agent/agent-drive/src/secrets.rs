//! The registry of this process's secrets, and their removal from text.
//!
//! A secret is registered where it is read. Text from another program passes through [`redact`]
//! before it is shortened or stored, or through [`redact_start`] if it can be long. Finished output
//! passes through [`scrub`]. The state is global, because every thread prints and a header file can
//! change at any time.

mod identifiers;
mod recognize;
mod shapes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::{LazyLock, PoisonError, RwLock, RwLockReadGuard};

use protocol::text::printable;
use redaction::{REDACTED, SecretSet, replace_ranges};

pub use self::recognize::is_sensitive_name;

const CREDENTIAL_BYTES_MIN: usize = 4;
/// A shorter credential could occur in our own output by chance, so [`scrub`] leaves it.
const DISTINCTIVE_BYTES_MIN: usize = 8;
/// From this length on, lower-case letters are not taken for a word or a field name.
const NOT_A_WORD_BYTES_MIN: usize = 32;
/// Bounds the memory for the secrets that a portal chooses. The user's credentials are always
/// added.
const HASHES_MAX: usize = 1 << 22;
/// How far [`redact_start`] reads beyond its cut: enough to recognize the start of a secret in
/// nested escapes, or a key by its shape.
const LOOKAHEAD_BYTES: usize = 256;

#[derive(Default)]
struct Registry {
    all: SecretSet,
    /// The user's credentials that cannot be a word, a field name or a number of our own output.
    distinctive: SecretSet,
    /// See [`add_own_path`].
    own_paths: BTreeSet<String>,
    /// The labels that a dialect sends under a name such as `api_key`.
    secret_labels: BTreeSet<String>,
}

static REGISTRY: LazyLock<RwLock<Registry>> = LazyLock::new(RwLock::default);

fn registry() -> RwLockReadGuard<'static, Registry> {
    REGISTRY.read().unwrap_or_else(PoisonError::into_inner)
}

/// Whether `word` contains a registered secret, or could be one for which the registry had no room.
fn may_be_registered(word: &str) -> bool {
    let registry = registry();
    registry.all.hashes() >= HASHES_MAX || !registry.all.find(word).is_empty()
}

/// Registers a value that another program might quote.
pub fn add(value: &str) {
    let mut registry = REGISTRY.write().unwrap_or_else(PoisonError::into_inner);
    if registry.all.hashes() < HASHES_MAX {
        registry.all.extend([value]);
    }
}

/// Registers one of the user's credentials.
pub fn add_credential(value: &str) {
    let mut registry = REGISTRY.write().unwrap_or_else(PoisonError::into_inner);
    if value.len() >= CREDENTIAL_BYTES_MIN {
        registry.all.insert(value);
    }
    let is_word = value.len() < NOT_A_WORD_BYTES_MIN
        && value.chars().all(|it| it.is_ascii_lowercase() || it == '_');
    if value.len() >= DISTINCTIVE_BYTES_MIN && !is_word && value.contains(char::is_alphabetic) {
        registry.distinctive.insert(value);
    }
}

/// Registers the value of a header that the user has set, unless its name shows that it is
/// harmless.
pub(crate) fn add_header(name: &str, value: &str) {
    let register = if is_sensitive_name(name) {
        add_credential
    } else if recognize::is_harmless_header(name) {
        return;
    } else {
        add
    };
    for part in recognize::in_header(value) {
        register(&part);
    }
}

/// Registers the values of a dialect's headers, and those that it adds under a name such as
/// `api_key`.
pub fn add_dialect(dialect: &protocol::dialect::Dialect) {
    for header in dialect.signature_headers() {
        if header.is_constant() {
            add_header(header.name(), header.template());
        } else {
            for key in recognize::in_header_template(header.template()) {
                add_credential(key);
            }
        }
    }

    for value in dialect.added_values() {
        if !value.keys.iter().any(|key| is_sensitive_name(key)) {
            continue;
        }
        for literal in &value.literals {
            if value.is_constant {
                add_credential_with_parts(literal);
            } else {
                recognize::keys_in_literal(literal).for_each(add_credential);
            }
        }
        let mut registry = REGISTRY.write().unwrap_or_else(PoisonError::into_inner);
        registry.secret_labels.extend(value.labels);
    }
    add_labels(dialect.labels());
}

/// Whether a label holds a credential, by its own name or by that under which a registered dialect
/// sends it.
pub fn is_secret_label(name: &str) -> bool {
    is_sensitive_name(name) || registry().secret_labels.contains(name)
}

/// Registers the labels that [hold a credential](is_secret_label).
pub fn add_labels(labels: &BTreeMap<String, String>) {
    for (name, value) in labels {
        if is_secret_label(name) {
            add_credential_with_parts(value);
        }
    }
}

/// A server may quote `Bearer KEY` without its first word.
fn add_credential_with_parts(value: &str) {
    for part in recognize::in_header(value) {
        add_credential(&part);
    }
}

/// Registers the credentials in a URL.
pub fn add_url(url: &str) {
    for value in recognize::in_url(url) {
        add_credential(&value);
    }
}

/// Registers the credentials in a shell command, and in the environment that it inherits.
pub fn add_command(command: &str) {
    for value in recognize::in_command(command) {
        add_credential(&value);
    }
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let value = value.to_string_lossy();
        if recognize::is_credential(&name, &value) {
            add(&value);
        }
        recognize::in_url(&value).iter().for_each(|it| add(it));
    }
}

/// Registers a path that the user has named, or that this program has written. [`scrub`] leaves it
/// whole, because a weak credential such as `load-test` can also be part of a file's name.
pub fn add_own_path(path: &Path) {
    let mut registry = REGISTRY.write().unwrap_or_else(PoisonError::into_inner);
    registry.own_paths.insert(path.display().to_string());
}

/// The registered secrets, for a worker process. Only the same binary computes the same hashes.
pub fn export() -> SecretSet {
    registry().all.clone()
}

/// Registers the secrets of the process that started this one.
pub fn import(secrets: SecretSet) {
    let mut registry = REGISTRY.write().unwrap_or_else(PoisonError::into_inner);
    registry.all.merge(secrets);
}

/// A shell command with `…` in place of its credentials, however short they are.
pub fn mask_command(command: &str) -> String {
    let mut credentials = SecretSet::default();
    for value in recognize::in_command(command) {
        credentials.insert(&value);
    }
    let masked = credentials.replace(command, "…");
    // Quotes in the middle of a value keep it from being found.
    let remaining = recognize::in_command(&masked);
    if remaining.iter().all(|it| it.contains('…')) {
        protocol::text::mask_urls(&masked)
    } else {
        "…".to_owned()
    }
}

/// For text from another program: removes the registered secrets and whatever looks like one, and
/// escapes control characters.
pub fn redact(text: &str) -> String {
    let mut ranges = registry().all.find(text);
    ranges.extend(shapes::find(text, &may_be_registered));
    printable(&replace_ranges(text, ranges, REDACTED))
}

/// Like [`redact`] for the first `bytes_max` bytes, so that the work is bounded. It also removes
/// the secrets in `own`.
///
/// A cut is marked by `…`, and leaves no part of a secret. If `text` was cut before, `bytes_max`
/// must be at least 32 bytes shorter.
pub fn redact_start(text: &str, bytes_max: usize, own: &SecretSet) -> String {
    let shown = &text[..text.floor_char_boundary(bytes_max)];
    let searched = &text[..text.floor_char_boundary(bytes_max + LOOKAHEAD_BYTES)];
    let is_cut = shown.len() < text.len();
    let mut ranges = registry().all.find_before_cut(searched, shown.len());
    ranges.extend(own.find_before_cut(searched, shown.len()));
    ranges.extend(shapes::find(searched, &|word| {
        may_be_registered(word) || !own.find(word).is_empty()
    }));
    if is_cut {
        ranges.extend(shapes::unfinished_url(shown));
    }
    let ranges = ranges
        .into_iter()
        .map(|it| it.start..it.end.min(shown.len()))
        .filter(|it| !it.is_empty());
    let redacted = printable(&replace_ranges(shown, ranges.collect(), REDACTED));
    if is_cut { redacted + "…" } else { redacted }
}

/// Removes only the registered secrets, for an identifier or a log whose hashes must stay readable.
pub fn redact_known(text: &str) -> String {
    let known = &registry().all;
    let mut ranges = known.find(text);
    ranges.extend(identifiers::secret_uuids(text, &|word| {
        !known.find(word).is_empty()
    }));
    replace_ranges(text, ranges, REDACTED)
}

/// Removes the user's credentials from finished output, which may be JSON, XML or HTML.
pub fn scrub(output: &str) -> String {
    let registry = registry();
    let mut credentials = registry.distinctive.find(output);
    if !credentials.is_empty() {
        let paths: Vec<_> = registry
            .own_paths
            .iter()
            .flat_map(|path| output.match_indices(path.as_str()))
            .map(|(start, path)| start..start + path.len())
            .collect();
        credentials.retain(|credential| !paths.iter().any(|path| is_part_of(credential, path)));
    }
    replace_ranges(output, credentials, REDACTED)
}

/// A path that equals a credential does not count, or it would keep that credential readable
/// everywhere.
fn is_part_of(part: &Range<usize>, whole: &Range<usize>) -> bool {
    whole.start <= part.start && part.end <= whole.end && part != whole
}
