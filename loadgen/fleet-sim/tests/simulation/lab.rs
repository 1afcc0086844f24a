//! A test harness for small fleets: sets documents, posts operations and observes the agents.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use agent_core::log_event::LogEvent;
use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::pbx::facts::Config;
use agent_core::port::Watch;
use agent_core::time::{Monotonic, Now};
use fleet_sim::clock::NodeClock;
use fleet_sim::host::{Quirks, TOKEN_MARK};
use fleet_sim::invariants::{AgentMonitor, Context, ConvergenceTarget, InvariantCheckers};
use fleet_sim::simulation::schedule::{UPGRADES, other_operation};
use fleet_sim::simulation::{Nodes, Settings, Simulation, TightLoop};
use portal_core::control::{DesiredInput, OperationInput, OperationView};
use portal_core::{Portal, PortalNow};
use protocol::hash::Sha256Hex;
use protocol::id::{Arch, ClusterId, Generation, NodeName, OperationId};
use protocol::pbx::call::{Reply, Request};
use protocol::pbx::operation::{Consent, EventState, OperationKind, SnapshotSaveResult};
use protocol::pbx::release::AgentArtifact;
use protocol::pbx::sync::{AddonReport, UnitState};
use protocol::sign::VerifyingKey;
use protocol::time::Timestamp;
use protocol::verified::ReleaseKeys;
use results::invariant::InvariantReport;
use scenario::timeline::Defect;
use serde_json::value::to_raw_value;
use serde_json::{Value, json};

use crate::addons::{self, DesiredAddons};

pub(crate) const MINUTE_MS: u64 = 60_000;

/// A fleet and the operations posted to it.
pub(crate) struct Lab {
    pub(crate) simulation: Simulation<Vec<AgentObserver>>,
    pub(crate) operations: Vec<(ClusterId, OperationId)>,
    clusters: Vec<ClusterId>,
    /// The node name of each agent.
    nodes: Vec<NodeName>,
    pub(crate) generation: Generation,
    documents: u32,
    /// The add-ons in the current document.
    pub(crate) desired_addons: DesiredAddons,
    /// When the current document was set.
    set_at: Monotonic,
    modelled_ms: u64,
    checkers: Rc<RefCell<InvariantCheckers>>,
}

impl Lab {
    pub(crate) fn new(settings: Settings, populations: &[Nodes]) -> Self {
        let portal = settings.portal();
        let context = Context {
            release_keys: release_keys(&portal),
            canaries: CANARIES.map(str::to_owned).into(),
        };
        let checkers = Rc::new(RefCell::new(InvariantCheckers::new(context)));
        let longest = populations
            .iter()
            .map(|nodes| modelled_ms(&settings, nodes));
        let modelled_ms = longest.max().unwrap_or(0);
        publish(&portal);
        let mut simulation = Simulation::new(settings, portal);
        let release = serde_json::to_vec(&addons::release()).unwrap();
        simulation.control().publish_release(&release).unwrap();
        let mut clusters: Vec<ClusterId> = Vec::new();
        let mut names: Vec<NodeName> = Vec::new();
        for nodes in populations {
            nodes
                .add_to(&mut simulation, |_, spec| {
                    let Config {
                        cluster_id,
                        node_name,
                        ..
                    } = &spec.facts.config;
                    names.push(node_name.clone());
                    if clusters.last() != Some(cluster_id) {
                        clusters.push(cluster_id.clone());
                    }
                    let limits = Arc::clone(&spec.facts.limits);
                    let number = clusters.len();
                    let index = checkers
                        .borrow_mut()
                        .admit(node_name.clone(), number, limits);
                    AgentObserver::new(
                        cluster_id.clone(),
                        AgentMonitor::new(index),
                        Rc::clone(&checkers),
                    )
                })
                .unwrap();
        }
        Self {
            simulation,
            operations: Vec::new(),
            clusters,
            nodes: names,
            generation: Generation(0),
            documents: 0,
            desired_addons: DesiredAddons::default(),
            set_at: Monotonic::default(),
            modelled_ms,
            checkers,
        }
    }

    /// Whether an agent has stopped sending requests.
    pub(crate) fn is_idle(&self, agent: usize) -> bool {
        self.simulation.watch(agent).has_given_up || self.simulation.durable(agent).idle.is_some()
    }

    pub(crate) fn reports(&self) -> Vec<InvariantReport> {
        self.checkers.borrow().reports(&BTreeSet::new())
    }

