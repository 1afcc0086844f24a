//! The state shared by all sub-state machines: settings, journal, log events and time.

use std::collections::VecDeque;
use std::sync::Arc;

use protocol::pbx::sync::{BootReport, UnitState};
use protocol::seal::Sealed;
use protocol::time::Timestamp;

use super::durable::{Durable, StepData};
use super::duty::Duty;
use crate::duties::Duties;
use crate::journal::Journal;
use crate::log_event::LogEvent;
use crate::machine::FieldPath;
use crate::pbx::host::facts::{BootFacts, Observation};
use crate::time::{Monotonic, Now};

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) facts: BootFacts,
    pub(crate) journal: Journal<Durable>,
    /// Log events that have not been emitted yet.
    pub(crate) log_events: VecDeque<LogEvent>,
    /// The time of the current input.
    pub(crate) now: Now,
    /// The time of the previous input.
    pub(crate) previous_input_at: Monotonic,
    /// When this process of the agent started.
    started_at: Monotonic,
    /// The relevant parts of the last observation; `None` before the first.
    pub(crate) conditions: Option<Conditions>,
    /// When the wait for a start of k3s began: this agent restarted it, completed its enrollment
    /// between two syncs, or lost the API in a step. Cleared once the Kubernetes API is observed to
    /// be up.
    pub(crate) k3s_restarted_at: Option<Monotonic>,
    /// The portal's time minus the uncorrected clock. Only the pacer changes it (ANS-5).
    pub(crate) clock_offset_ms: i64,
    /// When the last response arrived that clearly came from the portal.
    pub(crate) last_response_at: Option<Monotonic>,
    /// Whether the rest of the document waits for the self-update (SYNC-2).
    pub(crate) update_comes_first: bool,
    /// The self-update's error, which is reported as a failed part of the document.
    pub(crate) update_error: Option<Box<str>>,
    /// Whether this agent is the leader, as of the current input (SYNC-6).
    pub(crate) leadership: Leadership,
    /// The portal's time in the last sync response, and when that arrived.
    pub(crate) last_portal_time: Option<PortalTime>,
    /// The recent failures of recurring work (FAIL-8).
    pub(crate) duties: Duties<Duty>,
}

/// The portal's time in a sync response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PortalTime {
    pub(crate) time: Timestamp,
    pub(crate) received_at: Monotonic,
}

/// Whether this agent is the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leadership {
    /// The Lease has not been read yet, or it may be that no server holds it.
    Unknown,
    Leader,
    Follower,
}

/// The parts of an observation that affect decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Conditions {
    /// Whether the Kubernetes API responds (FAIL-2).
    pub(crate) api_is_up: bool,
    /// Whether systemd is starting k3s, or is about to start it again after an exit.
    pub(crate) is_k3s_activating: bool,
    /// Whether a drop-in was written that k3s has not read yet (SYNC-5).
    pub(crate) restart_pending: bool,
    /// The running upgrade's entry was booted, but the image's hash differs from the manifest's
    /// (OP-6).
    pub(crate) is_wrong_image: bool,
}

impl Conditions {
    pub(crate) fn of(observation: &Observation, durable: &Durable) -> Self {
        Self {
            is_wrong_image: is_wrong_image(durable, &observation.boot),
            api_is_up: observation.api_is_up(),
            is_k3s_activating: observation.k3s.unit == UnitState::Activating,
            restart_pending: observation.restart_pending,
        }
    }
}

/// Whether the node booted the running upgrade's entry with an image other than the manifest's.
fn is_wrong_image(durable: &Durable, boot: &BootReport) -> bool {
    let Some(StepData::ClusterUpgrade(upgrade)) = durable.operation.as_ref().map(|it| &it.data)
    else {
        return false;
    };
    upgrade
        .image
        .as_ref()
        .is_some_and(|image| image.entry == boot.entry && image.image_sha256 != boot.image_sha256)
}

