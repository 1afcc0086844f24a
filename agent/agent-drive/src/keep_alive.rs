//! Decides how long an idle connection may be reused, from the server's `Keep-Alive: timeout=N`
//! header.
//!
//! A request that crosses the server's close is lost, and a signed request cannot be sent again.

use std::time::Duration;

use http::{HeaderMap, HeaderName};

/// Covers the round trip and late timers. A short timeout gets half of its length instead.
const MARGIN: Duration = Duration::from_secs(2);

/// A server's idle timeout in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IdleTimeout(u16);

impl IdleTimeout {
    /// The shortest timeout in the headers of a response.
    pub(crate) fn announced(headers: &HeaderMap) -> Option<Self> {
        let lines = headers
            .get_all(const { HeaderName::from_static("keep-alive") })
            .iter();
        lines
            .filter_map(|line| line.to_str().ok())
            .flat_map(|line| line.split([',', ';']))
            .filter_map(|parameter| parameter.split_once('='))
            .filter(|(name, _)| name.trim().eq_ignore_ascii_case("timeout"))
            .filter_map(|(_, value)| value.trim().trim_matches('"').parse::<f64>().ok())
            .filter(|seconds| *seconds >= 0.0)
            // The cast rounds down and saturates.
            .map(|seconds| seconds as u16)
            .min()
            .map(Self)
    }

    /// Whether a connection that has been idle for this long can take another request.
    pub(crate) fn allows(self, idle: Duration) -> bool {
        let timeout = Duration::from_secs(self.0.into());
        idle < timeout - MARGIN.min(timeout / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_timeout_parameter() {
        for (value, seconds) in [
            ("timeout=5", Some(5)),
            ("max=100, Timeout = \"75\"", Some(75)),
            ("timeout=60, timeout=2.5", Some(2)),
            ("timeout=99999999999999999999", Some(u16::MAX)),
            ("timeout=-1", None),
            ("timeout=nan", None),
            ("max=5", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("keep-alive", value.parse().unwrap());
            let expected = seconds.map(IdleTimeout);
            assert_eq!(IdleTimeout::announced(&headers), expected, "{value}");
        }
    }

    #[test]
    fn reuse_ends_before_the_timeout() {
        for (seconds, limit_ms) in [(1, 500), (5, 3_000), (75, 73_000)] {
            assert!(IdleTimeout(seconds).allows(Duration::from_millis(limit_ms - 1)));
            assert!(!IdleTimeout(seconds).allows(Duration::from_millis(limit_ms)));
        }
        assert!(!IdleTimeout(0).allows(Duration::ZERO));
    }
}
