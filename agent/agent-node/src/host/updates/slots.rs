//! The two bootable images of a node, and the rollback from the newer one (OP-5, OP-6).
//!
//! The old entry remains the default until the new one is committed. Any reboot therefore rolls
//! back, and the timer that ends a trial only has to reboot. The current boot ID is stored before
//! the one-shot entry is set, so a different boot ID proves that the reboot happened.
//!
//! The ESP is the mount whose `EFI/Linux` has the booted image. Like systemd-boot, the agent
//! ignores a `LoaderEntryDefault` that names no existing entry. If the firmware loses its variables
//! during an upgrade, the agent restores the default.

#[cfg(test)]
#[path = "../../../../../e2e/boot_image.rs"]
mod boot_image;
pub(crate) mod esp_timer;
mod etc_backup;
mod fallback;
mod local_ca;
mod reboot;
mod uki;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use agent_core::machine::Evidence;
use agent_core::pbx::TaskOutput;
use agent_core::pbx::boot::{BootId, Booted, Image};
use agent_drive::crash_point;
use agent_drive::files::{self, Durability, Root};
use protocol::id::{EntryName, OperationId};
use protocol::pbx::sync::BootReport;
use rustix::fs::{Advice, fadvise, statvfs, syncfs};
use serde::{Deserialize, Serialize};

pub(crate) use self::etc_backup::FILES as ETC_BACKUP_FILES;
pub(in crate::host) use self::etc_backup::save_etc;
use self::fallback::Uncommitted;
pub(in crate::host) use self::fallback::remove_failed_image;
pub use self::fallback::{handle_trial_deadline, reboot_if_uncommitted};
use super::binaries::DIRECTORY as BIN_DIR;
use crate::host::boot::efi::{Variable, Variables};
use crate::host::boot::entry::{self, IMAGES, IdentifyError, is_entry, without_counter};
use crate::host::download::{DownloadError, Downloads, FileDigest};
use crate::host::support::{hash_file, if_exists};
use crate::host::systemd::{UNITS, UnitError, Units};
use crate::state::{self, StateDir, StateError};

/// The timer that rolls back an uncommitted image.
const RETURN_TIMER: &str = "pbx-upgrade-return.timer";
/// The service that the timer starts.
const RETURN_UNIT: &str = "pbx-upgrade-return.service";
const RETURN_UNITS: [&str; 2] = [RETURN_TIMER, RETURN_UNIT];

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The directory of the ESP that holds an image until it is complete. No boot loader looks there.
const STAGING: &str = "EFI/pbx-staging";
/// The download directory. It is not on the ESP, which is small and has no journal.
const FETCHED: &str = "/var/lib/pbx-agent/image";
const TRIAL: &str = "boot.json";
/// The bit in `LoaderFeatures` that indicates support for one-shot entries.
const FEATURE_ONE_SHOT: u64 = 1 << 3;

/// The boot entries of a node.
#[derive(Debug, Clone)]
pub struct Slots {
    root: Root,
    variables: Variables,
    /// The booted image, once it is identified.
    running: Arc<OnceLock<BootReport>>,
}

/// The content of `boot.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Trial {
    operation: OperationId,
    entry: EntryName,
    /// The boot during which the one-shot entry was set.
    set_in: BootId,
}

