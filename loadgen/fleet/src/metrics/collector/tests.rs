//! Tests of the metrics collector.

use std::sync::Arc;

use agent_core::limits::Limits;
use agent_core::log_event::LogEvent;
use agent_core::machine::Action;
use agent_core::time::{Monotonic, Now};
use fleet_sim::invariants::Context;
use protocol::endpoint::Endpoint;
use protocol::id::{AgentVersion, Generation};
use protocol::outcome::Outcome;
use protocol::pbx::operation::OperationKind;
use results::population::{
    AgentName, Kind, Offenders, OperationEnd, Period, ViolationKind, ViolationRule, WorstAgents,
};
use results::traffic::{Gauge, Recorder, Sample};
use results::{Micros, Window};

use super::*;

fn seconds(s: u64) -> Micros {
    Micros::from_seconds(s)
}

/// A collector for the agents `n-0`, `n-1` and so on, with a 100 s window and a recovery point at
/// 30 s.
fn new_collector(agents: usize) -> MetricsCollector {
    let window = Window {
        from: Micros::ZERO,
        until: seconds(100),
    };
    let resets = |during| ViolationRule {
        endpoint: None,
        what: ViolationKind::Ended(Outcome::Reset),
        during,
    };
    let slow = ViolationRule {
        endpoint: Some(Endpoint::Sync),
        what: ViolationKind::Response(Outcome::Ok, seconds(1)),
        during: Period::Run,
    };
    let conditions = [resets(Period::Run), resets(Period::Window), slow];
    let mut collector =
        MetricsCollector::new(window, [], [seconds(30)], conditions, Context::empty());
    for agent in 0..agents {
        let node = format!("n-{agent}").parse().unwrap();
        let limits = Arc::new(Limits::REAL);
        collector.register("c".parse().unwrap(), node, 0, &limits);
    }
    collector
}

fn names((agents, count): (Vec<AgentName>, u64)) -> (Vec<String>, u64) {
    let names = agents.into_iter().map(|name| name.node);
    (names.collect(), count)
}

/// Watches for agents that go longer than this without a successful sync.
fn silent(limit: u64, during: Period) -> Offenders {
    Offenders::of(ViolationRule {
        endpoint: None,
        what: ViolationKind::WithoutSync(seconds(limit)),
        during,
    })
}

// A failed expectation names the agents that violated it.
#[test]
fn names_agents_that_violate_expectations() {
    let mut collector = new_collector(3);
    collector.fleet.unwanted = vec![Offenders::of(ViolationRule {
        endpoint: None,
        what: ViolationKind::WithoutDocument(seconds(10)),
        during: Period::Run,
    })];
    let version: AgentVersion = "1.5.0".parse().unwrap();
    for agent in 0..3 {
        collector.set_state(agent, Gauge::Healthy, seconds(0));
        collector.document_set(agent, Generation(1), seconds(5));
        let target_version = version.clone();
        collector.handle_log_event(
            agent,
            &LogEvent::UpdateBegun {
                wanted: target_version,
            },
            seconds(6),
        );
    }
    for second in [10, 40, 70, 100] {
        collector.agents[1].reported_generation = Generation(1);
        collector.record_sync(1, seconds(second));
    }
    collector.handle_log_event(1, &LogEvent::Updated { version }, seconds(20));
    let accepted = LogEvent::OperationAccepted {
        operation: "op_1".parse().unwrap(),
        kind: OperationKind::SnapshotSave,
    };
    collector.handle_log_event(2, &accepted, seconds(30));
    collector.close(seconds(100));
    let fleet = &collector.fleet;
    let saves = &fleet.unsuccessful[Kind::from(&OperationKind::SnapshotSave)];
    let saves = &saves[OperationEnd::Unfinished];
    let listed = |worst: &WorstAgents| names((worst.names(), worst.agents()));
    let both = (vec!["n-0".to_owned(), "n-2".to_owned()], 2);
    assert_eq!(listed(&fleet.unwanted[0].agents), both);
    // The document was due at 15 s, and the operation was accepted at 30 s.
    let since = [&fleet.unwanted[0].agents, saves].map(WorstAgents::since);
    assert_eq!(since, [15, 30].map(|second| Some(seconds(second))));
    assert_eq!(listed(&fleet.syncs.missing), both);
    assert_eq!(listed(&fleet.not_updated["1.5.0"]), both);
    assert_eq!(listed(saves), (vec!["n-2".to_owned()], 1));
}

