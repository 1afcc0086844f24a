//! The summary states measurements, and fits the terminal.

use std::fs::File;
use std::io::Read as _;
use std::sync::{Arc, OnceLock};

use results::RunResult;
use results::diagnosis::Recovery;
use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::portal::{Portal, Proxy, ProxyAction};
use crate::program::{ENROLLED, TestDir};

const NEW_DOCUMENT: &str = "do.set_document = { release = '2026.11.1', agent_version = '1.4.0', \
    host = { snapshot_schedule = '0 */6 * * *', snapshot_retention = 3, ingress_mode = 'bundled' } }";
const THREE_PROBLEMS: &str = "
[[timeline]]
at = '70s'
do.inject = { name = 'proxy', fault = 502, lasts = '15s' }
[[timeline]]
at = '0s'
do.inject = { name = 'bugs', fault.page = 500, when.probability = 0.03 }
[[timeline]]
at = '28s'
do.inject = { name = 'lock', fault.delay = '1500ms', lasts = '70s' }
";

/// The rows of a simulation on a terminal, from the table to the verdict.
fn summary(dir: &TestDir, arguments: &str, columns: u16) -> Vec<String> {
    let primary = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&primary).unwrap();
    unlockpt(&primary).unwrap();
    let name = ptsname(&primary, Vec::new()).unwrap();
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let secondary = rustix::fs::open(name, flags, Mode::empty()).unwrap();
    let size = Winsize {
        ws_row: 24,
        ws_col: columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    tcsetwinsize(&secondary, size).unwrap();

    let line = format!(
        "'{}' sim {arguments} --out out 2>&1",
        env!("CARGO_BIN_EXE_loadgen")
    );
    let mut child = dir
        .shell(&line)
        .env_remove("LOADGEN_SUMMARY")
        .stdout(secondary)
        .spawn()
        .unwrap();
    let mut bytes = Vec::new();
    // Once the child's end is closed, reading returns an error instead of EOF.
    let _ = File::from(primary).read_to_end(&mut bytes);
    child.wait().unwrap();

    let text = String::from_utf8(bytes).unwrap();
    let rows = text.lines().skip_while(|it| !it.starts_with("endpoint "));
    let rows: Vec<_> = rows.map(str::to_owned).collect();
    assert!(
        !rows.is_empty()
            && rows
                .iter()
                .all(|it| it.chars().count() <= columns.into() && !it.contains(['…', '~'])),
        "{text}"
    );
    rows
}

fn words(rows: &[String]) -> String {
    let words: Vec<_> = rows.iter().flat_map(|it| it.split_whitespace()).collect();
    words.join(" ")
}

fn result(dir: &TestDir) -> RunResult {
    RunResult::read(&std::fs::read(dir.path("out/result.json")).unwrap()).unwrap()
}

/// Thirty agents that sync every 6 s.
fn scenario(timeline: &str, expectations: &str) -> TestDir {
    TestDir::with_scenario(&format!(
        "name = 's'\nduration = '4m'\npopulation = [{{ name = 'n', count = 30, tempo = 0.2 }}]\n\
         portal.document = {{ release = '2026.11.1', agent_version = '1.4.0' }}\n\
         timeline = [{timeline}]\nexpect = [{expectations}]"
    ))
}

#[test]
fn pass_with_tested_faults_fits_30_rows_and_has_no_qualification() {
    for (name, injected) in [("steady", 0), ("storm-426", 2), ("clock-skew", 1)] {
        let dir = TestDir::new();
        let rows = summary(&dir, &format!("{name} --agents 30"), 80);
        let lines = rows.iter().filter(|it| it.starts_with("injected: "));
        assert!(rows.len() <= 30 && lines.count() == injected, "{rows:#?}");
        assert!(
            rows.last().unwrap().ends_with(" expectations passed"),
            "{rows:#?}"
        );

        let result = result(&dir);
        assert_eq!(result.details.incidents.is_empty(), injected == 0);
        assert_eq!(result.reason.contains("requests failed"), injected > 0);
    }
}

