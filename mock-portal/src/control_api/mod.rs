//! The control API under `/_lab/v1`, which tests use to configure and inspect the portal.
//!
//! [`calls`] holds the route table, and this module builds a router from it. `guard` checks access,
//! `parse` reads bodies and queries, and `error` defines the error responses. The calls themselves
//! are implemented in `portal-core`.

pub mod calls;
pub(crate) mod error;
mod guard;
pub mod metrics;
mod page;
pub(crate) mod parse;
pub(crate) mod peer;
mod process_metrics;
mod proxy;

use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequest, FromRequestParts as _, RawPathParams, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, on};
use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderValue, Method};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use portal_core::manager::Manager;
use portal_core::{Changes, Portal};
use serde::Serialize;
use tokio::time::timeout;

use crate::agent_api::{BODY_TIME_MAX, CheckIns};
use crate::clock::Clock;
use crate::connection_gate::ConnectionGate;
use crate::journal::Journal;
use crate::latency::Latencies;
use crate::proxy::Proxy;
use crate::serve::Connections;
use crate::store::{PersistError, Store};

pub(crate) use error::schema as error_schema;
use error::{Code, ControlApiError, suggestion};
pub use guard::LabToken;

use calls::{CALLS, Call, Verb};
use parse::Query;

/// The prefix of all control API paths.
pub const BASE_PATH: &str = portal_core::CONTROL_BASE_PATH;
/// The size limit of a request body. A desired-state document with all its plaintext secrets is far
/// smaller.
pub(crate) const BODY_BYTES_MAX: usize = 1024 * 1024;

/// The shared state of the control API's handlers.
pub struct ControlApi {
    pub portal: Arc<Portal>,
    pub manager: Arc<Manager>,
    pub clock: Clock,
    /// Must be refreshed when fault rules change, because they can close the agent port.
    pub connection_gates: Arc<ConnectionGate>,
    /// The token that every call must present. May be `None` only on a loopback address.
    pub token: Option<LabToken>,
    pub journal: Arc<Journal>,
    pub latencies: Arc<Latencies>,
    /// Counts the requests that went to the Manager instead of the portal.
    pub check_ins: Arc<CheckIns>,
    pub connections: Arc<Connections>,
    /// Persists changes, if there is a data file.
    pub store: Option<Arc<Store>>,
}

/// Builds the control API's router. It can also be called in process, without a socket.
pub fn router(api: Arc<ControlApi>) -> Router {
    build_router(api, None)
}

/// The control API of `mock-portal proxy`.
pub(crate) fn proxy_router(api: Arc<ControlApi>, proxy: Arc<Proxy>) -> Router {
    build_router(api, Some(proxy))
}

fn build_router(api: Arc<ControlApi>, proxied: Option<Arc<Proxy>>) -> Router {
    let mut router = Router::new();
    for call in CALLS {
        let proxied = proxied.clone();
        let handler =
            move |State(api): State<Arc<ControlApi>>,
                  request: Result<ControlRequest, ControlApiError>| {
                let proxied = proxied.clone();
                async move { api.run(call, request?, proxied.as_deref()).await }
            };
        let path = format!("{BASE_PATH}{}", call.path);
        router = router.route(&path, on(call.verb.filter(), handler));
    }

    // The health check needs no token: supervisors have none, and the response reveals only the
    // health.
    let health = async |State(api): State<Arc<ControlApi>>| metrics::health(&api);
    router = router.route(metrics::HEALTH_PATH, get(health));
    router = router.route(
        "/",
        get(async |request: Result<ControlRequest, ControlApiError>| {
            page::respond(request.map(drop))
        }),
    );
    router = router.route(
        metrics::METRICS_PATH,
        get(
            async |State(api): State<Arc<ControlApi>>,
                   request: Result<ControlRequest, ControlApiError>| {
                request.map(|_| metrics::metrics(&api))
            },
        ),
    );

    router
        .fallback(async |request: Result<ControlRequest, ControlApiError>| {
            request.map_or_else(|error| error, unknown_call)
        })
        .method_not_allowed_fallback(async |request: Result<ControlRequest, ControlApiError>| {
            match request {
                Ok(request) => unknown_method(&request),
                Err(error) => error.into_response(),
            }
        })
        .with_state(api)
}

