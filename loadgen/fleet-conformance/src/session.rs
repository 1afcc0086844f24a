//! The connection to the portal under test, and the steps that cases share.

pub(super) mod delivery;
mod pacer;
pub(super) mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_core::port::Clock as _;
use agent_drive::SystemClock;
use agent_drive::secrets::redact_start;
use agent_drive::transport::Transport;
use fleet::evidence::Redactor;
use fleet::plan::population::{AgentSeed, artifact_hash, first_release};
use fleet::plan::{NotStarted, preflight_failed};
use fleet::setup::external::{ValidatedTarget, run_id};
use fleet::setup::options::{ExternalOptions, Options};
use fleet::targets::control::ControlResult;
use fleet::targets::external::calls::ControlClient;
use fleet::targets::external::ownership::{ClusterWrites, own_nodes};
use fleet::targets::external::request_ids::RequestIds;
use portal_core::control::TokenLine;
use protocol::dialect::{Dialect, Message};
use protocol::hash::Sha256Hex;
use protocol::id::{AgentId, ClusterId};
use protocol::time::{Timestamp, UnixSeconds};
use protocol::verified::ReleaseKeys;
use redaction::SecretSet;
use results::Declarations;
use results::run::{Capability, Unavailable};
use scenario::Scenario;
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use self::delivery::Availability;
use self::pacer::Pacer;
use super::exchanges::ExchangeLog;
use super::locked::Locked;
use super::message::{Keys, Request, Response, Sender};
use super::model::{Coverage, ModelOptions, ModelState};
use super::{Case, CaseOutcome, Check, Finding, failed, precondition, require, untested};
use crate::outcome::ModelFailure;
use crate::signatures::AcceptedSync;

/// With three instances that are chosen at random, the chance to miss one is 1 in 5,600.
const CONNECTIONS: usize = 24;
/// How long a replica may lag behind a write, by default.
pub const MAX_LAG: Duration = Duration::from_secs(15);
const IN_FLIGHT_MAX: usize = 8;
/// How often a case runs if transient failures keep it from reaching a result.
const CASE_ATTEMPTS: usize = 4;
/// How much of a text from the portal is redacted, and how much of the result is quoted.
const REDACTED_LENGTH_MAX: usize = 4_096;
const QUOTED_CHARS_MAX: usize = 300;

/// A portal under test.
pub struct Session {
    pub(super) dialect: Dialect,
    pub(super) release_keys: ReleaseKeys,
    pub(super) scenario: Scenario,
    transport: Transport,
    control: Option<ControlClient>,
    unavailable: Unavailable,
    /// From `--tokens`; otherwise the adapter creates them.
    pub(super) tokens: Option<Vec<TokenLine>>,
    pub(super) used_tokens: usize,
    pub(super) run_id: String,
    clusters: u64,
    reports: u64,
    signatures: Locked<BTreeSet<String>>,
    /// The signatures that [`Self::send`] has sent.
    sent: Locked<BTreeSet<String>>,
    shared: Option<Check<Agent>>,
    clock: SystemClock,
    /// The portal's clock minus ours.
    pub(super) offset_ms: Locked<i64>,
    /// Whether the offset comes from a `clock_skew`, which enrollments do not override.
    is_clock_corrected: Locked<bool>,
    availability: Locked<Availability>,
    /// Whether the current case met a transient failure that it could not retry.
    pub(super) is_disturbed: Locked<bool>,
    last_enrollment: Locked<Option<Request>>,
    /// Whether the current case failed with a status that also stands for an outage.
    needs_confirmation: Locked<bool>,
    restarted_at: Locked<Option<Instant>>,
    interrupt: watch::Sender<bool>,
    pacer: Pacer,
    in_flight: Semaphore,
    /// The exchanges of the current case.
    pub(super) log: ExchangeLog,
    /// The differences of the current case, if the model has failed it.
    pub(super) differences: Vec<ModelFailure>,
    request_ids: Option<RequestIds>,
    /// The node and cluster of each agent ID.
    names: Locked<BTreeMap<String, Sender>>,
    pub(super) model: ModelState,
    pub(super) max_lag: Duration,
    /// The number of sequences so far.
    pub(super) trials: u32,
    pub(super) declarations: Declarations,
    /// The declared shared secrets that several clusters have received.
    pub(super) shared_secrets: BTreeSet<String>,
    /// An accepted request that waits for its late replay.
    pub(super) to_replay: Option<AcceptedSync>,
    pub(super) is_late_replay_selected: bool,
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

