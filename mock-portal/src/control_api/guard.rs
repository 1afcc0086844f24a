//! Access control for the control API. The API can revoke a whole fleet, so a web page must not be
//! able to call it.
//!
//! Without a token, the API listens on loopback and serves only its own user and root. The `Host`
//! header must also name a loopback address, or a page whose domain resolves to 127.0.0.1 would get
//! access (DNS rebinding). A token replaces these checks. In both cases, writes from a browser
//! must be same-origin.

use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use http::header::{AUTHORIZATION, HOST, ORIGIN};
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method};
use protocol::hash::Sha256Hex;
use ring::rand::SystemRandom;
use tempfile::TempPath;

use super::error::{Code, ControlApiError};
use super::peer::{Client, is_trusted};

/// The bearer token of the control API. `Debug` redacts it.
#[derive(Clone, PartialEq, Eq)]
pub struct LabToken {
    text: String,
    /// Where the user finds a token that the server has generated.
    file: Option<PathBuf>,
}

/// The text cannot be used as a bearer token. The message does not include the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid lab token: it must be 8 to 200 visible ASCII characters")]
pub struct InvalidLabToken;

impl std::str::FromStr for LabToken {
    type Err = InvalidLabToken;

    fn from_str(text: &str) -> Result<Self, InvalidLabToken> {
        let is_valid =
            (8..=200).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
        if is_valid {
            Ok(Self {
                text: text.to_owned(),
                file: None,
            })
        } else {
            Err(InvalidLabToken)
        }
    }
}

impl std::fmt::Debug for LabToken {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("LabToken(redacted)")
    }
}

impl LabToken {
    /// Creates a random token in a file that only this user can read. Dropping the path deletes it.
    pub(crate) fn generate() -> io::Result<(Self, TempPath)> {
        let random = ring::rand::generate::<[u8; 32]>(&SystemRandom::new())
            .map_err(|_| io::Error::other("the system's random source failed"))?;
        let text = Sha256Hex::of(&random.expose()).to_string();
        let mut file = tempfile::Builder::new()
            .prefix("mock-portal-token-")
            .tempfile()?;
        file.write_all(text.as_bytes())?;
        let token = Self {
            text,
            file: Some(file.path().to_owned()),
        };
        Ok((token, file.into_temp_path()))
    }

    fn hint(&self) -> String {
        let hint = "send Authorization: Bearer TOKEN";
        match &self.file {
            Some(file) => format!("{hint}; the token is in {}", file.display()),
            None => hint.to_owned(),
        }
    }

    /// Compares in constant time, so that timing does not reveal how many bytes matched.
    fn matches(&self, other: &str) -> bool {
        let own = self.text.as_bytes();
        let other = other.as_bytes();
        own.len() == other.len()
            && own.iter().zip(other).fold(0, |diff, (a, b)| diff | (a ^ b)) == 0
    }

    /// Returns the token for use in an `Authorization` header.
    pub fn expose(&self) -> &str {
        &self.text
    }
}

/// Checks that a request may use the control API.
pub(super) fn check(token: Option<&LabToken>, request: &Parts) -> Result<(), ControlApiError> {
    let host = single_header(&request.headers, &HOST)?.ok_or_else(|| {
        ControlApiError::invalid(
            "the request has no Host header",
            "send HTTP/1.1 with a Host header, as every client does",
        )
    })?;

    match token {
        Some(token) => {
            let authorization = single_header(&request.headers, &AUTHORIZATION)?;
            let is_authorized = authorization
                .and_then(bearer)
                .is_some_and(|presented| token.matches(presented));
            if !is_authorized {
                let detail = match authorization {
                    None => "this control API requires a token",
                    Some(_) => "the token is not the one that this server was started with",
                };
                return Err(ControlApiError::new(
                    Code::Unauthorized,
                    detail,
                    token.hint(),
                ));
            }
        }
        None if !is_loopback(host) => {
            return Err(ControlApiError::new(
                Code::Forbidden,
                format!("Host {host:?} does not name this machine's loopback"),
                "call it as 127.0.0.1, [::1] or localhost; from elsewhere start the server with --lab-token",
            ));
        }
        None => {}
    }

    if is_write(&request.method)
        && let Some(origin) = single_header(&request.headers, &ORIGIN)?
        && origin != format!("http://{host}")
    {
        return Err(ControlApiError::new(
            Code::Forbidden,
            format!("cross-origin write from {origin:?}; only http://{host} is allowed"),
            "call it from a page of this server, or from a non-browser client",
        ));
    }
    Ok(())
}

/// Checks that the connection belongs to a trusted user. A call in process has no connection.
pub(super) async fn check_user(request: &Parts) -> Result<(), ControlApiError> {
    let Some(client) = request.extensions.get::<Arc<Client>>() else {
        return Ok(());
    };
    let detail = match client.user().await {
        Some(user) if is_trusted(user) => return Ok(()),
        Some(user) => {
            format!("this control API serves only its own user and root, not user {user}")
        }
        None => "cannot find out which user owns this connection".to_owned(),
    };
    Err(ControlApiError::new(
        Code::Forbidden,
        detail,
        "call it as the user who started the server, or start mock-portal with --lab-token",
    ))
}

