//! The processes of one start of an agent.

use std::io;
use std::process::ExitStatus;

use super::clock::SharedMemory;
use super::command::variable;
use super::node::Node;
use crate::process_tree::ProcessTree;

/// Dropping it stops the processes, as [`ProcessTree`] does.
pub(super) struct Child {
    tree: ProcessTree,
    _clock: Option<SharedMemory>,
}

impl Child {
    pub(super) fn spawn(node: &Node, prelude: &str) -> io::Result<Self> {
        let mut shell = tokio::process::Command::new("sh");
        if let Some(clock) = &node.clock {
            clock.preload(&mut shell);
        }
        let separator = if prelude.is_empty() { "" } else { "; " };
        let script = node.script.iter();
        shell
            .arg("-c")
            .args(script.map(|it| format!("{prelude}{separator}{it}")))
            .envs(node.environment());
        let marker = format!("{}={}", variable("dir"), node.directory().display());
        let tree = ProcessTree::spawn(&mut shell, &marker, &node.output.pipe)?;
        Ok(Self {
            _clock: node.clock.as_ref().and(tree.id()).map(SharedMemory),
            tree,
        })
    }

    pub(super) fn id(&self) -> Option<u32> {
        self.tree.id()
    }

    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.tree.wait().await
    }

    pub(super) fn kill(self) {
        self.tree.kill();
    }
}
