//! Uses scenarios as a program does that was written against a release.

#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "tests the facades"
)]

use scenario::scenario::BYTES_MAX;
use scenario::shipped::{find, shipped};
use scenario::{Overrides, Scenario, internal};

use crate::populations::TEXT;

/// These needed the successors from their first release on. Only a new scenario may be added here.
const NEVER_PARSED: [&str; 3] = ["failed-restores", "damaged-servers", "overnight"];

#[test]
fn released_parser_accepts_the_released_shipped_scenarios() {
    assert_eq!(shipped().len(), internal::shipped::shipped().len());
    for listed in shipped() {
        let name = listed.name;
        assert_eq!(find(name).unwrap(), *listed);
        let parsed = Scenario::parse(name, listed.text);
        if NEVER_PARSED.contains(&name) {
            assert!(parsed.is_err(), "{name}");
            continue;
        }
        let scenario = parsed.unwrap_or_else(|errors| {
            panic!("{errors}\nadd the last released text of `{name}` to `FROZEN` in scenarios/src/deprecated/shipped.rs")
        });
        assert_eq!(scenario.name, name);
        // Every released function that runs a scenario starts with this conversion.
        let successor = scenario.successor().unwrap();
        // Both versions require the same invariants.
        let current = internal::shipped::find(name).unwrap();
        assert_eq!(
            successor.referees,
            internal::Scenario::parse(name, current.text)
                .unwrap()
                .referees,
            "{name}"
        );
        let overrides = Overrides {
            agents: Some(12),
            ..Overrides::default()
        };
        Scenario::parse_with(name, listed.text, overrides).unwrap();
    }
}

#[test]
fn facade_keeps_populations_when_redaction_exceeds_the_size_limit() {
    let text = format!("{TEXT}{}", "#".repeat(BYTES_MAX - TEXT.len()));
    let released = Scenario::parse("s.toml", &text).unwrap();
    assert_eq!(released.step_populations(), [Some(1), None, None]);
}

#[test]
fn edited_facade_is_an_error_instead_of_selecting_the_whole_fleet() {
    let edits: [fn(&mut Scenario); 3] = [
        |it| it.timeline.truncate(1),
        |it| it.populations.reverse(),
        |it| it.text.push('='),
    ];
    for edit in edits {
        let mut released = Scenario::parse("s.toml", TEXT).unwrap();
        edit(&mut released);
        assert!(released.successor().is_err());
    }

    let unlimited = TEXT.replace(r#", population = "edge""#, "");
    let mut released = Scenario::parse("s.toml", &unlimited).unwrap();
    released.timeline.truncate(1);
    assert_eq!(released.successor().unwrap().timeline.len(), 1);
}

#[test]
fn facade_of_active_rules_follows_their_changes() {
    use scenario::fault::rules::AgentIdentifiers;
    use scenario::fault::{FaultContext, FaultRules, FaultSite};

    let scenario = Scenario::parse("s.toml", TEXT).unwrap();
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
