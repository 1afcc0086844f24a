//! The files on which a tier's result depends: their hash, and how recently they changed.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, anyhow, ensure};

use super::subjects::Subject;
use crate::project::LIST_FILES;

/// How every tier builds, runs and counts.
const COMMON: [&str; 6] = [
    ".cargo",
    "xtask/rustc",
    "xtask/src/binaries.rs",
    "xtask/src/project.rs",
    "xtask/src/test/count.rs",
    "xtask/src/tools.rs",
];

#[derive(Debug, Clone, Copy)]
pub(super) enum Input {
    /// The sources of the package in this directory and of its dependencies, as in its build ID.
    Program(&'static str),
    /// A git pathspec.
    Files(&'static str),
    /// The file or directory outside the repository that this environment variable names.
    External(&'static str),
}

/// The inputs of one tier in one checkout.
pub(super) struct Inputs<'a> {
    root: &'a Path,
    pathspecs: Vec<PathBuf>,
    external: Vec<PathBuf>,
    /// The variable of an external input, if it is not set.
    pub(super) missing: Option<&'static str>,
}

impl<'a> Inputs<'a> {
    pub(super) fn resolve(root: &'a Path, declared: &[Input]) -> Result<Self> {
        let mut inputs = Self {
            root,
            pathspecs: COMMON.map(PathBuf::from).into(),
            external: Vec::new(),
            missing: None,
        };
        for input in declared {
            match *input {
                Input::Files(pathspec) => inputs.pathspecs.push(pathspec.into()),
                Input::Program(package) => {
                    let sources = build_id::sources(root, package.as_ref())
                        .map_err(|error| anyhow!("list the sources of {package}: {error}"))?;
                    inputs.pathspecs.extend(sources);
                    inputs
                        .pathspecs
                        .extend(["*/build.rs".into(), "support/build-id".into()]);
                }
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the path is outside the repository"
                )]
                Input::External(variable) => match std::env::var_os(variable) {
                    Some(path) if !path.is_empty() => inputs.external.push(root.join(path)),
                    _ => inputs.missing = Some(variable),
                },
            }
        }
        Ok(inputs)
    }

    /// The files in the working tree, including new ones that git does not ignore.
    pub(super) fn files(&self) -> Result<Vec<String>> {
        let listing = self.git(&LIST_FILES)?;
        let mut files: Vec<_> = listing.split_terminator('\0').map(str::to_owned).collect();
        files.retain(|file| self.root.join(file).exists());
        files.sort();
        Ok(files)
    }

    /// Covers the compiler's version too. It is the same in every checkout with these files,
    /// committed or not.
    pub(super) fn hash(&self) -> Result<u64> {
        let mut hasher = DefaultHasher::new();
        stdout(Command::new("rustc").current_dir(self.root).arg("-vV"))?.hash(&mut hasher);
        for file in self.files()? {
            file.hash(&mut hasher);
            hash_content(&self.root.join(file), &mut hasher)?;
        }
        for path in &self.external {
            hash_content(path, &mut hasher)?;
        }
        Ok(hasher.finish())
    }

    /// The hash of the subject's files alone.
    pub(super) fn subject_hash(&self, subject: Subject) -> Result<u64> {
        if subject.patterns().is_empty() {
            return self.hash();
        }
        let mut hasher = DefaultHasher::new();
        for file in self.files()?.iter().filter(|it| subject.contains(it)) {
            file.hash(&mut hasher);
            hash_content(&self.root.join(file), &mut hasher)?;
        }
        Ok(hasher.finish())
    }

    /// The subject's files that differ between `commit` and the working tree, including new and
    /// deleted ones.
    pub(super) fn changes(&self, subject: Subject, commit: &str) -> Result<Vec<String>> {
        let tracked = self.git(&["diff", "-z", "--name-only", "--no-renames", commit])?;
        let untracked = self.git(&["ls-files", "-z", "--others", "--exclude-standard"])?;
        let listing = tracked + &untracked;
        let files = listing.split_terminator('\0');
        Ok(files
            .filter(|it| subject.contains(it))
            .map(str::to_owned)
            .collect())
    }

