//! Identifies a binary by its sources and commit, for use in build scripts.
//!
//! The build ID is a hash of the sources that go into a package. It needs no git history, so a
//! container image and a checkout of the same sources get the same ID.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::hash::Hasher as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use toml::Table;
use twox_hash::XxHash3_64;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Sets these compile-time variables for the package whose build script calls it:
///
/// - `BUILD_ID`: 12 hexadecimal digits.
/// - `BUILD_COMMIT`: the abbreviated commit, with `-dirty` if the sources differ from it. Unset
///   outside a git checkout.
/// - `BUILD_DETAILS`: both, as in `build 3fa9c2d1e07b, commit 9e975f1`.
/// - `BUILD_VERSION`: the version with the details in parentheses, for `--version`.
#[expect(clippy::print_stdout, reason = "cargo reads a build script's stdout")]
#[expect(
    clippy::disallowed_methods,
    reason = "cargo configures build scripts through variables"
)]
pub fn emit() -> Result<()> {
    let package = std::env::current_dir()?;
    let root = package
        .ancestors()
        .find(|directory| directory.join("Cargo.lock").is_file())
        .ok_or("cannot find the workspace's Cargo.lock")?;
    let sources = sources(root, package.strip_prefix(root)?)?;
    for source in &sources {
        println!("cargo::rerun-if-changed={}", root.join(source).display());
    }
    // A development build keeps an earlier commit until its sources change, to avoid rebuilds.
    if std::env::var("PROFILE")? == "release"
        && let Some(log) = git(root, &["rev-parse", "--git-path", "logs/HEAD"], [])
        && root.join(&log).is_file()
    {
        println!("cargo::rerun-if-changed={}", root.join(log).display());
    }

    let id = build_id(root, &sources)?;
    let mut details = format!("build {id}");
    if let Some(commit) = commit(root, &sources) {
        println!("cargo::rustc-env=BUILD_COMMIT={commit}");
        details.push_str(&format!(", commit {commit}"));
    }
    println!("cargo::rustc-env=BUILD_ID={id}");
    println!("cargo::rustc-env=BUILD_DETAILS={details}");
    let version = std::env::var("CARGO_PKG_VERSION")?;
    println!("cargo::rustc-env=BUILD_VERSION={version} ({details})");
    Ok(())
}

/// Lists the sources of `package` and its workspace dependencies, relative to `root`.
pub fn sources(root: &Path, package: &Path) -> Result<BTreeSet<PathBuf>> {
    let manifest = |directory: &Path| -> Result<Table> {
        Ok(fs::read_to_string(directory.join("Cargo.toml"))?.parse()?)
    };
    let workspace = manifest(root)?;
    let members = &workspace["workspace"]["dependencies"];
    let mut sources = BTreeSet::from(["Cargo.toml".into(), "Cargo.lock".into()]);
    let mut pending = vec![package.to_owned()];
    while let Some(package) = pending.pop() {
        if !sources.insert(package.join("src")) {
            continue;
        }
        sources.insert(package.join("Cargo.toml"));

        let manifest = manifest(&root.join(package))?;
        if let Some(directory) = data_directory(&manifest) {
            let files = entries(root, directory)?.into_iter();
            sources.extend(files.filter(|file| file.extension().is_some_and(|it| it == "toml")));
        }
        let dependencies = manifest.get("dependencies").and_then(|it| it.as_table());
        let names = dependencies.into_iter().flat_map(Table::keys);
        let paths = names.filter_map(|name| members.get(name)?.get("path")?.as_str());
        pending.extend(paths.map(PathBuf::from));
    }
    Ok(sources)
}

/// The directory with the TOML files that a package compiles in, relative to the workspace.
fn data_directory(manifest: &Table) -> Option<&Path> {
    let metadata = manifest.get("package")?.get("metadata")?;
    let directory = metadata.get("build-id")?.get("data")?.as_str()?;
    Some(Path::new(directory))
}

/// Lists a directory in order, without hidden files such as an editor's.
fn entries(root: &Path, directory: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut entries = BTreeSet::new();
    for entry in fs::read_dir(root.join(directory))? {
        let name = entry?.file_name();
        if !name.as_encoded_bytes().starts_with(b".") {
            entries.insert(directory.join(name));
        }
    }
    Ok(entries)
}

fn build_id(root: &Path, sources: &BTreeSet<PathBuf>) -> Result<String> {
    let mut hasher = XxHash3_64::new();
    let mut pending = sources.clone();
    while let Some(path) = pending.pop_first() {
        if root.join(&path).is_dir() {
            pending.extend(entries(root, &path)?);
        } else {
            let content = fs::read(root.join(&path))?;
            hasher.write(format!("{} {}\n", path.display(), content.len()).as_bytes());
            hasher.write(&content);
        }
    }
    // The upper 48 bits of the hash give 12 hexadecimal digits.
    Ok(format!("{:012x}", hasher.finish() >> 16))
}

fn commit(root: &Path, sources: &BTreeSet<PathBuf>) -> Option<String> {
    // A copy of the sources inside another repository must not report that repository's commit.
    if !root.join(".git").exists() {
        return None;
    }
    let commit = git(root, &["rev-parse", "--short=7", "HEAD"], [])?;
    let changes = git(root, &["status", "--porcelain", "--"], sources)?;
    Some(commit + if changes.is_empty() { "" } else { "-dirty" })
}

fn git<'a>(
    root: &Path,
    arguments: &[&str],
    paths: impl IntoIterator<Item = &'a PathBuf>,
) -> Option<String> {
    let mut git = Command::new("git");
    git.current_dir(root).arg("--no-optional-locks");
    let output = git.args(arguments).args(paths).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKSPACE: [(&str, &str); 9] = [
        (
            "Cargo.toml",
            "[workspace.dependencies]\nbase = { path = 'base' }\nother = { path = 'other' }\nserde = '1'",
        ),
        ("Cargo.lock", ""),
        (
            "app/Cargo.toml",
            "[dependencies]\nbase.workspace = true\nserde.workspace = true",
        ),
        ("app/src/main.rs", ""),
        ("base/Cargo.toml", "package.metadata.build-id.data = 'data'"),
        ("data/old.toml", ""),
        ("base/src/nested/page.html", ""),
        ("other/Cargo.toml", ""),
        ("other/src/lib.rs", ""),
    ];

    fn id_with(changed: Option<&str>) -> String {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in WORKSPACE.into_iter().chain(changed.map(|it| (it, "# new"))) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let sources = sources(root.path(), Path::new("app")).unwrap();
        build_id(root.path(), &sources).unwrap()
    }

    #[test]
    fn id_depends_only_on_the_sources_of_the_binary() {
        let original = id_with(None);
        assert_eq!(original.len(), 12);
        for source in [
            "Cargo.lock",
            "app/src/main.rs",
            "base/src/nested/page.html",
            "base/src/new.rs",
            "data/steady.toml",
        ] {
            assert_ne!(id_with(Some(source)), original, "{source}");
        }
        for unrelated in [
            "README.md",
            "app/tests/cli.rs",
            "app/src/.main.rs.swp",
            "other/src/lib.rs",
        ] {
            assert_eq!(id_with(Some(unrelated)), original, "{unrelated}");
        }
    }
}
