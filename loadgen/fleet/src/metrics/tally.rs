//! The metrics collector. Each part of the fleet has its own, so that agents rarely contend for a lock.
//!
//! Every event arrives with its timestamp, so live and virtual runs share this code; in a live run, an agent's [`Place`]
//! reads the clock. Memory is fixed per agent and grows only with finished operations.

mod agent;
mod check_in;
mod close;
mod content;
mod documents;
mod exported;
mod operations;
mod pbx;
mod place;
mod requests;
mod states;
mod syncs;
#[cfg(test)]
mod tests;
mod view;
mod windows;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use agent_core::limits::Limits;
use agent_core::time::Monotonic;
use fleet_sim::invariants::{AgentMonitor, Context, InvariantCheckers};
use protocol::id::{AgentId, ClusterId, Generation, NodeName, OperationId};
use protocol::pbx::operation::OperationKind;
use record::agents::{AgentLog, AgentName};
use record::fleet::{Fleet, OperationEnd, Recovery};
use record::label::ByLabel;
use record::micros::Window;
use record::offenders::{Offenders, ViolationRule};
use record::series::Gauge;
use record::{Micros, Recorder};
use scenario::Scenario;

pub(crate) use self::agent::{Interference, Origin};
use self::agent::{Offences, OwnSyncs, Standing};
pub use self::place::Place;
use crate::content::Checker;
use crate::metrics::complaint::Complaints;
use crate::metrics::intent::Intent;

/// A part of the fleet, as it is counted.
#[derive(Debug, Clone)]
pub struct Tally {
    /// Requests.
    pub recorder: Recorder,
    /// What the fleet went through so far, but for what is only known at the end.
    pub fleet: Fleet,
    /// What its members are now.
    pub gauges: ByLabel<Gauge, u64>,
    /// Operations that its agents have taken, and how they ended there.
    pub operations: BTreeMap<OperationId, TakenOperation>,
    /// What agents complained of.
    pub complaints: Complaints,
    /// The rules that hold in every run, judged on what its members do.
    pub referees: InvariantCheckers,
    pub(crate) content: Checker,
    has_release_keys: bool,
    standings: Vec<Standing>,
    /// The members' way to the referees.
    seats: Vec<AgentMonitor>,
    window: Window,
    /// The member whose events are followed.
    followed: Option<(usize, AgentLog)>,
    /// The population of all its agents, if an expectation needs separate metrics for it.
    pub(crate) scope: Option<String>,
    intent: Intent,
    exported: Option<record::exposition::Exposition>,
    is_external: bool,
    /// Values to remove from the target's messages.
    secrets: Arc<[String]>,
}

/// An operation that an agent has taken.
#[derive(Debug, Clone)]
pub struct TakenOperation {
    /// What it does.
    pub kind: OperationKind,
    /// How it ended at the agent.
    pub end: OperationEnd,
    /// Since when it is so.
    since: Micros,
    /// The member.
    by: usize,
}

impl Tally {
    /// An empty one that judges what is due inside `window` and inside of each excerpt, and who is back after each of these
    /// moments. It names the agents that violate an expectation.
    pub fn new(
        window: Window,
        excerpts: impl IntoIterator<Item = Window>,
        recoveries: impl IntoIterator<Item = Micros>,
        unwanted: impl IntoIterator<Item = ViolationRule>,
        context: Context,
    ) -> Self {
        Self {
            recorder: Recorder::new(window).with_windows(excerpts),
            fleet: Fleet {
                recoveries: recoveries.into_iter().map(Recovery::after).collect(),
                unwanted: unwanted.into_iter().map(Offenders::of).collect(),
                ..Fleet::default()
            },
            gauges: ByLabel::default(),
            operations: BTreeMap::new(),
            complaints: Complaints::default(),
            scope: None,
            intent: Intent::default(),
            exported: None,
            is_external: false,
            secrets: context.canaries.iter().cloned().collect(),
            content: Checker::default(),
            has_release_keys: !context.release_keys.is_empty(),
            referees: InvariantCheckers::new(context),
            standings: Vec::new(),
            seats: Vec::new(),
            window,
            followed: None,
        }
    }

    /// An empty collector for a scenario, limited to one population if `scope` names it.
    pub(crate) fn for_scenario(scenario: &Scenario, scope: Option<&str>, context: Context) -> Self {
        Self {
            scope: scope.map(str::to_owned),
            intent: Intent::of(scenario),
            content: Checker::new(scenario),
            ..Self::new(
                scenario.window(),
                scenario.excerpts(),
                scenario.recoveries(),
                scenario.violation_criteria(),
                context,
            )
        }
    }

