//! k3s's settings, merged as k3s merges them.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::UNIT;
use super::document::Document;
use super::flags::flag_of;

/// Where a setting is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::host) enum Source {
    File(PathBuf),
    CommandLine,
    Variable {
        name: String,
        /// `None` if the unit itself sets it.
        file: Option<String>,
    },
}

impl Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::CommandLine => write!(f, "the command line of {UNIT}"),
            Self::Variable { name, file } => {
                let place = file.as_deref().unwrap_or(UNIT);
                write!(f, "the variable {name} of {place}")
            }
        }
    }
}

/// A file of k3s whose settings the agent does not know.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot read {}: {cause}", .path.display())]
pub(in crate::host) struct UnreadableFile {
    pub(in crate::host) path: PathBuf,
    cause: String,
}

impl UnreadableFile {
    pub(in crate::host) fn new(path: &Path, cause: &dyn Display) -> Self {
        Self {
            path: path.to_owned(),
            cause: cause.to_string(),
        }
    }
}

struct Entry {
    /// With a `+` at its end, it appends to a list.
    key: String,
    value: Value,
    source: Option<Source>,
}

#[derive(Default)]
pub(in crate::host) struct Settings {
    /// In k3s's order.
    entries: Vec<Entry>,
    /// With any of these, a key without an entry may still be set.
    pub(in crate::host) unreadable: Vec<UnreadableFile>,
}

impl Settings {
    pub(in crate::host) fn new(entries: impl IntoIterator<Item = (String, Value)>) -> Self {
        let mut settings = Self::default();
        for (key, value) in entries {
            settings.set(&key, value);
        }
        settings
    }

    pub(in crate::host) fn of_text(text: &str) -> Self {
        Self::new(parse(text))
    }

    /// The flags that k3s passes to an embedded component, such as `kube-scheduler`.
    pub(in crate::host) fn of_component(&self, component: &str) -> Self {
        let flags = self.values(&format!("{component}-arg"));
        let flags = flags
            .iter()
            .filter_map(|it| it.trim_start_matches('-').split_once('='));
        Self::new(flags.map(|(key, value)| (key.to_owned(), value.into())))
    }

    pub(in crate::host) fn is_on(&self, key: &str) -> bool {
        self.switch(key) == Some(true)
    }

    pub(in crate::host) fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.push(key.to_owned(), value.into(), None);
    }

    fn push(&mut self, key: String, value: Value, source: Option<Source>) {
        self.entries.push(Entry { key, value, source });
    }

    pub(in crate::host) fn add_file(&mut self, path: &Path, entries: Map<String, Value>) {
        for (key, value) in entries {
            self.push(key, value, Some(Source::File(path.to_owned())));
        }
    }

    /// Flags override single values, and append to lists.
    pub(in crate::host) fn add_flags(&mut self, flags: &[(String, String)]) {
        for (flag, value) in flags {
            let source = Some(Source::CommandLine);
            self.push(format!("{flag}+"), value.as_str().into(), source);
        }
    }

    /// A variable counts only for a flag that k3s does not get otherwise.
    pub(super) fn add_variable(&mut self, flag: &str, value: &str, source: &Source) {
        if !self.is_set(flag) {
            self.push(flag.to_owned(), value.into(), Some(source.clone()));
        }
    }

    /// The keys and values, including overridden ones.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.entries.iter().map(|entry| (&*entry.key, &entry.value))
    }

    /// The flags that have an entry, some of them repeatedly.
    pub(in crate::host) fn flags(&self) -> impl Iterator<Item = &str> {
        self.entries().map(|(key, _)| key.trim_end_matches('+'))
    }

    /// The values that k3s gets for a flag, each with its entry.
    fn items(&self, key: &str) -> Vec<(String, &Entry)> {
        let mut items = Vec::new();
        for entry in &self.entries {
            match (entry.key.strip_prefix(key), &entry.value) {
                (Some(""), _) => items.clear(),
                (Some("+"), Value::Null) => continue,
                (Some("+"), _) => {}
                _ => continue,
            }
            let values = entry.value.as_array();
            let values = values.map_or(std::slice::from_ref(&entry.value), Vec::as_slice);
            let texts = values.iter().map(|value| match value {
                Value::Null => String::new(),
                Value::String(text) => text.trim().to_owned(),
                other => other.to_string(),
            });
            items.extend(texts.map(|text| (text, entry)));
        }
        items
    }

    fn values(&self, key: &str) -> Vec<String> {
        self.items(key).into_iter().map(|(text, _)| text).collect()
    }

    /// Whether k3s gets the flag, even with an empty value.
    pub(in crate::host) fn is_set(&self, key: &str) -> bool {
        !self.items(key).is_empty()
    }

    /// The source of the value that counts.
    pub(in crate::host) fn source(&self, key: &str) -> Option<&Source> {
        self.items(key).pop()?.1.source.as_ref()
    }

    /// The source of an item of a list.
    pub(in crate::host) fn source_of_item(&self, key: &str, item: &str) -> Option<&Source> {
        let mut items = self.items(key).into_iter();
        let (_, entry) = items.rfind(|(text, _)| text.split(',').any(|it| it.trim() == item))?;
        entry.source.as_ref()
    }

    /// The last source that replaces a list, instead of appending to it.
    pub(in crate::host) fn source_of_replacement(&self, key: &str) -> Option<&Source> {
        let entry = self.entries.iter().rfind(|entry| entry.key == key)?;
        entry.source.as_ref()
    }

    /// `None` if the key is unset or empty.
    pub(in crate::host) fn text(&self, key: &str) -> Option<String> {
        self.values(key).pop().filter(|it| !it.is_empty())
    }

    pub(in crate::host) fn switch(&self, key: &str) -> Option<bool> {
        let text = self.text(key)?.to_lowercase();
        Some(["true", "t", "1", "yes", "y", "on"].contains(&text.as_str()))
    }

    /// A value may be a list or contain commas.
    pub(in crate::host) fn list(&self, key: &str) -> Vec<String> {
        let values = self.values(key);
        let items = values.iter().flat_map(|it| it.split(',')).map(str::trim);
        items
            .filter(|it| !it.is_empty())
            .map(str::to_owned)
            .collect()
    }
}

