//! Runs one host's lifecycle while the agent crashes once at each crash point, or the disk fails
//! once at each step, including during recovery from an earlier fault. Every file that is served
//! must have been desired at some time, and the host must end up identical to a host without
//! faults.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_json::json;

use crate::NGINX;
use crate::fault_injection::{FaultInjector, FaultKind, run_lifecycles};
use crate::lab::{Lab, RunOutput};

const DNSMASQ: &str = "etc/dnsmasq.conf";
/// Needing more starts than this counts as a failure to recover.
const STARTS_MAX: usize = 1_000;

struct Host {
    lab: Lab,
    faults: FaultInjector,
    starts: usize,
    /// A host with an identical site and no faults.
    reference: Lab,
    /// The number of site configurations so far. Each one is different.
    revisions: u16,
    /// The reference host's files after each configuration.
    desired: BTreeSet<(PathBuf, Vec<u8>)>,
}

/// The host's service configuration files, without the URL of its own Manager.
fn served_files(lab: &Lab) -> BTreeMap<PathBuf, Vec<u8>> {
    let root = lab.path("");
    lab.files()
        .into_iter()
        .map(|(path, content)| (path.strip_prefix(&root).unwrap().to_owned(), content))
        .filter(|(path, _)| path.starts_with("etc") || path.starts_with("var"))
        .filter(|(path, _)| !path.starts_with("var/lib/opensource-agent"))
        .map(|(path, content)| {
            let text = String::from_utf8(content).unwrap();
            (
                path,
                text.replace(&lab.portal.manager_url, "MANAGER").into(),
            )
        })
        .collect()
}

impl Host {
    /// Reconfigures both sites so that every service has a change to apply.
    fn reconfigure(&mut self) {
        self.revisions += 1;
        let number = self.revisions;
        for lab in [&self.lab, &self.reference] {
            lab.configure_site(|site| {
                site["gateway"] = format!("10.0.0.{}", 10 + number % 80).into();
                let last = 200 + number % 50;
                site["dhcp_range"] = format!("10.0.0.100,10.0.0.{last}").into();
                let service = json!({"type": "tcp", "port": 22, "external_port": 2_000 + number});
                let container =
                    json!({"hostname": "c", "ipv4_address": "10.0.0.11", "services": [service]});
                site["nodes"][0]["containers"] = json!([container]);
            });
        }
        let output = self.reference.run();
        assert_eq!(output.code, 0, "{output:?}");
        self.desired.extend(served_files(&self.reference));
    }

    /// Runs the agent until it succeeds.
    fn run_until_success(&mut self) {
        loop {
            self.starts += 1;
            let output = self.lab.run_with_faults(&self.faults);
            self.check_invariants(&output);
            if output.code == 0 {
                return;
            }
        }
    }

    /// Checks the invariants that must hold however a run ended.
    fn check_invariants(&self, output: &RunOutput) {
        let point = self.faults.visited_last();
        // A write failure is reported to the Manager and does not fail the run.
        let is_killed = output.code == -1 && self.faults.kind == FaultKind::Crash;
        assert!(output.code == 0 || is_killed, "{output:?} after {point:?}");
        for (path, content) in served_files(&self.lab) {
            let mut desired = self
                .desired
                .iter()
                .filter(|(file, _)| *file == path)
                .peekable();
            assert!(
                desired.peek().is_none() || desired.any(|(_, desired)| *desired == content),
                "{} has content that was never desired: {} after {point:?}",
                path.display(),
                content.escape_ascii()
            );
        }
    }

    /// Reconfigures the site until the condition holds after a run. A failed configuration may
    /// have to wait, but a different one is tried immediately.
    fn run_until(&mut self, description: &str, condition: impl Fn(&Lab) -> bool) {
        loop {
            assert!(
                self.starts < STARTS_MAX,
                "{description}: not reached; last report: {}",
                self.lab.report()
            );
            self.reconfigure();
            self.run_until_success();
            if condition(&self.lab) {
                return;
            }
        }
    }

    fn run_until_all_applied(&mut self) {
        self.run_until("all services are applied", |lab| {
            let report = lab.report();
            ["nginx", "dnsmasq"].map(|it| report[it]["lastApply"] == "success") == [true; 2]
        });
    }
}

/// Returns the fault points that were visited and the number of agent starts.
fn run_lifecycle(kind: FaultKind, seed: Option<u64>) -> (BTreeSet<String>, usize) {
    let lab = Lab::new();
    let mut host = Host {
        faults: FaultInjector::new(kind, seed, lab.path("marks")),
        lab,
        starts: 0,
        reference: Lab::new(),
        revisions: 0,
        desired: BTreeSet::new(),
    };
    host.run_until_all_applied();
    for (service, file) in [("nginx", NGINX), ("dnsmasq", DNSMASQ)] {
        let before = host.lab.read(file);
        let marker = format!("{service}-refuses");
        host.lab.write(&marker, "");
        host.run_until("a rejected configuration is rolled back", |lab| {
            lab.report()[service]["lastApply"] == "failure" && lab.read(file) == before
        });
        std::fs::remove_file(host.lab.path(&marker)).unwrap();
        host.run_until_all_applied();
    }
    // Cover the last visit at which a fault can be injected, and the recovery after it.
    for _ in 0..3 {
        host.run_until_all_applied();
    }
    let final_run = host.lab.run();
    assert_eq!(
        (final_run.code, &*final_run.stderr),
        (0, ""),
        "nothing is left to do"
    );
    assert_eq!(served_files(&host.lab), served_files(&host.reference));
    (host.faults.visited(), host.starts)
}

// rule SVC-6
#[test]
fn svc_6_host_survives_agent_crash_at_every_point() {
    for visited in run_lifecycles(|seed| run_lifecycle(FaultKind::Crash, seed)) {
        for point in [
            "site.staged",
            "site.kept",
            "site.replaced",
            "site.put_back",
            "site.loaded",
            "site.stored",
        ] {
            assert!(visited.contains(point), "{point} in {visited:?}");
        }
    }
}

// rule SVC-6
#[test]
fn svc_6_host_survives_disk_failure_at_every_step() {
    for visited in run_lifecycles(|seed| run_lifecycle(FaultKind::DiskFailure, seed)) {
        let staged = ["nginx.conf", "dhcp-opts"].map(|it| format!("{it}.opensource-agent.staged"));
        let records = ["state.json", "snapshot.json"].map(str::to_owned);
        for file in records.iter().chain(&staged) {
            for step in ["make", "write", "sync", "rename"] {
                let point = format!("{step} {file}");
                assert!(visited.contains(&point), "{point} in {visited:?}");
            }
        }
    }
}
