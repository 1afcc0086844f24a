//! The event loop that feeds inputs to one state machine and executes its actions.
//!
//! The driver makes no decisions. Calls, writes, tasks, observations, lease requests and decryption
//! each have their own serial queue, so syncs and lease renewals continue while a task runs. The
//! queues are polled in a fixed order to keep runs deterministic.
//!
//! Dropping the future of [`Driver::run`] models a crash: the call in flight, its connection and
//! the running task are cancelled, and the next boot starts from the stored state.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use agent_core::log_event::{LogEvent, Severity};
use agent_core::machine::{
    Action, Deadline, Input, LeaseFailure, LogLine, Machine, TaskFailure, Ticket,
};
use agent_core::port::{Clock, Host, Portal, Store, Watch};
use agent_core::seed::Seed;
use protocol::limits::LOG_TAIL_LINES_MAX;
use tokio::sync::oneshot;
use tokio::time::sleep;

/// The I/O implementations that a machine runs against.
#[derive(Debug)]
pub struct World<P, H, S, C, W> {
    pub portal: P,
    pub host: H,
    pub store: S,
    pub clock: C,
    /// Receives every input and action, for metrics and invariant checks.
    pub watch: W,
}

/// Runs a state machine against a [`World`].
#[derive(Debug)]
pub struct Driver<M, P, H, S, C, W> {
    machine: M,
    world: World<P, H, S, C, W>,
}

