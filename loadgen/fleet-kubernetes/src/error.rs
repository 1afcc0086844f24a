//! Classifies failed requests, and decides how long to retry them.
//!
//! An API server that has just restarted responds with 401 or 403 until its caches are filled, so
//! neither status is final.

use std::fmt;
use std::time::Duration;

use kube::core::Status;
use tokio::time::Instant;

/// A failed request.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ApiError {
    pub(crate) cause: Cause,
    message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// No response, or an error of the API server or of a proxy before it.
    Unavailable,
    /// 401 or 403.
    Denied,
    /// The object does not exist.
    Gone,
    /// An object of this name exists.
    Exists,
    /// The request or the stored data is invalid, or a quota is used up.
    Invalid,
}

impl ApiError {
    pub(crate) fn new(cause: Cause, message: impl fmt::Display) -> Self {
        let message = message.to_string();
        Self { cause, message }
    }

    pub(crate) fn invalid(message: impl fmt::Display) -> Self {
        Self::new(Cause::Invalid, message)
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        let names_object = status.details.is_some_and(|it| !it.name.is_empty());
        let message = status.message;
        let cause = match status.code {
            403 if message.contains("exceeded quota") || message.contains("failed quota") => {
                Cause::Invalid
            }
            401 | 403 => Cause::Denied,
            // A load balancer without a backend may also respond with 404.
            404 if names_object => Cause::Gone,
            409 if status.reason == "AlreadyExists" => Cause::Exists,
            400 | 413 | 422 => Cause::Invalid,
            _ => Cause::Unavailable,
        };
        match (cause, status.code) {
            (Cause::Unavailable, code) | (_, code @ 401) => Self::new(
                cause,
                format!("the Kubernetes API responded with {code}: {message}"),
            ),
            _ => Self::new(cause, message),
        }
    }
}

/// For how many seconds requests may fail in a row.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tolerance {
    pub(crate) unavailable_seconds: u64,
    pub(crate) denied_seconds: u64,
}

impl Tolerance {
    /// For a failure whose likely cause is a wrong kubeconfig or a missing permission.
    pub(crate) const SHORT: Self = Self::from_seconds(10);
    /// For a failure that would end a run in progress.
    pub(crate) const LONG: Self = Self::from_seconds(600);

    pub(crate) const fn from_seconds(seconds: u64) -> Self {
        Self {
            unavailable_seconds: seconds,
            denied_seconds: seconds,
        }
    }
}

/// A series of failed requests.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    since: Option<Instant>,
    denied_since: Option<Instant>,
    last_message: String,
}

impl Outage {
    /// Records a failure, and returns whether to try again.
    pub(crate) fn tolerates(&mut self, error: &ApiError, now: Instant, limits: Tolerance) -> bool {
        let since = *self.since.get_or_insert(now);
        let is_within = |since, seconds| now - since < Duration::from_secs(seconds);
        match error.cause {
            Cause::Unavailable => {
                self.denied_since = None;
                is_within(since, limits.unavailable_seconds)
            }
            Cause::Denied => {
                is_within(*self.denied_since.get_or_insert(now), limits.denied_seconds)
            }
            Cause::Gone | Cause::Exists | Cause::Invalid => false,
        }
    }

    /// Logs a failure that will be retried, unless it repeats the previous one.
    pub(crate) fn log(&mut self, error: &ApiError, log: fn(&str)) {
        if self.last_message != error.message {
            log(&format!("{error}; retrying"));
            self.last_message.clone_from(&error.message);
        }
    }

    /// Whether the latest request succeeded.
    pub(crate) fn is_over(&self) -> bool {
        self.since.is_none()
    }

    /// Records a successful request.
    pub(crate) fn end(&mut self, log: fn(&str)) {
        if !std::mem::take(self).last_message.is_empty() {
            log("the Kubernetes API responds again");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_definite_response_is_final() {
        for (status, cause) in [
            (json!({"code": 401}), Cause::Denied),
            (json!({"code": 403, "message": "cannot get"}), Cause::Denied),
            (
                json!({"code": 403, "message": "exceeded quota: q"}),
                Cause::Invalid,
            ),
            (
                json!({"code": 404, "details": {"name": "run"}}),
                Cause::Gone,
            ),
            (
                json!({"code": 404, "message": "no backend"}),
                Cause::Unavailable,
            ),
            (
                json!({"code": 409, "reason": "AlreadyExists"}),
                Cause::Exists,
            ),
            (
                json!({"code": 409, "reason": "Conflict"}),
                Cause::Unavailable,
            ),
            (json!({"code": 422}), Cause::Invalid),
            (json!({"code": 429}), Cause::Unavailable),
            (json!({"code": 500}), Cause::Unavailable),
        ] {
            let error = ApiError::from(serde_json::from_value::<Status>(status.clone()).unwrap());
            assert_eq!(error.cause, cause, "{status}");
        }
    }

    #[test]
    fn denial_after_a_long_outage_has_its_own_limit() {
        let mut outage = Outage::default();
        let start = Instant::now();
        let limits = Tolerance {
            denied_seconds: 10,
            ..Tolerance::LONG
        };
        let mut tolerates = |cause, second| {
            let now = start + Duration::from_secs(second);
            outage.tolerates(&ApiError::new(cause, ""), now, limits)
        };
        assert!(tolerates(Cause::Unavailable, 0));
        assert!(tolerates(Cause::Unavailable, 100));
        assert!(tolerates(Cause::Denied, 101));
        assert!(!tolerates(Cause::Denied, 111));
        assert!(!tolerates(Cause::Gone, 112));
        assert!(!tolerates(Cause::Unavailable, 600));
    }
}
