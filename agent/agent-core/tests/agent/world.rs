//! The test harness for one agent: a manual clock, a disk, a node whose tasks succeed unless a test
//! injects a failure, and a portal whose responses the test supplies.
//!
//! The harness checks these invariants in every test. The agent never performs a task whose record
//! is not on disk (rule OPS-2), sends keys or events that are not on disk (rules ENR-1, OPS-8), has
//! two requests in flight, reuses a signature, or asks for a wake in the past. A write reaches the
//! disk only when the agent is notified of its completion.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use agent_core::journal::{Ledger, Recorded};
use agent_core::limits::Limits;
use agent_core::log_event::LogEvent;
use agent_core::machine::{
    Action, Call, Deadline, Evidence, Input, KeyHandle, LeaseFailure, LogLine, Machine,
    StoreFailure, TaskFailure, Ticket, Unopenable, Unreachable, Wake,
};
use agent_core::pbx::addon::object::{Content, Object, ObjectKind};
use agent_core::pbx::addon::observed::{
    AppliedObject, Fingerprint, ObservedAddons, ObservedObject, Release, Status,
};
use agent_core::pbx::boot::{BootId, Booted, Health, NodeFacts};
use agent_core::pbx::diagnostics::bundle;
use agent_core::pbx::durable::{Durable, Identity, KeyPairs};
use agent_core::pbx::facts::{BootFacts, Config, Observation};
use agent_core::pbx::lease::{Lease, LeaseCall, LeaseReply, ResourceVersion, Servers};
use agent_core::pbx::task::{Account, DeletionTarget, KeySlot, Uid};
use agent_core::pbx::{Agent, ClusterStatus, K3sStatus, PlatformLookupFailure, Task, TaskOutput};
use agent_core::seed::Seed;
use agent_core::time::{Monotonic, Now, Wall};
use protocol::dialect::Dialect;
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::{AgentId, Arch, Generation, ServerId};
use protocol::json::RawJson;
use protocol::pbx::call::{BrokenBody, ErrorResponse, Reply, Request, ResponseBody, RetryAfter};
use protocol::pbx::enroll::{BootstrapSecrets, EnrollResponse, K3sBootstrap, S3Access};
use protocol::pbx::operation::{OperationEvent, OperationOffer, Params};
use protocol::pbx::release::{AgentRelease, ImageRelease, Manifest, TemplateEngine};
use protocol::pbx::sync::{
    ApiState, BootReport, DesiredState, HostConfig, IngressMode, K3sReport, MaintenanceWindow,
    SyncReport, SyncResponse, UnitState, Weekday,
};
use protocol::problem::ProblemCode;
use protocol::seal::{Sealed, SealingPublicKey};
use protocol::sign::{Signature, SigningKey, SigningPublicKey, VerifyingKey};
use protocol::time::Timestamp;
use protocol::verified::{ReleaseKeys, SignedManifest, sign_manifest};

/// 2026-11-30T00:00:00Z.
pub(crate) const START_MS: i64 = 1_795_996_800_000;

/// An agent and its simulated environment.
pub(crate) struct World {
    pub(crate) agent: Agent,
    pub(crate) facts: BootFacts,
    pub(crate) now: Now,
    /// The last write whose completion the agent has been notified of.
    pub(crate) disk: Arc<Durable>,
    writing: Option<Arc<Durable>>,
    pub(crate) disk_is_full: bool,
    pub(crate) stores: usize,
    /// Crashes the agent during this write, counted from 1. The flag says whether the write is
    /// still persisted.
    pub(crate) crash_in_store: Option<(usize, bool)>,
    crashed: bool,
    pub(crate) node: Node,
    pub(crate) log_events: Vec<LogEvent>,
    /// Whether the agent has exited voluntarily.
    pub(crate) has_exited: bool,
    in_flight: Option<SentRequest>,
    ticket: Option<Ticket>,
    boots: u64,
    signatures: HashSet<(String, Vec<u8>, u64, KeyHandle)>,
    inputs: VecDeque<Input<Agent>>,
}

/// A request that the agent sent.
#[derive(Debug, Clone)]
pub(crate) struct SentRequest {
    pub(crate) call: Call<Request>,
    pub(crate) at: Now,
}

impl SentRequest {
    pub(crate) fn endpoint(&self) -> Endpoint {
        self.call.request.endpoint()
    }

    pub(crate) fn body(&self) -> Vec<u8> {
        self.call.request.body()
    }

    pub(crate) fn stamp(&self) -> u64 {
        self.call.stamp.as_ref().unwrap().at.0
    }

    pub(crate) fn key(&self) -> KeyHandle {
        self.call.stamp.as_ref().unwrap().key
    }

    pub(crate) fn report(&self) -> &SyncReport {
        match &self.call.request {
            Request::Sync(report) => report,
            other => panic!("expected a sync, got {other:?}"),
        }
    }

    pub(crate) fn events(&self) -> &[OperationEvent] {
        match &self.call.request {
            Request::Events { body, .. } => body.events(),
            other => panic!("expected events, got {other:?}"),
        }
    }
}

