//! Lists and removes a host's mailboxes. Each is a directory named after its account's ID (MAIL-4).

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;

use agent_core::checkin::mail::MailSettings;
use agent_core::checkin::mailboxes::{CollectionPlan, MailboxScan, Uptime};
use agent_drive::files::{Durability, Root, replace};
use rustix::time::{ClockId, clock_gettime};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const LISTED_NAMES_MAX: usize = 100;

pub(super) fn read(root: &Root, settings: &MailSettings) -> io::Result<MailboxScan> {
    let mut names = Vec::new();
    for entry in fs::read_dir(root.path(&settings.mailboxes))? {
        let entry = entry?;
        // Directories without a `Maildir` are not mailboxes and must never be removed.
        if entry.path().join("Maildir").is_dir() {
            names.extend(entry.file_name().into_string().ok());
        }
    }
    // A missing or unrecognized record is treated as empty, so its mailboxes stay.
    let record = fs::read(root.path(&settings.unclaimed)).unwrap_or_default();
    let boot = fs::read_to_string(root.path(BOOT_ID)).unwrap_or_default();
    let uptime = clock_gettime(ClockId::Boottime).tv_sec;
    Ok(MailboxScan {
        names,
        unclaimed: serde_json::from_slice(&record).unwrap_or_default(),
        now: Uptime {
            boot: boot.trim().to_owned(),
            seconds: u64::try_from(uptime).unwrap_or_default(),
        },
    })
}

pub(super) fn collect(
    root: &Root,
    settings: &MailSettings,
    collect: &CollectionPlan,
) -> io::Result<()> {
    let directory: PathBuf = root.path(&settings.mailboxes);
    for name in &collect.remove {
        match fs::remove_dir_all(directory.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    let record = serde_json::to_vec(&collect.unclaimed)?;
    replace(
        &root.path(&settings.unclaimed),
        0o600,
        &record,
        Durability::PowerLoss,
    )
}

/// The warning of `status` about mailboxes for which this host has seen no account.
pub(super) fn unknown_warning(settings: &MailSettings, names: &BTreeSet<String>) -> Option<String> {
    if names.is_empty() {
        return None;
    }
    let mut listed: Vec<String> = names.iter().take(LISTED_NAMES_MAX).cloned().collect();
    if names.len() > LISTED_NAMES_MAX {
        listed.push(format!("and {} more", names.len() - LISTED_NAMES_MAX));
    }
    Some(format!(
        "these mailboxes in {} belong to no known account, so the agent never removes them: {}",
        settings.mailboxes,
        listed.join(", ")
    ))
}
