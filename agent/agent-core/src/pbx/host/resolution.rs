//! Decides which datastore a server keeps at the end of a restore or a rejoin (OP-14).
//!
//! Real and simulated hosts collect the facts, call [`resolve`] and carry out its result. They
//! report an undo as [`Undone`].

use protocol::mutant;
use serde::{Deserialize, Serialize};

/// The state of k3s before the operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Before {
    /// It was running, with no sign of a failure.
    Working,
    Stopped,
    /// It was failing with the intact datastore of one member among several. The others may only
    /// have been stopped.
    FailingWithPeers,
    /// It was failing on its own, or its datastore was unusable.
    Failing,
    /// It has joined its cluster with its previous settings, and kept exiting.
    FailingAsNewMember,
}

/// The datastore that the operation has produced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewData {
    /// There is none, it is incomplete, or etcd has confirmed the removal of its member.
    Unusable,
    /// A restored snapshot, with this server as its only member.
    Restored,
    /// A restored snapshot that other servers have joined.
    Shared,
    /// A new member of the cluster that the server belonged to.
    MemberOfOwnCluster,
    /// A member, or possibly one, of any other cluster.
    MemberOfOtherCluster,
    /// A member whose removal etcd has not confirmed, although it was requested.
    UnremovableMember,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Situation {
    /// Whether k3s works with the new data. The cluster's workloads do not count.
    pub works: bool,
    pub before: Before,
    pub new_data: NewData,
    /// Whether the previous etcd member was removed, which makes the previous datastore unusable.
    pub lost_membership: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resolution {
    Commit,
    /// Return to the previous datastore and settings.
    Revert,
    /// Join the previous cluster with the previous settings.
    JoinAgain,
    /// Remove the new etcd member, and then decide again.
    Leave,
    /// Leave the new data in place, and the previous data beside it.
    KeepBoth,
    /// Like [`Self::KeepBoth`], and run only etcd, so that the other servers keep their quorum.
    KeepVoting,
    /// Keep k3s stopped, because each start would add a failing voter to its cluster.
    StayOut,
}

pub fn resolve(situation: Situation) -> Resolution {
    match (situation.new_data, situation.before) {
        _ if situation.works => Resolution::Commit,
        (NewData::MemberOfOtherCluster, _) if mutant!("abandons-its-etcd-member") => {
            Resolution::Revert
        }
        (NewData::UnremovableMember, _) => Resolution::KeepVoting,
        (
            NewData::MemberOfOwnCluster,
            Before::Working | Before::FailingWithPeers | Before::Failing,
        ) => Resolution::JoinAgain,
        (NewData::MemberOfOwnCluster | NewData::MemberOfOtherCluster, _) => Resolution::Leave,
        (NewData::Restored, _) if mutant!("undoes-a-restore-that-works") => Resolution::Revert,
        (NewData::Shared, _)
        | (NewData::Restored, Before::Failing | Before::FailingAsNewMember) => Resolution::KeepBoth,
        (NewData::Restored | NewData::Unusable, _) if !situation.lost_membership => {
            Resolution::Revert
        }
        (NewData::Unusable, Before::FailingAsNewMember) => Resolution::StayOut,
        (NewData::Restored | NewData::Unusable, _) => Resolution::JoinAgain,
    }
}

/// The result of [`Task::UndoDatastore`](super::host_task::Task::UndoDatastore).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Undone {
    /// The cause that the first attempt was given.
    pub cause: String,
    pub datastore: Reversal,
    /// Whether k3s was running before the operation. If so, it has been started again.
    pub was_running: bool,
    /// Whether its API was ready too.
    pub was_ready: bool,
    /// Anything else that the operator must know.
    pub remarks: Vec<String>,
}

/// The datastore with which the server remains. Only the first three may be stored, because earlier
/// agents read them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reversal {
    Unchanged,
    Restored,
    /// Without its etcd member, the previous datastore is unusable.
    JoinsAgain,
    KeptNew,
    VotesOnly,
    StaysOut,
}

impl Reversal {
    pub fn describe(self) -> &'static str {
        match self {
            Self::Unchanged => "k3s keeps its previous data",
            Self::Restored => "k3s has its previous data again",
            Self::JoinsAgain => {
                "this server's etcd member was removed, so k3s joins its cluster again with its previous settings"
            }
            Self::KeptNew => "k3s keeps the new data",
            Self::VotesOnly => {
                "k3s keeps the new data and runs only etcd, because the other servers may need its vote and it cannot leave"
            }
            Self::StaysOut => {
                "this server has left etcd, and k3s is stopped and disabled so that it cannot cost the others their quorum"
            }
        }
    }

    /// The operator's next step, if the server has not returned to its previous state.
    pub fn remedy(self) -> Option<&'static str> {
        match self {
            Self::Unchanged | Self::Restored | Self::JoinsAgain => None,
            Self::KeptNew => Some(
                "correct the cause, and send cluster.restore again with this or another snapshot",
            ),
            Self::VotesOnly => {
                Some("start k3s on the other servers, and the agent completes the undo")
            }
            Self::StaysOut => Some("correct the cause, and send server.rejoin again"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Resolution::*;
    use super::*;

    // rule OP-14
    #[test]
    fn each_situation_has_its_resolution() {
        let columns = [
            Before::Working,
            Before::Stopped,
            Before::FailingWithPeers,
            Before::Failing,
            Before::FailingAsNewMember,
        ];
        #[rustfmt::skip]
        let rows = [
            (NewData::Unusable,             false, [Revert; 5]),
            (NewData::Unusable,             true,  [JoinAgain, JoinAgain, JoinAgain, JoinAgain, StayOut]),
            (NewData::Restored,             false, [Revert, Revert, Revert, KeepBoth, KeepBoth]),
            (NewData::Restored,             true,  [JoinAgain, JoinAgain, JoinAgain, KeepBoth, KeepBoth]),
            (NewData::Shared,               false, [KeepBoth; 5]),
            (NewData::Shared,               true,  [KeepBoth; 5]),
            (NewData::MemberOfOwnCluster,   true,  [JoinAgain, Leave, JoinAgain, JoinAgain, Leave]),
            (NewData::MemberOfOtherCluster, false, [Leave; 5]),
            (NewData::MemberOfOtherCluster, true,  [Leave; 5]),
            (NewData::UnremovableMember,    false, [KeepVoting; 5]),
            (NewData::UnremovableMember,    true,  [KeepVoting; 5]),
        ];
        for (new_data, lost_membership, row) in rows {
            for (before, expected) in columns.into_iter().zip(row) {
                for (works, expected) in [(false, expected), (true, Commit)] {
                    let situation = Situation {
                        works,
                        before,
                        new_data,
                        lost_membership,
                    };
                    assert_eq!(resolve(situation), expected, "{situation:?}");
                }
            }
        }
    }
}
