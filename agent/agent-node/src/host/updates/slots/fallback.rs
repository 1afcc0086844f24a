//! Rolls back an image that was never committed: a timer reboots the node, and the image is then
//! removed (OP-6).
//!
//! Without `LoaderEntryDefault`, systemd-boot starts the highest version. So an uncommitted image
//! is recorded before it reaches the ESP, the default is restored if the firmware loses it, and the
//! image is removed once its upgrade has failed.

use std::fs;
use std::path::Path;

use agent_core::pbx::durable::StepData;
use agent_drive::files::{Durability, Root, replace};
use protocol::id::EntryName;
use serde::{Deserialize, Serialize};

use super::{
    FETCHED, RETURN_UNITS, STAGING, SlotError, esp_timer, io_error, read_trial, reboot, remove,
    set_variable, sync_file_system,
};
use crate::host::boot::efi::{Variable, Variables};
use crate::host::boot::entry::{self, IMAGES, is_entry};
use crate::host::systemd::{self, UNITS, Units};
use crate::records;

const UNCOMMITTED: &str = "/var/lib/pbx-agent/uncommitted.json";

/// An image that may be on the ESP and was not committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Uncommitted {
    entry: EntryName,
    /// The entry to return to. Older agents did not record it.
    previous: Option<EntryName>,
    /// The timer has already rebooted once without knowing which entry was running.
    rebooted_blindly: bool,
}

/// The state of an image according to the boot loader's variables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ImageState {
    Committed,
    OnTrial,
    NotRunning,
    /// The running entry is unknown, so it may be this one.
    Unknown,
}

fn image_state(entry: &EntryName, selected: Option<&str>, default: Option<&str>) -> ImageState {
    match selected {
        None => ImageState::Unknown,
        // Without a default, a reboot would start the same entry again.
        Some(selected) if is_entry(default.unwrap_or(selected), entry) => ImageState::Committed,
        Some(selected) if is_entry(selected, entry) => ImageState::OnTrial,
        Some(_) => ImageState::NotRunning,
    }
}

impl Uncommitted {
    pub(super) fn new(entry: &EntryName, previous: Option<&EntryName>) -> Self {
        Self {
            entry: entry.clone(),
            previous: previous.cloned(),
            rebooted_blindly: false,
        }
    }

    fn read(root: &Root) -> Option<Self> {
        serde_json::from_slice(&fs::read(root.path(UNCOMMITTED)).ok()?).ok()
    }

    pub(super) fn write(&self, root: &Root) -> Result<(), SlotError> {
        let path = root.path(UNCOMMITTED);
        let json = serde_json::to_vec(self).expect("entry names serialize to JSON");
        replace(&path, 0o600, &json, Durability::PowerLoss).map_err(io_error(&path, "writing it"))
    }

    /// Removes the timer from the ESP first, so that a failure is retried.
    pub(super) fn clear(root: &Root) -> Result<(), SlotError> {
        esp_timer::remove(root)?;
        remove(&root.path(UNCOMMITTED))
    }

    /// Reads the image's state, after restoring a lost default entry.
    fn state(&self, root: &Root) -> Result<ImageState, SlotError> {
        let variables = Variables::of(root);
        let path = variables.path(Variable::Default);
        let selected = variables.text(Variable::Selected).ok().flatten();
        let mut default = variables
            .text(Variable::Default)
            .map_err(io_error(&path, "reading it"))?;
        if let (Some(_), None, Some(previous)) = (&selected, &default, &self.previous) {
            set_variable(&variables, Variable::Default, previous)?;
            default = Some(previous.to_string());
        }
        Ok(image_state(
            &self.entry,
            selected.as_deref(),
            default.as_deref(),
        ))
    }

    fn remove_image(&self, root: &Root) -> Result<(), SlotError> {
        let variables = Variables::of(root);
        let one_shot = variables.text(Variable::OneShot).ok().flatten();
        if one_shot.is_some_and(|it| is_entry(&it, &self.entry)) {
            let path = variables.path(Variable::OneShot);
            variables
                .remove(Variable::OneShot)
                .map_err(io_error(&path, "removing it"))?;
        }
        let esp = entry::esp(root);
        remove(&esp.join(STAGING).join(self.entry.as_str()))?;
        let _ = fs::remove_dir_all(root.path(FETCHED));
        let images = esp.join(IMAGES);
        if let Some(name) = entry::find_image(&images, self.entry.as_str()) {
            remove(&images.join(name))?;
        }
        // The record must outlive the image. This also fails if the ESP is not mounted.
        sync_file_system(&images)
    }
}

