//! Populations of nodes that differ only in their randomly drawn properties.

use core::net::Ipv4Addr;
use std::ops::Range;
use std::sync::Arc;

use agent_core::limits::Limits;
use agent_core::pbx::facts::{BootFacts, Config};
use agent_core::time::Monotonic;
use portal_core::control::{ControlError, TokensInput};
use protocol::hash::Sha256Hex;
use protocol::id::{AgentVersion, Arch, ClusterId, EntryName, NodeName, ServerId};
use protocol::pbx::sync::BootReport;
use protocol::verified::ReleaseKeys;

use super::observer::Observer;
use super::rng::{Purpose, SeededRng, UniformRange};
use super::{NodeSpec, Simulation, release_keys};
use crate::clock::NodeClock;
use crate::host::{Costs, Quirks, Server};

/// A population of similar nodes.
#[derive(Debug, Clone)]
pub struct Nodes {
    /// The prefix of cluster and node names. Letters and digits only, and unique within a
    /// simulation.
    pub name: &'static str,
    pub count: u32,
    /// The number of nodes in each cluster.
    pub servers_per_cluster: u32,
    /// The period over which the first boots are spread, in milliseconds.
    pub arrival_ms: u64,
    /// The maximum wall clock offset in either direction, in milliseconds.
    pub clock_offset_ms_max: u64,
    /// The maximum wall clock drift in either direction, in parts per million.
    pub clock_drift_ppm_max: u64,
    /// The agents' timing limits.
    pub limits: Arc<Limits>,
    /// The durations of tasks.
    pub costs: Arc<Costs>,
    /// The nodes' defects.
    pub quirks: Arc<Quirks>,
}

impl Nodes {
    /// `count` single-node clusters with accurate clocks that boot within the first 30 seconds.
    pub fn new(count: u32) -> Self {
        Self {
            name: "sim",
            count,
            servers_per_cluster: 1,
            arrival_ms: 30_000,
            clock_offset_ms_max: 0,
            clock_drift_ppm_max: 0,
            limits: Arc::new(Limits::REAL),
            costs: Arc::default(),
            quirks: Arc::default(),
        }
    }

    /// Adds the nodes to a simulation, each with an enrollment token, and returns their indices.
    ///
    /// # Errors
    /// If the portal does not issue the tokens.
    pub fn add_to<W>(
        &self,
        simulation: &mut Simulation<impl Observer + AsMut<Vec<W>>>,
        mut watch: impl FnMut(usize, &NodeSpec) -> W,
    ) -> Result<Range<usize>, ControlError> {
        let (issued, _) = simulation.control().make_tokens(&TokensInput {
            cluster_id: ClusterId::new(format!("clu_{}", self.name))
                .expect("letters, digits and an underscore form a valid ID"),
            node_name: NodeName::new(format!("{}-node", self.name))
                .expect("letters, digits and a hyphen form a valid name"),
            server_id: None,
            boot_image_sha256: None,
            expires_in_seconds: None,
            count: Some(self.count),
            first: None,
            servers_per_cluster: Some(self.servers_per_cluster),
        })?;
        let release_keys = Arc::new(release_keys(&simulation.portal));
        let first = simulation.agent_count();
        for token in issued.tokens {
            let config = Config {
                cluster_id: token.cluster_id,
                node_name: token.node_name,
                token: Some(token.token),
            };
            let spec = self.node_spec(simulation, config, &release_keys);
            let watch = watch(simulation.agent_count(), &spec);
            simulation.observer_mut().as_mut().push(watch);
            simulation.add(spec);
        }
        Ok(first..simulation.agent_count())
    }

    fn node_spec<W>(
        &self,
        simulation: &Simulation<W>,
        config: Config,
        release_keys: &Arc<ReleaseKeys>,
    ) -> NodeSpec {
        let settings = &simulation.settings;
        let index = simulation.nodes.len() as u64;
        let mut rng = SeededRng::new(settings.seed, index, Purpose::Node);
        let mut signed_within = |max: u64| {
            let drawn = rng.within(UniformRange::new(0, 2 * max));
            drawn.cast_signed() - max.cast_signed()
        };
        let offset_ms = signed_within(self.clock_offset_ms_max);
        let drift_ppm = signed_within(self.clock_drift_ppm_max);

        let agent_version = AgentVersion::new("1.4.0").expect("the version is valid");
        let server = Server {
            node: config.node_name.clone(),
            cluster: config.cluster_id.clone(),
            faults: settings.node_faults.clone(),
            id: ServerId(index + 1),
            boot: BootReport {
                image_sha256: Sha256Hex::of(b"the image of every simulated node"),
                entry: EntryName::new("pbx-2026.11.1-amd64.efi").expect("the entry name is valid"),
            },
            k3s_version: "v1.34.1+k3s1".to_owned(),
            costs: Arc::clone(&self.costs),
            key_seed: rng.draw(),
            agent_version: agent_version.clone(),
            quirks: Arc::clone(&self.quirks),
        };

        NodeSpec {
            facts: BootFacts {
                config,
                agent_version,
                rolled_back_from: None,
                arch: Arch::Amd64,
                limits: Arc::clone(&self.limits),
                release_keys: Arc::clone(release_keys),
            },
            server,
            address: Ipv4Addr::from_bits(index as u32 + 1),
            clock: NodeClock::skewed(settings.started_at, offset_ms, drift_ppm),
            starts_at: Monotonic::from_ms(rng.within(UniformRange::new(0, self.arrival_ms))),
            starts: None,
        }
    }
}
