//! The symptoms that a scenario causes other than directly, by a fault on the request itself.

use protocol::endpoint::Endpoint;
use protocol::id::ReleaseVersion;
use protocol::limits::CLOCK_SKEW_SECONDS_MAX;
use protocol::outcome::Outcome;
use protocol::problem::ProblemCode;
use results::diagnosis::Cause;
use results::{Micros, RunResult, Window};

use scenario::expect::from_start;
use scenario::fault::{Fault, ResponseChange, lifetimes};
use scenario::timeline::Action;
use scenario::{Population, Scenario, Share, Spread};

/// A cause without any effect.
fn cause(name: String, window: Window) -> Cause {
    Cause {
        name,
        is_rule: false,
        window,
        endpoint: None,
        outcomes: Vec::new(),
        statuses: Vec::new(),
        delay: Micros::ZERO,
        is_marked: false,
        alters_documents: false,
        is_active_at_end: false,
        populations: Vec::new(),
    }
}

pub(super) fn side_effects(scenario: &Scenario, result: &RunResult) -> Vec<Cause> {
    let mut causes = effects_of_faults(scenario, result);
    causes.extend(effects_of_populations(scenario, result.run.window.until));
    causes
}

fn effects_of_faults(scenario: &Scenario, result: &RunResult) -> Vec<Cause> {
    let end = result.run.window.until;
    let profile = scenario
        .portal
        .profile
        .initial_rules(scenario.portal.chance);
    let steps = scenario.performed_steps(result);

    let mut causes = Vec::new();
    for lifetime in lifetimes(&profile, &steps, end) {
        let rule = lifetime.rule();
        // The effect can last until the run ends, because an agent remembers the fault's
        // responses.
        let window = Window {
            until: end,
            ..lifetime.window
        };
        let fault = Cause {
            is_rule: true,
            is_active_at_end: lifetime.window.until >= end,
            ..cause(format!("`{}`", rule.name), window)
        };

        if let Fault::Problem(problem) = &rule.fault
            && let Some(release) = &problem.release
        {
            let until = published_at(scenario, release, &steps).unwrap_or(end);
            causes.push(Cause {
                window: Window { until, ..window },
                endpoint: Some(Endpoint::Manifest),
                outcomes: vec![Outcome::Problem(ProblemCode::NotFound), Outcome::Status4xx],
                statuses: vec![404],
                ..fault
            });
        } else if matches!(rule.fault, Fault::NodeClock(_)) {
            // A node that restarts with its clock set back can repeat a signature.
            causes.push(Cause {
                window: lifetime.window,
                outcomes: vec![Outcome::Problem(ProblemCode::Replayed)],
                ..fault
            });
        } else if matches!(
            rule.fault.response_change(),
            ResponseChange::Document | ResponseChange::AnyValue
        ) {
            // In front of an external target, a response that a fault has changed is not
            // checked.
            causes.push(Cause {
                alters_documents: result.run.portal.is_none(),
                ..fault
            });
        }
    }

    causes.retain(|it| it.window.from < it.window.until);
    causes
}

/// When the scenario gave the portal this release, if it did.
fn published_at(
    scenario: &Scenario,
    release: &ReleaseVersion,
    steps: &[(Micros, &Action)],
) -> Option<Micros> {
    let initial = scenario.portal.document.as_ref();
    if initial.is_some_and(|it| it.release == *release) {
        return Some(Micros::ZERO);
    }
    steps.iter().find_map(|(at, action)| {
        matches!(action, Action::Release(it) if it.version == *release).then_some(*at)
    })
}

/// The rejections that a correct portal sends to nodes which the scenario sets up wrongly.
fn effects_of_populations(scenario: &Scenario, end: Micros) -> Vec<Cause> {
    let whole_run = from_start(end);
    let setting = |name: &str, outcomes: &[Outcome], applies: &dyn Fn(&Population) -> bool| {
        let populations = scenario.populations.iter().filter(|it| applies(it));
        Cause {
            outcomes: outcomes.to_vec(),
            populations: populations.map(|it| it.name.clone()).collect(),
            ..cause(name.to_owned(), whole_run)
        }
    };

    let settings = [
        setting(
            "wrong node clocks",
            &[Outcome::Problem(ProblemCode::ClockSkew)],
            &|it| has_skewed_clocks(it, end),
        ),
        setting(
            "`wrong_images`",
            &[Outcome::Problem(ProblemCode::ImageMismatch)],
            &|it| it.wrong_images != Share::NONE,
        ),
        Cause {
            // A Manager locks out an address that keeps sending wrong keys.
            statuses: vec![401, 403, 429],
            ..setting(
                "`wrong_keys`",
                &[
                    Outcome::Status4xx,
                    Outcome::Problem(ProblemCode::TooManyRequests),
                ],
                &|it| it.wrong_keys != Share::NONE,
            )
        },
    ];
    settings
        .into_iter()
        .filter(|it| !it.populations.is_empty())
        .collect()
}

/// Whether some node's clock can be further off than a portal accepts.
fn has_skewed_clocks(population: &Population, duration: Micros) -> bool {
    let greatest = |spread: Spread| match spread {
        Spread::Fixed(value) => value.unsigned_abs() as f64,
        Spread::Uniform { from, to } => from.unsigned_abs().max(to.unsigned_abs()) as f64,
    };
    let offset = greatest(population.node.clock_offset_ms) / 1e3;
    let drift = greatest(population.node.clock_drift_ppm) / 1e6 * duration.as_seconds();
    // A signature has only whole seconds.
    offset + drift + 1.0 >= CLOCK_SKEW_SECONDS_MAX as f64
}
