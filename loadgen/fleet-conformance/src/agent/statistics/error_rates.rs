//! Measures each test on synthetic series of legal and of defective waits. With `SERIES=100000`, it
//! prints the figures behind `docs/own-agent.md`.

use fastrand::Rng;
use fleet::process::monitor::backoff::least_total;

use super::*;

/// An agent's next wait, from its number in the series, the previous wait and a random number from
/// 0 to 1.
type Agent = fn(i32, f64, f64) -> f64;

/// The longest delay that a quiet and a busy machine add to a wait.
const QUIET_DELAY: f64 = 0.05;
const BUSY_DELAY: f64 = 2.0;

fn doubled(number: i32) -> f64 {
    (5.0 * 2_f64.powi(number)).min(300.0)
}

const BACKOFFS: &[Agent] = &[
    |n, _, r| doubled(n + 1) * (0.5 + 0.5 * r),
    |n, _, r| doubled(n) * r,
    |n, _, r| doubled(n) * (1.0 + 0.1 * r),
    |n, _, r| 5.0 + (doubled(n + 1) - 5.0) * r,
    |n, _, r| (5.0 * 1.5_f64.powi(n) * (0.5 + r)).min(300.0),
    |_, previous, r| (5.0 + (3.0 * previous - 5.0) * r).min(300.0),
];

struct Series<'a> {
    agent: Agent,
    rng: &'a mut Rng,
    /// The longest delay that the machine adds to a wait.
    delay: f64,
}

impl Series<'_> {
    fn measure(&mut self, intended: f64) -> Wait {
        let bound = self.delay * self.rng.f64();
        Wait::new(intended + bound * self.rng.f64(), bound)
    }

    fn decide(&mut self, count_max: usize, test: impl Fn(&[Wait]) -> Option<bool>) -> Option<bool> {
        let mut waits = Vec::new();
        let mut intended = 5.0;
        (0..count_max as i32).find_map(|number| {
            intended = (self.agent)(number, intended, self.rng.f64());
            waits.push(self.measure(intended));
            test(&waits)
        })
    }

    fn jitter(&mut self, width: f64) -> Option<bool> {
        self.decide(SAMPLES_MAX, |it| has_jitter(it, width))
    }

    /// Each start takes up to `start_up` longer, which the starts before the enrollment show.
    fn start_jitter(&mut self, start_up: f64) -> Option<bool> {
        let agent = self.agent;
        let mut start = |agent: Agent| {
            let intended = start_up * self.rng.f64() + agent(0, 0.0, self.rng.f64());
            self.measure(intended)
        };
        let spread = widest_spread(&[(); SAMPLES].map(|()| start(|_, _, _| 0.0)));
        let mut waits = Vec::new();
        (0..SAMPLES_MAX).find_map(|_| {
            let mut wait = start(agent);
            wait.least -= spread;
            waits.push(wait);
            has_jitter(&waits, narrowest::START)
        })
    }

    fn closed_port(&mut self) -> Option<bool> {
        let returns = CLOSURES.map(|closure| {
            let mut time = 25.0 + 10.0 * self.rng.f64();
            let mut wait = 5.0;
            let mut number = 0;
            while time < closure {
                wait = (self.agent)(number, wait, self.rng.f64());
                time += wait;
                number += 1;
            }
            self.measure(time - closure)
        });
        backs_off(&returns)
    }
}

fn total(waits: &[Wait]) -> f64 {
    waits.iter().map(|it| it.measured).sum()
}

struct Test {
    name: &'static str,
    run: fn(&mut Series) -> Option<bool>,
    legal: &'static [Agent],
    defective: &'static [Agent],
}

