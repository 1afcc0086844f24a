//! Expectations that must not pass merely because they leave something out.

use std::fs;

use results::Verdict::{self, Fail, NoData, Pass};

use super::program::{TestDir, small_scenario};

const P99: &str = "latency = { of = 'response', percentile = 99, at_most = '1s' }";
const RELEASE: &str =
    "{ at = '1m', do.release = { version = '2026.12.1', agent_version = '1.5.0' } },";
const SIM: &[&str] = &["sim", "s.toml", "--out", "out"];

fn scenario(steps: &str, expectations: &[&str]) -> TestDir {
    TestDir::with_scenario(&format!(
        "name = 's'\nduration = '8m'\npopulation = [{{ name = 'a', count = 10 }}, {{ name = 'b', count = 10 }}]\n\
         timeline = [{steps}]\n[[expect]]\n{}",
        expectations.join("\n[[expect]]\n")
    ))
}

fn inject(name: &str, at: &str, rule: &str) -> String {
    format!("{{ at = '{at}', do.inject = {{ name = '{name}', lasts = '2m', {rule} }} }},")
}

fn verdicts(dir: &TestDir) -> Vec<Verdict> {
    dir.result()
        .expectations
        .iter()
        .map(|it| it.verdict)
        .collect()
}

#[test]
fn a_timeout_exceeds_a_latency_limit_unless_the_scenario_dropped_the_response() {
    let slow = inject("slow", "4m", "fault.delay = '40s', when.population = 'a'");
    let hang = |at, rest: &str| inject("lost", at, &format!("fault.hang = 'after'{rest}"));
    for (steps, expected) in [
        (slow.clone(), Fail),
        (hang("4m", ""), Pass),
        (inject("cut", "4m", "fault = 'partition'"), Pass),
        (
            hang("4m", "") + &inject("slow", "4m", "fault.delay = '100ms'"),
            Pass,
        ),
        (hang("1m", "") + &slow, Fail),
        (hang("4m", ", when.population = 'b'") + &slow, Fail),
        (hang("4m", ", when.probability = 0.3") + &slow, Fail),
        (inject("proxy", "4m", "fault.page = 504"), Pass),
        (
            inject("proxy", "3m", "fault.page = 504") + &inject("slow", "3m", "fault.delay = '5s'"),
            Fail,
        ),
    ] {
        let dir = scenario(&steps, &[P99, &P99.replace("of =", "outcome = 'ok', of =")]);
        let output = dir.call(SIM);
        assert_eq!(
            verdicts(&dir),
            [expected, Pass],
            "{steps}: {}",
            output.stdout
        );
    }
}

#[test]
fn quick_errors_alone_do_not_meet_a_latency_limit() {
    let steps = inject("proxy", "3m", "fault.page = 502")
        + &inject("slow", "3m", "fault.delay = '5s', when.node = 'a-1'");
    let dir = scenario(
        &steps,
        &[
            "latency = { of = 'response', percentile = 50, at_most = '1s', from = '185s', to = '5m' }",
        ],
    );
    dir.call(SIM);
    assert_eq!(verdicts(&dir), [NoData]);
}

#[test]
fn a_live_portal_that_stops_responding_fails_a_latency_limit() {
    let dir = TestDir::with_scenario(&small_scenario(
        "[[timeline]]\nat = '1s'\ndo.inject = { name = 'slow', fault.delay = '40s' }\n\
         [[expect]]\nlatency = { of = 'response', percentile = 100, at_most = '5s' }",
    ));
    let output = dir.run(&["--shards", "2", "--duration", "3s"]);
    let verdict = output.assert_verdict(1, "FAIL");
    assert!(
        verdict.contains("waited beyond the limit without a response"),
        "{verdict}"
    );
}

