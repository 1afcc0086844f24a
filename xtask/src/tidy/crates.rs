//! Checks the manifests and the resolved dependency graph against the layers in `ARCHITECTURE.md`.

use super::{Findings, Tree};

/// The layer of each crate. Add a new crate here and to `ARCHITECTURE.md`.
const LAYERS: &[(&str, u8)] = &[
    ("protocol", 0),
    ("redaction", 0),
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
    ("fleet-base", 4),
    ("fleet-live", 4),
    ("fleet-conformance", 4),
    ("fleet", 4),
    ("console", 4),
    ("fleet-kubernetes", 4),
    ("top", 4),
    ("loadgen", 5),
    ("load-test", 5),
    ("pbx-release", 5),
    ("xtask", 5),
    ("test-features", 5),
    ("e2e", 6),
    ("fuzz", 6),
];

/// Allowed dependencies within a layer, as (dependent, dependency).
const SAME_LAYER_ALLOWED: &[(&str, &str)] = &[
    ("scenario", "record"),
    ("mock-portal", "build-id"),
    ("mock-portal", "command-line"),
    ("mock-portal", "agent-drive"),
    ("fleet-live", "fleet-base"),
    ("fleet-conformance", "fleet-base"),
    ("fleet", "fleet-base"),
    ("fleet", "fleet-live"),
    ("fleet", "fleet-conformance"),
    ("console", "fleet"),
    ("fleet-kubernetes", "fleet"),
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

/// Crates that run tasks, open sockets or start threads. Layers 0 to 2 must not depend on them.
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
const HIGHEST_PURE_LAYER: u8 = 2;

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
            let pair = (name, dependency.as_str());
            let dashboard = krate.dir.starts_with("dashboards/");
            let forbidden = FORBIDDEN
                .iter()
                .find(|rule| rule.dependent == name && rule.dependency == dependency);
            if let Some(Forbidden { reason, .. }) = forbidden {
                findings.report(&manifest, 0, format!("{name} uses {dependency}: {reason}"));
            } else if dependency_layer >= own && !SAME_LAYER_ALLOWED.contains(&pair) {
                findings.report(
                    &manifest,
                    0,
                    format!(
                        "{name} (layer {own}) uses {dependency} (layer {dependency_layer}): a crate may use only lower layers"
                    ),
                );
            } else if dashboard && dependency != "record" {
                findings.report(
                    &manifest,
                    0,
                    format!("{name} uses {dependency}: a dashboard may depend only on record"),
                );
            }
        }
    }
    findings
}

/// Checks that layers 0 to 2 depend on no runtime, even transitively.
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
                &["protocol", "record"],
                "",
            ),
            ("scenario", "scenarios", &["record"], ""),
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
