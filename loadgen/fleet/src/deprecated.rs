//! Deprecated names from version 0.1.0. Each public module re-exports its `in_*` module.
//!
//! Enums, traits and tuple structs are plain re-exports, which rustc cannot mark as deprecated. A
//! type alias would break imports of their variants and calls of their constructors.

pub(crate) mod machines;
pub(crate) mod scenario;
pub(crate) mod shard_setup;
pub(crate) mod worker;

use crate::collector::AgentRecorder;
use crate::collector::MetricsCollector;
use crate::credentials::CredentialError;
use crate::identities::Identities;
use crate::live::Arrivals;
use crate::live::Clusters;
use crate::node::Node;
use crate::population::AgentSpec;
use crate::population::PopulationConfig;
use crate::run::DashboardRequest;
use crate::run::PreparedRun;
use crate::run::Run;
use crate::virtual_time::Processors;
use crate::worker::Program;
use crate::worker::Worker;
use crate::worker::WorkerHandle;
use crate::worker::WorkerLost;
use crate::worker::WorkerRequest;
use ::scenario::Population;
use agent_core::limits::Limits;
use fleet_sim::cluster::SimCluster;
use protocol::id::AgentId;
use protocol::id::ClusterId;
use protocol::id::NodeName;
use protocol::id::OperationId;
use protocol::pbx::operation::OperationKind;
use record::Micros;
use record::agents::AgentName;
use record::fleet::OperationEnd;
use record::series::Gauge;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;

pub(crate) mod in_root {
    #[deprecated(since = "0.2.0", note = "use `credentials`")]
    pub mod foreign {
        pub use crate::credentials::*;
        #[deprecated(since = "0.2.0", note = "use `CredentialError`")]
        pub type Unusable = CredentialError;
    }
    #[deprecated(since = "0.2.0", note = "use `manifest_cache`")]
    pub mod shelf {
        pub use crate::manifest_cache::*;
        #[deprecated(since = "0.2.0", note = "use `ManifestCache`")]
        pub type Shelf = ManifestCache;
        #[deprecated(since = "0.2.0", note = "use `CachingPortal`")]
        pub type Shelved = CachingPortal;
    }
    #[deprecated(since = "0.2.0", note = "use `agent_problems`")]
    pub mod complaint {
        pub use crate::agent_problems::*;
        #[deprecated(since = "0.2.0", note = "use `AgentProblems`")]
        pub type Complaints = AgentProblems;
    }
    #[deprecated(since = "0.2.0", note = "use `collector`")]
    pub mod tally {
        pub use crate::collector::*;
        #[deprecated(since = "0.2.0", note = "use `AgentRecorder`")]
        pub type Place = AgentRecorder;
        #[deprecated(since = "0.2.0", note = "use `MetricsCollector`")]
        pub type Tally = MetricsCollector;
        #[deprecated(since = "0.2.0", note = "use `AcceptedOperation`")]
        pub type TakenOperation = AcceptedOperation;
    }
}

pub(crate) mod in_embedded {
    #[deprecated(since = "0.2.0", note = "use `PortalOperation`")]
    pub type OperationSeen = crate::embedded::PortalOperation;
    #[deprecated(since = "0.2.0", note = "use `ControlError`")]
    pub type PortalRefused = crate::embedded::ControlError;
    #[deprecated(since = "0.2.0", note = "use `EmbeddedPortal`")]
    pub type Embedded = crate::embedded::EmbeddedPortal;
}

pub(crate) mod in_forecast {
    pub use crate::forecast::INVARIANTS as REFEREES;
}

pub(crate) mod in_identities {
    #[deprecated(since = "0.2.0", note = "use `StoredAgent`")]
    pub type Kept = crate::identities::StoredAgent;
}

pub(crate) mod in_live {
    pub use crate::conformance;
    #[deprecated(since = "0.2.0", note = "use `manifest_cache`")]
    pub mod shelf {
        pub use crate::manifest_cache::*;
        #[deprecated(since = "0.2.0", note = "use `ManifestCache`")]
        pub type Shelf = ManifestCache;
        #[deprecated(since = "0.2.0", note = "use `CachingPortal`")]
        pub type Shelved = CachingPortal;
    }
    #[deprecated(since = "0.2.0", note = "use `PopulationContext`")]
    pub type Home = crate::live::PopulationContext;
    #[deprecated(since = "0.2.0", note = "use `run_pbx_agent`")]
    pub fn live(
        context: std::sync::Arc<crate::live::PopulationContext>,
        spec: std::sync::Arc<crate::population::AgentSpec>,
        cluster: std::sync::Arc<std::sync::Mutex<fleet_sim::cluster::SimCluster>>,
        recorder: crate::collector::AgentRecorder,
    ) -> impl Future<Output = ()> {
        crate::live::run_pbx_agent(context, spec, cluster, recorder)
    }
    #[deprecated(since = "0.2.0", note = "use `run_check_in_agent`")]
    pub fn live_on_host(
        context: std::sync::Arc<crate::live::PopulationContext>,
        spec: std::sync::Arc<crate::population::AgentSpec>,
        site: protocol::checkin::SiteId,
        recorder: crate::collector::AgentRecorder,
    ) -> impl Future<Output = ()> {
        crate::live::run_check_in_agent(context, spec, site, recorder)
    }
}

