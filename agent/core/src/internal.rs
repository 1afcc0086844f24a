//! The machines and tasks that this workspace's crates use. The public types of the same names are
//! facades over them.
//!
//! Not offered to other programs: anything here may change in any release.

pub use crate::duties::{Duties, DutyProblem};
pub use crate::successor::{Port, Successor, TaskRunner, perform_released, probe_released};

pub mod pbx {
    pub use crate::pbx::agent::Agent;
    pub use crate::pbx::host::cron::snapshot_deadline;
    pub use crate::pbx::host::host_task::{PlatformLookupFailure, Task, TaskOutput};
    pub use crate::pbx::host::k3s_status::{ClusterStatus, K3sStatus, KubeletStatus};
    pub use crate::pbx::host::resolution::{
        Before, NewData, Resolution, Reversal, Situation, Undone, resolve,
    };
    pub use crate::pbx::portal::enroll::FIRST_START_MS;
    pub use crate::pbx::portal::enroll::settings::{Correction, EnrollmentSettings};
    pub use crate::pbx::state::duty::{Duty, FailingDuty};
}

pub mod release {
    pub use crate::pbx::release::manifest::{PROGRAM_BYTES_MAX, boot_entry};
    pub use crate::pbx::release::uki::{UKI_HEADER_BYTES_MAX, UkiDefect, check_uki};
    pub use crate::pbx::release_review::{Finding, Rollout, accepts_binary, review};
}

pub mod checkin {
    pub use crate::checkin::apply::{Findings, MANAGED_HEADER};
    pub use crate::checkin::backoff::next_attempt;
    pub use crate::checkin::ca_file::{CA_FILE_VARIABLE, CaFile, CaFileError};
    pub use crate::checkin::duties::{Duty, DutyFailures, DutyResults};
    pub use crate::checkin::host_task::{
        CertificateDetails, HostState, InspectRequest, OwnerAliases, Task, TaskOutput,
    };
    pub use crate::checkin::leases::{LEASES, RESERVATIONS, corrected_leases};
    pub use crate::checkin::local_settings::LocalSettings;
    pub use crate::checkin::mail::forwarding::POSTSRSD_UNIT;
    pub use crate::checkin::mail::{dovecot_escape, health_probe, milter_socket};
    pub use crate::checkin::managed::{MANAGED, ManagedService};
    pub use crate::checkin::nginx::capacity::{
        FullCounter, UDP_DROP_MINUTES, UDP_LIMIT_LOG, UdpDrop,
    };
    pub use crate::checkin::nginx::includes::{IncludedFile, IncludedFiles, follow_includes};
    pub use crate::checkin::nginx::own_settings::own_http_directives;
    pub use crate::checkin::nginx::workers::{IncompleteReload, MissingWorkers, WorkerCount};
    pub use crate::checkin::pass::Agent;
    pub use crate::checkin::probe::{ProbeCause, ProbeFailure};
    pub use crate::checkin::reporting::{add_failure, fits_into_request};
    pub use crate::checkin::unit::{Activity, Enablement, Suspension, UnitStatus};
}
