//! How far the shrinking and the confirmation of the differences have got.

use std::cell::Cell;
use std::fmt;

use results::pluralize;

/// The counts of all differences together, which are shrunk at the same time.
#[derive(Default)]
pub(super) struct Progress {
    differences: Cell<usize>,
    original_steps: Cell<usize>,
    removed_steps: Cell<usize>,
    attempts: Cell<usize>,
    /// The number of confirmations that have started.
    confirmations: Cell<usize>,
}

impl Progress {
    pub(super) fn start_shrinking(&self, steps: usize) {
        self.differences.update(|it| it + 1);
        self.original_steps.update(|it| it + steps);
    }

    pub(super) fn end_attempt(&self) {
        self.attempts.update(|it| it + 1);
    }

    pub(super) fn remove_steps(&self, steps: usize) {
        self.removed_steps.update(|it| it + steps);
    }

    pub(super) fn start_confirmation(&self) {
        self.confirmations.update(|it| it + 1);
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let differences = self.differences.get();
        let original = self.original_steps.get();
        match self.confirmations.get() {
            0 => write!(
                f,
                "model: shrinking {}: {} of {original} steps left after {}",
                pluralize(differences as u64, "difference"),
                original.saturating_sub(self.removed_steps.get()),
                pluralize(self.attempts.get() as u64, "attempt")
            ),
            number => write!(f, "model: confirming difference {number} of {differences}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_follows_the_work() {
        let progress = Progress::default();
        progress.start_shrinking(100);
        progress.start_shrinking(20);
        progress.end_attempt();
        progress.remove_steps(75);
        assert_eq!(
            progress.to_string(),
            "model: shrinking 2 differences: 45 of 120 steps left after 1 attempt"
        );
        progress.start_confirmation();
        assert_eq!(progress.to_string(), "model: confirming difference 1 of 2");
    }
}
