//! The files that nginx's `include` directives name. The host reads them, so that the agent knows
//! all of the operator's settings (SVC-15).

use std::collections::BTreeMap;

use super::directives::{BLOCKS, Directive, top_level};
use crate::checkin::host_task::HostState;
use crate::checkin::local_settings::LocalSettings;

/// The template includes these at the top level and in `http`.
pub(super) const MODULES_ENABLED: &str = "/etc/nginx/modules-enabled/*.conf";
pub(super) const CONF_D: &str = "/etc/nginx/conf.d/*.conf";

/// The files that each pattern matches, in nginx's order.
pub(crate) type IncludedFiles = BTreeMap<String, Vec<IncludedFile>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncludedFile {
    pub path: String,
    pub text: String,
    /// Other users cannot read it, so it may contain secrets.
    pub is_private: bool,
}

/// Finds all included files, at any depth. `read` returns the files that a pattern matches.
pub fn follow_includes(
    host_state: &HostState,
    mut read: impl FnMut(&str) -> Vec<IncludedFile>,
) -> IncludedFiles {
    // Invalid settings are reported, and never applied.
    let settings = LocalSettings::Nginx.read(host_state).unwrap_or_default();
    let mut pending = patterns(&settings);
    pending.extend([MODULES_ENABLED, CONF_D].map(str::to_owned));

    let mut included = IncludedFiles::new();
    while let Some(pattern) = pending.pop() {
        included.entry(pattern).or_insert_with_key(|pattern| {
            let files = read(pattern);
            pending.extend(files.iter().flat_map(|file| patterns(&file.text)));
            files
        });
    }
    included
}

/// The patterns that a text includes outside all blocks, and directly in the main blocks.
fn patterns(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for directive in top_level(text) {
        found.extend(directive.included_pattern().map(str::to_owned));
        if let Some(body) = directive.body.clone()
            && BLOCKS.contains(&directive.name())
        {
            let inner = top_level(&text[body]);
            let inner = inner.iter().filter_map(Directive::included_pattern);
            found.extend(inner.map(str::to_owned));
        }
    }
    found
}
