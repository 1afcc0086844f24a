//! The verdict on the runs of one scenario with a range of seeds.

use results::{Decision, Exit, pluralize};

use crate::reasons::Reasons;

/// The decisions of the seeds that have finished.
#[derive(Debug, Default)]
pub struct SeedDecisions {
    reasons: Reasons,
    passed: u64,
}

impl SeedDecisions {
    pub fn add(&mut self, seed: u64, decision: &Decision) {
        if decision.exit == Exit::Passed {
            self.passed += 1;
        } else {
            let message = format!("seed {seed}: {}", decision.reason);
            self.reasons.push(decision.exit, message);
        }
    }

    /// The number of seeds that passed.
    pub fn passed(&self) -> u64 {
        self.passed
    }

    /// Records that the remaining seeds will not run. `progress` says how far they got.
    pub fn interrupt(&mut self, progress: &str) {
        let message = format!("interrupted: {progress}");
        self.reasons.push(Exit::Interrupted, message);
    }

    pub fn decide(&self) -> Decision {
        self.reasons
            .worst(|_| "such run")
            .unwrap_or_else(|| Decision {
                exit: Exit::Passed,
                reason: format!("{} passed", pluralize(self.passed, "seed")),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worst_seed_decides() {
        let mut seeds = SeedDecisions::default();
        let exits = [
            Exit::Passed,
            Exit::NoData,
            Exit::Failed,
            Exit::Failed,
            Exit::Passed,
        ];
        for (seed, exit) in (1..).zip(exits) {
            let reason = "why".to_owned();
            seeds.add(seed, &Decision { exit, reason });
        }
        assert_eq!(seeds.passed(), 2);
        let line = seeds.decide().line().unwrap();
        assert_eq!(line, "FAIL seed 3: why (and 1 more such run)");
    }
}
