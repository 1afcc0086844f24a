//! Support for the released task types.

use std::io;

use agent_core::checkin::task::{HostState, InspectRequest};
use agent_core::internal::pbx as internal;
use agent_core::journal::Recorded;
use agent_core::machine::TaskFailure;
use agent_core::pbx::task::Task;
use agent_drive::files::Root;

use crate::checkin::host::Host;
use crate::records;

/// Converts a task. A released drain lacks its grace period, which the stored operation has.
pub(crate) fn successor(
    released: &Recorded<Task>,
    root: &Root,
) -> Result<Recorded<internal::Task>, TaskFailure> {
    let mut task = Task::clone(released).into();
    if let internal::Task::Drain {
        grace_period_seconds,
        ..
    } = &mut task
    {
        let state = records::peek(root).map_err(|error| TaskFailure {
            message: error.to_string(),
            log_tail: Vec::new(),
        })?;
        *grace_period_seconds = state
            .durable
            .operation
            .and_then(|it| it.offer.eviction_options().ok()?.grace_period_seconds);
    }
    Ok(released.converted(task))
}

impl Host<'_> {
    /// Inspects the files, certificates and nginx state that a service's configuration depends on,
    /// without changing them.
    ///
    /// # Errors
    /// Fails if an existing file cannot be read.
    pub async fn inspect(&self, query: &InspectRequest) -> io::Result<HostState> {
        Ok(self.inspect_state(&query.clone().into()).await?.into())
    }
}