    /// Marks the target as external, and adds the credentials that are sent to it to the secrets.
    pub(crate) fn use_external(&mut self, credentials: &[String]) {
        self.is_external = true;
        self.secrets = self.secrets.iter().chain(credentials).cloned().collect();
    }

    /// Records that the scenario means this agent to be rejected.
    pub(crate) fn expect_rejection(&mut self, member: usize) {
        self.standings[member].rejection_expected = true;
    }

    /// Returns the agent's identity, if it has one, and records that the scenario is about to revoke it.
    pub(crate) fn expect_revocation(&mut self, member: usize) -> Option<AgentId> {
        let identity = self.identity(member)?;
        // An agent that is already lost stays lost.
        if !self.standings[member].is_lost() {
            self.expect_rejection(member);
        }
        Some(identity)
    }

    /// A copy without the referees, which are larger than all the rest.
    pub fn without_referees(&self) -> Self {
        Self {
            recorder: self.recorder.clone(),
            fleet: self.fleet.clone(),
            gauges: self.gauges.clone(),
            operations: self.operations.clone(),
            complaints: self.complaints.clone(),
            referees: InvariantCheckers::new(Context::empty()),
            content: Checker::default(),
            has_release_keys: self.has_release_keys,
            standings: self.standings.clone(),
            seats: Vec::new(),
            window: self.window,
            followed: None,
            scope: self.scope.clone(),
            intent: self.intent.clone(),
            exported: None,
            is_external: self.is_external,
            secrets: Arc::clone(&self.secrets),
        }
    }

    /// Takes in the agent of a node, which has not begun; answers its number here. Clusters are numbered by the caller.
    pub fn admit(
        &mut self,
        cluster: ClusterId,
        node: NodeName,
        cluster_number: usize,
        limits: &Arc<Limits>,
    ) -> usize {
        let interval = Micros::from_ms(limits.sync_interval_ms);
        let seat = (self.referees).admit(node.clone(), cluster_number, Arc::clone(limits));
        self.seats.push(AgentMonitor::new(seat));
        self.content.admit(cluster.clone(), node.clone());
        self.gauges[Gauge::Waiting] += 1;
        self.fleet.agents += 1;
        let parts = 1 + self.recorder.windows_mut().len();
        self.standings.push(Standing {
            cluster,
            node,
            state: Gauge::Waiting,
            idle: None,
            connected: false,
            in_flight: false,
            request_started: Micros::ZERO,
            operating: false,
            set_up: false,
            identity: None,
            identities_before: 0,
            enrolled_at: None,
            enrolled: false,
            interval,
            updating: false,
            updated: None,
            exits: false,
            last_call: None,
            missed_manifest: false,
            offences: Offences::default(),
            owes_syncs_since: None,
            syncs: vec![OwnSyncs::default(); parts],
            last_sync: None,
            waited_since: None,
            moments_passed: 0,
            away_since: Vec::new(),
            reporting: Generation(0),
            document_says: None,
            documents: Vec::new(),
            documents_set: 0,
            has_document: false,
            must_wait_until: None,
            site: None,
            rejection_expected: false,
            converged: false,
            newest: None,
            received_document: false,
            secrets_altered: false,
            interference: Interference::default(),
            unlisted_error: false,
            token: None,
        });
        self.standings.len() - 1
    }

    /// The identity that a member holds.
    pub fn identity(&self, member: usize) -> Option<AgentId> {
        self.standings[member].identity.clone()
    }

    /// The identities that its members hold.
    pub fn identities(&self) -> impl Iterator<Item = &AgentId> {
        self.holders().map(|(identity, _)| identity)
    }

    /// The identities that its members hold, each with its member.
    pub fn holders(&self) -> impl Iterator<Item = (&AgentId, usize)> {
        let standings = self.standings.iter().enumerate();
        standings.filter_map(|(member, standing)| Some((standing.identity.as_ref()?, member)))
    }

    /// What a member is called.
    pub fn name(&self, member: usize) -> AgentName {
        self.standings[member].name()
    }

    /// Whether a member has begun: before that its node has no power that could be cut.
    pub fn has_begun(&self, member: usize) -> bool {
        self.standings[member].state != Gauge::Waiting
    }
}

/// A tally. A member that panicked has ended; what it counted still counts.
pub fn lock(tally: &Mutex<Tally>) -> MutexGuard<'_, Tally> {
    tally.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A moment of a machine, from the start of the run.
pub(crate) fn moment(now: Monotonic) -> Micros {
    Micros::from_ms(now.as_ms())
}
