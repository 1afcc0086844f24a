//! The portal that a run starts itself: the mock portal over TLS, on its own threads. In a split
//! fleet, each shard has its own portal process, which holds only that shard's clusters.
//!
//! Agents connect to it over sockets, as to any portal. The run controls it with the commands in
//! this module, which call its control interface directly, without HTTP. In virtual time, their
//! `apply` methods act on a portal that has no server. The portal starts empty, so the same seed
//! gives the same tokens and IDs in every run. A binary without the `portal` feature has no
//! embedded portal.

#[cfg(not(feature = "portal"))]
mod disabled;
#[cfg(feature = "portal")]
mod server;

use std::sync::Arc;

use portal_core::control::{Counters, OperationInput, OperationView, TokenLine, TokensInput};
use portal_core::{Control, Manager};
use protocol::checkin::{EntityTag, SiteId};
use protocol::hash::Sha256Hex;
use protocol::id::{AgentId, ClusterId, Generation, NodeName, OperationId};
use protocol::json::RawJson;
use protocol::pbx::operation::{EventState, OperationEvent};
use protocol::pbx::release::Manifest;
use protocol::sign::SigningPublicKey;
use record::result::IndexRange;
use record::{Outcome, PortalCounters};
use scenario::{Population, PortalSpec, Profile};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

#[cfg(not(feature = "portal"))]
use self::disabled::{RunningServer, serve};
#[cfg(feature = "portal")]
use self::server::{RunningServer, serve};
pub use super::control::{
    ControlError, DescribeSites, NewOperation, PortalOperation, Publish, SetDocuments,
};
use super::control::{Lookup, SetClusterDocuments, operation_end};
use crate::content::audit::StoredOperation;
use crate::plan::names::name_prefix;
use crate::plan::population::{artifact_hash, first_release};
use crate::usage::{self, ThreadGroup, check_thread_capacity, runtime_threads};
use crate::worker::{InternalCommand, Worker, WorkerRequest, unknown_command, worker_commands};

pub use crate::deprecated::in_embedded::*;

/// A running embedded portal, with its counters from before any reset.
pub struct EmbeddedPortal {
    runtime: Option<Runtime>,
    pub(crate) running: Arc<tokio::sync::Mutex<RunningServer>>,
    /// Points a release to real binaries.
    pub(crate) before_publish: Option<Box<EditManifest>>,
    counters_before_reset: PortalCounters,
}

type EditManifest = dyn Fn(&mut Manifest) + Send + Sync;

/// The configuration of an embedded portal.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct PortalSetup {
    /// The profile that selects the portal's initial fault rules.
    pub profile: Profile,
    /// Whether the profile may include random faults.
    pub chance: bool,
    /// Whether check-in agents need an API key.
    pub check_in_keys: bool,
    /// The seed of the portal's keys, tokens and IDs.
    pub seed: u64,
    /// The seed for random faults. It is the run's seed in every shard.
    pub fault_seed: u64,
    /// The time scale of the fastest population.
    pub tempo: f64,
}

/// The addresses and credentials of a portal that has started.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PortalReady {
    /// The base URL for agents.
    pub base_url: String,
    /// The URL of the control API, for manual use during a run.
    pub lab_url: String,
    /// The CA certificate in PEM.
    pub ca_pem: String,
    /// The keys that its releases are signed with.
    pub release_keys: Vec<SigningPublicKey>,
    /// The Manager's API key for check-in agents.
    pub api_key: String,
}

impl PortalSetup {
    /// The configuration of a shard's portal. Each shard has its own seed, so that no two portals
    /// issue the same IDs.
    pub fn of(spec: &PortalSpec, seed: u64, shard: usize) -> Self {
        let derived = || {
            let text = format!("portal of shard\n{seed}\n{shard}\n");
            let hash = Sha256Hex::of(text.as_bytes());
            u64::from_be_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
        };
        Self {
            profile: spec.profile,
            chance: spec.chance,
            check_in_keys: spec.check_in_keys,
            seed: match shard {
                0 => seed,
                _ => derived(),
            },
            fault_seed: seed,
            tempo: 1.0,
        }
    }
}

