//! The workspace's programs, for chores that run them. Nothing is compiled twice for it: all builds share what `cargo test
//! --workspace` has made of the dependencies. Cargo would give these other features, and compile them again, if fewer packages were
//! asked for, or no test.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, bail};

use crate::project::{Finished, Project};
use crate::test::count;

/// How our own crates are compiled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Build {
    /// As `cargo test` does it.
    Plain,
    /// With all mutants in it (protocol/src/mutant.rs).
    Mutants,
    /// Static, as nodes are given it, and with all that a lab may tell pbx-agent.
    Lab,
    /// For libFuzzer, which sees where an input comes.
    Fuzz,
}

impl Build {
    /// A command of cargo's about the workspace. What is no plain build has a compiler's wrapper in `xtask/rustc/`, and a folder for
    /// its programs below `target/`, both of its name.
    pub(crate) fn cargo(self, project: &Project, subcommand: &str) -> Command {
        let mut cargo = Command::new("cargo");
        cargo.args([subcommand, "--workspace"]);
        let name = match self {
            Self::Plain => return cargo,
            Self::Mutants => "mutants",
            Self::Lab => {
                cargo.args(["--features", "pbx-agent/lab,opensource-agent/lab"]);
                "lab"
            }
            Self::Fuzz => {
                cargo.args(["--features", "fuzz/libfuzzer"]);
                "fuzz"
            }
        };
        cargo
            .arg("--target-dir")
            .arg(project.target.join(name))
            .env("CARGO_BUILD_BUILD_DIR", &project.target);
        // Cargo keeps the artifacts of different workspace wrappers apart. The lab wrapper changes only binaries with the `lab`
        // feature, so as a plain wrapper it reuses all other crates.
        let variable = match self {
            Self::Lab => "RUSTC_WRAPPER",
            _ => "RUSTC_WORKSPACE_WRAPPER",
        };
        cargo.env(variable, project.root.join("xtask/rustc").join(name));
        cargo
    }

    /// A test that is quickly built: with it, dependencies have the features that they have for all tests.
    fn any_test(self) -> &'static str {
        match self {
            Self::Plain | Self::Mutants | Self::Lab => "vectors",
            // Only what is linked to libFuzzer can be linked at all.
            Self::Fuzz => "corpus",
        }
    }

    /// Builds a program and says where it lies.
    ///
    /// # Errors
    /// When it does not build.
    pub(crate) fn program(self, project: &Project, name: &str) -> Result<PathBuf> {
        let mut build = self.cargo(project, "build");
        build
            .args(["--quiet", "--message-format=json", "--bin", name])
            .args(["--test", self.any_test()]);
        let log = format!("build {name} {self:?}");
        built(project.run(&log, &mut build)?, name)
    }
}

/// Where the program lies that a command has built which spoke cargo's JSON.
///
/// # Errors
/// When it does not build.
pub(crate) fn built(done: Finished, name: &str) -> Result<PathBuf> {
    let done = compiled(done, &format!("cannot build {name}"))?;
    let mut programs = count::executables(&done.text).into_iter();
    let found = programs.find(|(built, _)| built == name);
    let (_, path) = found.with_context(|| format!("cargo produced no executable named {name}"))?;
    Ok(path.into())
}

/// Goes on only if a command that spoke cargo's JSON succeeded; otherwise shows what the compiler said.
///
/// # Errors
/// When it failed.
pub(crate) fn compiled(done: Finished, complaint: &str) -> Result<Finished> {
    if done.success {
        return Ok(done);
    }
    eprintln!("{}", count::rendered(&done.text));
    bail!("{complaint}");
}
