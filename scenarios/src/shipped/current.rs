//! The shipped scenarios of this version, as the programs run them.

use super::Shipped;
use crate::format::validation::suggest;

/// All shipped scenarios.
pub const SHIPPED: &[Shipped] = &[
    Shipped::new("steady", include_str!("../../steady.toml")),
    Shipped::new("check-in-fleet", include_str!("../../check-in-fleet.toml")),
    Shipped::new("config-rollout", include_str!("../../config-rollout.toml")),
    Shipped::new("bad-config", include_str!("../../bad-config.toml")),
    Shipped::new("manager-outage", include_str!("../../manager-outage.toml")),
    Shipped::new("flapping-etag", include_str!("../../flapping-etag.toml")),
    Shipped::new(
        "wrong-key-lockout",
        include_str!("../../wrong-key-lockout.toml"),
    ),
    Shipped::new(
        "enrollment-storm",
        include_str!("../../enrollment-storm.toml"),
    ),
    Shipped::new("ramp-to-1000", include_str!("../../ramp-to-1000.toml")),
    Shipped::new("rotation-wave", include_str!("../../rotation-wave.toml")),
    Shipped::new("operations-mix", include_str!("../../operations-mix.toml")),
    Shipped::new("two-servers", include_str!("../../two-servers.toml")),
    Shipped::new("portal-outage", include_str!("../../portal-outage.toml")),
    Shipped::new("lost-answers", include_str!("../../lost-answers.toml")),
    Shipped::new("slow-portal", include_str!("../../slow-portal.toml")),
    Shipped::new("clock-skew", include_str!("../../clock-skew.toml")),
    Shipped::new("wave-429", include_str!("../../wave-429.toml")),
    Shipped::new("storm-426", include_str!("../../storm-426.toml")),
    Shipped::new("corrected-426", include_str!("../../corrected-426.toml")),
    Shipped::new(
        "revocation-wave",
        include_str!("../../revocation-wave.toml"),
    ),
    Shipped::new("hostile-portal", include_str!("../../hostile-portal.toml")),
    Shipped::new(
        "operations-under-faults",
        include_str!("../../operations-under-faults.toml"),
    ),
    Shipped::new(
        "restore-and-upgrade",
        include_str!("../../restore-and-upgrade.toml"),
    ),
    Shipped::new(
        "failed-restores",
        include_str!("../../failed-restores.toml"),
    ),
    Shipped::new(
        "damaged-servers",
        include_str!("../../damaged-servers.toml"),
    ),
    Shipped::new(
        "release-rollout",
        include_str!("../../release-rollout.toml"),
    ),
    Shipped::new("api-down", include_str!("../../api-down.toml")),
    Shipped::new(
        "replay-after-restart",
        include_str!("../../replay-after-restart.toml"),
    ),
    Shipped::new("soak", include_str!("../../soak.toml")),
    Shipped::new("muddled-portal", include_str!("../../muddled-portal.toml")),
    Shipped::new("refused-tokens", include_str!("../../refused-tokens.toml")),
    Shipped::new("large-fleet", include_str!("../../large-fleet.toml")),
    Shipped::new("rolling-deploy", include_str!("../../rolling-deploy.toml")),
    Shipped::new("smoke", include_str!("../../smoke.toml")),
    Shipped::new("playground", include_str!("../../playground.toml")),
];

/// All shipped scenarios.
pub const fn shipped() -> &'static [Shipped] {
    SHIPPED
}

/// Looks up a shipped scenario. The error suggests a similar name, or lists all names.
pub fn find(name: &str) -> Result<Shipped, String> {
    let entry = SHIPPED.iter().find(|shipped| shipped.name == name);
    entry.copied().ok_or_else(|| {
        let name = crate::format::validation::sanitize(name);
        match suggest(&name, SHIPPED.iter().map(|shipped| shipped.name)) {
            crate::format::validation::Suggestion::DidYouMean(similar) => {
                format!("there is no scenario `{name}`; did you mean `{similar}`?")
            }
            _ => {
                let names: Vec<&str> = SHIPPED.iter().map(|shipped| shipped.name).collect();
                format!(
                    "there is no scenario `{name}`; there are {}",
                    names.join(", ")
                )
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::scenario::validated::Scenario;

    #[test]
    fn shipped_scenarios_are_valid_and_match_their_names() {
        for shipped in shipped() {
            let scenario =
                Scenario::parse(shipped.name, shipped.text).unwrap_or_else(|e| panic!("{e}"));
            assert_eq!(scenario.name, shipped.name);
            assert!(!scenario.about.is_empty(), "{}", shipped.name);
            let schema = shipped
                .text
                .lines()
                .next()
                .and_then(|line| line.strip_prefix("#:schema "));
            let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(schema.unwrap_or_default());
            let schema: serde_json::Value =
                serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
            assert_eq!(schema["title"], "Scenario", "{}", shipped.name);
            assert!(shipped.text.contains("\n\n# "), "{}", shipped.name);
            let reparsed =
                Scenario::parse(shipped.name, &scenario.text).unwrap_or_else(|e| panic!("{e}"));
            assert_eq!(reparsed.expect, scenario.expect);
        }
    }

    /// A portal keeps its releases from one run to the next.
    #[test]
    fn release_version_means_the_same_in_all_scenarios() {
        let mut releases = std::collections::BTreeMap::new();
        for shipped in shipped() {
            for step in Scenario::parse(shipped.name, shipped.text)
                .unwrap()
                .timeline
            {
                if let crate::internal::Action::Release(release) = step.action {
                    let first = releases
                        .entry(release.version.clone())
                        .or_insert_with(|| release.clone());
                    assert_eq!(*first, release, "{}", shipped.name);
                }
            }
        }
        assert!(releases.len() > 1);
    }

    #[test]
    fn unknown_name_gets_suggestion() {
        let rows = [
            (
                "stedy",
                "there is no scenario `stedy`; did you mean `steady`?",
            ),
            (
                "zzz",
                "there is no scenario `zzz`; there are steady, check-in-fleet, config-rollout, bad-config, \
                 manager-outage, flapping-etag, wrong-key-lockout, enrollment-storm, ramp-to-1000, rotation-wave, \
                 operations-mix, two-servers, portal-outage, lost-answers, slow-portal, clock-skew, \
                 wave-429, storm-426, corrected-426, revocation-wave, hostile-portal, operations-under-faults, \
                 restore-and-upgrade, failed-restores, damaged-servers, release-rollout, api-down, replay-after-restart, soak, \
                 muddled-portal, refused-tokens, large-fleet, rolling-deploy, smoke, playground",
            ),
        ];
        for (name, error) in rows {
            assert_eq!(find(name).unwrap_err(), error);
        }
        assert_eq!(find("steady").unwrap().name, "steady");
    }
}
