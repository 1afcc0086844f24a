//! Expresses a seed's workload and faults as a scenario, so that they can be shrunk and run live.
//!
//! A random fault becomes a rule that either applies at its rate throughout, or to everything for a
//! few minutes. Faults that only a scenario can express, such as a portal that repeats old work,
//! are added. Times are scaled by the tempo of the slowest population.

use std::collections::BTreeSet;
use std::time::Duration;

use agent_core::time::Monotonic;
use protocol::pbx::operation::OperationKind;
use protocol::problem::ProblemCode;
use scenario::Scenario;
use scenario::draft::{Draft, duration_value};
use serde_json::{Value, json};

use super::{FAULT_MINUTES, RECOVERY_MINUTES, REJOIN, UPGRADES, Work};
use super::{is_checkable, other_operation, workload};
use crate::simulation::rng::{Purpose, SeededRng};
use crate::simulation::{CrashTiming, RandomFault, RandomFaults, Site};

#[derive(Clone, Copy)]
struct Release<'a> {
    version: &'a str,
    agent_version: &'a str,
}

/// The releases that documents name in turn. The first is the initial one, and the second may be
/// defective.
const RELEASES: [Release<'static>; 3] = [
    Release {
        version: "2026.11.1",
        agent_version: "1.4.0",
    },
    Release {
        version: "2026.12.1",
        agent_version: "1.5.0",
    },
    Release {
        version: "2026.12.2",
        agent_version: "1.6.0",
    },
];
/// The longest `Retry-After` in seconds. It does not scale with the tempo.
const RETRY_AFTER_MAX: u64 = 120;
const FAULT_SECONDS: u64 = FAULT_MINUTES * 60;
/// The probability that a restore or a rejoin meets an enabled fault of k3s.
const K3S_FAULT_PROBABILITY: f64 = 0.7;

/// The schedule of one seed for a fleet.
#[derive(Debug, Clone)]
pub struct Schedule {
    draft: Draft,
    faults: Vec<RandomFault>,
}

impl Schedule {
    /// Generates a schedule for the populations and the initial document of `scenario`, whose file
    /// is `fleet`.
    pub fn generate(seed: u64, scenario: &Scenario, fleet: &Draft) -> Self {
        let mut rng = SeededRng::new(seed, 1, Purpose::Profile);
        let populations = || scenario.populations.iter();
        let arrival = populations().map(|it| it.start_of(it.count - 1)).max();
        let mut builder = Builder {
            has_node_faults: rng.percent(50),
            may_stop_agents: rng.percent(25),
            rng,
            tempo: populations().map(|it| it.tempo).fold(0.0, f64::max),
            start: arrival.unwrap_or_default().as_secs(),
            share: if scenario.agents() > 1 { 0.5 } else { 1.0 },
            document: fleet
                .get("/portal/document")
                .cloned()
                .unwrap_or_else(|| json!({})),
            documents: 0,
            operations: BTreeSet::new(),
            steps: Vec::new(),
            faults: Vec::new(),
        };
        let initial = builder.document_for(RELEASES[0]);
        for (minute, work) in workload(seed) {
            builder.add_work(minute * 60, work);
        }
        let end = Monotonic::from_ms(FAULT_SECONDS * 1_000);
        for (fault, per_million) in RandomFaults::from_seed(seed, end).rates() {
            builder.add_fault(fault, f64::from(per_million) / 1e6);
        }
        builder.add_portal_faults();
        builder.add_work(FAULT_SECONDS, Work::Document);
        builder.add_k3s_fault();
        builder.add_damage();

        let mut draft = fleet.clone();
        for pointer in ["/about", "/warm_up", "/referees", "/optional"] {
            draft.remove(pointer);
        }
        // These faults would not end with the others.
        for index in 0..scenario.populations.len() {
            draft.remove(&format!("/population/{index}/node/crash_share"));
            draft.remove(&format!("/population/{index}/node/failure_share"));
            draft.remove(&format!("/population/{index}/wrong_images"));
        }
        draft.set("seed", seed.into());
        draft.set("invariants", json!([]));
        draft.set("portal", json!({"document": initial}));
        draft.set("duration", seconds(builder.end()));
        draft.set("expect", builder.expectations().into());
        builder.steps.sort_by_key(|(at, _)| *at);
        let steps = builder
            .steps
            .into_iter()
            .map(|(at, action)| json!({"at": seconds(at), "do": action}));
        draft.set("timeline", steps.collect());
        Self {
            draft,
            faults: builder.faults,
        }
    }

    /// The scenario.
    pub fn draft(&self) -> &Draft {
        &self.draft
    }

