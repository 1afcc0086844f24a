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
pub(super) const DOC: Subject = Paths(&["*/lib.rs", "*/internal.rs", "*/deprecated.rs"]);
pub(super) const MANUAL: Subject = Paths(&[
    "*.md",
    "docs",
    "command-line",
    "*/cli.rs",
    "loadgen/src/help",
    "loadgen/console/src/options",
    "mock-portal/src/program",
    "xtask/src/manual",
]);
pub(super) const GIT_DEPENDENCY: Subject = Paths(&[
    "loadgen/api",
    "build-id",
    "Cargo.toml",
    "e2e/git-dependency",
    "docs/own-portal.md",
    "xtask/src/test/git_dependency",
]);
/// The dependencies, and the code that calls the operating system.
pub(super) const MACOS: Subject = Paths(&[
    "Cargo.lock",
    "agent/drive/src/files",
    "agent/drive/src/tcp",
    "loadgen/base/src/process",
    "loadgen/base/src/usage",
    "loadgen/console/src/interrupts",
    "mock-portal/src/serve",
]);
pub(super) const PYTHON_CLIENT: Subject = Paths(&[
    "protocol",
    "mock-portal",
    "release",
    "agent/core/src/pbx/release_review",
    "docs/openapi",
    "e2e/python",
    "e2e/release",
    "e2e/reference_portal/all-different.toml",
]);
pub(super) const BINSTALL: Subject = Paths(&[
    "loadgen/Cargo.toml",
    "mock-portal/Cargo.toml",
    "release/Cargo.toml",
    "xtask/src/dist",
    "e2e/release/conftest.py",
    "e2e/release/requirements.txt",
    "e2e/release/test_binstall.py",
]);
pub(super) const HOSTILE_REQUESTS: Subject =
    Paths(&["protocol", "mock-portal", "docs/openapi", "e2e/python"]);
