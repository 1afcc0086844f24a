//! The top-level state machine. It routes inputs to the sub-state machines and schedules their
//! actions. It also handles shared concerns: sending nothing after a revocation (FAIL-6), retrying
//! failed writes (FAIL-7), and reporting problems.
//!
//! Each kind of effect has one slot: a write, an observation, a request, a decryption check and a
//! host task. [`Agent::poll_action`] polls the sub-state machines in the order of SYNC-2 to fill a
//! free slot. Actions are never queued, so they cannot become stale and always reflect the latest
//! input.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `state` | The sub-state machines |
//! | `schedule` | Choosing the next action and the next wake time |
//! | `actions`, `slots` | Issuing actions, and tracking those in flight |
//! | `replies` | Handling the portal's responses |
//! | `results` | Handling the results of actions on the node |
//! | `problems` | The agent's own problems in a report |
//! | `store_retry` | Backoff after a failed write |

mod actions;
mod problems;
mod replies;
mod results;
mod schedule;
mod slots;
pub(crate) mod state;
mod store_retry;

use std::sync::Arc;

use protocol::mutant;
use protocol::pbx::call::{Reply, Request};
use protocol::time::Timestamp;

use self::slots::Slots;
pub(crate) use self::state::Agent;
use self::store_retry::StoreRetry;
use super::desired_state::converge::Converger;
use super::desired_state::document::DocumentIntake;
use super::desired_state::leadership::LeaderElection;
use super::host::facts::{BootFacts, Observation};
use super::host::host_task::{Task, TaskOutput};
use super::host::lease::{LeaseCall, LeaseReply};
use super::operations::deliver::EventSender;
use super::operations::operate::OperationRunner;
use super::portal::enroll::{EnrollStatus, Enroller};
use super::portal::pacing::Pacer;
use super::portal::sync::SyncScheduler;
use super::release::update::{self, Updater};
use super::state::durable::{Durable, IdleReason};
use super::state::shared::Shared;
use crate::journal::Work;
use crate::log_event::LogEvent;
use crate::machine::{Action, Input, Machine, Wake, WakeReason};
use crate::seed::{Purpose, Seed};
use crate::time::Now;

impl Machine for Agent {
    type Durable = Durable;
    type Facts = BootFacts;
    type Observation = Observation;
    type Request = Request;
    type Reply = Reply;
    type Task = Task;
    type Work = Work;
    type Done = TaskOutput;
    type LeaseCall = LeaseCall;
    type LeaseReply = LeaseReply;

    fn boot(durable: Arc<Durable>, facts: BootFacts, seed: Seed, now: Now) -> Self {
        let mut shared = Shared::boot(durable, facts, now);
        if mutant!("forgets-what-it-was-doing") {
            shared.journal.change().operation = None;
        }

        shared.log(LogEvent::Booted {
            enrolled: shared.journal.identity.is_some(),
            operation: shared
                .journal
                .operation
                .as_deref()
                .map(|running| running.offer.id.clone()),
            // A revoked agent is not idle yet, because it checks once more.
            idle: shared
                .journal
                .idle
                .clone()
                .filter(|reason| !matches!(reason, IdleReason::Revoked { .. })),
        });

        let rechecks_revocation = matches!(shared.journal.idle, Some(IdleReason::Revoked { .. }));
        let start = if shared.journal.idle.is_some() && !rechecks_revocation {
            EnrollStatus::Idle
        } else {
            Enroller::boot(seed, &mut shared)
        };
        let update = Updater::boot(seed, &mut shared);

        // rule SYNC-10: after a self-update, the first sync is sent immediately.
        let begins_with_sync = match &start {
            EnrollStatus::Complete => true,
            EnrollStatus::InProgress(enroll) => !enroll.is_exclusive(),
            EnrollStatus::Idle => false,
        };
        let first_sync_waits = begins_with_sync
            && !update::is_on_trial(&shared)
            && !mutant!("syncs-at-once-after-a-start");
        let mut pacer = Pacer::boot(seed, &shared, first_sync_waits);
        let enroll = match start {
            EnrollStatus::Complete => None,
            EnrollStatus::InProgress(enroll) => Some(Box::new(enroll)),
            EnrollStatus::Idle => {
                pacer.close();
                None
            }
        };

        let operate = OperationRunner::boot(&mut shared);
        Self {
            pacer,
            election: LeaderElection::boot(seed, &shared),
            update,
            enroll,
            sync: SyncScheduler::boot(seed, &shared),
            document: DocumentIntake::boot(&shared),
            converge: Converger::boot(seed, &shared),
            operate,
            deliver: EventSender::default(),
            slots: Slots::default(),
            store_retry: StoreRetry::new(seed),
            next_ticket: seed.child(Purpose::Tickets).draw() as u32,
            has_synced: false,
            shared,
        }
    }

