//! Enrollment: exchanges a token for an identity and sets up the node (ENR-1 to ENR-13).
//!
//! Each step is persisted before it starts and can be repeated. After a crash at any point, the
//! agent is enrolled exactly once, with the keys that were stored first.
//!
//! | Step | Action |
//! |---|---|
//! | make_keys | The host generates and stores the keys |
//! | read_server_id | The host queries the provider's metadata service |
//! | ask | The agent observes the node, sends the request and checks that the response's secrets decrypt |
//! | store_answer | The host writes `bootstrap.json`; the identity is valid only after that |
//! | drop_token | The host deletes the token |
//! | write_k3s, start_k3s, wait_api, write_secrets | The host brings k3s up, unless it is fenced |
//!
//! The pacer decides when to retry after an error status. This module only decides whether the
//! error code invalidates the token.
//!
//! The first sync normally follows the last step. If k3s does not come up, or another step keeps
//! failing, an agent with an identity syncs anyway, so that the portal learns why. The remaining
//! steps are then retried between its updates and operations (ENR-13). For the first minutes, an
//! operation that needs the API stays with the portal, so that those steps can finish first.

pub(crate) mod settings;

use std::sync::Arc;

use protocol::hash::Sha256Hex;
use protocol::mutant;
use protocol::pbx::ProtocolVersion;
use protocol::pbx::call::{ErrorResponse, Request};
use protocol::pbx::enroll::{EnrollRequest, EnrollResponse};
use protocol::problem::ProblemCode;
use protocol::seal::Sealed;

use super::pacing::{BadRequest, RequestHistory};
use crate::backoff::Backoff;
use crate::journal::{Recorded, StepRecord, Work};
use crate::limits::TOKEN_REFUSALS_MAX;
use crate::log_event::LogEvent;
use crate::machine::{FieldPath, TaskFailure, Unopenable, Wake};
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::host::task::{KeySlot, Secrets};
use crate::pbx::state::durable::{
    AcceptedDocument, EnrollStep, Enrollment, Identity, IdleReason, KeyPairs,
};
use crate::pbx::state::duty::Duty;
use crate::pbx::state::shared::Shared;
use crate::seed::{Purpose, Seed, SeededRng};
use crate::time::Monotonic;

/// How long a host waits for the first start of k3s and its API, before the agent syncs without
/// them (ENR-13).
pub const FIRST_START_MS: u64 = 120_000;

/// The sub-state machine of an enrollment in progress. Its persisted state is [`Enrollment`].
#[derive(Debug)]
pub(crate) struct Enroller {
    /// The number of rejections actually received. The persisted count may be higher.
    rejections: u32,
    /// A crash lost the response to the last attempt, which may have been a success.
    is_last_repeated: bool,
    /// The hash of the booted image, observed again for each attempt.
    image: Option<Sha256Hex>,
    /// The portal's response, until it is stored.
    response: Option<Arc<EnrollResponse>>,
    pub(crate) history: RequestHistory,
    /// The agent syncs, although steps remain.
    is_syncing: bool,
    /// Until then, operations that need the API wait for the remaining steps.
    operations_wait_until: Monotonic,
    retry: Backoff,
    retry_at: Option<Monotonic>,
    retry_jitter: SeededRng,
}

/// Why a step of the enrollment has failed.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Task(#[from] TaskFailure),
    #[error("the enrollment response was lost")]
    ResponseLost,
    #[error("the keys are missing")]
    KeysMissing,
    #[error("unexpected task result: {name}")]
    UnexpectedOutput { name: &'static str },
}

/// The enrollment status at startup.
pub(crate) enum EnrollStatus {
    Complete,
    InProgress(Enroller),
    /// The agent cannot enroll in this process.
    Idle,
}

