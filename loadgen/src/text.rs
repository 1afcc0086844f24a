//! Formatting that several commands share.

pub(crate) use fleet::process::command::quoted;

/// Quotes a path for the shell, so that `loadgen` does not take it for an option either.
pub(crate) fn quoted_file(file: &str) -> String {
    if file.starts_with('-') {
        quoted(&format!("./{file}"))
    } else {
        quoted(file)
    }
}
