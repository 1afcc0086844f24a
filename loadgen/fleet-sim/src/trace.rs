//! The events at a machine's boundary that the invariant checkers consume, in live runs and in
//! virtual time.
//!
//! [`Tap`] derives events from a real machine's inputs and actions. Tests construct an [`Event`]
//! directly to show a checker a forbidden run. This module does no checking.

use std::fmt::Debug;
use std::hash::{BuildHasher as _, Hash};
use std::io::Read as _;
use std::sync::Arc;

use agent_core::journal::{Ledger as _, StepRecord, Work};
use agent_core::log_event::LogEvent;
use agent_core::machine::{Action, Call, Evidence, Input, Ticket, Wake};
use agent_core::pbx::durable::{AcceptedDocument, Durable};
use agent_core::pbx::lease::{Holder, LeaseCall, LeaseReply};
use agent_core::pbx::{Agent, Task, TaskOutput};
use flate2::read::GzDecoder;
use foldhash::fast::FixedState;
use protocol::id::OperationId;
use protocol::pbx::call::{ErrorResponse, Reply, Request, ResponseBody};
use protocol::pbx::operation::Bundle;
use protocol::pbx::sync::SyncReport;
use protocol::time::Timestamp;
use serde::Serialize;

/// An event at one agent.
#[derive(Debug, Clone)]
pub enum Event {
    /// The agent started with this stored state.
    Booted(Arc<Durable>),
    /// A write became durable.
    Stored(Arc<Durable>),
    /// A write failed.
    StoreFailed,
    /// A request was sent.
    Sent(Call<Request>),
    /// A request got a 200 response.
    Answered {
        call: Call<Request>,
        body: ResponseBody,
    },
    /// A request got an error response.
    Refused {
        call: Call<Request>,
        refusal: ErrorResponse,
    },
    /// A request got no response, or an unreadable one.
    Unanswered { call: Call<Request> },
    /// A host task began.
    Began(StartedTask),
    /// A host task ended.
    Ended { began: StartedTask, succeeded: bool },
    /// The node was probed for an interrupted task.
    Probed {
        /// The task's journal record.
        record: StepRecord,
        /// Whether the task had no effect yet.
        not_started: bool,
    },
    /// A Lease request was sent (SYNC-6).
    LeaseAsked {
        /// Whether the request is a write.
        writes: bool,
    },
    /// The last Lease write succeeded, according to its response or a later read.
    LeaseWritten,
    /// Another agent has written the Lease.
    LeaseLost,
    /// The agent's next wake-up. `None` if it waits only for an input.
    Waits(Option<Wake>),
    /// An operation has ended at the agent.
    OperationEnded(OperationId),
    /// Text that a person could read, such as a report, a log line, an argument or a file.
    Text {
        /// The kind of text, for violation messages.
        place: &'static str,
        text: String,
    },
}

/// A host task that has started.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct StartedTask {
    /// The journal record that was written before the task.
    pub record: StepRecord,
    /// Whether the task stops or starts k3s.
    pub moves_k3s: bool,
    /// Whether the task changes the cluster's configuration, which only the leader may do (SYNC-6).
    pub changes_cluster: bool,
}

/// Derives events from one machine's inputs and actions, and tracks the actions in flight.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tap {
    writing: Option<(Ticket, Arc<Durable>)>,
    calling: Option<(Ticket, Call<Request>)>,
    performing: Option<(Ticket, StartedTask)>,
    probing: Option<(Ticket, StepRecord)>,
    /// The holder and renewal time in the last Lease write.
    leasing: Option<(Holder, Timestamp)>,
    /// The last report, so that its free text is emitted only when it changes.
    last_report: Option<Arc<SyncReport>>,
    /// The parts of the last stored state, for the same reason.
    last_stored: StoredParts,
    /// The argument hashes of the two tasks that repeat every few minutes, for the same reason.
    secrets_hash: Option<u64>,
    addon_query_hash: Option<u64>,
}