/// A control request that passed the access checks and whose body has been read.
#[derive(Debug)]
struct ControlRequest {
    method: Method,
    path: String,
    /// The value of the `{id}` path parameter; empty if the path has none.
    id: String,
    query: Query,
    body: Bytes,
    /// An extension that the server adds to each request.
    connection: Option<Arc<calls::connection::ConnectionView>>,
}

impl FromRequest<Arc<ControlApi>> for ControlRequest {
    type Rejection = ControlApiError;

    async fn from_request(
        request: Request,
        api: &Arc<ControlApi>,
    ) -> Result<Self, ControlApiError> {
        let (mut head, body) = request.into_parts();
        guard::check(api.token.as_ref(), &head)?;
        // Prometheus runs as a user of its own.
        if api.token.is_none() && head.uri.path() != metrics::METRICS_PATH {
            guard::check_user(&head).await?;
        }
        let params = RawPathParams::from_request_parts(&mut head, api)
            .await
            .map_err(|_| {
                ControlApiError::invalid("the path is not UTF-8", "correct the ID in it")
            })?;
        let id = params.iter().next().map_or("", |(_, id)| id).to_owned();
        let query = Query::parse(head.uri.query())?;
        let read_body = Limited::new(body, BODY_BYTES_MAX).collect();
        let body = timeout(BODY_TIME_MAX, read_body)
            .await
            .map_err(|_| ControlApiError::invalid("timed out reading the body", "send it again"))?
            .map_err(|error| {
                if error.is::<LengthLimitError>() {
                    let detail = format!("the body is larger than {BODY_BYTES_MAX} bytes");
                    ControlApiError::new(Code::TooLarge, detail, "send a smaller body")
                } else {
                    ControlApiError::invalid("the body was truncated", "send it again")
                }
            })?;
        Ok(Self {
            method: head.method,
            path: head.uri.path().to_owned(),
            id,
            query,
            body: body.to_bytes(),
            connection: head.extensions.remove(),
        })
    }
}

impl Call {
    fn query_names(&self) -> Vec<&'static str> {
        self.query
            .iter()
            .copied()
            .flatten()
            .map(|parameter| parameter.name)
            .collect()
    }

    /// Rejects unknown query parameters and unexpected bodies before the handler runs.
    fn validate(&self, request: &ControlRequest) -> Result<(), ControlApiError> {
        request.query.reject_unknown(&self.query_names())?;
        let is_empty = matches!(request.body.trim_ascii(), b"" | b"{}");
        if matches!(self.body, calls::Body::None) && !is_empty {
            let detail = format!("{} {} takes no body", self.verb.as_str(), self.path);
            return Err(ControlApiError::invalid(
                detail,
                "nothing was changed; leave the body out",
            ));
        }
        Ok(())
    }
}

fn unknown_call(request: ControlRequest) -> ControlApiError {
    let detail = portal_core::unknown_call_detail(request.method.as_str(), &request.path);
    let paths = || {
        CALLS
            .iter()
            .map(|call| format!("{BASE_PATH}{}", call.path))
            .collect::<Vec<_>>()
    };
    let hint = match suggestion(&request.path, paths().iter().map(String::as_str)) {
        Some(similar) => format!("did you mean {similar}? GET {BASE_PATH} lists all calls"),
        // These are Toxiproxy's paths, so the caller wants to add a fault.
        None if request.path.contains("/proxies") || request.path.contains("/toxics") => {
            let example = r#"{"name": "slow", "fault": {"delay": "200ms"}}"#;
            format!(
                "POST {BASE_PATH}/faults adds a fault, such as {example}; GET {BASE_PATH} lists all calls"
            )
        }
        None => format!("GET {BASE_PATH} lists all calls"),
    };
    ControlApiError::not_found(detail, hint)
}

