//! The input of the checks: the project's files and crates.
//!
//! It is loaded once from `git ls-files` (including untracked files that are not ignored) and
//! `cargo metadata`. Tests build one in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, PackageId};
use proc_macro2::LexError;

use super::code::Code;

#[derive(Debug, Default)]
pub(crate) struct Tree {
    pub(crate) files: Vec<File>,
    pub(crate) crates: Vec<Crate>,
}

/// A text file of the project.
#[derive(Debug)]
pub(crate) struct File {
    /// Relative to the project root, with `/` separators.
    pub(crate) path: String,
    pub(crate) text: String,
    /// Set for `.rs`.
    pub(crate) code: Option<Result<Code, LexError>>,
}

/// A workspace crate.
#[derive(Debug, Clone, Default)]
pub(crate) struct Crate {
    pub(crate) name: String,
    /// Relative to the project root.
    pub(crate) dir: String,
    /// Direct dependencies, including dev-dependencies.
    pub(crate) dependencies: Vec<String>,
    /// All packages reachable through normal dependencies.
    pub(crate) transitive_dependencies: BTreeSet<String>,
}

impl Tree {
    /// Loads the project at `root`.
    pub(crate) fn load(root: &Path) -> Result<Self> {
        let metadata = MetadataCommand::new()
            .manifest_path(root.join("Cargo.toml"))
            .other_options(vec!["--locked".to_owned()])
            .exec()
            .context("cargo metadata --locked")?;
        let mut tree = Self {
            files: files(root)?,
            ..Self::default()
        };
        for package in metadata.workspace_packages() {
            let dir = package
                .manifest_path
                .parent()
                .context("the manifest path has no parent directory")?;
            tree.crates.push(Crate {
                name: package.name.to_string(),
                dir: dir
                    .strip_prefix(metadata.workspace_root.as_path())?
                    .to_string(),
                dependencies: package
                    .dependencies
                    .iter()
                    .map(|d| d.name.clone())
                    .collect(),
                transitive_dependencies: reachable_packages(&metadata, &package.id)?,
            });
        }
        Ok(tree)
    }

    /// The crate with the innermost directory that contains `path`.
    pub(crate) fn crate_of(&self, path: &str) -> Option<&Crate> {
        let inside = |c: &&Crate| {
            path.strip_prefix(c.dir.as_str())
                .is_some_and(|rest| rest.starts_with('/'))
        };
        self.crates
            .iter()
            .filter(inside)
            .max_by_key(|c| c.dir.len())
    }

    /// The Rust files with their crates and tokens. Skips files that do not tokenize, which the
    /// compiler reports.
    pub(crate) fn sources(&self) -> impl Iterator<Item = (&Crate, &File, &Code)> {
        self.files.iter().filter_map(|file| {
            let code = file.code.as_ref()?.as_ref().ok()?;
            Some((self.crate_of(&file.path)?, file, code))
        })
    }

    pub(crate) fn file(&self, path: &str) -> Option<&File> {
        self.files.iter().find(|f| f.path == path)
    }

    /// Builds a tree from `(path, text)` and `(crate, directory, dependencies)` tuples.
    #[cfg(test)]
    pub(crate) fn in_memory(files: &[(&str, &str)], crates: &[(&str, &str, &[&str])]) -> Self {
        Self {
            files: files
                .iter()
                .map(|(path, text)| File::new(path, (*text).to_owned()))
                .collect(),
            crates: crates
                .iter()
                .map(|(name, dir, dependencies)| Crate {
                    name: (*name).to_owned(),
                    dir: (*dir).to_owned(),
                    dependencies: dependencies.iter().map(|u| (*u).to_owned()).collect(),
                    transitive_dependencies: BTreeSet::new(),
                })
                .collect(),
        }
    }
}

impl File {
    pub(crate) fn new(path: &str, text: String) -> Self {
        let code = path
            .ends_with(".rs")
            .then(|| Code::parse(&text, is_test_path(path)));
        Self {
            path: path.to_owned(),
            text,
            code,
        }
    }

    /// The lines with their one-based numbers.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(i, line)| (i + 1, line))
    }

    /// Whether a line belongs to a Rust test or a Python checker.
    pub(crate) fn is_test_line(&self, line: usize) -> bool {
        match &self.code {
            Some(Ok(code)) => code.is_test_line(line),
            Some(Err(_)) => false,
            None => self.path.ends_with(".py"),
        }
    }
}

/// Recognizes integration tests, benchmarks and `#[cfg(test)]` module files by their paths.
fn is_test_path(path: &str) -> bool {
    let components: Vec<&str> = path.split('/').collect();
    let name = components.last().copied().unwrap_or_default();
    components
        .iter()
        .any(|f| matches!(*f, "tests" | "benches" | "e2e"))
        || matches!(name, "tests.rs" | "testing.rs")
        || name.ends_with("_tests.rs")
}

fn files(root: &Path) -> Result<Vec<File>> {
    let output = Command::new("git")
        .current_dir(root)
        .args([
            "ls-files",
            "--cached",
            "--others",
            "--exclude-standard",
            "-z",
        ])
        .output()
        .context("git ls-files")?;
    if !output.status.success() {
        bail!(
            "git ls-files failed in {}: {}",
            root.display(),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    let mut files = Vec::new();
    for path in String::from_utf8_lossy(&output.stdout).split_terminator('\0') {
        let full = root.join(path);
        if !full.is_file() {
            continue; // deleted and not yet committed
        }
        let bytes = std::fs::read(&full).with_context(|| format!("read {path}"))?;
        // A binary file has no text to check, but it can be a link target.
        files.push(File::new(
            path,
            String::from_utf8(bytes).unwrap_or_default(),
        ));
    }
    Ok(files)
}

/// Follows normal dependencies from one package through the resolved graph.
fn reachable_packages(metadata: &Metadata, from: &PackageId) -> Result<BTreeSet<String>> {
    let resolve = metadata
        .resolve
        .as_ref()
        .context("cargo metadata returned no dependency graph")?;
    let nodes: BTreeMap<&PackageId, _> = resolve.nodes.iter().map(|n| (&n.id, n)).collect();
    let mut visited = BTreeSet::new();
    let mut names = BTreeSet::new();
    let mut todo = vec![from];
    while let Some(id) = todo.pop() {
        let node = nodes
            .get(id)
            .with_context(|| format!("{id} is not in the resolved graph"))?;
        for dep in &node.deps {
            let normal = dep
                .dep_kinds
                .iter()
                .any(|k| k.kind == DependencyKind::Normal);
            if normal && visited.insert(&dep.pkg) {
                names.insert(metadata[&dep.pkg].name.to_string());
                todo.push(&dep.pkg);
            }
        }
    }
    Ok(names)
}