/// The simulated node: its observable state, its task results and the tasks that it received.
pub(crate) struct Node {
    pub(crate) observation: Observation,
    /// Injected failures. Each fails the next task with that name, such as `WriteSecrets`.
    pub(crate) failures: Vec<(&'static str, TaskFailure)>,
    /// Tasks with this name do not complete until the test unblocks them.
    pub(crate) block_on: Option<&'static str>,
    pub(crate) blocked: Option<BlockedTask>,
    pub(crate) evidence: Option<Evidence<TaskOutput>>,
    pub(crate) undecryptable: Option<&'static str>,
    pub(crate) performed: Vec<Recorded<Task>>,
    pub(crate) probed: Vec<Recorded<Task>>,
    pub(crate) decrypted_count: usize,
    /// The result of `ListAccounts`.
    pub(crate) accounts: Vec<Account>,
    /// The UID that `ConfirmGone` returns.
    pub(crate) gone_uid: Option<Uid>,
    pub(crate) addons: Addons,
    pub(crate) booted: Booted,
    /// Whether the API is ready after an upgrade.
    pub(crate) is_healthy: bool,
    pub(crate) deadline_obstacle: Option<String>,
    keys_generated: u8,
    pub(crate) lease: Option<Arc<Lease>>,
    pub(crate) servers: Servers,
    /// The faults for the next Lease requests, in order.
    pub(crate) lease_faults: VecDeque<LeaseFault>,
    pub(crate) lease_calls: Vec<LeaseCall>,
    versions: u64,
}

/// A fault that is injected into a Lease request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseFault {
    NoFault,
    /// The request is lost.
    RequestLost,
    /// The request is processed, but the response is lost.
    ResponseLost,
}

/// The cluster's add-on objects.
pub(crate) struct Addons {
    pub(crate) observed: ObservedAddons,
    pub(crate) lookup_failure: Option<PlatformLookupFailure>,
    /// If set, charts are not deployed or uninstalled until the test changes their state.
    pub(crate) charts_are_slow: bool,
    uids: u64,
}

impl Addons {
    fn new() -> Self {
        let mut addons = Self {
            observed: ObservedAddons::default(),
            lookup_failure: None,
            charts_are_slow: false,
            uids: 0,
        };
        addons.clear();
        addons
    }

    /// Removes all objects and releases.
    pub(crate) fn clear(&mut self) {
        self.observed = ObservedAddons {
            offers_retry: true,
            ..ObservedAddons::default()
        };
    }

    pub(crate) fn find(&mut self, id: &str) -> Option<&mut ObservedObject> {
        let id = id.parse().unwrap();
        self.observed
            .objects
            .iter_mut()
            .find(|object| object.id == id)
    }

    fn apply(&mut self, object: &Object) -> AppliedObject {
        let status = match &object.content {
            Content::Spec(spec) if object.id.kind() == ObjectKind::Platform => {
                let is_empty = spec["components"] == serde_json::json!([]);
                Status::Platform {
                    is_empty,
                    is_cleared: false,
                    refuses: None,
                }
            }
            Content::Spec(_) if object.id.kind() == ObjectKind::HelmChart => Status::Chart {
                is_deployed: !self.charts_are_slow,
                failed: None,
                namespace: object.release_namespace().unwrap().to_owned(),
            },
            _ => Status::None,
        };
        if let Some(namespace) = object.release_namespace() {
            let name = object.id.name().to_owned();
            let namespace = namespace.to_owned();
            self.observed
                .releases
                .retain(|release| release.name != name);
            self.observed.releases.push(Release { name, namespace });
        }
        let bytes = *object.hash().as_bytes().first_chunk().unwrap();
        let fingerprint = Fingerprint(u64::from_le_bytes(bytes));
        let existing = self
            .observed
            .objects
            .iter_mut()
            .find(|it| it.id == object.id);
        let uid = match existing {
            Some(existing) => {
                existing.addon.clone_from(&object.labels["pbx.io/addon"]);
                existing.fingerprint = fingerprint;
                existing.status = status;
                existing.uid.clone()
            }
            None => {
                self.uids += 1;
                let uid = Uid(format!("uid-{}", self.uids));
                self.observed.objects.push(ObservedObject {
                    id: object.id.clone(),
                    addon: object.labels["pbx.io/addon"].clone(),
                    uid: uid.clone(),
                    fingerprint,
                    is_applied: true,
                    is_deleting: false,
                    status,
                });
                uid
            }
        };
        AppliedObject { uid, fingerprint }
    }

    fn delete(&mut self, targets: &[DeletionTarget]) {
        let is_target = |object: &ObservedObject| {
            targets
                .iter()
                .any(|it| it.id == object.id && it.uid == object.uid)
        };
        let charts_are_slow = self.charts_are_slow;
        for object in &mut self.observed.objects {
            object.is_deleting |= is_target(object) && charts_are_slow;
        }
        let deleted = self
            .observed
            .objects
            .extract_if(.., |it| is_target(it) && !charts_are_slow);
        let deleted: Vec<String> = deleted.map(|object| object.id.name().to_owned()).collect();
        self.observed
            .releases
            .retain(|release| !deleted.contains(&release.name));
    }
}

impl World {
    /// A node that has never been started.
    pub(crate) fn fresh() -> Self {
        Self::with(Durable::default(), 1)
    }

    /// An enrolled agent without a document.
    pub(crate) fn enrolled() -> Self {
        Self::with(enrolled(), 1)
    }

    pub(crate) fn with(durable: Durable, seed: u64) -> Self {
        Self::with_facts(durable, facts(), seed)
    }