impl Enroller {
    pub(crate) fn boot(seed: Seed, shared: &mut Shared) -> EnrollStatus {
        let stored = shared.journal.enrollment.as_deref().cloned();
        if stored.is_none() && shared.journal.identity.is_some() {
            return EnrollStatus::Complete;
        }

        let stored = stored.unwrap_or_else(settings::unstarted);
        let needs_request = stored.step <= EnrollStep::StoreAnswer;
        if needs_request && stored.refusals > TOKEN_REFUSALS_MAX {
            give_up(shared, IdleReason::TokenRefused { code: None });
            return EnrollStatus::Idle;
        }
        if needs_request && shared.facts.config.token.is_none() {
            shared.log(LogEvent::NoToken);
            return EnrollStatus::Idle;
        }

        let rejections = stored.refusals.min(TOKEN_REFUSALS_MAX - 1);
        let is_last_repeated = stored.refusals == TOKEN_REFUSALS_MAX;
        let is_syncing = stored.may_have_synced();
        let wait_ms = remaining_wait_ms(&stored, shared);

        let resumed = match stored.step {
            // The crash lost the response. Repeating the request returns the same one (ENR-10).
            EnrollStep::StoreAnswer => Enrollment {
                step: EnrollStep::Ask,
                attempt: 1,
                ..stored
            },
            _ => Enrollment {
                attempt: stored.attempt + 1,
                ..stored
            },
        };
        shared.journal.change().enrollment = Some(Box::new(resumed));

        EnrollStatus::InProgress(Self {
            rejections,
            is_last_repeated,
            image: None,
            response: None,
            history: RequestHistory::default(),
            is_syncing,
            operations_wait_until: shared.now.monotonic.plus_ms(wait_ms),
            retry: Backoff::default(),
            retry_at: None,
            retry_jitter: seed.child(Purpose::TaskRetryJitter),
        })
    }

    /// Whether the enrollment is the agent's only work.
    pub(crate) fn is_exclusive(&self) -> bool {
        !self.is_syncing
    }

    /// Whether an operation that needs the API must still wait. It would hold up the remaining
    /// steps, and a snapshot needs the Secrets that they write.
    pub(crate) fn delays_operations(&self, shared: &Shared) -> bool {
        shared.now.monotonic < self.operations_wait_until
    }

    /// Ends the wait for a retry, because the Kubernetes API has come up.
    pub(crate) fn retry_now(&mut self) {
        self.retry_at = None;
    }

    /// When a failed task is retried.
    pub(crate) fn wake(&self) -> Option<Wake> {
        self.retry_at.map(|at| self.retry.task_wake(at))
    }

    /// Clears the retry timer once it has expired.
    pub(crate) fn expire_retry(&mut self, shared: &Shared) {
        self.retry_at = self.retry_at.filter(|at| *at > shared.now.monotonic);
    }

    /// Whether the node must be observed, to learn which image was actually booted (ENR-3).
    pub(crate) fn needs_observation(&self, shared: &Shared) -> bool {
        self.is_requesting(shared) && self.image.is_none()
    }

    /// Whether the enrollment request must be sent.
    pub(crate) fn needs_call(&self, shared: &Shared) -> bool {
        self.is_requesting(shared) && self.image.is_some()
    }

    /// Updates the rejection count and returns whether it is on disk, so that the request may be
    /// sent. The last attempt and its repetition are counted before they are sent, so crashes allow
    /// at most one extra attempt (ENR-7, ENR-11).
    pub(crate) fn is_ready_to_call(&self, shared: &mut Shared) -> bool {
        let is_last = self.rejections + 1 == TOKEN_REFUSALS_MAX;
        let counted = if is_last {
            TOKEN_REFUSALS_MAX + u32::from(self.is_last_repeated)
        } else {
            self.rejections
        };
        self.set_rejection_count(shared, counted);
        shared.journal.is_settled()
    }

    fn set_rejection_count(&self, shared: &mut Shared, rejections: u32) {
        if let Some(enrollment) = &shared.journal.enrollment
            && enrollment.refusals != rejections
        {
            change(shared, |enrollment| enrollment.refusals = rejections);
        }
    }

    /// Whether the current step is the request and no response has arrived yet.
    fn is_requesting(&self, shared: &Shared) -> bool {
        let on_disk = shared.journal.on_disk().enrollment.as_deref();
        self.response.is_none()
            && on_disk.is_some_and(|enrollment| enrollment.step == EnrollStep::Ask)
    }