impl PortalSetup {
    /// The settings of the portal's state machine, without the profile.
    pub(crate) fn settings(&self) -> portal_core::Settings {
        portal_core::Settings {
            fault_seed: Some(self.fault_seed),
            seal: fleet_sim::sealing::seal,
            ..portal_core::Settings::of_seed(self.seed)
        }
    }
}

impl EmbeddedPortal {
    /// Starts a portal on a free loopback port.
    pub(crate) async fn start(
        setup: PortalSetup,
        settings: portal_core::Settings,
    ) -> Result<(Self, PortalReady), ControlError> {
        usage::raise_files_limit();
        check_thread_capacity(runtime_threads()).map_err(ControlError::embedded)?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .thread_name(ThreadGroup::Portal.thread_name())
            .enable_all()
            .build()
            .map_err(ControlError::embedded)?;
        let starting = runtime.spawn(serve(setup, settings)).await;
        let (running, ready) = starting.map_err(ControlError::embedded)??;
        let embedded = Self {
            running: Arc::new(tokio::sync::Mutex::new(running)),
            runtime: Some(runtime),
            before_publish: None,
            counters_before_reset: PortalCounters::default(),
        };
        Ok((embedded, ready))
    }

    /// Runs `work` on the portal's runtime, so that server tasks do not run on the agents' threads.
    async fn run_on_portal_runtime(
        &self,
        work: impl Future<Output = Result<(), ControlError>> + Send + 'static,
    ) -> Result<(), ControlError> {
        let Some(runtime) = &self.runtime else {
            return Err(ControlError::embedded("it has stopped"));
        };
        match runtime.spawn(work).await {
            Ok(result) => result,
            Err(error) => Err(ControlError::embedded(error)),
        }
    }
}

impl Drop for EmbeddedPortal {
    fn drop(&mut self) {
        // In the background, since the last owner may be a task of another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl std::fmt::Debug for EmbeddedPortal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EmbeddedPortal").finish_non_exhaustive()
    }
}

impl Worker for EmbeddedPortal {
    const NAME: &'static str = ThreadGroup::Portal.thread_name();
    type Setup = PortalSetup;
    type Ready = PortalReady;
    type Order = PortalOrder;

    async fn begin(setup: PortalSetup) -> Result<(Self, PortalReady), String> {
        Self::start(setup, setup.settings())
            .await
            .map_err(|error| error.to_string())
    }

    async fn obey(&mut self, command: PortalOrder) -> serde_json::Result<String> {
        command.done_by(self).await
    }

    async fn run_internal(&mut self, name: &str, arguments: Value) -> serde_json::Result<String> {
        match name {
            SetClusterDocuments::NAME => SetClusterDocuments::run_json(arguments, self).await,
            InspectOperations::NAME => InspectOperations::run_json(arguments, self).await,
            _ => Err(unknown_command(name)),
        }
    }
}

worker_commands! {
    /// A command for an embedded portal.
    pub enum PortalOrder of EmbeddedPortal {
        MakeTokens,
        SetDocuments,
        DescribeSites,
        PostOperations,
        LookUpOperations,
        Revoke,
        Publish,
        Inject,
        Clear,
        Reset,
        Restart,
        Count,
        CpuTime,
    }
}

/// Creates tokens for a range of a population's agents, in index order.
#[derive(Debug, Serialize, Deserialize)]
pub struct MakeTokens {
    /// The population's name.
    population: String,
    servers_per_cluster: u64,
    agents: IndexRange,
    /// The image that a real process reports is not known in advance.
    #[serde(default)]
    pub(crate) accepts_any_image: bool,
}

impl MakeTokens {
    /// The range `agents` must start at the first server of a cluster.
    pub fn of(population: &Population, agents: IndexRange) -> Self {
        Self {
            population: population.name.clone(),
            servers_per_cluster: population.servers_per_cluster,
            agents,
            accepts_any_image: false,
        }
    }

    fn input(&self) -> Result<TokensInput, ControlError> {
        let prefix = name_prefix(&self.population);
        let to_u32 = |number: u64| u32::try_from(number).map_err(ControlError::embedded);
        Ok(TokensInput {
            cluster_id: ClusterId::new(format!("clu_{prefix}")).map_err(ControlError::embedded)?,
            node_name: NodeName::new(&prefix).map_err(ControlError::embedded)?,
            server_id: None,
            boot_image_sha256: (!self.accepts_any_image)
                .then(|| artifact_hash("image", &first_release())),
            expires_in_seconds: None,
            count: Some(to_u32(self.agents.count)?),
            first: Some(to_u32(self.agents.first)?.saturating_add(1)),
            servers_per_cluster: Some(to_u32(self.servers_per_cluster)?),
        })
    }
}

