//! Parses the `NAME=VALUE` lines of `/etc/environment`, and of a unit's `EnvironmentFile`.

use std::collections::BTreeMap;

pub(crate) fn parse(bytes: &[u8]) -> BTreeMap<String, String> {
    // Other programs' lines may be in any encoding.
    let text = String::from_utf8_lossy(bytes);
    let parse_line = |line: &str| {
        let (name, value) = line
            .trim_start_matches('\u{feff}')
            .trim()
            .trim_start_matches("export ")
            .split_once('=')?;
        let value = value.trim();
        let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
        let value = unquoted('"').or(unquoted('\'')).unwrap_or(value);
        Some((name.trim().to_owned(), value.to_owned()))
    };
    text.split(['\n', '\r']).filter_map(parse_line).collect()
}