pub(crate) mod in_node {
    #[deprecated(since = "0.2.0", note = "use `CrashRemnants`")]
    pub type CrashLeaves = crate::node::CrashRemnants;
}

pub(crate) mod in_population {
    #[deprecated(since = "0.2.0", note = "use `AgentSeed`")]
    pub type Lineage = crate::population::AgentSeed;
    #[deprecated(since = "0.2.0", note = "use `DerivedValue`")]
    pub type Derived = crate::population::DerivedValue;
    #[deprecated(since = "0.2.0", note = "use `AgentSpec`")]
    pub type Member = crate::population::AgentSpec;
    #[deprecated(since = "0.2.0", note = "use `PopulationConfig`")]
    pub type Kind = crate::population::PopulationConfig;
    #[deprecated(since = "0.2.0", note = "use `CrashRemnants`")]
    pub type CrashLeaves = crate::node::CrashRemnants;
    #[deprecated(since = "0.2.0", note = "use `crash_remnants`")]
    pub fn crash_leaves(spec: &crate::population::AgentSpec) -> crate::node::CrashRemnants {
        crate::population::crash_remnants(spec)
    }
}

pub(crate) mod in_preflight {
    #[deprecated(since = "0.2.0", note = "use `Requirements`")]
    pub type Need = crate::preflight::Requirements;
    #[deprecated(since = "0.2.0", note = "use `HostResources`")]
    pub type Offer = crate::preflight::HostResources;
    #[deprecated(since = "0.2.0", note = "use `ResourcePlan`")]
    pub type Fit = crate::preflight::ResourcePlan;
    #[deprecated(since = "0.2.0", note = "use `available_resources`")]
    pub fn offer() -> crate::preflight::HostResources {
        crate::preflight::available_resources()
    }
}

pub(crate) mod in_run {
    #[deprecated(since = "0.2.0", note = "use `ExternalPortal`")]
    pub type ForeignPortal = crate::run::ExternalPortal;
    #[deprecated(since = "0.2.0", note = "use `DashboardRequest`")]
    pub type Wanted = crate::run::DashboardRequest;
    #[deprecated(since = "0.2.0", note = "use `PreparedRun`")]
    pub type Prepared = crate::run::PreparedRun;
}

pub(crate) mod in_shard {
    #[deprecated(since = "0.2.0", note = "use `ShardSample`")]
    pub type Seen = crate::shard::ShardSample;
    #[deprecated(since = "0.2.0", note = "use `ShardTotals`")]
    pub type Weighed = crate::shard::ShardTotals;
    #[deprecated(since = "0.2.0", note = "use `ShardReport`")]
    pub type Reported = crate::shard::ShardReport;
    #[deprecated(since = "0.2.0", note = "use `ClusterServers`")]
    pub type Servers = crate::shard::ClusterServers;
    #[deprecated(since = "0.2.0", note = "use `TargetAddress`")]
    pub type Way = crate::shard::TargetAddress;
}

pub(crate) mod in_usage {
    pub use crate::usage::ThreadGroup as Part;
    #[deprecated(since = "0.2.0", note = "use `ProcessUsage`")]
    pub type Process = crate::usage::ProcessUsage;
    #[deprecated(since = "0.2.0", note = "use `check_thread_capacity`")]
    pub fn room_for_threads(count: usize) -> std::io::Result<()> {
        crate::usage::check_thread_capacity(count)
    }
}

pub(crate) mod in_virtual_time {
    #[deprecated(since = "0.2.0", note = "use `DIFFERENCES_FROM_LIVE`")]
    pub const OTHERWISE: &str = crate::virtual_time::DIFFERENCES_FROM_LIVE;
    #[deprecated(since = "0.2.0", note = "use `SimulationOutcome`")]
    pub type Simulated = crate::virtual_time::SimulationOutcome;
    #[deprecated(since = "0.2.0", note = "use `unsupported_reason`")]
    pub fn not_here(scenario: &scenario::Scenario) -> Option<String> {
        crate::virtual_time::unsupported_reason(scenario)
    }
}

pub(crate) mod in_worker {
    pub use crate::worker::WorkerRequest as Ask;
    #[deprecated(since = "0.2.0", note = "use `WorkerLost`")]
    pub type Lost = crate::worker::WorkerLost;
    pub use crate::worker::WorkerHandle as Hand;
}

