//! Files in `/run` that are current only while the process that wrote them exists. After a rollback, an older agent neither updates
//! nor removes them.

use std::path::PathBuf;
use std::{fs, process};

use agent_drive::files::{Durability, Root, replace};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

/// Best effort. A file that cannot be updated is removed, because it would mislead.
pub(crate) fn write(root: &Root, path: &str, value: &impl Serialize) {
    let file = root.path(path);
    let written = file
        .parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| {
            let text = serde_json::to_vec(&(process::id(), value))?;
            replace(&file, 0o600, &text, Durability::ProgramEnd)
        });
    if written.is_err() {
        let _ = fs::remove_file(file);
    }
}

pub(crate) fn read<T: DeserializeOwned>(root: &Root, path: &str) -> Option<T> {
    let (writer, value) = read_with_writer(root, path)?;
    writer.exists().then_some(value)
}

/// Also reads the file of a process that has ended.
pub(crate) fn read_last<T: DeserializeOwned>(root: &Root, path: &str) -> Option<T> {
    read_with_writer(root, path).map(|(_, value)| value)
}

/// The directory in `/proc` of the process that wrote the file, if it still runs.
pub(crate) fn writer(root: &Root, path: &str) -> Option<PathBuf> {
    let (writer, _) = read_with_writer::<IgnoredAny>(root, path)?;
    writer.exists().then_some(writer)
}

fn read_with_writer<T: DeserializeOwned>(root: &Root, path: &str) -> Option<(PathBuf, T)> {
    let (id, value): (u32, T) = serde_json::from_slice(&fs::read(root.path(path)).ok()?).ok()?;
    Some((PathBuf::from(format!("/proc/{id}")), value))
}