/// Whether an upgrade is running, or the state cannot be read.
fn may_be_upgrading(root: &Root) -> bool {
    records::peek(root).map_or(true, |state| {
        let running = state.durable.operation;
        running.is_some_and(|it| matches!(it.data, StepData::ClusterUpgrade(_)))
    })
}

/// Removes the image of a failed upgrade, unless it is running.
pub(in crate::host) fn remove_failed_image(root: &Root) -> Result<(), SlotError> {
    let Some(image) = Uncommitted::read(root) else {
        return Ok(());
    };
    match image.state(root)? {
        ImageState::OnTrial | ImageState::Unknown => return Ok(()),
        _ if may_be_upgrading(root) => return Ok(()),
        ImageState::Committed => {}
        ImageState::NotRunning => {
            image.remove_image(root)?;
            tracing::info!("removed the uncommitted image {}", image.entry);
        }
    }
    Uncommitted::clear(root)
}

/// Reboots if the running image is on trial, and returns whether it did. This needs neither D-Bus
/// nor the ESP.
///
/// # Errors
/// When the default entry cannot be read or restored, or systemd rejects the reboot.
pub async fn reboot_if_uncommitted(root: &Root) -> Result<bool, SlotError> {
    let mut image = match (read_trial(root), Uncommitted::read(root)) {
        // An older agent began this trial.
        (Some(trial), image) if image.as_ref().is_none_or(|it| it.entry != trial.entry) => {
            Uncommitted::new(&trial.entry, None)
        }
        (_, Some(image)) => image,
        (_, None) => return Ok(false),
    };
    match image.state(root)? {
        ImageState::OnTrial => {}
        // The previous image could identify its entry. If the entry is still unknown after one
        // reboot, more reboots would not help.
        ImageState::Unknown if !image.rebooted_blindly => {
            image.rebooted_blindly = true;
            image.write(root)?;
        }
        ImageState::Unknown | ImageState::Committed | ImageState::NotRunning => return Ok(false),
    }
    tracing::warn!("new image was not committed in time; rebooting into the previous image");
    reboot::reboot(root).await?;
    Ok(true)
}

/// Handles the deadline of a trial: reboots if the running image is uncommitted, and otherwise
/// removes the timer. Returns whether it rebooted.
///
/// # Errors
/// When the default entry cannot be read or restored, or systemd rejects a request.
pub async fn handle_trial_deadline(root: &Root, units: &Units) -> Result<bool, SlotError> {
    if reboot_if_uncommitted(root).await? {
        return Ok(true);
    }
    // The timer of an earlier attempt may fire just after the next attempt has enabled it.
    if !may_be_upgrading(root) {
        units.uninstall(&root.path(UNITS), RETURN_UNITS).await?;
    }
    Ok(false)
}

/// If the agent fails, for example because the image did not mount `/var`, the shell compares the
/// variables instead. Without a default entry, a reboot would not help. An initrd may lack the
/// tools to compare, and is never worth keeping.
pub(super) fn return_service(agent: &Path, variables: &Variables, entry: &EntryName) -> String {
    // A boot counter may follow the stem.
    let stem = entry.as_str().trim_end_matches(".efi");
    let names_entry = |variable| {
        let path = variables.path(variable);
        format!(
            "tr -cd \"[:graph:]\" < {} | grep -qiF {stem}",
            path.display()
        )
    };
    format!(
        "\
[Unit]
Description=Reboot into the previous image after an uncommitted upgrade
DefaultDependencies=no
IgnoreOnIsolate=yes

[Service]
Type=oneshot
ExecStart=/bin/sh -c '{} return || if test -e /etc/initrd-release || {{ {} && test -e {} && ! {}; }}; then systemctl {}; fi'
",
        agent.display(),
        names_entry(Variable::Selected),
        variables.path(Variable::Default).display(),
        names_entry(Variable::Default),
        systemd::REBOOT_ARGUMENTS.join(" "),
    )
}

/// One of these is part of every boot.
pub(super) const TIMER_TARGETS: [&str; 3] = ["timers.target", "emergency.target", "rescue.target"];

