//! What a node has booted in truth (ENR-3): the boot loader says the entry, and the image that it stands for is hashed.
//!
//! A node that no systemd-boot has started, such as a container, booted nothing that could be named: it reports the entry
//! `unknown` and the hash of no bytes, and says so among its problems.

use std::fs;
use std::path::{Path, PathBuf};

use agent_core::pbx::boot::UNKNOWN_ENTRY;
use agent_drive::files::Root;
use protocol::hash::Sha256Hex;
use protocol::id::EntryName;
use protocol::pbx::sync::BootReport;

use super::efi::{Variable, Variables};
use super::hash_of;

/// The directory of the ESP that holds the images.
pub(super) const IMAGES: &str = "EFI/Linux";
/// The mount points that `bootctl` searches, in its order.
const ESP_MOUNT_POINTS: [&str; 3] = ["/efi", "/boot", "/boot/efi"];

/// The partition with the booted image, or else the first with a directory of images. Looking triggers an automount.
pub(super) fn esp(root: &Root) -> PathBuf {
    let selected = Variables::of(root).text(Variable::Selected).ok().flatten();
    let candidates = ESP_MOUNT_POINTS.map(|path| root.path(path));
    let has_booted_image = |esp: &&PathBuf| {
        (selected.as_deref()).is_some_and(|entry| find_image(&esp.join(IMAGES), entry).is_some())
    };
    let found = (candidates.iter().find(has_booted_image))
        .or_else(|| candidates.iter().find(|esp| esp.join(IMAGES).is_dir()));
    found.unwrap_or(&candidates[0]).clone()
}

/// The file name of an entry's image.
pub(super) fn find_image(directory: &Path, entry: &str) -> Option<String> {
    let files = fs::read_dir(directory).ok()?.flatten();
    let mut names = files.filter_map(|file| file.file_name().into_string().ok());
    names.find(|name| without_counter(name).eq_ignore_ascii_case(&without_counter(entry)))
}

/// Whether a file name or a variable names this entry. Case and boot counters do not matter.
pub(super) fn is_entry(name: &str, entry: &EntryName) -> bool {
    without_counter(name).eq_ignore_ascii_case(entry.as_str())
}

/// What was booted, and what is not known of it.
pub(super) fn report(root: &Root) -> (BootReport, Option<String>) {
    match booted(root) {
        Ok(report) => (report, None),
        Err(why) => {
            let nothing = BootReport {
                image_sha256: Sha256Hex::of(b""),
                entry: UNKNOWN_ENTRY.parse().expect("a word is a name"),
            };
            let problem = format!("cannot identify the booted image: {why}");
            (nothing, Some(problem))
        }
    }
}

fn booted(root: &Root) -> Result<BootReport, String> {
    let selected = Variables::of(root).text(Variable::Selected);
    let selected =
        selected.map_err(|error| format!("cannot read LoaderEntrySelected ({error})"))?;
    let selected = selected.ok_or("the boot loader did not set LoaderEntrySelected")?;
    let folder = esp(root).join(IMAGES);
    let name = find_image(&folder, &selected).ok_or_else(|| {
        let searched = ESP_MOUNT_POINTS.join(", ");
        format!("{IMAGES} has no {selected:.80} under any of {searched}; mount the ESP there")
    })?;
    let entry: EntryName = without_counter(&name)
        .parse()
        .map_err(|refused| format!("{refused}"))?;
    let image = folder.join(&name);
    let image_sha256 = hash_of(&image).map_err(|error| format!("{}: {error}", image.display()))?;
    Ok(BootReport {
        image_sha256,
        entry,
    })
}

/// `pbx-1-amd64+2-1.efi` is `pbx-1-amd64.efi` with tries left and done.
pub(super) fn without_counter(entry: &str) -> String {
    let (stem, end) = entry.rsplit_once('.').unwrap_or((entry, ""));
    let is_counter = |text: &str| {
        !text.is_empty()
            && text
                .chars()
                .all(|char| char.is_ascii_digit() || char == '-')
    };
    match stem.rsplit_once('+') {
        Some((name, counter)) if is_counter(counter) => format!("{name}.{end}"),
        _ => entry.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node on which systemd-boot says what it has started.
    fn node(selected: &str, image: &str) -> (tempfile::TempDir, Root) {
        let folder = tempfile::tempdir().unwrap();
        let root = Root::new(folder.path());
        let variables = Variables::of(&root);
        fs::create_dir_all(variables.path(Variable::Selected).parent().unwrap()).unwrap();
        variables.set(Variable::Selected, selected).unwrap();
        fs::create_dir_all(root.path("/efi").join(IMAGES)).unwrap();
        fs::write(root.path("/efi").join(IMAGES).join(image), "an image").unwrap();
        (folder, root)
    }

    // rule ENR-3
    #[test]
    fn enr_3_the_image_that_was_booted_is_hashed_whatever_its_counter_says() {
        for (selected, image) in [
            ("pbx-1-amd64.efi", "pbx-1-amd64.efi"),
            ("PBX-1-amd64+2-1.efi", "pbx-1-amd64.efi"),
            ("pbx-1-amd64.efi", "pbx-1-amd64+3.efi"),
        ] {
            let (_folder, root) = node(selected, image);
            let (report, problem) = report(&root);
            assert_eq!(problem, None);
            assert_eq!(report.entry.as_str(), "pbx-1-amd64.efi");
            assert_eq!(report.image_sha256, Sha256Hex::of(b"an image"));
        }
    }

    #[test]
    fn the_esp_is_the_partition_with_the_booted_image() {
        for mount_point in ["/boot", "/boot/efi"] {
            let (_folder, root) = node("pbx-2-amd64.efi", "pbx-1-amd64.efi");
            assert_eq!(esp(&root), root.path("/efi"));
            let images = root.path(mount_point).join(IMAGES);
            fs::create_dir_all(&images).unwrap();
            fs::write(images.join("pbx-2-amd64.efi"), "an image").unwrap();
            assert_eq!(esp(&root), root.path(mount_point));
            assert_eq!(report(&root).0.entry.as_str(), "pbx-2-amd64.efi");
        }
    }

    #[test]
    fn a_node_that_cannot_say_what_it_booted_says_that() {
        let (_folder, gone) = node("pbx-2-amd64.efi", "pbx-1-amd64.efi");
        let nothing = tempfile::tempdir().unwrap();
        for (root, told) in [
            (gone, "has no pbx-2-amd64.efi"),
            (
                Root::new(nothing.path()),
                "the boot loader did not set LoaderEntrySelected",
            ),
        ] {
            let (report, problem) = report(&root);
            assert_eq!(report.image_sha256, Sha256Hex::of(b""));
            let problem = problem.unwrap();
            assert!(problem.contains(told), "{problem}");
        }
    }
}
