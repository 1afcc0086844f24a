//! The connection to the portal under test, and the steps that cases share.

pub(super) mod wire;

use std::collections::BTreeSet;

use agent_core::port::Clock as _;
use agent_drive::{Connection, Exchange, RawResponse, SystemClock, TimeoutMode, Transport};
use futures_util::future::join_all;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use portal_core::control::TokenLine;
use protocol::dialect::Dialect;
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::AgentId;
use protocol::time::{Timestamp, UnixSeconds};
use protocol::verified::ReleaseKeys;
use record::timeline::{Capability, Unavailable};
use scenario::internal::Scenario;
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};

use super::message::{Keys, Request, Response, canonical_route};
use super::{Case, Check, Finding, ensure, failed, precondition, untested};
use crate::live::external::{ValidatedTarget, run_id};
use crate::live::options::{ExternalOptions, Options};
use crate::plan::population::{AgentSeed, artifact_hash, first_release};
use crate::plan::secrets::redact;
use crate::plan::{NotStarted, preflight_failed};
use crate::target::control::ControlResult;
use crate::target::external::calls::ControlClient;

/// With three instances that are chosen at random, the chance to miss one is 1 in 5,600.
const CONNECTIONS: usize = 24;
/// How long a replica may lag behind a write.
const LAG_SECONDS: usize = 15;

/// A portal under test.
pub struct Session {
    pub(super) dialect: Dialect,
    pub(super) release_keys: ReleaseKeys,
    pub(super) scenario: Scenario,
    transport: Transport,
    control: Option<ControlClient>,
    unavailable: Unavailable,
    /// From `--tokens`; otherwise the adapter creates them.
    tokens: Option<std::vec::IntoIter<TokenLine>>,
    run_id: String,
    clusters: u64,
    reports: u64,
    signatures: BTreeSet<String>,
    pub(super) secrets: Vec<String>,
    shared: Option<Check<Agent>>,
    clock: SystemClock,
    /// The portal's clock minus ours.
    offset_ms: i64,
    runtime: Runtime,
}

/// A node with a token and keys.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) token: TokenLine,
    pub(super) keys: Keys,
}

#[derive(Clone)]
pub(super) struct Agent {
    pub(super) node: Node,
    pub(super) id: AgentId,
    pub(super) enrollment: Value,
}

impl Node {
    pub(super) fn enrollment(&self) -> Value {
        let token = &self.token;
        json!({
            "protocol": 1, "agent_version": "1.4.0", "arch": "amd64",
            "token": token.token.expose(), "cluster_id": token.cluster_id, "node_name": token.node_name,
            "server_id": token.server_id.unwrap_or_else(|| AgentSeed::from_token(0, &token.token).server_id()),
            "signing_key": self.keys.signing().public(), "sealing_key": self.keys.sealing().public(),
            "boot_image_sha256": self.image(),
        })
    }

    fn image(&self) -> Sha256Hex {
        self.token
            .boot_image_sha256
            .unwrap_or_else(|| artifact_hash("image", &first_release()))
    }
}

impl Agent {
    pub(super) fn with_other_keys(&self) -> Self {
        let mut other = self.clone();
        other.node.keys = self.node.keys.other();
        other
    }
}

impl Session {
    /// Runs the preflight checks of a load test against `options.portal`.
    ///
    /// # Errors
    /// If the options are invalid, or the portal or its adapter cannot be reached.
    pub fn open(options: &Options, external: &ExternalOptions) -> Result<Self, NotStarted> {
        Self::open_for(None, options, external)
    }

