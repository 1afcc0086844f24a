//! Validates each endpoint's path and success statuses.

use super::file::{DialectError, DialectFile, is_path};
use super::tables::{ENDPOINTS, endpoint_key};
use super::target::{PathError, PathTemplate};
use crate::endpoint::Endpoint;

/// A path template, split at its parameter.
pub(crate) type Template<'a> = (&'a str, Option<&'a str>);

impl DialectFile {
    /// The path after the base path, with `{id}` or `{version}` for its parameter.
    pub(super) fn path(&self, endpoint: Endpoint) -> &str {
        let default = match endpoint {
            Endpoint::Enroll => "/enroll",
            Endpoint::Sync => "/sync",
            Endpoint::Events => "/operations/{id}/events",
            Endpoint::Manifest => "/releases/{version}/manifest",
            Endpoint::RotateKey => "/rotate-key",
            Endpoint::CheckIn => crate::checkin::PATH,
        };
        self.paths.get(endpoint).map_or(default, String::as_str)
    }

    pub(super) fn template(&self, endpoint: Endpoint) -> Template<'_> {
        let path = self.path(endpoint);
        match parameter(endpoint).and_then(|name| path.split_once(name)) {
            Some((before, after)) => (before, Some(after)),
            None => (path, None),
        }
    }

    pub(super) fn check_endpoints(&self) -> Result<(), DialectError> {
        for endpoint in ENDPOINTS {
            let key = endpoint_key(endpoint);
            if self.paths.get(endpoint).is_some() {
                self.check_path(endpoint)
                    .map_err(|reason| DialectError::new(&["paths", &key], reason))?;
            }
            if let Some(statuses) = self.success_statuses.get(endpoint) {
                check_statuses(statuses)
                    .map_err(|reason| DialectError::new(&["success_statuses", &key], reason))?;
            }
        }
        Ok(())
    }

    fn check_path(&self, endpoint: Endpoint) -> Result<(), EndpointError> {
        let path = self.path(endpoint);
        if path.contains('?') {
            return Err(EndpointError::Query(endpoint_key(endpoint)));
        }
        if !is_path(path) {
            return Err(EndpointError::Characters);
        }
        let template = PathTemplate::parse(self, endpoint)?;
        // An invalid other path is reported under its own key.
        let is_ambiguous = |other: &Endpoint| {
            *other != endpoint
                && PathTemplate::parse(self, *other).is_ok_and(|it| it.is_ambiguous_with(&template))
        };
        match ENDPOINTS.into_iter().find(is_ambiguous) {
            Some(other) => Err(EndpointError::Ambiguous {
                other,
                path: self.path(other).to_owned(),
            }),
            None => Ok(()),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum EndpointError {
    #[error("it must begin with / and have only printable ASCII, without spaces, ? and #")]
    Characters,
    #[error("it must begin with / and have no ?; put the query's parameters into [query.{0}]")]
    Query(String),
    #[error(transparent)]
    Template(#[from] PathError),
    #[error("a request could also match {other} at {path}; give each endpoint its own path")]
    Ambiguous { other: Endpoint, path: String },
    #[error("list at least one status, such as [200]")]
    NoStatus,
    #[error("HTTP {0} has no body, and the agent needs one from every endpoint; remove it")]
    NoBody(u16),
    #[error("HTTP {0} is not a success; list only statuses from 200 to 299")]
    NoSuccess(u16),
}

/// The placeholder of an endpoint's own parameter.
pub(super) const fn parameter(endpoint: Endpoint) -> Option<&'static str> {
    match endpoint {
        Endpoint::Events => Some("{id}"),
        Endpoint::Manifest => Some("{version}"),
        Endpoint::Enroll | Endpoint::Sync | Endpoint::RotateKey | Endpoint::CheckIn => None,
    }
}

fn check_statuses(statuses: &[u16]) -> Result<(), EndpointError> {
    if statuses.is_empty() {
        return Err(EndpointError::NoStatus);
    }
    statuses.iter().try_for_each(|&status| match status {
        204 | 205 => Err(EndpointError::NoBody(status)),
        200..=299 => Ok(()),
        _ => Err(EndpointError::NoSuccess(status)),
    })
}
