//! Decides whether an unfinished enrollment starts again because its settings were corrected
//! (ENR-12).
//!
//! A rejection applies to the request that the portal saw. The host stores hashes of the settings
//! behind that request, and calls [`EnrollmentSettings::reopen`] before the agent boots.

use protocol::hash::Sha256Hex;
use serde::{Deserialize, Serialize};

use crate::pbx::state::durable::{Durable, EnrollStep, Enrollment};

/// Hashes of the settings that an enrollment was attempted with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrollmentSettings {
    /// The token and the source of the server ID.
    pub credentials: Sha256Hex,
    /// Everything else that the request or its destination depends on.
    pub request: Sha256Hex,
}

/// The settings that changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Correction {
    /// The host must discard its keys. The disk may be a copy, and two servers must not share keys.
    Credentials,
    /// The keys stay, because the portal may have accepted them in a response that was lost
    /// (ENR-10).
    Request,
}

impl EnrollmentSettings {
    /// Forgets the rejections if they were for other settings. `previous` is `None` in state from a
    /// version that stored no settings. An agent that has or had an identity is left as it is.
    pub fn reopen(&self, previous: Option<&Self>, durable: &mut Durable) -> Option<Correction> {
        if durable.identity.is_some() || previous == Some(self) {
            return None;
        }
        let enrollment = durable.enrollment.as_deref_mut()?;
        durable.idle = None;
        if previous.is_some_and(|previous| previous.credentials != self.credentials) {
            *enrollment = unstarted();
            return Some(Correction::Credentials);
        }
        enrollment.refusals = 0;
        Some(Correction::Request)
    }
}

/// An enrollment before its first step.
pub(super) fn unstarted() -> Enrollment {
    Enrollment {
        step: EnrollStep::MakeKeys,
        attempt: 0,
        keys: None,
        server_id: None,
        refusals: 0,
    }
}

#[cfg(test)]
mod tests {
    use protocol::id::ServerId;

    use super::*;
    use crate::pbx::state::durable::IdleReason;

    fn settings(credentials: &str, request: &str) -> EnrollmentSettings {
        EnrollmentSettings {
            credentials: Sha256Hex::of(credentials.as_bytes()),
            request: Sha256Hex::of(request.as_bytes()),
        }
    }

    // rule ENR-12
    #[test]
    fn enr_12_rejections_last_only_while_the_settings_are_unchanged() {
        let asking = |refusals| Enrollment {
            step: EnrollStep::Ask,
            server_id: Some(ServerId(42)),
            refusals,
            ..unstarted()
        };
        let request = Some(Correction::Request);
        let credentials = Some(Correction::Credentials);
        for (previous, correction, enrollment) in [
            (Some(settings("a", "x")), None, asking(3)),
            (Some(settings("a", "y")), request, asking(0)),
            (None, request, asking(0)),
            (Some(settings("b", "x")), credentials, unstarted()),
        ] {
            let mut durable = Durable {
                enrollment: Some(Box::new(asking(3))),
                idle: Some(IdleReason::TokenRefused { code: None }),
                ..Durable::default()
            };
            let reopened = settings("a", "x").reopen(previous.as_ref(), &mut durable);
            assert_eq!(reopened, correction);
            assert_eq!(durable.idle.is_none(), correction.is_some());
            assert_eq!(durable.enrollment.as_deref(), Some(&enrollment));
        }
    }

    #[test]
    fn new_token_does_not_replace_a_lost_identity() {
        let mut durable = Durable::after_loss(None, None);
        let reopened = settings("a", "x").reopen(Some(&settings("b", "x")), &mut durable);
        assert_eq!(reopened, None);
        assert_eq!(durable.idle, Some(IdleReason::IdentityLost));
    }
}
