//! Whole runs: their requests, tasks and reports.

use agent_core::checkin::log_event::RunOutcome;
use agent_core::checkin::task::File;
use agent_core::machine::Unreachable;
use protocol::checkin::{Group, REPORT_BYTES_MAX, Service, VolumeId};

use crate::world::{NOT_MODIFIED, World, rejected, snapshot};

pub(crate) const NETWORK: &str = r#"{
    "site": {"id": 1, "name": "One", "internalDomain": "one.internal", "dhcpRange": "10.0.0.100,10.0.0.200",
        "subnetMask": "255.255.255.0", "gateway": "10.0.0.1", "dnsForwarders": "192.0.2.53",
        "nodes": [{"name": "pve1", "ipv4Address": "10.0.0.2", "containers": []}]},
    "nginx": {"httpServices": [], "streamServices": [], "externalDomains": []}
}"#;

/// `NETWORK` with one more node, which changes only one of dnsmasq's lists.
fn with_extra_node() -> String {
    let two = r#"[{"name": "pve2", "ipv4Address": "10.0.0.3", "containers": []}, {"name""#;
    NETWORK.replace(r#"[{"name""#, two)
}

fn tags(world: &World) -> Vec<String> {
    let tag = |tag: &Option<protocol::checkin::EntityTag>| {
        tag.as_ref().map_or("-".to_owned(), ToString::to_string)
    };
    world.requests.iter().map(|it| tag(&it.tag)).collect()
}

/// A host that has converged to `NETWORK`.
fn converged() -> World {
    let mut world = World::new([snapshot("\"e1\"", NETWORK)]);
    assert_eq!(world.run(), Some(RunOutcome::Finished));
    world.requests.clear();
    world.performed.clear();
    world
}

// rules CHK-1, CHK-3, CHK-11, SVC-2, SVC-3, SVC-5
#[test]
fn new_host_gets_files_and_reports_success() {
    let mut world = World::new([snapshot("\"e1\"", NETWORK)]);
    assert_eq!(world.run(), Some(RunOutcome::Finished));
    assert_eq!(tags(&world), ["-", "\"e1\""]);
    let all = [
        "make 1 folders",
        "stage",
        "nginx test",
        "replace",
        "nginx reload",
        "clear",
        "stage",
        "dnsmasq test",
        "replace",
        "dnsmasq restart",
        "clear",
    ];
    assert_eq!(world.performed, all);
    assert_eq!(world.last_report(Service::Nginx), "success");
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
    assert_eq!(world.loaded[&Service::Dnsmasq], world.files);
    assert_eq!(world.disk.seen, world.disk.applied);
    assert!(world.disk.underway.is_empty());
}

// rules CHK-3, CHK-7: the run makes one request and writes nothing, not even its state.
#[test]
fn chk_3_converged_host_checks_in_once_and_exits() {
    let mut world = converged();
    let before = world.disk.clone();
    world.interrupt_after = Some(0);
    assert_eq!(
        world.run(),
        Some(RunOutcome::Finished),
        "the run has no side effects"
    );
    assert_eq!(
        (tags(&world), &world.performed.len()),
        (vec!["\"e1\"".to_owned()], &0)
    );
    assert_eq!(world.disk, before);
}

// rule CHK-7: covers manual changes to the content, mode and owner.
#[test]
fn chk_7_reverts_manual_changes() {
    let mut world = converged();
    let path = "/etc/nginx/nginx.conf";
    let expected = world.files[path].clone();
    for change in 0..4 {
        let file = world.files.get_mut(path).unwrap();
        match change {
            0 => file.content.as_mut().unwrap().push(b'\n'),
            1 => file.mode = 0o666,
            2 => file.owner = "games:games".to_owned(),
            _ => _ = world.files.remove(path),
        }
        world.requests.clear();
        assert_eq!(world.run(), Some(RunOutcome::Finished));
        assert_eq!(world.files[path], expected);
        assert_eq!(world.loaded[&Service::Nginx], world.files);
        assert_eq!(
            world.requests.len(),
            2,
            "the second check-in reports the repair"
        );
    }
}

// rules CHK-7, SVC-8: a missing prerequisite does not prevent reverting other manual changes.
#[test]
fn chk_7_reverts_manual_changes_despite_missing_certificate() {
    let domain = r#""externalDomains": [{"name": "example.com"}]"#;
    let site = NETWORK.replace(r#""externalDomains": []"#, domain);
    let mut world = World::new([snapshot("\"e1\"", &site)]);
    let missing = ("example.com".to_owned(), "there is none".to_owned());
    world.no_certificate = [missing].into();
    world.run();
    let reported = world.last_report(Service::Nginx);
    assert!(reported.starts_with("failure "), "{reported}");
    let expected = world.files.clone();
    for _ in 0..2 {
        let file = world.files.get_mut("/etc/nginx/nginx.conf").unwrap();
        file.mode = 0o666;
        world.run();
        assert_eq!(world.files, expected);
    }
    assert_eq!(world.last_report(Service::Nginx), reported);
}

// rule SVC-4: a change to the main file needs a restart, but a change to a list does not.
#[test]
fn svc_4_dnsmasq_restarts_only_for_main_file() {
    let mut world = converged();
    world.responses = [snapshot("\"e2\"", &with_extra_node())].into();
    world.run();
    // There is no command that validates a list alone.
    assert_eq!(
        world.performed,
        ["stage", "replace", "dnsmasq hangup", "clear"]
    );
}

// rules SVC-2, SVC-3, CHK-6, CHK-11
#[test]
fn failed_apply_keeps_old_files() {
    for failing_task in ["stage", "dnsmasq test", "replace", "dnsmasq restart"] {
        let mut world = converged();
        let before = world.files.clone();
        let other = NETWORK.replace("10.0.0.200", "10.0.0.250");
        world.failing_tasks.insert(failing_task);
        world.responses = [snapshot("\"e2\"", &other)].into();
        assert_eq!(world.run(), Some(RunOutcome::Finished), "{failing_task}");
        assert_eq!(world.files, before, "{failing_task}");
        let reported = world.last_report(Service::Dnsmasq);
        assert_eq!(
            reported,
            format!("failure {failing_task} fails; the next run tries again")
        );
        assert_eq!(world.last_report(Service::Nginx), "success");
        assert_eq!(world.disk.seen.as_ref().unwrap().as_str(), "\"e2\"");
        assert_eq!(world.disk.applied.as_ref().unwrap().as_str(), "\"e1\"");

        world.run();
        let reported = world.last_report(Service::Dnsmasq);
        assert_eq!(
            reported,
            format!(
                "failure {failing_task} fails; next attempt at 2026-02-16T09:36:30Z, or run `opensource-agent retry`"
            )
        );

        // For 30 s the service is not retried, and each run makes only one request.
        world.requests.clear();
        world.performed.clear();
        world.seconds += 29;
        world.run();
        assert_eq!(
            (tags(&world), &world.performed.len()),
            (vec!["\"e2\"".to_owned()], &0)
        );
        assert_eq!(world.last_report(Service::Dnsmasq), reported);

        world.seconds += 1;
        world.failing_tasks.clear();
        world.run();
        assert_eq!(world.last_report(Service::Dnsmasq), "success");
        assert_ne!(world.files, before);
        assert_eq!(world.disk.applied, world.disk.seen);
    }
}

// rule SVC-6: after an interruption at any point, the next run reaches the same result, and success
// is not reported early.
#[test]
fn svc_6_run_recovers_from_interruption_at_any_point() {
    let other = NETWORK.replace("10.0.0.200", "10.0.0.250");
    let with_new_snapshot = || {
        let mut world = converged();
        world.responses = [snapshot("\"e2\"", &other)].into();
        world
    };
    let mut expected = with_new_snapshot();
    expected.run();
    let mut interruptions = 0;
    for after in 0.. {
        let mut world = with_new_snapshot();
        world.interrupt_after = Some(after);
        if world.run().is_some() {
            break;
        }
        interruptions += 1;
        let is_loaded = |world: &World| world.loaded[&Service::Dnsmasq] == expected.files;
        world.interrupt_after = None;
        world.requests.clear();
        world.responses = if world.disk.seen == expected.disk.seen {
            [NOT_MODIFIED].into()
        } else {
            [snapshot("\"e2\"", &other)].into()
        };
        assert_eq!(world.run(), Some(RunOutcome::Finished), "after {after}");
        let first = &world.requests[0].report.services[&Service::Dnsmasq];
        let reported_success = first.last_apply == protocol::checkin::LastApply::Success;
        assert!(
            !reported_success || world.disk.underway.is_empty(),
            "after {after}"
        );
        assert_eq!(world.files, expected.files, "after {after}");
        assert!(is_loaded(&world), "after {after}");
        assert_eq!(
            world.last_report(Service::Dnsmasq),
            "success",
            "after {after}"
        );
        assert!(world.disk.underway.is_empty(), "after {after}");
    }
    assert!(interruptions >= 9, "{interruptions} interruptions");
}

// rules SVC-4, SVC-6: restored files are loaded by the same method as the files that they replace.
#[test]
fn svc_4_service_loads_restored_files() {
    let other = NETWORK.replace("10.0.0.200", "10.0.0.250");
    let mut rollbacks = 0;
    for after in 0.. {
        let mut world = converged();
        let before = world.files.clone();
        world.responses = [snapshot("\"e2\"", &other)].into();
        world.interrupt_after = Some(after);
        if world.run().is_some() {
            break;
        }
        rollbacks += world.disk.underway.len();
        world.interrupt_after = None;
        world.responses = [snapshot("\"e1\"", NETWORK)].into();
        world.run();
        assert_eq!(world.files, before, "after {after}");
        assert_eq!(world.loaded[&Service::Dnsmasq], before, "after {after}");
    }
    assert!(rollbacks >= 4, "{rollbacks} times");
}

// rules SVC-2, SVC-6: a failed rollback is retried, regardless of the other service's progress.
#[test]
fn svc_6_retries_failed_rollback() {
    let mut world = converged();
    let before = world.files["/etc/nginx/nginx.conf"].clone();
    let port = r#""streamServices": [{"internalPort": 22, "container": {"ipv4Address": "10.0.0.7"},
        "externalPort": 2222, "protocol": "tcp"}]"#;
    let other = with_extra_node().replace(r#""streamServices": []"#, port);
    world.responses = [snapshot("\"e2\"", &other)].into();
    world.failing_tasks = ["nginx reload", "put back"].into();
    for _ in 0..2 {
        world.run();
        assert_ne!(world.files["/etc/nginx/nginx.conf"], before);
        let reported = world.last_report(Service::Nginx);
        assert!(reported.starts_with("failure "), "{reported}");
        assert_eq!(world.last_report(Service::Dnsmasq), "success");
        world.seconds += 30;
    }
    world.failing_tasks.remove("put back");
    world.run();
    assert_eq!(world.files["/etc/nginx/nginx.conf"], before);
    world.failing_tasks.clear();
    world.seconds += 60;
    world.run();
    assert_eq!(world.last_report(Service::Nginx), "success");
    assert_eq!(world.disk.applied, world.disk.seen);
}

// rule CHK-5: a tag that keeps changing causes six requests, and the last response is discarded.
#[test]
fn chk_5_run_checks_in_at_most_six_times() {
    let mut world = converged();
    let numbered_snapshot = |n: u8| {
        let other = NETWORK.replace("10.0.0.200", &format!("10.0.0.{}", 201 + n));
        snapshot(&format!("\"f{n}\""), &other)
    };
    world.responses = (0..9).map(numbered_snapshot).collect();
    assert_eq!(world.run(), Some(RunOutcome::Finished));
    assert_eq!(
        tags(&world),
        ["\"e1\"", "\"f0\"", "\"f1\"", "\"f2\"", "\"f3\"", "\"f4\""]
    );
    assert_eq!(world.disk.seen.as_ref().unwrap().as_str(), "\"f4\"");
}

#[test]
fn new_tag_for_same_snapshot_causes_no_work() {
    let mut world = converged();
    world.responses = (0..9)
        .map(|n| snapshot(&format!("\"f{n}\""), NETWORK))
        .collect();
    world.run();
    assert_eq!((world.requests.len(), world.performed.len()), (1, 0));
}

// rule CHK-9: without a Manager, nothing is reported, but the host is still maintained.
#[test]
fn chk_9_maintains_host_while_manager_is_unavailable() {
    let unreachable = || {
        Err(Unreachable {
            why: "the connection was refused".into(),
        })
    };
    for response in [unreachable(), rejected(401)] {
        let mut world = converged();
        let before = world.files.clone();
        world.files.clear();
        world.responses = [response].into();
        assert_ne!(world.run(), Some(RunOutcome::Finished));
        assert_eq!((&world.files, world.requests.len()), (&before, 1));
    }
    let mut world = World::new([rejected(503)]);
    assert!(matches!(world.run(), Some(RunOutcome::Refused(_))));
    assert!(world.performed.is_empty() && world.files.is_empty());
}

// rule CHK-8
#[test]
fn chk_8_missing_section_fails_only_its_service() {
    let broken = NETWORK.replace("\"nginx\"", "\"apache\"");
    let mut world = World::new([snapshot("\"e1\"", &broken)]);
    assert_eq!(world.run(), Some(RunOutcome::Finished));
    let reported = world.last_report(Service::Nginx);
    assert_eq!(
        reported,
        "failure the snapshot cannot be read: nginx: it is missing"
    );
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
    assert_eq!(world.requests.len(), 2);
}

// rule SVC-6: if the rollback record cannot be stored, nothing is replaced.
#[test]
fn replaces_nothing_without_rollback_record() {
    let mut world = World::new([snapshot("\"e1\"", NETWORK)]);
    world.disk_is_full = true;
    assert_eq!(world.run(), Some(RunOutcome::Finished));
    assert_eq!(world.performed, ["make 1 folders"]);
    let reported = world.last_report(Service::Nginx);
    assert!(
        reported.starts_with("failure cannot save the rollback record"),
        "{reported}"
    );
}

// rule SVC-6: the backups remain for as long as the stored state says that files are being
// replaced.
#[test]
fn svc_6_backups_remain_until_completion_is_stored() {
    let mut world = World::new([snapshot("\"e1\"", NETWORK)]);
    world.groups = vec![Group::Dnsmasq];
    let original = File::world_readable("/etc/dnsmasq.conf", "by hand".to_owned());
    world.files = [(original.path.clone(), original.expected_state())].into();
    let before = world.files.clone();
    world.disk_fills_after = Some("dnsmasq restart");
    world.run();
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
    for _ in 0..2 {
        world.run();
        assert_eq!(world.files, before, "all files are restored");
    }
    world.disk_fills_after = None;
    world.disk_is_full = false;
    world.run();
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
    assert_eq!(world.loaded[&Service::Dnsmasq], world.files);
}

pub(crate) const MOUNTS: &str = "1 0 0:1 / / rw - ext4 a rw\n2 1 0:2 / /mnt/v rw - ext4 b rw\n";

fn with_volumes() -> String {
    let volumes = r#""volumes": [
        {"id": 42, "hostPath": "/mnt/v/a", "mode": "rw", "uid": 100000, "gid": 100000},
        {"id": 43, "hostPath": "/srv/b", "mode": "ro", "uid": 100000, "gid": 100000}], "nodes""#;
    NETWORK.replace("\"nodes\"", volumes)
}