    /// Checks the number of results that the portal has for a finished operation.
    pub(crate) fn check_portal_results(&self, operation: &OperationId, results: u64) {
        let now = NodeClock::accurate(self.simulation.settings().started_at);
        let now = now.read(self.simulation.now());
        let mut checkers = self.checkers.borrow_mut();
        checkers.stored_at_portal(now, operation, results);
    }

    /// Checks that an agent applied the last document in time after its last fault.
    pub(crate) fn check_convergence(&self, agent: usize) {
        let now = NodeClock::accurate(self.simulation.settings().started_at);
        let now = now.read(self.simulation.now());
        let last_fault = self.simulation.last_fault(agent);
        let target = ConvergenceTarget {
            since: last_fault.map_or(self.set_at, |fault_at| fault_at.max(self.set_at)),
            wanted: self.generation,
            modelled_ms: self.modelled_ms,
        };
        // Agents have the same indices in the simulation and in the checkers.
        self.checkers
            .borrow_mut()
            .check_convergence(agent, now, &target);
    }

    pub(crate) fn run_until_minute(&mut self, minute: u64) -> Result<(), TightLoop> {
        self.simulation
            .run_until(Monotonic::from_ms(minute * MINUTE_MS))
    }

    /// Sets a new document for every cluster.
    pub(crate) fn set_document(&mut self) {
        self.set_at = self.simulation.now();
        self.documents += 1;
        let seed = self.simulation.settings().seed;
        self.desired_addons = DesiredAddons::of(seed, self.documents);
        for cluster in &self.clusters {
            let (set, _) = self
                .simulation
                .control()
                .set_desired(cluster, document(self.documents, &self.desired_addons))
                .unwrap();
            self.generation = set.generation;
        }
    }

    /// Sets the final document, whose add-ons are all compatible, for every cluster.
    pub(crate) fn set_last_document(&mut self) {
        self.documents += addons::LAST_DOCUMENT_OFFSET;
        self.set_document();
    }

    /// Ends the tampering in every cluster.
    pub(crate) fn stop_tampering(&self) {
        for id in &self.clusters {
            let cluster = self.simulation.cluster(id).unwrap();
            addons::stop_tampering(&mut cluster.lock().unwrap());
        }
    }

    /// Tampers with the add-ons of every cluster whose API is up.
    pub(crate) fn tamper(&self, number: u64) {
        let now = self.simulation.now();
        for id in &self.clusters {
            let cluster = self.simulation.cluster(id).unwrap();
            let mut cluster = cluster.lock().unwrap();
            addons::tamper(&mut cluster, number, now);
        }
    }

    /// Posts an operation of this kind to each cluster for which `params` returns a value.
    pub(crate) fn operate(
        &mut self,
        kind: OperationKind,
        params: impl Fn(&Self, &ClusterId) -> Option<Value>,
    ) {
        self.operate_with(kind, None, params);
    }

    fn operate_with(
        &mut self,
        kind: OperationKind,
        consent: Option<Consent>,
        params: impl Fn(&Self, &ClusterId) -> Option<Value>,
    ) {
        for cluster in self.clusters.clone() {
            let Some(params) = params(self, &cluster) else {
                continue;
            };
            let input = OperationInput {
                kind: kind.clone(),
                target: None,
                params: to_raw_value(&params).unwrap().into(),
                consent: consent.clone(),
            };
            let control = self.simulation.control();
            let (posted, _) = control.post_operation(&cluster, input).unwrap();
            self.operations.push((cluster, posted.id));
        }
    }

    /// Posts two operations that need no preparation to each cluster. `number` selects their kinds.
    pub(crate) fn operate_other_kinds(&mut self, number: u64) {
        for offset in [0, 1] {
            let (kind, _) = other_operation(number + offset, "any");
            let consent = (kind == OperationKind::DiagCollect).then(|| Consent {
                by: "ann".to_owned(),
                at: Timestamp::from_unix_ms(1_796_000_000_000),
                text: "collect".to_owned(),
            });
            self.operate_with(kind, consent, |lab, cluster| {
                let last = lab.agents_of(cluster).last()?;
                let (_, params) = other_operation(number + offset, lab.nodes[last].as_str());
                Some(params)
            });
        }
    }

    pub(crate) fn operation(&self, operation: &OperationId) -> OperationView {
        self.simulation.control().operation(operation).unwrap()
    }

