//! Performs the due timeline steps one after the other, while the coordinator goes on sampling.
//!
//! The running step is a future that the coordinator polls. It may hold a worker's lock, so any
//! other use of the workers must be wrapped in [`StepQueue::beside`].
//!
//! Progress lines, the dashboard, `--metrics` and `--abort-on-failure` go on while a step waits for
//! the control adapter. A step that the end of the run cuts short reports how many of its targets
//! it reached.

use std::collections::VecDeque;
use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use crate::metrics::report::timeline;
use crate::targets::external::cancellation::Cancellation;
use crate::timeline::agenda::Agenda;
use crate::timeline::interpreter::StepResult;
use crate::worker::WorkerLost;
use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, MaybeDone, join_all, maybe_done};
use results::Micros;
use results::run::{StepOutcome, StepSpan, StepStatus};
use scenario::{FaultChange, InvalidChange, Scenario};

use super::{Coordinator, INTERRUPT_TIMEOUT_MS, elapsed};
use crate::live::shard::ExpectFaults;
use crate::live::shard_handle::ShardHandle;
use crate::live::user_requests::Interrupt;

/// How long a sample or the end of the run waits for steps that have just become due. A quick step
/// thus precedes the sample of the same second.
const HEAD_START: Micros = Micros::from_ms(200);
/// A step that takes longer, usually because of a slow control adapter, is mentioned in the notes.
const SLOW_STEP: Micros = Micros::from_seconds(3);

/// The steps that are due and have not finished.
#[derive(Default)]
pub(super) struct StepQueue {
    waiting: VecDeque<usize>,
    running: Option<RunningStep>,
    head_start_until: Micros,
    cancellation: Cancellation,
}

struct RunningStep {
    number: usize,
    started_at: Micros,
    future: MaybeDone<LocalBoxFuture<'static, FinishedStep>>,
}

struct FinishedStep {
    outcome: StepOutcome,
    /// Whether the end of the run kept it from reaching all of its targets.
    is_cancelled: bool,
}

impl StepQueue {
    pub(super) fn push(&mut self, due: Vec<usize>, now: Micros) {
        if self.running.is_none() && !due.is_empty() {
            self.head_start_until = now + HEAD_START;
        }
        self.waiting.extend(due);
    }

    /// The time before which the coordinator should wait for the running step.
    pub(super) fn head_start_until(&self) -> Duration {
        match self.running {
            Some(_) => self.head_start_until.into(),
            None => Duration::ZERO,
        }
    }

    /// The lowest index in the timeline among these steps.
    pub(super) fn first_unfinished(&self) -> Option<usize> {
        let waiting = self.waiting.iter().copied();
        waiting
            .chain(self.running.as_ref().map(|it| it.number))
            .min()
    }

    /// Waits until the running step has finished, or forever if there is none.
    pub(super) async fn finished(&mut self) {
        match &mut self.running {
            Some(step) => (&mut step.future).await,
            None => pending().await,
        }
    }

    /// Awaits `work` while the running step goes on.
    pub(super) async fn beside<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            never = self.finished().then(|()| pending()) => never,
            output = work => output,
        }
    }

    /// Keeps the running step from making further control calls.
    pub(super) fn cancel(&self) {
        self.cancellation.cancel();
    }
}

impl Coordinator {
    /// Adds the steps of a change from the dashboard. They are performed when they are due, like
    /// all others.
    pub(super) async fn change_faults(
        &mut self,
        change: &FaultChange,
        agenda: &mut Agenda,
    ) -> Result<Arc<Scenario>, InvalidChange> {
        let scenario = Arc::new(self.scenario.changed_by(change, self.now().into())?);
        self.send_to_all(ExpectFaults(Arc::clone(&scenario))).await;

        let mut steps = timeline(&scenario, &self.unavailable);
        steps[..agenda.reached()].clone_from_slice(&self.timeline[..agenda.reached()]);
        self.timeline = steps.into();
        self.publish_timeline();
        agenda.follow(&scenario);
        self.scenario = Arc::clone(&scenario);
        Ok(scenario)
    }

