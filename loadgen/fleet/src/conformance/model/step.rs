//! The steps of a sequence, their text form for `--steps`, and the generator of sequences.

use std::fmt;
use std::str::FromStr;

use agent_core::seed::{Seed, SeededRng};

pub(super) const CLUSTERS: usize = 2;
pub(super) const NODES_PER_CLUSTER: usize = 3;
const REPLAYED_STEPS_MAX: usize = 1_000;
/// One in this many sequences revokes a node early, because a slow portal does not reach the end of any.
const EARLY_REVOCATION_INTERVAL: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Enroll,
    Sync,
    Manifest,
    Rotate,
    /// Reports steps of the cluster's first unfinished operation, or repeats earlier events.
    Progress,
    /// Sends the final event of the cluster's first unfinished operation.
    Finish,
    /// Sends a final event for an operation that is not the node's.
    Misdirect,
    /// Sends an accepted request again, with its signature.
    Replay,
    Document,
    Queue,
    Revoke,
    /// Reads the node's stored report and one of the cluster's operations through the adapter.
    Inspect,
}

/// Each action with its name, its relative frequency, and the percentage of its requests that are altered.
const ACTIONS: [(Action, &str, u64, u64); 12] = [
    (Action::Enroll, "enroll", 10, 80),
    (Action::Sync, "sync", 56, 30),
    (Action::Manifest, "manifest", 9, 55),
    (Action::Rotate, "rotate", 16, 55),
    (Action::Progress, "progress", 20, 40),
    (Action::Finish, "finish", 15, 0),
    (Action::Misdirect, "misdirect", 4, 0),
    (Action::Replay, "replay", 3, 0),
    (Action::Document, "document", 14, 0),
    (Action::Queue, "queue", 19, 0),
    (Action::Revoke, "revoke", 3, 0),
    (Action::Inspect, "inspect", 14, 0),
];

/// One action of an agent or the adapter. A step first performs any action that it depends on, so every sequence is valid.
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
            let (name, node) = (ACTIONS[step.action as usize].1, node_label(step.node));
            write!(f, "{separator}{name}.{node}.{}", step.value)?;
            if let Some(alteration) = step.alteration {
                write!(f, ".{alteration}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for Steps {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.split(',').count() > REPLAYED_STEPS_MAX {
            return Err(format!("the limit is {REPLAYED_STEPS_MAX} steps"));
        }
        let steps = text.split(',').enumerate().map(|(index, step)| {
            parse_step(step.trim()).ok_or_else(|| {
                format!(
                    "step {} is not of the form sync.a1.7; copy the steps from a failure's repeat command",
                    index + 1
                )
            })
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
    Some(Step {
        action: ACTIONS.iter().find(|it| it.1 == name)?.0,
        node: (0..CLUSTERS * NODES_PER_CLUSTER).find(|it| node_label(*it) == node)?,
        value: value.parse().ok()?,
        alteration,
    })
}

/// Draws sequences from a seed.
pub(super) struct Generator {
    rng: SeededRng,
    /// The next alteration of each action. Counting them covers all sooner than drawing them would.
    alterations: [u32; ACTIONS.len()],
    sequences: usize,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Seed(seed).stream();
        let alterations = ACTIONS.map(|_| rng.between(0, 999) as u32);
        Self {
            rng,
            alterations,
            sequences: 0,
        }
    }

    pub(super) fn sequence(&mut self, length: usize) -> Vec<Step> {
        // Sequences with few nodes get deeper into a queue, and those with many test its scope.
        let nodes = self.rng.between(1, NODES_PER_CLUSTER as u64);
        let total: u64 = ACTIONS.iter().map(|it| it.2).sum();
        self.sequences += 1;
        let mut revoke_at = (self.sequences % EARLY_REVOCATION_INTERVAL == 2)
            .then(|| self.rng.between(4, 12) as usize);
        let mut steps: Vec<Step> = Vec::new();
        while steps.len() < length {
            let cluster = usize::from(self.rng.between(0, 3) == 0);
            let node = cluster * NODES_PER_CLUSTER + self.rng.between(0, nodes - 1) as usize;
            let mut draw = self.rng.between(0, total - 1);
            let is_drawn =
                |it: &&(_, _, u64, _)| draw.checked_sub(it.2).map(|rest| draw = rest).is_none();
            let &(action, _, _, altered) = ACTIONS.iter().find(is_drawn).unwrap_or(&ACTIONS[0]);
            // A revoked node is lost for the rest of the sequence.
            if action == Action::Revoke && steps.len() < length * 2 / 3 {
                continue;
            }
            // A token is unused only once.
            if steps.iter().all(|it| it.node != node) {
                for _ in 0..self.rng.between(0, 4) {
                    steps.push(self.step(Action::Enroll, node, 100));
                }
            }
            steps.push(self.step(action, node, altered));
            let revokes_early = revoke_at.take_if(|it| steps.len() >= *it).is_some();
            if revokes_early {
                steps.push(self.step(Action::Revoke, node, 0));
            }
            // Few other steps send a valid enrollment with a used token.
            if revokes_early || action == Action::Revoke {
                steps.push(self.step(Action::Enroll, node, 30));
            }
        }
        steps
    }

    fn step(&mut self, action: Action, node: usize, altered_percent: u64) -> Step {
        let counter = &mut self.alterations[action as usize];
        let alteration = (self.rng.between(0, 99) < altered_percent).then(|| {
            *counter += 1;
            *counter
        });
        Step {
            action,
            node,
            value: self.rng.between(0, 999_999) as u32,
            alteration,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_depends_only_on_seed_and_survives_its_text_form() {
        let sequence = |seed| Steps(Generator::new(seed).sequence(900));
        assert_eq!(sequence(1), sequence(1));
        assert_ne!(sequence(1), sequence(2));
        assert_eq!(sequence(1).to_string().parse(), Ok(sequence(1)));
        for (index, (action, ..)) in ACTIONS.into_iter().enumerate() {
            assert_eq!(action as usize, index);
            assert!(sequence(1).0.iter().any(|it| it.action == action));
        }
    }

    #[test]
    fn some_sequences_revoke_early() {
        let mut generator = Generator::new(1);
        let revokes_early = |_: &usize| {
            (generator.sequence(120)[..20].iter()).any(|it| it.action == Action::Revoke)
        };
        assert_eq!((0..32).filter(revokes_early).count(), 8);
    }

    #[test]
    fn malformed_step_is_named() {
        for step in [
            "",
            "sync",
            "jump.a1.1",
            "sync.c1.1",
            "sync.a4.1",
            "sync.a1.-1",
            "sync.a1.1.2.3",
        ] {
            let error = format!("sync.a1.0,{step}").parse::<Steps>().unwrap_err();
            assert!(error.starts_with("step 2 "), "{step}: {error}");
        }
    }
}
