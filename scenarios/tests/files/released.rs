//! Uses the shipped scenarios as a program does that was written against a release. The `released` tier runs this too.

#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "tests the facades"
)]

use scenario::shipped::{find, shipped};
use scenario::{Overrides, Scenario, internal};

/// These had `k3s` faults from their first release on. Only a new scenario may be added here.
const NEVER_PARSED: [&str; 2] = ["failed-restores", "damaged-servers"];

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
