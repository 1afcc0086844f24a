//! A worker that the sampling and a timeline step use at the same time, one command after the
//! other.

use std::sync::Arc;

use crate::usage::ProcessUsage;
use crate::worker::{Command, Service, WorkerHandle, WorkerLost};
use tokio::sync::Mutex;

/// A handle to a worker. After one command has failed, all later ones fail in the same way, so
/// every user learns of the loss.
pub(super) struct SharedWorker<W> {
    state: Arc<Mutex<State<W>>>,
    is_process: bool,
    last_usage: Option<ProcessUsage>,
}

struct State<W> {
    worker: WorkerHandle<W>,
    shard: usize,
    lost: Option<WorkerLost>,
    /// Stays set after a command that panicked or was dropped. Its response would be taken for that
    /// of the next one.
    is_in_command: bool,
}

impl<W> SharedWorker<W> {
    pub(super) fn new(worker: WorkerHandle<W>, shard: usize) -> Self {
        Self {
            is_process: matches!(worker, WorkerHandle::There(_)),
            last_usage: None,
            state: Arc::new(Mutex::new(State {
                worker,
                shard,
                lost: None,
                is_in_command: false,
            })),
        }
    }

    pub(super) fn is_process(&self) -> bool {
        self.is_process
    }

    /// The worker, if it runs in this process and has no other handle.
    pub(super) fn in_process(&mut self) -> Option<&mut W> {
        match &mut Arc::get_mut(&mut self.state)?.get_mut().worker {
            WorkerHandle::Here(worker) => Some(worker),
            WorkerHandle::There(_) => None,
        }
    }

    /// Sends a command, and waits for its response.
    pub(super) async fn send<C: Command<W>>(&self, command: C) -> Result<C::Response, WorkerLost>
    where
        W: Service<Commands: From<C>>,
    {
        let mut state = self.state.lock().await;
        let response = state.begin_command()?.send(command).await;
        state.end_command(response)
    }

    /// The resource usage of its process. While a step keeps the worker busy, this is the previous
    /// reading.
    pub(super) async fn usage(
        &mut self,
        count_files: bool,
    ) -> Result<Option<ProcessUsage>, WorkerLost> {
        if let Ok(mut state) = self.state.try_lock() {
            let response = state.begin_command()?.process(count_files).await;
            self.last_usage = state.end_command(response)?;
        }
        Ok(self.last_usage)
    }

    /// Stops the worker, if this is its last handle.
    pub(super) async fn end(self) {
        if let Some(state) = Arc::into_inner(self.state) {
            state.into_inner().worker.end().await;
        }
    }
}

impl<W> Clone for SharedWorker<W> {
    fn clone(&self) -> Self {
        Self {
            state: Arc::clone(&self.state),
            ..*self
        }
    }
}

impl<W> State<W> {
    fn begin_command(&mut self) -> Result<&mut WorkerHandle<W>, WorkerLost> {
        if let Some(lost) = &self.lost {
            return Err(lost.clone());
        }
        if std::mem::replace(&mut self.is_in_command, true) {
            return Err(WorkerLost::in_shard(self.shard, "a command did not finish"));
        }
        Ok(&mut self.worker)
    }

    fn end_command<T>(&mut self, response: Result<T, WorkerLost>) -> Result<T, WorkerLost> {
        self.is_in_command = false;
        self.lost = response.as_ref().err().cloned();
        response
    }
}
