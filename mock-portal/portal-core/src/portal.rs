//! The portal state machine: a request and the time go in, and a response and the state changes
//! come out.
//!
//! A request is routed to a shard by its agent ID or token, and does not contend with other shards.
//! Signature verification, the most expensive step, runs outside the lock. Everything that depends
//! on the agent's state is decided in a single critical section, in the order of SIGN-6.

mod access;
pub(crate) mod settings;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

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
use protocol::time::Timestamp;
use protocol::verified::{SignedManifest, sign_manifest};
use scenario::fault::FaultRules;

pub(crate) use self::settings::{RateLimit, Seal, Settings};
use crate::checks::{self, BodyError, RoutedRequest, SignatureHeaders, VerifiedRequest};
use crate::clock::{ClockSetting, PortalInstant};
use crate::control::Control;
use crate::counters::ResponseCounters;
use crate::enroll::EnrollContext;
use crate::hetzner::Hetzner;
use crate::identities::{self, KeyPair, KeyRegistry};
use crate::known_secrets::KnownSecrets;
use crate::limiter::Window;
use crate::near_miss::{SearchBudget, WrongSignature};
use crate::operations;
use crate::releases::Releases;
use crate::replay::ReplayKey;
use crate::request::{PortalNow, RawRequest, TypedCall};
use crate::response::{Content, PortalResponse, Rejection};
use crate::seals::Sealer;
use crate::snapshot::{ShardCountMismatch, ShardSnapshot, SharedSnapshot, Snapshot};
use crate::state::{Change, Changes, ShardState, Transaction};

/// The mock portal. It can be shared by reference between threads, and requests to different shards
/// run concurrently.
pub struct Portal {
    settings: Settings,
    shards: Box<[Mutex<Shard>]>,
    // The state that all shards share. The lock order is: shard, `registry`, `releases`, `hetzner`,
    // `clock`.
    registry: Mutex<KeyRegistry>,
    releases: RwLock<Releases>,
    hetzner: RwLock<Hetzner>,
    clock: RwLock<ClockSetting>,
    sequence: AtomicU64,
    counters: ResponseCounters,
    enroll_window: Mutex<Window>,
    search_budget: Mutex<SearchBudget>,
    faults: Mutex<FaultRules>,
    /// Lets requests skip the `faults` lock when there are no rules.
    pub(crate) has_faults: AtomicBool,
    /// The injection counts of removed rules.
    removed_counts: Mutex<BTreeMap<String, u64>>,
    known_secrets: Arc<KnownSecrets>,
}

/// One shard's persisted state and its in-memory caches.
pub(crate) struct Shard {
    pub(crate) state: ShardState,
    pub(crate) sealer: Sealer,
    windows: HashMap<AgentId, Window>,
    /// Speeds up parsing, because most reports repeat the previous one.
    reports: HashMap<AgentId, LastReport, FixedState>,
}

