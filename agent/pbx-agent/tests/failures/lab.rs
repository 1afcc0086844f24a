//! One simulated cluster with its portal, and the `status` of its first agent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::{fs, process};

use agent_core::limits::Limits;
use agent_drive::files::Root;
use agent_node::config::Config;
use agent_node::records::Records;
use agent_node::state::StateDir;
use agent_node::status::Health;
use fleet_sim::host::TOKEN_MARK;
use fleet_sim::invariants::{AgentMonitor, Context, InvariantCheckers};
use fleet_sim::simulation::{Nodes, Settings, Simulation, release_keys};
use portal_core::control::OperationView;
use protocol::hash::Sha256Hex;
use protocol::id::{ClusterId, Generation, NodeName, OperationId};
use protocol::pbx::sync::{AddonState, DocumentResult, SyncReport};
use serde_json::{Value, json};

use crate::watcher::Watcher;

/// The index of the agent under test.
pub(crate) const AGENT: usize = 0;
pub(crate) const MINUTE_MS: u64 = 60_000;
/// The release with the installed agent, and one with a newer agent and another image.
pub(crate) const RELEASES: [(&str, &str); 2] = [("2026.12.1", "1.4.0"), ("2026.12.2", "1.5.0")];

pub(crate) struct Lab {
    pub(crate) simulation: Simulation<Watcher>,
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeName,
    /// The generation and the agent version of the newest document.
    desired: (Generation, &'static str),
    state_dir: StateDir,
    directory: tempfile::TempDir,
}

impl Lab {
    /// Servers that have not booted yet, and a document without add-ons.
    pub(crate) fn new(servers: u32) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::new(directory.path());
        let state_dir = StateDir::open(&root).unwrap();
        // A real node stores its own conditions at each observation. A simulated one has none.
        fs::create_dir_all(root.path("/run/pbx-agent")).unwrap();
        let no_conditions = json!([process::id(), []]).to_string();
        fs::write(root.path("/run/pbx-agent/conditions.json"), no_conditions).unwrap();

        let settings = Settings::new(1);
        let portal = settings.portal();
        let checkers = InvariantCheckers::new(Context {
            release_keys: Arc::new(release_keys(&portal)),
            canaries: [TOKEN_MARK, "canary-secret"].map(str::to_owned).into(),
        });
        let mut simulation =
            Simulation::with_observer(Watcher::new(checkers, root), settings, portal);
        let nodes = Nodes {
            servers_per_cluster: servers,
            ..Nodes::new(servers)
        };
        let mut configs = Vec::new();
        let added = nodes.add_to(&mut simulation, |index, spec| {
            configs.push(spec.facts.config.clone());
            AgentMonitor::new(index)
        });
        added.unwrap();
        for config in &configs {
            let checkers = &mut simulation.observer_mut().checkers;
            checkers.admit(config.node_name.clone(), 1, Arc::new(Limits::REAL));
        }
        for release in RELEASES {
            let manifest = manifest(release).to_string();
            simulation
                .control()
                .publish_release(manifest.as_bytes())
                .unwrap();
        }
        let mut lab = Self {
            simulation,
            cluster: configs[AGENT].cluster_id.clone(),
            node: configs[AGENT].node_name.clone(),
            desired: (Generation(0), RELEASES[0].1),
            state_dir,
            directory,
        };
        lab.set_document(RELEASES[0], &[]);
        lab
    }

    pub(crate) fn watcher(&mut self) -> &mut Watcher {
        self.simulation.observer_mut()
    }

