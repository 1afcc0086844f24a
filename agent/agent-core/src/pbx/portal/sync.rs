//! Schedules syncs and builds their reports (SYNC-1, SYNC-9).
//!
//! A cycle observes the node, sends a report and handles the response. Cycles never overlap. The
//! next is due one interval after the previous one *was due*, not after it ended, so that work does
//! not lengthen the period. Other sub-state machines handle the document and the operation in the
//! response, and the pacer delays the first report (SYNC-10).

use std::sync::Arc;

use protocol::id::AgentVersion;
use protocol::mutant;
use protocol::pbx::ProtocolVersion;
use protocol::pbx::sync::{
    AddonReport, ApiState, DocumentReport, LastError, OperationReport, SyncReport, UpdateReport,
};
use protocol::time::Timestamp;

use super::pacing::{BadRequest, RequestHistory};
use crate::machine::{Wake, WakeReason};
use crate::pbx::host::facts::Observation;
use crate::pbx::state::shared::Shared;
use crate::seed::{Purpose, Seed, SeededRng};
use crate::time::Monotonic;

/// The sub-state machine that sends reports.
#[derive(Debug)]
pub(crate) struct SyncScheduler {
    due: Monotonic,
    /// When the current cycle was due.
    intended: Monotonic,
    jitter: SeededRng,
    /// The number of reports built by this process.
    sequence: u64,
    /// The report to send or to resend unchanged. `None` between cycles.
    report: Option<Arc<SyncReport>>,
    pub(crate) history: RequestHistory,
    /// The error of repeatedly rejected reports, to include in the next one (ANS-2).
    last_error: Option<Box<LastError>>,
}

/// The parts of a report that other sub-state machines provide.
#[derive(Debug)]
pub(crate) struct ReportContents {
    pub(crate) leader: bool,
    pub(crate) rolled_back_from: Option<AgentVersion>,
    pub(crate) document: DocumentReport,
    pub(crate) addons: Arc<[AddonReport]>,
    pub(crate) operation: Option<OperationReport>,
    pub(crate) problems: Vec<String>,
    pub(crate) keys_created_at: Timestamp,
}

impl SyncScheduler {
    /// The first sync is due immediately. The pacer adds the startup delay (SYNC-10).
    pub(crate) fn boot(seed: Seed, shared: &Shared) -> Self {
        Self {
            due: shared.now.monotonic,
            intended: shared.now.monotonic,
            jitter: seed.child(Purpose::SyncJitter),
            sequence: 0,
            report: None,
            history: RequestHistory::default(),
            last_error: None,
        }
    }

    /// When the next cycle is due.
    pub(crate) fn wake(&self) -> Wake {
        Wake {
            at: self.due,
            why: WakeReason::SyncDue,
        }
    }

    /// Makes the next cycle due immediately, after an enrollment (SYNC-10).
    pub(crate) fn due_now(&mut self, shared: &Shared) {
        self.due = shared.now.monotonic;
    }

    /// Returns the report for the cycle that was due at `intended`; `None` until the node has been
    /// observed.
    pub(crate) fn pending_report(&mut self, intended: Monotonic) -> Option<Arc<SyncReport>> {
        self.intended = intended;
        self.report.clone()
    }

    /// Builds a new report from an observation.
    pub(crate) fn build_report(
        &mut self,
        shared: &Shared,
        observation: Observation,
        contents: ReportContents,
    ) {
        if mutant!("syncs-only-with-an-api") && observation.k3s.api == ApiState::Down {
            self.due = shared
                .now
                .monotonic
                .plus_ms(shared.facts.limits.sync_interval_ms);
            return;
        }

        self.sequence += 1;
        self.history = RequestHistory::default();

        let facts = &shared.facts;
        self.report = Some(Arc::new(SyncReport {
            protocol: ProtocolVersion::CURRENT,
            sequence: self.sequence,
            agent_version: facts.agent_version.clone(),
            arch: facts.arch,
            node_name: facts.config.node_name.clone(),
            boot: observation.boot,
            k3s: observation.k3s,
            leader: contents.leader,
            document: contents.document,
            addons: contents.addons,
            operation: contents.operation,
            update: UpdateReport {
                running: facts.agent_version.clone(),
                rolled_back_from: contents.rolled_back_from,
            },
            restart_pending: observation.restart_pending,
            clock_offset_ms: shared.clock_offset_ms,
            keys_created_at: contents.keys_created_at,
            last_error: self.last_error.as_deref().cloned(),
            problems: contents.problems,
        }));
    }

    /// Ends a successful cycle. The next is due one interval after this one was, or immediately if
    /// that time has passed (SYNC-9).
    pub(crate) fn handle_success(&mut self, shared: &Shared) {
        self.report = None;
        self.last_error = None;
        let limits = &shared.facts.limits;
        let jitter_ms = limits.sync_jitter_ms.min(limits.sync_interval_ms);
        let early_ms = jitter_ms * (1 + u64::from(mutant!("syncs-too-often")));
        let shortest_ms = limits.sync_interval_ms - early_ms;
        let interval_ms = self
            .jitter
            .between(shortest_ms, shortest_ms + 2 * jitter_ms);
        let counts_from_end = mutant!("counts-from-the-end-of-a-sync");
        let since = if counts_from_end {
            shared.now.monotonic
        } else {
            self.intended
        };
        self.due = since.plus_ms(interval_ms).max(shared.now.monotonic);
    }

    /// Schedules the same report to be resent with the next timestamp (ANS-3).
    pub(crate) fn resend(&mut self, shared: &Shared) {
        self.due = shared.now.monotonic;
    }

    /// Handles a 400 response. The report is resent byte for byte. After the third rejection, it is
    /// replaced by a new report that mentions the error (ANS-2).
    pub(crate) fn handle_bad_request(&mut self, shared: &Shared, bad_request: BadRequest) {
        if bad_request.is_final() {
            self.report = None;
            let previous_count = self.last_error.take().map_or(0, |last| last.count);
            self.last_error = Some(Box::new(LastError {
                code: bad_request.code,
                count: previous_count.saturating_add(bad_request.times),
            }));
        }
        self.due = shared.now.monotonic;
    }

    /// Handles any other failure. A new report is sent once the pacer allows it.
    pub(crate) fn handle_failure(&mut self, shared: &Shared) {
        self.report = None;
        self.due = shared.now.monotonic;
    }
}
