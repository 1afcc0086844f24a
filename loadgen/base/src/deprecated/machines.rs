//! Recording of the released agents.

use agent_core::internal::{self, Successor as _};
use agent_core::machine::{Action, Input, Wake};
use agent_core::port::Watch;
use agent_core::time::Now;
use agent_core::{checkin, pbx};

use crate::metrics::collector::{AgentRecorder, MetricsCollector};

impl MetricsCollector {
    /// Records an input before the engine handles it.
    pub fn input(&mut self, index: usize, now: Now, input: &Input<pbx::Agent>) {
        let input = &internal::pbx::Agent::input_from_released(input);
        self.on_input(index, now, input);
    }

    /// Records an action that the engine requested.
    pub fn action(&mut self, index: usize, now: Now, action: &Action<pbx::Agent>) {
        let action = &internal::pbx::Agent::action_from_released(action);
        self.on_action(index, now, action);
    }
}

impl Watch<pbx::Agent> for AgentRecorder {
    fn boot(&mut self, now: Now, durable: &pbx::durable::Durable) {
        Watch::<internal::pbx::Agent>::boot(self, now, durable);
    }

    fn input(&mut self, now: Now, input: &Input<pbx::Agent>) {
        self.input(now, &internal::pbx::Agent::input_from_released(input));
    }

    fn action(&mut self, now: Now, action: &Action<pbx::Agent>) {
        self.action(now, &internal::pbx::Agent::action_from_released(action));
    }

    fn wake(&mut self, now: Now, wake: Option<Wake>) {
        Watch::<internal::pbx::Agent>::wake(self, now, wake);
    }
}

impl Watch<checkin::Agent> for AgentRecorder {
    fn boot(&mut self, now: Now, durable: &checkin::durable::Durable) {
        Watch::<internal::checkin::Agent>::boot(self, now, durable);
    }

    fn input(&mut self, now: Now, input: &Input<checkin::Agent>) {
        self.input(now, &internal::checkin::Agent::input_from_released(input));
    }

    fn action(&mut self, now: Now, action: &Action<checkin::Agent>) {
        self.action(now, &internal::checkin::Agent::action_from_released(action));
    }
}
