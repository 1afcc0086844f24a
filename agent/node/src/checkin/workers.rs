//! Finds the nginx workers of earlier configurations, which stay until their last connection ends (SVC-16).

use std::fs;

use agent_core::internal::checkin::ManagedService;
use agent_drive::files::Root;
use protocol::checkin::Service;
use serde::{Deserialize, Serialize};

use crate::host::systemd::Units;

const TITLE: &[u8] = b"nginx: worker process is shutting down";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct OldWorkers {
    pub(super) pids: Vec<u32>,
    /// The sum of their resident heaps. Workers of one configuration share a part of that.
    pub(super) memory_bytes: u64,
}

impl OldWorkers {
    pub(super) async fn find(root: &Root, units: &Units) -> Self {
        // A unit that is not loaded has no processes, and a worker may exit at any time.
        let processes = units
            .processes(ManagedService::of(Service::Nginx).unit)
            .await;
        let read = |pid: u32, file: &str| {
            fs::read(root.path(format!("/proc/{pid}/{file}"))).unwrap_or_default()
        };
        let mut pids: Vec<_> = processes.unwrap_or_default().into_iter().collect();
        pids.retain(|pid| read(*pid, "cmdline").starts_with(TITLE));
        let kibibytes = pids.iter().filter_map(|pid| {
            let text = String::from_utf8(read(*pid, "status")).ok()?;
            let (_, rest) = text.split_once("\nRssAnon:")?;
            rest.split_whitespace().next()?.parse::<u64>().ok()
        });
        let memory_bytes = kibibytes.sum::<u64>() * 1024;
        Self { pids, memory_bytes }
    }
}