// rules VOL-1, VOL-3, CHK-6
#[test]
fn volume_results_are_reported_until_delivered() {
    let mut world = World::new([snapshot("\"e1\"", &with_volumes()), rejected(503)]);
    world.mounts = MOUNTS.to_owned();
    assert!(matches!(world.run(), Some(RunOutcome::Refused(_))));
    assert!(
        world.performed.contains(&"keep a".to_owned()),
        "{:?}",
        world.performed
    );
    let results = |world: &World, at: usize| {
        let report = &world.requests[at].report.volumes;
        let results = report.iter().map(|(id, result)| (*id, result.applied));
        results.collect::<Vec<_>>()
    };
    let both = [(VolumeId(42), true), (VolumeId(43), false)];
    assert_eq!(results(&world, 1), both);

    world.requests.clear();
    world.run();
    assert_eq!(
        results(&world, 0),
        both,
        "the results have not been delivered yet"
    );
    assert_eq!(world.requests.len(), 1);

    // The storage is now mounted.
    world.requests.clear();
    world.mounts.push_str("3 1 0:3 / /srv rw - ext4 c rw\n");
    world.seconds += 60;
    world.run();
    assert_eq!(results(&world, 0), []);
    assert_eq!(results(&world, 1), [(VolumeId(43), true)]);
}

