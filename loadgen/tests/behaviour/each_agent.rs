//! The `each_agent` expectation in every kind of run.

use std::fs;

use results::{Micros, Verdict};

use super::conformance::with_agent;
use super::portal::Portal;
use super::program::{ProcessOutput, TestDir, small_scenario};

const RELEASE: &str = "at = '1m', do.release = { version = '2026.12.1', agent_version = '1.5.0' }";
const TOO_OLD: &str = "at = '2m', do.inject = { name = 'too-old', fault.problem.code = 'protocol_too_old', \
                       when = { endpoint = 'sync', agent_version.below = '1.5.0' } }";
const UPDATES: &str = "each_agent = { after = { outcome = 426, nth = 1 }, then.agent_version = '1.5.0', within = '2m' }";

/// Ten agents and ten check-in hosts, for 15 minutes.
fn mixed_fleet(steps: &[&str], expectations: &[&str]) -> TestDir {
    let steps: Vec<String> = steps.iter().map(|it| format!("{{ {it} }}")).collect();
    TestDir::with_scenario(&format!(
        "name = 'mixed'
        duration = '15m'
        population = [{{ name = 'nodes', count = 10 }}, {{ name = 'hosts', count = 10, protocol = 'check-in' }}]
        timeline = [{}]
        [[expect]]
        {}",
        steps.join(", "),
        expectations.join("\n[[expect]]\n")
    ))
}

fn simulate(dir: &TestDir) -> ProcessOutput {
    dir.call(&["sim", "s.toml", "--out", "out"])
}

#[track_caller]
fn assert_line(output: &ProcessOutput, start: &str) {
    let mut lines = output.stdout.lines();
    assert!(
        lines.any(|it| it.starts_with(start)),
        "no line starts with {start:?}:\n{}",
        output.stdout
    );
}

#[test]
fn pass_is_one_sentence_in_both_summaries() {
    let dir = mixed_fleet(&[RELEASE, TOO_OLD], &[UPDATES]);
    let sentence = "10 of 10 agents ran 1.5.0 within 2 min of their first 426 (slowest: ";
    for (summary, label) in [("full", "pass    "), ("compact", "pass  ")] {
        let output = dir.call(&["sim", "s.toml", "--out", "out", "--summary", summary]);
        output.assert_verdict(0, "PASS");
        assert_line(&output, &format!("{label}{sentence}"));
    }
    assert_line(&dir.call(&["view", "out"]), &format!("pass    {sentence}"));
    let report = fs::read_to_string(dir.path("out/report.html")).unwrap();
    assert!(report.contains("each agent runs 1.5.0 within 2 min of its first 426"));
    assert!(report.contains("10 of 10 (slowest: "));
}

#[test]
fn failure_names_the_agents_and_shows_the_history_from_the_trigger() {
    let blocked = "at = '0s', do.inject = { name = 'bad', fault.manifest = 'tampered', when.node = ['nodes-2', 'nodes-7'], lasts = '15m' }";
    let dir = mixed_fleet(&[blocked, RELEASE, TOO_OLD], &[UPDATES]);
    let output = simulate(&dir);
    output.assert_verdict(1, "FAIL");
    assert_line(
        &output,
        "fail    8 of 10 agents ran 1.5.0 within 2 min of their first 426; not nodes-",
    );
    let result = dir.result();
    let histories = result.expectations[0].histories();
    let mut nodes: Vec<&str> = histories.iter().map(|it| it.agent.node.as_str()).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, ["nodes-2", "nodes-7"]);
    let events = &histories[0].events;
    assert_eq!(events[0].text, "the trigger: its first 426");
    assert!(events[0].at >= Micros::from_seconds(120));
    assert!(events[1].text.contains("HTTP 426"), "{events:#?}");
    assert!(events.iter().any(|it| it.text == "the deadline"));
}

#[test]
fn agent_that_stops_has_not_updated() {
    let denied = "at = '2m', do.inject = { name = 'denied', fault.problem.code = 'bad_signature', when.endpoint = 'manifest' }";
    let by_state =
        "agents = { agent_version.below = '1.5.0', state = 'enrolled', at_most = 0, from = '7m' }";
    let dir = mixed_fleet(&[RELEASE, denied, TOO_OLD], &[UPDATES, by_state]);
    let output = simulate(&dir);
    output.assert_verdict(1, "FAIL");
    assert_line(&output, "fail    0 of 10 agents ran 1.5.0");
    assert!(output.stdout.contains("(10 had stopped)"), "{output:#?}");
    let by_state = &dir.result().expectations[1];
    assert_eq!(by_state.verdict, Verdict::Fail);
    assert!(by_state.place.contains("gave up without updating"));
}

