//! The typed control API, through which the operator inspects and changes the portal.
//!
//! Like [`Portal::respond`], each mutating call returns its result and the [`Changes`] that it
//! made. The server handles HTTP routing and authorization.

mod error;
mod request;
mod response;

pub use crate::documents::DesiredInput;
pub use crate::hetzner::HetznerServer;
pub use error::ControlError;
pub use request::{AgentsQuery, AgentsState, ClockInput, OperationInput, TokensInput};
pub use response::{
    AgentDetail, AgentState, AgentSummary, AgentsPage, ClockView, ClusterView, CounterLine,
    Counters, DesiredSet, DesiredView, FaultView, OperationPosted, OperationStatus, OperationView,
    ReleaseKeyView, ReleasePublished, ReleaseView, SignedReleasePublished, TokenLine, TokensMade,
};
use response::{Census, ClusterServer};

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol::dialect::Message;
use protocol::id::{
    AgentId, ClusterId, Generation, NodeName, OperationId, ReleaseVersion, ServerId,
};
use protocol::limits::BODY_BYTES_MAX;
use protocol::pbx::operation::{Kind, ParamsError};
use protocol::pbx::release::Manifest;
use protocol::verified::{SignedManifest, sign_manifest};
use scenario::fault::{ActiveRule, FaultId, FaultRule, Injection};
use serde::Serialize;
use serde_json::Value;

use crate::clock::ClockSetting;
use crate::documents::Document;
use crate::enroll::{TokenBinding, hash_token};
use crate::identities::Agent;
use crate::operations::ClearParams;
use crate::portal::{Portal, Shard};
use crate::releases::{self, Releases};
use crate::request::PortalNow;
use crate::state::{Change, Changes, Cluster, ShardState, Transaction};

/// A handle for making control calls at a given time.
#[derive(Clone, Copy)]
pub struct Control<'a> {
    portal: &'a Portal,
    now: PortalNow,
}

/// The size limit of a document with plaintext secrets. It leaves room for sealing and for an
/// operation in the same response (WIRE-2).
const DOCUMENT_BYTES_MAX: usize = 128 * 1024;
/// The size limit of an operation's kind, parameters and consent together (WIRE-2).
const OPERATION_BYTES_MAX: usize = 32 * 1024;

/// The page size of `GET /agents`.
const PAGE_AGENTS_DEFAULT: u32 = 100;
const PAGE_AGENTS_MAX: u32 = 1000;

/// Rejects input that would exceed the response size that agents accept (WIRE-2).
fn check_size(field: &str, bytes: usize, max_bytes: usize) -> Result<(), ControlError> {
    if bytes <= max_bytes {
        return Ok(());
    }
    let message = format!("it has {bytes} bytes, but agents accept at most {max_bytes}");
    Err(ControlError::invalid(field, message))
}

fn find_cluster<'a>(state: &'a ShardState, id: &ClusterId) -> Result<&'a Cluster, ControlError> {
    let cluster = state.clusters.get(id);
    cluster.ok_or_else(|| ControlError::UnknownCluster(id.clone()))
}

fn find_agent<'a>(state: &'a ShardState, id: &AgentId) -> Result<&'a Agent, ControlError> {
    let agent = state.agents.get(id);
    agent.ok_or_else(|| ControlError::UnknownAgent(id.clone()))
}

fn json_bytes(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(usize::MAX, |json| json.len())
}

impl<'a> Control<'a> {
    pub(crate) fn new(portal: &'a Portal, now: PortalNow) -> Self {
        Self { portal, now }
    }

