//! The HTML report's script, and the hash with which its Content-Security-Policy allows no other.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

pub(crate) fn with_hash() -> Value {
    // Browsers hash the text after normalizing its line ends.
    let source = include_str!("report.js").replace("\r\n", "\n");
    let hash = STANDARD.encode(Sha256::digest(source.as_bytes()));
    json!({"source": source, "hash": hash})
}