#[test]
fn trigger_that_no_agent_meets_gives_no_data() {
    let expectation = "each_agent = { after = 429, never = 'sync', for = '10s' }";
    let output = simulate(&mixed_fleet(&[], &[expectation]));
    let reason = output.assert_verdict(5, "NO_DATA");
    assert!(reason.contains("add a step or a fault"), "{reason}");
    let optional = expectation.replace(" }", ", allow_empty = true }");
    simulate(&mixed_fleet(&[], &[&optional])).assert_verdict(0, "PASS");
}

#[test]
fn deadline_after_the_end_is_never_a_pass() {
    let outage = "at = '14m', do.inject = { name = 'down', fault.page = 502 }";
    let revocation = "at = '880s', do.revoke.share = 1.0";
    for (step, keys) in [
        (outage, "after = '5xx', then = 'success', within = '5m'"),
        (outage, "after = 502, never = 'success', for = '5m'"),
        (revocation, "after = 'revoked', never = 'sync'"),
    ] {
        let expectation = format!("each_agent = {{ {keys}, allow_empty = true }}");
        let output = simulate(&mixed_fleet(&[step], &[&expectation]));
        let reason = output.assert_verdict(5, "NO_DATA");
        assert!(reason.contains("run for at least "), "{reason}");
    }
}

#[test]
fn steps_trigger_the_agents_that_they_reach() {
    let steps = [
        "name = 'cut', at = '2m', do.crash = { share = 0.3, population = 'nodes' }",
        "name = 'save', at = '4m', do.operation = { kind = 'snapshot.save', params.name = 'a', share = 0.5, population = 'nodes' }",
        "name = 'site', at = '6m', do.set_site.services = 7",
        "name = 'broken', at = '8m', do.set_site = { services = 4, broken = true }",
        "name = 'out', at = '10m', do.revoke = { share = 0.2, population = 'nodes' }",
    ];
    let dir = mixed_fleet(
        &steps,
        &[
            "each_agent = { after.step = 'cut', then = 'sync', within = '2m' }",
            "each_agent = { after.step = 'save', then.operation = 'succeeded', within = '2m' }",
            "each_agent = { after = 'site', then.document = 'applied', within = '1m' }",
            "each_agent = { after = 'broken', then.problem = true, within = '1m' }",
            "each_agent = { after.step = 'out', then = 401, within = '40s' }",
            "each_agent = { after = 'cut.start', then = 'check-in', within = '1m' }",
        ],
    );
    simulate(&dir).assert_verdict(0, "PASS");
    let totals: Vec<_> = dir.result().expectations.iter().map(|it| it.of).collect();
    assert_eq!(totals, [3, 5, 10, 10, 2, 10].map(Some));
}

#[test]
fn report_of_an_earlier_document_does_not_count_for_a_new_one() {
    let document = "do.set_document = { release = '2026.11.1', agent_version = '1.4.0' }";
    let first = format!("at = '1m', {document}");
    let second = format!("name = 'second', at = '5m', {document}");
    let site = "name = 'site', at = '5m', do.set_site.services = 7";
    // Each agent's next request gets the new document, and the portal accepts no later one.
    let silence = "at = '5m', do.inject = { name = 'it', fault.page = 502, when.from = 2 }";
    let dir = mixed_fleet(
        &[&first, silence, &second, site],
        &[
            "each_agent = { after = 'second', then = { document = 'applied', outcome = 'success' }, within = '2m' }",
            "each_agent = { after = 'site', then = { document = 'applied', outcome = 'success' }, within = '2m' }",
        ],
    );
    simulate(&dir).assert_verdict(1, "FAIL");
    for evaluation in dir.result().expectations {
        assert_eq!(evaluation.formatted_value().unwrap(), "0 of 10");
    }
}

#[test]
fn fault_triggers_exactly_the_agents_that_it_affects() {
    let dir = mixed_fleet(
        &[
            "at = '2m', do.inject = { name = 'some', fault.page = 502, when.share = 0.5, times = 1 }",
            "at = '5m', do.inject = { name = 'api', fault = 'api_down', when.share = 0.5, lasts = '2m' }",
        ],
        &[
            "each_agent = { after.fault = 'some', then = 'success', within = '1m' }",
            "each_agent = { after = 502, then = 'success', within = '1m' }",
            "each_agent = { after.fault = 'api', then.api = 'down', within = '1m' }",
            "each_agent = { after.api = 'down', then.api = 'up', within = '3m' }",
            "each_agent = { after.fault = 'api', then = 'request', within = '1m' }",
        ],
    );
    simulate(&dir).assert_verdict(0, "PASS");
    let totals: Vec<_> = dir.result().expectations.iter().map(|it| it.of).collect();
    assert!(totals[0] == totals[1] && totals[0] < Some(20), "{totals:?}");
    assert!(totals[2] == totals[3] && totals[2] < Some(10), "{totals:?}");
    assert_eq!(
        totals[4], totals[2],
        "a fault of nodes reaches no check-in host"
    );
}

