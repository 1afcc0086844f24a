//! Diagnoses a wrong signature by trying common client mistakes.
//!
//! The signed bytes cannot be recovered from a signature, so each mistake is reproduced and
//! verified, at about 30 µs per attempt. A [`SearchBudget`] stops a flood of wrong signatures from
//! exhausting the portal's CPU time.

use protocol::dialect::{Dialect, SignatureExtras, SignedRequest};
use protocol::hash::Sha256Hex;
use protocol::limits::BODY_BYTES_MAX;
use protocol::sign::{Signature, SigningPublicKey, VerifyingKey};
use protocol::time::UnixSeconds;
use serde_json::Value;

use crate::identities::Keys;
use crate::response::{NearMiss, SignatureExplanation};

const SEARCHES_PER_MINUTE_MAX: u32 = 100;
/// Larger bodies are not tried with other JSON formatting.
const REFORMAT_BYTES_MAX: usize = BODY_BYTES_MAX / 4;

/// The maximum number of signed bytes in an explanation.
const SHOWN_BYTES_MAX: usize = 1024;

/// Limits the number of searches per minute.
#[derive(Debug, Default)]
pub(crate) struct SearchBudget {
    minute: u64,
    used: u32,
}

impl SearchBudget {
    /// Uses up one search, or returns false if none is left.
    pub(crate) fn try_acquire(&mut self, monotonic_ms: u64) -> bool {
        let minute = monotonic_ms / 60_000;
        if minute != self.minute {
            *self = Self { minute, used: 0 };
        }
        let is_available = self.used < SEARCHES_PER_MINUTE_MAX;
        self.used += u32::from(is_available);
        is_available
    }
}

/// A request whose signature is wrong.
pub(crate) struct WrongSignature<'a> {
    pub(crate) dialect: &'a Dialect,
    pub(crate) request: SignedRequest<'a>,
    pub(crate) extras: &'a SignatureExtras,
    pub(crate) host: Option<&'a str>,
    pub(crate) at: UnixSeconds,
    pub(crate) signature: &'a Signature,
    /// The agent's keys, including inactive ones.
    pub(crate) keys: &'a Keys,
}