    pub(crate) fn with_facts(durable: Durable, facts: BootFacts, seed: u64) -> Self {
        let now = Now {
            monotonic: Monotonic::from_ms(1_000),
            wall: Wall::from_unix_ms(START_MS),
        };
        let disk = Arc::new(durable);
        let agent = Agent::boot(Arc::clone(&disk), facts.clone(), Seed(seed), now);
        Self {
            agent,
            facts,
            now,
            disk,
            writing: None,
            disk_is_full: false,
            stores: 0,
            crash_in_store: None,
            crashed: false,
            node: Node::new(),
            log_events: Vec::new(),
            has_exited: false,
            in_flight: None,
            ticket: None,
            boots: seed,
            signatures: HashSet::new(),
            inputs: VecDeque::new(),
        }
    }

    /// Crashes and restarts the agent. The disk and the node are preserved.
    pub(crate) fn crash(&mut self) {
        self.boots += 1_000;
        self.crashed = false;
        self.has_exited = false;
        self.crash_in_store = None;
        self.advance_ms(5_000);
        self.in_flight = None;
        self.ticket = None;
        self.inputs.clear();
        self.writing = None;
        self.node.blocked = None;
        self.signatures.clear();
        self.agent = Agent::boot(
            Arc::clone(&self.disk),
            self.facts.clone(),
            Seed(self.boots),
            self.now,
        );
    }

    /// Advances both clocks without notifying the agent.
    pub(crate) fn advance_ms(&mut self, ms: u64) {
        self.now.monotonic = self.now.monotonic.plus_ms(ms);
        self.now.wall = Wall::from_unix_ms(self.now.wall.unix_ms() + i64::try_from(ms).unwrap());
    }

    /// Shifts only the wall clock.
    pub(crate) fn shift_wall_clock(&mut self, by_ms: i64) {
        self.now.wall = Wall::from_unix_ms(self.now.wall.unix_ms() + by_ms);
    }

    pub(crate) fn send_input(&mut self, input: Input<Agent>) {
        self.inputs.push_back(input);
        self.settle();
    }

    /// Processes actions and inputs until the agent has no more, or is waiting for the test.
    pub(crate) fn settle(&mut self) {
        while !self.crashed {
            while let Some(action) = self.agent.poll_action() {
                self.act(action);
                if self.crashed {
                    return;
                }
            }
            let Some(input) = self.inputs.pop_front() else {
                return;
            };
            if matches!(input, Input::Stored(_, Ok(()))) {
                self.disk = self.writing.take().expect("a write is in flight");
            }
            self.agent.handle(input, self.now);
        }
    }

    /// Asserts that keys (rule ENR-1) and events (rule OPS-8) are on disk before they are sent.
    fn assert_request_is_stored(&self, request: &Request) {
        match request {
            Request::Enroll(request) => {
                let enrollment = self.disk.enrollment.as_deref();
                let stored = enrollment.and_then(|enrollment| enrollment.keys);
                let stored = stored.map(|keys| (keys.handle.signing, keys.handle.sealing));
                assert_eq!(stored, Some((request.signing_key, request.sealing_key)));
            }
            Request::Events { operation, body } => {
                let stored = self
                    .disk
                    .outbox
                    .iter()
                    .find(|outbox| outbox.operation == *operation);
                let stored = &stored.expect("events of an operation on disk").events;
                assert!(body.events().iter().all(|event| stored.contains(event)));
            }
            Request::Sync(_) | Request::Manifest(_) | Request::RotateKey(_) => {}
        }
    }

    /// Asserts that the names of an add-on's objects are on disk before they are applied or deleted
    /// (rule ADD-5).
    fn assert_names_are_stored(&self, task: &Task) {
        let (addon, ids): (_, Vec<_>) = match task {
            Task::ApplyAddon { addon, objects } => {
                (addon, objects.iter().map(|it| &it.id).collect())
            }
            Task::DeleteAddon { addon, objects } => {
                (addon, objects.iter().map(|it| &it.id).collect())
            }
            _ => return,
        };
        let stored = self.disk.addons.iter().find(|stored| stored.name == *addon);
        let stored = &stored.expect("an add-on on disk").objects;
        assert!(
            ids.iter()
                .all(|id| stored.iter().any(|stored| stored.id == **id))
        );
    }

    /// A counter that increases at each restart.
    pub(crate) fn boots(&self) -> u64 {
        self.boots
    }

    /// Whether the crash in `crash_in_store` has happened.
    pub(crate) fn has_crashed(&self) -> bool {
        self.crashed
    }

