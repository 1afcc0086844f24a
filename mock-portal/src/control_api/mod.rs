//! The control API: what whoever tests agents asks of the portal and sets in it, under `/_lab/v1`.
//!
//! A map: [`calls`] is the table of all calls, this file turns it into a router, `guard` says who may call, `reading`
//! reads bodies and queries, `refusal` says how a call is refused. What a call does stands in `portal-core`.

pub mod calls;
mod guard;
pub mod metrics;
mod page;
mod proxy;
pub(crate) mod reading;
mod refusal;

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
use portal_core::{Changes, Manager, Portal};
use serde::Serialize;
use tokio::time::timeout;

use crate::agent_api::{BODY_TIME_MAX, CheckIns};
use crate::clock::Clock;
use crate::doors::Doors;
use crate::journal::Journal;
use crate::latency::Latencies;
use crate::serve::Connections;
use crate::store::{NotKept, Store};

pub use guard::{LabToken, LabTokenRefused};
pub(crate) use refusal::schema as refusal_schema;
pub use refusal::{Code, Refusal};

use calls::{CALLS, Call, Verb};
use reading::Query;
use refusal::suggestion;

/// What every path of the control API begins with.
pub const BASE_PATH: &str = "/_lab/v1";
/// Bytes of a control call's body; a document with all its secrets in clear is far below it.
pub(crate) const BODY_BYTES_MAX: usize = 1024 * 1024;

/// What the control API is about.
pub struct ControlApi {
    /// Whose verbs they are.
    pub portal: Arc<Portal>,
    /// The Manager beside it.
    pub manager: Arc<Manager>,
    /// The time at which they are asked.
    pub clock: Clock,
    /// The agents' doors, which fault rules can close.
    pub doors: Arc<Doors>,
    /// The token that every call must bring; none where only this machine can call.
    pub token: Option<LabToken>,
    /// What came to the agents' address.
    pub journal: Arc<Journal>,
    /// How long it took.
    pub latencies: Arc<Latencies>,
    /// What came to the agents' address and not to the portal.
    pub check_ins: Arc<CheckIns>,
    /// The agents' connections.
    pub connections: Arc<Connections>,
    /// Keeps what calls change.
    pub store: Option<Arc<Store>>,
}

/// The control API as a service; to be called without a socket, too.
pub fn router(api: Arc<ControlApi>) -> Router {
    restricted_router(api, |_, _| Ok(()))
}

/// The control API of `mock-portal proxy`.
pub(crate) fn proxy_router(api: Arc<ControlApi>) -> Router {
    restricted_router(api, proxy::allow)
}

/// A router that asks `allow` about each call's path and body first.
fn restricted_router(
    api: Arc<ControlApi>,
    allow: fn(&str, &[u8]) -> Result<(), Refusal>,
) -> Router {
    let mut router = Router::new();
    for call in CALLS {
        let answer = async move |State(api): State<Arc<ControlApi>>,
                                 asked: Result<Asked, Refusal>| {
            let asked = asked?;
            allow(call.path, &asked.body)?;
            call.takes(&asked)?;
            let done = (call.run)(&api, &asked);
            if call.verb != Verb::Get {
                api.doors.look();
            }
            api.kept(done).await
        };
        let path = format!("{BASE_PATH}{}", call.path);
        router = router.route(&path, on(call.verb.filter(), answer));
    }
    // Whoever watches over the process has no token, and learns nothing but that it answers.
    let health = async |State(api): State<Arc<ControlApi>>| metrics::health(&api);
    router = router.route(metrics::HEALTH_PATH, get(health));
    router = router.route(
        "/",
        get(async |asked: Result<Asked, Refusal>| page::respond(asked.map(drop))),
    );
    router = router.route(
        metrics::METRICS_PATH,
        get(
            async |State(api): State<Arc<ControlApi>>, asked: Result<Asked, Refusal>| {
                asked.map(|_| metrics::metrics(&api))
            },
        ),
    );
    router
        .fallback(async |asked: Result<Asked, Refusal>| {
            asked.map_or_else(|refusal| refusal, no_such_call)
        })
        .method_not_allowed_fallback(async |asked: Result<Asked, Refusal>| match asked {
            Ok(asked) => no_such_method(&asked),
            Err(refusal) => refusal.into_response(),
        })
        .with_state(api)
}

/// A call that may be answered: whoever sent it was let in, and it is there as a whole.
#[derive(Debug)]
struct Asked {
    method: Method,
    path: String,
    /// What stands for `{id}` in the path; empty where the path has none.
    id: String,
    query: Query,
    body: Bytes,
}

impl FromRequest<Arc<ControlApi>> for Asked {
    type Rejection = Refusal;