impl Portal {
    /// Creates a portal with release `2026.11.1` and no clusters, tokens or agents.
    pub fn new(settings: Settings) -> Self {
        let shard = |index| {
            let sealer = Sealer::new(&settings, index);
            Mutex::new(Shard {
                state: ShardState::default(),
                sealer,
                windows: HashMap::new(),
                reports: HashMap::default(),
            })
        };
        Self {
            shards: (0..settings.shards.count()).map(shard).collect(),
            registry: Mutex::default(),
            releases: RwLock::new(Releases::initial(&settings.release_key)),
            hetzner: RwLock::default(),
            clock: RwLock::default(),
            sequence: AtomicU64::new(0),
            counters: ResponseCounters::new(),
            enroll_window: Mutex::default(),
            search_budget: Mutex::default(),
            faults: Mutex::new(initial_fault_rules(&settings, 0)),
            has_faults: AtomicBool::new(!settings.faults.is_empty()),
            removed_counts: Mutex::default(),
            known_secrets: Arc::default(),
            settings,
        }
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Handles a request, running all checks of SIGN-6. The returned changes have already been
    /// applied.
    pub fn respond(&self, request: &RawRequest<'_>, now: PortalNow) -> (PortalResponse, Changes) {
        let instant = self.instant(now);
        self.count_response(match checks::check_route(&self.settings.dialect, request) {
            Err((endpoint, rejection)) => reject(endpoint, rejection),
            Ok(routed) if routed.route.endpoint == Endpoint::Enroll => self.enroll(
                || {
                    let report = |json: &[u8]| parse(json).map(Arc::new);
                    let request = checks::parse_body(&routed, &self.settings, report)?;
                    self.complete_enrollment(&routed, request)
                },
                instant,
            ),
            Ok(routed) => match self.verify_signature(request, &routed, instant) {
                Err(rejection) => reject(Some(routed.route.endpoint), rejection),
                Ok(verified) => {
                    let parsed = checks::parse_body(&routed, &self.settings, |json| {
                        self.read_report(&verified.agent, json)
                    })
                    .and_then(|request| {
                        self.check_signer(&routed, &verified.agent)
                            .map(|()| request)
                    });
                    self.handle_signed(routed.route.endpoint, &verified, parsed, instant)
                }
            },
        })
    }

    /// Handles a typed request, for virtual time. Everything after signature verification is the
    /// same as in [`Self::respond`].
    pub fn respond_typed(&self, call: TypedCall, now: PortalNow) -> (PortalResponse, Changes) {
        let instant = self.instant(now);
        let endpoint = call.request.endpoint();
        let minimum_protocol = self.settings.minimum_protocol;
        self.count_response(match call.agent {
            None if endpoint == Endpoint::Enroll => self.enroll(
                || checks::check_protocol(call.request, minimum_protocol),
                instant,
            ),
            None => reject(Some(endpoint), checks::wrong_signature("an agent", "none")),
            Some(agent) => {
                let replay_key = ReplayKey::of_fingerprint(&call.key, call.fingerprint);
                let verified = VerifiedRequest {
                    agent,
                    key: call.key,
                    at: call.at,
                    replay_key,
                };
                let parsed = checks::check_protocol(call.request, minimum_protocol);
                self.handle_signed(endpoint, &verified, parsed, instant)
            }
        })
    }

    /// Parses an agent's sync report, reusing its previous report where possible.
    pub fn read_report(&self, agent: &AgentId, json: &[u8]) -> Result<Arc<SyncReport>, JsonError> {
        let shard = || self.agent_shard(agent);
        let cached = shard().reports.get(agent).and_then(|last| last.read(json));
        if let Some(report) = cached {
            return Ok(Arc::new(report));
        }
        let report = parse(json)?;
        if let Some(last) = LastReport::new(&report, json) {
            shard().reports.insert(agent.clone(), last);
        }
        Ok(Arc::new(report))
    }

    /// A handle for making control calls at the time `now`.
    pub fn control(&self, now: PortalNow) -> Control<'_> {
        Control::new(self, now)
    }

    /// Replays changes from a portal with the same settings, as on a restart with persisted data.
    /// Changes must be replayed in order.
    pub fn restore(&self, changes: &Changes) {
        self.sequence.fetch_max(changes.sequence, Ordering::Relaxed);
        for change in &changes.changes {
            self.known_secrets.record(change);
            match (change.shard(self.settings.shards), change) {
                (Some(shard), _) => {
                    self.shard(shard).state.apply(change);
                    self.registry().apply(change);
                }
                (None, Change::ReleasePublished { signed }) => {
                    self.releases_mut()
                        .publish(Arc::clone(signed), &self.settings.dialect);
                }
                (None, Change::ClockSet { setting }) => *self.clock_mut() = *setting,
                (None, Change::HetznerServerPut { .. } | Change::HetznerForgotten) => {
                    self.hetzner_mut().apply(change);
                }
                (None, _) => self.clear_all(|_, _| {}),
            }
        }
    }

