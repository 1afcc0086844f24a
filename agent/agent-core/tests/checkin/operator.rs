//! Units that are down: which the agent starts, and which it leaves to the operator.

use agent_core::checkin::{Activity, Enablement};
use protocol::checkin::{Group, Service};

use crate::mail::site;
use crate::runs::NETWORK;
use crate::world::{World, snapshot};

fn new_host() -> World {
    let mut world = World::new([snapshot("\"e1\"", &site(|_| {}))]);
    world.groups.push(Group::Mail);
    world
}

pub(crate) fn converged() -> World {
    let mut world = new_host();
    world.run();
    assert_eq!(world.running.len(), Service::ALL.len());
    world
}

// rule SVC-4
#[test]
fn svc_4_suspended_unit_stays_down_and_gets_its_files() {
    let decisions = [
        (Activity::Stopped, Enablement::Enabled, "was stopped"),
        (Activity::Stopped, Enablement::Disabled, "is disabled"),
        (Activity::Failed, Enablement::Disabled, "is disabled"),
        // After a reboot.
        (Activity::NeverStarted, Enablement::Disabled, "is disabled"),
        (Activity::NeverStarted, Enablement::Masked, "is masked"),
    ];
    for &service in Service::ALL {
        for (activity, enablement, reason) in decisions {
            let mut world = converged();
            let expected = world.files.clone();
            world.take_down(service, activity, enablement);
            for has_drifted in [false, true] {
                if has_drifted {
                    world.files.clear();
                }
                world.run();
                let report = world.last_report(service);
                let start = format!("failure {service}.service {reason} on the host");
                assert!(report.starts_with(&start), "{report}");
                assert!(!world.running.contains(&service));
                assert_eq!(world.running.len(), Service::ALL.len() - 1);
                assert_eq!(world.files, expected);
            }
            world.requests.clear();
            world.performed.clear();
            world.run();
            assert_eq!((world.requests.len(), world.performed.len()), (1, 0));

            world.take_down(service, activity, Enablement::Enabled);
            world.running.insert(service);
            world.run();
            assert_eq!(world.last_report(service), "success");
        }
    }
}

// rule SVC-4
#[test]
fn svc_4_failed_or_never_started_unit_is_started() {
    for &service in Service::ALL {
        for activity in [Activity::Failed, Activity::NeverStarted] {
            for mut world in [new_host(), converged()] {
                world.take_down(service, activity, Enablement::Enabled);
                world.run();
                assert!(world.running.contains(&service), "{service} {activity:?}");
                assert_eq!(world.last_report(service), "success");
            }
        }
    }
}

// rules SVC-4, MAIL-3
#[test]
fn svc_4_first_run_enables_only_mail_units_that_are_not_masked() {
    for &service in Service::ALL {
        for enablement in [Enablement::Disabled, Enablement::Masked] {
            let mut world = new_host();
            world.take_down(service, Activity::Stopped, enablement);
            world.run();
            let is_started = service.group() == Group::Mail && enablement == Enablement::Disabled;
            assert_eq!(world.running.contains(&service), is_started, "{service}");
            assert_eq!(world.last_report(service) == "success", is_started);
        }
    }
}

// rule SVC-4
#[test]
fn svc_4_unit_that_is_stopped_during_its_test_stays_down() {
    let mut world = converged();
    world.files.remove("/etc/dnsmasq.conf");
    world.stops_after = Some(("dnsmasq test", Service::Dnsmasq));
    world.run();
    assert!(!world.running.contains(&Service::Dnsmasq));
    assert!(world.last_report(Service::Dnsmasq).contains("was stopped"));
}

// rule SVC-4
#[test]
fn svc_4_running_unit_that_is_disabled_is_loaded_and_reported() {
    let mut world = converged();
    world.take_down(Service::Dovecot, Activity::Stopped, Enablement::Disabled);
    world.running.insert(Service::Dovecot);
    world.files.remove("/etc/dovecot/dovecot.conf");
    world.performed.clear();
    world.run();
    assert_eq!(
        world.performed,
        [
            "stage",
            "doveconf test",
            "replace",
            "dovecot command",
            "clear"
        ]
    );
    assert_eq!(
        world.last_report(Service::Dovecot),
        "success dovecot.service is running but disabled, so it will not start at boot"
    );
}

// rules SVC-4, SVC-6, MAIL-3: the agent never mistakes its own stop for the operator's.
#[test]
fn svc_4_claim_returns_after_interruption_at_any_point() {
    for after in 0.. {
        let mut world = converged();
        world.responses = [snapshot("\"e2\"", NETWORK)].into();
        world.run();
        world.responses = [snapshot("\"e1\"", &site(|_| {}))].into();
        world.interrupt_after = Some(world.effects + after);
        let has_finished = world.run().is_some();
        world.interrupt_after = None;
        world.responses = [snapshot("\"e1\"", &site(|_| {}))].into();
        world.run();
        assert_eq!(world.running.len(), Service::ALL.len(), "after {after}");
        if has_finished {
            assert!(after >= 8, "{after} interruptions");
            break;
        }
    }
}
