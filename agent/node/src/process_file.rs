//! Files in `/run` that are current only while the process that wrote them exists. After a rollback, an older agent neither updates
//! nor removes them.

use std::path::Path;
use std::{fs, process};

use agent_drive::files::{Durability, Root, replace};
use serde::Serialize;
use serde::de::DeserializeOwned;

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
    Path::new(&format!("/proc/{writer}"))
        .exists()
        .then_some(value)
}

/// Also reads the file of a process that has ended.
pub(crate) fn read_last<T: DeserializeOwned>(root: &Root, path: &str) -> Option<T> {
    read_with_writer(root, path).map(|(_, value)| value)
}

fn read_with_writer<T: DeserializeOwned>(root: &Root, path: &str) -> Option<(u32, T)> {
    serde_json::from_slice(&fs::read(root.path(path)).ok()?).ok()
}
