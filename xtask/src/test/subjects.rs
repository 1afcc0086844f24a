//! What each tier exists to test.
//!
//! A tier's inputs are all that its programs link, so nearly every change makes it due. Its subject
//! is the part of those inputs in which it finds faults that cheaper tests miss, and its own tests.

use self::Subject::Paths;

/// The inputs whose change selects a tier for `--changed`.
#[derive(Debug, Clone, Copy)]
pub(super) enum Subject {
    /// All of its inputs, and it is selected even if they have not changed.
    EveryChange,
    /// All of its inputs.
    Inputs,
    /// Each pattern is a file, a directory together with the Rust file of the same name, or `*` and
    /// the end of a path. A leading `!` excludes. The last pattern that matches decides.
    Paths(&'static [&'static str]),
}

impl Subject {
    /// Whether `file`, if it is an input of the tier, belongs to its subject.
    pub(super) fn contains(self, file: &str) -> bool {
        match self {
            Self::EveryChange | Self::Inputs => true,
            Paths(_) => self.including_pattern(file).is_some(),
        }
    }

    /// Whether it contains `file` because of its location. A tier that checks all code tests no
    /// directory in particular.
    pub(super) fn names(self, file: &str) -> bool {
        self.including_pattern(file)
            .is_some_and(|it| !it.starts_with('*'))
    }

    pub(super) fn patterns(self) -> &'static [&'static str] {
        match self {
            Self::EveryChange | Self::Inputs => &[],
            Paths(patterns) => patterns,
        }
    }

    fn including_pattern(self, file: &str) -> Option<&'static str> {
        self.patterns()
            .iter()
            .copied()
            .rfind(|pattern| matches(pattern, file))
            .filter(|pattern| !pattern.starts_with('!'))
    }
}

/// Ignores a leading `!`.
pub(super) fn matches(pattern: &str, file: &str) -> bool {
    let pattern = pattern.trim_start_matches('!');
    match pattern.strip_prefix('*') {
        Some(end) => file.ends_with(end),
        None => file
            .strip_prefix(pattern)
            .is_some_and(|rest| matches!(rest, "" | ".rs") || rest.starts_with('/')),
    }
}

/// The files that decide which items are visible, and so can be linked.
pub(super) const DOC: Subject = Paths(&["*/lib.rs"]);
pub(super) const MANUAL: Subject = Paths(&[
    "*.md",
    "docs",
    "support/command-line",
    "*/cli.rs",
    "loadgen/src/help",
    "loadgen/fleet-cli/src/options",
    "mock-portal/src/program",
    "xtask/src/manual",
]);
pub(super) const GIT_DEPENDENCY: Subject = Paths(&[
    "loadgen/load-test",
    "support/build-id",
    "Cargo.toml",
    "e2e/git-dependency",
    "docs/own-portal.md",
    "xtask/src/test/git_dependency",
]);
/// The dependencies, and the code that calls the operating system.
pub(super) const MACOS: Subject = Paths(&[
    "Cargo.lock",
    "agent/agent-drive/src/files",
    "agent/agent-drive/src/tcp",
    "loadgen/fleet/src/process",
    "loadgen/fleet/src/usage",
    "loadgen/fleet-cli/src/interrupts",
    "mock-portal/src/serve",
]);
pub(super) const PYTHON_CLIENT: Subject = Paths(&[
    "protocol",
    "mock-portal",
    "agent/pbx-release",
    "agent/agent-core/src/pbx/release_review",
    "docs/openapi",
    "e2e/python",
    "e2e/release",
    "e2e/reference_portal/all-different.toml",
]);
pub(super) const BINSTALL: Subject = Paths(&[
    "loadgen/Cargo.toml",
    "mock-portal/Cargo.toml",
    "agent/pbx-release/Cargo.toml",
    "xtask/src/dist",
    "e2e/release/conftest.py",
    "e2e/release/requirements.txt",
    "e2e/release/test_binstall.py",
]);
pub(super) const HOSTILE_REQUESTS: Subject =
    Paths(&["protocol", "mock-portal", "docs/openapi", "e2e/python"]);