impl WorkerRequest<EmbeddedPortal> for MakeTokens {
    type Answer = Result<Vec<TokenLine>, ControlError>;

    async fn done_by(self, portal: &mut EmbeddedPortal) -> Self::Answer {
        self.apply(portal.running.lock().await.control())
    }
}

impl MakeTokens {
    pub(crate) fn apply(&self, control: Control<'_>) -> Result<Vec<TokenLine>, ControlError> {
        let created = control.make_tokens(&self.input()?);
        let (created, _) = created.map_err(ControlError::embedded)?;
        Ok(created.tokens)
    }
}

impl WorkerRequest<EmbeddedPortal> for SetDocuments {
    type Answer = Vec<Result<Generation, ControlError>>;

    async fn done_by(self, portal: &mut EmbeddedPortal) -> Self::Answer {
        let running = portal.running.lock().await;
        let set = |cluster| set_document(running.control(), cluster, self.document.clone());
        self.clusters.iter().map(set).collect()
    }
}

impl InternalCommand<EmbeddedPortal> for SetClusterDocuments {
    const NAME: &'static str = "set_cluster_documents";
    type Response = Vec<Result<Generation, ControlError>>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Self::Response {
        self.apply(portal.running.lock().await.control())
    }
}

impl SetClusterDocuments {
    pub(crate) fn apply(&self, control: Control<'_>) -> Vec<Result<Generation, ControlError>> {
        let set = |cluster| set_document(control, cluster, self.template.for_cluster(cluster));
        self.clusters.iter().map(set).collect()
    }
}

fn set_document(
    control: Control<'_>,
    cluster: &ClusterId,
    document: Value,
) -> Result<Generation, ControlError> {
    let input = serde_json::from_value(document).map_err(ControlError::embedded)?;
    let (set, _) = control
        .set_desired(cluster, input)
        .map_err(ControlError::embedded)?;
    Ok(set.generation)
}

impl WorkerRequest<EmbeddedPortal> for DescribeSites {
    /// The tag of each site's snapshot.
    type Answer = Vec<Result<EntityTag, ControlError>>;

    async fn done_by(self, portal: &mut EmbeddedPortal) -> Self::Answer {
        self.apply(portal.running.lock().await.manager())
    }
}

impl DescribeSites {
    pub(crate) fn apply(&self, manager: &Manager) -> Vec<Result<EntityTag, ControlError>> {
        let describe = |site: &SiteId| {
            let input = serde_json::from_value(self.spec.to_json(site.0));
            let input = input.map_err(ControlError::embedded)?;
            let put = manager.put_site(*site, input);
            put.map_err(ControlError::embedded)?
                .tag
                .parse()
                .map_err(ControlError::embedded)
        };
        self.sites.iter().map(describe).collect()
    }
}

/// Queues operations. Fails for a cluster that the portal does not know, for example after a reset.
#[derive(Debug, Serialize, Deserialize)]
pub struct PostOperations(pub Vec<NewOperation>);

impl WorkerRequest<EmbeddedPortal> for PostOperations {
    type Answer = Vec<Result<OperationId, ControlError>>;

    async fn done_by(self, portal: &mut EmbeddedPortal) -> Self::Answer {
        self.apply(portal.running.lock().await.control())
    }
}

impl PostOperations {
    pub(crate) fn apply(self, control: Control<'_>) -> Vec<Result<OperationId, ControlError>> {
        let post = |new: NewOperation| {
            let input = OperationInput {
                kind: new.kind,
                target: new.target,
                params: RawJson::of(&new.params),
                consent: new.consent,
            };
            let (posted, _) = control
                .post_operation(&new.cluster, input)
                .map_err(ControlError::embedded)?;
            Ok(posted.id)
        };
        self.0.into_iter().map(post).collect()
    }
}

/// Looks up operations. Returns `None` for those that the portal no longer knows.
#[derive(Debug, Serialize, Deserialize)]
pub struct LookUpOperations(pub Vec<OperationId>);