    /// The operations of a cluster, newest first.
    pub(crate) fn operations_of(&self, cluster: &ClusterId) -> impl Iterator<Item = OperationView> {
        let of_cluster = self
            .operations
            .iter()
            .rev()
            .filter(move |(id, _)| id == cluster);
        of_cluster.map(|(_, id)| self.operation(id))
    }

    /// The full name of a cluster's latest snapshot.
    pub(crate) fn snapshot_of(&self, cluster: &ClusterId) -> Option<String> {
        self.operations_of(cluster).find_map(|view| {
            let saved: SnapshotSaveResult = serde_json::from_str(view.result?.get()).ok()?;
            Some(saved.name.to_string())
        })
    }

    /// Whether an agent's last finished restore failed. Reads the agent's state, because the portal
    /// may lack some events.
    pub(crate) fn restore_has_failed(&self, agent: usize) -> bool {
        let durable = self.simulation.durable(agent);
        let mut finished = durable.finished.iter().rev();
        let last = finished.find(|finished| finished.kind == OperationKind::ClusterRestore);
        last.is_some_and(|last| last.end.state == EventState::Failed)
    }

    pub(crate) fn agents_of(&self, cluster: &ClusterId) -> impl Iterator<Item = usize> {
        let agents = 0..self.simulation.agent_count();
        agents.filter(move |agent| self.simulation.watch(*agent).cluster == *cluster)
    }
}

/// The model's upper bound on the time from power-on until a node applies a document, including a
/// pending restore.
fn modelled_ms(settings: &Settings, nodes: &Nodes) -> u64 {
    settings.boot_ms.most + nodes.costs.longest_ms(&nodes.limits)
}

/// The releases that documents name in turn, with their agent versions.
pub(crate) const AGENTS: [(&str, &str); 3] = [
    (addons::RELEASE, "1.4.0"),
    ("2026.12.2", "1.6.0"),
    ("2026.12.1", "1.5.0"),
];

/// The defects of a run's nodes: an unhealthy upgrade image, and optionally a defect in the second
/// agent version.
pub(crate) fn quirks(agent_defect: Option<Defect>) -> Arc<Quirks> {
    let binaries = agent_defect.map(|defect| (binary_hash(AGENTS[1].1), defect));
    Arc::new(Quirks {
        programs: binaries.into_iter().collect(),
        sick: vec![format!("pbx-{}-amd64.efi", UPGRADES[1]).parse().unwrap()],
        forgets_variables: false,
    })
}

pub(crate) fn binary_hash(version: &str) -> Sha256Hex {
    Sha256Hex::of(format!("agent {version}").as_bytes())
}

fn publish(portal: &Portal) {
    let now = PortalNow {
        wall: Timestamp::from_unix_ms(1_796_000_000_000),
        monotonic_ms: 0,
    };
    for release in UPGRADES {
        let hash = |text: &str| Sha256Hex::of(format!("{release} {text}").as_bytes());
        let manifest = json!({
            "version": release, "created_at": "2026-11-30T00:00:00Z", "floor": 12, "template_engine": "minijinja",
            "agent": {"version": "1.4.0", "artifacts": []},
            "image": {"k3s_version": "v1.34.2+k3s1", "artifacts": [{
                "arch": "amd64", "url": "https://artifacts.invalid/image", "sha256": hash("download"), "size": 512_000_000,
                "entry": format!("pbx-{release}-amd64.efi"), "image_sha256": hash("booted"),
            }]},
            "addons": [],
        });
        let payload = serde_json::to_vec(&manifest).unwrap();
        portal.control(now).publish_release(&payload).unwrap();
    }
    for (release, version) in &AGENTS[1..] {
        let mut manifest = addons::release();
        manifest.version = release.parse().unwrap();
        manifest.agent.version = version.parse().unwrap();
        manifest.agent.artifacts = vec![AgentArtifact {
            arch: Arch::Amd64,
            url: "https://artifacts.invalid/agent".to_owned(),
            sha256: binary_hash(version),
            size: 9_000_000,
        }];
        let payload = serde_json::to_vec(&manifest).unwrap();
        portal.control(now).publish_release(&payload).unwrap();
    }
}

fn release_keys(portal: &Portal) -> Arc<ReleaseKeys> {
    let key = VerifyingKey::parse(&portal.settings().release_key.public()).unwrap();
    Arc::new(ReleaseKeys::new([key]).unwrap())
}

/// All secrets in a run.
const CANARIES: [&str; 6] = [
    TOKEN_MARK,
    "canary-hcloud-token",
    "canary-s3-access-key",
    "canary-s3-secret-key",
    "canary-acme-key",
    "canary-join-token",
];

