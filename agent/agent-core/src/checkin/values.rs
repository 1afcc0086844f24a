//! Validates values from the Manager before they are written to a file (SVC-7). No value may
//! contain anything that could end a line, token or block there. Each validator returns the value
//! in its canonical form.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use protocol::text::mask_urls;

/// The length at which an error truncates the value.
const SHOWN_CHARS_MAX: usize = 80;
/// The limits of DNS for one label and for a whole name.
const LABEL_BYTES_MAX: usize = 63;
const HOST_NAME_BYTES_MAX: usize = 253;
/// The length of a URL after its scheme.
const URL_BYTES_MAX: usize = 1024;
/// dnsmasq reads the rest of a line above 1,024 bytes as another option.
const FORWARDER_BYTES_MAX: usize = 1000;
/// The length of a database or account name.
const PLAIN_NAME_BYTES_MAX: usize = 128;
const PASSWORD_BYTES_MAX: usize = 1024;
/// The port for mail submission with implicit TLS (RFC 8314).
const SUBMISSIONS_PORT: u16 = 465;

/// A value that is not safe to write to a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field} is {value:?}, which is not a valid {expected}")]
pub struct InvalidValue {
    /// The field's path, such as `nginx.httpServices[0].externalHostname`.
    pub field: String,
    /// The value, truncated to 80 characters.
    pub value: String,
    /// A description of the valid values.
    pub expected: &'static str,
}

fn invalid(field: String, value: &str, expected: &'static str) -> InvalidValue {
    // A URL, relay or database host may include `user:password@`.
    let value = match value.rsplit_once('@') {
        Some((credentials, rest)) if credentials.contains(':') => format!("{REDACTED}@{rest}"),
        _ => value.to_owned(),
    };
    let value = mask_urls(&value).chars().take(SHOWN_CHARS_MAX).collect();
    InvalidValue {
        field,
        value,
        expected,
    }
}

/// A host name, returned in lower case. Labels consist of letters, digits, `-` and `_` (RFC 1123,
/// plus the underscore that DNS allows).
pub(super) fn name(field: impl Fn() -> String, text: &str) -> Result<String, InvalidValue> {
    let is_label = |label: &str| {
        let in_alphabet = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(in_alphabet)
    };
    let bare = text.trim();
    let bare = bare.strip_suffix('.').unwrap_or(bare);
    if bare.len() <= HOST_NAME_BYTES_MAX && bare.split('.').all(is_label) {
        Ok(bare.to_ascii_lowercase())
    } else {
        Err(invalid(field(), text, "host name"))
    }
}

/// An IP address. A prefix length is dropped.
pub(super) fn address(field: impl Fn() -> String, text: &str) -> Result<IpAddr, InvalidValue> {
    let bare = match text.trim().split_once('/') {
        Some((bare, length)) if length.parse::<u8>().is_ok_and(|bits| bits <= 128) => bare,
        Some(_) => return Err(invalid(field(), text, "address")),
        None => text,
    };
    let address = bare.trim().parse();
    address.map_err(|_| invalid(field(), text, "address"))
}

/// An IPv4 address. A prefix length is dropped.
pub(super) fn ipv4(field: impl Fn() -> String, text: &str) -> Result<Ipv4Addr, InvalidValue> {
    match address(&field, text) {
        Ok(IpAddr::V4(address)) => Ok(address),
        _ => Err(invalid(field(), text, "IPv4 address")),
    }
}

/// A subnet mask, or its length as `24` or `/24`.
pub(super) fn mask(field: impl Fn() -> String, text: &str) -> Result<Ipv4Addr, InvalidValue> {
    let mask = match text.trim().trim_start_matches('/').parse::<u32>() {
        Ok(length @ 1..=32) => Some(u32::MAX << (32 - length)),
        _ => ipv4(&field, text).ok().map(u32::from),
    };
    mask.filter(|it| it.leading_ones() == it.count_ones())
        .map(Ipv4Addr::from)
        .ok_or_else(|| invalid(field(), text, "subnet mask"))
}

