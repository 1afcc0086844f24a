//! The extended tests. Each runs in full a workload that `cargo xtask test` only samples.

use crate::fuzz::TARGETS;
use crate::mutants::MUTANTS;
use crate::test::PRODUCT_PATHS;

#[derive(Debug)]
pub(super) struct ExtendedTest {
    /// Its name on the command line.
    pub(super) name: &'static str,
    /// The property that the test demonstrates, for `--list`.
    pub(super) description: &'static str,
    pub(super) workload: Workload,
    /// The paths under test. A commit that changes them invalidates cached results.
    pub(super) paths: &'static [&'static str],
    /// The seeds, mutants or other cases to cover. `None` for a test that runs as a single part.
    pub(super) cases: Option<Cases>,
}

#[derive(Debug)]
pub(super) enum Workload {
    Test(CargoTest),
    /// Each mutant in all scenarios.
    Mutants,
    /// The unmodified agent and portal in all scenarios.
    Baseline,
    /// `loadgen explore` with each mutant, and without one.
    Explore,
    /// Each target in `xtask/fuzz/`, for a minute.
    Fuzz,
    /// Each scenario of `scenarios/herds/` in real time, over real connections.
    Live,
}

/// A test function in the workspace.
#[derive(Debug)]
pub(super) struct CargoTest {
    pub(super) profile: Profile,
    /// The only package that is built with [`Profile::Release`].
    pub(super) package: &'static str,
    pub(super) target: &'static str,
    /// The full test path, for `--exact`.
    pub(super) name: &'static str,
    /// An environment variable to set in addition to the seed range.
    pub(super) env_var: Option<(&'static str, &'static str)>,
}

/// How a test is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Profile {
    /// Optimized, for tests where the speedup outweighs the extra build.
    Release,
    /// The same as `cargo test`.
    Plain,
    /// With crash points in the agents, as in the `real-node` tier.
    Lab,
}

/// The number of cases, and how they are split into parts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cases {
    pub(super) total: u64,
    pub(super) per_part: u64,
}

/// The sources of a fleet in virtual time.
const SIMULATION_PATHS: &[&str] = &[
    "protocol",
    "agent/agent-core",
    "mock-portal/portal-core",
    "loadgen/fleet-sim",
    "scenarios",
    "results",
    "Cargo.lock",
];
/// The sources of the agents and of the portal that they are tested against.
const AGENT_PATHS: &[&str] = &["protocol", "agent", "mock-portal", "Cargo.lock"];

/// The scenarios of `scenarios/herds/`, the longest first.
pub(super) const HERDS: &[&str] = &[
    "outage-1h",
    "outage-5m",
    "outage-30s",
    "power-cut",
    "wave-429",
];

pub(super) const EXTENDED_TESTS: &[ExtendedTest] = &[
    ExtendedTest {
        name: "crash-matrix",
        description: "every operation ends correctly after a crash at any point, and another at any point of its recovery",
        workload: Workload::Test(CargoTest {
            profile: Profile::Release,
            package: "fleet-sim",
            target: "crash_matrix",
            name: "every_operation_survives_every_crash_and_second_crash_in_recovery",
            env_var: Some(("PBX_LAB_MATRIX", "all")),
        }),
        paths: SIMULATION_PATHS,
        cases: None,
    },
    ExtendedTest {
        name: "small-fleets",
        description: "fleets of one to four agents recover from random faults, reproducibly",
        workload: Workload::Test(CargoTest {
            profile: Profile::Release,
            package: "fleet-sim",
            target: "simulation",
            name: "property::agents_recover_from_random_faults_reproducibly",
            env_var: None,
        }),
        paths: SIMULATION_PATHS,
        cases: Some(Cases {
            total: 5_000,
            per_part: 500,
        }),
    },
    ExtendedTest {
        name: "mixed-fleets",
        description: "50 agents in clusters of one to three servers violate no invariant in six hours of faults",
        workload: Workload::Test(CargoTest {
            profile: Profile::Release,
            package: "fleet-sim",
            target: "simulation",
            name: "mixed::mixed_fleet_survives_six_hours_of_faults",
            env_var: None,
        }),
        paths: SIMULATION_PATHS,
        cases: Some(Cases {
            total: 2_000,
            per_part: 25,
        }),
    },
    herd(
        "outage-30s",
        "100,000 agents recover from a 30 s outage within a minute, peaking at no more than 3.5 times the steady rate",
    ),
    herd(
        "outage-5m",
        "100,000 agents recover from a five-minute outage, peaking at no more than 1.5 times the steady rate",
    ),
    herd(
        "outage-1h",
        "100,000 agents recover from a one-hour outage, peaking at no more than 1.5 times the steady rate",
    ),
    herd(
        "power-cut",
        "100,000 agents that boot together peak at no more than twice the steady rate",
    ),
    herd(
        "wave-429",
        "100,000 agents with the same Retry-After date peak at no more than 3 times the steady rate",
    ),
    ExtendedTest {
        name: "live-herds",
        description: "1,000 live agents meet the same peak limits, allowing for random variation",
        workload: Workload::Live,
        paths: &["agent/agent-core", "loadgen/fleet"],
        cases: Some(Cases {
            total: HERDS.len() as u64,
            per_part: 1,
        }),
    },
    ExtendedTest {
        name: "power-cuts",
        description: "a node keeps its acknowledged state through power cuts",
        workload: Workload::Test(CargoTest {
            profile: Profile::Lab,
            package: "pbx-agent",
            target: "node",
            name: "power::node_survives_power_loss",
            env_var: Some(("PBX_LAB_CUTS", "30")),
        }),
        paths: AGENT_PATHS,
        cases: None,
    },
    node_lifecycle(
        "deaths",
        "lifecycle::lifecycle_survives_crash_at_every_point",
        "pbx-agent recovers from a crash at every crash point, and from a second during recovery",
    ),
    node_lifecycle(
        "failing-disks",
        "lifecycle::lifecycle_survives_disk_failure_at_every_step",
        "pbx-agent recovers from two disk failures at every step of replacing a file",
    ),
    site_lifecycle(
        "site-deaths",
        "lifecycle::svc_6_host_survives_agent_crash_at_every_point",
        "opensource-agent recovers from a crash at every crash point, and from a second during recovery",
    ),
    site_lifecycle(
        "site-disks",
        "lifecycle::svc_6_host_survives_disk_failure_at_every_step",
        "opensource-agent recovers from two disk failures at every step of replacing a file",
    ),
    ExtendedTest {
        name: "fuzz",
        description: "fuzzing finds no failure in the parsers of external input",
        workload: Workload::Fuzz,
        paths: AGENT_PATHS,
        cases: Some(Cases {
            total: TARGETS.len() as u64,
            per_part: 1,
        }),
    },
    ExtendedTest {
        name: "mutants",
        description: "each one-line defect that ran is detected by the intended check, and by no unrelated one",
        workload: Workload::Mutants,
        paths: PRODUCT_PATHS,
        cases: Some(Cases {
            total: MUTANTS.len() as u64,
            per_part: 9,
        }),
    },
    ExtendedTest {
        name: "explore",
        description: "`loadgen explore` finds most one-line defects unaided, and nothing in the unmodified code",
        workload: Workload::Explore,
        paths: PRODUCT_PATHS,
        cases: None,
    },
    ExtendedTest {
        name: "truth",
        description: "the unmodified agent and portal pass the scenarios with every seed tried; a seed that a random fault misses is repeated with more agents",
        workload: Workload::Baseline,
        paths: PRODUCT_PATHS,
        cases: Some(Cases {
            total: 500,
            per_part: 5,
        }),
    },
];