#[test]
fn share_tolerates_that_many_agents() {
    let one = "at = '2m', do.inject = { name = 'it', fault.page = 502, when.node = 'nodes-3' }";
    for (share, code, verdict) in [(0.9, 0, "PASS"), (0.91, 1, "FAIL")] {
        let expectation = format!(
            "each_agent = {{ after = '3m', then = {{ endpoint = 'sync', outcome = 'ok' }}, within = '1m', share = {share} }}"
        );
        let output = simulate(&mixed_fleet(&[one], &[&expectation]));
        output.assert_verdict(code, verdict);
        assert!(
            output
                .stdout
                .contains("9 of 10 agents synced between 3 min and 4 min")
        );
    }
}

/// Two of the five agents get only errors from the first second on.
const LIVE: &str = "
[[timeline]]
at = '1s'
do.inject = { name = 'down', fault.page = 502, when.node = ['nodes-2', 'nodes-4'] }

[[expect]]
each_agent = { after.fault = 'down', then = 'success', within = '1s' }

[[expect]]
each_agent = { after = { outcome = 502, nth = 1 }, then = 'sync', within = '3s' }
";

fn live(duration: &str) -> TestDir {
    TestDir::with_scenario(&small_scenario(LIVE).replacen("\"2s\"", duration, 1))
}

#[track_caller]
fn assert_two_agents_failed(dir: &TestDir, output: &ProcessOutput) {
    output.assert_verdict(1, "FAIL");
    assert_line(
        output,
        "fail    0 of 2 agents had a successful request within 1 s",
    );
    assert_line(output, "pass    2 of 2 agents sent a sync within 3 s");
    assert_eq!(dir.result().expectations[0].histories().len(), 2);
}

#[test]
fn shards_and_an_external_portal_agree_with_virtual_time() {
    let dir = live("'6s'");
    assert_two_agents_failed(&dir, &simulate(&dir));
    assert_two_agents_failed(&dir, &dir.run(&["--shards", "2"]));
    let portal = Portal::plain();
    dir.write("tokens", portal.tokens(5));
    let output = dir.run(&["--portal", &portal.running.agents_url, "--tokens", "tokens"]);
    assert_two_agents_failed(&dir, &output);
}

#[test]
fn missed_deadline_aborts_the_run() {
    let dir = live("'10m'");
    let output = dir.run(&["--abort-on-failure"]);
    assert!(output.assert_verdict(1, "FAIL").contains("stopped early"));
    assert!(dir.result().run.window.until < Micros::from_seconds(60));
}

#[test]
fn shrinking_keeps_the_steps_that_make_the_reaction_possible() {
    let blocked =
        "at = '0s', do.inject = { name = 'bad', fault.manifest = 'tampered', lasts = '15m' }";
    let other = "at = '9m', do.crash.share = 0.5";
    let dir = mixed_fleet(&[blocked, RELEASE, TOO_OLD, other], &[UPDATES]);
    let output = dir.call(&["shrink", "s.toml", "--out", "small"]);
    let file = dir
        .entries()
        .into_iter()
        .find(|it| it.starts_with("small/") && it.ends_with(".toml"));
    let small =
        fs::read_to_string(dir.path(&file.unwrap_or_else(|| panic!("{output:#?}")))).unwrap();
    for kept in ["tampered", "2026.12.1", "protocol_too_old"] {
        assert!(small.contains(kept), "{small}");
    }
    assert!(
        !small.contains("crash") && !small.contains("hosts"),
        "{small}"
    );
}

/// The default build of `pbx-agent` ignores the tempo, so the `own-agent` tier compares that one.
#[test]
fn processes_agree_with_engines() {
    let dir = with_agent("opensource-agent");
    dir.write(
        "s.toml",
        "name = 'processes'
        duration = '20s'
        generator = { lateness_p99_at_most = '30s', dropped_share_at_most = 1.0 }
        population = [{ name = 'hosts', protocol = 'check-in', count = 2, tempo = 0.05, node.boot_time = '0s' }]
        timeline = [{ at = '0s', do.inject = { name = 'once', fault.page = 502, when.from = 3, times = 1 } }]
        expect = [
            { each_agent = { after.fault = 'once', then.document = 'applied', within = '10s' } },
            { each_agent = { after = 502, never = 'request' } },
            { count = { outcome = 502, exactly = 2 } },
        ]",
    );
    let processes = dir.run(&["--command=./opensource-agent --root {dir}"]);
    for output in [processes, simulate(&dir)] {
        output.assert_verdict(1, "FAIL");
        assert_line(
            &output,
            "pass    2 of 2 agents reported the newest document",
        );
        assert_line(
            &output,
            "fail    2 of 2 agents sent a request after a 502: hosts-",
        );
        assert_line(&output, "pass    exactly 2 requests end as `502`");
    }
}
