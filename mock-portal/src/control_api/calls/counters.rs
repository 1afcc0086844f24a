//! Counters, and the reset that clears them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use portal_core::control::{CounterLine, Counters};
use protocol::endpoint::Endpoint;
use schemars::JsonSchema;
use serde::Serialize;

use crate::control_api::{
    CallResult, ControlApi, ControlRequest, json_response, json_with_changes,
};
use crate::journal::JournalUsage;
use crate::latency::LatencyLine;

/// The response of `GET /counters` and `POST /reset`.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct CountersView {
    /// Request outcomes at the portal and the Manager.
    #[serde(flatten)]
    pub counters: Counters,
    /// The portal's processing times.
    pub latencies: Vec<LatencyLine>,
    /// The journal's fill level.
    pub journal: JournalUsage,
    /// Accepted requests with anomalies, by flag.
    pub flagged: BTreeMap<&'static str, u64>,
    /// Agent connections since the server started.
    pub connections: ConnectionsView,
}

/// Connection counters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub(super) struct ConnectionsView {
    pub accepted: u64,
    pub open: u64,
    pub tls_full: u64,
    pub tls_resumed: u64,
    pub tls_failed: u64,
    pub broken: u64,
    pub out_of_descriptors: u64,
}

impl CountersView {
    /// Combines the portal's counters with the server's current statistics.
    fn new(api: &ControlApi, mut counters: Counters) -> Self {
        let check_ins = api.check_ins.by_status().into_iter();
        counters
            .answers
            .extend(check_ins.map(|(status, count)| CounterLine {
                endpoint: Some(Endpoint::CheckIn),
                status,
                code: None,
                count,
            }));
        let connections = &api.connections;
        Self {
            counters,
            latencies: api.latencies.lines(),
            journal: api.journal.usage(),
            flagged: api.journal.flagged(),
            connections: ConnectionsView {
                accepted: connections.accepted.load(Relaxed),
                open: connections.open.load(Relaxed),
                tls_full: connections.tls_full.load(Relaxed),
                tls_resumed: connections.tls_resumed.load(Relaxed),
                tls_failed: connections.tls_failed.load(Relaxed),
                broken: connections.broken.load(Relaxed),
                out_of_descriptors: connections.out_of_descriptors.load(Relaxed),
            },
        }
    }
}

pub(super) fn counters(api: &ControlApi, _: &ControlRequest) -> CallResult {
    json_response(&CountersView::new(api, api.control().counters()))
}

pub(super) fn reset(api: &ControlApi, _: &ControlRequest) -> CallResult {
    // Clearing a rule also ends the responses that it stalls.
    api.control().clear_faults();
    let (counters, changes) = api.control().reset();
    api.manager.reset();
    let view = CountersView::new(api, counters);
    api.journal.clear();
    api.latencies.clear();
    api.check_ins.clear();
    tracing::info!("reset");
    json_with_changes(&view, changes)
}