impl WorkerRequest<EmbeddedPortal> for LookUpOperations {
    type Answer = Vec<Option<PortalOperation>>;

    async fn done_by(self, portal: &mut EmbeddedPortal) -> Self::Answer {
        let lookups = InspectOperations(self.0).run(portal).await;
        lookups.into_iter().map(Lookup::found).collect()
    }
}

/// Like [`LookUpOperations`], with the stored events.
#[derive(Serialize, Deserialize)]
pub(crate) struct InspectOperations(pub(crate) Vec<OperationId>);

impl InternalCommand<EmbeddedPortal> for InspectOperations {
    const NAME: &'static str = "inspect_operations";
    type Response = Vec<Lookup>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Vec<Lookup> {
        self.apply(portal.running.lock().await.control())
    }
}

impl InspectOperations {
    pub(crate) fn apply(&self, control: Control<'_>) -> Vec<Lookup> {
        let look_up = |id| match control.operation(id) {
            Ok(view) => to_lookup(view),
            Err(error) => Lookup::NotFound(ControlError::embedded(error)),
        };
        self.0.iter().map(look_up).collect()
    }
}

fn to_lookup(view: OperationView) -> Lookup {
    let result: Option<Value> = (view.result).and_then(|raw| serde_json::from_str(raw.get()).ok());
    let event =
        |it: &OperationEvent| json!({"sequence": it.sequence, "step": it.step, "state": it.state});
    let events: Value = view.events.iter().map(event).collect();
    let stored = StoredOperation::read(&json!({"events": events, "result": result}));
    let operation = PortalOperation {
        kind: view.kind,
        end: operation_end(view.state),
        finals: view.events.iter().filter(|event| is_final(event)).count() as u64,
        different_repeats: view.different_repeats,
        result,
    };
    Lookup::Found(operation, stored)
}

/// Revokes agents, and returns the errors of the revocations that failed.
#[derive(Debug, Serialize, Deserialize)]
pub struct Revoke(pub Vec<AgentId>);

impl WorkerRequest<EmbeddedPortal> for Revoke {
    type Answer = Vec<ControlError>;

    async fn done_by(self, portal: &mut EmbeddedPortal) -> Self::Answer {
        self.apply(portal.running.lock().await.control())
    }
}

impl Revoke {
    pub(crate) fn apply(&self, control: Control<'_>) -> Vec<ControlError> {
        let revoke_error = |agent| control.revoke(agent).err().map(ControlError::embedded);
        self.0.iter().filter_map(revoke_error).collect()
    }
}

impl WorkerRequest<EmbeddedPortal> for Publish {
    type Answer = Result<(), ControlError>;

    async fn done_by(mut self, portal: &mut EmbeddedPortal) -> Self::Answer {
        if let Some(edit) = &portal.before_publish {
            edit(&mut self.manifest);
        }
        self.apply(portal.running.lock().await.control())
    }
}

impl Publish {
    pub(crate) fn apply(&self, control: Control<'_>) -> Result<(), ControlError> {
        let mut manifest = self.manifest.clone();
        if self.keeps_floor {
            let floors = control.releases().into_iter().map(|it| it.floor);
            manifest.floor = floors.max().unwrap_or_default();
        }
        let payload = serde_json::to_vec(&manifest).map_err(ControlError::embedded)?;
        let published = control.publish_release(&payload);
        published.map(drop).map_err(ControlError::embedded)
    }
}

/// Adds a fault rule, in the JSON form of the control API.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Inject(pub Value);

impl WorkerRequest<EmbeddedPortal> for Inject {
    type Answer = Result<(), ControlError>;

    async fn done_by(self, portal: &mut EmbeddedPortal) -> Self::Answer {
        let running = portal.running.lock().await;
        let added = self.apply(running.control());
        running.faults_changed();
        added
    }
}

impl Inject {
    pub(crate) fn apply(&self, control: Control<'_>) -> Result<(), ControlError> {
        control
            .add_fault(&self.0)
            .map(drop)
            .map_err(ControlError::embedded)
    }
}

/// Clears the named fault rule, or all rules.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Clear(pub Option<String>);

