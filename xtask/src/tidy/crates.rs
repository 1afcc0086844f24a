//! Checks the manifests and the resolved dependency graph against the layers in `ARCHITECTURE.md`.

use super::{Findings, Tree};

/// The layer of each crate. Add a new crate here and to `ARCHITECTURE.md`.
const LAYERS: &[(&str, u8)] = &[
    ("protocol", 0),
    ("redaction", 0),
    ("results", 1),
    ("agent-core", 1),
    ("scenario", 2),
    ("portal-core", 3),
    ("verdict", 3),
    ("agent-drive", 4),
    ("fleet-sim", 4),
    ("report", 4),
    ("tui", 4),
    ("build-id", 4),
    ("command-line", 4),
    ("agent-node", 6),
    ("mock-portal", 5),
    ("fleet", 6),
    ("fleet-cli", 7),
    ("fleet-conformance", 7),
    ("fleet-kubernetes", 7),
    ("pbx-agent", 8),
    ("opensource-agent", 8),
    ("pbx-release", 8),
    ("loadgen", 8),
    ("load-test", 8),
    ("xtask", 8),
    ("test-features", 8),
    ("fuzz", 8),
];

/// A dependency that is forbidden regardless of layers.
struct Forbidden {
    dependent: &'static str,
    dependency: &'static str,
    reason: &'static str,
}

const FORBIDDEN: &[Forbidden] = &[
    Forbidden {
        dependent: "agent-core",
        dependency: "scenario",
        reason: "an agent must not know that it is being tested",
    },
    Forbidden {
        dependent: "fleet-sim",
        dependency: "verdict",
        reason: "the simulation would share its unoptimized generic functions, and run slower",
    },
    Forbidden {
        dependent: "portal-core",
        dependency: "agent-core",
        reason: "they may share only the protocol crate, or the mock could share the agent's bugs",
    },
    Forbidden {
        dependent: "agent-core",
        dependency: "portal-core",
        reason: "they may share only the protocol crate, or the mock could share the agent's bugs",
    },
];

/// A stored result must be enough to draw a dashboard.
const DASHBOARD_DEPENDENCIES: [&str; 2] = ["protocol", "results"];

/// Crates that run tasks, open sockets or start threads. Layers 0 to 3 must not depend on them.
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

/// The highest layer that must be pure.
const HIGHEST_PURE_LAYER: u8 = 3;

/// The layer of a workspace crate.
fn layer(name: &str) -> Option<u8> {
    LAYERS
        .iter()
        .find(|(n, _)| *n == name)
        .map(|(_, layer)| *layer)
}

pub(super) fn is_in_pure_layer(name: &str) -> bool {
    layer(name).is_some_and(|layer| layer <= HIGHEST_PURE_LAYER)
}

/// Checks that dependencies, including dev-dependencies, point to a lower layer.
pub(super) fn check_layers(tree: &Tree) -> Findings {
    let mut findings = Findings::default();
    for krate in &tree.crates {
        let manifest = format!("{}/Cargo.toml", krate.dir);
        let Some(own) = layer(&krate.name) else {
            findings.report(
                &manifest,
                0,
                format!(
                    "{} has no layer; assign one in xtask/src/tidy/crates.rs",
                    krate.name
                ),
            );
            continue;
        };

        for dependency in krate
            .dependencies
            .iter()
            .filter(|u| tree.crates.iter().any(|c| c.name == **u))
        {
            findings.inspected += 1;
            let Some(dependency_layer) = layer(dependency) else {
                continue;
            };

            let name = krate.name.as_str();
            let dashboard = krate.dir.starts_with("dashboards/");
            let forbidden = FORBIDDEN
                .iter()
                .find(|rule| rule.dependent == name && rule.dependency == dependency);
            if let Some(Forbidden { reason, .. }) = forbidden {
                findings.report(&manifest, 0, format!("{name} uses {dependency}: {reason}"));
            } else if dependency_layer >= own {
                findings.report(
                    &manifest,
                    0,
                    format!(
                        "{name} (layer {own}) uses {dependency} (layer {dependency_layer}): a crate may use only lower layers"
                    ),
                );
            } else if dashboard && !DASHBOARD_DEPENDENCIES.contains(&dependency.as_str()) {
                findings.report(
                    &manifest,
                    0,
                    format!("{name} uses {dependency}: a dashboard may depend only on results and protocol"),
                );
            }
        }
    }
    findings
}

/// Checks that layers 0 to 3 depend on no runtime, even transitively.
pub(super) fn check_runtimes(tree: &Tree) -> Findings {
    let mut findings = Findings::default();
    for krate in tree.crates.iter().filter(|c| is_in_pure_layer(&c.name)) {
        findings.inspected += krate.transitive_dependencies.len();
        for runtime in RUNTIMES
            .iter()
            .filter(|r| krate.transitive_dependencies.contains(**r))
        {
            findings.report(
                &format!("{}/Cargo.toml", krate.dir),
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
    fn reports_layer_violations() {
        let rows: &[(&str, &str, &[&str], &str)] = &[
            (
                "portal-core",
                "mock-portal/portal-core",
                &["protocol", "results"],
                "",
            ),
            ("scenario", "scenarios", &["results"], ""),
            (
                "portal-core",
                "mock-portal/portal-core",
                &["fleet"],
                "only lower layers",
            ),
            (
                "fleet-sim",
                "loadgen/fleet-sim",
                &["mock-portal"],
                "only lower layers",
            ),
            (
                "agent-core",
                "agent/agent-core",
                &["portal-core"],
                "share only the protocol crate",
            ),
            (
                "agent-core",
                "agent/agent-core",
                &["scenario"],
                "must not know that it is being tested",
            ),
            ("newcomer", "newcomer", &["protocol"], "has no layer"),
        ];
        for (name, dir, uses, expected) in rows {
            let mut crates: Vec<(&str, &str, &[&str])> = vec![(name, dir, uses)];
            crates.extend(
                LAYERS
                    .iter()
                    .filter(|(n, _)| n != name)
                    .map(|(n, _)| (*n, *n, &[][..])),
            );
            let violations = check_layers(&Tree::in_memory(&[], &crates)).violations;
            if expected.is_empty() {
                assert!(violations.is_empty(), "{name}: {violations:?}");
            } else {
                assert_eq!(violations.len(), 1, "{name}: {violations:?}");
                assert!(
                    violations[0].message.contains(expected),
                    "{name}: {violations:?}"
                );
            }
        }
    }

    #[test]
    fn reports_transitive_runtime_dependency() {
        let mut tree = Tree::in_memory(
            &[],
            &[("portal-core", "mock-portal/portal-core", &["indirect"])],
        );
        tree.crates[0].transitive_dependencies = ["indirect".to_owned()].into();
        assert!(check_runtimes(&tree).violations.is_empty());
        tree.crates[0]
            .transitive_dependencies
            .insert("tokio".to_owned());
        assert_eq!(check_runtimes(&tree).violations.len(), 1);
    }
}