pub(super) fn port(field: impl Fn() -> String, text: &str) -> Result<u16, InvalidValue> {
    text.trim()
        .parse()
        .ok()
        .filter(|port| *port > 0)
        .ok_or_else(|| invalid(field(), text, "port"))
}

/// Whether the text consists of letters, digits and the `extra` characters.
fn consists_of(text: &str, extra: &str) -> bool {
    text.chars()
        .all(|c| c.is_ascii_alphanumeric() || extra.contains(c))
}

// The next two check parts of a value that is written unchanged, so they allow no spaces.
fn is_port(text: &str) -> bool {
    consists_of(text, "") && port(String::new, text).is_ok()
}

fn is_name(text: &str) -> bool {
    text.trim() == text && name(String::new, text).is_ok()
}

pub(super) fn split_port(text: &str) -> (&str, Option<&str>) {
    match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    }
}

fn in_brackets(text: &str) -> Option<&str> {
    text.strip_prefix('[')?.strip_suffix(']')
}

/// A MAC address with colons or hyphens; returned with colons.
pub(super) fn mac(field: impl Fn() -> String, text: &str) -> Result<String, InvalidValue> {
    let bytes: Vec<_> = text.trim().split([':', '-']).collect();
    let is_hex_byte = |byte: &&str| {
        (1..=2).contains(&byte.len()) && byte.bytes().all(|digit| digit.is_ascii_hexdigit())
    };
    if bytes.len() == 6 && bytes.iter().all(is_hex_byte) {
        Ok(bytes.join(":"))
    } else {
        Err(invalid(field(), text, "MAC address"))
    }
}

/// An HTTP or HTTPS URL, without a trailing slash.
pub(super) fn server(field: impl Fn() -> String, text: &str) -> Result<String, InvalidValue> {
    let (scheme, rest) = text
        .trim()
        .trim_end_matches('/')
        .split_once("://")
        .unwrap_or_default();
    let scheme = scheme.to_ascii_lowercase();
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (host, port) = split_port(authority);
    let is_host =
        is_name(host) || in_brackets(host).is_some_and(|it| it.parse::<Ipv6Addr>().is_ok());
    if matches!(&*scheme, "http" | "https")
        && is_host
        && port.is_none_or(is_port)
        && rest.len() <= URL_BYTES_MAX
        && consists_of(path, "/._~%-")
    {
        Ok(format!("{scheme}://{rest}"))
    } else {
        Err(invalid(
            field(),
            text,
            "server URL, such as http://10.0.0.9:4180",
        ))
    }
}

/// One of a fixed set of keywords.
pub(super) fn one_of<'a>(
    field: impl Fn() -> String,
    text: &'a str,
    allowed: &[&str],
    expected: &'static str,
) -> Result<&'a str, InvalidValue> {
    if allowed.contains(&text) {
        Ok(text)
    } else {
        Err(invalid(field(), text, expected))
    }
}

/// A value of dnsmasq's `server` option: `[/zone/…/]address[#port][@source]`. After zones, the
/// address may be empty or `#`.
pub(super) fn forwarder(field: impl Fn() -> String, text: &str) -> Result<String, InvalidValue> {
    let text = text.trim();
    let is_server = |text: &str| {
        let (server, source) = text.split_once('@').unwrap_or((text, "any"));
        let (address, port) = server.split_once('#').unwrap_or((server, "53"));
        let (address, scope) = address.split_once('%').unwrap_or((address, "any"));
        address.parse::<IpAddr>().is_ok()
            && is_port(port)
            && is_name(scope)
            && (is_name(source) || source.parse::<IpAddr>().is_ok())
    };
    let is_valid = match text.strip_prefix('/').and_then(|it| it.rsplit_once('/')) {
        Some((zones, server)) => {
            zones.split('/').all(|zone| {
                matches!(zone, "" | "#") || is_name(zone.trim_start_matches(['*', '.']))
            }) && (matches!(server, "" | "#") || is_server(server))
        }
        None => is_server(text),
    };
    if is_valid && text.len() <= FORWARDER_BYTES_MAX {
        Ok(text.to_owned())
    } else {
        Err(invalid(field(), text, "name server address"))
    }
}

