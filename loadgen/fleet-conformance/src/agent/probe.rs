//! Starts an agent against a portal of its own, to learn what a scenario or a case has to take into
//! account.

use std::sync::Arc;
use std::time::Duration;

use fleet::process::clock::FakeClock;
use fleet::process::command::Build;
use fleet::process::storage::Storage;
use mock_portal::node_services::layout::has_started_k3s;
use portal_core::control::OperationStatus;
use protocol::endpoint::Endpoint::Sync;
use protocol::id::AgentVersion;
use protocol::pbx::call::Request;
use protocol::pbx::sync::DocumentResult::ManifestRejected;
use scenario::NodeUse;
use serde_json::json;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, timeout};

use super::SuiteOptions;
use super::bench::Bench;
use crate::{Check, untested};

/// A sync interval in real time is between these two.
const REAL_INTERVAL_MIN: Duration = Duration::from_secs(23);
const REAL_INTERVAL_MAX: Duration = Duration::from_secs(40);
/// Up to this tempo, an agent that obeys it never has a real interval.
pub(super) const DISTINCT_TEMPO: f64 = 0.5;

/// Each question starts a new agent. The answer is `None` if that agent does not work well enough.
pub(crate) struct Probe {
    pub build: Arc<Build>,
    pub options: SuiteOptions,
}

impl Probe {
    async fn with_new_agent<T>(
        &self,
        limit: Duration,
        question: impl AsyncFnOnce(&mut Bench) -> Check<T>,
    ) -> Option<T> {
        let build = Arc::clone(&self.build);
        let mut bench = Bench::new(
            Some("probe"),
            true,
            build,
            &self.options,
            unbounded_channel().0,
        )
        .await
        .ok()?;
        bench.extra_timeout = limit;
        let result = timeout(limit, question(&mut bench)).await;
        bench.agent.kill(Instant::now());
        result.ok()?.ok()
    }

    pub(crate) async fn version(&self) -> Option<AgentVersion> {
        self.with_new_agent(Duration::from_mins(1), async |bench| {
            match bench.expect("a request", |_, _| true).await?.request {
                Some(Request::Enroll(request)) => Ok(request.agent_version.clone()),
                _ => Err(untested("the first request is not an enrollment")),
            }
        })
        .await
    }

    /// Whether the agent syncs in real time.
    pub(crate) async fn ignores_tempo(&self) -> Option<bool> {
        self.with_new_agent(Duration::from_mins(2), async |bench| {
            let mut previous = bench.synced().await?.began;
            // An agent may send its second sync early.
            for _ in 0..2 {
                let next = bench
                    .wait_until(Instant::now() + REAL_INTERVAL_MAX, |_, it| it.is(Sync))
                    .await?;
                let began = next.ok_or_else(|| untested("no further sync"))?.began;
                if began.saturating_sub(previous) > REAL_INTERVAL_MIN {
                    return Ok(true);
                }
                previous = began;
            }
            Ok(false)
        })
        .await
    }

    /// How much of the stand-in node the agent uses. Only one that starts its k3s may be asked to
    /// restore a cluster. Any other gets a document if the scenario `needs_api`.
    pub(crate) async fn node_use(&self, needs_api: bool) -> Option<NodeUse> {
        self.with_new_agent(Duration::from_mins(3), async |bench| {
            for _ in 0..2 {
                bench.synced().await?;
                if has_started_k3s(bench.agent.node.directory()) {
                    return Ok(NodeUse::Whole);
                }
            }
            let has_called = |bench: &Bench| bench.agent.node.api.requests().served > 0;
            if needs_api && !has_called(bench) {
                bench.deliver_document().await?;
            }
            Ok(if has_called(bench) {
                NodeUse::Api
            } else {
                NodeUse::None
            })
        })
        .await
    }

    /// Whether a snapshot ends as `failed`, as it must if the agent finds no k3s.
    pub(crate) async fn fails_snapshots(&self) -> Option<bool> {
        self.with_new_agent(Duration::from_mins(3), async |bench| {
            let node = &bench.agent.node;
            let roots = [(node.spec.cluster.clone(), vec![node.directory().to_owned()])];
            let storage = Storage::redirect(&mut bench.scenario).map_err(untested)?;
            storage
                .serve(&mut bench.portal, &roots.into())
                .map_err(untested)?;
            bench.deliver_document().await?;
            let id = bench.queue_with("snapshot.save", &json!({"name": "trial"}))?;
            bench.ended(&id).await?;
            let stored = bench.portal.control().operation(&id).map_err(untested)?;
            Ok(stored.state == OperationStatus::Failed)
        })
        .await
    }

    /// Whether the agent works under libfaketime, and its signatures show a jump of its clock.
    pub(crate) async fn follows_fake_clock(&self) -> Option<bool> {
        const JUMP_SECONDS: i64 = 600;
        self.with_new_agent(Duration::from_mins(3), async |bench| {
            let unusable = |error: std::io::Error| untested(error.to_string());
            let node = &mut bench.agent.node;
            node.clock = Some(FakeClock::create(node.directory()).map_err(unusable)?);
            bench.synced().await?;
            // An agent that takes the time from every response would hide a jump that comes before
            // it has read this one.
            bench.watch(10.0).await?;
            if let Some(clock) = &mut bench.agent.node.clock {
                clock.set(JUMP_SECONDS * 1000).map_err(unusable)?;
            }
            // The first may have been signed before the jump.
            for _ in 0..2 {
                let request = bench.expect("a request", |_, _| true).await?;
                let expected = (request.entry.at.unix_seconds() + JUMP_SECONDS).unsigned_abs();
                if request
                    .signed_at
                    .is_some_and(|it| it.abs_diff(expected) < 60)
                {
                    return Ok(true);
                }
            }
            Ok(false)
        })
        .await
    }

    /// Whether the agent distrusts the key that signs the portal's manifests.
    pub(crate) async fn rejects_manifests(&self, version: &AgentVersion) -> Option<bool> {
        self.with_new_agent(Duration::from_mins(2), async |bench| {
            let generation = bench.roll_out(&bench.new_release(version)?)?;
            Ok(bench.decided(generation).await?.document.result == ManifestRejected)
        })
        .await
    }
}

impl Bench {
    async fn deliver_document(&mut self) -> Check {
        let version = self.reported("a sync", |_| true).await?.agent_version;
        let generation = self.roll_out(&self.new_release(&version)?)?;
        self.decided(generation).await.map(drop)
    }
}
