//! The control API's verbs, typed: what whoever runs the portal may ask of it and set.
//!
//! Each verb that changes something returns what it says and the [`Changes`] that it made, as [`Portal::answer`] does.
//! How a verb is spelled in HTTP, and whether whoever asks may, is the shell's affair.

mod ask;
mod say;

pub use crate::documents::{AddonInput, DesiredInput, S3Input, SecretsInput};
pub use crate::hetzner::HetznerServer;
pub use ask::{AgentsQuery, AgentsState, ClockInput, OperationInput, TokensInput};
pub use say::{
    AgentDetail, AgentKey, AgentState, AgentSummary, AgentsPage, Census, ClockView, CounterLine,
    Counters, DesiredSet, DesiredView, FaultView, OperationPosted, OperationStatus, OperationView,
    ReleaseKeyView, ReleasePublished, ReleaseView, TokenLine, TokensMade,
};

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol::id::{AgentId, ClusterId, Generation, NodeName, OperationId, ServerId};
use protocol::json::JsonError;
use protocol::limits::BODY_BYTES_MAX;
use protocol::pbx::operation::{OperationKind, ParamsError};
use protocol::verified::sign_manifest;
use scenario::fault::{ActiveRule, FaultId, FaultRule, Injection};
use scenario::validation::ValidationErrors;
use serde::Serialize;
use serde_json::Value;

use crate::clock::ClockSetting;
use crate::documents::Document;
use crate::enroll::{TokenBounds, hash_of};
use crate::operations::ClearParams;
use crate::portal::{Portal, Shard};
use crate::releases::{self, Releases};
use crate::request::PortalNow;
use crate::state::{Change, Changes, Work};

/// The verbs, at one moment.
#[derive(Clone, Copy)]
pub struct Control<'a> {
    portal: &'a Portal,
    now: PortalNow,
}

/// Why a verb was refused: what, why and what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// 404.
    #[error("no agent {0}; GET /agents lists them")]
    UnknownAgent(AgentId),
    /// 404.
    #[error("no cluster {0}; POST /tokens creates one")]
    UnknownCluster(ClusterId),
    /// 404.
    #[error("no operation {0}; POST /clusters/{{id}}/operations creates one and returns its ID")]
    UnknownOperation(OperationId),
    /// 400.
    #[error("{member}: {why}")]
    Invalid {
        /// The member of the request.
        member: String,
        /// What is wrong with it, and what it must be.
        why: String,
    },
    /// 400.
    #[error("invalid manifest: {0}")]
    Manifest(JsonError),
    /// 400.
    #[error("invalid fault rule: {}", in_a_line(.0))]
    Fault(ValidationErrors),
    /// 404.
    #[error("no fault rule {0}; GET /faults lists them")]
    UnknownFault(String),
}

/// All mistakes, each by the member that it is about.
fn in_a_line(mistakes: &ValidationErrors) -> String {
    let told: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
    told.join(" | ")
}

/// A document as it is set, with its secrets in clear: sealed and beside an operation it still fits into an answer (WIRE-2).
const DOCUMENT_BYTES_MAX: usize = 128 * 1024;
/// An operation as it is posted: its kind, its parameters and the consent to it (WIRE-2).
const OPERATION_BYTES_MAX: usize = 32 * 1024;

/// Refuses what no agent would read to its end (WIRE-2).
fn fits(what: &str, bytes: usize, most: usize) -> Result<(), ControlError> {
    if bytes <= most {
        return Ok(());
    }
    let why = format!("it has {bytes} bytes, but agents accept at most {most}");
    Err(ControlError::invalid(what, why))
}

fn json_bytes(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(usize::MAX, |json| json.len())
}

impl<'a> Control<'a> {
    pub(crate) fn new(portal: &'a Portal, now: PortalNow) -> Self {
        Self { portal, now }
    }