pub(super) const OWN_PORTAL: Subject = Paths(&[
    "protocol",
    "redaction",
    "agent/drive",
    "agent/core/src/pbx/portal/enroll",
    "agent/core/src/pbx/portal/sync",
    "agent/program/src/simulate",
    "mock-portal/core",
    "mock-portal/src/proxy",
    "loadgen/src",
    "!loadgen/src/kubernetes",
    "!loadgen/src/screen",
    "loadgen/base",
    "!loadgen/base/src/process",
    "!loadgen/base/src/virtual_time",
    "loadgen/live",
    "loadgen/conformance",
    "!loadgen/conformance/src/agent",
    "loadgen/console",
    "record",
    "scenarios/src/search/capacity",
    "scenarios/src/checks/declarations",
    "scenarios/src/checks/response_checks",
    "docs/openapi",
    "e2e/reference_portal",
]);
pub(super) const TUTORIALS: Subject = Paths(&[
    "*.md",
    "scenarios",
    "record",
    "loadgen/src",
    "loadgen/console",
    "dashboards/report/src/compare",
    "agent/node/src/conditions",
    "*/status.rs",
    "agent/node/src/status",
    "mock-portal/src/node_services",
    "mock-portal/src/program/node",
    "xtask/src/test_agents",
    "e2e/reference_portal",
]);
pub(super) const FRONT_ENDS: Subject = Paths(&[
    "agent/drive/src/transport",
    "loadgen/base/src/evidence/capture",
    "loadgen/base/src/metrics/collector/clients",
    "record/src/recording/traffic/clients",
    "scenarios/src/scenario/client",
    "e2e/reference_portal/tests/front_ends.py",
    "e2e/reference_portal/tests/front_end_servers.py",
    "e2e/reference_portal/tests/go_client",
]);
pub(super) const FINDINGS: Subject = Paths(&[
    "record/src/recording/traffic/breakdown",
    "record/src/diagnosis",
    "record/src/recording/traffic/sent",
    "record/src/recording/traffic/series",
    "scenarios/src/evaluation/diagnosis",
    "scenarios/src/fault/periods",
    "e2e/reference_portal",
]);
pub(super) const OWN_AGENT: Subject = Paths(&[
    "protocol",
    "agent/core/src/backoff",
    "agent/core/src/pbx/portal/enroll",
    "agent/core/src/pbx/portal/pacing",
    "agent/core/src/pbx/portal/sync",
    "agent/drive",
    "!agent/drive/src/secrets",
    "mock-portal/core/src/fault",
    "mock-portal/src/tap",
    "mock-portal/src/wire",
    "loadgen/base/src/process",
    "loadgen/conformance/src/agent",
    "loadgen/fleet",
    "loadgen/live/src/agent/process",
    "loadgen/live/src/processes",
    "loadgen/src/conformance",
    "e2e/reference_agent",
]);
pub(super) const SHIPPED_SCENARIOS: Subject = Paths(&[
    "scenarios",
    "!scenarios/src",
    "!scenarios/Cargo.toml",
    "scenarios/src/shipped",
    "mock-portal/src/node_services",
    "loadgen/base/src/acceleration",
    "loadgen/base/src/process",
    "loadgen/fleet",
    "loadgen/live/src/agent/process",
    "loadgen/live/src/processes",
    "loadgen/src/agent_build",
    "xtask/src/test_agents",
    "e2e/reference_agent",
]);
pub(super) const DASHBOARDS: Subject = Paths(&[
    "dashboards",
    "record/src/catalogue",
    "record/src/presenting/exposition",
    "loadgen/src/metrics",
    "loadgen/src/screen",
    "mock-portal/src/control_api/page",
    "agent/node/src/conditions",
    "agent/node/src/textfile",
    "agent/program/src/monitoring",
    "loadgen/tests/fixtures",
    "docs/pictures",
    "e2e/dashboards",
]);
pub(super) const FUZZ: Subject = Paths(&[
    "protocol",
    "agent/core/src/checkin",
    "agent/node/src/checkin/records",
    "agent/node/src/checkin/settings",
    "agent/node/src/config",
    "agent/node/src/records",
    "agent/node/src/state",
    "fuzz",
    "xtask/src/fuzz",
]);
pub(super) const MUTANTS: Subject = Paths(&[
    "protocol",
    "agent/core",
    "mock-portal/core",
    "scenarios",
    "record/src/judging/invariant",
    "loadgen/sim",
    "loadgen/base/src/metrics",
    "loadgen/base/src/timeline",
    "loadgen/base/src/virtual_time",
    "xtask/src/mutants",
]);
pub(super) const CLUSTER: Subject = Paths(&[
    "protocol/src/pbx",
    "redaction",
    "agent/core/src/pbx",
    "agent/node/src/host",
    "!agent/node/src/host/boot",
    "agent/node/src/redact",
    "agent/program/src/snapshot",
    "loadgen/kubernetes",
    "loadgen/live/src/distributed",
    "loadgen/src/kubernetes",
    "mock-portal/src/kubernetes",
    "e2e/cluster",
]);
pub(super) const KUBELET: Subject = Paths(&[
    "agent/node/src/host/cluster",
    "agent/node/src/host/drain",
    "loadgen/kubernetes",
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
    "agent/core/src/pbx/operations/steps",
    "e2e/cluster/tests/kubelet",
]);
pub(super) const K3S: Subject = Paths(&[
    "agent/core/src/pbx/host/k3s",
    "agent/core/src/pbx/host/k3s_status",
    "agent/core/src/pbx/host/resolution",
    "agent/core/src/pbx/operations/steps/restore",
    "agent/core/src/pbx/operations/steps/servers",
    "agent/core/src/pbx/operations/steps/snapshot",
    "agent/core/src/pbx/operations/undo",
    "agent/core/src/pbx/operations/verification",
    "agent/node/src/host/backups",
    "agent/node/src/host/k3s",
    "agent/node/src/host/recovery",
    "agent/packaging",
    "e2e/cluster",
]);
/// What an upgrade runs on.
pub(super) const FIRMWARE_SMOKE: Subject = Paths(&[
    "protocol/src/pbx",
    "agent/core/src/pbx/operations/operate",
    "agent/node/src/host/download",
    "agent/node/src/host/node",
    "agent/node/src/host/systemd",
    "agent/program",
    "!agent/program/src/simulate",
    "e2e/firmware",
]);
pub(super) const FIRMWARE: Subject = Paths(&[
    "agent/core/src/pbx/host/boot",
    "agent/core/src/pbx/operations/steps/upgrade",
    "agent/core/src/pbx/release/uki",
    "agent/core/src/pbx/release/update",
    "agent/node/src/host/boot",
    "agent/node/src/host/updates",
    "agent/node/src/trust",
    "agent/node/src/uninstall",
    "agent/packaging",
    "!agent/packaging/opensource",
    "e2e/firmware",
]);
pub(super) const REAL_NODE: Subject = Paths(&[
    "protocol",
    "agent",
    "!agent/drive/src/secrets",
    "!agent/program/src/simulate",
    "mock-portal/src/node_services",
    "release",
    "docs/fleet.md",
    "dashboards/alerts.yml",
    "xtask/src/dist",
    "xtask/src/test_hooks",
    "e2e",
]);
pub(super) const RECORDINGS: Subject = Paths(&[
    "protocol/src/checkin",
    "agent/core/src/checkin",
    "agent/drive/src/http_manager",
    "agent/node/src/checkin",
    "agent/opensource",
    "agent/packaging",
    "mock-portal/core/src/manager",
    "docs/differences.md",
    "e2e",
]);
pub(super) const DIST: Subject = Paths(&[
    ".github/release",
    "Containerfile",
    "agent/opensource/build.rs",
    "agent/packaging",
    "agent/program/build.rs",
    "xtask/rustc/static.ld",
    "xtask/src/dist",
    "xtask/src/test/dist",
    "e2e/release",
]);