/// A failed step of an image upgrade or rollback.
#[derive(Debug, thiserror::Error)]
pub enum SlotError {
    #[error("{}: {what} failed: {error}", .path.display())]
    Io {
        path: PathBuf,
        /// The action that failed.
        what: &'static str,
        error: io::Error,
    },
    /// The default entry is a pattern or is not a valid name.
    #[error(
        "the default boot entry is {0}, which does not name one image; select the running one with `bootctl set-default @current`"
    )]
    NoDefault(String),
    /// The copy on the ESP differs from the download.
    #[error("{}: its content differs from the image that was written", .0.display())]
    BadCopy(PathBuf),
    /// The image has not been downloaded.
    #[error("the image {0} is not on this node")]
    NotFetched(EntryName),
    #[error(transparent)]
    Download(#[from] DownloadError),
    #[error(transparent)]
    Unit(#[from] UnitError),
    /// `boot.json` cannot be read or written.
    #[error(transparent)]
    Record(#[from] StateError),
}

impl Slots {
    pub(in crate::host) fn of(root: &Root) -> Self {
        let slots = Self {
            root: root.clone(),
            variables: Variables::of(root),
            running: Arc::default(),
        };
        // Observations repeat this, and report a failure.
        let _ = slots.identify();
        slots
    }

    /// Identifies the booted image unless it is known. The ESP may be mounted after the agent
    /// starts.
    pub(in crate::host) fn identify(&self) -> Result<(), IdentifyError> {
        if self.running.get().is_none() {
            let report = entry::identify(&self.root)?;
            self.running.get_or_init(|| report);
        }
        Ok(())
    }

    /// The booted image, as far as it is known.
    pub(in crate::host) fn report(&self) -> BootReport {
        self.running.get().cloned().unwrap_or_else(entry::unknown)
    }

    /// The current boot ID and entry.
    pub(in crate::host) fn booted(&self) -> Result<Booted, SlotError> {
        let path = self.root.path(BOOT_ID);
        let id = fs::read_to_string(&path).map_err(io_error(&path, "reading it"))?;
        Ok(Booted {
            boot_id: BootId(id.trim().to_owned()),
            entry: self.report().entry,
        })
    }

    /// The default entry, or the running one if the boot loader has no usable default.
    pub(super) fn default_entry(&self) -> Result<EntryName, SlotError> {
        let path = self.variables.path(Variable::Default);
        let text = self.variables.text(Variable::Default);
        let running = self.report().entry;
        match text.map_err(io_error(&path, "reading it"))? {
            Some(text) if !is_entry(&text, &running) && !self.is_stale(&text)? => {
                without_counter(&text)
                    .parse()
                    .map_err(|_| SlotError::NoDefault(text))
            }
            _ => Ok(running),
        }
    }

    /// Whether a default names an entry that does not exist. The boot loader ignores such a
    /// default.
    fn is_stale(&self, default: &str) -> Result<bool, SlotError> {
        // Patterns, profiles and `@saved` are not names.
        if default.contains(['*', '?', '[', '@']) {
            return Ok(false);
        }
        // The boot loader's list is from the time of the boot, and the image may be deleted since.
        if default.to_ascii_lowercase().ends_with(".efi") {
            return Ok(entry::find_image(&self.images(), default).is_none());
        }
        let path = self.variables.path(Variable::Entries);
        let entries = self.variables.list(Variable::Entries);
        let entries = entries.map_err(io_error(&path, "reading it"))?;
        Ok(!entries.iter().any(|it| it.eq_ignore_ascii_case(default)))
    }

    /// Whether a variable can be written and read back.
    pub(super) fn variables_persist(&self) -> bool {
        let is_stored = self.variables.set(Variable::Probe, "probe").is_ok();
        is_stored && self.variables.remove(Variable::Probe).is_ok()
    }

    pub(super) fn supports_one_shot(&self) -> bool {
        let features = self
            .variables
            .read(Variable::Features)
            .ok()
            .flatten()
            .and_then(|bytes| bytes.try_into().ok());
        features.is_some_and(|bytes| u64::from_le_bytes(bytes) & FEATURE_ONE_SHOT != 0)
    }

    /// The space for a new image, counting all images except the running one and the newest other
    /// one as free.
    pub(super) fn bytes_free(&self) -> Result<u64, SlotError> {
        let directory = self.images();
        let disk = statvfs(&directory)
            .map_err(|error| io_error(&directory, "checking free space")(error.into()))?;
        let surplus = self.inactive_images()?.into_iter().skip(1);
        let surplus: u64 = surplus.map(|other| other.bytes).sum();
        Ok(disk.f_bavail * disk.f_frsize + surplus)
    }

    /// The agent's images other than the running one, newest first.
    fn inactive_images(&self) -> Result<Vec<InactiveImage>, SlotError> {
        let directory = self.images();
        let files = fs::read_dir(&directory).map_err(io_error(&directory, "reading it"))?;
        let running = self.report().entry;
        let mut inactive_images = Vec::new();
        for file in files.flatten() {
            let name = file.file_name().to_string_lossy().to_ascii_lowercase();
            let is_image = name.starts_with("pbx-") && name.ends_with(".efi");
            if is_image && !is_named(&file.file_name(), &running) {
                let metadata = file
                    .metadata()
                    .map_err(io_error(&file.path(), "reading its metadata"))?;
                inactive_images.push(InactiveImage {
                    written_at: metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH),
                    bytes: metadata.len(),
                    path: file.path(),
                });
            }
        }
        inactive_images.sort_by(|one, other| other.cmp(one));
        Ok(inactive_images)
    }

    /// Why an image that empties `/etc` may start without a deadline. `None` also if no image can
    /// empty it.
    pub(super) async fn deadline_obstacle(&self, units: &Units) -> Option<String> {
        if !etc_backup::has_overlay(&self.root) {
            return None;
        }
        let obstacle = esp_timer::check(&self.root, units).await.err()?;
        Some(obstacle.to_string())
    }

    fn images(&self) -> PathBuf {
        entry::esp(&self.root).join(IMAGES)
    }

    fn image_path(&self, entry: &EntryName) -> PathBuf {
        self.images().join(entry.as_str())
    }

    fn download_path(&self, image: &Image) -> PathBuf {
        self.root.path(FETCHED).join(image.sha256.to_string())
    }

    /// Downloads an image, unless it is already present, and checks that it can boot.
    pub(in crate::host) async fn fetch(
        &self,
        image: &Image,
        downloads: &Downloads,
    ) -> Result<(), SlotError> {
        let file = self.download_path(image);
        let candidates = [file.clone(), self.image_path(&image.entry)];
        let is_image = |path: &&PathBuf| hash_file(path).ok() == Some(image.sha256);
        if let Some(present) = candidates.iter().find(is_image) {
            return self.check_bootable(present);
        }
        let directory = self.root.path(FETCHED);
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory).map_err(io_error(&directory, "creating it"))?;
        let url = image.url.parse().map_err(|reason| DownloadError::Failed {
            url: image.url.clone(),
            why: format!("{reason}"),
        })?;
        let actual = downloads.fetch(url, &image.url, image.size, &file).await?;
        let expected = FileDigest {
            size: image.size,
            sha256: image.sha256,
        };
        actual.verify(&expected, &image.url).inspect_err(|_| {
            let _ = fs::remove_file(&file);
        })?;
        self.check_bootable(&file)
    }

    /// Discards the download if the check fails.
    fn check_bootable(&self, file: &Path) -> Result<(), SlotError> {
        uki::check(file).map_err(|error| {
            let _ = fs::remove_dir_all(self.root.path(FETCHED));
            io_error(file, "checking the image")(error)
        })
    }

    /// Installs a downloaded image next to `keep`, which becomes the default. Removes all other
    /// images.
    pub(in crate::host) fn stage(&self, image: &Image, keep: &EntryName) -> Result<(), SlotError> {
        let path = self.image_path(&image.entry);
        let download = self.download_path(image);
        let is_staged = hash_file(&path).ok() == Some(image.sha256);
        if !is_staged && !download.exists() {
            return Err(SlotError::NotFetched(image.entry.clone()));
        }
        self.check_bootable(if is_staged { &path } else { &download })?;
        // Set the default first. Without one, the boot loader picks the newest image as soon as it
        // exists.
        set_variable(&self.variables, Variable::Default, keep)?;
        Uncommitted::new(&image.entry, Some(keep)).write(&self.root)?;
        crash_point!("upgrade.default");
        if !is_staged {
            // While the running image is unidentified, it counts as inactive.
            let mut inactive = self.inactive_images()?;
            inactive.retain(|it| !it.path.file_name().is_some_and(|name| is_named(name, keep)));
            for surplus in inactive.into_iter().skip(1) {
                fs::remove_file(&surplus.path).map_err(io_error(&surplus.path, "removing it"))?;
            }
            self.copy(image, &path)?;
        }
        for other in self.inactive_images()? {
            let is_needed = other
                .path
                .file_name()
                .is_some_and(|name| is_named(name, keep) || is_named(name, &image.entry));
            if !is_needed {
                fs::remove_file(&other.path).map_err(io_error(&other.path, "removing it"))?;
            }
        }
        let _ = fs::remove_dir_all(self.root.path(FETCHED));
        crash_point!("upgrade.staged");
        Ok(())
    }

    /// FAT has no journal, so each step is synced before the next begins, and the copy is verified
    /// by reading it from disk.
    fn copy(&self, image: &Image, path: &Path) -> Result<(), SlotError> {
        let staging = entry::esp(&self.root).join(STAGING);
        fs::create_dir_all(&staging).map_err(io_error(&staging, "creating it"))?;
        let partial = staging.join(image.entry.as_str());
        fs::copy(self.download_path(image), &partial).map_err(io_error(&partial, "writing it"))?;
        let hash_from_disk = || {
            let file = File::open(&partial)?;
            file.sync_all()?;
            syncfs(&file)?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
            hash_file(&partial)
        };
        let hash = hash_from_disk().map_err(io_error(&partial, "reading it back"))?;
        if hash != image.sha256 {
            return Err(SlotError::BadCopy(partial));
        }
        crash_point!("upgrade.copied");
        // Do not rename over an existing file. Any file there is left over from an earlier attempt.
        remove(path)?;
        files::rename(&partial, path, Durability::PowerLoss)
            .map_err(io_error(path, "renaming it"))?;
        sync_file_system(&staging)
    }

    /// Reboots into an entry once. The node goes down, so this returns only on failure.
    pub(super) async fn boot_once(
        &self,
        operation: &OperationId,
        entry: &EntryName,
        return_after_ms: u64,
        state: &StateDir,
        units: &Units,
    ) -> Result<std::convert::Infallible, SlotError> {
        self.arm(entry, return_after_ms.div_ceil(1_000), units)
            .await?;
        save_etc(&self.root)?;
        crash_point!("upgrade.armed");
        let trial = Trial {
            operation: operation.clone(),
            entry: entry.clone(),
            set_in: self.booted()?.boot_id,
        };
        write_trial(state, &trial)?;
        crash_point!("upgrade.noted");
        set_variable(&self.variables, Variable::OneShot, entry)?;
        crash_point!("upgrade.set");
        reboot::reboot(&self.root).await?;
        std::future::pending().await
    }

    /// Checks whether the reboot for an operation has happened.
    pub(in crate::host) fn evidence(
        &self,
        operation: &OperationId,
        entry: &EntryName,
    ) -> Evidence<TaskOutput> {
        let trial = read_trial(&self.root).filter(|trial| trial.operation == *operation);
        let Some(trial) = trial else {
            return Evidence::NotStarted;
        };
        let booted = match self.booted() {
            Ok(booted) => booted,
            Err(reason) => return Evidence::Unclear(reason.to_string()),
        };
        if trial.set_in != booted.boot_id {
            return Evidence::Completed(TaskOutput::Booted(booted));
        }
        match self.variables.text(Variable::OneShot) {
            Ok(Some(set)) if set == entry.as_str() => Evidence::NotStarted,
            _ => Evidence::Unclear(
                "the node has not rebooted, \
                 and the one-shot boot entry is not set to the new image"
                    .to_owned(),
            ),
        }
    }

    /// Commits `entry` by making it the default, if it is the running one. Returns the actual boot
    /// either way. A leftover timer detects the commit and removes itself.
    pub(in crate::host) async fn commit(
        &self,
        entry: &EntryName,
        units: &Units,
    ) -> Result<Booted, SlotError> {
        let booted = self.booted()?;
        if booted.entry != *entry {
            return Ok(booted);
        }
        set_variable(&self.variables, Variable::Default, entry)?;
        crash_point!("upgrade.kept");
        // A record that is left is cleared after the operation.
        let _ = Uncommitted::clear(&self.root);
        let _ = esp_timer::stop(units).await;
        let _ = units.uninstall(&self.root.path(UNITS), RETURN_UNITS).await;
        crash_point!("upgrade.disarmed");
        Ok(booted)
    }

    /// Enables the timer without starting it. It counts from boot, so it could fire immediately in
    /// the current boot. A second one goes on the ESP, for an image that does not see this `/etc`.
    async fn arm(&self, entry: &EntryName, seconds: u64, units: &Units) -> Result<(), SlotError> {
        let agent = self.root.path(BIN_DIR).join("pbx-agent");
        let service = fallback::return_service(&agent, &self.variables, entry);
        let timer = fallback::return_timer(seconds);
        let files = [(RETURN_UNIT, service.as_str()), (RETURN_TIMER, &timer)];
        units.install_all(&self.root.path(UNITS), &files).await?;
        units.enable(RETURN_TIMER).await?;
        esp_timer::install(&self.root, units, entry, &timer, &service).await
    }
}