    /// `POST /tokens`. Clusters that the tokens name arise.
    pub fn make_tokens(&self, input: &TokensInput) -> Result<(TokensMade, Changes), ControlError> {
        let moment = self.portal.moment(self.now);
        let bounds = input.bounds(moment.time)?;
        let shards = self.portal.settings().shards;
        let mut by_shard: BTreeMap<usize, Vec<(usize, TokenBounds)>> = BTreeMap::new();
        for (at, bound) in bounds.into_iter().enumerate() {
            by_shard
                .entry(shards.of_cluster(&bound.cluster))
                .or_default()
                .push((at, bound));
        }
        let mut locked: Vec<_> = by_shard
            .keys()
            .map(|index| self.portal.shard(*index))
            .collect();
        let (mut tokens, mut changes) = (Vec::new(), Vec::new());
        for (shard, bounds) in locked.iter_mut().zip(by_shard.into_values()) {
            let Shard { state, seals, .. } = &mut **shard;
            let mut work = Work::new(state);
            for (at, bound) in bounds {
                if !work.state().clusters.contains_key(&bound.cluster) {
                    let secrets = seals.cluster_secrets(&bound.cluster);
                    work.change(Change::ClusterMade {
                        cluster: bound.cluster.clone(),
                        secrets: Box::new(secrets),
                    });
                }
                let token = seals.mint_token(work.state());
                tokens.push((at, TokenLine::of(&token, &bound)));
                work.change(Change::TokenMade {
                    token: hash_of(&token),
                    bound,
                });
            }
            changes.extend(work.into_changes());
        }
        tokens.sort_by_key(|(at, _)| *at);
        let tokens = tokens.into_iter().map(|(_, line)| line).collect();
        Ok((TokensMade { tokens }, self.portal.numbered(changes)))
    }

