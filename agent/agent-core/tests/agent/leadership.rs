//! Leader election through the Lease, as seen by one agent with production timing (SYNC-6).

use std::sync::Arc;

use agent_core::limits::Limits;
use agent_core::log_event::LogEvent;
use agent_core::machine::{Evidence, Machine as _, WakeReason};
use agent_core::pbx::lease::{LeaseCall, Servers};
use agent_core::time::Monotonic;
use protocol::pbx::operation::SnapshotSource;

use crate::operations::{restore, save};
use crate::world::LeaseFault::{NoFault, RequestLost, ResponseLost};
use crate::world::{START_MS, World, api_down, document, enrolled, facts, healthy};

/// An enrolled agent with production Lease timing.
pub(crate) fn with_real_timing() -> World {
    let mut facts = facts();
    facts.limits = Arc::new(Limits::REAL);
    World::with_facts(enrolled(), facts, 1)
}

/// An enrolled agent that polls the Lease at the production rate, but whose Leases last for years
/// without renewal.
pub(crate) fn with_real_polling() -> World {
    let mut facts = facts();
    facts.limits = Arc::new(Limits {
        lease_retry_ms: Limits::REAL.lease_retry_ms,
        lease_alone_ms: Limits::REAL.lease_alone_ms,
        ..Limits::clone(&facts.limits)
    });
    World::with_facts(enrolled(), facts, 1)
}

impl World {
    /// Runs until the monotonic clock reaches `second`.
    pub(crate) fn run_until(&mut self, second: u64) {
        let end = Monotonic::from_ms(second * 1_000);
        loop {
            self.settle();
            if self.in_flight_endpoint().is_some() {
                self.respond_ok();
                continue;
            }
            match self.agent.poll_wake() {
                Some(wake) if wake.at <= end => self.wait_for(wake),
                _ => break,
            }
        }
        let ms = end.since(self.now.monotonic).as_millis();
        self.advance_ms(u64::try_from(ms).unwrap());
        self.send_input(agent_core::machine::Input::Tick);
    }

    fn holder(&self) -> &str {
        self.node.lease.as_ref().map_or("", |lease| &lease.holder)
    }

    /// Whether the agent currently leads, according to its log.
    fn leads(&mut self) -> bool {
        self.send_input(agent_core::machine::Input::Tick);
        self.log_events
            .iter()
            .rev()
            .find_map(|event| match event {
                LogEvent::Leadership { leads } => Some(*leads),
                _ => None,
            })
            .unwrap_or(false)
    }

    /// Whether the agent's next report says that it leads.
    fn reports_leadership(&mut self) -> bool {
        let leads = self.sync().report().leader;
        self.respond_ok();
        leads
    }
}

// rule SYNC-6: a single server leads immediately, but still holds and renews the Lease.
#[test]
fn sync_6_single_server_leads_immediately_and_renews_lease() {
    let mut world = with_real_timing();
    world.settle();
    assert!(world.holder().starts_with("agt_1_"), "{}", world.holder());
    assert!(world.reports_leadership());
    let calls = world.node.lease_calls.len();
    let second = world.now.monotonic.as_ms() / 1_000;
    world.run_until(second + 600);
    let renewals = &world.node.lease_calls[calls..];
    assert!((10..=12).contains(&renewals.len()), "{}", renewals.len());
    assert!(
        renewals
            .iter()
            .all(|call| matches!(call, LeaseCall::Write { over: Some(_), .. }))
    );
    // Another server has joined and could take over, so the Lease is now renewed at every poll.
    world.node.servers = Servers::Several;
    world.run_until(second + 700);
    let calls = world.node.lease_calls.len();
    world.run_until(second + 1_300);
    let renewals = world.node.lease_calls.len() - calls;
    assert!((20..=24).contains(&renewals), "{renewals}");
    world.node.servers = Servers::OnlyThis;
    // A restarted agent on a single server takes over immediately, because its previous process is
    // gone.
    let before = world.holder().to_owned();
    world.crash();
    world.settle();
    assert_ne!(world.holder(), before);
    assert!(world.leads());
}

