//! Merges the operator's nginx settings into the rendered template (SVC-15).
//!
//! nginx allows each main block once, and rejects most repeated directives. The content of the
//! operator's `events`, `http` and `stream` therefore goes into the agent's block, and replaces its
//! directives of the same name.
//!
//! A directive in one of the agent's servers would win over the operator's. If the template marks
//! it as a default, it is removed. Otherwise it stays, and the operator's is named as ineffective.
//!
//! The template has one directive on each line.

use std::collections::{BTreeMap, BTreeSet};

use super::directives::{take, top_level};
use super::own_settings::{LOAD_MODULE, MAIN, OwnSettings, Setting, UDP_TIMEOUT};
use super::ports::{HTTPS_PORT, Listener};
use crate::checkin::local_settings::LocalSettings;

/// Ends the line of a directive in a server that the operator's replaces.
const DEFAULT_MARK: &str = "; # default";
/// The operator's directives go before this comment in a main block.
const LAST_PART: &str = "# These come last";
const SET_HEADER: &str = "proxy_set_header";
/// nginx rejects these after the first `map`, which `conf.d` may have.
const BEFORE_MAPS: [&str; 2] = ["map_hash_bucket_size", "map_hash_max_size"];
/// These replace only the agent's directive with the same first argument.
const REPEATABLE: [&str; 8] = [
    "error_log",
    "log_format",
    "access_log",
    "proxy_cache_path",
    "add_header",
    "limit_conn",
    "limit_conn_zone",
    SET_HEADER,
];
/// The operator's value applies to the services. The agent's is only for error pages,
/// authentication servers or UDP.
const NOT_NAMED: [&str; 6] = [
    "client_max_body_size",
    "ssi",
    "proxy_set_header host",
    "proxy_ssl_name",
    "proxy_ssl_server_name",
    "proxy_timeout",
];
/// nginx ignores these for a response that it does not buffer.
const NEED_BUFFERING: [&str; 5] = [
    "limit_rate",
    "proxy_limit_rate",
    "proxy_cache",
    "proxy_store",
    "proxy_max_temp_file_size",
];

pub(super) struct Merged {
    pub(super) content: String,
    /// The content has text from a file that other users cannot read.
    pub(super) is_private: bool,
    /// A message for each of the operator's directives that does not take effect.
    pub(super) ineffective: Vec<String>,
}

pub(super) fn merge(own: &OwnSettings, rendered: &str) -> Merged {
    let mut rest = own.text.clone();
    let modules = take(&mut rest, |it| it.name() == LOAD_MODULE);
    let modules = modules
        .into_iter()
        .filter(|(directive, _)| !is_enabled_module(own, &directive.words))
        .map(|(_, text)| text + "\n");
    let mut bodies: BTreeMap<&str, String> = BTreeMap::new();
    for (directive, text) in take(&mut rest, |it| it.main_block().is_some()) {
        if let Some((name, body)) = directive.main_block() {
            let offset = directive.range.start;
            let body = &text[body.start - offset..body.end - offset];
            bodies.entry(name).or_default().extend([body, "\n"]);
        }
    }

    let mut merger = Merger {
        own,
        modules: modules.collect(),
        bodies,
        blocks: Vec::new(),
        content: String::with_capacity(rendered.len()),
        is_private: own.has_private_text,
        ineffective: BTreeMap::new(),
    };
    for line in rendered.split_inclusive('\n') {
        merger.add_line(line);
    }
    // nginx reports an unfinished directive or a stray brace in this text.
    merger.add_own_text(&rest);
    Merged {
        content: merger.content,
        is_private: merger.is_private,
        ineffective: merger.ineffective.into_values().collect(),
    }
}

/// Whether `modules-enabled` loads the same module. nginx rejects a second `load_module`.
fn is_enabled_module(own: &OwnSettings, words: &[String]) -> bool {
    let file_name = |words: &[String]| Some(words.get(1)?.rsplit('/').next()?.to_owned());
    let mut loaded = own.get(MAIN, LOAD_MODULE).iter();
    loaded.any(|it| it.source.is_early && file_name(&it.words) == file_name(words))
}

/// What two directives have in common if one replaces the other.
fn key(words: &[String]) -> String {
    match words {
        [name, first, ..] if REPEATABLE.contains(&name.as_str()) => {
            format!("{name} {}", first.to_ascii_lowercase())
        }
        _ => words.first().cloned().unwrap_or_default(),
    }
}

/// A block of the template that is still open.
struct Block<'a> {
    /// Its first line, without the brace.
    title: &'a str,
    /// It sets the headers for a backend, so it inherits none of the operator's.
    forwards: bool,
    /// The keys of its directives that win over the operator's.
    kept: BTreeSet<String>,
}

struct Merger<'a> {
    own: &'a OwnSettings,
    /// The operator's text that is not placed yet.
    modules: String,
    bodies: BTreeMap<&'a str, String>,
    blocks: Vec<Block<'a>>,
    content: String,
    is_private: bool,
    /// By key and file, so that many services give one message.
    ineffective: BTreeMap<(String, &'a str), String>,
}

