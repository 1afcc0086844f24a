//! The files that agents download.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::ops::Range;
use std::path::Path;

use agent_core::pbx::release::UKI_HEADER_BYTES_MAX;
use anyhow::{Context as _, Result, ensure};
use protocol::hash::Sha256Hex;
use protocol::id::Arch;
use sha2::{Digest as _, Sha256};
use url::Url;

/// The position of `e_machine` in an ELF header, and its values for the supported architectures.
const E_MACHINE: Range<usize> = 18..20;
const EM_X86_64: u16 = 62;
const EM_AARCH64: u16 = 183;

pub(crate) struct Artifact {
    pub(crate) size: u64,
    pub(crate) sha256: Sha256Hex,
    /// The start of the file.
    pub(crate) headers: Vec<u8>,
}

impl Artifact {
    /// Reads a file of any size in bounded memory.
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let read = || {
            ensure!(path.metadata()?.is_file(), "not a regular file");
            let mut file = BufReader::new(File::open(path)?);
            let mut headers = Vec::new();
            (&mut file)
                .take(UKI_HEADER_BYTES_MAX)
                .read_to_end(&mut headers)?;
            let mut hash = Sha256::new_with_prefix(&headers);
            let mut size = headers.len() as u64;
            while let length @ 1.. = file.fill_buf()?.len() {
                hash.update(file.buffer());
                file.consume(length);
                size += length as u64;
            }
            let sha256 = Sha256Hex::from_bytes(hash.finalize().into());
            Ok(Self {
                size,
                sha256,
                headers,
            })
        };
        read().with_context(|| path.display().to_string())
    }

    /// Whether this is a script, or an ELF file whose `e_machine` is `arch`.
    pub(crate) fn is_executable_on(&self, arch: Arch) -> bool {
        let machine: u16 = match arch {
            Arch::Amd64 => EM_X86_64,
            Arch::Arm64 => EM_AARCH64,
        };
        let is_native = self.headers.get(E_MACHINE) == Some(&machine.to_le_bytes());
        self.headers.starts_with(b"#!") || self.headers.starts_with(b"\x7fELF") && is_native
    }
}

/// Parses a URL from which an agent can download.
pub(crate) fn parse_url(text: &str) -> Result<Url> {
    let url = Url::parse(text)
        .ok()
        .filter(|it| matches!(it.scheme(), "http" | "https"));
    url.context("expected an https:// or http:// URL")
}
