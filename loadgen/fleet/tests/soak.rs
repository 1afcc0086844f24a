//! Simulates a small fleet for a week, with a run's metrics and invariant checks, and verifies that
//! memory does not grow after the second day. This is a separate test binary, so that no other test
//! affects its memory.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::port::Watch;
use agent_core::time::{Monotonic, Now};
use fleet::usage::rss_bytes;
use fleet_sim::invariants::{AgentMonitor, Context, InvariantCheckers};
use fleet_sim::simulation::{Nodes, Settings, Simulation};
use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use protocol::pbx::call::Reply;
use protocol::pbx::operation::OperationKind;
use protocol::verified::ReleaseKeys;
use results::traffic::{Recorder, Sample};
use results::{Micros, Window};
use serde_json::json;
use serde_json::value::to_raw_value;

const AGENTS: u32 = 10;
const DAYS: u64 = 7;
const DAY_SECONDS: u64 = 24 * 60 * 60;
/// The allowed memory growth from the second day to the last: less than ten bytes per request.
const GROWTH_MAX: u64 = 1 << 20;

/// The state that a run accumulates about its agents.
struct RunMetrics {
    recorder: Recorder,
    checkers: InvariantCheckers,
}

/// Records one agent's events.
struct AgentObserver {
    metrics: Rc<RefCell<RunMetrics>>,
    checker_handle: AgentMonitor,
    in_flight: Option<(Endpoint, Micros)>,
}

impl Watch<Agent> for AgentObserver {
    fn boot(&mut self, now: Now, durable: &Durable) {
        let checkers = &mut self.metrics.borrow_mut().checkers;
        self.checker_handle.boot(now, durable, checkers);
    }

    fn input(&mut self, now: Now, input: &Input<Agent>) {
        let metrics = &mut *self.metrics.borrow_mut();
        if let Input::Reply(_, Ok(reply)) = input
            && let Some((endpoint, started)) = self.in_flight.take()
        {
            metrics.recorder.ended(&Sample {
                endpoint,
                outcome: match reply {
                    Reply::Done(_) => Outcome::Ok,
                    _ => Outcome::BrokenAnswer,
                },
                intended: started,
                started,
                first_byte_out: Some(started),
                ended: run_time(now),
                connect: None,
            });
        }
        self.checker_handle
            .on_input(now, input, &mut metrics.checkers);
    }

    fn action(&mut self, now: Now, action: &Action<Agent>) {
        let metrics = &mut *self.metrics.borrow_mut();
        if let Action::Call(_, call) = action {
            let endpoint = call.request.endpoint();
            let at = run_time(now);
            metrics.recorder.planned(endpoint, at);
            metrics.recorder.started(endpoint, at);
            self.in_flight = Some((endpoint, at));
        }
        self.checker_handle
            .on_action(now, action, &mut metrics.checkers);
    }

    fn wake(&mut self, now: Now, wake: Option<Wake>) {
        let checkers = &mut self.metrics.borrow_mut().checkers;
        self.checker_handle.wake(now, wake, checkers);
    }
}

fn run_time(now: Now) -> Micros {
    Micros::from_ms(now.monotonic.as_ms())
}

// 200,000 requests over seven days do not increase memory use.
// See https://github.com/grafana/k6/issues/3618
// See https://github.com/kubernetes-sigs/kwok/issues/1252
#[test]
fn memory_does_not_grow_over_a_week() {
    let settings = Settings::new(1);
    let portal = settings.portal();
    let mut simulation = Simulation::<Vec<_>>::new(settings, portal);
    let context = Context {
        release_keys: Arc::new(ReleaseKeys::none()),
        canaries: Arc::from([]),
    };
    let window = Window {
        from: Micros::ZERO,
        until: Micros::from_seconds(DAYS * DAY_SECONDS),
    };
    let metrics = Rc::new(RefCell::new(RunMetrics {
        recorder: Recorder::new(window),
        checkers: InvariantCheckers::new(context),
    }));
    let mut clusters = Vec::new();
    Nodes::new(AGENTS)
        .add_to(&mut simulation, |number, agent| {
            let config = &agent.facts.config;
            clusters.push(config.cluster_id.clone());
            let limits = Arc::clone(&agent.facts.limits);
            let checkers = &mut metrics.borrow_mut().checkers;
            let checker_handle =
                AgentMonitor::new(checkers.admit(config.node_name.clone(), number, limits));
            let metrics = Rc::clone(&metrics);
            AgentObserver {
                metrics,
                checker_handle,
                in_flight: None,
            }
        })
        .unwrap();
    let mut daily_rss = Vec::new();
    for day in 1..=DAYS {
        for cluster in &clusters {
            let control = simulation.control();
            let document = serde_json::from_value(document(day)).unwrap();
            control.set_desired(cluster, document).unwrap();
            let params = to_raw_value(&json!({"name": "nightly"})).unwrap().into();
            let save = portal_core::control::OperationInput {
                kind: OperationKind::SnapshotSave,
                target: None,
                params,
                consent: None,
            };
            control.post_operation(cluster, save).unwrap();
        }
        let end = Monotonic::from_ms(day * DAY_SECONDS * 1_000);
        simulation.run_until(end).unwrap();
        daily_rss.push(rss_bytes());
    }
    let metrics = &mut *metrics.borrow_mut();
    let counters = &metrics.recorder.metrics().account;
    let syncs = counters.endpoint(Endpoint::Sync).ended[Outcome::Ok];
    assert!(syncs > 190_000, "{syncs} syncs are too few for a week");
    let events = counters.endpoint(Endpoint::Events).ended[Outcome::Ok];
    assert!(events >= DAYS * u64::from(AGENTS), "{events} events");
    let growth = daily_rss[6].saturating_sub(daily_rss[1]);
    assert!(
        growth <= GROWTH_MAX,
        "memory grew by {growth} bytes: {daily_rss:?}"
    );
}

/// A different document for each day.
fn document(day: u64) -> serde_json::Value {
    json!({
        "release": "2026.11.1",
        "agent_version": "1.4.0",
        "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 13 + day, "ingress_mode": "bundled"},
        "maintenance_window": {
            "days": ["mon"], "start": "02:20", "duration_minutes": 40, "time_zone": "Europe/Berlin",
        },
        "secrets": {
            "hcloud_token": "canary-hcloud-token",
            "s3": {"endpoint": "https://fsn1.example", "region": "fsn1", "bucket": "snapshots", "folder": "lab",
                   "access_key": "canary-s3-access-key", "secret_key": "canary-s3-secret-key"},
        },
        "addons": [],
    })
}
