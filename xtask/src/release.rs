//! Release builds of the programs that make load, each compiled with a profile of itself: it is built so that it counts what runs,
//! sent through some work, and built again, with what runs often inlined and lying together. A run in virtual time takes a fifth
//! less for it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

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
        &["sim", "steady", "--wire", "signed"],
        &["run", "steady", "--screen", "off"],
    ],
};

/// The load generator as `cargo install` builds it.
pub(crate) const LOADGEN_RELEASE: Release = Release {
    cargo: &["build", "--release", "--bin", "loadgen"],
    work: &[],
    ..LOADGEN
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
        let profdata = llvm_profdata(project)?;
        eprintln!("xtask: building an instrumented {} …", self.name);
        let counting = build("counting", "profile-generate", &counted)?;
        // Another profile of the same program would have all of it compiled again.
        if !is_newer(&profile, &counting) {
            self.count(project, &profdata, &counting, &counted, &profile)?;
        }
        eprintln!("xtask: building {} with its profile …", self.name);
        build("used", "profile-use", &profile)
    }

    /// Sends the program that counts through its work, and makes a profile of what it has counted.
    fn count(
        &self,
        project: &Project,
        profdata: &Path,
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
                .ok(&format!("{} failed in a training run", self.name))?;
        }
        let mut merge = Command::new(profdata);
        merge.args(["merge", "--output"]).args([profile, counted]);
        project
            .run("llvm-profdata", &mut merge)?
            .ok("llvm-profdata cannot read the profile")?;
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

/// Finds an `llvm-profdata` of the compiler's LLVM version, in rustup's component or in `PATH`. Others cannot read the profile.
fn llvm_profdata(project: &Project) -> Result<PathBuf> {
    let output = |program: &Path, arguments: &[&str]| {
        let done = project.run("llvm version", Command::new(program).args(arguments));
        done.ok().filter(|it| it.success).map(|it| it.text)
    };
    let llvm_major = |program: &Path, flag| {
        let text = output(program, &[flag])?;
        let (_, version) = text.split_once("LLVM version")?;
        Some(
            version
                .trim_start_matches([':', ' '])
                .split('.')
                .next()?
                .to_owned(),
        )
    };
    let rustc = Path::new("rustc");
    let sysroot = output(rustc, &["--print", "sysroot"]).context("cannot run rustc")?;
    let major = llvm_major(rustc, "-vV").context("rustc reports no LLVM version")?;
    let candidates = [
        Path::new(sysroot.trim()).join(format!("lib/rustlib/{TARGET}/bin/llvm-profdata")),
        format!("llvm-profdata-{major}").into(),
        "llvm-profdata".into(),
    ];
    let found = candidates
        .into_iter()
        .find(|it| llvm_major(it, "--version").as_ref() == Some(&major));
    found.with_context(|| format!("no llvm-profdata of LLVM {major}: run `rustup component add llvm-tools`, or put one into PATH"))
}
