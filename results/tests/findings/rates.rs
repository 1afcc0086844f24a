//! Checks on random portals that a clear slowdown is reported with true counts, and that a healthy
//! portal has no slow finding.
//!
//! `FINDINGS_SEED` selects other portals, and `FINDINGS_RUNS` sets the number for each cause.

#![expect(clippy::print_stdout, reason = "`--nocapture` shows the rates")]

use protocol::outcome::{Class, Outcome};
use results::diagnosis::FindingKind;

use crate::model::{Model, Random, Routing, Run};

const CAUSES: [FindingKind; 5] = [
    FindingKind::Drift,
    FindingKind::Slow,
    FindingKind::Saturation,
    FindingKind::FleetGrowth,
    FindingKind::SlowPart,
];

#[expect(clippy::disallowed_methods, reason = "a test cannot take options")]
fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().expect("the setting is a number"))
}

fn healthy(agents: u64, random: &mut Random) -> Model {
    let interval = if agents > 100 { 30.0 } else { 6.0 };
    let ramp = random.between(2.5, 7.0) * if agents > 100 { 8.0 } else { 6.0 };
    let work = random.scale(0.005, 0.2);
    let enrollment = random.between(1.0, 3.0);
    // A healthy portal also keeps up while the fleet arrives.
    let busy_workers = work * agents as f64 * (1.0 / interval + (1.0 + enrollment) / ramp);
    Model {
        seed: (random.unit() * 1e15) as u64,
        agents,
        interval,
        ramp,
        warm_up: ramp + 10.0,
        duration: (ramp + interval + random.between(90.0, 150.0)).round(),
        work,
        spread: random.between(0.1, 0.5),
        outliers: random.between(0.0, 0.02),
        wander: random.between(0.0, 0.08),
        workers: (busy_workers / random.between(0.05, 0.4)).ceil().max(2.0) as usize,
        enrollment,
        ..Model::small()
    }
}

fn with_cause(cause: FindingKind, mut model: Model, random: &mut Random) -> Model {
    let factor = random.scale(2.0, 10.0);
    if cause != FindingKind::Saturation {
        model.workers *= 10;
    }
    match cause {
        FindingKind::Drift => model.aging = model.work * (factor - 1.0) * 1.3,
        FindingKind::FleetGrowth => model.fleet_cost = model.work * (factor - 1.0),
        FindingKind::Slow => {
            let period = random.between(10.0, 40.0);
            let length = random
                .scale(0.5, 5.0)
                .max(5.0 * model.work)
                .min(period / 4.0);
            let first = random.between(0.0, period);
            model.locks = (0..30)
                .map(|it| (first + f64::from(it) * period, length))
                .collect::<Vec<_>>();
        }
        FindingKind::Saturation => {
            model.workers = random.scale(1.0, 5.0) as usize;
            let mean_work = random.between(0.8, 2.0) * model.workers as f64 / model.rate();
            model.work = mean_work / (model.spread.powi(2) / 2.0).exp();
            model.enrollment = 1.0;
        }
        _ => {
            let routings = [
                Routing::Address,
                Routing::Population,
                Routing::Connection,
                Routing::Request,
            ];
            model.slow_instance = Some((routings[(random.unit() * 4.0) as usize], factor));
        }
    }
    model
}

/// Whether the cause at least doubles the latency and adds 40 ms, compared with the same portal
/// without it.
fn doubles(cause: FindingKind, model: &Model, run: &Run) -> bool {
    let control = Model {
        aging: 0.0,
        fleet_cost: 0.0,
        locks: Vec::new(),
        slow_instance: None,
        workers: 1_000,
        ..model.clone()
    };
    let (quantile, from) = match cause {
        FindingKind::Slow => (0.99, model.warm_up),
        FindingKind::SlowPart => (0.75, model.warm_up),
        FindingKind::Drift => (0.5, model.duration - 15.0),
        _ => (0.5, model.warm_up),
    };
    let latency = |run: &Run| {
        let mut times: Vec<_> = run
            .syncs
            .iter()
            .filter(|it| it.0 >= from)
            .map(|it| it.1)
            .collect();
        times.sort_by(f64::total_cmp);
        // All requests can have timed out.
        let time = times.get((quantile * times.len() as f64) as usize);
        time.copied().unwrap_or(f64::INFINITY)
    };
    let usual = latency(&control.run());
    latency(run) >= usual + usual.max(0.04)
}

fn assert_true_counts(run: &Run) {
    for incident in &run.incidents {
        let windows = incident.windows();
        let sent = run.samples.iter().filter(|sample| {
            incident.endpoints.contains(&sample.endpoint)
                && windows.iter().any(|window| window.contains(sample.started))
        });
        let failed = sent.clone().filter(|sample| match incident.kind {
            FindingKind::Errors => sample.outcome == Outcome::Status5xx,
            FindingKind::NoResponse => sample.outcome.class() == Class::TimedOut,
            _ => false,
        });
        assert_eq!(
            [incident.sent, incident.failures()],
            [sent.count() as u64, failed.count() as u64],
            "{incident:?}"
        );
    }
}

fn measure(agents: u64, runs: u64) {
    let runs = setting("FINDINGS_RUNS").unwrap_or(runs);
    let mut random = Random(setting("FINDINGS_SEED").unwrap_or(89) ^ agents);
    let mut all_right = 0;
    let mut all_cases = 0;
    for cause in CAUSES {
        let mut cases = 0;
        let mut right = 0;
        for _ in 0..runs {
            let model = with_cause(cause, healthy(agents, &mut random), &mut random);
            let run = model.run();
            if !doubles(cause, &model, &run) {
                continue;
            }
            assert_true_counts(&run);
            // A queue that still serves every request is only slow, and one that outgrows the
            // timeout serves none.
            let is_right = run.findings.iter().any(|finding| {
                finding.kind == cause
                    || cause == FindingKind::Saturation && finding.kind.is_incident()
            });
            if !is_right {
                println!(
                    "missed {cause}: {:?}",
                    run.findings.iter().map(|it| &it.text).collect::<Vec<_>>()
                );
            }
            cases += 1;
            right += u32::from(is_right);
        }
        println!("{agents} agents, {cause}: {right} of {cases} right");
        all_right += right;
        all_cases += cases;
    }
    let healthy_runs = 5 * runs;
    let false_findings: Vec<_> = (0..healthy_runs)
        .filter_map(|_| {
            let findings = healthy(agents, &mut random).run().findings;
            findings.into_iter().next().map(|finding| finding.text)
        })
        .collect();
    println!(
        "{agents} agents: {all_right} of {all_cases} right; {} of {healthy_runs} healthy runs have a finding",
        false_findings.len()
    );
    assert!(
        100 * false_findings.len() as u64 <= healthy_runs,
        "{false_findings:#?}"
    );
    assert!(10 * all_right >= 9 * all_cases && u64::from(all_cases) >= 3 * runs);
}

#[test]
fn rates_with_30_agents() {
    measure(30, 100);
}

#[test]
fn rates_with_1000_agents() {
    measure(1_000, 20);
}
