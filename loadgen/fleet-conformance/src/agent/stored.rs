//! The duties that need stored state. Each is checked across a restart and across an update.

use fleet::process::exchange::Exchange;
use protocol::endpoint::Endpoint::{Enroll, Events, RotateKey, Sync};
use protocol::id::AgentVersion;
use protocol::pbx::call::Request;
use protocol::pbx::operation::OperationEvent;
use protocol::pbx::release::Manifest;
use protocol::pbx::sync::DocumentResult::ManifestRejected;
use serde_json::json;
use tokio::time::Instant;

use self::Interruption::{Restart, Update};
use super::bench::{Bench, REACTION_SECONDS, lost_response, problem};
use super::operations::{ROTATE, UNKNOWN, ignores_repeated_offer, rotates};
use crate::{Check, ensure, precondition, untested};

super::cases! {
    "stored-keys-restart", Public, "OP-9", "keeps its identity and its rotated keys across a restart" => keys(Restart);
    "stored-keys-update", Public, "OP-9", "keeps its identity and its rotated keys across an update" => keys(Update);
    "stored-document-restart", Public, "SYNC-7", "keeps its applied generation across a restart" => document(Restart);
    "stored-document-update", Public, "SYNC-7", "keeps its applied generation across an update" => document(Update);
    "stored-finished-restart", Public, "OPS-7", "does not run a finished operation again after a restart" => finished(Restart);
    "stored-finished-update", Public, "OPS-7", "does not run a finished operation again after an update" => finished(Update);
    "stored-running-restart", Public, "OPS-2", "completes an operation that a restart interrupts" => running(Restart);
    "stored-running-update", Public, "OPS-2", "completes an operation during which it is told to update" => running(Update);
    "stored-result-restart", Project, "OPS-8", "delivers a result that it could not send before a restart" => result(Restart);
    "stored-result-update", Project, "OPS-8", "delivers a result that it could not send before an update" => result(Update);
    "stored-key-time-restart", Project, "OP-9", "keeps `keys_created_at` across a restart" => key_time(Restart);
    "stored-key-time-update", Project, "OP-9", "keeps `keys_created_at` across an update" => key_time(Update);
    "stored-generation-restart", Project, "SYNC-7", "rejects an older document after a restart" => generation(Restart);
    "stored-generation-update", Project, "SYNC-7", "rejects an older document after an update" => generation(Update);
    "stored-floor-restart", Project, "UPD-6", "rejects a release below its floor after a restart" => floor(Restart);
    "stored-floor-update", Project, "UPD-6", "rejects a release below its floor after an update" => floor(Update);
    "stored-attempts-restart", Project, "ENR-7", "does not start its three attempts with a token again after a restart" => attempts();
}

/// How long an agent with unfinished work gets to update itself, in its own seconds. It may also
/// finish that work first.
const BUSY_UPDATE_SECONDS: f64 = 200.0;

/// What ends the agent's process.
#[derive(Clone, Copy)]
enum Interruption {
    Restart,
    Update,
}

/// An interruption that the agent is ready for.
enum Planned {
    Restart,
    UpdateTo(AgentVersion),
}

impl Bench {
    /// Waits until the agent runs, and finds the version for an update.
    async fn plan(&mut self, interruption: Interruption) -> Check<Planned> {
        self.needs_own_agent()?;
        match interruption {
            Restart => self.version().await.map(|_| Planned::Restart),
            Update => self.update_target().await.map(Planned::UpdateTo),
        }
    }

    /// Waits until a new process has synced.
    async fn interrupt(&mut self, planned: &Planned) -> Check {
        match planned {
            Planned::Restart => self.restart_and_sync().await,
            Planned::UpdateTo(target) => self.update_to(target).await,
        }
    }

    /// Like [`Self::interrupt`], while a fault keeps the agent from finishing its work. Ends that
    /// fault.
    async fn interrupt_work(&mut self, planned: &Planned) -> Check {
        match planned {
            Planned::Restart => self.restart().await?,
            Planned::UpdateTo(target) => {
                self.roll_out(&self.new_release(target)?)?;
                let deadline = Instant::now() + self.scaled(BUSY_UPDATE_SECONDS);
                let has_updated = |_: &Self, exchange: &Exchange| {
                    exchange
                        .report()
                        .is_some_and(|it| it.agent_version == *target)
                };
                self.wait_until(deadline, has_updated).await?;
            }
        }
        self.clear();
        Ok(())
    }

    /// Waits for an update that the agent may have postponed.
    async fn complete(&mut self, planned: &Planned) -> Check {
        let Planned::UpdateTo(target) = planned else {
            return Ok(());
        };
        let expected = format!("a sync of version {target}");
        self.reported(&expected, |it| it.agent_version == *target)
            .await
            .map(drop)
    }
}