    /// Captures the complete state. Locks all shards while it runs.
    pub fn snapshot(&self) -> Snapshot {
        let shards: Vec<_> = self.shards.iter().map(lock).collect();
        Snapshot {
            sequence: self.sequence.load(Ordering::Relaxed),
            shards: shards
                .iter()
                .map(|shard| ShardSnapshot(shard.state.clone()))
                .collect(),
            shared: SharedSnapshot {
                registry: self.registry().clone(),
                releases: self.releases().clone(),
                hetzner: self.hetzner().clone(),
                clock: *self.clock(),
            },
        }
    }

    /// Loads a snapshot of a portal with the same settings.
    ///
    /// # Errors
    /// Fails without changing anything if the snapshot has a different number of shards.
    pub fn load_snapshot(&self, snapshot: Snapshot) -> Result<(), ShardCountMismatch> {
        let Snapshot {
            sequence,
            shards,
            shared,
        } = snapshot;
        if shards.len() != self.shards.len() {
            return Err(ShardCountMismatch {
                made: shards.len(),
                has: self.shards.len(),
            });
        }
        self.sequence.store(sequence, Ordering::Relaxed);
        for (shard, shard_snapshot) in self.shards.iter().zip(shards) {
            self.known_secrets.record_all(&shard_snapshot.0);
            lock(shard).state = shard_snapshot.0;
        }
        *self.registry() = shared.registry;
        *self.releases_mut() = shared.releases;
        *self.hetzner_mut() = shared.hetzner;
        *self.clock_mut() = shared.clock;
        Ok(())
    }

    /// The sequence number of the latest changes. Once they are persisted, so is everything that an
    /// earlier response could have revealed.
    pub fn sequence(&self) -> u64 {
        self.sequence.load(Ordering::Relaxed)
    }

    /// The monotonic time at which to resume after a restart at the system time `wall`. This is the
    /// latest time in the replay cache, or later if the clock was set and has advanced since.
    /// Resuming there ensures that no signature expires too early (SIGN-5).
    pub fn latest_monotonic_ms(&self, wall: Timestamp) -> u64 {
        let latest = self
            .shards
            .iter()
            .map(|shard| lock(shard).state.replay.until_monotonic_ms());
        latest
            .max()
            .unwrap_or(0)
            .max(self.clock().monotonic_ms(wall))
    }

    /// Whether two portals have the same persisted state. Used by restart tests.
    pub fn has_same_state(&self, other: &Self) -> bool {
        let same_shard =
            |(ours, theirs): (&Mutex<Shard>, &Mutex<Shard>)| lock(ours).state == lock(theirs).state;
        self.shards.iter().zip(&other.shards).all(same_shard)
            && *self.registry() == *other.registry()
            && *self.releases() == *other.releases()
            && *self.hetzner() == *other.hetzner()
            && *self.clock() == *other.clock()
    }

    /// The secrets that agents may have received from this portal.
    pub fn known_secrets(&self) -> &Arc<KnownSecrets> {
        &self.known_secrets
    }

    /// The cluster and node of an enrolled agent.
    pub fn node_of(&self, agent: &AgentId) -> Option<(ClusterId, NodeName)> {
        let shard = self.agent_shard(agent);
        let agent = shard.state.agents.get(agent)?;
        Some((agent.cluster.clone(), agent.node_name.clone()))
    }

