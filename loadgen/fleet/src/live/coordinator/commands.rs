//! Starts the commands of `command` steps, records their ends, and moves the times that count from
//! those.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use results::run::{CommandEnds, CommandRun, CommandStatus, StepStatus};
use results::{Micros, Window};
use scenario::timeline::Action;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{Coordinator, elapsed};
use crate::live::shard::MoveCommandTimes;
use crate::live::step_command::StepCommand;

/// The commands that a run has started.
pub(super) struct Commands {
    /// By the index of their step.
    started: BTreeMap<usize, StepCommand>,
    exit_sender: UnboundedSender<Exit>,
    exits: UnboundedReceiver<Exit>,
}

pub(super) struct Exit {
    step: usize,
    at: Micros,
    status: CommandStatus,
    output: Vec<String>,
}

impl Commands {
    pub(super) fn new() -> Self {
        let (exit_sender, exits) = unbounded_channel();
        Self {
            started: BTreeMap::new(),
            exit_sender,
            exits,
        }
    }

    /// Waits until a command ends by itself. Cancel safe.
    pub(super) async fn next_exit(&mut self) -> Option<Exit> {
        self.exits.recv().await
    }

    /// Stops whatever the commands have left running.
    pub(super) async fn stop_all(self) {
        join_all(self.started.into_values().map(StepCommand::stop)).await;
    }
}

impl Coordinator {
    /// Starts the command of a step that has just been performed, if it has one.
    pub(super) fn start_command(&mut self, step: usize, commands: &mut Commands) {
        let entry = &self.scenario.timeline[step];
        let Action::Command(name) = &entry.action else {
            return;
        };
        let Some(command) = self.options.step_commands.get(name) else {
            return;
        };
        let clock = self.clock;
        let sender = commands.exit_sender.clone();
        let on_exit = move |status, output| {
            // An exit after the end of the run changes nothing.
            let _ = sender.send(Exit {
                step,
                at: elapsed(clock),
                status,
                output,
            });
        };
        let run = CommandRun {
            name: entry.name.as_ref().unwrap_or(name).clone(),
            window: Window {
                from: self.now(),
                until: self.scenario.duration.into(),
            },
            status: CommandStatus::Running,
            output: Vec::new(),
        };
        match StepCommand::start(command, on_exit.clone()) {
            Ok(started) => drop(commands.started.insert(step, started)),
            Err(error) => on_exit(CommandStatus::Error(error.to_string()), Vec::new()),
        }
        if let StepStatus::Done(outcome) = &mut Arc::make_mut(&mut self.timeline)[step].became {
            outcome.command = Some(Box::new(run));
        }
        self.publish_timeline();
    }

    /// Records that a command has ended by itself.
    pub(super) async fn handle_exit(&mut self, exit: Exit) {
        let before = CommandRun::ends_in(&self.timeline);
        self.record_exit(exit);
        self.move_command_times(Some(before)).await;
        let failure = CommandRun::all_in(&self.timeline).find_map(CommandRun::describe_failure);
        if let Some(failure) = failure.filter(|_| self.aborts_on_failure) {
            self.stop(format!("--abort-on-failure ended the run: {failure}"));
        }
    }

    fn record_exit(&mut self, exit: Exit) {
        let step = &mut Arc::make_mut(&mut self.timeline)[exit.step];
        if let StepStatus::Done(outcome) = &mut step.became
            && let Some(command) = &mut outcome.command
        {
            command.window.until = exit.at.max(command.window.from);
            command.status = exit.status;
            command.output = exit.output;
        }
        self.publish_timeline();
    }

    /// Makes the expectations count from the ends that are known now. `before` has those of the
    /// previous call.
    pub(super) async fn move_command_times(&mut self, before: Option<CommandEnds>) {
        if self.scenario.times_after_commands().next().is_none() {
            return;
        }
        let after = CommandRun::ends_in(&self.timeline);
        self.scenario = Arc::new(self.scenario.with_command_ends(&after).into_owned());
        self.send_to_all(MoveCommandTimes { before, after }).await;
    }

    /// Stops the commands that had not ended when the run did, `at`.
    pub(super) async fn stop_unfinished_commands(&mut self, commands: &mut Commands, at: Micros) {
        let is_running = |step: &usize, _: &mut StepCommand| {
            let mut command = CommandRun::all_in(&self.timeline[*step..=*step]);
            command.any(|it| it.status == CommandStatus::Running)
        };
        let stop = async |(step, command): (usize, StepCommand)| Exit {
            step,
            at,
            status: CommandStatus::Stopped,
            output: command.stop().await,
        };
        let stopping: Vec<_> = commands
            .started
            .extract_if(.., is_running)
            .map(stop)
            .collect();
        for exit in join_all(stopping).await {
            self.record_exit(exit);
        }
    }
}
