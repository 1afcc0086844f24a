//! Runs: what is asked, what is done, what is told.

use agent_core::checkin::note::Ending;
use agent_core::checkin::task::File;
use agent_core::machine::Unreachable;
use protocol::checkin::{Group, REPORT_BYTES_MAX, Service, VolumeId};

use crate::world::{NOT_MODIFIED, World, refused, snapshot};

pub(crate) const NETWORK: &str = r#"{
    "site": {"id": 1, "name": "One", "internalDomain": "one.internal", "dhcpRange": "10.0.0.100,10.0.0.200",
        "subnetMask": "255.255.255.0", "gateway": "10.0.0.1", "dnsForwarders": "192.0.2.53",
        "nodes": [{"name": "pve1", "ipv4Address": "10.0.0.2", "containers": []}]},
    "nginx": {"httpServices": [], "streamServices": [], "externalDomains": []}
}"#;

/// The same with one more machine: a list of dnsmasq changes, and nothing else.
fn with_a_machine() -> String {
    let two = r#"[{"name": "pve2", "ipv4Address": "10.0.0.3", "containers": []}, {"name""#;
    NETWORK.replace(r#"[{"name""#, two)
}

fn tags(world: &World) -> Vec<String> {
    let tag = |tag: &Option<protocol::checkin::EntityTag>| {
        tag.as_ref().map_or("-".to_owned(), ToString::to_string)
    };
    world.asked.iter().map(|it| tag(&it.tag)).collect()
}

/// A host that has what `NETWORK` says.
fn settled() -> World {
    let mut world = World::new([snapshot("\"e1\"", NETWORK)]);
    assert_eq!(world.run(), Some(Ending::Finished));
    world.asked.clear();
    world.done.clear();
    world
}

// rules CHK-1, CHK-3, CHK-11, SVC-2, SVC-3, SVC-5
#[test]
fn a_new_host_gets_its_files_and_says_so() {
    let mut world = World::new([snapshot("\"e1\"", NETWORK)]);
    assert_eq!(world.run(), Some(Ending::Finished));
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
    assert_eq!(world.done, all);
    assert_eq!(world.last_report(Service::Nginx), "success");
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
    assert_eq!(world.loaded[&Service::Dnsmasq], world.files);
    assert_eq!(world.disk.seen, world.disk.applied);
    assert!(world.disk.underway.is_empty());
}

// rules CHK-3, CHK-7: one question, and nothing on the disk is touched, the record included.
#[test]
fn chk_3_a_host_that_has_everything_asks_once_and_leaves() {
    let mut world = settled();
    let before = world.disk.clone();
    world.ends_after = Some(0);
    assert_eq!(world.run(), Some(Ending::Finished), "it has no effect");
    assert_eq!(
        (tags(&world), &world.done.len()),
        (vec!["\"e1\"".to_owned()], &0)
    );
    assert_eq!(world.disk, before);
}

// rule CHK-7: content, mode or owner, somebody has changed them.
#[test]
fn chk_7_what_somebody_has_changed_is_changed_back() {
    let mut good = settled();
    let path = "/etc/nginx/nginx.conf";
    let as_wanted = good.files[path].clone();
    for change in 0..4 {
        let file = good.files.get_mut(path).unwrap();
        match change {
            0 => file.content.as_mut().unwrap().push(b'\n'),
            1 => file.mode = 0o666,
            2 => file.owner = "games:games".to_owned(),
            _ => _ = good.files.remove(path),
        }
        good.asked.clear();
        assert_eq!(good.run(), Some(Ending::Finished));
        assert_eq!(good.files[path], as_wanted);
        assert_eq!(good.loaded[&Service::Nginx], good.files);
        assert_eq!(good.asked.len(), 2, "the second one tells of it");
    }
}

// rules CHK-7, SVC-8: what is lacking is no reason to leave the rest as somebody has changed it.
#[test]
fn chk_7_a_missing_certificate_keeps_nothing_from_being_changed_back() {
    let domain = r#""externalDomains": [{"name": "example.com"}]"#;
    let site = NETWORK.replace(r#""externalDomains": []"#, domain);
    let mut world = World::new([snapshot("\"e1\"", &site)]);
    let lacking = ("example.com".to_owned(), "there is none".to_owned());
    world.no_certificate = [lacking].into();
    world.run();
    let told = world.last_report(Service::Nginx);
    assert!(told.starts_with("failure "), "{told}");
    let as_wanted = world.files.clone();
    for _ in 0..2 {
        let file = world.files.get_mut("/etc/nginx/nginx.conf").unwrap();
        file.mode = 0o666;
        world.run();
        assert_eq!(world.files, as_wanted);
    }
    assert_eq!(world.last_report(Service::Nginx), told);
}

// rule SVC-4: the main file needs a new start, a list does not.
#[test]
fn svc_4_dnsmasq_is_started_anew_only_for_its_main_file() {
    let mut world = settled();
    world.answers = [snapshot("\"e2\"", &with_a_machine())].into();
    world.run();
    // No program tests a list by itself.
    assert_eq!(world.done, ["stage", "replace", "dnsmasq hangup", "clear"]);
}

// rules SVC-2, SVC-3, CHK-6, CHK-11
#[test]
fn a_service_that_does_not_take_its_files_keeps_the_old_ones() {
    for fails in ["stage", "dnsmasq test", "replace", "dnsmasq restart"] {
        let mut world = settled();
        let before = world.files.clone();
        let other = NETWORK.replace("10.0.0.200", "10.0.0.250");
        world.fails.insert(fails);
        world.answers = [snapshot("\"e2\"", &other)].into();
        assert_eq!(world.run(), Some(Ending::Finished), "{fails}");
        assert_eq!(world.files, before, "{fails}");
        let told = world.last_report(Service::Dnsmasq);
        assert_eq!(told, format!("failure {fails} fails"));
        assert_eq!(world.last_report(Service::Nginx), "success");
        assert_eq!(world.disk.seen.as_ref().unwrap().as_str(), "\"e2\"");
        assert_eq!(world.disk.applied.as_ref().unwrap().as_str(), "\"e1\"");

        // Until 30 s are over it is left alone, and costs one question a run.
        world.asked.clear();
        world.done.clear();
        world.seconds += 29;
        world.run();
        assert_eq!(
            (tags(&world), &world.done.len()),
            (vec!["\"e2\"".to_owned()], &0)
        );
        assert_eq!(world.last_report(Service::Dnsmasq), told);

        world.seconds += 1;
        world.fails.clear();
        world.run();
        assert_eq!(world.last_report(Service::Dnsmasq), "success");
        assert_ne!(world.files, before);
        assert_eq!(world.disk.applied, world.disk.seen);
    }
}

// rule SVC-6: wherever a run is cut off, the next one ends as if it had been the first, and nothing is called a success before.
#[test]
fn svc_6_a_run_may_be_cut_off_before_each_of_its_effects() {
    let other = NETWORK.replace("10.0.0.200", "10.0.0.250");
    let whole = || {
        let mut world = settled();
        world.answers = [snapshot("\"e2\"", &other)].into();
        world
    };
    let mut expected = whole();
    expected.run();
    let mut cuts = 0;
    for after in 0.. {
        let mut world = whole();
        world.ends_after = Some(after);
        if world.run().is_some() {
            break;
        }
        cuts += 1;
        let in_force = |world: &World| world.loaded[&Service::Dnsmasq] == expected.files;
        world.ends_after = None;
        world.asked.clear();
        world.answers = match world.disk.seen == expected.disk.seen {
            true => [NOT_MODIFIED].into(),
            false => [snapshot("\"e2\"", &other)].into(),
        };
        assert_eq!(world.run(), Some(Ending::Finished), "after {after}");
        let first = &world.asked[0].report.services[&Service::Dnsmasq];
        let called_a_success = first.last_apply == protocol::checkin::LastApply::Success;
        assert!(
            !called_a_success || world.disk.underway.is_empty(),
            "after {after}"
        );
        assert_eq!(world.files, expected.files, "after {after}");
        assert!(in_force(&world), "after {after}");
        assert_eq!(
            world.last_report(Service::Dnsmasq),
            "success",
            "after {after}"
        );
        assert!(world.disk.underway.is_empty(), "after {after}");
    }
    assert!(cuts >= 9, "{cuts} cuts");
}

// rules SVC-4, SVC-6: what is put back is loaded as what it replaces was.
#[test]
fn svc_4_a_service_has_loaded_what_was_put_back() {
    let other = NETWORK.replace("10.0.0.200", "10.0.0.250");
    let mut taken_back = 0;
    for after in 0.. {
        let mut world = settled();
        let before = world.files.clone();
        world.answers = [snapshot("\"e2\"", &other)].into();
        world.ends_after = Some(after);
        if world.run().is_some() {
            break;
        }
        taken_back += world.disk.underway.len();
        world.ends_after = None;
        world.answers = [snapshot("\"e1\"", NETWORK)].into();
        world.run();
        assert_eq!(world.files, before, "after {after}");
        assert_eq!(world.loaded[&Service::Dnsmasq], before, "after {after}");
    }
    assert!(taken_back >= 4, "{taken_back} times");
}

// rules SVC-2, SVC-6: a way back that fails is gone on with, whatever the other service does meanwhile.
#[test]
fn svc_6_a_way_back_that_fails_is_not_forgotten() {
    let mut world = settled();
    let before = world.files["/etc/nginx/nginx.conf"].clone();
    let port = r#""streamServices": [{"internalPort": 22, "container": {"ipv4Address": "10.0.0.7"},
        "externalPort": 2222, "protocol": "tcp"}]"#;
    let other = with_a_machine().replace(r#""streamServices": []"#, port);
    world.answers = [snapshot("\"e2\"", &other)].into();
    world.fails = ["nginx reload", "put back"].into();
    for _ in 0..2 {
        world.run();
        assert_ne!(world.files["/etc/nginx/nginx.conf"], before);
        let told = world.last_report(Service::Nginx);
        assert!(told.starts_with("failure "), "{told}");
        assert_eq!(world.last_report(Service::Dnsmasq), "success");
        world.seconds += 30;
    }
    world.fails.remove("put back");
    world.run();
    assert_eq!(world.files["/etc/nginx/nginx.conf"], before);
    world.fails.clear();
    world.seconds += 60;
    world.run();
    assert_eq!(world.last_report(Service::Nginx), "success");
    assert_eq!(world.disk.applied, world.disk.seen);
}

// rule CHK-5: a tag that never stays costs six questions, and the last answer is nobody's.
#[test]
fn chk_5_a_run_asks_six_times_at_most() {
    let mut world = settled();
    let of = |n: u8| {
        let other = NETWORK.replace("10.0.0.200", &format!("10.0.0.{}", 201 + n));
        snapshot(&format!("\"f{n}\""), &other)
    };
    world.answers = (0..9).map(of).collect();
    assert_eq!(world.run(), Some(Ending::Finished));
    assert_eq!(
        tags(&world),
        ["\"e1\"", "\"f0\"", "\"f1\"", "\"f2\"", "\"f3\"", "\"f4\""]
    );
    assert_eq!(world.disk.seen.as_ref().unwrap().as_str(), "\"f4\"");
}

#[test]
fn another_tag_of_the_same_snapshot_is_no_news() {
    let mut world = settled();
    world.answers = (0..9)
        .map(|n| snapshot(&format!("\"f{n}\""), NETWORK))
        .collect();
    world.run();
    assert_eq!((world.asked.len(), world.done.len()), (1, 0));
}

// rule CHK-9: whoever cannot be told is not, and the host is looked after all the same.
#[test]
fn chk_9_a_host_is_kept_while_its_manager_is_away() {
    let away = || {
        Err(Unreachable {
            why: "the connection was refused".into(),
        })
    };
    for answer in [away(), refused(401)] {
        let mut world = settled();
        let before = world.files.clone();
        world.files.clear();
        world.answers = [answer].into();
        assert_ne!(world.run(), Some(Ending::Finished));
        assert_eq!((&world.files, world.asked.len()), (&before, 1));
    }
    let mut world = World::new([refused(503)]);
    assert!(matches!(world.run(), Some(Ending::Refused(_))));
    assert!(world.done.is_empty() && world.files.is_empty());
}

// rule CHK-8
#[test]
fn chk_8_a_part_that_is_missing_ends_one_service() {
    let broken = NETWORK.replace("\"nginx\"", "\"apache\"");
    let mut world = World::new([snapshot("\"e1\"", &broken)]);
    assert_eq!(world.run(), Some(Ending::Finished));
    let told = world.last_report(Service::Nginx);
    assert_eq!(
        told,
        "failure the snapshot cannot be read: nginx: it is missing"
    );
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
    assert_eq!(world.asked.len(), 2);
}

// rule SVC-6: where the way back cannot be recorded, nothing is replaced.
#[test]
fn without_a_record_nothing_is_replaced() {
    let mut world = World::new([snapshot("\"e1\"", NETWORK)]);
    world.disk_is_full = true;
    assert_eq!(world.run(), Some(Ending::Finished));
    assert_eq!(world.done, ["make 1 folders"]);
    let told = world.last_report(Service::Nginx);
    assert!(
        told.starts_with("failure cannot save the rollback record"),
        "{told}"
    );
}

// rule SVC-6: as long as the disk says that files are being replaced, what was there before stays beside them.
#[test]
fn svc_6_the_way_back_stays_until_its_end_is_recorded() {
    let mut world = World::new([snapshot("\"e1\"", NETWORK)]);
    world.groups = vec![Group::Dnsmasq];
    let own = File::open("/etc/dnsmasq.conf", "by hand".to_owned());
    world.files = [(own.path.clone(), own.held())].into();
    let before = world.files.clone();
    world.disk_fills_with = Some("dnsmasq restart");
    world.run();
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
    for _ in 0..2 {
        world.run();
        assert_eq!(world.files, before, "all of them are as they were");
    }
    world.disk_fills_with = None;
    world.disk_is_full = false;
    world.run();
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
    assert_eq!(world.loaded[&Service::Dnsmasq], world.files);
}

const MOUNTS: &str = "1 0 0:1 / / rw - ext4 a rw\n2 1 0:2 / /mnt/v rw - ext4 b rw\n";

fn with_volumes() -> String {
    let volumes = r#""volumes": [
        {"id": 42, "hostPath": "/mnt/v/a", "mode": "rw", "uid": 100000, "gid": 100000},
        {"id": 43, "hostPath": "/srv/b", "mode": "ro", "uid": 100000, "gid": 100000}], "nodes""#;
    NETWORK.replace("\"nodes\"", volumes)
}