    /// `POST /tokens`. Creates any cluster that the tokens name and that does not exist yet.
    pub fn make_tokens(&self, input: &TokensInput) -> Result<(TokensMade, Changes), ControlError> {
        let instant = self.portal.instant(self.now);
        let bindings = input.bindings(instant.time)?;
        let shards = self.portal.settings().shards;
        let mut by_shard: BTreeMap<usize, Vec<(usize, TokenBinding)>> = BTreeMap::new();
        for (index, binding) in bindings.into_iter().enumerate() {
            by_shard
                .entry(shards.of_cluster(&binding.cluster))
                .or_default()
                .push((index, binding));
        }
        let mut locked: Vec<_> = by_shard
            .keys()
            .map(|index| self.portal.shard(*index))
            .collect();
        let mut tokens = Vec::new();
        let mut changes = Vec::new();
        let mut created = true;
        for (shard, bindings) in locked.iter_mut().zip(by_shard.into_values()) {
            let Shard { state, sealer, .. } = &mut **shard;
            created &= bindings
                .iter()
                .all(|(_, it)| !state.clusters.contains_key(&it.cluster));
            let mut tx = Transaction::new(state);
            for (index, binding) in bindings {
                if !tx.state().clusters.contains_key(&binding.cluster) {
                    let secrets = sealer.cluster_secrets(&binding.cluster);
                    tx.apply(Change::ClusterMade {
                        cluster: binding.cluster.clone(),
                        secrets: Box::new(secrets),
                    });
                }
                let token = sealer.mint_token(tx.state());
                tokens.push((index, TokenLine::of(&token, &binding)));
                tx.apply(Change::TokenMade {
                    token: hash_token(&token),
                    bound: binding,
                });
            }
            changes.extend(tx.into_changes());
        }
        tokens.sort_by_key(|(index, _)| *index);
        let tokens = tokens.into_iter().map(|(_, line)| line).collect();
        Ok((
            TokensMade { tokens, created },
            self.portal.assign_sequence(changes),
        ))
    }

    /// `GET /agents`.
    pub fn agents(&self, query: &AgentsQuery) -> Result<AgentsPage, ControlError> {
        let limit = query.limit.unwrap_or(PAGE_AGENTS_DEFAULT);
        if !(1..=PAGE_AGENTS_MAX).contains(&limit) {
            return Err(ControlError::invalid(
                "limit",
                format!("{limit} is invalid; it must be 1 to {PAGE_AGENTS_MAX}"),
            ));
        }
        let limit = limit as usize;

        let shards = self.portal.settings().shards;
        let first = query
            .cursor
            .as_ref()
            .map_or(0, |cursor| shards.of_agent(cursor));
        let start = query
            .cursor
            .as_ref()
            .map_or(Bound::Unbounded, Bound::Excluded);

        let mut agents = Vec::new();
        // An ID starts with its shard number, so visiting the shards in order yields the agents in
        // ID order.
        for index in first..shards.count() {
            let shard = self.portal.shard(index);
            let matching = shard
                .state
                .agents
                .range::<AgentId, _>((start, Bound::Unbounded))
                .filter(|(_, agent)| query.matches(agent));
            agents.extend(
                matching
                    .map(|(id, agent)| AgentSummary::of(id, agent))
                    .take(limit + 1 - agents.len()),
            );
            if agents.len() > limit {
                break;
            }
        }

        let has_more = agents.len() > limit;
        agents.truncate(limit);
        let next_cursor = if has_more {
            agents.last().map(|agent| agent.id.clone())
        } else {
            None
        };
        Ok(AgentsPage {
            agents,
            next_cursor,
        })
    }

    /// `GET /agents/{id}`.
    pub fn agent(&self, agent: &AgentId) -> Result<AgentDetail, ControlError> {
        let shard = self.portal.agent_shard(agent);
        Ok(AgentDetail::of(agent, find_agent(&shard.state, agent)?))
    }

    /// `POST /agents/{id}/revoke`. Revoking a revoked agent changes nothing.
    pub fn revoke(&self, agent: &AgentId) -> Result<(AgentSummary, Changes), ControlError> {
        let instant = self.portal.instant(self.now);
        let mut shard = self.portal.agent_shard(agent);
        let mut tx = Transaction::new(&mut shard.state);
        if !find_agent(tx.state(), agent)?.is_revoked() {
            tx.apply(Change::Revoked {
                agent: agent.clone(),
                at: instant.time,
            });
        }
        let summary = AgentSummary::of(agent, find_agent(tx.state(), agent)?);
        Ok((summary, self.portal.assign_sequence(tx.into_changes())))
    }

    /// `PUT /clusters/{id}/desired`.
    pub fn set_desired(
        &self,
        cluster: &ClusterId,
        input: DesiredInput,
    ) -> Result<(DesiredSet, Changes), ControlError> {
        self.set_desired_from(cluster, input, Generation(1))
    }

