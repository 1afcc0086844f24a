//! The deletion of restored accounts and stale Nodes, where the restore itself has not completed it
//! (OP-16).

use agent_core::limits::Limits;
use agent_core::pbx::task::AccountName;
use agent_core::time::Monotonic;
use protocol::id::NodeName;

use super::SimCluster;

/// A simulated host does not know whether the operation still runs, so it leaves the Nodes to that
/// for its longest duration.
const NODE_DELAY_MS: u64 = Limits::REAL.restore_grace_ms + Limits::REAL.task_ms_max;

/// The restored objects that remain.
#[derive(Debug, Clone)]
pub(super) struct RestoreCleanup {
    /// Each with its UID.
    accounts: Vec<(AccountName, u64)>,
    /// Each with its last heartbeat.
    nodes: Vec<(NodeName, Monotonic)>,
    nodes_due_at: Option<Monotonic>,
}

impl SimCluster {
    /// Lists the objects of the data that `own` has restored and keeps.
    pub(crate) fn begin_restore_cleanup(&mut self, own: &NodeName) {
        let accounts = self.data.accounts.iter();
        let silent = self.data.nodes.iter().filter(|(name, node)| {
            *name != own && self.up_since.is_none_or(|since| node.seen < since)
        });
        self.restore_cleanup = Some(Box::new(RestoreCleanup {
            accounts: accounts
                .map(|(name, account)| (name.clone(), account.uid))
                .collect(),
            nodes: silent
                .map(|(name, node)| (name.clone(), node.seen))
                .collect(),
            nodes_due_at: None,
        }));
    }

    /// Deletes the restored accounts, but none that was issued since.
    pub(crate) fn delete_restored_accounts(&mut self) {
        if self.is_up()
            && let Some(cleanup) = &mut self.restore_cleanup
        {
            let restored = std::mem::take(&mut cleanup.accounts);
            self.data
                .accounts
                .retain(|name, account| !restored.contains(&(name.clone(), account.uid)));
        }
    }

    pub(crate) fn continue_restore_cleanup(&mut self, now: Monotonic) {
        if self.restore_cleanup.is_none() || !self.is_up() {
            return;
        }
        self.delete_restored_accounts();
        let due = self.restore_cleanup.take_if(|cleanup| {
            let due_at = cleanup
                .nodes_due_at
                .get_or_insert(now.plus_ms(NODE_DELAY_MS));
            *due_at <= now
        });
        for (name, seen) in due.into_iter().flat_map(|cleanup| cleanup.nodes) {
            let node = self.data.nodes.get(&name);
            if node.is_some_and(|node| node.seen == seen) {
                self.data.nodes.remove(&name);
                self.etcd.remove(&name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use agent_core::pbx::task::{Account, SubjectHash};
    use protocol::pbx::operation::Role;
    use protocol::time::Timestamp;

    use super::*;

    fn account(subject: &str) -> Account {
        Account {
            name: AccountName {
                subject: SubjectHash::of(subject),
                role: Role::Admin,
            },
            asked_at: Timestamp::from_unix_ms(0),
        }
    }

    // rule OP-16
    #[test]
    fn cleanup_spares_new_accounts_and_nodes_that_return() {
        let [own, back, stale] = ["a", "b", "c"].map(|name| name.parse::<NodeName>().unwrap());
        let mut cluster = SimCluster::default();
        for node in [&own, &back, &stale] {
            cluster.serve(node, Monotonic::from_ms(1));
        }
        for subject in ["revoked", "issued again"] {
            cluster.ensure_account(&account(subject)).unwrap();
        }
        for node in [&own, &back, &stale] {
            cluster.withdraw(node);
        }
        let start = Monotonic::from_ms(2);
        cluster.serve(&own, start);
        cluster.begin_restore_cleanup(&own);
        let new = account("issued again");
        cluster.delete_account(&new.name).unwrap();
        cluster.ensure_account(&new).unwrap();

        cluster.continue_restore_cleanup(start);
        assert_eq!(cluster.accounts().unwrap(), [new]);
        assert_eq!(cluster.nodes().count(), 3);
        cluster.report(&back, start).unwrap();
        cluster.continue_restore_cleanup(start.plus_ms(NODE_DELAY_MS));
        assert!(cluster.nodes().eq([&own, &back]));
    }
}
