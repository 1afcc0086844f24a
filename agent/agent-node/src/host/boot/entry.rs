//! Identifies the booted image (ENR-3): reads the entry from the boot loader and hashes the entry's
//! image.
//!
//! A node that was not started by systemd-boot, such as a container, reports the entry `unknown`,
//! the hash of empty input and a problem.

use std::io;
use std::path::{Path, PathBuf};

use agent_core::pbx::boot::UNKNOWN_ENTRY;
use agent_drive::files::Root;
use protocol::hash::Sha256Hex;
use protocol::id::{EntryName, InvalidId};
use protocol::pbx::sync::BootReport;

use super::efi::{Variable, Variables};
use crate::host::support::{hash_file, readable_entries};

/// The directory of the ESP that holds the images.
pub(in crate::host) const IMAGES: &str = "EFI/Linux";
/// The mount points that `bootctl` searches, in its order.
const ESP_MOUNT_POINTS: [&str; 3] = ["/efi", "/boot", "/boot/efi"];

/// The partition with the booted image, or else the first with a directory of images. Accessing it
/// triggers an automount.
pub(in crate::host) fn esp(root: &Root) -> PathBuf {
    let selected = Variables::of(root).text(Variable::Selected).ok().flatten();
    let candidates = ESP_MOUNT_POINTS.map(|path| root.path(path));
    let has_booted_image = |esp: &&PathBuf| {
        selected
            .as_deref()
            .is_some_and(|entry| find_image(&esp.join(IMAGES), entry).is_some())
    };
    let mount_point = candidates
        .iter()
        .find(has_booted_image)
        .or_else(|| candidates.iter().find(|esp| esp.join(IMAGES).is_dir()));
    mount_point.unwrap_or(&candidates[0]).clone()
}

/// The file name of an entry's image.
pub(in crate::host) fn find_image(directory: &Path, entry: &str) -> Option<String> {
    let mut names =
        readable_entries(directory).filter_map(|file| file.file_name().into_string().ok());
    names.find(|name| without_counter(name).eq_ignore_ascii_case(&without_counter(entry)))
}

/// Whether a file name or a variable names this entry. Case and boot counters do not matter.
pub(in crate::host) fn is_entry(name: &str, entry: &EntryName) -> bool {
    without_counter(name).eq_ignore_ascii_case(entry.as_str())
}

/// The report for an image that is not identified.
pub(in crate::host) fn unknown() -> BootReport {
    BootReport {
        image_sha256: Sha256Hex::of(b""),
        entry: UNKNOWN_ENTRY
            .parse()
            .expect("`unknown` is a valid entry name"),
    }
}

/// Why the booted image is unknown.
#[derive(Debug, thiserror::Error)]
pub(in crate::host) enum IdentifyError {
    #[error("cannot read LoaderEntrySelected ({error})")]
    VariableUnreadable { error: io::Error },
    #[error("the boot loader did not set LoaderEntrySelected")]
    VariableUnset,
    #[error("{IMAGES} has no {selected:.80} under any of {}; mount the ESP there", ESP_MOUNT_POINTS.join(", "))]
    ImageMissing { selected: String },
    #[error(transparent)]
    InvalidName(#[from] InvalidId),
    #[error("{}: {error}", .image.display())]
    ImageUnreadable { image: PathBuf, error: io::Error },
}

pub(in crate::host) fn identify(root: &Root) -> Result<BootReport, IdentifyError> {
    let selected = Variables::of(root)
        .text(Variable::Selected)
        .map_err(|error| IdentifyError::VariableUnreadable { error })?
        .ok_or(IdentifyError::VariableUnset)?;
    let directory = esp(root).join(IMAGES);
    let name = find_image(&directory, &selected).ok_or(IdentifyError::ImageMissing { selected })?;
    let entry: EntryName = without_counter(&name).parse()?;
    let image = directory.join(&name);
    let image_sha256 =
        hash_file(&image).map_err(|error| IdentifyError::ImageUnreadable { image, error })?;
    Ok(BootReport {
        image_sha256,
        entry,
    })
}

/// Strips the boot counter (tries left and tries done): `pbx-1-amd64+2-1.efi` becomes
/// `pbx-1-amd64.efi`.
pub(in crate::host) fn without_counter(entry: &str) -> String {
    let (stem, extension) = entry.rsplit_once('.').unwrap_or((entry, ""));
    let is_counter = |text: &str| {
        !text.is_empty()
            && text
                .chars()
                .all(|char| char.is_ascii_digit() || char == '-')
    };
    match stem.rsplit_once('+') {
        Some((name, counter)) if is_counter(counter) => format!("{name}.{extension}"),
        _ => entry.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A node with one image, on which systemd-boot has set the selected entry.
    fn node(selected: &str, image: &str) -> (tempfile::TempDir, Root) {
        let temp_dir = tempfile::tempdir().unwrap();
        let root = Root::new(temp_dir.path());
        let variables = Variables::of(&root);
        fs::create_dir_all(variables.path(Variable::Selected).parent().unwrap()).unwrap();
        variables.set(Variable::Selected, selected).unwrap();
        fs::create_dir_all(root.path("/efi").join(IMAGES)).unwrap();
        fs::write(root.path("/efi").join(IMAGES).join(image), "an image").unwrap();
        (temp_dir, root)
    }

    // rule ENR-3
    #[test]
    fn enr_3_hashes_booted_image_ignoring_boot_counter() {
        for (selected, image) in [
            ("pbx-1-amd64.efi", "pbx-1-amd64.efi"),
            ("PBX-1-amd64+2-1.efi", "pbx-1-amd64.efi"),
            ("pbx-1-amd64.efi", "pbx-1-amd64+3.efi"),
        ] {
            let (_temp_dir, root) = node(selected, image);
            let report = identify(&root).unwrap();
            assert_eq!(report.entry.as_str(), "pbx-1-amd64.efi");
            assert_eq!(report.image_sha256, Sha256Hex::of(b"an image"));
        }
    }

    #[test]
    fn finds_esp_with_booted_image() {
        for mount_point in ["/boot", "/boot/efi"] {
            let (_temp_dir, root) = node("pbx-2-amd64.efi", "pbx-1-amd64.efi");
            assert_eq!(esp(&root), root.path("/efi"));
            let images = root.path(mount_point).join(IMAGES);
            fs::create_dir_all(&images).unwrap();
            fs::write(images.join("pbx-2-amd64.efi"), "an image").unwrap();
            assert_eq!(esp(&root), root.path(mount_point));
            assert_eq!(identify(&root).unwrap().entry.as_str(), "pbx-2-amd64.efi");
        }
    }

    #[test]
    fn reports_problem_for_unidentified_image() {
        let (_temp_dir, missing_image) = node("pbx-2-amd64.efi", "pbx-1-amd64.efi");
        let empty_dir = tempfile::tempdir().unwrap();
        for (root, expected) in [
            (missing_image, "has no pbx-2-amd64.efi"),
            (
                Root::new(empty_dir.path()),
                "the boot loader did not set LoaderEntrySelected",
            ),
        ] {
            let problem = identify(&root).unwrap_err().to_string();
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
