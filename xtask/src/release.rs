//! Release builds, with profile-guided optimization (PGO) for the load generator: build an
//! instrumented binary, run training workloads, then rebuild with the profile. PGO makes a run in
//! virtual time about 20% shorter.
//!
//! In a live run, the published `loadgen` uses 0.80 times the CPU time of a `cargo install` build.
//! That is the median of five runs, with both builds side by side for 20 s, 1,000 agents at tempo
//! 0.02, and the mock portal.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::binaries::executable_path;
use crate::dist::TARGET;
use crate::mutants::ensure_no_mutants;
use crate::project::Project;

/// The exit code of a run whose generator was late.
const OVERLOADED: i32 = 3;

/// A binary that is built with optimizations.
#[derive(Debug)]
pub(crate) struct ReleaseBuild {
    /// The name of the binary and of its package.
    pub(crate) name: &'static str,
    /// The cargo subcommand and its arguments.
    pub(crate) cargo_args: &'static [&'static str],
    /// The arguments of each PGO training run. Code that training never runs is optimized for size,
    /// and is slow.
    pub(crate) training_runs: &'static [&'static [&'static str]],
}

pub(crate) const LOADGEN: ReleaseBuild = ReleaseBuild {
    name: "loadgen",
    cargo_args: &["build", "--profile", "dist-speed", "--bin", "loadgen"],
    training_runs: &[
        &["sim", "steady", "--duration", "4h"],
        &["sim", "steady", "--agents", "20000", "--duration", "3m"],
        &["sim", "hostile-portal"],
        &["sim", "steady", "--wire", "signed"],
        &["run", "steady", "--screen", "off"],
    ],
};

/// The load generator as `cargo install` builds it, but with the symbols that Callgrind needs.
pub(crate) const LOADGEN_RELEASE: ReleaseBuild = ReleaseBuild {
    cargo_args: &[
        "build",
        "--release",
        "--bin",
        "loadgen",
        "--config=profile.release.package.loadgen.strip=false",
    ],
    training_runs: &[],
    ..LOADGEN
};

/// A mock portal that keeps up with a benchmark. It selects `loadgen` too, to share the
/// dependencies of [`LOADGEN_RELEASE`].
pub(crate) const MOCK_PORTAL_RELEASE: ReleaseBuild = ReleaseBuild {
    cargo_args: &[
        "build",
        "--release",
        "--package=loadgen",
        "--bin=mock-portal",
    ],
    ..MOCK_PORTAL
};

/// This and [`PBX_RELEASE`] select both packages, so that they share dependencies.
pub(crate) const MOCK_PORTAL: ReleaseBuild = ReleaseBuild {
    name: "mock-portal",
    cargo_args: &[
        "build",
        "--profile=dist-speed",
        "--package=pbx-release",
        "--bin=mock-portal",
    ],
    training_runs: &[],
};

pub(crate) const PBX_RELEASE: ReleaseBuild = ReleaseBuild {
    name: "pbx-release",
    cargo_args: &[
        "build",
        "--profile=dist-speed",
        "--package=mock-portal",
        "--bin=pbx-release",
    ],
    training_runs: &[],
};

impl ReleaseBuild {
    /// Builds the binary without PGO.
    pub(crate) fn build(&self, project: &Project) -> Result<PathBuf> {
        eprintln!("xtask: building {} in release …", self.name);
        self.compile(project, &mut Command::new("cargo"))
    }

    /// Builds the binary with PGO.
    pub(crate) fn build_with_pgo(&self, project: &Project) -> Result<PathBuf> {
        let dir = project.target.join("profiled").join(self.name);
        let raw_profiles = dir.join("counted");
        let profile = dir.join("profile");
        let build = |step: &str, flag: &str, path: &Path| {
            let mut cargo = Command::new("cargo");
            cargo
                .env("CARGO_TARGET_DIR", dir.join(step))
                // An explicit target keeps these flags away from build scripts and procedural
                // macros.
                .env("CARGO_BUILD_TARGET", TARGET)
                .env("RUSTFLAGS", format!("-C{flag}={}", path.display()));
            self.compile(project, &mut cargo)
        };
        let profdata = llvm_profdata(project)?;
        eprintln!("xtask: building an instrumented {} …", self.name);
        let instrumented = build("counting", "profile-generate", &raw_profiles)?;
        // Reuse the profile if the binary is unchanged, because a new one would force a full
        // rebuild.
        if !is_newer(&profile, &instrumented) {
            self.train(project, &profdata, &instrumented, &raw_profiles, &profile)?;
        }
        eprintln!("xtask: building {} with its profile …", self.name);
        build("used", "profile-use", &profile)
    }

