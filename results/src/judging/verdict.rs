//! The verdict and exit code of a run.
//!
//! Other crates find the problems of a run. The worst of them, by the precedence here, gives its
//! exit status.

use protocol::string_enum;

string_enum! {
    /// The result of a run or of one expectation.
    pub enum Verdict ("verdict") {
        /// The expectations were met.
        Pass = "pass",
        /// An expectation failed, or an invariant was violated.
        Fail = "fail",
        /// There was no data to evaluate.
        NoData = "no_data",
        /// The generator could not keep up, so the run is not evaluated.
        Overloaded = "overloaded",
        /// The run could not start or was interrupted.
        Aborted = "aborted",
        /// The run is in progress, and the result is not known until it ends.
        SoFar = "so_far",
        /// The expectation depends on a step that the target could not perform. Never the verdict
        /// of a whole run.
        Skipped = "skipped",
    }
}

string_enum! {
    /// The exit status of a command that runs a scenario.
    pub enum Exit ("exit") {
        /// 0: all expectations were met.
        Passed = "held",
        /// 1: an expectation failed.
        Failed = "not_held",
        /// 2: invalid arguments or an invalid scenario. Nothing ran.
        Usage = "usage",
        /// 3: the generator could not keep up.
        Overloaded = "overloaded",
        /// 4: the preflight check failed, or the portal never responded.
        Preflight = "preflight",
        /// 5: there was no data to evaluate.
        NoData = "nothing_to_judge",
        /// 6: inconsistent request counters, a violated invariant, or two agents with the same
        /// identity.
        // A "broken" invariant is a violated one. The verdict is FAIL, as for `Failed`.
        Broken = "broken",
        /// 130: the run was interrupted, and the report is partial.
        Interrupted = "interrupted",
    }
}

impl Exit {
    /// The process exit code.
    pub const fn code(self) -> u8 {
        match self {
            Exit::Passed => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::Overloaded => 3,
            Exit::Preflight => 4,
            Exit::NoData => 5,
            Exit::Broken => 6,
            Exit::Interrupted => 130,
        }
    }

    /// The status of a run whose problems have these statuses.
    pub fn worst(exits: impl IntoIterator<Item = Self>) -> Self {
        let exits: Vec<_> = exits.into_iter().collect();
        let worst = PRECEDENCE.into_iter().find(|exit| exits.contains(exit));
        worst.unwrap_or(Self::Passed)
    }

    /// The corresponding verdict, or `None` if nothing ran.
    pub const fn verdict(self) -> Option<Verdict> {
        match self {
            Exit::Passed => Some(Verdict::Pass),
            Exit::Failed | Exit::Broken => Some(Verdict::Fail),
            Exit::Overloaded => Some(Verdict::Overloaded),
            Exit::NoData => Some(Verdict::NoData),
            Exit::Preflight | Exit::Interrupted => Some(Verdict::Aborted),
            Exit::Usage => None,
        }
    }
}

impl Verdict {
    /// The verdict in upper case, as it starts the last line of output.
    pub const fn capitals(self) -> &'static str {
        match self {
            Verdict::Pass => "PASS",
            Verdict::Fail => "FAIL",
            Verdict::NoData => "NO_DATA",
            Verdict::Overloaded => "OVERLOADED",
            Verdict::Aborted => "ABORTED",
            Verdict::SoFar => "SO_FAR",
            Verdict::Skipped => "SKIPPED",
        }
    }
}

/// The exit status of a run, with its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub exit: Exit,
    /// A one-line reason.
    pub reason: String,
}

/// The exit statuses in order of precedence.
pub(crate) const PRECEDENCE: [Exit; 7] = [
    Exit::Interrupted,
    Exit::Usage,
    Exit::Preflight,
    Exit::Broken,
    Exit::Overloaded,
    Exit::Failed,
    Exit::NoData,
];

impl Decision {
    /// The verdict, or `None` if nothing ran.
    pub fn verdict(&self) -> Option<Verdict> {
        self.exit.verdict()
    }

    /// The last line of output: the verdict in upper case and the reason. Returns `None` if nothing
    /// ran.
    pub fn line(&self) -> Option<String> {
        let verdict = self.verdict()?.capitals();
        Some(format!("{verdict} {}", self.reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // All 128 combinations of problems give the documented exit code.
    // See https://github.com/grafana/k6/issues/1346
    #[test]
    fn exit_code_follows_precedence() {
        let table = [
            (Exit::Interrupted, 130, Some("ABORTED why")),
            (Exit::Usage, 2, None),
            (Exit::Preflight, 4, Some("ABORTED why")),
            (Exit::Broken, 6, Some("FAIL why")),
            (Exit::Overloaded, 3, Some("OVERLOADED why")),
            (Exit::Failed, 1, Some("FAIL why")),
            (Exit::NoData, 5, Some("NO_DATA why")),
        ];
        for bits in 0..128_u8 {
            let present = (0..7).filter(|index| bits & (1 << index) != 0);
            let rows: Vec<_> = present.map(|index| table[index]).collect();
            let decision = Decision {
                exit: Exit::worst(rows.iter().rev().map(|(exit, ..)| *exit)),
                reason: "why".to_owned(),
            };
            let passed = (Exit::Passed, 0, Some("PASS why"));
            let (_, code, line) = *rows.first().unwrap_or(&passed);
            assert_eq!(decision.exit.code(), code, "{rows:?}");
            assert_eq!(decision.line().as_deref(), line, "{rows:?}");
        }
    }

    // The serialized verdict matches the printed one, and round-trips.
    // See https://github.com/grafana/k6-docs/issues/30
    #[test]
    fn serialized_verdict_matches_printed_verdict() {
        for verdict in Verdict::ALL {
            let text = serde_json::to_string(verdict).unwrap();
            assert_eq!(text.trim_matches('"').to_uppercase(), verdict.capitals());
            assert_eq!(serde_json::from_str::<Verdict>(&text).unwrap(), *verdict);
        }
    }
}
