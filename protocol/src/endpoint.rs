//! The endpoints of both protocols.
//!
//! Clients build paths from this table, the portal routes by it, and matchers and results use its
//! labels. It covers only the first two checks of SIGN-6: the path and the method.

use std::str::FromStr;

use crate::dialect::Dialect;
use crate::id::{OperationId, ReleaseVersion};

crate::string_enum! {
    /// An endpoint of either protocol. Its string form is the label used in metrics, matchers and
    /// results.
    pub enum Endpoint ("endpoint") {
        /// `POST …/enroll`: exchanges an enrollment token for an identity.
        Enroll = "enroll",
        /// `POST …/sync`: sends a report, and returns the desired state and at most one operation.
        Sync = "sync",
        /// `POST …/operations/{id}/events`: progress and result of an operation.
        Events = "events",
        /// `GET …/releases/{version}/manifest`: a signed release manifest.
        Manifest = "manifest",
        /// `POST …/rotate-key`: new public keys, signed with the old one.
        RotateKey = "rotate-key",
        /// `POST /api/v1/agents`: the check-in protocol's only endpoint.
        CheckIn = "check-in",
    }
}

/// How requests to an endpoint are authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Authentication {
    /// The enrollment token in the body.
    Token,
    /// The agent's signature (SIGN-1).
    Signature,
    /// An API key in a header. Requests from the Manager's own machine need none.
    ApiKey,
}

impl Endpoint {
    /// The endpoint's label, such as `rotate-key`.
    pub const fn label(self) -> &'static str {
        self.as_str()
    }

    /// The only HTTP method that the endpoint accepts.
    pub const fn method(self) -> &'static str {
        match self {
            Self::Manifest => "GET",
            Self::Enroll | Self::Sync | Self::Events | Self::RotateKey | Self::CheckIn => "POST",
        }
    }

    pub const fn authentication(self) -> Authentication {
        match self {
            Self::Enroll => Authentication::Token,
            Self::Sync | Self::Events | Self::Manifest | Self::RotateKey => {
                Authentication::Signature
            }
            Self::CheckIn => Authentication::ApiKey,
        }
    }

    /// The prefix of the path template. The check-in path is relative to the root.
    fn base(self, dialect: &Dialect) -> &str {
        match self {
            Self::CheckIn => "",
            _ => dialect.base_path(),
        }
    }
}

/// An endpoint with the parameters from its path.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Route {
    pub endpoint: Endpoint,
    /// Set only for [`Endpoint::Events`].
    pub operation: Option<OperationId>,
    /// Set only for [`Endpoint::Manifest`].
    pub release: Option<ReleaseVersion>,
    /// Whether the path had a query, even a bare `?`. The protocol allows only a dialect's. The
    /// portal responds to any other with `invalid_request` later, when it checks the JSON syntax
    /// (SIGN-2, SIGN-6).
    pub has_query: bool,
}

impl Route {
    /// A route to an endpoint without path parameters.
    pub fn plain(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            operation: None,
            release: None,
            has_query: false,
        }
    }

    /// The route to an operation's events.
    pub fn events(operation: OperationId) -> Self {
        Self {
            operation: Some(operation),
            ..Self::plain(Endpoint::Events)
        }
    }

    /// The route to a release's manifest.
    pub fn manifest(release: ReleaseVersion) -> Self {
        Self {
            release: Some(release),
            ..Self::plain(Endpoint::Manifest)
        }
    }

    /// The path to request and sign, relative to the configured base URL and without a query
    /// (SIGN-2). A dialect's placeholders for the sender, such as `{agent_id}`, stay as they are.
    pub fn path(&self, dialect: &Dialect) -> String {
        let base = self.endpoint.base(dialect);
        let (before, after) = dialect.split_path(self.endpoint);
        [base, before, self.parameter(), after.unwrap_or_default()].concat()
    }

    /// The operation's ID or the release's version; empty for other endpoints.
    pub(crate) fn parameter(&self) -> &str {
        match self.endpoint {
            Endpoint::Events => self.operation.as_ref().map_or("", OperationId::as_str),
            Endpoint::Manifest => self.release.as_ref().map_or("", ReleaseVersion::as_str),
            Endpoint::Enroll | Endpoint::Sync | Endpoint::RotateKey | Endpoint::CheckIn => "",
        }
    }
}

/// A failure in the first two checks of SIGN-6: the path or the method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RouteError {
    /// 404 `not_found`: no endpoint has that path.
    NotFound,
    /// 405 `method_not_allowed`: the path's endpoint uses another method.
    MethodNotAllowed {
        /// The value of the `Allow` header.
        allow: &'static str,
    },
}