    fn act(&mut self, action: Action<Agent>) {
        match action {
            Action::Note(event) => self.log_events.push(event),
            Action::Exit => self.has_exited = true,
            Action::Observe(ticket) => self
                .inputs
                .push_back(Input::Observed(ticket, self.node.observation.clone())),
            Action::Store(ticket, durable) => {
                self.stores += 1;
                if let Some((_, is_persisted)) =
                    self.crash_in_store.filter(|(at, _)| *at == self.stores)
                {
                    self.crashed = true;
                    if is_persisted {
                        self.disk = durable;
                    }
                    return;
                }
                let result = if self.disk_is_full {
                    Err(StoreFailure {
                        message: "state.json: no space left on device".into(),
                    })
                } else {
                    self.writing = Some(durable);
                    Ok(())
                };
                self.inputs.push_back(Input::Stored(ticket, result));
            }
            Action::Open(ticket, values) => {
                self.node.decrypted_count += values.len();
                let failing = values
                    .iter()
                    .find(|(field, _)| Some(field.0.as_str()) == self.node.undecryptable);
                let result = failing.map_or(Ok(()), |(field, _)| {
                    Err(Unopenable {
                        field: field.clone(),
                    })
                });
                self.inputs.push_back(Input::Opened(ticket, result));
            }
            Action::Perform(ticket, task, deadline) => {
                assert!(
                    self.disk.holds(task.record()),
                    "not on disk: {:?}",
                    task.record()
                );
                self.assert_names_are_stored(&task);
                if self.node.block_on == Some(task_name(&task)) {
                    self.node.blocked = Some(BlockedTask {
                        ticket,
                        task,
                        deadline,
                    });
                } else {
                    let result = self.node.perform(&task);
                    self.node.performed.push(task);
                    self.inputs.push_back(Input::Performed(ticket, result));
                }
            }
            Action::Probe(ticket, task) => {
                assert!(
                    self.disk.holds(task.record()),
                    "not on disk: {:?}",
                    task.record()
                );
                let evidence = self.node.evidence.take().expect("unexpected probe");
                self.node.probed.push(task);
                self.inputs.push_back(Input::Probed(ticket, evidence));
            }
            Action::Lease(ticket, call, _) => {
                let reply = self.node.lease(call);
                self.inputs.push_back(Input::Leased(ticket, reply));
            }
            Action::Call(ticket, call) => {
                assert!(self.in_flight.is_none(), "two calls at once: {call:?}");
                assert!(call.intended <= self.now.monotonic);
                self.assert_request_is_stored(&call.request);
                if let Some(stamp) = &call.stamp {
                    let path = call.request.path(&Dialect::default());
                    let signature = (path, call.request.body(), stamp.at.0, stamp.key);
                    assert!(self.signatures.insert(signature), "signed twice: {call:?}");
                }
                self.ticket = Some(ticket);
                self.in_flight = Some(SentRequest { call, at: self.now });
            }
        }
    }

    /// Settles the agent and returns its next wake.
    pub(crate) fn wake(&mut self) -> Option<Wake> {
        self.settle();
        self.agent.poll_wake()
    }

    /// Advances the clock to a wake, if it is in the future, and sends a tick.
    pub(crate) fn wait_for(&mut self, wake: Wake) {
        let ms = wake.at.since(self.now.monotonic).as_millis();
        self.advance_ms(u64::try_from(ms).unwrap());
        self.send_input(Input::Tick);
    }

    /// Advances time until the agent makes a request, which stays in flight until the test
    /// responds. Returns `None` if there will be no request.
    pub(crate) fn next_call(&mut self) -> Option<SentRequest> {
        let request = self.next_call_in(1_000);
        assert!(
            request.is_some() || self.crashed || self.agent.poll_wake().is_none(),
            "a thousand wakes without a call"
        );
        request
    }

    /// Like `next_call`, but gives up after this many wakes.
    pub(crate) fn next_call_in(&mut self, wakes: usize) -> Option<SentRequest> {
        for _ in 0..wakes {
            self.settle();
            if self.crashed {
                return None;
            }
            if let Some(request) = &self.in_flight {
                return Some(request.clone());
            }
            let mut wake = self.agent.poll_wake()?;
            if wake.at <= self.now.monotonic {
                // The test has advanced the clock, so notify the agent.
                self.send_input(Input::Tick);
                if self.in_flight.is_some() {
                    continue;
                }
                wake = self.agent.poll_wake()?;
                let is_ahead = wake.at > self.now.monotonic;
                assert!(
                    is_ahead,
                    "the agent has no work but asks for an immediate wake: {wake:?}"
                );
            }
            self.wait_for(wake);
        }
        None
    }

    /// Like `next_call`, but panics if there is no request.
    pub(crate) fn call(&mut self) -> SentRequest {
        self.next_call().expect("a call was expected")
    }

    /// The endpoint of the request in flight, if any.
    pub(crate) fn in_flight_endpoint(&mut self) -> Option<Endpoint> {
        self.settle();
        self.in_flight.as_ref().map(SentRequest::endpoint)
    }

    /// The next sync. Other requests before it get a successful response.
    pub(crate) fn sync(&mut self) -> SentRequest {
        self.call_of(Endpoint::Sync)
    }

    /// The next request to `endpoint`. Other requests before it get a successful response.
    pub(crate) fn call_of(&mut self, endpoint: Endpoint) -> SentRequest {
        for _ in 0..100 {
            let request = self.call();
            if request.endpoint() == endpoint {
                return request;
            }
            self.respond_ok();
        }
        panic!("a hundred calls without one of {endpoint}");
    }

    /// Whether the agent makes no request for a day.
    pub(crate) fn is_silent_for_a_day(&mut self) -> bool {
        let end = self.now.monotonic.plus_ms(86_400_000);
        loop {
            self.settle();
            if self.in_flight.is_some() {
                return false;
            }
            match self.agent.poll_wake() {
                Some(wake) if wake.at < end => self.wait_for(wake),
                _ => return true,
            }
        }
    }

    /// Completes the request in flight.
    pub(crate) fn reply(&mut self, reply: Result<Reply, Unreachable>) {
        self.settle();
        let ticket = self.ticket.take().expect("a request is in flight");
        self.in_flight = None;
        self.send_input(Input::Reply(ticket, reply));
    }

    pub(crate) fn respond(&mut self, body: ResponseBody) {
        self.reply(Ok(Reply::Done(body)));
    }

    /// Responds to a sync with a 200.
    pub(crate) fn respond_to_sync(
        &mut self,
        desired: Option<&RawJson>,
        operation: Option<OperationOffer>,
    ) {
        let response = SyncResponse {
            portal_time: self.time(),
            desired: desired.cloned(),
            operation,
        };
        self.respond(ResponseBody::Sync(Arc::new(response)));
    }

