//! Reads small input files.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use protocol::text::SourceLine;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

const BYTES_MAX: u64 = 1 << 20;
/// A key file fits into a buffer of this size. Growing the buffer would leave a copy of the key
/// that is never zeroed.
const KEY_FILE_CAPACITY: usize = 4096;

/// Parses a file, or stdin for `-`. An error names the file.
pub(crate) fn bytes<T>(path: &Path, parse: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
    let read = || {
        let source: Box<dyn Read> = if path == "-" {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(path)?)
        };
        let mut bytes = Zeroizing::new(Vec::with_capacity(KEY_FILE_CAPACITY));
        source.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
        ensure!(
            bytes.len() as u64 <= BYTES_MAX,
            "it has more than {BYTES_MAX} bytes"
        );
        parse(&bytes)
    };
    read().with_context(|| path.display().to_string())
}

/// Like [`bytes`], for UTF-8 with an optional byte order mark.
pub(crate) fn text<T>(path: &Path, parse: impl FnOnce(&str) -> Result<T>) -> Result<T> {
    bytes(path, |bytes| {
        let text = std::str::from_utf8(bytes).context("expected text in UTF-8")?;
        parse(text.trim_start_matches('\u{feff}'))
    })
}

pub(crate) fn toml<T: DeserializeOwned>(path: &Path) -> Result<T> {
    text(path, |text| {
        toml::from_str(text).map_err(|error| {
            let line = SourceLine::at(text, error.span().map_or(0, |it| it.start));
            anyhow!(line.describe(error.message()))
        })
    })
}