// rule VOL-2: a container's changes to its directory are preserved until the volume's settings
// change.
#[test]
fn vol_2_sets_volume_owner_and_mode_once() {
    let mut world = World::new([snapshot("\"e1\"", &with_volumes())]);
    world.mounts = MOUNTS.to_owned();
    world.run();
    let other =
        with_volumes().replace(r#""/mnt/v/a", "mode": "rw""#, r#""/mnt/v/a", "mode": "ro""#);
    let same = with_volumes().replace("One", "Two");
    let rows = [
        (NOT_MODIFIED, "keep a"),
        (snapshot("\"e2\"", &same), "keep a"),
        (snapshot("\"e3\"", &other), "make a"),
    ];
    for (response, expected) in rows {
        world.performed.clear();
        world.responses = [response].into();
        world.run();
        assert_eq!(world.performed, [expected]);
    }
}

// rule VOL-3: the Manager accepts at most 100 KiB, so a larger report would be rejected forever.
#[test]
fn vol_3_splits_results_across_check_ins() {
    let volumes: Vec<String> = (1..=999)
        .map(|id| {
            // One is longer than a whole body.
            let name = "x".repeat(if id == 1 { 110_000 } else { 200 });
            format!(r#"{{"id": {id}, "hostPath": "/srv/{name}", "mode": "rw"}}"#)
        })
        .collect();
    let volumes = format!(r#""volumes": [{}], "nodes""#, volumes.join(","));
    let site = NETWORK.replace("\"nodes\"", &volumes);
    let mut world = World::new([snapshot("\"e1\"", &site)]);
    world.mounts = MOUNTS.to_owned();
    for _ in 0..9 {
        world.run();
    }
    let reports = || world.requests.iter().map(|it| &it.report);
    assert!(reports().all(|it| it.to_json(&[]).len() <= REPORT_BYTES_MAX));
    let reported: Vec<VolumeId> = reports()
        .flat_map(|it| it.volumes.keys().copied())
        .collect();
    assert_eq!(reported, (1..=999).map(VolumeId).collect::<Vec<_>>());
    assert!(world.disk.undelivered.is_empty());
}

// rules CHK-8, VOL-3
#[test]
fn chk_8_invalid_volume_is_reported_and_others_are_created() {
    let site = with_volumes().replace(r#""/srv/b""#, "null");
    let mut world = World::new([snapshot("\"e1\"", &site)]);
    world.mounts = MOUNTS.to_owned();
    world.run();
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
    let reported = &world.requests.last().unwrap().report.volumes;
    assert!(reported[&VolumeId(42)].applied);
    let reason = reported[&VolumeId(43)].message.as_deref();
    let expected = "site.volumes[1].hostPath: invalid type: null, expected a string";
    assert_eq!(reason, Some(expected));
}

// Otherwise, a Manager that has lost its sites would make every host stop serving.
#[test]
fn unknown_site_leaves_host_unchanged() {
    let no_site = r#"{"site": null, "nginx": {"httpServices": [], "streamServices": [], "externalDomains": []}}"#;
    let mut world = converged();
    let before = world.files.clone();
    world.responses = [snapshot("\"e2\"", no_site)].into();
    let Some(RunOutcome::Refused(reason)) = world.run() else {
        panic!("expected a rejection: {:?}", world.log_events);
    };
    assert!(reason.to_string().contains("unknown site 1"), "{reason}");
    assert_eq!(world.files, before);
    // A new host may also be serving something that its Manager does not know about.
    let mut new = World::new([snapshot("\"e2\"", no_site)]);
    assert!(matches!(new.run(), Some(RunOutcome::Refused(_))));
    assert!(new.files.is_empty());
    // The Manager's own host must serve the Manager's pages, which are needed to create the site.
    let mut first = World::new([snapshot("\"e2\"", no_site)]);
    first.is_with_manager = true;
    assert_eq!(first.run(), Some(RunOutcome::Finished));
    assert!(first.files.contains_key("/etc/nginx/nginx.conf"));
}
