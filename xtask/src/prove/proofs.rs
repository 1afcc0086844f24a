//! What is proved: what the test command runs through a little of, run through all of it.

use crate::fuzz::TARGETS;
use crate::mutants::MUTANTS;
use crate::test::MEASURED;

/// Something that is run through much.
#[derive(Debug)]
pub(super) struct Proof {
    /// Its name on the command line.
    pub(super) name: &'static str,
    /// What it shows.
    pub(super) shows: &'static str,
    /// What is run.
    pub(super) by: By,
    /// What it is about: once that is another, it is to be proved anew.
    pub(super) about: &'static [&'static str],
    /// What it is run through: seeds, or mutants by their place in the matrix. None for a test that has no chance in it.
    pub(super) pieces: Option<Pieces>,
}

/// What is run.
#[derive(Debug)]
pub(super) enum By {
    /// A test.
    Test(Test),
    /// Each mutant, through all scenarios.
    Mutants,
    /// The true agents and the true portal, through all scenarios.
    Truth,
    /// Each target in `fuzz/`, for a minute.
    Fuzz,
    /// Each of the herds over real connections, for as long as it lasts.
    Live,
}

/// A test.
#[derive(Debug)]
pub(super) struct Test {
    /// How it is built.
    pub(super) profile: Profile,
    /// Its package, which alone is built for speed.
    pub(super) package: &'static str,
    /// Its target.
    pub(super) target: &'static str,
    /// Its name.
    pub(super) name: &'static str,
    /// Variables that it is run with, beside its seeds.
    pub(super) variable: Option<(&'static str, &'static str)>,
}

/// How a test is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Profile {
    /// For speed, where that saves more than another build takes.
    Release,
    /// As `cargo test` does it.
    Plain,
    /// With the program of a node that may die, as the tier `real-node`.
    Lab,
}

/// Pieces, and how they are parted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pieces {
    pub(super) all: u64,
    pub(super) a_part: u64,
}

/// A fleet in virtual time.
const SIMULATED: &[&str] = &[
    "protocol",
    "agent/core",
    "mock-portal/core",
    "loadgen/sim",
    "scenarios",
    "record",
    "Cargo.lock",
];
/// A program of a node, and the portal that it is tried with.
const NODE: &[&str] = &["protocol", "agent", "mock-portal", "Cargo.lock"];

/// The scenarios of `scenarios/herds/`, the longest first.
pub(super) const HERDS: &[&str] = &[
    "outage-1h",
    "outage-5m",
    "outage-30s",
    "power-cut",
    "wave-429",
];

