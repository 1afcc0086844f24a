//! Decides whether the agent may start a daemon's systemd unit (SVC-4).
//!
//! The engine reports the decision. A host makes it again right before each job, because the
//! operator may have stopped the unit while its files were tested.
//!
//! A host without the mail claim has the mail units disabled, so taking the claim enables them. The
//! agent records its own stops and disablings in the state directory's `units`, so that it can undo
//! them even after an interrupted run. A unit that was disabled without such a record, as under an
//! earlier release or the Node agent, stays disabled.

use std::fmt;

/// The state of a unit, as far as it shows the operator's decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnitStatus {
    pub activity: Activity,
    pub enablement: Enablement,
    /// The agent is responsible for the unit being down: it stopped the unit itself, has yet to
    /// enable it for the mail claim, or starts it together with another.
    pub awaits_agent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// Running or starting.
    Running,
    /// It crashed or did not start.
    Failed,
    /// It was stopped on request, even if that ended in an error.
    Stopped,
    /// It has not been started since the boot.
    NeverStarted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Enablement {
    /// Enabled, or a unit that cannot be enabled.
    Enabled,
    Disabled,
    Masked,
}

/// The operator's decision that keeps a unit down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Suspension {
    unit: &'static str,
    enablement: Enablement,
}

impl UnitStatus {
    /// `None` if the unit is running, or the agent may start it.
    pub fn suspension(self, unit: &'static str) -> Option<Suspension> {
        let is_suspended = match (self.activity, self.enablement) {
            (Activity::Running, _) => false,
            (_, Enablement::Masked) => true,
            _ if self.awaits_agent => false,
            (Activity::Stopped, _) | (_, Enablement::Disabled) => true,
            (Activity::Failed | Activity::NeverStarted, Enablement::Enabled) => false,
        };
        is_suspended.then_some(Suspension {
            unit,
            enablement: self.enablement,
        })
    }

    /// The status of a unit that is `PartOf=` another. systemd stops it with that one, but does not
    /// start it again.
    #[must_use]
    pub fn following(self, leader: Activity) -> Self {
        let is_left_behind = leader == Activity::Running
            && self.activity == Activity::Stopped
            && self.enablement == Enablement::Enabled;
        Self {
            awaits_agent: self.awaits_agent || is_left_behind,
            ..self
        }
    }

    /// A warning for a unit that works now, but will be down after the next boot.
    pub(super) fn boot_warning(self, unit: &str) -> Option<String> {
        let state = match self.enablement {
            Enablement::Disabled if !self.awaits_agent => "disabled",
            Enablement::Masked => "masked",
            _ => return None,
        };
        (self.activity == Activity::Running)
            .then(|| format!("{unit} is running but {state}, so it will not start at boot"))
    }
}

impl fmt::Display for Suspension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (state, remedy) = match self.enablement {
            Enablement::Enabled => ("was stopped", "start"),
            Enablement::Disabled => ("is disabled", "enable --now"),
            Enablement::Masked => ("is masked", "unmask"),
        };
        let unit = self.unit;
        write!(
            f,
            "{unit} {state} on the host, so the agent does not start it; to resume, run `systemctl {remedy} {unit}`"
        )
    }
}
