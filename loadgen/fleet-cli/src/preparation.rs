//! Makes blocking work interruptible. The `--tokens` command has its own process group, so a
//! terminal's Ctrl-C does not reach it.

use std::time::Duration;

use fleet::plan::credentials::TokenCommand;
use tokio::runtime::Runtime;
use tokio::time::sleep;

use crate::interrupts::Interrupts;
use crate::output::print_diagnostic;

/// How long a preparation may take before it is announced.
const ANNOUNCE_AFTER: Duration = Duration::from_secs(2);

/// A signal listener and its runtime.
type Listener = (Interrupts, Runtime);

/// Like [`unless_interrupted`], and prints a line if `work` is slow.
pub fn prepare<T: Send + 'static>(
    listener: Listener,
    token_command: &TokenCommand,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<(T, Listener)> {
    let command = token_command.clone();
    let (_, runtime) = &listener;
    let announcement = runtime.spawn(async move {
        sleep(ANNOUNCE_AFTER).await;
        print_diagnostic(if command.is_running() {
            "preparing: waiting for the --tokens command"
        } else {
            "preparing"
        });
    });
    let result = unless_interrupted(listener, token_command, work);
    announcement.abort();
    result
}

/// Runs `work` on another thread. After a signal, kills the token command and returns `None`; the
/// caller must then exit, because `work` is still running.
pub fn unless_interrupted<T: Send + 'static>(
    (mut interrupts, runtime): Listener,
    token_command: &TokenCommand,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<(T, Listener)> {
    let task = runtime.spawn_blocking(work);
    let result = runtime.block_on(async {
        tokio::select! {
            biased;
            _ = interrupts.next() => None,
            result = task => Some(result),
        }
    });
    match result {
        Some(Ok(value)) => Some((value, (interrupts, runtime))),
        Some(Err(panicked)) => std::panic::resume_unwind(panicked.into_panic()),
        None => {
            token_command.end();
            runtime.shutdown_background();
            None
        }
    }
}
