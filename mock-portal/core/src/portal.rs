//! The machine: a request and a moment go in, an answer and the changes to the state come out.
//!
//! A request finds its shard by the agent's ID or by its token, and waits for nobody else's. Its signature is verified
//! outside the lock, which is where a request spends most of its time; whatever depends on the agent's state is decided
//! under the lock, once, in the order of SIGN-6.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLockReadGuard, RwLockWriteGuard};

use foldhash::fast::FixedState;
use protocol::dialect::{Dialect, Message, SignedRequest};
use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::id::{AgentId, ClusterId, NodeName, ReleaseVersion};
use protocol::json::{JsonError, parse};
use protocol::mutant;
use protocol::pbx::cache::LastReport;
use protocol::pbx::call::{Request, ResponseBody};
use protocol::pbx::enroll::EnrollRequest;
use protocol::pbx::sync::{SyncReport, SyncResponse};
use protocol::problem::ProblemCode;
use protocol::seal::{Sealed, SealingPublicKey, seal};
use protocol::sign::SigningKey;
use protocol::time::Timestamp;
use rand_chacha::ChaCha20Rng;
use scenario::fault::{FaultRules, Injection, TriggeredFault};

use crate::answer::{Answer, Content, Refused};
use crate::checks::{self, Claim, Proven, Routed, Unread};
use crate::clock::{ClockSetting, Moment};
use crate::control::Control;
use crate::counters::Tally;
use crate::enroll::Outside;
use crate::given::Given;
use crate::hetzner::Hetzner;
use crate::identities::{self, KeyPair};
use crate::limiter::Window;
use crate::near_miss::{Budget, Wrong};
use crate::operations;
use crate::releases::Releases;
use crate::replay::Seen;
use crate::request::{PortalNow, RawRequest, TypedCall};
use crate::seals::Seals;
use crate::shard::Shards;
use crate::snapshot::{OtherShards, ShardMemory, SharedMemory, Snapshot};
use crate::state::{Change, Changes, ShardState, Shared, Work};

/// What a portal is made with.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The names that it speaks by.
    pub dialect: Dialect,
    /// The key that signs releases.
    pub release_key: SigningKey,
    /// Where its chance comes from: the same seed and the same calls give the same IDs, tokens and boxes.
    pub seed: [u8; 32],
    /// How it seals a secret to a key: [`seal`], unless nobody but simulated nodes is to open it.
    pub seal: Seal,
    /// How many signatures it remembers at most, over all shards (SIGN-5). At least one a shard.
    pub replay_capacity: usize,
    /// The lowest protocol that it speaks; a lower one is 426.
    pub minimum_protocol: u32,
    /// Whether texts may hold U+0000, which some databases cannot keep.
    pub takes_nul: bool,
    /// When it answers 429.
    pub rate_limits: RateLimits,
    /// Into how many parts its clusters are divided.
    pub shards: Shards,
    /// The fault rules that it begins with, also after a reset.
    pub faults: Vec<Injection>,
    /// Where the chance of faults comes from; without, from its own seed. Portals of one fleet have one in common, so that whom a
    /// rule strikes does not depend on how the fleet is split.
    pub fault_seed: Option<u64>,
}

/// Seals secret bytes to a public key that was checked.
pub type Seal = fn(&SealingPublicKey, &[u8], &mut ChaCha20Rng) -> Sealed;

/// When a portal answers 429; by default never.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RateLimits {
    /// For the signed requests of one agent.
    pub per_agent: Option<RateLimit>,
    /// For all enrollments together: before its token is read, nobody knows whose one is.
    pub enroll: Option<RateLimit>,
}

/// So many requests within so many seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimit {
    /// How many pass.
    pub requests: u32,
    /// In how many seconds, from the first of them.
    pub seconds: u32,
}