/// A database or account name.
pub(super) fn plain(field: impl Fn() -> String, text: &str) -> Result<String, InvalidValue> {
    let in_alphabet =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.' | b'@' | b'+');
    let text = text.trim();
    if (1..=PLAIN_NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(in_alphabet) {
        Ok(text.to_owned())
    } else {
        Err(invalid(field(), text, "name"))
    }
}

/// Replaces a secret in error messages.
const REDACTED: &str = "(not shown)";

/// A password that is written as the last value on a line.
pub(super) fn printable(field: impl Fn() -> String, secret: &str) -> Result<String, InvalidValue> {
    let is_one_line = !secret.chars().any(char::is_control) && secret.trim() == secret;
    if is_one_line && (1..=PASSWORD_BYTES_MAX).contains(&secret.len()) {
        Ok(secret.to_owned())
    } else {
        Err(invalid(field(), REDACTED, "single-line password"))
    }
}

/// A private key as PEM (RFC 7468).
pub(super) fn pem(field: impl Fn() -> String, secret: &str) -> Result<String, InvalidValue> {
    let in_alphabet = |byte: u8| {
        byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'=' | b'-' | b' ' | b'\n')
    };
    let text = secret.trim_start().replace("\r\n", "\n");
    if text.starts_with("-----BEGIN ") && text.bytes().all(in_alphabet) {
        Ok(text.trim_end().to_owned() + "\n")
    } else {
        Err(invalid(field(), REDACTED, "private key in PEM"))
    }
}

/// Postfix's `relayhost`: a comma-separated list of `host` or `[host]`, each with an optional port
/// number or service name.
pub(super) fn relay(field: impl Fn() -> String, text: &str) -> Result<String, InvalidValue> {
    let is_relay = |text: &&str| {
        let (host, port) = split_port(text);
        let is_ipv6 = |address: &str| {
            address
                .to_ascii_lowercase()
                .trim_start_matches("ipv6:")
                .parse::<Ipv6Addr>()
                .is_ok()
        };
        let is_service =
            |it: &str| it.starts_with(|c: char| c.is_ascii_alphabetic()) && consists_of(it, "-_");
        (is_name(host) || in_brackets(host).is_some_and(|it| is_name(it) || is_ipv6(it)))
            && port.is_none_or(|it| is_port(it) || is_service(it))
    };
    // Spaces separate too, unless a part is a bare word, which suggests a typo.
    let is_spaced_list = text
        .split_whitespace()
        .all(|it| it.contains(['.', ':', '[']));
    let relays: Vec<_> = text
        .split(|c| c == ',' || (c == ' ' && is_spaced_list))
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .collect();
    if !relays.is_empty() && relays.iter().all(is_relay) {
        Ok(relays.join(", "))
    } else {
        Err(invalid(
            field(),
            text,
            "relay, such as [relay.example.net]:587",
        ))
    }
}

/// The name or address of a relay from [`relay`].
pub(super) fn relay_host(relay: &str) -> &str {
    let (host, _) = split_port(relay);
    in_brackets(host).unwrap_or(host)
}

/// The address of a relay from [`relay`]; `None` if it has a name.
pub(super) fn relay_address(relay: &str) -> Option<IpAddr> {
    let host = relay_host(relay).to_ascii_lowercase();
    host.trim_start_matches("ipv6:").parse().ok()
}

/// Whether a relay from [`relay`] expects TLS from the first byte (RFC 8314).
pub(super) fn has_implicit_tls(relay: &str) -> bool {
    let (_, port) = split_port(relay);
    let port = port.unwrap_or_default();
    port.parse() == Ok(SUBMISSIONS_PORT) || ["submissions", "smtps", "ssmtp"].contains(&port)
}

