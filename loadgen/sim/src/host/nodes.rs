//! Draining and deleting Nodes.

use agent_core::pbx::task::Done;
use agent_core::pbx::task::Uid;
use agent_core::time::Monotonic;
use protocol::id::NodeName;

use super::SimHost;
use super::effects::{Effects, Undone};

impl SimHost {
    pub(super) fn forget_stale_nodes(&mut self, effects: &mut Effects) -> Result<Done, Undone> {
        let own = self.server.node.clone();
        effects.next()?;
        let forgotten = self.cluster().forget_stale(&own)?;
        Ok(Done::NodesForgotten(forgotten))
    }

    pub(super) fn cordon(
        &mut self,
        node: &NodeName,
        effects: &mut Effects,
    ) -> Result<Done, Undone> {
        effects.next()?;
        let pods = self.cluster().cordon(node)?;
        let pods = pods.ok_or_else(|| format!("there is no Node {node}"))?;
        Ok(Done::Cordoned { pods })
    }

    pub(super) fn uncordon(
        &mut self,
        node: &NodeName,
        effects: &mut Effects,
    ) -> Result<Done, Undone> {
        effects.next()?;
        match self.cluster().uncordon(node)? {
            true => Ok(Done::Plain),
            false => Err(format!("there is no Node {node}").into()),
        }
    }

    pub(super) fn preview_drain(&mut self, node: &NodeName) -> Result<Done, Undone> {
        let left = self.cluster().guarded_pods(node)?;
        let left = left.ok_or_else(|| format!("there is no Node {node}"))?;
        Ok(match left.is_empty() {
            true => Done::Cordoned {
                pods: self.cluster().pods(node),
            },
            false => Done::Evicted { left },
        })
    }

    pub(super) fn drain(&mut self, node: &NodeName, effects: &mut Effects) -> Result<Done, Undone> {
        loop {
            let Some(pod) = self.cluster().next_to_evict(node)? else {
                break;
            };
            effects.next()?;
            self.cluster().evict(node, &pod)?;
        }
        let left = self.cluster().pods(node);
        Ok(Done::Evicted { left })
    }

    pub(super) fn confirm_gone(
        &mut self,
        node: &NodeName,
        silent_ms: u64,
        now: Monotonic,
    ) -> Result<Done, Undone> {
        let since = now.as_ms().saturating_sub(silent_ms);
        let uid = self.cluster().silent(node, Monotonic::from_ms(since))?;
        Ok(Done::Gone { uid })
    }

    pub(super) fn delete_node(
        &mut self,
        node: &NodeName,
        uid: &Uid,
        effects: &mut Effects,
    ) -> Result<Done, Undone> {
        effects.next()?;
        self.cluster().delete_node(node, uid)?;
        Ok(Done::Plain)
    }
}
