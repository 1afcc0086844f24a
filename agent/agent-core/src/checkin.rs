//! The agent of the check-in protocol. It is started every 30 seconds, fetches its host's
//! configuration from the Manager, applies it, reports the result and exits.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `pass` | One run: check in, apply everything, check in again, exit |
//! | `reporting`, `site` | Building a check-in's report; rejecting a snapshot of another site |
//! | `apply` | Applying and rolling back one service's configuration |
//! | `installed` | Recognizing edits by hand and removed hosts |
//! | `backoff` | When a failed change is tried again |
//! | `duties` | Failures of the recurring work that has no result of its own |
//! | `managed` | The managed services and their test and reload commands |
//! | [`nginx`], [`dnsmasq`], [`mail`] | Rendering configuration files |
//! | `render`, `certificate`, `mail_settings` | Templates, certificate paths and mail settings for the renderers |
//! | `ca_file` | The operator's CA certificates |
//! | `local_settings` | Merging the operator's own settings into the files |
//! | `unit` | Whether the operator allows a unit to be started |
//! | [`probe`] | Checks of the host that the mail files depend on |
//! | [`last_use`] | Scheduling the reports of used services |
//! | [`mailboxes`] | Garbage collection of mailboxes |
//! | `values` | Validation of values from the Manager |
//! | [`volumes`] | Validation of volume paths |
//! | [`durable`], [`facts`], [`task`], `host_task`, [`log_event`] | Persisted state, settings and observations, host tasks, log events |
//!
//! The agent does not diff snapshots. Each run renders everything from the latest snapshot and
//! corrects every difference on the host. A changed snapshot, a late certificate, a manually edited
//! file and an interrupted apply are therefore handled alike.

pub(crate) mod apply;
pub(crate) mod backoff;
pub(crate) mod ca_file;
pub(crate) mod certificate;
pub mod dnsmasq;
pub mod durable;
pub(crate) mod duties;
pub mod facts;
mod field;
pub(crate) mod host_task;
mod installed;
pub mod last_use;
pub(crate) mod leases;
pub(crate) mod local_settings;
pub mod log_event;
pub mod mail;
mod mail_settings;
pub mod mailboxes;
pub(crate) mod managed;
pub mod nginx;
pub(crate) mod pass;
pub mod probe;
mod render;
pub(crate) mod reporting;
mod services;
mod site;
pub mod task;
pub(crate) mod unit;
mod values;
pub mod volumes;

pub use self::apply::{Findings, MANAGED_HEADER};
pub use self::backoff::next_attempt;
pub use self::ca_file::{CA_FILE_VARIABLE, CaFile, CaFileError};
pub use self::duties::{Duty, DutyFailures, DutyResults};
pub use self::host_task::{
    CertificateDetails, HostState, InspectRequest, OwnerAliases, Task, TaskOutput,
};
pub use self::leases::{LEASES, RESERVATIONS, corrected_leases};
pub use self::local_settings::LocalSettings;
pub use self::managed::{MANAGED, ManagedService};
pub use self::pass::Agent;
pub use self::render::{DesiredFiles, RenderError};
pub use self::reporting::{add_failure, fits_into_request};
pub use self::unit::{Activity, Enablement, Suspension, UnitStatus};
pub use reporting::report;
pub use site::rejection_reason;
