//! The steps of a sequence, and their text form for `--steps`.

use std::fmt;
use std::str::FromStr;

pub(super) const CLUSTERS: usize = 2;
pub(super) const NODES_PER_CLUSTER: usize = 16;
/// The first node of the second cluster, which has the name of the first cluster's.
pub(super) const NEIGHBOUR: usize = NODES_PER_CLUSTER;
const REPLAYED_STEPS_MAX: usize = 5_000;

macro_rules! actions {
    ($($(#[$doc:meta])* $action:ident = $name:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Action { $($(#[$doc])* $action),* }

        pub(super) const ACTIONS: &[(Action, &str)] = &[$((Action::$action, $name)),*];
    };
}

// Shrinking relies on related actions being adjacent.
actions! {
    Enroll = "enroll",
    /// Enrolls with a used token and other keys.
    ReuseToken = "reuse-token",
    /// A new node enrolls and syncs.
    Join = "join",
    Sync = "sync",
    /// Syncs as the leader.
    Lead = "lead",
    /// Syncs after a restart of the agent, which numbers its reports from 1 again.
    Reboot = "reboot",
    Manifest = "manifest",
    Rotate = "rotate",
    RotateAgain = "rotate-again",
    NewKey = "new-key",
    RetiredKey = "retired-key",
    /// Reports steps of the cluster's first unfinished operation.
    Progress = "progress",
    /// Sends an event before the ones that precede it.
    Gap = "gap",
    /// Sends acknowledged events again.
    Resend = "resend",
    /// Sends another event under an acknowledged number.
    Contradict = "contradict",
    Finish = "finish",
    Fail = "fail",
    Refuse = "refuse",
    Unsupported = "unsupported",
    /// Sends final events for operations that are not the node's.
    Misdirect = "misdirect",
    /// Sends an accepted request again, with its signature.
    Replay = "replay",
    Document = "document",
    /// Changes one field of the document.
    Edit = "edit",
    /// Switches an add-on, or changes or removes one of its options.
    EditAddon = "edit-addon",
    /// Sets the document before the current one again.
    Revert = "revert",
    /// Sets the current document again.
    Keep = "keep",
    /// Sets the second cluster's document.
    Copy = "copy",
    Queue = "queue",
    QueueForLeader = "queue-leader",
    /// Queues a copy of the cluster's last operation.
    QueueAgain = "queue-again",
    Revoke = "revoke",
    /// A new server enrolls under the name of a revoked one.
    Replace = "replace",
    Publish = "publish",
    /// Publishes other content under an existing version.
    Republish = "republish",
    /// Lets a used and an unused token expire.
    Expire = "expire",
    /// Deletes the second cluster. Its next step creates it again.
    Delete = "delete",
    Restart = "restart",
    /// Reads the node's report and the cluster's current operations through the adapter.
    Inspect = "inspect",
    /// Reads all reports and operations.
    Audit = "audit",
}

/// One action of an agent or the adapter. A step that does not apply is skipped, so every sequence
/// is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) action: Action,
    /// Counts through the nodes of all clusters.
    pub(super) node: usize,
    /// The seed of the step's choices and content.
    pub(super) value: u32,
    /// Selects an alteration of the request.
    pub(super) alteration: Option<u32>,
}

impl Step {
    /// Whether only a faulty or hostile client sends it.
    pub(super) fn is_invalid(&self) -> bool {
        self.alteration.is_some()
            || matches!(
                self.action,
                Action::ReuseToken | Action::RetiredKey | Action::Misdirect | Action::Replay
            )
    }
}

/// `a1` for the first node of the first cluster.
pub(super) fn node_label(node: usize) -> String {
    let cluster = cluster_label(node / NODES_PER_CLUSTER);
    format!("{cluster}{}", node % NODES_PER_CLUSTER + 1)
}

pub(super) fn cluster_label(cluster: usize) -> char {
    char::from(b'a' + cluster as u8)
}

/// A sequence in the form that `--steps` takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Steps(pub(super) Vec<Step>);

impl fmt::Display for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, step) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            let (_, name) = ACTIONS[step.action as usize];
            let node = node_label(step.node);
            write!(f, "{separator}{name}.{node}.{}", step.value)?;
            if let Some(alteration) = step.alteration {
                write!(f, ".{alteration}")?;
            }
        }
        Ok(())
    }
}

/// Why a text is not a sequence of steps.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidSteps {
    #[error("the limit is {} steps", REPLAYED_STEPS_MAX)]
    TooMany,
    #[error(
        "step {number} is not of the form sync.a1.7; copy the steps from a failure's repeat command"
    )]
    Malformed { number: usize },
}

impl FromStr for Steps {
    type Err = InvalidSteps;

    fn from_str(text: &str) -> Result<Self, InvalidSteps> {
        if text.split(',').count() > REPLAYED_STEPS_MAX {
            return Err(InvalidSteps::TooMany);
        }
        let steps = text.split(',').enumerate().map(|(index, step)| {
            parse_step(step.trim()).ok_or(InvalidSteps::Malformed { number: index + 1 })
        });
        steps.collect::<Result<_, _>>().map(Self)
    }
}

fn parse_step(text: &str) -> Option<Step> {
    let parts: Vec<_> = text.split('.').collect();
    let (name, node, value, alteration) = match parts[..] {
        [name, node, value] => (name, node, value, None),
        [name, node, value, alteration] => (name, node, value, Some(alteration.parse().ok()?)),
        _ => return None,
    };
    let &(action, _) = ACTIONS.iter().find(|(_, known)| *known == name)?;
    Some(Step {
        action,
        node: (0..CLUSTERS * NODES_PER_CLUSTER).find(|it| node_label(*it) == node)?,
        value: value.parse().ok()?,
        alteration,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_action_survives_the_text_form() {
        for &(action, _) in ACTIONS {
            let step = |alteration| Step {
                action,
                node: NEIGHBOUR + 10,
                value: 7,
                alteration,
            };
            let steps = Steps(vec![step(None), step(Some(3))]);
            assert_eq!(steps.to_string().parse(), Ok(steps));
        }
    }

    #[test]
    fn malformed_step_is_named() {
        for step in [
            "",
            "sync",
            "jump.a1.1",
            "sync.c1.1",
            "sync.a17.1",
            "sync.a1.-1",
            "sync.a1.1.2.3",
        ] {
            let error = format!("sync.a1.0,{step}").parse::<Steps>().unwrap_err();
            assert!(error.to_string().starts_with("step 2 "), "{step}: {error}");
        }
    }
}
