//! Chooses the part of a response that is not JSON that may be shown.

/// A proxy's message fits. A framework's debug page, which lists settings and variables, does not.
pub(super) const MESSAGE_BYTES_MAX: usize = 1 << 10;

/// A short error message, or else the title of an HTML page. It is not redacted.
pub fn error_text(status: u16, body: &[u8]) -> Option<&str> {
    let text = str::from_utf8(body).ok()?.trim();
    // Broken JSON can have any field.
    if status >= 400
        && (1..=MESSAGE_BYTES_MAX).contains(&text.len())
        && !text.contains("{\"")
        && !text.starts_with(['{', '['])
    {
        return Some(text);
    }
    title(text)
}

pub(super) fn title(text: &str) -> Option<&str> {
    let (_, after_tag) = text.split_once("<title>")?;
    let (title, _) = after_tag.split_once("</title>")?;
    (text.starts_with('<') && title.len() <= MESSAGE_BYTES_MAX).then(|| title.trim())
}
