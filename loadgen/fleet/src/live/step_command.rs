//! Runs the command of a step, and stops it together with everything that it has started.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use results::run::CommandStatus;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::process_tree::{OutputPipe, ProcessTree};
use crate::setup::external::run_id;

/// The variable by which processes that leave the command's group are found.
const MARKER: &str = "LAB_STEP";
const OUTPUT_LINES: usize = 40;
/// The pause after each read, so that a flood of output cannot take a core from the agents.
const READ_PAUSE: Duration = Duration::from_millis(5);

/// A command that was started. What it leaves running goes on until [`Self::stop`], because a
/// deploy script may start the portal.
pub(super) struct StepCommand {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Vec<String>>,
}

impl StepCommand {
    /// `on_exit` gets the status and the last lines of output, unless the command is stopped first.
    pub(super) fn start(
        command: &str,
        on_exit: impl FnOnce(CommandStatus, Vec<String>) + Send + 'static,
    ) -> io::Result<Self> {
        let id = run_id();
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", command]).env(MARKER, &id);
        let output = OutputPipe::new()?;
        let tree = ProcessTree::spawn(&mut shell, &format!("{MARKER}={id}"), &output)?;
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(supervise(tree, output, stopped, on_exit));
        Ok(Self { stop, task })
    }

    /// Ends its processes, and returns the last lines of output.
    pub(super) async fn stop(self) -> Vec<String> {
        drop(self.stop);
        // The panic log has a panic of the task.
        self.task.await.unwrap_or_default()
    }
}

async fn supervise(
    mut tree: ProcessTree,
    mut output: OutputPipe,
    mut stopped: oneshot::Receiver<()>,
    on_exit: impl FnOnce(CommandStatus, Vec<String>),
) -> Vec<String> {
    let mut on_exit = Some(on_exit);
    loop {
        let status = tokio::select! {
            biased;
            _ = &mut stopped => break,
            status = tree.wait(), if on_exit.is_some() => status,
            Ok(_) = output.receive() => {
                tokio::time::sleep(READ_PAUSE).await;
                continue;
            }
        };
        if let Some(on_exit) = on_exit.take() {
            on_exit(command_status(status), last_lines(&mut output));
        }
    }
    // Dropping the tree blocks, and cannot panic.
    let _ = tokio::task::spawn_blocking(move || drop(tree)).await;
    last_lines(&mut output)
}

fn command_status(status: io::Result<ExitStatus>) -> CommandStatus {
    match status {
        Ok(status) => match status.code() {
            Some(code) => CommandStatus::Exited(code),
            None => CommandStatus::Killed(status.signal().unwrap_or_default()),
        },
        Err(error) => CommandStatus::Error(error.to_string()),
    }
}

fn last_lines(output: &mut OutputPipe) -> Vec<String> {
    let error = output.drain().err();
    let mut lines = output.last_lines(OUTPUT_LINES);
    lines.extend(error.map(|it| format!("cannot read the rest of the output: {it}")));
    lines
}
