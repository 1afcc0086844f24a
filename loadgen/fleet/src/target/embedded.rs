//! The portal that a run starts itself: the mock portal over TLS, on threads of its own. With a fleet in several shards
//! each shard has one, in a process of its own, which holds just that shard's clusters.
//!
//! Agents reach it over sockets like any other; the run reaches it by what it can be asked here, which is done by its
//! control verbs, without HTTP. In virtual time the same is done to a portal without a server, by its verbs (`at`). It is
//! fresh: the same seed gives the same tokens and IDs in every run. A program without the feature `portal` has none.

#[cfg(feature = "portal")]
mod server;
#[cfg(not(feature = "portal"))]
mod without;

use std::sync::Arc;

use portal_core::Control;
use portal_core::control::{Counters, OperationInput, OperationView, TokenLine, TokensInput};
use protocol::checkin::{EntityTag, SiteId};
use protocol::hash::Sha256Hex;
use protocol::id::{AgentId, ClusterId, Generation, NodeName, OperationId};
use protocol::json::RawJson;
use protocol::pbx::operation::{EventState, OperationEvent};
use protocol::sign::SigningPublicKey;
use record::result::IndexRange;
use record::{Outcome, PortalCounters};
use scenario::{Population, PortalSpec, Profile};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

#[cfg(feature = "portal")]
use self::server::{RunningServer, serve};
#[cfg(not(feature = "portal"))]
use self::without::{Running, serve};
pub use super::control::{
    DescribeSites, NewOperation, OperationSeen, PortalRefused, Publish, SetDocuments,
};
use super::control::{Lookup, SetClusterDocuments, end_of};
use crate::content::audit::Stored;
use crate::plan::names::stem;
use crate::plan::population::{artifact_hash, first_release};
use crate::usage::{self, Part, room_for_threads, runtime_threads};
use crate::worker::{Ask, InternalCommand, Worker, orders, unknown_command};

/// A running portal, with what it counted in earlier lives.
pub struct Embedded {
    runtime: Option<Runtime>,
    running: Arc<tokio::sync::Mutex<RunningServer>>,
    earlier: PortalCounters,
}

/// How a portal is to be.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct PortalSetup {
    /// How it treats its agents.
    pub profile: Profile,
    /// Whether the profile may leave anything to chance.
    pub chance: bool,
    /// Whether agents that check in have to show a key.
    pub check_in_keys: bool,
    /// Where its keys, tokens and IDs come from.
    pub seed: u64,
    /// Where the chance of its faults comes from: the run's seed, in every shard.
    pub fault_seed: u64,
    /// The tempo of its fastest agents.
    pub tempo: f64,
}

/// Where a portal is reached, and what has to be known of it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PortalReady {
    /// Its base URL.
    pub base_url: String,
    /// Its control API, for whoever looks on.
    pub lab_url: String,
    /// Who has signed its certificate, in PEM.
    pub ca_pem: String,
    /// The keys that its releases are signed with.
    pub release_keys: Vec<SigningPublicKey>,
    /// What agents that check in show to its Manager.
    pub api_key: String,
}

