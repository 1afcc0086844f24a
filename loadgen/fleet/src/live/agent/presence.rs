//! Decides when an agent runs: from its arrival to the end of the run, or in a capacity search
//! while the fleet size includes it.

use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use crate::metrics::collector::AgentRecorder;
use crate::plan::population::AgentSpec;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{PopulationContext, Stage};

/// The running part of a population in a capacity search: the agents with an index below `agents`.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Size {
    pub(crate) agents: u64,
    /// The previous size. The additional agents start evenly over `ramp`, from `at`.
    pub(crate) previous: u64,
    pub(crate) at: Duration,
    pub(crate) ramp: Duration,
}

impl Size {
    fn start_of(self, index: u64) -> Option<Duration> {
        let added = self.agents.saturating_sub(self.previous).max(1);
        let position = index.saturating_sub(self.previous) as f64 / added as f64;
        (index < self.agents).then(|| self.at + self.ramp.mul_f64(position))
    }
}

/// Set while the last requests of a run finish. Setting it wakes no agent: stopping a large fleet
/// keeps the generator and its target busy for seconds, which those requests would report as
/// latency.
#[derive(Debug, Clone, Default)]
pub(crate) struct Draining(Arc<AtomicBool>);

impl Draining {
    pub(crate) fn set(&self) {
        self.0.store(true, Relaxed);
    }

    fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// Starts and stops one agent.
pub(super) struct Presence<'a> {
    pub(super) context: &'a PopulationContext,
    pub(super) spec: &'a Arc<AgentSpec>,
    pub(super) size: Option<&'a watch::Receiver<Size>>,
    pub(super) draining: &'a Draining,
}

impl Presence<'_> {
    /// Waits until the agent is to start, and returns the time at which that was due; none if the
    /// run has ended.
    pub(super) async fn start(&self) -> Option<Duration> {
        let Some(size) = self.size else {
            let planned = self.context.kind.start_of(self.spec.index);
            return self.context.wait_for_arrival(planned).await;
        };
        let mut size = size.clone();
        loop {
            let due = size.borrow_and_update().start_of(self.spec.index);
            tokio::select! {
                biased;
                () = self.context.wait_for_end() => return None,
                Ok(()) = size.changed() => {}
                () = self.context.sleep_until(due.unwrap_or_default()), if due.is_some() => return due,
            }
        }
    }

    /// Waits until the agent is paused or the run ends.
    pub(super) async fn end(&self) {
        let paused = async {
            match self.size.cloned() {
                None => pending().await,
                Some(mut size) => {
                    let _closed = Box::pin(size.wait_for(|it| self.spec.index >= it.agents))
                        .await
                        .is_err();
                }
            }
        };
        tokio::select! {
            biased;
            () = self.context.wait_for_end() => {}
            () = paused => {}
        }
    }

    /// Waits until `time`. Returns `false` early if the agent is paused or the run ends.
    pub(super) async fn sleep_unless_stopped(&self, time: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.end() => false,
            () = self.context.sleep_until(time) => !self.draining.is_set(),
        }
    }

    /// Awaits `future`, or returns `None` at the first wake-up while draining.
    pub(super) fn unless_draining<F: Future + Unpin>(
        &self,
        mut future: F,
    ) -> impl Future<Output = Option<F::Output>> {
        poll_fn(move |context| {
            if self.draining.is_set() {
                Poll::Ready(None)
            } else {
                Pin::new(&mut future).poll(context).map(Some)
            }
        })
    }

    /// Runs a phase of the agent's life. While draining, it is suspended unless a request is in
    /// flight.
    pub(super) async fn run<F: Future>(
        &self,
        recorder: &AgentRecorder,
        mut phase: Pin<Box<F>>,
    ) -> F::Output {
        if let Some(output) = self.unless_draining(&mut phase).await {
            return output;
        }
        if !recorder.with_collector(|it, agent| it.is_in_flight(agent)) {
            Box::pin(self.context.wait_for_end()).await;
        }
        phase.await
    }

    pub(super) fn has_run_ended(&self) -> bool {
        self.draining.is_set()
            || *self.context.stage.borrow() == Stage::Ending
            || self.context.stage.has_changed().is_err()
    }
}
