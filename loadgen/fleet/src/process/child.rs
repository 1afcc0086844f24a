//! A process tree that cannot outlive its owner.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus, Stdio};

use super::clock::SharedMemory;
use super::command::variable;
use super::node::{Node, WRITING};

/// Dropping it sends SIGTERM, and blocks for up to two seconds before it sends SIGKILL.
pub(super) struct Child {
    watchdog: Watchdog,
    shell: tokio::process::Child,
    _clock: Option<SharedMemory>,
}

struct Watchdog(std::process::Child);

impl Child {
    pub(super) fn spawn(node: &Node, prelude: &str) -> io::Result<Self> {
        let _no_writer = WRITING.read();
        let watchdog = Command::new("sh")
            .args(["-c", include_str!("watchdog.sh"), "watchdog"])
            .arg(format!(
                "{}={}",
                variable("dir"),
                node.directory().display()
            ))
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(Watchdog)?;
        let mut shell = tokio::process::Command::new("sh");
        if let Some(clock) = &node.clock {
            clock.preload(&mut shell);
        }
        let separator = if prelude.is_empty() { "" } else { "; " };
        let shell = shell
            .arg("-c")
            .args(
                node.script
                    .iter()
                    .map(|it| format!("{prelude}{separator}{it}")),
            )
            .envs(node.environment())
            .process_group(watchdog.0.id().cast_signed())
            .stdin(Stdio::null())
            .stdout(node.output.writer.try_clone()?)
            .stderr(node.output.writer.try_clone()?)
            .spawn()?;
        Ok(Self {
            _clock: node.clock.as_ref().and(shell.id()).map(SharedMemory),
            watchdog,
            shell,
        })
    }

    pub(super) fn id(&self) -> Option<u32> {
        self.shell.id()
    }

    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.shell.wait().await
    }

    pub(super) fn kill(mut self) {
        if let Some(input) = &mut self.watchdog.0.stdin {
            // This fails only if the group has already been killed.
            let _ = input.write_all(b"\n");
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // Waiting closes its input. It always ends by its own SIGKILL.
        let _ = self.0.wait();
    }
}
