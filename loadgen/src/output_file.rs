//! Writes the files that accompany a result.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
#[error("{}: cannot write: {error}", path.display())]
pub(crate) struct WriteError {
    pub(crate) path: PathBuf,
    pub(crate) error: io::Error,
}

/// Writes `STEM.toml`, or else the first unused one of `STEM-2.toml` and so on.
pub(crate) fn write_scenario(out: &Path, stem: &str, text: &str) -> Result<PathBuf, WriteError> {
    let mut path = out.join(format!("{stem}.toml"));
    let mut number = 1;
    loop {
        match File::create_new(&path).and_then(|mut file| file.write_all(text.as_bytes())) {
            Ok(()) => return Ok(path),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            Err(error) => return Err(WriteError { path, error }),
        }
        path = out.join(format!("{stem}-{number}.toml"));
    }
}
