//! Recognizes credentials by their name, their position or their shape.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::identifiers::is_resource_name;

/// The ends of the words that mark a name as that of a credential, as in `PGPASSWORD`, besides
/// [`redaction::SECRET_WORDS`].
const SENSITIVE: &str = "auth authentication cookie credentials creds jwt key \
                         pass pw pwd secrets session sessionid sig signature";
/// The words of a name that only describes a credential.
const DESCRIPTIVE: &str = "cluster count desktop dir file host method mode name \
                           path port stdin timeout ttl type url user username version";
/// Standard and conventional headers whose values are public. A part of a name shows nothing:
/// `X-Origin-Verify` holds a secret.
const HARMLESS_HEADERS: &str = "accept accept-charset accept-encoding accept-language accept-version api-version cache-control \
                                content-encoding content-language content-type host origin user-agent x-api-version \
                                x-forwarded-host x-forwarded-proto";
/// Short options that take a password, after the start of their program's name.
const PASSWORD_OPTIONS: [(&str, &str); 6] = [
    ("login", "-p"),
    ("mariadb", "-p"),
    ("mongo", "-p"),
    ("mysql", "-p"),
    ("redis-cli", "-a"),
    ("sshpass", "-p"),
];
/// A shorter word next to a placeholder is syntax, such as `v1` or `ed25519`.
const LITERAL_KEY_BYTES_MIN: usize = 8;
/// From this length on, a word that mixes letters and digits is treated as a key.
const OPAQUE_BYTES_MIN: usize = 32;

fn has_word(name: &str, list: &str, matches: fn(&str, &str) -> bool) -> bool {
    let name = name.to_ascii_lowercase();
    let mut words = name.split(|it: char| !it.is_ascii_alphabetic());
    words.any(|word| list.split(' ').any(|it| matches(word, it)))
}

/// Whether a header, field, option or variable of this name probably holds a credential.
pub fn is_sensitive_name(name: &str) -> bool {
    let last = name.rsplit(['-', '_', '.']).next().unwrap_or(name);
    let mut lists = redaction::SECRET_WORDS.iter().chain([&SENSITIVE]);
    lists.any(|ends| has_word(name, ends, |word, end| word.ends_with(end)))
        && !has_word(last, DESCRIPTIVE, str::eq)
}

pub(super) fn is_harmless_header(name: &str) -> bool {
    HARMLESS_HEADERS
        .split(' ')
        .any(|harmless| name.eq_ignore_ascii_case(harmless))
}

/// Whether a setting is a credential itself, and not a switch, a public key or the name of a file.
pub(super) fn is_credential(name: &str, value: &str) -> bool {
    let is_public = has_word(name, "public release", str::eq) && has_word(name, "key", str::eq);
    let is_file = || value.contains(['/', '.']) && Path::new(value).exists();
    is_sensitive_name(name)
        && !name.starts_with("--no-")
        && !is_public
        && !["", "0", "1", "true", "false", "none"].contains(&value)
        && !is_file()
}

/// The parts of a header's value that a server might quote, without a scheme such as `Bearer` and
/// the names of parameters.
pub(super) fn in_header(value: &str) -> Vec<String> {
    let value = value.trim();
    let (scheme, value) = match value.split_once(' ') {
        Some((scheme, rest))
            if has_word(scheme, "apikey basic bearer digest token", str::eq)
                && scheme.len() <= 6 =>
        {
            (scheme, rest.trim())
        }
        _ => ("", value),
    };
    let mut parts = vec![value.to_owned()];
    for word in value.split([' ', '\t', ';', ',']) {
        let word = word.trim_end_matches('=');
        let word = word
            .split_once('=')
            .map_or(word, |(_, value)| value)
            .trim_matches(['"', '\'']);
        let password = word.split_once(':').map(|(_, password)| password);
        let long = password
            .into_iter()
            .chain([word])
            .filter(|it| it.len() >= redaction::VALUE_BYTES_MIN);
        parts.extend(long.map(str::to_owned));
    }
    if scheme.eq_ignore_ascii_case("basic")
        && let Ok(pair) = STANDARD.decode(value)
    {
        parts.push(password_of(&String::from_utf8_lossy(&pair)).to_owned());
    }
    parts
}

