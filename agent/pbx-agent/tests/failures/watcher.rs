//! Observes a simulation for the invariant checkers and for `status`, and injects the faults of the
//! first agent.

use std::collections::BTreeSet;

use agent_core::journal::{Recorded, Work};
use agent_core::machine::{Action, Input, Wake};
use agent_core::pbx::durable::Durable;
use agent_core::pbx::lease::LeaseCall;
use agent_core::pbx::{Agent, Task};
use agent_core::port::Watch as _;
use agent_core::time::{Monotonic, Now};
use agent_drive::files::Root;
use agent_node::status::StatusWriter;
use fleet_sim::host::SimHost;
use fleet_sim::invariants::{AgentMonitor, InvariantCheckers};
use fleet_sim::simulation::{ChosenFault, Observer};
use protocol::pbx::call::{Request, ResponseBody};

use crate::every_task::name_of;
use crate::lab::AGENT;

/// A fault in the first agent's tasks of one name.
pub(crate) struct TaskFault {
    pub(crate) task: &'static str,
    pub(crate) fault: ChosenFault,
    /// How many more tasks it affects.
    pub(crate) remaining: u32,
    pub(crate) spares_operations: bool,
    pub(crate) first_at: Option<Monotonic>,
}

impl TaskFault {
    pub(crate) fn for_good(task: &'static str) -> Self {
        Self {
            task,
            fault: ChosenFault::Fails,
            remaining: u32::MAX,
            spares_operations: false,
            first_at: None,
        }
    }
}

/// Returns the error with which the API rejects a Lease request.
type LeaseFault = Box<dyn FnMut(&LeaseCall) -> Option<&'static str>>;
/// Runs after each response of the portal.
type Operator = Box<dyn FnMut(&mut SimHost, Monotonic)>;

pub(crate) struct Watcher {
    pub(crate) checkers: InvariantCheckers,
    pub(crate) task_faults: Vec<TaskFault>,
    /// It applies to all agents.
    pub(crate) lease_fault: Option<LeaseFault>,
    pub(crate) operator: Option<Operator>,
    /// The names of the first agent's tasks.
    pub(crate) tasks: BTreeSet<&'static str>,
    /// The problems in all reports of all agents.
    pub(crate) problems: BTreeSet<String>,
    monitors: Vec<AgentMonitor>,
    root: Root,
    status: Option<StatusWriter>,
    now: Monotonic,
}

impl Watcher {
    pub(crate) fn new(checkers: InvariantCheckers, root: Root) -> Self {
        Self {
            checkers,
            task_faults: Vec::new(),
            lease_fault: None,
            operator: None,
            tasks: BTreeSet::new(),
            problems: BTreeSet::new(),
            monitors: Vec::new(),
            root,
            status: None,
            now: Monotonic::default(),
        }
    }

    fn status_of(&mut self, agent: usize) -> Option<&mut StatusWriter> {
        self.status.as_mut().filter(|_| agent == AGENT)
    }
}

impl AsMut<Vec<AgentMonitor>> for Watcher {
    fn as_mut(&mut self) -> &mut Vec<AgentMonitor> {
        &mut self.monitors
    }
}

impl Observer for Watcher {
    fn boot(&mut self, agent: usize, now: Now, durable: &Durable) {
        self.monitors[agent].boot(now, durable, &mut self.checkers);
        if agent == AGENT {
            self.status = None;
            let mut status = StatusWriter::of(&self.root);
            status.boot(now, durable);
            self.status = Some(status);
        }
    }

    fn input(&mut self, agent: usize, now: Now, input: &Input<Agent>) {
        self.now = now.monotonic;
        self.monitors[agent].on_input(now, input, &mut self.checkers);
        if let Some(status) = self.status_of(agent) {
            status.input(now, input);
        }
    }

    fn response(&mut self, agent: usize, _: &ResponseBody, host: &mut SimHost) {
        if let Some(operator) = self.operator.as_mut().filter(|_| agent == AGENT) {
            operator(host, self.now);
        }
    }

    fn action(&mut self, agent: usize, now: Now, action: &Action<Agent>) {
        self.now = now.monotonic;
        if let Action::Call(_, call) = action
            && let Request::Sync(report) = &call.request
        {
            self.problems.extend(report.problems.iter().cloned());
        }
        self.monitors[agent].on_action(now, action, &mut self.checkers);
        if let Some(status) = self.status_of(agent) {
            status.action(now, action);
        }
    }

    fn on_settled(&mut self, agent: usize, machine: &Agent) {
        if let Some(status) = self.status_of(agent) {
            status.machine_settled(machine);
        }
    }

    fn wake(&mut self, agent: usize, now: Now, wake: Option<Wake>) {
        self.monitors[agent].wake(now, wake, &mut self.checkers);
        if let Some(status) = self.status_of(agent) {
            status.wake(now, wake);
        }
    }

    fn choose_task_fault(&mut self, agent: usize, task: &Recorded<Task>) -> Option<ChosenFault> {
        if agent != AGENT {
            return None;
        }
        let name = name_of(task);
        self.tasks.insert(name);
        let is_operation = matches!(task.record().work, Work::Operation { .. });
        let fault = self.task_faults.iter_mut().find(|fault| {
            fault.task == name && fault.remaining > 0 && !(is_operation && fault.spares_operations)
        })?;
        fault.remaining -= 1;
        fault.first_at.get_or_insert(self.now);
        Some(fault.fault)
    }

    fn choose_lease_error(&mut self, _: usize, call: &LeaseCall) -> Option<&'static str> {
        self.lease_fault.as_mut()?(call)
    }
}