    /// Whether an invariant's checker is reliable under this schedule's faults.
    pub fn checks(&self, invariant: u8) -> bool {
        self.faults
            .iter()
            .all(|fault| is_checkable(invariant, *fault))
    }
}

fn seconds(count: u64) -> Value {
    duration_value(Duration::from_secs(count))
}

/// A schedule under construction. Its methods take times in seconds at tempo 1.
struct Builder {
    rng: SeededRng,
    /// Whether nodes fail too. If not, key rotations must succeed.
    has_node_faults: bool,
    /// Whether the portal may make a correct agent give up or drop events. If so, only the
    /// invariants are checked, which include the convergence of the other agents.
    may_stop_agents: bool,
    tempo: f64,
    /// The second of the run at which the last agent starts.
    start: u64,
    /// The share of the agents that a power cut or a revocation affects.
    share: f64,
    /// The settings that all documents share.
    document: Value,
    documents: usize,
    /// The kinds of the posted operations.
    operations: BTreeSet<String>,
    /// Each action with its second of the run.
    steps: Vec<(u64, Value)>,
    faults: Vec<RandomFault>,
}

impl Builder {
    fn scaled(&self, length: u64) -> u64 {
        (length as f64 * self.tempo - 1e-9).ceil() as u64
    }

    /// The duration of the run in seconds.
    fn end(&self) -> u64 {
        self.start + self.scaled(FAULT_SECONDS + RECOVERY_MINUTES * 60) + RETRY_AFTER_MAX
    }

    fn add(&mut self, at: u64, action: Value) {
        self.steps.push((self.start + self.scaled(at), action));
    }

    fn document_for(&self, release: Release<'_>) -> Value {
        let mut document = self.document.clone();
        document["release"] = release.version.into();
        document["agent_version"] = release.agent_version.into();
        document
    }

    fn publish(&mut self, at: u64, release: Release<'_>, defect: Option<&str>) {
        let Release {
            version,
            agent_version,
        } = release;
        let mut release = json!({"version": version, "agent_version": agent_version});
        if let Some(addons) = self.document["addons"].as_array() {
            release["addons"] = addons.iter().map(|it| it["name"].clone()).collect();
        }
        if let Some(defect) = defect {
            release["defect"] = defect.into();
        }
        self.add(at, json!({"release": release}));
    }

    fn add_work(&mut self, at: u64, work: Work) {
        match work {
            Work::Document => {
                let release = RELEASES[self.documents.min(RELEASES.len() - 1)];
                if self.documents == 1 {
                    let defects = ["never_syncs", "dies_at_start", "does_not_run", "other_hash"];
                    let defect = self.rng.pick(defects);
                    let defect = self.rng.percent(50).then_some(defect);
                    self.publish(at, release, defect);
                } else if self.documents == 2 {
                    self.publish(at, release, None);
                }
                self.documents += 1;

                // A new retention changes a drop-in, for which k3s must restart.
                let mut document = self.document_for(release);
                document["host"] = json!({
                    "snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14 + self.documents, "ingress_mode": "bundled",
                });
                self.add(at, json!({"set_document": document}));
            }
            // A scenario cannot change a cluster's objects.
            Work::Tamper(_) => {}
            Work::Snapshot(name) => {
                self.operate(at, &OperationKind::SnapshotSave, json!({"name": name}));
            }
            Work::RotateKey => self.operate(at, &OperationKind::AgentRotateKey, json!({})),
            Work::Restore => {
                let params = json!({"snapshot": "nightly", "source": "local"});
                self.operate(at, &OperationKind::ClusterRestore, params);
            }
            Work::OtherOperations(first) => {
                for number in [first, first + 1] {
                    let (kind, params) = other_operation(number, "last");
                    if let Some(release) = params["release"].as_str() {
                        let [.., latest] = RELEASES;
                        let upgrade = Release {
                            version: release,
                            ..latest
                        };
                        self.publish(at, upgrade, None);
                        if release == UPGRADES[1] {
                            let rule = json!({"name": "unhealthy", "fault": "unhealthy"});
                            self.inject(at, FAULT_SECONDS, rule);
                        }
                    }
                    self.operate(at, &kind, params);
                }
            }
        }
    }

    fn operate(&mut self, at: u64, kind: &OperationKind, params: Value) {
        let mut operation = json!({"kind": kind.to_string()});
        if *kind == OperationKind::DiagCollect {
            operation["consent"] = json!({"by": "ann", "text": "collect"});
        }
        if params["node"] == "last" {
            operation["node"] = "last".into();
        } else if params != json!({}) {
            operation["params"] = params;
        }
        self.operations.insert(kind.to_string());
        self.add(at, json!({"operation": operation}));
    }

