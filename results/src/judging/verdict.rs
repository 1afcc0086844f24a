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
        // An expectation "holds" if it passes, so this is the status of a PASS.
        Held = "held",
        /// 1: an expectation failed.
        // "Not held" means failed.
        NotHeld = "not_held",
        /// 2: invalid arguments or an invalid scenario. Nothing ran.
        Usage = "usage",
        /// 3: the generator could not keep up.
        Overloaded = "overloaded",
        /// 4: the preflight check failed, or the portal never responded.
        Preflight = "preflight",
        /// 5: there was no data to evaluate.
        // To "judge" is to evaluate. This is the status of NO_DATA.
        NothingToJudge = "nothing_to_judge",
        /// 6: inconsistent request counters, a violated invariant, or two agents with the same
        /// identity.
        // A "broken" invariant is a violated one. The verdict is FAIL, as for `NotHeld`.
        Broken = "broken",
        /// 130: the run was interrupted, and the report is partial.
        Interrupted = "interrupted",
    }
}

impl Exit {
    /// The process exit code.
    pub const fn code(self) -> u8 {
        match self {
            Exit::Held => 0,
            Exit::NotHeld => 1,
            Exit::Usage => 2,
            Exit::Overloaded => 3,
            Exit::Preflight => 4,
            Exit::NothingToJudge => 5,
            Exit::Broken => 6,
            Exit::Interrupted => 130,
        }
    }

    /// The status of a run whose problems have these statuses.
    pub fn worst(exits: impl IntoIterator<Item = Self>) -> Self {
        let exits: Vec<_> = exits.into_iter().collect();
        let worst = PRECEDENCE.into_iter().find(|exit| exits.contains(exit));
        worst.unwrap_or(Self::Held)
    }

