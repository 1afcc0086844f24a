//! What fault rules say of connections before anybody knows whose they are: when the agents' address is closed, and which
//! connection meets TLS that is not as it should be.

use std::sync::Arc;
use std::time::Duration;

use portal_core::Portal;
use scenario::Fault;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::Clock;
use crate::serve::{Closed, ClosedTimes};
use crate::tls::{Certificate, TlsFaults};

/// The doors of the agents' address.
pub struct Doors {
    portal: Arc<Portal>,
    clock: Clock,
    closed: watch::Sender<Vec<Closed>>,
    speak_tls: bool,
}

impl Doors {
    /// Those of a portal, as its rules have them now; whether they speak TLS.
    pub fn new(portal: Arc<Portal>, clock: Clock, speak_tls: bool) -> Self {
        let doors = Self {
            speak_tls,
            portal,
            clock,
            closed: watch::channel(Vec::new()).0,
        };
        doors.look();
        doors
    }

    /// Whether connections are made with TLS.
    pub fn speak_tls(&self) -> bool {
        self.speak_tls
    }

    /// Fault rules may have changed.
    pub fn look(&self) {
        let (now, now_ms) = (Instant::now(), self.clock.now().monotonic_ms);
        let instant = |ms: u64| match ms.checked_sub(now_ms) {
            Some(to_come) => now + Duration::from_millis(to_come),
            None => now
                .checked_sub(Duration::from_millis(now_ms - ms))
                .unwrap_or(now),
        };
        let times = self.portal.closed_times().into_iter();
        let times: Vec<Closed> = times
            .map(|(from_ms, until_ms)| Closed {
                from: instant(from_ms),
                until: until_ms.map(instant),
            })
            .collect();
        if !times.is_empty() || !self.closed.borrow().is_empty() {
            self.closed.send_replace(times);
        }
    }

    /// When the address is closed.
    pub fn closed_times(&self) -> ClosedTimes {
        self.closed.subscribe()
    }

    /// What new connections meet in place of TLS with this certificate.
    pub fn tls(&self, right: &Certificate) -> TlsFaults {
        let (portal, clock) = (Arc::clone(&self.portal), self.clock);
        TlsFaults::new(right, move |from| {
            match portal.select_connection_fault(from, clock.now())? {
                Fault::Tls(fault) => Some(fault),
                _ => None,
            }
        })
    }
}

impl std::fmt::Debug for Doors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Doors").finish_non_exhaustive()
    }
}
