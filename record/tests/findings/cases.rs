//! The figures that findings state, and the situations in which there must be none.

use record::internal::{Disturbance, Effect, Finding, FindingKind};
use record::micros::Window;

use crate::model::{Model, Routing, micros};

fn only(model: &Model) -> Finding {
    let mut findings = model.run().findings;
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

fn disturbance(effect: Effect, from: f64, until: f64) -> Disturbance {
    let window = Window {
        from: micros(from),
        until: micros(until),
    };
    Disturbance { effect, window }
}

fn locks(first: f64, period: f64, length: f64) -> Vec<(f64, f64)> {
    Vec::from_iter((0..100).map(|number| (first + f64::from(number) * period, length)))
}

#[test]
fn drift_states_its_slope_and_the_part_that_grew() {
    // 300 ms over 112 s are 160 ms in a minute.
    let model = Model {
        aging: 0.3,
        ..Model::small()
    };
    let phrases = ["5.0 syncs per second", "148 ms per minute", "`db` grew"];
    assert_states(&model, FindingKind::Drift, &phrases);
}

// The two halves of the run differ by less than the minimum increase, but its ends by more.
#[test]
fn drift_of_a_few_milliseconds_is_not_taken_for_fleet_growth() {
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
    assert_states(&model, FindingKind::Drift, &[]);
}

#[test]
fn stalls_state_their_times_length_and_period() {
    let cases = [
        (
            locks(30.0, 30.0, 2.0),
            120.0,
            "every 30 s for about 2 s, 3 times in all (at 30 s, ",
        ),
        (
            locks(300.0, 300.0, 3.0),
            3_600.0,
            "every 5 min for about 3 s, 11 times",
        ),
        (vec![(50.0, 10.0)], 120.0, "once, for about 10 s at 5"),
        (
            vec![(40.0, 3.0), (51.0, 3.0), (100.0, 3.0)],
            120.0,
            "3 times for up to ",
        ),
        // Longer than the timeout of a request.
        (vec![(50.0, 45.0)], 200.0, "once, for about 4"),
    ];
    for (locks, duration, phrase) in cases {
        let model = Model {
            locks,
            duration,
            ..Model::small()
        };
        assert_states(&model, FindingKind::Stalls, &[phrase, "`wait` grew"]);
    }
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
    let phrases = ["Throughput stopped at 3.3 syncs per second", "`wait` grew"];
    let finding = assert_states(&model, FindingKind::Saturation, &phrases);
    assert_eq!(finding.alternative, None);
}

#[test]
fn rejected_load_is_saturation_unless_a_fault_rejects_it() {
    let mut model = Model {
        agents: 1_000,
        workers: 1,
        work: 0.01,
        wait_max: 0.012,
        ramp: 60.0,
        warm_up: 65.0,
        enrollment: 0.1,
        ..Model::small()
    };
    assert_states(
        &model,
        FindingKind::Saturation,
        &["Throughput stopped at 9", "rejected requests"],
    );
    model.disturbances = vec![disturbance(Effect::Failures, 0.0, 120.0)];
    assert!(
        model
            .run()
            .findings
            .iter()
            .all(|it| !it.text.contains("rejected"))
    );
}

#[test]
fn growth_states_the_cost_per_thousand_agents() {
    let model = Model {
        fleet_cost: 0.3,
        work: 0.005,
        ..Model::small()
    };
    let phrases = [
        "takes 9.83 s longer per thousand enrolled agents",
        "`db` grew",
    ];
    assert_states(&model, FindingKind::FleetGrowth, &phrases);
}

#[test]
fn growth_that_exhausts_the_workers_gives_both_findings() {
    let model = Model {
        fleet_cost: 1.2,
        work: 0.005,
        agents: 120,
        workers: 9,
        ramp: 60.0,
        warm_up: 65.0,
        duration: 150.0,
        ..Model::small()
    };
    let kinds = Vec::from_iter(model.run().findings.iter().map(|it| it.kind));
    assert_eq!(kinds, [FindingKind::FleetGrowth, FindingKind::Saturation]);
}

#[test]
fn undecidable_patterns_name_the_run_that_decides() {
    let endless_ramp = Model {
        fleet_cost: 0.3,
        ramp: 120.0,
        ..Model::small()
    };
    let finding = assert_states(
        &endless_ramp,
        FindingKind::FleetGrowth,
        &["after the last agent has arrived"],
    );
    assert_eq!(finding.alternative, Some(FindingKind::Drift));

    let no_ramp = Model {
        workers: 1,
        work: 0.3,
        ramp: 0.0,
        ..Model::small()
    };
    let finding = assert_states(
        &no_ramp,
        FindingKind::Saturation,
        &["3.3 syncs per second", "a `ramp` over"],
    );
    assert_eq!(finding.alternative, Some(FindingKind::FleetGrowth));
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
    let during = |effect, locks: &[(f64, f64)]| {
        Vec::from_iter(
            locks
                .iter()
                .map(|(from, length)| disturbance(effect, *from, from + length)),
        )
    };
    let stalls = locks(30.0, 30.0, 2.0);
    let stalling = Model {
        locks: stalls.clone(),
        ..Model::small()
    };
    let cases = [
        (
            "injected pauses",
            Model {
                disturbances: during(Effect::Delay, &stalls),
                ..stalling.clone()
            },
        ),
        (
            "repeated steps",
            Model {
                disturbances: during(Effect::Load, &stalls),
                ..stalling
            },
        ),
        (
            "injected delay",
            Model {
                aging: 0.3,
                disturbances: vec![disturbance(Effect::Delay, 0.0, 120.0)],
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
            "constant errors",
            Model {
                errors: 0.3,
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
        (
            "nothing succeeds",
            Model {
                errors: 1.0,
                ..Model::small()
            },
        ),
    ];
    for (name, model) in cases {
        assert_eq!(model.run().findings, [], "{name}");
    }
}

#[test]
fn one_step_does_not_hide_a_rhythm_of_the_portal() {
    let model = Model {
        locks: locks(30.0, 30.0, 2.0),
        disturbances: vec![disturbance(Effect::Load, 58.0, 58.0)],
        ..Model::small()
    };
    assert_states(&model, FindingKind::Stalls, &["every 30 s"]);
}