#[test]
fn voluntary_exit_is_not_a_crash() {
    let mut collector = new_collector(2);
    let now = Now {
        monotonic: Monotonic::from_ms(1_000),
        wall: agent_core::time::Wall::from_unix_ms(0),
    };
    collector.on_action(0, now, &Action::Exit);
    for agent in 0..2 {
        collector.set_state(agent, Gauge::Down, seconds(1));
        collector.set_state(agent, Gauge::Healthy, seconds(2));
    }
    collector.set_state(0, Gauge::Down, seconds(3));
    assert_eq!(collector.fleet.crashes, 2);
}

// Its Lease and its add-ons wake an agent that is waiting for the portal, but do not end the wait.
#[test]
fn injected_wait_suspends_expected_syncs() {
    let mut collector = new_collector(1);
    collector.intent.waits = true;
    let enrolled = LogEvent::Enrolled {
        agent: "agt_1".parse().unwrap(),
    };
    collector.handle_log_event(0, &enrolled, seconds(0));
    collector.set_state(0, Gauge::ToldToWait, seconds(10));
    collector.set_state(0, Gauge::BackingOff, seconds(20));
    collector.close(seconds(100));
    let interval = Micros::from_ms(Limits::REAL.sync_interval_ms);
    let expected = seconds(90).0 * 1_000_000 / interval.0;
    assert!(collector.fleet.syncs.expected_millionths.abs_diff(expected) <= 1);
}

// Every agent that had started and was not idle must sync after an outage, and those that
// do not are named.
// See https://github.com/fleetdm/fleet/issues/42848
#[test]
fn started_agents_must_recover_after_outage() {
    let mut collector = new_collector(6);
    collector.fleet.unwanted = vec![silent(60, Period::Run)];
    for agent in 0..4 {
        collector.set_state(agent, Gauge::Healthy, seconds(1));
        collector.record_sync(agent, seconds(10));
    }
    for revoked in [0, 3] {
        collector.expect_rejection(revoked);
    }
    // This agent is revoked before the recovery point, so it need not sync.
    collector.set_state(0, Gauge::Idle, seconds(20));
    collector.record_sync(1, seconds(35));
    collector.record_sync(1, seconds(65));
    // One agent is down for a while and one gives up. Both were expected to recover.
    collector.set_state(2, Gauge::Down, seconds(40));
    collector.record_sync(2, seconds(80));
    collector.set_state(3, Gauge::Idle, seconds(50));
    // One agent starts after the recovery point, and one never starts.
    collector.set_state(4, Gauge::Healthy, seconds(60));
    collector.record_sync(4, seconds(61));
    collector.close(seconds(100));

    let recovery = &collector.fleet.recoveries[0];
    assert_eq!((recovery.owed, recovery.back.count()), (3, 2));
    let late = names(recovery.slower_than(seconds(10)));
    assert_eq!(late, (vec!["n-3".to_owned(), "n-2".to_owned()], 2));
    // The agent that was down has a gap of 70 s. Agents that stopped as intended have none.
    let stale = collector.fleet.unwanted[0].agents.names();
    assert_eq!(names((stale, 1)), (vec!["n-2".to_owned()], 1));
    assert_eq!(collector.fleet.not_enrolled.agents(), 6);
}

// A gap that ended before a window does not count for it. A gap that overlaps the window counts
// from its own start.
#[test]
fn evaluates_syncs_per_window() {
    let parts = [(0, 50), (50, 100), (70, 100)].map(|(from, until)| Window {
        from: seconds(from),
        until: seconds(until),
    });
    let mut collector = new_collector(0);
    collector.recorder = Recorder::new(collector.window).with_windows(parts);
    collector.fleet.unwanted = parts.map(|part| silent(30, Period::Part(part))).into();
    for node in ["n-0", "n-1"] {
        let node = node.parse().unwrap();
        let limits = Arc::new(Limits::REAL);
        let index = collector.register("c".parse().unwrap(), node, 0, &limits);
        collector.set_state(index, Gauge::Healthy, seconds(0));
    }
    // One agent is silent from 20 s to 65 s, and the other never syncs.
    for second in [0, 10, 20, 65, 70, 80, 90] {
        collector.record_sync(0, seconds(second));
    }
    collector.close(seconds(100));
    let named = |worst: &WorstAgents| names((worst.names(), worst.agents())).0.join(" ");
    let stale = collector.fleet.unwanted.iter().map(|it| named(&it.agents));
    assert_eq!(stale.collect::<Vec<_>>(), ["n-1", "n-1 n-0", "n-1"]);
    let syncs = collector.recorder.windows_mut().iter().map(|it| &it.syncs);
    let longest = syncs.clone().map(|it| it.staleness.quantile(1.0));
    let expected = [50, 100, 100].map(|gap| Some(seconds(gap)));
    assert_eq!(longest.collect::<Vec<_>>(), expected);
    let missing = syncs.map(|it| named(&it.missing));
    assert_eq!(missing.collect::<Vec<_>>(), ["n-1", "n-1", ""]);
}

