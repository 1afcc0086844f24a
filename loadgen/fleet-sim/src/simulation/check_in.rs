//! Hosts that check in with the Manager. A timer starts each run of the agent, and each run opens
//! its own connection. Calls take the same path as those of pbx agents (`calls`).
//!
//! As in a live run, writes and observations take no time, and the only fault at a host is a power
//! cut.

use core::net::Ipv4Addr;
use std::sync::Arc;

use agent_core::checkin::durable::{Durable, Work};
use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::{Agent, Task};
use agent_core::journal::Recorded;
use agent_core::machine::{
    Action, Call, Deadline, Evidence, Input, Machine as _, TaskFailure, Ticket, Unreachable,
};
use agent_core::time::{Monotonic, Now};
use protocol::checkin::CheckIn;
use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use protocol::outcome::Outcome;

use super::calls::{CallResult, Payload, ResponseFate};
use super::events::{EventKind, Scheduled};
use super::lifecycle::LoopDetector;
use super::link::Link;
use super::manager::CheckInRequest;
use super::{BootRandomness, Observer, Simulation, TightLoop};
use crate::clock::NodeClock;
use crate::host::ms;
use crate::site::SimSite;

/// The limit on a host's inputs within one millisecond. A run has a few tasks for each volume, and
/// at a fast tempo they take no time.
const INPUTS_MAX: u32 = 100_000;

/// A check-in host to add to a simulation.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct HostSpec {
    pub facts: BootFacts,
    pub site: SimSite,
    pub clock: NodeClock,
    pub timer: Arc<dyn RunTimer>,
    /// When the host is first powered on.
    pub starts_at: Monotonic,
    pub api_key: Option<String>,
    /// The factor for the durations of tasks.
    pub tempo: f64,
}

impl HostSpec {
    /// A host without an API key that is powered on at the start and runs at the real pace.
    pub fn new(
        facts: BootFacts,
        site: SimSite,
        clock: NodeClock,
        timer: Arc<dyn RunTimer>,
    ) -> Self {
        Self {
            facts,
            site,
            clock,
            timer,
            starts_at: Monotonic::default(),
            api_key: None,
            tempo: 1.0,
        }
    }
}

/// The schedule of a host's runs, which are numbered from 0. Each run counts as a boot.
pub trait RunTimer: BootRandomness {
    /// From the start of this run to the start of the next, in milliseconds. A run that takes
    /// longer delays the next.
    fn interval_ms(&self, run: u32) -> u64;
}

