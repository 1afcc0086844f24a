//! Some fault makes each kind of expectation fail, and a worse fault of the same kind does not make
//! it pass again. No fault shrinks the total that an expectation counts against. `unused_settings`
//! has the same property for settings.
//!
//! docs/expectations.md lists the exceptions under "Blind spots".

#![expect(
    clippy::unwrap_used,
    reason = "an unwrap in a test reports the failing line"
)]

use std::collections::{BTreeMap, BTreeSet};

use fleet::virtual_time::outcome::SimulationOutcome;
use fleet::virtual_time::{Options, Processors, Progress, simulate_scenario};
use fleet_sim::simulation::Wire;
use results::{Evaluation, Verdict};
use scenario::Scenario;
use scenario::expect::{Expectation, Expected, Limit};

/// Declares the examples of each kind. The match makes a new kind take part.
macro_rules! examples {
    ($($Kind:ident => [$($text:literal),+ $(,)?],)*) => {
        const EXAMPLES: &[&str] = &[$($($text,)+)*];

        fn examples_of(expected: &Expected) -> &'static [&'static str] {
            match expected {
                $(Expected::$Kind { .. } => &[$($text),+],)*
                // Virtual time has no metrics to read. `fleet::live::observer` tests this kind.
                Expected::Metric(_) => &[],
            }
        }
    };
}

examples! {
    Latency => [
        "latency = { of = 'response', percentile = 99, at_most = '1s' }",
        "latency = { of = 'service', endpoint = 'sync', percentile = 99, at_most = '1s', agent_version.below = '2.0' }",
        "latency = { of = 'response', endpoint = 'check-in', percentile = 99, at_most = '1s' }",
        "latency = { of = 'response', percentile = 100, at_most = '1s', from = '4m', to = '325s' }",
    ],
    Count => [
        "count = { endpoint = 'sync', outcome = 'ok', at_least = 600, from = '5m', to = '15m' }",
        "count = { outcome = 'other_5xx', at_most = 3 }",
    ],
    CountPerAgent => ["count = { outcome = 'other_5xx', at_most_per_agent = 1 }"],
    Share => [
        "share = { endpoint = 'sync', outcome = 'ok', at_least = 0.99 }",
        "share = { endpoint = 'sync', outcome = 'ok', at_least = 0.99, from = '4m', to = '325s' }",
        "share = { endpoint = 'sync', outcome = 'other_5xx', at_most = 0.01 }",
        "share = { endpoint = 'sync', outcome = 502, at_most = 0.01 }",
        "share = { endpoint = 'check-in', outcome = 'success', at_least = 0.99 }",
    ],
    Throughput => [
        "throughput = { endpoint = 'sync', at_least = 1, from = '5m' }",
        "throughput = { endpoint = 'sync', outcome = 'all', at_most = 2, from = '5m' }",
    ],
    Enrolled => ["enrolled.exactly = 'all'"],
    Convergence => ["convergence = { share = 0.9, within = '3m' }"],
    Staleness => [
        "staleness.at_most = '90s'",
        "staleness = { percentile = 90, at_most = '40s' }",
    ],
    SyncDeficit => ["sync_deficit.at_most = 0.05"],
    Operations => [
        "operations = { kind = 'snapshot.save', state = 'succeeded', exactly = 'all' }",
        "operations = { kind = 'snapshot.save', state = 'failed', at_most = 0 }",
    ],
    Updated => ["updated = { to = '1.5.0', exactly = 'all' }"],
    Results => ["results.once = 'all'"],
    Recovery => ["recovery = { after = '12m', within = '1m' }"],
    Agents => [
        "agents = { state = 'converged', at_least = 1, from = '14m' }",
        "agents = { state = 'backing_off', at_most = 0 }",
        "agents = { state = 'backing_off', at_most = 0, agent_version = '1.5.0' }",
    ],
    Retries => [
        "retries = { endpoint = 'sync', at_most = 1.01 }",
        "retries = { endpoint = 'sync', at_most = 1.01, from = '4m', to = '325s' }",
    ],
    Peak => ["peak = { at_most_of_fleet = 0.2, from = '8m', population = 'nodes' }"],
    EachAgent => [
        "each_agent = { after = '12m', then = { endpoint = 'sync', outcome = 'success' }, within = '1m' }",
        "each_agent = { after = '8m', then.agent_version = '1.5.0', within = '5m', population = 'nodes' }",
        "each_agent = { after = '4m', never.outcome = 'error' }",
    ],
    DuplicateIdentities => ["duplicate_identities.at_most = 0"],
}

