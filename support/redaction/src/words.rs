//! The words that suggest a secret whose value is unknown. A caller may add words of its own.

/// In lower case, and without `_` and `-`.
pub const SECRET_WORDS: &[&str] = &[
    "accesskey",
    "apikey",
    "authorization",
    "bearer",
    "credential",
    "passphrase",
    "passwd",
    "password",
    "privatekey",
    "secret",
    "token",
];
/// Ignoring all spaces instead would find `secret` in "10 sec retry".
const PHRASES: [&str; 2] = ["api key", "private key"];

/// Whether `text` contains one of [`SECRET_WORDS`], ignoring case, `_` and `-`.
pub fn has_secret_word(text: &str) -> bool {
    let plain = text.to_lowercase().replace(['_', '-'], "");
    SECRET_WORDS
        .iter()
        .chain(&PHRASES)
        .any(|word| plain.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_each_spelling_but_joins_no_words() {
        for text in [
            "apiKey: a",
            "X-Api-Key: a",
            "API_KEY=a",
            "invalid API key a",
            "bad credentials a",
            "ssh.passphrase=a",
            "--etcd-s3-access-key=a",
            "-----BEGIN EC PRIVATE KEY-----",
        ] {
            assert!(has_secret_word(text), "{text}");
        }
        for text in ["after 10 sec retry", "duplicate key", "checks pass"] {
            assert!(!has_secret_word(text), "{text}");
        }
    }
}