    /// Like [`Self::set_desired`], and skips the generations below `least`.
    pub fn set_desired_from(
        &self,
        cluster: &ClusterId,
        input: DesiredInput,
        least: Generation,
    ) -> Result<(DesiredSet, Changes), ControlError> {
        check_size("document", json_bytes(&input), DOCUMENT_BYTES_MAX)?;
        let instant = self.portal.instant(self.now);
        let mut shard = self.portal.cluster_shard(cluster);
        let mut tx = Transaction::new(&mut shard.state);
        let cluster_state = find_cluster(tx.state(), cluster)?;
        let previous = cluster_state
            .document
            .as_ref()
            .map_or(0, |document| document.generation.0);
        let generation = Generation(previous + 1).max(least);
        let warnings = document_warnings(&self.portal.releases(), &input);
        let document = Document {
            generation,
            set_at: instant.time,
            input,
        };
        tx.apply(Change::DocumentSet {
            cluster: cluster.clone(),
            document: Box::new(document),
        });
        Ok((
            DesiredSet {
                generation,
                warnings,
            },
            self.portal.assign_sequence(tx.into_changes()),
        ))
    }

    /// `GET /clusters/{id}`.
    pub fn cluster(&self, id: &ClusterId) -> Result<ClusterView, ControlError> {
        let shard = self.portal.cluster_shard(id);
        let cluster = find_cluster(&shard.state, id)?;
        let agents = cluster
            .agents
            .iter()
            .filter_map(|id| shard.state.agents.get(id));
        let active = agents.filter(|agent| !agent.is_revoked());
        let server = |agent: &Agent| ClusterServer {
            node_name: agent.node_name.clone(),
            server_id: agent.enrollment.server_id,
        };
        Ok(ClusterView {
            servers: active.map(server).collect(),
            document: cluster.document.as_ref().map(|it| it.input.redacted()),
        })
    }

    /// `GET /clusters/{id}/desired`.
    pub fn desired(&self, cluster: &ClusterId) -> Result<DesiredView, ControlError> {
        let shard = self.portal.cluster_shard(cluster);
        let cluster_state = find_cluster(&shard.state, cluster)?;
        let document = cluster_state.document.as_ref();
        Ok(DesiredView {
            generation: document.map_or(Generation(0), |document| document.generation),
            set_at: document.map(|document| document.set_at),
            desired: document.map(|document| document.input.redacted()),
        })
    }

    /// `POST /clusters/{id}/operations`. The parameters are validated if the kind is known.
    pub fn post_operation(
        &self,
        cluster: &ClusterId,
        input: OperationInput,
    ) -> Result<(OperationPosted, Changes), ControlError> {
        let instant = self.portal.instant(self.now);
        let bytes =
            input.kind.as_str().len() + input.params.get().len() + json_bytes(&input.consent);
        check_size("operation", bytes, OPERATION_BYTES_MAX)?;

        let params = ClearParams::new(input.params);
        let mut warnings = Vec::new();
        match params.check(&input.kind) {
            Ok(unknown_params) => {
                let warning = |name: String| {
                    format!("{} has no parameter {name:?}; agents ignore it", input.kind)
                };
                warnings.extend(unknown_params.into_iter().map(warning));
            }
            Err(ParamsError::Unsupported { kind }) => {
                warnings.push(format!(
                    "unknown operation kind {kind:?}; agents will report unsupported"
                ));
            }
            Err(error) => return Err(ControlError::invalid("params", error.to_string())),
        }

        if Kind::of(&input.kind).is_some_and(|it| it.needs_consent()) && input.consent.is_none() {
            warnings.push(format!("{} without consent will be refused", input.kind));
        }
        if let Some(release) = params.release(&input.kind)
            && self.portal.releases().manifest(&release).is_none()
        {
            warnings.push(format!(
                "no release {release} is published; agents wait for its manifest"
            ));
        }

        let mut shard = self.portal.cluster_shard(cluster);
        let Shard { state, sealer, .. } = &mut *shard;
        let mut tx = Transaction::new(state);
        let cluster_state = find_cluster(tx.state(), cluster)?;

        let is_enrolled = |node: &NodeName| {
            cluster_state
                .agents
                .iter()
                .any(|id| tx.agent(id).is_some_and(|agent| agent.node_name == *node))
        };
        if let Some(target) = input.target.as_ref().filter(|target| !is_enrolled(target)) {
            warnings.push(format!(
                "no agent of node {target} is enrolled yet; the operation waits for it"
            ));
        }

        let id = sealer.mint_operation(tx.state());
        tx.apply(Change::OperationMade {
            operation: id.clone(),
            cluster: cluster.clone(),
            kind: input.kind,
            target: input.target,
            params,
            consent: input.consent,
            at: instant.time,
        });
        Ok((
            OperationPosted { id, warnings },
            self.portal.assign_sequence(tx.into_changes()),
        ))
    }