/// A portal. Shared by reference between threads; requests of different shards do not wait for each other.
pub struct Portal {
    settings: Settings,
    shards: Box<[Mutex<Shard>]>,
    shared: Shared,
    sequence: AtomicU64,
    tally: Tally,
    enrollments: Mutex<Window>,
    searches: Mutex<Budget>,
    faults: Mutex<FaultRules>,
    /// Whether there are any, so that a request without faults waits for no lock.
    pub(crate) has_faults: AtomicBool,
    /// How often those rules have struck that were taken back.
    struck_before: Mutex<BTreeMap<String, u64>>,
    given: Arc<Given>,
}

/// One shard: what is remembered, and what is only kept at hand.
pub(crate) struct Shard {
    pub(crate) state: ShardState,
    pub(crate) seals: Seals,
    windows: HashMap<AgentId, Window>,
    /// Most reports say what the one before said.
    reports: HashMap<AgentId, LastReport, FixedState>,
}

impl Settings {
    /// The defaults: this protocol's names, a million signatures, protocol 1, no rate limit, 16 shards.
    pub fn new(release_key: SigningKey, seed: [u8; 32]) -> Self {
        Self {
            dialect: Dialect::default(),
            release_key,
            seed,
            seal,
            replay_capacity: 1_000_000,
            minimum_protocol: 1,
            takes_nul: false,
            rate_limits: RateLimits::default(),
            shards: Shards::default(),
            faults: Vec::new(),
            fault_seed: None,
        }
    }

    /// Those of a seed: the same release key, IDs, tokens and boxes in every run. Whoever knows the seed knows them, so they are
    /// for tests only.
    pub fn of_seed(seed: u64) -> Self {
        let child = |purpose: &str| {
            *Sha256Hex::of(format!("mock-portal {purpose} {seed}").as_bytes()).as_bytes()
        };
        Self::new(SigningKey::from_seed(child("release key")), child("chance"))
    }
}

impl Portal {
    /// A fresh portal: release `2026.11.1`, no cluster, no token, no agent.
    pub fn new(settings: Settings) -> Self {
        let shard = |index| {
            let seals = Seals::new(&settings, index);
            Mutex::new(Shard {
                state: ShardState::default(),
                seals,
                windows: HashMap::new(),
                reports: HashMap::default(),
            })
        };
        Self {
            shards: (0..settings.shards.count()).map(shard).collect(),
            shared: Shared::fresh(&settings.release_key),
            sequence: AtomicU64::new(0),
            tally: Tally::new(),
            enrollments: Mutex::default(),
            searches: Mutex::default(),
            faults: Mutex::new(first_board(&settings, 0)),
            has_faults: AtomicBool::new(!settings.faults.is_empty()),
            struck_before: Mutex::default(),
            given: Arc::default(),
            settings,
        }
    }

    /// The settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Answers a request, all of SIGN-6 from the first step to the last. The changes are made when this returns.
    pub fn answer(&self, request: &RawRequest<'_>, now: PortalNow) -> (Answer, Changes) {
        let moment = self.moment(now);
        self.counted(match checks::route_of(&self.settings.dialect, request) {
            Err((endpoint, refused)) => refusal(endpoint, refused),
            Ok(routed) if routed.route.endpoint == Endpoint::Enroll => self.enroll(
                || {
                    let report = |json: &[u8]| parse(json).map(Arc::new);
                    checks::read(&routed, &self.settings, report)
                },
                moment,
            ),
            Ok(routed) => match self.prove(request, &routed, moment) {
                Err(refused) => refusal(Some(routed.route.endpoint), refused),
                Ok(proven) => {
                    let read = checks::read(&routed, &self.settings, |json| {
                        self.read_report(&proven.agent, json)
                    });
                    self.signed(routed.route.endpoint, &proven, read, moment)
                }
            },
        })
    }

    /// Answers a request without bytes: the same machine behind the signature, for virtual time.
    pub fn answer_typed(&self, call: TypedCall, now: PortalNow) -> (Answer, Changes) {
        let moment = self.moment(now);
        let endpoint = call.request.endpoint();
        let minimum_protocol = self.settings.minimum_protocol;
        self.counted(match call.agent {
            None if endpoint == Endpoint::Enroll => self.enroll(
                || checks::read_typed(call.request, minimum_protocol),
                moment,
            ),
            None => refusal(Some(endpoint), checks::wrong_signature("an agent", "none")),
            Some(agent) => {
                let seen = Seen::of_fingerprint(&call.key, call.fingerprint);
                let proven = Proven {
                    agent,
                    key: call.key,
                    at: call.at,
                    seen,
                };
                let read = checks::read_typed(call.request, minimum_protocol);
                self.signed(endpoint, &proven, read, moment)
            }
        })
    }

