//! Decompresses a response body within the protocol's size limit.

use std::io::Read as _;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;

use super::error::ResponseError;
use crate::failure::Failure;

/// Like Go, accepts several members, and rejects a wrong checksum or other bytes after the last
/// member.
pub(super) fn decompress(body: &[u8], bytes_max: usize) -> Result<Bytes, Failure> {
    // The last four bytes state the size. The server chose them, so they only save reallocations.
    let stated_size = body.last_chunk().map_or(0, |it| u32::from_le_bytes(*it));
    let mut decompressed = Vec::with_capacity(bytes_max.min(stated_size as usize));
    MultiGzDecoder::new(body)
        .take((bytes_max as u64).saturating_add(1))
        .read_to_end(&mut decompressed)
        .map_err(ResponseError::InvalidGzip)?;
    if decompressed.len() > bytes_max {
        return Err(Failure::AnswerTooLarge);
    }
    Ok(decompressed.into())
}