/// The protocol's example document, with four secrets. Each number changes a drop-in, so k3s must
/// restart in the maintenance window. The window is open from the 17th to the 57th minute of a run,
/// which is a Monday.
fn document(number: u32, desired_addons: &DesiredAddons) -> DesiredInput {
    let (release, version) = match number {
        1 => (desired_addons.release, AGENTS[0].1),
        _ if number > addons::LAST_DOCUMENT_OFFSET => AGENTS[2],
        _ => AGENTS[(number as usize - 1) % AGENTS.len()],
    };
    serde_json::from_value(json!({
        "release": release,
        "agent_version": version,
        "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 13 + number, "ingress_mode": "bundled"},
        "maintenance_window": {
            "days": ["mon"], "start": "02:20", "duration_minutes": 40, "time_zone": "Europe/Berlin",
        },
        "secrets": {
            "hcloud_token": "canary-hcloud-token",
            "s3": {"endpoint": "https://fsn1.example", "region": "fsn1", "bucket": "snapshots", "folder": "lab",
                   "access_key": "canary-s3-access-key", "secret_key": "canary-s3-secret-key"},
        },
        "addons": desired_addons.specs(),
    }))
    .unwrap()
}

/// Records one agent's activity and forwards it to the invariant checkers.
pub(crate) struct AgentObserver {
    pub(crate) cluster: ClusterId,
    pub(crate) boots: u32,
    pub(crate) calls: u32,
    pub(crate) responses: u32,
    recent_calls: VecDeque<Monotonic>,
    /// The highest number of calls within ten seconds.
    pub(crate) peak_calls: usize,
    /// The `Debug` text of the agent's last sync report.
    pub(crate) last_report: String,
    /// The add-ons in that report. `None` unless the agent is the leader.
    pub(crate) last_addons: Option<Arc<[AddonReport]>>,
    pub(crate) k3s_is_stopped: bool,
    /// Whether the agent has logged in this boot that it stops sending. Its stored state may not
    /// show that yet.
    pub(crate) has_given_up: bool,
    monitor: AgentMonitor,
    checkers: Rc<RefCell<InvariantCheckers>>,
}

impl AgentObserver {
    fn new(
        cluster: ClusterId,
        monitor: AgentMonitor,
        checkers: Rc<RefCell<InvariantCheckers>>,
    ) -> Self {
        Self {
            cluster,
            boots: 0,
            calls: 0,
            responses: 0,
            recent_calls: VecDeque::new(),
            peak_calls: 0,
            last_report: String::new(),
            last_addons: None,
            k3s_is_stopped: false,
            has_given_up: false,
            monitor,
            checkers,
        }
    }
}

impl Watch<Agent> for AgentObserver {
    fn boot(&mut self, now: Now, durable: &Durable) {
        self.boots += 1;
        self.has_given_up = false;
        // A restarted agent does not remember its earlier calls.
        self.recent_calls.clear();
        self.monitor
            .boot(now, durable, &mut self.checkers.borrow_mut());
    }

    fn input(&mut self, now: Now, input: &Input<Agent>) {
        if let Input::Reply(_, Ok(Reply::Done(_))) = input {
            self.responses += 1;
        }
        self.monitor
            .on_input(now, input, &mut self.checkers.borrow_mut());
    }

    fn action(&mut self, now: Now, action: &Action<Agent>) {
        if let Action::Note(LogEvent::Revoked { .. } | LogEvent::EnrollmentGivenUp { .. }) = action
        {
            self.has_given_up = true;
        }
        if let Action::Call(_, call) = action {
            if let Request::Sync(report) = &call.request {
                self.last_report = format!("{report:?}");
                self.last_addons = report.leader.then(|| report.addons.clone());
                self.k3s_is_stopped = report.k3s.unit == UnitState::Inactive;
            }
            self.calls += 1;
            self.recent_calls.push_back(now.monotonic);
            while now.monotonic.since(self.recent_calls[0]).as_secs() >= 10 {
                self.recent_calls.pop_front();
            }
            self.peak_calls = self.peak_calls.max(self.recent_calls.len());
        }
        self.monitor
            .on_action(now, action, &mut self.checkers.borrow_mut());
    }

    fn wake(&mut self, now: Now, wake: Option<Wake>) {
        self.monitor
            .wake(now, wake, &mut self.checkers.borrow_mut());
    }
}
