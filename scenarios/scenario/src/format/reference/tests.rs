//! Checks the examples as the pages print them.

use super::fault_examples::FAULT_EXAMPLES;
use super::faults::{kinds, values};
use super::section_examples::SECTION_EXAMPLES;
use super::{faults, scenario};
use crate::fault::catalog::Fault;
use crate::fault::rule::Injection;
use crate::format::form::FromToml as _;
use crate::scenario::run_spec::RunSpec;
use crate::scenario::validated::Scenario;

/// The text of each block that starts with this line.
fn blocks<'a>(page: &'a str, fence: &str) -> Vec<&'a str> {
    let starts = page.split(fence).skip(1);
    starts
        .map(|rest| rest.split_once("```").unwrap().0)
        .collect()
}

/// Validates a scenario as `loadgen check` does.
fn assert_valid(text: &str) {
    let parsed = Scenario::parse_strictly("example.toml", text, RunSpec::default());
    assert!(parsed.is_ok(), "{text}\n{}", parsed.unwrap_err());
}

#[test]
fn every_example_is_valid_in_a_scenario() {
    const START: &str = "name = 'example'\nduration = '5m'";
    const END: &str =
        "[[population]]\nname = 'nodes'\ncount = 10\n[[expect]]\nenrolled.at_least = 1";
    for page in [scenario(), faults()] {
        let examples = blocks(&page, "```toml\n");
        assert!(examples.len() >= FAULT_EXAMPLES.len());
        for example in examples {
            assert_valid(&format!("{START}\n{example}\n{END}\n"));
        }
    }
}

#[test]
fn complete_example_is_valid() {
    assert_valid(blocks(&scenario(), "```toml file=storm.toml\n")[0]);
}

#[test]
fn every_fault_has_an_example() {
    let schema = Fault::schema();
    let page = faults();
    assert_eq!(kinds(&schema).len(), FAULT_EXAMPLES.len());
    for (name, _) in kinds(&schema) {
        let example = FAULT_EXAMPLES.iter().find(|it| it.fault == name);
        let example = example.expect(name);
        let fault = example.parse().expect(name).rule.fault;
        assert_eq!(fault.name(), name);
        assert!(page.contains(example.keys), "{name}");
        let has_command = example.command().is_some_and(|it| page.contains(&it));
        assert_eq!(has_command, !fault.site().is_at_node(), "{name}");
    }
}

#[test]
fn every_listed_value_of_a_fault_is_valid() {
    let schema = Fault::schema();
    let listed: Vec<_> = kinds(&schema)
        .into_iter()
        .flat_map(|(name, schema)| values(name, schema))
        .collect();
    assert!(!listed.is_empty());
    for (value, _) in listed {
        Injection::parse("rule", &format!("name = 'r'\nfault = {{ {value} }}")).expect(&value);
    }
}

#[test]
fn every_section_of_the_scenario_reference_has_an_example() {
    let page = scenario();
    let generated = page.strip_prefix(super::SCENARIO_INTRODUCTION).unwrap();
    let sections: Vec<_> = generated.split("\n## ").skip(1).collect();
    for section in &sections {
        assert!(section.contains("```toml\n"), "no example for {section}");
    }
    assert_eq!(sections.len(), SECTION_EXAMPLES.len());
}