    /// Checks the signature headers and the signature (401). The only state that this needs is the
    /// agent's keys.
    fn verify_signature(
        &self,
        request: &RawRequest<'_>,
        routed: &RoutedRequest<'_>,
        instant: PortalInstant,
    ) -> Result<VerifiedRequest, Box<Rejection>> {
        let dialect = &self.settings.dialect;
        let SignatureHeaders {
            agent,
            timestamp,
            at,
            signature,
            extras,
        } = checks::parse_signature_headers(dialect, request)?;

        let shard = self.agent_shard(&agent);
        let keys = shard.state.agents.get(&agent).map(|it| it.keys.clone());
        drop(shard);
        let keys = keys.ok_or_else(|| checks::unknown_agent(&agent))?;

        let parts = SignedRequest {
            method: request.method,
            path: request.target,
            agent_id: agent.as_str(),
            timestamp,
            body: routed.body,
        };
        let signed = dialect.signed_bytes_with(&parts, &extras);
        if let Some(pair) = keys
            .active(instant)
            .find(|pair| pair.signing.verify(&signed, &signature))
        {
            let key = pair.signing.public();
            checks::check_extras(&dialect.signature_extras(&parts, &key), &extras)?;
            return Ok(VerifiedRequest {
                agent,
                key,
                at,
                replay_key: ReplayKey::of_bytes(&key, &signed),
            });
        }

        let wrong_signature = WrongSignature {
            dialect,
            request: parts,
            extras: &extras,
            host: request.header("host"),
            at,
            signature: &signature,
            keys: &keys,
        };

        let search = lock(&self.search_budget).try_acquire(instant.monotonic_ms);
        let template = dialect.signed_string();
        let layout = if template == Dialect::default().signed_string() {
            "METHOD LF PATH LF TIMESTAMP LF HEX(SHA256(BODY))".to_owned()
        } else {
            format!("{template:?}")
        };
        let mut rejection = checks::wrong_signature(
            &format!("a signature of the agent's key over {layout}"),
            "one that does not verify",
        );
        rejection.explanation.signature = Some(Box::new(wrong_signature.explain(search)));
        Err(rejection)
    }

    /// Handles a request whose signature is valid. The body is parsed before the lock is taken, but
    /// an error in `parsed` is reported only at its position in the check order.
    fn handle_signed(
        &self,
        endpoint: Endpoint,
        verified: &VerifiedRequest,
        parsed: Result<Request, BodyError>,
        instant: PortalInstant,
    ) -> (PortalResponse, Changes) {
        let mut shard = self.agent_shard(&verified.agent);
        let Shard {
            state,
            sealer,
            windows,
            ..
        } = &mut *shard;
        let mut tx = Transaction::new(state);
        let result = self.decide(&mut tx, sealer, windows, verified, parsed, instant);
        let changes = self.assign_sequence(tx.into_changes());
        let content = match result {
            Ok(body) => Content::Done(body),
            Err(rejection) => Content::Refused(rejection),
        };
        let mut response = PortalResponse {
            endpoint: Some(endpoint),
            agent: None,
            content,
        };
        if !matches!(
            response.code(),
            Some(ProblemCode::UnknownAgent | ProblemCode::BadSignature)
        ) {
            response.agent = Some(verified.agent.clone());
        }
        (response, changes)
    }

    fn decide(
        &self,
        tx: &mut Transaction<'_>,
        sealer: &mut Sealer,
        windows: &mut HashMap<AgentId, Window>,
        verified: &VerifiedRequest,
        parsed: Result<Request, BodyError>,
        instant: PortalInstant,
    ) -> Result<ResponseBody, Box<Rejection>> {
        let agent = &verified.agent;
        let pair = checks::admit(tx, verified, self.shard_replay_capacity(), instant)?;
        if let Some(limit) = self.settings.rate_limits.per_agent {
            let window = windows.entry(agent.clone()).or_default();
            window
                .try_acquire(limit, instant.monotonic_ms)
                .map_err(checks::too_many_requests)?;
        }
        match parsed.map_err(|error| error.into_rejection(|| self.required_release(tx, agent)))? {
            Request::Sync(report) => Ok(ResponseBody::Sync(Arc::new(
                self.sync(tx, sealer, agent, &pair, report, instant),
            ))),
            Request::Events { operation, body } => {
                operations::accept_events(tx, agent, &operation, &body, instant)
                    .map(ResponseBody::Events)
            }
            Request::Manifest(version) => self.manifest(&version).map(ResponseBody::Manifest),
            Request::RotateKey(request) => {
                let mut registry = self.registry();
                identities::rotate(tx, &mut registry, agent, &pair, &request, instant)
                    .map(ResponseBody::RotateKey)
            }
            Request::Enroll(_) => Err(Rejection::new(
                ProblemCode::InvalidRequest,
                "SIGN-6",
                "a request of a signed endpoint",
                "an enrollment",
            )),
        }
    }

