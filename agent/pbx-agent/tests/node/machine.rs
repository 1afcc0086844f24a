//! Fakes for the rest of a node: a k3s shell script, an S3 bucket backed by a directory, and a boot
//! loader.

use std::fs;
use std::path::PathBuf;

use axum::Router;
use mock_portal::node_services::{Folder, K3S, etcd_snapshot, s3};
use protocol::hash::Sha256Hex;

use crate::lab::{Lab, NODE};

/// The preinstalled boot entry.
pub(crate) const FIRST_ENTRY: &str = "pbx-2026.11.1-amd64.efi";
/// The access key ID that the bucket accepts.
pub(crate) const KEY_ID: &str = "canary-key-id";

/// The directory of boot images.
pub(crate) const IMAGES: &str = "efi/EFI/Linux";
const BOOT_ID: &str = "proc/sys/kernel/random/boot_id";
/// Markers of started units, which a reboot clears.
const UNITS: &str = "run/pbx-agent/units";

/// An S3 service with one bucket, `b`, for the node at `root`.
pub(crate) fn bucket(root: PathBuf) -> Router {
    let folder = Folder {
        bucket: "b".to_owned(),
        prefix: "f".to_owned(),
        key_id: KEY_ID.to_owned(),
    };
    s3(vec![(folder, vec![root])])
}

impl Lab {
    /// Installs the k3s script.
    pub(crate) fn install_k3s(&self) {
        self.write_executable("usr/local/bin/k3s", K3S);
    }

    /// Creates a snapshot of the cluster with this k3s configuration, on the node and in the
    /// bucket.
    pub(crate) fn prepare_snapshot(&self, config: &str) {
        let token = config
            .lines()
            .find_map(|line| line.strip_prefix("token: "))
            .unwrap();
        let bootstrap = etcd_snapshot::bootstrap(token.trim_matches('"'), &serde_json::json!({}));
        let snapshot = etcd_snapshot::snapshot(&[bootstrap]);
        fs::write(self.path("snapshot"), &snapshot).unwrap();
        fs::create_dir_all(self.path("bucket/f")).unwrap();
        fs::write(self.path("bucket/f/snapshot"), snapshot).unwrap();
    }

    /// Installs k3s and the first image, and boots it.
    pub(crate) fn install_machine(&self) {
        self.install_k3s();
        self.write("proc/stat", "cpu 1 2 3\nbtime 1764547200\n");
        self.write(&format!("{IMAGES}/{FIRST_ENTRY}"), "the first image");
        self.set_variable("LoaderFeatures", &[0xff, 0, 0, 0, 0, 0, 0, 0]);
        self.boot();
    }

    /// The path of an EFI variable.
    pub(crate) fn efi_variable_path(&self, name: &str) -> PathBuf {
        let vendor = "4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";
        self.path(&format!("sys/firmware/efi/efivars/{name}-{vendor}"))
    }

    fn set_variable(&self, name: &str, value: &[u8]) {
        let path = self.efi_variable_path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, [&[7, 0, 0, 0], value].concat()).unwrap();
    }

    /// Boots the node. Like systemd-boot, it takes the one-shot entry, the default or the highest
    /// version, whichever exists.
    pub(crate) fn boot(&self) {
        let read_variable = |name: &str| {
            let value = fs::read(self.efi_variable_path(name)).ok()?;
            let units = value[4..]
                .chunks(2)
                .map(|it| u16::from_le_bytes([it[0], it[1]]));
            let text: Vec<u16> = units.take_while(|it| *it != 0).collect();
            Some(String::from_utf16(&text).unwrap())
        };
        let images = self.images();
        let existing = |name| read_variable(name).filter(|entry| images.contains(entry));
        let version = |name: &&String| -> Vec<u64> {
            let numbers = name.split(['-', '.']);
            numbers.filter_map(|it| it.parse().ok()).collect()
        };
        let entry = existing("LoaderEntryOneShot")
            .or_else(|| existing("LoaderEntryDefault"))
            .unwrap_or_else(|| images.iter().max_by_key(version).unwrap().clone());
        let _ = fs::remove_file(self.efi_variable_path("LoaderEntryOneShot"));
        let value: Vec<u8> = entry
            .encode_utf16()
            .chain([0])
            .flat_map(u16::to_le_bytes)
            .collect();
        self.set_variable("LoaderEntrySelected", &value);

        let before = fs::read_to_string(self.path(BOOT_ID)).unwrap_or_default();
        let boot = format!(
            "boot-{}",
            before
                .trim()
                .strip_prefix("boot-")
                .map_or(1, |it| it.parse::<u32>().unwrap() + 1)
        );
        self.write(BOOT_ID, &format!("{boot}\n"));
        let had_k3s = self.path("etc/rancher/k3s/config.yaml").exists();
        let _ = fs::remove_dir_all(self.path("run"));
        if had_k3s {
            self.write(&format!("{UNITS}/k3s.service"), &boot);
        }
        self.kubernetes.booted(NODE, &boot);
    }

    /// The running boot entry.
    pub(crate) fn running_entry(&self) -> String {
        let value = fs::read(self.efi_variable_path("LoaderEntrySelected")).unwrap();
        value[4..]
            .iter()
            .copied()
            .filter(|byte| *byte != 0)
            .map(char::from)
            .collect()
    }

    /// Whether a reboot has been requested.
    pub(crate) fn is_reboot_requested(&self) -> bool {
        self.path(&format!("{UNITS}/reboot.target")).exists()
    }

    /// The installed boot images.
    pub(crate) fn images(&self) -> Vec<String> {
        let files = fs::read_dir(self.path(IMAGES)).unwrap();
        let mut names: Vec<String> = files
            .map(|it| it.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }
}

/// A manifest's entry for an image.
pub(crate) fn image(release: &str, url: &str, content: &[u8], arch: &str) -> serde_json::Value {
    let hash = Sha256Hex::of(content);
    serde_json::json!({
        "arch": arch, "url": url, "sha256": hash, "size": content.len(),
        "entry": format!("pbx-{release}-{arch}.efi"), "image_sha256": hash,
    })
}
