//! Stores a JSON document in several objects, because a Secret or ConfigMap holds at most 1 MiB.

use std::io::{Read as _, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

/// The key of a part in its object.
pub(crate) const KEY: &str = "json.gz";
/// The size of a part. Even its base64 form, which is a third larger, stays below 1 MiB.
const PART_BYTES: usize = 720 * 1024;
/// The size limit of a result file.
const DOCUMENT_BYTES_MAX: u64 = 256 << 20;
/// The space that is reserved in a compressed result for each agent.
const BYTES_PER_AGENT: usize = 32;

/// The parts to reserve for the result of a shard. Its agents' IDs do not compress; the rest takes
/// far less than half a part.
pub(crate) fn for_result(agents: u64) -> usize {
    (PART_BYTES / 2 + BYTES_PER_AGENT * agents as usize).div_ceil(PART_BYTES)
}

/// Compresses a document, and splits it into base64 parts.
pub(crate) fn split(document: &[u8]) -> Vec<String> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let compressed = encoder.write_all(document).and_then(|()| encoder.finish());
    let compressed = compressed.expect("writing to memory cannot fail");
    compressed
        .chunks(PART_BYTES)
        .map(|it| BASE64.encode(it))
        .collect()
}

/// The parts do not form a document.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error(transparent)]
    Encoding(#[from] base64::DecodeError),
    #[error(transparent)]
    Compression(#[from] std::io::Error),
}

/// The reverse of [`split`]. The checksum detects a missing or changed part.
pub(crate) fn join(parts: &[String]) -> Result<Vec<u8>, JoinError> {
    let mut compressed = Vec::new();
    for part in parts {
        BASE64.decode_vec(part, &mut compressed)?;
    }
    let mut document = Vec::new();
    let mut decoder = GzDecoder::new(compressed.as_slice()).take(DOCUMENT_BYTES_MAX);
    decoder.read_to_end(&mut document)?;
    Ok(document)
}

#[cfg(test)]
mod tests {
    use protocol::hash::Sha256Hex;

    use super::*;

    #[test]
    fn splits_large_document_and_detects_missing_part() {
        let hashes = (0..30_000_u32).map(|it| Sha256Hex::of(&it.to_le_bytes()));
        let document: Vec<u8> = hashes.flat_map(|it| *it.as_bytes()).collect();
        let parts = split(&document);
        assert_eq!(parts.len(), 2);
        assert!(parts.iter().all(|it| it.len() < 1 << 20));
        assert_eq!(join(&parts).unwrap(), document);
        assert!(join(&parts[..1]).is_err());
    }
}