impl PortalSetup {
    /// The portal of a shard. Each has a seed of its own, so that no two give out the same IDs.
    pub fn of(spec: &PortalSpec, seed: u64, shard: usize) -> Self {
        let derived = || {
            let text = format!("portal of shard\n{seed}\n{shard}\n");
            let hash = Sha256Hex::of(text.as_bytes());
            u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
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
    /// What its machine is made with, but for its profile.
    pub(crate) fn settings(&self) -> portal_core::Settings {
        portal_core::Settings {
            fault_seed: Some(self.fault_seed),
            ..portal_core::Settings::of_seed(self.seed)
        }
    }
}

impl Embedded {
    /// Starts one on loopback, on a free port.
    ///
    /// # Errors
    /// When no address or no certificate can be had.
    async fn start(setup: PortalSetup) -> Result<(Self, PortalReady), PortalRefused> {
        room_for_threads(runtime_threads()).map_err(PortalRefused::of)?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .thread_name(Part::Portal.thread_name())
            .enable_all()
            .build()
            .map_err(PortalRefused::of)?;
        let starting = runtime.spawn(serve(setup)).await;
        let (running, ready) = starting.map_err(PortalRefused::of)??;
        let embedded = Self {
            running: Arc::new(tokio::sync::Mutex::new(running)),
            runtime: Some(runtime),
            earlier: PortalCounters::default(),
        };
        Ok((embedded, ready))
    }

    /// Its servers' tasks belong to its own runtime, not to the agents'.
    async fn on_its_threads(
        &self,
        work: impl Future<Output = Result<(), PortalRefused>> + Send + 'static,
    ) -> Result<(), PortalRefused> {
        let Some(runtime) = &self.runtime else {
            return Err(PortalRefused::of("it has stopped"));
        };
        match runtime.spawn(work).await {
            Ok(done) => done,
            Err(panicked) => Err(PortalRefused::of(panicked)),
        }
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        // In the background, since the last owner may be a task of another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl std::fmt::Debug for Embedded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Embedded").finish_non_exhaustive()
    }
}

impl Worker for Embedded {
    const NAME: &'static str = Part::Portal.thread_name();
    type Setup = PortalSetup;
    type Ready = PortalReady;
    type Order = PortalOrder;

    async fn begin(setup: PortalSetup) -> Result<(Self, PortalReady), String> {
        usage::raise_files_limit();
        Self::start(setup).await.map_err(|why| why.to_string())
    }

    async fn obey(&mut self, order: PortalOrder) -> serde_json::Result<String> {
        order.done_by(self).await
    }

    async fn run_internal(&mut self, name: &str, arguments: Value) -> serde_json::Result<String> {
        match name {
            SetClusterDocuments::NAME => SetClusterDocuments::run_json(arguments, self).await,
            InspectOperations::NAME => InspectOperations::run_json(arguments, self).await,
            _ => Err(unknown_command(name)),
        }
    }
}

orders! {
    /// What a portal can be asked.
    pub enum PortalOrder of Embedded {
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

/// Makes tokens for agents of a population, in their order.
#[derive(Debug, Serialize, Deserialize)]
pub struct MakeTokens {
    /// The population's name.
    population: String,
    servers_per_cluster: u64,
    agents: IndexRange,
}

impl MakeTokens {
    /// Tokens for these agents of a population, whose first is also the first of its cluster.
    pub fn of(population: &Population, agents: IndexRange) -> Self {
        Self {
            population: population.name.clone(),
            servers_per_cluster: population.servers_per_cluster,
            agents,
        }
    }

    fn input(&self) -> Result<TokensInput, PortalRefused> {
        let stem = stem(&self.population);
        let whole = |number: u64| u32::try_from(number).map_err(PortalRefused::of);
        Ok(TokensInput {
            cluster_id: ClusterId::new(format!("clu_{stem}")).map_err(PortalRefused::of)?,
            node_name: NodeName::new(&stem).map_err(PortalRefused::of)?,
            server_id: None,
            boot_image_sha256: Some(artifact_hash("image", &first_release())),
            expires_in_seconds: None,
            count: Some(whole(self.agents.count)?),
            first: Some(whole(self.agents.first)?.saturating_add(1)),
            servers_per_cluster: Some(whole(self.servers_per_cluster)?),
        })
    }
}

impl Ask<Embedded> for MakeTokens {
    type Answer = Result<Vec<TokenLine>, PortalRefused>;

    async fn done_by(self, portal: &mut Embedded) -> Self::Answer {
        self.at(portal.running.lock().await.control())
    }
}

impl MakeTokens {
    pub(crate) fn at(&self, control: Control<'_>) -> Result<Vec<TokenLine>, PortalRefused> {
        let made = control.make_tokens(&self.input()?);
        let (made, _) = made.map_err(PortalRefused::of)?;
        Ok(made.tokens)
    }
}

impl Ask<Embedded> for SetDocuments {
    type Answer = Vec<Result<Generation, PortalRefused>>;

    async fn done_by(self, portal: &mut Embedded) -> Self::Answer {
        let running = portal.running.lock().await;
        let set = |cluster| set_document(running.control(), cluster, self.document.clone());
        self.clusters.iter().map(set).collect()
    }
}

impl InternalCommand<Embedded> for SetClusterDocuments {
    const NAME: &'static str = "set_cluster_documents";
    type Response = Vec<Result<Generation, PortalRefused>>;

    async fn run(self, portal: &mut Embedded) -> Self::Response {
        self.at(portal.running.lock().await.control())
    }
}

impl SetClusterDocuments {
    pub(crate) fn at(&self, control: Control<'_>) -> Vec<Result<Generation, PortalRefused>> {
        let set = |cluster| set_document(control, cluster, self.template.for_cluster(cluster));
        self.clusters.iter().map(set).collect()
    }
}

fn set_document(
    control: Control<'_>,
    cluster: &ClusterId,
    document: Value,
) -> Result<Generation, PortalRefused> {
    let input = serde_json::from_value(document).map_err(PortalRefused::of)?;
    let (set, _) = control
        .set_desired(cluster, input)
        .map_err(PortalRefused::of)?;
    Ok(set.generation)
}

impl Ask<Embedded> for DescribeSites {
    /// The tag of each site's snapshot.
    type Answer = Vec<Result<EntityTag, PortalRefused>>;

    async fn done_by(self, portal: &mut Embedded) -> Self::Answer {
        let running = portal.running.lock().await;
        let described = |site: &SiteId| {
            let input = serde_json::from_value(self.spec.to_json(site.0));
            let input = input.map_err(PortalRefused::of)?;
            let put = running.manager().put_site(*site, input);
            put.map_err(PortalRefused::of)?
                .tag
                .parse()
                .map_err(PortalRefused::of)
        };
        self.sites.iter().map(described).collect()
    }
}

/// Gives clusters operations. A cluster that the portal does not know is refused, as after a reset.
#[derive(Debug, Serialize, Deserialize)]
pub struct PostOperations(pub Vec<NewOperation>);

impl Ask<Embedded> for PostOperations {
    type Answer = Vec<Result<OperationId, PortalRefused>>;

    async fn done_by(self, portal: &mut Embedded) -> Self::Answer {
        self.at(portal.running.lock().await.control())
    }
}

impl PostOperations {
    pub(crate) fn at(self, control: Control<'_>) -> Vec<Result<OperationId, PortalRefused>> {
        let post = |new: NewOperation| {
            let input = OperationInput {
                kind: new.kind,
                target: new.target,
                params: RawJson::of(&new.params),
                consent: new.consent,
            };
            let (posted, _) = control
                .post_operation(&new.cluster, input)
                .map_err(PortalRefused::of)?;
            Ok(posted.id)
        };
        self.0.into_iter().map(post).collect()
    }
}

/// Looks operations up; none for those that the portal has forgotten.
#[derive(Debug, Serialize, Deserialize)]
pub struct LookUpOperations(pub Vec<OperationId>);

impl Ask<Embedded> for LookUpOperations {
    type Answer = Vec<Option<OperationSeen>>;

    async fn done_by(self, portal: &mut Embedded) -> Self::Answer {
        let lookups = InspectOperations(self.0).run(portal).await;
        lookups.into_iter().map(Lookup::found).collect()
    }
}

/// Like [`LookUpOperations`], with the stored events.
#[derive(Serialize, Deserialize)]
pub(crate) struct InspectOperations(pub(crate) Vec<OperationId>);

impl InternalCommand<Embedded> for InspectOperations {
    const NAME: &'static str = "inspect_operations";
    type Response = Vec<Lookup>;

    async fn run(self, portal: &mut Embedded) -> Vec<Lookup> {
        self.at(portal.running.lock().await.control())
    }
}

impl InspectOperations {
    pub(crate) fn at(&self, control: Control<'_>) -> Vec<Lookup> {
        let look_up = |id| match control.operation(id) {
            Ok(view) => found(view),
            Err(error) => Lookup::NotFound(PortalRefused::of(error)),
        };
        self.0.iter().map(look_up).collect()
    }
}

fn found(view: OperationView) -> Lookup {
    let result: Option<Value> = (view.result).and_then(|raw| serde_json::from_str(raw.get()).ok());
    let event =
        |it: &OperationEvent| json!({"sequence": it.sequence, "step": it.step, "state": it.state});
    let events: Value = view.events.iter().map(event).collect();
    let stored = Stored::read(&json!({"events": events, "result": result}));
    let seen = OperationSeen {
        kind: view.kind,
        end: end_of(view.state),
        finals: view.events.iter().filter(|event| is_final(event)).count() as u64,
        different_repeats: view.different_repeats,
        result,
    };
    Lookup::Found(seen, stored)
}

/// Revokes agents; answers why some were not.
#[derive(Debug, Serialize, Deserialize)]
pub struct Revoke(pub Vec<AgentId>);

impl Ask<Embedded> for Revoke {
    type Answer = Vec<PortalRefused>;

    async fn done_by(self, portal: &mut Embedded) -> Self::Answer {
        self.at(portal.running.lock().await.control())
    }
}

impl Revoke {
    pub(crate) fn at(&self, control: Control<'_>) -> Vec<PortalRefused> {
        let refused = |agent| control.revoke(agent).err().map(PortalRefused::of);
        self.0.iter().filter_map(refused).collect()
    }
}

impl Ask<Embedded> for Publish {
    type Answer = Result<(), PortalRefused>;

    async fn done_by(self, portal: &mut Embedded) -> Self::Answer {
        self.at(portal.running.lock().await.control())
    }
}

impl Publish {
    pub(crate) fn at(&self, control: Control<'_>) -> Result<(), PortalRefused> {
        let mut manifest = self.manifest.clone();
        if self.keeps_floor {
            let floors = control.releases().into_iter().map(|it| it.floor);
            manifest.floor = floors.max().unwrap_or_default();
        }
        let payload = serde_json::to_vec(&manifest).map_err(PortalRefused::of)?;
        let published = control.publish_release(&payload);
        published.map(drop).map_err(PortalRefused::of)
    }
}

/// Has something go wrong: a fault rule, as the control API takes it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Inject(pub Value);

impl Ask<Embedded> for Inject {
    type Answer = Result<(), PortalRefused>;

    async fn done_by(self, portal: &mut Embedded) -> Self::Answer {
        let running = portal.running.lock().await;
        let added = self.at(running.control());
        running.faults_changed();
        added
    }
}

impl Inject {
    pub(crate) fn at(&self, control: Control<'_>) -> Result<(), PortalRefused> {
        control
            .add_fault(&self.0)
            .map(drop)
            .map_err(PortalRefused::of)
    }
}

/// Takes a fault rule back, or without a name all of them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Clear(pub Option<String>);

impl Ask<Embedded> for Clear {
    type Answer = Result<(), PortalRefused>;

    async fn done_by(self, portal: &mut Embedded) -> Self::Answer {
        let running = portal.running.lock().await;
        let cleared = self.at(running.control());
        running.faults_changed();
        cleared
    }
}

impl Clear {
    pub(crate) fn at(&self, control: Control<'_>) -> Result<(), PortalRefused> {
        match &self.0 {
            None => drop(control.clear_faults()),
            Some(name) => drop(control.clear_fault(name).map_err(PortalRefused::of)?),
        }
        Ok(())
    }
}

/// How often each fault has struck, as a run counts it.
pub(crate) fn struck(control: Control<'_>) -> PortalCounters {
    PortalCounters {
        struck: control.injection_counts(),
        ..PortalCounters::default()
    }
}

/// Forgets everything but addresses and keys. What it had counted still counts.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Reset;

impl Ask<Embedded> for Reset {
    type Answer = ();

    async fn done_by(self, portal: &mut Embedded) {
        // What its faults hold is let go.
        let cleared = Clear(None).done_by(portal).await;
        debug_assert!(cleared.is_ok(), "all faults are there to be cleared");
        let running = portal.running.lock().await;
        portal.earlier.add(&struck(running.control()));
        let (counted, _) = running.control().reset();
        add_counted(&mut portal.earlier, counted);
    }
}

/// Adds what a portal has counted. Requests without a route belong to no endpoint and are not in it.
pub(crate) fn add_counted(sum: &mut PortalCounters, counted: Counters) {
    for line in counted.answers {
        if let Some(endpoint) = line.endpoint {
            sum.received[endpoint] += line.count;
            if line.status != 0 {
                let outcome = line.code.map_or(Outcome::Ok, Outcome::Problem);
                sum.answered[endpoint][outcome] += line.count;
            }
        }
    }
}

/// Ends as if its power were cut, and starts again. Fails when its address is gone.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Restart {
    /// Whether it still knows what it knew.
    pub with_data: bool,
}

impl Ask<Embedded> for Restart {
    type Answer = Result<(), PortalRefused>;

    async fn done_by(self, portal: &mut Embedded) -> Self::Answer {
        let running = Arc::clone(&portal.running);
        let restart = async move {
            let restarted = running.lock_owned().await.restart(self.with_data).await;
            restarted.map_err(PortalRefused::of)
        };
        portal.on_its_threads(restart).await
    }
}

/// What it counted, over all of its lives.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Count;

impl Ask<Embedded> for Count {
    type Answer = PortalCounters;

    async fn done_by(self, portal: &mut Embedded) -> PortalCounters {
        let mut counters = portal.running.lock().await.counters();
        counters.add(&portal.earlier);
        counters
    }
}

/// Processor time that its threads have taken, in microseconds.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct CpuTime;

impl Ask<Embedded> for CpuTime {
    type Answer = u64;

    async fn done_by(self, _: &mut Embedded) -> u64 {
        usage::cpu_us(Part::Portal)
    }
}

/// Whether an event is the last one of its operation: it is of no step, and it says how it ended.
fn is_final(event: &OperationEvent) -> bool {
    event.step.is_none() && event.state != EventState::Started
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_populations_name_makes_names_of_nodes() {
        for (name, expected) in [
            ("nodes", "nodes"),
            ("fsn1 (spare)", "fsn1--spare"),
            ("ü", "nodes"),
            (&"x".repeat(63), &"x".repeat(40)),
        ] {
            assert_eq!(stem(name), expected);
            assert!(NodeName::new(format!("{}-1000000", stem(name))).is_ok());
        }
    }
}
