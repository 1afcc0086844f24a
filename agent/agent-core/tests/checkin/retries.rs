//! The agent never gives up on a change, and does not interrupt a daemon more often than necessary.

use agent_core::checkin::task::File;
use agent_core::checkin::{Activity, Enablement, dnsmasq};
use protocol::checkin::{Seconds, Service};

use crate::mail::site;
use crate::operator::converged;
use crate::runs::NETWORK;
use crate::world::{World, snapshot};

const NEW_END: &str = "10.0.0.250";
const DAY: u64 = 86_400;

/// Runs the agent 30 s later, and returns whether it tried a change.
fn next_run_tries(world: &mut World) -> bool {
    world.seconds += 30;
    world.performed.clear();
    world.run();
    world.performed.iter().any(|task| task == "stage")
}

fn set_range_end(world: &mut World, end: &str) {
    let site = site(|_| {}).replace("10.0.0.200", end);
    world.responses = [snapshot(&format!("\"{end}\""), &site)].into();
}

/// A host whose dnsmasq has just failed to restart with a new range, and waits an hour for the next
/// attempt.
fn waiting_host() -> World {
    let mut world = converged();
    world.fatal_text = Some((Service::Dnsmasq, NEW_END));
    set_range_end(&mut world, NEW_END);
    for _ in 0..10 {
        world.seconds += DAY;
        assert!(next_run_tries(&mut world));
    }
    assert!(!next_run_tries(&mut world));
    world
}

// rule CHK-6
// One failed start must not reject valid content for good.
#[test]
fn chk_6_next_run_repairs_one_failure() {
    for (service, file, task) in [
        (Service::Dnsmasq, dnsmasq::PATH, "dnsmasq restart"),
        (Service::Dnsmasq, dnsmasq::PATH, "dnsmasq test"),
        (Service::Opendkim, "/etc/opendkim.conf", "opendkim restart"),
        (Service::Nginx, "/etc/nginx/nginx.conf", "nginx reload"),
    ] {
        let mut world = converged();
        let expected = world.files.clone();
        world.files.get_mut(file).unwrap().content = Some(b"previous".to_vec());
        world.fails_once = Some(task);
        world.run();
        assert_eq!(
            world.last_report(service),
            format!("failure {task} fails; the next run tries again")
        );
        world.run();
        assert_eq!(world.last_report(service), "success", "{task}");
        assert_eq!(world.files, expected);
    }
}

// rule CHK-6
#[test]
fn chk_6_rejected_content_is_tried_once_an_hour() {
    let mut world = converged();
    let before = world.files.clone();
    world.fatal_text = Some((Service::Dnsmasq, NEW_END));
    set_range_end(&mut world, NEW_END);
    let runs_with_attempt: Vec<u32> = (0..500).filter(|_| next_run_tries(&mut world)).collect();
    assert_eq!(
        runs_with_attempt,
        [0, 1, 2, 4, 8, 16, 32, 64, 128, 248, 368, 488]
    );
    assert_eq!(world.files, before);

    world.fatal_text = None;
    assert!((0..120).any(|_| next_run_tries(&mut world)));
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
}

// rule CHK-6
#[test]
fn chk_6_these_events_end_the_wait() {
    let events: [fn(&mut World); 5] = [
        |world| world.disk.make_retries_due(),
        |world| set_range_end(world, "10.0.0.251"),
        |world| world.seconds -= 365 * DAY,
        |world| world.seconds += 365 * DAY,
        // The state that 0.5.0 stored for rejected content.
        |world| {
            let status = world.disk.services.get_mut(&Service::Dnsmasq).unwrap();
            let retry = status.retry.as_mut().unwrap();
            retry.failures = 1;
            retry.at = Seconds(253_402_300_799);
        },
    ];
    for (index, event) in events.into_iter().enumerate() {
        let mut world = waiting_host();
        world.fatal_text = None;
        event(&mut world);
        assert!(next_run_tries(&mut world), "event {index}");
        assert_eq!(world.last_report(Service::Dnsmasq), "success");
    }
}

// rule CHK-6
#[test]
fn chk_6_other_changes_cause_no_further_attempt() {
    let mut world = converged();
    world.fatal_text = Some((Service::Dnsmasq, NEW_END));
    let renamed = |name: &str| {
        let site = site(|_| {}).replace("10.0.0.200", NEW_END);
        snapshot(&format!("\"{name}\""), &site.replace("One", name))
    };
    world.responses = ["Two", "Three", "Four"].map(renamed).into();
    assert!(next_run_tries(&mut world));
    assert_eq!(
        world.performed.iter().filter(|it| *it == "stage").count(),
        1
    );

    let mut world = waiting_host();
    world.responses = [renamed("Five")].into();
    assert!(!next_run_tries(&mut world));
}

// rules CHK-6, SVC-4
#[test]
fn chk_6_crashed_daemon_is_started_while_its_change_waits() {
    let mut world = waiting_host();
    // Another service has always had a problem.
    world.disk.applied = None;
    world.take_down(Service::Dnsmasq, Activity::Failed, Enablement::Enabled);
    assert!(!next_run_tries(&mut world));
    assert!(world.running.contains(&Service::Dnsmasq));

    let mut world = converged();
    world.files.remove("/etc/dovecot/dovecot.conf");
    world.failing_tasks.insert("doveconf test");
    while next_run_tries(&mut world) {}
    world.take_down(Service::Dovecot, Activity::Failed, Enablement::Enabled);
    world.run();
    assert!(world.running.contains(&Service::Dovecot));
}

// rules CHK-6, SVC-4
#[test]
fn chk_6_daemon_is_not_started_with_foreign_files_while_its_change_waits() {
    let mut world = World::new([snapshot("\"e1\"", NETWORK)]);
    let foreign = File::world_readable(dnsmasq::PATH, "by hand".to_owned());
    world
        .files
        .insert(foreign.path.clone(), foreign.expected_state());
    world.take_down(
        Service::Dnsmasq,
        Activity::NeverStarted,
        Enablement::Enabled,
    );
    world.failing_tasks.insert("dnsmasq test");
    while next_run_tries(&mut world) {}
    assert!(!world.running.contains(&Service::Dnsmasq));
}

// rules CHK-6, SVC-4
#[test]
fn chk_6_stopped_daemon_keeps_the_files_that_work() {
    let mut world = waiting_host();
    let working = world.files.clone();
    world.take_down(Service::Dnsmasq, Activity::Stopped, Enablement::Enabled);
    world.seconds += DAY;
    assert!(!next_run_tries(&mut world));
    assert_eq!(world.files, working);
    let report = world.last_report(Service::Dnsmasq);
    assert!(
        report.starts_with("failure dnsmasq.service was stopped")
            && report.ends_with("tried again when the daemon runs"),
        "{report}"
    );

    world.fatal_text = None;
    world.running.insert(Service::Dnsmasq);
    assert!(next_run_tries(&mut world));
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
}
