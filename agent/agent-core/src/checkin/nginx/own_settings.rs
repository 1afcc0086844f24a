//! Reads the operator's nginx settings, from their file and from all included files (SVC-15).

use std::collections::{BTreeMap, BTreeSet};

use super::directives::{Directive, take, top_level};
use super::includes::{CONF_D, IncludedFile, IncludedFiles, MODULES_ENABLED};
use crate::checkin::host_task::HostState;
use crate::checkin::local_settings::LocalSettings;
use crate::checkin::values::InvalidValue;

/// The context outside all blocks.
pub(super) const MAIN: &str = "";
pub(super) const LOAD_MODULE: &str = "load_module";
pub(super) const TRUSTED_CAS: &str = "proxy_ssl_trusted_certificate";

/// nginx's default. Only the timeout ends a UDP session, and their number is limited.
const UDP_TIMEOUT_MS_DEFAULT: u64 = 10 * 60 * 1_000;
/// The agent's own directive, at the top level. nginx's `proxy_timeout` would also apply to TCP.
pub(super) const UDP_TIMEOUT: &str = "udp_timeout";

/// A directive at the top level, or directly in a main block.
pub(super) struct Setting {
    pub(super) words: Vec<String>,
    /// The directive as the operator wrote it.
    pub(super) text: String,
    /// The words of each directive in its block, if it is a `server`.
    inner: Vec<Vec<String>>,
    pub(super) source: Source,
}

#[derive(Clone)]
pub(super) struct Source {
    pub(super) path: String,
    pub(super) is_private: bool,
    /// The template includes the file. nginx reads it before the agent's servers.
    pub(super) is_early: bool,
}

impl Setting {
    /// The arguments of each directive with this name in its block.
    pub(super) fn inner(&self, name: &str) -> impl Iterator<Item = &[String]> {
        let split = self.inner.iter().filter_map(|words| words.split_first());
        split.filter_map(move |(first, arguments)| (first == name).then_some(arguments))
    }

    /// Whether this is its only argument. nginx ignores the case of `on` and `off`.
    pub(super) fn has_value(&self, value: &str) -> bool {
        matches!(&self.words[..], [_, only] if only.eq_ignore_ascii_case(value))
    }
}

#[derive(Default)]
pub(super) struct OwnSettings {
    /// The text to merge into the managed file.
    pub(super) text: String,
    /// `text` has a copy of a private file.
    pub(super) has_private_text: bool,
    /// A file in `modules-enabled` that has nginx's only `stream` block.
    pub(super) foreign_stream_block: Option<String>,
    /// By context and name, in nginx's order.
    settings: BTreeMap<&'static str, BTreeMap<String, Vec<Setting>>>,
    udp_timeout_ms: Option<u64>,
}

impl OwnSettings {
    pub(super) fn read(host_state: &HostState) -> Result<Self, InvalidValue> {
        let text = LocalSettings::Nginx.read(host_state)?;
        Self::new(&text, &host_state.nginx_includes)
    }

    pub(super) fn new(text: &str, included: &IncludedFiles) -> Result<Self, InvalidValue> {
        let mut reader = Reader {
            included,
            visited: BTreeSet::new(),
            own: Self::default(),
        };
        reader.add_included(MAIN, MODULES_ENABLED, true);
        reader.add_included("http", CONF_D, true);
        let source = Source {
            path: LocalSettings::Nginx.path().to_owned(),
            is_private: false,
            is_early: false,
        };
        reader.add(MAIN, text, &source);

        let mut own = reader.own;
        (own.text, own.has_private_text) = expand(text, included, &mut BTreeSet::new());
        own.udp_timeout_ms = take_udp_timeout_ms(&mut own.text)?;
        Ok(own)
    }

    pub(super) fn get(&self, context: &str, name: &str) -> &[Setting] {
        let settings = self.settings.get(context).and_then(|it| it.get(name));
        settings.map_or(&[], Vec::as_slice)
    }

    pub(super) fn sets(&self, context: &str, name: &str) -> bool {
        !self.get(context, name).is_empty()
    }

    pub(super) fn sets_to(&self, context: &str, name: &str, value: &str) -> bool {
        self.get(context, name).iter().any(|it| it.has_value(value))
    }