/// An image other than the running one, ordered by modification time.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct InactiveImage {
    written_at: SystemTime,
    bytes: u64,
    path: PathBuf,
}

/// Whether a file is an entry's image, ignoring case (as FAT does) and boot counters.
fn is_named(file: &OsStr, entry: &EntryName) -> bool {
    is_entry(&file.to_string_lossy(), entry)
}

/// Reads without locking the state directory, because the timer's process does not hold the lock.
fn read_trial(root: &Root) -> Option<Trial> {
    serde_json::from_str(state::peek(root, TRIAL)?.get()).ok()
}

fn write_trial(state: &StateDir, trial: &Trial) -> Result<(), StateError> {
    let (mut file, _) = state.record(TRIAL)?;
    let record = serde_json::value::to_raw_value(trial).expect("a trial serializes to JSON");
    file.write(&record)
}

fn set_variable(variables: &Variables, name: Variable, entry: &EntryName) -> Result<(), SlotError> {
    let result = variables.set(name, entry.as_str());
    result.map_err(io_error(&variables.path(name), "setting it"))
}

fn sync_file_system(directory: &Path) -> Result<(), SlotError> {
    let synced = File::open(directory).and_then(|it| Ok(syncfs(it)?));
    synced.map_err(io_error(directory, "syncing it"))
}

