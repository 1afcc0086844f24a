//! Secrets stay out of a result, also as a part of a name or as a metric's label.

use crate::portal::{Portal, serve_text};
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

#[test]
fn short_secret_label_of_a_metric_is_redacted() {
    let page = serve_text(
        200,
        "heap_bytes{api_key=\"LABELKEY12345\",pool=\"main\"} 100\n",
    );
    let metric = "metric = { name = 'heap_bytes', at_most = 250 }";
    let dir = TestDir::with_scenario(&scenario_expecting(metric));
    let output = dir.run(&["--observe", &page]);
    let read = |name: &str| std::fs::read_to_string(dir.path("out").join(name)).unwrap();
    assert!(
        read("result.json").contains(r#""api_key":"[redacted]","pool":"main""#),
        "{output:#?}"
    );
    for text in [
        read("result.json"),
        read("report.html"),
        output.stdout,
        output.stderr,
    ] {
        assert!(!text.contains("LABELKEY12345"));
    }
}