    /// Builds the request from persisted state, so that it is the same after a crash (ENR-3).
    pub(crate) fn request(&self, shared: &Shared) -> Option<Request> {
        let enrollment = shared.journal.on_disk().enrollment.as_deref()?;
        let keys = enrollment.keys?;
        let facts = &shared.facts;
        Some(Request::Enroll(Arc::new(EnrollRequest {
            protocol: ProtocolVersion::CURRENT,
            token: facts.config.token.clone()?,
            cluster_id: facts.config.cluster_id.clone(),
            node_name: facts.config.node_name.clone(),
            server_id: enrollment.server_id?,
            signing_key: keys.handle.signing,
            sealing_key: keys.handle.sealing,
            boot_image_sha256: self.image?,
            agent_version: facts.agent_version.clone(),
            arch: facts.arch,
        })))
    }

    pub(crate) fn set_booted_image(&mut self, image: Sha256Hex) {
        self.image = Some(image);
    }

    /// Handles a successful response, which does not count as a rejection. Its secrets are checked
    /// before it is used.
    pub(crate) fn handle_response(&mut self, shared: &mut Shared, response: Arc<EnrollResponse>) {
        self.set_rejection_count(shared, self.rejections);
        self.response = Some(response);
    }

    /// The secrets that need a decryption check.
    pub(crate) fn secrets_to_check(&self, shared: &Shared) -> Option<Vec<(FieldPath, Sealed)>> {
        let step = shared.journal.enrollment.as_deref()?.step;
        let response = self.response.as_ref().filter(|_| step == EnrollStep::Ask)?;
        Some(crate::pbx::state::shared::sealed_values(
            response.sealed_values(),
        ))
    }

    /// Handles the decryption check. On failure the response is discarded, and the caller backs off
    /// as for a malformed one.
    pub(crate) fn handle_open_result(
        &mut self,
        shared: &mut Shared,
        result: Result<(), Unopenable>,
    ) {
        match result {
            Ok(()) => self.begin_step(shared, EnrollStep::StoreAnswer),
            Err(unopenable) => {
                shared.log(LogEvent::BootstrapUnopenable {
                    field: unopenable.field,
                });
                self.reset_attempt();
            }
        }
    }

    /// Handles a 400 response. Three of them make the agent idle, like three token rejections
    /// (ANS-2).
    pub(crate) fn handle_bad_request(
        &mut self,
        shared: &mut Shared,
        bad_request: BadRequest,
    ) -> bool {
        let code = bad_request.code;
        self.record_rejection(shared, IdleReason::EnrollmentRefused { code })
    }

    /// Handles any other failure, and returns whether the enrollment is abandoned.
    pub(crate) fn handle_failure(
        &mut self,
        shared: &mut Shared,
        error_response: Option<&ErrorResponse>,
    ) -> bool {
        self.reset_attempt();
        let code = error_response.and_then(|error_response| error_response.code);
        let status = error_response.map(|error_response| error_response.status);
        match (status, code) {
            // rule ENR-7
            (
                Some(401),
                Some(
                    ProblemCode::InvalidToken
                    | ProblemCode::TokenUsed
                    | ProblemCode::TokenExpired
                    | ProblemCode::ServerMismatch,
                ),
            ) => self.record_rejection(shared, IdleReason::TokenRefused { code }),
            // rule ENR-8
            (Some(409), Some(ProblemCode::ImageMismatch))
                if !mutant!("insists-on-a-wrong-image") =>
            {
                give_up(shared, IdleReason::ImageMismatch);
                true
            }
            // rule ENR-9, and all other errors: retry when the pacer allows it, without counting a
            // rejection.
            _ => {
                self.set_rejection_count(shared, self.rejections);
                false
            }
        }
    }

    /// Counts and persists a rejection. The third makes the agent idle (ENR-7).
    fn record_rejection(&mut self, shared: &mut Shared, reason: IdleReason) -> bool {
        self.rejections += 1;
        self.set_rejection_count(shared, self.rejections);
        let is_exhausted =
            self.rejections >= TOKEN_REFUSALS_MAX && !mutant!("insists-on-a-refused-token");
        if is_exhausted {
            give_up(shared, reason);
        }
        is_exhausted
    }