impl<M, P, H, S, C, W> Driver<M, P, H, S, C, W>
where
    M: Machine,
    P: Portal<M>,
    H: Host<M> + Send + Sync,
    S: Store<M>,
    C: Clock + Clone + Sync,
    W: Watch<M>,
{
    /// Boots a machine from its stored state. `seed` must differ for each boot.
    pub fn boot(
        durable: Arc<M::Durable>,
        facts: M::Facts,
        seed: Seed,
        mut world: World<P, H, S, C, W>,
    ) -> Self {
        let now = world.clock.now();
        world.watch.boot(now, &durable);
        Self {
            machine: M::boot(durable, facts, seed, now),
            world,
        }
    }

    /// Like [`Driver::run`], for a real node: a call that is still in flight five seconds after
    /// `stop` is cancelled as in a crash.
    pub async fn run_until(self, stop: impl Future<Output = ()>) -> ExitReason {
        let (stop_tx, stop_rx) = oneshot::channel();
        let run = self.run(async move {
            let _ = stop_rx.await;
        });
        let grace_period = async {
            stop.await;
            let _ = stop_tx.send(());
            sleep(STOP_GRACE_PERIOD).await;
        };
        tokio::select! {
            biased;
            reason = run => reason,
            () = grace_period => ExitReason::Stopped,
        }
    }

    /// Drives the machine until `stop` resolves. Then waits for the call in flight, if any, and
    /// stores the state that results from its response. All other work in flight is cancelled.
    #[expect(
        clippy::manual_async_fn,
        reason = "an `async fn` would store its arguments twice for the agent's lifetime"
    )]
    pub fn run(mut self, stop: impl Future<Output = ()>) -> impl Future<Output = ExitReason> {
        // Use the fields of `self` in place, also to keep the future small.
        async move {
            let log = TaskLog::default();

            let mut calls =
                SerialQueue::new(self.world.portal, async |mut portal: P, (ticket, call)| {
                    let reply = portal.call(call).await;
                    (portal, Input::Reply(ticket, reply))
                });
            let mut writes =
                SerialQueue::new(self.world.store, async |mut store: S, (ticket, durable)| {
                    let stored = store.store(durable).await;
                    (store, Input::Stored(ticket, stored))
                });
            let mut tasks =
                SerialQueue::new(self.world.host.clone(), async |host: H, job: Job<M>| {
                    let input = job.run(&host, &self.world.clock, &log).await;
                    (host, input)
                });
            let mut observations =
                SerialQueue::new(self.world.host.clone(), async |host: H, ticket| {
                    let observation = host.observe().await;
                    (host, Input::Observed(ticket, observation))
                });
            let mut leases = SerialQueue::new(
                self.world.host.clone(),
                async |host: H, (ticket, call, deadline)| {
                    let deadline: Deadline = deadline;
                    let result = tokio::select! {
                        biased;
                        reply = host.lease(call) => reply,
                        () = self.world.clock.sleep_until(deadline.0) => Err(LeaseFailure {
                            why: "the request timed out".into(),
                        }),
                    };
                    (host, Input::Leased(ticket, result))
                },
            );
            let mut decryptions =
                SerialQueue::new(self.world.host, async |host: H, (ticket, values)| {
                    let opened = host.open(values).await;
                    (host, Input::Opened(ticket, opened))
                });

            let mut stop = pin!(stop);
            let mut timer = pin!(None);
            let mut timer_deadline = None;
            // Boxed, because it is rare and an input is large.
            let mut deferred_result: Option<Box<Input<M>>> = None;
            let mut now = self.world.clock.now();

            loop {
                while let Some(action) = self.machine.poll_action() {
                    self.world.watch.action(now, &action);
                    match action {
                        Action::Call(ticket, call) => calls.push((ticket, call)),
                        Action::Store(ticket, durable) => writes.push((ticket, durable)),
                        Action::Perform(ticket, task, deadline) => {
                            tasks.push(Job::Perform(ticket, task, deadline));
                        }
                        Action::Probe(ticket, task) => tasks.push(Job::Probe(ticket, task)),
                        Action::Observe(ticket) => observations.push(ticket),
                        Action::Open(ticket, values) => decryptions.push((ticket, values)),
                        Action::Lease(ticket, call, deadline) => {
                            leases.push((ticket, call, deadline));
                        }
                        Action::Exit => {
                            self.world.watch.machine_exited(&self.machine);
                            return ExitReason::Exited;
                        }
                        Action::Note(event) => log_event(&event),
                    }
                }

                let wake = self.machine.poll_wake();
                self.world.watch.machine_settled(&self.machine);
                self.world.watch.wake(now, wake);
                let at = wake.map(|wake| wake.at);
                if timer_deadline != at {
                    timer_deadline = at;
                    timer.set(at.map(|at| self.world.clock.sleep_until(at)));
                }

                let next = poll_fn(|context| {
                    if stop.as_mut().poll(context).is_ready() {
                        return Poll::Ready(None);
                    }
                    let input = calls.poll(context).or(|| writes.poll(context));
                    let input = input.or(|| leases.poll(context));
                    let input = input.or(|| {
                        if let Some(input) = deferred_result.take() {
                            return Poll::Ready(*input);
                        }
                        let result = tasks.poll(context);
                        match (log.take(), result) {
                            (None, result) => result,
                            (Some((ticket, lines)), result) => {
                                if let Poll::Ready(input) = result {
                                    deferred_result = Some(Box::new(input));
                                }
                                Poll::Ready(Input::Progress(ticket, lines))
                            }
                        }
                    });
                    let input = input
                        .or(|| observations.poll(context))
                        .or(|| decryptions.poll(context));
                    let input = input.or(|| match timer.as_mut().as_pin_mut() {
                        Some(sleep) => sleep.poll(context).map(|()| {
                            // The timer is re-armed if the machine still requests this wake-up.
                            timer.set(None);
                            timer_deadline = None;
                            Input::Tick
                        }),
                        None => Poll::Pending,
                    });
                    input.map(Some)
                })
                .await;

                let Some(input) = next else {
                    break;
                };
                now = self.world.clock.now();
                self.world.watch.input(now, &input);
                self.machine.handle(input, now);
            }

            // The agent is stopping. Only the call in flight and the writes to disk still finish.
            loop {
                while let Some(action) = self.machine.poll_action() {
                    if let Action::Store(ticket, durable) = action {
                        writes.push((ticket, durable));
                    }
                }

                if !calls.is_busy() && writes.is_idle() {
                    return ExitReason::Stopped;
                }
                let input = poll_fn(|context| {
                    // Do not start calls that are still queued.
                    let reply = if calls.is_busy() {
                        calls.poll(context)
                    } else {
                        Poll::Pending
                    };
                    reply.or(|| writes.poll(context))
                })
                .await;
                let now = self.world.clock.now();
                self.world.watch.input(now, &input);
                self.machine.handle(input, now);
            }
        }
    }
}

/// How long a stopping agent waits for its last response. This delays the command that stops the
/// service.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The reason that a driver returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitReason {
    /// The `stop` future resolved.
    Stopped,
    /// The machine exited so that the newly installed binary can start. Work in flight was
    /// cancelled.
    Exited,
}

/// Returns the first `Poll` that is ready.
trait PollExt<T> {
    fn or(self, other: impl FnOnce() -> Poll<T>) -> Poll<T>;
}

impl<T> PollExt<T> for Poll<T> {
    fn or(self, other: impl FnOnce() -> Poll<T>) -> Poll<T> {
        match self {
            Poll::Ready(value) => Poll::Ready(value),
            Poll::Pending => other(),
        }
    }
}