/// Removes a file if it exists.
fn remove(path: &Path) -> Result<(), SlotError> {
    if_exists(fs::remove_file(path)).map_err(io_error(path, "removing it"))?;
    Ok(())
}

fn io_error(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> SlotError + use<> {
    let path = path.to_owned();
    move |error| SlotError::Io {
        path,
        what: action,
        error,
    }
}

#[cfg(test)]
mod tests {
    use protocol::hash::Sha256Hex;

    use super::boot_image::boot_image;
    use super::*;

    const RUNNING: &str = "pbx-2-amd64.efi";
    const PREVIOUS: &str = "pbx-1-amd64.efi";

    /// A booted node whose ESP is not mounted yet.
    fn node() -> (tempfile::TempDir, Slots) {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        let variables = Variables::of(&root);
        fs::create_dir_all(variables.path(Variable::Selected).parent().unwrap()).unwrap();
        variables.set(Variable::Selected, RUNNING).unwrap();
        (directory, Slots::of(&root))
    }

    fn mount_esp(slots: &Slots) {
        fs::create_dir_all(slots.images()).unwrap();
        for entry in [RUNNING, PREVIOUS] {
            fs::write(slots.images().join(entry), entry).unwrap();
        }
        slots.identify().unwrap();
    }

    fn download(slots: &Slots, content: &[u8]) -> Image {
        let image = Image {
            entry: "pbx-3-amd64.efi".parse().unwrap(),
            url: String::new(),
            sha256: Sha256Hex::of(content),
            size: content.len() as u64,
            image_sha256: Sha256Hex::of(content),
            k3s_version: String::new(),
        };
        fs::create_dir_all(slots.root.path(FETCHED)).unwrap();
        fs::write(slots.download_path(&image), content).unwrap();
        image
    }

    // rule ENR-3
    #[test]
    fn identifies_image_once_the_esp_is_mounted() {
        let (_directory, slots) = node();
        slots.identify().unwrap_err();
        assert_eq!(slots.report(), entry::unknown());
        mount_esp(&slots);
        assert_eq!(
            slots.report().image_sha256,
            Sha256Hex::of(RUNNING.as_bytes())
        );
    }

    // rule OP-5
    #[test]
    fn ignores_default_that_names_no_entry() {
        let (_directory, slots) = node();
        mount_esp(&slots);
        // The list is stored, although `set` reads back only its first item.
        let _ = slots
            .variables
            .set(Variable::Entries, "deleted.efi\0debian.conf");
        for (default, expected) in [
            ("deleted.efi", Some(RUNNING)),
            ("deleted~1.conf", Some(RUNNING)),
            (PREVIOUS, Some(PREVIOUS)),
            ("debian.conf", Some("debian.conf")),
            ("pbx-*", None),
        ] {
            slots.variables.set(Variable::Default, default).unwrap();
            let entry = slots.default_entry().ok();
            assert_eq!(entry.as_ref().map(EntryName::as_str), expected, "{default}");
        }
    }

    // rule OP-5
    #[test]
    fn truncated_image_changes_nothing() {
        let (_directory, slots) = node();
        mount_esp(&slots);
        let mut content = boot_image("a kernel");
        content.pop();
        let image = download(&slots, &content);
        let error = slots.stage(&image, &RUNNING.parse().unwrap()).unwrap_err();
        assert!(error.to_string().contains("truncated"), "{error}");
        assert!(slots.images().join(PREVIOUS).exists() && !slots.image_path(&image.entry).exists());
        assert_eq!(slots.variables.text(Variable::Default).unwrap(), None);
        assert!(!slots.download_path(&image).exists());
    }

    // rule OP-5
    #[test]
    fn staging_keeps_a_running_image_that_is_unidentified() {
        let (_directory, slots) = node();
        fs::create_dir_all(slots.images()).unwrap();
        fs::write(slots.images().join(PREVIOUS), PREVIOUS).unwrap();
        // After a rollback, the running image is the older one, which is the first to be deleted.
        let running = File::create(slots.images().join(RUNNING)).unwrap();
        running.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(slots.report(), entry::unknown());

        let image = download(&slots, &boot_image("a kernel"));
        slots.stage(&image, &RUNNING.parse().unwrap()).unwrap();

        assert!(slots.images().join(RUNNING).exists());
        assert!(slots.image_path(&image.entry).exists());
        assert!(!slots.images().join(PREVIOUS).exists());
    }
}