    async fn from_request(request: Request, api: &Arc<ControlApi>) -> Result<Self, Refusal> {
        let (mut head, body) = request.into_parts();
        guard::check(api.token.as_ref(), &head)?;
        let id = match RawPathParams::from_request_parts(&mut head, api).await {
            Ok(params) => params
                .iter()
                .next()
                .map(|(_, value)| value.to_owned())
                .unwrap_or_default(),
            Err(_) => {
                return Err(Refusal::invalid(
                    "the path is not UTF-8",
                    "correct the ID in it",
                ));
            }
        };
        let query = Query::read(head.uri.query())?;
        let whole = Limited::new(body, BODY_BYTES_MAX).collect();
        let body = timeout(BODY_TIME_MAX, whole)
            .await
            .map_err(|_| Refusal::invalid("timed out reading the body", "send it again"))?
            .map_err(|error| {
                if error.is::<LengthLimitError>() {
                    let detail = format!("the body is larger than {BODY_BYTES_MAX} bytes");
                    Refusal::new(Code::TooLarge, detail, "send a smaller body")
                } else {
                    Refusal::invalid("the body was truncated", "send it again")
                }
            })?;
        Ok(Self {
            method: head.method,
            path: head.uri.path().to_owned(),
            id,
            query,
            body: body.to_bytes(),
        })
    }
}

impl Call {
    fn query_names(&self) -> Vec<&'static str> {
        let query = self.query.iter().copied().flatten();
        query.map(|parameter| parameter.name).collect()
    }

    /// Whether a call takes what came with it; nothing was changed when it does not.
    fn takes(&self, asked: &Asked) -> Result<(), Refusal> {
        asked.query.only(&self.query_names())?;
        let nothing = matches!(asked.body.trim_ascii(), b"" | b"{}");
        if matches!(self.body, calls::Body::None) && !nothing {
            let detail = format!("{} {} takes no body", self.verb.as_str(), self.path);
            return Err(Refusal::invalid(
                detail,
                "nothing was changed; leave the body out",
            ));
        }
        Ok(())
    }
}

fn no_such_call(asked: Asked) -> Refusal {
    let detail = format!("there is no call {} {}", asked.method, asked.path);
    let paths = || {
        CALLS
            .iter()
            .map(|call| format!("{BASE_PATH}{}", call.path))
            .collect::<Vec<_>>()
    };
    let hint = match suggestion(&asked.path, paths().iter().map(String::as_str)) {
        Some(near) => format!("did you mean {near}? GET {BASE_PATH} lists all calls"),
        None => format!("GET {BASE_PATH} lists all calls"),
    };
    Refusal::not_found(detail, hint)
}

fn no_such_method(asked: &Asked) -> Response {
    let segments = |path: &str| path.split('/').map(str::to_owned).collect::<Vec<_>>();
    let given = segments(asked.path.strip_prefix(BASE_PATH).unwrap_or_default());
    let fits = |call: &&Call| {
        let known = segments(call.path);
        known.len() == given.len()
            && known
                .iter()
                .zip(&given)
                .all(|(a, b)| a == b || a.starts_with('{'))
    };
    let allow = CALLS
        .iter()
        .filter(fits)
        .map(|call| call.verb.as_str())
        .collect::<Vec<_>>()
        .join(", ");
    let detail = format!("there is no call {} {}", asked.method, asked.path);
    let refusal = Refusal::new(
        Code::MethodNotAllowed,
        detail,
        format!("this path takes {allow}"),
    );
    let mut response = refusal.into_response();
    if let Ok(allow) = HeaderValue::from_str(&allow) {
        response.headers_mut().insert(ALLOW, allow);
    }
    response
}

/// What a call came to: its answer, and what it changed.
struct Done {
    answer: Answer,
    changes: Changes,
}

/// An answer that is there, or one that takes its time.
enum Answer {
    Now(Response),
    Later(Pin<Box<dyn Future<Output = Result<Response, Refusal>> + Send>>),
}

impl ControlApi {
    /// The answer of a call, once what it tells of is kept; of a refused one, too, which may tell of what others changed.
    async fn kept(&self, done: Result<Done, Refusal>) -> Result<Response, Refusal> {
        if let Some(store) = &self.store {
            let nothing = Changes::default();
            let changes = done.as_ref().map_or(&nothing, |done| &done.changes);
            store.keep(&self.portal, changes).await?;
        }
        match done?.answer {
            Answer::Now(response) => Ok(response),
            Answer::Later(response) => response.await,
        }
    }
}

impl From<NotKept> for Refusal {
    fn from(why: NotKept) -> Self {
        Self::new(
            Code::Internal,
            why.to_string(),
            "see the portal's log; it exits after this error",
        )
    }
}

/// 200 with a JSON body, of a call that changed nothing.
fn done(value: &impl Serialize) -> Result<Done, Refusal> {
    changed(value, Changes::default())
}

/// 200 with a JSON body, and what the call changed.
fn changed(value: &impl Serialize, changes: Changes) -> Result<Done, Refusal> {
    let answer = Answer::Now(answered("application/json", line(value)));
    Ok(Done { answer, changes })
}

/// 200 with a JSON body, once it is there, of a call that changes nothing.
fn later<T: Serialize>(
    value: impl Future<Output = Result<T, Refusal>> + Send + 'static,
) -> Result<Done, Refusal> {
    let answer = async move { Ok(answered("application/json", line(&value.await?))) };
    Ok(Done {
        answer: Answer::Later(Box::pin(answer)),
        changes: Changes::default(),
    })
}

/// 200 with a body of that type.
fn answered(kind: &'static str, body: impl IntoResponse) -> Response {
    let mut response = body.into_response();
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// JSON with a line break at its end, for terminals.
fn line(value: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(value)
        .expect("views are made of strings, numbers, lists and maps by name");
    line.push(b'\n');
    line
}
