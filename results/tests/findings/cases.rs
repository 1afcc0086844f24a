//! The figures that findings state, and the situations in which there must be none.

use results::Window;
use results::diagnosis::{Cause, Finding, FindingKind};
use results::traffic::Origin;

use crate::model::{Model, Routing, micros};

fn only(model: &Model) -> Finding {
    let mut findings = model.run().findings;
    findings.retain(|it| !it.kind.is_incident());
    assert_eq!(findings.len(), 1, "{findings:#?}");
    findings.remove(0)
}

fn assert_states(model: &Model, kind: FindingKind, phrases: &[&str]) -> Finding {
    let finding = only(model);
    assert_eq!(finding.kind, kind, "{finding:#?}");
    for phrase in phrases {
        assert!(finding.text.contains(phrase), "{phrase}: {finding:#?}");
    }
    finding
}

fn delay(from: f64, until: f64) -> Cause {
    let window = Window {
        from: micros(from),
        until: micros(until),
    };
    Cause {
        name: "`x`".to_owned(),
        is_rule: true,
        window,
        endpoint: None,
        outcomes: Vec::new(),
        statuses: Vec::new(),
        delay: micros(2.0),
        is_marked: false,
        alters_documents: false,
        is_active_at_end: false,
        populations: Vec::new(),
    }
}

fn locks(first: f64, period: f64, length: f64) -> Vec<(f64, f64)> {
    (0..100)
        .map(|number| (first + f64::from(number) * period, length))
        .collect()
}

#[test]
fn drift_states_its_slope_and_the_part_that_grew() {
    // 300 ms over 112 s are 160 ms in a minute.
    let model = Model {
        aging: 0.3,
        ..Model::small()
    };
    let phrases = ["or by 1", " ms per minute", "`db` grew"];
    assert_states(&model, FindingKind::Drift, &phrases);
}

#[test]
fn drift_of_a_few_milliseconds_is_not_reported() {
    let model = Model {
        agents: 1_000,
        interval: 30.0,
        ramp: 60.0,
        warm_up: 65.0,
        duration: 185.0,
        work: 0.007,
        aging: 0.0115,
        ..Model::small()
    };
    assert_eq!(model.run().findings, []);
}

#[test]
fn drift_without_a_ramp_is_not_taken_for_saturation() {
    let model = Model {
        agents: 10,
        interval: 1.5,
        ramp: 0.0,
        warm_up: 0.0,
        duration: 40.0,
        work: 0.02,
        aging: 1.0,
        ..Model::small()
    };
    assert_states(&model, FindingKind::Drift, &[]);
}

#[test]
fn saturation_states_the_throughput_of_the_workers() {
    let model = Model {
        workers: 1,
        work: 0.3,
        ramp: 40.0,
        warm_up: 45.0,
        enrollment: 1.0,
        ..Model::small()
    };
    let phrases = [
        "Throughput stopped at 3.3 syncs per second, while 5.0 were due",
        "`wait` grew",
    ];
    let finding = assert_states(&model, FindingKind::Saturation, &phrases);
    assert_eq!(finding.alternative, None);
}

#[test]
fn growth_gives_its_figures_and_the_command_that_finds_its_cause() {
    for (ramp, alternative) in [(30.0, FindingKind::Saturation), (120.0, FindingKind::Drift)] {
        let model = Model {
            fleet_cost: 0.3,
            work: 0.005,
            ramp,
            ..Model::small()
        };
        let finding = assert_states(
            &model,
            FindingKind::FleetGrowth,
            &["`db` grew", "`loadgen capacity`"],
        );
        assert_eq!(finding.alternative, Some(alternative));
    }
}

#[test]
fn no_trend_is_reported_if_the_whole_fleet_was_fast_again() {
    // Each second, a lock holds up all requests for most of that second.
    for until in [70, 92, 105] {
        let model = Model {
            agents: 60,
            locks: (16..until)
                .map(|second| (f64::from(second), 0.95))
                .collect(),
            ..Model::small()
        };
        let findings = model.run().findings;
        assert!(
            !findings.is_empty() && findings.iter().all(|it| it.kind.is_incident()),
            "{findings:#?}"
        );
    }
}

#[test]
fn slow_part_is_named() {
    let instance = |routing| Model {
        slow_instance: Some((routing, 4.0)),
        ..Model::small()
    };
    let cases = [
        (instance(Routing::Address), "at the address 127.0.0.2"),
        (instance(Routing::Population), "in population `large`"),
        (instance(Routing::Connection), "15 of 30 agents were slow"),
        (instance(Routing::Request), "for any agent"),
        (
            Model {
                enrollment: 20.0,
                ..Model::small()
            },
            "The median enrollment took 1",
        ),
        (
            Model {
                tls: 0.5,
                ..Model::small()
            },
            "The median TLS handshake took ",
        ),
    ];
    for (model, phrase) in cases {
        assert_states(&model, FindingKind::SlowPart, &[phrase]);
    }
}

#[test]
fn portal_is_not_blamed_for_the_scenario_or_the_generator() {
    let stalls = locks(30.0, 30.0, 2.0);
    let stalling = Model {
        locks: stalls.clone(),
        ..Model::small()
    };
    let cases = [
        (
            "injected pauses",
            Model {
                causes: stalls
                    .iter()
                    .map(|(from, length)| delay(*from, from + length))
                    .collect(),
                ..stalling
            },
        ),
        (
            "injected delay",
            Model {
                aging: 0.3,
                causes: vec![delay(0.0, 120.0)],
                ..Model::small()
            },
        ),
        (
            "paused generator",
            Model {
                pauses: stalls,
                ..Model::small()
            },
        ),
        (
            "paused generator of a large fleet",
            Model {
                pauses: vec![(60.0, 3.0)],
                agents: 1_000,
                work: 0.02,
                workers: 500,
                ..Model::small()
            },
        ),
        (
            "late generator",
            Model {
                lateness: 0.3,
                ..Model::small()
            },
        ),
        (
            "slow but steady",
            Model {
                work: 1.0,
                ..Model::small()
            },
        ),
        (
            "tiny increase",
            Model {
                work: 0.001,
                aging: 0.003,
                ..Model::small()
            },
        ),
        (
            "one agent",
            Model {
                agents: 1,
                ..Model::small()
            },
        ),
        (
            "ended in the warm-up",
            Model {
                duration: 3.0,
                ..Model::small()
            },
        ),
    ];
    for (name, model) in cases {
        let run = model.run();
        let labelled = run
            .incidents
            .iter()
            .filter(|it| it.origin != Origin::Target);
        assert_eq!(
            run.findings.len(),
            labelled.count(),
            "{name}: {:#?}",
            run.findings
        );
    }
}