impl<'a> Merger<'a> {
    fn context(&self) -> &'a str {
        self.blocks.first().map_or(MAIN, |block| block.title)
    }

    fn add_line(&mut self, line: &'a str) {
        let text = line.trim();
        if let Some(title) = text.strip_suffix(" {") {
            return self.open_block(title, line);
        }
        if text == "}" {
            self.close_block();
        } else if text.starts_with(LAST_PART) {
            self.add_own_body();
        } else if self.is_replaced(text) {
            return;
        }
        self.content.push_str(line);
    }

    fn open_block(&mut self, title: &'a str, line: &str) {
        // nginx rejects a `load_module` after the first block.
        let modules = std::mem::take(&mut self.modules);
        self.add_own_text(&modules);
        self.content.push_str(line);
        if self.blocks.is_empty()
            && let Some(body) = self.bodies.get_mut(title)
        {
            for (_, text) in take(body, |it| BEFORE_MAPS.contains(&it.name())) {
                self.content.extend(["    ", &text, "\n"]);
            }
        }
        self.blocks.push(Block {
            title,
            forwards: false,
            kept: BTreeSet::new(),
        });
    }

    fn close_block(&mut self) {
        if self.blocks.len() == 1 {
            self.add_own_body();
        }
        let Some(block) = self.blocks.pop().filter(|block| block.forwards) else {
            return;
        };
        for header in self.own.get("http", SET_HEADER) {
            if !block.kept.contains(&key(&header.words)) {
                self.content.extend(["        ", &header.text, "\n"]);
                self.is_private |= header.source.is_private;
            }
        }
    }

    fn add_own_body(&mut self) {
        let body = self.bodies.remove(self.context()).unwrap_or_default();
        self.add_own_text(&body);
    }

    fn add_own_text(&mut self, text: &str) {
        if !text.trim().is_empty() {
            self.content.push_str(&LocalSettings::Nginx.heading());
            self.content.push_str(text);
        }
    }

    /// Whether the operator's settings replace a line of the template. If the line wins instead,
    /// they are named as ineffective.
    fn is_replaced(&mut self, line: &str) -> bool {
        let (own, context) = (self.own, self.context());
        let (name, arguments) = line.split_once(' ').unwrap_or_default();
        let is_default = self.blocks.len() <= 1 || line.ends_with(DEFAULT_MARK);
        match name {
            // nginx derives a value that fits the operator's buffers.
            "proxy_busy_buffers_size" => {
                let names = [name, "proxy_buffers", "proxy_buffer_size"];
                return names.iter().any(|name| own.sets(context, name));
            }
            // In an upstream, this is no block.
            "server" => return false,
            "server_name" => self.name_hidden_servers(arguments.trim_end_matches(';')),
            "proxy_buffering" => self.name_settings_that_need_buffering(),
            "proxy_timeout" => self.name_timeout_that_udp_ignores(),
            _ => {}
        }
        if !own.sets(context, name) {
            return false;
        }

        let words = top_level(line).pop().map(|it| it.words).unwrap_or_default();
        let line_key = key(&words);
        let mut settings = own.get(context, name).iter();
        let setting = settings.find(|it| key(&it.words) == line_key);
        let Some(block) = self.blocks.last_mut() else {
            return setting.is_some();
        };
        if is_default {
            block.forwards |= name == SET_HEADER;
            return setting.is_some();
        }
        if let Some(setting) = setting {
            let title = block.title;
            block.kept.insert(line_key.clone());
            if setting.words != words && !NOT_NAMED.contains(&line_key.as_str()) {
                let reason = format!("in the agent's `{title}` blocks that set their own value");
                self.name(line_key, setting, &reason);
            }
        }
        false
    }

    /// Of two servers with the same name and port, nginx uses the first.
    fn name_hidden_servers(&mut self, name: &str) {
        for server in self.own.get("http", "server") {
            let mut names = server.inner("server_name").flatten();
            let mut listeners = server.inner("listen").filter_map(Listener::parse);
            if !server.source.is_early
                && names.any(|it| it.eq_ignore_ascii_case(name))
                && listeners.any(|it| it.is_on_all_addresses && it.ports.contains(&HTTPS_PORT))
            {
                let reason = "because the agent's server for that name comes first; to replace it, move yours to /etc/nginx/conf.d";
                self.name(format!("server_name {name}"), server, reason);
            }
        }
    }

    fn name_settings_that_need_buffering(&mut self) {
        let own = self.own;
        for name in NEED_BUFFERING {
            for setting in own.get("http", name) {
                let is_off = setting.has_value("off") || setting.has_value("0");
                if !is_off && !own.sets_to("http", "proxy_buffering", "on") {
                    let reason = "for the services, unless you also set `proxy_buffering on;`";
                    self.name(name.to_owned(), setting, reason);
                }
            }
        }
    }

    fn name_timeout_that_udp_ignores(&mut self) {
        if let Some(setting) = self.own.timeout_that_udp_ignores() {
            let reason = format!("for UDP sessions; set `{UDP_TIMEOUT}` for them");
            self.name("proxy_timeout".to_owned(), setting, &reason);
        }
    }

    /// Names a setting as ineffective, without its value, which may be a secret.
    fn name(&mut self, key: String, setting: &'a Setting, reason: &str) {
        let path = &setting.source.path;
        self.ineffective
            .entry((key, path))
            .or_insert_with_key(|(key, _)| format!("`{key}` in {path} is ineffective {reason}"));
    }
}
