//! The endings that do not come from the evaluation of a finished run.

use results::run::Panic;
use results::{Decision, Exit, RunResult};

use crate::reasons::Reasons;

/// Why a command ends without a result that it could evaluate or keep.
#[derive(Debug, Clone, Copy)]
pub enum Ending<'a> {
    /// The user stopped it. The text says when.
    Interrupted(&'a str),
    /// These preflight checks failed. There is at least one.
    NotStarted(&'a [String]),
    /// These panics, at least one, have made the measurements unreliable.
    GeneratorPanicked(&'a [Panic]),
    /// The thread that performs a live run panicked with this message.
    RunPanicked(&'a str),
    /// An engine or its simulation panicked with this message.
    SimulationPanicked(&'a str),
    /// The run passed for `reason`, but that cannot be inspected because of `error`.
    PassNotStored { error: &'a str, reason: &'a str },
    /// A single shard never passes, because only the merged result can.
    Shard(&'a RunResult),
}

impl Ending<'_> {
    pub fn decide(self) -> Decision {
        let mut reasons = Reasons::default();
        match self {
            Self::Interrupted(when) => reasons.push(Exit::Interrupted, when.to_owned()),
            Self::NotStarted(problems) => {
                for problem in problems {
                    reasons.push(Exit::Preflight, problem.clone());
                }
            }
            Self::GeneratorPanicked(panics) => add_panics(&mut reasons, panics),
            Self::RunPanicked(message) => {
                reasons.push(
                    Exit::Overloaded,
                    format!("the generator panicked: {message}"),
                );
            }
            Self::SimulationPanicked(message) => {
                reasons.push(Exit::Broken, format!("the simulation panicked: {message}"));
            }
            Self::PassNotStored { error, reason } => {
                reasons.push(Exit::Preflight, format!("{error}; {reason}"));
            }
            Self::Shard(result) => {
                add_panics(&mut reasons, &result.details.panics);
                if result.interrupted {
                    let message = "interrupted; the shard's result is partial";
                    reasons.push(Exit::Interrupted, message.to_owned());
                }
                let message = "this is one shard; evaluate all of them with `loadgen merge`";
                reasons.push(Exit::NoData, message.to_owned());
            }
        }

        // None of these endings is a pass, even if the caller has lost its cause.
        reasons.worst(|_| "problem").unwrap_or_else(|| Decision {
            exit: Exit::Preflight,
            reason: "the run ended for an unknown reason".to_owned(),
        })
    }
}

fn add_panics(reasons: &mut Reasons, panics: &[Panic]) {
    for panic in panics {
        reasons.push(Exit::Overloaded, panic.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_ending_is_a_pass() {
        let problems = ["no tokens".to_owned(), "no memory".to_owned()];
        let not_stored = Ending::PassNotStored {
            error: "disk full",
            reason: "1 expectation passed",
        };
        let rows = [
            (Ending::Interrupted("at 3 s"), 130, "at 3 s"),
            (
                Ending::NotStarted(&problems),
                4,
                "no tokens (and 1 more problem)",
            ),
            (
                Ending::NotStarted(&[]),
                4,
                "the run ended for an unknown reason",
            ),
            (
                Ending::SimulationPanicked("oops"),
                6,
                "the simulation panicked: oops",
            ),
            (not_stored, 4, "disk full; 1 expectation passed"),
        ];
        for (ending, code, reason) in rows {
            let decision = ending.decide();
            assert_eq!(decision.exit.code(), code, "{ending:?}");
            assert_eq!(decision.reason, reason);
        }
    }
}
