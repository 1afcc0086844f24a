//! Leader election in a multi-server cluster under API pauses, frozen agents and crashes (SYNC-6).

use agent_core::time::Monotonic;
use fleet_sim::simulation::{Nodes, Settings, Wire};

use crate::lab::Lab;

const SECOND_MS: u64 = 1_000;

fn three_servers() -> Lab {
    let nodes = Nodes {
        servers_per_cluster: 3,
        clock_offset_ms_max: 7_200_000,
        ..Nodes::new(3)
    };
    let settings = Settings {
        wire: Wire::Typed,
        ..Settings::new(7)
    };
    let mut lab = Lab::new(settings, &[nodes]);
    lab.run_until_minute(2).unwrap();
    lab.set_document();
    lab.run_until_minute(8).unwrap();
    lab
}

impl Lab {
    fn leaders(&self) -> Vec<usize> {
        let leads = |agent: &usize| {
            let report = &self.simulation.watch(*agent).last_report;
            report.contains("leader: true")
        };
        (0..self.simulation.agent_count()).filter(leads).collect()
    }

    fn run_for(&mut self, seconds: u64) {
        let end = self.simulation.now().plus_ms(seconds * SECOND_MS);
        self.simulation.run_until(end).unwrap();
    }

    fn after(&self, seconds: u64) -> Monotonic {
        self.simulation.now().plus_ms(seconds * SECOND_MS)
    }

    /// Asserts that no agent changed the cluster while another might have led. Returns the number
    /// of checks.
    #[track_caller]
    fn assert_exclusive_leader(&self) -> u64 {
        let report = self
            .reports()
            .into_iter()
            .find(|it| it.number == 13)
            .unwrap();
        assert_eq!(report.breaches, 0, "{:?}", report.broken);
        report.judged
    }
}

// rule SYNC-6
#[test]
fn sync_6_one_of_three_servers_leads() {
    let mut lab = three_servers();
    let leaders = lab.leaders();
    assert_eq!(leaders.len(), 1);
    lab.run_for(3_600);
    assert_eq!(
        lab.leaders(),
        leaders,
        "the leader is stable without faults"
    );
    assert!(
        lab.assert_exclusive_leader() > 6,
        "the leader applies the configuration every 10 minutes"
    );
}

// rule SYNC-6: a frozen leader cannot renew its Lease, and has lost it when it resumes.
#[test]
fn sync_6_frozen_leader_is_replaced() {
    for seconds in [60, 110, 200, 400, 1_200] {
        let mut lab = three_servers();
        let [first] = lab.leaders()[..] else {
            panic!("expected one leader");
        };
        let until = lab.after(seconds);
        lab.simulation.freeze(first, until);
        lab.run_for(seconds + 300);
        let leaders = lab.leaders();
        assert_eq!(leaders.len(), 1, "frozen for {seconds} s");
        assert_eq!(leaders == [first], seconds < 137, "frozen for {seconds} s");
        lab.run_for(1_200);
        lab.assert_exclusive_leader();
    }
}

// rule SYNC-6: a short API pause keeps the leader, and a longer one still ends with exactly one.
#[test]
fn sync_6_api_pause_leaves_one_leader() {
    for seconds in [20, 60, 90, 180, 600] {
        let mut lab = three_servers();
        let leaders = lab.leaders();
        let until = lab.after(seconds);
        lab.simulation.pause_api(leaders[0], until);
        lab.run_for(seconds + 300);
        assert_eq!(lab.leaders().len(), 1, "paused for {seconds} s");
        if seconds <= 60 {
            assert_eq!(lab.leaders(), leaders, "paused for {seconds} s");
        }
        lab.run_for(1_200);
        lab.assert_exclusive_leader();
    }
}

// rule SYNC-6: after the leader fails, another takes over within the Lease duration plus two polls.
#[test]
fn sync_6_failed_leader_is_replaced() {
    let mut lab = three_servers();
    let [first] = lab.leaders()[..] else {
        panic!("expected one leader");
    };
    let hour = lab.after(3_600);
    lab.simulation.freeze(first, hour);
    lab.run_for(137 + 2 * 26 + 40);
    let others: Vec<_> = lab
        .leaders()
        .into_iter()
        .filter(|it| *it != first)
        .collect();
    assert_eq!(others.len(), 1);
    lab.simulation.crash(others[0]);
    lab.run_for(137 + 3 * 26 + 40);
    let leaders: Vec<_> = lab
        .leaders()
        .into_iter()
        .filter(|it| *it != first)
        .collect();
    assert_eq!(
        leaders.len(),
        1,
        "expected one leader after the second failure"
    );
    lab.run_for(3_600);
    lab.assert_exclusive_leader();
}