    /// Like [`Self::open`]. With `agents`, a token source is asked for only that many tokens.
    pub(super) fn open_for(
        agents: Option<u64>,
        options: &Options,
        external: &ExternalOptions,
    ) -> Result<Self, NotStarted> {
        let mut scenario = Scenario::parse("conformance", include_str!("scenario.toml"))
            .map_err(preflight_failed)?;
        if let Some(agents) = agents {
            scenario.populations[0].count = agents;
        }
        let portal = options
            .portal
            .as_ref()
            .filter(|it| it.tokens.is_some() || external.control.is_some())
            .ok_or_else(|| {
                NotStarted::Usage(vec![
                    "the check enrolls its own agents: pass --control or --tokens".to_owned(),
                ])
            })?;
        let mut target = ValidatedTarget::validate(portal, options, external, &scenario)?;
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(preflight_failed)?;
        let (control, unavailable) =
            runtime.block_on(target.probe(&scenario, options.reach_within))?;
        Ok(Self {
            dialect: target.client.dialect().clone(),
            release_keys: (target.address.release_keys().map_err(preflight_failed)?)
                .with_dialect(target.client.dialect()),
            transport: target
                .address
                .transport_with(&target.client)
                .map_err(preflight_failed)?,
            secrets: target.client.secrets().map(str::to_owned).collect(),
            tokens: portal.tokens.is_some().then(|| target.tokens.into_iter()),
            scenario,
            control,
            unavailable,
            run_id: run_id(),
            clusters: 0,
            reports: 0,
            signatures: BTreeSet::new(),
            shared: None,
            clock: SystemClock::start(),
            offset_ms: 0,
            runtime,
        })
    }

    /// Runs a case, and redacts secrets from its finding.
    pub fn run(&mut self, case: &Case) -> Check {
        (case.check)(self).map_err(|mut finding| {
            let (Finding::Failed { received: text, .. } | Finding::Untested { reason: text }) =
                &mut finding;
            *text = redact(
                &text[..text.floor_char_boundary(4_096)],
                self.secrets.iter().map(String::as_str),
            )
            .chars()
            .take(300)
            .collect();
            finding
        })
    }

    /// Deletes the session's clusters if the adapter asks for that, and describes the outcome.
    #[doc(hidden)]
    pub fn clean_up(self) -> Option<String> {
        self.runtime.block_on(self.control.as_ref()?.clean_up())
    }

    /// Repeats a step, so that it reaches each instance behind a load balancer. Every request opens a new connection.
    pub(super) fn on_every_instance(&mut self, mut step: impl FnMut(&mut Self) -> Check) -> Check {
        (0..CONNECTIONS).try_for_each(|passed| {
            step(self).map_err(|finding| match finding {
                Finding::Failed { expected, received } if passed > 0 => failed(
                    expected,
                    format!(
                        "{received} on connection {}; do all instances share this state?",
                        passed + 1
                    ),
                ),
                other => other,
            })
        })
    }

