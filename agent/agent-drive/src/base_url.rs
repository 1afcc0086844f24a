//! Parsing and validation of the portal's base URL.
//!
//! Plain `http` is allowed only to loopback addresses (WIRE-3), except for a Manager, which runs on
//! the site's own network. A path prefix in the base URL is part of the request target but never of
//! the signed path (SIGN-2), because a proxy may strip it.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use http::Uri;
use http::uri::{PathAndQuery, Scheme};
use protocol::dialect::Dialect;
use protocol::text::mask_url;

pub(crate) const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;
/// How much of an invalid URL its error message quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// A base URL that an agent may call, for example `https://agents.example.com` or
/// `https://example.com/prefix`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BaseUrl {
    secure: bool,
    plain_http: PlainHttp,
    host: Host,
    port: u16,
    authority: String,
    prefix: String,
}

/// The hosts that may be reached over plain `http`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PlainHttp {
    Loopback,
    Anywhere,
}

/// The host part of a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Host {
    /// A DNS name in lower case.
    Name(String),
    Address(IpAddr),
}

/// An invalid base URL. The message names the invalid part and how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid portal URL {url:?}: {why}")]
pub struct InvalidUrl {
    /// The rejected URL, with any credentials masked.
    pub url: String,
    /// The reason that the URL is invalid.
    pub why: String,
}

impl BaseUrl {
    /// Parses a portal's base URL. Strips a trailing `/` and a trailing dialect base path such as
    /// `/agent/v1` (FILE-15).
    ///
    /// # Errors
    /// If the URL is malformed, is not `https` (or `http` to loopback, WIRE-3), or has a user name,
    /// a query, a fragment or port 0.
    pub fn parse(url: &str, dialect: &Dialect) -> Result<Self, InvalidUrl> {
        Self::parse_with(url, dialect.base_path(), PlainHttp::Loopback)
    }

    /// Parses a Manager's URL, such as `http://192.168.1.10:3000`, with or without a path (ENV-1).
    ///
    /// # Errors
    /// If the URL is malformed, is neither `http` nor `https`, or has a user name, a query, a
    /// fragment or port 0.
    pub fn parse_manager(url: &str) -> Result<Self, InvalidUrl> {
        Self::parse_with(url, "", PlainHttp::Anywhere)
    }

    fn parse_with(url: &str, base_path: &str, plain_http: PlainHttp) -> Result<Self, InvalidUrl> {
        let (_, rest) = url
            .split_once("://")
            .ok_or_else(|| invalid_url(url, "it must begin with https://, or with http://"))?;
        if mask_url(&format!("//{rest}")).starts_with("//…@") {
            return Err(invalid_url(
                url,
                "it must not contain a user name or password",
            ));
        }
        if let Some(delimiter) = rest.chars().find(|c| matches!(c, '?' | '#')) {
            return Err(invalid_url(
                url,
                format!("it must end with its path, without `{delimiter}`"),
            ));
        }

        let uri = Uri::from_str(url).map_err(|error| invalid_url(url, error.to_string()))?;
        let secure = match uri.scheme() {
            Some(scheme) if *scheme == Scheme::HTTPS => true,
            Some(scheme) if *scheme == Scheme::HTTP => false,
            _ => return Err(invalid_url(url, "it must begin with https://")),
        };
        let host = Host::parse(uri.host().unwrap_or_default())
            .ok_or_else(|| invalid_url(url, "it names no host"))?;
        if !secure && plain_http == PlainHttp::Loopback && !host.may_be_loopback() {
            return Err(invalid_url(
                url,
                "plain http is for loopback addresses only; write https://",
            ));
        }

        let authority = uri.authority().map_or("", |a| a.as_str()).to_owned();
        let port_suffix = authority.get(uri.host().unwrap_or_default().len()..);
        let port = match port_suffix.unwrap_or_default().strip_prefix(':') {
            None if secure => HTTPS_PORT,
            None => HTTP_PORT,
            Some(digits) => match digits.parse::<u16>() {
                Ok(port) if port > 0 => port,
                _ => return Err(invalid_url(url, format!("{digits:?} is not a valid port"))),
            },
        };

        let path = uri.path().trim_end_matches('/');
        let prefix = path
            .strip_suffix(base_path)
            .unwrap_or(path)
            .trim_end_matches('/');

        Ok(Self {
            secure,
            plain_http,
            host,
            port,
            authority,
            prefix: prefix.to_owned(),
        })
    }

    pub fn is_secure(&self) -> bool {
        self.secure
    }

    pub fn host(&self) -> &Host {
        &self.host
    }

    /// The port. Defaults to 443 for `https` and 80 for `http`.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether the host is a loopback address or `localhost`. Does not resolve the name.
    pub fn is_loopback(&self) -> bool {
        self.host.may_be_loopback()
    }