#[test]
fn three_problems_at_all_endpoints_are_three_rows() {
    let steady = scenario::shipped::find("steady").unwrap().text;
    let dir = TestDir::with_scenario(&format!("{steady}{THREE_PROBLEMS}"));
    let rows = summary(&dir, "s.toml --agents 60", 80);
    assert!(rows.len() <= 47, "{rows:#?}");
    assert_eq!(words(&rows).matches("Afterwards: ").count(), 3, "{rows:#?}");

    let report = std::fs::read_to_string(dir.path("out/report.html")).unwrap();
    let first_chart = report.split("Time until their response").next().unwrap();
    let first = format!("1. {}", result(&dir).details.incidents[0].label());
    for label in [&first, ". HTTP 502", ". HTTP 500", ". slow response"] {
        assert!(first_chart.contains(label), "{label}");
    }

    for columns in [60, 70, 120] {
        let text = words(&summary(&dir, "s.toml --agents 60", columns));
        assert_eq!(text.matches("Afterwards: ").count(), 3, "{text}");
    }
}

#[test]
fn injected_failures_qualify_a_pass_unless_the_recovery_was_checked_and_complete() {
    let outage = "{ at = '1m', do.inject = { name = 'x', fault = 502, lasts = '1m' } }";
    let endless =
        "{ at = '1m', do.inject = { name = 'y', fault = 502, when.node = 'n-1', lasts = '9m' } }";
    let recovery = "{ recovery = { after = '2m', within = '90s', share = '90%' } }";
    let too_early = "{ recovery = { after = '20s', within = '20s' } }";
    for (timeline, expectation, is_qualified, ending) in [
        (outage.to_owned(), recovery, false, "; all agents back by "),
        (outage.to_owned(), too_early, true, "; all agents back by "),
        (
            outage.to_owned(),
            &format!("{{ {ENROLLED} }}"),
            true,
            "; all agents back by ",
        ),
        (
            format!("{outage}, {endless}"),
            recovery,
            true,
            "; 1 agent had no successful sync afterwards",
        ),
    ] {
        let text = words(&summary(&scenario(&timeline, expectation), "s.toml", 80));
        assert!(
            text.contains("PASS 1 expectation passed") && text.contains(ending),
            "{text}"
        );
        assert_eq!(text.contains("qualification"), is_qualified, "{text}");
    }
}

#[test]
fn later_requests_start_when_the_agents_sent_again() {
    let busy = "{ at = '1m', do.inject = { name = 'x', fault.problem = { code = 429, retry_after = '120' }, lasts = '2m' } }";
    let dir = scenario(busy, "{ count = { outcome = 429, at_most = 0 } }");
    let text = words(&summary(&dir, "s.toml", 80));
    assert!(text.contains(" ok from 3 min"), "{text}");

    let incident = &result(&dir).details.incidents[0];
    assert_eq!(incident.recovery, Recovery::Recovered);
    assert!(incident.measured.as_ref().unwrap().normal.unwrap().from_s >= 180);
}

