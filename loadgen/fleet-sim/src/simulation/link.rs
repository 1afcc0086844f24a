//! An agent's connection to the portal or the Manager, and its call in flight.

use core::net::Ipv4Addr;

use agent_core::machine::Ticket;
use portal_core::fault::RequestFaults;

use super::Simulation;
use super::rng::{Purpose, SeededRng};

/// The network state of a pbx node or a check-in host.
pub(super) struct Link {
    /// The source address of its connections.
    pub(super) address: Ipv4Addr,
    pub(super) has_connection: bool,
    /// The call in flight.
    pub(super) pending_call: Option<Ticket>,
    /// The request that the portal is holding without a response.
    pub(super) held: Option<HeldRequest>,
    pub(super) latency_rng: SeededRng,
}

/// A request that the portal is holding.
#[derive(Debug)]
pub(super) struct HeldRequest {
    pub(super) ticket: Ticket,
    /// The faults that hold the request indefinitely. `None` if it is only delayed.
    pub(super) hang_faults: Option<Box<RequestFaults>>,
}

impl Link {
    pub(super) fn new(seed: u64, agent: u64, address: Ipv4Addr) -> Self {
        Self {
            address,
            has_connection: false,
            pending_call: None,
            held: None,
            latency_rng: SeededRng::new(seed, agent, Purpose::Latency),
        }
    }

    /// Closes the connection and abandons the call in flight.
    pub(super) fn close(&mut self) {
        self.has_connection = false;
        self.pending_call = None;
        self.held = None;
    }
}

/// The state that agents of both protocols have. Hosts are numbered after the nodes.
impl<O> Simulation<O> {
    pub(super) fn is_host(&self, agent: usize) -> bool {
        agent >= self.nodes.len()
    }

    pub(super) fn link(&mut self, agent: usize) -> &mut Link {
        match agent.checked_sub(self.nodes.len()) {
            None => &mut self.nodes[agent].link,
            Some(host) => &mut self.hosts[host].link,
        }
    }

    /// The number of an agent's current or next boot.
    pub(super) fn boot_of(&self, agent: usize) -> u32 {
        match agent.checked_sub(self.nodes.len()) {
            None => self.nodes[agent].boot,
            Some(host) => self.hosts[host].boot,
        }
    }

    /// Records that a fault affects an agent now. Only the invariants of pbx agents need this.
    pub(super) fn mark_faulted(&mut self, agent: usize) {
        if let Some(node) = self.nodes.get_mut(agent) {
            node.last_fault = node.last_fault.max(Some(self.clock.now()));
        }
    }
}
