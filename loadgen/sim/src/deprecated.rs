//! Deprecated names from version 0.1.0. Each public module re-exports its `in_*` module.
//!
//! Enums, traits and tuple structs are plain re-exports, which rustc cannot mark as deprecated. A
//! type alias would break imports of their variants and calls of their constructors.

pub(crate) mod check_in;
pub(crate) mod scenarios;
pub(crate) mod tasks;

use crate::addons::AddonCosts;
use crate::addons::AddonsApi;
use crate::clock::NodeClock;
use crate::cluster::SimCluster;
use crate::faults::NodeFaults;
use crate::host::CrashScope;
use crate::host::SimHost;
use crate::invariants::Context;
use crate::invariants::ConvergenceTarget;
use crate::invariants::InvariantCheckers;
use crate::simulation::CrashOpportunity;
use crate::simulation::CrashPoint;
use crate::simulation::Observer;
use crate::simulation::RandomFault;
use crate::simulation::RandomFaults;
use crate::simulation::Settings;
use crate::simulation::Simulation;
use crate::trace::Event;
use agent_core::pbx::addon::observed::AddonQuery;
use agent_core::pbx::addon::observed::ObservedAddons;
use agent_core::pbx::task::Uid;
use agent_core::time::Monotonic;
use agent_core::time::Now;
use portal_core::Portal;
use protocol::id::NodeName;
use protocol::id::OperationId;
use protocol::time::Timestamp;
use std::collections::BTreeMap;

pub(crate) mod in_root {
    #[deprecated(since = "0.2.0", note = "use `invariants`")]
    pub mod referee {
        pub use crate::invariants::*;
        #[deprecated(since = "0.2.0", note = "use `ConvergenceTarget`")]
        pub type Peace = ConvergenceTarget;
        #[deprecated(since = "0.2.0", note = "use `InvariantCheckers`")]
        pub type Referees = InvariantCheckers;
        #[deprecated(since = "0.2.0", note = "use `AgentMonitor`")]
        pub type Seat = AgentMonitor;
    }
}

pub(crate) mod in_host {
    #[deprecated(since = "0.2.0", note = "use `TaskOverrides`")]
    pub type Said = crate::host::TaskOverrides;
    pub use crate::host::CrashScope as Fall;
    #[deprecated(since = "0.2.0", note = "use `Interruption`")]
    pub type Leftover = crate::host::Interruption;
    pub use crate::host::TaskOutcome as Ended;
}

pub(crate) mod in_simulation {
    #[deprecated(since = "0.2.0", note = "use `UniformRange`")]
    pub type Spread = crate::simulation::UniformRange;
    pub use crate::simulation::Observer as Onlooker;
    #[deprecated(since = "0.2.0", note = "use `CrashOpportunity`")]
    pub type Occasion = crate::simulation::CrashOpportunity;
    #[deprecated(since = "0.2.0", note = "use `PlannedCrash`")]
    pub type Planned = crate::simulation::PlannedCrash;
    #[deprecated(since = "0.2.0", note = "use `CrashPoint`")]
    pub type Blow = crate::simulation::CrashPoint;
    pub use crate::simulation::CrashTiming as Moment;
    pub use crate::simulation::RandomFault as Trouble;
    #[deprecated(since = "0.2.0", note = "use `RandomFaults`")]
    pub type Troubles = crate::simulation::RandomFaults;
    #[deprecated(since = "0.2.0", note = "use `NodeSpec`")]
    pub type NewMember = crate::simulation::NodeSpec;
    pub use crate::simulation::BootRandomness as Starts;
}

pub(crate) mod in_trace {
    #[deprecated(since = "0.2.0", note = "use `StartedTask`")]
    pub type Began = crate::trace::StartedTask;
}

impl AddonsApi<'_> {
    #[deprecated(since = "0.2.0", note = "use `observe`")]
    pub fn look(
        &mut self,
        request: &AddonQuery,
        now: Monotonic,
        costs: &AddonCosts,
    ) -> ObservedAddons {
        self.observe(request, now, costs)
    }
}

impl Context {
    #[deprecated(since = "0.2.0", note = "use `empty`")]
    pub fn of_nobody() -> Self {
        Self::empty()
    }
}

impl InvariantCheckers {
    #[deprecated(since = "0.2.0", note = "use `observe`")]
    pub fn see(&mut self, agent: usize, now: Now, event: &Event) {
        self.observe(agent, now, event);
    }
    #[deprecated(since = "0.2.0", note = "use `check_convergence`")]
    pub fn at_peace(&mut self, agent: usize, now: Now, target: &ConvergenceTarget) {
        self.check_convergence(agent, now, target);
    }
    #[deprecated(since = "0.2.0", note = "use `is_result_pending`")]
    pub fn is_on_its_way(&self, operation: &OperationId) -> bool {
        self.is_result_pending(operation)
    }
}