async fn keys(bench: &mut Bench, interruption: Interruption) -> Check {
    let planned = bench.plan(interruption).await?;
    precondition("a rotation", rotates(bench, None).await)?;
    // The monitor fails a second enrollment, and a signature with the previous key.
    bench.interrupt(&planned).await?;
    rotates(bench, None).await
}

async fn key_time(bench: &mut Bench, interruption: Interruption) -> Check {
    let planned = bench.plan(interruption).await?;
    let before = bench.running().await?.keys_created_at;
    // The time may be in whole seconds.
    bench.watch(2.0 / bench.agent.node.spec.tempo).await?;
    bench.interrupt(&planned).await?;
    let after = bench.reported("a sync", |_| true).await?.keys_created_at;
    ensure(
        after == before,
        format!("`keys_created_at` to stay {before}"),
        after,
    )
}

async fn document(bench: &mut Bench, interruption: Interruption) -> Check {
    let planned = bench.plan(interruption).await?;
    bench.with_document().await?;
    // The monitor checks that the applied generation does not fall.
    bench.interrupt(&planned).await?;
    bench.still_works().await
}

async fn generation(bench: &mut Bench, interruption: Interruption) -> Check {
    let planned = bench.plan(interruption).await?;
    // The fault needs an earlier document.
    bench.with_document().await?;
    bench.with_document().await?;
    // The new process must not see the newest document first, or it could learn its generation
    // again.
    let stale = json!({"document": "stale"});
    match &planned {
        Planned::Restart => {
            bench.restart().await?;
            bench.inject(Sync, stale)?;
        }
        Planned::UpdateTo(target) => {
            let when = json!({"endpoint": Sync, "agent_version": target});
            // The document that causes the update is not applied yet, and an agent may store only
            // an applied generation. Each rule lowers the generation by one, so two get below that.
            for name in ["stale", "older"] {
                bench.add_rule(json!({"name": name, "fault": stale, "when": when}))?;
            }
            bench.roll_out(&bench.new_release(target)?)?;
        }
    }
    bench.reports_stale_document().await
}

async fn floor(bench: &mut Bench, interruption: Interruption) -> Check {
    let planned = bench.plan(interruption).await?;
    bench.with_document().await?;
    bench.interrupt(&planned).await?;
    let version = bench.reported("a sync", |_| true).await?.agent_version;
    let usual = bench.new_release(&version)?;
    let generation = bench.roll_out(&Manifest {
        floor: usual.floor.saturating_sub(1),
        ..usual
    })?;
    let report = bench.decided(generation).await?;
    bench.ensure_result(&report, ManifestRejected)
}

async fn finished(bench: &mut Bench, interruption: Interruption) -> Check {
    let planned = bench.plan(interruption).await?;
    precondition("the first run", rotates(bench, None).await)?;
    bench.interrupt(&planned).await?;
    ignores_repeated_offer(bench).await
}

async fn running(bench: &mut Bench, interruption: Interruption) -> Check {
    let planned = bench.plan(interruption).await?;
    bench.inject(RotateKey, lost_response())?;
    let id = bench.queue(ROTATE)?;
    precondition("starting a rotation", bench.faulted(1).await)?;
    bench.interrupt_work(&planned).await?;
    bench.finish_rotation(&id).await?;
    bench.complete(&planned).await
}

async fn result(bench: &mut Bench, interruption: Interruption) -> Check {
    let planned = bench.plan(interruption).await?;
    bench.inject(Events, problem("internal"))?;
    let id = bench.queue(UNKNOWN)?;
    let attempt = bench.expect("the operation's final event", |_, it| {
        final_event(it).is_some()
    });
    let attempt = precondition("ending an operation", attempt.await)?;
    let first = final_event(&attempt).ok_or_else(|| untested("no final event was sent"))?;
    bench.interrupt_work(&planned).await?;
    bench.reports_unsupported(&id).await?;
    let stored = bench.portal.control().operation(&id).map_err(untested)?;
    let delivered = stored
        .events
        .iter()
        .find(|it| it.is_final())
        .map(|it| it.at);
    ensure(
        delivered == Some(first.at),
        format!("the stored result, with its time {}", first.at),
        "another time, as after a second run",
    )?;
    bench.complete(&planned).await
}

fn final_event(exchange: &Exchange) -> Option<&OperationEvent> {
    let Some(Request::Events { body, .. }) = &exchange.request else {
        return None;
    };
    body.events().iter().find(|it| it.is_final())
}

/// An agent that has not enrolled cannot update itself, so this has no counterpart for an update.
async fn attempts(bench: &mut Bench) -> Check {
    bench.needs_own_agent()?;
    bench.needs_command()?;
    bench.inject(Enroll, problem("invalid_token"))?;
    bench.faulted(1).await?;
    bench.watch(REACTION_SECONDS).await?;
    // The monitor allows one more request after each start.
    bench.restart().await?;
    bench.watch(REACTION_SECONDS).await
}
