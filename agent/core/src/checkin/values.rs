//! What a value of the Manager may be made of, before it stands in a file (SVC-7): nothing that could end a line, a word or a block
//! there. Who reads a value gets it in its one spelling.

use core::net::{IpAddr, Ipv4Addr};

/// A value that must not stand in a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field} is {value:?}, which is not a valid {expected}")]
pub struct Unfit {
    /// Where it stands: `nginx.httpServices[0].externalHostname`.
    pub field: String,
    /// The value, cut.
    pub value: String,
    /// What it should be.
    pub expected: &'static str,
}

fn unfit(field: String, value: &str, expected: &'static str) -> Unfit {
    let value = value.chars().take(80).collect();
    Unfit {
        field,
        value,
        expected,
    }
}

/// A name of hosts: labels of letters, digits, `-` and `_` (RFC 1123, and what DNS has besides), in lower case.
pub fn name(field: impl Fn() -> String, text: &str) -> Result<String, Unfit> {
    let is_label = |label: &str| {
        let in_alphabet = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..=63).contains(&label.len())
            && label.bytes().all(in_alphabet)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    match text.len() <= 253 && text.split('.').all(is_label) {
        true => Ok(text.to_ascii_lowercase()),
        false => Err(unfit(field(), text, "host name")),
    }
}

/// An address, which may carry the length of its network; that is cut off.
pub fn address(field: impl Fn() -> String, text: &str) -> Result<IpAddr, Unfit> {
    let bare = match text.split_once('/') {
        Some((bare, length)) if length.parse::<u8>().is_ok_and(|bits| bits <= 128) => bare,
        Some(_) => return Err(unfit(field(), text, "address")),
        None => text,
    };
    let address = bare.trim().parse();
    address.map_err(|_| unfit(field(), text, "address"))
}

/// An IPv4 address.
pub fn ipv4(field: impl Fn() -> String, text: &str) -> Result<Ipv4Addr, Unfit> {
    let address = text.trim().parse();
    address.map_err(|_| unfit(field(), text, "IPv4 address"))
}

/// The address of a network card: six bytes in hex.
pub fn mac(field: impl Fn() -> String, text: &str) -> Result<String, Unfit> {
    let is_byte = |part: &str| part.len() == 2 && part.bytes().all(|b| b.is_ascii_hexdigit());
    match text.split(':').count() == 6 && text.split(':').all(is_byte) {
        true => Ok(text.to_owned()),
        false => Err(unfit(field(), text, "MAC address")),
    }
}

/// Another server's address as `http://host:port`, without a path.
pub fn server(field: impl Fn() -> String, text: &str) -> Result<String, Unfit> {
    let expected = "server URL, such as http://10.0.0.9:4180";
    let bare = text.strip_suffix('/').unwrap_or(text);
    let place = ["http://", "https://"]
        .iter()
        .find_map(|scheme| bare.strip_prefix(scheme))
        .ok_or_else(|| unfit(field(), text, expected))?;
    let (host, port) = match place.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (place, None),
    };
    let is_port = port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port > 0));
    let is_host = match host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
    {
        Some(v6) => v6.parse::<core::net::Ipv6Addr>().is_ok(),
        None => name(&field, host).is_ok(),
    };
    match is_host && is_port {
        true => Ok(bare.to_owned()),
        false => Err(unfit(field(), text, expected)),
    }
}

/// One word of several.
pub fn word<'a>(
    field: impl Fn() -> String,
    text: &'a str,
    words: &[&str],
    expected: &'static str,
) -> Result<&'a str, Unfit> {
    match words.contains(&text) {
        true => Ok(text),
        false => Err(unfit(field(), text, expected)),
    }
}

/// Who answers questions about names: an address, and a port behind `#`.
pub fn forwarder(field: impl Fn() -> String, text: &str) -> Result<String, Unfit> {
    let text = text.trim();
    let (bare, port) = match text.split_once('#') {
        Some((bare, port)) => (bare, Some(port)),
        None => (text, None),
    };
    let is_port = port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port > 0));
    match bare.parse::<IpAddr>().is_ok() && is_port {
        true => Ok(text.to_owned()),
        false => Err(unfit(field(), text, "name server address")),
    }
}

/// A name in a database or of an account.
pub fn plain(field: impl Fn() -> String, text: &str) -> Result<String, Unfit> {
    let in_alphabet =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.' | b'@' | b'+');
    match (1..=128).contains(&text.len()) && text.bytes().all(in_alphabet) {
        true => Ok(text.to_owned()),
        false => Err(unfit(field(), text, "name")),
    }
}

/// What a refusal shows in the place of a secret.
const HIDDEN: &str = "(not shown)";

/// A password that ends a line.
pub fn printable(field: impl Fn() -> String, secret: &str) -> Result<String, Unfit> {
    let is_one_line = !secret.chars().any(char::is_control) && secret.trim() == secret;
    match is_one_line && (1..=1024).contains(&secret.len()) {
        true => Ok(secret.to_owned()),
        false => Err(unfit(field(), HIDDEN, "single-line password")),
    }
}

/// A private key as PEM (RFC 7468).
pub fn pem(field: impl Fn() -> String, secret: &str) -> Result<String, Unfit> {
    let in_alphabet = |byte: u8| {
        byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'=' | b'-' | b' ' | b'\n')
    };
    let text = secret.replace("\r\n", "\n");
    match text.starts_with("-----BEGIN ") && text.bytes().all(in_alphabet) {
        true => Ok(text.trim_end().to_owned() + "\n"),
        false => Err(unfit(field(), HIDDEN, "private key in PEM")),
    }
}

/// A server that takes mail, with a port behind `:`; in brackets it is asked itself, and not who takes mail for that name.
pub fn relay(field: impl Fn() -> String, text: &str) -> Result<String, Unfit> {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, Some(port)),
        None => (text, None),
    };
    let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let is_port = port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port > 0));
    match name(&field, bare.unwrap_or(host)).is_ok() && is_port {
        true => Ok(text.to_owned()),
        false => Err(unfit(
            field(),
            text,
            "relay, such as [relay.example.net]:587",
        )),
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
    fn svc_7_no_value_can_change_what_stands_around_it() {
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
            let refused = printable(field, secret).unwrap_err().to_string();
            assert_eq!(
                refused,
                "f is \"(not shown)\", which is not a valid single-line password"
            );
        }
        let refused = name(|| "nginx.externalDomains[0].name".to_owned(), "a;b").unwrap_err();
        assert_eq!(
            refused.to_string(),
            "nginx.externalDomains[0].name is \"a;b\", which is not a valid host name"
        );
    }

    #[test]
    fn values_have_one_spelling() {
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
            assert!(server(field, &format!("{url}/path")).is_err());
        }
        assert_eq!(
            forwarder(field, " 192.0.2.53#5353 ").unwrap(),
            "192.0.2.53#5353"
        );
        for server in [
            "[relay.example.net]:587",
            "relay.example.net",
            "10.0.0.7:25",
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