    fn inject(&mut self, from: u64, until: u64, mut rule: Value) {
        let lasts = self.scaled(until) - self.scaled(from);
        rule["lasts"] = seconds(lasts.max(1));
        self.add(from, json!({"inject": rule}));
    }

    /// A random period of up to ten minutes.
    fn burst(&mut self) -> (u64, u64) {
        let length = self.rng.pick([30, 120, 300, 600]);
        let from = self.rng.below((FAULT_SECONDS - length) / 30) * 30;
        (from, from + length)
    }

    fn add_fault(&mut self, fault: RandomFault, probability: f64) {
        let is_at_node = !matches!(
            fault,
            RandomFault::Unreachable
                | RandomFault::AnswerLost
                | RandomFault::AnswerBroken
                | RandomFault::Refused(_)
        );
        if is_at_node && !self.has_node_faults {
            return;
        }
        if let RandomFault::Crash(Site::Call, _) = fault {
            let at = self.rng.below(FAULT_SECONDS - 120);
            let lasts = self.rng.pick([1, 30, 120]);
            let crash = json!({"share": self.share, "lasts": seconds(self.scaled(lasts))});
            self.faults.push(fault);
            return self.add(at, json!({"crash": crash}));
        }

        let Some(mut rule) = self.rule_for(fault) else {
            return;
        };
        self.faults.push(fault);

        let is_burst = match fault {
            RandomFault::ClockJumps | RandomFault::ApiPaused => true,
            RandomFault::Crash(..) | RandomFault::TaskFails => false,
            _ => self.rng.percent(50),
        };
        let (from, until) = if is_burst {
            self.burst()
        } else {
            rule["when"]["probability"] = probability.into();
            (0, FAULT_SECONDS)
        };

        // Operations must also end after their events were dropped (OPS-8).
        if let RandomFault::Refused(code @ (ProblemCode::InvalidRequest | ProblemCode::NotFound)) =
            fault
            && !self.may_stop_agents
        {
            let mut rule = rule.clone();
            rule["name"] = format!("{}-events", code.as_str().replace('_', "-")).into();
            rule["when"]["endpoint"] = "events".into();
            self.inject(from, until, rule);
        }
        self.inject(from, until, rule);
    }

    /// The rule that has the effect of a fault, if there is one.
    fn rule_for(&mut self, fault: RandomFault) -> Option<Value> {
        let (name, fault) = match fault {
            RandomFault::Unreachable => ("unreachable", json!("partition")),
            RandomFault::AnswerLost => {
                let end = self.rng.pick(["reset", "close", "hang"]);
                ("response-lost", json!({end: "after"}))
            }
            RandomFault::AnswerBroken if self.rng.percent(50) => {
                let status = self.rng.pick([200, 401, 403, 404, 502, 504]);
                ("proxy-page", json!({"page": status}))
            }
            RandomFault::AnswerBroken => {
                let damage = self.rng.pick(["empty", "half", "array"]);
                ("response-broken", json!({"json": damage}))
            }
            RandomFault::Refused(code) => return self.rejection(code),
            RandomFault::ClockJumps => {
                let offset_ms = self.rng.pick([-7_200_000, -50_000, 90_000, 7_200_000]);
                (
                    "clock-jump",
                    json!({"node_clock": {"offset_ms": offset_ms}}),
                )
            }
            RandomFault::StoreFails => ("disk-full", json!({"disk": "full"})),
            RandomFault::TaskFails => ("task-fails", json!({"task": "fails"})),
            RandomFault::ApiPaused => ("api-down", json!("api_down")),
            RandomFault::Crash(Site::Task, timing) => match timing {
                CrashTiming::Before => ("crash-before", json!({"crash": "before"})),
                CrashTiming::Inside => ("crash-inside", json!({"crash": "inside"})),
                CrashTiming::After => ("crash-after", json!({"crash": "after"})),
            },
            RandomFault::Crash(..)
            | RandomFault::Frozen(_)
            | RandomFault::LeaseUnheard
            | RandomFault::LeaseAnswerLost => return None,
        };
        Some(json!({"name": name, "fault": fault}))
    }

    fn rejection(&mut self, code: ProblemCode) -> Option<Value> {
        if code.status() == 401 && !self.may_stop_agents {
            return None;
        }
        let mut problem = json!({"code": code});
        if code == ProblemCode::TooManyRequests {
            let wait = self.rng.pick([1, 7, 30, RETRY_AFTER_MAX]);
            problem["retry_after"] = wait.to_string().into();
        }
        let name = problem["code"].as_str()?.replace('_', "-");
        let mut rule = json!({"name": name, "fault": {"problem": problem}});
        // At other endpoints, these can end an enrollment, a key rotation or a release (ANS-2).
        let is_final = !matches!(code.status(), 429 | 503);
        if is_final && !self.may_stop_agents || code == ProblemCode::ProtocolTooOld {
            rule["when"]["endpoint"] = "sync".into();
        }
        Some(rule)
    }