    /// Handles a parsed `POST /sync`.
    fn sync(
        &self,
        tx: &mut Transaction<'_>,
        sealer: &mut Sealer,
        agent: &AgentId,
        pair: &KeyPair,
        report: Arc<SyncReport>,
        instant: PortalInstant,
    ) -> SyncResponse {
        tx.apply(Change::Reported {
            agent: agent.clone(),
            at: instant.time,
            report,
        });
        identities::request_rotation_if_due(tx, sealer, agent, pair, instant);
        let stored = tx.agent(agent);
        let cluster = stored.and_then(|agent| tx.state().clusters.get(&agent.cluster));
        let document = cluster.and_then(|cluster| cluster.document.as_ref());
        let enrollment_key = stored.map(|agent| agent.enrollment.keys.sealing);
        let sealing = enrollment_key
            .filter(|_| mutant!("seals-to-the-first-keys"))
            .unwrap_or(pair.sealing);
        let desired = document.map(|document| sealer.document(agent, &sealing, document));
        // Most clusters have no pending operation.
        let has_operation = cluster.is_some_and(|cluster| !cluster.queue.is_empty());
        let operation = if has_operation {
            operations::next_offer(tx, sealer, agent, &pair.sealing, instant)
        } else {
            None
        };
        SyncResponse {
            portal_time: instant.time,
            desired,
            operation,
        }
    }

    /// Signs the wire form of a canonical manifest. Releases are stored in canonical form, so that
    /// a data file works with any dialect.
    pub(crate) fn sign_in_dialect(&self, canonical: Vec<u8>) -> SignedManifest {
        let payload = self.settings.dialect.to_wire(Message::Manifest, canonical);
        sign_manifest(&self.settings.release_key, payload)
    }

    fn manifest(&self, version: &ReleaseVersion) -> Result<Arc<SignedManifest>, Box<Rejection>> {
        let stored = self.releases().signed(version);
        // A release that was signed elsewhere is served unchanged.
        let is_own = |signed: &SignedManifest| {
            *signed == sign_manifest(&self.settings.release_key, Arc::clone(&signed.payload))
        };
        let in_dialect = stored.map(|signed| {
            if self.settings.dialect.translates(Message::Manifest) && is_own(&signed) {
                Arc::new(self.sign_in_dialect(signed.payload.to_vec()))
            } else {
                signed
            }
        });
        in_dialect.ok_or_else(|| {
            let actual = format!("release {version}");
            Rejection::new(
                ProblemCode::NotFound,
                "SIGN-6",
                "a release that was published",
                actual,
            )
        })
    }

    /// Handles `POST /enroll`, starting with the rate limit.
    fn enroll(
        &self,
        parse_request: impl FnOnce() -> Result<Request, BodyError>,
        instant: PortalInstant,
    ) -> (PortalResponse, Changes) {
        let reject_enroll = |rejection| reject(Some(Endpoint::Enroll), rejection);
        if let Some(limit) = self.settings.rate_limits.enroll
            && let Err(wait_seconds) =
                lock(&self.enroll_window).try_acquire(limit, instant.monotonic_ms)
        {
            return reject_enroll(checks::too_many_requests(wait_seconds));
        }
        match parse_request() {
            Ok(Request::Enroll(request)) => self.enroll_parsed(&request, instant),
            Ok(_) => reject_enroll(Rejection::new(
                ProblemCode::InvalidRequest,
                "SIGN-6",
                "an enrollment",
                "another request",
            )),
            Err(error) => reject_enroll(error.into_rejection(|| self.releases().latest().clone())),
        }
    }

