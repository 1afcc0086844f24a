//! Invariant 10: after the last fault, an agent applies the desired document in time. It never
//! returns to an older one.
//!
//! Only the driver knows the time of the last fault and the desired generation, and supplies them
//! at the end of the run ([`ConvergenceTarget`]). The checker tracks when the agent applied its
//! generation, until when it was excused from applying it, and whether it is idle.
//!
//! The deadline does not apply to a cluster whose API is down and whose agent has stopped, because
//! nothing in the simulation would repair it.

use std::sync::Arc;

use agent_core::limits::Limits;
use agent_core::machine::{Wake, WakeReason};
use agent_core::pbx::durable::Durable;
use agent_core::time::Monotonic;
use protocol::id::Generation;
use protocol::pbx::call::ResponseBody;

use super::CheckRecorder;
use super::pacing::PacingChecker;
use crate::trace::Event;
use results::invariant::Invariant;

/// The state that a reachable agent on a healthy node must converge to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConvergenceTarget {
    /// The later of the last fault and the time at which this generation was set.
    pub since: Monotonic,
    /// The desired generation.
    pub wanted: Generation,
    /// The model's upper bound on the node's pending and required work, in milliseconds.
    pub modelled_ms: u64,
}

/// One agent's progress.
#[derive(Debug, Clone)]
pub(super) struct Convergence {
    limits: Arc<Limits>,
    /// The last generation that was fully applied, and when.
    reached: Option<(Generation, Monotonic)>,
    /// The applied generation in the latest stored state.
    newest: Generation,
    /// The end of the latest wait that the portal requested (ANS-7), or the last offer of a
    /// document whose manifest the agent must not request again (ANS-2).
    excused_until: Monotonic,
    is_idle: bool,
}

impl Convergence {
    pub(super) fn new(limits: Arc<Limits>) -> Self {
        Self {
            limits,
            reached: None,
            newest: Generation(0),
            excused_until: Monotonic::default(),
            is_idle: false,
        }
    }

    pub(super) fn observe(
        &mut self,
        event: &Event,
        pacing: &PacingChecker,
        recorder: &mut CheckRecorder<'_>,
    ) {
        let now = recorder.now.monotonic;
        match event {
            Event::Booted(durable) => {
                // A restarted agent does not remember an earlier `Retry-After`.
                self.excused_until = now;
                self.stored(durable, now);
            }
            Event::Stored(durable) => {
                let newest = self.newest;
                let generation = durable.applied_generation;
                if generation < newest {
                    let violation = format!("generation {generation} was applied after {newest}");
                    recorder.record(Invariant::Convergence, Some(violation));
                }
                self.stored(durable, now);
            }
            Event::Waits(Some(Wake {
                at,
                why: WakeReason::PortalsWord { .. },
            })) => self.excused_until = *at,
            Event::Answered {
                body: ResponseBody::Sync(response),
                ..
            } if response
                .desired
                .as_ref()
                .is_some_and(|it| pacing.forbids_manifest_of(it)) =>
            {
                self.excused_until = now;
            }
            _ => {}
        }
    }

    fn stored(&mut self, durable: &Durable, now: Monotonic) {
        self.is_idle = durable.idle.is_some();
        self.newest = durable.applied_generation;
        let generation = durable.applied_generation;
        let is_new = self
            .reached
            .is_none_or(|(previous, _)| previous != generation);
        if durable.in_force && is_new {
            self.reached = Some((generation, now));
        }
    }

    /// Checks convergence at the end of a run. Skips an agent that is idle or whose deadline has
    /// not passed.
    pub(super) fn check(&self, target: &ConvergenceTarget, recorder: &mut CheckRecorder<'_>) {
        let ConvergenceTarget {
            since,
            wanted: desired,
            modelled_ms,
        } = *target;
        if self.is_idle {
            return;
        }
        // 330 s: a call may have just failed, and after the longest backoff the next sync may be
        // one interval away.
        let limits = &self.limits;
        let deadline = since
            .max(self.excused_until)
            .plus_ms(limits.backoff_ms_max + limits.sync_interval_ms + modelled_ms);
        let reached = self
            .reached
            .filter(|(generation, _)| *generation >= desired);
        let violation = match reached {
            Some((_, at)) => (at > deadline).then(|| format!("was reached at {}", at.as_ms())),
            None if recorder.now.monotonic > deadline => Some("is not reached".to_owned()),
            None => return,
        };
        recorder.record(
            Invariant::Convergence,
            violation.map(|status| {
                format!(
                    "generation {desired} {status}, with no fault since {}",
                    since.as_ms()
                )
            }),
        );
    }
}