/// The entries of a file that is known to be valid, or whose errors are reported elsewhere.
pub(super) fn parse(text: &str) -> Map<String, Value> {
    entries_of(&Document::parse(text).unwrap_or_default())
}

/// The entries of one file, by the flags' long names.
pub(super) fn entries_of(document: &Document) -> Map<String, Value> {
    let mut settings = Map::new();
    for (key, value) in document.entries() {
        let flag = flag_of(key);
        let appending_key = format!("{flag}+");
        let appended = settings.remove(&appending_key);
        if key.ends_with('+') {
            let values = appended.into_iter().chain([value.to_json()]);
            let items = values.flat_map(|value| match value {
                Value::Array(items) => items,
                single => vec![single],
            });
            settings.insert(appending_key, items.collect());
        } else {
            settings.insert(flag, value.to_json());
        }
    }
    settings
}

/// One key per line. The values are JSON, which is valid YAML.
pub(super) fn render(settings: &Map<String, Value>) -> String {
    let lines = settings
        .iter()
        .map(|(key, value)| format!("{key}: {value}\n"));
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_override_values_and_append_to_lists() {
        let files = [
            "disable: a\nflannel-backend: none\nembedded-registry: true",
            "disable: [b, 'c, d']\nembedded-registry: 'False'",
            "disable+: e",
        ];
        let mut settings = Settings::new(files.into_iter().flat_map(parse));
        let flags = [
            ("disable", "f"),
            ("supervisor-metrics", "true"),
            ("flannel-backend", "host-gw"),
        ];
        settings.add_flags(&flags.map(|(flag, value)| (flag.to_owned(), value.to_owned())));
        assert_eq!(settings.list("disable"), ["b", "c", "d", "e", "f"]);
        assert_eq!(settings.text("flannel-backend").unwrap(), "host-gw");
        let switches = ["embedded-registry", "supervisor-metrics", "disable-agent"];
        assert_eq!(
            switches.map(|it| settings.switch(it)),
            [Some(false), Some(true), None]
        );
    }

    #[test]
    fn file_is_read_as_k3s_reads_it() {
        let text = "\u{feff}s: old\r\ns: https://a\r\ndisable+: a\r\ndisable: b\r\ndisable+: c\r\n\
                    disable+: [d]\r\nlog:\r\n---\r\ndebug: true\r\n";
        let settings = Settings::of_text(text);
        assert_eq!(settings.text("server").unwrap(), "https://a");
        assert_eq!(settings.list("disable"), ["b", "c", "d"]);
        assert_eq!(
            (settings.text("log"), settings.switch("debug")),
            (None, None)
        );
    }

    /// The expected values are those of yaml.v2 2.4.0, with which k3s reads its files. YAML 1.2
    /// forbids most of these texts.
    #[test]
    fn text_that_k3s_accepts_has_its_values() {
        for (text, expected) in [
            ("a: [\"x\"]# ours\n", &["x"][..]),
            ("a: 'x'#c", &["x"]),
            ("a: [x,#c\nz]", &["x", "z"]),
            ("a: [\nx,\nz\n]\nb: 1", &["x", "z"]),
            ("a: \"x\ny\"\n", &["x y"]),
            ("a:\tx\n", &["x"]),
            ("a: |#c\n  x", &["x"]),
            ("a: >\n  x\n  y", &["x y"]),
            ("a: [-, https://b:1]", &["-", "https://b:1"]),
            ("a: [\"x!,y\", z!,w] # !,", &["x!", "y", "z!", "w"]),
            ("b: &c {a: x}\n<<: *c\n", &[]),
            ("a: [y, Off]", &["true", "false"]),
            ("a: x\n---\n: ] [", &["x"]),
        ] {
            Document::parse(text).unwrap_or_else(|error| panic!("{text:?}: {error}"));
            assert_eq!(Settings::of_text(text).list("a"), expected, "{text:?}");
        }
    }
}
