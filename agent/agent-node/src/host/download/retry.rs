//! Repeats a download or a bucket request after a transient failure. All of them only read.

use std::error::Error;
use std::io;
use std::time::Duration;

use agent_drive::error_chain;
use backon::Retryable as _;
use reqwest::StatusCode;
use reqwest::header::{HeaderMap, RETRY_AFTER};

use super::{DownloadError, failed};
use crate::trust::Rejection;

/// The waits between attempts. They fit into the 5 s that the monitor gives the bucket.
const WAITS: [Duration; 4] = [
    Duration::from_millis(250),
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_secs(2),
];
/// With these two limits, a request gives up within the two minutes of a short task.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);
const TIMEOUTS_MAX: u32 = 2;

/// A failed attempt.
#[derive(Debug)]
pub(in crate::host) struct Failure {
    error: DownloadError,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Permanent,
    /// Also permanent.
    InvalidCertificate,
    Transient {
        retry_after: Duration,
    },
    Timeout,
}

impl Failure {
    /// A request that got no complete response. Only TLS errors and redirect loops are permanent.
    pub(in crate::host) fn of_transport(label: &str, error: reqwest::Error) -> Self {
        let tls = tls_error(&error);
        let kind = if matches!(tls, Some(rustls::Error::InvalidCertificate(_))) {
            Kind::InvalidCertificate
        } else if error.is_builder() || error.is_redirect() || tls.is_some() {
            Kind::Permanent
        } else if error.is_timeout() {
            Kind::Timeout
        } else {
            Kind::Transient {
                retry_after: Duration::ZERO,
            }
        };
        let reason = match (Rejection::within(&error), error.url()) {
            // The label of a bucket has no host, and a download may have been redirected.
            (Some(rejection), Some(url)) => {
                format!(
                    "TLS to {} failed: {rejection}",
                    url.host_str().unwrap_or_default()
                )
            }
            _ => error_chain(&error.without_url()),
        };
        let error = failed(label, reason);
        Self { error, kind }
    }

    pub(in crate::host) fn is_invalid_certificate(&self) -> bool {
        self.kind == Kind::InvalidCertificate
    }

    pub(super) fn of_status(error: DownloadError, status: StatusCode, headers: &HeaderMap) -> Self {
        let seconds = headers
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        let kind = match status.as_u16() {
            501 | 505 => Kind::Permanent,
            408 | 429 | 500..=599 => Kind::Transient {
                retry_after: Duration::from_secs(seconds.unwrap_or(0)),
            },
            _ => Kind::Permanent,
        };
        Self { error, kind }
    }
}

impl From<DownloadError> for Failure {
    fn from(error: DownloadError) -> Self {
        let kind = Kind::Permanent;
        Self { error, kind }
    }
}

impl From<Failure> for DownloadError {
    fn from(failure: Failure) -> Self {
        failure.error
    }
}

fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    // `io::Error::source` skips the error that it wraps.
    let cause = match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    };
    error.downcast_ref().or_else(|| tls_error(cause?))
}

/// Runs `attempt` until it succeeds, fails permanently or reaches a limit. Returns the last error.
pub(in crate::host) async fn with_retries<T, F: Future<Output = Result<T, Failure>>>(
    attempt: impl Fn() -> F,
) -> Result<T, DownloadError> {
    let mut timeouts = 0;
    let adjust = |failure: &Failure, delay: Option<Duration>| match failure.kind {
        Kind::Transient { retry_after } => Some(delay?.max(retry_after.min(RETRY_AFTER_MAX))),
        Kind::Timeout => {
            timeouts += 1;
            delay.filter(|_| timeouts < TIMEOUTS_MAX)
        }
        Kind::Permanent | Kind::InvalidCertificate => None,
    };
    let result = attempt
        .retry(WAITS.into_iter())
        .adjust(adjust)
        .notify(|failure, delay| tracing::warn!("{}; retrying in {delay:?}", failure.error))
        .await;
    Ok(result?)
}
