//! The `dist` tier: builds a release with the script of the release workflow and a key of its own,
//! and uses the files as their users would.

use std::fs;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::release::{export, recreate};
use super::{MissingTool, Outcome, pytest};
use crate::binaries::Build;
use crate::project::Project;
use crate::tools;

/// The latest release, whose agent must update to the new one and come back from it.
const PREVIOUS: &str = super::release::RELEASE;
/// The version that its agent is given, which no release has. `e2e/release/test_dist.py` repeats
/// it.
const PREVIOUS_VERSION: &str = "0.0.1";

pub(super) fn check(project: &Project) -> Result<Outcome> {
    tools::containers(project).map_err(MissingTool)?;
    let project = &project.optimizing();
    let work = project.target.join("xtask/dist");
    fs::create_dir_all(&work)?;
    let key_file = work.join("release.pem");
    let key = public_key(project, &key_file)?;

    let files = work.join("files");
    // Each build ends with minutes of LTO on one core, so both run at once.
    let previous = std::thread::scope(|scope| {
        let previous = scope.spawn(|| build_previous(project, &work, &key));
        build_release(project, &files, &key)?;
        previous.join().unwrap_or_else(|panic| resume_unwind(panic))
    })?;

    let mut stand_in = Build::Plain.cargo(project, "build");
    project
        .run("build k3s example", stand_in.args(["--example", "k3s"]))?
        .ensure_success("cannot build the k3s example")?;
    let mut tests = pytest::command(project, &tools::RELEASE)?;
    tests
        .args(["--numprocesses=2", "--dist=worksteal", "--durations=0"])
        .arg("e2e/release/test_dist.py")
        .arg(format!("--binaries={}/debug", project.target.display()))
        .arg(format!("--dist-files={}", files.display()))
        .arg(format!("--previous={}", previous.display()))
        .arg(format!("--release-key={}", key_file.display()));
    pytest::run(project, "dist", &mut tests)
}

/// Runs the steps of the release workflow, which write to `files`.
fn build_release(project: &Project, files: &Path, key: &str) -> Result<()> {
    recreate(files)?;
    let tag = concat!("v", env!("CARGO_PKG_VERSION"));
    for step in ["build", "assemble"] {
        let mut release = Command::new(project.root.join(".github/release"));
        release
            .args([step, tag])
            .arg(files)
            .env("PBX_RELEASE_KEYS", key);
        project
            .run(step, &mut release)?
            .ensure_success(&format!("the release's {step} step failed"))?;
    }
    Ok(())
}

/// Creates the key unless it exists. A new one would recompile the agents.
fn public_key(project: &Project, key_file: &Path) -> Result<String> {
    let tool = Build::Plain.binary(project, "pbx-release")?;
    let script = r#"[ -f "$1" ] || "$0" keygen "$1" >/dev/null 2>&1; "$0" public-key "$1""#;
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).arg(tool).arg(key_file);
    let output = project
        .run("key", &mut shell)?
        .ensure_success("cannot create a release key")?;
    // The key's ID precedes it, on stderr.
    let key = output.text.lines().last();
    Ok(key.context("pbx-release printed no key")?.to_owned())
}

/// Returns a directory with that release's `source` and its agents' `files`, as its own xtask
/// builds them.
fn build_previous(project: &Project, work: &Path, key: &str) -> Result<PathBuf> {
    let directory = work.join(PREVIOUS);
    let stamp = directory.join("built-for-key");
    if fs::read_to_string(&stamp).is_ok_and(|built_for| built_for == key) {
        return Ok(directory);
    }
    let source = export(project, PREVIOUS, &directory)?;
    // It is outside the exported directory, so that an interrupted build continues.
    let target = work.join(format!("{PREVIOUS}-target"));
    let mut dist = Command::new("env");
    dist.arg("--chdir")
        .arg(&source)
        .args(["cargo", "xtask", "dist", "--agents-only", "--output"])
        .arg(directory.join("files"))
        .env("CARGO_TARGET_DIR", &target)
        .env("PBX_AGENT_VERSION", PREVIOUS_VERSION)
        .env("PBX_RELEASE_KEYS", key);
    project
        .run("previous release", &mut dist)?
        .ensure_success(&format!("the agents of {PREVIOUS} do not build"))?;
    fs::remove_dir_all(&target).with_context(|| format!("remove {}", target.display()))?;
    fs::write(&stamp, key).with_context(|| format!("write {}", stamp.display()))?;
    Ok(directory)
}
