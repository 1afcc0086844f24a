//! How often the gate stops an unchanged portal, and how often it misses a worse one. Each figure
//! comes from 1,000 pairs of runs with seeded response times.

use protocol::endpoint::Endpoint;
use results::{Exit, Histogram, Micros};

use super::significance::{Proportion, assess};
use super::steps::Steps;
use super::{Comparison, Difference, Limits, Statistic, measure};

const PAIRS: u32 = 1_000;
/// The requests of a 15 s run with five agents, and of `steady` with 60.
const SHORT: &[(Endpoint, u64)] = &[(Endpoint::Sync, 50), (Endpoint::Enroll, 5)];
const LONG: &[(Endpoint, u64)] = &[
    (Endpoint::Sync, 950),
    (Endpoint::Events, 450),
    (Endpoint::RotateKey, 60),
];

/// The SplitMix64 generator.
struct Random(u64);

impl Random {
    /// Between 0 and 1, exclusive.
    fn uniform(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^= bits >> 31;
        ((bits >> 12) as f64 + 0.5) / 2_f64.powi(52)
    }

    fn normal(&mut self) -> f64 {
        (-2.0 * self.uniform().ln()).sqrt() * (std::f64::consts::TAU * self.uniform()).cos()
    }
}

/// A portal with log-normal response times.
#[derive(Clone, Copy)]
struct Portal {
    median_ms: f64,
    /// The share of the requests that take up to ten times as long.
    stalls: f64,
    /// The share of the syncs that take 400 ms more.
    delays: f64,
    error_share: f64,
    /// Further syncs that fail.
    failed_syncs: u64,
}

const HEALTHY: Portal = Portal {
    median_ms: 6.0,
    stalls: 0.01,
    delays: 0.0,
    error_share: 0.0,
    failed_syncs: 0,
};

impl Portal {
    fn serve(self, endpoint: Endpoint, count: u64, random: &mut Random) -> (Histogram, Proportion) {
        let is_sync = endpoint == Endpoint::Sync;
        let failed = if is_sync { self.failed_syncs } else { 0 };
        let mut errors = Proportion {
            hits: failed,
            total: count + failed,
        };
        let mut times = Histogram::new();
        for _ in 0..count {
            let mut ms = self.median_ms * (0.45 * random.normal()).exp();
            if random.uniform() < self.stalls {
                ms *= 1.0 + 9.0 * random.uniform();
            }
            if is_sync && random.uniform() < self.delays {
                ms += 400.0;
            }
            if random.uniform() < self.error_share {
                errors.hits += 1;
            } else {
                times.record(Micros((ms * 1e3) as u64));
            }
        }
        (times, errors)
    }
}

/// The percentages of the comparisons that pass and that fail with `--threshold 20`.
fn verdicts(load: &[(Endpoint, u64)], before: Portal, after: Portal) -> (f64, f64) {
    let mut random = Random(1);
    let mut compare = || {
        let mut rows = Vec::new();
        for &(endpoint, count) in load {
            let runs = [before, after].map(|portal| portal.serve(endpoint, count, &mut random));
            for statistic in Statistic::ALL.into_iter().filter(|it| *it != Statistic::P1) {
                let [Some(baseline), Some(candidate)] = runs.each_ref().map(|(times, errors)| {
                    measure(statistic, times.clone(), *errors, Micros::from_seconds(60))
                }) else {
                    continue;
                };
                rows.push(Difference::new(
                    endpoint,
                    statistic.name(),
                    &baseline.estimate,
                    &candidate.estimate,
                    assess(&baseline, &baseline, &candidate),
                ));
            }
        }
        let comparison = Comparison {
            rows,
            main_endpoint: Some(Endpoint::Sync),
            ..Comparison::default()
        };
        let limits = Limits::new(20.0, 1.0);
        limits.decide(&comparison, 1, Steps::Completed).exit
    };

    let exits: Vec<Exit> = (0..PAIRS).map(|_| compare()).collect();
    let [passed, failed] = [Exit::Passed, Exit::Failed].map(|exit| {
        let count = exits.iter().filter(|it| **it == exit).count();
        100.0 * count as f64 / f64::from(PAIRS)
    });
    println!("{} syncs: {passed} % pass, {failed} % fail", load[0].1);
    (passed, failed)
}