/// The document in a stored state, and the hashes of its other parts.
#[derive(Debug, Clone, Default)]
struct StoredParts {
    document: Option<Arc<AcceptedDocument>>,
    rarely_changed: Option<u64>,
    addons: Option<u64>,
    update: Option<u64>,
    operation: Option<u64>,
    finished: Option<u64>,
    outbox: Option<u64>,
}

impl Tap {
    /// Reports that the machine boots from this stored state.
    pub(crate) fn boot(&mut self, durable: &Durable, mut emit: impl FnMut(&Event)) {
        *self = Self::default();
        emit(&Event::Booted(Arc::new(durable.clone())));
    }

    /// Reports an input before the machine handles it.
    pub(crate) fn on_input(&mut self, input: &Input<Agent>, mut emit: impl FnMut(&Event)) {
        match input {
            Input::Stored(ticket, result) => {
                let Some(durable) = take_finished(&mut self.writing, *ticket) else {
                    return;
                };
                emit(&match result {
                    Ok(()) => Event::Stored(durable),
                    Err(_) => Event::StoreFailed,
                });
            }
            Input::Reply(ticket, reply) => {
                let Some(call) = take_finished(&mut self.calling, *ticket) else {
                    return;
                };
                emit(&match reply {
                    Ok(Reply::Done(body)) => Event::Answered {
                        call,
                        body: body.clone(),
                    },
                    Ok(Reply::Refused(error)) => Event::Refused {
                        call,
                        refusal: error.clone(),
                    },
                    Ok(Reply::Broken { .. }) | Err(_) => Event::Unanswered { call },
                });
            }
            Input::Performed(ticket, result) => {
                let Some(began) = take_finished(&mut self.performing, *ticket) else {
                    return;
                };
                match result {
                    Err(failure) => emit(&Event::Text {
                        place: "a task's log",
                        text: format!("{failure:?}"),
                    }),
                    Ok(TaskOutput::Collected(collected)) => emit(&Event::Text {
                        place: "a diagnostic bundle",
                        text: text_of(&collected.bundle),
                    }),
                    Ok(_) => {}
                }
                emit(&Event::Ended {
                    began,
                    succeeded: result.is_ok(),
                });
            }
            Input::Probed(ticket, evidence) => {
                let Some(record) = take_finished(&mut self.probing, *ticket) else {
                    return;
                };
                emit(&Event::Probed {
                    record,
                    not_started: matches!(evidence, Evidence::NotStarted),
                });
            }
            Input::Progress(_, lines) => emit(&Event::Text {
                place: "a task's log",
                text: format!("{lines:?}"),
            }),
            Input::Leased(_, Ok(LeaseReply::Written { .. })) => emit(&Event::LeaseWritten),
            Input::Leased(_, Ok(LeaseReply::Conflict)) => emit(&Event::LeaseLost),
            Input::Leased(
                _,
                Ok(LeaseReply::Read {
                    lease: Some(lease), ..
                }),
            ) => {
                let is_own_write = self.leasing.as_ref().is_some_and(|(holder, renewed_at)| {
                    holder.holds(lease) && lease.renewed_at == *renewed_at
                });
                if is_own_write {
                    emit(&Event::LeaseWritten);
                }
            }
            Input::Leased(_, Ok(LeaseReply::Read { lease: None, .. }) | Err(_))
            | Input::Tick
            | Input::Observed(..)
            | Input::Opened(..) => {}
        }
    }

