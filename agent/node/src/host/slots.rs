//! The two images that a node can boot, and the way back from the newer one (OP-5, OP-6).
//!
//! The default entry stays the old one until the new one is kept: so each start of the node by itself goes back, and the timer that
//! ends a trial has only to start it. What is noted on disk before the new entry is set for one boot is the boot in which that was
//! done; the next boot is another one, and that is the evidence.

mod fallback;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use agent_core::machine::Evidence;
use agent_core::pbx::boot::{BootId, Booted, Image};
use agent_core::pbx::task::TaskOutput;
use agent_drive::crash_point;
use agent_drive::files::{self, Durability, Root};
use protocol::id::{EntryName, OperationId};
use rustix::fs::{Advice, fadvise, statvfs, syncfs};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use self::fallback::Uncommitted;
pub(super) use self::fallback::remove_failed_image;
pub use self::fallback::{go_back, reboot_if_uncommitted};
use super::boot::{self, IMAGES, is_entry, without_counter};
use super::download::{DownloadRefused, Downloads, Fetched};
use super::efi::{Variable, Variables};
use super::hash_of;
use super::programs::FOLDER as PROGRAMS;
use super::systemd::{self, UNITS, UnitRefused, Units};
use crate::state::{self, StateFolder, Unusable};

/// The timer of the way back.
const RETURN_TIMER: &str = "pbx-upgrade-return.timer";
/// What it starts.
const RETURN_UNIT: &str = "pbx-upgrade-return.service";
const RETURN_UNITS: [&str; 2] = [RETURN_TIMER, RETURN_UNIT];

/// Where the kernel names this boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The directory of the ESP that holds an image until it is complete. No boot loader looks there.
const STAGING: &str = "EFI/pbx-staging";
/// Where it is fetched to: not onto the boot partition, which is small and knows no journal.
const FETCHED: &str = "/var/lib/pbx-agent/image";
const TRIAL: &str = "boot.json";
/// The bit of the boot loader's features that says it knows an entry for one boot.
const KNOWS_ONE_SHOT: u64 = 1 << 3;

/// The entries of a node.
#[derive(Debug, Clone)]
pub struct Slots {
    root: Root,
    variables: Variables,
    /// The one that runs.
    runs: EntryName,
}

/// What is noted of an entry on trial.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Trial {
    operation: OperationId,
    entry: EntryName,
    /// The boot in which it was set for the next one.
    set_in: BootId,
}