#[test]
fn a_limit_on_successes_warns_when_all_requests_exceed_it() {
    let storm = inject(
        "storm",
        "2m",
        "fault.problem = { code = 'too_many_requests', retry_after = '1s' }",
    );
    let limit = |keys: &str| {
        format!(
            "throughput = {{ endpoint = 'sync', from = 'storm.start', to = 'storm.end', {keys} }}"
        )
    };
    for (keys, is_exceeded) in [
        ("at_most = 1", true),
        ("at_most = 9", false),
        ("at_most = 1, outcome = 'ok'", false),
    ] {
        let output = scenario(&storm, &[&limit(keys)]).call(SIM);
        output.assert_verdict(0, "PASS");
        for start in ["pass ", "PASS "] {
            let line = output
                .stdout
                .lines()
                .find(|it| it.starts_with(start))
                .unwrap();
            assert_eq!(
                line.contains("add `outcome = \"all\"`"),
                is_exceeded,
                "{line}"
            );
        }
    }
    let limits = ["all", "too_many_requests", "reset"]
        .map(|it| limit(&format!("at_most = 1, outcome = '{it}'")));
    let dir = scenario(&storm, &limits.each_ref().map(String::as_str));
    dir.call(SIM);
    assert_eq!(verdicts(&dir), [Fail, Fail, Pass]);
}

#[test]
fn a_selector_without_agents_passes_only_where_their_absence_is_expected() {
    for (steps, keys, expected) in [
        ("", "state = 'backing_off'", NoData),
        ("", "state = 'enrolled'", NoData),
        ("", "state = 'enrolled', allow_empty = true", NoData),
        (RELEASE, "state = 'backing_off'", NoData),
        (RELEASE, "state = 'enrolled'", Pass),
    ] {
        let dir = scenario(
            steps,
            &[&format!(
                "agents = {{ agent_version = '1.5.0', at_most = 0, {keys} }}"
            )],
        );
        let output = dir.call(SIM);
        assert_eq!(dir.result().verdict, expected, "{keys}: {output:#?}");
        assert_eq!(
            output.stderr.contains("cannot end in PASS"),
            steps.is_empty()
        );
        if steps.is_empty() {
            dir.call(&["check", "s.toml"])
                .assert_usage_error(&["never any agents"]);
        }
    }
    for version in ["1.4.x", "1.X", "v1.x.0"] {
        let dir = scenario(
            "",
            &[&format!(
                "retries = {{ agent_version = '{version}', at_most = 2 }}"
            )],
        );
        dir.call(SIM)
            .assert_usage_error(&["is neither a version nor a range"]);
    }
}

#[test]
fn check_notices_a_426_without_its_release() {
    for (release, name, is_missing) in [
        ("", "", true),
        (RELEASE, ", release = '2026.12.2'", true),
        (RELEASE, ", release = '2026.12.1'", false),
        (RELEASE, "", false),
    ] {
        let rule = format!(
            "when.endpoint = 'sync', fault.problem = {{ code = 'protocol_too_old'{name} }}"
        );
        let steps = release.to_owned() + &inject("old", "2m", &rule);
        let output = scenario(&steps, &[P99]).call(&["check", "s.toml"]);
        assert_eq!(
            output.stdout.contains("no `release` step publishes"),
            is_missing,
            "{output:#?}"
        );
        let output = scenario(&steps, &["updated = { to = '1.5.0', exactly = 'all' }"])
            .call(&["check", "s.toml"]);
        assert_eq!(
            output.stderr.contains("cannot pass"),
            is_missing,
            "{output:#?}"
        );
    }
}

