//! Saves the content of a managed file that the agent did not write, before it is replaced (SVC-6).

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use agent_core::checkin::MANAGED_HEADER;
use agent_core::checkin::task::{FileReplacement, backup_path, staged};
use agent_drive::files::{Durability, link, replace};
use protocol::hash::Sha256Hex;

use super::{Host, entry_exists, read_regular_file};

/// The number of copies of each kind that one file can have.
const COPIES_MAX: usize = 10;

impl Host<'_> {
    /// Reads the file again, because an edit may have come while the staged file was tested.
    pub(super) fn copy_before_replacing(&self, target: &FileReplacement) -> io::Result<()> {
        let path = &target.path;
        let Some(content) = self.installed_content(path)? else {
            return Ok(());
        };
        let has_header = |content: &[u8]| content.starts_with(MANAGED_HEADER.as_bytes());
        if !has_header(&content)
            && has_header(&fs::read(self.path(&staged(path)))?)
            && let Some(copy) = self.save_original(path, &content)?
        {
            tracing::info!("{path} was not written by the agent; saved it as {copy}");
            return Ok(());
        }

        let hash = Some(Sha256Hex::of(&content));
        if hash == target.old_hash || hash == target.new_hash {
            return Ok(());
        }
        self.save_edit(path, &content)
    }

    /// The operator may have edited a new file since an interrupted run installed it.
    pub(super) fn copy_before_rollback(&self, target: &FileReplacement) -> io::Result<()> {
        let path = &target.path;
        let (Some(new_hash), Some(content)) = (target.new_hash, self.installed_content(path)?)
        else {
            return Ok(());
        };
        let backup = read_regular_file(&self.path(&backup_path(path)));
        if Sha256Hex::of(&content) == new_hash || backup.is_ok_and(|it| it == content) {
            return Ok(());
        }
        self.save_edit(path, &content)
    }

    /// `None` unless the path leads to a regular file.
    fn installed_content(&self, path: &str) -> io::Result<Option<Vec<u8>>> {
        let path = self.path(path);
        path.is_file().then(|| fs::read(path)).transpose()
    }

    /// Returns the copy's path; `None` if all names are taken. An original is never removed.
    fn save_original(&self, path: &str, content: &[u8]) -> io::Result<Option<String>> {
        let names = (1..=COPIES_MAX).map(|number| match number {
            1 => format!("{path}.original"),
            _ => format!("{path}.original-{number}"),
        });
        for name in names {
            let copy = self.path(&name);
            if !entry_exists(&copy) {
                link(&self.path(path), &copy, Durability::PowerLoss)?;
                return Ok(Some(name));
            }
            // An earlier run saved this content and then rolled back.
            if read_regular_file(&copy).is_ok_and(|it| it == content) {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Saves a numbered copy, unless the latest has this content, and removes the oldest ones. Only
    /// root can read it, because an edit may add a secret to any file.
    fn save_edit(&self, path: &str, content: &[u8]) -> io::Result<()> {
        let name = |number: u64| format!("{path}.edited-{number}");
        let mut numbers = edit_numbers(&self.path(path))?;
        let mut latest = numbers.last().copied().unwrap_or(0);
        if !read_regular_file(&self.path(&name(latest))).is_ok_and(|it| it == content) {
            latest = latest.saturating_add(1);
            let copy = self.path(&name(latest));
            replace(&copy, 0o600, content, Durability::PowerLoss)?;
            numbers.insert(latest);
        }
        tracing::warn!(
            "{path} was edited outside the agent; replacing it, and saved the edit as {}",
            name(latest)
        );

        for number in numbers.into_iter().rev().skip(COPIES_MAX) {
            fs::remove_file(self.path(&name(number)))?;
        }
        Ok(())
    }
}

/// The numbers of the existing copies of edits to `file`.
fn edit_numbers(file: &Path) -> io::Result<BTreeSet<u64>> {
    let prefix = format!("{}.edited-", file.file_name().unwrap_or_default().display());
    let mut numbers = BTreeSet::new();
    for entry in fs::read_dir(file.parent().unwrap_or(file))? {
        let name = entry?.file_name();
        let suffix = name.to_str().and_then(|it| it.strip_prefix(&prefix));
        // `edited-01` is not one of the agent's names.
        let suffix = suffix.filter(|it| !it.starts_with(['0', '+']));
        numbers.extend(suffix.and_then(|it| it.parse::<u64>().ok()));
    }
    Ok(numbers)
}
