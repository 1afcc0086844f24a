//! An nginx that could not start all of its workers.

use agent_core::checkin::nginx::{MissingWorkers, PATH, WorkerCount};
use protocol::checkin::Service;

use crate::operator::converged;

const REPAIRED: &str = "success only 2 of 32 workers were running; after a reload, all of them run";
const MISSING: &str = "failure only 2 of 32 workers run, so UDP datagrams";
const ENOUGH_FILES: u64 = 524_288;
const TOO_FEW_FILES: u64 = 1_024;

fn missing(file_limit: u64) -> MissingWorkers {
    let count = WorkerCount {
        master: 7,
        expected: 32,
        running: 2,
        old: 248,
        open_files: 1_024,
        file_limit,
    };
    count.missing(None).unwrap()
}

// rule SVC-19
#[test]
fn svc_19_change_stays_and_is_followed_by_at_most_one_reload() {
    for (file_limits, reloads, report) in [
        (&[][..], 1, "success"),
        (&[ENOUGH_FILES], 2, REPAIRED),
        (&[ENOUGH_FILES, ENOUGH_FILES], 2, MISSING),
        (&[TOO_FEW_FILES], 1, MISSING),
    ] {
        let mut world = converged();
        let expected = world.files.clone();
        world.files.remove(PATH);
        world.performed.clear();
        world.missing_after_loads = file_limits.iter().copied().map(missing).collect();
        world.run();
        let mut tasks = vec!["stage", "nginx test", "replace"];
        tasks.extend(["nginx reload"].repeat(reloads));
        tasks.push("clear");
        assert_eq!(world.performed, tasks);
        assert_eq!(world.files, expected);
        let actual = world.last_report(Service::Nginx);
        assert!(actual.starts_with(report), "{actual}");
    }
}

// rule SVC-19
#[test]
fn svc_19_unchanged_nginx_is_reloaded_only_once_it_has_room() {
    let mut world = converged();
    world.performed.clear();
    world.missing_workers = Some(missing(TOO_FEW_FILES));
    world.run();
    assert!(world.last_report(Service::Nginx).starts_with(MISSING));
    assert!(world.performed.is_empty());

    world.missing_workers = Some(missing(ENOUGH_FILES));
    world.fails_once = Some("nginx reload");
    world.run();
    let report = world.last_report(Service::Nginx);
    assert!(
        report.starts_with(MISSING) && report.ends_with("nginx reload fails"),
        "{report}"
    );

    for report in [REPAIRED, "success"] {
        world.run();
        assert_eq!(world.last_report(Service::Nginx), report);
    }
    assert_eq!(world.performed, ["nginx reload", "nginx reload"]);
}
