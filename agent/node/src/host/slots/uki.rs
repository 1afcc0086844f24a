//! Checks that a file is a complete unified kernel image for this machine.
//!
//! A matching hash only proves that the file is the published one. If the firmware cannot load it,
//! the node stays in the firmware's shell, where no timer can reboot it.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use object::LittleEndian as LE;
use object::pe::{self, ImageDosHeader, ImageNtHeaders64};
use object::read::pe::{ImageNtHeaders as _, ImageOptionalHeader as _};

/// Real headers have a few KiB.
const HEADER_BYTES_MAX: u64 = 64 * 1024;
/// systemd-boot ignores an image that lacks one of these.
const REQUIRED_SECTIONS: [&str; 2] = [".osrel", ".linux"];
const NATIVE_MACHINE: u16 = match cfg!(target_arch = "aarch64") {
    true => pe::IMAGE_FILE_MACHINE_ARM64,
    false => pe::IMAGE_FILE_MACHINE_AMD64,
};

#[derive(Debug, thiserror::Error)]
enum Defect {
    #[error("it is not a 64-bit PE file ({0})")]
    Malformed(object::Error),
    #[error("it is built for {}, and this node is {}", machine_name(*.0), machine_name(NATIVE_MACHINE))]
    Architecture(u16),
    #[error("it is not an EFI application")]
    Subsystem,
    #[error("it is truncated: it has {actual} bytes, and its headers describe {described}")]
    Truncated { actual: u64, described: u64 },
    #[error("it has no {0} section")]
    MissingSection(&'static str),
}

fn machine_name(machine: u16) -> String {
    match machine {
        pe::IMAGE_FILE_MACHINE_AMD64 => "amd64".to_owned(),
        pe::IMAGE_FILE_MACHINE_ARM64 => "arm64".to_owned(),
        other => format!("machine type {other:#06x}"),
    }
}

/// Fails with [`io::ErrorKind::InvalidData`] if the image cannot boot.
pub(super) fn check(path: &Path) -> io::Result<()> {
    let (file, mut headers) = (File::open(path)?, Vec::new());
    let size = file.metadata()?.len();
    file.take(HEADER_BYTES_MAX).read_to_end(&mut headers)?;
    check_headers(&headers, size).map_err(|defect| {
        let message = format!("{defect}; publish a release with a complete unified kernel image");
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

fn check_headers(data: &[u8], actual: u64) -> Result<(), Defect> {
    let dos = ImageDosHeader::parse(data).map_err(Defect::Malformed)?;
    let mut offset = dos.nt_headers_offset().into();
    let (headers, directories) =
        ImageNtHeaders64::parse(data, &mut offset).map_err(Defect::Malformed)?;
    let machine = headers.file_header().machine.get(LE);
    if machine != NATIVE_MACHINE {
        return Err(Defect::Architecture(machine));
    }
    if headers.optional_header().subsystem() != pe::IMAGE_SUBSYSTEM_EFI_APPLICATION {
        return Err(Defect::Subsystem);
    }
    let sections = headers.sections(data, offset).map_err(Defect::Malformed)?;
    // Unlike those of the other directories, the address of the signatures is a file offset.
    let signatures = directories.get(pe::IMAGE_DIRECTORY_ENTRY_SECURITY);
    let described = (sections.iter())
        .map(|it| (it.pointer_to_raw_data.get(LE), it.size_of_raw_data.get(LE)))
        .chain(signatures.map(|it| it.address_range()))
        .filter(|(_, size)| *size > 0)
        .map(|(start, size)| u64::from(start) + u64::from(size))
        .fold(0, u64::max);
    if described > actual {
        return Err(Defect::Truncated { actual, described });
    }
    let has_section = |name: &str| sections.iter().any(|it| it.raw_name() == name.as_bytes());
    match REQUIRED_SECTIONS.into_iter().find(|it| !has_section(it)) {
        Some(name) => Err(Defect::MissingSection(name)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::slots::boot_image::boot_image;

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