/// Runs jobs one at a time. Each job takes ownership of the resource `T` and returns it on
/// completion.
struct SerialQueue<T, A, G, F> {
    resource: Option<T>,
    start: G,
    current: Option<Pin<Box<F>>>,
    /// Whether `current` has been polled. Until then it has had no effect.
    is_busy: bool,
    waiting: VecDeque<A>,
}

impl<T, A, I, G, F> SerialQueue<T, A, G, F>
where
    G: FnMut(T, A) -> F,
    F: Future<Output = (T, I)>,
{
    fn new(resource: T, start: G) -> Self {
        Self {
            resource: Some(resource),
            start,
            current: None,
            is_busy: false,
            waiting: VecDeque::new(),
        }
    }

    fn push(&mut self, work: A) {
        match self.resource.take() {
            Some(resource) => self.current = Some(Box::pin((self.start)(resource, work))),
            None => self.waiting.push_back(work),
        }
    }

    fn is_busy(&self) -> bool {
        self.is_busy
    }

    fn is_idle(&self) -> bool {
        self.current.is_none()
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<I> {
        let Some(current) = &mut self.current else {
            return Poll::Pending;
        };
        self.is_busy = true;
        let (resource, input) = ready!(current.as_mut().poll(context));
        self.resource = Some(resource);
        self.current = None;
        self.is_busy = false;
        if let Some(work) = self.waiting.pop_front() {
            // Each agent has six queues, and they are empty most of the time.
            self.waiting.shrink_to_fit();
            self.push(work);
        }
        Poll::Ready(input)
    }
}

/// A task for the host to perform or probe.
enum Job<M: Machine> {
    Perform(
        Ticket,
        agent_core::journal::Recorded<M::Task, M::Work>,
        Deadline,
    ),
    Probe(Ticket, agent_core::journal::Recorded<M::Task, M::Work>),
}

impl<M: Machine> Job<M> {
    async fn run(self, host: &impl Host<M>, clock: &impl Clock, log: &TaskLog) -> Input<M> {
        match self {
            Job::Perform(ticket, task, deadline) => {
                log.begin(ticket);
                let performed = host.perform(&task, |lines| log.push(lines));
                let result = tokio::select! {
                    biased;
                    result = performed => result,
                    () = clock.sleep_until(deadline.0) => Err(TaskFailure {
                        message: "the task timed out and was cancelled".to_owned(),
                        log_tail: log.tail(),
                    }),
                };
                Input::Performed(ticket, result)
            }
            Job::Probe(ticket, task) => Input::Probed(ticket, host.probe(&task).await),
        }
    }
}

/// The running task's log: the lines not yet delivered to the machine, and the tail of all lines.
#[derive(Default)]
struct TaskLog(Mutex<TaskLogState>);

#[derive(Default)]
struct TaskLogState {
    ticket: Option<Ticket>,
    undelivered: Vec<LogLine>,
    tail: VecDeque<LogLine>,
}

impl TaskLog {
    fn with_state<R>(&self, f: impl FnOnce(&mut TaskLogState) -> R) -> R {
        f(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn begin(&self, ticket: Ticket) {
        self.with_state(|lines| {
            *lines = TaskLogState {
                ticket: Some(ticket),
                ..TaskLogState::default()
            };
        });
    }

    fn push(&self, new_lines: Vec<LogLine>) {
        self.with_state(|lines| {
            lines.tail.extend(new_lines.iter().cloned());
            let excess = lines.tail.len().saturating_sub(LOG_TAIL_LINES_MAX);
            lines.tail.drain(..excess);
            lines.undelivered.extend(new_lines);
        });
    }

    fn take(&self) -> Option<(Ticket, Vec<LogLine>)> {
        self.with_state(|lines| match lines.ticket {
            Some(ticket) if !lines.undelivered.is_empty() => {
                Some((ticket, std::mem::take(&mut lines.undelivered)))
            }
            _ => None,
        })
    }

    fn tail(&self) -> Vec<LogLine> {
        self.with_state(|lines| lines.tail.iter().cloned().collect())
    }
}

/// Writes a log event to `tracing`. Counting events is left to the [`Watch`].
pub fn log_event(event: &LogEvent) {
    // Events can quote untrusted text from the portal or the Manager.
    let text = || protocol::text::printable(&event.to_string());
    match event.severity() {
        Severity::Debug => tracing::debug!("{}", text()),
        Severity::Info => tracing::info!("{}", text()),
        Severity::Warn => tracing::warn!("{}", text()),
        Severity::Error => tracing::error!("{}", text()),
    }
}