    /// Resets the attempt, so that the next one observes the node again.
    fn reset_attempt(&mut self) {
        self.response = None;
        self.image = None;
    }

    /// The current step's host task, if it has one and no retry delay is running.
    pub(crate) fn task(&self, shared: &Shared) -> Option<Recorded<Task>> {
        // A restore or a rejoin may have stopped k3s. After a crash, it resumes unless its end is
        // on disk.
        let operation_runs =
            shared.journal.operation.is_some() || shared.journal.on_disk().operation.is_some();
        if self.retry_at.is_some() || operation_runs {
            return None;
        }
        let enrollment = shared.journal.enrollment.as_deref()?;
        let task = match enrollment.step {
            EnrollStep::MakeKeys => Task::MakeKeys(KeySlot::First),
            EnrollStep::ReadServerId => Task::ReadServerId,
            EnrollStep::Ask => return None,
            EnrollStep::StoreAnswer => Task::StoreBootstrap(Arc::clone(self.response.as_ref()?)),
            EnrollStep::DropToken => Task::DropToken,
            EnrollStep::WriteK3s => Task::WriteK3sConfig,
            EnrollStep::StartK3s => Task::StartK3s,
            EnrollStep::WaitApi => Task::WaitApi,
            EnrollStep::WriteSecrets => Task::WriteSecrets(newest_secrets(shared)),
        };
        let record = StepRecord {
            work: Work::Enrollment {
                step: enrollment.step,
            },
            attempt: enrollment.attempt,
        };
        shared.journal.recorded(record, task)
    }

    /// Handles a task's result by advancing to the next step or scheduling a retry.
    pub(crate) fn handle_result(
        &mut self,
        shared: &mut Shared,
        result: Result<TaskOutput, TaskFailure>,
    ) {
        let Some(step) = shared
            .journal
            .enrollment
            .as_deref()
            .map(|enrollment| enrollment.step)
        else {
            return;
        };
        let outcome = result
            .map_err(StepError::Task)
            .and_then(|output| self.complete_step(shared, step, output));
        match outcome {
            // The later steps return to these after a failure, so they must not reset the backoff.
            Ok(())
                if self.is_syncing
                    && matches!(step, EnrollStep::StartK3s | EnrollStep::WaitApi) => {}
            Ok(()) => {
                shared.duties.succeed(Duty::Enrollment);
                self.retry.succeed();
                self.retry_at = None;
            }
            Err(error) => {
                let message = error.to_string();
                let wait_ms = self
                    .retry
                    .fail(&shared.facts.limits, &mut self.retry_jitter);
                self.retry_at = Some(shared.now.monotonic.plus_ms(wait_ms));
                if shared.journal.identity.is_some() {
                    shared.fail_duty(Duty::Enrollment, &message);
                    self.sync_despite_failure(shared, step);
                }
                shared.log(LogEvent::TaskFailed {
                    work: Work::Enrollment { step },
                    message,
                });
            }
        }
    }

    /// Lets the agent sync once k3s has not come up, or another step keeps failing (ENR-13).
    fn sync_despite_failure(&mut self, shared: &mut Shared, failed: EnrollStep) {
        let was_syncing = self.is_syncing;
        self.is_syncing |= matches!(failed, EnrollStep::StartK3s | EnrollStep::WaitApi)
            || shared.duties.is_failing(Duty::Enrollment);
        if !was_syncing {
            self.operations_wait_until = shared.now.monotonic.plus_ms(shared.start_wait_ms());
        }
        // k3s may have exited since its start, and its unit need not restart it.
        let next = failed.min(EnrollStep::StartK3s);
        if self.is_syncing && (!was_syncing || next != failed) {
            self.begin_step(shared, next);
        }
    }

