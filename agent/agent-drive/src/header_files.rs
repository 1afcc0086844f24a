//! Rereads the `@FILE` values of a header option when they change, because access tokens expire
//! during long runs.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::{HeaderMap, HeaderName};
use serde::{Deserialize, Serialize};

use crate::client::{
    FileError, FileProblem, HeaderError, has_placeholder, parse_headers, read_text,
    without_placeholders,
};

/// One value of a header option.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct HeaderSource {
    /// Set for a regular file. A pipe can be read only once.
    pub(crate) file: Option<PathBuf>,
    pub(crate) lines: Vec<String>,
}

impl HeaderSource {
    /// Reads `Name: value`, or `@FILE` with one header per line.
    pub(crate) fn read(option: &str, value: &str) -> Result<Self, FileError> {
        let Some(path) = value.strip_prefix('@').map(Path::new) else {
            return Ok(Self {
                file: None,
                lines: vec![value.to_owned()],
            });
        };
        // These paths name other files in a worker process.
        let is_descriptor = path.starts_with("/dev/stdin") || path.starts_with("/dev/fd");
        let is_reread = path.is_file() && !is_descriptor && path.to_str().is_some();
        Ok(Self {
            lines: read_lines(option, path)?,
            file: is_reread.then(|| path.to_owned()),
        })
    }
}

fn read_lines(option: &str, path: &Path) -> Result<Vec<String>, FileError> {
    let text = read_text(option, path)?;
    let lines = text.split(['\n', '\r']).map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let lines: Vec<_> = lines.map(str::to_owned).collect();
    if lines.is_empty() {
        Err(FileError::new(option, path, FileProblem::NoHeader))
    } else {
        Ok(lines)
    }
}

/// The identity, size and change time of a file.
#[derive(PartialEq, Eq)]
struct Version {
    inode: u64,
    bytes: u64,
    changed_seconds: i64,
    changed_nanoseconds: i64,
}

/// Returns `None` if the file is missing or not a regular file.
fn version(path: &Path) -> Option<Version> {
    let metadata = path.metadata().ok().filter(|it| it.is_file())?;
    Some(Version {
        inode: metadata.ino(),
        bytes: metadata.len(),
        changed_seconds: metadata.ctime(),
        changed_nanoseconds: metadata.ctime_nsec(),
    })
}

/// The current headers of an option that names files.
pub(crate) struct HeaderFiles {
    option: &'static str,
    /// Names that a file must not set.
    reserved: Vec<HeaderName>,
    paths: Vec<PathBuf>,
    state: Mutex<State>,
}

struct State {
    sources: Vec<HeaderSource>,
    /// Empty before the first request, because a file may have changed since it was read.
    versions: Vec<Option<Version>>,
    headers: Arc<HeaderMap>,
    error: Option<HeaderError>,
}

impl HeaderFiles {
    /// Returns `None` if there is no file. In `headers`, the values from `sources` are marked as
    /// sensitive.
    pub(crate) fn new(
        option: &'static str,
        sources: &[HeaderSource],
        reserved: Vec<HeaderName>,
        headers: Arc<HeaderMap>,
    ) -> Option<Self> {
        let paths: Vec<_> = sources.iter().filter_map(|it| it.file.clone()).collect();
        (!paths.is_empty()).then(|| Self {
            option,
            reserved,
            paths,
            state: Mutex::new(State {
                sources: sources.to_vec(),
                versions: Vec::new(),
                headers,
                error: None,
            }),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks the files for every request, because one request with an expired token can stop an
    /// agent. While a file is missing, empty or invalid, as it is in the middle of a rewrite, the
    /// previous headers stay.
    pub(crate) fn current(&self) -> Arc<HeaderMap> {
        let versions: Vec<_> = self.paths.iter().map(|it| version(it)).collect();
        let mut state = self.lock();
        if state.versions != versions {
            state.versions = versions;
            state.error = self.reread(&mut state).err();
        }
        Arc::clone(&state.headers)
    }

    fn reread(&self, state: &mut State) -> Result<(), HeaderError> {
        let mut sources = state.sources.clone();
        for HeaderSource { file, lines } in &mut sources {
            let Some(path) = file else { continue };
            if !path.is_file() {
                return Err(FileError::new(self.option, path, FileProblem::Missing).into());
            }
            *lines = read_lines(self.option, path)?;
        }
        let lines: Vec<_> = sources.into_iter().flat_map(|it| it.lines).collect();
        let mut headers = without_placeholders(&parse_headers(self.option, &lines)?);
        if let Some(name) = self.reserved.iter().find(|it| headers.contains_key(*it)) {
            return Err(HeaderError::Reserved {
                option: self.option,
                name: name.clone(),
            });
        }
        for (name, value) in state
            .headers
            .iter()
            .filter(|(_, value)| !value.is_sensitive())
        {
            headers.entry(name).or_insert(value.clone());
        }
        state.headers = Arc::new(headers);
        let initial = state.sources.iter().flat_map(|it| &it.lines);
        let is_template = |line: &&String| has_placeholder(line);
        let has_same_templates = initial
            .filter(is_template)
            .eq(lines.iter().filter(is_template));
        if has_same_templates {
            Ok(())
        } else {
            Err(HeaderError::PlaceholderChanged {
                option: self.option,
            })
        }
    }

    /// Why the latest change was not applied.
    pub(crate) fn error(&self) -> Option<String> {
        self.lock().error.as_ref().map(HeaderError::to_string)
    }
}

#[cfg(test)]
mod tests {
    use crate::BaseUrl;
    use crate::client::ClientOptions;

    #[test]
    fn changed_file_replaces_its_headers_unless_it_is_unusable() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "X-Key: first\nX-Old: 1").unwrap();
        let options = ClientOptions {
            headers: vec![format!("@{}", file.path().display()), "X-Fixed: 1".into()],
            ..ClientOptions::default()
        };
        let base = BaseUrl::parse_manager("http://127.0.0.1:1").unwrap();
        let transport = options.load().unwrap().transport(base, 1).unwrap();
        assert_eq!(transport.headers()["x-key"], "first");
        for (text, is_valid) in [
            ("X-Key: Bearer second", true),
            ("", false),
            ("no colon", false),
            ("Pbx-Signature: 1", false),
            ("X-Key: Bearer second\n", true),
        ] {
            std::fs::write(&file, text).unwrap();
            let headers = transport.headers();
            let mut names: Vec<_> = headers.keys().map(|it| it.as_str()).collect();
            names.sort_unstable();
            assert_eq!(names, ["host", "x-fixed", "x-key"]);
            assert_eq!(headers["x-key"], "Bearer second");
            assert_eq!(transport.header_file_error().is_none(), is_valid, "{text}");
        }
        assert_eq!(
            crate::secrets::redact("Bearer first, second"),
            "Bearer [redacted], [redacted]"
        );
    }
}
