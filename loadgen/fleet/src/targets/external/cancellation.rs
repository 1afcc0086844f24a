//! Ends a batch of control calls early.
//!
//! Dropping the batch would lose the responses so far, and with them the IDs of the operations that
//! it has queued.

use tokio::sync::watch;

/// A signal for control calls. Its clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cancellation(watch::Sender<Stage>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    #[default]
    Active,
    Cancelled,
    Abandoned,
}

impl Cancellation {
    /// Prevents further calls and retries. The calls in flight still get their responses.
    pub(crate) fn cancel(&self) {
        self.0.send_modify(|it| *it = Stage::Cancelled.max(*it));
    }

    /// Also stops waiting for the calls in flight.
    pub(crate) fn abandon(&self) {
        self.0.send_replace(Stage::Abandoned);
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        *self.0.borrow() >= Stage::Cancelled
    }

    pub(super) async fn cancelled(&self) {
        self.reached(Stage::Cancelled).await;
    }

    pub(super) async fn abandoned(&self) {
        self.reached(Stage::Abandoned).await;
    }

    async fn reached(&self, stage: Stage) {
        // The channel stays open, because `self` is a sender.
        let _ = self.0.subscribe().wait_for(|it| *it >= stage).await;
    }
}
