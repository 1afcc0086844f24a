//! The latest release: `--changed` compares with it, and the `dist` tier updates its agents.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::project::Project;

/// The commit of the latest release.
pub(super) const RELEASE: &str = "5da68d88";

/// Unpacks a commit below `work`, and returns the root of its workspace.
pub(super) fn export(project: &Project, commit: &str, work: &Path) -> Result<PathBuf> {
    recreate(work)?;
    let archive = work.join("source.tar");
    let mut export = Command::new("git");
    export
        .args(["archive", "--prefix=source/", commit, "--output"])
        .arg(&archive);
    project
        .run("release export", &mut export)?
        .ensure_success("cannot export the release")?;
    // New modification times keep cargo from reusing the build of an earlier release.
    let mut unpack = Command::new("tar");
    unpack.arg("-xmf").arg(&archive).arg("-C").arg(work);
    project
        .run("release unpack", &mut unpack)?
        .ensure_success("cannot unpack the release")?;
    Ok(work.join("source"))
}

pub(super) fn recreate(directory: &Path) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))
}
