//! The table of test tiers.

use anyhow::Result;

use self::Selection::{Always, ByName, WhenDue};
use super::inputs::Input::{self, External, Files, Program};
use super::schedule::Group::{self, Alone, Background, Clusters, Exclusive, Nodes};
use super::subjects::Subject::{self, EveryChange};
use super::{Outcome, dist, git_dependency, main_job, pytest, subjects, tiers};
use crate::project::Project;

/// One tier of tests.
pub(super) struct Tier {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    /// Everything that can change its result, including the module of `run`.
    pub(super) inputs: &'static [Input],
    pub(super) subject: Subject,
    pub(super) group: Group,
    /// Its usual duration on two cores. With less time left, it is not started.
    pub(super) minutes: u64,
    pub(super) selection: Selection,
    /// The minimum test count, at or slightly below the count when this was last updated.
    pub(super) min_count: usize,
    pub(super) run: fn(&Project) -> Result<Outcome>,
}

/// Which commands run a tier without naming it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    /// Plain `cargo xtask test`, and `--due`.
    Always,
    WhenDue,
    /// None, because it needs hours or the internet.
    ByName,
}

const LOADGEN: Input = Program("loadgen");
const PORTAL: Input = Program("mock-portal");
const PBX_AGENT: Input = Program("agent/pbx-agent");
const SITE_AGENT: Input = Program("agent/opensource-agent");
const RELEASE_TOOL: Input = Program("agent/pbx-release");
const COMMANDS: Input = Files("xtask/src/test/tiers.rs");
const PYTEST: Input = Files("xtask/src/test/pytest.rs");

const EVERYTHING: &[Input] = &[Files(".")];
/// Rust code includes files of many kinds, so this names those that it does not.
const RUST: &[Input] = &[
    Files("."),
    Files(":!*.md"),
    Files(":!*.py"),
    Files(":!.ci"),
    Files(":!.github"),
];
const CLUSTER: &[Input] = &[
    PYTEST,
    LOADGEN,
    PORTAL,
    PBX_AGENT,
    Files("e2e/cluster"),
    Files(":!e2e/cluster/tests/k3s"),
    Files(":!e2e/cluster/tests/kubelet"),
];
const KUBELET: &[Input] = &[
    PYTEST,
    LOADGEN,
    PORTAL,
    PBX_AGENT,
    Files("e2e/cluster"),
    Files(":!e2e/cluster/tests/k3s"),
];
const FIRMWARE: &[Input] = &[
    PYTEST,
    PORTAL,
    PBX_AGENT,
    Files("agent/packaging"),
    Files("e2e/firmware"),
    Files(":(glob)e2e/cluster/*"),
];

