//! A simulated node in real time: it sleeps for each task's modelled duration, and returns the
//! model's result.
//!
//! The model ([`SimHost`]) never waits. A crash drops the waiting futures, and passes the
//! interrupted task to the model.

use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::plan::population::{AgentSpec, CrashRemnants};
use agent_core::journal::{Recorded, StepRecord};
use agent_core::machine::{
    Evidence, FieldPath, KeyHandle, LeaseFailure, LogLine, StoreFailure, TaskFailure, Unopenable,
};
use agent_core::pbx::durable::Durable;
use agent_core::pbx::facts::Observation;
use agent_core::pbx::lease::{LeaseCall, LeaseReply};
use agent_core::pbx::{Agent, Task, TaskOutput};
use agent_core::port::{Clock, Host, Store};
use agent_core::time::{Monotonic, Now, Wall};
use agent_drive::{Signer, SystemClock};
use fleet_sim::disk::{InFlight, SimDisk};
use fleet_sim::host::{CrashScope, DatastoreEvent, Interruption, SimHost, TaskOutcome};
use protocol::endpoint::Endpoint;
use protocol::id::AgentVersion;
use protocol::seal::{Sealed, Secret};
use protocol::sign::Signature;
use scenario::timeline::Defect;
use tokio::sync::Notify;

/// A simulated node and its disk. Clones share the same state.
#[derive(Debug, Clone)]
pub(crate) struct Node(Arc<NodeState>);

#[derive(Debug)]
struct NodeState {
    host: Mutex<SimHost>,
    disk: Mutex<SimDisk<Durable>>,
    /// The task in progress, if any.
    running: Mutex<Option<Box<(StepRecord, Task)>>>,
    clock: SystemClock,
    write_ms: u64,
    spec: Arc<AgentSpec>,
    /// Notified when a task shuts the node down.
    went_down: Notify,
    /// Notified when the rollback timer is armed or disarmed.
    armed: Notify,
}

impl Node {
    /// Creates an agent's node, with any stored state on its disk. A durable write takes
    /// `write_ms`.
    pub(crate) fn new(
        host: SimHost,
        spec: Arc<AgentSpec>,
        clock: SystemClock,
        write_ms: u64,
    ) -> Self {
        let stored = spec.kept.as_ref();
        let durable = stored.map_or_else(Durable::default, |stored| stored.durable());
        Self(Arc::new(NodeState {
            host: Mutex::new(host),
            disk: Mutex::new(SimDisk::new(durable)),
            running: Mutex::new(None),
            clock,
            write_ms,
            spec,
            went_down: Notify::new(),
            armed: Notify::new(),
        }))
    }

    /// The persisted state, which the next boot starts from.
    pub(crate) fn durable(&self) -> Arc<Durable> {
        lock(&self.0.disk).read()
    }

    /// The version of the agent binary that is running or will start next.
    pub(crate) fn agent_version(&self) -> AgentVersion {
        self.host().agent_version().clone()
    }

    /// The version that the rollback timer rolled back from (UPD-3).
    pub(crate) fn rolled_back_from(&self) -> Option<AgentVersion> {
        self.host().rolled_back_from()
    }

    /// Waits until the rollback timer has restored the previous binary. The caller must then drop
    /// the running agent (UPD-2).
    pub(crate) async fn wait_for_rollback(&self) {
        loop {
            let armed = self.0.armed.notified();
            let fires_at = self.host().rolls_back_at();
            match fires_at {
                None => armed.await,
                Some(at) => tokio::select! {
                    () = armed => {}
                    // Boxed, so that only a node with an armed timer needs memory for it.
                    () = Box::pin(self.0.clock.sleep_until(at)) => {
                        let now = self.now();
                        let mut host = self.host();
                        let is_due = host.rolls_back_at().is_some_and(|at| at <= now);
                        if is_due && host.roll_back() {
                            break;
                        }
                    }
                },
            }
        }
        lock(&self.0.disk).crash(InFlight::Lost);
        *lock(&self.0.running) = None;
    }

    /// Whether the agent binary exits immediately after it starts.
    pub(crate) fn dies_at_start(&self) -> bool {
        self.host().defect() == Some(Defect::DiesAtStart)
    }

    /// The delay before an agent that exited is restarted.
    pub(crate) fn restart_time(&self) -> Duration {
        Duration::from_millis(self.host().restart_ms())
    }

    /// The delay that faults add to a boot. Call it once, when the boot would otherwise be
    /// complete.
    pub(crate) fn boot_delay(&self) -> Duration {
        Duration::from_millis(self.host().boot_delay_ms(self.now()))
    }

    /// Whether a request can reach the portal. The error has the name of the rule, if one is the
    /// cause.
    pub(crate) fn route_to_portal(&self, endpoint: Endpoint) -> Result<(), Option<String>> {
        self.host().route_to_portal(endpoint, self.now())
    }

    /// Whether the enrollment token is gone from the node's configuration.
    pub(crate) fn has_dropped_token(&self) -> bool {
        self.host().token_dropped()
    }

    /// Crashes the node. Its power returns after `downtime`.
    pub(crate) fn crash(&self, remnants: CrashRemnants, downtime: Duration) {
        lock(&self.0.disk).crash(remnants.write);
        let interrupted = lock(&self.0.running).take();
        let now = self.now() + downtime;
        match interrupted.map(|boxed| *boxed) {
            Some((record, task)) => {
                self.host()
                    .interrupt_task(&record, &task, remnants.task, now);
            }
            None => self.host().crash(remnants.task.fall, now),
        }
    }