    /// Runs the training workloads and merges their raw profiles into `profile`.
    fn train(
        &self,
        project: &Project,
        profdata: &Path,
        instrumented: &Path,
        raw_profiles: &Path,
        profile: &Path,
    ) -> Result<()> {
        if raw_profiles.is_dir() {
            fs::remove_dir_all(raw_profiles)
                .with_context(|| format!("remove {}", raw_profiles.display()))?;
        }
        for arguments in self.training_runs {
            eprintln!("xtask: {} {} …", self.name, arguments.join(" "));
            let log = format!("profile-{}", self.name);
            let output = project.run(&log, Command::new(instrumented).args(*arguments))?;
            if is_overloaded(output.exit_code, &output.text) {
                eprintln!("xtask: the run was OVERLOADED, which does not spoil its profile");
            } else {
                output.ensure_success(&format!("{} failed in a training run", self.name))?;
            }
        }
        let mut merge = Command::new(profdata);
        merge
            .args(["merge", "--output"])
            .args([profile, raw_profiles]);
        project
            .run("llvm-profdata", &mut merge)?
            .ensure_success("llvm-profdata cannot read the profile")?;
        Ok(())
    }

    fn compile(&self, project: &Project, cargo: &mut Command) -> Result<PathBuf> {
        let name = self.name;
        cargo.args(self.cargo_args).args([
            "--quiet",
            "--locked",
            "--message-format=json",
            "--package",
            name,
        ]);
        let binary = executable_path(
            project.optimizing().run(&format!("build-{name}"), cargo)?,
            name,
        )?;
        ensure_no_mutants(project, &binary)?;
        Ok(binary)
    }
}

/// An instrumented binary is slow, but still runs the code that the profile is for. A panic has the
/// same exit code.
fn is_overloaded(exit_code: Option<i32>, output: &str) -> bool {
    let verdict = output.lines().last().unwrap_or_default();
    exit_code == Some(OVERLOADED)
        && verdict.starts_with("OVERLOADED ")
        && !output.contains("panicked")
}

/// Whether `file` exists and was modified after `than`.
fn is_newer(file: &Path, than: &Path) -> bool {
    let modified = |path: &Path| fs::metadata(path).and_then(|it| it.modified()).ok();
    modified(file) > modified(than)
}

/// Finds an `llvm-profdata` of the compiler's LLVM version, in rustup's component or in `PATH`.
/// Others cannot read the profile.
pub(crate) fn llvm_profdata(project: &Project) -> Result<PathBuf> {
    let output = |program: &Path, arguments: &[&str]| {
        let result = project.run("llvm version", Command::new(program).args(arguments));
        result.ok().filter(|it| it.success).map(|it| it.text)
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
    let matching = candidates
        .into_iter()
        .find(|it| llvm_major(it, "--version").as_ref() == Some(&major));
    matching.with_context(|| {
        format!(
            "no llvm-profdata of LLVM {major}: run `rustup component add llvm-tools`, \
             or put one into PATH as llvm-profdata-{major}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn training_tolerates_only_lateness() {
        let late = "result: result.json\nOVERLOADED the generator was late\n";
        assert!(is_overloaded(Some(3), late));
        assert!(!is_overloaded(None, late));
        assert!(!is_overloaded(Some(1), "FAIL all agents are enrolled\n"));
        assert!(!is_overloaded(Some(3), "error: a worker exited\n"));
        assert!(!is_overloaded(
            Some(3),
            &format!("thread 'agents' panicked at x.rs\n{late}")
        ));
    }
}