    /// Reports an action of the machine.
    pub(crate) fn on_action(&mut self, action: &Action<Agent>, mut emit: impl FnMut(&Event)) {
        match action {
            Action::Store(ticket, durable) => {
                self.writing = Some((*ticket, Arc::clone(durable)));
                for text in self.texts_on_disk(durable) {
                    emit(&Event::Text {
                        place: "a state file",
                        text,
                    });
                }
            }
            Action::Call(ticket, call) => {
                if let Some(text) = self.free_text(&call.request) {
                    emit(&Event::Text {
                        place: "a request",
                        text,
                    });
                }
                let sent = Event::Sent(call.clone());
                emit(&sent);
                if let Event::Sent(call) = sent {
                    self.calling = Some((*ticket, call));
                }
            }
            Action::Perform(ticket, task, _) => {
                if self.is_new(task) {
                    emit(&Event::Text {
                        place: "a task's argument",
                        text: format!("{:?}", **task),
                    });
                }
                let began = StartedTask {
                    record: task.record().clone(),
                    changes_cluster: changes_cluster(&task.record().work),
                    moves_k3s: stops_or_starts_k3s(task),
                };
                self.performing = Some((*ticket, began.clone()));
                emit(&Event::Began(began));
            }
            Action::Probe(ticket, task) => self.probing = Some((*ticket, task.record().clone())),
            Action::Note(event) => {
                emit(&Event::Text {
                    place: "a log line",
                    text: format!("{event:?}"),
                });
                if let LogEvent::OperationEnded { operation, .. } = event {
                    emit(&Event::OperationEnded(operation.clone()));
                }
            }
            Action::Lease(_, LeaseCall::Read, _) => emit(&Event::LeaseAsked { writes: false }),
            Action::Lease(
                _,
                LeaseCall::Write {
                    holder, renewed_at, ..
                },
                _,
            ) => {
                self.leasing = Some((holder.clone(), *renewed_at));
                emit(&Event::LeaseAsked { writes: true });
            }
            Action::Observe(_) | Action::Open(..) | Action::Exit => {}
        }
    }

    /// The text of the parts of the stored state that changed, which is usually just one. Skips
    /// numbers and the enrollment state, which contain no free text.
    fn texts_on_disk(&mut self, durable: &Durable) -> Vec<String> {
        let Durable {
            schema: _,
            identity,
            enrollment: _,
            idle,
            document,
            in_force: _,
            applied_generation: _,
            addons,
            floor: _,
            update,
            bans,
            tried,
            operation,
            finished,
            outbox,
            undeliverable,
            days: _,
            revocations,
            is_after_loss: _,
        } = durable;

        let rarely_changed = (identity, idle, bans, tried, undeliverable, revocations);
        let last = &mut self.last_stored;
        let changed = [
            if_changed(&mut last.rarely_changed, &rarely_changed),
            if_changed(&mut last.addons, addons),
            if_changed(&mut last.update, update),
            if_changed(&mut last.operation, operation),
            if_changed(&mut last.finished, finished),
            if_changed(&mut last.outbox, outbox),
        ];
        let mut texts: Vec<String> = changed.into_iter().flatten().collect();

        let previous = std::mem::replace(&mut last.document, document.clone());
        if let Some(current) = document
            && !previous.is_some_and(|previous| Arc::ptr_eq(&previous, current))
        {
            texts.push(current.raw.get().to_owned());
            texts.push(String::from_utf8_lossy(&current.manifest.payload).into_owned());
        }
        texts
    }

    /// Whether a task's argument differs from the one last emitted.
    fn is_new(&mut self, task: &Task) -> bool {
        let hash = FixedState::default();
        let (last, hash) = match task {
            Task::WriteSecrets(secrets) => (&mut self.secrets_hash, hash.hash_one(secrets)),
            Task::LookAtAddons(query) => (&mut self.addon_query_hash, hash.hash_one(query)),
            _ => return true,
        };
        last.replace(hash) != Some(hash)
    }

    /// The free text in a request, unless it is unchanged. Skips the enrollment request: its token
    /// is a secret that belongs there, and its other fields contain no free text.
    fn free_text(&mut self, request: &Request) -> Option<String> {
        match request {
            Request::Sync(report) => {
                let previous = self.last_report.replace(Arc::clone(report));
                let is_new = previous.is_none_or(|it| free_parts(&it) != free_parts(report));
                is_new.then(|| format!("{:?}", free_parts(report)))
            }
            Request::Events { .. } => Some(String::from_utf8(request.body()).unwrap_or_default()),
            Request::Enroll(_) | Request::Manifest(_) | Request::RotateKey(_) => None,
        }
    }
}