    /// Responds like a healthy portal that has no document and no operation.
    pub(crate) fn respond_ok(&mut self) {
        self.settle();
        match &self
            .in_flight
            .clone()
            .expect("a request is in flight")
            .call
            .request
        {
            Request::Enroll(_) => self.respond(ResponseBody::Enroll(Arc::new(enroll_response()))),
            Request::Sync(_) => self.respond_to_sync(None, None),
            Request::Events { body, .. } => {
                let accepted_sequence = body.events().last().unwrap().sequence;
                self.respond(ResponseBody::Events(
                    protocol::pbx::operation::EventsResponse { accepted_sequence },
                ));
            }
            Request::Manifest(release) => {
                let signed = signed(&manifest(release.as_str(), 1, "1.4.0"));
                self.respond(ResponseBody::Manifest(signed));
            }
            Request::RotateKey(request) => {
                let active_key_id = request.signing_key.key_id();
                self.respond(ResponseBody::RotateKey(
                    protocol::pbx::rotate::RotateKeyResponse { active_key_id },
                ));
            }
        }
    }

    pub(crate) fn reject(&mut self, code: ProblemCode) {
        self.reply(Ok(Reply::Refused(error_response(code))));
    }

    pub(crate) fn unreachable(&mut self) {
        self.reply(Err(Unreachable {
            why: "connection refused".into(),
        }));
    }

    pub(crate) fn time(&self) -> Timestamp {
        Timestamp::from_unix_ms(self.now.wall.unix_ms())
    }

    /// The names of the tasks that were performed since the last call.
    pub(crate) fn tasks(&mut self) -> Vec<&'static str> {
        let performed = self.node.performed.drain(..);
        let mut names: Vec<_> = performed.map(|task| task_name(&task)).collect();
        // A series of these polls counts as one.
        names.dedup_by(|a, b| a == b && *a == "CheckK3s");
        names
    }

    /// Completes the blocked task with `result`.
    pub(crate) fn unblock(&mut self, result: Result<TaskOutput, TaskFailure>) {
        self.unblock_and_block(None, result);
    }

    pub(crate) fn unblock_and_block(
        &mut self,
        next: Option<&'static str>,
        result: Result<TaskOutput, TaskFailure>,
    ) {
        self.node.block_on = next;
        let BlockedTask { ticket, task, .. } = self.node.blocked.take().expect("a task is blocked");
        self.node.performed.push(task);
        self.send_input(Input::Performed(ticket, result));
    }

    /// Completes the blocked task with the node's normal result.
    pub(crate) fn unblock_ok(&mut self) {
        self.unblock_ok_and_block(None);
    }

    /// Like `unblock_ok`, and then blocks the next task with the name `next`.
    pub(crate) fn unblock_ok_and_block(&mut self, next: Option<&'static str>) {
        let BlockedTask {
            ticket,
            task,
            deadline,
        } = self.node.blocked.take().expect("a task is blocked");
        let result = self.node.perform(&task);
        self.node.blocked = Some(BlockedTask {
            ticket,
            task,
            deadline,
        });
        self.unblock_and_block(next, result);
    }

    /// Delivers a document and runs until it is applied.
    pub(crate) fn apply_document(&mut self, raw: &RawJson) {
        self.sync();
        self.respond_to_sync(Some(raw), None);
        while let Some(request) = self.in_flight.clone() {
            assert_eq!(request.endpoint(), Endpoint::Manifest);
            self.respond_ok();
        }
        assert!(self.disk.in_force, "{:?}", self.log_events);
    }

    /// Offers an operation in the next sync.
    pub(crate) fn offer(&mut self, offer: &OperationOffer) {
        self.sync();
        self.respond_to_sync(None, Some(offer.clone()));
    }
}

impl Node {
    fn new() -> Self {
        Self {
            observation: healthy(),
            failures: Vec::new(),
            block_on: None,
            blocked: None,
            evidence: None,
            undecryptable: None,
            performed: Vec::new(),
            probed: Vec::new(),
            decrypted_count: 0,
            accounts: Vec::new(),
            gone_uid: None,
            addons: Addons::new(),
            booted: Booted {
                boot_id: BootId("boot-1".into()),
                entry: "pbx-2026.11.1-amd64.efi".parse().unwrap(),
            },
            is_healthy: true,
            deadline_obstacle: None,
            keys_generated: 0,
            lease: None,
            servers: Servers::OnlyThis,
            lease_faults: VecDeque::new(),
            lease_calls: Vec::new(),
            versions: 0,
        }
    }

    fn lease(&mut self, call: LeaseCall) -> Result<LeaseReply, LeaseFailure> {
        self.lease_calls.push(call.clone());
        let fault = self.lease_faults.pop_front();
        let no_response = Err(LeaseFailure {
            why: "nothing was said".into(),
        });
        if fault == Some(LeaseFault::RequestLost) || self.observation.k3s.api == ApiState::Down {
            return no_response;
        }
        let reply = match call {
            LeaseCall::Read => LeaseReply::Read {
                lease: self.lease.clone(),
                servers: self.servers,
            },
            LeaseCall::Write { over, .. }
                if over != self.lease.as_ref().map(|lease| lease.version.clone()) =>
            {
                LeaseReply::Conflict
            }
            LeaseCall::Write {
                holder, renewed_at, ..
            } => LeaseReply::Written {
                lease: self.write_lease(&holder.to_string(), renewed_at),
                servers: self.servers,
            },
        };
        match fault {
            Some(LeaseFault::ResponseLost) => no_response,
            _ => Ok(reply),
        }
    }