/// Routes a request. `path` is the raw path and query after the configured base URL. It is not
/// percent-decoded, and an ID or version with invalid characters matches no route (FILE-8,
/// FILE-18).
pub fn route(dialect: &Dialect, method: &str, path: &str) -> Result<Route, RouteError> {
    let (path, has_query) = match path.split_once('?') {
        Some((path, _)) => (path, true),
        None => (path, false),
    };
    let find = |has_sender: bool| {
        Endpoint::ALL
            .iter()
            .filter(|endpoint| dialect.has_sender_in_path(**endpoint) == has_sender)
            .find_map(|endpoint| {
                endpoint.matches(dialect, path.strip_prefix(endpoint.base(dialect))?)
            })
    };
    // `/agents/enroll` takes precedence over `/agents/{agent_id}`.
    let mut route = find(false)
        .or_else(|| find(true))
        .ok_or(RouteError::NotFound)?;
    route.has_query = has_query;
    match route.endpoint.method() {
        allowed if allowed == method => Ok(route),
        allow => Err(RouteError::MethodNotAllowed { allow }),
    }
}

impl Endpoint {
    fn matches(self, dialect: &Dialect, path: &str) -> Option<Route> {
        let parameter = if dialect.has_sender_in_path(self) {
            dialect.parameter_in(self, path)?
        } else {
            match dialect.split_path(self) {
                (whole, None) => (path == whole).then_some("")?,
                (before, Some(after)) => path.strip_prefix(before)?.strip_suffix(after)?,
            }
        };
        match self {
            Self::Events => OperationId::from_str(parameter).ok().map(Route::events),
            Self::Manifest => ReleaseVersion::from_str(parameter)
                .ok()
                .map(Route::manifest),
            Self::Enroll | Self::Sync | Self::RotateKey | Self::CheckIn => Some(Route::plain(self)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dialects() -> [Dialect; 4] {
        [
            r#"{}"#,
            r#"{"base_path": ""}"#,
            r#"{"base_path": "/x/agents/v9"}"#,
            r#"{"paths": {"sync": "/enroll", "enroll": "/a/", "events": "/j/{id}:log", "manifest": "/m/{version}/x"}}"#,
        ]
        .map(|json| serde_json::from_str(json).expect("a valid dialect"))
    }

    #[test]
    fn every_path_routes_to_its_endpoint() {
        for dialect in dialects() {
            for endpoint in Endpoint::ALL {
                let expected = match endpoint {
                    Endpoint::Events => Route::events("op_1".parse().unwrap()),
                    Endpoint::Manifest => Route::manifest("2026.11.1".parse().unwrap()),
                    _ => Route::plain(*endpoint),
                };
                let path = expected.path(&dialect);
                assert_eq!(
                    route(&dialect, endpoint.method(), &path),
                    Ok(expected.clone()),
                    "{path}"
                );
                // A path with a query still routes. The portal rejects it later (SIGN-2, SIGN-6).
                let with_query = Route {
                    has_query: true,
                    ..expected
                };
                assert_eq!(
                    route(&dialect, endpoint.method(), &format!("{path}?")),
                    Ok(with_query),
                    "{path}?"
                );
                let allow = endpoint.method();
                let other = if allow == "GET" { "POST" } else { "GET" };
                for method in [other, "HEAD", "post", ""] {
                    assert_eq!(
                        route(&dialect, method, &path),
                        Err(RouteError::MethodNotAllowed { allow })
                    );
                }
            }
        }
    }

    #[test]
    fn unknown_paths_have_no_route_sign_6_file_8_file_18() {
        for path in [
            "",
            "/",
            "/agent/v1",
            "/agent/v1/",
            "/agent/v1/sync/",
            "/agent/v1//sync",
            "/agent/v1/Sync",
            "/agent/v1/sync%20",
            "/agent/v2/sync",
            "/sync",
            "/agent/v1/operations//events",
            "/agent/v1/operations/a/b/events",
            "/agent/v1/operations/../events",
            "/agent/v1/operations/a%2Fb/events",
            "/agent/v1/operations/events",
            "/agent/v1/releases/../manifest",
            "/agent/v1/releases/.1/manifest",
            "/agent/v1/releases/1/manifest/",
            "/agent/v1/api/v1/agents",
            "https://example/agent/v1/sync",
        ] {
            assert_eq!(
                route(&Dialect::default(), "POST", path),
                Err(RouteError::NotFound),
                "{path}"
            );
        }
    }

    #[test]
    fn each_endpoint_has_expected_authentication() {
        let authentications: Vec<_> = Endpoint::ALL
            .iter()
            .map(|endpoint| (endpoint.label(), endpoint.authentication()))
            .collect();
        use Authentication::{ApiKey, Signature, Token};
        assert_eq!(
            authentications,
            [
                ("enroll", Token),
                ("sync", Signature),
                ("events", Signature),
                ("manifest", Signature),
                ("rotate-key", Signature),
                ("check-in", ApiKey),
            ]
        );
    }
}
