//! Power loss tests. The state directory is a loop-mounted file system. A copy of its image stands
//! in for the disk after a power cut, so data that the kernel had not yet written is lost.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use crate::lab::Lab;
use crate::lifecycle::{Node, reports};

const DISK_BYTES: u64 = 32 << 20;
/// Mount options: the defaults, and a set that lets renames reach the disk long before the data.
const OPTIONS: [&str; 2] = ["loop", "loop,noauto_da_alloc,commit=1"];

/// A loop device mounted in the node's directory.
struct Disk {
    image: PathBuf,
    mount_point: PathBuf,
}

fn run_as_root(args: &[&str]) {
    let output = Command::new(args[0]).args(&args[1..]).output().unwrap();
    assert!(
        output.status.success(),
        "{args:?} needs root and a loop device: {output:?}"
    );
}

impl Disk {
    fn new(lab: &Lab, mount_point: &str) -> Self {
        let image = lab.path("disk");
        fs::File::create(&image)
            .unwrap()
            .set_len(DISK_BYTES)
            .unwrap();
        run_as_root(&["mkfs.ext4", "-q", "-F", &image.display().to_string()]);
        let mount_point = lab.path(mount_point);
        fs::create_dir_all(&mount_point).unwrap();
        let disk = Self { image, mount_point };
        disk.mount(OPTIONS[0]);
        disk
    }

    fn mount(&self, options: &str) {
        let mount_point = self.mount_point.display().to_string();
        run_as_root(&[
            "mount",
            "-o",
            options,
            &self.image.display().to_string(),
            &mount_point,
        ]);
    }

    fn unmount(&self) {
        run_as_root(&["umount", "--lazy", &self.mount_point.display().to_string()]);
    }

    /// Copies the disk image as it is now.
    fn copy(&self) -> PathBuf {
        let copy = self.image.with_extension("now");
        fs::copy(&self.image, &copy).unwrap();
        copy
    }

    /// Remounts the disk from a copy.
    fn restore(&self, copy: &Path, options: &str) {
        self.unmount();
        fs::rename(copy, &self.image).unwrap();
        self.mount(options);
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .arg("--lazy")
            .arg(&self.mount_point)
            .status();
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "`cargo xtask prove` sets the number of cuts"
)]
fn cuts() -> usize {
    let cuts = std::env::var("PBX_LAB_CUTS").ok();
    cuts.map_or(4, |cuts| cuts.parse().unwrap())
}

// rules ENR-5, FILE-12, OPS-2
// A reboot left files full of zeros: https://github.com/elastic/elastic-agent/issues/9099
#[test]
fn node_survives_power_loss() {
    let lab = Lab::new();
    let disk = Disk::new(&lab, "var/lib/pbx-agent");
    let mut node = Node::new(lab);
    // The binary was installed long before the power cut, so it is on the disk.
    run_as_root(&[
        "sync",
        "--file-system",
        &disk.mount_point.display().to_string(),
    ]);
    for cut in 0..cuts() {
        // The first cuts interrupt the enrollment.
        let before = reports(&node.lab);
        let rotation = before.map(|_| node.lab.post("agent.rotate_key", &json!({})));
        node.run_for(cut * 5 % 23);
        node.pause();
        let disk_copy = disk.copy();
        node.stop();
        disk.restore(&disk_copy, OPTIONS[cut % OPTIONS.len()]);
        node.until("the next sync", |lab| reports(lab) > before);
        if let Some(rotation) = rotation {
            let operation = node.wait_for_operation(&rotation);
            assert_eq!(
                operation["state"], "succeeded",
                "after {cut} cuts: {operation}"
            );
        }
    }
    let counts = json!({"counts": {"power cuts": cuts()}});
    writeln!(std::io::stdout().lock(), "\nproved {counts}").unwrap();
    drop(node);
    drop(disk);
}