    /// The [age](Self::age) of these files, or of the whole checkout if there are none.
    pub(super) fn age_of(&self, files: &[String]) -> Result<usize> {
        let pathspecs = files.iter().map(|it| format!(":(literal){it}").into());
        Self {
            pathspecs: pathspecs.collect(),
            external: Vec::new(),
            ..*self
        }
        .age()
    }

    /// 0 if the inputs have uncommitted changes, 1 if the newest commit changed them, and so on.
    pub(super) fn age(&self) -> Result<usize> {
        if !self.git(&["status", "--porcelain"])?.is_empty() {
            return Ok(0);
        }
        let commit = self.git(&["rev-list", "--max-count=1", "HEAD"])?;
        let range = format!("{}..HEAD", commit.trim());
        let later = stdout(
            Command::new("git")
                .current_dir(self.root)
                .args(["rev-list", &range]),
        )?;
        Ok(1 + later.lines().count())
    }

    fn git(&self, arguments: &[&str]) -> Result<String> {
        let mut git = Command::new("git");
        git.current_dir(self.root).arg("--no-optional-locks");
        stdout(git.args(arguments).arg("--").args(&self.pathspecs))
    }
}

/// The commit that a revision names.
pub(super) fn commit(root: &Path, revision: &str) -> Result<String> {
    let mut git = Command::new("git");
    git.current_dir(root)
        .args(["rev-parse", "--verify", "--end-of-options"])
        .arg(format!("{revision}^{{commit}}"));
    let commit = stdout(&mut git).with_context(|| {
        format!(
            "`{revision}` is not a commit of this checkout; name another, \
             or run `git fetch --unshallow`"
        )
    })?;
    Ok(commit.trim().to_owned())
}

fn hash_content(path: &Path, hasher: &mut DefaultHasher) -> Result<()> {
    let context = || format!("read the input {}", path.display());
    let metadata = fs::metadata(path).with_context(context)?;
    if !metadata.is_dir() {
        let is_executable = metadata.permissions().mode() & 0o100 != 0;
        (is_executable, fs::read(path).with_context(context)?).hash(hasher);
        return Ok(());
    }
    let entries = fs::read_dir(path).with_context(context)?;
    let mut names: Vec<_> = entries
        .map(|it| Ok(it?.file_name()))
        .collect::<Result<_>>()?;
    names.sort();
    names.hash(hasher);
    names
        .iter()
        .try_for_each(|name| hash_content(&path.join(name), hasher))
}

fn stdout(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command
        .output()
        .with_context(|| format!("start {program}"))?;
    ensure!(
        output.status.success(),
        "{program} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash and age of the directory `in`, in a new repository after `script`.
    fn after(script: &str) -> (u64, usize) {
        let root = tempfile::tempdir().unwrap();
        let script = format!(
            "commit() {{ git add -A; git -c user.name=test -c user.email=test@example.com commit -qm change; }}
             git init -q; mkdir in; echo 1 > in/a; echo '*.pyc' > .gitignore; commit; {script}"
        );
        let mut shell = Command::new("sh");
        shell
            .current_dir(&root)
            .env("GIT_CONFIG_GLOBAL", "/dev/null");
        stdout(shell.args(["-ec", &script])).unwrap();
        let inputs = Inputs::resolve(root.path(), &[Input::Files("in")]).unwrap();
        (inputs.hash().unwrap(), inputs.age().unwrap())
    }

    #[test]
    fn every_change_of_an_input_changes_the_hash() {
        let (original, _) = after("");
        for change in [
            "echo 2 > in/a",
            "touch in/0",
            "rm in/a",
            "mv in/a in/b",
            "chmod +x in/a",
            "mkdir .cargo; touch .cargo/config.toml",
        ] {
            let (hash, age) = after(change);
            assert!(hash != original && age == 0, "{change}");
            assert_eq!(after(&format!("{change}; commit")), (hash, 1), "{change}");
        }
    }

    #[test]
    fn other_changes_only_add_to_the_age() {
        let (original, _) = after("");
        assert_eq!(after("touch in/a in/a.pyc other"), (original, 1));
        assert_eq!(after("touch x; commit; touch y; commit"), (original, 3));
    }
}
