//! A correct portal or agent does not fail, and a scenario's own fault is no broken environment.

use crate::portal::Portal;
use crate::program::{ENROLLED, ProcessOutput, TestDir, small_scenario};

fn simulate(scenario: &str) -> ProcessOutput {
    TestDir::with_scenario(scenario).call(&["sim", "s.toml"])
}

#[test]
fn final_event_that_is_resent_after_a_rejection_is_one_result() {
    let scenario = r#"
        name = "again"
        duration = "10m"
        population = [{ name = "nodes", count = 2, servers_per_cluster = 2, tempo = 0.2 }]
        timeline = [
          { at = "20s", do.operation = { kind = "snapshot.save", params.name = "nightly", target = "last" } },
          { at = "1m", do.inject = { name = "again", fault.operation = "again", lasts = "3m" } },
          { at = "1m", do.inject = { name = "reject", fault = 400, when.endpoint = "events", times = 3 } },
        ]
        expect = [{ results = { once = "all" } }]
    "#;
    simulate(scenario).assert_verdict(0, "PASS");
}

#[test]
fn fault_that_loses_every_response_fails_the_expectations() {
    let scenario = r#"
        name = "lost-enrollments"
        duration = "6m"
        population = [{ name = "nodes", count = 5 }]
        timeline = [{ at = "0s", do.inject = { name = "lost", fault.reset = "after", when.endpoint = "enroll", times = 8 } }]
        expect = [{ enrolled.exactly = "all" }]
    "#;
    let output = simulate(scenario);
    let last = output.assert_verdict(1, "FAIL");
    assert!(last.contains("all agents are enrolled: 0 of 5"), "{last}");

    let step = "[[timeline]]\nat = '0s'\ndo.inject = { name = 'lost', fault.reset = 'after' }\n";
    let scenario = small_scenario(&format!("{step}[[expect]]\n{ENROLLED}\n"));
    let dir = TestDir::with_scenario(
        &scenario
            .replace("\"0s\"", "\"500ms\"")
            .replace("0.01", "0.1"),
    );
    let portal = Portal::plain();
    dir.write("tokens", portal.tokens(5));
    dir.run(&["--portal", &portal.running.agents_url, "--tokens=tokens"])
        .assert_verdict(1, "FAIL");
}

#[test]
fn declaration_may_copy_the_summary() {
    let step = "[[timeline]]\nat = '500ms'\ndo.inject = { name = 'down', fault = 503 }\n";
    let recovery = "recovery = { after = '1s', share = '90%', within = '500ms' }";
    let scenario = format!("{step}[[expect]]\n{ENROLLED}\n[[expect]]\n{recovery}\n");
    let dir = TestDir::with_scenario(&small_scenario(&scenario));
    for (share, code) in [("at least 90 %", 0), ("90 %", 0), ("at least 80 %", 1)] {
        let name = format!("after 1 s, {share} of the agents recover within 500 ms");
        dir.write(
            "d.toml",
            format!("[[expected_failure]]\ncheck = '{name}'\nreason = 'known'\n"),
        );
        let output = dir.run(&["--declarations=d.toml"]);
        assert_eq!(output.status.code(), Some(code), "{output:#?}");
    }
}