/// The keys in a header that also has placeholders, such as
/// `Signature api_key="KEY", sig="{signature}"` or `KEY:{signature}`.
pub(super) fn in_header_template(template: &str) -> Vec<&str> {
    let is_scheme = |word: &str| word.chars().all(is_name_char);
    let parameters = match template.split_once(' ') {
        Some((scheme, rest)) if is_scheme(scheme) => rest,
        _ => template,
    };
    let mut keys = Vec::new();
    for parameter in parameters.split([' ', ',', ';']) {
        let setting = parameter.trim_end_matches('=').split_once('=');
        match setting.filter(|(name, _)| name.chars().all(is_name_char)) {
            Some((name, _)) if !is_sensitive_name(name) => {}
            Some((_, value)) if !value.contains(['{', '(']) => {
                keys.push(value.trim_matches(['"', '\'']));
            }
            Some((_, value)) => keys.extend(keys_outside_placeholders(value)),
            None => keys.extend(keys_outside_placeholders(parameter)),
        }
    }
    keys
}

fn keys_outside_placeholders(text: &str) -> impl Iterator<Item = &str> {
    text.split(['{', '}']).step_by(2).flat_map(keys_in_literal)
}

/// The words of the text next to a placeholder that can be a key, unlike `Bearer` or
/// `content-digest`.
pub(super) fn keys_in_literal(text: &str) -> impl Iterator<Item = &str> {
    text.split(|it| !is_key_char(it))
        .map(|word| word.trim_matches(['-', '_', '/']))
        .filter(|word| {
            let is_unusual = |it: char| it.is_ascii_digit() || it.is_ascii_uppercase();
            word.len() >= LITERAL_KEY_BYTES_MIN && word[1..].contains(is_unusual)
        })
}

/// Some services take a key as the user name, without a password.
fn password_of(pair: &str) -> &str {
    let pair = pair.trim_end_matches(':');
    pair.split_once(':').map_or(pair, |(_, password)| password)
}

/// The password and the sensitive query parameters of a URL.
pub(super) fn in_url(url: &str) -> Vec<String> {
    let Some((scheme, rest)) = url.split_once("://") else {
        return Vec::new();
    };
    let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
    let user = address
        .rsplit_once('@')
        .map(|(user, _)| user)
        .filter(|user| {
            protocol::text::mask_urls(url).contains("…@")
                && (user.contains(':') || scheme.contains("http"))
        });
    let parameters = query.split('&').filter_map(|it| it.split_once('='));
    let values = parameters
        .filter(|(name, _)| is_sensitive_name(name))
        .map(|(_, value)| value);
    values
        .chain(user.map(password_of))
        .map(str::to_owned)
        .collect()
}

/// The literal credentials in a shell command, without their quotes.
pub(super) fn in_command(command: &str) -> Vec<String> {
    let mut found = in_script(command);
    found.retain(|value| {
        let is_expanded = value.starts_with(['$', '`']) && !command.contains(&format!("'{value}"));
        let braced = value.strip_prefix('{').and_then(|it| it.split_once('}'));
        let is_placeholder = braced
            .is_some_and(|(name, _)| name.chars().all(|it| it.is_ascii_lowercase() || it == '_'));
        !value.is_empty() && !is_expanded && !is_placeholder
    });
    found
}

