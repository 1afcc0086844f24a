//! Commands that report which fault rules acted on which requests, for `requests.csv`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{EmbeddedPortal, take_faults};
use crate::request_file::PortalFaults;
use crate::worker::Command;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct StartFaultLog;

impl Command<EmbeddedPortal> for StartFaultLog {
    type Response = ();

    async fn run(self, portal: &mut EmbeddedPortal) {
        portal.running.lock().await.start_fault_log();
    }
}

/// Returns the faults since the previous call.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct TakeFaults {
    /// The start of the run, on the system's monotonic clock.
    pub origin: Duration,
}

impl Command<EmbeddedPortal> for TakeFaults {
    type Response = PortalFaults;

    async fn run(self, portal: &mut EmbeddedPortal) -> PortalFaults {
        take_faults(&*portal.running.lock().await, self.origin)
    }
}
