//! Distinguishes a validation message from a secret, in a field whose name suggests a secret.
//!
//! A passphrase can look like any sentence, and a message can quote a secret that the run does not
//! know. So only the words of a fixed vocabulary are ever shown.

use redaction::REDACTED;

/// A message has one of these words.
const COMPLAINTS: &str = "\
    blank can't cannot couldn't doesn't duplicate empty ensure enter exceeds exists expected expects \
    expired failed incorrect invalid isn't malformed mismatch missing must needs not required \
    requires revoked should taken too unauthorized unexpected unknown unrecognized unsupported used \
    valid wrong";

/// The other words of validation messages.
const ORDINARY_WORDS: &str = "\
    1024 2048 4096 a accepted access agent algorithm allowed alphanumeric already an and any api \
    are array as ascii at authentication base32 base64 base64url be because been begin between \
    bits boolean box but by bytes can case character characters chars check choice cluster code \
    common config configuration confirmation contain contains could credential credentials curve \
    data decode decoded der dict dictionary did digit digits do does ed25519 either elements \
    encoded encoding end enrollment equal error exactly exist fewer field fields for format found \
    from given got greater has have header hex hexadecimal in include included input instead \
    integer is it item items json key keys known large least length less letter letters list long \
    longer lowercase match matches max maximum may min minimum more most new no node non-empty \
    null number numbers numeric object of on one only option options or padded padding parse parsed \
    passphrase password pattern pem permitted please prefix present private property provide \
    provided public raw received registered rejected request rsa sealed sealing secret secrets \
    session set short shorter signature signing size small special specified start string \
    supported than that the this to token tokens type undefined unique unpadded uppercase url-safe \
    use value values verification verified verify was weak were with without x25519";

/// A longer number could be a PIN.
const DIGITS_MAX: usize = 3;
const QUOTES: [char; 9] = ['"', '\'', '`', '“', '”', '‘', '’', '«', '»'];
const PUNCTUATION: [char; 8] = ['.', ',', ';', ':', '!', '?', '(', ')'];

/// A word, a quotation, or the text after a colon.
struct Part<'a> {
    words: &'a [&'a str],
    is_shown: bool,
}

/// If `text` is a validation message, returns it without the parts that could be a secret.
pub(super) fn redact(text: &str) -> Option<String> {
    let words: Vec<&str> = text.split(' ').collect();
    let parts = parts(&words);
    let shown = || parts.iter().filter(|part| part.is_shown);

    let has_complaint = shown().any(|part| is_complaint(part.words[0]));
    let is_mostly_shown = 3 * shown().count() >= 2 * parts.len();
    if !has_complaint || !is_mostly_shown {
        return None;
    }

    let render = |part: &Part<'_>| {
        if part.is_shown {
            part.words.join(" ")
        } else {
            REDACTED.to_owned()
        }
    };
    Some(parts.iter().map(render).collect::<Vec<_>>().join(" "))
}

/// A secret may consist of ordinary words, so the places where a message quotes a value are hidden
/// as a whole.
fn parts<'a>(mut rest: &'a [&'a str]) -> Vec<Part<'a>> {
    let mut parts = Vec::new();
    let mut follows_colon = false;
    while let Some(first) = rest.first() {
        let is_message =
            || rest.iter().all(|word| is_known(word)) && rest.iter().any(|word| is_complaint(word));
        let (length, is_shown) = if follows_colon && !is_message() {
            (rest.len(), false)
        } else if bare(first).starts_with(QUOTES) {
            let end = rest.iter().position(|word| bare(word).ends_with(QUOTES));
            (end.map_or(rest.len(), |index| index + 1), false)
        } else {
            (1, is_known(first))
        };

        let words;
        (words, rest) = rest.split_at(length);
        follows_colon = words[length - 1].ends_with([':', '=']);
        parts.push(Part { words, is_shown });
    }
    parts
}

fn bare(word: &str) -> &str {
    word.trim_matches(PUNCTUATION)
}

fn is_in(list: &str, word: &str) -> bool {
    let word = word.replace('’', "'");
    list.split(' ')
        .any(|listed| listed.eq_ignore_ascii_case(&word))
}

/// Also accepts a code such as `too_short`.
fn is_complaint(word: &str) -> bool {
    bare(word).split('_').any(|piece| is_in(COMPLAINTS, piece))
}

/// Also accepts a name such as `signing_key`, and a size such as `32-byte`.
fn is_known(word: &str) -> bool {
    let word = bare(word);
    let is_listed = |word: &str| is_in(COMPLAINTS, word) || is_in(ORDINARY_WORDS, word);
    let (number, unit) = word.split_once('-').unwrap_or((word, "byte"));
    let is_size = number.len() <= DIGITS_MAX
        && number.bytes().all(|byte| byte.is_ascii_digit())
        && is_in("bit byte character digit", unit);
    word == REDACTED || is_size || word.split('_').all(is_listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_common_frameworks_are_shown() {
        for message in [
            "Expected 64 hexadecimal digits.",
            "This field is required.",
            "This field may not be blank.",
            "Ensure this field has no more than 64 characters.",
            "Not a valid string.",
            "This password is too short. It must contain at least 8 characters.",
            "Field required",
            "String should have at least 64 characters",
            "Missing data for required field.",
            "can't be blank",
            "can’t be blank",
            "has already been taken",
            "is the wrong length (should be 64 characters)",
            "is too short (minimum is 12 characters)",
            "The signing key field is required.",
            "signing_key must be a 32-byte Ed25519 public key",
            "Invalid input: expected string, received undefined",
            "Expected 32 bytes, got 31.",
            "Token has expired",
            "Required",
            "too_short",
        ] {
            assert_eq!(redact(message).as_deref(), Some(message));
        }
    }

    #[test]
    fn values_that_could_be_secrets_are_not() {
        for value in [
            "",
            "hunter2",
            "password",
            "123",
            "4711",
            "pbxe_0f3c9a71",
            "not-my-password",
            "Invalid1!",
            "correct horse battery staple",
            "Correct horse battery staple.",
            "invalid horse battery staple",
            "the show must go on",
            "the secret key",
            "Bearer abc.def",
            "-----BEGIN PRIVATE KEY-----",
        ] {
            assert_eq!(redact(value), None, "{value}");
        }
    }

    #[test]
    fn value_that_a_message_quotes_is_hidden() {
        for (message, expected) in [
            ("Invalid token hunter2", "Invalid token *"),
            ("hunter2 is not valid.", "* is not valid."),
            ("\"password\" is not a valid key.", "* is not a valid key."),
            ("The key 'the secret key' is wrong", "The key * is wrong"),
            ("The key (“a secret”) is wrong", "The key * is wrong"),
            ("Invalid password 'the key is", "Invalid password *"),
            ("Invalid password: the key is blue", "Invalid password: *"),
            ("Invalid password: password", "Invalid password: *"),
            ("Invalid password: 123", "Invalid password: *"),
            ("Expected 4711, got 0815", ""),
            ("Token must not be 4711", "Token must not be *"),
            ("Invalid value token=abc", "Invalid value *"),
            ("Token is invalid\nhunter2", ""),
        ] {
            let shown = redact(message).unwrap_or_default();
            assert_eq!(shown, expected.replace('*', REDACTED), "{message}");
        }
    }
}