    /// Makes another server the holder of the Lease.
    pub(crate) fn another_leads(&mut self) {
        self.servers = Servers::Several;
        self.write_lease("agt_2_0000000000000001", Timestamp::from_unix_ms(START_MS));
    }

    /// Removes the other servers and the Lease.
    pub(crate) fn remove_other_servers(&mut self) {
        self.servers = Servers::OnlyThis;
        self.lease = None;
    }

    /// Writes the Lease on behalf of `holder`.
    pub(crate) fn write_lease(&mut self, holder: &str, renewed_at: Timestamp) -> Arc<Lease> {
        self.versions += 1;
        let lease = Arc::new(Lease {
            holder: holder.into(),
            renewed_at,
            version: ResourceVersion(self.versions.to_string().into()),
        });
        self.lease = Some(Arc::clone(&lease));
        lease
    }

    fn perform(&mut self, task: &Task) -> Result<TaskOutput, TaskFailure> {
        if let Some(at) = self
            .failures
            .iter()
            .position(|(failing, _)| *failing == task_name(task))
        {
            let (_, failure) = self.failures.remove(at);
            return Err(failure);
        }
        Ok(match task {
            Task::MakeKeys(KeySlot::First) => TaskOutput::Keys {
                handle: keys(1),
                proof: None,
            },
            Task::MakeKeys(KeySlot::Next { .. }) => {
                self.keys_generated += 1;
                TaskOutput::Keys {
                    handle: keys(1 + self.keys_generated),
                    proof: Some(Signature([7; 64])),
                }
            }
            Task::ReadServerId => TaskOutput::ServerId(ServerId(42)),
            Task::SaveSnapshot { name } => TaskOutput::SnapshotSaved {
                name: format!("{name}-fsn1-1").parse().unwrap(),
            },
            Task::ConfirmSnapshot { name, .. } => TaskOutput::SnapshotConfirmed {
                size: 4096,
                sha256: Sha256Hex::of(name.as_str().as_bytes()),
                location: format!("s3://b/{name}"),
            },
            Task::ForgetStaleNodes { .. } => {
                TaskOutput::NodesForgotten(vec!["fsn1-server-9".parse().unwrap()])
            }
            Task::WriteDropIns(_) => TaskOutput::DropIns {
                restart_pending: self.observation.restart_pending,
            },
            Task::RestartK3s => {
                self.observation.restart_pending = false;
                TaskOutput::Plain
            }
            Task::RequestToken {
                lifetime_seconds, ..
            } => TaskOutput::TokenIssued {
                token: sealed("a token"),
                lifetime_seconds: *lifetime_seconds,
            },
            Task::SealKubeconfig { .. } => {
                TaskOutput::KubeconfigSealed(Sealed::from_bytes(b"kubeconfig".to_vec()))
            }
            Task::ListAccounts => TaskOutput::Accounts(self.accounts.clone()),
            Task::ListBucket(_) => TaskOutput::BucketListed { objects: 7 },
            Task::CollectDiagnostics => TaskOutput::Collected(bundle([])),
            Task::InspectNode => TaskOutput::Inspected {
                deadline_obstacle: self.deadline_obstacle.clone(),
                facts: Box::new(NodeFacts {
                    booted: self.booted.clone(),
                    default_entry: self.booted.entry.clone(),
                    k3s_version: "v1.34.1+k3s1".into(),
                    variables_persist: true,
                    knows_one_shot: true,
                    boot_bytes_free: 4 << 30,
                    helm_jobs: Vec::new(),
                    node_ready: true,
                    deployments: Vec::new(),
                }),
            },
            Task::CheckHealth => TaskOutput::Health(Box::new(Health {
                booted: self.booted.clone(),
                api_ready: self.is_healthy,
                node_ready: true,
                node_boot_id: Some(self.booted.boot_id.clone()),
                kubelet_version: Some("v1.34.1+k3s1".into()),
                etcd_healthy: true,
                deployments: Some(Vec::new()),
            })),
            Task::CheckK3s => TaskOutput::K3sChecked(Box::new(K3sStatus {
                invocation: Some("1".to_owned()),
                is_running: true,
                exit_reason: None,
                cluster: Ok(ClusterStatus {
                    leases: (!self.is_healthy)
                        .then_some(("kube-scheduler", None))
                        .into_iter()
                        .collect(),
                    kubelet: None,
                }),
                failure: None,
            })),
            Task::Commit { .. } => TaskOutput::Booted(self.booted.clone()),
            Task::Cordon(_) => TaskOutput::Cordoned {
                pods: ["a/shop", "a/queue", "a/database"]
                    .map(str::to_owned)
                    .into(),
            },
            Task::Uncordon(_) => TaskOutput::Plain,
            Task::Drain { .. } | Task::PreviewDrain(..) => TaskOutput::Evicted { left: Vec::new() },
            Task::ConfirmGone { .. } => TaskOutput::Gone {
                uid: self.gone_uid.clone(),
            },
            Task::LookAtAddons(_) | Task::CheckCharts { .. } => {
                let observed = Box::new(self.addons.observed.clone());
                match self.addons.lookup_failure.clone() {
                    Some(failure) => TaskOutput::AddonsPartlySeen(observed, failure),
                    None => TaskOutput::AddonsSeen(observed),
                }
            }
            Task::ApplyAddon { objects, .. } => {
                TaskOutput::AddonApplied(objects.iter().map(|it| self.addons.apply(it)).collect())
            }
            Task::EmptyPlatform(platform) => {
                let applications = self.addons.observed.applications.clone();
                if applications.is_empty() {
                    self.addons.apply(platform);
                }
                TaskOutput::Applications(applications)
            }
            Task::DeleteAddon { objects, .. } => {
                self.addons.delete(objects);
                TaskOutput::Plain
            }
            _ => TaskOutput::Plain,
        })
    }
}