/// A SASL user name, which ends at the first colon.
pub(super) fn login(field: impl Fn() -> String, text: &str) -> Result<String, InvalidValue> {
    if text.trim().contains(|c: char| c.is_control() || c == ':') {
        // The colon may be followed by the password.
        Err(invalid(field(), REDACTED, "user name"))
    } else {
        Ok(text.trim().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: [&str; 12] = [
        "", " ", "a;b", "a b", "a{b", "a\nb", "a'b", "a\"b", "$host", "a#b", "../a", "a\0b",
    ];

    // rule SVC-7
    #[test]
    fn svc_7_values_cannot_inject_configuration() {
        let field = || "f".to_owned();
        for text in HOSTILE {
            assert!(name(field, text).is_err(), "{text:?}");
            assert!(address(field, text).is_err(), "{text:?}");
            assert!(ipv4(field, text).is_err(), "{text:?}");
            assert!(mac(field, text).is_err(), "{text:?}");
            assert!(server(field, text).is_err(), "{text:?}");
            assert!(
                server(field, &format!("http://{text}")).is_err(),
                "{text:?}"
            );
            assert!(forwarder(field, text).is_err(), "{text:?}");
            assert!(plain(field, text).is_err(), "{text:?}");
            assert!(relay(field, text).is_err(), "{text:?}");
            assert!(pem(field, text).is_err(), "{text:?}");
        }
        for secret in ["", "a\nb", " a", "a\0"] {
            let error = printable(field, secret).unwrap_err().to_string();
            assert_eq!(
                error,
                "f is \"(not shown)\", which is not a valid single-line password"
            );
        }
        let error = name(|| "nginx.externalDomains[0].name".to_owned(), "a;b").unwrap_err();
        assert_eq!(
            error.to_string(),
            "nginx.externalDomains[0].name is \"a;b\", which is not a valid host name"
        );
    }

    #[test]
    fn errors_do_not_show_embedded_credentials() {
        let errors = [
            relay(String::new, "site:canary@[relay.example.net]:587"),
            name(String::new, "postgres://mail:can@canary@db/accounts"),
            server(String::new, "https://auth.example.com/?token=canary"),
            login(String::new, "site:canary"),
        ];
        for error in errors.map(|it| it.unwrap_err().to_string()) {
            assert!(!error.contains("canary"), "{error}");
        }
    }

    #[test]
    fn values_are_canonicalized() {
        let field = || "f".to_owned();
        assert_eq!(
            name(field, "Web_1.Example.COM").unwrap(),
            "web_1.example.com"
        );
        assert_eq!(
            address(field, "10.254.1.14/24").unwrap(),
            IpAddr::from([10, 254, 1, 14])
        );
        assert!(address(field, "10.254.1.14/x").is_err());
        for url in [
            "http://10.0.0.9:4180",
            "https://auth.example.com",
            "http://[fd00::1]:80",
        ] {
            assert_eq!(server(field, url).unwrap(), url);
            assert_eq!(server(field, &format!("{url}/")).unwrap(), url);
            assert!(server(field, &format!("{url}/path")).is_ok());
            assert!(server(field, &format!("{url}/$uri")).is_err());
        }
        assert_eq!(
            forwarder(field, " 192.0.2.53#5353 ").unwrap(),
            "192.0.2.53#5353"
        );
        for server in [
            "[relay.example.net]:587",
            "relay.example.net",
            "10.0.0.7:25",
            "[relay.example.net]:submission",
            "[ipv6:2001:db8::1]:25",
            "[a.example]:25, b.example",
        ] {
            assert_eq!(relay(field, server).unwrap(), server);
        }
        let key = "-----BEGIN PRIVATE KEY-----\r\nab+/=\r\n-----END PRIVATE KEY-----";
        assert!(
            pem(field, key)
                .unwrap()
                .ends_with("=\n-----END PRIVATE KEY-----\n")
        );
        assert!(mac(field, "BC:24:11:00:00:01").is_ok());
        assert!(mac(field, "BC:24:11:00:00").is_err());
    }
}