pub(super) const TIERS: &[Tier] = &[
    Tier {
        name: "format",
        description: "every file is formatted",
        inputs: RUST,
        subject: EveryChange,
        group: Background,
        minutes: 1,
        selection: Always,
        min_count: 450,
        run: tiers::format,
    },
    Tier {
        name: "tidy",
        description: "the constraints of ARCHITECTURE.md are met, and documentation links resolve",
        inputs: EVERYTHING,
        subject: EveryChange,
        group: Background,
        minutes: 1,
        selection: Always,
        min_count: 8,
        run: tiers::tidy,
    },
    Tier {
        name: "lint",
        description: "clippy reports no warnings, with and without the `lab` feature",
        inputs: RUST,
        subject: EveryChange,
        group: Background,
        minutes: 4,
        selection: Always,
        min_count: 55,
        run: tiers::lint,
    },
    Tier {
        name: "python-lint",
        description: "ruff and mypy accept the Python under e2e, except the older client",
        inputs: &[PYTEST, Files("e2e")],
        subject: EveryChange,
        group: Background,
        minutes: 2,
        selection: Always,
        min_count: 6,
        run: pytest::lint,
    },
    Tier {
        name: "workflows",
        description: "actionlint and ShellCheck accept the hosted workflows and their scripts",
        inputs: &[COMMANDS, Files(".github")],
        subject: Subject::Inputs,
        group: Background,
        minutes: 1,
        selection: Always,
        min_count: 6,
        run: tiers::workflows,
    },
    Tier {
        name: "deny",
        description: "licences, bans, sources; one TLS provider; one set of features for `cargo run` and `cargo test`",
        inputs: &[
            COMMANDS,
            Files("xtask/src/test/features.rs"),
            Files("*Cargo.toml"),
            Files("Cargo.lock"),
            Files("deny.toml"),
        ],
        subject: Subject::Inputs,
        group: Background,
        minutes: 2,
        selection: Always,
        min_count: 4,
        run: tiers::deny,
    },
    Tier {
        name: "advisories",
        description: "no dependency has a RustSec advisory (needs the internet)",
        inputs: &[COMMANDS, Files("Cargo.lock"), Files("deny.toml")],
        subject: Subject::Inputs,
        group: Background,
        minutes: 2,
        selection: ByName,
        min_count: 1,
        run: tiers::advisories,
    },
    Tier {
        name: "doc",
        description: "the documentation builds, and its links resolve",
        inputs: RUST,
        subject: subjects::DOC,
        group: Background,
        minutes: 3,
        selection: Always,
        min_count: 15,
        run: tiers::doc,
    },
    Tier {
        name: "manual",
        description: "the command reference is current, the manual builds, and its links and anchors resolve",
        inputs: EVERYTHING,
        subject: subjects::MANUAL,
        group: Exclusive,
        minutes: 1,
        selection: Always,
        min_count: 1000,
        run: tiers::manual,
    },
    Tier {
        name: "git-dependency",
        description: "a package outside the workspace runs a load test through a git dependency",
        inputs: &[
            Program("loadgen/load-test"),
            Files("e2e/git-dependency"),
            Files("docs/own-portal.md"),
            Files("xtask/src/test/git_dependency.rs"),
        ],
        subject: subjects::GIT_DEPENDENCY,
        group: Exclusive,
        minutes: 8,
        selection: WhenDue,
        min_count: 3,
        run: git_dependency::check,
    },
    Tier {
        name: "macos",
        description: "loadgen and mock-portal pass `cargo check` for macOS",
        inputs: &[COMMANDS, LOADGEN, PORTAL],
        subject: subjects::MACOS,
        group: Background,
        minutes: 6,
        selection: WhenDue,
        min_count: 15,
        run: tiers::macos,
    },
    Tier {
        name: "unit+behaviour",
        description: "`cargo test --workspace` passes",
        inputs: EVERYTHING,
        subject: EveryChange,
        group: Exclusive,
        minutes: 8,
        selection: WhenDue,
        min_count: 1400,
        run: tiers::unit_and_behaviour,
    },
    Tier {
        name: "vectors",
        description: "another language computes the published vectors",
        inputs: &[
            COMMANDS,
            Files("protocol/vectors"),
            Files("e2e/python/requirements.txt"),
        ],
        subject: Subject::Inputs,
        group: Background,
        minutes: 1,
        selection: Always,
        min_count: 550,
        run: tiers::vectors,
    },
    Tier {
        name: "python-client",
        description: "a client in another language enrolls and syncs; pbx-release works with OpenSSL and securesystemslib",
        inputs: &[
            COMMANDS,
            PYTEST,
            RELEASE_TOOL,
            Files("e2e/release"),
            Files("docs/openapi/lab.json"),
            Files("e2e/reference_portal/all-different.toml"),
            PORTAL,
            Files("e2e/python"),
            Files("protocol/vectors"),
        ],
        subject: subjects::PYTHON_CLIENT,
        group: Exclusive,
        minutes: 1,
        selection: Always,
        min_count: 170,
        run: tiers::python_client,
    },
    Tier {
        name: "binstall",
        description: "cargo-binstall installs the tools' archive from a local server",
        inputs: &[
            PYTEST,
            LOADGEN,
            PORTAL,
            RELEASE_TOOL,
            Files("e2e/release"),
            Files("xtask/src/dist.rs"),
            Files("xtask/src/dist"),
        ],
        subject: subjects::BINSTALL,
        group: Background,
        minutes: 5,
        selection: WhenDue,
        min_count: 4,
        run: pytest::binstall,
    },
    Tier {
        name: "hostile-requests",
        description: "the portal follows its OpenAPI documents under generated requests",
        inputs: &[
            COMMANDS,
            PORTAL,
            Files("e2e/python"),
            Files("protocol/vectors"),
            Files("docs/openapi"),
        ],
        subject: subjects::HOSTILE_REQUESTS,
        group: Exclusive,
        minutes: 2,
        selection: Always,
        min_count: 5,
        run: tiers::hostile_requests,
    },
    Tier {
        name: "own-portal",
        description: "loadgen passes an independent portal, and fails its wrong variants",
        inputs: &[
            PYTEST,
            LOADGEN,
            PORTAL,
            PBX_AGENT,
            Files("e2e/reference_portal"),
            Files("docs/openapi/adapter.json"),
        ],
        subject: subjects::OWN_PORTAL,
        group: Exclusive,
        minutes: 14,
        selection: Always,
        min_count: 290,
        run: pytest::own_portal,
    },
    Tier {
        name: "tutorials",
        description: "the manual's tutorials and marked examples print what it shows",
        inputs: &[
            PYTEST,
            LOADGEN,
            PORTAL,
            PBX_AGENT,
            SITE_AGENT,
            Files("e2e/reference_portal"),
            Files("xtask/src/test_agents.rs"),
            Files("README.md"),
            Files("docs"),
        ],
        subject: subjects::TUTORIALS,
        group: Exclusive,
        minutes: 7,
        selection: Always,
        min_count: 7,
        run: pytest::tutorials,
    },
    Tier {
        name: "front-ends",
        description: "behind nginx and Traefik, `--client go` looks like a Go program, also through a reload",
        inputs: &[PYTEST, LOADGEN, PORTAL, Files("e2e/reference_portal")],
        subject: subjects::FRONT_ENDS,
        group: Exclusive,
        minutes: 4,
        selection: Always,
        min_count: 8,
        run: pytest::front_ends,
    },
    Tier {
        name: "findings",
        description: "loadgen reports that portal's incidents and its slow variants on PostgreSQL, and finds nothing in healthy ones",
        inputs: &[PYTEST, LOADGEN, Files("e2e/reference_portal")],
        subject: subjects::FINDINGS,
        group: Alone,
        minutes: 6,
        selection: Always,
        min_count: 14,
        run: pytest::findings,
    },
    Tier {
        name: "own-agent",
        description: "loadgen passes both real agents and independent ones as processes, and fails their defects",
        inputs: &[
            PYTEST,
            LOADGEN,
            PBX_AGENT,
            SITE_AGENT,
            Files("e2e/reference_agent"),
            Files("e2e/reference_portal"),
        ],
        subject: subjects::OWN_AGENT,
        group: Exclusive,
        minutes: 26,
        selection: WhenDue,
        min_count: 110,
        run: pytest::own_agent,
    },
    Tier {
        name: "shipped-scenarios",
        description: "the shipped scenarios pass both real agents and each legal variant of the independent ones, or say what they lack",
        inputs: &[
            PYTEST,
            LOADGEN,
            PBX_AGENT,
            SITE_AGENT,
            Files("xtask/src/test_agents.rs"),
            Files("e2e/reference_agent"),
            Files("e2e/reference_portal/requirements.txt"),
        ],
        subject: subjects::SHIPPED_SCENARIOS,
        group: Exclusive,
        minutes: 12,
        selection: Always,
        min_count: 60,
        run: pytest::shipped_scenarios,
    },
    Tier {
        name: "dashboards",
        description: "reports, the portal page and metrics work in Chromium and Prometheus",
        inputs: &[
            PYTEST,
            LOADGEN,
            PORTAL,
            PBX_AGENT,
            SITE_AGENT,
            Files("e2e/dashboards"),
            Files("dashboards"),
            Files("docs/pictures"),
            Files("loadgen/tests/fixtures"),
        ],
        subject: subjects::DASHBOARDS,
        group: Exclusive,
        minutes: 3,
        selection: Always,
        min_count: 55,
        run: pytest::dashboards,
    },
    Tier {
        name: "fuzz",
        description: "a short fuzzing run finds no failure in the parsers of external input",
        inputs: &[
            COMMANDS,
            Program("xtask/fuzz"),
            Files("xtask/fuzz"),
            Files("xtask/src/fuzz.rs"),
        ],
        subject: subjects::FUZZ,
        group: Exclusive,
        minutes: 10,
        selection: Always,
        min_count: 9,
        run: tiers::fuzz,
    },
    Tier {
        name: "mutants",
        description: "scenarios catch deliberate defects and pass without them",
        inputs: &[COMMANDS, LOADGEN, Files("xtask/src/mutants")],
        subject: subjects::MUTANTS,
        group: Background,
        minutes: 10,
        selection: Always,
        min_count: 370,
        run: tiers::mutants,
    },
    Tier {
        name: "mutation-tool",
        description: "the tool that measures the accuracy of conformance makes and classifies its mutants correctly",
        inputs: &[
            PYTEST,
            Files("e2e/mutation"),
            Files("e2e/reference_agent"),
            Files("e2e/reference_portal"),
            Files("docs/openapi"),
        ],
        subject: Subject::Inputs,
        group: Exclusive,
        minutes: 2,
        selection: Always,
        min_count: 20,
        run: pytest::mutation_tool,
    },
    Tier {
        name: "cluster",
        description: "pbx-agent and `loadgen kubernetes` work against real Kubernetes, etcd and S3",
        inputs: CLUSTER,
        subject: subjects::CLUSTER,
        group: Clusters,
        minutes: 30,
        selection: Always,
        min_count: 85,
        run: pytest::cluster,
    },
    Tier {
        name: "kubelet",
        description: "drains, Helm errors and `loadgen kubernetes` work with a real kubelet and scheduler (needs root)",
        inputs: KUBELET,
        subject: subjects::KUBELET,
        group: Clusters,
        minutes: 12,
        selection: WhenDue,
        min_count: 14,
        run: pytest::kubelet,
    },
    Tier {
        name: "kubelet-smoke",
        description: "one drain of the `kubelet` tier (needs root)",
        inputs: KUBELET,
        subject: subjects::KUBELET_SMOKE,
        group: Clusters,
        minutes: 2,
        selection: WhenDue,
        min_count: 1,
        run: pytest::kubelet_smoke,
    },
    Tier {
        name: "k3s",
        description: "the stand-in's facts, restores and rejoins work with the k3s in K3S_BIN (needs root)",
        inputs: &[
            PYTEST,
            PORTAL,
            PBX_AGENT,
            External("K3S_BIN"),
            Files("agent/packaging/pbx-agent.service"),
            Files("e2e/cluster"),
            Files(":!e2e/cluster/tests/kubelet"),
        ],
        subject: subjects::K3S,
        group: Clusters,
        minutes: 25,
        selection: WhenDue,
        min_count: 51,
        run: pytest::k3s,
    },
    Tier {
        name: "firmware-smoke",
        description: "pbx-agent upgrades a virtual machine with OVMF and systemd-boot (needs root)",
        inputs: FIRMWARE,
        subject: subjects::FIRMWARE_SMOKE,
        group: Nodes,
        minutes: 6,
        selection: WhenDue,
        min_count: 1,
        run: pytest::firmware_smoke,
    },
    Tier {
        name: "firmware",
        description: "that machine returns from broken images and agents, and survives power cuts (needs root)",
        inputs: FIRMWARE,
        subject: subjects::FIRMWARE,
        group: Nodes,
        minutes: 30,
        selection: WhenDue,
        min_count: 13,
        run: pytest::firmware,
    },
    Tier {
        name: "real-node",
        description: "both agents survive crashes, disk failures and power cuts under systemd; the fleet guide works (needs root and Docker)",
        inputs: &[
            COMMANDS,
            PYTEST,
            RELEASE_TOOL,
            Files("docs/fleet.md"),
            Files("dashboards/alerts.yml"),
            Files("e2e/release"),
            Files("agent/pbx-agent/examples"),
            PORTAL,
            PBX_AGENT,
            SITE_AGENT,
            Files("agent/packaging"),
            Files("agent/pbx-agent/tests"),
            Files("agent/opensource-agent/tests"),
            Files("e2e/*.rs"),
            Files("e2e/container"),
            Files("e2e/testcontainers"),
            Files("e2e/reference_portal/all-different.toml"),
            Files("xtask/src/dist.rs"),
            Files("xtask/src/test_hooks.rs"),
        ],
        subject: subjects::REAL_NODE,
        group: Nodes,
        minutes: 26,
        selection: WhenDue,
        min_count: 75,
        run: tiers::real_node,
    },
    Tier {
        name: "recordings",
        description: "the check-in agent and Manager match recordings of the originals (needs Docker)",
        inputs: &[
            COMMANDS,
            PORTAL,
            SITE_AGENT,
            External(tiers::RECORDINGS),
            Files("agent/packaging/opensource"),
            Files("e2e/python"),
            Files("e2e/container"),
            Files("docs/differences.md"),
        ],
        subject: subjects::RECORDINGS,
        group: Nodes,
        minutes: 4,
        selection: WhenDue,
        min_count: 380,
        run: tiers::recordings,
    },
    Tier {
        name: "main-job",
        description: "`loadgen run steady` ends in PASS",
        inputs: &[LOADGEN, Files("xtask/src/test/main_job.rs")],
        subject: EveryChange,
        group: Exclusive,
        minutes: 3,
        selection: Always,
        min_count: 5,
        run: main_job::check,
    },
    Tier {
        name: "dist",
        description: "the release workflow's files work in a clean Debian, and update the latest release (needs root and Docker)",
        inputs: EVERYTHING,
        subject: subjects::DIST,
        group: Alone,
        minutes: 180,
        selection: ByName,
        min_count: 6,
        run: dist::check,
    },
];

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn scheduled_workflows_name_every_tier_that_can_run_there() {
        let workflows = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.github/workflows");
        let mut commands = String::new();
        for entry in workflows.read_dir().unwrap() {
            let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
            if text.contains("- cron:") {
                let is_command =
                    |line: &&str| line.contains("xtask test") || line.starts_with("          - ");
                commands.extend(text.lines().filter(is_command));
            }
        }
        let missing: Vec<_> = TIERS
            .iter()
            .map(|tier| tier.name)
            .filter(|name| !commands.split(' ').any(|word| word == *name))
            .collect();
        // The first runs as `cargo test`. The others need cgroup v1, or files from outside the
        // repository.
        assert_eq!(
            missing,
            ["unit+behaviour", "kubelet", "kubelet-smoke", "recordings"]
        );
    }

    #[test]
    fn declared_paths_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for tier in TIERS {
            for input in tier.inputs {
                if let Files(path) | Program(path) = input {
                    assert!(
                        path.contains([':', '*']) || root.join(path).exists(),
                        "{}: {path}",
                        tier.name
                    );
                }
            }
        }
    }
}
