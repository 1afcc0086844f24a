//! One simulated node with its disk, clock and agent, across all of its boots.

use core::net::Ipv4Addr;
use std::collections::BTreeMap;
use std::sync::Arc;

use agent_core::journal::Recorded;
use agent_core::pbx::durable::Durable;
use agent_core::pbx::facts::BootFacts;
use agent_core::pbx::{Agent, Task};
use agent_core::seed::Seed;
use agent_core::time::{Monotonic, Now, Wall};
use protocol::id::ClusterId;
use protocol::pbx::cache::{ReplyReader, RequestWriter};

use super::BootRandomness;
use super::crash_plan::CrashPlan;
use super::link::Link;
use super::random_faults::{CrashPoint, RandomFault, Site};
use super::rng::{Purpose, SeededRng, UniformRange};
use crate::clock::NodeClock;
use crate::disk::{InFlight, SimDisk};
use crate::host::{CrashScope, Interruption, SimHost};

/// A node in a simulation.
pub(super) struct SimNode {
    pub(super) facts: BootFacts,
    /// When the node is first powered on.
    pub(super) starts_at: Monotonic,
    pub(super) host: SimHost,
    pub(super) disk: SimDisk<Durable>,
    pub(super) clock: NodeClock,
    /// `None` while the agent is not running.
    pub(super) machine: Option<Agent>,
    /// The number of the current or next boot. Events from earlier boots are ignored.
    pub(super) boot: u32,
    pub(super) timer: WakeTimer,
    pub(super) running: Option<RunningTask>,
    /// The deadline of the running task.
    pub(super) task_deadline: Monotonic,
    frozen_until: Monotonic,
    pub(super) crash_point: Option<Box<CrashPoint>>,
    /// The effects of the next crash, if they are predetermined.
    pub(super) next_crash_effects: Option<(Interruption, InFlight)>,
    /// Overrides the per-boot random streams below.
    boot_randomness: Option<Arc<dyn BootRandomness>>,
    boot_rng: SeededRng,
    boot_time_rng: SeededRng,
    pub(super) fault_rng: SeededRng,
    crash_rng: SeededRng,
    pub(super) fault_counts: BTreeMap<RandomFault, u64>,
    pub(super) last_fault: Option<Monotonic>,
    pub(super) link: Link,
    pub(super) replies: ReplyReader,
    pub(super) requests: RequestWriter,
    /// The end of the current power cut.
    pub(super) without_power_until: Monotonic,
    pub(super) loop_detector: LoopDetector,
    /// Planned crashes, if any.
    pub(super) crash_plan: Option<Box<CrashPlan>>,
}

/// The task whose result the agent waits for.
pub(super) struct RunningTask {
    pub(super) task: Recorded<Task>,
    /// False if an injected fault keeps the task from reaching the host.
    pub(super) has_begun: bool,
}

/// Counts an agent's inputs within one millisecond.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LoopDetector {
    at: Monotonic,
    inputs: u32,
}

impl LoopDetector {
    /// Counts one input and returns the number in this millisecond.
    pub(super) fn count_input(&mut self, now: Monotonic) -> u32 {
        if self.at != now {
            *self = Self { at: now, inputs: 0 };
        }
        self.inputs += 1;
        self.inputs
    }
}

/// An agent's wake-up timer.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WakeTimer {
    at: Option<Monotonic>,
    number: u32,
}

impl WakeTimer {
    /// Sets the timer. Returns the time and number of the tick to schedule, unless the time is
    /// unchanged.
    pub(super) fn set(&mut self, at: Option<Monotonic>) -> Option<(Monotonic, u32)> {
        if self.at == at {
            return None;
        }
        self.at = at;
        self.number = self.number.wrapping_add(1);
        at.map(|at| (at, self.number))
    }

    /// Consumes a tick. Returns whether it is the current one.
    pub(super) fn fire(&mut self, number: u32) -> bool {
        let is_current = self.number == number && self.at.is_some();
        if is_current {
            self.at = None;
        }
        is_current
    }
}

impl SimNode {
    pub(super) fn new(
        seed: u64,
        agent: u64,
        facts: BootFacts,
        host: SimHost,
        clock: NodeClock,
        boot_randomness: Option<Arc<dyn BootRandomness>>,
    ) -> Self {
        let rng = |purpose| SeededRng::new(seed, agent, purpose);
        Self {
            facts,
            starts_at: Monotonic::default(),
            host,
            disk: SimDisk::new(Durable::default()),
            clock,
            machine: None,
            boot: 0,
            timer: WakeTimer::default(),
            running: None,
            task_deadline: Monotonic::default(),
            frozen_until: Monotonic::default(),
            crash_point: None,
            next_crash_effects: None,
            boot_randomness,
            boot_rng: rng(Purpose::Boots),
            boot_time_rng: rng(Purpose::BootTime),
            fault_rng: rng(Purpose::Trouble),
            crash_rng: rng(Purpose::Leftovers),
            fault_counts: BTreeMap::new(),
            last_fault: None,
            link: Link::new(seed, agent, Ipv4Addr::UNSPECIFIED),
            replies: ReplyReader::default(),
            requests: RequestWriter::default(),
            without_power_until: Monotonic::default(),
            loop_detector: LoopDetector::default(),
            crash_plan: None,
        }
    }

