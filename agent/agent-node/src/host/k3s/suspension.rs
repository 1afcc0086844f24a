//! Decides whether the agent may restart k3s when no operation asks for it (SYNC-5).
//!
//! A stopped k3s may belong to a cluster that a restore has replaced. Two such servers have a
//! quorum, and serve the replaced data.

use std::fmt;

use agent_core::checkin::{Activity, Enablement};

use super::files::UNIT;

/// The state of k3s's unit that keeps the agent from restarting it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::host) enum Suspension {
    Stopped,
    Disabled,
    Masked,
}

impl Suspension {
    /// `None` if the unit is enabled, and k3s runs or has failed by itself.
    pub(super) fn of(activity: Activity, enablement: Enablement) -> Option<Self> {
        match (enablement, activity) {
            (Enablement::Masked, _) => Some(Self::Masked),
            (Enablement::Disabled, _) => Some(Self::Disabled),
            (Enablement::Enabled, Activity::Stopped | Activity::NeverStarted) => {
                Some(Self::Stopped)
            }
            (Enablement::Enabled, Activity::Running | Activity::Failed) => None,
        }
    }
}

/// A start is wrong for a server that has yet to rejoin, so the message offers both.
impl fmt::Display for Suspension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (state, remedy) = match self {
            Self::Stopped => ("stopped", "start"),
            Self::Disabled => ("disabled", "enable"),
            Self::Masked => ("masked", "unmask"),
        };
        write!(
            f,
            "{UNIT} is {state}, so the agent leaves it alone; {remedy} it, or send server.rejoin if its cluster was restored"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule SYNC-5
    #[test]
    fn only_an_enabled_unit_that_runs_or_has_failed_is_restarted() {
        for (activity, when_enabled) in [
            (Activity::Running, None),
            (Activity::Failed, None),
            (Activity::Stopped, Some(Suspension::Stopped)),
            (Activity::NeverStarted, Some(Suspension::Stopped)),
        ] {
            for (enablement, expected) in [
                (Enablement::Enabled, when_enabled),
                (Enablement::Disabled, Some(Suspension::Disabled)),
                (Enablement::Masked, Some(Suspension::Masked)),
            ] {
                assert_eq!(Suspension::of(activity, enablement), expected);
            }
        }
    }
}