    /// The dialect for signing requests to this URL.
    pub fn locate(&self, dialect: &Dialect) -> Dialect {
        dialect.with_url_prefix(&self.prefix)
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The host and port as written, for the `Host` header.
    pub(crate) fn authority(&self) -> &str {
        &self.authority
    }

    /// The request target: the prefix followed by the signed `path`.
    pub(crate) fn target(&self, path: &str) -> Result<PathAndQuery, http::uri::InvalidUri> {
        let mut target = String::with_capacity(self.prefix.len() + path.len());
        target.push_str(&self.prefix);
        target.push_str(path);
        PathAndQuery::from_maybe_shared(target)
    }

    /// Whether a connection to `address` is allowed. Plain `http` to a portal must stay on loopback
    /// even if the name resolves elsewhere (WIRE-3).
    pub(crate) fn allows(&self, address: &SocketAddr) -> bool {
        self.secure || self.plain_http == PlainHttp::Anywhere || address.ip().is_loopback()
    }
}

impl fmt::Display for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.secure { "https" } else { "http" };
        write!(f, "{scheme}://{}{}", self.authority, self.prefix)
    }
}

impl Host {
    fn parse(text: &str) -> Option<Self> {
        let bare = text
            .strip_prefix('[')
            .and_then(|t| t.strip_suffix(']'))
            .unwrap_or(text);
        match bare.parse::<IpAddr>() {
            Ok(address) => Some(Host::Address(address)),
            Err(_) if text.is_empty() => None,
            Err(_) => Some(Host::Name(text.to_ascii_lowercase())),
        }
    }

    /// Whether this is a loopback address or `localhost`. `BaseUrl::allows` checks the resolved
    /// addresses later.
    fn may_be_loopback(&self) -> bool {
        match self {
            Host::Address(address) => address.is_loopback(),
            Host::Name(name) => name == "localhost",
        }
    }
}

fn invalid_url(url: &str, reason: impl Into<String>) -> InvalidUrl {
    InvalidUrl {
        url: mask_url(url).chars().take(QUOTED_CHARS_MAX).collect(),
        why: reason.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<BaseUrl, InvalidUrl> {
        BaseUrl::parse(url, &Dialect::default())
    }

    // rule WIRE-3, rule SIGN-2
    #[test]
    fn parses_address_and_request_target() {
        for (url, display, port, target) in [
            (
                "https://agents.example.com",
                "https://agents.example.com",
                443,
                "/agent/v1/sync",
            ),
            (
                "https://Agents.example.com/",
                "https://Agents.example.com",
                443,
                "/agent/v1/sync",
            ),
            (
                "https://agents.example.com/agent/v1",
                "https://agents.example.com",
                443,
                "/agent/v1/sync",
            ),
            (
                "https://example.com:8443/prefix/agent/v1/",
                "https://example.com:8443/prefix",
                8443,
                "/prefix/agent/v1/sync",
            ),
            (
                "https://[2001:db8::1]:8443/p",
                "https://[2001:db8::1]:8443/p",
                8443,
                "/p/agent/v1/sync",
            ),
            (
                "http://127.0.0.1:8470/agent/v1",
                "http://127.0.0.1:8470",
                8470,
                "/agent/v1/sync",
            ),
            ("http://[::1]:1", "http://[::1]:1", 1, "/agent/v1/sync"),
            ("http://localhost", "http://localhost", 80, "/agent/v1/sync"),
        ] {
            let base = parse(url).unwrap();
            assert_eq!(
                (base.to_string().as_str(), base.port()),
                (display, port),
                "{url}"
            );
            assert_eq!(base.target("/agent/v1/sync").unwrap(), target, "{url}");
        }
    }

    // rule WIRE-3
    #[test]
    fn rejects_invalid_urls_with_reason() {
        for (url, expected) in [
            ("", "https://"),
            ("agents.example.com", "https://"),
            ("ftp://agents.example.com", "https://"),
            ("http://agents.example.com", "loopback"),
            ("http://10.0.0.1:8470", "loopback"),
            ("http://localhost.example.com", "loopback"),
            ("http://[2001:db8::1]", "loopback"),
            ("http://127.0.0.1@example.com", "user name"),
            ("https://user:secret@example.com", "user name"),
            ("https://user:secret/x@example.com", "user name"),
            ("user:secret@example.com", "https://"),
            ("https://example.com/?key=secret", "`?`"),
            ("https://example.com/?x=1", "`?`"),
            ("https://example.com/#x", "`#`"),
            ("https://example.com:0", "not a valid port"),
            ("https://example.com:", "not a valid port"),
            ("https://example.com:99999", "not a valid port"),
            ("https:///agent/v1", ""),
            ("https://exa mple.com", ""),
        ] {
            let error = parse(url).unwrap_err().to_string();
            assert!(error.contains(expected), "{url}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }

    // rule WIRE-3
    #[test]
    fn plain_http_requires_localhost_to_resolve_to_loopback() {
        let plain_http = parse("http://localhost:8470").unwrap();
        let secure = parse("https://localhost:8470").unwrap();
        for (address, allowed) in [
            ("127.0.0.1:8470", true),
            ("[::1]:8470", true),
            ("10.0.0.1:8470", false),
        ] {
            let address = address.parse().unwrap();
            assert_eq!(plain_http.allows(&address), allowed, "{address}");
            assert!(secure.allows(&address));
        }
    }
}