    /// Each document changes a drop-in, and k3s may restart at any time.
    pub(crate) fn set_document(
        &mut self,
        (release, version): (&str, &'static str),
        addons: &[&str],
    ) {
        let addons: Vec<Value> = addons
            .iter()
            .map(|name| json!({"name": name, "enabled": true}))
            .collect();
        let document = json!({
            "release": release,
            "agent_version": version,
            "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 20 + self.desired.0.0, "ingress_mode": "bundled"},
            "maintenance_window": {
                "days": ["mon", "tue", "wed", "thu", "fri", "sat", "sun"],
                "start": "00:00", "duration_minutes": 1440, "time_zone": "UTC",
            },
            "secrets": {"hcloud_token": "canary-secret", "s3": bucket()},
            "addons": addons,
        });
        let document = serde_json::from_value(document).unwrap();
        let (set, _) = self
            .simulation
            .control()
            .set_desired(&self.cluster, document)
            .unwrap();
        self.desired = (set.generation, version);
    }

    pub(crate) fn post(&mut self, kind: &str, params: &Value) -> OperationId {
        let consent = json!({"by": "a test", "at": "2026-11-30T00:00:00Z", "text": "yes"});
        let input =
            json!({"kind": kind, "target": self.node, "params": params, "consent": consent});
        let input = serde_json::from_str(&input.to_string()).unwrap();
        let (posted, _) = self
            .simulation
            .control()
            .post_operation(&self.cluster, input)
            .unwrap();
        posted.id
    }

    pub(crate) fn operation(&self, id: &OperationId) -> OperationView {
        self.simulation.control().operation(id).unwrap()
    }

    /// Runs an operation that must succeed, and returns its result.
    pub(crate) fn operate(&mut self, kind: &str, params: &Value) -> Value {
        let id = self.post(kind, params);
        self.until(kind, 30, |lab| lab.operation(&id).ended_at.is_some());
        let view = json!(self.operation(&id));
        assert_eq!(view["state"], "succeeded", "{view:#}");
        view["result"].clone()
    }

    pub(crate) fn advance_ms(&mut self, ms: u64) {
        let until = self.simulation.now().plus_ms(ms);
        self.simulation.run_until(until).unwrap();
    }

    #[track_caller]
    pub(crate) fn until(
        &mut self,
        description: &str,
        minutes: u64,
        condition: impl Fn(&Self) -> bool,
    ) {
        const STEP_MS: u64 = 5_000;
        for _ in 0..minutes * MINUTE_MS / STEP_MS {
            self.advance_ms(STEP_MS);
            if condition(self) {
                return;
            }
        }
        panic!(
            "{description}: not within {minutes} minutes; {:#?}",
            self.report_of(AGENT)
        );
    }

    /// The last report that the portal has from an agent.
    pub(crate) fn report_of(&self, agent: usize) -> Option<Arc<SyncReport>> {
        let durable = self.simulation.durable(agent);
        let id = &durable.identity.as_ref()?.agent_id;
        self.simulation.control().agent(id).unwrap().last_report
    }

    /// Whether the portal sees the newest document in effect on every server, without any problem.
    pub(crate) fn has_converged(&self) -> bool {
        let (generation, version) = self.desired;
        let is_settled = |report: Arc<SyncReport>| {
            let mut states = report.addons.iter().map(|addon| &addon.state);
            report.document.result == DocumentResult::Applied
                && report.document.applied_generation == generation
                && report.agent_version.as_str() == version
                && states.all(|state| matches!(state, AddonState::Applied | AddonState::Removed))
                && !report.restart_pending
                && report.problems.is_empty()
        };
        let mut agents = 0..self.simulation.agent_count();
        let has_leader = agents
            .clone()
            .any(|agent| self.report_of(agent).is_some_and(|it| it.leader));
        has_leader
            && self.simulation.durable(AGENT).update.is_none()
            && agents.all(|agent| self.report_of(agent).is_some_and(is_settled))
    }

    #[track_caller]
    pub(crate) fn converge(&mut self) {
        self.until("the desired state", 30, Self::has_converged);
    }

    /// What `pbx-agent status` would print on the first server.
    pub(crate) fn health(&self) -> Health {
        // The simulated node keeps its private keys, so the stored state gets others.
        let (mut records, _) = Records::open(&self.state_dir).unwrap();
        let keys = records.add_keys([1; 32], [2; 32]).unwrap();
        let mut durable = (*self.simulation.durable(AGENT)).clone();
        if let Some(identity) = &mut durable.identity {
            identity.active.handle = keys;
        }
        records.store(&durable).unwrap();
        let config = "portal: https://portal.invalid\ncluster_id: c\nnode_name: n\nenrollment_token: t\n\
                      metadata_url: http://metadata.invalid/\n";
        let version = self.simulation.host(AGENT).agent_version().clone();
        let root = Root::new(self.directory.path());
        Health::of(
            &root,
            version,
            Ok(Config::parse(config, &Default::default()).unwrap()),
        )
        .unwrap()
    }

    /// The conditions in `status` that raise an alert.
    pub(crate) fn alerts(&self) -> Vec<Value> {
        let mut conditions = json!(self.health())["conditions"]
            .as_array()
            .unwrap()
            .clone();
        conditions.retain(|condition| condition["severity"] != "info");
        conditions
    }

    #[track_caller]
    pub(crate) fn assert_invariants(&self) {
        for report in self
            .simulation
            .observer()
            .checkers
            .reports(&BTreeSet::new())
        {
            assert_eq!(
                report.breaches, 0,
                "invariant {}: {:?}",
                report.number, report.broken
            );
        }
    }
}

pub(crate) fn bucket() -> Value {
    json!({"endpoint": "https://fsn1.example", "region": "fsn1", "bucket": "snapshots", "folder": "lab",
           "access_key": "canary-secret-id", "secret_key": "canary-secret-key"})
}

fn manifest((release, version): (&str, &str)) -> Value {
    let hash = |text: &str| Sha256Hex::of(format!("{release} {text}").as_bytes());
    let chart = |name: &str| {
        format!(
            "apiVersion: helm.cattle.io/v1\nkind: HelmChart\nmetadata: {{name: {name}, namespace: kube-system}}\n\
             spec: {{chart: {name}, targetNamespace: {name}}}\n"
        )
    };
    let platform = "---\napiVersion: platform.pbx.io/v1alpha1\nkind: Platform\nmetadata: {name: '{{ platform_name }}'}\n\
                    spec: {components: [database]}\n";
    json!({
        "version": release, "created_at": "2026-11-30T00:00:00Z", "floor": 12, "template_engine": "minijinja",
        "agent": {"version": version, "artifacts": [
            {"arch": "amd64", "url": "https://artifacts.invalid/agent", "sha256": hash("agent"), "size": 9_000_000},
        ]},
        "image": {"k3s_version": "v1.34.2+k3s1", "artifacts": [{
            "arch": "amd64", "url": "https://artifacts.invalid/image", "sha256": hash("download"), "size": 512_000_000,
            "entry": format!("pbx-{release}-amd64.efi"), "image_sha256": hash("booted"),
        }]},
        "addons": [
            {"name": "shop", "requires": [], "conflicts": [], "template": chart("shop"),
             "health": {"deployments": [{"namespace": "shop", "name": "web"}]}},
            {"name": "platform", "requires": [], "conflicts": [], "template": chart("platform") + platform, "health": null},
        ],
    })
}