/// The tasks of a successful `wait_api` in a restore or a rejoin.
pub(crate) const VERIFICATION: [&str; 4] =
    ["CheckK3s", "StartK3sAgain", "CheckK3s", "CommitDatastore"];

pub(crate) fn task_name(task: &Task) -> &'static str {
    match task {
        Task::MakeKeys(_) => "MakeKeys",
        Task::ReadServerId => "ReadServerId",
        Task::StoreBootstrap(_) => "StoreBootstrap",
        Task::DropToken => "DropToken",
        Task::WriteK3sConfig => "WriteK3sConfig",
        Task::StartK3s => "StartK3s",
        Task::StopK3s(_) => "StopK3s",
        Task::RestartK3s => "RestartK3s",
        Task::WaitApi => "WaitApi",
        Task::WriteSecrets(_) => "WriteSecrets",
        Task::WriteDropIns(_) => "WriteDropIns",
        Task::LookAtAddons(_) => "LookAtAddons",
        Task::CheckCharts { .. } => "CheckCharts",
        Task::LetGoOfManifests(_) => "LetGoOfManifests",
        Task::ApplyAddon { .. } => "ApplyAddon",
        Task::EmptyPlatform(_) => "EmptyPlatform",
        Task::DeleteAddon { .. } => "DeleteAddon",
        Task::SaveSnapshot { .. } => "SaveSnapshot",
        Task::ConfirmSnapshot { .. } => "ConfirmSnapshot",
        Task::ResetRestore { .. } => "ResetRestore",
        Task::ForgetStaleNodes { .. } => "ForgetStaleNodes",
        Task::PromoteKeys { .. } => "PromoteKeys",
        Task::FetchProgram(_) => "FetchProgram",
        Task::CheckProgram(_) => "CheckProgram",
        Task::KeepProgram => "KeepProgram",
        Task::ArmRollback { .. } => "ArmRollback",
        Task::SwapPrograms(_) => "SwapPrograms",
        Task::CommitProgram => "CommitProgram",
        Task::EnsureAccount(_) => "EnsureAccount",
        Task::RequestToken { .. } => "RequestToken",
        Task::SealKubeconfig { .. } => "SealKubeconfig",
        Task::ListAccounts => "ListAccounts",
        Task::DeleteAccounts(_) => "DeleteAccounts",
        Task::ListBucket(_) => "ListBucket",
        Task::CollectDiagnostics => "CollectDiagnostics",
        Task::ClearDatastore(_) => "ClearDatastore",
        Task::InspectNode => "InspectNode",
        Task::FetchImage(_) => "FetchImage",
        Task::StageSlot { .. } => "StageSlot",
        Task::Reboot { .. } => "Reboot",
        Task::CheckHealth => "CheckHealth",
        Task::Commit { .. } => "Commit",
        Task::Cordon(_) => "Cordon",
        Task::Drain { .. } | Task::PreviewDrain(..) => "Evict",
        Task::Uncordon(_) => "Uncordon",
        Task::ConfirmGone { .. } => "ConfirmGone",
        Task::DeleteNode { .. } => "DeleteNode",
        Task::CheckK3s => "CheckK3s",
        Task::StartK3sAgain => "StartK3sAgain",
        Task::CommitDatastore => "CommitDatastore",
        Task::UndoDatastore { .. } => "UndoDatastore",
        Task::LeaveCluster => "LeaveCluster",
    }
}

pub(crate) fn failure(message: &str) -> TaskFailure {
    TaskFailure {
        message: message.into(),
        log_tail: vec![LogLine::from("the last line")],
    }
}

/// Production limits, except that a Lease is not renewed for years, so that its wakes do not
/// disturb unrelated tests.
fn limits() -> Limits {
    let years_ms = 100_000_000_000;
    Limits {
        lease_retry_ms: years_ms,
        lease_alone_ms: years_ms,
        lease_renew_ms_max: 2 * years_ms,
        lease_ms: 3 * years_ms,
        ..Limits::REAL
    }
}

pub(crate) fn facts() -> BootFacts {
    BootFacts {
        config: Config {
            cluster_id: "clu_1".parse().unwrap(),
            node_name: "fsn1-server-1".parse().unwrap(),
            token: Some("pbxe_token".parse().unwrap()),
        },
        agent_version: "1.4.0".parse().unwrap(),
        rolled_back_from: None,
        arch: Arch::Amd64,
        limits: Arc::new(limits()),
        release_keys: Arc::new(release_keys()),
    }
}

pub(crate) fn release_key() -> SigningKey {
    SigningKey::from_seed([9; 32])
}

pub(crate) fn release_keys() -> ReleaseKeys {
    ReleaseKeys::new([VerifyingKey::parse(&release_key().public()).unwrap()]).unwrap()
}

/// Dummy public keys that are identified by a number. They are never used for real signatures.
pub(crate) fn keys(number: u8) -> KeyHandle {
    KeyHandle {
        signing: SigningPublicKey([number; 32]),
        sealing: SealingPublicKey([number; 32]),
    }
}

