//! A shard: a part of the fleet that consists of whole clusters, with its metrics collectors.
//!
//! A small fleet is one shard in the run's own process. A larger one has several worker processes,
//! because a process can hold only so many connections. A shard knows neither the other shards nor
//! the timeline; it executes commands.

pub(crate) mod capacity;
mod content;
pub(crate) mod dialect;
mod evidence;
pub(crate) mod external;
pub(crate) mod lifecycle;
mod manager;
pub(crate) mod progress;
pub(crate) mod result_queries;
mod rows;
pub(crate) mod setup;
pub(crate) mod steps;
mod tick;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::evidence::store::StoredCapture;
use crate::metrics::collector::{AgentRecorder, CopyBuffer, MetricsCollector, lock};
use crate::plan::identities::Identities;
use crate::plan::population::{AgentSpec, PopulationConfig, expects_rejection, site_of};
use crate::request_file::FaultIndex;
use crate::targets::external::interceptor::Interception;
use crate::usage::{self, ThreadGroup};
use crate::worker::{Service, serve_process, worker_commands};
use agent_core::limits::Limits;
use agent_drive::SystemClock;
use agent_drive::transport::Transport;
use fleet_sim::faults::NodeFaults;
use fleet_sim::invariants::Context;
use futures_util::future::BoxFuture;
use portal_core::control::TokenLine;
use protocol::checkin::SiteId;
use protocol::dialect::Dialect;
use protocol::verified::ReleaseKeys;
use results::population::{IndexRange, Protocol};
use scenario::{Population, Scenario};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::capacity::{CloseWindow, OpenWindow, Resize, StartPaused, UnfinishedRequests};
pub(super) use self::content::{CollectContent, ConfirmRevocation, ExpectContent};
use self::dialect::UseDialect;
pub(super) use self::evidence::{CollectExchanges, FailedChecks, ShareSecrets};
use self::external::{UpdateRelay, UseExternal};
pub(super) use self::lifecycle::Drain;
use self::lifecycle::{Begin, End, Hold, Living, Stop};
pub(super) use self::manager::{CountSites, UseHostAddresses};
pub(super) use self::progress::{InterimTotals, ShowWithVersions};
use self::progress::{Look, Scrape, Show, Violations, Weigh};
use self::result_queries::{ActiveOperations, CountOperations, OnTheirWay, Taken};
pub(super) use self::result_queries::{
    AttachHistories, CollectDetails, CollectReactions, CollectSent, CountInjections,
};
pub(super) use self::rows::{BufferRows, TakeRows};
use self::setup::{Setup, SetupError};
pub(super) use self::steps::{AnnounceStep, ExpectFaults, MoveCommandTimes, SkipDocument};
use self::steps::{
    ClearAtNodes, CutPower, DocumentsSet, ExpectRevocation, Identify, InjectAtNodes, SitesDescribed,
};
use crate::live::agent::{Arrivals, Draining, Outage, PopulationContext, Size, Stage};
use crate::live::manifest_cache::ManifestCache;
use crate::metrics::sum::Report;
use crate::plan::roster::{ClusterServers, Roster};
use crate::targets::address::TargetAddress;

/// The agents of a shard.
pub(crate) struct Shard {
    scenario: Arc<Scenario>,
    rosters: Vec<IndexRange>,
    transport: Transport,
    /// For hosts that check in with the embedded portal. A snapshot may be larger than a portal's
    /// response.
    check_in_transport: Transport,
    release_keys: Arc<ReleaseKeys>,
    address: TargetAddress,
    /// Present if the target is external.
    external: Option<Arc<Interception>>,
    dialect: Dialect,
    /// Its clusters, by population.
    clusters: Vec<Vec<ClusterServers>>,
    collectors: Vec<Arc<Mutex<MetricsCollector>>>,
    /// Indexed by population, then by position in its roster.
    slots: Vec<Vec<AgentSlot>>,
    /// The agents that [`Begin`] will spawn.
    pub(super) pending: Vec<PendingAgent>,
    agents: JoinSet<()>,
    stage: watch::Sender<Stage>,
    draining: Draining,
    arrivals: watch::Sender<Arrivals>,
    /// The most recent power cut, by population.
    outages: Vec<watch::Sender<Outage>>,
    /// The running part of each population; empty except in a capacity search.
    sizes: Vec<watch::Sender<Size>>,
    /// The fault rules that apply to the nodes.
    pub(super) faults: NodeFaults,
    clock: SystemClock,
    files_peak: u64,
    copy_buffer: CopyBuffer,
    /// The captures that the content checks cite, once those have ended.
    offending_captures: Vec<Arc<StoredCapture>>,
    /// The embedded portal's faults, for the rows of `requests.csv`.
    portal_faults: FaultIndex,
}

/// An agent's collector, and its index in that collector.
#[derive(Debug, Clone, Copy)]
struct AgentSlot {
    collector: usize,
    index: usize,
}

