//! A credential that is also a name leaves the result readable, and without any credential.

use crate::portal::Portal;
use crate::program::{ENROLLED, TestDir, scenario_expecting};

#[test]
fn credential_that_is_a_node_name_is_redacted_with_the_others() {
    let portal = Portal::plain();
    let scenario = scenario_expecting(ENROLLED).replace("\"nodes\"", "\"web-eu-01\"");
    let dir = TestDir::with_scenario(&format!("# Staging needs Second-Secret-77\n{scenario}"));
    let output = dir.run(&[
        "--portal",
        &portal.running.agents_url,
        "--control",
        &portal.running.lab_url,
        "--header=X-Api-Key: web-eu-01",
        "--header=X-Token: Second-Secret-77",
        "--header=X-Request-Id: {request_id}",
        "--requests",
    ]);
    output.assert_verdict(0, "PASS");
    assert!(dir.result().to_text().contains("Staging needs [redacted]"));

    let read = |name: &str| std::fs::read_to_string(dir.path("out").join(name)).unwrap();
    assert!(read("result.json").contains(r#""node":"redacted-1""#));
    let report = dir.call(&["report", "out", "--format=html"]);
    assert!(report.status.success(), "{report:#?}");
    for text in [
        read("result.json"),
        read("report.html"),
        read("requests.csv"),
        report.stdout,
    ] {
        assert!(
            !text.contains("web-eu-01") && !text.contains("Second-Secret-77"),
            "{text}"
        );
    }
}
