//! The `git-dependency` tier: a package outside the workspace depends on `load-test` through git,
//! and runs a load test.
//!
//! It has neither our profiles nor `.cargo/config.toml`, and only the features that the crates
//! themselves ask for. Its dependencies and one of its tests are those that the manual prints, with
//! the addresses of this run's repository and mock portal.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::release::recreate;
use super::{Outcome, count};
use crate::binaries::Build;
use crate::project::Project;

/// Commits the working tree to the repository in `$0`. With fixed dates, the same files give the
/// same commit, which cargo has built.
const COMMIT: &str = r#"set -e
git ls-files -z --cached --others --exclude-standard | xargs -0 cp --archive --parents -t "$0"
cd "$0"
export GIT_AUTHOR_DATE=2000-01-01T00:00:00Z GIT_COMMITTER_DATE=2000-01-01T00:00:00Z GIT_CONFIG_GLOBAL=/dev/null
git init --quiet
git add --all
git -c user.name=xtask -c user.email=xtask@invalid commit --quiet --message=snapshot"#;

pub(super) fn check(project: &Project) -> Result<Outcome> {
    let repository = project.target.join("xtask/git-dependency");
    recreate(&repository)?;
    let mut commit = Command::new("sh");
    project
        .run(
            "git-dependency commit",
            commit.args(["-c", COMMIT]).arg(&repository),
        )?
        .ensure_success("cannot commit the working tree")?;

    let source = project.root.join("e2e/git-dependency");
    let package = tempfile::tempdir()?;
    let manifest = fs::read_to_string(source.join("Cargo.toml.in"))?;
    let manual = fs::read_to_string(project.root.join("docs/own-portal.md"))?;
    let url = format!("\"file://{}\"", repository.display());
    fs::write(
        package.path().join("Cargo.toml"),
        manifest + &code_block(&manual, "toml", &[("\"URL\"", &url)])?,
    )?;
    let (_portal, ready) = MockPortal::start(project)?;
    let address = |field: &str| {
        ready[field]
            .as_str()
            .with_context(|| format!("the mock portal printed no {field}"))
    };
    let addresses = [
        ("http://127.0.0.1:8470", address("manager_url")?),
        ("http://127.0.0.1:8471/_lab/v1", address("lab_url")?),
    ];
    fs::write(
        package.path().join("manual.rs"),
        code_block(&manual, "rust", &addresses)?,
    )?;
    fs::copy(source.join("load.rs"), package.path().join("load.rs"))?;
    // The result must not depend on what the registry has published since.
    fs::copy(
        project.root.join("Cargo.lock"),
        package.path().join("Cargo.lock"),
    )?;

    let mut test = Command::new("sh");
    test.args(["-c", r#"cd "$0" && exec cargo test"#])
        .arg(package.path())
        .env("CARGO_TARGET_DIR", project.target.join("git-dependency"));
    let output = project
        .run("git-dependency", &mut test)?
        .ensure_success("the package's tests failed")?;
    let count = count::cargo_test(&output.text)?;
    Ok(Outcome::Ran(count))
}

/// The manual's example in `language`, with each placeholder replaced.
fn code_block(manual: &str, language: &str, replacements: &[(&str, &str)]) -> Result<String> {
    let (code, _) = manual
        .split_once("## From cargo test")
        .and_then(|(_, section)| section.split_once(&format!("```{language}\n")))
        .and_then(|(_, block)| block.split_once("```"))
        .with_context(|| format!("the manual has no {language} example for `cargo test`"))?;
    let mut code = code.to_owned();
    for (placeholder, value) in replacements {
        ensure!(
            code.contains(placeholder),
            "the manual's example lacks {placeholder}"
        );
        code = code.replace(placeholder, value);
    }
    Ok(code)
}

/// Runs on free ports until it is dropped.
struct MockPortal(Child);

impl MockPortal {
    /// Also returns the line that has its addresses.
    fn start(project: &Project) -> Result<(Self, Value)> {
        let mut serve = Command::new(Build::Plain.binary(project, "mock-portal")?);
        serve.args([
            "serve",
            "--listen=127.0.0.1:0",
            "--lab=127.0.0.1:0",
            "--log=error",
        ]);
        let mut portal = Self(serve.stdout(Stdio::piped()).spawn()?);
        let mut line = String::new();
        let stdout = portal
            .0
            .stdout
            .as_mut()
            .context("no pipe from the mock portal")?;
        BufReader::new(stdout).read_line(&mut line)?;
        let ready = serde_json::from_str(&line).context("the mock portal did not start")?;
        Ok((portal, ready))
    }
}

impl Drop for MockPortal {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