fn unknown_method(request: &ControlRequest) -> Response {
    let segments = |path: &str| path.split('/').map(str::to_owned).collect::<Vec<_>>();
    let request_segments = segments(request.path.strip_prefix(BASE_PATH).unwrap_or_default());
    let matches_path = |call: &&Call| {
        let call_segments = segments(call.path);
        call_segments.len() == request_segments.len()
            && call_segments
                .iter()
                .zip(&request_segments)
                .all(|(a, b)| a == b || a.starts_with('{'))
    };
    // As in the router, `/releases/signed` takes precedence over `/releases/{id}`.
    let best = CALLS
        .iter()
        .filter(matches_path)
        .min_by_key(|call| call.id.is_some());
    let allow = CALLS
        .iter()
        .filter(|call| best.is_some_and(|best| best.path == call.path))
        .map(|call| call.verb.as_str())
        .collect::<Vec<_>>()
        .join(", ");
    let detail = format!("there is no call {} {}", request.method, request.path);
    let error = ControlApiError::new(
        Code::MethodNotAllowed,
        detail,
        format!("this path takes {allow}"),
    );
    let mut response = error.into_response();
    if let Ok(allow) = HeaderValue::from_str(&allow) {
        response.headers_mut().insert(ALLOW, allow);
    }
    response
}

type CallResult = Result<CallOutput, ControlApiError>;

/// A handler's response and the state changes that it made.
struct CallOutput {
    response: CallResponse,
    changes: Changes,
}

/// A response that is available immediately or has to be awaited.
enum CallResponse {
    Ready(Response),
    Deferred(Pin<Box<dyn Future<Output = Result<Response, ControlApiError>> + Send>>),
}

impl ControlApi {
    async fn run(
        &self,
        call: &Call,
        request: ControlRequest,
        proxied: Option<&Proxy>,
    ) -> Result<Response, ControlApiError> {
        if proxied.is_some() {
            proxy::allow(call.path, &request.body)?;
        }
        call.validate(&request)?;
        let closed = if call.is_reset() {
            Some(self.journal.gate.close().await)
        } else {
            None
        };
        let output = (call.handler)(self, &request);
        if let Some(proxied) = proxied.filter(|_| call.is_reset()) {
            proxied.reset();
        }
        if call.verb != Verb::Get {
            self.connection_gates.refresh();
        }
        drop(closed);
        self.persist_and_respond(output).await
    }

    /// Returns the response once the changes are persisted. An error response also waits, because
    /// it may reveal changes made by other requests.
    async fn persist_and_respond(&self, output: CallResult) -> Result<Response, ControlApiError> {
        if let Some(store) = &self.store {
            let no_changes = Changes::default();
            let changes = output
                .as_ref()
                .map_or(&no_changes, |output| &output.changes);
            store.persist(&self.portal, changes).await?;
        }
        match output?.response {
            CallResponse::Ready(response) => Ok(response),
            CallResponse::Deferred(response) => response.await,
        }
    }
}

impl From<PersistError> for ControlApiError {
    fn from(error: PersistError) -> Self {
        Self::new(
            Code::Internal,
            error.to_string(),
            "see the portal's log; it exits after this error",
        )
    }
}

/// Returns 200 with a JSON body, for a call that changed nothing.
fn json_response(value: &impl Serialize) -> CallResult {
    json_with_changes(value, Changes::default())
}

/// Returns 200 with a JSON body, together with the changes to persist.
fn json_with_changes(value: &impl Serialize, changes: Changes) -> CallResult {
    let response = CallResponse::Ready(json_body(value));
    Ok(CallOutput { response, changes })
}

/// Returns 200 with a JSON body once `value` resolves, for a call that changes nothing.
fn json_deferred<T: Serialize>(
    value: impl Future<Output = Result<T, ControlApiError>> + Send + 'static,
) -> CallResult {
    let response = async move { Ok(json_body(&value.await?)) };
    Ok(CallOutput {
        response: CallResponse::Deferred(Box::pin(response)),
        changes: Changes::default(),
    })
}

fn json_body(value: &impl Serialize) -> Response {
    response_with_type("application/json", json_line(value))
}

/// Builds a 200 response with the given content type.
fn response_with_type(content_type: &'static str, body: impl IntoResponse) -> Response {
    ([(CONTENT_TYPE, content_type)], body).into_response()
}

/// Serializes `value` as JSON with a trailing newline, for terminals.
fn json_line(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(value)
        .expect("views contain only strings, numbers, lists and maps with string keys");
    bytes.push(b'\n');
    bytes
}