/// Without default dependencies the timer also starts when `sysinit.target` is never reached.
pub(super) fn return_timer(seconds: u64) -> String {
    format!(
        "\
[Unit]
Description=Deadline for committing an image upgrade
DefaultDependencies=no
IgnoreOnIsolate=yes

[Timer]
OnBootSec={seconds}s
AccuracySec=1s

[Install]
WantedBy={}
",
        TIMER_TARGETS.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::StateDir;

    const OLD: &str = "pbx-1-amd64.efi";
    const NEW: &str = "pbx-2-amd64.efi";

    // rule OP-6
    #[test]
    fn derives_image_state_from_variables() {
        for (selected, default, expected) in [
            (Some(NEW), Some(OLD), ImageState::OnTrial),
            (Some("PBX-2-amd64+1-2.efi"), Some(OLD), ImageState::OnTrial),
            (Some(NEW), Some("@saved"), ImageState::OnTrial),
            (Some(NEW), Some("PBX-2-AMD64.EFI"), ImageState::Committed),
            (Some(OLD), Some(NEW), ImageState::Committed),
            (Some(NEW), None, ImageState::Committed),
            (Some(OLD), Some(OLD), ImageState::NotRunning),
            (Some(OLD), None, ImageState::NotRunning),
            (None, Some(OLD), ImageState::Unknown),
            (None, None, ImageState::Unknown),
        ] {
            let state = image_state(&NEW.parse().unwrap(), selected, default);
            assert_eq!(state, expected, "{selected:?} {default:?}");
        }
    }

    /// A node with an uncommitted image on an ESP at `/boot`, and without a default entry.
    fn staged(selected: Option<&str>) -> (tempfile::TempDir, Root, Variables) {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        StateDir::open(&root).unwrap();
        let variables = Variables::of(&root);
        fs::create_dir_all(variables.path(Variable::Selected).parent().unwrap()).unwrap();
        if let Some(selected) = selected {
            variables.set(Variable::Selected, selected).unwrap();
        }
        fs::create_dir_all(root.path("/boot/EFI/Linux")).unwrap();
        for entry in [OLD, NEW] {
            fs::write(root.path("/boot/EFI/Linux").join(entry), entry).unwrap();
        }
        let image = Uncommitted::new(&NEW.parse().unwrap(), Some(&OLD.parse().unwrap()));
        image.write(&root).unwrap();
        (directory, root, variables)
    }

    #[tokio::test]
    async fn removes_failed_image_once_it_is_not_running() {
        let (_directory, root, variables) = staged(Some(NEW));
        let exists = |entry| root.path("/boot/EFI/Linux").join(entry).exists();
        remove_failed_image(&root).unwrap();
        assert!(exists(NEW));
        assert_eq!(variables.text(Variable::Default).unwrap().unwrap(), OLD);
        assert!(reboot_if_uncommitted(&root).await.unwrap());

        variables.set(Variable::Selected, OLD).unwrap();
        variables.set(Variable::OneShot, NEW).unwrap();
        assert!(!reboot_if_uncommitted(&root).await.unwrap());
        remove_failed_image(&root).unwrap();
        assert!(exists(OLD) && !exists(NEW));
        assert_eq!(variables.text(Variable::OneShot).unwrap(), None);
        assert_eq!(Uncommitted::read(&root), None);
    }

    #[test]
    fn keeps_image_committed_by_older_agent_and_removes_its_timer() {
        let (_directory, root, variables) = staged(Some(OLD));
        let extra = root.path("/boot/EFI/Linux").join(format!("{NEW}.extra.d"));
        fs::create_dir(&extra).unwrap();
        fs::write(
            extra.join("systemd.extra-unit.pbx-upgrade-deadline.timer.cred"),
            "",
        )
        .unwrap();
        variables.set(Variable::Default, NEW).unwrap();
        remove_failed_image(&root).unwrap();
        assert!(root.path("/boot/EFI/Linux").join(NEW).exists() && !extra.exists());
        assert_eq!(Uncommitted::read(&root), None);
    }

    #[tokio::test]
    async fn unknown_entry_causes_one_reboot() {
        let (_directory, root, _) = staged(None);
        assert!(reboot_if_uncommitted(&root).await.unwrap());
        assert!(!reboot_if_uncommitted(&root).await.unwrap());
    }
}
