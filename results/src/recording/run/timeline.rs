//! The timeline of a run: the scheduled steps and their outcomes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::command::CommandRun;
use protocol::string_enum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::micros::Micros;
use crate::base::text::grouped;

/// Maximum number of rejection reasons stored per step. All rejections are counted.
pub(crate) const REASONS_KEPT: usize = 20;

string_enum! {
    /// A state change that needs the target's cooperation. Faults need none.
    pub enum Capability ("capability") {
        /// Setting the desired state of a cluster.
        Document = "document",
        /// Queuing an operation and reading its state.
        Operation = "operation",
        /// Publishing a release.
        Release = "release",
        /// Verifying manifests, which needs the public release key.
        ReleaseKey = "release_key",
        /// Revoking an agent.
        Revoke = "revoke",
        /// Describing a site to a Manager.
        Site = "site",
        /// Restarting or resetting the portal.
        Restart = "restart",
        /// Running a command of the user's. Only a live run on one machine can.
        Command = "command",
    }
}

/// The capabilities that a target lacks, each with the remedy.
pub type Unavailable = BTreeMap<Capability, String>;

/// A timeline step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Step {
    /// The scheduled time, from the start of the run.
    pub due: Micros,
    /// A description of the step.
    pub what: String,
    /// The step's status.
    // The name is short for "what became of the step".
    pub became: StepStatus,
}

/// The status of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Became")]
pub enum StepStatus {
    /// Pending; in a finished run, never reached.
    // "To come" means pending.
    ToCome,
    /// Skipped because the external target cannot perform it.
    // "Left out" means skipped.
    LeftOut,
    /// Performed.
    Done(StepOutcome),
}

/// The outcome of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Done")]
pub struct StepOutcome {
    /// The completion time, from the start of the run.
    pub at: Micros,
    /// The number of targets: clusters, agents or portals.
    // The step was "meant" for this many targets, including those in `refused`.
    pub meant: u64,
    /// The number that the portal rejected.
    // "Refused" means rejected. The step was applied to `meant - refused` targets.
    pub refused: u64,
    /// Examples of rejection reasons, sorted by text.
    pub why: BTreeSet<String>,
    /// For a fault rule, its injection count at the end of the run, if known.
    // A fault rule "strikes" each time that it injects its fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub struck: Option<u64>,
    /// For a `command` step, which is done once its command has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Box<CommandRun>>,
}

impl Step {
    /// The outcome, if the step had completed by `now`.
    pub fn outcome_at(&self, now: Micros) -> Option<&StepOutcome> {
        match &self.became {
            StepStatus::Done(outcome) if outcome.at <= now => Some(outcome),
            StepStatus::Done(_) | StepStatus::ToCome | StepStatus::LeftOut => None,
        }
    }
}

impl StepOutcome {
    /// Creates an outcome for `targets` targets, with one reason for each rejection.
    pub fn new(at: Micros, targets: u64, rejections: impl IntoIterator<Item = String>) -> Self {
        let mut outcome = StepOutcome {
            at,
            meant: targets,
            refused: 0,
            why: BTreeSet::new(),
            struck: None,
            command: None,
        };
        for reason in rejections {
            outcome.refused += 1;
            outcome.why.insert(reason);
            outcome.truncate_reasons();
        }
        outcome
    }

    fn truncate_reasons(&mut self) {
        while self.why.len() > REASONS_KEPT {
            self.why.pop_last();
        }
    }

    fn add(&mut self, other: StepOutcome) {
        self.at = self.at.max(other.at);
        self.meant += other.meant;
        self.refused += other.refused;
        self.why.extend(other.why);
        self.struck = match (self.struck, other.struck) {
            (Some(ours), Some(theirs)) => Some(ours + theirs),
            (ours, theirs) => ours.or(theirs),
        };
        self.truncate_reasons();
    }
}

impl StepStatus {
    /// Whether the step had no effect: it was never reached, had no targets, was rejected for all
    /// targets, or is a fault that never triggered.
    pub fn had_no_effect(&self) -> bool {
        match self {
            StepStatus::ToCome => true,
            StepStatus::LeftOut => false,
            StepStatus::Done(outcome) => {
                outcome.struck == Some(0) || outcome.refused == outcome.meant
            }
        }
    }