fn in_script(script: &str) -> Vec<String> {
    let words = shlex::split(script)
        .unwrap_or_else(|| script.split_whitespace().map(str::to_owned).collect());
    let mut found = Vec::new();
    let mut password_option = None;
    for (at, word) in words.iter().enumerate() {
        let word = word.trim_end_matches(';');
        let next = words
            .get(at + 1)
            .filter(|it| !it.starts_with(['-', '|', '>', '<']) && *it != "&&");
        let next = next.map_or("", |it| it.trim_end_matches(';'));

        let argument_of = |option: &str| match word.strip_prefix(option)? {
            "" => Some(next),
            attached => Some(attached.trim_start_matches('=')),
        };
        let user = ["-u", "--user", "--proxy-user"]
            .into_iter()
            .find_map(argument_of);
        // `docker run -u 1000:1000` names a group.
        let user = user.filter(|user| {
            user.contains(':') && !user.contains("://") && user.contains(char::is_alphabetic)
        });
        let mut values: Vec<_> = user.map(password_of).into_iter().collect();

        values.extend(password_option.and_then(argument_of));
        if word.starts_with('-') && word.chars().all(is_name_char) && is_credential(word, next) {
            values.push(next);
        }

        // A quoted word may be the script of a nested shell, or a connection string.
        let is_script = word.contains(char::is_whitespace) && word.len() < script.len();
        for (name, value_start) in settings(word, '=') {
            let value = &word[value_start..];
            let first = value.split([';', '&', ' ']).next().unwrap_or(value);
            let is_whole = !is_script
                || script.contains(&format!("{name}='"))
                || script.contains(&format!("{name}=\""))
                || script.contains("\\ ");
            if is_whole && is_credential(name, value) {
                values.push(value);
                values.extend(Some(first).filter(|it| it.len() >= redaction::VALUE_BYTES_MIN));
            }
        }

        // A bare argument that looks like a key.
        if is_opaque(word)
            && (!is_resource_name(word) || is_sensitive_name(word))
            && !word.starts_with('-')
            && !Path::new(word).exists()
            && at > 0
            && !has_word(&words[at - 1], "public release", str::eq)
        {
            values.push(word);
        }
        found.extend(values.into_iter().map(str::to_owned));

        for (name, value_start) in settings(word, ':') {
            // A header or a JSON field, and not a host with its port or an image with its tag.
            let value = &word[value_start..];
            let is_header = at > 0 && ["-H", "--header"].contains(&words[at - 1].as_str());
            if is_sensitive_name(name) && (is_header || value.starts_with([' ', '"'])) {
                let mut quoted = value.trim_start_matches([' ', '"']).split(['"', '\'']);
                found.extend(in_header(quoted.next().unwrap_or_default()));
            }
        }

        found.extend(if is_script {
            in_script(word)
        } else {
            in_url(word)
        });

        let program = word.rsplit('/').next().unwrap_or(word);
        let known = PASSWORD_OPTIONS
            .iter()
            .find(|(name, _)| program.starts_with(name));
        password_option = known
            .map(|(_, option)| *option)
            .or(password_option.filter(|it| !word.starts_with(it)));
    }
    found
}

fn is_name_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || "_-.".contains(char)
}

/// The name before each `separator`, and the position after it.
pub(super) fn settings(text: &str, separator: char) -> impl Iterator<Item = (&str, usize)> {
    text.match_indices(separator).filter_map(|(at, _)| {
        let before = text[..at].trim_end_matches(['"', '\'']);
        Some((before.rsplit(|it| !is_name_char(it)).next()?, at + 1))
    })
}

pub(super) fn is_key_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || "+/_-".contains(char)
}

/// Base64 has slashes too, but rarely two lower-case words between them.
fn is_path(word: &str) -> bool {
    let is_name = |part: &&str| {
        part.len() >= 3
            && part
                .chars()
                .all(|it| it.is_ascii_lowercase() || "_-".contains(it))
    };
    word.split('/').filter(is_name).count() >= 2
}

pub(super) fn is_opaque(word: &str) -> bool {
    word.len() >= OPAQUE_BYTES_MIN
        && word.trim_end_matches('=').chars().all(is_key_char)
        && word.contains(|it: char| it.is_ascii_digit())
        && word.contains(|it: char| it.is_ascii_alphabetic())
        && !is_path(word)
}