const DEAD: &str = "fault = 'refuse'";
const SILENT: &str = "fault = 'pause'";
const HALF_DOWN: &str = "fault.page = 502, when.share = 0.5";
const HANGING: &str = "fault.hang = 'before'";

/// Faults of one kind, each worse than the one before. They start after five minutes, and last to
/// the end unless they say otherwise.
const SERIES: &[&[&str]] = &[
    &[
        "fault.delay = '2s', when.share = 0.4",
        "fault.delay = '20s', when.share = 0.4",
        "fault.delay = '40s', when.share = 0.4",
        SILENT,
    ],
    &[
        "fault.delay = '2s'",
        "fault.delay = '28s'",
        "fault.delay = '5m'",
        SILENT,
    ],
    &[
        "fault.slow = { bytes = 100, every = '1s' }",
        "fault.slow = { bytes = 1, every = '5s' }",
        SILENT,
    ],
    &[
        "fault.page = 502, when.probability = 0.1",
        "fault.page = 502, when.probability = 0.7",
        "fault.page = 502",
        DEAD,
        HANGING,
    ],
    &[
        "fault.reset = 'after', when.probability = 0.2",
        "fault.reset = 'after'",
        "fault.hang = 'after'",
        DEAD,
    ],
    &[
        "fault.page = 502, when.endpoint = 'events'",
        "fault.page = 502",
        DEAD,
    ],
    &[
        "fault.problem = { code = 'too_many_requests', retry_after = '1s' }, when.probability = 0.8",
        "fault.problem = { code = 'too_many_requests', retry_after = '1s' }",
        DEAD,
    ],
    &[
        "fault.task = 'fails', when.probability = 0.3",
        "fault.task = 'fails'",
        DEAD,
    ],
    &[
        "fault.page = 502, when = { endpoint = 'events', share = 0.5 }",
        HALF_DOWN,
    ],
    &[
        "fault.document = 'other_key', when.share = 0.5",
        "fault.document = 'other_key'",
    ],
    &["fault = 'pause', when.after = '3m', lasts = '208s'", SILENT],
];

/// Whether the expectation is true again with this fault, because what it limits does not happen
/// any more.
fn is_exception(expectation: &Expectation, fault: &str) -> bool {
    let expected = &expectation.expected;
    // The failing agents never reach the selected version.
    if fault == HALF_DOWN && matches!(expected, Expected::Agents { .. }) {
        return expectation.agent_version.is_some();
    }
    let limits_from_above = matches!(
        expected,
        Expected::Count {
            limit: Limit::AtMost(_),
            ..
        } | Expected::CountPerAgent { .. }
            | Expected::Share {
                limit: Limit::AtMost(_),
                ..
            }
            | Expected::Throughput {
                limit: Limit::AtMost(_),
                ..
            }
            | Expected::Peak { .. }
    );
    limits_from_above && [DEAD, SILENT, HANGING].contains(&fault)
}