/// Returns the value of a header, if present. Rejects repeated headers.
fn single_header<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> Result<Option<&'a str>, ControlApiError> {
    let mut values = headers.get_all(name).iter();
    let first = values.next();
    if values.next().is_some() {
        return Err(ControlApiError::invalid(
            format!("the header {name} was sent more than once"),
            "send it once",
        ));
    }
    first.map(|value| value.to_str()).transpose().map_err(|_| {
        ControlApiError::invalid(
            format!("the header {name} is not ASCII"),
            "send it in visible ASCII",
        )
    })
}

fn is_write(method: &Method) -> bool {
    !matches!(*method, Method::GET | Method::HEAD)
}

/// Extracts the token from `Bearer TOKEN`. The scheme is case-insensitive (RFC 9110, 11.1).
fn bearer(value: &str) -> Option<&str> {
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Whether a `Host` value (with or without a port) names this machine's loopback.
fn is_loopback(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => match rest.split_once(']') {
            Some((address, port)) if is_port_suffix(port) => address,
            _ => return false,
        },
        None => match host.split_once(':') {
            Some((name, port)) if is_port_suffix(&format!(":{port}")) => name,
            Some(_) => return false,
            None => host,
        },
    };
    name.eq_ignore_ascii_case("localhost")
        || name
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

/// Accepts an empty string or `:` followed by a port number.
fn is_port_suffix(text: &str) -> bool {
    text.is_empty()
        || text
            .strip_prefix(':')
            .is_some_and(|port| port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn detects_loopback_hosts() {
        for (host, loopback) in [
            ("127.0.0.1:8471", true),
            ("127.0.0.1", true),
            ("127.9.9.9:1", true),
            ("localhost:8471", true),
            ("LOCALHOST", true),
            ("[::1]:8471", true),
            ("[::1]", true),
            ("evil.example:8471", false),
            ("localhost.evil.example", false),
            ("127.0.0.1.evil.example", false),
            ("10.0.0.1:8471", false),
            ("[::1]evil", false),
            ("localhost:", false),
            ("localhost:80:80", false),
            ("", false),
        ] {
            assert_eq!(is_loopback(host), loopback, "{host}");
        }
    }

    #[test]
    fn checks_host_origin_and_token() {
        let token: LabToken = "correct-horse".parse().unwrap();
        /// The server's token, the method, the headers and the expected error code.
        type Row<'a> = (
            Option<&'a LabToken>,
            &'a str,
            &'a [(&'a str, &'a str)],
            Option<Code>,
        );
        let local = ("host", "127.0.0.1:8471");
        let remote = ("host", "lab.example");
        let rows: &[Row<'_>] = &[
            (None, "GET", &[local], None),
            (None, "POST", &[local], None),
            (None, "GET", &[], Some(Code::InvalidRequest)),
            (None, "GET", &[local, local], Some(Code::InvalidRequest)),
            (None, "GET", &[remote], Some(Code::Forbidden)),
            (
                None,
                "POST",
                &[local, ("origin", "http://127.0.0.1:8471")],
                None,
            ),
            (
                None,
                "POST",
                &[local, ("origin", "http://evil.example")],
                Some(Code::Forbidden),
            ),
            (
                None,
                "DELETE",
                &[local, ("origin", "null")],
                Some(Code::Forbidden),
            ),
            (
                None,
                "GET",
                &[local, ("origin", "http://evil.example")],
                None,
            ),
            (
                Some(&token),
                "GET",
                &[remote, ("authorization", "Bearer correct-horse")],
                None,
            ),
            (
                Some(&token),
                "GET",
                &[remote, ("authorization", "bearer correct-horse")],
                None,
            ),
            (Some(&token), "GET", &[local], Some(Code::Unauthorized)),
            (
                Some(&token),
                "GET",
                &[local, ("authorization", "Bearer correct-horsf")],
                Some(Code::Unauthorized),
            ),
            (
                Some(&token),
                "GET",
                &[local, ("authorization", "Bearer correct")],
                Some(Code::Unauthorized),
            ),
            (
                Some(&token),
                "GET",
                &[local, ("authorization", "Basic correct-horse")],
                Some(Code::Unauthorized),
            ),
            (
                Some(&token),
                "PUT",
                &[
                    remote,
                    ("authorization", "Bearer correct-horse"),
                    ("origin", "http://evil.example"),
                ],
                Some(Code::Forbidden),
            ),
        ];
        for (token, method, headers, expected) in rows {
            let mut request = Request::builder().method(*method).uri("/_lab/v1/reset");
            for (name, value) in *headers {
                request = request.header(*name, *value);
            }
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let actual = check(*token, &parts).err().map(|error| error.code);
            assert_eq!(
                actual,
                *expected,
                "{method} {headers:?} with a token: {}",
                token.is_some()
            );
        }
    }

    #[test]
    fn token_is_redacted_and_validated() {
        assert_eq!(
            format!("{:?}", "correct-horse".parse::<LabToken>().unwrap()),
            "LabToken(redacted)"
        );
        for text in ["", "short", "with a blank", "with\nline", "täglich-neu"] {
            assert!(text.parse::<LabToken>().is_err(), "{text:?}");
        }
    }
}
