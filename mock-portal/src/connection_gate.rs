//! Connection-level faults, which apply before the agent is identified: closing the agent port and
//! TLS faults.

use std::sync::Arc;
use std::time::Duration;

use portal_core::Portal;
use scenario::fault::Fault;
use scenario::fault_family;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::Clock;
use crate::serve::ClosedInterval;
use crate::serve::listener::ClosedTimes;
use crate::tls::{Certificate, TlsFaults};

/// Applies a portal's connection-level fault rules to the agent listener.
pub struct ConnectionGate {
    portal: Arc<Portal>,
    clock: Clock,
    closed: watch::Sender<Vec<ClosedInterval>>,
    uses_tls: bool,
}

impl ConnectionGate {
    /// Creates a gate from the portal's current fault rules.
    pub fn new(portal: Arc<Portal>, clock: Clock, uses_tls: bool) -> Self {
        let gate = Self {
            uses_tls,
            portal,
            clock,
            closed: watch::channel(Vec::new()).0,
        };
        gate.refresh();
        gate
    }

    pub fn uses_tls(&self) -> bool {
        self.uses_tls
    }

    /// Recomputes when the port is closed. Call this after the fault rules may have changed.
    pub(crate) fn refresh(&self) {
        let now = Instant::now();
        let now_ms = self.clock.now().monotonic_ms;
        let instant = |ms: u64| match ms.checked_sub(now_ms) {
            Some(remaining_ms) => now + Duration::from_millis(remaining_ms),
            None => now
                .checked_sub(Duration::from_millis(now_ms - ms))
                .unwrap_or(now),
        };
        let intervals: Vec<ClosedInterval> = self
            .portal
            .closed_times()
            .into_iter()
            .map(|(from_ms, until_ms)| ClosedInterval {
                from: instant(from_ms),
                until: until_ms.map(instant),
            })
            .collect();
        if !intervals.is_empty() || !self.closed.borrow().is_empty() {
            self.closed.send_replace(intervals);
        }
    }

    /// Subscribes to the intervals in which the port is closed.
    pub fn closed_times(&self) -> ClosedTimes {
        self.closed.subscribe()
    }

    /// Returns the TLS faults for new connections. Faulty certificates are derived from
    /// `certificate`.
    pub fn tls(&self, certificate: &Certificate) -> TlsFaults {
        let portal = Arc::clone(&self.portal);
        let clock = self.clock;
        TlsFaults::new(certificate, move |peer| {
            match portal.connection_fault(peer, clock.now())? {
                Fault::Tls(fault) => Some(fault),
                // The listener is closed, so there is no handshake.
                Fault::Refuse => None,
                fault_family!(processing | replacement | content | encoding | delivery | node) => {
                    None
                }
            }
        })
    }
}

impl std::fmt::Debug for ConnectionGate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConnectionGate").finish_non_exhaustive()
    }
}