impl WrongSignature<'_> {
    /// Reports the expected signed bytes and, if `search` is set, the likely mistake.
    pub(crate) fn explain(&self, search: bool) -> SignatureExplanation {
        let canonical = self.signed_bytes(&self.request);
        let near_miss = if search {
            self.search(&canonical)
        } else {
            NearMiss::NotSearched
        };
        SignatureExplanation {
            canonical: if self.dialect.signed_string().contains("{body}") {
                text(&canonical[..canonical.len().min(SHOWN_BYTES_MAX)])
            } else {
                text(&canonical)
            },
            near_miss,
        }
    }

    fn signed_bytes(&self, request: &SignedRequest<'_>) -> Vec<u8> {
        self.dialect.signed_bytes_with(request, self.extras)
    }

    fn search(&self, canonical: &[u8]) -> NearMiss {
        if let Some(mistake) = self.find_inactive_key(canonical) {
            return NearMiss::OtherKey { mistake };
        }
        let keys: Vec<&VerifyingKey> = self.keys.all().map(|pair| &pair.signing).collect();
        let mut tried = 0;
        for (mistake, signed) in self.mistakes(canonical) {
            tried += 1;
            if keys.iter().any(|key| key.verify(&signed, self.signature)) {
                let offset = common_prefix_length(canonical, &signed);
                return NearMiss::Found {
                    mistake,
                    signed: text(&signed[..signed.len().min(SHOWN_BYTES_MAX)]),
                    offset,
                    expected: canonical.get(offset).copied(),
                    came: signed.get(offset).copied(),
                };
            }
        }
        NearMiss::NotFound { tried }
    }

    /// Checks whether the right bytes were signed with a replaced or expired key.
    fn find_inactive_key(&self, canonical: &[u8]) -> Option<String> {
        let verifies = |key: &SigningPublicKey| {
            VerifyingKey::parse(key).is_ok_and(|key| key.verify(canonical, self.signature))
        };
        self.keys.all().find_map(|pair| {
            let replaced = pair
                .replaces
                .filter(verifies)
                .map(|key| format!("key {}, which was replaced", key.key_id()));
            let expired = || {
                verifies(&pair.signing.public()).then(|| {
                    format!(
                        "key {}, which expired 24 hours after its rotation",
                        pair.signing.key_id()
                    )
                })
            };
            replaced.or_else(expired)
        })
    }

    /// Each known mistake, with the bytes that a client making it would have signed.
    fn mistakes(&self, canonical: &[u8]) -> Vec<(String, Vec<u8>)> {
        let mut candidates = Vec::new();
        let mut add = |mistake: &str, signed: Vec<u8>| {
            if signed != canonical {
                candidates.push((mistake.to_owned(), signed));
            }
        };
        let SignedRequest {
            method,
            path: target,
            agent_id,
            timestamp,
            body,
        } = self.request;
        let signed_with = |method: &str, path: &str, body: &[u8]| {
            self.signed_bytes(&SignedRequest {
                method,
                path,
                body,
                ..self.request
            })
        };

        // Terminators and separators.
        add("a newline at the end", [canonical, b"\n"].concat());
        add("CR LF at the end", [canonical, b"\r\n"].concat());
        for (mistake, separator) in [
            ("CR LF between the parts", "\r\n"),
            ("nothing between the parts", ""),
            ("spaces between the parts", " "),
        ] {
            add(mistake, replace_separator(canonical, separator));
        }

        // The path.
        let base = self.dialect.base_path();
        let path = target.split_once('?').map_or(target, |(path, _)| path);
        let relative = path.strip_prefix(base).unwrap_or(path);
        let doubled = format!("{base}{path}");
        let with_slash = format!("{path}/");
        for (mistake, path) in [
            ("a path without its query", path),
            ("a path without the base path", relative),
            ("a path with the base path twice", doubled.as_str()),
            ("a path with a slash at the end", with_slash.as_str()),
            (
                "a path without its first slash",
                path.trim_start_matches('/'),
            ),
        ] {
            add(mistake, signed_with(method, path, body));
        }
        if let Some(host) = self.host {
            for scheme in ["https://", "http://", ""] {
                add(
                    "a whole URL instead of the path",
                    signed_with(method, &format!("{scheme}{host}{path}"), body),
                );
            }
        }

        // The method.
        add(
            "the method in lower case",
            signed_with(&method.to_lowercase(), target, body),
        );

        // The timestamp.
        for (mistake, factor) in [
            ("the timestamp in milliseconds", 1000),
            ("the timestamp in seconds", 1),
        ] {
            let timestamp = &self.at.0.saturating_mul(factor).to_string();
            add(
                mistake,
                self.signed_bytes(&SignedRequest {
                    timestamp,
                    ..self.request
                }),
            );
        }

        // The hash of the body.
        let hash_text = Sha256Hex::of(body).to_string();
        if let Some(at) = canonical
            .windows(hash_text.len())
            .rposition(|it| it == hash_text.as_bytes())
        {
            let replace_hash = |other: &[u8]| {
                [&canonical[..at], other, &canonical[at + hash_text.len()..]].concat()
            };
            add(
                "the hash in upper case",
                replace_hash(hash_text.to_uppercase().as_bytes()),
            );
            add("the body itself instead of its hash", replace_hash(body));
            add("no hash", replace_hash(b""));
        }
        for (mistake, body) in reformatted_bodies(body) {
            add(mistake, signed_with(method, target, &body));
        }

        // Wrong order and extra parts.
        let prefix = self.dialect.signed_prefix();
        let parts = |parts: &[&str]| format!("{prefix}{}", parts.join("\n")).into_bytes();
        add(
            "the default layout instead of the dialect's",
            parts(&[method, target, timestamp, &hash_text]),
        );
        add(
            "the timestamp before the method",
            parts(&[timestamp, method, target, &hash_text]),
        );
        add(
            "the hash before the timestamp",
            parts(&[method, target, &hash_text, timestamp]),
        );
        add(
            "the agent's ID before the method",
            parts(&[agent_id, method, target, timestamp, &hash_text]),
        );
        add(
            "the agent's ID before the timestamp",
            parts(&[method, target, agent_id, timestamp, &hash_text]),
        );
        add(
            "the agent's ID at the end",
            parts(&[method, target, timestamp, &hash_text, agent_id]),
        );
        add(
            "without the dialect's prefix",
            canonical[prefix.len().min(canonical.len())..].to_vec(),
        );

        // Signing a hash of the bytes.
        let digest = Sha256Hex::of(canonical);
        add("the SHA-256 of the bytes, raw", digest.as_bytes().to_vec());
        add(
            "the SHA-256 of the bytes, in hex",
            digest.to_string().into_bytes(),
        );
        candidates
    }
}

