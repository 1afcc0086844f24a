//! Leader election: decides which of a cluster's agents may change its configuration (SYNC-6).
//!
//! The holder of the Lease is the leader. As in client-go, other agents' clocks are never trusted:
//!
//! - A renewal is a conditional write on the last written version. If another agent has written
//!   meanwhile, the Lease is lost.
//! - A follower takes the Lease only after observing it unchanged, or absent, for the Lease
//!   duration *by its own monotonic clock*. A failed poll restarts that wait, and so does every
//!   stop or start of the node's k3s. All servers stop k3s for a restore, after which the Lease can
//!   look unchanged even though it was written in between.
//! - A holder stops leading once the renewal deadline has passed since its last successful write
//!   *began*. The deadline is shorter than the Lease duration, so the holder stops before another
//!   agent can start, regardless of delays.
//! - The only server of a cluster need not wait for a Lease that is absent or was held by one of
//!   its own earlier processes. It still holds and renews the Lease so that a joining server finds
//!   it, but less often, because no other agent could take over.
//! - An agent holds only a Lease that this process wrote. Any other Lease that names the agent is
//!   stale, for example from a restored cluster, and must expire like any other.
//! - An agent that cannot write the Lease is not a follower. It may be that no server can, as when
//!   etcd is over its quota, so the leader is unknown until the agent sees a renewal (FAIL-8).
//!
//! The timings are those of OpenShift: a one-minute API pause changes no leader, and 30 s separate
//! two leaders. A single server renews half as often to save disk writes, but still waits for
//! another holder to expire, because a restored cluster may list too few servers. A leader's tasks
//! time out with its Lease.

use std::sync::Arc;

use protocol::mutant;
use protocol::time::Timestamp;

use crate::machine::{Deadline, LeaseFailure, Ticket, Wake, WakeReason};
use crate::pbx::host::lease::{Holder, Lease, LeaseCall, LeaseReply, ResourceVersion, Servers};
use crate::pbx::state::duty::Duty;
use crate::pbx::state::shared::{Leadership, Shared};
use crate::seed::{Purpose, Seed};
use crate::time::Monotonic;

/// The sub-state machine for leader election.
#[derive(Debug)]
pub(crate) struct LeaderElection {
    /// A random ID of this process.
    process_id: u64,
    due: Monotonic,
    state: LeaseState,
    in_flight: Option<Box<PendingRequest>>,
    /// A write that got no response and may have taken effect.
    unconfirmed_write: Option<Box<UnconfirmedWrite>>,
    /// The last request failed.
    is_failing: bool,
    /// A write has failed, and no server has been seen to write the Lease since.
    has_failed_write: bool,
}

#[derive(Debug)]
enum LeaseState {
    /// This process has not read the Lease yet.
    Unknown,
    /// The Lease is held by another process or is absent, and has been unchanged since `since`.
    Following {
        observed: Option<Arc<Lease>>,
        since: Monotonic,
    },
    /// The Lease has been unchanged for long enough, and is acquired next.
    Acquiring {
        observed: Option<Arc<Lease>>,
        since: Monotonic,
    },
    /// This process wrote the Lease, in a request that began at `since`. Only the fields that
    /// identify that write are kept.
    Holding {
        version: ResourceVersion,
        renewed_at: Timestamp,
        since: Monotonic,
    },
}

/// The request in flight.
#[derive(Debug)]
struct PendingRequest {
    ticket: Ticket,
    started_at: Monotonic,
    /// The renewal time being written; `None` for a read.
    written_time: Option<Timestamp>,
}

#[derive(Debug)]
struct UnconfirmedWrite {
    renewed_at: Timestamp,
    started_at: Monotonic,
}

impl LeaderElection {
    pub(crate) fn boot(seed: Seed, shared: &Shared) -> Self {
        Self {
            process_id: seed.child(Purpose::Life).draw(),
            due: shared.now.monotonic,
            state: LeaseState::Unknown,
            in_flight: None,
            unconfirmed_write: None,
            is_failing: false,
            has_failed_write: false,
        }
    }

