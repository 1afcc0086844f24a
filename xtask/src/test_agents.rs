//! `cargo xtask test-agents`: builds pbx-agent in several versions with a test key, for `loadgen run --builds`.
//!
//! Unlike the published agent, these are linked dynamically, so that libfaketime can move their clocks. They have no `lab` feature.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::binaries::{Build, executable_path};
use crate::project::Project;

/// The version with which the shipped scenarios start.
const FIRST: &str = "1.4.0";
/// The versions to which they update.
pub(crate) const UPDATES: [&str; 3] = ["1.5.0", "1.5.1", "1.5.9"];

/// Options of `cargo xtask test-agents`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The versions that 1.4.0 can update to. The default serves all shipped scenarios.
    #[arg(value_name = "VERSION", default_values = UPDATES)]
    updates: Vec<String>,
}

pub(crate) fn run(project: &Project, options: &Options, out: &mut impl Write) -> Result<()> {
    let directory = build(
        project,
        &Vec::from_iter(options.updates.iter().map(String::as_str)),
    )?;
    Ok(writeln!(
        out,
        "try: loadgen run storm-426 --agents 6 --builds {}",
        directory.display()
    )?)
}

/// Replaces the directory of the builds, and returns its path.
pub(crate) fn build(project: &Project, updates: &[&str]) -> Result<PathBuf> {
    let directory = project.target.join("test-agents");
    let mut keys = Command::new(Build::Plain.binary(project, "mock-portal")?);
    if directory.exists() {
        fs::remove_dir_all(&directory)
            .with_context(|| format!("remove {}", directory.display()))?;
    }
    project
        .run("test key", keys.args(["keys", "make"]).arg(&directory))?
        .ensure_success("cannot create the test key")?;
    let keys: Value = serde_json::from_slice(&fs::read(directory.join("release.json"))?)?;
    let key = keys["release_keys"][0]["public"]
        .as_str()
        .context("release.json has no key")?;
    let files = updates.iter().map(|it| (*it, format!("pbx-agent-{it}")));
    // The first version comes last, so that loadgen rejects the directory of an interrupted build.
    for (version, file) in files.chain([(FIRST, "pbx-agent".to_owned())]) {
        eprintln!("xtask: building pbx-agent {version} …");
        let mut cargo = Build::Plain.cargo(project, "build");
        // The settings and the directory keep these binaries apart from the plain and the static one.
        cargo
            .args(["--quiet", "--message-format=json", "--bin=pbx-agent"])
            .arg("--config=profile.dev.package.pbx-agent.strip=true")
            .arg("--config=profile.dev.package.pbx-agent.debug-assertions=false")
            .arg("--target-dir")
            .arg(project.target.join("versioned"))
            .env("CARGO_BUILD_BUILD_DIR", &project.target)
            .env("PBX_AGENT_VERSION", version)
            .env("PBX_RELEASE_KEYS", key);
        let binary = executable_path(project.run("build test agent", &mut cargo)?, "pbx-agent")?;
        project
            .run("test agent version", Command::new(&binary).arg("version"))?
            .ensure_success(&format!("{version} is not a valid version"))?;
        let copy = std::path::absolute(directory.join(format!("{version}.bin")))?;
        fs::copy(binary, &copy).with_context(|| format!("write {}", copy.display()))?;
        fs::write(directory.join(&file), launcher(&copy))
            .with_context(|| format!("write {file}"))?;
    }
    Ok(directory)
}

/// The file that agents install and download. A development build itself can exceed the size limit of an update.
fn launcher(binary: &Path) -> String {
    let path = binary.to_string_lossy().replace('\'', r"'\''");
    format!("#!/bin/sh\nexec '{path}' \"$@\"\n")
}
