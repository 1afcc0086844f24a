//! The harness: runs operations on the first agent of a cluster with one or two nodes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::port::Watch;
use agent_core::time::{Monotonic, Now};
use fleet_sim::cluster::SimCluster;
use fleet_sim::host::TOKEN_MARK;
use fleet_sim::invariants::{AgentMonitor, Context, InvariantCheckers};
use fleet_sim::simulation::{CrashOpportunity, Nodes, PlannedCrash, Settings, Simulation};
use portal_core::control::{DesiredInput, OperationInput, OperationView};
use protocol::id::{ClusterId, NodeName, OperationId};
use protocol::pbx::operation::{Consent, OperationKind};
use protocol::sign::VerifyingKey;
use protocol::time::Timestamp;
use protocol::verified::ReleaseKeys;
use scenario::fault::Injection;
use serde_json::value::to_raw_value;
use serde_json::{Value, json};

use crate::cases::Case;
use crate::expected::FinalState;

const MINUTE_MS: u64 = 60_000;
/// The time limit of an operation, including crashes and a rollback.
const MINUTES_MAX: u64 = 90;
/// The index of the agent that operations target.
pub(crate) const AGENT: usize = 0;

/// A simulation of one cluster, with its invariant checkers.
pub(crate) struct Harness {
    pub(crate) simulation: Simulation<Vec<InvariantWatch>>,
    pub(crate) id: ClusterId,
    pub(crate) nodes: Vec<NodeName>,
    /// Named values from a case's preparation.
    pub(crate) values: BTreeMap<&'static str, String>,
    /// Whether k3s will fail with the operation's datastore.
    pub(crate) breaks_k3s: bool,
    checkers: Rc<RefCell<InvariantCheckers>>,
}

/// The result of one run.
pub(crate) struct RunResult {
    pub(crate) view: OperationView,
    pub(crate) opportunities: Vec<CrashOpportunity>,
    /// The first opportunity after the first crash, unless a reboot came before that crash.
    pub(crate) recovery_from: Option<usize>,
    id: OperationId,
}

impl Harness {
    fn new(servers: u32) -> Self {
        let settings = Settings::new(1);
        let portal = settings.portal();
        let key = VerifyingKey::parse(&portal.settings().release_key.public()).unwrap();
        let context = Context {
            release_keys: Arc::new(ReleaseKeys::new([key]).unwrap()),
            canaries: CANARIES.map(str::to_owned).into(),
        };
        let checkers = Rc::new(RefCell::new(InvariantCheckers::new(context)));
        let mut simulation = Simulation::new(settings, portal);
        let nodes = Nodes {
            servers_per_cluster: servers,
            ..Nodes::new(servers)
        };
        let mut names = Vec::new();
        let mut id = None;
        nodes
            .add_to(&mut simulation, |_, spec| {
                let config = &spec.facts.config;
                names.push(config.node_name.clone());
                id = Some(config.cluster_id.clone());
                let limits = Arc::clone(&spec.facts.limits);
                let index = checkers
                    .borrow_mut()
                    .admit(config.node_name.clone(), 1, limits);
                InvariantWatch {
                    monitor: AgentMonitor::new(index),
                    checkers: Rc::clone(&checkers),
                }
            })
            .unwrap();
        let mut harness = Self {
            simulation,
            id: id.unwrap(),
            nodes: names,
            values: BTreeMap::new(),
            breaks_k3s: false,
            checkers,
        };
        harness.advance_ms(2 * MINUTE_MS);
        let id = harness.id.clone();
        harness
            .simulation
            .control()
            .set_desired(&id, document())
            .unwrap();
        harness.advance_ms(MINUTE_MS);
        harness
    }

    /// Runs a case with these crashes.
    pub(crate) fn run(
        case: &Case,
        planned: impl IntoIterator<Item = PlannedCrash>,
    ) -> (Self, RunResult) {
        let mut harness = Self::new(case.servers);
        (case.prepare)(&mut harness);
        let params = (case.params)(&harness);
        harness.simulation.plan(AGENT, planned);
        let (id, view) = harness.operate(case.kind(), params);
        // Leave time for delayed effects, such as rollback timers.
        harness.advance_ms(25 * MINUTE_MS);
        let opportunities = harness.simulation.crash_opportunities(AGENT).to_vec();
        let recovery_from = harness.simulation.first_recovery_opportunity(AGENT);
        (
            harness,
            RunResult {
                view,
                opportunities,
                recovery_from,
                id,
            },
        )
    }

