//! Whoever looks on at a simulation: at every machine, as a [`Watch`] does at one, and at what only the world knows.

use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::port::Watch;
use agent_core::time::{Monotonic, Now};
use protocol::endpoint::Endpoint;
use protocol::pbx::call::{Reply, ResponseBody};
use record::Outcome;

use crate::host::SimHost;

/// Looks on at all members, by their numbers. A watch for each of them does, too: a `Vec` of these.
pub trait Onlooker {
    /// A machine starts from this record.
    fn boot(&mut self, member: usize, now: Now, durable: &Durable);

    /// A machine is about to be told this.
    fn input(&mut self, member: usize, now: Now, input: &Input<Agent>);

    /// A successful response follows [`Self::input`] here, with the node whose keys open its secrets.
    fn response(&mut self, member: usize, body: &ResponseBody, host: &mut SimHost) {
        let _ = (member, body, host);
    }

    /// A machine wants this done.
    fn action(&mut self, member: usize, now: Now, action: &Action<Agent>);

    /// A machine's actions are drained, and this is its wake.
    fn wake(&mut self, member: usize, now: Now, wake: Option<Wake>);

    /// A call that was due at `intended` is sent. Each member makes one after the other.
    fn call_sent(&mut self, member: usize, at: Monotonic, endpoint: Endpoint, intended: Monotonic) {
        let _ = (member, at, endpoint, intended);
    }

    /// A call that was due cannot be signed, and is never sent.
    fn call_dropped(&mut self, member: usize, endpoint: Endpoint, intended: Monotonic) {
        let _ = (member, endpoint, intended);
    }

    /// The call that was sent has ended so, and the machine is about to hear of it.
    fn call_ended(&mut self, member: usize, at: Monotonic, outcome: Outcome) {
        let _ = (member, at, outcome);
    }

    /// An agent is gone, and its call with it: the node has crashed, or the program has ended.
    fn gone(&mut self, member: usize, at: Monotonic) {
        let _ = (member, at);
    }
}

#[inline]
pub(super) fn show_input(
    onlooker: &mut impl Onlooker,
    member: usize,
    now: Now,
    input: &Input<Agent>,
    host: &mut SimHost,
) {
    onlooker.input(member, now, input);
    if let Input::Reply(_, Ok(Reply::Done(body))) = input {
        onlooker.response(member, body, host);
    }
}

impl<W: Watch<Agent>> Onlooker for Vec<W> {
    fn boot(&mut self, member: usize, now: Now, durable: &Durable) {
        self[member].boot(now, durable);
    }

    fn input(&mut self, member: usize, now: Now, input: &Input<Agent>) {
        self[member].input(now, input);
    }

    fn action(&mut self, member: usize, now: Now, action: &Action<Agent>) {
        self[member].action(now, action);
    }

    fn wake(&mut self, member: usize, now: Now, wake: Option<Wake>) {
        self[member].wake(now, wake);
    }
}
