//! A stub for builds without the `portal` feature.

use std::convert::Infallible;
use std::time::Duration;

use portal_core::control::Control;
use results::traffic::PortalCounters;

use crate::request_file::PortalFaults;
use crate::targets::control::ControlError;
use crate::targets::embedded::setup::{PortalReady, PortalSetup};

/// Uninhabited, because this build cannot start a portal.
pub enum RunningServer {}

impl RunningServer {
    pub(super) fn control(&self) -> Control<'_> {
        match *self {}
    }

    pub(super) fn manager(&self) -> &portal_core::manager::Manager {
        match *self {}
    }

    pub(super) fn faults_changed(&self) {
        match *self {}
    }

    pub(super) fn start_fault_log(&self) {
        match *self {}
    }

    pub(super) fn counters(&self) -> PortalCounters {
        match *self {}
    }

    pub(super) async fn restart(&mut self, _with_data: bool) -> Result<(), Infallible> {
        match *self {}
    }
}

pub(super) fn take_faults(server: &RunningServer, _origin: Duration) -> PortalFaults {
    match *server {}
}

pub(super) async fn serve(
    _: PortalSetup,
    _: portal_core::Settings,
) -> Result<(RunningServer, PortalReady), ControlError> {
    Err(ControlError::embedded(
        "not included in this binary; use --portal",
    ))
}
