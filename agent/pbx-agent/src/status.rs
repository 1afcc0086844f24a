//! `pbx-agent status`, which can wait until the agent is ready (CMD-2, CMD-10).

use std::time::Duration;

use agent_drive::files::Root;
use agent_node::state::StateError;
use agent_node::status::{Health, Phase, Unapplied};
use anyhow::{Context as _, anyhow};
use protocol::dialect::Dialect;
use protocol::text::escape_controls_in_lines;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::{Failure, build, print_line, read_config, runtime};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The state that `--wait` waits for. Each includes the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    Ready,
    Applied,
    Healthy,
}

pub(crate) fn read(root: &Root) -> Result<Health, StateError> {
    let config = read_config(root, &Dialect::default()).map_err(|error| format!("{error:#}"));
    Health::of(root, build::version(), config)
}

fn print(status: &Health, as_text: bool) -> Result<(), Failure> {
    let text = if as_text {
        status.to_text()
    } else {
        serde_json::to_string_pretty(status).context("cannot serialize the status")?
    };
    // JSON itself escapes only the ASCII control characters.
    print_line(&escape_controls_in_lines(&text))
}

pub(crate) fn show(root: &Root, as_text: bool) -> Result<(), Failure> {
    print(&read(root)?, as_text)
}

/// Prints the status once the agent is ready or idle, or after `timeout`.
pub(crate) fn wait(
    root: &Root,
    goal: Goal,
    timeout: Duration,
    as_text: bool,
) -> Result<(), Failure> {
    let earlier_sync = read(root)?.status.last_sync;
    runtime()?.block_on(async {
        let started = Instant::now();
        let mut polls = interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            polls.tick().await;
            let health = read(root)?;
            let outcome = outcome(&health, goal, timeout);
            let is_final = match outcome {
                Err(Failure::TimedOut(_)) => false,
                Err(Failure::Idle(_)) => true,
                // The caller may just have changed the document, which the agent learns at its next
                // sync.
                _ => goal == Goal::Ready || health.status.last_sync != earlier_sync,
            };
            if is_final || started.elapsed() >= timeout {
                return print(&health, as_text).and(outcome);
            }
        }
    })
}

/// The result of a wait that ends now.
fn outcome(health: &Health, goal: Goal, timeout: Duration) -> Result<(), Failure> {
    let status = &health.status;
    let seconds = timeout.as_secs_f64();
    if let (Some(Phase::Idle), Some(reason)) = (health.phase, &status.idle_reason) {
        return Err(Failure::Idle(anyhow!("the agent is idle: {reason}")));
    }
    if !health.is_ready() {
        let cause = if status.problems.is_empty() {
            "it has not synced since it started".to_owned()
        } else {
            status.problems.join("; ")
        };
        return Err(Failure::TimedOut(anyhow!(
            "the agent is not ready after {seconds} s: {cause}"
        )));
    }
    match health.unapplied().filter(|_| goal != Goal::Ready) {
        None => match health.first_warning().filter(|_| goal == Goal::Healthy) {
            None => Ok(()),
            Some(warning) => Err(Failure::TimedOut(anyhow!(
                "the node is not healthy after {seconds} s: {warning}"
            ))),
        },
        Some(Unapplied::Pending(cause)) => Err(Failure::TimedOut(anyhow!(
            "the desired state is not applied after {seconds} s: {cause}"
        ))),
        Some(Unapplied::Rejected(cause)) => Err(Failure::Rejected(anyhow!(
            "the desired state was rejected: {cause}"
        ))),
    }
}
