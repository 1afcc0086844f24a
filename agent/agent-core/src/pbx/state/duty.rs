//! The work that the agent repeats until it succeeds (FAIL-8). [`Duties`](crate::duties::Duties)
//! decides when to report it.
//!
//! The change of one add-on is not a duty, because it has its own state in the report.

use crate::work::{DocumentStep, Work};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    Enrollment,
    Update,
    DropIns,
    Manifests,
    Restart,
    Lease,
    Secrets,
    Addons,
    Charts,
    /// The tasks that an operation repeats after a failure, such as the checks of k3s after a
    /// restore.
    Operation,
}

/// A duty that is a condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingDuty {
    pub duty: Duty,
    /// Its text in the report's problems.
    pub message: String,
}

impl Duty {
    /// The duty that hangs if a task of this work takes long. The steps of an operation may do so.
    pub(crate) fn of(work: &Work) -> Option<Self> {
        match work {
            Work::Enrollment { .. } => Some(Self::Enrollment),
            Work::Update { .. } => Some(Self::Update),
            Work::Document { step, .. } => Some(Self::of_step(*step)),
            Work::Operation { .. } => None,
        }
    }

    pub(crate) fn of_step(step: DocumentStep) -> Self {
        match step {
            DocumentStep::WriteDropIns => Self::DropIns,
            DocumentStep::LetGoOfManifests => Self::Manifests,
            DocumentStep::RestartK3s => Self::Restart,
            DocumentStep::WriteSecrets => Self::Secrets,
            DocumentStep::Addons => Self::Addons,
        }
    }

    /// The subject of its condition. Alert routes can depend on it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Enrollment => "enrollment",
            Self::Update => "update",
            Self::DropIns => "drop_ins",
            Self::Manifests => "manifests",
            Self::Restart => "k3s_restart",
            Self::Lease => "lease",
            Self::Secrets => "secrets",
            Self::Addons => "addons",
            Self::Charts => "helm_charts",
            Self::Operation => "operation",
        }
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Enrollment => "completing the enrollment",
            Self::Update => "updating the agent",
            Self::DropIns => "writing the drop-ins of k3s",
            Self::Manifests => "taking over the first-start manifests of k3s",
            Self::Restart => "restarting k3s",
            Self::Lease => "reading or writing the leader's Lease",
            Self::Secrets => "writing the cluster's Secrets",
            Self::Addons => "reconciling the add-ons",
            Self::Charts => "checking the add-ons that wait for Helm",
            Self::Operation => "a task of the running operation",
        }
    }
}
