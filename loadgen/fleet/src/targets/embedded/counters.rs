//! The portal's counters and CPU time.

use portal_core::control::{Control, Counters};
use protocol::outcome::Outcome;
use results::traffic::PortalCounters;
use serde::{Deserialize, Serialize};

use super::EmbeddedPortal;
use crate::usage::{self, ThreadGroup};
use crate::worker::Command;

/// The injection count of each fault rule, as portal counters.
pub(crate) fn injection_counters(control: Control<'_>) -> PortalCounters {
    PortalCounters {
        struck: control.injection_counts(),
        ..PortalCounters::default()
    }
}

/// Adds a portal's response counters to `sum`. Requests without a route have no endpoint and are
/// skipped.
pub(crate) fn add_response_counters(sum: &mut PortalCounters, counters: Counters) {
    for line in counters.answers {
        if let Some(endpoint) = line.endpoint {
            sum.received[endpoint] += line.count;
            if line.status != 0 {
                let outcome = line.code.map_or(Outcome::Ok, Outcome::Problem);
                sum.answered[endpoint][outcome] += line.count;
            }
        }
    }
}

/// Resets a portal, and adds its counters so far to `sum`.
pub(crate) fn reset_portal(control: Control<'_>, sum: &mut PortalCounters) {
    sum.add(&injection_counters(control));
    let (counters, _) = control.reset();
    add_response_counters(sum, counters);
}

/// Returns the portal's counters, including those from before resets and restarts.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Count;

impl Command<EmbeddedPortal> for Count {
    type Response = PortalCounters;

    async fn run(self, portal: &mut EmbeddedPortal) -> PortalCounters {
        let mut counters = portal.running.lock().await.counters();
        counters.add(&portal.counters_before_reset);
        counters
    }
}

/// Returns the CPU time of the portal's threads, in microseconds.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct CpuTime;

impl Command<EmbeddedPortal> for CpuTime {
    type Response = u64;

    async fn run(self, _: &mut EmbeddedPortal) -> u64 {
        usage::cpu_us(ThreadGroup::Portal)
    }
}
