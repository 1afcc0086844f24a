//! An expectation counts what the scenario asked for, and one without data says what to change.

#![expect(
    clippy::unwrap_used,
    reason = "an unwrap in a test reports the failing line"
)]

use fleet::virtual_time::outcome::SimulationOutcome;
use results::Verdict::{Fail, NoData, Pass};
use results::{Evaluation, Exit};
use scenario::Scenario;

use super::worse_faults::simulate;

const SAVE: &str = "do.operation = { kind = 'snapshot.save', params.name = 'a' }";
const CONVERGES: &str = "convergence = { share = 1, within = '5m' }";

/// Ten minutes of the populations `a` and `b`, of five agents each.
fn run(steps: &[&str], expectation: &str) -> SimulationOutcome {
    let steps: Vec<String> = steps.iter().map(|it| format!("{{ {it} }}")).collect();
    let text = format!(
        "name = 's'
        duration = '10m'
        population = [{{ name = 'a', count = 5 }}, {{ name = 'b', count = 5 }}]
        timeline = [{}]
        expect = [{{ {expectation} }}]",
        steps.join(", ")
    );
    simulate(&Scenario::parse("s", &text).unwrap())
}

fn evaluate(steps: &[&str], expectation: &str) -> Evaluation {
    run(steps, expectation).result.expectations.remove(0)
}

fn document(at: &str, release: &str, rest: &str) -> String {
    format!(
        "at = '{at}', do.set_document = {{ release = '{release}', agent_version = '1.4.0'{rest} }}"
    )
}

fn fault(at: &str, rule: &str) -> String {
    format!("at = '{at}', do.inject = {{ name = 'f{at}', {rule} }}")
}

#[test]
fn results_count_the_operations_that_never_ran() {
    let save = format!("at = '3m', {SAVE}");
    for (selection, value) in [(", when.population = 'a'", "5 of 10"), ("", "0 of 10")] {
        let outage = fault("2m", &format!("fault.page = 503{selection}"));
        let evaluation = evaluate(&[&outage, &save], "results.once = 'all'");
        assert_eq!(evaluation.verdict, Fail, "{evaluation}");
        assert_eq!(evaluation.formatted_value().unwrap(), value);
        assert_eq!(evaluation.histories()[0].agent.node, "a-1");
    }
}

#[test]
fn results_that_the_end_of_the_run_cuts_off_are_undecided() {
    let early = format!("at = '1m', {SAVE}");
    let late = format!("at = '590s', {SAVE}");
    let evaluation = evaluate(&[&early, &late], "results.once = 'all'");
    assert_eq!(evaluation.verdict, NoData, "{evaluation}");
    assert!(evaluation.place.ends_with("run longer"), "{evaluation}");
}

#[test]
fn a_later_document_does_not_make_up_for_a_rejected_one() {
    let first = document("2m", "2026.11.1", "");
    let second = document("4m", "2026.11.1", "");
    for (rule, expected) in [
        ("fault.document = 'other_key', lasts = '2m'", Fail),
        ("fault.document = 'clear_secret', lasts = '2m'", Fail),
        ("fault.manifest = 'tampered', lasts = '2m'", Fail),
        // The agents get the same document again, and apply it.
        ("fault.document = 'other_key', times = 1", Pass),
        // The agents never see the first document.
        ("fault.page = 503, lasts = '2m'", Pass),
    ] {
        let evaluation = evaluate(&[&fault("2m", rule), &first, &second], CONVERGES);
        assert_eq!(evaluation.verdict, expected, "{rule}: {evaluation}");
        assert_eq!(evaluation.histories().is_empty(), expected == Pass);
    }
    let unpublished = document("2m", "2027.1.1", "");
    assert_eq!(evaluate(&[&unpublished, &second], CONVERGES).verdict, Fail);
}

#[test]
fn a_failed_addon_qualifies_the_pass_even_after_its_removal() {
    let broken = document("1m", "2026.11.1", ", addons = [{ name = 'no-such' }]");
    let repaired = document("4m", "2026.11.1", "");
    for steps in [&[&*broken][..], &[&broken, &repaired]] {
        let outcome = run(steps, CONVERGES);
        assert_eq!(outcome.decision.exit, Exit::Passed);
        assert_eq!(
            outcome.caveats,
            ["10 agents reported add-on `no-such` as failed"]
        );
    }
    assert_eq!(run(&[&repaired], CONVERGES).caveats, [""; 0]);
}

#[test]
fn a_failed_service_qualifies_the_pass() {
    let text = scenario::shipped::find("bad-config").unwrap().text;
    let outcome = simulate(&Scenario::parse("s", text).unwrap());
    assert_eq!(outcome.decision.exit, Exit::Passed);
    assert_eq!(outcome.caveats, ["200 hosts reported a service as failed"]);
}