    /// The first argument of the first directive with this name.
    fn value(&self, context: &str, name: &str) -> Option<&str> {
        Some(self.get(context, name).first()?.words.get(1)?)
    }

    /// `None` unless the directive is set to a number. nginx reports an invalid value.
    pub(super) fn number(&self, context: &str, name: &str) -> Option<u64> {
        self.value(context, name)?.parse().ok()
    }

    /// The operator's `proxy_ssl_verify on`, if it has no CAs. nginx accepts that only as long as
    /// nothing is proxied with HTTPS.
    pub(super) fn verification_without_cas(&self) -> Option<&Setting> {
        let setting = self.get("http", "proxy_ssl_verify").first();
        setting.filter(|it| it.has_value("on") && !self.sets("http", TRUSTED_CAS))
    }

    pub(super) fn has_stream_block(&self) -> bool {
        let mut blocks = top_level(&self.text).into_iter();
        blocks.any(|it| matches!(it.main_block(), Some(("stream", _))))
    }

    /// Without [`UDP_TIMEOUT`], the operator's `proxy_timeout` for streams can shorten the default,
    /// but not extend it.
    pub(super) fn udp_timeout_ms(&self) -> u64 {
        self.udp_timeout_ms.unwrap_or_else(|| {
            let own = self.stream_timeout_ms();
            own.map_or(UDP_TIMEOUT_MS_DEFAULT, |ms| ms.min(UDP_TIMEOUT_MS_DEFAULT))
        })
    }

    /// The operator's `proxy_timeout`, if UDP sessions get the default instead.
    pub(super) fn timeout_that_udp_ignores(&self) -> Option<&Setting> {
        let is_ignored = self.udp_timeout_ms.is_none()
            && self.stream_timeout_ms() != Some(self.udp_timeout_ms());
        let setting = self.get("stream", "proxy_timeout").first();
        setting.filter(|_| is_ignored)
    }

    fn stream_timeout_ms(&self) -> Option<u64> {
        parse_short_time_ms(self.value("stream", "proxy_timeout")?)
    }
}

/// The words of the operator's directives with these names in `http`. Invalid settings have none,
/// because they are reported and never applied.
pub fn own_http_directives(host_state: &HostState, names: &[&str]) -> Vec<Vec<String>> {
    let own = OwnSettings::read(host_state).unwrap_or_default();
    let settings = names.iter().flat_map(|name| own.get("http", name));
    settings.map(|it| it.words.clone()).collect()
}

struct Reader<'a> {
    included: &'a IncludedFiles,
    /// Contexts and paths. Files may include each other.
    visited: BTreeSet<(&'static str, &'a str)>,
    own: OwnSettings,
}

impl Reader<'_> {
    fn add(&mut self, context: &'static str, text: &str, source: &Source) {
        for directive in top_level(text) {
            if let Some(pattern) = directive.included_pattern() {
                self.add_included(context, pattern, source.is_early);
            } else if let Some((block, body)) = directive.main_block().filter(|_| context == MAIN) {
                if block == "stream" && source.is_early {
                    self.own.foreign_stream_block = Some(source.path.clone());
                }
                self.add(block, &text[body], source);
            } else if directive.body.is_none() || directive.name() == "server" {
                let by_name = self.own.settings.entry(context).or_default();
                let settings = by_name.entry(directive.name().to_owned()).or_default();
                let inner = top_level(&text[directive.body.unwrap_or_default()]);
                settings.push(Setting {
                    words: directive.words,
                    text: text[directive.range].to_owned(),
                    inner: inner.into_iter().map(|it| it.words).collect(),
                    source: source.clone(),
                });
            }
        }
    }

    fn add_included(&mut self, context: &'static str, pattern: &str, is_early: bool) {
        for file in self.included.get(pattern).into_iter().flatten() {
            if self.visited.insert((context, &file.path)) {
                let source = Source {
                    path: file.path.clone(),
                    is_private: file.is_private,
                    is_early,
                };
                self.add(context, &file.text, &source);
            }
        }
    }
}