    /// Records the start of a step.
    fn begin_step(&self, shared: &mut Shared, step: EnrollStep) {
        change(shared, |enrollment| {
            enrollment.step = step;
            enrollment.attempt = if self.is_syncing {
                enrollment.attempt.saturating_add(1)
            } else {
                1
            };
        });
    }

    fn complete_step(
        &mut self,
        shared: &mut Shared,
        step: EnrollStep,
        output: TaskOutput,
    ) -> Result<(), StepError> {
        let next = match (step, output) {
            (EnrollStep::MakeKeys, TaskOutput::Keys { handle, .. }) => {
                let keys = KeyPairs {
                    handle,
                    created_at: shared.time(),
                };
                change(shared, |enrollment| enrollment.keys = Some(keys));
                EnrollStep::ReadServerId
            }
            (EnrollStep::ReadServerId, TaskOutput::ServerId(server_id)) => {
                change(shared, |enrollment| enrollment.server_id = Some(server_id));
                EnrollStep::Ask
            }
            (EnrollStep::StoreAnswer, TaskOutput::Plain) => {
                let response = self.response.take().ok_or(StepError::ResponseLost)?;
                let keys = shared
                    .journal
                    .enrollment
                    .as_deref()
                    .and_then(|enrollment| enrollment.keys);
                shared.journal.change().identity = Some(Identity {
                    agent_id: response.agent_id.clone(),
                    active: keys.ok_or(StepError::KeysMissing)?,
                    other: None,
                });
                EnrollStep::DropToken
            }
            (EnrollStep::DropToken, TaskOutput::Plain) => EnrollStep::WriteK3s,
            (EnrollStep::WriteK3s, TaskOutput::Plain) => EnrollStep::StartK3s,
            (EnrollStep::StartK3s, TaskOutput::Plain) => EnrollStep::WaitApi,
            (EnrollStep::WaitApi, TaskOutput::Plain) => EnrollStep::WriteSecrets,
            // A fenced server must sync to receive its rejoin. The cluster that it joins has the
            // Secrets.
            (EnrollStep::StartK3s, TaskOutput::Fenced)
            | (EnrollStep::WriteSecrets, TaskOutput::Plain) => {
                shared.journal.change().enrollment = None;
                // The response to a sync that has reported the API as down may still bring an
                // operation.
                if self.is_syncing && step == EnrollStep::WriteSecrets && !shared.api_is_up() {
                    shared.k3s_restarted_at = Some(shared.now.monotonic);
                }
                if let Some(identity) = &shared.journal.identity {
                    let agent = identity.agent_id.clone();
                    shared.log(LogEvent::Enrolled { agent });
                }
                return Ok(());
            }
            (_, output) => {
                return Err(StepError::UnexpectedOutput {
                    name: output.name(),
                });
            }
        };
        self.begin_step(shared, next);
        Ok(())
    }
}

/// How long operations still wait after a start of the agent. The wait counts from the creation of
/// the keys, so that an agent that keeps restarting cannot block a restore for good. It is doubled
/// to allow for the steps before the first sync.
fn remaining_wait_ms(enrollment: &Enrollment, shared: &Shared) -> u64 {
    let Some(keys) = enrollment.keys else {
        return 0;
    };
    let age_ms = shared.time().unix_ms().abs_diff(keys.created_at.unix_ms());
    let wait_ms = shared.start_wait_ms();
    (2 * wait_ms).saturating_sub(age_ms).min(wait_ms)
}

/// An enrollment that completes late must not put back secrets that a document has replaced.
fn newest_secrets(shared: &Shared) -> Secrets {
    let document = shared.journal.document.as_deref();
    match document.and_then(AcceptedDocument::desired) {
        Some(desired) => Secrets::Document(Box::new(desired.secrets)),
        None => Secrets::Bootstrap,
    }
}

fn change(shared: &mut Shared, change: impl FnOnce(&mut Enrollment)) {
    if let Some(enrollment) = &mut shared.journal.change().enrollment {
        change(enrollment);
    }
}

fn give_up(shared: &mut Shared, reason: IdleReason) {
    shared.journal.change().idle = Some(reason.clone());
    shared.log(LogEvent::EnrollmentGivenUp { reason });
}