    /// Starts the next step, unless one is running or it must wait for another shard.
    pub(super) fn start_next_step(&self, steps: &mut StepQueue) {
        while steps.running.is_none()
            && let Some(&number) = steps.waiting.front()
        {
            let action = &self.scenario.timeline[number].action;
            if self.timeline[number].became != StepStatus::LeftOut {
                let membership = self.membership.as_ref();
                if membership.is_some_and(|it| it.must_wait(number, action)) {
                    return;
                }
                steps.running = Some(RunningStep {
                    number,
                    started_at: self.now(),
                    future: maybe_done(self.step_future(number, steps.cancellation.clone())),
                });
            }
            steps.waiting.pop_front();
        }
    }

    /// Performs an action in every shard. A shard that is lost meanwhile is removed when the
    /// coordinator next uses it.
    fn step_future(
        &self,
        number: usize,
        cancellation: Cancellation,
    ) -> LocalBoxFuture<'static, FinishedStep> {
        let scenario = Arc::clone(&self.scenario);
        let clock = self.clock;
        let mut interrupted = self.interrupted.clone();
        let shards = self.shards.iter().map(|it| it.cancellable(&cancellation));
        let shards: Vec<_> = shards.collect();
        Box::pin(async move {
            let action = &scenario.timeline[number].action;
            let perform = async |shard: &ShardHandle| {
                let result =
                    AssertUnwindSafe(shard.perform(&scenario, action, Some(number), clock));
                let result = result.catch_unwind().await;
                result
                    .unwrap_or_else(|_| Err(WorkerLost::in_shard(shard.number, "a step panicked")))
            };
            // The coordinator does not notice an interrupt during a sample.
            let cancel_on_interrupt = async {
                let _ = interrupted.wait_for(|it| *it != Interrupt::No).await;
                cancellation.cancel();
                pending().await
            };
            let results = tokio::select! {
                biased;
                never = cancel_on_interrupt => never,
                results = join_all(shards.iter().map(&perform)) => results,
            };
            let results: Vec<_> = results
                .into_iter()
                .map(|it| it.unwrap_or_else(StepResult::lost))
                .collect();
            let outcome = StepResult::combine(elapsed(clock), &results);
            FinishedStep {
                is_cancelled: cancellation.is_cancelled() && outcome.refused > 0,
                outcome,
            }
        })
    }

    /// Removes the running step, and records and publishes its outcome. A step that has not
    /// finished counts as cancelled. Returns its index.
    pub(super) fn record_step(&mut self, steps: &mut StepQueue) -> Option<usize> {
        let mut step = steps.running.take()?;
        let finished = Pin::new(&mut step.future).take_output();
        let span = StepSpan {
            step: step.number,
            from: step.started_at,
            until: finished.as_ref().map_or(self.now(), |it| it.outcome.at),
        };
        self.step_spans.push(span);
        let duration = span.until.since(span.from);
        let text = self.scenario.timeline[step.number].action.text();
        if finished.as_ref().is_none_or(|it| it.is_cancelled) {
            self.cancelled_steps.insert(step.number);
            self.notes.push(format!(
                "this step was cancelled after {duration}, because the run ended: {text}"
            ));
        } else if duration > SLOW_STEP {
            self.notes.push(format!(
                "this step took {duration}, and later steps waited for it: {text}"
            ));
        }
        if let Some(FinishedStep { outcome, .. }) = finished {
            self.record_rejection(&outcome);
            Arc::make_mut(&mut self.timeline)[step.number].became = StepStatus::Done(outcome);
            self.publish_timeline();
        }
        Some(step.number)
    }

    /// Lets the calls in flight of a cancelled queue finish until `deadline`, and records the steps
    /// that are left.
    pub(super) async fn end_steps(&mut self, mut steps: StepQueue, deadline: Micros) {
        if steps.running.is_some() {
            let mut interrupted = self.interrupted.clone();
            let cancellation = steps.cancellation.clone();
            let give_up = async {
                tokio::select! {
                    Ok(_) = interrupted.wait_for(|it| *it == Interrupt::AtOnce) => {}
                    () = self.sleep_until(deadline.into()) => {}
                }
                cancellation.abandon();
                // Only a worker that does not respond can still delay the step.
                let limit = self.now() + Micros::from_ms(INTERRUPT_TIMEOUT_MS);
                self.sleep_until(limit.into()).await;
            };
            tokio::select! {
                biased;
                () = steps.finished() => {}
                () = give_up => {}
            }
            self.record_step(&mut steps);
        }
        let waiting = steps.waiting.iter().copied();
        self.cancelled_steps
            .extend(waiting.filter(|it| self.timeline[*it].became == StepStatus::ToCome));
    }
}