// rules VOL-1, VOL-3, CHK-6
#[test]
fn volumes_are_made_and_told_of_until_somebody_has_heard() {
    let mut world = World::new([snapshot("\"e1\"", &with_volumes()), refused(503)]);
    world.mounts = MOUNTS.to_owned();
    assert!(matches!(world.run(), Some(Ending::Refused(_))));
    assert!(
        world.done.contains(&"keep a".to_owned()),
        "{:?}",
        world.done
    );
    let results = |world: &World, at: usize| {
        let report = &world.asked[at].report.volumes;
        let results = report.iter().map(|(id, result)| (*id, result.applied));
        results.collect::<Vec<_>>()
    };
    let both = [(VolumeId(42), true), (VolumeId(43), false)];
    assert_eq!(results(&world, 1), both);

    world.asked.clear();
    world.run();
    assert_eq!(results(&world, 0), both, "nobody has heard them yet");
    assert_eq!(world.asked.len(), 1);

    // The storage is mounted by now.
    world.asked.clear();
    world.mounts.push_str("3 1 0:3 / /srv rw - ext4 c rw\n");
    world.seconds += 60;
    world.run();
    assert_eq!(results(&world, 0), []);
    assert_eq!(results(&world, 1), [(VolumeId(43), true)]);
}

// rule VOL-2: what a container makes of its directory is its own affair, until something else is wanted.
#[test]
fn vol_2_a_volume_gets_its_owner_and_mode_once() {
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
    for (answer, does) in rows {
        world.done.clear();
        world.answers = [answer].into();
        world.run();
        assert_eq!(world.done, [does]);
    }
}