    /// Posts an operation and runs until it has ended and the agent has delivered all events.
    pub(crate) fn operate(
        &mut self,
        kind: OperationKind,
        params: Value,
    ) -> (OperationId, OperationView) {
        let consent = (kind == OperationKind::DiagCollect).then(|| Consent {
            by: "ann".to_owned(),
            at: Timestamp::from_unix_ms(1_796_000_000_000),
            text: "collect".to_owned(),
        });
        let input = OperationInput {
            kind,
            target: Some(self.nodes[AGENT].clone()),
            params: to_raw_value(&params).unwrap().into(),
            consent,
        };
        let control = self.simulation.control();
        let (posted, _) = control.post_operation(&self.id, input).unwrap();
        for _ in 0..MINUTES_MAX * 6 {
            self.advance_ms(MINUTE_MS / 6);
            let durable = self.durable();
            let view = self.simulation.control().operation(&posted.id).unwrap();
            if view.ended_at.is_some() && durable.operation.is_none() && durable.outbox.is_empty() {
                return (posted.id, view);
            }
        }
        let view = self.simulation.control().operation(&posted.id).unwrap();
        panic!(
            "{} has not ended: {view:#?}, {:#?}",
            posted.id,
            self.durable().operation
        );
    }

    pub(crate) fn break_k3s(&mut self, fault: &str) {
        let rule = json!({"name": fault.replace('_', "-"), "fault": {"k3s": fault}, "lasts": "until_cleared"});
        let injection = Injection::from_json(&rule).unwrap();
        let faults = &self.simulation.settings().node_faults;
        faults.add_rule(injection, self.now()).unwrap();
        self.breaks_k3s = true;
    }

    pub(crate) fn advance_ms(&mut self, ms: u64) {
        let until = self.simulation.now().plus_ms(ms);
        self.simulation.run_until(until).unwrap();
    }

    pub(crate) fn now(&self) -> Monotonic {
        self.simulation.now()
    }

    pub(crate) fn durable(&self) -> Arc<Durable> {
        self.simulation.durable(AGENT)
    }

    pub(crate) fn cluster(&self) -> Arc<Mutex<SimCluster>> {
        self.simulation.cluster(&self.id).unwrap()
    }

    /// Checks a finished run: one result at the portal and at the agent, no gap in the events, no
    /// invariant violation, and the case's own assertions.
    pub(crate) fn verify(&self, case: &Case, result: &RunResult) {
        let RunResult { view, id, .. } = result;
        let final_events = view.events.iter().filter(|event| event.is_final()).count();
        assert_eq!(final_events, 1, "{view:#?}");
        let sequences: Vec<u64> = view.events.iter().map(|event| event.sequence).collect();
        assert_eq!(sequences, (1..=sequences.len() as u64).collect::<Vec<_>>());
        assert_eq!(
            (view.different_repeats, view.beyond_a_gap),
            (0, 0),
            "{view:#?}"
        );
        let durable = self.durable();
        assert!(durable.idle.is_none(), "{:?}", durable.idle);
        assert!(durable.operation.is_none() && durable.outbox.is_empty());
        let results = durable
            .finished
            .iter()
            .filter(|finished| finished.id == *id);
        assert_eq!(results.count(), 1);
        for report in self.checkers.borrow().reports(&BTreeSet::new()) {
            assert_eq!(
                report.breaches, 0,
                "invariant {}: {:?}",
                report.number, report.broken
            );
        }
        match FinalState::of(view) {
            FinalState::Refused(_) => assert_eq!(
                view.events.len(),
                1,
                "a rejected operation must not start: {view:#?}"
            ),
            _ => (case.check)(self, view),
        }
    }
}

/// Forwards an agent's events to the invariant checkers.
pub(crate) struct InvariantWatch {
    monitor: AgentMonitor,
    checkers: Rc<RefCell<InvariantCheckers>>,
}

impl Watch<Agent> for InvariantWatch {
    fn boot(&mut self, now: Now, durable: &Durable) {
        self.monitor
            .boot(now, durable, &mut self.checkers.borrow_mut());
    }

    fn input(&mut self, now: Now, input: &Input<Agent>) {
        self.monitor
            .on_input(now, input, &mut self.checkers.borrow_mut());
    }

    fn action(&mut self, now: Now, action: &Action<Agent>) {
        self.monitor
            .on_action(now, action, &mut self.checkers.borrow_mut());
    }

    fn wake(&mut self, now: Now, wake: Option<Wake>) {
        self.monitor
            .wake(now, wake, &mut self.checkers.borrow_mut());
    }
}

/// The run's secrets, which must not appear in any text.
const CANARIES: [&str; 6] = [
    TOKEN_MARK,
    "canary-hcloud-token",
    "canary-s3-access-key",
    "canary-s3-secret-key",
    "canary-new-secret-key",
    "canary-join-token",
];

fn document() -> DesiredInput {
    serde_json::from_value(json!({
        "release": "2026.11.1",
        "agent_version": "1.4.0",
        "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "bundled"},
        "maintenance_window": {
            "days": ["sun"], "start": "02:00", "duration_minutes": 120, "time_zone": "Europe/Berlin",
        },
        "secrets": {
            "hcloud_token": "canary-hcloud-token",
            "s3": {"endpoint": "https://fsn1.example", "region": "fsn1", "bucket": "snapshots", "folder": "lab",
                   "access_key": "canary-s3-access-key", "secret_key": "canary-s3-secret-key"},
        },
        "addons": [],
    }))
    .unwrap()
}