pub(crate) fn key_pairs(number: u8) -> KeyPairs {
    KeyPairs {
        handle: keys(number),
        created_at: Timestamp::from_unix_ms(START_MS - 86_400_000),
    }
}

pub(crate) fn enrolled() -> Durable {
    Durable {
        identity: Some(Identity {
            agent_id: AgentId::new("agt_1").unwrap(),
            active: key_pairs(1),
            other: None,
        }),
        ..Durable::default()
    }
}

pub(crate) fn healthy() -> Observation {
    Observation {
        boot: BootReport {
            image_sha256: Sha256Hex::of(b"image"),
            entry: "pbx-2026.11.1-amd64.efi".parse().unwrap(),
        },
        k3s: K3sReport {
            version: Some("v1.34.1+k3s1".into()),
            unit: UnitState::Active,
            api: ApiState::Up,
        },
        restart_pending: false,
        problems: Vec::new(),
    }
}

pub(crate) fn api_down() -> Observation {
    let mut observation = healthy();
    observation.k3s.api = ApiState::Down;
    observation
}

pub(crate) fn sealed(text: &str) -> Sealed {
    Sealed::from_bytes(text.as_bytes().to_vec())
}

pub(crate) fn secrets(tag: &str) -> BootstrapSecrets {
    BootstrapSecrets {
        hcloud_token: sealed(&format!("{tag} hcloud")),
        hcloud_network: None,
        s3: S3Access {
            endpoint: "https://fsn1.example".into(),
            region: "fsn1".into(),
            bucket: "b".into(),
            folder: "clu_1".into(),
            access_key: sealed(&format!("{tag} access")),
            secret_key: sealed(&format!("{tag} secret")),
        },
    }
}

pub(crate) fn enroll_response() -> EnrollResponse {
    EnrollResponse {
        host: None,
        agent_id: AgentId::new("agt_1").unwrap(),
        portal_time: Timestamp::from_unix_ms(START_MS),
        release: "2026.11.1".parse().unwrap(),
        k3s: K3sBootstrap {
            config: serde_json::Map::new(),
            token: sealed("token"),
            agent_token: sealed("agent token"),
        },
        secrets: secrets("bootstrap"),
        manifests: Vec::new(),
    }
}

pub(crate) fn desired(generation: u64) -> DesiredState {
    DesiredState {
        generation: Generation(generation),
        release: "2026.11.1".parse().unwrap(),
        agent_version: "1.4.0".parse().unwrap(),
        host: HostConfig {
            snapshot_schedule: "0 */6 * * *".into(),
            snapshot_retention: 14,
            ingress_mode: IngressMode::Bundled,
        },
        maintenance_window: MaintenanceWindow {
            days: vec![Weekday::Sunday],
            start: "02:00".parse().unwrap(),
            duration_minutes: 120,
            time_zone: "Europe/Berlin".into(),
        },
        secrets: secrets("document"),
        addons: Vec::new(),
    }
}

pub(crate) fn document(generation: u64) -> RawJson {
    desired(generation).to_raw()
}

pub(crate) fn manifest(version: &str, floor: u64, agent_version: &str) -> Manifest {
    Manifest {
        version: version.parse().unwrap(),
        created_at: Timestamp::from_unix_ms(START_MS),
        floor,
        template_engine: TemplateEngine::Minijinja,
        agent: AgentRelease {
            version: agent_version.parse().unwrap(),
            artifacts: Vec::new(),
        },
        image: ImageRelease {
            k3s_version: "v1.34.1+k3s1".into(),
            artifacts: Vec::new(),
        },
        addons: Vec::new(),
    }
}

pub(crate) fn signed_by(key: &SigningKey, manifest: &Manifest) -> Arc<SignedManifest> {
    Arc::new(sign_manifest(key, serde_json::to_vec(manifest).unwrap()))
}

pub(crate) fn signed(manifest: &Manifest) -> Arc<SignedManifest> {
    signed_by(&release_key(), manifest)
}

pub(crate) fn offer(id: &str, params: &Params) -> OperationOffer {
    OperationOffer {
        id: id.parse().unwrap(),
        kind: params.kind().as_str().into(),
        target: "fsn1-server-1".parse().unwrap(),
        params: params.to_raw(),
        consent: None,
    }
}

/// The portal's error response for a problem code.
pub(crate) fn error_response(code: ProblemCode) -> ErrorResponse {
    ErrorResponse {
        status: code.status(),
        ..error_with_status(code.status(), Some(code))
    }
}

/// A JSON error response with any status. The code need not match the status.
pub(crate) fn error_with_status(status: u16, code: Option<ProblemCode>) -> ErrorResponse {
    ErrorResponse {
        status,
        code,
        raw_code: code.map(|code| code.as_str().to_owned()),
        portal_time: None,
        release: None,
        retry_after: RetryAfter::Absent,
        date: None,
        has_age: false,
        is_json: true,
        is_empty: false,
        detail: None,
    }
}

/// A proxy's error page, which is not JSON.
pub(crate) fn proxy_page(status: u16) -> ErrorResponse {
    ErrorResponse {
        is_json: false,
        ..error_with_status(status, None)
    }
}

pub(crate) fn broken_reply() -> Reply {
    Reply::Broken {
        status: 200,
        why: BrokenBody::TooLarge(300_000),
    }
}

/// A task that the node has not completed yet.
#[derive(Debug)]
pub(crate) struct BlockedTask {
    pub(crate) ticket: Ticket,
    pub(crate) task: Recorded<Task>,
    pub(crate) deadline: Deadline,
}