#[test]
fn gap_of_agent_that_never_synced_counts_from_its_start() {
    let mut collector = new_collector(4);
    collector.fleet.unwanted = vec![silent(5, Period::Run), silent(60, Period::Run)];
    for agent in 0..3 {
        collector.set_state(agent, Gauge::Enrolling, seconds(10));
    }
    let enrolled = LogEvent::Enrolled {
        agent: "agt_1".parse().unwrap(),
    };
    for agent in 0..2 {
        collector.handle_log_event(agent, &enrolled, seconds(40));
    }
    for second in (45..=100).step_by(5) {
        collector.record_sync(0, seconds(second));
    }
    collector.close(seconds(100));
    // One agent enrolled but never synced, one never enrolled, and one never started.
    let stale = collector.fleet.unwanted.iter().map(|it| &it.agents);
    let stale: Vec<_> = stale.map(|it| names((it.names(), it.agents()))).collect();
    let both = vec!["n-2".to_owned(), "n-1".to_owned()];
    assert_eq!(stale, [(both, 2), (vec!["n-2".to_owned()], 1)]);
}

// An enrollment does not count if the portal seals its secrets to another key.
#[test]
fn unusable_enrollment_response_does_not_count_as_enrolled() {
    let mut collector = new_collector(1);
    collector.set_state(0, Gauge::Enrolling, seconds(1));
    collector.handle_enrollment(0, &"agt_1".parse().unwrap(), seconds(2));
    let backed_off = LogEvent::BackedOff {
        endpoint: Endpoint::Enroll,
        status: Some(200),
        why: "a secret in the response cannot be decrypted".into(),
        failures: 1,
        wait_ms: 10_000,
    };
    collector.handle_log_event(0, &backed_off, seconds(2));
    collector.close(seconds(100));
    let fleet = &collector.fleet;
    assert_eq!((fleet.enrolled, fleet.not_enrolled.agents()), (0, 1));
}

#[test]
fn exit_for_self_update_counts_as_updating_not_crash() {
    let mut collector = new_collector(1);
    collector.set_state(0, Gauge::Healthy, seconds(1));
    let target_version = "1.5.0".parse().unwrap();
    collector.handle_log_event(
        0,
        &LogEvent::UpdateBegun {
            wanted: target_version,
        },
        seconds(2),
    );
    collector.agents[0].exits = true;
    collector.set_state(0, Gauge::Down, seconds(3));
    assert_eq!(
        (collector.state(0).0, collector.fleet.crashes),
        (Gauge::Updating, 0)
    );
    collector.set_state(0, Gauge::Down, seconds(4));
    assert_eq!(
        (collector.state(0).0, collector.fleet.crashes),
        (Gauge::Down, 1)
    );
    assert!(collector.has_begun(0));
}

#[test]
fn lists_request_violators_slowest_first() {
    let mut collector = new_collector(4);
    let call = |second, outcome, duration| Sample {
        endpoint: Endpoint::Sync,
        outcome,
        intended: seconds(second),
        started: seconds(second),
        first_byte_out: None,
        ended: seconds(second + duration),
        connect: None,
    };
    collector.window.from = seconds(20);
    for (index, second, outcome, duration) in [
        (0, 10, Outcome::Reset, 0),
        (1, 10, Outcome::Reset, 0),
        (1, 30, Outcome::Reset, 9),
        (1, 40, Outcome::Tls, 9),
        (1, 50, Outcome::Ok, 2),
        (2, 40, Outcome::Ok, 1),
        (3, 40, Outcome::Ok, 5),
        (3, 50, Outcome::Ok, 2),
    ] {
        collector.ended(index, &call(second, outcome, duration));
    }
    collector.close(seconds(100));
    let named = collector.fleet.unwanted.iter().map(|violators| {
        let agents = &violators.agents;
        names((agents.names(), agents.agents()))
    });
    let expected = [["n-1", "n-0"].as_slice(), &["n-1"], &["n-3", "n-1"]];
    let expected = expected.map(|all| {
        let all: Vec<_> = all.iter().map(|name| (*name).to_owned()).collect();
        let count = all.len() as u64;
        (all, count)
    });
    assert_eq!(named.collect::<Vec<_>>(), expected);
}