#[test]
fn unchanged_portal_passes_19_of_20_short_runs() {
    let with_errors = |error_share| Portal {
        error_share,
        ..HEALTHY
    };
    for portal in [HEALTHY, with_errors(0.005), with_errors(0.2)] {
        assert!(verdicts(SHORT, portal, portal).0 >= 95.0);
    }
    // Two errors in a run are the worst case: none in the baseline and three later look like a
    // rise.
    let portal = with_errors(0.04);
    let (passed, failed) = verdicts(SHORT, portal, portal);
    assert!(passed >= 92.0 && failed <= 5.0);
}

#[test]
fn unchanged_portal_passes_19_of_20_long_runs() {
    assert!(verdicts(LONG, HEALTHY, HEALTHY).0 >= 95.0);
}

#[test]
fn delay_of_a_fifth_of_the_syncs_is_found_in_a_short_run() {
    let delaying = Portal {
        delays: 0.2,
        ..HEALTHY
    };
    // In one run of 800, the delay hits only two syncs or fewer.
    let (passed, failed) = verdicts(SHORT, HEALTHY, delaying);
    assert!(passed <= 0.4 && failed >= 97.0);
}

#[test]
fn a_few_new_errors_never_pass_a_short_run() {
    let failing = |failed_syncs| Portal {
        failed_syncs,
        ..HEALTHY
    };
    assert_eq!(verdicts(SHORT, HEALTHY, failing(5)), (0.0, 100.0));
    assert_eq!(verdicts(SHORT, HEALTHY, failing(3)).0, 0.0);
}

#[test]
fn slower_portal_fails() {
    let slower = |factor: f64| Portal {
        median_ms: factor * HEALTHY.median_ms,
        ..HEALTHY
    };
    assert!(verdicts(SHORT, HEALTHY, slower(2.0)).1 >= 99.0);
    assert!(verdicts(LONG, HEALTHY, slower(1.3)).1 >= 99.0);
}

#[test]
fn drift_of_a_fast_live_portal_is_noise_but_a_doubling_is_not() {
    let mut random = Random(1);
    let mut median_of = |(median_ms, lateness_ms)| {
        let portal = Portal {
            median_ms,
            ..HEALTHY
        };
        let (times, errors) = portal.serve(Endpoint::Sync, 2_000, &mut random);
        let mut median = measure(Statistic::P50, times, errors, Micros::from_seconds(60)).unwrap();
        median.lateness = Some(Micros::from_ms(lateness_ms));
        median
    };
    for (before, after, expected) in [
        ((2.2, 1), (3.0, 1), "within noise"),
        ((0.5, 0), (1.2, 0), "worse"),
        ((6.0, 1), (8.0, 1), "worse"),
        // Only a rise of the generator's lateness explains more, and never a doubling.
        ((6.0, 2), (10.0, 4), "within noise"),
        ((6.0, 4), (10.0, 4), "worse"),
        ((6.0, 4), (10.0, 2), "worse"),
        ((60.0, 2), (100.0, 4), "worse"),
        ((6.0, 2), (14.0, 10), "worse"),
    ] {
        let [baseline, candidate] = [before, after].map(&mut median_of);
        assert_eq!(
            assess(&baseline, &baseline, &candidate).label(),
            expected,
            "{before:?} to {after:?}"
        );
    }
}

#[test]
fn run_with_a_handful_of_requests_gives_no_pass() {
    assert_eq!(verdicts(&[(Endpoint::Sync, 6)], HEALTHY, HEALTHY).0, 0.0);
}