    /// Adds the faults that need a portal's cooperation.
    fn add_portal_faults(&mut self) {
        let manifest = self.rng.pick(["other_key", "tampered", "other_version"]);
        let delay = duration_value(Duration::from_millis(self.scaled(8_000)));
        for (name, fault) in [
            ("stale-document", json!({"document": "stale"})),
            ("operation-again", json!({"operation": "again"})),
            ("second-operation", json!({"operation": "second"})),
            ("bad-manifest", json!({"manifest": manifest})),
            ("slow-portal", json!({"delay": delay})),
        ] {
            if self.rng.percent(25) {
                let rule = json!({"name": name, "fault": fault, "when": {"probability": 0.5}});
                self.inject(0, FAULT_SECONDS, rule);
            }
        }
        if self.rng.percent(25) {
            let at = self.rng.below(FAULT_SECONDS);
            self.add(at, json!({"restart_portal": {"with_data": true}}));
        }
        if self.may_stop_agents && self.rng.percent(50) {
            let at = self.rng.below(FAULT_SECONDS);
            self.add(at, json!({"revoke": {"share": self.share}}));
        }
    }

    /// Lets some restores and rejoins break k3s. The later documents restart it, which shows a
    /// fault that was committed.
    fn add_k3s_fault(&mut self) {
        if self.has_node_faults && self.rng.percent(50) {
            let fault = self.rng.pick(["exits_after_ready", "fails_at_next_start"]);
            self.inject_k3s_fault("k3s-fails", fault, FAULT_SECONDS);
        }
    }

    fn inject_k3s_fault(&mut self, name: &str, fault: &str, until: u64) {
        let rule = json!({
            "name": name,
            "fault": {"k3s": fault},
            "when": {"probability": K3S_FAULT_PROBABILITY},
        });
        self.inject(0, until, rule);
    }

    /// Lets restores and rejoins meet damaged servers and workloads.
    fn add_damage(&mut self) {
        for fault in [
            "separate_cluster",
            "corrupt_datastore",
            "workloads_never_ready",
            "others_stopped",
        ] {
            if !self.has_node_faults || self.rng.percent(50) {
                continue;
            }
            // The workload has its restore at minute 16, and needs the repaired servers from
            // minute 24.
            self.inject_k3s_fault(&fault.replace('_', "-"), fault, 23 * 60);
            if fault == "separate_cluster" {
                let (kind, params) = other_operation(REJOIN, "last");
                self.operate(12 * 60, &kind, params);
            }
        }
    }

    /// The expectations that define recovery.
    fn expectations(&self) -> Vec<Value> {
        if self.may_stop_agents {
            return vec![json!({"duplicate_identities": {"at_most": 0}})];
        }
        let after = self.start + self.scaled(FAULT_SECONDS);
        let end = self.end();
        let settled = seconds(end - self.scaled(600));
        let mut all = vec![
            json!({"enrolled": {"exactly": "all"}}),
            json!({"recovery": {"after": seconds(after), "within": seconds(end - after - 1)}}),
            json!({"share": {"endpoint": "sync", "outcome": "ok", "at_least": 0.9, "from": settled}}),
            json!({"results": {"once": "all"}}),
        ];
        for kind in &self.operations {
            all.push(json!({"operations": {"kind": kind, "state": "unfinished", "exactly": 0}}));
        }
        if !self.has_node_faults {
            let rotations =
                json!({"kind": "agent.rotate_key", "state": "succeeded", "exactly": "all"});
            all.push(json!({"operations": rotations}));
        }
        all
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn schedules_are_valid_distinct_and_repeatable() {
        for name in ["steady", "two-servers", "soak", "ramp-to-1000"] {
            let source = scenario::shipped::find(name).unwrap().text;
            let scenario = Scenario::parse(name, source).unwrap();
            let fleet = Draft::from_source(&scenario, source).unwrap();
            let mut timelines = BTreeSet::new();
            for seed in 0..100 {
                let draft = Schedule::generate(seed, &scenario, &fleet).draft;
                assert_eq!(draft, Schedule::generate(seed, &scenario, &fleet).draft);
                assert_eq!(draft.to_scenario().unwrap().agents(), scenario.agents());
                timelines.insert(draft.get("/timeline").unwrap().to_string());
            }
            assert_eq!(timelines.len(), 100, "{name}");
        }
    }
}
