//! The description of one node, and its addition to a simulation.

use core::net::Ipv4Addr;
use std::sync::Arc;

use agent_core::pbx::facts::BootFacts;
use agent_core::seed::Seed;
use agent_core::time::Monotonic;

use super::events::EventKind;
use super::lifecycle::SimNode;
use super::{Observer, Simulation};
use crate::clock::NodeClock;
use crate::host::{Server, SimHost};

/// A node to add to a simulation.
#[derive(Debug, Clone)]
pub struct NodeSpec {
    /// The agent's boot facts. Later boots omit the token once it has been dropped.
    pub facts: BootFacts,
    /// The simulated server. Nodes whose facts have the same cluster ID share a cluster.
    pub server: Server,
    /// The source address of the node's connections.
    pub address: Ipv4Addr,
    pub clock: NodeClock,
    /// When the node is first powered on.
    pub starts_at: Monotonic,
    /// The source of per-boot randomness. Defaults to the simulation's seed.
    pub starts: Option<Arc<dyn BootRandomness>>,
}

/// The random values of each of a node's boots, which are numbered from 0.
pub trait BootRandomness: std::fmt::Debug + Send + Sync {
    /// The seed of the agent's engine.
    fn seed(&self, start: u32) -> Seed;

    /// From power on to the agent's start, in milliseconds.
    fn boot_ms(&self, start: u32) -> u64;
}

impl<O: Observer> Simulation<O> {
    /// Adds a node and returns its agent's index.
    ///
    /// # Panics
    /// If a check-in host has been added.
    pub fn add(&mut self, spec: NodeSpec) -> usize {
        let NodeSpec {
            facts,
            server,
            address,
            clock,
            starts_at,
            starts,
        } = spec;
        assert!(self.hosts.is_empty(), "add pbx nodes before check-in hosts");
        let agent = self.nodes.len();
        let cluster = self
            .clusters
            .entry(facts.config.cluster_id.clone())
            .or_default();
        let host = SimHost::new(server, Arc::clone(cluster));
        let mut node = SimNode::new(self.settings.seed, agent as u64, facts, host, clock, starts);
        node.starts_at = starts_at;
        node.link.address = address;
        let boot_ms = node.boot_ms(self.settings.boot_ms);
        self.nodes.push(node);
        self.schedule_at(agent, starts_at.plus_ms(boot_ms), EventKind::PowerOn);
        agent
    }
}
