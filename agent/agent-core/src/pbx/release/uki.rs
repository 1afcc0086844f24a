//! Checks that a file is a complete unified kernel image for an architecture.
//!
//! A matching hash only proves that the file is the published one. If the firmware cannot load it,
//! the node stays in the firmware's shell, where no timer can reboot it.

use object::LittleEndian as LE;
use object::pe::{self, ImageDosHeader, ImageNtHeaders64};
use object::read::pe::{ImageNtHeaders as _, ImageOptionalHeader as _};
use protocol::id::Arch;

/// Real headers have a few KiB.
pub const UKI_HEADER_BYTES_MAX: u64 = 64 * 1024;
/// systemd-boot ignores an image that lacks one of these.
const REQUIRED_SECTIONS: [&str; 2] = [".osrel", ".linux"];

/// The reason that an image cannot boot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UkiDefect {
    #[error("it is not a 64-bit PE file ({0})")]
    Malformed(object::Error),
    #[error("it is built for {}, and this node is {}", machine_name(*.0), .1)]
    Architecture(u16, Arch),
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

/// Checks the first bytes of an image whose file has `actual` bytes.
pub fn check_uki(data: &[u8], actual: u64, arch: Arch) -> Result<(), UkiDefect> {
    let dos = ImageDosHeader::parse(data).map_err(UkiDefect::Malformed)?;
    let mut offset = dos.nt_headers_offset().into();
    let (headers, directories) =
        ImageNtHeaders64::parse(data, &mut offset).map_err(UkiDefect::Malformed)?;
    let machine = headers.file_header().machine.get(LE);
    let expected = match arch {
        Arch::Amd64 => pe::IMAGE_FILE_MACHINE_AMD64,
        Arch::Arm64 => pe::IMAGE_FILE_MACHINE_ARM64,
    };
    if machine != expected {
        return Err(UkiDefect::Architecture(machine, arch));
    }
    if headers.optional_header().subsystem() != pe::IMAGE_SUBSYSTEM_EFI_APPLICATION {
        return Err(UkiDefect::Subsystem);
    }
    let sections = headers
        .sections(data, offset)
        .map_err(UkiDefect::Malformed)?;
    // Unlike those of the other directories, the address of the signatures is a file offset.
    let signatures = directories.get(pe::IMAGE_DIRECTORY_ENTRY_SECURITY);
    let described = sections
        .iter()
        .map(|it| (it.pointer_to_raw_data.get(LE), it.size_of_raw_data.get(LE)))
        .chain(signatures.map(|it| it.address_range()))
        .filter(|(_, size)| *size > 0)
        .map(|(start, size)| u64::from(start) + u64::from(size))
        .fold(0, u64::max);
    if described > actual {
        return Err(UkiDefect::Truncated { actual, described });
    }
    let has_section = |name: &str| sections.iter().any(|it| it.raw_name() == name.as_bytes());
    match REQUIRED_SECTIONS.into_iter().find(|it| !has_section(it)) {
        Some(name) => Err(UkiDefect::MissingSection(name)),
        None => Ok(()),
    }
}
