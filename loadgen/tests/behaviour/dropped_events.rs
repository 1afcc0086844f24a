//! Operations end although the portal rejected some of their events (OPS-8).

use super::program::TestDir;

// A 404 on events must not block a cluster's later operations.
// rule OPS-8
#[test]
fn rejected_events_do_not_block_the_next_operation() {
    for (code, times) in [
        ("not_found", 1),
        ("not_found", 4),
        ("invalid_request", 3),
        ("invalid_request", 12),
    ] {
        let dir = TestDir::with_scenario(&format!(
            r#"
            name = "rejected-events"
            duration = "30m"
            invariants = ["one-operation", "results-delivered", "pacing"]
            population = [{{ name = "n", count = 1 }}]
            portal.document = {{ release = "2026.11.1", agent_version = "1.4.0" }}
            expect = [{{ operations = {{ kind = "snapshot.save", state = "succeeded", exactly = 2 }} }}]

            [[timeline]]
            at = "2m"
            do.inject = {{ name = "rejected", fault = {{ problem = {{ code = "{code}" }} }}, when = {{ endpoint = "events" }}, times = {times}, lasts = "8m" }}

            [[timeline]]
            at = "2m"
            do.operation = {{ kind = "snapshot.save", params = {{ name = "first" }} }}

            [[timeline]]
            at = "10m"
            do.operation = {{ kind = "snapshot.save", params = {{ name = "second" }} }}
            "#
        ));
        dir.call(&["sim", "s.toml"]).assert_verdict(0, "PASS");
    }
}

// rule ANS-2: this schedule mixes 400s and 404s, so that a rejected request becomes due again.
#[test]
fn explore_finds_no_request_that_is_repeated_too_often() {
    let arguments = ["explore", "rotation-wave", "--seed", "40087", "--runs", "1"];
    TestDir::new().call(&arguments).assert_verdict(0, "PASS");
}
