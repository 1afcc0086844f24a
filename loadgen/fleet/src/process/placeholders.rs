//! The placeholders in `--command`.
//!
//! Only values without a special character are inserted. They need no quoting, so they stay text in
//! any position: inside quotes, in a here-document, and in the script of a nested shell.

use super::command::{CHECK_IN, PBX, variable};

/// A placeholder in `--command` cannot be replaced.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PlaceholderError {
    #[error("--command: the placeholder {name} is misspelt; write {{{name}}}")]
    Misspelt { name: String },
    #[error("--command: unknown placeholder {{{name}}}; use {}, or put a space after the brace", known.join(", "))]
    Unknown {
        name: String,
        known: &'static [&'static str],
    },
    #[error("--command: {{binary}} needs --install FILE")]
    NoBinary,
    #[error(
        "--command: the value of {{{name}}} has characters that a shell interprets; write \"${}\" instead",
        variable(name)
    )]
    SpecialCharacters { name: String },
}

/// Whether no shell gives any character of `text` a meaning inside a word.
pub(super) fn is_plain(text: &str) -> bool {
    // Base64 padding cannot make an argument an assignment with a value.
    let unpadded = text.trim_end_matches('=');
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "/._-+:,@%".contains(char);
    !unpadded.is_empty() && unpadded.chars().all(is_plain)
}

/// Whether `name` is a setting of either protocol but for a typing error, or extends one, as
/// `state_dir` does.
fn resembles_setting(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    PBX.iter().chain(CHECK_IN).any(|setting| {
        let is_typo = name.get(..1) == setting.get(..1)
            && strsim::osa_distance(&name, setting) <= 1 + setting.len() / 7;
        is_typo || name.split(['_', '-', '.']).any(|it| it == *setting)
    })
}

/// Whether the next word is the unquoted value of a long option or a variable. Other languages'
/// braces are not found there.
fn expects_value(script: &str) -> bool {
    let last = script.split_whitespace().next_back().unwrap_or_default();
    (last.starts_with("--") || last.ends_with('=')) && !last.contains(['\'', '"'])
}

/// Replaces each `{name}` by its value. Other braces belong to the shell or to a program such as
/// awk, unless they look like a mistake.
pub(super) fn expand(
    command: &str,
    names: &'static [&'static str],
    value: impl Fn(&str) -> Result<String, PlaceholderError>,
) -> Result<String, PlaceholderError> {
    let is_name_char = |it: char| it.is_ascii_alphanumeric() || "_-.".contains(it);
    let mut parts = command.split('{');
    let mut previous = parts.next().unwrap_or_default();
    let mut script = previous.to_owned();

    for part in parts {
        let text = part.trim_start_matches(' ');
        let (name, rest) = text.split_at(text.find(|it| !is_name_char(it)).unwrap_or(text.len()));
        let is_known = names.contains(&name);
        let tail = rest.strip_prefix('}').filter(|_| text.len() == part.len());

        let is_variable = previous.ends_with('$');
        let is_misspelt = is_known
            && match (is_variable, tail) {
                (true, _) => !command.contains(&format!("{name}=")),
                (false, Some(tail)) => script.ends_with('{') && tail.starts_with('}'),
                // `{ node agent.js; }` is a group, and `{dir,url}` a list.
                (false, None) if text.len() < part.len() => rest.trim_start().starts_with('}'),
                (false, None) => !rest.starts_with([',', ':']),
            };

        match tail.filter(|_| !is_variable && name.starts_with(char::is_alphabetic)) {
            // A variable of `curl --write-out`, which also has `%{url}`.
            _ if previous.ends_with('%') => script.extend(["{", part]),
            _ if is_misspelt => {
                return Err(PlaceholderError::Misspelt {
                    name: name.to_owned(),
                });
            }
            Some(tail) if is_known => script.extend([&value(name)?, tail]),
            Some(_)
                if !name.contains("..") && (resembles_setting(name) || expects_value(&script)) =>
            {
                return Err(PlaceholderError::Unknown {
                    name: name.to_owned(),
                    known: names,
                });
            }
            _ => script.extend(["{", part]),
        }
        previous = part;
    }
    Ok(script)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(command: &str) -> Result<String, PlaceholderError> {
        expand(command, &["dir", "node"], |_| Ok("/a".to_owned()))
    }

    #[test]
    fn shell_syntax_is_kept() {
        let shell = "%{http_code} %{dir} awk '{print}' {print} jq '{code}' ${HOME} {1,2} {a..c} {} { node a.js; } dir=b; ${dir} '{\"node\":1}'";
        assert_eq!(
            expanded(&format!("{{dir}}/x \"{{dir}}\" {shell}")),
            Ok(format!("/a/x \"/a\" {shell}"))
        );
    }

    #[test]
    fn misspelt_placeholders_are_rejected() {
        for command in [
            "{dri}",
            "{DIR}",
            "{state_dir}",
            "{site_id}",
            "--port {port}",
            "{dir2}",
            "{ca.file}",
            "{ dir }",
            "{dir }",
            "{dir",
            "{dir)",
            "{{dir}}",
            "${dir}",
        ] {
            assert!(expanded(command).is_err(), "{command}");
        }
    }
}