/// Replaces each top-level `include` with its files, if nginx would reject their directives at that
/// place. Also returns whether one of those files is private.
fn expand<'a>(
    text: &str,
    included: &'a IncludedFiles,
    visited: &mut BTreeSet<&'a str>,
) -> (String, bool) {
    let must_move = |directive: &Directive| {
        directive.main_block().is_some() || [LOAD_MODULE, UDP_TIMEOUT].contains(&directive.name())
    };
    let mut expanded = String::new();
    let mut is_private = false;
    let mut copied = 0;
    for directive in top_level(text) {
        let files = directive.included_pattern().and_then(|it| included.get(it));
        let mut content = String::new();
        let mut has_private_content = false;
        for IncludedFile {
            path,
            text,
            is_private,
        } in files.into_iter().flatten()
        {
            if visited.insert(path) {
                let (text, has_private_text) = expand(text, included, visited);
                content.extend([&text, "\n"]);
                has_private_content |= *is_private || has_private_text;
            }
        }
        if top_level(&content).iter().any(must_move) {
            expanded.extend([&text[copied..directive.range.start], &content]);
            copied = directive.range.end;
            is_private |= has_private_content;
        }
    }
    expanded.push_str(&text[copied..]);
    (expanded, is_private)
}

/// Removes each [`UDP_TIMEOUT`], which nginx would reject, and returns the last one.
fn take_udp_timeout_ms(text: &mut String) -> Result<Option<u64>, InvalidValue> {
    let mut last = None;
    for (directive, _) in take(text, |it| it.name() == UDP_TIMEOUT) {
        let value = directive.words[1..].join(" ");
        let Some(ms) = parse_short_time_ms(&value).filter(|ms| *ms > 0) else {
            return Err(InvalidValue {
                field: format!("{UDP_TIMEOUT} in {}", LocalSettings::Nginx.path()),
                value: format!("{value:.40}"),
                expected: "time, such as 30s, 5m or 1h",
            });
        };
        last = Some(ms);
    }
    Ok(last)
}

/// A time in nginx's syntax, such as `1m 30s`. `None` if it is invalid, or has a unit above hours.
fn parse_short_time_ms(text: &str) -> Option<u64> {
    let mut rest = text.trim();
    let mut total = 0_u64;
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(
            rest.find(|it: char| !it.is_ascii_digit())
                .unwrap_or(rest.len()),
        );
        let (unit, tail) = tail.split_at(
            tail.find(|it: char| it.is_ascii_digit())
                .unwrap_or(tail.len()),
        );
        let unit_ms: u64 = match unit.trim() {
            "ms" => 1,
            "" | "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            _ => return None,
        };
        total = total.checked_add(unit_ms.checked_mul(number.parse().ok()?)?)?;
        rest = tail;
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(text: &str) -> OwnSettings {
        OwnSettings::new(text, &IncludedFiles::new()).unwrap()
    }

    // rule SVC-18
    #[test]
    fn udp_timeout_is_read_and_hidden_from_nginx() {
        let settings = own("udp_timeout 5s;\na;\nstream { proxy_timeout 1s; }\nudp_timeout 1h;\n");
        assert_eq!(settings.udp_timeout_ms(), 3_600_000);
        assert_eq!(settings.text, "\na;\nstream { proxy_timeout 1s; }\n\n");
        for value in ["", "0", "soon", "-1s", "5s\nworker_processes 2"] {
            let text = format!("udp_timeout {value};");
            let error = OwnSettings::new(&text, &IncludedFiles::new()).err();
            assert!(error.unwrap().field.starts_with("udp_timeout in /etc/"));
        }
    }

    // rule SVC-15
    #[test]
    fn own_timeout_only_shortens_udp_sessions() {
        for (setting, expected) in [
            ("", 600_000),
            ("proxy_timeout 12h;", 600_000),
            ("proxy_timeout 1d;", 600_000),
            ("proxy_timeout soon;", 600_000),
            ("server { proxy_timeout 1s; }", 600_000),
            ("proxy_timeout 30;", 30_000),
            ("proxy_timeout '1m 30s5ms';", 90_005),
        ] {
            assert_eq!(
                own(&format!("stream {{ {setting} }}")).udp_timeout_ms(),
                expected,
                "{setting}"
            );
        }
    }
}
