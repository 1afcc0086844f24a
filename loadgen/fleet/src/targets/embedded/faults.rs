//! Commands that add and clear fault rules, and that reset or restart the portal.

use std::sync::Arc;

use portal_core::control::Control;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::EmbeddedPortal;
use super::counters::reset_portal;
use crate::targets::control::ControlError;
use crate::worker::Command;

/// Adds a fault rule, in the JSON form of the control API.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Inject(pub Value);

impl Command<EmbeddedPortal> for Inject {
    type Response = Result<(), ControlError>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Self::Response {
        let running = portal.running.lock().await;
        let added = self.apply(running.control());
        running.faults_changed();
        added
    }
}

impl Inject {
    pub fn apply(&self, control: Control<'_>) -> Result<(), ControlError> {
        control
            .add_fault(&self.0)
            .map(drop)
            .map_err(ControlError::embedded)
    }
}

/// Clears the named fault rule, or all rules.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Clear(pub Option<String>);

impl Command<EmbeddedPortal> for Clear {
    type Response = Result<(), ControlError>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Self::Response {
        let running = portal.running.lock().await;
        let cleared = self.apply(running.control());
        running.faults_changed();
        cleared
    }
}

impl Clear {
    pub fn apply(&self, control: Control<'_>) -> Result<(), ControlError> {
        match &self.0 {
            None => drop(control.clear_faults()),
            // The control API would take a numeric name for the number of another rule.
            Some(name) if !control.faults().iter().any(|rule| rule.name == *name) => {
                let unknown = portal_core::control::ControlError::UnknownFault(name.clone());
                return Err(ControlError::embedded(unknown));
            }
            Some(name) => drop(control.clear_fault(name).map_err(ControlError::embedded)?),
        }
        Ok(())
    }
}

/// Erases all portal state except addresses and keys. The counters so far remain part of the
/// result.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Reset;

impl Command<EmbeddedPortal> for Reset {
    type Response = ();

    async fn run(self, portal: &mut EmbeddedPortal) {
        // Releases the requests that faults are holding.
        let cleared = Clear(None).run(portal).await;
        debug_assert!(cleared.is_ok(), "clearing all faults cannot fail");
        let running = portal.running.lock().await;
        reset_portal(running.control(), &mut portal.counters_before_reset);
    }
}

/// Stops the portal as in a power cut, and starts it again. Fails if its address is no longer
/// available.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Restart {
    /// Whether the portal retains its state.
    pub with_data: bool,
}

impl Command<EmbeddedPortal> for Restart {
    type Response = Result<(), ControlError>;

    async fn run(self, portal: &mut EmbeddedPortal) -> Self::Response {
        let running = Arc::clone(&portal.running);
        let restart = async move {
            let restarted = running.lock_owned().await.restart(self.with_data).await;
            restarted.map_err(ControlError::embedded)
        };
        portal.run_on_portal_runtime(restart).await
    }
}