    /// Reads a report of an agent.
    ///
    /// # Errors
    /// When it is none.
    pub fn read_report(&self, of: &AgentId, json: &[u8]) -> Result<Arc<SyncReport>, JsonError> {
        let shard = || self.shard(self.settings.shards.of_agent(of));
        let again = shard().reports.get(of).and_then(|last| last.read(json));
        if let Some(report) = again {
            return Ok(Arc::new(report));
        }
        let report = parse(json)?;
        if let Some(last) = LastReport::new(&report, json) {
            shard().reports.insert(of.clone(), last);
        }
        Ok(Arc::new(report))
    }

    /// The control API's verbs, at one moment.
    pub fn control(&self, now: PortalNow) -> Control<'_> {
        Control::new(self, now)
    }

    /// Makes changes that another portal of the same settings has made, in their order: what a restart with data does.
    pub fn restore(&self, changes: &Changes) {
        self.sequence.fetch_max(changes.sequence, Ordering::Relaxed);
        for change in &changes.changes {
            self.given.learn(change);
            match (change.shard(self.settings.shards), change) {
                (Some(shard), _) => {
                    self.shard(shard).state.apply(change);
                    self.registry().apply(change);
                }
                (None, Change::ReleasePublished { signed }) => {
                    self.releases_mut().publish(Arc::clone(signed));
                }
                (None, Change::ClockSet { setting }) => *self.clock_mut() = *setting,
                (None, Change::HetznerServerPut { .. } | Change::HetznerForgotten) => {
                    self.hetzner_mut().apply(change);
                }
                (None, _) => self.empty_all(|_, _| {}),
            }
        }
    }

    /// All that it remembers now. Waits for requests that are being decided, and they for it.
    pub fn snapshot(&self) -> Snapshot {
        let shards: Vec<_> = self.shards.iter().map(locked).collect();
        Snapshot {
            sequence: self.sequence.load(Ordering::Relaxed),
            shards: shards
                .iter()
                .map(|shard| ShardMemory(shard.state.clone()))
                .collect(),
            shared: SharedMemory {
                registry: self.registry().clone(),
                releases: self.releases().clone(),
                hetzner: self.hetzner().clone(),
                clock: *self.clock(),
            },
        }
    }

    /// Begins with what a portal of the same settings remembered.
    ///
    /// # Errors
    /// When that one had another number of shards; nothing is changed then.
    pub fn begin_with(&self, snapshot: Snapshot) -> Result<(), OtherShards> {
        let Snapshot {
            sequence,
            shards,
            shared,
        } = snapshot;
        if shards.len() != self.shards.len() {
            return Err(OtherShards {
                made: shards.len(),
                has: self.shards.len(),
            });
        }
        self.sequence.store(sequence, Ordering::Relaxed);
        for (shard, memory) in self.shards.iter().zip(shards) {
            self.given.learn_all(&memory.0);
            locked(shard).state = memory.0;
        }
        *self.registry() = shared.registry;
        *self.releases_mut() = shared.releases;
        *self.hetzner_mut() = shared.hetzner;
        *self.clock_mut() = shared.clock;
        Ok(())
    }

    /// The number of the last changes that were made: whoever waits until these are kept has lost nothing that an answer
    /// before it can have told.
    pub fn sequence(&self) -> u64 {
        self.sequence.load(Ordering::Relaxed)
    }

    /// What the monotonic clock says at a time of the machine's: the latest moment that it remembers anything of, and later where a
    /// clock was set that has gone on since. A clock that goes on from there after a
    /// restart forgets no signature too early (SIGN-5).
    pub fn latest_monotonic_ms(&self, wall: Timestamp) -> u64 {
        let seen = self
            .shards
            .iter()
            .map(|shard| locked(shard).state.replay.until_monotonic_ms());
        seen.max().unwrap_or(0).max(self.clock().monotonic_ms(wall))
    }

    /// Whether two portals remember the same: what a test of a restart with data asks.
    pub fn remembers_the_same_as(&self, other: &Self) -> bool {
        let same_shard = |(mine, theirs): (&Mutex<Shard>, &Mutex<Shard>)| {
            locked(mine).state == locked(theirs).state
        };
        self.shards.iter().zip(&other.shards).all(same_shard)
            && *self.registry() == *other.registry()
            && *self.releases() == *other.releases()
            && *self.hetzner() == *other.hetzner()
            && *self.clock() == *other.clock()
    }

    /// The secrets that agents may have from here.
    pub fn given(&self) -> &Arc<Given> {
        &self.given
    }

    /// The cluster and the node of an agent that is enrolled here.
    pub fn node_of(&self, agent: &AgentId) -> Option<(ClusterId, NodeName)> {
        let shard = self.shard(self.settings.shards.of_agent(agent));
        let agent = shard.state.agents.get(agent)?;
        Some((agent.cluster.clone(), agent.node_name.clone()))
    }

    /// 401 for headers and signature: everything about a signature that needs no more state than the agent's keys.
    fn prove(
        &self,
        request: &RawRequest<'_>,
        routed: &Routed<'_>,
        moment: Moment,
    ) -> Result<Proven, Box<Refused>> {
        let dialect = &self.settings.dialect;
        let Claim {
            agent,
            timestamp,
            at,
            signature,
        } = checks::claim(dialect, request)?;
        let keys = {
            let shard = self.shard(self.settings.shards.of_agent(&agent));
            shard
                .state
                .agents
                .get(&agent)
                .map(|agent| agent.keys.clone())
        };
        let keys = keys.ok_or_else(|| checks::unknown_agent(&agent))?;
        let parts = SignedRequest {
            method: request.method,
            path: request.target,
            agent_id: agent.as_str(),
            timestamp,
            body: routed.body,
        };
        let signed = dialect.signed_bytes(&parts);
        if let Some(pair) = keys
            .in_force(moment)
            .find(|pair| pair.signing.verify(&signed, &signature))
        {
            let key = pair.signing.public();
            return Ok(Proven {
                agent,
                key,
                at,
                seen: Seen::of_bytes(&key, &signed),
            });
        }
        let host = request
            .headers
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case("host"));
        let wrong = Wrong {
            dialect,
            request: parts,
            host: host.and_then(|(_, value)| std::str::from_utf8(value).ok()),
            at,
            signature: &signature,
            keys: &keys,
        };
        let search = locked(&self.searches).take(moment.monotonic_ms);
        let layout = match dialect.signed_string() {
            template if template != Dialect::default().signed_string() => format!("{template:?}"),
            _ => "METHOD LF PATH LF TIMESTAMP LF HEX(SHA256(BODY))".to_owned(),
        };
        let mut refused = checks::wrong_signature(
            &format!("a signature of the agent's key over {layout}"),
            "one that does not verify",
        );
        refused.explanation.signature = Some(Box::new(wrong.explain(search)));
        Err(refused)
    }

    /// A request with a right signature, from the agent's state on. `read` is the body, read before the lock was taken;
    /// what was wrong with it counts only in its place.
    fn signed(
        &self,
        endpoint: Endpoint,
        proven: &Proven,
        read: Result<Request, Unread>,
        moment: Moment,
    ) -> (Answer, Changes) {
        let mut shard = self.shard(self.settings.shards.of_agent(&proven.agent));
        let Shard {
            state,
            seals,
            windows,
            ..
        } = &mut *shard;
        let mut work = Work::new(state);
        let decided = self.decide(&mut work, seals, windows, proven, read, moment);
        let changes = self.numbered(work.into_changes());
        let content = match decided {
            Ok(body) => Content::Done(body),
            Err(refused) => Content::Refused(refused),
        };
        let mut answer = Answer {
            endpoint: Some(endpoint),
            agent: None,
            content,
        };
        if !matches!(
            answer.code(),
            Some(ProblemCode::UnknownAgent | ProblemCode::BadSignature)
        ) {
            answer.agent = Some(proven.agent.clone());
        }
        (answer, changes)
    }

    fn decide(
        &self,
        work: &mut Work<'_>,
        seals: &mut Seals,
        windows: &mut HashMap<AgentId, Window>,
        proven: &Proven,
        read: Result<Request, Unread>,
        moment: Moment,
    ) -> Result<ResponseBody, Box<Refused>> {
        let agent = &proven.agent;
        let pair = checks::admit(work, proven, self.replay_capacity_of_a_shard(), moment)?;
        if let Some(limit) = self.settings.rate_limits.per_agent {
            let window = windows.entry(agent.clone()).or_default();
            window
                .take(limit, moment.monotonic_ms)
                .map_err(checks::too_many)?;
        }
        match read.map_err(|unread| unread.refused(|| self.release_of(work, agent)))? {
            Request::Sync(report) => Ok(ResponseBody::Sync(Arc::new(
                self.sync(work, seals, agent, &pair, report, moment),
            ))),
            Request::Events { operation, body } => {
                operations::take_events(work, agent, &operation, &body, moment)
                    .map(ResponseBody::Events)
            }
            Request::Manifest(version) => self.manifest(&version).map(ResponseBody::Manifest),
            Request::RotateKey(request) => {
                let mut registry = self.registry();
                identities::rotate(work, &mut registry, agent, &pair, &request, moment)
                    .map(ResponseBody::RotateKey)
            }
            Request::Enroll(_) => Err(Refused::new(
                ProblemCode::InvalidRequest,
                "SIGN-6",
                "a request of a signed endpoint",
                "an enrollment",
            )),
        }
    }

    /// `POST /sync`, from its shape on.
    fn sync(
        &self,
        work: &mut Work<'_>,
        seals: &mut Seals,
        agent: &AgentId,
        pair: &KeyPair,
        report: Arc<SyncReport>,
        moment: Moment,
    ) -> SyncResponse {
        work.change(Change::Reported {
            agent: agent.clone(),
            at: moment.time,
            report,
        });
        identities::ask_for_rotation(work, seals, agent, pair, moment);
        let known = work.agent(agent);
        let cluster = known.and_then(|agent| work.state().clusters.get(&agent.cluster));
        let document = cluster.and_then(|cluster| cluster.document.as_ref());
        let first = known.map(|agent| agent.enrollment.keys.sealing);
        let sealing = first
            .filter(|_| mutant!("seals-to-the-first-keys"))
            .unwrap_or(pair.sealing);
        let desired = document.map(|document| seals.document(agent, &sealing, document));
        // Most syncs come from clusters for which there is none.
        let has_operation = cluster.is_some_and(|cluster| !cluster.queue.is_empty());
        let operation = has_operation
            .then(|| operations::hand_out(work, seals, agent, &pair.sealing, moment))
            .flatten();
        SyncResponse {
            portal_time: moment.time,
            desired,
            operation,
        }
    }

    /// Signs the wire form of a canonical manifest. Releases are stored in canonical form, so that a data file works with any
    /// dialect.
    pub(crate) fn sign_in_dialect(&self, canonical: Vec<u8>) -> protocol::verified::SignedManifest {
        let payload = self.settings.dialect.to_wire(Message::Manifest, canonical);
        protocol::verified::sign_manifest(&self.settings.release_key, payload)
    }

    fn manifest(
        &self,
        version: &ReleaseVersion,
    ) -> Result<Arc<protocol::verified::SignedManifest>, Box<Refused>> {
        let stored = self.releases().signed(version);
        let in_dialect =
            stored.map(
                |signed| match self.settings.dialect.translates(Message::Manifest) {
                    true => Arc::new(self.sign_in_dialect(signed.payload.to_vec())),
                    false => signed,
                },
            );
        in_dialect.ok_or_else(|| {
            let came = format!("release {version}");
            Refused::new(
                ProblemCode::NotFound,
                "SIGN-6",
                "a release that was published",
                came,
            )
        })
    }

    /// `POST /enroll`, from its rate on.
    fn enroll(
        &self,
        read: impl FnOnce() -> Result<Request, Unread>,
        moment: Moment,
    ) -> (Answer, Changes) {
        let refused = |refused| refusal(Some(Endpoint::Enroll), refused);
        if let Some(limit) = self.settings.rate_limits.enroll
            && let Err(wait_seconds) = locked(&self.enrollments).take(limit, moment.monotonic_ms)
        {
            return refused(checks::too_many(wait_seconds));
        }
        match read() {
            Ok(Request::Enroll(request)) => self.enroll_read(&request, moment),
            Ok(_) => refused(Refused::new(
                ProblemCode::InvalidRequest,
                "SIGN-6",
                "an enrollment",
                "another request",
            )),
            Err(unread) => refused(unread.refused(|| self.releases().latest().clone())),
        }
    }

    fn enroll_read(&self, request: &EnrollRequest, moment: Moment) -> (Answer, Changes) {
        let mut shard = self.shard(self.settings.shards.of_token(&request.token));
        let Shard { state, seals, .. } = &mut *shard;
        let mut work = Work::new(state);
        let decided = {
            let mut registry = self.registry();
            let (releases, hetzner) = (self.releases(), self.hetzner());
            let outside = Outside {
                releases: &releases,
                hetzner: &hetzner,
            };
            crate::enroll::enroll(&mut work, &mut registry, outside, seals, request, moment)
        };
        let changes = self.numbered(work.into_changes());
        let (agent, content) = match decided {
            Ok((agent, answer)) => (
                Some(agent),
                Content::Done(ResponseBody::Enroll(Arc::new(answer))),
            ),
            Err(refused) => (None, Content::Refused(refused)),
        };
        (
            Answer {
                endpoint: Some(Endpoint::Enroll),
                agent,
                content,
            },
            changes,
        )
    }

    /// The release that a 426 names: the one that the agent's document names, else the one published last.
    fn release_of(&self, work: &Work<'_>, agent: &AgentId) -> ReleaseVersion {
        let cluster = work
            .agent(agent)
            .and_then(|agent| work.state().clusters.get(&agent.cluster));
        match cluster.and_then(|cluster| cluster.document.as_ref()) {
            Some(document) => document.input.release.clone(),
            None => self.releases().latest().clone(),
        }
    }

    fn replay_capacity_of_a_shard(&self) -> usize {
        (self.settings.replay_capacity / self.settings.shards.count()).max(1)
    }

    /// Signatures for which all shards together have room.
    pub(crate) fn replay_capacity(&self) -> usize {
        self.replay_capacity_of_a_shard() * self.settings.shards.count()
    }

    /// Counts an answer that whoever looks at a request's HTTP gave in the portal's place.
    pub fn count(&self, answer: &Answer) {
        self.tally.count(answer);
    }

    /// Counts a request that ended before it could be answered.
    pub fn count_unanswered(&self, endpoint: Option<Endpoint>) {
        self.tally.count_unanswered(endpoint);
    }

    pub(crate) fn counted(&self, answered: (Answer, Changes)) -> (Answer, Changes) {
        self.tally.count(&answered.0);
        answered
    }
}

