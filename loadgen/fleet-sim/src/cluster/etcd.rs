//! The members of a cluster's etcd, and their quorum.
//!
//! A server that is only stopped or restarting keeps its vote here, so the model omits the short
//! outages of a cluster of two.

use litemap::LiteMap;
use protocol::id::NodeName;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Member {
    Voting,
    /// Its k3s has exited, and votes again at its next start.
    Exited,
    /// Its data is damaged or gone.
    Lost,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Etcd {
    members: LiteMap<NodeName, Member>,
    /// Cached, because every request to the API depends on it.
    lacks_quorum: bool,
}

impl Etcd {
    pub(crate) fn has_quorum(&self) -> bool {
        !self.lacks_quorum
    }

    /// Whether a majority still has its data. If not, only a reset helps.
    pub(crate) fn is_viable(&self) -> bool {
        self.has_majority(|it| it != Member::Lost)
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &NodeName> {
        self.members.keys()
    }

    pub(crate) fn contains(&self, node: &NodeName) -> bool {
        self.members.contains_key(node)
    }

    pub(crate) fn add(&mut self, node: &NodeName) {
        self.members.insert(node.clone(), Member::Voting);
        self.count_votes();
    }

    /// Does nothing if the node has no member.
    pub(crate) fn set(&mut self, node: &NodeName, state: Member) {
        if let Some(member) = self.members.get_mut(node) {
            *member = state;
            self.count_votes();
        }
    }

    /// Returns whether the member is gone. A removal needs a quorum.
    pub(crate) fn remove(&mut self, node: &NodeName) -> bool {
        if self.has_quorum() {
            self.members.remove(node);
            self.count_votes();
        }
        !self.contains(node)
    }

    fn count_votes(&mut self) {
        self.lacks_quorum = !self.has_majority(|it| it == Member::Voting);
    }

    fn has_majority(&self, counts: fn(Member) -> bool) -> bool {
        let votes = self.members.values().filter(|it| counts(**it)).count();
        self.members.is_empty() || 2 * votes > self.members.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_that_does_not_vote_can_be_removed_only_by_a_majority() {
        let nodes: [NodeName; 3] = ["a", "b", "c"].map(|it| it.parse().unwrap());
        for (size, state, is_viable, is_removed) in [
            (2, Member::Voting, true, true),
            (2, Member::Exited, true, false),
            (2, Member::Lost, false, false),
            (3, Member::Lost, true, true),
        ] {
            let mut etcd = Etcd::default();
            nodes[..size].iter().for_each(|it| etcd.add(it));
            etcd.set(&nodes[0], state);
            assert_eq!(etcd.is_viable(), is_viable);
            assert_eq!(
                (etcd.remove(&nodes[0]), etcd.has_quorum()),
                (is_removed, is_removed)
            );
        }
    }
}
