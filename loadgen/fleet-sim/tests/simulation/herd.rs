//! Thundering herds: the load on the portal just after the whole fleet was disconnected from it.
//!
//! The bounds derive from the specified request scheduling (SYNC-1, SYNC-10, ANS-8) and the number
//! of agents, not from observed values. Each is the expected rate for waits of that length, plus a
//! margin for random variation in a small fleet.

use agent_core::machine::{Action, Input};
use agent_core::pbx::Agent;
use agent_core::port::Watch;
use agent_core::time::{Monotonic, Now};
use fleet_sim::simulation::{Nodes, RandomFault, RandomFaults, Settings, Simulation, UniformRange};
use protocol::pbx::call::{Reply, Request, ResponseBody};

const AGENTS: u32 = 600;
/// Syncs per second in the steady state.
const STEADY_RATE: f64 = AGENTS as f64 / 30.0;
/// By this time all agents have enrolled and their syncs are spread out.
const SETTLED_SECONDS: u64 = 300;
/// The limit on the busiest second in the steady state, as a multiple of the mean. The margin
/// covers random variation.
const STEADY_PEAK_MAX: f64 = 2.5;
/// The timeout of a call that gets no response.
const CALL_SECONDS_MAX: i32 = 10;

/// The times in milliseconds at which an agent sent syncs and received responses.
#[derive(Default)]
struct Syncs {
    sent: Vec<u64>,
    received: Vec<u64>,
}

impl Watch<Agent> for Syncs {
    fn action(&mut self, now: Now, action: &Action<Agent>) {
        if let Action::Call(_, call) = action
            && let Request::Sync(_) = &call.request
        {
            self.sent.push(now.monotonic.as_ms());
        }
    }

    fn input(&mut self, now: Now, input: &Input<Agent>) {
        if let Input::Reply(_, Ok(Reply::Done(ResponseBody::Sync(_)))) = input {
            self.received.push(now.monotonic.as_ms());
        }
    }
}

/// A fleet, and the second at which its disruption ended.
struct Fleet {
    simulation: Simulation<Vec<Syncs>>,
    disruption_end: u64,
}

impl Fleet {
    /// A fleet in the steady state.
    fn settled() -> Self {
        let settings = Settings {
            boot_ms: UniformRange::new(3_000, 4_000),
            ..Settings::new(1)
        };
        let portal = settings.portal();
        let mut simulation = Simulation::new(settings, portal);
        let nodes = Nodes::new(AGENTS);
        nodes
            .add_to(&mut simulation, |_, _| Syncs::default())
            .unwrap();
        let mut fleet = Self {
            simulation,
            disruption_end: SETTLED_SECONDS,
        };
        fleet.run_until(SETTLED_SECONDS);
        fleet
    }

    fn run_until(&mut self, second: u64) {
        let until = Monotonic::from_ms(second * 1_000);
        self.simulation.run_until(until).unwrap();
    }

    /// Makes the portal unreachable for this long.
    fn outage(&mut self, seconds: u64) {
        self.disruption_end += seconds;
        let end = Monotonic::from_ms(self.disruption_end * 1_000);
        let faults = RandomFaults::until(end).with(RandomFault::Unreachable, 1_000_000);
        self.simulation.set_random_faults(faults);
        self.run_until(self.disruption_end);
    }

    /// Cuts the power of all nodes. They boot within one second of each other.
    fn power_cut(&mut self) {
        for agent in 0..self.simulation.agent_count() {
            self.simulation.crash(agent);
        }
        self.disruption_end += 4;
        self.run_until(self.disruption_end);
    }

    fn all(&self) -> impl Iterator<Item = &Syncs> {
        (0..self.simulation.agent_count()).map(|agent| self.simulation.watch(agent))
    }

    /// The busiest second in this range after the disruption, as a multiple of the steady rate.
    fn peak(&self, seconds: std::ops::Range<u64>) -> f64 {
        let mut counts = vec![0_u32; usize::try_from(seconds.end - seconds.start).unwrap()];
        let first = self.disruption_end + seconds.start;
        for sent in self.all().flat_map(|syncs| &syncs.sent) {
            let second = (sent / 1_000).checked_sub(first).map(usize::try_from);
            if let Some(count) = second.and_then(|index| counts.get_mut(index.unwrap())) {
                *count += 1;
            }
        }
        f64::from(counts.into_iter().max().unwrap()) / STEADY_RATE
    }

    /// The seconds from the end of the disruption to each agent's next sync, in ascending order.
    fn recovery(&self) -> Vec<f64> {
        let disruption_end = self.disruption_end * 1_000;
        let mut waits: Vec<f64> = self
            .all()
            .map(|syncs| {
                let next = syncs.received.iter().find(|time| **time >= disruption_end);
                (next.expect("every agent syncs again") - disruption_end) as f64 / 1_000.0
            })
            .collect();
        waits.sort_by(f64::total_cmp);
        waits
    }
}

// An outage causes no herd. The longer it lasts, the wider the backoffs spread the
// returning agents.
// See https://github.com/fleetdm/fleet/issues/42848
#[test]
fn outage_causes_no_thundering_herd() {
    // Rows: the outage length, the peak limit for the next minute, and the backoff reached (10 s,
    // doubling up to 5 min). After a short outage all agents return within 30 s, on top of their
    // regular syncs.
    let rows = [(30, 3.5, 40), (300, 1.0, 300), (3_600, 1.0, 300)];
    std::thread::scope(|scope| {
        for (outage_seconds, peak_max, backoff_seconds) in rows {
            scope.spawn(move || {
                let mut fleet = Fleet::settled();
                fleet.outage(outage_seconds);
                fleet.run_until(fleet.disruption_end + 600);
                let peak = fleet.peak(0..60);
                assert!(peak <= peak_max, "{outage_seconds} s: {peak}");
                let echo = fleet.peak(120..600);
                assert!(echo <= STEADY_PEAK_MAX, "{outage_seconds} s: {echo}");
                // One more call can time out just as the outage ends.
                let longest = fleet.recovery().pop().unwrap();
                let limit = f64::from(backoff_seconds + CALL_SECONDS_MAX);
                assert!(longest <= limit, "{outage_seconds} s: {longest} s");
            });
        }
    });
}

// A power cut causes no herd, although all agents start within one second.
// See https://github.com/fleetdm/fleet/issues/42848
#[test]
fn power_cut_causes_no_thundering_herd() {
    let mut fleet = Fleet::settled();
    fleet.power_cut();
    fleet.run_until(fleet.disruption_end + 600);
    for seconds in [0..30, 30..60, 60..600] {
        let peak = fleet.peak(seconds.clone());
        assert!(peak <= STEADY_PEAK_MAX, "{seconds:?}: {peak}");
    }
}