    /// Reads the node's clocks at a time in the run.
    pub(super) fn now_at(&self, at: Monotonic) -> Now {
        let now = self.clock.read(at);
        let off_ms = self.host.clock_off_ms(at);
        Now {
            wall: Wall::from_unix_ms(now.wall.unix_ms().saturating_add(off_ms)),
            ..now
        }
    }

    pub(super) fn cluster(&self) -> &ClusterId {
        &self.facts.config.cluster_id
    }

    /// Suspends the agent until `until`.
    pub(super) fn freeze(&mut self, until: Monotonic) {
        self.frozen_until = self.frozen_until.max(until);
        self.last_fault = self.last_fault.max(Some(self.frozen_until));
    }

    /// Returns the requested crash if this is its point.
    pub(super) fn take_crash_at(&mut self, site: Site) -> Option<RandomFault> {
        let crash_point = self
            .crash_point
            .as_deref_mut()
            .filter(|crash_point| crash_point.site == site)?;
        if crash_point.passes > 0 {
            crash_point.passes -= 1;
            return None;
        }
        let crash_point = self.crash_point.take()?;
        self.next_crash_effects = Some((crash_point.leaves, crash_point.write));
        Some(RandomFault::Crash(site, crash_point.timing))
    }

    /// The end of the freeze, if the agent is frozen.
    pub(super) fn freeze_end(&self, now: Monotonic) -> Option<Monotonic> {
        (self.frozen_until > now).then_some(self.frozen_until)
    }

    /// The seed of the next boot.
    pub(super) fn boot_seed(&mut self) -> Seed {
        match &self.boot_randomness {
            Some(boot_randomness) => boot_randomness.seed(self.boot),
            None => Seed(self.boot_rng.draw()),
        }
    }

    /// The time from power-on to the agent's start. Drawn from `range`, unless the node has its own
    /// source.
    pub(super) fn boot_ms(&mut self, range: UniformRange) -> u64 {
        match &self.boot_randomness {
            Some(boot_randomness) => boot_randomness.boot_ms(self.boot),
            None => self.boot_time_rng.within(range),
        }
    }

    /// The agent's boot facts.
    pub(super) fn facts(&self) -> BootFacts {
        let mut facts = self.facts.clone();
        facts.agent_version = self.host.agent_version().clone();
        facts.rolled_back_from = self.host.rolled_back_from();
        if let Some(keys) = self.host.release_keys() {
            facts.release_keys.clone_from(keys);
        }
        if self.host.token_dropped() {
            facts.config.token = None;
        }
        facts
    }

    /// Crashes the process or the node, leaving work in flight in one of the states that a real
    /// node could.
    pub(super) fn crash(&mut self, now: Now, scope: Option<CrashScope>) {
        let effects = self.crash_rng.pick([0, 1, 2, 3, u32::MAX]);
        let random_scope = self
            .crash_rng
            .pick([CrashScope::Program, CrashScope::Power]);
        let interruption = Interruption {
            effects,
            fall: scope.unwrap_or(random_scope),
        };
        let write = self.crash_rng.pick([InFlight::Lost, InFlight::Kept]);
        let (interruption, write) = self
            .next_crash_effects
            .take()
            .unwrap_or((interruption, write));
        self.disk.crash(write);
        self.interrupt_host(now, interruption);
        self.end_boot();
    }

    /// Crashes as planned. A write in flight is lost.
    pub(super) fn crash_as(&mut self, now: Now, interruption: Interruption) {
        if let Some(plan) = &mut self.crash_plan {
            plan.crashed();
        }
        self.disk.crash(InFlight::Lost);
        self.interrupt_host(now, interruption);
        self.end_boot();
    }

    /// Crashes the host, within its task if one has begun.
    fn interrupt_host(&mut self, now: Now, interruption: Interruption) {
        if let Some(RunningTask { task, has_begun }) = self.running.take()
            && has_begun
        {
            self.host
                .interrupt_task(task.record(), &task, interruption, now.monotonic);
        } else {
            self.host.crash(interruption.fall, now.monotonic);
        }
    }

    /// Ends the boot after a task rebooted the node.
    pub(super) fn on_reboot(&mut self) {
        self.fail_store();
        self.end_boot();
    }

    /// Ends the boot of an agent that has exited or crashed.
    pub(super) fn end_boot(&mut self) {
        self.running = None;
        self.machine = None;
        self.link.close();
        self.frozen_until = Monotonic::default();
        self.timer.set(None);
        self.boot += 1;
    }

    /// Fails a write. The new state may still have reached the disk.
    pub(super) fn fail_store(&mut self) {
        let write = self.crash_rng.pick([InFlight::Lost, InFlight::Kept]);
        self.disk.crash(write);
    }

    pub(super) fn record_fault(&mut self, fault: RandomFault, now: Monotonic) {
        *self.fault_counts.entry(fault).or_default() += 1;
        self.last_fault = self.last_fault.max(Some(now));
    }
}
