//! Reads small input files.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use record::internal::SourceLine;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

const BYTES_MAX: u64 = 1 << 20;

/// Parses a file, or stdin for `-`. An error names the file.
pub(crate) fn bytes<T>(path: &Path, parse: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
    let read = || {
        let source: Box<dyn Read> = if path == "-" {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(path)?)
        };
        // A key file fits without a reallocation, which would leave a copy.
        let mut bytes = Zeroizing::new(Vec::with_capacity(4096));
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