    /// Stops the agent's process. The node keeps running.
    pub(super) fn stop_agent(&self) {
        let task = Interruption {
            effects: 0,
            fall: CrashScope::Program,
        };
        self.crash(
            CrashRemnants {
                task,
                write: InFlight::Lost,
            },
            Duration::ZERO,
        );
    }

    /// Waits until the node reboots, either because a task requested it or to roll back an
    /// uncommitted upgrade (OP-6). The power is back on return, and the caller must drop the
    /// running agent.
    pub(crate) async fn wait_for_reboot(&self) {
        let image_rollback = async {
            let at = self.host().image_rollback_at();
            match at {
                Some(at) => self.0.clock.sleep_until(at).await,
                None => pending().await,
            }
            let now = self.now();
            let mut host = self.host();
            let is_due = host.image_rollback_at().is_some_and(|at| at <= now);
            if is_due {
                host.crash(CrashScope::Power, now);
            }
            is_due
        };
        tokio::select! {
            () = self.0.went_down.notified() => {}
            is_due = image_rollback => if !is_due {
                self.0.went_down.notified().await;
            }
        }
        lock(&self.0.disk).crash(InFlight::Lost);
        *lock(&self.0.running) = None;
    }

    /// Decrypts secrets for the content checks.
    pub(super) fn reveal(&self, sealed: &[Sealed]) -> Vec<Option<Arc<Secret>>> {
        self.host().reveal(sealed)
    }

    fn host(&self) -> MutexGuard<'_, SimHost> {
        lock(&self.0.host)
    }

    pub(super) fn take_datastore_events(&self) -> Vec<DatastoreEvent> {
        self.host().take_datastore_events()
    }

    fn now(&self) -> Monotonic {
        self.0.clock.now().monotonic
    }

    /// Sleeps for `ms`. A zero duration does not wait for a timer tick.
    async fn sleep_ms(&self, ms: u64) {
        if ms == 0 {
            return;
        }
        self.0.clock.sleep_until(self.now().plus_ms(ms)).await;
    }
}

/// Ignores poisoning: a panic under the lock would end the agent's task, which is the only reader.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Host<Agent> for Node {
    async fn observe(&self) -> Observation {
        self.host().observe(self.now())
    }

    async fn open(&self, values: Vec<(FieldPath, Sealed)>) -> Result<(), Unopenable> {
        self.host().open(&values)
    }

    async fn perform(
        &self,
        task: &Recorded<Task>,
        _: impl FnMut(Vec<LogLine>) + Send,
    ) -> Result<TaskOutput, TaskFailure> {
        let cost_ms = self.host().begin_task(task.record(), task, self.now());
        *lock(&self.0.running) = Some(Box::new((task.record().clone(), Task::clone(task))));
        self.sleep_ms(cost_ms).await;
        *lock(&self.0.running) = None;
        let outcome = self.host().finish_task(task.record(), task, self.now());
        if matches!(**task, Task::ArmRollback { .. } | Task::CommitProgram) {
            self.0.armed.notify_one();
        }
        let output = match outcome {
            TaskOutcome::Told(result) => result?,
            TaskOutcome::WentDown => {
                self.0.went_down.notify_one();
                pending().await
            }
        };
        if let (Task::StoreBootstrap(response), Some(stored)) = (&**task, &self.0.spec.kept) {
            stored.set_bootstrap(response);
        }
        Ok(output)
    }

    async fn probe(&self, task: &Recorded<Task>) -> Evidence<TaskOutput> {
        self.host().probe_task(task.record(), task)
    }

    async fn lease(&self, call: LeaseCall) -> Result<LeaseReply, LeaseFailure> {
        let cost_ms = self.host().lease_cost_ms();
        self.sleep_ms(cost_ms).await;
        self.host().lease(&call, self.now())
    }
}

impl Store<Agent> for Node {
    async fn store(&mut self, durable: Arc<Durable>) -> Result<(), StoreFailure> {
        let writable = self.host().check_writable(self.now());
        lock(&self.0.disk).begin(durable);
        self.sleep_ms(self.0.write_ms).await;
        if let Err(error) = writable {
            lock(&self.0.disk).fail();
            let message = format!("state.json: {error}");
            return Err(StoreFailure { message });
        }
        lock(&self.0.disk).finish();
        let spec = &self.0.spec;
        if let Some(stored) = &spec.kept {
            stored.write(spec, &self.durable());
        }
        Ok(())
    }
}

/// The node's own clock, including injected errors. The agent sees these errors, but the node's
/// internal timing does not.
impl Clock for Node {
    fn now(&self) -> Now {
        let now = self.0.clock.now();
        let offset_ms = self.host().clock_off_ms(now.monotonic);
        Now {
            wall: Wall::from_unix_ms(now.wall.unix_ms().saturating_add(offset_ms)),
            ..now
        }
    }

    async fn sleep_until(&self, at: Monotonic) {
        self.0.clock.sleep_until(at).await;
    }
}

impl Signer for Node {
    fn sign(&self, key: &KeyHandle, bytes: &[u8]) -> Option<Signature> {
        self.host().sign(key, bytes)
    }
}