// rule SYNC-6: a Lease is taken only after it was observed unchanged for its full duration, on this
// agent's monotonic clock.
#[test]
fn sync_6_takes_lease_only_after_full_duration_unchanged() {
    // Neither the Lease's existence nor its renewal time matters.
    for renewed_at_ms in [None, Some(0), Some(START_MS), Some(START_MS * 2)] {
        let mut world = with_real_timing();
        world.node.servers = Servers::Several;
        if let Some(ms) = renewed_at_ms {
            let renewed_at = protocol::time::Timestamp::from_unix_ms(ms);
            world.node.write_lease("agt_2_0000000000000001", renewed_at);
        }
        world.run_until(1 + 137);
        assert!(
            !world.holder().starts_with("agt_1"),
            "{renewed_at_ms:?}: too early"
        );
        assert!(!world.leads());
        world.run_until(1 + 137 + 3 * 26);
        assert!(world.holder().starts_with("agt_1"), "{renewed_at_ms:?}");
        assert!(world.leads());
    }
}

#[test]
fn sync_6_never_takes_renewed_lease() {
    let mut world = with_real_timing();
    world.node.another_leads();
    for turn in 1..40 {
        world.run_until(turn * 60);
        // The holder renews with a constant timestamp.
        world.node.another_leads();
    }
    assert_eq!(world.holder(), "agt_2_0000000000000001");
    assert!(!world.leads());
    assert!(
        world
            .node
            .lease_calls
            .iter()
            .all(|call| *call == LeaseCall::Read)
    );
}

// rule SYNC-6: a holder that cannot reach the API stops leading before another server can take the
// Lease.
#[test]
fn sync_6_holder_steps_down_at_renewal_deadline() {
    let mut world = with_real_timing();
    world.node.servers = Servers::Several;
    world.run_until(300);
    assert!(world.leads());
    let calls_before = world.node.lease_calls.len();
    world.node.lease_faults.extend([RequestLost; 100]);
    let silent_since = world.now.monotonic;
    let mut last_led = silent_since;
    while world.leads() {
        last_led = world.now.monotonic;
        let second = last_led.as_ms() / 1_000;
        world.run_until(second + 1);
        assert!(second < 500);
    }
    assert!(world.node.lease_calls.len() > calls_before);
    let led = last_led.since(silent_since).as_secs();
    assert!(led <= 107, "it led for {led} s");
    // The API is reachable again, and no other server has written the Lease.
    world.node.lease_faults.clear();
    world.run_until(last_led.as_ms() / 1_000 + 200);
    assert!(world.leads());
}

// rule SYNC-6: a renewal that succeeded without a response counts from the time that it started.
#[test]
fn sync_6_recognizes_own_renewal_after_lost_response() {
    let mut world = with_real_timing();
    world.node.servers = Servers::Several;
    world.run_until(300);
    world
        .node
        .lease_faults
        .extend([NoFault, ResponseLost, NoFault, ResponseLost]);
    let calls = world.node.lease_calls.len();
    world.run_until(300 + 7 * 26);
    assert!(world.leads());
    let reads = world.node.lease_calls[calls..].iter();
    assert_eq!(reads.filter(|call| **call == LeaseCall::Read).count(), 2);
}

// rule SYNC-6: a server that has written the Lease in the meantime holds it.
#[test]
fn sync_6_renewal_conflict_loses_leadership() {
    let mut world = with_real_timing();
    world.apply_document(&document(1));
    world.tasks();
    world.node.another_leads();
    world.run_until(60);
    assert!(!world.leads());
    world.run_until(60 + 120);
    assert_eq!(world.holder(), "agt_2_0000000000000001");
    world.run_until(60 + 137 + 3 * 26);
    assert!(world.leads(), "the other server's Lease expires normally");
}

// rule SYNC-6: an old Lease that a restore brought back does not prove leadership.
#[test]
fn sync_6_own_restored_lease_expires_like_any_other() {
    let mut world = with_real_timing();
    world.node.servers = Servers::Several;
    world.run_until(400);
    assert!(world.leads());
    let past = world.node.lease.clone();
    world.run_until(460);
    world.node.lease = past;
    world.run_until(490);
    assert!(!world.leads());
    world.run_until(490 + 100);
    assert!(!world.leads());
    world.run_until(490 + 137 + 3 * 26);
    assert!(world.leads());
}