    fn handle(&mut self, input: Input<Self>, now: Now) {
        self.shared.previous_input_at = self.shared.now.monotonic;
        self.shared.now = now;
        self.update_leadership();
        match input {
            Input::Tick => {}
            Input::Observed(ticket, observation) => self.handle_observation(ticket, observation),
            Input::Reply(ticket, reply) => self.handle_reply(ticket, reply),
            Input::Stored(ticket, result) => self.handle_store_result(ticket, result),
            Input::Opened(ticket, result) => self.handle_open_result(ticket, result),
            Input::Progress(ticket, lines) => {
                if let Some(running_task) = &self.slots.host
                    && running_task.ticket == ticket
                {
                    self.operate.append_log(lines);
                }
            }
            Input::Performed(ticket, result) => self.handle_task_result(ticket, result),
            Input::Probed(ticket, evidence) => self.handle_probe_result(ticket, evidence),
            Input::Leased(ticket, reply) => {
                self.election.handle_reply(&mut self.shared, ticket, reply);
            }
        }
        self.update_leadership();
        self.log_overdue_task();
        if let Some(enroll) = self.enroll.as_deref_mut() {
            enroll.expire_retry(&self.shared);
        }
        if self.is_operational() {
            self.plan_update();
        }
        if !self.pacer.is_closed() {
            self.converge.plan(&mut self.shared, &mut self.document);
            self.fail_on_rejected_manifest();
        }
        if self.must_finish_replacement() && self.slots.host.is_none() {
            self.operate.wind_down(&mut self.shared);
        }
    }

    fn poll_action(&mut self) -> Option<Action<Self>> {
        if let Some(event) = self.shared.next_log_event() {
            return Some(Action::Note(event));
        }
        if let Some(action) = self.write() {
            return Some(action);
        }
        if let Some(action) = self.next_action() {
            return Some(action);
        }
        self.shared.next_log_event().map(Action::Note)
    }

    fn poll_wake(&self) -> Option<Wake> {
        if self.update.has_exited() {
            return None;
        }
        let running_task = self
            .slots
            .host
            .as_deref()
            .filter(|running_task| !running_task.is_overdue);
        let deadline = running_task.map(|running_task| Wake {
            at: running_task.deadline.0,
            why: WakeReason::TaskDeadline,
        });
        Wake::first_of([
            deadline,
            self.store_retry.wake(),
            self.election.wake().filter(|_| self.stands_for_election()),
            self.next_task_wake(),
            self.next_call_wake(),
        ])
    }
}

/// Accessors.
impl Agent {
    /// The state that is known to be on disk.
    pub fn on_disk(&self) -> &Durable {
        self.shared.journal.on_disk()
    }

    /// Whether the agent has stopped sending requests for the rest of this process.
    pub fn is_idle(&self) -> bool {
        self.pacer.is_closed()
    }

    /// The portal's time minus the node's uncorrected clock, in milliseconds (ANS-5).
    pub fn clock_offset_ms(&self) -> i64 {
        self.shared.clock_offset_ms
    }

    /// When the maintenance window opens, if a change of k3s's settings is waiting for that
    /// (SYNC-5).
    pub fn restart_waits_until(&self) -> Option<Timestamp> {
        self.converge.restart_waits_until(&self.shared)
    }
}

#[cfg(test)]
mod tests {
    use std::mem::size_of;

    use protocol::id::{AgentId, Arch};
    use protocol::pbx::call::ResponseBody;
    use protocol::pbx::sync::{
        ApiState, BootReport, K3sReport, SyncReport, SyncResponse, UnitState,
    };
    use protocol::verified::ReleaseKeys;

    use super::super::host::facts::Config;
    use super::super::state::durable::{AcceptedDocument, Days, Identity, KeyPairs};
    use super::slots::PendingCall;
    use super::*;
    use crate::limits::Limits;
    use crate::machine::{Call, KeyHandle, Ticket};
    use crate::time::{Monotonic, Wall};

    const NOW: Now = Now {
        monotonic: Monotonic::from_ms(0),
        wall: Wall::from_unix_ms(1_795_996_800_000),
    };

