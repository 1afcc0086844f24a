//! Files in `/run`, which only their owner can read. They last until the next boot, so they are not
//! synced to the disk.

use std::{fs, io};

use agent_drive::files::{Durability, Root, replace};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Creates the directory if it is missing.
pub(crate) fn write(root: &Root, path: &str, content: &[u8]) -> io::Result<()> {
    let file = root.path(path);
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    replace(&file, 0o600, content, Durability::ProgramEnd)
}

pub(crate) fn write_json(root: &Root, path: &str, value: &impl Serialize) -> io::Result<()> {
    write(root, path, &serde_json::to_vec(value)?)
}

/// Best effort. A file that cannot be updated is removed, because it would mislead.
pub(crate) fn write_json_or_remove(root: &Root, path: &str, value: &impl Serialize) {
    if write_json(root, path, value).is_err() {
        let _ = fs::remove_file(root.path(path));
    }
}

pub(crate) fn read_json<T: DeserializeOwned>(root: &Root, path: &str) -> io::Result<T> {
    Ok(serde_json::from_slice(&fs::read(root.path(path))?)?)
}
