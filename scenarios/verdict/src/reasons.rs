//! Words the reason of a verdict from the messages of its problems.

use results::{Decision, Exit, pluralize};

/// The messages of a run's problems, each with the exit status that it leads to.
#[derive(Debug, Default)]
pub(crate) struct Reasons(Vec<(Exit, String)>);

impl Reasons {
    pub(crate) fn push(&mut self, exit: Exit, message: String) {
        self.0.push((exit, message));
    }

    pub(crate) fn contains(&self, exit: Exit) -> bool {
        self.0.iter().any(|(other, _)| *other == exit)
    }

    /// The worst status, with its first message and the number of its other ones. `passed` is the
    /// number of expectations that a run without problems names.
    pub(crate) fn decide(&self, passed: u64) -> Decision {
        let noun = |exit| match exit {
            Exit::Failed => "failed expectation",
            _ => "problem",
        };
        self.worst(noun).unwrap_or_else(|| Decision {
            exit: Exit::Passed,
            reason: format!("{} passed", pluralize(passed, "expectation")),
        })
    }

    /// Like [`Self::decide`], but `noun` names the other messages, and a pass is `None`.
    pub(crate) fn worst(&self, noun: fn(Exit) -> &'static str) -> Option<Decision> {
        let exit = Exit::worst(self.0.iter().map(|(exit, _)| *exit));
        let mut messages = self.0.iter().filter(|(other, _)| *other == exit);
        let (_, first) = messages.next()?;
        let reason = match messages.count() {
            0 => first.clone(),
            1 => format!("{first} (and 1 more {})", noun(exit)),
            more => format!("{first} (and {more} more {}s)", noun(exit)),
        };
        Some(Decision { exit, reason })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_names_the_first_of_the_worst_and_counts_the_rest() {
        let mut reasons = Reasons::default();
        let line = |reasons: &Reasons| reasons.decide(1).line().unwrap();
        assert_eq!(line(&reasons), "PASS 1 expectation passed");

        reasons.push(Exit::NoData, "no syncs".to_owned());
        for message in ["p99", "share", "count"] {
            reasons.push(Exit::Failed, message.to_owned());
        }
        assert_eq!(line(&reasons), "FAIL p99 (and 2 more failed expectations)");
    }
}