#[test]
fn a_version_on_trial_counts_against_every_limit() {
    let demand = "at = '5m', do.set_document = { release = '2026.12.1', agent_version = '1.5.0' }";
    for defect in ["never_syncs", "dies_at_start"] {
        let release = format!(
            "at = '1m', do.release = {{ version = '2026.12.1', agent_version = '1.5.0', defect = '{defect}' }}"
        );
        for (limit, value) in [
            ("exactly = 0", "10 of 10"),
            ("at_most = 3", "10 of 10"),
            ("exactly = 'all'", "0 of 10"),
        ] {
            let expectation = format!("updated = {{ to = '1.5.0', {limit} }}");
            let evaluation = evaluate(&[&release, demand], &expectation);
            assert_eq!(evaluation.verdict, Fail, "{evaluation}");
            assert_eq!(evaluation.formatted_value().unwrap(), value);
            assert!(evaluation.place.contains("10 had installed it"));
        }
    }
}

#[test]
fn a_control_group_passes_only_if_others_have_updated() {
    let demand = "at = '2m', do.set_document = { release = '2026.12.1', agent_version = '1.5.0', population = 'a' }";
    for (defect, expected) in [("", Pass), (", defect = 'other_hash'", NoData)] {
        let release = format!(
            "at = '1m', do.release = {{ version = '2026.12.1', agent_version = '1.5.0'{defect} }}"
        );
        let evaluation = evaluate(
            &[&release, demand],
            "updated = { population = 'b', to = '1.5.0', exactly = 0 }",
        );
        assert_eq!(evaluation.verdict, expected, "{evaluation}");
        assert_eq!(evaluation.place.contains("allow_empty"), expected == NoData);
    }
}

#[test]
fn the_agent_with_the_most_errors_comes_first() {
    let all = fault("1m", "fault.page = 502, times = 2");
    let one = fault("4m", "fault.page = 502, times = 3, when.node = 'b-4'");
    for expectation in [
        "count = { outcome = 'other_5xx', at_most_per_agent = 1 }",
        "count = { outcome = 'other_5xx', at_most = 1 }",
        "share = { endpoint = 'sync', outcome = 'ok', at_least = 1 }",
        "retries.at_most = 1",
    ] {
        let evaluation = evaluate(&[&all, &one], expectation);
        assert_eq!(evaluation.histories()[0].agent.node, "b-4", "{evaluation}");
    }
    let per_agent = "count = { outcome = 'other_5xx', at_most_per_agent = 1 }";
    let conclusion = run(&[&all, &one], per_agent).result.details.conclusion;
    let sentence = conclusion.unwrap().sentence;
    assert!(sentence.starts_with("5 requests of b-4 "), "{sentence}");
}

#[test]
fn last_line_without_data_names_the_remedy() {
    let save =
        "at = '1m', do.operation = { kind = 'snapshot.save', params.name = 'a', population = 'a' }";
    let document = document("1m", "2026.11.1", ", population = 'a'");
    for (expectation, remedy) in [
        (
            "latency = { of = 'response', outcome = 'reset', percentile = 99, at_most = '1s' }",
            "change `outcome`",
        ),
        (
            "share = { endpoint = 'enroll', outcome = 'ok', at_least = 1, from = '5m' }",
            "from = \"0s\"",
        ),
        (
            "count = { endpoint = 'rotate-key', outcome = 'reset', at_most = 0 }",
            "queue `agent.rotate_key`",
        ),
        (
            "retries = { endpoint = 'events', at_most = 2, from = '5m' }",
            "early enough for this time range",
        ),
        (
            "throughput = { endpoint = 'manifest', at_most = 1, from = '5m' }",
            "a new release in that time",
        ),
        (
            "operations = { population = 'b', kind = 'snapshot.save', state = 'succeeded', exactly = 'all' }",
            "add an `operation` step",
        ),
        (
            "results = { population = 'b', once = 'all' }",
            "add an `operation` step",
        ),
        (
            "convergence = { population = 'b', share = 1, within = '1m' }",
            "set one earlier",
        ),
        ("recovery = { after = '0s', within = '1m' }", "move `after`"),
        (
            "sync_deficit = { at_most = 0, to = '1s' }",
            "widen the time range",
        ),
        (
            "updated = { to = '1.5.0', at_most = 0 }",
            "publish one with a `release` step",
        ),
    ] {
        let result = run(&[save, &document], expectation).result;
        assert_eq!(result.verdict, NoData, "{expectation}: {}", result.reason);
        let sentence = result.details.conclusion.unwrap().sentence;
        assert!(sentence.contains(remedy), "{expectation}: {sentence}");
    }
}