    /// `GET /operations/{id}`.
    pub fn operation(&self, operation: &OperationId) -> Result<OperationView, ControlError> {
        let shard = self
            .portal
            .shard(self.portal.settings().shards.of_operation(operation));
        let view = shard
            .state
            .operations
            .get(operation)
            .map(|stored| stored.view(operation));
        view.ok_or_else(|| ControlError::UnknownOperation(operation.clone()))
    }

    /// `GET /releases`.
    pub fn releases(&self) -> Vec<ReleaseView> {
        self.portal.releases().views()
    }

    /// `GET /releases/{id}`.
    pub fn release(&self, version: &ReleaseVersion) -> Option<Manifest> {
        self.portal.releases().manifest(version).cloned()
    }

    /// `POST /releases`: signs the manifest payload byte for byte and publishes it.
    pub fn publish_release(
        &self,
        payload: &[u8],
    ) -> Result<(ReleasePublished, Changes), ControlError> {
        let manifest = releases::parse_manifest(payload).map_err(ControlError::Manifest)?;
        let key = &self.portal.settings().release_key;
        self.check_envelope_size(&self.portal.sign_in_dialect(payload.to_vec()))?;
        let (warnings, changes) =
            self.store_release(&manifest.version, sign_manifest(key, payload));
        let published = ReleasePublished {
            version: manifest.version,
            key_id: key.public().key_id(),
            warnings,
        };
        Ok((published, changes))
    }

    /// `POST /releases/signed`: publishes an envelope unchanged. Only agents know which keys to
    /// trust, so its signatures are not verified.
    pub fn publish_signed_release(
        &self,
        body: &[u8],
    ) -> Result<(SignedReleasePublished, Changes), ControlError> {
        let dialect = &self.portal.settings().dialect;
        let signed: SignedManifest = protocol::json::parse(body)
            .or_else(|_| {
                protocol::json::parse(&dialect.to_canonical(Message::ManifestResponse, body)?)
            })
            .map_err(|error| {
                ControlError::invalid(
                    "envelope",
                    format!("{error}; expected the output of `pbx-release sign`"),
                )
            })?;
        let manifest = releases::parse_either_form(&signed.payload, dialect)
            .map_err(ControlError::Manifest)?;
        self.check_envelope_size(&signed)?;
        let version = manifest.version;
        let is_unsigned = signed.signatures.is_empty();
        let (mut warnings, changes) = self.store_release(&version, signed);
        if is_unsigned {
            warnings.push("the envelope has no signature, so agents will reject it".to_owned());
        }
        Ok((SignedReleasePublished { version, warnings }, changes))
    }

    fn check_envelope_size(&self, signed: &SignedManifest) -> Result<(), ControlError> {
        let body = serde_json::to_vec(signed).unwrap_or_default();
        let body = self
            .portal
            .settings()
            .dialect
            .to_wire(Message::ManifestResponse, body);
        check_size("manifest, signed,", body.len(), BODY_BYTES_MAX)
    }

    /// Returns the warnings and the changes.
    fn store_release(
        &self,
        version: &ReleaseVersion,
        signed: SignedManifest,
    ) -> (Vec<String>, Changes) {
        let signed = Arc::new(signed);
        let mut releases = self.portal.releases_mut();
        let mut warnings = Vec::new();
        if releases.manifest(version).is_some() {
            warnings.push(format!(
                "release {version} already existed and was replaced"
            ));
        }
        releases.publish(Arc::clone(&signed), &self.portal.settings().dialect);
        let changes = vec![Change::ReleasePublished { signed }];
        (warnings, self.portal.assign_sequence(changes))
    }