impl WorkerRequest<EmbeddedPortal> for Clear {
    type Answer = Result<(), ControlError>;

    async fn done_by(self, portal: &mut EmbeddedPortal) -> Self::Answer {
        let running = portal.running.lock().await;
        let cleared = self.apply(running.control());
        running.faults_changed();
        cleared
    }
}

impl Clear {
    pub(crate) fn apply(&self, control: Control<'_>) -> Result<(), ControlError> {
        match &self.0 {
            None => drop(control.clear_faults()),
            // The control API would take a numeric name for the number of another rule.
            Some(name) if !control.faults().iter().any(|rule| rule.name == *name) => {
                let unknown = portal_core::control::ControlError::UnknownFault(name.clone());
                return Err(ControlError::embedded(unknown));
            }
            Some(name) => drop(control.clear_fault(name).map_err(ControlError::embedded)?),
        }
        Ok(())
    }
}

/// The injection count of each fault rule, as portal counters.
pub(crate) fn injection_counters(control: Control<'_>) -> PortalCounters {
    PortalCounters {
        struck: control.injection_counts(),
        ..PortalCounters::default()
    }
}

/// Erases all portal state except addresses and keys. The counters so far remain part of the
/// result.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Reset;

impl WorkerRequest<EmbeddedPortal> for Reset {
    type Answer = ();

    async fn done_by(self, portal: &mut EmbeddedPortal) {
        // Releases the requests that faults are holding.
        let cleared = Clear(None).done_by(portal).await;
        debug_assert!(cleared.is_ok(), "clearing all faults cannot fail");
        let running = portal.running.lock().await;
        portal
            .counters_before_reset
            .add(&injection_counters(running.control()));
        let (counters, _) = running.control().reset();
        add_response_counters(&mut portal.counters_before_reset, counters);
    }
}

/// Adds a portal's response counters to `sum`. Requests without a route have no endpoint and are
/// skipped.
pub(crate) fn add_response_counters(sum: &mut PortalCounters, counters: Counters) {
    for line in counters.answers {
        if let Some(endpoint) = line.endpoint {
            sum.received[endpoint] += line.count;
            if line.status != 0 {
                let outcome = line.code.map_or(Outcome::Ok, Outcome::Problem);
                sum.answered[endpoint][outcome] += line.count;
            }
        }
    }
}

/// Stops the portal as in a power cut, and starts it again. Fails if its address is no longer
/// available.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Restart {
    /// Whether the portal retains its state.
    pub with_data: bool,
}

impl WorkerRequest<EmbeddedPortal> for Restart {
    type Answer = Result<(), ControlError>;

    async fn done_by(self, portal: &mut EmbeddedPortal) -> Self::Answer {
        let running = Arc::clone(&portal.running);
        let restart = async move {
            let restarted = running.lock_owned().await.restart(self.with_data).await;
            restarted.map_err(ControlError::embedded)
        };
        portal.run_on_portal_runtime(restart).await
    }
}

/// Returns the portal's counters, including those from before resets and restarts.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Count;

impl WorkerRequest<EmbeddedPortal> for Count {
    type Answer = PortalCounters;

    async fn done_by(self, portal: &mut EmbeddedPortal) -> PortalCounters {
        let mut counters = portal.running.lock().await.counters();
        counters.add(&portal.counters_before_reset);
        counters
    }
}

/// Returns the CPU time of the portal's threads, in microseconds.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct CpuTime;

impl WorkerRequest<EmbeddedPortal> for CpuTime {
    type Answer = u64;

    async fn done_by(self, _: &mut EmbeddedPortal) -> u64 {
        usage::cpu_us(ThreadGroup::Portal)
    }
}

/// Whether an event is the last of its operation: it belongs to no step, and has a terminal state.
fn is_final(event: &OperationEvent) -> bool {
    event.step.is_none() && event.state != EventState::Started
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn population_name_yields_valid_node_names() {
        for (name, expected) in [
            ("nodes", "nodes"),
            ("fsn1 (spare)", "fsn1--spare"),
            ("ü", "nodes"),
            (&"x".repeat(63), &"x".repeat(40)),
        ] {
            assert_eq!(name_prefix(name), expected);
            assert!(NodeName::new(format!("{}-1000000", name_prefix(name))).is_ok());
        }
    }
}