impl Shared {
    pub(crate) fn boot(durable: Arc<Durable>, facts: BootFacts, now: Now) -> Self {
        Self {
            facts,
            journal: Journal::boot(durable),
            log_events: VecDeque::new(),
            conditions: None,
            k3s_restarted_at: None,
            now,
            previous_input_at: now.monotonic,
            started_at: now.monotonic,
            clock_offset_ms: 0,
            last_response_at: None,
            update_comes_first: false,
            update_error: None,
            leadership: Leadership::Unknown,
            last_portal_time: None,
            duties: Duties::default(),
        }
    }

    /// Whether this agent may change the cluster's configuration: it is the leader, and the
    /// Kubernetes API is up (SYNC-6).
    pub(crate) fn may_change_cluster(&self) -> bool {
        self.api_is_up() && self.leadership == Leadership::Leader
    }

    /// Whether the Kubernetes API responded at the last observation.
    pub(crate) fn api_is_up(&self) -> bool {
        self.conditions
            .is_some_and(|conditions| conditions.api_is_up)
    }

    /// Records a failed attempt at a duty (FAIL-8).
    pub(crate) fn fail_duty(&mut self, duty: Duty, error: &str) {
        self.duties
            .fail(duty, error, self.now.monotonic, &self.facts.limits);
    }

    /// The wall-clock time, corrected by the offset to the portal.
    pub(crate) fn time(&self) -> Timestamp {
        self.now.wall.corrected(self.clock_offset_ms)
    }

    /// Whether the Kubernetes API is down because of a recent restart.
    pub(crate) fn is_k3s_starting(&self) -> bool {
        let elapsed_ms = |at| self.now.monotonic.since(at).as_millis();
        self.k3s_restarted_at
            .is_some_and(|at| elapsed_ms(at) < u128::from(self.start_wait_ms()))
    }

    /// Whether k3s is still starting shortly after the agent's own start, as it is after a reboot.
    /// An unfinished enrollment has its own time limit (ENR-13).
    pub(crate) fn is_k3s_booting(&self) -> bool {
        let is_activating = self
            .conditions
            .is_some_and(|conditions| conditions.is_k3s_activating);
        is_activating
            && self.journal.enrollment.is_none()
            && self.now.monotonic < self.started_at.plus_ms(self.start_wait_ms())
    }

    /// How long an operation waits for a start of k3s. Only five minutes, because it blocks a
    /// restore meanwhile.
    pub(crate) fn start_wait_ms(&self) -> u64 {
        self.facts.limits.long_task_ms_max / 6
    }

    /// Whether the portal has responded recently.
    pub(crate) fn has_recent_response(&self) -> bool {
        let elapsed_ms = |at| self.now.monotonic.since(at).as_millis();
        self.last_response_at
            .is_some_and(|at| elapsed_ms(at) <= u128::from(self.facts.limits.response_age_ms_max))
    }

    /// The portal's time, advanced by the monotonic clock so that wall-clock changes do not affect
    /// it. `None` if it is unknown or stale (SYNC-5).
    pub(crate) fn portal_time(&self) -> Option<Timestamp> {
        let PortalTime { time, received_at } = self.last_portal_time?;
        let since_ms = u64::try_from(self.now.monotonic.since(received_at).as_millis()).ok()?;
        (since_ms <= self.facts.limits.portal_time_ms_max)
            .then(|| Timestamp::from_unix_ms(time.unix_ms().saturating_add_unsigned(since_ms)))
    }

    pub(crate) fn log(&mut self, event: LogEvent) {
        self.log_events.push_back(event);
    }

    /// Pops the next log event. An empty queue is freed, because most agents log nothing most of
    /// the time.
    pub(crate) fn next_log_event(&mut self) -> Option<LogEvent> {
        let event = self.log_events.pop_front();
        if event.is_none() && self.log_events.capacity() > 0 {
            self.log_events = VecDeque::new();
        }
        event
    }
}

/// Converts sealed values and their paths for an [`Action::Open`](crate::machine::Action::Open).
pub(crate) fn sealed_values(values: Vec<(String, &Sealed)>) -> Vec<(FieldPath, Sealed)> {
    values
        .into_iter()
        .map(|(path, sealed)| (FieldPath(path), sealed.clone()))
        .collect()
}
