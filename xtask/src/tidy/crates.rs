//! Who may use whom: the floors of `ARCHITECTURE.md`, over the manifests and the resolved graph.

use super::{Findings, Tree};

/// Every crate's floor. A new crate gets its line here and its place in `ARCHITECTURE.md`.
const FLOORS: &[(&str, u8)] = &[
    ("protocol", 0),
    ("record", 1),
    ("scenario", 1),
    ("agent-core", 2),
    ("portal-core", 2),
    ("agent-drive", 3),
    ("build-id", 3),
    ("command-line", 3),
    ("fleet-sim", 3),
    ("report", 3),
    ("mock-portal", 3),
    ("agent-node", 4),
    ("pbx-agent", 5),
    ("opensource-agent", 5),
    ("fleet", 4),
    ("console", 4),
    ("fleet-kubernetes", 4),
    ("top", 4),
    ("loadgen", 5),
    ("xtask", 5),
    ("e2e", 6),
    ("fuzz", 6),
];

/// Neighbours that may be used, as (who, whom).
const NEIGHBOURS: &[(&str, &str)] = &[
    ("scenario", "record"),
    ("mock-portal", "build-id"),
    ("mock-portal", "command-line"),
    ("mock-portal", "agent-drive"),
    ("console", "fleet"),
    ("fleet-kubernetes", "fleet"),
];

/// Arrows that point downward and are forbidden all the same, as (who, whom, why).
const FORBIDDEN: &[(&str, &str, &str)] = &[
    (
        "agent-core",
        "scenario",
        "an agent must not know that it is being tested",
    ),
    (
        "portal-core",
        "agent-core",
        "they may share only the protocol crate, or the mock could share the agent's bugs",
    ),
    (
        "agent-core",
        "portal-core",
        "they may share only the protocol crate, or the mock could share the agent's bugs",
    ),
];

/// What must not be reachable from floors 0 to 2: whatever runs tasks, opens sockets or starts threads for others.
const RUNTIMES: &[&str] = &[
    "tokio",
    "mio",
    "hyper",
    "axum",
    "reqwest",
    "rustls",
    "socket2",
    "rustix",
    "async-std",
    "smol",
    "rayon",
];

/// The highest floor that is pure.
pub(super) const PURE: u8 = 2;

/// The floor of one of our crates.
pub(super) fn floor(name: &str) -> Option<u8> {
    FLOORS
        .iter()
        .find(|(n, _)| *n == name)
        .map(|(_, floor)| *floor)
}

/// Dependencies, those of tests included, point to a lower floor.
pub(super) fn floors(tree: &Tree) -> Findings {
    let mut findings = Findings::default();
    for krate in &tree.crates {
        let manifest = format!("{}/Cargo.toml", krate.folder);
        let Some(own) = floor(&krate.name) else {
            findings.broken(
                &manifest,
                0,
                format!(
                    "{} has no layer; assign one in xtask/src/tidy/crates.rs",
                    krate.name
                ),
            );
            continue;
        };
        for used in krate
            .uses
            .iter()
            .filter(|u| tree.crates.iter().any(|c| c.name == **u))
        {
            findings.looked_at += 1;
            let Some(theirs) = floor(used) else {
                continue;
            };
            let pair = (krate.name.as_str(), used.as_str());
            let dashboard = krate.folder.starts_with("dashboards/");
            if let Some((.., why)) = FORBIDDEN.iter().find(|(a, b, _)| (*a, *b) == pair) {
                findings.broken(&manifest, 0, format!("{} uses {}: {why}", pair.0, pair.1));
            } else if theirs >= own && !NEIGHBOURS.contains(&pair) {
                findings.broken(
                    &manifest,
                    0,
                    format!(
                        "{} (layer {own}) uses {} (layer {theirs}): a crate may use only lower layers",
                        pair.0, pair.1
                    ),
                );
            } else if dashboard && used != "record" {
                findings.broken(
                    &manifest,
                    0,
                    format!(
                        "{} uses {}: a dashboard may depend only on record",
                        pair.0, pair.1
                    ),
                );
            }
        }
    }
    findings
}

/// No runtime behind floors 0 to 2, not even through somebody else's crate.
pub(super) fn runtimes(tree: &Tree) -> Findings {
    let mut findings = Findings::default();
    for krate in tree
        .crates
        .iter()
        .filter(|c| floor(&c.name).is_some_and(|f| f <= PURE))
    {
        findings.looked_at += krate.reaches.len();
        for runtime in RUNTIMES.iter().filter(|r| krate.reaches.contains(**r)) {
            findings.broken(
                &format!("{}/Cargo.toml", krate.folder),
                0,
                format!(
                    "{} depends on {runtime}; see `cargo tree -p {} -i {runtime}`",
                    krate.name, krate.name
                ),
            );
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrows_that_do_not_point_down_are_found() {
        let rows: &[(&str, &str, &[&str], &str)] = &[
            (
                "portal-core",
                "mock-portal/core",
                &["protocol", "record"],
                "",
            ),
            ("scenario", "scenarios", &["record"], ""),
            (
                "portal-core",
                "mock-portal/core",
                &["fleet"],
                "only lower layers",
            ),
            (
                "fleet-sim",
                "loadgen/sim",
                &["mock-portal"],
                "only lower layers",
            ),
            (
                "agent-core",
                "agent/core",
                &["portal-core"],
                "share only the protocol crate",
            ),
            (
                "agent-core",
                "agent/core",
                &["scenario"],
                "must not know that it is being tested",
            ),
            ("newcomer", "newcomer", &["protocol"], "has no layer"),
        ];
        for (name, folder, uses, expected) in rows {
            let mut crates: Vec<(&str, &str, &[&str])> = vec![(name, folder, uses)];
            crates.extend(
                FLOORS
                    .iter()
                    .filter(|(n, _)| n != name)
                    .map(|(n, _)| (*n, *n, &[][..])),
            );
            let found = floors(&Tree::of(&[], &crates)).violations;
            if expected.is_empty() {
                assert!(found.is_empty(), "{name}: {found:?}");
            } else {
                assert_eq!(found.len(), 1, "{name}: {found:?}");
                assert!(found[0].what.contains(expected), "{name}: {found:?}");
            }
        }
    }

    #[test]
    fn a_runtime_behind_another_crate_is_found() {
        let mut tree = Tree::of(&[], &[("portal-core", "mock-portal/core", &["somebody"])]);
        tree.crates[0].reaches = ["somebody".to_owned()].into();
        assert!(runtimes(&tree).violations.is_empty());
        tree.crates[0].reaches.insert("tokio".to_owned());
        assert_eq!(runtimes(&tree).violations.len(), 1);
    }
}
