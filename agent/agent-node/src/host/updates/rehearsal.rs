//! Checks before the swap that the agent can start again with this node's configuration and state
//! (UPD-9).
//!
//! The new binary runs `pbx-agent check`. For a release without that command, the running agent
//! checks instead. A slow check is retried, and neither a slow nor a failed one blocks the version.

use std::error::Error;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use agent_drive::error_chain;
use protocol::text::printable;
use tokio::process::Command;
use tokio::time::timeout;

use crate::child;
use crate::host::task::TaskError;

/// The exit code with which `pbx-agent check` says that it could not start.
const CANNOT_START: i32 = 3;
const CHECK_TIME_MAX: Duration = Duration::from_secs(30);

type OwnCheck = dyn Fn() -> Result<(), Box<dyn Error>> + Send + Sync;

/// The two ways to check a node.
pub struct Rehearsal {
    /// The arguments that make a binary check this node.
    pub arguments: Vec<OsString>,
    /// The running program's check, for a binary that offers none.
    pub own_check: Box<OwnCheck>,
}

impl Rehearsal {
    pub(in crate::host) async fn run(&self, binary: &Path) -> Result<(), TaskError> {
        // It inherits the environment, as it will when systemd starts it.
        let mut command = Command::new(binary);
        let output = child::output(command.args(&self.arguments), child::LINES_MAX);
        let Ok(output) = timeout(CHECK_TIME_MAX, output).await else {
            return Err(TaskError(format!(
                "the new binary did not check this node within {} s",
                CHECK_TIME_MAX.as_secs()
            )));
        };
        let obstacle = match output {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) if output.status.code() == Some(CANNOT_START) => {
                String::from_utf8_lossy(&output.stderr).into_owned()
            }
            // Earlier releases lack the command. The trial shows whether a binary is defective.
            _ => match (self.own_check)() {
                Ok(()) => return Ok(()),
                Err(error) => error_chain(&*error),
            },
        };
        Err(TaskError(format!(
            "the update waits, because the agent could not start again: {:.600}",
            printable(obstacle.trim())
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule UPD-9
    #[tokio::test]
    async fn new_binary_decides_if_it_offers_the_check() {
        for (script, own_obstacle, expected) in [
            ("exit 0", Some("only the new one knows this key"), None),
            ("echo removed key >&2; exit 3", None, Some("removed key")),
            ("exit 2", Some("unknown key"), Some("unknown key")),
            ("exit 2", None, None),
            ("kill -9 $$", Some("unknown key"), Some("unknown key")),
        ] {
            let rehearsal = Rehearsal {
                arguments: vec!["-c".into(), script.into()],
                own_check: Box::new(move || own_obstacle.map_or(Ok(()), |it| Err(it.into()))),
            };
            let error = rehearsal.run(Path::new("sh")).await.err();
            let cause = error.as_ref().map(|it| it.0.rsplit(": ").next().unwrap());
            assert_eq!(cause, expected, "{script}");
        }
    }
}