/// An event of a check-in agent's state machine.
#[derive(Debug, Clone, Copy)]
pub enum CheckInEvent<'a> {
    /// A run starts from this stored state.
    Boot(&'a Durable),
    /// The machine is about to handle this input.
    Input(&'a Input<Agent>),
    /// The machine emitted this action.
    Action(&'a Action<Agent>),
}

/// A host in a simulation.
pub(super) struct CheckInHost {
    spec: HostSpec,
    disk: Arc<Durable>,
    /// `None` between runs.
    machine: Option<Agent>,
    /// The number of the current or next run.
    run: u32,
    run_started_at: Monotonic,
    /// Changes at the end of each run and at each power cut. Earlier events are ignored.
    pub(super) boot: u32,
    pub(super) link: Link,
    /// The running task. `None` if it will exceed its deadline.
    task: Option<Recorded<Task, Work>>,
    without_power_until: Monotonic,
    loop_detector: LoopDetector,
}

impl<O: Observer> Simulation<O> {
    /// Adds a host and returns its agent's index. All hosts connect from one loopback address. Add
    /// pbx nodes first.
    pub fn add_host(&mut self, spec: HostSpec) -> usize {
        let agent = self.agent_count();
        let first_run = spec.starts_at.plus_ms(spec.timer.boot_ms(0));
        self.hosts.push(CheckInHost {
            spec,
            disk: Arc::default(),
            machine: None,
            run: 0,
            run_started_at: first_run,
            boot: 0,
            link: Link::new(self.settings.seed, agent as u64, Ipv4Addr::LOCALHOST),
            task: None,
            without_power_until: Monotonic::default(),
            loop_detector: LoopDetector::default(),
        });
        self.schedule_at(agent, first_run, EventKind::AgentStart);
        agent
    }

    fn host_mut(&mut self, agent: usize) -> &mut CheckInHost {
        &mut self.hosts[agent - self.nodes.len()]
    }

    fn host_now(&self, agent: usize) -> Now {
        let host = &self.hosts[agent - self.nodes.len()];
        host.spec.clock.read(self.clock.now())
    }

    pub(super) fn dispatch_to_host(&mut self, scheduled: Scheduled) -> Result<(), TightLoop> {
        let Scheduled { agent, boot, kind } = scheduled;
        let input = match kind {
            EventKind::Arrives(request) => {
                self.arrive(agent, boot, request);
                return Ok(());
            }
            EventKind::PowerCut(cut) => {
                self.cut_host_power(agent, cut.lasts_ms);
                return Ok(());
            }
            _ if boot != self.boot_of(agent) => return Ok(()),
            EventKind::AgentStart => self.start_run(agent),
            EventKind::Replied(ticket, result) => {
                let result = self.pools.results.take(result);
                self.finish_check_in(agent, ticket, result)
            }
            EventKind::HostTaskEnds(ticket) => Some(self.finish_host_task(agent, ticket)),
            _ => None,
        };
        self.feed_host(agent, input)
    }

    /// Ends a call at the end of the simulation. The machine does not get the response.
    pub(super) fn wind_down_check_in(&mut self, agent: usize, ticket: Ticket, result: CallResult) {
        if let Some(input) = self.finish_check_in(agent, ticket, result) {
            self.report(agent, CheckInEvent::Input(&input));
        }
    }

    fn report(&mut self, agent: usize, event: CheckInEvent<'_>) {
        let now = self.host_now(agent);
        self.observer.check_in(agent, now, event);
        self.digest.check_in(agent, now, event);
    }

    /// Boots the machine, and returns its first input if that is immediate.
    fn start_run(&mut self, agent: usize) -> Option<Input<Agent>> {
        let now = self.host_now(agent);
        let durable = Arc::clone(&self.host_mut(agent).disk);
        self.report(agent, CheckInEvent::Boot(&durable));
        let host = self.host_mut(agent);
        let seed = host.spec.timer.seed(host.run);
        host.machine = Some(Agent::boot(durable, host.spec.facts.clone(), seed, now));
        host.run_started_at = now.monotonic;
        self.drain_host(agent)
    }

    /// Feeds an input to the machine, and then the results of its actions that take no time.
    fn feed_host(&mut self, agent: usize, mut next: Option<Input<Agent>>) -> Result<(), TightLoop> {
        let now = self.host_now(agent);
        while let Some(input) = next {
            self.report(agent, CheckInEvent::Input(&input));
            let host = self.host_mut(agent);
            if host.loop_detector.count_input(now.monotonic) > INPUTS_MAX {
                return Err(TightLoop {
                    member: agent,
                    at_ms: now.monotonic.as_ms(),
                    last: format!("{input:?}"),
                });
            }
            if let Some(machine) = &mut host.machine {
                machine.handle(input, now);
            }
            next = self.drain_host(agent);
        }
        Ok(())
    }

    /// Executes the machine's actions, up to the first whose result is immediate. The machine has
    /// one action in flight at a time, and no timers.
    fn drain_host(&mut self, agent: usize) -> Option<Input<Agent>> {
        loop {
            let action = self.host_mut(agent).machine.as_mut()?.poll_action()?;
            self.report(agent, CheckInEvent::Action(&action));
            let host = self.host_mut(agent);
            match action {
                Action::Observe(ticket) => {
                    return Some(Input::Observed(ticket, host.spec.site.observe()));
                }
                Action::Store(ticket, durable) => {
                    host.disk = durable;
                    return Some(Input::Stored(ticket, Ok(())));
                }
                Action::Open(ticket, _) => return Some(Input::Opened(ticket, Ok(()))),
                Action::Probe(ticket, _) => {
                    return Some(Input::Probed(ticket, Evidence::NotStarted));
                }
                Action::Lease(_, call, _) => match call {},
                Action::Call(ticket, call) => self.send_check_in(agent, ticket, &call),
                Action::Perform(ticket, task, deadline) => {
                    self.start_host_task(agent, ticket, task, deadline);
                }
                Action::Exit => {
                    let interval_ms = host.spec.timer.interval_ms(host.run);
                    let next_run = host.run_started_at.plus_ms(interval_ms);
                    host.stop();
                    self.schedule_at(agent, next_run, EventKind::AgentStart);
                }
                Action::Note(_) => {}
            }
        }
    }

    fn send_check_in(&mut self, agent: usize, ticket: Ticket, call: &Call<CheckIn>) {
        let now = self.clock.now();
        let endpoint = Endpoint::CheckIn;
        self.observer.call_sent(agent, now, endpoint, call.intended);
        let host = self.host_mut(agent);
        host.link.pending_call = Some(ticket);
        let api_key = host.spec.api_key.as_deref();
        let peer = host.link.address.into();
        let payload = Payload::CheckIn(CheckInRequest::new(&call.request, api_key, peer));
        let latency = self.draw_latency(agent);
        if self.connect(agent, ticket, latency) {
            let fate = ResponseFate::Delivered;
            self.send(agent, ticket, latency, endpoint, payload, fate);
        }
    }

    /// Ends a call and returns the machine's input, unless the call had already ended.
    fn finish_check_in(
        &mut self,
        agent: usize,
        ticket: Ticket,
        result: CallResult,
    ) -> Option<Input<Agent>> {
        self.link(agent).pending_call.take_if(|it| *it == ticket)?;
        let (outcome, reply) = match result {
            CallResult::CheckIn(reply) => (Outcome::of_check_in(&reply), Ok(reply)),
            CallResult::NoResponse(outcome) => {
                let why = outcome.label().into();
                (outcome, Err(Unreachable { why }))
            }
            _ => unreachable!("a check-in is not signed and has no random faults"),
        };
        self.record_call_end(agent, outcome);
        Some(Input::Reply(ticket, reply))
    }

    fn start_host_task(
        &mut self,
        agent: usize,
        ticket: Ticket,
        task: Recorded<Task, Work>,
        Deadline(deadline): Deadline,
    ) {
        let allowed_ms = ms(deadline.since(self.clock.now()));
        let host = self.host_mut(agent);
        let cost_ms = SimSite::scaled_task_cost_ms(&task, host.spec.tempo);
        host.task = (cost_ms <= allowed_ms).then_some(task);
        let kind = EventKind::HostTaskEnds(ticket);
        self.schedule_after(agent, cost_ms.min(allowed_ms), kind);
    }

    fn finish_host_task(&mut self, agent: usize, ticket: Ticket) -> Input<Agent> {
        let now = self.clock.now();
        let host = self.host_mut(agent);
        let output = host
            .task
            .take()
            .map(|task| host.spec.site.finish_task(&task, now));
        let timed_out = || TaskFailure {
            message: "the task timed out and was cancelled".to_owned(),
            log_tail: Vec::new(),
        };
        Input::Performed(ticket, output.unwrap_or_else(|| Err(timed_out())))
    }

    /// Aborts the current run. The next one starts when the host has booted again.
    fn cut_host_power(&mut self, agent: usize, lasts_ms: u64) {
        let now = self.clock.now();
        let host = self.host_mut(agent);
        if now < host.spec.starts_at {
            return;
        }
        host.without_power_until = host.without_power_until.max(now.plus_ms(lasts_ms));
        let next_run = host
            .without_power_until
            .plus_ms(host.spec.timer.boot_ms(host.run));
        host.stop();
        self.observer.gone(agent, now);
        self.schedule_at(agent, next_run, EventKind::AgentStart);
    }
}

impl CheckInHost {
    /// Ends the current run, if any, and cancels all scheduled events.
    fn stop(&mut self) {
        self.run += u32::from(self.machine.take().is_some());
        self.boot += 1;
        self.task = None;
        self.link.close();
    }
}