const TESTS: &[Test] = &[
    Test {
        name: "Every outage",
        run: |series| {
            let test =
                |waits: &[Wait]| (total(waits) < least_total(waits.len() as u32)).then_some(false);
            series.decide(20, test).or(Some(true))
        },
        legal: BACKOFFS,
        defective: &[|_, _, _| 5.0],
    },
    Test {
        name: "First waits",
        run: |it| it.decide(SAMPLES_MAX, are_long_enough),
        legal: &[|_, _, r| 5.0 * r],
        defective: &[|_, _, r| 0.5 * r],
    },
    Test {
        name: "`backoff`, shape",
        run: |it| it.decide(CURVE_SAMPLES, is_curved),
        legal: BACKOFFS,
        defective: &[
            |n, _, r| 5.0 * f64::from(n + 1) * (1.0 + 0.2 * r),
            |n, _, r| (5.0 + 30.0 * f64::from(n)).min(300.0) * (0.8 + 0.4 * r),
        ],
    },
    Test {
        name: "`backoff`, limit",
        run: |it| it.decide(150, |it| reaches(it, HALF_OF_LIMIT)),
        legal: BACKOFFS,
        defective: &[|n, _, r| doubled(n).min(120.0) * (1.0 + 0.2 * r)],
    },
    Test {
        name: "`backoff-network`",
        run: |it| it.decide(150, |it| reaches(it, BEYOND_INTERVAL)),
        legal: BACKOFFS,
        defective: &[|_, _, r| 25.0 + 10.0 * r],
    },
    Test {
        name: "`backoff-closed-port`",
        run: |it| it.closed_port(),
        legal: BACKOFFS,
        defective: &[|_, _, r| 5.0 + r],
    },
    Test {
        name: "`sync-interval`, range",
        run: |it| it.decide(200, is_in_range),
        legal: &[|_, _, r| 25.0 + 10.0 * r],
        defective: &[|_, _, r| 20.0 + 20.0 * r],
    },
    Test {
        name: "`sync-interval`, jitter",
        run: |it| it.jitter(narrowest::INTERVAL),
        legal: &[|_, _, r| 29.0 + 2.0 * r],
        defective: &[|_, _, _| 30.0],
    },
    Test {
        name: "`backoff-jitter`",
        run: |it| it.jitter(narrowest::BACKOFF),
        legal: &[|_, _, r| 10.0 + r],
        defective: &[|_, _, _| 10.0],
    },
    Test {
        name: "`retry-after-jitter`",
        run: |it| it.jitter(narrowest::RETRY_AFTER),
        legal: &[|_, _, r| 1.0 + 5.0 * r],
        defective: &[|_, _, _| 1.0],
    },
    Test {
        name: "`start-jitter`",
        run: |it| it.start_jitter(0.0),
        legal: &[|_, _, r| 10.0 * r],
        defective: &[|_, _, r| 1.0 + 2.0 * r],
    },
];

#[derive(Default)]
struct Errors {
    wrong: usize,
    undecided: usize,
}

impl Test {
    /// The numbers of wrong and of undecided results, each for the agent with the most.
    fn errors(&self, is_legal: bool, delay: f64, series: usize) -> Errors {
        let agents = if is_legal { self.legal } else { self.defective };
        agents.iter().fold(Errors::default(), |most, &agent| {
            let rng = &mut Rng::with_seed(1);
            let results: Vec<_> = (0..series)
                .map(|_| (self.run)(&mut Series { agent, rng, delay }))
                .collect();
            let count = |result| results.iter().filter(|it| **it == result).count();
            Errors {
                wrong: most.wrong.max(count(Some(!is_legal))),
                undecided: most.undecided.max(count(None)),
            }
        })
    }
}

#[test]
fn errors_are_rare_on_quiet_and_busy_machines() {
    #[expect(clippy::disallowed_methods, reason = "a test has no arguments")]
    let series = std::env::var("SERIES").map_or(1000, |it| it.parse().unwrap());
    let mut inaccurate = Vec::new();
    for test in TESTS {
        let legal = test.errors(true, QUIET_DELAY, series);
        let busy_legal = test.errors(true, BUSY_DELAY, series);
        let defective = test.errors(false, QUIET_DELAY, series);
        let busy_defective = test.errors(false, BUSY_DELAY, series);
        let alarms = legal.wrong.max(busy_legal.wrong);
        let misses = defective.wrong.max(busy_defective.wrong);
        let undecided = legal.undecided.max(defective.undecided);
        eprintln!(
            "| {} | {alarms} | {misses} | {undecided} | {} |",
            test.name,
            busy_legal.undecided.max(busy_defective.undecided)
        );
        if alarms.max(misses).max(undecided) > 1 + series / 2000 {
            inaccurate.push(test.name);
        }
    }
    assert!(inaccurate.is_empty(), "{inaccurate:?}");
}

#[test]
fn a_start_that_varies_does_not_count_as_jitter() {
    let agent: Agent = |_, _, _| 0.0;
    let rng = &mut Rng::with_seed(1);
    for (start_up, delay) in [(10.0, 0.05), (10.0, 8.0), (40.0, 0.05), (40.0, 8.0)] {
        let results = (0..2000).map(|_| Series { agent, rng, delay }.start_jitter(start_up));
        let passes = results.filter(|it| *it == Some(true)).count();
        assert!(passes <= 1, "{passes} with {start_up} s and {delay} s");
    }
}

#[test]
fn a_few_unmeasured_stalls_do_not_count_as_jitter() {
    let waits = (0..18).map(|it| Wait::new(10.0 + f64::from(it % 3 / 2 * it), 0.0));
    assert_eq!(has_jitter(&waits.collect::<Vec<_>>(), 1.0), Some(false));
}

#[test]
fn binomial_tail_matches_coin_tosses() {
    assert_eq!(
        [0, 2, 4].map(|it| binomial_tail(4, it, 0.5) * 16.0),
        [16.0, 11.0, 1.0]
    );
}