    /// `GET /agents`.
    pub fn agents(&self, query: &AgentsQuery) -> Result<AgentsPage, ControlError> {
        let limit = query.limit.unwrap_or(100);
        if !(1..=1000).contains(&limit) {
            return Err(ControlError::invalid(
                "limit",
                format!("{limit} is invalid; it must be 1 to 1000"),
            ));
        }
        let limit = limit as usize;
        let shards = self.portal.settings().shards;
        let first = query
            .cursor
            .as_ref()
            .map_or(0, |cursor| shards.of_agent(cursor));
        let behind = query
            .cursor
            .as_ref()
            .map_or(Bound::Unbounded, Bound::Excluded);
        let mut agents = Vec::new();
        // IDs begin with their shard's number, so the shards in order are the agents in order.
        for index in first..shards.count() {
            let shard = self.portal.shard(index);
            let found = shard
                .state
                .agents
                .range::<AgentId, _>((behind, Bound::Unbounded))
                .filter(|(_, agent)| query.wants(agent));
            agents.extend(
                found
                    .map(|(id, agent)| AgentSummary::of(id, agent))
                    .take(limit + 1 - agents.len()),
            );
            if agents.len() > limit {
                break;
            }
        }
        let more = agents.len() > limit;
        agents.truncate(limit);
        let next_cursor = if more {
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
        let shard = self
            .portal
            .shard(self.portal.settings().shards.of_agent(agent));
        let found = shard
            .state
            .agents
            .get(agent)
            .map(|found| AgentDetail::of(agent, found));
        found.ok_or_else(|| ControlError::UnknownAgent(agent.clone()))
    }

    /// `POST /agents/{id}/revoke`. Revoking a revoked agent changes nothing.
    pub fn revoke(&self, agent: &AgentId) -> Result<(AgentSummary, Changes), ControlError> {
        let moment = self.portal.moment(self.now);
        let mut shard = self
            .portal
            .shard(self.portal.settings().shards.of_agent(agent));
        let mut work = Work::new(&mut shard.state);
        let unknown = || ControlError::UnknownAgent(agent.clone());
        if !work.agent(agent).ok_or_else(unknown)?.is_revoked() {
            work.change(Change::Revoked {
                agent: agent.clone(),
                at: moment.time,
            });
        }
        let summary = AgentSummary::of(agent, work.agent(agent).ok_or_else(unknown)?);
        Ok((summary, self.portal.numbered(work.into_changes())))
    }

    /// `PUT /clusters/{id}/desired`.
    pub fn set_desired(
        &self,
        cluster: &ClusterId,
        input: DesiredInput,
    ) -> Result<(DesiredSet, Changes), ControlError> {
        fits("document", json_bytes(&input), DOCUMENT_BYTES_MAX)?;
        let moment = self.portal.moment(self.now);
        let mut shard = self
            .portal
            .shard(self.portal.settings().shards.of_cluster(cluster));
        let mut work = Work::new(&mut shard.state);
        let found = work
            .state()
            .clusters
            .get(cluster)
            .ok_or_else(|| ControlError::UnknownCluster(cluster.clone()))?;
        let generation = Generation(
            found
                .document
                .as_ref()
                .map_or(0, |document| document.generation.0)
                + 1,
        );
        let warnings = warnings(&self.portal.releases(), &input);
        let document = Document {
            generation,
            set_at: moment.time,
            input,
        };
        work.change(Change::DocumentSet {
            cluster: cluster.clone(),
            document: Box::new(document),
        });
        Ok((
            DesiredSet {
                generation,
                warnings,
            },
            self.portal.numbered(work.into_changes()),
        ))
    }

    /// `GET /clusters/{id}/desired`.
    pub fn desired(&self, cluster: &ClusterId) -> Result<DesiredView, ControlError> {
        let shard = self
            .portal
            .shard(self.portal.settings().shards.of_cluster(cluster));
        let found = shard
            .state
            .clusters
            .get(cluster)
            .ok_or_else(|| ControlError::UnknownCluster(cluster.clone()))?;
        let document = found.document.as_ref();
        Ok(DesiredView {
            generation: document.map_or(Generation(0), |document| document.generation),
            set_at: document.map(|document| document.set_at),
            desired: document.map(|document| document.input.redacted()),
        })
    }

    /// `POST /clusters/{id}/operations`. Parameters of a kind that is known must be those of that kind.
    pub fn post_operation(
        &self,
        cluster: &ClusterId,
        input: OperationInput,
    ) -> Result<(OperationPosted, Changes), ControlError> {
        let moment = self.portal.moment(self.now);
        let bytes =
            input.kind.as_str().len() + input.params.get().len() + json_bytes(&input.consent);
        fits("operation", bytes, OPERATION_BYTES_MAX)?;
        let params = ClearParams::new(input.params);
        let mut warnings = Vec::new();
        match params.check(&input.kind) {
            Ok(unknown) => {
                let told = |name: String| {
                    format!("{} has no parameter {name:?}; agents ignore it", input.kind)
                };
                warnings.extend(unknown.into_iter().map(told));
            }
            Err(ParamsError::Unsupported { kind }) => {
                warnings.push(format!(
                    "unknown operation kind {kind:?}; agents will report unsupported"
                ));
            }
            Err(refusal) => return Err(ControlError::invalid("params", refusal.to_string())),
        }
        if input.kind == OperationKind::DiagCollect && input.consent.is_none() {
            warnings.push("diag.collect without consent will be refused".to_owned());
        }
        if let Some(release) = params.release(&input.kind)
            && self.portal.releases().manifest(&release).is_none()
        {
            warnings.push(format!(
                "no release {release} is published; agents wait for its manifest"
            ));
        }
        let mut shard = self
            .portal
            .shard(self.portal.settings().shards.of_cluster(cluster));
        let Shard { state, seals, .. } = &mut *shard;
        let mut work = Work::new(state);
        let found = work
            .state()
            .clusters
            .get(cluster)
            .ok_or_else(|| ControlError::UnknownCluster(cluster.clone()))?;
        let is_of = |node: &NodeName| {
            found
                .agents
                .iter()
                .any(|id| work.agent(id).is_some_and(|agent| agent.node_name == *node))
        };
        if let Some(target) = input.target.as_ref().filter(|target| !is_of(target)) {
            warnings.push(format!(
                "no agent of node {target} is enrolled yet; the operation waits for it"
            ));
        }
        let id = seals.mint_operation(work.state());
        work.change(Change::OperationMade {
            operation: id.clone(),
            cluster: cluster.clone(),
            kind: input.kind,
            target: input.target,
            params,
            consent: input.consent,
            at: moment.time,
        });
        Ok((
            OperationPosted { id, warnings },
            self.portal.numbered(work.into_changes()),
        ))
    }

    /// `GET /operations/{id}`.
    pub fn operation(&self, operation: &OperationId) -> Result<OperationView, ControlError> {
        let shard = self
            .portal
            .shard(self.portal.settings().shards.of_operation(operation));
        let found = shard
            .state
            .operations
            .get(operation)
            .map(|found| found.view(operation));
        found.ok_or_else(|| ControlError::UnknownOperation(operation.clone()))
    }

    /// `GET /releases`.
    pub fn releases(&self) -> Vec<ReleaseView> {
        self.portal.releases().views()
    }

    /// `POST /releases`: signs a manifest's payload as it stands and publishes it.
    pub fn publish_release(
        &self,
        payload: &[u8],
    ) -> Result<(ReleasePublished, Changes), ControlError> {
        let manifest = releases::read(payload).map_err(ControlError::Manifest)?;
        let key = &self.portal.settings().release_key;
        let signed = Arc::new(sign_manifest(key, payload));
        let served =
            serde_json::to_vec(&self.portal.sign_in_dialect(payload.to_vec())).unwrap_or_default();
        let served = (self.portal.settings().dialect)
            .to_wire(protocol::dialect::Message::ManifestResponse, served);
        fits("manifest, signed,", served.len(), BODY_BYTES_MAX)?;
        let mut releases = self.portal.releases_mut();
        let mut warnings = Vec::new();
        if releases.manifest(&manifest.version).is_some() {
            warnings.push(format!(
                "release {} already existed and was replaced",
                manifest.version
            ));
        }
        releases.publish(Arc::clone(&signed));
        let published = ReleasePublished {
            version: manifest.version,
            key_id: key.public().key_id(),
            warnings,
        };
        Ok((
            published,
            self.portal
                .numbered(vec![Change::ReleasePublished { signed }]),
        ))
    }

    /// The public halves of the keys that sign releases.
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
            self.portal.numbered(vec![Change::ClockSet { setting }]),
        )
    }

    /// `PUT /hetzner/servers/{id}`: what the simulated Hetzner API says of a server from now on (ENR-4).
    pub fn put_hetzner_server(
        &self,
        server_id: ServerId,
        server: HetznerServer,
    ) -> Result<(HetznerServer, Changes), ControlError> {
        for (member, value) in [("label", &server.label), ("name", &server.name)] {
            let length = value.as_ref().map_or(0, String::len);
            if length > HETZNER_TEXT_BYTES_MAX {
                let why =
                    format!("{length} bytes is too long; the limit is {HETZNER_TEXT_BYTES_MAX}");
                return Err(ControlError::invalid(member, why));
            }
        }
        let put = Change::HetznerServerPut {
            server_id,
            server: server.clone(),
        };
        let mut hetzner = self.portal.hetzner_mut();
        hetzner.apply(&put);
        Ok((server, self.portal.numbered(vec![put])))
    }

    /// `GET /counters`.
    pub fn counters(&self) -> Counters {
        self.portal.tally().read()
    }

    /// How much of everything there is, for `GET /metrics`.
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

    /// `POST /faults`: brings a rule into force, as JSON of the form that scenarios have. One of its name gives way to it.
    pub fn add_fault(&self, written: &Value) -> Result<FaultView, ControlError> {
        let injection = Injection::from_json(written).map_err(ControlError::Fault)?;
        let FaultRule { fault, when, .. } = &injection.rule;
        if fault.site().is_at_node() {
            let what = format!(
                "`{}` is a node fault; inject it with `do.inject` in a scenario's timeline",
                fault.name()
            );
            return Err(ControlError::invalid("fault", what));
        }
        if when.label.is_some() {
            let what = "labels exist only in scenarios; select nodes with `when.node`";
            return Err(ControlError::invalid("when.label", what.to_owned()));
        }
        let mut board = self.portal.board();
        let at_ms = self.now.monotonic_ms;
        let id = board.add(injection, at_ms);
        let id = id.map_err(|full| ControlError::invalid("fault", full.to_string()))?;
        self.portal.has_faults.store(true, Ordering::Relaxed);
        let held = board.rules().iter().find(|held| held.id == id);
        Ok(FaultView::of(held.expect("it was just added"), at_ms))
    }

    /// `GET /faults`: all rules, also those whose time is over, with how often each has struck.
    pub fn faults(&self) -> Vec<FaultView> {
        let board = self.portal.board();
        let rules = board.rules().iter();
        rules
            .map(|held| FaultView::of(held, self.now.monotonic_ms))
            .collect()
    }

    /// `DELETE /faults/{id}`: takes a rule back, by its name, or by its number where none is called so.
    pub fn clear_fault(&self, which: &str) -> Result<FaultView, ControlError> {
        let mut cleared = self.clear(|held| held.rule.name == which);
        if let (true, Ok(number)) = (cleared.is_empty(), which.parse()) {
            cleared = self.clear(|held| held.id == FaultId(number));
        }
        let unknown = || ControlError::UnknownFault(which.to_owned());
        cleared.into_iter().next().ok_or_else(unknown)
    }

    /// `DELETE /faults`: takes all rules back.
    pub fn clear_faults(&self) -> Vec<FaultView> {
        self.clear(|_| true)
    }

    /// How often each rule has struck, by its name; those that were taken back as well.
    pub fn struck(&self) -> BTreeMap<String, u64> {
        let board = self.portal.board();
        let mut struck = self.portal.struck_before().clone();
        count(&mut struck, board.rules());
        struck
    }

    fn clear(&self, is_meant: impl Fn(&ActiveRule) -> bool) -> Vec<FaultView> {
        let mut board = self.portal.board();
        let cleared = board.clear(is_meant);
        count(&mut self.portal.struck_before(), &cleared);
        let is_empty = board.rules().is_empty();
        self.portal.has_faults.store(!is_empty, Ordering::Relaxed);
        let cleared = cleared.iter();
        cleared
            .map(|held| FaultView::of(held, self.now.monotonic_ms))
            .collect()
    }

    /// `POST /reset`: forgets everything but settings and release keys, sets the clock right, empties the Hetzner API, and
    /// returns what was counted until then; every answer is counted either in it or afterwards.
    pub fn reset(&self) -> (Counters, Changes) {
        self.portal.begin_faults_anew(self.now.monotonic_ms);
        self.portal.empty_all(|clock, hetzner| {
            *clock = ClockSetting::default();
            hetzner.apply(&Change::HetznerForgotten);
            let set_right = Change::ClockSet { setting: *clock };
            (
                self.portal.tally().take(),
                self.portal
                    .numbered(vec![Change::Emptied, Change::HetznerForgotten, set_right]),
            )
        })
    }

    /// What a restart of a portal without `--data` does: forgets everything but settings, release keys, the clock's
    /// setting and the Hetzner API. The counters go on, since they are not the portal's memory but an observer's.
    pub fn restart_without_data(&self) -> Changes {
        self.portal
            .empty_all(|_, _| self.portal.numbered(vec![Change::Emptied]))
    }
}

