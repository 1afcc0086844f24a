//! The I/O interfaces that a driver needs to run a machine.
//!
//! They are implemented for a real node, a live fleet and virtual time. They use only `std` futures
//! and need no particular runtime. The driver itself is in a higher-level crate.

use std::future::Future;
use std::sync::Arc;

use protocol::seal::Sealed;

use crate::journal::Recorded;
use crate::machine::{
    Action, Call, Evidence, FieldPath, Input, LeaseFailure, LogLine, Machine, StoreFailure,
    TaskFailure, Unopenable, Unreachable, Wake,
};
use crate::time::{Monotonic, Now};

/// The connection to the control plane.
pub trait Portal<M: Machine> {
    /// Signs and sends a request, and reads the response. It never retries, because the machine
    /// decides that.
    fn call(
        &mut self,
        call: Call<M::Request>,
    ) -> impl Future<Output = Result<M::Reply, Unreachable>> + Send;
}

/// The node that a machine manages. A clone is another handle to the same node.
pub trait Host<M: Machine>: Clone {
    /// Observes the node's current state.
    fn observe(&self) -> impl Future<Output = M::Observation> + Send;

    /// Checks that each value can be decrypted with one of the node's keys. The error names the
    /// first that cannot.
    fn open(
        &self,
        values: Vec<(FieldPath, Sealed)>,
    ) -> impl Future<Output = Result<(), Unopenable>> + Send;

    /// Runs a task, passing its log output to `lines` as it is produced.
    fn perform(
        &self,
        task: &Recorded<M::Task, M::Work>,
        lines: impl FnMut(Vec<LogLine>) + Send,
    ) -> impl Future<Output = Result<M::Done, TaskFailure>> + Send;

    /// Checks how far an interrupted task had progressed, without changing the node.
    fn probe(
        &self,
        task: &Recorded<M::Task, M::Work>,
    ) -> impl Future<Output = Evidence<M::Done>> + Send;

    /// Sends a lease request, without retries.
    fn lease(
        &self,
        call: M::LeaseCall,
    ) -> impl Future<Output = Result<M::LeaseReply, LeaseFailure>> + Send;
}

/// Storage for a machine's persisted state.
pub trait Store<M: Machine> {
    /// Replaces the state atomically and durably (FILE-12).
    fn store(
        &mut self,
        durable: Arc<M::Durable>,
    ) -> impl Future<Output = Result<(), StoreFailure>> + Send;
}

/// The source of time.
pub trait Clock {
    /// Reads the monotonic and the wall clock.
    fn now(&self) -> Now;

    /// Sleeps until the monotonic clock reaches `at`.
    fn sleep_until(&self, at: Monotonic) -> impl Future<Output = ()> + Send;
}

/// Observes a machine's inputs and outputs, so that a run is recorded in the same way in every
/// environment.
pub trait Watch<M: Machine> {
    /// Called when a machine boots from this state.
    fn boot(&mut self, _now: Now, _durable: &M::Durable) {}

    /// Called before a machine handles an input.
    fn input(&mut self, _now: Now, _input: &Input<M>) {}

    /// Called for each action that a machine returns.
    fn action(&mut self, _now: Now, _action: &Action<M>) {}

    /// Called with the machine's next wake after its actions are drained.
    fn wake(&mut self, _now: Now, _wake: Option<Wake>) {}

    /// The machine's state after its actions are drained. [`Watch::wake`] follows.
    fn machine_settled(&mut self, _machine: &M) {}

    /// The machine's final state, after its `Exit` action. Only the live driver calls this.
    fn machine_exited(&mut self, _machine: &M) {}
}

/// A [`Watch`] that does nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unwatched;

impl<M: Machine> Watch<M> for Unwatched {}