fn scenario(seed: u64, fault: Option<&str>) -> Scenario {
    let fault = fault.map_or_else(String::new, |fault| {
        format!("{{ at = '5m', do.inject = {{ name = 'it', {fault} }} }},")
    });
    let expectations = EXAMPLES.join("\n[[expect]]\n");
    let text = format!(
        "name = 'worse'
        seed = {seed}
        duration = '15m'
        warm_up = '2m'
        population = [
            {{ name = 'nodes', count = 30 }},
            {{ name = 'late', count = 4, arrival.ramp.over = '9m' }},
            {{ name = 'hosts', count = 8, protocol = 'check-in' }},
        ]
        portal.document = {{ release = '2026.11.1', agent_version = '1.4.0' }}
        timeline = [
            {{ at = '3m', do.operation = {{ kind = 'agent.rotate_key', population = 'nodes' }} }},
            {fault}
            {{ at = '6m', do.operation = {{ kind = 'snapshot.save', params.name = 'a', population = 'nodes' }} }},
            {{ at = '8m', do.release = {{ version = '2026.12.1', agent_version = '1.5.0' }} }},
            {{ at = '8m', do.set_document = {{ release = '2026.12.1', agent_version = '1.5.0' }} }},
        ]
        [[expect]]
        {expectations}"
    );
    Scenario::parse("worse", &text).unwrap_or_else(|error| panic!("{error}"))
}

pub(super) fn simulate(scenario: &Scenario) -> SimulationOutcome {
    let options = Options {
        wire: Wire::Typed,
        processors: Processors::default(),
        trace: None,
        versions: BTreeMap::new(),
        commit: None,
    };
    simulate_scenario(scenario, &options, &Progress::default()).unwrap()
}

fn evaluate(scenario: &Scenario) -> Vec<Evaluation> {
    simulate(scenario).result.expectations
}

/// Whether the scenario itself sets the total of the expectation, so that no fault may change it.
fn has_fixed_total(expected: &Expected) -> bool {
    matches!(
        expected,
        Expected::Enrolled { .. }
            | Expected::Operations { .. }
            | Expected::Updated { .. }
            | Expected::Results { .. }
    )
}

#[test]
fn a_worse_fault_never_passes_where_a_milder_one_fails() {
    let mut problems = Vec::new();
    let mut can_fail = BTreeSet::new();
    for seed in 1..=3 {
        let healthy = scenario(seed, None);
        for (expectation, text) in healthy.expect.iter().zip(EXAMPLES) {
            assert!(examples_of(&expectation.expected).contains(text), "{text}");
        }
        let without_fault = evaluate(&healthy);
        let not_passed = without_fault
            .iter()
            .filter(|it| it.verdict != Verdict::Pass);
        problems.extend(not_passed.map(|it| format!("seed {seed}, without a fault: {it}")));
        let mut by_fault = BTreeMap::new();
        for series in SERIES {
            let mut failed_with = BTreeMap::new();
            for fault in *series {
                let evaluations = by_fault
                    .entry(fault)
                    .or_insert_with(|| evaluate(&scenario(seed, Some(fault))));
                for (index, evaluation) in evaluations.iter().enumerate() {
                    if has_fixed_total(&healthy.expect[index].expected)
                        && evaluation.figure.is_some()
                        && evaluation.of != without_fault[index].of
                    {
                        problems.push(format!(
                            "seed {seed}: {fault} changes the total: {evaluation}"
                        ));
                    }
                    if evaluation.verdict == Verdict::Fail {
                        failed_with.insert(index, fault);
                        can_fail.insert(EXAMPLES[index]);
                    } else if let (Verdict::Pass, Some(milder)) =
                        (evaluation.verdict, failed_with.get(&index))
                        && !is_exception(&healthy.expect[index], fault)
                    {
                        problems.push(format!(
                            "seed {seed}: fails with {milder}, but with {fault}: {evaluation}"
                        ));
                    }
                }
            }
        }
    }
    let never_failed: Vec<_> = EXAMPLES
        .iter()
        .copied()
        .filter(|it| !can_fail.contains(it))
        .collect();
    assert!(
        problems.is_empty(),
        "{}\n{never_failed:?}",
        problems.join("\n")
    );
    // No fault may cause a duplicate identity. A defect does, as the `mutants` tier shows.
    assert_eq!(never_failed, ["duplicate_identities.at_most = 0"]);
}
