//! The URL of a metrics endpoint, with its credentials kept apart.

use std::fmt;

use agent_drive::{BaseUrl, secrets};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use http::uri::PathAndQuery;
use percent_encoding::percent_decode_str;

/// Prometheus's own default, for a URL without a path.
const DEFAULT_PATH: &str = "/metrics";

/// Why a URL is invalid. No part of it is quoted, because any part of an invalid URL can be a
/// password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UrlProblem {
    #[error("expected http://HOST:PORT/PATH or https://HOST:PORT/PATH")]
    Malformed,
    #[error(
        "it has `#`, or `@` after the host; write `#` as %23 and `@` as %40, and in a password `/` as %2F and `?` as %3F"
    )]
    Unescaped,
}

/// It is displayed without its credentials and its query.
#[derive(PartialEq, Eq)]
pub(super) struct MetricsUrl {
    pub(super) origin: BaseUrl,
    pub(super) path_and_query: String,
    /// The URL's user name and password, for basic authentication.
    pub(super) authorization: Option<HeaderValue>,
}

impl MetricsUrl {
    /// Also registers the credentials as secrets.
    pub(super) fn parse(text: &str) -> Result<Self, UrlProblem> {
        let (scheme, rest) = text.split_once("://").ok_or(UrlProblem::Malformed)?;
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        if rest.contains('#') || target.contains('@') {
            return Err(UrlProblem::Unescaped);
        }
        let (user_info, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let origin = BaseUrl::parse_manager(&format!("{scheme}://{host}"))
            .map_err(|_| UrlProblem::Malformed)?;
        let target = if target.starts_with('/') {
            target.to_owned()
        } else {
            format!("{DEFAULT_PATH}{target}")
        };
        // Parameters such as `match[]={job="portal"}` are usually written with plain quotes and
        // spaces.
        let path_and_query = target.replace('"', "%22").replace(' ', "%20");
        if path_and_query.parse::<PathAndQuery>().is_err() {
            return Err(UrlProblem::Malformed);
        }
        secrets::add_url(text);
        let authorization = (!user_info.is_empty()).then(|| basic_authorization(user_info));
        Ok(Self {
            origin,
            path_and_query,
            authorization: authorization.transpose()?,
        })
    }
}

fn basic_authorization(user_info: &str) -> Result<HeaderValue, UrlProblem> {
    let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
    let secret = if password.is_empty() { user } else { password };
    secrets::add_credential(&percent_decode_str(secret).decode_utf8_lossy());
    let pair: Vec<u8> = percent_decode_str(&format!("{user}:{password}")).collect();
    let encoded = STANDARD.encode(pair);
    secrets::add_credential(&encoded);
    let mut value =
        HeaderValue::try_from(format!("Basic {encoded}")).map_err(|_| UrlProblem::Malformed)?;
    value.set_sensitive(true);
    Ok(value)
}

impl fmt::Display for MetricsUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path_and_query.split_once('?') {
            Some((path, _)) => write!(f, "{}{path}?…", self.origin),
            None => write!(f, "{}{}", self.origin, self.path_and_query),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_and_query_are_sent_but_not_shown() {
        let url = MetricsUrl::parse("http://ann:p%2Fw@d@127.0.0.1:9/m/?a={b=\"c\"}").unwrap();
        assert_eq!(url.to_string(), "http://127.0.0.1:9/m/?…");
        assert_eq!(url.path_and_query, "/m/?a={b=%22c%22}");
        let expected = format!("Basic {}", STANDARD.encode("ann:p/w@d"));
        assert_eq!(url.authorization.unwrap(), expected);
    }

    #[test]
    fn url_without_a_path_gets_the_usual_one() {
        let shown = |text| MetricsUrl::parse(text).unwrap().to_string();
        assert_eq!(shown("http://[::1]:9"), "http://[::1]:9/metrics");
        assert_eq!(shown("https://localhost/"), "https://localhost/");
    }

    #[test]
    fn password_with_a_delimiter_is_not_mistaken_for_a_host() {
        for (text, problem) in [
            ("http://localhost:123/4@127.0.0.1", UrlProblem::Unescaped),
            ("http://ann:a?b@127.0.0.1", UrlProblem::Unescaped),
            ("http://ann:a#b@127.0.0.1", UrlProblem::Unescaped),
            ("127.0.0.1:9/metrics", UrlProblem::Malformed),
            ("ftp://127.0.0.1/", UrlProblem::Malformed),
            ("http://127.0.0.1:0/", UrlProblem::Malformed),
            ("http://127.0.0.1/a\nb", UrlProblem::Malformed),
        ] {
            assert_eq!(MetricsUrl::parse(text).err(), Some(problem), "{text}");
        }
    }
}