    /// Repeats a read until `is_current` accepts it or a replica must have caught up, and returns the last result.
    pub(super) fn allowing_lag<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Check<T>,
        is_current: impl Fn(&T) -> bool,
    ) -> Check<T> {
        for _ in 0..LAG_SECONDS {
            let value = read(self)?;
            if is_current(&value) {
                return Ok(value);
            }
            self.wait(1);
        }
        read(self)
    }

    pub(super) fn has_control(&self) -> bool {
        self.control.is_some()
    }

    pub(super) fn needs(&self, capability: Capability) -> Check {
        self.unavailable
            .get(&capability)
            .map_or(Ok(()), |remedy| Err(untested(remedy)))
    }

    /// Makes one call to the control adapter.
    pub(super) fn control<T>(
        &self,
        call: impl AsyncFnOnce(&ControlClient) -> ControlResult<T>,
    ) -> Check<T> {
        let control = self
            .control
            .as_ref()
            .ok_or_else(|| untested("needs --control"))?;
        self.runtime.block_on(call(control)).map_err(untested)
    }

    /// A node with an unused token. The adapter puts it into a new cluster.
    pub(super) fn node(&mut self) -> Check<Node> {
        self.clusters += 1;
        self.node_at(0, "")
    }

    /// The second node of the latest cluster. With `--tokens` it may be in any cluster.
    pub(super) fn sibling(&mut self) -> Check<Node> {
        self.node_at(1, "")
    }

    /// A node that has the name of the latest cluster's first, in another cluster. With `--tokens` it may be any node.
    pub(super) fn node_with_same_name(&mut self) -> Check<Node> {
        self.node_at(0, "-b")
    }

    fn node_at(&mut self, position: u64, cluster_suffix: &str) -> Check<Node> {
        let token = match &mut self.tokens {
            Some(tokens) => tokens.next(),
            None => self
                .control(async |it| {
                    it.make_tokens(
                        &[(&self.scenario.populations[0], 2 * self.clusters + position)],
                        &format!("{}{cluster_suffix}", self.run_id),
                    )
                    .await
                })?
                .pop(),
        };
        let token = token.ok_or_else(|| {
            untested("no token is left; provide more with --tokens, or use --control")
        })?;
        self.secrets.push(token.token.expose().to_owned());
        Ok(Node {
            keys: Keys(
                *Sha256Hex::of(format!("{} {}", self.run_id, token.token.expose()).as_bytes())
                    .as_bytes(),
            ),
            token,
        })
    }

    /// The first enrollment request with a token.
    pub(super) fn use_token(&self, body: &Value) -> Check<Response> {
        let response = self.send(&Request::post("/enroll", body))?;
        match response.code.as_str() {
            "token_used" | "token_expired" => Err(untested(format!(
                "{}: each check needs fresh tokens",
                response.code
            ))),
            _ => Ok(response),
        }
    }

    pub(super) fn enroll(&mut self, node: Node) -> Check<Agent> {
        let response = self.use_token(&node.enrollment())?;
        response.accepted()?;
        let id = AgentId::deserialize(&response.json["agent_id"])
            .map_err(|error| failed("a valid agent_id", error))?;
        self.set_clock(&response.json);
        Ok(Agent {
            node,
            id,
            enrollment: response.json,
        })
    }

    /// Adopts the portal's time from a canonical response.
    pub(super) fn set_clock(&mut self, response: &Value) {
        if let Ok(time) = Timestamp::deserialize(&response["portal_time"]) {
            self.offset_ms = time.unix_ms() - self.clock.now().wall.unix_ms();
        }
    }

    pub(super) fn enrolled(&mut self) -> Check<Agent> {
        let node = self.node()?;
        precondition("enrollment", self.enroll(node))
    }

    /// A new agent, for a case that changes its state.
    pub(super) fn new_agent(&mut self) -> Check<Agent> {
        let agent = self.enrolled()?;
        self.verify_sync(agent)
    }

    /// The agent that other cases share.
    pub(super) fn agent(&mut self) -> Check<Agent> {
        let agent = self.shared.take().unwrap_or_else(|| self.enrolled());
        self.shared = Some(agent.clone());
        self.verify_sync(agent?)
    }

    /// Checks that the agent can sync. A rejection is meaningful only if the valid request is
    /// accepted.
    fn verify_sync(&mut self, agent: Agent) -> Check<Agent> {
        precondition(
            "a valid sync",
            self.sync(&agent).and_then(|it| it.accepted()),
        )
        .map(|()| agent)
    }

    pub(super) fn report(&mut self, agent: &Agent) -> Value {
        self.reports += 1;
        json!({
            "protocol": 1, "sequence": self.reports, "agent_version": "1.4.0", "arch": "amd64",
            "node_name": agent.node.token.node_name, "leader": true,
            "boot": {"image_sha256": agent.node.image(), "entry": "pbx-2026.11.1-amd64.efi"},
            "k3s": {"version": "v1.34.1+k3s1", "unit": "active", "api": "up"},
            "document": {"applied_generation": 0, "seen_generation": 0, "result": "applied", "message": null},
            "update": {"running": "1.4.0", "rolled_back_from": null},
            "addons": [], "operation": null, "restart_pending": false, "last_error": null, "problems": [],
            "clock_offset_ms": 0, "keys_created_at": self.now(),
        })
    }

    /// The portal's time.
    pub(super) fn now(&self) -> Timestamp {
        Timestamp::from_unix_ms(self.clock.now().wall.unix_ms() + self.offset_ms)
    }

    pub(super) fn wait(&self, seconds: u64) {
        self.runtime.block_on(async {
            self.clock
                .sleep_until(self.clock.now().monotonic.plus_ms(seconds * 1_000))
                .await;
        });
    }

    /// Signs with a clock that is `skew` seconds ahead. A repeated request gets the next second, so
    /// that it is not a replay.
    pub(super) fn sign(&mut self, agent: &Agent, mut request: Request, skew: i64) -> Request {
        let at = UnixSeconds((self.now().unix_seconds() + skew).unsigned_abs());
        let key = agent.node.keys.signing().public();
        request.extras =
            wire::with_parts(&self.dialect, &request, agent.id.as_str(), at, |parts| {
                self.dialect.signature_extras(parts, &key)
            });
        let bytes = wire::signed_bytes(&self.dialect, &request, agent.id.as_str(), at);
        let signature = agent.node.keys.signing().sign(&bytes).to_string();
        if !self.signatures.insert(signature.clone()) {
            return self.sign(agent, request, skew + 1);
        }
        Request {
            agent_id: Some(agent.id.to_string()),
            timestamp: Some(at.0.to_string()),
            signatures: vec![signature],
            ..request
        }
    }

    pub(super) fn signed_sync(&mut self, agent: &Agent, skew: i64) -> Request {
        let report = self.report(agent);
        self.sign(agent, Request::post("/sync", report), skew)
    }

    pub(super) fn sync(&mut self, agent: &Agent) -> Check<Response> {
        let request = self.signed_sync(agent, 0);
        let response = self.send(&request)?;
        ensure(
            response.code != "clock_skew",
            "portal_time from the clock that checks signatures",
            format!(
                "clock_skew for a request signed at the enrollment's portal_time, which is {:+.0} s from this machine's clock; check its time zone",
                self.offset_ms as f64 / 1e3
            ),
        )?;
        Ok(response)
    }

    pub(super) fn call(&mut self, agent: &Agent, request: Request) -> Check<Response> {
        let request = self.sign(agent, request, 0);
        self.send(&request)
    }

    /// Sends a canonical request in the dialect, and returns the response as it was received.
    pub(super) fn transmit(&self, request: &Request) -> Check<RawResponse> {
        self.runtime
            .block_on(self.exchange(&mut self.transport.connection(), request))
    }

    /// Sends all requests at once, each on a connection that is already open.
    pub(super) fn send_together(&self, requests: &[Request]) -> Check<Vec<Response>> {
        let mut connections: Vec<_> =
            (requests.iter().map(|_| self.transport.connection())).collect();
        let raw = self.runtime.block_on(async {
            // Any response will do. A portal may close the connection after an error, so this is only an attempt.
            let opener = Request::get("/");
            join_all(connections.iter_mut().map(|it| self.exchange(it, &opener))).await;
            let pairs = connections.iter_mut().zip(requests);
            join_all(pairs.map(|(connection, request)| self.exchange(connection, request))).await
        });
        let pairs = requests.iter().zip(raw);
        pairs
            .map(|(request, raw)| self.response(request, raw?))
            .collect()
    }

    async fn exchange(&self, connection: &mut Connection, request: &Request) -> Check<RawResponse> {
        let mut headers = HeaderMap::new();
        if request.method != Method::GET {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(request.content_type));
        }
        for (name, value) in wire::headers(&self.dialect, request) {
            headers.append(
                HeaderName::try_from(name).map_err(untested)?,
                HeaderValue::try_from(value).map_err(untested)?,
            );
        }
        let path = wire::path(&self.dialect, request);
        let exchange = Exchange {
            method: request.method.clone(),
            path: &path,
            headers,
            body: wire::body(&self.dialect, request).into(),
            patience: TimeoutMode::Whole,
        };
        (connection.exchange(exchange, &mut ()).await)
            .map_err(|error| untested(format!("{} {path}: {error}", request.method)))
    }

    /// Sends a canonical request in the dialect, and returns the canonical form of the response.
    pub(super) fn send(&self, request: &Request) -> Check<Response> {
        self.response(request, self.transmit(request)?)
    }

    fn response(&self, request: &Request, raw: RawResponse) -> Check<Response> {
        let endpoint = canonical_route(&request.path).map_or(Endpoint::Sync, |it| it.endpoint);
        let request = format!("{} {}", request.method, wire::path(&self.dialect, request));
        if raw.status == 429 {
            return Err(untested("HTTP 429; lift the rate limit for this check"));
        }
        let raw = (self
            .dialect
            .response_to_canonical(endpoint, raw.status, &raw.body))
        .map(|(status, body)| RawResponse {
            status,
            headers: raw.headers.clone(),
            body: body.into_owned().into(),
        })
        .map_err(|error| {
            failed(
                format!("a response to {request} in the dialect's form"),
                error,
            )
        })?;
        let json: Value = serde_json::from_slice(&raw.body).unwrap_or_default();
        Ok(Response {
            code: json["code"].as_str().unwrap_or_default().to_owned(),
            raw,
            json,
            request,
        })
    }
}
