//! Checks that a file is a complete unified kernel image for this machine.
//!
//! The check covers the PE headers, the file's length and the sections `.linux` and `.osrel`, and
//! runs before the ESP is touched.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use agent_core::pbx::release::{UKI_HEADER_BYTES_MAX, UkiDefect, check_uki};
use protocol::id::Arch;

/// Fails with [`io::ErrorKind::InvalidData`] if the image cannot boot.
pub(super) fn check(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    let mut headers = Vec::new();
    let size = file.metadata()?.len();
    file.take(UKI_HEADER_BYTES_MAX).read_to_end(&mut headers)?;
    check_headers(&headers, size).map_err(|defect| {
        let message = format!("{defect}; publish a release with a complete unified kernel image");
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

fn check_headers(data: &[u8], size: u64) -> Result<(), UkiDefect> {
    let arch = if cfg!(target_arch = "aarch64") {
        Arch::Arm64
    } else {
        Arch::Amd64
    };
    check_uki(data, size, arch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::updates::slots::boot_image::boot_image;

    // rule OP-5
    #[test]
    fn rejects_every_truncation() {
        let image = boot_image("a kernel");
        check_headers(&image, image.len() as u64).unwrap();
        for size in 0..image.len() {
            check_headers(&image[..size], size as u64).unwrap_err();
        }
    }

    // rule OP-5
    #[test]
    fn names_the_defect() {
        let rows: [(usize, &[u8], &str); 6] = [
            (0, b"<html>", "not a 64-bit PE file"),
            (68, &[0x64, 0x50], "built for machine type 0x5064"),
            (156, &[3], "not an EFI application"),
            // A signature of 8 bytes after the last section.
            (
                232,
                &[8, 2, 0, 0, 8],
                "has 520 bytes, and its headers describe 528",
            ),
            (328, b".other", "no .osrel section"),
            (368, b".other", "no .linux section"),
        ];
        for (at, bytes, expected) in rows {
            let mut image = boot_image("a kernel");
            image[at..at + bytes.len()].copy_from_slice(bytes);
            let defect = check_headers(&image, image.len() as u64).unwrap_err();
            assert!(defect.to_string().contains(expected), "{defect}");
        }
    }
}