/// An agent that has not been spawned yet.
pub(super) struct PendingAgent {
    /// Used only by check-in agents.
    pub(super) site: SiteId,
    pub(super) population: usize,
    pub(super) spec: Arc<AgentSpec>,
    slot: AgentSlot,
    /// Runs the agent instead of an engine.
    pub(super) process: Option<Box<RunProcess>>,
}

type RunProcess =
    dyn FnOnce(Arc<PopulationContext>, AgentRecorder) -> BoxFuture<'static, ()> + Send + Sync;

impl Service for Shard {
    const NAME: &'static str = ThreadGroup::Agents.thread_name();
    type Setup = Setup;
    /// Its clusters, by population.
    type Ready = Vec<Vec<ClusterServers>>;
    type Error = SetupError;
    type Commands = ShardCommand;

    async fn launch(setup: Setup) -> Result<(Self, Self::Ready), SetupError> {
        Self::new(setup)
    }

    async fn execute(&mut self, command: ShardCommand) -> serde_json::Result<String> {
        command.run(self).await
    }
}

/// Runs this process as a shard until its input closes.
pub fn serve_as_shard() -> std::io::Result<()> {
    serve_process::<Shard>()
}

impl Shard {
    fn new(setup: Setup) -> Result<(Self, Vec<Vec<ClusterServers>>), SetupError> {
        usage::raise_files_limit();
        if setup.scenario.go_populations().next().is_some() {
            // `h2` reserves 28 KiB of buffers for each connection, and uses only a part of them.
            usage::disable_huge_pages();
        }
        let release_keys = Arc::new(setup.portal.release_keys()?);
        let context = Context {
            release_keys: Arc::clone(&release_keys),
            canaries: setup.canaries.into(),
        };
        let identities = setup
            .identities
            .as_deref()
            .map(Identities::open)
            .transpose()?;

        let mut shard = Self {
            rosters: setup.rosters.iter().map(Roster::range).collect(),
            transport: setup.portal.default_transport()?,
            check_in_transport: setup
                .portal
                .transport_up_to(protocol::checkin::RESPONSE_BYTES_MAX)?,
            release_keys,
            collectors: Vec::new(),
            clusters: Vec::new(),
            external: None,
            dialect: Dialect::default(),
            address: setup.portal.clone(),
            slots: Vec::new(),
            pending: Vec::new(),
            agents: JoinSet::new(),
            stage: watch::Sender::new(Stage::Running),
            draining: Draining::default(),
            arrivals: watch::Sender::default(),
            outages: setup
                .scenario
                .populations
                .iter()
                .map(|_| watch::Sender::default())
                .collect(),
            sizes: Vec::new(),
            faults: NodeFaults::new(setup.scenario.seed),
            clock: SystemClock::start(),
            files_peak: 0,
            copy_buffer: CopyBuffer::default(),
            offending_captures: Vec::new(),
            portal_faults: FaultIndex::default(),
            scenario: setup.scenario,
        };

        shard.add_agents(setup.rosters, &context, identities.as_ref())?;
        shard.start_recording(&Dialect::default());
        let ready = shard.clusters.clone();
        Ok((shard, ready))
    }

    /// Creates the collectors, and registers the agents of `rosters` with them.
    fn add_agents(
        &mut self,
        rosters: Vec<Roster>,
        context: &Context,
        identities: Option<&Identities>,
    ) -> Result<(), SetupError> {
        let scenario = Arc::clone(&self.scenario);
        let mut collector_by_cluster = BTreeMap::new();
        // One collector per worker thread and scope: more would cost memory without reducing
        // contention.
        let workers = tokio::runtime::Handle::current().metrics().num_workers();
        let mut first_collector_by_scope = BTreeMap::new();
        for (population_index, (population, roster)) in
            scenario.populations.iter().zip(rosters).enumerate()
        {
            let scope = scenario.metrics_scope(population);
            let first_collector = *first_collector_by_scope.entry(scope).or_insert_with(|| {
                let new_collector = |_| {
                    Arc::new(Mutex::new(
                        MetricsCollector::for_scenario(&scenario, scope, context.clone())
                            .with_prometheus_export(),
                    ))
                };
                self.collectors.extend((0..workers).map(new_collector));
                self.collectors.len() - workers
            });

            let limits = Arc::new(Limits::REAL.scaled(population.tempo));
            let mut slots = Vec::new();
            let mut clusters = Vec::new();
            for (index, token) in (roster.first..).zip(roster.tokens) {
                let site = site_of(&scenario.populations, population_index, index);
                let spec = match population.protocol {
                    Protocol::Pbx => {
                        agent_spec(scenario.seed, population, index, token, identities)?
                    }
                    Protocol::CheckIn => AgentSpec::on_site(scenario.seed, population, index, site)
                        .map_err(SetupError::Name)?,
                };

                // All agents of a cluster share a collector, so that the invariant checkers see the
                // whole cluster.
                let number = collector_by_cluster.len();
                let cluster = spec.cluster.clone();
                let (collector, cluster) = *collector_by_cluster
                    .entry((scope, cluster))
                    .or_insert((first_collector + number % workers, number));
                ClusterServers::add_agent(&mut clusters, &spec);
                let slot = self.register(&limits, &spec, collector, cluster);
                lock(&self.collectors[collector]).set_population(slot.index, &population.name);
                if expects_rejection(population, index) {
                    lock(&self.collectors[collector]).expect_rejection(slot.index);
                }
                if spec
                    .kept
                    .as_ref()
                    .is_some_and(|stored| stored.has_enrolled())
                {
                    lock(&self.collectors[collector]).count_stored_agent(&population.name);
                }
                slots.push(slot);
                self.pending.push(PendingAgent {
                    site,
                    population: population_index,
                    spec: Arc::new(spec),
                    process: None,
                    slot,
                });
            }

            self.slots.push(slots);
            self.clusters.push(clusters);
        }
        Ok(())
    }

