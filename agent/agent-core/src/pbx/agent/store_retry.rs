//! Backoff after a failed write of the state (FAIL-7).

use crate::backoff::Backoff;
use crate::log_event::LogEvent;
use crate::machine::{StoreFailure, Wake, WakeReason};
use crate::pbx::state::shared::Shared;
use crate::seed::{Purpose, Seed, SeededRng};
use crate::time::Monotonic;

/// The retry state after a failed write (FAIL-7).
#[derive(Debug)]
pub(super) struct StoreRetry {
    backoff: Backoff,
    pub(super) at: Option<Monotonic>,
    pub(super) message: Option<Box<str>>,
    jitter: SeededRng,
}

impl StoreRetry {
    pub(super) fn new(seed: Seed) -> Self {
        Self {
            backoff: Backoff::default(),
            at: None,
            message: None,
            jitter: seed.child(Purpose::StoreRetryJitter),
        }
    }

    pub(super) fn wake(&self) -> Option<Wake> {
        let failures = self.backoff.failures();
        self.at.map(|at| Wake {
            at,
            why: WakeReason::StoreRetry { failures },
        })
    }

    pub(super) fn fail(&mut self, shared: &Shared, failure: StoreFailure) -> LogEvent {
        let wait_ms = self.backoff.fail(&shared.facts.limits, &mut self.jitter);
        self.at = Some(shared.now.monotonic.plus_ms(wait_ms));
        self.message = Some(failure.message.as_str().into());
        LogEvent::StoreFailed {
            message: failure.message,
            failures: self.backoff.failures(),
            wait_ms,
        }
    }

    /// Resets the backoff and returns whether the previous write had failed.
    pub(super) fn succeed(&mut self) -> bool {
        self.backoff.succeed();
        self.at = None;
        self.message.take().is_some()
    }
}