impl AgentRecorder {
    #[deprecated(since = "0.2.0", note = "use `agent_started`")]
    pub fn began(&self) {
        self.agent_started();
    }
    #[deprecated(since = "0.2.0", note = "use `with_start_delay`")]
    pub fn begun_late(&self, delay: Duration) -> Self {
        self.with_start_delay(delay)
    }
    #[deprecated(since = "0.2.0", note = "use `connection_closed`")]
    pub fn closed(&self) {
        self.connection_closed();
    }
    #[deprecated(since = "0.2.0", note = "use `set_state`")]
    pub fn moved(&self, to: Gauge) {
        self.set_state(to);
    }
}

impl Arrivals {
    #[deprecated(since = "0.2.0", note = "use `set_paused`")]
    pub fn hold(&mut self, paused: bool, at: Duration) {
        self.set_paused(paused, at);
    }
}

impl Clusters {
    #[deprecated(since = "0.2.0", note = "use `get_or_create`")]
    pub fn of(&mut self, id: &ClusterId) -> Arc<Mutex<SimCluster>> {
        self.get_or_create(id)
    }
}

impl Identities {
    #[deprecated(since = "0.2.0", note = "use `lock`")]
    pub fn hold(directory: &Path) -> Result<File, CredentialError> {
        Self::lock(directory)
    }
    #[deprecated(since = "0.2.0", note = "use `load`")]
    pub fn member(
        &self,
        seed: u64,
        population: &Population,
        index: u64,
    ) -> Result<Option<AgentSpec>, CredentialError> {
        self.load(seed, population, index)
    }
    #[deprecated(since = "0.2.0", note = "use `persist`")]
    pub fn keep(&self, spec: AgentSpec, population: &Population) -> AgentSpec {
        self.persist(spec, population)
    }
}

impl MetricsCollector {
    #[deprecated(since = "0.2.0", note = "use `agent_started`")]
    pub fn began(&mut self, index: usize, at: Micros) {
        self.agent_started(index, at);
    }
    #[deprecated(since = "0.2.0", note = "use `accepted_operations`")]
    pub fn taken(&self) -> impl Iterator<Item = (OperationId, OperationKind, OperationEnd)> {
        self.accepted_operations()
    }
    #[deprecated(since = "0.2.0", note = "use `accepting_agent`")]
    pub fn taker(&self, operation: &OperationId) -> Option<AgentName> {
        self.accepting_agent(operation)
    }
    #[deprecated(since = "0.2.0", note = "use `set_state`")]
    pub fn moved(&mut self, index: usize, to: Gauge, at: Micros) {
        self.set_state(index, to, at);
    }
    #[deprecated(since = "0.2.0", note = "use `without_checkers`")]
    pub fn without_referees(&self) -> Self {
        self.without_checkers()
    }
    #[deprecated(since = "0.2.0", note = "use `register`")]
    pub fn admit(
        &mut self,
        cluster: ClusterId,
        node: NodeName,
        cluster_number: usize,
        limits: &Arc<Limits>,
    ) -> usize {
        self.register(cluster, node, cluster_number, limits)
    }
    #[deprecated(since = "0.2.0", note = "use `indexed_identities`")]
    pub fn holders(&self) -> impl Iterator<Item = (&AgentId, usize)> {
        self.indexed_identities()
    }
}

impl Node {
    #[deprecated(since = "0.2.0", note = "use `wait_for_rollback`")]
    pub async fn rolls_back(&self) {
        self.wait_for_rollback().await;
    }
    #[deprecated(since = "0.2.0", note = "use `wait_for_reboot`")]
    pub async fn goes_down(&self) {
        self.wait_for_reboot().await;
    }
}

impl PopulationConfig {
    #[deprecated(since = "0.2.0", note = "use `crash_time`")]
    pub fn crash_moment(&self, spec: &AgentSpec) -> Option<Duration> {
        self.crash_time(spec)
    }
}

impl PreparedRun {
    #[deprecated(since = "0.2.0", note = "use `preflight_messages`")]
    pub fn told(&self) -> &[String] {
        self.preflight_messages()
    }
}

impl Processors {
    #[deprecated(since = "0.2.0", note = "use `release`")]
    pub fn give(&self) {
        self.release();
    }
}

impl Run {
    #[deprecated(since = "0.2.0", note = "use `dashboard_requests`")]
    pub fn wanted(&self) -> watch::Sender<DashboardRequest> {
        self.dashboard_requests()
    }
}

impl<W: Worker> WorkerHandle<W> {
    #[deprecated(since = "0.2.0", note = "use `in_process`")]
    pub async fn here(setup: W::Setup) -> Result<(Self, W::Ready), String> {
        Self::in_process(setup).await
    }
    #[deprecated(since = "0.2.0", note = "use `subprocess`")]
    pub async fn there(
        program: &Program,
        number: usize,
        setup: &W::Setup,
    ) -> Result<(Self, W::Ready), String> {
        Self::subprocess(program, number, setup).await
    }
    #[deprecated(since = "0.2.0", note = "use `request`")]
    pub async fn ask<A: WorkerRequest<W>>(&mut self, request: A) -> Result<A::Answer, WorkerLost> {
        self.request(request).await
    }
}