    pub(super) fn report(&self, sequence: u64, now: Timestamp) -> Value {
        json!({
            "protocol": 1, "sequence": sequence, "agent_version": "1.4.0", "arch": "amd64",
            "node_name": self.token.node_name, "leader": true,
            "boot": {"image_sha256": self.image(), "entry": "pbx-2026.11.1-amd64.efi"},
            "k3s": {"version": "v1.34.1+k3s1", "unit": "active", "api": "up"},
            "document": {"applied_generation": 0, "seen_generation": 0, "result": "applied", "message": null},
            "update": {"running": "1.4.0", "rolled_back_from": null},
            "addons": [], "operation": null, "restart_pending": false, "last_error": null, "problems": [],
            "clock_offset_ms": 0, "keys_created_at": now,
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

/// Checks that the cases would change only the lab's release and clusters.
async fn check_ownership(
    control: &ControlClient,
    scenario: &Scenario,
    tokens: &[TokenLine],
    queues_operations: bool,
) -> ControlResult {
    let document = scenario.portal.document.clone();
    control.plan_writes(ClusterWrites {
        documents: document
            .filter(|_| control.has(Capability::Document))
            .into_iter()
            .collect(),
        has_operations: queues_operations && control.has(Capability::Operation),
    });
    if control.has(Capability::Release) {
        control.check_releases(&[first_release()]).await?;
    }
    let nodes = tokens
        .iter()
        .map(|it| (&it.cluster_id, &it.node_name, it.server_id));
    control.check_given_clusters(&own_nodes(nodes)).await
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
        // The check's agents belong to no population of the user's, so the file must have every
        // label.
        let dialect = target.client.dialect().with_labels(&BTreeMap::new());
        let dialect =
            dialect.map_err(|error| NotStarted::Usage(vec![format!("--dialect: {error}")]))?;

        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(preflight_failed)?;
        let (control, unavailable) =
            runtime.block_on(target.probe(&scenario, options.reach_within))?;

        if let Some(control) = &control {
            let used = agents.map_or(usize::MAX, |count| count as usize);
            let tokens = &target.tokens[..used.min(target.tokens.len())];
            let checked = check_ownership(control, &scenario, tokens, agents.is_none());
            runtime.block_on(checked).map_err(preflight_failed)?;
        }

        let run_id = control
            .as_ref()
            .map_or_else(run_id, |it| it.clusters().run_id());
        Ok(Self {
            dialect,
            release_keys: target
                .address
                .release_keys()
                .map_err(preflight_failed)?
                .with_dialect(target.client.dialect()),
            transport: target
                .address
                .transport_with(&target.client)
                .map_err(preflight_failed)?,
            tokens: portal.tokens.is_some().then_some(target.tokens),
            used_tokens: 0,
            scenario,
            control,
            unavailable,
            clusters: 0,
            reports: 0,
            signatures: Locked::default(),
            sent: Locked::default(),
            shared: None,
            clock: SystemClock::start(),
            offset_ms: Locked::default(),
            is_clock_corrected: Locked::default(),
            availability: Locked::default(),
            is_disturbed: Locked::default(),
            last_enrollment: Locked::default(),
            in_flight: Semaphore::new(IN_FLIGHT_MAX),
            log: ExchangeLog::default(),
            differences: Vec::new(),
            needs_confirmation: Locked::default(),
            restarted_at: Locked::default(),
            interrupt: watch::Sender::new(false),
            pacer: Pacer::default(),
            request_ids: RequestIds::new(
                target.client.id_headers().map_err(preflight_failed)?,
                run_id.clone(),
            ),
            names: Locked::default(),
            model: ModelState::default(),
            max_lag: MAX_LAG,
            trials: 0,
            declarations: Declarations::default(),
            shared_secrets: BTreeSet::new(),
            run_id,
            to_replay: None,
            is_late_replay_selected: false,
            runtime,
        })
    }

    /// Runs a case, and redacts secrets from its finding.
    pub fn run(&mut self, case: &Case) -> Check {
        self.run_with_evidence(case).check
    }

    /// Announces the cases that will run, so that they can share their work and their waits.
    pub fn plan(
        &mut self,
        cases: &[&Case],
        model: ModelOptions,
        max_lag: Duration,
        max_rate: Option<u32>,
        declarations: Declarations,
    ) {
        self.max_lag = max_lag;
        self.pacer = Pacer::new(max_rate);
        self.model = ModelState::new(model, cases);
        self.declarations = declarations;
        self.is_late_replay_selected = cases.iter().any(|it| it.id == "replay-late");
    }

    /// Like [`Self::run`], with the evidence of a failure.
    pub fn run_with_evidence(&mut self, case: &Case) -> CaseOutcome {
        let check = self.check(case);
        let mut outcomes = std::mem::take(&mut self.differences)
            .into_iter()
            .map(|failure| CaseOutcome {
                reproduction: Some(failure.reproduction),
                ..self.outcome(Err(failure.finding), &failure.log)
            });
        let mut outcome = outcomes
            .next()
            .unwrap_or_else(|| self.outcome(check, &self.log));
        outcome.others = outcomes.collect();
        outcome.shared_secrets = std::mem::take(&mut self.shared_secrets);
        outcome
    }

    /// Runs a case again if a transient failure may have decided it.
    fn check(&mut self, case: &Case) -> Check {
        if ModelState::decides(case) {
            return (case.check)(self);
        }
        let mut attempts = 0;
        let mut has_failed = false;
        loop {
            self.ensure_running()?;
            attempts += 1;
            self.log = ExchangeLog::default();
            self.is_disturbed.set(false);
            self.needs_confirmation.set(false);
            let check = (case.check)(self);
            self.ensure_running()?;
            match check {
                Err(Finding::Untested { .. })
                    if self.is_disturbed.get() && attempts < CASE_ATTEMPTS => {}
                Err(Finding::Failed { .. }) if self.needs_confirmation.get() && !has_failed => {
                    has_failed = true;
                    self.reset_retries();
                }
                _ => return check,
            }
        }
    }

    /// Sending `true` ends the current case. Later cases report only what the model has already
    /// found.
    pub fn interrupt(&self) -> watch::Sender<bool> {
        self.interrupt.clone()
    }

    pub(super) fn ensure_running(&self) -> Check {
        require(!*self.interrupt.borrow(), "interrupted")
    }

    async fn unless_interrupted<T>(&self, work: impl Future<Output = T>) -> Check<T> {
        let mut interrupt = self.interrupt.subscribe();
        tokio::select! {
            biased;
            _ = interrupt.wait_for(|it| *it) => Err(untested("interrupted")),
            result = work => Ok(result),
        }
    }

    /// What the model's search has covered, if it ran.
    pub fn coverage(&self) -> Option<Coverage> {
        self.model.coverage.clone()
    }

    fn outcome(&self, check: Check, log: &ExchangeLog) -> CaseOutcome {
        let mut outcome = CaseOutcome::from(check);
        if let Err(
            Finding::Failed { received: text, .. } | Finding::Untested { reason: text, .. },
        ) = &mut outcome.check
        {
            *text = self.redact(text);
        }
        if let Err(Finding::Failed { expected, received }) = &outcome.check {
            let redactor = Redactor::new(&self.transport, &self.dialect);
            let problem = format!("expected {expected}; received {received}");
            outcome.exchanges = log.redacted(&redactor, problem);
        }
        outcome
    }

    /// Shortens text that came from the portal, and removes secrets from it.
    pub(super) fn redact(&self, text: &str) -> String {
        let redacted = redact_start(text, REDACTED_LENGTH_MAX, &SecretSet::default());
        redacted.chars().take(QUOTED_CHARS_MAX).collect()
    }

    pub(super) fn name_agent(&self, id: &AgentId, token: &TokenLine) {
        self.names
            .lock()
            .insert(id.to_string(), Sender::of_token(token));
    }

    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Why the check must stop: the adapter returned a cluster that is not the lab's.
    pub fn refusal(&self) -> Option<String> {
        self.control.as_ref()?.refusal().map(ToString::to_string)
    }

    /// Names the ownership checks that the adapter did not allow.
    pub fn unchecked_note(&self) -> Option<String> {
        self.control.as_ref()?.unchecked_note()
    }

    pub(super) fn existed_before(&self, cluster: &ClusterId) -> bool {
        let control = self.control.as_ref();
        control.is_some_and(|it| it.clusters().existed_before(cluster))
    }

    /// Deletes the session's clusters if the adapter asks for that, and describes the outcome.
    pub fn clean_up(self) -> Option<String> {
        self.runtime.block_on(self.control.as_ref()?.clean_up())
    }

    /// Repeats a step, so that it reaches each instance behind a load balancer. Every request opens
    /// a new connection.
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

    /// Repeats a read until `is_current` accepts it or a replica must have caught up, and returns
    /// the last result.
    pub(super) fn allowing_lag<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Check<T>,
        is_current: impl Fn(&T) -> bool,
    ) -> Check<T> {
        for _ in 0..self.max_lag.as_millis().div_ceil(1_000) {
            let value = read(self)?;
            if is_current(&value) {
                return Ok(value);
            }
            self.wait(1);
        }
        read(self)
    }

    pub(super) fn needs(&self, capability: Capability) -> Check {
        self.unavailable
            .get(&capability)
            .map_or(Ok(()), |remedy| Err(untested(remedy)))
    }

    /// A case that changes a field has no effect if the field is not sent.
    pub(super) fn needs_field(&self, message: Message, field: &str) -> Check {
        let reason = format!("needs {field}, which the dialect omits");
        require(!self.dialect.omits(message, field), reason)
    }

    /// Makes one call to the control adapter.
    pub(super) fn control<T>(
        &self,
        call: impl AsyncFnOnce(&ControlClient) -> ControlResult<T>,
    ) -> Check<T> {
        let _turn = self.block_on(self.turn());
        self.block_on(call(self.adapter()?)).map_err(untested)
    }

    pub(super) fn adapter(&self) -> Check<&ControlClient> {
        self.control
            .as_ref()
            .ok_or_else(|| untested("needs --control"))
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

    /// A node that has the name of the latest cluster's first, in another cluster. With `--tokens`
    /// it may be any node.
    pub(super) fn node_with_same_name(&mut self) -> Check<Node> {
        self.node_at(0, "-b")
    }

    fn node_at(&mut self, position: u64, cluster_suffix: &str) -> Check<Node> {
        let token = match &self.tokens {
            Some(tokens) => {
                self.used_tokens += 1;
                tokens.get(self.used_tokens - 1).cloned()
            }
            None => self
                .control(async |adapter| {
                    adapter
                        .make_tokens(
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
        Ok(self.node_with(token))
    }

    pub(super) fn node_with(&self, token: TokenLine) -> Node {
        let seed = format!("{} {}", self.run_id, token.token.expose());
        Node {
            keys: Keys(*Sha256Hex::of(seed.as_bytes()).as_bytes()),
            token,
        }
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
        self.name_agent(&id, &node.token);
        Ok(Agent {
            node,
            id,
            enrollment: response.json,
        })
    }

    /// Adopts the portal's time from a canonical enrollment response.
    pub(super) fn set_clock(&self, response: &Value) {
        if let Ok(time) = Timestamp::deserialize(&response["portal_time"])
            && !self.is_clock_corrected.get()
        {
            self.offset_ms
                .set(time.unix_ms() - self.clock.now().wall.unix_ms());
        }
    }

    /// Adopts the portal's time from a canonical `clock_skew` (ANS-5).
    fn correct_clock(&self, error: &Value) {
        self.is_clock_corrected.set(false);
        self.set_clock(error);
        self.is_clock_corrected.set(true);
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
        agent.node.report(self.reports, self.now())
    }

    /// The portal's time.
    pub(super) fn now(&self) -> Timestamp {
        Timestamp::from_unix_ms(self.clock.now().wall.unix_ms() + self.offset_ms.get())
    }

    pub(super) fn wait(&self, seconds: u64) {
        self.block_on(self.pause(Duration::from_secs(seconds)));
    }

    /// Signs with a clock that is `skew` seconds ahead.
    pub(super) fn sign(&self, agent: &Agent, request: Request, skew: i64) -> Request {
        let request = request.sent_by(&agent.node.token);
        self.sign_as(agent.id.as_str(), agent.node.keys, request, skew)
    }

    /// A repeated request gets the next second, so that it is not a replay.
    pub(super) fn sign_as(&self, id: &str, keys: Keys, mut request: Request, skew: i64) -> Request {
        if let Some(sender) = self.names.lock().get(id) {
            request.sender = sender.clone();
        }
        let at = UnixSeconds((self.now().unix_seconds() + skew).unsigned_abs());
        let signed = wire::sign(&self.dialect, request, id, keys, at);
        if self.signatures.lock().insert(signed.signatures.concat()) {
            return signed;
        }
        self.sign_as(id, keys, signed, skew + 1)
    }

    pub(super) fn signed_sync(&mut self, agent: &Agent, skew: i64) -> Request {
        let report = self.report(agent);
        self.sign(agent, Request::post("/sync", report), skew)
    }

    pub(super) fn sync(&mut self, agent: &Agent) -> Check<Response> {
        let report = self.report(agent);
        self.call(agent, Request::post("/sync", report))
    }

    /// Signs and sends a request, with a new signature for each retry.
    pub(super) fn call(&self, agent: &Agent, request: Request) -> Check<Response> {
        let mut channel = self.channel(&self.log);
        let sign = || self.sign(agent, request.clone(), 0);
        Ok(self
            .block_on(self.deliver_on_time(&mut channel, sign))?
            .response)
    }
}