#[test]
fn failed_convergence_has_a_row_for_a_portal_that_keeps_its_first_document() {
    let portal = Portal::plain();
    let first_response = Arc::new(OnceLock::new());
    let proxy = Proxy::start(portal.address(), move |_, request| {
        if request.endpoint() != "sync" {
            return ProxyAction::Forward;
        }
        let first = Arc::clone(&first_response);
        ProxyAction::Rewrite(Box::new(move |response| {
            first.get_or_init(|| response).clone()
        }))
    });
    let dir = TestDir::with_scenario(&format!(
        "name = 's'\nduration = '8s'\ngenerator.lateness_p99_at_most = '5s'\n\
         population = [{{ name = 'n', count = 1, tempo = 0.02, node = {{ boot_time = '0s', task_cost = '1ms' }} }}]\n\
         portal.document = {{ release = '2026.11.1', agent_version = '1.4.0' }}\n\
         timeline = [{{ at = '3s', {NEW_DOCUMENT} }}]\n\
         expect = [{{ convergence = {{ share = '100%', within = '2s' }} }}]"
    ));
    dir.write("keys", portal.running.release_keys[0].public.to_string());
    let control = &portal.running.lab_url;
    let output = dir.run(&[
        "--portal",
        &proxy.url,
        "--control",
        control,
        "--release-key=keys",
    ]);

    output.assert_verdict(1, "FAIL");
    let incident = &result(&dir).details.incidents[0];
    assert_eq!(incident.explains, [0], "{output:#?}");
    assert!(incident.periods[0].from_s >= 3, "{output:#?}");
    assert!(
        incident
            .brief
            .ends_with("got a stale document: a newer one had been set"),
        "{output:#?}"
    );
}

#[test]
fn failure_without_an_incident_names_its_time_and_its_agents() {
    let timeline = format!(
        "{{ at = '47s', do.inject = {{ name = 'x', fault = 'api_down' }} }}, {{ at = '48s', {NEW_DOCUMENT} }}"
    );
    let dir = scenario(
        &timeline,
        "{ convergence = { share = '100%', within = '30s' } }",
    );
    let text = words(&summary(&dir, "s.toml", 80));
    assert!(text.contains("violated first at 78 s, by n-"), "{text}");
}

#[test]
fn document_that_arrives_with_the_next_sync_is_not_stale() {
    let timeline = format!("{{ at = '48s', {NEW_DOCUMENT} }}");
    let dir = scenario(
        &timeline,
        "{ convergence = { share = '100%', within = '30s' } }",
    );
    summary(&dir, "s.toml", 80);
    assert_eq!(result(&dir).details.incidents, []);
}

#[test]
fn only_a_fault_that_can_be_the_cause_is_named() {
    let dir = TestDir::new();
    summary(&dir, "clock-skew --agents 50", 80);
    for incident in result(&dir).details.incidents {
        assert!(!incident.text.contains("`a-little`"), "{incident:#?}");
    }

    let timeline = "{ at = '30s', do.inject = { name = 'worst', fault.delay = '1500ms', lasts = '20s' } }, \
                    { at = '50s', do.inject = { name = 'rest', fault.delay = '100ms', lasts = '20s' } }, \
                    { at = '90s', do.inject = { name = 'a', fault = 502, when.probability = 0.5, lasts = '20s' } }, \
                    { at = '90s', do.inject = { name = 'b', fault = 504, lasts = '20s' } }";
    let dir = scenario(timeline, &format!("{{ {ENROLLED} }}"));
    summary(&dir, "s.toml", 80);
    let incidents = result(&dir).details.incidents;
    assert_eq!(incidents.len(), 3, "{incidents:#?}");
    for incident in incidents {
        assert_eq!(incident.text.matches("fault `").count(), 1, "{incident:#?}");
    }
}

#[test]
fn shown_as_changes_the_line_but_not_the_junit_name() {
    let dir = scenario(
        "",
        "{ title = 'twins', shown_as = 'no agent has a twin', duplicate_identities.at_most = 0 }",
    );
    let rows = summary(&dir, "s.toml", 80);
    assert!(
        rows.contains(
            &"pass  no agent has a twin: the fleet had 0 duplicate IDs (at most 0)".to_owned()
        ),
        "{rows:#?}"
    );
    let junit = std::fs::read_to_string(dir.path("out/junit.xml")).unwrap();
    assert!(
        junit.contains("name=\"twins [no agent has a duplicate identity]\""),
        "{junit}"
    );

    let dir = scenario(
        "",
        "{ shown_as = 'no twins', duplicate_identities.at_most = 0 }",
    );
    let output = dir.call(&["sim", "s.toml"]);
    assert_eq!(output.status.code(), Some(2), "{output:#?}");
}
