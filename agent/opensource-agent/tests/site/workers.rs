//! nginx's workers after reloads: those that are missing, the old ones, and those of an old master.

use crate::network::{begin_request, finish_request};
use crate::udp::{OLD_WORKER, Site, TCP_PORT, WORKER};

const PORT: u16 = 5_353;
const WORKERS: usize = 16;

fn site() -> Site {
    let site = Site::new(&[PORT]);
    // Sessions would keep old workers, and the reports would have a warning.
    site.apply(WORKERS, "udp_timeout 500ms;");
    site
}

fn run(site: &Site) -> String {
    site.host.run();
    site.host.reported_status("nginx")
}

fn reloads(site: &Site) -> usize {
    let log = site.host.sh("cat /var/log/nginx/error.log");
    log.matches(": reconfiguring\n").count()
}

/// The master's soft and hard limit of open files.
fn file_limits(site: &Site) -> String {
    let script =
        "prlimit --pid $(cat /run/nginx.pid) --nofile --raw --noheadings --output SOFT,HARD";
    site.host.sh(script)
}

/// Leaves the master files for only a few more workers. In `limits`, `$n` is that number of files.
fn limit_files(site: &Site, limits: &str) {
    site.host.sh(&format!(
        "master=$(cat /run/nginx.pid); n=$(($(ls /proc/$master/fd | wc -l) + 16)); \
         prlimit --pid $master --nofile={limits}"
    ));
}

/// Reloads an nginx without sessions while its soft limit is too low.
fn lose_workers(site: &Site) {
    limit_files(site, "$n:");
    site.host.sh("kill -HUP $(cat /run/nginx.pid)");
    site.host.wait_until("workers are missing", |_| {
        (1..WORKERS).contains(&site.count(WORKER)) && site.count(OLD_WORKER) == 0
    });
}

// rule SVC-19
#[test]
fn missing_workers_are_started_by_one_reload_if_the_master_can_get_files() {
    let site = site();
    let host = &site.host;
    lose_workers(&site);
    assert!(site.burst(200, PORT) < 200);
    let before = reloads(&site);
    let report = run(&site);
    assert!(
        report.starts_with("success only") && report.contains("all of them run"),
        "{report}"
    );
    // The new workers have also passed on the datagrams that waited in their sockets.
    assert!(site.burst(0, PORT) > 0);
    assert_eq!(site.burst(200, PORT), 200);
    assert_eq!(run(&site), "success");
    assert_eq!(reloads(&site), before + 1);

    // The container lacks the privilege to raise a hard limit. A change is neither rolled back nor
    // repeated.
    host.sh("systemctl restart nginx");
    host.wait_until("nginx has started", |_| site.count(WORKER) == WORKERS);
    lose_workers(&site);
    limit_files(&site, "$n:$n");
    let before = reloads(&site);
    site.configure(&["web.example.com", "new.example.com"], &[PORT]);
    for _ in 0..2 {
        let report = run(&site);
        assert!(report.starts_with("failure only"), "{report}");
        assert_eq!(host.alerting(), ["service_down nginx"]);
    }
    assert_eq!(reloads(&site), before + 1);
    assert_eq!(host.status("https://new.example.com/"), 200);

    // The operator's limit stays.
    host.sh(r"printf '[Service]\nLimitNOFILE=9999\n' | systemctl edit --stdin nginx; systemctl restart nginx");
    assert_eq!(run(&site), "success");
    assert_eq!(file_limits(&site), "9999 9999");
}

/// Delays a master that another master starts. Such a master inherits the variable `NGINX`.
const SLOW_NGINX: &str = r#"#!/bin/bash
if [ -n "$NGINX" ]; then touch /srv/upgrading; sleep 3; fi
exec -a /usr/sbin/nginx /srv/nginx "$@"
"#;

// rule SVC-4
#[test]
fn change_reaches_the_new_master_after_a_package_upgrade() {
    let site = Site::new(&[PORT]);
    let host = &site.host;
    let assert_change_is_served = |name: &str| {
        site.configure(&[name], &[PORT]);
        let report = run(&site);
        assert!(report.starts_with("success"), "{name}: {report}");
        assert_eq!(host.status(&format!("https://{name}/")), 200, "{name}");
        assert_eq!(site.burst(100, PORT), 100, "{name}");
    };
    let main_process = || host.sh("systemctl show --value -p MainPID nginx");
    let master = || host.sh("cat /run/nginx.pid");
    site.apply(2, "udp_timeout 500ms;");

    // The package's script runs this command. The connection keeps the old master.
    let connection = begin_request(host, TCP_PORT);
    host.sh("/etc/init.d/nginx upgrade");
    assert_ne!(master(), main_process());
    assert_change_is_served("first.example.com");
    assert_change_is_served("second.example.com");
    assert_ne!(master(), main_process());
    assert_eq!(host.alerting(), [""; 0]);

    finish_request(connection);
    host.wait_until("the old master has exited", |_| master() == main_process());
    assert_change_is_served("third.example.com");

    // A change that arrives while the new master starts waits for that master.
    host.sh("mv /usr/sbin/nginx /srv/nginx");
    host.write("/usr/sbin/nginx", SLOW_NGINX);
    host.sh("chmod 755 /usr/sbin/nginx; systemd-run --quiet /etc/init.d/nginx upgrade");
    host.wait_until("the new master is starting", |host| {
        host.container.status_of(&["ls", "/srv/upgrading"]) == Some(0)
    });
    assert_change_is_served("fourth.example.com");
}