fn count(struck: &mut BTreeMap<String, u64>, rules: &[ActiveRule]) {
    for held in rules {
        *struck.entry(held.rule.name.clone()).or_default() += held.struck;
    }
}

/// Bytes of a label or name at the Hetzner API; its own limit is 63 characters.
const HETZNER_TEXT_BYTES_MAX: usize = 255;

/// What a document asks for that its release does not have; it is set all the same.
fn warnings(releases: &Releases, input: &DesiredInput) -> Vec<String> {
    let Some(manifest) = releases.manifest(&input.release) else {
        return vec![format!(
            "no release {} is published; agents will report manifest_rejected",
            input.release
        )];
    };
    let mut warnings = Vec::new();
    if manifest.agent.version != input.agent_version {
        let (release, has) = (&input.release, &manifest.agent.version);
        warnings.push(format!(
            "release {release} has agent {has}, not {}; agents will report manifest_rejected",
            input.agent_version
        ));
    }
    for (at, addon) in input.addons.iter().enumerate() {
        if input.addons[..at]
            .iter()
            .any(|before| before.name == addon.name)
        {
            warnings.push(format!(
                "add-on {} is listed twice; agents will report it failed",
                addon.name
            ));
        }
        if !manifest
            .addons
            .iter()
            .any(|template| template.name == addon.name)
        {
            warnings.push(format!(
                "release {} has no add-on {}; agents will report it failed",
                input.release, addon.name
            ));
        }
    }
    warnings
}

impl ControlError {
    fn invalid(member: &str, why: String) -> Self {
        Self::Invalid {
            member: member.to_owned(),
            why,
        }
    }

    /// The HTTP status that goes with it.
    pub fn status(&self) -> u16 {
        match self {
            Self::UnknownAgent(_)
            | Self::UnknownCluster(_)
            | Self::UnknownOperation(_)
            | Self::UnknownFault(_) => 404,
            Self::Invalid { .. } | Self::Manifest(_) | Self::Fault(_) => 400,
        }
    }
}