#[test]
fn a_limit_for_each_agent_names_the_one_that_exceeds_it_after_the_title() {
    let steps = inject("all", "1m", "fault.page = 502, times = 1")
        + &inject(
            "one",
            "4m",
            "fault.page = 502, times = 2, when.node = 'b-3'",
        );
    let limit = |keys: &str| {
        format!(
            "title = 'rarely fails'\ncount = {{ outcome = 'other_5xx', at_most_per_agent = {keys} }}"
        )
    };
    let limits = ["2", "3", "1, population = 'a'", "1, to = '4m'"].map(limit);
    let dir = scenario(&steps, &limits.each_ref().map(String::as_str));
    let output = dir.call(SIM);
    assert_eq!(verdicts(&dir), [Fail, Pass, Pass, Pass]);
    let verdict = output.assert_verdict(1, "FAIL");
    assert!(
        verdict
            .contains("rarely fails [for each agent, at most 2 requests end as `other_5xx`]: 3 "),
        "{verdict}"
    );
    assert!(
        verdict.contains("by b-3") && !verdict.contains("more"),
        "{verdict}"
    );
    assert_eq!(output.stdout.matches("pass    rarely fails [").count(), 3);
    scenario("", &[&limit("1, at_most = 5")])
        .call(SIM)
        .assert_usage_error(&["has several limits"]);
}

#[test]
fn a_version_selector_adds_only_one_cohort_for_each_expectation() {
    let result_with = |selector: &str| {
        let limits: Vec<_> = (1..=40)
            .map(|from| {
                format!("count = {{ outcome = 'ok', at_least = 1, from = '{from}s'{selector} }}")
            })
            .collect();
        let dir = scenario("", &limits.iter().map(String::as_str).collect::<Vec<_>>());
        dir.call(SIM).assert_verdict(0, "PASS");
        let stored = fs::read(dir.path("out/result.json")).unwrap();
        serde_json::from_slice::<serde_json::Value>(&stored).unwrap()
    };
    let mut selected = result_with(", agent_version.below = '1.5.0'");

    // Readers of 0.4.0's results select a cohort by its position, so the shared cohort is repeated.
    let cohorts = selected["details"]["cohorts"].as_array_mut().unwrap();
    assert_eq!(cohorts.len(), 40);
    assert!(cohorts.iter().all(|entry| entry[1] == cohorts[0][1]));

    cohorts.truncate(1);
    assert!(selected.to_string().len() < 2 * result_with("").to_string().len());
}

#[test]
fn steady_runs_for_hours_and_still_judges_its_addons() {
    let steady = scenario::shipped::find("steady").unwrap().text;
    let simulate = |text: &str| {
        TestDir::with_scenario(text).call(&["sim", "s.toml", "--agents=10", "--duration=3h"])
    };
    simulate(steady).assert_verdict(0, "PASS");
    let failed = simulate(&steady.replace("\"metrics\"", "\"metrix\""));
    assert!(
        failed.assert_verdict(1, "FAIL").contains("converged"),
        "{failed:#?}"
    );
}

#[test]
fn short_failure_shows_in_a_long_run() {
    let dir = TestDir::with_scenario(
        r#"
        name = "blip"
        duration = "9h"
        population = [{ name = "nodes", count = 10 }]
        timeline = [{ at = "1h", do.inject = { name = "once", fault.problem.code = "internal", when.endpoint = "sync", times = 1 } }]
        expect = [{ agents = { state = "healthy", at_least = "100%", from = "10m" } }]
        "#,
    );
    let output = dir.call(&["sim", "s.toml"]);
    let reason = output.assert_verdict(1, "FAIL");
    assert!(!reason.contains("10 of 10"), "{output:#?}");
    let last_line = output.stdout.lines().last().unwrap();
    assert!(
        last_line.contains("on average in the worst 8 s"),
        "{output:#?}"
    );
}

#[test]
fn steady_fails_on_a_failed_addon() {
    let steady = scenario::shipped::find("steady").unwrap().text;
    let dir = TestDir::with_scenario(&steady.replace("\"metrics\"", "\"metrix\""));
    let output = dir.call(&["sim", "s.toml", "--agents=10"]);
    assert!(
        output.assert_verdict(1, "FAIL").contains("converged"),
        "{output:#?}"
    );
}