/// All proofs.
pub(super) const PROOFS: &[Proof] = &[
    Proof {
        name: "crash-matrix",
        shows: "every operation ends correctly after a crash at any point, and another at any point of its recovery",
        by: By::Test(Test {
            profile: Profile::Release,
            package: "fleet-sim",
            target: "crash_matrix",
            name: "every_operation_survives_every_crash_and_second_crash_in_recovery",
            variable: Some(("PBX_LAB_MATRIX", "all")),
        }),
        about: SIMULATED,
        pieces: None,
    },
    Proof {
        name: "small-fleets",
        shows: "fleets of one to four agents recover from random faults, reproducibly",
        by: By::Test(Test {
            profile: Profile::Release,
            package: "fleet-sim",
            target: "simulation",
            name: "property::agents_recover_from_random_faults_reproducibly",
            variable: None,
        }),
        about: SIMULATED,
        pieces: Some(Pieces {
            all: 5_000,
            a_part: 1_250,
        }),
    },
    Proof {
        name: "mixed-fleets",
        shows: "50 agents in clusters of one to three servers violate no invariant in six hours of faults",
        by: By::Test(Test {
            profile: Profile::Release,
            package: "fleet-sim",
            target: "simulation",
            name: "mixed::mixed_fleet_survives_six_hours_of_faults",
            variable: None,
        }),
        about: SIMULATED,
        pieces: Some(Pieces {
            all: 2_000,
            a_part: 100,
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
    Proof {
        name: "live-herds",
        shows: "1,000 live agents meet the same peak limits, allowing for random variation",
        by: By::Live,
        about: &["agent/core", "loadgen/fleet"],
        pieces: Some(Pieces {
            all: HERDS.len() as u64,
            a_part: 1,
        }),
    },
    Proof {
        name: "power-cuts",
        shows: "a node keeps its acknowledged state through power cuts",
        by: By::Test(Test {
            profile: Profile::Lab,
            package: "pbx-agent",
            target: "node",
            name: "power::node_survives_power_loss",
            variable: Some(("PBX_LAB_CUTS", "30")),
        }),
        about: NODE,
        pieces: None,
    },
    node_lives(
        "deaths",
        "life::lifecycle_survives_crash_at_every_point",
        "pbx-agent recovers from a crash at every crash point, and from a second during recovery",
    ),
    node_lives(
        "failing-disks",
        "life::lifecycle_survives_disk_failure_at_every_step",
        "pbx-agent recovers from two disk failures at every step of replacing a file",
    ),
    site_lives(
        "site-deaths",
        "life::svc_6_host_survives_agent_crash_at_every_point",
        "opensource-agent recovers from a crash at every crash point, and from a second during recovery",
    ),
    site_lives(
        "site-disks",
        "life::svc_6_host_survives_disk_failure_at_every_step",
        "opensource-agent recovers from two disk failures at every step of replacing a file",
    ),
    Proof {
        name: "fuzz",
        shows: "fuzzing finds no failure in the parsers of external input",
        by: By::Fuzz,
        about: NODE,
        pieces: Some(Pieces {
            all: TARGETS.len() as u64,
            a_part: 1,
        }),
    },
    Proof {
        name: "mutants",
        shows: "each one-line defect is detected by the intended check, and by no unrelated one",
        by: By::Mutants,
        about: MEASURED,
        pieces: Some(Pieces {
            all: MUTANTS.len() as u64,
            a_part: 9,
        }),
    },
    Proof {
        name: "truth",
        shows: "the unmodified agent and portal pass the scenarios with every seed tried",
        by: By::Truth,
        about: MEASURED,
        pieces: Some(Pieces {
            all: 500,
            a_part: 50,
        }),
    },
];

/// A herd of `scenarios/herds/`, whole.
const fn herd(name: &'static str, shows: &'static str) -> Proof {
    Proof {
        name,
        shows,
        by: By::Test(Test {
            profile: Profile::Plain,
            package: "fleet",
            target: "herds",
            name: "agents_spread_their_retries_after_outage",
            variable: Some(("PBX_LAB_HERD", name)),
        }),
        about: MEASURED,
        pieces: None,
    }
}

/// Lives of a node with the real program, each with trouble at other visits of its points.
const fn node_lives(name: &'static str, test: &'static str, shows: &'static str) -> Proof {
    let pieces = Pieces { all: 12, a_part: 1 };
    lives(("pbx-agent", "node"), name, test, shows, pieces)
}

/// The same of a site's host.
const fn site_lives(name: &'static str, test: &'static str, shows: &'static str) -> Proof {
    let pieces = Pieces { all: 24, a_part: 3 };
    lives(("opensource-agent", "site"), name, test, shows, pieces)
}

const fn lives(
    (package, target): (&'static str, &'static str),
    name: &'static str,
    test: &'static str,
    shows: &'static str,
    pieces: Pieces,
) -> Proof {
    Proof {
        name,
        shows,
        by: By::Test(Test {
            profile: Profile::Lab,
            package,
            target,
            name: test,
            variable: None,
        }),
        about: NODE,
        pieces: Some(pieces),
    }
}

/// A piece of a proof, small enough to be run again when it was interrupted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Part {
    pub(super) proof: &'static Proof,
    /// The first piece, and how many.
    pub(super) pieces: Option<(u64, u64)>,
}

impl Part {
    /// Its name, and the name of the file that says it was done.
    pub(super) fn name(&self) -> String {
        match self.pieces {
            None => self.proof.name.to_owned(),
            Some((first, count)) => format!("{}-{first}-{}", self.proof.name, first + count - 1),
        }
    }
}

impl Proof {
    pub(super) fn parts(&'static self) -> Vec<Part> {
        let part = |pieces| Part {
            proof: self,
            pieces,
        };
        match self.pieces {
            None => vec![part(None)],
            Some(Pieces { all, a_part }) => (0..all.div_ceil(a_part))
                .map(|at| {
                    let first = at * a_part;
                    part(Some((first, a_part.min(all - first))))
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
    fn a_proof_has_a_name_of_its_own() {
        let names: BTreeSet<&str> = PROOFS.iter().map(|proof| proof.name).collect();
        assert_eq!(names.len(), PROOFS.len());
    }

    #[test]
    fn the_parts_of_a_proof_are_all_its_pieces_once() {
        static PROOF: Proof = Proof {
            name: "p",
            shows: "",
            by: By::Truth,
            about: &[],
            pieces: Some(Pieces {
                all: 25,
                a_part: 10,
            }),
        };
        let parts = PROOF.parts();
        let pieces: Vec<_> = parts.iter().filter_map(|part| part.pieces).collect();
        assert_eq!(pieces, [(0, 10), (10, 10), (20, 5)]);
        assert_eq!(parts[2].name(), "p-20-24");
    }
}