    /// Whether this agent is the leader now.
    pub(crate) fn leadership(&self, shared: &Shared) -> Leadership {
        match &self.state {
            LeaseState::Unknown => Leadership::Unknown,
            LeaseState::Holding { since, .. } => {
                let expires_at = since.plus_ms(shared.facts.limits.lease_renew_ms_max);
                if shared.now.monotonic < expires_at {
                    Leadership::Leader
                } else {
                    Leadership::Unknown
                }
            }
            LeaseState::Acquiring { .. } => Leadership::Unknown,
            LeaseState::Following { .. } if mutant!("leads-without-the-lease") => {
                Leadership::Leader
            }
            LeaseState::Following { .. }
                if self.has_failed_write || shared.duties.is_failing(Duty::Lease) =>
            {
                Leadership::Unknown
            }
            LeaseState::Following { .. } => Leadership::Follower,
        }
    }

    /// The deadline for changes made as the leader. No other agent takes the Lease before then.
    pub(crate) fn lease_deadline(&self, shared: &Shared) -> Option<Deadline> {
        match &self.state {
            LeaseState::Holding { since, .. } => {
                Some(Deadline(since.plus_ms(shared.facts.limits.lease_ms)))
            }
            LeaseState::Unknown | LeaseState::Following { .. } | LeaseState::Acquiring { .. } => {
                None
            }
        }
    }

    /// The time of the next Lease request.
    pub(crate) fn wake(&self) -> Option<Wake> {
        self.in_flight.is_none().then_some(Wake {
            at: self.due,
            why: WakeReason::Lease,
        })
    }

    /// Retries a failed request immediately, because the API was observed to be up.
    pub(crate) fn handle_api_up(&mut self, shared: &Shared) {
        if self.is_failing && self.in_flight.is_none() {
            self.due = self.due.min(shared.now.monotonic);
        }
    }

    /// Returns the next request, if one is due.
    pub(crate) fn call(
        &mut self,
        shared: &Shared,
        ticket: Ticket,
    ) -> Option<(LeaseCall, Deadline)> {
        let now = shared.now.monotonic;
        let limits = &shared.facts.limits;
        if self.in_flight.is_some() || self.due > now {
            return None;
        }
        let expected_version = match &self.state {
            // Read first, to learn whether the unconfirmed write took effect.
            _ if self.unconfirmed_write.is_some() => None,
            LeaseState::Unknown | LeaseState::Following { .. } => None,
            LeaseState::Acquiring { observed, .. } => {
                Some(observed.as_ref().map(|lease| lease.version.clone()))
            }
            // A restored cluster reuses resource versions, so an expired Lease is read and compared
            // in full.
            LeaseState::Holding { .. } if self.leadership(shared) != Leadership::Leader => None,
            LeaseState::Holding { version, .. } => Some(Some(version.clone())),
        };
        let written_time = expected_version.is_some().then(|| shared.time());
        let call = match expected_version {
            None => LeaseCall::Read,
            Some(expected_version) => LeaseCall::Write {
                holder: self.holder(shared)?,
                renewed_at: shared.time(),
                duration_ms: limits.lease_ms,
                over: expected_version,
            },
        };
        self.in_flight = Some(Box::new(PendingRequest {
            ticket,
            started_at: now,
            written_time,
        }));
        Some((call, Deadline(now.plus_ms(limits.lease_call_ms_max))))
    }

    fn holder(&self, shared: &Shared) -> Option<Holder> {
        let identity = shared.journal.identity.as_ref()?;
        Some(Holder {
            agent: identity.agent_id.clone(),
            boot: self.process_id,
        })
    }

