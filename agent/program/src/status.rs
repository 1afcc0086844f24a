//! `pbx-agent status`, which can wait until the agent is ready (CMD-2, CMD-10).

use std::time::Duration;

use agent_drive::files::Root;
use agent_node::status::{Phase, Status};
use anyhow::{Context as _, anyhow};
use protocol::dialect::Dialect;
use protocol::text::escape_controls_in_lines;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::{Failure, build, print_line, read_config, runtime};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn read(root: &Root) -> Result<Status, Failure> {
    let config = read_config(root, &Dialect::default())
        .map(|it| it.base)
        .map_err(|error| format!("{error:#}"));
    Ok(Status::of(root, build::version(), config)?)
}

fn print(status: &Status) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(status).context("cannot serialize the status")?;
    // JSON itself escapes only the ASCII control characters.
    print_line(&escape_controls_in_lines(&text))
}

pub(crate) fn show(root: &Root) -> Result<(), Failure> {
    print(&read(root)?)
}

/// Prints the status once the agent is ready or idle, or after `timeout`.
pub(crate) fn wait(root: &Root, timeout: Duration) -> Result<(), Failure> {
    runtime()?.block_on(async {
        let (started, mut polls) = (Instant::now(), interval(POLL_INTERVAL));
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            polls.tick().await;
            // The phase is read first, so that the status is at least as recent.
            let (phase, status) = (Phase::read(root), read(root)?);
            let outcome = match (phase, &status.idle_reason) {
                (Some(Phase::Ready), None) if status.enrolled => Ok(()),
                (Some(Phase::Idle), Some(reason)) => {
                    Err(Failure::Idle(anyhow!("the agent is idle: {reason}")))
                }
                _ if started.elapsed() < timeout => continue,
                _ => Err(Failure::TimedOut(anyhow!(
                    "the agent is not ready after {} s: {}",
                    timeout.as_secs_f64(),
                    match status.problems.is_empty() {
                        true => "it has not synced since it started".to_owned(),
                        false => status.problems.join("; "),
                    }
                ))),
            };
            return print(&status).and(outcome);
        }
    })
}