    /// The corresponding verdict, or `None` if nothing ran.
    pub const fn verdict(self) -> Option<Verdict> {
        match self {
            Exit::Held => Some(Verdict::Pass),
            Exit::NotHeld | Exit::Broken => Some(Verdict::Fail),
            Exit::Overloaded => Some(Verdict::Overloaded),
            Exit::NothingToJudge => Some(Verdict::NoData),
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

/// The problems found in a run, as human-readable messages. A run without any has passed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Findings {
    /// The cause and time of an interruption.
    pub interrupted: Vec<String>,
    /// Errors in the arguments or the scenario.
    pub usage: Vec<String>,
    /// Failed preflight checks, or a portal that never responded.
    pub preflight: Vec<String>,
    /// Violated invariants.
    pub broken: Vec<String>,
    /// Signs that the generator could not keep up.
    pub overloaded: Vec<String>,
    /// Failed expectations.
    pub not_held: Vec<String>,
    /// Checks that lacked the data to be evaluated.
    pub no_data: Vec<String>,
    /// The number of expectations that passed, which the reason for a pass includes.
    pub held: u64,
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
    Exit::NotHeld,
    Exit::NothingToJudge,
];

/// Selects the exit status. With several kinds of finding, the precedence is 130, 2, 4, 6, 3, 1, 5.
pub fn decide(findings: &Findings) -> Decision {
    decide_counting(findings, |exit| match exit {
        Exit::NotHeld => "failed expectation",
        _ => "problem",
    })
}

/// Like [`decide`], for the findings of several runs; see [`Findings::add`].
pub fn decide_runs(findings: &Findings) -> Decision {
    decide_counting(findings, |_| "such run")
}

/// The reason is the first finding, followed by the number of the others, which `noun` names.
fn decide_counting(findings: &Findings, noun: fn(Exit) -> &'static str) -> Decision {
    for exit in PRECEDENCE {
        if let [first, rest @ ..] = findings.messages_for(exit) {
            let reason = match rest.len() {
                0 => first.clone(),
                1 => format!("{first} (and 1 more {})", noun(exit)),
                more => format!("{first} (and {more} more {}s)", noun(exit)),
            };
            return Decision { exit, reason };
        }
    }
    let reason = match findings.held {
        1 => "1 expectation passed".to_owned(),
        passed => format!("{passed} expectations passed"),
    };
    Decision {
        exit: Exit::Held,
        reason,
    }
}

impl Findings {
    /// Adds the decision for one of several runs, prefixed with the run's name.
    pub fn add(&mut self, run: &str, decision: &Decision) {
        self.push(decision.exit, format!("{run}: {}", decision.reason));
    }

    /// Adds a message that leads to `exit`. A pass is only counted.
    pub fn push(&mut self, exit: Exit, message: String) {
        let messages = match exit {
            Exit::Held => {
                self.held += 1;
                return;
            }
            Exit::Interrupted => &mut self.interrupted,
            Exit::Usage => &mut self.usage,
            Exit::Preflight => &mut self.preflight,
            Exit::Broken => &mut self.broken,
            Exit::Overloaded => &mut self.overloaded,
            Exit::NotHeld => &mut self.not_held,
            Exit::NothingToJudge => &mut self.no_data,
        };
        messages.push(message);
    }

    fn messages_for(&self, exit: Exit) -> &[String] {
        match exit {
            Exit::Held => &[],
            Exit::Interrupted => &self.interrupted,
            Exit::Usage => &self.usage,
            Exit::Preflight => &self.preflight,
            Exit::Broken => &self.broken,
            Exit::Overloaded => &self.overloaded,
            Exit::NotHeld => &self.not_held,
            Exit::NothingToJudge => &self.no_data,
        }
    }
}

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

    /// Builds findings with one flag per list, in the order 130, 2, 4, 6, 3, 1, 5.
    fn findings(flags: [bool; 7]) -> Findings {
        let list = |index: usize, text: &str| {
            if flags[index] {
                vec![text.to_owned()]
            } else {
                Vec::new()
            }
        };
        Findings {
            interrupted: list(0, "interrupted"),
            usage: list(1, "usage"),
            preflight: list(2, "preflight"),
            broken: list(3, "broken"),
            overloaded: list(4, "overloaded"),
            not_held: list(5, "not held"),
            no_data: list(6, "no data"),
            held: 3,
        }
    }

    // All 128 combinations of findings give the documented exit code.
    // See https://github.com/grafana/k6/issues/1346
    #[test]
    fn exit_code_follows_precedence() {
        let table = [
            (130, Some("ABORTED interrupted")),
            (2, None),
            (4, Some("ABORTED preflight")),
            (6, Some("FAIL broken")),
            (3, Some("OVERLOADED overloaded")),
            (1, Some("FAIL not held")),
            (5, Some("NO_DATA no data")),
        ];
        for bits in 0..128_u8 {
            let flags: [bool; 7] = std::array::from_fn(|index| bits & (1 << index) != 0);
            let decision = decide(&findings(flags));
            let (code, line) = match flags.iter().position(|is_set| *is_set) {
                Some(first) => table[first],
                None => (0, Some("PASS 3 expectations passed")),
            };
            assert_eq!(decision.exit.code(), code, "{flags:?}");
            assert_eq!(decision.line().as_deref(), line, "{flags:?}");
        }
    }

    #[test]
    fn worst_of_several_runs_wins() {
        let mut findings = Findings::default();
        for (run, exit) in [
            ("1", Exit::Held),
            ("2", Exit::NothingToJudge),
            ("3", Exit::NotHeld),
            ("4", Exit::NotHeld),
            ("5", Exit::Held),
        ] {
            let reason = "why".to_owned();
            findings.add(run, &Decision { exit, reason });
        }
        assert_eq!(findings.held, 2);
        let decision = decide_runs(&findings);
        assert_eq!(
            decision.line().unwrap(),
            "FAIL 3: why (and 1 more such run)"
        );
        for exit in PRECEDENCE {
            let mut findings = Findings::default();
            let reason = "why".to_owned();
            findings.add("1", &Decision { exit, reason });
            assert_eq!(decide(&findings).exit, exit);
        }
    }

    #[test]
    fn reason_names_first_finding_and_counts_rest() {
        let decision = decide(&Findings {
            not_held: vec!["p99".to_owned(), "share".to_owned(), "count".to_owned()],
            ..Findings::default()
        });
        assert_eq!(
            decision.line().unwrap(),
            "FAIL p99 (and 2 more failed expectations)"
        );
        let one = decide(&Findings {
            held: 1,
            ..Findings::default()
        });
        assert_eq!(one.line().unwrap(), "PASS 1 expectation passed");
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