    /// Handles the API's response.
    pub(crate) fn handle_reply(
        &mut self,
        shared: &mut Shared,
        ticket: Ticket,
        reply: Result<LeaseReply, LeaseFailure>,
    ) {
        let Some(request) = self.in_flight.take_if(|request| request.ticket == ticket) else {
            return;
        };

        let now = shared.now.monotonic;
        let limits = &shared.facts.limits;
        let wait_ms = match reply {
            Ok(LeaseReply::Written {
                servers: Servers::OnlyThis,
                ..
            }) => limits.lease_alone_ms,
            _ => limits.lease_retry_ms,
        };
        self.due = now.plus_ms(wait_ms);

        let was_failing = std::mem::replace(&mut self.is_failing, reply.is_err());
        match reply {
            Ok(LeaseReply::Read { lease, servers }) => {
                if was_failing {
                    self.restart_expiry_wait(now);
                }
                self.handle_read(shared, &request, lease, servers);
            }
            Ok(LeaseReply::Written { lease, .. }) => self.hold(shared, &lease, request.started_at),
            Ok(LeaseReply::Conflict) => {
                shared.fail_duty(
                    Duty::Lease,
                    "the Lease was changed or deleted before the write",
                );
                // The next read shows the new holder. Until then, treat the Lease as not observed.
                self.state = LeaseState::Following {
                    observed: None,
                    since: now,
                };
            }
            Err(failure) => {
                // An API that is down is reported as that.
                if shared.api_is_up() {
                    shared.fail_duty(Duty::Lease, &failure.why);
                }
                if let Some(renewed_at) = request.written_time {
                    self.has_failed_write = true;
                    let started_at = request.started_at;
                    self.unconfirmed_write = Some(Box::new(UnconfirmedWrite {
                        renewed_at,
                        started_at,
                    }));
                }
            }
        }
    }

    /// Restarts the wait for the Lease to expire, because there was a gap in the observations.
    pub(crate) fn restart_expiry_wait(&mut self, now: Monotonic) {
        if let LeaseState::Following { since, .. } | LeaseState::Acquiring { since, .. } =
            &mut self.state
        {
            *since = now;
        }
    }

    /// Records that some server has written the Lease. A successful read alone does not show that
    /// the election works.
    fn record_renewal(&mut self, shared: &mut Shared) {
        self.has_failed_write = false;
        shared.duties.succeed(Duty::Lease);
    }

    fn hold(&mut self, shared: &mut Shared, lease: &Lease, since: Monotonic) {
        self.record_renewal(shared);
        self.state = LeaseState::Holding {
            version: lease.version.clone(),
            renewed_at: lease.renewed_at,
            since,
        };
    }

    fn handle_read(
        &mut self,
        shared: &mut Shared,
        request: &PendingRequest,
        lease: Option<Arc<Lease>>,
        servers: Servers,
    ) {
        let now = shared.now.monotonic;
        let attempt = self.unconfirmed_write.take();
        let Some(own) = self.holder(shared) else {
            return;
        };

        // The unconfirmed write took effect, so this process holds the Lease.
        if let (Some(attempt), Some(lease)) = (attempt, &lease)
            && *lease.holder == *own.to_string()
            && lease.renewed_at == attempt.renewed_at
        {
            self.hold(shared, lease, attempt.started_at);
            return;
        }

        if let LeaseState::Following { observed, .. } | LeaseState::Acquiring { observed, .. } =
            &self.state
            && let (Some(previous), Some(current)) = (observed, &lease)
            && previous != current
        {
            self.record_renewal(shared);
        }
        let since = match &self.state {
            // The last renewal did not take effect and no other agent has written, so retry it.
            LeaseState::Holding {
                version,
                renewed_at,
                ..
            } if lease.as_ref().is_some_and(|lease| {
                (&lease.version, lease.renewed_at) == (version, *renewed_at)
                    && *lease.holder == *own.to_string()
            }) =>
            {
                self.due = now;
                if self.leadership(shared) != Leadership::Leader {
                    self.state = LeaseState::Acquiring {
                        observed: lease,
                        since: now,
                    };
                }
                return;
            }
            LeaseState::Following { observed, since }
            | LeaseState::Acquiring { observed, since }
                if *observed == lease =>
            {
                *since
            }
            LeaseState::Unknown
            | LeaseState::Holding { .. }
            | LeaseState::Following { .. }
            | LeaseState::Acquiring { .. } => now,
        };

        let unchanged_ms = request.started_at.since(since).as_millis();
        let has_expired = unchanged_ms >= u128::from(shared.facts.limits.lease_ms)
            || mutant!("takes-a-lease-that-lasts");
        let is_absent_or_own = lease
            .as_ref()
            .is_none_or(|lease| own.is_of_same_agent(lease));
        let observed = lease;
        self.state = if has_expired || servers == Servers::OnlyThis && is_absent_or_own {
            self.due = now;
            LeaseState::Acquiring { observed, since }
        } else {
            LeaseState::Following { observed, since }
        };
    }
}
