//! Draining and deleting Nodes.

use agent_core::pbx::TaskOutput;
use agent_core::pbx::task::Uid;
use agent_core::time::Monotonic;
use protocol::id::NodeName;

use super::SimHost;
use super::effects::{EffectCounter, TaskError};

impl SimHost {
    pub(super) fn forget_stale_nodes(
        &mut self,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        let own = self.server.node.clone();
        effects.next()?;
        let forgotten = self.cluster().forget_stale(&own)?;
        Ok(TaskOutput::NodesForgotten(forgotten))
    }

    pub(super) fn cordon(
        &mut self,
        node: &NodeName,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        effects.next()?;
        let pods = self.cluster().cordon(node)?;
        let pods = pods.ok_or_else(|| format!("there is no Node {node}"))?;
        Ok(TaskOutput::Cordoned { pods })
    }

    pub(super) fn uncordon(
        &mut self,
        node: &NodeName,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        effects.next()?;
        if self.cluster().uncordon(node)? {
            Ok(TaskOutput::Plain)
        } else {
            Err(format!("there is no Node {node}").into())
        }
    }

    pub(super) fn preview_drain(&mut self, node: &NodeName) -> Result<TaskOutput, TaskError> {
        let remaining = self.cluster().guarded_pods(node)?;
        let remaining = remaining.ok_or_else(|| format!("there is no Node {node}"))?;
        Ok(if remaining.is_empty() {
            TaskOutput::Cordoned {
                pods: self.cluster().pods(node),
            }
        } else {
            TaskOutput::Evicted { left: remaining }
        })
    }

    pub(super) fn drain(
        &mut self,
        node: &NodeName,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        loop {
            let Some(pod) = self.cluster().next_to_evict(node)? else {
                break;
            };
            effects.next()?;
            self.cluster().evict(node, &pod)?;
        }
        let remaining = self.cluster().pods(node);
        Ok(TaskOutput::Evicted { left: remaining })
    }

    pub(super) fn confirm_gone(
        &mut self,
        node: &NodeName,
        silent_ms: u64,
        now: Monotonic,
    ) -> Result<TaskOutput, TaskError> {
        let since = now.as_ms().saturating_sub(silent_ms);
        let uid = self
            .cluster()
            .silent_node_uid(node, Monotonic::from_ms(since))?;
        Ok(TaskOutput::Gone { uid })
    }

    pub(super) fn delete_node(
        &mut self,
        node: &NodeName,
        uid: &Uid,
        effects: &mut EffectCounter,
    ) -> Result<TaskOutput, TaskError> {
        effects.next()?;
        self.cluster().delete_node(node, uid)?;
        Ok(TaskOutput::Plain)
    }
}
