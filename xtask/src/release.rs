//! Release builds of the programs that make load, each compiled with a profile of itself: it is built so that it counts what runs,
//! sent through some work, and built again, with what runs often inlined and lying together. A run in virtual time takes a fifth
//! less for it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};

use crate::dist::TARGET;
use crate::programs::built;
use crate::project::Project;

/// A program that is built in release.
#[derive(Debug)]
pub(crate) struct Release {
    pub(crate) name: &'static str,
    pub(crate) package: &'static str,
    /// How cargo is asked for it.
    pub(crate) cargo: &'static [&'static str],
    /// What it does while it counts: arguments of one call each. What never runs then is compiled to be small, and is slow.
    pub(crate) work: &'static [&'static [&'static str]],
}

/// The load generator.
pub(crate) const LOADGEN: Release = Release {
    name: "loadgen",
    package: "loadgen",
    cargo: &[
        "build",
        "--profile",
        "dist-speed",
        "--features",
        "fast-signing",
        "--bin",
        "loadgen",
    ],
    work: &[
        &["sim", "steady", "--duration", "4h"],
        &["sim", "steady", "--agents", "20000", "--duration", "3m"],
        &["sim", "hostile-portal"],
        &["run", "steady", "--screen", "off"],
    ],
};

/// The mock portal.
pub(crate) const MOCK_PORTAL: Release = Release {
    name: "mock-portal",
    package: "mock-portal",
    cargo: &["build", "--release", "--bin", "mock-portal"],
    work: &[],
};

impl Release {
    /// Builds it without profile-guided optimization.
    ///
    /// # Errors
    /// When it does not build.
    pub(crate) fn build(&self, project: &Project) -> Result<PathBuf> {
        eprintln!("xtask: building {} in release …", self.name);
        self.compile(project, &mut Command::new("cargo"))
    }

    /// Builds it with a profile of itself.
    ///
    /// # Errors
    /// When it does not build, or fails at its work.
    pub(crate) fn profiled(&self, project: &Project) -> Result<PathBuf> {
        let folder = project.target.join("profiled").join(self.name);
        let (counted, profile) = (folder.join("counted"), folder.join("profile"));
        let build = |step: &str, flag: &str, path: &Path| {
            let mut cargo = Command::new("cargo");
            cargo
                .env("CARGO_TARGET_DIR", folder.join(step))
                // With a target of their own, what runs while it is built has none of these flags.
                .env("CARGO_BUILD_TARGET", TARGET)
                .env("RUSTFLAGS", format!("-C{flag}={}", path.display()));
            self.compile(project, &mut cargo)
        };
        eprintln!("xtask: building a {} that counts what runs …", self.name);
        let counting = build("counting", "profile-generate", &counted)?;
        // Another profile of the same program would have all of it compiled again.
        if !is_newer(&profile, &counting) {
            self.count(project, &counting, &counted, &profile)?;
        }
        eprintln!("xtask: building {} with its profile …", self.name);
        build("used", "profile-use", &profile)
    }

    /// Sends the program that counts through its work, and makes a profile of what it has counted.
    fn count(
        &self,
        project: &Project,
        counting: &Path,
        counted: &Path,
        profile: &Path,
    ) -> Result<()> {
        if counted.is_dir() {
            fs::remove_dir_all(counted).with_context(|| format!("remove {}", counted.display()))?;
        }
        for arguments in self.work {
            eprintln!("xtask: {} {} …", self.name, arguments.join(" "));
            project
                .run(
                    &format!("profile-{}", self.name),
                    Command::new(counting).args(*arguments),
                )?
                .ok(&format!("{} fails at its work", self.name))?;
        }
        let mut merge = Command::new(llvm_profdata(project)?);
        merge.args(["merge", "--output"]).args([profile, counted]);
        project
            .run("llvm-profdata", &mut merge)?
            .ok("llvm-profdata cannot read what was counted")?;
        Ok(())
    }

    fn compile(&self, project: &Project, cargo: &mut Command) -> Result<PathBuf> {
        let name = self.name;
        cargo.args(self.cargo).args([
            "--quiet",
            "--locked",
            "--message-format=json",
            "--package",
            self.package,
        ]);
        built(project.run(&format!("build-{name}"), cargo)?, name)
    }
}

/// Whether a file is there and was written after another one.
fn is_newer(file: &Path, than: &Path) -> bool {
    let written = |path: &Path| fs::metadata(path).and_then(|it| it.modified()).ok();
    written(file) > written(than)
}

/// The tool of this very compiler: others cannot read what it counts.
fn llvm_profdata(project: &Project) -> Result<PathBuf> {
    let mut rustc = Command::new("rustc");
    let asked = project.run("sysroot", rustc.args(["--print", "sysroot"]))?;
    let sysroot = asked.ok("rustc does not say where it is")?.text;
    let program = Path::new(sysroot.trim()).join(format!("lib/rustlib/{TARGET}/bin/llvm-profdata"));
    if !program.is_file() {
        bail!(
            "there is no {}: `rustup component add llvm-tools` installs it",
            program.display()
        );
    }
    Ok(program)
}