#[test]
fn lists_state_violators_longest_first() {
    let mut collector = new_collector(4);
    let healthy = |condition, from, until| {
        let part = Window {
            from: seconds(from),
            until: seconds(until),
        };
        Offenders::of(ViolationRule {
            endpoint: None,
            what: condition,
            during: Period::Part(part),
        })
    };
    collector.fleet.unwanted = vec![
        healthy(ViolationKind::IsNot(Gauge::Healthy), 10, 20),
        healthy(ViolationKind::Is(Gauge::Healthy), 0, 2),
    ];
    for second in 0..100 {
        for (agent, healthy_since) in [(0, 0), (1, 12), (2, 15), (3, 50)] {
            if second == healthy_since {
                collector.set_state(agent, Gauge::Healthy, seconds(second));
            }
        }
        collector.read_gauges(seconds(second));
    }
    collector.close(seconds(100));
    let named = collector.fleet.unwanted.iter().map(|violators| {
        violators
            .agents
            .names()
            .into_iter()
            .map(|name| name.node)
            .collect::<Vec<_>>()
    });
    let expected = [["n-3", "n-2", "n-1"].as_slice(), &["n-0"]];
    assert_eq!(named.collect::<Vec<_>>(), expected);
}

#[test]
fn future_recovery_point_expects_no_agents() {
    let mut collector = new_collector(1);
    collector.set_state(0, Gauge::Healthy, seconds(1));
    collector.close(seconds(29));
    assert_eq!(collector.fleet.recoveries[0].owed, 0);
}

#[test]
fn uninjected_rate_limiting_adds_to_deficit() {
    let mut collector = new_collector(1);
    collector.handle_log_event(
        0,
        &LogEvent::Enrolled {
            agent: "agt_1".parse().unwrap(),
        },
        seconds(0),
    );
    collector.set_state(0, Gauge::ToldToWait, seconds(10));
    collector.close(seconds(100));
    assert_eq!(collector.fleet.syncs.deficit(), Some(1.0));
}

#[test]
fn agents_without_a_document_count_against_convergence() {
    let mut collector = new_collector(2);
    collector.use_external();
    collector.document_received(0, Some(Generation(7)), seconds(5));
    collector.agents[0].reported_generation = Generation(7);
    for agent in 0..2 {
        collector.set_state(agent, Gauge::Healthy, seconds(5));
        collector.record_sync(agent, seconds(10));
    }
    collector.close(seconds(100));
    assert_eq!(
        collector.fleet.convergence.share_within(seconds(6)),
        Some(0.5)
    );
}

#[test]
fn followed_history_starts_before_selection_and_has_no_secrets() {
    let mut collector = new_collector(1);
    collector.use_external();
    agent_drive::secrets::add("hunter2-secret");
    let request = Sample {
        endpoint: Endpoint::Sync,
        outcome: Outcome::Status5xx,
        intended: seconds(1),
        started: seconds(1),
        first_byte_out: None,
        ended: seconds(1),
        connect: None,
    };
    collector
        .recorder
        .planned(request.endpoint, request.intended);
    collector.started(0, request.endpoint, request.started);
    collector.ended(0, &request);
    collector.list_error(
        0,
        Some(502),
        None,
        Some("bad hunter2-secret\n\u{1b}[2J"),
        None,
    );
    collector.follow(Some((0, collector.name(0))));
    collector.set_state(0, Gauge::Down, seconds(2));
    let events = &collector.followed().unwrap().events;
    assert_eq!(
        events.iter().map(|it| it.what.as_str()).collect::<Vec<_>>(),
        [r"sync: HTTP 502: bad [redacted]\n\u001b[2J", "state: down"]
    );
}

// An interim evaluation can copy a collector between the end of a failed request and the agent's
// handling of it.
#[test]
fn copy_without_histories_lists_an_error_that_has_no_details_yet() {
    let mut collector = new_collector(1);
    collector.started(0, Endpoint::Sync, seconds(1));
    let failed = Sample {
        endpoint: Endpoint::Sync,
        outcome: Outcome::Reset,
        intended: seconds(1),
        started: seconds(1),
        first_byte_out: None,
        ended: seconds(2),
        connect: None,
    };
    collector.ended(0, &failed);
    let mut copy = collector.copy_in(CopyBuffer::default());
    copy.close(seconds(2));
    copy.attach_histories();
    assert!(copy.history(0).is_none());

    collector.close(seconds(2));
    assert_eq!(copy.fleet.responses, collector.fleet.responses);
    assert_ne!(copy.fleet.responses, Fleet::default().responses);
    assert_eq!(collector.history(0).unwrap().events[0].text, "sync: reset");
}