/// Why a node does not boot as it was to.
#[derive(Debug, thiserror::Error)]
pub enum SlotRefused {
    /// The file system, or the firmware.
    #[error("{}: {what} failed: {error}", .path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// What was tried.
        what: &'static str,
        /// What the system says.
        error: io::Error,
    },
    /// The default entry is a pattern, or no name at all.
    #[error("the default entry is {0}, which names no image")]
    NoDefault(String),
    /// What was copied is not what was fetched.
    #[error("{}: its content differs from the image that was written", .0.display())]
    BadCopy(PathBuf),
    /// Nothing was fetched.
    #[error("the image {0} is not on this node")]
    NotFetched(EntryName),
    /// It cannot be had.
    #[error(transparent)]
    Download(#[from] DownloadRefused),
    /// systemd.
    #[error(transparent)]
    Unit(#[from] UnitRefused),
    /// The note of the trial.
    #[error(transparent)]
    Record(#[from] Unusable),
}

impl Slots {
    /// Those of a node, which runs this entry.
    pub(super) fn of(root: &Root, runs: EntryName) -> Self {
        Self {
            root: root.clone(),
            variables: Variables::of(root),
            runs,
        }
    }

    /// Which boot this is, and of what.
    pub(super) fn booted(&self) -> Result<Booted, SlotRefused> {
        let path = self.root.path(BOOT_ID);
        let id = fs::read_to_string(&path).map_err(failed(&path, "reading it"))?;
        Ok(Booted {
            boot_id: BootId(id.trim().to_owned()),
            entry: self.runs.clone(),
        })
    }

    /// What boots next; the one that runs, where the boot loader was told nothing.
    pub(super) fn default_entry(&self) -> Result<EntryName, SlotRefused> {
        let path = self.variables.path(Variable::Default);
        let text = self.variables.text(Variable::Default);
        match text.map_err(failed(&path, "reading it"))? {
            None => Ok(self.runs.clone()),
            Some(text) if is_entry(&text, &self.runs) => Ok(self.runs.clone()),
            Some(text) => {
                (without_counter(&text).parse()).map_err(|_| SlotRefused::NoDefault(text))
            }
        }
    }

    /// Whether a variable that is written is read back.
    pub(super) fn variables_persist(&self) -> bool {
        let is_kept = self.variables.set(Variable::Probe, "probe").is_ok();
        is_kept && self.variables.remove(Variable::Probe).is_ok()
    }

    pub(super) fn knows_one_shot(&self) -> bool {
        let features = self.variables.read(Variable::Features).ok().flatten();
        let features = features.and_then(|bytes| bytes.try_into().ok());
        features.is_some_and(|bytes| u64::from_le_bytes(bytes) & KNOWS_ONE_SHOT != 0)
    }

    /// What is free for another image, in bytes, once all are gone but the one that runs and the one before.
    pub(super) fn bytes_free(&self) -> Result<u64, SlotRefused> {
        let folder = self.images();
        let room = statvfs(&folder)
            .map_err(|error| failed(&folder, "checking free space")(error.into()))?;
        let surplus = self.others()?.into_iter().skip(1);
        let surplus: u64 = surplus.map(|other| other.bytes).sum();
        Ok(room.f_bavail * room.f_frsize + surplus)
    }

    /// The agents' images beside the one that runs, the newest first.
    fn others(&self) -> Result<Vec<Other>, SlotRefused> {
        let folder = self.images();
        let files = fs::read_dir(&folder).map_err(failed(&folder, "reading it"))?;
        let mut others = Vec::new();
        for file in files.flatten() {
            let name = file.file_name().to_string_lossy().to_ascii_lowercase();
            let is_image = name.starts_with("pbx-") && name.ends_with(".efi");
            if is_image && !is_named(&file.file_name(), &self.runs) {
                let about = file
                    .metadata()
                    .map_err(failed(&file.path(), "reading its metadata"))?;
                others.push(Other {
                    written_at: about.modified().unwrap_or(SystemTime::UNIX_EPOCH),
                    bytes: about.len(),
                    path: file.path(),
                });
            }
        }
        others.sort_by(|one, other| other.cmp(one));
        Ok(others)
    }

    fn images(&self) -> PathBuf {
        boot::esp(&self.root).join(IMAGES)
    }

    fn place_of(&self, entry: &EntryName) -> PathBuf {
        self.images().join(entry.as_str())
    }

    fn fetched(&self, image: &Image) -> PathBuf {
        self.root.path(FETCHED).join(image.sha256.to_string())
    }

    /// Fetches an image, if it is not there yet.
    pub(super) async fn fetch(
        &self,
        image: &Image,
        downloads: &Downloads,
    ) -> Result<(), SlotRefused> {
        let file = self.fetched(image);
        let places = [file.clone(), self.place_of(&image.entry)];
        if places
            .iter()
            .any(|place| hash_of(place).ok() == Some(image.sha256))
        {
            return Ok(());
        }
        let folder = self.root.path(FETCHED);
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder).map_err(failed(&folder, "creating it"))?;
        let url = image.url.parse().map_err(|why| DownloadRefused::Failed {
            url: image.url.clone(),
            why: format!("{why}"),
        })?;
        let came = downloads.fetch(url, &image.url, image.size, &file).await?;
        let wanted = Fetched {
            size: image.size,
            sha256: image.sha256,
        };
        came.is(&wanted, &image.url).inspect_err(|_| {
            let _ = fs::remove_file(&file);
        })?;
        Ok(())
    }

    /// Makes a fetched image an entry beside the one to keep, which is the default from then on. The others go.
    pub(super) fn stage(&self, image: &Image, keep: &EntryName) -> Result<(), SlotRefused> {
        let variable = self.variables.path(Variable::Default);
        // First: a loader that was told nothing takes the newest, as soon as it lies there.
        (self.variables.set(Variable::Default, keep.as_str()))
            .map_err(failed(&variable, "setting it"))?;
        Uncommitted::new(&image.entry, Some(keep)).write(&self.root)?;
        crash_point!("upgrade.default");
        let place = self.place_of(&image.entry);
        if hash_of(&place).ok() != Some(image.sha256) {
            for surplus in self.others()?.into_iter().skip(1) {
                fs::remove_file(&surplus.path).map_err(failed(&surplus.path, "removing it"))?;
            }
            self.copy(image, &place)?;
        }
        for other in self.others()? {
            let is_kept = [keep, &image.entry].iter().any(|it| {
                other
                    .path
                    .file_name()
                    .is_some_and(|name| is_named(name, it))
            });
            if !is_kept {
                fs::remove_file(&other.path).map_err(failed(&other.path, "removing it"))?;
            }
        }
        let _ = fs::remove_dir_all(self.root.path(FETCHED));
        crash_point!("upgrade.staged");
        Ok(())
    }

    /// FAT has no journal: each step is on the disk before the next begins, and what the disk has is read back.
    fn copy(&self, image: &Image, place: &Path) -> Result<(), SlotRefused> {
        let staging = boot::esp(&self.root).join(STAGING);
        fs::create_dir_all(&staging).map_err(failed(&staging, "creating it"))?;
        let part = staging.join(image.entry.as_str());
        let fetched = self.fetched(image);
        if !fetched.exists() {
            return Err(SlotRefused::NotFetched(image.entry.clone()));
        }
        fs::copy(&fetched, &part).map_err(failed(&part, "writing it"))?;
        let on_disk = || {
            let file = File::open(&part)?;
            file.sync_all()?;
            syncfs(&file)?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
            hash_of(&part)
        };
        let hash = on_disk().map_err(failed(&part, "reading it back"))?;
        if hash != image.sha256 {
            return Err(SlotRefused::BadCopy(part));
        }
        crash_point!("upgrade.copied");
        // Nothing is replaced: what lies there is a part of another try.
        remove(place)?;
        files::rename(&part, place, Durability::PowerLoss).map_err(failed(place, "renaming it"))?;
        let folder = File::open(&staging).and_then(|folder| Ok(syncfs(&folder)?));
        folder.map_err(failed(&staging, "syncing it"))?;
        Ok(())
    }

    /// Boots an entry for once. The node goes down with it, so that this has no end but a bad one.
    pub(super) async fn try_once(
        &self,
        operation: &OperationId,
        entry: &EntryName,
        return_after_ms: u64,
        state: &StateFolder,
        units: &Units,
    ) -> Result<std::convert::Infallible, SlotRefused> {
        self.arm(entry, return_after_ms.div_ceil(1_000), units)
            .await?;
        crash_point!("upgrade.armed");
        let trial = Trial {
            operation: operation.clone(),
            entry: entry.clone(),
            set_in: self.booted()?.boot_id,
        };
        note(state, &trial)?;
        crash_point!("upgrade.noted");
        let variable = self.variables.path(Variable::OneShot);
        (self.variables.set(Variable::OneShot, entry.as_str()))
            .map_err(failed(&variable, "setting it"))?;
        crash_point!("upgrade.set");
        systemd::reboot(&self.root).await?;
        std::future::pending().await
    }

    /// What the node shows of a boot that an operation was to bring about.
    pub(super) fn evidence(
        &self,
        operation: &OperationId,
        entry: &EntryName,
    ) -> Evidence<TaskOutput> {
        let trial = noted(&self.root).filter(|trial| trial.operation == *operation);
        let Some(trial) = trial else {
            return Evidence::NotStarted;
        };
        let booted = match self.booted() {
            Ok(booted) => booted,
            Err(why) => return Evidence::Unclear(why.to_string()),
        };
        if trial.set_in != booted.boot_id {
            return Evidence::Completed(TaskOutput::Booted(booted));
        }
        match self.variables.text(Variable::OneShot) {
            Ok(Some(set)) if set == entry.as_str() => Evidence::NotStarted,
            _ => Evidence::Unclear(
                "the node has not rebooted, and the one-shot boot entry is not set to the new image"
                    .to_owned(),
            ),
        }
    }

    /// Makes the entry that runs the default, if it is this one; what runs in truth. With that it is kept: a timer that is left
    /// sees it, and takes itself away.
    pub(super) async fn keep(
        &self,
        entry: &EntryName,
        units: &Units,
    ) -> Result<Booted, SlotRefused> {
        let booted = self.booted()?;
        if booted.entry != *entry {
            return Ok(booted);
        }
        let variable = self.variables.path(Variable::Default);
        (self.variables.set(Variable::Default, entry.as_str()))
            .map_err(failed(&variable, "setting it"))?;
        crash_point!("upgrade.kept");
        // A record that is left is cleared after the operation.
        let _ = Uncommitted::clear(&self.root);
        let _ = units.take_away(&self.root.path(UNITS), RETURN_UNITS).await;
        crash_point!("upgrade.disarmed");
        Ok(booted)
    }

    /// The timer counts from each boot, so it is enabled and not started: this boot may be an old one.
    async fn arm(&self, entry: &EntryName, seconds: u64, units: &Units) -> Result<(), SlotRefused> {
        let agent = self.root.path(PROGRAMS).join("pbx-agent");
        let service = fallback::return_service(&agent, &self.variables, entry);
        let timer = fallback::return_timer(seconds);
        for (unit, text) in [(RETURN_UNIT, service), (RETURN_TIMER, timer)] {
            units.put(&self.root.path(UNITS), unit, &text).await?;
        }
        Ok(units.enable(RETURN_TIMER).await?)
    }
}

/// An image beside the one that runs; ordered by age.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Other {
    written_at: SystemTime,
    bytes: u64,
    path: PathBuf,
}

/// Whether a file is an entry's image: FAT keeps no case, and a counter of tries comes and goes.
fn is_named(file: &OsStr, entry: &EntryName) -> bool {
    is_entry(&file.to_string_lossy(), entry)
}

/// It is read without the state directory's lock: the timer's program has it not.
fn noted(root: &Root) -> Option<Trial> {
    serde_json::from_str(state::peek(root, TRIAL)?.get()).ok()
}

fn note(state: &StateFolder, trial: &Trial) -> Result<(), Unusable> {
    let (mut file, _) = state.record(TRIAL)?;
    let text = serde_json::to_string(trial).expect("names and a word are JSON");
    let record = RawValue::from_string(text).expect("it was written as JSON");
    file.write(&record)
}

/// Removes a file if it exists.
fn remove(path: &Path) -> Result<(), SlotRefused> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(failed(path, "removing it")(error))
        }
        _ => Ok(()),
    }
}

fn failed(path: &Path, what: &'static str) -> impl FnOnce(io::Error) -> SlotRefused + use<> {
    let path = path.to_owned();
    move |error| SlotRefused::Io { path, what, error }
}