// rule VOL-3: a Manager reads no more than 100 KiB, and a host that says more would be refused for ever.
#[test]
fn vol_3_more_results_than_a_check_in_holds_are_told_one_after_the_other() {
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
    let reports = || world.asked.iter().map(|it| &it.report);
    assert!(reports().all(|it| it.to_json().len() <= REPORT_BYTES_MAX));
    let told: Vec<VolumeId> = reports()
        .flat_map(|it| it.volumes.keys().copied())
        .collect();
    assert_eq!(told, (1..=999).map(VolumeId).collect::<Vec<_>>());
    assert!(world.disk.undelivered.is_empty());
}

// rules CHK-8, VOL-3
#[test]
fn chk_8_a_volume_that_cannot_be_read_is_told_and_the_others_are_made() {
    let site = with_volumes().replace(r#""/srv/b""#, "null");
    let mut world = World::new([snapshot("\"e1\"", &site)]);
    world.mounts = MOUNTS.to_owned();
    world.run();
    assert_eq!(world.last_report(Service::Dnsmasq), "success");
    let told = &world.asked.last().unwrap().report.volumes;
    assert!(told[&VolumeId(42)].applied);
    let why = told[&VolumeId(43)].message.as_deref();
    let wants = "site.volumes[1].hostPath: invalid type: null, expected a string";
    assert_eq!(why, Some(wants));
}

// A Manager that has forgotten its sites would have every host serve nothing.
#[test]
fn a_site_that_its_manager_does_not_know_any_more_is_kept() {
    let nobody = r#"{"site": null, "nginx": {"httpServices": [], "streamServices": [], "externalDomains": []}}"#;
    let mut world = settled();
    let before = world.files.clone();
    world.answers = [snapshot("\"e2\"", nobody)].into();
    let Some(Ending::Refused(why)) = world.run() else {
        panic!("it is a refusal: {:?}", world.notes);
    };
    assert!(why.to_string().contains("unknown site 1"), "{why}");
    assert_eq!(world.files, before);
    // A new one may serve something as well, of which its Manager knows nothing.
    let mut new = World::new([snapshot("\"e2\"", nobody)]);
    assert!(matches!(new.run(), Some(Ending::Refused(_))));
    assert!(new.files.is_empty());
    // Where the Manager is, its pages are how the site is made.
    let mut first = World::new([snapshot("\"e2\"", nobody)]);
    first.is_with_manager = true;
    assert_eq!(first.run(), Some(Ending::Finished));
    assert!(first.files.contains_key("/etc/nginx/nginx.conf"));
}