    fn agent() -> Agent {
        let handle = KeyHandle {
            signing: protocol::sign::SigningPublicKey([1; 32]),
            sealing: protocol::seal::SealingPublicKey([1; 32]),
        };
        let durable = Durable {
            identity: Some(Identity {
                agent_id: AgentId::new("agt_01J9ZK3V5M8Q2R7T4W6Y0XBCDE").unwrap(),
                active: KeyPairs {
                    handle,
                    created_at: NOW.wall.corrected(0),
                },
                other: None,
            }),
            days: Days {
                seen: 1,
                last: 20_787,
            },
            ..Durable::default()
        };
        let facts = BootFacts {
            config: Config {
                cluster_id: "clu_01J9ZK3V5M8Q2R7T4W6Y0XBCDE".parse().unwrap(),
                node_name: "fsn1-server-000001".parse().unwrap(),
                token: None,
            },
            agent_version: "1.4.0".parse().unwrap(),
            rolled_back_from: None,
            arch: Arch::Amd64,
            limits: Arc::new(Limits::REAL),
            release_keys: Arc::new(ReleaseKeys::none()),
        };
        Agent::boot(Arc::new(durable), facts, Seed(1), NOW)
    }

    fn observation() -> Observation {
        Observation {
            boot: BootReport {
                image_sha256: protocol::hash::Sha256Hex::of(b"image"),
                entry: "pbx-2026.11.1-amd64.efi".parse().unwrap(),
            },
            k3s: K3sReport {
                version: Some("v1.34.1+k3s1".into()),
                unit: UnitState::Active,
                api: ApiState::Up,
            },
            restart_pending: false,
            problems: Vec::new(),
        }
    }

    /// Advances to the next sync and returns its report.
    fn sync(agent: &mut Agent) -> (Ticket, Arc<SyncReport>, Now) {
        while agent.poll_action().is_some() {}
        let wake = agent.poll_wake().expect("a sync is due");
        let now = Now {
            monotonic: wake.at,
            ..NOW
        };
        agent.handle(Input::Tick, now);
        loop {
            match agent.poll_action().expect("a sync is due") {
                Action::Observe(ticket) => {
                    agent.handle(Input::Observed(ticket, observation()), now);
                }
                Action::Call(
                    ticket,
                    Call {
                        request: Request::Sync(report),
                        ..
                    },
                ) => return (ticket, report, now),
                _ => {}
            }
        }
    }

    fn respond(agent: &mut Agent, ticket: Ticket, now: Now) {
        let response = SyncResponse {
            portal_time: now.wall.corrected(0),
            desired: None,
            operation: None,
        };
        let reply = Reply::Done(ResponseBody::Sync(Arc::new(response)));
        agent.handle(Input::Reply(ticket, Ok(reply)), now);
        while agent.poll_action().is_some() {}
    }

    #[test]
    fn report_is_freed_between_syncs() {
        let mut agent = agent();
        for cycle in 1..=3 {
            let (ticket, report, now) = sync(&mut agent);
            assert_eq!(report.sequence, cycle);
            respond(&mut agent, ticket, now);
            assert_eq!(Arc::strong_count(&report), 1);
        }
        assert_eq!(agent.shared.log_events.capacity(), 0);
    }

    /// The size of an `Arc`'s reference counts.
    const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();

    fn text(text: &str) -> usize {
        ARC_HEADER_BYTES + text.len().next_multiple_of(size_of::<usize>())
    }

    #[test]
    fn agent_uses_at_most_2_kib_excluding_document_and_manifest() {
        let mut agent = agent();
        let (_, report, _) = sync(&mut agent);
        assert!(
            agent.shared.journal.is_settled(),
            "the in-memory and on-disk states share one allocation"
        );
        let config = &agent.shared.facts.config;
        let identity = agent.shared.journal.identity.as_ref().unwrap();
        let bytes = size_of::<Agent>()
            + ARC_HEADER_BYTES
            + size_of::<Durable>()
            + ARC_HEADER_BYTES
            + size_of::<AcceptedDocument>()
            + ARC_HEADER_BYTES
            + size_of::<SyncReport>()
            + size_of::<PendingCall>()
            + "1234567".len().next_multiple_of(size_of::<usize>())
            + text(identity.agent_id.as_str())
            + text(config.cluster_id.as_str())
            + text(config.node_name.as_str())
            + text(report.boot.entry.as_str())
            + report.k3s.version.as_ref().unwrap().capacity();
        assert!(bytes <= 2_048, "{bytes} bytes");
    }
}
