//! A load test in another project, which knows only the `load-test` crate.

use std::time::Duration;

use load_test::{Error, LoadTest, ReportFormat, Target, Verdict};

const SCENARIO: &str = r#"
name = "enrollment"
duration = "10s"

[[population]]
name = "nodes"
count = 3
tempo = 0.1

[[expect]]
duplicate_identities = { at_most = 0 }
"#;

#[test]
fn live_run_passes() -> Result<(), Error> {
    let outcome = LoadTest::from_toml(SCENARIO).run(&Target::mock())?;
    outcome.assert_passed();
    assert!(outcome.report(ReportFormat::Junit).contains("<testsuite"));
    Ok(())
}

#[test]
fn shipped_scenario_runs_in_virtual_time() -> Result<(), Error> {
    let test = LoadTest::shipped("steady")?.agents(20);
    let outcome = test.duration(Duration::from_secs(120)).simulate()?;
    assert_eq!(outcome.verdict(), Verdict::Pass, "{outcome}");
    Ok(())
}