    fn add(&mut self, other: StepStatus) {
        match (&mut *self, other) {
            (StepStatus::Done(ours), StepStatus::Done(theirs)) => ours.add(theirs),
            (StepStatus::ToCome | StepStatus::LeftOut, theirs @ StepStatus::Done(_)) => {
                *self = theirs;
            }
            (_, StepStatus::ToCome | StepStatus::LeftOut) => {}
        }
    }
}

/// Merges the outcomes of the same steps from another shard.
pub(crate) fn add(ours: &mut Vec<Step>, theirs: Vec<Step>) {
    let mut theirs = theirs.into_iter();
    for (ours, theirs) in ours.iter_mut().zip(&mut theirs) {
        ours.became.add(theirs.became);
    }
    // An older result has no timeline, so `ours` may be shorter.
    ours.extend(theirs);
}

impl fmt::Display for StepOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(command) = &self.command {
            return f.write_str(&command.describe());
        }
        let applied = self.meant.saturating_sub(self.refused);
        match (self.meant, self.refused) {
            (0, 0) => return f.write_str("done, but its share selected no agents"),
            (1, 0) => {
                f.write_str("done")?;
                return match self.struck {
                    None => Ok(()),
                    Some(0) => f.write_str(", never triggered"),
                    Some(1) => f.write_str(", triggered once"),
                    Some(injections) => write!(f, ", triggered {} times", grouped(injections)),
                };
            }
            (0 | 1, _) => f.write_str("rejected")?,
            (_, 0) => return write!(f, "applied to all {}", grouped(applied)),
            (targets, _) => write!(f, "applied to {} of {}", grouped(applied), grouped(targets))?,
        }
        let mut reasons = self.why.iter();
        if let Some(first) = reasons.next() {
            write!(f, ": {first}")?;
        }
        match reasons.len() {
            0 => Ok(()),
            more => write!(f, " (and {more} more)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome_of(at: u64, targets: u64, rejections: &[&str]) -> StepOutcome {
        let rejections = rejections.iter().map(|reason| (*reason).to_owned());
        StepOutcome::new(Micros::from_seconds(at), targets, rejections)
    }

    #[test]
    fn formats_step_outcomes() {
        let with_injections = |count| StepOutcome {
            struck: Some(count),
            ..outcome_of(1, 1, &[])
        };
        let rows = [
            (outcome_of(1, 1, &[]), "done"),
            (outcome_of(1, 1_000, &[]), "applied to all 1,000"),
            (
                outcome_of(1, 0, &[]),
                "done, but its share selected no agents",
            ),
            (outcome_of(1, 1, &["why"]), "rejected: why"),
            (with_injections(0), "done, never triggered"),
            (with_injections(1), "done, triggered once"),
            (with_injections(1_200), "done, triggered 1,200 times"),
            (
                outcome_of(1, 50, &["why", "why", "z"]),
                "applied to 47 of 50: why (and 1 more)",
            ),
        ];
        for (outcome, expected) in rows {
            assert_eq!(outcome.to_string(), expected);
        }
    }

    // The order does not matter, and a step is done if any shard has performed it.
    #[test]
    fn merges_shard_timelines() {
        let step = |status: StepStatus| Step {
            due: Micros::from_seconds(1),
            what: "it happens".to_owned(),
            became: status,
        };
        let one = vec![
            step(StepStatus::Done(outcome_of(2, 10, &["a"]))),
            step(StepStatus::ToCome),
        ];
        let other = vec![
            step(StepStatus::Done(outcome_of(3, 20, &["b", "b"]))),
            step(StepStatus::Done(outcome_of(4, 1, &[]))),
        ];
        let sum = vec![
            step(StepStatus::Done(outcome_of(3, 30, &["a", "b", "b"]))),
            other[1].clone(),
        ];
        for (ours, theirs) in [(&one, &other), (&other, &one)] {
            let mut ours = ours.clone();
            add(&mut ours, theirs.clone());
            assert_eq!(ours, sum);
            add(&mut ours, Vec::new());
            assert_eq!(ours, sum);
        }
        let mut empty = Vec::new();
        add(&mut empty, sum.clone());
        assert_eq!(empty, sum);
    }
}