/// A scenario of `scenarios/herds/` with its full fleet.
const fn herd(name: &'static str, description: &'static str) -> ExtendedTest {
    ExtendedTest {
        name,
        description,
        workload: Workload::Test(CargoTest {
            profile: Profile::Plain,
            package: "fleet",
            target: "runs",
            name: "herds::agents_spread_their_retries_after_outage",
            env_var: Some(("PBX_LAB_HERD", name)),
        }),
        paths: PRODUCT_PATHS,
        cases: None,
    }
}

/// A lifecycle test of the `pbx-agent` binary. Each seed injects faults at different visits to its
/// crash points.
const fn node_lifecycle(
    name: &'static str,
    test: &'static str,
    description: &'static str,
) -> ExtendedTest {
    let cases = Cases {
        total: 12,
        per_part: 1,
    };
    lifecycle("pbx-agent", "node", name, test, description, cases)
}

/// The same for `opensource-agent`.
const fn site_lifecycle(
    name: &'static str,
    test: &'static str,
    description: &'static str,
) -> ExtendedTest {
    let cases = Cases {
        total: 24,
        per_part: 3,
    };
    lifecycle("opensource-agent", "site", name, test, description, cases)
}

const fn lifecycle(
    package: &'static str,
    target: &'static str,
    name: &'static str,
    test: &'static str,
    description: &'static str,
    cases: Cases,
) -> ExtendedTest {
    ExtendedTest {
        name,
        description,
        workload: Workload::Test(CargoTest {
            profile: Profile::Lab,
            package,
            target,
            name: test,
            env_var: None,
        }),
        paths: AGENT_PATHS,
        cases: Some(cases),
    }
}

/// A slice of an extended test, small enough to repeat after an interruption.
#[derive(Debug, Clone, Copy)]
pub(super) struct Part {
    pub(super) test: &'static ExtendedTest,
    pub(super) cases: Option<CaseRange>,
}

/// The consecutive cases that one part covers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct CaseRange {
    pub(super) first: u64,
    pub(super) count: u64,
}

impl Part {
    /// The part's name, which also names its cache file.
    pub(super) fn name(&self) -> String {
        match self.cases {
            None => self.test.name.to_owned(),
            Some(CaseRange { first, count }) => {
                format!("{}-{first}-{}", self.test.name, first + count - 1)
            }
        }
    }
}

impl ExtendedTest {
    pub(super) fn parts(&'static self) -> Vec<Part> {
        let part = |cases| Part { test: self, cases };
        match self.cases {
            None => vec![part(None)],
            Some(Cases { total, per_part }) => (0..total.div_ceil(per_part))
                .map(|index| {
                    let first = index * per_part;
                    let count = per_part.min(total - first);
                    part(Some(CaseRange { first, count }))
                })
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique() {
        let names: BTreeSet<&str> = EXTENDED_TESTS.iter().map(|test| test.name).collect();
        assert_eq!(names.len(), EXTENDED_TESTS.len());
    }

    #[test]
    fn parts_cover_each_case_once() {
        static TEST: ExtendedTest = ExtendedTest {
            name: "p",
            description: "",
            workload: Workload::Baseline,
            paths: &[],
            cases: Some(Cases {
                total: 25,
                per_part: 10,
            }),
        };
        let parts = TEST.parts();
        let cases: Vec<_> = parts.iter().filter_map(|part| part.cases).collect();
        let range = |first, count| CaseRange { first, count };
        assert_eq!(cases, [range(0, 10), range(10, 10), range(20, 5)]);
        assert_eq!(parts[2].name(), "p-20-24");
    }
}
