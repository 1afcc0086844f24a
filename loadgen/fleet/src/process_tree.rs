//! A process tree that cannot outlive its owner, for an agent or for the command of a step.

mod output;

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::RwLock;

pub(crate) use self::output::OutputPipe;

/// Held while a program is written. A process that starts meanwhile would inherit the open file,
/// and Linux does not run such a program.
pub(crate) static WRITING: RwLock<()> = RwLock::new(());

/// Dropping it sends SIGTERM, and blocks for up to two seconds before it sends SIGKILL.
pub(crate) struct ProcessTree {
    #[cfg_attr(not(feature = "portal"), expect(dead_code, reason = "only dropped"))]
    watchdog: Watchdog,
    shell: tokio::process::Child,
}

struct Watchdog(std::process::Child);

impl ProcessTree {
    /// `marker` is an entry of the shell's environment, as `NAME=VALUE`, that no other tree has.
    pub(crate) fn spawn(
        shell: &mut tokio::process::Command,
        marker: &str,
        output: &OutputPipe,
    ) -> io::Result<Self> {
        let _no_writer = WRITING.read();
        let script = include_str!("process_tree/watchdog.sh");
        let watchdog = Command::new("sh")
            .args(["-c", script, "watchdog", marker])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(Watchdog)?;
        let shell = shell
            .process_group(watchdog.0.id().cast_signed())
            .stdin(Stdio::null())
            .stdout(output.writer()?)
            .stderr(output.writer()?)
            .spawn()?;
        Ok(Self { watchdog, shell })
    }

    #[cfg(feature = "portal")]
    pub(crate) fn id(&self) -> Option<u32> {
        self.shell.id()
    }

    /// Waits for the shell. Its children keep running.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.shell.wait().await
    }

    #[cfg(feature = "portal")]
    pub(crate) fn kill(mut self) {
        use std::io::Write as _;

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
