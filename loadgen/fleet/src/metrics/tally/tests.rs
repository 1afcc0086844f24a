//! Tests of the metrics collector.

use std::sync::Arc;

use agent_core::limits::Limits;
use agent_core::log_event::LogEvent;
use agent_core::machine::Action;
use agent_core::time::{Monotonic, Now};
use fleet_sim::invariants::Context;
use protocol::endpoint::Endpoint;
use protocol::id::{AgentVersion, Generation};
use protocol::pbx::operation::OperationKind;
use record::agents::AgentName;
use record::fleet::{Kind, OperationEnd};
use record::micros::Window;
use record::offenders::{Offenders, ViolationRule};
use record::offenders::{Period, ViolationKind};
use record::series::Gauge;
use record::worst::WorstAgents;
use record::{Micros, Outcome, Recorder, Sample};

use super::*;

fn seconds(s: u64) -> Micros {
    Micros::from_seconds(s)
}

/// Agents `n-0`, `n-1` and so on for 100 s, to be back after the 30th.
fn tally(agents: usize) -> Tally {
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
    let unwanted = [resets(Period::Run), resets(Period::Window), slow];
    let mut tally = Tally::new(window, [], [seconds(30)], unwanted, Context::empty());
    for agent in 0..agents {
        let node = format!("n-{agent}").parse().unwrap();
        let limits = Arc::new(Limits::REAL);
        tally.admit("c".parse().unwrap(), node, 0, &limits);
    }
    tally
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

// An expectation that does not hold names who broke it.
#[test]
fn who_falls_short_is_named() {
    let mut tally = tally(3);
    tally.fleet.unwanted = vec![Offenders::of(ViolationRule {
        endpoint: None,
        what: ViolationKind::WithoutDocument(seconds(10)),
        during: Period::Run,
    })];
    let version: AgentVersion = "1.5.0".parse().unwrap();
    for agent in 0..3 {
        tally.moved(agent, Gauge::Healthy, seconds(0));
        tally.document_set(agent, Generation(1), seconds(5));
        let wanted = version.clone();
        tally.noted(agent, &LogEvent::UpdateBegun { wanted }, seconds(6));
    }
    for second in [10, 40, 70, 100] {
        tally.standings[1].reporting = Generation(1);
        tally.synced(1, seconds(second));
    }
    tally.noted(1, &LogEvent::Updated { version }, seconds(20));
    let accepted = LogEvent::OperationAccepted {
        operation: "op_1".parse().unwrap(),
        kind: OperationKind::SnapshotSave,
    };
    tally.noted(2, &accepted, seconds(30));
    tally.close(seconds(100));
    let fleet = &tally.fleet;
    let saves = &fleet.unsuccessful[Kind::from(&OperationKind::SnapshotSave)];
    let saves = &saves[OperationEnd::Unfinished];
    let of = |worst: &WorstAgents| names((worst.names(), worst.agents()));
    let both = (vec!["n-0".to_owned(), "n-2".to_owned()], 2);
    assert_eq!(of(&fleet.unwanted[0].agents), both);
    // The document was due by then, the operation was taken then.
    let since = [&fleet.unwanted[0].agents, saves].map(WorstAgents::since);
    assert_eq!(since, [15, 30].map(|second| Some(seconds(second))));
    assert_eq!(of(&fleet.syncs.missing), both);
    assert_eq!(of(&fleet.not_updated["1.5.0"]), both);
    assert_eq!(of(saves), (vec!["n-2".to_owned()], 1));
}

#[test]
fn a_program_that_ends_by_itself_has_not_crashed() {
    let mut tally = tally(2);
    let now = Now {
        monotonic: Monotonic::from_ms(1_000),
        wall: agent_core::time::Wall::from_unix_ms(0),
    };
    tally.action(0, now, &Action::Exit);
    for agent in 0..2 {
        tally.moved(agent, Gauge::Down, seconds(1));
        tally.moved(agent, Gauge::Healthy, seconds(2));
    }
    tally.moved(0, Gauge::Down, seconds(3));
    assert_eq!(tally.fleet.crashes, 2);
}

// Its Lease and its add-ons wake an agent that waits for the portal, and change nothing about that.
#[test]
fn who_is_told_to_wait_owes_no_sync_until_it_goes_on() {
    let mut tally = tally(1);
    tally.intent.waits = true;
    let enrolled = LogEvent::Enrolled {
        agent: "agt_1".parse().unwrap(),
    };
    tally.noted(0, &enrolled, seconds(0));
    tally.moved(0, Gauge::ToldToWait, seconds(10));
    tally.moved(0, Gauge::BackingOff, seconds(20));
    tally.close(seconds(100));
    let interval = Micros::from_ms(Limits::REAL.sync_interval_ms);
    let owed = seconds(90).0 * 1_000_000 / interval.0;
    assert!(tally.fleet.syncs.expected_millionths.abs_diff(owed) <= 1);
}

// case L38: everybody who had begun and was not idle owes a sync after an outage, and who is not back is named.
#[test]
fn who_was_there_is_to_be_back() {
    let mut tally = tally(6);
    tally.fleet.unwanted = vec![silent(60, Period::Run)];
    for agent in 0..4 {
        tally.moved(agent, Gauge::Healthy, seconds(1));
        tally.synced(agent, seconds(10));
    }
    for revoked in [0, 3] {
        tally.expect_rejection(revoked);
    }
    // Revoked before: it owes none.
    tally.moved(0, Gauge::Idle, seconds(20));
    tally.synced(1, seconds(35));
    tally.synced(1, seconds(65));
    // Down for a while, and one that gives up: both were to come back.
    tally.moved(2, Gauge::Down, seconds(40));
    tally.synced(2, seconds(80));
    tally.moved(3, Gauge::Idle, seconds(50));
    // One that begins only then, and one that never does.
    tally.moved(4, Gauge::Healthy, seconds(60));
    tally.synced(4, seconds(61));
    tally.close(seconds(100));

    let recovery = &tally.fleet.recoveries[0];
    assert_eq!((recovery.owed, recovery.back.count()), (3, 2));
    let late = names(recovery.slower_than(seconds(10)));
    assert_eq!(late, (vec!["n-3".to_owned(), "n-2".to_owned()], 2));
    // 70 s of the one that was down; for those that ask for nothing any more nobody waits.
    let stale = tally.fleet.unwanted[0].agents.names();
    assert_eq!(names((stale, 1)), (vec!["n-2".to_owned()], 1));
    assert_eq!(tally.fleet.not_enrolled.agents(), 6);
}

// A gap that was over before a part began is not of it; one that was not counts from its beginning.
#[test]
fn syncs_are_judged_in_parts_of_the_run() {
    let parts = [(0, 50), (50, 100), (70, 100)].map(|(from, until)| Window {
        from: seconds(from),
        until: seconds(until),
    });
    let mut tally = tally(0);
    tally.recorder = Recorder::new(tally.window).with_windows(parts);
    tally.fleet.unwanted = parts.map(|part| silent(30, Period::Part(part))).into();
    for node in ["n-0", "n-1"] {
        let (node, limits) = (node.parse().unwrap(), Arc::new(Limits::REAL));
        let member = tally.admit("c".parse().unwrap(), node, 0, &limits);
        tally.moved(member, Gauge::Healthy, seconds(0));
    }
    // One is silent from 20 s to 65 s, the other always.
    for second in [0, 10, 20, 65, 70, 80, 90] {
        tally.synced(0, seconds(second));
    }
    tally.close(seconds(100));
    let named = |worst: &WorstAgents| names((worst.names(), worst.agents())).0.join(" ");
    let stale = tally.fleet.unwanted.iter().map(|it| named(&it.agents));
    assert_eq!(stale.collect::<Vec<_>>(), ["n-1", "n-1 n-0", "n-1"]);
    let kept = tally.recorder.windows_mut().iter().map(|it| &it.syncs);
    let longest = kept.clone().map(|it| it.staleness.quantile(1.0));
    let due = [50, 100, 100].map(|gap| Some(seconds(gap)));
    assert_eq!(longest.collect::<Vec<_>>(), due);
    let missing = kept.map(|it| named(&it.missing));
    assert_eq!(missing.collect::<Vec<_>>(), ["n-1", "n-1", ""]);
}

#[test]
fn who_never_synced_is_without_since_it_began() {
    let mut tally = tally(4);
    tally.fleet.unwanted = vec![silent(5, Period::Run), silent(60, Period::Run)];
    for agent in 0..3 {
        tally.moved(agent, Gauge::Enrolling, seconds(10));
    }
    let enrolled = LogEvent::Enrolled {
        agent: "agt_1".parse().unwrap(),
    };
    for agent in 0..2 {
        tally.noted(agent, &enrolled, seconds(40));
    }
    for second in (45..=100).step_by(5) {
        tally.synced(0, seconds(second));
    }
    tally.close(seconds(100));
    // One got no further than its enrollment, one was never let in, and one was not there.
    let stale = tally.fleet.unwanted.iter().map(|it| &it.agents);
    let stale: Vec<_> = stale.map(|it| names((it.names(), it.agents()))).collect();
    let both = vec!["n-2".to_owned(), "n-1".to_owned()];
    assert_eq!(stale, [(both, 2), (vec!["n-2".to_owned()], 1)]);
}

// A portal that seals to another key has enrolled nobody.
#[test]
fn who_cannot_use_what_it_was_given_is_not_enrolled() {
    let mut tally = tally(1);
    tally.moved(0, Gauge::Enrolling, seconds(1));
    tally.identified(0, &"agt_1".parse().unwrap(), seconds(2));
    let backed_off = LogEvent::BackedOff {
        endpoint: Endpoint::Enroll,
        status: Some(200),
        why: "a secret in the response cannot be decrypted".into(),
        failures: 1,
        wait_ms: 10_000,
    };
    tally.noted(0, &backed_off, seconds(2));
    tally.close(seconds(100));
    let fleet = &tally.fleet;
    assert_eq!((fleet.enrolled, fleet.not_enrolled.agents()), (0, 1));
}

#[test]
fn a_program_that_makes_room_for_its_successor_is_updating_and_no_crash() {
    let mut tally = tally(1);
    tally.moved(0, Gauge::Healthy, seconds(1));
    let wanted = "1.5.0".parse().unwrap();
    tally.noted(0, &LogEvent::UpdateBegun { wanted }, seconds(2));
    tally.standings[0].exits = true;
    tally.moved(0, Gauge::Down, seconds(3));
    assert_eq!(
        (tally.state(0).0, tally.fleet.crashes),
        (Gauge::Updating, 0)
    );
    tally.moved(0, Gauge::Down, seconds(4));
    assert_eq!((tally.state(0).0, tally.fleet.crashes), (Gauge::Down, 1));
    assert!(tally.has_begun(0));
}

#[test]
fn who_sent_what_is_not_wanted_is_named_the_slowest_first() {
    let mut tally = tally(4);
    let call = |second, outcome, took| Sample {
        endpoint: Endpoint::Sync,
        outcome,
        intended: seconds(second),
        started: seconds(second),
        first_byte_out: None,
        ended: seconds(second + took),
        connect: None,
    };
    tally.window.from = seconds(20);
    for (member, second, outcome, took) in [
        (0, 10, Outcome::Reset, 0),
        (1, 10, Outcome::Reset, 0),
        (1, 30, Outcome::Reset, 9),
        (1, 40, Outcome::Tls, 9),
        (1, 50, Outcome::Ok, 2),
        (2, 40, Outcome::Ok, 1),
        (3, 40, Outcome::Ok, 5),
        (3, 50, Outcome::Ok, 2),
    ] {
        tally.ended(member, &call(second, outcome, took));
    }
    tally.close(seconds(100));
    let named = tally.fleet.unwanted.iter().map(|offenders| {
        let agents = &offenders.agents;
        names((agents.names(), agents.agents()))
    });
    let due = [["n-0", "n-1"].as_slice(), &["n-1"], &["n-3", "n-1"]];
    let due = due.map(|all| {
        let all: Vec<_> = all.iter().map(|name| (*name).to_owned()).collect();
        let count = all.len() as u64;
        (all, count)
    });
    assert_eq!(named.collect::<Vec<_>>(), due);
}

#[test]
fn who_is_not_what_it_should_be_is_named_the_longest_first() {
    let mut tally = tally(4);
    let healthy = |what, from, until| {
        let part = Window {
            from: seconds(from),
            until: seconds(until),
        };
        Offenders::of(ViolationRule {
            endpoint: None,
            what,
            during: Period::Part(part),
        })
    };
    tally.fleet.unwanted = vec![
        healthy(ViolationKind::IsNot(Gauge::Healthy), 10, 20),
        healthy(ViolationKind::Is(Gauge::Healthy), 0, 2),
    ];
    for second in 0..100 {
        for (agent, well_since) in [(0, 0), (1, 12), (2, 15), (3, 50)] {
            if second == well_since {
                tally.moved(agent, Gauge::Healthy, seconds(second));
            }
        }
        tally.read_gauges(seconds(second));
    }
    tally.close(seconds(100));
    let named = tally.fleet.unwanted.iter().map(|offenders| {
        let names = offenders.agents.names().into_iter();
        names.map(|name| name.node).collect::<Vec<_>>()
    });
    let due = [["n-3", "n-2", "n-1"].as_slice(), &["n-0"]];
    assert_eq!(named.collect::<Vec<_>>(), due);
}

#[test]
fn a_moment_that_has_not_come_is_owed_by_nobody() {
    let mut tally = tally(1);
    tally.moved(0, Gauge::Healthy, seconds(1));
    tally.close(seconds(29));
    assert_eq!(tally.fleet.recoveries[0].owed, 0);
}

#[test]
fn rate_limiting_that_no_fault_injected_adds_to_the_deficit() {
    let mut tally = tally(1);
    tally.noted(
        0,
        &LogEvent::Enrolled {
            agent: "agt_1".parse().unwrap(),
        },
        seconds(0),
    );
    tally.moved(0, Gauge::ToldToWait, seconds(10));
    tally.close(seconds(100));
    assert_eq!(tally.fleet.syncs.deficit(), Some(1.0));
}

#[test]
fn agents_without_a_document_count_against_convergence() {
    let mut tally = tally(2);
    tally.use_external(&[]);
    tally.document_received(0, Some(Generation(7)), seconds(5));
    tally.standings[0].reporting = Generation(7);
    for agent in 0..2 {
        tally.moved(agent, Gauge::Healthy, seconds(5));
        tally.synced(agent, seconds(10));
    }
    tally.close(seconds(100));
    assert_eq!(tally.fleet.convergence.share_within(seconds(6)), Some(0.5));
}
