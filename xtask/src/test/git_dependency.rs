//! The `git-dependency` tier: a package outside the workspace depends on `load-test` through git, and runs a load test.
//!
//! It has neither our profiles nor `.cargo/config.toml`, and only the features that the crates themselves ask for.

use std::fs;
use std::process::Command;

use anyhow::Result;

use super::api::recreate;
use super::{Outcome, count};
use crate::project::Project;

/// Commits the working tree to the repository in `$0`. With fixed dates, the same files give the same commit, which cargo has built.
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
    let url = format!("file://{}", repository.display());
    fs::write(
        package.path().join("Cargo.toml"),
        manifest.replace("@REPOSITORY@", &url),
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
    let count = count::cargo_test(&output.text).map_err(anyhow::Error::msg)?;
    Ok(Outcome::Ran(count))
}
