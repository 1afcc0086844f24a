//! The contact with the portal that an upgrade requires (OP-6).
//!
//! The node has no open port, so an image that cannot reach the portal is never committed. The node
//! cannot distinguish such an image from an outage of the portal. It therefore does not begin a
//! trial during an outage.
//!
//! Nothing here is stored: only a sync of this process is known to come from the running image.

use protocol::pbx::call::Reply;
use protocol::text::mask_urls;

use crate::machine::Unreachable;
use crate::pbx::state::shared::Shared;

/// Failed requests after which an upgrade stops waiting to reboot, equivalent to 15 to 30 minutes
/// of backoff. A running operation blocks the self-update, which may be the remedy.
const FAILURES_MAX: u32 = 11;

/// The consecutive failed requests during a step.
#[derive(Debug, Default)]
pub(in crate::pbx) struct Failures {
    count: u32,
    last_cause: Option<String>,
}

impl Failures {
    pub(in crate::pbx) fn record(&mut self, reply: &Result<Reply, Unreachable>) {
        let cause = match reply {
            Ok(Reply::Done(_)) => {
                *self = Self::default();
                return;
            }
            Ok(Reply::Refused(response)) => format!("HTTP {}", response.status),
            Ok(Reply::Broken { why, .. }) => why.to_string(),
            Err(unreachable) => mask_urls(&unreachable.why),
        };
        self.count = self.count.saturating_add(1);
        self.last_cause = Some(cause);
    }

    /// Why the running image must not be committed yet.
    pub(in crate::pbx) fn sync_problem(&self, shared: &Shared) -> Option<String> {
        let problem = "the new image has not synced with the portal";
        shared
            .last_portal_time
            .is_none()
            .then(|| self.with_cause(problem))
    }

    /// Why the upgrade fails instead of waiting any longer to reboot.
    pub(in crate::pbx) fn reason_to_give_up(&self) -> Option<String> {
        let problem = "the node was not rebooted, because it cannot sync with the portal";
        (self.count >= FAILURES_MAX).then(|| self.with_cause(problem))
    }

    fn with_cause(&self, problem: &str) -> String {
        match &self.last_cause {
            Some(cause) => format!("{problem} ({cause})"),
            None => problem.to_owned(),
        }
    }
}

/// Whether a sync has succeeded recently.
pub(in crate::pbx) fn may_reboot(shared: &Shared) -> bool {
    let recent_ms = shared.facts.limits.response_age_ms_max;
    shared
        .last_portal_time
        .is_some_and(|last| shared.now.monotonic <= last.received_at.plus_ms(recent_ms))
}
