//! Writes the files in `/run` from which `status` learns about the running agent.

use std::fs;
use std::mem;
use std::sync::Arc;

use agent_core::log_event::LogEvent;
use agent_core::machine::{Action, Input, Ticket, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::{Durable, IdleReason};
use agent_core::port::Watch;
use agent_core::time::Now;
use agent_drive::files::Root;
use protocol::id::KeyId;
use protocol::pbx::call::{Reply, Request, ResponseBody};
use protocol::pbx::sync::{ApiState, SyncReport};
use protocol::text::printable;
use protocol::time::Timestamp;

use super::phase::{Phase, PhaseFile};
use super::progress::{Latest, PROGRESS, Progress};
use super::{FAILURE, Heartbeat, LastSync, REPORT};
use crate::{process_file, run_file};

/// Writes the last successful sync report, the last failure and the agent's phase to files for
/// `status`.
#[derive(Debug)]
pub struct StatusWriter {
    root: Root,
    in_flight: Option<(Ticket, Arc<SyncReport>)>,
    phase: Phase,
    phase_file: Option<PhaseFile>,
    /// The agent goes idle after its first request, unless the portal has lifted the revocation
    /// (ANS-4).
    rechecks_revocation: bool,
    progress: Progress,
    /// The problems in the latest observation.
    host_problems: Vec<String>,
    /// Written after the progress that its response causes, so that `status` never pairs it with an
    /// earlier document.
    unwritten_sync: Option<LastSync>,
    /// The number of the latest report, which may be sent more than once.
    sequence: u64,
    /// The parts of that report, until the engine's duties are added to them.
    unwritten_latest: Option<Latest>,
    is_updating: bool,
    /// Whether the latest sync of this process succeeded.
    is_synced: bool,
    heartbeat: Option<Arc<Heartbeat>>,
}

impl Drop for StatusWriter {
    fn drop(&mut self) {
        self.write_sync();
        self.set_waiting(false);
    }
}

impl StatusWriter {
    pub fn of(root: &Root) -> Self {
        let phase_file = PhaseFile::create(root).inspect_err(|error| {
            tracing::warn!("cannot create the file that `status --wait` needs: {error}");
        });
        let mut writer = Self {
            root: root.clone(),
            in_flight: None,
            phase: Phase::Working,
            phase_file: phase_file.ok(),
            rechecks_revocation: false,
            progress: Progress::default(),
            host_problems: Vec::new(),
            unwritten_sync: None,
            sequence: 0,
            unwritten_latest: None,
            is_updating: false,
            is_synced: false,
            heartbeat: None,
        };
        writer.clear_failure();
        let _ = fs::remove_file(root.path(PROGRESS));
        writer
    }

    /// Also tells `heartbeat` what the agent is doing.
    #[must_use]
    pub fn with_heartbeat(mut self, heartbeat: Arc<Heartbeat>) -> Self {
        self.heartbeat = Some(heartbeat);
        self
    }

    /// Publishes the release keys that this process trusts.
    #[must_use]
    pub fn with_release_keys(mut self, keys: impl IntoIterator<Item = KeyId>) -> Self {
        self.progress.release_keys = Some(keys.into_iter().collect());
        process_file::write(&self.root, PROGRESS, &self.progress);
        self
    }

    /// For a process that stays idle without running the engine.
    pub fn idle(root: &Root) -> Self {
        let mut writer = Self::of(root);
        writer.phase = Phase::Idle;
        writer.write_phase();
        writer
    }

    /// Best effort: `status` works without these files.
    fn write(&self, path: &str, content: &[u8]) {
        let _ = run_file::write(&self.root, path, content);
    }

    /// A failed write is repeated after the next input.
    fn write_phase(&mut self) {
        if let Some(file) = &mut self.phase_file {
            let _ = file.write(self.phase);
        }
    }

    /// Gives the time of the next attempt, because the file is read long after it was written.
    fn write_retry(&mut self, cause: &str, now: Now, wait_ms: u64) {
        let at = Timestamp::from_unix_ms(now.wall.unix_ms().saturating_add_unsigned(wait_ms));
        let cause = printable(cause);
        self.write(FAILURE, format!("{cause}; next attempt at {at}").as_bytes());
        self.progress.request_failure = Some(cause);
        process_file::write(&self.root, PROGRESS, &self.progress);
    }

    fn clear_failure(&mut self) {
        if self.progress.request_failure.take().is_some() {
            process_file::write(&self.root, PROGRESS, &self.progress);
        }
        let _ = fs::remove_file(self.root.path(FAILURE));
    }

    fn write_latest(&mut self) {
        let Some(latest) = self.unwritten_latest.take() else {
            return;
        };
        let previous = self.progress.latest.as_ref();
        if previous == Some(&latest) {
            return;
        }
        // The engine has no log event for a duty, and does not log a failed request for the Lease.
        for duty in &latest.duties {
            if previous.is_none_or(|previous| !previous.duties.contains(duty)) {
                tracing::warn!("{}", duty.message);
            }
        }
        self.progress.latest = Some(latest);
        process_file::write(&self.root, PROGRESS, &self.progress);
    }

    fn write_restart_wait(&mut self, until: Option<Timestamp>) {
        if mem::replace(&mut self.progress.restart_waits_until, until) != until {
            process_file::write(&self.root, PROGRESS, &self.progress);
        }
    }

    fn write_sync(&mut self) {
        let Some(last_sync) = self.unwritten_sync.take() else {
            return;
        };
        // The portal accepts this version, and nothing is being retried. A ban is in the stored
        // state.
        if !self.is_updating && self.progress.update_failure.take().is_some() {
            process_file::write(&self.root, PROGRESS, &self.progress);
        }
        let text = serde_json::to_vec(&last_sync).expect("a report serializes to JSON");
        self.write(REPORT, &text);
    }

    fn set_waiting(&self, is_waiting: bool) {
        if let Some(heartbeat) = &self.heartbeat {
            heartbeat.set_waiting(is_waiting);
        }
    }

    fn handle_state(&mut self, durable: &Durable) {
        self.is_updating = durable.update.is_some();
        if let Some(heartbeat) = &self.heartbeat {
            heartbeat.set_operation(durable.operation.is_some());
        }
    }

    fn handle_event(&mut self, now: Now, event: &LogEvent) {
        if self.progress.handle_event(event) {
            process_file::write(&self.root, PROGRESS, &self.progress);
        }
        match event {
            LogEvent::BackedOff {
                endpoint,
                status,
                why,
                failures,
                wait_ms,
            } => {
                let status = status.map(|it| format!(" {it}")).unwrap_or_default();
                let cause =
                    format!("{endpoint} failed{status}: {why} (consecutive failures: {failures})");
                self.write_retry(&cause, now, *wait_ms);
            }
            LogEvent::PortalWait {
                endpoint,
                status,
                wait_ms,
                ..
            } => {
                let cause = format!("{endpoint} failed {status}: the portal sent Retry-After");
                self.write_retry(&cause, now, *wait_ms);
            }
            LogEvent::Booted { idle: Some(_), .. }
            | LogEvent::NoToken
            | LogEvent::EnrollmentGivenUp { .. }
            | LogEvent::Revoked { .. } => self.phase = Phase::Idle,
            LogEvent::RevocationLifted if self.phase == Phase::Idle => self.phase = Phase::Working,
            _ => {}
        }
    }
}

impl Watch<Agent> for StatusWriter {
    fn boot(&mut self, _: Now, durable: &Durable) {
        self.rechecks_revocation = matches!(durable.idle, Some(IdleReason::Revoked { .. }));
        self.handle_state(durable);
    }

    fn action(&mut self, now: Now, action: &Action<Agent>) {
        match action {
            Action::Observe(_) => self.set_waiting(true),
            Action::Store(_, durable) => self.handle_state(durable),
            Action::Call(ticket, call) => {
                self.set_waiting(true);
                if let Request::Sync(report) = &call.request {
                    self.in_flight = Some((*ticket, Arc::clone(report)));
                    if mem::replace(&mut self.sequence, report.sequence) != report.sequence {
                        self.unwritten_latest = Some(Latest::of(report, &self.host_problems));
                    }
                }
            }
            Action::Note(event) => self.handle_event(now, event),
            _ => {}
        }
    }

    fn input(&mut self, _: Now, input: &Input<Agent>) {
        if matches!(input, Input::Observed(..) | Input::Reply(..)) {
            self.set_waiting(false);
        }
        if let Input::Observed(_, observation) = input {
            self.host_problems.clone_from(&observation.problems);
        }
        let Input::Reply(ticket, reply) = input else {
            return;
        };
        self.clear_failure();
        let Some((_, report)) = self.in_flight.take_if(|(sent, _)| sent == ticket) else {
            return;
        };
        self.phase = if mem::take(&mut self.rechecks_revocation) {
            Phase::Idle
        } else {
            Phase::Working
        };
        let Ok(Reply::Done(ResponseBody::Sync(response))) = reply else {
            self.is_synced = false;
            return;
        };
        // Only the first success after a start or a failure is logged.
        if !mem::replace(&mut self.is_synced, true) {
            tracing::info!("synced with the portal");
        }
        if report.k3s.api == ApiState::Up {
            self.phase = Phase::Ready;
        }
        self.unwritten_sync = Some(LastSync {
            portal_time: response.portal_time,
            report,
        });
    }

    fn machine_settled(&mut self, agent: &Agent) {
        if let Some(latest) = &mut self.unwritten_latest {
            for duty in agent.failing_duties() {
                latest.add_duty(duty);
            }
        }
        self.write_restart_wait(agent.restart_waits_until());
    }

    /// By now the engine has logged all consequences of its input.
    fn wake(&mut self, _: Now, _: Option<Wake>) {
        self.write_latest();
        self.write_sync();
        self.write_phase();
    }
}