impl NodeClock {
    #[deprecated(since = "0.2.0", note = "use `accurate`")]
    pub fn right(started_at: Timestamp) -> Self {
        Self::accurate(started_at)
    }
    #[deprecated(since = "0.2.0", note = "use `skewed`")]
    pub fn wrong(started_at: Timestamp, offset_ms: i64, drift_ppm: i64) -> Self {
        Self::skewed(started_at, offset_ms, drift_ppm)
    }
}

impl NodeFaults {
    #[deprecated(since = "0.2.0", note = "use `injection_counts`")]
    pub fn struck(&self) -> BTreeMap<String, u64> {
        self.injection_counts()
    }
    #[deprecated(since = "0.2.0", note = "use `last_active`")]
    pub fn last(&self, now: Monotonic) -> Monotonic {
        self.last_active(now)
    }
}

impl RandomFaults {
    #[deprecated(since = "0.2.0", note = "use `from_seed`")]
    pub fn of_seed(seed: u64, until: Monotonic) -> Self {
        Self::from_seed(seed, until)
    }
}

impl SimCluster {
    #[deprecated(since = "0.2.0", note = "use `advance`")]
    pub fn pass_time(&mut self, now: Monotonic) {
        self.advance(now);
    }
    #[deprecated(since = "0.2.0", note = "use `valid_token_count`")]
    pub fn tokens_that_work(&self, now: Monotonic) -> usize {
        self.valid_token_count(now)
    }
    #[deprecated(since = "0.2.0", note = "use `silent_node_uid`")]
    pub fn silent(&self, node: &NodeName, since: Monotonic) -> Result<Option<Uid>, String> {
        self.silent_node_uid(node, since)
    }
    #[deprecated(since = "0.2.0", note = "use `is_served_by_other`")]
    pub fn is_served_beside(&self, node: &NodeName) -> bool {
        self.is_served_by_other(node)
    }
    #[deprecated(since = "0.2.0", note = "use `revoke_access_key`")]
    pub fn refuse_access_key(&mut self, access_key: &str) {
        self.revoke_access_key(access_key);
    }
}

impl SimHost {
    #[deprecated(since = "0.2.0", note = "use `check_writable`")]
    pub fn takes_files(&self, now: Monotonic) -> Result<(), &'static str> {
        self.check_writable(now)
    }
    #[deprecated(since = "0.2.0", note = "use `image_rollback_at`")]
    pub fn goes_back_at(&self) -> Option<Monotonic> {
        self.image_rollback_at()
    }
    #[deprecated(since = "0.2.0", note = "use `crash`")]
    pub fn fall(&mut self, scope: CrashScope, now: Monotonic) {
        self.crash(scope, now);
    }
}

impl<O: Observer> Simulation<O> {
    #[deprecated(since = "0.2.0", note = "use `release_held_requests`")]
    pub fn let_go(&mut self) {
        self.release_held_requests();
    }
    #[deprecated(since = "0.2.0", note = "use `crash_at`")]
    pub fn blow(&mut self, agent: usize, point: CrashPoint) {
        self.crash_at(agent, point);
    }
    #[deprecated(since = "0.2.0", note = "use `has_pending_crash`")]
    pub fn has_blow(&self, agent: usize) -> bool {
        self.has_pending_crash(agent)
    }
    #[deprecated(since = "0.2.0", note = "use `set_random_faults`")]
    pub fn set_troubles(&mut self, faults: RandomFaults) {
        self.set_random_faults(faults);
    }
}

impl<O> Simulation<O> {
    #[deprecated(since = "0.2.0", note = "use `with_observer`")]
    pub fn seen_by(observer: O, settings: Settings, portal: Portal) -> Self {
        Self::with_observer(observer, settings, portal)
    }
    #[deprecated(since = "0.2.0", note = "use `observer`")]
    pub fn onlooker(&self) -> &O {
        self.observer()
    }
    #[deprecated(since = "0.2.0", note = "use `observer_mut`")]
    pub fn onlooker_mut(&mut self) -> &mut O {
        self.observer_mut()
    }
    #[deprecated(since = "0.2.0", note = "use `into_observer`")]
    pub fn into_onlooker(self) -> O {
        self.into_observer()
    }
    #[deprecated(since = "0.2.0", note = "use `agent_count`")]
    pub fn members(&self) -> usize {
        self.agent_count()
    }
    #[deprecated(since = "0.2.0", note = "use `crash_opportunities`")]
    pub fn occasions(&self, agent: usize) -> &[CrashOpportunity] {
        self.crash_opportunities(agent)
    }
    #[deprecated(since = "0.2.0", note = "use `fault_counts`")]
    pub fn troubles(&self, agent: usize) -> &BTreeMap<RandomFault, u64> {
        self.fault_counts(agent)
    }
    #[deprecated(since = "0.2.0", note = "use `last_fault`")]
    pub fn last_trouble(&self, agent: usize) -> Option<Monotonic> {
        self.last_fault(agent)
    }
}
