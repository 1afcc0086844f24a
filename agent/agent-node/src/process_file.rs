//! Files in `/run` that are current only while the process that wrote them exists. After a
//! rollback, an older agent neither updates nor removes them.

use std::path::PathBuf;
use std::process;

use agent_drive::files::Root;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::run_file;

/// Best effort. A file that cannot be updated is removed, because it would mislead.
pub(crate) fn write(root: &Root, path: &str, value: &impl Serialize) {
    run_file::write_json_or_remove(root, path, &(process::id(), value));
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
    let (id, value): (u32, T) = run_file::read_json(root, path).ok()?;
    Some((PathBuf::from(format!("/proc/{id}")), value))
}