/// Removes the action in flight, if it has this ticket.
fn take_finished<T>(in_flight: &mut Option<(Ticket, T)>, ticket: Ticket) -> Option<T> {
    let (_, action) = in_flight.take_if(|(own, _)| *own == ticket)?;
    Some(action)
}

/// Serializes a part of the stored state, unless its hash is unchanged.
fn if_changed<T: Hash + Serialize>(last: &mut Option<u64>, part: &T) -> Option<String> {
    let hash = FixedState::default().hash_one(part);
    let is_new = last.replace(hash) != Some(hash);
    is_new.then(|| {
        serde_json::to_string(part).expect("the state has only string keys and valid raw JSON")
    })
}

/// The free-text fields of a report.
fn free_parts(report: &SyncReport) -> impl PartialEq + Debug {
    (
        &report.document.message,
        &report.last_error,
        &report.addons,
        &report.problems,
    )
}

/// Decompresses a diagnostic bundle into text.
pub(crate) fn text_of(bundle: &Bundle) -> String {
    let mut bytes = Vec::new();
    // On an error, keep the part that was readable.
    let _ = GzDecoder::new(bundle.as_bytes()).read_to_end(&mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}

fn stops_or_starts_k3s(task: &Task) -> bool {
    match task {
        Task::StartK3s
        | Task::StopK3s(_)
        | Task::RestartK3s
        | Task::StartK3sAgain
        | Task::UndoDatastore { .. }
        | Task::LeaveCluster
        | Task::ResetRestore { .. }
        | Task::ClearDatastore(_) => true,
        Task::MakeKeys(_)
        | Task::ReadServerId
        | Task::StoreBootstrap(_)
        | Task::DropToken
        | Task::WriteK3sConfig
        | Task::WaitApi
        | Task::WriteSecrets(_)
        | Task::WriteDropIns(_)
        | Task::LookAtAddons(_)
        | Task::LetGoOfManifests(_)
        | Task::ApplyAddon { .. }
        | Task::EmptyPlatform(_)
        | Task::DeleteAddon { .. }
        | Task::SaveSnapshot { .. }
        | Task::ConfirmSnapshot { .. }
        | Task::ForgetStaleNodes { .. }
        | Task::PromoteKeys { .. }
        | Task::FetchProgram(_)
        | Task::CheckProgram(_)
        | Task::KeepProgram
        | Task::ArmRollback { .. }
        | Task::SwapPrograms(_)
        | Task::CommitProgram
        | Task::EnsureAccount(_)
        | Task::RequestToken { .. }
        | Task::SealKubeconfig { .. }
        | Task::ListAccounts
        | Task::DeleteAccounts(_)
        | Task::ListBucket(_)
        | Task::CollectDiagnostics
        | Task::InspectNode
        | Task::FetchImage(_)
        | Task::StageSlot { .. }
        | Task::Reboot { .. }
        | Task::CheckHealth
        | Task::Commit { .. }
        | Task::Cordon(_)
        | Task::Drain { .. }
        | Task::Uncordon(_)
        | Task::ConfirmGone { .. }
        | Task::DeleteNode { .. }
        | Task::PreviewDrain(..)
        | Task::CheckK3s
        | Task::CommitDatastore
        | Task::CheckCharts { .. } => false,
    }
}

fn changes_cluster(work: &Work) -> bool {
    match work {
        Work::Document { step, .. } => step.changes_cluster(),
        // A joining node writes the data from its enrollment, and an operation runs at its target
        // whether or not that is the leader (OPS-10).
        Work::Enrollment { .. } | Work::Update { .. } | Work::Operation { .. } => false,
    }
}

/// Whether the stored state contains this journal record.
pub(crate) fn is_recorded(disk: Option<&Arc<Durable>>, record: &StepRecord) -> bool {
    disk.is_some_and(|disk| disk.holds(record))
}

/// The operation that the work belongs to, if any.
pub(crate) fn operation_of(work: &Work) -> Option<&OperationId> {
    match work {
        Work::Operation { operation, .. } => Some(operation),
        Work::Enrollment { .. } | Work::Document { .. } | Work::Update { .. } => None,
    }
}