/// What the control API needs of the machine.
impl Portal {
    pub(crate) fn moment(&self, now: PortalNow) -> Moment {
        self.clock().moment(now)
    }

    pub(crate) fn tally(&self) -> &Tally {
        &self.tally
    }

    /// As at its start: with the rules that it began with, and with none that were set since.
    pub(crate) fn begin_faults_anew(&self, at_ms: u64) {
        *self.board() = first_board(&self.settings, at_ms);
        self.struck_before().clear();
        let has_faults = !self.settings.faults.is_empty();
        self.has_faults.store(has_faults, Ordering::Relaxed);
    }

    /// The fault rules. Not part of its memory: whoever sets them looks on from outside.
    pub(crate) fn board(&self) -> MutexGuard<'_, FaultRules> {
        locked(&self.faults)
    }

    /// A fault has changed nothing: see [`FaultRules::spare`].
    pub(crate) fn spare(&self, struck: &TriggeredFault) {
        let is_there = self.board().undo_trigger(struck);
        if !is_there && let Some(count) = self.struck_before().get_mut(&struck.rule.name) {
            *count = count.saturating_sub(1);
        }
    }

    /// How often each rule has struck that was taken back, by its name. Locked after the board.
    pub(crate) fn struck_before(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        locked(&self.struck_before)
    }

    /// Gives changes their place in the order. To be called while what they touch is still locked.
    pub(crate) fn numbered(&self, changes: Vec<Change>) -> Changes {
        let sequence = if changes.is_empty() {
            0
        } else {
            self.sequence.fetch_add(1, Ordering::Relaxed) + 1
        };
        for change in &changes {
            self.given.learn(change);
        }
        Changes { sequence, changes }
    }

    /// Forgets everything but settings, release keys and what is around the portal, which is its clock's setting and the
    /// simulated Hetzner API; calls `last` with these while all is locked.
    pub(crate) fn empty_all<T>(
        &self,
        last: impl FnOnce(&mut ClockSetting, &mut Hetzner) -> T,
    ) -> T {
        let mut shards: Vec<_> = self.shards.iter().map(locked).collect();
        let mut registry = self.registry();
        let mut releases = self.releases_mut();
        for shard in &mut shards {
            shard.state.apply(&Change::Emptied);
            shard.seals.forget();
            shard.windows.clear();
            shard.reports.clear();
        }
        registry.apply(&Change::Emptied);
        *releases = Releases::fresh(&self.settings.release_key);
        let mut hetzner = self.hetzner_mut();
        last(&mut self.clock_mut(), &mut hetzner)
    }

    pub(crate) fn shard(&self, index: usize) -> MutexGuard<'_, Shard> {
        locked(&self.shards[index])
    }

    pub(crate) fn registry(&self) -> MutexGuard<'_, identities::Registry> {
        locked(&self.shared.registry)
    }

    pub(crate) fn releases(&self) -> RwLockReadGuard<'_, Releases> {
        self.shared
            .releases
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn releases_mut(&self) -> RwLockWriteGuard<'_, Releases> {
        self.shared
            .releases
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn hetzner(&self) -> RwLockReadGuard<'_, Hetzner> {
        self.shared
            .hetzner
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn hetzner_mut(&self) -> RwLockWriteGuard<'_, Hetzner> {
        self.shared
            .hetzner
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn clock(&self) -> RwLockReadGuard<'_, ClockSetting> {
        self.shared
            .clock
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn clock_mut(&self) -> RwLockWriteGuard<'_, ClockSetting> {
        self.shared
            .clock
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// The board that a portal begins with. What it is drawn from is one child of the seed.
fn first_board(settings: &Settings, at_ms: u64) -> FaultRules {
    let child = Sha256Hex::of(&[b"portal-core faults", &settings.seed[..]].concat());
    let seed = u64::from_be_bytes(std::array::from_fn(|at| child.as_bytes()[at]));
    FaultRules::with_rules(settings.fault_seed.unwrap_or(seed), &settings.faults, at_ms)
}

fn refusal(endpoint: Option<Endpoint>, refused: Box<Refused>) -> (Answer, Changes) {
    (
        Answer {
            endpoint,
            agent: None,
            content: Content::Refused(refused),
        },
        Changes::default(),
    )
}

/// A lock whose last holder panicked is taken all the same: state changes only in `apply`, which does not panic.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_one_portal() {
        let of = |seed| {
            let settings = Settings::of_seed(seed);
            (settings.release_key.public(), settings.seed)
        };
        assert_eq!(of(7), of(7));
        assert_ne!(of(7).0, of(8).0);
        assert_ne!(of(7).1, of(8).1);
    }
}