    /// The public release signing keys.
    pub fn release_keys(&self) -> Vec<ReleaseKeyView> {
        let public = self.portal.settings().release_key.public();
        vec![ReleaseKeyView {
            id: public.key_id(),
            public,
        }]
    }

    /// The portal's clock.
    pub fn clock(&self) -> ClockView {
        ClockView::of(*self.portal.clock(), self.now)
    }

    /// `PUT /clock`.
    pub fn set_clock(&self, input: ClockInput) -> (ClockView, Changes) {
        let ClockInput {
            offset_ms,
            drift_ppm,
        } = input;
        let setting = ClockSetting {
            offset_ms,
            drift_ppm,
            set_at_monotonic_ms: self.now.monotonic_ms,
            set_at: Some(self.now.wall),
        };
        let mut clock = self.portal.clock_mut();
        *clock = setting;
        (
            ClockView::of(setting, self.now),
            self.portal
                .assign_sequence(vec![Change::ClockSet { setting }]),
        )
    }

    /// `PUT /hetzner/servers/{id}`: sets a server's record in the simulated Hetzner API (ENR-4).
    pub fn put_hetzner_server(
        &self,
        server_id: ServerId,
        server: HetznerServer,
    ) -> Result<(HetznerServer, Changes), ControlError> {
        for (field, value) in [("label", &server.label), ("name", &server.name)] {
            let length = value.as_ref().map_or(0, String::len);
            if length > HETZNER_TEXT_BYTES_MAX {
                let message =
                    format!("{length} bytes is too long; the limit is {HETZNER_TEXT_BYTES_MAX}");
                return Err(ControlError::invalid(field, message));
            }
        }
        let change = Change::HetznerServerPut {
            server_id,
            server: server.clone(),
        };
        let mut hetzner = self.portal.hetzner_mut();
        hetzner.apply(&change);
        Ok((server, self.portal.assign_sequence(vec![change])))
    }

    /// `GET /counters`.
    pub fn counters(&self) -> Counters {
        self.portal.counters().read()
    }

    /// Counts the stored objects, for `GET /metrics`.
    pub fn census(&self) -> Census {
        let mut census = Census {
            replay_capacity: self.portal.replay_capacity() as u64,
            ..Census::default()
        };
        for index in 0..self.portal.settings().shards.count() {
            census.add(&self.portal.shard(index));
        }
        census
    }

    /// `POST /faults`: activates a rule, given as JSON in the scenario format. It replaces any rule
    /// of the same name.
    pub fn add_fault(&self, json: &Value) -> Result<FaultView, ControlError> {
        let injection = Injection::from_json(json).map_err(ControlError::Fault)?;
        let FaultRule { fault, when, .. } = &injection.rule;
        if fault.site().is_at_node() {
            let message = format!(
                "`{}` is a node fault; inject it with `do.inject` in a scenario's timeline",
                fault.name()
            );
            return Err(ControlError::invalid("fault", message));
        }
        if when.population.is_some() {
            let message = "populations exist only in scenarios; select nodes with `when.node`";
            return Err(ControlError::invalid("when.population", message.to_owned()));
        }
        if when.label.is_some() {
            let message = "labels exist only in scenarios; select nodes with `when.node`";
            return Err(ControlError::invalid("when.label", message.to_owned()));
        }
        let mut rules = self.portal.fault_rules();
        let at_ms = self.now.monotonic_ms;
        let id = rules.add(injection, at_ms);
        let id = id.map_err(|full| ControlError::invalid("fault", full.to_string()))?;
        self.portal.has_faults.store(true, Ordering::Relaxed);
        let active = rules.rules().iter().find(|active| active.id == id);
        Ok(FaultView::of(
            active.expect("the rule was just added"),
            at_ms,
        ))
    }

    /// `GET /faults`: lists all rules, including expired ones, with their injection counts.
    pub fn faults(&self) -> Vec<FaultView> {
        let fault_rules = self.portal.fault_rules();
        fault_rules
            .rules()
            .iter()
            .map(|active| FaultView::of(active, self.now.monotonic_ms))
            .collect()
    }

