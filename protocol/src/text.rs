//! Makes text from a server or a user safe to print, and describes response headers that an agent
//! cannot work with.

mod invisible;

pub use self::invisible::{SourceLine, describe_invisible};

use std::fmt::Write as _;

/// The length to which a message cuts a header value that it quotes.
const QUOTED_BYTES_MAX: usize = 160;

/// Escapes control characters as JSON does, so that the text stays on one line and cannot control a
/// terminal.
pub fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' => escaped.push_str(r"\n"),
            '\r' => escaped.push_str(r"\r"),
            '\t' => escaped.push_str(r"\t"),
            // The ranges are Unicode's line separators and changes of text direction.
            c if c.is_control()
                || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') =>
            {
                let _ = write!(escaped, r"\u{:04x}", u32::from(c));
            }
            c => escaped.push(c),
        }
    }
    escaped
}

/// [`escape_controls`] for text of several lines, whose line feeds and tabs stay.
pub fn escape_controls_in_lines(text: &str) -> String {
    let parts = text.split_inclusive(['\n', '\t']).map(|part| {
        let content = part.trim_end_matches(['\n', '\t']);
        escape_controls(content) + &part[content.len()..]
    });
    parts.collect()
}

/// Replaces the credentials and the query of a URL with `…`. The URL may be relative or invalid.
pub fn mask_url(url: &str) -> String {
    let (scheme, rest) = match url.split_once("//") {
        Some((scheme, _)) if !scheme.contains(['/', '?', '@']) => url.split_at(scheme.len() + 2),
        _ => ("", url),
    };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    // An apparently invalid port is the start of a password with an unescaped `/`, `?` or `#`.
    let has_invalid_port = authority
        .rsplit_once(':')
        .is_some_and(|(_, port)| !port.contains([']', '@']) && port.parse::<u16>().is_err());
    let credentials_end = if has_invalid_port {
        rest.rfind('@')
    } else {
        authority.rfind('@')
    };
    let (credentials, rest) = credentials_end.map_or(("", rest), |at| ("…", &rest[at..]));
    match rest.split_once('?') {
        Some((path, query)) if !query.is_empty() => format!("{scheme}{credentials}{path}?…"),
        _ => format!("{scheme}{credentials}{rest}"),
    }
}

/// Applies [`mask_url`] to every absolute URL in a text.
pub fn mask_urls(text: &str) -> String {
    let mut parts = text.split("://");
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let word = part.split(char::is_whitespace).next().unwrap_or_default();
        let url = word.trim_end_matches(['"', '\'', '`', ')', ']', '>', ',', ';', ':', '.']);
        masked.push(':');
        masked.push_str(&mask_url(&format!("//{url}")));
        masked.push_str(&part[url.len()..]);
    }
    masked
}

/// Text for one line of a log or a terminal: [`mask_urls`] and [`escape_controls`].
pub fn printable(text: &str) -> String {
    escape_controls(&mask_urls(text))
}

/// Names the destination of a redirect.
pub fn describe_redirect(status: u16, headers: &[(&str, &[u8])]) -> Option<String> {
    let location = header(headers, "location").filter(|_| (300..400).contains(&status))?;
    Some(format!("redirected to {}", quote(&mask_url(&location))))
}

/// Names the compression of a body that could not be parsed.
pub fn describe_compression(headers: &[(&str, &[u8])]) -> Option<String> {
    let coding = header(headers, "content-encoding")
        .filter(|coding| !coding.is_empty() && !coding.eq_ignore_ascii_case("identity"))?;
    Some(format!(
        "the body is compressed (Content-Encoding: {}); turn off response compression in the server or its proxy",
        quote(&coding)
    ))
}

fn header(headers: &[(&str, &[u8])], name: &str) -> Option<String> {
    let (_, value) = headers
        .iter()
        .find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    Some(String::from_utf8_lossy(value).trim().to_owned())
}

/// The start of a header value, in a form that is safe to print.
fn quote(text: &str) -> String {
    escape_controls(&text[..text.floor_char_boundary(QUOTED_BYTES_MAX)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        let text = "ü\u{1b}[2J\r\n\ta\u{9b}\u{202e}";
        assert_eq!(escape_controls(text), r"ü\u001b[2J\r\n\ta\u009b\u202e");
        assert_eq!(
            escape_controls_in_lines(text),
            "ü\\u001b[2J\\r\n\ta\\u009b\\u202e"
        );
    }

    #[test]
    fn credentials_and_queries_are_masked() {
        for (url, masked) in [
            ("https://h:8443/a@b", "https://h:8443/a@b"),
            ("https://[::1]/a@b", "https://[::1]/a@b"),
            ("https://me:pw@h/a@b?key=pw", "https://…@h/a@b?…"),
            ("https://me:p@w@h:1", "https://…@h:1"),
            ("https://me:p/w?x#y@h/a", "https://…@h/a"),
            ("https://me:p w@h", "https://…@h"),
            ("me:pw@h/a", "…@h/a"),
            ("//me:pw@h", "//…@h"),
            ("/login?next=//pw", "/login?…"),
        ] {
            assert_eq!(mask_url(url), masked);
            assert_eq!(mask_url(masked), masked);
        }
    }

    #[test]
    fn urls_are_masked_inside_text() {
        for (text, masked) in [
            ("is a@b at http://h? no", "is a@b at http://h? no"),
            (
                "cmd:curl 'https://me:p'w@h/t?k=pw': failed",
                "cmd:curl 'https://…@h/t?…': failed",
            ),
            ("http://a:pw@h/,http://b:pw@i", "http://…@h/,http://…@i"),
            ("://", "://"),
        ] {
            assert_eq!(mask_urls(text), masked);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_can_be_masked(text in "(://|[/:@?# aü.])*") {
            let masked = mask_urls(&text);
            proptest::prop_assert!(text.contains(['@', '?']) || masked == text);
        }
    }
}