// rule SYNC-6: while the API was unreachable, a restore may have brought back the same Lease and
// hidden another server's write.
#[test]
fn sync_6_failed_poll_restarts_expiry_timer() {
    let mut world = with_real_timing();
    world.node.another_leads();
    world.run_until(100);
    world.node.lease_faults.extend([RequestLost]);
    world.run_until(100 + 137);
    assert!(world.holder().starts_with("agt_2"), "too early");
    world.run_until(100 + 137 + 3 * 26);
    assert!(world.holder().starts_with("agt_1"));
    assert!(world.leads());
}

// rule SYNC-6: the cluster may have been restored while this node's k3s was stopped, however
// briefly.
#[test]
fn sync_6_own_k3s_start_restarts_expiry_timer() {
    let mut world = with_real_timing();
    world.node.another_leads();
    world.run_until(100);
    world.node.block_on = Some("StartK3s");
    world.offer(&restore("op_1", SnapshotSource::Local));
    world.run_until(110);
    world.run_until(120);
    world.unblock_ok();
    // The verification checks two starts for 30 s each.
    let verified_at = 120 + 60;
    world.run_until(verified_at + 137);
    assert!(world.holder().starts_with("agt_2"), "too early");
    world.run_until(verified_at + 137 + 3 * 26);
    assert!(world.holder().starts_with("agt_1"));
}

// rules SYNC-6, FAIL-2: a leader-only task waits for the API, and its deadline comes before another
// server could lead.
#[test]
fn sync_6_cluster_change_deadline_precedes_lease_expiry() {
    let mut world = with_real_timing();
    world.node.servers = Servers::Several;
    world.run_until(300);
    world.node.lease_faults.extend([RequestLost; 100]);
    world.node.block_on = Some("WriteSecrets");
    let started_at = world.now.monotonic;
    world.sync();
    world.respond_to_sync(Some(&document(1)), None);
    world.respond_ok();
    let deadline = world.node.blocked.as_ref().expect("it leads").deadline;
    // The last renewal began up to 26 s before.
    let remaining = deadline.0.since(started_at).as_secs();
    assert!((60..=137).contains(&remaining), "{remaining} s");

    let mut world = with_real_timing();
    world.node.servers = Servers::Several;
    world.run_until(300);
    world.node.lease_faults.extend([RequestLost; 100]);
    world.run_until(300 + 108);
    world.sync();
    world.respond_to_sync(Some(&document(1)), None);
    world.respond_ok();
    assert_eq!(world.tasks(), ["WriteDropIns"], "it no longer leads");
    assert!(!world.disk.in_force, "it knows of no other leader");
}

#[test]
fn sync_6_document_is_pending_until_leader_is_known() {
    let mut world = with_real_timing();
    world.node.lease_faults.extend([RequestLost; 4]);
    world.sync();
    world.respond_to_sync(Some(&document(1)), None);
    world.respond_ok();
    assert_eq!(world.tasks(), ["WriteDropIns"]);
    assert!(!world.disk.in_force);
    world.run_until(300);
    assert_eq!(world.tasks(), ["WriteSecrets", "LookAtAddons"]);
    assert!(world.disk.in_force);
}

// rule FAIL-2: no agent leads while the API is down, and leadership resumes as soon as it is up.
#[test]
fn fail_2_no_leader_while_api_is_down() {
    let mut world = with_real_timing();
    world.run_until(100);
    world.node.observation = api_down();
    assert!(!world.reports_leadership());
    world.run_until(400);
    world.node.observation = healthy();
    world.reports_leadership();
    assert!(world.leads());
}

#[test]
fn renews_lease_during_long_task() {
    let mut world = with_real_timing();
    world.settle();
    world.node.block_on = Some("SaveSnapshot");
    world.offer(&save("op_1"));
    let calls = world.node.lease_calls.len();
    world.run_until(1_500);
    assert!(world.node.blocked.is_some());
    assert!(world.node.lease_calls.len() > calls + 20);
    assert!(world.leads());
}

// rule FAIL-6: a revoked agent does not touch the cluster, and lets its Lease expire.
#[test]
fn fail_6_revoked_agent_does_not_renew_lease() {
    let mut world = with_real_timing();
    world.sync();
    world.reject(protocol::problem::ProblemCode::Revoked);
    world.settle();
    let calls = world.node.lease_calls.len();
    assert_eq!(world.wake(), None);
    world.crash();
    world.node.evidence = Some(Evidence::NotStarted);
    assert_ne!(world.wake().map(|wake| wake.why), Some(WakeReason::Lease));
    assert_eq!(world.node.lease_calls.len(), calls);
}
