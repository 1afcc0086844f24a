//! The shipped scenarios of this version, as the programs run them.
//!
//! To ship a scenario, put its file into `scenarios/`, and add it to `SHIPPED` and to one of the
//! `GROUPS` in `loadgen/src/list.rs`. Expect only what every correct agent does.

use super::Shipped;
use crate::format::validation::suggest;

/// All shipped scenarios.
pub const SHIPPED: &[Shipped] = &[
    Shipped {
        name: "steady",
        text: include_str!("../../../steady.toml"),
    },
    Shipped {
        name: "check-in-fleet",
        text: include_str!("../../../check-in-fleet.toml"),
    },
    Shipped {
        name: "config-rollout",
        text: include_str!("../../../config-rollout.toml"),
    },
    Shipped {
        name: "bad-config",
        text: include_str!("../../../bad-config.toml"),
    },
    Shipped {
        name: "manager-outage",
        text: include_str!("../../../manager-outage.toml"),
    },
    Shipped {
        name: "flapping-etag",
        text: include_str!("../../../flapping-etag.toml"),
    },
    Shipped {
        name: "wrong-key-lockout",
        text: include_str!("../../../wrong-key-lockout.toml"),
    },
    Shipped {
        name: "enrollment-storm",
        text: include_str!("../../../enrollment-storm.toml"),
    },
    Shipped {
        name: "ramp-to-1000",
        text: include_str!("../../../ramp-to-1000.toml"),
    },
    Shipped {
        name: "rotation-wave",
        text: include_str!("../../../rotation-wave.toml"),
    },
    Shipped {
        name: "operations-mix",
        text: include_str!("../../../operations-mix.toml"),
    },
    Shipped {
        name: "two-servers",
        text: include_str!("../../../two-servers.toml"),
    },
    Shipped {
        name: "portal-outage",
        text: include_str!("../../../portal-outage.toml"),
    },
    Shipped {
        name: "deploy",
        text: include_str!("../../../deploy.toml"),
    },
    Shipped {
        name: "lost-answers",
        text: include_str!("../../../lost-answers.toml"),
    },
    Shipped {
        name: "slow-portal",
        text: include_str!("../../../slow-portal.toml"),
    },
    Shipped {
        name: "clock-skew",
        text: include_str!("../../../clock-skew.toml"),
    },
    Shipped {
        name: "wave-429",
        text: include_str!("../../../wave-429.toml"),
    },
    Shipped {
        name: "storm-426",
        text: include_str!("../../../storm-426.toml"),
    },
    Shipped {
        name: "corrected-426",
        text: include_str!("../../../corrected-426.toml"),
    },
    Shipped {
        name: "revocation-wave",
        text: include_str!("../../../revocation-wave.toml"),
    },
    Shipped {
        name: "hostile-portal",
        text: include_str!("../../../hostile-portal.toml"),
    },
    Shipped {
        name: "operations-under-faults",
        text: include_str!("../../../operations-under-faults.toml"),
    },
    Shipped {
        name: "restore-and-upgrade",
        text: include_str!("../../../restore-and-upgrade.toml"),
    },
    Shipped {
        name: "failed-restores",
        text: include_str!("../../../failed-restores.toml"),
    },
    Shipped {
        name: "damaged-servers",
        text: include_str!("../../../damaged-servers.toml"),
    },
    Shipped {
        name: "release-rollout",
        text: include_str!("../../../release-rollout.toml"),
    },
    Shipped {
        name: "api-down",
        text: include_str!("../../../api-down.toml"),
    },
    Shipped {
        name: "replay-after-restart",
        text: include_str!("../../../replay-after-restart.toml"),
    },
    Shipped {
        name: "soak",
        text: include_str!("../../../soak.toml"),
    },
    Shipped {
        name: "muddled-portal",
        text: include_str!("../../../muddled-portal.toml"),
    },
    Shipped {
        name: "refused-tokens",
        text: include_str!("../../../refused-tokens.toml"),
    },
    Shipped {
        name: "large-fleet",
        text: include_str!("../../../large-fleet.toml"),
    },
    Shipped {
        name: "rolling-deploy",
        text: include_str!("../../../rolling-deploy.toml"),
    },
    Shipped {
        name: "smoke",
        text: include_str!("../../../smoke.toml"),
    },
    Shipped {
        name: "playground",
        text: include_str!("../../../playground.toml"),
    },
    Shipped {
        name: "overnight",
        text: include_str!("../../../overnight.toml"),
    },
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
            let scenarios = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
            let file = scenarios.join(schema.unwrap_or_default());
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
                if let crate::timeline::entry::Action::Release(release) = step.action {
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
                 operations-mix, two-servers, portal-outage, deploy, lost-answers, slow-portal, clock-skew, \
                 wave-429, storm-426, corrected-426, revocation-wave, hostile-portal, operations-under-faults, \
                 restore-and-upgrade, failed-restores, damaged-servers, release-rollout, api-down, replay-after-restart, soak, \
                 muddled-portal, refused-tokens, large-fleet, rolling-deploy, smoke, playground, overnight",
            ),
        ];
        for (name, error) in rows {
            assert_eq!(find(name).unwrap_err(), error);
        }
        assert_eq!(find("steady").unwrap().name, "steady");
    }
}
