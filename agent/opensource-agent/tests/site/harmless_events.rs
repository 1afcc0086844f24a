//! Ordinary events on a real host leave it healthy, both between runs and in the middle of a
//! change.

use crate::containers::AGENT;
use crate::network::{begin_request, finish_request, kill};
use crate::udp::{Site, TCP_PORT, WORKER};

const WORKERS: usize = 32;
const UDP_PORTS: [u16; 14] = [
    5_001, 5_002, 5_003, 5_004, 5_005, 5_006, 5_007, 5_008, 5_009, 5_010, 5_011, 5_012, 5_013,
    5_014,
];
/// Waits while `/srv/hold-NAME` exists, and shows that with `/srv/held-NAME`.
const HOLD: &str = "while [ -e /srv/hold-$1 ]; do touch /srv/held-$1; sleep 0.1; done";
/// nginx, with a hold before the agent's test of a new configuration.
const NGINX: &str = r#"#!/bin/sh
case "$*" in *.staged) sh /srv/hold nginx ;; esac
exec /srv/nginx "$@"
"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Command(&'static str),
    NginxExits,
    TwentyChanges,
}

const EVENTS: [Event; 5] = [
    Event::Command("systemctl restart systemd-journald"),
    Event::Command("systemctl restart dbus"),
    Event::Command("systemctl daemon-reexec"),
    Event::NginxExits,
    Event::TwentyChanges,
];

/// What the agent is doing when the event happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    Idle,
    /// Testing nginx's new file, or waiting for systemd's job that restarts dnsmasq.
    Changing(&'static str),
}

const MOMENTS: [Moment; 3] = [
    Moment::Idle,
    Moment::Changing("nginx"),
    Moment::Changing("dnsmasq"),
];

struct ChangingSite {
    site: Site,
    /// The number of changes so far, which is part of the latest host name.
    changes: usize,
}

impl ChangingSite {
    fn new() -> Self {
        let site = Site::with_services("nginx,dnsmasq", &UDP_PORTS);
        let host = &site.host;
        host.write("/srv/hold", HOLD);
        host.sh("mv /usr/sbin/nginx /srv/nginx");
        host.write("/usr/sbin/nginx", NGINX);
        // The test restarts units faster than systemd's limit allows.
        host.sh(r"chmod 755 /usr/sbin/nginx &&
            printf '[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStartPre=sh /srv/hold dnsmasq\n' | systemctl edit --stdin dnsmasq");
        let mut changing = Self { site, changes: 0 };
        changing.change();
        // With the default timeout, the sessions of each check would keep 32 old workers.
        changing.site.apply(WORKERS, "udp_timeout 500ms;");
        changing
    }

    fn change(&mut self) {
        self.changes += 1;
        let name = format!("web{}.example.com", self.changes);
        self.site.configure(&[&name], &UDP_PORTS);
    }

    fn cause(&mut self, event: Event, moment: Moment) {
        match event {
            Event::Command(command) => drop(self.site.host.sh(command)),
            Event::NginxExits => kill(&self.site.host, "nginx"),
            Event::TwentyChanges => {
                for _ in 0..20 {
                    self.change();
                    if moment == Moment::Idle {
                        self.site.host.run();
                        self.assert_serves(&format!("change {}", self.changes));
                    }
                }
            }
        }
    }

    /// Causes the event while a run that changes both daemons is held at one of them.
    fn cause_during_change(&mut self, event: Event, daemon: &'static str) {
        self.change();
        self.site.host.sh(&format!(
            "echo >> /etc/dnsmasq.conf; rm -f /srv/held-*; touch /srv/hold-{daemon}; systemctl start --no-block {AGENT}"
        ));
        self.site.host.wait_until("the run is held", |host| {
            host.container
                .status_of(&["ls", &format!("/srv/held-{daemon}")])
                == Some(0)
        });
        self.cause(event, Moment::Changing(daemon));

        let host = &self.site.host;
        host.sh("rm /srv/hold-*");
        host.wait_until("the run ends", |host| {
            host.sh(&format!("systemctl is-active {AGENT}; true")) == "inactive"
        });
        for service in ["nginx", "dnsmasq"] {
            let report = host.reported_status(service);
            assert!(
                report.starts_with("success"),
                "{event:?} at {daemon}: {service}: {report}"
            );
        }
        assert_eq!(host.alerting(), [""; 0], "{event:?} at {daemon}");
    }

    /// The latest change is served, and the datagrams of new clients arrive.
    fn assert_serves(&self, case: &str) {
        let host = &self.site.host;
        let url = format!("https://web{}.example.com/", self.changes);
        assert_eq!(host.status(&url), 200, "{case}");
        assert_eq!(
            self.site
                .burst(200, UDP_PORTS[self.changes % UDP_PORTS.len()]),
            200,
            "{case}"
        );
        assert_eq!(host.alerting(), [""; 0], "{case}");
    }

    fn assert_healthy(&self, case: &str) {
        let host = &self.site.host;
        self.assert_serves(case);
        assert!(host.resolve("web.one.internal").is_some(), "{case}");
        assert_eq!(self.site.count(WORKER), WORKERS, "{case}");
        for service in ["nginx", "dnsmasq"] {
            assert_eq!(
                host.reported_status(service),
                "success",
                "{case}: {service}"
            );
        }
        let status = host.sh("opensource-agent status");
        assert!(!status.contains("problem"), "{case}: {status}");
    }
}

// rules CHK-13, SVC-4, SVC-16, SVC-19
#[test]
fn work_is_done_and_nothing_is_reported() {
    let mut changing = ChangingSite::new();
    for event in EVENTS {
        for moment in MOMENTS {
            let connection = begin_request(&changing.site.host, TCP_PORT);
            match moment {
                Moment::Idle => changing.cause(event, moment),
                Moment::Changing(daemon) => changing.cause_during_change(event, daemon),
            }
            changing.site.host.run();
            changing.assert_healthy(&format!("{event:?}, {moment:?}"));

            if event == Event::NginxExits {
                changing.site.host.forget_crashes();
            } else {
                finish_request(connection);
            }
        }
    }
}