    fn enroll_parsed(
        &self,
        request: &EnrollRequest,
        instant: PortalInstant,
    ) -> (PortalResponse, Changes) {
        let mut shard = self.shard(self.settings.shards.of_token(&request.token));
        let Shard { state, sealer, .. } = &mut *shard;
        let mut tx = Transaction::new(state);
        let result = {
            let mut registry = self.registry();
            let releases = self.releases();
            let hetzner = self.hetzner();
            let context = EnrollContext {
                releases: &releases,
                hetzner: &hetzner,
            };
            crate::enroll::enroll(&mut tx, &mut registry, context, sealer, request, instant)
        };
        let changes = self.assign_sequence(tx.into_changes());
        let (agent, content) = match result {
            Ok((agent, response)) => (
                Some(agent),
                Content::Done(ResponseBody::Enroll(Arc::new(response))),
            ),
            Err(rejection) => (None, Content::Refused(rejection)),
        };
        (
            PortalResponse {
                endpoint: Some(Endpoint::Enroll),
                agent,
                content,
            },
            changes,
        )
    }

    /// The release to name in a 426: the one in the agent's document, or else the latest.
    fn required_release(&self, tx: &Transaction<'_>, agent: &AgentId) -> ReleaseVersion {
        let cluster = tx
            .agent(agent)
            .and_then(|agent| tx.state().clusters.get(&agent.cluster));
        match cluster.and_then(|cluster| cluster.document.as_ref()) {
            Some(document) => document.input.release.clone(),
            None => self.releases().latest().clone(),
        }
    }

    fn shard_replay_capacity(&self) -> usize {
        (self.settings.replay_capacity / self.settings.shards.count()).max(1)
    }

    /// The total capacity of the shards' replay caches.
    pub(crate) fn replay_capacity(&self) -> usize {
        self.shard_replay_capacity() * self.settings.shards.count()
    }

    /// Counts a response that the HTTP layer produced on the portal's behalf.
    pub fn count(&self, response: &PortalResponse) {
        self.counters.count(response);
    }

    /// Counts a request that ended before it received a response.
    pub fn count_unanswered(&self, endpoint: Option<Endpoint>) {
        self.counters.count_unanswered(endpoint);
    }

    pub(crate) fn count_response(
        &self,
        outcome: (PortalResponse, Changes),
    ) -> (PortalResponse, Changes) {
        self.counters.count(&outcome.0);
        outcome
    }
}

/// The initial fault rules. Unless `fault_seed` is set, their seed is derived from the portal's.
fn initial_fault_rules(settings: &Settings, at_ms: u64) -> FaultRules {
    let hash = Sha256Hex::of(&[b"portal-core faults", &settings.seed[..]].concat());
    let seed = u64::from_be_bytes(std::array::from_fn(|index| hash.as_bytes()[index]));
    FaultRules::with_rules(settings.fault_seed.unwrap_or(seed), &settings.faults, at_ms)
}

fn reject(endpoint: Option<Endpoint>, rejection: Box<Rejection>) -> (PortalResponse, Changes) {
    (
        PortalResponse {
            endpoint,
            agent: None,
            content: Content::Refused(rejection),
        },
        Changes::default(),
    )
}

/// Ignores lock poisoning: state changes only in `apply`, which does not panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_settings() {
        let derive = |seed| {
            let settings = Settings::of_seed(seed);
            (settings.release_key.public(), settings.seed)
        };
        assert_eq!(derive(7), derive(7));
        assert_ne!(derive(7).0, derive(8).0);
        assert_ne!(derive(7).1, derive(8).1);
    }
}
