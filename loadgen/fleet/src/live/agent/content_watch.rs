//! Reports a live agent's events to its collector, and decrypts new content for the content checks.

use crate::metrics::collector::AgentRecorder;
use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::Agent;
use agent_core::pbx::durable::Durable;
use agent_core::port::Watch;
use agent_core::time::Now;
use protocol::pbx::call::Reply;

use crate::live::node::Node;

pub(super) struct ContentWatch {
    pub(super) recorder: AgentRecorder,
    pub(super) node: Node,
}

impl Watch<Agent> for ContentWatch {
    fn boot(&mut self, now: Now, durable: &Durable) {
        Watch::<Agent>::boot(&mut self.recorder, now, durable);
    }

    fn input(&mut self, now: Now, input: &Input<Agent>) {
        if let Input::Performed(..) | Input::Observed(..) = input {
            for event in self.node.take_datastore_events() {
                self.recorder
                    .with_collector(|it, agent| it.on_datastore(agent, now, event));
            }
        }
        self.recorder.input(now, input);
        if let Input::Reply(_, Ok(Reply::Done(body))) = input
            && let Some(new) = self
                .recorder
                .with_collector(|it, agent| it.new_content(agent, body))
        {
            let decrypted = new.open(body, &mut |sealed| self.node.reveal(sealed));
            self.recorder
                .with_collector(|it, agent| it.check_content(agent, decrypted));
        }
    }

    fn action(&mut self, now: Now, action: &Action<Agent>) {
        self.recorder.action(now, action);
    }

    fn wake(&mut self, now: Now, wake: Option<Wake>) {
        Watch::<Agent>::wake(&mut self.recorder, now, wake);
    }
}
