//! What a node has booted in truth (ENR-3): the boot loader says the entry, and the image that it stands for is hashed.
//!
//! A node that no systemd-boot has started, such as a container, booted nothing that could be named: it reports the entry
//! `unknown` and the hash of no bytes, and says so among its problems.

use std::fs;

use agent_drive::files::Root;
use protocol::hash::Sha256Hex;
use protocol::id::EntryName;
use protocol::pbx::sync::BootReport;

use super::efi::{Variable, Variables};
use super::hash_of;

/// Where images lie, each an entry.
pub(super) const IMAGES: &str = "/efi/EFI/Linux";

/// What was booted, and what is not known of it.
pub(super) fn report(root: &Root) -> (BootReport, Option<String>) {
    match booted(root) {
        Ok(report) => (report, None),
        Err(why) => {
            let nothing = BootReport {
                image_sha256: Sha256Hex::of(b""),
                entry: "unknown".parse().expect("a word is a name"),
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
    let folder = root.path(IMAGES);
    let files = fs::read_dir(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let mut names = files
        .flatten()
        .filter_map(|file| file.file_name().into_string().ok());
    // FAT keeps no case, and a counter of tries goes as the boot goes well.
    let name = names
        .find(|name| without_counter(name).eq_ignore_ascii_case(&without_counter(&selected)))
        .ok_or_else(|| format!("{} has no {selected:.80}", folder.display()))?;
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
        fs::create_dir_all(root.path(IMAGES)).unwrap();
        fs::write(root.path(IMAGES).join(image), "an image").unwrap();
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