/// Other formattings of the body, for clients that hash one serialization and send another.
fn reformatted_bodies(body: &[u8]) -> Vec<(&'static str, Vec<u8>)> {
    let mut candidates = vec![
        ("the hash of an empty body", Vec::new()),
        ("the hash of the body and a newline", [body, b"\n"].concat()),
    ];
    if body.len() > REFORMAT_BYTES_MAX {
        return candidates;
    }
    let Ok(json) = std::str::from_utf8(body) else {
        return candidates;
    };
    let Ok(mut value) = serde_json::from_str::<Value>(json) else {
        return candidates;
    };

    value.sort_all_objects();
    let sorted = value.to_string();
    candidates.push((
        "the hash of the trimmed body",
        json.trim().as_bytes().to_vec(),
    ));

    let styles = [
        (
            JsonStyle::Compact,
            "the hash of the body without whitespace",
            "the hash of the body with its fields sorted",
        ),
        (
            JsonStyle::Spaced,
            "the hash of the body with a space after each comma and colon",
            "the hash of the body with its fields sorted and a space after each comma and colon",
        ),
        (
            JsonStyle::Indented(2),
            "the hash of the body indented by 2",
            "the hash of the body with its fields sorted, indented by 2",
        ),
        (
            JsonStyle::Indented(4),
            "the hash of the body indented by 4",
            "the hash of the body with its fields sorted, indented by 4",
        ),
    ];
    for (style, unsorted_label, sorted_label) in styles {
        candidates.push((unsorted_label, reformat(json, style)));
        candidates.push((sorted_label, reformat(&sorted, style)));
    }
    candidates
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum JsonStyle {
    Compact,
    Spaced,
    Indented(usize),
}

/// Changes only the whitespace of `json`, which must be valid JSON. Field order and literals are
/// preserved.
fn reformat(json: &str, style: JsonStyle) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len() * 2);
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut escaped = false;
    let newline = |out: &mut Vec<u8>, depth: usize| {
        if let JsonStyle::Indented(width) = style {
            out.push(b'\n');
            out.resize(out.len() + depth * width, b' ');
        }
    };

    let mut bytes = json.bytes().peekable();
    while let Some(byte) = bytes.next() {
        if in_string {
            out.push(byte);
            in_string = byte != b'"' || escaped;
            escaped = byte == b'\\' && !escaped;
            continue;
        }

        match byte {
            b' ' | b'\t' | b'\n' | b'\r' => {}
            b'{' | b'[' => {
                out.push(byte);
                while bytes.next_if(|next| next.is_ascii_whitespace()).is_some() {}
                if bytes.peek().is_some_and(|next| matches!(next, b'}' | b']')) {
                    out.extend(bytes.next());
                } else {
                    depth += 1;
                    newline(&mut out, depth);
                }
            }
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                newline(&mut out, depth);
                out.push(byte);
            }
            b',' => {
                out.push(byte);
                newline(&mut out, depth);
                out.extend((style == JsonStyle::Spaced).then_some(b' '));
            }
            b':' => {
                out.push(byte);
                out.extend((style != JsonStyle::Compact).then_some(b' '));
            }
            _ => {
                in_string = byte == b'"';
                out.push(byte);
            }
        }
    }
    out
}

/// Replaces the separator in the signed bytes.
fn replace_separator(canonical: &[u8], separator: &str) -> Vec<u8> {
    text(canonical).replace('\n', separator).into_bytes()
}

fn common_prefix_length(canonical: &[u8], signed: &[u8]) -> usize {
    canonical
        .iter()
        .zip(signed)
        .take_while(|(one, other)| one == other)
        .count()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
