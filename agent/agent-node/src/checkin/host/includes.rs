//! Reads the files that an `include` directive of nginx names (SVC-15).

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use agent_core::checkin::nginx::{IncludedFile, PATH};
use agent_drive::files::Root;
use glob::{MatchOptions, Pattern};

use super::read_regular_file;

const OTHERS_READ: u32 = 0o004;
const OTHERS_SEARCH: u32 = 0o001;
/// The character classes of glob(7), as ranges.
const CLASSES: [(&str, &str); 9] = [
    ("[:alnum:]", "0-9A-Za-z"),
    ("[:alpha:]", "A-Za-z"),
    ("[:blank:]", " \t"),
    ("[:digit:]", "0-9"),
    ("[:lower:]", "a-z"),
    ("[:punct:]", ":-@!-/[-`{-~"),
    ("[:space:]", " \t-\r"),
    ("[:upper:]", "A-Z"),
    ("[:xdigit:]", "0-9A-Fa-f"),
];

/// A file that cannot be read is left out, because nginx's test reports it.
pub(super) fn read(root: &Root, pattern: &str) -> Vec<IncludedFile> {
    let read_file = |on_host: PathBuf| {
        let path = below_root(root, &on_host);
        let content = read_regular_file(&path).ok()?;
        Some(IncludedFile {
            path: on_host.to_string_lossy().into_owned(),
            text: String::from_utf8_lossy(&content).into_owned(),
            is_private: !is_world_readable(root, &path),
        })
    };
    let paths = matching_files(root, pattern).into_iter();
    paths.filter_map(read_file).collect()
}

/// Unlike [`Root::path`], this keeps `..`.
fn below_root(root: &Root, path: &Path) -> PathBuf {
    root.path("/").join(path.strip_prefix("/").unwrap_or(path))
}

fn is_world_readable(root: &Root, path: &Path) -> bool {
    let allows = |path: &Path, bit| fs::metadata(path).is_ok_and(|it| it.mode() & bit != 0);
    let (Ok(file), Ok(top)) = (fs::canonicalize(path), fs::canonicalize(root.path("/"))) else {
        return false;
    };
    let mut directories = file.ancestors().skip(1).take_while(|it| *it != top);
    allows(&file, OTHERS_READ) && directories.all(|it| allows(it, OTHERS_SEARCH))
}

/// nginx expands a pattern with glob(3), if it has a wildcard. A relative pattern starts at the
/// main file's directory, whichever file contains it.
fn matching_files(root: &Root, pattern: &str) -> Vec<PathBuf> {
    let full = Path::new(PATH).with_file_name("").join(pattern);
    if !pattern.contains(['*', '?', '[']) {
        return vec![full];
    }
    let mut paths = vec![PathBuf::new()];
    for component in full.components() {
        let text = component.as_os_str().to_string_lossy();
        paths = match component {
            Component::Normal(_) if text.contains(['*', '?', '[', '\\']) => {
                let matching = |directory: &PathBuf| matching_entries(root, directory, &text);
                paths.iter().flat_map(matching).collect()
            }
            _ => paths.iter().map(|path| path.join(component)).collect(),
        };
    }
    paths.sort_by(|a, b| a.as_os_str().cmp(b.as_os_str()));
    paths
}

/// The library's own search would skip names that are not UTF-8.
fn matching_entries(root: &Root, directory: &Path, pattern: &str) -> Vec<PathBuf> {
    let options = MatchOptions {
        require_literal_leading_dot: true,
        ..MatchOptions::new()
    };
    let (Ok(pattern), Ok(entries)) = (
        Pattern::new(&in_library_syntax(pattern)),
        fs::read_dir(below_root(root, directory)),
    ) else {
        return Vec::new();
    };
    let names = entries.flatten().map(|entry| entry.file_name());
    let matching = names.filter(|name| pattern.matches_with(&name.to_string_lossy(), options));
    matching.map(|name| directory.join(name)).collect()
}

/// The library has no backslash, no `^` and no classes, and its `**` is recursive.
fn in_library_syntax(pattern: &str) -> String {
    let mut pattern = pattern.replace("[^", "[!");
    for (class, ranges) in CLASSES {
        pattern = pattern.replace(class, ranges);
    }
    let mut translated = String::new();
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => translated.extend(chars.next().map(|it| Pattern::escape(&it.to_string()))),
            '[' if !chars.as_str().contains(']') => translated.push_str("[[]"),
            '*' if translated.ends_with('*') => {}
            _ => translated.push(c),
        }
    }
    translated
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    // rule SVC-15
    #[test]
    fn includes_are_expanded_as_nginx_does() {
        let directory = tempfile::Builder::new().prefix("[a]*").tempdir().unwrap();
        let root = Root::new(directory.path());
        for (name, text) in [
            (&b"own/a.conf"[..], "a"),
            (b"own/b1.conf", "b1"),
            (b"own/.hidden.conf", "hidden"),
            (b"own/deep/c.conf", "c"),
            (b"odd/caf\xe9.conf", "latin"),
            (b"odd/a[b", "bracket"),
            (b"odd/a*", "star"),
        ] {
            let path = root.path("/etc/nginx").join(OsStr::from_bytes(name));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        std::os::unix::fs::symlink("own", root.path("/etc/nginx/link")).unwrap();

        for (pattern, expected) in [
            ("/etc/nginx/own/a.conf", "a"),
            ("./own//a.conf", "a"),
            ("./own//a*.conf", "a"),
            ("../nginx/own/a.c*", "a"),
            ("link/*.conf", "a b1"),
            ("own/**.conf", "a b1"),
            ("own/*1*f", "b1"),
            ("own/?.conf", "a"),
            ("own/[a-b][0-9].conf", "b1"),
            ("own/[[:lower:]][[:digit:]].conf", "b1"),
            ("own/[^a]*.conf", "b1"),
            ("own/[!a]*.conf", "b1"),
            ("own/.*.conf", "hidden"),
            ("own/.hidden.conf", "hidden"),
            ("own/*\\.conf", "a b1"),
            ("o*/*/*.conf", "c"),
            ("own/**/*.conf", "c"),
            ("odd/*.conf", "latin"),
            ("odd/a[b", "bracket"),
            ("odd/a\\*", "star"),
            ("own/A.conf", ""),
            ("own/deep", ""),
            ("own/[", ""),
            ("missing/*.conf", ""),
        ] {
            let texts: Vec<_> = read(&root, pattern).into_iter().map(|it| it.text).collect();
            assert_eq!(texts.join(" "), expected, "{pattern}");
        }
    }

    // rule SVC-15
    #[test]
    fn file_is_private_by_its_own_mode_or_that_of_a_directory() {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        fs::create_dir(root.path("/own")).unwrap();
        fs::write(root.path("/own/a"), "").unwrap();
        for (directory_mode, file_mode, expected) in [
            (0o711, 0o644, false),
            (0o755, 0o640, true),
            (0o750, 0o644, true),
        ] {
            for (path, mode) in [("/own", directory_mode), ("/own/a", file_mode)] {
                fs::set_permissions(root.path(path), fs::Permissions::from_mode(mode)).unwrap();
            }
            assert_eq!(read(&root, "/own/a")[0].is_private, expected);
        }
    }
}