    /// `DELETE /faults/{id}`: removes a rule by name, or by number if no rule has that name.
    pub fn clear_fault(&self, name_or_id: &str) -> Result<FaultView, ControlError> {
        let mut cleared = self.clear(|active| active.rule.name == name_or_id);
        if cleared.is_empty()
            && let Ok(number) = name_or_id.parse()
        {
            cleared = self.clear(|active| active.id == FaultId(number));
        }
        let unknown = || ControlError::UnknownFault(name_or_id.to_owned());
        cleared.into_iter().next().ok_or_else(unknown)
    }

    /// `DELETE /faults`: removes all rules.
    pub fn clear_faults(&self) -> Vec<FaultView> {
        self.clear(|_| true)
    }

    /// The injection count of each rule by name, including removed rules.
    pub fn injection_counts(&self) -> BTreeMap<String, u64> {
        let rules = self.portal.fault_rules();
        let mut counts = self.portal.removed_counts().clone();
        add_injection_counts(&mut counts, rules.rules());
        counts
    }

    fn clear(&self, predicate: impl Fn(&ActiveRule) -> bool) -> Vec<FaultView> {
        let mut rules = self.portal.fault_rules();
        let cleared = rules.clear(predicate);
        add_injection_counts(&mut self.portal.removed_counts(), &cleared);
        let is_empty = rules.rules().is_empty();
        self.portal.has_faults.store(!is_empty, Ordering::Relaxed);
        cleared
            .iter()
            .map(|active| FaultView::of(active, self.now.monotonic_ms))
            .collect()
    }

    /// `POST /reset`: discards all state except the settings and release keys, and resets the clock
    /// and the Hetzner API. Returns the counters up to the reset. Each response is counted exactly
    /// once, either there or afterwards.
    pub fn reset(&self) -> (Counters, Changes) {
        self.portal.reset_faults(self.now.monotonic_ms);
        self.portal.clear_all(|clock, hetzner| {
            *clock = ClockSetting::default();
            hetzner.apply(&Change::HetznerForgotten);
            let clock_reset = Change::ClockSet { setting: *clock };
            (
                self.portal.counters().take(),
                self.portal.assign_sequence(vec![
                    Change::Emptied,
                    Change::HetznerForgotten,
                    clock_reset,
                ]),
            )
        })
    }

    /// Simulates restarting a portal that runs without `--data`. Only the settings, release keys,
    /// clock setting and Hetzner API survive. The counters keep running, because they are
    /// observations and not portal state.
    pub fn restart_without_data(&self) -> Changes {
        self.portal
            .clear_all(|_, _| self.portal.assign_sequence(vec![Change::Emptied]))
    }
}

fn add_injection_counts(counts: &mut BTreeMap<String, u64>, rules: &[ActiveRule]) {
    for active in rules {
        *counts.entry(active.rule.name.clone()).or_default() += active.struck;
    }
}

/// The size limit of a label or name in the simulated Hetzner API. The real limit is 63 characters.
const HETZNER_TEXT_BYTES_MAX: usize = 255;

/// Warns about anything in a document that its release does not provide. The document is accepted
/// regardless.
fn document_warnings(releases: &Releases, input: &DesiredInput) -> Vec<String> {
    let Some(manifest) = releases.manifest(&input.release) else {
        return vec![format!(
            "no release {} is published; agents will report manifest_rejected",
            input.release
        )];
    };
    let mut warnings = Vec::new();
    if manifest.agent.version != input.agent_version {
        let release = &input.release;
        let release_agent = &manifest.agent.version;
        warnings.push(format!(
            "release {release} has agent {release_agent}, not {}; agents will report manifest_rejected",
            input.agent_version
        ));
    }
    for (index, addon) in input.addons.iter().enumerate() {
        let is_repeated = input.addons[..index]
            .iter()
            .any(|earlier| earlier.name == addon.name);
        if is_repeated {
            warnings.push(format!(
                "add-on {} is listed twice; agents will report it failed",
                addon.name
            ));
        }
        let is_in_release = manifest
            .addons
            .iter()
            .any(|template| template.name == addon.name);
        if !is_in_release {
            warnings.push(format!(
                "release {} has no add-on {}; agents will report it failed",
                input.release, addon.name
            ));
        }
    }
    warnings
}