pub(super) const OWN_PORTAL: Subject = Paths(&[
    "protocol",
    "support/redaction",
    "agent/agent-drive",
    "agent/agent-core/src/pbx/portal/enroll",
    "agent/agent-core/src/pbx/portal/sync",
    "agent/pbx-agent/src/simulate",
    "mock-portal/portal-core",
    "mock-portal/src/proxy",
    "loadgen/src",
    "!loadgen/src/kubernetes",
    "!loadgen/src/screen",
    "loadgen/fleet",
    "!loadgen/fleet/src/process",
    "!loadgen/fleet/src/virtual_time",
    "loadgen/fleet-conformance",
    "!loadgen/fleet-conformance/src/agent",
    "loadgen/fleet-cli",
    "results",
    "scenarios/verdict/src/search/capacity",
    "scenarios/scenario/src/checks/declarations",
    "scenarios/scenario/src/checks/response_checks",
    "docs/openapi",
    "e2e/reference_portal",
]);
pub(super) const TUTORIALS: Subject = Paths(&[
    "*.md",
    "scenarios",
    "results",
    "loadgen/src",
    "loadgen/fleet-cli",
    "dashboards/report/src/compare",
    "agent/agent-node/src/conditions",
    "*/status.rs",
    "agent/agent-node/src/status",
    "mock-portal/src/node_services",
    "mock-portal/src/program/node",
    "xtask/src/test_agents",
    "e2e/reference_portal",
]);
pub(super) const FRONT_ENDS: Subject = Paths(&[
    "agent/agent-drive/src/transport",
    "loadgen/fleet/src/evidence/capture",
    "loadgen/fleet/src/metrics/collector/clients",
    "results/src/recording/traffic/clients",
    "scenarios/scenario/src/scenario/client",
    "e2e/reference_portal/tests/front_ends.py",
    "e2e/reference_portal/tests/front_end_servers.py",
    "e2e/reference_portal/tests/go_client",
]);
pub(super) const FINDINGS: Subject = Paths(&[
    "results/src/recording/traffic/breakdown",
    "results/src/diagnosis",
    "results/src/recording/traffic/sent",
    "results/src/recording/traffic/series",
    "scenarios/verdict/src/evaluation/diagnosis",
    "scenarios/scenario/src/fault/periods",
    "e2e/reference_portal",
]);
pub(super) const OWN_AGENT: Subject = Paths(&[
    "protocol",
    "agent/agent-core/src/backoff",
    "agent/agent-core/src/pbx/portal/enroll",
    "agent/agent-core/src/pbx/portal/pacing",
    "agent/agent-core/src/pbx/portal/sync",
    "agent/agent-drive",
    "!agent/agent-drive/src/secrets",
    "mock-portal/portal-core/src/fault",
    "mock-portal/src/tap",
    "mock-portal/src/wire",
    "loadgen/fleet/src/process",
    "loadgen/fleet-conformance/src/agent",
    "loadgen/fleet-conformance/src/process_run",
    "loadgen/fleet/src/live/agent/process",
    "loadgen/fleet/src/live/processes",
    "loadgen/src/conformance",
    "e2e/reference_agent",
]);
pub(super) const SHIPPED_SCENARIOS: Subject = Paths(&[
    "scenarios",
    "!scenarios/scenario",
    "!scenarios/verdict",
    "scenarios/scenario/src/shipped",
    "mock-portal/src/node_services",
    "loadgen/fleet/src/acceleration",
    "loadgen/fleet/src/process",
    "loadgen/fleet-conformance/src/process_run",
    "loadgen/fleet/src/live/agent/process",
    "loadgen/fleet/src/live/processes",
    "loadgen/src/agent_build",
    "xtask/src/test_agents",
    "e2e/reference_agent",
]);
pub(super) const DASHBOARDS: Subject = Paths(&[
    "dashboards",
    "results/src/catalogue",
    "results/src/presenting/exposition",
    "loadgen/src/metrics",
    "loadgen/src/screen",
    "mock-portal/src/control_api/page",
    "agent/agent-node/src/conditions",
    "agent/agent-node/src/textfile",
    "agent/pbx-agent/src/monitoring",
    "loadgen/tests/fixtures",
    "docs/pictures",
    "e2e/dashboards",
]);
pub(super) const FUZZ: Subject = Paths(&[
    "protocol",
    "agent/agent-core/src/checkin",
    "agent/agent-node/src/checkin/records",
    "agent/agent-node/src/checkin/settings",
    "agent/agent-node/src/config",
    "agent/agent-node/src/records",
    "agent/agent-node/src/state",
    "xtask/fuzz",
    "xtask/src/fuzz",
]);
pub(super) const MUTANTS: Subject = Paths(&[
    "protocol",
    "agent/agent-core",
    "mock-portal/portal-core",
    "scenarios",
    "results/src/judging/invariant",
    "loadgen/fleet-sim",
    "loadgen/fleet/src/metrics",
    "loadgen/fleet/src/timeline",
    "loadgen/fleet/src/virtual_time",
    "xtask/src/mutants",
]);
pub(super) const CLUSTER: Subject = Paths(&[
    "protocol/src/pbx",
    "support/redaction",
    "agent/agent-core/src/pbx",
    "agent/agent-node/src/host",
    "!agent/agent-node/src/host/boot",
    "agent/agent-node/src/redact",
    "agent/pbx-agent/src/snapshot",
    "loadgen/fleet-kubernetes",
    "loadgen/fleet/src/live/distributed",
    "loadgen/src/kubernetes",
    "mock-portal/src/kubernetes",
    "e2e/cluster",
]);
pub(super) const KUBELET: Subject = Paths(&[
    "agent/agent-node/src/host/cluster",
    "agent/agent-node/src/host/drain",
    "loadgen/fleet-kubernetes",
    "loadgen/src/kubernetes",
    "e2e/cluster",
    "!e2e/cluster/tests",
    "e2e/cluster/tests/conftest.py",
    "e2e/cluster/tests/kubelet",
    "e2e/cluster/tests/lab.py",
    "e2e/cluster/tests/load_user.py",
    "e2e/cluster/tests/node.py",
]);
/// The steps that call a drain.
pub(super) const KUBELET_SMOKE: Subject = Paths(&[
    "agent/agent-core/src/pbx/operations/steps",
    "e2e/cluster/tests/kubelet",
]);
pub(super) const K3S: Subject = Paths(&[
    "agent/agent-core/src/pbx/host/k3s",
    "agent/agent-core/src/pbx/host/k3s_status",
    "agent/agent-core/src/pbx/host/resolution",
    "agent/agent-core/src/pbx/operations/steps/restore",
    "agent/agent-core/src/pbx/operations/steps/servers",
    "agent/agent-core/src/pbx/operations/steps/snapshot",
    "agent/agent-core/src/pbx/operations/undo",
    "agent/agent-core/src/pbx/operations/verification",
    "agent/agent-node/src/host/backups",
    "agent/agent-node/src/host/k3s",
    "agent/agent-node/src/host/recovery",
    "agent/packaging",
    "e2e/cluster",
]);
/// What an upgrade runs on.
pub(super) const FIRMWARE_SMOKE: Subject = Paths(&[
    "protocol/src/pbx",
    "agent/agent-core/src/pbx/operations/operate",
    "agent/agent-node/src/host/download",
    "agent/agent-node/src/host/node",
    "agent/agent-node/src/host/systemd",
    "agent/pbx-agent",
    "!agent/pbx-agent/src/simulate",
    "e2e/firmware",
]);
pub(super) const FIRMWARE: Subject = Paths(&[
    "agent/agent-core/src/pbx/host/boot",
    "agent/agent-core/src/pbx/operations/steps/upgrade",
    "agent/agent-core/src/pbx/release/uki",
    "agent/agent-core/src/pbx/release/update",
    "agent/agent-node/src/host/boot",
    "agent/agent-node/src/host/updates",
    "agent/agent-node/src/trust",
    "agent/agent-node/src/uninstall",
    "agent/packaging",
    "!agent/packaging/opensource",
    "e2e/firmware",
]);
pub(super) const REAL_NODE: Subject = Paths(&[
    "protocol",
    "agent",
    "!agent/agent-drive/src/secrets",
    "!agent/pbx-agent/src/simulate",
    "mock-portal/src/node_services",
    "agent/pbx-release",
    "docs/fleet.md",
    "dashboards/alerts.yml",
    "xtask/src/dist",
    "xtask/src/test_hooks",
    "e2e",
]);
pub(super) const RECORDINGS: Subject = Paths(&[
    "protocol/src/checkin",
    "agent/agent-core/src/checkin",
    "agent/agent-drive/src/http_manager",
    "agent/agent-node/src/checkin",
    "agent/opensource-agent",
    "agent/packaging",
    "mock-portal/portal-core/src/manager",
    "docs/differences.md",
    "e2e",
]);
pub(super) const DIST: Subject = Paths(&[
    ".github/release",
    "Containerfile",
    "agent/opensource-agent/build.rs",
    "agent/packaging",
    "agent/pbx-agent/build.rs",
    "xtask/rustc/static.ld",
    "xtask/src/dist",
    "xtask/src/test/dist",
    "e2e/release",
]);
