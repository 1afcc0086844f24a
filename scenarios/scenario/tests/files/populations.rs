//! Steps that are limited to a population.

use scenario::timeline::Action;
use scenario::{BYTES_MAX, Scenario};

pub(crate) const TEXT: &str = r#"
name = "limited"
duration = "1m"
population = [{ name = "core", count = 8 }, { name = "edge", count = 2 }]
expect = [{ enrolled = { at_least = "all" } }]

[[timeline]]
at = "10s"
do.set_document = { release = "2026.11.1", agent_version = "1.4.0", population = "edge" }

[[timeline]]
at = "20s"
do.inject = { name = "cut", fault = "partition", when.population = "edge" }

[[timeline]]
at = "30s"
do.operation = { kind = "server.rejoin", params = { server_url = "https://a", token = "t" } }
"#;

#[test]
fn population_survives_when_redaction_exceeds_the_size_limit() {
    let text = format!("{TEXT}{}", "#".repeat(BYTES_MAX - TEXT.len()));
    let scenario = Scenario::parse("s.toml", &text).unwrap();
    assert!(scenario.text.len() > BYTES_MAX);
    assert_eq!(scenario.timeline[0].action.population(), Some(1));

    let stored = Scenario::parse_redacted("s", &scenario.text, scenario.spec.clone()).unwrap();
    assert_eq!(stored.timeline[0], scenario.timeline[0]);
    assert!(Scenario::parse("s.toml", &(text + "#")).is_err());
}

#[test]
fn fault_keeps_its_population_until_it_is_sent() {
    let scenario = Scenario::parse("s.toml", TEXT).unwrap();
    let Action::Inject(injection) = scenario.timeline[1].action.clone() else {
        unreachable!()
    };
    assert_eq!(
        injection.rule.description(),
        "portal unreachable for population `edge`"
    );
    assert_eq!(
        injection.resolve_population().written["when"],
        serde_json::json!({ "node": "edge-#" })
    );
}
