//! Steps that are limited to a population, in the internal scenario and through its facade.

#![expect(clippy::disallowed_types, reason = "also covers the facades")]

use scenario::internal::{Action, Scenario};
use scenario::scenario::BYTES_MAX;

const TEXT: &str = r#"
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

    let stored = Scenario::parse_redacted("s", &scenario.text, scenario.adjustments()).unwrap();
    assert_eq!(stored.timeline[0], scenario.timeline[0]);
    let released = scenario::Scenario::parse("s.toml", &text).unwrap();
    assert_eq!(released.step_populations(), [Some(1), None, None]);
    assert!(Scenario::parse("s.toml", &(text + "#")).is_err());
}

#[test]
fn edited_facade_is_an_error_instead_of_selecting_the_whole_fleet() {
    let edits: [fn(&mut scenario::Scenario); 3] = [
        |it| it.timeline.truncate(1),
        |it| it.populations.reverse(),
        |it| it.text.push('='),
    ];
    for edit in edits {
        let mut released = scenario::Scenario::parse("s.toml", TEXT).unwrap();
        edit(&mut released);
        assert!(released.successor().is_err());
    }

    let unlimited = TEXT.replace(r#", population = "edge""#, "");
    let mut released = scenario::Scenario::parse("s.toml", &unlimited).unwrap();
    released.timeline.truncate(1);
    assert_eq!(released.successor().unwrap().timeline.len(), 1);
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

#[test]
fn facade_of_active_rules_follows_their_changes() {
    use scenario::fault::rules::AgentIdentifiers;
    use scenario::fault::{FaultContext, FaultRules, FaultSite};

    let scenario = scenario::Scenario::parse("s.toml", TEXT).unwrap();
    let mut rules = FaultRules::with_rules(1, &scenario.fault_rules(), 0);
    for (node, count) in [("core-1", 0), ("edge-1", 1), ("edge-2", 2)] {
        let who = AgentIdentifiers {
            node: Some(node),
            ..Default::default()
        };
        let context = FaultContext {
            site: FaultSite::Departure,
            who,
            endpoint: None,
            step: None,
            at_ms: 0,
        };
        rules.trigger(&context, |fault| *fault == scenario::Fault::Partition);
        assert_eq!(rules.rules()[0].struck, count);
    }
    assert_eq!(rules.clear(|it| it.rule.name == "cut").len(), 1);
    assert!(rules.rules().is_empty());
}