    fn register(
        &self,
        limits: &Arc<Limits>,
        spec: &AgentSpec,
        collector: usize,
        cluster: usize,
    ) -> AgentSlot {
        AgentSlot {
            collector,
            index: lock(&self.collectors[collector]).register(
                spec.cluster.clone(),
                spec.node.clone(),
                cluster,
                limits,
            ),
        }
    }

    /// Builds the shared context of each population.
    pub(super) fn population_contexts(&self) -> Vec<Arc<PopulationContext>> {
        let manifest_cache = ManifestCache::default();
        let build_context =
            |((population, outages), range): ((_, &watch::Sender<Outage>), &IndexRange)| {
                PopulationContext {
                    kind: PopulationConfig::for_population(
                        &self.scenario,
                        population,
                        &self.release_keys,
                        &self.faults,
                    )
                    .for_range(*range),
                    transport: match (population.protocol, &self.external) {
                        (Protocol::CheckIn, None) => {
                            self.check_in_transport.clone().without_stale_connections()
                        }
                        (Protocol::Pbx, None) => self.transport.clone().without_stale_connections(),
                        _ if population.tempo < 1.0 => self.transport.clone().accelerated(),
                        _ => self.transport.clone(),
                    }
                    .with_client(self.scenario.client_of(population)),
                    dialect_headers: self.dialect_headers_for(population),
                    api_key: self.address.api_key.clone(),
                    clock: self.clock,
                    manifest_cache: manifest_cache.clone(),
                    stage: self.stage.subscribe(),
                    arrivals: self.arrivals.subscribe(),
                    outages: outages.subscribe(),
                }
            };
        let populations = self.scenario.populations.iter().zip(&self.outages);
        populations
            .zip(&self.rosters)
            .map(build_context)
            .map(Arc::new)
            .collect()
    }
}

/// Builds an agent's spec from its token, or from the identity that an earlier run stored.
fn agent_spec(
    seed: u64,
    population: &Population,
    index: u64,
    token: Option<TokenLine>,
    identities: Option<&Identities>,
) -> Result<AgentSpec, SetupError> {
    match (token, identities) {
        (Some(token), None) => Ok(AgentSpec::new(seed, population, index, token)),
        (Some(token), Some(identities)) => {
            let spec = AgentSpec::new(seed, population, index, token);
            Ok(identities.persist(spec, population))
        }
        (None, identities) => {
            let stored = match identities {
                Some(identities) => identities.load(seed, population, index),
                None => Ok(None),
            };
            stored?.ok_or_else(|| SetupError::NoCredentials {
                index,
                population: population.name.clone(),
            })
        }
    }
}

worker_commands! {
    /// A command for a shard.
    #[expect(clippy::large_enum_variant, reason = "a command is executed at once, and never stored")]
    pub(crate) enum ShardCommand of Shard {
        Begin,
        DocumentsSet,
        SitesDescribed,
        InjectAtNodes,
        ClearAtNodes,
        CutPower,
        Identify,
        Look,
        Show,
        Hold,
        Weigh,
        End,
        Living,
        Stop,
        Taken,
        OnTheirWay,
        Report,
        UseExternal,
        UseDialect,
        ShareSecrets,
        UpdateRelay,
        ExpectRevocation,
        ActiveOperations,
        CountOperations,
        Scrape,
        Violations,
        StartPaused,
        Resize,
        OpenWindow,
        CloseWindow,
        UnfinishedRequests,
        ExpectContent,
        ConfirmRevocation,
        CollectContent,
        SkipDocument,
        AttachHistories,
        CollectDetails, CollectSent,
        CountInjections,
        ShowWithVersions,
        InterimTotals,
        Drain,
        CollectExchanges,
        FailedChecks,
        AnnounceStep,
        CollectReactions,
        UseHostAddresses,
        CountSites,
        ExpectFaults,
        MoveCommandTimes,
        BufferRows,
        TakeRows,
    }
}
